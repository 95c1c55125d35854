//! Finds out which tree a file stands for, even if the tree is invalid.
//!
//! A *pointer file* has `include` as its only key, and stands for the file that it names. Unlike a
//! symbolic link, it leaves `${dir}` and the layers of that file where they are.

use std::path::{Component, Path, PathBuf};

use super::oversized;
use crate::tree::{self, Options};
use crate::util::diagnostic::source;
use crate::util::input;
use crate::util::values::encoding;

fn read_text(file: &Path) -> Option<String> {
    let text = encoding::decode(&input::read(file).ok()?).ok()?;
    if input::check_toml(&text).is_err() || oversized::find(&text, false).is_some() {
        return None;
    }
    Some(text)
}

/// Returns the absolute path that the `include` of a pointer file names.
pub(super) fn target_of(pointer: &Path, include: &str) -> PathBuf {
    let target: PathBuf = source::directory(pointer).join(include).components().collect();
    if target.components().any(|part| part == Component::ParentDir) {
        input::resolved(&target)
    } else {
        target
    }
}

fn target_in(file: &Path, text: &str) -> Option<PathBuf> {
    // A file with a table is not a pointer, so a large tree need not be parsed.
    if text.contains("\n[") {
        return None;
    }
    let text = text.replace("\r\n", "\n").replace('\r', "\n");
    let table = text.parse::<toml::Table>().ok().filter(|table| table.len() == 1)?;
    Some(target_of(file, table.get("include")?.as_str()?))
}

/// Returns the file that a pointer file names. Any other file is returned as it is.
pub fn follow_pointer(file: &Path) -> PathBuf {
    read_text(file).and_then(|text| target_in(file, &text)).unwrap_or_else(|| file.to_owned())
}

/// The first line of a pointer file that only its own running unit still needs.
pub const DISABLED: &str =
    "# Disabled by woodward disable. The trees directory does not start this file.\n";

/// Returns whether a file in the `trees` directory has been marked as disabled.
pub fn is_disabled(file: &Path) -> bool {
    input::peek(file, DISABLED.len()).is_some_and(|start| start == DISABLED.as_bytes())
}

/// Returns the ID of the tree in a file. The file must be valid only if the ID has variables, or if
/// a layer may replace it.
pub fn tree_id(file: &Path, options: &Options) -> Option<String> {
    let planned = || Some(tree::load(file, options).ok()?.0.tree.id.to_string());
    if options.files.layers(&follow_pointer(file)).is_empty() {
        literal_tree_id(file).or_else(planned)
    } else {
        planned().or_else(|| literal_tree_id(file))
    }
}

/// Returns the name by which to report the tree in a file whose ID cannot be read.
pub fn name_of(file: &Path) -> String {
    super::write::id(&file.file_stem().unwrap_or_default().to_string_lossy())
}

/// Returns the ID in a tree file, if it is a literal without variables. Errors in the rest of the
/// file are ignored, so that a tree started from an earlier version of it can still be found.
pub fn literal_tree_id(file: &Path) -> Option<String> {
    let mut text = read_text(file)?;
    if let Some(target) = target_in(file, &text) {
        text = read_text(&target)?;
    }

    // The keys of the root come before the first header, so the children of a large tree need not
    // be parsed.
    let head = text.split_once("\n[").and_then(|(head, _)| toml::de::DeTable::parse(head).ok());
    let head = head.filter(|head| head.get_ref().contains_key("id"));
    let table = head.unwrap_or_else(|| toml::de::DeTable::parse_recoverable(&text).0);
    let (_, id) = table.get_ref().iter().find(|(key, _)| key.get_ref() == "id")?;
    id.get_ref().as_str().filter(|id| is_id(id)).map(str::to_owned)
}

pub fn is_id(text: &str) -> bool {
    let plain = |c: char| c.is_ascii_alphanumeric() || "_.:@-".contains(c);
    !text.is_empty() && text.chars().all(plain) && !text.starts_with('.')
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_literal_id_is_that_of_the_root() {
        let file = tempfile::NamedTempFile::new().expect("a file");
        for (text, id) in [
            ("id = 't'\n[[child]]\nid = 'a'\nbroken", Some("t")),
            ("before_apply = [\n['true']]\nid = 't'\n[[child]]\nid = 'a'", Some("t")),
            ("intensity = 1\n[[child]]\nid = 'a'", None),
        ] {
            std::fs::write(&file, text).expect("written");
            assert_eq!(literal_tree_id(file.path()).as_deref(), id, "{text}");
        }
    }
}
