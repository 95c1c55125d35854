//! Determines the privileges of this process.
//!
//! The user ID is not enough: root in a container has few capabilities, and container runtimes
//! impose restrictions that cannot be queried. So this module reads the capabilities and probes by
//! trying each operation.

use std::sync::OnceLock;

use crate::sys;

/// Whether this process can create a private mount namespace and change mounts in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mounting {
    /// It can do so directly.
    Itself,
    /// It can do so only inside a new user namespace, in which no other user is mapped.
    InUserNamespace,
    /// Neither it nor the processes that it starts can do so.
    Nobody,
}

/// Returns whether the capability with this number is in the effective set of this process.
pub fn capable(capability: u8) -> bool {
    // Read bytes, because the process name in this file may not be valid UTF-8.
    let status = std::fs::read("/proc/self/status").unwrap_or_default();
    let status = String::from_utf8_lossy(&status);
    let effective = status.lines().find_map(|line| line.strip_prefix("CapEff:"));
    match effective.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok()) {
        Some(mask) => mask.checked_shr(capability.into()).is_some_and(|rest| rest & 1 == 1),
        // Without `/proc`, assume that root has all capabilities and other users have none.
        None => sys::is_root(),
    }
}

/// Returns whether this process can create private mounts. The first call probes this in a
/// short-lived child, and the result is cached.
pub fn mounting() -> Mounting {
    static FOUND: OnceLock<Mounting> = OnceLock::new();
    *FOUND.get_or_init(|| {
        if may_mount(0) {
            Mounting::Itself
        } else if may_mount(libc::CLONE_NEWUSER) {
            Mounting::InUserNamespace
        } else {
            Mounting::Nobody
        }
    })
}

/// Returns whether a child can unshare a mount namespace together with `namespaces`, and change a
/// mount in it.
fn may_mount(namespaces: i32) -> bool {
    let flags = (namespaces | libc::CLONE_NEWNS) as usize;
    let none = c"none".as_ptr() as usize;
    let root = c"/".as_ptr() as usize;
    let slave = (libc::MS_REC | libc::MS_SLAVE) as usize;

    // SAFETY: the call takes no arguments.
    let own = unsafe { libc::geteuid() };
    // Root needs CAP_SETFCAP to write this mapping.
    let map = c"/proc/self/uid_map".as_ptr() as usize;
    let text = format!("{own} {own} 1");
    let at = text.as_ptr() as usize;
    let length = text.len();

    // The child sends no SIGCHLD, so this program's other waits do not see it.
    // SAFETY: the child is a copy of this process that only makes raw system calls and exits.
    unsafe {
        let child = sys::raw(libc::SYS_clone, [0; 5]);
        if child == 0 {
            let made = sys::raw(libc::SYS_unshare, [flags, 0, 0, 0, 0]) == 0
                && (namespaces == 0 || {
                    let file = sys::raw(
                        libc::SYS_openat,
                        [libc::AT_FDCWD as usize, map, libc::O_WRONLY as usize, 0, 0],
                    );
                    file >= 0
                        && sys::raw(libc::SYS_write, [file as usize, at, length, 0, 0])
                            == length as isize
                })
                && sys::raw(libc::SYS_mount, [none, root, 0, slave, 0]) == 0;
            loop {
                sys::raw(libc::SYS_exit_group, [usize::from(!made), 0, 0, 0, 0]);
            }
        }

        let mut status = -1;
        child > 0
            && libc::waitpid(child as i32, &mut status, libc::__WALL) == child as i32
            && status == 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restrictions_of_a_container_runtime_are_detected() {
        let all = [(libc::SYS_unshare, libc::EPERM)];
        assert!(!crate::old_kernel::with_failing_syscalls(&all, || may_mount(0)
            || may_mount(libc::CLONE_NEWUSER)));
        // Check CAP_CHOWN (0), and two numbers that no kernel uses.
        assert_eq!((capable(0), capable(63), capable(200)), (sys::is_root(), false, false));
    }
}
