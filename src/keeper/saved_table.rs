//! Mirrors the process table to `keeper.tab` in the state directory, so that the next keeper can
//! adopt the processes if this one is killed.
//!
//! ```text
//! header (4 KiB): magic, PID namespace, boot ID
//! index 0: the daemon    index 1 + slot: that entry    each index holds two copies of a record
//! ```
//!
//! The file is memory-mapped and written with plain stores, which the kernel keeps when the writer
//! dies. A new record overwrites the older of the two copies. It has a sequence number and a
//! checksum, so a write that a kill interrupts leaves the other copy valid.
//!
//! A system call is needed only when an index is first used. It reserves disk space for that record
//! and its neighbours, so that no store can fail.
//!
//! A container that is killed and restarted keeps its files and its boot ID. It usually also gets
//! the same PID namespace number, because Linux reuses it at once. Such a stale table is recognized
//! by the start time of PID 1: no process that was cloned before then can still exist.

#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use crate::adoption::{ProcStat, ProcessIdentity};
use crate::image::Step;
use crate::start::Failure;
use crate::sys;
use crate::wire::{NAME, SLOTS, Status};

/// The name of the file in the state directory.
const FILE: &str = "keeper.tab";
/// The first bytes of the file: `woodtab` and the format version.
const MAGIC: [u8; 8] = *b"woodtab1";
const HEADER: usize = 4096;
const MAX_INDEXES: usize = SLOTS + 1;
const LENGTH: usize = HEADER + MAX_INDEXES * 2 * RECORD;
/// The number of indexes for which disk space is reserved at once.
const CHUNK: usize = 64;
/// The index of the daemon's record.
pub(crate) const DAEMON_INDEX: usize = 0;

/// Returns the index of the record for a table slot.
pub(crate) fn record_index(slot: u32) -> usize {
    1 + slot as usize
}

/// The saved state of one process.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedEntry {
    pub name: Vec<u8>,
    pub generation: u64,
    pub stage: Stage,
    pub identity: ProcessIdentity,
    /// The position of this start among all starts.
    pub start_order: u64,
}

/// The lifecycle stage of a saved process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// Nothing is running, and there is nothing to report to the daemon.
    Idle,
    /// The process is about to be cloned, or was cloned but its PID has not been saved yet.
    Cloning,
    /// The process has been cloned and not yet reaped.
    Alive,
    /// The process was reaped, and the daemon has not acknowledged that.
    Ended(Status),
    /// The start failed before the exec, and the daemon has not acknowledged that.
    Failed(Failure),
}

#[repr(C)]
#[derive(Clone, Copy)]
struct Record {
    sequence: u64,
    generation: u64,
    born: [u64; 2],
    inode: u64,
    order: u64,
    pid: i32,
    value: i32,
    stage: u8,
    detail: u8,
    length: u8,
    unused: [u8; 5],
    name: [u8; NAME + 1],
    checksum: u64,
}

const RECORD: usize = size_of::<Record>();
const WORDS: usize = RECORD / 8;
const _: () = assert!(RECORD == 328 && LENGTH.is_multiple_of(8));

impl Record {
    fn encode(entry: &SavedEntry, sequence: u64) -> Record {
        let (stage, detail, value) = match entry.stage {
            Stage::Idle => (0, 0, 0),
            Stage::Cloning => (1, 0, 0),
            Stage::Alive => (2, 0, 0),
            Stage::Ended(Status::Code(code)) => (3, 0, code),
            Stage::Ended(Status::Signal(signal)) => (3, 1, signal),
            Stage::Ended(Status::Unknown) => (3, 2, 0),
            Stage::Failed(failure) => (4, failure.step as u8, failure.errno),
        };

        let mut name = [0; NAME + 1];
        let length = entry.name.len().min(NAME);
        name[..length].copy_from_slice(&entry.name[..length]);

        let ProcessIdentity { pid, inode, born } = entry.identity;
        let generation = entry.generation;
        let order = entry.start_order;
        let length = length as u8;
        let unused = [0; 5];
        let mut record = Record {
            sequence,
            generation,
            born,
            inode,
            order,
            pid,
            value,
            stage,
            detail,
            length,
            unused,
            name,
            checksum: 0,
        };
        record.checksum = record.compute_checksum();
        record
    }

