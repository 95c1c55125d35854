//! Tests that a Docker container gets its stop signal and its time once, whatever happens to its
//! client, its wrapper and its engine. The release check also runs these tests with other releases
//! of Docker.

use super::engines::wait_for_answer;
use super::host::Host;
use super::podman::children;
use crate::support::bed::kill;
use crate::support::wait;

/// The service logs its starts and signals. After its stop signal, it exits when the file
/// `may-exit` exists.
const TREE: &str = r#"
id        = "t"
intensity = 20
[[child]]
id        = "db"
shutdown  = "5m"
ready.log = "started"
command   = ["sh", "-c", """
trap 'echo TERM >>/test/log; stop=1' TERM; trap 'echo INT >>/test/log; stop=1' INT; trap 'echo 37 >>/test/log; stop=1' 37
echo start >>/test/log; echo started
until [ "$stop" ] && [ -e /test/may-exit ]; do [ ! -e /test/talk ] || echo talking; sleep 0.1; done
echo clean >>/test/log; exit 7"""]
container = { engine = "ENGINE", image = "localhost/small", network = "none", keep = true, mounts = ["${dir}:/test"] }

[[child]]
id      = "other"
command = ["sleep", "1000"]
"#;

impl Host {
    fn with_database(mut self, tree: &str) -> Host {
        self.start(tree);
        self.bed.wait_until_up();
        self
    }

    /// Waits until the service has logged as many lines as `expected` has words, and compares them.
    fn expect_log(&self, expected: &str) {
        let count = expected.split(' ').count();
        self.bed.wait(expected, |bed| bed.read("log").lines().count() >= count);
        assert_eq!(
            self.bed.read("log").replace('\n', " ").trim(),
            expected,
            "{}",
            self.bed.output()
        );
    }

    fn inspect(&self, expression: &str) -> String {
        self.sh(&format!("docker inspect -f '{{{{{expression}}}}}' t.db")).trim().to_owned()
    }

    /// Returns the PID of a client of the service that has this argument.
    fn client_with(&self, argument: &str) -> Option<i32> {
        let has_argument = |pid: &i32| {
            let command =
                std::fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            command.split('\0').any(|word| word == argument)
        };
        children(self.bed.pid("t/db")).into_iter().find(has_argument)
    }

    fn edit(&self, from: &str, to: &str) {
        self.bed.write("tree.toml", &self.bed.read("tree.toml").replace(from, to));
        self.bed.client_ok(&["apply"]);
    }
}

#[test]
fn a_container_outlives_its_client_and_every_stop_is_clean() {
    let mut host = Host::docker().with_networks().with_database(TREE);
    let (container, wrapper) = (host.inspect(".ID"), host.bed.pid("t/db"));
    assert_eq!(host.inspect("json .Config.StopTimeout"), "300");
    host.bed.write("may-exit", "");

    kill(host.client_with("run").expect("it is attached"), libc::SIGKILL);
    host.bed.write("talk", "");
    host.bed.wait("a new client", |_| host.client_with("attach").is_some());
    host.wait_for_output("talking");
    host.sh("rm talk");
    assert_eq!(host.bed.pid("t/db"), wrapper);

    for _ in 0..2 {
        host.bed.client_ok(&["restart", "t/db"]);
    }
    let events = host.bed.client_ok(&["events", "t/db"]);
    assert_eq!(events.matches("exit 7").count(), 2, "{events}");
    host.expect_log("start TERM clean start TERM clean start");

    // Neither key restarts or replaces the container, and both apply to the next stop.
    let wrapper = host.bed.pid("t/db");
    host.edit("shutdown  = \"5m\"", "shutdown  = \"6m\"\nstop.signal = \"SIGRTMIN+3\"");
    assert_eq!(host.bed.pid("t/db"), wrapper);
    host.bed.client_ok(&["restart", "t/db"]);
    host.shut_down();
    host.expect_log("start TERM clean start TERM clean start 37 clean start 37 clean");
    assert_eq!(host.inspect(".ID"), container);
}

