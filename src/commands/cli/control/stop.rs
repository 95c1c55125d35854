//! `woodward stop`: stops services.

use std::process::ExitCode;

use woodward_server::control::api::Command;
use woodward_server::control::api::requests::ChildCommand;

use super::act::{ChildRequest, RequestArgs, preview, send_request};
use super::selection::Selection;

/// Stop services without restarting them
///
/// The services stay down until `start`, or until woodward is shut down and run
/// again. Use --save to keep them down then too.
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    who: Selection,
    /// Keep it stopped after a reboot or a failover, until `start`
    #[arg(long)]
    save: bool,
    /// Do not wait for busy services
    #[arg(long)]
    now: bool,
    /// Show what would be stopped, and change nothing
    #[arg(long)]
    dry_run: bool,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    let command =
        ChildCommand { save: args.save, now: args.now, ..ChildCommand::new(Command::Stop) };
    let request = ChildRequest { command, selection: &args.who };
    if args.dry_run {
        preview(&args.request, &request)
    } else {
        send_request(&args.request, &request)
    }
}
