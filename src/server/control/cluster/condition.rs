//! The condition of failover groups: where a group is placed, combined with the verdict that its
//! owner has published.

use std::collections::HashMap;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use woodward_engine::cluster::failsafe::Status;
use woodward_engine::cluster::{Name, Register};
use woodward_host::record::analysis::condition::Condition::{
    Degraded, Failed, Healthy, Starting, Stopped, Unknown,
};
use woodward_host::record::analysis::condition::RowCondition;

use super::status::{ClusterStatus, Part, Seen};
use crate::cluster::starts::Start;
use crate::cluster::survival::{Assessment, Survival};

/// The response of `/v1/cluster`. It adds the verdicts to the [`ClusterStatus`], which Pacemaker
/// can supply too.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(try_from = "Value", into = "Value")]
pub struct ClusterReport {
    pub status: ClusterStatus,
    verdicts: HashMap<String, RowCondition>,
    failsafe: HashMap<String, Failsafe>,
    survival: HashMap<String, Survival>,
    starts: HashMap<String, Start>,
    /// Whether the reporting node has lost etcd, even if it still has a lease.
    pub is_cut_off: bool,
}

/// The state of failsafe mode for one group.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub enum Failsafe {
    Ready,
    Active,
    Unavailable { reason: String },
}

impl ClusterReport {
    /// Computes the verdict of each group. `published` returns the verdict of a group's owner.
    /// Owners publish none for a healthy group.
    pub(crate) fn assess(
        cluster_status: ClusterStatus,
        published: impl Fn(&str) -> Option<RowCondition>,
    ) -> ClusterReport {
        let verdict = |part: &Part| {
            (part.group.clone(), assess(&cluster_status, part, published(&part.group)))
        };
        ClusterReport {
            verdicts: cluster_status.groups.iter().map(verdict).collect(),
            failsafe: HashMap::new(),
            survival: HashMap::new(),
            starts: HashMap::new(),
            is_cut_off: false,
            status: cluster_status,
        }
    }

    /// Adds whether the groups would survive the loss of their hosts.
    pub(crate) fn with_survival(mut self, assessments: &[Assessment]) -> ClusterReport {
        self.survival =
            assessments.iter().map(|one| (one.group.to_string(), one.survival())).collect();
        self
    }

