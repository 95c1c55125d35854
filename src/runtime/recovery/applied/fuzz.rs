//! The properties that the fuzz target checks for `applied.json`.
//!
//! The trees are not planned, because that looks up programs, directories and users on the host.

use woodward_model::util::values::encoding::{from_path, to_path};

use super::{Applied, Snapshot};

/// Checks that the copy survives a round trip, that it yields the files that it has, and that
/// removing a tree affects no other tree and leaves nothing behind.
pub fn applied_copy(json: &[u8]) {
    let Ok(mut applied) = serde_json::from_slice::<Applied>(json) else { return };
    let stored = serde_json::to_vec(&applied).expect("JSON");
    let again: Applied = serde_json::from_slice(&stored).expect("an applied copy");
    assert_eq!(format!("{again:?}"), format!("{applied:?}"));

    let files = applied.options_as_seen().files;
    // The daemon records only absolute and normalized paths.
    let is_normal =
        |path: &str| std::path::absolute(to_path(path)).is_ok_and(|it| from_path(&it) == path);
    let is_overridden =
        |path: &str| applied.set.keys().any(|file| super::set::layer_of(file) == to_path(path));
    for (path, content) in
        applied.seen.contents().filter(|(path, _)| is_normal(path) && !is_overridden(path))
    {
        assert_eq!(files.read(&to_path(path)).ok().as_deref(), Some(content), "{path}");
    }
    for source in &applied.sources {
        let mut changed = applied.clone();
        changed.set_overrides(&source.file, Some("# A limit.".to_owned()));
        changed.set_overrides(&source.file, None);
        assert_eq!(changed.unsaved_overrides(&source.file), None);
    }

    let identity =
        |applied: &Applied, tree: &str| applied.snapshot(tree).as_ref().map(Snapshot::identity);
    while let Some(tree) = applied.sources.first().map(|source| source.id.clone()) {
        let before = applied.clone();
        applied.remove(&tree);
        for other in applied.sources.iter().filter(|source| source.id != tree) {
            assert_eq!(identity(&applied, &other.id), identity(&before, &other.id), "{}", other.id);
        }
        let is_needed = |path: &String| applied.needed.values().any(|paths| paths.contains(path));
        assert!(applied.seen.paths().iter().all(is_needed));
    }
}
