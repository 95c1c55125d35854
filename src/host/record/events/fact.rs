//! The recorded form of an event, with paths, wall-clock time and a readable text.
//!
//! This is the only module that puts the engine's events into words. A [`Fact`] has numeric paths
//! and the engine's clock, and [`FactContext`] translates both. [`Extras`] adds what only the
//! dispatcher knows, such as the PID, the probe, a spawn error or the requester. The fields are
//! encoded from, and decoded into, the private types of `typed`.

use std::borrow::Cow;
use std::path::Path;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use woodward_engine::effect::TreeEnd;
use woodward_engine::spec::{Exhausted, Strategy};
use woodward_engine::{
    ByApply, Exit, Fact, FailedStart, Incident, PathId, Reason, RestartReason, Time, What,
};
use woodward_model::plan::{Probe, WorkerPlan, container};

use super::kinds::EventKind;
use super::typed::{End, EventData, Marks, ProgramError, Restart, StartFailure, TreeOutcome};
use crate::record::Who;
use crate::record::format::{self, leaf, span};

/// A recorded event: one line of `woodward events`, one step of `woodward why`, and one line of the
/// history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct FactLine {
    /// The sequence number, which increases by one with each event.
    pub seq: u64,
    /// The time, in milliseconds since 1970 (UTC).
    pub at: u64,
    /// The incident, or chain of cause and effect, that the event belongs to.
    pub incident: u64,
    /// The path of the child that the event is about.
    pub path: String,
    /// The generation of the child, or 0 if there is none.
    pub generation: u64,
    /// The kind of event in snake_case, such as `ended`, `restart` or `ready`.
    pub kind: String,
    /// The description for operators, such as `ended: SIGKILL, not sent by woodward`.
    pub text: String,
    /// Further details by name, such as `exit`, `reason`, `strategy`, `count`, `until` or `pid`.
    #[serde(default, skip_serializing_if = "serde_json::Map::is_empty")]
    pub fields: Map<String, Value>,
}

/// The text prefixes that [`FactLine::outcome`] strips.
const ENDED: &str = "ended: ";
const START_FAILED: &str = "start failed: ";
const TREE_ENDED: &str = "tree ended: ";

/// Translates the engine's clock and path IDs for one event.
pub struct FactContext<'a> {
    /// The wall-clock time, in milliseconds since 1970 (UTC).
    pub at: u64,
    /// The same instant on the engine's clock.
    pub now: Time,
    /// Returns the full path for an ID, as `woodward_engine::Engine::path` does.
    pub path: &'a dyn Fn(PathId) -> String,
}

/// Details that the dispatcher knows but the engine does not. Each event uses the fields that it
/// needs, and `Extras::default()` is always valid.
#[derive(Clone, Copy, Debug, Default)]
pub struct Extras<'a> {
    /// The child's plan, for its probe, stop command and stop signal.
    pub worker: Option<&'a WorkerPlan>,
    /// For `Started`: the PID of the process.
    pub pid: Option<i32>,
    /// For `Started`: the backoff delay before this start.
    pub backoff: Option<Duration>,
    /// For `Ready`: how long the probe had to keep succeeding.
    pub settle: Duration,
    /// For a `StartFailed` that timed out: the timeout.
    pub within: Option<Duration>,
    /// An error text. For `StartFailed` it is the part after `cannot start PATH: `, for `Ended`
    /// the cause if it is known, and for `Sick` the last failed check.
    pub error: Option<&'a str>,
    /// For a manual action: the operator who requested it.
    pub who: Option<&'a Who>,
    /// For `ByApply`: the keys of the tree file that changed.
    pub changed: &'a [String],
    /// For `Ended`: the last signal that an operator sent to the process.
    pub by_hand: Option<i32>,
    /// For `Started`: the log file, and the name of the format of its timestamps.
    pub log: Option<(&'a Path, &'a str)>,
    /// For a failure: whether the OOM killer has caused it.
    pub is_out_of_memory: bool,
    /// For `StartFailed`: why the program could not be executed.
    pub program: Option<ProgramError>,
    /// Whether the child stands for a service elsewhere, and so gets no signal.
    pub is_external: bool,
    /// For `Killed`: whether the child is meant to be killed, because it has no time to stop.
    pub is_brutal_kill: bool,
}

