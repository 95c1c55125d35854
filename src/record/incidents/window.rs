//! Reads the end of the history, back to a given time. Older parts of the history are not read.
//!
//! The files are read backwards instead of being bisected, because timestamps jump when the clock is set. Each jump is
//! recorded after the events that it affects, so a reader that goes backwards knows the correction for every event.

use std::fs::File;
use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::FileExt;
use std::path::Path;

use memchr::memmem::Finder;

use crate::record::fact::FactLine;
use crate::record::steady::JUMP_FIELD;
use crate::record::{history, recent};

const BLOCK_SIZE: u64 = 64 << 10;

/// The events from a given time on, and the last event before it.
pub(super) struct Window {
    /// The JSON of each event and the correction of its time, newest first. Events are decoded only when they are needed.
    events: Vec<(Box<[u8]>, i64)>,
}

impl Window {
    /// Reads a history directory, and the events of the run state that have not reached the history.
    pub(super) fn read(directory: Option<&Path>, run: Option<&Path>, since: u64) -> io::Result<Window> {
        let stored = directory.map(|directory| history::open_all(&history::history_file(directory)));
        let stored = stored.transpose()?.unwrap_or_default();
        // The lengths are fixed now, so that events that are appended meanwhile are not read twice.
        let stored = with_lengths(stored)?;
        let mut last_stored = None;
        let _ = backwards(&stored, |mark, _| {
            last_stored = Some(mark);
            ControlFlow::Break(())
        })?;
        let recent = run.and_then(|run| history::open_all(&recent::events_file(run)).ok());
        let recent = with_lengths(recent.unwrap_or_default())?;

        let (clock_set, started) =
            (Finder::new(r#""kind":"clock_set""#), Finder::new(r#""kind":"daemon_started""#));
        let (mut events, mut correction, mut is_complete) = (Vec::new(), 0i64, false);
        let mut take = |at: u64, json: &[u8]| {
            if is_complete {
                return ControlFlow::Break(());
            }
            events.push((Box::from(json), correction));
            is_complete = at.saturating_add_signed(correction) < since;
            let decoded = || serde_json::from_slice::<FactLine>(json).ok();
            if clock_set.find(json).is_some() {
                let jump = decoded().and_then(|fact| fact.fields.get(JUMP_FIELD)?.as_i64());
                correction = correction.saturating_add(jump.unwrap_or(0));
            } else if started.find(json).is_some() && decoded().is_some_and(|fact| !fact.flag("follows")) {
                // Earlier events are from another boot, which had its own clock.
                correction = 0;
            }
            ControlFlow::Continue(())
        };
        let _ = backwards(&recent, |mark, json| match last_stored {
            Some(last) if mark == last || mark.at < last.at => ControlFlow::Break(()),
            _ => take(mark.at, json),
        })?;
        let _ = backwards(&stored, |mark, json| take(mark.at, json))?;
        Ok(Window { events })
    }

    /// Returns the events with corrected times, oldest first.
    pub(super) fn events(self) -> impl Iterator<Item = FactLine> {
        self.events.into_iter().rev().filter_map(|(json, correction)| {
            let fact: FactLine = serde_json::from_slice(&json).ok()?;
            Some(FactLine { at: fact.at.saturating_add_signed(correction), ..fact })
        })
    }
}

/// The fields that identify an event.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Mark {
    seq: u64,
    at: u64,
}

impl Mark {
    /// Reads the first two fields of an event's JSON, which is much faster than decoding all of it.
    fn read(json: &[u8]) -> Option<Mark> {
        let mut fields = json.splitn(3, |byte| *byte == b',');
        let mut number =
            |name: &[u8]| std::str::from_utf8(fields.next()?.strip_prefix(name)?).ok()?.parse::<u64>().ok();
        Some(Mark { seq: number(br#"{"seq":"#)?, at: number(br#""at":"#)? })
    }
}

fn with_lengths(files: Vec<File>) -> io::Result<Vec<(File, u64)>> {
    files.into_iter().map(|file| file.metadata().map(|metadata| (file, metadata.len()))).collect()
}

/// Calls `each` with every intact event of `files`, newest first, until it returns `Break`.
fn backwards(
    files: &[(File, u64)],
    mut each: impl FnMut(Mark, &[u8]) -> ControlFlow<()>,
) -> io::Result<ControlFlow<()>> {
    for (file, length) in files.iter().rev() {
        // `carried` is the end of a line whose beginning is in an earlier block.
        let (mut end, mut carried) = (*length, Vec::new());
        while end > 0 {
            // The block grows with a long line, so that the line is not copied again and again.
            let start = end.saturating_sub(BLOCK_SIZE.max(carried.len() as u64));
            let mut block = vec![0; (end - start) as usize];
            match file.read_exact_at(&mut block, start) {
                // The writer has cut off a line that it could not complete. The missing bytes stay zero.
                Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => {}
                result => result?,
            }
            block.append(&mut carried);
            let cut = if start == 0 { 0 } else { memchr::memchr(b'\n', &block).unwrap_or(block.len()) };
            for json in block[cut..].rsplit(|byte| *byte == b'\n').filter_map(history::verified) {
                if Mark::read(json).is_some_and(|mark| each(mark, json).is_break()) {
                    return Ok(ControlFlow::Break(()));
                }
            }
            block.truncate(cut);
            (end, carried) = (start, block);
        }
    }
    Ok(ControlFlow::Continue(()))
}
