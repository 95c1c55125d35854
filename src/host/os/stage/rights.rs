//! Sets the service's user, groups and capabilities.
//!
//! The listed capabilities are both the bounding set and the set that the service has. A root
//! service has exactly these. For any other user they are made inheritable and ambient, so that
//! they survive the exec. An empty list drops all capabilities.

use std::io;

use woodward_keeper::image::Step;

use super::{Settings, StageError, check};

const VERSION_3: u32 = 0x2008_0522;
/// An upper bound on the kernel's capability numbers.
const MAX_CAPABILITY: u8 = 63;

#[repr(C)]
struct CapHeader {
    version: u32,
    pid: i32,
}

#[repr(C)]
#[derive(Clone, Copy, Default)]
struct CapSets {
    effective: u32,
    permitted: u32,
    inheritable: u32,
}

/// Switches to the configured user, and keeps only the listed capabilities.
pub(super) fn apply(settings: &Settings) -> Result<(), StageError> {
    let failed = || StageError::custom("capabilities");
    // SAFETY: the call takes no arguments.
    let is_root = unsafe { libc::geteuid() } == 0;
    let listed = settings.capabilities.as_deref();
    let runs_as_root = settings.ids.as_ref().map_or(is_root, |(uid, ..)| *uid == 0);

    if let Some(listed) = listed
        && is_root
    {
        for capability in (0..=MAX_CAPABILITY).filter(|capability| !listed.contains(capability)) {
            // SAFETY: the call takes no pointers.
            let dropped = unsafe {
                libc::prctl(libc::PR_CAPBSET_DROP, libc::c_ulong::from(capability), 0, 0, 0)
            };
            match check(dropped) {
                Err(e) if e.raw_os_error() == Some(libc::EINVAL) => break,
                // Root in a container may lack CAP_SETPCAP. `no_new_privileges` then enforces the
                // restriction instead.
                Err(e) if e.raw_os_error() == Some(libc::EPERM) && settings.no_new_privileges => {
                    break;
                }
                other => other.map_err(failed())?,
            };
        }

        if !runs_as_root && !listed.is_empty() {
            // SAFETY: the call takes no pointers.
            check(unsafe { libc::prctl(libc::PR_SET_KEEPCAPS, 1, 0, 0, 0) }).map_err(failed())?;
        }
    }

    if let Some((uid, gid, groups)) = &settings.ids {
        // SAFETY: the calls only read `groups`, and the process has only one thread.
        unsafe {
            check(libc::setgroups(groups.len(), groups.as_ptr()))
                .map_err(StageError::at_step(Step::Groups))?;
            check(libc::setresgid(*gid, *gid, *gid)).map_err(StageError::at_step(Step::Group))?;
            check(libc::setresuid(*uid, *uid, *uid)).map_err(StageError::at_step(Step::User))?;
        }
    }

    let Some(listed) = listed else { return Ok(()) };
    if !is_root && !listed.is_empty() {
        return Err(failed()(io::Error::from_raw_os_error(libc::EPERM)));
    }

    let mut sets = [CapSets::default(); 2];
    for capability in listed {
        let set = &mut sets[usize::from(capability / 32)];
        let bit = 1 << (capability % 32);
        set.effective |= bit;
        set.permitted |= bit;
        set.inheritable |= bit;
    }

    let head = CapHeader { version: VERSION_3, pid: 0 };
    // SAFETY: the call only reads `head` and `sets`.
    check(unsafe { libc::syscall(libc::SYS_capset, &raw const head, sets.as_ptr()) })
        .map_err(failed())?;

    if runs_as_root {
        return Ok(());
    }
    for &capability in listed {
        let raise = libc::PR_CAP_AMBIENT_RAISE as libc::c_ulong;
        // SAFETY: the call takes no pointers.
        check(unsafe {
            libc::prctl(libc::PR_CAP_AMBIENT, raise, libc::c_ulong::from(capability), 0, 0)
        })
        .map_err(failed())?;
    }
    Ok(())
}
