//! Answers a [`Query`] about this host. It runs in the bridge.

use std::io::ErrorKind;
use std::mem::take;
use std::os::unix::net::UnixStream;
use std::sync::Mutex;

use serde::Deserialize;
use serde_json::Value;
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::{Condition, Count, Report, RowCondition, Status};
use woodward_host::record::analysis::problems::ProblemList;
use woodward_host::record::format::is_within;
use woodward_host::record::view::Kind;
use woodward_model::tree::Options;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sync::Locked;
use woodward_server::control::api::{ApiError, requests};
use woodward_server::control::client::{Client, IntoRoute};
use woodward_server::control::cluster::condition::Failsafe;
use woodward_server::control::hosts::preview;
use woodward_server::control::hosts::protocol::{Group, Match, Query, Revision, Survey, tree_of};
use woodward_server::control::offline::{self, LastKnown};
use woodward_server::control::places::Host;
use woodward_server::control::target::{self, Target, invalid_response};

use super::first_deployment::EmptyHost;
use crate::cli::control::selection::{LocateError, Selection};
use crate::systemd::installed::server::UnitServer;
use crate::ui::page::clause;

/// The server for the native units of this host. `top` and `web` connect to it after a survey.
static UNITS: Mutex<Option<UnitServer>> = Mutex::new(None);

/// Returns `places` with the server for native units, if the host has any.
fn with_units(places: &Host) -> Result<Host, Failure> {
    let mut units = UNITS.locked();
    if units.is_none() {
        *units = UnitServer::start(places, false)?;
    }
    Ok(units.as_ref().map_or_else(|| places.clone(), |units| units.add_to(places)))
}

/// Removes what the surveys have left on this host.
pub(super) fn clean_up() {
    // A survey that waits for a hung daemon must not keep the bridge from exiting.
    drop(UNITS.try_lock().map(|mut units| units.take()));
}

pub(super) fn survey(query: &Query) -> Survey {
    let mut survey = Survey {
        host: Options::of_this_process().host,
        is_exact_by_default: true,
        ..Survey::default()
    };
    let socket = query.socket.clone().or_else(|| Target::any().socket());
    let places = target::host();

    let mut report = Report::default();
    let mut rows = Vec::new();
    let searched =
        if query.with_units && socket.is_none() { with_units(&places) } else { Ok(places.clone()) };
    match searched.and_then(|places| Client::find(socket.as_deref(), &places)) {
        Ok(client) => {
            survey.problem = client.silent().cloned().map(ApiError::from);
            if let Err(problem) = read_daemons(&client, &mut survey, &mut report, &mut rows) {
                survey.problem = Some(problem);
            }

            for asked in &query.paths {
                let mut found = find(&client, &mut survey, asked, query.only_groups);
                let is_external =
                    |path: &&String| report.externals.get(*path).is_some_and(|row| row.external);
                found.external = found.paths.iter().filter(is_external).cloned().collect();
                survey.matches.push(found);
            }

            if query.with_revisions {
                match read_revisions(&client) {
                    Ok(revisions) => survey.revisions = revisions,
                    Err(problem) => {
                        survey.problem.get_or_insert(problem.into());
                    }
                }
            }
            preview::describe(query, None, &mut survey);
        }
        Err(problem) if problem.code == Code::NoDaemon && socket.is_none() => {
            survey.problem = Some(denied_access(&places).unwrap_or_else(|| problem.into()));
            if !query.previews.is_empty()
                && let Some(host) = EmptyHost::find(None)
            {
                preview::describe(query, Some(&host.trees), &mut survey);
            }
        }
        Err(problem) => survey.problem = Some(problem.into()),
    }

    let mut seen = std::collections::HashSet::new();
    rows.retain(|row| seen.insert(row["path"].to_string()));

    let running: Vec<String> =
        survey.trees.iter().chain(survey.groups.iter().map(|group| &group.name)).cloned().collect();
    // A tree that gave up has no daemon any more, but it is the first thing that an operator must
    // see.
    let mut absent = offline::not_running(&places, None, socket.is_some(), &running);
    // A supervised unit that has failed is reported by the tree that contains it.
    absent.retain(|last| {
        !last.rows.iter().any(|row| running.iter().any(|tree| is_within(&row.path, tree)))
    });
    let failed = offline::failed(&absent);
    rows.extend(failed.iter().map(|status| serde_json::json!(status)));
    report.extend(failed);

    let all = ProblemList::merge(
        absent.iter().map(LastKnown::problems).chain([take(&mut survey.open_problems)]),
    );
    survey.open_problems = if query.paths.is_empty() { all } else { all.about(&survey.paths()) };
    survey.verdict = summarize(&survey, &report, query);

    survey.waits = report.waits().into_iter().cloned().collect();
    survey.busy =
        report.rows.iter().filter(|row| row.is_busy).map(|row| row.path.clone()).collect();
    if query.with_rows {
        survey.rows = rows;
    }
    survey.now = Some(clock::wall());
    survey
}

