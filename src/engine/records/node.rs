//! The record of a running supervisor. A supervisor gets a new record, with an empty mailbox, each
//! time that it starts.
//!
//! A supervisor handles its messages in arrival order. In listed order
//! ([`crate::ordering::listed`]) it carries out one operation at a time, and its mailbox is closed
//! unless that operation only waits for readiness or has stalled. In dependency order
//! ([`crate::ordering::dependencies`]) the mailbox is always open.
//!
//! The outcomes of children are not messages: they change the child at once and wake the
//! supervisor. An unrequested exit is both. The child becomes `Ended` at once, and a message
//! determines when the supervisor handles the exit.
//!
//! ```text
//!  Opening ─► Starting ─► Running ─► Ending(reason) ─► Gone
//!                 └─────────────────────▲
//! ```
//!
//! A restart creates a new record. The old incarnation's dynamically added children, counters and
//! messages are lost.

use super::child::{ChildIndex, ChildStatus, NO_CHILD};
use super::paths::FOREST;
use super::plan::SupervisorSpec;
use crate::changes::apply::{ApplyPart, PendingSwap};
use crate::changes::rolling_restart::RollingRestart;
use crate::exits::restart::RestartWindow;
use crate::interface::event::{Event, Gen, PathId, ReqId, Verb};
use crate::interface::fact::Incident;
use crate::interface::spec::{Exhausted, Order};
use crate::interface::time::Time;
use crate::ordering::listed::{Op, Progress};
use crate::{Effect, Engine, Reason, Reply};
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

/// The index of a [`Node`] in [`Nodes`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct NodeIndex(pub u32);

/// The parent of all trees.
pub(crate) const FOREST_NODE: NodeIndex = NodeIndex(0);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// The supervisor is being opened and has no children yet.
    Opening,
    /// The initial start is in progress.
    Starting,
    Running,
    Ending(Reason),
    Gone,
}

/// A message in a supervisor's mailbox.
#[derive(Clone, Debug)]
pub(crate) enum Msg {
    /// A child exited without being asked to.
    Exited(ChildIndex, Gen),
    /// A child failed its health check.
    Unhealthy(ChildIndex, Gen),
    /// A failed restart is to be retried.
    Retry(PathId),
    /// A child's backoff or parking time has elapsed.
    DelayElapsed(ChildIndex, Gen),
    /// A hold was released.
    Release,
    /// A dependency has changed that holds back the start of a child.
    DependencyChanged,
    /// A new plan is to be applied.
    Apply(Box<ApplyPart>),
    Request(Box<Request>),
}

impl Msg {
    /// Returns whether the message is merged into an operation that waits for readiness.
    pub fn is_urgent(&self) -> bool {
        match self {
            Msg::Exited(..) | Msg::Unhealthy(..) | Msg::Retry(_) | Msg::DelayElapsed(..) => true,
            // The child may never become ready, and the new plan may be the fix.
            Msg::Apply(_) => true,
            Msg::Release | Msg::DependencyChanged => false,
            Msg::Request(request) => {
                matches!(
                    request.verb,
                    Verb::StopSelf(_) | Verb::TerminateChild(_) | Verb::Stop { .. }
                )
            }
        }
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Request {
    pub id: ReqId,
    /// The supervisor for OTP's API, or the target of an operator command.
    pub to: PathId,
    pub verb: Verb,
    pub incident: Incident,
    /// For `StartInstance`, the number of the new instance.
    pub instance: u32,
}

/// A request that several children answer. The combined reply is the first error, or else the last
/// reply.
#[derive(Clone, Debug)]
pub(crate) struct SharedReply {
    /// The number of replies that are still outstanding.
    pub left: usize,
    pub error: Option<Reply>,
}

/// A request whose reply depends on a child starting or stopping.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    pub child: ChildIndex,
    pub id: ReqId,
    pub of: WaitKind,
}

/// What a [`Waiter`] is waiting for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WaitKind {
    /// The start requested by `start_child`. On failure the child is dropped.
    StartChild,
    /// The start requested by `restart_child`. On failure the child stays down.
    RestartChild,
    /// A start requested by an operator. On failure the child is [parked](crate::trial).
    OperatorStart,
    /// The result of the run of a job that has been started.
    JobResult,
    /// The child being down.
    Stopped,
}

