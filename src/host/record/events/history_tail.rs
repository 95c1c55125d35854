//! Reads the history from its end, so that a question about the recent past does not depend on its
//! length.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom};
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;

use memchr::memmem::Finder;

use super::fact::FactLine;
use super::kinds::EventKind;
use super::{history, recent};
use crate::record::format::is_within;

pub(in crate::record) const BLOCK_SIZE: u64 = 64 << 10;

/// Open files of events, oldest first. Their lengths are fixed, so that events that are appended
/// meanwhile are not read.
pub(in crate::record) type Files = Vec<(File, u64)>;

/// Returns the last events of a history and a run state, oldest first, as [`history::read_with`]
/// does for all events. `is_first` sees the events newest first. Reading ends with the first event
/// that it accepts.
pub fn read_back_to(
    directory: Option<&Path>,
    run: Option<&Path>,
    is_first: &mut dyn FnMut(&FactLine) -> bool,
) -> io::Result<Vec<FactLine>> {
    let stored = open(directory)?;
    let mut facts = Vec::new();
    let mut take = |_: Mark, json: &[u8]| {
        let Ok(fact) = serde_json::from_slice::<FactLine>(json) else {
            return ControlFlow::Continue(());
        };
        let is_last_needed = is_first(&fact);
        facts.push(fact);
        if is_last_needed { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    if unwritten(&stored, run, &mut take)?.is_continue() {
        let _ = backwards(&stored, &mut take)?;
    }
    facts.reverse();
    Ok(facts)
}

/// Calls `each` with the events of a history and a run state, oldest first, from the first daemon of
/// the last boot in which a tree was started. The events are decoded once, and not collected.
pub fn visit_last_run(
    directory: Option<&Path>,
    run: Option<&Path>,
    each: &mut dyn FnMut(FactLine),
) -> io::Result<()> {
    let [starting, daemon_started] =
        [EventKind::Starting, EventKind::DaemonStarted].map(kind_finder);
    let mut has_start = false;
    let mut is_first = |json: &[u8]| {
        let wanted = if has_start { &daemon_started } else { &starting };
        if wanted.find(json).is_none() {
            return false;
        }
        let Ok(fact) = serde_json::from_slice::<FactLine>(json) else { return false };
        has_start |= fact.has_kind(EventKind::Starting) && !fact.path.contains('/');
        has_start && fact.begins_run()
    };

    let stored = open(directory)?;
    let mut newest = Vec::new();
    let flow = unwritten(&stored, run, &mut |_, json| {
        newest.extend(serde_json::from_slice::<FactLine>(json));
        if is_first(json) { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    })?;
    if flow.is_continue() {
        let first = find_backwards(&stored, &mut |_, json| is_first(json))?;
        forwards(&stored, first.unwrap_or_default(), each)?;
    }
    for fact in newest.into_iter().rev() {
        each(fact);
    }
    Ok(())
}

/// Returns a search for the events of a kind, which is much faster than decoding them.
pub(in crate::record) fn kind_finder(kind: EventKind) -> Finder<'static> {
    Finder::new(&format!(r#""kind":"{}""#, kind.name())).into_owned()
}

/// Calls `each` with the events of a history about `top` from the time `since` on, newest first,
/// until it returns `Break`.
pub fn visit_back_to(
    directory: &Path,
    top: &str,
    since: u64,
    each: &mut dyn FnMut(&FactLine) -> ControlFlow<()>,
) -> io::Result<()> {
    // Searching for the path is much faster than decoding the event.
    let quoted = serde_json::to_string(top)?;
    let path = Finder::new(quoted.trim_matches('"'));

    let mut visit = |mark: Mark, json: &[u8]| {
        if mark.at < since {
            return ControlFlow::Break(());
        }
        if path.find(json).is_some()
            && let Ok(fact) = serde_json::from_slice::<FactLine>(json)
            && is_within(&fact.path, top)
        {
            return each(&fact);
        }
        ControlFlow::Continue(())
    };
    backwards(&open(Some(directory))?, &mut visit).map(drop)
}

/// Returns the last event of one of `kinds` for each of `paths`. Each path comes with the time back
/// to which it is searched.
pub fn last_of_paths(
    directory: Option<&Path>,
    run: &Path,
    mut paths: BTreeMap<String, u64>,
    kinds: &[EventKind],
) -> io::Result<Vec<FactLine>> {
    let kinds: Vec<_> = kinds.iter().copied().map(kind_finder).collect();
    let stored = open(directory)?;
    let mut facts = Vec::new();
    let mut take = |mark: Mark, json: &[u8]| {
        paths.retain(|_, since| mark.at >= *since);
        if kinds.iter().any(|kind| kind.find(json).is_some())
            && let Ok(fact) = serde_json::from_slice::<FactLine>(json)
            && paths.remove(&fact.path).is_some()
        {
            facts.push(fact);
        }
        if paths.is_empty() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    };
    if unwritten(&stored, Some(run), &mut take)?.is_continue() {
        let _ = backwards(&stored, &mut take)?;
    }
    Ok(facts)
}

/// Opens the files of a history directory.
pub(in crate::record) fn open(directory: Option<&Path>) -> io::Result<Files> {
    let files = directory.map(|directory| history::open_all(&history::history_file(directory)));
    with_lengths(files.transpose()?.unwrap_or_default())
}

/// Calls `each` with the events of the run state that have not reached `stored`, newest first,
/// until it returns `Break`.
pub(in crate::record) fn unwritten(
    stored: &Files,
    run: Option<&Path>,
    each: Visitor<'_>,
) -> io::Result<ControlFlow<()>> {
    let mut last_stored = None;
    let _ = backwards(stored, &mut |mark, _| {
        last_stored = Some(mark);
        ControlFlow::Break(())
    })?;
    let recent = run.and_then(|run| history::open_all(&recent::events_file(run)).ok());
    let mut flow = ControlFlow::Continue(());
    let _ = backwards(&with_lengths(recent.unwrap_or_default())?, &mut |mark, json| {
        if last_stored.is_some_and(|last| mark == last || mark.at < last.at) {
            return ControlFlow::Break(());
        }
        flow = each(mark, json);
        flow
    })?;
    Ok(flow)
}

/// Receives an event's identity and its JSON.
pub(in crate::record) type Visitor<'a> = &'a mut dyn FnMut(Mark, &[u8]) -> ControlFlow<()>;

/// The fields that identify an event.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(in crate::record) struct Mark {
    pub(in crate::record) seq: u64,
    pub(in crate::record) at: u64,
}

impl Mark {
    /// Reads the first two fields of an event's JSON, which is much faster than decoding all of it.
    pub(in crate::record) fn read(json: &[u8]) -> Option<Mark> {
        let mut fields = json.splitn(3, |byte| *byte == b',');
        let mut number = |name: &[u8]| {
            std::str::from_utf8(fields.next()?.strip_prefix(name)?).ok()?.parse::<u64>().ok()
        };
        Some(Mark { seq: number(br#"{"seq":"#)?, at: number(br#""at":"#)? })
    }
}

fn with_lengths(files: Vec<File>) -> io::Result<Files> {
    files.into_iter().map(|file| file.metadata().map(|metadata| (file, metadata.len()))).collect()
}

/// Calls `each` with every intact event of `files`, newest first, until it returns `Break`.
pub(in crate::record) fn backwards(
    files: &Files,
    each: Visitor<'_>,
) -> io::Result<ControlFlow<()>> {
    let found = find_backwards(files, &mut |mark, json| each(mark, json).is_break())?;
    Ok(if found.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
}

/// The beginning of a line in [`Files`].
#[derive(Clone, Copy, Default)]
struct Position {
    file: usize,
    offset: u64,
}

/// Calls `each` with every intact event from `first` on.
fn forwards(files: &Files, first: Position, each: &mut dyn FnMut(FactLine)) -> io::Result<()> {
    for (number, (file, length)) in files.iter().enumerate().skip(first.file) {
        let offset = if number == first.file { first.offset } else { 0 };
        let mut reader = BufReader::with_capacity(BLOCK_SIZE as usize, file);
        reader.seek(SeekFrom::Start(offset))?;
        for line in reader.take(length - offset).split(b'\n') {
            if let Some((fact, _)) = history::decode(&line?) {
                each(fact);
            }
        }
    }
    Ok(())
}

/// Returns the position of the last intact event that `is_wanted` accepts.
fn find_backwards(
    files: &Files,
    is_wanted: &mut dyn FnMut(Mark, &[u8]) -> bool,
) -> io::Result<Option<Position>> {
    for (number, (file, length)) in files.iter().enumerate().rev() {
        // `carried` is the end of a line whose beginning is in an earlier block.
        let mut end = *length;
        let mut carried = Vec::new();
        while end > 0 {
            // The block grows with a long line, so that the line is not copied again and again.
            let start = end.saturating_sub(BLOCK_SIZE.max(carried.len() as u64));
            let mut block = vec![0; (end - start) as usize];
            match file.read_exact_at(&mut block, start) {
                // The writer has cut off a line that it could not complete. The missing bytes stay
                // zero.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                result => result?,
            }
            block.append(&mut carried);
            let cut =
                if start == 0 { 0 } else { memchr::memchr(b'\n', &block).unwrap_or(block.len()) };
            let mut line_end = block.len();
            let line_starts = memchr::memrchr_iter(b'\n', &block[cut..]).map(|at| cut + at + 1);
            for line_start in line_starts.chain([cut]) {
                if let Some(json) = history::verified(&block[line_start..line_end])
                    && Mark::read(json).is_some_and(|mark| is_wanted(mark, json))
                {
                    return Ok(Some(Position { file: number, offset: start + line_start as u64 }));
                }
                line_end = line_start.saturating_sub(1);
            }
            block.truncate(cut);
            end = start;
            carried = block;
        }
    }
    Ok(None)
}
