//! Deploys that fail, rollbacks, one-shots that run first, and adding and removing trees.

use std::os::unix::fs::symlink;

use crate::support::bed::{Bed, is_alive, write_program};
use crate::support::daemon::kill_the_daemon;

/// Runs `woodward apply`, checks its exit code, and returns everything it printed.
#[track_caller]
pub(super) fn apply(bed: &Bed, args: &[&str], code: i32) -> String {
    let out = bed.client(&[&["apply"], args].concat());
    let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    assert_eq!(out.status.code(), Some(code), "{text}");
    text
}

/// A tree that gives up at its first restart. `web` runs `${run}` in a shell and is ready when it
/// prints "serving".
const SITE: &str = r#"
    id = "t"
    intensity = 0
    vars.run = "echo serving; exec sleep 1000"
    [[child]]
    id = "db"
    command = "sleep 1000"
    [[child]]
    id = "web"
    command = ["sh", "-c", "${run}"]
    ready = { log = "serving", within = "1h" }
"#;

#[test]
fn a_failed_start_is_parked_and_undo_restores_the_last_release_that_worked() {
    let bed = Bed::up(SITE);
    let db = bed.pid("t/db");
    let text = apply(&bed, &["--var", "run=echo no such $(echo table); exit 3"], 1);
    for expected in
        ["| no such table", "t/web is parked (exit 3", "replaced and run woodward rollback t"]
    {
        assert!(text.contains(expected), "{text}");
    }
    assert!(!text.contains("t is up") && !text.contains("is running, but"), "{text}");
    kill_the_daemon(&bed);
    assert_eq!(bed.state("t/web"), "parked");
    apply(&bed, &["--var", "run=exit 4"], 1);
    assert!(apply(&bed, &["--undo"], 0).contains(" of t is up\n"));
    assert_eq!((bed.state("t/web").as_str(), bed.pid("t/db")), ("up", db));
    bed.stop();
}

#[test]
fn applying_the_same_file_again_retries_a_failed_start() {
    let bed = Bed::up(SITE);
    apply(&bed, &["--var", "run=test -e fixed && echo serving && exec sleep 1000"], 1);
    bed.write("fixed", "");
    apply(&bed, &[], 0);
    assert_eq!(bed.state("t/web"), "up");
    bed.stop();
}

#[test]
fn a_start_stays_on_trial_when_the_daemon_is_replaced() {
    let bed = Bed::up(SITE);
    apply(
        &bed,
        &["--no-wait", "--var", "run=touch began; until test -e fail; do sleep 0.05; done; exit 1"],
        0,
    );
    bed.wait("the new release to start", |bed| bed.path().join("began").exists());
    kill_the_daemon(&bed);
    bed.write("fail", "");
    bed.wait("web to be parked", |bed| bed.state("t/web") == "parked");
    assert_eq!(bed.state("t/db"), "up");
    bed.stop();
}

#[test]
fn a_limit_with_min_uptime_does_not_hide_a_failed_release() {
    let bed = Bed::up(
        r#"
        id = "t"
        semantics = "otp"
        vars.run = "echo serving; exec sleep 1000"
        [[child]]
        id = "web"
        command = ["sh", "-c", "${run}"]
        ready.log = "serving"
        limit = { intensity = 3, period = "1m", exhausted = "park", min_uptime = "1s" }
        "#,
    );
    let bad = "run=echo began >>starts; until test -e fail; do sleep 0.05; done; exit 1";
    apply(&bed, &["--no-wait", "--var", bad], 0);
    bed.wait("the new release to start", |bed| bed.path().join("starts").exists());
    kill_the_daemon(&bed);
    bed.write("fail", "");
    bed.wait("the revision to fail", |bed| {
        bed.client_ok(&["revisions", "t", "--json"]).contains("\"failed\"")
    });
    apply(&bed, &[], 1);
    assert_eq!(bed.read("starts"), "began\nbegan\n");
    bed.stop();
}

#[test]
fn an_immediate_exit_fails_the_apply_even_without_a_probe() {
    let bed = Bed::up(
        "id = \"t\"\nintensity = 0\nvars.p = \"sleep\"\n[[child]]\nid = \"a\"\ncommand = \"${p} 1000\"\n",
    );
    let text = apply(&bed, &["--rollback", "--var", "p=false"], 1);
    assert!(text.contains("t/a failed (exit 1") && text.contains("; rolled back"), "{text}");
    assert_eq!(bed.state("t/a"), "up");
    bed.stop();
}

