//! Spares the other processes of a running generation for a while, as `stop.kill = "process"` does
//! for good. A `mount` child needs that for the daemon of its file system, which has to outlast the
//! child's main process.

use std::time::Duration;

use woodward_model::plan::KillMode;

use crate::os::Os;

impl Os {
    /// Sets whether the exit of the main process, [`Os::kill`] and [`Os::clear`] leave the other
    /// processes running.
    pub fn set_sparing(&self, path: &str, generation: u64, spares: bool) {
        let mut table = self.client.lock();
        if let Some(child) =
            table.children.get_mut(path).filter(|child| child.generation == generation)
        {
            child.kill = if spares { KillMode::Process } else { KillMode::Mixed };
        }
    }

    /// Waits until no process of a generation is left. Those that remain after `grace` get SIGTERM.
    pub async fn await_leftovers(&self, path: &str, generation: u64, grace: Duration) {
        let processes = || {
            let table = self.client.lock();
            let child = table.children.get(path).filter(|child| child.generation == generation)?;
            Some(self.client.process_set(path, child))
        };

        let Some(left) = processes() else { return };
        if tokio::time::timeout(grace, left.wait_until_empty(false)).await.is_ok() {
            return;
        }

        let Some(left) = processes() else { return };
        left.signal(libc::SIGTERM);
        left.signal(libc::SIGCONT);
        left.wait_until_empty(false).await;
    }
}
