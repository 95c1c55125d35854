//! Collects the notes, the items that are not imported and the errors of an import.

use std::collections::BTreeSet;

use woodward_model::import::size::Totals;
use woodward_model::import::{Imported, Remark, skipped_comment};

use super::yaml::{Node as Yaml, Place};

/// The hint for devices that are requested by capability, such as GPUs.
const GPU_HINT: &str = "device requests are not converted; add `--gpus all` or `--device` to the container's `options` in the tree";
/// The reason for an item that has no more specific one.
const UNSUPPORTED: &str = "this key or its value is not supported";
/// The most characters of a key's path that a message shows.
const PATH_LENGTH: usize = 200;

#[derive(Default)]
pub(crate) struct Report {
    /// The names of the files that were read, for messages. [`Place::file`] is an index into this
    /// list.
    pub files: Vec<String>,
    pub out: Imported,
    pub errors: Vec<String>,
    pub totals: Totals,
    /// The tree file comments for the items that were left since the last [`Report::comments`].
    comments: Vec<String>,
    /// The remarks so far. The replicas of a service would repeat each one.
    seen: BTreeSet<String>,
}

impl Report {
    fn location(&self, place: Place) -> String {
        let file = self.files.get(place.file).cloned().unwrap_or_default();
        if place.line == 0 { file } else { format!("{file}:{}", place.line) }
    }

    fn remark(&mut self, place: Place, what: &str, why: &str) -> Option<Remark> {
        let what =
            what.chars().take(PATH_LENGTH).map(|c| if c.is_control() { ' ' } else { c }).collect();
        let remark = Remark { place: self.location(place), what, why: why.to_owned() };
        self.seen.insert(remark.to_string()).then_some(remark)
    }

    /// Records that an item was converted but behaves differently.
    pub fn note(&mut self, place: Place, what: &str, why: &str) {
        if let Some(remark) = self.remark(place, what, why) {
            self.out.notes.push(remark);
        }
    }

    /// Consumes `key` of the mapping at `path` with a note, if it is set.
    pub fn ignore(&mut self, mapping: &Yaml, path: &str, key: &str, why: &str) {
        if let Some(value) = mapping.get(key) {
            value.consume();
            self.note(value.place, &format!("{path}.{key}"), why);
        }
    }

    /// Like [`Report::ignore`], for a key that has no effect in Compose either. Only the tree file
    /// mentions it.
    pub fn ignore_unused(&mut self, mapping: &Yaml, path: &str, key: &str, why: &str) {
        let Some(value) = mapping.get(key) else { return };
        value.consume();
        if let Some(remark) = self.remark(value.place, &format!("{path}.{key}"), why) {
            self.comments.push(format!("note: {}: {why}", remark.what));
        }
    }

    /// Records an item that is not imported.
    pub fn leave(&mut self, place: Place, what: &str, why: &str) {
        if let Some(remark) = self.remark(place, what, why) {
            self.comments.push(skipped_comment(&remark.place, &remark.what, why));
            self.out.left.push(remark);
        }
    }

    /// Records everything below `value`, which is at `path`, that no code has consumed.
    pub fn leave_unconsumed(&mut self, value: &Yaml, path: &str) {
        for (path, place) in value.unconsumed(path) {
            let is_gpu = path.ends_with(".gpus") || path.ends_with(".reservations.devices");
            self.leave(place, &path, if is_gpu { GPU_HINT } else { UNSUPPORTED });
        }
    }

    /// Returns the comments for the items that were left since the last call.
    pub fn comments(&mut self) -> Vec<String> {
        std::mem::take(&mut self.comments)
    }

    pub fn error(&mut self, place: Place, why: impl std::fmt::Display) {
        let error = format!("{}: {why}", self.location(place));
        if self.seen.insert(error.clone()) {
            self.errors.push(error);
        }
    }
}
