//! `woodward run [TREE] -- COMMAND`: supervises a single command in this process, alone or beside a
//! tree. See [`woodward_keeper::init`] for the rules.

use std::cell::LazyCell;
use std::ffi::{CString, OsString};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use woodward_engine::spec;
use woodward_host::record::analysis::condition::Report;
use woodward_host::record::format::parent;
use woodward_host::record::state::{Cause, ChildState, Wanted};
use woodward_host::record::view::{Kind, State};
use woodward_keeper::Config;
use woodward_keeper::init::{self, Command, Reach};
use woodward_model::plan::Plan;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::quantities;
use woodward_runtime::verdict::waiting::{describe, is_in_transition};
use woodward_server::control::client::Client;
use woodward_server::daemon::trees::{Trees, plans};

/// The time between two checks of whether the trees have started.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The options for supervising a single command.
#[derive(Default, clap::Args)]
#[group(skip)]
#[command(next_help_heading = "For run -- COMMAND")]
pub(in crate::cli) struct Args {
    /// Run this command as a container's init; with FILE, beside the tree
    #[arg(last = true, value_name = "COMMAND")]
    pub(in crate::cli) command: Vec<OsString>,
    /// Which processes receive signals: tree, group or process
    ///
    /// With `tree` (the default), SIGTERM goes to all processes and other signals
    /// go to the command. With `group`, SIGTERM goes to all processes and other
    /// signals go to the command's process group. With `process`, every signal
    /// goes to the command only.
    #[arg(long, value_name = "SCOPE", value_parser = reach)]
    pub(in crate::cli) signals: Option<Reach>,
    /// Translate a signal, e.g. TERM:QUIT; TERM:0 drops it
    #[arg(long, value_name = "FROM:TO", value_parser = rewrite)]
    pub(in crate::cli) rewrite: Vec<(u8, u8)>,
    /// Report these exit codes of the command as 0
    #[arg(long, value_name = "CODE", value_delimiter = ',')]
    pub(in crate::cli) success: Vec<u8>,
    /// Time that leftover processes get to exit [default: 5s]
    ///
    /// Beside a tree, this is also the time that the command has to exit after a
    /// stop signal, before the services are stopped.
    #[arg(long, value_name = "TIME", value_parser = quantities::duration)]
    pub(in crate::cli) grace: Option<Duration>,
    /// Receive this signal when the parent process exits
    #[arg(long, value_name = "SIGNAL", value_parser = signal)]
    pub(in crate::cli) parent_death: Option<u8>,
    /// Report each orphan process that is reaped
    #[arg(long, short)]
    pub(in crate::cli) verbose: bool,
}

impl Args {
    /// Returns one of these options if it was given without a command.
    pub fn option_without_command(&self) -> Option<&'static str> {
        let Args { command, signals, rewrite, success, grace, parent_death, verbose } = self;
        let options = [
            ("--signals", signals.is_some()),
            ("--rewrite", !rewrite.is_empty()),
            ("--success", !success.is_empty()),
            ("--grace", grace.is_some()),
            ("--parent-death", parent_death.is_some()),
            ("--verbose", *verbose),
        ];
        options
            .into_iter()
            .find(|(_, is_given)| *is_given && command.is_empty())
            .map(|(name, _)| name)
    }

    /// Returns whether a command was given.
    pub fn has_command(&self) -> bool {
        !self.command.is_empty()
    }
}

/// Runs the command under supervision and returns the exit code.
pub(in crate::cli) fn run(args: Args) -> ExitCode {
    to_command(args)
        .map_or_else(|failure| failure.report(), |command| init::supervise(command).into())
}

/// Runs the trees, and the command as soon as they have started. `socket` is that of their daemon.
pub(super) fn run_beside(args: Args, trees: &Trees, config: Config, socket: &Path) -> ExitCode {
    let command = match to_command(args) {
        Ok(command) => command,
        Err(failure) => return failure.report(),
    };

    let await_trees = || await_trees(trees, socket).map_err(|failure| failure.report()).is_ok();
    init::supervise_beside(command, config, &await_trees).into()
}

