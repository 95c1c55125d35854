//! Converts one service to a worker. Each key of the unit either becomes a tree key or is reported with a
//! reason.

mod process;
mod run;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use woodward_engine::spec::Status;

use super::super::graph::{Service, Unit, UnitGraph};
use super::super::host::OF_ONE_HOST;
use super::super::keys;
use super::super::specifiers::Percent;
use super::super::text::Assignment;
use super::super::values::{self, INFINITY};
use super::Left;
use super::command::Variables;
use crate::tree::write::{string, table};
use crate::values::durations::show;
use crate::values::quantities::signal_name;

/// The signals that systemd treats as a clean exit.
pub const CLEAN_SIGNALS: [i32; 4] = [1, 2, 13, 15];

/// Converts one service unit to the keys of a worker.
pub struct ServiceImporter<'s> {
    /// The graph of all units.
    pub graph: &'s UnitGraph,
    /// The index of this service in the graph.
    pub at: usize,
    /// Whether woodward generated the unit, in which case its supervisor counts the restarts.
    pub generated: bool,
    /// The resulting tree keys and their values.
    pub lines: Vec<(String, String)>,
    /// The lines that were not carried over.
    pub left: Vec<Left>,
    /// Notes on settings that were carried over with a small difference.
    pub remarks: Vec<String>,
    /// Whether another unit's crash restarts this service.
    restarted_by_others: bool,
    handled_keys: BTreeSet<(String, String)>,
    variables: Variables,
}

