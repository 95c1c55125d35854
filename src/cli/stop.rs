//! `woodward stop`.

use std::process::ExitCode;

use super::act::{ChildRequest, RequestArgs, act};
use super::selection::Selection;

/// Stop services; they stay down until `start`
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    who: Selection,
    #[command(flatten)]
    request: RequestArgs,
}

/// Stops them.
pub fn run(args: Args) -> ExitCode {
    act(&args.request, &ChildRequest { verb: "stop", who: &args.who, query: Vec::new() })
}
