//! Runs the scheduled jobs that are due. See [`crate::jobs`].

use woodward_engine::Input as EngineInput;
use woodward_engine::view::Row;
use woodward_engine::{Time, What};
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;

use super::{Dispatcher, ShutdownState};
use crate::jobs::result::Situation;
use crate::jobs::{JobAction, JobContext};

impl Dispatcher {
    /// Hands the jobs that are due to the engine. Without jobs, it only compares two pointers.
    pub(super) fn run_due_jobs(&mut self) {
        self.jobs.follow(&self.configuration.plans.load(), clock::wall);
        if self.jobs.is_empty() {
            return;
        }
        let context = JobContext {
            engine: &self.engine,
            groups: &self.groups,
            inbox: &self.inbox,
            record: &self.record,
            is_active: &|group| self.active.contains(group),
        };
        for (id, action) in self.jobs.poll(clock::wall(), &context) {
            match action {
                JobAction::Run => {
                    self.step_engine(EngineInput::RunJob(self.engine.path(id).into()))
                }
                JobAction::Cancel => {
                    self.step_engine(EngineInput::CancelJobRun(self.engine.path(id).into()))
                }
                JobAction::Show => self.publisher.touch(Some(id)),
            }
            self.collect_effects();
        }
    }

    /// Shows an event to the jobs, and returns the event about a job that follows from it.
    pub(super) fn observe_job(
        &mut self,
        what: What,
        line: &FactLine,
        row: Option<&Row>,
    ) -> Option<FactLine> {
        if self.jobs.is_empty() {
            return None;
        }

        let situation = Situation {
            cause: self.annotations.cause(&line.path),
            is_suspended: row.is_some_and(|row| row.stopped_by_hand),
            is_leaving: self.is_group_leaving(&line.path),
            is_shutting_down: self.trees.shutdown != ShutdownState::NotRequested,
        };
        self.jobs.observe(what, line, &situation)
    }

    /// Returns when the jobs need the next turn.
    pub(super) fn jobs_deadline(&self, now: Time) -> Option<Time> {
        (!self.jobs.is_empty()).then(|| now + self.jobs.sleep(clock::wall()))
    }
}
