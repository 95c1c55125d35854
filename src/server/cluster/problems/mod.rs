//! Finds what is wrong in the cluster, as a pure function of this node's events and its latest
//! view.
//!
//! A failover group that is not known to run anywhere is a fault, unless operators have decided
//! that. The monitor measures how long each fault lasts, and `texts` has the wording.

mod release;
mod survival;
#[cfg(test)]
mod tests;
pub(super) mod texts;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use woodward_engine::Time;
use woodward_engine::cluster::failsafe::Status;
use woodward_engine::cluster::register::{Owner, Phase, Why};
use woodward_engine::cluster::{Absence, Epoch, Fact, Fenced, Group, HeartbeatStatus, Name, View};
use woodward_host::record::analysis::condition::{Condition, ProblemKind};
use woodward_runtime::recovery::applied::Source;

use super::messages;
use super::survival::{EtcdState, Evidence};
use crate::alert::monitor::finding::{Finding, Survey, key_of};
use crate::cluster::lookup::heartbeat_status;
pub(super) use release::ReleaseChange;

/// How long a fault must last, in milliseconds, if waiting does not help.
const CERTAIN: u64 = 3_000;
/// An etcd outage that is shorter than this, such as a leader election, is not a problem.
const ELECTION: u64 = 5_000;
/// The time for a node that has lost its lease to rejoin, or to learn of a takeover.
const REJOIN: u64 = 10_000;
/// The least time for the nodes of a failsafe group to hear from each other.
const CONTACT: u64 = 30_000;
/// The time for anything else to resolve itself, such as a takeover or a boot in which etcd starts
/// last.
const GENERAL: u64 = 60_000;
/// How long a node without etcd assumes that another node runs a group, or has announced its loss.
const ISOLATION: u64 = 300_000;

/// What this node knows about the problems of its cluster.
#[derive(Debug, Default)]
pub(super) struct ClusterProblems {
    me: Name,
    view: Option<Arc<View>>,
    failsafe: Arc<Vec<(Name, Status)>>,
    has_had_lease: bool,
    pub(super) sources: Vec<Source>,
    is_store_away: bool,
    /// When etcd stopped responding, on the clock of the view.
    away_since: Time,
    /// Whether the loss of the lease in this outage has been announced.
    is_loss_announced: bool,
    is_leaving: bool,
    etcd: EtcdState,
    /// Until when this node counts as isolated. It needs a moment to rejoin after its network is
    /// back.
    isolated_until: Time,
    /// What would keep the groups from surviving the loss of their hosts.
    survival: Survey,
    /// The groups that had another node in service when this node last had etcd.
    backed: BTreeSet<Name>,
    /// Why this node cannot join, if it needs an operator for that.
    barred: Option<Finding>,
    /// The nodes that could not be fenced, each with the reason.
    unfenced: BTreeMap<Name, String>,
    /// The groups whose killed processes have not exited.
    stuck: BTreeMap<Name, Epoch>,
    /// The groups without a node according to events. They count only for a caller that provides
    /// no view.
    broken: BTreeMap<Name, String>,
}

/// How a failover group is doing, as far as this node can tell.
enum GroupHealth {
    NoFault(Condition),
    Down(Box<Finding>),
}

fn down(finding: Finding, opens_after: u64) -> GroupHealth {
    GroupHealth::Down(Box::new(after(opens_after, finding)))
}

fn after(time: u64, finding: Finding) -> Finding {
    Finding { opens_after: Some(time), ..finding }
}

/// Returns whether a group has moved because something failed. A group that follows another one is
/// not announced separately.
fn is_failover(why: &Why) -> bool {
    match why {
        Why::Dead { .. }
        | Why::Rejoined
        | Why::GaveUp(_)
        | Why::Late
        | Why::NoLink(_)
        | Why::Rollback(_) => true,
        Why::First
        | Why::Moved(_)
        | Why::Drained(_)
        | Why::Left
        | Why::Failback
        | Why::Follows(_) => false,
        Why::Stopped(_) | Why::Broken(_) => false,
    }
}

fn is_alive(view: &View, node: &Name) -> bool {
    if *node == view.me {
        view.term.is_some()
    } else {
        matches!(heartbeat_status(view, node), HeartbeatStatus::Fresh { .. })
    }
}

