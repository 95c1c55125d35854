//! Tells a dry run which services an apply will keep waiting, and for what.

use super::{ApplyOrder, Member, Pending, Relation, Span};
use crate::changes::early_starts::has_early_starts;
use crate::changes::trial::Trial;
use crate::interface::spec::Order;
use crate::records::child::ChildStatus;
use crate::{Apply, Engine, PathId};
use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;

/// The search for one service ends when it has found more children than this.
const MAX_AWAITED: usize = 4;

/// What a running service waits for in an apply, apart from its own restart.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct ApplyWaits {
    /// The full path of the service, or of a supervisor that restarts as a whole.
    pub path: String,
    /// The starts that it waits for while it keeps running.
    pub while_running: Awaited,
    /// The starts that it waits for while it is down.
    pub while_down: Awaited,
    /// The further stops that it waits for while it is down.
    pub stops: Awaited,
}

/// The nearest few of the children that a service waits for.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Awaited {
    /// Their full paths, in start order.
    pub paths: Vec<String>,
    /// Whether there are others.
    pub has_more: bool,
}

/// The positions of the members that a search has found, nearest first.
#[derive(Default)]
struct Found(Vec<usize>);

impl Found {
    fn is_full(&self) -> bool {
        self.0.len() > MAX_AWAITED
    }

    /// Returns whether the member was added.
    fn add(&mut self, position: usize) -> bool {
        let is_added = !self.is_full() && !self.0.contains(&position);
        if is_added {
            self.0.push(position);
        }
        is_added
    }
}

struct Preview<'a> {
    engine: &'a Engine,
    order: &'a ApplyOrder,
    /// The members that start, apart from the instances of rolling restarts.
    starts: Pending,
    /// The members of each supervisor itself, apart from those instances.
    siblings: HashMap<PathId, Vec<usize>>,
}

impl Engine {
    /// Returns the running services that an apply would postpone, or keep down for more than their
    /// own restart. `already_run` has the one-shots that the embedder will run before the apply.
    pub fn foresee_waits(
        &self,
        path: &str,
        apply: &Apply,
        already_run: &[String],
    ) -> Vec<ApplyWaits> {
        let Ok(root) = self.validate_apply(path, apply) else { return Vec::new() };
        let mut engine = self.clone();
        engine.expected_trials =
            already_run.iter().map(|it| (it.clone(), Trial::AlreadyRun)).collect();
        engine.replace_root_spec(root, apply.tree.clone());
        let order = engine.plan_round(root, &Arc::new(apply.instances.clone()), None);

        let mut preview = Preview {
            engine: &engine,
            order: &order,
            starts: Pending::default(),
            siblings: HashMap::new(),
        };
        for (position, member) in order.members.iter().enumerate() {
            if !order.rolling.contains(&position) {
                preview
                    .siblings
                    .entry(engine.paths[member.path].parent)
                    .or_default()
                    .push(position);
                if member.key.is_some() {
                    preview.starts.insert(position, member.is_oneshot);
                }
            }
        }
        (0..order.members.len()).filter_map(|position| preview.waits_of(position)).collect()
    }
}

