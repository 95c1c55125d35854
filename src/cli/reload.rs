//! `woodward reload`: makes services reread their own configuration.

use std::process::ExitCode;

use super::act::{ChildRequest, RequestArgs, act};
use super::selection::Selection;

/// Tell running services to reload their configuration
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    who: Selection,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    act(&args.request, &ChildRequest { verb: "reload", who: &args.who, query: Vec::new() })
}
