//! Tests of `apply`, `apply --dry-run` and SIGHUP with real processes.

use std::collections::BTreeMap;

use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;
use serde_json::Value;

/// Returns the generation and PID of every running service, by path.
fn running(bed: &Bed) -> BTreeMap<String, (u64, i64)> {
    let rows = bed.status().into_iter().filter_map(|row| {
        let (path, pid) = (row["path"].as_str()?.to_owned(), row["pid"].as_i64()?);
        Some((path, (row["generation"].as_u64()?, pid)))
    });
    rows.collect()
}

fn forecast(bed: &Bed, args: &[&str]) -> Value {
    let out = bed.ask(&[&["apply", "--json"], args].concat());
    let first = out.lines().next().unwrap_or_else(|| panic!("no answer"));
    serde_json::from_str(first).expect("a line of JSON")
}

/// Returns the action that a preview has for a path: `stay`, `restart`, `start` or `stop`.
fn what<'f>(forecast: &'f Value, path: &str) -> &'f str {
    let of = |row: &&Value| row["path"] == path;
    let row = forecast["paths"].as_array().expect("paths").iter().find(of);
    row.and_then(|row| row["what"].as_str()).unwrap_or_else(|| panic!("no {path} in {forecast}"))
}

/// Applies a new tree file. It does a dry run first, which must change nothing and predict the result
/// exactly.
fn apply(bed: &Bed, tree: &str) -> Value {
    let file = bed.write("tree.toml", tree);
    let file = file.to_str().expect("a path in UTF-8");
    let before = running(bed);
    let foretold = forecast(bed, &[file, "--dry-run"]);
    assert_eq!(running(bed), before, "a dry run touched something");
    assert_eq!(forecast(bed, &[file]), foretold);
    bed.wait_until_up();
    let after = running(bed);
    for row in foretold["paths"].as_array().expect("paths") {
        let path = row["path"].as_str().expect("a path");
        if row["supervisor"] == true {
            continue;
        }
        let (was, is) = (before.get(path), after.get(path));
        let right = match row["what"].as_str() {
            Some("stay") => was == is,
            Some("restart") => was.is_some() && is.is_some() && was != is,
            Some("start") => was.is_none() && is.is_some(),
            Some("stop") => is.is_none(),
            _ => false,
        };
        assert!(right, "{row}: before {was:?}, after {is:?}");
    }
    assert!(after.keys().all(|path| what(&foretold, path) != "stop"));
    foretold
}

fn sleeper(id: &str, seconds: u32) -> String {
    format!("[[child]]\nid = \"{id}\"\ncommand = \"sleep {seconds}\"\n")
}

fn tree(head: &str, children: &[String]) -> String {
    format!("id = \"t\"\n{head}\n{}", children.concat())
}

/// Returns a child that does not exit until the file `go<n>` exists. It ignores SIGTERM once it is ready.
fn slow(n: u32) -> String {
    format!(
        "[[child]]\nid = \"slow\"\nshutdown = \"1h\"\nready.file = \"deaf\"\ncommand = [\"sh\", \"-c\", \
         \"trap : TERM; touch deaf; while ! test -e go{n}; do sleep 0.05; done\"]\n"
    )
}

/// Returns the command line of a service's main process. It is empty while the process is still in `exec`.
fn runs(bed: &Bed, path: &str) -> String {
    let line = std::fs::read(format!("/proc/{}/cmdline", bed.pid(path))).unwrap_or_default();
    String::from_utf8_lossy(&line).replace('\0', " ").trim().to_owned()
}

#[test]
fn unchanged_children_keep_their_processes_whatever_comes_and_goes() {
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|id| sleeper(id, 1000));
    let bed = Bed::up(&tree("", &[a.clone(), b.clone(), c.clone()]));
    let (first, last) = (bed.pid("t/a"), bed.pid("t/c"));
    // Remove one child, add one, and reverse the order.
    let foretold = apply(&bed, &tree("", &[c.clone(), d.clone(), a.clone()]));
    assert_eq!((what(&foretold, "t/b"), what(&foretold, "t/d")), ("stop", "start"));
    // A rename is a removal plus an addition.
    let foretold = apply(&bed, &tree("intensity = 9", &[c, sleeper("e", 1000), a]));
    assert_eq!((what(&foretold, "t/d"), what(&foretold, "t/e")), ("stop", "start"));
    assert_eq!((bed.pid("t/a"), bed.pid("t/c")), (first, last));
    assert!(!bed.status().iter().any(|row| row["path"] == "t/b"));
    bed.stop();
}

