//! Tests of start and stop order, restart strategies, hooks and the environment of services.

use std::os::unix::process::CommandExt;

use crate::support::bed::{Bed, kill};

/// Returns a service that logs its start and stop to the file `log`, and is ready once it has
/// logged its start. Its shutdown timeout is generous.
fn logging_service(id: &str) -> String {
    let script = format!(
        "trap 'echo -{id} >> log; exit 0' TERM; echo +{id} >> log; touch {id}.up; while :; do sleep 1 & wait; done"
    );
    format!(
        "[[child]]\nid = {id:?}\ncommand = [\"sh\", \"-c\", {script:?}]\nready = {{ file = \"{id}.up\" }}\n\
         shutdown = \"30s\"\nbackoff = {{ immediate = 1000 }}\n"
    )
}

fn tree(root: &str, ids: &[&str]) -> String {
    ids.iter().fold(format!("id = \"t\"\n{root}\n"), |text, id| text + &logging_service(id))
}

fn lines(bed: &Bed) -> Vec<String> {
    bed.read("log").lines().map(str::to_owned).collect()
}

#[test]
fn children_start_in_list_order_and_stop_in_reverse() {
    let bed = Bed::up(&tree("", &["a", "b", "c"]));
    assert_eq!(lines(&bed), ["+a", "+b", "+c"]);
    bed.client_ok(&["stop", "t/b"]);
    assert_eq!(lines(&bed), ["+a", "+b", "+c", "-b"]);
    bed.client_ok(&["start", "t/b"]);
    bed.client_ok(&["restart", "t/a"]);
    assert_eq!(lines(&bed)[4..], ["+b", "-a", "+a"]);
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait("the end", |bed| lines(bed).len() == 10);
    assert_eq!(lines(&bed)[7..], ["-c", "-b", "-a"]);
    bed.stop();
}

#[test]
fn a_crash_restarts_the_siblings_that_the_strategy_selects() {
    fn check(strategy: &str, expected: &[&str]) {
        let bed = Bed::up(&tree(&format!("strategy = {strategy:?}"), &["a", "b", "c"]));
        let paths = ["t/a", "t/b", "t/c"];
        let before = paths.map(|path| (bed.pid(path), bed.generation(path)));
        kill(before[1].0, libc::SIGKILL);
        bed.wait("the restart", |bed| bed.row("t/b")["restarts"] == 1);
        bed.wait_until_up();
        let restarted: Vec<&str> = (0..3)
            .filter(|&n| {
                let now = (bed.pid(paths[n]), bed.generation(paths[n]));
                assert_eq!(now.0 != before[n].0, now.1 > before[n].1);
                now != before[n]
            })
            .map(|n| paths[n])
            .collect();
        assert_eq!(restarted, expected, "{strategy}");
        assert_eq!(bed.row("t/b")["reason"], "killed by SIGKILL");
        bed.stop();
    }
    check("one_for_one", &["t/b"]);
    check("rest_for_one", &["t/b", "t/c"]);
    check("one_for_all", &["t/a", "t/b", "t/c"]);
}

#[test]
fn a_transient_service_that_exits_successfully_stays_down() {
    let text = "id = \"t\"\n[[child]]\nid = \"s\"\nrestart = \"transient\"\ncommand = [\"sh\", \"-c\", \"exit 0\"]\n";
    let bed = Bed::started(text);
    bed.wait("its end", |bed| bed.state("t/s") == "stopped");
    assert_eq!(
        (bed.row("t/s")["restarts"].as_u64(), bed.row("t/s")["exit"].as_str()),
        (Some(0), Some("exit 0"))
    );
    bed.stop();
}

#[test]
fn woodward_exits_with_1_when_the_root_gives_up() {
    let text = "id = \"t\"\nintensity = 2\n[[child]]\nid = \"s\"\ncommand = [\"false\"]\nbackoff = { immediate = 9 }\n";
    let mut bed = Bed::new();
    let file = bed.write("tree.toml", text);
    bed.run(&[file]);
    assert_eq!(bed.wait_for_exit().code(), Some(1), "{}", bed.output());
}

