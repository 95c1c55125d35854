//! What the worker of a `mount` child does beyond that of an ordinary service.
//!
//! mount(8) may leave a daemon among the child's processes, as it does for FUSE. Those processes
//! are spared from the moment that the file system is mounted until it is unmounted.

use std::sync::Arc;
use std::time::Duration;

use woodward_model::plan::mounts::proxy::{BUSY_TIMEOUT_VARIABLE, busy_timeout, unmount_target};
use woodward_model::util::input::hang::Task;
use woodward_model::util::task::spawn;

use super::super::{Outcome, Step, WorkerState};
use crate::worker::WorkerEvent;
use crate::worker::commands::ExtraVariables;

/// How long the daemon of a file system may take to exit by itself after the unmount. A signal
/// could interrupt its last writes.
const EXIT_TIME: Duration = Duration::from_secs(5);

/// The state of a generation of a `mount` child.
#[derive(Default)]
pub(in crate::worker::state) struct Proxy {
    /// Why the mount or the unmount has failed, as its process has reported it.
    failure: Option<String>,
    /// The wait for the processes that remain after the unmount.
    leftovers: Option<Task>,
}

impl WorkerState {
    /// Sets whether a stop leaves the other processes of a `mount` child running.
    pub(in crate::worker::state) fn spare_mount_daemons(&self, spares: bool) {
        if self.child.plan.mount.is_some() {
            self.context.os.set_sparing(&self.child.path, self.generation.0, spares);
        }
    }

    /// Takes the reason for a failure that a `mount` child has sent.
    pub(in crate::worker::state) fn note_mount_failure(&self, text: String) {
        match self.step() {
            Step::Launching | Step::AwaitingReady | Step::AfterStopHook(_) => {
                self.lock().rare().proxy.failure = Some(text)
            }
            _ => self.report(WorkerEvent::ExitCause(text)),
        }
    }

    pub(in crate::worker::state) fn take_mount_failure(&self) -> Option<String> {
        self.lock().rare.as_mut()?.proxy.failure.take()
    }

    /// Returns the failed start of a proxy that has exited because it could not mount.
    pub(in crate::worker::state) fn failed_mount(&self) -> Option<Outcome> {
        Some(Outcome::Failed(Box::new(self.take_mount_failure()?.into())))
    }

    /// If a hook is the unmount, lets it report what it waits for, and returns the variables that
    /// it needs.
    pub(in crate::worker::state) fn prepare_unmount(
        self: &Arc<WorkerState>,
        hook: &[String],
    ) -> ExtraVariables {
        if unmount_target(hook).is_none() {
            return Vec::new();
        }

        let timeout = busy_timeout(self.shutdown());
        let mut variables = vec![(BUSY_TIMEOUT_VARIABLE, timeout.as_millis().to_string())];

        self.report(WorkerEvent::Status(String::new()));
        if let Some(server) = &self.context.notify {
            self.listen_for_notify();
            variables.push(("NOTIFY_SOCKET", server.address_for(&self.child.plan)));
        }
        variables
    }

    /// Begins to stop the processes that were spared for a file system that is now unmounted.
    pub(in crate::worker::state) fn finish_unmount(self: &Arc<WorkerState>) {
        self.spare_mount_daemons(false);
        self.report(WorkerEvent::Status(String::new()));

        let os = self.context.os.clone();
        let path = self.child.path.clone();
        let generation = self.generation.0;
        let worker = Arc::downgrade(self);
        let mut progress = self.lock();
        let waiter = spawn(async move {
            os.await_leftovers(&path, generation, EXIT_TIME).await;
            if let Some(worker) = worker.upgrade() {
                worker.update(|progress| progress.rare().proxy.leftovers = None);
            }
        });
        progress.rare().proxy.leftovers = Some(Task(waiter.abort_handle()));
    }

    /// Returns whether the hooks after an unmount have to wait for those processes, which may still
    /// use the device.
    pub(in crate::worker::state) fn awaits_mount_daemons(&self) -> bool {
        self.lock().rare.as_ref().is_some_and(|rare| rare.proxy.leftovers.is_some())
    }
}
