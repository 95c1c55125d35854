//! Keeps the order of the tree in an apply, across supervisors.
//!
//! Each supervisor handles its own part of an apply, and orders only its own children. But a child
//! also *follows* the services below its earlier siblings, and everything that the supervisors
//! above it follow. A [`Relation`] says how closely.
//!
//! | What waits | For what |
//! |---|---|
//! | The part of a supervisor | The stops of the children that need its changed children |
//! | A start, or an instance's turn | The starts that it follows, until they are ready or fail |
//! | A one-shot | Also the rolling restarts and [second tries](super::second_tries) that it follows |
//!
//! Nothing should be down during a wait that it can spend running. Such a child, and everything
//! behind it, is left to the *next round*, which applies the same plan again and takes over the
//! starts that are still under way. That concerns a child that follows a start without needing it,
//! and a one-shot that waits for a rolling restart. A service of the first kind is not left behind
//! if a service that stops in this round would have to wait for it. Neither is such a one-shot,
//! unless that keeps a service behind it running.
//!
//! The next round waits only for the stops that could delay it. A supervisor that is still
//! stopping other children takes its new part afterwards.
//!
//! A start waits only while [something makes progress](crate::ordering::progress) for it, so these
//! waits cannot deadlock. Nothing is saved, because a new engine [finds](members) the remaining
//! work from the keys and trials.

mod adoption;
mod members;
pub(crate) mod preview;

use super::apply::ApplyToken;
use super::trial::Trial;
use crate::interface::fact::Incident;
use crate::ordering::progress::Attempts;
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::{Msg, NodeIndex};
use crate::{Engine, Gen, Key, PathId};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Range;

/// The work that an apply has left to do in one tree.
#[derive(Clone, Debug)]
pub(crate) struct ApplyOrder {
    root: PathId,
    incident: Incident,
    /// Each member comes after those that it follows, and the members below a supervisor are
    /// adjacent. The other fields refer to members by their position here.
    members: Vec<Member>,
    positions: HashMap<PathId, usize>,
    /// For each path, the members that it follows among its siblings.
    earlier: HashMap<PathId, Vec<Span>>,
    /// For each supervisor, the members that need it among its siblings.
    later: HashMap<PathId, Vec<Span>>,
    /// The supervisors that stop or start a child in this round.
    parts: HashSet<PathId>,
    /// The members that have yet to stop.
    stops: Pending,
    /// The members of this round that are not ready yet and have not failed, apart from rolling
    /// restarts.
    starts: Pending,
    second_tries: BTreeSet<usize>,
    /// The instances that take turns in this round.
    rolling: BTreeSet<usize>,
    /// Those of them that no one-shot waits for, because they can be busy and are only listed
    /// earlier.
    spared_rolls: BTreeSet<usize>,
    /// The members whose start, or else whose rolling restart, ends this round.
    awaited: BTreeSet<usize>,
    /// The members whose stop the next round also waits for, because it could delay a start there.
    awaited_stops: BTreeSet<usize>,
    /// The members that this round or an earlier one has waited for. No later round waits for them
    /// again.
    ever_awaited: HashSet<PathId>,
    /// The steps that this round or an earlier one has skipped, because they ran before the apply.
    skipped: HashSet<PathId>,
    has_previous_round: bool,
    has_next_round: bool,
    waiting: BTreeMap<Obstacle, BTreeSet<usize>>,
    /// The members that have had to wait, and have not started yet.
    delayed: BTreeSet<usize>,
    held_parts: BTreeSet<PathId>,
}

/// A child that the apply starts, restarts or removes. A supervisor that starts as a whole is one
/// member.
#[derive(Clone, Debug)]
struct Member {
    path: PathId,
    /// The key that it is to run, or `None` if it is removed.
    key: Option<Key>,
    /// Only a later generation is the start that the apply makes.
    replaces: Gen,
    /// It is a one-shot, or a supervisor that starts one.
    is_oneshot: bool,
    is_supervisor: bool,
    /// Its supervisor was already going to start it when the order was made.
    was_queued: bool,
    /// It starts in the next round.
    is_behind: bool,
    /// It is also left running until then.
    is_postponed: bool,
    obstacle: Option<Obstacle>,
}

/// The members in and below some siblings.
#[derive(Clone, Debug)]
struct Span {
    positions: Range<usize>,
    /// The supervisor of those siblings.
    supervisor: PathId,
    relation: Relation,
}

