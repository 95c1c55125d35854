//! Finds the members of an [`ApplyOrder`], with the same comparison as the apply itself.

use super::{ApplyOrder, Member, Pending, Relation, Span};
use crate::changes::apply::ApplyToken;
use crate::changes::difference::Difference;
use crate::changes::trial::Trial;
use crate::interface::spec::{Order, Strategy};
use crate::records::child::{ChildIndex, ChildStatus, DesiredState};
use crate::records::node::{NodeIndex, Phase};
use crate::records::plan::{ChildSpec, SupervisorSpec, start_order};
use crate::{Engine, Gen, Key, PathId};
use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::ops::Range;

/// Why a child is a member.
#[derive(Clone, Copy, PartialEq)]
enum Work {
    /// Its key has changed.
    Changed,
    /// Its key has changed, and siblings restart with it or name it in `restart_with`.
    WithSiblings,
    /// Its key has changed, and other instances serve while it restarts.
    Rolling,
    /// It restarts with this sibling.
    Along(ChildIndex),
    /// It starts for another reason, or its restart cannot be postponed.
    Due,
    /// An earlier apply has started it, and it is not ready yet.
    UnderWay,
}

struct Search<'a> {
    engine: &'a Engine,
    keys: &'a ApplyToken,
    order: ApplyOrder,
    previous_round: Option<&'a ApplyOrder>,
    /// What the current child and the supervisors above it follow.
    followed: Vec<Span>,
    /// The members that are left to the next round.
    behind: Pending,
    /// The running services among those that have to stop in this round, unless a rolling restart
    /// is what they wait for.
    stranded: Vec<usize>,
    /// The children that must not wait for a later round, because a stranded service follows them
    /// or their round has already begun.
    urgent: &'a HashSet<PathId>,
    /// The instances in a rolling restart that no one-shot waits for so far.
    rolls: BTreeSet<usize>,
    /// The instances in a rolling restart that a one-shot waits for.
    awaited_rolls: BTreeSet<usize>,
    /// The supervisors with an instance that can be busy, which also holds up their later rolling
    /// restarts.
    guarded_supervisors: BTreeSet<PathId>,
    /// Whether a one-shot waits for the rolling restarts of those if they are only listed before
    /// it.
    awaits_guarded_rolls: bool,
    /// Whether a service follows a one-shot that waits for a rolling restart.
    has_service_behind_roll: bool,
}

impl Engine {
    /// Orders the work that brings a running tree to its new plan. It replaces the order of an
    /// earlier apply.
    pub(crate) fn order_apply(&mut self, root: ChildIndex, keys: &ApplyToken) {
        self.take_apply_order(self.child[root].path);
        let order = self.plan_round(root, keys, None);
        if order.is_needed() {
            self.follow_order(order);
        }
    }

    /// Puts the order of a round into effect.
    pub(super) fn follow_order(&mut self, mut order: ApplyOrder) {
        order
            .ever_awaited
            .extend(order.awaited.iter().map(|&position| order.members[position].path));
        self.apply_orders.push(order);
    }

    /// Finds the members of the first or of the next round, and what each of them waits for.
    pub(super) fn plan_round(
        &self,
        root: ChildIndex,
        keys: &ApplyToken,
        previous_round: Option<&ApplyOrder>,
    ) -> ApplyOrder {
        let earlier = previous_round.into_iter().flat_map(|round| &round.members);
        let mut urgent: HashSet<PathId> =
            earlier.filter(|member| !member.is_behind).map(|member| member.path).collect();
        let mut awaits_guarded_rolls = true;
        loop {
            let search =
                self.find_members(root, keys, previous_round, &urgent, awaits_guarded_rolls);
            // A busy instance can hold up a round for hours, and that service could not start.
            if awaits_guarded_rolls && search.has_service_behind_roll {
                awaits_guarded_rolls = false;
                continue;
            }

            // The next round waits on behalf of every postponed child, which is too long for a
            // service that is down.
            let awaited = search.awaited_by_stranded();
            if awaited.iter().all(|path| urgent.contains(path)) {
                return search.into_order();
            }
            urgent.extend(awaited);
        }
    }

