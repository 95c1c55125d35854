//! Starts the keeper for a host program that embeds woodward.
//!
//! ```text
//! program ─spawns─► woodward-keeper ─fork─► keeper, in its own session ─► services
//!    │                  └─ exits when the keeper is ready
//!    └── channel: the keeper stops the services when the channel closes or the program exits
//! ```
//!
//! | Host | Keeper and [`stage`] | Fallback |
//! |---|---|---|
//! | Any, if `WOODWARD_KEEPER` is set | That executable | None: the start fails |
//! | A C or C++ program, or a shared object | `woodward-keeper` ([`keeper_file`]) | The program itself, then a thread |
//! | A Rust program | The program itself | A thread |
//!
//! Every fallback is reported. In each of these executables, the library's constructor checks
//! `argv[0]` and takes over before `main` if the process is a keeper or a stage. It runs before the
//! program's own constructors, but after those of its shared libraries, which is why
//! `woodward-keeper` exists.

use std::ffi::{CString, OsStr, OsString};
use std::io::{self, Read, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ExitCode, ExitStatus};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use woodward_keeper::{Host, TRY_AGAIN};
use woodward_model::util::sync::Locked;

use super::keeper_file::{self, NAME, VARIABLE};
use crate::os::channels::notify;
use crate::os::own_process::run_state;
use crate::os::{clock, procfs, stage, sweep};

/// The environment variable that loads the library into the program when it is executed again.
const PRELOAD: &str = "LD_PRELOAD";
const THIS_PROGRAM: &str = "/proc/self/exe";
/// The exit code for a wrong command line (`EX_USAGE`).
const USAGE: u8 = 64;

/// Whether the constructor has run. If it has, it also runs when this program is executed again.
static CONSTRUCTOR_RAN: AtomicBool = AtomicBool::new(false);
/// Set if the host uses the C API. Contains the installed path of `woodward-keeper`, if it is
/// known.
static C_HOST: OnceLock<Option<PathBuf>> = OnceLock::new();
/// The `woodward-keeper` that the last start of a tree found.
static KEEPER_FILE: Mutex<Option<PathBuf>> = Mutex::new(None);

// Programs may use priorities from 101 on, and the Rust runtime uses 99.
#[used]
#[unsafe(link_section = ".init_array.00100")]
static CONSTRUCTOR: extern "C" fn() = constructor;

/// What happens to the services and the state directory when the host program exits.
#[derive(Clone, Copy, Debug)]
pub struct KeeperOptions {
    /// The services outlive the program.
    pub keep_services: bool,
    /// The state directory is removed when the keeper exits.
    pub remove_state: bool,
}

/// The reason why a keeper could not be started.
#[derive(Debug)]
pub enum KeeperError {
    /// Another program is using the state directory.
    StateInUse,
    /// No keeper can be run.
    CannotExecute(io::Error),
}

/// A started keeper.
pub struct Keeper {
    /// The channel for [`crate::os::Os::connect`].
    pub channel: OwnedFd,
    /// Which fallback was used and why, if any. It has been printed, and the caller records it as
    /// an event.
    pub fallback: Option<String>,
}

/// Declares that the host is a C or C++ program, which should not be executed a second time.
/// `installed` is the path at which `woodward-keeper` was installed. This function is only for
/// libwoodward.
pub fn declare_c_host(installed: Option<PathBuf>) {
    C_HOST.get_or_init(|| installed);
}

/// The `main` function of `woodward-keeper`. The constructor has already taken over if the library
/// started the process, so this only answers an operator.
pub fn keeper_main() -> ExitCode {
    answer_operator(&std::env::args_os().skip(1).collect::<Vec<_>>()).into()
}

fn answer_operator(args: &[OsString]) -> u8 {
    if matches!(args, [flag] if flag == "--version") {
        return writeln!(io::stdout(), "{}", keeper_file::version()).is_err().into();
    }
    let _ = writeln!(
        io::stderr(),
        "error: {NAME} is started by libwoodward; its only option is --version"
    );
    USAGE
}

