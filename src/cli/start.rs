//! `woodward start`: starts services and instances of templates.

use std::process::ExitCode;

use super::act::{ChildRequest, RequestArgs, send_request};
use super::selection::Selection;
use crate::report::Failure;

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

fn parse_template_argument(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((format!("arg.{name}"), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    if !args.args.is_empty() && args.who.paths.len() != 1 {
        return Failure::usage("cannot start instances of several templates at once")
            .hint("give one PATH with its --arg NAME=VALUE options")
            .report();
    }
    send_request(&args.request, &ChildRequest { command: "start", selection: &args.who, query: args.args })
}
