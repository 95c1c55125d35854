//! The revisions of one tree.

use serde::{Deserialize, Serialize};

/// How many of the revisions that took effect are kept.
pub(super) const KEPT: usize = 20;

/// The state of a revision. `Preparing` and `Switching` are under way, and each other state is an outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    /// Its `before_apply` commands or `apply_first` one-shots are running.
    Preparing,
    /// It is in effect, and its services are stopping and starting.
    Switching,
    Live,
    /// It was live until a later revision took effect.
    Replaced,
    Failed,
    /// A later revision took effect before this one was live.
    Superseded,
    /// It never took effect.
    Refused,
}

impl Stage {
    pub(crate) fn name(self) -> &'static str {
        match self {
            Stage::Preparing => "preparing",
            Stage::Switching => "switching",
            Stage::Live => "live",
            Stage::Replaced => "replaced",
            Stage::Failed => "failed",
            Stage::Superseded => "superseded",
            Stage::Refused => "refused",
        }
    }
}

/// What has created a revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cause {
    Run,
    /// A version of woodward without revisions has applied it.
    Found,
    Apply,
    Undo,
    Rollback,
}

/// Why a change did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Fault {
    /// The change is invalid, or its preparation failed.
    Refused {
        code: u8,
        error: String,
    },
    /// A service did not come up. `why` describes its present state, and `history` is still true after a rollback.
    NotUp {
        why: String,
        history: String,
        path: String,
    },
    /// The tree had given up, and the change does not start it.
    TreeDown(String),
    /// The timeout expired. The text says what the change was waiting for.
    TimedOut(String),
    Superseded,
    /// The tree was stopped, or the daemon has exited.
    Interrupted(String),
}

impl Fault {
    /// Returns whether the change itself has left services down, so that going back would help.
    pub(crate) fn is_revertible(&self) -> bool {
        matches!(self, Fault::NotUp { .. } | Fault::TimedOut(_))
    }
}

/// Who asked for a change, why, and when in milliseconds since the Unix epoch.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Origin {
    pub by: String,
    pub message: Option<String>,
    pub at: u64,
    /// The rollout across hosts that the change is part of, or that it undoes.
    #[serde(default)]
    pub rollout: Option<String>,
}

/// One configuration of a tree, and how it came about.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Configuration {
    /// Two configurations with the same identity have the same files and variables.
    pub identity: String,
    pub cause: Cause,
    /// The revision that a rollback restores.
    pub source: Option<u64>,
    /// How it differs from the configuration before it, for people.
    pub summary: String,
}

/// A numbered configuration and its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Revision {
    pub number: u64,
    pub configuration: Configuration,
    pub origin: Origin,
    pub stage: Stage,
    pub fault: Option<Fault>,
    /// The revision to return to if this one fails. It is `None` if the tree did not run before.
    pub fallback: Option<u64>,
    /// The automatic rollback that followed its failure.
    pub rolled_back_by: Option<u64>,
}

impl Revision {
    pub(crate) fn was_live(&self) -> bool {
        matches!(self.stage, Stage::Live | Stage::Replaced)
    }

    pub(crate) fn is_under_way(&self) -> bool {
        matches!(self.stage, Stage::Preparing | Stage::Switching)
    }
}

/// The revisions of a tree, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Ledger {
    /// The revision whose configuration is in effect, even if it has failed. It is `None` if the tree was removed.
    pub in_effect: Option<u64>,
    pub revisions: Vec<Revision>,
}

impl Ledger {
    /// Returns a ledger with one revision, which is live.
    pub(crate) fn of_one(configuration: Configuration, origin: Origin) -> Ledger {
        let mut ledger = Ledger::default();
        ledger.in_effect = Some(ledger.add(configuration, origin));
        ledger.revisions.iter_mut().for_each(|revision| revision.stage = Stage::Live);
        ledger
    }

    pub(crate) fn get(&self, number: u64) -> Option<&Revision> {
        self.revisions.iter().find(|revision| revision.number == number)
    }

    pub(super) fn get_mut(&mut self, number: u64) -> Option<&mut Revision> {
        self.revisions.iter_mut().find(|revision| revision.number == number)
    }

    pub(crate) fn current(&self) -> Option<&Revision> {
        self.get(self.in_effect?)
    }

    pub(crate) fn last_number(&self) -> u64 {
        self.revisions.last().map_or(0, |revision| revision.number)
    }

    pub(crate) fn last_live(&self) -> Option<&Revision> {
        self.revisions.iter().rfind(|revision| revision.was_live())
    }

    /// Returns the revision that `woodward rollback` restores. After a rollback it is the same one again, so that
    /// repeating the command is safe.
    pub(crate) fn rollback_target(&self) -> Option<&Revision> {
        let current = self.current()?;
        match current.configuration.source {
            Some(source) => self.get(source).or(Some(current)),
            None => self.previous(),
        }
    }

    /// Returns the last revision that worked and that differs from the one in effect.
    pub(crate) fn previous(&self) -> Option<&Revision> {
        let current = self.current()?;
        let differs = |other: &&Revision| other.configuration.identity != current.configuration.identity;
        let live = self.revisions.iter().filter(differs).rfind(|revision| revision.was_live());
        // A tree can be changed before its first start has finished.
        live.or_else(|| {
            self.get(current.fallback?).filter(differs).filter(|revision| revision.stage != Stage::Failed)
        })
    }

    /// Adds a revision in the stage `Preparing`, and returns its number.
    pub(super) fn add(&mut self, configuration: Configuration, origin: Origin) -> u64 {
        let (number, stage) = (self.last_number() + 1, Stage::Preparing);
        let revision = Revision {
            number,
            configuration,
            origin,
            stage,
            fault: None,
            fallback: None,
            rolled_back_by: None,
        };
        self.revisions.push(revision);
        self.prune();
        number
    }

    /// Returns the revision to go back to if `new` replaces the revision in effect and then fails.
    pub(super) fn fallback_for(&self, new: &Revision) -> Option<u64> {
        if new.configuration.cause == Cause::Run {
            return Some(new.number);
        }
        let current = self.current()?;
        let differs = current.configuration.identity != new.configuration.identity;
        new.configuration.source.or(match current.stage {
            Stage::Live if differs => Some(current.number),
            Stage::Live => current.fallback.or(Some(current.number)),
            _ => current.fallback,
        })
    }

    /// Drops old revisions. However many attempts fail, the way back is kept.
    fn prune(&mut self) {
        let needed = [
            self.in_effect,
            self.current().and_then(|current| current.fallback),
            self.previous().map(|revision| revision.number),
            self.last_live().map(|revision| revision.number),
        ];
        let took_effect = |revision: &&Revision| !matches!(revision.stage, Stage::Refused | Stage::Preparing);
        let number = |revision: Option<&Revision>| revision.map_or(0, |revision| revision.number);
        let oldest = number(self.revisions.iter().filter(took_effect).nth_back(KEPT - 1));
        let oldest_refused = number(self.revisions.iter().nth_back(KEPT - 1));
        self.revisions.retain(|revision| {
            let limit = if revision.stage == Stage::Refused { oldest_refused } else { oldest };
            revision.number >= limit || needed.contains(&Some(revision.number))
        });
    }
}
