//! The state log: an append-only file with the state that the next daemon needs after this one
//! dies.
//!
//! The file is named `journal` in the run directory. It consists of a header and records, each made
//! of a length, a CRC-32 and JSON. A record ([`records::LogRecord`]) holds the changes since the
//! previous one, and reading replays the records up to the first torn one. The file is compacted
//! into a single record when a daemon starts and whenever it has grown too large.
//!
//! Each record is written with one `write` and never synced. That survives a crash of the daemon,
//! and a crash of the host also ends the services that the log describes.
//!
//! A log is valid only for the boot and the PID namespace in which it was written, and not after a
//! restart of the container. A log from another keeper is valid only if some of its processes were
//! found running.
//!
//! The log is in one of three states:
//!
//! * *Disabled*: there is no run directory.
//! * *Working*: records are appended. If the file is deleted, it is rewritten.
//! * *Failed*: a write has failed, which is reported once. A rewrite is tried after
//!   [`RETRY_DELAY`].
//!
//! Disk space is reserved ahead, so that an operator's command can be logged even on a full disk. A
//! failed log never blocks a restart. Supervision continues, and if the daemon then dies, the next
//! one sees the last successful write.

#[cfg(any(test, feature = "testing"))]
pub(crate) mod fuzz;
mod kept_stops;
mod records;

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use crc32fast::hash as crc32;
use nix::fcntl::{FallocateFlags, fallocate};
use tokio::task::AbortHandle;
use woodward_engine::Time;
use woodward_host::os::own_process::run_state;
use woodward_host::os::{clock, procfs};
use woodward_host::record::Record;
use woodward_model::util::atomic_file;
use woodward_model::util::task::spawn;

pub(crate) use kept_stops::KeptStops;
pub(crate) use records::{
    LogRecord, NotifiedState, ProviderLife, SavedAnnotation, SavedEnd, SavedPath, StopSent,
};

/// The capacity that the write buffer keeps between records, in bytes.
const BUFFER_CAPACITY: usize = 16 << 10;
/// The size of a record's header: its length and its CRC-32, both little-endian.
const HEADER_SIZE: usize = 8;
/// The log is compacted when it has grown by this factor since the last rewrite, but not below
/// [`MIN_REWRITE_SIZE`].
const REWRITE_GROWTH_FACTOR: u64 = 4;
/// A log of up to this many bytes is not compacted.
const MIN_REWRITE_SIZE: u64 = 2 << 20;
/// The bytes that are reserved after the last record. The reserve is renewed when half of it is
/// used.
const RESERVE: u64 = 64 << 10;
/// The delay between a failed write and the next attempt.
pub(crate) const RETRY_DELAY: Duration = Duration::from_secs(1);

/// The open state log.
pub(crate) struct StateLog {
    path: Option<PathBuf>,
    file: Option<File>,
    owner: LogOwner,
    length: u64,
    /// The length beyond which the log is compacted.
    rewrite_at: u64,
    /// The offset up to which disk space is reserved.
    reserved_until: u64,
    /// When the last write failed, or `None` if the log is working.
    failed_at: Option<Time>,
    /// Set when a file in the run directory has been deleted, which may be the log.
    maybe_removed: Arc<AtomicBool>,
    /// The task that watches the run directory.
    watcher: Option<AbortHandle>,
    buffer: Vec<u8>,
    /// Whether records of this run could not be read.
    was_damaged: bool,
}

/// The header of a log. It identifies the boot, the PID namespace and the keeper that the log
/// belongs to.
#[derive(Clone, Debug, PartialEq, serde::Serialize, serde::Deserialize)]
struct LogOwner {
    boot: String,
    /// The inode number of the PID namespace.
    namespace: u64,
    /// The PID and start time of the keeper.
    keeper: (i32, u64),
}

impl LogOwner {
    fn current(keeper: i32) -> LogOwner {
        LogOwner {
            boot: clock::boot().unwrap_or_default(),
            namespace: procfs::OWN.inode("ns/pid").map_or(0, |(_, inode)| inode),
            keeper: (keeper, clock::started(keeper)),
        }
    }

    /// Returns whether a log with this header describes processes that the daemon `us` may own.
    /// `found`: processes were found running.
    fn is_valid_for(&self, us: &LogOwner, found: bool) -> bool {
        // A keeper that is older than PID 1 ran before the container was restarted. A start time of
        // 0 is unknown, because `/proc` may be hidden.
        let same_life = self.keeper.1 == 0 || self.keeper.1 >= clock::started(1);
        self.boot == us.boot
            && self.namespace == us.namespace
            && same_life
            && (self.keeper == us.keeper || found)
    }
}

