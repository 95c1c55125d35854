//! Checks whether services are up, or waits until they are.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use woodward_engine::Time;

use crate::control::client::{Client, encode};
use crate::control::message::{Problem, Up};
use crate::control::offline::{self, LastKnown};
use crate::control::resolve::listed;
use crate::control::target::{self, Target};
use crate::os::clock;
use crate::record::condition::{Condition, Report, Status};
use crate::record::format::{from_rfc3339, is_within, parent};
use crate::runtime::view::{Row, State};
use crate::ui::page;
use crate::ui::style::Style;
use crate::util::report::{Code, Failure};
use crate::util::values::durations::compact;

/// The time between two queries while waiting.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The time between two checks of whether waiting is pointless.
const PROGRESS_INTERVAL: Duration = Duration::from_millis(500);
/// The time within which a daemon that is upgraded or restarted is expected to be back.
const MAX_DAEMON_ABSENCE: Duration = Duration::from_secs(5);

/// The result of a check: whether everything is up and, if not, why.
pub(crate) struct UpCheck {
    pub up: Up,
    /// The status of the trees in which something is not up.
    report: Report,
    /// The ids of the running trees.
    trees: Vec<String>,
}

/// Waits at most `time` until everything at and below `path` is up. Returns earlier if something has failed or was stopped,
/// or if `is_over` returns true.
pub(crate) fn wait(
    path: Option<&str>,
    time: Duration,
    target: &Target,
    is_over: impl FnMut() -> bool,
) -> Result<UpCheck, Failure> {
    poll(path.as_slice(), time, 0, target, None, is_over)
}

/// Like [`wait`], but also waits for retries of parked services and for holds that end before `retries_until`, which is in
/// milliseconds since 1970. `state` is the directory of `run --state`.
pub(crate) fn poll(
    paths: &[&str],
    time: Duration,
    retries_until: u64,
    target: &Target,
    state: Option<&Path>,
    mut is_over: impl FnMut() -> bool,
) -> Result<UpCheck, Failure> {
    let begin = clock::now();
    let end = begin + time;
    let mut progress = Progress {
        daemon_responded: false,
        last_response: begin,
        last_check: begin,
        stuck: Vec::new(),
        retries_until,
    };
    loop {
        let now = clock::now();
        let extent = if now >= end {
            Some(Extent::Asked)
        } else {
            (now >= progress.last_check + PROGRESS_INTERVAL).then_some(Extent::Everything)
        };
        let answer = query_daemons(paths, target, extent);
        let over = match &answer {
            Ok(found) => found.up.up || progress.is_stuck(found, now),
            // While woodward starts there may be no daemon yet, and no such path yet.
            Err(failure) if failure.code == Code::NotPermitted => true,
            Err(failure) if failure.code == Code::NoDaemon && time > Duration::ZERO => {
                if let Some(ended) = progress.exit_failure(paths, target, state, now) {
                    return Err(ended);
                }
                false
            }
            Err(_) => false,
        };
        if over || now >= end || is_over() {
            return answer;
        }
        Client::pause(POLL_INTERVAL);
    }
}

/// Tracks whether there is still anything to wait for.
struct Progress {
    /// Whether a daemon has answered at all.
    daemon_responded: bool,
    /// When a daemon last answered.
    last_response: Time,
    /// When progress was last checked.
    last_check: Time,
    /// The paths and generations that were down for good at that check.
    stuck: Vec<(String, u64)>,
    retries_until: u64,
}

