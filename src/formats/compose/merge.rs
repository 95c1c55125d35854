//! Merges an override file into a Compose file, or a service into the service that it extends.
//! Mappings are merged key by key, lists are concatenated, and all other values are replaced. A key
//! that Compose accepts in two forms is first converted to one of them.

use std::collections::BTreeMap;
use std::path::Path;

use woodward_model::util::sort::CollectMap;

use super::yaml::{Node, Tag, Value};

/// The top-level keys that map the user's names to definitions.
pub(crate) const SECTIONS: [&str; 5] = ["services", "networks", "volumes", "secrets", "configs"];
/// The keys whose lists are another way to write a mapping.
const ASSIGNMENTS: &[&str] =
    &["environment", "labels", "annotations", "sysctls", "networks", "depends_on"];
/// The keys for which a single string means a list of one item.
const LISTS: &[&str] = &["env_file", "label_file", "dns", "dns_opt", "dns_search", "tmpfs"];

/// Converts each key of a file that has two forms to the one that the import reads.
pub(crate) fn normalize(document: &mut Node) {
    let sections =
        document.pairs_mut().iter_mut().filter(|(name, _)| SECTIONS.contains(&name.as_str()));
    let definitions = sections.flat_map(|(_, section)| section.pairs_mut());
    for (key, node) in definitions.flat_map(|(_, definition)| definition.pairs_mut()) {
        let place = node.place;
        let text = |text: &str| Node::new(place, Value::Text(text.to_owned()));
        if ASSIGNMENTS.contains(&key.as_str()) {
            convert_to_map(node);
        }

        match (key.as_str(), &node.value) {
            ("depends_on", _) => {
                for (_, short) in
                    node.pairs_mut().iter_mut().filter(|(_, node)| node.value == Value::Null)
                {
                    short.value =
                        Value::Map(vec![("condition".to_owned(), text("service_started"))]);
                }
            }
            ("build", Value::Text(context)) => {
                node.value = Value::Map(vec![("context".to_owned(), text(context))]);
            }
            ("build", _) => {
                if let Some(args) = node.get_mut("args") {
                    convert_to_map(args);
                }
            }
            ("extra_hosts", Value::Map(pairs)) => {
                let entries = pairs.iter().flat_map(|(host, addresses)| {
                    let entry = move |address: &Node| match address.peek_text() {
                        Some(address) => text(&format!("{host}={address}")),
                        None => address.clone(),
                    };
                    match &addresses.value {
                        Value::List(list) => list.iter().map(entry).collect(),
                        _ => vec![entry(addresses)],
                    }
                });
                node.value = Value::List(entries.collect());
            }
            (key, Value::Text(one)) if LISTS.contains(&key) => {
                node.value = Value::List(vec![text(one)])
            }
            _ => {}
        }
    }
}

/// Converts a list of `NAME=value` into a mapping. A list with other items stays as it is, and is
/// reported later.
fn convert_to_map(node: &mut Node) {
    let Value::List(items) = &node.value else { return };
    let pairs = items.iter().map(|item| {
        let text = item.peek_text()?;
        let (name, value) =
            text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
        let value = value.map_or(Value::Null, |value| Value::Text(value.to_owned()));
        Some((name.to_owned(), Node::new(item.place, value)))
    });
    if let Some(pairs) = pairs.collect::<Option<Vec<_>>>() {
        node.value = Value::Map(keep_last(pairs, |(name, _)| Some(name.clone())));
    }
}

/// Replaces each item by the last one with the same identity.
fn keep_last<T>(items: Vec<T>, identity: impl Fn(&T) -> Option<String>) -> Vec<T> {
    let mut kept = Vec::new();
    let mut positions = BTreeMap::new();
    for item in items {
        match identity(&item).map(|identity| *positions.entry(identity).or_insert(kept.len())) {
            Some(at) if at < kept.len() => kept[at] = item,
            _ => kept.push(item),
        }
    }
    kept
}

/// Merges `overlay` into `base`, which is the value at `path`. The values of `overlay` take
/// precedence.
pub(crate) fn overlay_onto(base: &mut Node, overlay: Node, path: &[&str]) {
    let in_service = if let ["services", _, rest @ ..] = path { rest } else { &[] };
    let is_replaced = matches!(
        in_service,
        ["command" | "entrypoint"]
            | ["healthcheck", "test"]
            | ["environment" | "labels" | "ulimits", _]
    );
    if is_replaced || overlay.tag != Tag::Merge || base.tag == Tag::Reset {
        *base = overlay;
        return;
    }

    match (&mut base.value, overlay.value) {
        (Value::Map(base), Value::Map(more)) => {
            let positions: BTreeMap<String, usize> =
                base.iter().enumerate().map(|(at, (key, _))| (key.clone(), at)).collect_map();
            for (key, value) in more {
                match positions.get(&key) {
                    Some(&at) => {
                        overlay_onto(&mut base[at].1, value, &[path, &[key.as_str()]].concat())
                    }
                    None => base.push((key, value)),
                }
            }
        }
        (Value::List(base), Value::List(more)) => {
            base.extend(more);
            if let ["networks", _, "ipam", "config"] = path {
                *base = keep_last(std::mem::take(base), |pool| {
                    Some(pool.peek("subnet")?.peek_text()?.into())
                });
            }
        }
        // A null value leaves the base unchanged.
        (_, Value::Null) => {}
        (_, value) => *base = Node::new(overlay.place, value),
    }
}

