//! Writes the dispatcher's state to the state log. See [`crate::recovery::state_log`].
//!
//! The changes from each decision are collected in one record. It is written before any start is
//! sent to the keeper, so that no unrecorded generation runs, and again at the end of the turn.
//! Only then are exits acknowledged to the keeper, which stores them until that point.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use woodward_engine::{Effect, Gen, Output, PathId, Time};
use woodward_host::os::channels::notify::NotifyServer;
use woodward_host::os::clock;
use woodward_host::record::events::kinds::EventKind;
use woodward_model::util::task::spawn;

use super::{Dispatcher, LiveGeneration};
use crate::durable::Durable;
use crate::probes::busy::{SavedOperations, SavedWait};
use crate::recovery::generations::GenerationBound;
use crate::recovery::state_log::{
    LogRecord, NotifiedState, RETRY_DELAY, SavedEnd, SavedPath, StateLog, StopSent,
};

const SAVED_AGAIN: &str = "saving the run state works again";

/// The files that the next daemon continues from, and the changes that are not in them yet.
pub(super) struct Persistence {
    pub(super) state_log: StateLog,
    durable: Durable,
    /// The run state directory.
    pub(super) run: Option<PathBuf>,
    pub(super) generation_bound: GenerationBound,
    /// The unsaved changes from the inputs of this turn that have been fully handled.
    committed: Unsaved,
    /// The unsaved changes from the input that is being handled. They are discarded if it causes a
    /// panic.
    pub(super) uncommitted: Unsaved,
    /// The sd_notify states that were restored from the state log, until their services are
    /// adopted.
    pub(super) restored_notifications: BTreeMap<String, NotifiedState>,
    /// The generations whose sd_notify state has changed since it was written to the state log.
    pub(super) unsaved_notifications: BTreeSet<Gen>,
    /// The generations that have passed a step in this turn, each with what it was sent to make it
    /// stop.
    pub(super) passed_steps: Vec<(Gen, Option<StopSent>)>,
    /// When to try the run state again after a file other than the state log could not be written.
    retry_at: Option<Time>,
}

impl Persistence {
    pub(super) fn new(state_log: StateLog, durable: Durable, run: Option<PathBuf>) -> Persistence {
        Persistence {
            state_log,
            durable,
            run: run.clone(),
            generation_bound: GenerationBound::open(run.map(|run| run.join("generations"))),
            committed: Unsaved::default(),
            uncommitted: Unsaved::default(),
            restored_notifications: BTreeMap::new(),
            unsaved_notifications: BTreeSet::new(),
            passed_steps: Vec::new(),
            retry_at: None,
        }
    }
}

/// Changes that have not been written to the state log yet.
#[derive(Default)]
pub(super) struct Unsaved {
    /// The changes, except for removed paths.
    record: LogRecord,
    /// The removed paths, each with the number of entries that `record.paths` had at the time of
    /// the removal.
    removed: Vec<(String, usize)>,
    /// The exits to acknowledge to the keeper once they are in the state log.
    unacknowledged: Vec<(Arc<str>, Gen)>,
}

impl Unsaved {
    /// Queues the acknowledgement of an exit until the next write.
    pub(super) fn acknowledge_later(&mut self, path: Arc<str>, generation: Gen) {
        self.unacknowledged.push((path, generation));
    }

    /// Replaces the operations that wait for busy services.
    pub(super) fn set_deferred(&mut self, waits: Vec<SavedWait>, others: SavedOperations) {
        self.record.operations = Some(others);
        self.record.deferred = Some(waits);
    }

    /// Records that a tree has terminated.
    pub(super) fn add_tree_end(&mut self, tree: String, how: SavedEnd) {
        self.record.ends.push((tree, how));
    }

    fn append(&mut self, later: &mut Unsaved) {
        let noted = self.record.paths.len();
        let gone = std::mem::take(&mut later.removed);
        self.removed.extend(gone.into_iter().map(|(path, before)| (path, noted + before)));
        self.record.append(&mut later.record);
        self.unacknowledged.append(&mut later.unacknowledged);
    }

    fn remove_path(&mut self, path: String) {
        self.removed.push((path, self.record.paths.len()));
    }

    /// Returns the record to write. A reader applies removals first, so entries from before a
    /// removal are dropped here. Otherwise an instance that was added and removed in one turn
    /// would be restored and started.
    fn finish_record(&mut self) -> &mut LogRecord {
        let gone = std::mem::take(&mut self.removed);
        if !gone.is_empty() {
            let last: HashMap<&str, usize> =
                gone.iter().map(|(path, at)| (path.as_str(), *at)).collect();
            let mut noted = 0;
            self.record.paths.retain(|path| {
                noted += 1;
                last.get(&*path.path).is_none_or(|&before| noted > before)
            });
        }
        self.record.gone.extend(gone.into_iter().map(|(path, _)| path));
        &mut self.record
    }

