//! Starts the keeper for a host program that embeds woodward, by executing that program a second time.
//!
//! ```text
//! program ─executes itself─► constructor ─fork─► keeper, in its own session ─► services
//!    │                          └─ exits when the keeper is ready
//!    └── channel: it closes however the program exits, and the keeper then stops the services
//! ```
//!
//! The library's constructor runs before `main` and checks `argv[0]`. It does nothing else unless the process
//! is a keeper or a [`stage`]. If woodward is a shared library, `LD_PRELOAD` loads it into the new process
//! first, so that the host program's own code never runs a second time.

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

/// The `argv[0]` by which the constructor recognizes a keeper.
const NAME: &str = "woodward-keeper";
/// The environment variable that loads the library ahead of the program's own libraries.
const PRELOAD: &str = "LD_PRELOAD";

/// Whether the constructor has run. If it has, it also runs when this program is executed again.
static CONSTRUCTOR_RAN: AtomicBool = AtomicBool::new(false);

#[used]
#[unsafe(link_section = ".init_array")]
static CONSTRUCTOR: extern "C" fn() = constructor;

/// What happens to the services and the state directory when the host program exits.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeeperOptions {
    /// The services outlive the program.
    pub(crate) keep_services: bool,
    /// The state directory is removed when the keeper exits.
    pub(crate) remove_state: bool,
}

/// The reason why a keeper could not be started.
#[derive(Debug)]
pub(crate) enum KeeperError {
    /// Another program is using the state directory.
    StateInUse,
    /// This program cannot be executed a second time.
    CannotExecute(io::Error),
}

/// Starts a keeper for this state directory, or connects to the one that an earlier program left running.
/// Returns the channel for [`super::Os::connect`].
pub(crate) fn start(state: &Path, options: KeeperOptions) -> Result<OwnedFd, KeeperError> {
    if options.keep_services
        && let Ok(channel) = woodward_keeper::knock(state)
    {
        return Ok(channel);
    }
    if !CONSTRUCTOR_RAN.load(Ordering::Relaxed) {
        return Err(KeeperError::CannotExecute(io::Error::other(
            "the library's constructor has not run in this program",
        )));
    }
    let (ours, theirs) = woodward_keeper::channel().map_err(KeeperError::CannotExecute)?;
    let number = theirs.as_raw_fd();
    #[expect(clippy::disallowed_methods, reason = "the keeper spawns everything but itself")]
    let mut command = Command::new("/proc/self/exe");
    command.arg0(NAME).arg(state).arg(number.to_string());
    command.arg(if options.keep_services { "keeps" } else { "ends" }).arg(if options.remove_state {
        "removes"
    } else {
        "leaves"
    });
    if let Some(library) = shared_library_path().map_err(KeeperError::CannotExecute)? {
        command.env(PRELOAD, library);
    }
    // SAFETY: the closure makes one system call, which is safe between fork and exec.
    unsafe {
        command.pre_exec(move || match libc::fcntl(number, libc::F_SETFD, 0) {
            0 => Ok(()),
            _ => Err(io::Error::last_os_error()),
        });
    }
    match command.status() {
        Ok(status) if status.success() => Ok(ours),
        Ok(status) if status.code() == Some(TRY_AGAIN.into()) => Err(KeeperError::StateInUse),
        Ok(status) => Err(KeeperError::CannotExecute(io::Error::other(status.to_string()))),
        // The kernel or other code in this program has already reaped the child.
        Err(error) if error.raw_os_error() == Some(libc::ECHILD) => Ok(ours),
        Err(error) => Err(KeeperError::CannotExecute(error)),
    }
}

/// Waits up to `within` for a keeper to exit. By then it has cleaned up its cgroups and its state directory.
pub(crate) fn wait_for_exit(keeper: i32, within: Duration) {
    // SAFETY: the call takes no pointers, and the descriptor is new.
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
        // Keep waiting if one of the program's signal handlers interrupted the call.
        if looked >= 0 || io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return;
        }
    }
}

/// Returns whether executing this program can run the stage. That fails for a shared library, which may not
/// be loaded in the new process.
pub(super) fn can_run_stage() -> bool {
    CONSTRUCTOR_RAN.load(Ordering::Relaxed) && shared_library_path().is_ok_and(|library| library.is_none())
}

