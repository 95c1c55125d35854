//! The life cycle of one incarnation of a supervisor, from its start to its exit.
//!
//! * *Started*: the initial start has finished, or only waits for readiness. The parent now
//!   considers it started.
//! * *Ready*: every child that should be up has been ready once, or cannot come up for now. A ready
//!   supervisor stays ready.
//! * *Ending*: the children stop in reverse order. The current operation is discarded, and its
//!   waiting requests are answered.
//!
//! The parent handles the supervisor's exit like that of any other child.

use super::child::{Child, ChildIndex, ChildStatus, DesiredState, Stop};
use super::node::{Msg, NodeIndex, Phase};
use super::plan::ChildSpec;
use super::timers::Alarm;
use crate::interface::effect::ErrorKind;
use crate::interface::event::PathId;
use crate::interface::fact::What;
use crate::interface::spec::Exhausted;
use crate::interface::time::Time;
use crate::{Effect, Engine, Exit, Reason, Reply};
use std::sync::Arc;

impl Engine {
    /// Creates the children of a supervisor that has just been opened, and begins its initial
    /// start.
    pub(crate) fn begin_initial_start(&mut self, node_index: NodeIndex) {
        let sup = self.nodes[node_index].sup.clone();
        if !sup.valid {
            self.finish_supervisor(node_index, Reason::BadSpec);
            return;
        }
        self.nodes[node_index].phase = Phase::Starting;
        let path = self.nodes[node_index].path;
        self.paths.touch(path);
        let mut first_start = Vec::new();
        if !sup.is_pool() {
            for (at, item) in sup.items.iter().enumerate() {
                let place = self.intern_planned_path(path, at, item);
                let child_index = self.add_planned(node_index, item.clone(), place);
                if self.child[child_index].state == ChildStatus::Waiting {
                    first_start.push(child_index);
                }
            }
        }
        self.hand_down_tolerance(node_index, &first_start);
        if self.nodes[node_index].by_dependencies() {
            self.link_all_edges(node_index);
            self.report_started(node_index);
        } else {
            self.begin_listed_start(node_index, first_start);
        }
        self.wake(node_index);
    }

    /// Adds a planned child to a supervisor. The child waits to start unless its path is parked or
    /// held, or it stays finished.
    pub(crate) fn add_planned(
        &mut self,
        node_index: NodeIndex,
        item: Arc<ChildSpec>,
        place: PathId,
    ) -> ChildIndex {
        let history = self.history_of(place);
        if history.is_outdated || history.stays_finished {
            self.change_history(place, |history| {
                history.is_outdated = false;
                history.stays_finished = false;
            });
        }

        match self.paths[place].parked() {
            Some(until) if until.is_none_or(|until| until > self.now) => {
                let child_index = self.add_child(node_index, item, place, ChildStatus::Parked);
                if let Some(until) = until {
                    self.set_timer(child_index, until, Alarm::Unpark(child_index));
                }
                return child_index;
            }
            Some(_) => self.paths.stick(place, |sticky| sticky.parked = None),
            None => {}
        }

        let stays_down = history.stays_finished || self.paths.is_held(place);
        let state = if stays_down { ChildStatus::Down } else { ChildStatus::Waiting };
        let child_index = self.add_child(node_index, item, place, state);
        if history.stays_finished {
            self.child[child_index].desired = DesiredState::Down;
        }
        child_index
    }

    /// Updates the restart statistics of a child that is about to get a new generation. The restart
    /// of a supervisor is also a restart of each child that has run before and has not finished
    /// its work.
    pub(crate) fn count_start(&mut self, child_index: ChildIndex) {
        let child = &self.child[child_index];
        let follows_supervisor = self.node_of(child_index).child.is_some_and(|above| {
            let above = &self.child[above].history;
            above.was_restarted
                && child.history.started
                && child.history.generation < above.generation
        });
        let has_finished = || {
            child.history.reason == Some(Reason::Normal)
                && child.worker().is_some_and(|it| it.oneshot)
        };
        let is_restart = follows_supervisor
            && !child.summary.job
            && !has_finished()
            && !self.has_start_request(child_index);

        let history = &mut self.child[child_index].history;
        if is_restart {
            history.count_restart();
        }
        history.was_restarted = std::mem::take(&mut history.is_restart_due);
    }