impl Preview<'_> {
    fn waits_of(&self, position: usize) -> Option<ApplyWaits> {
        let member = &self.order.members[position];
        let child = &self.engine.child[self.engine.child_of_member(member)?];
        if member.key.is_none() || child.state != (ChildStatus::Up { ready: true }) {
            return None;
        }

        let is_rolling = self.order.rolling.contains(&position);
        let mut while_running = Found::default();
        let mut while_down = Found::default();
        let mut open = VecDeque::from([position]);
        while let Some(waiter) = open.pop_front() {
            let path = self.order.members[waiter].path;
            for span in self.engine.spans_before(self.order, path) {
                for other in self.starts_before(waiter, span) {
                    let earlier = &self.order.members[other];
                    let restarts_together = earlier.is_behind
                        && !self.order.rolling.contains(&other)
                        && self.engine.stops_follower(earlier, span, path);
                    if is_rolling || member.is_postponed && !restarts_together {
                        while_running.add(other);
                    } else if !while_running.0.contains(&other) && while_down.add(other) {
                        open.push_back(other);
                    }
                }
            }

            for other in self.needed_by_finished_steps(path) {
                if is_rolling || member.is_postponed && !self.order.members[other].is_behind {
                    while_running.add(other);
                } else if !while_running.0.contains(&other) && while_down.add(other) {
                    open.push_back(other);
                }
            }
        }
        while_running.0.retain(|it| !while_down.0.contains(it));

        let stops =
            if is_rolling { Found::default() } else { self.stops_before(position, &while_down) };
        let has_any = [&while_running, &while_down, &stops].iter().any(|found| !found.0.is_empty());
        has_any.then(|| ApplyWaits {
            path: self.engine.path(member.path),
            while_running: self.spell(while_running),
            while_down: self.spell(while_down),
            stops: self.spell(stops),
        })
    }

    /// Returns the last few members of a span whose start the member at `waiter` waits for.
    fn starts_before(&self, waiter: usize, span: &Span) -> Vec<usize> {
        let member = &self.order.members[waiter];
        let most = MAX_AWAITED + 1;
        let mut found: Vec<usize> =
            self.starts.within(span, member.is_oneshot).rev().take(most).collect();

        // A supervisor in listed order starts its own children one at a time.
        if span.relation == Relation::Listed
            && self.engine.paths[member.path].parent == span.supervisor
        {
            let siblings = self.siblings.get(&span.supervisor).map_or(&[][..], Vec::as_slice);
            let earlier =
                siblings[..siblings.partition_point(|&it| it < waiter)].iter().rev().take(most);
            found.extend(earlier.filter(|&&it| {
                self.starts.all.contains(&it)
                    && self.order.members[it].is_behind == member.is_behind
            }));
        }
        if member.is_oneshot && member.is_behind {
            let rolling = self.order.rolling.range(span.positions.clone());
            found.extend(
                rolling.rev().take(most).filter(|it| !self.order.spared_rolls.contains(it)),
            );
        }

        found.sort_unstable_by(|a, b| b.cmp(a));
        found
    }

    /// Returns the members that the child at `path` is `after` through steps that have already run.
    /// Such a step is not a member, but it counts as done only when its own dependencies are ready.
    fn needed_by_finished_steps(&self, path: PathId) -> Vec<usize> {
        let engine = self.engine;
        let supervisor = engine.paths[path].parent;

        let mut found: Vec<usize> = Vec::new();
        let mut steps = HashSet::new();
        let mut open = vec![path];
        while let Some(later) = open.pop() {
            let Some(spec) = engine.spec_at(later) else { continue };
            for earlier in spec.after.iter().filter_map(|id| engine.paths.below(supervisor, id)) {
                if engine.trial(earlier) == Trial::AlreadyRun {
                    if steps.insert(earlier) {
                        open.push(earlier);
                    }
                } else if later != path {
                    found.extend(self.order.positions.get(&earlier));
                }
            }
        }
        found.retain(|position| self.starts.all.contains(position));
        found
    }

    /// Returns the siblings whose stop holds up the start of a member, or one of the `starts`
    /// before it.
    fn stops_before(&self, position: usize, starts: &Found) -> Found {
        let own = &self.order.members[position];
        let mut found = Found::default();
        for &waiter in [&position].into_iter().chain(&starts.0) {
            let member = &self.order.members[waiter];
            let supervisor = self.engine.paths[member.path].parent;
            let item = self.engine.spec_at(supervisor);
            let Some(sup) = item.as_ref().and_then(|it| it.supervisor()) else { continue };
            // In listed order the stops take turns, so a service is up until the later ones are
            // over.
            if sup.order == Order::Listed || self.order.rolling.contains(&waiter) {
                continue;
            }

            let waits_for_all = member.is_oneshot || !has_early_starts(sup);
            for &other in self.siblings.get(&supervisor).into_iter().flatten() {
                let sibling = &self.order.members[other];
                // The removed children come first, and every start waits for them.
                if found.is_full() || sibling.key.is_some() && !waits_for_all {
                    break;
                }
                let is_named = other == position || starts.0.contains(&other);
                if !is_named && self.stops_beside(other, own) && !self.needs(sibling, position) {
                    found.add(other);
                }
            }
        }
        found
    }

    /// Returns whether the member at `position` stops in the same round as `other`.
    fn stops_beside(&self, position: usize, other: &Member) -> bool {
        let member = &self.order.members[position];
        if other.is_postponed {
            member.is_postponed && self.engine.is_serving(member)
        } else {
            self.order.stops.all.contains(&position)
        }
    }

    /// Returns whether a member needs the one at `position`, and so has stopped before it.
    fn needs(&self, member: &Member, position: usize) -> bool {
        let mut spans = self.engine.spans_before(self.order, member.path);
        spans.any(|span| span.relation == Relation::Needs && span.positions.contains(&position))
    }

    fn spell(&self, mut found: Found) -> Awaited {
        let has_more = found.is_full();
        found.0.truncate(MAX_AWAITED);
        found.0.sort_unstable();
        let paths = found.0.iter().map(|&it| self.engine.path(self.order.members[it].path));
        Awaited { paths: paths.collect(), has_more }
    }
}
