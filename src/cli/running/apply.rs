//! `woodward apply`: shows how a tree file differs from the running tree, then applies the changes.

use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Duration;

use hyper::Method;

use crate::cli::deploy::cluster::locate_remote;
use crate::control::client::{Client, Endpoint, encode};
use crate::control::message::Step;
use crate::control::offline;
use crate::control::target::{Target, invalid_response};
use crate::control::waiting::describe;
use crate::daemon::trees::literal_tree_id;
use crate::daemon::trees::{absolute, through_links, variable};
use crate::os::clock;
use crate::plan::diff::Effect;
use crate::runtime::apply::{Forecast, PathForecast, What};
use crate::runtime::apply_first;
use crate::runtime::values::ChangedValue;
use crate::runtime::view::{Kind, Row, State};
use crate::ui::progress::ProgressPrinter;
use crate::ui::style::{Style, WIDTH};
use crate::ui::wait::{self, Timeout, WaitMonitor};
use crate::util::report::{self, Code, Failure};

/// The summary names at most this many services that are not up.
const MAX_NAMED: usize = 3;

/// Apply an edited or new tree file, restarting only what changed
///
/// The daemon reads the file, with the environment it was started with and the
/// variables given so far. An invalid file changes nothing. A service that fails
/// to start is parked, and the rest of the tree keeps running.
#[derive(clap::Args)]
pub struct Args {
    /// Tree file [default: the files of all running trees]
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    /// Restore the configuration from before the last apply
    #[arg(long, conflicts_with_all = ["file", "vars"])]
    undo: bool,
    /// Undo the apply if a service fails to start or the timeout expires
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
    /// Do not wait for services to stop and start
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: Timeout,
    /// Print the forecast, events and outcome as JSON lines
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// Runs the command.
pub fn run(args: Args) -> ExitCode {
    report::end(apply(&args))
}

fn apply(args: &Args) -> Result<Code, Failure> {
    // With `--rollback` the daemon enforces the timeout, once for the apply and once for the rollback. The
    // client's timeout is only a backstop.
    let backstop = |timeout: Duration| timeout.saturating_mul(2).saturating_add(Duration::from_secs(10));
    let timeout = args.timeout.timeout.map(|timeout| if args.rollback { backstop(timeout) } else { timeout });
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
            client.stream(&Method::POST, vec![(endpoint, expecting(args, true))], |_| Ok(()))?;
        }
    }
    send_and_follow(&client, daemons, &expecting(args, args.dry_run), &output, &wait)
}

/// Options for printing the progress of an apply.
pub(in crate::cli) struct Output {
    pub json: bool,
    pub wait: bool,
    pub several_trees: bool,
}

