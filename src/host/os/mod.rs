//! The daemon's only interface to processes and the operating system: the keeper client, cgroups,
//! log pipes and clocks.
//!
//! This module makes no supervision decisions. A process is started with a [`Launch`], and its
//! events are delivered in order to its [`Sink`].
//!
//! Two terms are used throughout:
//!
//! * A *found* process is one that the keeper already had when this daemon started.
//! * A *spared* process is one that a stop leaves running, because its service has
//!   `stop.kill = "process"`.

#[cfg(feature = "full")]
pub mod attributes;
pub mod cgroups;
pub mod channels;
pub mod clock;
pub mod failover;
pub mod keeper;
pub mod own_process;
pub mod pacemaker;
pub mod process;
pub mod procfs;
#[cfg(feature = "full")]
pub mod sidecar;
pub mod stage;
#[cfg(any(test, feature = "testing"))]
pub mod testing;
#[cfg(test)]
mod tests;

use std::os::fd::{OwnedFd, RawFd};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use sd_notify::NotifyState;
use woodward_model::plan::resources::{Controller, Home};
use woodward_model::plan::{Bound, Identity, KillMode, Resources, Sandbox, Stdin};
use woodward_model::util::sync::Locked;

pub use cgroups::own_cgroup::SharedService;
pub use cgroups::shared_memory_limit::SharedMemoryLimit;
pub use cgroups::tree_group::TreeGroup;
#[cfg(feature = "full")]
pub use keeper::client::leftovers::{ChildrenBefore, Leftovers};
pub use keeper::client::remaining::Remaining;
pub use keeper::hooks::Hook;
pub(crate) use keeper::socket::is_send_queue_empty;
pub use process::process_list::Members;
pub use process::process_tree::{ends_within, is_suspended};
pub use process::process_tree::{is_dying, lacks_pidfd_open};
pub use process::program::{group_number, make_directories, user_numbers};
pub use procfs::Stat;
pub use woodward_keeper::wire::Status as ExitStatus;

use cgroups::{cgroup, limits};
use keeper::{client, slots};
use process::process_tree;

/// A handle to the keeper client. It is cheap to clone and can be used from any thread. Sinks are
/// always called on the daemon's main thread.
#[derive(Clone, Debug)]
pub struct Os {
    client: Arc<client::Client>,
}

/// A callback that receives every [`ProcessEvent`] of one process, in order, on the daemon's main
/// thread. It must not block.
pub type Sink = Box<dyn FnMut(ProcessEvent) + Send>;

/// A process that the keeper already had when this daemon started. It is either running, or has
/// exited without being acknowledged.
#[derive(Clone, Debug)]
pub struct Found {
    /// The path of the service.
    pub path: Arc<str>,
    /// The generation that the process belongs to.
    pub generation: u64,
    /// Whether it is the main process or a helper.
    pub role: Role,
    /// The PID, or 0 if the program was never executed.
    pub pid: i32,
    /// The exit status, or `None` if the process is running.
    pub ended: Option<ExitStatus>,
}

impl Os {
    /// Connects to the keeper and reads its snapshot. `channel` comes from [`channel()`] or
    /// [`library`], and the state directory `state` determines the name of the cgroups.
    ///
    /// Processes from an earlier run that the keeper does not know are killed first. Must be called
    /// inside the tokio runtime.
    pub async fn connect(channel: OwnedFd, state: &Path) -> std::io::Result<Os> {
        let limits = limits::Limits::new(cgroup::instance_id(state)?);
        Os::connect_with(channel, cgroup::Cgroups::find(state), limits).await
    }

    async fn connect_with(
        channel: OwnedFd,
        cgroups: Option<cgroup::Cgroups>,
        limits: limits::Limits,
    ) -> std::io::Result<Os> {
        let connected = tokio::time::timeout(
            client::TIMEOUT,
            client::Client::connect(channel, cgroups, limits),
        )
        .await;
        Ok(Os { client: connected.map_err(|_| std::io::ErrorKind::TimedOut)?? })
    }

    /// Returns the main processes that the keeper already had. The caller must adopt or kill each
    /// one. Every call returns the same list.
    pub fn found(&self) -> Vec<Found> {
        self.client.found()
    }

    /// Returns whether any process from an earlier run is still known, even if only a spared one.
    /// If so, the saved run state still applies.
    pub fn has_earlier_run(&self) -> bool {
        !self.client.found.is_empty() || self.client.has_spared
    }

