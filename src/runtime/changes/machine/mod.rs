//! The pure state machine that decides what happens to each change: events in, effects out, no I/O
//! and no clock.
//!
//! A *change* is one request. It creates a *revision* for each tree whose configuration it alters.
//! Changes take turns from `Checking` to `Committing`, so their preparations never overlap.
//!
//! ```text
//! change    Queued ─► Checking ─► Preparing ─► Committing ─► Waiting ─► finished
//! revision                        Preparing ───────────────► Switching ─► Live ─► Replaced
//!                                     └─► Refused               ├─► Failed
//!                                                               └─► Superseded
//! ```
//!
//! The caller stores the machine after each step, before it carries out the effects. Clients have
//! no part in it.

#[cfg(any(test, feature = "testing"))]
pub(super) mod fuzz;
mod ledger;
#[cfg(test)]
mod tests;
mod undo;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use ledger::Stage;
pub(crate) use ledger::{
    Build, Cause, ChangeFault, Configuration, Origin, Revision, RevisionLedger,
};
pub(crate) use undo::Undo;

pub(crate) type ChangeResult = Result<(), ChangeFault>;

/// How many removed trees keep their revisions. Without a limit, a site that deploys trees under
/// ever new names would fill the daemon's memory and the disk.
const KEPT_REMOVED: usize = 20;

/// What a client demands of a change, besides its content.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Order {
    pub origin: Origin,
    /// Whether to go back if it fails or times out.
    pub rollback: bool,
    /// The timeout in milliseconds.
    pub timeout: Option<u64>,
    /// The end of the timeout on the monotonic clock. An automatic rollback has none until it
    /// takes effect.
    pub deadline: Option<u64>,
    /// The variables to save if it succeeds.
    pub save: Vec<(String, String)>,
}

/// How far a change has come.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Phase {
    Queued,
    Checking,
    Preparing,
    /// Its trees are being handed to the engine.
    Committing,
    Waiting,
}

/// How a change relates to one of its trees.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Role {
    /// It has created this revision.
    Creates(u64),
    /// It asks for the same as this revision of an earlier change, and shares its outcome.
    Joins(u64),
    /// It alters no revision, because it repeats the live one or sets a limit.
    Adjusts,
    Removes,
}

/// The part of a change that concerns one tree.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Part {
    pub tree: String,
    pub role: Role,
    pub is_switched: bool,
    pub verdict: Option<ChangeResult>,
    /// The result of the automatic rollback that followed its failure.
    pub reverted: Option<ChangeResult>,
}

impl Part {
    pub(crate) fn revision(&self) -> Option<u64> {
        match self.role {
            Role::Creates(number) | Role::Joins(number) => Some(number),
            Role::Adjusts | Role::Removes => None,
        }
    }

    pub(crate) fn follows(&self, tree: &str, number: u64) -> bool {
        self.tree == tree && self.revision() == Some(number)
    }
}

/// A request that has not finished.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Change {
    pub id: u64,
    pub order: Order,
    /// For an automatic rollback, the tree and its failed revision.
    pub reverts: Option<(String, u64)>,
    pub phase: Phase,
    pub parts: Vec<Part>,
    /// Why it was refused as a whole.
    pub refusal: Option<ChangeFault>,
    /// Set when its timeout has expired.
    expired: Option<ChangeFault>,
    /// The revisions that failed while it was queued. If it asks for the same, it is not a second
    /// attempt.
    witnessed: Vec<(String, u64)>,
    /// Whether an undo would revert the trees that it has switched so far.
    #[serde(default)]
    is_undoable: bool,
}

/// What a change would do to a tree, as read from its files.
#[derive(Clone, Debug)]
pub(crate) enum Candidate {
    /// `differs` is whether the plan differs from the running one, and `retries` whether applying
    /// it would start or stop a service nevertheless.
    Configure {
        configuration: Configuration,
        differs: bool,
        retries: bool,
    },
    Adjust,
    Remove,
}

/// What is watched until it succeeds or fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Subject {
    Revision(u64),
    /// The part of this change that has no revision.
    Change(u64),
}

