//! Starts one failover group on this node step by step, and stops it in reverse order.
//!
//! ```text
//! Idle ──Start──► token, bind, gate ─► activated ──ready──► add addresses ─► report Up
//!                                         │ Stop, tree exits, or lease ends       │
//!                                         ▼                                       ▼
//! Idle ◄─ report Down ◄─ unbind ◄─ no process left ◄─ tree stopped ◄─ remove addresses
//! ```
//!
//! When the lease ends there is no orderly stop, because the keeper has already killed the
//! processes and removed the addresses. The tree is only told not to restart anything, and no
//! `Down` is reported. A start that arrives in the meantime waits until no process is left.
//!
//! The `after_stop` hooks of services that were killed this way run once no process is left, before
//! the group can start here again.
//!
//! Network interfaces may come up later than woodward, so a start waits for them for a while. If an
//! interface appears after that, the group may run here again, as after `woodward cluster forgive`.

use std::collections::HashSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::sync::{RwLock, oneshot};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use woodward_engine::ReqId;
use woodward_engine::cluster::{Down, Epoch, Event, Name, Request, Term};
use woodward_engine::effect::TreeEnd;
use woodward_host::os::failover::lease::Lease;
use woodward_host::os::{Os, TreeGroup};
use woodward_model::plan::failover::Failover;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;
use woodward_runtime::Handle;
use woodward_runtime::durable::Data;
use woodward_runtime::hosts::groups::{GroupEvent, GroupUpdate, Token};

use super::network::Network;
use super::token;

/// Processes that have not exited this long after being killed are reported as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(2);
/// How long to wait for a missing or down network interface before letting another node try.
const LINK_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a start waits for its fencing token to reach the disk.
const SYNC_TIMEOUT: Duration = Duration::from_millis(500);
/// The interval between two checks of the network interfaces.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A message to a [`GroupRunner`].
#[derive(Debug)]
pub(super) enum RunnerMessage {
    /// Start the group.
    Start { epoch: Epoch, term: Term },
    /// The group is already running, and continues with this epoch.
    Keep { epoch: Epoch },
    /// Stop the group.
    Stop { epoch: Epoch },
    /// The lease has ended, and the keeper has killed all processes.
    LeaseEnded,
    /// A notification from the dispatcher about the group's tree.
    Tree(GroupUpdate),
}

/// The resources that all runners share.
#[derive(Clone)]
pub(super) struct RunnerContext {
    pub(super) node: Name,
    pub(super) os: Os,
    pub(super) lease: Lease,
    pub(super) network: Network,
    pub(super) dispatcher: Handle,
    /// The directory of the run state.
    pub(super) run: PathBuf,
    /// Held for reading while late `after_stop` hooks run.
    pub(super) late_hooks_lock: Arc<RwLock<()>>,
    /// The groups that may have processes, or hooks that have yet to run.
    pub(super) unfinished: Arc<Mutex<HashSet<Name>>>,
    /// The groups that are about to start again in the epoch in which they were stopped.
    pub(super) restarts: Arc<Mutex<HashSet<(Name, Epoch)>>>,
    /// The channel for the groups that are no longer `unfinished`.
    pub(super) finished: UnboundedSender<Name>,
    /// The channel for input events to the cluster task.
    pub(super) events: UnboundedSender<Event>,
}

/// Starts and stops one failover group on this node.
pub(super) struct GroupRunner {
    group: Name,
    context: RunnerContext,
    messages: UnboundedReceiver<RunnerMessage>,
    /// A start that arrived while processes of the previous run were left.
    pending_start: Option<(Epoch, Term)>,
    /// The task that waits for the network interfaces that the last start did not find.
    link_watcher: Option<JoinHandle<()>>,
}

/// One activation of the group's tree.
struct Activation {
    /// The current fencing token.
    epoch: Epoch,
    /// The epoch at activation, by which the dispatcher identifies this run.
    activated: u64,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The tree is not ready yet.
    Starting,
    /// The tree is ready and has its addresses.
    Up,
    /// The tree was told to stop.
    Stopping,
    /// The lease has ended.
    LeaseEnded,
}

/// How a tree ended, and the step that it was in.
struct TreeOutcome {
    step: Step,
    how: Down,
}