fn owner_of<'a>(view: &'a View, group: &Name) -> Option<&'a Name> {
    view.register.owner(group)?.1.node.as_ref()
}

fn is_elsewhere(view: &View, group: &Name) -> bool {
    owner_of(view, group).is_some_and(|node| *node != view.me)
}

/// Returns whether an operator has drained a node or shut it down, or has never started it.
fn is_out_of_service(view: &View, node: &Name) -> bool {
    view.register.drained(node).is_some()
        || *node != view.me && heartbeat_status(view, node) == HeartbeatStatus::Absent
}

impl ClusterProblems {
    pub(super) fn new(me: Name) -> ClusterProblems {
        ClusterProblems { me, ..ClusterProblems::default() }
    }

    /// Reads an event. Returns it if it must be announced although it has no end.
    pub(super) fn read(&mut self, fact: &Fact) -> Option<Finding> {
        match fact {
            Fact::StoreAway { .. } => {
                self.is_store_away = true;
                self.away_since = self.now();
            }
            // After an outage that outlasted its lease, a node rejoins instead of reporting
            // `StoreBack`.
            Fact::StoreBack | Fact::Joined { .. } => {
                self.is_store_away = false;
                self.is_loss_announced = false;
                self.barred = None;
            }
            Fact::StoreOlder { .. } | Fact::NameTaken => {
                self.is_store_away = false;
                self.barred = Some(texts::barred(&self.me, fact));
            }
            Fact::Fenced { node, result: Err(why) } => {
                self.unfenced.insert(node.clone(), why.clone());
            }
            Fact::Fenced { node, .. } | Fact::NodeBack { node } => {
                self.unfenced.remove(node);
            }
            Fact::Stuck { group, epoch } => {
                self.stuck.insert(group.clone(), *epoch);
            }
            Fact::Down { group, .. } | Fact::Active { group, .. } => {
                self.stuck.remove(group);
            }
            Fact::Broken { group, why } => {
                self.broken.insert(group.clone(), why.clone());
            }
            Fact::TermOver { groups, .. } if !groups.is_empty() => {
                // An isolated node sends one alert, and the node that takes over sends the other.
                let is_outage_announced = self.is_store_away
                    && self.now().since(self.away_since).as_millis() > (2 * ELECTION).into();
                if is_outage_announced && groups.iter().all(|group| self.may_run_elsewhere(group)) {
                    return None;
                }

                self.is_loss_announced = true;
                return Some(texts::lease_lost(&self.me, fact));
            }
            Fact::Given { group, from, to: Some(to), why, .. } => {
                self.broken.remove(group);
                // Both the deciding node and the new owner log a move, and the new owner announces
                // it.
                let is_change = from.as_ref() != Some(to) || matches!(why, Why::GaveUp(_));
                if *to == self.me && is_change && is_failover(why) {
                    return Some(texts::failover(group, from.as_deref(), to, why));
                }
            }
            _ => {}
        }

        None
    }

    pub(super) fn set_view(&mut self, view: Arc<View>, failsafe: Arc<Vec<(Name, Status)>>) {
        self.has_had_lease |= view.term.is_some();
        self.unfenced.retain(|node, _| {
            view.fences.iter().any(|(of, state)| of == node && *state != Fenced::Off)
        });
        self.stuck.retain(|group, epoch| {
            view.register
                .state(group)
                .is_none_or(|state| state.epoch.0 <= epoch.0 || state.phase != Phase::Active)
        });

        self.view = Some(view);
        self.failsafe = failsafe;
    }

    /// Judges whether the groups in the latest view would survive the loss of their hosts.
    pub(super) fn assess(&mut self, etcd: EtcdState) {
        if etcd.contact.is_isolated {
            self.isolated_until = self.now() + Duration::from_millis(2 * REJOIN);
        }
        self.etcd = etcd;

        let Some(view) = &self.view else { return };
        let evidence = Evidence { view, etcd: &self.etcd };
        self.survival = survival::survey(evidence);

        if !self.etcd.is_cut_off {
            let is_in_service = |node: &Name| *node != view.me && evidence.absence(node).is_none();
            let backed = view.groups.iter().filter(|group| group.nodes.iter().any(is_in_service));
            self.backed = backed.map(|group| group.name.clone()).collect();
        }
    }

