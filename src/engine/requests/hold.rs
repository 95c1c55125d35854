//! The operator commands `hold`, `release`, `stop` and `start`.
//!
//! A command is recorded on its path at once, even if the supervisor above is busy or down. Its
//! consequences are queued as a message in that supervisor's mailbox.
//!
//! A child is *held* if `hold` or `stop` was applied to its path or to a path above it. For a held
//! child:
//!
//! * A running process is left alone.
//! * An exit is recorded, and nothing follows from it.
//! * Group restarts neither stop nor start it, and a new incarnation of its supervisor does not
//!   start it.
//! * While it runs, group restarts also pass over the supervisors above it, and an operator cannot
//!   restart those. A supervisor that was passed over because of a crash or a manual restart is
//!   restarted after the release.
//! * It still stops when a supervisor above it is stopped or gives up, and an operator can start
//!   and stop it.

use crate::interface::effect::ErrorKind;
use crate::interface::event::{Exit, Gen, PathId, ReqId, Verb};
use crate::interface::fact::{Fact, What};
use crate::interface::time::Time;
use crate::interface::view::Hold;
use crate::records::child::{ChildIndex, ChildStatus};
use crate::records::node::{FOREST_NODE, Msg, NodeIndex, Request, SharedReply};
use crate::records::paths::FOREST;
use crate::records::timers::Alarm;
use crate::{Effect, Engine, Reply};

impl Engine {
    /// Records an operator command on its path, and queues it for the supervisor if more has to be
    /// done.
    pub(crate) fn handle_operator_request(&mut self, request: Request) {
        let Request { id, to, .. } = request;
        match request.verb {
            Verb::Hold { until } => {
                self.hold(to, until);
                self.reply(id, Reply::Ok);
                return;
            }
            Verb::Release => {
                self.release(to);
                self.reply(id, Reply::Ok);
                return;
            }
            Verb::Abandon => {
                let reply = self.abandon(to);
                self.reply(id, reply);
                return;
            }
            Verb::Start => {
                self.paths.stick(to, |sticky| sticky.stopped = false);
                self.start_below(id, to);
                if self.node_at(self.paths[to].parent).is_none() {
                    self.paths.stick(to, |sticky| sticky.parked = None);
                }
            }
            Verb::Stop { .. } => {
                self.paths.stick(to, |sticky| sticky.stopped = true);
                self.record_path_fact(to, What::StoppedByHand);
            }
            _ => {}
        }

        let Some(node_index) = self.node_at(self.paths[to].parent) else {
            let stop = matches!(request.verb, Verb::Stop { .. });
            self.reply(id, if stop { Reply::Ok } else { Reply::Error(ErrorKind::Noproc) });
            return;
        };

        if matches!(request.verb, Verb::Stop { .. })
            && let Some(child_index) = self.paths[to].child
            && self.child[child_index].node == node_index
            && self.stop_bypasses_mailbox(node_index, child_index)
        {
            if let Some(reply) = self.terminate(node_index, id, child_index) {
                self.reply(id, reply);
            }
            return;
        }

        self.post(node_index, Msg::Request(Box::new(request)));
    }

    /// Starts the stopped and parked children below `path`, because starting a supervisor means
    /// starting everything in it.
    fn start_below(&mut self, id: ReqId, path: PathId) {
        let mut down = Vec::new();
        self.collect_kept_down(path, &mut down);

        let mut requests = Vec::new();
        for to in down {
            if self.spec_at(to).is_some_and(|item| item.worker().is_some_and(|worker| worker.job)) {
                self.resume_job(to);
                continue;
            }
            match self
                .node_at(self.paths[to].parent)
                .filter(|&node_index| !self.nodes[node_index].is_ending())
            {
                Some(node_index) => requests.push((node_index, to)),
                None => {
                    self.paths.stick(to, |sticky| sticky.parked = None);
                    self.record_path_fact(to, What::StartedByHand);
                }
            }
            self.paths.stick(to, |sticky| sticky.stopped = false);
        }

        if !requests.is_empty() {
            self.shared_replies.insert(id, SharedReply { left: requests.len() + 1, error: None });
        }
        for (node_index, to) in requests {
            let request =
                Request { id, to, verb: Verb::Start, incident: self.current_incident, instance: 0 };
            self.post(node_index, Msg::Request(Box::new(request)));
        }
    }

    /// Lets the next incarnation of the supervisor at `path` start its parked descendants, because
    /// an operator's restart usually follows a repair. What an operator has stopped or held
    /// stays down.
    pub(crate) fn retry_parked_below(&mut self, path: PathId) {
        for below in self.paths.all_below(path) {
            if self.paths[below].is_held_itself() {
                continue;
            }
            if self.paths[below].parked().is_some() {
                self.paths.stick(below, |sticky| sticky.parked = None);
                self.record_path_fact(below, What::StartedByHand);
            }
            self.retry_parked_below(below);
        }
    }

    /// Collects the children below `path` that are stopped, parked or failed, in the order of the
    /// plan.
    fn collect_kept_down(&self, path: PathId, into: &mut Vec<PathId>) {
        for below in self.paths.all_below(path) {
            if self.paths[below].is_stopped()
                && (self.spec_at(below).is_some_and(|item| item.is_manual())
                    || self.has_saved_stop(below))
            {
                continue;
            }
            if self.paths[below].is_stopped()
                || self.paths[below].parked().is_some()
                || self.has_failed(below)
            {
                into.push(below);
            }
            self.collect_kept_down(below, into);
        }
    }

