//! Shared code for the commands that act on children: sends the request, prints progress and
//! reports the outcome.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::process::ExitCode;

use nix::sys::signal::{SigSet, Signal};

use super::selection::{Selection, is_pattern};
use super::sequence::in_optional_order;
use crate::cli::deploy::cluster::{check_group_stop, refuse_on_standby};
use crate::control::client::{Client, Endpoint, routes};
use crate::control::message::{ApiError, Step};
use crate::control::target::Target;
use crate::os::clock;
use crate::plan::ChildPath;
use crate::record::format::is_within;
use crate::record::state::{Cause, ChildState};
use crate::record::view::State;
use crate::record::work::WorkAtRisk;
use crate::runtime::apply::{Forecast, PathForecast, What};
use crate::runtime::verdict::waiting::describe;
use crate::tools::operations::own_wait;
use crate::tools::operations::wait::{Timeout, WaitMonitor};
use crate::ui::progress::{ProgressPrinter, is_about_busy};
use crate::ui::style::Style;
use crate::util::report::{self, Code, Failure};
use crate::util::values::{list_first, shell_quote};

/// A message names at most this many paths.
const MAX_NAMED: usize = 8;

/// The options shared by the commands that act on children.
#[derive(clap::Args)]
pub struct RequestArgs {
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
pub struct ChildRequest<'a> {
    /// The command: `start`, `stop`, `restart`, `hold`, `release`, `signal` or `reload`.
    pub command: &'static str,
    /// The children to act on.
    pub selection: &'a Selection,
    /// Additional query parameters, as names and values.
    pub query: Vec<(String, String)>,
}

/// Returns the query parameters for the flags that are set. An earlier daemon would refuse a flag
/// that it does not know.
pub fn flags<const N: usize>(flags: [(&str, bool); N]) -> Vec<(String, String)> {
    flags
        .into_iter()
        .filter(|(_, is_set)| *is_set)
        .map(|(name, _)| (name.to_owned(), "true".to_owned()))
        .collect()
}

/// Converts the value of `start --arg` to a query parameter.
pub fn parse_template_argument(text: &str) -> Result<(String, String), String> {
    match text.split_once('=') {
        Some((name, value)) if !name.is_empty() => Ok((format!("arg.{name}"), value.to_owned())),
        _ => Err("expected NAME=VALUE".to_owned()),
    }
}

/// Fails if template arguments are given for anything but a single path.
pub fn check_template_selection(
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
pub fn send_request(args: &RequestArgs, request: &ChildRequest<'_>) -> ExitCode {
    report::end(send_all(args, request))
}

/// Prints what a `stop` or `restart` would affect, or why it would be refused. It changes nothing.
pub fn preview(args: &RequestArgs, request: &ChildRequest<'_>) -> ExitCode {
    report::end(preview_all(args, request))
}

/// Resolves the selection. A path in a failover group that runs elsewhere is an error.
fn locate_here<'c>(
    client: &'c Client,
    request: &ChildRequest<'_>,
) -> Result<Vec<(&'c Endpoint, String)>, Failure> {
    let found = request.selection.locate(client, request.command)?;
    // Starting a whole group is a request to the cluster, which any of its nodes can make.
    let is_local =
        |path: &&str| !request.selection.all && (request.command != "start" || path.contains('/'));
    let paths: Vec<&str> = found.iter().map(|(_, path)| path.as_str()).filter(is_local).collect();
    refuse_on_standby(client, &paths, |path| {
        format!("cannot {} {path} on this node", request.command)
    })?;
    if request.command == "stop" && !request.selection.all {
        for (endpoint, path) in &found {
            check_group_stop(client, endpoint, path)?;
        }
    }

    Ok(in_optional_order(client, request.command, found))
}

