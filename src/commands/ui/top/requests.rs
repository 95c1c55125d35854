//! The requests that `top` makes on behalf of the user. Each blocks, so it runs on a thread of its
//! own.

use woodward_host::os::clock;
use woodward_host::record::Line;
use woodward_host::record::format::{is_within, parent};
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::actions;
use woodward_server::control::api::{Command, Impact, Request, Step, requests};

use super::DaemonLocator;
use super::board::{Action, ActionKind};
use crate::ui::incidents;
use crate::ui::style::Style;

/// The number of lines that are fetched for the log pane.
const LOG_LINES: usize = 100;
/// A confirmation names at most this many services in each list.
const MAX_NAMED: usize = 6;

/// Sends the query that `request` builds for the full form of `path`.
fn get<R: Request<Response: serde::de::DeserializeOwned>>(
    locator: &DaemonLocator,
    path: &str,
    request: impl Fn(&str) -> R,
) -> Result<R::Response, Failure> {
    let client = locator.client()?;
    let (endpoint, path) = client.locate(path)?;
    client.call(endpoint, request(&path))
}

/// Performs an action and returns its result. That is one line, except for `why` and `incidents`.
pub(crate) fn perform(locator: &DaemonLocator, action: &Action, unicode: bool) -> Vec<String> {
    let text = match action.kind {
        ActionKind::Why => {
            let zone = clock::zone(clock::wall());
            get(locator, &action.path, |path| requests::Why {
                path: path.to_owned(),
                zone: Some(zone),
            })
            .map(|why| why.text())
        }
        ActionKind::Incidents => {
            get(locator, &action.path, requests::Incidents::of).map(|mut found| {
                // The text is read from its top, so the newest incident comes first.
                found.incidents.reverse();
                incidents::page(&found, Style::plain(unicode))
            })
        }
        ActionKind::Command(command) => send(locator, command, &action.path),
    };
    text.unwrap_or_else(|problem| problem.message).lines().map(str::to_owned).collect()
}

/// Returns whether the daemon regards the child as a scheduled job. Fails unless the daemon offers
/// the action.
fn check_offered(locator: &DaemonLocator, command: Command, asked: &str) -> Result<bool, Failure> {
    let client = locator.client()?;
    let (endpoint, path) = client.locate(asked)?;
    let offers = client.wait(actions::fetch(&endpoint.socket, &path))?;
    let Some(offer) = offers.into_iter().find(|offer| offer.path == path) else { return Ok(false) };
    if offer.actions.contains(&command) {
        return Ok(offer.job);
    }

    let others = offer.actions.iter().map(|it| it.name()).collect::<Vec<_>>().join(", ");
    let message =
        format!("cannot {command} {path}: in its present state, the commands are {others}");
    Err(Failure::new(Code::Failed, message))
}

fn send(locator: &DaemonLocator, command: Command, asked: &str) -> Result<String, Failure> {
    check_offered(locator, command, asked)?;
    let client = locator.client()?;
    let (endpoint, path) = client.locate(asked)?;
    let request = requests::ChildCommand { command, no_wait: true, ..Default::default() };
    match client.steps(endpoint, request.for_path(&path))?.pop() {
        Some(Step::Outcome { problem: Some(problem), .. }) => Err(problem),
        _ => Ok(format!("{path}: {command} requested")),
    }
}

/// Returns the last output of a child and of everything below it.
pub(crate) fn last_lines(locator: &DaemonLocator, path: &str) -> Result<Vec<Line>, String> {
    get(locator, path, |path| requests::Logs { n: Some(LOG_LINES), ..requests::Logs::of(path) })
        .map_err(|problem| problem.message)
}

/// Describes what a start, a stop or a restart would do, such as interrupting other services.
pub(crate) fn consequences(locator: &DaemonLocator, action: &Action) -> String {
    let ActionKind::Command(command) = action.kind else { return String::new() };
    match (check_offered(locator, command, &action.path), command) {
        (Err(problem), _) => return problem.message,
        (Ok(true), Command::Start) => {
            return "runs the job now, and resumes its schedule".to_owned();
        }
        (Ok(false), Command::Start) => return "nothing is stopped".to_owned(),
        (Ok(true), Command::Stop) => {
            return "suspends the schedule; a start resumes it, but also runs the job".to_owned();
        }
        _ => {}
    }

    let Impact { path, stop, restart, .. } = match get(locator, &action.path, requests::Impact::of)
    {
        Ok(impact) => impact,
        Err(problem) => return format!("cannot tell what else would stop: {}", problem.message),
    };
    let lists = match command {
        Command::Stop => {
            [("also stops", stop.stops), ("leaves its dependents running:", stop.stays_up)]
        }
        _ => [("also restarts", restart.restarts), ("stops and does not restart", restart.stops)],
    };

    let above = parent(&path).unwrap_or(&path);
    let describe = |(verb, mut others): (&str, Vec<String>)| {
        others.retain(|other| *other != path);
        let short = |other: &String| {
            if is_within(other, above) {
                other.get(above.len() + 1..).unwrap_or(other).to_owned()
            } else {
                other.clone()
            }
        };
        let named = others.iter().take(MAX_NAMED).map(short).collect::<Vec<_>>().join(", ");
        match others.len() {
            0 => None,
            1..=MAX_NAMED => Some(format!("{verb} {named}")),
            all => Some(format!("{verb} {all} services: {named} and others")),
        }
    };

    let parts: Vec<String> = lists.into_iter().filter_map(describe).collect();
    if parts.is_empty() { "no other service is affected".to_owned() } else { parts.join("; ") }
}
