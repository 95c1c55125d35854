//! The stage's entry point. It runs single-threaded, in the process that becomes the service.

use std::convert::Infallible;
use std::ffi::{CString, OsString};
use std::fs;
use std::io::{self, BufRead, BufReader, IsTerminal, Write};
use std::os::fd::FromRawFd;
use std::os::unix::ffi::OsStringExt;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::process::ExitCode;

use nix::errno::Errno;
use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;
use woodward_keeper::image::Step;
use woodward_model::util::values::quantities::show_cpus;

use super::{
    Settings, StageError, StageMessage, check, isolate, mounts, read_only, rights, scheduling,
    seccomp, variables,
};

/// The exit code after a failure. Only an operator who runs the stage manually sees it.
const FAILED: u8 = 126;

/// Runs `stage EXE SOCKET FILE ARGS`: applies the settings that it reads from descriptor `SOCKET`,
/// and executes `FILE`. Returns only on failure, after reporting it to the daemon.
pub fn enter(args: impl Iterator<Item = OsString>) -> ExitCode {
    let args: Vec<OsString> = args.collect();
    let number = |at: usize| args.get(at).and_then(|arg| arg.to_str()?.parse::<i32>().ok());
    let (Some(exe), Some(socket), Some(_)) = (number(0), number(1), args.get(3)) else {
        let _ = writeln!(std::io::stderr(), "error: this command is for woodward's internal use");
        return ExitCode::from(FAILED);
    };
    // SAFETY: the daemon passed both descriptors for the stage, and nothing else owns them.
    let mut daemon = unsafe {
        libc::close(exe);
        libc::fcntl(socket, libc::F_SETFD, libc::FD_CLOEXEC);
        UnixStream::from_raw_fd(socket)
    };
    let Err(StageError(verdict)) = set_up_and_exec(&mut daemon, args.into_iter().skip(2));
    send_verdict(&mut daemon, &verdict);
    ExitCode::from(FAILED)
}

fn send_verdict(daemon: &mut UnixStream, verdict: &StageMessage) {
    let mut line = serde_json::to_vec(verdict).unwrap_or_default();
    line.push(b'\n');
    // If this fails, there is nowhere else to report it.
    let _ = daemon.write_all(&line);
}

/// Restricts this process to `cpus`. Linux silently drops the CPUs that are offline or outside the
/// cgroup's cpuset as long as one remains, so the result is read back.
fn set_cpu_affinity(cpus: &[usize]) -> Result<(), StageError> {
    let failed = |what: String, errno: Errno| StageError(StageMessage::Own(what, errno as i32));
    let this = Pid::from_raw(0);
    let mut wanted = CpuSet::new();
    let set = cpus
        .iter()
        .try_for_each(|cpu| wanted.set(*cpu))
        .and_then(|()| sched_setaffinity(this, &wanted));
    let granted = match set.and_then(|()| sched_getaffinity(this)) {
        Ok(granted) => granted,
        // None of the CPUs is available.
        Err(Errno::EINVAL) => CpuSet::new(),
        Err(errno) => return Err(failed("cpu_affinity".to_owned(), errno)),
    };
    let missing: Vec<usize> =
        cpus.iter().copied().filter(|cpu| granted.is_set(*cpu) != Ok(true)).collect();
    if missing.is_empty() {
        return Ok(());
    }
    Err(failed(
        format!("cpu_affinity (CPU {} is not available)", show_cpus(&missing)),
        Errno::EINVAL,
    ))
}

/// Moves the descriptors that replace standard input and standard error into their places.
fn replace_standard_descriptors(settings: &Settings) -> Result<(), StageError> {
    for (passed, standard) in
        [(settings.input, libc::STDIN_FILENO), (settings.errors, libc::STDERR_FILENO)]
    {
        let Some(passed) = passed else { continue };
        // SAFETY: the daemon passed this descriptor for this purpose, and nothing else owns it.
        let moved = unsafe {
            let moved = libc::dup2(passed, standard);
            libc::close(passed);
            moved
        };
        check(moved).map_err(StageError::at_step(Step::Descriptors))?;
    }
    Ok(())
}

fn enter_directory(directory: &Path) -> Result<(), StageError> {
    std::env::set_current_dir(directory).map_err(StageError::at_step(Step::Directory))
}

/// Enters the directory `here` again after the mounts, or `/` if they hide it. The current one
/// refers to the old mounts, through which everything would be writable.
fn reenter_directory(here: Option<&Path>) -> Result<(), StageError> {
    if here.is_some_and(|here| enter_directory(here).is_ok()) {
        return Ok(());
    }
    enter_directory(Path::new("/"))
}

