//! Combines the daemon's memory, log files and the journal into one sequence of lines.
//!
//! The newest lines always come from memory, because it has their numbers and exact times, and
//! lines that are not written yet. Older lines come from where the service's output is stored. The
//! two never overlap.

use std::cell::LazyCell;
use std::cmp::Reverse;
use std::collections::binary_heap::{BinaryHeap, PeekMut};
use std::collections::{BTreeMap, HashMap, HashSet};

use woodward_model::util::sort::StableSort;

use super::detached;
use super::files::FileCursor;
use super::filter::Filter;
use super::journal::{self, JournalCursor};
use super::warnings::{GapCause, Warnings};
use crate::record::Line;
use crate::record::events::fact::FactLine;
use crate::record::events::kinds::EventKind;
use crate::record::output::stores::{Store, StoredFile};

/// The read buffers of all files together take about this many bytes.
const TOTAL_BUFFER_BYTES: usize = 8 << 20;
/// The smallest and the largest read buffer. The largest still fits into the CPU's cache.
const BLOCK_SIZE: (usize, usize) = (4 << 10, 128 << 10);
/// A service is assumed to print its first line within this many milliseconds of starting.
const MAX_FIRST_LINE_DELAY: u64 = 60_000;
/// A line is assumed to reach its file or the journal within this many milliseconds.
const WRITE_DELAY: u64 = 1000;

/// The path of a service and the name of one of its output streams.
pub type StreamKey = (String, Option<String>);

/// A line that a search found, with its sort key.
#[derive(Clone)]
pub struct FoundLine {
    pub line: Line,
    /// The time by which it is merged: its own, or the earliest possible one if that is unknown.
    pub sort_time: u64,
}

impl FoundLine {
    fn empty() -> FoundLine {
        let line = Line {
            seq: 0,
            at: 0,
            path: String::new(),
            generation: 0,
            text: String::new(),
            stream: None,
        };
        FoundLine { line, sort_time: 0 }
    }
}

/// A source of lines, oldest first.
pub trait Cursor {
    /// Overwrites `entry` with the next line that `filter` selects, reusing its buffers. Returns
    /// false at the end.
    fn next(&mut self, filter: &Filter, entry: &mut FoundLine, warnings: &mut Warnings) -> bool;

    /// Tells the cursor that only its last `count` lines are needed, so that it may skip earlier
    /// ones.
    fn skip_to_last(&mut self, _count: usize) {}
}

/// Lines from the daemon's memory that have already been filtered.
impl Cursor for std::vec::IntoIter<Line> {
    fn next(&mut self, _: &Filter, entry: &mut FoundLine, _: &mut Warnings) -> bool {
        let Some(line) = Iterator::next(self) else { return false };
        *entry = FoundLine { sort_time: line.at, line };
        true
    }
}

/// One output stream: where it is stored, and the unbroken run of its newest lines that is in
/// memory.
struct Stream<'a> {
    store: &'a Store,
    /// The number and time of the first line of that run.
    first: Option<(u64, u64)>,
}

impl Stream<'_> {
    fn key(&self) -> StreamKey {
        (self.store.path.clone(), self.store.stream.clone())
    }

    /// Returns the first line of the run if this daemon has read earlier lines that are no longer
    /// in memory.
    fn truncated_at(&self) -> Option<(u64, u64)> {
        self.first.filter(|(seq, at)| *seq > 1 && *at >= self.store.opened)
    }

    /// Returns the time from which memory has every line.
    fn memory_from(&self) -> u64 {
        self.truncated_at().map_or(self.store.opened, |(_, at)| at + 1)
    }
}

/// The streams of a search, by where their older lines are stored.
#[derive(Default)]
struct StreamsByStorage<'a> {
    files: BTreeMap<&'a std::path::Path, (&'a StoredFile, Vec<Stream<'a>>)>,
    /// The key is the user ID of the journal records.
    journals: BTreeMap<u32, Vec<Stream<'a>>>,
    /// The key is the log file of `run -d`.
    detached: BTreeMap<&'a std::path::Path, Vec<Stream<'a>>>,
    unstored: Vec<Stream<'a>>,
}

