//! Shared code for the commands that act on children: sends the request, prints progress and reports the
//! outcome.

use std::collections::{HashMap, HashSet};
use std::iter::successors;
use std::path::Path;
use std::process::ExitCode;

use hyper::Method;

use super::detail::shown;
use super::page;
use super::selection::Selection;
use super::style::{Style, blanks, width};
use super::target::{Target, misread};
use super::wait::{self, Timeout, Wait};
use crate::control::client::{Client, Endpoint, encode};
use crate::control::message::{Problem, Shown, Step};
use crate::control::waiting::describe;
use crate::os::clock;
use crate::record::fact::FactLine;
use crate::record::format::{self, about, is_within, leaf, parent};
use crate::record::kinds::FactKind;
use crate::report::{self, Code, Failure};
use crate::runtime::apply::{Forecast, PathForecast, What};
use crate::runtime::view::{Row, State};

/// The options shared by the commands that act on children.
#[derive(clap::Args)]
pub struct RequestArgs {
    /// The reason, shown in the status and the event log
    #[arg(short, long = "message", value_name = "TEXT")]
    message: Option<String>,
    /// Return as soon as the request is accepted
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    timeout: Timeout,
    /// Print progress as JSON lines, with the outcome last
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    target: Target,
}

/// A command to run on one or more children.
pub struct ChildRequest<'a> {
    /// The command: `start`, `stop`, `restart`, `hold`, `release`, `signal` or `reload`.
    pub verb: &'static str,
    /// The children to act on.
    pub who: &'a Selection,
    /// Additional query parameters, as names and values.
    pub query: Vec<(String, String)>,
}

/// Sends the request for each selected path in turn. All paths are resolved first, so nothing is done if one
/// is invalid.
pub fn act(args: &RequestArgs, request: &ChildRequest<'_>) -> ExitCode {
    report::end(all(args, request))
}

/// Prints what a `stop` or `restart` would affect. It only reads from the daemon.
pub fn preview(args: &RequestArgs, request: &ChildRequest<'_>) -> ExitCode {
    report::end(preview_all(args, request))
}

fn preview_all(args: &RequestArgs, request: &ChildRequest<'_>) -> Result<Code, Failure> {
    let _wait = Wait::start(&format!("preview the {}", request.verb), &args.timeout);
    let client = args.target.client()?;
    let with_siblings = request.verb == "restart" && !request.query.iter().any(|(name, _)| name == "only");
    let mut restarted: HashSet<String> = HashSet::new();
    for (endpoint, path) in request.who.locate(&client)? {
        if successors(Some(path.as_str()), |path| parent(path)).any(|path| restarted.contains(path)) {
            continue;
        }
        let child: Shown = client.get(endpoint, &format!("/v1/show/{}", encode(&path)))?;
        let goes_along = if with_siblings { child.goes_along } else { Vec::new() };
        let stays_up = if request.verb == "stop" { child.stays_up } else { Vec::new() };
        restarted.extend(goes_along.iter().cloned());
        if args.json {
            let plan = serde_json::json!(Step::Plan { path, goes_along, stays_up });
            wait::print(&format!("{plan}\n"));
            continue;
        }
        let mut text = format!("would {} {path}\n", request.verb);
        for row in child.rows.iter().filter(|row| row.path != path || row.state != State::Up) {
            text += &format!("  now: {}\n", describe(row));
        }
        if !goes_along.is_empty() {
            text += &format!("  would also restart: {}\n", goes_along.join(", "));
        }
        if !stays_up.is_empty() {
            text += &format!("  would not stop its dependents: {}\n", stays_up.join(", "));
        }
        wait::print(&Style::here().text(&text));
    }
    Ok(Code::Done)
}

