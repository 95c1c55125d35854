//! Stores the problems, the silences and what each channel has been sent: in the run state for the
//! next daemon, and beside the history for the next boot.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use woodward_model::util::input::hang;
use woodward_model::util::task::spawn_blocking;
use woodward_runtime::Handle;
use woodward_runtime::durable::{Content, Data, Durable, read_json};

use super::state::MonitorState;

const FILE: &str = "alerts.json";
/// How long a daemon that is starting waits for the disk.
const DISK_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Store {
    durable: Durable,
    in_run: PathBuf,
    on_disk: Option<PathBuf>,
}

async fn read_from_disk(file: PathBuf) -> io::Result<Option<MonitorState>> {
    let read = spawn_blocking(move || read_json(&file, DISK_TIMEOUT));

    tokio::time::timeout(DISK_TIMEOUT, read).await.map_err(|_| hang::timed_out())??
}

impl Store {
    /// Returns the store and the newer of its two copies.
    pub(super) async fn open(runtime: &Handle, run: &Path) -> (Store, MonitorState) {
        let on_disk = runtime.record().history_directory().map(|directory| directory.join(FILE));
        let store = Store { durable: runtime.durable().clone(), in_run: run.join(FILE), on_disk };

        let mut copies =
            Vec::from_iter(store.durable.read_copy::<MonitorState>(&Data::Alerts, &store.in_run));
        if let Some(file) = &store.on_disk {
            match read_from_disk(file.clone()).await {
                Ok(Some(state)) => copies.insert(0, state),
                Ok(None) => {}
                Err(error) if hang::is_unanswered(&error) && !copies.is_empty() => {}
                Err(error) => store.durable.report_unreadable(&Data::Alerts, file, &error),
            }
        }

        let state = copies.into_iter().max_by_key(|state| state.now);
        if let Some(state) = &state {
            store.save(state);
        }
        (store, state.unwrap_or_default())
    }

    pub(super) fn save(&self, state: &MonitorState) {
        let Ok(json) = serde_json::to_vec(state).map(Arc::<[u8]>::from) else { return };

        self.durable.copy(Data::Alerts, self.in_run.clone(), Some(json.clone()));
        if let Some(file) = &self.on_disk {
            self.durable.put(Data::Alerts, file.clone(), Content::Bytes(json));
        }
    }

    /// Resolves when what has been saved so far would outlast a reboot, or with the reason why it
    /// would not.
    pub(super) fn synced(&self) -> impl Future<Output = Result<(), String>> + use<> {
        self.durable.synced(Data::Alerts)
    }
}
