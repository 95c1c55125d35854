//! Writes a service's standard input and output, its journal fields and its log rate limit.

use std::path::PathBuf;

use super::Writer;
use crate::plan::{LogFile, Output, Stdin, WorkerPlan};
use crate::units::{Deviation, escape};

/// An interval too short to hold more than one line, which disables rate limiting. A value of 0 would select
/// journald's own limit.
pub(in crate::units) const NO_RATE_LIMIT: &str = "1us";

/// Returns the log file if it is in one of the service's `directories`. systemd would try to open it before
/// that directory exists.
pub(super) fn log_in_own_directory(plan: &WorkerPlan) -> Option<&PathBuf> {
    match &plan.output {
        Output::File { file, .. } if plan.directories.iter().any(|directory| file.starts_with(directory)) => {
            Some(file)
        }
        _ => None,
    }
}

impl Writer<'_> {
    pub(super) fn add_streams(&mut self) {
        let plan = self.plan;
        if plan.console.is_some() {
            let stop = if plan.stop_input().is_some() {
                ", and it gets the stop signal instead of `stop.input`"
            } else {
                ""
            };
            self.add_deviation(
                Deviation::NoConsole,
                format!("`console` has no effect; the service has no terminal{stop}"),
            );
        }
        match plan.stdin {
            Stdin::Null => {
                self.set("StandardInput", "null", "stdin", "Standard input is empty.");
            }
            Stdin::Open => {}
            Stdin::Inherit => {
                self.set("StandardInput", "null", "stdin", "A unit has no standard input to inherit.");
                self.add_deviation(
                    Deviation::Inherit,
                    "`stdin = \"inherit\"` has no effect; standard input is /dev/null",
                );
            }
        }
        match &plan.output {
            Output::Auto | Output::Journal => {
                self.set("StandardOutput", "journal", "output", "Output goes to the journal.");
            }
            Output::Inherit => {
                self.set("StandardOutput", "journal", "output", "A unit has no standard output to inherit.");
                self.add_deviation(
                    Deviation::Inherit,
                    "`output = \"inherit\"` has no effect; output goes to the journal",
                );
            }
            Output::Null => {
                self.set("StandardOutput", "null", "output", "Output is discarded.");
            }
            Output::File { file, max_size, .. } => {
                if log_in_own_directory(plan).is_none() {
                    let file = escape::specifiers(&file.display().to_string());
                    self.set(
                        "StandardOutput",
                        format!("append:{file}"),
                        "output.file",
                        "Output is appended to this file.",
                    );
                }
                if plan.log_file != LogFile::default() {
                    let text = format!(
                        "systemd writes {} with its own owner and mode, and adds no prefix to the lines",
                        file.display()
                    );
                    self.add_deviation(Deviation::LogFile, text);
                }
                if max_size.is_some() {
                    let text = format!("{} is not rotated; use logrotate with copytruncate", file.display());
                    self.add_deviation(Deviation::LogRotation, text);
                }
            }
        }
        match (plan.separate_errors, &plan.output) {
            (true, Output::Auto | Output::Journal | Output::Inherit) => {
                self.set(
                    "StandardError",
                    "journal",
                    "stderr",
                    "Standard error is a separate stream, distinguished by _STREAM_ID.",
                );
            }
            (true, Output::File { file, .. }) if log_in_own_directory(plan).is_none() => {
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
        let leaf = plan.path.rsplit('/').next().unwrap_or_default();
        let fields = [format!("WOODWARD_PATH={}", plan.path), format!("WOODWARD_CHILD={leaf}")];
        let fields = escape::words(fields.iter().map(String::as_str));
        self.set(
            "LogExtraFields",
            fields,
            "",
            "Makes journalctl WOODWARD_PATH=PATH work as it does under woodward.",
        );
        match plan.log_rate_limit {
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
                self.set("LogRateLimitIntervalSec", escape::time(rate.per), "log_rate_limit.per", rule);
                self.set("LogRateLimitBurst", rate.lines.to_string(), "log_rate_limit.lines", rule);
                let text = match plan.output {
                    Output::File { .. } => "the rate limit does not apply to output that goes to a file",
                    Output::Null => return,
                    _ => "journald raises the limit when it has plenty of free disk space",
                };
                self.add_deviation(Deviation::LogRate, format!("`log_rate_limit`: {text}"));
            }
        }
    }
}
