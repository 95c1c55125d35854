//! Writes a service's standard input and output, its journal fields and its log rate limit.

use std::path::{Path, PathBuf};

use woodward_model::plan::{ChildPath, LogFile, Output, Stdin, WorkerPlan};

use super::Writer;
use super::command::SCRIPT_PATH;
use crate::units::{Deviation, escape};

/// An interval too short to hold more than one line, which disables rate limiting. A value of 0
/// would select journald's own limit.
pub(in crate::units) const NO_RATE_LIMIT: &str = "1us";

/// Returns the log file of `output` if it is in one of the service's `directories`. systemd would
/// try to open it before that directory exists.
fn log_in_own_directory<'p>(plan: &WorkerPlan, output: &'p Output) -> Option<&'p PathBuf> {
    match output {
        Output::File { file, .. }
            if plan.directories.iter().any(|directory| file.starts_with(directory)) =>
        {
            Some(file)
        }
        _ => None,
    }
}

/// Returns the log files that systemd opens for the service, each with its ownership and mode.
pub(in crate::units) fn files_opened_by_systemd(plan: &WorkerPlan) -> Vec<(&PathBuf, &LogFile)> {
    let errors = plan.error_output.iter().map(|errors| (&errors.output, &errors.log_file));
    let streams = std::iter::once((&plan.output, &plan.log_file)).chain(errors);
    let files = streams.filter_map(|(output, access)| match output {
        Output::File { file, .. } if log_in_own_directory(plan, output).is_none() => {
            Some((file, access))
        }
        _ => None,
    });
    files.collect()
}

/// Returns the shell statement that creates a missing log file and its directory, with the default
/// modes of `woodward run`. The subshell keeps the umask and `PATH` from reaching the service.
fn creation(file: &Path) -> String {
    let quoted = |path: &Path| escape::shell(&path.display().to_string());
    let directory = quoted(file.parent().unwrap_or(file));
    let file = quoted(file);
    format!("[ -e {file} ] || (umask 027; {SCRIPT_PATH}; mkdir -p {directory} && : >>{file}); ")
}

/// Returns the shell statements that create and open the log files that systemd cannot open, and
/// the tree key that makes them necessary.
pub(super) fn redirection(plan: &WorkerPlan) -> Option<(String, &'static str)> {
    let quoted =
        |output| Some(escape::shell(&log_in_own_directory(plan, output)?.display().to_string()));
    let errors = plan.error_output.as_ref().map(|errors| &errors.output);
    let (opening, key) = match (quoted(&plan.output), errors.map(quoted)) {
        (Some(file), None) => (format!("exec >>{file} 2>&1"), "output.file"),
        (Some(file), Some(None)) => (format!("exec >>{file}"), "output.file"),
        (Some(file), Some(Some(errors))) => (format!("exec >>{file} 2>>{errors}"), "output.file"),
        (None, errors) => (format!("exec 2>>{}", errors??), "stderr.file"),
    };
    let files = std::iter::once(&plan.output)
        .chain(errors)
        .filter_map(|output| log_in_own_directory(plan, output));
    let creations: String = files.map(|file| creation(file)).collect();
    Some((creations + opening.as_str(), key))
}

/// The directive, the tree keys and the explanations for one output stream.
struct StreamKeys {
    directive: &'static str,
    key: &'static str,
    file_key: &'static str,
    /// The explanations for the journal, for `inherit`, for `null` and for a file.
    rules: [&'static str; 4],
}

const OUTPUT: StreamKeys = StreamKeys {
    directive: "StandardOutput",
    key: "output",
    file_key: "output.file",
    rules: [
        "Output goes to the journal.",
        "A unit has no standard output to inherit.",
        "Output is discarded.",
        "Output is appended to this file.",
    ],
};

const ERRORS: StreamKeys = StreamKeys {
    directive: "StandardError",
    key: "stderr",
    file_key: "stderr.file",
    rules: [
        "Standard error goes to the journal.",
        "A unit has no standard error to inherit.",
        "Standard error is discarded.",
        "Standard error is appended to this file.",
    ],
};

impl Writer<'_> {
    fn add_destination(
        &mut self,
        keys: &StreamKeys,
        output: &Output,
        log_file: &LogFile,
        raw: bool,
    ) {
        let StreamKeys {
            directive,
            key,
            file_key,
            rules: [to_journal, no_inherit, discarded, appended],
        } = *keys;
        match output {
            Output::Auto | Output::Journal => self.set(directive, "journal", key, to_journal),
            Output::Inherit => {
                self.set(directive, "journal", key, no_inherit);
                let value = if raw { "raw" } else { "inherit" };
                let text =
                    format!("`{key} = \"{value}\"` has no effect; output goes to the journal");
                self.add_deviation(Deviation::Inherit, text);
            }
            Output::Null => self.set(directive, "null", key, discarded),
            Output::File { file, max_size, .. } => {
                let is_own = log_in_own_directory(self.plan, output).is_some();
                if !is_own {
                    let file = escape::specifiers(&file.display().to_string());
                    self.set(directive, format!("append:{file}"), file_key, appended);
                }

                if let Some(user) = &self.plan.identity.user
                    && is_own
                {
                    let text = format!(
                        "{} belongs to the service; if it exists, {user} must be allowed to write it",
                        file.display()
                    );
                    self.add_deviation(Deviation::LogOpenedByService, text);
                }
                if is_own && *log_file != LogFile::default() {
                    let text = format!(
                        "{}: the service creates the file itself, and lines have no prefix",
                        file.display()
                    );
                    self.add_deviation(Deviation::LogFile, text);
                } else if log_file.stamp != LogFile::default().stamp {
                    self.add_deviation(
                        Deviation::LogFile,
                        format!("{}: lines have no prefix", file.display()),
                    );
                }

                if max_size.is_some() {
                    let text = format!(
                        "{} is not rotated; use logrotate with copytruncate",
                        file.display()
                    );
                    self.add_deviation(Deviation::LogRotation, text);
                }
            }
        }
    }

