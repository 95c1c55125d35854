//! Child records, one for each child of a running supervisor, and their state machine.
//!
//! ```text
//!             ┌──────── declined, one-shot done ──────► Done
//!  Waiting ─► Starting ─► Up{ready:false} ─► Up{ready:true} ──► Ended ──► (decided)
//!     ▲           └───────── failed start ──┴────────────► Pending
//!     └── Pending (retry, or after a delay)
//!
//!  (decided): Waiting, Pending, Down or Parked, or the record is dropped (temporary)
//!  Stopping:  from Starting or Up; the exit is handled according to `Stop`
//! ```
//!
//! * `Starting`: the start effect was emitted, and its outcome is unknown.
//! * `Up{ready:false}`: the program was executed but is not ready yet.
//! * `Ended`: the child has exited, but its supervisor has not handled the exit. OTP reports such a
//!   child as running.
//! * `Pending{None}`: OTP's `restarting`. A retry message is in the supervisor's mailbox, or waits
//!   for a timer or for an indirect dependency.
//! * `Pending{Some}`: the restart has been counted and waits for its backoff.
//!
//! Only [`Engine::set_state`] changes the state.

use super::node::{Node, NodeIndex, WaitKind};
use super::paths::{FOREST, PathHistory};
use super::plan::ChildSpec;
use super::timers::{Alarm, TimerId};
use crate::changes::trial::{PROBATION, Trial};
use crate::exits::restart::RestartWindow;
use crate::exits::waits::Attempt;
use crate::interface::effect::ErrorKind;
use crate::interface::event::{Exit, Gen, Key, PathId};
use crate::interface::fact::{Fact, Incident, What};
use crate::interface::spec::{Ends, Restart, Shutdown, ShutdownOrigin, Worker};
use crate::interface::time::Time;
use crate::ordering::optional::Turn;
use crate::{Effect, Engine, Reason, Reply};
use std::collections::BTreeSet;
use std::ops::{Index, IndexMut};
use std::sync::Arc;
use std::time::Duration;

/// The index of a [`Child`] in [`Children`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct ChildIndex(pub u32);

/// Marks the end of a list of siblings.
pub(crate) const NO_CHILD: ChildIndex = ChildIndex(u32::MAX);

/// The state of a child.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ChildStatus {
    /// The child is not running, and no start is planned.
    Down,
    /// The child waits for its turn to start.
    Waiting,
    /// The start effect was emitted, and its outcome is not known yet.
    Starting,
    /// The program is running.
    Up {
        /// Whether the child has become ready.
        ready: bool,
    },
    /// The child has exited, and its supervisor has not handled the exit yet.
    Ended {
        /// The exit reason.
        reason: Reason,
        /// The child exited before it was ready.
        early: bool,
    },
    /// The child was asked to stop or was killed, and has not exited yet.
    Stopping {
        /// Why the child is being stopped.
        why: Stop,
        /// The child has been killed.
        killed: bool,
    },
    /// A restart is pending.
    Pending {
        /// When the backoff ends. `None` means that the supervisor retries, and counts the
        /// restart, when it reaches the retry message.
        until: Option<Time>,
    },
    /// The child is a one-shot that has finished, or it declined to start.
    Done,
    /// The child stays down until an operator starts it or its retry time comes.
    Parked,
}

/// Why a child is being stopped, which determines how its exit is handled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stop {
    /// The supervisor wants the child down.
    Asked,
    /// The child was not ready in time. Its exit counts as a failed start.
    TooLate,
    /// An operator stopped the child while it was starting. It is treated as if it had declined to
    /// start.
    Declined,
}

impl ChildStatus {
    /// Returns whether a process may be running, or its exit has not been handled yet.
    pub(crate) fn is_live(self) -> bool {
        matches!(
            self,
            ChildStatus::Starting
                | ChildStatus::Up { .. }
                | ChildStatus::Ended { .. }
                | ChildStatus::Stopping { .. }
        )
    }

    /// Returns whether the child has become ready or has done its work.
    pub(crate) fn is_ready_or_done(self) -> bool {
        matches!(self, ChildStatus::Up { ready: true } | ChildStatus::Done)
    }

    pub(crate) fn is_pending(self) -> bool {
        matches!(self, ChildStatus::Pending { .. })
    }

