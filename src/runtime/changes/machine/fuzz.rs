//! The properties that the fuzz target checks for the machine. Unlike the search in `tests`, it has
//! many trees and long histories.

use std::collections::{BTreeMap, BTreeSet};

use super::ledger::KEPT;
use super::{
    Candidate, Cause, ChangeFault, ChangeInput, ChangeResult, Configuration, Effect, KEPT_REMOVED,
    Machine, Order, Origin, Phase, Stage, Subject,
};

/// Plays the part of the daemon.
#[derive(Default)]
struct World {
    machine: Machine,
    /// Whether the machine began empty. A damaged one must only not panic or hang.
    is_sound: bool,
    running: BTreeMap<String, Configuration>,
    /// The check, preparation or commit that is waiting for its answer.
    turn: Option<Effect>,
    /// The tree of the change that has its turn, and its next configuration.
    planned: Option<(String, Option<Configuration>)>,
    /// The submitted changes that have no outcome yet.
    unfinished: BTreeSet<u64>,
    finished: BTreeSet<u64>,
}

/// Starts a daemon with a `stored` machine, and carries out one action for every two bytes of
/// `script`.
pub(in crate::changes) fn run(stored: Option<Machine>, script: &[u8]) {
    let is_sound = stored.is_none();
    let mut world = World { machine: stored.unwrap_or_default(), is_sound, ..World::default() };
    // No daemon counts far enough to overflow.
    let revisions = world.machine.ledgers.values().flat_map(|ledger| &ledger.revisions);
    if revisions
        .map(|revision| revision.number)
        .chain([world.machine.last_id])
        .any(|n| n > u64::MAX / 2)
    {
        return;
    }

    world.running.insert("t0".to_owned(), release(0));
    world.restart(false);

    for &[action, argument] in script.as_chunks().0 {
        let tree = format!("t{}", argument % 32);
        match action % 8 {
            0 => world.submit(argument),
            1 | 2 => world.answer(&tree, action / 8),
            3 => world.observe(&tree, if argument < 128 { Ok(()) } else { Err(timed_out()) }),
            4 => world.expire(argument),
            5 => world.restart(argument % 2 == 1),
            // Whole changes make long histories likely.
            _ => {
                world.submit(argument / 32);
                (0..3).for_each(|_| world.answer(&tree, action / 8));
                world.observe(&tree, Ok(()));
            }
        }
        if is_sound {
            world.check();
        }
    }

    if is_sound {
        world.finish();
    }
}

fn release(number: u8) -> Configuration {
    Configuration::new(format!("v{number}"), Cause::Apply, String::new())
}

fn timed_out() -> ChangeFault {
    ChangeFault::TimedOut(String::new())
}

impl World {
    fn step(&mut self, event: ChangeInput) {
        for effect in self.machine.step(event) {
            match effect {
                Effect::Check(_) | Effect::Prepare(_) | Effect::Commit(_) => {
                    let other = self.turn.replace(effect);
                    assert!(
                        other.is_none() || !self.is_sound,
                        "{other:?} overlaps with {:?}",
                        self.turn
                    );
                }
                Effect::Finish(change) => {
                    self.unfinished.remove(&change.id);
                    assert!(
                        self.finished.insert(change.id) || !self.is_sound,
                        "{change:?} finished twice"
                    );
                }
                Effect::Abort(_) | Effect::Watch(..) | Effect::Arm(_) => {}
            }
        }
    }

    fn submit(&mut self, flags: u8) {
        // Each step costs time in proportion to the length of the queue.
        if self.machine.changes.len() < 8 {
            self.unfinished.insert(self.machine.next_id());
            let timeout = (flags & 2 != 0).then_some(1000);
            self.step(ChangeInput::Submit(Order {
                rollback: flags & 1 != 0,
                timeout,
                ..Order::default()
            }));
        }
    }

    /// Answers the change that has its turn. `choice` is 0 for a removal, 1 for a refusal, and
    /// otherwise a release.
    fn answer(&mut self, tree: &str, choice: u8) {
        match self.turn.take() {
            Some(Effect::Check(id) | Effect::Prepare(id) | Effect::Commit(id)) if choice == 1 => {
                let invalid = Some((
                    tree.to_owned(),
                    Configuration { identity: String::new(), ..release(0) },
                ));
                let fault = ChangeFault::Refused { code: 1, error: String::new() };
                self.step(ChangeInput::Refused { id, fault, invalid });
            }
            Some(Effect::Check(id)) => {
                let wanted = (tree.to_owned(), (choice != 0).then(|| release(choice % 4)));
                let (tree, next) = self.rollback_of(id).unwrap_or(wanted);
                let candidate = next.clone().map_or(Candidate::Remove, |configuration| {
                    let differs = self
                        .running
                        .get(&tree)
                        .is_none_or(|it| it.identity != configuration.identity);
                    Candidate::Configure { configuration, differs, retries: choice >= 16 }
                });
                self.planned = Some((tree.clone(), next));
                self.step(ChangeInput::Checked { id, trees: vec![(tree, candidate)] });
            }
            Some(Effect::Prepare(id)) => self.step(ChangeInput::Prepared { id }),
            Some(Effect::Commit(id)) => {
                let Some((tree, next)) = self.planned.take() else { return };
                self.running.remove(&tree);
                self.running.extend(next.map(|next| (tree.clone(), next)));
                self.step(ChangeInput::Switched { id, tree });
                self.step(ChangeInput::Committed { id });
            }
            _ => {}
        }
    }

