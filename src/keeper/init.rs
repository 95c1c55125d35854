//! A minimal init for a single command: `woodward run -- COMMAND`. There is no daemon, no tree and
//! no restart.
//!
//! ```text
//! Running ──the command exits──► Terminating: the remaining processes get SIGTERM and have `grace` to exit
//!                                  ├──none left──► exit
//!                                  └──grace expires or SIGINT──► Killing: SIGKILL to all ──none left──► exit
//! ```
//!
//! It works as PID 1, and elsewhere as the subreaper of its descendants. Signals are forwarded as
//! follows:
//!
//! * SIGTERM goes to every descendant.
//! * SIGTSTP, SIGTTIN, SIGTTOU and SIGCONT go to the command's process group, as they would from a
//!   terminal. This process stops and continues with the command, so that a shell's job control
//!   works.
//! * Every other signal, including real-time signals, goes only to the command. With
//!   [`Reach::Group`] it goes to the command's process group.
//! * With [`Reach::Process`], every signal goes only to the command, and the processes that it
//!   leaves behind are not signalled.
//!
//! A [rewrite](Command::rewrite) is applied before these rules. A SIGINT that only duplicates a
//! stop request is forwarded too, but does not cut the grace period short.
//!
//! The command inherits the original signal mask and ignored signals. It gets its own process
//! group, and the terminal if this process had it. There is no timeout for the command after
//! SIGTERM; that is up to the sender of the signal.
//!
//! With a tree [beside](supervise_beside) the command, SIGTERM goes only to the command's process
//! group, because the keeper stops the services in order.

mod beside;

use std::ffi::{CStr, CString};
use std::io;
use std::os::fd::RawFd;
use std::time::Duration;

use crate::daemon::STOP_SIGNALS;
use crate::descendants::{self, Descendants};
use crate::log::{log_line, write_line};
use crate::memory::ReadOnlySegments;
use crate::stop_requests::{Request, StopRequests};
use crate::{first, sys};
use beside::Tree;
pub use beside::supervise_beside;

/// The options of `woodward run -- COMMAND`.
pub struct Command {
    /// The program, which is searched for in `PATH`, and its arguments. Must not be empty.
    pub arguments: Vec<CString>,
    /// Signals to translate before forwarding, as `(from, to)` pairs. A target of 0 drops the
    /// signal.
    pub rewrite: Vec<(u8, u8)>,
    /// Exit codes of the command that are reported as 0.
    pub success: Vec<u8>,
    /// The processes that receive forwarded signals.
    pub reach: Reach,
    /// The time between SIGTERM and SIGKILL for the processes that the command leaves behind.
    pub grace: Duration,
    /// The signal that this process receives when its parent exits.
    pub parent_death: Option<u8>,
    /// Whether to log each reaped process to standard error.
    pub verbose: bool,
}

/// The processes that receive forwarded signals.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reach {
    /// SIGTERM goes to every descendant, and other signals go to the command.
    Tree,
    /// SIGTERM goes to every descendant, and other signals go to the command's process group.
    Group,
    /// Every signal goes only to the command.
    Process,
}

/// The default time between SIGTERM and SIGKILL for leftover processes.
pub const GRACE: Duration = Duration::from_secs(5);
/// How long to wait after SIGKILL, in nanoseconds. A process that outlasts this is stuck in the
/// kernel.
const KILL_TIMEOUT: u64 = 2_000_000_000;
/// How often to check for leftover processes, in nanoseconds. Polling is needed because only direct
/// children cause a SIGCHLD.
const RETRY_DELAY: u64 = 20_000_000;
/// The exit codes that a shell uses for a program that is missing or cannot be executed.
const NOT_FOUND: i32 = 127;
const NOT_EXECUTABLE: i32 = 126;

enum State {
    Running,
    /// The command has exited with `code`, and the tree beside it is stopping.
    StoppingTree {
        code: u8,
    },
    /// The command has exited with `code`. The remaining processes have until `until` to exit.
    Terminating {
        code: u8,
        until: u64,
    },
    /// The remaining processes have been sent SIGKILL.
    Killing {
        code: u8,
        until: u64,
    },
}

struct Init {
    command: Command,
    pid: i32,
    state: State,
    descendants: Descendants,
    terminal: Terminal,
    /// When to send SIGKILL again.
    next_kill: u64,
    segments: ReadOnlySegments,
    tree: Option<Tree>,
    requests: StopRequests,
}

