//! `logs` searches stored output, and `logs` and `events` select by path, time and text.

use std::process::Command;

use serde_json::Value;

use super::{TREE, check};
use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

/// Prints an error, and then more lines than fit into memory.
const FLOOD: &str =
    r"printf '\033[31mfatal\033[0m: no flat field\n'; seq -f 'frame %g' 3000; echo done";

/// Runs `script` as the service `t/a` until it prints `done`. The journal is off, so that only
/// `keys` decide where output goes.
fn up(script: &str, keys: &str) -> Bed {
    let mut bed = Bed::new();
    bed.settings("journal = \"off\"\n");
    bed.write("job.sh", &format!("{script}\nexec sleep 1000\n"));
    let tree = format!(
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sh ${{dir}}/job.sh\"\nready.log = \"done\"\n{keys}\n"
    );
    let file = bed.write("tree.toml", &tree);
    bed.run(&[file]);
    bed.wait_until_up();
    bed
}

fn objects(json: &str) -> Vec<Value> {
    json.lines().map(|line| serde_json::from_str(line).expect("a line is JSON")).collect()
}

/// Returns the texts that `logs ARGS` finds, and its warnings.
fn search(bed: &Bed, args: &[&str]) -> (Vec<String>, String) {
    let output = bed.client(&[&["logs"], args].concat());
    let warnings = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.success(), "{warnings}");
    let lines = String::from_utf8_lossy(&output.stdout).into_owned();
    let text = |line: &str| {
        line.split_once(':').and_then(|(_, rest)| Some(rest.split_once(' ')?.1.to_owned()))
    };
    (lines.lines().filter_map(text).collect(), warnings)
}

fn flood() -> Vec<String> {
    let frames = (1..=3000).map(|n| format!("frame {n}"));
    std::iter::once("fatal: no flat field".to_owned())
        .chain(frames)
        .chain(["done".to_owned()])
        .collect()
}

#[test]
fn a_search_returns_each_line_of_the_rotated_files_once() {
    for stamp in ["none", "time", "both"] {
        let keys = format!(
            "output = {{ file = \"${{dir}}/a.log\", stamp = \"{stamp}\", max_size = \"16K\", keep = 50 }}"
        );
        let bed = up(FLOOD, &keys);
        assert_eq!(search(&bed, &["--since", "1h", "a"]), (flood(), String::new()), "{stamp}");
        assert!(bed.path().join("a.log.1").exists());
        assert_eq!(search(&bed, &["--grep", "^fatal: no.*d$", "a"]).0, flood()[..1], "{stamp}");
        assert_eq!(search(&bed, &["--grep", "31m|stdout|^20", "a"]).0, [""; 0], "{stamp}");
        assert_eq!(search(&bed, &["--until", "1h", "a"]).0, [""; 0], "{stamp}");
        assert_eq!(search(&bed, &["--tail", "2000", "a"]).0, flood()[1002..], "{stamp}");
        check(
            &bed,
            &["logs", "--grep", "frame"],
            0,
            &["showing the last 50 of 3000 matching lines"],
        );
        bed.stop();
    }
}

#[test]
fn a_file_without_timestamps_is_searched_by_time() {
    let script = format!("echo done; until [ -e go ]; do sleep 0.02; done; {FLOOD}");
    let bed =
        up(&format!("cd \"$(dirname \"$0\")\"; {script}"), "output = { file = \"${dir}/a.log\" }");
    let first = objects(&bed.client_ok(&["logs", "--json"]))[0]["at"].as_u64().expect("a time");
    bed.wait("the clock to advance", |_| woodward::internal::os::clock::wall() > first + 1);
    bed.write("go", "");
    bed.wait("the flood", |bed| bed.read("a.log").ends_with("3000\ndone\n"));
    let between = woodward::internal::record::format::rfc3339(first + 1);
    assert_eq!(search(&bed, &["--since", &between, "a"]), (flood(), String::new()));
    assert_eq!(search(&bed, &["--until", &between, "a"]).0, ["done"]);
    bed.stop();
}

#[test]
fn files_of_logrotate_are_searched_with_and_without_a_daemon() {
    let mut bed = up("echo done", "output = { file = \"${dir}/a.log\", stamp = \"time\" }");
    bed.write("a.log.1", "2020-01-03T00:00:00.000+00:00 third\n");
    let oldest = bed.write(
        "a.log.2",
        "2020-01-01T00:00:00.000+00:00 first\n2020-01-02T02:00:00.000+02:00 second\n",
    );
    assert!(Command::new("gzip").arg(oldest).status().expect("gzip runs").success());
    let range = ["--since", "2020-01-01T12:00:00Z", "--until", "2020-01-02T00:00:00Z", "a"];
    assert_eq!(search(&bed, &range).0, ["second"]);
    assert_eq!(search(&bed, &["-n", "9", "a"]).0, ["first", "second", "third", "done"]);
    bed.write("a.log.3.gz", "damaged");
    check(&bed, &["logs", "--grep", "first"], 0, &["t/a: first", "a.log.3.gz: gzip failed"]);
    bed.client_ok(&["shutdown"]);
    bed.wait_for_exit();
    check(&bed, &["logs", "--state", "state", "t/*"], 69, &["first", "third", "done"]);
}