    /// Returns whether a group would survive the loss of its host, with that host. Only a node that
    /// has the tree of a running group knows that.
    pub fn survival<'r>(&'r self, part: &'r Part) -> Option<(&'r Survival, &'r str)> {
        self.survival.get(&part.group).zip(part.node.as_deref())
    }

    /// Adds the verdict on the start of each group, which its owner has `published`.
    pub(crate) fn with_starts(
        mut self,
        published: impl Fn(&str) -> Option<Start>,
    ) -> ClusterReport {
        let start = |part: &Part| published(&part.group).filter(|start| start.epoch == part.epoch);
        self.starts = self
            .status
            .groups
            .iter()
            .filter_map(|part| Some((part.group.clone(), start(part)?)))
            .collect();
        self
    }

    pub fn start(&self, part: &Part) -> Option<&Start> {
        self.starts.get(&part.group)
    }

    /// Returns whether the reporting node has a lease that etcd is renewing.
    pub fn has_etcd(&self) -> bool {
        self.status.term.is_some() && !self.is_cut_off
    }

    /// Adds the state of failsafe mode.
    pub(crate) fn with_failsafe(mut self, statuses: &[(Name, Status)]) -> ClusterReport {
        for (group, status) in statuses {
            let Some(part) = self.status.groups.iter().find(|part| part.group == **group) else {
                continue;
            };
            let state = match status {
                Status::Active => Failsafe::Active,
                Status::Unavailable(reason) => Failsafe::Unavailable { reason: reason.clone() },
                _ => Failsafe::Ready,
            };
            self.failsafe.insert(part.group.clone(), state);
            if let Some(node) = &part.node
                && *status == Status::Active
                && self.status.is_up(part)
            {
                self.verdicts.insert(part.group.clone(), in_failsafe_mode(node));
            }
        }
        self
    }

    /// Marks the report of a node without etcd, and removes what that node would blame on the
    /// others.
    pub(crate) fn without_etcd(mut self) -> ClusterReport {
        self.is_cut_off = true;
        let me = self.status.node.clone();

        for part in &mut self.status.groups {
            let is_failsafe = matches!(self.failsafe.get(&part.group), Some(Failsafe::Active));
            // A short delay of etcd must not make a command believe that the group has nowhere to
            // go.
            let blamed =
                part.candidates.iter_mut().filter(|one| is_failsafe || !one.why_not.is_empty());
            for candidate in blamed.filter(|one| part.node.as_ref() != Some(&one.node)) {
                candidate.why_not = vec![if candidate.node == me {
                    "cannot reach etcd".to_owned()
                } else if is_failsafe {
                    "is alive, and has promised not to take the group over".to_owned()
                } else {
                    format!("unknown, because {me} cannot reach etcd")
                }];
            }

            if let Some(verdict) =
                self.verdicts.get_mut(&part.group).filter(|it| it.condition == Unknown)
                && let Some(node) = &part.node
            {
                verdict.reason =
                    format!("It was last seen on {node}, and {me} cannot reach etcd.").into();
            }
        }
        self
    }

    /// Returns the groups that run in failsafe mode, and stop if the reporting node does.
    pub fn groups_at_risk(&self) -> impl Iterator<Item = &Part> {
        self.status.groups.iter().filter(|part| {
            matches!(self.failsafe(part), Some(Failsafe::Active))
                && part.node.is_some()
                && !is_retained(part)
        })
    }

    pub fn failsafe(&self, part: &Part) -> Option<&Failsafe> {
        self.failsafe.get(&part.group)
    }

    pub fn verdict(&self, part: &Part) -> RowCondition {
        self.verdicts.get(&part.group).cloned().unwrap_or_else(RowCondition::unknown)
    }
}

impl From<ClusterStatus> for ClusterReport {
    fn from(cluster_status: ClusterStatus) -> ClusterReport {
        ClusterReport::assess(cluster_status, |_| None)
    }
}

impl From<ClusterReport> for Value {
    fn from(report: ClusterReport) -> Value {
        let mut whole = json!(report.status);
        if report.is_cut_off {
            whole["cut_off"] = true.into();
        }
        for (at, part) in report.status.groups.iter().enumerate() {
            if let (Value::Object(group), Value::Object(verdict)) =
                (&mut whole["groups"][at], json!(report.verdict(part)))
            {
                group.extend(verdict);
                if let Some(start) = report.start(part) {
                    group.insert("start".to_owned(), json!(start));
                }
                if let Some(state) = report.failsafe(part) {
                    group.insert("failsafe".to_owned(), json!(state));
                }
                if let Some((survival, _)) = report.survival(part) {
                    group.insert("survival".to_owned(), json!(survival));
                }
            }
        }
        whole
    }
}

impl TryFrom<Value> for ClusterReport {
    type Error = serde_json::Error;

    fn try_from(whole: Value) -> Result<ClusterReport, serde_json::Error> {
        let mut report = ClusterReport::from(ClusterStatus::deserialize(&whole)?);
        report.is_cut_off = whole["cut_off"] == true;
        for (at, part) in report.status.groups.iter().enumerate() {
            if let Ok(verdict) = RowCondition::deserialize(&whole["groups"][at]) {
                report.verdicts.insert(part.group.clone(), verdict);
            }
            if let Ok(survival) = Survival::deserialize(&whole["groups"][at]["survival"]) {
                report.survival.insert(part.group.clone(), survival);
            }
            if let Ok(start) = Start::deserialize(&whole["groups"][at]["start"]) {
                report.starts.insert(part.group.clone(), start);
            }
            if let Ok(state) = Failsafe::deserialize(&whole["groups"][at]["failsafe"]) {
                report.failsafe.insert(part.group.clone(), state);
            }
        }
        Ok(report)
    }
}

pub(super) fn failed_cleanup(register: &Register, group: &str) -> Option<RowCondition> {
    let (node, failure) = register.failed_cleanups(&Name::from(group)).into_iter().next()?;
    Some(RowCondition::new(Degraded, format!("Its cleanup has failed on {node}: {failure}.")))
}

