//! Checks that `units generate --plain` renders, reports or refuses each key as its row says.

use std::collections::{BTreeSet, HashMap};
use std::fs;

use serde_json::Value;

use super::key_table::samples::{self, Change};
use super::key_table::{self, Plain};
use crate::support::bed::{Bed, repository};

/// Returns the report of an export, or its error.
fn export(bed: &Bed, tree: &str, flags: &[&str]) -> Result<Value, String> {
    bed.write("env", "A=1\n");
    bed.write("t.toml", tree);
    let output = bed.client(
        &[&["units", "generate", "--plain", "--json", "--systemd=257", "t.toml"], flags].concat(),
    );
    if !output.status.success() {
        return Err(String::from_utf8_lossy(&output.stderr).into_owned());
    }
    Ok(serde_json::from_slice(&output.stdout).expect("the report is JSON"))
}

/// Checks each key with a tree that lacks it and a tree that has it.
fn check(cases: Vec<(String, Option<Plain>, String, String)>) {
    let bed = Bed::new();
    let mut names = BTreeSet::new();
    let mut baselines = HashMap::new();
    let mut wrong = Vec::new();

    for (key, plain, before, after) in cases {
        let plain = plain.unwrap_or(Plain::Refused);
        let report = match export(&bed, &after, &[]) {
            Ok(report) => report,
            Err(error) if plain == Plain::Refused && error.contains("leave out --plain") => {
                continue;
            }
            Err(error) => panic!("{key}: {error}"),
        };

        let deviations = report["deviations"].as_array().expect("an array");
        let outer = format!("`{}", key.split('.').next().expect("a name"));
        let is_right = match plain {
            Plain::Refused => false,
            Plain::Rendered | Plain::RenderedIfSet => {
                *baselines
                    .entry(before)
                    .or_insert_with_key(|tree| export(&bed, tree, &[]).expect(&key))
                    != report
            }
            Plain::Differs(name) => {
                deviations.iter().any(|found| found["name"] == name && found["text"] != name)
            }
            Plain::Ignored => deviations.iter().any(|found| {
                found["name"] == "ignored-key" && found["text"].to_string().contains(&outer)
            }),
        };
        if !is_right {
            wrong.push(format!("{key} is not {plain:?}"));
        }

        let units = report["units"].to_string();
        assert!(
            !units.contains("=+") && !units.contains("=-+") && !units.contains(" units "),
            "{key}: {units}"
        );
        names.extend(
            deviations.iter().map(|found| found["name"].as_str().expect("a name").to_owned()),
        );
    }
    assert!(wrong.is_empty(), "{wrong:#?}");

    let page = fs::read_to_string(repository("docs/reference/unit-deviations.md"))
        .expect("the page is there");
    for name in &names {
        assert!(page.contains(&format!("`{name}`")), "the reference lacks {name}");
    }
    export(&bed, &samples::tree(""), &["--accept", &Vec::from_iter(names).join(",")])
        .expect("each name is accepted");
}

#[test]
fn every_key_of_a_service_is_rendered_reported_or_refused() {
    let case = |Change { key, before, after }| {
        let plain = key.key.plain.or(key.table.and_then(|table| table.plain));
        (key.to_string(), plain, samples::tree(&before), samples::tree(&after))
    };

    check(samples::changes().into_iter().map(case).collect());
}

#[test]
fn every_key_of_a_supervisor_is_rendered_reported_or_refused() {
    let tree = |root: &str, inner: &str| {
        format!(
            "id = 't'\n{root}\n[[child]]\nid = 's'\n{inner}\n[[child.child]]\neach.n = 2\nid = 'a${{n}}'\ncommand = 'true'"
        )
    };
    let mut cases = Vec::new();

    for key in [key_table::AT_ROOT[1], key_table::AT_INNER[1], key_table::SUPERVISOR].concat() {
        let (root, inner) = match (key.name, key.default) {
            // These keys are resolved when the tree is read.
            ("id" | "vars" | "include" | "defaults" | "child" | "template", _) => continue,
            ("exhausted", "exit") => {
                let single = "id = 't'\n[[child]]\nid = 'a'\ncommand = 'true'";
                cases.push((
                    key.name.to_owned(),
                    key.plain,
                    single.to_owned(),
                    format!("exhausted = 'reboot'\n{single}"),
                ));
                continue;
            }
            ("description", _) => ("description = 'words'", ""),
            ("before_apply", _) => ("before_apply = 'true'", ""),
            ("failover" | "before_move", _) => {
                ("failover.nodes = ['a', 'b']\nbefore_move = 'true'", "")
            }
            ("shutdown", _) => ("shutdown = '70s'", "shutdown = '30s'"),
            ("exhausted", _) => ("", "exhausted = 'park'"),
            ("retry_after", _) => ("", "exhausted = 'park'\nretry_after = '7s'"),
            ("backoff", _) => ("", "backoff.first = '7s'"),
            ("strategy", _) => ("", "strategy = 'one_for_all'"),
            ("intensity", _) => ("", "intensity = 7"),
            ("period", _) => ("", "period = '7h'"),
            ("semantics", _) => ("", "semantics = 'otp'"),
            ("order", _) => ("", "order = 'dependencies'"),
            ("initial_start", _) => ("", "initial_start = 'fail'"),
            ("auto_shutdown", _) => ("", "auto_shutdown = 'any_significant'"),
            ("environment", _) => ("", "environment.A = 'b'"),
            ("environment_file", _) => ("", "environment_file = 'env'"),
            (name, _) => panic!("`{name}` needs a sample here"),
        };
        cases.push((key.name.to_owned(), key.plain, tree("", ""), tree(root, inner)));
    }
    check(cases);
}
