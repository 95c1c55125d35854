//! Inspects a tree file from an earlier import: the ports of its containers, whether it has been
//! edited, and what a new import would change.

use std::collections::{BTreeMap, BTreeSet};

use toml::{Table, Value};
use woodward_model::util::values::fnv1a;

/// The start of the line that marks a tree as imported. It is followed by a checksum of the text
/// below that line.
const MARKER: &str = "# imported from an ACS database: ";

/// Returns the marker line for a tree file that continues with `below`.
pub(super) fn marker_line(below: &str) -> String {
    format!("{MARKER}{:016x}\n", checksum(below))
}

/// The origin of a tree file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hand {
    /// An import wrote the file, and it has not been edited since.
    Import,
    /// An import wrote the file, and it was edited afterwards.
    Changed,
    /// The file was not written by an import.
    Foreign,
}

/// Returns the origin of the tree file with this text.
pub fn hand(text: &str) -> Hand {
    let Some((_, rest)) = text.split_once(MARKER) else { return Hand::Foreign };
    let (noted, below) = rest.split_once('\n').unwrap_or((rest, ""));
    if noted == format!("{:016x}", checksum(below)) { Hand::Import } else { Hand::Changed }
}

/// Returns the FNV-1a hash of `text`. It detects accidental changes, not tampering.
fn checksum(text: &str) -> u64 {
    fnv1a(text.bytes())
}

/// Returns the ID of a tree that an import has written.
pub(super) fn tree_id(text: &str) -> Option<String> {
    let tree = text.parse::<Table>().ok()?;
    if hand(text) == Hand::Foreign {
        return None;
    }
    tree.get("id")?.as_str().map(str::to_owned)
}

/// Returns each container's port as an offset from the first container port, by container ID.
pub(super) fn port_offsets(text: &str) -> BTreeMap<String, u32> {
    let Ok(tree) = text.parse::<Table>() else { return BTreeMap::new() };
    let mut all = BTreeMap::new();
    visit_children(&tree, "", &mut |path, child| {
        let command = child.get("command").and_then(Value::as_array);
        let mut words = command.into_iter().flatten().filter_map(Value::as_str);
        if let Some(port) = words.find_map(parse_port_offset) {
            all.insert(path.rsplit('/').next().unwrap_or_default().to_owned(), port);
        }
    });
    all
}

/// Returns the IDs of the children that an existing tree starts.
pub(super) fn started_children(text: &str) -> BTreeSet<String> {
    let mut ids = BTreeSet::new();
    visit_children(&text.parse().unwrap_or_default(), "", &mut |_, child| {
        let is_off = |key: &str| child.get(key) == Some(&Value::Boolean(false));
        if !is_off("autostart")
            && !is_off("enabled")
            && let Some(id) = child.get("id").and_then(Value::as_str)
        {
            ids.insert(id.to_owned());
        }
    });
    ids
}

/// Parses the offset in an argument that ends in `${ports}` or `${ports + 4}`.
fn parse_port_offset(word: &str) -> Option<u32> {
    let (_, rest) = word.split_once("${ports")?;
    let sum = rest.strip_suffix('}')?.trim();
    if sum.is_empty() { Some(0) } else { sum.strip_prefix('+')?.trim().parse().ok() }
}

/// Compares two tree files and returns one line for each child that was added, removed or changed.
pub fn changes(old: &str, new: &str) -> Vec<String> {
    let (Ok(old), Ok(new)) = (old.parse::<Table>(), new.parse::<Table>()) else {
        return Vec::new();
    };
    let (before, after) = (flatten(&old), flatten(&new));
    let mut lines = Vec::new();
    for (path, child) in &after {
        match before.get(path) {
            None => lines.push(format!("+ {path}")),
            Some(other) => {
                let keys = changed_keys(other, child);
                if !keys.is_empty() {
                    lines.push(format!("~ {path}: {}", keys.join(", ")));
                }
            }
        }
    }
    lines.extend(
        before.keys().filter(|path| !after.contains_key(*path)).map(|path| format!("- {path}")),
    );
    lines
}

/// Returns the keys of the root and of every child, by path. The root is listed as "the tree
/// itself".
fn flatten(tree: &Table) -> BTreeMap<String, Table> {
    let mut all = BTreeMap::from([("the tree itself".to_owned(), without_children(tree))]);
    visit_children(tree, "", &mut |path, child| {
        all.insert(path.to_owned(), without_children(child));
    });
    all
}

/// Returns a copy of a child's table without its own children.
fn without_children(child: &Table) -> Table {
    child
        .iter()
        .filter(|(key, _)| *key != "child")
        .map(|(key, value)| (key.clone(), value.clone()))
        .collect()
}

fn visit_children(of: &Table, path: &str, each: &mut impl FnMut(&str, &Table)) {
    for child in
        of.get("child").and_then(Value::as_array).into_iter().flatten().filter_map(Value::as_table)
    {
        let id = child.get("id").and_then(Value::as_str).unwrap_or_default();
        let path = if path.is_empty() { id.to_owned() } else { format!("{path}/{id}") };
        each(&path, child);
        visit_children(child, &path, each);
    }
}

fn changed_keys(old: &Table, new: &Table) -> Vec<String> {
    let all: std::collections::BTreeSet<&String> = old.keys().chain(new.keys()).collect();
    all.into_iter().filter(|key| old.get(*key) != new.get(*key)).cloned().collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edited_tree_is_detected_by_its_checksum() {
        let text = format!("# a title\n{}id = \"acs\"\n", marker_line("id = \"acs\"\n"));
        assert_eq!(hand(&text), Hand::Import);
        assert_eq!(hand(&text.replace("acs\"", "acs2\"")), Hand::Changed);
        assert_eq!(hand("id = \"acs\"\n"), Hand::Foreign);
    }

    #[test]
    fn port_offsets_are_read_from_an_existing_tree() {
        let text = "[[child]]\nid = \"g\"\n[[child.child]]\nid = \"a\"\ncommand = [\"x\", \"iiop://${addr}:${ports}\"]\n\
                    [[child.child]]\nid = \"b\"\ncommand = [\"x\", \"${ports + 14}\", \"${manager}\"]\n";
        assert_eq!(port_offsets(text), BTreeMap::from([("a".to_owned(), 0), ("b".to_owned(), 14)]));
    }

    #[test]
    fn added_removed_and_changed_children_are_listed() {
        let old = "[[child]]\nid = \"a\"\ncommand = \"x\"\n[[child]]\nid = \"b\"\n";
        let new =
            "[[child]]\nid = \"a\"\ncommand = \"y\"\nshutdown = \"1s\"\n[[child]]\nid = \"c\"\n";
        assert_eq!(changes(old, new), ["~ a: command, shutdown", "+ c", "- b"]);
    }
}