    /// Tells the parent that this supervisor has started.
    pub(crate) fn report_started(&mut self, node_index: NodeIndex) {
        if let Some(child_index) = self.nodes[node_index].child
            && self.child[child_index].state == ChildStatus::Starting
        {
            self.set_state(child_index, ChildStatus::Up { ready: false });
        }
    }

    /// Marks the supervisor as ready once no child keeps it from being ready. Called whenever the
    /// supervisor is idle.
    pub(crate) fn check_ready(&mut self, node_index: NodeIndex) {
        let node = &mut self.nodes[node_index];
        if node.ready || node.is_ending() {
            return;
        }
        self.report_started(node_index);
        let node = &mut self.nodes[node_index];
        if node.unready > 0 {
            return;
        }

        node.phase = Phase::Running;
        let is_ready = !self.has_interrupted_start(node_index);
        self.nodes[node_index].ready = is_ready;

        let Some(child_index) = self.nodes[node_index].child else { return };
        self.mark_dirty(child_index);
        if is_ready && self.child[child_index].state == (ChildStatus::Up { ready: false }) {
            self.mark_ready(child_index);
        }
    }

    /// Returns whether an apply, a restart or a dependency of the supervisor delays a child that
    /// has never been ready. Any other waiting child needs a sibling that stays down, and its
    /// supervisor is ready without it.
    fn has_interrupted_start(&self, node_index: NodeIndex) -> bool {
        let children = || self.children(node_index).map(|child_index| &self.child[child_index]);
        let is_due = |child: &Child| {
            !child.was_ready
                && (child.state == ChildStatus::Waiting
                    || child.mark && child.desired == DesiredState::Up)
        };
        let is_changing = |child: &Child| {
            let is_retried = child.state.is_pending() && child.attempt().is_none();
            is_retried || child.state.is_live() && !child.state.is_ready_or_done()
        };

        self.nodes[node_index].swap.is_some()
            || children().any(|child| is_due(child) && child.is_held_back())
            || (children().any(is_due) && children().any(is_changing))
    }

    /// Stops all children in reverse order, after which the supervisor exits with `reason`.
    /// Interrupts the current operation.
    pub(crate) fn stop_supervisor(&mut self, node_index: NodeIndex, reason: Reason) {
        match self.nodes[node_index].phase {
            // A supervisor that is still opening has no children, and exits as soon as it is open.
            Phase::Opening | Phase::Ending(_) | Phase::Gone => return,
            Phase::Starting | Phase::Running => {}
        }
        self.nodes[node_index].phase = Phase::Ending(reason);
        self.nodes[node_index].swap = None;
        self.nodes[node_index].roll = None;
        if let Some(child_index) = self.nodes[node_index].child {
            self.mark_dirty(child_index);
            self.record_fact(child_index, What::Stopping { reason });
        }
        for waiter in std::mem::take(&mut self.nodes[node_index].waiters) {
            self.reply(waiter.id, Reply::Error(ErrorKind::Noproc));
        }
        self.stop_children(node_index, reason);
        self.shorten_running_stops(node_index);
    }

    /// Stops the running children of an ending supervisor, and cancels the pending starts of the
    /// others.
    pub(crate) fn stop_children(&mut self, node_index: NodeIndex, reason: Reason) {
        for child_index in self.list_children(node_index) {
            if !self.child[child_index].state.is_live()
                && self.child[child_index].state != ChildStatus::Parked
            {
                self.cancel_timer(child_index);
                self.set_state(child_index, ChildStatus::Down);
            }
        }
        self.link_stops_in_turn(node_index);
        self.distribute_stop_deadline(node_index);
        if self.nodes[node_index].by_dependencies() {
            self.mark_all_to_stop(node_index)
        } else {
            self.stop_all_listed(node_index, reason)
        }
        self.wake(node_index);
    }

