//! The running totals of one import, which must stay within the limits on input.

use std::path::Path;

use crate::tree::syntax::write::Node;
use crate::util::input::limits::{CHILDREN, EXPANDED_SIZE, Exceeded, TOTAL_FILE_SIZE};

/// The amounts that an import has read and produced so far.
#[derive(Default)]
pub struct Totals {
    read: usize,
    children: usize,
    produced: usize,
}

impl Totals {
    /// Reads a text file, and counts it.
    pub fn read(&mut self, path: &Path) -> Result<String, String> {
        let too_much = |exceeded| format!("cannot read {}: {exceeded}", path.display());
        TOTAL_FILE_SIZE.check(self.read).map_err(too_much)?;
        let text = super::text::read(path)?;
        TOTAL_FILE_SIZE.add(&mut self.read, text.len()).map_err(too_much)?;
        Ok(text)
    }

    /// Counts children before they are made.
    pub fn add_children(&mut self, count: usize) -> Result<(), Exceeded> {
        CHILDREN.add(&mut self.children, count)
    }

    /// Counts expanded text.
    pub fn add_text(&mut self, bytes: usize) -> Result<(), Exceeded> {
        EXPANDED_SIZE.add(&mut self.produced, bytes)
    }

    /// Counts the text of a service.
    pub fn add_service(&mut self, node: &Node) -> Result<(), Exceeded> {
        let lines = node.lines.iter().flat_map(|(key, value)| [key, value]);
        let texts = lines
            .chain(&node.after)
            .chain(&node.optional_after)
            .chain(&node.comments)
            .chain([&node.id]);
        self.add_text(texts.map(|text| size_of::<String>() + text.len()).sum())
    }
}
