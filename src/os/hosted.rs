//! The keeper of a program that has woodward as a library: that program, executed once more for this alone.
//!
//! ```text
//! program ─exec of itself─► first constructor ─fork─► keeper, in a session of its own ─► services
//!    │                           └─ ends when the keeper can be spoken to
//!    └── channel; whatever ends the program closes it, and the keeper stops the services
//! ```
//!
//! The library's constructor runs before `main`. It looks at the name that the process was given, and in every process but
//! a keeper or a [`stage`] it does nothing else. A library that is loaded is put in front of the program's own by
//! `LD_PRELOAD`, so that no program ever begins its work a second time.

use std::ffi::{CStr, OsStr, OsString};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use woodward_keeper::{Host, TRY_AGAIN};

use super::{clock, stage, sweep};

/// The name of a keeper, by which the constructor knows it.
const NAME: &str = "woodward-keeper";
/// By this variable the library is put in front of the program's own.
const PRELOAD: &str = "LD_PRELOAD";

/// The constructor has run: it will in the next process of this program, too.
static RUNS: AtomicBool = AtomicBool::new(false);

#[used]
#[unsafe(link_section = ".init_array")]
static FIRST: extern "C" fn() = first;

/// What becomes of the state directory and of the services.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ways {
    /// Services outlive the program.
    pub(crate) keeps: bool,
    /// The state directory is removed in the end.
    pub(crate) removes: bool,
}

/// Why there is no keeper.
#[derive(Debug)]
pub(crate) enum NoKeeper {
    /// Another program has the state directory.
    Taken,
    /// This program cannot be executed once more.
    Impossible(io::Error),
}

/// Starts a keeper for this state directory, or finds that of an earlier program: the channel for [`super::Os::connect`].
pub(crate) fn start(state: &Path, ways: Ways) -> Result<OwnedFd, NoKeeper> {
    if ways.keeps
        && let Ok(channel) = woodward_keeper::knock(state)
    {
        return Ok(channel);
    }
    if !RUNS.load(Ordering::Relaxed) {
        return Err(NoKeeper::Impossible(io::Error::other("the library has no constructor here")));
    }
    let (ours, theirs) = woodward_keeper::channel().map_err(NoKeeper::Impossible)?;
    let number = theirs.as_raw_fd();
    #[expect(clippy::disallowed_methods, reason = "the keeper spawns everything but itself")]
    let mut command = Command::new("/proc/self/exe");
    command.arg0(NAME).arg(state).arg(number.to_string());
    command.arg(if ways.keeps { "keeps" } else { "ends" }).arg(if ways.removes {
        "removes"
    } else {
        "leaves"
    });
    if let Some(library) = library().map_err(NoKeeper::Impossible)? {
        command.env(PRELOAD, library);
    }
    // SAFETY: one system call, between fork and exec.
    unsafe {
        command.pre_exec(move || match libc::fcntl(number, libc::F_SETFD, 0) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
    }
    match command.status() {
        Ok(status) if status.success() => Ok(ours),
        Ok(status) if status.code() == Some(TRY_AGAIN.into()) => Err(NoKeeper::Taken),
        Ok(status) => Err(NoKeeper::Impossible(io::Error::other(status.to_string()))),
        // This program has its children reaped by the kernel, or by somebody else in it.
        Err(error) if error.raw_os_error() == Some(libc::ECHILD) => Ok(ours),
        Err(error) => Err(NoKeeper::Impossible(error)),
    }
}

/// Waits until a keeper is gone, its control groups and its directory with it.
pub(crate) fn gone(keeper: i32, within: Duration) {
    // SAFETY: plain call; the descriptor is new.
    let keeper = unsafe {
        match libc::syscall(libc::SYS_pidfd_open, keeper, 0) as i32 {
            fd if fd < 0 => return,
            fd => OwnedFd::from_raw_fd(fd),
        }
    };
    let mut poll = libc::pollfd { fd: keeper.as_raw_fd(), events: libc::POLLIN, revents: 0 };
    let begin = clock::now();
    loop {
        let left = within.saturating_sub(clock::now().since(begin));
        // SAFETY: writes to `poll`.
        let looked = unsafe { libc::poll(&mut poll, 1, left.as_millis() as i32) };
        // A signal that the program has a handler for ends no wait.
        if looked >= 0 || io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return;
        }
    }
}

/// Whether a process of this program can be the stage of a service: a library that was loaded is not in that process.
pub(super) fn can_be_staged() -> bool {
    RUNS.load(Ordering::Relaxed) && library().is_ok_and(|library| library.is_none())
}

