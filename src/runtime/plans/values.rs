//! Compares the old and new values of the keys of a tree, for the preview of an apply.
//!
//! Values are compared after variables and inheritance have been resolved. Environment variables
//! are shown by name only, because their values may be secrets.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use woodward_model::plan::{ChildPath, Plan};
use woodward_model::tree::named_files::{ChangedPath, Recorded};
use woodward_model::tree::{ChildKeys, TreeKeys, WrittenKey};
use woodward_model::util::secrets::{HIDDEN, hide, hide_key};
use woodward_model::util::sort::{CollectMap, StableSort};

use crate::apply::{Forecast, PathForecast, What};

/// A key whose value has changed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ChangedValue {
    /// The key in the tree file. Keys inside a table are dotted.
    pub key: String,
    /// The value in effect now, or `None` if the key is not set.
    pub from: Option<String>,
    /// The new value, or `None` if the key is removed.
    pub to: Option<String>,
}

impl ChangedValue {
    /// Returns the path of the named file whose checksums these are, if they are.
    pub fn file(&self) -> Option<&str> {
        self.key.strip_prefix("files.")
    }
}

/// The keys of one path, by name.
type Keys<'w> = BTreeMap<&'w str, &'w WrittenKey>;

/// Adds the old and new values to a preview, and with `has_locations` also the locations in the new
/// files.
pub(crate) fn explain(
    forecast: &mut Forecast,
    old: &TreeKeys,
    new: &TreeKeys,
    has_locations: bool,
) {
    let old_children = old.by_path();
    let new_children = new.by_path();
    let masks_alike = old.masks_like(new);
    for path in
        forecast.paths.iter_mut().filter(|path| !matches!(path.what, What::Start | What::Stop))
    {
        let planned = ChildPath::new(&path.path).planned();
        let (before, after) =
            (old_children.get(planned).copied(), new_children.get(planned).copied());
        let is_same =
            masks_alike && before.zip(after).is_some_and(|(old, new)| old.has_same_values(new));
        if is_same && path.changed.is_empty() {
            continue;
        }
        let written = |tree: &TreeKeys, child: Option<&ChildKeys>| {
            child.map(|child| tree.written(child)).unwrap_or_default()
        };
        let (before, after) = (written(old, before), written(new, after));
        let after = by_name(&after);
        path.values = differing(&by_name(&before), &after);
        if has_locations {
            add_locations(path, &after);
        }
    }
}

/// Adds one changed file of each service to a preview, with its checksums, as the key `files.PATH`.
pub(crate) fn name_changed_files(
    forecast: &mut Forecast,
    plan: &Plan,
    old: &Recorded,
    new: &Recorded,
    unrestored: &[ChangedPath],
) {
    let first_change = |root: &Path| {
        // Going back leaves these files as they are, so an upload must not be listed as removed.
        let left = unrestored.iter().filter(|it| it.root == root).flat_map(|it| &it.files);
        let left: std::collections::HashSet<&PathBuf> = left.map(|it| &it.name).collect();
        let file =
            new.changed_since(old, root)?.files.into_iter().find(|it| !left.contains(&it.name))?;
        let path: PathBuf = root.join(&file.name).components().collect();
        let [from, to] = [file.before, file.now].map(|checksum| checksum.map(|it| it.to_string()));
        Some(ChangedValue {
            key: hide(&plan.secrets, &format!("files.{}", path.display())),
            from,
            to,
        })
    };

    let with_files = plan.workers.iter().filter(|worker| !worker.files.is_empty());
    let named = with_files.map(|worker| (worker.path.as_str(), &worker.files)).collect_map();
    let mut by_root = BTreeMap::new();
    for path in
        forecast.paths.iter_mut().filter(|it| it.changed.iter().any(|it| it.change.key == "files"))
    {
        let Some(files) = named.get(ChildPath::new(&path.path).planned()) else { continue };
        let first = files.iter().find_map(|it| {
            by_root.entry(it.path.clone()).or_insert_with(|| first_change(&it.path)).clone()
        });
        path.values.extend(first);
    }
}

fn by_name(written: &[WrittenKey]) -> Keys<'_> {
    written.iter().map(|written| (written.key.as_str(), written)).collect_map()
}

/// Returns each key that differs between two trees, with its path. A child that only one tree has
/// is listed by its `id`.
pub(crate) fn between(old: &TreeKeys, new: &TreeKeys) -> Vec<(String, ChangedValue)> {
    let (old_children, new_children) = (old.by_path(), new.by_path());
    let paths = old_children.iter().chain(&new_children).collect_map();
    let masks_alike = old.masks_like(new);

    let of_path = |path: &&str| {
        let id = |keys: Option<&&ChildKeys>| keys.map(|_| ChildPath::new(path).id().to_owned());
        let values = match (old_children.get(path), new_children.get(path)) {
            (Some(before), Some(after)) if masks_alike && before.has_same_values(after) => {
                Vec::new()
            }
            (Some(before), Some(after)) => {
                differing(&by_name(&old.written(before)), &by_name(&new.written(after)))
            }
            (before, after) => {
                vec![ChangedValue { key: "id".to_owned(), from: id(before), to: id(after) }]
            }
        };
        values.into_iter().map(|value| ((*path).to_owned(), value)).collect::<Vec<_>>()
    };
    paths.into_keys().flat_map(of_path).collect()
}

fn differing(old: &Keys<'_>, new: &Keys<'_>) -> Vec<ChangedValue> {
    let text = |keys: &Keys<'_>, key: &str| keys.get(key).map(|written| written.value.clone());
    let mut keys: Vec<&str> = old.keys().chain(new.keys()).copied().collect();
    keys.stable_sort();
    keys.dedup();
    let differing = keys.into_iter().filter_map(|key| {
        let (from, to) = (text(old, key), text(new, key));
        (from != to).then(|| {
            let shown = |text: String| {
                if key.starts_with("environment.") {
                    HIDDEN.to_owned()
                } else {
                    hide_key(key, &text)
                }
            };
            ChangedValue { key: key.to_owned(), from: from.map(shown), to: to.map(shown) }
        })
    });
    differing.collect()
}

/// Sets the location of each changed key. For a table, it uses the location of its first key.
fn add_locations(path: &mut PathForecast, new: &Keys<'_>) {
    for changed in &mut path.changed {
        let key = changed.change.key.as_str();
        let below = format!("{key}.");
        let exact = new.get(key).filter(|written| written.place.is_some());
        let inner = || {
            new.values().find(|written| written.key.starts_with(&below) && written.place.is_some())
        };
        let place = exact.or_else(inner).and_then(|written| written.place.as_ref());
        changed.place = place.map(|place| format!("{}:{}", place.file, place.line));
    }
}
