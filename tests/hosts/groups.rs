//! Rollouts and cluster commands on a failover pair with a dependent, with a real etcd.

use std::process::Stdio;

use super::order::{ANTENNA, CENTRAL, is_up, node};
use super::ssh::Operator;
use crate::supervision::problems::list;
use crate::support::bed::{Bed, is_alive, kill, write_program};
use crate::support::daemon::{daemon_pid, kill_the_daemon};
use crate::support::etcd::Etcd;
use crate::support::wait;

#[test]
fn nodes_do_not_differ_by_an_environment_file_of_their_own() {
    let (operator, etcd) = (Operator::new("site = [\"gas01\", \"gas02\"]"), Etcd::with_members(1));
    // Each node reads the file at its start, and so finds its own name in it.
    let files = tempfile::tempdir().expect("a directory");
    let file = files.path().join("acs.env");
    let central = format!("environment_file = \"{}\"\n{CENTRAL}", file.display());

    let _nodes = ["gas01", "gas02"].map(|name| {
        std::fs::write(&file, format!("HOSTNAME={name}\n")).expect("a file can be written");
        node(&operator, &etcd, name, &central)
    });
    operator.run(0, &["is-up", "-H", "all", "--wait", &format!("{}s", wait::timeout().as_secs())]);

    let status = operator.run(0, &["status", "-H", "all"]);
    assert!(!format!("{status:?}").contains("differs between its nodes"), "{status:?}");
}

#[test]
fn a_site_is_operated_from_one_terminal() {
    let (operator, etcd) =
        (Operator::new("site = [\"dv01\", \"gas02\", \"gas01\"]"), Etcd::with_members(1));
    let central = CENTRAL.replace("gate = false", "gate = false\nfailback = \"manual\"").replace(
        "\"sleep 1000\"",
        "[\"sh\", \"-c\", \"echo running on $WOODWARD_NODE; exec sleep 1000\"]",
    );
    let central = central
        + "[[child]]\nid = \"backup\"\nkind = \"oneshot\"\ncommand = \"sleep 1000\"\nschedule = \"0 3 29 2 *\"\n";
    let gas01 = node(&operator, &etcd, "gas01", &central);
    gas01.wait("the group to run", |host| is_up(host, "acs/manager"));
    let gas02 = node(&operator, &etcd, "gas02", &central);
    let dv01 = node(&operator, &etcd, "dv01", ANTENNA);
    operator.run(0, &["is-up", "-H", "all", "--wait", &format!("{}s", wait::timeout().as_secs())]);

    // The release adds a provider and its dependent, which is named first.
    let with_archive = format!("{central}[[child]]\nid = \"archive\"\ncommand = \"sleep 1000\"\n");
    let dependent = ANTENNA.replace("acs/manager", "acs/archive");
    for (name, tree) in [("gas01", &with_archive), ("gas02", &with_archive), ("dv01", &dependent)] {
        std::fs::create_dir_all(operator.bed.path().join("new").join(name))
            .expect("a directory can be made");
        operator.bed.write(&format!("new/{name}/t.toml"), tree);
    }
    assert_eq!(
        operator.run(0, &["apply", "new", "-H", "all", "--json"]).plan(),
        "1 gas01 apply new/gas01/t.toml, 2 gas02 apply new/gas02/t.toml, 3 dv01 apply new/dv01/t.toml"
    );
    operator.run(0, &["rollback", "-H", "gas02"]);
    operator.run(0, &["status", "-H", "all"]).shows("acs differs between its nodes");
    assert_eq!(
        operator.run(0, &["rollback", "-H", "all", "--json"]).plan(),
        "1 dv01 rollback antenna --to 1, 2 gas01 rollback acs --to 1"
    );
    assert_eq!(
        [&gas01, &gas02, &dv01].map(|host| host.read("acs.toml")),
        [&central, &central, ANTENNA]
    );

    let manager = gas01.pid("acs/manager");
    operator.run(1, &["restart", "manager", "-H", "all,!gas01"]).shows("it runs on gas01");
    assert_eq!(gas01.pid("acs/manager"), manager);
    let plan = operator.run(0, &["restart", "manager", "-H", "all", "--json"]).plan();
    assert_eq!(plan, "1 gas01 restart acs/manager");

    // The standby gets the silence too, and the host that only follows the service does not.
    let silences =
        || [&gas01, &gas02, &dv01].map(|host| list(host)["silences"][0]["path"] == "acs/manager");
    operator.run(0, &["silence", "manager", "--for", "1h", "-H", "all"]);
    assert_eq!(silences(), [true, true, false]);
    operator.run(0, &["silence", "acs", "--end", "-H", "all"]);
    assert_eq!(silences(), [false; 3]);

    gas01.client_ok(&["start", "backup", "--no-wait"]);
    gas01.wait("the job to run", |host| host.row("acs/backup")["pid"].is_u64());
    operator.run(0, &["cluster", "move", "acs", "gas02", "-H", "all", "-m", "new disks"]);
    assert!(is_up(&gas02, "acs/manager"));
    operator.run(0, &["-H", "all", "cluster", "why", "acs"]).shows("new disks");
    assert_eq!(
        operator.run(0, &["cluster", "status", "--json", "-H", "all"]).json()["groups"][0]["node"],
        "gas02"
    );
    operator
        .run(64, &["cluster", "drain", "gas03", "-H", "gas01"])
        .shows("gas01: cannot find gas03");
    operator.run(0, &["logs", "acs/manager", "-H", "gas01"]).shows("running on gas01");
    operator.run(0, &["events", "backup", "-H", "all"]).shows("its failover group left this node");

    gas02.client_ok(&["stop", "acs/manager"]);
    dv01.wait("the provider to be missed", |host| host.state("antenna/manager") == "starting");
    operator.run(1, &["restart", "container", "-H", "dv01"]).shows("antenna/manager is not ready");
    assert!(is_up(&dv01, "antenna/container"));
}

