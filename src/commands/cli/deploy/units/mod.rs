//! The `woodward units` commands, which convert trees to systemd units and back.
//!
//! [`woodward_formats::units`] renders a plan as unit text. This module writes the files, calls `systemctl`
//! and prints the reports.
//!
//! ```text
//! TREE, flags ─ Plan, Options ─ units::generate ─ unit text ─┬─ a directory: generate, check, diff
//!                                                            └─ systemctl:   install, remove
//! ```

mod apply;
mod change;
mod check;
mod diff;
mod explain;
mod generate;
mod import;
mod install;
mod lint;
mod options;
mod package;
mod plain;
mod remove;
mod render_args;
mod summary;
mod switch;
mod update;

use std::process::ExitCode;

use clap::Subcommand;
use woodward_model::util::report;

use crate::systemd::{
    admission, credentials, directories, environment, exec, generator, log_file, pipe,
    root_environment, started,
};

/// Convert trees to systemd units and back
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: UnitsCommand,
}

#[derive(Subcommand)]
#[command(defer = true)]
enum UnitsCommand {
    Generate(generate::Args),
    Apply(apply::Args),
    Explain(explain::Args),
    Lint(lint::Args),
    Import(import::Args),
    #[command(hide = true)]
    Exec(exec::Args),
    #[command(hide = true)]
    Directories(directories::Args),
    #[command(hide = true)]
    LogFile(log_file::Args),
    #[command(hide = true)]
    Credentials(credentials::Args),
    #[command(hide = true)]
    Environment(environment::Args),
    #[command(hide = true)]
    IfExists(environment::IfExistsArgs),
    #[command(hide = true)]
    Pipe(pipe::Args),
    #[command(hide = true)]
    ServiceEnvironment(root_environment::Args),
    #[command(hide = true)]
    Started(started::Args),
    Check(check::Args),
    Diff(diff::Args),
    Install(install::Args),
    Remove(remove::Args),
    Package(Box<package::Args>),
    #[command(hide = true)]
    Switch(switch::Args),
    /// Decide whether a unit may start (ExecCondition=)
    #[command(hide = true)]
    Admit(admission::Args),
    /// Record that a unit became ready (ExecStartPost=)
    #[command(hide = true)]
    Up(admission::Args),
    /// Check whether a stopped unit failed its first start
    #[command(hide = true)]
    Failed(admission::Args),
    /// Check whether a unit's exit also stops its supervisor
    #[command(hide = true)]
    Ended(admission::Args),
    /// Stop the units that are left below a stopped anchor
    #[command(hide = true)]
    Close(admission::Args),
    /// Skip the run of a job while another unit is down
    #[command(hide = true)]
    Needs(admission::Args),
    /// Stop a unit before a planned stop of a dependency in its `restart_with`
    #[command(hide = true)]
    Unlink(admission::Args),
    /// Restart or stop a unit that has lost a dependency in its `restart_with`
    #[command(hide = true)]
    Follow(admission::Args),
    /// Retry a service whose process systemd cannot set up
    #[command(hide = true)]
    Retry(admission::Args),
    /// Close the sockets of a service that is not restarted
    #[command(hide = true)]
    Unlisten(admission::Args),
    /// Report a failed service that is not restarted
    #[command(hide = true)]
    Parked(admission::Args),
    /// Record how a run of a job has ended
    #[command(hide = true)]
    Ran(admission::Args),
    /// Refuse to start a tree that already runs on this host
    #[command(hide = true)]
    Claim(admission::Args),
    #[command(hide = true)]
    StartLate(generator::late::Args),
    #[command(hide = true)]
    Alert(admission::alerts::AlertArgs),
}

impl UnitsCommand {
    /// Returns whether a service's unit runs this command with the prefix `+`.
    fn runs_as_root_beside_service(&self) -> bool {
        use UnitsCommand::{
            Admit, Close, Directories, Ended, Environment, Failed, Needs, Parked, Ran, Started,
            Unlisten, Up,
        };

        matches!(
            self,
            Admit(_)
                | Close(_)
                | Directories(_)
                | Ended(_)
                | Environment(_)
                | Failed(_)
                | Needs(_)
                | Parked(_)
                | Ran(_)
                | Started(_)
                | Unlisten(_)
                | Up(_)
        )
    }
}

/// Runs the selected `units` subcommand.
pub(crate) fn run(args: Args) -> ExitCode {
    if args.command.runs_as_root_beside_service() {
        root_environment::discard_service_variables();
    }

    report::end(match args.command {
        UnitsCommand::Generate(args) => generate::run(&args),
        UnitsCommand::Apply(args) => apply::run(&args),
        UnitsCommand::Explain(args) => explain::run(&args),
        UnitsCommand::Lint(args) => lint::run(&args),
        UnitsCommand::Import(args) => import::run(&args),
        UnitsCommand::Exec(args) => exec::run(&args),
        UnitsCommand::Directories(args) => directories::run(&args),
        UnitsCommand::Credentials(args) => credentials::run(&args),
        UnitsCommand::LogFile(args) => log_file::run(args),
        UnitsCommand::Pipe(args) => pipe::run(&args),
        UnitsCommand::Started(args) => started::run(&args),
        UnitsCommand::ServiceEnvironment(args) => return root_environment::run(args),
        UnitsCommand::Check(args) => check::run(&args),
        UnitsCommand::Diff(args) => diff::run(&args),
        UnitsCommand::Install(args) => install::run(&args),
        UnitsCommand::Remove(args) => remove::run(&args),
        UnitsCommand::Package(args) => package::run(*args),
        UnitsCommand::Switch(args) => switch::run(&args),
        UnitsCommand::Environment(args) => return environment::run(&args),
        UnitsCommand::IfExists(args) => return environment::run_if_exists(&args),
        UnitsCommand::Admit(args) => return admission::admit(&args),
        UnitsCommand::Up(args) => return admission::up(&args),
        UnitsCommand::Failed(args) => return admission::failed(&args),
        UnitsCommand::Ended(args) => return admission::ended(&args),
        UnitsCommand::Close(args) => return admission::close(&args),
        UnitsCommand::Needs(args) => return admission::runs::needs(&args),
        UnitsCommand::Unlink(args) => return admission::following::unlink(&args),
        UnitsCommand::Follow(args) => return admission::following::follow(&args),
        UnitsCommand::Retry(args) => return admission::launch::retry(&args),
        UnitsCommand::Unlisten(args) => return admission::sockets::unlisten(&args),
        UnitsCommand::Parked(args) => return admission::alerts::parked(&args),
        UnitsCommand::Ran(args) => return admission::runs::ran(&args),
        UnitsCommand::Claim(args) => return admission::root::claim(&args),
        UnitsCommand::StartLate(args) => generator::late::run(&args),
        UnitsCommand::Alert(args) => admission::alerts::run(&args),
    })
}