/// Runs the command until it and all its descendants have exited. Call this while the process has
/// only one thread.
///
/// Returns the exit code:
///
/// * the command's own code, or 128 + n if signal n killed it;
/// * 127 if the program is not found, or 126 if it cannot be executed;
/// * 1 if no process can be created (the error is printed to standard error).
pub fn supervise(command: Command) -> u8 {
    supervise_with(command, None, &|| true)
}

/// Like [`supervise`]. The new process calls `may_start` before it executes the command, and exits
/// with 1 if that returns false.
fn supervise_with(command: Command, tree: Option<Tree>, may_start: &dyn Fn() -> bool) -> u8 {
    let ignored = first::ignored_at_exec();
    let blocked = first::block_all();

    // SAFETY: the pointers refer to local values, and no other thread is running.
    unsafe {
        let default = [0usize; 4];
        for signal in 1..=64usize {
            sys::raw(libc::SYS_rt_sigaction, [signal, default.as_ptr() as usize, 0, 8, 0]);
        }
        if libc::prctl(libc::PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0) != 0 && std::process::id() != 1 {
            log_line(
                "cannot reap orphans: this process is not PID 1 and cannot become a subreaper",
            );
        }
        if let Some(signal) = command.parent_death {
            libc::prctl(libc::PR_SET_PDEATHSIG, libc::c_ulong::from(signal), 0, 0, 0);
        }
    }

    let terminal = Terminal::find();
    let pid = match start(&command, &terminal, blocked, ignored, may_start) {
        Ok(pid) => pid,
        Err(e) => {
            write_line(format_args!("cannot run {}: {e}", program_name(&command)));
            return 1;
        }
    };

    // The command has inherited the descriptors and the working directory. Release them here, so
    // that this process keeps no pipe open and no file system busy.
    // SAFETY: the path is a valid C string.
    unsafe {
        libc::syscall(libc::SYS_close_range, 3, u32::MAX, 0);
        libc::chdir(c"/".as_ptr());
    }
    Init { tree, ..Init::new(command, pid, terminal) }.run()
}

/// Cleans up before an init exits: sends SIGTERM to all remaining processes, and SIGKILL after five
/// seconds. Returns `code`. `requests` are those that the keeper has received.
pub(crate) fn terminate_remaining(code: u8, is_by_command: bool, requests: StopRequests) -> u8 {
    if is_by_command {
        descendants::await_entered();
    }

    let command = Command {
        arguments: Vec::new(),
        rewrite: Vec::new(),
        success: Vec::new(),
        reach: Reach::Tree,
        grace: GRACE,
        parent_death: None,
        verbose: false,
    };
    let mut init = Init::new(command, 0, Terminal { fd: None, group: 0 });
    init.requests = requests;
    init.handle_command_exit(code, None);
    init.run()
}

/// Leaves the remaining processes alone, as supervisord does, and returns `code`.
///
/// The exit of PID 1 kills them. supervisord notices that a program has exited only up to a second
/// later, and a stop handler behind a shell may depend on that time, so PID 1 waits for them that
/// long.
pub(crate) fn leave_remaining(code: u8, is_by_command: bool) -> u8 {
    let until = sys::now() + 1_000_000_000;
    if is_by_command {
        descendants::await_entered();
    }

    // SAFETY: the status pointer may be null.
    let has_children = || unsafe { libc::waitpid(-1, std::ptr::null_mut(), libc::WNOHANG) } >= 0;

    while std::process::id() == 1 && has_children() && sys::now() < until {
        sys::sleep(Duration::from_nanos(RETRY_DELAY));
    }
    code
}

fn is_stop_signal(signal: i32) -> bool {
    signal > 0 && STOP_SIGNALS >> (signal - 1) & 1 == 1
}

fn program_name(command: &Command) -> String {
    command.arguments.first().map_or_else(String::new, |name| name.to_string_lossy().into_owned())
}

impl Init {
    fn new(command: Command, pid: i32, terminal: Terminal) -> Init {
        let state = State::Running;
        let descendants = Descendants::default();
        let segments = ReadOnlySegments::find();
        let requests = StopRequests::default();
        Init {
            command,
            pid,
            state,
            descendants,
            terminal,
            next_kill: 0,
            segments,
            tree: None,
            requests,
        }
    }

