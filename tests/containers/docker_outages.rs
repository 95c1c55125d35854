//! Tests that a Docker Engine which restarts, hangs or is gone costs no working service, and that a
//! stop claims no more than it has seen.

use std::process::Output;

use super::engines::wait_for_answer;
use super::host::Host;
use crate::support::bed::{Bed, program, repository, write_program};

/// The root gives up at its first counted restart. A container crashes when the file `crash`
/// exists.
const TREE: &str = r#"
id        = "t"
intensity = 0
[[child]]
id      = "host"
command = ["sleep", "1000"]

[[child]]
id        = "db"
shutdown  = "1m"
ready.log = "started"
command   = ["sh", "-c", "trap 'exit 0' TERM; echo started; until [ -e /test/crash ]; do sleep 0.1; done; exit 3"]
container = { engine = "docker", image = "localhost/small", network = "none", mounts = ["${dir}:/test"] }
"#;
const SURVIVES: &str = "the container t.db of t/db may still be running";

fn expect_exit(output: &Output, code: i32, message: &str) {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(message), "{output:?}");
}

impl Host {
    fn with_live_restore(mut self) -> Host {
        self.stop_engine();
        self.start_engine("--live-restore");
        self
    }

    /// Starts a woodward that cannot see the processes of its containers, as with a remote engine.
    fn start_in_pid_namespace(&mut self, tree: &str) {
        let hidden = self.bed.path().join("in-a-pid-namespace");
        let unshare = "unshare --pid --fork --kill-child --mount-proc";
        write_program(&hidden, &format!("#!/bin/sh\nexec {unshare} {:?} \"$@\"\n", program()));
        self.bed.set_program(&hidden);
        self.start(tree);
        self.bed.set_program(&program());
        self.bed.wait_until_up();
    }

    /// Runs an action of the resource agent for `tree.toml`.
    fn agent(&self, action: &str) -> Output {
        let place = |name: &str| self.bed.path().join(name);
        let mut command = self.bed.command();
        command.args(["ocf", action]).envs(self.environment.clone()).env_remove("WOODWARD_SOCKET");
        command.env("OCF_RESKEY_tree", place("tree.toml"));
        command
            .env("WOODWARD_RUNTIME_DIRECTORY", place("run"))
            .env("WOODWARD_STATE_DIRECTORY", place("state"));
        command.output().expect("the program runs")
    }
}

#[test]
fn a_restart_of_the_engine_is_not_counted_and_a_crash_is() {
    let mut host = Host::docker().with_networks();
    host.start(TREE);
    host.bed.wait_until_up();
    let (program, generation) = (host.bed.pid("t/host"), host.bed.generation("t/db"));

    host.stop_engine();
    wait_for_answer(&host, &["why", "t/db"], "does not count toward the limit");
    host.start_engine("");
    host.bed.wait_until_up();
    assert!(host.bed.generation("t/db") > generation);
    assert_eq!(host.bed.pid("t/host"), program);

    host.bed.write("crash", "");
    assert!(!host.bed.wait_for_exit().success(), "{}", host.bed.output());
}

#[test]
fn a_quick_restart_of_an_engine_whose_processes_are_not_visible_is_not_counted() {
    let mut host = Host::docker().with_networks();
    host.start_in_pid_namespace(TREE);
    let generation = host.bed.generation("t/db");

    host.stop_engine();
    host.start_engine("");
    host.bed.wait("the restart", |bed| bed.generation("t/db") > generation);
    host.bed.wait_until_up();

    host.bed.write("crash", "");
    assert!(!host.bed.wait_for_exit().success(), "{}", host.bed.output());
}

