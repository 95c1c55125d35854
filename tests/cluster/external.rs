//! External children that follow a service on another host through a real etcd.

use std::time::Duration;

use serde_json::Value;

use super::namespace::{has_address, in_a_network, node, output, wait_until_on};
use crate::support::bed::{Bed, is_alive, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};
use crate::support::etcd::Etcd;
use crate::support::wait;

const CENTRAL: &str = r#"id = "acs"
intensity = 100
[[child]]
id = "manager"
command = "sleep 1000"
backoff = false
"#;

/// The containers would make their supervisor give up at the first restart that is counted.
const ANTENNA: &str = r#"id = "dv"
strategy = "rest_for_one"
order = "dependencies"
intensity = 0
[[child]]
id = "manager"
kind = "external"
ready = { service = "acs/manager" }
[[child]]
id = "containers"
command = "sleep 1000"
after = ["manager"]
"#;

fn host(etcd: &Etcd, name: &str, tree: &str) -> Bed {
    let mut bed = Bed::new();
    bed.settings(&format!("node = \"{name}\"\netcd = [\"{}\"]\n", etcd.url(0)));
    bed.write("tree.toml", tree);
    bed.run(&["tree.toml"]);
    bed.wait("the daemon to answer", |bed| bed.client(&["status", "--json"]).status.success());
    bed
}

fn wait_for_text(bed: &Bed, field: &str, text: &str) {
    bed.wait(text, |bed| {
        bed.row("dv/manager")[field].as_str().is_some_and(|found| found.contains(text))
    });
}

/// Waits until the containers run with a PID other than `old`, and returns it.
fn new_containers(antenna: &Bed, old: i32) -> i32 {
    antenna.wait("new containers", |bed| {
        let row = bed.row("dv/containers");
        row["state"] == "up" && row["pid"].as_i64().is_some_and(|pid| pid != i64::from(old))
    });
    antenna.pid("dv/containers")
}

fn crash_manager(central: &Bed) {
    let old = central.pid("acs/manager");
    kill(old, libc::SIGKILL);
    central.wait("a new manager", |bed| {
        bed.row("acs/manager")["pid"].as_i64().is_some_and(|pid| pid != i64::from(old))
    });
}

fn events(bed: &Bed, kind: &str) -> Vec<Value> {
    let all = bed.client_ok(&["events", "--json"]);
    let all =
        all.lines().map(|line| serde_json::from_str::<Value>(line).expect("an event is JSON"));
    all.filter(|event| event["kind"] == kind).collect()
}

fn why(antenna: &Bed) -> String {
    let why: Value = serde_json::from_str(&antenna.client_ok(&["why", "dv/containers", "--json"]))
        .expect("JSON");
    why["answer"].as_str().expect("an answer").to_owned()
}

/// Waits until this many hosts have reported that they run dependents of the current life on
/// `node`.
fn wait_for_claims(etcd: &Etcd, central: &Bed, node: &str, count: usize) {
    let values = |prefix: &str| {
        etcd.ctl(&[
            "get",
            "--prefix",
            &format!("/woodward/.services/{prefix}"),
            "--print-value-only",
        ])
    };
    central.wait("the claims", |_| {
        let all = values("");
        let offers = all.lines().filter_map(|line| serde_json::from_str::<Value>(line).ok());
        let ready = offers.filter(|offer| offer["state"] == "ready");
        let claims =
            ready.map(|offer| all.matches(&format!("[\"{node}\",{}]}}", offer["life"])).count());
        claims.sum::<usize>() == count
    });
}

#[test]
fn restart_with_follows_a_provider_through_a_crash_a_planned_stop_and_parking() {
    let etcd = Etcd::with_members(1);
    let gated = "before_start = ['sh', '-c', 'while test -e ${dir}/closed; do sleep 0.05; done']\n";
    let central = host(
        &etcd,
        "gas01",
        &format!("{CENTRAL}{gated}limit = {{ intensity = 1, exhausted = 'park' }}\n"),
    );
    let following =
        format!("{}restart_with = ['manager']\n", ANTENNA.replace("rest_for_one", "one_for_one"));
    let antenna = host(&etcd, "dv01", &following);
    let containers = new_containers(&antenna, 0);

    let gate = central.write("closed", "");
    kill(central.pid("acs/manager"), libc::SIGKILL);
    wait_for_text(&antenna, "waits_for", "not ready on gas01");
    assert_eq!(antenna.pid("dv/containers"), containers);
    std::fs::remove_file(gate).expect("the file exists");
    let containers = new_containers(&antenna, containers);
    assert!(why(&antenna).contains("acs/manager"), "{}", why(&antenna));

    wait_for_claims(&etcd, &central, "gas01", 1);
    central.client_ok(&["stop", "manager"]);
    assert_eq!(events(&central, "dependents_stopped").len(), 1);
    assert_eq!(antenna.state("dv/containers"), "waiting");
    central.client_ok(&["start", "manager"]);
    new_containers(&antenna, containers);

    kill(central.pid("acs/manager"), libc::SIGKILL);
    central.wait("the manager to be parked", |bed| bed.state("acs/manager") == "parked");
    antenna.wait("the containers to stop", |bed| bed.state("dv/containers") == "waiting");
}

