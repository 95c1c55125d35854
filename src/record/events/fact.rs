//! The recorded form of an event, with paths, wall-clock time and a readable text.
//!
//! This is the only module that puts the engine's events into words. A [`Fact`] has numeric paths and the
//! engine's clock, and [`FactContext`] translates both. [`Extras`] adds what only the dispatcher knows, such
//! as the PID, the probe, a spawn error or the requester. Events that do not come from the engine are created
//! with [`FactLine::note`].

use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use woodward_engine::effect::TreeEnd;
use woodward_engine::spec::{Exhausted, Strategy};
use woodward_engine::{ByApply, Exit, Fact, FailedStart, Incident, PathId, Reason, Time, What};

use super::kinds::{EventKind, FactKind};
use crate::plan::{Probe, WorkerPlan, container};
use crate::record::Who;
use crate::record::format::{self, leaf, span};

/// A recorded event: one line of `woodward events`, one step of `woodward why`, and one line of the history.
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

/// The name of `FactContext` in version 0.1.
#[doc(hidden)]
pub use FactContext as Scene;

/// Translates the engine's clock and path IDs for one event.
pub struct FactContext<'a> {
    /// The wall-clock time, in milliseconds since 1970 (UTC).
    pub at: u64,
    /// The same instant on the engine's clock.
    pub now: Time,
    /// Returns the full path for an ID, as `woodward_engine::Engine::path` does.
    pub path: &'a dyn Fn(PathId) -> String,
}

/// Details that the dispatcher knows but the engine does not. Each event uses the fields that it needs, and
/// `Extras::default()` is always valid.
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
    /// An error text. For `StartFailed` it is the part after `cannot start PATH: `, for `Ended` the cause if
    /// it is known, and for `Sick` the last failed check.
    pub error: Option<&'a str>,
    /// For a manual action: the operator who requested it.
    pub who: Option<&'a Who>,
    /// For `ByApply`: the keys of the tree file that changed.
    pub changed: &'a [String],
    /// For `Ended`: the last signal that an operator sent to the process.
    pub by_hand: Option<i32>,
}

impl FactLine {
    /// Converts an engine event into its recorded form. `seq` is assigned when it is recorded.
    pub fn of(fact: &Fact, scene: &FactContext<'_>, extras: &Extras<'_>) -> FactLine {
        let path = (scene.path)(fact.path);
        // The released `Engine::handle` reports blame as a fact.
        if let Some(dependency) = fact.blamed_dependency() {
            return FactLine::of_blame(scene.at, fact.incident, &path, &(scene.path)(dependency));
        }

        let mut writer = FactWriter { fact, scene, extras, path: &path, fields: Map::new() };
        let (kind, text) = writer.describe();
        let fields = writer.fields;
        let kind = kind.name().to_owned();
        FactLine {
            seq: 0,
            at: scene.at,
            incident: fact.incident.0,
            generation: fact.generation.0,
            path,
            kind,
            text,
            fields,
        }
    }

    /// Creates the event that charges the failure of `path` to a dependency. It belongs to the dependency's
    /// incident, and can stand for the failures of several generations.
    pub(crate) fn of_blame(at: u64, incident: Incident, path: &str, dependency: &str) -> FactLine {
        let text = format!("its dependency {} went down, so the failure is not counted", leaf(dependency));
        FactLine::note(at, incident.0, path, 0, EventKind::DependencyDown.name(), text)
            .with("dependency", dependency)
    }

    /// Creates an event that does not come from the engine, such as a failed hook, killed leftover processes
    /// or a worker panic. `kind` is a snake_case name, and `text` is one clause in the style of the other
    /// events.
    pub fn note(at: u64, incident: u64, path: &str, generation: u64, kind: &str, text: String) -> FactLine {
        let path = path.to_owned();
        let kind = kind.to_owned();
        FactLine { seq: 0, at, incident, path, generation, kind, text, fields: Map::new() }
    }

    /// Returns the kind as an enum.
    pub fn kind(&self) -> FactKind {
        FactKind::from(self.kind.as_str())
    }

    /// Returns whether the event is of this kind.
    pub fn is(&self, kind: FactKind) -> bool {
        self.kind == kind.name()
    }

