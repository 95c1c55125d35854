//! What `stop` and `shutdown` check first, because it is different while a node has lost etcd.

use std::io::{IsTerminal, stdin, stdout};
use std::time::Duration;

use woodward_host::record::format::about;
use woodward_model::util::report::{self, Code, Failure, print_stderr};
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::cluster::condition::{Failsafe, is_stopped};

use super::standby::cluster_report;

/// Refuses to stop a whole group if the stop would not last, and warns if it cannot be undone
/// without etcd.
pub(crate) fn check_group_stop(
    client: &Client,
    endpoint: &Endpoint,
    path: &str,
) -> Result<(), Failure> {
    let is_whole_tree = !path.contains('/');
    if !is_whole_tree {
        return Ok(());
    }
    let report = cluster_report(client, endpoint);
    let Some(report) = report.filter(|report| report.is_cut_off) else { return Ok(()) };
    let Some(part) = report.status.group(path).filter(|part| !is_stopped(part)) else {
        return Ok(());
    };
    let me = &report.status.node;

    if report.status.term.is_none() && part.node.as_ref() == Some(me) {
        let message = format!(
            "cannot stop {path}: it is not running on {me}, and keeping it stopped needs etcd, which does not respond"
        );
        return Err(Failure::new(Code::TryAgain, message).hint(
            "to keep it from starting when etcd is back, shut woodward down on all its nodes",
        ));
    }

    if part.node.as_ref() == Some(me)
        && !matches!(report.failsafe(part), Some(Failsafe::Active | Failsafe::Ready))
    {
        print_stderr(format_args!(
            "warning: {path} cannot be started again until {me} reaches etcd"
        ));
        print_stderr(format_args!(
            "warning: a standby starts {path} if only the standby reaches etcd again"
        ));
    }
    Ok(())
}

/// Warns about the groups that a shutdown stops instead of handing them over. Returns whether there
/// are any.
pub(crate) fn warn_before_shutdown(client: &Client, endpoint: &Endpoint) -> bool {
    let Some(report) = cluster_report(client, endpoint) else { return false };
    let me = &report.status.node;

    let mut has_warned = false;
    for part in &report.status.groups {
        let group = &part.group;
        let Some(owner) = &part.node else { continue };

        let effect = if owner == me && report.is_cut_off && report.status.is_up(part) {
            format!("{me} cannot hand it over without etcd")
        } else if report.groups_at_risk().any(|one| one.group == *group) {
            format!(
                "{owner} cannot reach etcd, and runs it in failsafe mode only as long as {me} answers"
            )
        } else {
            continue;
        };
        print_stderr(format_args!(
            "warning: this shutdown stops {group}, because {effect}; it stays down until one of its nodes reaches etcd"
        ));
        if owner == me
            && !matches!(report.failsafe(part), Some(Failsafe::Active | Failsafe::Ready))
            && let Some(term) = report.status.term
        {
            let left = about(Duration::from_millis(term.left));
            print_stderr(format_args!(
                "warning: the services of {group} are killed unless they stop within {left}"
            ));
        }
        has_warned = true;
    }

    has_warned
}

/// Asks an operator at a terminal whether to shut down despite a warning.
pub(crate) fn confirm_shutdown() -> Result<(), Failure> {
    if !stdin().is_terminal() || !stdout().is_terminal() {
        return Ok(());
    }

    report::print("Shut down anyway? [y/N]\n");
    let answer = stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    if matches!(answer.trim().to_lowercase().as_str(), "y" | "yes") {
        Ok(())
    } else {
        Err(Failure::new(
            Code::Failed,
            "cannot shut down: it was not confirmed; nothing was stopped",
        ))
    }
}