    /// Frees a supervisor whose children are all down, and reports its exit to the parent.
    pub(crate) fn finish_supervisor(&mut self, node_index: NodeIndex, reason: Reason) {
        for (reason, count) in std::mem::take(&mut self.nodes[node_index].improper) {
            if let Some(child_index) = self.nodes[node_index].child {
                self.record_fact(
                    child_index,
                    What::ReportShutdownError { reason, count: Some(count) },
                );
            }
        }

        let blamed = self.culprit_status(node_index);
        self.drop_all_children(node_index);
        let node = &mut self.nodes[node_index];
        node.phase = Phase::Gone;
        node.roll = None;
        let mail = std::mem::take(&mut node.mail);
        let stoppers = std::mem::take(&mut node.stoppers);
        let child = node.child;
        let gave_up = node.gave_up;
        let cause = node.ops.pop().map(|op| op.incident);

        for msg in mail {
            if let Msg::Request(request) = msg {
                self.reply(request.id, Reply::Error(ErrorKind::Noproc));
            }
        }
        for id in stoppers {
            self.reply(id, Reply::Ok);
        }
        self.nodes.free(node_index);

        let Some(child_index) = child else { return };
        if let Some(exhausted) = gave_up
            && self.is_root(child_index)
        {
            self.root_gave_up(child_index, exhausted);
        }
        self.child[child_index].sub = None;
        if gave_up.is_some() || blamed.is_some() {
            self.child[child_index].extensions().gave_up = Some(blamed);
        }
        if let Some(cause) = cause {
            self.child[child_index].incident = cause;
        }

        let generation = self.child[child_index].generation;
        let path = self.child[child_index].path;
        self.emit(Effect::Close { generation, path });
        let parks = gave_up == Some(Exhausted::Park)
            && !matches!(self.child[child_index].state, ChildStatus::Stopping { .. });
        self.handle_exit(
            child_index,
            Exit::Reason(reason),
            parks.then(|| self.retry_time(child_index)),
        );
    }

    fn retry_time(&self, child_index: ChildIndex) -> Option<Time> {
        let sup = self.child[child_index].item.supervisor()?;
        sup.retry_after.map(|after| self.now + after)
    }

    /// Handles a supervisor that was killed. Its parent sees the exit at once, and its children get
    /// no graceful shutdown. Only tests can cause this, because supervisors are not processes.
    pub(crate) fn handle_supervisor_killed(&mut self, child_index: ChildIndex) {
        let Some(node_index) = self.child[child_index].sub.take() else { return };
        let node = &mut self.nodes[node_index];
        node.child = None;
        node.suspended = false;

        let waiters = std::mem::take(&mut node.waiters);
        let stoppers = std::mem::take(&mut node.stoppers);
        for id in waiters.iter().map(|waiter| waiter.id).chain(stoppers) {
            self.reply(id, Reply::Error(ErrorKind::Noproc));
        }

        if self.nodes[node_index].phase == Phase::Opening {
            self.nodes[node_index].phase = Phase::Gone;
            self.nodes.free(node_index);
        } else {
            self.nodes[node_index].phase = Phase::Ending(Reason::Killed);
            for other in self.list_children(node_index) {
                match (self.child[other].state, self.child[other].sub) {
                    (ChildStatus::Ended { .. }, _) => {}
                    (state, Some(sub)) if state.is_live() => {
                        self.set_state(
                            other,
                            ChildStatus::Stopping { why: Stop::Asked, killed: false },
                        );
                        self.stop_supervisor(sub, Reason::Killed);
                    }
                    (state, None) if state.is_live() => self.kill(other, Stop::Asked),
                    _ => {
                        self.cancel_timer(other);
                        self.set_state(other, ChildStatus::Down);
                    }
                }
            }

            if self.nodes[node_index].by_dependencies() {
                self.mark_all_to_stop(node_index)
            } else {
                self.stop_all_listed(node_index, Reason::Killed)
            }
            self.wake(node_index);
        }

        self.handle_exit(child_index, Exit::Reason(Reason::Killed), None);
    }
}
