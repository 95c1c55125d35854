//! `is-up -H`: checks or waits until services are up on every host.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;
use woodward_host::record::analysis::condition::Condition;
use woodward_model::util::report::{self, Code, Failure};
use woodward_model::util::values::quantities;
use woodward_server::control::api::{ApiError, Up};
use woodward_server::control::hosts::link::Link;
use woodward_server::control::hosts::protocol::{Command, Query, Request, Survey, tree_of};

use super::groups;
use super::invocation::Invocation;
use super::site::{self, Running, Site, Surveyed, concurrently, exit_code};
use crate::ui::page::clause;

/// The least time between two attempts while a host is unreachable or a failover group runs
/// nowhere.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The result for one host.
struct Checked {
    host: String,
    missing: Vec<String>,
    problem: Option<ApiError>,
    /// Whether the command on the host could not do the waiting.
    is_worth_retrying: bool,
}

pub(super) async fn run(site: &Site) -> Result<Code, Failure> {
    let wait =
        site.invocation.values("wait").next().and_then(|time| quantities::duration(time).ok());
    let began = Instant::now();
    let wait = wait.unwrap_or_default();

    let asked = &site.invocation.arguments;
    let query = Query { with_rows: asked.is_empty() && !wait.is_zero(), ..site.query(asked) };

    let results = loop {
        let results = match site.survey(&query).await {
            Ok(hosts) => {
                let left = wait.saturating_sub(began.elapsed());
                let checks = concurrently(hosts.iter().filter_map(|host| check(site, host, left)));
                let checked = tokio::select! {
                    checked = checks => checked,
                    // The previous node of a group would wait for it in vain.
                    () = groups::next_move(site, &hosts), if !left.is_zero() => continue,
                };
                Ok(excuse_moves(site, &hosts, checked, !left.is_zero()).await)
            }
            Err(failure) => Err(failure),
        };

        let is_settled = results.as_ref().is_ok_and(|all| {
            let mut failures = all.iter().filter(|one| one.problem.is_some());
            failures.clone().next().is_none() || failures.any(|one| !one.is_worth_retrying)
        });
        if is_settled || began.elapsed() >= wait {
            break results?;
        }

        tokio::time::sleep(
            (began.elapsed() / 4)
                .clamp(RETRY_DELAY, 10 * RETRY_DELAY)
                .min(wait.saturating_sub(began.elapsed())),
        )
        .await;
    };

    if site.json {
        let object = |one: &Checked| json!({"host": one.host, "up": one.problem.is_none(), "missing": one.missing, "problem": one.problem});
        let hosts: Value = results.iter().map(object).collect();
        report::print(&format!(
            "{}\n",
            json!({"up": results.iter().all(|one| one.problem.is_none()), "hosts": hosts})
        ));
    } else {
        for Checked { host, problem, .. } in &results {
            if let Some(problem) = problem {
                site::report(site, host, problem);
            }
        }
    }

    Ok(exit_code(results.iter().filter_map(|one| one.problem.as_ref())))
}

/// Makes the failures worth another attempt if they may be due to a failover group that changes its
/// node.
async fn excuse_moves(
    site: &Site,
    hosts: &[Surveyed],
    mut checked: Vec<Checked>,
    waits: bool,
) -> Vec<Checked> {
    let is_final = |one: &Checked| one.problem.is_some() && !one.is_worth_retrying;
    if waits && checked.iter().any(is_final) && groups::have_moved(site, hosts).await {
        for one in &mut checked {
            one.is_worth_retrying = true;
        }
    }

    checked
}

/// Returns the check of one host, or `None` if the host has none of the paths.
fn check(
    site: &Site,
    host: &Surveyed,
    wait: Duration,
) -> Option<impl Future<Output = Checked> + Send + use<>> {
    let asked = &site.invocation.arguments;
    let group = host.survey().and_then(|survey| group_that_is_not_up(survey, asked.is_empty()));
    let missing: Vec<String> = group.iter().map(|(name, _)| name.clone()).collect();

    let start = match (group, host.problem()) {
        (Some((_, problem)), _) => Err(problem),
        // Until the daemon is back, it is not known whether the host should have the paths.
        (None, Some(problem)) if !asked.is_empty() || problem.code == Code::NoDaemon.number() => {
            Err(problem.clone())
        }
        _ if host.survey().is_some_and(is_only_standby) => return None,
        _ => host.for_query(asked, false)?,
    };
    let (own, elsewhere) = match host.survey() {
        Some(survey) if asked.is_empty() && survey.problem.is_none() => split_trees(survey),
        _ => (Vec::new(), Vec::new()),
    };
    let host = host.name.clone();
    let invocation = site.invocation.clone();
    let template = site.command(Vec::new());

    Some(async move {
        let (link, paths) = match start {
            Ok(start) => start,
            Err(problem) => {
                return Checked { host, missing, problem: Some(problem), is_worth_retrying: true };
            }
        };

        let remote = Remote { host, link, invocation, template };
        if elsewhere.is_empty() {
            remote.check(&paths, wait).await
        } else {
            remote.check_standby(&own, &elsewhere, wait).await
        }
    })
}

/// Runs `is-up` on one host.
struct Remote {
    host: String,
    link: Link,
    invocation: Invocation,
    /// A command of this operator, without arguments.
    template: Command,
}