    fn now(&self) -> Time {
        self.view.as_ref().map(|view| view.now).unwrap_or_default()
    }

    fn is_isolated(&self) -> bool {
        self.now() < self.isolated_until
    }

    /// Returns whether the fault may be this node's own network, so that another node can run a
    /// group. If the hosts of etcd answer, they show that etcd fails for every node.
    fn may_run_elsewhere(&self, group: &Name) -> bool {
        self.is_isolated() && self.backed.contains(group)
    }

    /// Returns whether etcd fails for every node, so that the node which had a group announces its
    /// loss.
    fn is_announced_by_owner(&self, view: &View, group: &Name) -> bool {
        let is_standby =
            self.has_had_lease && self.backed.contains(group) && is_elsewhere(view, group);

        is_standby && self.is_cut_off() && self.etcd.contact.is_down
    }

    pub(super) fn leave(&mut self) {
        self.is_leaving = true;
    }

    /// Returns the faults, and the conditions that show whether an earlier fault is over.
    pub(super) fn survey(&self) -> Survey {
        let mut survey = self.survival.clone();
        let groups = self.view.iter().flat_map(|view| &view.groups);
        survey.groups = groups.map(|group| group.name.to_string()).collect();
        survey
            .faults
            .extend(self.stuck.keys().map(|group| after(CERTAIN, texts::stuck(group, &self.me))));

        if let Some(view) = &self.view {
            for group in &view.groups {
                self.survey_group(view, group, &mut survey);
            }
        } else {
            let broken =
                self.broken.iter().map(|(group, why)| texts::nowhere(group, None, why.clone()));
            survey.faults.extend(broken.map(|finding| after(CERTAIN, finding)));
        }
        self.survey_node(&mut survey);

        // A node that leaves gives up its groups and its lease on purpose, and learns nothing more.
        if self.is_leaving {
            survey.faults.retain(|finding| finding.kind == ProblemKind::GroupStuck);
            survey.is_cluster_unknown = true;
        }

        survey
    }

    fn is_cut_off(&self) -> bool {
        self.is_store_away
            || self.view.as_ref().is_some_and(|view| view.absence == Some(Absence::NoStore))
    }

    fn survey_node(&self, survey: &mut Survey) {
        // A pause is how operators take etcd down on purpose.
        if self.is_cut_off() && self.view.as_ref().is_none_or(|view| view.pause.is_none()) {
            let is_failsafe = self.failsafe.iter().any(|(_, status)| *status == Status::Active);
            let wait = if self.is_store_away || self.has_had_lease { ELECTION } else { GENERAL };
            let mut finding =
                after(wait, texts::store_away(&self.me, is_failsafe, &self.etcd.contact));
            if let Some(details) = &mut finding.cluster {
                let is_left_to_owners = |view: &View| {
                    let groups = || view.groups.iter().map(|group| &group.name);
                    groups().any(|group| self.is_announced_by_owner(view, group))
                        && groups().all(|group| owner_of(view, group) != Some(&self.me))
                };
                details.is_delegated = self.is_loss_announced && self.is_isolated()
                    || self.view.as_deref().is_some_and(is_left_to_owners);
            }
            survey.faults.push(finding);
        }
        if let Some(finding) = &self.barred {
            survey.faults.push(after(CERTAIN, finding.clone()));
        }

        // A new daemon has to fail at fencing again before it knows, and meanwhile a group stays
        // down.
        let is_any_down =
            survey.faults.iter().any(|finding| finding.kind == ProblemKind::GroupBroken);
        if !self.unfenced.is_empty() {
            survey.faults.push(after(CERTAIN, texts::unfenced(&self.unfenced)));
        }

        let is_member =
            !self.is_cut_off() && self.view.as_ref().is_none_or(|view| view.term.is_some());
        for kind in [
            ProblemKind::StoreAway,
            ProblemKind::StoreOlder,
            ProblemKind::NameTaken,
            ProblemKind::NodeFenced,
        ] {
            let is_over = is_member && !(kind == ProblemKind::NodeFenced && is_any_down);
            let condition = if is_over { Condition::Healthy } else { Condition::Unknown };
            survey.conditions.insert(key_of(&kind, ""), condition);
        }
    }

