//! The wording of the cluster's problems. It is for someone who has just been woken up: what
//! happened, why, and what to do.

use std::collections::BTreeMap;

use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Fact, Name};
use woodward_host::record::analysis::condition::{ProblemKind, RowFault};
use woodward_host::record::analysis::problems::Severity::{self, Critical, Warning};
use woodward_host::record::events::kinds::EventKind;

use crate::alert::monitor::finding::{Advice, ClusterDetails, Finding};
use crate::cluster::messages;
use crate::cluster::store::etcd::inventory::Contact;
use crate::cluster::store::etcd::{is_full, is_separate};
use crate::cluster::survival::obstacle::{Obstacle, stale_mount_advice};

const NO_NODE: &str = "no node";
const SEPARATE_ADVICE: &str =
    "Stop etcd on all hosts, delete its data directory on each, and start the members together.";

struct Text<'a> {
    kind: ProblemKind,
    severity: Severity,
    /// The failover group. It is empty for a problem of a node.
    group: &'a str,
    headline: String,
    cause: String,
    advice: String,
}

impl Text<'_> {
    /// Returns a single event.
    fn once(self) -> Finding {
        let command = match self.group {
            "" => "woodward cluster status".to_owned(),
            group => format!("woodward cluster why {group}"),
        };

        Finding {
            fault: RowFault::new(self.group, self.kind, self.severity == Critical, self.cause),
            headline: Some(self.headline),
            advice: Some(Advice { command, text: self.advice }),
            cluster: Some(ClusterDetails::default()),
            opens_after: None,
        }
    }

    /// Returns a fault whose end is announced with this kind and headline.
    fn until(self, kind: EventKind, recovery: String) -> Finding {
        let details = ClusterDetails {
            recovery,
            recovery_kind: kind.name().to_owned(),
            ..ClusterDetails::default()
        };
        Finding { cluster: Some(details), ..self.once() }
    }
}

fn with_route(mut finding: Finding, from: Option<&str>, to: &str) -> Finding {
    finding.cluster.get_or_insert_default().route =
        Some([from.unwrap_or(NO_NODE), to].map(str::to_owned));
    finding
}

pub(super) fn failover(group: &str, from: Option<&str>, to: &str, why: &Why) -> Finding {
    let previous = from.unwrap_or("its previous node");
    let advice = match why {
        Why::Dead { fenced: Some(false), .. } => {
            format!(
                "Make sure that {previous} is off, because it could not be fenced. Then repair it."
            )
        }
        Why::NoLink(device) => {
            format!("Check the cable and the switch port of {device} on {previous}.")
        }
        Why::GaveUp(_) | Why::Late | Why::Rollback(_) => {
            format!(
                "Run `woodward why {group}` on {previous} to find the cause. That node is tried again later."
            )
        }
        Why::Dead { .. } => {
            format!("Find out what happened to {previous}. It is not a standby until it is back.")
        }
        _ => format!("Find out what happened to {previous}."),
    };

    let headline = if from == Some(to) {
        format!("{group} has given up, and starts again on {to}")
    } else {
        format!("{group} moves from {} to {to}", from.unwrap_or(NO_NODE))
    };

    let text = Text {
        kind: ProblemKind::GroupGiven,
        severity: Warning,
        group,
        headline,
        cause: messages::why(why),
        advice,
    };
    with_route(text.once(), from, to)
}

pub(super) fn lease_lost(me: &str, fact: &Fact) -> Finding {
    let text = Text {
        kind: ProblemKind::TermOver,
        severity: Warning,
        group: "",
        headline: format!("{me} has lost its lease"),
        cause: messages::text(fact),
        advice: "Run `woodward cluster status` to check that another node has taken over, which needs etcd."
            .to_owned(),
    };
    text.once()
}

pub(super) fn nowhere(group: &str, from: Option<&str>, cause: String) -> Finding {
    let text = Text {
        kind: ProblemKind::GroupBroken,
        severity: Critical,
        group,
        headline: format!("{group} is down on all nodes"),
        cause,
        advice: format!(
            "Run `woodward cluster why {group}` to see why each node cannot run it. \
             Fix the cause, and then run `woodward start {group}`."
        ),
    };
    with_route(text.until(EventKind::GroupActive, format!("{group} is up again")), from, NO_NODE)
}

