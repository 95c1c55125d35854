//! Runs a tree beside the command of an init: `woodward run TREE -- COMMAND`.
//!
//! The init has two children, the keeper of the tree and the command. The keeper has a session of
//! its own, so the terminal and its signals belong to the command.
//!
//! | Event | Effect |
//! |---|---|
//! | The command exits | The tree is stopped, and the init exits with the command's code. |
//! | The command is still running `grace` after a stop signal | The tree is stopped. |
//! | The tree exits by itself | The command gets SIGTERM, and SIGKILL after `grace`. If the tree has failed, the init exits with the tree's code. |

use std::sync::atomic::{AtomicBool, Ordering};

use super::{Command, Init, Reach, State, is_stop_signal, program_name, supervise_with};
use crate::log::{log_line, write_line};
use crate::stop_requests::InitRequest;
use crate::{Config, sys};

/// The tree beside the command.
pub(super) struct Tree {
    /// The PID of its keeper, until that has exited.
    keeper: Option<i32>,
    /// Whether the keeper has been sent SIGTERM.
    is_stopping: bool,
    /// When the command's grace period ends.
    deadline: Option<u64>,
    /// The exit code of a tree that has failed by itself.
    failure: Option<u8>,
    /// Whether the tree has exited cleanly without a signal from the init, as it does after a
    /// shutdown command.
    pub(super) was_shut_down: bool,
    /// The result of [`oom_kills`] at the start.
    oom_kills: Option<u64>,
    /// Whether the command's process has finished waiting for the tree, and runs the command.
    has_begun: &'static AtomicBool,
}

/// Runs a keeper, and beside it a command like [`super::supervise`]. The command's process first
/// calls `await_tree`, which returns whether the tree has started. Call this while the process has
/// only one thread.
pub fn supervise_beside(command: Command, config: Config, await_tree: &dyn Fn() -> bool) -> u8 {
    // SAFETY: the process has only one thread.
    let keeper = match sys::check(unsafe { libc::fork() }) {
        Ok(0) => {
            leave_terminal();
            std::process::exit(crate::run(config).into())
        }
        Ok(pid) => pid,
        Err(error) => {
            write_line(format_args!("error: cannot start the keeper: {error}"));
            return 1;
        }
    };

    let has_begun = shared_flag();
    let tree = Tree {
        keeper: Some(keeper),
        is_stopping: false,
        deadline: None,
        failure: None,
        was_shut_down: false,
        oom_kills: oom_kills(),
        has_begun,
    };
    supervise_with(command, Some(tree), &|| {
        let may_start = await_tree();
        has_begun.store(may_start, Ordering::Relaxed);
        may_start
    })
}

/// Returns a flag that a child can set for its parent. If there is no memory to share, the flag is
/// set already.
fn shared_flag() -> &'static AtomicBool {
    static SET: AtomicBool = AtomicBool::new(true);

    let (access, sharing) =
        (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_SHARED | libc::MAP_ANONYMOUS);
    // SAFETY: a new mapping is zeroed, which is a valid `false`, and it is never unmapped.
    unsafe {
        let page = libc::mmap(std::ptr::null_mut(), 1, access, sharing, -1, 0);
        if page == libc::MAP_FAILED { &SET } else { &*page.cast() }
    }
}

/// Leaves the terminal and the input to the command, and has the tree stopped if the init is
/// killed.
fn leave_terminal() {
    // SAFETY: the path is a valid C string, and the other calls take no pointers.
    unsafe {
        libc::setsid();
        libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM as libc::c_ulong, 0, 0, 0);

        let null = libc::open(c"/dev/null".as_ptr(), libc::O_RDONLY);
        if null > 0 {
            libc::dup2(null, 0);
            libc::close(null);
        }
    }
}

/// Returns how many processes Linux has killed for lack of memory in the container, whose cgroup is
/// the root.
fn oom_kills() -> Option<u64> {
    let files = ["/sys/fs/cgroup/memory.events", "/sys/fs/cgroup/memory/memory.oom_control"];
    let text = files.into_iter().find_map(|file| std::fs::read_to_string(file).ok())?;
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok())
}

