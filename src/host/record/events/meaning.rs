//! Classifies events. `why`, incidents, availability and the restart counters all decide from
//! [`Meaning`], so they agree on what is a failure and what an operator has requested.
//!
//! [`End::failure`] is the one answer to whether an exit was a failure.

// The small build has no incidents and no counters, which read some of the details.
#![cfg_attr(not(feature = "full"), allow(dead_code))]

use woodward_engine::{ByApply, Exit, Reason, RestartReason};

use super::fact::FactLine;
use super::kinds::EventKind;
use super::typed::{End, EventData, External, StartFailure, TreeOutcome};
use crate::record::analysis::condition::ProblemKind;
use crate::record::{Who, format};

/// The longest time between a failure and the event that charges it to a dependency, in
/// milliseconds.
pub const BLAME_DELAY: u64 = 2000;

/// What an event means for the child that it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Meaning<'a> {
    /// A daemon has started. Unless it `follows` another one, incident and generation numbers start
    /// over.
    DaemonStart {
        follows: bool,
    },
    Starting,
    /// A new daemon has found the child running.
    Adopted,
    Ready,
    /// The child has finished its work, or had none.
    Completed,
    /// A socket-activated service waits for the next connection.
    Resting,
    /// The child itself has failed. One failure can have several events, all with the same
    /// generation.
    Failure(Failure),
    /// A supervisor could not start one of its children, which has an event of its own.
    ChildNotStarted,
    /// The child has exited successfully by itself. That is a failure only if [`Meaning::Restart`],
    /// [`Meaning::Backoff`], [`Meaning::GaveUp`] or [`Meaning::Blame`] follows.
    NormalExit,
    /// woodward asks the child to stop. Supervisors, tasks and external children get no signal.
    StopRequest {
        has_signal: bool,
    },
    /// The child has exited as it was asked to.
    Stopped,
    /// The supervisor restarts the child after its failure.
    Restart,
    Backoff,
    /// A restart limit is exceeded, or the child is parked.
    GaveUp,
    /// Something has made a failure or a stop worse, such as a hook that failed.
    Complication,
    /// The child is restarted because of a sibling.
    WithSibling,
    /// The child's last exit is charged to a dependency. The event belongs to that dependency's
    /// incident.
    Blame {
        dependency: &'a str,
    },
    /// The child's exit shuts its supervisor down, as the tree file specifies.
    AutoShutdown,
    /// The child keeps running, but fails its health check or overruns its schedule.
    Impaired,
    /// The child passes its health check again.
    Restored,
    Command(Command),
    /// An external child waits for a provider that an operator has stopped.
    ProviderStopped,
    /// A configuration has taken effect. [`Meaning::Changed`] follows for each child that it
    /// affects.
    Applied,
    Changed(ByApply),
    TreeEnd {
        is_failure: bool,
    },
    /// A new daemon has killed a process that is no longer in the tree.
    Evicted,
    /// The child has joined the list of problems.
    ProblemOpened(Opened<'a>),
    /// The child's problem has been over since `until`.
    ProblemClosed {
        until: u64,
    },
    /// The event changes nothing about the child, or it is about the host.
    Other,
}

/// An entry of the list of problems, as it was when it was opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Opened<'a> {
    /// The kind of event that usually starts such a problem.
    pub(crate) kind: EventKind,
    /// Whether the root should be up and is not, as opposed to being impaired or having crashed
    /// once.
    pub(crate) is_outage: bool,
    /// The path of the root cause, and the sentence that describes it.
    pub(crate) root: &'a str,
    pub(crate) cause: &'a str,
    pub(crate) since: u64,
}

impl<'a> Opened<'a> {
    pub(crate) fn new(kind: &ProblemKind, root: &'a str, cause: &'a str, since: u64) -> Opened<'a> {
        let is_outage =
            matches!(kind, ProblemKind::Down | ProblemKind::Parked | ProblemKind::Ended);
        Opened { kind: EventKind::named(kind.name()), is_outage, root, cause, since }
    }
}