#[test]
fn what_moves_below_a_new_supervisor_is_started_and_not_restarted() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000)]));
    let below = "[[child]]\nid = \"g\"\n[[child.child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";
    apply(&bed, &tree("", &[below.to_owned()]));
    assert_eq!(bed.row("t/g/a")["reason"], "started with g");
    bed.stop();
}

#[test]
fn a_changed_command_restarts_it_and_what_a_crash_of_it_would_drag_along() {
    let head = "strategy = \"rest_for_one\"";
    let bed = Bed::up(&tree(head, &["a", "b", "c"].map(|id| sleeper(id, 1000))));
    let foretold = apply(&bed, &tree(head, &[sleeper("a", 1000), sleeper("b", 1001), sleeper("c", 1000)]));
    let row = foretold["paths"].as_array().expect("paths").iter().find(|row| row["path"] == "t/b");
    let changed = &row.expect("t/b")["changed"][0];
    assert_eq!((&changed["key"], &changed["effect"]), (&"command".into(), &"restart".into()));
    assert_eq!(changed["place"], "tree.toml:8");
    let along = foretold["paths"].as_array().expect("paths").iter().find(|row| row["path"] == "t/c");
    assert_eq!(along.expect("t/c")["with"], "t/b");
    assert!(bed.ask(&["why", "t/b"]).contains("restarted by apply: command changed"));
    let text = bed.ask(&["apply", "tree.toml", "--dry-run"]);
    assert_eq!(text, "stay 3\nrestart 0\nstart 0\nstop 0\n");
    bed.stop();
}

#[test]
fn a_broken_file_or_a_renamed_tree_changes_nothing() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000)]));
    let before = running(&bed);
    bed.write("tree.toml", "id = \"t\"\n[[child]]\nid = \"a\"\ncomand = \"sleep 1\"\nrestart = \"often\"\n");
    let out = bed.client(&["apply", "tree.toml"]);
    let text = String::from_utf8_lossy(&out.stderr).into_owned();
    assert_eq!(out.status.code(), Some(78), "{text}");
    for expected in ["tree.toml:4:1: error", "tree.toml:5:", "nothing was changed"] {
        assert!(text.contains(expected), "{text}");
    }
    bed.write("tree.toml", "id = \"u\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1\"\n");
    let out = bed.client(&["apply", "tree.toml"]);
    assert_eq!(out.status.code(), Some(64));
    assert!(String::from_utf8_lossy(&out.stderr).contains("no tree u runs here"));
    assert_eq!(running(&bed), before);
    bed.stop();
}

#[test]
fn sighup_does_the_same_and_says_what_is_wrong() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000)]));
    let before = running(&bed);
    bed.write("tree.toml", "id = 3");
    kill(bed.daemon(), libc::SIGHUP);
    bed.wait("the error message", |bed| bed.output().contains("nothing was changed"));
    assert_eq!(running(&bed), before);
    bed.write("tree.toml", &tree("", &[sleeper("a", 1000), sleeper("b", 1001)]));
    kill(bed.daemon(), libc::SIGHUP);
    bed.wait("b to restart", |bed| running(bed).get("t/b").is_some_and(|b| *b != before["t/b"]));
    assert_eq!(running(&bed)["t/a"], before["t/a"]);
    bed.wait("the summary", |bed| bed.output().contains("applied t: stay 1, restart 1, start 0, stop 0"));
    bed.stop();
}