/// The state that results from replaying a log.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct RestoredState {
    /// The highest generation number in use.
    pub(crate) generation: u64,
    /// The highest incident number in use.
    pub(crate) incident: u64,
    /// The engine's saved state of each path.
    pub(crate) paths: BTreeMap<String, SavedPath>,
    /// The status annotations of each path.
    pub(crate) annotations: BTreeMap<String, SavedAnnotation>,
    /// The trees that have terminated, in the order of termination.
    pub(crate) ends: Vec<(String, SavedEnd)>,
    /// The state that each service has reported with sd_notify.
    pub(crate) notified: BTreeMap<String, NotifiedState>,
    /// What each generation has been sent to make it stop, or `None` if an older release wrote the
    /// log.
    pub(crate) stops: Option<BTreeMap<u64, StopSent>>,
    /// The operations that wait for busy services.
    pub(crate) deferred: Vec<crate::probes::busy::SavedWait>,
    pub(crate) operations: crate::probes::busy::SavedOperations,
}

impl StateLog {
    /// Reads the log in the run directory. With `None`, the log is disabled. `keeper` is the PID of
    /// this daemon's keeper, and `found` is whether processes were found running.
    ///
    /// Nothing is written until the first [`StateLog::rewrite`].
    pub(crate) fn open(
        directory: Option<&Path>,
        keeper: i32,
        found: bool,
    ) -> (StateLog, RestoredState) {
        let path = directory.map(|directory| directory.join("journal"));
        let owner = LogOwner::current(keeper);
        let read = path.as_ref().map_or(Err(io::ErrorKind::NotFound.into()), fs::read);
        let exists = !read.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::NotFound);
        let (restored, is_whole) = replay_checked(&read.unwrap_or_default(), &owner, found);
        let buffer = Vec::new();
        let log = StateLog {
            path,
            file: None,
            owner,
            length: 0,
            rewrite_at: 0,
            reserved_until: 0,
            failed_at: None,
            maybe_removed: Arc::default(),
            watcher: None,
            buffer,
            was_damaged: exists && !is_whole,
        };
        (log, restored)
    }

    /// Sets a damaged log aside and reports it. Call this before the first rewrite.
    pub(crate) fn report_damage(&self, record: &Record) {
        if !self.was_damaged {
            return;
        }
        let Some(path) = &self.path else { return };
        // The intact records stay in place, in case this daemon dies before its first rewrite.
        let aside = atomic_file::name_for_damaged(path);
        let kept =
            fs::copy(path, &aside).map(|_| format!("; a copy is kept as {}", aside.display()));

        let text = format!(
            "cannot read all of the state log {}: it is damaged; manual stops, holds and restart counts may be lost{}",
            path.display(),
            kept.unwrap_or_default()
        );
        record.report_loss("the state log", text);
    }

    /// Returns whether there is a run directory to write to.
    pub(crate) fn is_enabled(&self) -> bool {
        self.path.is_some()
    }

    /// Appends a record. Only the first failing write returns an error; later records are dropped
    /// until a rewrite succeeds.
    pub(crate) fn write(&mut self, entry: &LogRecord) -> io::Result<()> {
        let Some(file) = &mut self.file else { return Ok(()) };
        self.buffer.clear();
        append_record(&mut self.buffer, entry)?;
        match file.write(&self.buffer) {
            Ok(written) if written == self.buffer.len() => {
                self.length += written as u64;
                self.buffer.clear();
                self.buffer.shrink_to(BUFFER_CAPACITY);
                self.reserve_space();
                Ok(())
            }
            outcome => {
                // A partial record would hide all later ones.
                let _ = file.set_len(self.length);
                self.file = None;
                self.failed_at = Some(clock::now());
                Err(outcome.err().unwrap_or_else(|| io::ErrorKind::StorageFull.into()))
            }
        }
    }

    /// Reserves disk space for the next records. If that fails, records are still written while
    /// there is free space.
    fn reserve_space(&mut self) {
        let Some(file) = &self.file else { return };
        if self.length + RESERVE / 2 <= self.reserved_until {
            return;
        }
        let behind = FallocateFlags::FALLOC_FL_KEEP_SIZE;
        let is_free =
            |length: &u64| fallocate(file, behind, self.length as i64, *length as i64).is_ok();
        // A nearly full disk may have room only for a smaller reserve.
        if let Some(length) = [RESERVE, RESERVE / 4, RESERVE / 16].into_iter().find(is_free) {
            self.reserved_until = self.length + length;
        }
    }

    /// Watches the run directory, and calls `call` whenever the log may have been deleted.
    pub(crate) fn watch(&mut self, call: impl Fn() + Send + 'static) {
        let Some(directory) = self.path.as_ref().and_then(|path| path.parent()) else { return };
        let doubtful = self.maybe_removed.clone();
        let watch = run_state::watch(directory.to_owned(), move || {
            doubtful.store(true, Ordering::Relaxed);
            call();
        });
        self.watcher = Some(spawn(watch).abort_handle());
    }

    /// Returns whether the log file has been deleted.
    pub(crate) fn is_removed(&self) -> bool {
        self.maybe_removed.swap(false, Ordering::Relaxed)
            && self.file.is_some()
            && self.path.as_ref().is_some_and(|path| !path.exists())
    }

    /// Returns whether a write has failed, so that the file is out of date.
    pub(crate) fn has_failed(&self) -> bool {
        self.failed_at.is_some()
    }

    /// Returns whether the log should be rewritten now, because it has grown too large or a write
    /// has failed.
    pub(crate) fn needs_rewrite(&self) -> bool {
        match self.failed_at {
            Some(since) => clock::now().since(since) >= RETRY_DELAY,
            None => self.file.is_some() && self.length > self.rewrite_at,
        }
    }

    /// Replaces the log with a single record of the complete state. Returns `true` if this recovers
    /// from a failure. Only the first of consecutive failures returns an error.
    pub(crate) fn rewrite(&mut self, all: &LogRecord) -> io::Result<bool> {
        let Some(path) = &self.path else { return Ok(false) };
        let was_lost = self.failed_at.is_some();
        let created = create(path, &self.owner, all).or_else(|error| {
            // The old file's reserve may be enough for the new file. Truncating a file to its own
            // length releases the reserve.
            let old = File::options().write(true).open(path);
            let given_back = old.and_then(|old| old.set_len(old.metadata()?.len()));
            self.reserved_until = 0;
            given_back.map_err(|_| error).and_then(|()| create(path, &self.owner, all))
        });

        match created {
            Ok((file, length)) => {
                self.file = Some(file);
                self.length = length;
                self.rewrite_at = MIN_REWRITE_SIZE.max(REWRITE_GROWTH_FACTOR * length);
                self.failed_at = None;
                self.reserved_until = 0;
                self.reserve_space();
                Ok(was_lost)
            }
            // The old file is still complete, so it stays in use.
            Err(_) if self.file.is_some() && path.exists() => {
                self.rewrite_at = 2 * self.length;
                self.reserve_space();
                Ok(false)
            }
            Err(error) => {
                self.file = None;
                self.failed_at = Some(clock::now());
                if was_lost { Ok(false) } else { Err(error) }
            }
        }
    }

    /// Replays the file as it is now. The dispatcher uses this to recover from a panic.
    pub(crate) fn read_back(&self) -> RestoredState {
        let bytes = self.path.as_ref().and_then(|path| fs::read(path).ok()).unwrap_or_default();
        replay(&bytes, &self.owner, true)
    }

    /// Deletes the log at the end of a run, so that the next run starts fresh.
    pub(crate) fn remove(&mut self) {
        // There is nothing left to restore, and a watch that remains would delay the exit of the
        // process.
        if let Some(watcher) = &self.watcher {
            watcher.abort();
        }
        self.file = None;
        if let Some(path) = &self.path {
            // A leftover log is ignored, because it belongs to another keeper and none of its
            // processes is running.
            let _ = fs::remove_file(path);
        }
    }
}

