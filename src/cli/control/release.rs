//! `woodward release`: resumes automatic restarts.

use std::process::ExitCode;

use super::act::{ChildRequest, RequestArgs, send_request};
use super::selection::Selection;

/// Resume automatic restarts and start services that exited while held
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
        &ChildRequest { command: "release", selection: &args.who, query: Vec::new() },
    )
}
