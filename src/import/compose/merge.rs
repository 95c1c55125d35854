//! Merges an override file into a Compose file, or a service into the service that it extends. Mappings are
//! merged key by key, lists are concatenated, and all other values are replaced. A key that Compose accepts
//! in two forms is first converted to one of them.

use std::path::Path;

use super::yaml::{Node, Value};

/// The keys whose lists are replaced instead of concatenated.
const REPLACED: &[&str] = &["command", "entrypoint", "test"];
/// The keys whose lists are another way to write a mapping.
const ASSIGNMENTS: &[&str] = &["environment", "labels", "args", "sysctls", "depends_on", "networks"];
/// The keys for which a single string means a list of one item.
const LISTS: &[&str] = &["env_file", "dns", "dns_opt", "dns_search", "tmpfs"];

/// Merges `overlay` into `base`. The values of `overlay` take precedence.
pub fn overlay_onto(base: &mut Node, overlay: Node) {
    match (&mut base.value, overlay.value) {
        (Value::Map(base), Value::Map(more)) => {
            for (key, mut value) in more {
                let Some((_, under)) = base.iter_mut().find(|(name, _)| *name == key) else {
                    base.push((key, value));
                    continue;
                };
                if ASSIGNMENTS.contains(&&*key) {
                    [&mut *under, &mut value].into_iter().for_each(convert_to_map);
                }
                if LISTS.contains(&&*key) {
                    [&mut *under, &mut value].into_iter().for_each(convert_to_list);
                }
                match (&mut under.value, &mut value.value) {
                    (Value::List(list), Value::List(more)) if !REPLACED.contains(&&*key) => {
                        // Only one volume can be mounted at each path in a container.
                        let is_replaced =
                            |node: &Node| more.iter().any(|more| mount_target(more) == mount_target(node));
                        list.retain(|node| key != "volumes" || !is_replaced(node));
                        more.retain(|node| !list.iter().any(|known| known.value == node.value));
                        list.append(more);
                    }
                    _ => overlay_onto(under, value),
                }
            }
        }
        // A null value leaves the base unchanged.
        (_, Value::Null) => {}
        (_, value) => *base = Node { line: overlay.line, value },
    }
}

/// Converts a list of `NAME=value` into a mapping.
fn convert_to_map(node: &mut Node) {
    if !matches!(node.value, Value::List(_)) {
        return;
    }
    let line = node.line;
    let pairs = node.assignments().into_iter().map(|(name, value)| {
        let value = value.map_or(Value::Null, |value| Value::Text(value.to_owned()));
        (name.to_owned(), Node { line, value })
    });
    let pairs = pairs.collect();
    node.value = Value::Map(pairs);
}

/// Returns the path at which a volume is mounted in the container.
fn mount_target(volume: &Node) -> Option<&str> {
    match volume.text() {
        Some(text) => text.split(':').nth(1).or(Some(text)),
        None => volume.get("target").and_then(Node::text),
    }
}

/// Converts a single string into a list of one item.
fn convert_to_list(node: &mut Node) {
    if matches!(node.value, Value::Text(_)) {
        node.value = Value::List(vec![node.clone()]);
    }
}

/// Resolves the relative paths of a service against `directory`, which contains the file that defines the
/// service.
pub fn rebase_paths(directory: &Path, service: &mut Node) {
    let join = |text: &mut String| {
        if !text.starts_with(['/', '~', '$']) {
            *text = directory.join(&*text).display().to_string();
        }
    };
    let Value::Map(pairs) = &mut service.value else { return };
    for (key, node) in pairs {
        match (&**key, &mut node.value) {
            ("env_file" | "build", Value::Text(text)) => join(text),
            ("build", Value::Map(build)) => match build.iter_mut().find(|(name, _)| name == "context") {
                Some((_, context)) => context.for_each_text(&mut |_, text| join(text)),
                None => {
                    let value = Value::Text(directory.display().to_string());
                    build.push(("context".to_owned(), Node { line: node.line, value }));
                }
            },
            ("env_file" | "volumes", Value::List(entries)) => {
                for entry in entries {
                    let text = match &mut entry.value {
                        Value::Text(text) => Some(text),
                        Value::Map(pairs) => {
                            pairs.iter_mut().find_map(|(name, node)| match &mut node.value {
                                Value::Text(text) if name == "path" || name == "source" => Some(text),
                                _ => None,
                            })
                        }
                        _ => None,
                    };
                    // A source that does not start with `.` is an absolute path or the name of a volume.
                    text.into_iter().filter(|text| key == "env_file" || text.starts_with('.')).for_each(join);
                }
            }
            _ => {}
        }
    }
}

/// Removes a key from a mapping and returns its value.
pub fn take(node: &mut Node, key: &str) -> Option<Node> {
    let Value::Map(pairs) = &mut node.value else { return None };
    let at = pairs.iter().position(|(name, _)| name == key)?;
    Some(pairs.remove(at).1)
}
