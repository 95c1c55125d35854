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

use crate::child::{ChildIx, ChildStatus};
use crate::effect::ErrorKind;
use crate::event::{Exit, PathId, ReqId, Verb};
use crate::fact::{Fact, What};
use crate::node::{FOREST_NODE, Msg, NodeIx, Request, Shared};
use crate::place::FOREST;
use crate::time::Time;
use crate::timers::Alarm;
use crate::view::Hold;
use crate::{Effect, Engine, Reply};

impl Engine {
    /// Records an operator command on its path, and queues it for the supervisor if more has to be done.
    pub(crate) fn by_hand(&mut self, request: Request) {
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
                self.places.stick(to, |s| s.stopped = false);
                self.start_below(id, to);
                if self.node_at(self.places[to].parent).is_none() {
                    self.places.stick(to, |s| s.parked = None);
                }
            }
            Verb::Stop { .. } => {
                self.places.stick(to, |s| s.stopped = true);
                self.path_fact(to, What::StoppedByHand);
            }
            _ => {}
        }
        let Some(n) = self.node_at(self.places[to].parent) else {
            let stop = matches!(request.verb, Verb::Stop { .. });
            self.reply(id, if stop { Reply::Ok } else { Reply::Error(ErrorKind::Noproc) });
            return;
        };
        if matches!(request.verb, Verb::Stop { .. })
            && let Some(c) = self.places[to].child
            && self.child[c].node == n
            && self.overtakes(n, c)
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
            match self.node_at(self.places[to].parent).filter(|&n| !self.nodes[n].is_ending()) {
                Some(n) => requests.push((n, to)),
                None => {
                    self.places.stick(to, |s| s.parked = None);
                    self.path_fact(to, What::StartedByHand);
                }
            }
            self.places.stick(to, |s| s.stopped = false);
        }
        if !requests.is_empty() {
            self.shared.insert(id, Shared { left: requests.len() + 1, error: None });
        }
        for (n, to) in requests {
            let request = Request { id, to, verb: Verb::Start, incident: self.cause, instance: 0 };
            self.post(n, Msg::Request(Box::new(request)));
        }
    }

    /// Collects the children below `path` that are stopped, parked or failed, in the order of the plan.
    fn collect_kept_down(&self, path: PathId, into: &mut Vec<PathId>) {
        for below in self.places.all_below(path) {
            if self.planned_at(below).is_some_and(|item| item.is_manual()) && self.places[below].is_stopped()
            {
                continue;
            }
            if self.places[below].is_stopped()
                || self.places[below].parked().is_some()
                || self.has_failed(below)
            {
                into.push(below);
            }
            self.collect_kept_down(below, into);
        }
    }

    fn hold(&mut self, path: PathId, until: Option<Time>) {
        self.places.stick(path, |s| s.hold = Some(Hold { until }));
        if let Some(until) = until {
            self.timers.set(until, Alarm::Release(path));
        }
        self.path_fact(path, What::Held { until });
    }

    /// Ends the hold on a path, by request or on expiry. Notifies the supervisor above the path and all
    /// supervisors at or below it.
    pub(crate) fn release(&mut self, path: PathId) {
        if self.places[path].sticky.as_ref().is_none_or(|s| s.hold.is_none()) {
            return;
        }
        self.places.stick(path, |s| s.hold = None);
        self.path_fact(path, What::Released);
        if let Some(n) = self.node_at(self.places[path].parent) {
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
        match self.places[path].child {
            Some(c)
                if matches!(self.child[c].st, ChildStatus::Stopping { .. })
                    && self.child[c].sub.is_none() =>
            {
                self.child_ended(c, Exit::Unknown, None);
                Reply::Ok
            }
            Some(c) if self.child[c].st.is_live() => Reply::Error(ErrorKind::Running),
            _ => Reply::Error(ErrorKind::NotFound),
        }
    }

    /// Emits a [`Fact`] about a path, whether or not a child exists there.
    pub(crate) fn path_fact(&mut self, path: PathId, what: What) {
        let place = &self.places[path];
        let generation = place.child.map_or_else(|| place.past(), |c| self.child[c].past).generation;
        self.effects.push(Effect::Fact(Fact { incident: self.cause, path, generation, what }));
    }

    /// Returns the child record of the root of the tree that contains this supervisor.
    pub(crate) fn tree_of(&self, n: NodeIx) -> ChildIx {
        let mut at = n;
        loop {
            match self.nodes[at].child {
                Some(c) if self.child[c].node == FOREST_NODE => return c,
                Some(c) => at = self.child[c].node,
                None => return crate::child::NOBODY,
            }
        }
    }
}
