//! `woodward reload`: makes services reread their own configuration.

use std::process::ExitCode;

use super::act::{ChildRequest, RequestArgs, send_request};
use super::selection::Selection;
use crate::control::api::Command;
use crate::control::api::requests::ChildCommand;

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
    send_request(
        &args.request,
        &ChildRequest { command: ChildCommand::new(Command::Reload), selection: &args.who },
    )
}
