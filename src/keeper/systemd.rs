//! Support for systemd's fd store and service watchdog.
//!
//! The pidfd of every main process is put into the fd store as `woodward-SLOT-GENERATION`, and removed when
//! the process has been reaped. If the keeper is killed, the store keeps the pidfds open. Linux 6.15 and
//! later keep a process's exit status while its pidfd is open, so the next keeper can still read it. The
//! store is used only if `FDSTORE` gives its size, as systemd 254 and later do.
//!
//! The keeper never waits for systemd. Messages that cannot be sent now are sent later in order, state
//! messages before descriptors. `WATCHDOG=1` is sent as long as the daemon answers pings.

use std::collections::VecDeque;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};

use crate::daemon::{Life, SECOND};
use crate::keeper::Keeper;
use crate::setup::Listener;
use crate::sys;

const NAME: &str = "woodward-";
/// The delay between attempts while systemd's socket is full.
const RETRY_DELAY: u64 = SECOND / 50;
/// The maximum number of queued fd store updates. Further updates are dropped.
const MAX_QUEUE: usize = 64 << 10;

/// The pending fd store updates and the watchdog schedule.
#[derive(Default)]
pub(crate) struct Store {
    used: bool,
    /// The pending updates: slot, generation, and whether to add (true) or remove the pidfd.
    queue: VecDeque<(u32, u64, bool)>,
    again: Option<u64>,
    watchdog: Option<Watchdog>,
}

struct Watchdog {
    every: u64,
    next: u64,
}

/// A pidfd that was received from the fd store.
pub(crate) struct Held {
    pub slot: u32,
    pub generation: u64,
    pub pidfd: OwnedFd,
}

impl Store {
    /// Reads the fd store and watchdog settings from the environment.
    pub fn new(now: u64) -> Store {
        let number = |name: &str| std::env::var(name).ok()?.parse::<u64>().ok();
        let ours = number("WATCHDOG_PID").is_none_or(|pid| pid == u64::from(std::process::id()));
        let micros = number("WATCHDOG_USEC").filter(|micros| ours && *micros > 0);
        let used = number("FDSTORE").is_some_and(|size| size > 0);
        let watchdog = micros.map(|micros| Watchdog { every: micros * 1000 / 3, next: now });
        Store { used, watchdog, ..Store::default() }
    }
}

/// Takes the pidfds that systemd passed back from the fd store. Call this before opening other descriptors.
/// They are moved to `least` or above, because the starter needs the lower numbers.
pub(crate) fn held(least: RawFd) -> Vec<Held> {
    let ours = std::env::var("LISTEN_PID").is_ok_and(|pid| pid == std::process::id().to_string());
    let names = std::env::var("LISTEN_FDNAMES").unwrap_or_default();
    let count: usize = std::env::var("LISTEN_FDS").ok().and_then(|n| n.parse().ok()).unwrap_or(0);
    if !ours {
        return Vec::new();
    }
    let names = names.split(':').take(count).enumerate();
    let held = names.filter_map(|(n, name)| {
        let (slot, generation) = name.strip_prefix(NAME)?.split_once('-')?;
        let (slot, generation) = (slot.parse().ok()?, generation.parse().ok()?);
        // SAFETY: systemd passed this descriptor, and no other code takes descriptors with this name.
        let mut pidfd = unsafe { OwnedFd::from_raw_fd(3 + n as RawFd) };
        sys::move_above(&mut pidfd, least);
        Some(Held { slot, generation, pidfd })
    });
    held.collect()
}

impl Keeper {
    /// Queues the pidfd of a new main process for the fd store. Helper processes are not worth storing.
    pub fn store(&mut self, slot: u32) {
        if let Some(entry) = self.table.get(slot).filter(|entry| entry.is_main()) {
            self.queue(slot, entry.generation, true);
        }
    }

    /// Queues the removal of a reaped process's pidfd from the fd store.
    pub fn unstore(&mut self, slot: u32, generation: u64) {
        self.queue(slot, generation, false);
    }

    fn queue(&mut self, slot: u32, generation: u64, put: bool) {
        let queue = &mut self.store.queue;
        if self.store.used && queue.len() < MAX_QUEUE {
            queue.push_back((slot, generation, put));
        }
    }

    /// Brings the fd store in line with the table: removes the pidfds of processes that are gone, and adds
    /// any that are missing.
    pub fn compare_store(&mut self, held: &[(u32, u64)]) {
        let lives =
            |keeper: &Keeper, slot: u32| keeper.table.get(slot).filter(|e| e.lives()).map(|e| e.generation);
        for &(slot, generation) in held {
            if lives(self, slot) != Some(generation) {
                self.unstore(slot, generation);
            }
        }
        let living = self.table.iter().filter(|(_, entry)| entry.lives());
        let living: Vec<(u32, u64)> = living.map(|(slot, entry)| (slot, entry.generation)).collect();
        for (slot, _) in living.into_iter().filter(|one| !held.contains(one)) {
            self.store(slot);
        }
    }

    /// Returns when the next message to systemd is due.
    pub fn store_due(&self) -> Option<u64> {
        let waits = !self.store.queue.is_empty() || self.listener.as_ref().is_some_and(Listener::has_waiting);
        let queue = waits.then(|| self.store.again.unwrap_or(0));
        let watchdog = self.store.watchdog.as_ref().map(|watchdog| watchdog.next);
        queue.into_iter().chain(watchdog).min()
    }

    /// Sends the watchdog keep-alive if it is due, then the queued state messages and fd store updates.
    pub fn tell_store(&mut self, now: u64) {
        if self.store.watchdog.as_ref().is_some_and(|watchdog| watchdog.next <= now) {
            self.answer_watchdog(now);
        }
        if self.store.again.is_some_and(|again| now < again) {
            return;
        }
        self.store.again = None;
        if self.listener.as_mut().is_some_and(|listener| !listener.tell_waiting()) {
            self.store.again = Some(now + RETRY_DELAY);
            return;
        }
        while let Some(&(slot, generation, put)) = self.store.queue.front() {
            let Some(listener) = &self.listener else { return self.store.queue.clear() };
            let name = format!("FDNAME={NAME}{slot}-{generation}");
            let sent = if put {
                let entry = self.table.get(slot).filter(|entry| entry.generation == generation);
                // If the process has already been reaped, there is nothing to store. Its queued removal is
                // harmless.
                entry.and_then(|entry| entry.pidfd.as_ref()).is_none_or(|pidfd| {
                    listener.pass(format!("FDSTORE=1\nFDPOLL=0\n{name}").as_bytes(), Some(pidfd.as_raw_fd()))
                })
            } else {
                listener.pass(format!("FDSTOREREMOVE=1\n{name}").as_bytes(), None)
            };
            if !sent {
                self.store.again = Some(now + RETRY_DELAY);
                return;
            }
            self.store.queue.pop_front();
        }
    }

    fn answer_watchdog(&mut self, now: u64) {
        let answers = matches!(self.daemon.life, Life::Alive { .. })
            && self.daemon.silence.is_none_or(|(_, seconds)| seconds == 0);
        if answers && let Some(listener) = &mut self.listener {
            listener.tell(b"WATCHDOG=1");
        }
        if let Some(watchdog) = &mut self.store.watchdog {
            watchdog.next = now + watchdog.every;
        }
        // The daemon must answer this ping before the next keep-alive is due.
        self.ask(now);
    }
}
