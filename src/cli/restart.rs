//! `woodward restart`.

use std::process::ExitCode;

use super::act::{ChildRequest, RequestArgs, act};
use super::selection::Selection;

/// Restart services; does not count toward the restart limit
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    who: Selection,
    /// Do not restart the siblings that a crash would restart
    #[arg(long)]
    only: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Restarts them.
pub fn run(args: Args) -> ExitCode {
    let query = if args.only { vec![("only".to_owned(), "true".to_owned())] } else { Vec::new() };
    act(&args.request, &ChildRequest { verb: "restart", who: &args.who, query })
}
