//! Builds the tokio runtime for long-running processes such as the daemon.

use std::io;
use std::time::Duration;

use nix::fcntl::{FcntlArg, fcntl};
use tokio::runtime::{Builder, Runtime};

/// The name of the runtime's blocking threads.
const THREAD_NAME: &str = "woodward-waits";

/// Builds a single-threaded runtime with a pool for blocking calls, such as disk access and name
/// lookups.
///
/// The first blocking thread is started immediately, and none ever exits. Otherwise tokio would
/// panic if it needed a thread on a host that has run out of them.
pub fn long_lived() -> io::Result<Runtime> {
    // Check that a thread can be created, because tokio would panic below if not.
    let _ = std::thread::Builder::new().spawn(|| ())?.join();
    let runtime = Builder::new_current_thread()
        .enable_all()
        .thread_name(THREAD_NAME)
        .thread_keep_alive(Duration::MAX)
        .build()?;
    drop(runtime.spawn_blocking(|| ()));
    Ok(runtime)
}

/// Enlarges the kernel's table of descriptors, so that it has room for about a thousand services.
/// Call this before starting a thread. Once threads share the table, each enlargement takes many
/// milliseconds, because the kernel waits for an RCU grace period.
pub fn reserve_descriptors() {
    const HIGHEST: i32 = 4095;
    if let Ok(copy) = fcntl(io::stdin(), FcntlArg::F_DUPFD_CLOEXEC(HIGHEST)) {
        let _ = nix::unistd::close(copy);
    }
}

/// Names this process after its first argument. The keeper starts the daemon as `/proc/self/exe`,
/// which `ps` would show as `exe`.
pub fn name_after_program() {
    let program = std::path::PathBuf::from(std::env::args_os().next().unwrap_or_default());
    if let Some(Ok(name)) =
        program.file_name().map(|name| std::ffi::CString::new(name.as_encoded_bytes()))
    {
        let _ = nix::sys::prctl::set_name(&name);
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    #[test]
    fn a_blocking_thread_is_started_before_it_is_needed() {
        let runtime = long_lived().expect("a runtime");
        let named = || {
            let threads =
                fs::read_dir("/proc/self/task").expect("the threads of this process").flatten();
            let names =
                threads.filter_map(|thread| fs::read_to_string(thread.path().join("comm")).ok());
            names.filter(|name| name.trim() == THREAD_NAME).count()
        };
        let there = async {
            // The thread sets its name only after it has started.
            while named() == 0 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        runtime
            .block_on(async { tokio::time::timeout(Duration::from_secs(30), there).await })
            .expect("one");
    }
}
