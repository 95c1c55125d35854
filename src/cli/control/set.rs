//! `woodward set`: changes the resource limits of a running service.

use std::process::ExitCode;

use crate::cli::deploy::cluster::explain_not_found;
use crate::cli::running::apply::{Output, send_and_follow};
use crate::control::client::routes;
use crate::control::target::Target;
use crate::daemon::trees::variable;
use crate::tools::operations::wait::{Timeout, WaitMonitor};
use crate::util::report::{self, Code, Failure};

/// Change the resource limits of a running service
///
/// The keys are memory_max, memory_high, cpu_weight, cpu_quota, tasks_max and
/// io_weight, with values as in a tree file. The service is not restarted. The
/// change survives daemon restarts and applies, and lasts until it is reset or
/// woodward is stopped. Use --save to make it permanent.
#[derive(clap::Args)]
pub struct Args {
    /// The service's path, or a unique suffix of it
    path: String,
    /// A limit, such as memory_max=2G; KEY= restores the tree file's value
    #[arg(required = true, value_name = "KEY=VALUE", value_parser = variable)]
    values: Vec<(String, String)>,
    /// Also save the change in NAME.d/99-set.toml next to the tree file
    #[arg(long)]
    save: bool,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// The reason, shown in the event log
    #[arg(short, long = "message", value_name = "TEXT")]
    message: Option<String>,
    /// Print the forecast, events and outcome as JSON lines
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    timeout: Timeout,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    report::end(set(&args))
}

fn set(args: &Args) -> Result<Code, Failure> {
    let wait = WaitMonitor::start(&format!("set {}", args.path), &args.timeout);
    let client = args.target.client()?;
    let located = client.locate_to_change(&args.path);
    let (endpoint, path) = located.map_err(|problem| explain_not_found(&client, &args.path, problem))?;
    let route = routes::set(&path, &args.values)
        .flag("save", args.save)
        .flag("dry_run", args.dry_run)
        .optional("text", args.message.as_ref());
    let output = Output { json: args.json, wait: true, several_trees: false };
    let code = send_and_follow(&client, vec![endpoint], &route, &output, &wait)?;

    let overrides = args.values.iter().any(|(_, value)| !value.is_empty());
    if code == Code::Done && overrides && !args.save && !args.dry_run && !args.json {
        report::print("hint: a reboot undoes this change; to keep it, repeat the command with --save\n");
    }
    Ok(code)
}
