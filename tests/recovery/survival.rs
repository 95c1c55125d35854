//! The daemon dies, and the services keep running.

use std::cell::RefCell;
use std::fs;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use crate::support::bed::{Bed, is_alive, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};

fn three_services() -> String {
    let child = |id: &str| {
        format!(
            "[[child]]\nid = {id:?}\ncommand = [\"sh\", \"-c\", \"echo {id} >> log; exec sleep 1000\"]\n"
        )
    };
    format!("id = \"t\"\nintensity = 1000\n{}{}{}", child("a"), child("b"), child("c"))
}

/// Returns the logged starts, sorted because services that start in order may still write out of
/// order.
fn starts(bed: &Bed) -> Vec<String> {
    let mut all: Vec<String> = bed.read("log").lines().map(String::from).collect();
    all.sort();
    all
}

#[test]
fn services_survive_their_daemon_with_pid_and_generation() {
    let bed = Bed::up(&three_services());
    let paths = ["t/a", "t/b", "t/c"];
    let before = paths.map(|path| (bed.pid(path), bed.generation(path)));
    for _ in 0..3 {
        kill_the_daemon(&bed);
        bed.wait_until_up();
        assert_eq!(paths.map(|path| (bed.pid(path), bed.generation(path))), before);
    }
    bed.wait("each start to have said so once", |bed| starts(bed) == ["a", "b", "c"]);
    kill(before[1].0, libc::SIGKILL);
    bed.wait("the restart", |bed| {
        bed.row("t/b")["pid"].as_i64().is_some_and(|pid| pid != i64::from(before[1].0))
    });
    assert!(bed.generation("t/b") > before[1].1);
    bed.stop();
}

#[test]
fn a_new_daemon_adopts_services_after_the_run_state_was_deleted() {
    let bed = Bed::up(&three_services());
    let before = (bed.pid("t/a"), bed.generation("t/a"));
    fs::remove_dir_all(bed.path().join("state/t/run")).expect("removed");
    kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!((bed.pid("t/a"), bed.generation("t/a")), before);
    bed.stop();
}

#[test]
fn a_service_that_exited_without_a_daemon_is_restarted() {
    let bed = Bed::up(&three_services());
    bed.wait("the first starts to have said so", |bed| starts(bed) == ["a", "b", "c"]);
    let (old, service) = (daemon_pid(&bed).expect("a daemon runs"), bed.pid("t/b"));
    kill(old, libc::SIGSTOP);
    kill(service, libc::SIGKILL);
    kill(old, libc::SIGKILL);
    bed.wait("the restart", |bed| {
        bed.client(&["status", "--json"]).status.success()
            && bed.row("t/b")["pid"].as_i64().is_some_and(|pid| pid != i64::from(service))
    });
    bed.wait_until_up();
    bed.wait("each start to have said so once", |bed| starts(bed) == ["a", "b", "b", "c"]);
    bed.stop();
}

#[test]
fn a_frozen_daemon_of_a_silent_tree_is_replaced_when_it_has_something_to_do() {
    let service = "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n";
    let exits = Bed::up(service);
    let is_checked = Bed::up(&format!("{service}health = {{ exec = \"true\", every = \"2s\" }}\n"));
    let pid = exits.pid("t/a");

    let frozen = [&exits, &is_checked].map(|bed| (bed, daemon_pid(bed).expect("a daemon runs")));
    for (_, daemon) in frozen.iter() {
        kill(*daemon, libc::SIGSTOP);
    }
    kill(pid, libc::SIGKILL);

    for (bed, daemon) in frozen {
        bed.wait("another daemon", |bed| daemon_pid(bed).is_some_and(|now| now != daemon));
        bed.wait_until_up();
    }
    assert_ne!(exits.pid("t/a"), pid);
    exits.stop();
    is_checked.stop();
}

#[test]
fn the_keeper_of_an_idle_tree_stops_waking_up() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    bed.client_ok(&["restart", "a"]);
    let switches = || {
        let status = fs::read_to_string(format!("/proc/{}/status", bed.keeper_pid()))
            .expect("the keeper runs");
        status
            .lines()
            .find(|line| line.starts_with("voluntary_ctxt_switches"))
            .expect("a count")
            .to_owned()
    };

    // The span is longer than the interval of any timer in the keeper.
    bed.wait("a quiet keeper", |_| {
        let before = switches();
        std::thread::sleep(std::time::Duration::from_secs(7));
        switches() == before
    });
    bed.stop();
}

