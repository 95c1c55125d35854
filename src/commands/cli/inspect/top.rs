//! `woodward top`.

use woodward_model::util::report;
use woodward_server::control::target::Target;

use crate::ui::top::top;
use std::process::ExitCode;

/// Monitor and control services interactively
///
/// The keys follow htop: arrows move, F3 or / searches, F4 or \ filters, F5 or t
/// shows the tree, F6 or P M N sorts, and space folds. Enter explains a service,
/// s starts it, x stops it and r restarts it. F10 or q quits.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    target: Target,
}

/// Runs the command until the user quits.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(top(&args.target))
}
