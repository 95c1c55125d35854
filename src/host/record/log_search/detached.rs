//! Reads the output of services back from the log files of `run -d`. A service has a file of its
//! own. `woodward.log` has what it wrote with `output = "inherit"`, or under an earlier release.

use std::collections::{HashMap, HashSet};
use std::io;
use std::path::Path;

use woodward_model::util::sort::StableSort;

use crate::record::Line;
use crate::record::destinations::detached_log::service_log;
use crate::record::format::from_rfc3339;

/// The lines that the logs and their rotated files have of some services.
#[derive(Default)]
pub(super) struct DetachedLog {
    /// The selected lines. Those of each file are oldest first.
    pub lines: Vec<Line>,
    /// The services that have any line, selected or not.
    pub stored: HashSet<String>,
    /// For each service whose older lines may have been rotated away, the time of the oldest line
    /// in its file.
    pub rotated_before: HashMap<String, u64>,
}

/// Reads the lines of the services `paths` that `is_selected` accepts. Rotation keeps each file
/// small enough to be read whole.
pub(super) fn read(
    log: &Path,
    paths: &HashSet<&str>,
    is_selected: impl Fn(&Line) -> bool,
) -> io::Result<DetachedLog> {
    let mut found = DetachedLog::default();
    let shared = found.add(log, &log.with_extension("log.old"), paths, &is_selected)?;

    let mut own = HashMap::new();
    let mut sorted: Vec<&str> = paths.iter().copied().collect();
    sorted.stable_sort();
    for path in sorted {
        let mut files = shared;
        if let Some(file) = service_log(log, path) {
            if !own.contains_key(&file) {
                let read = found.add(&file, &file.with_extension("log.1"), paths, &is_selected)?;
                own.insert(file.clone(), read);
            }
            if own[&file] != Files::Missing {
                files = own[&file];
            }
        }
        if let Files::RotatedBefore(oldest) = files {
            found.rotated_before.insert(path.to_owned(), oldest);
        }
    }
    Ok(found)
}

/// The state of a log and its rotated file.
#[derive(Clone, Copy, PartialEq)]
enum Files {
    Missing,
    Complete,
    RotatedBefore(u64),
}

impl DetachedLog {
    fn add(
        &mut self,
        current: &Path,
        old: &Path,
        paths: &HashSet<&str>,
        is_selected: &dyn Fn(&Line) -> bool,
    ) -> io::Result<Files> {
        // In this order, a rotation in between repeats lines instead of hiding them.
        let current = read_if_present(current)?;
        let old = read_if_present(old)?;

        let mut oldest = None;
        let texts = old.iter().chain(&current).flat_map(|bytes| bytes.split(|byte| *byte == b'\n'));
        for line in texts.filter_map(|text| parse(&String::from_utf8_lossy(text))) {
            oldest.get_or_insert(line.at);
            if !paths.contains(line.path.as_str()) {
                continue;
            }
            if !self.stored.contains(&line.path) {
                self.stored.insert(line.path.clone());
            }
            if is_selected(&line) {
                self.lines.push(line);
            }
        }

        Ok(match (old, current, oldest) {
            (None, None, _) => Files::Missing,
            (Some(_), _, Some(at)) => Files::RotatedBefore(at),
            _ => Files::Complete,
        })
    }
}

fn read_if_present(file: &Path) -> io::Result<Option<Vec<u8>>> {
    match std::fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        bytes => bytes.map(Some),
    }
}

/// Parses `TIME PATH: TEXT`, or a line that was written with `format = "json"`.
pub(super) fn parse(text: &str) -> Option<Line> {
    if text.starts_with('{') {
        // An event has the same fields as a line, and a kind.
        let value = serde_json::from_str::<serde_json::Value>(text)
            .ok()
            .filter(|value| value.get("kind").is_none())?;
        return serde_json::from_value(value).ok();
    }
    let (time, rest) = text.split_once(' ')?;
    let at = from_rfc3339(time)?;
    let (path, text) = rest.split_once(": ")?;
    Some(Line {
        seq: 0,
        at,
        path: path.to_owned(),
        generation: 0,
        text: text.to_owned(),
        stream: None,
    })
}
