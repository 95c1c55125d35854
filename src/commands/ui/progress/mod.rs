//! Prints the progress of a start, stop, restart or apply as the daemon reports it.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_engine::Exit;
use woodward_host::os::clock;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::{EventData, External};
use woodward_host::record::format::printable;
use woodward_host::record::format::{self, about, leaf, parent};
use woodward_host::record::state::ChildState;
use woodward_host::record::view::State;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::timestamps::Timestamp;
use woodward_runtime::apply::What;
use woodward_server::control::api::{Command, Step};

use crate::ui::page;
use crate::ui::style::{Style, blanks, width};

/// With this many milliseconds between a stop and a start, the time until readiness could be taken
/// for a slow start.
const LONG_GAP: u64 = 5000;

/// The request whose progress is printed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Activity {
    Command(Command),
    Apply,
    Shutdown,
}

impl Activity {
    fn starts(self) -> bool {
        matches!(self, Activity::Command(command) if command.starts())
    }
}

impl std::fmt::Display for Activity {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Activity::Command(command) => command.name(),
            Activity::Apply => "apply",
            Activity::Shutdown => "shutdown",
        })
    }
}

/// Formats the daemon's progress messages as text.
///
/// A service gets one line, when it has reached its new state. Supervisors get none. Everything
/// that goes wrong is printed as it happens.
pub(crate) struct ProgressPrinter {
    verb: Activity,
    path: String,
    wait: bool,
    style: Style,
    children: BTreeMap<String, Progress>,
    /// The outcomes received, with `None` for success. An apply has one outcome per tree.
    outcomes: Vec<Option<Failure>>,
    /// The result for a failover group that is up on another node, which the local row does not
    /// show.
    remote_state: Option<String>,
    /// Whether the caller summarizes a tree that is up, once it has looked at the services.
    pub(crate) leaves_out_up: bool,
    /// Whether the probe of a service has reached another process, so that it may not be up.
    has_taken_port: bool,
}

/// What is known about the change of one child.
#[derive(Default)]
struct Progress {
    /// The operation in progress, and its start time in milliseconds since the Unix epoch.
    operation: Option<(Operation, u64)>,
    /// When an apply asked the previous process to stop.
    down_since: Option<u64>,
    /// Whether an apply restarts it while the other instances of its pool keep their processes.
    is_in_turn: bool,
    /// The PID of the main process, from the `started` event.
    pid: Option<i32>,
    is_supervisor: bool,
    /// What an apply does with the child, as long as no line has reported that.
    expected: Option<What>,
    /// Why the command changes the child. It is added to the child's next line.
    reason: Option<String>,
    /// A description that is printed only if no later line takes its place.
    withheld: Option<Withheld>,
}

#[derive(Clone, Copy, PartialEq)]
enum Operation {
    Start,
    Stop,
}

enum Withheld {
    /// A stop that a start is expected to follow.
    Stop(String),
    /// The start of the requested service, and its shorter form for the final line.
    Start { description: String, summary: String },
}

impl ProgressPrinter {
    pub(crate) fn new(verb: Activity, path: &str, wait: bool, style: Style) -> ProgressPrinter {
        ProgressPrinter {
            verb,
            path: path.to_owned(),
            wait,
            style,
            children: BTreeMap::new(),
            outcomes: Vec::new(),
            remote_state: None,
            leaves_out_up: false,
            has_taken_port: false,
        }
    }

    /// Notes what an apply is about to do with a service, and why.
    pub(crate) fn expect(&mut self, path: &str, what: What, reason: Option<String>) {
        let child = self.children.entry(path.to_owned()).or_default();
        child.expected = Some(what);
        child.reason = reason;
    }

    /// Notes whether the expected restart of a service is a rolling one.
    pub(crate) fn set_in_turn(&mut self, path: &str, is_in_turn: bool) {
        self.children.entry(path.to_owned()).or_default().is_in_turn = is_in_turn;
    }