    fn survey_group(&self, view: &View, group: &Group, survey: &mut Survey) {
        let name = &group.name;
        if is_elsewhere(view, name) {
            survey.elsewhere.push(name.to_string());
        }

        let condition = match self.standing(view, group) {
            GroupHealth::NoFault(condition) => condition,
            GroupHealth::Down(finding) => {
                survey.faults.push(*finding);
                Condition::Unknown
            }
        };
        for kind in
            [ProblemKind::GroupBroken, ProblemKind::GroupStuck, ProblemKind::FailsafeUnavailable]
        {
            survey.conditions.insert(key_of(&kind, name), condition);
        }

        self.survey_cleanups(view, group, condition, survey);
        release::survey(
            view,
            group,
            self.sources.iter().find(|source| source.id == **name),
            survey,
        );

        let is_here = owner_of(view, name) == Some(&self.me);
        if is_here && let Some(Status::Unavailable(why)) = self.failsafe_status(name) {
            let mut standbys = group.nodes.iter().filter(|node| **node != self.me);
            if view.term.is_none()
                || standbys.any(|node| is_out_of_service(view, node) && !is_alive(view, node))
            {
                survey
                    .conditions
                    .insert(key_of(&ProblemKind::FailsafeUnavailable, name), Condition::Unknown);
            } else {
                let wait = view.register.wait_for(&self.me).unwrap_or_default().as_millis() as u64;
                survey.faults.push(after(CONTACT.max(2 * wait), texts::no_failsafe(name, why)));
            }
        }
    }

    fn survey_cleanups(
        &self,
        view: &View,
        group: &Group,
        condition: Condition,
        survey: &mut Survey,
    ) {
        let subject = |node: &Name| format!("cleanup {node} {}", group.name);
        let without_failure =
            if view.term.is_some() { Condition::Healthy } else { Condition::Unknown };
        for node in &group.nodes {
            survey
                .conditions
                .insert(key_of(&ProblemKind::FailoverUnavailable, &subject(node)), without_failure);
        }

        for (node, failure) in view.register.failed_cleanups(&group.name) {
            let is_retried = view.register.owner(&group.name).is_some_and(|(_, owner)| {
                owner.node.as_ref() == Some(&node)
                    && matches!(owner.why, Why::GaveUp(_) | Why::Late)
            });
            let is_down = is_retried && condition == Condition::Starting;

            let mut finding =
                after(CERTAIN, texts::failed_cleanup(&group.name, &node, failure, is_down));
            if let Some(details) = &mut finding.cluster {
                details.subject = subject(&node);
                details.is_delegated = node != self.me && is_alive(view, &node);
            }
            survey.faults.push(finding);
        }
    }

    fn failsafe_status(&self, group: &Name) -> Option<&Status> {
        self.failsafe.iter().find(|(name, _)| name == group).map(|(_, status)| status)
    }