    /// Returns what a change restores, if it is an automatic rollback.
    fn rollback_of(&self, id: u64) -> Option<(String, Option<Configuration>)> {
        let (tree, failed) = self.machine.change(id)?.reverts.clone()?;
        let source = self.machine.revision(&tree, failed)?.fallback;
        let earlier = source.and_then(|number| self.machine.revision(&tree, number));
        assert!(
            earlier.is_some() == source.is_some() || !self.is_sound,
            "the way back of {tree} was dropped"
        );
        let next = earlier.map(|it| Configuration {
            cause: Cause::Rollback,
            source,
            ..it.configuration.clone()
        });
        Some((tree, next))
    }

    /// Gives a verdict to everything that is watched in a tree.
    fn observe(&mut self, tree: &str, verdict: ChangeResult) {
        let has_no_revision = |part: &super::Part| part.tree == tree && part.revision().is_none();
        let waiting = self.machine.changes.iter().filter(|change| change.phase == Phase::Waiting);
        let changes = waiting.filter(|change| change.parts.iter().any(has_no_revision));
        let mut subjects: Vec<Subject> = changes.map(|change| Subject::Change(change.id)).collect();
        subjects.extend(
            self.machine.ledgers.get(tree).and_then(|it| it.in_effect).map(Subject::Revision),
        );
        for subject in subjects {
            self.step(ChangeInput::Observed {
                tree: tree.to_owned(),
                subject,
                verdict: verdict.clone(),
            });
        }
    }

    fn expire(&mut self, index: u8) {
        let mut timed = self.machine.changes.iter().filter(|change| change.order.timeout.is_some());
        if let Some(id) = timed.nth(usize::from(index % 4)).map(|change| change.id) {
            self.step(ChangeInput::Expired { id, fault: timed_out() });
        }
    }

    /// Replaces the daemon. The next one knows only what was stored.
    fn restart(&mut self, is_cold: bool) {
        let stored = serde_json::to_vec(&self.machine).expect("JSON");
        assert_eq!(serde_json::from_slice::<Machine>(&stored).expect("a machine"), self.machine);
        self.turn = None;
        if is_cold {
            self.unfinished.clear();
        }
        let cause = if is_cold { Cause::Run } else { Cause::Found };
        let found = |configuration| Configuration { cause, source: None, ..configuration };
        let trees = self.running.clone().into_iter().map(|(tree, it)| (tree, found(it))).collect();
        self.step(ChangeInput::Started { trees, origin: Origin::default(), is_cold });
    }

    /// Checks that the ledgers name what runs, and that their size is bounded.
    fn check(&self) {
        let ledgers = &self.machine.ledgers;
        let in_effect = ledgers
            .iter()
            .filter_map(|(tree, it)| Some((tree, &it.current()?.configuration.identity)));
        assert!(
            in_effect.eq(self.running.iter().map(|(tree, it)| (tree, &it.identity))),
            "{ledgers:?}"
        );
        for ledger in ledgers.values() {
            assert!(ledger.revisions.is_sorted_by(|one, next| one.number < next.number));
            assert!(ledger.revisions.len() <= 2 * KEPT + 4, "{ledger:?}");
            let mut active = ledger
                .revisions
                .iter()
                .filter(|it| matches!(it.stage, Stage::Live | Stage::Switching));
            assert!(active.all(|revision| Some(revision.number) == ledger.in_effect), "{ledger:?}");
        }
        if self.machine.changes.is_empty() {
            assert!(ledgers.len() <= self.running.len() + KEPT_REMOVED, "{:?}", ledgers.keys());
        }
    }

    /// Lets everything succeed, and checks that each change and each revision gets an outcome.
    fn finish(&mut self) {
        // A change takes three answers, and so does its rollback.
        for _ in 0..=6 * self.machine.changes.len() {
            self.answer("t0", 2);
        }
        (0..32).for_each(|n| self.observe(&format!("t{n}"), Ok(())));
        self.check();
        assert!(
            self.machine.changes.is_empty() && self.unfinished.is_empty(),
            "{:?}",
            self.machine.changes
        );
        let mut revisions = self.machine.ledgers.values().flat_map(|ledger| &ledger.revisions);
        assert_eq!(revisions.find(|revision| revision.is_under_way()), None);
    }
}
