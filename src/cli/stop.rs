//! `woodward stop`: stops services.

use std::process::ExitCode;

use super::act::{ChildRequest, RequestArgs, preview, send_request};
use super::selection::Selection;

/// Stop services; they stay down until `start`
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    who: Selection,
    /// Show what would be stopped, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    let request = ChildRequest { command: "stop", selection: &args.who, query: Vec::new() };
    if args.dry_run { preview(&args.request, &request) } else { send_request(&args.request, &request) }
}
