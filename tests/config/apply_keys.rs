//! Walks the table of keys and checks that `apply` notices a change of each one, with the
//! documented effect.
//!
//! The keys of a service bring their own samples. A new key of a supervisor fails this test until
//! it has a row in [`CHANGES`]. The keys of `[failover]` are walked by the cluster's tests.

use std::collections::BTreeSet;

use serde_json::Value;

use super::key_table::{Apply, samples};
use crate::support::bed::Bed;

/// One change per line: the place, the key, what `apply` reports, the text before and the text
/// after.
///
/// The report is the most disruptive effect (`restart`, `next_start`, `now`), `children` if
/// children start or stop, or `refused`. A `;` stands for a line break.
const CHANGES: &str = r#"
root | id | refused | id = "t" | id = "renamed"
root | description | now | | description = "x"
root | strategy | now | | strategy = "one_for_all"
root | intensity | now | | intensity = 9
root | period | now | | period = "9s"
root | semantics | now | | semantics = "otp"
root | order | now | | order = "dependencies"
root | initial_start | now | | initial_start = "fail"
root | auto_shutdown | now | | auto_shutdown = "any_significant"
root | exhausted | now | | exhausted = "park"
root | retry_after | now | exhausted = "park" | exhausted = "park"; retry_after = "9s"
root | shutdown | now | | shutdown = "9s"
root | environment | restart | | environment.A = "1"
root | environment_file | restart | | environment_file = "env"
root | defaults | restart | | defaults.nice = 9
root | vars | restart | vars.a = "1"; environment.A = "${a}" | vars.a = "2"; environment.A = "${a}"
root | before_apply | now | | before_apply = "true"
root | failover | refused | | failover = { nodes = ["a", "b"], gate = false }
supervisor | id | children | id = "s" | id = "other"
supervisor | description | now | | description = "x"
supervisor | strategy | now | | strategy = "one_for_all"
supervisor | intensity | now | | intensity = 9
supervisor | period | now | | period = "9s"
supervisor | semantics | now | | semantics = "otp"
supervisor | order | now | | order = "dependencies"
supervisor | initial_start | now | | initial_start = "fail"
supervisor | auto_shutdown | now | | auto_shutdown = "any_significant"
supervisor | exhausted | now | | exhausted = "park"
supervisor | retry_after | now | exhausted = "park" | exhausted = "park"; retry_after = "9s"
supervisor | shutdown | now | | shutdown = "9s"
supervisor | environment | restart | | environment.A = "1"
supervisor | environment_file | restart | | environment_file = "env"
supervisor | defaults | restart | | defaults.nice = 9
supervisor | child | children | child = [{ id = "a", command = "sleep 1000" }] | child = [{ id = "b", command = "sleep 1000" }]
supervisor | include | children | | include = "included.toml"
supervisor | vars | restart | include = "included.toml" | include = "included.toml"; vars.n = "2"
supervisor | restart | now | | restart = "transient"
supervisor | significant | now | restart = "transient" | restart = "transient"; significant = true
supervisor | after | now | | after = ["first"]
supervisor | optional_after | now | | optional_after = ["first"]
supervisor | restart_with | now | after = ["first"] | after = ["first"]; restart_with = ["first"]
supervisor | autostart | now | | autostart = false
supervisor | enabled | children | | enabled = false
supervisor | only | children | | only.host = "elsewhere"
supervisor | each | children | id = "s${n}"; each.n = 1 | id = "s${n}"; each.n = 2
supervisor | backoff.immediate | now | backoff = {} | backoff.immediate = 9
supervisor | backoff.first | now | backoff = {} | backoff.first = "9s"
supervisor | backoff.factor | now | backoff = {} | backoff.factor = 9
supervisor | backoff.max | now | backoff = {} | backoff.max = "9s"
supervisor | backoff.jitter | now | backoff = {} | backoff.jitter = "9%"
supervisor | backoff.reset_after | now | backoff = {} | backoff.reset_after = "9s"
supervisor | template | children | | strategy = "simple_one_for_one"; template = { id = "x", command = "sleep 1" }
"#;

/// Keys of the root that the rows of a supervisor cover, or that belong to `[failover]`.
const COVERED_ELSEWHERE: [&str; 3] = ["child", "template", "before_move"];

/// Returns the keys of a table in the schema, with the keys of its own tables as `table.key`.
fn keys(table: &Value) -> BTreeSet<String> {
    fn inner(value: &Value) -> Option<&serde_json::Map<String, Value>> {
        let alternatives = || value["anyOf"].as_array()?.iter().find_map(inner);
        value["properties"]
            .as_object()
            .or_else(|| value["items"]["properties"].as_object())
            .or_else(alternatives)
    }
    let mut found = BTreeSet::new();
    for (name, value) in inner(table).expect("a table") {
        // `{ split = "..." }` is only another way to write a command.
        match inner(value).filter(|inner| name != "failover" && !inner.contains_key("split")) {
            Some(inner) => found.extend(inner.keys().map(|key| format!("{name}.{key}"))),
            None => found.extend([name.clone()]),
        }
    }
    found
}