    fn is_in_backoff(self) -> bool {
        matches!(self, ChildStatus::Pending { until: Some(_) })
    }
}

/// Whether a child should be started again once it is down.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DesiredState {
    Up,
    Down,
}

/// A child's direct neighbours in the dependency graph defined by `after`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Edges {
    pub after: Vec<ChildIndex>,
    pub dependents: Vec<ChildIndex>,
    /// The part of `after` that the child names in `restart_with`.
    pub followed: Vec<ChildIndex>,
    /// The part of `dependents` that names the child in `restart_with`.
    pub followers: Vec<ChildIndex>,
    /// The children that only stop after this child, such as those in its `optional_after` and its
    /// dependencies through a removed sibling.
    pub indirect_after: BTreeSet<ChildIndex>,
    /// The reverse of `indirect_after`.
    pub indirect_dependents: BTreeSet<ChildIndex>,
    /// The child's turn has come in the stop of its supervisor. Nothing starts there any more, so
    /// all that stops before the child is down for good.
    pub are_dependents_gone: bool,
}

impl Edges {
    /// Returns the neighbours that stop after this child.
    pub fn stop_later(&self) -> Vec<ChildIndex> {
        self.after.iter().chain(&self.indirect_after).copied().collect()
    }

    /// Returns the neighbours that stop before this child.
    pub fn stop_earlier(&self) -> Vec<ChildIndex> {
        self.dependents.iter().chain(&self.indirect_dependents).copied().collect()
    }
}

/// The state of one child of a running supervisor.
#[derive(Clone, Debug)]
pub(crate) struct Child {
    /// The child's supervisor.
    pub node: NodeIndex,
    pub path: PathId,
    pub state: ChildStatus,
    pub generation: Gen,
    pub incident: Incident,
    /// When the child became ready or, if it is down, when it exited or failed.
    pub at: Time,
    /// The key that the current generation runs.
    pub key: Key,
    /// The key that the next generation will run.
    pub wanted_key: Key,
    pub summary: SpecSummary,
    /// The child's path is already on the list of changed paths.
    pub dirty: bool,
    pub history: PathHistory,
    pub item: Arc<ChildSpec>,
    pub prev: ChildIndex,
    pub next: ChildIndex,
    /// The position among its siblings in start order. A later sibling has a greater number.
    pub seq: u32,
    /// The running incarnation, if this child is a supervisor.
    pub sub: Option<NodeIndex>,
    pub desired: DesiredState,
    /// In dependency order, the child is marked to stop.
    pub mark: bool,
    /// The child has been ready at least once in this incarnation of its supervisor, or the
    /// supervisor has stopped waiting for that because a dependency is down. The start that an
    /// apply makes is a first start again.
    pub was_ready: bool,
    pub timer: TimerId,
    /// When `timer` expires.
    pub deadline: Time,
    pub edges: Option<Box<Edges>>,
    pub extensions: Option<Box<Extensions>>,
}

/// Rarely needed state of a child, allocated on first use.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extensions {
    /// The restart delay of an unhealthy child that is still being stopped. It applies once the
    /// child is down.
    pub delay: Duration,
    /// The restarts that count against the child's own limit.
    pub window: RestartWindow,
    /// The times of the latest counted restarts, which the exit of a dependency can still take
    /// back.
    pub charges: Vec<Time>,
    /// The indirect or unhealthy dependency that has caused the child's failure, and that its
    /// retry waits for.
    pub awaited_dependency: Option<PathId>,
    /// The child waits for something whose change its supervisor would not notice.
    pub is_held_back: bool,
    /// `Some` if `optional_after` has held back the start that the child waits for.
    pub turn: Option<Turn>,
    /// The latest incident in which a start of the child has failed.
    pub failed_start: Option<Incident>,
    /// The dependencies that the next start does not wait for, each with the time at which its
    /// outage began.
    pub tolerated: Vec<(PathId, Time)>,
    /// The outages that the latest start has tolerated.
    pub started_despite: Vec<(PathId, Time)>,
    /// The generation that had long run without the dependency to which its failure is charged.
    pub independent: Option<Gen>,
    /// A failure since the last start has been charged to a dependency.
    pub is_excused: bool,
    /// `Some` if the latest start followed such a failure while a dependency was still down.
    pub attempt: Option<Attempt>,
    /// Since when the child's health checks have failed. It outlasts a restart of the child.
    pub failing_since: Option<Time>,
    /// Since when the result of a health check is awaited, because a dependent has failed.
    pub checking_since: Option<Time>,
    /// The generation whose failed health check the supervisor has acted on. It is considered hung
    /// until it exits.
    pub sick: Gen,
    /// The generation of a supervisor that a group restart has passed over, because a held service
    /// runs below it.
    pub passed_over: Gen,
    /// The generation whose program could not be executed, and which therefore has no exit status.
    pub unexecuted: Gen,
    /// The generation for which the embedder has sent [`crate::Input::ExcuseExit`].
    pub excused_exit: Option<Gen>,
    /// The external generation for which the embedder has sent [`crate::Input::StopFollowers`].
    pub given_up: Gen,
    /// For the root of a tree, the time of [`crate::Input::LimitStop`].
    pub stop_by: Option<Time>,
    /// `Some` if this child is a supervisor that gave up. The inner value is the exit status of
    /// the essential child that caused it, if any.
    pub gave_up: Option<Option<Exit>>,
}