#[test]
fn who_reloads_after_a_change_of_the_settings_is_told_what_takes_it_up() {
    let mut bed = Bed::new();
    bed.settings("history_keep = 7\n");
    bed.write("tree.toml", &tree("", &[sleeper("a", 1000)]));
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    let before = running(&bed);
    bed.settings("history_keep = 9\n");
    kill(bed.daemon(), libc::SIGHUP);
    let told = "changed settings are not in effect yet: history_keep; run woodward upgrade to apply them";
    bed.wait("the warning", |bed| bed.output().contains(told));
    bed.ask(&["upgrade"]);
    assert!(!bed.ask(&["settings"]).contains("  now  "), "the new settings are in effect");
    assert_eq!(running(&bed), before);
    bed.stop();
}

#[test]
fn instances_survive_an_unchanged_template_and_go_over_to_a_changed_one() {
    let pool = |seconds: &str, shutdown: u32| {
        format!(
            "id = \"t\"\n[[child]]\nid = \"p\"\nstrategy = \"simple_one_for_one\"\n\
             [child.template]\nid = \"x\"\ncommand = \"sleep {seconds}${{arg.n}}\"\nshutdown = \"{shutdown}s\"\n"
        )
    };
    let bed = Bed::up(&pool("1000", 5));
    bed.ask(&["start", "t/p", "--arg", "n=1"]);
    bed.ask(&["start", "t/p", "--arg", "n=2"]);
    let before = running(&bed);
    assert_eq!(before.len(), 2);
    apply(&bed, &pool("1000", 6));
    assert_eq!(running(&bed), before);
    let foretold = apply(&bed, &pool("2000", 6));
    assert_eq!(what(&foretold, "t/p/x#2"), "restart");
    bed.wait("the new command", |bed| runs(bed, "t/p/x#2") == "sleep 20002");
    bed.stop();
}

#[test]
fn a_start_that_is_never_ready_is_mended_by_an_apply() {
    let child = |ready: &str| format!("[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\nready = {ready}\n");
    let never = child("{ file = \"never\", within = \"1h\" }");
    let bed = Bed::started(&tree("", &[never, sleeper("b", 1000)]));
    bed.wait("a to be starting", |bed| bed.state("t/a") == "starting" && bed.row("t/a")["pid"].is_i64());
    assert_eq!(bed.state("t/b"), "waiting");
    bed.write("tree.toml", &tree("", &[child("{ exec = \"true\" }"), sleeper("b", 1000)]));
    bed.ask(&["apply"]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_back_off_goes_on_unless_its_command_has_changed() {
    let child = |command: &str| {
        let backoff = "{ immediate = 0, first = \"1h\", max = \"1h\" }";
        format!("[[child]]\nid = \"a\"\ncommand = \"{command}\"\nbackoff = {backoff}\n")
    };
    let bed = Bed::started(&tree("", &[child("false"), sleeper("b", 1000)]));
    bed.wait("a to back off", |bed| bed.state("t/a") == "backoff");
    let before = bed.generation("t/a");
    bed.write("tree.toml", &tree("intensity = 9", &[child("false"), sleeper("b", 1000)]));
    bed.ask(&["apply"]);
    assert_eq!((bed.state("t/a"), bed.generation("t/a")), ("backoff".to_owned(), before));
    bed.write("tree.toml", &tree("", &[child("sleep 1000"), sleeper("b", 1000)]));
    bed.ask(&["apply"]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_later_apply_replaces_what_an_earlier_one_has_not_done() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), slow(1)]));
    let a = bed.pid("t/a");
    bed.write("tree.toml", &tree("", &[sleeper("a", 1001), slow(2), sleeper("x", 1000)]));
    bed.ask(&["apply", "--no-wait"]);
    bed.wait("slow to be stopping", |bed| bed.state("t/slow") == "stopping");
    bed.write("tree.toml", &tree("", &[sleeper("a", 1001), slow(2), sleeper("y", 1000)]));
    bed.ask(&["apply", "--no-wait"]);
    bed.write("tree.toml", &tree("", &[sleeper("a", 1001), slow(2), sleeper("z", 1000)]));
    bed.ask(&["apply", "--no-wait"]);
    bed.write("go1", "");
    bed.wait("the last one to be done", |bed| bed.status().iter().any(|row| row["path"] == "t/z"));
    bed.wait_until_up();
    let paths: Vec<String> = running(&bed).into_keys().collect();
    assert_eq!(paths, ["t/a", "t/slow", "t/z"]);
    assert_ne!(bed.pid("t/a"), a);
    assert!(!bed.output().contains("t/y started"), "a superseded apply was carried out");
    bed.write("go2", "");
    bed.stop();
}

