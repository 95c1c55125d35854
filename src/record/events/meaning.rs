//! Classifies events. `why`, incidents, availability and the restart counters all decide from [`Meaning`], so
//! they agree on what is a failure and what an operator has requested.
//!
//! Only the kind and the fields of an event are read here. [`super::older`] fills in what earlier releases
//! recorded only as text.

// The small build has no incidents and no counters, which read some of the details.
#![cfg_attr(not(feature = "full"), allow(dead_code))]

use woodward_engine::ByApply;

use super::fact::FactLine;
use super::kinds::EventKind;
use super::older;

/// The longest time between a failure and the event that charges it to a dependency, in milliseconds.
pub(crate) const BLAME_DELAY: u64 = 2000;

/// What an event means for the child that it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning<'a> {
    /// A daemon has started. Unless it `follows` another one, incident and generation numbers start over.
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
    /// The child itself has failed. One failure can have several events, all with the same generation.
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
    /// The child's last exit is charged to a dependency. The event belongs to that dependency's incident.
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
    /// A configuration has taken effect. [`Meaning::Changed`] follows for each child that it affects.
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
pub(crate) struct Opened<'a> {
    pub kind: &'a str,
    /// The path of the root cause, and the sentence that describes it.
    pub root: &'a str,
    pub cause: &'a str,
    pub since: u64,
}

impl Opened<'_> {
    /// Returns whether the root should be up and is not, as opposed to being impaired or having crashed once.
    pub(crate) fn is_outage(&self) -> bool {
        matches!(self.kind, "down" | "parked" | "ended")
    }
}