    /// Returns the text to print for `step`.
    pub(crate) fn step(&mut self, step: &Step, now: u64) -> String {
        match step {
            Step::Plan { path, goes_along, stays_up, .. } => {
                let names = |paths: &[String]| {
                    paths.iter().map(|path| leaf(path)).collect::<Vec<_>>().join(", ")
                };
                let (doing, does) = match self.verb {
                    Activity::Command(Command::Start) => ("starting", "starts"),
                    Activity::Command(Command::Stop) => ("stopping", "stops"),
                    // The list includes siblings that cannot start again, because a dependency is
                    // stopped.
                    _ => ("restarting", "affects"),
                };

                let mut text = String::new();
                // A command that waits prints a line for each of these services.
                if !goes_along.is_empty() && !self.wait {
                    text += &format!("{doing} {path} also {does}: {}\n", names(goes_along));
                }
                if !stays_up.is_empty() {
                    text += &format!(
                        "dependents of {path} that are not stopped: {}\n",
                        names(stays_up)
                    );
                }
                text
            }
            Step::Forecast(_) => String::new(),
            Step::Fact(fact) if fact.marks().remote => {
                self.remote_state = Some(printable(&fact.text).into_owned());
                String::new()
            }
            Step::Fact(fact)
                if fact.part::<woodward_host::record::events::typed::Notice<'_>>().port_taken =>
            {
                self.has_taken_port = true;
                format!("warning: {}\n", printable(&fact.text))
            }
            Step::Fact(fact) if fact.leaves_saved_stop() => {
                format!("warning: {}\n", printable(&fact.text))
            }
            Step::Fact(fact) => self.format_event(fact),
            Step::Outcome { path, row, problem, lines, .. } => {
                let is_up = problem.is_none()
                    && row.as_ref().is_some_and(|row| matches!(row.state, State::Up | State::Done));
                let own_start = match self.children.get_mut(path) {
                    Some(child) if is_up => child.withheld.take(),
                    _ => None,
                };
                let mut out = self.flush();
                if problem.is_none() && self.wait {
                    out += &self.changes_without_events(path);
                }

                let indent = blanks(width(self.short_name(path)) + 2);
                for line in lines {
                    out.push_str(&format!("{indent}| {}\n", printable(&line.text)));
                }

                out += &self.summary(path, row.as_deref(), problem.as_ref(), now);
                if let Some(Withheld::Start { summary, .. }) = own_start {
                    out = format!("{}; {summary}\n", out.trim_end());
                }
                self.outcomes.push(problem.clone());
                self.style.for_locale(&out)
            }
        }
    }

