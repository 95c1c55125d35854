//! `woodward signal`: sends a signal to a service.

use std::process::ExitCode;

use super::act::{ChildRequest, RequestArgs, send_request};
use super::selection::Selection;
use crate::util::report::Failure;
use crate::util::values::quantities;

/// Send a signal to the main process of a service
#[derive(clap::Args)]
pub struct Args {
    /// The service's path, or a unique suffix of it
    path: String,
    /// Signal name, such as SIGUSR1 or USR1
    #[arg(value_name = "SIGNAL")]
    signal: String,
    #[command(flatten)]
    request: RequestArgs,
}

/// Parses a signal and returns its full name.
fn canonical_signal_name(text: &str) -> Result<String, String> {
    Ok(quantities::signal_name(quantities::signal(text)?))
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    let name = match (canonical_signal_name(&args.signal), canonical_signal_name(&args.path)) {
        (Ok(name), _) => name,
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
    let query = vec![("signal".to_owned(), name)];
    send_request(
        &args.request,
        &ChildRequest {
            command: "signal",
            selection: &Selection::from_paths(vec![args.path]),
            query,
        },
    )
}