/// Returns an error if a daemon may be running that this user has no access to.
fn denied_access(places: &Host) -> Option<ApiError> {
    let is_denied = |error: std::io::Error| error.kind() == ErrorKind::PermissionDenied;
    let socket = places
        .sockets()
        .into_iter()
        .find(|socket| UnixStream::connect(socket).is_err_and(is_denied));
    let path = socket.or_else(|| {
        places.searched().into_iter().find(|dir| dir.read_dir().is_err_and(is_denied))
    })?;
    let error = format!("cannot access {}: it belongs to another user", path.display());
    Some(ApiError::with_code(Code::NotPermitted, error).hint(
        "log in as root or as a member of socket_group, or set remote_program = \"sudo -n woodward\" on your machine",
    ))
}

/// Returns `None` if a daemon does not keep revisions.
fn read_revisions(client: &Client) -> Result<Option<Vec<Revision>>, Failure> {
    let mut all = Vec::new();
    for endpoint in client.endpoints() {
        let request = requests::Revisions { removed: true, ..requests::Revisions::default() };
        match client.call_if_supported(endpoint, request.read_as::<Vec<Revision>>())? {
            Some(revisions) => all.extend(revisions),
            None => return Ok(None),
        }
    }
    Ok(Some(all))
}

fn read_daemons(
    client: &Client,
    survey: &mut Survey,
    report: &mut Report,
    rows: &mut Vec<Value>,
) -> Result<(), ApiError> {
    for endpoint in client.endpoints() {
        survey.sockets.push(endpoint.socket.clone());
        let mut elsewhere = Vec::new();
        if let Some(cluster) = client.call_if_supported(endpoint, requests::Cluster)? {
            let cluster_status = &cluster.status;
            survey.node = Some(cluster_status.node.clone());
            survey.members = cluster_status.nodes.iter().map(|node| node.name.clone()).collect();

            let knows_a_group = cluster_status.groups.iter().any(|part| part.epoch > 0);
            if cluster_status.is_unread()
                && !knows_a_group
                && crate::ui::cluster::outage(cluster_status).is_none()
            {
                let error =
                    "cannot tell where the failover groups run: this node has not read etcd yet";
                survey.problem =
                    Some(ApiError::with_code(Code::TryAgain, error).hint("try again in a moment"));
            }

            let outage = crate::ui::cluster::outage(cluster_status)
                .map(|(why, remedy)| ApiError::with_code(Code::Failed, why).hint(remedy));
            for part in cluster_status
                .groups
                .iter()
                .filter(|part| part.candidates.iter().any(|one| one.node == cluster_status.node))
            {
                let name = part.group.clone();
                let owner = part.node.clone();
                if owner != survey.node {
                    elsewhere.push(name.clone());
                }
                survey.groups.push(Group {
                    name,
                    cluster: cluster_status.cluster.clone(),
                    owner,
                    verdict: cluster.verdict(part),
                    outage: outage.clone(),
                    is_in_failsafe_mode: matches!(cluster.failsafe(part), Some(Failsafe::Active)),
                    is_cut_off: cluster.is_cut_off,
                    survival: cluster.survival(part).map(|(survival, _)| survival.clone()),
                });
            }
        }

        let trees = endpoint
            .daemon
            .trees
            .iter()
            .filter(|tree| survey.groups.iter().all(|group| group.name != **tree));
        survey.trees.extend(trees.cloned());

        let mut own: Vec<Value> = client.call(endpoint, requests::Status::default().read_as())?;
        own.retain(|row| {
            !elsewhere.iter().any(|group| row["path"].as_str().map(tree_of) == Some(group.as_str()))
        });
        let own = Value::Array(own);
        let parsed = Report::deserialize(&own).map_err(|error| invalid_response(&error))?;
        if let Value::Array(own) = own {
            rows.extend(own);
        }

        let own_problems = client.problems_beside(endpoint, "", &parsed);
        survey.open_problems = ProblemList::merge([take(&mut survey.open_problems), own_problems]);
        report.extend_with_new(parsed);
    }

    Ok(())
}