/// An input of the machine.
#[derive(Clone, Debug)]
pub(crate) enum ChangeInput {
    /// A daemon has started with these trees. `is_cold` is false if it continues the configuration
    /// of an earlier daemon.
    Started {
        trees: Vec<(String, Configuration)>,
        origin: Origin,
        is_cold: bool,
    },
    /// The stored revisions of a tree that is about to be added.
    Recalled {
        tree: String,
        ledger: RevisionLedger,
    },
    /// A new change, which gets the ID [`Machine::next_id`].
    Submit(Order),
    Checked {
        id: u64,
        trees: Vec<(String, Candidate)>,
    },
    /// An `apply_first` step has changed the named files of a revision that is being prepared.
    Rehashed {
        tree: String,
        number: u64,
        identity: String,
        commit: Option<String>,
    },
    /// The `apply_first` step at the path `step` has run.
    Built {
        tree: String,
        step: String,
        build: Build,
    },
    /// An apply or a way back has taken effect, and has run or skipped every step of this tree.
    StepsSettled(String),
    /// An apply of this tree was refused before it had a revision.
    ApplyRefused(String),
    Prepared {
        id: u64,
    },
    Switched {
        id: u64,
        tree: String,
    },
    Committed {
        id: u64,
    },
    /// The check, the preparation or the commit has failed. `invalid` is a configuration that could
    /// not be read.
    Refused {
        id: u64,
        fault: ChangeFault,
        invalid: Option<(String, Configuration)>,
    },
    Observed {
        tree: String,
        subject: Subject,
        verdict: ChangeResult,
    },
    Expired {
        id: u64,
        fault: ChangeFault,
    },
    /// The services of a revision that did not go live are running.
    Recovered {
        tree: String,
        number: u64,
    },
    /// A service of the revision in effect is in a crash loop, and has never run steadily.
    Looping {
        tree: String,
        number: u64,
        path: String,
    },
    /// These variables of the revision in effect have their saved values.
    Saved {
        tree: String,
        names: BTreeSet<String>,
    },
    /// The last change is not one that this machine has given a revision.
    Undoable(Undo),
}

/// Work for the caller.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Effect {
    /// Read and validate the change. The answer is `Checked` or `Refused`.
    Check(u64),
    /// Run its commands and one-shots. The answer is `Prepared` or `Refused`, and comes only when
    /// they have exited.
    Prepare(u64),
    /// Kill the one-shot that it is running, and start no other.
    Abort(u64),
    /// Hand its trees to the engine, answer with `Switched` and watch each, then answer with
    /// `Committed` or `Refused`.
    Commit(u64),
    /// Watch a revision that has no watcher. The answer is `Observed`.
    Watch(String, u64),
    /// Start the timer of a change. The answer is `Expired`.
    Arm(u64),
    /// Report the outcome of a change. It comes once for each change.
    Finish(Box<Change>),
}

/// The unfinished changes of a daemon, and the revisions of its trees.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(crate) struct Machine {
    last_id: u64,
    pub changes: Vec<Change>,
    pub ledgers: BTreeMap<String, RevisionLedger>,
    /// The trees that have a ledger but no revision in effect, in the order of their removal.
    #[serde(default)]
    removed: Vec<String>,
    /// What `apply --undo` restores.
    #[serde(default)]
    pub undo: Option<Undo>,
}

impl Machine {
    pub(crate) fn next_id(&self) -> u64 {
        self.last_id + 1
    }

    pub(crate) fn change(&self, id: u64) -> Option<&Change> {
        self.changes.iter().find(|change| change.id == id)
    }

    pub(crate) fn revision(&self, tree: &str, number: u64) -> Option<&Revision> {
        self.ledgers.get(tree)?.get(number)
    }

    /// Returns whether a change is waiting for its turn.
    pub(crate) fn has_queued_change(&self) -> bool {
        self.changes.iter().any(|change| change.phase == Phase::Queued)
    }

