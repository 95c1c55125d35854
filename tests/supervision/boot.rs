//! Starting the `trees` directory, and changes that would break that start.

use std::fs;

use super::deploy::apply;
use crate::support::bed::{Bed, kill, write_program};
use crate::support::daemon::kill_the_daemon;

const SHOP: &str = r#"
id = "shop"
vars.release = "v1"
defaults.working_directory = "${dir}"
[[child]]
id = "db"
command = "sleep 1000"
[[child]]
id = "web"
command = ["sh", "-c", "echo ${release} > served; echo ready; exec sleep 1000"]
ready.log = "ready"
"#;
const WIKI: &str = "id = 'wiki'\n[[child]]\nid = 'pages'\ncommand = 'sleep 1000'\n";

/// Returns a host with the shop in `project`. Its file in `trees` is `head`, followed by an
/// `include`.
fn host(head: &str) -> Bed {
    let mut bed = Bed::new();
    let root = bed.path().display().to_string();
    for directory in ["project", "trees"] {
        fs::create_dir(bed.path().join(directory)).expect("a directory");
    }

    write_program(&bed.path().join("alert"), &format!("#!/bin/sh\ncat >> {root}/alerts\n"));
    bed.settings(&format!("trees = '{root}/trees'\nalert_command = '{root}/alert'\n"));
    bed.write("project/shop.toml", SHOP);
    bed.write("trees/shop.toml", &format!("{head}include = '{root}/project/shop.toml'\n"));
    bed
}

fn boot(bed: &mut Bed) {
    bed.run::<&str>(&[]);
    bed.wait("the shop", |bed| bed.client(&["is-up", "shop"]).status.success());
}

fn shut_down(bed: &mut Bed) {
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    fs::remove_file(bed.path().join("project/served")).expect("the shop has served");
}

