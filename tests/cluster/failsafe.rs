//! Tests that failsafe mode keeps groups running without etcd, and that it never lets two hosts run
//! one.

use serde_json::Value;

use crate::support::bed::{Bed, free_port, kill, write_program};
use crate::support::daemon::daemon_pid;
use crate::support::etcd::Etcd;
use crate::support::wait::outlast_lease;

/// The lease outlasts the pauses of a busy machine and the start of a daemon.
const GROUP: &str = r#"id = "g"
[failover]
nodes = ["n0", "n1"]
timing = { beat = "1s", hold = "14s", wait = "15s" }
gate = false
failsafe = true
[[child]]
id = "a"
command = "sleep 1000"
[[child]]
id = "b"
command = "sleep 1000"
"#;

const KEY: &str = "0123456789abcdef0123456789abcdef\n";

fn node(name: &str, etcd: &str, address: &str, key: &str) -> Bed {
    let mut bed = Bed::new();
    let key = bed.write("key", key);
    let (sendmail, mails) = (bed.path().join("sendmail"), bed.write("mails", ""));
    write_program(&sendmail, &format!("#!/bin/sh\ncat >>{}\n", mails.display()));
    bed.settings(&format!(
        "node = \"{name}\"\netcd = [\"{etcd}\"]\nfailsafe_address = \"{address}\"\nfailsafe_key_file = \"{}\"\n\
         mail_to = \"ops@site\"\nsendmail = \"{}\"\n",
        key.display(),
        sendmail.display()
    ));
    bed.write("g.toml", GROUP);
    bed.run(&["g.toml"]);
    bed
}

fn group(bed: &Bed) -> Value {
    let status = bed.client(&["cluster", "status", "--json"]).stdout;
    serde_json::from_slice::<Value>(&status).unwrap_or_default()["groups"][0].clone()
}

fn wait_for_state(nodes: &[Bed], state: &str, condition: &str) {
    for bed in nodes {
        bed.wait(&format!("failsafe mode to be {state}"), |bed| {
            let group = group(bed);
            group["failsafe"]["state"] == state && group["condition"] == condition
        });
    }
}

#[test]
fn a_group_keeps_running_without_etcd_and_across_a_daemon_restart() {
    let mut etcd = Etcd::with_members(1);
    let nodes = ["n0", "n1"]
        .map(|name| node(name, &etcd.url(0), &format!("127.0.0.1:{}", free_port()), KEY));
    wait_for_state(&nodes, "ready", "healthy");
    let owner = &nodes[usize::from(group(&nodes[0])["node"] == "n1")];
    let (before, crashed) = ((owner.pid("g/a"), group(owner)["epoch"].clone()), owner.pid("g/b"));

    etcd.kill(0);
    wait_for_state(&nodes, "active", "degraded");
    let status = owner.client(&["cluster", "status"]).stdout;
    assert!(String::from_utf8_lossy(&status).contains("It is running in failsafe mode"));
    assert!(owner.client_ok(&["events"]).contains("is running in failsafe mode"));
    owner.wait("the alert", |bed| {
        bed.read("mails").contains("its groups keep running in failsafe mode")
    });
    kill(crashed, libc::SIGKILL);
    owner.wait("the crashed service to restart", |bed| {
        let row = bed.row("g/b");
        row["state"] == "up" && row["pid"] != crashed
    });
    kill(daemon_pid(owner).expect("the keeper has a daemon"), libc::SIGKILL);
    outlast_lease(GROUP);
    wait_for_state(&nodes, "active", "degraded");
    owner.client_ok(&["restart", "g/b"]);

    etcd.start(0);
    wait_for_state(&nodes, "ready", "healthy");
    assert_eq!((owner.pid("g/a"), group(owner)["epoch"].clone()), before);

    let standby = &nodes[usize::from(group(owner)["node"] == "n0")];
    etcd.kill(0);
    wait_for_state(&nodes, "active", "degraded");
    let output = words(standby, &["shutdown"]);
    assert!(output.contains("warning: this shutdown stops g"), "{output}");
}