    fn words(&self) -> [u64; WORDS] {
        // SAFETY: the record consists of integers and has no padding, as the size assertion above
        // proves.
        unsafe { std::mem::transmute_copy(self) }
    }

    /// Computes the checksum over all other fields.
    fn compute_checksum(&self) -> u64 {
        let words = self.words();
        words[..WORDS - 1].iter().fold(0x5bd1_e995_9d1b_54a5, |sum, &word| {
            (sum ^ word).wrapping_mul(0x2545_f491_4f6c_dd1d).rotate_left(29)
        })
    }

    /// Decodes the record. Returns `None` if it is partly written, was never written, or is
    /// invalid.
    fn decode(&self) -> Option<SavedEntry> {
        if self.sequence == 0 || self.checksum != self.compute_checksum() {
            return None;
        }
        let stage = match (self.stage, self.detail) {
            (0, _) => Stage::Idle,
            (1, _) => Stage::Cloning,
            (2, _) => Stage::Alive,
            (3, 0) => Stage::Ended(Status::Code(self.value)),
            (3, 1) => Stage::Ended(Status::Signal(self.value)),
            (3, 2) => Stage::Ended(Status::Unknown),
            (4, step) => {
                Stage::Failed(Failure { step: Step::from_number(step)?, errno: self.value })
            }
            _ => return None,
        };
        Some(SavedEntry {
            name: self.name[..usize::from(self.length)].to_vec(),
            generation: self.generation,
            stage,
            identity: ProcessIdentity { pid: self.pid, inode: self.inode, born: self.born },
            start_order: self.order,
        })
    }
}

/// The memory-mapped `keeper.tab` file.
pub(crate) struct TableFile {
    base: *mut u8,
    file: File,
    /// The number of indexes for which disk space is reserved.
    reserved: usize,
    /// The last sequence number written at each index.
    sequences: Vec<u64>,
}

// SAFETY: this value owns the mapping.
unsafe impl Send for TableFile {}

impl TableFile {
    /// Opens or creates the file in a state directory that the caller has locked.
    ///
    /// Also returns the entries that a previous keeper saved, with their indexes. Entries from
    /// another boot, another PID namespace or an earlier run of this container are discarded.
    pub fn open(state: &Path) -> io::Result<(TableFile, Vec<(usize, SavedEntry)>)> {
        let mut options = File::options();
        let file = options
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o600)
            .open(TableFile::path(state))?;

        let header = header();
        let mut old = vec![0; header.len()];
        let same = file.metadata()?.len() == LENGTH as u64
            && file.read_exact_at(&mut old, 0).is_ok()
            && old == header;
        let found = if same { read_records(&file)? } else { Vec::new() };
        let stale = predates_pid_1(&found);
        if !same || stale {
            file.set_len(0)?;
            file.set_len(LENGTH as u64)?;
            file.write_all_at(&header, 0)?;
        }

        let protection = libc::PROT_READ | libc::PROT_WRITE;
        // SAFETY: this creates a new mapping. Stores go only to pages with reserved disk space.
        let base = unsafe {
            libc::mmap(
                std::ptr::null_mut(),
                LENGTH,
                protection,
                libc::MAP_SHARED,
                file.as_raw_fd(),
                0,
            )
        };
        if base == libc::MAP_FAILED {
            return Err(io::Error::last_os_error());
        }

