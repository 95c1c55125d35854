//! Converts the destinations of a program's standard output and standard error.

use super::Importer;
use super::details::Details;
use super::values::{Names, is_one_variable, parse_size};
use crate::import::ini::Section;
use crate::import::{VARIABLE_OPEN, variable};
use crate::plan::supervisord::{Copies, Program};
use crate::tree::syntax::write::{Node, id, string, table};
use crate::util::values::quantities;

/// Where supervisord writes one output stream of a program.
#[derive(Clone, Debug, PartialEq)]
enum Target {
    /// A log file that supervisord chooses.
    Auto,
    /// The file that the `supervisord` command has chosen.
    Temporary(String),
    /// Only the daemon's memory, because there is no directory for temporary files.
    Memory,
    Nowhere,
    Syslog,
    /// The stream of supervisord itself with this name, `stdout` or `stderr`.
    Own(&'static str),
    File(String),
}

impl Target {
    fn describe(&self, stream: &str, details: &mut Details) {
        match self {
            Target::File(file) | Target::Temporary(file) => {
                details.set_log_file(stream, file.clone())
            }
            Target::Own(own) => details.set_log_file(stream, format!("/dev/{own}")),
            Target::Auto | Target::Memory | Target::Nowhere | Target::Syslog => {}
        }
    }

    fn named(file: &str) -> Target {
        match &*file.to_lowercase() {
            "auto" => Target::Auto,
            "none" | "off" | "/dev/null" | "" => Target::Nowhere,
            "syslog" => Target::Syslog,
            "/dev/stdout" | "/dev/fd/1" | "/proc/1/fd/1" | "/proc/self/fd/1" => {
                Target::Own("stdout")
            }
            "/dev/stderr" | "/dev/fd/2" | "/proc/1/fd/2" | "/proc/self/fd/2" => {
                Target::Own("stderr")
            }
            _ => Target::File(file.to_owned()),
        }
    }
}

impl<'a> Importer<'a> {
    /// Sets `output`, and `stderr` if standard error goes elsewhere. Returns the streams that have
    /// a log.
    pub(super) fn convert_output(
        &mut self,
        section: &'a Section,
        names: &Names,
        node: &mut Node,
        program: &mut Program,
        details: &mut Details,
    ) -> Vec<String> {
        let output = self.target(section, "stdout", names, &node.id, &mut program.stdout);
        output.describe("stdout", details);
        let mut logs = Vec::new();
        if output != Target::Nowhere {
            logs.push("stdout".to_owned());
        }
        let destination = self.destination(section, "stdout", &output, names);
        if output != Target::Auto {
            node.set("output", destination);
        }

        if self.flag(section, "redirect_stderr", names, false) {
            let keys = "stderr_logfile stderr_logfile_maxbytes stderr_logfile_backups stderr_syslog stderr_capture_maxbytes";
            self.excuse(section, keys, "no effect, because redirect_stderr is set");
            return logs;
        }

        let errors = self.target(section, "stderr", names, &node.id, &mut program.stderr);
        errors.describe("stderr", details);
        let has_copies = [program.stdout, program.stderr] != [Copies::default(); 2];
        let is_joined = errors == output && !has_copies && errors != Target::Memory;
        if errors != Target::Nowhere {
            logs.push("stderr".to_owned());
        }
        if is_joined && matches!(errors, Target::File(_)) {
            let why =
                "both streams go to one file, which is rotated as specified for standard output";
            self.excuse(section, "stderr_logfile_maxbytes stderr_logfile_backups", why);
            return logs;
        }

        let destination = self.destination(section, "stderr", &errors, names);
        if !is_joined {
            node.set("stderr", destination);
        }
        logs
    }