/// The parts of a specification that are needed at every exit, copied for fast access.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SpecSummary {
    pub restart: Restart,
    pub significant: bool,
    pub supervisor: bool,
    pub job: bool,
    /// The child is a one-shot that starts with its siblings and must succeed.
    pub step: bool,
    /// The child is a worker that uses no feature beyond OTP.
    pub plain: bool,
}

impl SpecSummary {
    fn new(item: &ChildSpec) -> SpecSummary {
        let plain = |worker: &Worker| {
            let ends = Ends { stop_signal: worker.ends.stop_signal, ..Ends::default() };
            *worker == Worker { ends, shutdown_origin: worker.shutdown_origin, ..Worker::default() }
        };
        SpecSummary {
            restart: item.restart,
            significant: item.significant,
            supervisor: item.supervisor().is_some(),
            job: item.worker().is_some_and(|worker| worker.job),
            step: item.worker().is_some_and(|worker| {
                let must_succeed = worker.init || item.restart != Restart::Temporary;
                worker.oneshot && must_succeed && !worker.job && !worker.manual
            }),
            plain: item.backoff.is_none() && item.worker().is_some_and(plain),
        }
    }
}

impl Child {
    pub fn is_temporary(&self) -> bool {
        self.summary.restart == Restart::Temporary
    }

    pub fn worker(&self) -> Option<&Worker> {
        self.item.worker()
    }

    /// Returns whether the current generation has failed a health check and the supervisor has
    /// acted on that.
    pub fn is_sick(&self) -> bool {
        self.extensions.as_ref().is_some_and(|extensions| {
            extensions.sick == self.generation && self.generation != Gen(0)
        })
    }

    /// Returns since when the child has failed its health checks, unless it is down for good.
    pub fn failing_since(&self) -> Option<Time> {
        match self.state {
            ChildStatus::Down | ChildStatus::Done => None,
            _ => self.extensions.as_ref()?.failing_since,
        }
    }

    /// Returns the last time at which its dependents could rely on the child. The short runs of a
    /// crash loop do not count.
    pub fn last_worked(&self, now: Time) -> Time {
        self.failing_since().unwrap_or_else(|| self.steady_until(now))
    }

    fn steady_until(&self, now: Time) -> Time {
        let is_steady = self.state.is_ready_or_done() && now.since(self.history.since) >= PROBATION;
        if is_steady { now } else { self.history.steady_until }
    }

    /// See [`Extensions::attempt`].
    pub fn attempt(&self) -> Option<Attempt> {
        self.extensions.as_ref()?.attempt
    }

    /// Returns whether the last start failed before a program was executed.
    pub fn is_unexecuted(&self) -> bool {
        self.extensions.as_ref().is_some_and(|extensions| {
            extensions.unexecuted == self.generation && self.generation != Gen(0)
        })
    }

    /// See [`Extensions::awaited_dependency`].
    pub fn awaited_dependency(&self) -> Option<PathId> {
        self.extensions.as_ref()?.awaited_dependency
    }

    /// See [`Extensions::is_held_back`].
    pub fn is_held_back(&self) -> bool {
        self.extensions.as_ref().is_some_and(|extensions| extensions.is_held_back)
    }