    fn hold(&mut self, path: PathId, until: Option<Time>) {
        self.paths.stick(path, |sticky| sticky.hold = Some(Hold { until }));
        if let Some(until) = until {
            self.timers.set(until, Alarm::Release(path));
        }
        self.record_path_fact(path, What::Held { until });
    }

    /// Ends the hold on a path, by request or on expiry. Notifies the supervisor above the path and
    /// all supervisors at or below it.
    pub(crate) fn release(&mut self, path: PathId) {
        if self.paths[path].sticky.as_ref().is_none_or(|sticky| sticky.hold.is_none()) {
            return;
        }
        self.paths.stick(path, |sticky| sticky.hold = None);
        self.record_path_fact(path, What::Released);
        if let Some(node_index) = self.node_at(self.paths[path].parent) {
            self.post(node_index, Msg::Release);
        }
        if let Some(node_index) = self.node_at(path)
            && path != FOREST
        {
            self.release_below(node_index);
        }
        let mut above = self.paths[path].parent;
        while above != FOREST {
            if let Some(child_index) =
                self.paths[above].child.filter(|&it| self.was_passed_over(it))
            {
                self.post(self.child[child_index].node, Msg::Release);
            }
            above = self.paths[above].parent;
        }
    }

    /// Returns whether an operator has held or stopped this path or one above it.
    pub fn is_path_held(&self, id: PathId) -> bool {
        self.paths.is_held(id)
    }

    /// Returns whether the restart of a sibling leaves this child as it is.
    pub(crate) fn sits_out(&self, child_index: ChildIndex) -> bool {
        self.is_held(child_index)
            || self.child[child_index].state == ChildStatus::Parked
            || self.shelters_held(child_index)
    }

    /// Returns whether a held service is running below this supervisor, so that restarting it would
    /// defeat the hold.
    pub(crate) fn shelters_held(&self, child_index: ChildIndex) -> bool {
        let runs = |it: ChildIndex| {
            matches!(self.child[it].state, ChildStatus::Starting | ChildStatus::Up { .. })
        };
        let Some(node_index) = self.child[child_index].sub else { return false };
        if !self.paths.has_holds() {
            return false;
        }
        let is_held = |it: ChildIndex| {
            self.paths[self.child[it].path]
                .sticky
                .as_ref()
                .is_some_and(|sticky| sticky.hold.is_some())
        };
        runs(child_index)
            && !self.nodes[node_index].is_ending()
            && self
                .children(node_index)
                .any(|it| runs(it) && (is_held(it) || self.shelters_held(it)))
    }

    pub(crate) fn was_passed_over(&self, child_index: ChildIndex) -> bool {
        let child = &self.child[child_index];
        matches!(child.state, ChildStatus::Up { .. })
            && child.extensions.as_ref().is_some_and(|it| it.passed_over == child.generation)
    }

    /// Restarts a supervisor that a group restart has passed over, if no hold protects it any more.
    pub(crate) fn catch_up_on_restart(&mut self, node_index: NodeIndex) {
        let is_due = |&it: &ChildIndex| self.was_passed_over(it) && !self.sits_out(it);
        for child_index in self.children(node_index).filter(is_due).collect::<Vec<_>>() {
            self.child[child_index].extensions().passed_over = Gen(0);
            self.mark_dirty(child_index);
            self.restart_group(node_index, child_index, true);
        }
    }

    fn release_below(&mut self, node_index: NodeIndex) {
        self.post(node_index, Msg::Release);
        for sub in self
            .children(node_index)
            .filter_map(|child_index| self.child[child_index].sub)
            .collect::<Vec<NodeIndex>>()
        {
            self.release_below(sub);
        }
    }

    /// Stops waiting for a process that cannot be killed, and treats it as exited.
    fn abandon(&mut self, path: PathId) -> Reply {
        match self.paths[path].child {
            Some(child_index)
                if matches!(self.child[child_index].state, ChildStatus::Stopping { .. })
                    && self.child[child_index].sub.is_none() =>
            {
                self.handle_exit(child_index, Exit::Unknown, None);
                Reply::Ok
            }
            Some(child_index) if self.child[child_index].state.is_live() => {
                Reply::Error(ErrorKind::Running)
            }
            _ => Reply::Error(ErrorKind::NotFound),
        }
    }

    /// Emits a [`Fact`] about a path, whether or not a child exists there.
    pub(crate) fn record_path_fact(&mut self, path: PathId, what: What) {
        let generation = self.history_of(path).generation;
        self.emit(Effect::Fact(Fact { incident: self.current_incident, path, generation, what }));
    }

    /// Returns the child record of the root of the tree that contains this supervisor.
    pub(crate) fn tree_root(&self, node_index: NodeIndex) -> ChildIndex {
        let mut at = node_index;
        loop {
            match self.nodes[at].child {
                Some(child_index) if self.child[child_index].node == FOREST_NODE => {
                    return child_index;
                }
                Some(child_index) => at = self.child[child_index].node,
                None => return crate::records::child::NO_CHILD,
            }
        }
    }
}