    /// Delivers the events of a found main process to `sink`: first `Started`, then its exit if it
    /// has already exited. Returns its PID if it is believed to be running.
    pub fn adopt(&self, path: &str, generation: u64, kill: KillMode, sink: Sink) -> Option<i32> {
        self.client.adopt(path, generation, kill, sink)
    }

    /// Returns the latest hook of each service that an earlier daemon started. The caller must
    /// adopt or discard each one.
    pub fn found_hooks(&self) -> impl Iterator<Item = &Found> {
        self.client.found_hooks.values()
    }

    /// Returns the exit status of a found hook or, if it is still running, delivers its exit to
    /// `sink` later.
    pub fn adopt_hook(&self, hook: &Found, kill: KillMode, sink: Sink) -> Option<ExitStatus> {
        self.client.adopt_hook(hook, kill, sink)
    }

    /// Kills the found hook of this service, if there is one, and forgets it.
    pub fn discard_hook(&self, path: &str) {
        self.client.discard_hook(path);
    }

    /// Lets the keeper forget the latest hook of this generation, because the state log shows that
    /// it is over.
    pub fn release_hook(&self, path: &str, generation: u64) {
        self.client.release_hook(path, generation);
    }

    /// Declares that an earlier daemon has sent the stop signal to this adopted generation. All
    /// processes that got the signal keep their stop timeout.
    pub fn resume_stop(&self, path: &str, generation: u64) {
        self.client.resume_stop(path, generation, false);
    }

    /// Declares an orderly stop. The processes that the main process leaves then get `signal` and
    /// are awaited, instead of being killed. `on_sent` is called if there were any.
    pub fn stop_leftovers_with(
        &self,
        path: &str,
        generation: u64,
        signal: i32,
        on_sent: impl FnOnce() + Send + 'static,
    ) {
        let stop = keeper::slots::LeftoverStop { signal, on_sent: Box::new(on_sent) };
        self.client.stop_leftovers_with(path, generation, stop);
    }

    /// Declares that an earlier daemon has signalled the processes that this generation's main
    /// process left.
    pub fn resume_stop_of_leftovers(&self, path: &str, generation: u64) {
        self.client.resume_stop(path, generation, true);
    }

    /// Declares that a generation is finished and no more events are expected. During a shutdown,
    /// its cgroup is then removed in the background.
    pub fn over(&self, path: &str, generation: u64) {
        self.client.finish_generation(path, generation);
    }

    /// Acknowledges that the exit of this main process has been recorded, so the keeper need not
    /// keep it for the next daemon. Starting the same path again also acknowledges it.
    pub fn acknowledge(&self, path: &str, generation: u64) {
        self.client.acknowledge(path, generation);
    }

    /// Acknowledges the exit of a found main process that an earlier daemon has already recorded.
    pub fn dismiss(&self, path: &str, generation: u64) {
        self.client.dismiss(path, generation);
    }

    /// Sets the callback for leftover processes that are killed after a main process exits
    /// unexpectedly. It receives the generation and a short description of the processes.
    ///
    /// This is not a [`ProcessEvent`], because that enum is released: its users match it
    /// exhaustively and expect `Emptied` right after `Exited`.
    pub fn on_leftovers(&self, callback: impl Fn(u64, String) + Send + Sync + 'static) {
        self.client.on_leftovers(Arc::new(callback));
    }

    /// Returns the keeper's PID.
    pub fn keeper(&self) -> i32 {
        self.client.keeper
    }

    /// Starts a process. The outcome is delivered to its sink, and never before this call returns.
    /// The generations of a path must increase.
    ///
    /// Each start creates the directories, resolves the user and group names, and searches for the
    /// program again.
    pub fn launch(&self, launch: Launch) {
        self.client.launch(launch);
    }

    /// Withdraws the start of a main process that still waits for a file system; its sink is never
    /// called. Returns whether there was such a start.
    pub fn withdraw_start(&self, path: &str, generation: u64) -> bool {
        self.client.withdraw_start(path, generation)
    }

    /// Returns how many more starts should be requested before the keeper has answered some.
    /// Further starts are accepted, but each one holds descriptors while it waits.
    pub fn start_capacity(&self) -> usize {
        self.client.start_capacity()
    }

    /// Sends a signal. Does nothing if the generation is no longer current.
    pub fn signal(&self, path: &str, generation: u64, role: Role, signal: i32, scope: Scope) {
        self.client.signal(path, generation, role, signal, scope);
    }

