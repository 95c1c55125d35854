//! Appends events to the history, and keeps them in memory while the disk is full. There are few
//! events, and those during an outage matter most.

use std::io;

use super::loss_tracking::error_message;
use super::rotate::{FileEnd, PartialWrite, RotatingFile};
use crate::record::events::history;
use crate::record::events::history_tail::Mark;
use crate::record::events::kinds::EventKind;

/// The history file, and the events that wait to be written to it.
#[derive(Debug)]
pub(super) struct HistoryFile {
    pub(super) file: RotatingFile,
    /// Where the last append has left the file. It is `None` while the next file has yet to be
    /// created.
    pub(super) end: Option<FileEnd>,
    /// The last event that was written.
    pub(super) last_written: Option<Mark>,
    /// The encoded events that could not be written yet, oldest first.
    pub(super) backlog: Vec<u8>,
    /// The maximum size of the backlog in bytes.
    max_backlog: usize,
    /// The number of events that were dropped from the backlog.
    lost: u64,
    /// Whether the last append failed. The failure has then been reported.
    pub(super) is_failing: bool,
}

impl HistoryFile {
    pub(super) fn new(file: RotatingFile, max_backlog: usize) -> HistoryFile {
        HistoryFile {
            file,
            end: None,
            last_written: None,
            backlog: Vec::new(),
            max_backlog,
            lost: 0,
            is_failing: false,
        }
    }

    /// Appends the backlog and then `events`. If writing starts or stops failing, returns the kind
    /// and text of the event that reports it.
    pub(super) fn append(&mut self, events: Vec<u8>) -> Option<(EventKind, String)> {
        let mut lines = std::mem::take(&mut self.backlog);
        if lines.is_empty() {
            lines = events;
        } else {
            lines.extend_from_slice(&events);
        }
        if lines.is_empty() {
            return None;
        }

        let result = self.write(&lines);
        let was_failing = std::mem::replace(&mut self.is_failing, result.is_err());
        let name = self.file.path().display().to_string();

        match result {
            Ok(()) if was_failing => {
                let text = match std::mem::take(&mut self.lost) {
                    0 => format!("writing {name} again; no events are missing"),
                    lost => format!("writing {name} again; {lost} events are missing from it"),
                };
                Some((EventKind::HistoryBack, text))
            }
            Ok(()) => None,
            Err(PartialWrite { written, error }) => {
                lines.drain(..written);
                self.store_backlog(lines);
                if was_failing {
                    return None;
                }
                let error = error_message(&error);
                Some((
                    EventKind::HistoryLost,
                    format!("cannot write {name}: {error}; events are kept in memory only"),
                ))
            }
        }
    }

    /// Writes as many lines as the disk takes, and notes where the history ends afterwards.
    fn write(&mut self, lines: &[u8]) -> Result<(), PartialWrite> {
        let mut result = self.file.append(lines);
        if result.as_ref().is_err_and(|unwritten| unwritten.error.kind() == io::ErrorKind::NotFound)
        {
            // The directory was removed, or there was no space to create it.
            let made = self.file.path().parent().map_or(Ok(()), history::create_directory);
            let made = made.map_err(|error| PartialWrite { written: 0, error });
            result = made.and_then(|()| self.file.append(lines));
        }

        let written = result.as_ref().map_or_else(|unwritten| unwritten.written, |()| lines.len());
        let last_line = lines[..written].rsplit(|byte| *byte == b'\n').find_map(history::verified);
        if let Some(mark) = last_line.and_then(Mark::read) {
            self.last_written = Some(mark);
        }
        // A write that fails closes the file, but leaves it as it was.
        if self.file.end().is_some() || self.file.was_rotated {
            self.end = self.file.end();
        }
        result
    }

    /// Stores `lines` as the backlog, and drops the oldest if they exceed its size.
    fn store_backlog(&mut self, mut lines: Vec<u8>) {
        if lines.len() > self.max_backlog {
            let from = lines.len() - self.max_backlog;
            // Drop an extra eighth, so that not every further event has to move the whole backlog.
            let from = (from + self.max_backlog / 8).min(lines.len());
            let end = memchr::memchr(b'\n', &lines[from..]).map_or(lines.len(), |at| from + at + 1);
            self.lost += memchr::memchr_iter(b'\n', &lines[..end]).count() as u64;
            lines.drain(..end);
        }
        self.backlog = lines;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_are_buffered_for_an_unwritable_history_and_the_oldest_dropped() {
        let dir = tempfile::tempdir().expect("a directory");
        let path = dir.path().join("history.jsonl");
        let file = RotatingFile::new(path.clone(), None, 0);
        let mut history = HistoryFile::new(file, 80);
        let append = |history: &mut HistoryFile, n: u32| {
            history.append(format!("{n:03}\n").into_bytes()).map(|(kind, _)| kind)
        };
        let text = || std::fs::read_to_string(&path).expect("a file");
        let numbers =
            |all: std::ops::Range<u32>| all.map(|n| format!("{n:03}\n")).collect::<String>();
        std::fs::create_dir(&path).expect("in the way");
        assert_eq!(
            (append(&mut history, 0), append(&mut history, 1)),
            (Some(EventKind::HistoryLost), None)
        );
        std::fs::remove_dir(&path).expect("away");
        assert_eq!(
            (append(&mut history, 2), append(&mut history, 3)),
            (Some(EventKind::HistoryBack), None)
        );
        assert_eq!(text(), numbers(0..4));

        std::fs::remove_file(&path).expect("away");
        std::fs::create_dir(&path).expect("in the way");
        history.file.close();
        let said = (4..100).filter_map(|n| append(&mut history, n)).count();
        assert_eq!(said, 1);
        std::fs::remove_dir(&path).expect("away");
        let (kind, said) = history.append(b"100\n".to_vec()).expect("it is said");
        let there = text();
        let lost = 97 - there.lines().count();
        assert!(
            kind == EventKind::HistoryBack
                && said.ends_with(&format!("; {lost} events are missing from it")),
            "{said}"
        );
        std::fs::remove_dir_all(dir.path()).expect("away");
        history.file.close();
        assert!(
            history.append(b"101\n".to_vec()).is_none() && path.exists(),
            "its directory is made again"
        );
        assert!(
            (1..=21).contains(&there.lines().count()) && numbers(0..101).ends_with(&there),
            "{there}"
        );
    }
}
