//! `woodward waits`: lists and ends the waits for busy services.

use std::process::ExitCode;

use woodward_host::record::format::printable;
use woodward_host::record::waits::OpenWait;
use woodward_model::util::report::{self, Code, Failure};
use woodward_runtime::probes::busy::no_such_wait;
use woodward_server::control::api::{Request, requests};
use woodward_server::control::client::Client;
use woodward_server::control::target::Target;

use crate::ui::waits::describe;

/// List, cancel or force operations that wait for busy services
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Cancel this operation, and resume the services that it has drained
    #[arg(long, value_name = "ID", conflicts_with = "now")]
    pub(in crate::cli) cancel: Option<String>,
    /// Let this operation go ahead now, which interrupts the busy services
    #[arg(long, value_name = "ID")]
    pub(in crate::cli) now: Option<String>,
    /// The reason, shown in the event log
    #[arg(short, long, value_name = "TEXT")]
    pub(in crate::cli) message: Option<String>,
    /// Print a JSON array with one object per operation
    #[arg(long)]
    pub(in crate::cli) json: bool,
    #[command(flatten)]
    pub(in crate::cli) target: Target,
}

/// Runs the command.
pub(crate) fn run(args: &Args) -> ExitCode {
    let requester = requests::Requester::with_reason(args.message.as_deref());

    report::end(args.target.client().and_then(|client| match (&args.cancel, &args.now) {
        (Some(id), _) => {
            let cancel = requests::CancelWait { id: id.clone(), requester };
            end(args, &client, id, &cancel, "was cancelled")
        }
        (_, Some(id)) => {
            let skip = requests::SkipWait { id: id.clone(), requester };
            end(args, &client, id, &skip, "goes ahead now")
        }
        (None, None) => list(args, &client),
    }))
}

fn list(args: &Args, client: &Client) -> Result<Code, Failure> {
    let mut waits = Vec::new();
    let mut failure = client.silent().cloned();
    for endpoint in client.endpoints() {
        match client.call(endpoint, requests::Waits::default()) {
            Ok(found) => waits.extend(found),
            Err(problem) => failure = Some(problem),
        }
    }

    if args.json {
        report::print(&format!("{:#}\n", serde_json::json!(waits)));
    } else if waits.is_empty() && failure.is_none() {
        report::print("no operation is waiting\n");
    } else {
        report::print(&waits.iter().map(|wait| describe(wait, "")).collect::<Vec<_>>().join("\n"));
    }
    failure.map_or(Ok(Code::Done), Err)
}

/// Sends `request` to the daemon that has the wait. `result` describes its success.
fn end(
    args: &Args,
    client: &Client,
    id: &str,
    request: &impl Request<Response = OpenWait>,
    result: &str,
) -> Result<Code, Failure> {
    let mut failure = client.silent().cloned().unwrap_or_else(|| no_such_wait(id));
    for endpoint in client.endpoints() {
        match client.call(endpoint, request.clone()) {
            Ok(wait) => {
                let text = format!("{} {result}\n", printable(&wait.operation));
                report::print(&if args.json {
                    format!("{:#}\n", serde_json::json!([wait]))
                } else {
                    text
                });
                return Ok(Code::Done);
            }
            Err(problem) if problem.code == Code::Usage => {}
            Err(problem) => failure = problem,
        }
    }
    Err(failure)
}