    fn target(
        &mut self,
        section: &'a Section,
        stream: &str,
        names: &Names,
        process: &str,
        copies: &mut Copies,
    ) -> Target {
        let capture = format!("{stream}_capture_maxbytes");
        if self.parse(section, &capture, names, 0, parse_size) > 0 {
            let why = "woodward has no capture mode, so text between capture tags is logged like other output";
            self.note_key(section, &capture, why);
            self.warnings.push(format!("{}: {capture}: {why}", section.location));
        }
        let file = self.log_file(section, &format!("{stream}_logfile"), names);
        let syslog = format!("{stream}_syslog");
        let to_syslog = self.flag(section, &syslog, names, false);

        let Some(direct) = &self.direct else {
            if to_syslog && matches!(file, Target::Auto | Target::Nowhere | Target::Syslog) {
                return Target::Syslog;
            }
            if to_syslog {
                self.skip_key(section, &syslog, "a stream has one destination, so it goes only to its log file; for the journal instead, use \"journal\"");
            }
            return file;
        };

        copies.to_syslog = to_syslog || file == Target::Syslog;
        let target = match (file, &direct.log_directory) {
            (Target::Syslog, _) => Target::Nowhere,
            (Target::Auto, Some(directory)) => {
                let group = id(names.group.as_deref().unwrap_or_default());
                let suffix = &direct.log_suffix;
                Target::Temporary(format!(
                    "{directory}/{}-{stream}---supervisor-{group}{suffix}.log",
                    id(process)
                ))
            }
            (Target::Auto, None) if direct.is_drop_in => Target::Memory,
            (file, _) => file,
        };

        // The standard output of a listener is the protocol, and events about it would never end.
        let is_protocol = stream == "stdout" && super::listener::is_listener(section);
        copies.to_listeners =
            self.flag(section, &format!("{stream}_events_enabled"), names, false) && !is_protocol;
        target
    }

    fn log_file(&mut self, section: &'a Section, key: &str, names: &Names) -> Target {
        let Some(entry) = self.take(section, key) else { return Target::Auto };
        let mut file = self.expand(entry, names);
        if file.starts_with(VARIABLE_OPEN) && !file.starts_with(&variable("dir")) {
            // Only an absolute path can be left to the run, because the other values need different
            // keys.
            let is_path = |now: String| {
                now.starts_with('/') && matches!(Target::named(&now), Target::File(_))
            };
            if !self.substitute(&file).is_none_or(is_path) {
                file = self.expand_now(key, entry, names).unwrap_or_default();
            } else if is_one_variable(&file) {
                self.note(
                    &entry.location,
                    &format!("{key}={}", entry.value),
                    "when the tree runs, this variable must be the absolute path of a file",
                );
            }
        }
        self.note_unset(entry, &file);
        // supervisord expands this value twice.
        match Target::named(&file.replace("%%", "%")) {
            Target::File(file) => Target::File(self.resolve_path_with_home(entry, &file)),
            other => other,
        }
    }

    /// Returns the value of `output` or `stderr` that sends `stream` to `target`.
    fn destination(
        &mut self,
        section: &'a Section,
        stream: &str,
        target: &Target,
        names: &Names,
    ) -> String {
        let size_key = format!("{stream}_logfile_maxbytes");
        let keep_key = format!("{stream}_logfile_backups");
        let size = self.parse(section, &size_key, names, 50 << 20, parse_size);
        let is_regular_file = match target {
            Target::File(file) | Target::Temporary(file) => {
                !file.starts_with("/dev/") || file.starts_with("/dev/shm/")
            }
            _ => false,
        };
        let is_rotated = size > 0 && is_regular_file;

        let why = "no effect, because the stream does not go to a log file that is rotated";
        if !is_rotated {
            self.excuse(section, &keep_key, why);
        }
        if !is_rotated && size > 0 {
            self.note_key(section, &size_key, why);
        }

        match target {
            Target::Auto => string("auto"),
            Target::Nowhere | Target::Memory => string("null"),
            Target::Syslog => string("journal"),
            Target::Own(own) if *own == stream => string("raw"),
            // No keyword crosses the streams, so woodward opens the device as supervisord does.
            Target::Own(own) => table([("file", string(&format!("/dev/{own}")))]),
            Target::File(file) | Target::Temporary(file) => {
                let mut keys = vec![("file", string(file))];
                if is_rotated {
                    keys.push(("max_size", string(&quantities::show_size(size))));
                    let keep = self.number(section, &keep_key, names, 10);
                    if keep > 1000 {
                        self.note_key(
                            section,
                            &keep_key,
                            "woodward keeps at most 1000 rotated files",
                        );
                    }
                    keys.push(("keep", keep.clamp(0, 1000).to_string()));
                }

                let mode = if matches!(target, Target::Temporary(_)) {
                    0o600
                } else {
                    self.daemon.log_mode()
                };
                keys.push(("mode", string(&format!("{mode:04o}"))));
                keys.push(("preserve", "true".to_owned()));
                if let Some(user) = &self.daemon.user {
                    keys.push(("user", string(user)));
                }
                table(keys)
            }
        }
    }
}