#[test]
fn dependents_start_after_their_provider_and_restart_with_each_new_life() {
    let etcd = Etcd::with_members(1);
    let antenna = host(&etcd, "dv01", ANTENNA);
    let loose = host(&etcd, "dv02", &ANTENNA.replace("rest_for_one", "one_for_one"));
    wait_for_text(&antenna, "waits_for", "service acs/manager (no host provides it)");
    assert_eq!(antenna.state("dv/containers"), "waiting");
    assert_eq!(antenna.row("dv/manager")["provider"], "acs/manager");
    assert_eq!(etcd.ctl(&["lease", "list"]).trim(), "found 0 leases");

    let central = host(&etcd, "gas01", CENTRAL);
    let (mut containers, undisturbed) = (new_containers(&antenna, 0), new_containers(&loose, 0));
    for _ in 0..3 {
        crash_manager(&central);
        containers = new_containers(&antenna, containers);
    }
    let incident =
        events(&central, "ended").pop().expect("the crash")["incident"].as_u64().expect("a number");
    assert_eq!(
        why(&antenna),
        format!(
            "dv/containers was restarted because acs/manager was restarted on gas01 because it was killed \
             (incident {incident} on gas01)"
        )
    );
    loose.wait_until_up();
    assert_eq!(loose.pid("dv/containers"), undisturbed);

    // New daemons on either side report and expect the same life, so the next crash is the only
    // further restart.
    for bed in [&central, &antenna] {
        kill_the_daemon(bed);
        bed.client_ok(&["upgrade"]);
    }
    let late = host(&etcd, "dv03", ANTENNA);
    wait_for_claims(&etcd, &central, "gas01", 2);
    assert_eq!(antenna.pid("dv/containers"), containers);
    crash_manager(&central);
    new_containers(&antenna, containers);
    assert_eq!(antenna.row("dv/containers")["restarts"], 4);

    // Released nodes warn about every unknown key in the cluster state.
    let keys = || etcd.ctl(&["get", "--prefix", "/", "--keys-only"]);
    assert!(
        keys().split_whitespace().all(|key| key.starts_with("/woodward/.services/")),
        "{}",
        keys()
    );
    [antenna, loose, late].into_iter().for_each(Bed::stop);
    central.stop();
}

#[test]
fn a_lost_etcd_stops_nothing_and_missed_lives_cause_one_restart() {
    let mut etcd = Etcd::with_members(1);
    let (central, antenna) = (host(&etcd, "gas01", CENTRAL), host(&etcd, "dv01", ANTENNA));
    let containers = new_containers(&antenna, 0);
    let strict =
        host(&etcd, "dv02", &ANTENNA.replace("ready =", "lost_timeout = \"200ms\"\nready ="));
    let stopped = new_containers(&strict, 0);

    etcd.kill(0);
    wait_for_text(&antenna, "condition_reason", "cannot reach etcd");
    assert_eq!(antenna.row("dv/manager")["condition"], "degraded");
    wait_for_text(&strict, "waits_for", "cannot reach etcd");
    assert_eq!(strict.state("dv/containers"), "waiting");
    etcd.start(0);
    wait_for_text(&antenna, "condition", "healthy");
    new_containers(&strict, stopped);
    assert_eq!(antenna.pid("dv/containers"), containers);

    etcd.kill(0);
    wait_for_text(&antenna, "condition", "degraded");
    (0..3).for_each(|_| crash_manager(&central));
    assert_eq!(antenna.pid("dv/containers"), containers);
    etcd.start(0);
    new_containers(&antenna, containers);
    wait_for_claims(&etcd, &central, "gas01", 2);
    assert_eq!(antenna.row("dv/containers")["restarts"], 1);
}

