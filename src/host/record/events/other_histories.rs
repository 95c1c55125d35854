//! Finds what a tree has recorded in the histories of other daemons.
//!
//! A history directory is named after its daemon's first tree. When trees are added, removed or
//! reordered, a tree's earlier events and job progress are therefore in a neighbouring directory.
//! They are read there and never moved, so that older releases still find them.

use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use memchr::memmem::Finder;
use woodward_model::util::input;

use super::fact::FactLine;
use super::history_tail;
use super::steady::steady;
use crate::record::format::is_within;

/// Returns the other history directories of the state directory. `own` is the history of a daemon
/// that runs `trees`.
pub fn directories(own: &Path, trees: &[String]) -> Vec<PathBuf> {
    let is_tree = |path: &&Path| trees.iter().any(|tree| path.ends_with(tree));
    // A history is in `STATE/ID`, or with `--state` in `STATE/ID/history`. An embedding program
    // chooses its own place.
    let below = if own.ends_with("history") { own.parent().filter(is_tree) } else { None };
    let Some(state) = below.or(Some(own).filter(is_tree)).and_then(Path::parent) else {
        return Vec::new();
    };
    // A name with `+` belongs to a subtree that runs on its own.
    let is_whole = |path: &PathBuf| {
        path.file_name().is_some_and(|name| !name.as_encoded_bytes().contains(&b'+'))
    };
    let all = input::list(state).unwrap_or_default().into_iter().filter(is_whole);
    all.map(|path| if below.is_some() { path.join("history") } else { path })
        .filter(|path| path != own && super::history::history_file(path).exists())
        .collect()
}

/// Returns the events of `trees` from `since` on, with one list for each other history that has
/// any. A list is oldest first, and includes the events about that history's daemons.
pub fn events(own: &Path, trees: &[String], since: u64) -> Vec<Vec<FactLine>> {
    let paths =
        trees.iter().map(|tree| format!(r#""path":"{tree}"#)).chain([r#""path":"""#.to_owned()]);
    let paths: Vec<_> = paths.map(|text| Finder::new(&text).into_owned()).collect();
    let is_wanted = |fact: &FactLine| {
        fact.path.is_empty() || trees.iter().any(|tree| is_within(&fact.path, tree))
    };
    let read = |directory: PathBuf| {
        let mut facts: Vec<FactLine> = Vec::new();
        let files = history_tail::open(Some(&directory)).ok()?;
        let _ = history_tail::backwards(&files, &mut |mark, json| {
            if paths.iter().any(|path| path.find(json).is_some())
                && let Ok(fact) = serde_json::from_slice(json)
                && is_wanted(&fact)
            {
                facts.push(fact);
            }
            if mark.at < since { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        facts.reverse();
        facts.iter().any(|fact| !fact.path.is_empty()).then(|| steady(facts))
    };
    directories(own, trees).into_iter().filter_map(read).collect()
}
