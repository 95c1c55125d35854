//! `woodward reload`: makes services reread their own configuration.

use std::process::ExitCode;

use woodward_server::control::api::Command;
use woodward_server::control::api::requests::ChildCommand;

use super::act::{ChildRequest, RequestArgs, send_request};
use super::selection::Selection;

/// Tell running services to reload their configuration
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    who: Selection,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    send_request(
        &args.request,
        &ChildRequest { command: ChildCommand::new(Command::Reload), selection: &args.who },
    )
}
