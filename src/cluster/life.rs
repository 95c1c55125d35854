//! Starts one failover group on this node step by step, and stops it in reverse order.
//!
//! ```text
//! Idle ──Start──► token, bind, gate ─► activated ──ready──► add addresses ─► report Up
//!                                         │ Stop, tree exits, or lease ends       │
//!                                         ▼                                       ▼
//! Idle ◄─ report Down ◄─ unbind ◄─ no process left ◄─ tree stopped ◄─ remove addresses
//! ```
//!
//! When the lease ends there is no orderly stop, because the keeper has already killed the processes and
//! removed the addresses. The tree is only told not to restart anything, and no `Down` is reported. A start
//! that arrives in the meantime waits until no process is left.
//!
//! The `after_stop` hooks of services that were killed this way run once no process is left, before the group
//! can start here again.
//!
//! Network interfaces may come up later than woodward, so a start waits for them for a while. If an interface
//! appears after that, the group may run here again, as after `woodward cluster forgive`.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::RwLock;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};
use woodward_engine::ReqId;
use woodward_engine::cluster::{Down, Epoch, Event, Name, Request, Term};
use woodward_engine::effect::TreeEnd;

use super::network::Network;
use super::token;
use crate::os::lease::Lease;
use crate::os::{Os, TreeGroup};
use crate::plan::failover::Failover;
use crate::runtime::Handle;
use crate::runtime::groups::{Happening, News, Token};

/// Processes that have not exited this long after being killed are reported as stuck.
const STUCK_AFTER: Duration = Duration::from_secs(2);
/// How long to wait for a missing or down network interface before letting another node try.
const LINK_TIMEOUT: Duration = Duration::from_secs(10);
/// The interval between two checks of the network interfaces.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A message to a [`GroupRunner`].
#[derive(Debug)]
pub(super) enum Word {
    /// Start the group.
    Start { epoch: Epoch, term: Term },
    /// The group is already running, and continues with this epoch.
    Keep { epoch: Epoch },
    /// Stop the group.
    Stop { epoch: Epoch },
    /// The lease has ended, and the keeper has killed all processes.
    Over,
    /// A notification from the dispatcher about the group's tree.
    Tree(News),
}

/// The resources that all runners share.
#[derive(Clone)]
pub(super) struct Means {
    pub(super) node: Name,
    pub(super) os: Os,
    pub(super) lease: Lease,
    pub(super) network: Network,
    pub(super) kernel: Handle,
    /// The directory of the run state.
    pub(super) run: PathBuf,
    /// Held for reading while late `after_stop` hooks run.
    pub(super) cleaning: Arc<RwLock<()>>,
    /// The channel for input events to the cluster task.
    pub(super) events: UnboundedSender<Event>,
}

/// Starts and stops one failover group on this node.
pub(super) struct Life {
    group: Name,
    means: Means,
    words: UnboundedReceiver<Word>,
    /// A start that arrived while processes of the previous run were left.
    next: Option<(Epoch, Term)>,
    /// The task that waits for the network interfaces that the last start did not find.
    link: Option<JoinHandle<()>>,
}

/// One activation of the group's tree.
struct Tree {
    /// The current fencing token.
    epoch: Epoch,
    /// The epoch at activation, by which the dispatcher identifies this run.
    activated: u64,
    step: Step,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    /// The tree is not ready yet.
    Rising,
    /// The tree is ready and has its addresses.
    Up,
    /// The tree was told to stop.
    Falling,
    /// The lease has ended.
    Over,
}

/// How a tree ended, and the step that it was in.
struct End {
    step: Step,
    how: Down,
}

impl Life {
    /// Returns the runner's future and the channel for its messages. `running` is the epoch of a group that
    /// an earlier daemon left running.
    pub(super) fn begin(
        group: &Name,
        means: Means,
        running: Option<Epoch>,
    ) -> (impl Future<Output = ()> + Send + use<>, UnboundedSender<Word>) {
        let (tell, words) = unbounded_channel();
        let life = Life { group: group.clone(), means, words, next: None, link: None };
        (life.run(running), tell)
    }

    async fn run(mut self, running: Option<Epoch>) {
        match running {
            Some(epoch) => self.live(Tree { epoch, activated: epoch.0, step: Step::Rising }).await,
            None => self.clean_up().await,
        }
        loop {
            let start = match self.next.take() {
                Some(start) => start,
                None => match self.words.recv().await {
                    Some(Word::Start { epoch, term }) => (epoch, term),
                    Some(Word::Stop { epoch }) => {
                        self.tell_down(epoch, Down::Asked);
                        continue;
                    }
                    Some(Word::Keep { .. } | Word::Over | Word::Tree(_)) => continue,
                    None => return,
                },
            };
            self.start(start).await;
        }
    }