/// Starts a keeper for this state directory, or connects to the one that an earlier program left
/// running.
pub fn start(state: &Path, options: KeeperOptions) -> Result<Keeper, KeeperError> {
    let library =
        is_shared_object().then(|| keeper_file::mapped_at(constructor as *const () as usize));
    let file = match keeper_file::specified() {
        Some(file) => {
            Some(Ok(file.map_err(|why| KeeperError::CannotExecute(io::Error::other(why)))?))
        }
        None if library.is_none() && C_HOST.get().is_none() => None,
        None => Some(keeper_file::search(
            library.as_ref().and_then(Option::as_deref),
            C_HOST.get().and_then(Option::as_deref),
        )),
    };

    if let Some(Ok(file)) = &file {
        let channel = connect_or(state, options, || spawn(file, None, state, options))?;
        *KEEPER_FILE.locked() = Some(file.clone());
        return Ok(Keeper { channel, fallback: None });
    }

    let missing = file.and_then(Result::err);
    let (channel, fallback) = match connect_or(state, options, || {
        execute_again(library, state, options)
    }) {
        Ok(channel) => {
            let effect = "the keeper is a second copy of this program, which runs the constructors of its \
                          shared libraries again";
            (channel, missing.map(|missing| format!("{missing}, so {effect}")))
        }
        Err(KeeperError::CannotExecute(error)) => {
            let missing = missing.map(|missing| format!("{missing}, and ")).unwrap_or_default();
            let why = format!("{missing}this program cannot be executed again ({error})");
            if options.keep_services {
                return Err(KeeperError::CannotExecute(io::Error::other(why)));
            }
            let effect =
                "the keeper is a thread, and services keep running if this program is killed";
            (
                crate::os::library().map_err(KeeperError::CannotExecute)?,
                Some(format!("{why}, so {effect}")),
            )
        }
        Err(error) => return Err(error),
    };

    if let Some(fallback) = &fallback {
        // A program that was written for an earlier release watches neither events nor `tracing`.
        let hint =
            format!("install {} on PATH, or set {VARIABLE} to its path", keeper_file::version());
        let _ = writeln!(io::stderr(), "woodward: warning: {fallback}\nhint: {hint}");
    }
    Ok(Keeper { channel, fallback })
}

/// Connects to the keeper of services that have outlived an earlier program, or else calls `start`.
fn connect_or(
    state: &Path,
    options: KeeperOptions,
    start: impl FnOnce() -> Result<OwnedFd, KeeperError>,
) -> Result<OwnedFd, KeeperError> {
    if options.keep_services
        && let Ok(channel) = woodward_keeper::knock(state)
    {
        return Ok(channel);
    }
    start()
}

/// Starts this program as the keeper. `library` is set if woodward is in a shared object, and
/// contains the path of that object if it is known.
fn execute_again(
    library: Option<Option<PathBuf>>,
    state: &Path,
    options: KeeperOptions,
) -> Result<OwnedFd, KeeperError> {
    // If the constructor did not take over, the program's `main` would run a second time.
    let can_preload = |path: &Path| {
        path.exists() && !path.as_os_str().as_bytes().iter().any(|byte| matches!(byte, b' ' | b':'))
    };
    let why = match &library {
        _ if !CONSTRUCTOR_RAN.load(Ordering::Relaxed) => "the library's constructor has not run",
        None => return spawn(Path::new(THIS_PROGRAM), None, state, options),
        Some(_) if keeper_file::is_privileged() => {
            "LD_PRELOAD does not work for a setuid, setgid or file-capability program"
        }
        Some(Some(path)) if can_preload(path) => {
            return spawn(Path::new(THIS_PROGRAM), Some(path), state, options);
        }
        Some(_) => {
            "LD_PRELOAD cannot load a library that was deleted or has a space or colon in its path"
        }
    };
    Err(KeeperError::CannotExecute(io::Error::other(why)))
}

