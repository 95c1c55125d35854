//! Renders the sentences of a row from its typed record.

use std::fmt::{self, Display, Formatter};
use std::time::Duration;

use super::{Cause, ChildState, JobState, LastRun};
use crate::record::Who;
use crate::record::format::{self, leaf, span};
use crate::record::view::State;
use crate::record::waits::Protection;

impl Display for Cause {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Cause::Exited { code } => write!(f, "exit {code}"),
            Cause::Killed { signal } => write!(f, "killed by {}", format::signal(*signal)),
            Cause::OutOfMemory { detail }
            | Cause::Ended { detail }
            | Cause::ExitedBeforeReady { detail, .. }
            | Cause::StartFailed { detail }
            | Cause::Applied { detail }
            | Cause::ExternalUnknown { detail } => f.write_str(detail),
            Cause::NotReady { detail: Some(detail) } => write!(f, "not ready in time: {detail}"),
            Cause::NotReady { detail: None } => f.write_str("not ready in time"),
            Cause::RuntimeExceeded => f.write_str("it exceeded `runtime_max`"),
            Cause::CutShort { detail } => write!(f, "it was cut short because {detail}"),
            Cause::Unhealthy { detail: Some(detail) } => write!(f, "health: {detail}"),
            Cause::Unhealthy { detail: None } => f.write_str("its health check failed"),
            Cause::Daemonized => f.write_str("went into the background and was killed"),
            Cause::Unkillable => f.write_str("killed, but has not exited"),
            Cause::LimitExceeded { intensity: 0, last, .. } => {
                write!(f, "{last}, and the restart limit is 0")
            }
            Cause::LimitExceeded { intensity, period, last } => {
                let period = span(Duration::from_secs((*period).into()));
                write!(f, "{last}, {} times in {period}", intensity.saturating_add(1))
            }
            Cause::GaveUp { .. } => {
                write!(f, "gave up: {}", self.give_up_text().unwrap_or_default())
            }
            Cause::InvalidConfiguration { detail } => write!(f, "invalid configuration: {detail}"),
            Cause::RestartedAfter { last } => write!(f, "restarted after it {last}"),

            Cause::DependencyDown { path } => write!(f, "exited when {} went down", leaf(path)),
            Cause::RestartedWith { path } => write!(f, "restarted with {}", leaf(path)),
            Cause::StoppedWith { path } => write!(f, "stopped with {}", leaf(path)),
            Cause::StartedWith { path } => write!(f, "started with {}", leaf(path)),
            Cause::DroppedWith { path } => {
                write!(f, "stopped with its sibling {} and not restarted", leaf(path))
            }

            Cause::Stopped { operator, saved: false } => {
                write!(f, "stopped by {}", name(operator.as_ref()))
            }
            Cause::Stopped { operator, saved: true } => {
                write!(f, "stopped by {} (saved)", name(operator.as_ref()))
            }
            Cause::Started { operator } => write!(f, "started by {}", name(operator.as_ref())),
            Cause::Restarted { operator } => write!(f, "restarted by {}", name(operator.as_ref())),
            Cause::Held { operator } => write!(f, "held by {}", name(operator.as_ref())),
            Cause::Removed => f.write_str("stopped by apply: no longer in the tree"),
            Cause::Inactive => f.write_str("its unit is inactive"),
            Cause::Manual => f.write_str("manual start only"),

            Cause::WaitingFor { path } => write!(f, "waiting for {path}"),
            Cause::DeviceMissing { device, is_mount: true } => write!(f, "{device} is not mounted"),
            Cause::DeviceMissing { device, .. } => write!(f, "the device {device} is missing"),
            Cause::ExternalStopped => f.write_str("an operator has stopped the external service"),
            Cause::ExternalDown => f.write_str("the external service is not available"),
            Cause::Unknown => f.write_str("unknown cause"),
        }
    }
}

fn name(operator: Option<&Who>) -> &dyn Display {
    match operator {
        Some(operator) => operator,
        None => &"an operator",
    }
}

impl Cause {
    /// Returns the reason that a row shows. `is_declared_normal` marks an exit status that only the
    /// tree file makes a success.
    pub fn describe(&self, is_declared_normal: bool) -> String {
        if is_declared_normal { format!("{self} (a normal exit)") } else { self.to_string() }
    }

    /// Describes why a supervisor gave up, such as `site/web: exit 1`. Returns `None` for other
    /// causes.
    pub fn give_up_text(&self) -> Option<String> {
        let Cause::GaveUp { path, essential, last } = self else { return None };

        Some(match path {
            Some(path) if *essential => format!("essential service {path}: {last}"),
            Some(path) => format!("{path}: {last}"),
            None if *essential => format!("an essential service failed: {last}"),
            None => last.to_string(),
        })
    }
}

impl Display for LastRun {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            LastRun::Succeeded => f.write_str("last run succeeded"),
            LastRun::Failed { cause } => write!(f, "last run failed: {cause}"),
            LastRun::Stopped => f.write_str("last run was stopped before it finished"),
        }
    }
}

impl JobState {
    /// Describes the last run, such as `last run succeeded`.
    pub(crate) fn result(&self) -> Option<String> {
        Some(match self.last_run.as_ref()? {
            LastRun::Succeeded if self.may_have_run_elsewhere => {
                "last run on this node succeeded".to_owned()
            }
            run => run.to_string(),
        })
    }

    /// Returns the clause for a job without a result.
    pub(crate) fn lack_of_result(&self) -> &'static str {
        if self.may_have_run_elsewhere {
            "has not run on this node since its group started"
        } else {
            "has not run yet"
        }
    }

    fn reason(&self, state: State) -> Option<String> {
        if let Some(lost_runs) = self.missed.as_ref().or(self.skipped.as_ref()) {
            return Some(lost_runs.clone());
        }
        match self.result() {
            None if state == State::Done => Some(self.lack_of_result().to_owned()),
            result => result,
        }
    }
}

impl ChildState {
    /// Describes that the service is busy, and which operation waits for it.
    pub(crate) fn busy(&self) -> Option<String> {
        self.delay().or_else(|| self.is_busy.then(|| "busy".to_owned()))
    }

    /// Like [`ChildState::busy`], but only if an operation waits for the service.
    pub fn delay(&self) -> Option<String> {
        let delayed = self.delayed.as_ref()?;
        let state = if self.is_busy { "busy" } else { "being probed" };

        Some(format!("{state}, delaying {}", delayed.operation))
    }

    /// Adds the job, the busy state and a pending restart to the row's text, once the record is
    /// complete. Clients of earlier releases recognize this wording.
    pub fn complete_text(&mut self) {
        if let Some(job) = &self.job {
            self.reason = job.reason(self.state);
            self.waits_for = Some(format!("schedule: {}", job.schedule));
        }
        for clause in self.protection.as_deref().map(Protection::clauses).unwrap_or_default() {
            self.add_to_reason(&clause);
        }
        if let Some(busy) = self.busy() {
            self.add_to_reason(&busy);
        }
        if self.is_outdated {
            self.add_to_reason("restart pending");
        }
    }

    /// Appends a clause to the row's reason.
    pub fn add_to_reason(&mut self, clause: &str) {
        match &mut self.reason {
            Some(reason) => reason.extend(["; ", clause]),
            None => self.reason = Some(clause.to_owned()),
        }
    }
}