        let mut tab = TableFile { base: base.cast(), file, reserved: 0, sequences: Vec::new() };
        let mut entries = Vec::new();
        for (at, record) in if stale { Vec::new() } else { found } {
            tab.sequences.resize(tab.sequences.len().max(at + 1), 0);
            tab.sequences[at] = record.sequence;
            if let Some(entry) = record.decode() {
                entries.push((at, entry));
            }
        }
        Ok((tab, entries))
    }

    /// Returns the path of the file in this state directory.
    pub fn path(state: &Path) -> PathBuf {
        state.join(FILE)
    }

    /// Returns the open file.
    pub fn file(&self) -> &File {
        &self.file
    }

    /// Saves an entry at index `at`. Does nothing if no disk space can be reserved for it.
    pub fn write(&mut self, at: usize, entry: &SavedEntry) {
        if at >= self.reserved && !self.reserve_space(at) {
            return;
        }
        if self.sequences.len() <= at {
            self.sequences.resize(at + 1, 0);
        }
        let sequence = self.sequences[at] + 1;
        self.sequences[at] = sequence;
        let record = Record::encode(entry, sequence).words();
        // SAFETY: the address is aligned and within the mapping, and its disk space is reserved.
        unsafe {
            let copy =
                self.base.add(HEADER + (2 * at + (sequence & 1) as usize) * RECORD).cast::<u64>();
            for (i, word) in record.into_iter().enumerate() {
                copy.add(i).write_volatile(word);
            }
        }
    }

    fn reserve_space(&mut self, at: usize) -> bool {
        let places = (at + 1).next_multiple_of(CHUNK).min(MAX_INDEXES);
        let pages = pages_of(self.reserved..places, crate::memory::page_size());
        let from = pages.start;
        let length = pages.len();
        // SAFETY: the call takes no pointers.
        let result = unsafe {
            libc::fallocate(self.file.as_raw_fd(), 0, from as libc::off_t, length as libc::off_t)
        };
        let made = match io::Error::last_os_error() {
            _ if result == 0 => Ok(()),
            // NFS before 4.2 and 9p do not support `fallocate`.
            error if error.raw_os_error() == Some(libc::EOPNOTSUPP) => {
                self.reserve_by_rewriting(from as u64, length)
            }
            error => Err(error),
        };
        if let Err(error) = made {
            crate::log::log_line(&format!("cannot save the process table in {FILE}: {error}"));
            return false;
        }
        self.reserved = places;
        true
    }

    /// Reserves disk space by writing a range back unchanged.
    fn reserve_by_rewriting(&self, from: u64, length: usize) -> io::Result<()> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, from)?;
        self.file.write_all_at(&bytes, from)
    }
}

/// Returns the byte range of the pages that contain the records of these indexes. A store needs
/// disk space for its whole page, which can be larger than a block of the file system.
fn pages_of(indexes: Range<usize>, page: usize) -> Range<usize> {
    let [from, to] = [indexes.start, indexes.end].map(|index| HEADER + index * 2 * RECORD);
    from - from % page..to.next_multiple_of(page).min(LENGTH)
}

/// Returns the newest valid record at each index that has one.
fn read_records(file: &File) -> io::Result<Vec<(usize, Record)>> {
    let mut found = Vec::new();
    let mut bytes = vec![0; 2 * RECORD * CHUNK];
    let start = |place: usize| HEADER + place * 2 * RECORD;
    let mut from = 0;
    while let Some(written) = next_data_offset(file, start(from)) {
        // Skip holes, since most of the file is never written.
        from += written.saturating_sub(start(from)) / (2 * RECORD);
        if from >= MAX_INDEXES {
            break;
        }
        let places = CHUNK.min(MAX_INDEXES - from);
        let bytes = &mut bytes[..2 * RECORD * places];
        file.read_exact_at(bytes, start(from) as u64)?;
        for at in 0..places {
            let copy = |n: usize| {
                let start = (2 * at + n) * RECORD;
                // SAFETY: the slice is as long as a record, and every bit pattern is a valid
                // `Record`.
                unsafe { bytes[start..start + RECORD].as_ptr().cast::<Record>().read_unaligned() }
            };
            let valid = [copy(0), copy(1)].into_iter().filter(|record| record.decode().is_some());
            if let Some(newest) = valid.max_by_key(|record| record.sequence) {
                found.push((from + at, newest));
            }
        }
        from += places;
    }
    Ok(found)
}

/// Returns the offset of the first byte at or after `at` that may have been written, or `None` if
/// there is none.
///
/// The file's block count cannot be used for this, because some file systems update it seconds
/// later or compress the data.
fn next_data_offset(file: &File, at: usize) -> Option<usize> {
    // SAFETY: the call takes no pointers, and nothing else uses the file position.
    let found = unsafe { libc::lseek(file.as_raw_fd(), at as libc::off_t, libc::SEEK_DATA) };
    match usize::try_from(found) {
        Ok(found) => Some(found),
        Err(_) if io::Error::last_os_error().raw_os_error() == Some(libc::ENXIO) => None,
        Err(_) => Some(at),
    }
}

