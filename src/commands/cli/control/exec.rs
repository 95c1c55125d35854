//! `woodward exec`: runs a command in the environment of a service.

use std::ffi::OsString;
use std::process::ExitCode;
use std::time::Duration;

use woodward_model::util::report::Failure;
use woodward_model::util::values::encoding;
use woodward_server::control::stream::client::{self, ExecOptions, Service};
use woodward_server::control::target::Target;

use crate::cli::deploy::cluster::explain_not_found;

/// Run a command in the environment of a running service
///
/// The command gets the service's user, environment, working directory, limits
/// and sandbox, or runs inside its container. woodward exits with the command's
/// exit code.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// The service's path, or a unique suffix of it
    pub(in crate::cli) path: String,
    /// Use pipes even if standard input and output are a terminal
    #[arg(long, short = 'T')]
    pub(in crate::cli) no_tty: bool,
    /// Terminate the command after this time and exit with 75
    #[arg(long, value_name = "TIME", value_parser = woodward_model::util::values::quantities::duration)]
    pub(in crate::cli) timeout: Option<Duration>,
    #[command(flatten)]
    pub(in crate::cli) target: Target,
    /// The program and its arguments; no shell is run
    #[arg(last = true, required = true, value_name = "COMMAND")]
    pub(in crate::cli) command: Vec<OsString>,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    let command =
        args.command.iter().map(|word| encoding::from_bytes(word.as_encoded_bytes())).collect();
    let options = ExecOptions { command, no_tty: args.no_tty, timeout: args.timeout };
    with_service(&args.target, &args.path, |service| client::exec(service, options))
}

/// Finds the daemon that runs a service, and exits with the code that `connect` returns.
pub(in crate::cli) fn with_service(
    target: &Target,
    asked: &str,
    connect: impl FnOnce(&Service<'_>) -> Result<u8, Failure>,
) -> ExitCode {
    let outcome = target.client().and_then(|client| {
        let located = client.locate_to_change(asked);
        let (endpoint, path) =
            located.map_err(|problem| explain_not_found(&client, asked, problem))?;
        connect(&Service { socket: &endpoint.socket, path: &path })
    });
    outcome.map_or_else(|failure| failure.report(), ExitCode::from)
}
