//! The commands of the small build (`--no-default-features --features program`), which has only
//! what a container's init needs. All but `check` are those of the full build.

#![allow(
    rustdoc::broken_intra_doc_links,
    reason = "doc comments are help texts here, and brackets are literal"
)]

mod control {
    pub(super) mod act;
    pub(super) mod attach;
    pub(super) mod exec;
    pub(super) mod reload;
    pub(super) mod restart;
    pub(super) mod selection;
    mod sequence;
    pub(super) mod start;
    pub(super) mod stop;
    pub(super) mod waits;
}
mod deploy {
    #[path = "without_cluster.rs"]
    pub(super) mod cluster;
}
mod entry;
mod inspect {
    pub(super) mod events;
    pub(super) mod is_up;
    pub(super) mod logs;
    pub(super) mod revisions;
    pub(super) mod status;
    mod successor;
    pub(super) mod why;
}
mod running {
    pub(super) mod command;
    mod follow;
    pub(super) mod rollback;
    pub(super) mod run;
}
mod supervisor;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::LazyLock;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{CommandFactory, FromArgMatches, Parser, Subcommand};
pub(crate) use woodward_model::util::report;
use woodward_model::util::report::{Code, Failure};
use woodward_server::daemon::trees::{Trees, admit, options, variable};
use woodward_server::daemon::{self, trial};

static VERSION: LazyLock<String> =
    LazyLock::new(|| format!("{} (small build)", woodward_model::util::version::own()));

const AFTER_HELP: &str = "\
Under the names supervisord and supervisorctl, it replaces these programs.
This build has no other commands (apply, hold, plan, simulate, ...) and does
not read settings files.";

/// A process supervisor with supervision trees (small build: a container init)
#[derive(Parser)]
#[command(name = "woodward", version = VERSION.as_str(), after_help = AFTER_HELP)]
// The last value of an option applies, so that a container's command can override its entry point.
#[command(args_override_self = true, max_term_width = 80)]
struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Subcommand)]
#[command(defer = true)]
enum CliCommand {
    Run(running::run::Args),
    #[command(hide = true)]
    Daemon(daemon::Args),
    #[command(hide = true)]
    Trial(daemon::Args),
    Check(CheckArgs),
    Status(inspect::status::Args),
    IsUp(inspect::is_up::Args),
    Why(inspect::why::Args),
    Logs(inspect::logs::Args),
    Events(inspect::events::Args),
    Start(control::start::Args),
    Stop(control::stop::Args),
    Restart(control::restart::Args),
    Reload(control::reload::Args),
    Waits(control::waits::Args),
    Revisions(inspect::revisions::Args),
    Rollback(running::rollback::Args),
    Attach(control::attach::Args),
    Exec(control::exec::Args),
}

/// Parses the command line and runs the command.
pub fn main() -> ExitCode {
    if let Some(code) = entry::run_without_parser() {
        return code;
    }

    let words: Vec<OsString> = std::env::args_os().collect();
    let parsed = Cli::command().try_get_matches_from(&words).and_then(|mut matches| {
        report::use_json(entry::wants_json(&matches));
        Cli::from_arg_matches_mut(&mut matches)
    });
    let command = match parsed {
        Ok(cli) => cli.command,
        Err(error) => {
            // The help needs the summaries of all commands, which `defer` has left out.
            let mut whole = Cli::command();
            whole.build();
            let error = whole.try_get_matches_from(&words).err().unwrap_or(error);
            return report_parse_error(&error, &words);
        }
    };

    if !matches!(command, CliCommand::Run(_)) {
        woodward_keeper::first::unblock();
    }
    dispatch(command)
}

fn dispatch(command: CliCommand) -> ExitCode {
    match command {
        CliCommand::Run(args) => running::run::run(args),
        CliCommand::Daemon(args) => daemon::run(args),
        CliCommand::Trial(args) => trial::run(args),
        CliCommand::Check(args) => report::end(check(args)),
        CliCommand::Status(args) => inspect::status::run(args),
        CliCommand::IsUp(args) => inspect::is_up::run(args),
        CliCommand::Why(args) => inspect::why::run(args),
        CliCommand::Logs(args) if args.filter.grep.is_some() => refuse_grep(),
        CliCommand::Logs(args) => inspect::logs::run(args),
        CliCommand::Events(args) if args.filter.grep.is_some() => refuse_grep(),
        CliCommand::Events(args) => inspect::events::run(args),
        CliCommand::Start(args) => control::start::run(args),
        CliCommand::Stop(args) => control::stop::run(args),
        CliCommand::Restart(args) => control::restart::run(args),
        CliCommand::Reload(args) => control::reload::run(args),
        CliCommand::Waits(args) => control::waits::run(&args),
        CliCommand::Revisions(args) => inspect::revisions::run(args),
        CliCommand::Rollback(args) => running::rollback::run(args),
        CliCommand::Attach(args) => control::attach::run(args),
        CliCommand::Exec(args) => control::exec::run(args),
    }
}

/// Prints the help, the version or a usage error.
fn report_parse_error(error: &clap::Error, words: &[OsString]) -> ExitCode {
    report::use_json(entry::has_json_option(words));

    match (error.kind(), error.get(ContextKind::InvalidSubcommand)) {
        (ErrorKind::DisplayHelp | ErrorKind::DisplayVersion, _) => {
            report::print(&error.render().to_string());
            Code::Done.into()
        }
        (ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand, _) => {
            report::print_stderr(error.render().to_string().trim_end());
            Code::Usage.into()
        }
        (ErrorKind::InvalidSubcommand, Some(ContextValue::String(name))) => {
            let failure = Failure::usage(format!("unknown command {name:?} in the small build"));
            failure.hint("woodward --help lists the commands").report()
        }
        _ => entry::usage_failure(error).hint("woodward help COMMAND shows the usage").report(),
    }
}

fn refuse_grep() -> ExitCode {
    let failure = Failure::usage("cannot use --grep: the small build has no regular expressions");
    failure.hint("pipe the output through grep").report()
}

/// Check tree files for errors
#[derive(clap::Args)]
struct CheckArgs {
    /// Tree files
    #[arg(value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Check the tree for use as PID 1 or with `run --init`
    #[arg(long)]
    init: bool,
    /// Set a variable of the tree
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    vars: Vec<(String, String)>,
}

fn check(CheckArgs { files, init, vars }: CheckArgs) -> Result<Code, Failure> {
    let trees = Trees { files, vars, at: None, init };
    let files = trees.files.iter().map(|file| (file.as_path(), trees.vars.as_slice()));
    let (plans, warnings) = admit(files, &options(&trees), &[], &|_, _| Vec::new())?;
    let services: usize = plans.iter().map(|plan| plan.workers.len()).sum();
    let output: String = warnings.iter().map(|warning| format!("{warning}\n")).collect();
    report::print(&format!("{output}{services} services, no errors\n"));
    Ok(Code::Done)
}
