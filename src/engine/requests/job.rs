//! Jobs: one-shots that run whenever the embedder or an operator asks, and not when their supervisor starts.
//!
//! The engine knows no calendar. The embedder asks [`Engine::job_status`] when a job is due, and then calls
//! [`Engine::run_job`].
//!
//! * An idle job is `Done` and a running job is ready, so a job never delays its supervisor or its siblings.
//! * However a run ends, the job is idle again. Nothing is restarted and no restart is counted.
//! * A run is stopped with its supervisor and with its restart group, and is not repeated afterwards.

use crate::effect::ErrorKind;
use crate::event::{FailedStart, PathId};
use crate::fact::What;
use crate::records::child::{ChildIx, ChildStatus, DesiredState, Stop};
use crate::records::node::WaitKind;
use crate::spec::Strategy;
use crate::trial::Trial;
use crate::{Effect, Engine, Reason, Reply, Time};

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
    /// This sibling has to be ready first.
    WaitsFor(PathId),
    /// The job's supervisor is down, is stopping, or has not reached the job in its start order.
    Unsupervised,
}

impl Engine {
    /// Returns whether the job at `id` can be run now.
    #[doc(hidden)]
    pub fn job_status(&self, id: PathId) -> JobStatus {
        let child = self.paths[id].child.filter(|&c| self.child[c].traits.job);
        if self.paths.is_kept_down(id) && !self.is_parked_above(id) {
            return JobStatus::Stopped;
        }
        let Some(c) = child else { return JobStatus::Unsupervised };
        let node = self.node_of(c);
        let is_swapping = node.swap.is_some() || node.op.as_ref().is_some_and(|op| op.swap.is_some());
        if self.child[c].st.is_live() {
            JobStatus::Running
        } else if self.is_held(c) {
            JobStatus::Held
        } else if let Some(sibling) = self.unready_dependency(c) {
            JobStatus::WaitsFor(self.child[sibling].path)
        } else if node.is_ending() || is_swapping || self.child[c].st == ChildStatus::Waiting {
            JobStatus::Unsupervised
        } else {
            JobStatus::Idle
        }
    }

    /// Returns whether a supervisor above `id` is parked.
    fn is_parked_above(&self, id: PathId) -> bool {
        let above = |&at: &PathId| (at != crate::records::paths::FOREST).then(|| self.paths[at].parent);
        std::iter::successors(Some(id), above).any(|at| self.paths[at].parked().is_some())
    }

    /// Returns a sibling that `c` depends on and that is not ready.
    fn unready_dependency(&self, c: ChildIx) -> Option<ChildIx> {
        let is_unready = |&x: &ChildIx| {
            let child = &self.child[x];
            let is_ready = matches!(child.st, ChildStatus::Up { ready: true } | ChildStatus::Done);
            !child.traits.job && (!is_ready || child.mark)
        };
        let (n, node) = (self.child[c].node, self.node_of(c));
        if node.by_dependencies() {
            self.child[c].edges.as_ref()?.after.iter().copied().find(is_unready)
        } else if matches!(node.sup.strategy, Strategy::RestForOne | Strategy::OneForAll) {
            // A listed start passes over a sibling that is down on purpose.
            let earlier = self.children(n).take_while(|&x| x != c);
            earlier.filter(|&x| self.child[x].st != ChildStatus::Down).find(is_unready)
        } else {
            None
        }
    }

    /// Starts a run of the job at `id`, if it is [`JobStatus::Idle`].
    #[doc(hidden)]
    pub fn run_job(&mut self, now: Time, id: PathId, effects: &mut Vec<Effect>) {
        let Some(c) = self.paths[id].child.filter(|_| self.job_status(id) == JobStatus::Idle) else { return };
        self.begin_turn(now, effects);
        self.current_incident = self.new_incident();
        self.child[c].past.trial = Trial::None;
        self.start_generation(c);
        self.end_turn(effects);
    }

