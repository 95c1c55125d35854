//! Removes cgroups on a background thread during a shutdown, because each removal is slow.

use std::sync::mpsc::{Sender, channel};
use std::thread::{Builder, JoinHandle};

use super::cgroup::Group;

/// A thread that removes the cgroups that are sent to it.
pub(in crate::os) struct Remover {
    groups: Sender<Group>,
    thread: JoinHandle<()>,
}

impl Remover {
    /// Starts the thread. Returns `None` if that fails, and the cgroups are then removed at exit.
    pub fn start() -> Option<Remover> {
        let (groups, given) = channel::<Group>();
        let remove = move || {
            for group in given {
                // This fails if the cgroup contains spared processes. The keeper kills those when
                // it exits.
                let _ = group.remove_with_limits();
            }
        };
        let thread = Builder::new()
            .name("woodward-groups".to_owned())
            .stack_size(256 << 10)
            .spawn(remove)
            .ok()?;
        Some(Remover { groups, thread })
    }

    /// Queues the removal of a cgroup that will not be used again.
    pub fn remove(&self, group: Group) {
        // If the thread is gone, the cgroup is removed at exit.
        let _ = self.groups.send(group);
    }

    /// Waits until all queued cgroups have been removed.
    pub fn finish(self) {
        drop(self.groups);
        // If the thread has panicked, the remaining cgroups are removed at exit.
        let _ = self.thread.join();
    }
}