/// Why a child follows its sibling.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Relation {
    /// It names the sibling in `after`, or is listed later under `rest_for_one` or `one_for_all`.
    Needs,
    /// It is listed later under `one_for_one`, which counts only where one side is a one-shot.
    Listed,
    /// It names the sibling in `optional_after`, whose [own rule](crate::ordering::optional)
    /// decides how long a start waits.
    Optional,
}

/// A set of members that can be searched for one-shots alone.
#[derive(Clone, Debug, Default)]
struct Pending {
    all: BTreeSet<usize>,
    oneshots: BTreeSet<usize>,
}

/// What a start waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Obstacle {
    /// The stops of this supervisor and of those above it.
    Swap(PathId),
    Member(usize),
    NextRound,
}

impl Pending {
    fn insert(&mut self, position: usize, is_oneshot: bool) {
        self.all.insert(position);
        if is_oneshot {
            self.oneshots.insert(position);
        }
    }

    fn remove(&mut self, position: usize) {
        self.all.remove(&position);
        self.oneshots.remove(&position);
    }

    /// Returns the members of a span that are ordered against a child on the other side of it.
    fn within(&self, span: &Span, is_oneshot: bool) -> impl DoubleEndedIterator<Item = usize> + '_ {
        let set = if span.relation == Relation::Listed && !is_oneshot {
            &self.oneshots
        } else {
            &self.all
        };
        set.range(span.positions.clone()).copied()
    }
}

impl ApplyOrder {
    /// Lets nothing wait for this member any more.
    fn close(&mut self, position: usize) {
        self.starts.remove(position);
        self.second_tries.remove(&position);
        self.awaited.remove(&position);
        self.delayed.remove(&position);
    }

    fn is_open(&self, position: usize) -> bool {
        self.starts.all.contains(&position) || self.second_tries.contains(&position)
    }

    fn add_waiter(&mut self, position: usize, obstacle: Obstacle) {
        self.members[position].obstacle = Some(obstacle);
        self.waiting.entry(obstacle).or_default().insert(position);
        self.delayed.insert(position);
    }

    /// Returns whether the next round waits only for the stops and the instances under way.
    fn is_next_round_due(&self) -> bool {
        self.has_next_round && self.awaited.is_empty()
    }

    /// Returns false if a single supervisor has all the work, and can order it by itself.
    fn is_needed(&self) -> bool {
        self.parts.len() > 1 || self.is_delaying()
    }

    /// Returns whether the order keeps the apply from being answered.
    fn is_delaying(&self) -> bool {
        self.has_next_round || !self.waiting.is_empty() || !self.delayed.is_empty()
    }
}

impl Engine {
    /// Returns the index of the order that has a member at this path, and the position of that
    /// member.
    fn find_member(&self, path: PathId) -> Option<(usize, usize)> {
        let mut orders = self.apply_orders.iter().enumerate();
        orders.find_map(|(at, order)| Some((at, *order.positions.get(&path)?)))
    }

    fn member_at(&self, path: PathId) -> Option<&Member> {
        self.find_member(path).map(|(at, position)| &self.apply_orders[at].members[position])
    }

    fn child_of_member(&self, member: &Member) -> Option<ChildIndex> {
        if self.paths.contains(member.path) { self.paths[member.path].child } else { None }
    }

    fn has_started(&self, member: &Member) -> bool {
        let has_key = |child_index: ChildIndex| {
            member.key.is_none_or(|key| self.child[child_index].key == key)
        };
        !self.paths.contains(member.path)
            || self.history_of(member.path).generation > member.replaces
                && self.child_of_member(member).is_none_or(has_key)
    }

    /// Returns whether a supervisor at or above this path has yet to swap its plans.
    pub(crate) fn awaits_swap(&self, path: PathId) -> bool {
        let is_due = |node_index: NodeIndex| {
            let node = &self.nodes[node_index];
            node.pending_swap().is_some()
                || node.mail.iter().any(|msg| matches!(msg, Msg::Apply(_)))
        };
        self.paths.contains(path)
            && self.path_and_ancestors(path).filter_map(|at| self.node_at(at)).any(is_due)
    }

    /// Returns whether the apply is going to start the child at this path once its stops have
    /// finished.
    pub(crate) fn is_due_in_apply(&self, path: PathId) -> bool {
        self.member_at(path).is_some_and(|member| {
            !member.is_behind
                && !self.has_started(member)
                && self.awaits_swap(self.paths[path].parent)
        })
    }

