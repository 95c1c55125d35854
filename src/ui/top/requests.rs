//! The requests that `top` makes on behalf of the user. Each blocks, so it runs on a thread of its
//! own.

use super::DaemonLocator;
use super::board::Action;
use crate::control::actions;
use crate::control::client::routes::{self, Route};
use crate::control::impact::Impact;
use crate::control::message::{ApiError, Step};
use crate::os::clock;
use crate::record::Line;
use crate::record::format::{is_within, parent};
use crate::ui::incidents;
use crate::ui::style::Style;
use crate::util::report::Code;

/// The number of lines that are fetched for the log pane.
const LOG_LINES: usize = 100;
/// A confirmation names at most this many services in each list.
const MAX_NAMED: usize = 6;

/// Sends the query that `route` builds for the full form of `path`.
fn get<T: serde::de::DeserializeOwned>(
    locator: &DaemonLocator,
    path: &str,
    route: impl Fn(&str) -> Route<T>,
) -> Result<T, ApiError> {
    let client = locator.client()?;
    let (endpoint, path) = client.locate(path)?;
    client.call(endpoint, route(&path))
}

/// Performs an action and returns its result. That is one line, except for `why` and `incidents`.
pub fn perform(locator: &DaemonLocator, action: &Action, unicode: bool) -> Vec<String> {
    let text = match action.command {
        "why" => {
            let zone = clock::zone(clock::wall());
            get(locator, &action.path, |path| routes::why(path).with("zone", zone))
                .map(|why| why.text())
        }
        "incidents" => get(locator, &action.path, routes::incidents).map(|mut found| {
            // The text is read from its top, so the newest incident comes first.
            found.incidents.reverse();
            incidents::page(&found, Style::plain(unicode))
        }),
        _ => command(locator, action),
    };
    text.unwrap_or_else(|problem| problem.error).lines().map(str::to_owned).collect()
}

/// Returns whether the daemon regards the child as a scheduled job. Fails unless the daemon offers
/// the action.
fn check_offered(locator: &DaemonLocator, action: &Action) -> Result<bool, ApiError> {
    let client = locator.client()?;
    let (endpoint, path) = client.locate(&action.path)?;
    let offers = client.wait(actions::fetch(&endpoint.socket, &path))?;
    let Some(offer) = offers.into_iter().find(|offer| offer.path == path) else { return Ok(false) };
    if offer.actions.iter().any(|name| name == action.command) {
        return Ok(offer.job);
    }
    let command = action.command;
    let others = offer.actions.join(", ");
    let message =
        format!("cannot {command} {path}: in its present state, the commands are {others}");
    Err(ApiError::with_code(Code::Failed, message))
}

fn command(locator: &DaemonLocator, action: &Action) -> Result<String, ApiError> {
    check_offered(locator, action)?;
    let client = locator.client()?;
    let (endpoint, path) = client.locate(&action.path)?;
    match client
        .steps(endpoint, routes::command(action.command, &path).flag("no_wait", true))?
        .pop()
    {
        Some(Step::Outcome { problem: Some(problem), .. }) => Err(problem),
        _ => Ok(format!("{path}: {} requested", action.command)),
    }
}

/// Returns the last output of a child and of everything below it.
pub fn last_lines(locator: &DaemonLocator, path: &str) -> Result<Vec<Line>, String> {
    get(locator, path, |path| routes::logs(path).with("n", LOG_LINES))
        .map_err(|problem| problem.error)
}

/// Describes what a start, a stop or a restart would do, such as interrupting other services.
pub fn consequences(locator: &DaemonLocator, action: &Action) -> String {
    match (check_offered(locator, action), action.command) {
        (Err(problem), _) => return problem.error,
        (Ok(true), "start") => return "runs the job now, and resumes its schedule".to_owned(),
        (Ok(false), "start") => return "nothing is stopped".to_owned(),
        (Ok(true), "stop") => {
            return "suspends the schedule; a start resumes it, but also runs the job".to_owned();
        }
        _ => {}
    }

    let Impact { path, stop, restart, .. } =
        match get(locator, &action.path, |path| routes::impact(path).read_as()) {
            Ok(impact) => impact,
            Err(problem) => return format!("cannot tell what else would stop: {}", problem.error),
        };
    let lists = match action.command {
        "stop" => [("also stops", stop.stops), ("leaves its dependents running:", stop.stays_up)],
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
