//! Tells processes in this container from those that only share a directory with it. The containers
//! of a Kubernetes pod share `/dev/shm`, and may share volumes.
//!
//! Another container has its own PID namespace, so its processes have no PID here. If the pod
//! shares that namespace too (`shareProcessNamespace`), the other container still has its own root
//! directory.

use std::fs::{self, File, TryLockError};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use woodward_host::os::procfs;

/// Returns whether a daemon in another container is listening on this socket.
pub(super) fn is_foreign_socket(socket: &Path) -> bool {
    let peer = UnixStream::connect(socket)
        .ok()
        .and_then(|stream| getsockopt(&stream, PeerCredentials).ok());
    peer.is_some_and(|peer| !is_in_this_container(peer.pid()))
}

/// Returns whether a keeper in another container has locked this run state.
pub(super) fn is_foreign_run_state(run: &Path) -> bool {
    let Ok(file) = File::open(run.join("keeper.pid")) else { return false };
    if !matches!(file.try_lock_shared(), Err(TryLockError::WouldBlock)) {
        return false;
    }
    // The kernel lists only the locks of processes in this PID namespace. It first waits for all
    // CPUs, which takes 10 ms or more unless the list was read a moment ago.
    let (Some(locks), Ok(meta)) = (procfs::text("locks"), file.metadata()) else {
        return false;
    };
    !lock_holders(&locks, meta.ino()).any(is_in_this_container)
}

/// Returns whether the keeper of this run state is known to be alive. Testing the lock itself could
/// make a keeper that is just starting take it for another keeper's.
pub(super) fn has_keeper(run: &Path) -> bool {
    let file = run.join("keeper.pid");
    let (Ok(pid), Ok(meta)) = (fs::read_to_string(&file), file.metadata()) else { return false };

    let locks = procfs::text("locks").unwrap_or_default();
    lock_holders(&locks, meta.ino()).any(|holder| holder.to_string() == pid.trim())
}

/// Returns the user that PID 1 runs as, unless that is root. It is another user only in a
/// container.
pub(super) fn init_user() -> Option<u32> {
    let [_, effective, ..] = procfs::of(1).status().users()?;
    if effective == 0 { None } else { Some(effective) }
}

/// Returns the PIDs that hold a lock on this inode, given the contents of `/proc/locks`.
fn lock_holders(locks: &str, inode: u64) -> impl Iterator<Item = i32> {
    let of = format!(":{inode}");
    locks.lines().filter_map(move |line| {
        let fields: Vec<&str> = line.split_ascii_whitespace().collect();
        match fields.as_slice() {
            [_, "FLOCK", _, _, pid, file, ..] if file.ends_with(&of) => pid.parse().ok(),
            _ => None,
        }
    })
}

/// Returns whether the process is in this container. A PID of 0 means that it is outside this PID
/// namespace.
fn is_in_this_container(pid: i32) -> bool {
    // A process whose root directory cannot be inspected counts as local.
    pid != 0 && !procfs::of(pid).has_other_root()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_listener_and_lock_are_not_foreign() {
        let dir = tempfile::tempdir().unwrap();
        let socket = dir.path().join("sock");
        assert!(
            !is_foreign_socket(&socket) && !is_foreign_run_state(dir.path()),
            "nothing is listening there"
        );
        let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
        let lock = File::create(dir.path().join("keeper.pid")).unwrap();
        assert!(!is_foreign_run_state(dir.path()), "it is not locked");
        lock.lock().unwrap();
        assert!(!is_foreign_socket(&socket) && !is_foreign_run_state(dir.path()));
    }

    #[test]
    fn only_locks_on_the_given_inode_count() {
        let locks = "1: FLOCK  ADVISORY  WRITE 18480 fe:00:5425416 0 EOF\n\
                     2: POSIX  ADVISORY  WRITE 7 00:1a:416 0 EOF\n\
                     3: FLOCK  ADVISORY  WRITE 12 00:1a:416 0 EOF\n\
                     3: -> FLOCK  ADVISORY  WRITE 13 00:1a:416 0 EOF\n";
        assert_eq!(lock_holders(locks, 416).collect::<Vec<_>>(), [12]);
        assert_eq!(lock_holders(locks, 16).count(), 0);
    }
}