impl Drop for StateLog {
    fn drop(&mut self) {
        if let Some(watcher) = &self.watcher {
            watcher.abort();
        }
    }
}

/// Atomically replaces the log with a new file, and returns that file and its length.
fn create(path: &Path, owner: &LogOwner, all: &LogRecord) -> io::Result<(File, u64)> {
    let new = path.with_extension("new");
    let mut bytes = Vec::new();
    append_record(&mut bytes, owner)?;
    append_record(&mut bytes, all)?;
    let file = atomic_file::replace_unsynced_via(&new, path, &bytes, atomic_file::ORDINARY)?;
    Ok((file, bytes.len() as u64))
}

/// Appends `value` to the buffer as one record.
fn append_record(buffer: &mut Vec<u8>, value: &impl serde::Serialize) -> io::Result<()> {
    let start = buffer.len();
    buffer.extend_from_slice(&[0; HEADER_SIZE]);
    serde_json::to_writer(&mut *buffer, value)?;
    let body = &buffer[start + HEADER_SIZE..];
    let length = u32::try_from(body.len()).map_err(|_| io::ErrorKind::InvalidData)?;
    let sum = crc32(body);
    buffer[start..start + 4].copy_from_slice(&length.to_le_bytes());
    buffer[start + 4..start + HEADER_SIZE].copy_from_slice(&sum.to_le_bytes());
    Ok(())
}