impl GroupRunner {
    /// Returns the runner's future and the channel for its messages. `running` is the epoch of a
    /// group that an earlier daemon left running.
    pub(super) fn launch(
        group: &Name,
        context: RunnerContext,
        running: Option<Epoch>,
    ) -> (impl Future<Output = ()> + Send + use<>, UnboundedSender<RunnerMessage>) {
        context.unfinished.locked().insert(group.clone());
        let (sender, messages) = unbounded_channel();
        let runner = GroupRunner {
            group: group.clone(),
            context,
            messages,
            pending_start: None,
            link_watcher: None,
        };
        (runner.run(running), sender)
    }

    async fn run(mut self, running: Option<Epoch>) {
        match running {
            Some(epoch) => {
                self.supervise(Activation { epoch, activated: epoch.0, step: Step::Starting }).await
            }
            None => self.run_late_hooks().await,
        }
        loop {
            let start = match self.pending_start.take() {
                Some(start) => start,
                None => match self.messages.recv().await {
                    Some(RunnerMessage::Start { epoch, term }) => (epoch, term),
                    Some(RunnerMessage::Stop { epoch }) => {
                        self.report_down(epoch, Down::Asked);
                        continue;
                    }
                    Some(
                        RunnerMessage::Keep { .. }
                        | RunnerMessage::LeaseEnded
                        | RunnerMessage::Tree(_),
                    ) => {
                        continue;
                    }
                    None => return,
                },
            };
            self.start(start).await;
        }
    }

    async fn start(&mut self, (epoch, term): (Epoch, Term)) {
        match self.prepare(epoch, term).await {
            Ok(Some(token)) => {
                self.context.unfinished.locked().insert(self.group.clone());
                self.context.dispatcher.activate(&self.group, token);
                self.supervise(Activation { epoch, activated: epoch.0, step: Step::Starting })
                    .await;
            }
            // The start was canceled.
            Ok(None) => self.tear_down(epoch).await,
            Err(why) => {
                self.tear_down(epoch).await;
                self.report_down(epoch, Down::GaveUp(why));
            }
        }
    }

    /// Does everything that must precede the first process: writes the token, creates the cgroup,
    /// sets up the gate and binds the group to the lease. Returns `None` if the start was
    /// canceled.
    async fn prepare(&mut self, epoch: Epoch, term: Term) -> Result<Option<Token>, String> {
        // Only the owner saves stops and variables, so it has them already, and etcd may be away.
        let is_restart = self.context.restarts.locked().remove(&(self.group.clone(), epoch));
        if !is_restart {
            // The token must be on the disk before a service uses it. The writer reports a disk
            // that fails, which must not keep the group down.
            let _ = timeout(
                SYNC_TIMEOUT,
                self.context.dispatcher.durable().synced(Data::ClusterMemory),
            )
            .await;
            if !self.load_saved().await? {
                return Ok(None);
            }
        }

        let file = token::place(&self.context.run, &self.group);
        token::write(&file, epoch.0).map_err(|error| {
            format!("cannot write the fencing token to {}: {error}", file.display())
        })?;
        let directory =
            self.context.os.tree_group(&self.group).ok_or("cgroups are not available")?;
        directory.make().map_err(|error| format!("cannot create its cgroup: {error}"))?;

        let end = Instant::now() + LINK_TIMEOUT;
        let renewals = loop {
            // An apply may change the addresses while this waits.
            let plans = self.context.dispatcher.plan_headers();
            let failover = plans.iter().find(|plan| *plan.tree.id == *self.group);
            let failover = failover
                .and_then(|plan| plan.failover.as_ref())
                .ok_or("it is not in any tree file")?;
            match self.context.network.add_group(&self.group, term, &directory, failover) {
                Ok(renewals) => break renewals,
                Err(error) if !error.may_pass() => return Err(error.to_string()),
                Err(error) if Instant::now() >= end => {
                    self.forgive_when_link_is_up(&directory, failover);
                    return Err(error.to_string());
                }
                Err(_) => {}
            }

            match timeout(POLL_INTERVAL, self.messages.recv()).await {
                Ok(Some(RunnerMessage::Stop { epoch })) => {
                    self.report_down(epoch, Down::Asked);
                    return Ok(None);
                }
                Ok(Some(RunnerMessage::Start { epoch, term })) => {
                    self.pending_start = Some((epoch, term));
                    return Ok(None);
                }
                Ok(Some(RunnerMessage::LeaseEnded) | None) => return Ok(None),
                Ok(Some(RunnerMessage::Keep { .. } | RunnerMessage::Tree(_))) | Err(_) => {}
            }
        };

        // Only an operator can fix this, so the message includes the hint.
        self.context.lease.bind(&self.group, term, &renewals).map_err(|error| {
            match error.hint() {
                Some(hint) => format!("{error}; {hint}"),
                None => error.to_string(),
            }
        })?;
        Ok(Some(Token { epoch: epoch.0, file }))
    }

