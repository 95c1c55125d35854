//! Decides which revisions of several hosts are one release, and how each tree leaves it.
//!
//! A release can have several rollout IDs, because a command that selects only a canary or a late
//! host does not see the ID that the other hosts have. A *ledger* is the revisions of one tree on
//! one host, newest first.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use woodward_model::util::report::Code;
use woodward_server::control::api::ApiError;
use woodward_server::control::hosts::protocol::Revision;

use super::identity::{have_same_source, time_of};

/// What a rollback means for one tree on one host.
pub(super) enum RollbackAction {
    /// The tree goes to this revision, or is removed.
    Back(Option<u64>),
    /// The tree stays as it is, for this reason.
    Stay(&'static str),
    Refused(ApiError),
}

/// For each tree and digest that was rolled out, the digest that it has replaced on each host.
type Changes<'l> = BTreeMap<(&'l str, &'l str), Vec<Option<&'l str>>>;

/// The rollouts that have brought the same files and variables to different hosts.
pub(super) struct Release<'l> {
    newest: &'l str,
    ids: BTreeSet<&'l str>,
    /// If this is a return to an earlier release, the time of the rollout in between, and
    /// otherwise 0.
    since: u64,
    /// The configurations that no host may keep, however it got them.
    changes: Changes<'l>,
}

impl<'l> Release<'l> {
    /// Returns the rollout `id` together with those that were given the same files and variables.
    pub(super) fn by_source(ledgers: &[&'l [Revision]], id: &'l str) -> Release<'l> {
        let since =
            ledgers.iter().filter_map(|ledger| returned_from(ledger, id)).max().unwrap_or(0);
        Release { newest: id, ids: BTreeSet::new(), since, changes: Changes::new() }
            .with(ledgers, id)
    }

    /// Like [`Release::by_source`], but also compares digests. That finds hosts that got the
    /// release from another copy of the files, or without `-H`.
    pub(super) fn by_content(ledgers: &[&'l [Revision]], id: &'l str) -> Release<'l> {
        let mut release = Release::by_source(ledgers, id);
        release.changes = release.find_changes(ledgers);

        let mut seen = release.ids.clone();
        while let Some(other_id) = release.next_overlapping(ledgers, &seen) {
            let other = Release::by_source(ledgers, other_id);
            seen.extend(other.ids.iter().copied());

            if is_continuation(&other.find_changes(ledgers), &release.changes) {
                release = release.with(ledgers, other_id);
                release.changes = release.find_changes(ledgers);
            }
        }
        release
    }

    fn with(mut self, ledgers: &[&'l [Revision]], id: &'l str) -> Release<'l> {
        let since = self.since;
        let all =
            ledgers.iter().copied().flatten().filter_map(|revision| revision.rollout.as_deref());

        self.ids.extend(all.filter(|other| have_same_source(id, other) && time_of(other) > since));
        self.ids.insert(id);
        self
    }

    /// Returns the newest unseen rollout that was the last to change a tree, and gave it one of our
    /// digests.
    fn next_overlapping(
        &self,
        ledgers: &[&'l [Revision]],
        seen: &BTreeSet<&'l str>,
    ) -> Option<&'l str> {
        ledgers
            .iter()
            .filter_map(|&ledger| ledger.iter().find(|it| it.cause == "apply" && it.took_effect()))
            .filter(|&applied| self.changes.contains_key(&content(applied)))
            .filter_map(|applied| applied.rollout.as_deref())
            .filter(|id| !seen.contains(id) && time_of(id) > self.since)
            .max_by_key(|id| time_of(id))
    }

    fn find_changes(&self, ledgers: &[&'l [Revision]]) -> Changes<'l> {
        let mut changes = Changes::new();
        for &ledger in ledgers {
            if let Some(applied) = self.change_in(ledger) {
                let replaced = fallback(ledger, applied).map(|revision| revision.digest.as_str());
                changes.entry(content(applied)).or_default().push(replaced);
            }
        }
        changes
    }

    fn owns(&self, revision: &Revision) -> bool {
        revision.rollout.as_deref().is_some_and(|id| self.ids.contains(id))
    }

    pub(super) fn has_applied(&self, revision: &Revision) -> bool {
        self.owns(revision) && revision.cause == "apply"
    }

    /// Returns the revision with which the release has changed a tree.
    fn change_in<'r>(&self, ledger: &'r [Revision]) -> Option<&'r Revision> {
        let mut effective = ledger.iter().filter(|revision| revision.took_effect());
        let applied = effective.find(|revision| self.has_applied(revision))?;
        let before = effective.find(|revision| !self.has_applied(revision));

        // An apply that only starts a parked service again has a revision too.
        let is_retry =
            applied.fallback.is_some() && before.is_some_and(|it| it.digest == applied.digest);
        (!is_retry).then_some(applied)
    }

