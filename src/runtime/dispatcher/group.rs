//! The dispatcher's handling of failover groups. See [`crate::hosts::groups`].

use std::collections::HashMap;
use std::sync::Arc;

use tokio::sync::oneshot;
use woodward_engine::effect::{ErrorKind, TreeEnd};
use woodward_engine::view::State;
use woodward_engine::{Fact, Gen, Input, PathId, Reply, Verb, What};
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::{is_within, leaf};
use woodward_model::plan::ChildPath;

use super::{Dispatcher, ShutdownState};
use crate::Who;
use crate::hosts::groups::GroupEvent;

/// The failover groups that are active on this node, by name.
#[derive(Default)]
pub(super) struct ActiveGroups(HashMap<Arc<str>, ActiveGroup>);

/// One activation of a group, from its start until its tree has terminated.
struct ActiveGroup {
    epoch: u64,
    /// Whether its services are killed instead of being stopped in order.
    killing: bool,
    /// Whether the cluster or the end of the lease is taking the group off this node.
    is_leaving: bool,
    /// The operator who stopped the group.
    stopped_by: Option<Who>,
    /// A description of the last failure of one of its children.
    last_failure: String,
}

impl ActiveGroup {
    fn new(epoch: u64) -> ActiveGroup {
        ActiveGroup {
            epoch,
            killing: false,
            is_leaving: false,
            stopped_by: None,
            last_failure: String::new(),
        }
    }
}

impl ActiveGroups {
    /// Marks the groups that an earlier daemon left running as active.
    pub(super) fn adopted(groups: Vec<(Arc<str>, u64)>) -> ActiveGroups {
        ActiveGroups(
            groups.into_iter().map(|(group, epoch)| (group, ActiveGroup::new(epoch))).collect(),
        )
    }

    pub(super) fn contains(&self, group: &str) -> bool {
        self.0.contains_key(group)
    }
}

impl Dispatcher {
    /// Returns whether a tree is a failover group.
    pub(super) fn is_group(&self, tree: &str) -> bool {
        self.configuration
            .plans
            .load()
            .iter()
            .any(|plan| plan.id() == tree && plan.failover().is_some())
    }

    /// Returns whether a tree is a failover group that is not active on this node.
    pub(super) fn is_inactive_group(&self, tree: &str) -> bool {
        self.is_group(tree) && !self.active.contains(tree)
    }

    pub(super) fn has_groups(&self) -> bool {
        self.configuration.plans.load().iter().any(|plan| plan.failover().is_some())
    }

    /// Returns whether a request to stop this generation must kill it at once.
    pub(super) fn stop_means_kill(&self, generation: Gen) -> bool {
        let of_group = || {
            let live = self.live.get(&generation)?;
            self.active.0.get(ChildPath::new(&live.worker.child.path).tree())
        };
        self.trees.shutdown == ShutdownState::Killing
            || of_group().is_some_and(|group_run| group_run.killing)
    }

    /// Returns whether the failover group that contains `path` is leaving this node.
    pub(super) fn is_group_leaving(&self, path: &str) -> bool {
        self.active.0.get(ChildPath::new(path).tree()).is_some_and(|group_run| group_run.is_leaving)
    }

    pub(super) fn activate_group(&mut self, group: &Arc<str>, epoch: u64) {
        let tree = self.table.trees().into_iter().find(|tree| *tree.id == **group);
        let may_start =
            self.trees.shutdown == ShutdownState::NotRequested && !self.active.contains(group);
        let Some(tree) = tree.filter(|_| may_start) else {
            let words = "the daemon is stopping".to_owned();
            return self.groups.report(
                group,
                epoch,
                GroupEvent::Ended { how: TreeEnd::Stopped, by: None, words },
            );
        };
        if self.groups.take_arrival(group) {
            self.forget_last_stay(group);
        }
        self.active.0.insert(group.clone(), ActiveGroup::new(epoch));
        self.request(group, Verb::AddTree(Box::new(tree)));
    }

    /// Forgets the tree of a group that has been away, with everything that was set on its paths.
    /// Until now it was kept to explain why the group had left.
    fn forget_last_stay(&mut self, group: &str) {
        let Some(root) = self.engine.find(group) else { return };
        self.record_pending_facts();

        let paths = self.engine.rows().into_iter().map(|row| self.engine.path(row.path));
        for path in paths.filter(|path| is_within(path, group)) {
            self.annotations.forget(&path);
        }
        self.feed_engine(Input::ForgetTree(group.into()));
        self.trees.not_ready.retain(|tree| *tree != root);

        // The next turn of the engine reuses the IDs of the paths.
        self.save_everything();
        self.publish();
    }

