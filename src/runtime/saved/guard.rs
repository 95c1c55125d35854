//! Keeps the stored decisions in line with those that this daemon knows.

use std::collections::BTreeSet;
use std::sync::Arc;

use woodward_host::record::format::is_within;
use woodward_model::util::task::{spawn, spawn_blocking};

use super::{Decisions, Saver, files};
use crate::dispatcher::inbox::Input;
use crate::durable::Data;

impl Saver {
    fn running_trees(&self) -> BTreeSet<String> {
        self.applied.load().sources().iter().map(|source| source.id.clone()).collect()
    }

    /// Updates the copy for the next daemon, has the files of the running trees restored if they
    /// disappear, and reports those that cannot be read. The caller holds the turn.
    pub(super) fn guard(&self) {
        let known = self.saved.known.load_full();
        if let Some(copy) = &self.saved.copy {
            self.durable.copy(
                Data::Decisions(String::new()),
                copy.clone(),
                self.saved.encode_copy(),
            );
        }

        let Some(directory) = &self.saved.directory else { return };
        let running = self.running_trees();
        let subtree = self.applied.load().options().at;
        // The daemons of a tree's subtrees share its file, and each answers only for its own stops.
        let is_own = |key: &String| {
            subtree
                .as_ref()
                .is_none_or(|at| key.strip_prefix("stop/").is_some_and(|it| is_within(it, at)))
        };
        for (tree, decisions) in &known.local {
            let data = Data::Decisions(tree.clone());
            if running.contains(tree)
                && !known.unreadable.contains_key(tree)
                && decisions.keys().any(is_own)
            {
                self.durable.adopt(
                    data,
                    files::file(directory, tree),
                    files::encode(decisions).into(),
                );
            } else {
                self.durable.release(&data);
            }
        }

        for tree in running.iter().chain(known.unreadable.keys()).filter(|tree| !tree.is_empty()) {
            let failure =
                if running.contains(tree) { self.saved.check_readable(tree).err() } else { None };
            let problem =
                failure.map(|it| format!("{}; {}", it.message, it.hint.unwrap_or_default()));
            self.record
                .set_storage_problem(&files::file(directory, tree).display().to_string(), problem);
        }
        let whole = known.unreadable.get("").map(|why| {
            format!(
                "cannot read the stops and variables saved with --save: {}: {why}",
                directory.display()
            )
        });
        self.record.set_storage_problem(&directory.display().to_string(), whole);
    }

    /// Calls [`Saver::guard`] soon, because a tree may have been added or removed.
    pub(crate) fn review(self: &Arc<Self>) {
        let saver = self.clone();
        spawn(async move {
            let _turn = saver.turn.lock().await;
            saver.guard();
        });
    }

    /// Takes over the decisions in the files that the copy in the run state lacks. The services do
    /// not wait for this, because the disk may hang.
    pub(super) async fn catch_up_with_files(self: Arc<Self>) {
        if !self.saved.is_resumed {
            return;
        }
        let Some(directory) = self.saved.directory.clone() else { return };

        for tree in self.running_trees() {
            let in_memory =
                || self.saved.known.load().local.get(&tree).cloned().unwrap_or_default();
            let before = in_memory();
            let read = spawn_blocking({
                let directory = directory.clone();
                let tree = tree.clone();
                move || files::read(&directory, &tree)
            });

            // The writer restores a file that is missing or damaged.
            let mut stored: Decisions = read.await.ok().and_then(Result::ok).unwrap_or_default();
            let has_ended =
                |key: &str| self.saved.ended.iter().any(|it| key.strip_prefix("stop/") == Some(it));
            stored.retain(|key, _| before.contains_key(key) || !has_ended(key));

            let _turn = self.turn.lock().await;
            if !stored.is_empty() && stored != before && in_memory() == before {
                let content = files::encode(&stored).into();
                self.durable.put(
                    Data::Decisions(tree.clone()),
                    files::file(&directory, &tree),
                    content,
                );
                self.saved.update(|known| known.store(&tree, Ok(stored)));
                self.guard();
                self.inbox.post(Input::SavedChanged);
            }
        }
    }
}
