//! `revisions -H`. Every host numbers its revisions itself, so hosts are compared by digest.

use std::collections::BTreeMap;

use serde_json::{Value, json};
use woodward_host::record::format::printable;
use woodward_model::util::report::{self, Code, Failure};
use woodward_server::control::api::ApiError;
use woodward_server::control::hosts::protocol::{Query, Request};

use super::drift;
use super::output::{self, Response};
use super::site::{Running, Site, Surveyed, concurrently, exit_code};

/// Runs `revisions`.
pub(super) async fn list(site: &Site) -> Result<Code, Failure> {
    let hosts = survey(site).await?;
    let all = ask(site, &hosts).await;
    let notes = drift::between_hosts(site, &hosts);

    if site.json {
        let object = |(host, (text, problem)): &(String, Response)| {
            let revisions = serde_json::from_str::<Vec<Value>>(text).unwrap_or_default();
            json!({"host": host, "revisions": revisions, "notes": drift::about(&notes, host), "problem": problem})
        };
        report::print(&format!("{:#}\n", all.iter().map(object).collect::<Value>()));
        return Ok(exit_code(all.iter().filter_map(|(_, (_, problem))| problem.as_ref())));
    }

    let code = output::print_pages(site, &all);
    if all.len() > 1 {
        let mut hosts_by_digest: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
        for host in &hosts {
            for revision in host.survey().into_iter().flat_map(|survey| survey.in_effect()) {
                if tree(site).is_none_or(|tree| *tree == revision.tree) {
                    let key = (revision.tree.as_str(), revision.digest.as_str());
                    hosts_by_digest.entry(key).or_default().push(&host.name);
                }
            }
        }

        report::print("\n");
        for ((tree, digest), hosts) in hosts_by_digest {
            let line = format!("{tree}: digest {digest} is in effect on {}", hosts.join(", "));
            report::print(&format!("{}\n", printable(&line)));
        }
        report::print(&drift::lines(&notes));
    }

    Ok(code)
}

/// Surveys the selected hosts with their revisions. If the command names a tree, fails unless it
/// may run on one of them.
pub(super) async fn survey(site: &Site) -> Result<Vec<Surveyed>, Failure> {
    let hosts = site.survey(&Query { with_revisions: true, ..site.query(&[]) }).await?;
    if let Some(tree) = tree(site)
        && hosts.iter().all(|host| lacks_tree(site, host))
    {
        return Err(Failure::usage(format!(
            "cannot find {tree}: none of the hosts runs this tree"
        )));
    }
    Ok(hosts)
}

/// Returns the tree that the command names.
pub(super) fn tree(site: &Site) -> Option<&String> {
    let names_tree = matches!(site.invocation.command.as_str(), "revisions" | "rollback")
        || site.invocation.has("undo");
    if names_tree { site.invocation.arguments.first() } else { None }
}

/// Returns whether the command names a tree that the host is known not to have.
pub(super) fn lacks_tree(site: &Site, host: &Surveyed) -> bool {
    tree(site).zip(host.survey()).is_some_and(|(tree, survey)| {
        survey.problem.is_none()
            && !survey.trees.contains(tree)
            && survey.groups.iter().all(|group| group.name != *tree)
    })
}

/// Runs the command on the hosts that may have the tree.
async fn ask(site: &Site, hosts: &[Surveyed]) -> Vec<(String, Response)> {
    let invocation = &site.invocation;
    let run = |host: &Surveyed| {
        let request = Request::Run(site.command(invocation.words(&invocation.arguments)));
        let link = host.answer.as_ref().map(|(link, _)| link.clone()).map_err(ApiError::clone);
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
