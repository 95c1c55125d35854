//! Compares the running tree with a new plan. An apply and its preview use the same comparison.

use super::apply::{ApplyPart, ApplyToken};
use super::trial::Trial;
use crate::Engine;
use crate::interface::effect::ErrorKind;
use crate::interface::event::{Apply, Gen, Key, PathId};
use crate::interface::spec::{self, Restart, Strategy, groups_with_followers};
use crate::interface::view::State;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState, Stop};
use crate::records::forest;
use crate::records::node::{NodeIndex, Phase};
use crate::records::plan::{ChildSpec, SupervisorSpec};
use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::sync::Arc;

/// How the children of one supervisor differ from a new plan.
#[derive(Debug, Default)]
pub(crate) struct Difference {
    /// Children that are no longer in the plan.
    pub removed: Vec<ChildIndex>,
    /// Children that must restart because their configuration has changed.
    pub changed: Vec<ChildIndex>,
    /// Pairs of a child that restarts with a changed sibling, and that sibling.
    pub along: Vec<(ChildIndex, ChildIndex)>,
}

/// What an apply would do to one path.
#[derive(Clone, Debug, PartialEq)]
pub struct Prospect {
    /// The full path.
    pub path: String,
    /// What would happen to the path.
    pub what: Outlook,
    /// The generation that is running now, or 0 if there is none.
    pub generation: Gen,
    /// For a worker, the key that it runs.
    pub key: Option<Key>,
    /// The child restarts as part of a rolling restart, while the other instances of its pool keep
    /// running.
    pub in_turn: bool,
}

/// The effect of an apply on one path.
#[derive(Clone, Debug, PartialEq)]
pub enum Outlook {
    /// The child is left alone, although its next start may use a new configuration.
    Stays,
    /// The child restarts. Contains the path of the sibling that causes this, or `None` if the
    /// child itself has changed.
    Restarts(Option<String>),
    /// The child starts.
    Starts,
    /// The child stops and is removed.
    Stops,
}

impl Engine {
    /// Compares the children of a running supervisor with its new plan.
    pub(crate) fn difference(
        &self,
        node_index: NodeIndex,
        new: &SupervisorSpec,
        keys: &ApplyToken,
    ) -> Difference {
        self.compare(node_index, new, keys, &|_| false)
    }

    /// Like [`Engine::difference`], without the changes that are left to the [next
    /// round](super::order).
    pub(super) fn difference_in_round(
        &self,
        node_index: NodeIndex,
        part: &ApplyPart,
    ) -> Difference {
        let (new, keys) = (&part.sup, &part.token);
        let mut difference = self.compare(node_index, new, keys, &|it| self.is_postponed(it));

        // A step that has already run waits for the round of a postponed sibling that restarts it.
        // Its saved trial then still skips it if a new daemon or another apply takes over.
        if difference.changed.iter().any(|&it| self.has_already_run(it)) {
            let later = self.compare(node_index, new, keys, &|it| !self.is_postponed(it));
            let restarted_later: HashSet<ChildIndex> =
                later.along.into_iter().map(|(it, _)| it).collect();
            difference
                .changed
                .retain(|it| !(self.has_already_run(*it) && restarted_later.contains(it)));
        }
        difference
    }

    /// Returns those of the `changed` children that restart with a step that has already run.
    pub(super) fn restarted_by_early_steps(
        &self,
        node_index: NodeIndex,
        new: &SupervisorSpec,
        keys: &ApplyToken,
        changed: &[ChildIndex],
    ) -> Vec<ChildIndex> {
        if !changed.iter().any(|&it| self.has_already_run(it)) {
            return Vec::new();
        }

        let along = self.compare(node_index, new, keys, &|it| !self.has_already_run(it)).along;
        let restarted: HashSet<ChildIndex> = along.into_iter().map(|(it, _)| it).collect();
        changed.iter().copied().filter(|it| restarted.contains(it)).collect()
    }

    fn has_already_run(&self, child_index: ChildIndex) -> bool {
        self.child[child_index].history.trial == Trial::AlreadyRun
    }