/// Returns all that a command prints, with each run of spaces and line breaks as one space.
fn words(bed: &Bed, args: &[&str]) -> String {
    let output = bed.client(args);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn a_project_behind_a_pointer_file_is_deployed_in_its_own_directory() {
    let mut bed = host("\u{feff}# The shop\r\n");
    bed.write("project/shop.toml", &format!("{SHOP}environment_file = '${{release}}.env'\n"));
    let [first, _] = ["v1", "v2"].map(|release| bed.write(&format!("project/{release}.env"), ""));
    bed.client_ok(&["check"]);
    boot(&mut bed);

    let db = bed.pid("shop/db");
    let text = apply(&bed, &["project/shop.toml", "--var", "release=v2", "--save"], 0);
    assert!(!text.contains("next start"), "{text}");
    assert!(apply(&bed, &["trees/shop.toml"], 0).contains("no service has changed"));
    assert_eq!(bed.pid("shop/db"), db);

    // The file is now valid only with the saved variable.
    fs::remove_file(first).expect("the old release is there");
    shut_down(&mut bed);
    boot(&mut bed);
    assert_eq!(bed.read("project/served"), "v2\n");
    bed.stop();
}

#[test]
fn an_included_project_boots_and_is_deployed_once_the_hint_is_followed() {
    let mut bed = host("id = 'shop'\n[[child]]\nid = 'stack'\n");
    boot(&mut bed);
    let db = bed.pid("shop/stack/db");
    let deploy = ["project/shop.toml", "--var", "release=v2", "--save"];
    let text = apply(&bed, &deploy, 78);
    assert_eq!(bed.pid("shop/stack/db"), db);

    let line = text
        .split_once("with the line ")
        .and_then(|(_, rest)| rest.split_once(','))
        .expect(&text)
        .0;
    bed.write("trees/shop.toml", line);
    apply(&bed, &deploy, 0);
    shut_down(&mut bed);
    boot(&mut bed);
    assert_eq!(bed.read("project/served"), "v2\n");
    bed.stop();
}

#[test]
fn a_change_that_would_break_the_next_start_is_refused() {
    let mut bed = host("");
    boot(&mut bed);
    let refuse =
        |args: &[&str]| assert!(apply(&bed, args, 78).contains("next start of shop would fail"));

    bed.write("project/next.toml", &format!("vars.colour = 'red'{SHOP}"));
    refuse(&["project/next.toml", "--var", "colour=blue", "--save"]);
    refuse(&["project/next.toml", "--var", "colour=blue", "--save", "--no-wait"]);

    bed.write("project/shop.toml", &format!("{SHOP}environment_file = '${{release}}.env'\n"));
    bed.write("project/v2.env", "");
    assert!(words(&bed, &["status"]).contains("the next start will fail"));
    refuse(&["--var", "release=v2"]);
    apply(&bed, &["--var", "release=v2", "--save"], 0);
    assert!(bed.client_ok(&["rollback"]).contains("release was not restored"));
    refuse(&["--unset", "release"]);

    shut_down(&mut bed);
    boot(&mut bed);
    bed.stop();
}

#[test]
fn damaged_saved_stops_are_not_blamed_on_the_tree_file() {
    let mut bed = host("");
    bed.write("trees/wiki.toml", WIKI);
    fs::create_dir_all(bed.path().join("state")).expect("a directory");
    bed.write("state/wiki.saved.json", "{ torn");
    boot(&mut bed);

    bed.wait("the problem", |bed| words(bed, &["status"]).contains("wiki could not be loaded"));
    let text = words(&bed, &["status"]).replace("tree file of shop:", "");
    assert!(text.contains("wiki.saved.json") && !text.contains("tree file"), "{text}");
    bed.stop();
}

#[test]
fn an_invalid_tree_does_not_keep_the_others_from_starting() {
    let mut bed = host("");
    let leftovers =
        [bed.write("trees/a.toml", "include = 'gone'"), bed.write("trees/shop-old.toml", SHOP)];
    bed.write("trees/wiki.toml", &WIKI.replace("command", "comand"));
    boot(&mut bed);
    let db = bed.pid("shop/db");
    bed.wait("the alert", |bed| bed.read("alerts").contains("comand"));
    kill_the_daemon(&bed);

    bed.wait("the view", |bed| bed.status().iter().any(|row| row["path"] == "wiki"));
    for tree in ["a", "shop-old", "wiki"] {
        assert_eq!(bed.row(tree)["condition"], "failed");
    }
    for command in ["status", "why", "incidents", "stop", "hold"] {
        let text = words(&bed, &[command, "wiki"]);
        assert!(text.contains("comand"), "{text}");
    }
    let text = words(&bed, &["is-up", "--state", "state"]);
    assert_eq!(text.matches("comand").count(), 1, "{text}");
    assert!(!bed.client(&["is-up"]).status.success());

    bed.write(
        "project/shop.toml",
        &format!("{SHOP}\n[[child]]\nid = 'new'\ncommand = 'sleep 1000'\n"),
    );
    assert!(apply(&bed, &["--dry-run"], 0).contains("wiki still cannot start"));
    assert!(apply(&bed, &[], 78).contains("wiki still cannot start"));
    assert_eq!(bed.state("shop/new"), "up");
    apply(&bed, &["--no-wait"], 78);
    apply(&bed, &["project/shop.toml"], 0);

    for file in leftovers.iter() {
        fs::remove_file(file).expect("the file is there");
    }
    bed.write("trees/wiki.toml", WIKI);
    apply(&bed, &[], 0);
    bed.wait_until_up();
    assert_eq!((bed.state("wiki/pages").as_str(), bed.pid("shop/db")), ("up", db));
    bed.wait("the removed trees to be gone", |bed| {
        bed.client(&["is-up", "--state", "state"]).status.success()
    });
    bed.stop();
}

#[test]
fn a_new_keeper_takes_over_wherever_an_added_tree_sorts() {
    let mut bed = host("");
    boot(&mut bed);
    let db = bed.pid("shop/db");

    for tree in ["wiki", "blog"] {
        let file = format!("trees/{tree}.toml");
        bed.write(&file, &WIKI.replace("wiki", tree));
        apply(&bed, &[&file], 0);

        bed.kill_keeper();
        boot(&mut bed);
        assert_eq!(bed.pid("shop/db"), db, "after adding {tree}");
    }
    bed.stop();
}

#[test]
fn a_boot_without_a_valid_tree_sends_an_alert_and_can_be_explained() {
    let mut bed = host("");
    boot(&mut bed);
    shut_down(&mut bed);
    bed.write("project/shop.toml", &SHOP.replace("ready.log", "raedy.log"));

    bed.run::<&str>(&[]);
    assert_eq!(bed.wait_for_exit().code(), Some(78), "{}", bed.output());
    assert!(bed.read("alerts").contains("raedy"), "{}", bed.output());
    for command in ["status", "why", "incidents"] {
        let text = words(&bed, &[command, "--state", "state"]);
        assert!(text.contains("raedy"), "{text}");
    }
}
