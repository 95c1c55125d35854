//! Tests that every route judges a start by the same rule, and reports only what it has checked.

use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};

use serde_json::Value;
use woodward::embed::{Builder, State};

use super::check;
use crate::support::bed::{Bed, is_alive, kill};
use crate::support::daemon::kill_the_daemon;

#[derive(Clone, Copy, PartialEq)]
enum Quality {
    Good,
    NeverReady,
    ExitsAfterReadiness,
}

struct Release {
    script: &'static str,
    keys: &'static str,
    /// The nearest options of a `supervisord.conf`.
    options: &'static str,
    quality: Quality,
}

const RELEASES: [Release; 8] = [
    Release { script: "exec sleep 1000", keys: "", options: "", quality: Quality::Good },
    Release {
        script: "sleep 0.3; echo ok; exec sleep 1000",
        keys: "ready.log = 'ok'\nlimit.min_uptime = '1200ms'",
        options: "startsecs=2",
        quality: Quality::Good,
    },
    Release {
        script: "exit 0",
        keys: "restart = 'transient'",
        options: "startsecs=0",
        quality: Quality::Good,
    },
    Release {
        script: "exit 24",
        keys: "restart = 'transient'\nsuccess_exit_status = [24]",
        options: "startsecs=0\nexitcodes=24",
        quality: Quality::Good,
    },
    Release {
        script: "exit 3",
        keys: "ready.log = 'ok'",
        options: "startsecs=3600",
        quality: Quality::NeverReady,
    },
    Release { script: "exit 1", keys: "", options: "", quality: Quality::ExitsAfterReadiness },
    Release {
        script: "exit 0",
        keys: "restart = 'permanent'",
        options: "",
        quality: Quality::ExitsAfterReadiness,
    },
    Release {
        script: "sleep 1.2; exit 1",
        keys: "limit.min_uptime = '1h'",
        options: "startsecs=3600",
        quality: Quality::ExitsAfterReadiness,
    },
];

/// The name of a route, and whether it has reported success.
type Answer = (&'static str, bool);

impl Release {
    /// Returns a directory in which this release is installed as the service `t/a`.
    fn install(&self) -> Bed {
        let bed = Bed::new();
        let script = bed.write("service", self.script);
        let tree = format!(
            "id = 't'\nvars.n = '0'\n[[child]]\nid = 'other'\ncommand = 'sleep 1000'\n\
             [[child]]\nid = 'a'\ncommand = ['sh', {script:?}, '${{n}}']\nbackoff = false\nlimit.intensity = 1\n{}",
            self.keys
        );
        bed.write("tree.toml", &tree);
        bed
    }

    fn first_start(&self) -> Vec<Answer> {
        let detached = self.install();
        let run = succeeds(&detached, &["run", "-d", "tree.toml", "--state", "state"]);
        detached.client_ok(&["shutdown"]);

        let mut bed = self.install();
        bed.run(&["tree.toml"]);
        // With a path, the command leaves the first revision to its own judge.
        let is_up = succeeds(&bed, &["is-up", "t", "--wait", "10m"]);
        let revision = outcome_of_last_revision(&bed) == "live";
        bed.stop();

        vec![("run -d", run), ("is-up --wait", is_up), ("the first revision", revision)]
    }

    fn commands(&self) -> Vec<Answer> {
        let mut bed = self.install();
        let previous = format!("echo $$ > {:?}; echo ok; exec sleep 1000", bed.path().join("pid"));
        bed.write("service", &previous);
        bed.run(&["tree.toml"]);
        bed.wait_until_up();

        let mut answers = Vec::new();
        for command in [
            &["apply", "--var", "n=1"][..],
            &["rollback", "--to", "1"],
            &["restart", "a"],
            &["start", "a"],
        ] {
            bed.write("service", &previous);
            if !answers.is_empty() {
                bed.client_ok(&["stop", "a"]);
                bed.client_ok(&["start", "a", "--no-wait"]);
            }
            bed.wait("the previous release", |bed| {
                let row = bed.row("t/a");
                row["state"] == "up" && bed.read("pid") == format!("{}\n", row["pid"])
            });

            if command[0] == "start" {
                bed.client_ok(&["stop", "a"]);
            }
            bed.write("service", self.script);
            answers.push((command[0], succeeds(&bed, command)));
        }

        bed.stop();
        answers
    }

    fn supervisorctl(&self) -> Vec<Answer> {
        let mut bed = self.install();
        let script = bed.path().join("service");
        bed.write(
            "site.conf",
            &format!(
                "[supervisord]\n[program:a]\ncommand=sh {}\nautostart=false\n{}\n",
                script.display(),
                self.options
            ),
        );
        bed.run(&["site.conf"]);
        bed.wait_until_up();

        let code = supervisorctl(&bed, &["start", "a"]);
        assert!(matches!(code, 0 | 7), "supervisorctl exited with {code}");
        bed.stop();
        vec![("supervisorctl start", code == 0)]
    }

    fn library(&self) -> Vec<Answer> {
        // The library returns at readiness, so its answer depends on how soon the exit follows.
        if self.quality == Quality::ExitsAfterReadiness {
            return Vec::new();
        }

        let bed = self.install();
        // This runtime has no timers, which the library must not need.
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async {
            let builder = Builder::read(bed.path().join("tree.toml")).expect("the tree is valid");
            let running = builder.start().await.expect("the tree starts");
            let ready = running.ready().await;

            running.stop_child("a").await.expect("the service stops");
            let started = running.start_child_again("a").await.is_ok();
            running.stop().await.expect("the tree stops");
            vec![("ready()", ready), ("start_child_again()", started)]
        })
    }
}

