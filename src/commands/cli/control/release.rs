//! `woodward release`: resumes automatic restarts.

use std::process::ExitCode;

use woodward_server::control::api::Command;
use woodward_server::control::api::requests::ChildCommand;

use super::act::{ChildRequest, RequestArgs, send_request};
use super::selection::Selection;

/// Resume automatic restarts and start services that exited while held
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
        &ChildRequest { command: ChildCommand::new(Command::Release), selection: &args.who },
    )
}
