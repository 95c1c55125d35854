//! Sends messages to the local syslog daemon.

use std::ffi::{CStr, CString};

/// Sends one message with the priority `user.info`. It blocks while the daemon does not read, and
/// does nothing if there is no daemon.
pub(crate) fn send(tag: &'static CStr, mut message: Vec<u8>) {
    message.retain(|byte| *byte != 0);
    let message = CString::new(message).unwrap_or_default();

    // SAFETY: the C library keeps only the tag, which is static. The format takes exactly one C
    // string.
    unsafe {
        libc::openlog(tag.as_ptr(), 0, libc::LOG_USER);
        libc::syslog(libc::LOG_INFO, c"%s".as_ptr(), message.as_ptr());
    }
}