#[test]
fn apply_rolls_back_on_timeout() {
    let bed = Bed::up(SITE);
    let text = apply(&bed, &["--rollback", "--timeout", "4s", "--var", "run=exec sleep 1000"], 75);
    assert!(text.contains("timed out after 4s") && text.contains("; rolled back"), "{text}");
    assert_eq!(bed.state("t/web"), "up");
    bed.stop();
}

#[test]
fn undo_leaves_alone_the_instances_that_a_failed_apply_did_not_reach() {
    let bed = Bed::up(
        "id = \"t\"\nvars.p = \"sleep\"\n[[child]]\nid = \"p\"\nstrategy = \"simple_one_for_one\"\n\
         template = { id = \"x\", command = \"${p} 100${arg.n}\", ready.exec = \"test ${p} = sleep\" }\n",
    );
    for arg in ["n=1", "n=2"] {
        bed.client_ok(&["start", "t/p", "--arg", arg]);
    }
    let second = bed.pid("t/p/x#2");
    assert!(apply(&bed, &["--var", "p=false"], 1).contains("t/p/x#1 is parked"));
    apply(&bed, &["--undo"], 0);
    assert_eq!((bed.state("t/p/x#1").as_str(), bed.pid("t/p/x#2")), ("up", second));
    bed.stop();
}

/// Returns a tree with a migration and a pool that starts after it. `more` is added to the
/// migration's keys.
fn with_migration(more: &str) -> String {
    format!(
        r#"
        id = "t"
        order = "dependencies"
        vars.release = "v1"
        [[child]]
        id = "migrate"
        kind = "oneshot"
        command = ["sh", "-c", "echo $R >> migrated; echo migrating to $R; test $R != slow || sleep 1000; test $R != bad"]
        environment.R = "${{release}}"
        {more}
        [[child]]
        id = "worker${{n}}"
        each.n = 2
        after = ["migrate"]
        command = "sleep 1000"
        environment.R = "${{release}}"
        ready.exec = "true"
        "#
    )
}

fn workers(bed: &Bed) -> [i32; 2] {
    ["t/worker0", "t/worker1"].map(|path| bed.pid(path))
}

#[test]
fn a_changed_one_shot_reruns_and_its_failure_spares_the_pool() {
    for more in ["", "restart = \"temporary\""] {
        let bed = Bed::up(&with_migration(more));
        let first = workers(&bed);
        apply(&bed, &["--var", "release=v2"], 0);
        let second = workers(&bed);
        assert!(first.iter().all(|pid| !second.contains(pid)));
        assert!(apply(&bed, &["--var", "release=bad"], 1).contains("| migrating to bad"));
        assert_eq!(workers(&bed), second);
        apply(&bed, &["--undo"], 0);
        assert_eq!((workers(&bed), bed.read("migrated").as_str()), (second, "v1\nv2\nbad\nv2\n"));
        bed.stop();
    }
}

#[test]
fn an_apply_first_one_shot_runs_once_and_its_failure_changes_nothing() {
    for more in ["apply_first = true", "apply_first = true\nrestart = \"temporary\""] {
        let bed = Bed::up(&with_migration(more));
        let first = workers(&bed);
        let text = apply(&bed, &["--var", "release=bad"], 1);
        assert!(
            text.contains("| migrating to bad") && text.contains("nothing was changed"),
            "{text}"
        );
        assert_eq!(workers(&bed), first);
        let forecast = apply(&bed, &["--dry-run"], 0);
        assert!(
            !forecast.lines().any(|line| line.starts_with("restart") || line.starts_with("start")),
            "{forecast}"
        );
        apply(&bed, &["--var", "release=v2"], 0);
        assert_ne!(workers(&bed), first);
        apply(&bed, &["--undo"], 0);
        assert_eq!(bed.read("migrated"), "v1\nbad\nv2\n", "an undo does not run the old migration");
        assert!(bed.client(&["is-up"]).status.success());
        bed.stop();
    }
}