    fn compare(
        &self,
        node_index: NodeIndex,
        new: &SupervisorSpec,
        keys: &ApplyToken,
        is_left_out: &dyn Fn(ChildIndex) -> bool,
    ) -> Difference {
        let old = &self.nodes[node_index].sup;
        let mut difference = Difference::default();
        let alike =
            |a: &ChildSpec, b: &ChildSpec| a.supervisor().is_some() == b.supervisor().is_some();

        if old.is_pool() || new.is_pool() {
            let templates = old.items.first().zip(new.items.first());
            let same = old.is_pool()
                && new.is_pool()
                && templates.is_some_and(|(a, b)| a.id == b.id && alike(a, b));
            for child_index in self.children(node_index) {
                if !same {
                    difference.removed.push(child_index);
                } else if self.wanted_instance_key(child_index, &old.items[0], &new.items[0], keys)
                    != self.child[child_index].key
                    && self.restarts_on_key_change(child_index, new.items[0].restart)
                    && !is_left_out(child_index)
                {
                    difference.changed.push(child_index);
                }
            }
            return difference;
        }

        let before: LazyCell<HashSet<&str>, _> =
            LazyCell::new(|| old.items.iter().map(|item| &*item.id).collect());
        let after: HashMap<&str, (usize, &ChildSpec)> =
            new.items.iter().enumerate().map(|(i, item)| (&*item.id, (i, &**item))).collect();
        let mut stay: Vec<(usize, ChildIndex)> = Vec::new();
        let mut changed: Vec<(usize, ChildIndex)> = Vec::new();
        for child_index in self.children(node_index) {
            let item = &self.child[child_index].item;
            match after.get(&*item.id) {
                Some(&(i, planned)) if alike(item, planned) => {
                    stay.push((i, child_index));
                    if self.needs_new_start(child_index, planned)
                        && self.restarts_on_key_change(child_index, planned.restart)
                        && !is_left_out(child_index)
                    {
                        changed.push((i, child_index));
                    }
                }
                None if !before.contains(&*item.id) => stay.push((usize::MAX, child_index)),
                _ => difference.removed.push(child_index),
            }
        }

        stay.sort_by_key(|&(i, _)| i);
        changed.sort_by_key(|&(i, _)| i);
        difference.changed = changed.into_iter().map(|(_, child_index)| child_index).collect();
        difference.along = self.restarted_siblings(new, &after, &stay, &difference.changed);
        difference
    }

    /// Returns whether `child_index` differs from `planned` in a way that cannot be changed in
    /// place.
    pub(crate) fn needs_new_start(&self, child_index: ChildIndex, planned: &ChildSpec) -> bool {
        let (Some(old), Some(new)) = (self.child[child_index].worker(), planned.worker()) else {
            return self.is_unparked_by(child_index, planned);
        };
        let unready = matches!(
            self.child[child_index].state,
            ChildStatus::Starting | ChildStatus::Up { ready: false }
        );
        if old.job || new.job {
            // A changed job is neither interrupted nor run. Its next run uses the new plan.
            return old.job != new.job;
        }
        self.child[child_index].key != planned.key
            || old.oneshot != new.oneshot
            || unready && old.ready.probe != new.ready.probe
    }

    /// Returns whether `child_index` is a parked supervisor and the new plan changes what runs
    /// below it.
    pub(crate) fn is_unparked_by(&self, child_index: ChildIndex, planned: &ChildSpec) -> bool {
        fn differs(old: &ChildSpec, new: &ChildSpec) -> bool {
            match (old.supervisor(), new.supervisor()) {
                (None, None) => old.key != new.key,
                (Some(old), Some(new)) => {
                    old.items.len() != new.items.len()
                        || old
                            .items
                            .iter()
                            .zip(&new.items)
                            .any(|(a, b)| a.id != b.id || differs(a, b))
                }
                _ => true,
            }
        }
        self.child[child_index].state == ChildStatus::Parked
            && differs(&self.child[child_index].item, planned)
    }

    /// Returns whether `child_index` is parked, and gets another try because `planned` changes it.
    pub(crate) fn is_retried_by(&self, child_index: ChildIndex, planned: &ChildSpec) -> bool {
        self.child[child_index].state == ChildStatus::Parked
            && !self.is_held(child_index)
            && self.needs_new_start(child_index, planned)
    }

    /// Returns whether a planned child that its supervisor has dropped stays away. A changed
    /// one-shot runs again, and so does a changed child that had failed.
    pub(crate) fn stays_dropped(
        &self,
        node_index: NodeIndex,
        old: &ChildSpec,
        new: &ChildSpec,
    ) -> bool {
        let row = || {
            self.paths.below(self.nodes[node_index].path, &new.id).and_then(|place| self.row(place))
        };
        let has_failed = || row().is_some_and(|row| row.state == State::Parked);
        match (old.worker(), new.worker()) {
            (None, None) => true,
            (Some(_), Some(worker)) => old.key == new.key || !(worker.oneshot || has_failed()),
            _ => false,
        }
    }

