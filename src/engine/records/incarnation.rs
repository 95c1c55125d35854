//! The life cycle of one incarnation of a supervisor, from its start to its exit.
//!
//! * *Started*: the initial start has finished, or only waits for readiness. The parent now considers it
//!   started.
//! * *Ready*: every child that should be up has been ready once, or cannot come up for now. A ready
//!   supervisor stays ready.
//! * *Ending*: the children stop in reverse order. The current operation is discarded, and its waiting
//!   requests are answered.
//!
//! The parent handles the supervisor's exit like that of any other child.

use super::child::{ChildIx, ChildStatus, Stop};
use super::node::{Msg, NodeIx, Phase};
use super::plan::ChildSpec;
use super::timers::Alarm;
use crate::effect::ErrorKind;
use crate::event::PathId;
use crate::fact::What;
use crate::spec::Exhausted;
use crate::time::Time;
use crate::{Effect, Engine, Exit, Reason, Reply};
use std::sync::Arc;

impl Engine {
    /// Creates the children of a supervisor that has just been opened, and begins its initial start.
    pub(crate) fn begin_initial_start(&mut self, n: NodeIx) {
        let sup = self.nodes[n].sup.clone();
        if !sup.valid {
            self.finish_supervisor(n, Reason::BadSpec);
            return;
        }
        self.nodes[n].phase = Phase::Starting;
        let path = self.nodes[n].path;
        self.paths.touch(path);
        let mut first_start = Vec::new();
        if !sup.is_pool() {
            for (at, item) in sup.items.iter().enumerate() {
                let place = self.intern_planned_path(path, at, item);
                let c = self.add_planned(n, item.clone(), place);
                if self.child[c].st == ChildStatus::Waiting {
                    first_start.push(c);
                }
            }
        }
        if self.nodes[n].by_dependencies() {
            self.link_all_edges(n);
            self.report_started(n);
        } else {
            self.begin_listed_start(n, first_start);
        }
        self.wake(n);
    }

    /// Adds a planned child to a supervisor. The child waits to start unless its path is parked or held.
    pub(crate) fn add_planned(&mut self, n: NodeIx, item: Arc<ChildSpec>, place: PathId) -> ChildIx {
        match self.paths[place].parked() {
            Some(until) if until.is_none_or(|until| until > self.now) => {
                let c = self.add_child(n, item, place, ChildStatus::Parked);
                if let Some(until) = until {
                    self.set_timer(c, until, Alarm::Unpark(c));
                }
                return c;
            }
            Some(_) => self.paths.stick(place, |s| s.parked = None),
            None => {}
        }
        let st = if self.paths.is_held(place) { ChildStatus::Down } else { ChildStatus::Waiting };
        self.add_child(n, item, place, st)
    }

    /// Tells the parent that this supervisor has started.
    pub(crate) fn report_started(&mut self, n: NodeIx) {
        if let Some(c) = self.nodes[n].child
            && self.child[c].st == ChildStatus::Starting
        {
            self.set_state(c, ChildStatus::Up { ready: false });
        }
    }

    /// Marks the supervisor as ready once no child keeps it from being ready. Called whenever the supervisor
    /// is idle.
    pub(crate) fn check_ready(&mut self, n: NodeIx) {
        let node = &mut self.nodes[n];
        if node.ready || node.is_ending() {
            return;
        }
        self.report_started(n);
        let node = &mut self.nodes[n];
        if node.unready == 0 {
            node.ready = true;
            node.phase = Phase::Running;
            let child = node.child;
            if let Some(c) = child {
                self.mark_dirty(c);
            }
            if let Some(c) = child
                && self.child[c].st == (ChildStatus::Up { ready: false })
            {
                self.mark_ready(c);
            }
        }
    }

    /// Stops all children in reverse order, after which the supervisor exits with `reason`. Interrupts the
    /// current operation.
    pub(crate) fn stop_supervisor(&mut self, n: NodeIx, reason: Reason) {
        match self.nodes[n].phase {
            // A supervisor that is still opening has no children, and exits as soon as it is open.
            Phase::Opening | Phase::Ending(_) | Phase::Gone => return,
            Phase::Starting | Phase::Running => {}
        }
        self.nodes[n].phase = Phase::Ending(reason);
        self.nodes[n].swap = None;
        self.nodes[n].roll = None;
        if let Some(c) = self.nodes[n].child {
            self.mark_dirty(c);
            self.record_fact(c, What::Stopping { reason });
        }
        for waiter in std::mem::take(&mut self.nodes[n].waiters) {
            self.reply(waiter.id, Reply::Error(ErrorKind::Noproc));
        }
        self.stop_children(n, reason);
    }