/// Moves the processes of a service into the cgroup that the first release would have used:
/// `t/s/17` instead of `t/s+17`.
fn move_to_legacy_cgroup(bed: &Bed, path: &str, processes: &[i32]) {
    let own = bed.cgroup_dir(path);
    let id = path.rsplit('/').next().expect("a path has an id");
    let group = own.with_file_name(id).join(bed.generation(path).to_string());
    fs::create_dir_all(&group).expect("a cgroup can be created");
    for pid in processes {
        fs::write(group.join("cgroup.procs"), pid.to_string()).expect("a process can be moved");
    }
    fs::remove_dir(own).expect("the cgroup is empty");
}

#[test]
fn leftover_processes_of_an_adopted_service_are_still_killed_as_root() {
    let script =
        "[ -e again ] || { touch again; exit 3; }; setsid sleep 1000 & echo $! > left; wait";
    let mut bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\ncommand = [\"sh\", \"-c\", {script:?}]\n"
    ));
    let tree = bed.path().join("tree.toml").display().to_string();
    for death in ["daemon", "keeper", "daemon of the first release"] {
        bed.wait("a leftover process", |bed| bed.read("left").ends_with('\n'));
        let (service, left) = (bed.pid("t/s"), bed.read("left").trim().parse().expect("a process"));
        if death == "keeper" {
            bed.kill_keeper();
            bed.run(&[&tree]);
        } else {
            if death.contains("first") {
                move_to_legacy_cgroup(&bed, "t/s", &[service, left]);
            }
            kill_the_daemon(&bed);
        }
        bed.wait_until_up();
        assert_eq!(
            (bed.pid("t/s"), is_alive(left)),
            (service, true),
            "after the death of the {death}"
        );
        fs::remove_file(bed.path().join("left")).expect("it is there");
        kill(service, libc::SIGTERM);
        bed.wait("the next start", |bed| {
            bed.row("t/s")["pid"].as_i64().is_some_and(|pid| pid != i64::from(service))
        });
        assert!(!is_alive(left), "after the death of the {death}");
    }
    bed.stop();
}

#[test]
fn detached_jobs_survive_adoption_and_stop_with_woodward_as_root() {
    let script = "setsid sleep 1000 & echo $! >> jobs; exec sleep 1000";
    let mut bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\nstop.kill = \"process\"\ncommand = [\"sh\", \"-c\", {script:?}]\n"
    ));
    let tree = bed.path().join("tree.toml").display().to_string();
    let jobs = |bed: &Bed| -> Vec<i32> {
        bed.read("jobs").lines().map(|line| line.parse().expect("a process")).collect()
    };
    bed.wait("the first job", |bed| jobs(bed).len() == 1);
    bed.client_ok(&["restart", "t/s"]);
    for (round, death) in ["daemon", "keeper", "daemon", "keeper"].into_iter().enumerate() {
        bed.wait_until_up();
        bed.wait("the job of this start", |bed| jobs(bed).len() == round + 2);
        let is_stopped = round > 1;
        if is_stopped {
            bed.client_ok(&["stop", "t/s"]);
        }
        if death == "keeper" {
            bed.kill_keeper();
            bed.run(&[&tree]);
            bed.wait("the next daemon", |bed| bed.client(&["status", "--json"]).status.success());
        } else {
            kill_the_daemon(&bed);
        }
        assert!(
            jobs(&bed).into_iter().all(is_alive),
            "after the death of the {death}, stopped: {is_stopped}"
        );
        bed.client_ok(&[if is_stopped { "start" } else { "restart" }, "t/s"]);
    }
    bed.wait("the last job", |bed| jobs(bed).len() == 6);
    let all = jobs(&bed);
    assert!(all.iter().copied().all(is_alive), "after all starts");
    bed.stop();
    assert!(!all.into_iter().any(is_alive), "an ordered stop leaves nothing");
}

#[test]
fn the_next_keeper_does_not_rerun_a_oneshot_with_a_detached_job_as_root() {
    let mut bed = Bed::up(
        "id = \"t\"\n[[child]]\nid = \"s\"\nkind = \"oneshot\"\nstop.kill = \"process\"\n\
         command = [\"sh\", \"-c\", \"setsid sleep 1000 & echo $! >> jobs\"]\n",
    );
    let tree = bed.path().join("tree.toml").display().to_string();
    bed.wait("its end", |bed| bed.state("t/s") == "done");
    bed.kill_keeper();
    bed.run(&[&tree]);
    bed.wait("the next daemon", |bed| bed.client(&["status", "--json"]).status.success());
    bed.wait("what it was", |bed| bed.state("t/s") == "done");
    let jobs = bed.read("jobs");
    assert!(jobs.trim().parse().is_ok_and(is_alive), "one job, and the same: {jobs}");
    bed.stop();
}

