//! Failover groups and dependencies between hosts, with a real etcd.

use super::ssh::Operator;
use crate::support::bed::Bed;
use crate::support::etcd::Etcd;
use crate::support::wait;

pub(super) const CENTRAL: &str = r#"
id = "acs"
[failover]
nodes = ["gas01", "gas02"]
timing = { beat = "2s", hold = "15s", wait = "18s" }
gate = false
[[child]]
id      = "manager"
command = "sleep 1000"
"#;

pub(super) const ANTENNA: &str = r#"
id = "antenna"
[[child]]
id    = "manager"
kind  = "external"
ready = { service = "acs/manager" }
[[child]]
id      = "container"
command = "sleep 1000"
"#;

pub(super) fn node(operator: &Operator, etcd: &Etcd, name: &str, tree: &str) -> Bed {
    let mut host = Bed::new();
    let trees = host.path().join("trees");
    host.settings(&format!(
        "node = \"{name}\"\netcd = \"{}\"\ntrees = \"{}\"\n",
        etcd.url(0),
        trees.display()
    ));
    let file = host.write("acs.toml", tree);
    host.run(&[file]);
    host.wait("the daemon to answer", |host| host.client(&["status", "--json"]).status.success());
    operator.add(name, &host);
    host
}

pub(super) fn is_up(host: &Bed, path: &str) -> bool {
    host.status().iter().any(|row| row["path"] == path && row["state"] == "up")
}

#[test]
fn paths_follow_their_group_and_a_site_stops_and_starts_in_dependency_order() {
    let (operator, etcd) = (
        Operator::new("central = [\"gas01\", \"gas02\"]\nantennas = [\"dv01\"]"),
        Etcd::with_members(1),
    );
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

    // The standby is named first, but must not keep a file that fails on the group's node.
    let bad =
        format!("{CENTRAL}[[child]]\nid = \"bad\"\nkind = \"oneshot\"\ncommand = \"false\"\n");
    operator.bed.write("bad.toml", &bad);
    let ran = operator.run(1, &["apply", "bad.toml", "-H", "gas02,gas01", "--rollback", "--json"]);
    assert_eq!(ran.results(), "gas02 skipped, gas01 failed");
    assert_eq!([gas01.read("acs.toml"), gas02.read("acs.toml")], [CENTRAL, CENTRAL]);

    let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let probe = format!("tcp = \"{}\"", listener.local_addr().expect("it is bound"));
    let _dv02 = operator.host("dv02", &ANTENNA.replace("service = \"acs/manager\"", &probe));
    assert_eq!(
        operator.run(0, &["start", "-H", "dv02,all", "--json"]).plan(),
        "1 gas01 start acs, 2 dv01 start antenna, 3 dv02 start antenna"
    );

    assert_eq!(
        operator.run(0, &["shutdown", "-H", "all", "--json"]).plan(),
        "1 dv01 shutdown, 2 gas02 shutdown, 3 gas01 shutdown"
    );
}

#[test]
fn a_standby_detaches_and_reports_lost_quorum() {
    let (operator, mut etcd) =
        (Operator::new("central = [\"gas01\", \"gas02\"]"), Etcd::with_members(1));
    let tree = CENTRAL
        .replace(r#""2s", hold = "15s", wait = "18s""#, r#""500ms", hold = "6s", wait = "7s""#);
    let gas01 = node(&operator, &etcd, "gas01", &tree);
    gas01.wait("the group to run", |host| is_up(host, "acs/manager"));

    let mut gas02 = Bed::new();
    gas02.settings(&format!("node = \"gas02\"\netcd = \"{}\"\n", etcd.url(0)));
    gas02.write("acs.toml", &tree);
    let timeout = format!("--timeout={}s", wait::timeout().as_secs());
    let out =
        gas02.command().args(["run", "-d", "acs.toml", "--state", "state", &timeout]).output();
    let out = out.expect("it starts");
    let text = String::from_utf8_lossy(&out.stdout);
    assert!(out.status.success() && text.contains("standby: acs runs on gas01"), "{out:?}");
    operator.add("gas02", &gas02);

    etcd.kill(0);
    for host in [&gas01, &gas02] {
        host.wait("the lease to expire", |host| {
            String::from_utf8_lossy(&host.client(&["cluster", "status"]).stdout)
                .contains("no quorum")
        });
    }
    let ran = operator.run(0, &["status", "-H", "central"]);
    ran.shows("gas02 unknown - 1").shows("acs cannot run here: no quorum");
    gas01.wait("the service to be killed", |host| host.state("acs") == "stopped");
    for path in ["acs", "acs/manager"] {
        let why = operator.run(0, &["why", path, "-H", "gas01"]);
        assert!(
            !why.shows("because this node lost its lease").stdout.contains("on request"),
            "{why:?}"
        );
    }
    operator.run(1, &["start", "-H", "central"]).shows("gas01 failed cannot start acs: no quorum");
    gas02.client_ok(&["shutdown"]);
}

#[test]
fn a_rollout_that_removes_a_needed_provider_is_refused_before_any_change() {
    let (operator, etcd) = (Operator::new("site = [\"a\", \"b\"]"), Etcd::with_members(1));
    let central = "id = \"acs\"\n[[child]]\nid = \"manager\"\ncommand = \"sleep 1000\"\n";
    let (a, b) = (node(&operator, &etcd, "a", central), node(&operator, &etcd, "b", ANTENNA));
    operator.run(0, &["is-up", "-H", "all", "--wait", &format!("{}s", wait::timeout().as_secs())]);
    for host in ["a", "b"] {
        std::fs::create_dir_all(operator.bed.path().join("trees").join(host))
            .expect("a directory can be made");
    }

    operator.bed.write("trees/a/acs.toml", &central.replace("manager", "boss"));
    for option in ["--dry-run", "--rollback", "--keep-going"] {
        operator
            .run(78, &["apply", "trees", "-H", "all", option])
            .shows("remove acs/manager, which is the provider of antenna/manager on b");
    }
    assert!(is_up(&a, "acs/manager") && is_up(&b, "antenna/container"));
    assert_eq!(a.read("acs.toml"), central);

    operator.bed.write("trees/b/acs.toml", &ANTENNA.replace("acs/manager", "acs/boss"));
    operator.run(0, &["apply", "trees", "-H", "all"]);
    assert!(is_up(&a, "acs/boss") && is_up(&b, "antenna/container"));
    operator.run(0, &["rollback", "-H", "all"]);
    assert!(is_up(&a, "acs/manager"));
}