/// How a child has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// It has exited with an error, or the external service has gone down.
    Exit,
    /// A signal that was not part of a stop has killed it.
    Signal {
        by_operator: bool,
    },
    OutOfMemory,
    /// It has exited, and its exit status is unknown.
    Unobserved,
    Unhealthy,
    /// It has exceeded `ready.within` or `runtime_max`.
    TimedOut,
    /// It could not be started, or did not become ready.
    Start,
}

/// What an operator has requested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Command {
    Start,
    Stop,
    Restart,
    Hold,
    /// A hold has ended. The event names no operator if the hold has expired.
    Release,
    Signal,
    Reload,
    Exec,
    /// A line was typed into a console.
    Input,
    Silence,
    /// A resource limit was set or reset.
    Set,
}

impl Command {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Command::Start => "start",
            Command::Stop => "stop",
            Command::Restart => "restart",
            Command::Hold => "hold",
            Command::Release => "release",
            Command::Signal => "signal",
            Command::Reload => "reload",
            Command::Exec => "exec",
            Command::Input => "input",
            Command::Silence => "silence",
            Command::Set => "set",
        }
    }

    /// Returns a word such as `stopped`, if the command changes how the child is supervised.
    pub(crate) fn participle(self) -> Option<&'static str> {
        match self {
            Command::Start => Some("started"),
            Command::Stop => Some("stopped"),
            Command::Restart => Some("restarted"),
            Command::Hold => Some("held"),
            Command::Release => Some("released"),
            Command::Signal
            | Command::Reload
            | Command::Exec
            | Command::Input
            | Command::Silence
            | Command::Set => None,
        }
    }
}

impl Failure {
    /// Describes the failure in `event` in one clause, such as `exit 3` or `killed by SIGKILL`.
    pub(crate) fn describe(self, event: &FactLine) -> String {
        match self {
            Failure::Signal { by_operator: true } => {
                format!("{}, sent by an operator", self.summarize(event))
            }
            Failure::Signal { .. } if event.exit().is_none_or(|end| end.error.is_none()) => {
                self.summarize(event)
            }
            _ if event.has_kind(EventKind::Ended) => event.outcome().to_owned(),
            _ => event.text.clone(),
        }
    }

    /// Like [`Failure::describe`], but without the details that differ from one occurrence to the
    /// next.
    pub(crate) fn summarize(self, event: &FactLine) -> String {
        let exit = format::exit(event.exit_status().unwrap_or(Exit::Unknown));
        let external: External<'_> = event.part();
        let text = match self {
            Failure::Exit if event.is_planned_exit() => {
                "an operator has stopped the external service"
            }
            Failure::Exit if external.external => {
                external.device_change.unwrap_or("the external service went down")
            }
            Failure::Exit => return exit,
            Failure::Signal { .. } => return format!("killed by {exit}"),
            Failure::OutOfMemory => "out of memory",
            Failure::Unobserved => "unknown: its exit was not observed",
            Failure::Unhealthy => "its health check failed",
            Failure::TimedOut => "not ready in time",
            Failure::Start => event.outcome(),
        };
        text.to_owned()
    }
}

impl End<'_> {
    /// Returns how the child has failed, or `None` if it has exited normally or as it was asked to.
    pub fn failure(&self) -> Option<Failure> {
        Some(match (self.reason, self.exit) {
            (Some(Reason::Sick), _) => Failure::Unhealthy,
            (Some(Reason::NotReady), _) => Failure::TimedOut,
            _ if self.asked => return None,
            (Some(Reason::Normal | Reason::Shutdown | Reason::ShutdownTerm), _) => return None,
            _ if self.out_of_memory => Failure::OutOfMemory,
            (_, Some(Exit::Signal(_))) => Failure::Signal { by_operator: self.by_operator },
            (_, Some(Exit::Unknown)) => Failure::Unobserved,
            _ => Failure::Exit,
        })
    }
}

