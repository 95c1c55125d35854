//! What each file should contain, and which files may differ from that. There is no I/O here.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use woodward_model::util::sort::StableSort;

use super::disk::{Attempt, Outcome};
use super::{Content, Data, Need};

/// The most files that are written before a more urgent kind of data gets its turn.
const BATCH_SIZE: usize = 32;

struct Entry {
    data: Data,
    content: Content,
    /// What remains to be done, or `None` if the disk is known to match.
    need: Option<Need>,
    /// Whether the need is to be met now, and not at the next retry.
    is_due: bool,
    /// The number of the last request, and of the first request that no attempt has covered yet.
    version: u64,
    untried_since: Option<u64>,
    /// Why the last attempt has failed.
    error: Option<String>,
    /// Whether the file is restored if it disappears. Otherwise it is forgotten once it is
    /// written.
    is_guarded: bool,
    was_stored: bool,
}

impl Entry {
    fn request(&mut self, need: Need, version: u64) {
        self.need = self.need.max(Some(need));
        self.is_due = true;
        self.version = version;
        self.untried_since.get_or_insert(version);
    }

    fn fail(&mut self, file: &Path, error: &io::Error) {
        self.error = Some(format!("cannot store {} in {}: {error}", self.data, file.display()));
    }
}

#[derive(Default)]
pub(super) struct Files {
    entries: BTreeMap<PathBuf, Entry>,
    /// The files that could not be read. They are set aside instead of being overwritten.
    pub(super) unread: BTreeSet<PathBuf>,
    /// The number of the last request.
    pub(super) version: u64,
}

impl Files {
    pub(super) fn put(&mut self, data: Data, file: PathBuf, content: Content, need: Need) {
        let old = self.entries.remove(&file);
        let is_same = |old: &&Entry| match (&old.content, &content) {
            (Content::Bytes(old), Content::Bytes(new)) => old == new,
            _ => false,
        };
        let mut entry = Entry {
            data,
            need: old.as_ref().filter(is_same).and_then(|old| old.need),
            is_due: true,
            version: 0,
            untried_since: old.as_ref().and_then(|old| old.untried_since),
            is_guarded: matches!(content, Content::Bytes(_) | Content::Recoverable { .. }),
            was_stored: old.as_ref().is_some_and(|old| old.was_stored),
            error: old.and_then(|old| old.error),
            content,
        };

        self.version += 1;
        entry.request(need, self.version);
        self.entries.insert(file, entry);
    }

    /// Guards a file that is known already. Returns whether it was known with contents.
    pub(super) fn guard(&mut self, file: &Path) -> bool {
        let Some(entry) = self.entries.get_mut(file) else { return false };
        entry.is_guarded = matches!(entry.content, Content::Bytes(_) | Content::Recoverable { .. });
        entry.is_guarded
    }

    pub(super) fn release(&mut self, data: &Data) {
        self.entries.retain(|_, entry| {
            entry.is_guarded &= entry.data != *data;
            // A mere doubt about a released file is no reason to write it.
            entry.is_guarded || entry.untried_since.is_some() || entry.error.is_some()
        });
    }

    /// Has a file checked at the next retry.
    pub(super) fn doubt(&mut self, file: &Path, need: Need) {
        if let Some(entry) = self.entries.get_mut(file).filter(|entry| entry.is_guarded) {
            entry.need = entry.need.max(Some(need));
        }
    }

    pub(super) fn doubt_all(&mut self) {
        for entry in self.entries.values_mut() {
            entry.need = entry.need.max(Some(Need::Presence));
        }
    }

    /// Has all files compared with memory, because the disk may have missed writes. The files in
    /// `removed` may be back.
    pub(super) fn doubt_contents(&mut self, removed: BTreeMap<PathBuf, Data>) {
        for entry in self.entries.values_mut() {
            // A recoverable file never changes.
            let need = if matches!(entry.content, Content::Bytes(_)) {
                Need::Contents
            } else {
                Need::Presence
            };
            entry.need = entry.need.max(Some(need));
        }
        for (file, data) in removed {
            if !self.entries.contains_key(&file) {
                self.put(data, file, Content::Absent, Need::Contents);
            }
        }
        self.retry();
    }

    /// Has all files checked, and all failures retried, at once.
    pub(super) fn check_all(&mut self) {
        self.version += 1;
        for entry in self.entries.values_mut() {
            entry.request(Need::Presence, self.version);
        }
    }

    pub(super) fn retry(&mut self) {
        for entry in self.entries.values_mut() {
            entry.is_due = entry.need.is_some();
        }
    }

