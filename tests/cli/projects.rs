//! Tests several projects on one host.

use std::process::Command;

use super::check;
use crate::support::bed::{Bed, is_alive};

fn with_two_projects() -> Bed {
    let bed = Bed::new();
    for id in ["shop", "wiki"] {
        bed.write(
            &format!("{id}.toml"),
            &format!("id = '{id}'\n[[child]]\nid = 'web'\ncommand = 'sleep 1000'\n"),
        );
    }
    bed
}

#[test]
fn a_command_that_would_affect_a_tree_that_it_does_not_name_is_refused() {
    let mut bed = with_two_projects();
    bed.run(&["shop.toml", "wiki.toml"]);
    bed.wait_until_up();
    let pids = ["shop/web", "wiki/web"].map(|path| bed.pid(path));

    let hints = ["also runs shop", "`woodward stop wiki`", "`woodward shutdown wiki shop`"];
    check(&bed, &["shutdown", "wiki"], 64, &hints);
    check(&bed, &["forget", "shop", "--state", "state"], 1, &["woodward shutdown shop wiki"]);

    bed.kill_keeper();
    let sweep = "`woodward sweep shop wiki --state state`";
    for name in ["shop.toml", "shop"] {
        check(&bed, &["sweep", name, "--state", "state"], 64, &["also ran wiki", sweep]);
    }
    assert!(pids.into_iter().all(is_alive));
    check(&bed, &["sweep", "wiki", "shop", "--state", "state"], 0, &["2 processes stopped"]);
    bed.wait("the daemon to exit", |bed| bed.leftovers().is_empty());

    let revisions =
        || std::fs::read_dir(bed.path().join("state/.revisions")).expect("a directory").count();
    for name in ["shop", "wiki"] {
        let hint = "`woodward forget shop wiki --state state`";
        check(&bed, &["forget", name, "--state", "state"], 64, &["shares its history", hint]);
    }
    assert_eq!(revisions(), 2);
    check(&bed, &["forget", "shop", "wiki", "--state", "state"], 0, &[]);
    assert_eq!(revisions(), 0);
}

#[test]
fn without_a_name_or_as_the_stop_command_of_a_unit_all_trees_are_stopped() {
    let mut bed = with_two_projects();
    bed.run(&["shop.toml", "wiki.toml"]);
    bed.wait_until_up();
    check(&bed, &["shutdown"], 0, &["shop, wiki: stopped"]);
    bed.wait_for_exit();

    bed.run(&["shop.toml", "wiki.toml"]);
    bed.wait_until_up();
    bed.kill_keeper();
    let mut sweep = bed.command();
    sweep.args(["sweep", "shop.toml", "--state", "state"]).env("SERVICE_RESULT", "success");
    let output = sweep.output().expect("the program starts");
    assert!(String::from_utf8_lossy(&output.stdout).contains("2 processes stopped"), "{output:?}");
}

#[test]
fn forget_names_the_tree_that_shares_the_history() {
    let mut bed = with_two_projects();
    bed.run(&["shop.toml", "wiki.toml"]);
    bed.wait_until_up();
    check(&bed, &["shutdown", "shop", "wiki"], 0, &[]);
    bed.wait_for_exit();
    bed.run(&["wiki.toml"]);
    bed.wait_until_up();
    let forget = ["forget", "shop", "--state", "state"];
    check(
        &bed,
        &forget,
        1,
        &["shares its history with wiki, which is running", "woodward shutdown wiki"],
    );
    check(&bed, &["shutdown", "wiki"], 0, &[]);
    bed.wait_for_exit();
    let forget = ["forget", "wiki", "--state", "state"];
    check(&bed, &forget, 0, &["some events of wiki remain in the history of shop"]);
    check(
        &bed,
        &forget,
        64,
        &["shares its history with shop", "woodward forget shop wiki --state state"],
    );
    let deleted = "deleted the history of shop\ndeleted the history of wiki";
    check(&bed, &["forget", "wiki", "shop", "--state", "state"], 0, &[deleted]);
}

