//! Converts one service to a worker. Each key of the unit either becomes a tree key or is reported
//! with a reason.

mod environment_files;
mod process;
mod run;
mod sandbox;

use std::collections::BTreeSet;
use std::time::Duration;

use woodward_engine::spec::Status;
use woodward_model::tree::syntax::write::{list, string, table};
use woodward_model::util::values::durations::show;
use woodward_model::util::values::quantities::signal_name;

use super::super::graph::{RESTARTS, Service, TYPES, Unit, UnitGraph};
use super::super::host::OF_ONE_HOST;
use super::super::quoting::{self, Escapes};
use super::super::specifiers::Percent;
use super::super::text::Assignment;
use super::super::values::{self, INFINITY};
use super::command::Variables;
use super::ledger::{INVALID, KeyLedger, no_equivalent};
use super::{Manager, accepted, relations};
use crate::units::service::{KEEPS_DAEMON, stop_process_group};
pub(crate) use process::rlimit;

/// The signals that systemd treats as a clean exit.
pub(crate) const CLEAN_SIGNALS: [i32; 4] = [1, 2, 13, 15];

/// Converts one service unit to the keys of a worker.
pub(crate) struct ServiceImporter<'s> {
    /// The graph of all units.
    pub graph: &'s UnitGraph,
    /// The index of this service in the graph.
    pub at: usize,
    /// Whether woodward generated the unit, in which case its supervisor counts the restarts.
    pub generated: bool,
    /// The resulting tree keys and their values.
    pub lines: Vec<(String, String)>,
    /// The arguments of `command`. The list is empty if the unit has no command that can be
    /// imported.
    pub command: Vec<String>,
    /// The consumed keys, and what is reported about the service.
    pub ledger: KeyLedger<'s>,
    /// Whether `lines` has values from environment files.
    pub has_copied_values: bool,
    /// Whether the service runs with SIGPIPE ignored only because that is systemd's default.
    pub ignores_sigpipe: bool,
    manager: &'s Manager,
    /// The services that are imported together with this one.
    members: &'s [usize],
    /// Whether another unit's crash restarts this service.
    restarted_by_others: bool,
    variables: Variables,
}

impl<'s> ServiceImporter<'s> {
    /// Converts the service at index `at`. `follows` is true if another unit's crash restarts it.
    pub fn new(
        graph: &'s UnitGraph,
        manager: &'s Manager,
        at: usize,
        members: &'s [usize],
        generated: bool,
        restarted_by_others: bool,
    ) -> ServiceImporter<'s> {
        let mut importer = ServiceImporter {
            graph,
            at,
            generated,
            lines: Vec::new(),
            command: Vec::new(),
            ledger: KeyLedger::new(&graph.units[at].loaded),
            has_copied_values: false,
            ignores_sigpipe: false,
            manager,
            members,
            restarted_by_others,
            variables: Variables::default(),
        };
        let Some(service) = graph.units[at].service.as_ref() else { return importer };

        importer.import_description(service);
        importer.note_host_specifiers();
        importer.import_environment();
        importer.import_commands(service);
        importer.import_restart(service);
        importer.import_readiness(service);
        importer.import_stop(service);
        importer.import_kill_mode(service);
        importer.import_identity();
        importer.import_credentials();
        importer.import_streams();
        importer.import_resources();
        importer.import_sockets();
        if generated {
            importer.import_generated_lines();
        }

        importer.ignore_disabled_features();
        relations::account(graph, at, members, &mut importer.ledger);
        importer.ledger.close(no_equivalent);