    fn standing(&self, view: &View, group: &Group) -> GroupHealth {
        let name = &group.name;
        let assignment = view.register.owner(name);
        let owner = assignment.map(|(_, owner)| owner);
        let node = owner.and_then(|owner| owner.node.as_ref());
        let is_here = node == Some(&self.me);

        let is_stopped =
            node.is_none() && owner.is_some_and(|owner| matches!(owner.why, Why::Stopped(_)));
        let is_retained = node.is_some()
            && view.register.state(name).is_some_and(|state| {
                state.phase == Phase::Stopped
                    && assignment.is_some_and(|(epoch, _)| epoch == state.epoch)
            });
        if is_stopped
            || is_retained
            || view.register.wish(name).is_some_and(|request| request.is_stop())
        {
            return GroupHealth::NoFault(Condition::Stopped);
        }
        if self.failsafe_status(name) == Some(&Status::Active) {
            return GroupHealth::NoFault(Condition::Healthy);
        }

        if view.term.is_none() && (is_here || self.is_cut_off() || self.barred.is_some()) {
            if owner.is_some()
                && node.is_none()
                && let decided @ GroupHealth::NoFault(_) = standing_without_node(view, group, owner)
            {
                return decided;
            }

            // The view gives an owner whose failsafe messages arrive the time of the view itself.
            let is_in_contact = node.is_some_and(|node| {
                heartbeat_status(view, node) == HeartbeatStatus::Fresh { at: view.now }
            });
            let hears_owner =
                !is_here && (is_in_contact || self.failsafe_status(name) == Some(&Status::Ready));
            if hears_owner || self.barred.is_some() {
                return GroupHealth::NoFault(Condition::Unknown);
            }
            let was_killed = is_here && self.has_had_lease;
            let wait = if self.may_run_elsewhere(name) || self.is_announced_by_owner(view, name) {
                ISOLATION
            } else if was_killed && self.is_cut_off() {
                if self.etcd.contact.is_down { CERTAIN } else { REJOIN }
            } else {
                // A node that has etcd has given its lease up, and the takeover takes `wait` and
                // the fencing.
                GENERAL
            };
            return down(texts::unseen(name, &self.me, was_killed), wait);
        }

        // A daemon that was started during a pause has a lease, but has never read the cluster
        // state.
        if owner.is_none() && self.is_cut_off() {
            return GroupHealth::NoFault(Condition::Unknown);
        }

        let reporter = node.or(owner.map(|owner| &owner.by)).filter(|it| is_alive(view, it));
        if (node.is_none() || reporter.is_some())
            && group.nodes.iter().any(|node| !is_out_of_service(view, node))
            && let Some(clause) = view.disk_wait(group)
        {
            let mut finding = texts::waits_for_disk(name, &clause, view.stale_holder(group));
            if let Some(details) = &mut finding.cluster {
                details.is_delegated =
                    reporter.is_some_and(|it| *it != self.me && group.nodes.contains(it));
            }
            return down(finding, REJOIN);
        }

        let Some(node) = node else { return standing_without_node(view, group, owner) };
        if is_alive(view, node) {
            let state = view
                .register
                .state(name)
                .filter(|state| assignment.is_some_and(|(epoch, _)| epoch == state.epoch));
            // The rules for rows report a start that hangs, on the node of the group.
            let is_up = state.is_some_and(|state| state.phase == Phase::Active);
            GroupHealth::NoFault(if is_up { Condition::Healthy } else { Condition::Starting })
        } else if self.is_cut_off() || view.pause.is_some() {
            GroupHealth::NoFault(Condition::Unknown)
        } else if view.unconfirmed_owner(group).is_some() {
            let mut finding = texts::needs_operator(name, node);
            if let Some(details) = &mut finding.cluster {
                // The node that has declared the owner dead announces it.
                let witness = view.register.member(node).and_then(|it| it.fenced.as_ref());
                details.is_delegated = witness.is_some_and(|it| {
                    *it != self.me && group.nodes.contains(it) && is_alive(view, it)
                });
            }
            down(finding, CERTAIN)
        } else {
            let cause = format!(
                "Its node {node} sends no heartbeats, and no other node has taken it over."
            );
            down(texts::nowhere(name, Some(node), cause), GENERAL)
        }
    }
}

fn standing_without_node(view: &View, group: &Group, owner: Option<&Owner>) -> GroupHealth {
    let name = &group.name;
    let has_failed = |node: &Name| {
        let is_dead = *node != view.me
            && matches!(
                heartbeat_status(view, node),
                HeartbeatStatus::Silent { .. } | HeartbeatStatus::Fenced
            );
        view.register.avoid(name, node).is_some()
            || is_dead && view.register.drained(node).is_none()
    };
    let has_failure = group.nodes.iter().any(has_failed);

    let is_decided = view.register.maintenance().is_some()
        || group.nodes.iter().all(|node| is_out_of_service(view, node));
    if is_decided && !has_failure {
        return GroupHealth::NoFault(Condition::Stopped);
    }

    let cause = match owner {
        Some(owner) => messages::why(&owner.why),
        None => "It has not been placed.".to_owned(),
    };
    let mut finding = texts::nowhere(name, owner.and_then(|owner| owner.from.as_deref()), cause);
    if let Some(details) = &mut finding.cluster
        && let Some(owner) = owner
    {
        details.is_delegated =
            owner.by != view.me && is_alive(view, &owner.by) && group.nodes.contains(&owner.by);
    }

    let has_candidate = group.nodes.iter().any(|node| view.why_not(name, node).is_empty());
    let is_certain = has_failure && !has_candidate && view.term.is_some();
    down(finding, if is_certain { CERTAIN } else { GENERAL })
}