    /// Returns whether `subject` still needs a verdict.
    pub(crate) fn awaits(&self, tree: &str, subject: Subject) -> bool {
        match subject {
            Subject::Revision(number) => {
                self.revision(tree, number).is_some_and(Revision::is_under_way)
            }
            Subject::Change(id) => self.change(id).is_some_and(|change| {
                change.parts.iter().any(|part| part.tree == tree && part.verdict.is_none())
            }),
        }
    }

    /// Returns whether the automatic rollback of a revision is queued or under way.
    pub(crate) fn is_reverting(&self, tree: &str, number: u64) -> bool {
        self.changes
            .iter()
            .flat_map(|change| &change.reverts)
            .any(|(of, failed)| of == tree && *failed == number)
    }

    /// Handles an event. An event that no longer applies is ignored.
    pub(crate) fn step(&mut self, event: ChangeInput) -> Vec<Effect> {
        let mut effects = Vec::new();
        match event {
            ChangeInput::Started { trees, origin, is_cold } => {
                self.start(trees, &origin, is_cold, &mut effects)
            }
            ChangeInput::Recalled { tree, ledger } => {
                self.ledgers.insert(tree.clone(), ledger);
                self.close(
                    &tree,
                    true,
                    &ChangeFault::Interrupted("woodward was started again".to_owned()),
                );
                self.put_into_effect(&tree, None);
            }
            ChangeInput::Submit(order) => {
                if order.timeout.is_some() {
                    effects.push(Effect::Arm(self.next_id()));
                }
                let change = self.new_change(order, None);
                self.changes.push(change);
            }
            ChangeInput::Checked { id, trees } => self.checked(id, trees, &mut effects),
            ChangeInput::Rehashed { tree, number, identity, commit } => {
                if let Some(revision) =
                    self.revision_mut(&tree, number).filter(|it| it.stage == Stage::Preparing)
                {
                    revision.configuration.identity = identity;
                    revision.configuration.commit = commit;
                }
            }
            ChangeInput::Built { tree, step, build } => {
                if let Some(ledger) = self.ledgers.get_mut(&tree) {
                    ledger.builds.insert(step, build);
                }
            }
            ChangeInput::StepsSettled(tree) => {
                if let Some(ledger) = self.ledgers.get_mut(&tree) {
                    ledger.builds.clear();
                }
            }
            ChangeInput::ApplyRefused(tree) => self.note_refused_apply(&tree),
            ChangeInput::Prepared { id } => self.prepared(id, &mut effects),
            ChangeInput::Switched { id, tree } => self.switched(id, &tree),
            ChangeInput::Committed { id } => {
                if let Some(change) = self.change_in(id, Phase::Committing) {
                    change.phase = Phase::Waiting;
                    if change.order.timeout.is_some() && change.reverts.is_some() {
                        effects.push(Effect::Arm(id));
                    }
                }
            }
            ChangeInput::Refused { id, fault, invalid } => {
                if let Some((tree, configuration)) = invalid {
                    self.add_part(
                        id,
                        tree,
                        Candidate::Configure { configuration, differs: true, retries: false },
                    );
                }
                self.refuse(id, &fault, &mut effects);
            }
            ChangeInput::Observed { tree, subject, verdict } => {
                self.observed(&tree, subject, verdict)
            }
            ChangeInput::Recovered { tree, number } => {
                let ledger =
                    self.ledgers.get_mut(&tree).filter(|ledger| ledger.in_effect == Some(number));
                if let Some(revision) = ledger.and_then(|ledger| ledger.get_mut(number)) {
                    revision.has_recovered = true;
                    revision.crash_loop = None;
                }
            }
            ChangeInput::Looping { tree, number, path } => {
                let ledger =
                    self.ledgers.get_mut(&tree).filter(|ledger| ledger.in_effect == Some(number));
                if let Some(revision) = ledger.and_then(|ledger| ledger.get_mut(number)) {
                    revision.crash_loop = Some(path);
                }
            }
            ChangeInput::Saved { tree, names } => {
                if let Some(revision) =
                    self.ledgers.get_mut(&tree).and_then(|it| it.get_mut(it.in_effect?))
                {
                    revision.saved_variables.extend(names);
                }
            }
            ChangeInput::Undoable(undo) => self.undo = Some(undo),
            ChangeInput::Expired { id, fault } => {
                if let Some(change) = self.change_mut(id) {
                    change.expired = Some(fault.clone());
                    match change.phase {
                        Phase::Queued => self.refuse(id, &fault, &mut effects),
                        Phase::Preparing => effects.push(Effect::Abort(id)),
                        _ => {}
                    }
                }
            }
        }

        self.settle(&mut effects);
        effects
    }

