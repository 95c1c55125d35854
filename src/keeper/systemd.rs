//! Support for systemd's fd store and service watchdog.
//!
//! The pidfd of every main process is put into the fd store as `woodward-SLOT-GENERATION`, and
//! removed when the process has been reaped. If the keeper is killed, the store keeps the pidfds
//! open. Linux 6.15 and later keep a process's exit status while its pidfd is open, so the next
//! keeper can still read it. The store is used only if `FDSTORE` gives its size, as systemd 254 and
//! later do.
//!
//! The keeper never waits for systemd. Messages that cannot be sent now are sent later in order,
//! state messages before descriptors. `WATCHDOG=1` is sent as long as the daemon answers pings.

use std::collections::VecDeque;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use crate::daemon::{DaemonState, SECOND};
use crate::keeper::Keeper;
use crate::notifier::Notifier;
use crate::sys;

const FD_NAME_PREFIX: &str = "woodward-";
/// The delay between attempts while systemd's socket is full.
const RETRY_DELAY: u64 = SECOND / 50;
/// The maximum number of queued fd store updates. Further updates are dropped.
const MAX_QUEUE: usize = 64 << 10;

/// The pending fd store updates and the watchdog schedule.
#[derive(Default)]
pub(crate) struct SystemdState {
    has_fd_store: bool,
    /// The pending updates: slot, generation, and whether to add (true) or remove the pidfd.
    queue: VecDeque<(u32, u64, bool)>,
    retry_at: Option<u64>,
    watchdog: Option<Watchdog>,
}

struct Watchdog {
    interval: u64,
    next: u64,
}

/// A pidfd that was received from the fd store.
pub(crate) struct StoredPidfd {
    pub slot: u32,
    pub generation: u64,
    pub pidfd: OwnedFd,
}

impl SystemdState {
    /// Reads the fd store and watchdog settings from the environment.
    pub fn new(now: u64) -> SystemdState {
        let number = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
        let ours = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let micros = number("WATCHDOG_USEC").filter(|micros| ours && *micros > 0);
        let has_fd_store = number("FDSTORE").is_some_and(|size| size > 0);
        let watchdog = micros.map(|micros| Watchdog { interval: micros * 1000 / 3, next: now });
        SystemdState { has_fd_store, watchdog, ..SystemdState::default() }
    }
}

/// Takes the pidfds that systemd passed back from the fd store. Call this before opening other
/// descriptors. They are moved to `least` or above, because the starter needs the lower numbers.
pub(crate) fn take_stored_pidfds(least: RawFd) -> Vec<StoredPidfd> {
    let ours = std::env::var("LISTEN_PID").is_ok_and(|pid| pid == std::process::id().to_string());
    let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
    let count: usize = std::env::var("LISTEN_FDS").ok().and_then(|n| n.parse().ok()).unwrap_or(0);
    if !ours {
        return Vec::new();
    }
    let names = names.split(':').take(count).enumerate();
    let held = names.filter_map(|(n, name)| {
        let (slot, generation) = name.strip_prefix(FD_NAME_PREFIX)?.split_once('-')?;
        let (slot, generation) = (slot.parse().ok()?, generation.parse().ok()?);
        // SAFETY: systemd passed this descriptor, and no other code takes descriptors with this
        // name.
        let mut pidfd = unsafe { OwnedFd::from_raw_fd(3 + n as RawFd) };
        sys::move_above(&mut pidfd, least);
        Some(StoredPidfd { slot, generation, pidfd })
    });
    held.collect()
}

impl Keeper {
    /// Queues the pidfd of a new main process for the fd store. Helper processes are not worth
    /// storing.
    pub fn add_to_fd_store(&mut self, slot: u32) {
        if let Some(entry) = self.table.get(slot).filter(|entry| entry.is_main()) {
            self.queue_fd_store_update(slot, entry.generation, true);
        }
    }