#[test]
fn a_service_removed_from_the_file_is_stopped() {
    let mut bed = Bed::up(&three_services());
    let (kept, dropped) = (bed.pid("t/a"), bed.pid("t/c"));
    bed.kill_keeper();
    let tree = three_services();
    // The same command line would only take over.
    let file = bed.write("other.toml", tree.rsplit_once("[[child]]").expect("three children").0);
    bed.run(&[file.as_os_str()]);
    bed.wait("the end of c", |_| !is_alive(dropped));
    bed.wait_until_up();
    assert_eq!(bed.pid("t/a"), kept);
    assert_eq!(bed.status().len(), 3);
    bed.stop();
}

#[test]
fn a_new_daemon_keeps_services_running_despite_a_broken_tree_file() {
    let bed = Bed::up(&three_services());
    let before = ["t/a", "t/b", "t/c"].map(|path| bed.pid(path));
    bed.write("tree.toml", "id = ");
    kill_the_daemon(&bed);
    bed.wait_until_up();
    assert_eq!(["t/a", "t/b", "t/c"].map(|path| bed.pid(path)), before);
    bed.stop();
}

#[test]
fn a_new_keeper_adopts_services_despite_a_broken_tree_file() {
    let mut bed = Bed::up(&three_services());
    let before = ["t/a", "t/b", "t/c"].map(|path| bed.pid(path));
    bed.kill_keeper();
    let file = bed.write("tree.toml", &three_services().replace("[[child]]", "[[child]"));
    bed.run(&[file.as_os_str()]);
    bed.wait_until_up();
    assert_eq!(["t/a", "t/b", "t/c"].map(|path| bed.pid(path)), before);
    assert!(
        bed.output().contains("the last applied configuration stays in effect"),
        "{}",
        bed.output()
    );
    kill(before[0], libc::SIGKILL);
    bed.wait("the restart", |bed| bed.row("t/a")["restarts"] == 1 && bed.state("t/a") == "up");
    bed.stop();
}

#[test]
fn a_new_daemon_reports_the_events_of_its_predecessor() {
    let bed = Bed::up(&three_services());
    kill(bed.pid("t/b"), libc::SIGKILL);
    bed.wait("the restart", |bed| bed.row("t/b")["restarts"] == 1 && bed.state("t/b") == "up");
    let told = bed.client_ok(&["events", "--json"]);
    let first = bed.client_ok(&["why", "t/b"]);
    kill_the_daemon(&bed);
    bed.wait_until_up();
    let after = bed.client_ok(&["events", "--json"]);
    assert!(after.starts_with(&told), "{told}\n---\n{after}");
    assert_eq!(after.matches("daemon started").count(), 2);
    // The incident is unchanged. The part that follows it describes the present, so it differs.
    let chain = |text: &str| text.split("\nnow ").next().map(str::to_owned);
    assert_eq!(chain(&bed.client_ok(&["why", "t/b"])), chain(&first));
    let numbers = after
        .lines()
        .filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok()?["seq"].as_u64());
    assert!(numbers.zip(1..).all(|(found, expected)| found == expected));
    bed.stop();
}

#[test]
fn a_new_daemon_has_the_last_output_of_a_stopped_service() {
    let script = "echo the reason; exec sleep 1000";
    let ready = "ready = { log = \"the reason\" }";
    let bed = Bed::up(&format!(
        "id = \"t\"\n[[child]]\nid = \"a\"\ncommand = [\"sh\", \"-c\", {script:?}]\n{ready}\n"
    ));
    bed.client_ok(&["stop", "t/a"]);
    kill_the_daemon(&bed);
    assert_eq!(bed.state("t/a"), "stopped");
    assert!(bed.client_ok(&["logs", "t/a"]).contains("the reason"), "{}", bed.client_ok(&["logs"]));
    bed.stop();
}

