//! Gives a service one more try if it fails after an apply has started it beside unfinished stops.
//! An old process anywhere in the tree may have held its port.
//!
//! Nothing is saved. A new engine finds a pending retry, and carries it out at once.

use super::trial::Trial;
use crate::interface::fact::{ByApply, What};
use crate::ordering::listed::Op;
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::NodeIndex;
use crate::{Engine, Gen};

/// The stops of the latest apply of one tree, and the services that wait for their end.
#[derive(Clone, Debug, Default)]
pub(crate) struct SecondTries {
    /// The last generation before the apply.
    began: Gen,
    /// The last generation that was started before one of its stops had finished.
    overlapped: Gen,
    /// The supervisors that may still be stopping children for it.
    supervisors: Vec<NodeIndex>,
    failed: Vec<(ChildIndex, Gen)>,
}

impl SecondTries {
    pub(super) fn begin_apply(&mut self, last_generation: Gen) {
        self.began = last_generation;
    }
}

impl Engine {
    fn tree_index(&self, node_index: NodeIndex) -> Option<usize> {
        let root = self.tree_root(node_index);
        self.trees.iter().position(|tree| tree.root == root)
    }

    pub(super) fn note_pending_swap(&mut self, node_index: NodeIndex) {
        if let Some(at) = self.tree_index(node_index) {
            self.trees[at].second_tries.supervisors.push(node_index);
        }
    }

    /// Notes that a child has stopped, in case an apply has been waiting for that.
    pub(crate) fn note_stop_for_apply(&mut self, node_index: NodeIndex) {
        if self.nodes[node_index].pending_swap().is_some()
            && let Some(at) = self.tree_index(node_index)
        {
            self.trees[at].second_tries.overlapped = self.last_generation();
            self.schedule_early_starts(node_index);
        }
    }

    /// Returns whether the failure of this child is not final, because its start has overlapped a
    /// stop.
    pub(super) fn has_second_try(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        let is_eligible = self.is_on_trial(child_index)
            && !child.history.trial_by_operator
            && !matches!(child.state, ChildStatus::Up { .. })
            && child.worker().is_some_and(|worker| !worker.oneshot)
            && self.node_of(child_index).sup.contains_failures;

        is_eligible
            && self.tree_index(child.node).is_some_and(|at| {
                let tries = &self.trees[at].second_tries;
                child.generation > tries.began
                    && (child.generation <= tries.overlapped || !tries.supervisors.is_empty())
            })
    }

    /// Keeps the retry of a failed child pending until the stops have finished.
    pub(super) fn await_second_try(&mut self, child_index: ChildIndex) {
        self.cancel_timer(child_index);
        self.set_state(child_index, ChildStatus::Pending { until: None });
        self.record_fact(child_index, What::ByApply { what: ByApply::Restarted });

        if let Some(at) = self.tree_index(self.child[child_index].node) {
            self.trees[at]
                .second_tries
                .failed
                .push((child_index, self.child[child_index].generation));
        }
        self.note_second_try(child_index);
    }

    /// Returns whether this child has failed, and gets its second try when the stops have finished.
    pub(crate) fn awaits_second_try(&self, child_index: ChildIndex) -> bool {
        let failure = (child_index, self.child[child_index].generation);
        self.trees.iter().any(|tree| tree.second_tries.failed.contains(&failure))
    }

    /// Starts the second tries in the trees whose stops have finished. Returns whether there are
    /// any.
    pub(crate) fn begin_second_tries(&mut self) -> bool {
        for at in 0..self.trees.len() {
            let tries = &mut self.trees[at].second_tries;
            while tries.supervisors.pop_if(|it| self.nodes[*it].pending_swap().is_none()).is_some()
            {
            }
            if !tries.supervisors.is_empty() {
                continue;
            }

            for (child_index, generation) in std::mem::take(&mut tries.failed) {
                if self.is_current(child_index, generation)
                    && self.child[child_index].state.is_pending()
                {
                    self.begin_second_try(at, child_index);
                }
            }
        }
        !self.runnable.is_empty()
    }

    fn begin_second_try(&mut self, tree: usize, child_index: ChildIndex) {
        let node_index = self.child[child_index].node;
        self.current_incident = self.child[child_index].incident;
        self.queue_trial(child_index);
        if self.nodes[node_index].by_dependencies()
            || !self.is_restarted_alone(node_index)
            || self.is_held(child_index)
        {
            return self.restart_group(node_index, child_index, false);
        }

        // The service may have failed for lack of an earlier sibling, so it takes its turn in the
        // list.
        let upwards = self.children(node_index).rev().skip_while(|&it| it != child_index);
        let start = upwards
            .filter(|&it| self.is_on_its_way_up(it) && self.child[it].history.trial != Trial::None)
            .collect();
        let token = self.trees[tree].applying.as_ref().map(|(_, token)| token.clone());
        self.begin_operation(
            node_index,
            Op { start, token, incident: self.current_incident, ..Op::default() },
        );
    }
}
