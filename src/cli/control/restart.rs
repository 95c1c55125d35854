//! `woodward restart`: restarts services on request.

use std::process::ExitCode;

use super::act::{ChildRequest, RequestArgs, preview, send_request};
use super::selection::Selection;

/// Restart services; does not count toward the restart limit
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    who: Selection,
    /// Do not restart the siblings that a crash would restart
    #[arg(long)]
    only: bool,
    /// Show what would be restarted, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    let query = if args.only { vec![("only".to_owned(), "true".to_owned())] } else { Vec::new() };
    let request = ChildRequest { command: "restart", selection: &args.who, query };
    if args.dry_run { preview(&args.request, &request) } else { send_request(&args.request, &request) }
}
