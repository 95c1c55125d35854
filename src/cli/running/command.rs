//! `woodward run -- COMMAND`: supervises a single command in this process, without a daemon. See
//! [`woodward_keeper::init`] for the rules.

use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::process::ExitCode;
use std::time::Duration;

use woodward_keeper::init::{self, Command, Reach};

use crate::util::report::Failure;
use crate::util::values::quantities;

/// The options for supervising a single command.
#[derive(Default)]
#[cfg_attr(feature = "full", derive(clap::Args))]
#[cfg_attr(feature = "full", group(skip))]
#[cfg_attr(feature = "full", command(next_help_heading = "For run -- COMMAND"))]
pub(in crate::cli) struct Args {
    /// Run one command instead of a tree, as a container's init
    #[cfg_attr(feature = "full", arg(last = true, value_name = "COMMAND", conflicts_with_all = ["files", "vars", "socket", "state", "set", "init"]))]
    pub(in crate::cli) command: Vec<OsString>,
    /// Which processes receive signals: tree, group or process
    ///
    /// With `tree` (the default), SIGTERM goes to all processes and other signals
    /// go to the command. With `group`, SIGTERM goes to all processes and other
    /// signals go to the command's process group. With `process`, every signal
    /// goes to the command only.
    #[cfg_attr(feature = "full", arg(long, value_name = "SCOPE", value_parser = reach))]
    pub(in crate::cli) signals: Option<Reach>,
    /// Translate a signal, e.g. TERM:QUIT; TERM:0 drops it
    #[cfg_attr(feature = "full", arg(long, value_name = "FROM:TO", value_parser = rewrite))]
    pub(in crate::cli) rewrite: Vec<(u8, u8)>,
    /// Report these exit codes of the command as 0
    #[cfg_attr(feature = "full", arg(long, value_name = "CODE", value_delimiter = ','))]
    pub(in crate::cli) success: Vec<u8>,
    /// Time that leftover processes get to exit [default: 5s]
    #[cfg_attr(feature = "full", arg(long, value_name = "TIME", value_parser = quantities::duration))]
    pub(in crate::cli) grace: Option<Duration>,
    /// Receive this signal when the parent process exits
    #[cfg_attr(feature = "full", arg(long, value_name = "SIGNAL", value_parser = signal))]
    pub(in crate::cli) parent_death: Option<u8>,
    /// Report each orphan process that is reaped
    #[cfg_attr(feature = "full", arg(long, short))]
    pub(in crate::cli) verbose: bool,
}

impl Args {
    /// Returns whether one of these options was given without a command.
    pub fn has_options_without_command(&self) -> bool {
        let Args { command, signals, rewrite, success, grace, parent_death, verbose } = self;
        let lists = rewrite.is_empty() && success.is_empty();
        let given = signals.is_some() || grace.is_some() || parent_death.is_some() || *verbose || !lists;
        command.is_empty() && given
    }

    /// Returns whether this is `run -- COMMAND` rather than `run FILE`.
    pub fn has_command(&self) -> bool {
        !self.command.is_empty()
    }
}

/// Runs the command under supervision and returns the exit code.
pub(in crate::cli) fn run(args: Args) -> ExitCode {
    let word = |word: OsString| CString::new(word.into_vec());
    let Ok(arguments) = args.command.into_iter().map(word).collect() else {
        return Failure::usage("cannot run the command: an argument contains a NUL byte").report();
    };
    ExitCode::from(init::supervise(Command {
        arguments,
        rewrite: args.rewrite,
        success: args.success,
        reach: args.signals.unwrap_or(Reach::Tree),
        grace: args.grace.unwrap_or(init::GRACE),
        parent_death: args.parent_death,
        verbose: args.verbose,
    }))
}

/// Parses the value of `--signals`.
pub(in crate::cli) fn reach(text: &str) -> Result<Reach, String> {
    match text {
        "tree" => Ok(Reach::Tree),
        "group" => Ok(Reach::Group),
        "process" => Ok(Reach::Process),
        _ => Err("expected tree, group or process".to_owned()),
    }
}

/// Parses the `FROM:TO` value of `--rewrite`. A `TO` of 0 drops the signal.
pub(in crate::cli) fn rewrite(text: &str) -> Result<(u8, u8), String> {
    let (from, to) = text.split_once(':').ok_or("expected FROM:TO")?;
    Ok((signal(from)?, if to == "0" { 0 } else { signal(to)? }))
}

/// Parses a signal number or name, with or without the `SIG` prefix.
pub(in crate::cli) fn signal(text: &str) -> Result<u8, String> {
    let number = quantities::signal(text)?;
    u8::try_from(number).map_err(|_| format!("signal {number} does not exist"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn signals_are_parsed_by_number_or_name() {
        assert_eq!(rewrite("15:3"), Ok((15, 3)));
        assert_eq!(rewrite("SIGTERM:QUIT"), Ok((15, 3)));
        assert_eq!(rewrite("64:0"), Ok((64, 0)));
        for wrong in ["15", "0:15", "65:1", "15:", "NONE:1"] {
            assert!(rewrite(wrong).is_err(), "{wrong}");
        }
    }
}