fn all(args: &RequestArgs, request: &ChildRequest<'_>) -> Result<Code, Failure> {
    let whom = if request.who.all { "all trees".to_owned() } else { request.who.paths.join(", ") };
    let wait = Wait::start(&format!("{} {whom}", request.verb), &args.timeout);
    let client = args.target.client()?;
    // `reload --all` skips trees that have nothing to reload, unless that is true of all trees.
    let (mut skipped, mut succeeded) = (None, false);
    let mut worst = Code::Done;
    let mut restarted: HashSet<String> = HashSet::new();
    // Cached per daemon, because a preview reads the whole tree file.
    let mut forecasts: HashMap<&Path, Result<Vec<Forecast>, Problem>> = HashMap::new();
    for (endpoint, path) in request.who.locate(&client)? {
        // Skip a child that was already restarted together with an earlier path.
        let mut above = successors(Some(path.as_str()), |path| parent(path));
        if request.verb == "restart" && above.any(|path| restarted.contains(path)) {
            continue;
        }
        let (along, ended) = one(args, request, &client, endpoint, &path, &wait)?;
        restarted.extend(along);
        if ended.is_ok() && ["start", "restart"].contains(&request.verb) && !args.no_wait && !args.json {
            let forecasts = forecasts.entry(&endpoint.socket).or_insert_with(|| foresee(&client, endpoint));
            unapplied(forecasts, &path).inspect(|hint| report::print(&format!("hint: {hint}\n")));
        }
        match ended {
            Ok(()) => succeeded = true,
            Err(failure) if request.verb == "reload" && request.who.all && failure.code == Code::Usage => {
                skipped = Some(failure);
            }
            Err(failure) => {
                failure.report();
                worst = if worst == Code::Done { failure.code } else { worst };
            }
        }
    }
    skipped.filter(|_| !succeeded && worst == Code::Done).map_or(Ok(worst), Err)
}

/// Sends the request for one path. Returns the other children that it restarts, and the outcome.
fn one(
    args: &RequestArgs,
    request: &ChildRequest<'_>,
    client: &Client,
    endpoint: &Endpoint,
    path: &str,
    wait: &Wait,
) -> Result<(Vec<String>, Result<(), Failure>), Failure> {
    wait.for_paths(&endpoint.socket, vec![path.to_owned()]);
    let mut uri = format!("/v1/{}?path={}", request.verb, encode(path));
    for (name, value) in &request.query {
        uri.push_str(&format!("&{}={}", encode(name), encode(value)));
    }
    if let Some(text) = &args.message {
        uri.push_str(&format!("&text={}", encode(text)));
    }
    if args.no_wait {
        uri.push_str("&no_wait=true");
    }
    let mut printer = ProgressPrinter::new(request.verb, path, !args.no_wait, Style::here());
    let mut along = Vec::new();
    client.stream(&Method::POST, vec![(endpoint, uri)], |text| {
        let step: Step = serde_json::from_str(text).map_err(|error| misread(&error))?;
        let told = printer.step(&step, clock::wall());
        wait::print(&if args.json { format!("{text}\n") } else { told });
        if let Step::Plan { goes_along, .. } = step {
            wait.for_paths(&endpoint.socket, [&[path.to_owned()], &goes_along[..]].concat());
            along = goes_along;
        }
        Ok(())
    })?;
    Ok((along, printer.end()))
}

/// Asks the daemon what applying its tree files would change now.
fn foresee(client: &Client, endpoint: &Endpoint) -> Result<Vec<Forecast>, Problem> {
    let mut found = Vec::new();
    let question = vec![(endpoint, "/v1/apply?dry_run=true".to_owned())];
    client.stream(&Method::POST, question, |text| {
        if let Ok(Step::Forecast(forecast)) = serde_json::from_str(text) {
            found.push(forecast);
        }
        Ok(())
    })?;
    Ok(found)
}

/// Returns a hint if the tree file has changes for `path` that are not applied yet. A start or restart uses
/// the applied configuration, not the file.
fn unapplied(forecasts: &Result<Vec<Forecast>, Problem>, path: &str) -> Option<String> {
    let tree = path.split('/').next().unwrap_or(path);
    let forecasts = match forecasts {
        Err(problem) if problem.code == Code::Config.number() => {
            return Some("the tree file now has errors; list them with woodward apply --dry-run".to_owned());
        }
        forecasts => forecasts.as_ref().ok()?,
    };
    let differs = |path_of: &&PathForecast| {
        is_within(&path_of.path, path) && (path_of.what != What::Stay || !path_of.changed.is_empty())
    };
    let forecast = forecasts.iter().find(|forecast| forecast.tree == tree)?;
    let differing: Vec<&PathForecast> = forecast.paths.iter().filter(differs).collect();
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
    Some(format!("the tree file has unapplied changes for {whose}; run woodward apply"))
}

