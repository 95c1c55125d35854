//! Tests that an upgrade does not cost a node its lease.

use super::namespace::{cluster_status, node, wait_until_on};
use crate::support::bed::{Bed, free_port};
use crate::support::daemon::daemon_pid;
use crate::support::etcd::Etcd;

const GROUP: &str = r#"id = "g"
[failover]
nodes = ["n0"]
timing = { beat = "1s", hold = "14s", wait = "15s" }
gate = false
[[child]]
id = "a"
command = "sleep 1000"
"#;

#[test]
fn an_upgrade_refuses_settings_that_would_cost_the_lease_but_not_an_outage() {
    let mut etcd = Etcd::with_members(1);
    let mut bed = node(&etcd, "n0", GROUP);
    wait_until_on(&bed, "n0");
    let (daemon, service) = (daemon_pid(&bed), bed.pid("g/a"));

    let good = format!("node = \"n0\"\netcd = [\"{}\"]\n", etcd.url(0));
    for (settings, cause) in [
        (
            format!("node = \"n0\"\netcd = [\"http://127.0.0.1:{}\"]\n", free_port()),
            "cannot reach etcd",
        ),
        (format!("{good}cluster = \"other\"\n"), "does not have this node's lease"),
        (
            format!("{good}etcd_user = \"w\"\netcd_password_file = \"/no/such/file\"\n"),
            "/no/such/file",
        ),
    ] {
        bed.settings(&settings);
        let output = bed.client(&["upgrade"]);

        assert_eq!(output.status.code(), Some(1), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains(cause), "{output:?}");
        assert_eq!(daemon_pid(&bed), daemon);
    }

    bed.settings(&good);
    bed.client_ok(&["upgrade"]);
    assert_eq!(bed.pid("g/a"), service);

    etcd.kill(0);
    bed.wait("the outage to be noticed", |bed| cluster_status(bed)["cut_off"] == true);
    let output = bed.client(&["upgrade"]);
    let warning = "warning: as before the upgrade, etcd has confirmed no heartbeat of n0";
    assert!(
        output.status.success() && String::from_utf8_lossy(&output.stderr).contains(warning),
        "{output:?}"
    );
}

#[test]
fn a_closed_port_is_not_shown_as_a_refused_login() {
    let mut bed = Bed::new();
    bed.settings(&format!(
        "node = \"n0\"\netcd = [\"http://127.0.0.1:{}\"]\netcd_user = \"w\"\n",
        free_port()
    ));
    bed.write("g.toml", GROUP);
    bed.run(&["g.toml"]);
    bed.wait("the first attempt", |bed| cluster_status(bed)["store"][0]["fault"].is_string());

    let page = String::from_utf8_lossy(&bed.client(&["cluster", "status"]).stdout).into_owned();
    assert!(page.contains("no quorum") && !page.contains("log in"), "{page}");
}
