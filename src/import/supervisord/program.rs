//! Converts one `[program:x]` section into a service for each of its processes.

use std::collections::BTreeMap;

use super::super::ini::{IniValue, Section};
use super::{Importer, ProcessContext, parse_bool, restart_limit};
use crate::tree::write::{Node, list, string, table};
use crate::values::quantities;

/// The keys that a program section may have.
const PROGRAM_KEYS: &[&str] = &[
    "autorestart",
    "autostart",
    "command",
    "directory",
    "environment",
    "exitcodes",
    "killasgroup",
    "numprocs",
    "numprocs_start",
    "priority",
    "process_name",
    "redirect_stderr",
    "startretries",
    "startsecs",
    "stderr_capture_maxbytes",
    "stderr_events_enabled",
    "stderr_logfile",
    "stderr_logfile_backups",
    "stderr_logfile_maxbytes",
    "stderr_syslog",
    "stdout_capture_maxbytes",
    "stdout_events_enabled",
    "stdout_logfile",
    "stdout_logfile_backups",
    "stdout_logfile_maxbytes",
    "stdout_syslog",
    "stopasgroup",
    "stopsignal",
    "stopwaitsecs",
    "serverurl",
    "umask",
    "user",
];

/// Where supervisord writes one output stream of a program.
#[derive(Clone, Debug, PartialEq)]
enum LogTarget {
    /// A log file that supervisord chooses.
    Auto,
    Nowhere,
    Syslog,
    /// The standard output of supervisord itself, or its terminal.
    Stdout,
    /// The standard error of supervisord itself.
    Stderr,
    File(String),
}

