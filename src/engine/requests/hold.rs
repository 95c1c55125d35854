//! The operator commands `hold`, `release`, `stop` and `start`.
//!
//! A command is recorded on its path at once, even if the supervisor above is busy or down. Its consequences
//! are queued as a message in that supervisor's mailbox.
//!
//! A child is *held* if `hold` or `stop` was applied to its path or to a path above it. For a held child:
//!
//! * A running process is left alone.
//! * An exit is recorded, and nothing follows from it.
//! * Group restarts neither stop nor start it, and a new incarnation of its supervisor does not start it.
//! * It still stops when a supervisor above it stops, and an operator can start and stop it.

use crate::effect::ErrorKind;
use crate::event::{Exit, PathId, ReqId, Verb};
use crate::fact::{Fact, What};
use crate::records::child::{ChildIx, ChildStatus};
use crate::records::node::{FOREST_NODE, Msg, NodeIx, Request, SharedReply};
use crate::records::paths::FOREST;
use crate::records::timers::Alarm;
use crate::time::Time;
use crate::view::Hold;
use crate::{Effect, Engine, Reply};

impl Engine {
    /// Records an operator command on its path, and queues it for the supervisor if more has to be done.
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
                self.paths.stick(to, |s| s.stopped = false);
                self.start_below(id, to);
                if self.node_at(self.paths[to].parent).is_none() {
                    self.paths.stick(to, |s| s.parked = None);
                }
            }
            Verb::Stop { .. } => {
                self.paths.stick(to, |s| s.stopped = true);
                self.record_path_fact(to, What::StoppedByHand);
            }
            _ => {}
        }
        let Some(n) = self.node_at(self.paths[to].parent) else {
            let stop = matches!(request.verb, Verb::Stop { .. });
            self.reply(id, if stop { Reply::Ok } else { Reply::Error(ErrorKind::Noproc) });
            return;
        };
        if matches!(request.verb, Verb::Stop { .. })
            && let Some(c) = self.paths[to].child
            && self.child[c].node == n
            && self.stop_bypasses_mailbox(n, c)
        {
            if let Some(reply) = self.terminate(n, id, c) {
                self.reply(id, reply);
            }
            return;
        }
        self.post(n, Msg::Request(Box::new(request)));
    }

    /// Starts the stopped and parked children below `path`, because starting a supervisor means starting
    /// everything in it.
    fn start_below(&mut self, id: ReqId, path: PathId) {
        let mut down = Vec::new();
        self.collect_kept_down(path, &mut down);
        let mut requests = Vec::new();
        for to in down {
            if self.spec_at(to).is_some_and(|item| item.worker().is_some_and(|worker| worker.job)) {
                self.resume_job(to);
                continue;
            }
            match self.node_at(self.paths[to].parent).filter(|&n| !self.nodes[n].is_ending()) {
                Some(n) => requests.push((n, to)),
                None => {
                    self.paths.stick(to, |s| s.parked = None);
                    self.record_path_fact(to, What::StartedByHand);
                }
            }
            self.paths.stick(to, |s| s.stopped = false);
        }
        if !requests.is_empty() {
            self.shared_replies.insert(id, SharedReply { left: requests.len() + 1, error: None });
        }
        for (n, to) in requests {
            let request = Request { id, to, verb: Verb::Start, incident: self.current_incident, instance: 0 };
            self.post(n, Msg::Request(Box::new(request)));
        }
    }

    /// Collects the children below `path` that are stopped, parked or failed, in the order of the plan.
    fn collect_kept_down(&self, path: PathId, into: &mut Vec<PathId>) {
        for below in self.paths.all_below(path) {
            if self.paths[below].is_stopped()
                && (self.spec_at(below).is_some_and(|item| item.is_manual()) || self.has_saved_stop(below))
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
        self.paths.stick(path, |s| s.hold = Some(Hold { until }));
        if let Some(until) = until {
            self.timers.set(until, Alarm::Release(path));
        }
        self.record_path_fact(path, What::Held { until });
    }

    /// Ends the hold on a path, by request or on expiry. Notifies the supervisor above the path and all
    /// supervisors at or below it.
    pub(crate) fn release(&mut self, path: PathId) {
        if self.paths[path].sticky.as_ref().is_none_or(|s| s.hold.is_none()) {
            return;
        }
        self.paths.stick(path, |s| s.hold = None);
        self.record_path_fact(path, What::Released);
        if let Some(n) = self.node_at(self.paths[path].parent) {
            self.post(n, Msg::Release);
        }
        if let Some(n) = self.node_at(path).filter(|_| path != FOREST) {
            self.release_below(n);
        }
    }

    fn release_below(&mut self, n: NodeIx) {
        self.post(n, Msg::Release);
        for sub in self.children(n).filter_map(|c| self.child[c].sub).collect::<Vec<NodeIx>>() {
            self.release_below(sub);
        }
    }

    /// Stops waiting for a process that cannot be killed, and treats it as exited.
    fn abandon(&mut self, path: PathId) -> Reply {
        match self.paths[path].child {
            Some(c)
                if matches!(self.child[c].st, ChildStatus::Stopping { .. })
                    && self.child[c].sub.is_none() =>
            {
                self.handle_exit(c, Exit::Unknown, None);
                Reply::Ok
            }
            Some(c) if self.child[c].st.is_live() => Reply::Error(ErrorKind::Running),
            _ => Reply::Error(ErrorKind::NotFound),
        }
    }

    /// Emits a [`Fact`] about a path, whether or not a child exists there.
    pub(crate) fn record_path_fact(&mut self, path: PathId, what: What) {
        let place = &self.paths[path];
        let generation = place.child.map_or_else(|| place.past(), |c| self.child[c].past).generation;
        self.effects.push(Effect::Fact(Fact { incident: self.current_incident, path, generation, what }));
    }

    /// Returns the child record of the root of the tree that contains this supervisor.
    pub(crate) fn tree_root(&self, n: NodeIx) -> ChildIx {
        let mut at = n;
        loop {
            match self.nodes[at].child {
                Some(c) if self.child[c].node == FOREST_NODE => return c,
                Some(c) => at = self.child[c].node,
                None => return crate::records::child::NO_CHILD,
            }
        }
    }
}
