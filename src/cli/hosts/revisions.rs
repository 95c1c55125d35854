//! `revisions -H`, and the choice of each host's revision for `rollback -H`.
//!
//! Every host numbers its revisions itself, so hosts are compared by digest.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::invocation::Invocation;
use super::output::{self, Response};
use super::site::{Running, Site, Surveyed, concurrently, exit_code};
use crate::control::hosts::protocol::Request;
use crate::control::message::Problem;
use crate::record::format::printable;
use crate::util::report::{self, Code, Failure};

/// The fields of `revisions --json` that are needed here. A host may run a later release, with further states and causes.
#[derive(Deserialize)]
struct Revision {
    tree: String,
    number: u64,
    digest: String,
    state: String,
    cause: String,
    in_effect: bool,
}

/// Runs `revisions`.
pub(super) async fn list(site: &Site) -> Result<Code, Failure> {
    let hosts = survey(site).await?;
    let all = ask(site, &hosts, &site.invocation).await;
    if site.json {
        let object = |(host, (text, problem)): &(String, Response)| {
            let revisions = serde_json::from_str::<Vec<Value>>(text).unwrap_or_default();
            json!({"host": host, "revisions": revisions, "problem": problem})
        };
        report::print(&format!("{:#}\n", all.iter().map(object).collect::<Value>()));
        return Ok(exit_code(all.iter().filter_map(|(_, (_, problem))| problem.as_ref())));
    }
    let code = output::print_pages(site, &all);
    if all.len() > 1 {
        let mut hosts_by_digest: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
        for (host, revisions) in read(site, &hosts).await {
            for revision in revisions.into_iter().flatten().filter(|revision| revision.in_effect) {
                hosts_by_digest.entry((revision.tree, revision.digest)).or_default().push(host.clone());
            }
        }
        report::print("\n");
        for ((tree, digest), hosts) in hosts_by_digest {
            let line = format!("{tree}: digest {digest} is in effect on {}", hosts.join(", "));
            report::print(&format!("{}\n", printable(&line)));
        }
    }
    Ok(code)
}

/// Surveys the selected hosts. If the command names a tree, fails unless it may run on one of them.
pub(super) async fn survey(site: &Site) -> Result<Vec<Surveyed>, Failure> {
    let hosts = site.survey(&site.query(&[])).await?;
    match tree(site).filter(|_| hosts.iter().all(|host| lacks_tree(site, host))) {
        Some(tree) => Err(Failure::usage(format!("cannot find {tree}: none of the hosts runs this tree"))),
        None => Ok(hosts),
    }
}

fn tree(site: &Site) -> Option<&String> {
    site.invocation.arguments.first()
}

/// Returns whether the command names a tree that the host is known not to have.
pub(super) fn lacks_tree(site: &Site, host: &Surveyed) -> bool {
    tree(site).zip(host.survey()).is_some_and(|(tree, survey)| {
        survey.problem.is_none()
            && !survey.trees.contains(tree)
            && survey.groups.iter().all(|group| group.name != *tree)
    })
}

/// Runs `invocation` on the hosts that may have the tree.
async fn ask(site: &Site, hosts: &[Surveyed], invocation: &Invocation) -> Vec<(String, Response)> {
    let run = |host: &Surveyed| {
        let request = Request::Run(site.command(invocation.words(&invocation.arguments)));
        let link = host.answer.as_ref().map(|(link, _)| link.clone()).map_err(Problem::clone);
        let name = host.name.clone();
        async move {
            let response = match link {
                Ok(link) => Running::start(&name, &link, &request).await.finish().await,
                Err(problem) => (String::new(), Some(problem)),
            };
            (name, response)
        }
    };
    concurrently(hosts.iter().filter(|host| !lacks_tree(site, host)).map(run)).await
}

/// Returns the revisions of each host, newest first.
async fn read(site: &Site, hosts: &[Surveyed]) -> Vec<(String, Result<Vec<Revision>, Problem>)> {
    let mut invocation = site.invocation.clone().keeping(|option| option == "socket").with("json", None);
    "revisions".clone_into(&mut invocation.command);
    invocation.arguments.truncate(1);
    let parse = |(text, problem): Response| match problem {
        Some(problem) => Err(problem),
        None => serde_json::from_str(&text).map_err(|error| crate::control::target::invalid_response(&error)),
    };
    ask(site, hosts, &invocation).await.into_iter().map(|(host, response)| (host, parse(response))).collect()
}

/// Returns, for each host that needs one, the number to pass to `rollback --to`, or why the host cannot roll back.
pub(super) async fn rollback_targets(
    site: &Site,
    hosts: &[Surveyed],
) -> Result<BTreeMap<String, Result<u64, Problem>>, Failure> {
    let selection = site.hosts.join(",");
    let hint = format!(
        "compare the hosts with woodward revisions -H {selection}, and name a revision with --digest"
    );
    if site.invocation.has("to") {
        let error = "cannot use --to with several hosts: each host numbers its revisions itself";
        return if hosts.len() > 1 { Err(Failure::usage(error).hint(hint)) } else { Ok(BTreeMap::new()) };
    }
    let all = read(site, hosts).await;
    if let Some(digest) = &site.digest {
        let find = |revisions: Vec<Revision>| {
            // A refused revision has not had its migration, which a rollback does not run.
            let found = revisions.iter().find(|one| one.digest == *digest && one.state != "refused");
            let error =
                format!("cannot roll back: no revision with the digest {digest} has run on this host");
            found.map(|found| found.number).ok_or_else(|| Problem::with_code(Code::Usage, error))
        };
        return Ok(all.into_iter().map(|(host, revisions)| (host, revisions.and_then(find))).collect());
    }
    let moves: Vec<_> = all
        .iter()
        .filter_map(|(host, revisions)| Some((host, way_back(revisions.as_ref().ok()?)?)))
        .collect();
    // After a rollout that stopped halfway, the hosts that it did not reach would go back too far.
    for (host, (from, to)) in &moves {
        let diverges =
            |(other_from, other_to): &(&str, &str)| [from, to].contains(&other_from) && other_to != to;
        if let Some((other, (_, other_to))) = moves.iter().find(|(_, way)| diverges(way)) {
            let error =
                format!("cannot roll back: {host} would run digest {to}, but {other} would run {other_to}");
            return Err(Failure::usage(printable(&error).into_owned()).hint(hint));
        }
    }
    Ok(all.into_iter().filter_map(|(host, revisions)| Some((host, Err(revisions.err()?)))).collect())
}

/// Returns the digest in effect, and the digest that a plain `rollback` leaves in effect.
fn way_back(revisions: &[Revision]) -> Option<(&str, &str)> {
    let current = revisions.iter().find(|revision| revision.in_effect)?;
    let is_target = |revision: &&Revision| {
        current.cause != "rollback"
            && revision.tree == current.tree
            && revision.number < current.number
            && revision.digest != current.digest
            && matches!(revision.state.as_str(), "live" | "replaced")
    };
    Some((&current.digest, &revisions.iter().find(is_target).unwrap_or(current).digest))
}