    /// Returns the overall result. Several failures are merged into one, with the exit code and
    /// hint of the first.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        if self.outcomes.is_empty() {
            let error = format!(
                "cannot get the result of {}: lost the connection to the daemon",
                self.verb
            );
            return Err(
                Failure::new(Code::TryAgain, error).hint("check the result with woodward status")
            );
        }
        let failed = self.outcomes.into_iter().flatten();
        let merged = failed.reduce(|first, next| Failure {
            message: first.message + "\n" + &next.message,
            ..first
        });
        match merged {
            Some(failure) => Err(failure),
            None => Ok(()),
        }
    }

    /// Returns `path` relative to the parent of the requested path.
    fn short_name<'a>(&self, path: &'a str) -> &'a str {
        let above = parent(&self.path).unwrap_or_default();
        path.strip_prefix(above).map_or(path, |rest| rest.trim_start_matches('/'))
    }

    /// Returns the lines that have been withheld. Call it if the response may have ended without an
    /// outcome.
    pub(crate) fn flush(&mut self) -> String {
        let withheld = self.children.iter().filter(|(_, child)| child.withheld.is_some());
        let paths: Vec<String> = withheld.map(|(path, _)| path.clone()).collect();
        paths.iter().map(|path| self.release(path)).collect()
    }

    /// Returns the line that has been withheld for `path`, if there is one.
    fn release(&mut self, path: &str) -> String {
        match self.children.get_mut(path).and_then(|child| child.withheld.take()) {
            Some(Withheld::Stop(description) | Withheld::Start { description, .. }) => {
                self.result_line(path, &description)
            }
            None => String::new(),
        }
    }

    /// Returns a line for each service of `tree` that an apply has added or removed while it did
    /// not run.
    fn changes_without_events(&mut self, tree: &str) -> String {
        let own = self.children.iter_mut().filter(|(path, _)| format::is_within(path, tree));
        own.filter_map(|(path, child)| match child.expected.take()? {
            What::Start => Some(format!("{path}  added\n")),
            What::Stop => Some(format!("{path}  removed\n")),
            What::Stay | What::Restart => None,
        })
        .collect()
    }

    fn format_event(&mut self, fact: &FactLine) -> String {
        let path = fact.path.as_str();
        match fact.event_kind() {
            EventKind::EventsSkipped => format!("({})\n", fact.text),
            EventKind::Starting
            | EventKind::Asked
            | EventKind::Stopping
            | EventKind::Started
            | EventKind::Ready
            | EventKind::Done
            | EventKind::Declined
            | EventKind::StartFailed
            | EventKind::Ended => match self.advance(fact) {
                Some(description) => self.release(path) + &self.result_line(path, &description),
                None => String::new(),
            },
            _ if is_worth_a_line(fact) => {
                self.release(path) + &self.line(path, &printable(&fact.text))
            }
            _ => String::new(),
        }
    }

    /// Takes note of a step of a start or a stop. Returns its description if it gets a line now.
    fn advance(&mut self, fact: &FactLine) -> Option<String> {
        let is_requested = fact.path == self.path;
        let child = self.children.entry(fact.path.clone()).or_default();
        let is_stop = |withheld: &mut Withheld| matches!(withheld, Withheld::Stop(_));

        match fact.event_kind() {
            EventKind::Starting => {
                child.is_supervisor = fact.starts_supervisor();
                child.begin(Operation::Start, fact.at);
                None
            }
            kind @ (EventKind::Asked | EventKind::Stopping) => {
                child.is_supervisor |= kind == EventKind::Stopping;
                child.begin(Operation::Stop, fact.at);
                if child.expected.is_some() {
                    child.down_since.get_or_insert(fact.at);
                }
                None
            }
            EventKind::Started => {
                child.pid = fact.started_pid();
                None
            }
            EventKind::Ready => {
                let after = child.end_downtime(fact.at);
                let was_stopped = child.withheld.take_if(is_stop).is_some();
                let pid = child.pid.map(|pid| format!(", pid {pid}")).unwrap_or_default();
                let description =
                    format!("{}up{after}{pid}", if was_stopped { "restarted, " } else { "" });

                if child.is_supervisor {
                    None
                } else if is_requested && child.withheld.is_none() {
                    let summary = format!(
                        "{}{after}",
                        if was_stopped { "restarted, ready" } else { "ready" }
                    );
                    child.withheld = Some(Withheld::Start { description, summary });
                    None
                } else {
                    Some(description)
                }
            }
            // The one-shot has not run, because it has run first or because a rollback skips it.
            EventKind::Done if child.operation.is_none() && self.verb == Activity::Apply => None,
            EventKind::Done
                if is_requested
                    && self.verb == Activity::Command(Command::Start)
                    && child.withheld.is_none() =>
            {
                let after = child.end(fact.at);
                let description = format!("done{after}");
                let summary = format!("finished{after}");
                child.withheld = Some(Withheld::Start { description, summary });
                None
            }
            kind @ (EventKind::Done | EventKind::Declined | EventKind::StartFailed) => {
                let after = child.end(fact.at);
                child.withheld.take_if(is_stop);
                Some(match kind {
                    EventKind::Done => format!("done{after}"),
                    EventKind::Declined => "declined to start".to_owned(),
                    _ => format!("failed{after}: {}", fact.outcome()),
                })
            }
            // The event that follows, `start_failed` or `done`, has more detail.
            _ if matches!(child.operation, Some((Operation::Start, _))) => None,
            _ if fact.exit().is_some_and(|end| end.asked) => {
                let description = format!("stopped{}{}", child.end(fact.at), describe_stop(fact));
                let is_clean =
                    !fact.is_failure() && fact.exit().is_some_and(|end| end.error.is_none());
                let starts_again = self.verb.starts()
                    || matches!(child.expected, Some(What::Restart | What::Start));

                if child.is_supervisor {
                    None
                } else if starts_again && is_clean && child.withheld.is_none() {
                    child.withheld = Some(Withheld::Stop(description));
                    None
                } else {
                    Some(description)
                }
            }
            _ => Some(fact.text.clone()),
        }
    }

    /// Returns a line that reports the new state of a child, with the reason for the change.
    fn result_line(&mut self, path: &str, description: &str) -> String {
        let reason = self.children.get_mut(path).and_then(|child| {
            child.expected = None;
            child.reason.take()
        });

        match reason {
            Some(reason) => self.line(path, &format!("{description} ({reason})")),
            None => self.line(path, description),
        }
    }

    fn line(&self, path: &str, description: &str) -> String {
        self.style.for_locale(&format!("{}  {description}\n", self.short_name(path)))
    }

    /// Returns the final line, which reports the child's current state.
    fn summary(
        &self,
        path: &str,
        row: Option<&ChildState>,
        problem: Option<&Failure>,
        now: u64,
    ) -> String {
        if !self.wait && problem.is_none() {
            return format!("{path}: {} requested; not waiting for the result\n", self.verb);
        }
        // The row was read before the signal could have had an effect, so it may already be out of
        // date.
        if self.verb == Activity::Command(Command::Signal) && problem.is_none() {
            return String::new();
        }
        // An apply that has ended before it reached a tree has only its error.
        if path.is_empty() && problem.is_some() {
            return String::new();
        }
        if let Some(state) = &self.remote_state {
            return format!("{path} {state}\n");
        }

        let Some(row) = row else { return format!("{path} is gone\n") };
        let zone = clock::zone(now);
        let has_failed_start = problem.is_some() && self.verb.starts();
        let state = match row.state {
            State::Up => match row.pid {
                Some(pid) if self.has_taken_port || has_failed_start => {
                    format!("is running, pid {pid}")
                }
                Some(pid) => format!("is up, pid {pid}"),
                // A supervisor keeps running although its services have failed to start.
                None if has_failed_start => "is running".to_owned(),
                None if self.leaves_out_up && row.held.is_none() => return String::new(),
                None if self.has_taken_port => "is running".to_owned(),
                None => "is up".to_owned(),
            },
            // Only a scheduled job is done after a failure.
            State::Done
                if problem.is_some_and(|problem| problem.code == Code::Failed)
                    && self.verb.starts() =>
            {
                "has failed".to_owned()
            }
            State::Done => "is done".to_owned(),
            // The stop has left something behind, such as a container, which the error names.
            State::Stopped
                if self.verb == Activity::Command(Command::Stop) && problem.is_some() =>
            {
                return String::new();
            }
            State::Stopped if self.verb == Activity::Command(Command::Stop) => {
                format!("is stopped; start it again with woodward start {path}")
            }
            State::Stopped => "is stopped".to_owned(),
            State::Waiting => "is waiting".to_owned(),
            State::Starting => "is starting".to_owned(),
            State::Stopping => "is stopping".to_owned(),
            State::Parked => "is parked".to_owned(),
            State::Backoff => match row.next {
                Some(Timestamp(next)) => {
                    let left = Duration::from_millis(next.saturating_sub(now));
                    format!("is backing off; next attempt in {}", about(left))
                }
                None => "is backing off".to_owned(),
            },
        };

        let held = match &row.held {
            Some(held) if row.state != State::Stopped => format!("; {}", page::held_by(held, zone)),
            _ => String::new(),
        };
        let released = if self.verb == Activity::Command(Command::Release) && row.held.is_none() {
            "; not held"
        } else {
            ""
        };
        format!("{path} {state}{held}{released}\n")
    }
}