impl Progress {
    /// Returns whether something was failed or stopped at two checks in a row. One check is not enough, because an operator
    /// may be starting it right now.
    fn is_stuck(&mut self, found: &UpCheck, now: Time) -> bool {
        (self.daemon_responded, self.last_response) = (true, now);
        if now < self.last_check + PROGRESS_INTERVAL {
            return false;
        }
        let is_due = |at: &Option<String>| {
            at.as_deref().and_then(from_rfc3339).is_some_and(|at| at <= self.retries_until)
        };
        let comes_back = |row: &&Row| {
            row.state == State::Parked && is_due(&row.next)
                || row.held.as_ref().is_some_and(|held| is_due(&held.until))
        };
        let returning: Vec<&Row> =
            found.report.rows.iter().map(|child| &child.row).filter(comes_back).collect();
        let stays_down = |Status { row, verdict }: &Status<'_>| match row.state {
            // A stopping service may be started again once it has stopped.
            State::Stopping => false,
            State::Waiting if !returning.is_empty() => false,
            State::Backoff => row.held.is_some() && !comes_back(&&row.row),
            _ => {
                verdict.condition.stays_down()
                    && !returning.iter().any(|above| is_within(&row.path, &above.path))
            }
        };
        let stuck =
            found.missing().filter(stays_down).map(|status| (status.row.path.clone(), status.row.generation));
        let stuck: Vec<_> = stuck.collect();
        let before: HashSet<_> = std::mem::replace(&mut self.stuck, stuck).into_iter().collect();
        self.last_check = now;
        self.stuck.iter().any(|row| before.contains(row))
    }

    /// Returns an error if waiting for an unreachable daemon is pointless, because woodward has exited or a
    /// tree gave up and was not started again.
    fn exit_failure(
        &mut self,
        paths: &[&str],
        target: &Target,
        state: Option<&Path>,
        now: Time,
    ) -> Option<Failure> {
        self.stuck.clear();
        if now < self.last_response + PROGRESS_INTERVAL || now < self.last_check + PROGRESS_INTERVAL {
            return None;
        }
        self.last_check = now;
        let away = now >= self.last_response + MAX_DAEMON_ABSENCE;
        match gave_up_failure(paths, target, state) {
            Some(failure) if self.daemon_responded || away => Some(failure),
            None if self.daemon_responded && away => {
                let message = "cannot wait any longer: woodward has exited";
                Some(Failure::new(Code::NoDaemon, message).hint("woodward status"))
            }
            _ => None,
        }
    }
}

/// Returns the trees that gave up since this host booted and are not among `running`.
fn failed_since_boot(target: &Target, state: Option<&Path>, running: &[String]) -> Vec<LastKnown> {
    let booted = clock::wall().saturating_sub(clock::lasting().0);
    let mut trees = offline::not_running(&target::host(), state, target.has_explicit_socket(), running);
    trees.retain(|last| last.last_seen >= booted && last.report().condition() == Condition::Failed);
    trees
}

/// Returns the error to report if one of `paths` belongs to a tree that gave up and whose daemon has exited.
pub(crate) fn gave_up_failure(paths: &[&str], target: &Target, state: Option<&Path>) -> Option<Failure> {
    let is_meant = |last: &&LastKnown| {
        paths.is_empty() || paths.iter().any(|path| offline::locate(std::slice::from_ref(last), path).is_ok())
    };
    let trees = failed_since_boot(target, state, &[]);
    let last = trees.iter().find(is_meant)?;
    let report = last.report();
    let root = report.iter().next()?;
    let (tree, ago) = (&root.row.path, compact(clock::wall().saturating_sub(last.end_event()?.at)));
    let message = format!("cannot reach {tree}: {}, {ago} ago", page::clause(&root.verdict.reason));
    let dir = state.map(Path::to_string_lossy);
    let option =
        dir.and_then(|dir| Some(format!(" --state {}", shlex::try_quote(&dir).ok()?))).unwrap_or_default();
    Some(Failure::new(Code::NoDaemon, message).hint(format!("woodward why {tree}{option}")))
}

/// The part of the status that is fetched if something is not up.
#[derive(Clone, Copy, PartialEq)]
enum Extent {
    /// The requested paths, which is enough to report what is not up.
    Asked,
    /// All trees, because a service may be waiting for any other service to be retried or released.
    Everything,
}

/// Asks the daemons whether `paths` are up. With an `extent`, also fetches the status that explains what is not up.
fn query_daemons(paths: &[&str], target: &Target, extent: Option<Extent>) -> Result<UpCheck, Failure> {
    let client = target.client()?;
    let mut asked = Vec::new();
    for path in paths {
        asked.push(client.locate(path)?);
    }
    if paths.is_empty() {
        asked.extend(client.endpoints().iter().map(|endpoint| (endpoint, String::new())));
    }
    let (mut reported, mut listed) = (HashSet::new(), HashSet::new());
    let trees = client.endpoints().iter().flat_map(|endpoint| endpoint.daemon.trees.clone()).collect();
    let mut found = UpCheck { up: Up { up: true, missing: Vec::new() }, report: Report::default(), trees };
    for (endpoint, path) in &asked {
        let query = if path.is_empty() { String::new() } else { format!("?path={}", encode(path)) };
        let up: Up = client.get(endpoint, &format!("/v1/up{query}"))?;
        if up.up {
            continue;
        }
        let top = if extent == Some(Extent::Asked) { path.as_str() } else { "" };
        if extent.is_some() && reported.insert((&endpoint.socket, top)) {
            found.report.extend(client.status(endpoint, top)?);
        }
        found.up.missing.extend(up.missing.into_iter().filter(|path| listed.insert(path.clone())));
    }
    found.up.up = found.up.missing.is_empty();
    fail_if_unknown(found, client.silent().filter(|_| paths.is_empty()))
}