/// The deadline by which a whole subtree must have stopped.
#[derive(Clone, Debug)]
pub(crate) struct StopDeadline {
    pub end: Time,
    /// The total time allowed.
    pub whole: Duration,
    /// In listed order, the sum of the shutdown times of all children that still have to stop.
    pub left: Duration,
    /// In dependency order, for each child, the longest sum of shutdown times along a chain from
    /// that child through those that stop after it.
    pub chains: HashMap<ChildIndex, Duration>,
    /// For each child, the time that the siblings need which stop after it.
    pub needed_later: HashMap<ChildIndex, Duration>,
}

/// One incarnation of a supervisor. It has nothing to do with the nodes of a cluster.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    /// This supervisor's record as a child of its parent. `None` for the forest, and for a killed
    /// supervisor whose children are still stopping.
    pub child: Option<ChildIndex>,
    pub path: PathId,
    pub sup: Arc<SupervisorSpec>,
    pub phase: Phase,
    /// The first child in start order. The children form a doubly linked list.
    pub first: ChildIndex,
    pub last: ChildIndex,
    pub len: u32,
    pub last_seq: u32,
    /// Under `one_for_all`, the added children, oldest first. The view lists them last, whatever
    /// their position.
    pub added: Vec<ChildIndex>,
    pub mail: VecDeque<Msg>,
    /// In listed order, the unfinished operations. There are several only if one has been set
    /// aside.
    pub ops: Vec<Op>,
    /// When the supervisor next checks whether an operation has stalled.
    pub stall_check: Time,
    pub suspended: bool,
    /// The supervisor is in the engine's run queue.
    pub queued: bool,
    pub window: RestartWindow,
    /// The number of live children.
    pub live: u32,
    pub live_significant: u32,
    /// The number of children that wait for the end of their backoff.
    pub in_backoff: u32,
    /// The number of children that keep the supervisor from being ready.
    pub unready: u32,
    pub ready: bool,
    pub waiters: Vec<Waiter>,
    /// The `StopSelf` requests to answer when the supervisor has exited.
    pub stoppers: Vec<ReqId>,
    pub deadline: Option<StopDeadline>,
    /// The `exhausted` policy to apply, if the supervisor has given up.
    pub gave_up: Option<Exhausted>,
    /// The child whose failure made the supervisor give up or fail to start.
    pub culprit: Option<ChildIndex>,
    /// For a stopping pool, how many instances exited with each unexpected reason.
    pub improper: Vec<(Reason, u32)>,
    /// In listed order, the first one-shot that must succeed and has not.
    pub unfinished_step: Option<ChildIndex>,
    /// Whether `unfinished_step` may be out of date.
    pub has_changed_step: bool,
    /// The rolling restart in progress.
    pub roll: Option<Box<RollingRestart>>,
    /// The children whose start is held back, apart from those that are queued behind another. Some
    /// may have gone ahead.
    pub held_back: BTreeSet<ChildIndex>,

    // Only in dependency order
    /// The children whose state has changed.
    pub changed: Vec<ChildIndex>,
    /// The children that could start but must wait for a sibling to stop.
    pub barred: Vec<ChildIndex>,
    /// The number of children that are marked to stop.
    pub marked: u32,
    /// A new plan that takes effect once the children it stops are down.
    pub swap: Option<Box<PendingSwap>>,
}

impl Node {
    pub fn new(
        child: Option<ChildIndex>,
        path: PathId,
        sup: Arc<SupervisorSpec>,
        phase: Phase,
    ) -> Node {
        Node {
            child,
            path,
            sup,
            phase,
            first: NO_CHILD,
            last: NO_CHILD,
            len: 0,
            last_seq: 0,
            added: Vec::new(),
            mail: VecDeque::new(),
            ops: Vec::new(),
            stall_check: Time(0),
            suspended: false,
            queued: false,
            window: RestartWindow::default(),
            live: 0,
            live_significant: 0,
            in_backoff: 0,
            unready: 0,
            ready: false,
            waiters: Vec::new(),
            stoppers: Vec::new(),
            deadline: None,
            gave_up: None,
            culprit: None,
            improper: Vec::new(),
            changed: Vec::new(),
            barred: Vec::new(),
            unfinished_step: None,
            has_changed_step: false,
            marked: 0,
            swap: None,
            roll: None,
            held_back: BTreeSet::new(),
        }
    }