impl FactLine {
    /// Classifies the event.
    #[doc(hidden)]
    pub fn meaning(&self) -> Meaning<'_> {
        let time = |at: Option<u64>| at.map_or(self.at, |at| at.min(self.at));

        match self.event() {
            EventData::DaemonStarted { follows, .. } => Meaning::DaemonStart { follows },
            EventData::Starting { .. } => Meaning::Starting,

            EventData::Ended { end } => match end.failure() {
                Some(failure) => Meaning::Failure(failure),
                None if end.asked => Meaning::Stopped,
                None => Meaning::NormalExit,
            },
            EventData::Sick { .. } => Meaning::Failure(Failure::Unhealthy),
            EventData::StartFailed { why: Some(StartFailure::Child), .. } => {
                Meaning::ChildNotStarted
            }
            EventData::StartFailed { out_of_memory: true, .. } => {
                Meaning::Failure(Failure::OutOfMemory)
            }
            EventData::StartFailed { .. } => Meaning::Failure(Failure::Start),
            EventData::JobSkipped { .. } | EventData::HealthFailing { .. } => Meaning::Impaired,
            EventData::HealthRestored { .. } => Meaning::Restored,

            EventData::Asked { signal, .. } => {
                Meaning::StopRequest { has_signal: signal.is_some() }
            }
            EventData::Restart { restart } if restart.reason == RestartReason::Requested => {
                Meaning::Command(Command::Restart)
            }
            EventData::Restart { .. } => Meaning::Restart,
            EventData::Backoff { .. } => Meaning::Backoff,
            EventData::LimitExceeded { .. } | EventData::Parked { .. } => Meaning::GaveUp,
            EventData::DraggedAlong { .. } => Meaning::WithSibling,
            EventData::DependencyDown { dependency } => Meaning::Blame { dependency },
            EventData::CoreDump { .. } => Meaning::Complication,

            EventData::Held { .. } => Meaning::Command(Command::Hold),
            EventData::Silenced { .. } => Meaning::Command(Command::Silence),

            EventData::LimitSet { .. } => Meaning::Command(Command::Set),
            EventData::Applied { .. } => Meaning::Applied,
            EventData::StartedByApply { .. } => Meaning::Changed(ByApply::Started),
            EventData::StoppedByApply { .. } => Meaning::Changed(ByApply::Stopped),
            EventData::RestartedByApply { .. } => Meaning::Changed(ByApply::Restarted),
            EventData::TreeEnded { how, exit, cause, .. } => {
                let is_orderly = matches!(how, Some(TreeOutcome::Stopped | TreeOutcome::Shutdown))
                    || matches!(exit, Some(Exit::Code(0) | Exit::Reason(Reason::Normal)));
                Meaning::TreeEnd { is_failure: !is_orderly || cause.is_some() }
            }

            EventData::ProblemOpened { entry } => Meaning::ProblemOpened(Opened::new(
                &entry.problem.unwrap_or(ProblemKind::Other(String::new())),
                entry.root.unwrap_or(&self.path),
                entry.cause.unwrap_or(&self.text),
                time(entry.since),
            )),
            EventData::ProblemClosed { until, .. } => Meaning::ProblemClosed { until: time(until) },
            EventData::Plain(kind) => meaning_of_kind(kind),
            _ => Meaning::Other,
        }
    }

    /// Returns whether the event reports a failure of its child itself.
    #[doc(hidden)]
    pub fn is_failure(&self) -> bool {
        matches!(self.meaning(), Meaning::Failure(_))
    }

    /// Returns whether the child has failed, or has exited normally without a request. Either can
    /// make its supervisor give up.
    #[doc(hidden)]
    pub fn is_unrequested_end(&self) -> bool {
        matches!(self.meaning(), Meaning::Failure(_) | Meaning::NormalExit)
    }

    /// Returns whether the event takes a failure off the restart count without naming a dependency
    /// as its cause.
    #[doc(hidden)]
    pub fn keeps_own_cause(&self) -> bool {
        let marks = self.marks();
        marks.own_failure || marks.keeps_cause
    }

    /// Returns the data of an `ended` event.
    #[doc(hidden)]
    pub fn exit(&self) -> Option<End<'_>> {
        if let EventData::Ended { end } = self.event() { Some(end) } else { None }
    }

    /// Returns the status of an exit, also of one before the child was ready.
    pub(crate) fn exit_status(&self) -> Option<Exit> {
        match self.event() {
            EventData::Ended { end } => end.exit,
            EventData::StartFailed { exit, .. } => exit,
            _ => None,
        }
    }

    /// Returns whether the event ends a saved stop that its unmounted disk still has.
    #[doc(hidden)]
    pub fn leaves_saved_stop(&self) -> bool {
        self.has_kind(EventKind::Saved) && self.marks().subject.is_some()
    }

    /// Returns the PID of a `started` event.
    #[doc(hidden)]
    pub fn started_pid(&self) -> Option<i32> {
        if let EventData::Started { pid, .. } = self.event() { pid } else { None }
    }

    /// Returns whether the event is the start of a supervisor.
    #[doc(hidden)]
    pub fn starts_supervisor(&self) -> bool {
        self.event() == EventData::Starting { supervisor: true }
    }

    /// Returns whether the event is the start of the first daemon of a run.
    #[doc(hidden)]
    pub fn begins_run(&self) -> bool {
        self.has_kind(EventKind::DaemonStarted)
            && self.meaning() == Meaning::DaemonStart { follows: false }
    }

    /// Returns the boot ID of a `daemon_started` event.
    #[doc(hidden)]
    pub fn boot(&self) -> Option<&str> {
        if let EventData::DaemonStarted { boot, .. } = self.event() { boot } else { None }
    }

    /// Returns the operator who made the request.
    #[doc(hidden)]
    pub fn operator(&self) -> Option<Who> {
        let marks = self.marks();
        Some(Who { by: marks.by?.to_owned(), text: marks.text.map(str::to_owned) })
    }

    /// Returns why a tree has given up, if its `tree_ended` event says so.
    #[doc(hidden)]
    pub fn give_up_text(&self) -> Option<&str> {
        if let EventData::TreeEnded { cause, .. } = self.event() { cause } else { None }
    }

    /// Like [`FactLine::tree_failure`], as the text that was recorded.
    #[doc(hidden)]
    pub fn tree_failure_text(&self) -> Option<&str> {
        let has_failed = self.meaning() == Meaning::TreeEnd { is_failure: true };
        has_failed.then(|| self.give_up_text().unwrap_or_else(|| self.outcome()))
    }

    /// Returns the epoch of the failover group that the event is about.
    #[doc(hidden)]
    pub fn epoch(&self) -> Option<u64> {
        match self.event() {
            EventData::GroupGiven { epoch, .. }
            | EventData::GroupStarting { epoch }
            | EventData::GroupStopping { epoch }
            | EventData::GroupStuck { epoch }
            | EventData::GroupActive { epoch, .. }
            | EventData::GroupDown { epoch, .. } => epoch,
            _ => None,
        }
    }

    /// Returns whether an external child has exited because an operator has stopped its provider.
    /// Its supervisor handles that as a failure, but the downtime is planned.
    #[doc(hidden)]
    pub fn is_planned_exit(&self) -> bool {
        self.has_kind(EventKind::Ended) && self.part::<External<'_>>().planned
    }

    /// Returns whether the event reports the end of a run.
    #[doc(hidden)]
    pub fn ends_run(&self) -> bool {
        use EventKind::{Declined, Done, Ended, StartFailed};
        matches!(self.event_kind(), Ended | StartFailed | Done | Declined)
    }

    /// Returns whether the child no longer exists after this event.
    pub(crate) fn removes_child(&self) -> bool {
        self.ends_run() && self.marks().removed
    }

    /// Returns whether the event shows that its child is a scheduled job.
    pub(crate) fn is_of_job(&self) -> bool {
        use EventKind::{JobDue, JobFailed, JobMissed, JobReplaced, JobSkipped};
        [JobDue, JobFailed, JobMissed, JobReplaced, JobSkipped]
            .into_iter()
            .any(|kind| self.has_kind(kind))
    }

    /// Returns whether `woodward chaos` has sent SIGKILL to the child.
    pub(crate) fn is_injected_kill(&self) -> bool {
        matches!(
            self.event(),
            EventData::Chaos {
                fault: Some("kill" | "kill-one" | "kill-all" | "slow-start" | "exec-failure"),
                ..
            }
        )
    }

    /// Returns the paths that are down because of a problem, given its `problem_opened` event.
    pub(crate) fn affected_paths(&self) -> impl Iterator<Item = &str> {
        let paths = if let EventData::ProblemOpened { entry } = self.event() {
            entry.affected
        } else {
            None
        };
        paths.into_iter().flatten()
    }
}

