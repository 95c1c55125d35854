//! `woodward set`: changes the resource limits of a running service.

use std::process::ExitCode;

use woodward_model::util::report::{self, Code, Failure, print_stderr};
use woodward_server::control::api::requests;
use woodward_server::control::target::Target;
use woodward_server::daemon::trees::variable;

use crate::cli::deploy::cluster::{explain_not_found, is_in_failover_group};
use crate::cli::running::apply::{Output, send_and_follow};
use crate::operations::wait::{Timeout, WaitMonitor};

/// Change the resource limits of a running service
///
/// The keys are memory_max, memory_high, cpu_weight, cpu_quota, tasks_max and
/// io_weight, with values as in a tree file. The service is not restarted. The
/// change survives daemon restarts and applies, and lasts until it is reset or
/// woodward is stopped. Use --save to make it permanent, except in a failover group.
#[derive(clap::Args)]
pub(crate) struct Args {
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
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(set(&args))
}

fn set(args: &Args) -> Result<Code, Failure> {
    let wait = WaitMonitor::start(&format!("set {}", args.path), &args.timeout);
    let client = args.target.client()?;
    let located = client.locate_to_change(&args.path);
    let (endpoint, path) =
        located.map_err(|problem| explain_not_found(&client, &args.path, problem))?;
    let requester = requests::Requester::with_reason(args.message.as_deref());
    let set = requests::Operation::Set(requests::Set {
        path: path.clone(),
        values: args.values.clone(),
        save: args.save,
        terms: requests::ChangeTerms { dry_run: args.dry_run, requester, ..Default::default() },
    });
    let output = Output { json: args.json, wait: true, several_trees: false };
    let code = send_and_follow(&client, vec![endpoint], &set, &output, &wait)?;

    if code == Code::Done {
        print_scope(args, &path, is_in_failover_group(&client, endpoint, &path));
    }
    Ok(code)
}

/// Prints where and for how long the change applies, and how to keep it.
fn print_scope(args: &Args, path: &str, is_in_group: bool) {
    const ON_ALL_NODES: &str = "put it in the tree file and run woodward apply FILE -H NODES";
    let overrides = args.values.iter().any(|(_, value)| !value.is_empty());

    if args.save {
        if is_in_group {
            print_stderr(format_args!(
                "warning: this change applies to this node only; the other nodes of the failover group keep their own limits for {path}"
            ));
        }
    } else if overrides && !args.dry_run && !args.json {
        if is_in_group {
            report::print(&format!(
                "hint: this change applies to this node only, until a reboot; to keep it after a failover, {ON_ALL_NODES}\n"
            ));
        } else {
            report::print(
                "hint: a reboot undoes this change; to keep it, repeat the command with --save\n",
            );
        }
    }
}