    /// See [`Extensions::gave_up`].
    pub fn gave_up(&self) -> Option<Option<Exit>> {
        self.extensions.as_ref()?.gave_up
    }

    /// Returns the shutdown policy that applies now, which may differ for an unhealthy child.
    pub fn shutdown(&self) -> Shutdown {
        match self.worker() {
            Some(worker) if self.is_sick() => worker.unhealthy_shutdown(self.item.shutdown),
            _ => self.item.shutdown,
        }
    }

    /// Like [`Child::shutdown`], but as it counts toward a deadline.
    pub fn counted_shutdown(&self) -> Shutdown {
        match self.worker() {
            Some(worker) if !self.is_sick() => worker.counted_shutdown(self.item.shutdown),
            _ => self.shutdown(),
        }
    }

    pub fn shutdown_origin(&self) -> ShutdownOrigin {
        self.worker().map_or(ShutdownOrigin::Configured, |worker| worker.shutdown_origin)
    }

    pub fn is_supervisor(&self) -> bool {
        self.summary.supervisor
    }

    pub fn extensions(&mut self) -> &mut Extensions {
        self.extensions.get_or_insert_default()
    }

    /// Returns whether this child keeps its supervisor from becoming ready.
    fn blocks_supervisor_readiness(&self) -> bool {
        !self.was_ready
            && match self.state {
                ChildStatus::Starting | ChildStatus::Up { ready: false } => true,
                ChildStatus::Pending { .. }
                | ChildStatus::Stopping { why: Stop::TooLate, .. }
                | ChildStatus::Ended { early: true, .. } => {
                    !self.worker().is_some_and(|worker| worker.retries_aside)
                }
                _ => false,
            }
    }

    /// Returns whether the child counts for `all_significant`: it is significant, and is running or
    /// has a pending restart.
    fn is_live_significant(&self) -> bool {
        self.summary.significant && (self.state.is_live() || self.state.is_pending())
    }
}

/// An arena of child records with a free list.
#[derive(Clone, Debug, Default)]
pub(crate) struct Children {
    all: Vec<Child>,
    free: Vec<ChildIndex>,
}

impl Children {
    pub fn add(&mut self, child: Child) -> ChildIndex {
        match self.free.pop() {
            Some(child_index) => {
                self[child_index] = child;
                child_index
            }
            None => {
                self.all.push(child);
                ChildIndex(u32::try_from(self.all.len() - 1).expect("fewer than 2^32 children"))
            }
        }
    }

    pub fn free(&mut self, child_index: ChildIndex) {
        self.free.push(child_index);
    }
}

impl Index<ChildIndex> for Children {
    type Output = Child;
    fn index(&self, child_index: ChildIndex) -> &Child {
        &self.all[child_index.0 as usize]
    }
}

impl IndexMut<ChildIndex> for Children {
    fn index_mut(&mut self, child_index: ChildIndex) -> &mut Child {
        &mut self.all[child_index.0 as usize]
    }
}

impl Engine {
    /// Sets the state of a child; nothing else may write it. Also updates the supervisor's
    /// counters, marks the child as changed, and wakes the supervisor if necessary.
    pub(crate) fn set_state(&mut self, child_index: ChildIndex, state: ChildStatus) {
        if self.turn_of(child_index).is_some() {
            self.dissolve_queue(child_index);
        }
        let child = &mut self.child[child_index];
        let node = &mut self.nodes[child.node];
        let was_live = child.state.is_live();
        let was_in_backoff = child.state.is_in_backoff();
        let was_significant = child.is_live_significant();
        let was_blocking = child.blocks_supervisor_readiness();

        let is_lost =
            child.edges.is_some() && child.state.is_ready_or_done() && !state.is_ready_or_done();

        child.history.trial = child.trial_at(self.now);
        child.history.trial_by_operator &= child.history.trial != Trial::None;
        child.history.steady_until = child.steady_until(self.now);
        child.state = state;
        if let Some(extensions) = &mut child.extensions
            && !matches!(
                state,
                ChildStatus::Stopping { .. }
                    | ChildStatus::Ended { .. }
                    | ChildStatus::Pending { until: None }
            )
        {
            extensions.awaited_dependency = None;
        }
        if let Some(extensions) = &mut child.extensions {
            extensions.is_held_back = false;
            extensions.turn = None;
            if matches!(state, ChildStatus::Down | ChildStatus::Parked) {
                extensions.tolerated.clear();
            }
        }
        if let ChildStatus::Up { ready: true } = state {
            child.was_ready = true;
        }

        adjust_counter(&mut node.live, was_live, child.state.is_live());
        adjust_counter(&mut node.in_backoff, was_in_backoff, child.state.is_in_backoff());
        adjust_counter(&mut node.live_significant, was_significant, child.is_live_significant());
        adjust_counter(&mut node.unready, was_blocking, child.blocks_supervisor_readiness());

        node.notice(child_index);
        node.has_changed_step |= child.summary.step;
        let node_index = child.node;
        let wanted = node.wants_to_look();
        child.history.since = self.now;
        self.mark_dirty(child_index);
        if wanted {
            self.wake(node_index);
        }
        if is_lost {
            self.note_lost_dependency(child_index);
        }
        self.note_state_for_apply(child_index);
        self.review_waiting_oneshots();
    }

