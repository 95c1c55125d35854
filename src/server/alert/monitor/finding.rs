//! The input of the tracker: what is wrong at one moment, on this host and in its cluster.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Deref;

use serde::{Deserialize, Serialize};
use woodward_host::record::analysis::condition::{Condition, ProblemKind, RowFault};
use woodward_host::record::analysis::problems::{OpenProblem, summary};
use woodward_host::record::format::is_within;
use woodward_host::record::state::{Cause, RootCause};

/// A fault, with what the rules for rows cannot know about it.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Finding {
    #[serde(flatten)]
    pub fault: RowFault,
    /// The headline, if the kind does not determine it.
    pub headline: Option<String>,
    /// What an operator should do, if the usual advice for the kind does not apply.
    pub advice: Option<Advice>,
    pub cluster: Option<ClusterDetails>,
    /// How many milliseconds the fault must last to open a problem, if its severity does not
    /// determine that.
    #[serde(skip)]
    pub opens_after: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Advice {
    pub command: String,
    pub text: String,
}

/// The details of a fault of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct ClusterDetails {
    /// The previous and the next node of a failover group.
    pub(crate) route: Option<[String; 2]>,
    /// The headline and the kind of event for the end of the problem.
    pub(crate) recovery: String,
    pub(crate) recovery_kind: String,
    /// Whether another node announces the problem, so that operators get one message.
    pub(crate) is_delegated: bool,
    /// What identifies the problem within its kind, if its group does not.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub(crate) subject: String,
}

impl From<RowFault> for Finding {
    fn from(fault: RowFault) -> Finding {
        Finding { fault, headline: None, advice: None, cluster: None, opens_after: None }
    }
}

impl Deref for Finding {
    type Target = RowFault;

    fn deref(&self) -> &RowFault {
        &self.fault
    }
}

impl Finding {
    /// Returns what identifies the problem: the path of a row, and otherwise a name that no path
    /// can have.
    pub(super) fn key(&self) -> String {
        if let Some(subject) = self.subject() {
            return key_of(&self.kind, subject);
        }

        // Lost work is news whatever becomes of the service, and whatever else is wrong with it.
        if self.path.is_empty() || self.cluster.is_some() || self.kind == ProblemKind::BusyExpired {
            key_of(&self.kind, &self.path)
        } else {
            self.path.clone()
        }
    }

    fn subject(&self) -> Option<&str> {
        self.cluster
            .as_ref()
            .map(|details| details.subject.as_str())
            .filter(|subject| !subject.is_empty())
    }

    pub(crate) fn summary(&self) -> String {
        self.headline.clone().unwrap_or_else(|| summary(&self.fault))
    }

    /// Returns the entry for the list of problems. `since` is in milliseconds since 1970.
    pub(super) fn entry(&self, since: u64) -> OpenProblem {
        let mut entry =
            OpenProblem { summary: self.summary(), ..OpenProblem::of(&self.fault, since) };
        if let Some(advice) = &self.advice {
            entry.next_step.clone_from(&advice.command);
        }

        entry
    }
}

/// Returns the key of a problem of the host or of the cluster.
pub(crate) fn key_of(kind: &ProblemKind, group: &str) -> String {
    if group.is_empty() { format!("+{kind}") } else { format!("+{kind} {group}") }
}

/// What is wrong at one moment.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Survey {
    pub faults: Vec<Finding>,
    /// The conditions, by key, that decide whether a problem without a fault is over. A removed
    /// path has none.
    pub conditions: HashMap<String, Condition>,
    /// The failover groups whose trees this node has.
    pub(crate) groups: BTreeSet<String>,
    /// The failover groups that another node has.
    pub(crate) elsewhere: Vec<String>,
    /// The failover groups that have given up on this node.
    pub(crate) given_up: Vec<String>,
    /// The root causes of the children that are down on purpose, or do no work under a hold, by
    /// path.
    pub(crate) planned_roots: HashMap<String, RootCause>,
    /// The root causes of open problems that have not shown yet that they work.
    pub(crate) unproven: HashSet<String>,
    /// Whether nothing is known about the cluster, because this node has not looked yet or is
    /// leaving.
    pub(crate) is_cluster_unknown: bool,
    /// Whether the daemon is shutting down, so that the rows do not show which services would
    /// work.
    pub(crate) is_shutting_down: bool,
}

impl Survey {
    /// Returns whether a child does no work because it is held itself.
    pub(super) fn is_held(&self, path: &str) -> bool {
        let root = self.planned_roots.get(path);
        root.is_some_and(|root| root.path == path && matches!(root.cause, Some(Cause::Held { .. })))
    }

    /// Returns a clause such as `site/db was stopped`, if a child is down only because its
    /// dependency is down on purpose.
    pub(super) fn planned_outage_behind(&self, path: &str) -> Option<String> {
        let root = self.planned_roots.get(path).filter(|root| !is_within(path, &root.path))?;
        let what = match root.cause {
            Some(Cause::Held { .. }) => "was put on hold",
            Some(Cause::Manual) => "has not been started",
            Some(Cause::Exited { .. } | Cause::Ended { .. }) => "has exited",
            _ => "was stopped",
        };

        Some(format!("{} {what}", root.path))
    }

    /// Returns the condition of what had this fault, or `None` if it was removed.
    pub(super) fn condition_after(&self, fault: &Finding) -> Option<Condition> {
        if fault.cluster.is_some() && self.is_cluster_unknown {
            return Some(Condition::Unknown);
        }

        if self.is_held(&fault.key()) {
            return Some(Condition::Stopped);
        }

        if let Some(condition) = self.conditions.get(&fault.key()) {
            return Some(*condition);
        }
        // A kind may have one condition for all its subjects.
        if fault.subject().is_some()
            && let Some(condition) = self.conditions.get(&key_of(&fault.kind, ""))
        {
            return Some(*condition);
        }
        // The rows of a failover group disappear when it leaves this node.
        let has_left = self.groups.iter().any(|group| is_within(&fault.path, group));
        has_left.then_some(Condition::Stopped)
    }
}