/// Describes a group without `fencing` whose disk a lost node may still have mounted.
pub(super) fn needs_operator(group: &str, node: &str) -> Finding {
    let text = Text {
        kind: ProblemKind::GroupBroken,
        severity: Critical,
        group,
        headline: format!("{group} is down, and its failover needs an operator"),
        cause: format!(
            "{node} sends no heartbeats and may still have the disk mounted, and {group} has no `fencing`. Power off \
             {node}, and then run `woodward cluster confirm {node}`."
        ),
        advice: format!(
            "Confirm only when you have verified that {node} is off, because a second mount would destroy the data. If \
             {node} rejoins first, {group} starts by itself."
        ),
    };
    let finding = text.until(EventKind::GroupActive, format!("{group} is up again"));
    with_route(finding, Some(node), NO_NODE)
}

/// Describes a group that must not start, because another node has its disk or may have it, or
/// because the mount on `stale_holder` is stale.
pub(super) fn waits_for_disk(group: &str, clause: &str, stale_holder: Option<&Name>) -> Finding {
    let (cause, advice) = match stale_holder {
        Some(node) => (
            format!(
                "{node} had the disk mounted for writing while another node ran {group}, so its cache lacks what was \
                 written then. Stop {group}, power off {node} without a shutdown and check the file system, or give a \
                 cloned disk a new UUID."
            ),
            stale_mount_advice(group, node),
        ),
        None => (
            "A second mount would destroy the data on its disk.".to_owned(),
            format!(
                "If that node could write to the disk while {group} ran on another one, power it off without a shutdown, \
                 and check the file system. Otherwise release the disk there, and {group} starts by itself. \
                 `woodward cluster why {group}` shows why it does not start there."
            ),
        ),
    };

    let headline = format!("{group} is down on all nodes, because {clause}");
    let text =
        Text { kind: ProblemKind::GroupBroken, severity: Critical, group, headline, cause, advice };
    with_route(text.until(EventKind::GroupActive, format!("{group} is up again")), None, NO_NODE)
}

/// Describes a group for a node without a lease, which cannot distinguish an outage from its own
/// isolation.
pub(super) fn unseen(group: &str, me: &str, was_killed: bool) -> Finding {
    let cause = if was_killed {
        format!("It was killed when {me} lost its lease, and {me} has seen no takeover since.")
    } else {
        format!("{me} has no lease, so it can neither run the group nor see another node run it.")
    };

    let text = Text {
        kind: ProblemKind::GroupBroken,
        severity: Critical,
        group,
        headline: format!("{group} is not known to run on any node"),
        cause,
        advice: "Repair etcd (etcdctl endpoint status) or the network to it. No node can start the group \
                 without etcd. To see whether it runs, use `woodward cluster status` on another node."
            .to_owned(),
    };
    text.until(EventKind::GroupActive, format!("{group} is up again"))
}

pub(super) fn store_away(me: &str, is_failsafe: bool, contact: &Contact) -> Finding {
    let (effect, more) = if is_failsafe {
        (
            "its groups keep running in failsafe mode",
            " Until then keep all nodes of these groups running, because a group stops if one does not answer.",
        )
    } else {
        ("it cannot run failover groups once its lease has expired", "")
    };

    let mut faults = contact.seats.iter().filter_map(|seat| seat.fault.as_deref());
    let (headline, cause, repair) = match faults.find(|fault| is_full(fault) || is_separate(fault))
    {
        Some(fault) if is_full(fault) => (
            format!("etcd is full and refuses the heartbeats of {me}"),
            format!("etcd has reached its quota, so {me} cannot write to it"),
            "Run `etcdctl compact REVISION`, `etcdctl defrag --cluster` and `etcdctl alarm disarm`.",
        ),
        Some(_) => (
            "the etcd members do not form one cluster".to_owned(),
            format!("The members are separate etcd clusters, so {me} uses none of them"),
            SEPARATE_ADVICE,
        ),
        None => (
            format!("{me} cannot reach etcd"),
            format!("{me} gets no response from etcd"),
            "Repair etcd (etcdctl endpoint status) or the network to it.",
        ),
    };

    let text = Text {
        kind: ProblemKind::StoreAway,
        severity: Warning,
        group: "",
        headline,
        cause: format!("{cause}, and {effect}."),
        advice: format!("{repair}{more}"),
    };
    text.until(EventKind::StoreBack, format!("{me} can reach etcd again"))
}