impl Importer<'_> {
    /// Converts a program section, and returns each of its processes with its priority.
    pub(super) fn convert_program(&mut self, section: &Section, group: &str) -> Vec<(i64, Node)> {
        let name = section.name.split_once(':').map_or("", |(_, name)| name.trim());
        let count = self.number(section, "numprocs", 1).max(0);
        if let Err(exceeded) = self.totals.add_children(usize::try_from(count).unwrap_or(usize::MAX)) {
            self.error(&section.location, exceeded);
            return Vec::new();
        }
        let first = self.number(section, "numprocs_start", 0);
        let priority = self.number(section, "priority", 999);
        let Some(command) = section.keys.get("command").cloned() else {
            self.error(&section.location, format!("[{}] has no command", section.name));
            return Vec::new();
        };
        let named = section.keys.get("process_name").cloned();
        let named = named.unwrap_or(IniValue { value: "%(program_name)s".to_owned(), ..IniValue::default() });
        if count > 1 && !named.value.contains("%(process_num)") {
            let place = if named.location.is_empty() { &section.location } else { &named.location };
            self.error(place, "process_name needs %(process_num)s, because numprocs is more than 1");
            return Vec::new();
        }
        let mut common = Node::default();
        self.convert_common_keys(section, &mut common);
        let mut processes = Vec::new();
        for number in first..first.saturating_add(count) {
            let mut names = ProcessContext {
                program: Some(name.to_owned()),
                group: Some(group.to_owned()),
                number: Some(number),
                count: Some(count),
                environment: BTreeMap::new(),
            };
            if let Some(entry) = section.keys.get("environment") {
                names.environment = self.parse_environment(entry, &names);
            }
            let mut node = Node { id: self.expand(&named, &names), ..Node::default() };
            if number == first {
                node.comments.clone_from(&common.comments);
            }
            let words = self.expand_with(&command, &names, true);
            match shlex::split(&words) {
                Some(words) if !words.is_empty() => node.set("command", list(words)),
                Some(_) if !self.errors.is_empty() => {}
                Some(_) => self.error(&command.location, "command is empty"),
                None => self.error(&command.location, "command: a quote is never closed"),
            }
            if !names.environment.is_empty() {
                let pairs = names.environment.iter().map(|(name, value)| (name, string(value)));
                node.set("environment", table(pairs));
            }
            if let Some(entry) = section.keys.get("directory") {
                let directory = self.expand(entry, &names);
                node.set("working_directory", string(&self.resolve_path(entry, &directory)));
            }
            let before = self.out.left.len();
            self.convert_output(section, &names, &mut node);
            if number != first {
                // These items were already reported for the first process.
                self.out.left.truncate(before);
                node.comments.clear();
            }
            node.lines.extend(common.lines.iter().cloned());
            if let Err(exceeded) = self.totals.add_service(&node) {
                self.error(&section.location, exceeded);
            }
            processes.push((priority, node));
            if !self.errors.is_empty() {
                break;
            }
        }
        processes
    }

    /// Converts the keys that are the same for all processes of a program.
    fn convert_common_keys(&mut self, section: &Section, node: &mut Node) {
        self.report_unknown_keys(section, PROGRAM_KEYS, node);
        if !self.flag(section, "autostart", true) {
            super::super::disable_autostart(node);
            let place = section.keys["autostart"].location.clone();
            self.note(&place, &section.name, super::super::NO_AUTOSTART_NOTE);
        }
        let codes = self.parse_value(section, "exitcodes", vec![0], |text| {
            text.split(',')
                .map(|code| code.trim().parse().ok().filter(|code| (0..=255).contains(code)))
                .collect()
        });
        let again =
            self.parse_value(section, "autorestart", None, |text| match text.to_lowercase().as_str() {
                "unexpected" => Some(None),
                text => parse_bool(text).map(Some),
            });
        match again {
            Some(true) => {}
            Some(false) => node.set("restart", string("temporary")),
            None => {
                node.set("restart", string("transient"));
                let calm: Vec<String> = codes.iter().filter(|code| **code != 0).map(i32::to_string).collect();
                if !calm.is_empty() {
                    node.set("success_exit_status", format!("[{}]", calm.join(", ")));
                }
                if !codes.contains(&0) {
                    node.set("restart_force_exit_status", "[0]");
                }
            }
        }
        let (retries, seconds) =
            (self.number(section, "startretries", 3), self.number(section, "startsecs", 1));
        if (retries, seconds) != (3, 1) {
            node.set("limit", restart_limit(retries, seconds));
        }
        let wait = self.number(section, "stopwaitsecs", 10);
        if wait != 10 {
            node.set("shutdown", string(&format!("{wait}s")));
        }
        let signal = self.parse_value(section, "stopsignal", "SIGTERM".to_owned(), |text| {
            let number = text.parse::<i32>().ok();
            let name = number.map(quantities::signal_name).unwrap_or_else(|| {
                let name = text.to_uppercase();
                format!("SIG{}", name.strip_prefix("SIG").unwrap_or(&name))
            });
            quantities::signal(&name).is_ok().then_some(name)
        });
        let group = self.flag(section, "stopasgroup", false);
        self.flag(section, "killasgroup", group);
        let mut stop = Vec::new();
        if signal != "SIGTERM" {
            stop.push(("signal", string(&signal)));
        }
        if group {
            stop.push(("kill", string("group")));
        }
        if !stop.is_empty() {
            node.set("stop", table(stop));
        }
        for key in ["user", "umask"] {
            if let Some(entry) = section.keys.get(key) {
                let value = self.expand(entry, &ProcessContext::default());
                node.set(key, string(&value));
            }
        }
        // These keys have no effect unless there is an event listener.
        if self.sections.iter().any(|section| section.name.starts_with("eventlistener:")) {
            for key in ["stdout_events_enabled", "stderr_events_enabled"] {
                if self.flag(section, key, false) {
                    let place = section.keys[key].location.clone();
                    let why = "woodward does not turn output lines into events; use `woodward logs --follow --json`";
                    self.skip(node, &place, key, why);
                }
            }
            for key in ["stdout_capture_maxbytes", "stderr_capture_maxbytes"] {
                if let Some(entry) = section.keys.get(key).filter(|entry| entry.value.trim() != "0").cloned()
                {
                    self.skip(
                        node,
                        &entry.location,
                        key,
                        "woodward does not support supervisord's capture mode",
                    );
                }
            }
        }
    }

    fn log_target(&mut self, section: &Section, stream: &str, names: &ProcessContext) -> LogTarget {
        if self.flag(section, &format!("{stream}_syslog"), false) {
            return LogTarget::Syslog;
        }
        let Some(entry) = section.keys.get(&format!("{stream}_logfile")) else { return LogTarget::Auto };
        let file = self.expand(entry, names);
        match &*file.to_lowercase() {
            "auto" => LogTarget::Auto,
            "none" | "off" | "/dev/null" => LogTarget::Nowhere,
            "syslog" => LogTarget::Syslog,
            "/dev/stdout" | "/dev/fd/1" | "/proc/1/fd/1" | "/proc/self/fd/1" | "/dev/tty" => {
                LogTarget::Stdout
            }
            "/dev/stderr" | "/dev/fd/2" | "/proc/1/fd/2" | "/proc/self/fd/2" => LogTarget::Stderr,
            _ => LogTarget::File(self.resolve_path(entry, &file)),
        }
    }

    /// Sets `output`, and `stderr` if standard error goes elsewhere.
    fn convert_output(&mut self, section: &Section, names: &ProcessContext, node: &mut Node) {
        let output = self.log_target(section, "stdout", names);
        let redirected = self.flag(section, "redirect_stderr", false);
        let errors = if redirected { output.clone() } else { self.log_target(section, "stderr", names) };
        if output != LogTarget::Auto {
            self.set_destination(section, ("stdout", "output"), &output, node);
        }
        if errors != output {
            self.set_destination(section, ("stderr", "stderr"), &errors, node);
        }
    }

    /// Sets the tree key `key` to the destination of supervisord's `stream`.
    fn set_destination(
        &mut self,
        section: &Section,
        (stream, key): (&str, &str),
        target: &LogTarget,
        node: &mut Node,
    ) {
        match target {
            LogTarget::Auto => node.set(key, string("auto")),
            LogTarget::Nowhere => node.set(key, string("null")),
            LogTarget::Syslog => node.set(key, string("journal")),
            LogTarget::Stdout | LogTarget::Stderr => {
                node.set(key, string("inherit"));
                if (*target == LogTarget::Stderr) != (stream == "stderr") {
                    let name = format!("{stream}_logfile");
                    let (entry, why) = (
                        &section.keys[&name],
                        format!("this stream goes to woodward's own {stream} instead"),
                    );
                    self.skip(node, &entry.location, &format!("{name}={}", entry.value), &why);
                }
            }
            LogTarget::File(file) => {
                let size =
                    self.parse_value(section, &format!("{stream}_logfile_maxbytes"), 50 << 20, parse_size);
                let keep = self.number(section, &format!("{stream}_logfile_backups"), 10);
                let mut output = vec![("file", string(file))];
                if size > 0 {
                    output.push(("max_size", string(&quantities::show_size(size))));
                    output.push(("keep", keep.clamp(0, 1000).to_string()));
                }
                node.set(key, table(output));
            }
        }
    }
}

/// Parses a size such as `50MB`, `512KB`, `1GB` or a number of bytes.
fn parse_size(text: &str) -> Option<u64> {
    let upper = text.to_uppercase();
    let (digits, shift) = [("KB", 10), ("MB", 20), ("GB", 30)]
        .into_iter()
        .find_map(|(unit, shift)| upper.strip_suffix(unit).map(|digits| (digits, shift)))
        .unwrap_or((&upper, 0));
    digits.trim().parse::<u64>().ok()?.checked_mul(1 << shift)
}