    pub(super) fn deactivate(&mut self, group: &str, epoch: u64, kill: bool) {
        let Some(group_run) =
            self.active.0.get_mut(group).filter(|group_run| group_run.epoch == epoch)
        else {
            let how = TreeEnd::Stopped;
            let words = String::new();
            return self.groups.report(group, epoch, GroupEvent::Ended { how, by: None, words });
        };
        group_run.killing |= kill;
        group_run.is_leaving = true;
        if kill {
            let of_group = |live: &&super::LiveGeneration| {
                ChildPath::new(&live.worker.child.path).tree() == group
            };
            for live in self.live.values().filter(of_group) {
                live.worker.kill();
            }
        }
        self.request(group, Verb::StopTree);
    }

    /// Stops all active groups at once, because the lease has expired and their processes have been
    /// killed.
    pub(super) fn handle_lease_expiry(&mut self) {
        let active: Vec<(Arc<str>, u64)> = self
            .active
            .0
            .iter()
            .map(|(group, group_run)| (group.clone(), group_run.epoch))
            .collect();
        for (group, epoch) in &active {
            self.deactivate(group, *epoch, true);
        }
    }

    /// Intercepts an operator's start or stop of a group's root, because the cluster must learn of
    /// a stop and decides on a start. Returns the request for the engine, or `None` if it has
    /// been answered here.
    pub(super) fn intercept_group_request(
        &mut self,
        path: &str,
        verb: Verb,
        who: &Who,
        answer: oneshot::Sender<Reply>,
    ) -> Option<(Verb, oneshot::Sender<Reply>)> {
        if !matches!(verb, Verb::Start | Verb::Stop { .. }) || !self.is_group(path) {
            return Some((verb, answer));
        }

        match (&verb, self.active.0.get_mut(path)) {
            (Verb::Stop { .. }, Some(group_run)) => {
                group_run.stopped_by = Some(who.clone());
                let text = format!("stopped by {who}");
                let fact =
                    FactLine::plain(clock::wall(), 0, path, 0, EventKind::StoppedByHand, text);
                self.record.fact(fact.wanted_by(who));
                Some((Verb::StopTree, answer))
            }
            (Verb::Start, None) => {
                self.groups.report(path, 0, GroupEvent::Wanted { by: who.clone() });
                // The client may have disconnected.
                let _ = answer.send(Reply::Ok);
                None
            }
            (Verb::Stop { .. }, None) => {
                // The client may have disconnected.
                let _ = answer.send(Reply::Error(ErrorKind::Noproc));
                None
            }
            _ => Some((verb, answer)),
        }
    }

    /// Reports a fact to the cluster task if it concerns an active group.
    pub(super) fn report_group_fact(&mut self, fact: &Fact, path: &str) {
        let group = ChildPath::new(path).tree();
        let Some(group_run) = self.active.0.get_mut(group) else { return };
        let epoch = group_run.epoch;
        match fact.what {
            What::Ready if group == path => self.groups.report(group, epoch, GroupEvent::Ready),
            What::Restart { .. } => self.groups.report(group, epoch, GroupEvent::Restarted),
            What::Stuck => self.groups.report(group, epoch, GroupEvent::Stuck),
            What::LimitExceeded { .. }
            | What::StartFailed { .. }
            | What::Ended { asked: false, .. } => {
                if let Some(reason) = self.annotations.cause(path)
                    && group != path
                {
                    group_run.last_failure = format!("{}: {reason}", leaf(path));
                }
            }
            _ => {}
        }
    }

    /// Reports that a group's tree has terminated. Returns `false` if the tree is not an active
    /// group.
    pub(super) fn group_ended(&mut self, tree: &str, how: TreeEnd) -> bool {
        let Some(ActiveGroup { epoch, stopped_by: by, last_failure: words, is_leaving, .. }) =
            self.active.0.remove(tree)
        else {
            return false;
        };

        // A failure must not move a group that an operator or the cluster has stopped meanwhile.
        let was_stopped = how == TreeEnd::GaveUp && (is_leaving || by.is_some());
        let how = if was_stopped { TreeEnd::Stopped } else { how };
        self.groups.report(tree, epoch, GroupEvent::Ended { how, by, words });
        true
    }

    /// Reports the adopted groups that are already up, since no new `Ready` fact will come for
    /// them.
    pub(super) fn report_adopted_groups(&mut self) {
        for (group, group_run) in &self.active.0 {
            let root = self.engine.find(group).and_then(|id: PathId| self.engine.row(id));
            if root.is_some_and(|row| row.state == State::Up) {
                self.groups.report(group, group_run.epoch, GroupEvent::Ready);
            }
        }
    }
}
