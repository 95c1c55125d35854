//! The revisions of one tree.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
pub(crate) use woodward_host::record::events::typed::RevisionCause as Cause;
pub use woodward_host::record::events::typed::RevisionState as Stage;

/// How many of the revisions that took effect are kept.
pub(super) const KEPT: usize = 20;

/// Why a change did not succeed.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ChangeFault {
    /// The change is invalid, or its preparation failed.
    Refused {
        code: u8,
        error: String,
    },
    /// A service did not come up. `why` describes its present state, and `history` is still true
    /// after a rollback.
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

impl ChangeFault {
    /// Returns whether the change itself has left services down, so that going back would help.
    pub(crate) fn is_revertible(&self) -> bool {
        matches!(self, ChangeFault::NotUp { .. } | ChangeFault::TimedOut(_))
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
    /// The variables of environment files that it has changed. Their values do not survive a
    /// reboot, so they cannot be compared later.
    #[serde(default)]
    pub changed_variables: Vec<String>,
    /// The `apply_first` steps that it or an earlier revision has skipped. The next start runs them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub overdue_steps: Vec<String>,
    /// The earlier identity of the same release. Data among the named files gives each cold start
    /// an identity of its own.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub continues: Option<String>,
    /// The Git commit that was checked out when its named files were read.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub commit: Option<String>,
}

impl Configuration {
    /// Returns the identity under which its release first ran.
    pub(crate) fn release(&self) -> &str {
        self.continues.as_deref().unwrap_or(&self.identity)
    }

    pub(crate) fn new(identity: String, cause: Cause, summary: String) -> Configuration {
        Configuration {
            identity,
            cause,
            source: None,
            summary,
            changed_variables: Vec::new(),
            overdue_steps: Vec::new(),
            continues: None,
            commit: None,
        }
    }
}

/// A numbered configuration and its outcome.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Revision {
    pub number: u64,
    pub configuration: Configuration,
    pub origin: Origin,
    pub stage: Stage,
    pub fault: Option<ChangeFault>,
    /// The revision to return to if this one fails. It is `None` if the tree did not run before.
    pub fallback: Option<u64>,
    /// The automatic rollback that followed its failure.
    pub rolled_back_by: Option<u64>,
    /// Whether its services were seen running although it did not go live, for example after a
    /// retry.
    #[serde(default)]
    pub has_recovered: bool,
    /// A service that it has started, and that went into a crash loop without ever having run
    /// steadily.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crash_loop: Option<String>,
    /// The variables whose value in this revision was also the saved one.
    #[serde(default)]
    pub saved_variables: BTreeSet<String>,
}

impl Revision {
    /// Returns whether its services have run, whatever its first outcome was.
    pub(crate) fn has_served(&self) -> bool {
        (matches!(self.stage, Stage::Live | Stage::Replaced) || self.has_recovered)
            && self.crash_loop.is_none()
    }

    pub(crate) fn took_effect(&self) -> bool {
        !matches!(self.stage, Stage::Refused | Stage::Preparing)
    }

    /// Returns whether both revisions have the same files and variables.
    pub(crate) fn is_same(&self, other: &Revision) -> bool {
        self.configuration.identity == other.configuration.identity
    }

    pub(crate) fn is_under_way(&self) -> bool {
        matches!(self.stage, Stage::Preparing | Stage::Switching)
    }
}

/// The last run of an `apply_first` step, which may write the code of other services.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Build {
    /// A digest of its command and its files. It is `None` after a failure, which may leave half
    /// an output.
    pub input: Option<u64>,
    /// Release 0.10 cannot read a ledger without this list, and an upgrade may go back to it.
    #[serde(skip_deserializing)]
    outputs: [(); 0],
}

impl Build {
    pub(crate) fn new(input: Option<u64>) -> Build {
        Build { input, outputs: [] }
    }
}

/// The revisions of a tree, oldest first.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct RevisionLedger {
    /// The revision whose configuration is in effect, even if it has failed. It is `None` if the
    /// tree was removed.
    pub in_effect: Option<u64>,
    pub revisions: Vec<Revision>,
    /// Whether the last apply was refused. Not every refusal has a revision. Release 0.6 does not
    /// store it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub is_last_apply_refused: Option<bool>,
    /// The last run of each `apply_first` step by its path, if that run was for an apply that has
    /// not taken effect.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub builds: BTreeMap<String, Build>,
}

