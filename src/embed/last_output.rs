//! Adds the last output of a failed process to errors and events. An embedded tree often has no
//! other log.

use std::fmt::Display;

use woodward_host::record::Line;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format::printable;
use woodward_runtime::verdict::Unmet;

use super::{Control, Event};

/// Returns the description of a failure, followed by these lines of output. The result is one line.
pub(super) fn with_output(failure: impl Display, lines: &[Line]) -> String {
    format!("{failure}{}", describe(&texts(lines)))
}

/// Returns the lines that are not blank, without their control characters.
pub(super) fn texts(lines: &[Line]) -> Vec<String> {
    let texts = lines.iter().map(|line| printable(line.text.trim()).into_owned());
    texts.filter(|text| !text.is_empty()).collect()
}

/// Returns a clause such as `; last output: homing | no such device`, or nothing if there are no
/// lines.
pub(super) fn describe(texts: &[String]) -> String {
    if texts.is_empty() { String::new() } else { format!("; last output: {}", texts.join(" | ")) }
}

impl Control {
    /// Returns the lines that were stored with the last exit of the child at `path`.
    pub(super) fn last_output(&self, path: &str) -> Vec<Line> {
        let is_exit = |event: &Event| {
            event.has_kind(EventKind::Ended) || event.has_kind(EventKind::StartFailed)
        };
        let events = self.handle.record().facts(path);

        let exit = events.iter().rfind(|event| event.path == path && is_exit(event));
        exit.map(|event| event.last_lines()).unwrap_or_default()
    }

    /// Describes why a request for `path` has failed, with the output of the responsible child.
    pub(super) fn describe_unmet(&self, unmet: &Unmet, path: &str) -> String {
        with_output(unmet.describe(path), &self.last_output(&unmet.cause.path))
    }
}