#[test]
fn a_kept_container_survives_changes_of_its_stop_signal() {
    let tree =
        TREE.replace("shutdown  = \"5m\"", "shutdown = \"infinity\"\nstop.signal = \"SIGINT\"");
    let mut host = Host::docker().with_networks().with_database(&tree);
    let container = host.inspect(".ID");
    assert_eq!(
        [".Config.StopSignal", "json .Config.StopTimeout"].map(|it| host.inspect(it)),
        ["2", "3600"]
    );
    host.bed.write("may-exit", "");

    host.edit("SIGINT", "SIGRTMIN+3");
    host.bed.client_ok(&["restart", "t/db"]);
    host.edit("stop.signal = \"SIGRTMIN+3\"", "");
    host.bed.client_ok(&["restart", "t/db"]);
    host.shut_down();

    // A running wrapper takes SIGTERM for the stop signal with which it was started.
    host.expect_log("start 37 clean start 37 clean start TERM clean");
    assert_eq!(host.inspect(".ID"), container);
}

#[test]
fn a_container_whose_wrapper_has_gone_is_stopped_once_unless_it_is_to_be_killed() {
    let mut host = Host::docker().with_networks().with_database(&TREE.replace("keep = true, ", ""));
    let is_waiting = |host: &Host| {
        let wait = format!("docker wait {}", host.inspect(".ID"));
        host.bed.wait("the cleanup to wait", |_| host.sh("ps -e -o args").contains(&wait));
    };

    // The wrapper goes after it has sent the signal, as one of 0.8 does with a current client.
    host.bed.client_ok(&["signal", "t/db", "TERM"]);
    host.expect_log("start TERM");
    kill(host.bed.pid("t/db"), libc::SIGKILL);
    is_waiting(&host);
    host.bed.write("may-exit", "");
    host.expect_log("start TERM clean start");
    host.bed.wait_until_up();

    host.sh("rm may-exit");
    host.bed.client_ok(&["signal", "t/db", "KILL"]);
    host.expect_log("start TERM clean start start");
    host.bed.wait_until_up();

    // The cleanup sends the signal, and a kill by woodward ends its wait.
    kill(host.bed.pid("t/db"), libc::SIGKILL);
    host.expect_log("start TERM clean start start TERM");
    is_waiting(&host);
    kill(host.bed.keeper_pid(), libc::SIGTERM);
    host.bed.wait("the shutdown", |bed| {
        bed.output().contains("t/other ended") || bed.state("t/other") != "up"
    });
    wait::outlast_stop_request();
    kill(host.bed.keeper_pid(), libc::SIGTERM);
    host.bed.wait_for_exit();
    host.expect_log("start TERM clean start start TERM");
    assert_eq!(host.sh("docker ps --all --quiet"), "");
}

#[test]
fn a_restart_of_the_engine_is_named_and_stops_a_container_only_without_live_restore() {
    let mut host = Host::docker().with_networks().with_database(TREE);
    let other = host.bed.pid("t/other");
    host.bed.write("may-exit", "");

    host.stop_engine();
    for command in ["status", "why"] {
        wait_for_answer(&host, &[command, "t/db"], "the container waits for the Docker Engine");
    }
    wait_for_answer(&host, &["why", "t/db"], "the Docker Engine has stopped");
    host.start_engine("--live-restore");
    host.expect_log("start TERM clean start");
    host.bed.wait_until_up();

    let wrapper = host.bed.pid("t/db");
    host.stop_engine();
    host.wait_for_output("the container is still running");
    host.start_engine("--live-restore");
    host.bed.write("talk", "");
    host.wait_for_output("talking");
    assert_eq!([host.bed.pid("t/db"), host.bed.pid("t/other")], [wrapper, other]);

    // A stop reaches the container even without its engine.
    host.stop_engine();
    host.bed.client_ok(&["stop", "t/db"]);
    host.expect_log("start TERM clean start TERM clean");
    host.shut_down();
    assert!(!host.bed.output().contains("/proc/self/exe"), "{}", host.bed.output());
}