impl FactLine {
    /// Converts an engine event into its recorded form. `seq` is assigned when it is recorded.
    #[doc(hidden)]
    pub fn of(fact: &Fact, scene: &FactContext<'_>, extras: &Extras<'_>) -> FactLine {
        let path = (scene.path)(fact.path);
        let with = if let What::DraggedAlong { with } = fact.what {
            (scene.path)(with)
        } else {
            String::new()
        };
        let writer = FactWriter { fact, scene, extras, path: &path, with: &with };
        let (event, text) = writer.describe();
        let mut line = FactLine::new(scene.at, fact.incident.0, "", fact.generation.0, event, text);
        if let Some(who) = writer.requester() {
            line = line.wanted_by(who);
        }

        FactLine { path, ..line }
    }

    /// Creates the event that charges the failure of `path` to a dependency. It belongs to the
    /// dependency's incident, and can stand for the failures of several generations.
    #[doc(hidden)]
    pub fn of_blame(at: u64, incident: Incident, path: &str, dependency: &str) -> FactLine {
        let text =
            format!("its dependency {} went down, so the failure is not counted", leaf(dependency));
        FactLine::new(at, incident.0, path, 0, EventData::DependencyDown { dependency }, text)
    }

    /// Creates an event that does not come from the engine, such as a failed hook, killed leftover
    /// processes or a worker panic. `kind` is a snake_case name, and `text` is one clause in
    /// the style of the other events.
    pub fn note(
        at: u64,
        incident: u64,
        path: &str,
        generation: u64,
        kind: &str,
        text: String,
    ) -> FactLine {
        let path = path.to_owned();
        let kind = kind.to_owned();
        FactLine { seq: 0, at, incident, path, generation, kind, text, fields: Map::new() }
    }

    /// Creates an event of woodward's own that has no data. `text` is one clause for operators.
    #[doc(hidden)]
    pub fn plain(
        at: u64,
        incident: u64,
        path: &str,
        generation: u64,
        kind: EventKind,
        text: String,
    ) -> FactLine {
        FactLine::note(at, incident, path, generation, kind.name(), text)
    }

    /// Returns the kind as an enum.
    #[doc(hidden)]
    pub fn event_kind(&self) -> EventKind {
        EventKind::named(&self.kind)
    }

    /// Returns whether the event is of this kind.
    #[doc(hidden)]
    pub fn has_kind(&self, kind: EventKind) -> bool {
        self.kind == kind.name()
    }

    /// Returns the text without its prefix: how the child exited, or why it did not start.
    pub fn outcome(&self) -> &str {
        self.text.strip_prefix(self.prefix()).unwrap_or(&self.text)
    }

    /// Like [`FactLine::outcome`], but without the remark after a semicolon. Returns `None` for an
    /// exit that was not observed.
    pub fn end(&self) -> Option<&str> {
        self.text.strip_prefix(self.prefix())?.split(';').next()
    }

    /// Returns whether the event is an exit by SIGKILL for which woodward knows no sender.
    #[doc(hidden)]
    pub fn is_unexplained_kill(&self) -> bool {
        // Every event of a restart is tested, and decoding all of them would slow it down.
        if !self.has_kind(EventKind::Ended) && !self.has_kind(EventKind::StartFailed) {
            return false;
        }

        let kill = Some(Exit::Signal(libc::SIGKILL));
        match self.event() {
            EventData::Ended { end } => {
                let is_explained = end.asked
                    || end.by_operator
                    || end.out_of_memory
                    || end.error.is_some()
                    || matches!(end.reason, Some(Reason::NotReady | Reason::Sick));
                end.exit == kill && !is_explained
            }
            EventData::StartFailed { exit, error: None, out_of_memory: false, .. } => exit == kill,
            _ => false,
        }
    }

    /// Names the timer of `guard lock` as the possible sender of an unexplained SIGKILL. The timer
    /// kills the guard itself, which therefore cannot report it.
    #[doc(hidden)]
    pub fn suspect_fuse(&mut self) {
        if self.has_kind(EventKind::Ended) {
            self.text = format!("{ENDED}SIGKILL");
        }
        self.text += "; possibly sent by the --fuse timer of guard lock, which fires when the service stalls";
    }

