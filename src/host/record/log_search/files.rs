//! Searches log files block by block. Only the lines that the block search points to are parsed.

use std::collections::VecDeque;
use std::io::{self, Read};
use std::path::PathBuf;

use super::filter::{Filter, strip_colours};
use super::rotated::{self, LogFile, Region};
use super::search::{Cursor, FoundLine};
use super::warnings::Warnings;
use crate::record::files::spans::EXACT;
use crate::record::format;
use crate::record::output::stores::StoredFile;

/// A longer line is split, so that memory use does not depend on the file.
const MAX_LINE: usize = 1 << 20;
/// The length of `2026-11-21T03:12:40.118+01:00` and the space after it.
const TIMESTAMP_LENGTH: usize = 30;
/// A file server's clock, which sets modification times, may be behind by this many milliseconds.
const CLOCK_SKEW: u64 = 60_000;

/// The number of extra lines read from the end of a file. They are needed because the newest lines
/// are skipped and taken from the daemon's memory.
const TAIL_MARGIN: usize = 50_000;

/// Reads the matching lines of a log file and its rotated files, oldest first.
pub(crate) struct FileCursor {
    name: PathBuf,
    /// The path that the lines are shown with.
    label: String,
    has_time: bool,
    has_stream: bool,
    /// The stream that the lines are shown with, if the file has only one.
    pub stream: Option<&'static str>,
    parts: Vec<LogFile>,
    regions: VecDeque<Region>,
    /// The region that is being read.
    reading: Option<(Region, Box<dyn Read>)>,
    /// Lines from this time on are taken from the daemon's memory instead.
    memory_cutoff: u64,
    block: Block,
    times: TimeParser,
}

impl FileCursor {
    /// Opens the files. Returns `None` if they contain nothing that can be read.
    pub fn open(
        file: &StoredFile,
        label: String,
        block_size: usize,
        warnings: &mut Warnings,
    ) -> Option<FileCursor> {
        let (parts, failures) = rotated::open(&file.name);
        for (name, error) in &failures {
            warnings.unreadable(name.display(), error);
        }
        let regions = VecDeque::from(rotated::regions(&parts, &file.spans));
        (!regions.is_empty()).then(|| FileCursor {
            name: file.name.clone(),
            label,
            has_time: matches!(&*file.stamp, "time" | "both"),
            has_stream: matches!(&*file.stamp, "stream" | "both"),
            stream: None,
            parts,
            regions,
            reading: None,
            memory_cutoff: u64::MAX,
            block: Block { buffer: vec![0; block_size], ..Block::default() },
            times: TimeParser::default(),
        })
    }

    /// Returns the number of rotated files.
    pub fn rotated_count(&self) -> usize {
        self.parts.len().saturating_sub(1)
    }

    /// Returns whether the file system shows when the oldest file was begun. Compressing or copying
    /// hides that.
    pub fn has_known_beginning(&self) -> bool {
        self.regions.front().is_some_and(|region| region.earliest > 0)
    }

    /// Returns the time of the oldest stored line, and whether that time is exact.
    pub fn oldest(&mut self) -> (u64, bool) {
        let Some(region) = self.regions.front() else { return (0, false) };
        let mut start = [0; TIMESTAMP_LENGTH];
        if self.has_time
            && self.parts[region.part]
                .read(region)
                .and_then(|mut text| text.read_exact(&mut start))
                .is_ok()
            && let Some(at) = self.times.parse(&start)
        {
            return (at, true);
        }
        // If the beginning of the oldest file is unknown, only the time after it is certain to be
        // covered.
        (if region.earliest == 0 { region.latest } else { region.earliest }, region.is_indexed)
    }

    /// Leaves the newest lines to the daemon's memory, which has every line from the time `memory`
    /// on. Returns the time from which lines must be taken from memory. It is later than
    /// `memory` if a region spans that time.
    pub fn leave_to_memory(&mut self, memory: u64) -> u64 {
        self.memory_cutoff = memory;
        if !self.has_time {
            self.regions.retain(|region| {
                let is_read = !region.is_indexed || region.earliest < self.memory_cutoff;
                if is_read {
                    self.memory_cutoff = self.memory_cutoff.max(region.latest + 1);
                }
                is_read
            });
        }
        self.memory_cutoff
    }