impl Remote {
    async fn check(&self, paths: &[String], wait: Duration) -> Checked {
        let wait = format!("{}ms", wait.as_millis());
        self.run(self.invocation.clone().with("wait", Some(wait)).words(paths)).await
    }

    /// Checks a host except for the groups that run `elsewhere`. A standby keeps the stopped tree
    /// of each group that it has run before, and would then never be up as a whole.
    async fn check_standby(&self, own: &[String], elsewhere: &[String], wait: Duration) -> Checked {
        let is_elsewhere = |path: &str| elsewhere.iter().any(|group| group == tree_of(path));

        // Without such a tree, the host itself knows best when a wait has become pointless.
        let mut checked = self.list_missing().await;
        let has_listed = checked.problem.is_none() || !checked.missing.is_empty();
        if has_listed && !checked.missing.iter().any(|path| is_elsewhere(path)) {
            return self.check(&[], wait).await;
        }

        if !own.is_empty() && !wait.is_zero() {
            let waited = self.check(own, wait).await;
            if waited.problem.is_some() {
                return waited;
            }
            checked = self.list_missing().await;
        }
        if checked.missing.is_empty() {
            return checked;
        }

        checked.missing.retain(|path| !is_elsewhere(path));
        checked.problem = self.explain(&checked.missing, own).await;
        // The wait has not covered what is missing, which may be about to start.
        checked.is_worth_retrying = true;
        checked
    }

    /// Checks the whole host without waiting. Only such a check finds the trees that have no
    /// daemon.
    async fn list_missing(&self) -> Checked {
        let listing = self.invocation.clone().keeping(|option| option != "wait").with("json", None);
        self.run(listing.words(&[])).await
    }

    /// Returns the problem of the `missing` paths, with the host's reasons if it has any.
    async fn explain(&self, missing: &[String], own: &[String]) -> Option<ApiError> {
        let last = missing.last()?;
        let listed = not_up(missing);
        if self.invocation.has("json") {
            return Some(listed);
        }

        // The host cannot be asked for a tree that has no daemon.
        let mut trees: Vec<String> = missing.iter().map(|path| tree_of(path).to_owned()).collect();
        trees.dedup();
        if trees.iter().all(|tree| own.contains(tree))
            && let Some(problem) = self.check(&trees, Duration::ZERO).await.problem
            && problem.code == listed.code
        {
            return Some(problem);
        }
        Some(listed.hint(format!("woodward why {last}")))
    }

    async fn run(&self, args: Vec<String>) -> Checked {
        let request = Request::Run(Command { args, ..self.template.clone() });
        let running = Running::start(&self.host, &self.link, &request).await;
        let (text, mut problem) = running.finish().await;

        let missing = serde_json::from_str::<Up>(&text).map(|up| up.missing).unwrap_or_default();
        if let Some(problem) = &mut problem
            && !missing.is_empty()
        {
            problem.error = not_up(&missing).error;
        }

        let is_worth_retrying =
            problem.as_ref().is_some_and(|problem| problem.code == Code::TryAgain.number());
        Checked { host: self.host.clone(), missing, problem, is_worth_retrying }
    }
}

fn not_up(missing: &[String]) -> ApiError {
    ApiError::with_code(Code::Failed, format!("not everything is up: {}", missing.join(", ")))
}

/// Returns the trees that a host should run, and the failover groups for which it stands by.
fn split_trees(survey: &Survey) -> (Vec<String>, Vec<String>) {
    // A check of the whole host ignores a stopped tree of systemd units, but a check by name fails.
    let is_stopped =
        |tree: &str| survey.rows.iter().any(|row| row["path"] == tree && row["state"] == "stopped");
    let mut own = survey.trees.clone();
    own.retain(|tree| !is_stopped(tree));
    let mut elsewhere = Vec::new();

    for group in &survey.groups {
        if survey.owns(group) {
            own.push(group.name.clone());
        } else {
            elsewhere.push(group.name.clone());
        }
    }
    (own, elsewhere)
}

fn is_only_standby(survey: &Survey) -> bool {
    survey.trees.is_empty()
        && !survey.groups.is_empty()
        && survey.groups.iter().all(|group| !survey.owns(group))
        && survey.verdict.as_ref().is_none_or(|verdict| {
            matches!(verdict.condition, Condition::Healthy | Condition::Degraded)
        })
}

/// Returns a selected failover group that this node does not run and that is not up on another node
/// either.
fn group_that_is_not_up(survey: &Survey, is_whole: bool) -> Option<(String, ApiError)> {
    let group = survey.groups.iter().find(|group| {
        let is_asked = survey.matches.iter().any(|one| one.elsewhere.contains(&group.name));
        // The owner of a group answers for the paths in it.
        let is_down = match group.owner {
            None => is_whole || is_asked,
            Some(_) => {
                is_whole
                    && !matches!(group.verdict.condition, Condition::Healthy | Condition::Degraded)
            }
        };
        is_down && !survey.owns(group)
    })?;
    let error = format!("not everything is up: {}: {}", group.name, clause(&group.verdict.reason));
    Some((
        group.name.clone(),
        ApiError::with_code(Code::Failed, error)
            .hint(format!("woodward cluster why {}", group.name)),
    ))
}