#[test]
fn a_second_start_uses_the_command_for_restarts() {
    let text = "id = \"t\"\n[[child]]\nid = \"s\"\ncommand = [\"sh\", \"-c\", \"echo cold >> log; exec sleep 1000\"]\n\
                command_on_restart = [\"sh\", \"-c\", \"echo recovery >> log; exec sleep 1000\"]\nbackoff = { immediate = 9 }\n";
    let bed = Bed::up(text);
    bed.wait("the first", |bed| lines(bed) == ["cold"]);
    kill(bed.pid("t/s"), libc::SIGKILL);
    bed.wait("the second", |bed| lines(bed) == ["cold", "recovery"]);
    bed.stop();
}

#[test]
fn the_next_child_waits_until_a_oneshot_has_succeeded() {
    let text = "id = \"t\"\n[[child]]\nid = \"prepare\"\nkind = \"oneshot\"\ncommand = [\"sh\", \"-c\", \"while [ ! -e go ]; do sleep 0.01; done; echo prepared >> log\"]\n";
    let bed = Bed::started(&(text.to_owned() + &logging_service("s")));
    bed.wait("the oneshot to run", |bed| bed.row("t/prepare")["pid"].is_number());
    assert_eq!(bed.state("t/s"), "waiting");
    bed.write("go", "");
    bed.wait_until_up();
    assert_eq!(bed.state("t/prepare"), "done");
    assert_eq!(lines(&bed), ["prepared", "+s"]);
    bed.stop();
}

#[test]
fn a_transient_oneshot_that_fails_is_tried_again() {
    let script = "echo try >> log; [ $(wc -l < log) -ge 3 ]";
    let text = format!(
        "id = \"t\"\n[[child]]\nid = \"s\"\nkind = \"oneshot\"\ncommand = [\"sh\", \"-c\", {script:?}]\nrestart = \"transient\"\nbackoff = {{ immediate = 9 }}\n"
    );
    let bed = Bed::up(&text);
    assert_eq!((lines(&bed).len(), bed.state("t/s")), (3, "done".to_owned()));
    bed.stop();
}

#[test]
fn hooks_run_around_the_service_and_receive_its_exit_status() {
    let hook = |text: &str| format!("[\"sh\", \"-c\", {:?}]", format!("echo {text} >> log"));
    let text = format!(
        "id = \"t\"\n{}before_start = [{}, {}]\nafter_ready = {}\nafter_stop = {}\n",
        logging_service("s"),
        hook("before 1 $WOODWARD_PATH"),
        hook("before 2"),
        hook("ready"),
        hook("after $SERVICE_RESULT $EXIT_CODE $EXIT_STATUS"),
    );
    let bed = Bed::up(&text);
    assert_eq!(lines(&bed), ["before 1 t/s", "before 2", "+s", "ready"]);
    kill(bed.pid("t/s"), libc::SIGKILL);
    bed.wait("the restart", |bed| lines(bed).len() == 9);
    assert_eq!(lines(&bed)[4..6], ["after signal killed KILL", "before 1 t/s"]);
    bed.wait_until_up();
    bed.client_ok(&["stop", "t/s"]);
    assert_eq!(lines(&bed)[9..], ["-s", "after success exited 0"]);
    bed.stop();
}

#[test]
fn after_stop_has_its_own_timeout_when_the_service_had_to_be_killed() {
    let service = |id: &str, shutdown: &str, seconds: u32| {
        format!(
            "[[child]]\nid = '{id}'\nshutdown = '{shutdown}'\nready.log = 'up'\n\
             command = ['sh', '-c', 'trap \"\" TERM; echo up; exec sleep 1000']\n\
             after_stop = ['sh', '-c', 'sleep {seconds}; echo {id} >>log']\n"
        )
    };
    let services = [
        service("slow", "5s", 2),
        service("brutal", "brutal_kill", 2),
        service("hung", "2s", 1000),
    ];
    let bed = Bed::up(&format!("id = 't'\norder = 'dependencies'\n{}", services.concat()));
    assert!(bed.client_ok(&["plan", "tree.toml"]).contains("at most 10s"));

    bed.client_ok(&["stop", "slow", "brutal", "hung"]);
    let mut finished = lines(&bed);
    finished.sort();
    assert_eq!(finished, ["brutal", "slow"]);

    let events = bed.client_ok(&["events"]);
    assert_eq!(events.matches("killed because it timed out").count(), 1, "{events}");
    assert!(!events.contains("has not exited"), "{events}");
    bed.stop();
}