/// How a child has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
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
pub(crate) enum Command {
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
            Command::Signal | Command::Reload | Command::Exec | Command::Input | Command::Silence => None,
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
            Failure::Signal { .. } if event.word("error").is_none() => self.summarize(event),
            _ if event.has_kind(EventKind::Ended) => event.outcome().to_owned(),
            _ => event.text.clone(),
        }
    }

    /// Like [`Failure::describe`], but without the details that differ from one occurrence to the next.
    pub(crate) fn summarize(self, event: &FactLine) -> String {
        let exit = event.word("exit").unwrap_or("not known");
        let text = match self {
            Failure::Exit if event.is_planned_exit() => "an operator has stopped the external service",
            Failure::Exit if event.flag("external") => {
                event.word("device_change").unwrap_or("the external service went down")
            }
            Failure::Exit => exit,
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

impl FactLine {
    /// Classifies the event.
    pub(crate) fn meaning(&self) -> Meaning<'_> {
        let word = |name| self.word(name).unwrap_or_default();
        let time = |name| self.number(name).map_or(self.at, |at| at.min(self.at));

        match self.event_kind() {
            EventKind::DaemonStarted => Meaning::DaemonStart { follows: self.flag("follows") },
            EventKind::Starting => Meaning::Starting,
            EventKind::Adopted => Meaning::Adopted,
            EventKind::Ready => Meaning::Ready,
            EventKind::Done | EventKind::Declined => Meaning::Completed,
            EventKind::Rests => Meaning::Resting,

            EventKind::Ended => self.meaning_of_exit(),
            EventKind::Sick => Meaning::Failure(Failure::Unhealthy),
            EventKind::StartFailed if word("why") == "child" => Meaning::ChildNotStarted,
            EventKind::StartFailed if self.is_out_of_memory() => Meaning::Failure(Failure::OutOfMemory),
            EventKind::StartFailed => Meaning::Failure(Failure::Start),
            EventKind::HealthFailing | EventKind::JobSkipped => Meaning::Impaired,
            EventKind::HealthRestored => Meaning::Restored,

            EventKind::Asked => Meaning::StopRequest { has_signal: self.word("signal").is_some() },
            EventKind::Restart if self.is_requested_restart() => Meaning::Command(Command::Restart),
            EventKind::Restart => Meaning::Restart,
            EventKind::Backoff => Meaning::Backoff,
            EventKind::LimitExceeded | EventKind::Parked => Meaning::GaveUp,
            EventKind::DraggedAlong => Meaning::WithSibling,
            EventKind::DependencyDown => Meaning::Blame { dependency: word("dependency") },
            EventKind::AutoShutdown => Meaning::AutoShutdown,
            EventKind::Killed
            | EventKind::Stuck
            | EventKind::OutOfMemory
            | EventKind::CoreDump
            | EventKind::HookFailed
            | EventKind::BackgroundKilled => Meaning::Complication,

            EventKind::StartedByHand => Meaning::Command(Command::Start),
            EventKind::StoppedByHand => Meaning::Command(Command::Stop),
            EventKind::Held => Meaning::Command(Command::Hold),
            EventKind::Released => Meaning::Command(Command::Release),
            EventKind::Signalled => Meaning::Command(Command::Signal),
            EventKind::Reloaded => Meaning::Command(Command::Reload),
            EventKind::ExecStarted => Meaning::Command(Command::Exec),
            EventKind::ConsoleInput => Meaning::Command(Command::Input),
            EventKind::Silenced => Meaning::Command(Command::Silence),
            EventKind::ProviderStopped => Meaning::ProviderStopped,

            EventKind::Applied => Meaning::Applied,
            EventKind::StartedByApply => Meaning::Changed(ByApply::Started),
            EventKind::StoppedByApply => Meaning::Changed(ByApply::Stopped),
            EventKind::RestartedByApply => Meaning::Changed(ByApply::Restarted),
            EventKind::TreeEnded => Meaning::TreeEnd { is_failure: self.has_tree_failed() },
            EventKind::Evicted => Meaning::Evicted,

            EventKind::ProblemOpened => Meaning::ProblemOpened(Opened {
                kind: word("problem"),
                root: self.word("root").unwrap_or(&self.path),
                cause: self.word("cause").unwrap_or(&self.text),
                since: time("since"),
            }),
            EventKind::ProblemClosed => Meaning::ProblemClosed { until: time("until") },
            _ => Meaning::Other,
        }
    }

    fn meaning_of_exit(&self) -> Meaning<'static> {
        Meaning::Failure(match self.word("reason") {
            Some("sick") => Failure::Unhealthy,
            Some("not_ready") => Failure::TimedOut,
            _ if self.flag("asked") => return Meaning::Stopped,
            Some("normal" | "shutdown") => return Meaning::NormalExit,
            _ if self.is_out_of_memory() => Failure::OutOfMemory,
            _ if self.number("exit_signal").is_some() => {
                Failure::Signal { by_operator: self.flag("by_operator") || older::was_sent_by_operator(self) }
            }
            _ if self.flag("unobserved") || older::was_unobserved(self) => Failure::Unobserved,
            _ => Failure::Exit,
        })
    }

    fn is_out_of_memory(&self) -> bool {
        self.flag("out_of_memory") || older::was_out_of_memory(self)
    }

    /// Two automatic restarts are not counted either: that of an external child, which has its own limit, and
    /// that after `min_uptime`, which has no period.
    fn is_requested_restart(&self) -> bool {
        self.number("count") == Some(0) && !self.flag("own_limit") && self.number("period") != Some(0)
    }

    fn has_tree_failed(&self) -> bool {
        let is_orderly = matches!(self.word("how"), Some("stopped" | "shutdown"))
            || self.number("exit_code") == Some(0)
            || self.word("exit") == Some("normal");
        !is_orderly || self.word("cause").is_some()
    }

    /// Returns whether an external child has exited because an operator has stopped its provider. Its
    /// supervisor handles that as a failure, but the downtime is planned.
    pub(crate) fn is_planned_exit(&self) -> bool {
        self.has_kind(EventKind::Ended) && self.flag("planned")
    }

    /// Returns whether an `ended` event has a status that counts as a success.
    pub(crate) fn has_exited_successfully(&self) -> bool {
        self.word("reason") == Some("normal") || self.number("exit_code") == Some(0)
    }

    /// Returns whether the event shows that its child is a scheduled job.
    pub(crate) fn is_of_job(&self) -> bool {
        use EventKind::{JobDue, JobFailed, JobMissed, JobReplaced, JobSkipped};
        [JobDue, JobFailed, JobMissed, JobReplaced, JobSkipped].into_iter().any(|kind| self.has_kind(kind))
    }

    /// Returns whether `woodward chaos` has sent SIGKILL to the child.
    pub(crate) fn is_injected_kill(&self) -> bool {
        self.has_kind(EventKind::Chaos)
            && matches!(
                self.word("fault"),
                Some("kill" | "kill-one" | "kill-all" | "slow-start" | "exec-failure")
            )
    }

    /// Returns why a lease has ended, given its `term_over` event.
    pub(crate) fn end_of_lease(&self) -> Option<&str> {
        self.word("why").or_else(|| older::end_of_lease(self))
    }

    /// Returns the paths that are down because of a problem, given its `problem_opened` event.
    pub(crate) fn affected_paths(&self) -> impl Iterator<Item = &str> {
        let paths = self.fields.get("affected").and_then(|paths| paths.as_array());
        paths.into_iter().flatten().filter_map(|path| path.as_str())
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
        assert_eq!(restart().with("period", 0).meaning(), Meaning::Restart);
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