    pub fn by_dependencies(&self) -> bool {
        self.sup.order == Order::Dependencies && !self.sup.is_pool()
    }

    pub fn is_ending(&self) -> bool {
        matches!(self.phase, Phase::Ending(_) | Phase::Gone)
    }

    /// Returns the new plan that waits for children to stop, in either order.
    pub fn pending_swap(&self) -> Option<&PendingSwap> {
        self.swap.as_deref().or_else(|| self.ops.iter().find_map(|op| op.swap.as_deref()))
    }

    pub fn pending_swap_mut(&mut self) -> Option<&mut PendingSwap> {
        self.swap
            .as_deref_mut()
            .or_else(|| self.ops.iter_mut().find_map(|op| op.swap.as_deref_mut()))
    }

    /// Notes that a child has changed, so that the dependency rules are evaluated for it.
    pub fn notice(&mut self, child_index: ChildIndex) {
        if self.by_dependencies() {
            self.changed.push(child_index);
        }
    }

    /// Returns whether the supervisor has work to do besides its mailbox.
    pub fn wants_to_look(&self) -> bool {
        !self.ops.is_empty()
            || !self.changed.is_empty()
            || !self.ready
            || self.roll.is_some()
            || self.has_changed_step
    }

    /// Removes a dropped child from the work lists.
    pub fn forget(&mut self, child_index: ChildIndex) {
        self.changed.retain(|&other| other != child_index);
        self.added.retain(|&other| other != child_index);
        self.barred.retain(|&other| other != child_index);
        self.unfinished_step.take_if(|step| *step == child_index);
    }
}

/// An arena of supervisor records with a free list.
#[derive(Clone, Debug)]
pub(crate) struct Nodes {
    all: Vec<Node>,
    free: Vec<NodeIndex>,
}

impl Nodes {
    pub fn new(forest: Node) -> Nodes {
        Nodes { all: vec![forest], free: Vec::new() }
    }

    pub fn add(&mut self, node: Node) -> NodeIndex {
        match self.free.pop() {
            Some(node_index) => {
                self[node_index] = node;
                node_index
            }
            None => {
                self.all.push(node);
                NodeIndex(u32::try_from(self.all.len() - 1).expect("fewer than 2^32 supervisors"))
            }
        }
    }

    pub fn free(&mut self, node_index: NodeIndex) {
        self.free.push(node_index);
    }
}

impl Index<NodeIndex> for Nodes {
    type Output = Node;
    fn index(&self, node_index: NodeIndex) -> &Node {
        &self.all[node_index.0 as usize]
    }
}

impl IndexMut<NodeIndex> for Nodes {
    fn index_mut(&mut self, node_index: NodeIndex) -> &mut Node {
        &mut self.all[node_index.0 as usize]
    }
}

impl Engine {
    pub(crate) fn wake(&mut self, node_index: NodeIndex) {
        let node = &mut self.nodes[node_index];
        if !node.queued && node.phase != Phase::Gone {
            node.queued = true;
            self.runnable.push_back(node_index);
        }
    }

    pub(crate) fn post(&mut self, node_index: NodeIndex, msg: Msg) {
        self.nodes[node_index].mail.push_back(msg);
        self.wake(node_index);
    }

    /// Runs all woken supervisors until each of them has to wait.
    pub(crate) fn run_supervisors(&mut self) {
        while let Some(node_index) = self.runnable.pop_front() {
            self.run_supervisor(node_index);
            self.nodes[node_index].queued = false;
        }
    }

    fn run_supervisor(&mut self, node_index: NodeIndex) {
        loop {
            if matches!(self.nodes[node_index].phase, Phase::Opening | Phase::Gone) {
                return;
            }
            let progress = if self.nodes[node_index].by_dependencies() {
                self.advance_by_dependencies(node_index)
            } else {
                self.advance_operation(node_index)
            };
            match progress {
                Progress::Blocked if self.nodes[node_index].is_ending() => return,
                Progress::Blocked => {}
                Progress::AwaitingReady => self.report_started(node_index),
                Progress::Idle => self.check_ready(node_index),
            }
            if self.start_early(node_index) || self.advance_rolling_restart(node_index) {
                continue;
            }

            if self.nodes[node_index].suspended {
                return;
            }
            match self.take_admitted_message(node_index, progress) {
                Some(msg) => self.handle_message(node_index, msg),
                None => return,
            }
        }
    }