    fn new_change(&mut self, order: Order, reverts: Option<(String, u64)>) -> Change {
        self.last_id += 1;
        let id = self.last_id;
        let phase = Phase::Queued;
        let parts = Vec::new();
        Change {
            id,
            order,
            reverts,
            phase,
            parts,
            refusal: None,
            expired: None,
            witnessed: Vec::new(),
            is_undoable: false,
        }
    }

    fn change_mut(&mut self, id: u64) -> Option<&mut Change> {
        self.changes.iter_mut().find(|change| change.id == id)
    }

    fn change_in(&mut self, id: u64, phase: Phase) -> Option<&mut Change> {
        self.change_mut(id).filter(|change| change.phase == phase)
    }

    fn parts_mut(&mut self) -> impl Iterator<Item = &mut Part> {
        self.changes.iter_mut().flat_map(|change| &mut change.parts)
    }

    fn revision_mut(&mut self, tree: &str, number: u64) -> Option<&mut Revision> {
        self.ledgers.get_mut(tree)?.get_mut(number)
    }

    fn note_refused_apply(&mut self, tree: &str) {
        if let Some(ledger) = self.ledgers.get_mut(tree) {
            ledger.is_last_apply_refused = Some(true);
        }
    }

    fn checked(&mut self, id: u64, trees: Vec<(String, Candidate)>, effects: &mut Vec<Effect>) {
        let Some(change) = self.change_in(id, Phase::Checking).cloned() else { return };
        let shared_refusal = trees.iter().find_map(|(tree, candidate)| {
            let Candidate::Configure { configuration, .. } = candidate else { return None };
            let numbers = change.witnessed.iter().filter(|(of, _)| of == tree);
            let mut witnessed = numbers.filter_map(|(_, number)| self.revision(tree, *number));
            let same = witnessed.find(|other| {
                other.stage == Stage::Refused
                    && other.configuration.identity == configuration.identity
            });
            same?.fault.clone()
        });
        if let Some(fault) = change.expired.or(shared_refusal) {
            return self.refuse(id, &fault, effects);
        }
        for (tree, candidate) in trees {
            self.add_part(id, tree, candidate);
        }
        if let Some(change) = self.change_mut(id) {
            change.phase = Phase::Preparing;
            effects.push(Effect::Prepare(id));
        }
    }

    /// Decides whether a change creates a revision of `tree`, joins one, or needs none.
    fn add_part(&mut self, id: u64, tree: String, candidate: Candidate) {
        let Some(change) = self.change_in(id, Phase::Checking).cloned() else { return };
        let mut verdict = None;
        let role = match candidate {
            Candidate::Adjust => Role::Adjusts,
            Candidate::Remove => Role::Removes,
            Candidate::Configure { configuration, differs, retries } => {
                let ledger = self.ledgers.entry(tree.clone()).or_default();
                if configuration.cause == Cause::Apply {
                    ledger.is_last_apply_refused = Some(false);
                }
                let same = ledger
                    .current()
                    .filter(|now| !differs && now.configuration.identity == configuration.identity);
                match same.map(|now| (now, now.stage, now.configuration.cause)) {
                    Some((_, Stage::Live, _) | (_, Stage::Switching, Cause::Run)) if !retries => {
                        Role::Adjusts
                    }
                    Some((now, Stage::Switching, cause)) if cause != Cause::Run => {
                        Role::Joins(now.number)
                    }
                    Some((now, Stage::Failed, _))
                        if change.witnessed.contains(&(tree.clone(), now.number)) =>
                    {
                        verdict = now.fault.clone().map(Err);
                        Role::Joins(now.number)
                    }
                    _ => Role::Creates(ledger.add(configuration, change.order.origin.clone())),
                }
            }
        };

        let has_failed = verdict.is_some();
        if let Some(change) = self.change_mut(id) {
            change.parts.push(Part {
                tree: tree.clone(),
                role,
                is_switched: false,
                verdict,
                reverted: None,
            });
        }
        if let Role::Joins(number) = role
            && has_failed
        {
            self.revert_if_ordered(&tree, number);
        }
    }