    /// Stops the current run of the job at `id`, without suspending the job.
    #[doc(hidden)]
    pub fn cancel_job_run(&mut self, now: Time, id: PathId, effects: &mut Vec<Effect>) {
        let runs = |&c: &ChildIx| {
            self.child[c].traits.job
                && matches!(self.child[c].st, ChildStatus::Starting | ChildStatus::Up { .. })
        };
        let Some(c) = self.paths[id].child.filter(runs) else { return };
        self.begin_turn(now, effects);
        self.current_incident = self.child[c].incident;
        self.request_stop_because(c, Stop::Declined);
        self.end_turn(effects);
    }

    /// Handles a job's turn to start. It runs only if that was requested, and the request then waits for the result.
    pub(crate) fn begin_job_start(&mut self, c: ChildIx) {
        self.child[c].past.trial = Trial::None;
        if !self.has_start_request(c) {
            self.child[c].key = self.child[c].wanted_key;
            return self.set_state(c, ChildStatus::Done);
        }
        let n = self.child[c].node;
        for waiter in self.nodes[n].waiters.iter_mut().filter(|w| w.child == c && w.of != WaitKind::Stopped) {
            waiter.of = WaitKind::JobResult;
        }
        self.start_generation(c);
    }

    /// Handles the exit of a job's process, after it has been recorded.
    pub(crate) fn handle_job_exit(&mut self, c: ChildIx, reason: Reason) {
        let reply = match self.child[c].st {
            ChildStatus::Stopping { why: Stop::Asked | Stop::Declined, .. } => {
                Reply::Error(ErrorKind::Overtaken)
            }
            _ if reason.is_normal() => {
                self.record_fact(c, What::Done);
                Reply::Ok
            }
            _ => Reply::Error(ErrorKind::StartFailed),
        };
        self.finish_job_run(c, reason, reply);
    }

    /// Handles a job whose program could not be executed, or was stopped before that.
    pub(crate) fn handle_failed_job_start(&mut self, c: ChildIx, why: FailedStart) {
        let why = match self.child[c].st {
            ChildStatus::Stopping { why: Stop::TooLate, .. } => FailedStart::TooLate,
            ChildStatus::Stopping { .. } => {
                return self.finish_job_run(c, Reason::Shutdown, Reply::Error(ErrorKind::Overtaken));
            }
            _ => why,
        };
        self.record_fact(c, What::StartFailed { why });
        self.finish_job_run(c, Reason::FailedStart, Reply::Error(ErrorKind::StartFailed));
    }

    /// Makes a job idle after a run that has left no process, and answers the requests that wait for its result.
    pub(crate) fn finish_job_run(&mut self, c: ChildIx, reason: Reason, reply: Reply) {
        self.cancel_timer(c);
        self.reply_to_waiters(c, |of| of == WaitKind::JobResult, reply);
        let (child, node) = (&self.child[c], self.node_of(c));
        if child.mark || node.op.as_ref().is_some_and(|op| op.stop.iter().any(|x| x == c)) {
            return self.finish_requested_stop(c, reason);
        }
        let is_ending = node.is_ending();
        let runs_again = !is_ending && child.want == DesiredState::Up && self.has_start_request(c);
        self.reply_to_waiters(c, |of| of == WaitKind::Stopped, Reply::Ok);
        if runs_again {
            return self.begin_job_start(c);
        }
        self.reply_to_waiters(c, |_| true, Reply::Error(ErrorKind::Overtaken));
        self.set_state(c, if is_ending { ChildStatus::Down } else { ChildStatus::Done });
    }

    /// Resumes a stopped job without running it, because a supervisor above it was started.
    pub(crate) fn resume_job(&mut self, id: PathId) {
        self.paths.stick(id, |s| s.stopped = false);
        self.record_path_fact(id, What::StartedByHand);
        if let Some(c) = self.paths[id].child
            && self.child[c].st == ChildStatus::Down
            && !self.node_of(c).is_ending()
        {
            self.set_state(c, ChildStatus::Done);
        }
    }
}
