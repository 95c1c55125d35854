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
    let out = bed.client_ok(&[&["apply", "--json"], args].concat());
    let first = out.lines().next().unwrap_or_else(|| panic!("no answer"));
    serde_json::from_str(first).expect("a line of JSON")
}

/// Returns the action that a preview has for a path: `stay`, `restart`, `start` or `stop`.
fn action<'f>(forecast: &'f Value, path: &str) -> &'f str {
    let of = |row: &&Value| row["path"] == path;
    let row = forecast["paths"].as_array().expect("paths").iter().find(of);
    row.and_then(|row| row["what"].as_str()).unwrap_or_else(|| panic!("no {path} in {forecast}"))
}

/// Applies a new tree file. It does a dry run first, which must change nothing and predict the
/// result exactly.
fn apply(bed: &Bed, tree: &str) -> Value {
    let file = bed.write("tree.toml", tree);
    let file = file.to_str().expect("a path in UTF-8");
    let before = running(bed);
    let mut foretold = forecast(bed, &[file, "--dry-run"]);
    let digest =
        foretold.as_object_mut().and_then(|fields| fields.remove("digest")).expect("a digest");
    assert_eq!(running(bed), before, "a dry run touched something");
    assert_eq!(forecast(bed, &[file, "--expect", digest.as_str().expect("a text")]), foretold);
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
    assert!(after.keys().all(|path| action(&foretold, path) != "stop"));
    foretold
}

pub(super) fn sleeper(id: &str, seconds: u32) -> String {
    format!("[[child]]\nid = \"{id}\"\ncommand = \"sleep {seconds}\"\n")
}

pub(super) fn tree(head: &str, children: &[String]) -> String {
    format!("id = \"t\"\n{head}\n{}", children.concat())
}

/// Returns a child that does not exit until the file `go<n>` exists. It ignores SIGTERM once it is
/// ready.
fn slow(n: u32) -> String {
    format!(
        "[[child]]\nid = \"slow\"\nshutdown = \"1h\"\nready.file = \"deaf\"\ncommand = [\"sh\", \"-c\", \
         \"trap : TERM; touch deaf; while ! test -e go{n}; do sleep 0.05; done\"]\n"
    )
}

/// Returns the command line of a service's main process. It is empty while the process is still in
/// `exec`.
fn command_line(bed: &Bed, path: &str) -> String {
    let line = std::fs::read(format!("/proc/{}/cmdline", bed.pid(path))).unwrap_or_default();
    String::from_utf8_lossy(&line).replace('\0', " ").trim().to_owned()
}

#[test]
fn unchanged_children_keep_running_when_siblings_are_added_or_removed() {
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|id| sleeper(id, 1000));
    let bed = Bed::up(&tree("", &[a.clone(), b.clone(), c.clone()]));
    let (first, last) = (bed.pid("t/a"), bed.pid("t/c"));
    // Remove one child, add one, and reverse the order.
    let foretold = apply(&bed, &tree("", &[c.clone(), d.clone(), a.clone()]));
    assert_eq!((action(&foretold, "t/b"), action(&foretold, "t/d")), ("stop", "start"));
    // A rename is a removal plus an addition.
    let foretold = apply(&bed, &tree("intensity = 9", &[c, sleeper("e", 1000), a]));
    assert_eq!((action(&foretold, "t/d"), action(&foretold, "t/e")), ("stop", "start"));
    assert_eq!((bed.pid("t/a"), bed.pid("t/c")), (first, last));
    assert!(!bed.status().iter().any(|row| row["path"] == "t/b"));
    bed.stop();
}

#[test]
fn a_service_moved_below_a_new_supervisor_is_reported_as_started() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000)]));
    let below = "[[child]]\nid = \"g\"\n[[child.child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";
    apply(&bed, &tree("", &[below.to_owned()]));
    assert_eq!(bed.row("t/g/a")["reason"], "started with g");
    bed.stop();
}

