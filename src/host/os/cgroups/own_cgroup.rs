//! Empties the cgroup that woodward was started in. A cgroup that enables controllers for its
//! children must not contain processes (cgroup-v2.rst, "No Internal Process Constraint").
//!
//! In a login session, a container or a unit with `Delegate=`, all processes move into a leaf,
//! including the shell or the PID 1 that has started woodward. The cgroup of any other service,
//! such as `cron.service`, belongs to systemd, which could not start that service again. It is
//! emptied only if it has nothing but woodward.

use std::collections::HashSet;
use std::ffi::{CStr, CString};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::{fs, io};

use woodward_model::plan::resources::{LEAVES, without_leaf};

use super::cgroup::directory_of;
use crate::os::process::process_tree::is_dying;
use crate::os::procfs;

/// The extended attributes with which systemd marks a delegated cgroup. Only root can read the
/// first.
const DELEGATION_MARKS: [&CStr; 2] = [c"trusted.delegate", c"user.delegate"];
/// How often the processes are listed, because they may fork while they are moved.
const MAX_ROUNDS: usize = 100;

/// A systemd service without delegation in which woodward runs beside other processes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SharedService(String);

impl SharedService {
    /// Returns the service that this process shares, if there is one.
    pub fn of_this_process() -> Option<SharedService> {
        SharedService::at(&directory_of(without_leaf(&procfs::OWN.cgroups().unified()?))?)
    }

    fn at(cgroup: &Path) -> Option<SharedService> {
        let name = cgroup.file_name()?.to_str()?;
        let is_shared = name.ends_with(".service")
            && !is_delegated(cgroup)
            && processes(cgroup).is_ok_and(|processes| has_other_program(&processes));

        // systemd prefixes `_` to names that could collide with a cgroup control file.
        is_shared.then(|| SharedService(name.strip_prefix('_').unwrap_or(name).to_owned()))
    }

    /// Returns why limits are not enforced, and what to do about it.
    ///
    /// `Delegate=yes` alone must never be advised for the service. Its cgroup would then have
    /// controllers enabled, and systemd could not restart its main process there.
    pub fn explanation(&self) -> String {
        format!(
            "woodward shares the cgroup of {} with other processes; on systemd 254 or later, give that unit a \
             drop-in with both Delegate=yes and DelegateSubgroup={} and restart it, or else run woodward in a \
             unit of its own",
            self.0, LEAVES[1]
        )
    }
}

/// Moves the processes of woodward's own cgroup into a leaf. The inner error is the service that
/// forbids it.
pub(super) fn vacate(own: &Path) -> io::Result<Result<(), SharedService>> {
    // The root of the hierarchy has no type, and is exempt from the constraint.
    if !own.join("cgroup.type").exists() || processes(own)?.is_empty() {
        return Ok(Ok(()));
    }
    if let Some(service) = SharedService::at(own) {
        return Ok(Err(service));
    }

    let leaf = own.join(LEAVES[0]);
    match fs::create_dir(&leaf) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    for _ in 0..MAX_ROUNDS {
        let processes = processes(own)?;
        if processes.is_empty() {
            break;
        }
        for process in processes {
            match fs::write(leaf.join("cgroup.procs"), process.to_string()) {
                Err(e) if e.raw_os_error() != Some(libc::ESRCH) => return Err(e),
                _ => {}
            }
        }
    }
    Ok(Ok(()))
}

/// Returns the processes of a cgroup. Those that are not visible in this namespace are listed as 0,
/// and left out.
fn processes(cgroup: &Path) -> io::Result<HashSet<i32>> {
    let text = fs::read_to_string(cgroup.join("cgroup.procs"))?;
    Ok(text.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid != 0).collect())
}

fn is_delegated(cgroup: &Path) -> bool {
    // Before release 251, the only sign that the `User=` of a unit can see is that it owns the
    // cgroup.
    let owner = |directory: &Path| fs::metadata(directory).ok().map(|it| it.uid());
    if owner(cgroup) != cgroup.parent().and_then(owner) {
        return true;
    }

    let Ok(path) = CString::new(cgroup.as_os_str().as_bytes()) else { return false };
    DELEGATION_MARKS.iter().any(|mark| {
        let mut value = [0u8; 1];
        // SAFETY: the call reads two valid C strings, and writes no more than the size of `value`.
        let length = unsafe {
            libc::getxattr(path.as_ptr(), mark.as_ptr(), value.as_mut_ptr().cast(), value.len())
        };
        length == 1 && value == *b"1"
    })
}

/// Returns whether one of `processes` neither runs this program nor descends from one of them that
/// does. The keeper, the daemon and a command such as `run -d` all run this program.
fn has_other_program(processes: &HashSet<i32>) -> bool {
    let own = procfs::OWN.program();
    let parent_here =
        |pid: &i32| procfs::Stat::of(*pid).parent().filter(|parent| processes.contains(parent));
    let is_own = |pid: i32| {
        let mut lineage = std::iter::successors(Some(pid), parent_here).take(processes.len());
        own.is_some() && lineage.any(|pid| procfs::of(pid).program() == own)
    };

    processes
        .iter()
        .any(|&pid| !is_own(pid) && !procfs::Stat::of(pid).has_ended() && !is_dying(pid))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_service_with_another_program_is_shared() {
        let slice = tempfile::tempdir().expect("a temporary directory");
        let shared = |name: &str, processes: &[i32]| {
            let cgroup = slice.path().join(name);
            fs::create_dir_all(&cgroup).expect("a directory");
            let lines: String = processes.iter().map(|pid| format!("{pid}\n")).collect();
            fs::write(cgroup.join("cgroup.procs"), lines).expect("written");
            SharedService::at(&cgroup).map(|service| service.0)
        };
        let own = nix::unistd::getpid().as_raw();
        let other = nix::unistd::getppid().as_raw();

        assert_eq!(shared("cron.service", &[other, own]).as_deref(), Some("cron.service"));
        assert_eq!(shared("shop.service", &[own, 0, i32::MAX]), None);
        assert_eq!(shared("session-3.scope", &[other, own]), None);
    }
}