/// Formats the daemon's progress messages as text, with one line for each start or stop.
///
/// A line begins when a child begins to start or stop. The result is appended to that line, unless output for
/// another child came in between.
pub(super) struct ProgressPrinter {
    verb: &'static str,
    path: String,
    wait: bool,
    style: Style,
    /// The child whose line is still unfinished.
    open: Option<String>,
    /// For each child, the operation in progress and its start time in milliseconds since the Unix epoch.
    doing: HashMap<String, (&'static str, u64)>,
    /// The PID of each child's main process, from its `started` event.
    pids: HashMap<String, u64>,
    /// The outcomes received, with `None` for success. An apply has one outcome per tree.
    outcomes: Vec<Option<Problem>>,
}

impl ProgressPrinter {
    pub(super) fn new(verb: &'static str, path: &str, wait: bool, style: Style) -> ProgressPrinter {
        let (doing, pids) = (HashMap::new(), HashMap::new());
        let outcomes = Vec::new();
        ProgressPrinter { verb, path: path.to_owned(), wait, style, open: None, doing, pids, outcomes }
    }

    /// Returns the text to print for `step`.
    pub(super) fn step(&mut self, step: &Step, now: u64) -> String {
        match step {
            Step::Plan { path, goes_along, stays_up } => {
                let names =
                    |paths: &[String]| paths.iter().map(|path| leaf(path)).collect::<Vec<_>>().join(", ");
                match (goes_along.is_empty(), stays_up.is_empty()) {
                    (false, _) => format!("restarting {path} also restarts: {}\n", names(goes_along)),
                    (_, false) => format!("dependents of {path} that are not stopped: {}\n", names(stays_up)),
                    (true, true) => String::new(),
                }
            }
            Step::Forecast(_) => String::new(),
            Step::Fact(fact) => self.fact(fact),
            Step::Outcome { path, row, problem, lines } => {
                let mut out = self.close();
                let indent = blanks(width(self.name(path)) + 2);
                for line in lines {
                    out.push_str(&format!("{indent}| {}\n", shown(&line.text, self.style)));
                }
                out.push_str(&self.summary(path, row.as_deref(), problem.as_ref(), now));
                self.outcomes.push(problem.clone());
                self.style.text(&out)
            }
        }
    }

    /// Returns the overall result. Several failures are merged into one, with the exit code and hint of the
    /// first.
    pub(super) fn end(self) -> Result<(), Failure> {
        if self.outcomes.is_empty() {
            let error = format!("cannot get the result of {}: lost the connection to the daemon", self.verb);
            return Err(Failure::new(Code::TryAgain, error).hint("check the result with woodward status"));
        }
        let failed = self.outcomes.into_iter().flatten().map(Failure::from);
        failed
            .reduce(|first, next| Failure { message: first.message + "\n" + &next.message, ..first })
            .map_or(Ok(()), Err)
    }

