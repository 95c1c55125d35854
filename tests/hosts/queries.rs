//! `status`, `is-up`, `logs`, `events` and `why`, and hosts that cannot be reached.

use std::fs::{self, File};
use std::net::TcpListener;

use super::TREE;
use super::ssh::Operator;
use crate::support::bed::{Bed, free_port, program, write_program};
use crate::support::wait;

#[test]
fn status_has_a_line_per_host_with_problems_first() {
    let operator = Operator::new("antennas = [\"a\", \"b\"]\nother = [\"down\"]");
    let (_a, b) = (operator.host("a", TREE), operator.host("b", TREE));
    operator.configure("down", &format!("Port {}", free_port()));
    operator.run(0, &["is-up", "-H", "antennas"]);
    assert_eq!(operator.logins(), 2, "a command connects to each host once");
    b.client_ok(&["stop", "web"]);

    let ran = operator.run(69, &["status", "-H", "all"]);
    let starts: Vec<Vec<&str>> = ran
        .stdout
        .lines()
        .skip(1)
        .take(3)
        .map(|line| line.split_whitespace().take(3).collect())
        .collect();
    let stopped = b.row("t")["condition"].as_str().expect("a condition").to_owned();
    assert_eq!(
        starts,
        [["down", "unknown", "-"], ["b", &stopped, "0/1"], ["a", "healthy", "1/1"]],
        "{}",
        ran.stdout
    );
    ran.shows("Connection refused");

    let hosts =
        operator.run(0, &["status", "web", "-H", "[ab]", "--json", "--parallel", "1"]).json();
    assert_eq!((&hosts[0]["host"], &hosts[0]["condition"]), (&"b".into(), &"stopped".into()));
    assert_eq!(
        (&hosts[1]["rows"][0]["path"], &hosts[1]["rows"][0]["state"]),
        (&"t/web".into(), &"up".into())
    );

    let up = operator.run(1, &["is-up", "--json", "-H", "all"]).json();
    assert_eq!(
        (&up["up"], &up["hosts"][0]["up"], &up["hosts"][2]["up"]),
        (&false.into(), &true.into(), &false.into())
    );
    assert!(up["hosts"][1]["missing"].to_string().contains("t/web"), "{up}");
    operator.run(0, &["-H", "b", "why", "web"]).shows("stopped by root");
    operator.run(64, &["status", "wbe", "-H", "a"]).shows("cannot find wbe");
}

#[test]
fn status_lists_the_open_problems_of_each_host() {
    let operator = Operator::new("antennas = [\"a\", \"b\"]");
    let tree =
        "id = 't'\nchild = [{ id = 'web', command = 'sleep 1000', limit = { intensity = 0 } }]";
    let _a = operator.host("a", tree);
    let b = operator.host("b", tree);

    b.client_ok(&["signal", "web", "KILL"]);
    b.wait("the service to be parked", |b| b.state("t/web") == "parked");

    operator.run(0, &["status", "-H", "antennas"]).shows("1 problem on b:");
    let hosts = operator.run(0, &["status", "-H", "antennas", "--json"]).json();
    assert_eq!(hosts[0]["open_problems"][0]["path"], "t/web");
    assert_eq!(hosts[1]["open_problems"], serde_json::json!([]));
}

#[test]
fn a_host_without_a_usable_woodward_gets_a_clear_message() {
    let operator = Operator::new("");
    let dir = |name: &str| {
        fs::create_dir(operator.bed.path().join(name)).expect("a directory can be made");
        operator.bed.path().join(name)
    };
    operator.add_with("bare", &dir("empty"), "");
    operator
        .run(69, &["status", "-H", "bare"])
        .shows("cannot reach bare: woodward is not installed there");
    // To an earlier release, the bridge is an unknown command.
    let old = dir("old");
    write_program(
        &old.join("woodward"),
        &format!("#!/bin/sh\nexec {} unknown-$1\n", program().display()),
    );
    operator.add_with("old", &old, "");
    operator
        .run(69, &["upgrade", "-H", "old"])
        .shows("old unknown cannot reach old: its woodward is too old");
    let idle = Bed::new();
    operator.add("idle", &idle);
    operator
        .run(69, &["status", "-H", "idle,bare"])
        .shows("idle stopped - - woodward is not running");

    let silent = TcpListener::bind("127.0.0.1:0").expect("a port is free");
    operator
        .configure("silent", &format!("Port {}", silent.local_addr().expect("it is bound").port()));
    operator
        .run(75, &["status", "-H", "silent", "--host-timeout", "200ms"])
        .shows("no answer within");
    assert_eq!(operator.bed.leftovers().iter().filter(|line| line.contains(" silent ")).count(), 0);
}