#[test]
fn a_crash_is_counted_if_podman_serves_the_docker_api() {
    let mut host = Host::podman().with_networks();
    let (client, socket) =
        (repository("target/beds/docker/usr/bin"), host.bed.path().join("podman.sock"));
    let path = std::env::var("PATH").expect("it is set");
    host.environment.extend([
        ("PATH", format!("{}:{path}", client.display())),
        ("DOCKER_HOST", format!("unix://{}", socket.display())),
        ("DOCKER_CONFIG", host.bed.path().join("client").display().to_string()),
    ]);
    // The docker client learns of an exit through an event. Without `CAP_SYS_RESOURCE`, podman
    // cannot set its default limits.
    let settings = host.bed.read("containers.conf").replace("\"none\"", "\"file\"");
    let limits = "[containers]\ndefault_ulimits = ['nofile=1024:1024', 'nproc=1024:1024']";
    host.bed.write("containers.conf", &format!("{settings}{limits}\n"));

    let api = format!(
        "'podman system service --time=0 unix://{}'\nready.unix = {socket:?}",
        socket.display()
    );
    host.start(&TREE.replace(r#"["sleep", "1000"]"#, &api));
    host.bed.wait_until_up();

    host.bed.write("crash", "");
    host.wait_for_output("t/db ended: exit 3");
    assert!(!host.bed.output().contains("the Docker Engine"), "{}", host.bed.output());
    assert!(!host.bed.wait_for_exit().success(), "{}", host.bed.output());
}

#[test]
fn a_check_inside_a_container_fails_only_while_the_engine_answers() {
    let health = r#"health = { exec = ["sh", "-c", "! [ -e /test/sick ]"], every = "1s", timeout = "3s", misses = 2 }"#;
    let mut host = Host::docker().with_networks().with_live_restore();
    host.start(&format!("{}{health}\n", TREE.replace("intensity = 0", "intensity = 5")));
    host.bed.wait_until_up();
    let generation = host.bed.generation("t/db");
    let wait_for_checks = |host: &Host, is_expected: fn(u64) -> bool| {
        host.bed.wait("the checks", |bed| {
            let row = bed.row("t/db");
            assert_eq!(row["generation"], generation, "{}", bed.output());
            is_expected(row["health"]["not_run"].as_u64().unwrap_or(0))
        });
    };

    host.stop_engine();
    wait_for_checks(&host, |not_run| not_run > 2);
    wait_for_answer(&host, &["status", "t/db"], "the Docker Engine does not answer");
    host.start_engine("--live-restore");
    wait_for_checks(&host, |not_run| not_run == 0);

    host.signal_engine("STOP");
    wait_for_checks(&host, |not_run| not_run > 1);
    host.signal_engine("CONT");
    wait_for_checks(&host, |not_run| not_run == 0);

    host.bed.write("sick", "");
    wait_for_answer(&host, &["events", "t/db"], "its health check failed");
    host.shut_down();
}

#[test]
fn a_stop_and_a_shutdown_fail_if_a_hung_engine_keeps_the_container() {
    let mut host = Host::docker().with_networks();
    host.start(&TREE.replace("\"1m\"", "\"1s\""));
    host.bed.wait_until_up();

    host.signal_engine("STOP");
    let stop = host.bed.client(&["stop", "t/db"]);
    expect_exit(&stop, 1, SURVIVES);
    assert!(!String::from_utf8_lossy(&stop.stdout).contains("is stopped"), "{stop:?}");
    let events = host.bed.client_ok(&["events", "t/db"]);
    assert!(!events.contains("no processes left"), "{events}");
    host.bed.client_ok(&["stop", "t/host"]);

    expect_exit(&host.bed.client(&["shutdown"]), 1, SURVIVES);
    host.bed.wait_for_exit();
    let status = host.bed.client(&["status", "--state", "state"]);
    assert!(
        String::from_utf8_lossy(&status.stdout).contains("1 process still alive"),
        "{status:?}"
    );
    host.signal_engine("CONT");
}

#[test]
fn a_stop_and_a_shutdown_succeed_once_the_engine_confirms_the_exit_of_an_invisible_container() {
    let tree = TREE.replace("\"1m\"", "\"1s\"");
    let second = tree[tree.rfind("[[child]]").expect("it has one")..].replace("\"db\"", "\"web\"");
    let mut host = Host::docker().with_networks();
    // The containers ignore the stop signal that the engine delivers when it continues.
    host.start_in_pid_namespace(&format!("{tree}{second}").replace("trap 'exit 0' TERM; ", ""));

    host.signal_engine("STOP");
    expect_exit(&host.bed.client(&["stop", "t/db"]), 1, SURVIVES);
    expect_exit(&host.bed.client(&["stop", "t/web"]), 1, "t.web");
    host.signal_engine("CONT");
    expect_exit(&host.bed.client(&["stop", "t/db"]), 1, SURVIVES);

    host.sh("docker stop -t 0 t.db; docker rm --force t.web");
    host.bed.client_ok(&["stop", "t/db"]);

    // A client cannot wait for an exit in another PID namespace. It would fail for a record.
    let record = host.bed.path().join("state/t/run/docker-containers/t.web.json");
    assert!(record.exists());
    host.bed.client_ok(&["shutdown", "--no-wait"]);
    host.bed.wait_for_exit();
    assert!(!record.exists(), "{}", host.bed.output());
}

#[test]
fn a_stop_kills_a_container_in_time_although_its_engine_is_gone() {
    let mut host = Host::docker().with_networks().with_live_restore();
    host.start(&TREE.replace("\"1m\"", "\"1s\"").replace("trap 'exit 0' TERM; ", ""));
    host.bed.wait_until_up();

    host.stop_engine();
    host.bed.client_ok(&["shutdown"]);
    host.bed.wait_for_exit();
    host.start_engine("--live-restore");
    assert_eq!(host.sh("docker ps --quiet"), "");
}

#[test]
fn the_resource_agent_fails_a_stop_for_a_hung_engine_and_not_for_a_stopped_one() {
    let mut host = Host::docker().with_networks();
    host.bed.write("tree.toml", &TREE.replace("\"1m\"", "\"1s\""));

    expect_exit(&host.agent("start"), 0, "");
    host.signal_engine("STOP");
    // The second stop finds no woodward, as after a tree that has given up.
    for _ in 0..2 {
        expect_exit(&host.agent("stop"), 1, SURVIVES);
    }
    host.signal_engine("CONT");
    expect_exit(&host.agent("stop"), 0, "");
    assert_eq!(host.sh("docker ps --quiet"), "");

    // An operator has removed a container whose processes were not visible.
    let record = r#"{"path": "t/db", "name": "t.db", "first": null}"#;
    host.sh("docker rm --force t.db");
    host.bed.write("run/t/docker-containers/t.db.json", record);
    expect_exit(&host.agent("stop"), 0, "");
    assert!(!host.bed.path().join("run/t/docker-containers/t.db.json").exists());

    expect_exit(&host.agent("start"), 0, "");
    host.stop_engine();
    expect_exit(&host.agent("stop"), 0, "");
}

#[test]
fn check_notes_a_container_that_podman_takes_from_docker() {
    let bed = Bed::new();
    let has_note = |engine: &str| {
        bed.write(
            "t.toml",
            &format!("id = 't'\n[[child]]\nid = 'db'\ncontainer = {{ image = 'db', network = 'host'{engine} }}\n"),
        );
        let output = bed
            .command()
            .args(["check", "t.toml"])
            .env("PATH", bed.path())
            .output()
            .expect("it runs");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).contains("podman and docker are both installed")
    };
    let install = |name: &str| write_program(&bed.path().join(name), "#!/bin/sh\n");

    install("podman");
    assert!(!has_note(""));
    install("docker");
    assert!(has_note(""));
    assert!(!has_note(", engine = 'podman'"));
}
