//! The kinds of problems. Their names appear in the API, in the metrics, in alerts and in
//! `alerts.json`.

use serde::{Deserialize, Serialize};

use crate::record::events::kinds::{self, EventKind};

/// Generates [`ProblemKind`] and its conversions from and to names.
macro_rules! problem_kinds {
    ($($(#[$doc:meta])* $variant:ident $name:literal,)*) => {
        /// What is wrong. Most kinds have the name of the event that usually starts the problem.
        #[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(from = "String", into = "String")]
        pub enum ProblemKind {
            $($(#[$doc])* $variant,)*
            /// A kind that another release has reported or stored.
            Other(String),
        }

        impl ProblemKind {
            pub fn name(&self) -> &str {
                match self {
                    $(ProblemKind::$variant => $name,)*
                    ProblemKind::Other(name) => name,
                }
            }
        }

        impl From<String> for ProblemKind {
            fn from(name: String) -> ProblemKind {
                match name.as_str() {
                    $($name => ProblemKind::$variant,)*
                    _ => ProblemKind::Other(name),
                }
            }
        }
    };
}

problem_kinds! {
    // The problems of a service or supervisor.
    /// A child is wanted and stays down, and no specific rule says why.
    #[default]
    Down "down",
    /// A child restarts often.
    CrashLoop "restart",
    Parked "parked",
    /// A child has exited and is not restarted.
    Ended "ended",
    TreeEnded "tree_ended",
    /// The woodward of a tree has died or does not answer.
    Unsupervised "unsupervised",
    Sick "sick",
    OutOfMemory "out_of_memory",
    JobFailed "job_failed",
    JobMissed "job_missed",
    JobSkipped "job_skipped",
    /// A service runs but does no work, which is as bad as being down.
    LeftDrained "busy_resume_failed",
    BusyProbeFailed "busy_probe_failed",
    BusyDrainFailed "busy_drain_failed",
    BusyExpired "busy_expired",
    /// A service has been busy or drained for far longer than `busy.max`.
    BusyOverdue "busy_overdue",

    // The problems of the host. Each that an event ends needs an arm in `host_recovery`.
    HistoryLost "history_lost",
    JournalLost "journal_lost",
    OutputLost "output_lost",
    NotKept "not_kept",
    /// An alert channel keeps failing. It has no events of its own.
    ChannelFailing "channel_failing",
    /// The next start would run a release that was refused or rolled back. It has no events of its
    /// own.
    FailedRelease "failed_release",

    // The problems of the cluster.
    GroupGiven "group_given",
    GroupBroken "group_broken",
    GroupStuck "group_stuck",
    TermOver "term_over",
    StoreAway "store_away",
    StoreOlder "store_older",
    NameTaken "name_taken",
    NodeFenced "node_fenced",
    NodeOutdated "node_outdated",
    FailsafeUnavailable "failsafe_unavailable",
    NodeDead "node_dead",
    /// A group would not survive the loss of its host, or etcd is about to fail. It has no events
    /// of its own.
    FailoverUnavailable "failover_unavailable",
    OrderLost "order_lost",
}

impl ProblemKind {
    /// Returns the description of the event that usually starts such a problem, if there is one.
    pub fn event(&self) -> Option<&'static kinds::Kind> {
        kinds::find(self.name())
    }

    /// Returns whether woodward has stopped restarting something. Programs act on these kinds, for
    /// example by power-cycling a device, so they get them even if they know of the incident.
    pub fn is_give_up(&self) -> bool {
        use ProblemKind::{Ended, GroupBroken, Parked, TreeEnded};

        matches!(self, Parked | Ended | TreeEnded | GroupBroken)
    }

    /// Returns whether something cannot be written. A full disk causes several such problems at
    /// once.
    pub fn is_about_storage(&self) -> bool {
        use ProblemKind::{HistoryLost, JournalLost, NotKept, OutputLost};

        matches!(self, HistoryLost | JournalLost | OutputLost | NotKept)
    }

    /// Returns the kind of event that ends a problem of the host.
    pub fn host_recovery(&self) -> EventKind {
        match self {
            ProblemKind::HistoryLost => EventKind::HistoryBack,
            ProblemKind::JournalLost => EventKind::JournalBack,
            ProblemKind::OutputLost => EventKind::OutputBack,
            ProblemKind::NotKept => EventKind::KeptAgain,
            _ => EventKind::ProblemClosed,
        }
    }
}

impl From<ProblemKind> for String {
    fn from(kind: ProblemKind) -> String {
        kind.name().to_owned()
    }
}

impl std::fmt::Display for ProblemKind {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kind_of_another_release_keeps_its_name() {
        for (json, kind) in [
            ("\"restart\"", ProblemKind::CrashLoop),
            ("\"later\"", ProblemKind::Other("later".to_owned())),
        ] {
            assert_eq!(serde_json::from_str::<ProblemKind>(json).unwrap(), kind);
            assert_eq!(serde_json::to_string(&kind).unwrap(), json);
        }
    }
}
