//! Runtime overrides of resource limits (`woodward set`).
//!
//! The overrides form a layer on top of the tree file, which exists only in the daemon until it is
//! saved as `NAME.d/99-set.toml`. The layer is part of the applied configuration, so it survives
//! daemon restarts and later applies until it is reset or its service is removed.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use toml::{Table, Value};
use woodward_host::os::own_process::umask;
use woodward_model::plan::resources::LIMITS;
use woodward_model::plan::{Plan, diff};
use woodward_model::util::atomic_file;
use woodward_model::util::input::{READ_TIMEOUT, hang};
use woodward_model::util::sort::StableSort;

/// A request to change the limits of one service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Set {
    /// The full path of the service.
    pub path: String,
    /// Keys and values in tree file syntax. An empty value removes the override.
    pub values: Vec<(String, String)>,
    /// Whether to write the overrides to disk, so that they also apply to the next run.
    pub save: bool,
}

/// A limit that has been set or reset.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LimitChange {
    pub path: String,
    pub key: &'static str,
    /// The new value, or `None` if the value in the tree file applies again.
    pub value: Option<String>,
}

/// Returns the path of the override layer of a tree file.
pub(crate) fn layer_of(file: &Path) -> PathBuf {
    file.with_extension("d").join(woodward_model::tree::OVERRIDE_LAYER)
}

/// Writes a layer. It is one of the user's tree files, so it follows the umask that woodward was
/// started with.
pub(crate) fn write_layer(file: &Path, text: &[u8]) -> std::io::Result<()> {
    let directory = file.parent().unwrap_or(Path::new("/"));
    if !directory.is_dir() {
        atomic_file::create_directory(directory, 0o777)?;
        let new = atomic_file::open_new_directory(directory)?;
        // Here and below, a file system without modes will do.
        let _ = umask::apply_inherited(&new, 0o777);
    }

    let new =
        atomic_file::replace_via(&file.with_extension("new"), file, text, atomic_file::ORDINARY)?;
    let _ = umask::apply_inherited(&new, atomic_file::ORDINARY);
    Ok(())
}

/// Fails if `text` could not be saved now as the override layer of a tree file. It blocks on the
/// file system.
pub(crate) fn probe_layer(file: &Path, text: String) -> Result<(), String> {
    let layer = layer_of(file);
    hang::within(&layer, READ_TIMEOUT, move |layer| atomic_file::probe(layer, text.as_bytes())).map_err(|error| {
        let layer = layer.display();
        format!("the change would last only until woodward is restarted, because {layer} cannot be written: {error}")
    })
}

/// Returns the text of `layer` with the change applied, or the reason why that is not possible.
pub(crate) fn put(layer: &str, set: &Set) -> Result<String, String> {
    let known: Vec<&str> = LIMITS.iter().map(|limit| limit.key).collect();
    if let Some((key, _)) = set.values.iter().find(|(key, _)| !known.contains(&key.as_str())) {
        return Err(format!(
            "`{key}` cannot change while a service runs; these can: {}",
            known.join(", ")
        ));
    }

    let mut root: Table = layer
        .parse()
        .map_err(|error| format!("its layer (drop-in file) cannot be read: {error}"))?;
    let mut ids = set.path.split('/').skip(1).peekable();
    if ids.peek().is_none() {
        return Err("a tree has no limits of its own; set them on one of its services".to_owned());
    }

    let mut at = &mut root;
    for id in ids {
        let children = at.entry("child").or_insert_with(|| Value::Array(Vec::new()));
        let Value::Array(children) = children else {
            return Err("its layer (drop-in file) has no list of children".to_owned());
        };

        let is = |child: &Value| child.get("id").and_then(Value::as_str) == Some(id);
        let place = children.iter().position(is).unwrap_or_else(|| {
            children.push(Value::Table(Table::from_iter([("id".to_owned(), Value::from(id))])));
            children.len() - 1
        });
        let Some(Value::Table(child)) = children.get_mut(place) else {
            return Err("its layer (drop-in file) is not a valid tree file".to_owned());
        };
        at = child;
    }

    for (key, value) in &set.values {
        match value.parse::<i64>() {
            _ if value.is_empty() => {
                at.remove(key);
            }
            Ok(number) => {
                at.insert(key.clone(), Value::Integer(number));
            }
            Err(_) => {
                at.insert(key.clone(), Value::String(value.clone()));
            }
        }
    }

    prune(&mut root);
    Ok(root.to_string())
}

/// Fails unless saving `layer` in a failover group would only remove limits from the `saved` layer.
/// A saved limit is on one node, and would stay behind when the group moves.
pub(crate) fn check_save_in_group(saved: &str, layer: &str, set: &Set) -> Result<(), String> {
    if set.values.iter().any(|(_, value)| !value.is_empty()) {
        return Err(
            "it is in a failover group, and a saved limit would stay behind when the group moves; nothing was changed\n\
             hint: write the limit in the tree file and run `woodward apply FILE -H NODES`, or leave out --save to change it on this node only"
                .to_owned(),
        );
    }
    if put(saved, set)? != layer {
        return Err(
            "--save would also save the other limits that `woodward set` has changed in this failover group; nothing was changed\n\
             hint: reset them first with `woodward set PATH KEY=`"
                .to_owned(),
        );
    }
    Ok(())
}

/// Removes the children that have no keys left besides their ID.
fn prune(table: &mut Table) {
    if let Some(Value::Array(children)) = table.get_mut("child") {
        for child in children.iter_mut().filter_map(Value::as_table_mut) {
            prune(child);
        }
        children.retain(|child| child.as_table().is_none_or(|child| child.len() > 1));
        if children.is_empty() {
            table.remove("child");
        }
    }
}