#[test]
fn projects_run_side_by_side_and_none_starts_twice() {
    let mut bed = with_two_projects();
    let run = bed.path().join("run");
    bed.settings(&format!(
        "runtime_directory = {run:?}\nstate_directory = {:?}\n",
        bed.path().join("history")
    ));
    let woodward = |args: &[&str], code: i32| {
        let mut command: Command = bed.command();
        let out =
            command.env_remove("WOODWARD_SOCKET").args(args).output().expect("the program starts");
        assert_eq!(out.status.code(), Some(code), "{args:?}: {out:?}");
        String::from_utf8_lossy(&out.stderr).into_owned()
    };
    woodward(&["run", "-d", "shop.toml"], 0);
    assert!(woodward(&["run", "-d", "shop.toml"], 75).contains("woodward apply FILE"));
    std::fs::create_dir(bed.path().join("staging")).expect("a directory");
    bed.write("staging/shop.toml", &bed.read("shop.toml"));
    let text = woodward(&["run", "-d", "staging/shop.toml"], 75);
    let production = format!("shop runs from {}", bed.path().join("shop.toml").display());
    assert!(text.contains(&production) && !text.contains("apply"), "{text}");
    woodward(&["run", "-d", "wiki.toml"], 0);
    assert_eq!(woodward(&["shutdown", "wiki"], 0), "");
    woodward(&["is-up", "shop"], 0);
    let socket = run.join("shop.sock").display().to_string();
    woodward(&["apply", "wiki.toml", "--socket", &socket], 0);
    assert!(
        woodward(&["run", "-d", "wiki.toml"], 75)
            .contains("cannot run wiki: it is already running")
    );
    assert_eq!(woodward(&["shutdown", "wiki", "shop"], 0), "");
}

#[test]
fn is_up_does_not_take_a_tree_in_another_runtime_directory_for_dead() {
    let mut bed = with_two_projects();
    bed.settings(&format!("state_directory = {:?}\n", bed.path().join("history")));
    let woodward = |runtime: &str, args: &[&str]| {
        let mut command = bed.command();
        command
            .env_remove("WOODWARD_SOCKET")
            .env("WOODWARD_RUNTIME_DIRECTORY", bed.path().join(runtime));
        let out = command.args(args).output().expect("the program starts");
        assert!(out.status.success(), "{args:?}: {out:?}");
    };

    woodward("one", &["run", "-d", "shop.toml"]);
    woodward("two", &["run", "-d", "wiki.toml"]);
    woodward("one", &["is-up"]);
    woodward("one", &["shutdown", "shop"]);
    woodward("two", &["shutdown", "wiki"]);
}

#[test]
fn the_hints_lead_to_sweep_after_woodward_was_killed() {
    let mut bed = with_two_projects();
    bed.settings(&format!("trees = {:?}\n", bed.path().join("none")));
    bed.run(&["shop.toml"]);
    bed.wait_until_up();
    bed.kill_keeper();
    bed.wait("the hint", |bed| {
        let said = bed.client(&["status", "--state", "state"]).stderr;
        String::from_utf8_lossy(&said).contains("Services of shop are still running")
    });
    check(&bed, &["sweep"], 64, &["cannot sweep: no tree file given", "woodward sweep FILE"]);
    check(&bed, &["sweep", "shop.toml", "--state", "state"], 0, &["1 process stopped"]);
    bed.wait("the daemon to exit", |bed| bed.leftovers().is_empty());
    assert!(!check(&bed, &["status", "--state", "state"], 69, &[]).contains("sweep"));
}

#[test]
fn status_in_a_pipe_has_one_whole_line_for_each_service() {
    let long = "a-service-with-a-name-that-is-wider-than-its-column";
    let names: Vec<String> = (0..11).map(|n| format!("w{n}x")).chain([long.to_owned()]).collect();
    let children: Vec<String> = names
        .iter()
        .map(|id| format!("[[child]]\nid = '{id}'\ncommand = 'sleep 1000'\n"))
        .collect();
    let bed = Bed::up(&format!("id = 't'\n{}", children.concat()));
    let reason = "the disk is being replaced, and that will take until the evening";
    bed.client_ok(&["stop", long, "-m", reason]);
    let page = bed.client_ok(&["status"]);
    assert!(names.iter().all(|name| page.contains(name)), "{page}");
    assert!(page.lines().any(|line| line.contains(long) && line.contains(reason)), "{page}");
    bed.stop();
}
