//! Stores the problems, the silences and what each channel has been sent, for the next daemon.
//!
//! The copy in the run state is written at once. The copy beside the history outlasts a reboot, and is
//! written in the background because its disk may hang.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::{oneshot, watch};
use tokio::task::{JoinHandle, spawn};
use tokio::time::timeout;

use super::state::State;
use crate::util::atomic_file::{self, PRIVATE};
use crate::util::input::hang;

const FILE: &str = "alerts.json";
/// How long the daemon waits for the disk when it starts and when it exits.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a request waits for the disk. A client gives up soon afterwards.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(8);

pub(super) struct Store {
    run: PathBuf,
    /// The number and the contents of the last version.
    latest: watch::Sender<(u64, Vec<u8>)>,
    /// The number of the last version whose write has finished, and the result.
    written: watch::Receiver<(u64, Result<(), String>)>,
    writer: JoinHandle<()>,
}

/// A missing or damaged file only means that open problems are announced again.
fn read(directory: &Path) -> Option<State> {
    serde_json::from_slice(&std::fs::read(directory.join(FILE)).ok()?).ok()
}

/// Runs `work` on a thread. Unlike `spawn_blocking`, this does not panic on a host that is out of threads.
async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> io::Result<T> {
    let (sender, result) = oneshot::channel();
    std::thread::Builder::new().spawn(move || drop(sender.send(work())))?;

    result.await.map_err(io::Error::other)
}

async fn read_durable(history: Option<PathBuf>) -> Option<State> {
    let directory = history?;
    if hang::is_safe(&directory.join(FILE)) {
        return read(&directory);
    }

    timeout(DISK_TIMEOUT, on_thread(move || read(&directory))).await.ok()?.ok()?
}

async fn write_durable(history: Option<&Path>, bytes: Vec<u8>) -> Result<(), String> {
    let Some(file) = history.map(|directory| directory.join(FILE)) else { return Ok(()) };
    let target = file.clone();
    let result = on_thread(move || atomic_file::replace(&target, bytes, PRIVATE)).await;

    result.and_then(|written| written).map_err(|error| format!("{}: {error}", file.display()))
}

impl Store {
    /// Returns the store and the newer of its two copies.
    pub(super) async fn open(run: PathBuf, history: Option<PathBuf>) -> (Store, State) {
        let copies = read_durable(history.clone()).await.into_iter().chain(read(&run));
        let state = copies.max_by_key(|state| state.now).unwrap_or_default();

        let (latest, mut changes) = watch::channel((0, Vec::new()));
        let (results, written) = watch::channel((0, Ok(())));
        let writer = spawn(async move {
            while changes.changed().await.is_ok() {
                let (version, bytes) = changes.borrow_and_update().clone();
                // Sending fails only while the daemon exits.
                let _ = results.send((version, write_durable(history.as_deref(), bytes).await));
            }
        });

        (Store { run, latest, written, writer }, state)
    }

    pub(super) fn save(&self, state: &State) {
        let Ok(bytes) = serde_json::to_vec(state) else { return };
        if let Err(error) = atomic_file::replace_unsynced(&self.run.join(FILE), &bytes, PRIVATE) {
            tracing::warn!(%error, "cannot save the open problems");
        }

        self.latest.send_modify(|latest| *latest = (latest.0 + 1, bytes));
    }

    /// Resolves when what has been saved so far would outlast a reboot, or with the reason why it would not.
    pub(super) fn synced(&self) -> impl Future<Output = Result<(), String>> + use<> {
        let wanted = self.latest.borrow().0;
        let mut written = self.written.clone();

        async move {
            match timeout(REQUEST_TIMEOUT, written.wait_for(|(version, _)| *version >= wanted)).await {
                Ok(Ok(last)) => last.1.clone(),
                _ => Err("the disk of the history does not respond".to_owned()),
            }
        }
    }

    /// Waits briefly for the last write.
    pub(super) async fn close(self) {
        drop(self.latest);
        let _ = timeout(DISK_TIMEOUT, self.writer).await;
    }
}
