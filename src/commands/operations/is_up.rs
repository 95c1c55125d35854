//! Checks whether services are up, or waits until they are.

use std::collections::{HashMap, HashSet};
use std::path::Path;
use std::time::Duration;

use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::{Report, Status};
use woodward_host::record::format::parent;
use woodward_host::record::view::State;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::durations::compact;
use woodward_runtime::verdict::Proof;
use woodward_server::control::api::{Up, requests};
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::offline::{self, LastKnown};
use woodward_server::control::resolve::listed;
use woodward_server::control::target::{self, Target};

use super::verdicts::{self, CHECK_INTERVAL, Terms, Waited};
use super::wait::WaitMonitor;
use crate::ui::page;
use crate::ui::style::Style;

/// The time between two checks of whether a daemon that cannot be reached has exited for good.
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
    /// The failure of a service that keeps exiting, and happens to be up at this moment.
    unstable: Option<Failure>,
    /// Replaces the usual hint, which needs a daemon.
    hint: Option<String>,
}

/// A wait until everything at and below some paths is up.
pub(crate) struct Wait<'a> {
    /// No path means all trees.
    pub paths: &'a [&'a str],
    pub target: &'a Target,
    /// With a limit, retries of parked services and ends of holds are awaited if they come within
    /// it.
    pub limit: Option<Duration>,
    pub proof: Proof,
    /// The directory of `run --state`.
    pub state: Option<&'a Path>,
    pub monitor: Option<&'a WaitMonitor>,
}

impl Wait<'_> {
    /// Waits for the verdict, also across restarts of a daemon. If the time is over or
    /// `is_interrupted` returns true, returns what is up at that moment.
    pub(crate) fn run(&self, mut is_interrupted: impl FnMut() -> bool) -> Result<UpCheck, Failure> {
        if self.limit == Some(Duration::ZERO) {
            return query_daemons(self.paths, self.target);
        }

        let begin = clock::now();
        let end = self.limit.map(|limit| begin + limit);
        let mut is_over = || end.is_some_and(|end| clock::now() >= end) || is_interrupted();
        let mut progress =
            Progress { daemon_responded: false, last_response: begin, last_check: begin };

        loop {
            let answer = match self.await_verdict(end, &mut progress, &mut is_over) {
                Ok(Waited::Interrupted) => return query_daemons(self.paths, self.target),
                Ok(Waited::Failed(path, problem)) => match query_daemons(self.paths, self.target) {
                    Ok(found) => return Ok(found.with_failure(path, problem)),
                    Err(failure) => Err(failure),
                },
                // Another daemon may have appeared, or may not have answered.
                Ok(Waited::Met) => query_daemons(self.paths, self.target),
                Err(failure) => Err(failure),
            };

            // While woodward starts there may be no daemon yet, and no such path yet.
            match &answer {
                Ok(found) if found.up.up => return answer,
                Err(failure) if failure.code == Code::NotPermitted => return answer,
                Err(failure) if failure.code == Code::NoDaemon => {
                    if let Some(ended) =
                        progress.exit_failure(self.paths, self.target, self.state, clock::now())
                    {
                        return Err(ended);
                    }
                }
                _ => {}
            }

            if is_over() {
                return answer;
            }
            Client::pause(CHECK_INTERVAL);
        }
    }

    fn await_verdict(
        &self,
        end: Option<Time>,
        progress: &mut Progress,
        is_over: impl FnMut() -> bool,
    ) -> Result<Waited, Failure> {
        let client = self.target.client()?;
        let asked = locate(&client, self.paths)?;
        let retries_within = end.map(|end| end.since(clock::now())).unwrap_or_default();

        let waited = verdicts::wait(
            &client,
            &asked,
            Terms { proof: self.proof, retries_within },
            self.monitor,
            is_over,
        );
        progress.daemon_responded = true;
        progress.last_response = clock::now();
        waited
    }
}

/// Tracks whether a daemon is still worth waiting for.
struct Progress {
    /// Whether a daemon has answered at all.
    daemon_responded: bool,
    /// When a daemon last answered.
    last_response: Time,
    /// When progress was last checked.
    last_check: Time,
}