impl Progress {
    fn begin(&mut self, operation: Operation, at: u64) {
        if self.operation.is_none_or(|(known, _)| known != operation) {
            self.operation = Some((operation, at));
        }
    }

    /// Like [`Progress::end`], but counts from the stop of the previous process if an apply has
    /// replaced it.
    fn end_downtime(&mut self, at: u64) -> String {
        let Some((since, (operation, began))) = self.down_since.take().zip(self.operation) else {
            return self.end(at);
        };
        self.operation = Some((operation, since));
        let suffix = if began.saturating_sub(since) < LONG_GAP {
            ""
        } else if self.is_in_turn {
            " including its stop"
        } else {
            " of downtime"
        };
        self.end(at) + suffix
    }

    /// Ends the operation and returns ` after <duration>`, or an empty string if none was in
    /// progress.
    fn end(&mut self, at: u64) -> String {
        let time =
            self.operation.take().map(|(_, began)| Duration::from_millis(at.saturating_sub(began)));
        time.map(|time| format!(" after {}", about(time))).unwrap_or_default()
    }
}

/// Returns whether an event that is not a step of a start or a stop is printed.
fn is_worth_a_line(fact: &FactLine) -> bool {
    match fact.event_kind() {
        EventKind::Applied => matches!(fact.event(), EventData::Applied { pending: true, .. }),
        EventKind::HookFailed
        | EventKind::Killed
        | EventKind::Stuck
        | EventKind::LimitExceeded
        | EventKind::JobSuspended
        | EventKind::WorkCut
        | EventKind::Signalled
        | EventKind::Reloaded => true,
        EventKind::BusyNeverSeen | EventKind::BusyDrained => fact.marks().own,
        _ => is_about_busy(fact),
    }
}

/// Returns a suffix such as `: SIGTERM` for an exit that was requested.
fn describe_stop(fact: &FactLine) -> String {
    match fact.exit().map(|end| (end.exit, end.error)) {
        _ if fact.part::<External<'_>>().external => format!(": {}", fact.outcome()),
        Some((Some(exit), Some(error))) => format!(": {}, {error}", format::exit(exit)),
        Some((Some(exit), None)) if exit != Exit::Unknown => format!(": {}", format::exit(exit)),
        _ => String::new(),
    }
}

/// Returns whether an event is about a wait for a busy service, or about a fault in its protection.
pub(crate) fn is_about_busy(fact: &FactLine) -> bool {
    use EventKind::{
        BusyDrainFailed, BusyExpired, BusyProbeFailed, BusyResumeFailed, DeferralOverridden,
        Deferred,
    };
    fact.has_kind(EventKind::DependentsSkipped)
        || matches!(
            fact.event_kind(),
            Deferred
                | DeferralOverridden
                | BusyExpired
                | BusyProbeFailed
                | BusyDrainFailed
                | BusyResumeFailed
        )
}

#[cfg(test)]
mod tests;