    async fn start(&mut self, (epoch, term): (Epoch, Term)) {
        match self.prepare(epoch, term).await {
            Ok(Some(token)) => {
                self.means.kernel.activate(&self.group, token);
                self.live(Tree { epoch, activated: epoch.0, step: Step::Rising }).await;
            }
            // The start was canceled.
            Ok(None) => self.leave_nothing(epoch).await,
            Err(why) => {
                self.leave_nothing(epoch).await;
                self.tell_down(epoch, Down::GaveUp(why));
            }
        }
    }

    /// Does everything that must precede the first process: writes the token, creates the cgroup, sets up the
    /// gate and binds the group to the lease. Returns `None` if the start was canceled.
    async fn prepare(&mut self, epoch: Epoch, term: Term) -> Result<Option<Token>, String> {
        let file = token::place(&self.means.run, &self.group);
        token::write(&file, epoch.0)
            .map_err(|error| format!("cannot write the fencing token to {}: {error}", file.display()))?;
        let directory = self.means.os.tree_group(&self.group).ok_or("cgroups are not available")?;
        directory.make().map_err(|error| format!("cannot create its cgroup: {error}"))?;
        let end = Instant::now() + LINK_TIMEOUT;
        let renewals = loop {
            // An apply may change the addresses while this waits.
            let plans = self.means.kernel.heads();
            let failover = plans.iter().find(|plan| *plan.tree.id == *self.group);
            let failover =
                failover.and_then(|plan| plan.failover.as_ref()).ok_or("it is not in any tree file")?;
            match self.means.network.enter(&self.group, term, &directory, failover) {
                Ok(renewals) => break renewals,
                Err(error) if !error.may_pass() => return Err(error.to_string()),
                Err(error) if Instant::now() >= end => {
                    self.come_back_with_the_link(&directory, failover);
                    return Err(error.to_string());
                }
                Err(_) => {}
            }
            match timeout(POLL_INTERVAL, self.words.recv()).await {
                Ok(Some(Word::Stop { epoch })) => {
                    self.tell_down(epoch, Down::Asked);
                    return Ok(None);
                }
                Ok(Some(Word::Start { epoch, term })) => {
                    self.next = Some((epoch, term));
                    return Ok(None);
                }
                Ok(Some(Word::Over) | None) => return Ok(None),
                Ok(Some(Word::Keep { .. } | Word::Tree(_))) | Err(_) => {}
            }
        };
        // Only an operator can fix this, so the message includes the hint.
        self.means.lease.bind(&self.group, term, &renewals).map_err(|error| match error.hint() {
            Some(hint) => format!("{error}; {hint}"),
            None => error.to_string(),
        })?;
        Ok(Some(Token { epoch: epoch.0, file }))
    }

