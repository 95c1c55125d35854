//! Prints the progress of a start, stop, restart or apply as the daemon reports it.

use woodward_engine::Exit;

use crate::control::message::{Problem, Step};
use crate::os::clock;
use crate::record::fact::FactLine;
use crate::record::format::printable;
use crate::record::format::{self, about, leaf, parent};
use crate::record::kinds::EventKind;
use crate::record::typed::{Event, External};
use crate::runtime::view::{Row, State};
use crate::ui::page;
use crate::ui::style::{Style, blanks, width};
use crate::util::report::{Code, Failure};
use std::collections::HashMap;

/// Formats the daemon's progress messages as text, with one line for each start or stop.
///
/// A line begins when a child begins to start or stop. The result is appended to that line, unless output for
/// another child came in between.
pub(crate) struct ProgressPrinter {
    verb: &'static str,
    path: String,
    wait: bool,
    style: Style,
    /// The child whose line is still unfinished.
    open_line: Option<String>,
    /// For each child, the operation in progress and its start time in milliseconds since the Unix epoch.
    in_progress: HashMap<String, (&'static str, u64)>,
    /// The PID of each child's main process, from its `started` event.
    pids: HashMap<String, i32>,
    /// The outcomes received, with `None` for success. An apply has one outcome per tree.
    outcomes: Vec<Option<Problem>>,
    /// The result for a failover group that is up on another node, which the local row does not show.
    remote_state: Option<String>,
    /// Whether the caller summarizes a tree that is up, once it has looked at the services.
    pub(crate) leaves_out_up: bool,
    /// Whether the probe of a service has reached another process, so that it may not be up.
    has_taken_port: bool,
}

impl ProgressPrinter {
    pub(crate) fn new(verb: &'static str, path: &str, wait: bool, style: Style) -> ProgressPrinter {
        let in_progress = HashMap::new();
        let pids = HashMap::new();
        let outcomes = Vec::new();
        ProgressPrinter {
            verb,
            path: path.to_owned(),
            wait,
            style,
            open_line: None,
            in_progress,
            pids,
            outcomes,
            remote_state: None,
            leaves_out_up: false,
            has_taken_port: false,
        }
    }

    /// Returns the text to print for `step`.
    pub(crate) fn step(&mut self, step: &Step, now: u64) -> String {
        match step {
            Step::Plan { path, goes_along, stays_up } => {
                let names =
                    |paths: &[String]| paths.iter().map(|path| leaf(path)).collect::<Vec<_>>().join(", ");
                let (doing, does) = match self.verb {
                    "start" => ("starting", "starts"),
                    "stop" => ("stopping", "stops"),
                    _ => ("restarting", "restarts"),
                };

                let mut text = String::new();
                if !goes_along.is_empty() {
                    text += &format!("{doing} {path} also {does}: {}\n", names(goes_along));
                }
                if !stays_up.is_empty() {
                    text += &format!("dependents of {path} that are not stopped: {}\n", names(stays_up));
                }
                text
            }
            Step::Forecast(_) => String::new(),
            Step::Fact(fact) if fact.marks().remote => {
                self.remote_state = Some(printable(&fact.text).into_owned());
                String::new()
            }
            Step::Fact(fact) if fact.part::<crate::record::typed::Notice<'_>>().port_taken => {
                self.has_taken_port = true;
                format!("{}warning: {}\n", self.close_line(), printable(&fact.text))
            }
            Step::Fact(fact) => self.format_event(fact),
            Step::Outcome { path, row, problem, lines } => {
                let mut out = self.close_line();
                let indent = blanks(width(self.short_name(path)) + 2);
                for line in lines {
                    out.push_str(&format!("{indent}| {}\n", printable(&line.text)));
                }
                out.push_str(&self.summary(path, row.as_deref(), problem.as_ref(), now));
                self.outcomes.push(problem.clone());
                self.style.for_locale(&out)
            }
        }
    }

    /// Returns the overall result. Several failures are merged into one, with the exit code and hint of the
    /// first.
    pub(crate) fn finish(self) -> Result<(), Failure> {
        if self.outcomes.is_empty() {
            let error = format!("cannot get the result of {}: lost the connection to the daemon", self.verb);
            return Err(Failure::new(Code::TryAgain, error).hint("check the result with woodward status"));
        }
        let failed = self.outcomes.into_iter().flatten().map(Failure::from);
        failed
            .reduce(|first, next| Failure { message: first.message + "\n" + &next.message, ..first })
            .map_or(Ok(()), Err)
    }

