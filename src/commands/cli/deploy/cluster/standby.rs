//! What the ordinary commands say about a failover group that does not run on this node.

use std::borrow::Cow;

use woodward_model::plan::ChildPath;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::values::durations::compact;
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::cluster::condition::{ClusterReport, is_retained, is_retired};
use woodward_server::control::cluster::status::{Away, ClusterStatus, Part};

/// The options that select a daemon, which the command for another node must not repeat.
const TARGET_OPTIONS: [&str; 3] = ["--socket", "--host", "-H"];

/// Returns the cluster status, or `None` if the daemon is not in a cluster or is too old to report
/// it.
fn cluster_status(client: &Client, endpoint: &Endpoint) -> Option<ClusterStatus> {
    cluster_report(client, endpoint).map(|report| report.status)
}

pub(super) fn cluster_report(client: &Client, endpoint: &Endpoint) -> Option<ClusterReport> {
    if endpoint.daemon.in_cluster == Some(false) {
        return None;
    }
    client.call_or_warn(endpoint, requests::Cluster, "the cluster status")
}

/// Returns whether the full path `path` is in a failover group of the daemon's cluster.
pub(in crate::cli) fn is_in_failover_group(
    client: &Client,
    endpoint: &Endpoint,
    path: &str,
) -> bool {
    cluster_status(client, endpoint)
        .is_some_and(|status| status.group(ChildPath::new(path).tree()).is_some())
}

/// Returns the groups that run on another node or on none.
fn remote_groups(status: &ClusterStatus) -> impl Iterator<Item = &Part> {
    status.groups.iter().filter(|part| part.node.as_deref() != Some(&status.node))
}

fn remote_group_of<'s>(status: &'s ClusterStatus, path: &str) -> Option<&'s Part> {
    let group = ChildPath::new(path.trim_matches('/')).tree();
    remote_groups(status).find(|part| part.group == group)
}

/// Returns a status line for each group that this node stands by for, and one line for all other
/// groups.
pub(crate) fn remote_group_lines(client: &Client, endpoint: &Endpoint) -> Vec<String> {
    let Some(report) = cluster_report(client, endpoint) else { return Vec::new() };
    let mut lines = summarize(&report.status);
    let own =
        report.status.groups.iter().filter(|part| part.node.as_ref() == Some(&report.status.node));
    lines.extend(own.filter(|part| is_retained(part)).map(|part| describe(&report.status, part)));
    lines.extend(report.status.groups.iter().filter_map(|part| {
        report
            .survival(part)
            .map(|(survival, host)| format!("{} {}", part.group, survival.describe(host)))
    }));
    lines.extend(report.groups_at_risk().map(|part| {
        format!(
            "warning: {} is in failsafe mode, and stops if any of its nodes is shut down or rebooted",
            part.group
        )
    }));

    lines
}

fn summarize(status: &ClusterStatus) -> Vec<String> {
    let groups = remote_groups(status).filter(|part| !is_retired(status, part));
    let (own, others): (Vec<&Part>, Vec<&Part>) =
        groups.partition(|part| !part.candidates.is_empty());
    let mut lines: Vec<String> = own.iter().map(|part| describe(status, part)).collect();
    if !others.is_empty() {
        let up = others.iter().filter(|part| status.is_up(part)).count();
        let all = others.len();
        lines.push(format!("groups of other nodes: {up} of {all} up"));
    }
    lines
}

/// Returns the name and status line of the group that contains `path`, if that group runs on
/// another node or on none.
pub(crate) fn locate_remote(
    client: &Client,
    endpoint: &Endpoint,
    path: &str,
) -> Option<(String, String)> {
    let status = cluster_status(client, endpoint)?;
    remote_group_of(&status, path).map(|part| (part.group.clone(), describe(&status, part)))
}

/// Like [`locate_remote`], but queries every daemon on this host. It is for a path that none of
/// them runs.
pub(crate) fn locate_remote_in_any(client: &Client, path: &str) -> Option<(String, String)> {
    client.endpoints().iter().find_map(|endpoint| locate_remote(client, endpoint, path))
}

/// Converts a "not found" problem into a failure that says where the path's group runs, if it runs
/// elsewhere.
pub(crate) fn explain_not_found(client: &Client, asked: &str, failure: Failure) -> Failure {
    match refuse_on_standby(client, &[asked], |path| format!("cannot find {path} here")) {
        Ok(()) => failure,
        Err(unknown) if unknown.code == Code::TryAgain => unknown,
        Err(elsewhere) => Failure { code: failure.code, ..elsewhere },
    }
}

