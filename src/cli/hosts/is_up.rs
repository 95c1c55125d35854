//! `is-up -H`: checks or waits until services are up on every host.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::time::Instant;

use super::groups;
use super::site::{self, Running, Site, Surveyed, concurrently, exit_code};
use crate::control::hosts::protocol::{Request, Survey, tree_of};
use crate::control::message::{Problem, Up};
use crate::record::analysis::condition::Condition;
use crate::ui::page::clause;
use crate::util::report::{self, Code, Failure};
use crate::util::values::quantities;

/// The least time between two attempts while a host is unreachable or a failover group runs
/// nowhere.
const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The result for one host.
struct Checked {
    host: String,
    missing: Vec<String>,
    problem: Option<Problem>,
    /// Whether the command on the host could not do the waiting.
    is_worth_retrying: bool,
}

pub(super) async fn run(site: &Site) -> Result<Code, Failure> {
    let wait =
        site.invocation.values("wait").next().and_then(|time| quantities::duration(time).ok());
    let began = Instant::now();
    let wait = wait.unwrap_or_default();

    let results = loop {
        let results = match site.survey(&site.query(&site.invocation.arguments)).await {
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
        checked.iter_mut().for_each(|one| one.is_worth_retrying = true);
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
    let waiting = site.invocation.clone().with("wait", Some(format!("{}ms", wait.as_millis())));
    let request = |paths: &[String]| Request::Run(site.command(waiting.words(paths)));
    let listing = site.invocation.clone().keeping(|option| option != "wait").with("json", None);
    let list_missing = Request::Run(site.command(listing.words(&[])));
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

    // A standby keeps the stopped tree of each group that it has run before, so a wait for the
    // whole host would never end. The whole host is checked afterwards, for the trees that have
    // no daemon.
    let (own, elsewhere) = match host.survey() {
        Some(survey) if asked.is_empty() && survey.problem.is_none() => split_trees(survey),
        _ => (Vec::new(), Vec::new()),
    };
    let start = start.map(|(link, paths)| {
        let requests = if elsewhere.is_empty() {
            vec![request(&paths)]
        } else if own.is_empty() || wait.is_zero() {
            vec![list_missing]
        } else {
            vec![request(&own), list_missing]
        };
        (link, requests)
    });
    let host = host.name.clone();
    let is_json = site.json;

    Some(async move {
        let (link, requests) = match start {
            Ok(start) => start,
            Err(problem) => {
                return Checked { host, missing, problem: Some(problem), is_worth_retrying: true };
            }
        };

        for request in requests {
            let (text, problem) = Running::start(&host, &link, &request).await.finish().await;
            let Some(mut problem) = problem else { continue };

            let mut missing =
                serde_json::from_str::<Up>(&text).map(|up| up.missing).unwrap_or_default();
            if !missing.is_empty() {
                missing.retain(|path| elsewhere.iter().all(|group| group != tree_of(path)));
                let Some(last) = missing.last() else { continue };
                if !is_json {
                    problem.hint = Some(format!("woodward why {last}"));
                }
                problem.error = format!("not everything is up: {}", missing.join(", "));
            }

            let is_worth_retrying = problem.code == Code::TryAgain.number();
            return Checked { host, missing, problem: Some(problem), is_worth_retrying };
        }
        Checked { host, missing, problem: None, is_worth_retrying: false }
    })
}

/// Returns the trees that a host should run, and the failover groups for which it stands by.
fn split_trees(survey: &Survey) -> (Vec<String>, Vec<String>) {
    let mut own = survey.trees.clone();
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
fn group_that_is_not_up(survey: &Survey, is_whole: bool) -> Option<(String, Problem)> {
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
        Problem::with_code(Code::Failed, error)
            .hint(format!("woodward cluster why {}", group.name)),
    ))
}