/// Returns the saved entries that are not idle, without the daemon's. This is safe to call while a
/// keeper is writing the file.
pub(crate) fn read_entries(state: &Path) -> io::Result<Vec<SavedEntry>> {
    let file = File::open(state.join(FILE))?;
    let header = header();
    let mut stored_header = vec![0; header.len()];
    file.read_exact_at(&mut stored_header, 0)?;
    if stored_header != header || file.metadata()?.len() != LENGTH as u64 {
        return Err(io::Error::other(format!(
            "{FILE} was written by another woodward version, before the last boot, or in another namespace"
        )));
    }
    let found = read_records(&file)?;
    if predates_pid_1(&found) {
        return Err(io::Error::other(format!("{FILE} is from an earlier run of this container")));
    }
    let entries =
        found.into_iter().filter(|(at, _)| *at != DAEMON_INDEX).filter_map(|(_, r)| r.decode());
    Ok(entries.filter(|entry| entry.stage != Stage::Idle).collect())
}

/// Builds the file header from the magic, the PID namespace and the boot ID. Processes from another
/// boot or namespace cannot be adopted.
fn header() -> Vec<u8> {
    let boot = std::fs::read("/proc/sys/kernel/random/boot_id").unwrap_or_default();
    let namespace = std::fs::metadata("/proc/self/ns/pid").map_or(0, |meta| meta.ino());
    [MAGIC.as_slice(), &namespace.to_ne_bytes(), &boot].concat()
}

/// Returns whether any record was cloned before PID 1 of this namespace started, according to
/// `/proc`.
fn predates_pid_1(found: &[(usize, Record)]) -> bool {
    let began =
        ProcStat::read(1).map_or(0, |first| first.started.saturating_mul(sys::tick_nanos()));
    // A time of 0 means that nothing was cloned.
    found.iter().any(|(_, record)| (1..began).contains(&record.born[0]))
}