    fn clear(&mut self) {
        self.record.clear();
        self.removed.clear();
    }
}

impl Dispatcher {
    /// Queues the engine's new effects and stages the paths that it has changed. If the effects
    /// include a start, it writes the state log at once.
    pub(super) fn collect_effects(&mut self) {
        let starts = self
            .queues
            .new_effects
            .iter()
            .any(|output| matches!(output, Output::Effect(Effect::Start { .. })));
        self.queues.effects.extend(self.queues.new_effects.drain(..));
        let mut changed = std::mem::take(&mut self.queues.changed);
        self.engine.take_changed(&mut changed);
        self.publisher.add_engine_changes(&changed);
        self.dynamic.note_changes(&changed);
        for id in changed.drain(..) {
            if self.persistence.state_log.is_enabled() {
                self.stage_path(id);
            }
        }
        self.queues.changed = changed;
        if starts {
            self.write_state_log();
        }
    }

    fn stage_path(&mut self, id: PathId) {
        match self.engine.saved(id) {
            Some(saved) => {
                self.persistence.uncommitted.record.paths.push(self.to_saved_path(saved, Some(id)))
            }
            None => self.persistence.uncommitted.remove_path(self.engine.path(id)),
        }
    }

    fn to_saved_path(
        &self,
        saved: woodward_engine::adopt::SavedPath,
        id: Option<PathId>,
    ) -> SavedPath {
        let id = id.or_else(|| self.engine.find(&saved.path));
        let trial = id.map(|id| self.engine.trial(id)).unwrap_or_default();
        let key = saved.child.as_ref().and_then(|child| child.key);
        let arguments =
            key.and_then(|key| self.table.worker(key)).map(|entry| entry.arguments.to_vec());
        SavedPath::from_engine(saved, arguments.unwrap_or_default()).with_trial(trial)
    }

    /// Writes the staged changes, and then acknowledges the exits among them.
    pub(super) fn write_state_log(&mut self) {
        self.commit();
        let entry = self.persistence.committed.finish_record();
        if !entry.is_empty() {
            entry.generation = self.engine.last_generation().0;
            entry.incident = self.engine.last_incident().0;
            let written = self.persistence.state_log.write(entry);
            entry.clear();
            if written.is_err() {
                self.schedule_retry();
            }
            self.report_write_error(written);
        }
        self.acknowledge();
    }

    /// Discards the staged changes when all trees have terminated, because there is nothing left
    /// for another daemon to take over.
    pub(super) fn discard_unsaved(&mut self) {
        self.commit();
        self.persistence.committed.clear();
        self.acknowledge();
    }

    fn acknowledge(&mut self) {
        for (path, generation) in self.persistence.committed.unacknowledged.drain(..) {
            self.context.os.acknowledge(&path, generation.0);
        }
    }

    /// Marks the changes from the previous input as safe to write, now that it has been handled
    /// without a panic.
    pub(super) fn commit(&mut self) {
        self.persistence.committed.append(&mut self.persistence.uncommitted);
    }

    /// Writes the changes from earlier inputs, and discards those from the current one.
    pub(super) fn save_committed(&mut self) {
        self.persistence.uncommitted = Unsaved::default();
        self.write_state_log();
    }

    /// Writes all changes at the end of a turn, and rewrites the log if necessary.
    pub(super) fn save_changes(&mut self) {
        if self.persistence.state_log.is_enabled() {
            self.persistence
                .uncommitted
                .record
                .annotations
                .extend(self.annotations.take_changed(false));
            let changed = std::mem::take(&mut self.persistence.unsaved_notifications);
            let states = changed
                .iter()
                .filter_map(|generation| self.live.get(generation)?.notified().cloned());
            self.persistence.uncommitted.record.notified.extend(states);
        } else {
            self.annotations.discard_changes();
            self.persistence.unsaved_notifications.clear();
        }
        self.write_state_log();
        if self.persistence.state_log.is_removed() {
            // The applied configuration may be gone too, and the next daemon would then read the
            // current tree files.
            let _ = self.configuration.applied.load().keep();
            self.persistence.durable.restore_copies();
            self.save_everything();
        } else if self.persistence.state_log.needs_rewrite() {
            self.save_everything();
        }
        self.retry_other_files();
    }

    /// Reports that a file of the run state other than the state log could not be written. The
    /// problem ends when a retry succeeds.
    pub(super) fn report_unsaved(&mut self, path: &str, generation: Gen, text: String) {
        self.record.note(path, generation.0, EventKind::NotKept, text);
        if self.persistence.retry_at.is_none() {
            self.plan_retry_of_other_files();
        }
    }