    /// Returns whether the apply that starts this child also has a start at `path` left in this
    /// round.
    pub(crate) fn starts_in_apply_with(&self, path: PathId, child_index: ChildIndex) -> bool {
        self.find_member(path).is_some_and(|(at, position)| {
            let order = &self.apply_orders[at];
            // The starts that a new daemon has restored keep their earlier incident.
            let is_together = order.incident == self.child[child_index].incident
                || self.was_queued_before_apply(child_index);
            is_together && order.starts.all.contains(&position)
        })
    }

    /// Returns whether the apply has taken over a start of this child that has yet to happen.
    pub(crate) fn was_queued_before_apply(&self, child_index: ChildIndex) -> bool {
        self.member_at(self.child[child_index].path)
            .is_some_and(|member| member.was_queued && !self.has_started(member))
    }

    /// Keeps the apply from being answered before this child has started.
    pub(crate) fn note_delay_in_apply(&mut self, child_index: ChildIndex) {
        if let Some((at, position)) = self.find_member(self.child[child_index].path) {
            self.apply_orders[at].delayed.insert(position);
        }
    }

    /// Notes that the start of a step was skipped, so that a later round does not run the step
    /// when it restarts a sibling. That concerns a step that cannot wait for that round, because it
    /// is new or also restarts with a sibling in this round.
    pub(super) fn note_skip_in_apply(&mut self, child_index: ChildIndex) {
        let path = self.child[child_index].path;
        let is_above =
            |order: &ApplyOrder| self.path_and_ancestors(path).any(|it| it == order.root);
        if let Some(at) = self.apply_orders.iter().position(is_above) {
            self.apply_orders[at].skipped.insert(path);
        }
    }

    /// Returns whether the apply is starting a step again that it has skipped before.
    pub(super) fn repeats_skipped_step(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        child.history.trial == Trial::Next
            && !child.history.trial_by_operator
            && self.apply_orders.iter().any(|order| order.skipped.contains(&child.path))
    }

    /// Returns whether the apply starts this child in its next round.
    pub(super) fn is_left_to_next_round(&self, child_index: ChildIndex) -> bool {
        self.member_at(self.child[child_index].path).is_some_and(|member| member.is_behind)
    }

    /// Returns whether the apply leaves this child as it is until its next round.
    pub(crate) fn is_postponed(&self, child_index: ChildIndex) -> bool {
        self.member_at(self.child[child_index].path).is_some_and(|member| member.is_postponed)
    }