#[test]
fn a_changed_command_restarts_the_service_and_its_restart_group() {
    let head = "strategy = \"rest_for_one\"";
    let bed = Bed::up(&tree(head, &["a", "b", "c"].map(|id| sleeper(id, 1000))));
    let foretold =
        apply(&bed, &tree(head, &[sleeper("a", 1000), sleeper("b", 1001), sleeper("c", 1000)]));
    let row = foretold["paths"].as_array().expect("paths").iter().find(|row| row["path"] == "t/b");
    let changed = &row.expect("t/b")["changed"][0];
    assert_eq!((&changed["key"], &changed["effect"]), (&"command".into(), &"restart".into()));
    assert_eq!(changed["place"], "tree.toml:8");
    let along =
        foretold["paths"].as_array().expect("paths").iter().find(|row| row["path"] == "t/c");
    assert_eq!(along.expect("t/c")["with"], "t/b");
    assert!(bed.client_ok(&["why", "t/b"]).contains("restarted by apply: command changed"));
    assert!(bed.client_ok(&["status", "t/b"]).contains("restarted by apply: command changed"));
    assert!(!bed.client_ok(&["status"]).contains("restarted by apply"));
    let text = bed.client_ok(&["apply", "tree.toml", "--dry-run"]);
    assert!(text.starts_with("stay 3\nto apply exactly this, add --expect "), "{text}");
    bed.stop();
}

#[test]
fn a_broken_file_or_a_renamed_tree_changes_nothing() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000)]));
    let before = running(&bed);
    bed.write(
        "tree.toml",
        "id = \"t\"\n[[child]]\nid = \"a\"\ncomand = \"sleep 1\"\nrestart = \"often\"\n",
    );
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
fn sighup_applies_the_tree_and_reports_errors() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000)]));
    let before = running(&bed);
    bed.write("tree.toml", "id = 3");
    kill(bed.keeper_pid(), libc::SIGHUP);
    bed.wait("the error message", |bed| bed.output().contains("nothing was changed"));
    assert_eq!(running(&bed), before);
    bed.write("tree.toml", &tree("", &[sleeper("a", 1000), sleeper("b", 1001)]));
    kill(bed.keeper_pid(), libc::SIGHUP);
    bed.wait("b to restart", |bed| running(bed).get("t/b").is_some_and(|b| *b != before["t/b"]));
    assert_eq!(running(&bed)["t/a"], before["t/a"]);
    bed.wait("the summary", |bed| bed.output().contains("applied t: stay 1, restart 1\n"));
    bed.stop();
}

#[test]
fn the_two_signals_that_end_a_login_session_apply_nothing() {
    // An apply would have time to read the file while this service stops.
    let slow = "trap 'sleep 1; exit' TERM; echo up; while :; do sleep 1 & wait; done";
    let mut bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = [\"sh\", \"-c\", \"{slow}\"]\nready.log = \"up\"\n"
    ));
    bed.write("tree.toml", "id = 3");

    // A stopped keeper finds both signals at once, as it does on a busy host.
    for signal in [libc::SIGSTOP, libc::SIGTERM, libc::SIGHUP, libc::SIGCONT] {
        kill(bed.keeper_pid(), signal);
    }
    assert_eq!(bed.wait_for_exit().code(), Some(0), "{}", bed.output());
    assert!(!bed.output().contains("nothing was changed"), "{}", bed.output());
    assert!(!bed.output().contains("cannot apply"), "{}", bed.output());
}

#[test]
fn sighup_warns_that_changed_settings_need_an_upgrade() {
    let mut bed = Bed::new();
    bed.settings("history_keep = 7\n");
    bed.write("tree.toml", &tree("", &[sleeper("a", 1000)]));
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    let before = running(&bed);
    bed.settings("history_keep = 9\n");
    kill(bed.keeper_pid(), libc::SIGHUP);
    let told =
        "changed settings are not in effect yet: history_keep; run woodward upgrade to apply them";
    bed.wait("the warning", |bed| bed.output().contains(told));
    bed.client_ok(&["upgrade"]);
    assert!(!bed.client_ok(&["settings"]).contains("  now  "), "the new settings are in effect");
    assert_eq!(running(&bed), before);
    bed.stop();
}

#[test]
fn instances_restart_only_if_their_template_changes() {
    let pool = |seconds: &str, shutdown: u32| {
        format!(
            "id = \"t\"\n[[child]]\nid = \"p\"\nstrategy = \"simple_one_for_one\"\n\
             [child.template]\nid = \"x\"\ncommand = \"sleep {seconds}${{arg.n}}\"\nshutdown = \"{shutdown}s\"\n"
        )
    };
    let bed = Bed::up(&pool("1000", 5));
    bed.client_ok(&["start", "t/p", "--arg", "n=1"]);
    bed.client_ok(&["start", "t/p", "--arg", "n=2"]);
    let before = running(&bed);
    assert_eq!(before.len(), 2);
    apply(&bed, &pool("1000", 6));
    assert_eq!(running(&bed), before);
    let foretold = apply(&bed, &pool("2000", 6));
    assert_eq!(action(&foretold, "t/p/x#2"), "restart");
    bed.wait("the new command", |bed| command_line(bed, "t/p/x#2") == "sleep 20002");
    bed.stop();
}

