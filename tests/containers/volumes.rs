//! Tests that a container's data survives whatever woodward does to it, under podman and under a
//! real Docker Engine.

use std::fs;

use super::host::Host;
use crate::support::bed::kill;

/// Each start adds a mark to a file in each of four volumes, and prints the files. The image
/// declares `/image` and `/bound`.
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
network = "host"
mounts  = ["${dir}/bound:/bound"]
options = ["-v", "/option", "--mount=type=volume,dst=/mount"]
"#;

impl Host {
    fn with_store(self) -> Host {
        self.sh("mkdir bound; tar -C root -c . | $RUNTIME import -c 'VOLUME /image/' -c 'VOLUME /bound' - localhost/store");
        self.bed.write("tree.toml", &TREE.replace("ENGINE", self.runtime));
        self
    }

    /// Waits for a start that finds the marks of `kept - 1` earlier starts in its volumes, and
    /// those of all starts on the host.
    fn expect_start(&self, number: usize, kept: usize) {
        let (kept, all) = ("x".repeat(kept), "x".repeat(number));
        self.bed
            .wait(&format!("start {number}"), |bed| bed.output().contains(&format!(" {all}.\n")));
        let output = self.bed.output();
        assert!(output.contains(&format!("marks: {kept} {kept} {kept} {all}.\n")), "{output}");
        self.bed.wait_until_up();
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
    let sweep = sweep
        .args(["sweep", "tree.toml", "--state", "state"])
        .envs(host.environment.clone())
        .output();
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
    data_survives(Host::podman().with_store());
}

#[test]
fn data_survives_under_docker() {
    data_survives(Host::docker().with_store());
}

#[test]
fn an_image_that_is_pulled_gets_named_volumes_and_no_limit_of_zero_processes() {
    let mut host = Host::podman().with_store();
    host.sh(
        "podman save --quiet --format oci-archive -o store.tar localhost/store; podman rmi localhost/store",
    );
    let image = format!("oci-archive:{}/store.tar", host.bed.path().display());
    host.bed.write("tree.toml", &host.bed.read("tree.toml").replace("localhost/store", &image));
    host.run();
    host.expect_start(1, 1);
    let mounts =
        host.sh("podman inspect --format '{{range .Mounts}}{{println .Name}}{{end}}' t.db");
    assert!(mounts.contains("woodward_t.db_image_"), "{mounts}");
    let config = host.sh("podman inspect --format '{{.OCIConfigPath}}' t.db");
    let config =
        fs::read_to_string(config.trim()).expect("podman has written the runtime's configuration");
    let config: serde_json::Value = serde_json::from_str(&config).expect("it is JSON");
    assert!(config["linux"]["resources"]["pids"]["limit"].as_i64() >= Some(32768), "{config}");
    host.shut_down();
}