/// Returns the JSON of each record, up to the first torn or corrupt one.
fn intact_records(mut bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || {
        let (head, rest) = bytes.split_at_checked(HEADER_SIZE)?;
        let number =
            |at: usize| u32::from_le_bytes([head[at], head[at + 1], head[at + 2], head[at + 3]]);
        let (body, rest) = rest.split_at_checked(number(0) as usize)?;
        bytes = rest;
        (crc32(body) == number(4)).then_some(body)
    })
}

fn replay(bytes: &[u8], us: &LogOwner, found: bool) -> RestoredState {
    replay_checked(bytes, us, found).0
}

/// Also returns whether nothing of value was left unread. The log of another run has no value.
fn replay_checked(bytes: &[u8], us: &LogOwner, found: bool) -> (RestoredState, bool) {
    let mut restored = RestoredState::default();
    let mut bodies = intact_records(bytes);
    let header = bodies.next().unwrap_or_default();
    match serde_json::from_slice::<LogOwner>(header) {
        Ok(owner) if owner.is_valid_for(us, found) => {}
        owner => return (restored, owner.is_ok() || !found),
    }

    let mut length = HEADER_SIZE + header.len();
    for body in bodies {
        let Ok(entry) = serde_json::from_slice(body) else { break };
        restored.apply(entry);
        length += HEADER_SIZE + body.len();
    }

    (restored, length == bytes.len())
}