/// Returns the words of both outputs of a command, whatever its result.
fn words(bed: &Bed, args: &[&str]) -> String {
    let output = bed.client(args);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_group_is_stopped_and_started_without_etcd_and_commands_name_the_outage() {
    let mut etcd = Etcd::with_members(1);
    let nodes = ["n0", "n1"]
        .map(|name| node(name, &etcd.url(0), &format!("127.0.0.1:{}", free_port()), KEY));
    wait_for_state(&nodes, "ready", "healthy");
    let at = usize::from(group(&nodes[0])["node"] == "n1");
    let owner = &nodes[at];
    let standby = &nodes[1 - at];

    etcd.kill(0);
    wait_for_state(&nodes, "active", "degraded");
    assert_eq!(owner.row("g")["condition"], "degraded");
    for bed in &nodes {
        let preview = words(bed, &["cluster", "what-if", "kill", &format!("n{}", 1 - at)]);
        assert!(preview.contains("loses its lease without"), "{preview}");
    }
    let refusal = words(owner, &["cluster", "move", "g"]);
    assert!(refusal.contains(&format!("n{at} cannot reach etcd")), "{refusal}");

    owner.client_ok(&["stop", "g"]);
    wait_for_state(&nodes, "active", "stopped");
    owner.client_ok(&["start", "g"]);
    assert_eq!(owner.state("g/a"), "up");
    wait_for_state(&nodes, "active", "degraded");
    assert!(!words(owner, &["cluster", "why", "g"]).contains("is dead"));

    owner.client_ok(&["cluster", "stop", "g"]);
    wait_for_state(&nodes, "active", "stopped");
    etcd.start(0);
    standby.wait("the stop to be stored", |bed| {
        group(bed)["by"].is_string() && group(bed)["node"].is_null()
    });
    assert_eq!(group(standby)["why"], "stopped by an operator");
}

#[test]
fn an_unusable_address_or_key_is_refused_with_a_hint() {
    let etcd = format!("http://127.0.0.1:{}", free_port());
    let address = format!("127.0.0.1:{}", free_port());
    for (address, key, error) in [
        ("", KEY, "set both, or neither"),
        ("127.0.0.1", KEY, "use an IP address of this node and a port"),
        (address.as_str(), "short\n", "it is shorter than 32 bytes"),
    ] {
        let mut bed = node("n0", &etcd, address, key);
        assert!(!bed.wait_for_exit().success());
        assert!(bed.output().contains(error), "{}", bed.output());
    }
}

/// The tests on three hosts, which only the release check and `make failover-proof` run.
mod long {
    use std::thread::sleep;
    use std::time::Duration;

    use crate::cluster::bed::{HOSTS, now};
    use crate::cluster::fault::Fault;
    use crate::cluster::proof::{inject_random_faults, seconds};
    use crate::cluster::site::{PATIENT_TIMING, Profile, Site};
    use crate::support::bed::program;

    /// A tree for the client host, whose service restarts with the group's writer.
    const DEPENDENT: &str = r#"id = "client"
strategy = "rest_for_one"
[[child]]
id = "writer"
kind = "external"
ready = { service = "g/writer" }
[[child]]
id = "user"
command = "sleep 77777"
"#;

    /// Checks that nothing restarts during or after an outage. `FAILSAFE_OUTAGE` sets its duration.
    fn assert_nothing_restarts(name: &str, fault: &Fault) {
        let lasts = std::env::var("FAILSAFE_OUTAGE").map_or(Some(40.0), |text| seconds(&text));
        let lasts = lasts.expect("FAILSAFE_OUTAGE is a duration such as 10m");
        let site = Site::up(name, &["g"], &Profile::Failsafe(PATIENT_TIMING));
        let bed = &site.bed;
        bed.woodward("c1", &[("client", DEPENDENT.to_owned())]);
        let dependent = || bed.lines("c1", "pgrep -f '^[^ ]*sleep 77777'");
        bed.wait("the dependent to start", |_| !dependent().is_empty());
        site.wait_for_failsafe();
        let (owner, start) = (site.owner("g"), now());
        let processes = || (site.writers(&owner, "g"), dependent());
        let before = processes();

        fault.inject(&site, &owner, "g");
        let until = now() + lasts;
        while now() < until {
            let script = "import socket; print(socket.create_connection(('10.77.0.200', 7800), 30).recv(99).decode())";
            let answer = bed.exec("c1", &["python3", "-c", script]);
            assert!(answer.stdout.starts_with(owner.as_bytes()), "{answer:?}\n{}", bed.report());
            sleep(Duration::from_secs(5));
        }
        let program = program().canonicalize().expect("the program is built").display().to_string();
        for host in HOSTS {
            let status = bed.lines(host, &format!("{program} cluster status")).join("\n");
            assert!(status.contains("degraded: It is running in failsafe mode"), "{status}");
        }
        fault.heal(&site, &owner);
        site.wait_for_failsafe();
        bed.wait("the dependent to see its provider", |bed| {
            bed.lines("c1", &format!("{program} status --json"))
                .iter()
                .all(|line| !line.contains("degraded"))
        });
        assert_eq!(processes(), before, "{}", bed.report());
        assert!(
            bed.verdict(start).iter().all(|found| found.spans.iter().all(|span| span.0 == owner))
        );
    }

    #[test]
    fn nothing_restarts_while_etcd_is_stopped() {
        assert_nothing_restarts("stopped", &Fault::StoreStopped);
    }

    #[test]
    fn nothing_restarts_while_etcd_is_full() {
        assert_nothing_restarts("full", &Fault::StoreFull);
    }

    #[test]
    fn nothing_restarts_while_etcd_has_no_quorum() {
        assert_nothing_restarts("quorum", &Fault::NoQuorum);
    }

    #[test]
    fn nothing_restarts_while_only_the_owner_has_lost_etcd() {
        assert_nothing_restarts("cut", &Fault::StoreCut);
    }

    /// `FAILSAFE_FOR` sets the duration. About a third of the faults take etcd away from the owner.
    #[test]
    fn random_faults_never_make_two_hosts_active_at_once() {
        let more = [Fault::of_failsafe_mode(), Fault::of_failsafe_mode()].concat();
        inject_random_faults("failsafe", &Profile::Failsafe("\"normal\""), &more, "FAILSAFE_FOR");
    }
}
