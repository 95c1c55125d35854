//! Decides how a run has ended. A run that woodward has stopped has failed, unless an operator has
//! acted on that job itself.

use woodward_engine::{Engine, Exit, PathId, Reason, What};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::format::parent;
use woodward_host::record::state::{Cause, LastRun};

use super::{Job, Jobs};
use crate::probes::health::HealthMonitor;

/// What the dispatcher knows about a job when one of its events is recorded.
pub(crate) struct Situation<'a> {
    /// The cause that its row would show.
    pub cause: Option<&'a Cause>,
    /// Whether an operator has stopped the job itself.
    pub is_suspended: bool,
    /// Whether its failover group is leaving this node.
    pub is_leaving: bool,
    pub is_shutting_down: bool,
}

/// Why woodward has stopped a run.
struct Cut {
    /// The clause that completes "it was cut short because …".
    why: String,
    /// Whether the job does not become idle again, so that its row cannot show the failure.
    stays_down: bool,
}

impl Situation<'_> {
    /// Returns why a run was stopped, or `None` if an operator has stopped, restarted or removed
    /// the job itself.
    fn cut(&self, is_replaced: bool) -> Option<Cut> {
        let (why, stays_down) = match self.cause {
            _ if self.is_suspended => return None,
            // The monitor announces such a run when the group's tree has ended.
            _ if self.is_leaving => (
                "its failover group left this node, and no other node repeats the run".into(),
                false,
            ),
            _ if self.is_shutting_down => ("woodward was shut down".into(), true),
            _ if is_replaced => ("the next run was due".into(), false),
            Some(Cause::Stopped { .. } | Cause::Restarted { .. } | Cause::Removed) => return None,
            Some(Cause::RestartedWith { path }) => (format!("{path} was restarted"), false),
            Some(Cause::StoppedWith { path }) => (format!("{path} was stopped"), true),
            Some(Cause::Applied { .. }) => ("an apply restarted its restart group".into(), false),
            _ => ("its supervisor was stopping".into(), true),
        };

        Some(Cut { why, stays_down })
    }
}

/// A run whose process and run state are both gone, so that the engine reports no exit.
pub(super) struct LostRun {
    /// Whether the job can run on other nodes, so that its row does not keep the failure.
    can_move: bool,
}

impl LostRun {
    fn cause() -> Cause {
        Cause::CutShort { detail: "the host went down or woodward was killed".to_owned() }
    }

    pub(super) fn describe(&self, path: &str, now: u64) -> FactLine {
        let event = EventData::JobFailed { cut: true, stays_down: self.can_move };
        FactLine::new(now, 0, path, 0, event, format!("the run failed: {}", LostRun::cause()))
    }
}

impl Job {
    /// Notes that the run which an earlier woodward began has no end.
    pub(super) fn lose_run(&mut self, can_move: bool) {
        self.set_result(if can_move {
            LastRun::Stopped
        } else {
            LastRun::Failed { cause: LostRun::cause() }
        });
        self.lost_run = Some(LostRun { can_move });
    }

    fn set_result(&mut self, result: LastRun) {
        self.saved.miss = None;
        self.saved.failed_for = None;
        self.awaits_check = false;
        if !self.saved.is_overrunning {
            self.saved.skip = None;
        }
        self.saved.is_overrunning = false;
        self.saved.last_run = Some(result);
        self.saved.is_superseded = false;

        self.is_replaced = false;
        self.is_spared = false;
        self.is_unsaved = true;
    }
}

impl Jobs {
    /// Notes whether the stop signal of a job's run is being held back.
    pub(crate) fn set_spared(&mut self, path: &str, is_spared: bool) {
        if let Some(job) = self.by_path.get_mut(path) {
            job.is_spared = is_spared;
        }
    }

