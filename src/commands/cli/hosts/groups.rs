//! Follows failover groups that change their node while a command waits for them.

use std::collections::BTreeMap;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use woodward_host::record::analysis::condition::{Condition, RowCondition};
use woodward_host::record::format::printable;
use woodward_model::util::report::{Code, print_stderr};
use woodward_model::util::sort::CollectMap;
use woodward_model::util::values::quantities;
use woodward_server::cluster::starts::VERDICT_DELAY;
use woodward_server::control::api::ApiError;
use woodward_server::control::cluster::condition::ClusterReport;
use woodward_server::control::cluster::status::Part;
use woodward_server::control::hosts::protocol::{Group, Request, Survey};

use super::change::Change;
use super::site::{Running, Site, Surveyed, surveys};
use crate::cli::deploy::cluster::{judge_start, survival};
use crate::ui::page::clause;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a rollout waits for its groups, unless `--timeout` is given.
const TIMEOUT: Duration = Duration::from_secs(5 * 60);

fn groups(hosts: &[Surveyed]) -> impl Iterator<Item = &Group> {
    surveys(hosts).flat_map(|survey| &survey.groups)
}

fn is_running(group: &Group) -> bool {
    matches!(group.verdict.condition, Condition::Healthy | Condition::Degraded)
}

fn is_in_transit(group: &Group) -> bool {
    group.owner.is_some()
        && matches!(group.verdict.condition, Condition::Starting | Condition::Stopped)
}

/// Returns the node of each group, as each host sees it.
fn owners(hosts: &[Surveyed]) -> Vec<Option<&String>> {
    groups(hosts).map(|group| group.owner.as_ref()).collect()
}

async fn survey_again(site: &Site, hosts: &[Surveyed]) -> Vec<Surveyed> {
    site.survey_again(hosts, |_| site.query(&[])).await
}

/// Returns whether a group has changed its node since `hosts` were surveyed, or is doing so.
pub(super) async fn have_moved(site: &Site, hosts: &[Surveyed]) -> bool {
    if groups(hosts).next().is_none() {
        return false;
    }

    let now = survey_again(site, hosts).await;
    owners(&now) != owners(hosts) || groups(&now).any(is_in_transit)
}

/// Resolves when a group has another node than in `hosts`.
pub(super) async fn next_move(site: &Site, hosts: &[Surveyed]) {
    if groups(hosts).next().is_none() {
        return std::future::pending().await;
    }

    loop {
        sleep(POLL_INTERVAL).await;
        if owners(&survey_again(site, hosts).await) != owners(hosts) {
            return;
        }
    }
}

/// Ends a rollout with the verdict on each group that was running `before` it and that it has
/// changed. `changed` has the index of a host and a tree, or `None` for all its trees.
pub(super) async fn judge_rollout(
    site: &Site,
    before: &[Surveyed],
    changed: &[(usize, Option<String>)],
    change: &mut Change<'_>,
) {
    let limit =
        site.invocation.values("timeout").next().and_then(|time| quantities::duration(time).ok());
    let end = Instant::now() + limit.unwrap_or(TIMEOUT);

    let affected = changed.iter().flat_map(|(host, tree)| {
        let own = before[*host].survey().into_iter().flat_map(|survey| &survey.groups);
        own.filter(move |group| tree.as_ref().is_none_or(|tree| *tree == group.name))
            .filter(|group| is_running(group) && group.outage.is_none())
            .map(move |group| ((*host, &group.name), (group, None)))
    });
    let mut open: BTreeMap<(usize, &String), (&Group, Option<Instant>)> = affected.collect_map();

    while !open.is_empty() {
        let now = survey_again(site, before).await;
        let is_over = Instant::now() >= end;

        for (key @ (host, _), (earlier, mut up_since)) in std::mem::take(&mut open) {
            match judge(site, &now, host, earlier, &mut up_since, end).await {
                Ok(()) => {}
                Err(problem) if problem.code == Code::TryAgain.number() && !is_over => {
                    open.insert(key, (earlier, up_since));
                }
                Err(problem) => change.fail(host, problem),
            }
        }
        if !open.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
    }

    warn_if_worse(site, before).await;
}