    fn prepared(&mut self, id: u64, effects: &mut Vec<Effect>) {
        let Some(change) = self.change_in(id, Phase::Preparing) else { return };
        match change.expired.clone() {
            Some(fault) => self.refuse(id, &fault, effects),
            None => {
                change.phase = Phase::Committing;
                effects.push(Effect::Commit(id));
            }
        }
    }

    fn switched(&mut self, id: u64, tree: &str) {
        let Some(change) = self.change_in(id, Phase::Committing) else { return };
        let Some(part) =
            change.parts.iter_mut().find(|part| part.tree == tree && !part.is_switched)
        else {
            return;
        };
        let role = part.role;
        let reverts = change.reverts.clone();
        self.prepare_undo(id, tree, role);
        match role {
            Role::Creates(number) => self.put_into_effect(tree, Some(number)),
            Role::Removes => self.put_into_effect(tree, None),
            Role::Joins(_) | Role::Adjusts => {}
        }
        let parts = self.change_mut(id).into_iter().flat_map(|change| &mut change.parts);
        for part in parts.filter(|part| part.tree == tree) {
            part.is_switched = true;
        }
        if let (Role::Creates(number), Some((_, failed))) = (role, reverts)
            && let Some(failed) = self.revision_mut(tree, failed)
        {
            failed.rolled_back_by = Some(number);
        }
    }

    /// Makes a revision the one in effect, or none if the tree is removed. Whatever waits for the
    /// tree is superseded.
    fn put_into_effect(&mut self, tree: &str, number: Option<u64>) {
        let Some(ledger) = self.ledgers.get_mut(tree) else { return };
        let fallback = number.and_then(|number| ledger.fallback_for(ledger.get(number)?));
        let earlier = std::mem::replace(&mut ledger.in_effect, number);
        if let Some(new) = number.and_then(|number| ledger.get_mut(number)) {
            new.stage = Stage::Switching;
            new.fallback = fallback;
            // An apply has done this when it was checked, and another one may have been refused
            // since.
            if new.configuration.cause != Cause::Apply {
                ledger.is_last_apply_refused = Some(false);
            }
        }
        match earlier.and_then(|earlier| ledger.get_mut(earlier)) {
            Some(earlier) if earlier.stage == Stage::Live => earlier.stage = Stage::Replaced,
            Some(earlier) => {
                let earlier = earlier.number;
                self.conclude(tree, earlier, Stage::Superseded, Err(ChangeFault::Superseded));
            }
            None => {}
        }
        for part in self.parts_mut().filter(|part| part.tree == tree && part.is_switched) {
            part.verdict.get_or_insert(Err(ChangeFault::Superseded));
        }
    }