    /// Puts a new child at the end of the start order.
    pub(crate) fn add_child(
        &mut self,
        node_index: NodeIndex,
        item: Arc<ChildSpec>,
        path: PathId,
        state: ChildStatus,
    ) -> ChildIndex {
        let node = &mut self.nodes[node_index];
        let history = self.paths[path].take_past();
        self.paths[path].is_undeclared = false;
        node.last_seq += 1;
        node.len += 1;

        let key = item.key;
        let child_index = self.child.add(Child {
            node: node_index,
            path,
            state: ChildStatus::Down,
            generation: history.generation,
            summary: SpecSummary::new(&item),
            dirty: false,
            history,
            item,
            incident: self.current_incident,
            at: self.now,
            prev: node.last,
            next: NO_CHILD,
            seq: node.last_seq,
            key,
            wanted_key: key,
            sub: None,
            desired: DesiredState::Up,
            mark: false,
            was_ready: false,
            timer: TimerId::default(),
            deadline: Time(0),
            edges: None,
            extensions: None,
        });

        if node.last == NO_CHILD {
            node.first = child_index;
        } else {
            self.child[node.last].next = child_index;
        }
        node.last = child_index;
        self.paths[path].child = Some(child_index);
        self.set_state(child_index, state);
        child_index
    }

    /// Replaces the specification of a child and updates the counters of its supervisor.
    pub(crate) fn replace_spec(&mut self, child_index: ChildIndex, item: Arc<ChildSpec>) {
        let child = &mut self.child[child_index];
        let node = &mut self.nodes[child.node];
        let was_significant = child.is_live_significant();
        let was_blocking = child.blocks_supervisor_readiness();
        let was_step = child.summary.step;

        child.summary = SpecSummary::new(&item);
        child.item = item;

        adjust_counter(&mut node.live_significant, was_significant, child.is_live_significant());
        adjust_counter(&mut node.unready, was_blocking, child.blocks_supervisor_readiness());
        node.has_changed_step |= was_step || child.summary.step;
    }

    /// Forgets a child and its specification.
    pub(crate) fn drop_child(&mut self, child_index: ChildIndex) {
        // No later event could answer these requests.
        self.reply_to_waiters(child_index, |of| of == WaitKind::Stopped, Reply::Ok);
        self.reply_to_waiters(child_index, |_| true, Reply::Error(ErrorKind::StartFailed));
        self.set_state(child_index, ChildStatus::Down);
        self.cancel_timer(child_index);
        let followers = self.followers_of(child_index).to_vec();
        self.keep_stop_order(child_index);
        self.unlink_edges(child_index);
        for follower in followers {
            self.review_follower(follower);
        }
        let Child { node: node_index, prev, next, path, history, .. } = self.child[child_index];
        let node = &mut self.nodes[node_index];
        node.len -= 1;
        node.forget(child_index);
        if prev == NO_CHILD {
            node.first = next;
        } else {
            self.child[prev].next = next;
        }
        if next == NO_CHILD {
            node.last = prev;
        } else {
            self.child[next].prev = prev;
        }
        self.paths.vacate(path, child_index, history);
        self.announce_removed(child_index);
        self.child[child_index].generation = Gen(0);
        self.child.free(child_index);
    }