        let mut timers = super::timer::Timers::of(graph, at, members);
        timers.apply_to(&mut importer.lines, graph, at);
        accepted::remove_rejected(
            &mut importer.lines,
            &graph.units[at].loaded,
            &mut importer.ledger,
        );
        importer.ledger.left.append(&mut timers.left);
        importer.ledger.notes.append(&mut timers.notes);
        importer.ledger.comments.append(&mut timers.comments);
        importer
    }

    fn unit(&self) -> &'s Unit {
        &self.graph.units[self.at]
    }

    /// Returns whether a tree key, or a key in the table of that name, has been added.
    fn has_key(&self, name: &str) -> bool {
        self.lines.iter().any(|(key, _)| key.split('.').next() == Some(name))
    }

    /// Adds a tree key.
    fn set(&mut self, key: &str, value: impl Into<String>) {
        self.lines.push((key.to_owned(), value.into()));
    }

    /// Consumes a `[Service]` key and returns its effective assignment.
    #[must_use]
    fn take(&mut self, key: &str) -> Option<&'s Assignment> {
        self.ledger.take("Service", key)
    }

    /// Like [`Self::take`], but returns the parsed value. An invalid value is reported.
    #[must_use]
    fn take_parsed<T>(&mut self, key: &str, parse: impl FnOnce(&str) -> Option<T>) -> Option<T> {
        self.ledger.parse("Service", key, parse)
    }

    /// Consumes a `[Service]` key that the tree does not need. The reason becomes a comment unless
    /// woodward wrote the line.
    fn ignore(&mut self, key: &str, why: &str) {
        if self.generated {
            self.ledger.take_derived("Service", key)
        } else {
            self.ledger.ignore("Service", key, why)
        }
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
        self.take_parsed(key, values::span)
    }

    /// Takes the words of all of a key's assignments.
    fn take_words(&mut self, key: &str) -> Vec<String> {
        self.take_parsed_words(key, |word| Some(word.to_owned()))
    }

    /// Like [`Self::take_words`], but parses each word. A line with an invalid word is reported.
    fn take_parsed_words<T>(&mut self, key: &str, parse: impl Fn(&str) -> Option<T>) -> Vec<T> {
        let mut found = Vec::new();
        for line in self.ledger.take_all("Service", key) {
            let (words, problems) = quoting::split(&line.value, Escapes::C);
            if words.is_empty() || problems.iter().any(|problem| problem.fatal) {
                self.skip_line(line, INVALID);
            }
            for word in words {
                match self
                    .expand_specifiers(&word.text)
                    .and_then(|text| parse(&text).ok_or(INVALID.to_owned()))
                {
                    Ok(parsed) => found.push(parsed),
                    Err(why) => self.skip_line(line, why),
                }
            }
        }
        found
    }

    /// Records that a line is not carried over.
    fn skip_line(&mut self, assignment: &Assignment, why: impl Into<String>) {
        self.ledger.leave(assignment, why);
    }

    fn import_description(&mut self, service: &Service) {
        if self.generated {
            self.ledger.take_derived("Unit", "Documentation");
        } else {
            self.ledger.ignore("Unit", "Documentation", "the tree has no place for this text");
        }
        if let Some(description) = self.ledger.take("Unit", "Description") {
            let text = self
                .expand_specifiers(&description.value)
                .unwrap_or_else(|_| description.value.clone());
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
        let values =
            unit.loaded.assignments.iter().filter(|a| a.section == "Service").map(|a| &a.value);
        let found =
            values.flat_map(|value| unit.loaded.name.expand(value).1).filter_map(|(_, what)| {
                match what {
                    Percent::Host(c) if OF_ONE_HOST.contains(c) => Some(format!("%{c}")),
                    _ => None,
                }
            });
        let found: BTreeSet<String> = found.collect();
        if !found.is_empty() && !self.generated {
            let found: Vec<String> = found.into_iter().collect();
            self.ledger.notes.push(format!(
                "{}: each specifier was replaced by its value on this host",
                found.join(", ")
            ));
        }
    }

    fn import_kind(&mut self, service: &Service) {
        if service.kind == "oneshot" {
            self.set("kind", "\"oneshot\"");
        }
        let remains = self.take_parsed("RemainAfterExit", values::boolean);
        let Some(line) = self.unit().loaded.last("Service", "RemainAfterExit") else { return };
        match (remains, service.kind == "oneshot") {
            (Some(true), false) => {
                self.skip_line(
                    line,
                    "only a service with `kind = \"oneshot\"` counts as done after it exits; to keep its background processes, also set `stop.kill = \"process\"`",
                );
            }
            (Some(false), true) => {
                self.ledger.comment_line(line, "in a tree, a finished one-shot counts as done")
            }
            _ => {}
        }
    }

    fn import_restart(&mut self, service: &Service) {
        let assignment = self.take("Restart");
        if let Some(line) = assignment.filter(|line| !RESTARTS.contains(&&*line.value)) {
            self.skip_line(line, INVALID);
        }

        let oneshot = service.kind == "oneshot";
        // A service that restarts only with its group becomes transient, with a limit of zero
        // restarts. A one-shot that does not remain active is left out of this.
        let follows =
            self.restarted_by_others && service.restart == "no" && (!oneshot || service.remains);
        let restart_type = match &*service.restart {
            "no" if follows => "transient",
            "no" => "temporary",
            "always" => "permanent",
            "on-failure" | "on-abnormal" => "transient",
            other => {
                let (restart_type, nearest) = match other {
                    "on-success" => ("permanent", "always"),
                    _ => ("transient", "on-failure"),
                };
                if let Some(assignment) = assignment {
                    let why = format!(
                        "Restart={other} has no equivalent in a tree; {nearest} is the closest"
                    );
                    self.skip_line(assignment, why);
                }
                restart_type
            }
        };

        // A one-shot without `restart` is not repeated after a failure, as with `Restart=no`.
        let is_default = if oneshot {
            restart_type == "transient" && service.restart == "no"
        } else {
            restart_type == "permanent"
        };
        if !is_default {
            self.set("restart", string(restart_type));
        }
        self.import_exit_statuses(service, restart_type);

        if follows {
            // Even this limit would repeat a one-shot whose dependency is to blame for its failure.
            if !oneshot {
                self.set(
                    "limit",
                    table([("intensity", "0".to_owned()), ("period", "\"1s\"".to_owned())]),
                );
            }
            let text = "after this service exits, it starts again when its restart group (the services that restart together) restarts; under systemd it stays down";
            self.ledger.notes.push(text.to_owned());
        }

        self.ignore("RestartMode", "this line affects only which services restart together");
        if self.generated || service.restart == "no" {
            let why = "the service is not restarted by its own exit";
            for key in ["RestartSec", "RestartSteps", "RestartMaxDelaySec"] {
                self.ignore(key, why);
            }
            for (section, key) in START_LIMIT_KEYS {
                if self.generated {
                    self.ledger.take_derived(section, key)
                } else {
                    self.ledger.ignore(section, key, why)
                }
            }
            return;
        }

        // `service` already has these values, and the defaults in place of invalid ones.
        let _ = self.take_duration("RestartSec");
        for (section, key) in START_LIMIT_KEYS {
            let is_valid = |text: &str| match *key {
                "StartLimitBurst" => text.parse::<u32>().is_ok(),
                _ => values::span(text).is_some(),
            };
            let _ = self.ledger.parse(section, key, |text| is_valid(text).then_some(()));
        }

        let backoff = self.backoff(service);
        self.set("backoff", backoff);
        let (intensity, period) = restart_limit(service);
        let period = string(&show(Duration::from_secs(period)));
        self.set("limit", table([("intensity", intensity.to_string()), ("period", period)]));
    }

    fn backoff(&mut self, service: &Service) -> String {
        let steps: Option<f64> = self.take_parsed("RestartSteps", |text| text.parse().ok());
        let most = self.take_duration("RestartMaxDelaySec");
        let (factor, max) = match (steps, most) {
            (Some(steps), Some(most))
                if steps > 0.0
                    && most > service.delay
                    && !service.delay.is_zero()
                    && self.graph.release.0 >= 254 =>
            {
                ((most.as_secs_f64() / service.delay.as_secs_f64()).powf(1.0 / steps), most)
            }
            _ => {
                for key in ["RestartSteps", "RestartMaxDelaySec"] {
                    self.ignore(key, "the delay does not grow under this systemd either");
                }
                (1.0, service.delay)
            }
        };

        if service.delay.is_zero() {
            return "false".to_owned();
        }
        table([
            ("immediate", "0".to_owned()),
            ("first", format_delay(service.delay)),
            ("factor", format!("{:.3}", factor.clamp(1.0, 1000.0))),
            ("max", format_delay(max)),
            ("jitter", "\"0%\"".to_owned()),
        ])
    }

    /// Imports the exit status lists: which exits are normal, and which prevent or force a restart.
    fn import_exit_statuses(&mut self, service: &Service, restart_type: &str) {
        let mut success = self.take_parsed_words("SuccessExitStatus", values::status);
        let mut force = self.take_parsed_words("RestartForceExitStatus", values::status);
        let mut prevent = self.take_parsed_words("RestartPreventExitStatus", values::status);
        if service.restart == "on-abnormal" {
            // Only a signal or a timeout restarts such a service. A temporary service with a list
            // of signals would be shorter, but it would not restart after a timeout or
            // with its restart group.
            let text = "Restart=on-abnormal: an exit code does not cause a restart, so `restart_prevent_exit_status` lists the codes";
            self.ledger.comments.push(text.to_owned());
            let codes = (1..=255).map(Status::Code);
            prevent.extend(codes.filter(|code| !success.contains(code) && !force.contains(code)));
        }

        let clean: Vec<Status> = CLEAN_SIGNALS.iter().copied().map(Status::Signal).collect();
        if service.kind != "oneshot"
            && restart_type == "transient"
            && !(self.generated && clean.iter().all(|s| force.contains(s)))
        {
            success.extend(clean.iter().filter(|status| !force.contains(status)));
        }

        // A signal in both lists is the stop signal, which counts as a crash if another process
        // sends it.
        let is_successful_signal =
            |status: &Status| success.contains(status) && matches!(status, Status::Signal(_));
        let both: Vec<Status> = force.iter().copied().filter(is_successful_signal).collect();
        let signal =
            self.unit().loaded.last("Service", "KillSignal").and_then(|a| values::signal(&a.value));
        let stop_signal = Status::Signal(signal.unwrap_or(libc::SIGTERM));
        let is_generated_stop_signal = |status: &Status| self.generated && *status == stop_signal;
        success.retain(|status| !both.contains(status) && !is_generated_stop_signal(status));
        force.retain(|status| !both.contains(status) && !clean.contains(status));

        let lists = [
            ("success_exit_status", success),
            ("restart_prevent_exit_status", prevent),
            ("restart_force_exit_status", force),
        ];
        for (key, with_duplicates) in lists {
            let mut statuses = Vec::new();
            for status in with_duplicates {
                if !statuses.contains(&status) {
                    statuses.push(status);
                }
            }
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
        let is_known = |line: &Assignment| TYPES.iter().any(|(name, _)| *name == line.value);
        match kind {
            Some(line) if !is_known(line) => self.skip_line(line, INVALID),
            Some(line) if line.value != service.kind => {
                self.ledger.comment_line(
                    line,
                    "this systemd does not know the type, and ignores the line",
                );
            }
            Some(line) if line.value == "idle" => {
                self.ledger.comment_line(line, "the start is not delayed")
            }
            _ => {}
        }

        let both_timeouts = self.take_duration("TimeoutSec");
        let start = self.take_duration("TimeoutStartSec").or(both_timeouts);
        let has_probe = self.lines.iter().any(|(key, _)| key.starts_with("ready."));
        match &*service.kind {
            "notify" | "notify-reload" if !has_probe => self.set("ready.notify", "true"),
            "forking" | "dbus" => {
                let why = if service.kind == "dbus" {
                    "readiness by D-Bus name is not supported"
                } else {
                    "the program forks into the background; add its option to stay in the foreground"
                };
                match kind.or_else(|| self.unit().loaded.last("Service", "BusName")) {
                    Some(assignment) => self.skip_line(assignment, why),
                    None => self.ledger.notes.push(why.to_owned()),
                }
                for key in ["BusName", "PIDFile", "GuessMainPID"] {
                    self.ignore(key, "woodward supervises the process that it starts");
                }
            }
            _ => self.ignore("PIDFile", "woodward neither reads nor removes this file"),
        }

        if service.kind == "oneshot" {
            if let Some(time) = start.filter(|time| *time != INFINITY && !time.is_zero()) {
                self.set("runtime_max", string(&show(time)));
            }
        } else if let Some(time) = start
            && !self.lines.iter().any(|(key, _)| key == "ready.within")
        {
            // Generated units add one second when woodward, not systemd, enforces the timeout.
            let settle = self.lines.iter().find(|(key, _)| key == "ready.settle");
            let settle = settle
                .and_then(|(_, value)| values::span(value.trim_matches('"')))
                .unwrap_or_default();
            let time = if self.generated && service.kind == "exec" && time != INFINITY {
                time.saturating_sub(Duration::from_secs(1) + settle)
            } else {
                time
            };
            let time =
                if time.is_zero() || time == INFINITY { "infinity".to_owned() } else { show(time) };
            self.set("ready.within", string(&time));
        }

        if let Some(time) = self.take_duration("WatchdogSec").filter(|time| !time.is_zero()) {
            self.set("health.watchdog", string(&show(time)));
        }
        if self.take("NotifyAccess").is_some_and(|line| line.value != "all") {
            self.ignore(
                "NotifyAccess",
                "in a tree, every process of a service may send notifications",
            );
        }
    }

    fn import_stop(&mut self, service: &Service) {
        let both_timeouts = self.take("TimeoutSec").and_then(|line| values::span(&line.value));
        let signal = self.take_parsed("KillSignal", values::signal);
        let time = self.take_duration("TimeoutStopSec").or(both_timeouts);
        let never_killed = self.take_parsed("SendSIGKILL", values::boolean) == Some(false);
        if never_killed && !self.generated {
            self.ledger.note(
                "Service",
                "SendSIGKILL",
                "a stop waits until the service exits; systemd stops waiting after its timeout",
            );
        }
        if !self.generated {
            // The services of a tree start with the default action for every signal.
            let _ = self.take_parsed("IgnoreSIGPIPE", |text| {
                values::boolean(text).filter(|ignores| !ignores)
            });
            self.ignores_sigpipe =
                service.kind != "oneshot" && self.take("IgnoreSIGPIPE").is_none();
        }

        match time {
            _ if signal == Some(libc::SIGKILL) => self.set("shutdown", "\"brutal_kill\""),
            _ if never_killed => self.set("shutdown", "\"infinity\""),
            Some(time) if time.is_zero() || time == INFINITY => {
                self.set("shutdown", "\"infinity\"")
            }
            Some(time) => self.set("shutdown", string(&show(time))),
            None => {}
        }
        if let Some(signal) =
            signal.filter(|signal| !matches!(*signal, libc::SIGKILL | libc::SIGTERM))
        {
            self.set("stop.signal", string(&signal_name(signal)));
        }
    }

    /// Returns whether the unit is a one-shot that systemd stops only on request, and whose
    /// processes run until then.
    fn remains_active(&self, service: &Service) -> bool {
        !self.generated && service.kind == "oneshot" && service.remains
    }

    fn import_kill_mode(&mut self, service: &Service) {
        if self.remains_active(service)
            || self.unit().loaded.last("X-Woodward", KEEPS_DAEMON).is_some()
        {
            self.set("stop.kill", "\"process\"");
            if self.take("KillMode").is_none_or(|mode| !matches!(&*mode.value, "process" | "none"))
            {
                let signal = self.take("KillSignal").and_then(|line| values::signal(&line.value));
                // `ExecStop=` is reported as left, and systemd does not run it during a start
                // either.
                self.lines.retain(|(key, _)| key != "stop.command");
                self.set("stop.command", list(stop_process_group(signal.unwrap_or(libc::SIGTERM))));
            }
            self.ignore("KillMode", "a one-shot that has finished is not stopped");
            let text = "if this one-shot starts a daemon, the daemon runs unsupervised until woodward exits, and a stop \
                        or restart does not reach it; run such a daemon in the foreground, as a service";
            self.ledger.notes.push(text.to_owned());
            return;
        }

        let Some(mode) = self.take("KillMode") else { return };
        match &*mode.value {
            "mixed" | "process" => self.set("stop.kill", string(&mode.value)),
            "control-group" if self.generated => self.set("stop.kill", "\"group\""),
            "control-group" => {}
            "none" => {
                self.set("stop.kill", "\"process\"");
                self.skip_line(
                    mode,
                    "a stop kills the main process, and woodward kills the others when it exits",
                );
            }
            _ => self.skip_line(mode, INVALID),
        }
    }

    /// Consumes the lines that turn off something that a tree does not do either.
    fn ignore_disabled_features(&mut self) {
        for key in OFF_BY_DEFAULT {
            let line = self.unit().loaded.last("Service", key);
            if line.is_some_and(|line| values::boolean(&line.value) == Some(false)) {
                self.ignore(key, "this is off in a tree too");
            }
        }
    }

    /// Handles the extra lines that woodward writes into generated units.
    fn import_generated_lines(&mut self) {
        let loaded = &self.unit().loaded;
        let harden = loaded.last("Service", "ProtectSystem").is_some();
        if harden {
            self.set("harden", "\"strict\"");
        }
        for key in DERIVED_KEYS {
            self.ledger.take_derived("Service", key);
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
        for key in &hardening {
            self.ledger.take_derived("Service", key);
        }
        for key in ["SourcePath", "ConditionPathExists", "OnFailure", "RequiresMountsFor"] {
            self.ledger.take_derived("Unit", key);
        }
    }
}

/// Converts a start limit to an intensity and a period in seconds.
///
/// systemd refuses a start if `starts` whole cycles of run and delay fit into the interval. A tree
/// decides at the crash before that start, one cycle earlier, so its period is shorter by that
/// share. It compares whole seconds, and the period is rounded so that a service that systemd keeps
/// retrying is not parked.
fn restart_limit(service: &Service) -> (u32, u64) {
    const UNLIMITED: (u32, u64) = (1_000_000, 1);
    const YEAR: u64 = 31_536_000;

    match service.limit {
        None => UNLIMITED,
        Some((starts, interval)) if interval == INFINITY => (starts.saturating_sub(1), YEAR),
        Some((starts, interval)) if service.delay.saturating_mul(starts) >= interval => UNLIMITED,
        Some((starts, interval)) => {
            // An intensity of 0 would also park a service that has run for longer than the
            // interval.
            let restarts = starts.saturating_sub(1).max(1);
            let period = interval / starts.max(1) * restarts;
            (restarts, period.as_secs().saturating_sub(1).max(1))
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
    "TimeoutStopFailureMode",
    "UnsetEnvironment",
];

/// The boolean keys without a tree key whose value `no` describes every service of a tree.
const OFF_BY_DEFAULT: &[&str] = &[
    "Delegate",
    "IPAccounting",
    "LockPersonality",
    "MemoryDenyWriteExecute",
    "MountAPIVFS",
    "NonBlocking",
    "PermissionsStartOnly",
    "PrivateDevices",
    "PrivateIPC",
    "PrivateMounts",
    "PrivateNetwork",
    "PrivateUsers",
    "ProtectClock",
    "ProtectHostname",
    "ProtectKernelLogs",
    "ProtectKernelModules",
    "RemoveIPC",
    "RestrictNamespaces",
    "RestrictRealtime",
    "RestrictSUIDSGID",
    "RootDirectoryStartOnly",
    "SendSIGHUP",
    "TTYReset",
    "TTYVHangup",
    "TTYVTDisallocate",
];

/// The keys of the start limit, in the sections where systemd reads them.
const START_LIMIT_KEYS: &[(&str, &str)] = &[
    ("Unit", "StartLimitIntervalSec"),
    ("Unit", "StartLimitInterval"),
    ("Unit", "StartLimitBurst"),
    ("Service", "StartLimitInterval"),
    ("Service", "StartLimitBurst"),
];

/// The keys generated by `harden = "strict"`, besides those that begin with `Protect` or
/// `Restrict`.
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
