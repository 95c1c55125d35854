//! The only door to the operating system's processes: client of the keeper, control groups, log pipes, clock.
//!
//! Nothing here decides. A process is asked for with [`Launch`]; what becomes of it comes to its sink, in
//! order.

pub(crate) mod asked;
mod cgroup;
mod client;
pub mod clock;
#[cfg(feature = "full")]
pub mod dead_man_timer;
#[cfg(feature = "full")]
pub mod detach;
mod first_release;
mod group;
pub mod held_sockets;
mod holders;
pub(crate) mod hosted;
mod kept_open;
pub mod lease;
mod limits;
pub mod memory;
#[cfg(feature = "full")]
pub mod net;
pub mod notify;
mod orders;
pub mod pipe;
mod prepare;
pub mod pressure;
mod process_list;
mod process_tree;
mod program;
mod remover;
pub(crate) mod run_state;
pub(crate) mod runtime;
#[cfg(feature = "full")]
pub mod sidecar;
mod slots;
mod socket;
pub mod stage;
#[cfg(test)]
pub(crate) mod tests;
#[cfg(feature = "full")]
pub mod usage;

/// Their names in version 0.1.
#[doc(hidden)]
#[cfg(feature = "full")]
pub use {dead_man_timer as fuse, sidecar as aside};
/// Their names in version 0.1.
#[doc(hidden)]
pub use {held_sockets as bank, lease as guard};

