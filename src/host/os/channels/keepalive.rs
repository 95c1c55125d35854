//! TCP keepalive, which lets Linux find out that an idle connection is dead without any request.

use std::io;
use std::os::fd::{AsRawFd, BorrowedFd};

/// Makes a connection fail about 11 seconds after its peer has become unreachable.
pub(crate) fn enable(socket: BorrowedFd<'_>) -> io::Result<()> {
    let options: [(libc::c_int, libc::c_int, libc::c_int); 4] = [
        (libc::IPPROTO_TCP, libc::TCP_KEEPIDLE, 5),
        (libc::IPPROTO_TCP, libc::TCP_KEEPINTVL, 2),
        (libc::IPPROTO_TCP, libc::TCP_KEEPCNT, 3),
        (libc::SOL_SOCKET, libc::SO_KEEPALIVE, 1),
    ];
    for (level, name, value) in options {
        let size = size_of::<libc::c_int>() as libc::socklen_t;
        // SAFETY: the descriptor is open, and `value` is an int of the given size that outlives the
        // call.
        if unsafe {
            libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), size)
        } != 0
        {
            return Err(io::Error::last_os_error());
        }
    }
    Ok(())
}