    fn run(mut self) -> u8 {
        loop {
            self.reap();
            let now = sys::now();
            let wake = match self.state {
                State::Running => self.enforce_grace(now),
                State::StoppingTree { .. } => None,
                State::Terminating { code, .. } | State::Killing { code, .. }
                    if self.command.reach == Reach::Process || !descendants::any_left() =>
                {
                    return code;
                }
                State::Terminating { code, until } if now >= until => {
                    self.begin_killing(code, now);
                    continue;
                }
                State::Killing { code, until } if now >= until => return code,
                // Repeat the kill, because a process may have forked in the meantime.
                State::Killing { .. } if now >= self.next_kill => {
                    self.next_kill = now + RETRY_DELAY;
                    descendants::kill_all(orphan_reaper(&self.command, self.pid));
                    continue;
                }
                State::Terminating { until, .. } | State::Killing { until, .. } => {
                    Some(until.min(now + RETRY_DELAY))
                }
            };

            if wake.is_none() {
                // The next signal may be weeks away, so release memory first.
                self.segments.give_back();
            }
            if let Some(signal) = wait_for_signal(wake.map(|at| Duration::from_nanos(at - now))) {
                self.handle_signal(signal);
            }
        }
    }

    /// Reaps all children that have exited.
    fn reap(&mut self) {
        loop {
            let mut status = 0;
            // SAFETY: writes to `status`.
            let pid = unsafe { libc::waitpid(-1, &mut status, libc::WNOHANG | libc::WUNTRACED) };
            if pid <= 0 {
                return;
            }
            if libc::WIFSTOPPED(status) {
                if pid == self.pid {
                    self.handle_command_stop(libc::WSTOPSIG(status));
                }
                continue;
            }
            let code = exit_code(status);
            if pid == self.pid && matches!(self.state, State::Running) {
                let signal = libc::WIFSIGNALED(status).then_some(libc::WTERMSIG(status));
                self.handle_command_exit(code as u8, signal);
            } else if self.keeper() == Some(pid) {
                self.handle_tree_exit(code as u8);
            } else if self.command.verbose {
                log_reaped_orphan(pid, code);
            }
        }
    }

    fn handle_command_exit(&mut self, code: u8, signal: Option<i32>) {
        let had_terminal = self.terminal.take_back(self.pid);
        if had_terminal && signal == Some(libc::SIGINT) {
            // Ctrl-C has reached only the command, so the next one is the second request.
            self.requests.count(sys::now());
        }
        if self.tree.is_some() {
            self.report_exit_beside_tree(code, signal);
        } else if self.command.verbose {
            log_line(&format!("{} exited with code {code}", program_name(&self.command)));
        }

        let code = if self.command.success.contains(&code) { 0 } else { code };
        match self.stop_tree_after_command(code) {
            Some(code) => self.terminate_leftovers(code),
            None => self.state = State::StoppingTree { code },
        }
    }

    /// Sends SIGTERM to the remaining processes, except those that already received it together
    /// with the command.
    fn terminate_leftovers(&mut self, code: u8) {
        if self.tree.as_ref().is_some_and(|tree| tree.was_shut_down) {
            descendants::await_entered();
        }
        if self.command.reach != Reach::Process {
            self.descendants.signal_new(libc::SIGTERM, orphan_reaper(&self.command, self.pid));
        }
        self.state =
            State::Terminating { code, until: sys::now() + self.command.grace.as_nanos() as u64 };
    }

    fn begin_killing(&mut self, code: u8, now: u64) {
        self.state = State::Killing { code, until: now + KILL_TIMEOUT };
    }

    fn handle_signal(&mut self, signal: i32) {
        if signal == libc::SIGCHLD {
            return;
        }
        let rewritten = self.command.rewrite.iter().find(|(from, _)| i32::from(*from) == signal);
        let signal = rewritten.map_or(signal, |(_, to)| i32::from(*to));
        let request =
            if is_stop_signal(signal) { Some(self.requests.count(sys::now())) } else { None };
        match self.state {
            State::Running => {
                self.note_stop_signal(signal);
                self.forward_signal(signal);
            }
            State::StoppingTree { .. } if request == Some(Request::Repeated) => {
                self.kill_tree(signal)
            }
            State::Terminating { code, .. }
                if signal == libc::SIGINT && request != Some(Request::Duplicate) =>
            {
                self.begin_killing(code, sys::now())
            }
            State::StoppingTree { .. } | State::Terminating { .. } | State::Killing { .. } => {}
        }
    }

