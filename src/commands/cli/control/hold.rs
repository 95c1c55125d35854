//! `woodward hold`: suspends automatic restarts.

use std::process::ExitCode;
use std::time::Duration;

use woodward_model::util::values::quantities;
use woodward_server::control::api::Command;
use woodward_server::control::api::requests::ChildCommand;

use super::act::{ChildRequest, RequestArgs, send_request};
use super::selection::Selection;

/// Suspend automatic restarts until `release`
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    who: Selection,
    /// Release automatically after this time, such as 2h
    #[arg(long = "for", value_name = "TIME", value_parser = quantities::duration)]
    time: Option<Duration>,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    let command = ChildCommand { lasts: args.time, ..ChildCommand::new(Command::Hold) };
    send_request(&args.request, &ChildRequest { command, selection: &args.who })
}