impl Progress {
    /// Returns an error if waiting for an unreachable daemon is pointless, because woodward has
    /// exited or a tree gave up and was not started again.
    fn exit_failure(
        &mut self,
        paths: &[&str],
        target: &Target,
        state: Option<&Path>,
        now: Time,
    ) -> Option<Failure> {
        if now < self.last_response + PROGRESS_INTERVAL || now < self.last_check + PROGRESS_INTERVAL
        {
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

/// Returns the trees that gave up or lost their woodward since this host booted, and are not among
/// `running`.
fn failed_since_boot(target: &Target, state: Option<&Path>, running: &[String]) -> Vec<LastKnown> {
    let booted = clock::wall().saturating_sub(clock::boottime().0);
    let mut trees =
        offline::not_running(&target::last_host(), state, target.has_explicit_socket(), running);
    let has_observed_end = |last: &LastKnown| last.end_event().is_some() || last.has_run_state;
    trees.retain(|last| last.last_seen >= booted && last.is_lost() && has_observed_end(last));
    trees
}

/// Returns the error to report if one of `paths` belongs to a tree that gave up and whose daemon
/// has exited.
pub(crate) fn gave_up_failure(
    paths: &[&str],
    target: &Target,
    state: Option<&Path>,
) -> Option<Failure> {
    let is_meant = |last: &&LastKnown| {
        paths.is_empty()
            || paths.iter().any(|path| offline::locate(std::slice::from_ref(last), path).is_ok())
    };
    let trees = failed_since_boot(target, state, &[]);
    let last = trees.iter().filter(|last| last.end_event().is_some()).find(is_meant)?;
    let report = last.report();
    let root = report.iter().next()?;
    let tree = &root.row.path;
    let ago = compact(clock::wall().saturating_sub(last.end_event()?.at));
    let message = format!("cannot reach {tree}: {}, {ago} ago", page::clause(&root.verdict.reason));
    let dir = state.map(Path::to_string_lossy);
    let option = dir
        .and_then(|dir| Some(format!(" --state {}", shlex::try_quote(&dir).ok()?)))
        .unwrap_or_default();
    Some(Failure::new(Code::NoDaemon, message).hint(format!("woodward why {tree}{option}")))
}

/// Returns the daemon and the full path for each of `paths`, or every daemon with an empty path.
fn locate<'c>(client: &'c Client, paths: &[&str]) -> Result<Vec<(&'c Endpoint, String)>, Failure> {
    if paths.is_empty() {
        return Ok(client.endpoints().iter().map(|endpoint| (endpoint, String::new())).collect());
    }
    paths.iter().map(|path| client.locate(path)).collect()
}

/// Asks the daemons whether `paths` are up, and fetches the status that explains what is not.
fn query_daemons(paths: &[&str], target: &Target) -> Result<UpCheck, Failure> {
    let client = target.client()?;
    let asked = locate(&client, paths)?;

    let mut reported = HashSet::new();
    let mut listed = HashSet::new();
    let trees =
        client.endpoints().iter().flat_map(|endpoint| endpoint.daemon.trees.clone()).collect();
    let mut found = UpCheck { trees, ..UpCheck::of_nothing() };
    for (endpoint, path) in &asked {
        let up = client.call(endpoint, requests::Up::of(path))?;
        if up.up {
            continue;
        }
        if reported.insert((&endpoint.socket, path)) {
            found.report.extend(client.status(endpoint, path)?);
        }

        found.up.missing.extend(up.missing.into_iter().filter(|path| listed.insert(path.clone())));
    }
    found.up.up = found.up.missing.is_empty();
    if paths.is_empty() { fail_if_unknown(found, client.silent()) } else { Ok(found) }
}

/// Returns the error of a `silent` daemon if everything else is up, because the result is then
/// unknown. If something is already known to be down, that is the result.
fn fail_if_unknown(found: UpCheck, silent: Option<&Failure>) -> Result<UpCheck, Failure> {
    match silent {
        Some(silent) if found.up.up => Err(silent.clone()),
        _ => Ok(found),
    }
}

impl UpCheck {
    /// Returns the result of a check that has found nothing missing yet.
    pub(crate) fn of_nothing() -> UpCheck {
        let up = Up { up: true, missing: Vec::new() };
        UpCheck { up, report: Report::default(), trees: Vec::new(), unstable: None, hint: None }
    }

    /// Returns the result for a tree that is installed as units.
    #[cfg(feature = "full")]
    pub(crate) fn of_units(
        tree: &str,
        report: Report,
        missing: Vec<String>,
        hint: Option<String>,
    ) -> UpCheck {
        let up = Up { up: missing.is_empty(), missing };
        UpCheck { up, report, trees: vec![tree.to_owned()], unstable: None, hint }
    }

    /// Adds the result of another check.
    #[cfg(feature = "full")]
    pub(crate) fn extend(&mut self, other: UpCheck) {
        if self.up.up {
            self.unstable = other.unstable;
            self.hint = other.hint;
        }

        let known: HashSet<String> = self.up.missing.iter().cloned().collect();
        self.up.missing.extend(other.up.missing.into_iter().filter(|path| !known.contains(path)));
        self.up.up &= other.up.up;
        self.report.extend(other.report);
        self.trees.extend(other.trees);
    }

    /// Adds a failed verdict, unless the status shows a failure anyway.
    pub(crate) fn with_failure(self, path: String, problem: Failure) -> UpCheck {
        if !self.up.up {
            return self;
        }
        UpCheck { up: Up { up: false, missing: vec![path] }, unstable: Some(problem), ..self }
    }

    fn missing(&self) -> impl Iterator<Item = Status<'_>> {
        let missing: HashSet<&str> = self.up.missing.iter().map(String::as_str).collect();
        self.report.iter().filter(move |status| missing.contains(status.row.path.as_str()))
    }

    /// Returns whether nothing that is missing is starting, failing or otherwise active on this
    /// host.
    pub(crate) fn is_only_absent(&self) -> bool {
        self.missing().all(|status| status.row.state == State::Stopped)
    }

    /// Counts trees as missing that gave up or whose woodward has died, although other daemons
    /// answer.
    pub(crate) fn add_failed_trees(&mut self, target: &Target, state: Option<&Path>) {
        let failed = offline::failed(&failed_since_boot(target, state, &self.trees));
        self.up.missing.extend(failed.roots().map(|root| root.row.path.clone()));
        self.up.up = self.up.missing.is_empty();
        self.report.extend(failed);
    }

    /// Returns what is not up and why, or `None` if everything is up.
    pub fn failure(&self) -> Option<Failure> {
        if let Some(problem) = &self.unstable {
            return Some(problem.clone());
        }

        let now = clock::wall();
        let style = Style::for_stdout();
        let rows: HashMap<&str, Status<'_>> =
            self.missing().map(|status| (status.row.path.as_str(), status)).collect();
        let describe = |path: &String| {
            let why = rows
                .get(path.as_str())
                .map(|status| page::describe_state(*status, now, clock::zone(now)));
            style.for_locale(format!("{path}  {}", why.unwrap_or_default()).trim_end())
        };

        // Leave out a supervisor if one of its children is listed, because the child is more
        // specific.
        let above: HashSet<&str> = self.up.missing.iter().filter_map(|path| parent(path)).collect();
        let mut missing: Vec<&String> =
            self.up.missing.iter().filter(|path| !above.contains(path.as_str())).collect();
        // The hint names the first path, so causes go before the services that are on their way up.
        missing.stable_sort_by_key(|path| {
            match rows.get(path.as_str()).map(|status| status.row.state) {
                Some(State::Waiting) => 2,
                Some(State::Starting | State::Stopping) => 1,
                _ => 0,
            }
        });

        let first = missing.first()?;
        let lines: Vec<String> = missing.iter().map(|path| describe(path)).collect();
        let message = match lines.as_slice() {
            [one] => format!("not everything is up: {one}"),
            _ => format!("not everything is up:{}", listed(&lines)),
        };
        let hint = self.hint.clone().unwrap_or_else(|| format!("woodward why {first}"));
        Some(Failure::new(Code::Failed, message).hint(hint))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unresponsive_daemon_prevents_success() {
        let silent = Failure::new(
            Code::TryAgain,
            "cannot hear from the daemon at /run/woodward/acs.sock: silent for 10s",
        );
        let code = |missing: &[&str], silent| {
            let missing: Vec<String> = missing.iter().map(|path| (*path).to_owned()).collect();
            let up = Up { up: missing.is_empty(), missing };
            match fail_if_unknown(UpCheck { up, ..UpCheck::of_nothing() }, silent) {
                Ok(found) => found.failure().map_or(Code::Done, |failure| failure.code),
                Err(failure) => failure.code,
            }
        };
        assert_eq!(code(&[], None), Code::Done);
        assert_eq!(code(&[], Some(&silent)), Code::TryAgain);
        assert_eq!(code(&["t/web"], Some(&silent)), Code::Failed);
    }
}