fn find(client: &Client, survey: &mut Survey, asked: &str, only_groups: bool) -> Match {
    let (paths, failure) = match Selection::from_paths(vec![asked.to_owned()]).find(client, None) {
        Ok(found) => (found.into_iter().map(|(_, path)| path).collect(), None),
        Err(failure) => (Vec::new(), Some(failure)),
    };

    let group_of = |path: &str| survey.groups.iter().find(|group| group.name == tree_of(path));
    let mut found = Match::default();
    if let Some(group) = group_of(asked)
        && !survey.owns(group)
    {
        found.elsewhere.push(group.name.clone());
    }
    for path in paths {
        match group_of(&path) {
            Some(group) if !survey.owns(group) => {
                found.elsewhere.push(group.name.clone());
                found.earlier.push(path);
            }
            None if only_groups => {}
            _ => found.paths.push(path),
        }
    }

    if let Some(error) = failure {
        let is_missing = matches!(error, LocateError::Missing(_));
        let failure = Failure::from(error);
        let problem =
            ApiError { hint: failure.hint, ..ApiError::with_code(failure.code, failure.message) };
        if is_missing || !found.elsewhere.is_empty() {
            found.missing = Some(problem);
        } else {
            survey.problem = Some(problem);
        }
    }
    found
}

/// Returns the most urgent condition of what the query selects, or `None` if it selects nothing on
/// this host.
fn summarize(survey: &Survey, report: &Report, query: &Query) -> Option<RowCondition> {
    let paths = survey.paths();
    let is_whole = query.paths.is_empty();
    let tops: Vec<Status<'_>> = if is_whole {
        report.roots().collect()
    } else {
        report.iter().filter(|status| paths.contains(&status.row.path)).collect()
    };
    let selected = || {
        report
            .iter()
            .filter(|status| tops.iter().any(|top| is_within(&status.row.path, &top.row.path)))
    };

    let mut verdicts = Vec::new();
    if let Some(top) = tops.iter().max_by_key(|top| top.verdict.condition.urgency()) {
        let below = selected().filter(|status| {
            is_within(&status.row.path, &top.row.path) && status.row.kind != Kind::Supervisor
        });
        let cause =
            below.min_by_key(|status| std::cmp::Reverse(status.verdict.condition.urgency()));
        let reason = match top.verdict.condition {
            Condition::Healthy => {
                tops.iter().map(|top| top.row.path.as_str()).collect::<Vec<_>>().join(", ")
            }
            Condition::Degraded | Condition::Starting => {
                let cause = cause
                    .filter(|cause| cause.verdict.condition != Condition::Healthy)
                    .unwrap_or(*top);
                explain(&cause.row.path, cause.verdict)
            }
            _ => explain(&top.row.path, top.verdict),
        };
        verdicts.push(RowCondition::new(top.verdict.condition, reason));
    }

    add_group_verdicts(survey, report, &paths, is_whole, &mut verdicts);

    match &survey.problem {
        Some(problem) if problem.code == Code::NoDaemon.number() => {
            verdicts.push(RowCondition::new(Condition::Stopped, "woodward is not running"));
        }
        Some(problem) => {
            verdicts.push(RowCondition::new(Condition::Unknown, problem.error.clone()))
        }
        None if is_whole && verdicts.is_empty() => {
            verdicts.push(RowCondition::new(Condition::Healthy, "no tree runs here"))
        }
        None => {}
    }

    let condition = verdicts
        .iter()
        .map(|verdict| verdict.condition)
        .max_by_key(|condition| condition.urgency())?;
    let reasons: Vec<&str> =
        verdicts.iter().filter(|one| one.condition == condition).map(|one| &*one.reason).collect();
    let services = Some(Count::for_rows(selected().map(|status| status.row)));
    Some(RowCondition { services, ..RowCondition::new(condition, reasons.join("; ")) })
}