    fn retry_other_files(&mut self) {
        if self.persistence.retry_at.take_if(|at| *at <= clock::now()).is_none() {
            return;
        }

        // Both failures are one problem, so the state log must work too.
        if !self.persistence.state_log.has_failed()
            && self.configuration.applied.load().keep().is_ok()
        {
            self.record.note("", 0, EventKind::KeptAgain, SAVED_AGAIN.to_owned());
        } else {
            self.plan_retry_of_other_files();
        }
    }

    fn plan_retry_of_other_files(&mut self) {
        self.persistence.retry_at = Some(clock::now() + RETRY_DELAY);
        self.schedule_retry();
    }

    /// Records the stop signals of this turn, and releases the hooks that the state log now shows
    /// to be over. Call this after the signals have left the daemon, so that a crash cannot
    /// lose one.
    pub(super) fn save_passed_steps(&mut self) {
        if self.persistence.passed_steps.is_empty() {
            return;
        }
        let passed = std::mem::take(&mut self.persistence.passed_steps);
        for &(generation, sent) in &passed {
            if let Some(live) = self.live.get_mut(&generation)
                && let Some(sent) = sent
            {
                live.stop_sent = Some(sent);
                self.persistence
                    .uncommitted
                    .record
                    .stops
                    .get_or_insert_default()
                    .push((generation.0, sent));
            }
        }
        self.write_state_log();
        for live in passed.iter().filter_map(|(generation, _)| self.live.get(generation)) {
            live.worker.release_recorded_hook();
        }
    }

    /// Rewrites the state log with the complete state.
    pub(super) fn save_everything(&mut self) {
        if !self.persistence.state_log.is_enabled() {
            return;
        }

        let saved = self.engine.save();
        let all = LogRecord {
            generation: saved.last_generation.0,
            incident: saved.last_incident.0,
            paths: saved.paths.into_iter().map(|saved| self.to_saved_path(saved, None)).collect(),
            gone: Vec::new(),
            annotations: self.annotations.take_changed(true),
            ends: self.trees.ends.iter().map(|(tree, how)| (tree.clone(), (*how).into())).collect(),
            notified: self
                .live
                .values()
                .filter_map(LiveGeneration::notified)
                .filter(|notified| notified.has_content())
                .cloned()
                .collect(),
            operations: Some(self.busy.saved.1.clone())
                .filter(|it| *it != SavedOperations::default()),
            deferred: Some(self.busy.saved.0.clone()).filter(|waits| !waits.is_empty()),
            stops: Some(
                self.live
                    .iter()
                    .filter_map(|(generation, live)| Some((generation.0, live.stop_sent?)))
                    .collect(),
            ),
        };

        self.persistence.committed.clear();
        self.persistence.uncommitted.clear();
        match self.persistence.state_log.rewrite(&all) {
            Ok(false) => {}
            Ok(true) => {
                // The disk may have been full, so the applied configuration is saved again too.
                if self.configuration.applied.load().keep().is_ok() {
                    self.persistence.retry_at = None;
                    self.record.note("", 0, EventKind::KeptAgain, SAVED_AGAIN.to_owned());
                } else {
                    self.plan_retry_of_other_files();
                }
            }
            Err(error) => self.report_write_error(Err(error)),
        }

        if self.persistence.state_log.has_failed() {
            self.schedule_retry();
        }
    }

    /// Requests a turn after the retry delay, since no input may arrive for days.
    fn schedule_retry(&self) {
        let inbox = self.inbox.clone();
        spawn(async move {
            tokio::time::sleep(RETRY_DELAY).await;
            inbox.request_turn();
        });
    }

    /// Watches the run directory, so that deleted files are recreated.
    pub(super) fn watch_run_state(&mut self) {
        let inbox = self.inbox.clone();
        let notify = self.context.notify.as_ref().map(NotifyServer::restorer);
        self.persistence.state_log.watch(move || {
            if let Some(restore) = &notify {
                restore();
            }
            inbox.request_turn();
        });
    }

    fn report_write_error(&self, written: io::Result<()>) {
        if let Err(error) = written {
            let text = format!("cannot save the run state: {error}");
            self.record.note("", 0, EventKind::NotKept, text);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_instance_added_and_removed_in_one_turn_stays_removed() {
        let mut turn = Unsaved::default();
        for (path, is_there) in
            [("t/w#1", true), ("t/w#2", false), ("t/w#1", true), ("t/w#1", false), ("t/w#2", true)]
        {
            let mut event = Unsaved::default();
            if is_there {
                let mut saved = SavedPath::default();
                (saved.path, saved.generation) = (path.to_owned(), 1);
                event.record.paths.push(saved);
            } else {
                event.remove_path(path.to_owned());
            }
            turn.append(&mut event);
        }
        let entry = turn.finish_record();
        assert_eq!(entry.paths.iter().map(|saved| &*saved.path).collect::<Vec<_>>(), ["t/w#2"]);
        assert_eq!(entry.gone, ["t/w#2", "t/w#1"]);
    }
}
