//! The history: events on disk, one JSON object per line, written asynchronously by a thread of its
//! own.
//!
//! ```text
//! {"crc":"9b1c5d02","fact":{"seq":17,"at":1795230760118,...}}
//! ```
//!
//! The CRC-32 checksum covers the bytes of the event. Incomplete or damaged lines are skipped, so a
//! power cut loses only the last moment's events. `history.jsonl` is rotated by size.
//!
//! Queries read the history from its end (`host/record/events/history_tail.rs`). Availability needs
//! all of it, so the daemon keeps the result between queries
//! (`host/record/analysis/availability/cache.rs`).

use std::fs::{DirBuilder, File, Metadata};
use std::io::{self, Read, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};

use crc32fast::hash as crc32;
use serde::Serialize;

use super::fact::FactLine;
use super::history_tail::{self, Mark};
use super::recent;
use crate::record::files::rotate::RotatingFile;
use crate::record::files::rotated_files;
use crate::settings::Settings;

/// The text before and after the checksum at the start of each line.
const FRAMING: (&str, &str) = ("{\"crc\":\"", "\",\"fact\":");
/// The number of hexadecimal digits in the checksum.
const CHECKSUM_DIGITS: usize = 8;

/// Returns all readable events in a history directory, oldest first. No daemon is needed. Each run
/// of the daemon begins with a `daemon_started` event.
pub fn read(directory: &Path) -> io::Result<Vec<FactLine>> {
    let mut facts = Vec::new();
    for_each_event(&history_file(directory), |line, _| facts.push(line))?;
    Ok(facts)
}

/// Like [`read`], but adds the events from the run state that did not reach the history, for
/// example because both keeper and daemon died.
pub fn read_with(directory: Option<&Path>, run: Option<&Path>) -> io::Result<Vec<FactLine>> {
    let mut facts = directory.map_or(Ok(Vec::new()), read)?;
    let recent = run.map(recent::read).unwrap_or_default();
    let mark = |fact: &FactLine| Mark { seq: fact.seq, at: fact.at };
    let marks: Vec<Mark> = recent.iter().map(mark).collect();
    let known = count_already_written(facts.last().map(mark), &marks);
    facts.extend(recent.into_iter().skip(known));
    Ok(facts)
}

/// Returns how many of the run state's events are already in a history that ends with `last`.
pub(in crate::record) fn count_already_written(last: Option<Mark>, recent: &[Mark]) -> usize {
    let Some(last) = last else { return 0 };
    if let Some(at) = recent.iter().rposition(|mark| *mark == last) {
        return at + 1;
    }
    // If `last` is from another boot, or too old for the run state, only later events are certainly
    // missing.
    recent.iter().take_while(|mark| mark.at <= last.at).count()
}

/// Returns the last event of a history. Only the end of the history is read.
pub(in crate::record) fn last_event(directory: &Path) -> Option<FactLine> {
    history_tail::read_back_to(Some(directory), None, &mut |_| true).ok()?.pop()
}

pub(in crate::record) use rotated_files::files;

/// Calls `each` with every readable event in a file and its rotated files, oldest first, and with
/// the event's JSON.
pub(in crate::record) fn for_each_event(
    path: &Path,
    mut each: impl FnMut(FactLine, &[u8]),
) -> io::Result<()> {
    for mut file in open_all(path)? {
        let mut bytes = Vec::new();
        file.read_to_end(&mut bytes)?;
        for (line, json) in bytes.split(|byte| *byte == b'\n').filter_map(decode) {
            each(line, json);
        }
    }
    Ok(())
}

/// Opens a file and its rotated files, oldest first.
///
/// All are opened before any is read, because reading may last until the next rotation. If a
/// rotation happens while they are being opened, one may have been missed, so they are opened
/// again.
pub(in crate::record) fn open_all(path: &Path) -> io::Result<Vec<File>> {
    let id = |file: Metadata| (file.dev(), file.ino());
    let id_at = |path: &Path| std::fs::metadata(path).map(id).ok();
    loop {
        let current = id_at(path);
        let names = files(path);

        let mut found = Vec::new();
        let mut ids = Vec::new();
        for name in &names {
            match File::open(name) {
                Ok(file) => {
                    ids.push(Some(id(file.metadata()?)));
                    found.push(file);
                }
                // The file is being rotated, or does not exist.
                Err(error) if error.kind() == io::ErrorKind::NotFound => ids.push(None),
                Err(error) => return Err(error),
            }
        }

        // Two listings during a rotation can have the same names, so each name must also still have
        // its file.
        let is_same_listing = files(path) == names;
        if is_same_listing && names.iter().map(|name| id_at(name)).eq(ids) && id_at(path) == current
        {
            return Ok(found);
        }
    }
}