impl<'s> ServiceImporter<'s> {
    /// Converts the service at index `at`. `follows` is true if another unit's crash restarts it.
    pub fn new(
        graph: &'s UnitGraph,
        at: usize,
        generated: bool,
        restarted_by_others: bool,
    ) -> ServiceImporter<'s> {
        let mut reader = ServiceImporter {
            graph,
            at,
            generated,
            lines: Vec::new(),
            left: Vec::new(),
            remarks: Vec::new(),
            restarted_by_others,
            handled_keys: BTreeSet::new(),
            variables: Variables::default(),
        };
        let Some(service) = graph.units[at].service.as_ref() else { return reader };
        reader.import_description(service);
        reader.note_host_specifiers();
        reader.import_environment();
        reader.import_commands(service);
        reader.import_restart(service);
        reader.import_readiness(service);
        reader.import_stop();
        reader.import_identity();
        reader.import_credentials();
        reader.import_streams();
        reader.import_resources();
        reader.import_sockets();
        if generated {
            reader.import_generated_lines();
        }
        reader.report_unhandled();
        let mut timers = super::timer::Timers::of(graph, at);
        timers.apply_to(&mut reader.lines, graph, at);
        reader.left.append(&mut timers.left);
        reader.remarks.append(&mut timers.remarks);
        reader
    }

    fn unit(&self) -> &'s Unit {
        &self.graph.units[self.at]
    }

    /// Adds a tree key.
    fn set(&mut self, key: &str, value: impl Into<String>) {
        self.lines.push((key.to_owned(), value.into()));
    }

    /// Marks a key as handled, so that it is not reported as unsupported.
    fn mark_handled(&mut self, section: &str, key: &str) {
        self.handled_keys.insert((section.to_owned(), key.to_owned()));
    }

    /// Marks a `[Service]` key as handled and returns its effective assignment.
    fn take(&mut self, key: &str) -> Option<&'s Assignment> {
        self.mark_handled("Service", key);
        self.unit().loaded.last("Service", key)
    }

    /// Like [`Self::take`], but returns the value with its specifiers expanded.
    fn take_text(&mut self, key: &str) -> Option<String> {
        let assignment = self.take(key)?;
        match self.expand_specifiers(&assignment.value) {
            Ok(text) => Some(text),
            Err(why) => {
                self.skip_line(assignment, why);
                None
            }
        }
    }

    /// Expands specifiers. Fails with the reason if one has no known value.
    fn expand_specifiers(&self, text: &str) -> Result<String, String> {
        self.graph.host.fill(&self.unit().loaded, text)
    }

    /// Takes a key's value as a time span.
    fn take_duration(&mut self, key: &str) -> Option<Duration> {
        self.take_text(key).and_then(|text| values::span(&text))
    }

    /// Takes the words of all of a key's assignments.
    fn take_words(&mut self, key: &str) -> Vec<String> {
        self.mark_handled("Service", key);
        let mut found = Vec::new();
        for (assignment, word) in self.unit().loaded.words("Service", key) {
            match self.expand_specifiers(&word.text) {
                Ok(text) => found.push(text),
                Err(why) => self.skip_line(assignment, why),
            }
        }
        found
    }

    /// Records that a line is not carried over.
    fn skip_line(&mut self, assignment: &Assignment, why: impl Into<String>) {
        self.left.push(Left::new(&self.unit().loaded.name.full, assignment, why));
    }

    fn import_description(&mut self, service: &Service) {
        self.mark_handled("Unit", "Description");
        self.mark_handled("Unit", "Documentation");
        if let Some(description) = self.unit().loaded.last("Unit", "Description") {
            let text =
                self.expand_specifiers(&description.value).unwrap_or_else(|_| description.value.clone());
            let path = self.unit().loaded.last("X-Woodward", "Path").map(|a| a.value.clone());
            let text = match &path {
                Some(path) if text == *path => return self.import_kind(service),
                Some(path) => text.strip_prefix(&format!("{path}: ")).unwrap_or(&text).to_owned(),
                None => text,
            };
            self.set("description", string(&text));
        }
        self.import_kind(service);
    }

    /// Adds a note if host-specific specifiers are replaced by this host's values.
    fn note_host_specifiers(&mut self) {
        let unit = self.unit();
        let values = unit.loaded.assignments.iter().filter(|a| a.section == "Service").map(|a| &a.value);
        let found =
            values.flat_map(|value| unit.loaded.name.expand(value).1).filter_map(|(_, what)| match what {
                Percent::Host(c) if OF_ONE_HOST.contains(c) => Some(format!("%{c}")),
                _ => None,
            });
        let found: BTreeSet<String> = found.collect();
        if !found.is_empty() && !self.generated {
            let found: Vec<String> = found.into_iter().collect();
            self.remarks
                .push(format!("{}: each specifier was replaced by its value on this host", found.join(", ")));
        }
    }

    fn import_kind(&mut self, service: &Service) {
        if service.kind == "oneshot" {
            self.set("kind", "\"oneshot\"");
        }
    }

    fn import_restart(&mut self, service: &Service) {
        let assignment = self.take("Restart");
        for key in ["RemainAfterExit", "RestartSec", "RestartSteps", "RestartMaxDelaySec", "RestartMode"] {
            self.mark_handled("Service", key);
        }
        for key in ["StartLimitIntervalSec", "StartLimitInterval", "StartLimitBurst"] {
            self.mark_handled("Unit", key);
            self.mark_handled("Service", key);
        }
        let oneshot = service.kind == "oneshot";
        // A service that restarts only with its group becomes transient, with a limit of zero restarts. A
        // one-shot that does not remain active is left out of this.
        let follows = self.restarted_by_others && service.restart == "no" && (!oneshot || service.remains);
        let word = match &*service.restart {
            "no" if follows => "transient",
            "no" => "temporary",
            "always" => "permanent",
            "on-failure" => "transient",
            other => {
                let (word, nearest) = match other {
                    "on-success" => ("permanent", "always"),
                    _ => ("transient", "on-failure"),
                };
                if let Some(assignment) = assignment {
                    let why =
                        format!("Restart={other} has no equivalent in a tree; {nearest} is the closest");
                    self.skip_line(assignment, why);
                }
                word
            }
        };
        // One-shots have a different default restart type.
        if word != if oneshot { "transient" } else { "permanent" } {
            self.set("restart", string(word));
        }
        self.import_exit_statuses(service, word);
        if follows {
            self.set("limit", table([("intensity", "0".to_owned()), ("period", "\"1s\"".to_owned())]));
            let text = "after this service exits, it starts again when its restart group (the services that restart together) restarts; under systemd it stays down";
            self.remarks.push(text.to_owned());
        }
        if self.generated || service.restart == "no" {
            return;
        }
        self.set("backoff", self.backoff(service));
        let limit = match service.limit {
            Some((starts, interval)) => {
                let seconds = if interval == INFINITY { 31_536_000 } else { interval.as_secs().max(1) };
                table([
                    // systemd counts starts, whereas a tree counts restarts.
                    ("intensity", starts.saturating_sub(1).to_string()),
                    ("period", string(&show(Duration::from_secs(seconds)))),
                ])
            }
            None => table([("intensity", "1000000".to_owned()), ("period", "\"1s\"".to_owned())]),
        };
        self.set("limit", limit);
    }

    fn backoff(&self, service: &Service) -> String {
        if service.delay.is_zero() {
            return "false".to_owned();
        }
        let loaded = &self.unit().loaded;
        let steps: Option<f64> = loaded.last("Service", "RestartSteps").and_then(|a| a.value.parse().ok());
        let most = loaded.last("Service", "RestartMaxDelaySec").and_then(|a| values::span(&a.value));
        let (factor, max) = match (steps, most) {
            (Some(steps), Some(most))
                if steps > 0.0 && most > service.delay && self.graph.release.0 >= 254 =>
            {
                ((most.as_secs_f64() / service.delay.as_secs_f64()).powf(1.0 / steps), most)
            }
            _ => (1.0, service.delay),
        };
        table([
            ("immediate", "0".to_owned()),
            ("first", format_delay(service.delay)),
            ("factor", format!("{:.3}", factor.clamp(1.0, 1000.0))),
            ("max", format_delay(max)),
            ("jitter", "\"0%\"".to_owned()),
        ])
    }

    /// Imports the exit status lists: which exits are normal, and which prevent or force a restart.
    fn import_exit_statuses(&mut self, service: &Service, word: &str) {
        let read =
            |words: Vec<String>| words.iter().filter_map(|word| values::status(word)).collect::<Vec<_>>();
        let mut success = read(self.take_words("SuccessExitStatus"));
        let mut force = read(self.take_words("RestartForceExitStatus"));
        let prevent = read(self.take_words("RestartPreventExitStatus"));
        let clean: Vec<Status> = CLEAN_SIGNALS.iter().copied().map(Status::Signal).collect();
        if service.kind != "oneshot"
            && word == "transient"
            && !(self.generated && clean.iter().all(|s| force.contains(s)))
        {
            success.extend(clean.iter().filter(|status| !force.contains(status)));
        }
        // A signal in both lists is the stop signal, which counts as a crash if another process sends it.
        let asked = |status: &Status| success.contains(status) && matches!(status, Status::Signal(_));
        let both: Vec<Status> = force.iter().copied().filter(asked).collect();
        let signal = self.unit().loaded.last("Service", "KillSignal").and_then(|a| values::signal(&a.value));
        let ours = Status::Signal(signal.unwrap_or(15));
        let strange = |status: &Status| self.generated && *status == ours;
        success.retain(|status| !both.contains(status) && !strange(status));
        force.retain(|status| !both.contains(status) && !clean.contains(status));
        let lists = [
            ("success_exit_status", success),
            ("restart_prevent_exit_status", prevent),
            ("restart_force_exit_status", force),
        ];
        for (key, mut statuses) in lists {
            let mut seen = Vec::new();
            statuses.retain(|status| {
                !seen.contains(status) && {
                    seen.push(*status);
                    true
                }
            });
            if !statuses.is_empty() {
                let shown = statuses.iter().map(|status| match status {
                    Status::Code(code) => code.to_string(),
                    Status::Signal(number) => string(&signal_name(*number)),
                });
                self.set(key, format!("[{}]", shown.collect::<Vec<_>>().join(", ")));
            }
        }
    }

    fn import_readiness(&mut self, service: &Service) {
        let kind = self.take("Type");
        let whole = self.take_duration("TimeoutSec");
        let start = self.take_duration("TimeoutStartSec").or(whole);
        let asked = self.lines.iter().any(|(key, _)| key.starts_with("ready."));
        match &*service.kind {
            "notify" | "notify-reload" if !asked => self.set("ready.notify", "true"),
            "forking" | "dbus" => {
                let why = if service.kind == "dbus" {
                    "readiness by D-Bus name is not supported"
                } else {
                    "the program forks into the background; add its option to stay in the foreground"
                };
                match kind.or_else(|| self.unit().loaded.last("Service", "BusName")) {
                    Some(assignment) => self.skip_line(assignment, why),
                    None => self.remarks.push(why.to_owned()),
                }
                self.mark_handled("Service", "BusName");
                self.mark_handled("Service", "PIDFile");
                self.mark_handled("Service", "GuessMainPID");
            }
            _ => {}
        }
        if service.kind == "oneshot" {
            if let Some(time) = start.filter(|time| *time != INFINITY && !time.is_zero()) {
                self.set("runtime_max", string(&show(time)));
            }
        } else if let Some(time) = start.filter(|_| !self.lines.iter().any(|(key, _)| key == "ready.within"))
        {
            // Generated units add one second when woodward, not systemd, enforces the timeout.
            let settle = self.lines.iter().find(|(key, _)| key == "ready.settle");
            let settle =
                settle.and_then(|(_, value)| values::span(value.trim_matches('"'))).unwrap_or_default();
            let time = match self.generated && service.kind == "exec" && time != INFINITY {
                true => time.saturating_sub(Duration::from_secs(1) + settle),
                false => time,
            };
            let time = if time.is_zero() || time == INFINITY { "infinity".to_owned() } else { show(time) };
            self.set("ready.within", string(&time));
        }
        if let Some(time) = self.take_duration("WatchdogSec").filter(|time| !time.is_zero()) {
            self.set("health.watchdog", string(&show(time)));
        }
        self.mark_handled("Service", "NotifyAccess");
    }

    fn import_stop(&mut self) {
        let whole = self.take_duration("TimeoutSec");
        let signal = self.take_text("KillSignal").and_then(|text| values::signal(&text));
        let time = self.take_duration("TimeoutStopSec").or(whole);
        match time {
            _ if signal == Some(9) => self.set("shutdown", "\"brutal_kill\""),
            Some(time) if time.is_zero() || time == INFINITY => self.set("shutdown", "\"infinity\""),
            Some(time) => self.set("shutdown", string(&show(time))),
            None => {}
        }
        if let Some(signal) = signal.filter(|signal| !matches!(signal, 9 | 15)) {
            self.set("stop.signal", string(&signal_name(signal)));
        }
        let mode = self.take("KillMode");
        match mode.map(|a| &*a.value) {
            Some("mixed") => self.set("stop.kill", "\"mixed\""),
            Some("process") => self.set("stop.kill", "\"process\""),
            Some("none") => {
                if let Some(mode) = mode {
                    self.skip_line(mode, "woodward kills all processes that a service leaves behind");
                }
            }
            Some(_) if self.generated => self.set("stop.kill", "\"group\""),
            _ => {}
        }
        self.mark_handled("Service", "TimeoutStopFailureMode");
    }

    /// Handles the extra lines that woodward writes into generated units.
    fn import_generated_lines(&mut self) {
        let loaded = &self.unit().loaded;
        let harden = loaded.last("Service", "ProtectSystem").is_some();
        if harden {
            self.set("harden", "\"strict\"");
        }
        for key in DERIVED_KEYS {
            self.mark_handled("Service", key);
        }
        let hardening: Vec<String> = loaded
            .assignments
            .iter()
            .filter(|a| {
                harden
                    && (a.key.starts_with("Protect")
                        || a.key.starts_with("Restrict")
                        || HARDENING.contains(&&*a.key))
            })
            .map(|a| a.key.clone())
            .collect();
        hardening.iter().for_each(|key| self.mark_handled("Service", key));
        for key in ["SourcePath", "ConditionPathExists", "OnFailure"] {
            self.mark_handled("Unit", key);
        }
    }

    /// Reports every key that was not handled.
    fn report_unhandled(&mut self) {
        let unit = self.unit();
        // Every line of a cumulative key counts. For other keys, only the last line does.
        let mut counts: BTreeMap<(&str, &str), Vec<&Assignment>> = BTreeMap::new();
        for a in &unit.loaded.assignments {
            let place = (a.section.clone(), a.key.clone());
            let skipped = a.section.starts_with("X-") || a.key.starts_with("X-");
            // Dependencies are evaluated for the whole tree, not here.
            let dependency = a.section == "Unit" && super::DEPENDENCY_KEYS.contains(&&*a.key);
            if skipped || dependency || self.handled_keys.contains(&place) {
                continue;
            }
            let lines = counts.entry((&a.section, &a.key)).or_default();
            if a.value.is_empty() || !keys::adds_up(&a.section, &a.key) {
                lines.clear();
            }
            lines.extend((!a.value.is_empty()).then_some(a));
        }
        let mut left: Vec<&Assignment> = counts.into_values().flatten().collect();
        left.sort_by_key(|a| (a.file.name.clone(), a.key_at));
        for assignment in left {
            if assignment.section == "Install" && assignment.key == "Alias" {
                continue;
            }
            let asked = |name: &str| {
                let name = self.unit().loaded.name.expand(name).0;
                self.graph.find(&name).is_some_and(|at| self.graph.units[at].asked)
            };
            if assignment.section == "Install" && assignment.value.split_whitespace().all(asked) {
                continue;
            }
            let why = match (&*assignment.section, &*assignment.key) {
                ("Install", _) => "enable woodward's own unit instead",
                (_, key) if key.starts_with("Condition") || key.starts_with("Assert") => {
                    "a tree has no conditions that are checked at each start; use `only` or `enabled`, which are evaluated before the tree runs"
                }
                (_, "OnFailure" | "OnSuccess") => {
                    "handle the exit with a parent supervisor or an `after_stop` hook"
                }
                _ => "no equivalent key in a tree",
            };
            self.skip_line(assignment, why);
        }
    }
}

/// Formats a delay as a TOML string of at least one millisecond.
fn format_delay(time: Duration) -> String {
    string(&show(time.max(Duration::from_millis(1))))
}

/// The keys in generated units that follow from other keys or from woodward's defaults.
const DERIVED_KEYS: &[&str] = &[
    "Slice",
    "ExecCondition",
    "ExecSearchPath",
    "SyslogIdentifier",
    "LogExtraFields",
    "LogRateLimitIntervalSec",
    "OOMPolicy",
    "IgnoreSIGPIPE",
    "WatchdogSignal",
    "TimeoutAbortSec",
    "TimeoutStartFailureMode",
    "UnsetEnvironment",
];

/// The keys generated by `harden = "strict"`, besides those that begin with `Protect` or `Restrict`.
const HARDENING: &[&str] = &[
    "PrivateDevices",
    "ReadWritePaths",
    "LockPersonality",
    "MemoryDenyWriteExecute",
    "SystemCallArchitectures",
    "SystemCallFilter",
    "SystemCallErrorNumber",
    "ProcSubset",
    "KeyringMode",
    "RemoveIPC",
    "DevicePolicy",
    "PrivateUsers",
    "PrivateIPC",
];
