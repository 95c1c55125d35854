//! `woodward shutdown`: chooses the daemons to shut down.

use woodward_host::record::format::is_within;
use woodward_model::util::report::{self, Code, Failure};
use woodward_runtime::systemd::own_unit::Unit;
use woodward_server::control::api::Step;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::offline;
use woodward_server::control::resolve::listed;
use woodward_server::control::target::Target;

use crate::cli::deploy::cluster::{confirm_shutdown, warn_before_shutdown};
use crate::operations::shutdown::{Request, shut_down_with_progress};
use crate::operations::wait::{Timeout, WaitMonitor};
use std::process::ExitCode;

/// Stop all services in order, then stop woodward itself
///
/// If woodward runs as a systemd unit, the unit is stopped too, until it is
/// started again or the host reboots. To stop services and leave woodward
/// running, use `woodward stop PATH`.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Shut down the woodward that runs these trees and no others [default: the only one]
    #[arg(value_name = "TREE")]
    trees: Vec<String>,
    /// Shut down every running woodward
    #[arg(long, conflicts_with = "trees")]
    all: bool,
    /// The reason, shown in the event log (not recorded on a cluster node)
    #[arg(short, long = "message", value_name = "TEXT")]
    message: Option<String>,
    /// First wait until no service is busy and no scheduled job is running
    #[arg(long, conflicts_with = "no_wait")]
    when_idle: bool,
    /// Return as soon as the shutdown has begun
    #[arg(long)]
    no_wait: bool,
    /// Print progress as JSON lines, with the outcome last
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    timeout: Timeout,
    #[command(flatten)]
    target: Target,
}

/// Runs the command. The selected daemons are shut down one after the other.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(shut_down(&args).map(|()| Code::Done))
}

fn shut_down(args: &Args) -> Result<(), Failure> {
    let mut wait = WaitMonitor::start("shut down", &args.timeout);
    let stops_unit = unit_being_stopped();
    let client = match args.target.client() {
        // woodward has already been shut down, which is why systemd is now stopping its unit.
        Err(failure) if failure.code == Code::NoDaemon && stops_unit.is_some() => return Ok(()),
        Err(failure) if failure.code == Code::NoDaemon => {
            let known = offline::last_runs(None, args.target.has_explicit_socket());
            return Err(offline::with_leftovers_hint(failure, &known));
        }
        client => client?,
    };
    let mut outcome = Ok(());
    let selected = select_daemons(args, &client, stops_unit.as_ref())?;
    if stops_unit.is_none() {
        refuse_unnamed_trees(&args.trees, &selected)?;
    }

    let warnings =
        selected.iter().filter(|endpoint| warn_before_shutdown(&client, endpoint)).count();
    if warnings > 0 && !args.json {
        // The time that the operator takes to answer does not count toward the timeout.
        drop(wait);
        confirm_shutdown()?;
        wait = WaitMonitor::start("shut down", &args.timeout);
    }

    for endpoint in selected {
        let request = Request {
            message: args.message.as_deref(),
            no_wait: args.no_wait,
            when_idle: args.when_idle,
            json: args.json,
            requires_cleanup: true,
            ..Request::default()
        };
        // A failure in one daemon must not keep the others from shutting down.
        let ended = shut_down_with_progress(&client, endpoint, &request, Some(&wait));
        if args.json {
            for tree in &endpoint.daemon.trees {
                let problem = ended.as_ref().err().cloned();
                let cut = request.cut.paths().into_iter().filter(|path| is_within(path, tree));
                let line = Step::Outcome {
                    path: tree.clone(),
                    row: None,
                    problem,
                    lines: Vec::new(),
                    cut: (!args.no_wait).then(|| cut.collect()),
                    revision: None,
                };
                report::print(&format!("{}\n", serde_json::json!(line)));
            }
        }
        outcome = outcome.and(ended);
    }
    // With `--all`, a daemon that did not respond counts as a failure.
    if let Some(silent) = client.silent()
        && args.all
        && stops_unit.is_none()
    {
        outcome = outcome.and(Err(silent.clone()));
    }
    outcome
}

/// Fails if the command line names some trees, and the shutdown would also stop others.
fn refuse_unnamed_trees(named: &[String], selected: &[&Endpoint]) -> Result<(), Failure> {
    let running = selected.iter().flat_map(|endpoint| &endpoint.daemon.trees);
    let others: Vec<&str> =
        running.filter(|tree| !named.contains(tree)).map(String::as_str).collect();
    if named.is_empty() || others.is_empty() {
        return Ok(());
    }

    let message = format!(
        "cannot shut down {}: the same woodward also runs {}",
        named.join(", "),
        others.join(", ")
    );
    let (named, others) = (named.join(" "), others.join(" "));
    Err(Failure::usage(message).hint(format!(
        "to leave the other trees running, run `woodward stop {named}`; to stop them too, run `woodward shutdown {named} {others}`"
    )))
}

/// Returns the unit whose `ExecStop=` is running this command, if any. systemd sets
/// `SERVICE_RESULT` in that case.
fn unit_being_stopped() -> Option<Unit> {
    std::env::var_os("SERVICE_RESULT")?;
    Unit::containing(i32::try_from(std::process::id()).ok()?)
}

fn select_daemons<'c>(
    args: &Args,
    client: &'c Client,
    stops_unit: Option<&Unit>,
) -> Result<Vec<&'c Endpoint>, Failure> {
    let mut all: Vec<&Endpoint> = client.endpoints().iter().collect();
    if args.all {
        return Ok(all);
    }

    if let Some(own) = stops_unit
        && args.trees.is_empty()
    {
        // This unit's daemon may have exited already. The daemon of another unit must not be chosen
        // instead.
        let unit = |endpoint: &Endpoint| Unit::containing(i32::try_from(endpoint.daemon.pid).ok()?);
        all.retain(|endpoint| unit(endpoint).is_none_or(|unit| unit == *own));
    }

    // A daemon that does not respond is still running, and may be the intended one.
    let silent = if stops_unit.is_none() { client.silent() } else { None };
    let is_clear = all.len() == 1 && silent.is_none() || all.is_empty() && stops_unit.is_some();
    if args.trees.is_empty() && is_clear {
        return Ok(all);
    }

    let trees: Vec<&String> = all.iter().flat_map(|endpoint| &endpoint.daemon.trees).collect();
    if args.trees.is_empty() {
        let silent = silent.map_or(String::new(), |silent| format!("\n{}", silent.message));
        let message = format!(
            "cannot choose a woodward to shut down; several are running:{}{silent}",
            listed(&trees)
        );
        return Err(Failure::usage(message).hint("run woodward shutdown TREE, or add --all"));
    }

    let mut found: Vec<&Endpoint> = Vec::new();
    for asked in &args.trees {
        let Some(endpoint) = all.iter().find(|endpoint| endpoint.daemon.trees.contains(asked))
        else {
            if stops_unit.is_some() {
                continue;
            }
            if let Some(silent) = silent {
                // The tree may belong to the daemon that does not respond.
                return Err(silent.clone());
            }
            let failure =
                Failure::usage(format!("cannot shut down {asked}: no such tree is running"));
            return Err(failure.hint(match client.locate(asked) {
                Ok((_, path)) => format!("to stop part of a tree, run woodward stop {path}"),
                Err(_) if asked == "all" => "woodward shutdown --all".to_owned(),
                Err(_) => "list the running trees with woodward status".to_owned(),
            }));
        };

        if !found.iter().any(|other| other.socket == endpoint.socket) {
            found.push(endpoint);
        }
    }
    Ok(found)
}