    /// Returns whether a changed key restarts the child now, rather than taking effect at its next
    /// start.
    pub(crate) fn restarts_on_key_change(&self, child_index: ChildIndex, restart: Restart) -> bool {
        let child = &self.child[child_index];
        let runs = match child.state {
            ChildStatus::Up { .. }
            | ChildStatus::Starting
            | ChildStatus::Ended { .. }
            | ChildStatus::Pending { .. }
            | ChildStatus::Done => true,
            ChildStatus::Stopping { why: Stop::Declined, .. } => false,
            ChildStatus::Stopping { .. } => child.desired == DesiredState::Up,
            ChildStatus::Down | ChildStatus::Waiting | ChildStatus::Parked => false,
        };
        // The new plan may be the fix for what parked it.
        let has_failed = child.state == ChildStatus::Parked;
        (has_failed || runs && restart != Restart::Temporary) && !self.is_held(child_index)
    }

    /// Returns the siblings that are in the restart groups of the changed children under the new
    /// plan, each with the child that causes its restart.
    fn restarted_siblings(
        &self,
        new: &SupervisorSpec,
        planned: &HashMap<&str, (usize, &ChildSpec)>,
        stay: &[(usize, ChildIndex)],
        changed: &[ChildIndex],
    ) -> Vec<(ChildIndex, ChildIndex)> {
        let mut seen: HashSet<ChildIndex> = changed.iter().copied().collect();
        let mut along = Vec::new();
        let only_followers = new.strategy == Strategy::OneForOne;
        if changed.is_empty()
            || only_followers && new.items.iter().all(|item| item.restart_with().is_empty())
        {
            return along;
        }

        let takes_part = |other: ChildIndex| {
            !self.sits_out(other) && (!only_followers || self.is_in_effect(other))
        };
        let id_of = |child_index: ChildIndex| &*self.child[child_index].item.id;
        let item_of = |other: ChildIndex| {
            planned.get(id_of(other)).map_or(&*self.child[other].item, |(_, item)| item)
        };

        let places: HashMap<&str, usize> =
            stay.iter().enumerate().map(|(at, &(_, other))| (id_of(other), at)).collect();
        let edges = |ids: fn(&ChildSpec) -> &[Box<str>]| -> Vec<Vec<usize>> {
            let named = |other: ChildIndex| {
                ids(item_of(other)).iter().filter_map(|id| places.get(&**id).copied())
            };
            stay.iter().map(|&(_, other)| named(other).collect()).collect()
        };
        let after = edges(|item| &item.after);
        let group = groups_with_followers(new.strategy, new.order, &after, || {
            edges(ChildSpec::restart_with)
        });

        let mut known = vec![false; stay.len()];
        for &child_index in changed {
            // If a child is already in a restart group, its own group adds no further members.
            let Some(&at) = places.get(id_of(child_index)).filter(|&&at| !known[at]) else {
                continue;
            };
            for at in group(at) {
                known[at] = true;
                let other = stay[at].1;
                if takes_part(other) && seen.insert(other) {
                    along.push((other, child_index));
                }
            }
        }
        along
    }
}

impl Engine {
    /// Previews what [`crate::Verb::Apply`] would do to each path, using the same comparison as the
    /// apply itself. Paths that stay or start come first, in the order of the new plan,
    /// followed by the removed ones.
    pub fn foresee(&self, path: &str, apply: &Apply) -> Result<Vec<Prospect>, ErrorKind> {
        let root = self.validate_apply(path, apply)?;
        let item = forest::root_spec(apply.tree.clone());
        let mut prospects = Vec::new();
        let is_revived = self.is_unparked_by(root, &item) && !self.is_held(root);
        let what = if is_revived { Outlook::Starts } else { Outlook::Stays };
        self.preview_child(root, &item, &what, &Arc::new(apply.instances.clone()), &mut prospects);
        Ok(prospects)
    }

    /// Returns what adding this tree would do.
    pub fn foresee_addition(&self, tree: spec::Tree) -> Vec<Prospect> {
        let root = forest::root_spec(tree);
        let path = root.id.to_string();
        let what = Outlook::Starts;
        let mut prospects =
            vec![Prospect { path, what, generation: Gen(0), key: None, in_turn: false }];
        if let Some(sup) = root.supervisor() {
            for item in sup.planned_children() {
                self.preview_new_child(&root.id, item, &mut prospects);
            }
        }
        prospects
    }

    /// Returns what removing this tree would do.
    pub fn foresee_removal(&self, id: &str) -> Vec<Prospect> {
        let mut prospects = Vec::new();
        if let Some(root) = self.paths.find(id).and_then(|place| self.paths[place].child) {
            let item = &self.child[root].item;
            self.preview_child(root, item, &Outlook::Stops, &ApplyToken::default(), &mut prospects);
        }
        prospects
    }