    /// Reads the group's saved stops and variables. Returns `false` if the start was canceled.
    async fn load_saved(&mut self) -> Result<bool, String> {
        let dispatcher = self.context.dispatcher.clone();
        let group = self.group.clone();
        let mut loading = Box::pin(dispatcher.saver().load_group(dispatcher.changes(), &group));
        loop {
            tokio::select! {
                loaded = &mut loading => return loaded.map(|()| true),
                message = self.messages.recv() => match message {
                    Some(RunnerMessage::Stop { epoch }) => {
                        self.report_down(epoch, Down::Asked);
                        return Ok(false);
                    }
                    Some(RunnerMessage::Start { epoch, term }) => {
                        self.pending_start = Some((epoch, term));
                        return Ok(false);
                    }
                    Some(RunnerMessage::LeaseEnded) | None => return Ok(false),
                    Some(RunnerMessage::Keep { .. } | RunnerMessage::Tree(_)) => {}
                },
            }
        }
    }

    /// Clears the group's failure on this node as soon as its network interfaces are up.
    fn forgive_when_link_is_up(&mut self, directory: &TreeGroup, failover: &Failover) {
        let network = self.context.network.clone();
        let events = self.context.events.clone();
        let group = self.group.clone();
        let node = self.context.node.clone();
        let directory = directory.clone();
        let failover = failover.clone();
        let waits = spawn(async move {
            // The channel closes when the daemon exits.
            while !events.is_closed() {
                sleep(POLL_INTERVAL * 2).await;
                if network.check(&directory, &failover).is_ok() {
                    let request = Request::Forgive { group, node: Some(node) };
                    // No response is needed.
                    let _ = events.send(Event::Request { id: ReqId(0), request });
                    return;
                }
            }
        });
        // Starts are retried for as long as a link is down. Keep only the newest watcher, which has
        // the current plan.
        if let Some(before) = self.link_watcher.replace(waits) {
            before.abort();
        }
    }

    /// Follows an activated tree until it has ended and no process is left, then reports that it is
    /// down.
    async fn supervise(&mut self, tree: Activation) {
        let epoch = tree.epoch;
        let Some(TreeOutcome { step, how }) = self.wait_for_end(tree).await else { return };
        self.tear_down(epoch).await;
        self.run_late_hooks().await;
        if step != Step::LeaseEnded {
            self.report_down(epoch, how);
        }
    }

    /// Handles messages until the tree has ended. Returns `None` if the daemon is exiting.
    async fn wait_for_end(&mut self, mut tree: Activation) -> Option<TreeOutcome> {
        // The reason why the addresses could not be added, if any.
        let mut refused = None;
        // Resolves when the dependents on other hosts have stopped. They may need the addresses
        // until then.
        let mut dependents: Option<oneshot::Receiver<()>> = None;

        loop {
            let message = tokio::select! {
                biased;
                message = self.messages.recv() => message?,
                _ = async { dependents.as_mut()?.await.ok() }, if dependents.is_some() => {
                    dependents = None;
                    self.stop_tree(&tree);
                    continue;
                }
            };

            match message {
                RunnerMessage::Start { epoch, term } => self.pending_start = Some((epoch, term)),
                RunnerMessage::Keep { epoch } => self.adopt_epoch(&mut tree, epoch),
                RunnerMessage::Stop { epoch }
                    if self.pending_start.is_some_and(|(next, _)| next == epoch) =>
                {
                    self.pending_start = None;
                    self.report_down(epoch, Down::Asked);
                }
                RunnerMessage::Stop { .. } if tree.step == Step::LeaseEnded => {}
                RunnerMessage::Stop { .. } => {
                    tree.step = Step::Stopping;
                    dependents = self.context.dispatcher.stop_dependents_of(&self.group);
                    if dependents.is_none() {
                        self.stop_tree(&tree);
                    }
                }
                RunnerMessage::LeaseEnded => {
                    tree.step = Step::LeaseEnded;
                    self.pending_start = None;
                    dependents = None;
                    self.context.dispatcher.deactivate(&self.group, tree.activated, true);
                }
                RunnerMessage::Tree(update) if update.epoch != tree.activated => {}
                RunnerMessage::Tree(update) => match update.what {
                    GroupEvent::Ready if tree.step == Step::Starting => {
                        match self.context.network.add_addresses(&self.group) {
                            Ok(()) => {
                                tree.step = Step::Up;
                                self.report(Event::Up {
                                    group: self.group.clone(),
                                    epoch: tree.epoch,
                                });
                            }
                            Err(why) => {
                                tree.step = Step::Stopping;
                                refused = Some(why);
                                self.context.dispatcher.deactivate(
                                    &self.group,
                                    tree.activated,
                                    false,
                                );
                            }
                        }
                    }
                    GroupEvent::Restarted if tree.step == Step::Up => {
                        self.report(Event::Restarted { group: self.group.clone() });
                    }
                    // The engine gives a process of a running group more time.
                    GroupEvent::Stuck if tree.step == Step::Stopping => {
                        self.report(Event::Stuck { group: self.group.clone(), epoch: tree.epoch });
                    }
                    GroupEvent::Ended { how, by, words } => {
                        let how = match how {
                            TreeEnd::Stopped if by.is_some() => Down::Stopped,
                            TreeEnd::Stopped => refused.map_or(Down::Asked, Down::GaveUp),
                            TreeEnd::GaveUp | TreeEnd::Failover | TreeEnd::Reboot => {
                                Down::GaveUp(words)
                            }
                            TreeEnd::Essential(_) | TreeEnd::Shutdown => Down::Done,
                        };
                        return Some(TreeOutcome { step: tree.step, how });
                    }
                    _ => {}
                },
            }
        }
    }