    /// Reads the next block that may contain lines of the range. Returns false at the end of the
    /// last file.
    fn next_block(&mut self, filter: &Filter, warnings: &mut Warnings) -> bool {
        loop {
            if let Some((region, reader)) = &mut self.reading {
                let part = region.part;
                match self.block.fill(reader) {
                    Ok(true) if self.is_block_outside(filter) => continue,
                    Ok(true) => return true,
                    Ok(false) => {}
                    Err(error) => warnings.unreadable(self.parts[part].name.display(), &error),
                }
            }

            self.reading = None;
            self.block.clear();
            let Some(region) = self.regions.pop_front() else { return false };

            let is_relevant = if self.has_time {
                filter.overlaps(0, region.latest + CLOCK_SKEW)
            } else {
                filter.overlaps(region.earliest, region.latest)
            };
            if is_relevant {
                let part = &self.parts[region.part];
                match part.read(&region) {
                    Ok(reader) => self.reading = Some((region, reader)),
                    Err(error) => warnings.unreadable(part.name.display(), &error),
                }
            }
        }
    }

    /// Returns whether the whole block is before or after the time range, judging by its first and
    /// last line.
    fn is_block_outside(&mut self, filter: &Filter) -> bool {
        let lines = self.block.lines();
        if !self.has_time || !filter.has_range() || lines.is_empty() {
            return false;
        }
        let last =
            memchr::memrchr(b'\n', &lines[..lines.len() - 1]).map_or(0, |newline| newline + 1);
        let times = self.times.parse(lines).zip(self.times.parse(&lines[last..]));
        times.is_some_and(|(first, last)| first <= last && !filter.overlaps(first, last))
    }
}

impl Cursor for FileCursor {
    fn skip_to_last(&mut self, count: usize) {
        let mut missing = count.saturating_add(TAIL_MARGIN);
        for index in (0..self.regions.len()).rev() {
            let region = &mut self.regions[index];
            if self.parts[region.part].shorten(region, &mut missing).is_some() {
                self.regions.drain(..index);
                return;
            }
        }
    }

    fn next(&mut self, filter: &Filter, entry: &mut FoundLine, warnings: &mut Warnings) -> bool {
        loop {
            let (Some((region, _)), Some(mut text)) =
                (&self.reading, self.block.next_candidate(filter))
            else {
                if self.next_block(filter, warnings) {
                    continue;
                }
                return false;
            };

            let stamp = if self.has_time { self.times.parse(text) } else { None };
            let (earliest, latest) = stamp.map_or((region.earliest, region.latest), |at| (at, at));
            if !filter.overlaps(earliest, latest)
                || stamp.is_some_and(|at| at >= self.memory_cutoff)
            {
                continue;
            }

            if stamp.is_some() {
                text = &text[TIMESTAMP_LENGTH..];
            }
            let mut stream = self.stream;
            if self.has_stream
                && let Some((prefix @ (b"stdout " | b"stderr "), rest)) = text.split_at_checked(7)
            {
                stream = Some(if prefix == b"stdout " { "stdout" } else { "stderr" });
                text = rest;
            }

            let line = &mut entry.line;
            line.text.clear();
            // The strict check is much faster than the lossy conversion.
            match std::str::from_utf8(text) {
                Ok(text) => line.text.push_str(text),
                Err(_) => line.text.push_str(&String::from_utf8_lossy(text)),
            }
            if !filter.matches(&line.text) {
                continue;
            }

            let is_exact = stamp.is_some() || (region.is_indexed && latest - earliest <= EXACT);
            if !is_exact && (earliest < filter.since || latest > filter.until) {
                warnings.imprecise_file(&self.name, earliest, latest);
            }

            line.seq = 0;
            line.generation = 0;
            line.at = if is_exact { earliest } else { 0 };
            line.path.clone_from(&self.label);
            if line.stream.as_deref() != stream {
                line.stream = stream.map(str::to_owned);
            }
            entry.sort_time = earliest;
            return true;
        }
    }
}

/// A buffer of whole lines without escape sequences, followed by the beginning of the next line.
#[derive(Default)]
struct Block {
    buffer: Vec<u8>,
    /// The lines that have not been searched yet.
    unsearched: std::ops::Range<usize>,
    /// The incomplete line at the end.
    incomplete: std::ops::Range<usize>,
}

impl Block {
    fn clear(&mut self) {
        self.unsearched = 0..0;
        self.incomplete = 0..0;
    }