/// Returns a suffix such as ` (SIGABRT)`.
fn describe_signal(signal: i32) -> String {
    let names = "HUP INT QUIT ILL TRAP ABRT BUS FPE KILL USR1 SEGV USR2 PIPE ALRM TERM";
    match (1..=libc::SIGTERM).zip(names.split(' ')).find(|(number, _)| *number == signal) {
        Some((_, name)) => format!(" (SIG{name})"),
        None => format!(" (signal {signal})"),
    }
}

impl Tree {
    fn stop(&mut self) {
        self.deadline = None;
        if let Some(keeper) = self.keeper
            && !self.is_stopping
        {
            InitRequest::Stop.send(keeper, libc::SIGTERM);
            self.is_stopping = true;
        }
    }
}

impl Init {
    pub(super) fn keeper(&self) -> Option<i32> {
        self.tree.as_ref()?.keeper
    }

    fn begin_grace(&mut self) {
        let until = sys::now() + self.command.grace.as_nanos() as u64;
        if let Some(tree) = &mut self.tree {
            tree.deadline.get_or_insert(until);
        }
    }

    /// Starts the grace period at a stop signal. An interactive shell ignores SIGTERM, and the
    /// services must stop in order even so.
    pub(super) fn note_stop_signal(&mut self, signal: i32) {
        if is_stop_signal(signal) && self.keeper().is_some() {
            self.begin_grace();
        }
    }

    /// Acts if the grace period is over. Otherwise returns when it ends.
    pub(super) fn enforce_grace(&mut self, now: u64) -> Option<u64> {
        let tree = self.tree.as_mut()?;
        if tree.deadline.take_if(|until| *until <= now).is_some() {
            match tree.keeper {
                Some(_) => tree.stop(),
                None => sys::kill(self.pid, libc::SIGKILL, self.command.reach != Reach::Process),
            }
        }
        tree.deadline
    }

    /// Reports how the command has ended. The tree knows only of a request to stop.
    pub(super) fn report_exit_beside_tree(&self, code: u8, signal: Option<i32>) {
        let Some(tree) = self.tree.as_ref().filter(|tree| tree.has_begun.load(Ordering::Relaxed))
        else {
            return;
        };

        let was_stopped = tree.keeper.is_none() || tree.is_stopping || tree.deadline.is_some();
        let has_failed = code != 0 && !self.command.success.contains(&code) && !was_stopped;
        let is_oom_kill =
            has_failed && i32::from(code) == 128 + libc::SIGKILL && oom_kills() > tree.oom_kills;

        let how = if has_failed { "failed" } else { "exited" };
        let signal = signal.map(describe_signal).unwrap_or_default();
        let cause =
            if is_oom_kill { ", most likely because the container ran out of memory" } else { "" };
        let then =
            if tree.keeper.is_some() && !tree.is_stopping { "; stopping the tree" } else { "" };
        log_line(&format!(
            "{} {how} with status {code}{signal}{cause}{then}",
            program_name(&self.command)
        ));
    }

    /// Stops the tree because the command has exited with `code`. Returns the exit code of the
    /// init, or `None` if the tree is still running.
    pub(super) fn stop_tree_after_command(&mut self, code: u8) -> Option<u8> {
        let Some(tree) = &mut self.tree else { return Some(code) };
        tree.stop();
        tree.keeper.is_none().then_some(tree.failure.unwrap_or(code))
    }

    /// Passes on a repeated stop request, which makes the daemon kill the services.
    pub(super) fn kill_tree(&self, signal: i32) {
        if let Some(keeper) = self.keeper() {
            InitRequest::Kill.send(keeper, signal);
        }
    }

    pub(super) fn handle_tree_exit(&mut self, code: u8) {
        let Some(tree) = &mut self.tree else { return };
        tree.keeper = None;
        tree.deadline = None;

        match self.state {
            State::StoppingTree { code } => self.terminate_leftovers(code),
            State::Running if !tree.is_stopping => {
                tree.failure = (code != 0).then_some(code);
                tree.was_shut_down = code == 0;
                self.forward_signal(libc::SIGTERM);
                self.begin_grace();
            }
            State::Running | State::Terminating { .. } | State::Killing { .. } => {}
        }
    }
}