#[test]
fn a_file_that_was_edited_or_spoilt_changes_nothing_before_it_is_applied() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000)]));
    let before = running(&bed);
    bed.write("tree.toml", "this is no TOML");
    kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!(running(&bed), before);
    bed.write("tree.toml", &tree("", &[sleeper("a", 1000)]));
    kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!(running(&bed), before);
    let foretold = apply(&bed, &tree("", &[sleeper("a", 1000)]));
    assert_eq!(what(&foretold, "t/b"), "stop");
    kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!(running(&bed).len(), 1);
    bed.stop();
}

#[test]
fn an_apply_that_the_daemon_did_not_survive_is_finished_by_the_next_one() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000), slow(1)]));
    let before = running(&bed);
    bed.write("tree.toml", &tree("", &[sleeper("a", 1000), sleeper("b", 1001), slow(2), sleeper("x", 1000)]));
    bed.ask(&["apply", "--no-wait"]);
    bed.wait("slow to be stopping", |bed| bed.state("t/slow") == "stopping");
    assert_eq!(running(&bed)["t/b"], before["t/b"]);
    kill_the_daemon(&bed);
    bed.write("go1", "");
    bed.wait("b to restart", |bed| running(bed).get("t/b").is_some_and(|b| *b != before["t/b"]));
    bed.wait("x to run", |bed| running(bed).contains_key("t/x"));
    assert_eq!(running(&bed)["t/a"], before["t/a"]);
    bed.wait("the new command", |bed| runs(bed, "t/b") == "sleep 1001");
    bed.wait("the new slow to run", |bed| running(bed).get("t/slow").is_some_and(|s| *s != before["t/slow"]));
    bed.write("go2", "");
    bed.stop();
}

#[test]
fn a_fresh_run_restarts_what_it_finds_running_something_else() {
    let mut bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000)]));
    let before = running(&bed);
    bed.kill_keeper();
    let file = bed.write("tree.toml", &tree("", &[sleeper("a", 1000), sleeper("b", 1001)]));
    bed.run(&[file.as_os_str()]);
    bed.wait("the new daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
    bed.wait("b to restart", |bed| running(bed).get("t/b").is_some_and(|b| *b != before["t/b"]));
    assert_eq!(running(&bed)["t/a"], before["t/a"]);
    bed.stop();
}

#[test]
fn what_needs_no_restart_holds_at_once() {
    let child = |extra: &str| format!("{}shutdown = \"30s\"\n{extra}\n", sleeper("a", 1000));
    let bed = Bed::up(&tree("", &[child("")]));
    let pid = bed.pid("t/a");
    apply(&bed, &tree("", &[child("stop = { command = \"touch stopped\" }\nafter_stop = \"touch after\"")]));
    assert_eq!(bed.pid("t/a"), pid);
    bed.ask(&["stop", "t/a"]);
    assert!(bed.path().join("stopped").exists() && bed.path().join("after").exists());
    bed.ask(&["start", "t/a"]);
    let pid = bed.pid("t/a");
    apply(
        &bed,
        &tree("", &[child("health = { exec = \"touch asked\", every = \"100ms\", timeout = \"1m\" }")]),
    );
    bed.wait("the new check to be made", |bed| bed.path().join("asked").exists());
    assert_eq!(bed.pid("t/a"), pid);
    bed.stop();
}