    /// Returns `path` relative to the parent of the requested path.
    fn short_name<'a>(&self, path: &'a str) -> &'a str {
        let above = parent(&self.path).unwrap_or_default();
        path.strip_prefix(above).map_or(path, |rest| rest.trim_start_matches('/'))
    }

    fn format_event(&mut self, fact: &FactLine) -> String {
        let description = match fact.event_kind() {
            EventKind::Starting => return self.begin_line(fact, "starting"),
            EventKind::Asked | EventKind::Stopping => return self.begin_line(fact, "stopping"),
            EventKind::EventsSkipped => return format!("{}({})\n", self.close_line(), fact.text),
            EventKind::Started => {
                if let Some(pid) = fact.started_pid() {
                    self.pids.insert(fact.path.clone(), pid);
                }
                return String::new();
            }
            EventKind::Ready => {
                let pid = self.pids.get(&fact.path).map(|pid| format!(", pid {pid}")).unwrap_or_default();
                format!("up{}{pid}", self.take_duration(fact))
            }
            EventKind::Applied if matches!(fact.event(), Event::Applied { pending: true, .. }) => {
                fact.text.clone()
            }
            EventKind::Done => format!("done{}", self.take_duration(fact)),
            EventKind::Declined => "declined to start".to_owned(),
            EventKind::StartFailed => {
                format!("failed{}: {}", self.take_duration(fact), fact.outcome())
            }
            // The start failed, and the `start_failed` event that follows has more detail.
            EventKind::Ended
                if self.in_progress.get(&fact.path).is_some_and(|(doing, _)| *doing == "starting") =>
            {
                return String::new();
            }
            EventKind::Ended if fact.exit().is_some_and(|end| end.asked) => {
                format!("stopped{}{}", self.take_duration(fact), describe_stop(fact))
            }
            EventKind::Ended
            | EventKind::HookFailed
            | EventKind::Killed
            | EventKind::Stuck
            | EventKind::LimitExceeded
            | EventKind::JobSuspended
            | EventKind::WorkCut
            | EventKind::Signalled
            | EventKind::Reloaded => fact.text.clone(),
            EventKind::BusyNeverSeen | EventKind::BusyDrained if fact.marks().own => fact.text.clone(),
            _ if is_about_busy(fact) => printable(&fact.text).into_owned(),
            _ => return String::new(),
        };

        let goes_on = self.open_line.as_deref() == Some(fact.path.as_str());
        if goes_on {
            self.open_line = None;
            return self.style.for_locale(&format!(" {description}\n"));
        }
        self.style.for_locale(&format!(
            "{}{}  {description}\n",
            self.close_line(),
            self.short_name(&fact.path)
        ))
    }

    /// Begins a line for the operation, unless the child is already known to be performing it.
    fn begin_line(&mut self, fact: &FactLine, doing: &'static str) -> String {
        if self.in_progress.get(&fact.path).is_some_and(|(known, _)| *known == doing) {
            return String::new();
        }
        self.in_progress.insert(fact.path.clone(), (doing, fact.at));
        let out = format!(
            "{}{}  {doing} {}",
            self.close_line(),
            self.short_name(&fact.path),
            self.style.ellipsis()
        );
        self.open_line = Some(fact.path.clone());
        out
    }

    /// Returns the newline that ends the unfinished line, if there is one.
    pub(crate) fn close_line(&mut self) -> String {
        if self.open_line.take().is_some() { "\n".to_owned() } else { String::new() }
    }

    /// Marks the child's operation as finished and returns ` after <duration>`. Returns an empty string if no
    /// operation was in progress.
    fn take_duration(&mut self, fact: &FactLine) -> String {
        match self.in_progress.remove(&fact.path) {
            Some((_, began)) => {
                let time = std::time::Duration::from_millis(fact.at.saturating_sub(began));
                format!(" after {}", about(time))
            }
            None => String::new(),
        }
    }

    /// Returns the final line, which reports the child's current state.
    fn summary(&self, path: &str, row: Option<&Row>, problem: Option<&Problem>, now: u64) -> String {
        if !self.wait && problem.is_none() {
            return format!("{path}: {} requested; not waiting for the result\n", self.verb);
        }
        // The row was read before the signal could have had an effect, so it may already be out of date.
        if self.verb == "signal" && problem.is_none() {
            return String::new();
        }
        if let Some(state) = &self.remote_state {
            return format!("{path} {state}\n");
        }

        let Some(row) = row else { return format!("{path} is gone\n") };
        let zone = clock::zone(now);
        let has_failed_start = problem.is_some() && matches!(self.verb, "start" | "restart");
        let state = match row.state {
            State::Up => match row.pid {
                Some(pid) if self.has_taken_port || has_failed_start => format!("is running, pid {pid}"),
                Some(pid) => format!("is up, pid {pid}"),
                // A supervisor keeps running although its services have failed to start.
                None if has_failed_start => "is running".to_owned(),
                None if self.leaves_out_up && row.held.is_none() => return String::new(),
                None if self.has_taken_port => "is running".to_owned(),
                None => "is up".to_owned(),
            },
            // Only a scheduled job is done after a failure.
            State::Done
                if problem.is_some_and(|problem| problem.code == Code::Failed.number())
                    && matches!(self.verb, "start" | "restart") =>
            {
                "has failed".to_owned()
            }
            State::Done => "is done".to_owned(),
            State::Stopped if self.verb == "stop" && problem.is_none() => {
                format!("is stopped; start it again with woodward start {path}")
            }
            State::Stopped => "is stopped".to_owned(),
            State::Waiting => "is waiting".to_owned(),
            State::Starting => "is starting".to_owned(),
            State::Stopping => "is stopping".to_owned(),
            State::Parked => "is parked".to_owned(),
            State::Backoff => match row.next.as_deref().and_then(format::from_rfc3339) {
                Some(next) => {
                    let left = std::time::Duration::from_millis(next.saturating_sub(now));
                    format!("is backing off; next attempt in {}", about(left))
                }
                None => "is backing off".to_owned(),
            },
        };

        let held = match &row.held {
            Some(held) if row.state != State::Stopped => format!("; {}", page::held_by(held, zone)),
            _ => String::new(),
        };
        let released = if self.verb == "release" && row.held.is_none() { "; not held" } else { "" };
        format!("{path} {state}{held}{released}\n")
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
        BusyDrainFailed, BusyExpired, BusyProbeFailed, BusyResumeFailed, DeferralOverridden, Deferred,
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