    /// Stops the running children of an ending supervisor, and cancels the pending starts of the others.
    pub(crate) fn stop_children(&mut self, n: NodeIx, reason: Reason) {
        for c in self.list_children(n) {
            if !self.child[c].st.is_live() && self.child[c].st != ChildStatus::Parked {
                self.cancel_timer(c);
                self.set_state(c, ChildStatus::Down);
            }
        }
        self.distribute_stop_deadline(n);
        if self.nodes[n].by_dependencies() {
            self.mark_all_to_stop(n)
        } else {
            self.stop_all_listed(n, reason)
        }
        self.wake(n);
    }

    /// Frees a supervisor whose children are all down, and reports its exit to the parent.
    pub(crate) fn finish_supervisor(&mut self, n: NodeIx, reason: Reason) {
        for (reason, count) in std::mem::take(&mut self.nodes[n].improper) {
            if let Some(c) = self.nodes[n].child {
                self.record_fact(c, What::ReportShutdownError { reason, count: Some(count) });
            }
        }
        let blamed = self.culprit_status(n);
        self.drop_all_children(n);
        let node = &mut self.nodes[n];
        node.phase = Phase::Gone;
        node.roll = None;
        let mail = std::mem::take(&mut node.mail);
        let stoppers = std::mem::take(&mut node.stoppers);
        let (child, gave_up, cause) = (node.child, node.gave_up, node.op.take().map(|op| op.incident));
        for msg in mail {
            if let Msg::Request(request) = msg {
                self.reply(request.id, Reply::Error(ErrorKind::Noproc));
            }
        }
        for id in stoppers {
            self.reply(id, Reply::Ok);
        }
        self.nodes.free(n);
        let Some(c) = child else { return };
        if let Some(exhausted) = gave_up
            && self.is_root(c)
        {
            self.root_gave_up(c, exhausted);
        }
        self.child[c].sub = None;
        if gave_up.is_some() || blamed.is_some() {
            self.child[c].extensions().gave_up = Some(blamed);
        }
        if let Some(cause) = cause {
            self.child[c].incident = cause;
        }
        let (generation, path) = (self.child[c].generation, self.child[c].path);
        self.effects.push(Effect::Close { generation, path });
        let parks =
            gave_up == Some(Exhausted::Park) && !matches!(self.child[c].st, ChildStatus::Stopping { .. });
        self.handle_exit(c, Exit::Reason(reason), parks.then(|| self.retry_time(c)));
    }

    fn retry_time(&self, c: ChildIx) -> Option<Time> {
        let sup = self.child[c].item.supervisor()?;
        sup.retry_after.map(|after| self.now + after)
    }

    /// Handles a supervisor that was killed. Its parent sees the exit at once, and its children get no
    /// graceful shutdown. Only tests can cause this, because supervisors are not processes.
    pub(crate) fn handle_supervisor_killed(&mut self, c: ChildIx) {
        let Some(n) = self.child[c].sub.take() else { return };
        let node = &mut self.nodes[n];
        node.child = None;
        node.suspended = false;
        let (waiters, stoppers) = (std::mem::take(&mut node.waiters), std::mem::take(&mut node.stoppers));
        for id in waiters.iter().map(|w| w.id).chain(stoppers) {
            self.reply(id, Reply::Error(ErrorKind::Noproc));
        }
        if self.nodes[n].phase == Phase::Opening {
            self.nodes[n].phase = Phase::Gone;
            self.nodes.free(n);
        } else {
            self.nodes[n].phase = Phase::Ending(Reason::Killed);
            for x in self.list_children(n) {
                match (self.child[x].st, self.child[x].sub) {
                    (ChildStatus::Ended { .. }, _) => {}
                    (st, Some(sub)) if st.is_live() => {
                        self.set_state(x, ChildStatus::Stopping { why: Stop::Asked, killed: false });
                        self.stop_supervisor(sub, Reason::Killed);
                    }
                    (st, None) if st.is_live() => self.kill(x, Stop::Asked),
                    _ => {
                        self.cancel_timer(x);
                        self.set_state(x, ChildStatus::Down);
                    }
                }
            }
            if self.nodes[n].by_dependencies() {
                self.mark_all_to_stop(n)
            } else {
                self.stop_all_listed(n, Reason::Killed)
            }
            self.wake(n);
        }
        self.handle_exit(c, Exit::Reason(Reason::Killed), None);
    }
}
