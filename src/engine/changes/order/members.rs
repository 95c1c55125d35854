//! Finds the members of an [`ApplyOrder`], with the same comparison as the apply itself.

use super::{ApplyOrder, Member, Pending, Span};
use crate::changes::apply::ApplyToken;
use crate::changes::difference::Difference;
use crate::changes::trial::Trial;
use crate::interface::spec::{Order, Strategy};
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::{NodeIndex, Phase};
use crate::records::plan::{ChildSpec, SupervisorSpec, start_order};
use crate::{Engine, Gen, Key, PathId};
use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};

/// Why a child is a member.
#[derive(Clone, Copy, PartialEq)]
enum Work {
    /// Its key has changed.
    Changed,
    /// Its key has changed, and other instances serve while it restarts.
    Rolling,
    /// It restarts with this sibling.
    Along(ChildIndex),
    /// It starts for another reason, or its restart cannot be postponed.
    Due,
    /// An earlier apply has started it, and it is not ready yet.
    UnderWay,
}

/// What a one-shot waits for, although it is only listed before that one-shot.
#[derive(Clone, Copy)]
struct LooseWaits {
    /// The starts of the services of other supervisors.
    starts: bool,
    /// The rolling restarts of instances that can be busy, and those that are queued behind them.
    guarded_rolls: bool,
}

struct Search<'a> {
    engine: &'a Engine,
    keys: &'a ApplyToken,
    order: ApplyOrder,
    previous_round: Option<&'a ApplyOrder>,
    /// What the current child and the supervisors above it follow.
    followed: Vec<Span>,
    /// The instances in a rolling restart that no one-shot waits for so far.
    rolls: BTreeSet<usize>,
    /// Like `rolls`, for the instances that only a declared order waits for.
    guarded_rolls: BTreeSet<usize>,
    /// The supervisors with an instance that can be busy, which also holds up their later rolling restarts.
    guarded_supervisors: BTreeSet<PathId>,
    loose_waits: LooseWaits,
    /// Whether a service is left to the next round.
    has_service_behind: bool,
}

impl Engine {
    /// Orders the work that brings a running tree to its new plan. It replaces the order of an earlier apply.
    pub(crate) fn order_apply(&mut self, root: ChildIndex, keys: &ApplyToken) {
        self.take_apply_order(self.child[root].path);
        self.order_round(root, keys, None);
    }

    pub(super) fn order_round(
        &mut self,
        root: ChildIndex,
        keys: &ApplyToken,
        previous_round: Option<&ApplyOrder>,
    ) {
        let search = |guarded_rolls: bool| {
            let find =
                |starts| self.find_members(root, keys, previous_round, LooseWaits { starts, guarded_rolls });
            let found = find(true);
            // Waiting for unrelated services is worth another round only if that keeps a service running.
            let keeps_service = found.order.members.iter().any(|it| it.is_postponed && !it.is_oneshot);
            if found.order.has_next_round && !keeps_service { find(false) } else { found }
        };
        // A busy instance can hold up a round for hours, during which no service of the next round could start.
        let found = search(true);
        let order = if found.has_service_behind { search(false).order } else { found.order };

        // A single supervisor orders its children by itself, unless a rolling restart or an earlier order delays them.
        let has_left_over = previous_round.is_some_and(|it| !it.starts.all.is_empty());
        if order.parts.len() > 1 || order.is_delaying() || has_left_over {
            self.apply_orders.push(order);
        }
    }

    fn find_members<'a>(
        &'a self,
        root: ChildIndex,
        keys: &'a ApplyToken,
        previous_round: Option<&'a ApplyOrder>,
        loose_waits: LooseWaits,
    ) -> Search<'a> {
        let order = ApplyOrder {
            root: self.child[root].path,
            incident: self.current_incident,
            members: Vec::new(),
            positions: HashMap::new(),
            earlier: HashMap::new(),
            later: HashMap::new(),
            parts: HashMap::new(),
            stops: Pending::default(),
            starts: Pending::default(),
            second_tries: BTreeSet::new(),
            awaited: BTreeSet::new(),
            ever_awaited: previous_round.map(|it| it.ever_awaited.clone()).unwrap_or_default(),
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
            guarded_rolls: BTreeSet::new(),
            guarded_supervisors: BTreeSet::new(),
            loose_waits,
            has_service_behind: false,
        };
        search.add_below(root, &self.child[root].item, false);
        search
    }
}