    /// Notes the result of a run, given an event of the engine. Returns an additional event if the
    /// run has failed, or the schedule is now suspended.
    pub(crate) fn observe(
        &mut self,
        what: What,
        line: &FactLine,
        situation: &Situation<'_>,
    ) -> Option<FactLine> {
        if !line.path.contains('/') {
            // A failover group may have started or stopped.
            self.quiet = 0..0;
        }
        let job = self.by_path.get_mut(&*line.path)?;
        let event = |event, text| {
            FactLine::new(line.at, line.incident, &line.path, line.generation, event, text)
        };

        let mut cut = None;
        let result = match what {
            What::StoppedByHand => {
                return Some(event(
                    EventData::Plain(EventKind::JobSuspended),
                    suspension(&line.path),
                ));
            }
            What::Starting | What::Declined => {
                // The next poll saves whether a run is under way.
                self.quiet = 0..0;
                return None;
            }
            What::Done => LastRun::Succeeded,
            What::Ended { reason: Reason::NotReady, .. } => {
                LastRun::Failed { cause: Cause::RuntimeExceeded }
            }
            What::Ended { asked: true, exit: Exit::Code(0), .. } if job.is_spared => {
                LastRun::Succeeded
            }
            What::Ended { asked: true, exit, .. } if job.is_spared => {
                LastRun::Failed { cause: Cause::of_exit(exit) }
            }
            What::Ended { asked: true, .. } => {
                cut = situation.cut(job.is_replaced);
                match &cut {
                    Some(cut) => {
                        LastRun::Failed { cause: Cause::CutShort { detail: cut.why.clone() } }
                    }
                    None => LastRun::Stopped,
                }
            }
            What::Ended { reason, .. } if reason.is_normal() => return None,
            What::Ended { .. } | What::StartFailed { .. } => {
                LastRun::Failed { cause: situation.cause.cloned().unwrap_or(Cause::Unknown) }
            }
            _ => return None,
        };

        let mut failure = None;
        match &result {
            LastRun::Succeeded => job.saved.last_success = Some(line.at),
            LastRun::Failed { cause } => {
                let stays_down = cut.as_ref().is_some_and(|cut| cut.stays_down);
                let failed = EventData::JobFailed { cut: cut.is_some(), stays_down };
                failure = Some(event(failed, format!("the run failed: {cause}")));
            }
            LastRun::Stopped => {}
        }
        // The later runs on other nodes would never clear a failure that this node keeps.
        let result = if cut.is_some() && situation.is_leaving { LastRun::Stopped } else { result };

        job.set_result(result);
        self.quiet = 0..0;

        self.unexplained.retain(|path| *path != line.path);
        if failure.is_some() && cut.is_none() {
            self.unexplained.push(line.path.clone());
        }
        failure
    }

    /// Charges each run that has just failed to a dependency that fails its health check, once the
    /// checks that the failure has prompted are over. Returns the jobs whose rows have changed.
    pub(crate) fn assign_blame(&mut self, engine: &Engine, health: &HealthMonitor) -> Vec<PathId> {
        let mut changed = Vec::new();

        for path in std::mem::take(&mut self.unexplained) {
            let Some((job, id)) = self.by_path.get_mut(&*path).zip(engine.find(&path)) else {
                continue;
            };
            let dependency = health.failing_dependency(engine, id);
            let awaits_check = dependency.is_none() && health.is_checking_dependency(engine, id);

            if dependency.is_some() || awaits_check != job.awaits_check {
                changed.push(id);
            }
            if let Some(dependency) = dependency {
                job.saved.failed_for = Some(engine.path(dependency));
                job.is_unsaved = true;
                self.quiet = 0..0;
            }

            job.awaits_check = awaits_check;
            if awaits_check {
                self.unexplained.push(path);
            }
        }

        changed
    }
}

fn suspension(job: &str) -> String {
    let supervisor = parent(job).unwrap_or(job);
    format!("its schedule is suspended; woodward start {supervisor} resumes it without a run")
}