    fn prefix(&self) -> &'static str {
        match self.event_kind() {
            EventKind::Ended => ENDED,
            EventKind::StartFailed => START_FAILED,
            EventKind::TreeEnded => TREE_ENDED,
            _ => "",
        }
    }

    /// Returns whether this is an OTP-style report, which repeats other events.
    pub fn is_report(&self) -> bool {
        self.kind.starts_with("report_")
    }

    /// Returns whether the event is one of the steps of a successful start or takeover.
    pub(in crate::record) fn is_routine(&self) -> bool {
        use EventKind::{Adopted, Ready, Started, Starting};
        [Adopted, Starting, Started, Ready].into_iter().any(|kind| self.has_kind(kind))
    }

    /// Returns whether the event is about the state of a failover group.
    pub fn is_of_group(&self) -> bool {
        self.kind.starts_with("group_")
    }

    /// Adds a field.
    pub fn with(mut self, name: &str, value: impl Into<Value>) -> FactLine {
        self.fields.insert(name.to_owned(), value.into());
        self
    }

    /// Returns the fields as a JSON object, or nothing if there are none.
    pub(in crate::record) fn fields_as_json(&self) -> Vec<u8> {
        if self.fields.is_empty() {
            Vec::new()
        } else {
            serde_json::to_vec(&self.fields).unwrap_or_default()
        }
    }

    /// Returns a numeric field.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.fields.get(name)?.as_u64()
    }

    /// Adds the operator who made the request, and their comment.
    #[doc(hidden)]
    pub fn wanted_by(self, who: &Who) -> FactLine {
        self.with_part(Marks { by: Some(&who.by), text: who.text.as_deref(), ..Marks::default() })
    }

    /// Returns the requester and their comment, such as `by ana: "mirror is being moved"`.
    pub fn by_whom(&self) -> String {
        self.operator().map_or_else(|| "by an operator".to_owned(), |who| format!("by {who}"))
    }

    /// Returns a string field.
    pub fn word(&self, name: &str) -> Option<&str> {
        self.fields.get(name)?.as_str()
    }

    /// Returns a boolean field, or `false` if it is missing.
    pub fn flag(&self, name: &str) -> bool {
        self.fields.get(name).and_then(Value::as_bool).unwrap_or(false)
    }
}

/// Describes what a probe waits for, such as `tcp 127.0.0.1:3205` or `"ACS Logger is running"`.
pub fn probe(probe: &Probe) -> String {
    match probe {
        Probe::Notify => "notify".to_owned(),
        Probe::Fd(number) => format!("newline on descriptor {number}"),
        Probe::Tcp(address) => format!("tcp {address}"),
        Probe::Unix(path) => format!("unix {}", path.display()),
        Probe::Http { url, .. } => url.clone(),
        Probe::Exec(command) => match probe.closure() {
            // A closure that is passed to a child's method is registered under the name of that
            // method.
            Some("ready" | "health" | "busy") => "check".to_owned(),
            Some(name) => format!("check {name}"),
            None => format!("exec {}", container::inside(command).join(" ")),
        },
        Probe::Log(text) => format!("\"{text}\""),
        Probe::File { path, contains: None } => format!("file {}", path.display()),
        Probe::File { path, contains: Some(text) } => {
            format!("file {} with \"{text}\"", path.display())
        }
        Probe::Corbaloc(url) => url.clone(),
    }
}

/// Describes an exit before the child was ready. The exit reason of a task says little without its
/// `error`.
pub(crate) fn exit_before_ready(exit: Exit, error: Option<&str>) -> String {
    let text = match exit {
        Exit::Unknown => "its result is unknown, because its exit was not observed".to_owned(),
        _ => format!("{} before it was ready", format::exit(exit)),
    };
    match error {
        Some(error) => format!("{text}: {error}"),
        None => text,
    }
}

/// Returns the OTP name of a strategy.
pub fn strategy(strategy: Strategy) -> &'static str {
    strategy.name()
}

/// Describes a restart decision in one clause. `along` names the siblings that also restart.
pub(in crate::record) fn restart_clause(
    restart: Restart,
    operator: Option<&Who>,
    along: &str,
) -> String {
    let budget = match restart.reason {
        RestartReason::AfterLongRun => {
            "it ran for at least `min_uptime`, so the restart does not count toward the limit"
                .to_owned()
        }
        RestartReason::External => {
            "the cause is outside the tree, so this does not count toward the limit on restarts"
                .to_owned()
        }
        RestartReason::Requested => {
            let by = operator.map(|who| format!(" by {who}")).unwrap_or_default();
            format!("requested{by}, does not count toward the limit")
        }
        RestartReason::Counted { count, own_limit } => {
            let period = span(Duration::from_secs(restart.period.into()));
            let own = if own_limit { " (its own limit)" } else { "" };
            format!("restart {count} of {} in {period}{own}", restart.intensity)
        }
    };

    let strategy = restart.strategy.map_or("restart", strategy);
    if along.is_empty() {
        format!("{strategy}: {budget}")
    } else {
        format!("{strategy}: {along}; {budget}")
    }
}