#[test]
fn the_deadline_of_a_supervisor_limits_the_after_stop_hooks_below_it() {
    let bed = Bed::up(
        "id = 't'\n[[child]]\nid = 'outer'\nshutdown = '1s'\n[[child.child]]\nid = 'inner'\n\
         [[child.child.child]]\nid = 's'\nshutdown = '1h'\nready.log = 'up'\nafter_stop = 'sleep 1000'\n\
         command = ['sh', '-c', 'trap \"\" TERM; echo up; exec sleep 1000']\n",
    );

    bed.client_ok(&["stop", "outer"]);
    assert!(bed.client_ok(&["events"]).contains("after_stop sleep: killed because it timed out"));
    bed.stop();
}

#[test]
fn a_failing_hook_is_a_failed_start_and_leaves_nothing_running() {
    fn check(hook: &str, reason: &str) {
        let text = format!(
            "id = \"t\"\nintensity = 1000\n[[child]]\nid = \"s\"\ncommand = [\"sleep\", \"1000\"]\n{hook}\nbackoff = {{ immediate = 0, first = \"1h\", max = \"1h\" }}\n"
        );
        let bed = Bed::started(&text);
        bed.wait("the back-off", |bed| bed.state("t/s") == "backoff");
        let row = bed.row("t/s");
        assert!(row["reason"].as_str().is_some_and(|text| text.contains(reason)), "{row}");
        bed.wait("nothing to run", |bed| {
            !bed.leftovers().iter().any(|line| line.contains("sleep"))
        });
        bed.stop();
    }
    check(
        "before_start = [\"sh\", \"-c\", \"setsid sleep 1000 & exit 3\"]",
        "before_start sh: exit 3",
    );
    check("after_ready = [\"sh\", \"-c\", \"exit 4\"]", "after_ready sh: exit 4");
    check("before_start = [\"/no/such/hook\"]", "/no/such/hook: not found");
}

#[test]
fn the_service_manager_is_notified_of_readiness_status_and_stopping() {
    let bed = Bed::new();
    let file = bed.write("tree.toml", &tree("", &["a", "b"]));
    let address = bed.path().join("notify");
    let manager = std::os::unix::net::UnixDatagram::bind(&address).expect("a socket can be bound");
    manager.set_read_timeout(Some(std::time::Duration::from_secs(60))).expect("a time can be set");
    let mut woodward = bed.command();
    woodward.env("NOTIFY_SOCKET", &address).arg("run").arg(file).arg("--socket").arg(bed.socket());
    let mut woodward = woodward
        .arg("--state")
        .arg(bed.path().join("state"))
        .spawn()
        .expect("the program can be started");
    // The status message may arrive before or after `READY=1`, so all messages are collected.
    let mut all = String::new();
    let mut heard = |wanted: &str| {
        let mut buffer = [0; 4096];
        while !all.lines().any(|line| line == wanted) {
            let n = manager
                .recv(&mut buffer)
                .unwrap_or_else(|e| panic!("{wanted} was never heard: {e}"));
            all += &String::from_utf8_lossy(&buffer[..n]);
            all.push('\n');
        }
    };
    heard("READY=1");
    assert_eq!(lines(&bed), ["+a", "+b"]);
    heard("STATUS=2 of 2 up");
    kill(woodward.id().cast_signed(), libc::SIGTERM);
    heard("STOPPING=1");
    assert!(woodward.wait().expect("our own child can be waited for").success());
    assert_eq!(lines(&bed)[2..], ["-b", "-a"]);
}