    /// Clears the group's failure on this node as soon as its network interfaces are up.
    fn come_back_with_the_link(&mut self, directory: &TreeGroup, failover: &Failover) {
        let (network, events) = (self.means.network.clone(), self.means.events.clone());
        let (group, node) = (self.group.clone(), self.means.node.clone());
        let (directory, failover) = (directory.clone(), failover.clone());
        let waits = tokio::spawn(async move {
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
        // Starts are retried for as long as a link is down. Keep only the newest watcher, which has the
        // current plan.
        if let Some(before) = self.link.replace(waits) {
            before.abort();
        }
    }

    /// Follows an activated tree until it has ended and no process is left, then reports that it is down.
    async fn live(&mut self, tree: Tree) {
        let epoch = tree.epoch;
        let Some(End { step, how }) = self.until_it_ends(tree).await else { return };
        self.leave_nothing(epoch).await;
        self.clean_up().await;
        if step != Step::Over {
            self.tell_down(epoch, how);
        }
    }

    /// Handles messages until the tree has ended. Returns `None` if the daemon is exiting.
    async fn until_it_ends(&mut self, mut tree: Tree) -> Option<End> {
        // The reason why the addresses could not be added, if any.
        let mut refused = None;
        loop {
            match self.words.recv().await? {
                Word::Start { epoch, term } => self.next = Some((epoch, term)),
                Word::Keep { epoch } => self.keep(&mut tree, epoch),
                Word::Stop { epoch } if self.next.is_some_and(|(next, _)| next == epoch) => {
                    self.next = None;
                    self.tell_down(epoch, Down::Asked);
                }
                Word::Stop { .. } if tree.step == Step::Over => {}
                Word::Stop { .. } => {
                    tree.step = Step::Falling;
                    self.means.network.hide(&self.group);
                    self.means.kernel.deactivate(&self.group, tree.activated, false);
                }
                Word::Over => {
                    (tree.step, self.next) = (Step::Over, None);
                    self.means.kernel.deactivate(&self.group, tree.activated, true);
                }
                Word::Tree(news) if news.epoch != tree.activated => {}
                Word::Tree(news) => match news.what {
                    Happening::Ready if tree.step == Step::Rising => {
                        match self.means.network.show(&self.group) {
                            Ok(()) => {
                                tree.step = Step::Up;
                                self.tell(Event::Up { group: self.group.clone(), epoch: tree.epoch });
                            }
                            Err(why) => {
                                tree.step = Step::Falling;
                                refused = Some(why);
                                self.means.kernel.deactivate(&self.group, tree.activated, false);
                            }
                        }
                    }
                    Happening::Restarted if tree.step == Step::Up => {
                        self.tell(Event::Restarted { group: self.group.clone() });
                    }
                    // A stuck service in a running group is handled by its tree.
                    Happening::Stuck if tree.step == Step::Falling => {
                        self.tell(Event::Stuck { group: self.group.clone(), epoch: tree.epoch });
                    }
                    Happening::Ended { how, by, words } => {
                        let how = match how {
                            TreeEnd::Stopped if by.is_some() => Down::Stopped,
                            TreeEnd::Stopped => refused.map_or(Down::Asked, Down::GaveUp),
                            TreeEnd::GaveUp | TreeEnd::Failover | TreeEnd::Reboot => Down::GaveUp(words),
                            TreeEnd::Essential(_) | TreeEnd::Shutdown => Down::Done,
                        };
                        return Some(End { step: tree.step, how });
                    }
                    _ => {}
                },
            }
        }
    }

    /// Runs the `after_stop` hooks that an expired lease has prevented. No process of the group may be left.
    async fn clean_up(&mut self) {
        let (means, group) = (self.means.clone(), self.group.clone());
        let hooks = async {
            let _busy = means.cleaning.read().await;
            super::late_hooks::run(&means, &group).await;
        };
        tokio::pin!(hooks);
        loop {
            tokio::select! {
                biased;
                () = &mut hooks => return,
                Some(word) = self.words.recv() => match word {
                    Word::Start { epoch, term } => self.next = Some((epoch, term)),
                    Word::Stop { epoch } if self.next.is_some_and(|(next, _)| next == epoch) => {
                        self.next = None;
                        self.tell_down(epoch, Down::Asked);
                    }
                    Word::Over => self.next = None,
                    Word::Stop { .. } | Word::Keep { .. } | Word::Tree(_) => {}
                },
            }
        }
    }

    fn keep(&self, tree: &mut Tree, epoch: Epoch) {
        tree.epoch = epoch;
        let file = token::place(&self.means.run, &self.group);
        let token = Token { epoch: epoch.0, file };
        // Running services have the old token in their environment, so only the file can be updated.
        if let Err(error) = token::write(&token.file, epoch.0) {
            tracing::warn!(group = %self.group, %error, "cannot write the fencing token");
        }
        self.means.kernel.give_token(&self.group, token);
    }

    /// Kills the remaining processes, waits until they have exited, and releases the group from the network
    /// and the lease.
    async fn leave_nothing(&self, epoch: Epoch) {
        let Some(directory) = self.means.os.tree_group(&self.group) else { return };
        if !directory.is_empty() {
            let cleared = directory.cleared();
            tokio::pin!(cleared);
            while tokio::time::timeout(STUCK_AFTER, &mut cleared).await.is_err() {
                self.tell(Event::Stuck { group: self.group.clone(), epoch });
            }
        }
        self.means.network.leave(&self.group);
        if let Err(error) = self.means.lease.unbind(&self.group) {
            tracing::warn!(group = %self.group, %error, "cannot release a group from the lease");
        }
    }

    fn tell_down(&self, epoch: Epoch, how: Down) {
        self.tell(Event::Down { group: self.group.clone(), epoch, how });
    }

    fn tell(&self, event: Event) {
        // The receiver is gone only when the daemon is exiting.
        let _ = self.means.events.send(event);
    }
}