/// Sends the request to these daemons, and prints each forecast, the events and the outcome.
pub(in crate::cli) fn send_and_follow(
    client: &Client,
    endpoints: Vec<&Endpoint>,
    uri: &str,
    output: &Output,
    wait: &WaitMonitor,
) -> Result<Code, Failure> {
    let mut worst = Code::Done;
    for endpoint in endpoints {
        let style = Style::for_stdout();
        let mut printer: Option<ProgressPrinter> = None;
        let mut forecasts: Vec<Forecast> = Vec::new();
        let mut running: Vec<(String, bool)> = Vec::new();
        let mut inactive: Vec<(String, String)> = Vec::new();
        let (mut is_rolling_back, mut has_outcome) = (false, false);
        wait.waiting_for("the daemon to read the tree files and run `before_apply`, after any earlier apply");
        let streamed = client.stream(&Method::POST, vec![(endpoint, uri.to_owned())], |json| {
            let step: Step = serde_json::from_str(json).map_err(|error| invalid_response(&error))?;
            has_outcome |= matches!(step, Step::Outcome { .. });
            let text = match step {
                Step::Forecast(forecast) => {
                    let mut text = printer.as_mut().map(ProgressPrinter::close_line).unwrap_or_default();
                    if forecasts.iter().any(|earlier| earlier.tree == forecast.tree) && !is_rolling_back {
                        is_rolling_back = true;
                        text.push_str("the apply failed; rolling back\n");
                    }
                    if output.several_trees {
                        text.push_str(&format!("{}:\n", forecast.tree));
                    }
                    text.push_str(&format_forecast(&forecast));
                    forecasts.push(forecast);
                    wait.waiting_for_paths(
                        &endpoint.socket,
                        forecasts.iter().map(|one| one.tree.clone()).collect(),
                    );
                    style.for_locale(&text)
                }
                Step::Fact(fact) if fact.flag(apply_first::KEY) => {
                    wait.waiting_for(format!("{} to finish", fact.path));
                    style.for_locale(&format!("{}  {}\n", fact.path, fact.text))
                }
                step => {
                    let path = endpoint.daemon.trees.first().map(String::as_str).unwrap_or_default();
                    let printer = printer
                        .get_or_insert_with(|| ProgressPrinter::new("apply", path, output.wait, style));
                    // Without a heading, the lines would appear to come from the release that was just restored.
                    let heading = match &step {
                        Step::Outcome { lines, .. } if is_rolling_back && !lines.is_empty() => {
                            style.for_locale(&printer.close_line()) + "last output of the failed release:\n"
                        }
                        _ => String::new(),
                    };
                    let text = heading + &printer.step(&step, clock::wall());
                    match step {
                        Step::Outcome { path, row: Some(row), problem, .. }
                            if output.wait && row.state == State::Up =>
                        {
                            // A running root does not mean that its services are up, so the summary is made below.
                            let text =
                                text.strip_suffix(&format!("{path} is up\n")).unwrap_or(&text).to_owned();
                            running.push((path, problem.is_none()));
                            text
                        }
                        Step::Outcome { path, problem: None, .. } if output.wait && !output.json => {
                            // The tree may be a failover group that runs elsewhere, which is looked up below.
                            let last = text.trim_end().rfind('\n').map_or(0, |at| at + 1);
                            inactive.push((path, text[last..].to_owned()));
                            text[..last].to_owned()
                        }
                        // A standby node has no row for the tree.
                        Step::Outcome { path, row: None, problem: None, .. } if !uri.contains("&remove=") => {
                            text.replace(
                                &format!("{path} is gone"),
                                &format!("{path} does not run on this host now"),
                            )
                        }
                        _ => text,
                    }
                }
            };
            wait::print(&if output.json { format!("{json}\n") } else { text });
            Ok(())
        });
        if let Some(digest) = forecasts
            .last()
            .and_then(|last| last.digest.as_ref())
            .filter(|_| !output.json && uri.starts_with("/v1/apply"))
        {
            wait::print(&format!("to apply exactly this, add --expect {digest}\n"));
        }
        for (tree, succeeded) in running.iter().filter(|_| !output.json) {
            let forecast = forecasts.iter().rfind(|forecast| *succeeded && forecast.tree == *tree);
            wait::print(&style.for_locale(&final_summary(client, endpoint, tree, forecast)));
        }
        for (tree, summary) in inactive {
            let elsewhere = locate_remote(client, endpoint, &tree);
            let standby = |(_, line)| format!("applied on this standby node only; {line}\n");
            wait::print(&elsewhere.map_or(summary, standby));
        }
        // A failure in one daemon must not keep the request from reaching the others.
        let ended = match streamed {
            Ok(()) if printer.is_none() && !uri.contains("dry_run=true") => {
                let error = "cannot get the result of apply: lost the connection to the daemon";
                Err(Failure::new(Code::TryAgain, error).hint("check the result with woodward status"))
            }
            Ok(()) => printer.map_or(Ok(()), ProgressPrinter::finish),
            Err(problem) => Err(problem.into()),
        };
        if let Err(mut failure) = ended {
            if uri.contains("&rollback=true")
                && !uri.contains("dry_run=true")
                && !forecasts.is_empty()
                && !has_outcome
            {
                failure = explain_interrupted_rollback(failure, is_rolling_back);
            }
            failure.report();
            worst = if worst == Code::Done { failure.code } else { worst };
        }
    }
    Ok(worst)
}

/// Adds to `failure` what happened to `--rollback` when the daemon was lost. The next daemon only completes a
/// rollback that had already begun.
fn explain_interrupted_rollback(mut failure: Failure, is_rolling_back: bool) -> Failure {
    if is_rolling_back {
        failure.message.push_str("; the rollback had begun, and the next daemon continues it");
        return failure.hint("check the result with woodward status");
    }
    failure.message.push_str("; the new configuration stays in effect, and no rollback was done");
    failure.hint(
        "repeat the command to wait for the result and roll back on failure, or revert now with woodward apply --undo",
    )
}

/// Returns the last lines for a running tree: which changes are not in effect yet, and which services are not up.
fn final_summary(client: &Client, endpoint: &Endpoint, tree: &str, forecast: Option<&Forecast>) -> String {
    let Ok(rows) = client.get::<Vec<Row>>(endpoint, &format!("/v1/status/{}", encode(tree))) else {
        return String::new();
    };
    let pending = forecast.into_iter().flat_map(|forecast| &forecast.paths).filter_map(pending_change);
    let down: Vec<&Row> =
        rows.iter().filter(|row| row.kind != Kind::Supervisor && !row.is_as_planned()).collect();
    let named: Vec<String> = down.iter().take(MAX_NAMED).map(|row| describe(row)).collect();
    let summary = match down.len() {
        0 => format!("{tree} is up\n"),
        1..=MAX_NAMED => format!("{tree} is running, but {}\n", named.join("; ")),
        all => format!("{tree} is running, but {}; {} more are not up\n", named.join("; "), all - MAX_NAMED),
    };
    pending.chain([summary]).collect()
}