    /// Returns what the child at this path and the supervisors above it follow.
    fn spans_before<'a>(
        &'a self,
        order: &'a ApplyOrder,
        path: PathId,
    ) -> impl Iterator<Item = &'a Span> {
        self.path_and_ancestors(path).filter_map(|at| order.earlier.get(&at)).flatten()
    }

    /// Returns whether a running `follower` has to stop before this member of a span starts.
    /// Otherwise the member only postpones its restart.
    fn stops_follower(&self, member: &Member, span: &Span, follower: PathId) -> bool {
        let is_own_worker =
            !member.is_supervisor && self.paths[member.path].parent == span.supervisor;
        match span.relation {
            Relation::Needs => true,
            Relation::Listed => {
                is_own_worker
                    && (member.is_oneshot || self.paths[follower].parent == span.supervisor)
            }
            Relation::Optional => is_own_worker && member.is_oneshot,
        }
    }

    fn is_serving(&self, member: &Member) -> bool {
        self.child_of_member(member)
            .is_some_and(|it| self.child[it].state == ChildStatus::Up { ready: true })
    }

    fn obstacle_of(&self, order: &ApplyOrder, position: usize) -> Option<Obstacle> {
        let member = &order.members[position];
        if self.has_started(member) {
            return None;
        }
        // A round ends between two instances, because the next round would make services wait for
        // an instance that it finds down.
        let is_paused = order.is_next_round_due()
            && order.rolling.contains(&position)
            && self.is_serving(member);
        if member.is_behind || is_paused {
            return Some(Obstacle::NextRound);
        }
        let supervisor = self.paths[member.path].parent;
        if member.is_oneshot && self.awaits_swap(supervisor) {
            return Some(Obstacle::Swap(supervisor));
        }

        // The last member is likely to finish last, so the search seldom has to be repeated.
        let last_in = |span: &Span| {
            let second_try = order.second_tries.range(span.positions.clone()).next_back().copied();
            let start = order.starts.within(span, member.is_oneshot).next_back();
            if member.is_oneshot { start.or(second_try) } else { start }
        };
        let spans = self
            .spans_before(order, member.path)
            .filter(|span| span.relation != Relation::Optional);
        spans.filter_map(last_in).max().map(Obstacle::Member)
    }

    /// Returns whether the apply would hold back a start of this child now.
    pub(super) fn has_obstacle_in_apply(&self, child_index: ChildIndex) -> bool {
        self.find_member(self.child[child_index].path).is_some_and(|(at, position)| {
            self.obstacle_of(&self.apply_orders[at], position).is_some()
        })
    }

    /// Makes a start or a rolling restart of this child wait, if its turn in the apply has not
    /// come. Returns whether it did.
    pub(crate) fn await_turn_in_apply(&mut self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        let Some((at, position)) = self.find_member(child.path) else { return false };
        let order = &self.apply_orders[at];

        // A child that crashes before the apply has reached its supervisor is restarted as usual.
        let is_start_of_apply =
            child.history.trial == Trial::Next || order.members[position].was_queued;
        if !is_start_of_apply || self.has_start_request(child_index) {
            return false;
        }
        let Some(obstacle) = self.obstacle_of(order, position) else { return false };

        self.apply_orders[at].add_waiter(position, obstacle);
        true
    }

    /// Returns the member that the apply lets this child wait for.
    pub(crate) fn awaited_in_apply(&self, child_index: ChildIndex) -> Option<PathId> {
        let path = self.child[child_index].path;
        let (at, position) = self.find_member(path)?;
        let order = &self.apply_orders[at];
        let member = &order.members[position];
        let obstacle = if member.is_postponed { Obstacle::NextRound } else { member.obstacle? };
        let awaited = match obstacle {
            Obstacle::Member(other) => other,
            Obstacle::NextRound => {
                let last_in = |span: &Span| order.awaited.range(span.positions.clone()).next_back();
                *self.spans_before(order, path).find_map(last_in).or(order.awaited.last())?
            }
            Obstacle::Swap(_) => return None,
        };
        Some(order.members[awaited].path).filter(|&it| self.paths.contains(it))
    }

    /// Returns the child that a row waits for only because of the order. Until a swap, the old plan
    /// may order the two the other way round, and rows must not wait for each other.
    pub(crate) fn awaited_in_row(&self, child_index: ChildIndex) -> Option<PathId> {
        let awaited =
            self.awaited_in_apply(child_index).or_else(|| self.awaited_attempt(child_index))?;
        (!self.awaits_swap(self.node_of(child_index).path)).then_some(awaited)
    }

    /// Updates the remaining work for a child whose state has just been set.
    pub(crate) fn note_state_for_apply(&mut self, child_index: ChildIndex) {
        let child = &self.child[child_index];
        let Some((at, position)) = self.find_member(child.path) else { return };
        let has_started = self.has_started(&self.apply_orders[at].members[position]);

        let order = &mut self.apply_orders[at];
        if !child.state.is_live() {
            order.stops.remove(position);
            order.awaited_stops.remove(&position);
        }
        if has_started {
            order.members[position].obstacle = None;
            order.delayed.remove(&position);
            if !child.state.is_live() || child.state.is_ready_or_done() {
                order.close(position);
            }
        }
    }

    /// Lets the one-shots that follow this child wait for its second try.
    pub(super) fn note_second_try(&mut self, child_index: ChildIndex) {
        let Some((at, position)) = self.find_member(self.child[child_index].path) else { return };
        let order = &mut self.apply_orders[at];

        order.members[position].replaces = self.child[child_index].generation;
        order.second_tries.insert(position);
        if order.ever_awaited.contains(&order.members[position].path) {
            order.awaited.insert(position);
        }
    }

    /// Returns whether a child is stopping, or waits for its turn to stop.
    fn is_leaving(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        child.mark
            || matches!(child.state, ChildStatus::Stopping { .. })
            || self.is_queued_to_stop(child_index)
    }

    fn has_yet_to_stop(&self, member: &Member) -> bool {
        let Some(child_index) = self.child_of_member(member) else { return false };
        let child = &self.child[child_index];
        let is_due =
            self.is_leaving(child_index) || self.awaits_swap(self.node_of(child_index).path);

        child.state.is_live() && is_due && !self.has_started(member)
    }

    fn must_hold_part(&self, order: &ApplyOrder, supervisor: PathId) -> bool {
        // A new part would cancel the stops that have not begun, and count the restarts again.
        let is_stopping_children =
            self.node_at(supervisor).is_some_and(|it| self.nodes[it].pending_swap().is_some());
        if order.has_previous_round
            && is_stopping_children
            && self.path_and_ancestors(supervisor).any(|at| at == order.root)
        {
            return true;
        }

        // A supervisor that restarts as a whole would otherwise restart its children twice.
        let restarts_whole = |&position: &usize| {
            let member = &order.members[position];
            member.is_postponed
                || order.stops.all.contains(&position) && self.has_yet_to_stop(member)
        };
        if self
            .path_and_ancestors(supervisor)
            .filter_map(|at| order.positions.get(&at))
            .any(restarts_whole)
        {
            return true;
        }

        if !order.parts.contains(&supervisor) {
            return false;
        }
        let spans = self.path_and_ancestors(supervisor).filter_map(|at| order.later.get(&at));
        let mut followers =
            spans.flatten().flat_map(|span| order.stops.all.range(span.positions.clone()));

        followers.any(|&position| self.has_yet_to_stop(&order.members[position]))
    }

    /// Leaves the part of a supervisor in its mailbox while children that follow it have to stop,
    /// or while it finishes the stops of an earlier round. Returns whether it did.
    pub(crate) fn hold_part(&mut self, node_index: NodeIndex) -> bool {
        let node = &self.nodes[node_index];
        if self.apply_orders.is_empty() || !node.mail.iter().any(|msg| matches!(msg, Msg::Apply(_)))
        {
            return false;
        }

        let holder =
            self.apply_orders.iter().position(|order| self.must_hold_part(order, node.path));
        if let Some(at) = holder {
            self.apply_orders[at].held_parts.insert(node.path);
        }
        holder.is_some()
    }

    /// Returns whether the apply of this tree has starts left that only its order holds back.
    pub(super) fn is_delayed_by_order(&self, root: ChildIndex) -> bool {
        self.apply_orders
            .iter()
            .any(|order| order.root == self.child[root].path && order.is_delaying())
    }

    /// Ends the order of a tree, and gives all that has waited another turn.
    fn take_apply_order(&mut self, root: PathId) -> Option<ApplyOrder> {
        let at = self.apply_orders.iter().position(|order| order.root == root)?;
        let order = self.apply_orders.remove(at);

        for &position in order.waiting.values().flatten() {
            self.give_turn(self.child_of_member(&order.members[position]));
        }
        // The row of a service that is up does not show what it waits for.
        for member in order.members.iter().filter(|it| it.is_postponed) {
            if let Some(child_index) = self.child_of_member(member)
                && !self.is_serving(member)
            {
                self.mark_dirty(child_index);
            }
        }
        for &supervisor in &order.held_parts {
            self.wake_at(supervisor);
        }
        Some(order)
    }

    /// Drops the next round, which would otherwise continue the rolling restart that this child has
    /// cancelled.
    pub(super) fn cancel_next_round(&mut self, child_index: ChildIndex) {
        let Some((at, _)) = self.find_member(self.child[child_index].path) else { return };
        if self.apply_orders[at].has_next_round {
            self.take_apply_order(self.apply_orders[at].root);
        }
    }

    fn give_turn(&mut self, child: Option<ChildIndex>) {
        let Some(child_index) = child else { return };
        self.review_start(child_index);
        self.wake(self.child[child_index].node);
    }

    fn wake_at(&mut self, supervisor: PathId) {
        if self.paths.contains(supervisor)
            && let Some(node_index) = self.node_at(supervisor)
        {
            self.wake(node_index);
        }
    }

    /// Lets go ahead whatever has nothing left to wait for. Returns whether a supervisor has work
    /// to do.
    pub(crate) fn advance_apply_orders(&mut self) -> bool {
        for at in (0..self.apply_orders.len()).rev() {
            let root = self.apply_orders[at].root;
            let is_running = self.paths.contains(root)
                && self.node_at(root).is_some_and(|node_index| !self.nodes[node_index].is_ending());
            if !is_running {
                self.take_apply_order(root);
                continue;
            }

            self.release_parts(at);
            self.release_starts(at);
            self.close_stuck_members(at);

            let order = &self.apply_orders[at];
            let is_pending = !order.starts.all.is_empty() || !order.second_tries.is_empty();
            if !is_pending && !order.is_delaying() && !self.has_stops_left(order, &order.stops.all)
            {
                self.take_apply_order(root);
            }
        }
        !self.runnable.is_empty()
    }

    /// Begins the rounds that have nothing left to wait for. Returns whether a supervisor has work
    /// to do.
    pub(crate) fn begin_next_rounds(&mut self) -> bool {
        for at in (0..self.apply_orders.len()).rev() {
            let order = &self.apply_orders[at];
            if order.is_next_round_due()
                && !self.has_stops_left(order, &order.awaited_stops)
                && !self.is_replacing_instance(order)
            {
                self.begin_next_round(order.root);
            }
        }
        !self.runnable.is_empty()
    }

    fn has_stops_left(&self, order: &ApplyOrder, stops: &BTreeSet<usize>) -> bool {
        stops.iter().any(|&position| self.has_yet_to_stop(&order.members[position]))
    }

    /// Returns whether a rolling restart has stopped an instance that is on its way back.
    fn is_replacing_instance(&self, order: &ApplyOrder) -> bool {
        let instances = order.rolling.iter().map(|&position| &order.members[position]);
        let down = instances.filter(|member| !self.is_serving(member)).map(|member| member.path);
        self.find_progress(down.collect(), Attempts::All).is_some()
    }

    fn release_parts(&mut self, at: usize) {
        for supervisor in std::mem::take(&mut self.apply_orders[at].held_parts) {
            if self.paths.contains(supervisor)
                && self.must_hold_part(&self.apply_orders[at], supervisor)
            {
                self.apply_orders[at].held_parts.insert(supervisor);
            } else {
                self.wake_at(supervisor);
            }
        }
    }

    /// Closes a member that nothing brings closer to being ready. Returns whether it did.
    fn close_if_stuck(&mut self, at: usize, position: usize) -> bool {
        let path = self.apply_orders[at].members[position].path;
        let is_stuck = self.find_progress(vec![path], Attempts::All).is_none();
        if is_stuck {
            self.apply_orders[at].close(position);
        }
        is_stuck
    }

    /// Closes the stuck members at the front of each set, so that the sets become empty in the end.
    fn close_stuck_members(&mut self, at: usize) {
        let sets: [fn(&ApplyOrder) -> &BTreeSet<usize>; 4] =
            [|it| &it.starts.all, |it| &it.second_tries, |it| &it.awaited, |it| &it.delayed];
        for set in sets {
            while let Some(&first) = set(&self.apply_orders[at]).first()
                && self.close_if_stuck(at, first)
            {}
        }
    }

    fn release_starts(&mut self, at: usize) {
        let mut obstacles: BTreeSet<Obstacle> =
            self.apply_orders[at].waiting.keys().copied().collect();
        while let Some(obstacle) = obstacles.pop_first() {
            let remains = match obstacle {
                Obstacle::Swap(supervisor) => self.awaits_swap(supervisor),
                // A second try holds back only the one-shots, so its waiters are examined again.
                Obstacle::Member(other) => {
                    self.apply_orders[at].is_open(other)
                        && !self.close_if_stuck(at, other)
                        && !self.apply_orders[at].second_tries.contains(&other)
                }
                Obstacle::NextRound => true,
            };
            if remains {
                continue;
            }

            for position in self.apply_orders[at].waiting.remove(&obstacle).unwrap_or_default() {
                let next = self.obstacle_of(&self.apply_orders[at], position);
                let child = self.child_of_member(&self.apply_orders[at].members[position]);
                self.apply_orders[at].members[position].obstacle = None;
                if let Some(child_index) = child {
                    self.mark_dirty(child_index);
                }

                match next {
                    Some(next) => {
                        self.apply_orders[at].add_waiter(position, next);
                        if next != obstacle {
                            obstacles.insert(next);
                        }
                    }
                    None => self.give_turn(child),
                }
            }
        }
    }

    fn begin_next_round(&mut self, root: PathId) {
        let Some(child_index) = self.paths[root].child else { return };
        let tree = self.trees.iter().find(|tree| tree.root == child_index);
        let token = tree.and_then(|tree| tree.applying.as_ref()).map(|(_, token)| token.clone());
        let token: ApplyToken = token.unwrap_or_default();
        let Some(order) = self.take_apply_order(root) else { return };

        // The rolling restarts stay paused until the new parts continue them.
        for &position in &order.rolling {
            if let Some(instance) = self.child_of_member(&order.members[position]) {
                self.nodes[self.child[instance].node].roll = None;
            }
        }

        self.current_incident = order.incident;
        let next = self.plan_round(child_index, &token, Some(&order));
        if next.is_needed() || !order.starts.all.is_empty() || !order.skipped.is_empty() {
            self.follow_order(next);
        }
        self.post_apply_part(child_index, &token);
    }
}