#[test]
fn compressed_lines_without_timestamps_are_not_reported_as_lost() {
    let bed = up("echo done", "output = { file = \"${dir}/a.log\", max_size = \"1M\", keep = 1 }");
    bed.wait("the line", |bed| bed.read("a.log") == "done\n");
    assert!(
        Command::new("gzip")
            .arg(bed.write("a.log.1", "first\n"))
            .status()
            .expect("gzip runs")
            .success()
    );

    let (lines, warnings) = search(&bed, &["--since", "1h", "a"]);
    assert_eq!(lines, ["first", "done"]);
    assert!(
        !warnings.contains("no longer stored") && warnings.contains("how far back"),
        "{warnings}"
    );
    bed.stop();
}

#[test]
fn the_last_lines_of_a_long_file_are_found() {
    let bed = up("seq 100000; echo done", "output = { file = \"${dir}/a.log\" }");
    let expected: Vec<String> =
        (98_002..=100_000).map(|n| n.to_string()).chain(["done".to_owned()]).collect();
    assert_eq!(search(&bed, &["-n", "2000", "a"]), (expected, String::new()));
    bed.stop();
}

#[test]
fn a_search_warns_about_output_that_is_no_longer_stored() {
    let small_file = "output = { file = \"${dir}/a.log\", max_size = \"4K\", keep = 1 }";
    for (keys, why) in [("", "in memory"), (small_file, "the log files begin")] {
        let bed = up(FLOOD, keys);
        let (lines, warnings) = search(&bed, &["--since", "1h", "--grep", "^frame 1$", "a"]);
        assert!(
            lines.is_empty() && warnings.contains("no longer stored") && warnings.contains(why),
            "{warnings}"
        );
        let (_, warnings) = search(&bed, &["--grep", "^frame 1$", "a"]);
        assert_eq!(
            warnings.is_empty(),
            keys == small_file,
            "rotation is no news without a range: {warnings}"
        );
        bed.stop();
    }
    let bed = up("echo done", "");
    assert_eq!(search(&bed, &["--since", "1h", "a"]), (vec!["done".to_owned()], String::new()));
    bed.stop();
}

#[test]
fn services_that_have_lost_output_share_one_warning() {
    let bed = up(
        FLOOD,
        "[[child]]\nid = 'b${n}'\neach.n = 2\ncommand = 'sh ${dir}/job.sh'\nready.log = 'done'",
    );
    let (_, text) = search(&bed, &["--grep", "fatal"]);
    assert!(
        text.starts_with("warning: output of t/a and 2 more")
            && text.matches("warning:").count() == 1,
        "{text}"
    );
    bed.stop();
}

#[test]
fn lines_keep_their_times_across_an_upgrade_and_a_crash() {
    let bed = up("echo early; sleep 1; seq 500; echo done", "");
    let before = bed.client_ok(&["logs", "--json", "-n", "502"]);
    bed.client_ok(&["upgrade"]);
    assert_eq!(bed.client_ok(&["logs", "--json", "-n", "502"]), before);

    let before = bed.client_ok(&["logs", "-n", "502"]);
    kill_the_daemon(&bed);
    assert_eq!(bed.client_ok(&["logs", "-n", "502"]), before);
    bed.stop();
}

#[test]
fn a_kill_at_the_stop_timeout_names_the_key() {
    let bed = up("trap '' TERM; echo done", "shutdown = '100ms'");
    check(&bed, &["stop", "a"], 0, &["the key `shutdown` sets the stop timeout"]);
    bed.stop();
}

#[test]
fn an_intended_kill_gives_no_advice() {
    let bed = up("echo done", "shutdown = 'brutal_kill'");
    let output = bed.client_ok(&["stop", "a"]);
    assert!(output.contains("SIGKILL") && !output.contains("stop timeout"), "{output}");
    bed.stop();
}

#[test]
fn the_excerpt_of_a_node_crash_names_the_missing_module() {
    let bed = up(
        "echo done",
        "[[child]]\nid = 'app'\ncommand = 'sh ${dir}/app.sh'\nautostart = false\nready.log = 'listening'",
    );
    let frames = "    at Module._load (node:internal/modules/cjs/loader:1038:27)\n".repeat(10);
    let trace = format!(
        "  throw err;\n  ^\n\nError: Cannot find module 'no-such-module'\nRequire stack:\n- /srv/app.js\n{frames}  \
         code: 'MODULE_NOT_FOUND',\n  requireStack: [ '/srv/app.js' ]\n}}\n\nNode.js v20.20.2"
    );
    bed.write("app.sh", &format!("cat <<END\n{trace}\nEND\nexit 1"));

    let error = "Error: Cannot find module 'no-such-module'";
    check(&bed, &["start", "app"], 1, &[error]);
    check(&bed, &["why", "app"], 0, &[error]);
    let status = bed.client(&["status", "app"]);
    assert!(String::from_utf8_lossy(&status.stdout).contains(error), "{status:?}");
    check(&bed, &["events", "--json"], 0, &[error]);
    bed.stop();
}

