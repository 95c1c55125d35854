//! An inotify instance that can be dropped without blocking the thread.
//!
//! Closing an instance waits until Linux has freed its watches, which takes 10 ms or more. The exit
//! of a process waits in the same way. Watches that were removed a moment earlier are freed in the
//! background instead.

use std::collections::BTreeSet;
use std::io;
use std::os::fd::{AsFd, AsRawFd, RawFd};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify, InotifyEvent, WatchDescriptor};
use tokio::io::{Interest, unix::AsyncFd};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::boxed;

/// How long an instance stays open after its watches were removed.
const CLOSE_DELAY: Duration = Duration::from_millis(50);

struct Instance(Inotify);

impl AsRawFd for Instance {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_fd().as_raw_fd()
    }
}

/// The watches of one inotify instance. Dropping them removes them at once, and closes the instance
/// later.
pub struct Watches {
    instance: Arc<AsyncFd<Instance>>,
    added: Mutex<BTreeSet<WatchDescriptor>>,
}

impl Watches {
    /// Creates an instance without watches. It must be called inside a tokio runtime.
    pub fn new() -> io::Result<Watches> {
        let instance = Instance(Inotify::init(InitFlags::IN_CLOEXEC | InitFlags::IN_NONBLOCK)?);
        // SAFETY: the instance owns its descriptor, which stays the same and open as long as its
        // owner.
        let instance = unsafe { AsyncFd::register_with_interest(instance, Interest::READABLE) }?;

        Ok(Watches { instance: Arc::new(instance), added: Mutex::default() })
    }

    /// Watches a path. It blocks on the file system.
    pub fn add(&self, path: &Path, events: AddWatchFlags) -> io::Result<WatchDescriptor> {
        let watch = self.instance.get_ref().0.add_watch(path, events)?;
        self.added.locked().insert(watch);
        Ok(watch)
    }

    /// Waits for the next events. It is safe to cancel.
    pub async fn events(&self) -> io::Result<Vec<InotifyEvent>> {
        let read = |instance: &Instance| instance.0.read_events().map_err(io::Error::from);
        let events = self.instance.async_io(Interest::READABLE, read).await?;

        for ended in events.iter().filter(|event| event.mask.contains(AddWatchFlags::IN_IGNORED)) {
            self.added.locked().remove(&ended.wd);
        }
        Ok(events)
    }
}

impl Drop for Watches {
    fn drop(&mut self) {
        for watch in self.added.locked().iter() {
            // This fails if the watched file is gone, and its watch with it.
            let _ = self.instance.get_ref().0.rm_watch(*watch);
        }

        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            let instance = self.instance.clone();
            runtime.spawn(boxed(async move {
                tokio::time::sleep(CLOSE_DELAY).await;
                drop(instance);
            }));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn dropped_watches_are_removed_before_their_instance_is_closed() {
        let dir = tempfile::tempdir().unwrap();
        let watches = Watches::new().unwrap();
        watches.add(dir.path(), AddWatchFlags::IN_DELETE).unwrap();

        let instance = Arc::downgrade(&watches.instance);
        let details = format!("/proc/self/fdinfo/{}", watches.instance.as_raw_fd());
        let count = || std::fs::read_to_string(&details).unwrap().matches("inotify wd:").count();
        assert_eq!(count(), 1);

        drop(watches);
        assert_eq!((count(), instance.strong_count()), (0, 1));
        while instance.strong_count() > 0 {
            tokio::time::sleep(CLOSE_DELAY).await;
        }
    }
}