/// Describes why this node cannot join: its name is taken, or etcd has lost data.
pub(super) fn barred(me: &str, fact: &Fact) -> Finding {
    let (kind, headline, advice) = match fact {
        Fact::NameTaken => (
            ProblemKind::NameTaken,
            format!("two machines are called {me}"),
            "The first machine keeps the name. Give the second a unique name (the setting `node`, or its host \
             name), and restart woodward there.",
        ),
        _ => (
            ProblemKind::StoreOlder,
            format!("{me} found that etcd has lost data"),
            "If etcd was restored or moved on purpose, run `woodward cluster confirm --etcd` on one node. \
             Otherwise investigate etcd.",
        ),
    };

    let cause = messages::text(fact);
    let text =
        Text { kind, severity: Critical, group: "", headline, cause, advice: advice.to_owned() };
    text.until(EventKind::ClusterJoined, format!("{me} has joined the cluster"))
}

pub(super) fn unfenced(nodes: &BTreeMap<Name, String>) -> Finding {
    let names = nodes.keys().map(|node| &**node).collect::<Vec<_>>().join(", ");
    let causes: Vec<String> =
        nodes.iter().map(|(node, why)| format!("cannot fence {node}: {why}")).collect();
    let steps = nodes.keys().map(|node| {
        format!("Make sure that {node} is off, then run `woodward cluster confirm {node}`. ")
    });

    let text = Text {
        kind: ProblemKind::NodeFenced,
        severity: Critical,
        group: "",
        headline: format!("{names} cannot be fenced"),
        cause: causes.join("; "),
        advice: steps.collect::<String>()
            + "Groups that require fencing wait, and woodward keeps trying.",
    };
    text.until(EventKind::ProblemClosed, format!("the fencing of {names} is no longer pending"))
}

pub(super) fn stuck(group: &str, me: &str) -> Finding {
    let text = Text {
        kind: ProblemKind::GroupStuck,
        severity: Critical,
        group,
        headline: format!("{group} cannot be killed on {me}"),
        cause: "A process is stuck in the kernel, possibly on a failed disk or file server."
            .to_owned(),
        advice: format!(
            "If the group is needed, power off {me}, so that another node can take over."
        ),
    };
    text.until(EventKind::GroupActive, format!("{group} is up again"))
}

/// Describes an `after_stop` hook that has failed. It is critical if it keeps a failed group from
/// moving.
pub(super) fn failed_cleanup(group: &str, node: &str, failure: &str, is_down: bool) -> Finding {
    let text = Text {
        kind: ProblemKind::FailoverUnavailable,
        severity: if is_down { Critical } else { Warning },
        group,
        headline: format!("the cleanup of {group} has failed on {node}"),
        cause: format!(
            "{failure}. {node} may still hold the group's disk, so no failback is attempted."
        ),
        advice: format!(
            "Read `woodward logs {group}` on {node}, and remove the cause of the failure. If the group has not run on \
             another node since, clean up manually. Otherwise power off {node} if it still has a shared disk. Then run `woodward cluster forgive {group} {node}`, with which you \
             vouch that nothing is left there that another node must not use too."
        ),
    };
    text.until(
        EventKind::ProblemClosed,
        format!("the failed cleanup of {group} on {node} no longer counts"),
    )
}

pub(super) fn no_failsafe(group: &str, why: &str) -> Finding {
    let text = Text {
        kind: ProblemKind::FailsafeUnavailable,
        severity: Warning,
        group,
        headline: format!("{group} would stop if etcd failed"),
        cause: format!("Failsafe mode is unavailable: {why}."),
        advice:
            "Check that all its nodes run with the same failsafe key, and that no firewall blocks the UDP \
                 port of their `failsafe_address`."
                .to_owned(),
    };
    text.until(
        EventKind::ProblemClosed,
        format!("failsafe mode is no longer a problem for {group}"),
    )
}