fn set_up_and_exec(
    daemon: &mut UnixStream,
    args: impl Iterator<Item = OsString>,
) -> Result<Infallible, StageError> {
    let settings = read_settings(daemon).map_err(StageError::custom("stage"))?;
    replace_standard_descriptors(&settings)?;
    if settings.input.is_some() && io::stdin().is_terminal() {
        take_terminal(&settings).map_err(StageError::custom("terminal"))?;
    }

    for group in &settings.groups_of_v1 {
        fs::write(group, "0").map_err(StageError::custom(format!("cgroup {}", group.display())))?;
    }
    if !settings.cpu_affinity.is_empty() {
        set_cpu_affinity(&settings.cpu_affinity)?;
    }

    // SAFETY: the call takes no arguments.
    let keeper = unsafe { libc::getppid() };
    if settings.isolate {
        isolate::enter()?;
    }
    if let Some(adjust) = settings.oom_score_adjust {
        fs::write("/proc/self/oom_score_adj", adjust.to_string())
            .map_err(StageError::custom("oom_score_adjust"))?;
    }

    // This follows the fork for the PID namespace, which could reset the policy, and precedes the
    // loss of privileges.
    scheduling::apply(&settings)?;

    let first_directory = settings.directory.as_deref().filter(|_| settings.enters_directory_first);
    if let Some(directory) = first_directory {
        enter_directory(directory)?;
    }
    let here = std::env::current_dir().ok();
    if let Some(mounts) = &settings.mounts {
        mounts::set_up(mounts)?;
        if first_directory.is_some() {
            reenter_directory(here.as_deref())?;
        }
    }

    for &(resource, soft, hard) in &settings.limits {
        let limit = libc::rlimit { rlim_cur: soft, rlim_max: hard };
        // SAFETY: reads `limit`.
        check(unsafe { libc::setrlimit(resource as _, &limit) })
            .map_err(StageError::at_step(Step::Limits))?;
    }
    if let Some(umask) = settings.umask {
        // SAFETY: the call takes no pointers.
        unsafe { libc::umask(umask) };
    }

    rights::apply(&settings)?;
    if settings.bound && !settings.isolate {
        // SAFETY: the calls take no pointers.
        let parent = unsafe {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL);
            libc::getppid()
        };
        if parent != keeper {
            return Err(StageError::at_step(Step::Lease)(io::Error::from_raw_os_error(
                libc::ESRCH,
            )));
        }
    }
    match &settings.directory {
        Some(directory) if first_directory.is_none() => enter_directory(directory)?,
        None if settings.mounts.is_some() => reenter_directory(here.as_deref())?,
        _ => {}
    }
    if settings.no_new_privileges || !settings.read_only.is_empty() {
        // SAFETY: the call takes no pointers.
        check(unsafe { libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) })
            .map_err(StageError::custom("no_new_privileges"))?;
    }
    if !settings.read_only.is_empty() {
        read_only::protect(&settings.read_only)?;
    }

    let mut args = args.map(OsString::into_vec).map(CString::new);
    let file = args.next().transpose().ok().flatten().unwrap_or_default();
    let arguments: Vec<CString> = args.filter_map(Result::ok).collect();
    let pointers = to_pointers(&arguments);
    let restored = settings.has_hidden_variables.then(variables::restored);
    let environment = restored.as_deref().map(to_pointers);

    send_verdict(daemon, &StageMessage::Leaving);
    // Install the filter last, because it blocks calls that earlier steps need.
    if settings.seccomp {
        seccomp::install()?;
    }

    // SAFETY: the strings stay valid until the exec, and no other thread can change the
    // environment.
    let error = unsafe {
        // Rust ignores SIGPIPE. Restore the default that every other service gets.
        libc::signal(libc::SIGPIPE, libc::SIG_DFL);
        for signal in (1..=64).filter(|signal| settings.ignored_signals >> (signal - 1) & 1 == 1) {
            libc::signal(signal, libc::SIG_IGN);
        }
        woodward_keeper::first::unblock();
        libc::execve(
            file.as_ptr(),
            pointers.as_ptr(),
            environment.as_ref().map_or(environ, Vec::as_ptr),
        );
        io::Error::last_os_error()
    };
    Err(StageError::at_step(Step::Execute)(error))
}

/// Returns the null-terminated array that `execve` takes.
fn to_pointers(strings: &[CString]) -> Vec<*const libc::c_char> {
    strings.iter().map(|string| string.as_ptr()).chain([std::ptr::null()]).collect()
}

/// Makes standard input the controlling terminal of the session that the keeper has created.
fn take_terminal(settings: &Settings) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    check(unsafe { libc::ioctl(libc::STDIN_FILENO, libc::TIOCSCTTY, 0) })?;
    // A program that opens `/dev/stdout` opens the terminal again, which only its owner may do. The
    // inherited descriptors work even if the owner cannot be changed.
    let _ =
        std::os::unix::fs::fchown(io::stdin(), settings.ids.as_ref().map(|(uid, _, _)| *uid), None);
    Ok(())
}

unsafe extern "C" {
    static environ: *const *const libc::c_char;
}

fn read_settings(daemon: &UnixStream) -> io::Result<Settings> {
    let mut line = String::new();
    BufReader::new(daemon).read_line(&mut line)?;
    Ok(Settings::decode(&line)?)
}