    /// Returns how a tree leaves the release, or `None` if the release has not reached it.
    pub(super) fn undo(&self, ledger: &[Revision]) -> Option<RollbackAction> {
        let refused = |code, why: String| {
            let problem =
                ApiError::with_code(code, format!("cannot roll back {}: {why}", ledger[0].tree));
            RollbackAction::Refused(problem.hint("woodward revisions"))
        };
        if ledger.iter().any(|revision| self.owns(revision) && revision.state == "preparing") {
            return Some(refused(
                Code::TryAgain,
                "the rollout is still being prepared on this host".to_owned(),
            ));
        }

        let Some(applied) = self.change_in(ledger) else { return self.undo_copy(ledger) };
        let target = fallback(ledger, applied);

        Some(match current(ledger) {
            None => RollbackAction::Stay("the tree has been removed"),
            // A reboot after a failed revision creates another one with the same files.
            Some(now) if now.digest == applied.digest => RollbackAction::Back(applied.fallback),
            Some(now) if self.owns(now) && now.was_live() => {
                RollbackAction::Stay("already rolled back")
            }
            // A rollback on the host itself has left the files of the rollout.
            Some(now) if target.is_some_and(|target| target.digest == now.digest) => {
                RollbackAction::Back(applied.fallback)
            }
            Some(now) if self.is_before_newest(now) => {
                RollbackAction::Stay("another rollout has replaced this release")
            }
            Some(now) => {
                refused(Code::Failed, format!("revision {} has replaced the rollout", now.number))
            }
        })
    }

    fn is_before_newest(&self, revision: &Revision) -> bool {
        !self.owns(revision)
            && revision.rollout.as_deref().is_some_and(|id| time_of(id) < time_of(self.newest))
    }

    /// Handles a tree that runs the release although none of its rollouts has changed that tree.
    fn undo_copy(&self, ledger: &[Revision]) -> Option<RollbackAction> {
        let now = current(ledger).filter(|now| !self.owns(now) || self.has_applied(now))?;
        let replaced = self.changes.get(&content(now))?;

        let is_of_other_rollout = now.rollout.is_some() && !self.owns(now);
        let why = match rollback_target(ledger).filter(|target| target.digest != now.digest) {
            _ if is_of_other_rollout => "it got that from an earlier rollout",
            Some(target) if replaced.contains(&Some(target.digest.as_str())) => {
                return Some(RollbackAction::Back(Some(target.number)));
            }
            Some(_) => "it would go back to another revision than the other hosts",
            None => "it has no earlier revision",
        };

        let error =
            format!("cannot roll back {}: this host runs the same release, but {why}", now.tree);
        let hint = "apply the previous files to all hosts, or add --keep-going to roll back only the others";
        Some(RollbackAction::Refused(ApiError::with_code(Code::Failed, error).hint(hint)))
    }
}

/// Returns whether two rollouts with a common digest are one release. They are not if a host has
/// merely caught up with the earlier one while the later one changed something else.
fn is_continuation<'l>(earlier: &Changes<'l>, later: &Changes<'l>) -> bool {
    let is_late = later.keys().all(|change| earlier.contains_key(change));
    let was_canary = earlier
        .iter()
        .all(|(change, hosts)| later.get(change).is_some_and(|rest| rest.len() >= hosts.len()));
    is_late || was_canary
}

/// If the rollout `id` has given a tree a release that it had before, returns the time of the one
/// it replaced.
fn returned_from(ledger: &[Revision], id: &str) -> Option<u64> {
    let applied =
        ledger.iter().find(|it| it.cause == "apply" && it.rollout.as_deref() == Some(id))?;
    let replaced = fallback(ledger, applied).filter(|it| it.cause == "apply")?;

    let had_it =
        ledger.iter().filter(|it| it.number <= replaced.number && it.was_live()).any(|it| {
            it.digest == applied.digest
                || it.rollout.as_deref().is_some_and(|other| have_same_source(id, other))
        });
    had_it.then(|| time_of(replaced.rollout.as_deref().unwrap_or(id)))
}

fn content(revision: &Revision) -> (&str, &str) {
    (&revision.tree, &revision.digest)
}

fn fallback<'r>(ledger: &'r [Revision], applied: &Revision) -> Option<&'r Revision> {
    ledger.iter().find(|revision| Some(revision.number) == applied.fallback)
}

pub(super) fn current(ledger: &[Revision]) -> Option<&Revision> {
    ledger.iter().find(|revision| revision.in_effect)
}

/// Returns the revision that `rollback` on the host itself would restore.
pub(super) fn rollback_target(ledger: &[Revision]) -> Option<&Revision> {
    let current = current(ledger)?;
    match current.rollback_to {
        Some(source) => ledger.iter().find(|revision| revision.number == source).or(Some(current)),
        None => {
            ledger.iter().find(|revision| revision.was_live() && revision.digest != current.digest)
        }
    }
}