/// Returns a line that names the changed keys that take effect only after a restart, if there are any.
fn pending_change(path: &PathForecast) -> Option<String> {
    let pending = path.changed.iter().filter(|changed| changed.change.effect != Effect::Now);
    let keys: Vec<&str> = pending.map(|changed| changed.change.key.as_str()).collect();
    (path.what == What::Stay && path.generation != 0 && !keys.is_empty())
        .then(|| format!("not in effect until woodward restart {}: {}\n", path.path, keys.join(", ")))
}

/// Returns the daemons to send the request to: the one that runs the tree, or all of them if no file was
/// given.
fn target_daemons<'c>(client: &'c Client, args: &Args) -> Result<Vec<&'c Endpoint>, Failure> {
    let all: Vec<&Endpoint> = client.endpoints().iter().collect();
    if args.undo && all.len() > 1 {
        return daemons_with_undo(client, args, all);
    }
    if let Some(tree) = &args.remove {
        let owner = all.iter().find(|endpoint| endpoint.daemon.trees.contains(tree));
        return Ok(owner.or(all.first()).copied().into_iter().collect());
    }
    let Some(file) = args.file.as_ref().filter(|_| all.len() > 1) else { return Ok(all) };
    if let Some(id) = literal_tree_id(file) {
        if let Some(endpoint) = all.iter().find(|endpoint| endpoint.daemon.trees.contains(&id)) {
            return Ok(vec![endpoint]);
        }
        return Err(ambiguous_daemon_error(file, &id, &all));
    }
    // The file has no literal `id`, or is invalid. Let each daemon read it with its own variables to find the
    // ID.
    let mut refused = None;
    let mut id = None;
    for &endpoint in &all {
        let read = client.stream(&Method::POST, vec![(endpoint, uri(args, true))], |json| {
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
            Err(problem) if problem.code == Code::Usage.number() => refused = refused.or(Some(problem)),
            Err(problem) => return Err(problem.into()),
        }
    }
    Err(id.map_or_else(
        || refused.map_or_else(offline::daemon_not_running, Failure::from),
        |id| ambiguous_daemon_error(file, &id, &all),
    ))
}

/// The error for a new tree when there are several daemons that could take it.
fn ambiguous_daemon_error(file: &Path, id: &str, all: &[&Endpoint]) -> Failure {
    let sockets: Vec<String> = all.iter().map(|endpoint| endpoint.socket.display().to_string()).collect();
    let file = file.display();
    Failure::usage(format!("cannot apply {file}: no tree {id} runs here, and several daemons could take it"))
        .hint(format!(
            "start it with woodward run {file}, or choose a daemon with --socket: {}",
            sockets.join(", ")
        ))
}

/// Returns the daemons that have an apply to undo. If there are none, returns the error of the first daemon.
fn daemons_with_undo<'c>(
    client: &Client,
    args: &Args,
    all: Vec<&'c Endpoint>,
) -> Result<Vec<&'c Endpoint>, Failure> {
    let (mut able, mut refused) = (Vec::new(), None);
    for endpoint in all {
        match client.stream(&Method::POST, vec![(endpoint, uri(args, true))], |_| Ok(())) {
            Err(problem) if problem.code == Code::Usage.number() => refused = refused.or(Some(problem)),
            // Any other error is reported when the real request is sent.
            _ => able.push(endpoint),
        }
    }
    match refused.filter(|_| able.is_empty()) {
        Some(problem) => Err(problem.into()),
        None => Ok(able),
    }
}

/// Builds the request URI, with the digests that the apply must match.
fn expecting(args: &Args, dry_run: bool) -> String {
    match args.expect.as_slice() {
        [] => uri(args, dry_run),
        digests => format!("{}&expect={}", uri(args, dry_run), encode(&digests.join(","))),
    }
}

/// Builds the request URI without `expect`.
fn uri(args: &Args, dry_run: bool) -> String {
    let mut uri = format!("/v1/apply?dry_run={dry_run}&no_wait={}", args.no_wait);
    if let Some(text) = &args.message {
        uri.push_str(&format!("&text={}", encode(text)));
    }
    if args.save {
        uri.push_str("&save=true");
    }
    uri.extend(args.unset.iter().map(|name| format!("&unset.{}=", encode(name))));
    if args.undo {
        uri.push_str("&undo=true");
    }
    if args.rollback {
        uri.push_str("&rollback=true");
        uri.extend(args.timeout.timeout.map(|timeout| format!("&timeout={}ms", timeout.as_millis())));
    }
    if let Some(tree) = &args.remove {
        uri.push_str(&format!("&remove={}", encode(tree)));
    }
    if let Some(file) = &args.file {
        uri.push_str(&format!("&file={}", encode(&absolute(&through_links(file)).to_string_lossy())));
    }
    for (name, value) in &args.vars {
        uri.push_str(&format!("&var.{}={}", encode(name), encode(value)));
    }
    uri
}