#[test]
fn the_last_lines_of_a_crash_outlive_the_daemon() {
    let first_run = "cd \"$(dirname \"$0\")\"; if mkdir ran; then echo disk is full; else seq 3000; fi 2>/dev/null; echo done";
    let mut bed = up(first_run, "");
    kill(bed.pid("t/a"), libc::SIGKILL);
    bed.wait("the restart", |bed| bed.row("t/a")["restarts"] == 1 && bed.state("t/a") == "up");
    check(&bed, &["why", "a"], 0, &["disk is full"]);
    kill_the_daemon(&bed);
    check(&bed, &["why", "a"], 0, &["disk is full"]);
    bed.client_ok(&["shutdown"]);
    bed.wait_for_exit();
    check(&bed, &["events", "--json", "--state", "state", "a"], 69, &["disk is full"]);
}

#[test]
fn logs_and_events_take_patterns_several_paths_and_filters() {
    let bed = Bed::up(TREE);
    bed.wait("the lines", |bed| bed.client_ok(&["logs"]).lines().count() == 2);
    let paths = |args: &[&str]| -> Vec<String> {
        let found = objects(&bed.client_ok(&[args, &["--json"]].concat()));
        found.iter().map(|object| object["path"].as_str().expect("a path").to_owned()).collect()
    };
    assert_eq!(paths(&["logs", "pair/*"]), ["t/pair/first"]);
    assert_eq!(paths(&["logs", "w?b", "web", "first"]), ["t/web", "t/pair/first"]);
    assert_eq!(
        paths(&["events", "--grep", "^started, pid", "web", "sec*"]),
        ["t/web", "t/pair/second"]
    );
    assert_eq!(paths(&["events", "--grep", "^started, pid", "-n", "1"]), ["t/pair/second"]);
    assert_eq!(paths(&["events", "--until", "1h"]), [""; 0]);
    for command in ["logs", "events"] {
        check(&bed, &[command, "x*"], 64, &["no path matches"]);
        check(&bed, &[command, "--grep", "("], 64, &["cannot read --grep (: unclosed group"]);
        check(
            &bed,
            &[command, "--since", "1m", "--until", "1h"],
            64,
            &["--since is later than --until"],
        );
    }
    bed.stop();
}

#[test]
fn a_range_between_two_times_of_day_may_include_the_present() {
    const HOUR_MS: u64 = 3_600_000;
    let bed = up("echo done", "");
    bed.client_ok(&["stop", "a"]);
    let time_of_day = |at: u64| woodward::internal::record::format::rfc3339(at)[11..16].to_owned();
    let now = woodward::internal::os::clock::wall();
    let (since, until) = (time_of_day(now - HOUR_MS), time_of_day(now + HOUR_MS));
    for (command, text) in [("logs", "done"), ("events", "started"), ("incidents", "stopped by")] {
        let args = [command, "--since", since.as_str(), "--until", until.as_str()];
        let out = bed.command().env("TZ", "UTC").args(args).output().expect("woodward starts");
        assert!(
            out.status.success() && String::from_utf8_lossy(&out.stdout).contains(text),
            "{out:?}"
        );
    }
    bed.stop();
}

#[test]
fn following_a_range_that_has_ended_returns() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    for command in ["logs", "events"] {
        let mut follow = bed.command();
        follow.args([command, "-f", "--until", "1h"]).stderr(std::process::Stdio::null());
        let mut follower = follow.spawn().expect("woodward starts");
        let status = crate::support::wait::until_some(command, || {
            follower.try_wait().expect("it is our child")
        });
        assert!(status.success());
    }
    bed.stop();
}

#[test]
fn following_ends_at_the_time_of_until() {
    let bed = up("echo done", "");
    for (command, text) in [("logs", "done"), ("events", "started")] {
        let until = woodward::internal::record::format::rfc3339(
            woodward::internal::os::clock::wall() + 1000,
        );
        check(&bed, &[command, "-f", "--until", &until], 0, &[text]);
    }
    bed.stop();
}

#[test]
fn the_history_of_a_tree_that_gave_up_is_found_by_following_the_hints() {
    let mut bed =
        Bed::up("id = \"t\"\nintensity = 0\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    kill(bed.pid("t/a"), libc::SIGKILL);
    bed.wait_for_exit();
    let (run, other) = (bed.path().join("run"), bed.path().join("other"));
    bed.settings(&format!("runtime_directory = {run:?}\nstate_directory = {other:?}\n"));

    for command in ["why", "events", "logs"] {
        check(&bed, &[command], 69, &["add --state DIR"]);
    }
    check(&bed, &["is-up", "--state", "state"], 69, &["gave up", "woodward why t --state state"]);
    check(&bed, &["why", "t", "--state", "state"], 69, &["SIGKILL"]);
}