    /// Gives a revision its outcome, unless it has one, and passes it to the changes that follow
    /// the revision.
    fn conclude(&mut self, tree: &str, number: u64, stage: Stage, verdict: ChangeResult) {
        let Some(revision) =
            self.revision_mut(tree, number).filter(|revision| revision.is_under_way())
        else {
            return;
        };
        revision.stage = stage;
        revision.fault = verdict.clone().err();
        let cause = revision.configuration.cause;
        if stage == Stage::Failed
            && let Some(ledger) = self.ledgers.get_mut(tree)
            && let Some(served) = ledger.repeated().map(|it| it.number)
            && let Some(failed) = ledger.get_mut(number)
        {
            failed.fallback = Some(served);
        }
        if stage == Stage::Refused && cause == Cause::Apply {
            self.note_refused_apply(tree);
        }
        for part in self.parts_mut().filter(|part| part.follows(tree, number)) {
            part.verdict.get_or_insert_with(|| verdict.clone());
        }
        if matches!(verdict, Err(ChangeFault::Refused { .. } | ChangeFault::NotUp { .. })) {
            let queued = self.changes.iter_mut().filter(|change| change.reverts.is_none());
            for change in
                queued.filter(|change| matches!(change.phase, Phase::Queued | Phase::Checking))
            {
                change.witnessed.push((tree.to_owned(), number));
            }
        }
        self.revert_if_ordered(tree, number);
    }

    /// Queues the rollback of a failed revision ahead of all other changes, if a change that
    /// follows it has ordered one.
    fn revert_if_ordered(&mut self, tree: &str, number: u64) {
        let has_failed = self.revision(tree, number).is_some_and(|revision| {
            revision.stage == Stage::Failed
                && revision.fault.as_ref().is_some_and(ChangeFault::is_revertible)
        });
        let follows = |change: &&Change| change.parts.iter().any(|part| part.follows(tree, number));
        let ordered = self.changes.iter().filter(follows).find(|change| change.order.rollback);
        let Some(ordered) = ordered else { return };
        let has_nothing_to_restore = self.ledgers.get(tree).is_some_and(|ledger| {
            ledger.repeated().is_some_and(|served| ledger.before(number).next() == Some(served))
        });
        if !has_failed || has_nothing_to_restore || self.is_reverting(tree, number) {
            return;
        }
        let message = Some("rollback of a failed apply".to_owned());
        let origin = Origin { message, ..ordered.order.origin.clone() };
        let order = Order { origin, timeout: ordered.order.timeout, ..Order::default() };
        let change = self.new_change(order, Some((tree.to_owned(), number)));
        self.changes.insert(0, change);
    }

    /// Ends the turn of a change. Trees that it has already switched stay so.
    fn refuse(&mut self, id: u64, fault: &ChangeFault, effects: &mut Vec<Effect>) {
        let Some(change) = self.change_mut(id).filter(|change| change.phase != Phase::Waiting)
        else {
            return;
        };
        let was_committing = change.phase == Phase::Committing;
        change.phase = Phase::Waiting;
        // A one-shot that was killed because of the timeout has not failed.
        let fault = match &change.expired {
            Some(expired) if !was_committing => expired.clone(),
            _ => fault.clone(),
        };
        change.refusal = Some(fault.clone());
        let mut refused = Vec::new();
        for part in change.parts.iter_mut().filter(|part| !part.is_switched) {
            part.verdict.get_or_insert_with(|| Err(fault.clone()));
            refused.push((part.tree.clone(), part.role));
        }
        for (tree, role) in refused {
            if let Role::Creates(number) = role {
                self.conclude(&tree, number, Stage::Refused, Err(fault.clone()));
            }
            // A verdict may have been ignored during the commit.
            let current = self.ledgers.get(&tree).and_then(RevisionLedger::current);
            if let Some(current) = current
                && was_committing
                && current.stage == Stage::Switching
            {
                effects.push(Effect::Watch(tree.clone(), current.number));
            }
        }
    }

    fn observed(&mut self, tree: &str, subject: Subject, verdict: ChangeResult) {
        // The engine may already run the next revision, whose processes say nothing about this one.
        let is_in_doubt =
            self.changes.iter().filter(|change| change.phase == Phase::Committing).any(|change| {
                let replaces = |part: &Part| matches!(part.role, Role::Creates(_) | Role::Removes);
                change
                    .parts
                    .iter()
                    .any(|part| part.tree == tree && !part.is_switched && replaces(part))
            });
        match subject {
            Subject::Revision(_) if is_in_doubt => {}
            Subject::Revision(number) => self.conclude(
                tree,
                number,
                if verdict.is_ok() { Stage::Live } else { Stage::Failed },
                verdict,
            ),
            Subject::Change(id) => {
                let verdict = if is_in_doubt { Err(ChangeFault::Superseded) } else { verdict };
                let mut parts =
                    self.change_mut(id).into_iter().flat_map(|change| &mut change.parts);
                if let Some(part) = parts.find(|part| part.tree == tree) {
                    part.verdict.get_or_insert(verdict);
                }
            }
        }
    }