/// Returns the path of this library if it is a shared object, or `None` if it is linked into the program.
fn shared_library_path() -> io::Result<Option<PathBuf>> {
    let object_at = |address: *const libc::c_void| {
        // SAFETY: a zeroed `Dl_info` is valid, and the name is a C string that the loader keeps alive.
        unsafe {
            let mut info: libc::Dl_info = std::mem::zeroed();
            (libc::dladdr(address, &mut info) != 0 && !info.dli_fname.is_null()).then(|| {
                (info.dli_fbase, PathBuf::from(OsStr::from_bytes(CStr::from_ptr(info.dli_fname).to_bytes())))
            })
        }
    };
    // SAFETY: the calls take no pointers.
    let (headers, secure) = unsafe { (libc::getauxval(libc::AT_PHDR), libc::getauxval(libc::AT_SECURE)) };
    let (Some((own, file)), Some((program, _))) =
        (object_at(constructor as *const libc::c_void), object_at(headers as *const _))
    else {
        // The program is statically linked.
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

/// Runs before `main` in every program that links this library.
extern "C" fn constructor() {
    CONSTRUCTOR_RAN.store(true, Ordering::Relaxed);
    let mut start = [0; NAME.len() + 1];
    // Read into a stack buffer, so that an ordinary run of the program allocates nothing here.
    let read = std::fs::File::open("/proc/self/cmdline").and_then(|mut file| file.read(&mut start));
    let name = start.split(|byte| *byte == 0).next().unwrap_or_default();
    let is_keeper = name == NAME.as_bytes();
    if read.is_err() || !(is_keeper || name == stage::NAME.as_bytes()) {
        return;
    }
    let line = std::fs::read("/proc/self/cmdline").unwrap_or_default();
    let line = line.strip_suffix(b"\0").unwrap_or(&line);
    let args: Vec<OsString> =
        line.split(|byte| *byte == 0).map(|word| OsStr::from_bytes(word).to_owned()).collect();
    if is_keeper {
        run_keeper(&args[1..]);
    } else {
        // This returns only on failure, which it has already reported.
        stage::enter(args.into_iter().skip(2));
    }
    // SAFETY: none of the program's own code has run, so there is nothing to clean up.
    unsafe { libc::_exit(126) };
}

/// Runs the keeper with the given command-line arguments, and exits.
fn run_keeper(args: &[OsString]) -> ! {
    let leave = |code: u8| -> ! {
        // SAFETY: none of the program's own code has run, so there is nothing to clean up.
        unsafe { libc::_exit(code.into()) }
    };
    let [state, channel, keeps, removes] = args else { leave(1) };
    let Some(channel) = channel.to_str().and_then(|text| text.parse().ok()) else { leave(1) };
    close_inherited(channel);
    let Ok((mut status_reader, mut status_writer)) = io::pipe() else { leave(1) };
    // SAFETY: the process has only one thread, and the name is a valid C string.
    unsafe {
        libc::setsid();
        match libc::fork() {
            0 => {}
            child if child < 0 => leave(1),
            _ => {
                drop(status_writer);
                let mut code = [1];
                // If nothing is read, the keeper has died and the code stays 1.
                let _ = status_reader.read(&mut code);
                leave(code[0])
            }
        }
        libc::prctl(libc::PR_SET_NAME, c"woodward-keeper".as_ptr());
    }
    drop(status_reader);
    // SAFETY: the host program passed this descriptor, and nothing else owns it.
    let channel = unsafe { OwnedFd::from_raw_fd(channel) };
    let state = PathBuf::from(state);
    let host = Host { state: &state, channel, keeps: keeps == "keeps" };
    let ready = || drop(status_writer.write_all(&[0]));
    let served = woodward_keeper::host(host, ready, || sweep(&state));
    if let Err(code) = served {
        // Do not remove the state directory, because another program may be using it.
        drop(status_writer.write_all(&[code]));
        leave(code);
    }
    if removes == "removes" {
        // Errors are ignored, because the directory is a temporary one.
        let _ = std::fs::remove_dir_all(&state);
    }
    leave(0)
}

/// Closes the descriptors that were inherited from the host program, except stdio and the channel.
fn close_inherited(channel: RawFd) {
    let open = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers: Vec<RawFd> = open.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    for fd in numbers.into_iter().filter(|fd| *fd > 2 && *fd != channel) {
        // SAFETY: no code that could use the descriptor has run in this process.
        unsafe { libc::close(fd) };
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test starts a program")]
mod tests {
    use super::*;

    extern "C" fn handle(_: i32) {}

    #[test]
    fn a_handled_signal_does_not_interrupt_the_wait_for_the_keeper() {
        let mut keeper = Command::new("sleep").arg("1000").spawn().expect("a process");
        let (pid, over) = (keeper.id() as i32, AtomicBool::new(false));
        let handler: extern "C" fn(i32) = handle;
        // SAFETY: the handler does nothing, and no other test uses this signal.
        unsafe { libc::signal(libc::SIGURG, handler as libc::sighandler_t) };
        std::thread::scope(|scope| {
            let (tell, told) = std::sync::mpsc::channel();
            let over = &over;
            let waiting = scope.spawn(move || {
                // SAFETY: the call takes no arguments.
                tell.send(unsafe { libc::pthread_self() }).expect("the test waits for it");
                wait_for_exit(pid, Duration::from_secs(3600));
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