#[test]
fn variables_stay_as_they_were_given_and_environment_files_show_up() {
    let mut bed = Bed::new();
    bed.write("env", "COLOUR=red\n");
    let text = "id = \"t\"\n[vars]\nn = 1\n[[child]]\nid = \"a\"\ncommand = \"sleep 100${n}\"\n\
                environment_file = \"env\"\n";
    let file = bed.write("tree.toml", text);
    let file = file.to_str().expect("a path in UTF-8").to_owned();
    bed.run(&[file.as_str(), "--var", "n=2"]);
    bed.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
    bed.wait_until_up();
    assert_eq!(what(&forecast(&bed, &["--dry-run"]), "t/a"), "stay");
    let foretold = forecast(&bed, &["--dry-run", "--var", "n=3"]);
    assert_eq!(what(&foretold, "t/a"), "restart");
    bed.write("env", "COLOUR=blue\n");
    let text = bed.ask(&["apply", "--dry-run"]);
    assert!(text.contains("t/a  environment.COLOUR (tree.toml:7)"), "{text}");
    assert!(!text.contains("blue"), "{text}");
    bed.stop();
}

#[test]
fn a_pool_serves_while_another_plan_is_applied_and_what_a_person_is_to_start_waits() {
    let tree = |seconds: u32| {
        format!(
            "id = \"t\"\n[[child]]\nid = \"w${{n}}\"\neach.n = 3\ncommand = \"sleep {seconds}\"\n\
             ready = {{ exec = [\"true\"] }}\n\
             [[child]]\nid = \"admin\"\ncommand = \"sleep 1000\"\nautostart = false\n"
        )
    };
    let bed = Bed::up(&tree(1000));
    assert_eq!((bed.state("t/admin").as_str(), bed.generation("t/admin")), ("stopped", 0));
    bed.ask(&["start", "admin"]);
    assert_eq!(bed.state("t/admin"), "up");
    let file = bed.write("tree.toml", &tree(1001));
    let file = file.to_str().expect("a path of letters");
    assert_eq!(bed.ask(&["apply", "--dry-run", file]).matches("one at a time").count(), 3);
    bed.ask(&["apply", file]);
    // At most one worker is down at a time: each stops only after the previous one is ready.
    let events = bed.ask(&["events", "--json"]);
    let mut away = 0;
    let mut restarted = 0;
    for event in events.lines().filter(|line| line.contains("\"t/w")) {
        if event.contains("\"kind\":\"asked\"") {
            (away, restarted) = (away + 1, restarted + 1);
        } else if event.contains("\"kind\":\"ready\"") && away > 0 {
            away -= 1;
        }
        assert!(away <= 1, "{events}");
    }
    assert_eq!((away, restarted), (0, 3), "{events}");
    bed.stop();
}

#[test]
fn limits_are_set_while_a_service_runs_and_hold_for_later_daemons_and_applies_as_root() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000)]));
    let file = bed.path().join("tree.toml").display().to_string();
    let run = (bed.pid("t/a"), bed.generation("t/a"));
    let shown = |bed: &Bed| bed.ask(&["status", "t/a"]);
    bed.ask(&["set", "t/a", "memory_max=64M", "cpu_weight=200"]);
    assert!(shown(&bed).contains("64M, set at runtime; the tree file has nothing"), "{}", shown(&bed));
    crate::support::daemon::kill_the_daemon(&bed);
    bed.wait_until_up();
    bed.ask(&["apply", &file]);
    assert!(shown(&bed).contains("64M, set at runtime"), "{}", shown(&bed));
    bed.ask(&["set", "t/a", "cpu_weight=", "--save"]);
    let layer = bed.read("tree.d/99-set.toml");
    assert!(layer.contains("memory_max = \"64M\"") && !layer.contains("cpu_weight"), "{layer}");
    assert!(!shown(&bed).contains("set at runtime"), "{}", shown(&bed));
    assert_eq!((bed.pid("t/a"), bed.generation("t/a")), run, "the service does not restart");
    for (wrong, output) in [
        (["t/a", "command=x"], "cannot set t/a: `command` cannot change while a service runs"),
        (["t", "memory_max=1G"], "a tree has no limits of its own"),
        (["t/a", "memory_max=much"], "cannot set t/a: "),
    ] {
        let out = bed.client(&[&["set"], &wrong[..]].concat());
        let text = String::from_utf8_lossy(&out.stderr).into_owned();
        assert!(out.status.code() == Some(64) && text.contains(output), "{text}");
    }
    bed.stop();
}