#[test]
fn a_copied_state_directory_cannot_harm_running_services_as_root() {
    let bed = Bed::up(&three_services());
    let paths = ["t/a", "t/b", "t/c"];
    let before = paths.map(|path| bed.pid(path));
    let copy = bed.path().join("restored");
    let mut cp = Command::new("cp");
    cp.args(["-r", "--no-target-directory"]).arg(bed.path().join("state")).arg(&copy);
    // `cp` may fail on the sockets, which does not matter here.
    let _ = cp.stderr(Stdio::null()).status();
    let try_it = |line: &[&str]| {
        let mut command = bed.command();
        command.args(line).args(["tree.toml", "--state", "restored"]).env_remove("WOODWARD_SOCKET");
        let output = command.output().expect("the program runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    };
    for line in [["run", "--socket", "other"].as_slice(), &["sweep"]] {
        let (code, errors) = try_it(line);
        assert!(
            code == Some(75) && errors.contains("restored/t/run is a copy of"),
            "{code:?} {errors}"
        );
    }
    assert_eq!(paths.map(|path| bed.pid(path)), before);
    fs::remove_dir_all(copy.join("t/run")).expect("as the hint says");
    assert_eq!(try_it(&["sweep"]).0, Some(0));
    assert_eq!(paths.map(|path| bed.pid(path)), before);
    bed.stop();
}

#[test]
fn the_latest_events_can_be_read_without_a_daemon() {
    let mut bed = Bed::up(&three_services());
    kill(bed.pid("t/b"), libc::SIGKILL);
    bed.wait("the restart", |bed| bed.row("t/b")["restarts"] == 1 && bed.state("t/b") == "up");
    let state = bed.path().join("state");
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    kill(bed.keeper_pid(), libc::SIGKILL);
    kill(daemon, libc::SIGKILL);
    let _ = bed.wait_for_exit();
    bed.wait("the end of the daemon, which may be writing", |_| !is_alive(daemon));
    // After this, only the run state has the events.
    fs::remove_dir_all(state.join("t/history")).expect("it is there");
    let ask = |verb: &[&str]| {
        let mut command = bed.command();
        command.env_remove("WOODWARD_SOCKET").args(verb).arg("--state").arg(&state);
        String::from_utf8_lossy(&command.output().expect("the program runs").stdout).into_owned()
    };
    assert!(ask(&["events", "t/b"]).contains("ended: SIGKILL"), "{}", ask(&["events", "t/b"]));
    assert!(
        ask(&["why", "t/b"]).contains("t/b was restarted because it was killed"),
        "{}",
        ask(&["why", "t/b"])
    );
}

#[test]
fn repeated_dispatcher_failures_leave_services_running() {
    let mut bed = Bed::new();
    bed.panic_at("t/b");
    let tree = bed.write("tree.toml", &three_services());
    bed.run(&[tree]);
    bed.wait_until_up();
    let paths = ["t/a", "t/b", "t/c"];
    let before = paths.map(|path| (bed.pid(path), bed.generation(path)));
    let first = daemon_pid(&bed).expect("a daemon runs");
    assert!(bed.client(&["hold", "t/a", "-m", "measuring"]).status.success());
    let told = |bed: &Bed| -> Vec<String> {
        let facts = bed.client(&["events", "--json"]).stdout;
        let facts = String::from_utf8_lossy(&facts).into_owned();
        facts.lines().filter(|line| line.contains("kernel_failed")).map(str::to_owned).collect()
    };
    // Three failures within ten seconds make the daemon exit. A slow machine may need more than
    // three.
    let (begin, mut failures) = (Instant::now(), 0);
    let last = RefCell::new(String::new());
    while !last.borrow().contains("the daemon exits") {
        assert_eq!(daemon_pid(&bed), Some(first));
        assert!(!bed.client(&["hold", "t/b"]).status.success());
        failures += 1;
        // The last event is kept from this query, because the daemon may have exited before another
        // one.
        bed.wait("the failure to be told", |bed| {
            let mut told = told(bed);
            let all = told.len() == failures;
            last.replace(told.pop().unwrap_or_default());
            all
        });
    }
    assert!(failures == 3 || begin.elapsed() > Duration::from_secs(10), "{failures} failures");
    bed.wait("another daemon", |bed| {
        daemon_pid(bed).is_some_and(|new| new != first)
            && bed.client(&["status", "--json"]).status.success()
    });
    assert_eq!(paths.map(|path| (bed.pid(path), bed.generation(path))), before);
    assert_eq!(bed.row("t/a")["held"]["text"], "measuring");
    assert_eq!(told(&bed).len(), failures);
    bed.stop();
}

#[test]
fn holds_and_stops_survive_a_daemon_crash() {
    let bed = Bed::up(&three_services());
    bed.client_ok(&["hold", "t/a", "-m", "measuring"]);
    bed.client_ok(&["stop", "t/b"]);
    let before = ["t/a", "t/b"].map(|path| bed.row(path));
    for _ in 0..2 {
        kill_the_daemon(&bed);
        for row in &before {
            let now = bed.row(row["path"].as_str().expect("a path"));
            for key in ["state", "held", "reason", "exit", "restarts", "generation", "pid"] {
                assert_eq!(now[key], row[key], "{key}");
            }
        }
    }
    // The service is still held, so its exit is recorded but causes no restart.
    kill(bed.pid("t/a"), libc::SIGKILL);
    bed.wait("the end", |bed| bed.state("t/a") == "stopped");
    kill_the_daemon(&bed);
    assert_eq!(bed.state("t/a"), "stopped");
    bed.client_ok(&["release", "t/a"]);
    bed.wait("the start", |bed| bed.state("t/a") == "up");
    bed.client_ok(&["start", "t/b"]);
    assert_eq!(bed.state("t/b"), "up");
    bed.stop();
}

#[test]
fn backoff_and_restart_counts_survive_a_daemon_crash() {
    let text = "id = \"t\"\nintensity = 2\nperiod = \"1h\"\n[[child]]\nid = \"a\"\n\
                backoff = { immediate = 1, first = \"1h\", max = \"1h\" }\ncommand = [\"sleep\", \"1000\"]\n\
                [[child]]\nid = \"b\"\ncommand = [\"sleep\", \"1000\"]\nbackoff = false\n";
    let bed = Bed::up(text);
    kill(bed.pid("t/a"), libc::SIGKILL);
    bed.wait("the restart", |bed| bed.row("t/a")["restarts"] == 1 && bed.state("t/a") == "up");
    kill_the_daemon(&bed);
    kill(bed.pid("t/a"), libc::SIGKILL);
    bed.wait("the delay", |bed| bed.state("t/a") == "backoff");
    let next = bed.row("t/a")["next"].as_str().expect("a time")[..16].to_owned();
    kill_the_daemon(&bed);
    let row = bed.row("t/a");
    assert_eq!((row["state"].as_str(), &row["restarts"]), (Some("backoff"), &1.into()));
    assert_eq!(row["next"].as_str().expect("a time")[..14], next[..14]);
    assert_eq!(bed.row("t")["limit"]["used"], 2);
    // This crash exceeds the limit, which has been counted across three daemons.
    let keeper = bed.keeper_pid();
    kill(bed.pid("t/b"), libc::SIGKILL);
    let mut bed = bed;
    assert_eq!(bed.wait_for_exit().code(), Some(1), "{}", bed.output());
    assert!(!is_alive(keeper));
    assert_eq!(bed.leftovers(), [] as [String; 0]);
}

#[test]
fn a_oneshot_is_not_rerun_and_instances_keep_their_arguments() {
    let text = "id = \"t\"\n[[child]]\nid = \"once\"\nkind = \"oneshot\"\n\
                command = [\"sh\", \"-c\", \"echo once >> log\"]\nstop.kill = \"group\"\n\
                [[child]]\nid = \"pool\"\nstrategy = \"simple_one_for_one\"\nintensity = 100\n\
                [child.template]\nid = \"w\"\nbackoff = false\n\
                command = [\"sh\", \"-c\", \"echo $0 >> log; exec sleep 1000\", \"${arg.name}\"]\n";
    let bed = Bed::up(text);
    bed.client_ok(&["start", "t/pool", "--arg", "name=ada"]);
    bed.wait("its line", |bed| bed.read("log") == "once\nada\n");
    let pid = bed.pid("t/pool/w#1");
    kill_the_daemon(&bed);
    assert_eq!((bed.pid("t/pool/w#1"), bed.state("t/once").as_str()), (pid, "done"));
    kill(pid, libc::SIGKILL);
    bed.wait("another line", |bed| bed.read("log") == "once\nada\nada\n");
    bed.client_ok(&["start", "t/pool", "--arg", "name=bob"]);
    bed.wait("the second", |bed| bed.read("log").ends_with("bob\n"));
    assert_eq!(bed.state("t/pool/w#2"), "up");
    bed.stop();
}

#[test]
fn the_next_daemon_finishes_an_interrupted_stop() {
    let script = "trap '' TERM; echo up; while :; do sleep 0.05; done";
    let text = format!(
        "id = \"t\"\n[[child]]\nid = \"a\"\nshutdown = \"2s\"\nready = {{ log = \"up\" }}\n\
         command = [\"sh\", \"-c\", {script:?}]\n"
    );
    let bed = Bed::up(&text);
    let pid = bed.pid("t/a");
    let mut asked =
        bed.command().args(["stop", "t/a"]).spawn().expect("the program can be started");
    // The stop may finish before the test sees the `stopping` state.
    bed.wait("the stop", |bed| bed.state("t/a") != "up");
    kill_the_daemon(&bed);
    asked.wait().expect("our own child can be waited for");
    bed.wait("its end", |bed| bed.state("t/a") == "stopped");
    assert!(!is_alive(pid));
    bed.stop();
}

#[test]
fn readiness_reported_during_a_daemon_crash_is_not_lost() {
    let notify = "import os, socket, time\n\
                  while not os.path.exists('go'): time.sleep(0.001)\n\
                  s = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)\n\
                  s.sendto(b'READY=1', os.environ['NOTIFY_SOCKET'])\n\
                  open('said', 'w').close()\ntime.sleep(1000)\n";
    let newline = "while [ ! -e go ]; do sleep 0.001; done; echo >&3; touch wrote; exec sleep 1000";
    let text = format!(
        "id = \"t\"\norder = \"dependencies\"\n\
         [[child]]\nid = \"n\"\nready = {{ notify = true }}\ncommand = [\"python3\", \"-c\", {notify:?}]\n\
         [[child]]\nid = \"d\"\nready = {{ fd = 3 }}\ncommand = [\"sh\", \"-c\", {newline:?}]\n"
    );
    let bed = Bed::started(&text);
    bed.wait("both to be started", |bed| {
        ["t/n", "t/d"].iter().all(|path| bed.row(path)["pid"].is_number())
    });
    let daemon = daemon_pid(&bed).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    bed.write("go", "");
    bed.wait("both to speak", |bed| {
        ["said", "wrote"].iter().all(|name| bed.path().join(name).exists())
    });
    kill(daemon, libc::SIGKILL);
    bed.wait("both to be ready", |bed| bed.client(&["is-up"]).status.success());
    bed.stop();
}

/// Sends SIGTERM to the keeper, and checks that everything stops without the help of a daemon.
fn check_stopped_by_the_keeper(mut bed: Bed) {
    kill(bed.keeper_pid(), libc::SIGTERM);
    assert_eq!(bed.wait_for_exit().code(), Some(75), "{}", bed.output());
    assert_eq!(bed.leftovers(), [] as [String; 0]);
}

#[test]
fn sigterm_stops_everything_while_the_daemon_is_crash_looping() {
    let bed = Bed::up(&three_services());
    // The applied configuration is lost, and the tree file on disk is invalid.
    bed.write("tree.toml", "id = ");
    bed.write("state/t/run/applied.json", "");
    kill(daemon_pid(&bed).expect("a daemon runs"), libc::SIGKILL);
    bed.wait("a complaint", |bed| bed.output().contains("nothing was started"));
    check_stopped_by_the_keeper(bed);
}

#[test]
fn the_status_is_unchanged_after_a_daemon_crash() {
    let child = |n: usize| format!("[[child]]\nid = \"w{n}\"\ncommand = [\"sleep\", \"1000\"]\n");
    let bed = Bed::up(&format!("id = \"t\"\n{}", (0..300).map(child).collect::<String>()));
    let shown = |bed: &Bed| -> Vec<_> {
        let rows = bed.status().into_iter();
        rows.map(|row| {
            ["path", "state", "pid", "generation", "restarts"].map(|key| row[key].clone())
        })
        .collect()
    };
    let before = shown(&bed);
    kill_the_daemon(&bed);
    assert_eq!(shown(&bed), before);
    bed.stop();
}

#[test]
fn a_ready_line_of_the_previous_process_does_not_count_after_a_daemon_crash() {
    let bed = Bed::up(
        r#"
        id = "t"
        [[child]]
        id = "a"
        command = ["sh", "-c", "[ -e slow ] || echo rdy; echo started; exec sleep 1000"]
        ready = { log = "rdy", within = "2s" }
        limit = { intensity = 1 }
        "#,
    );
    bed.write("slow", "");
    kill(bed.pid("t/a"), libc::SIGKILL);
    bed.wait("the second process", |bed| {
        bed.client_ok(&["logs", "a"]).matches("started").count() == 2
    });
    kill_the_daemon(&bed);
    bed.wait("the start to end", |bed| ["up", "parked"].contains(&bed.state("t/a").as_str()));
    assert_eq!(bed.state("t/a"), "parked");
    bed.stop();
}
