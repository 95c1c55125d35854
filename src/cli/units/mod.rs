//! The `woodward units` commands, which convert trees to systemd units and back.
//!
//! [`crate::units`] renders a plan as unit text. This module writes the files, calls `systemctl` and prints
//! the reports.
//!
//! ```text
//! TREE, flags ─ Plan, Options ─ units::generate ─ unit text ─┬─ a directory: generate, check, diff
//!                                                            └─ systemctl:   install, remove
//! ```

mod apply;
mod asked;
mod check;
mod diff;
mod directories;
mod exec;
mod explain;
mod gate;
mod generate;
pub mod generator;
mod import;
mod install;
mod lint;
mod package;
mod place;
mod remove;
mod search_path;
mod summary;
mod switch;
mod systemctl;

use std::process::ExitCode;

use clap::Subcommand;

use crate::report;

/// Convert trees to systemd units and back
#[derive(clap::Args)]
pub struct Args {
    #[command(subcommand)]
    verb: Verb,
}

#[derive(Subcommand)]
#[command(defer = true)]
enum Verb {
    Generate(generate::Args),
    Apply(apply::Args),
    Explain(explain::Args),
    Lint(lint::Args),
    Import(import::Args),
    #[command(hide = true)]
    Exec(exec::Args),
    #[command(hide = true)]
    Directories(directories::Args),
    Check(check::Args),
    Diff(diff::Args),
    Install(install::Args),
    Remove(remove::Args),
    Package(Box<package::Args>),
    #[command(hide = true)]
    Switch(switch::Args),
    /// Decide whether a unit may start (ExecCondition=)
    #[command(hide = true)]
    Admit(gate::Args),
    /// Record that a unit became ready (ExecStartPost=)
    #[command(hide = true)]
    Up(gate::Args),
    /// Check whether a stopped unit failed its first start
    #[command(hide = true)]
    Failed(gate::Args),
    /// Check whether a unit's exit also stops its supervisor
    #[command(hide = true)]
    Ended(gate::Args),
    /// Stop the units that are left below a stopped anchor
    #[command(hide = true)]
    Close(gate::Args),
}

/// Runs the selected `units` subcommand.
pub fn run(args: Args) -> ExitCode {
    report::end(match args.verb {
        Verb::Generate(args) => generate::run(&args),
        Verb::Apply(args) => apply::run(&args),
        Verb::Explain(args) => explain::run(&args),
        Verb::Lint(args) => lint::run(&args),
        Verb::Import(args) => import::run(&args),
        Verb::Exec(args) => exec::run(&args),
        Verb::Directories(args) => directories::run(&args),
        Verb::Check(args) => check::run(&args),
        Verb::Diff(args) => diff::run(&args),
        Verb::Install(args) => install::run(&args),
        Verb::Remove(args) => remove::run(&args),
        Verb::Package(args) => package::run(*args),
        Verb::Switch(args) => switch::run(&args),
        Verb::Admit(args) => return gate::admit(&args),
        Verb::Up(args) => return gate::up(&args),
        Verb::Failed(args) => return gate::failed(&args),
        Verb::Ended(args) => return gate::ended(&args),
        Verb::Close(args) => return gate::close(&args),
    })
}