#[test]
fn two_providers_of_one_tree_share_a_watch_and_cause_one_restart() {
    let mut etcd = Etcd::with_members(1);
    let notify = "[[child]]\nid = 'notify'\n";
    let both = CENTRAL.replace("intensity", "strategy = 'one_for_all'\nintensity");
    let central = host(&etcd, "gas01", &format!("{both}{notify}command = 'sleep 1000'\n"));
    let following = ANTENNA.replace("rest_for_one", "one_for_one").replace(
        "after = [\"manager\"]",
        "after = ['manager', 'notify']\nrestart_with = ['manager', 'notify']",
    );
    let external = "kind = 'external'\nready = { service = 'acs/notify' }\n";
    let antenna = host(&etcd, "dv01", &format!("{following}{notify}{external}"));
    let containers = new_containers(&antenna, 0);

    // Each host also watches for the dependents of its own tree.
    antenna.wait("three watches", |_| {
        let metrics = output("curl", &format!("-s --noproxy * {}/metrics", etcd.url(0)));
        metrics.lines().any(|line| line == "etcd_debugging_mvcc_watcher_total 3")
    });

    etcd.kill(0);
    wait_for_text(&antenna, "condition", "degraded");
    crash_manager(&central);
    central.wait_until_up();
    etcd.start(0);
    let containers = new_containers(&antenna, containers);
    wait_for_claims(&etcd, &central, "gas01", 2);
    assert_eq!(antenna.pid("dv/containers"), containers);
    assert_eq!(antenna.row("dv/containers")["restarts"], 1);
}

#[test]
fn a_planned_stop_waits_for_dependents_and_names_silent_hosts() {
    let etcd = Etcd::with_members(1);
    // The manager has less time to stop than its dependents take, and must get its SIGTERM
    // nevertheless.
    let central = host(&etcd, "gas01", &format!("{CENTRAL}shutdown = \"2s\"\n"));
    let slow = "shutdown = \"1m\"\nstop = { command = [\"sh\", \"-c\", \"until test -e go; do sleep 0.1; done\"] }\n";
    let (antenna, silent) =
        (host(&etcd, "dv01", &format!("{ANTENNA}{slow}")), host(&etcd, "dv02", ANTENNA));
    wait_for_claims(&etcd, &central, "gas01", 2);
    let (manager, frozen) =
        (central.pid("acs/manager"), daemon_pid(&silent).expect("a daemon runs"));
    kill(frozen, libc::SIGSTOP);

    std::thread::scope(|scope| {
        scope.spawn(|| central.client_ok(&["stop", "acs/manager"]));
        antenna.wait("the containers to be asked to stop", |bed| {
            bed.state("dv/containers") == "stopping"
        });
        assert_eq!(central.pid("acs/manager"), manager);
        antenna.write("go", "");
    });
    kill(frozen, libc::SIGCONT);
    assert_eq!(antenna.state("dv/containers"), "waiting");
    assert_eq!(central.row("acs/manager")["exit"], "SIGTERM");
    let skipped = events(&central, "dependents_skipped").pop().expect("the event");
    assert_eq!(skipped["text"], "stops before some of its dependents: no answer from dv02");

    silent.wait("the silent host to catch up", |bed| bed.state("dv/containers") == "waiting");
    central.client_ok(&["start", "acs/manager"]);
    new_containers(&antenna, 0);
    assert!(
        why(&antenna).contains("because acs/manager was stopped on gas01 by "),
        "{}",
        why(&antenna)
    );
}

#[test]
fn an_outage_is_planned_only_while_the_provider_reports_an_operators_stop() {
    let mut etcd = Etcd::with_members(1);
    let central = host(&etcd, "gas01", &format!("{CENTRAL}limit = {{ intensity = 0 }}\n"));
    let antenna = host(&etcd, "dv01", ANTENNA);
    let mut containers = new_containers(&antenna, 0);

    let wait_for_root = |kind: &str, planned: bool| {
        let root =
            serde_json::json!({"path": "dv/manager", "cause": {"kind": kind}, "planned": planned});
        antenna.wait(kind, |bed| bed.row("dv/containers")["root_cause"] == root);
    };
    let interruptions = || {
        let report = antenna.client_ok(&["availability", "--json"]);
        serde_json::from_str::<Value>(&report).expect("JSON")[0]["rows"][0]["interruptions"].clone()
    };

    for path in ["acs/manager", "acs"] {
        central.client_ok(&["stop", path]);
        wait_for_root("external_stopped", true);
        assert_eq!(antenna.row("dv/containers")["condition"], "stopped");

        central.client_ok(&["start", path]);
        containers = new_containers(&antenna, containers);
    }
    assert_eq!(interruptions(), 0);

    kill(central.pid("acs/manager"), libc::SIGKILL);
    wait_for_root("external_down", false);
    antenna.wait("the crash to be counted", |_| interruptions() == 1);

    central.client_ok(&["stop", "--save", "-m", "repair", "acs/manager"]);
    wait_for_root("external_stopped", true);
    etcd.kill(0);
    wait_for_root("external_down", false);
}

