//! Writes the dispatcher's state to the state log. See [`crate::runtime::state_log`].
//!
//! The changes from each decision are collected in one record. It is written before any start is sent to the
//! keeper, so that no unrecorded generation runs, and again at the end of the turn. Only then are exits
//! acknowledged to the keeper, which stores them until that point.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;

use woodward_engine::{Effect, PathId};

use super::{Gen, Kernel, Live};
use crate::os::clock;
use crate::os::notify::NotifyServer;
use crate::record::fact::FactLine;
use crate::runtime::journal::{Entry, RETRY_DELAY, SavedEnd, SavedPath};

/// Changes that have not been written to the state log yet.
#[derive(Default)]
pub(super) struct Unsaved {
    /// The changes, except for removed paths.
    entry: Entry,
    /// The removed paths, each with the number of entries that `record.paths` had at the time of the removal.
    gone: Vec<(String, usize)>,
    /// The exits to acknowledge to the keeper once they are in the state log.
    unacknowledged: Vec<(Arc<str>, Gen)>,
}

impl Unsaved {
    /// Queues the acknowledgement of an exit until the next write.
    pub(super) fn acknowledge_later(&mut self, path: Arc<str>, generation: Gen) {
        self.unacknowledged.push((path, generation));
    }

    /// Records that a tree has terminated.
    pub(super) fn end(&mut self, tree: String, how: SavedEnd) {
        self.entry.ends.push((tree, how));
    }

    fn append(&mut self, later: &mut Unsaved) {
        let noted = self.entry.paths.len();
        let gone = std::mem::take(&mut later.gone);
        self.gone.extend(gone.into_iter().map(|(path, before)| (path, noted + before)));
        self.entry.append(&mut later.entry);
        self.unacknowledged.append(&mut later.unacknowledged);
    }

    fn is_gone(&mut self, path: String) {
        self.gone.push((path, self.entry.paths.len()));
    }

    /// Returns the record to write. A reader applies removals first, so entries from before a removal are
    /// dropped here. Otherwise an instance that was added and removed in one turn would be restored and
    /// started.
    fn settle(&mut self) -> &mut Entry {
        let gone = std::mem::take(&mut self.gone);
        if !gone.is_empty() {
            let last: HashMap<&str, usize> = gone.iter().map(|(path, at)| (path.as_str(), *at)).collect();
            let mut noted = 0;
            self.entry.paths.retain(|path| {
                noted += 1;
                last.get(&*path.path).is_none_or(|&before| noted > before)
            });
        }
        self.entry.gone.extend(gone.into_iter().map(|(path, _)| path));
        &mut self.entry
    }

    fn forget(&mut self) {
        self.entry.clear();
        self.gone.clear();
    }
}

impl Kernel {
    /// Queues the engine's new effects and stages the paths that it has changed. If the effects include a
    /// start, it writes the state log at once.
    pub(super) fn follow(&mut self) {
        let starts = self.decided.iter().any(|effect| matches!(effect, Effect::Start { .. }));
        self.effects.extend(self.decided.drain(..));
        let mut changed = std::mem::take(&mut self.changed);
        self.engine.take_changed(&mut changed);
        self.publisher.hear(&changed);
        for id in changed.drain(..) {
            if self.journal.is_on() {
                self.note(id);
            }
        }
        self.changed = changed;
        if starts {
            self.keep();
        }
    }

    fn note(&mut self, id: PathId) {
        match self.engine.saved(id) {
            Some(saved) => self.unsaved.entry.paths.push(self.words(saved, Some(id))),
            None => self.unsaved.is_gone(self.engine.path(id)),
        }
    }

    fn words(&self, saved: woodward_engine::adopt::SavedPath, id: Option<PathId>) -> SavedPath {
        let id = id.or_else(|| self.engine.find(&saved.path));
        let trial = id.map(|id| self.engine.trial(id)).unwrap_or_default();
        let key = saved.child.as_ref().and_then(|child| child.key);
        let arguments = key.and_then(|key| self.table.worker(key)).map(|entry| entry.arguments.to_vec());
        SavedPath::of(saved, arguments.unwrap_or_default()).with_trial(trial)
    }

    /// Writes the staged changes, and then acknowledges the exits among them.
    pub(super) fn keep(&mut self) {
        self.commit();
        let entry = self.committed.settle();
        if !entry.is_empty() {
            entry.generation = self.engine.last_generation().0;
            entry.incident = self.engine.last_incident().0;
            let written = self.journal.write(entry);
            entry.clear();
            if written.is_err() {
                self.try_later();
            }
            self.say_if_lost(written);
        }
        self.acknowledge();
    }