    /// Returns the kind, including the kinds that [`FactKind`] lacks.
    pub(crate) fn event_kind(&self) -> EventKind {
        EventKind::named(&self.kind)
    }

    /// Returns whether the event is of this kind.
    pub(crate) fn has_kind(&self, kind: EventKind) -> bool {
        self.kind == kind.name()
    }

    /// Returns the text without its prefix: how the child exited, or why it did not start.
    pub fn outcome(&self) -> &str {
        self.text.strip_prefix(self.prefix()).unwrap_or(&self.text)
    }

    /// Like [`FactLine::outcome`], but without the remark after a semicolon. Returns `None` for an exit that
    /// was not observed.
    pub fn end(&self) -> Option<&str> {
        self.text.strip_prefix(self.prefix())?.split(';').next()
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
        matches!(self.kind.as_str(), "adopted" | "starting" | "started" | "ready")
    }

    /// Returns whether the event charges the child's last failure to one of its dependencies.
    pub(crate) fn blames_dependency(&self) -> bool {
        self.has_kind(EventKind::DependencyDown)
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
        if self.fields.is_empty() { Vec::new() } else { serde_json::to_vec(&self.fields).unwrap_or_default() }
    }

    /// Returns a numeric field.
    pub fn number(&self, name: &str) -> Option<u64> {
        self.fields.get(name)?.as_u64()
    }

    /// Adds the operator who made the request, and their comment.
    pub fn wanted_by(self, who: &Who) -> FactLine {
        let fact = self.with("by", who.by.clone());
        match &who.text {
            Some(text) => fact.with("text", text.clone()),
            None => fact,
        }
    }

    /// Returns the requester and their comment, such as `by ana: "mirror is being moved"`.
    pub fn by_whom(&self) -> String {
        let who = |by: &str| Who { by: by.to_owned(), text: self.word("text").map(str::to_owned) };
        self.word("by").map_or_else(|| "by an operator".to_owned(), |by| format!("by {}", who(by)))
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
        Probe::Exec(command) => format!("exec {}", container::inside(command).join(" ")),
        Probe::Log(text) => format!("\"{text}\""),
        Probe::File { path, contains: None } => format!("file {}", path.display()),
        Probe::File { path, contains: Some(text) } => format!("file {} with \"{text}\"", path.display()),
        Probe::Corbaloc(url) => url.clone(),
    }
}

/// Describes an exit before the child was ready. The exit reason of a task says little without its `error`.
pub(crate) fn exit_before_ready(exit: Exit, error: Option<&str>) -> String {
    let text = format!("{} before it was ready", format::exit(exit));
    match (exit, error) {
        (Exit::Reason(_), Some(error)) => format!("{text}: {error}"),
        _ => text,
    }
}

/// Returns the OTP name of a strategy.
pub fn strategy(strategy: Strategy) -> &'static str {
    strategy.name()
}

/// Returns the value of the `exhausted` key as it is written in a tree file.
fn exhausted_name(then: Exhausted) -> &'static str {
    match then {
        Exhausted::Escalate => "escalate",
        Exhausted::Park => "park",
        Exhausted::Exit => "exit",
        Exhausted::Failover => "failover",
        Exhausted::Reboot => "reboot",
    }
}

/// Describes a restart decision in one clause. `along` names the siblings that also restart.
pub(in crate::record) fn restart_clause(line: &FactLine, along: &str) -> String {
    let count = line.number("count").unwrap_or(0);
    let account = if line.number("period") == Some(0) {
        "it ran for at least `min_uptime`, so the restart does not count toward the limit".to_owned()
    } else if count == 0 && line.flag("own_limit") {
        "an external child does not count toward the limit on restarts".to_owned()
    } else if count == 0 {
        let by = line.word("by").map(|_| format!(" {}", line.by_whom())).unwrap_or_default();
        format!("requested{by}, does not count toward the limit")
    } else {
        let period = span(Duration::from_secs(line.number("period").unwrap_or(0)));
        let own = if line.flag("own_limit") { " (its own limit)" } else { "" };
        format!("restart {count} of {} in {period}{own}", line.number("intensity").unwrap_or(0))
    };
    let strategy = line.word("strategy").unwrap_or("restart");
    if along.is_empty() {
        format!("{strategy}: {account}")
    } else {
        format!("{strategy}: {along}; {account}")
    }
}

