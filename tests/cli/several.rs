//! `status`, `why` and `is-up` with several paths.

use serde_json::Value;

use super::check;
use crate::support::bed::Bed;

fn site() -> Bed {
    let child = |id| format!("[[child]]\nid = \"{id}\"\ncommand = \"sleep 1000\"\n");
    Bed::up(&format!("id = \"site\"\n{}", ["db", "web0", "web1"].map(child).concat()))
}

fn paths(json: &[u8]) -> Vec<String> {
    let all: Vec<Value> = serde_json::from_slice(json).expect("a JSON array");
    all.iter().map(|one| one["path"].as_str().expect("a path").to_owned()).collect()
}

#[test]
fn status_takes_several_paths_and_patterns() {
    let mut bed = site();
    let selected =
        |args: &[&str]| paths(bed.client_ok(&[&["status", "--json"], args].concat()).as_bytes());
    assert_eq!(selected(&["web1", "db"]), ["site/web1", "site/db"]);
    assert_eq!(selected(&["site/web*", "web0"]), ["site/web0", "site/web1"]);
    assert_eq!(selected(&["db", "site"]), ["site", "site/db", "site/web0", "site/web1"]);
    check(&bed, &["status", "web?"], 0, &["site/web0: up for", "site/web1: up for"]);
    check(&bed, &["status", "db", "cache*"], 64, &["cannot find cache*"]);
    bed.client_ok(&["shutdown"]);
    bed.wait_for_exit();
    let state = bed.path().join("state").display().to_string();
    let stored = bed.client(&["status", "--json", "--state", &state, "web*"]);
    assert!(!stored.status.success());
    assert_eq!(paths(&stored.stdout), ["site/web0", "site/web1"]);
}

#[test]
fn why_explains_every_path_even_if_one_is_unknown() {
    let bed = site();
    check(&bed, &["why", "db", "web1"], 0, &["site/db", "site/web1"]);
    let output = bed.client(&["why", "--json", "db", "cache", "web1"]);
    assert_eq!(output.status.code(), Some(64));
    assert_eq!(paths(&output.stdout), ["site/db", "site/web1"]);
    check(&bed, &["why", "--svg", "db", "web1"], 64, &["once for each path"]);
    bed.stop();
}

#[test]
fn is_up_requires_every_path_to_be_up() {
    let bed = site();
    bed.client_ok(&["stop", "web1"]);
    check(&bed, &["is-up", "db", "web0"], 0, &[]);
    check(&bed, &["is-up", "db", "web1"], 1, &["not everything is up: site/web1"]);
    check(&bed, &["is-up", "--json", "web1", "site/web1"], 1, &["[\"site/web1\"]"]);
    check(&bed, &["is-up", "db", "cache"], 64, &["cache"]);
    bed.stop();
}