    fn forward_signal(&mut self, signal: i32) {
        let only_command = self.command.reach == Reach::Process;
        let group = self.command.reach == Reach::Group;
        match signal {
            0 => {}
            libc::SIGTERM if !only_command && self.tree.is_some() => {
                sys::kill(self.pid, signal, true)
            }
            libc::SIGTERM if !only_command => {
                if !self.descendants.signal_all(signal, orphan_reaper(&self.command, self.pid)) {
                    sys::kill(self.pid, signal, true);
                }
            }
            libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU => {
                sys::kill(self.pid, signal, !only_command);
                suspend_self();
            }
            libc::SIGCONT => {
                self.terminal.hand_over(self.pid);
                sys::kill(self.pid, signal, !only_command);
            }
            _ => sys::kill(self.pid, signal, group),
        }
    }

    /// Handles a job control stop of the command. If the terminal caused it, this process takes the
    /// terminal back and stops too, so that the waiting shell regains control.
    fn handle_command_stop(&mut self, signal: i32) {
        let by_terminal = matches!(signal, libc::SIGTSTP | libc::SIGTTIN | libc::SIGTTOU);
        if by_terminal && self.terminal.take_back(self.pid) {
            suspend_self();
        }
    }
}

/// Returns a function that reaps exited orphans. It stops when it reaches the command, which
/// [`Init::reap`] must handle.
fn orphan_reaper(command: &Command, pid: i32) -> impl Fn() {
    move || {
        loop {
            // SAFETY: a zeroed `siginfo_t` is valid, and `WNOWAIT` does not reap the child.
            let ended = unsafe {
                let mut info: libc::siginfo_t = std::mem::zeroed();
                let options = libc::WEXITED | libc::WNOHANG | libc::WNOWAIT;
                let found = libc::waitid(libc::P_ALL, 0, &mut info, options) == 0;
                if found { info.si_pid() } else { 0 }
            };
            if ended == 0 || ended == pid {
                return;
            }
            let mut status = 0;
            // SAFETY: writes to `status`.
            unsafe { libc::waitpid(ended, &mut status, 0) };
            if command.verbose {
                log_reaped_orphan(ended, exit_code(status));
            }
        }
    }
}

fn exit_code(status: i32) -> i32 {
    if libc::WIFSIGNALED(status) { 128 + libc::WTERMSIG(status) } else { libc::WEXITSTATUS(status) }
}

fn log_reaped_orphan(pid: i32, code: i32) {
    log_line(&format!("reaped orphan {pid}, exit code {code}"));
}

/// Stops this process until it receives SIGCONT. The kernel ignores this for PID 1.
fn suspend_self() {
    // SAFETY: the call takes no pointers.
    unsafe { libc::raise(libc::SIGSTOP) };
}

/// Waits for the next signal, or returns `None` on timeout. All signals must be blocked.
#[inline(always)]
fn wait_for_signal(within: Option<Duration>) -> Option<i32> {
    let spec = within.map(|t| libc::timespec {
        tv_sec: t.as_secs() as libc::time_t,
        tv_nsec: libc::c_long::from(t.subsec_nanos() as i32),
    });
    let spec_at = spec.as_ref().map_or(0, |spec| std::ptr::from_ref(spec) as usize);
    // Use the raw call, because libc hides the signals that it reserves for threads.
    // SAFETY: it only reads `ALL` and the timeout.
    let signal = unsafe {
        sys::raw(libc::SYS_rt_sigtimedwait, [&raw const first::ALL as usize, 0, spec_at, 8, 0])
    };
    (signal > 0).then_some(signal as i32)
}

/// Forks and executes the command, and returns its PID.
fn start(
    command: &Command,
    terminal: &Terminal,
    blocked: u64,
    ignored: u64,
    may_start: &dyn Fn() -> bool,
) -> io::Result<i32> {
    // SAFETY: the process has only one thread.
    let pid = sys::check(unsafe { libc::fork() })?;
    if pid != 0 {
        // Both parent and child set the process group, so it does not matter which runs first.
        // SAFETY: the call takes no pointers.
        unsafe { libc::setpgid(pid, pid) };
        terminal.hand_over(pid);
        return Ok(pid);
    }
    // SAFETY: the calls affect only the child, and the pointers stay valid until the exec.
    unsafe {
        libc::setpgid(0, 0);
        terminal.hand_over(libc::getpid());
        for signal in (1..=64usize).filter(|s| ignored >> (s - 1) & 1 == 1) {
            let ignore = [libc::SIG_IGN, 0, 0, 0];
            sys::raw(libc::SYS_rt_sigaction, [signal, ignore.as_ptr() as usize, 0, 8, 0]);
        }

        // `may_start` writes to a daemon that may be exiting. Death by SIGPIPE would pass for the
        // command's exit.
        let on_broken_pipe = libc::signal(libc::SIGPIPE, libc::SIG_IGN);
        first::set_mask(blocked);
        if !may_start() {
            libc::_exit(1);
        }
        libc::signal(libc::SIGPIPE, on_broken_pipe);

        let mut argv: Vec<*const libc::c_char> =
            command.arguments.iter().map(|a| a.as_ptr()).collect();
        argv.push(std::ptr::null());
        libc::execvp(argv[0], argv.as_ptr());
        let (code, why) = describe_exec_error(&command.arguments[0], &io::Error::last_os_error());
        write_line(format_args!("cannot run {}: {why}", program_name(command)));
        libc::_exit(code)
    }
}