/// Warns of the groups that would no longer survive the loss of their hosts.
async fn warn_if_worse(site: &Site, before: &[Surveyed]) {
    let end = Instant::now() + survival::CHECK_TIME;
    let warning = |now: &Group| {
        let earlier = groups(before).find(|it| it.name == now.name && it.cluster == now.cluster)?;
        survival::warning(
            &now.name,
            now.owner.as_ref()?,
            earlier.survival.as_ref()?,
            now.survival.as_ref()?,
        )
    };

    while groups(before).any(|group| group.survival.is_some()) {
        let now = survey_again(site, before).await;
        let warnings = groups(&now).filter_map(|group| Some((&group.name, warning(group)?)));
        let warnings: BTreeMap<&String, String> = warnings.collect_map();

        if warnings.is_empty() || Instant::now() >= end {
            for line in warnings.values().flat_map(|text| text.lines()) {
                print_stderr(printable(line));
            }
            return;
        }
        sleep(POLL_INTERVAL).await;
    }
}

/// Judges one group as `host` sees it. The code of a pending verdict is [`Code::TryAgain`].
async fn judge(
    site: &Site,
    now: &[Surveyed],
    host: usize,
    earlier: &Group,
    up_since: &mut Option<Instant>,
    end: Instant,
) -> Result<(), ApiError> {
    let name = &earlier.name;
    let is_same = |group: &&Group| group.name == *name && group.cluster == earlier.cluster;
    let reported = match surveyed_group(now[host].survey(), surveys(now), earlier) {
        Some(group) => Some(group.clone()),
        None => departed_group(site, &now[host], earlier, up_since).await,
    };
    let Some(group) = &reported else { return Ok(()) };

    let unmet = |code, why: &str| {
        Err(ApiError::with_code(code, format!("the apply is done, but {why}"))
            .hint(format!("woodward cluster why {name}")))
    };
    if let Some(outage) = &group.outage {
        return unmet(Code::Failed, &outage.error);
    }
    let is_stopped = group.owner.is_none() && group.verdict.condition == Condition::Stopped;
    if is_stopped {
        return Ok(());
    }
    if !is_running(group) {
        let code = if group.verdict.condition == Condition::Failed {
            Code::Failed
        } else {
            Code::TryAgain
        };
        return unmet(code, &format!("{name} is not up: {}", clause(&group.verdict.reason)));
    }

    // The apply has judged the services of a group that has stayed on its node.
    if group.owner == earlier.owner {
        return Ok(());
    }
    let runs_it = |host: &&Surveyed| {
        host.survey().is_some_and(|it| it.groups.iter().filter(is_same).any(|own| it.owns(own)))
    };
    let Some(owner) = now.iter().find(runs_it) else {
        return Ok(());
    };
    let Ok((link, _)) = &owner.answer else { return Ok(()) };

    let wait = format!("--wait={}ms", end.saturating_duration_since(Instant::now()).as_millis());
    let request = request_for(site, &["is-up", name.as_str(), wait.as_str()]);
    let (_, problem) = tokio::select! {
        outcome = async { Running::start(&owner.name, link, &request).await.finish().await } => outcome,
        () = next_move(site, now) => return unmet(Code::TryAgain, &format!("{name} is changing its node")),
    };

    match problem {
        Some(problem) => {
            unmet(Code::Failed, &format!("{name} has moved to {}: {}", owner.name, problem.error))
        }
        None => Ok(()),
    }
}

/// Returns a group as the survey `own` shows it, or else as another survey does. A host whose
/// survey lacks the group has stopped it, so a survey that still names that host as the owner is
/// out of date.
fn surveyed_group<'a>(
    own: Option<&'a Survey>,
    all: impl Iterator<Item = &'a Survey>,
    earlier: &Group,
) -> Option<&'a Group> {
    let find = |survey: &'a Survey| {
        survey
            .groups
            .iter()
            .find(|group| group.name == earlier.name && group.cluster == earlier.cluster)
    };
    let is_current = |group: &&Group| !own.is_some_and(|own| own.owns(group));

    own.and_then(find).or_else(|| all.filter_map(find).find(is_current))
}

/// Returns a group as the cluster status of `host` shows it, or `None` if the cluster no longer has
/// it. The survey of a node that was removed from `nodes` does not have the group. `up_since` is
/// when the group was first seen active on its new node.
async fn departed_group(
    site: &Site,
    host: &Surveyed,
    earlier: &Group,
    up_since: &mut Option<Instant>,
) -> Option<Group> {
    let unknown = || {
        let reason = format!("Its state is unknown, because {} does not report it.", host.name);
        Some(Group { verdict: RowCondition::new(Condition::Unknown, reason), ..earlier.clone() })
    };
    let Ok((link, _)) = &host.answer else { return unknown() };
    let request = request_for(site, &["cluster", "status", "--json"]);
    let (text, _) = Running::start(&host.name, link, &request).await.finish().await;
    let report = serde_json::from_str::<ClusterReport>(&text).ok();
    let Some(report) = report.filter(|report| !report.status.is_unread()) else { return unknown() };
    let part = report.status.group(&earlier.name)?;

    let is_up = report.status.is_up(part) && part.node.as_ref() != Some(&report.status.node);
    *up_since = is_up.then(|| up_since.unwrap_or_else(Instant::now));
    let is_overdue = up_since.is_none_or(|since| since.elapsed() >= VERDICT_DELAY);
    Some(Group {
        owner: part.node.clone(),
        verdict: departed_verdict(&report, part, is_overdue),
        ..earlier.clone()
    })
}