/// Builds the text and the fields of one event.
struct FactWriter<'a> {
    fact: &'a Fact,
    scene: &'a FactContext<'a>,
    extras: &'a Extras<'a>,
    path: &'a str,
    fields: Map<String, Value>,
}

impl FactWriter<'_> {
    fn put(&mut self, name: &str, value: impl Into<Value>) {
        self.fields.insert(name.to_owned(), value.into());
    }

    /// Stores the `until` field and returns the remaining time as text.
    fn put_until(&mut self, until: Option<Time>) -> Option<String> {
        let left = until?.since(self.scene.now);
        let ms = u64::try_from(left.as_millis()).unwrap_or(u64::MAX);
        self.put("until", self.scene.at.saturating_add(ms));
        // Round to seconds, so that a duration set by an operator is shown as it was given although a moment
        // has passed.
        let rounded = if ms < 10_000 { left } else { Duration::from_secs((ms + 500) / 1000) };
        Some(span(rounded))
    }

    fn put_exit(&mut self, exit: Exit) -> String {
        let text = format::exit(exit);
        self.put("exit", text.clone());
        match exit {
            Exit::Code(code) => self.put("exit_code", code),
            Exit::Signal(number) => self.put("exit_signal", number),
            Exit::Unknown => self.put("unobserved", true),
            Exit::Reason(_) => {}
        }
        text
    }

    /// Stores the requester, if there is one, and returns a suffix such as
    /// ` by ana: "mirror is being moved"`.
    fn put_requester(&mut self) -> String {
        let Some(who) = self.extras.who.filter(|who| !who.by.is_empty()) else { return String::new() };
        self.put("by", who.by.clone());
        if let Some(text) = &who.text {
            self.put("text", text.clone());
        }
        format!(" by {who}")
    }

    fn supervisor(&self) -> &str {
        format::parent(self.path).unwrap_or(self.path)
    }

    fn describe(&mut self) -> (EventKind, String) {
        match self.fact.what {
            What::Starting => {
                if self.extras.worker.is_none() {
                    self.put("supervisor", true);
                }
                (EventKind::Starting, "starting".to_owned())
            }
            What::Adopted => (EventKind::Adopted, "already running, taken over by the new daemon".to_owned()),
            What::Started => (EventKind::Started, self.started()),
            What::Ready => (EventKind::Ready, self.ready()),
            What::Declined => (EventKind::Declined, "declined to start".to_owned()),
            What::Done => (EventKind::Done, "done".to_owned()),
            What::StartFailed { why } => (EventKind::StartFailed, self.start_failed(why)),
            What::Ended { exit, reason, asked } => (EventKind::Ended, self.ended(exit, reason, asked)),
            What::Sick => (EventKind::Sick, self.sick()),
            What::Restart { .. } => (EventKind::Restart, self.restart()),
            What::DraggedAlong { with } => {
                let with = (self.scene.path)(with);
                let text = format!("restarts together with {}", leaf(&with));
                self.put("with", with);
                (EventKind::DraggedAlong, text)
            }
            What::ByApply { what } => self.by_apply(what),
            What::Backoff { until, n } => {
                let left = self.put_until(Some(until)).unwrap_or_default();
                self.put("n", n);
                (EventKind::Backoff, format!("backing off, restart in {left}"))
            }
            What::Asked { within } => (EventKind::Asked, self.stop_requested(within)),
            What::Killed if self.extras.worker.is_some_and(|worker| worker.task) => {
                (EventKind::Killed, "killed: the task is cancelled".to_owned())
            }
            What::Killed => (EventKind::Killed, "killed: SIGKILL to all its processes".to_owned()),
            What::Stuck => (EventKind::Stuck, "killed, but has not exited".to_owned()),
            What::ReportChildTerminated { reason } => {
                self.report(EventKind::ReportChildTerminated, Some(reason), None)
            }
            What::ReportStartError => self.report(EventKind::ReportStartError, None, None),
            What::ReportShutdownError { reason, count } => {
                self.report(EventKind::ReportShutdownError, Some(reason), count)
            }
            What::LimitExceeded { then, own_limit } => {
                (EventKind::LimitExceeded, self.limit_exceeded(then, own_limit))
            }
            What::AutoShutdown => {
                let text = format!(
                    "a child marked `significant` exited, so supervisor {} shuts down",
                    leaf(self.supervisor())
                );
                (EventKind::AutoShutdown, text)
            }
            What::Parked { until } => {
                let text = match self.put_until(until) {
                    Some(left) => format!("parked, next retry in {left}"),
                    None => "parked until started manually".to_owned(),
                };
                (EventKind::Parked, text)
            }
            What::Held { until } => {
                let left = self.put_until(until).map(|left| format!(" for {left}")).unwrap_or_default();
                (EventKind::Held, format!("held{left}{}", self.put_requester()))
            }
            What::Released => (EventKind::Released, format!("released{}", self.put_requester())),
            What::StoppedByHand => (EventKind::StoppedByHand, format!("stopped{}", self.put_requester())),
            What::StartedByHand => (EventKind::StartedByHand, format!("started{}", self.put_requester())),
            What::Stopping { reason } => {
                self.put("reason", reason.to_string());
                (EventKind::Stopping, format!("stopping: {reason}"))
            }
            What::TreeEnded { how } => (EventKind::TreeEnded, self.tree_ended(how)),
        }
    }

    /// Describes the effect of an apply, such as `restarted by apply: command changed`.
    fn by_apply(&mut self, what: ByApply) -> (EventKind, String) {
        let keys = self.extras.changed;
        if !keys.is_empty() {
            self.put("changed", keys.to_vec());
        }
        match what {
            ByApply::Started => {
                (EventKind::StartedByApply, "started by apply: new in the tree file".to_owned())
            }
            ByApply::Stopped => {
                (EventKind::StoppedByApply, "stopped by apply: no longer in the tree".to_owned())
            }
            ByApply::Restarted if keys.is_empty() => {
                (EventKind::RestartedByApply, "restarted by apply".to_owned())
            }
            ByApply::Restarted => {
                (EventKind::RestartedByApply, format!("restarted by apply: {} changed", keys.join(", ")))
            }
        }
    }

    fn started(&mut self) -> String {
        let mut text = "started".to_owned();
        if let Some(pid) = self.extras.pid {
            self.put("pid", pid);
            text.push_str(&format!(", pid {pid}, generation {}", self.fact.generation.0));
        }
        if let Some(backoff) = self.extras.backoff.filter(|time| !time.is_zero()) {
            self.put("backoff_ms", u64::try_from(backoff.as_millis()).unwrap_or(u64::MAX));
            text.push_str(&format!("; backoff was {}", span(backoff)));
        }
        text
    }

    fn ready(&mut self) -> String {
        let condition = self.extras.worker.and_then(|worker| worker.ready.as_ref()).map(probe);
        let held = Some(self.extras.settle).filter(|time| !time.is_zero());
        let held = held.map(|time| format!("stable for {}", span(time)));
        match (condition, held) {
            (Some(condition), Some(held)) => format!("ready: {condition}, {held}"),
            (Some(text), None) | (None, Some(text)) => format!("ready: {text}"),
            (None, None) => "ready".to_owned(),
        }
    }

    fn start_failed(&mut self, why: FailedStart) -> String {
        let (word, text) = match why {
            FailedStart::Error => {
                ("error", self.extras.error.unwrap_or("it could not be started").to_owned())
            }
            FailedStart::Ended(exit) => {
                self.put_exit(exit);
                ("ended", exit_before_ready(exit, self.extras.error))
            }
            FailedStart::TooLate => {
                let within = self.extras.within.map(|time| format!("within {}", span(time)));
                let cause = self.extras.error.map(|error| format!(": {error}")).unwrap_or_default();
                ("too_late", format!("not ready {}{cause}", within.as_deref().unwrap_or("in time")))
            }
            FailedStart::Child => ("child", "one of its children could not be started".to_owned()),
        };
        self.put("why", word);
        if let Some(error) = self.extras.error {
            self.put("error", error);
        }
        format!("{START_FAILED}{text}")
    }

    fn ended(&mut self, exit: Exit, reason: Reason, asked: bool) -> String {
        let how = self.put_exit(exit);
        self.put("reason", reason.to_string());
        self.put("asked", asked);
        if let Some(error) = self.extras.error.filter(|_| !matches!(reason, Reason::NotReady | Reason::Sick))
        {
            self.put("error", error);
            return format!("{ENDED}{how}, {error}");
        }
        match (exit, reason) {
            (_, Reason::NotReady) => format!("{ENDED}{how}; it was not ready in time"),
            (_, Reason::Sick) => format!("{ENDED}{how}; its health check had failed"),
            (Exit::Reason(_), _) => format!("{ENDED}{how}"),
            (Exit::Unknown, _) => "exited unobserved: status unknown".to_owned(),
            _ if asked => format!("{ENDED}{how}; no processes left"),
            (Exit::Signal(number), _) if self.extras.by_hand == Some(number) => {
                self.put("by_operator", true);
                format!("{ENDED}{how}, sent by an operator")
            }
            (Exit::Signal(_), _) => format!("{ENDED}{how}, not sent by woodward"),
            (Exit::Code(_), _) => format!("{ENDED}{how}"),
        }
    }

    fn sick(&mut self) -> String {
        let Some(why) = self.extras.error else { return "its health check failed".to_owned() };
        self.put("error", why);
        format!("its health check failed: {why}")
    }

    fn restart(&mut self) -> String {
        let What::Restart { strategy: by, others, count, intensity, period, own_limit } = self.fact.what
        else {
            return String::new();
        };
        self.put("strategy", strategy(by));
        self.put("others", others);
        self.put("count", count);
        self.put("intensity", intensity);
        self.put("period", period);
        self.put("own_limit", own_limit);
        if count == 0 && !own_limit {
            self.put_requester();
        }
        let along = match others {
            0 => String::new(),
            1 => "also restarts 1 sibling".to_owned(),
            n => format!("also restarts {n} siblings"),
        };
        let fields = std::mem::take(&mut self.fields);
        let line = FactLine::note(0, 0, "", 0, "restart", String::new());
        let line = FactLine { fields, ..line };
        let text = restart_clause(&line, &along);
        self.fields = line.fields;
        text
    }

    fn stop_requested(&mut self, within: Option<Duration>) -> String {
        let time = match within {
            Some(time) => span(time),
            None => "none".to_owned(),
        };
        if let Some(within) = within {
            self.put("within_ms", u64::try_from(within.as_millis()).unwrap_or(u64::MAX));
        }
        let Some(worker) = self.extras.worker.filter(|worker| !worker.task) else {
            // Supervisors and tasks get no signal.
            return within.map_or("asked to stop".to_owned(), |_| format!("asked to stop: timeout {time}"));
        };
        let signal = format::signal(worker.stop.signal);
        self.put("signal", signal.clone());
        if worker.stop_input().is_some() {
            return format!("asked to stop: console input, then {signal}, timeout {time}");
        }
        let wait = worker.stop_wait.map(|wait| format!(" after {}", span(wait))).unwrap_or_default();
        match worker.stop.command.as_ref().and_then(|command| command.first()) {
            Some(program) => format!("asked to stop: command {program}, then {signal}{wait}, timeout {time}"),
            None => format!("asked to stop: {signal}, timeout {time}"),
        }
    }

    fn report(&mut self, kind: EventKind, reason: Option<Reason>, count: Option<u32>) -> (EventKind, String) {
        let subject = kind.name().strip_prefix("report_").unwrap_or_default();
        let mut text = match reason {
            Some(reason) => {
                self.put("reason", reason.to_string());
                format!("report: {subject}, {reason}")
            }
            None => format!("report: {subject}"),
        };

        if let Some(count) = count {
            self.put("count", count);
            text.push_str(&format!(", {count} instances"));
        }
        (kind, text)
    }

    fn limit_exceeded(&mut self, then: Exhausted, own_limit: bool) -> String {
        self.put("then", exhausted_name(then));
        self.put("own_limit", own_limit);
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
            (Exhausted::Escalate, Some(above)) => format!("gives up, escalating to {}", leaf(above)),
            (Exhausted::Escalate | Exhausted::Exit, _) => "gives up, the tree stops".to_owned(),
        };
        format!("{limit}: {name} {what}")
    }

    fn tree_ended(&mut self, how: TreeEnd) -> String {
        let (word, text) = match how {
            TreeEnd::Stopped => ("stopped", "stopped on request".to_owned()),
            TreeEnd::Essential(exit) => {
                let ended = self.put_exit(exit);
                let text = match exit {
                    Exit::Reason(Reason::FailedStart) => "could not be started".to_owned(),
                    Exit::Reason(Reason::NotReady) => "was not ready in time".to_owned(),
                    Exit::Reason(Reason::Sick) => "failed its health check".to_owned(),
                    _ => format!("ended with {ended}"),
                };
                ("essential", format!("its essential child {text}"))
            }
            TreeEnd::GaveUp => ("gave_up", "it gave up".to_owned()),
            TreeEnd::Shutdown => ("shutdown", "it shut itself down".to_owned()),
            TreeEnd::Failover => ("failover", "it gave up, failing over to another node".to_owned()),
            TreeEnd::Reboot => ("reboot", "it gave up, rebooting the host".to_owned()),
        };
        self.put("how", word);
        format!("{TREE_ENDED}{text}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::Output;
    use woodward_engine::Gen;

    const PATHS: [&str; 4] = ["acs", "acs/logging", "acs/logging/channel", "acs/logging/logger"];

    fn plan(ready: Probe) -> WorkerPlan {
        WorkerPlan { ready: Some(ready), ..crate::record::tests::worker(Output::Auto) }
    }

    fn line(path: u32, what: What, extras: &Extras<'_>) -> FactLine {
        let spell = |id: PathId| PATHS[id.0 as usize].to_owned();
        let scene = FactContext { at: 1_000_000, now: Time(5000), path: &spell };
        let fact = Fact { incident: Incident(0x7f3a), path: PathId(path), generation: Gen(3), what };
        FactLine::of(&fact, &scene, extras)
    }

    fn check(path: u32, what: What, extras: &Extras<'_>, text: &str) {
        assert_eq!(line(path, what, extras).text, text);
    }

    #[test]
    fn an_exit_names_the_sender_of_the_signal() {
        let ended = |exit, reason, asked| What::Ended { exit, reason, asked };
        let none = Extras::default();
        check(2, ended(Exit::Signal(9), Reason::Crash, false), &none, "ended: SIGKILL, not sent by woodward");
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
        check(2, ended(Exit::Signal(15), Reason::Shutdown, true), &none, "ended: SIGTERM; no processes left");
        check(2, ended(Exit::Code(0), Reason::Normal, true), &none, "ended: exit 0; no processes left");
        check(2, ended(Exit::Code(1), Reason::Crash, false), &none, "ended: exit 1");
        check(2, ended(Exit::Unknown, Reason::Crash, false), &none, "exited unobserved: status unknown");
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
        let extras = Extras { error: Some("omniNames: not found in /usr/bin:/bin"), ..Extras::default() };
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
        let restart = |others, count, own_limit| What::Restart {
            strategy: Strategy::RestForOne,
            others,
            count,
            intensity: 5,
            period: 60,
            own_limit,
        };
        let none = Extras::default();
        check(2, restart(1, 2, false), &none, "rest_for_one: also restarts 1 sibling; restart 2 of 5 in 1m");
        check(2, restart(0, 2, true), &none, "rest_for_one: restart 2 of 5 in 1m (its own limit)");
        check(
            2,
            restart(2, 0, false),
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
        check(2, What::Asked { within: None }, &extras(&worker), "asked to stop: SIGTERM, timeout none");
        worker.stop.command = Some(vec!["acsStopManager".to_owned(), "2".to_owned()]);
        check(2, asked, &extras(&worker), "asked to stop: command acsStopManager, then SIGTERM, timeout 10s");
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