    fn stop_tree(&self, tree: &Activation) {
        self.context.network.withdraw_addresses(&self.group);
        self.context.dispatcher.deactivate(&self.group, tree.activated, false);
    }

    /// Runs the `after_stop` hooks that an expired lease has prevented. No process of the group may
    /// be left.
    async fn run_late_hooks(&mut self) {
        let context = self.context.clone();
        let group = self.group.clone();
        let hooks = async {
            let _busy = context.late_hooks_lock.read().await;
            super::late_hooks::run(&context, &group).await;
        };
        tokio::pin!(hooks);
        loop {
            tokio::select! {
                biased;
                () = &mut hooks => break,
                Some(message) = self.messages.recv() => match message {
                    RunnerMessage::Start { epoch, term } => self.pending_start = Some((epoch, term)),
                    RunnerMessage::Stop { epoch } if self.pending_start.is_some_and(|(next, _)| next == epoch) => {
                        self.pending_start = None;
                        self.report_down(epoch, Down::Asked);
                    }
                    RunnerMessage::LeaseEnded => self.pending_start = None,
                    RunnerMessage::Stop { .. } | RunnerMessage::Keep { .. } | RunnerMessage::Tree(_) => {}
                },
            }
        }

        self.context.unfinished.locked().remove(&self.group);
        // The task can be gone only when the daemon is exiting.
        let _ = self.context.finished.send(self.group.clone());
    }

    fn adopt_epoch(&self, tree: &mut Activation, epoch: Epoch) {
        tree.epoch = epoch;
        let file = token::place(&self.context.run, &self.group);
        let token = Token { epoch: epoch.0, file };
        // Running services have the old token in their environment, so only the file can be
        // updated.
        if let Err(error) = token::write(&token.file, epoch.0) {
            tracing::warn!(target: "woodward::cluster::runner", group = %self.group, %error, "cannot write the fencing token");
        }
        self.context.dispatcher.give_token(&self.group, token);
    }

    /// Kills the remaining processes, waits until they have exited, and releases the group from the
    /// network and the lease.
    async fn tear_down(&self, epoch: Epoch) {
        let Some(directory) = self.context.os.tree_group(&self.group) else { return };
        if !directory.is_empty() {
            let cleared = directory.cleared();
            tokio::pin!(cleared);
            while tokio::time::timeout(STUCK_AFTER, &mut cleared).await.is_err() {
                self.report(Event::Stuck { group: self.group.clone(), epoch });
            }
        }
        self.context.network.remove_group(&self.group);
        if let Err(error) = self.context.lease.unbind(&self.group) {
            tracing::warn!(target: "woodward::cluster::runner", group = %self.group, %error, "cannot detach a stopped group from this node's lease");
        }
    }

    fn report_down(&self, epoch: Epoch, how: Down) {
        self.report(Event::Down { group: self.group.clone(), epoch, how });
    }

    fn report(&self, event: Event) {
        // The receiver is gone only when the daemon is exiting.
        let _ = self.context.events.send(event);
    }
}
