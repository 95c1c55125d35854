//! Resets the process state that a test program inherits, so that no test depends on how the
//! program was started.
//!
//! For example, a shell starts a background job with SIGINT ignored, and `nohup` ignores SIGHUP.
//! Every process that a test starts would inherit that.

/// Restores the default signal dispositions, unblocks all signals, and sets the umask to 022 and
/// the locale to `C.UTF-8`.
///
/// # Safety
///
/// The program must not have started a thread, because this function changes the environment.
#[allow(clippy::disallowed_methods, reason = "this runs before any thread exists")]
pub unsafe extern "C" fn reset() {
    // SAFETY: the calls install no handler, and `sigemptyset` initializes the set that they read.
    unsafe {
        // Rust ignores SIGPIPE in the test program, and restores it in every child.
        for signal in (1..=libc::SIGRTMAX()).filter(|&signal| signal != libc::SIGPIPE) {
            let mut action: libc::sigaction = std::mem::zeroed();
            if libc::sigaction(signal, std::ptr::null(), &raw mut action) == 0
                && action.sa_sigaction == libc::SIG_IGN
            {
                libc::signal(signal, libc::SIG_DFL);
            }
        }
        let mut none: libc::sigset_t = std::mem::zeroed();
        libc::sigemptyset(&raw mut none);
        libc::pthread_sigmask(libc::SIG_SETMASK, &raw const none, std::ptr::null_mut());
        libc::umask(0o022);
    }
    let affects_output =
        |name: &str| name.starts_with("LC_") || ["LANGUAGE", "COLUMNS", "NO_COLOR"].contains(&name);
    let names: Vec<_> = std::env::vars_os().map(|(name, _)| name).collect();
    // SAFETY: the caller guarantees that no other thread reads the environment.
    unsafe {
        for name in names.iter().filter(|name| name.to_str().is_some_and(affects_output)) {
            std::env::remove_var(name);
        }
        std::env::set_var("LANG", "C.UTF-8");
    }
}
