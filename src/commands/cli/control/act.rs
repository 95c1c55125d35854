//! Shared code for the commands that act on children: sends the request, prints progress and
//! reports the outcome.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::process::ExitCode;

use nix::sys::signal::{SigSet, Signal};
use woodward_host::os::clock;
use woodward_host::record::format::is_within;
use woodward_host::record::state::{Cause, ChildState};
use woodward_host::record::view::State;
use woodward_host::record::work::WorkAtRisk;
use woodward_model::plan::ChildPath;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::{list_first, shell_quote};
use woodward_runtime::apply::{PathForecast, What};
use woodward_runtime::verdict::waiting::describe;
use woodward_server::control::api::requests::{ChildCommand, Operation, Requester};
use woodward_server::control::api::{Command, Forecast, Impact, Step, requests};
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::target::Target;

use super::selection::{Selection, is_pattern};
use super::sequence::in_optional_order;
use crate::cli::deploy::cluster::{check_group_stop, refuse_on_standby};
use crate::operations::own_wait;
use crate::operations::wait::{Timeout, WaitMonitor};
use crate::ui::progress::{Activity, ProgressPrinter, is_about_busy};
use crate::ui::style::Style;

/// A message names at most this many paths.
const MAX_NAMED: usize = 8;

/// The options shared by the commands that act on children.
#[derive(clap::Args)]
pub(crate) struct RequestArgs {
    /// The reason, shown in the status and the event log
    #[arg(short, long = "message", value_name = "TEXT")]
    pub(in crate::cli) message: Option<String>,
    /// Return as soon as the request is accepted
    #[arg(long)]
    pub(in crate::cli) no_wait: bool,
    #[command(flatten)]
    pub(in crate::cli) timeout: Timeout,
    /// Print progress as JSON lines, with the outcome last
    #[arg(long)]
    pub(in crate::cli) json: bool,
    #[command(flatten)]
    pub(in crate::cli) target: Target,
}

/// A command to run on one or more children.
pub(crate) struct ChildRequest<'a> {
    /// The command with its own options, and without a path.
    pub command: ChildCommand,
    /// The children to act on.
    pub selection: &'a Selection,
}