#[test]
fn invalid_host_names_are_refused_before_ssh_runs() {
    let mut operator = Bed::new();
    operator.settings("ssh_command = \"sh -c 'touch ran'\"\n");
    for name in ["-oProxyCommand=x", "a;b", "$(id)", "a b", "u@-x", "all", "x*"] {
        assert_eq!(
            operator.client(&["status", &format!("--host={name}")]).status.code(),
            Some(64),
            "{name}"
        );
    }
    operator.settings("ssh_command = \"sh -c 'touch ran'\"\n[hosts]\nantennas = [\"-v\"]\n");
    let out = operator.client(&["status", "-H", "antennas"]);
    let stderr = String::from_utf8_lossy(&out.stderr);
    assert!(
        out.status.code() == Some(78)
            && stderr.contains("woodward.toml:3:1: error: hosts.antennas"),
        "{stderr}"
    );
    assert!(!operator.path().join("ran").exists());
}

#[test]
fn logs_and_events_are_merged_by_time_and_followed() {
    let operator = Operator::new("both = [\"a\", \"b\"]");
    let restart = |host: &Bed| {
        host.client_ok(&["restart", "web"]);
        let line = format!("started {}", host.pid("t/web"));
        host.wait("its output", |host| host.client_ok(&["logs"]).contains(&line));
        line
    };
    let (a, b) = (operator.host("a", TREE), operator.host("b", TREE));
    let expected = [("a", restart(&a)), ("b", restart(&b)), ("a", restart(&a))];
    let lines = operator
        .run(0, &["logs", "-n", "3", "--grep", "started", "--json", "-H", "all"])
        .json_lines();
    let found: Vec<(&str, String)> = lines
        .iter()
        .map(|line| (line["host"].as_str().unwrap(), line["text"].as_str().unwrap().to_owned()))
        .collect();
    assert_eq!(found, expected);
    operator.run(0, &["events", "web", "-H", "all"]).shows("a:t/web").shows("b:t/web");

    let output = File::create(operator.bed.path().join("followed")).expect("a file can be made");
    let errors = output.try_clone().expect("a descriptor can be duplicated");
    let mut follower = operator
        .command(&["logs", "-f", "-H", "all"])
        .stdout(output)
        .stderr(errors)
        .spawn()
        .expect("it starts");
    let shows = |text: &str| wait::until(text, || operator.bed.read("followed").contains(text));
    shows(&format!("a:t/web: {}", expected[2].1));
    a.stop();
    shows("\na: ");
    shows(&format!("b:t/web: {}", restart(&b)));
    follower.kill().expect("it is still following the other host");
    follower.wait().expect("it exits");
    wait::until("the command on the host to exit", || !follows_on(&b));
}

/// Returns whether a `logs` command that the bridge started is still connected to the host's
/// daemon.
fn follows_on(host: &Bed) -> bool {
    let socket = format!("WOODWARD_SOCKET={}", host.socket().display());
    fs::read_dir("/proc").expect("/proc is there").flatten().any(|process| {
        let environment =
            String::from_utf8_lossy(&fs::read(process.path().join("environ")).unwrap_or_default())
                .into_owned();
        environment.contains(&socket) && environment.contains("WOODWARD_REQUESTER=")
    })
}

#[test]
fn all_daemons_of_a_host_are_reached_through_one_connection() {
    let (operator, mut host) = (Operator::new(""), Bed::new());
    let dir = host.path().display().to_string();
    host.settings(&format!("runtime_directory = \"{dir}/run\"\nstate_directory = \"{dir}/lib\"\n"));
    let local = |args: &[&str]| {
        let out =
            host.command().env_remove("WOODWARD_SOCKET").args(args).output().expect("it starts");
        assert!(out.status.success(), "{out:?}");
    };
    let trees = ["hosts-one", "hosts-two"];
    for id in trees {
        host.write(&format!("{id}.toml"), &TREE.replace("\"t\"", &format!("\"{id}\"")));
        local(&["run", "-d", &format!("{id}.toml")]);
    }
    operator.add_with(
        "h",
        &operator.bed.path().join("bin"),
        &format!("WOODWARD_SETTINGS={dir}/woodward.toml"),
    );
    operator
        .run(0, &["restart", "hosts-*/web", "-H", "h"])
        .shows("h: hosts-one/web is up")
        .shows("h: hosts-two/web is up")
        .shows("h done");
    assert_eq!(operator.logins(), 1);
    operator.run(0, &["shutdown", trees[0], trees[1], "-H", "h"]);
    wait::until("both daemons to exit", || host.leftovers().is_empty());
}