#[test]
fn a_shutdown_stays_planned_after_the_offer_has_expired() {
    for is_by_signal in [false, true] {
        let etcd = Etcd::with_members(1);
        let central = host(&etcd, "gas01", CENTRAL);
        let antenna = host(&etcd, "dv01", ANTENNA);
        new_containers(&antenna, 0);

        if is_by_signal {
            kill(central.keeper_pid(), libc::SIGTERM);
        } else {
            central.client_ok(&["shutdown"]);
        }
        wait_for_text(&antenna, "waits_for", "no host provides it");
        assert_eq!(antenna.row("dv/manager")["condition"], "stopped");
    }
}

#[test]
fn a_provider_whose_host_has_died_does_not_stay_ready() {
    let etcd = Etcd::with_members(1);
    let (mut central, antenna) = (host(&etcd, "gas01", CENTRAL), host(&etcd, "dv01", ANTENNA));
    let containers = new_containers(&antenna, 0);
    central.kill_keeper();
    wait_for_text(&antenna, "condition_reason", "gas01 no longer reports it");
    let late = host(&etcd, "dv02", ANTENNA);
    wait_for_text(&late, "waits_for", "no host provides it");

    // The manager has outlived its keeper, so its life continues.
    central.run(&["tree.toml"]);
    new_containers(&late, 0);
    wait_for_text(&antenna, "condition", "healthy");
    assert_eq!(antenna.pid("dv/containers"), containers);
}

#[test]
fn an_offer_from_before_a_power_cut_starts_nothing() {
    let mut etcd = Etcd::with_members(1);
    let central = host(&etcd, "gas01", CENTRAL);
    let antenna = host(&etcd, "dv01", ANTENNA);
    new_containers(&antenna, 0);

    etcd.kill(0);
    central.stop();
    let booted = host(&etcd, "dv02", ANTENNA);
    etcd.start(0);

    wait_for_text(&booted, "waits_for", "no host provides it");
    assert_eq!(booted.state("dv/containers"), "waiting");
}

#[test]
fn an_operator_starts_dependents_without_etcd() {
    let mut etcd = Etcd::with_members(1);
    let central = host(&etcd, "gas01", CENTRAL);
    central.wait_until_up();
    etcd.kill(0);

    let started = ["dv", "dv/manager", "dv/containers"].map(|path| {
        let antenna = host(&etcd, &path.replace('/', "-"), ANTENNA);
        wait_for_text(&antenna, "waits_for", "woodward start dv/manager");
        antenna.client_ok(&["start", path]);
        let first = new_containers(&antenna, 0);

        antenna.client_ok(&["restart", path]);
        (new_containers(&antenna, first), antenna)
    });

    etcd.start(0);
    for (containers, antenna) in &started {
        wait_for_text(antenna, "condition", "healthy");
        assert_eq!(antenna.pid("dv/containers"), *containers);
    }

    crash_manager(&central);
    for (containers, antenna) in &started {
        new_containers(antenna, *containers);
    }
}

#[test]
fn dependents_follow_a_failover_group_and_explain_its_moves() {
    in_a_network(|etcd| {
        let failover = "[failover]\nnodes = [\"gas01\", \"gas02\"]\naddress = [\"10.9.0.9/24 dev v0\"]\ngate = false\n\
                        failback = \"never\"\ntiming = { beat = \"500ms\", hold = \"6s\", wait = \"7s\" }\n[[child]]";
        let group = CENTRAL.replace("[[child]]", failover);
        let first = node(etcd, "gas01", &group);
        wait_until_on(&first, "gas01");
        let mut second = node(etcd, "gas02", &group);
        // The nodes share a network namespace, so the second one has removed the address as a
        // leftover of its own.
        first.wait("the address to be restored", |_| has_address("10.9.0.9"));
        let logs_out = "after_stop = [[\"sh\", \"-c\", \"ip -o addr >>addresses\"]]\n";
        let antenna = host(etcd, "dv01", &format!("{ANTENNA}{logs_out}"));
        let containers = new_containers(&antenna, 0);
        wait_for_claims(etcd, &first, "gas01", 1);

        first.client_ok(&["cluster", "move", "acs", "gas02"]);
        let containers = new_containers(&antenna, containers);
        assert!(has_address("10.9.0.9"));
        assert_eq!(events(&first, "dependents_stopped").len(), 1);
        assert!(
            antenna.read("addresses").contains("10.9.0.9"),
            "the address outlasts the dependents"
        );
        assert!(
            why(&antenna).contains("because acs/manager moved from gas01 to gas02 by "),
            "{}",
            why(&antenna)
        );

        second.kill_keeper();
        new_containers(&antenna, containers);
        let moved = "because acs/manager moved from gas02 to gas01 because gas02 was dead: no heartbeat for";
        assert!(why(&antenna).contains(moved), "{}", why(&antenna));
        assert_eq!(antenna.row("dv/containers")["restarts"], 2);
    });
}