use std::os::fd::{OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sd_notify::NotifyState;

pub use group::TreeGroup;
pub use process_list::Members;
pub use process_tree::{ends_within, is_suspended};
pub use program::{group_number, make_directories, user_numbers};
pub(crate) use socket::all_taken;
pub use woodward_keeper::wire::Status as ExitStatus;

use crate::plan::resources::{Controller, Home};
use crate::plan::{Bound, Identity, KillMode, Resources, Sandbox, Stdin};

/// The keeper's client. Cheap to clone; any thread may call, sinks are called on the daemon's one thread.
#[derive(Clone, Debug)]
pub struct Os {
    client: Arc<client::Client>,
}

/// Gets every [`ProcessEvent`] of one process, in order, from the daemon's one thread; must not block.
pub type Sink = Box<dyn FnMut(ProcessEvent) + Send>;

/// What the keeper had when this daemon began: one line per process that runs or whose end nobody has taken
/// note of.
#[derive(Clone, Debug)]
pub struct Found {
    /// Path of the child.
    pub path: Arc<str>,
    /// Its generation.
    pub generation: u64,
    /// Which process of it.
    pub role: Role,
    /// Process id; 0 if it was never executed.
    pub pid: i32,
    /// `None`: it runs.
    pub ended: Option<ExitStatus>,
}

impl Os {
    /// Takes up work on the channel the keeper gave this daemon (or [`library`] this program) and reads its
    /// snapshot. `state` is the state directory: it names the control groups. Processes of an earlier run
    /// under the same name that no keeper knows are killed first. Must be called inside the tokio runtime.
    pub async fn connect(channel: OwnedFd, state: &Path) -> std::io::Result<Os> {
        let limits = limits::Limits::new(cgroup::id_of(state)?);
        Os::connect_with(channel, cgroup::Cgroups::find(state), limits).await
    }

    async fn connect_with(
        channel: OwnedFd,
        cgroups: Option<cgroup::Cgroups>,
        limits: limits::Limits,
    ) -> std::io::Result<Os> {
        let connected =
            tokio::time::timeout(client::TIMEOUT, client::Client::connect(channel, cgroups, limits)).await;
        Ok(Os { client: connected.map_err(|_| std::io::ErrorKind::TimedOut)?? })
    }

    /// What was there already. Each line must be adopted or killed; the same answer at every call.
    pub fn found(&self) -> Vec<Found> {
        self.client.found()
    }

    /// Whether anything of an earlier run is there still, be it only who was left alone: what was written down then counts.
    pub(crate) fn goes_on(&self) -> bool {
        !self.client.found.is_empty() || self.client.alone
    }

    /// Events of a found main process go to `sink` from now on; first of all `Started`, and the end if it has
    /// ended. Returned is its process id, if it runs as far as is known.
    pub fn adopt(&self, path: &str, generation: u64, kill: KillMode, sink: Sink) -> Option<i32> {
        self.client.adopt(path, generation, kill, sink)
    }

    /// Nothing of this generation is to be heard any more. When all is to end, its control group is removed beside the rest.
    pub fn over(&self, path: &str, generation: u64) {
        self.client.over(path, generation);
    }

    /// The end of this main process is written down: the keeper need not keep it for a next daemon any more. A start
    /// of the same path acknowledges what was there before.
    pub fn acknowledge(&self, path: &str, generation: u64) {
        self.client.acknowledge(path, generation);
    }

    /// A found main process has ended, and that is known already.
    pub fn dismiss(&self, path: &str, generation: u64) {
        self.client.dismiss(path, generation);
    }

    /// Who hears, from now on, what a generation has left behind that ended without having been asked to: those processes,
    /// in a few words, are killed.
    pub fn on_leftovers(&self, hear: impl Fn(u64, String) + Send + Sync + 'static) {
        self.client.on_leftovers(Arc::new(hear));
    }

    /// The keeper's process.
    pub fn keeper(&self) -> i32 {
        self.client.keeper
    }

    /// Starts a process. The outcome comes to its sink, never before this returns. Generations of a path
    /// only grow. Directories are made, names of users looked up, the program searched here, each time.
    pub fn launch(&self, launch: Launch) {
        self.client.launch(launch);
    }

    /// Withdraws the start of a main process that still waits for a file system; its sink is never called. Returns
    /// whether there was such a start.
    pub(crate) fn withdraw_start(&self, path: &str, generation: u64) -> bool {
        self.client.withdraw_start(path, generation)
    }

    /// How many more starts may be asked for until the keeper has answered some. More are taken, too, and each of them has
    /// descriptors as long as it waits.
    pub(crate) fn room_for_starts(&self) -> usize {
        self.client.room_for_starts()
    }

    /// Sends a signal. A generation that is no longer there gets nothing.
    pub fn signal(&self, path: &str, generation: u64, role: Role, signal: i32, scope: Scope) {
        self.client.signal(path, generation, role, signal, scope);
    }

    /// A stop command is about to run: until it is over, what the main process leaves behind is left alone, for
    /// the command is among it.
    pub fn command(&self, path: &str, generation: u64) {
        self.client.command(path, generation);
    }

    /// It is over.
    pub fn command_over(&self, path: &str, generation: u64) {
        self.client.command_over(path, generation);
    }

    /// SIGKILL to everything of the generation, again until nothing is left (kill mode `process`: to the main
    /// process).
    pub fn kill(&self, path: &str, generation: u64) {
        self.client.kill(path, generation);
    }

    /// SIGKILL to whatever is left of a generation whose main process has ended or was never started (a hook
    /// failed); `done` is called when nothing is left, never before this returns.
    pub fn clear(&self, path: &str, generation: u64, done: Box<dyn FnOnce() + Send>) {
        self.client.clear(path, generation, done);
    }

    /// How many processes of this child the kernel has killed for want of memory, in all; `None`: not known.
    pub fn killed_for_memory(&self, path: &str) -> Option<u64> {
        self.client.limits.killed(self.client.limited(path), path)
    }

    /// How many of them there were before this generation began, if that can still be told.
    pub fn killed_for_memory_before(&self, path: &str, generation: u64) -> Option<u64> {
        // In version 1 there is one group for all generations.
        let counts = *Controller::Memory.home() == Home::V2;
        (counts && self.client.is_first_in_its_limits(path, generation)).then_some(0)
    }

    /// Limits a child that was found running, as its next start would. Without any, those that it was started with go: the tree
    /// file may have had some then.
    pub fn limit(&self, path: &str, resources: &Resources) -> Result<(), SpawnError> {
        self.client.limit(path, resources).map(drop)
    }

    /// Other limits for a generation that runs; none too.
    pub fn limit_anew(&self, path: &str, generation: u64, resources: &Resources) -> Result<(), SpawnError> {
        let enter = self.client.limit(path, resources)?;
        // In a hierarchy of version 1 a service without such a limit had no place.
        for pid in self.client.processes_of(path, generation) {
            for file in &enter {
                match std::fs::write(file, pid.to_string()) {
                    Err(source) if source.raw_os_error() != Some(libc::ESRCH) => {
                        return Err(SpawnError::Step { step: "cgroup".to_owned(), source });
                    }
                    _ => {}
                }
            }
        }
        Ok(())
    }

    /// Keys of the limits of this child that no control group of this host can hold, if that is news.
    pub fn missing_limits(&self, path: &str) -> Option<Vec<&'static str>> {
        self.client.limits.missing(path)
    }

    /// Another process of this generation is its main process from now on: `Started` comes again, with its number, and its
    /// end is that of the service. False: it does not belong to this generation.
    pub fn follow(&self, path: &str, generation: u64, pid: i32) -> bool {
        self.client.follow(path, generation, pid)
    }

    /// Called each time before an end is heard of, so that what the process has said is heard first; without control groups also
    /// after a start. Only the first one counts.
    fn before_an_end(&self, hear: impl Fn() + Send + Sync + 'static) {
        let _ = self.client.hear.set(Box::new(hear));
    }

    /// The main process of this generation has ended and nothing of it is left; another one may follow in the
    /// same generation.
    pub fn rest(&self, path: &str, generation: u64) {
        self.client.rest(path, generation);
    }

    /// The child is gone for good: its name, its control group and its place in the keeper are free.
    pub fn forget(&self, path: &str) {
        self.client.forget(path, None);
    }

    /// The same, unless another generation has come meanwhile.
    pub(crate) fn forget_generation(&self, path: &str, generation: u64) {
        self.client.forget(path, Some(generation));
    }

    /// Does this process belong to this generation? By control group, else by session.
    pub fn owns(&self, path: &str, generation: u64, pid: i32) -> bool {
        self.client.owner(pid).is_some_and(|(owner, of)| *owner == *path && of == generation)
    }

    /// As long as the returned value lives, small orders (signals) wait for each other and go in one message.
    pub fn together(&self) -> Together<'_> {
        self.client.lock().corked = true;
        Together { client: &self.client }
    }

    /// All processes of all generations, also of such as should be no more; `None`: there are no control groups to
    /// tell by.
    pub fn processes(&self) -> Option<Vec<Members>> {
        self.client.processes()
    }

    /// Its name in version 0.1.
    #[doc(hidden)]
    pub fn census(&self) -> Option<Vec<Members>> {
        self.processes()
    }

    /// Sends a signal to one process if it belongs to this generation; which is looked at with the process held, so
    /// that it reaches no other one. Fails with `ESRCH` if it does not.
    pub fn signal_member(&self, path: &str, generation: u64, pid: i32, signal: i32) -> std::io::Result<()> {
        self.client.signal_member(path, generation, pid, signal)
    }

    /// SIGTERM, SIGINT and SIGHUP that the keeper got. One receiver: the first call has it. It ends when the
    /// keeper is gone.
    pub fn signals(&self) -> tokio::sync::mpsc::UnboundedReceiver<i32> {
        self.client.signals()
    }

    /// Resolves when the keeper, which empties the log pipes while this daemon begins or hangs, hands them
    /// back.
    pub async fn log_turn(&self) {
        self.client.log_turn().await;
    }

    /// Children of children that were left to the keeper and have ended, so far.
    pub fn orphans(&self) -> u64 {
        self.client.orphans()
    }

    /// sd_notify to whoever started woodward, e.g. `READY=1`.
    pub fn notify(&self, states: &[NotifyState<'_>]) {
        let lines: Vec<String> = states.iter().map(NotifyState::to_string).collect();
        self.client.notify(&lines.join("\n"));
    }

    /// This program needs no keeper any more. With `ended` all of its services have ended, and so does the keeper; else it
    /// does with them what it was started for.
    pub(crate) fn leave(&self, ended: bool) {
        if ended {
            self.client.exit(0);
        }
        self.client.leave();
    }

    /// A daemon that looks for control groups as the first release does is to find what runs. To be called right before
    /// [`Os::replace`].
    pub(crate) fn move_back(&self) {
        self.client.move_back();
    }

    /// The keeper executes this file as soon as this daemon has ended; what runs goes on. Call it last, then return
    /// from `main`.
    pub fn replace(&self, file: OwnedFd) {
        self.client.replace(file);
    }

    /// Everything is to stop, and nothing will be started again: what is not needed any more is removed meanwhile.
    pub fn ending(&self) {
        self.client.ending();
    }

    /// The keeper ends with this code as soon as this daemon has ended; what still runs then is killed. Call
    /// it last, then return from `main`.
    pub fn exit(&self, code: u8) {
        self.client.exit(code);
    }
}

