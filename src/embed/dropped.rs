//! Remembers the trees that this program has dropped, for example by cancelling their start.
//!
//! Such a tree stops in the background. A new tree with the same ID waits for that, because its
//! services would otherwise run twice.

use std::sync::Mutex;

use tokio::sync::watch;
use woodward_model::util::sync::Locked;

use super::events::supervision_ended;

/// The ID of each dropped tree, with the channel that closes when its thread has exited.
static DROPPED: Mutex<Vec<(String, watch::Receiver<()>)>> = Mutex::new(Vec::new());

/// Registers a tree as dropped when it is dropped itself.
pub(super) struct NoteOnDrop {
    pub(super) tree: String,
    /// Closed when the supervision thread has exited.
    pub(super) thread: watch::Receiver<()>,
}

impl Drop for NoteOnDrop {
    fn drop(&mut self) {
        let mut dropped = DROPPED.locked();
        dropped.push((std::mem::take(&mut self.tree), self.thread.clone()));
        dropped.retain(|(_, thread)| thread.has_changed().is_ok());
    }
}

/// Returns a future that resolves when the trees with this ID that have been dropped so far have
/// stopped.
pub(super) fn stopped(tree: &str) -> impl Future<Output = ()> + Send + use<> {
    let dropped = DROPPED.locked();
    let threads: Vec<_> =
        dropped.iter().filter(|(id, _)| id == tree).map(|(_, thread)| thread.clone()).collect();

    async move {
        for thread in threads {
            supervision_ended(&thread).await;
        }
    }
}