    /// Queues the removal of a reaped process's pidfd from the fd store.
    pub fn remove_from_fd_store(&mut self, slot: u32, generation: u64) {
        self.queue_fd_store_update(slot, generation, false);
    }

    fn queue_fd_store_update(&mut self, slot: u32, generation: u64, put: bool) {
        let queue = &mut self.systemd.queue;
        if self.systemd.has_fd_store && queue.len() < MAX_QUEUE {
            queue.push_back((slot, generation, put));
        }
    }

    /// Brings the fd store in line with the table: removes the pidfds of processes that are gone,
    /// and adds any that are missing.
    pub fn sync_fd_store(&mut self, held: &[(u32, u64)]) {
        let lives = |keeper: &Keeper, slot: u32| {
            keeper.table.get(slot).filter(|e| e.is_alive()).map(|e| e.generation)
        };
        for &(slot, generation) in held {
            if lives(self, slot) != Some(generation) {
                self.remove_from_fd_store(slot, generation);
            }
        }
        let living = self.table.iter().filter(|(_, entry)| entry.is_alive());
        let living: Vec<(u32, u64)> =
            living.map(|(slot, entry)| (slot, entry.generation)).collect();
        for (slot, _) in living.into_iter().filter(|one| !held.contains(one)) {
            self.add_to_fd_store(slot);
        }
    }

    /// Returns when the next message to systemd is due.
    pub fn systemd_due(&self) -> Option<u64> {
        let waits = !self.systemd.queue.is_empty()
            || self.notifier.as_ref().is_some_and(Notifier::has_queued);
        let queue = waits.then(|| self.systemd.retry_at.unwrap_or(0));
        let watchdog = self.systemd.watchdog.as_ref().map(|watchdog| watchdog.next);
        queue.into_iter().chain(watchdog).min()
    }

    /// Sends the watchdog keep-alive if it is due, then the queued state messages and fd store
    /// updates.
    pub fn notify_systemd(&mut self, now: u64) {
        if self.systemd.watchdog.as_ref().is_some_and(|watchdog| watchdog.next <= now) {
            self.send_keepalive(now);
        }
        if self.systemd.retry_at.is_some_and(|again| now < again) {
            return;
        }

        self.systemd.retry_at = None;
        if self.notifier.as_mut().is_some_and(|listener| !listener.flush()) {
            self.systemd.retry_at = Some(now + RETRY_DELAY);
            return;
        }

        while let Some(&(slot, generation, put)) = self.systemd.queue.front() {
            let Some(listener) = &self.notifier else { return self.systemd.queue.clear() };
            let name = format!("FDNAME={FD_NAME_PREFIX}{slot}-{generation}");
            let sent = if put {
                let entry = self.table.get(slot).filter(|entry| entry.generation == generation);
                // If the process has already been reaped, there is nothing to store. Its queued
                // removal is harmless.
                entry.and_then(|entry| entry.pidfd.as_ref()).is_none_or(|pidfd| {
                    listener.try_send(
                        format!("FDSTORE=1\nFDPOLL=0\n{name}").as_bytes(),
                        Some(pidfd.as_raw_fd()),
                    )
                })
            } else {
                listener.try_send(format!("FDSTOREREMOVE=1\n{name}").as_bytes(), None)
            };

            if !sent {
                self.systemd.retry_at = Some(now + RETRY_DELAY);
                return;
            }
            self.systemd.queue.pop_front();
        }
    }

    fn send_keepalive(&mut self, now: u64) {
        let answers = matches!(self.daemon.state, DaemonState::Alive { .. })
            && self.daemon.silence.is_none_or(|(_, seconds)| seconds == 0);
        if answers && let Some(listener) = &mut self.notifier {
            listener.notify(b"WATCHDOG=1");
        }
        if let Some(watchdog) = &mut self.systemd.watchdog {
            watchdog.next = now + watchdog.interval;
        }
        // The daemon must answer this ping before the next keep-alive is due.
        self.ping_daemon(now);
    }
}