#[test]
fn a_former_owner_is_up_as_a_standby_and_its_log_is_needed_for_an_audit() {
    let (operator, etcd) = (Operator::new("site = [\"gas01\", \"gas02\"]"), Etcd::with_members(1));
    let central = CENTRAL.replace("gate = false", "gate = false\nfailback = \"manual\"");
    let mut gas01 = Bed::new();
    gas01.settings(&format!("node = \"gas01\"\netcd = \"{}\"\n", etcd.url(0)));
    let own =
        gas01.write("own.toml", "id = 'own'\n[[child]]\nid = 'agent'\ncommand = 'sleep 1000'\n");
    gas01.run(&[gas01.write("acs.toml", &central), own]);
    gas01.wait("the group to run", |host| host.client(&["is-up", "acs"]).status.success());
    operator.add("gas01", &gas01);
    let _gas02 = node(&operator, &etcd, "gas02", &central);
    let wait = format!("{}s", wait::timeout().as_secs());
    operator.run(0, &["is-up", "-H", "all", "--wait", &wait]);

    gas01.wait("the move", |host| {
        host.client(&["cluster", "move", "acs", "gas02"]).status.success()
    });
    operator.run(0, &["is-up", "-H", "all", "--wait", &wait]);
    operator.run(0, &["is-up", "-H", "all"]);

    gas01.client_ok(&["stop", "own/agent"]);
    let ran = operator.run(1, &["is-up", "-H", "gas01", "--json"]);
    let missing = ran.json()["hosts"][0]["missing"].to_string();
    assert!(missing.contains("own/agent") && !missing.contains("acs"), "{missing}");
    for wait in ["0s", "1s"] {
        operator.run(1, &["is-up", "-H", "all", "--wait", wait]).shows("own/agent stopped by");
    }

    let log = gas01.write("log.json", &gas01.client_ok(&["events", "--since", "1h", "--json"]));
    let audit = ["cluster", "audit", log.to_str().expect("UTF-8"), "-H", "gas01"];
    operator.run(2, &audit).shows("the event log of gas02 is missing");
}