/// Describes an obstacle to a failover, which affects these groups.
pub(super) fn no_failover(obstacle: &Obstacle, groups: &[&Name]) -> Finding {
    let clause = obstacle.clause();
    let verb = if obstacle.is_doubt() { "may not" } else { "would not" };
    let names = groups.iter().map(|group| &***group).collect::<Vec<_>>().join(", ");
    let (group, cause) = match groups {
        [] if obstacle.is_for_job() => {
            ("", "After a failover, the job would not do its work.".to_owned())
        }
        [] => ("", "Until this is fixed, the cluster tolerates fewer faults.".to_owned()),
        [group] => (&***group, format!("{group} {verb} survive the loss of its host.")),
        _ => ("", format!("{names} {verb} survive the loss of their hosts.")),
    };
    let (kind, end, recovery) = match obstacle {
        Obstacle::Dead(node) => {
            (ProblemKind::NodeDead, EventKind::NodeBack, format!("{node} is no longer missing"))
        }
        _ => (
            ProblemKind::FailoverUnavailable,
            EventKind::ProblemClosed,
            format!("Resolved: {clause}"),
        ),
    };

    let text =
        Text { kind, severity: Warning, group, headline: clause, cause, advice: obstacle.advice() };
    let mut finding = text.until(end, recovery);
    if let Some(advice) = &mut finding.advice {
        "woodward cluster status".clone_into(&mut advice.command);
    }
    finding
}

/// Describes the orders that this node remembers and a restored etcd lacks.
pub(in crate::cluster) fn lost_orders(me: &str, orders: &[String]) -> Finding {
    let text = Text {
        kind: ProblemKind::OrderLost,
        severity: Warning,
        group: "",
        headline: "the restore of etcd has undone commands of operators".to_owned(),
        cause: format!(
            "{me} knew these from before the restore, and etcd no longer has them: {}",
            orders.join("; ")
        ),
        advice: "Repeat the commands that are still needed.".to_owned(),
    };
    text.once()
}

/// Describes a stop during an outage of etcd, of which the node that took the group over knew
/// nothing.
pub(in crate::cluster) fn overridden_stop(group: &str, node: &str) -> Finding {
    let text = Text {
        kind: ProblemKind::OrderLost,
        severity: Warning,
        group,
        headline: format!("{group} was started on {node} although an operator had stopped it"),
        cause: format!(
            "{group} was stopped while etcd was unreachable, so {node} never heard of the stop"
        ),
        advice: format!("If it must not run, run `woodward cluster stop {group}`."),
    };
    text.once()
}

pub(super) fn how_to_update(command: &str) -> String {
    format!("Run `{command}` with the files and the `--var` options of the current release.")
}

pub(super) fn outdated_standbys(
    group: &str,
    standbys: &str,
    owner: &str,
    command: String,
) -> Finding {
    let cause = format!(
        "A failover would replace the release on {owner}, and the group does not fail back."
    );
    outdated(group, standbys, cause, command)
}

pub(super) fn outdated_owner(group: &str, owner: &str, newer: &str, command: String) -> Finding {
    outdated(
        group,
        owner,
        format!("The group runs there, and the release on {newer} is newer."),
        command,
    )
}

/// Describes an obstacle if it is a release that has failed.
pub(super) fn failed_release(obstacle: &Obstacle) -> Option<Finding> {
    let Obstacle::FailedRelease { node, other, group } = obstacle else { return None };
    let headline = format!("the release of {group} on {node} has failed");
    let cause = format!("It differs from the earlier release on {other}.");
    let advice =
        Advice { command: format!("woodward why {group} -H {node}"), text: obstacle.advice() };

    Some(different_releases(group, headline, cause, advice))
}

fn outdated(group: &str, nodes: &str, cause: String, command: String) -> Finding {
    let advice = Advice { text: how_to_update(&command), command };
    let verb = if nodes.contains(',') { "have" } else { "has" };

    different_releases(
        group,
        format!("{nodes} {verb} a different release of {group}"),
        cause,
        advice,
    )
}

fn different_releases(group: &str, headline: String, cause: String, advice: Advice) -> Finding {
    let text = Text {
        kind: ProblemKind::NodeOutdated,
        severity: Warning,
        group,
        headline,
        cause,
        advice: String::new(),
    };
    let finding =
        text.until(EventKind::ProblemClosed, format!("all nodes have the same release of {group}"));

    Finding { advice: Some(advice), ..finding }
}