/// Returns whether a command exits with 0 rather than 1. A success must not mention a failure.
fn succeeds(bed: &Bed, args: &[&str]) -> bool {
    let output = bed.client(args);
    let errors = String::from_utf8_lossy(&output.stderr);
    match output.status.code() {
        Some(0) if !errors.contains("failed") => true,
        Some(1) if errors.contains("t/a") => false,
        code => panic!("woodward {args:?} exited with {code:?}: {errors}"),
    }
}

fn supervisorctl(bed: &Bed, args: &[&str]) -> i32 {
    let output = bed.command().arg0("supervisorctl").args(["-c", "site.conf"]).args(args).output();
    output.expect("it starts").status.code().expect("it exits")
}

fn outcome_of_last_revision(bed: &Bed) -> Value {
    let last = |bed: &Bed| {
        let all: Value =
            serde_json::from_str(&bed.client_ok(&["revisions", "--json"])).expect("JSON");
        all[0]["state"].clone()
    };
    bed.wait("the outcome", |bed| last(bed).as_str().is_some_and(|state| state != "switching"));
    last(bed)
}

/// Starts a command whose standard error goes to the file `errors`.
fn spawn(bed: &Bed, args: &[&str]) -> Child {
    let errors = std::fs::File::create(bed.path().join("errors")).expect("a file can be created");
    bed.command().args(args).stdout(Stdio::null()).stderr(errors).spawn().expect("it starts")
}

#[test]
fn every_route_gives_the_same_answer_for_each_release() {
    std::thread::scope(|scope| {
        for release in &RELEASES {
            scope.spawn(move || {
                let mut answers = [
                    release.first_start(),
                    release.commands(),
                    release.supervisorctl(),
                    release.library(),
                ]
                .concat();
                answers.retain(|(_, has_succeeded)| {
                    *has_succeeded != (release.quality == Quality::Good)
                });
                assert_eq!(
                    answers,
                    [],
                    "wrong answers for {:?} with {:?}",
                    release.script,
                    release.keys
                );
            });
        }
    });
}

#[test]
fn an_apply_names_the_uptime_that_it_waits_for_and_the_next_daemon_waits_on() {
    let bed = Bed::up("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'");
    bed.write(
        "tree.toml",
        "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 2000'\nlimit = { min_uptime = '1h', intensity = 0 }",
    );
    let mut apply = spawn(&bed, &["apply", "--rollback"]);
    bed.wait("the message", |bed| bed.read("errors").contains("waiting for t/a to stay up for 1h"));

    kill_the_daemon(&bed);
    kill(bed.pid("t/a"), libc::SIGKILL);
    assert_eq!(apply.wait().expect("it exits").code(), Some(1), "{}", bed.read("errors"));
    assert!(bed.read("errors").contains("rolled back"), "{}", bed.read("errors"));
    bed.stop();
}

#[test]
fn a_program_that_becomes_fatal_after_a_daemon_crash_fails_its_revision() {
    let mut bed = Bed::new();
    let first = "[supervisord]\n[program:web]\ncommand=sleep 1000\n";
    bed.write("site.conf", first);
    bed.run(&["site.conf"]);
    bed.wait_until_up();

    bed.write(
        "site.conf",
        &format!("{first}[program:new]\ncommand=sleep 1000\nstartsecs=3600\nstartretries=0\n"),
    );
    assert_eq!(supervisorctl(&bed, &["update"]), 0);
    bed.wait("the program", |bed| {
        bed.status()
            .iter()
            .any(|row| row["path"] == "site/priority-999/new" && row["state"] == "up")
    });

    kill_the_daemon(&bed);
    kill(bed.pid("site/priority-999/new"), libc::SIGKILL);
    assert_eq!(outcome_of_last_revision(&bed), "failed");
    bed.stop();
}