#[test]
fn separate_stderr_is_labelled_in_the_logs() {
    let bed = Bed::up(
        "id = \"t\"\n[[child]]\nid = \"a\"\nstderr = \"separate\"\n\
         command = [\"sh\", \"-c\", \"echo out; echo err >&2; exec sleep 1000\"]\n",
    );
    bed.wait("both lines", |bed| bed.client_ok(&["logs"]).lines().count() == 2);
    let lines = bed.client_ok(&["logs", "--json", "a"]);
    let lines =
        lines.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).expect("JSON"));
    let mut known: Vec<String> =
        lines.map(|line| format!("{} {}", line["stream"], line["text"])).collect();
    known.sort();
    assert_eq!(known, ["\"stderr\" \"err\"", "\"stdout\" \"out\""]);
    assert!(bed.client_ok(&["logs", "a"]).contains(" stderr: err\n"));
    assert_eq!(bed.client_ok(&["logs", "--grep", "^ERR", "a"]).lines().count(), 0);
    assert_eq!(bed.client_ok(&["logs", "--grep", "^o", "--since", "1h", "a"]).lines().count(), 1);
    assert_eq!(bed.client_ok(&["logs", "--until", "1h", "a"]), "");
    bed.stop();
}

#[test]
fn a_low_soft_descriptor_limit_applies_only_to_the_services() {
    const SERVICES: usize = 40;
    let child = |n| {
        format!(
            "[[child]]\nid = \"s{n}\"\ncommand = [\"sh\", \"-c\", \"ulimit -Sn; exec sleep 1000\"]\n"
        )
    };
    let mut bed = Bed::new();
    let tree = format!("id = \"t\"\n{}", (0..SERVICES).map(child).collect::<String>());
    let file = bed.write("tree.toml", &tree);
    bed.run_with(&[file], |command| {
        // SAFETY: the closure only makes system calls, which is safe between fork and exec.
        unsafe {
            command.pre_exec(|| {
                let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
                libc::getrlimit(libc::RLIMIT_NOFILE, &mut limit);
                limit.rlim_cur = 64;
                libc::setrlimit(libc::RLIMIT_NOFILE, &limit);
                Ok(())
            })
        }
    });
    bed.wait_until_up();
    for n in [0, SERVICES - 1] {
        let path = format!("t/s{n}");
        bed.wait("its line", |bed| {
            bed.client_ok(&["logs", "-n", "1", &path]).trim_end().ends_with(" 64")
        });
    }
    assert!(!bed.output().contains("Too many open files"), "{}", bed.output());
    bed.stop();
}

#[test]
fn running_out_of_descriptors_fails_starts_but_not_the_daemon() {
    let child = |n| format!("[[child]]\nid = \"s{n}\"\ncommand = [\"sleep\", \"1000\"]\n");
    let mut bed = Bed::new();
    let tree =
        format!("id = \"t\"\nintensity = 100000\n{}", (0..150).map(child).collect::<String>());
    let file = bed.write("tree.toml", &tree);
    bed.run_with(&[file], |command| {
        // SAFETY: the closure only makes a system call, which is safe between fork and exec.
        unsafe {
            command.pre_exec(|| {
                let limit = libc::rlimit { rlim_cur: 300, rlim_max: 300 };
                libc::setrlimit(libc::RLIMIT_NOFILE, &limit);
                Ok(())
            })
        }
    });
    // No start needs to fail, because a privileged woodward raises the hard limit.
    bed.wait("all to have been tried", |bed| {
        let tried =
            |row: &serde_json::Value| row["state"] != "waiting" && row["state"] != "starting";
        bed.client(&["status", "--json"]).status.success() && bed.status().iter().skip(1).all(tried)
    });
    assert!(!bed.output().contains("sent an invalid message"), "{}", bed.output());
    bed.stop();
}

/// Returns the environment of a service's process as raw bytes. It waits, because the environment
/// cannot be read during `exec`.
pub(super) fn environment(bed: &Bed, path: &str) -> Vec<Vec<u8>> {
    let file = format!("/proc/{}/environ", bed.pid(path));
    let read = || -> Vec<Vec<u8>> {
        let bytes = std::fs::read(&file).expect("its environment can be read");
        bytes.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect()
    };
    let own = format!("WOODWARD_PATH={path}").into_bytes();
    bed.wait("its environment", |_| read().contains(&own));
    read()
}