pub(super) fn in_failsafe_mode(node: &str) -> RowCondition {
    RowCondition::new(
        Degraded,
        format!("It is running in failsafe mode, because {node} cannot reach etcd."),
    )
}

/// Returns whether an operator has stopped a group, and its node keeps it until etcd responds.
pub fn is_retained(part: &Part) -> bool {
    part.node.is_some() && part.phase.as_deref() == Some("stopped")
}

/// Returns whether the tree of a group was removed from all nodes, so that only the cluster state
/// remembers it.
pub fn is_retired(cluster_status: &ClusterStatus, part: &Part) -> bool {
    cluster_status.engine.is_none()
        && part.node.is_none()
        && part.candidates.is_empty()
        && !cluster_status.nodes.iter().any(|node| node.trees.contains(&part.group))
}

/// Returns whether a group is down and stays down until an operator starts it.
pub fn is_stopped(part: &Part) -> bool {
    part.node.is_none() && part.phase.as_deref() == Some("stopped")
}

/// Returns why no node other than its owner can run a group, or `None` if one can.
pub fn why_nowhere_to_go(cluster_status: &ClusterStatus, part: &Part) -> Option<String> {
    let is_other = |node: &str| part.node.as_deref() != Some(node);
    // A node without the group's tree does not know its candidates, only which nodes have the tree.
    if part.candidates.is_empty() {
        let mut able = cluster_status
            .nodes
            .iter()
            .filter(|node| node.state == Seen::Alive && node.drained.is_none());
        let exists = able.any(|node| is_other(&node.name) && node.trees.contains(&part.group));
        return (!exists).then(|| "no other node that has its tree is available".to_owned());
    }
    let others = part.candidates.iter().filter(|one| is_other(&one.node));
    let reasons = others.map(|one| Some(format!("{}: {}", one.node, one.why_not.first()?)));
    let reasons = reasons.collect::<Option<Vec<String>>>()?;
    Some(if reasons.is_empty() {
        "`nodes` lists no other node".to_owned()
    } else {
        reasons.join("; ")
    })
}

/// Returns the verdict of a group that has no node.
fn assess_unplaced(cluster_status: &ClusterStatus, part: &Part) -> RowCondition {
    if is_retired(cluster_status, part) {
        RowCondition::new(Stopped, "No node has its tree.")
    } else if is_stopped(part) {
        RowCondition::new(Stopped, format!("It was {}.", part.why))
    } else if cluster_status.is_unread() {
        RowCondition::new(Unknown, "etcd has not responded yet.")
    } else if cluster_status.engine.is_none() && part.by.is_none() {
        RowCondition::new(Starting, "It has not been placed yet.")
    } else {
        RowCondition::new(Failed, format!("It is not running on any node: {}.", part.why))
    }
}

fn assess(
    cluster_status: &ClusterStatus,
    part: &Part,
    published: Option<RowCondition>,
) -> RowCondition {
    let Some(name) = &part.node else { return assess_unplaced(cluster_status, part) };

    if let Some(waits) = &part.waits {
        return RowCondition::new(Failed, format!("It {waits}."));
    }
    let is_cut_off = *name == cluster_status.node && cluster_status.term.is_none();
    if is_cut_off || cluster_status.node(name).is_none_or(|node| node.state != Seen::Alive) {
        let state = if cluster_status.engine.is_some() {
            "is offline or has no quorum"
        } else {
            "sends no heartbeats"
        };
        return RowCondition::new(Unknown, format!("Its node {name} {state}."));
    }

    match part.phase.as_deref() {
        Some("active") => published
            .unwrap_or_else(|| RowCondition::new(Healthy, format!("It is running on {name}."))),
        Some("stopping") => RowCondition::new(Stopped, format!("It is being stopped on {name}.")),
        Some("stopped") => RowCondition::new(Stopped, format!("It is stopped on {name}.")),
        _ => RowCondition::new(Starting, format!("It is starting on {name}.")),
    }
}