    /// Discards the staged changes when all trees have terminated, because there is nothing left for another
    /// daemon to take over.
    pub(super) fn save_nothing(&mut self) {
        self.commit();
        self.committed.forget();
        self.acknowledge();
    }

    fn acknowledge(&mut self) {
        for (path, generation) in self.committed.unacknowledged.drain(..) {
            self.context.os.acknowledge(&path, generation.0);
        }
    }

    /// Marks the changes from the previous input as safe to write, now that it has been handled without a
    /// panic.
    pub(super) fn commit(&mut self) {
        self.committed.append(&mut self.unsaved);
    }

    /// Writes the changes from earlier inputs, and discards those from the current one.
    pub(super) fn save_committed(&mut self) {
        self.unsaved = Unsaved::default();
        self.keep();
    }

    /// Writes all changes at the end of a turn, and rewrites the log if necessary.
    pub(super) fn save_changes(&mut self) {
        if self.journal.is_on() {
            self.unsaved.entry.annotations.extend(self.annotations.take_changed(false));
            let spoken = std::mem::take(&mut self.spoken);
            let words = spoken.iter().filter_map(|spoken| self.live.get(spoken)?.notified().cloned());
            self.unsaved.entry.notified.extend(words);
        }
        self.keep();
        if self.journal.is_removed() {
            // The applied configuration may be gone too, and the next daemon would then read the current tree
            // files.
            let _ = self.applied.load().keep();
            self.save_everything();
        } else if self.journal.wants_all() {
            self.save_everything();
        }
    }

    /// Rewrites the state log with the complete state.
    pub(super) fn save_everything(&mut self) {
        if !self.journal.is_on() {
            return;
        }
        let saved = self.engine.save();
        let all = Entry {
            generation: saved.last_generation.0,
            incident: saved.last_incident.0,
            paths: saved.paths.into_iter().map(|saved| self.words(saved, None)).collect(),
            gone: Vec::new(),
            annotations: self.annotations.take_changed(true),
            ends: self.trees.ends.iter().map(|(tree, how)| (tree.clone(), (*how).into())).collect(),
            notified: self
                .live
                .values()
                .filter_map(Live::notified)
                .filter(|said| said.lasts())
                .cloned()
                .collect(),
        };
        self.committed.forget();
        self.unsaved.forget();
        match self.journal.rewrite(&all) {
            Ok(false) => {}
            Ok(true) => {
                // The disk may have been full, so the applied configuration is saved again too.
                let _ = self.applied.load().keep();
                let text = "the run state is being saved again".to_owned();
                self.record.fact(FactLine::note(clock::wall(), 0, "", 0, "kept_again", text));
            }
            Err(error) => self.say_if_lost(Err(error)),
        }
        if self.journal.is_lost() {
            self.try_later();
        }
    }

    /// Requests a turn after the retry delay, since no input may arrive for days.
    fn try_later(&self) {
        let inbox = self.inbox.clone();
        tokio::spawn(async move {
            tokio::time::sleep(RETRY_DELAY).await;
            inbox.call();
        });
    }

    /// Watches the run directory, so that deleted files are recreated.
    pub(super) fn watch_run_state(&mut self) {
        let inbox = self.inbox.clone();
        let notify = self.context.notify.as_ref().map(NotifyServer::restorer);
        self.journal.watch(move || {
            notify.iter().for_each(|restore| restore());
            inbox.call();
        });
    }

    fn say_if_lost(&self, written: io::Result<()>) {
        if let Err(error) = written {
            let text = format!("cannot save the run state: {error}");
            self.record.fact(FactLine::note(clock::wall(), 0, "", 0, "not_kept", text));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_came_and_went_in_one_turn_is_not_there_again() {
        let mut turn = Unsaved::default();
        for (path, is_there) in
            [("t/w#1", true), ("t/w#2", false), ("t/w#1", true), ("t/w#1", false), ("t/w#2", true)]
        {
            let mut event = Unsaved::default();
            match is_there {
                true => {
                    let mut saved = SavedPath::default();
                    (saved.path, saved.generation) = (path.to_owned(), 1);
                    event.entry.paths.push(saved);
                }
                false => event.is_gone(path.to_owned()),
            }
            turn.append(&mut event);
        }
        let entry = turn.settle();
        assert_eq!(entry.paths.iter().map(|saved| &*saved.path).collect::<Vec<_>>(), ["t/w#2"]);
        assert_eq!(entry.gone, ["t/w#2", "t/w#1"]);
    }
}