#[test]
fn a_value_that_is_not_utf8_arrives_byte_for_byte() {
    let mut bed = Bed::new();
    std::fs::write(bed.path().join("latin1.env"), b"PASSWORD=gr\xfcn\nB='\xe4'\n")
        .expect("a file can be written");
    let text = "id = \"t\"\nenvironment_file = \"latin1.env\"\n[[child]]\nid = \"a\"\ncommand = [\"sleep\", \"1000\"]\n";
    let tree = bed.write("t.toml", text);
    bed.run(&[tree]);
    bed.wait_until_up();
    let found = environment(&bed, "t/a");
    for expected in [&b"PASSWORD=gr\xfcn"[..], b"B=\xe4"] {
        assert!(found.iter().any(|found| found == expected), "{expected:?}");
    }
    bed.stop();
}

#[test]
fn an_operators_message_appears_in_events_why_and_status() {
    let bed = Bed::up("id = \"t\"\n[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"\n");
    bed.client_ok(&["restart", "a", "-m", "new disk"]);
    for view in [&["events"][..], &["why", "a"], &["status", "a"]] {
        let text = bed.client_ok(view);
        assert!(text.contains(": \"new disk\""), "{view:?}: {text}");
    }
    bed.stop();
}

#[test]
fn start_shows_the_output_of_a_service_that_fails_at_once() {
    let tree = "id = \"t\"\n[[child]]\nid = \"a\"\nautostart = false\nready = { tcp = \"127.0.0.1:1\" }\n\
                command = [\"sh\", \"-c\", \"echo one; printf 'no such disk' >&2; exit 3\"]\n\
                limit = { intensity = 0, period = \"1m\", exhausted = \"park\" }\n";
    let bed = Bed::started(tree);
    for _ in 0..10 {
        let out = bed.client(&["start", "a"]);
        let said = [out.stdout, out.stderr].concat();
        let said = String::from_utf8_lossy(&said);
        assert!(said.contains("| no such disk"), "{said}");
    }
    bed.stop();
}

#[test]
fn a_service_runs_on_exactly_the_cpus_of_its_affinity_or_does_not_start() {
    let cpus_of = |pid: i32| {
        let set = nix::sched::sched_getaffinity(nix::unistd::Pid::from_raw(pid))
            .expect("the process exists");
        (0..nix::sched::CpuSet::count())
            .filter(|cpu| set.is_set(*cpu) == Ok(true))
            .collect::<Vec<_>>()
    };
    let tree = |cpus: &str| {
        format!("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\ncpu_affinity = {cpus}\n")
    };
    let own = cpus_of(0);
    let (first, last) = (own[0], own[own.len() - 1]);
    let bed = Bed::up(&tree(&last.to_string()));
    assert_eq!(cpus_of(bed.pid("t/a")), [last]);

    bed.write("tree.toml", &tree(&format!("'{first}-{first}'")));
    bed.client_ok(&["apply"]);
    assert_eq!(cpus_of(bed.pid("t/a")), [first]);

    // Linux accepts this set, and would run the service on the first CPU alone.
    bed.write("tree.toml", &tree(&format!("'{first},1023'")));
    assert!(!bed.client(&["apply"]).status.success());
    let why = String::from_utf8_lossy(&bed.client(&["why", "t/a"]).stdout).into_owned();
    assert!(
        why.split_whitespace().collect::<Vec<_>>().join(" ").contains("CPU 1023 is not available"),
        "{why}"
    );
    bed.stop();
}

#[test]
fn a_supervisor_restarts_without_a_one_shot_that_was_stopped_after_its_run() {
    let once = "[[child]]\nid = 'once'\nkind = 'oneshot'\ncommand = ['sh', '-c', 'echo ran >>${dir}/runs']\n";
    let bed = Bed::up(&format!("id = 't'\n{once}[[child]]\nid = 'web'\ncommand = 'sleep 1000'\n"));

    bed.client_ok(&["stop", "t/once"]);
    bed.client_ok(&["restart", "t"]);

    assert_eq!(bed.state("t/once"), "stopped");
    assert_eq!(bed.read("runs"), "ran\n");
    bed.stop();
}
