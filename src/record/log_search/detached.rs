//! Reads the output of services back from the log file of `run -d`, which they share with
//! woodward's own messages.

use std::collections::HashSet;
use std::io;
use std::path::Path;

use crate::record::Line;
use crate::record::format::from_rfc3339;

/// The lines that the log and its rotated copy have of some services.
pub(super) struct DetachedLog {
    /// The lines, oldest first.
    pub lines: Vec<Line>,
    /// The time of the oldest line of any service, if older lines may have been rotated away.
    pub rotated_before: Option<u64>,
}

/// Reads the lines of the services `paths`. Rotation keeps the files small enough to be read whole.
pub(super) fn read(log: &Path, paths: &HashSet<&str>) -> io::Result<DetachedLog> {
    let current = std::fs::read(log)?;
    let old = std::fs::read(log.with_extension("log.old")).ok();
    let texts =
        || old.iter().chain([&current]).flat_map(|bytes| bytes.split(|byte| *byte == b'\n'));
    let all = || texts().filter_map(|text| parse(&String::from_utf8_lossy(text)));
    Ok(DetachedLog {
        lines: all().filter(|line| paths.contains(line.path.as_str())).collect(),
        rotated_before: old.as_ref().and_then(|_| all().next()).map(|line| line.at),
    })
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
