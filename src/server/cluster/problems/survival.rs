//! Turns the verdicts on failovers into problems.
//!
//! There is one problem for each cause, however many groups it affects, and one node announces it.
//! A decision of an operator becomes a problem only when it seems to have been forgotten.

use std::collections::BTreeMap;

use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Key, Name, Published, Value};
use woodward_host::record::analysis::condition::{Condition, ProblemKind};

use super::{CERTAIN, GENERAL, after, texts};
use crate::alert::monitor::finding::{Survey, key_of};
use crate::cluster::lookup::node_of;
use crate::cluster::survival::obstacle::Obstacle;
use crate::cluster::survival::{Evidence, lack_of};

/// The time for a daemon to come back, or for a deploy to copy its last files.
const BRIEF: u64 = 15_000;
/// The time for a reboot, or for an upgrade to reach all nodes.
const REBOOT: u64 = 15 * 60_000;
/// The time after which planned work seems to have been forgotten.
const FORGOTTEN: u64 = 24 * 3_600_000;

/// The subjects of the problems that are visible without a standby.
const MEMBERS: &str = "etcd members";
const SEPARATE: &str = "separate etcds";
const QUOTA: &str = "etcd quota";
const CERTIFICATE: &str = "certificate";

/// Returns what identifies the problem of an obstacle, and how long it must last. Returns `None` if
/// the obstacle is permanent by design, or has a problem of another kind.
fn classify(obstacle: &Obstacle) -> Option<(String, u64)> {
    let of = |cause: &str, subject: &str, time| Some((format!("{cause} {subject}"), time));
    match obstacle {
        Obstacle::Alone | Obstacle::NeedsOperator | Obstacle::CutOff(_) => None,
        Obstacle::OtherRelease { .. } | Obstacle::Deploying(_) | Obstacle::FailedRelease { .. } => {
            None
        }
        Obstacle::NoQuorum { cause: Some(cause), .. } => classify(cause),

        Obstacle::Suspended { .. } => of("suspended", "", FORGOTTEN),
        Obstacle::Drained(node) => of("drained", node, FORGOTTEN),
        Obstacle::Left(node) => of("left", node, REBOOT),
        Obstacle::OlderWoodward(node) => of("older", node, REBOOT),

        Obstacle::Dead(node) => of("dead", node, BRIEF),
        Obstacle::Lacks { node, group, .. }
        | Obstacle::NoData { node, group, .. }
        | Obstacle::DiskMounted { node, group, .. } => {
            of("lacks", &format!("{node} {group}"), BRIEF)
        }
        Obstacle::JobLacks { node, group, .. } => of("job", &format!("{node} {group}"), BRIEF),
        Obstacle::NoLink { node, .. } => of("link", node, BRIEF),
        Obstacle::CannotFence { victim, .. } => of("fence", victim, BRIEF),
        Obstacle::Ineligible { node, group, .. } => {
            of("ineligible", &format!("{node} {group}"), GENERAL)
        }
        Obstacle::NoMemberLeft(node) => of("members", node, GENERAL),
        Obstacle::Overdue(node) | Obstacle::Unchecked(node) => of("unknown", node, REBOOT),

        Obstacle::NoQuorum { down, .. } if down.is_empty() => of("etcd", "layout", GENERAL),
        Obstacle::NoQuorum { .. } | Obstacle::MembersDown(_) => Some((MEMBERS.to_owned(), GENERAL)),
        Obstacle::Separate(_) => Some((SEPARATE.to_owned(), GENERAL)),
        Obstacle::NearlyFull(_) => Some((QUOTA.to_owned(), CERTAIN)),
        Obstacle::Certificate { .. } => Some((CERTIFICATE.to_owned(), CERTAIN)),
    }
}