impl RevisionLedger {
    /// Returns the number of a configuration that an earlier release has replaced, and adds it if
    /// necessary.
    pub(crate) fn adopt(&mut self, configuration: Configuration, origin: Origin) -> u64 {
        let known =
            self.before(u64::MAX).find(|it| it.configuration.identity == configuration.identity);
        if let Some(known) = known {
            return known.number;
        }

        let number = self.add(configuration, origin);
        let is_in_effect = *self.in_effect.get_or_insert(number) == number;
        if let Some(added) = self.get_mut(number) {
            added.stage = if is_in_effect { Stage::Live } else { Stage::Replaced };
        }
        number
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
        self.served().next()
    }

    /// Returns the revisions that took effect before `number`, newest first.
    pub(crate) fn before(&self, number: u64) -> impl Iterator<Item = &Revision> {
        self.revisions
            .iter()
            .rev()
            .filter(move |earlier| earlier.number < number && earlier.took_effect())
    }

    /// Returns the number of the revision that a rollback or an undo has restored.
    pub(crate) fn restored_by(&self, revision: &Revision) -> Option<u64> {
        match revision.configuration.cause {
            Cause::Undo => {
                self.before(revision.number).find(|it| it.is_same(revision)).map(|it| it.number)
            }
            _ => revision.configuration.source,
        }
    }

    /// Returns whether a revision has given up later ones. The undo of a step back is a step
    /// forward.
    fn goes_back(&self, revision: &Revision) -> bool {
        match revision.configuration.cause {
            Cause::Rollback => true,
            Cause::Undo => {
                self.before(revision.number).next().is_none_or(|undone| !self.goes_back(undone))
            }
            Cause::Run | Cause::Found | Cause::Apply => false,
        }
    }

    /// Returns the revisions that have served and were not rolled back, newest first. A rollback
    /// that has failed rolls nothing back.
    pub(crate) fn served(&self) -> impl Iterator<Item = &Revision> {
        let mut newest = u64::MAX;
        self.revisions.iter().rev().filter(move |revision| {
            let counts = revision.has_served() && revision.number <= newest;
            if counts && self.goes_back(revision) {
                newest = self.restored_by(revision).unwrap_or(newest);
            }
            counts
        })
    }

    /// Returns the revision in effect if it works and the last apply has not replaced it, so that a
    /// rollback has nothing to undo.
    pub(crate) fn kept_by_refusal(&self) -> Option<&Revision> {
        let is_refused_apply =
            |it: &Revision| it.stage == Stage::Refused && it.configuration.cause == Cause::Apply;
        let is_refused = self
            .is_last_apply_refused
            .unwrap_or_else(|| self.revisions.last().is_some_and(is_refused_apply));
        self.current().filter(|current| is_refused && current.has_served())
    }

    /// Returns whether going back to `target` takes back nothing but the last apply, and that apply
    /// has not succeeded. Repeated attempts count as one apply.
    pub(crate) fn only_undoes_failed_apply(&self, target: &Revision) -> bool {
        let Some(current) = self.current() else { return false };
        let has_failed = |it: &Revision| {
            it.configuration.cause == Cause::Apply
                && !matches!(it.stage, Stage::Live | Stage::Replaced)
                && !it.has_recovered
        };
        let mut earlier = self.before(current.number);
        let replaced = earlier.find(|it| !it.is_same(current) || !has_failed(it));
        has_failed(current) && replaced.is_some_and(|it| it.is_same(target))
    }

    /// Returns the last revision that has served, if the one in effect is another attempt at it
    /// that has not. The cause is then outside the revision, such as a credential, and no reason to
    /// go further back.
    pub(super) fn repeated(&self) -> Option<&Revision> {
        let current = self
            .current()
            .filter(|it| it.configuration.cause == Cause::Apply && !it.has_served())?;
        self.last_live().filter(|served| served.is_same(current))
    }

    /// Returns whether a rollback would do more than try the revision in effect once more.
    pub(crate) fn has_way_back(&self) -> bool {
        self.rollback_target().is_some() && self.repeated().is_none()
    }

    /// Returns the revision that `woodward rollback` restores. After a successful rollback it is
    /// the same one again, so that repeating the command is safe.
    pub(crate) fn rollback_target(&self) -> Option<&Revision> {
        let current = self.current()?;
        if !self.goes_back(current) {
            return self.kept_by_refusal().or_else(|| self.repeated()).or_else(|| self.previous());
        }
        if !current.has_served() && !current.is_under_way() {
            return self.last_live();
        }

        // If the rollback has kept newer passwords, its source would bring the older ones back.
        let source = self.restored_by(current).and_then(|number| self.get(number));
        source.filter(|source| source.is_same(current)).or(Some(current))
    }