    /// Declares that a stop command is about to run. Until [`Os::command_over`], leftover processes
    /// are not killed when the main process exits, because the stop command is one of them. The
    /// rest of a one-shot's run is protected in the same way.
    pub fn command(&self, path: &str, generation: u64) {
        self.client.begin_stop_command(path, generation);
    }

    /// Declares that the stop command has finished.
    pub fn command_over(&self, path: &str, generation: u64) {
        self.client.end_stop_command(path, generation);
    }

    /// Sends a signal to the process group of a generation's main process, if that process is
    /// running.
    pub fn signal_process_group(&self, path: &str, generation: u64, signal: i32) {
        self.client.signal_process_group(path, generation, signal);
    }

    /// Tells the keeper that this daemon has finished its start, so that silence now means a stall.
    pub fn report_takeover(&self) {
        self.client.report_takeover();
    }

    /// Tells the keeper that all trees have ended, so that a new daemon would have no stop to
    /// continue.
    pub fn report_finishing(&self) {
        self.client.report_finishing();
    }

    /// Tells the keeper not to signal the processes that remain when it exits.
    pub fn spare_leftovers_at_exit(&self) {
        self.client.spare_leftovers_at_exit();
    }

    /// Sends SIGKILL to all processes of a generation until none is left. With kill mode `process`,
    /// only the main process is killed.
    pub fn kill(&self, path: &str, generation: u64) {
        self.client.kill(path, generation);
    }

    /// Kills the remaining processes of a generation whose main process has exited, or was never
    /// started because a hook failed. `done` is called when none is left, and never before this
    /// call returns.
    pub fn clear(&self, path: &str, generation: u64, done: Box<dyn FnOnce() + Send>) {
        self.client.kill_leftovers(path, generation, done);
    }

    /// Returns the total number of this service's processes that the OOM killer has killed, or
    /// `None` if that is unknown.
    pub fn killed_for_memory(&self, path: &str) -> Option<u64> {
        self.client.limits.oom_kills(self.client.limits_state(path), path)
    }

    /// Returns the OOM kill count from before this generation started, if it can still be
    /// determined.
    pub fn killed_for_memory_before(&self, path: &str, generation: u64) -> Option<u64> {
        // With cgroup v1, all generations share one cgroup.
        let counts = *Controller::Memory.home() == Home::V2;
        (counts && self.client.has_own_limits_cgroup(path, generation)).then_some(0)
    }

    /// Applies resource limits to a service that was found running, as its next start would. Empty
    /// `resources` remove any limits that an older tree file had set.
    pub fn limit(&self, path: &str, resources: &Resources) -> Result<(), SpawnError> {
        self.client.apply_limits(path, resources).map(drop)
    }

    /// Changes the resource limits of a running generation. Empty `resources` remove them.
    pub fn limit_anew(
        &self,
        path: &str,
        generation: u64,
        resources: &Resources,
    ) -> Result<(), SpawnError> {
        let enter = self.client.apply_limits(path, resources)?;
        // With cgroup v1, a service that had no such limit is not in the controller's cgroup yet,
        // so move its processes there.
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

    /// Reads the limits with these keys back from a service's cgroups. The error describes the
    /// first one that differs.
    pub fn check_limits(
        &self,
        path: &str,
        resources: &Resources,
        keys: &[&str],
    ) -> Result<(), String> {
        let (home, _) = self.client.limits_state(path);
        self.client.limits.check(home.as_deref(), path, resources, keys)
    }

    /// Returns the keys of this service's limits that the host cannot enforce. Returns `None` if
    /// there are none, or if they were already returned.
    pub fn missing_limits(&self, path: &str) -> Option<Vec<&'static str>> {
        self.client.limits.take_unenforced(path)
    }