    fn find_members<'a>(
        &'a self,
        root: ChildIndex,
        keys: &'a ApplyToken,
        previous_round: Option<&'a ApplyOrder>,
        urgent: &'a HashSet<PathId>,
        awaits_guarded_rolls: bool,
    ) -> Search<'a> {
        let order = ApplyOrder {
            root: self.child[root].path,
            incident: self.current_incident,
            members: Vec::new(),
            positions: HashMap::new(),
            earlier: HashMap::new(),
            later: HashMap::new(),
            parts: HashSet::new(),
            stops: Pending::default(),
            starts: Pending::default(),
            second_tries: BTreeSet::new(),
            rolling: BTreeSet::new(),
            spared_rolls: BTreeSet::new(),
            awaited: BTreeSet::new(),
            awaited_stops: BTreeSet::new(),
            ever_awaited: previous_round.map(|it| it.ever_awaited.clone()).unwrap_or_default(),
            skipped: previous_round.map(|it| it.skipped.clone()).unwrap_or_default(),
            has_previous_round: previous_round.is_some(),
            has_next_round: false,
            waiting: BTreeMap::new(),
            delayed: BTreeSet::new(),
            held_parts: BTreeSet::new(),
        };
        let mut search = Search {
            engine: self,
            keys,
            order,
            previous_round,
            followed: Vec::new(),
            rolls: BTreeSet::new(),
            guarded_supervisors: BTreeSet::new(),
            behind: Pending::default(),
            stranded: Vec::new(),
            urgent,
            awaited_rolls: BTreeSet::new(),
            awaits_guarded_rolls,
            has_service_behind_roll: false,
        };
        search.add_below(root, &self.child[root].item, false);
        search
    }
}