/// Returns the error of a `silent` daemon if everything else is up, because the result is then unknown. If
/// something is already known to be down, that is the result.
fn fail_if_unknown(found: UpCheck, silent: Option<&Problem>) -> Result<UpCheck, Failure> {
    match silent {
        Some(silent) if found.up.up => Err(silent.clone().into()),
        _ => Ok(found),
    }
}

impl UpCheck {
    fn missing(&self) -> impl Iterator<Item = Status<'_>> {
        let missing: HashSet<&str> = self.up.missing.iter().map(String::as_str).collect();
        self.report.iter().filter(move |status| missing.contains(status.row.path.as_str()))
    }

    /// Returns whether nothing that is missing is starting, failing or otherwise active on this host.
    pub(crate) fn is_only_absent(&self) -> bool {
        self.missing().all(|status| status.row.state == State::Stopped)
    }

    /// Counts trees as missing that gave up and whose daemon has exited, although other daemons answer.
    pub(crate) fn add_failed_trees(&mut self, target: &Target, state: Option<&Path>) {
        let failed = offline::failed(&failed_since_boot(target, state, &self.trees));
        self.up.missing.extend(failed.roots().map(|root| root.row.path.clone()));
        self.up.up = self.up.missing.is_empty();
        self.report.extend(failed);
    }

    /// Returns what is not up and why, or `None` if everything is up.
    pub fn failure(&self) -> Option<Failure> {
        let (now, style) = (clock::wall(), Style::for_stdout());
        let rows: HashMap<&str, Status<'_>> =
            self.missing().map(|status| (status.row.path.as_str(), status)).collect();
        let describe = |path: &String| {
            let why =
                rows.get(path.as_str()).map(|status| page::describe_state(*status, now, clock::zone(now)));
            style.for_locale(format!("{path}  {}", why.unwrap_or_default()).trim_end())
        };
        // Leave out a supervisor if one of its children is listed, because the child is more specific.
        let above: HashSet<&str> = self.up.missing.iter().filter_map(|path| parent(path)).collect();
        let mut missing: Vec<&String> =
            self.up.missing.iter().filter(|path| !above.contains(path.as_str())).collect();
        // The hint names the first path, so causes go before the services that wait for them.
        missing.sort_by_cached_key(|path| {
            rows.get(path.as_str()).is_some_and(|status| status.row.state == State::Waiting)
        });
        let first = missing.first()?;
        let lines: Vec<String> = missing.iter().map(|path| describe(path)).collect();
        let message = match lines.as_slice() {
            [one] => format!("not everything is up: {one}"),
            _ => format!("not everything is up:{}", listed(&lines)),
        };
        Some(Failure::new(Code::Failed, message).hint(format!("woodward why {first}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unresponsive_daemon_prevents_success() {
        let silent = Problem::with_code(
            Code::TryAgain,
            "cannot hear from the daemon at /run/woodward/acs.sock: silent for 10s",
        );
        let code = |missing: &[&str], silent| {
            let missing: Vec<String> = missing.iter().map(|path| (*path).to_owned()).collect();
            let up = Up { up: missing.is_empty(), missing };
            match fail_if_unknown(UpCheck { up, report: Report::default(), trees: Vec::new() }, silent) {
                Ok(found) => found.failure().map_or(Code::Done, |failure| failure.code),
                Err(failure) => failure.code,
            }
        };
        assert_eq!(code(&[], None), Code::Done);
        assert_eq!(code(&[], Some(&silent)), Code::TryAgain);
        assert_eq!(code(&["t/web"], Some(&silent)), Code::Failed);
    }
}
