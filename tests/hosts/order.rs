//! Failover groups and dependencies between hosts, with a real etcd.

use super::ssh::Operator;
use crate::support::bed::Bed;
use crate::support::etcd::Etcd;
use crate::support::wait;

const CENTRAL: &str = r#"
id = "acs"
[failover]
nodes = ["gas01", "gas02"]
timing = { beat = "2s", hold = "15s", wait = "18s" }
gate = false
[[child]]
id      = "manager"
command = "sleep 1000"
"#;

const ANTENNA: &str = r#"
id = "antenna"
[[child]]
id    = "manager"
kind  = "external"
ready = { service = "acs/manager" }
[[child]]
id      = "container"
command = "sleep 1000"
"#;

fn node(operator: &Operator, etcd: &Etcd, name: &str, tree: &str) -> Bed {
    let mut host = Bed::new();
    host.settings(&format!("node = \"{name}\"\netcd = \"{}\"\n", etcd.url(0)));
    let file = host.write("acs.toml", tree);
    host.run(&[file]);
    host.wait("the daemon to answer", |host| host.client(&["status", "--json"]).status.success());
    operator.add(name, &host);
    host
}

fn is_up(host: &Bed, path: &str) -> bool {
    host.status().iter().any(|row| row["path"] == path && row["state"] == "up")
}

#[test]
fn paths_follow_their_group_and_a_site_stops_and_starts_in_dependency_order() {
    let (operator, etcd) =
        (Operator::new("central = [\"gas01\", \"gas02\"]\nantennas = [\"dv01\"]"), Etcd::with_members(1));
    let gas01 = node(&operator, &etcd, "gas01", CENTRAL);
    let gas02 = node(&operator, &etcd, "gas02", CENTRAL);
    let dv01 = node(&operator, &etcd, "dv01", ANTENNA);
    operator.run(0, &["is-up", "-H", "all", "--wait", &format!("{}s", wait::timeout().as_secs())]);
    let before = gas01.generation("acs/manager");
    let ran = operator.run(0, &["restart", "manager", "-H", "gas02", "--json"]);
    assert_eq!(ran.results(), "gas02 skipped, gas01 done");
    assert!(gas01.generation("acs/manager") > before);

    operator.run(0, &["stop", "-H", "gas02"]).shows("gas02 skipped standby for acs");
    assert!(is_up(&gas01, "acs/manager"));
    assert_eq!(
        operator.run(0, &["stop", "-H", "all", "--json"]).plan(),
        "1 dv01 stop antenna, 2 gas01 cluster stop acs"
    );
    assert!(!is_up(&gas01, "acs/manager") && !is_up(&gas02, "acs/manager"));
    operator.run(1, &["is-up", "-H", "gas02"]);
    operator.run(1, &["restart", "acs/manager", "-H", "gas02"]).shows("runs on no node");
    operator.run(0, &["events", "acs/manager", "-H", "gas01"]).shows("gas01:acs/manager");
    let plan = operator.run(0, &["start", "--all", "-H", "all", "--json"]).plan();
    assert_eq!(plan, "1 gas01 cluster start acs, 2 dv01 start antenna");
    assert!(is_up(&gas01, "acs/manager") && is_up(&dv01, "antenna/container"));
    operator.run(0, &["start", "-H", "central"]).shows("gas01 done");

    assert_eq!(
        operator.run(0, &["shutdown", "-H", "all", "--json"]).plan(),
        "1 dv01 shutdown, 2 gas02 shutdown, 3 gas01 shutdown"
    );
}