/// Runs `program` as a keeper, and returns the channel when the keeper is ready.
fn spawn(
    program: &Path,
    preload: Option<&Path>,
    state: &Path,
    options: KeeperOptions,
) -> Result<OwnedFd, KeeperError> {
    let (ours, theirs) = woodward_keeper::channel().map_err(KeeperError::CannotExecute)?;
    // Before glibc 2.29, a descriptor that is duplicated onto itself stays close-on-exec.
    let number = if theirs.as_raw_fd() == 3 { 4 } else { 3 };
    let args: [OsString; 5] = [
        NAME.into(),
        state.into(),
        number.to_string().into(),
        (if options.keep_services { "keeps" } else { "ends" }).into(),
        (if options.remove_state { "removes" } else { "leaves" }).into(),
    ];

    let inherited = std::env::vars_os().filter(|(name, _)| preload.is_none() || name != PRELOAD);
    let environment = inherited.chain(preload.map(|library| (PRELOAD.into(), library.into())));
    let environment: Vec<_> =
        environment.map(|(name, value)| [name, value].join(OsStr::new("="))).collect();

    match run_to_exit(program, &args, &environment, (theirs.as_raw_fd(), number)) {
        Ok(status) if status.success() => Ok(ours),
        Ok(status) if status.code() == Some(TRY_AGAIN.into()) => Err(KeeperError::StateInUse),
        Ok(status) => Err(KeeperError::CannotExecute(io::Error::other(status.to_string()))),
        // The kernel or other code in this program has already reaped the child.
        Err(error) if error.raw_os_error() == Some(libc::ECHILD) => Ok(ours),
        Err(error) => Err(KeeperError::CannotExecute(error)),
    }
}

/// Runs a program with the descriptor `from` as its descriptor `to`, and waits for it. `Command`
/// would need a `fork` to pass the descriptor, and that runs the `pthread_atfork` handlers of the
/// host.
fn run_to_exit(
    program: &Path,
    args: &[OsString],
    environment: &[OsString],
    (from, to): (RawFd, RawFd),
) -> io::Result<ExitStatus> {
    let strings = |list: &[OsString]| {
        list.iter().map(|item| CString::new(item.as_bytes())).collect::<Result<Vec<_>, _>>()
    };
    let pointers = |list: &[CString]| -> Vec<*mut libc::c_char> {
        list.iter().map(|item| item.as_ptr().cast_mut()).chain([std::ptr::null_mut()]).collect()
    };
    let check = |errno| if errno == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(errno)) };

    let program = CString::new(program.as_os_str().as_bytes())?;
    let args = strings(args)?;
    let environment = strings(environment)?;
    let (argv, envp) = (pointers(&args), pointers(&environment));

    let mut pid = 0;
    let mut status = 0;
    // SAFETY: `actions` is initialized before use, and both lists end with a null pointer and
    // outlive the call.
    unsafe {
        let mut actions = std::mem::zeroed();
        check(libc::posix_spawn_file_actions_init(&mut actions))?;
        let spawned = check(libc::posix_spawn_file_actions_adddup2(&mut actions, from, to))
            .and_then(|()| {
                let defaults = std::ptr::null();
                check(libc::posix_spawn(
                    &mut pid,
                    program.as_ptr(),
                    &actions,
                    defaults,
                    argv.as_ptr(),
                    envp.as_ptr(),
                ))
            });
        libc::posix_spawn_file_actions_destroy(&mut actions);
        spawned?;
    }

    // SAFETY: writes to `status`.
    while unsafe { libc::waitpid(pid, &mut status, 0) } < 0 {
        let error = io::Error::last_os_error();
        if error.kind() != io::ErrorKind::Interrupted {
            return Err(error);
        }
    }
    Ok(ExitStatus::from_raw(status))
}