    /// Returns the last revision that has served, was not rolled back, and differs from the one in
    /// effect.
    pub(crate) fn previous(&self) -> Option<&Revision> {
        let current = self.current()?;
        let is_same_release = |other: &Revision| {
            current.has_served() && other.configuration.release() == current.configuration.release()
        };
        let differs = |other: &&Revision| !other.is_same(current) && !is_same_release(other);

        // A tree can be changed before its first start has finished, or while one of its services
        // is broken.
        let first_start = self.get(current.fallback.unwrap_or(0)).filter(|it| !it.has_served());
        self.served().find(differs).or(first_start.filter(differs))
    }

    /// Returns the revisions whose files may still be on disk although they do not run: the last
    /// one that was refused since the revision in effect, and the one that a rollback has given
    /// up.
    pub(crate) fn abandoned(&self) -> Vec<&Revision> {
        let Some(current) = self.current() else { return Vec::new() };
        let differs = |other: &&Revision| !other.is_same(current);

        let since = if self.goes_back(current) { self.restored_by(current) } else { None };
        let later = || {
            self.revisions.iter().rev().take_while(|it| it.number > since.unwrap_or(current.number))
        };
        let refused = later().filter(|it| it.stage == Stage::Refused).find(differs);
        let given_up = later().filter(|it| it.took_effect()).find(differs);

        refused.into_iter().chain(given_up).collect()
    }

    /// Returns the revision in effect if a cold start has taken an abandoned release from disk, and
    /// it has not served since.
    pub(crate) fn abandoned_but_started(&self) -> Option<&Revision> {
        let current =
            self.current().filter(|it| it.configuration.cause == Cause::Run && !it.has_served())?;
        let has_failed =
            |it: &Revision| it.number < current.number && it.is_same(current) && !it.has_served();

        let is_new = self.before(current.number).next().is_some_and(|it| !it.is_same(current));
        (is_new && self.revisions.iter().any(has_failed)).then_some(current)
    }

    /// Returns the variables that were saved in revision `number` or in a later one.
    pub(crate) fn saved_since(&self, number: u64) -> BTreeSet<String> {
        let since = self.revisions.iter().filter(|revision| revision.number >= number);
        since.flat_map(|revision| revision.saved_variables.iter().cloned()).collect()
    }

    /// Adds a revision in the stage `Preparing`, and returns its number.
    pub(super) fn add(&mut self, configuration: Configuration, origin: Origin) -> u64 {
        let number = self.last_number() + 1;
        let stage = Stage::Preparing;
        let revision = Revision {
            number,
            configuration,
            origin,
            stage,
            fault: None,
            fallback: None,
            rolled_back_by: None,
            has_recovered: false,
            crash_loop: None,
            saved_variables: BTreeSet::new(),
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

        if new.configuration.source.is_some() {
            new.configuration.source
        } else if current.has_served() && (!current.is_same(new) || self.goes_back(current)) {
            Some(current.number)
        } else if current.has_served() {
            current.fallback.or(Some(current.number))
        } else if current.crash_loop.is_some()
            || current.stage == Stage::Failed && self.goes_back(current)
        {
            self.last_live().map(|served| served.number).or(current.fallback)
        } else if self.goes_back(current) {
            self.restored_by(current).or(current.fallback)
        } else {
            self.repeated().map(|served| served.number).or(current.fallback)
        }
    }

    /// Drops old revisions. However many attempts fail, the way back is kept.
    fn prune(&mut self) {
        let needed = [
            self.in_effect,
            self.current().and_then(|current| current.fallback),
            self.previous().map(|revision| revision.number),
            self.last_live().map(|revision| revision.number),
        ];
        let took_effect = |revision: &&Revision| revision.took_effect();
        let number = |revision: Option<&Revision>| revision.map_or(0, |revision| revision.number);
        let oldest = number(self.revisions.iter().filter(took_effect).nth_back(KEPT - 1));
        let oldest_refused = number(self.revisions.iter().nth_back(KEPT - 1));
        self.revisions.retain(|revision| {
            let limit = if revision.stage == Stage::Refused { oldest_refused } else { oldest };
            revision.number >= limit || needed.contains(&Some(revision.number))
        });
    }
}