    fn handle_message(&mut self, node_index: NodeIndex, msg: Msg) {
        match msg {
            Msg::Exited(child_index, generation) => {
                if self.is_current(child_index, generation)
                    && matches!(self.child[child_index].state, ChildStatus::Ended { .. })
                {
                    self.current_incident = self.child[child_index].incident;
                    self.handle_unrequested_exit(node_index, child_index);
                }
            }
            Msg::Unhealthy(child_index, generation) => {
                if self.is_current(child_index, generation)
                    && matches!(self.child[child_index].state, ChildStatus::Up { .. })
                    && !self.child[child_index].is_sick()
                {
                    self.current_incident = self.child[child_index].incident;
                    self.handle_unhealthy(node_index, child_index);
                }
            }
            Msg::Retry(path) => {
                if let Some(child_index) = self.paths[path].child
                    && self.child[child_index].node == node_index
                    && self.child[child_index].state == (ChildStatus::Pending { until: None })
                {
                    self.current_incident = self.child[child_index].incident;
                    self.retry_failed_start(node_index, child_index);
                }
            }
            Msg::DelayElapsed(child_index, generation) => {
                if self.is_current(child_index, generation) {
                    self.current_incident = self.child[child_index].incident;
                    self.handle_delay_elapsed(node_index, child_index);
                }
            }
            Msg::Release => {
                self.current_incident = self.new_incident();
                self.resume_after_release(node_index);
            }
            Msg::DependencyChanged => self.resume_held_back_starts(node_index),
            Msg::Apply(part) => self.apply_part(node_index, *part),
            Msg::Request(request) => {
                self.current_incident = request.incident;
                self.serve_request(node_index, *request);
            }
        }
    }

    pub(crate) fn is_current(&self, child_index: ChildIndex, generation: Gen) -> bool {
        self.child[child_index].generation == generation
    }

    /// Returns the supervisor that is running at a path, if any.
    pub(crate) fn node_at(&self, path: PathId) -> Option<NodeIndex> {
        if path == FOREST {
            return Some(FOREST_NODE);
        }
        self.paths[path].child.and_then(|child_index| self.child[child_index].sub)
    }

    pub(crate) fn reply(&mut self, id: ReqId, reply: Reply) {
        let Some(mut reply) = self.continue_removal(id, reply) else { return };
        if let Some(shared) = self.shared_replies.get_mut(&id) {
            shared.left -= 1;
            if matches!(reply, Reply::Error(_)) {
                shared.error.get_or_insert(reply.clone());
            }
            if shared.left > 0 {
                return;
            }
            reply =
                self.shared_replies.remove(&id).and_then(|shared| shared.error).unwrap_or(reply);
        }
        self.emit(Effect::Reply { id, reply });
    }

    /// Replies to the requests that wait for this child and whose kind matches `filter`.
    pub(crate) fn reply_to_waiters(
        &mut self,
        child_index: ChildIndex,
        filter: impl Fn(WaitKind) -> bool,
        reply: Reply,
    ) {
        let node_index = self.child[child_index].node;
        if self.nodes[node_index].waiters.is_empty() {
            return;
        }
        let (mine, others) = std::mem::take(&mut self.nodes[node_index].waiters)
            .into_iter()
            .partition(|waiter| waiter.child == child_index && filter(waiter.of));
        self.nodes[node_index].waiters = others;
        let mine: Vec<Waiter> = mine;
        for waiter in mine {
            self.reply(waiter.id, reply.clone());
        }
    }

    pub(crate) fn has_waiter(&self, child_index: ChildIndex, of: WaitKind) -> bool {
        self.node_of(child_index)
            .waiters
            .iter()
            .any(|waiter| waiter.child == child_index && waiter.of == of)
    }
}

impl Engine {
    /// Returns the child whose current generation the event names.
    pub(crate) fn child_of_event(&self, event: &Event) -> Option<ChildIndex> {
        match event {
            Event::Started { generation }
            | Event::Ready { generation }
            | Event::Declined { generation }
            | Event::Failed { generation, .. }
            | Event::Ended { generation, .. }
            | Event::Sick { generation }
            | Event::Extended { generation, .. } => self.generations.get(generation).copied(),
            Event::Request { .. } | Event::Tick => None,
        }
    }
}