/// Describes how many siblings restart too, or returns an empty string if none does.
pub(in crate::record) fn count_siblings(restart: Restart) -> String {
    match restart.others {
        0 => String::new(),
        1 => "also restarts 1 sibling".to_owned(),
        n => format!("also restarts {n} siblings"),
    }
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

/// Builds the typed form and the text of one event of the engine.
struct FactWriter<'a> {
    fact: &'a Fact,
    scene: &'a FactContext<'a>,
    extras: &'a Extras<'a>,
    path: &'a str,
    /// For `DraggedAlong`: the path of the sibling.
    with: &'a str,
}

impl<'a> FactWriter<'a> {
    /// Returns a deadline on the wall clock, and the remaining time as text.
    fn until(&self, until: Option<Time>) -> (Option<u64>, Option<String>) {
        let Some(left) = until.map(|until| until.since(self.scene.now)) else {
            return (None, None);
        };
        let ms = millis(left);

        // Round to seconds, so that a duration set by an operator is shown as it was given although
        // a moment has passed.
        let rounded =
            if ms < 10_000 { left } else { Duration::from_secs(ms.saturating_add(500) / 1000) };
        (Some(self.scene.at.saturating_add(ms)), Some(span(rounded)))
    }

    /// Returns the operator, if the event is a request.
    fn requester(&self) -> Option<&'a Who> {
        let is_request = match self.fact.what {
            What::Held { .. } | What::Released | What::StoppedByHand | What::StartedByHand => true,
            what => matches!(what, What::Restart { reason: RestartReason::Requested, .. }),
        };
        self.extras.who.filter(|who| is_request && !who.by.is_empty())
    }

    /// Returns a suffix such as ` by ana: "mirror is being moved"`, or nothing.
    fn by(&self) -> String {
        self.requester().map(|who| format!(" by {who}")).unwrap_or_default()
    }

    fn supervisor(&self) -> &str {
        format::parent(self.path).unwrap_or(self.path)
    }

    fn describe(&self) -> (EventData<'a>, String) {
        let plain = |kind, text: &str| (EventData::Plain(kind), text.to_owned());

        match self.fact.what {
            What::Starting => (
                EventData::Starting { supervisor: self.extras.worker.is_none() },
                "starting".to_owned(),
            ),
            What::Adopted => {
                plain(EventKind::Adopted, "already running, taken over by the new daemon")
            }
            What::Started => self.started(),
            What::Ready => (EventData::Plain(EventKind::Ready), self.ready()),
            What::Declined => plain(EventKind::Declined, "declined to start"),
            What::Done => plain(EventKind::Done, "done"),
            What::StartFailed { why } => self.start_failed(why),
            What::Ended { exit, reason, asked } => self.ended(exit, reason, asked),
            What::Sick => {
                let why = self.extras.error.map(|why| format!(": {why}")).unwrap_or_default();
                (
                    EventData::Sick { error: self.extras.error },
                    format!("its health check failed{why}"),
                )
            }
            What::Restart { reason, strategy, others, intensity, period } => {
                let restart =
                    Restart { reason, strategy: Some(strategy), others, intensity, period };
                (
                    EventData::Restart { restart },
                    restart_clause(restart, self.requester(), &count_siblings(restart)),
                )
            }
            What::DraggedAlong { .. } => (
                EventData::DraggedAlong { with: self.with },
                format!("restarts together with {}", leaf(self.with)),
            ),
            What::ByApply { what } => self.by_apply(what),
            What::Backoff { until, n } => {
                let (until, left) = self.until(Some(until));
                let text = format!("backing off, restart in {}", left.unwrap_or_default());
                (EventData::Backoff { until, n: Some(n) }, text)
            }
            What::Asked { within } => self.stop_requested(within),
            What::Killed => plain(EventKind::Killed, self.killed()),
            What::Stuck => plain(EventKind::Stuck, "killed, but has not exited"),
            What::ReportChildTerminated { reason } => (
                EventData::ReportChildTerminated { reason: Some(reason) },
                format!("report: child_terminated, {reason}"),
            ),
            What::ReportStartError => plain(EventKind::ReportStartError, "report: start_error"),
            What::ReportShutdownError { reason, count } => {
                let instances =
                    count.map(|count| format!(", {count} instances")).unwrap_or_default();
                let text = format!("report: shutdown_error, {reason}{instances}");
                (EventData::ReportShutdownError { reason: Some(reason), count }, text)
            }
            What::LimitExceeded { then, own_limit } => (
                EventData::LimitExceeded { then: Some(then), own_limit: Some(own_limit) },
                self.limit_exceeded(then, own_limit),
            ),
            What::AutoShutdown => {
                let text = format!(
                    "a child marked `significant` exited, so supervisor {} shuts down",
                    leaf(self.supervisor())
                );
                (EventData::Plain(EventKind::AutoShutdown), text)
            }
            What::Parked { until } => {
                let (until, left) = self.until(until);
                let text = match left {
                    Some(left) => format!("parked, next retry in {left}"),
                    None => "parked until started manually".to_owned(),
                };
                (EventData::Parked { until }, text)
            }
            What::Held { until } => {
                let (until, left) = self.until(until);
                let left = left.map(|left| format!(" for {left}")).unwrap_or_default();
                (EventData::Held { until }, format!("held{left}{}", self.by()))
            }
            What::Released => {
                (EventData::Plain(EventKind::Released), format!("released{}", self.by()))
            }
            What::StoppedByHand => {
                (EventData::Plain(EventKind::StoppedByHand), format!("stopped{}", self.by()))
            }
            What::StartedByHand => {
                (EventData::Plain(EventKind::StartedByHand), format!("started{}", self.by()))
            }
            What::Stopping { reason } => {
                (EventData::Stopping { reason: Some(reason) }, format!("stopping: {reason}"))
            }
            What::TreeEnded { how } => tree_ended(how),
        }
    }

    /// Describes the effect of an apply, such as `restarted by apply: command changed`.
    fn by_apply(&self, what: ByApply) -> (EventData<'a>, String) {
        let keys = self.extras.changed;
        let changed = (!keys.is_empty()).then(|| keys.iter().map(String::as_str).collect());

        match what {
            ByApply::Started => (
                EventData::StartedByApply { changed },
                "started by apply: new in the tree file".to_owned(),
            ),
            ByApply::Stopped => (
                EventData::StoppedByApply { changed },
                "stopped by apply: no longer in the tree".to_owned(),
            ),
            ByApply::Restarted if keys.is_empty() => {
                (EventData::RestartedByApply { changed }, "restarted by apply".to_owned())
            }
            ByApply::Restarted => (
                EventData::RestartedByApply { changed },
                format!("restarted by apply: {} changed", keys.join(", ")),
            ),
        }
    }

    fn started(&self) -> (EventData<'a>, String) {
        let backoff = self.extras.backoff.filter(|time| !time.is_zero());
        let mut text = "started".to_owned();
        if let Some(pid) = self.extras.pid {
            text.push_str(&format!(", pid {pid}, generation {}", self.fact.generation.0));
        }
        if let Some(backoff) = backoff {
            text.push_str(&format!("; backoff was {}", span(backoff)));
        }

        let event = EventData::Started {
            pid: self.extras.pid,
            backoff_ms: backoff.map(millis),
            log_file: self.extras.log.map(|(file, _)| file.to_string_lossy()),
            log_stamp: self.extras.log.map(|(_, stamp)| stamp),
        };
        (event, text)
    }

    fn ready(&self) -> String {
        let condition = self.extras.worker.and_then(|worker| match worker.ready.as_ref()? {
            Probe::Notify if worker.task => None,
            ready if ready.closure().is_some() => Some(format!("{} passed", probe(ready))),
            ready => Some(probe(ready)),
        });
        let held = Some(self.extras.settle).filter(|time| !time.is_zero());
        let held = held.map(|time| format!("stable for {}", span(time)));
        match (condition, held) {
            (Some(condition), Some(held)) => format!("ready: {condition}, {held}"),
            (Some(text), None) | (None, Some(text)) => format!("ready: {text}"),
            (None, None) => "ready".to_owned(),
        }
    }

    fn start_failed(&self, why: FailedStart) -> (EventData<'a>, String) {
        let error = self.extras.error;
        let (why, exit, text) = match why {
            FailedStart::Error => {
                (StartFailure::Error, None, error.unwrap_or("it could not be started").to_owned())
            }
            FailedStart::Ended(exit) => {
                (StartFailure::Ended, Some(exit), exit_before_ready(exit, error))
            }
            FailedStart::TooLate => {
                let within = self.extras.within.map(|time| format!("within {}", span(time)));
                let cause = error.map(|error| format!(": {error}")).unwrap_or_default();
                let text = format!("not ready {}{cause}", within.as_deref().unwrap_or("in time"));
                (StartFailure::TooLate, None, text)
            }
            FailedStart::Child => {
                (StartFailure::Child, None, "one of its children could not be started".to_owned())
            }
        };

        let Extras { is_out_of_memory: out_of_memory, program, .. } = *self.extras;
        (
            EventData::StartFailed { why: Some(why), exit, error, out_of_memory, program },
            format!("{START_FAILED}{text}"),
        )
    }

    fn ended(&self, exit: Exit, reason: Reason, asked: bool) -> (EventData<'a>, String) {
        let is_explained = matches!(reason, Reason::NotReady | Reason::Sick);
        let error = if is_explained { None } else { self.extras.error };
        let is_unexplained = !is_explained && error.is_none() && !asked;
        let by_operator = is_unexplained && self.extras.by_hand.map(Exit::Signal) == Some(exit);

        let how = format::exit(exit);
        let text = match (exit, reason, error) {
            (.., Some(error)) => format!("{ENDED}{how}, {error}"),
            (_, Reason::NotReady, _) => format!("{ENDED}{how}; it was not ready in time"),
            (_, Reason::Sick, _) => format!("{ENDED}{how}; its health check had failed"),
            (Exit::Reason(_), ..) => format!("{ENDED}{how}"),
            (Exit::Unknown, ..) => "exited unobserved: status unknown".to_owned(),
            _ if asked => format!("{ENDED}{how}; no processes left"),
            _ if by_operator => format!("{ENDED}{how}, sent by an operator"),
            (Exit::Signal(_), ..) => format!("{ENDED}{how}, not sent by woodward"),
            (Exit::Code(_), ..) => format!("{ENDED}{how}"),
        };

        let out_of_memory = self.extras.is_out_of_memory;
        let end = End {
            exit: Some(exit),
            reason: Some(reason),
            asked,
            error,
            by_operator,
            out_of_memory,
        };
        (EventData::Ended { end }, text)
    }

    fn stop_requested(&self, within: Option<Duration>) -> (EventData<'a>, String) {
        let time = within.map_or_else(|| "none".to_owned(), span);
        let within_ms = within.map(millis);
        let Some(worker) =
            self.extras.worker.filter(|worker| !worker.task && !self.extras.is_external)
        else {
            let text = match within {
                Some(_) => format!("asked to stop: timeout {time}"),
                None => "asked to stop".to_owned(),
            };
            return (EventData::Asked { within_ms, signal: None }, text);
        };

        let signal = format::signal(worker.stop.signal);
        let wait = match worker.stop_wait {
            Some(wait) => format!(" {} after it has returned", span(wait)),
            None => String::new(),
        };
        let program =
            worker.stop.command.as_ref().and_then(|command| container::inside(command).first());
        let text = match program {
            _ if worker.stop_input().is_some() => {
                format!("asked to stop: console input, then {signal}, timeout {time}")
            }
            Some(program) => {
                format!("asked to stop: command {program}, then {signal}{wait}, timeout {time}")
            }
            None => format!("asked to stop: {signal}, timeout {time}"),
        };
        (EventData::Asked { within_ms, signal: Some(Cow::Owned(signal)) }, text)
    }

    fn killed(&self) -> &'static str {
        match self.extras.worker {
            Some(worker) if worker.task => "killed: the task is cancelled",
            Some(worker) if !self.extras.is_brutal_kill && worker.supervisord.is_none() => {
                "killed: SIGKILL to all its processes; the key `shutdown` sets the stop timeout"
            }
            _ => "killed: SIGKILL to all its processes",
        }
    }

    fn limit_exceeded(&self, then: Exhausted, own_limit: bool) -> String {
        let limit = if own_limit { "its own limit is exceeded" } else { "limit exceeded" };
        if own_limit && then == Exhausted::Park {
            return format!("{limit}: it is parked");
        }
        let supervisor = self.supervisor();
        let name = leaf(supervisor);
        let what = match (then, format::parent(supervisor)) {
            (Exhausted::Park, _) => "is parked".to_owned(),
            (Exhausted::Failover, _) => "gives up, failing over to another node".to_owned(),
            (Exhausted::Reboot, _) => "gives up, rebooting the host".to_owned(),
            (Exhausted::Escalate, Some(above)) => {
                format!("gives up, escalating to {}", leaf(above))
            }
            (Exhausted::Escalate | Exhausted::Exit, _) => "gives up, the tree stops".to_owned(),
        };
        format!("{limit}: {name} {what}")
    }
}