#[test]
fn an_apply_fixes_a_service_that_never_becomes_ready() {
    let child =
        |ready: &str| format!("[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\nready = {ready}\n");
    let never = child("{ file = \"never\", within = \"1h\" }");
    let bed = Bed::started(&tree("", &[never, sleeper("b", 1000)]));
    bed.wait("a to be starting", |bed| {
        bed.state("t/a") == "starting" && bed.row("t/a")["pid"].is_i64()
    });
    assert_eq!(bed.state("t/b"), "waiting");
    bed.write("tree.toml", &tree("", &[child("{ exec = \"true\" }"), sleeper("b", 1000)]));
    bed.client_ok(&["apply"]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_backoff_continues_unless_the_command_has_changed() {
    let child = |command: &str| {
        let backoff = "{ immediate = 0, first = \"1h\", max = \"1h\" }";
        format!("[[child]]\nid = \"a\"\ncommand = \"{command}\"\nbackoff = {backoff}\n")
    };
    let bed = Bed::started(&tree("", &[child("false"), sleeper("b", 1000)]));
    bed.wait("a to back off", |bed| bed.state("t/a") == "backoff");
    let before = bed.generation("t/a");
    bed.write("tree.toml", &tree("intensity = 9", &[child("false"), sleeper("b", 1000)]));
    bed.client_ok(&["apply"]);
    assert_eq!((bed.state("t/a"), bed.generation("t/a")), ("backoff".to_owned(), before));
    bed.write("tree.toml", &tree("", &[child("sleep 1000"), sleeper("b", 1000)]));
    bed.client_ok(&["apply"]);
    bed.wait_until_up();
    bed.stop();
}

#[test]
fn a_later_apply_supersedes_an_unfinished_one() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), slow(1)]));
    let a = bed.pid("t/a");
    bed.write("tree.toml", &tree("", &[sleeper("a", 1001), slow(2), sleeper("x", 1000)]));
    bed.client_ok(&["apply", "--no-wait"]);
    bed.wait("slow to be stopping", |bed| bed.state("t/slow") == "stopping");
    bed.write("tree.toml", &tree("", &[sleeper("a", 1001), slow(2), sleeper("y", 1000)]));
    bed.client_ok(&["apply", "--no-wait"]);
    bed.write("tree.toml", &tree("", &[sleeper("a", 1001), slow(2), sleeper("z", 1000)]));
    bed.client_ok(&["apply", "--no-wait"]);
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
fn a_restarted_daemon_ignores_edits_that_were_not_applied() {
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
    assert_eq!(action(&foretold, "t/b"), "stop");
    kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!(running(&bed).len(), 1);
    bed.stop();
}

#[test]
fn the_next_daemon_finishes_an_interrupted_apply() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000), slow(1)]));
    let before = running(&bed);
    bed.write(
        "tree.toml",
        &tree("", &[sleeper("a", 1000), sleeper("b", 1001), slow(2), sleeper("x", 1000)]),
    );
    bed.client_ok(&["apply", "--no-wait"]);
    bed.wait("slow to be stopping", |bed| bed.state("t/slow") == "stopping");
    assert_eq!(running(&bed)["t/b"], before["t/b"]);
    kill_the_daemon(&bed);
    bed.write("go1", "");
    bed.wait("b to restart", |bed| running(bed).get("t/b").is_some_and(|b| *b != before["t/b"]));
    bed.wait("x to run", |bed| running(bed).contains_key("t/x"));
    assert_eq!(running(&bed)["t/a"], before["t/a"]);
    bed.wait("the new command", |bed| command_line(bed, "t/b") == "sleep 1001");
    bed.wait("the new slow to run", |bed| {
        running(bed).get("t/slow").is_some_and(|s| *s != before["t/slow"])
    });
    bed.write("go2", "");
    bed.stop();
}

#[test]
fn a_new_run_restarts_adopted_services_that_have_changed() {
    let mut bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000)]));
    let before = running(&bed);
    bed.kill_keeper();
    let file = bed.write("tree.toml", &tree("", &[sleeper("a", 1000), sleeper("b", 1001)]));
    // The same command line would only take over.
    bed.run(&[file.as_os_str(), "--var=host=other".as_ref()]);
    bed.wait("the new daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
    bed.wait("b to restart", |bed| running(bed).get("t/b").is_some_and(|b| *b != before["t/b"]));
    assert_eq!(running(&bed)["t/a"], before["t/a"]);
    bed.stop();
}