impl RestoredState {
    fn apply(&mut self, entry: LogRecord) {
        self.generation = self.generation.max(entry.generation);
        self.incident = self.incident.max(entry.incident);

        for path in entry.gone {
            self.paths.remove(&path);
            self.annotations.remove(&path);
            self.notified.remove(&path);
        }
        for mut path in entry.paths {
            let old = self.paths.remove(&path.path);
            path.merge_window(old);
            self.paths.insert(path.path.clone(), path);
        }

        self.annotations.extend(
            entry.annotations.into_iter().map(|saved| (saved.path.clone(), saved.migrated())),
        );
        self.notified.extend(entry.notified.into_iter().map(|saved| (saved.path.clone(), saved)));
        if let Some(deferred) = entry.deferred {
            self.deferred = deferred;
        }
        if let Some(operations) = entry.operations {
            self.operations = operations;
        }
        if let Some(stops) = entry.stops {
            self.stops.get_or_insert_default().extend(stops);
        }

        for (tree, how) in entry.ends {
            self.ends.retain(|(of, _)| *of != tree);
            self.ends.push((tree, how));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt;

    use super::*;

    fn entry(n: u64) -> LogRecord {
        let mut path = SavedPath::default();
        (path.path, path.generation) = (format!("t/{}", n % 3), n);
        LogRecord { generation: n, paths: vec![path], ..LogRecord::default() }
    }

    fn open(directory: &Path, keeper: i32, found: bool) -> (StateLog, RestoredState) {
        StateLog::open(Some(directory), keeper, found)
    }

    fn us() -> i32 {
        std::process::id() as i32
    }

    #[test]
    fn the_next_daemon_reads_what_was_written() {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, nothing) = open(directory.path(), us(), false);
        assert_eq!(nothing, RestoredState::default());
        log.rewrite(&entry(1)).unwrap();
        (2..=7).for_each(|n| log.write(&entry(n)).unwrap());
        log.write(&LogRecord { generation: 8, gone: vec!["t/0".into()], ..LogRecord::default() })
            .unwrap();
        let (_, found) = open(directory.path(), us(), false);
        assert_eq!(found.generation, 8);
        let paths: Vec<_> =
            found.paths.values().map(|path| (path.path.as_str(), path.generation)).collect();
        assert_eq!(paths, [("t/1", 7), ("t/2", 5)]);
        assert_eq!(log.read_back(), found);
        log.remove();
        assert_eq!(open(directory.path(), us(), true).1, RestoredState::default());
    }

    #[test]
    fn a_torn_tail_is_skipped() {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(directory.path(), us(), false);
        log.rewrite(&entry(1)).unwrap();
        let whole = fs::metadata(directory.path().join("journal")).unwrap().len() as usize;
        log.write(&entry(2)).unwrap();
        let bytes = fs::read(directory.path().join("journal")).unwrap();
        for cut in whole..bytes.len() {
            assert_eq!(replay(&bytes[..cut], &log.owner, false).generation, 1);
            let mut damaged = bytes.clone();
            damaged[cut] ^= 1;
            assert!(replay(&damaged, &log.owner, false).generation <= 2);
            assert_ne!(
                replay(&damaged, &log.owner, false).paths.get("t/2").map(|p| p.generation),
                Some(2)
            );
        }
    }

    #[test]
    fn another_boots_log_is_ignored_and_another_keepers_needs_running_processes() {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(directory.path(), us(), false);
        log.rewrite(&entry(1)).unwrap();
        assert_eq!(open(directory.path(), 1, false).1, RestoredState::default());
        assert_eq!(open(directory.path(), 1, true).1.generation, 1);
        log.owner.boot = "another".to_owned();
        log.rewrite(&entry(1)).unwrap();
        assert_eq!(open(directory.path(), us(), true).1, RestoredState::default());
    }

    /// This happens when a container is restarted with its files: the boot and the namespace number
    /// are the same.
    #[test]
    fn the_log_of_a_keeper_older_than_pid_1_is_ignored() {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(directory.path(), us(), false);
        let first = clock::started(1);
        let us = LogOwner { keeper: (1, first + 1), ..log.owner.clone() };
        for (began, heard) in
            [(first + 1, true), (first, true), (first.wrapping_sub(1), first == 0)]
        {
            log.owner.keeper = (1, began);
            assert_eq!(
                log.owner.is_valid_for(&us, true),
                heard,
                "{began}, the first process: {first}"
            );
        }
    }

    // On some hosts, only root may open /dev/full.
    #[cfg(feature = "all-tests")]
    #[test]
    fn a_full_disk_is_reported_once_and_the_log_is_rewritten_later() {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(directory.path(), us(), false);
        log.rewrite(&entry(1)).unwrap();
        log.file = Some(File::options().write(true).open("/dev/full").unwrap());
        log.write(&entry(2)).unwrap_err();
        log.write(&entry(3)).unwrap();
        // Move the failure into the future, because a slow test could outlast the retry delay.
        *log.failed_at.as_mut().unwrap() = clock::now() + Duration::from_secs(60);
        assert!(!log.needs_rewrite());
        log.failed_at = Some(Time(0));
        assert!(log.needs_rewrite());
        assert!(log.rewrite(&entry(4)).unwrap());
        assert!(!log.rewrite(&entry(5)).unwrap());
        assert_eq!(log.read_back().generation, 5);
    }

    #[test]
    fn disk_space_is_always_reserved_for_the_next_records() {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(directory.path(), us(), false);
        log.rewrite(&entry(1)).unwrap();
        // `blocks` counts units of 512 bytes.
        let room = |log: &StateLog| 512 * log.file.as_ref().unwrap().metadata().unwrap().blocks();
        while log.length < 2 * RESERVE {
            assert!(room(&log) >= log.length + RESERVE / 2, "{}", log.length);
            log.write(&entry(2)).unwrap();
        }
    }

    #[test]
    fn the_old_log_stays_in_use_if_a_rewrite_fails() {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(directory.path(), us(), false);
        log.rewrite(&entry(1)).unwrap();
        // A directory with this name makes the rewrite fail.
        fs::create_dir(directory.path().join("journal.new")).unwrap();
        assert!(!log.rewrite(&entry(2)).unwrap());
        log.write(&entry(3)).unwrap();
        assert!(!log.has_failed());
        assert_eq!(log.read_back().generation, 3);
    }

    #[test]
    fn a_log_that_has_grown_is_compacted() {
        let directory = tempfile::tempdir().unwrap();
        let (mut log, _) = open(directory.path(), us(), false);
        log.rewrite(&entry(1)).unwrap();
        let mut n = 1;
        while !log.needs_rewrite() {
            n += 1;
            log.write(&entry(n)).unwrap();
        }
        assert!(log.length > MIN_REWRITE_SIZE && log.length < MIN_REWRITE_SIZE + 1000);
        log.rewrite(&entry(n)).unwrap();
        assert!(!log.needs_rewrite() && log.length < 1000);
    }
}
