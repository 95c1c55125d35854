//! Stores the problems and what each channel has been sent, for the next daemon.
//!
//! The copy in the run state is written at once. The copy beside the history outlasts a reboot, and is written in the
//! background because its disk may hang.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use tokio::task::{JoinHandle, spawn, spawn_blocking};
use tokio::time::timeout;

use super::ledger::Ledger;
use super::tracker::Tracker;
use crate::util::atomic_file::{self, PRIVATE};

const FILE: &str = "alerts.json";
/// How long the daemon waits for the disk when it starts and when it exits.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Stored {
    /// The tracker's time, which never goes back, and the wall clock when this was stored.
    pub now: u64,
    pub wall: u64,
    pub tracker: Tracker,
    pub ledgers: BTreeMap<String, Ledger>,
}

pub(super) struct Store {
    run: PathBuf,
    latest: watch::Sender<Vec<u8>>,
    writer: JoinHandle<()>,
}

/// A missing or damaged file only means that open problems are announced again.
fn read(directory: &Path) -> Option<Stored> {
    serde_json::from_slice(&std::fs::read(directory.join(FILE)).ok()?).ok()
}

impl Store {
    /// Returns the store and the newer of its two copies.
    pub(super) async fn open(run: PathBuf, history: Option<PathBuf>) -> (Store, Stored) {
        let directory = history.clone();
        let durable = timeout(DISK_TIMEOUT, spawn_blocking(move || read(&directory?))).await;
        let copies = durable.ok().and_then(Result::ok).flatten().into_iter().chain(read(&run));
        let stored = copies.max_by_key(|stored| stored.now).unwrap_or_default();
        let (latest, mut changes) = watch::channel(Vec::new());
        let writer = spawn(async move {
            let Some(file) = history.map(|directory| directory.join(FILE)) else { return };
            while changes.changed().await.is_ok() {
                let (file, bytes) = (file.clone(), changes.borrow_and_update().clone());
                // A disk that cannot be written is reported through the history.
                let _ = spawn_blocking(move || atomic_file::replace(&file, bytes, PRIVATE)).await;
            }
        });
        (Store { run, latest, writer }, stored)
    }

    pub(super) fn save(&self, stored: &Stored) {
        let Ok(bytes) = serde_json::to_vec(stored) else { return };
        if let Err(error) = atomic_file::replace_unsynced(&self.run.join(FILE), &bytes, PRIVATE) {
            tracing::warn!(%error, "cannot save which alerts have been sent");
        }
        self.latest.send_replace(bytes);
    }

    /// Waits briefly for the last write.
    pub(super) async fn close(self) {
        drop(self.latest);
        let _ = timeout(DISK_TIMEOUT, self.writer).await;
    }
}