#[test]
fn hosts_that_shut_down_together_keep_the_stop_order() {
    // The containers finish their stop when the file `go` exists.
    let slow = r#"command = ["sh", "-c", "trap 'echo >stopping; until [ -e go ]; do sleep 0.1; done; exit' TERM; echo up; while :; do sleep 0.1; done"]
working_directory = "${dir}"
ready = { log = "up" }
shutdown = "10m""#;
    let by_strategy = ANTENNA.replace("command = \"sleep 1000\"", slow);
    let following =
        by_strategy.replace("rest_for_one", "one_for_one") + "restart_with = ['manager']\n";
    // This supervisor stops the external child and the containers at the same time.
    let unordered =
        by_strategy.replace("rest_for_one", "one_for_all").replace("after = [\"manager\"]", "");

    for (tree, is_provider_first) in [
        (&by_strategy, true),
        (&by_strategy, false),
        (&following, true),
        (&following, false),
        (&unordered, false),
    ] {
        let etcd = Etcd::with_members(1);
        let mut central = host(&etcd, "gas01", CENTRAL);
        let mut antenna = host(&etcd, "dv01", tree);
        new_containers(&antenna, 0);
        wait_for_claims(&etcd, &central, "gas01", 1);
        let manager = central.pid("acs/manager");

        let (first, second) =
            if is_provider_first { (&central, &antenna) } else { (&antenna, &central) };
        kill(first.keeper_pid(), libc::SIGTERM);
        antenna.wait("the containers to be signalled", |bed| bed.path().join("stopping").exists());
        kill(second.keeper_pid(), libc::SIGTERM);
        antenna.wait("the external child to stop", |bed| {
            bed.state("dv") == "stopping"
                && !["up", "stopping"].contains(&&*bed.state("dv/manager"))
        });

        // No event shows that a provider goes on waiting.
        let waited = wait::Deadline::after(Duration::from_secs(1));
        wait::until("the provider to have had time to react", || waited.has_passed());
        assert!(
            is_alive(manager),
            "provider first: {is_provider_first}\n{tree}\n{}",
            central.output()
        );

        antenna.write("go", "");
        assert!(antenna.wait_for_exit().success() && central.wait_for_exit().success());
        assert!(central.output().contains("on other hosts have stopped"), "{}", central.output());
    }
}

#[test]
fn hosts_that_depend_on_each_other_do_not_wait_for_each_other_in_a_shutdown() {
    let tree = |order: &str, own: &str, other: &str| {
        let after = if order == "listed" { "" } else { "after = ['peer']" };
        format!(
            r#"id = "{own}"
strategy = "one_for_all"
order = "{order}"
[[child]]
id = "server"
command = "sleep 1000"
[[child]]
id = "peer"
kind = "external"
ready = {{ service = "{other}/server" }}
[[child]]
id = "client"
command = "sleep 1000"
{after}
"#
        )
    };

    for (order, is_together) in [("listed", false), ("listed", true), ("dependencies", true)] {
        let etcd = Etcd::with_members(1);
        let mut east = host(&etcd, "gas01", &tree(order, "east", "west"));
        let mut west = host(&etcd, "gas02", &tree(order, "west", "east"));
        wait_for_claims(&etcd, &east, "gas01", 1);
        wait_for_claims(&etcd, &west, "gas02", 1);

        kill(east.keeper_pid(), libc::SIGTERM);
        if !is_together {
            east.wait("the provider to stop", |bed| bed.output().contains("hosts have stopped"));
        }
        kill(west.keeper_pid(), libc::SIGTERM);
        assert!(east.wait_for_exit().success() && west.wait_for_exit().success());

        let output = east.output() + &west.output();
        assert!(!output.contains("still stopping on"), "{order}, {is_together}:\n{output}");
    }
}
