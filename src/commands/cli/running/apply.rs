//! `woodward apply`: makes a running tree match its file, or shows how they differ.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use woodward_model::tree::syntax::head::follow_pointer;
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::control::api::Step;
use woodward_server::control::api::requests::{Apply, ChangeTerms, Operation, Requester};
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::offline;
use woodward_server::control::target::Target;
use woodward_server::daemon::existing::keeper_of;
use woodward_server::daemon::trees::{absolute, literal_tree_id, through_links, variable};

pub(in crate::cli) use super::follow::{FILES_READ, Output, pending_changes, send_and_follow};
use crate::cli::inspect::revisions::daemon_of;
use crate::operations::wait::{Timeout, WaitMonitor};

/// Apply an edited or new tree file, restarting only what changed
///
/// The daemon reads the file, with the environment it was started with and the
/// variables given so far. An invalid file changes nothing. A service that fails
/// to start is parked, and the rest of the tree keeps running.
#[derive(clap::Args)]
pub(crate) struct Args {
    /// Tree file, or with --undo a tree [default: all running trees]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Restore the configuration from before the last apply or rollback
    #[arg(long, conflicts_with = "vars")]
    undo: bool,
    /// With --undo, change nothing unless the named files are those from before.
    /// With --exact=false, start the files that are on disk [default: true]
    #[arg(
        long,
        requires = "undo",
        value_name = "BOOL",
        num_args = 0..=1,
        require_equals = true,
        default_missing_value = "true"
    )]
    exact: Option<bool>,
    /// Roll back if a service fails to start or the timeout expires
    ///
    /// The rollback goes to the last revision that worked, and gets the full timeout
    /// again. It always restores a changed configuration, and names the files that
    /// differ. If the apply has changed only files, or has only retried the live
    /// revision, there is nothing to restore and nothing restarts.
    #[arg(long, conflicts_with_all = ["undo", "no_wait"])]
    rollback: bool,
    /// Stop this tree and remove it from its daemon
    #[arg(long, value_name = "TREE", conflicts_with_all = ["file", "vars", "undo", "rollback"])]
    remove: Option<String>,
    /// Show what would change, and change nothing
    #[arg(long)]
    dry_run: bool,
    /// Refuse unless the apply does exactly what the dry run that printed this digest showed
    #[arg(long, value_name = "DIGEST", value_delimiter = ',')]
    expect: Vec<String>,
    /// Set a variable of the tree
    #[arg(long = "var", value_name = "NAME=VALUE", value_parser = variable)]
    vars: Vec<(String, String)>,
    /// Keep the variables after a reboot or a failover
    #[arg(long, requires = "vars")]
    save: bool,
    /// Remove a variable that was set with --var, and its saved value
    #[arg(long, value_name = "NAME", conflicts_with_all = ["vars", "undo", "remove", "rollback"])]
    unset: Vec<String>,
    /// The reason, shown in the event log
    #[arg(short, long = "message", value_name = "TEXT")]
    message: Option<String>,
    /// Do not wait for busy services
    #[arg(long)]
    now: bool,
    /// Wait only for steps and image pulls, not for services to stop and start
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: Timeout,
    /// Print the forecast, events and outcome as JSON lines
    #[arg(long)]
    json: bool,
    /// Use only the daemon of the `woodward run` with this process ID
    #[arg(long, value_name = "PID")]
    keeper: Option<i32>,
    /// The rollout of -H that this apply is part of
    #[arg(long, hide = true, value_name = "ID")]
    rollout: Option<String>,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub(crate) fn run(args: Args) -> ExitCode {
    report::end(apply(&args))
}

fn apply(args: &Args) -> Result<Code, Failure> {
    // With `--rollback` the daemon enforces the timeout, once for the apply and once for the
    // rollback. The client's timeout is only a backstop.
    let backstop =
        |timeout: Duration| timeout.saturating_mul(2).saturating_add(Duration::from_secs(10));
    let timeout =
        args.timeout.timeout.map(|timeout| if args.rollback { backstop(timeout) } else { timeout });
    let wait = WaitMonitor::start("apply", &Timeout { timeout });
    let client = args.target.client()?;
    // With several trees, each forecast is headed by the name of its tree.
    let several_trees = args.file.is_none()
        && client.endpoints().iter().map(|endpoint| endpoint.daemon.trees.len()).sum::<usize>() > 1;
    let output = Output { json: args.json, wait: !args.no_wait, several_trees };
    let daemons = target_daemons(&client, args)?;
    if !args.expect.is_empty() && daemons.len() > 1 {
        // No daemon should change if another one would refuse.
        for &endpoint in &daemons {
            client.steps(endpoint, expecting(args, true))?;
        }
    }
    send_and_follow(&client, daemons, &expecting(args, args.dry_run), &output, &wait)
}

