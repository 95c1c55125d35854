//! Stores the state of every child whenever the history loses events, as it does at each rotation.
//! A child that has been quiet for long may have no event left, so `availability`, and `status`
//! without a daemon, would not know it.

use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::record::state::ChildState;
use woodward_host::record::state::last_rows::{LastRow, LastRows};
use woodward_model::util::input::{READ_TIMEOUT, hang};
use woodward_model::util::task::spawn;

use crate::Handle;
use crate::durable::{self, Content, Data};

/// The least time between two writes, because a small history can be rotated many times a second.
const PAUSE: Duration = Duration::from_secs(1);

fn file(history: &Path) -> PathBuf {
    history.join("history.rows")
}

/// Returns the rows that are stored beside a history, if it has ever lost events.
pub fn read(history: &Path) -> Option<LastRows> {
    durable::read_json(&file(history), READ_TIMEOUT).ok()?
}

impl Handle {
    /// Starts the task that stores the rows.
    pub(crate) fn keep_last_rows(&self) {
        let Some(history) = self.record.history_directory() else { return };
        let handle = self.clone();

        let task = spawn(async move {
            loop {
                handle.record.wait_for_history_gap().await;
                handle.wait_until_view_is_current().await;
                let json = serde_json::to_vec(&handle.last_rows()).unwrap_or_default();
                handle.durable.put(Data::LastRows, file(&history), Content::Bytes(json.into()));
                tokio::time::sleep(PAUSE).await;
            }
        });
        self.inbox.abort_when_closed(hang::Task(task.abort_handle()));
    }

    fn last_rows(&self) -> LastRows {
        let mut children = Vec::new();
        for child in self.states_around("") {
            let row = ChildState {
                pid: child.pid,
                generation: child.generation,
                restarts: child.restarts,
                since: child.since,
                held: child.held,
                ..ChildState::new(child.path, child.kind, child.state)
            };
            children.push(LastRow {
                row,
                cause: child.cause.map(|cause| *cause),
                wanted: child.wanted,
            });
        }
        LastRows { at: clock::wall(), children }
    }
}