fn preview_all(args: &RequestArgs, request: &ChildRequest<'_>) -> Result<Code, Failure> {
    let _wait = WaitMonitor::start(&format!("preview the {}", request.command), &args.timeout);
    let client = args.target.client()?;
    let has_flag = |flag: &str| request.query.iter().any(|(name, _)| name == flag);
    let is_only = has_flag("only");

    let mut worst = Code::Done;
    let mut restarted: HashSet<String> = HashSet::new();
    for (endpoint, path) in locate_here(&client, request)? {
        if ChildPath::new(&path).with_ancestors().any(|path| restarted.contains(path)) {
            continue;
        }

        if let Some(problem) = refusal(&client, endpoint, request, &path) {
            let failure = Failure::from(problem.clone());
            if args.json {
                let outcome = Step::outcome(path, Some(problem));
                report::print(&format!("{}\n", serde_json::json!(outcome)));
            }
            failure.report();
            if worst == Code::Done {
                worst = failure.code;
            }
            continue;
        }

        let child = client.call(endpoint, routes::show(&path))?;
        let goes_along = match request.command {
            "restart" if is_only => followers(&client, endpoint, &path, "/restart/with_only"),
            "restart" => child.goes_along,
            "stop" => followers(&client, endpoint, &path, "/stop/siblings"),
            _ => Vec::new(),
        };
        let stays_up = if request.command == "stop" { child.stays_up } else { Vec::new() };
        if request.command == "restart" {
            restarted.extend(goes_along.iter().cloned());
        }

        let rows = client.status(endpoint, ChildPath::new(&path).tree())?.rows;
        let mut dropped = match request.command {
            "restart" => followers(&client, endpoint, &path, "/restart/stops"),
            _ => Vec::new(),
        };
        if is_only && !dropped.is_empty() {
            // Such a restart interrupts the same services as a stop.
            let interrupted =
                HashSet::<String>::from_iter(followers(&client, endpoint, &path, "/stop/stops"));
            dropped.retain(|service| interrupted.contains(service));
        }
        let stops = goes_along.iter().chain(&dropped).chain([&path]).map(String::as_str).collect();
        let mut work = WorkAtRisk::find(&rows, &stops, !has_flag("now"));
        if !has_flag("now") {
            let field = if is_only { "work_with_only" } else { "work" };
            let list = format!("/{}/{field}/awaited", request.command);
            work.add_awaited(followers(&client, endpoint, &path, &list));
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

        let mut text = format!("would {} {path}\n", request.command);
        for row in child.rows.iter().filter(|row| row.path != path || row.state != State::Up) {
            text += &format!("  now: {}\n", describe(row));
        }
        if !goes_along.is_empty() {
            text += &format!("  would also {}: {}\n", request.command, goes_along.join(", "));
        }
        if !dropped.is_empty() {
            text += &format!("  would stop and not start again: {}\n", dropped.join(", "));
        }
        if !stays_up.is_empty() {
            text += &format!("  would not stop its dependents: {}\n", stays_up.join(", "));

            let drained = followers(&client, endpoint, &path, "/stop/stays_drained");
            if !drained.is_empty() && !has_flag("now") {
                text +=
                    &format!("  would keep drained until it is up again: {}\n", drained.join(", "));
            }
        }
        if request.command == "stop"
            && rows.iter().any(|row| row.path == path && row.schedule().is_some())
        {
            text += "  would suspend its schedule\n";
        }
        text.extend(work.describe().iter().map(|line| format!("  {line}\n")));
        report::print(&Style::for_stdout().for_locale(&text));
    }

    Ok(worst)
}

/// Returns why the daemon would refuse the request for `path`. An earlier daemon does not report
/// that.
fn refusal(
    client: &Client,
    endpoint: &Endpoint,
    request: &ChildRequest<'_>,
    path: &str,
) -> Option<ApiError> {
    let query: Vec<_> = request.query.iter().filter(|(name, _)| name != "now").cloned().collect();
    let mut response =
        client.call(endpoint, routes::refusal(request.command, path).with_all("", &query)).ok()?;
    serde_json::from_value(response.get_mut("problem")?.take()).ok()
}

/// Returns a list of paths from the impact of `path`. It is empty if the daemon does not
/// report it.
fn followers(client: &Client, endpoint: &Endpoint, path: &str, list: &str) -> Vec<String> {
    let impact = client.call(endpoint, routes::impact(path)).ok();
    let list = impact.and_then(|impact| serde_json::from_value(impact.pointer(list)?.clone()).ok());
    list.unwrap_or_default()
}

pub(in crate::cli) fn send_all(
    args: &RequestArgs,
    request: &ChildRequest<'_>,
) -> Result<Code, Failure> {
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
    let wait = WaitMonitor::start(&format!("{} {subject}", request.command), &args.timeout);
    let client = args.target.client()?;

    // `reload --all` skips trees that have nothing to reload, unless that is true of all trees.
    let mut skipped = None;
    let mut succeeded = false;
    let mut worst = Code::Done;
    let mut restarted: HashSet<String> = HashSet::new();
    // Cached per daemon, because a preview reads the whole tree file.
    let mut forecasts: HashMap<&Path, Result<Vec<Forecast>, ApiError>> = HashMap::new();

    let mut unsaved_stops = Vec::new();
    // A restart would probably make the running replicas of a failed service fail too.
    let mut protected: HashSet<String> = HashSet::new();
    let mut left_running = Vec::new();

    let located = locate_here(&client, request)?;
    for (at, (endpoint, path)) in located.iter().cloned().enumerate() {
        if is_series {
            own_wait::report_at_interrupt(describe_rest(
                request.command,
                &path,
                &located[at + 1..],
            ));
        }

        // Skip a child that was already restarted together with an earlier path.
        let mut above = ChildPath::new(&path).with_ancestors();
        if request.command == "restart" && above.any(|path| restarted.contains(path)) {
            continue;
        }
        if protected.contains(&path) {
            left_running.push(path.clone());
            continue;
        }

        let (along, ended) = send_one(args, request, &client, endpoint, &path, &wait)?;
        restarted.extend(along);

        // A refused request says nothing about the replicas.
        if request.command == "restart"
            && at + 1 < located.len()
            && ended.as_ref().is_err_and(|failure| failure.code == Code::Failed)
            && refusal(&client, endpoint, request, &path).is_none()
        {
            protected.extend(followers(&client, endpoint, &path, "/restart/replicas"));
        }

        if ended.is_ok()
            && ["start", "restart"].contains(&request.command)
            && !args.no_wait
            && !args.json
        {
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
            && request.command == "stop"
            && !args.json
            && is_undone_by_boot(&client, endpoint, &path)
            && can_save_stop(&client, endpoint, request, &path)
        {
            unsaved_stops.push(path.clone());
        }

        match ended {
            Ok(()) => succeeded = true,
            Err(failure)
                if request.command == "reload"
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

    let is_open_ended = request.query.iter().all(|(name, _)| name != "for");
    if request.command == "hold" && is_open_ended && succeeded && !args.json {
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
        ApiError::with_code(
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
    Failure::from(problem(&names)).report();
}

/// Describes what an interrupt leaves undone while the request for `path` is under way.
fn describe_rest(command: &str, path: &str, rest: &[(&Endpoint, String)]) -> String {
    let mut text = format!("interrupted; the {command} of {path} goes on");
    if !rest.is_empty() {
        let paths: Vec<&str> = rest.iter().map(|(_, path)| path.as_str()).collect();
        text += &format!(", but none was requested for {}", list_first(&paths, MAX_NAMED));
    }
    text
}

/// Returns whether the next boot would start a child that has just been stopped.
fn is_undone_by_boot(client: &Client, endpoint: &Endpoint, path: &str) -> bool {
    let rows = client.status(endpoint, path).unwrap_or_default().rows;
    let is_unsaved =
        |row: &ChildState| matches!(row.cause(), Some(Cause::Stopped { saved: false, .. }));

    cfg!(feature = "full")
        && !path.contains('#')
        && rows.first().is_some_and(|row| is_unsaved(row) && !row.manual)
}

/// Returns whether the daemon would accept the same stop with `--save`. It refuses that for a job,
/// for example.
fn can_save_stop(
    client: &Client,
    endpoint: &Endpoint,
    stop: &ChildRequest<'_>,
    path: &str,
) -> bool {
    let saved = ChildRequest {
        command: stop.command,
        selection: stop.selection,
        query: flags([("save", true)]),
    };

    refusal(client, endpoint, &saved, path).is_none()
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

    let route = routes::command(request.command, path)
        .with_all("", &request.query)
        .optional("text", args.message.as_ref())
        .flag("no_wait", args.no_wait);

    let mut printer =
        ProgressPrinter::new(request.command, path, !args.no_wait, Style::for_stdout());
    let mut along = Vec::new();
    let streamed = own_wait::stream(client, endpoint, route, |text, step| {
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
fn preview_apply(client: &Client, endpoint: &Endpoint) -> Result<Vec<Forecast>, ApiError> {
    let steps = client.steps(endpoint, routes::apply().flag("dry_run", true))?;
    let forecast = |step| if let Step::Forecast(forecast) = step { Some(forecast) } else { None };
    Ok(steps.into_iter().filter_map(forecast).collect())
}

/// Returns a hint if the tree file has changes for `path` that are not applied yet. A start or
/// restart uses the applied configuration, not the file. `is_known` returns whether the running
/// tree has a path.
fn unapplied_changes_hint(
    forecasts: &Result<Vec<Forecast>, ApiError>,
    path: &str,
    is_known: &dyn Fn(&str) -> bool,
) -> Option<String> {
    let tree = ChildPath::new(path).tree();
    let forecasts = match forecasts {
        Err(problem) if problem.code == Code::Config.number() => {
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