#[test]
fn an_apply_is_undone_and_the_undo_too() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000)]));
    let out = bed.client(&["apply", "--undo"]);
    assert!(String::from_utf8_lossy(&out.stderr).starts_with("cannot undo: nothing was applied"), "{out:?}");
    let other = bed.pid("t/b");
    apply(&bed, &tree("", &[sleeper("a", 1001), sleeper("b", 1000)]));
    bed.wait("the new command", |bed| runs(bed, "t/a") == "sleep 1001");
    let told = bed.ask(&["apply", "--undo", "--dry-run"]);
    assert!(told.contains("restart 1\n  t/a  command"), "{told}");
    bed.ask(&["apply", "--undo"]);
    bed.wait("the old one", |bed| runs(bed, "t/a") == "sleep 1000");
    crate::support::daemon::kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!(runs(&bed, "t/a"), "sleep 1000", "the undo stays in effect although the file differs");
    bed.ask(&["apply", "--undo"]);
    bed.wait("the new one again", |bed| runs(bed, "t/a") == "sleep 1001");
    assert_eq!(bed.pid("t/b"), other);
    bed.stop();
}

#[test]
fn it_is_shown_what_a_file_says_otherwise_but_no_secret() {
    let text = |n: u32, memory: &str, password: &str| {
        format!(
            "id = \"t\"\nenvironment = {{ DB_PASSWORD = \"{password}\" }}\n[[child]]\nid = \"a\"\n\
             command = [\"sh\", \"-c\", \"sleep {n}\", \"${{env.SITE_TOKEN}}\"]\nmemory_high = \"{memory}\"\n"
        )
    };
    let bed = Bed::up_with(&text(1000, "64M", "hunter1"), "SITE_TOKEN", "hunter3");
    bed.write("tree.toml", &text(1001, "128M", "hunter2"));
    let told = bed.ask(&["apply", "--dry-run"]);
    assert!(told.contains("    memory_high  \"64M\" -> \"128M\"\n"), "{told}");
    assert!(told.contains("sleep 1000") && told.contains("sleep 1001"), "{told}");
    assert!(told.contains("environment.DB_PASSWORD  (not shown) -> (not shown)"), "{told}");
    let shown = bed.ask(&["status", "a"]) + &bed.ask(&["apply", "--dry-run", "--json"]) + &told;
    assert!(!shown.contains("hunter"), "{shown}");
    bed.stop();
}

#[test]
fn what_is_to_be_done_before_an_apply_comes_first_and_can_stop_it() {
    let text = |hook: &str, n: u32| format!("id = \"t\"\nbefore_apply = \"{hook}\"\n{}", sleeper("a", n));
    let bed = Bed::up(&text("sh -c 'touch snapshot'", 1000));
    let pid = bed.pid("t/a");
    apply(&bed, &text("sh -c 'echo disk is full; exit 3'", 1000));
    assert!(!bed.path().join("snapshot").exists(), "nothing restarts");
    apply(&bed, &text("true", 1000));
    let file = bed.write("tree.toml", &text("sh -c 'echo disk is full; exit 3'", 1000)).display().to_string();
    bed.ask(&["apply", &file]);
    bed.write("tree.toml", &text("true", 1001));
    let out = bed.client(&["apply", &file]);
    let output = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(
        out.status.code() == Some(1) && output.contains("exit 3: disk is full; nothing was changed"),
        "{output}"
    );
    assert_eq!(bed.pid("t/a"), pid);
    bed.stop();
}

#[test]
fn a_reload_command_waits_for_the_end_of_the_one_before() {
    let reload = "echo begins >> log; until [ -e go ]; do sleep 0.05; done; echo ends >> log";
    let bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\nreload.command = [\"sh\", \"-c\", \"{reload}\"]\n"
    ));
    std::thread::scope(|scope| {
        let ask = || scope.spawn(|| bed.client(&["reload", "a"]).status.success());
        let first = ask();
        bed.wait("the first", |bed| bed.read("log") == "begins\n");
        let second = ask();
        bed.write("go", "");
        assert!(first.join().is_ok_and(|done| done) && second.join().is_ok_and(|done| done));
    });
    assert_eq!(bed.read("log"), "begins\nends\nbegins\nends\n");
    bed.stop();
}