/// Waits until all trees have started, and their one-shots have succeeded. If the trees exit
/// instead, this process is terminated.
fn await_trees(trees: &Trees, socket: &Path) -> Result<(), Failure> {
    let plans = LazyCell::new(|| plans(trees).map(|(plans, _)| plans).unwrap_or_default());
    loop {
        Client::pause(POLL_INTERVAL);
        let Ok(client) = Client::at(socket) else { continue };
        let Some(endpoint) = client.endpoints().first() else { continue };
        let Ok(Report { rows, .. }) = client.status(endpoint, "") else { continue };

        let mut roots = rows.iter().filter(|row| parent(&row.path).is_none()).peekable();
        let has_started = roots.peek().is_some()
            && roots.all(|root| matches!(root.state, State::Up | State::Parked));
        if !has_started && !waits_only_for_missing_programs(&rows, &plans) {
            continue;
        }

        let is_unfinished = |row: &&ChildState| match row.kind {
            Kind::Oneshot => {
                row.wanted == Wanted::Completed
                    && row.state != State::Done
                    && !is_optional(&plans, row)
            }
            _ => parent(&row.path).is_none() && row.state == State::Parked,
        };
        let Some(row) = rows.iter().find(is_unfinished) else { return Ok(()) };
        if !rows
            .iter()
            .any(|row| is_in_transition(row) || row.state == State::Parked && row.next.is_some())
        {
            return Err(Failure::new(
                Code::Failed,
                format!("cannot run the command: {}", describe(row)),
            ));
        }
    }
}

/// The plans, which are read only after a failure.
type Plans<F> = LazyCell<Vec<Plan>, F>;

/// Returns whether the start is held up only by services whose programs cannot be executed. Their
/// retries are not worth waiting for, unlike those of a `before_start` hook.
fn waits_only_for_missing_programs(
    rows: &[ChildState],
    plans: &Plans<impl FnOnce() -> Vec<Plan>>,
) -> bool {
    let has_no_hook = |path: &str| {
        plans
            .iter()
            .flat_map(|plan| &plan.workers)
            .any(|it| it.path == path && it.before_start.is_empty())
    };
    let is_missing = |row: &ChildState| {
        (row.kind, row.state) == (Kind::Service, State::Backoff)
            && matches!(row.cause(), Some(Cause::StartFailed { .. }))
            && has_no_hook(&row.path)
    };
    let is_settled = |row: &ChildState| {
        row.kind == Kind::Supervisor
            || matches!(row.state, State::Up | State::Done | State::Parked)
            || row.state == State::Stopped && row.wanted != Wanted::Running
    };

    rows.iter().any(is_missing) && rows.iter().all(|row| is_settled(row) || is_missing(row))
}

/// Returns whether a one-shot has failed and is `temporary`. The status does not show the restart
/// type.
fn is_optional(plans: &Plans<impl FnOnce() -> Vec<Plan>>, row: &ChildState) -> bool {
    let is_temporary = |plan: &Plan| {
        let mut ids = row.path.strip_prefix(&*plan.tree.id)?.strip_prefix('/')?.split('/');
        let first = ids.next()?;
        let mut child = plan.tree.root.list().iter().find(|child| *child.id == *first)?;
        for id in ids {
            let spec::Kind::Supervisor(supervisor) = &child.kind else { return None };
            child = supervisor.list().iter().find(|child| *child.id == *id)?;
        }
        Some(child.restart == spec::Restart::Temporary)
    };

    row.state == State::Parked && plans.iter().any(|plan| is_temporary(plan) == Some(true))
}

fn to_command(args: Args) -> Result<Command, Failure> {
    let word = |word: OsString| CString::new(word.into_vec());
    let Ok(arguments) = args.command.into_iter().map(word).collect() else {
        return Err(Failure::usage("cannot run the command: an argument contains a NUL byte"));
    };
    Ok(Command {
        arguments,
        rewrite: args.rewrite,
        success: args.success,
        reach: args.signals.unwrap_or(Reach::Tree),
        grace: args.grace.unwrap_or(init::GRACE),
        parent_death: args.parent_death,
        verbose: args.verbose,
    })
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