    fn preview_child(
        &self,
        child_index: ChildIndex,
        item: &ChildSpec,
        what: &Outlook,
        keys: &ApplyToken,
        prospects: &mut Vec<Prospect>,
    ) {
        let child = &self.child[child_index];
        let generation = if child.state.is_live() { child.generation } else { Gen(0) };
        let key = child.worker().map(|_| child.key);
        prospects.push(Prospect {
            path: self.paths.spell(child.path),
            what: what.clone(),
            generation,
            key,
            in_turn: false,
        });

        let Some(new) = item.supervisor() else { return };
        match child.sub.filter(|&node_index| self.nodes[node_index].phase != Phase::Opening) {
            Some(node_index) if *what == Outlook::Stays && !self.nodes[node_index].is_ending() => {
                self.preview_supervisor(node_index, new, keys, prospects)
            }
            Some(node_index) if *what == Outlook::Stops => {
                for child_index in self.children(node_index) {
                    self.preview_child(
                        child_index,
                        &self.child[child_index].item.clone(),
                        what,
                        keys,
                        prospects,
                    );
                }
            }
            Some(node_index) => {
                self.preview_restarted_children(node_index, child.path, new, what, prospects)
            }
            None if matches!(what, Outlook::Restarts(_) | Outlook::Starts) => {
                self.preview_new_children(child.path, new, prospects)
            }
            None => {}
        }
    }

    fn preview_supervisor(
        &self,
        node_index: NodeIndex,
        new: &SupervisorSpec,
        keys: &ApplyToken,
        prospects: &mut Vec<Prospect>,
    ) {
        let Difference { removed, changed, along } = self.difference(node_index, new, keys);
        let rolled = self.children_to_roll(node_index, new, &changed);
        let removed: HashSet<ChildIndex> = removed.into_iter().collect();
        let changed: HashSet<ChildIndex> = changed.into_iter().collect();
        let along: HashMap<ChildIndex, ChildIndex> = along.into_iter().collect();
        let above = self.nodes[node_index].path;
        let planned: HashMap<&str, &ChildSpec> =
            new.items.iter().map(|item| (&*item.id, &**item)).collect();
        let released: HashSet<ChildIndex> = new
            .items
            .iter()
            .filter_map(|item| {
                self.child_by_id(node_index, &item.id)
                    .filter(|&child_index| self.gains_autostart(child_index, item))
            })
            .collect();

        let outlook_of = |child_index: ChildIndex| {
            let own = &*self.child[child_index].item;
            let item = planned.get(&*own.id).copied().unwrap_or(own);
            // A temporary child that is stopped with its group comes back only if it has changed.
            let is_dropped = item.restart == Restart::Temporary
                && (item.worker().is_none() || item.key == own.key);
            let runs = !matches!(self.child[child_index].state, ChildStatus::Down);
            let with = along.get(&child_index).map(|&with| self.paths.spell(self.child[with].path));
            match with {
                _ if removed.contains(&child_index) => Outlook::Stops,
                _ if changed.contains(&child_index) => Outlook::Restarts(None),
                Some(_) if is_dropped => Outlook::Stops,
                Some(with) if runs => Outlook::Restarts(Some(with)),
                Some(_) => Outlook::Starts,
                None if released.contains(&child_index) => Outlook::Starts,
                None => Outlook::Stays,
            }
        };

        let was = &self.nodes[node_index].sup;
        let mut listed = HashSet::new();
        for item in new.planned_children() {
            match self.child_by_id(node_index, &item.id) {
                Some(child_index) if removed.contains(&child_index) => {
                    listed.insert(child_index);
                    self.preview_kind_change(child_index, item, prospects);
                }
                Some(child_index) => {
                    listed.insert(child_index);
                    let at = prospects.len();
                    self.preview_child(
                        child_index,
                        item,
                        &outlook_of(child_index),
                        keys,
                        prospects,
                    );
                    prospects[at].in_turn = rolled.contains(&child_index);
                }
                None => {
                    let stays_away = |old: &Arc<ChildSpec>| {
                        old.id == item.id && self.stays_dropped(node_index, old, item)
                    };
                    if was.is_pool() || !was.items.iter().any(stays_away) {
                        self.preview_new_child(&self.paths.spell(above), item, prospects);
                    }
                }
            }
        }

        // The instances of a template take turns too, unless no other instance could serve
        // meanwhile.
        let serves = |child_index: &ChildIndex| {
            let child = &self.child[*child_index];
            child.worker().is_some() && child.state == ChildStatus::Up { ready: true }
        };
        let stays_pool = was.is_pool() && new.is_pool() && removed.is_empty();
        let takes_turns = stays_pool && self.children(node_index).filter(serves).count() > 1;

        for child_index in
            self.children(node_index).filter(|child_index| !listed.contains(child_index))
        {
            let at = prospects.len();
            self.preview_child(
                child_index,
                &self.child[child_index].item.clone(),
                &outlook_of(child_index),
                keys,
                prospects,
            );
            prospects[at].in_turn =
                takes_turns && changed.contains(&child_index) && serves(&child_index);
        }
    }