    fn lines(&self) -> &[u8] {
        &self.buffer[self.unsearched.clone()]
    }

    /// Replaces the lines with the next ones from `reader`. Returns false if there are none.
    fn fill(&mut self, reader: &mut dyn Read) -> io::Result<bool> {
        let mut filled = self.incomplete.len();
        self.buffer.copy_within(self.incomplete.clone(), 0);
        let end = loop {
            if filled >= MAX_LINE {
                break filled;
            }
            if filled == self.buffer.len() {
                self.buffer.resize(2 * filled, 0);
            }
            let length = reader.read(&mut self.buffer[filled..])?;
            let newline =
                memchr::memrchr(b'\n', &self.buffer[filled..filled + length]).map(|at| filled + at);
            filled += length;
            match newline {
                Some(newline) => break newline + 1,
                None if length == 0 => break filled,
                None => {}
            }
        };
        self.unsearched = 0..strip_colours(&mut self.buffer[..end]);
        self.incomplete = end..filled;
        Ok(end > 0)
    }

    /// Returns the next line that may match, without its newline.
    fn next_candidate(&mut self, filter: &Filter) -> Option<&[u8]> {
        let lines = &self.buffer[self.unsearched.clone()];
        let last = lines.len().checked_sub(1)?;
        let found = filter.grep.as_ref().map_or(Some(0), |grep| grep.candidate(lines))?.min(last);
        let start = memchr::memrchr(b'\n', &lines[..found]).map_or(0, |newline| newline + 1);
        let end =
            memchr::memchr(b'\n', &lines[found..]).map_or(lines.len(), |newline| found + newline);
        self.unsearched.start += (end + 1).min(lines.len());
        Some(&lines[start..end])
    }
}

/// Parses timestamps. It remembers the last minute, which most lines share with the line before
/// them.
#[derive(Default)]
struct TimeParser {
    minute: Option<([u8; 16], u64)>,
}

impl TimeParser {
    /// Returns the time at the beginning of `line`, in milliseconds since 1970.
    fn parse(&mut self, line: &[u8]) -> Option<u64> {
        let (minute, rest) = line.split_first_chunk::<16>()?;
        let &[b':', s1, s2, b'.', f1, f2, f3, sign @ (b'+' | b'-'), h1, h2, b':', m1, m2, b' ', ..] =
            rest
        else {
            return None;
        };
        let start = match self.minute {
            Some((known, start)) if known == *minute => start,
            _ => format::from_rfc3339(&format!("{}:00Z", std::str::from_utf8(minute).ok()?))?,
        };
        self.minute = Some((*minute, start));
        let number = |digits: &[u8]| {
            digits.iter().try_fold(0, |sum, digit| {
                digit.is_ascii_digit().then(|| sum * 10 + u64::from(digit - b'0'))
            })
        };
        let local = start + number(&[s1, s2, f1, f2, f3])?;
        let offset = (number(&[h1, h2])? * 60 + number(&[m1, m2])?) * 60_000;
        if sign == b'+' { local.checked_sub(offset) } else { Some(local + offset) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_written_timestamp_is_parsed_in_every_zone() {
        let mut times = TimeParser::default();
        for zone in [0, 3600, 3600, -12_600, 20_700] {
            let line = format!("{} text", format::stamp(1_795_224_059_123, zone));
            assert_eq!(times.parse(line.as_bytes()), Some(1_795_224_059_123), "{line}");
        }
        assert_eq!(times.parse(b"2026-11-21 03:12:40,118 INFO the service's own"), None);
    }

    #[test]
    fn lines_stay_whole_across_blocks_and_huge_lines_are_split() {
        let text =
            [b"one\n\n\x1b[1mtwo\x1b[0m and more\n", &vec![b'x'; MAX_LINE + 2][..], b"\nlast"]
                .concat();
        let mut reader = &text[..];
        let mut lengths = Vec::new();
        let mut block = Block { buffer: vec![0; 8], ..Block::default() };
        let all = Filter { since: 0, until: u64::MAX, grep: None };
        while block.fill(&mut reader).unwrap() {
            while let Some(line) = block.next_candidate(&all) {
                lengths.push(line.len());
            }
        }
        assert_eq!(lengths, [3, 0, 12, MAX_LINE, 2, 4]);
    }
}