fn tree_ended(how: TreeEnd) -> (EventData<'static>, String) {
    let (outcome, text) = match how {
        TreeEnd::Stopped => (TreeOutcome::Stopped, "stopped on request".to_owned()),
        TreeEnd::Essential(exit) => {
            let text = match exit {
                Exit::Reason(Reason::FailedStart) => "could not be started".to_owned(),
                Exit::Reason(Reason::NotReady) => "was not ready in time".to_owned(),
                Exit::Reason(Reason::Sick) => "failed its health check".to_owned(),
                _ => format!("ended with {}", format::exit(exit)),
            };
            (TreeOutcome::Essential, format!("a required child {text}"))
        }
        TreeEnd::GaveUp => (TreeOutcome::GaveUp, "it gave up".to_owned()),
        TreeEnd::Shutdown => (TreeOutcome::Shutdown, "it shut itself down".to_owned()),
        TreeEnd::Failover => {
            (TreeOutcome::Failover, "it gave up, failing over to another node".to_owned())
        }
        TreeEnd::Reboot => (TreeOutcome::Reboot, "it gave up, rebooting the host".to_owned()),
    };

    let exit = if let TreeEnd::Essential(exit) = how { Some(exit) } else { None };
    let event =
        EventData::TreeEnded { how: Some(outcome), exit, cause: None, failure: None, hint: None };
    (event, format!("{TREE_ENDED}{text}"))
}

