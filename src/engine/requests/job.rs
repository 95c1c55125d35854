//! Jobs: one-shots that run whenever the embedder or an operator asks, and not when their
//! supervisor starts.
//!
//! The engine knows no calendar. The embedder asks [`Engine::job_status`] when a job is due, and
//! then sends [`crate::Input::RunJob`].
//!
//! * An idle job is `Done` and a running job is ready, so a job never delays its supervisor or its
//!   siblings.
//! * However a run ends, the job is idle again. Nothing is restarted and no restart is counted.
//! * A run is stopped with its supervisor and with its restart group, and is not repeated
//!   afterwards.

use crate::changes::trial::Trial;
use crate::interface::effect::ErrorKind;
use crate::interface::event::{FailedStart, PathId};
use crate::interface::fact::What;
use crate::interface::spec::Strategy;
use crate::records::child::{ChildIndex, ChildStatus, DesiredState, Stop};
use crate::records::node::WaitKind;
use crate::{Engine, Reason, Reply};

/// Whether a job can be run now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum JobStatus {
    /// The job can be run.
    Idle,
    /// A run has not finished.
    Running,
    /// An operator has stopped the job or a supervisor above it.
    Stopped,
    /// The job or a supervisor above it is held.
    Held,
    /// This dependency has to be ready first.
    WaitsFor(PathId),
    /// The job's supervisor is down, is stopping, or has not reached the job in its start order.
    Unsupervised,
}

impl Engine {
    /// Returns whether the job at `id` can be run now.
    pub fn job_status(&self, id: PathId) -> JobStatus {
        let child = self.paths[id].child.filter(|&child_index| self.child[child_index].summary.job);
        if self.paths.is_kept_down(id) && !self.is_parked_above(id) {
            return JobStatus::Stopped;
        }
        let Some(child_index) = child else { return JobStatus::Unsupervised };
        let node = self.node_of(child_index);
        let is_swapping = node.swap.is_some() || node.ops.iter().any(|op| op.swap.is_some());
        if self.child[child_index].state.is_live() {
            JobStatus::Running
        } else if self.is_held(child_index) {
            JobStatus::Held
        } else if let Some(dependency) = self.waits_for(id) {
            JobStatus::WaitsFor(dependency)
        } else if let Some(sibling) = self.unready_predecessor(child_index) {
            JobStatus::WaitsFor(self.child[sibling].path)
        } else if node.is_ending()
            || is_swapping
            || self.child[child_index].state == ChildStatus::Waiting
        {
            JobStatus::Unsupervised
        } else {
            JobStatus::Idle
        }
    }

    /// Returns whether a supervisor above `id` is parked.
    fn is_parked_above(&self, id: PathId) -> bool {
        let above =
            |&at: &PathId| (at != crate::records::paths::FOREST).then(|| self.paths[at].parent);
        std::iter::successors(Some(id), above).any(|at| self.paths[at].parked().is_some())
    }

    /// In listed order, returns an earlier member of the job's restart group that is not ready or
    /// fails its health check.
    fn unready_predecessor(&self, child_index: ChildIndex) -> Option<ChildIndex> {
        let is_unready = |&other: &ChildIndex| {
            let child = &self.child[other];
            let is_ready =
                matches!(child.state, ChildStatus::Up { ready: true } | ChildStatus::Done);
            !child.summary.job && (!is_ready || child.mark || child.failing_since().is_some())
        };
        let node_index = self.child[child_index].node;
        let node = self.node_of(child_index);
        if !node.by_dependencies()
            && matches!(node.sup.strategy, Strategy::RestForOne | Strategy::OneForAll)
        {
            // A listed start passes over a sibling that is down on purpose.
            let earlier = self.children(node_index).take_while(|&other| other != child_index);
            earlier.filter(|&other| self.child[other].state != ChildStatus::Down).find(is_unready)
        } else {
            None
        }
    }

    /// Starts a run of the job at `path`, if it is [`JobStatus::Idle`].
    pub(crate) fn start_job_run(&mut self, path: &str) {
        let Some(id) = self.paths.find(path) else { return };
        let Some(child_index) = self.paths[id].child else { return };
        if self.job_status(id) != JobStatus::Idle {
            return;
        }
        self.current_incident = self.new_incident();
        self.child[child_index].history.trial = Trial::None;
        self.start_generation(child_index);
    }

