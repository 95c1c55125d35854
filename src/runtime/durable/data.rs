//! The kinds of stored data, and what an operator risks when each of them is not stored.

use std::fmt;

use woodward_model::util::atomic_file::{ORDINARY, PRIVATE};

/// What a file contains. The writer serves the kinds in this order, so that no request waits behind
/// the files of a thousand jobs.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[cfg_attr(
    not(feature = "full"),
    allow(dead_code, reason = "the small build has no alerts and no cluster")
)]
pub enum Data {
    /// The saved stops and variables of a tree. The copy of all trees has an empty name.
    Decisions(String),
    Alerts,
    ClusterStops,
    /// What this node has seen in etcd, from which it notices a restore.
    ClusterMemory,
    /// The lease that this node gave up while etcd was unreachable.
    EndedLease,
    /// What the next daemon needs to continue this node's lease. It exists only in the run state.
    ClusterState,
    /// The applies that are under way. They exist only in the run state.
    Changes,
    /// The revisions of a tree.
    Revisions(String),
    JobProgress,
    /// The records of all children, for `status` without a daemon.
    LastRows,
}

impl fmt::Display for Data {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Data::Decisions(tree) if tree.is_empty() => {
                f.write_str("the saved stops and variables")
            }
            Data::Decisions(tree) => write!(f, "the saved stops and variables of {tree}"),
            Data::Alerts => f.write_str("the silences and open problems"),
            Data::ClusterStops => f.write_str("the stopped failover groups"),
            Data::ClusterMemory => f.write_str("what this node has seen in etcd"),
            Data::EndedLease => f.write_str("the end of this node's lease"),
            Data::ClusterState => f.write_str("the cluster state"),
            Data::Changes => f.write_str("the progress of applies"),
            Data::Revisions(tree) => write!(f, "the revisions of {tree}"),
            Data::JobProgress => f.write_str("the progress of scheduled jobs"),
            Data::LastRows => f.write_str("the last status"),
        }
    }
}

impl Data {
    /// Returns what happens if the data is lost.
    pub(super) fn risk(&self) -> &'static str {
        match self {
            Data::Decisions(_) => {
                "stopped services may start, and variables may lose their saved values"
            }
            Data::Alerts => "silences may end early, and alerts may be sent again",
            Data::ClusterStops => {
                "a group that was stopped while etcd was unreachable may start again"
            }
            Data::ClusterMemory => "a restore of etcd may go unnoticed after a reboot",
            Data::EndedLease => "failover groups may start late after a reboot",
            Data::ClusterState => {
                "this node may have to stop its failover groups and rejoin the cluster"
            }
            Data::Changes => "an unfinished apply may lose its timeout and its automatic rollback",
            Data::Revisions(_) => {
                "revisions may be missing, so that a rollback to them is impossible"
            }
            Data::JobProgress => "a run may be repeated, or missed without a report",
            Data::LastRows => "status may omit services while woodward is not running",
        }
    }

    pub(super) fn mode(&self) -> u32 {
        match self {
            Data::Decisions(_)
            | Data::Alerts
            | Data::ClusterMemory
            | Data::Changes
            | Data::Revisions(_)
            | Data::LastRows => PRIVATE,
            Data::ClusterStops | Data::EndedLease | Data::ClusterState | Data::JobProgress => {
                ORDINARY
            }
        }
    }
}
