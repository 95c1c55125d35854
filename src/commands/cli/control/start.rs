//! `woodward start`: starts services and instances of templates.

use std::process::ExitCode;

use woodward_model::util::report::{self, Code};
use woodward_server::control::api::Command;
use woodward_server::control::api::requests::ChildCommand;

use super::act::{
    ChildRequest, RequestArgs, check_template_selection, parse_template_argument, send_all,
};
use super::selection::Selection;
use crate::cli::deploy::cluster::start_unplaced_group;

/// Start services and wait until they are ready
#[derive(clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    who: Selection,
    /// Create an instance of a template [repeatable]
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = parse_template_argument)]
    args: Vec<(String, String)>,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    if let Err(failure) = check_template_selection(&args.who, &args.args) {
        return failure.report();
    }
    let command = ChildCommand { arguments: args.args, ..ChildCommand::new(Command::Start) };
    let request = ChildRequest { command, selection: &args.who };
    let outcome =
        send_all(&args.request, &request).or_else(|failure| match args.who.paths.as_slice() {
            // A daemon has no row for a failover group that it has never run.
            [group] if failure.code == Code::Usage && request.command.arguments.is_empty() => {
                start_unplaced_group(group, args.request).unwrap_or(Err(failure))
            }
            _ => Err(failure),
        });

    #[cfg(feature = "full")]
    let outcome = outcome
        .map_err(|failure| crate::cli::docs::hints::for_start_of_file(&args.who.paths, failure));
    report::end(outcome)
}