    /// Enforces expired timeouts, finishes what has an outcome, and gives the next change its turn.
    fn settle(&mut self, effects: &mut Vec<Effect>) {
        for change in
            self.changes.clone().into_iter().filter(|change| change.phase == Phase::Waiting)
        {
            let Some(fault) = change.expired else { continue };
            for part in &change.parts {
                if change.order.rollback
                    && part.verdict.is_none()
                    && let Some(number) = part.revision()
                {
                    self.conclude(&part.tree, number, Stage::Failed, Err(fault.clone()));
                }
            }
            // Without a rollback the revision goes on, and only this change stops waiting.
            for part in self.change_mut(change.id).into_iter().flat_map(|change| &mut change.parts)
            {
                part.verdict.get_or_insert_with(|| Err(fault.clone()));
            }
        }

        loop {
            if let Some(at) = self.changes.iter().position(|change| self.is_finished(change)) {
                let change = self.changes.remove(at);
                if let Some((tree, failed)) = &change.reverts {
                    let fault = change.parts.iter().find_map(|part| part.verdict.clone()?.err());
                    let verdict = change.refusal.clone().or(fault).map_or(Ok(()), Err);
                    for part in self.parts_mut().filter(|part| part.follows(tree, *failed)) {
                        part.reverted = Some(verdict.clone());
                    }
                }
                effects.push(Effect::Finish(Box::new(change)));
                continue;
            }

            if self
                .changes
                .iter()
                .any(|change| !matches!(change.phase, Phase::Queued | Phase::Waiting))
            {
                return;
            }
            // No change has its turn, so none is about to add a revision.
            self.prune_removed_trees();
            let Some(next) = self.changes.iter_mut().find(|change| change.phase == Phase::Queued)
            else {
                return;
            };

            let in_effect =
                |tree: &String| self.ledgers.get(tree).and_then(|ledger| ledger.in_effect);
            if next.reverts.as_ref().is_none_or(|(tree, failed)| in_effect(tree) == Some(*failed)) {
                next.phase = Phase::Checking;
                effects.push(Effect::Check(next.id));
                return;
            }
            // A later change has replaced the failed revision, and must not be rolled back in its
            // place.
            next.phase = Phase::Waiting;
            next.refusal = Some(ChangeFault::Superseded);
        }
    }

    /// Drops the ledgers of the trees that were removed longest ago, unless a change still needs
    /// them.
    fn prune_removed_trees(&mut self) {
        let Machine { changes, ledgers, removed, .. } = self;
        removed.retain(|tree| ledgers.get(tree).is_some_and(|ledger| ledger.in_effect.is_none()));
        for (tree, ledger) in &*ledgers {
            if ledger.in_effect.is_none() && !removed.contains(tree) {
                removed.push(tree.clone());
            }
        }
        let is_needed =
            |tree: &str| changes.iter().flat_map(|it| &it.parts).any(|part| part.tree == tree);
        let excess = removed.len().saturating_sub(KEPT_REMOVED);
        for tree in removed.extract_if(..excess, |tree| !is_needed(tree)) {
            ledgers.remove(&tree);
        }
    }

    fn is_finished(&self, change: &Change) -> bool {
        let is_reverting = |part: &Part| {
            part.revision().is_some_and(|number| self.is_reverting(&part.tree, number))
        };
        change.phase == Phase::Waiting
            && change.parts.iter().all(|part| part.verdict.is_some() && !is_reverting(part))
    }

