//! `cluster … -H`: runs the command once, on a node that can act for the whole cluster.

use std::time::Duration;

use woodward_host::record::format::printable;
use woodward_model::util::report::{self, Code, Failure, print_stderr};
use woodward_model::util::sort::StableSort;
use woodward_server::control::hosts::protocol::{Request, Survey};

use super::site::{Running, Site, Surveyed, failure_of};
use crate::ui::style::redraw;

const WATCH_INTERVAL: Duration = Duration::from_secs(1);

pub(super) async fn run(site: &Site) -> Result<Code, Failure> {
    let mut hosts = site.survey(&site.query(&[])).await?;
    if !site.invocation.has("watch") {
        return run_once(site, &hosts, &mut |line| report::print(line)).await;
    }
    loop {
        let mut text = String::new();
        let result = run_once(site, &hosts, &mut |line| text.push_str(line)).await;
        redraw(&result.err().map_or(text, |failure| format!("{failure}\n")));
        tokio::time::sleep(WATCH_INTERVAL).await;
        hosts = site.survey_again(&hosts, |_| site.query(&[])).await;
        if hosts.iter().all(|host| host.answer.is_err()) {
            // Many failed logins in a row would get the operator banned.
            tokio::time::sleep(10 * WATCH_INTERVAL).await;
            hosts = site.survey(&site.query(&[])).await?;
        }
    }
}

async fn run_once(
    site: &Site,
    hosts: &[Surveyed],
    print: &mut dyn FnMut(&str),
) -> Result<Code, Failure> {
    let host = choose(site, hosts)?;
    let (link, _) = host.answer.as_ref().map_err(|problem| failure_of(&host.name, problem))?;
    let invocation = site.invocation.clone().keeping(|option| option != "watch");
    if !site.invocation.has("watch") {
        for problem in hosts.iter().filter_map(|host| host.answer.as_ref().err()) {
            print_stderr(format_args!("warning: {}", problem.error));
        }
    }
    let request = Request::Run(site.command(invocation.words(&invocation.arguments)));
    let mut running = Running::start(&host.name, link, &request).await;
    while let Some(line) = running.line().await {
        print(&format!("{}\n", printable(&line)));
    }
    match running.finish().await.1 {
        None => Ok(Code::Done),
        // An audit has printed what it could not prove. As a failure, it would mean a split brain.
        Some(problem) if problem.code == Code::Unproved.number() => Ok(Code::Unproved),
        Some(problem) => Err(failure_of(&host.name, &problem)),
    }
}

/// Returns the node to run the command on. Without any, it is a host that may use Pacemaker, or
/// that can explain the problem.
fn choose<'h>(site: &Site, hosts: &'h [Surveyed]) -> Result<&'h Surveyed, Failure> {
    let mut nodes: Vec<(&Surveyed, &Survey)> = hosts
        .iter()
        .filter_map(|host| Some((host, host.survey().filter(|survey| survey.node.is_some())?)))
        .collect();

    let named = site.invocation.arguments.first();
    let knows = |survey: &Survey| {
        named.is_some_and(|name| {
            survey.members.contains(name) || survey.groups.iter().any(|it| it.name == *name)
        })
    };
    if nodes.iter().any(|(_, survey)| knows(survey)) {
        nodes.retain(|(_, survey)| knows(survey));
    }

    // The owner of a group has the most events about it.
    nodes.stable_sort_by_key(|(_, survey)| {
        let is_owner =
            survey.groups.iter().any(|group| Some(&group.name) == named && survey.owns(group));
        // Only the owner can stop or start a group in failsafe mode. Everything else needs etcd.
        let is_local = is_owner
            && matches!(site.invocation.command.as_str(), "cluster stop" | "cluster start");
        let is_cut_off = survey.groups.iter().any(|group| group.is_cut_off);
        (!is_current(survey), is_cut_off && !is_local, !is_owner)
    });

    let Some(&(chosen, survey)) = nodes.first() else {
        let silent = hosts.iter().find(|host| host.answer.is_err());
        let healthy = hosts.iter().find(|host| host.problem().is_none());
        let fallback = healthy.or(silent).or(hosts.first());
        return fallback.ok_or_else(|| Failure::usage("cannot use -H: it selects no host"));
    };

    if let Some((other, _)) = nodes.iter().find(|(_, other)| !is_same_cluster(survey, other)) {
        let error = format!(
            "cannot choose a cluster: {} and {} are in different ones",
            chosen.name, other.name
        );
        return Err(Failure::usage(error)
            .hint(format!("select the nodes of one cluster, as in -H {}", chosen.name)));
    }
    Ok(chosen)
}

/// Returns whether the node's view of its cluster is up to date.
fn is_current(survey: &Survey) -> bool {
    survey.problem.is_none() && survey.groups.iter().all(|group| group.outage.is_none())
}

/// Clusters with separate etcds may have the same name, so their nodes are compared too.
fn is_same_cluster(one: &Survey, other: &Survey) -> bool {
    let names = one.groups.first().zip(other.groups.first());
    let is_member = other.node.as_ref().is_some_and(|node| one.members.contains(node));
    names.is_none_or(|(one, other)| one.cluster == other.cluster)
        && (is_member || one.members.is_empty() || !is_current(one) || !is_current(other))
}