impl Search<'_> {
    /// Adds the members below a supervisor that keeps running. Returns whether any is left to the next round.
    fn add_below(&mut self, supervisor: ChildIndex, item: &ChildSpec, is_behind: bool) -> bool {
        let engine = self.engine;
        let (Some(node_index), Some(new)) = (engine.child[supervisor].sub, item.supervisor()) else {
            return false;
        };
        if !matches!(engine.nodes[node_index].phase, Phase::Starting | Phase::Running) {
            return false;
        }

        let difference = engine.difference(node_index, new, self.keys);
        let work = self.work_of(node_index, new, &difference);
        difference.removed.iter().for_each(|&child_index| self.add_removed(child_index));
        if !new.is_pool() {
            return self.add_children(node_index, new, &work, &difference.removed, is_behind);
        }

        let mut has_any_behind = false;
        let is_left_over =
            |it: &ChildIndex| !work.contains_key(it) && self.is_left_over(engine.child[*it].path);
        let left_over: Vec<ChildIndex> = engine.children(node_index).filter(is_left_over).collect();
        for child_index in left_over.into_iter().chain(difference.changed) {
            let reason = work.get(&child_index).copied();
            let Some(reason) = reason.or_else(|| self.other_work_of(child_index, &new.items[0])) else {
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

        let earlier = engine.nodes[node_index].pending_swap().into_iter().flat_map(|swap| &swap.to_start);
        let mut work: HashMap<ChildIndex, Work> = earlier.map(|&it| (it, Work::Due)).collect();
        work.extend(difference.along.iter().map(|&(it, with)| (it, Work::Along(with))));
        work.extend(difference.changed.iter().map(|&it| (it, Work::Changed)));

        // A service that can be busy is known to be idle only now, so its stop must not be postponed.
        let alone = difference.changed.iter().map(|&it| (it, it));
        let guarded = difference.along.iter().copied().chain(alone).filter(|&(it, _)| self.is_guarded(it));
        work.extend(guarded.map(|(_, changed)| (changed, Work::Due)));

        work.extend(rolling.into_iter().map(|it| (it, Work::Rolling)));
        work
    }

    /// Returns whether the embedder guards this child, or a service below it, because it can be busy.
    fn is_guarded(&self, child_index: ChildIndex) -> bool {
        let child = &self.engine.child[child_index];
        let mut below = child.sub.into_iter().flat_map(|node_index| self.engine.children(node_index));
        self.engine.roll_guards.contains(&child.generation) || below.any(|it| self.is_guarded(it))
    }

    /// Adds the members in and below the planned children of a supervisor, each after those that it follows.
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
        let known: HashMap<&str, &ChildSpec> = node.sup.items.iter().map(|it| (&*it.id, &**it)).collect();

        let is_listed = new.order == Order::Listed;
        let is_loose = is_listed && new.strategy == Strategy::OneForOne;
        let sequence = if is_listed { (0..new.items.len()).collect() } else { start_order(&new.items) };
        let first = self.order.members.len();
        let mut has_any_behind = false;
        // For each child so far: its path, its members, and whether what follows it is left to the next round.
        let mut added: HashMap<&str, (PathId, Span, bool)> = HashMap::new();

        for item in sequence.into_iter().map(|at| &new.items[at]) {
            let Some(path) = engine.paths.below(node.path, &item.id) else { continue };
            let begin = self.order.members.len();
            let named: Vec<_> = item.predecessors().filter_map(|id| added.get(id)).cloned().collect();
            let (mut earlier, is_behind) = if is_listed {
                (vec![Span { positions: first..begin, is_loose }], is_behind || has_any_behind)
            } else {
                let spans = named.iter().map(|(_, span, _)| span.clone());
                (spans.collect(), is_behind || named.iter().any(|&(.., is_behind)| is_behind))
            };

            let depth = self.followed.len();
            self.followed.extend(earlier.iter().filter(|span| !span.positions.is_empty()).cloned());
            // The spans of `optional_after` come last.
            earlier.truncate(if is_listed { 1 } else { item.after.len() });
            earlier.retain(|span| !span.positions.is_empty());

            let child = engine.child_by_id(node_index, &item.id).filter(|it| !removed.contains(it));
            let reason = match child {
                Some(it) => work.get(&it).copied().or_else(|| self.other_work_of(it, item)),
                None => {
                    let old = known.get(&*item.id);
                    let stays_dropped = old.is_some_and(|old| engine.stays_dropped(node_index, old, item));
                    (!stays_dropped && !engine.paths.is_held(path)).then_some(Work::Due)
                }
            };
            let has_behind = match (reason, child) {
                (Some(reason), _) => self.add(path, item, item.key, reason, is_behind),
                (None, Some(child_index)) => self.add_below(child_index, item, is_behind),
                (None, None) => false,
            };
            self.followed.truncate(depth);

            let own = Span { positions: begin..self.order.members.len(), is_loose };
            if !own.positions.is_empty() {
                for (other, ..) in named.iter().filter(|_| !is_listed) {
                    self.order.later.entry(*other).or_default().push(own.clone());
                }
                self.order.earlier.extend((!earlier.is_empty()).then_some((path, earlier)));
            }
            has_any_behind |= has_behind;
            added.insert(&item.id, (path, own, is_behind || has_behind));
        }

        let end = self.order.members.len();
        for item in new.items.iter().filter(|item| is_listed && item.supervisor().is_some()) {
            if let Some((path, own, _)) = added.get(&*item.id) {
                self.order.later.insert(*path, vec![Span { positions: own.positions.end..end, is_loose }]);
            }
        }
        has_any_behind
    }

    /// Returns whether the previous round has ended before its start at this path was ready or had failed. The
    /// trials do not show all such starts: a supervisor that restarts as a whole has none.
    fn is_left_over(&self, path: PathId) -> bool {
        self.previous_round
            .is_some_and(|round| round.positions.get(&path).is_some_and(|it| round.starts.all.contains(it)))
    }

    /// Returns why a child that the comparison does not restart is a member.
    fn other_work_of(&self, child_index: ChildIndex, item: &ChildSpec) -> Option<Work> {
        let child = &self.engine.child[child_index];
        let is_unfinished = self.engine.is_unfinished(child.path) || self.is_left_over(child.path);
        match child.state {
            ChildStatus::Waiting if is_unfinished || !child.was_ready || child.wanted_key != item.key => {
                Some(Work::Due)
            }
            ChildStatus::Starting | ChildStatus::Up { ready: false } if is_unfinished => Some(Work::UnderWay),
            _ => self.engine.gains_autostart(child_index, item).then_some(Work::Due),
        }
    }

    fn add_removed(&mut self, child_index: ChildIndex) {
        let child = &self.engine.child[child_index];
        if !child.state.is_live() {
            return;
        }

        self.order.parts.entry(self.engine.node_of(child_index).path).or_default();
        self.order.stops.insert(self.order.members.len(), false);
        self.order.positions.insert(child.path, self.order.members.len());
        self.order.members.push(Member {
            path: child.path,
            key: None,
            replaces: child.generation,
            is_oneshot: false,
            was_waiting: false,
            is_behind: false,
            is_postponed: false,
            obstacle: None,
        });
    }

    /// Adds a child that the apply starts. Returns whether it is left to the next round.
    fn add(&mut self, path: PathId, item: &ChildSpec, key: Key, work: Work, is_behind: bool) -> bool {
        let engine = self.engine;
        let history = engine.history_of(path);
        let is_job = item.worker().is_some_and(|worker| worker.job);
        if is_job || history.trial == Trial::AlreadyRun {
            return false;
        }

        let position = self.order.members.len();
        let child = engine.paths[path].child.map(|child_index| &engine.child[child_index]);
        let state = child.map_or(ChildStatus::Down, |child| child.state);
        let is_oneshot = item.worker().map_or_else(|| item.starts_a_oneshot(), |worker| worker.oneshot);
        let is_under_way = work == Work::UnderWay;
        if self.loose_waits.starts && is_oneshot && !is_under_way && !is_behind {
            self.await_unrelated_starts(engine.paths[path].parent);
        }
        let is_behind = !is_under_way && (is_oneshot && self.await_rolls() || is_behind);

        let is_postponed =
            is_behind && state.is_ready_or_done() && self.can_stay(path, key, work, is_oneshot);
        self.has_service_behind |= is_behind && item.worker().is_none_or(|worker| !worker.oneshot);

        let order = &mut self.order;
        if state.is_live() && !is_under_way && !is_postponed && work != Work::Rolling {
            order.stops.insert(position, is_oneshot);
        }
        if is_behind {
            order.has_next_round = true;
        } else if work != Work::Rolling {
            order.starts.insert(position, is_oneshot);
        } else if !order.ever_awaited.contains(&path) {
            let is_guarded = child.is_some_and(|it| engine.roll_guards.contains(&it.generation));
            if is_guarded {
                self.guarded_supervisors.insert(engine.paths[path].parent);
            }
            let is_spared = !self.loose_waits.guarded_rolls
                && self.guarded_supervisors.contains(&engine.paths[path].parent);
            let rolls = if is_spared { &mut self.guarded_rolls } else { &mut self.rolls };
            rolls.insert(position);
        }
        if !is_postponed {
            *order.parts.entry(engine.paths[path].parent).or_default() |= is_oneshot && !is_behind;
        }

        let was_waiting = state == ChildStatus::Waiting;
        order.delayed.extend((was_waiting && child.is_some_and(|it| it.is_held_back())).then_some(position));
        order.positions.insert(path, position);
        order.members.push(Member {
            path,
            key: Some(key),
            replaces: Gen(history.generation.0 - u64::from(is_under_way)),
            is_oneshot,
            was_waiting,
            is_behind,
            is_postponed,
            obstacle: None,
        });
        is_behind
    }

    /// Makes the round last until the services that are only listed before the current one-shot are ready or have
    /// failed. Its own `supervisor` orders its siblings.
    fn await_unrelated_starts(&mut self, supervisor: PathId) {
        let order = &mut self.order;
        if order.parts.keys().all(|&it| it == supervisor) {
            return;
        }

        for span in self.followed.iter().filter(|span| span.is_loose) {
            for &position in order.starts.all.range(span.positions.clone()) {
                let member = &order.members[position];
                let is_unrelated = !member.is_oneshot && self.engine.paths[member.path].parent != supervisor;
                if is_unrelated && order.ever_awaited.insert(member.path) {
                    order.awaited.insert(position);
                }
            }
        }
    }

    /// Makes the round last until the rolling restarts that the current child follows are over. Returns whether
    /// the round waits for any member that the child follows.
    fn await_rolls(&mut self) -> bool {
        let order = &mut self.order;
        for span in &self.followed {
            let guarded = (!span.is_loose).then_some(&mut self.guarded_rolls);
            for rolls in guarded.into_iter().chain([&mut self.rolls]) {
                while let Some(&position) = rolls.range(span.positions.clone()).next() {
                    rolls.remove(&position);
                    order.awaited.insert(position);
                    order.ever_awaited.insert(order.members[position].path);
                }
            }
        }
        self.followed.iter().any(|span| order.awaited.range(span.positions.clone()).next().is_some())
    }

    /// Returns whether the current child can be left as it is until the next round.
    fn can_stay(&self, path: PathId, key: Key, work: Work, is_oneshot: bool) -> bool {
        let engine = self.engine;
        let Some(child_index) = engine.paths[path].child else { return false };
        // The next round recognizes a change only by the key.
        let has_old_key = engine.child[child_index].key != key;
        // It must stop before whatever it follows stops or starts in this round, such as a migration. A one-shot
        // that has finished has nothing to stop, and stays with the services behind it.
        let is_strict = is_oneshot && engine.child[child_index].state.is_live();
        let follows = |pending: &Pending| {
            self.followed.iter().any(|span| pending.within(span, is_strict).next().is_some())
        };
        let must_stop = follows(&self.order.stops) || follows(&self.order.starts);

        match work {
            Work::Rolling => has_old_key,
            Work::Changed => {
                has_old_key && !must_stop && engine.node_of(child_index).sup.strategy != Strategy::OneForAll
            }
            Work::Along(with) => {
                let cause = self.order.positions.get(&engine.child[with].path);
                cause.is_some_and(|&position| self.order.members[position].is_postponed)
            }
            Work::Due | Work::UnderWay => false,
        }
    }
}