    /// Returns the keys of the limits that are not enforced, by the path of their service.
    pub fn unenforced_limits(&self) -> std::collections::BTreeMap<String, Vec<&'static str>> {
        self.client.limits.unenforced()
    }

    /// Returns why limits are not enforced, and what to do about it if that is known.
    pub fn why_limits_are_unenforced(&self) -> String {
        self.client.limits.why_unenforced()
    }

    /// Returns a receiver that changes shortly after [`Os::killed_for_memory`] may have changed.
    pub fn watch_oom_kills(&self, path: &str) -> Option<tokio::sync::watch::Receiver<()>> {
        self.client.limits.watch_oom_kills(self.client.cgroups.as_ref(), path)
    }

    /// Makes `pid` the main process of this generation. `Started` is delivered again with the new
    /// PID, and that process's exit then counts as the exit of the service. Returns false if
    /// `pid` does not belong to this generation.
    pub fn follow(&self, path: &str, generation: u64, pid: i32) -> bool {
        self.client.follow(path, generation, pid)
    }

    /// Sets a callback that delivers the pending sd_notify messages of a service. It runs before
    /// each exit is reported, so that a process's last messages come first. Without cgroups it
    /// also runs after each start. Only the first callback is kept.
    fn set_notify_flush(&self, flush: impl Fn(&str) + Send + Sync + 'static) {
        let _ = self.client.notify_flush.set(Box::new(flush));
    }

    /// Releases the slot of a main process that has exited and left nothing behind, so that another
    /// main process can start in the same generation.
    pub fn rest(&self, path: &str, generation: u64) {
        self.client.release_main_slot(path, generation);
    }

    /// Forgets a service that has been removed, and frees its name, its cgroup and its slot in the
    /// keeper.
    pub fn forget(&self, path: &str) {
        self.client.forget(path, None);
    }

    /// Like [`Os::forget`], but also for a supervisor whose children have been forgotten.
    pub fn forget_subtree(&self, path: &str) {
        self.forget(path);
        self.client.remove_subtree_cgroup(path);
    }

    /// Returns whether the cgroups of a stopped service show that it has left no processes behind.
    pub fn is_known_to_be_empty(&self, path: &str) -> bool {
        self.client.is_known_to_be_empty(path)
    }

    /// Like [`Os::forget`], but does nothing if another generation has started since.
    pub fn forget_generation(&self, path: &str, generation: u64) {
        self.client.forget(path, Some(generation));
    }

    /// Returns whether a process belongs to this generation, judging by its cgroup or, without
    /// cgroups, its session.
    pub fn owns(&self, path: &str, generation: u64, pid: i32) -> bool {
        self.client.owner(pid).is_some_and(|(owner, of)| *owner == *path && of == generation)
    }

    /// Batches small requests, such as signals, into one message until the returned guard is
    /// dropped.
    pub fn together(&self) -> Together<'_> {
        self.client.lock().corked = true;
        Together { client: &self.client }
    }

    /// Returns the processes of all generations, including generations that should have ended.
    /// Returns `None` without cgroups.
    pub fn processes(&self) -> Option<Vec<Members>> {
        self.client.processes()
    }

    /// Sends a signal to one process of this generation, and fails with `ESRCH` if the process does
    /// not belong to it. A pidfd is held during the check, so the signal cannot reach another
    /// process.
    pub fn signal_member(
        &self,
        path: &str,
        generation: u64,
        pid: i32,
        signal: i32,
    ) -> std::io::Result<()> {
        self.client.signal_member(path, generation, pid, signal)
    }

    /// Returns the stream of signals that the keeper has received, such as SIGTERM, SIGINT and
    /// SIGHUP. Only the first call gets the live receiver. The stream ends when the keeper is
    /// gone.
    pub fn signals(&self) -> tokio::sync::mpsc::UnboundedReceiver<i32> {
        self.client.signals()
    }

    /// Resolves when the keeper hands the log pipes to this daemon. The keeper drains them while
    /// the daemon is starting or hung.
    pub(crate) async fn log_turn(&self) {
        self.client.log_turn().await;
    }

    /// Sends sd_notify states, such as `READY=1`, to the service manager that started woodward.
    pub fn notify(&self, states: &[NotifyState<'_>]) {
        let lines: Vec<String> = states.iter().map(NotifyState::to_string).collect();
        if let [NotifyState::Ready] = states
            && let Some(is_ready) = &mut *self.client.deferred_readiness.locked()
        {
            *is_ready = true;
            return;
        }
        self.client.notify(&lines.join("\n"));
    }

    /// Keeps `READY=1` from the service manager until [`Os::release_readiness`] is called.
    #[cfg(feature = "full")]
    pub fn defer_readiness(&self) {
        *self.client.deferred_readiness.locked() = Some(false);
    }

    /// Sends the `READY=1` that was deferred, if there is one.
    #[cfg(feature = "full")]
    pub fn release_readiness(&self) {
        let deferred = self.client.deferred_readiness.locked().take();
        if deferred == Some(true) {
            self.notify(&[NotifyState::Ready]);
        }
    }

    /// Tells the keeper how soon this daemon next has to act, so that the keeper notices if it
    /// hangs instead.
    pub fn announce_deadline(&self, within: Option<std::time::Duration>) {
        // Only a daemon is the keeper's child. A host program is never replaced, and its keeper may
        // belong to an earlier release.
        if nix::unistd::getppid().as_raw() == self.keeper() {
            self.client.announce_deadline(within);
        }
    }

    /// Disconnects a host program from its keeper. If `ended` is set, all services have stopped and
    /// the keeper exits. Otherwise the keeper stops or keeps the services, as it was configured
    /// to.
    pub fn disconnect(&self, ended: bool) {
        if ended {
            self.client.exit(0);
        }
        self.client.close_channel();
    }

    /// Makes the keeper execute this binary once the daemon has exited. Services keep running. Call
    /// this last, then return from `main`.
    pub fn replace(&self, file: OwnedFd) {
        self.client.replace(file);
    }

    /// Declares that a shutdown has begun and nothing will be restarted. Unused cgroups are then
    /// removed in the background.
    pub fn ending(&self) {
        self.client.begin_shutdown();
    }

    /// Makes the keeper exit with this code once the daemon has exited, killing any service that is
    /// still running. Call this last, then return from `main`.
    pub fn exit(&self, code: u8) {
        self.client.exit(code);
    }
}

