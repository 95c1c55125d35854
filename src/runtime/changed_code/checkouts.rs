//! Reads from Git's reflog when the commit of a checkout has changed.
//!
//! The time of the file is not enough, because `git gc` rewrites it and `git stash` adds an entry that stays
//! at the same commit.

use std::io::{Read, Seek, SeekFrom};
use std::path::Path;

use super::changed_at;
use crate::safe_path;

/// How many bytes are read from the end of the reflog.
const TAIL: u64 = 64 << 10;

/// One change of the commit.
pub(super) struct Move {
    /// In milliseconds since 1970.
    pub at: u64,
    from: String,
    to: String,
}

/// Returns the latest changes of the commit that is checked out in `directory`, oldest first.
pub(super) fn moves(directory: &Path) -> Option<Vec<Move>> {
    let mut file = safe_path::open_regular(&directory.join(".git/logs/HEAD")).ok()?;
    let about = file.metadata().ok()?;
    file.seek(SeekFrom::Start(about.len().saturating_sub(TAIL))).ok()?;
    let mut bytes = Vec::new();
    file.take(TAIL).read_to_end(&mut bytes).ok()?;

    let text = String::from_utf8_lossy(&bytes);
    let whole_lines = text.lines().skip(usize::from(about.len() > TAIL));
    let mut moves: Vec<Move> = whole_lines.filter_map(parse).collect();

    // An entry has whole seconds. If the last one is what has changed the file, its exact time is known.
    let written = changed_at(&about);
    if let Some(last) = moves.last_mut().filter(|last| written.abs_diff(last.at) < 2000) {
        last.at = written;
    }
    moves.retain(|it| it.from != it.to);
    Some(moves)
}

/// Reads a line of the form `OLD NEW NAME <EMAIL> SECONDS ZONE`, which a tab and a message may follow.
fn parse(line: &str) -> Option<Move> {
    let mut words = line.split('\t').next()?.split(' ');
    let (from, to) = (words.next()?.to_owned(), words.next()?.to_owned());
    let seconds: u64 = words.nth_back(1)?.parse().ok()?;
    Some(Move { at: seconds.checked_mul(1000)?, from, to })
}

/// Returns whether the commit is now another one than before the first move that `is_new`.
pub(super) fn has_moved(moves: &[Move], is_new: &dyn Fn(u64) -> bool) -> bool {
    let first = moves.iter().find(|it| is_new(it.at));
    first.zip(moves.last()).is_some_and(|(first, last)| first.from != last.to)
}

/// Checks that a commit message cannot change an entry of the reflog.
#[cfg(all(feature = "full", any(test, fuzzing)))]
pub(crate) fn fuzz(text: &str) {
    let fields = |line: &str| parse(line).map(|entry| (entry.at, entry.from, entry.to));

    for line in text.lines() {
        assert_eq!(fields(&format!("{line}\t{text}")), fields(line));
    }
}