#[cfg(test)]
mod tests {
    use woodward_model::plan::Output;

    use super::*;
    use woodward_engine::Gen;

    const PATHS: [&str; 4] = ["acs", "acs/logging", "acs/logging/channel", "acs/logging/logger"];

    fn plan(ready: Probe) -> WorkerPlan {
        WorkerPlan { ready: Some(ready), ..crate::record::tests::worker(Output::Auto) }
    }

    fn line(path: u32, what: What, extras: &Extras<'_>) -> FactLine {
        let spell = |id: PathId| PATHS[id.0 as usize].to_owned();
        let scene = FactContext { at: 1_000_000, now: Time(5000), path: &spell };
        let fact =
            Fact { incident: Incident(0x7f3a), path: PathId(path), generation: Gen(3), what };
        FactLine::of(&fact, &scene, extras)
    }

    fn check(path: u32, what: What, extras: &Extras<'_>, text: &str) {
        assert_eq!(line(path, what, extras).text, text);
    }

    #[test]
    fn an_exit_names_the_sender_of_the_signal() {
        let ended = |exit, reason, asked| What::Ended { exit, reason, asked };
        let none = Extras::default();
        check(
            2,
            ended(Exit::Signal(9), Reason::Crash, false),
            &none,
            "ended: SIGKILL, not sent by woodward",
        );
        let by_hand = Extras { by_hand: Some(10), ..none };
        check(
            2,
            ended(Exit::Signal(10), Reason::Crash, false),
            &by_hand,
            "ended: SIGUSR1, sent by an operator",
        );
        check(
            2,
            ended(Exit::Signal(9), Reason::Crash, false),
            &by_hand,
            "ended: SIGKILL, not sent by woodward",
        );
        check(
            2,
            ended(Exit::Signal(15), Reason::Shutdown, true),
            &none,
            "ended: SIGTERM; no processes left",
        );
        check(
            2,
            ended(Exit::Code(0), Reason::Normal, true),
            &none,
            "ended: exit 0; no processes left",
        );
        check(2, ended(Exit::Code(1), Reason::Crash, false), &none, "ended: exit 1");
        check(
            2,
            ended(Exit::Unknown, Reason::Crash, false),
            &none,
            "exited unobserved: status unknown",
        );
        let end = Exit::Reason(Reason::Shutdown);
        check(1, ended(end, Reason::Shutdown, false), &none, "ended: shutdown");
        let text = "ended: SIGTERM; it was not ready in time";
        check(2, ended(Exit::Signal(15), Reason::NotReady, true), &none, text);
    }

