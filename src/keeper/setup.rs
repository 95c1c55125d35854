//! Setup before the event loop: the process settings and the daemon's image.

use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStringExt;

use crate::image::{Image, Stdin};
use crate::replace::HANDOVER_VARIABLE;
use crate::start::Inherited;
use crate::{Config, sys};

/// systemd's default hard limit on open descriptors.
const DEFAULT_FD_LIMIT: u64 = 512 << 10;

/// Encodes the image from which the daemon is started. The daemon inherits the keeper's
/// environment.
pub(crate) fn daemon_image(config: &Config) -> Vec<u8> {
    let arguments: Vec<Vec<u8>> = config.daemon.iter().map(|a| a.as_bytes().to_vec()).collect();
    let variable = |(name, value): (std::ffi::OsString, std::ffi::OsString)| {
        [name.into_vec(), b"=".to_vec(), value.into_vec()].concat()
    };
    Image {
        program: daemon_program(arguments.first().map_or(&[], Vec::as_slice)).to_vec(),
        arguments,
        environment: std::env::vars_os()
            .filter(|(name, _)| name != HANDOVER_VARIABLE)
            .map(variable)
            .collect(),
        stdin: Stdin::Inherit,
        ..Image::default()
    }
    .encode()
}

/// Returns the file to execute for the daemon. If `named` is the keeper's own program, that is the
/// image which the keeper runs, because the path may be deleted or come to name a file that has had
/// no trial run.
fn daemon_program(named: &[u8]) -> &[u8] {
    const DELETED: &[u8] = b" (deleted)";
    let own = std::env::current_exe().unwrap_or_default().into_os_string().into_vec();
    let is_own =
        own.strip_suffix(DELETED).unwrap_or(&own) == named.strip_suffix(DELETED).unwrap_or(named);
    if is_own { b"/proc/self/exe" } else { named }
}

/// Prepares this process to be a keeper, and returns the original settings that children should
/// get:
///
/// * All signals are blocked, and none is ignored.
/// * The process becomes a subreaper.
/// * The descriptor limit is raised, and inherited descriptors are marked close-on-exec.
pub(crate) fn prepare_process() -> io::Result<Inherited> {
    while sys::open(c"/dev/null", libc::O_RDWR)?.as_raw_fd() <= 2 {
        // A standard descriptor was closed, so leave `/dev/null` open in its place.
        std::mem::forget(sys::open(c"/dev/null", libc::O_RDWR)?);
    }
    let mut inherited = Inherited { ignored: 0, ..block_signals() };
    // SAFETY: the pointers refer to local values, and a zeroed `rlimit` is valid.
    unsafe {
        let default = [0usize; 4];
        for signal in 1..=64usize {
            sys::raw(libc::SYS_rt_sigaction, [signal, default.as_ptr() as usize, 0, 8, 0]);
        }
        sys::close_all_on_exec(3);
        sys::check(libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0))?;
        let mut limit: libc::rlimit = std::mem::zeroed();
        sys::check(libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit))?;
        inherited.files = [limit.rlim_cur, limit.rlim_max];
    }
    raise_descriptors()?;
    Ok(inherited)
}

/// Raises the descriptor limit of this process as far as possible. Each service needs a few
/// descriptors, and the soft limit is usually low for the sake of programs that use select(2).
///
/// A process that may exceed its hard limit takes at least systemd's default. Children are started
/// with the original limits.
pub fn raise_descriptors() -> io::Result<()> {
    // SAFETY: the pointers refer to local values, and a zeroed `rlimit` is valid.
    unsafe {
        let mut limit: libc::rlimit = std::mem::zeroed();
        sys::check(libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit))?;
        let most = limit.rlim_max.max(DEFAULT_FD_LIMIT);
        let whole = libc::rlimit { rlim_cur: most, rlim_max: most };
        if libc::setrlimit(libc::RLIMIT_NOFILE, &whole) != 0 {
            limit.rlim_cur = limit.rlim_max;
            sys::check(libc::setrlimit(libc::RLIMIT_NOFILE, &limit))?;
        }
    }
    Ok(())
}

/// Blocks all signals for this thread and minimizes its timer slack. Returns the original settings.
pub(crate) fn block_signals() -> Inherited {
    let mut inherited = Inherited::default();
    // SAFETY: the pointers refer to local values, which are valid when zeroed.
    unsafe {
        let mut all: libc::sigset_t = std::mem::zeroed();
        libc::sigfillset(&mut all);
        libc::pthread_sigmask(libc::SIG_SETMASK, &all, std::ptr::null_mut());
        inherited.slack = usize::try_from(libc::prctl(libc::PR_GET_TIMERSLACK)).unwrap_or(50_000);
        libc::prctl(libc::PR_SET_TIMERSLACK, 1);
        let mut limit: libc::rlimit = std::mem::zeroed();
        libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit);
        inherited.files = [limit.rlim_cur, limit.rlim_max];
        for signal in 1..=64usize {
            // Use the raw call, because libc hides the signals that it reserves for threads.
            let mut action = [0usize; 4];
            let known =
                sys::raw(libc::SYS_rt_sigaction, [signal, 0, action.as_mut_ptr() as usize, 8, 0])
                    == 0;
            if known && action[0] == libc::SIG_IGN {
                inherited.ignored |= 1 << (signal - 1);
            }
        }
    }
    inherited
}