/// See [`Os::together`].
pub struct Together<'a> {
    client: &'a client::Client,
}

impl Drop for Together<'_> {
    fn drop(&mut self) {
        self.client.uncork(&mut self.client.lock());
    }
}

/// The variables of this process, for a program of its own; what is no UTF-8 in them is replaced.
pub fn own_environment() -> impl Iterator<Item = (String, String)> {
    let text = |text: std::ffi::OsString| text.to_string_lossy().into_owned();
    std::env::vars_os().map(move |(name, value)| (text(name), text(value)))
}

/// The processes of a generation, for a keeper that takes over from one that was killed: by control group, else
/// by the mark in their environment. `name` is that of the keeper's entry.
pub fn members(state: &Path, name: &str, generation: u64) -> Vec<i32> {
    let path = name.split(slots::HELPER).next().unwrap_or(name);
    match cgroup::Cgroups::find(state) {
        Some(cgroups) => {
            let groups = cgroups.groups_of(std::iter::once((path, generation)));
            groups.iter().flat_map(cgroup::Group::all_processes).collect()
        }
        None => process_tree::marked(&format!("{path}#{generation}")),
    }
}

/// The keeper whose services would be taken for those of this state directory, because it is a copy of that one's.
pub fn original_of(state: &Path) -> Option<i32> {
    cgroup::Cgroups::former(state)?.served_elsewhere(state)
}

