//! Tracks which trees are running, and decides when the daemon exits.

use std::collections::HashMap;

use tokio::sync::oneshot;
use woodward_engine::Input as EngineInput;
use woodward_engine::effect::TreeEnd;
use woodward_engine::view::State;
use woodward_engine::{Exit, PathId, Reason, Verb};
use woodward_host::os::{clock, pacemaker};

use super::{Dispatcher, EFFECTS_PER_TURN};
use crate::{Ends, Who};

/// The running trees, the results of the others, and the state of the daemon's shutdown.
#[derive(Default)]
pub(super) struct Trees {
    pub(super) running: Vec<PathId>,
    pub(super) not_ready: Vec<PathId>,
    /// Whether `READY=1` has been sent to the service manager.
    pub(super) ready_sent: bool,
    /// For each tree, the exit status that represents its last failed start.
    pub(super) failed_start_status: HashMap<String, i32>,
    pub(super) ends: Ends,
    /// The tree that is started again when its current stop has finished.
    pub(super) starts_after_stop: Option<PathId>,
    pub(super) shutdown: ShutdownState,
    pub(super) end: Option<oneshot::Sender<Ends>>,
}

/// How far the daemon's shutdown has progressed.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ShutdownState {
    #[default]
    NotRequested,
    Orderly,
    Killing,
}

impl Dispatcher {
    /// Stops all trees in order, after which the daemon exits.
    pub(super) fn shut_down(&mut self, who: Who) {
        self.requests.requester = Some(who);
        self.trees.shutdown = self.trees.shutdown.max(ShutdownState::Orderly);
        self.publisher.announce_shutdown();
        self.context.os.ending();
        self.abandon_first();
        let deadline = self.persistence.run.as_deref().and_then(pacemaker::stop_deadline);
        for tree in self.trees.running.clone() {
            let tree = self.engine.path(tree);
            if let Some(end) = deadline {
                self.feed_engine(EngineInput::LimitStop { tree: tree.as_str().into(), end });
            }
            self.request(&tree, Verb::StopTree);
        }

        if self.queues.effects.len() > EFFECTS_PER_TURN {
            // The view begins to lag only now. If it counted as old, all its rows would be rebuilt
            // between the first signals and the rest.
            self.last_published = clock::now();
        }
    }

    /// See [`crate::Handle::start_after_stop`].
    pub(super) fn start_after_stop(&mut self, tree: &str) {
        let is_stopping = |&root: &PathId| {
            self.engine.path(root) == tree
                && self.engine.row(root).is_some_and(|row| row.state == State::Stopping)
        };
        self.trees.starts_after_stop = self.trees.running.iter().copied().find(is_stopping);

        let has_stopped = self.trees.running.iter().all(|&root| self.engine.path(root) != tree)
            && self.trees.ends.iter().any(|(ended, how)| ended == tree && *how == TreeEnd::Stopped);
        if has_stopped && self.trees.shutdown == ShutdownState::NotRequested {
            self.request(tree, Verb::Start);
        }
    }

    /// Passes the saved stops to the engine, and shows the saved variables in the rows of the
    /// roots.
    pub(super) fn saved_changed(&mut self) {
        self.feed_engine(EngineInput::SetSavedStops(self.saved.stops()));
        for &tree in &self.trees.running {
            self.publisher.touch(Some(tree));
        }
    }

    /// Gives a tree that gave up because of its essential child that child's exit status. If the
    /// child could not be executed, the status is the one that a shell would return.
    pub(super) fn resolve_exit_status(&mut self, id: PathId, path: &str, how: TreeEnd) -> TreeEnd {
        let refused = self.trees.failed_start_status.remove(path).unwrap_or(1);
        let how = match how {
            TreeEnd::GaveUp => self.engine.blamed_exit(id).map_or(how, TreeEnd::Essential),
            how => how,
        };
        match how {
            TreeEnd::Essential(Exit::Reason(Reason::FailedStart)) => {
                TreeEnd::Essential(Exit::Code(refused))
            }
            how => how,
        }
    }

    /// Returns whether the daemon should exit, which it does when all its trees have terminated. It
    /// keeps running after a manual stop, or if it has failover groups, because those trees can
    /// be started again. A shutdown overrides that.
    pub(super) fn should_exit(&self) -> bool {
        let has_ended_by_itself =
            self.trees.ends.last().is_some_and(|(_, how)| *how != TreeEnd::Stopped);
        let is_final = has_ended_by_itself && !self.has_groups();
        let is_shutting_down = self.trees.shutdown != ShutdownState::NotRequested;
        self.trees.running.is_empty()
            && (is_shutting_down || is_final)
            && self.queues.effects.is_empty()
    }

    pub(super) fn finish_if_done(&mut self) {
        if self.should_exit()
            && let Some(end) = self.trees.end.take()
        {
            let is_daemon = self.tasks.directory().is_none();
            if is_daemon {
                self.context.os.report_finishing();
            }
            self.persistence.state_log.remove();
            self.keep_stops_for_next_run();
            // This fails only if the daemon has stopped waiting.
            let _ = end.send(std::mem::take(&mut self.trees.ends));
        }
    }
}