    #[test]
    fn a_start_names_the_pid_probe_and_backoff() {
        let worker = plan(Probe::Tcp("127.0.0.1:3205".to_owned()));
        let extras = Extras {
            worker: Some(&worker),
            pid: Some(91223),
            backoff: Some(Duration::from_millis(100)),
            settle: Duration::from_secs(1),
            ..Extras::default()
        };
        check(2, What::Started, &extras, "started, pid 91223, generation 3; backoff was 100ms");
        check(2, What::Ready, &extras, "ready: tcp 127.0.0.1:3205, stable for 1s");
        let worker = plan(Probe::Log("ACS Centralized Logger is running".to_owned()));
        let extras = Extras { worker: Some(&worker), ..Extras::default() };
        check(3, What::Ready, &extras, "ready: \"ACS Centralized Logger is running\"");
        check(1, What::Ready, &Extras::default(), "ready");
    }

    #[test]
    fn a_failed_start_gives_the_reason() {
        let failed = |why| What::StartFailed { why };
        let extras =
            Extras { error: Some("omniNames: not found in /usr/bin:/bin"), ..Extras::default() };
        let text = "start failed: omniNames: not found in /usr/bin:/bin";
        check(2, failed(FailedStart::Error), &extras, text);
        let text = "start failed: exit 42 before it was ready";
        check(2, failed(FailedStart::Ended(Exit::Code(42))), &Extras::default(), text);
        let extras = Extras { within: Some(Duration::from_secs(50)), ..Extras::default() };
        check(2, failed(FailedStart::TooLate), &extras, "start failed: not ready within 50s");
        let extras = Extras { error: Some("the certificate has expired"), ..extras };
        let text = "start failed: not ready within 50s: the certificate has expired";
        check(2, failed(FailedStart::TooLate), &extras, text);
    }