/// Lets systemd start the next keeper where the one that died was: see [`limits`]. To be called between the two, while no
/// daemon runs.
pub fn make_room(state: &Path) {
    if let Some(cgroups) = cgroup::Cgroups::former(state) {
        limits::make_room(&cgroups);
    }
}

/// Ends everything in the control groups of this state directory, and removes them. Waits until nothing is left.
pub fn sweep(state: &Path) {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    if let (Some(cgroups), Ok(runtime)) = (cgroup::Cgroups::find(state), runtime) {
        runtime.block_on(async {
            for group in cgroups.all().iter().rev() {
                group.emptied(true).await;
                group.remove();
            }
        });
    }
}

/// A keeper as a thread of this program: the channel for [`Os::connect`]. It waits for its own children only,
/// never for any child, and stops its services when the channel closes.
pub fn library() -> std::io::Result<OwnedFd> {
    woodward_keeper::thread()
}

/// The channel that the keeper left to this process, at [`woodward_keeper::CHANNEL`]. Fails if there is none:
/// this process was not started by a keeper. To be called once.
pub fn channel() -> std::io::Result<OwnedFd> {
    use std::os::fd::FromRawFd;
    // SAFETY: asks only.
    let flags = unsafe { libc::fcntl(woodward_keeper::CHANNEL, libc::F_GETFD) };
    // SAFETY: writes to `kind`.
    let kind = unsafe {
        let (mut kind, mut size) = (0i32, size_of::<i32>() as libc::socklen_t);
        let at = (&raw mut kind).cast();
        libc::getsockopt(woodward_keeper::CHANNEL, libc::SOL_SOCKET, libc::SO_TYPE, at, &mut size);
        kind
    };
    if flags < 0 || kind != libc::SOCK_SEQPACKET {
        return Err(std::io::Error::other("not started by a keeper"));
    }
    // SAFETY: open, and nobody in this program has another idea of what it is.
    Ok(unsafe { OwnedFd::from_raw_fd(woodward_keeper::CHANNEL) })
}

