//! Reads the output of services from the journal, through `journalctl`.

use std::collections::{HashMap, VecDeque};
use std::io::{self, BufRead, BufReader};
use std::process::Stdio;

use serde::Deserialize;
use woodward_model::util::sort::StableSort;

use super::filter::Filter;
use super::program::Program;
use super::search::{Cursor, FoundLine, StreamKey};
use super::warnings::Warnings;
use crate::record::Line;

/// A record as `journalctl -o json` prints it.
#[derive(Deserialize)]
#[serde(rename_all = "SCREAMING_SNAKE_CASE")]
pub(super) struct Record {
    #[serde(rename = "__REALTIME_TIMESTAMP")]
    microseconds: String,
    message: Option<Message>,
    woodward_path: Option<String>,
    woodward_stream: Option<String>,
    woodward_generation: Option<String>,
    woodward_seq: Option<String>,
    /// Only events have a kind.
    woodward_kind: Option<String>,
}

/// A message with control characters or invalid UTF-8 is printed as an array of bytes.
#[derive(Deserialize)]
#[serde(untagged)]
pub(super) enum Message {
    Text(String),
    Bytes(Vec<u8>),
    /// The values of a field that the sender has set more than once. The first one is used.
    Repeated(Vec<Message>),
}

impl Message {
    pub(super) fn into_text(self) -> String {
        match self {
            Message::Text(text) => text,
            Message::Bytes(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
            Message::Repeated(all) => {
                all.into_iter().next().map(Message::into_text).unwrap_or_default()
            }
        }
    }
}

impl Record {
    fn at(&self) -> u64 {
        self.microseconds.parse::<u64>().unwrap_or(0) / 1000
    }

    pub(super) fn into_line(self) -> Option<Line> {
        let number = |text: Option<String>| text?.parse().ok();
        let at = self.at();
        let is_event = self.woodward_kind.is_some();
        if is_event {
            return None;
        }
        let text = self.message?.into_text();
        let seq = number(self.woodward_seq)?;
        let generation = number(self.woodward_generation)?;
        Some(Line {
            seq,
            at,
            path: self.woodward_path?,
            generation,
            text,
            stream: self.woodward_stream,
        })
    }
}

/// Reads the matching lines of some services, oldest first.
pub(crate) struct JournalCursor {
    output: BufReader<Program>,
    /// For each stream, the line number and time from which lines are taken from the daemon's
    /// memory instead.
    in_memory: HashMap<StreamKey, (u64, u64)>,
    /// The matching lines from memory. journald's timestamps are later than the daemon's, so
    /// merging by time would put these lines before older ones. Instead, each is released when
    /// the journal reaches it.
    held: HashMap<StreamKey, VecDeque<Line>>,
    released: VecDeque<Line>,
    is_finished: bool,
}

/// Starts `journalctl`. Any user can write records with woodward's fields, so only those of the
/// daemon's user are read.
fn journalctl(uid: u32, more: impl IntoIterator<Item = String>) -> io::Result<BufReader<Program>> {
    let fields = "--output-fields=MESSAGE,WOODWARD_PATH,WOODWARD_STREAM,WOODWARD_GENERATION,WOODWARD_SEQ,WOODWARD_KIND";
    let options = ["--no-pager", "--quiet", "--all", "--output=json", fields].map(str::to_owned);
    let args: Vec<String> =
        options.into_iter().chain([format!("_UID={uid}")]).chain(more).collect();
    Program::start("journalctl", &args, Stdio::null()).map(BufReader::new)
}

fn next_record(output: &mut BufReader<Program>) -> io::Result<Option<Record>> {
    let mut json = Vec::new();
    while output.read_until(b'\n', &mut json)? > 0 {
        if let Ok(record) = serde_json::from_slice(&json) {
            return Ok(Some(record));
        }
        json.clear();
    }
    Ok(None)
}

/// Returns the time of the oldest record of a user. It fails if the caller can read none of that
/// user's records.
pub fn oldest(uid: u32) -> io::Result<u64> {
    let first = next_record(&mut journalctl(uid, [])?)?;
    let denied = || {
        io::Error::other(format!(
            "the journal has no records of user {uid} that you are allowed to read"
        ))
    };
    first.map(|record| record.at()).ok_or_else(denied)
}

impl JournalCursor {
    /// Starts reading the streams that are the keys of `in_memory`.
    pub fn open(
        uid: u32,
        in_memory: HashMap<StreamKey, (u64, u64)>,
        filter: &Filter,
    ) -> io::Result<JournalCursor> {
        let mut args: Vec<String> =
            in_memory.keys().map(|(path, _)| format!("WOODWARD_PATH={path}")).collect();
        if filter.since >= 1000 {
            args.push(format!("--since=@{}", filter.since / 1000));
        }
        if filter.until < u64::MAX {
            args.push(format!("--until=@{}", filter.until / 1000 + 1));
        }
        let held = HashMap::new();
        let released = VecDeque::new();
        Ok(JournalCursor {
            output: journalctl(uid, args)?,
            in_memory,
            held,
            released,
            is_finished: false,
        })
    }

    /// Takes the lines of this cursor's streams out of `memory`.
    pub fn take_from(&mut self, memory: &mut Vec<Line>) {
        for line in std::mem::take(memory) {
            let key = (line.path.clone(), line.stream.clone());
            if self.in_memory.contains_key(&key) {
                self.held.entry(key).or_default().push_back(line);
            } else {
                memory.push(line);
            }
        }
    }

    /// Releases a line of the journal if it matches, or the lines from memory that replace it.
    fn release(&mut self, line: Line, filter: &Filter) {
        let key = (line.path.clone(), line.stream.clone());
        if self.in_memory.get(&key).is_none_or(|(seq, at)| line.at < *at || line.seq < *seq) {
            if filter.accepts(line.at, &line.text) {
                self.released.push_back(line);
            }
        } else if let Some(held) = self.held.get_mut(&key) {
            let count = held.iter().take_while(|held| held.seq <= line.seq).count();
            self.released.extend(held.drain(..count));
        }
    }

    /// Releases the lines that the journal does not have.
    fn finish(&mut self) {
        let mut rest: Vec<Line> = self.held.drain().flat_map(|(_, lines)| lines).collect();
        rest.stable_sort_by_key(|line| line.at);
        self.released.extend(rest);
        self.is_finished = true;
    }
}

impl Cursor for JournalCursor {
    fn next(&mut self, filter: &Filter, entry: &mut FoundLine, warnings: &mut Warnings) -> bool {
        while self.released.is_empty() && !self.is_finished {
            match next_record(&mut self.output) {
                Ok(Some(record)) => {
                    if let Some(line) = record.into_line() {
                        self.release(line, filter);
                    }
                }
                Ok(None) => self.finish(),
                Err(error) => {
                    warnings.unreadable("the journal", &error);
                    self.finish();
                }
            }
        }
        let Some(line) = self.released.pop_front() else { return false };
        *entry = FoundLine { sort_time: line.at, line };
        true
    }
}