#[test]
fn a_shutdown_fails_if_services_outlive_the_keeper() {
    let mut bed = Bed::up(
        "id = 't'\n[[child]]\nid = 'db'\ncommand = ['sh', '-c', 'sleep 1000 & echo $! >helper; wait']\n\
         [[child]]\nid = 'web'\nshutdown = '1h'\n\
         ready.log = 'ok'\ncommand = ['sh', '-c', 'trap \"\" TERM; echo ok; exec sleep 1000']",
    );
    let db = bed.pid("t/db");
    bed.wait("the helper", |bed| bed.read("helper").ends_with('\n'));
    let mut shutdown = spawn(&bed, &["shutdown"]);
    bed.wait("the message", |bed| bed.read("errors").contains("waiting for t/web to stop"));

    bed.kill_keeper();
    assert_eq!(shutdown.wait().expect("it exits").code(), Some(1));
    for pid in [db.to_string(), bed.read("helper").trim().to_owned()] {
        assert!(bed.read("errors").contains(&format!("t/db, pid {pid}")), "{}", bed.read("errors"));
    }

    check(&bed, &["sweep", "tree.toml", "--state", "state", "--within", "100ms"], 0, &[]);
    bed.wait("the exit", |_| !is_alive(db));
}

#[test]
fn a_shutdown_notices_a_name_that_is_not_utf8_and_an_exited_main_thread() {
    let mut bed = Bed::up(
        r#"
id = 't'
[[child]]
id = 'cut'
ready.log = 'ok'
command = ['sh', '-c', 'printf "gr\303" >/proc/self/comm; echo ok; sleep 1000 & wait']
[[child]]
id = 'threads'
command = ['python3', '-c', """
import ctypes, threading, time
threading.Thread(target=time.sleep, args=[1000]).start()
ctypes.CDLL(None).pthread_exit(None)"""]
[[child]]
id = 'last'
shutdown = '1h'
ready.log = 'ok'
command = ['sh', '-c', 'trap "" TERM; echo ok; exec sleep 1000']
"#,
    );
    let (cut, threads) = (bed.pid("t/cut"), bed.pid("t/threads"));
    let stat = |pid| std::fs::read(format!("/proc/{pid}/stat")).expect("the process exists");
    assert!(String::from_utf8(stat(cut)).is_err());
    bed.wait("the main thread's exit", |_| {
        String::from_utf8_lossy(&stat(threads)).contains(") Z ")
    });
    let mut shutdown = spawn(&bed, &["shutdown"]);
    bed.wait("the message", |bed| bed.read("errors").contains("waiting for t/last to stop"));

    bed.kill_keeper();
    assert_eq!(shutdown.wait().expect("it exits").code(), Some(1));
    for service in [format!("t/cut, pid {cut}"), format!("t/threads, pid {threads}")] {
        assert!(bed.read("errors").contains(&service), "{}", bed.read("errors"));
    }

    check(&bed, &["sweep", "tree.toml", "--state", "state", "--within", "100ms"], 0, &[]);
}

#[tokio::test]
async fn the_library_does_not_wait_for_a_stopped_child() {
    let bed = Bed::new();
    let file = bed.write(
        "tree.toml",
        "id = 't'\norder = 'dependencies'\n[[child]]\nid = 'db'\ncommand = 'sleep 1000'\n\
         [[child]]\nid = 'web'\nafter = ['db']\ncommand = 'sleep 1000'",
    );
    let running =
        Builder::read(file).expect("the tree is valid").start().await.expect("the tree starts");
    assert!(running.ready().await);

    running.stop_child("web").await.expect("it stops");
    running.stop_child("db").await.expect("it stops");
    assert!(!running.ready().await);
    let refused = running.start_child_again("web").await.expect_err("its dependency is stopped");
    assert!(refused.why.starts_with("its dependency t/db is stopped"), "{refused}");

    running.start_child_again("db").await.expect("it starts");
    assert!(running.ready().await);
    assert_eq!(tokio::time::timeout(std::time::Duration::ZERO, running.ready()).await, Ok(true));
    assert_eq!(running.status().row("t/web").map(|row| row.state), Some(State::Up));
    running.stop().await.expect("the tree stops");
}

/// The workers of the old release keep crashing while the apply waits for `app` to stop.
#[test]
fn crashes_of_the_old_release_do_not_fail_a_good_apply() {
    let tree = r#"
id = "t"
order = "dependencies"
vars.release = "1"
defaults.limit = { intensity = LIMIT, exhausted = "park" }
defaults.ready.log = "ready"
[[child]]
id = "app"
command = ["sh", "-c", "trap ': >bad${release}; sleep 2; exit' TERM; echo ready; while :; do sleep 0.1; done"]
[[child]]
id = "worker${n}"
each.n = 2
command = ["sh", "-c", "echo ready; sleep 0.2; until test -e bad${release}; do sleep 0.1; done; exit 1"]
"#;

    // With the lower limit, they are parked before their turn.
    for limit in ["1000", "1"] {
        let bed = Bed::up(&tree.replace("LIMIT", limit));
        check(&bed, &["apply", "--var", "release=2"], 0, &["t is up"]);
    }
}