/// The guard returned by [`Os::together`]. Dropping it sends the batched requests.
pub struct Together<'a> {
    client: &'a client::Client,
}

impl Drop for Together<'_> {
    fn drop(&mut self) {
        self.client.uncork(&mut self.client.lock());
    }
}

/// Returns this process's environment variables, to pass to a program that it starts. Bytes that
/// are not UTF-8 are encoded so that the program gets them unchanged.
pub fn own_environment() -> impl Iterator<Item = (String, String)> {
    let text = |text: std::ffi::OsString| {
        woodward_model::util::values::encoding::from_bytes(text.as_encoded_bytes())
    };
    std::env::vars_os().map(move |(name, value)| (text(name), text(value)))
}

/// Like [`own_environment`], for the variables that another process was started with. There are
/// none if this process may not read them.
pub fn environment_of(pid: i32) -> std::collections::BTreeMap<String, String> {
    use woodward_model::util::sort::CollectMap;

    let text =
        woodward_model::util::values::encoding::from_bytes(&woodward_keeper::environment(pid));
    let pairs = text.split('\0').filter_map(|variable| variable.split_once('='));
    pairs.map(|(name, value)| (name.to_owned(), value.to_owned())).collect_map()
}

/// Returns the PIDs of a generation, for a keeper that takes over from one that was killed. They
/// are found by cgroup or, without cgroups, by their environment marker. `name` is the name of the
/// keeper's table entry.
pub fn members(state: &Path, name: &str, generation: u64) -> Vec<i32> {
    let path = name.split(slots::HELPER).next().unwrap_or(name);
    match cgroup::Cgroups::find(state) {
        Some(cgroups) => {
            let groups = cgroups.existing_groups(std::iter::once((path, generation)));
            groups.iter().flat_map(cgroup::Group::all_processes).collect()
        }
        None => process_tree::marked(&format!("{path}#{generation}")),
    }
}

/// If `state` is a copy of a running keeper's state directory, returns the PID of that keeper. Its
/// services would otherwise be mistaken for those of the copy.
pub fn original_of(state: &Path) -> Option<i32> {
    cgroup::Cgroups::previous(state)?.owning_keeper(state)
}

/// Notes in a new state directory where the cgroups of an earlier run are, given a process of its
/// service `path`. Returns the generation for which the cgroup of that process was created.
pub fn restore_cgroup_location(state: &Path, path: &str, pid: i32) -> Option<u64> {
    cgroup::Cgroups::restore_location(state, path, pid)
}

/// Prepares woodward's cgroup so that systemd can start a new keeper in it after the previous one
/// died. Call this between the two keepers, while no daemon is running.
pub fn make_room(state: &Path) {
    if let Some(cgroups) = cgroup::Cgroups::previous(state) {
        limits::disable_controllers(&cgroups);
    }
}

