//! Tests that a container's data survives whatever woodward does to it, under podman and under a real Docker
//! Engine.

use std::fs;
use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use crate::support::bed::{Bed, kill, repository};

/// Each start adds a mark to a file in each of four volumes, and prints the files. The image declares `/image` and `/bound`.
const TREE: &str = r#"
id        = "t"
intensity = 10
[[child]]
id        = "db"
shutdown  = "50s"
command   = ["sh", "-c", """
trap exit TERM
for d in image option mount bound; do printf x >> /$d/marks; all="$all $(cat /$d/marks)"; done
echo "marks:$all."; sleep 1000 & wait"""]
ready.log = "marks:"
[child.container]
image   = "localhost/store"
engine  = "ENGINE"
mounts  = ["${dir}/bound:/bound"]
options = ["-v", "/option", "--mount=type=volume,dst=/mount"]
"#;

/// A test directory with a container runtime of its own.
struct Host {
    runtime: &'static str,
    environment: Vec<(&'static str, String)>,
    /// The process of `tests/beds/docker/run`, which exits when its standard input is closed.
    dockerd: Option<Child>,
    bed: Bed,
}

impl Host {
    fn podman() -> Host {
        let bed = Bed::new();
        let environment = super::podman::private_storage(&bed);
        Host { runtime: "podman", environment, dockerd: None, bed }.with_image()
    }

    fn docker() -> Host {
        let bed = Bed::new();
        let mut dockerd = Command::new(repository("tests/beds/docker/run"))
            .arg(bed.path())
            .args(["sh", "-c", "echo ready; exec cat"])
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .spawn()
            .expect("the script runs");
        let mut line = String::new();
        BufReader::new(dockerd.stdout.take().expect("it is piped")).read_line(&mut line).expect("a line");
        let (client, directory) = (repository("target/beds/docker/usr/bin"), bed.path().display());
        let environment = vec![
            ("PATH", format!("{}:{}", client.display(), std::env::var("PATH").unwrap_or_default())),
            ("DOCKER_HOST", format!("unix://{directory}/docker.sock")),
            ("DOCKER_CONFIG", format!("{directory}/client")),
        ];
        let host = Host { runtime: "docker", environment, dockerd: Some(dockerd), bed };
        assert_eq!(line, "ready\n", "the Docker Engine did not start");
        host.with_image()
    }

    fn with_image(self) -> Host {
        self.sh("mkdir -p bound root/bin && cp /bin/busybox root/bin && for name in sh cat sleep; do ln -s busybox root/bin/$name; done
            tar -C root -c . | $RUNTIME import -c 'VOLUME /image/' -c 'VOLUME /bound' - localhost/store");
        self.bed.write("tree.toml", &TREE.replace("ENGINE", self.runtime));
        self
    }

    /// Runs a script that must succeed, and returns its output.
    fn sh(&self, script: &str) -> String {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).envs(self.environment.clone()).env("RUNTIME", self.runtime);
        let output = command.current_dir(self.bed.path()).output().expect("sh runs");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    fn run(&mut self) {
        self.bed.run_with(&["tree.toml"], |command| command.envs(self.environment.clone()));
    }

    fn shut_down(&mut self) {
        kill(self.bed.keeper_pid(), libc::SIGTERM);
        assert!(self.bed.wait_for_exit().success(), "{}", self.bed.output());
    }

    /// Waits for a start that finds the marks of `kept - 1` earlier starts in its volumes, and those of all starts on the host.
    fn expect_start(&self, number: usize, kept: usize) {
        let (kept, all) = ("x".repeat(kept), "x".repeat(number));
        self.bed.wait(&format!("start {number}"), |bed| bed.output().contains(&format!(" {all}.\n")));
        let output = self.bed.output();
        assert!(output.contains(&format!("marks: {kept} {kept} {kept} {all}.\n")), "{output}");
        self.bed.wait_until_up();
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        match &mut self.dockerd {
            // Waiting closes its standard input.
            Some(dockerd) => drop(dockerd.wait()),
            None => super::podman::remove_containers(&self.bed),
        }
    }
}

fn data_survives(mut host: Host) {
    host.run();
    host.expect_start(1, 1);
    host.bed.client_ok(&["restart", "t/db"]);
    host.expect_start(2, 2);
    kill(host.bed.pid("t/db"), libc::SIGKILL);
    host.expect_start(3, 3);
    host.bed.write("tree.toml", &host.bed.read("tree.toml").replace("sleep 1000", "sleep 1001"));
    host.bed.client_ok(&["apply"]);
    host.expect_start(4, 4);

    host.bed.kill_keeper();
    let mut sweep = host.bed.command();
    let sweep =
        sweep.args(["sweep", "tree.toml", "--state", "state"]).envs(host.environment.clone()).output();
    assert!(sweep.as_ref().is_ok_and(|sweep| sweep.status.success()), "{sweep:?}");
    host.run();
    host.expect_start(5, 5);

    host.bed.client_ok(&["stop", "t/db"]);
    assert_eq!(host.sh("$RUNTIME ps --all --quiet"), "");
    assert_eq!(
        host.sh("$RUNTIME volume ls --quiet").lines().count(),
        3,
        "no start leaves a volume of its own"
    );
    host.sh("$RUNTIME volume rm $($RUNTIME volume ls --quiet --filter name=woodward_t.db_)");
    host.bed.client_ok(&["start", "t/db"]);
    host.expect_start(6, 1);
    host.shut_down();
    assert_eq!(host.sh("$RUNTIME volume ls --quiet").lines().count(), 3);

    // Compose leaves a stopped container behind, with the user's data in its anonymous volumes.
    host.sh("$RUNTIME create --name t.db --network none localhost/store sh");
    host.run();
    host.expect_start(7, 2);
    host.shut_down();
    assert_eq!(host.sh("$RUNTIME volume ls --quiet").lines().count(), 5);
    assert!(host.bed.output().contains(":/bound\" to `mounts`"), "{}", host.bed.output());
}

#[test]
fn data_survives_under_podman() {
    data_survives(Host::podman());
}

#[test]
fn data_survives_under_docker() {
    data_survives(Host::docker());
}

#[test]
fn an_image_that_is_pulled_gets_named_volumes_and_no_limit_of_zero_processes() {
    let mut host = Host::podman();
    host.sh(
        "podman save --quiet --format oci-archive -o store.tar localhost/store; podman rmi localhost/store",
    );
    let image = format!("oci-archive:{}/store.tar", host.bed.path().display());
    host.bed.write("tree.toml", &host.bed.read("tree.toml").replace("localhost/store", &image));
    host.run();
    host.expect_start(1, 1);
    let mounts = host.sh("podman inspect --format '{{range .Mounts}}{{println .Name}}{{end}}' t.db");
    assert!(mounts.contains("woodward_t.db_image_"), "{mounts}");
    let config = host.sh("podman inspect --format '{{.OCIConfigPath}}' t.db");
    let config = fs::read_to_string(config.trim()).expect("podman has written the runtime's configuration");
    let config: serde_json::Value = serde_json::from_str(&config).expect("it is JSON");
    assert!(config["linux"]["resources"]["pids"]["limit"].as_i64() >= Some(32768), "{config}");
    host.shut_down();
}