/// Parses the value of `start --arg`.
pub(crate) fn parse_template_argument(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((name.to_owned(), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

/// Fails if template arguments are given for anything but a single path.
pub(crate) fn check_template_selection(
    selection: &Selection,
    arguments: &[(String, String)],
) -> Result<(), Failure> {
    if !arguments.is_empty() && selection.paths.len() != 1 {
        return Err(Failure::usage("cannot start instances of several templates at once")
            .hint("give one PATH with its --arg NAME=VALUE options"));
    }
    Ok(())
}

/// Sends the request for each selected path in turn. All paths are resolved first, so nothing is
/// done if one is invalid.
pub(crate) fn send_request(args: &RequestArgs, request: &ChildRequest<'_>) -> ExitCode {
    report::end(send_all(args, request))
}

/// Prints what a `stop` or `restart` would affect, or why it would be refused. It changes nothing.
pub(crate) fn preview(args: &RequestArgs, request: &ChildRequest<'_>) -> ExitCode {
    report::end(preview_all(args, request))
}

/// Resolves the selection. A path in a failover group that runs elsewhere is an error.
fn locate_here<'c>(
    client: &'c Client,
    request: &ChildRequest<'_>,
) -> Result<Vec<(&'c Endpoint, String)>, Failure> {
    let command = request.command.command;
    let found = request.selection.locate(client, command)?;
    // Starting a whole group is a request to the cluster, which any of its nodes can make.
    let is_local =
        |path: &&str| !request.selection.all && (command != Command::Start || path.contains('/'));
    let paths: Vec<&str> = found.iter().map(|(_, path)| path.as_str()).filter(is_local).collect();
    refuse_on_standby(client, &paths, |path| format!("cannot {command} {path} on this node"))?;
    if command == Command::Stop && !request.selection.all {
        for (endpoint, path) in &found {
            check_group_stop(client, endpoint, path)?;
        }
    }

    in_optional_order(client, command, found)
}

fn preview_all(args: &RequestArgs, request: &ChildRequest<'_>) -> Result<Code, Failure> {
    let ChildCommand { command, only: is_only, now, .. } = request.command;
    let _wait = WaitMonitor::start(&format!("preview the {command}"), &args.timeout);
    let client = args.target.client()?;

    let mut worst = Code::Done;
    let mut restarted: HashSet<String> = HashSet::new();
    for (endpoint, path) in locate_here(&client, request)? {
        if ChildPath::new(&path).with_ancestors().any(|path| restarted.contains(path)) {
            continue;
        }

        if let Some(problem) = refusal(&client, endpoint, &request.command, &path)? {
            if args.json {
                let outcome = Step::outcome(path, Some(problem.clone()));
                report::print(&format!("{}\n", serde_json::json!(outcome)));
            }
            problem.report();
            if worst == Code::Done {
                worst = problem.code;
            }
            continue;
        }

        let child = client.call(endpoint, requests::Show::of(&path))?;
        let impact = client.call_if_supported(endpoint, requests::Impact::of(&path))?;
        // The small build does not report the impact.
        let Impact { stop, restart, .. } = impact.unwrap_or_default();
        let (goes_along, work_at_risk) = match command {
            Command::Restart if is_only => (restart.with_only, restart.work_with_only),
            Command::Restart => (child.goes_along, restart.work),
            _ => (stop.siblings, stop.work),
        };
        let stays_up = if command == Command::Stop { child.stays_up } else { Vec::new() };
        if command == Command::Restart {
            restarted.extend(goes_along.iter().cloned());
        }

        let rows = client.status(endpoint, ChildPath::new(&path).tree())?.rows;
        let mut dropped = if command == Command::Restart { restart.stops } else { Vec::new() };
        if is_only && !dropped.is_empty() {
            // Such a restart interrupts the same services as a stop.
            let interrupted = HashSet::<String>::from_iter(stop.stops);
            dropped.retain(|service| interrupted.contains(service));
        }
        let stops = goes_along.iter().chain(&dropped).chain([&path]).map(String::as_str).collect();
        let mut work = WorkAtRisk::find(&rows, &stops, !now);
        if !now {
            work.add_awaited(work_at_risk.awaited);
        }

        if args.json {
            let cut = work.cut_if_any();
            let mut plan = serde_json::json!(Step::Plan { path, goes_along, stays_up, cut });
            if !dropped.is_empty() {
                plan["stops"] = serde_json::json!(dropped);
            }
            if !work.awaited.is_empty() {
                plan["awaited"] = serde_json::json!(work.awaited);
            }
            report::print(&format!("{plan}\n"));
            continue;
        }

        let mut text = format!("would {command} {path}\n");
        for row in child.rows.iter().filter(|row| row.path != path || row.state != State::Up) {
            text += &format!("  now: {}\n", describe(row));
        }
        if !goes_along.is_empty() {
            text += &format!("  would also {command}: {}\n", goes_along.join(", "));
        }
        if !dropped.is_empty() {
            text += &format!("  would stop and not start again: {}\n", dropped.join(", "));
        }
        if !stays_up.is_empty() {
            text += &format!("  would not stop its dependents: {}\n", stays_up.join(", "));

            let drained = stop.stays_drained;
            if !drained.is_empty() && !now {
                text +=
                    &format!("  would keep drained until it is up again: {}\n", drained.join(", "));
            }
        }
        if command == Command::Stop
            && rows.iter().any(|row| row.path == path && row.schedule().is_some())
        {
            text += "  would suspend its schedule\n";
        }
        text.extend(work.describe().iter().map(|line| format!("  {line}\n")));
        report::print(&Style::for_stdout().for_locale(&text));
    }

    Ok(worst)
}

/// Returns why the daemon would refuse `command` for `path`.
fn refusal(
    client: &Client,
    endpoint: &Endpoint,
    command: &ChildCommand,
    path: &str,
) -> Result<Option<Failure>, Failure> {
    let request = requests::Refusal { of: command.for_path(path) };
    Ok(client.call_if_supported(endpoint, request)?.and_then(|prediction| prediction.problem))
}

/// Returns the replicas that must keep running after the restart of `path` has failed.
fn replicas_at_risk(
    client: &Client,
    endpoint: &Endpoint,
    restart: &ChildCommand,
    path: &str,
) -> Result<Vec<String>, Failure> {
    // A refused request says nothing about the replicas.
    if refusal(client, endpoint, restart, path)?.is_some() {
        return Ok(Vec::new());
    }

    let impact = client.call_if_supported(endpoint, requests::Impact::of(path))?;
    Ok(impact.map(|impact| impact.restart.replicas).unwrap_or_default())
}

pub(in crate::cli) fn send_all(
    args: &RequestArgs,
    request: &ChildRequest<'_>,
) -> Result<Code, Failure> {
    let command = request.command.command;
    let subject = if request.selection.all {
        "all trees".to_owned()
    } else {
        request.selection.paths.join(", ")
    };
    // This command sends one request after the other, so a closed terminal must not end it halfway.
    // The threads of the monitor inherit the blocked signal.
    let paths = &request.selection.paths;
    let is_series =
        request.selection.all || paths.len() > 1 || paths.iter().any(|path| is_pattern(path));
    if is_series {
        let _ = SigSet::from(Signal::SIGHUP).thread_block();
    }
    let wait = WaitMonitor::start(&format!("{command} {subject}"), &args.timeout);
    let client = args.target.client()?;

    // `reload --all` skips trees that have nothing to reload, unless that is true of all trees.
    let mut skipped = None;
    let mut succeeded = false;
    let mut worst = Code::Done;
    let mut restarted: HashSet<String> = HashSet::new();
    // Cached per daemon, because a preview reads the whole tree file.
    let mut forecasts: HashMap<&Path, Result<Vec<Forecast>, Failure>> = HashMap::new();

    let mut unsaved_stops = Vec::new();
    // A restart would probably make the running replicas of a failed service fail too.
    let mut protected: HashSet<String> = HashSet::new();
    let mut left_running = Vec::new();

    let located = locate_here(&client, request)?;
    for (at, (endpoint, path)) in located.iter().cloned().enumerate() {
        if is_series {
            own_wait::report_at_interrupt(describe_rest(command, &path, &located[at + 1..]));
        }

        // Skip a child that was already restarted together with an earlier path.
        let mut above = ChildPath::new(&path).with_ancestors();
        if command == Command::Restart && above.any(|path| restarted.contains(path)) {
            continue;
        }
        if protected.contains(&path) {
            left_running.push(path.clone());
            continue;
        }

        let (along, ended) = send_one(args, request, &client, endpoint, &path, &wait)?;
        restarted.extend(along);

        if command == Command::Restart
            && at + 1 < located.len()
            && let Err(failure) = &ended
            && failure.code == Code::Failed
        {
            match replicas_at_risk(&client, endpoint, &request.command, &path) {
                Ok(replicas) => protected.extend(replicas),
                // Going on could take all replicas down.
                Err(problem) => {
                    failure.report();
                    return Err(problem);
                }
            }
        }

        if ended.is_ok() && command.starts() && !args.no_wait && !args.json {
            let forecasts = forecasts
                .entry(&endpoint.socket)
                .or_insert_with(|| preview_apply(&client, endpoint));
            let is_known = |path: &str| {
                client
                    .locate(path)
                    .is_ok_and(|(it, found)| it.socket == endpoint.socket && found == path)
            };
            if let Some(hint) = unapplied_changes_hint(forecasts, &path, &is_known) {
                report::print(&format!("hint: {hint}\n"));
            }
        }

        if ended.is_ok()
            && command == Command::Stop
            && !args.json
            && is_undone_by_boot(&client, endpoint, &path)
            && can_save_stop(&client, endpoint, &path)
        {
            unsaved_stops.push(path.clone());
        }

        match ended {
            Ok(()) => succeeded = true,
            Err(failure)
                if command == Command::Reload
                    && request.selection.all
                    && failure.code == Code::Usage =>
            {
                skipped = Some(failure);
            }
            Err(failure) => {
                failure.report();
                if worst == Code::Done {
                    worst = failure.code;
                }
            }
        }
    }

    if !left_running.is_empty() {
        report_left_running(&left_running, args.json);
    }

    if !unsaved_stops.is_empty() {
        suggest_saving(&unsaved_stops);
    }

    let is_open_ended = request.command.lasts.is_none();
    if command == Command::Hold && is_open_ended && succeeded && !args.json {
        report::print("hint: the hold lasts until woodward release, or until a reboot\n");
    }

    match skipped {
        Some(failure) if !succeeded && worst == Code::Done => Err(failure),
        _ => Ok(worst),
    }
}

/// Prints the command that keeps these children stopped after a reboot.
fn suggest_saving(stopped: &[String]) {
    let paths = if stopped.len() > MAX_NAMED { "PATH".to_owned() } else { shell_quote(stopped) };
    report::print(&format!(
        "hint: a reboot ends this stop; to keep it, run woodward stop --save {paths}\n"
    ));
}

/// Reports the replicas that were not restarted because another one had failed.
fn report_left_running(paths: &[String], json: bool) {
    let problem = |names: &str| {
        Failure::new(
            Code::Failed,
            format!("left {names} running, because the restart of another replica failed"),
        )
        .hint("fix the cause, and repeat the command")
    };

    if json {
        for path in paths {
            let outcome = Step::outcome(path.clone(), Some(problem(path)));
            report::print(&format!("{}\n", serde_json::json!(outcome)));
        }
        return;
    }

    let names = list_first(paths, MAX_NAMED);
    problem(&names).report();
}

/// Describes what an interrupt leaves undone while the request for `path` is under way.
fn describe_rest(command: Command, path: &str, rest: &[(&Endpoint, String)]) -> String {
    let mut text = format!("interrupted; the {command} of {path} goes on");
    if !rest.is_empty() {
        let paths: Vec<&str> = rest.iter().map(|(_, path)| path.as_str()).collect();
        text += &format!(", but none was requested for {}", list_first(&paths, MAX_NAMED));
    }
    text
}

/// Returns whether the next boot would start a child that has just been stopped.
fn is_undone_by_boot(client: &Client, endpoint: &Endpoint, path: &str) -> bool {
    // The daemon exits with its last tree, and then there is nothing to suggest.
    let Ok(status) = client.status(endpoint, path) else { return false };
    let is_unsaved =
        |row: &ChildState| matches!(row.cause(), Some(Cause::Stopped { saved: false, .. }));

    cfg!(feature = "full")
        && !path.contains('#')
        && status.rows.first().is_some_and(|row| is_unsaved(row) && !row.manual)
}

/// Returns whether the daemon would accept the same stop with `--save`. It refuses that for a job,
/// for example.
fn can_save_stop(client: &Client, endpoint: &Endpoint, path: &str) -> bool {
    let saved = ChildCommand { save: true, ..ChildCommand::new(Command::Stop) };
    matches!(refusal(client, endpoint, &saved, path), Ok(None))
}

/// Sends the request for one path. Returns the other children that it restarts, and the outcome.
fn send_one(
    args: &RequestArgs,
    request: &ChildRequest<'_>,
    client: &Client,
    endpoint: &Endpoint,
    path: &str,
    wait: &WaitMonitor,
) -> Result<(Vec<String>, Result<(), Failure>), Failure> {
    wait.waiting_for_paths(&endpoint.socket, vec![path.to_owned()]);

    let operation = Operation::Command(ChildCommand {
        no_wait: args.no_wait,
        requester: Requester::with_reason(args.message.as_deref()),
        ..request.command.for_path(path)
    });

    let mut printer = ProgressPrinter::new(
        Activity::Command(request.command.command),
        path,
        !args.no_wait,
        Style::for_stdout(),
    );
    let mut along = Vec::new();
    let streamed = own_wait::stream(client, endpoint, operation, |text, step| {
        wait.note(&step);
        let printed = printer.step(&step, clock::wall());
        report::print(&if args.json { format!("{text}\n") } else { printed });

        if let Step::Fact(fact) = &step
            && is_about_busy(fact)
        {
            wait.waiting_for_paths(&endpoint.socket, vec![path.to_owned(), fact.path.clone()]);
        }
        if let Step::Plan { goes_along, .. } = step {
            wait.waiting_for_paths(
                &endpoint.socket,
                [&[path.to_owned()], &goes_along[..]].concat(),
            );
            along = goes_along;
        }
    });

    if !args.json {
        report::print(&printer.flush());
    }
    streamed?;
    Ok((along, printer.finish()))
}

/// Asks the daemon what applying its tree files would change now.
fn preview_apply(client: &Client, endpoint: &Endpoint) -> Result<Vec<Forecast>, Failure> {
    let steps = client.steps(endpoint, requests::Apply::preview())?;
    let forecast = |step| if let Step::Forecast(forecast) = step { Some(forecast) } else { None };
    Ok(steps.into_iter().filter_map(forecast).collect())
}

/// Returns a hint if the tree file has changes for `path` that are not applied yet. A start or
/// restart uses the applied configuration, not the file. `is_known` returns whether the running
/// tree has a path.
fn unapplied_changes_hint(
    forecasts: &Result<Vec<Forecast>, Failure>,
    path: &str,
    is_known: &dyn Fn(&str) -> bool,
) -> Option<String> {
    let tree = ChildPath::new(path).tree();
    let forecasts = match forecasts {
        Err(problem) if problem.code == Code::Config => {
            return Some(
                "the tree file now has errors; list them with woodward apply --dry-run".to_owned(),
            );
        }
        forecasts => forecasts.as_ref().ok()?,
    };
    let differs = |path_of: &&PathForecast| {
        is_within(&path_of.path, path)
            && (path_of.what != What::Stay || !path_of.changed.is_empty())
    };
    let forecast = forecasts.iter().find(|forecast| forecast.tree == tree)?;

    // An apply also retries parked services and restarts their groups, for which nothing need have
    // changed.
    let is_edit = |it: &PathForecast| match it.what {
        _ if !it.changed.is_empty() => true,
        What::Start => it.with.is_none() && !is_known(&it.path),
        what => what == What::Stop,
    };
    if !forecast.paths.iter().any(is_edit) {
        return None;
    }

    let is_retry = |it: &PathForecast| it.what == What::Start && !is_edit(it);
    let differing: Vec<&PathForecast> =
        forecast.paths.iter().filter(differs).filter(|it| !is_retry(it)).collect();
    let first = differing.first()?;
    let key = first.changed.first().map(|changed| match &changed.place {
        Some(place) => format!(" ({}, {place})", changed.change.key),
        None => format!(" ({})", changed.change.key),
    });
    let more = match differing.len() - 1 {
        0 => String::new(),
        more => format!(" and {more} more"),
    };
    let whose = format!("{}{}{more}", first.path, key.unwrap_or_default());
    Some(format!(
        "the tree file has unapplied changes for {whose}; run woodward apply to deploy them"
    ))
}
