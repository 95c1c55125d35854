//! Counts the lost lines of a pipe, so that the count survives a change of daemon.
//!
//! A line that waits for its destination is normally still in the segment, where the next daemon
//! finds it. Beside a stalled destination, the segment gives up such lines to make room, and only
//! this daemon's queue has them. Their number is stored first, and the next daemon counts them as
//! lost.
//!
//! A file beside the segment has three numbers: the dropped lines, those of them that no notice in
//! the output mentions yet, and the lines that are only in memory. It is created at the first loss.

use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, Weak};

use woodward_model::util::sync::Locked;

use super::stream::{Batch, Source};

/// The losses of one pipe.
#[derive(Debug)]
pub(in crate::record) struct LossCount {
    /// It is not behind the lock, so that a status query never waits for the file.
    dropped: AtomicU64,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    /// It is `None` once the pipe has no next daemon.
    file: Option<PathBuf>,
    /// The dropped lines that no notice in the output mentions yet.
    unnoted: u64,
    /// The lines that have been read from the segment and are not written yet.
    unwritten: u64,
    /// Those of the unwritten lines that the segment has given up.
    only_in_memory: u64,
    /// The position up to which the segment has given up its lines.
    released: u64,
    /// The lines that were only in the memory of the previous daemon.
    inherited: u64,
}

impl LossCount {
    /// Continues the count of the previous daemon.
    pub(in crate::record) fn open(run: &Path, pipe: &str) -> LossCount {
        let file = run.join("log").join(format!("{pipe}.dropped"));
        let bytes = fs::read(&file).unwrap_or_default();
        let [dropped, unnoted, inherited] = match bytes.as_chunks::<8>().0 {
            &[dropped, unnoted, in_memory] => [dropped, unnoted, in_memory].map(u64::from_le_bytes),
            _ => [0; 3],
        };

        let unnoted = unnoted.saturating_add(inherited);
        LossCount {
            dropped: AtomicU64::new(dropped.saturating_add(inherited)),
            state: Mutex::new(State { file: Some(file), unnoted, inherited, ..State::default() }),
        }
    }

    /// Returns the number of lines that were lost with the previous daemon, once.
    pub(in crate::record) fn take_inherited(&self) -> u64 {
        let mut state = self.state.locked();
        let inherited = std::mem::take(&mut state.inherited);
        if inherited > 0 {
            self.save(&state);
        }
        inherited
    }

    /// Returns the number of lines dropped so far.
    pub(in crate::record) fn dropped(&self) -> u64 {
        self.dropped.load(Ordering::Relaxed)
    }

    /// Returns the number of dropped lines that no notice in the output mentions yet.
    pub(in crate::record) fn unnoted(&self) -> u64 {
        self.state.locked().unnoted
    }

    /// Returns the number of lines that are on their way to the destinations.
    pub(in crate::record) fn unwritten(&self) -> u64 {
        self.state.locked().unwritten
    }

    /// Counts dropped lines that a notice will mention.
    pub(in crate::record) fn count(&self, lines: u64) {
        self.add(lines, lines);
    }

    /// Counts dropped lines that get no notice in the output.
    pub(in crate::record) fn count_without_notice(&self, lines: u64) {
        self.add(lines, 0);
    }

    fn add(&self, dropped: u64, unnoted: u64) {
        if dropped == 0 && unnoted == 0 {
            return;
        }

        let mut state = self.state.locked();
        self.dropped.fetch_add(dropped, Ordering::Relaxed);
        state.unnoted += unnoted;
        self.save(&state);
    }

    /// Notes that a notice about this number of lines has been written.
    pub(in crate::record) fn note(&self, lines: u64) {
        let mut state = self.state.locked();
        state.unnoted = state.unnoted.saturating_sub(lines);
        self.save(&state);
    }

    /// Notes that lines from the segment are on their way to the destinations.
    pub(in crate::record) fn begin_batch(&self, lines: u64) {
        self.state.locked().unwritten += lines;
    }

    /// Notes that the lines before `position` have been written or counted.
    pub(in crate::record) fn end_batch(&self, lines: u64, position: u64) {
        let mut state = self.state.locked();
        state.unwritten = state.unwritten.saturating_sub(lines);
        if position <= state.released && state.only_in_memory > 0 {
            state.only_in_memory = state.only_in_memory.saturating_sub(lines);
            self.save(&state);
        }
    }

    /// Call this before the segment gives up everything up to `position`, which no unwritten batch
    /// may exceed.
    pub(in crate::record) fn release(&self, position: u64) {
        let mut state = self.state.locked();
        state.released = state.released.max(position);
        if state.only_in_memory != state.unwritten {
            state.only_in_memory = state.unwritten;
            self.save(&state);
        }
    }

    /// Removes the file, because no daemon will continue this count.
    pub(in crate::record) fn remove(&self) {
        if let Some(file) = self.state.locked().file.take() {
            // The file is missing if nothing was lost.
            let _ = fs::remove_file(file);
        }
    }

    fn save(&self, state: &State) {
        let Some(path) = &state.file else { return };
        let numbers = [self.dropped(), state.unnoted, state.only_in_memory].map(u64::to_le_bytes);

        // Overwriting needs no further space. If the run directory has no room for the first
        // write, the count is still in memory, and the next change tries again.
        let file = File::options().write(true).create(true).truncate(false).open(path);
        let _ = file.and_then(|file| file.write_all_at(numbers.as_flattened(), 0));
    }
}

/// The lines that a file could not take, by pipe. The file gets one notice about all of them.
#[derive(Debug, Default)]
pub(in crate::record) struct UnnotedLines(Vec<(Weak<Source>, u64)>);

impl UnnotedLines {
    /// Counts `lines` of a batch as dropped. The lines that a lost notice mentions are counted
    /// already, and only need another notice.
    pub(in crate::record) fn add(&mut self, batch: &Batch, lines: u64) {
        let dropped = if batch.is_notice { 0 } else { lines };
        batch.source.losses.add(dropped, lines);

        let source = Arc::downgrade(&batch.source);
        self.0.retain(|(known, _)| known.strong_count() > 0);
        match self.0.iter_mut().find(|(known, _)| known.ptr_eq(&source)) {
            Some((_, count)) => *count += lines,
            None => self.0.push((source, lines)),
        }
    }

    /// Notes that the file has its notice.
    pub(in crate::record) fn note(&mut self) {
        for (source, lines) in self.0.drain(..) {
            if let Some(source) = source.upgrade() {
                source.losses.note(lines);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_next_daemon_counts_the_lines_that_were_only_in_memory() {
        let run = tempfile::tempdir().expect("a directory");
        fs::create_dir(run.path().join("log")).expect("a directory");
        let first = LossCount::open(run.path(), "a");
        first.begin_batch(10);
        first.begin_batch(20);
        first.release(300);
        first.begin_batch(40);
        first.end_batch(10, 100);
        first.count(5);
        first.note(2);

        let next = LossCount::open(run.path(), "a");
        assert_eq!((next.dropped(), next.unnoted(), next.take_inherited()), (25, 23, 20));
        let last = LossCount::open(run.path(), "a");
        assert_eq!((last.dropped(), last.unnoted(), last.take_inherited()), (25, 23, 0));

        last.remove();
        last.count(1);
        assert_eq!(LossCount::open(run.path(), "a").dropped(), 0);
    }
}