impl Search<'_> {
    fn into_order(mut self) -> ApplyOrder {
        self.order.awaited_stops = self.stops_before_next_round();
        // A postponed service must not wait for a rolling restart, so a later round does that.
        if self.order.awaited.is_empty() {
            self.order.awaited = self.awaited_rolls;
        }
        self.order
    }

    /// Returns the stops that can delay a start of the next round, or a start that it follows.
    fn stops_before_next_round(&self) -> BTreeSet<usize> {
        let (engine, order) = (self.engine, &self.order);
        let supervisor_of = |position: usize| engine.paths[order.members[position].path].parent;
        let followed =
            self.followed_among(&order.starts, self.behind.all.iter().copied().collect());
        let supervisors: HashSet<PathId> = followed
            .union(&self.behind.all)
            .flat_map(|&position| engine.path_and_ancestors(supervisor_of(position)))
            .collect();

        // A supervisor waits for the stops of its own children, and of the members that need it.
        let is_own = |&position: &usize| supervisors.contains(&supervisor_of(position));
        let mut stops: BTreeSet<usize> = order.stops.all.iter().copied().filter(is_own).collect();
        for span in supervisors.iter().filter_map(|path| order.later.get(path)).flatten() {
            stops.extend(order.stops.all.range(span.positions.clone()));
        }
        stops
    }

    /// Returns the members of the next round that a stranded service follows, and that should
    /// therefore start in this round.
    fn awaited_by_stranded(&self) -> Vec<PathId> {
        let members = &self.order.members;
        let awaited = self.followed_among(&self.behind, self.stranded.clone());

        // A one-shot keeps its turn if a service behind it can keep running only then.
        let is_left_running = |&it: &usize| members[it].is_postponed && !members[it].is_oneshot;
        let running = self.behind.all.iter().copied().filter(is_left_running).collect();
        let kept = self.followed_among(&self.behind, running);

        let urgent = awaited.iter().filter(|&it| !members[*it].is_oneshot || !kept.contains(it));
        urgent.map(|&it| members[it].path).collect()
    }

    /// Returns the `candidates` that one of the `open` members follows, directly or through other
    /// candidates.
    fn followed_among(&self, candidates: &Pending, mut open: Vec<usize>) -> BTreeSet<usize> {
        let mut unvisited = candidates.clone();
        let mut followed = BTreeSet::new();
        while let Some(position) = open.pop() {
            let member = &self.order.members[position];
            for span in self.engine.spans_before(&self.order, member.path) {
                let earlier: Vec<usize> = unvisited.within(span, member.is_oneshot).collect();
                for other in earlier {
                    unvisited.remove(other);
                    open.push(other);
                    followed.insert(other);
                }
            }
        }
        followed
    }

    /// Adds the members below a supervisor that keeps running. Returns whether any of them
    /// is behind a rolling restart, as `is_behind` says of the supervisor.
    fn add_below(&mut self, supervisor: ChildIndex, item: &ChildSpec, is_behind: bool) -> bool {
        let engine = self.engine;
        let (Some(node_index), Some(new)) = (engine.child[supervisor].sub, item.supervisor())
        else {
            return false;
        };
        if !matches!(engine.nodes[node_index].phase, Phase::Starting | Phase::Running) {
            return false;
        }

        let difference = engine.difference(node_index, new, self.keys);
        let work = self.work_of(node_index, new, &difference);
        for &child_index in &difference.removed {
            self.add_removed(child_index);
        }
        if !new.is_pool() {
            return self.add_children(node_index, new, &work, &difference.removed, is_behind);
        }

        let mut has_any_behind = false;
        let is_left_over =
            |it: &ChildIndex| !work.contains_key(it) && self.is_left_over(engine.child[*it].path);
        let left_over: Vec<ChildIndex> = engine.children(node_index).filter(is_left_over).collect();
        for child_index in left_over.into_iter().chain(difference.changed) {
            let reason = work.get(&child_index).copied();
            let Some(reason) = reason.or_else(|| self.other_work_of(child_index, &new.items[0]))
            else {
                continue;
            };
            let old = &engine.nodes[node_index].sup.items[0];
            let key = engine.wanted_instance_key(child_index, old, &new.items[0], self.keys);
            let path = engine.child[child_index].path;
            has_any_behind |= self.add(path, &new.items[0], key, reason, is_behind);
        }
        has_any_behind
    }

    /// Returns the children that the part of this supervisor restarts.
    fn work_of(
        &self,
        node_index: NodeIndex,
        new: &SupervisorSpec,
        difference: &Difference,
    ) -> HashMap<ChildIndex, Work> {
        let engine = self.engine;
        let serves = |it: &ChildIndex| engine.child[*it].state == ChildStatus::Up { ready: true };
        let rolling: Vec<ChildIndex> =
            if new.is_pool() && engine.children(node_index).filter(serves).count() > 1 {
                difference.changed.iter().copied().filter(serves).collect()
            } else {
                engine.children_to_roll(node_index, new, &difference.changed)
            };

        let earlier =
            engine.nodes[node_index].pending_swap().into_iter().flat_map(|swap| &swap.to_start);
        let mut work: HashMap<ChildIndex, Work> = earlier.map(|&it| (it, Work::Due)).collect();
        work.extend(difference.along.iter().map(|&(it, with)| (it, Work::Along(with))));

        // If these were postponed, their siblings could stop after what those siblings need.
        let causes: HashSet<ChildIndex> = difference.along.iter().map(|&(_, with)| with).collect();
        let followed: HashSet<&str> =
            new.items.iter().flat_map(|it| it.restart_with()).map(|id| &**id).collect();
        for &child_index in &difference.changed {
            let has_siblings = causes.contains(&child_index)
                || followed.contains(&*engine.child[child_index].item.id);
            work.insert(child_index, if has_siblings { Work::WithSiblings } else { Work::Changed });
        }

        // A service that can be busy is known to be idle only now, so its stop must not be
        // postponed.
        let alone = difference.changed.iter().map(|&it| (it, it));
        let guarded =
            difference.along.iter().copied().chain(alone).filter(|&(it, _)| self.is_guarded(it));
        work.extend(guarded.map(|(_, changed)| (changed, Work::Due)));

        // A step that has already run is not a member, but it restarts these siblings in this round.
        let with_step =
            engine.restarted_by_early_steps(node_index, new, self.keys, &difference.changed);
        work.extend(with_step.into_iter().map(|it| (it, Work::Due)));

        work.extend(rolling.into_iter().map(|it| (it, Work::Rolling)));
        work
    }

    /// Returns whether the embedder guards this child, or a service below it, because it can be
    /// busy.
    fn is_guarded(&self, child_index: ChildIndex) -> bool {
        let child = &self.engine.child[child_index];
        let mut below =
            child.sub.into_iter().flat_map(|node_index| self.engine.children(node_index));
        self.engine.roll_guards.contains(&child.generation) || below.any(|it| self.is_guarded(it))
    }

    /// Adds the members in and below the planned children of a supervisor, each after those that it
    /// follows.
    fn add_children(
        &mut self,
        node_index: NodeIndex,
        new: &SupervisorSpec,
        work: &HashMap<ChildIndex, Work>,
        removed: &[ChildIndex],
        is_behind: bool,
    ) -> bool {
        let engine = self.engine;
        let node = &engine.nodes[node_index];
        let removed: HashSet<&ChildIndex> = removed.iter().collect();
        let known: LazyCell<HashMap<&str, &ChildSpec>, _> =
            LazyCell::new(|| node.sup.items.iter().map(|it| (&*it.id, &**it)).collect());

        let is_listed = new.order == Order::Listed;
        let listed =
            if new.strategy == Strategy::OneForOne { Relation::Listed } else { Relation::Needs };
        let span = |positions, relation| Span { positions, supervisor: node.path, relation };
        let sequence =
            if is_listed { (0..new.items.len()).collect() } else { start_order(&new.items) };
        let first = self.order.members.len();
        let mut has_any_behind = false;
        // For each child so far: its path, its members, and whether it is behind a rolling restart.
        let mut added: HashMap<&str, (PathId, Range<usize>, bool)> =
            HashMap::with_capacity(new.items.len());

        for item in sequence.into_iter().map(|at| &new.items[at]) {
            let Some(path) = engine.paths.below(node.path, &item.id) else { continue };
            let begin = self.order.members.len();
            let mut earlier = Vec::new();
            let mut needed = Vec::new();
            let mut is_behind = is_behind;
            if is_listed {
                earlier.push(span(first..begin, listed));
                is_behind |= has_any_behind;
            } else {
                for (ids, relation) in
                    [(&*item.after, Relation::Needs), (item.optional_after(), Relation::Optional)]
                {
                    for (other, positions, is_other_behind) in
                        ids.iter().filter_map(|id| added.get(&**id))
                    {
                        earlier.push(span(positions.clone(), relation));
                        is_behind |= is_other_behind;
                        if relation == Relation::Needs {
                            needed.push(*other);
                        }
                    }
                }
            }
            earlier.retain(|span| !span.positions.is_empty());

            let depth = self.followed.len();
            self.followed.extend(earlier.iter().cloned());
            let child = engine.child_by_id(node_index, &item.id).filter(|it| !removed.contains(it));
            let reason = match child {
                Some(it) => work.get(&it).copied().or_else(|| self.other_work_of(it, item)),
                None => {
                    let old = known.get(&*item.id);
                    let stays_dropped =
                        old.is_some_and(|old| engine.stays_dropped(node_index, old, item));
                    (!stays_dropped && !engine.paths.is_held(path)).then_some(Work::Due)
                }
            };
            let has_behind = match (reason, child) {
                (Some(reason), _) => self.add(path, item, item.key, reason, is_behind),
                (None, Some(child_index)) => self.add_below(child_index, item, is_behind),
                (None, None) => false,
            };
            self.followed.truncate(depth);

            let own = begin..self.order.members.len();
            if !own.is_empty() {
                for other in needed {
                    self.order
                        .later
                        .entry(other)
                        .or_default()
                        .push(span(own.clone(), Relation::Needs));
                }
                if !earlier.is_empty() {
                    self.order.earlier.insert(path, earlier);
                }
            }
            has_any_behind |= has_behind;
            added.insert(&item.id, (path, own, is_behind || has_behind));
        }

        if is_listed && listed == Relation::Needs {
            let end = self.order.members.len();
            for item in new.items.iter().filter(|item| item.supervisor().is_some()) {
                if let Some((path, own, _)) = added.get(&*item.id) {
                    self.order.later.insert(*path, vec![span(own.end..end, Relation::Needs)]);
                }
            }
        }
        has_any_behind
    }

    /// Returns whether the previous round has ended before its start at this path was ready or had
    /// failed. The trials do not show all such starts: a supervisor that restarts as a whole
    /// has none.
    fn is_left_over(&self, path: PathId) -> bool {
        self.previous_round.is_some_and(|round| {
            round.positions.get(&path).is_some_and(|it| round.starts.all.contains(it))
        })
    }

    /// Returns whether the supervisor of a child is already going to start it. A new daemon
    /// restores such starts, but not the swap that would have put them on trial.
    fn is_queued(&self, child_index: ChildIndex) -> bool {
        let child = &self.engine.child[child_index];
        child.state == ChildStatus::Waiting
            || self.engine.is_leaving(child_index) && child.desired == DesiredState::Up
    }

    /// Returns why a child that the comparison does not restart is a member.
    fn other_work_of(&self, child_index: ChildIndex, item: &ChildSpec) -> Option<Work> {
        let child = &self.engine.child[child_index];
        let is_unfinished = self.engine.is_unfinished(child.path) || self.is_left_over(child.path);
        match child.state {
            _ if self.is_queued(child_index) => Some(Work::Due),
            ChildStatus::Starting | ChildStatus::Up { ready: false } if is_unfinished => {
                Some(Work::UnderWay)
            }
            _ => self.engine.gains_autostart(child_index, item).then_some(Work::Due),
        }
    }

    fn add_removed(&mut self, child_index: ChildIndex) {
        let child = &self.engine.child[child_index];
        if !child.state.is_live() {
            return;
        }

        self.order.parts.insert(self.engine.node_of(child_index).path);
        self.order.stops.insert(self.order.members.len(), false);
        self.order.positions.insert(child.path, self.order.members.len());
        self.order.members.push(Member {
            path: child.path,
            key: None,
            replaces: child.generation,
            is_oneshot: false,
            is_supervisor: child.is_supervisor(),
            was_queued: false,
            is_behind: false,
            is_postponed: false,
            obstacle: None,
        });
    }

    /// Adds a child that the apply starts. Returns whether it is behind a rolling restart.
    fn add(
        &mut self,
        path: PathId,
        item: &ChildSpec,
        key: Key,
        work: Work,
        is_behind: bool,
    ) -> bool {
        let engine = self.engine;
        let history = engine.history_of(path);
        let is_job = item.worker().is_some_and(|worker| worker.job);
        if is_job || history.trial == Trial::AlreadyRun {
            return false;
        }

        let position = self.order.members.len();
        let child = engine.paths[path].child.map(|child_index| &engine.child[child_index]);
        let state = child.map_or(ChildStatus::Down, |child| child.state);
        let is_oneshot = match item.worker() {
            Some(worker) => worker.oneshot,
            None => item.starts_a_oneshot() && engine.has_new_oneshot(path, None, item),
        };
        let is_under_way = work == Work::UnderWay;
        let is_behind_roll = !is_under_way && (is_oneshot && self.await_rolls() || is_behind);
        self.has_service_behind_roll |=
            is_behind_roll && item.worker().is_none_or(|worker| !worker.oneshot);

        let can_stay = state.is_ready_or_done() && self.can_stay(path, key, work, is_oneshot);
        let can_wait = match work {
            Work::Changed | Work::WithSiblings => can_stay,
            // A one-shot that has yet to run keeps the services behind it running.
            Work::Due => is_oneshot && !state.is_live() && !self.must_stop(path, false),
            // The other relations hold back an instance that serves, and need no round for that.
            Work::Rolling => {
                can_stay && self.followed.iter().any(|span| span.relation == Relation::Optional)
            }
            Work::Along(_) | Work::UnderWay => false,
        };
        let is_urgent = self.urgent.contains(&path);
        let is_behind = is_behind_roll
            || !is_under_way && self.follows(&self.behind, is_oneshot)
            || can_wait && !is_urgent && self.await_starts(path, is_oneshot);
        let is_postponed = is_behind && can_stay;
        let was_queued = engine.paths[path].child.is_some_and(|it| self.is_queued(it));

        let order = &mut self.order;
        if state.is_live() && !is_under_way && !is_postponed && work != Work::Rolling {
            order.stops.insert(position, is_oneshot);
            if is_behind && !is_behind_roll {
                self.stranded.push(position);
            }
        }
        if is_behind {
            order.has_next_round = true;
            self.behind.insert(position, is_oneshot);
        } else if work != Work::Rolling {
            order.starts.insert(position, is_oneshot);
        } else if !order.ever_awaited.contains(&path) {
            let is_guarded = child.is_some_and(|it| engine.roll_guards.contains(&it.generation));
            if is_guarded {
                self.guarded_supervisors.insert(engine.paths[path].parent);
            }
            let is_spared = !self.awaits_guarded_rolls
                && self.guarded_supervisors.contains(&engine.paths[path].parent);
            let rolls = if is_spared { &mut order.spared_rolls } else { &mut self.rolls };
            rolls.insert(position);
        }
        if work == Work::Rolling {
            order.rolling.insert(position);
        }
        if !is_postponed {
            order.parts.insert(engine.paths[path].parent);
        }

        if state == ChildStatus::Waiting && child.is_some_and(|it| it.is_held_back()) {
            order.delayed.insert(position);
        }
        // A start that is under way counts as the start that the apply makes.
        let replaces =
            if is_under_way { Gen(history.generation.0 - 1) } else { history.generation };
        order.positions.insert(path, position);
        order.members.push(Member {
            path,
            key: Some(key),
            replaces,
            is_oneshot,
            is_supervisor: item.supervisor().is_some(),
            was_queued,
            is_behind,
            is_postponed,
            obstacle: None,
        });
        is_behind_roll
    }

    /// Returns whether the current child follows one of these members.
    fn follows(&self, members: &Pending, is_oneshot: bool) -> bool {
        self.followed.iter().any(|span| members.within(span, is_oneshot).next().is_some())
    }

    /// Makes the round last until the starts that postpone the current child are ready or have
    /// failed. Returns whether there are any.
    fn await_starts(&mut self, path: PathId, is_oneshot: bool) -> bool {
        let order = &mut self.order;
        let mut has_any = false;
        for span in self.followed.iter().filter(|span| span.relation != Relation::Needs) {
            for position in order.starts.within(span, is_oneshot) {
                let member = &order.members[position];
                if !self.engine.stops_follower(member, span, path)
                    && !order.ever_awaited.contains(&member.path)
                {
                    order.awaited.insert(position);
                    has_any = true;
                }
            }
        }
        has_any
    }

    /// Notes the rolling restarts that the current one-shot waits for. Returns whether it follows
    /// any that a one-shot waits for.
    fn await_rolls(&mut self) -> bool {
        for span in &self.followed {
            let spared =
                (span.relation != Relation::Listed).then_some(&mut self.order.spared_rolls);
            for rolls in spared.into_iter().chain([&mut self.rolls]) {
                while let Some(&position) = rolls.range(span.positions.clone()).next() {
                    rolls.remove(&position);
                    self.awaited_rolls.insert(position);
                }
            }
        }
        self.followed
            .iter()
            .any(|span| self.awaited_rolls.range(span.positions.clone()).next().is_some())
    }

    /// Returns whether the current child has to stop for a member that stops or starts in this
    /// round.
    fn must_stop(&self, path: PathId, is_oneshot: bool) -> bool {
        let order = &self.order;
        self.followed.iter().any(|span| {
            let mut members =
                order.stops.within(span, is_oneshot).chain(order.starts.within(span, is_oneshot));
            members.any(|position| self.engine.stops_follower(&order.members[position], span, path))
        })
    }

    /// Returns whether the current child can be left as it is until the next round.
    fn can_stay(&self, path: PathId, key: Key, work: Work, is_oneshot: bool) -> bool {
        let engine = self.engine;
        let Some(child_index) = engine.paths[path].child else { return false };
        // The next round recognizes a change only by the key.
        let has_old_key = engine.child[child_index].key != key;
        let can_restart_later = has_old_key
            && engine.node_of(child_index).sup.strategy != Strategy::OneForAll
            && !self.is_queued(child_index);
        // A one-shot that has finished has nothing to stop, and stays with the services behind it.
        let is_strict = is_oneshot && engine.child[child_index].state.is_live();

        match work {
            Work::Rolling => has_old_key,
            Work::Changed => can_restart_later && !self.must_stop(path, is_strict),
            Work::WithSiblings => {
                can_restart_later
                    && !self.follows(&self.order.stops, is_strict)
                    && !self.follows(&self.order.starts, is_strict)
            }
            Work::Along(with) => {
                let cause = self.order.positions.get(&engine.child[with].path);
                cause.is_some_and(|&position| self.order.members[position].is_postponed)
            }
            Work::Due | Work::UnderWay => false,
        }
    }
}