#[test]
fn changes_that_need_no_restart_take_effect_at_once() {
    let child = |extra: &str| format!("{}shutdown = \"30s\"\n{extra}\n", sleeper("a", 1000));
    let bed = Bed::up(&tree("", &[child("")]));
    let pid = bed.pid("t/a");
    apply(
        &bed,
        &tree("", &[child("stop = { command = \"touch stopped\" }\nafter_stop = \"touch after\"")]),
    );
    assert_eq!(bed.pid("t/a"), pid);
    bed.client_ok(&["stop", "t/a"]);
    assert!(bed.path().join("stopped").exists() && bed.path().join("after").exists());
    bed.client_ok(&["start", "t/a"]);
    let pid = bed.pid("t/a");
    apply(
        &bed,
        &tree(
            "",
            &[child("health = { exec = \"touch asked\", every = \"100ms\", timeout = \"1m\" }")],
        ),
    );
    bed.wait("the new check to be made", |bed| bed.path().join("asked").exists());
    assert_eq!(bed.pid("t/a"), pid);
    bed.stop();
}

#[test]
fn variables_persist_and_environment_file_changes_are_detected() {
    let mut bed = Bed::new();
    bed.write("env", "COLOUR=red\n");
    let text = "id = \"t\"\n[vars]\nn = 1\n[[child]]\nid = \"a\"\ncommand = \"sleep 100${n}\"\n\
                environment_file = \"env\"\n";
    let file = bed.write("tree.toml", text);
    let file = file.to_str().expect("a path in UTF-8").to_owned();
    bed.run(&[file.as_str(), "--var", "n=2"]);
    bed.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
    bed.wait_until_up();
    assert_eq!(action(&forecast(&bed, &["--dry-run"]), "t/a"), "stay");
    let foretold = forecast(&bed, &["--dry-run", "--var", "n=3"]);
    assert_eq!(action(&foretold, "t/a"), "restart");
    bed.write("env", "COLOUR=blue\n");
    let text = bed.client_ok(&["apply", "--dry-run"]);
    assert!(text.contains("t/a  environment.COLOUR (tree.toml:7)"), "{text}");
    assert!(!text.contains("blue"), "{text}");
    bed.stop();
}

#[test]
fn a_pool_restarts_one_at_a_time_and_manual_services_wait() {
    let tree = |seconds: u32| {
        format!(
            "id = \"t\"\n[[child]]\nid = \"w${{n}}\"\neach.n = 3\ncommand = \"sleep {seconds}\"\n\
             ready = {{ exec = [\"true\"] }}\n\
             [[child]]\nid = \"admin\"\ncommand = \"sleep 1000\"\nautostart = false\n"
        )
    };
    let bed = Bed::up(&tree(1000));
    assert_eq!((bed.state("t/admin").as_str(), bed.generation("t/admin")), ("stopped", 0));
    bed.client_ok(&["start", "admin"]);
    assert_eq!(bed.state("t/admin"), "up");
    let file = bed.write("tree.toml", &tree(1001));
    let file = file.to_str().expect("a path of letters");
    assert_eq!(bed.client_ok(&["apply", "--dry-run", file]).matches("one at a time").count(), 3);
    bed.client_ok(&["apply", file]);
    // At most one worker is down at a time: each stops only after the previous one is ready.
    let events = bed.client_ok(&["events", "--json"]);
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
fn status_marks_an_outdated_process_that_is_also_degraded() {
    let unhealthy = |seconds: u32| {
        let health = "health = { exec = 'false', every = '100ms', misses = 1, action = 'report' }";
        format!("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep {seconds}'\n{health}\n")
    };
    let bed = Bed::started(&unhealthy(1000));
    bed.wait("the failed check", |bed| bed.row("t/a")["condition"] == "degraded");

    bed.client_ok(&["hold", "t/a"]);
    apply(&bed, &unhealthy(1001));
    bed.client_ok(&["release", "t/a"]);

    let status = bed.client_ok(&["status"]);
    assert!(
        status.lines().any(|line| line.contains("degraded:") && line.contains("restart pending")),
        "{status}"
    );
    bed.stop();
}

#[test]
fn a_process_that_is_older_than_its_configuration_is_marked() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000)]));
    let change = |seconds| apply(&bed, &tree("", &[sleeper("a", seconds), sleeper("b", 1000)]));
    let is_marked = || bed.row("t/a")["reason"].to_string().contains("restart pending");
    bed.client_ok(&["hold", "t/a"]);
    change(1001);
    assert!(is_marked());
    change(1000);
    assert!(!is_marked());
    change(1001);
    crate::support::daemon::kill_the_daemon(&bed);
    change(1002);
    let shown = bed.client_ok(&["status", "t/a"]);
    assert!(is_marked() && shown.contains("  command     sleep 1000\n"), "{shown}");
    assert!(shown.contains("  new command sleep 1002\n"), "{shown}");
    bed.client_ok(&["restart", "t/a"]);
    assert!(
        !is_marked() && bed.client_ok(&["status", "t/a"]).contains("  command     sleep 1002\n")
    );
    bed.stop();
}