/// Waits up to `within` for a keeper to exit. By then it has cleaned up its cgroups and its state
/// directory.
pub fn wait_for_exit(keeper: i32, within: Duration) {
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
        let polled = unsafe { libc::poll(&mut poll, 1, left.as_millis() as i32) };
        // Keep waiting if one of the program's signal handlers interrupted the call.
        if polled >= 0 || io::Error::last_os_error().kind() != io::ErrorKind::Interrupted {
            return;
        }
    }
}

/// Opens the executable that runs the stage. Returns `None` for a shared object without
/// `woodward-keeper`, because the stage must not pass `LD_PRELOAD` on to the service.
pub(in crate::os) fn open_stage() -> io::Result<Option<Arc<OwnedFd>>> {
    let can_execute_again = || CONSTRUCTOR_RAN.load(Ordering::Relaxed) && !is_shared_object();
    let file =
        KEEPER_FILE.locked().clone().or_else(|| can_execute_again().then(|| THIS_PROGRAM.into()));
    let open = |file| std::fs::File::options().read(true).custom_flags(libc::O_PATH).open(file);
    Ok(file.map(open).transpose()?.map(|file| Arc::new(file.into())))
}

/// Returns whether this library is in a shared object, as opposed to being linked into the program.
fn is_shared_object() -> bool {
    let object_at = |address: *const libc::c_void| {
        // SAFETY: a zeroed `Dl_info` is valid, and the call only writes to it.
        unsafe {
            let mut info: libc::Dl_info = std::mem::zeroed();
            (libc::dladdr(address, &mut info) != 0).then_some(info.dli_fbase)
        }
    };
    // SAFETY: the call takes no pointers.
    let headers = unsafe { libc::getauxval(libc::AT_PHDR) };
    // Both lookups fail in a statically linked program.
    let objects = object_at(constructor as *const libc::c_void).zip(object_at(headers as *const _));
    objects.is_some_and(|(own, program)| own != program)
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
    let line = procfs::OWN.read("cmdline").unwrap_or_default();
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

    let [state, channel, keeps, removes] = args else { leave(answer_operator(args)) };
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
    let ready = || {
        let _ = status_writer.write_all(&[0]);
    };
    let directory = state.clone();
    let stand_in = Box::new(move || super::last_stop::begin(directory));

    // The program's own lock is gone while its services stop without it, or outlive it.
    let _kept = run_state::keep_from_ageing(&state);
    let clean_up = || {
        sweep(&state);
        notify::remove_public_files(&state.join(notify::FILE));
    };

    let served = woodward_keeper::host_with_stand_in(host, stand_in, ready, clean_up);
    if let Err(code) = served {
        // Do not remove the state directory, because another program may be using it.
        let _ = status_writer.write_all(&[code]);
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
    let numbers: Vec<RawFd> = procfs::OWN.descriptors().into_iter().flatten().collect();
    for fd in numbers.into_iter().filter(|fd| *fd > 2 && *fd != channel) {
        // SAFETY: no code that could use the descriptor has run in this process.
        unsafe { libc::close(fd) };
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "a test starts a program")]
mod tests {
    use std::process::Command;

    use super::*;

    extern "C" fn handle(_: i32) {}

    #[test]
    fn a_handled_signal_does_not_interrupt_the_wait_for_the_keeper() {
        let mut keeper = Command::new("sleep").arg("1000").spawn().expect("a process");
        let pid = keeper.id() as i32;
        let over = AtomicBool::new(false);
        let handler: extern "C" fn(i32) = handle;
        // SAFETY: the handler does nothing, and no other test uses this signal.
        unsafe { libc::signal(libc::SIGURG, handler as libc::sighandler_t) };
        std::thread::scope(|scope| {
            let (sender, receiver) = std::sync::mpsc::channel();
            let over = &over;
            let waiting = scope.spawn(move || {
                // SAFETY: the call takes no arguments.
                sender.send(unsafe { libc::pthread_self() }).expect("the test waits for it");
                wait_for_exit(pid, Duration::from_secs(3600));
                over.load(Ordering::SeqCst)
            });
            let thread = receiver.recv().expect("its name");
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