/// Kills all processes in the cgroups of this state directory, waits until they are gone, and
/// removes the cgroups and the services' credentials.
pub fn sweep(state: &Path) {
    process::credentials::CredentialStore::new(Some(state)).retain(Vec::new);
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    if let (Some(cgroups), Ok(runtime)) = (cgroup::Cgroups::find(state), runtime) {
        runtime.block_on(kill_and_remove(&cgroups));
    }
}

/// Kills the processes that a dead keeper has left in the cgroups of this state directory, and
/// waits until they are gone. Does nothing while a keeper uses the directory.
pub async fn kill_orphans(state: &Path) {
    let Some(cgroups) = cgroup::Cgroups::previous(state) else { return };

    // A copied directory names the cgroups of another tree, and so may a directory from an earlier
    // boot.
    let is_own = cgroup::instance_id(state).is_ok_and(|id| cgroups.root().ends_with(id));
    if is_own && woodward_keeper::served(state).is_none() {
        tracing::warn!(target: "woodward::os", "killing the services of the previous run, whose keeper is gone");
        kill_and_remove(&cgroups).await;
    }
}

async fn kill_and_remove(cgroups: &cgroup::Cgroups) {
    for group in cgroups.all().iter().rev() {
        group.wait_until_empty(true).await;
        group.remove();
    }
}

/// Starts a keeper as a thread of this program, and returns the channel for [`Os::connect`]. The
/// thread reaps only its own children, and stops its services when the channel closes.
pub fn library() -> std::io::Result<OwnedFd> {
    woodward_keeper::thread()
}

/// Takes the channel that the keeper passed to this process as descriptor
/// [`woodward_keeper::CHANNEL`]. Fails if this process was not started by a keeper. Call it only
/// once.
pub fn channel() -> std::io::Result<OwnedFd> {
    use std::os::fd::FromRawFd;
    // SAFETY: the call only queries the descriptor's flags.
    let flags = unsafe { libc::fcntl(woodward_keeper::CHANNEL, libc::F_GETFD) };
    // SAFETY: writes to `kind`.
    let kind = unsafe {
        let mut kind = 0i32;
        let mut size = size_of::<i32>() as libc::socklen_t;
        let at = (&raw mut kind).cast();
        libc::getsockopt(woodward_keeper::CHANNEL, libc::SOL_SOCKET, libc::SO_TYPE, at, &mut size);
        kind
    };
    if flags < 0 || kind != libc::SOCK_SEQPACKET {
        return Err(std::io::Error::other("not started by a keeper"));
    }
    // SAFETY: the descriptor is open, and nothing else in this program owns it.
    Ok(unsafe { OwnedFd::from_raw_fd(woodward_keeper::CHANNEL) })
}

/// The part of a process's configuration that is the same at every start. Starts share it through
/// an `Arc`.
#[derive(Clone, Debug, PartialEq)]
pub struct Program {
    /// The path of the service, such as `acs/naming`.
    pub path: Arc<str>,
    /// The program and its arguments. A program name without a slash is looked up in the
    /// environment's `PATH` at each start.
    pub command: Vec<String>,
    /// The environment, without the variables that are added for a single start.
    pub environment: Arc<Vec<(String, String)>>,
    /// The user, groups and process limits.
    pub identity: Identity,
    /// The working directory, or `None` for woodward's own.
    pub working_directory: Option<PathBuf>,
    /// Whether that directory is entered before the user and the sandbox apply.
    pub enters_directory_first: bool,
    /// Directories to create before each start, owned by the service's user.
    pub directories: Vec<PathBuf>,
    /// The mode of those that are created on a disk. `None` leaves it to woodward's umask.
    pub directory_mode: Option<u32>,
    /// The source of standard input.
    pub stdin: Stdin,
    /// The cgroup resource limits.
    pub resources: Resources,
    /// The sandbox restrictions.
    pub sandbox: Sandbox,
    /// Whether the service belongs to a failover group. It is then started only while the
    /// lease is valid, and the kernel kills it if the keeper dies.
    pub bound: Bound,
}

impl Program {
    /// Returns a program that runs with woodward's user and environment, without input, limits or a
    /// sandbox.
    pub fn plain(path: &str, command: Vec<String>) -> Program {
        Program {
            path: path.into(),
            command,
            environment: Arc::new(own_environment().collect()),
            identity: Identity::default(),
            working_directory: None,
            enters_directory_first: false,
            directories: Vec::new(),
            directory_mode: None,
            stdin: Stdin::Null,
            resources: Resources::default(),
            sandbox: Sandbox::default(),
            bound: Bound::default(),
        }
    }
}

