//! `woodward signal`: sends a signal to a service.

use std::process::ExitCode;

use woodward_model::util::report::Failure;
use woodward_model::util::values::quantities;
use woodward_server::control::api::Command;
use woodward_server::control::api::requests::ChildCommand;

use super::act::{ChildRequest, RequestArgs, send_request};
use super::selection::Selection;

/// Send a signal to the main process of a service
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The service's path, or a unique suffix of it
    path: String,
    /// Signal name, such as SIGUSR1 or USR1
    #[arg(value_name = "SIGNAL")]
    signal: String,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    let number = match (quantities::signal(&args.signal), quantities::signal(&args.path)) {
        (Ok(number), _) => number,
        // The arguments are swapped, in the order that `kill(1)` uses.
        (Err(_), Ok(_)) => {
            let message = format!("cannot send a signal: \"{}\" is not a signal name", args.signal);
            let hint =
                format!("put the service first: woodward signal {} {}", args.signal, args.path);
            return Failure::usage(message).hint(hint).report();
        }
        (Err(why), Err(_)) => {
            return Failure::usage(format!("cannot signal {}: {why}", args.path)).report();
        }
    };
    let command = ChildCommand { signal: Some(number), ..ChildCommand::new(Command::Signal) };
    send_request(
        &args.request,
        &ChildRequest { command, selection: &Selection::from_paths(vec![args.path]) },
    )
}
