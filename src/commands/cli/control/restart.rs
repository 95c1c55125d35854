//! `woodward restart`: restarts services on request.

use std::process::ExitCode;

use woodward_server::control::api::Command;
use woodward_server::control::api::requests::ChildCommand;

use super::act::{ChildRequest, RequestArgs, preview, send_request};
use super::selection::Selection;

/// Restart services; does not count toward the restart limit
///
/// Restarting a supervisor also retries the parked services below it.
///
/// A restart loads new programs and scripts, but keeps the configuration. To
/// load an edited tree file or environment file, use `woodward apply`. For the
/// files that a one-shot may write, see `woodward help environment_file`.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    who: Selection,
    /// Do not restart the siblings that a crash would restart
    #[arg(long)]
    only: bool,
    /// Do not wait for busy services
    #[arg(long)]
    now: bool,
    /// Show what would be restarted, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    let command =
        ChildCommand { only: args.only, now: args.now, ..ChildCommand::new(Command::Restart) };
    let request = ChildRequest { command, selection: &args.who };
    if args.dry_run {
        preview(&args.request, &request)
    } else {
        send_request(&args.request, &request)
    }
}