/// Returns the history file for appending. If it cannot be created, the first append reports that.
pub(in crate::record) fn open(directory: &Path, settings: &Settings) -> RotatingFile {
    let _ = create_directory(directory);
    RotatingFile::new(
        history_file(directory),
        Some(settings.history_max_size.0),
        settings.history_keep.0,
    )
}

/// Creates the history directory, accessible only to its owner.
pub(in crate::record) fn create_directory(directory: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(directory)
}

/// Appends the history line of an event, including the newline. Returns the JSON of its `fields`
/// within that line, which is empty if it has none.
///
/// The event is written as its `Serialize` implementation would write it. That implementation takes
/// twice as long, because it escapes each key, and a restart records four events.
pub fn encode<'b>(fact: &FactLine, into: &'b mut Vec<u8>) -> &'b [u8] {
    fn put(into: &mut Vec<u8>, key: &str, value: &impl Serialize) {
        into.extend_from_slice(key.as_bytes());
        // Serializing strings, numbers and booleans into memory cannot fail.
        let _ = serde_json::to_writer(into, value);
    }
    let FactLine { seq, at, incident, path, generation, kind, text, fields } = fact;
    let mut json_of_fields = 0..0;
    frame(into, |into| {
        put(into, r#"{"seq":"#, seq);
        put(into, r#","at":"#, at);
        put(into, r#","incident":"#, incident);
        put(into, r#","path":"#, path);
        put(into, r#","generation":"#, generation);
        put(into, r#","kind":"#, kind);
        put(into, r#","text":"#, text);
        if !fields.is_empty() {
            let key = r#","fields":"#;
            let start = into.len() + key.len();
            put(into, key, fields);
            json_of_fields = start..into.len();
        }
        into.push(b'}');
    });
    &into[json_of_fields]
}

/// Like [`encode`], but for an event that is already JSON.
pub(in crate::record) fn encode_json(fact: &[u8], into: &mut Vec<u8>) {
    frame(into, |into| into.extend_from_slice(fact));
}

/// Appends one line around the event that `write` produces. The checksum is filled in afterwards.
fn frame(into: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let sum = into.len() + FRAMING.0.len();
    into.extend_from_slice(FRAMING.0.as_bytes());
    into.extend_from_slice(&[0; CHECKSUM_DIGITS]);
    into.extend_from_slice(FRAMING.1.as_bytes());
    let fact = into.len();
    write(into);
    let digits = crc32(&into[fact..]);
    // Writing into memory cannot fail.
    let _ = write!(&mut into[sum..sum + CHECKSUM_DIGITS], "{digits:08x}");
    into.extend_from_slice(b"}\n");
}

pub(super) fn decode(line: &[u8]) -> Option<(FactLine, &[u8])> {
    let fact = verified(line)?;
    Some((serde_json::from_slice(fact).ok()?, fact))
}

/// Returns the JSON of the event in a line, if its checksum is right.
pub(in crate::record) fn verified(line: &[u8]) -> Option<&[u8]> {
    let rest = line.strip_prefix(FRAMING.0.as_bytes())?;
    let (sum, rest) = rest.split_at_checked(CHECKSUM_DIGITS)?;
    let fact = rest.strip_prefix(FRAMING.1.as_bytes())?.strip_suffix(b"}")?;
    let sum = u32::from_str_radix(std::str::from_utf8(sum).ok()?, 16).ok()?;
    (sum == crc32(fact)).then_some(fact)
}

pub fn history_file(directory: &Path) -> PathBuf {
    directory.join("history.jsonl")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fact(n: u64) -> FactLine {
        FactLine::note(1000 + n, 1, "t/a", n, "started", format!("started\n{n}")).with("pid", 7)
    }

    fn bytes(n: u64) -> Vec<u8> {
        let mut line = Vec::new();
        encode(&fact(n), &mut line);
        line
    }

    fn check(bytes: &[u8], found: &[u64]) {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::write(history_file(dir.path()), bytes).expect("written");
        let facts = read(dir.path()).expect("readable");
        assert_eq!(facts, found.iter().map(|n| fact(*n)).collect::<Vec<_>>());
    }

    #[test]
    fn events_survive_a_round_trip() {
        check(&[bytes(1), bytes(2)].concat(), &[1, 2]);
        let line = bytes(1);
        let object: serde_json::Value = serde_json::from_slice(&line).expect("each line is JSON");
        assert_eq!(object["fact"]["fields"]["pid"], 7);
    }

    #[test]
    fn encoding_from_json_gives_the_same_line() {
        let without_fields =
            FactLine::note(u64::MAX, 0, "t/\"ä\"", 0, "a\\b", "\u{1}\t☎".to_owned());
        for fact in [fact(1).with("changed", vec!["a", "b\n"]), without_fields] {
            let mut expected = Vec::new();
            let mut line = Vec::new();
            encode_json(&serde_json::to_vec(&fact).expect("plain values"), &mut expected);
            assert_eq!(encode(&fact, &mut line), fact.fields_as_json());
            assert_eq!(line, expected);
        }
    }

    #[test]
    fn an_incomplete_line_is_skipped_and_later_lines_are_read() {
        let whole = bytes(2);
        for cut in 1..whole.len() - 1 {
            check(&[&bytes(1), &whole[..cut]].concat(), &[1]);
            check(&[&bytes(1), &whole[..cut], b"\n", &bytes(3)].concat(), &[1, 3]);
        }
    }

    /// After a power cut, the file may end anywhere, and may have blocks of zeros in place of data.
    #[test]
    fn a_power_cut_loses_only_the_last_events() {
        let whole: Vec<u8> = (0..20).flat_map(bytes).collect();
        for cut in (0..whole.len()).step_by(7) {
            for zeros in [0, 1, 4096] {
                let dir = tempfile::tempdir().expect("a directory");
                let left = [&whole[..cut], &vec![0; zeros]].concat();
                std::fs::write(history_file(dir.path()), left).expect("written");
                // An event that lacks only its newline is complete.
                let end = if zeros == 0 { cut + 1 } else { cut };
                let before = memchr::memchr_iter(b'\n', &whole[..end]).count() as u64;
                let mut history = RotatingFile::new(history_file(dir.path()), Some(1 << 20), 1);
                history.append(&bytes(100)).expect("written");
                let found: Vec<u64> = read(dir.path())
                    .expect("readable")
                    .iter()
                    .map(|fact| fact.generation)
                    .collect();
                assert_eq!(
                    found,
                    (0..before).chain([100]).collect::<Vec<_>>(),
                    "cut at {cut}, {zeros} zeros"
                );
                assert_eq!(last_event(dir.path()), Some(fact(100)));
            }
        }
    }

    #[test]
    fn a_damaged_line_is_skipped() {
        let mut damaged = bytes(2);
        let place = damaged.len() / 2;
        damaged[place] ^= 1;
        check(&[bytes(1), damaged, bytes(3)].concat(), &[1, 3]);
    }

    #[test]
    fn a_history_that_is_rotated_while_it_is_read_has_no_gap() {
        let dir = tempfile::tempdir().expect("a directory");
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                let mut history = RotatingFile::new(history_file(dir.path()), Some(2000), 1000);
                (0..3000).for_each(|n| history.append(&bytes(n)).expect("written"));
            });
            loop {
                let is_complete = writer.is_finished();
                let facts = read(dir.path()).expect("readable");
                assert!(facts.iter().map(|fact| fact.generation).eq(0..facts.len() as u64));
                if is_complete {
                    return assert_eq!(facts.len(), 3000);
                }
            }
        });
    }

    #[test]
    fn the_history_is_bounded_and_read_across_rotated_files() {
        let dir = tempfile::tempdir().expect("a directory");
        const KEEP: u32 = 7;
        let mut history = RotatingFile::new(history_file(dir.path()), Some(10_000), KEEP);
        let last = 1000;
        for n in 0..last {
            history.append(&bytes(n)).expect("written");
        }
        let facts = read(dir.path()).expect("readable");
        assert_eq!(facts.last(), Some(&fact(last - 1)));
        assert!(facts.windows(2).all(|pair| pair[0].generation + 1 == pair[1].generation));
        let files: Vec<_> = std::fs::read_dir(dir.path()).expect("a directory").collect();
        assert_eq!(files.len(), 1 + KEEP as usize);
    }
}