    /// Reconciles the stored state with the configuration that a new daemon runs.
    fn start(
        &mut self,
        trees: Vec<(String, Configuration)>,
        origin: &Origin,
        is_cold: bool,
        effects: &mut Vec<Effect>,
    ) {
        let fault = ChangeFault::Interrupted(
            if is_cold { "woodward was started again" } else { "the daemon was replaced" }
                .to_owned(),
        );
        let identity_of = |tree: &str| {
            trees.iter().find(|(id, _)| id == tree).map(|(_, running)| &running.identity)
        };

        if is_cold {
            self.changes.clear();
            self.undo = None;
        }
        for change in self.changes.clone() {
            self.recover(&change, &identity_of, &fault);
        }

        for tree in self.ledgers.keys().cloned().collect::<Vec<_>>() {
            self.close(&tree, is_cold, &fault);
            if identity_of(&tree).is_none() {
                self.put_into_effect(&tree, None);
            }
        }

        for (tree, configuration) in trees {
            let ledger = self.ledgers.entry(tree.clone()).or_default();
            // A cold start runs every step. Otherwise only the runs of a refused apply matter, and
            // release 0.10 has kept the others too.
            if is_cold || ledger.is_last_apply_refused != Some(true) {
                ledger.builds.clear();
            }
            let current =
                ledger.current().filter(|now| now.configuration.identity == configuration.identity);
            if current.is_none_or(|current| is_cold && current.stage != Stage::Live) {
                let number = ledger.add(configuration, origin.clone());
                self.put_into_effect(&tree, Some(number));
            }
            if let Some(current) = self.ledgers.get(&tree).and_then(RevisionLedger::current)
                && current.is_under_way()
            {
                effects.push(Effect::Watch(tree.clone(), current.number));
            }
        }

        let timed =
            |change: &&Change| change.phase == Phase::Waiting && change.order.timeout.is_some();
        effects.extend(self.changes.iter().filter(timed).map(|change| Effect::Arm(change.id)));
    }

    /// Gives an outcome to the revisions of a tree that no daemon will continue.
    fn close(&mut self, tree: &str, is_cold: bool, fault: &ChangeFault) {
        for revision in self.ledgers.get(tree).cloned().unwrap_or_default().revisions {
            match revision.stage {
                Stage::Preparing => {
                    self.conclude(tree, revision.number, Stage::Refused, Err(fault.clone()))
                }
                Stage::Switching if is_cold => {
                    self.conclude(tree, revision.number, Stage::Superseded, Err(fault.clone()))
                }
                _ => {}
            }
        }
    }

    /// Continues a change of the previous daemon as far as it has taken effect. An automatic
    /// rollback starts over instead of being refused.
    fn recover<'t>(
        &mut self,
        change: &Change,
        identity_of: &dyn Fn(&str) -> Option<&'t String>,
        fault: &ChangeFault,
    ) {
        if change.phase == Phase::Committing {
            for part in &change.parts {
                let has_taken_effect = match part.role {
                    Role::Creates(number) => {
                        self.revision(&part.tree, number).is_some_and(|revision| {
                            identity_of(&part.tree) == Some(&revision.configuration.identity)
                        })
                    }
                    Role::Removes => identity_of(&part.tree).is_none(),
                    Role::Joins(_) | Role::Adjusts => true,
                };
                if has_taken_effect {
                    self.switched(change.id, &part.tree);
                }
            }
        }

        let Some(change) = self.change_mut(change.id) else { return };
        let has_begun = change.parts.iter().any(|part| part.is_switched);
        if change.reverts.is_some() && change.phase != Phase::Waiting && !has_begun {
            change.phase = Phase::Queued;
            change.parts = Vec::new();
            return;
        }

        for part in &mut change.parts {
            let verdict = match part.role {
                Role::Joins(_) => continue,
                Role::Creates(_) if part.is_switched => continue,
                Role::Removes if part.is_switched => Ok(()),
                _ => Err(fault.clone()),
            };
            part.verdict.get_or_insert(verdict);
        }

        if change.parts.is_empty() {
            change.refusal.get_or_insert_with(|| fault.clone());
        }
        change.phase = Phase::Waiting;
    }
}