    #[test]
    fn a_restart_names_the_strategy_siblings_and_restart_budget() {
        let restart = |others, reason| What::Restart {
            reason,
            strategy: Strategy::RestForOne,
            others,
            intensity: 5,
            period: 60,
        };
        let second = |own_limit| RestartReason::Counted { count: 2, own_limit };
        let none = Extras::default();
        check(
            2,
            restart(1, second(false)),
            &none,
            "rest_for_one: also restarts 1 sibling; restart 2 of 5 in 1m",
        );
        check(
            2,
            restart(0, second(true)),
            &none,
            "rest_for_one: restart 2 of 5 in 1m (its own limit)",
        );
        check(
            2,
            restart(2, RestartReason::Requested),
            &none,
            "rest_for_one: also restarts 2 siblings; requested, does not count toward the limit",
        );
        check(3, What::DraggedAlong { with: PathId(2) }, &none, "restarts together with channel");
    }

    #[test]
    fn a_stop_request_names_the_signal_and_timeout() {
        let mut worker = plan(Probe::Notify);
        let asked = What::Asked { within: Some(Duration::from_secs(10)) };
        fn extras(worker: &WorkerPlan) -> Extras<'_> {
            Extras { worker: Some(worker), ..Extras::default() }
        }
        check(2, asked, &extras(&worker), "asked to stop: SIGTERM, timeout 10s");
        check(
            2,
            What::Asked { within: None },
            &extras(&worker),
            "asked to stop: SIGTERM, timeout none",
        );
        worker.stop.command = Some(vec!["acsStopManager".to_owned(), "2".to_owned()]);
        check(
            2,
            asked,
            &extras(&worker),
            "asked to stop: command acsStopManager, then SIGTERM, timeout 10s",
        );
        worker.stop_wait = Some(Duration::from_secs(4));
        check(
            2,
            asked,
            &extras(&worker),
            "asked to stop: command acsStopManager, then SIGTERM 4s after it has returned, timeout 10s",
        );
        worker.task = true;
        check(2, asked, &extras(&worker), "asked to stop: timeout 10s");
    }

    #[test]
    fn an_exceeded_limit_names_the_consequence() {
        let exceeded = |then, own_limit| What::LimitExceeded { then, own_limit };
        let none = Extras::default();
        let check = |path, then, own, text: &str| check(path, exceeded(then, own), &none, text);
        check(2, Exhausted::Escalate, false, "limit exceeded: logging gives up, escalating to acs");
        check(1, Exhausted::Exit, false, "limit exceeded: acs gives up, the tree stops");
        check(2, Exhausted::Park, false, "limit exceeded: logging is parked");
        check(2, Exhausted::Park, true, "its own limit is exceeded: it is parked");
    }

    #[test]
    fn a_hold_names_the_operator_comment_and_duration() {
        let who = Who { by: "ana".to_owned(), text: Some("mirror is being moved".to_owned()) };
        let extras = Extras { who: Some(&who), ..Extras::default() };
        let held = line(1, What::Held { until: Some(Time(7_205_000)) }, &extras);
        assert_eq!(held.text, "held for 2h by ana: \"mirror is being moved\"");
        assert_eq!(held.number("until"), Some(1_000_000 + 7_200_000));
        check(1, What::Released, &Extras::default(), "released");
    }
}