/// Judges a group that the reporting node may no longer run.
fn departed_verdict(report: &ClusterReport, part: &Part, is_overdue: bool) -> RowCondition {
    // Until etcd has the handover, the status still describes the services that the apply has
    // stopped.
    if part.node.as_ref() == Some(&report.status.node) {
        return RowCondition::new(
            Condition::Starting,
            format!("It is leaving {}.", report.status.node),
        );
    }

    match judge_start(report, part, is_overdue) {
        None => RowCondition::new(Condition::Starting, "Its services are starting."),
        Some(Err(why)) => RowCondition::new(Condition::Failed, format!("{why}.")),
        Some(Ok(())) => report.verdict(part),
    }
}

fn request_for(site: &Site, words: &[&str]) -> Request {
    let socket = site.invocation.values("socket").map(|socket| format!("--socket={socket}"));
    Request::Run(site.command(words.iter().map(|word| (*word).to_owned()).chain(socket).collect()))
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use woodward_server::cluster::starts::Start;

    use super::*;

    /// Returns the condition of a group that is active on `owner`, as gas01 reports it.
    fn condition(owner: &str, start: Option<Start>, is_overdue: bool) -> Condition {
        let node = |name| json!({ "name": name, "state": "alive", "groups": [], "trees": ["acs"] });
        let status = json!({
            "cluster": "site", "node": "gas01", "at": 0, "revision": 1, "store": [],
            "term": { "number": 1, "left": 1000 },
            "nodes": [node("gas01"), node("gas02")],
            "groups": [{
                "group": "acs", "node": owner, "epoch": 1, "since": 0, "why": "", "phase": "active",
                "candidates": [], "start": start,
            }],
        });
        let report: ClusterReport = serde_json::from_value(status).unwrap();

        departed_verdict(&report, &report.status.groups[0], is_overdue).condition
    }

    fn finished(failure: Option<&str>) -> Option<Start> {
        Some(Start { epoch: 1, is_pending: false, failure: failure.map(str::to_owned) })
    }

    /// Returns the survey of `node`, which has the group if it knows an `owner`.
    fn survey(node: &str, owner: Option<&str>) -> Survey {
        let verdict = RowCondition::new(Condition::Healthy, "It is up.");
        let group =
            |owner| json!({ "name": "acs", "cluster": "site", "owner": owner, "verdict": verdict });
        serde_json::from_value(json!({ "node": node, "groups": Vec::from_iter(owner.map(group)) }))
            .unwrap()
    }

    #[test]
    fn a_survey_that_names_the_departed_host_as_the_owner_is_ignored() {
        let before = survey("gas01", Some("gas01"));
        let owner = |own: &Survey, others: &[Survey]| {
            surveyed_group(Some(own), others.iter(), &before.groups[0])
                .and_then(|group| group.owner.clone())
        };
        let departed = survey("gas01", None);
        let others = [survey("gas02", Some("gas01")), survey("gas03", Some("gas03"))];

        assert_eq!(owner(&departed, &others[..1]), None);
        assert_eq!(owner(&departed, &others).as_deref(), Some("gas03"));
        assert_eq!(owner(&before, &others[1..]).as_deref(), Some("gas01"));
    }

    #[test]
    fn a_departed_group_is_not_up_while_etcd_still_has_its_old_node() {
        assert_eq!(condition("gas01", finished(None), false), Condition::Starting);
        assert_eq!(condition("gas01", None, true), Condition::Starting);
    }

    #[test]
    fn a_departed_group_has_the_verdict_of_its_new_node() {
        assert_eq!(condition("gas02", None, false), Condition::Starting);
        assert_eq!(condition("gas02", None, true), Condition::Healthy);
        assert_eq!(condition("gas02", finished(None), false), Condition::Healthy);
        assert_eq!(condition("gas02", finished(Some("manager exited")), false), Condition::Failed);
    }
}
