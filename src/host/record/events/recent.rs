//! Keeps the most recent events in the run state, for the next daemon.
//!
//! The history is written asynchronously, because its disk may be slow, full or missing. A daemon
//! that is killed loses what it has not written yet, and the next daemon must not wait for a disk
//! before it takes over its services. The events of each dispatcher turn are therefore also
//! appended to the file `facts` in the run state, with one `write(2)` to an in-memory file system.
//!
//! The file has the same size limit as the events in memory, and is valid for one boot.
//! `facts.boot` identifies that boot, in case the run state is kept on a disk.

use std::path::{Path, PathBuf};

use super::event_store::EventStore;
use super::fact::FactLine;
use super::history;
use super::history_tail::Mark;
use crate::os::clock;
use crate::record::files::rotate::RotatingFile;
use crate::record::losses::OpenLosses;

/// The file in the run state that exists from the exit of a daemon for an upgrade until the next
/// one starts.
const UPGRADE_MARKER: &str = "upgrading";

pub(in crate::record) fn leave_upgrade_marker(run: &Path) {
    // Without the marker, the upgrade is merely listed like a crash.
    let _ = std::fs::write(run.join(UPGRADE_MARKER), "");
}

/// Returns whether the previous daemon has exited for an upgrade.
pub(in crate::record) fn take_upgrade_marker(run: &Path) -> bool {
    std::fs::remove_file(run.join(UPGRADE_MARKER)).is_ok()
}

/// The file of recent events in the run state.
#[derive(Debug)]
pub(in crate::record) struct RecentEvents {
    file: RotatingFile,
    /// Whether the last append failed. The failure has then been logged.
    failing: bool,
}

/// An event of the run state: its JSON, and the fields that identify it in the history.
#[derive(Clone, Debug)]
pub(in crate::record) struct InheritedEvent {
    pub(in crate::record) seq: u64,
    pub(in crate::record) at: u64,
    pub(in crate::record) json: Box<[u8]>,
}

impl InheritedEvent {
    fn new(line: &FactLine, json: &[u8]) -> InheritedEvent {
        InheritedEvent { seq: line.seq, at: line.at, json: json.into() }
    }

    pub(in crate::record) fn mark(&self) -> Mark {
        Mark { seq: self.seq, at: self.at }
    }
}

impl RecentEvents {
    /// Opens the file. The events of earlier daemons of this boot are added to the in-memory store,
    /// and also returned, oldest first. Their losses are added to `losses`.
    pub(in crate::record) fn open(
        run: &Path,
        bytes: u64,
        store: &mut EventStore,
        losses: &mut OpenLosses,
    ) -> (RecentEvents, Vec<InheritedEvent>) {
        let boot_file = run.join("facts.boot");
        let boot = clock::boot().unwrap_or_default();
        let is_same_boot = std::fs::read_to_string(&boot_file).is_ok_and(|stored| stored == boot);
        if !is_same_boot {
            // Errors are ignored here, because the first append will then fail too and report it.
            let old = history::files(&events_file(run))
                .into_iter()
                .chain([alerted_file(run), history_marker(run)]);
            for file in old {
                let _ = std::fs::remove_file(file);
            }
            let _ = std::fs::create_dir_all(run).and_then(|()| std::fs::write(&boot_file, &boot));
        }
        let mut facts = Vec::new();
        let each = |line: FactLine, json: &[u8]| {
            store.restore(&line);
            losses.read(&line);
            facts.push(InheritedEvent::new(&line, json));
        };
        // Events that cannot be read are skipped.
        let _ = history::for_each_event(&events_file(run), each);
        let file = RotatingFile::new(events_file(run), Some(bytes / 2), 1);
        (RecentEvents { file, failing: false }, facts)
    }

    /// Appends events in the history's encoding. If that fails, they are still in memory and on
    /// their way to the history.
    pub(in crate::record) fn append(&mut self, lines: &[u8]) {
        self.file.close_if_deleted();
        let failed = self.file.append(lines).err().map(|unwritten| unwritten.error);
        if let Some(error) = &failed
            && !self.failing
        {
            let file = self.file.path().display();
            tracing::error!(target: "woodward::record::events::recent", %file, %error, "cannot save recent events for the next daemon");
        }
        self.failing = failed.is_some();
    }
}

/// Returns the events in a run state, oldest first. No daemon is needed.
pub(crate) fn read(run: &Path) -> Vec<FactLine> {
    let mut facts = Vec::new();
    let _ = history::for_each_event(&events_file(run), |line, _| facts.push(line));
    facts
}

/// Like [`read`], with the JSON of each event.
pub(in crate::record) fn inherited(run: &Path) -> Vec<InheritedEvent> {
    let mut events = Vec::new();
    let _ = history::for_each_event(&events_file(run), |line, json| {
        events.push(InheritedEvent::new(&line, json));
    });
    events
}

/// Returns the file in which earlier releases store up to which event they have sent alerts.
fn alerted_file(run: &Path) -> PathBuf {
    run.join("facts.told")
}

/// Returns the file that names the history of a run once it has events. An orderly exit removes it.
pub(in crate::record) fn history_marker(run: &Path) -> PathBuf {
    run.join("facts.stored")
}

pub(in crate::record) fn events_file(run: &Path) -> PathBuf {
    run.join("facts")
}
