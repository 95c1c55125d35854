//! Puts the host's name in front of the paths in a daemon's responses, and takes it off the paths
//! in requests.
//!
//! Hosts often run trees with the same id. As `dv01:acs` and `dv02:acs`, they are different trees
//! to a client.

use serde_json::Value;

/// The JSON fields that hold a full path or a list of full paths.
const PATH_FIELDS: [&str; 22] = [
    "root",
    "path",
    "paths",
    "tree",
    "trees",
    "nearest",
    "missing",
    "with",
    "goes_along",
    "stays_up",
    "stays_drained",
    "with_only",
    "affected",
    "still_running",
    "awaited",
    "cut",
    "down",
    "siblings",
    "restarts",
    "stops",
    "after",
    "waits_for",
];

/// Removes `prefix` from the paths in a request's URI.
pub(super) fn request(uri: &str, prefix: &str) -> String {
    let (route, query) = uri.split_once('?').unwrap_or((uri, ""));
    let without = |path: &str| path.strip_prefix(prefix).unwrap_or(path).to_owned();
    let route = ["/v1/status/", "/v1/show/"]
        .iter()
        .find_map(|start| Some(format!("{start}{}", without(route.strip_prefix(start)?))))
        .unwrap_or_else(|| route.to_owned());
    let parameter = |pair: &str| match pair.strip_prefix("path=") {
        Some(paths) => {
            format!("path={}", paths.split(',').map(without).collect::<Vec<_>>().join(","))
        }
        None => pair
            .strip_prefix("tree=")
            .map_or(pair.to_owned(), |tree| format!("tree={}", without(tree))),
    };
    format!("{route}?{}", query.split('&').map(parameter).collect::<Vec<_>>().join("&"))
}

/// Adds `prefix` to the paths in one line of a response.
pub(super) fn response(line: &[u8], prefix: &str) -> Vec<u8> {
    let Ok(mut value) = serde_json::from_slice::<Value>(line) else { return line.to_vec() };
    add_prefix(&mut value, "", prefix);
    format!("{value}\n").into_bytes()
}

fn add_prefix(value: &mut Value, field: &str, prefix: &str) {
    match value {
        Value::Object(fields) => {
            for (field, value) in fields.iter_mut() {
                add_prefix(value, field, prefix);
            }
        }
        Value::Array(items) => {
            for item in items.iter_mut() {
                add_prefix(item, field, prefix);
            }
        }
        // These two fields hold the id of a sibling in some messages.
        Value::String(id) if matches!(field, "after" | "waits_for") && !id.contains('/') => {}
        Value::String(path) if !path.is_empty() && PATH_FIELDS.contains(&field) => {
            path.insert_str(0, prefix)
        }
        _ => {}
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_paths_are_renamed() {
        assert_eq!(request("/v1/show/h:t/a", "h:"), "/v1/show/t/a?");
        assert_eq!(
            request("/v1/logs?path=h:t/a,h:t/b&text=h:t", "h:"),
            "/v1/logs?path=t/a,t/b&text=h:t"
        );
        let line = response(br#"[{"goes_along":["t/b"],"path":"t/a","text":"t/a"}]"#, "h:");
        assert_eq!(line, b"[{\"goes_along\":[\"h:t/b\"],\"path\":\"h:t/a\",\"text\":\"t/a\"}]\n");
    }
}