/// Formats a forecast as four groups: stay, restart, start and stop. Each group shows its number of services,
/// even if that is zero, and lists the paths that are affected.
fn format_forecast(forecast: &Forecast) -> String {
    let mut out = String::new();
    for what in What::ALL {
        out.push_str(&format!("{what} {}\n", forecast.number(what)));
        for path in forecast.paths.iter().filter(|path| path.what == what) {
            let why = reason(path);
            if (what == What::Stay || path.supervisor) && why.is_empty() && path.values.is_empty() {
                continue;
            }
            out.push_str(format!("  {}  {why}", path.path).trim_end());
            out.push('\n');
            path.values.iter().for_each(|value| out.push_str(&format_changed_value(value)));
        }
    }
    out
}

/// Formats a changed value, such as `memory_max  "1G" -> "2G"`. Long values are printed on separate lines.
fn format_changed_value(value: &ChangedValue) -> String {
    let text = |text: &Option<String>| text.clone().unwrap_or_else(|| "(not set)".to_owned());
    let (from, to) = (text(&value.from), text(&value.to));
    match value.key.len() + from.chars().count() + to.chars().count() < WIDTH - 10 {
        true => format!("    {}  {from} -> {to}\n", value.key),
        false => format!("    {}\n      - {from}\n      + {to}\n", value.key),
    }
}

/// Returns why the apply affects a path, such as `command (acs.toml:12)` or `restarts with acs/naming`.
fn reason(path: &PathForecast) -> String {
    let mut reasons: Vec<String> = path.with.iter().map(|with| format!("restarts with {with}")).collect();
    for changed in &path.changed {
        let place = changed.place.as_ref().map(|place| format!(" ({place})")).unwrap_or_default();
        let then = match (path.what, changed.change.effect) {
            (What::Restart, _) | (_, Effect::Now) => "",
            (_, Effect::NextStart) => " at the next start",
            (_, Effect::Restart) => " at the next start: not restarted now",
        };
        reasons.push(format!("{}{place}{then}", changed.change.key));
    }
    if path.in_turn {
        reasons.push("restarted one at a time, while the others keep running".to_owned());
    }
    reasons.join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::plan::diff::Change;
    use crate::runtime::apply::Changed;

    fn path(path: &str, what: What, with: Option<&str>, keys: &[(&str, Effect)]) -> PathForecast {
        let changed = keys.iter().map(|(key, effect)| Changed {
            change: Change { key: (*key).to_owned(), effect: *effect },
            place: Some("acs.toml:12".to_owned()),
        });
        PathForecast {
            path: path.to_owned(),
            supervisor: path == "acs",
            what,
            with: with.map(str::to_owned),
            changed: changed.collect(),
            values: Vec::new(),
            generation: 1,
            in_turn: false,
        }
    }

    #[test]
    fn old_and_new_values_are_shown() {
        let value = |key: &str, from: Option<&str>, to: &str| ChangedValue {
            key: key.to_owned(),
            from: from.map(str::to_owned),
            to: Some(to.to_owned()),
        };
        assert_eq!(format_changed_value(&value("nice", None, "5")), "    nice  (not set) -> 5\n");
        let long = "x".repeat(60);
        assert_eq!(
            format_changed_value(&value("command", Some("[\"a\"]"), &long)),
            format!("    command\n      - [\"a\"]\n      + {long}\n")
        );
    }

    #[test]
    fn all_four_groups_are_shown_even_if_empty() {
        let paths = vec![
            path("acs", What::Stay, None, &[("intensity", Effect::Now)]),
            path("acs/naming", What::Restart, None, &[("command", Effect::Restart)]),
            path("acs/cdb", What::Restart, Some("acs/naming"), &[]),
            path("acs/log", What::Stay, None, &[]),
            path("acs/held", What::Stay, None, &[("command", Effect::Restart)]),
            path("acs/new", What::Start, None, &[]),
        ];
        let shown = format_forecast(&Forecast { tree: "acs".to_owned(), paths, digest: None });
        let expected = "stay 2
  acs  intensity (acs.toml:12)
  acs/held  command (acs.toml:12) at the next start: not restarted now
restart 2
  acs/naming  command (acs.toml:12)
  acs/cdb  restarts with acs/naming
start 1
  acs/new
stop 0
";
        assert_eq!(shown, expected);
    }
}
