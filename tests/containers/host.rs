//! The fixture for tests that run under both podman and a real Docker Engine.

use std::fs::File;
use std::io::{BufRead, BufReader, Write};
use std::process::{Child, Command, Stdio};

use nix::sched::{CloneFlags, setns, unshare};

use crate::support::bed::{Bed, kill, repository};

/// A test directory with a container runtime of its own.
pub(super) struct Host {
    pub runtime: &'static str,
    pub environment: Vec<(&'static str, String)>,
    /// The process of `tests/beds/docker/run`, which runs the lines of its standard input and
    /// exits when that is closed.
    dockerd: Option<Child>,
    pub bed: Bed,
    /// The network namespace that the thread of the test has left.
    former_network: Option<File>,
}

fn start_dockerd(bed: &Bed) -> Child {
    let mut dockerd = Command::new(repository("tests/beds/docker/run"))
        .arg(bed.path())
        .args([
            "sh",
            "-c",
            r#"echo ready; while read -r line; do eval "$line" >&2; echo "$?"; done"#,
        ])
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("the script runs");
    assert_eq!(next_line(&mut dockerd), "ready\n", "the Docker Engine did not start");
    dockerd
}

/// Reads the one line that is due from the process of `tests/beds/docker/run`.
fn next_line(dockerd: &mut Child) -> String {
    let mut line = String::new();
    BufReader::new(dockerd.stdout.as_mut().expect("it is piped"))
        .read_line(&mut line)
        .expect("a line");
    line
}

impl Host {
    pub fn podman() -> Host {
        let bed = Bed::new();
        let environment = super::podman::private_storage(&bed);
        Host { runtime: "podman", environment, dockerd: None, bed, former_network: None }
            .with_root()
    }

    pub fn docker() -> Host {
        let bed = Bed::new();
        let dockerd = start_dockerd(&bed);
        let (client, directory) = (repository("target/beds/docker/usr/bin"), bed.path().display());
        // `tests/beds/docker/with` chooses another release.
        let path = [
            std::env::var("DOCKER_BED_PATH").ok(),
            Some(client.display().to_string()),
            std::env::var("PATH").ok(),
        ];
        let environment = vec![
            ("PATH", path.into_iter().flatten().collect::<Vec<_>>().join(":")),
            ("DOCKER_HOST", format!("unix://{directory}/docker.sock")),
            ("DOCKER_CONFIG", format!("{directory}/client")),
        ];
        Host { runtime: "docker", environment, dockerd: Some(dockerd), bed, former_network: None }
            .with_root()
    }

    /// Kills the Docker Engine with its containers and its `/run`, as a reboot does, and starts it
    /// again. podman has no engine.
    pub fn restart_engine(&mut self) {
        if let Some(mut dockerd) = self.dockerd.take() {
            dockerd.wait().expect("it exits when its input is closed");
            self.dockerd = Some(start_dockerd(&self.bed));
        }
    }

    /// Runs a line of shell, which must succeed, in the namespaces of the Docker Engine.
    fn beside_engine(&mut self, line: &str) {
        let dockerd = self.dockerd.as_mut().expect("the runtime is docker");
        writeln!(dockerd.stdin.as_mut().expect("it is piped"), "cd {:?}; {line}", self.bed.path())
            .expect("it reads");
        assert_eq!(next_line(dockerd), "0\n", "{line}");
    }

    /// Sends a signal, such as `STOP`, to the Docker Engine.
    pub fn signal_engine(&mut self, signal: &str) {
        self.beside_engine(&format!("kill -s {signal} $(cat docker.pid)"));
    }

    /// Stops the Docker Engine as its package does, and waits for it.
    pub fn stop_engine(&mut self) {
        self.beside_engine(
            "pid=$(cat docker.pid); kill $pid; while [ -e /proc/$pid/exe ]; do sleep 0.1; done",
        );
    }

    pub fn start_engine(&mut self, options: &str) {
        self.beside_engine(&format!("./start-engine {options}"));
    }

    /// Makes the directory `root` for images.
    fn with_root(self) -> Host {
        self.sh("mkdir -p root/bin && cp /bin/busybox root/bin
            for name in sh cat sleep tail httpd nslookup tty; do ln -s busybox root/bin/$name; done");
        self
    }

    /// Creates the image `localhost/small`, and moves the test into a network namespace in which
    /// the runtime can create networks.
    pub fn with_networks(mut self) -> Host {
        self.former_network = Some(File::open("/proc/thread-self/ns/net").expect("it is there"));
        match &self.dockerd {
            Some(script) => {
                let unshare = super::podman::children(script.id().cast_signed())[0];
                let network = File::open(format!("/proc/{unshare}/ns/net")).expect("it is there");
                setns(network, CloneFlags::CLONE_NEWNET).expect("root can enter it");
            }
            None => {
                unshare(CloneFlags::CLONE_NEWNET).expect("root can make one");
                // podman chooses its network backend once for each storage directory.
                let (helpers, own) =
                    (repository("target/beds/netavark/usr/lib/podman"), self.bed.path().display());
                self.sh(&format!(
                    "ip link set lo up; rm -f images/defaultNetworkBackend; test -x {helpers:?}/netavark
                    printf '%s\\n' 'helper_binaries_dir = [{helpers:?}]' '[network]' 'network_backend = \"netavark\"' \\
                        'network_config_dir = \"{own}/networks\"' >>containers.conf"
                ));
            }
        }
        self.sh("tar -C root -c . | $RUNTIME import -c 'ENV PATH=/bin' - localhost/small");
        self
    }

    /// Writes the tree, with the name of the runtime in place of `ENGINE`, and starts it.
    pub fn start(&mut self, tree: &str) {
        self.bed.write("tree.toml", &tree.replace("ENGINE", self.runtime));
        self.run();
    }

    /// Waits until the output of woodward and its services contains `text`.
    pub fn wait_for_output(&self, text: &str) {
        self.bed.wait(text, |bed| bed.output().contains(text));
    }

    /// Runs a script that must succeed, and returns its output.
    pub fn sh(&self, script: &str) -> String {
        let mut command = Command::new("sh");
        command.args(["-ec", script]).envs(self.environment.clone()).env("RUNTIME", self.runtime);
        let output = command.current_dir(self.bed.path()).output().expect("sh runs");
        assert!(output.status.success(), "{script}: {output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    }

    pub fn run(&mut self) {
        self.bed.run_with(&["tree.toml"], |command| command.envs(self.environment.clone()));
    }

    pub fn shut_down(&mut self) {
        kill(self.bed.keeper_pid(), libc::SIGTERM);
        assert!(self.bed.wait_for_exit().success(), "{}", self.bed.output());
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        match &mut self.dockerd {
            // Waiting closes its standard input.
            Some(dockerd) => drop(dockerd.wait()),
            None => super::podman::remove_containers(&self.bed),
        }
        if let Some(network) = &self.former_network {
            setns(network, CloneFlags::CLONE_NEWNET).expect("root can return");
        }
    }
}
