//! Wakes the workers when the OOM killer may have killed a process of a service. One descriptor
//! serves all services, and nothing is polled.
//!
//! With cgroup v2, `memory.events` of woodward's root cgroup counts the kills in all cgroups below
//! it. With cgroup v1, one eventfd is registered with the memory cgroup of each service.

use std::collections::HashMap;
use std::fs::{self, File};
use std::io::{self, Read};
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use nix::sys::eventfd::{EfdFlags, EventFd};
use tokio::io::{Interest, unix::AsyncFd};
use tokio::sync::watch;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::limits::parse_oom_kills;

/// The time between a notification and the wake-up. cgroup v1 notifies before the kill, and cgroup
/// v2 also does whenever a service touches its limit. A main process that was killed is reaped
/// meanwhile.
const DELAY: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct OomWatch {
    kills: watch::Sender<()>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// The watched file of cgroup v2, or the eventfd of cgroup v1.
    source: Option<Arc<AsyncFd<File>>>,
    task: Option<tokio::task::AbortHandle>,
    /// The inode of each v1 cgroup with which the eventfd is registered. That lasts until the
    /// cgroup is removed.
    registered: HashMap<PathBuf, u64>,
}

impl Drop for State {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl OomWatch {
    /// Watches all cgroups at and below the v2 cgroup `root`.
    pub(super) fn watch_v2(&self, root: &Path) -> io::Result<watch::Receiver<()>> {
        let mut state = self.state.locked();
        if state.task.as_ref().is_none_or(tokio::task::AbortHandle::is_finished) {
            let events = register(File::open(root.join("memory.events"))?, Interest::PRIORITY)?;
            let count = count_kills(events.get_ref())?;
            state.task =
                Some(spawn(follow_count(events.clone(), count, self.kills.clone())).abort_handle());
            state.source = Some(events);
        }
        Ok(self.kills.subscribe())
    }

    /// Watches one v1 memory cgroup.
    pub(super) fn watch_v1(&self, cgroup: &Path) -> io::Result<watch::Receiver<()>> {
        let mut state = self.state.locked();
        let eventfd = match state.source.clone() {
            Some(eventfd) => eventfd,
            None => {
                let eventfd = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
                let eventfd = register(OwnedFd::from(eventfd).into(), Interest::READABLE)?;
                state.task =
                    Some(spawn(follow_eventfd(eventfd.clone(), self.kills.clone())).abort_handle());
                state.source = Some(eventfd.clone());
                eventfd
            }
        };

        let control = File::open(cgroup.join("memory.oom_control"))?;
        let inode = control.metadata()?.ino();
        if state.registered.get(cgroup) != Some(&inode) {
            let request = format!("{} {}", eventfd.as_raw_fd(), control.as_raw_fd());
            fs::write(cgroup.join("cgroup.event_control"), request)?;
            state.registered.insert(cgroup.to_owned(), inode);
        }
        Ok(self.kills.subscribe())
    }

    /// Drops the entry of a v1 cgroup that has been removed.
    pub(super) fn forget(&self, cgroup: &Path) {
        self.state.locked().registered.remove(cgroup);
    }
}

fn register(file: File, interest: Interest) -> io::Result<Arc<AsyncFd<File>>> {
    // SAFETY: a file keeps its descriptor open and unchanged.
    Ok(Arc::new(unsafe { AsyncFd::register_with_interest(file, interest) }?))
}

fn count_kills(events: &File) -> io::Result<u64> {
    let mut text = [0; 512];
    let length = events.read_at(&mut text, 0)?;
    Ok(parse_oom_kills(&String::from_utf8_lossy(&text[..length])).unwrap_or(0))
}

async fn follow_count(events: Arc<AsyncFd<File>>, mut count: u64, kills: watch::Sender<()>) {
    while let Ok(mut ready) = events.ready(Interest::PRIORITY).await {
        ready.clear_ready();
        // The read fails if the memory controller has been disabled.
        let Ok(now) = count_kills(events.get_ref()) else { return };

        tokio::time::sleep(DELAY).await;
        if now != count {
            count = now;
            kills.send_replace(());
        }
    }
}

async fn follow_eventfd(eventfd: Arc<AsyncFd<File>>, kills: watch::Sender<()>) {
    while eventfd.async_io(Interest::READABLE, |mut file| file.read(&mut [0; 8])).await.is_ok() {
        tokio::time::sleep(DELAY).await;
        kills.send_replace(());
    }
}