    pub(super) fn has_needs(&self) -> bool {
        self.entries.values().any(|entry| entry.need.is_some())
    }

    /// Returns whether a request up to number `version` has not been attempted yet.
    pub(super) fn has_untried(&self, data: Option<&Data>, version: u64) -> bool {
        let mut entries =
            self.entries.values().filter(|entry| data.is_none_or(|data| entry.data == *data));
        entries.any(|entry| entry.untried_since.is_some_and(|since| since <= version))
    }

    pub(super) fn error(&self, data: &Data) -> Option<String> {
        self.entries
            .values()
            .filter(|entry| entry.data == *data)
            .find_map(|entry| entry.error.clone())
    }

    /// Returns why each kind of data is not on the disk. A write that is still pending fails with
    /// `timeout`.
    pub(super) fn unwritten(&mut self, timeout: &io::Error) -> BTreeMap<Data, String> {
        let mut errors = BTreeMap::new();
        for (file, entry) in &mut self.entries {
            if entry.error.is_none() && entry.need > Some(Need::Presence) {
                entry.fail(file, timeout);
            }
            if let Some(error) = &entry.error {
                errors.insert(entry.data.clone(), error.clone());
            }
        }
        errors
    }

    /// Returns the due files of the most urgent kind of data, in the order of their requests.
    pub(super) fn take_batch(&mut self) -> Vec<Attempt> {
        let due = self.entries.values().filter(|entry| entry.is_due);
        let Some(data) = due.map(|entry| &entry.data).min().cloned() else { return Vec::new() };

        let mut due: Vec<_> =
            self.entries.iter_mut().filter(|(_, it)| it.is_due && it.data == data).collect();
        due.stable_sort_by_key(|(_, entry)| entry.version);

        let begin = |(file, entry): (&PathBuf, &mut Entry)| {
            entry.is_due = false;
            Attempt {
                file: file.clone(),
                data: data.clone(),
                content: entry.content.clone(),
                need: entry.need.unwrap_or(Need::Presence),
                version: entry.version,
                is_guarded: entry.is_guarded,
                is_unread: self.unread.contains(file),
                was_stored: entry.was_stored,
            }
        };
        due.into_iter().take(BATCH_SIZE).map(begin).collect()
    }

    /// Notes the result of an attempt. Returns the description of a damage or a loss that it has
    /// found.
    pub(super) fn complete(
        &mut self,
        attempt: &Attempt,
        result: io::Result<Outcome>,
    ) -> Option<String> {
        let Attempt { file, data, .. } = attempt;
        let entry = self.entries.get_mut(file)?;
        let is_current = entry.version == attempt.version;
        entry.untried_since = (!is_current).then_some(attempt.version + 1);

        let outcome = match result {
            Ok(outcome) => outcome,
            Err(error) => {
                entry.fail(file, &error);
                if is_current {
                    // The new contents may be in place without having been synced.
                    entry.need = entry.need.max(Some(Need::Write));
                }
                return None;
            }
        };

        let is_lost = matches!(outcome, Outcome::Lost | Outcome::Unrecoverable(_));
        let was_stored = std::mem::replace(&mut entry.was_stored, !is_lost);
        entry.error = None;
        if is_current {
            entry.need = None;
            if let Content::Recoverable { bytes, .. } = &mut entry.content {
                *bytes = None;
            }
            if is_lost || !entry.is_guarded {
                self.entries.remove(file);
            }
        }
        if attempt.is_unread {
            self.unread.remove(file);
        }

        let file = file.display();
        match outcome {
            Outcome::SetAside(aside) if !attempt.is_unread => Some(format!(
                "{file} was damaged, and is kept as {}; woodward has restored {data} from memory",
                aside.display()
            )),
            Outcome::Unrecoverable(aside) => Some(format!(
                "cannot restore {file}, which was damaged and is kept as {}; {}",
                aside.display(),
                data.risk()
            )),
            Outcome::Lost if was_stored => {
                Some(format!("cannot restore {file}, which was deleted; {}", data.risk()))
            }
            _ => None,
        }
    }

    /// Fails every file that waits for a disk that hangs. Returns their kinds of data.
    pub(super) fn fail_all(&mut self, error: &io::Error) -> BTreeSet<Data> {
        let mut kinds = BTreeSet::new();
        for (file, entry) in self.entries.iter_mut().filter(|(_, entry)| entry.need.is_some()) {
            entry.fail(file, error);
            entry.untried_since = None;
            kinds.insert(entry.data.clone());
        }
        kinds
    }
}