/// Returns the faults, and the conditions that show whether an earlier fault is over.
pub(super) fn survey(evidence: Evidence<'_>) -> Survey {
    let view = evidence.view;
    let assessments = evidence.assess();
    let mut nodes: Vec<&Name> = Vec::new();
    for node in view.groups.iter().flat_map(|group| &group.nodes) {
        if !nodes.contains(&node) {
            nodes.push(node);
        }
    }

    let of_groups = assessments
        .iter()
        .flat_map(|one| one.obstacles.iter().map(|it| (it.clone(), Some(&one.group))));
    let is_observing = !evidence.etcd.is_cut_off && view.register.maintenance().is_none();
    let others = if is_observing { faults_without_a_group(evidence, &nodes) } else { Vec::new() };

    let mut causes: BTreeMap<String, (Obstacle, u64, Vec<&Name>)> = BTreeMap::new();
    for (obstacle, group) in of_groups.chain(others.into_iter().map(|obstacle| (obstacle, None))) {
        let Some((subject, time)) = classify(&obstacle) else { continue };
        let obstacle = match obstacle {
            Obstacle::NoQuorum { cause: Some(cause), .. } => *cause,
            other => other,
        };
        let (.., groups) = causes.entry(subject).or_insert((obstacle, time, Vec::new()));
        if let Some(group) = group
            && !groups.contains(&group)
        {
            groups.push(group);
        }
    }

    let mut survey = Survey::default();
    for (subject, (obstacle, time, groups)) in causes {
        // A host without a node cannot announce its reboot.
        let time =
            if subject == MEMBERS && evidence.are_only_other_hosts_down() { REBOOT } else { time };
        let mut finding = after(time, texts::no_failover(&obstacle, &groups));
        if let Some(details) = &mut finding.cluster {
            details.subject = subject;
            details.is_delegated = is_announced_elsewhere(evidence, &obstacle, &groups);
        }
        survey.faults.push(finding);
    }

    // A missing standby or an unfinished check hides other obstacles, so their problems must not
    // end then.
    let is_hidden = assessments.iter().any(|one| one.is_incomplete());
    let known = |is_known: bool| {
        if is_observing && is_known { Condition::Healthy } else { Condition::Unknown }
    };
    survey.conditions.insert(key_of(&ProblemKind::FailoverUnavailable, ""), known(!is_hidden));
    for subject in [MEMBERS, SEPARATE, QUOTA, CERTIFICATE] {
        let condition = known(evidence.etcd.inventory.is_some());
        survey.conditions.insert(key_of(&ProblemKind::FailoverUnavailable, subject), condition);
    }
    // What a standby lacks is not resolved by a takeover, after which it is no longer the standby.
    for group in &view.groups {
        let alive = group.nodes.iter().filter(|node| evidence.is_alive(node));
        for (subject, _) in
            alive.filter_map(|node| classify(&lack_of(&view.register, &group.name, node)?))
        {
            survey
                .conditions
                .insert(key_of(&ProblemKind::FailoverUnavailable, &subject), Condition::Unknown);
        }
    }
    survey.conditions.insert(key_of(&ProblemKind::NodeDead, ""), known(true));
    for node in nodes {
        let subject = classify(&Obstacle::Dead(node.clone())).unwrap_or_default().0;
        survey
            .conditions
            .insert(key_of(&ProblemKind::NodeDead, &subject), known(evidence.is_alive(node)));
    }

    survey
}

/// Returns the faults that matter even if every group would still survive, or is stopped.
fn faults_without_a_group(evidence: Evidence<'_>, nodes: &[&Name]) -> Vec<Obstacle> {
    let view = evidence.view;
    // A group that stays with a dead node has a critical problem, which names the node.
    let has_group =
        |node: &Name| view.groups.iter().any(|it| node_of(view, &it.name) == Some(node));
    let absences =
        nodes.iter().filter(|node| !has_group(node)).filter_map(|node| evidence.absence(node));
    let mut found: Vec<Obstacle> =
        absences.filter(|absence| matches!(absence, Obstacle::Dead(_))).collect();

    let down = evidence.members_down().into_iter().filter(|(_, absence)| absence.is_none());
    let down: Vec<String> = down.map(|(member, _)| member).collect();
    if !down.is_empty() {
        found.push(Obstacle::MembersDown(down));
    }

    for group in &view.groups {
        let Some(owner) = node_of(view, &group.name) else { continue };
        let standbys = group.nodes.iter().filter(|node| *node != owner && evidence.is_alive(node));
        let lacks = standbys.filter_map(|node| lack_of(&view.register, &group.name, node));
        found.extend(lacks.filter(Obstacle::is_for_job));
    }

    found.extend(evidence.etcd_risks());
    found.extend(
        nodes
            .iter()
            .filter(|node| evidence.is_alive(node))
            .find_map(|it| evidence.certificate_risk(it)),
    );
    found
}

/// Returns whether another node, or another alert, tells the operators about an obstacle.
fn is_announced_elsewhere(evidence: Evidence<'_>, obstacle: &Obstacle, affected: &[&Name]) -> bool {
    let register = &evidence.view.register;
    let groups: Vec<&Name> = match obstacle {
        Obstacle::Ineligible { has_given_up: true, .. } => return true,
        Obstacle::Dead(node) if has_caused_a_failover(evidence, node) => return true,
        Obstacle::Dead(node) => {
            register.member(node).iter().flat_map(|member| &member.groups).collect()
        }
        Obstacle::JobLacks { group, .. } => vec![group],
        _ if affected.is_empty() => evidence.view.groups.iter().map(|group| &group.name).collect(),
        _ => affected.to_vec(),
    };

    let is_witness = |node: &&Name| {
        let has_group =
            register.member(node).is_some_and(|it| it.groups.iter().any(|it| groups.contains(&it)));
        has_group && evidence.is_alive(node) && Published::of(register, node).exists()
    };
    let is_owner = |node: &Name| {
        groups.iter().any(|group| {
            register.owner(group).is_some_and(|(_, it)| it.node.as_ref() == Some(node))
        })
    };
    let witnesses = evidence.view.seen.iter().map(|(node, _)| node).filter(is_witness);

    witnesses
        .min_by_key(|node| (!is_owner(node), *node))
        .is_some_and(|first| *first != evidence.view.me)
}

/// Returns whether a group has lost `node` in its present death. The alert about that group names
/// the node.
fn has_caused_a_failover(evidence: Evidence<'_>, node: &Name) -> bool {
    let register = &evidence.view.register;
    let died = register.revision_of(&Key::Epoch(node.clone()));

    register.entries.values().any(|(revision, value)| match value {
        Value::Owner(owner) if *revision >= died && owner.from.as_ref() == Some(node) => {
            matches!(owner.why, Why::Dead { .. } | Why::Broken(_))
        }
        _ => false,
    })
}
