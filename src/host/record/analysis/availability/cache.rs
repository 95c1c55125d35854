//! Keeps the timelines between queries, so that each query reads only the events since the previous
//! one.
//!
//! The state of a service at the start of a period can depend on an event of any age, so the first
//! query reads the whole history, block by block. So does the first query after the oldest file was
//! deleted or the clock was set, because both change the past. The result is therefore the same as
//! that of reading everything each time.

use std::io;
use std::ops::ControlFlow;
use std::os::unix::fs::{FileExt, MetadataExt};
use std::sync::Arc;

use woodward_model::util::sort::StableSort;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn_blocking;

use super::WINDOWS;
use super::timeline::quiet::{Stored, StoredStates};
use super::timeline::{TimelineBuilder, Timelines};
use crate::os::clock;
use crate::record::events::fact::FactLine;
use crate::record::events::history_tail::{self, BLOCK_SIZE, Files, Mark, kind_finder};
use crate::record::events::kinds::EventKind;
use crate::record::events::steady::steady;
use crate::record::events::{history, other_histories};
use crate::record::state::last_rows::LastRows;
use crate::record::{Record, TIMEOUT};

/// The timelines up to a position in the history.
pub(in crate::record) struct Cache {
    builder: TimelineBuilder,
    /// The first event. Together with the inodes, it shows whether the history still begins in the
    /// same place.
    first: Mark,
    /// The children whose timelines began with their stored state.
    quiet: Vec<Stored>,
    /// The inode of each file that was read, and the number of bytes that were read from it.
    read: Vec<(u64, u64)>,
}

impl std::fmt::Debug for Cache {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Cache").field("read", &self.read).finish_non_exhaustive()
    }
}

/// Returns the timelines of a running daemon, and their end. They may lack the time before `since`.
/// Returns `None` if the history is empty or unreadable, or lacks a change of the clock.
pub async fn timelines(
    record: &Record,
    trees: Vec<String>,
    rows: Arc<Option<LastRows>>,
    since: Option<u64>,
) -> Option<(Timelines, u64)> {
    record.flush_events();
    let _ = tokio::time::timeout(TIMEOUT, record.0.sinks.flushed()).await;
    let record = record.clone();
    spawn_blocking(move || read_timelines(&record, &trees, Option::as_ref(&rows), since))
        .await
        .ok()?
}

fn read_timelines(
    record: &Record,
    trees: &[String],
    rows: Option<&LastRows>,
    since: Option<u64>,
) -> Option<(Timelines, u64)> {
    let places = &record.0.places;
    // Concurrent queries wait for each other, so that the history is read only once.
    let mut kept = record.0.timelines.locked();
    let files = history_tail::open(places.history.as_deref()).ok()?;
    let mut unwritten: Vec<FactLine> = Vec::new();
    let collect = &mut |_: Mark, json: &[u8]| {
        if let Ok(fact) = serde_json::from_slice(json) {
            unwritten.push(fact);
        }
        ControlFlow::Continue(())
    };
    let _ = history_tail::unwritten(&files, Some(&places.run), collect).ok()?;
    if unwritten.iter().any(|fact| fact.has_kind(EventKind::ClockSet)) {
        return None;
    }
    let now = clock::wall();
    let elsewhere = || {
        places
            .history
            .iter()
            .flat_map(|own| other_histories::events(own, trees, 0))
            .flatten()
            .collect()
    };

    let first = first_mark(&files).ok()??;
    let stored = StoredStates::new(rows, first.at);
    let quiet = stored.quiet_at(first.at);
    let (cache, is_complete) =
        advance(kept.take(), &files, first, quiet, &elsewhere, now).ok()??;

    // The targets need the longest window. The extra day keeps the beginning of an outage at the
    // edge.
    let margin = WINDOWS[2].1 + WINDOWS[0].1;
    let from =
        since.map_or(0, |since| since.saturating_sub(WINDOWS[0].1).min(now.saturating_sub(margin)));
    let mut builder = cache.builder.copy_from(from);
    *kept = is_complete.then_some(cache);
    for fact in unwritten.iter().rev().filter(|fact| fact.at <= now) {
        builder.handle_event(fact);
    }
    Some((builder.finish(&stored, now, true), now))
}

fn first_mark(files: &Files) -> io::Result<Option<Mark>> {
    let mut first = None;
    forwards(files, &[], &mut |json| {
        first = Mark::read(json);
        ControlFlow::Break(())
    })?;
    Ok(first)
}

