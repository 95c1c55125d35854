//! The supplementary groups of the client of a Unix socket.

use std::os::fd::{AsRawFd, BorrowedFd};

/// Returns the groups that the client had when it connected, or none if Linux does not report them.
pub fn of(socket: BorrowedFd<'_>) -> Vec<libc::gid_t> {
    let mut groups: Vec<libc::gid_t> = Vec::new();

    // The first call reports the size that the second one needs.
    for _ in 0..2 {
        let mut size = size_of_val(groups.as_slice()) as libc::socklen_t;
        let buffer = groups.as_mut_ptr().cast();
        // SAFETY: the descriptor is open, and the buffer has room for `size` bytes.
        let result = unsafe {
            libc::getsockopt(
                socket.as_raw_fd(),
                libc::SOL_SOCKET,
                libc::SO_PEERGROUPS,
                buffer,
                &raw mut size,
            )
        };
        groups.resize(size as usize / size_of::<libc::gid_t>(), 0);
        if result == 0 {
            return groups;
        }
    }
    Vec::new()
}