#[test]
fn an_apply_and_its_undo_can_both_be_undone() {
    let bed = Bed::up(&tree("", &[sleeper("a", 1000), sleeper("b", 1000)]));
    let out = bed.client(&["apply", "--undo"]);
    assert!(
        String::from_utf8_lossy(&out.stderr).starts_with("cannot undo: nothing was applied"),
        "{out:?}"
    );
    let other = bed.pid("t/b");
    apply(&bed, &tree("", &[sleeper("a", 1001), sleeper("b", 1000)]));
    bed.wait("the new command", |bed| command_line(bed, "t/a") == "sleep 1001");
    let told = bed.client_ok(&["apply", "--undo", "--dry-run"]);
    assert!(told.contains("restart 1\n  t/a  command"), "{told}");
    bed.client_ok(&["apply", "--undo"]);
    bed.wait("the old one", |bed| command_line(bed, "t/a") == "sleep 1000");
    crate::support::daemon::kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!(
        command_line(&bed, "t/a"),
        "sleep 1000",
        "the undo stays in effect although the file differs"
    );
    bed.client_ok(&["apply", "--undo"]);
    bed.wait("the new one again", |bed| command_line(bed, "t/a") == "sleep 1001");
    assert_eq!(bed.pid("t/b"), other);
    bed.stop();
}

#[test]
fn a_dry_run_shows_changed_values_but_no_secrets() {
    let text = |n: u32, memory: &str, password: &str| {
        format!(
            "id = \"t\"\nenvironment = {{ DB_PASSWORD = \"{password}\" }}\n[[child]]\nid = \"a\"\n\
             command = [\"sh\", \"-c\", \"sleep {n}\", \"${{env.SITE_TOKEN}}\"]\nmemory_high = \"{memory}\"\n"
        )
    };
    let bed = Bed::up_with(&text(1000, "64M", "hunter1"), "SITE_TOKEN", "hunter3");
    bed.write("tree.toml", &text(1001, "128M", "hunter2"));
    let told = bed.client_ok(&["apply", "--dry-run"]);
    assert!(told.contains("    memory_high  \"64M\" -> \"128M\"\n"), "{told}");
    assert!(told.contains("sleep 1000") && told.contains("sleep 1001"), "{told}");
    assert!(told.contains("environment.DB_PASSWORD"), "{told}");
    let shown =
        bed.client_ok(&["status", "a"]) + &bed.client_ok(&["apply", "--dry-run", "--json"]) + &told;
    assert!(!shown.contains("hunter"), "{shown}");
    bed.stop();
}

#[test]
fn a_failing_before_apply_hook_cancels_the_apply() {
    let text =
        |hook: &str, n: u32| format!("id = \"t\"\nbefore_apply = \"{hook}\"\n{}", sleeper("a", n));
    let bed = Bed::up(&text("sh -c 'touch snapshot'", 1000));
    let pid = bed.pid("t/a");
    apply(&bed, &text("sh -c 'echo disk is full; exit 3'", 1000));
    assert!(!bed.path().join("snapshot").exists(), "nothing restarts");
    apply(&bed, &text("true", 1000));
    let file = bed
        .write("tree.toml", &text("sh -c 'echo disk is full; exit 3'", 1000))
        .display()
        .to_string();
    bed.client_ok(&["apply", &file]);
    bed.write("tree.toml", &text("true", 1001));
    let out = bed.client(&["apply", &file]);
    let output = String::from_utf8_lossy(&out.stderr).into_owned();
    assert!(
        out.status.code() == Some(1)
            && output.contains("exit 3: disk is full; nothing was changed"),
        "{output}"
    );
    assert_eq!(bed.pid("t/a"), pid);
    bed.stop();
}

#[test]
fn reload_commands_run_one_at_a_time() {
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