/// Adds the conditions of the selected failover groups, as far as the rows of this host do not show
/// them. If the query `is_whole`, it has no paths and selects every group.
fn add_group_verdicts(
    survey: &Survey,
    report: &Report,
    paths: &[String],
    is_whole: bool,
    verdicts: &mut Vec<RowCondition>,
) {
    let is_asked = |group: &Group| {
        is_whole || survey.matches.iter().any(|one| one.elsewhere.contains(&group.name))
    };
    for group in &survey.groups {
        let is_selected = is_asked(group) || paths.iter().any(|path| tree_of(path) == group.name);
        if group.is_in_failsafe_mode {
            // The rows of an older owner do not show the outage. A standby knows the owner without
            // a lease.
            let is_owner = survey.owns(group);
            if is_whole || (is_owner && is_selected) {
                let role = if is_owner { "" } else { "standby for " };
                let reason = format!("{role}{}", explain(&group.name, &group.verdict));
                verdicts.retain(|known| known.reason != reason);
                verdicts.push(RowCondition::new(group.verdict.condition, reason));
            }
            continue;
        }

        if let Some(outage) = &group.outage
            && is_selected
        {
            // What the node last heard about the group may no longer be true.
            let reason = format!("{} cannot run here: {}", group.name, outage.error);
            let known = verdicts
                .iter()
                .chain([&group.verdict])
                .any(|one| one.condition == Condition::Failed);
            verdicts.push(RowCondition::new(
                if known { Condition::Failed } else { Condition::Unknown },
                reason,
            ));
            continue;
        }

        let has_tree = report.roots().any(|root| root.row.path.as_str() == group.name.as_str());
        match &group.owner {
            // After a reboot, etcd still names this node as the owner, although the group does not
            // run here.
            Some(_) if is_whole && survey.owns(group) && !has_tree => {
                verdicts.push(RowCondition::new(
                    group.verdict.condition,
                    explain(&group.name, &group.verdict),
                ));
            }
            _ if survey.owns(group) || !is_asked(group) => {}
            Some(_) if is_whole && group.verdict.condition != Condition::Healthy => {
                let reason = format!("standby for {}", explain(&group.name, &group.verdict));
                verdicts.push(RowCondition::new(group.verdict.condition, reason));
            }
            Some(owner) if is_whole => {
                verdicts.push(RowCondition::new(
                    Condition::Healthy,
                    format!("standby for {}, which runs on {owner}", group.name),
                ));
            }
            Some(_) => {}
            None => verdicts.push(RowCondition::new(
                group.verdict.condition,
                explain(&group.name, &group.verdict),
            )),
        }
    }
}

fn explain(path: &str, verdict: &RowCondition) -> String {
    format!("{path}: {}", clause(&verdict.reason))
}
