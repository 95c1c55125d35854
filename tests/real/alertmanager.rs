//! Tests the `alertmanager` webhook format against Alertmanager.

use std::process::{Child, Command, Stdio};

use serde_json::Value;

use crate::support::bed::{Bed, free_port};
use crate::support::daemon::kill_the_daemon;
use crate::support::wait;
use crate::web::fetch;

const TREE: &str = r#"id = "t"
[[child]]
id = "stays"
command = "sleep 1000"
[[child]]
id = "pump"
command = ["sh", "-c", "test -e repaired && exec sleep 1000"]
limit = { intensity = 0, period = "1m", exhausted = "park" }
"#;

struct Alertmanager {
    process: Child,
    address: String,
}

impl Alertmanager {
    fn start(bed: &Bed, port: u16) -> Alertmanager {
        let file =
            bed.write("alertmanager.yml", "route: {receiver: none}\nreceivers: [{name: none}]\n");
        let address = format!("127.0.0.1:{port}");
        let process = Command::new("prometheus-alertmanager")
            .arg(format!("--config.file={}", file.display()))
            .arg(format!("--storage.path={}", bed.path().join("alertmanager").display()))
            .args([format!("--web.listen-address={address}").as_str(), "--cluster.listen-address="])
            .stderr(Stdio::null())
            .spawn()
            .expect("run make needs");
        let server = Alertmanager { process, address };
        wait::until("Alertmanager", || fetch(&server.address, "GET /-/ready", &[], "").is_some());
        server
    }

    /// Returns the alert with this name, if it is firing.
    fn firing(&self, name: &str) -> Option<Value> {
        let url = format!("http://{}/api/v2/alerts", self.address);
        let answer =
            Command::new("curl").args(["-sS", "--noproxy", "*", &url]).output().expect("curl runs");
        let all: Vec<Value> = serde_json::from_slice(&answer.stdout).expect("a list of alerts");
        all.into_iter().find(|alert| alert["labels"]["alertname"] == name)
    }
}

impl Drop for Alertmanager {
    fn drop(&mut self) {
        self.process.kill().ok();
        self.process.wait().ok();
    }
}

#[test]
fn a_parked_service_fires_until_it_is_up_again() {
    let (mut bed, port) = (Bed::new(), free_port());
    let server = Alertmanager::start(&bed, port);
    bed.settings(&format!(
        "node = \"gas01\"\nwebhook = \"http://127.0.0.1:{port}\"\nwebhook_format = \"alertmanager\"\n"
    ));
    bed.write("tree.toml", TREE);
    bed.run(&["tree.toml"]);
    let alert = wait::until_some("the alert", || server.firing("woodward_parked"));
    for (label, value) in [("node", "gas01"), ("path", "t/pump"), ("severity", "critical")] {
        assert_eq!(alert["labels"][label], value, "{alert}");
    }
    assert!(
        alert["annotations"]["description"].to_string().contains("woodward start t/pump"),
        "{alert}"
    );
    assert!(bed.client_ok(&["test-alert"]).contains("200 OK"));
    assert!(server.firing("woodward_test").is_some());

    // Alertmanager forgets its alerts when it restarts, and a new daemon must know what to renew.
    drop(server);
    let server = Alertmanager::start(&bed, port);
    kill_the_daemon(&bed);
    wait::until("the renewed alert", || server.firing("woodward_parked").is_some());

    bed.client_ok(&["silence", "pump", "--for", "1h"]);
    wait::until("the silence to end the alert", || server.firing("woodward_parked").is_none());
    bed.client_ok(&["silence", "pump", "--end"]);
    wait::until("the alert to fire again", || server.firing("woodward_parked").is_some());

    bed.write("repaired", "");
    bed.client_ok(&["start", "pump"]);
    wait::until("the alert to be resolved", || server.firing("woodward_parked").is_none());
    bed.stop();
}