/// Classifies an event that has no data of its own.
fn meaning_of_kind(kind: EventKind) -> Meaning<'static> {
    match kind {
        EventKind::Adopted => Meaning::Adopted,
        EventKind::Ready => Meaning::Ready,
        EventKind::Done | EventKind::Declined => Meaning::Completed,
        EventKind::Rests => Meaning::Resting,
        EventKind::AutoShutdown => Meaning::AutoShutdown,
        EventKind::Killed
        | EventKind::Stuck
        | EventKind::OutOfMemory
        | EventKind::HookFailed
        | EventKind::BackgroundKilled => Meaning::Complication,

        EventKind::StartedByHand => Meaning::Command(Command::Start),
        EventKind::StoppedByHand => Meaning::Command(Command::Stop),
        EventKind::Released => Meaning::Command(Command::Release),
        EventKind::Signalled => Meaning::Command(Command::Signal),
        EventKind::Reloaded => Meaning::Command(Command::Reload),
        EventKind::ExecStarted => Meaning::Command(Command::Exec),
        EventKind::ConsoleInput => Meaning::Command(Command::Input),
        EventKind::ProviderStopped => Meaning::ProviderStopped,
        EventKind::Evicted => Meaning::Evicted,
        _ => Meaning::Other,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: &str, text: &str) -> FactLine {
        FactLine::note(0, 1, "t/a", 1, kind, text.to_owned())
    }

    #[test]
    fn a_restart_that_is_not_counted_need_not_be_a_command() {
        let restart = || event("restart", "").with("count", 0).with("period", 60);
        assert_eq!(restart().meaning(), Meaning::Command(Command::Restart));
        assert_eq!(restart().with("own_limit", true).meaning(), Meaning::Restart);
        assert_eq!(restart().with("own_limit", true).with("period", 0).meaning(), Meaning::Restart);
    }

    #[test]
    fn fields_mean_what_the_sentences_of_earlier_releases_meant() {
        let killed = |text| event("ended", text).with("exit_signal", 9);
        for (new, old, failure) in [
            (
                killed("").with("by_operator", true),
                killed("ended: SIGKILL, sent by an operator"),
                Failure::Signal { by_operator: true },
            ),
            (
                killed("").with("out_of_memory", true),
                killed("").with("error", "killed by the kernel: out of memory, memory_max 1G"),
                Failure::OutOfMemory,
            ),
            (
                event("ended", "").with("unobserved", true),
                event("ended", "").with("exit", "not known"),
                Failure::Unobserved,
            ),
        ] {
            assert_eq!([new.meaning(), old.meaning()], [Meaning::Failure(failure); 2]);
        }

        let task = event("ended", "").with("error", "the GPU is out of memory");
        assert_eq!(task.meaning(), Meaning::Failure(Failure::Exit));
    }
}