    /// Previews a worker that becomes a supervisor, or the reverse.
    fn preview_kind_change(
        &self,
        child_index: ChildIndex,
        new: &ChildSpec,
        prospects: &mut Vec<Prospect>,
    ) {
        let first = prospects.len();
        self.preview_child(
            child_index,
            &self.child[child_index].item.clone(),
            &Outlook::Stops,
            &ApplyToken::default(),
            prospects,
        );
        if self.is_held(child_index) {
            return;
        }
        if prospects[first].generation != Gen(0) {
            prospects[first].what = Outlook::Restarts(None);
        } else {
            prospects[first].what = Outlook::Starts;
        }
        if let Some(sup) = new.supervisor() {
            self.preview_new_children(self.child[child_index].path, sup, prospects);
        }
    }

    /// Previews the children of a supervisor that restarts. The planned children come back, and no
    /// others.
    pub(crate) fn preview_restarted_children(
        &self,
        node_index: NodeIndex,
        above: PathId,
        new: &SupervisorSpec,
        why: &Outlook,
        prospects: &mut Vec<Prospect>,
    ) {
        let items: HashMap<&str, &Arc<ChildSpec>> =
            new.planned_children().iter().map(|item| (&*item.id, item)).collect();

        let mut upwards =
            std::iter::successors(self.nodes[node_index].child, |&below| self.node_of(below).child);
        let follows = matches!(why, Outlook::Restarts(Some(_)))
            && (!new.restart_with.is_empty()
                || upwards.any(|it| !self.child[it].item.restart_with().is_empty()));

        let mut there = HashSet::new();
        for child_index in self.children(node_index) {
            let id = &*self.child[child_index].item.id;
            let planned = items.get(id).copied();
            let stays_down = self.is_held(child_index)
                || self.child[child_index].state == ChildStatus::Parked
                || follows && self.has_finished_alone(child_index);
            there.insert(id);
            let what = match planned {
                None => Outlook::Stops,
                Some(item) if *why != Outlook::Stays && self.is_retried_by(child_index, item) => {
                    Outlook::Starts
                }
                Some(_) if stays_down && !self.child[child_index].state.is_live() => Outlook::Stays,
                Some(_) if stays_down => Outlook::Stops,
                Some(_) if self.child[child_index].state.is_live() => why.clone(),
                Some(_) => Outlook::Starts,
            };
            let item = planned.unwrap_or(&self.child[child_index].item).clone();
            self.preview_child(child_index, &item, &what, &ApplyToken::default(), prospects);
        }

        for item in new.planned_children().iter().filter(|item| !there.contains(&*item.id)) {
            self.preview_new_child(&self.paths.spell(above), item, prospects);
        }
    }

    fn preview_new_children(
        &self,
        above: PathId,
        new: &SupervisorSpec,
        prospects: &mut Vec<Prospect>,
    ) {
        for item in new.planned_children() {
            self.preview_new_child(&self.paths.spell(above), item, prospects);
        }
    }

    fn preview_new_child(&self, above: &str, item: &ChildSpec, prospects: &mut Vec<Prospect>) {
        let path = format!("{above}/{}", item.id);
        let mut nearest = &*path;
        while self.paths.find(nearest).is_none()
            && let Some((above, _)) = nearest.rsplit_once('/')
        {
            nearest = above;
        }
        let kept_down = self
            .paths
            .find(nearest)
            .is_some_and(|p| self.paths.is_held(p) || self.paths.is_kept_down(p));
        let is_known = self.paths.find(&path).is_some();
        let kept_down =
            kept_down || !is_known && (item.is_manual() || self.saved_stops.contains(&path));
        let what = if kept_down { Outlook::Stays } else { Outlook::Starts };
        prospects.push(Prospect {
            path: path.clone(),
            what: what.clone(),
            generation: Gen(0),
            key: None,
            in_turn: false,
        });
        if let Some(sup) = item.supervisor()
            && what == Outlook::Starts
        {
            for item in sup.planned_children() {
                self.preview_new_child(&path, item, prospects);
            }
        }
    }
}