#[test]
fn a_wait_ends_with_the_reason_if_a_standby_has_a_stopped_tree() {
    let (operator, etcd) = (Operator::new("site = [\"gas01\", \"gas02\"]"), Etcd::with_members(1));
    let gas01 = node(&operator, &etcd, "gas01", CENTRAL);
    gas01.wait("the group to run", |host| is_up(host, "acs/manager"));
    let mut gas02 = Bed::new();
    gas02.settings(&format!("node = \"gas02\"\netcd = \"{}\"\n", etcd.url(0)));
    let own =
        gas02.write("own.toml", "id = 'own'\n[[child]]\nid = 'agent'\ncommand = 'sleep 1000'\n");
    gas02.run(&[gas02.write("acs.toml", CENTRAL), own]);
    gas02.wait("its own tree", |host| host.client(&["is-up", "own"]).status.success());
    operator.add("gas02", &gas02);
    let wait = format!("{}s", wait::timeout().as_secs());
    operator.run(0, &["is-up", "-H", "all", "--wait", &wait]);

    gas02.client_ok(&["stop", "own"]);
    operator.run(1, &["is-up", "-H", "all", "--wait", &wait]).shows("stopped with own");
}

#[test]
fn a_deploy_is_not_live_unchecked_after_a_daemon_crash() {
    let (operator, etcd) = (Operator::new(""), Etcd::with_members(1));
    let tree = CENTRAL
        .replace(r#""2s", hold = "15s", wait = "18s""#, r#""500ms", hold = "6s", wait = "7s""#);
    let mut gas01 = node(&operator, &etcd, "gas01", &tree);
    gas01.wait("the group to run", |host| is_up(host, "acs/manager"));
    gas01.write(
        "acs.toml",
        &format!("{tree}ready = {{ log = \"never\", within = \"1h\" }}\nnice = 1\n"),
    );
    let mut apply = gas01.command();
    let mut apply = apply
        .args(["apply", "--rollback"])
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    gas01.wait("the release to start", |host| {
        host.state("acs/manager") == "starting" && host.row("acs/manager")["pid"].is_u64()
    });
    let state = |host: &crate::support::bed::Bed| {
        let listed: serde_json::Value =
            serde_json::from_str(&host.client_ok(&["revisions", "acs", "2", "--json"]))
                .expect("it is JSON");
        listed[0]["state"].as_str().expect("a state").to_owned()
    };
    let service = gas01.pid("acs/manager");
    kill_the_daemon(&gas01);
    assert_ne!(state(&gas01), "live");

    // The lease expires while no daemon works, so the next daemon finds the node without its group.
    let daemon = daemon_pid(&gas01).expect("a daemon runs");
    kill(daemon, libc::SIGSTOP);
    wait::until("the lease to expire", || !is_alive(service));
    if daemon_pid(&gas01) == Some(daemon) {
        kill(daemon, libc::SIGKILL);
    }
    gas01.wait("the previous release", |host| {
        host.client(&["status", "--json"]).status.success() && is_up(host, "acs/manager")
    });
    assert_eq!(state(&gas01), "failed");
    assert!(!apply.wait().expect("it exits").success());

    // After a boot, the daemon has no row for a group that is stopped.
    gas01.client_ok(&["cluster", "stop", "acs"]);
    gas01.client_ok(&["shutdown", "--all"]);
    gas01.wait_for_exit();
    let file = gas01.write("acs.toml", &tree);
    gas01.run(&[file]);
    gas01.wait("the node to join", |host| {
        String::from_utf8_lossy(&host.client(&["status"]).stdout).contains("stopped by")
    });
    gas01.client_ok(&["start", "acs"]);
    assert!(is_up(&gas01, "acs/manager"));
}

#[test]
fn a_second_failover_group_is_rolled_out_but_a_first_one_is_refused() {
    let operator = Operator::new("");
    let etcd = Etcd::with_members(1);
    let nodes = ["gas01", "gas02"].map(|name| node(&operator, &etcd, name, CENTRAL));
    let _antenna = node(&operator, &etcd, "dv01", ANTENNA);
    let timeout = format!("{}s", wait::timeout().as_secs());
    operator.run(0, &["is-up", "-H", "gas01,gas02,dv01", "--wait", &timeout]);

    let second = CENTRAL.replace("\"acs\"", "\"archive\"");
    operator.bed.write("archive.toml", &second);
    operator.run(64, &["apply", "archive.toml", "-H", "dv01"]).shows("the first failover group");
    operator.run(0, &["apply", "archive.toml", "-H", "gas01,gas02"]);

    wait::until("the new group to run", || nodes.iter().any(|node| is_up(node, "archive/manager")));
    assert!(nodes.iter().all(|node| node.read("trees/archive.toml") == second));
}

#[test]
fn is_up_follows_a_group_that_moves_during_the_wait() {
    let (operator, etcd) = (Operator::new("site = [\"gas01\", \"gas02\"]"), Etcd::with_members(1));
    let tree = format!(
        "{CENTRAL}ready = {{ exec = [\"test\", \"-e\", \"${{dir}}/ready\"], within = \"1h\" }}\n"
    );
    let [gas01, gas02] = ["gas01", "gas02"].map(|name| node(&operator, &etcd, name, &tree));
    gas02.write("ready", "");
    gas01.wait("the group to start", |host| {
        host.status().iter().any(|row| row["state"] == "starting")
    });
    gas01.wait("the standby", |host| {
        let preview = host.client(&["cluster", "what-if", "kill", "gas01", "--json"]).stdout;
        String::from_utf8_lossy(&preview).contains("\"to\": \"gas02\"")
    });

    let mut waiting = operator
        .command(&["is-up", "acs", "-H", "all", "--wait", "1h"])
        .spawn()
        .expect("it starts");
    wait::until("both logins", || operator.logins() >= 2);
    gas01.client_ok(&["cluster", "move", "acs", "gas02"]);

    assert!(
        wait::until_some("is-up to exit", || waiting.try_wait().expect("it is a child")).success()
    );
}

#[test]
fn a_rollout_that_moves_a_group_fails_if_the_group_fails_on_its_new_node() {
    let (operator, etcd) = (Operator::new("site = [\"gas01\", \"gas02\"]"), Etcd::with_members(1));
    let command =
        r#"["sh", "-c", "[ $WOODWARD_NODE = gas01 ] && exec sleep 1000; sleep 0.2; exit 3"]"#;
    // Its uptime keeps the verdict open until the manager has failed, even on a busy machine.
    let other = "[[child]]\nid = \"other\"\ncommand = \"sleep 1000\"\nlimit.min_uptime = \"10s\"\n";
    let tree = format!(
        "intensity = 1\n{}backoff = false\n{other}",
        CENTRAL.replace("\"sleep 1000\"", command)
    );
    let _nodes = ["gas01", "gas02"].map(|name| node(&operator, &etcd, name, &tree));
    operator.run(0, &["is-up", "-H", "all", "--wait", &format!("{}s", wait::timeout().as_secs())]);

    operator.bed.write("new.toml", &tree.replace("[\"gas01\", \"gas02\"]", "[\"gas02\"]"));
    operator.run(1, &["apply", "new.toml", "-H", "gas01"]);
}

#[test]
fn a_rollout_warns_if_it_leaves_a_standby_that_cannot_start() {
    let (operator, etcd) = (Operator::new("site = [\"gas01\", \"gas02\"]"), Etcd::with_members(1));
    let [gas01, _gas02] = ["gas01", "gas02"].map(|name| node(&operator, &etcd, name, CENTRAL));
    gas01.wait("a standby", |host| {
        cluster_status(host)["groups"][0]["survival"]["verdict"] == "yes"
    });

    write_program(&gas01.path().join("new"), "#!/bin/sh\nexec sleep 1000\n");
    operator.bed.write("new.toml", &CENTRAL.replace("sleep 1000", "${dir}/new"));
    operator
        .run(0, &["apply", "new.toml", "-H", "all"])
        .shows("warning: acs would not survive the loss of gas01");
}

fn cluster_status(host: &Bed) -> serde_json::Value {
    serde_json::from_slice(&host.client(&["cluster", "status", "--json"]).stdout)
        .unwrap_or_default()
}