impl<'a> StreamsByStorage<'a> {
    fn new(stores: &'a [Store], memory: &[Line]) -> StreamsByStorage<'a> {
        let runs = newest_runs(memory);
        let mut streams = StreamsByStorage::default();
        for store in stores {
            let stream = Stream {
                store,
                first: runs.get(&(&*store.path, store.stream.as_deref())).copied(),
            };
            match (&store.file, store.journal_uid) {
                (Some(file), _) => {
                    streams.files.entry(&file.name).or_insert((file, Vec::new())).1.push(stream)
                }
                (None, Some(uid)) => {
                    // The history does not say whether the output has gone to the journal.
                    if let Some(log) = &store.detached_log
                        && store.opened == u64::MAX
                    {
                        streams
                            .detached
                            .entry(log)
                            .or_default()
                            .push(Stream { store, first: stream.first });
                    }
                    streams.journals.entry(uid).or_default().push(stream);
                }
                (None, None) => match &store.detached_log {
                    Some(log) => streams.detached.entry(log).or_default().push(stream),
                    None => streams.unstored.push(stream),
                },
            }
        }
        streams
    }
}

/// Evidence from the history that a service may have written output earlier.
#[derive(Default)]
struct EarlierActivity {
    /// When each service was started, and when it exited. The latter is `u64::MAX` if no exit is
    /// recorded.
    runs: HashMap<String, Vec<(u64, u64)>>,
    /// The last event of each service in earlier runs of woodward, whose in-memory logs are gone.
    earlier_run: HashMap<String, u64>,
}

impl EarlierActivity {
    fn from_histories(histories: Vec<Vec<FactLine>>) -> EarlierActivity {
        let mut past = EarlierActivity::default();
        for facts in histories {
            let run = facts.iter().rposition(|fact| fact.begins_run());
            for (index, fact) in facts.into_iter().enumerate() {
                if fact.has_kind(EventKind::Started) {
                    past.runs.entry(fact.path.clone()).or_default().push((fact.at, u64::MAX));
                } else if fact.has_kind(EventKind::Ended)
                    && let Some((_, end)) =
                        past.runs.get_mut(&fact.path).and_then(|runs| runs.last_mut())
                {
                    *end = fact.at;
                }
                if run.is_some_and(|run| index < run) {
                    past.earlier_run.insert(fact.path, fact.at);
                }
            }
        }
        past
    }

    /// Returns whether the stream had output between `since` and `oldest`, which may be late by
    /// `delay` milliseconds.
    fn has_output_between(&self, store: &Store, since: u64, oldest: u64, delay: u64) -> bool {
        let mut runs = self.runs.get(&store.path).into_iter().flatten();
        let earlier =
            runs.rfind(|(start, _)| *start < store.opened && start + MAX_FIRST_LINE_DELAY < oldest);

        store.first_line.is_some_and(|at| at + delay < oldest)
            || earlier.is_some_and(|(_, end)| *end >= since)
    }
}

/// A search in progress.
pub struct Search<'a> {
    filter: &'a Filter,
    cursors: Vec<Box<dyn Cursor>>,
    /// The number and time from which each stream's lines are taken from memory. All lines are
    /// taken for any other stream.
    memory_cutoffs: HashMap<StreamKey, (u64, u64)>,
    warnings: Warnings,
}

impl<'a> Search<'a> {
    /// Opens the sources. `memory` has the lines of the daemons, oldest first. `histories` is
    /// called only if it is needed.
    pub fn new(
        filter: &'a Filter,
        stores: &[Store],
        mut memory: Vec<Line>,
        histories: impl FnOnce() -> Vec<Vec<FactLine>>,
    ) -> Search<'a> {
        let mut search = Search {
            filter,
            cursors: Vec::new(),
            memory_cutoffs: HashMap::new(),
            warnings: Warnings::default(),
        };
        let past = LazyCell::new(|| EarlierActivity::from_histories(histories()));
        let StreamsByStorage { files, journals, detached, mut unstored } =
            StreamsByStorage::new(stores, &memory);
        let block_size =
            (TOTAL_BUFFER_BYTES / files.len().max(1)).clamp(BLOCK_SIZE.0, BLOCK_SIZE.1);
        for (file, streams) in files.into_values() {
            if !search.memory_suffices(&streams)
                && !search.add_file(file, &streams, block_size, &past)
            {
                unstored.extend(streams);
            }
        }
        for (log, streams) in detached {
            if !search.memory_suffices(&streams)
                && let Err(error) = search.add_detached_log(log, &streams, &mut memory)
            {
                search.warnings.unreadable(log.display(), &error);
            }
        }