    /// Drops all children of a supervisor that has exited.
    pub(crate) fn drop_all_children(&mut self, node_index: NodeIndex) {
        for child_index in self.list_children(node_index) {
            self.cancel_timer(child_index);
            self.paths.vacate(
                self.child[child_index].path,
                child_index,
                self.child[child_index].history,
            );
            self.announce_removed(child_index);
            self.child[child_index].generation = Gen(0);
            self.child.free(child_index);
        }
        // The rows of children that were dropped earlier change too.
        for below in self.paths.all_below(self.nodes[node_index].path) {
            self.paths.touch(below);
        }
        let node = &mut self.nodes[node_index];
        node.first = NO_CHILD;
        node.last = NO_CHILD;
        node.len = 0;
    }

    /// Returns the children of a supervisor in start order.
    pub(crate) fn children(
        &self,
        node_index: NodeIndex,
    ) -> impl DoubleEndedIterator<Item = ChildIndex> + '_ {
        Siblings {
            child: &self.child,
            front: self.nodes[node_index].first,
            back: self.nodes[node_index].last,
            remaining: self.nodes[node_index].len,
        }
    }

    /// Collects [`Engine::children`] into a vector, for callers that modify the engine while they
    /// iterate.
    pub(crate) fn list_children(&self, node_index: NodeIndex) -> Vec<ChildIndex> {
        self.children(node_index).collect()
    }

    /// Sets the timer of a child, replacing any previous one.
    pub(crate) fn set_timer(&mut self, child_index: ChildIndex, at: Time, alarm: Alarm) {
        self.cancel_timer(child_index);
        let timer = self.timers.set(at, alarm);
        self.child[child_index].timer = timer;
        self.child[child_index].deadline = at;
        self.mark_dirty(child_index);
    }

    pub(crate) fn cancel_timer(&mut self, child_index: ChildIndex) {
        if self.child[child_index].timer != TimerId::default() {
            self.child[child_index].timer = TimerId::default();
            self.timers.forget();
            self.mark_dirty(child_index);
        }
    }

    /// Notes that the child's row or saved state has changed.
    pub(crate) fn mark_dirty(&mut self, child_index: ChildIndex) {
        if !self.child[child_index].dirty {
            self.child[child_index].dirty = true;
            self.paths.touch(self.child[child_index].path);
        }
    }

    /// Emits a [`Fact`] about a child for the history.
    pub(crate) fn record_fact(&mut self, child_index: ChildIndex, what: What) {
        let child = &self.child[child_index];
        let fact =
            Fact { incident: child.incident, path: child.path, generation: child.generation, what };
        self.emit(Effect::Fact(fact));
    }

    pub(crate) fn is_held(&self, child_index: ChildIndex) -> bool {
        self.paths.is_held(self.child[child_index].path)
    }

    pub(crate) fn node_of(&self, child_index: ChildIndex) -> &Node {
        &self.nodes[self.child[child_index].node]
    }

    pub(crate) fn is_root(&self, child_index: ChildIndex) -> bool {
        self.paths[self.child[child_index].path].parent == FOREST
    }

    /// Returns whether the supervisor drops this child once it is down, as it does with temporary
    /// children and pool instances.
    pub(crate) fn is_dropped_when_down(&self, child_index: ChildIndex) -> bool {
        self.child[child_index].is_temporary() || self.node_of(child_index).sup.is_pool()
    }
}

fn adjust_counter(counter: &mut u32, before: bool, after: bool) {
    *counter = *counter + u32::from(after) - u32::from(before);
}

struct Siblings<'a> {
    child: &'a Children,
    front: ChildIndex,
    back: ChildIndex,
    remaining: u32,
}

impl Iterator for Siblings<'_> {
    type Item = ChildIndex;
    fn next(&mut self) -> Option<ChildIndex> {
        self.remaining = self.remaining.checked_sub(1)?;
        let child_index = self.front;
        self.front = self.child[child_index].next;
        Some(child_index)
    }
}

impl DoubleEndedIterator for Siblings<'_> {
    fn next_back(&mut self) -> Option<ChildIndex> {
        self.remaining = self.remaining.checked_sub(1)?;
        let child_index = self.back;
        self.back = self.child[child_index].prev;
        Some(child_index)
    }
}