    /// Stops the current run of the job at `path`, without suspending the job.
    pub(crate) fn stop_job_run(&mut self, path: &str) {
        let Some(id) = self.paths.find(path) else { return };
        let runs = |&child_index: &ChildIndex| {
            self.child[child_index].summary.job
                && matches!(
                    self.child[child_index].state,
                    ChildStatus::Starting | ChildStatus::Up { .. }
                )
        };
        let Some(child_index) = self.paths[id].child.filter(runs) else { return };
        if self.node_of(child_index).is_ending() {
            // The supervisor stops the run in its turn.
            return;
        }

        self.current_incident = self.child[child_index].incident;
        self.request_stop_because(child_index, Stop::Declined);
    }

    /// Handles a job's turn to start. It runs only if that was requested, and the request then
    /// waits for the result.
    pub(crate) fn begin_job_start(&mut self, child_index: ChildIndex) {
        self.child[child_index].history.trial = Trial::None;
        if !self.has_start_request(child_index) {
            self.child[child_index].key = self.child[child_index].wanted_key;
            return self.set_state(child_index, ChildStatus::Done);
        }
        let node_index = self.child[child_index].node;
        for waiter in self.nodes[node_index]
            .waiters
            .iter_mut()
            .filter(|waiter| waiter.child == child_index && waiter.of != WaitKind::Stopped)
        {
            waiter.of = WaitKind::JobResult;
        }
        self.start_generation(child_index);
    }

    /// Handles the exit of a job's process, after it has been recorded.
    pub(crate) fn handle_job_exit(&mut self, child_index: ChildIndex, reason: Reason) {
        let reply = match self.child[child_index].state {
            ChildStatus::Stopping { why: Stop::Asked | Stop::Declined, .. } => {
                Reply::Error(ErrorKind::Overtaken)
            }
            _ if reason.is_normal() => {
                self.record_fact(child_index, What::Done);
                Reply::Ok
            }
            _ => Reply::Error(ErrorKind::StartFailed),
        };
        self.finish_job_run(child_index, reason, reply);
    }

    /// Handles a job whose program could not be executed, or was stopped before that.
    pub(crate) fn handle_failed_job_start(&mut self, child_index: ChildIndex, why: FailedStart) {
        let why = match self.child[child_index].state {
            ChildStatus::Stopping { why: Stop::TooLate, .. } => FailedStart::TooLate,
            ChildStatus::Stopping { .. } => {
                return self.finish_job_run(
                    child_index,
                    Reason::Shutdown,
                    Reply::Error(ErrorKind::Overtaken),
                );
            }
            _ => why,
        };
        self.record_fact(child_index, What::StartFailed { why });
        self.finish_job_run(child_index, Reason::FailedStart, Reply::Error(ErrorKind::StartFailed));
    }

    /// Makes a job idle after a run that has left no process, and answers the requests that wait
    /// for its result.
    pub(crate) fn finish_job_run(&mut self, child_index: ChildIndex, reason: Reason, reply: Reply) {
        self.cancel_timer(child_index);
        self.reply_to_waiters(child_index, |of| of == WaitKind::JobResult, reply);
        let child = &self.child[child_index];
        let node = self.node_of(child_index);
        if child.mark || node.ops.iter().any(|op| op.stop.iter().any(|other| other == child_index))
        {
            return self.finish_requested_stop(child_index, reason);
        }
        let is_ending = node.is_ending();
        let runs_again =
            !is_ending && child.desired == DesiredState::Up && self.has_start_request(child_index);
        self.reply_to_waiters(child_index, |of| of == WaitKind::Stopped, Reply::Ok);
        if runs_again {
            return self.begin_job_start(child_index);
        }
        self.reply_to_waiters(child_index, |_| true, Reply::Error(ErrorKind::Overtaken));
        self.set_state(child_index, if is_ending { ChildStatus::Down } else { ChildStatus::Done });
    }

    /// Resumes a stopped job without running it, because a supervisor above it was started.
    pub(crate) fn resume_job(&mut self, id: PathId) {
        self.paths.stick(id, |sticky| sticky.stopped = false);
        self.record_path_fact(id, What::StartedByHand);
        if let Some(child_index) = self.paths[id].child
            && self.child[child_index].state == ChildStatus::Down
            && !self.node_of(child_index).is_ending()
        {
            self.set_state(child_index, ChildStatus::Done);
        }
    }
}