/// What is the same at every start of one program. Shared: the keeper's copy of it is laid out once for each.
#[derive(Clone, Debug, PartialEq)]
pub struct Program {
    /// Path of the child, e.g. `acs/naming`.
    pub path: Arc<str>,
    /// Program and arguments; the first without a slash is looked up in the environment's `PATH` at each
    /// start.
    pub command: Vec<String>,
    /// The environment, without the additions of one start.
    pub environment: Arc<Vec<(String, String)>>,
    /// User, group, limits.
    pub identity: Identity,
    /// `None`: woodward's own.
    pub working_directory: Option<PathBuf>,
    /// Made before each start, owned by the user.
    pub directories: Vec<PathBuf>,
    /// Standard input.
    pub stdin: Stdin,
    /// What it may use of the machine.
    pub resources: Resources,
    /// What it may do.
    pub sandbox: Sandbox,
    /// Of a failover group: started only while the right of its group stands (see [`lease`]), and killed by the kernel
    /// when the keeper dies.
    pub bound: Bound,
}

/// One process to be started in the control group of one generation of one child.
pub struct Launch {
    /// What is executed.
    pub program: Arc<Program>,
    /// Generation of the child.
    pub generation: u64,
    /// The service itself, or a helper of it.
    pub role: Role,
    /// Environment of this start, on top (`WOODWARD_GENERATION`, `NOTIFY_SOCKET`, `MAINPID`). At most 16 KiB.
    pub additions: Vec<(&'static str, String)>,
    /// Standard output and error; `None`: `/dev/null`.
    pub output: Option<Arc<OwnedFd>>,
    /// Further descriptors: number in the child, descriptor here. At most 14. 3 or more, or 2: standard error that goes
    /// elsewhere than standard output.
    pub descriptors: Vec<(RawFd, Arc<OwnedFd>)>,
    /// What its stop reaches; with `process` its leftovers are left alone. Ignored for helpers.
    pub kill: KillMode,
    /// Where the outcome goes.
    pub sink: Sink,
}

/// Which process of a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// The service's main process.
    Main,
    /// A hook, stop command or probe; numbered by the worker.
    Helper(u32),
}

/// What becomes of a process. `Started` or `Failed` first; after `Started`, `Exited`, then (main process
/// only, when nothing is left in the control group or process group) `Emptied`.
#[derive(Debug)]
pub enum ProcessEvent {
    /// Executed.
    Started {
        /// Process id.
        pid: i32,
    },
    /// Not executed; nothing runs.
    Failed(SpawnError),
    /// Ended and reaped.
    Exited(ExitStatus),
    /// Nothing of its generation is left.
    Emptied,
}

/// Why a process could not be started. The message is the part after `cannot start PATH: `.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    /// No such program.
    #[error("{program}: not found in {searched}")]
    NotFound {
        /// As written.
        program: String,
        /// `PATH`, or the directory.
        searched: String,
    },
    /// It is there, but may not be executed.
    #[error("{program}: not executable")]
    NotExecutable {
        /// As written.
        program: String,
    },
    /// A script whose interpreter is missing.
    #[error("{program}: its interpreter {interpreter} was not found")]
    NoInterpreter {
        /// As written.
        program: String,
        /// From its first line.
        interpreter: String,
    },
    /// No such user.
    #[error("user {0}: not known on this host")]
    NoUser(String),
    /// No such group.
    #[error("group {0}: not known on this host")]
    NoGroup(String),
    /// Of a failover group whose right to run here is over, or has not begun.
    #[error("this node may not run it: its lease has expired")]
    NoRight,
    /// A step between clone and exec failed, or the clone itself.
    #[error("{step}: {source}")]
    Step {
        /// What was being done, e.g. `working directory /srv/x`.
        step: String,
        /// What the system said.
        source: std::io::Error,
    },
}

/// Who gets a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The main process.
    Main,
    /// Everything of the generation.
    All,
}