/// Returns the exit code and the error message for a failed exec.
fn describe_exec_error(program: &CStr, error: &io::Error) -> (i32, String) {
    let searched = !program.to_bytes().contains(&b'/');
    match error.raw_os_error() {
        Some(libc::ENOENT) if searched => (NOT_FOUND, "not found in PATH".to_owned()),
        Some(libc::ENOENT) if std::path::Path::new(&*program.to_string_lossy()).exists() => {
            (NOT_FOUND, "its interpreter was not found".to_owned())
        }
        Some(libc::ENOENT | libc::ENOTDIR) => (NOT_FOUND, "not found".to_owned()),
        Some(libc::EACCES) => (NOT_EXECUTABLE, "not executable".to_owned()),
        _ => (NOT_EXECUTABLE, error.to_string()),
    }
}

/// The controlling terminal.
struct Terminal {
    /// The standard descriptor that refers to the controlling terminal, if any.
    fd: Option<RawFd>,
    /// The init's process group. It is stored because the child has already left that group when
    /// it takes the terminal.
    group: i32,
}

impl Terminal {
    fn find() -> Terminal {
        // SAFETY: the calls take no pointers. `tcgetpgrp` fails for anything but the controlling
        // terminal.
        unsafe {
            let fd = (0..=2).find(|fd| libc::tcgetpgrp(*fd) >= 0);
            Terminal { fd, group: libc::getpgrp() }
        }
    }

    /// Moves the process group of `child` to the foreground, if the init's group is in the
    /// foreground.
    fn hand_over(&self, child: i32) {
        // SAFETY: the calls take no pointers, and SIGTTOU is blocked.
        unsafe {
            if let Some(fd) = self.fd
                && libc::tcgetpgrp(fd) == self.group
            {
                libc::tcsetpgrp(fd, child);
            }
        }
    }

    /// Takes the foreground back from the process group of `child`. Returns false if that group did
    /// not have it.
    fn take_back(&self, child: i32) -> bool {
        // SAFETY: the calls take no pointers, and SIGTTOU is blocked.
        unsafe {
            self.fd.is_some_and(|fd| {
                libc::tcgetpgrp(fd) == child && libc::tcsetpgrp(fd, self.group) == 0
            })
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the command could read from the terminal before its parent has run, and be stopped
    /// by SIGTTIN.
    #[test]
    fn a_command_takes_the_terminal_before_its_parent_gives_it() {
        let mut status = 0;
        // SAFETY: the forked processes only make system calls and then exit.
        unsafe {
            let mut master = 0;
            let mut fd = 0;
            let name = std::ptr::null_mut();
            let settings = std::ptr::null();
            let size = std::ptr::null();
            assert_eq!(libc::openpty(&mut master, &mut fd, name, settings, size), 0);

            let session = libc::fork();
            if session == 0 {
                libc::setsid();
                libc::ioctl(fd, libc::TIOCSCTTY, 0);
                first::set_mask(u64::MAX);
                let terminal = Terminal { fd: Some(fd), group: libc::getpgrp() };

                let command = libc::fork();
                if command == 0 {
                    libc::setpgid(0, 0);
                    terminal.hand_over(libc::getpid());
                    libc::_exit(i32::from(libc::tcgetpgrp(fd) != libc::getpid()));
                }
                libc::waitpid(command, &mut status, 0);
                libc::_exit(exit_code(status));
            }

            libc::waitpid(session, &mut status, 0);
            libc::close(master);
            libc::close(fd);
        }

        assert_eq!(exit_code(status), 0);
    }
}
