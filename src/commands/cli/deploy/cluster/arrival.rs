//! Waits for the verdict on the services of a group that a command has started or moved, on
//! whichever node.

use woodward_engine::Time;
use woodward_host::os::clock;
use woodward_host::record::analysis::condition::Condition;
use woodward_model::util::report::{Code, Failure};
use woodward_server::cluster::starts::VERDICT_DELAY;
use woodward_server::control::api::requests;
use woodward_server::control::cluster::condition::ClusterReport;
use woodward_server::control::cluster::status::Part;

use super::Connection;
use super::act::{POLL_INTERVAL, describe_next_step, is_settled};
use crate::operations::wait::{WaitMonitor, attempts};
use crate::ui::page::clause;

/// Waits until the services of each group have stayed up on the node that it has `arrived` at, or
/// until `end`. `action` completes the words "cannot".
pub(super) fn await_services(
    connection: &Connection,
    arrived: &[Part],
    action: &str,
    end: Time,
    monitor: &WaitMonitor,
) -> Result<(), Failure> {
    let began = clock::now();
    let mut open: Vec<&Part> = arrived.iter().collect();

    if open.is_empty() {
        return Ok(());
    }

    for () in attempts(POLL_INTERVAL, end.since(began)) {
        // Pacemaker's resource agent has judged the start already.
        let Some(report) = connection.get(requests::Cluster)? else { return Ok(()) };
        let is_overdue = clock::now() > began + VERDICT_DELAY;

        let mut pending = Vec::new();
        for part in open {
            match judge(&report, part, is_overdue, monitor) {
                Some(Ok(())) => {}
                Some(Err(why)) => {
                    let now = report.status.group(&part.group).unwrap_or(part);
                    return Err(failure_on(
                        action,
                        now,
                        part.node.as_deref().unwrap_or_default(),
                        &why,
                    ));
                }
                None => pending.push(part),
            }
        }

        open = pending;
        if open.is_empty() {
            return Ok(());
        }
    }

    let message =
        format!("cannot {action} yet: timed out waiting for the services of {}", open[0].group);
    Err(Failure::new(Code::TryAgain, message)
        .hint("check their progress with woodward cluster status"))
}

/// Returns the verdict on a group, or `None` while it is pending.
fn judge(
    report: &ClusterReport,
    arrived: &Part,
    is_overdue: bool,
    monitor: &WaitMonitor,
) -> Option<Result<(), String>> {
    let part = report.status.group(&arrived.group)?;
    let group = &part.group;

    if !is_settled(part) {
        monitor.waiting_for(describe_next_step(part));
        return None;
    }
    if part.epoch != arrived.epoch || part.phase.as_deref() != Some("active") {
        return Some(Err(describe_departure(part)));
    }

    let node = part.node.as_deref().unwrap_or_default();
    monitor.waiting_for(format!("the services of {group} to stay up on {node}"));
    let result = judge_start(report, part, is_overdue)?;
    Some(result.map_err(|why| format!("{group} is on {node}, but {why}")))
}

/// Returns the verdict that the node of a group has published on its start, or `None` while that is
/// pending. If a missing verdict `is_overdue`, the condition of the group decides.
pub(in crate::cli) fn judge_start(
    report: &ClusterReport,
    part: &Part,
    is_overdue: bool,
) -> Option<Result<(), String>> {
    let verdict = report.verdict(part);
    let failure = match report.start(part) {
        Some(start) if !start.is_pending => start.failure.clone(),
        None if is_overdue => {
            (verdict.condition == Condition::Failed).then(|| clause(&verdict.reason))
        }
        _ => return None,
    };

    Some(failure.map_or(Ok(()), Err))
}

/// Describes a group that did not stay on the node to which a command has sent it.
pub(super) fn describe_departure(part: &Part) -> String {
    format!("{} is now on {} ({})", part.group, part.node.as_deref().unwrap_or("no node"), part.why)
}

/// Returns the failure of a command whose group has not stayed up on `node`, and is now as in
/// `part`.
pub(super) fn failure_on(action: &str, part: &Part, node: &str, why: &str) -> Failure {
    let group = &part.group;
    let is_avoided = part.candidates.iter().any(|one| one.node == node && one.avoided.is_some());

    Failure::new(Code::Failed, format!("cannot {action}: {why}")).hint(if is_avoided {
        format!(
            "find the cause with `woodward why {group}` on {node}, fix it, run `woodward cluster forgive {group}`, and repeat this command"
        )
    } else if part.node.as_deref() == Some(node) {
        format!("find the cause with `woodward why {group}` on {node}")
    } else {
        format!("woodward cluster why {group}")
    })
}