    /// Returns `path` relative to the parent of the requested path.
    fn name<'a>(&self, path: &'a str) -> &'a str {
        let above = parent(&self.path).unwrap_or_default();
        path.strip_prefix(above).map_or(path, |rest| rest.trim_start_matches('/'))
    }

    fn fact(&mut self, fact: &FactLine) -> String {
        let told = match fact.kind() {
            FactKind::Starting => return self.begin(fact, "starting"),
            FactKind::Asked | FactKind::Stopping => return self.begin(fact, "stopping"),
            FactKind::Started => {
                if let Some(pid) = fact.number("pid") {
                    self.pids.insert(fact.path.clone(), pid);
                }
                return String::new();
            }
            FactKind::Ready => {
                let pid = self.pids.get(&fact.path).map(|pid| format!(", pid {pid}")).unwrap_or_default();
                format!("up{}{pid}", self.after(fact))
            }
            FactKind::Applied if fact.flag("pending") => fact.text.clone(),
            FactKind::Done => format!("done{}", self.after(fact)),
            FactKind::Declined => "declined to start".to_owned(),
            FactKind::StartFailed => {
                format!("failed{}: {}", self.after(fact), fact.outcome())
            }
            // The start failed, and the `start_failed` event that follows has more detail.
            FactKind::Ended if self.doing.get(&fact.path).is_some_and(|(doing, _)| *doing == "starting") => {
                return String::new();
            }
            FactKind::Ended if fact.flag("asked") => {
                let how = fact.end().map(|how| format!(": {how}")).unwrap_or_default();
                format!("stopped{}{how}", self.after(fact))
            }
            FactKind::Ended
            | FactKind::Killed
            | FactKind::Stuck
            | FactKind::LimitExceeded
            | FactKind::Signalled
            | FactKind::Reloaded => fact.text.clone(),
            _ => return String::new(),
        };
        let goes_on = self.open.as_deref() == Some(fact.path.as_str());
        if goes_on {
            self.open = None;
            return self.style.text(&format!(" {told}\n"));
        }
        self.style.text(&format!("{}{}  {told}\n", self.close(), self.name(&fact.path)))
    }

    /// Begins a line for the operation, unless the child is already known to be performing it.
    fn begin(&mut self, fact: &FactLine, doing: &'static str) -> String {
        if self.doing.get(&fact.path).is_some_and(|(known, _)| *known == doing) {
            return String::new();
        }
        self.doing.insert(fact.path.clone(), (doing, fact.at));
        let out = format!("{}{}  {doing} {}", self.close(), self.name(&fact.path), self.style.dots());
        self.open = Some(fact.path.clone());
        out
    }

    /// Returns the newline that ends the unfinished line, if there is one.
    pub(super) fn close(&mut self) -> String {
        if self.open.take().is_some() { "\n".to_owned() } else { String::new() }
    }

    /// Marks the child's operation as finished and returns ` after <duration>`. Returns an empty string if no
    /// operation was in progress.
    fn after(&mut self, fact: &FactLine) -> String {
        match self.doing.remove(&fact.path) {
            Some((_, began)) => {
                let time = std::time::Duration::from_millis(fact.at.saturating_sub(began));
                format!(" after {}", about(time))
            }
            None => String::new(),
        }
    }

    /// Returns the final line, which reports the child's current state.
    fn summary(&self, path: &str, row: Option<&Row>, problem: Option<&Problem>, now: u64) -> String {
        if !self.wait && problem.is_none() {
            return format!("{path}: {} requested; not waiting for the result\n", self.verb);
        }
        // The row was read before the signal could have had an effect, so it may already be out of date.
        if self.verb == "signal" && problem.is_none() {
            return String::new();
        }
        let Some(row) = row else { return format!("{path} is gone\n") };
        let zone = clock::zone(now);
        let state = match row.state {
            State::Up => match row.pid {
                Some(pid) => format!("is up, pid {pid}"),
                None => "is up".to_owned(),
            },
            State::Done => "is done".to_owned(),
            State::Stopped if self.verb == "stop" && problem.is_none() => {
                format!("is stopped; start it again with woodward start {path}")
            }
            State::Stopped => "is stopped".to_owned(),
            State::Waiting => "is waiting".to_owned(),
            State::Starting => "is starting".to_owned(),
            State::Stopping => "is stopping".to_owned(),
            State::Parked => "is parked".to_owned(),
            State::Backoff => match row.next.as_deref().and_then(format::from_rfc3339) {
                Some(next) => {
                    let left = std::time::Duration::from_millis(next.saturating_sub(now));
                    format!("is backing off; next attempt in {}", about(left))
                }
                None => "is backing off".to_owned(),
            },
        };
        let held = match &row.held {
            Some(held) if row.state != State::Stopped => format!("; {}", page::held_by(held, zone)),
            _ => String::new(),
        };
        let released = if self.verb == "release" && row.held.is_none() { "; not held" } else { "" };
        format!("{path} {state}{held}{released}\n")
    }
}

#[cfg(test)]
mod tests;