#[test]
fn an_apply_first_one_shot_is_killed_on_timeout() {
    let bed = Bed::up(&with_migration("apply_first = true"));
    let first = workers(&bed);
    let text = apply(&bed, &["--rollback", "--timeout", "3s", "--var", "release=slow"], 75);
    assert!(text.contains("t/migrate to finish; it was killed"), "{text}");
    bed.write("tree.toml", &with_migration("apply_first = true\nruntime_max = \"500ms\""));
    assert!(apply(&bed, &["--var", "release=slow"], 1).contains("not finished within 500ms"));
    assert_eq!(workers(&bed), first);
    bed.stop();
}

#[test]
fn apply_reports_stopped_dependencies_and_changes_that_need_a_restart() {
    let tree = |more: &str| {
        format!(
            "id = \"t\"\norder = \"dependencies\"\n[[child]]\nid = \"db\"\ncommand = \"sleep 1000\"\n\
             [[child]]\nid = \"web\"\ncommand = \"sleep 1000\"\nafter = [\"db\"]\n{more}\n"
        )
    };
    let bed = Bed::up(&tree(""));
    bed.write("tree.toml", &tree("before_start = \"true\""));
    assert!(
        apply(&bed, &[], 0).contains("not in effect until the next start of t/web: before_start")
    );
    bed.client_ok(&["stop", "db"]);
    bed.write("tree.toml", &tree("nice = 5"));
    assert!(apply(&bed, &[], 1).contains("t/web cannot start because t/db is stopped"));
    bed.stop();
}

#[test]
fn added_and_removed_trees_persist_across_daemons() {
    let bed = Bed::up(SITE);
    let db = bed.pid("t/db");
    let has = |id: &str| bed.status().iter().any(|row| row["path"] == id && row["state"] == "up");
    assert!(apply(&bed, &["--remove", "t"], 64).contains("only tree"));
    bed.write("u.toml", &SITE.replace("id = \"t\"", "id = \"u\""));
    assert!(
        apply(&bed, &["u.toml", "--rollback", "--var", "run=exit 1"], 1).contains("; rolled back")
    );
    assert!(!has("u"));
    apply(&bed, &["u.toml"], 0);
    let added = bed.pid("u/web");
    kill_the_daemon(&bed);
    bed.client_ok(&["upgrade"]);
    assert_eq!((bed.pid("u/web"), bed.pid("t/db")), (added, db));

    apply(&bed, &["--remove", "t"], 0);
    assert!(!is_alive(db) && !has("t"));
    kill_the_daemon(&bed);
    bed.client_ok(&["upgrade"]);
    assert!(!has("t") && bed.client(&["is-up"]).status.success());
    apply(&bed, &["--undo"], 0);
    assert!(has("t"));
    assert_eq!(bed.pid("u/web"), added);
    bed.stop();
}

#[test]
fn a_tree_started_through_a_symlink_follows_the_link() {
    let mut bed = Bed::new();
    let current = bed.path().join("current");
    for release in ["one", "two"] {
        let directory = bed.path().join(release);
        std::fs::create_dir(&directory).expect("a directory");
        write_program(
            &directory.join("app"),
            &format!("#!/bin/sh\necho {release} > ../ran\nexec sleep 1000\n"),
        );
        let tree = "id = \"t\"\n[[child]]\nid = \"app\"\ncommand = \"./app\"\n";
        std::fs::write(directory.join("site.toml"), tree).expect("a file");
    }
    symlink("one", &current).expect("a link");
    bed.run_with(&["site.toml"], |command| command.current_dir(&current).env("PWD", &current));
    bed.wait("the first release", |bed| bed.read("ran") == "one\n");
    std::fs::remove_file(&current).and_then(|()| symlink("two", &current)).expect("a link");
    std::fs::remove_dir_all(bed.path().join("one")).expect("the old release is removed");
    apply(&bed, &[], 0);
    bed.client_ok(&["restart", "app"]);
    bed.wait("the second release", |bed| bed.read("ran") == "two\n");
    bed.stop();
}

#[test]
fn a_rollback_labels_the_output_of_the_failed_release() {
    let bed = Bed::up(SITE);
    let text = apply(&bed, &["--rollback", "--var", "run=echo no database; exit 1"], 1);
    let (_, output) =
        text.split_once("\nlast output of t/web in the failed release:\n").expect(&text);
    assert!(output.trim_start().starts_with("| no database\n"), "{text}");
    bed.stop();
}