impl Drop for TableFile {
    fn drop(&mut self) {
        // SAFETY: this value owns the mapping.
        unsafe { libc::munmap(self.base.cast(), LENGTH) };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    struct Dir(PathBuf);

    impl Dir {
        fn new(name: &str) -> Dir {
            let dir =
                std::env::temp_dir().join(format!("woodward-tab-{}-{name}", std::process::id()));
            let _ = std::fs::remove_dir_all(&dir);
            std::fs::create_dir(&dir).expect("a directory");
            Dir(dir)
        }

        fn saved_entries(&self) -> Vec<(usize, SavedEntry)> {
            TableFile::open(&self.0).expect("the table again").1
        }
    }

    impl Drop for Dir {
        fn drop(&mut self) {
            let _ = std::fs::remove_dir_all(&self.0);
        }
    }

    fn saved_entry(generation: u64, stage: Stage) -> SavedEntry {
        static BORN: std::sync::OnceLock<u64> = std::sync::OnceLock::new();
        let born = *BORN.get_or_init(sys::since_boot);
        let identity = ProcessIdentity { pid: 4711, inode: 8, born: [born, born + 1] };
        SavedEntry { name: b"acs/naming".to_vec(), generation, stage, identity, start_order: 23 }
    }

    #[test]
    fn the_next_keeper_reads_the_latest_record() {
        let dir = Dir::new("last");
        let (mut tab, past) = TableFile::open(&dir.0).expect("a table");
        assert_eq!(past, []);
        let stages = [
            Stage::Cloning,
            Stage::Alive,
            Stage::Ended(Status::Code(3)),
            Stage::Ended(Status::Signal(9)),
            Stage::Ended(Status::Unknown),
            Stage::Failed(Failure { step: Step::Execute, errno: 2 }),
            Stage::Idle,
        ];
        for (n, stage) in stages.into_iter().enumerate() {
            for at in [DAEMON_INDEX, record_index(0), record_index(63), record_index(last_slot())] {
                tab.write(at, &saved_entry(n as u64, stage));
            }
            let expected =
                [DAEMON_INDEX, record_index(0), record_index(63), record_index(last_slot())]
                    .map(|at| (at, saved_entry(n as u64, stage)));
            assert_eq!(dir.saved_entries(), expected);
        }
    }

    fn last_slot() -> u32 {
        SLOTS as u32 - 1
    }

    #[test]
    fn a_partly_written_record_falls_back_to_the_previous_one() {
        let dir = Dir::new("torn");
        let (mut tab, _) = TableFile::open(&dir.0).expect("a table");
        for generation in 1..=2 {
            tab.write(record_index(7), &saved_entry(generation, Stage::Alive));
        }
        let next = Record::encode(&saved_entry(3, Stage::Ended(Status::Code(0))), 3).words();
        let over = (HEADER + (2 * record_index(7) + 1) * RECORD) as u64;
        let older = Record::encode(&saved_entry(1, Stage::Alive), 1).words();
        for words in 0..WORDS {
            let torn: Vec<u8> =
                next[..words].iter().chain(&older[words..]).flat_map(|w| w.to_ne_bytes()).collect();
            tab.file.write_all_at(&torn, over).expect("written");
            assert_eq!(
                dir.saved_entries(),
                [(record_index(7), saved_entry(2, Stage::Alive))],
                "{words} words"
            );
        }
        let (mut tab, _) = TableFile::open(&dir.0).expect("the table again");
        tab.write(record_index(7), &saved_entry(4, Stage::Alive));
        assert_eq!(dir.saved_entries(), [(record_index(7), saved_entry(4, Stage::Alive))]);
    }

    #[test]
    fn disk_space_is_reserved_in_whole_pages_without_growing_the_file() {
        assert_eq!(pages_of(0..CHUNK, 4 << 10), 4 << 10..48 << 10);
        assert_eq!(pages_of(0..CHUNK, 64 << 10), 0..64 << 10);
        assert_eq!(pages_of(CHUNK..2 * CHUNK, 16 << 10), 32 << 10..96 << 10);
        assert_eq!(pages_of(SLOTS..MAX_INDEXES, 64 << 10).end, LENGTH);
    }

    #[test]
    fn entries_are_saved_on_file_systems_without_fallocate() {
        let dir = Dir::new("room");
        let note = |generation: u64| {
            let (mut tab, past) = TableFile::open(&dir.0).expect("a table");
            tab.write(record_index(generation as u32), &saved_entry(generation, Stage::Alive));
            past.len()
        };
        let refused = [(libc::SYS_fallocate, libc::EOPNOTSUPP)];
        let found =
            crate::old_kernel::with_failing_syscalls(&refused, || [note(1), note(2), note(3)]);
        assert_eq!(found, [0, 1, 2]);
    }

    #[test]
    fn a_table_from_another_boot_is_discarded() {
        let dir = Dir::new("boot");
        let (mut tab, _) = TableFile::open(&dir.0).expect("a table");
        tab.write(record_index(7), &saved_entry(1, Stage::Alive));
        tab.file.write_all_at(b"another boot id", 16).expect("written");
        assert_eq!(dir.saved_entries(), []);
        assert_eq!(dir.saved_entries(), [], "nor is anything of it there later");
    }

    /// This happens when a container is restarted with its files: the boot ID and the namespace
    /// number are the same.
    #[test]
    fn a_table_older_than_pid_1_is_discarded() {
        let dir = Dir::new("life");
        let (mut tab, _) = TableFile::open(&dir.0).expect("a table");
        let began = ProcStat::read(1).expect("a first process").started * sys::tick_nanos();
        let mut former = saved_entry(1, Stage::Alive);
        former.identity.born = [began, began + 1];
        tab.write(record_index(7), &former);
        assert_eq!(
            read_entries(&dir.0).expect("the table").len(),
            1,
            "the first process may be the keeper itself"
        );
        former.identity.born = [began - 1, began];
        tab.write(record_index(7), &former);
        assert!(read_entries(&dir.0).is_err());
        assert_eq!(dir.saved_entries(), []);
        assert_eq!(dir.saved_entries(), [], "nor is anything of it there later");
    }
}