/// A request to start one process in the cgroup of a service's generation.
pub struct Launch {
    /// The program to execute.
    pub program: Arc<Program>,
    /// The generation that the process belongs to.
    pub generation: u64,
    /// Whether it is the main process or a helper.
    pub role: Role,
    /// Extra environment variables for this start, such as `WOODWARD_GENERATION`, `NOTIFY_SOCKET`
    /// and `MAINPID`. At most 16 KiB.
    pub additions: Vec<(&'static str, String)>,
    /// The descriptor for stdout and stderr, or `None` for `/dev/null`.
    pub output: Option<Arc<OwnedFd>>,
    /// Up to 14 extra descriptors, each with its number in the child. A number must be at least 3,
    /// or else 2 to give stderr a different destination than stdout, or 0 to replace stdin. If
    /// that stdin is a terminal, it becomes the controlling terminal.
    pub descriptors: Vec<(RawFd, Arc<OwnedFd>)>,
    /// The processes that a stop kills. With `process`, leftover processes are spared. Ignored for
    /// helpers.
    pub kill: KillMode,
    /// The callback that receives the process's events.
    pub sink: Sink,
}

/// The role of a process within a generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Role {
    /// The service's main process.
    Main,
    /// A hook, stop command or probe. The worker assigns the number.
    Helper(u32),
}

/// An event in the life of a process.
///
/// The first event is `Started` or `Failed`. `Started` is followed by `Exited`. For a main process,
/// `Emptied` follows once its cgroup or process group is empty.
#[derive(Debug)]
pub enum ProcessEvent {
    /// The process has executed its program.
    Started {
        /// The process ID.
        pid: i32,
    },
    /// The process could not be started, and nothing is running.
    Failed(SpawnError),
    /// The process has exited and was reaped.
    Exited(ExitStatus),
    /// No process of the generation is left.
    Emptied,
}

/// The reason why a process could not be started. The message follows `cannot start PATH: `.
#[derive(Debug, thiserror::Error)]
pub enum SpawnError {
    /// The program does not exist.
    NotFound {
        /// The program as it is written in the command.
        program: String,
        /// The `PATH` or the directory that was searched.
        searched: String,
    },
    /// The program exists but cannot be executed.
    NotExecutable {
        /// The program as it is written in the command.
        program: String,
    },
    /// The program's interpreter does not exist.
    NoInterpreter {
        /// The program as it is written in the command.
        program: String,
        /// The interpreter from the script's first line, or the loader of an ELF file.
        interpreter: String,
    },
    /// The user does not exist.
    NoUser(String),
    /// The group does not exist.
    NoGroup(String),
    /// The service belongs to a failover group, and this node's lease has expired or has not begun.
    NoRight,
    /// The clone failed, or a step between clone and exec.
    Step {
        /// The step that failed, such as `working directory /srv/x`.
        step: String,
        /// The operating system's error.
        source: std::io::Error,
    },
}

impl SpawnError {
    /// Returns the two parts of the message: the program, account or step, and what is wrong.
    pub fn parts(&self) -> (Option<String>, String) {
        let unknown = || "not known on this host".to_owned();
        let (subject, problem) = match self {
            SpawnError::NotFound { program, searched } => {
                (program.clone(), format!("not found in {searched}"))
            }
            SpawnError::NotExecutable { program } => (program.clone(), "not executable".to_owned()),
            SpawnError::NoInterpreter { program, interpreter } => {
                (program.clone(), format!("its interpreter {interpreter} was not found"))
            }
            SpawnError::NoUser(user) => (format!("user {user}"), unknown()),
            SpawnError::NoGroup(group) => (format!("group {group}"), unknown()),
            SpawnError::Step { step, source } => (step.clone(), source.to_string()),
            SpawnError::NoRight => {
                let why =
                    "this node may not run the service: the node's failover lease has expired";
                return (None, why.to_owned());
            }
        };
        (Some(subject), problem)
    }
}

impl std::fmt::Display for SpawnError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.parts() {
            (Some(subject), problem) => write!(f, "{subject}: {problem}"),
            (None, problem) => f.write_str(&problem),
        }
    }
}

/// The processes that receive a signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scope {
    /// The main process.
    Main,
    /// All processes of the generation.
    All,
}