/// Fails if one of `paths` is in a group that does not run on this node. `lead` words the start of
/// the message.
pub(crate) fn refuse_on_standby(
    client: &Client,
    paths: &[&str],
    lead: impl Fn(&str) -> String,
) -> Result<(), Failure> {
    if paths.is_empty() {
        return Ok(());
    }
    for status in client.endpoints().iter().filter_map(|endpoint| cluster_status(client, endpoint))
    {
        let found = paths.iter().find_map(|path| Some((path, remote_group_of(&status, path)?)));
        let Some((path, part)) = found else { continue };
        if status.is_unread() && part.epoch == 0 {
            let message =
                format!("{}: this node has not read the cluster state from etcd yet", lead(path));
            return Err(Failure::new(Code::TryAgain, message)
                .hint("try again, or run woodward cluster status"));
        }
        let message = format!("{}: {}", lead(path), describe(&status, part));
        let arguments =
            std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
        return Err(Failure::new(Code::Failed, message).hint(match &part.node {
            Some(node) => command_for_node(arguments, node),
            None => format!("woodward cluster why {}", part.group),
        }));
    }
    Ok(())
}

/// Returns the command line that runs these arguments on `node`.
fn command_for_node(mut arguments: impl Iterator<Item = String>, node: &str) -> String {
    let mut words = vec!["woodward".to_owned()];
    while let Some(argument) = arguments.next() {
        match TARGET_OPTIONS.iter().find_map(|option| argument.strip_prefix(option)) {
            Some("") => {
                arguments.next();
            }
            Some(_) => {}
            None => words.push(argument),
        }
    }
    let end = words.iter().position(|word| word == "--").unwrap_or(words.len());
    words.splice(end..end, ["-H".to_owned(), node.to_owned()]);
    let quoted =
        words.iter().map(|word| shlex::try_quote(word).map(Cow::into_owned).unwrap_or_default());
    quoted.collect::<Vec<_>>().join(" ")
}

/// Returns the status line for a group that does not run on this node.
fn describe(status: &ClusterStatus, part: &Part) -> String {
    match &part.node {
        Some(node) if status.absence == Some(Away::NoStore) && part.phase.is_none() => {
            format!("{}: last seen on {node}; this node cannot reach etcd", part.group)
        }
        Some(node) if part.waits.is_some() => {
            format!("{}: down; its takeover waits until {node} is known to be off", part.group)
        }
        _ => describe_location(part, status.at),
    }
}

fn describe_location(part: &Part, now: u64) -> String {
    let group = &part.group;
    let ago = compact(now.saturating_sub(part.since));
    match (&part.node, part.phase.as_deref()) {
        (Some(node), Some("active") | None) if part.since == 0 => format!("{group}: on {node}"),
        (Some(node), Some("stopped")) => format!("{group}: stopped on {node}"),
        // The reason for a move that is over would read like a present error.
        (Some(node), Some("active") | None) => format!("{group}: on {node} for {ago}"),
        (Some(node), Some(phase)) => format!("{group}: {phase} on {node}: {}", part.why),
        (None, _) if part.since == 0 => format!("{group}: on no node: {}", part.why),
        (None, _) => format!("{group}: on no node for {ago}: {}", part.why),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ui::tests::samples::{NOW, degraded_cluster};

    #[test]
    fn the_hint_repeats_the_command_for_the_other_node() {
        let typed =
            ["restart", "--socket", "/s", "web", "-m", "new key", "-Hgas02"].map(str::to_owned);
        assert_eq!(
            command_for_node(typed.into_iter(), "gas01"),
            "woodward restart web -m 'new key' -H gas01"
        );
    }

    #[test]
    fn the_location_of_a_remote_group_is_described() {
        let lines: Vec<String> =
            degraded_cluster().groups.iter().map(|part| describe_location(part, NOW)).collect();
        assert_eq!(lines[0], "acs: on gas02 for 4m");
        assert_eq!(lines[1], "grid: starting on gas03: moved by ana: \"disk of gas02\"");
        assert!(
            lines[2].starts_with("integral: on no node for 10m: no node is able to run it: gas01"),
            "{}",
            lines[2]
        );
    }
}