/// Returns the daemons to send the request to: the one that runs the tree, or all of them if no
/// file was given.
fn target_daemons<'c>(client: &'c Client, args: &Args) -> Result<Vec<&'c Endpoint>, Failure> {
    let mut all: Vec<&Endpoint> = client.endpoints().iter().collect();
    if let Some(keeper) = args.keeper {
        all.retain(|endpoint| {
            i32::try_from(endpoint.daemon.pid).is_ok_and(|pid| keeper_of(pid) == keeper)
        });
        if all.is_empty() {
            let error = format!("cannot apply: no daemon of a woodward with pid {keeper} responds");
            return Err(Failure::new(Code::NoDaemon, error)
                .hint("list the running trees with woodward status"));
        }
    }

    if args.undo && all.len() > 1 {
        return match tree_to_undo(args) {
            Some(tree) => Ok(vec![daemon_of(client, Some(&tree))?.0]),
            None => daemon_with_undo(client, args, all),
        };
    }
    if let Some(tree) = &args.remove {
        let owner = all.iter().find(|endpoint| endpoint.daemon.trees.contains(tree));
        return Ok(owner.or(all.first()).copied().into_iter().collect());
    }

    let file = match &args.file {
        Some(file) if all.len() > 1 => file,
        _ => return Ok(all),
    };
    if let Some(id) = literal_tree_id(file) {
        if let Some(endpoint) = all.iter().find(|endpoint| endpoint.daemon.trees.contains(&id)) {
            return Ok(vec![endpoint]);
        }
        return Err(ambiguous_daemon_error(file, &id, &all));
    }

    // The file has no literal `id`, or is invalid. Let each daemon read it with its own variables
    // to find the ID.
    let mut refused = None;
    let mut id = None;
    for &endpoint in &all {
        let read = client.follow(endpoint, request(args, true), |json| {
            if let Ok(Step::Forecast(forecast)) = serde_json::from_str(json) {
                id = Some(forecast.tree);
            }
            Ok(())
        });

        match read {
            Ok(()) if id.as_ref().is_some_and(|id| endpoint.daemon.trees.contains(id)) => {
                return Ok(vec![endpoint]);
            }
            Ok(()) => {}
            Err(problem) if problem.code == Code::Usage => refused = refused.or(Some(problem)),
            // Only the daemon that runs the tree misses a program. It has to record the refusal,
            // for a later rollback.
            Err(problem) if problem.code == Code::Failed => return Ok(vec![endpoint]),
            Err(problem) => return Err(problem),
        }
    }

    Err(match (id, refused) {
        (Some(id), _) => ambiguous_daemon_error(file, &id, &all),
        (None, Some(problem)) => problem,
        (None, None) => offline::daemon_not_running(),
    })
}

/// The error for a new tree when there are several daemons that could take it.
fn ambiguous_daemon_error(file: &Path, id: &str, all: &[&Endpoint]) -> Failure {
    let sockets: Vec<String> =
        all.iter().map(|endpoint| endpoint.socket.display().to_string()).collect();
    let file = file.display();
    Failure::usage(format!(
        "cannot apply {file}: no tree {id} runs here, and several daemons could take it"
    ))
    .hint(woodward_host::os::pacemaker::hint_or(format!(
        "start it with woodward run {file}, or choose a daemon with --socket: {}",
        sockets.join(", ")
    )))
}

/// Returns the only daemon that has an apply to undo. If there is none, returns the error of the
/// first daemon.
fn daemon_with_undo<'c>(
    client: &Client,
    args: &Args,
    all: Vec<&'c Endpoint>,
) -> Result<Vec<&'c Endpoint>, Failure> {
    let mut able = Vec::new();
    let mut refused = None;
    for endpoint in all {
        match client.steps(endpoint, request(args, true)) {
            Err(problem) if problem.code == Code::Usage => refused = refused.or(Some(problem)),
            // Any other error is reported when the real request is sent.
            _ => able.push(endpoint),
        }
    }
    if able.len() > 1 {
        let trees: Vec<&str> =
            able.iter().flat_map(|endpoint| &endpoint.daemon.trees).map(String::as_str).collect();
        let error =
            format!("cannot undo: several trees have an apply to undo: {}", trees.join(", "));
        return Err(Failure::usage(error).hint("name the tree: woodward apply --undo TREE"));
    }
    match refused {
        Some(problem) if able.is_empty() => Err(problem),
        _ => Ok(able),
    }
}

/// Returns the tree that `--undo` was given, by its name or by its file.
fn tree_to_undo(args: &Args) -> Option<String> {
    if !args.undo {
        return None;
    }
    let given = args.file.as_ref()?;
    Some(literal_tree_id(given).unwrap_or_else(|| given.to_string_lossy().into_owned()))
}

/// Builds the request, with the digests that the apply must match.
fn expecting(args: &Args, dry_run: bool) -> Operation {
    let mut apply = request(args, dry_run);
    apply.terms.expect.clone_from(&args.expect);
    Operation::Apply(apply)
}

/// Builds the request without `expect`.
fn request(args: &Args, dry_run: bool) -> Apply {
    let file = match &args.file {
        Some(file) if !args.undo => Some(absolute(&follow_pointer(&through_links(file)))),
        _ => None,
    };
    // The daemon enforces the timeout only with `--rollback`.
    let timeout = if args.rollback { args.timeout.timeout } else { None };

    Apply {
        file,
        variables: args.vars.clone(),
        rollback: args.rollback,
        save: args.save,
        undo: args.undo,
        exact: args.exact,
        unset: args.unset.clone(),
        tree: tree_to_undo(args),
        remove: args.remove.clone(),
        rollout: args.rollout.clone(),
        terms: ChangeTerms {
            dry_run,
            no_wait: args.no_wait,
            timeout,
            now: args.now,
            requester: Requester::with_reason(args.message.as_deref()),
            ..ChangeTerms::default()
        },
    }
}