        let mut journal_cursors = Vec::new();
        for (uid, streams) in journals {
            if search.memory_suffices(&streams) {
                continue;
            }
            match search.open_journal(uid, &streams, &past) {
                Ok(cursor) => journal_cursors.push(cursor),
                Err(error) => {
                    search.warnings.unreadable("the journal", &error);
                    let is_in_log = |it: &Stream<'_>| {
                        it.store.opened == u64::MAX && it.store.detached_log.is_some()
                    };
                    unstored.extend(streams.into_iter().filter(|stream| !is_in_log(stream)));
                }
            }
        }

        for Stream { store, first } in unstored {
            let until = match first {
                _ if store.opened == u64::MAX => Some(u64::MAX),
                Some((2.., 0)) => Some(store.opened),
                Some((2.., at)) => Some(at),
                _ if filter.since >= store.opened => None,
                _ => past.earlier_run.get(&store.path).copied(),
            };
            if let Some(until) = until {
                search.warnings.add_gap(&store.path, until, GapCause::Memory);
            }
        }

        search.filter_memory(stores, &mut memory);
        for mut cursor in journal_cursors {
            cursor.take_from(&mut memory);
            search.cursors.push(Box::new(cursor));
        }
        search.cursors.push(Box::new(memory.into_iter()));
        search
    }

    /// Adds further sources.
    pub fn with_cursors(mut self, cursors: Vec<Box<dyn Cursor>>) -> Search<'a> {
        self.cursors.extend(cursors);
        self
    }

    /// Returns whether memory has the whole range. If so, lines that an earlier daemon left behind
    /// are excluded.
    fn memory_suffices(&mut self, streams: &[Stream<'_>]) -> bool {
        let suffices = streams.iter().all(|stream| stream.memory_from() <= self.filter.since);
        if suffices {
            self.memory_cutoffs
                .extend(streams.iter().map(|stream| (stream.key(), (0, stream.memory_from()))));
        }
        suffices
    }

    /// Returns whether the search has a time range that reaches back to `oldest`. Without one, it
    /// is a search of whatever rotation has kept.
    fn asks_for(&self, oldest: u64) -> bool {
        self.filter.has_range() && self.filter.since <= oldest
    }

    /// Adds a log file. Returns false if nothing can be read from it.
    fn add_file(
        &mut self,
        file: &StoredFile,
        streams: &[Stream<'_>],
        block_size: usize,
        past: &impl std::ops::Deref<Target = EarlierActivity>,
    ) -> bool {
        // A shared file does not record which service wrote a line.
        let label = if file.writers > 1 {
            file.name.display().to_string()
        } else {
            streams[0].store.path.clone()
        };
        let Some(mut cursor) = FileCursor::open(file, label, block_size, &mut self.warnings) else {
            return false;
        };
        let is_only = |name: &&str| {
            streams.iter().all(|stream| stream.store.stream.as_deref() == Some(*name))
        };
        if file.writers <= 1 {
            cursor.stream = ["stdout", "stderr"].into_iter().find(is_only);
        }

        let memory_from = streams.iter().map(Stream::memory_from).max().unwrap_or(u64::MAX);
        let (oldest, is_exact) = cursor.oldest();
        let is_full =
            file.keep.is_some_and(|keep| keep > 0 && cursor.rotated_count() >= keep as usize);
        let oldest = oldest.min(memory_from);
        let delay = if is_exact { 0 } else { WRITE_DELAY };
        let has_lost = |stream: &Stream<'_>| {
            past.has_output_between(stream.store, self.filter.since, oldest, delay)
        };
        if self.asks_for(oldest) && (is_full || streams.iter().any(has_lost)) {
            if is_exact || cursor.has_known_beginning() {
                for stream in streams {
                    self.warnings.add_gap(&stream.store.path, oldest, GapCause::File);
                }
            } else {
                let name = file.name.display();
                self.warnings.add(format!(
                    "cannot tell how far back {name} reaches: its oldest part has no timestamps"
                ));
            }
        }

        if file.writers
            > streams.iter().map(|stream| &stream.store.path).collect::<HashSet<_>>().len()
        {
            let name = file.name.display();
            self.warnings
                .add(format!("several services write to {name}; lines shown under that file name may be from other services"));
        }

        let cut = cursor.leave_to_memory(memory_from);
        self.memory_cutoffs.extend(streams.iter().map(|stream| (stream.key(), (0, cut))));
        self.cursors.push(Box::new(cursor));
        true
    }

    /// Adds the lines of the log file of `run -d` that are not in `memory`.
    fn add_detached_log(
        &mut self,
        log: &std::path::Path,
        streams: &[Stream<'_>],
        memory: &mut Vec<Line>,
    ) -> std::io::Result<()> {
        let paths = streams.iter().map(|stream| stream.store.path.as_str()).collect();
        let detached::DetachedLog { mut lines, stored, rotated_before } =
            detached::read(log, &paths, |line| self.filter.accepts(line.at, &line.text))?;

        // Lines from an earlier daemon or from the history may lack the exact times that would
        // match them with those in the file.
        let opened: HashMap<&str, u64> =
            streams.iter().map(|it| (&*it.store.path, it.store.opened)).collect();
        memory.retain(|line| !stored.contains(&*line.path) || line.at >= opened[&*line.path]);
        drop_later_lines(&mut lines, memory, opened);

        let mut known: HashMap<(u64, &str, &str), usize> = HashMap::new();
        for line in memory.iter() {
            *known.entry((line.at, &line.path, &line.text)).or_default() += 1;
        }
        // Memory has the newest of several equal lines.
        let mut is_known = Vec::new();
        for line in lines.iter().rev() {
            let count = known.entry((line.at, &line.path, &line.text)).or_default();
            is_known.push(*count > 0);
            *count = count.saturating_sub(1);
        }

        lines.retain(|_| is_known.pop() == Some(false));
        lines.stable_sort_by_key(|line| line.at);
        self.cursors.push(Box::new(lines.into_iter()));

        for stream in streams {
            if let Some(&until) = rotated_before.get(&stream.store.path)
                && self.asks_for(until)
            {
                self.warnings.add_gap(&stream.store.path, until, GapCause::File);
            }
        }
        Ok(())
    }

    /// Opens the journal. Its times differ from those in memory, so the two are divided by line
    /// number.
    fn open_journal(
        &mut self,
        uid: u32,
        streams: &[Stream<'_>],
        past: &impl std::ops::Deref<Target = EarlierActivity>,
    ) -> std::io::Result<JournalCursor> {
        let oldest = journal::oldest(uid)?;
        let cut = |stream: &Stream<'_>| {
            (stream.truncated_at().map_or(0, |(seq, _)| seq + 1), stream.store.opened)
        };
        let cuts: HashMap<_, _> =
            streams.iter().map(|stream| (stream.key(), cut(stream))).collect();
        let cursor = JournalCursor::open(uid, cuts.clone(), self.filter)?;
        self.memory_cutoffs.extend(cuts);
        for stream in streams {
            let oldest = oldest.min(stream.memory_from());
            if self.asks_for(oldest)
                && past.has_output_between(stream.store, self.filter.since, oldest, WRITE_DELAY)
            {
                self.warnings.add_gap(&stream.store.path, oldest, GapCause::Journal);
            }
        }
        Ok(cursor)
    }

    /// Keeps the lines in memory that match and that no other source supplies.
    fn filter_memory(&mut self, stores: &[Store], memory: &mut Vec<Line>) {
        let opened: HashMap<&str, u64> =
            stores.iter().map(|store| (&*store.path, store.opened)).collect();
        memory.retain(|line| {
            let cut = self.memory_cutoffs.get(&(line.path.clone(), line.stream.clone()));
            // A line without a time was written before this daemon started.
            let latest = if line.at > 0 {
                line.at
            } else {
                opened.get(&*line.path).copied().unwrap_or(u64::MAX)
            };
            let is_selected = cut.is_none_or(|(seq, at)| line.seq >= *seq && line.at >= *at)
                && self.filter.overlaps(line.at, latest)
                && self.filter.matches(&line.text);
            if is_selected && line.at == 0 && self.filter.has_range() {
                self.warnings.add(
                    "lines without a timestamp may be outside the requested time range".to_owned(),
                );
            }
            is_selected
        });
    }

    /// Skips most lines that cannot be among the last `count`. The filter must select every line.
    pub fn skip_to_last(&mut self, count: usize) {
        for cursor in &mut self.cursors {
            cursor.skip_to_last(count);
        }
    }

    /// Passes every line to `each`, oldest first, and returns the warnings. `each` may swap the
    /// entry for another one.
    pub fn run(mut self, mut each: impl FnMut(&mut FoundLine)) -> Warnings {
        let mut entries = vec![FoundLine::empty(); self.cursors.len()];
        let mut queue = BinaryHeap::new();
        for (index, (cursor, entry)) in self.cursors.iter_mut().zip(&mut entries).enumerate() {
            if cursor.next(self.filter, entry, &mut self.warnings) {
                queue.push(Reverse((entry.sort_time, index)));
            }
        }
        while let Some(mut first) = queue.peek_mut() {
            let index = first.0.1;
            let entry = &mut entries[index];
            each(entry);
            if self.cursors[index].next(self.filter, entry, &mut self.warnings) {
                first.0.0 = entry.sort_time;
            } else {
                PeekMut::pop(first);
            }
        }
        self.warnings
    }
}

/// Drops the last of the stored `lines` of each service, as far as they were written after `memory`
/// was read. A follower gets them from the daemon. `opened` has the time at which the daemon began
/// to read each service.
fn drop_later_lines(lines: &mut Vec<Line>, memory: &[Line], opened: HashMap<&str, u64>) {
    let mut later_from = opened;
    for line in memory {
        if let Some(from) = later_from.get_mut(&*line.path) {
            *from = line.at + 1;
        }
    }

    lines.reverse();
    lines.retain(|line| {
        let is_later = later_from.get(&*line.path).is_some_and(|from| line.at >= *from);
        if !is_later {
            later_from.remove(&*line.path);
        }
        !is_later
    });
    lines.reverse();
}

/// Returns the number and time of the first line of each stream's last run of consecutive lines. A
/// burst of output can leave older lines in memory with a gap after them.
fn newest_runs(memory: &[Line]) -> HashMap<(&str, Option<&str>), (u64, u64)> {
    let mut runs = HashMap::new();
    for line in memory {
        let this = (line.seq, line.at);
        let (first, last) =
            runs.entry((&*line.path, line.stream.as_deref())).or_insert((this, line.seq));
        // The pieces of a long line have the same number.
        if !(*last..=*last + 1).contains(&line.seq) {
            *first = this;
        }
        *last = line.seq;
    }
    runs.into_iter().map(|(key, (first, _))| (key, first)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_lost_from_a_time_in_which_the_service_did_not_run() {
        const HOUR: u64 = 3_600_000;
        let event = |at, kind: EventKind| {
            FactLine::note(at * HOUR, 1, "t/a", 1, kind.name(), String::new())
        };
        let history = vec![
            event(1, EventKind::Started),
            event(3, EventKind::Ended),
            event(9, EventKind::Started),
        ];
        let past = EarlierActivity::from_histories(vec![history]);
        let store = Store { path: "t/a".to_owned(), opened: 9 * HOUR, ..Store::default() };

        assert!(past.has_output_between(&store, 2 * HOUR, 8 * HOUR, 0));
        assert!(!past.has_output_between(&store, 4 * HOUR, 8 * HOUR, 0));
    }

    #[test]
    fn lines_that_reach_the_log_during_a_search_are_left_to_the_follower() {
        let line = |at| Line { at, path: "t/a".to_owned(), ..FoundLine::empty().line };
        let kept = |memory: &[Line]| {
            let mut lines = Vec::from([10, 30, 40].map(line));
            drop_later_lines(&mut lines, memory, HashMap::from([("t/a", 20)]));
            lines.iter().map(|line| line.at).collect::<Vec<_>>()
        };

        assert_eq!(kept(&[]), [10]);
        assert_eq!(kept(&[line(30)]), [10, 30]);
    }
}