/// The file of this library, if it is one of its own and not part of the program.
fn library() -> io::Result<Option<PathBuf>> {
    let of = |address: *const libc::c_void| {
        // SAFETY: all zeros is a valid value; the name is a string of the loader's, which stays.
        unsafe {
            let mut info: libc::Dl_info = std::mem::zeroed();
            (libc::dladdr(address, &mut info) != 0 && !info.dli_fname.is_null()).then(|| {
                (info.dli_fbase, PathBuf::from(OsStr::from_bytes(CStr::from_ptr(info.dli_fname).to_bytes())))
            })
        }
    };
    // SAFETY: asks only.
    let (headers, secure) = unsafe { (libc::getauxval(libc::AT_PHDR), libc::getauxval(libc::AT_SECURE)) };
    let (Some((own, file)), Some((program, _))) = (of(first as *const libc::c_void), of(headers as *const _))
    else {
        // A static program.
        return Ok(None);
    };
    match own == program {
        true => Ok(None),
        false if secure != 0 => {
            Err(io::Error::other("LD_PRELOAD does not work for a setuid, setgid or file-capability program"))
        }
        false => std::fs::canonicalize(file).map(Some),
    }
}

/// Before `main` of every program that has this library.
extern "C" fn first() {
    RUNS.store(true, Ordering::Relaxed);
    let mut start = [0; NAME.len() + 1];
    // No memory is taken for those that are neither.
    let read = std::fs::File::open("/proc/self/cmdline").and_then(|mut file| file.read(&mut start));
    let name = start.split(|byte| *byte == 0).next().unwrap_or_default();
    let is_keeper = name == NAME.as_bytes();
    if read.is_err() || !(is_keeper || name == stage::NAME.as_bytes()) {
        return;
    }
    let line = std::fs::read("/proc/self/cmdline").unwrap_or_default();
    let line = line.strip_suffix(b"\0").unwrap_or(&line);
    let words: Vec<OsString> =
        line.split(|byte| *byte == 0).map(|word| OsStr::from_bytes(word).to_owned()).collect();
    if is_keeper {
        keep(&words[1..]);
    } else {
        // It comes back if something went wrong, which it has told.
        stage::enter(words.into_iter().skip(2));
    }
    // SAFETY: nothing of the program's own has begun, so nothing of it must end.
    unsafe { libc::_exit(126) };
}

/// The keeper's whole life.
fn keep(words: &[OsString]) -> ! {
    let leave = |code: u8| -> ! {
        // SAFETY: as above.
        unsafe { libc::_exit(code.into()) }
    };
    let [state, channel, keeps, removes] = words else { leave(1) };
    let Some(channel) = channel.to_str().and_then(|text| text.parse().ok()) else { leave(1) };
    close_others(channel);
    let Ok((mut told, mut tell)) = io::pipe() else { leave(1) };
    // SAFETY: plain calls; there is one thread.
    unsafe {
        libc::setsid();
        match libc::fork() {
            0 => {}
            child if child < 0 => leave(1),
            _ => {
                drop(tell);
                let mut code = [1];
                // Nothing: it has died.
                let _ = told.read(&mut code);
                leave(code[0])
            }
        }
        libc::prctl(libc::PR_SET_NAME, c"woodward-keeper".as_ptr());
    }
    drop(told);
    // SAFETY: the program has left it here for this, and nothing else knows of it.
    let channel = unsafe { OwnedFd::from_raw_fd(channel) };
    let state = PathBuf::from(state);
    let host = Host { state: &state, channel, keeps: keeps == "keeps" };
    let ready = || drop(tell.write_all(&[0]));
    let served = woodward_keeper::host(host, ready, || sweep(&state));
    if let Err(code) = served {
        // Who else has the directory goes on with it.
        drop(tell.write_all(&[code]));
        leave(code);
    }
    if removes == "removes" {
        // What cannot be removed lies in a directory for temporary files.
        let _ = std::fs::remove_dir_all(&state);
    }
    leave(0)
}

/// What the program has not marked to be closed is nothing to the keeper.
fn close_others(channel: RawFd) {
    let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers: Vec<RawFd> = open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for fd in numbers.into_iter().filter(|fd| *fd > 2 && *fd != channel) {
        // SAFETY: nothing in this process has begun that could use it.
        unsafe { libc::close(fd) };
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test starts a program")]
mod tests {
    use super::*;

    extern "C" fn handle(_: i32) {}

    #[test]
    fn a_signal_that_the_program_handles_ends_no_wait_for_its_keeper() {
        let mut keeper = Command::new("sleep").arg("1000").spawn().expect("a process");
        let (pid, over) = (keeper.id() as i32, AtomicBool::new(false));
        let handler: extern "C" fn(i32) = handle;
        // SAFETY: the handler does nothing, and nobody else here uses this signal.
        unsafe { libc::signal(libc::SIGURG, handler as libc::sighandler_t) };
        std::thread::scope(|scope| {
            let (tell, told) = std::sync::mpsc::channel();
            let over = &over;
            let waiting = scope.spawn(move || {
                // SAFETY: asks only.
                tell.send(unsafe { libc::pthread_self() }).expect("the test waits for it");
                gone(pid, Duration::from_secs(3600));
                over.load(Ordering::SeqCst)
            });
            let thread = told.recv().expect("its name");
            for _ in 0..1000 {
                // SAFETY: the thread is not joined yet.
                unsafe { libc::pthread_kill(thread, libc::SIGURG) };
                std::thread::yield_now();
            }
            over.store(true, Ordering::SeqCst);
            keeper.kill().and_then(|()| keeper.wait()).expect("reaped");
            assert!(waiting.join().expect("no panic"), "it was still there");
        });
    }
}