/// Removes the values that `!reset` has marked, and the list items that later ones replace.
pub(crate) fn finish(document: &mut Node) {
    remove_resets(document);
    let services = document.get_mut("services").map(Node::pairs_mut).unwrap_or_default();
    for (key, node) in services.iter_mut().flat_map(|(_, service)| service.pairs_mut()) {
        if let Value::List(items) = &mut node.value
            && key != "command"
            && key != "entrypoint"
        {
            *items = keep_last(std::mem::take(items), |item| identity(key, item));
        }
    }
}

fn remove_resets(node: &mut Node) {
    match &mut node.value {
        Value::Map(pairs) => pairs.retain(|(_, node)| node.tag != Tag::Reset),
        Value::List(items) => items.retain(|node| node.tag != Tag::Reset),
        Value::Null | Value::Text(_) => {}
    }
    for (_, node) in node.pairs_mut().iter_mut() {
        remove_resets(node);
    }
    for item in node.items_mut() {
        remove_resets(item);
    }
}

/// Returns the text that identifies an item in the list of a service's `key`. For a mount, this is
/// the path in the container.
fn identity(key: &str, item: &Node) -> Option<String> {
    let field = |name: &str| item.peek(name).and_then(Node::peek_text);
    let text = match (key, item.peek_text()) {
        ("volumes" | "devices", Some(text)) => {
            let has_source = text.contains(":/");
            text.split(':').nth(if has_source { 1 } else { 0 })
        }
        ("volumes" | "devices", None) => field("target"),
        ("secrets", text) => text
            .or(field("target"))
            .or(field("source"))
            .map(|name| name.trim_start_matches("/run/secrets/")),
        ("configs", text) => {
            text.or(field("target")).or(field("source")).map(|name| name.trim_start_matches('/'))
        }
        ("env_file", None) => field("path"),
        (_, text) => text,
    };
    text.map(|text| text.trim_end_matches('/').to_owned())
}

/// Resolves the relative paths of an included file against `directory`.
pub(crate) fn rebase_document(directory: &Path, document: &mut Node) {
    for (section, definitions) in document.pairs_mut() {
        for (_, definition) in definitions.pairs_mut() {
            match section.as_str() {
                "services" => rebase_service(directory, definition),
                "secrets" | "configs" => rebase(directory, definition.get_mut("file")),
                "volumes" if is_bound_volume(definition) => {
                    rebase(
                        directory,
                        definition.get_mut("driver_opts").and_then(|all| all.get_mut("device")),
                    );
                }
                _ => {}
            }
        }
    }
}

/// Returns whether a named volume is a directory of the host, whose path Compose resolves like that
/// of a bind mount.
pub(crate) fn is_bound_volume(volume: &Node) -> bool {
    volume.peek("driver_opts").and_then(|options| options.peek("o")?.peek_text()) == Some("bind")
}

/// Resolves the relative paths of a service against `directory`, which contains the file that
/// defines the service.
pub(crate) fn rebase_service(directory: &Path, service: &mut Node) {
    for (key, node) in service.pairs_mut() {
        if let ("build", Value::Map(build)) = (key.as_str(), &mut node.value) {
            if build.iter().all(|(name, _)| name != "context") {
                build.push((
                    "context".to_owned(),
                    Node::new(node.place, Value::Text(".".to_owned())),
                ));
            }
            rebase(
                directory,
                node.get_mut("context").filter(|path| !path.peek_text().is_some_and(is_url)),
            );
        }
        for item in node.items_mut() {
            let is_bind = item.peek("type").and_then(Node::peek_text) == Some("bind");
            let is_relative = item.peek_text().map(|text| text.starts_with('.'));
            match (key.as_str(), is_relative) {
                ("env_file" | "label_file", Some(_)) | ("volumes", Some(true)) => {
                    rebase(directory, Some(item))
                }
                ("env_file", None) => rebase(directory, item.get_mut("path")),
                ("volumes", None) if is_bind => rebase(directory, item.get_mut("source")),
                _ => {}
            }
        }
    }
}

/// Returns whether a build context is a remote repository.
pub(crate) fn is_url(context: &str) -> bool {
    context.contains("://") || context.starts_with("git@")
}

fn rebase(directory: &Path, path: Option<&mut Node>) {
    if let Some(Value::Text(text)) = path.map(|path| &mut path.value)
        && !text.starts_with('~')
    {
        *text = directory.join(&*text).display().to_string();
    }
}