/// Brings a cache up to the end of `files`. Also returns whether it has all events, which it does
/// not if some are later than `now`. `elsewhere` returns the events from other histories. Only
/// those from before the first event of `files` are used.
fn advance(
    earlier: Option<Cache>,
    files: &Files,
    first: Mark,
    quiet: Vec<Stored>,
    elsewhere: &dyn Fn() -> Vec<FactLine>,
    now: u64,
) -> io::Result<Option<(Cache, bool)>> {
    let is_unchanged = |((file, length), (inode, read)): (&(std::fs::File, u64), &(u64, u64))| {
        length >= read && file.metadata().is_ok_and(|metadata| metadata.ino() == *inode)
    };
    let mut earlier = earlier.filter(|cache| {
        cache.first == first
            && cache.quiet == quiet
            && cache.read.len() <= files.len()
            && files.iter().zip(&cache.read).all(is_unchanged)
    });

    let mut shifts = corrections(files, earlier.as_ref().map_or(&[], |cache| &cache.read))?;
    if earlier.is_some() && shifts.iter().any(|(_, by)| *by != 0) {
        earlier = None;
        shifts = corrections(files, &[])?;
    }

    let (mut builder, read) = match earlier {
        Some(cache) => (Some(cache.builder), cache.read),
        None => (None, Vec::new()),
    };
    let mut shifts = shifts.into_iter().peekable();
    let mut by = 0;
    let mut is_complete = true;
    let read = forwards(files, &read, &mut |json| {
        let Ok(mut fact) = serde_json::from_slice::<FactLine>(json) else {
            return ControlFlow::Continue(());
        };
        let mark = Mark { seq: fact.seq, at: fact.at };
        while let Some((_, next)) = shifts.next_if(|(from, _)| from.is_none_or(|from| from == mark))
        {
            by = next;
        }
        fact.at = fact.at.saturating_add_signed(by);

        let builder = builder.get_or_insert_with(|| {
            let mut before = elsewhere();
            before.retain(|earlier| earlier.at < fact.at.min(now));
            before.stable_sort_by_key(|earlier| earlier.at);
            let mut builder = TimelineBuilder::new(before.first().unwrap_or(&fact).at);
            for earlier in &before {
                builder.handle_event(earlier);
            }
            builder.resume(&quiet, fact.at);
            builder
        });

        if fact.at <= now {
            builder.handle_event(&fact);
        } else {
            is_complete = false;
        }
        ControlFlow::Continue(())
    })?;

    Ok(builder.map(|builder| (Cache { builder, first, quiet, read }, is_complete)))
}

/// Returns the corrections that [`steady`] makes to the times after `read`. Each applies from the
/// event that is given with it, and the first applies from the beginning.
fn corrections(files: &Files, read: &[(u64, u64)]) -> io::Result<Vec<(Option<Mark>, i64)>> {
    // All times are replaced by this one, so that the correction is the difference from it.
    const BASE: u64 = 1 << 62;
    let kinds = [kind_finder(EventKind::ClockSet), kind_finder(EventKind::DaemonStarted)];
    let mut marks = vec![None];
    let mut facts = vec![FactLine::plain(BASE, 0, "", 0, EventKind::Unknown, String::new())];
    forwards(files, read, &mut |json| {
        if kinds.iter().any(|kind| kind.find(json).is_some())
            && let Ok(fact) = serde_json::from_slice::<FactLine>(json)
        {
            marks.push(Some(Mark { seq: fact.seq, at: fact.at }));
            facts.push(FactLine { at: BASE, ..fact });
        }
        ControlFlow::Continue(())
    })?;
    let shifts = steady(facts).into_iter().map(|fact| fact.at.wrapping_sub(BASE).cast_signed());
    Ok(marks.into_iter().zip(shifts).collect())
}

/// Calls `each` with the JSON of every intact event after the position `read`, until it returns
/// `Break`. Returns the new position.
fn forwards(
    files: &Files,
    read: &[(u64, u64)],
    each: &mut dyn FnMut(&[u8]) -> ControlFlow<()>,
) -> io::Result<Vec<(u64, u64)>> {
    let mut position = Vec::new();
    let mut block = Vec::new();

    for (n, (file, length)) in files.iter().enumerate() {
        let mut start = read.get(n).map_or(0, |(_, bytes)| *bytes);
        let mut size = BLOCK_SIZE;
        while start < *length {
            block.resize(size.min(length - start) as usize, 0);
            file.read_exact_at(&mut block, start)?;

            let is_last_block = start + block.len() as u64 == *length;
            let whole = match memchr::memrchr(b'\n', &block) {
                // A rotated file is complete, even if its last line has no newline.
                _ if is_last_block && n + 1 < files.len() => block.len(),
                Some(newline) => newline + 1,
                None if is_last_block => break,
                None => {
                    size *= 2;
                    continue;
                }
            };

            let mut from = 0;
            for end in memchr::memchr_iter(b'\n', &block[..whole]).chain([whole]) {
                if history::verified(&block[from..end]).is_some_and(|json| each(json).is_break()) {
                    return Ok(position);
                }
                from = whole.min(end + 1);
            }
            start += whole as u64;
        }

        position.push((file.metadata()?.ino(), start));
    }
    Ok(position)
}
