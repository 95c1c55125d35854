//! Keeps the last lines of a service beyond the life of the daemon: in the event that reports a
//! crash, and across an upgrade.

use std::borrow::Borrow;
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use woodward_model::plan::Plan;
use woodward_model::util::secrets::collection::hide_output;
use woodward_model::util::secrets::hide;
use woodward_model::util::sort::StableSort;
use woodward_model::util::sync::Locked;

use super::stream::{Source, Stream};
use crate::os::clock;
use crate::record::Line;
use crate::record::events::fact::FactLine;
use crate::record::events::typed::LastLines;

/// The number of lines that are stored with a crash.
pub const COUNT: usize = 5;
/// Each stored line is cut to this many characters, because a crash loop must not flood the
/// history.
const MAX_CHARS: usize = 300;
/// The number of lines in which the beginning of a stack trace is looked for.
pub const WINDOW: usize = 50;

/// Returns the `count` lines that explain a crash best, which are usually the last ones. Node.js
/// and Java print the error above its stack trace, so the excerpt then begins there, and only its
/// last line is the final one.
///
/// The secrets in the lines are masked.
pub fn excerpt<L: Borrow<Line>>(lines: &[L], count: usize) -> Vec<Line> {
    let lines: Vec<&Line> =
        lines[lines.len().saturating_sub(WINDOW)..].iter().map(L::borrow).collect();
    let tail = lines.len().saturating_sub(count);

    let mut chosen: Vec<Line> = match error_above_trace(&lines) {
        Some(error) if error < tail => {
            lines[error..].iter().take(count - 1).chain(lines.last()).copied().cloned().collect()
        }
        _ => lines[tail..].iter().copied().cloned().collect(),
    };
    for line in &mut chosen {
        line.text = hide_output(&line.text);
    }
    chosen
}

/// Like [`excerpt`], but also masks the secrets of `plan` that are too short for the collection.
pub fn masked_excerpt(lines: &[Arc<Line>], count: usize, plan: Option<&Plan>) -> Vec<Line> {
    let secrets = plan.map_or(&[][..], |plan| &plan.secrets[..]);
    let mut lines = excerpt(lines, count);
    for line in &mut lines {
        line.text = hide(secrets, &line.text);
    }
    lines
}

/// Returns the index of the line that names the error, if the lines end with a stack trace.
fn error_above_trace(lines: &[&Line]) -> Option<usize> {
    let is_frame = |line: &&Line| {
        line.text.starts_with([' ', '\t']) && line.text.trim_start().starts_with("at ")
    };
    let last_frame = lines.iter().rposition(is_frame)?;
    let first_frame = lines[..last_frame].iter().rposition(|line| !is_frame(line))? + 1;

    // Node.js adds the error's properties and its own version. Other lines mean that the program
    // went on.
    let is_of_trace = |line: &&Line| {
        line.text.is_empty()
            || line.text.starts_with([' ', '\t', '}'])
            || line.text.starts_with("Node.js v")
    };
    let names_error = |line: &&Line| {
        !line.text.starts_with(['-', ' ', '\t'])
            && (line.text.contains("Error") || line.text.contains("Exception"))
    };
    let error = lines[..first_frame].iter().rposition(names_error)?;
    lines[last_frame..].iter().all(is_of_trace).then_some(error)
}

impl FactLine {
    /// Stores the last lines that this event's generation wrote to `stream`. `mask` removes secrets
    /// from a line.
    #[doc(hidden)]
    pub fn keep_last_lines(&mut self, stream: &Stream, mask: impl Fn(&str) -> String) {
        // Output that the tree discards must not end up in the history.
        let sources = stream.sources().filter(|source| !source.is_discarded);
        let mut lines: Vec<Line> =
            sources.flat_map(|source| final_lines(source, self.generation)).collect();
        lines.stable_sort_by_key(|line| line.at);
        let mut lines = excerpt(&lines, COUNT);
        for line in &mut lines {
            line.text = mask(&line.text);
            if let Some((cut, _)) = line.text.char_indices().nth(MAX_CHARS) {
                line.text.replace_range(cut.., "...");
            }
        }
        self.add_part(LastLines(lines));
    }