#[test]
fn a_start_waits_long_for_the_engine_only_after_a_container_has_run() {
    let mut host = Host::docker().with_networks();
    let waits_briefly = |host: &Host| {
        let environment = woodward_keeper::environment(host.bed.pid("t/db"));
        String::from_utf8_lossy(&environment).contains("WOODWARD_CONTAINER_ENGINE_UNSEEN=")
    };
    host.bed.write("may-exit", "");
    host.stop_engine();
    host.start(TREE);

    host.wait_for_output("waits for the Docker Engine");
    host.wait_for_output("the Docker Engine is not available");
    host.bed.wait("the next service", |bed| bed.state("t/other") == "up");
    host.start_engine("");
    host.bed.wait_until_up();
    assert!(waits_briefly(&host));

    // A new daemon learns it from the running container.
    host.bed.client_ok(&["upgrade"]);
    host.bed.client_ok(&["restart", "t/db"]);
    assert!(!waits_briefly(&host));
    host.shut_down();
    host.expect_log("start TERM clean start TERM clean");
}

#[test]
fn a_stop_ends_although_the_engine_hangs_and_the_next_start_stops_the_survivor() {
    let tree = TREE.replace("\"5m\"", "\"1s\"");
    let mut host = Host::docker().with_networks().with_database(&tree);

    host.signal_engine("STOP");
    assert_eq!(host.bed.client(&["stop", "t/db"]).status.code(), Some(1));
    host.signal_engine("CONT");
    assert!(host.bed.client_ok(&["events", "t/db"]).contains("cannot clean up the container"));

    host.edit("\"1s\"", "\"5m\"");
    std::thread::scope(|scope| {
        scope.spawn(|| host.bed.client_ok(&["start", "t/db"]));
        wait_for_answer(&host, &["status", "t/db"], "waits for the container of an earlier start");
        host.bed.write("may-exit", "");
    });
    host.expect_log("start TERM clean start");
    host.shut_down();
}

#[test]
fn the_exit_status_125_of_a_container_is_not_taken_for_a_failure_of_docker() {
    let mut host = Host::docker().with_networks();
    host.start(
        r#"
id = "t"
[[child]]
id        = "db"
restart   = "temporary"
command   = ["sh", "-c", "echo start >>/test/log; exit 125"]
container = { engine = "ENGINE", image = "localhost/small", network = "none", mounts = ["${dir}:/test"] }
[[child]]
id      = "other"
command = ["sleep", "1000"]
"#,
    );
    wait_for_answer(&host, &["events", "t/db"], "exit 125");
    host.shut_down();
    host.expect_log("start");
    assert_eq!(host.sh("docker ps --all --quiet"), "");
}

fn the_real_time_stop_signal_of_an_image_is_sent(host: Host, image_script: &str) {
    host.sh(image_script);
    host.bed.write("may-exit", "");
    let mut host = host.with_database(TREE);
    host.shut_down();
    host.expect_log("start 37 clean");
}

#[test]
fn docker_sends_the_real_time_stop_signal_of_an_image() {
    the_real_time_stop_signal_of_an_image_is_sent(
        Host::docker().with_networks(),
        // Docker 20 cannot set the signal in an import.
        "docker commit $(docker create --stop-signal=SIGRTMIN+3 localhost/small sh) localhost/small",
    );
}

#[test]
fn podman_sends_the_real_time_stop_signal_of_an_image() {
    the_real_time_stop_signal_of_an_image_is_sent(
        Host::podman(),
        "tar -C root -c . | podman import -c 'ENV PATH=/bin' -c 'STOPSIGNAL SIGRTMIN+3' - localhost/small",
    );
}