/// Returns a tree with `text` at `place`.
fn tree(place: &str, text: &str) -> String {
    let text = text.replace("; ", "\n") + "\n";
    let has = |keys: &[&str]| {
        text.lines().any(|line| keys.iter().any(|key| line.starts_with(&format!("{key} ="))))
    };
    let unless =
        |keys: &[&str], line: &str| if has(keys) { String::new() } else { format!("{line}\n") };
    let first = "[[child]]\nid = \"first\"\ncommand = \"sleep 1000\"\n";
    if place == "root" {
        return unless(&["id"], "id = \"t\"") + &text + first;
    }
    let runs = unless(
        &["child", "include", "template"],
        "child = [{ id = \"a\", command = \"sleep 1000\" }]",
    );
    let id = unless(&["id"], "id = \"x\"");
    format!(
        "id = \"t\"\norder = \"dependencies\"\nauto_shutdown = \"any_significant\"\n{first}[[child]]\n{id}{runs}{text}"
    )
}

/// Returns what a dry run reports.
fn dry_run_effect(bed: &Bed) -> String {
    let out = bed.client(&["apply", "--dry-run", "--json"]);
    if !out.status.success() {
        return format!("refused {}", String::from_utf8_lossy(&out.stderr));
    }
    let forecast: Value = serde_json::from_slice(&out.stdout).expect("a forecast");
    let paths = forecast["paths"].as_array().expect("paths");
    let effects = paths
        .iter()
        .flat_map(|path| path["changed"].as_array().expect("keys"))
        .map(|key| &key["effect"]);
    let effects: Vec<&Value> = effects.collect();
    let has = |effect: &&str| effects.iter().any(|found| found == effect);
    match ["restart", "next_start", "now"].into_iter().find(has) {
        _ if paths.iter().any(|path| path["what"] == "start" || path["what"] == "stop") => {
            "children"
        }
        Some(effect) => effect,
        // A key that only `apply` itself reads is shown with its values.
        None if paths.iter().any(|path| path.get("values").is_some())
            && bed.read("tree.toml").contains("apply_first") =>
        {
            "now"
        }
        None => "nothing",
    }
    .to_owned()
}

#[test]
fn apply_reports_a_change_of_every_key() {
    let schema: Value = serde_json::from_str(&woodward::internal::tree::schema::schema())
        .expect("the schema is JSON");
    let rows: Vec<Vec<&str>> =
        CHANGES.trim().lines().map(|line| line.split('|').map(str::trim).collect()).collect();
    let mut changes = Vec::new();
    let definitions = &schema["definitions"];
    for (place, table) in [("root", &schema), ("supervisor", &definitions["supervisor"])] {
        for key in keys(table)
            .into_iter()
            .filter(|key| place != "root" || !COVERED_ELSEWHERE.contains(&key.as_str()))
        {
            let row = rows.iter().find(|row| row[0] == place && row[1] == key);
            let row = row.unwrap_or_else(|| {
                panic!("add a row for the {place} key {key}, and handle it in plan/diff.rs")
            });
            changes.push((tree(place, row[3]), tree(place, row[4]), row[2], key));
        }
    }
    for samples::Change { key, before, after } in samples::changes() {
        let expected = match key.meaning.apply {
            Apply::Restart => "restart",
            Apply::NextStart => "next_start",
            Apply::Now => "now",
            Apply::Limit => "limit",
            Apply::Children => "children",
        };
        // The images, addresses and remote services of the samples do not exist, so nothing may
        // start or probe them.
        let is_unreal =
            ["container", "127.0.0.1", "external"].iter().any(|text| before.contains(text));
        let stopped = if is_unreal { "autostart = false\n" } else { "" };
        let [before, after] =
            [before, after].map(|lines| samples::tree(&(with_required_keys(lines) + stopped)));
        changes.push((before, after, expected, key.to_string()));
    }
    changes.sort();

    let bed = Bed::up(&tree("root", ""));
    bed.write("env", "A=1\n");
    bed.write(
        "included.toml",
        "id = \"i\"\nvars.n = \"1\"\n[[child]]\nid = \"b\"\ncommand = \"sleep 100${n}\"\n",
    );
    let mut wrong = Vec::new();
    for group in changes.chunk_by(|one, other| one.0 == other.0) {
        // An apply would refuse to stop the running service for an image that does not exist.
        if group[0].0.contains("container") {
            bed.write("tree.toml", &tree("root", ""));
            bed.client_ok(&["apply", "--now"]);
        }

        bed.write("tree.toml", &group[0].0);
        // A sample of a busy probe may give no answer, which counts as busy.
        bed.client_ok(&["apply", "--no-wait", "--now"]);
        bed.wait("the apply to finish", |bed| dry_run_effect(bed) == "nothing");
        for (_, after, expected, key) in group {
            bed.write("tree.toml", after);
            let reported = dry_run_effect(&bed);
            // A limit takes effect at once where a cgroup enforces it, and by a restart elsewhere.
            let is_limit = *expected == "limit" && ["now", "restart"].contains(&reported.as_str());
            if !reported.starts_with(expected) && !is_limit {
                wrong.push(format!("{key}: expected {expected}, got {reported}"));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    bed.stop();
}

/// Gives a container its network and a Unix socket its mode, unless the sample has chosen them.
fn with_required_keys(mut lines: String) -> String {
    if !lines.contains("network =") && !lines.contains("ports =") {
        lines = lines.replace("container = { ", "container = { network = 'host', ");
    }
    if lines.contains("listen = ") && !lines.contains("mode =") {
        lines = lines.replace("unix = ", "mode = '0666', unix = ");
    }
    lines
}