    /// Returns the lines that were stored with this event.
    #[doc(hidden)]
    pub fn last_lines(&self) -> Vec<Line> {
        self.part::<LastLines>().0
    }
}

/// Returns the last lines of a generation that has exited. The logger may not have read them yet
/// and the caller must not wait for it, so the text comes from the segment. The in-memory log
/// supplies the times of the lines that it already has.
fn final_lines(source: &Source, generation: u64) -> Vec<Line> {
    let bytes = source.reader.locked().final_bytes(generation);
    let mut known: Vec<Line> =
        source.last(2 * WINDOW, 0).into_iter().map(|(_, line)| line).collect();
    known.retain(|line| line.generation == generation);
    if bytes.is_empty() {
        return known;
    }
    let text = String::from_utf8_lossy(&bytes);
    let path = source.path.to_string();
    let stream = source.stream();
    let unread = Line { seq: 0, at: clock::wall(), path, generation, text: String::new(), stream };
    let mut lines = Vec::new();
    for text in text.strip_suffix('\n').unwrap_or(&text).rsplit('\n').take(WINDOW) {
        let found = known.iter().rposition(|line| line.text == text);
        let line = found.and_then(|at| known.drain(at..).next());
        lines.push(line.unwrap_or_else(|| Line { text: text.to_owned(), ..unread.clone() }));
    }
    lines.reverse();
    for at in 1..lines.len() {
        if lines[at].seq == 0 && lines[at - 1].seq > 0 {
            lines[at].seq = lines[at - 1].seq + 1;
        }
        // The caller sorts by time, which must keep the order within one stream.
        lines[at].at = lines[at].at.max(lines[at - 1].at);
    }
    lines
}

/// The number, time and generation of the last lines of each pipe. The segment keeps only their
/// text.
#[derive(Debug, Default, serde::Serialize, serde::Deserialize)]
pub(in crate::record) struct LineTimes(HashMap<String, Vec<(u64, u64, u64)>>);

impl LineTimes {
    /// The number of bytes that the segment keeps.
    const BYTES: usize = 4 << 10;

    /// Adds the last lines of a pipe.
    pub(in crate::record) fn add(&mut self, pipe: &str, source: &Source) {
        let mut times = Vec::new();
        let mut bytes = 0;
        for (_, line) in source.last(Self::BYTES, 0).iter().rev() {
            if bytes > Self::BYTES {
                break;
            }
            bytes += line.text.len() + 1;
            times.push((line.seq, line.at, line.generation));
        }
        if !times.is_empty() {
            times.reverse();
            self.0.insert(pipe.to_owned(), times);
        }
    }

    /// Writes the times for the next daemon. If that fails, the next daemon knows only their
    /// seconds.
    pub(in crate::record) fn save(&self, run: &Path) {
        let _ = serde_json::to_vec(self).map(|bytes| std::fs::write(file(run), bytes));
    }

    /// Reads and removes what the previous daemon saved. Line numbers may be reused later, so the
    /// file is valid only once.
    pub(in crate::record) fn take(run: &Path) -> LineTimes {
        let Ok(bytes) = std::fs::read(file(run)) else { return LineTimes::default() };
        let _ = std::fs::remove_file(file(run));
        serde_json::from_slice(&bytes).unwrap_or_default()
    }

    /// Removes and returns the entries of one pipe.
    pub(in crate::record) fn remove(&mut self, pipe: &str) -> Vec<(u64, u64, u64)> {
        self.0.remove(pipe).unwrap_or_default()
    }
}

fn file(run: &Path) -> PathBuf {
    run.join("log").join("+times.json")
}