/// Returns the keys of the child at `path` whose values differ between two layers.
pub(crate) fn differing(one: &str, other: &str, path: &str) -> Vec<String> {
    let (one, other) = (child_of(one, path), child_of(other, path));
    let mut keys: Vec<String> = one.keys().chain(other.keys()).cloned().collect();
    keys.retain(|key| one.get(key) != other.get(key));
    keys.stable_sort();
    keys.dedup();
    keys
}

/// Returns the limits in a layer of `tree`, by path and key.
fn limits(layer: &str, tree: &str) -> BTreeMap<(String, &'static str), String> {
    let mut all = BTreeMap::new();
    let root: Table = layer.parse().unwrap_or_default();
    let mut unvisited = vec![(tree.to_owned(), &root)];
    while let Some((path, table)) = unvisited.pop() {
        let children = table.get("child").and_then(Value::as_array).into_iter().flatten();
        for child in children.filter_map(Value::as_table) {
            let Some(id) = child.get("id").and_then(Value::as_str) else { continue };
            let path = format!("{path}/{id}");
            for key in LIMITS.iter().map(|limit| limit.key) {
                if let Some(value) = child.get(key) {
                    let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                    all.insert((path.clone(), key), text);
                }
            }
            unvisited.push((path, child));
        }
    }
    all
}

/// Returns the paths for which a layer of `tree` has limits.
pub(crate) fn limited_paths(layer: &str, tree: &str) -> Vec<String> {
    let mut paths: Vec<String> = limits(layer, tree).into_keys().map(|(path, _)| path).collect();
    paths.dedup();
    paths
}

/// Returns a layer without the limits of `paths`.
pub(crate) fn without(layer: &str, paths: &[String]) -> String {
    let mut layer = layer.to_owned();
    for path in paths {
        let values = LIMITS.iter().map(|limit| (limit.key.to_owned(), String::new())).collect();
        if let Ok(rest) = put(&layer, &Set { path: path.clone(), values, save: false }) {
            layer = rest;
        }
    }
    layer
}

/// Returns how the limits of `tree` change when the layer `new` replaces `old`.
pub(crate) fn changes(old: &str, new: &str, tree: &str) -> Vec<LimitChange> {
    let mut old = limits(old, tree);
    let mut changes = Vec::new();
    for (limit, value) in limits(new, tree) {
        if old.remove(&limit).as_ref() != Some(&value) {
            let (path, key) = limit;
            changes.push(LimitChange { path, key, value: Some(value) });
        }
    }
    changes.extend(old.into_keys().map(|(path, key)| LimitChange { path, key, value: None }));
    changes
}

/// Returns the keys that a layer sets for the child at `path`.
fn child_of(layer: &str, path: &str) -> Table {
    let Ok(mut at) = layer.parse::<Table>() else { return Table::new() };
    for id in path.split('/').skip(1) {
        let Some(Value::Array(children)) = at.remove("child") else { return Table::new() };
        let child =
            children.into_iter().find(|child| child.get("id").and_then(Value::as_str) == Some(id));
        let Some(Value::Table(child)) = child else { return Table::new() };
        at = child;
    }
    at.retain(|key, _| !matches!(key, "id" | "child"));
    at
}

/// Returns whether the plans differ only in the child at `path`. That is not so if the child is
/// generated, for example by `each`, because a layer cannot address it.
pub(crate) fn reaches(old: &Plan, new: &Plan, path: &str) -> bool {
    old.workers.len() == new.workers.len()
        && old.workers.iter().zip(&new.workers).all(|(old, new)| {
            // Any key of the child may differ, because a limit becomes an rlimit where its
            // controller is missing.
            old.path == new.path && (old.path == path || diff::worker(old, new).is_empty())
        })
}

/// Returns whether the new limits of the child at `path` take effect only after a restart.
pub(crate) fn restarts(old: &Plan, new: &Plan, path: &str) -> bool {
    let find = |plan: &'_ Plan| plan.workers.iter().position(|worker| worker.path == path);
    match (find(old), find(new)) {
        (Some(was), Some(is)) => !diff::is_same(&old.workers[was], &new.workers[is]),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_layer_contains_only_the_current_overrides() {
        let set = |path: &str, values: &[(&str, &str)]| Set {
            path: path.to_owned(),
            values: values
                .iter()
                .map(|(key, value)| ((*key).to_owned(), (*value).to_owned()))
                .collect(),
            save: false,
        };
        let layer = put("", &set("t/g/a", &[("memory_max", "2G"), ("cpu_weight", "200")]))
            .expect("it is one");
        let layer = put(&layer, &set("t/b", &[("tasks_max", "9")])).expect("it is one");
        assert_eq!(differing(&layer, "", "t/g/a"), ["cpu_weight", "memory_max"]);
        assert_eq!(differing(&layer, "", "t/g"), [""; 0]);
        assert_eq!(limited_paths(&layer, "t"), ["t/b", "t/g/a"]);
        let rest = without(&layer, &["t/b".to_owned()]);
        let change = |value| LimitChange { path: "t/b".to_owned(), key: "tasks_max", value };
        assert_eq!(changes(&layer, &rest, "t"), [change(None)]);
        assert_eq!(changes(&rest, &layer, "t"), [change(Some("9".to_owned()))]);
        let layer = put(&layer, &set("t/g/a", &[("memory_max", ""), ("cpu_weight", "")]))
            .expect("it is one");
        assert_eq!(layer.trim(), "[[child]]\nid = \"b\"\ntasks_max = 9");
        let wrong = put("", &set("t/a", &[("command", "x")])).expect_err("a restart");
        assert!(wrong.contains("memory_max"), "{wrong}");
        assert!(put("", &set("t", &[("memory_max", "1G")])).is_err());
    }
}
