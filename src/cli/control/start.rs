//! `woodward start`: starts services and instances of templates.

use std::process::ExitCode;

use super::act::{
    ChildRequest, RequestArgs, check_template_selection, parse_template_argument, send_request,
};
use super::selection::Selection;

/// Start services and wait until they are ready
#[derive(clap::Args)]
pub struct Args {
    #[command(flatten)]
    who: Selection,
    /// Create an instance of a template [repeatable]
    #[arg(long = "arg", value_name = "NAME=VALUE", value_parser = parse_template_argument)]
    args: Vec<(String, String)>,
    #[command(flatten)]
    request: RequestArgs,
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    if let Err(failure) = check_template_selection(&args.who, &args.args) {
        return failure.report();
    }
    send_request(&args.request, &ChildRequest { command: "start", selection: &args.who, query: args.args })
}