    pub(super) fn add_streams(&mut self) {
        let plan = self.plan;
        self.add_standard_input();

        self.add_destination(&OUTPUT, &plan.output, &plan.log_file, plan.raw_output);
        if let Some(errors) = &plan.error_output {
            self.add_destination(&ERRORS, &errors.output, &errors.log_file, errors.raw);
        }
        match (plan.separate_errors, &plan.output) {
            _ if plan.error_output.is_some() => {}
            (true, Output::Auto | Output::Journal | Output::Inherit) => {
                self.set(
                    "StandardError",
                    "journal",
                    "stderr",
                    "Standard error is a separate stream, distinguished by _STREAM_ID.",
                );
            }
            (true, Output::File { file, .. })
                if log_in_own_directory(plan, &plan.output).is_none() =>
            {
                let file = escape::specifiers(&file.display().to_string());
                self.set(
                    "StandardError",
                    format!("append:{file}"),
                    "stderr",
                    "Standard error goes to the same file.",
                );
            }
            _ => {
                self.set(
                    "StandardError",
                    "inherit",
                    "output",
                    "Standard error goes to the same place as standard output.",
                );
            }
        }

        self.set(
            "SyslogIdentifier",
            escape::specifiers(&plan.path),
            "",
            "Makes journalctl -t PATH work as it does under woodward.",
        );
        let leaf = ChildPath::new(&plan.path).id();
        let fields = [format!("WOODWARD_PATH={}", plan.path), format!("WOODWARD_CHILD={leaf}")];
        let fields = escape::words(fields.iter().map(String::as_str));
        self.set(
            "LogExtraFields",
            fields,
            "",
            "Makes journalctl WOODWARD_PATH=PATH work as it does under woodward.",
        );

        self.add_rate_limit();
    }

    fn add_standard_input(&mut self) {
        let plan = self.plan;
        if plan.console.is_some() {
            let (stop, keys) = if plan.stop_input().is_some() {
                (", and it gets the stop signal instead of `stop.input`", "both keys")
            } else {
                ("", "`console`")
            };
            self.add_deviation(
                Deviation::NoConsole,
                format!("`console` has no effect; the service has no terminal{stop}; a program that exits at the end of its input, such as an IOC shell, needs `stdin = \"open\"` in place of {keys}"),
            );
        }

        match plan.stdin {
            Stdin::Null => {
                self.set("StandardInput", "null", "stdin", "Standard input is empty.");
            }
            Stdin::Open => {}
            Stdin::Inherit => {
                self.set(
                    "StandardInput",
                    "null",
                    "stdin",
                    "A unit has no standard input to inherit.",
                );
                self.add_deviation(
                    Deviation::Inherit,
                    "`stdin = \"inherit\"` has no effect; standard input is /dev/null",
                );
            }
        }
    }

    fn add_rate_limit(&mut self) {
        match self.plan.log_rate_limit {
            None => {
                self.set(
                    "LogRateLimitIntervalSec",
                    NO_RATE_LIMIT,
                    "log_rate_limit",
                    "The interval is so short that journald's rate limit never drops a line.",
                );
            }
            Some(rate) => {
                let rule = "Lines above this limit are dropped and counted.";
                self.set(
                    "LogRateLimitIntervalSec",
                    escape::time(rate.per),
                    "log_rate_limit.per",
                    rule,
                );
                self.set("LogRateLimitBurst", rate.lines.to_string(), "log_rate_limit.lines", rule);
                let text = match self.plan.output {
                    Output::File { .. } => {
                        "the rate limit does not apply to output that goes to a file"
                    }
                    Output::Null => return,
                    _ => "journald raises the limit when it has plenty of free disk space",
                };
                self.add_deviation(Deviation::LogRate, format!("`log_rate_limit`: {text}"));
            }
        }
    }
}
