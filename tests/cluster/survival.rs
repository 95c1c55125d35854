//! Tests the verdict on whether a group would survive the loss of its host, with real nodes and a
//! real etcd.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

use crate::supervision::problems::{message, messages, start};
use crate::support::bed::{Bed, kill, write_program};
use crate::support::daemon::daemon_pid;
use crate::support::etcd::Etcd;

/// The nodes have the names of the first two etcd members, which therefore count as running on
/// their hosts.
const GROUP: &str = r#"id = "g"
[failover]
nodes = ["m0", "m1"]
timing = { beat = "1s", hold = "14s", wait = "15s" }
gate = false
failback = "manual"
[[child]]
id = "a"
command = "sleep 1000"
"#;

fn node(name: &str, etcd: &Etcd, settings: &str) -> Bed {
    start(&format!("node = \"{name}\"\netcd = {:?}\n{settings}", etcd.urls()), GROUP)
}

fn pair(etcd: &Etcd) -> [Bed; 2] {
    let owner = node("m0", etcd, "");
    owner.wait("the group to be up", |bed| bed.client(&["is-up", "g"]).status.success());

    [owner, node("m1", etcd, "")]
}

/// Returns the output of a command as one line.
fn line(bed: &Bed, command: &[&str]) -> String {
    String::from_utf8_lossy(&bed.client(command).stdout)
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

pub(super) fn wait_for_verdict(bed: &Bed, verdict: &str, reason: &str) {
    bed.wait(reason, |bed| {
        let status: Value =
            serde_json::from_str(&line(bed, &["cluster", "status", "--json"])).unwrap_or_default();
        let survival = &status["groups"][0]["survival"];
        survival["verdict"] == verdict && survival["reason"].to_string().contains(reason)
    });
}

pub(super) fn wait_for_text(bed: &Bed, command: &[&str], text: &str) {
    bed.wait(text, |bed| line(bed, command).contains(text));
}

#[test]
fn the_verdict_follows_the_programs_of_the_standby_and_the_members_of_etcd() {
    let mut etcd = Etcd::with_members(3);
    let [owner, standby] = pair(&etcd);
    let preview = ["cluster", "what-if", "kill", "m0"];
    wait_for_text(
        &owner,
        &["status"],
        "no obstacle was found: m1 would take over, but is not known to have run",
    );
    wait_for_text(
        &standby,
        &["cluster", "status"],
        "it was checked for the loss of m0, and no obstacle was found",
    );
    wait_for_text(
        &owner,
        &["metrics"],
        "woodward_cluster_group_survives{cluster=\"woodward\",group=\"g\"} 1",
    );

    let script = "#!/bin/sh\nexec sleep 1000\n";
    for bed in [&standby, &owner] {
        write_program(&bed.path().join("server"), script);
        bed.write("tree.toml", &GROUP.replace("sleep 1000", "${dir}/server"));
        bed.client_ok(&["apply"]);
    }
    std::fs::remove_file(standby.path().join("server")).expect("the program exists");
    wait_for_verdict(&owner, "no", "server is missing");
    wait_for_text(&owner, &["cluster", "status"], "it would not survive the loss of m0");
    wait_for_text(&owner, &preview, "stays down m1 cannot start g");
    wait_for_text(
        &owner,
        &["metrics"],
        "woodward_cluster_group_survives{cluster=\"woodward\",group=\"g\"} 0",
    );
    assert_eq!(message(&owner, "m1 cannot start g")["kind"], "failover_unavailable");

    write_program(&standby.path().join("server"), script);
    wait_for_verdict(&owner, "yes", "m1 would take over");

    etcd.kill(2);
    wait_for_verdict(&owner, "no", "the etcd member m2 is unreachable");
    wait_for_text(&owner, &preview, "stays down the etcd member m2 is unreachable");
    wait_for_text(&owner, &["cluster", "what-if", "kill", "m1"], "m0 would lose its lease");
    assert_eq!(standby.read("messages"), "");
}

#[test]
fn a_standby_that_dies_with_its_etcd_member_is_announced_once() {
    let mut etcd = Etcd::with_members(3);
    let [owner, mut standby] = pair(&etcd);
    wait_for_verdict(&owner, "yes", "m1 would take over");

    kill(daemon_pid(&standby).expect("it has a daemon"), libc::SIGKILL);
    standby.kill_keeper();
    etcd.kill(1);

    wait_for_verdict(&owner, "no", "m1 is dead");
    assert_eq!(message(&owner, "m1 is dead")["kind"], "node_dead");
    assert_eq!(messages(&owner).len(), 1, "{}", owner.read("messages"));
}

#[test]
fn separate_etcds_with_the_same_ids_are_refused() {
    // Two etcds that were first started with the same configuration have the same IDs, as a copy
    // has.
    let [mut one, mut other] = [(); 2].map(|()| Etcd::with_members(1));
    one.kill(0);
    other.kill(0);
    std::fs::remove_dir_all(other.file("m0")).expect("its data can be removed");
    assert!(
        Command::new("cp")
            .arg("-a")
            .arg(one.file("m0"))
            .arg(other.file("m0"))
            .status()
            .unwrap()
            .success()
    );
    for etcd in [&mut one, &mut other] {
        etcd.start(0);
        etcd.wait_for(0);
    }

    let bed = start(&format!("node = \"m0\"\netcd = {:?}\n", [one.url(0), other.url(0)]), GROUP);
    wait_for_text(&bed, &["cluster", "status"], "etcd is not one cluster");
    assert_eq!([&one, &other].map(|etcd| etcd.ctl(&["get", "--prefix", "/woodward/"])), ["", ""]);
}

/// Creates a CA, a certificate for etcd that lasts 100 days, and one for its clients that lasts 2.
fn certificates(directory: &Path) {
    let script = "key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
        openssl req -x509 $key -days 100 -keyout ca.key -out ca.pem -subj /CN=ca
        printf 'subjectAltName=IP:127.0.0.1\\nextendedKeyUsage=serverAuth,clientAuth\\n' >uses
        for it in server:100 client:2 renewed:100; do
            openssl req $key -keyout ${it%:*}.key -subj /O=${it%:*} |
                openssl x509 -req -CA ca.pem -CAkey ca.key -CAcreateserial -days ${it#*:} -extfile uses -out ${it%:*}.pem
        done";
    let made =
        Command::new("sh").args(["-ec", script]).current_dir(directory).output().expect("sh runs");
    assert!(made.status.success(), "{made:?}");
}

#[test]
fn an_intermediate_certificate_of_etcd_is_reported_before_it_expires() {
    fn chain(directory: &Path) {
        let script = "key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
            openssl req -x509 $key -days 100 -keyout ca.key -out ca.pem -subj /CN=ca
            issue() {
                echo $4 >uses
                openssl req $key -keyout $1.key -subj /CN=$1 |
                    openssl x509 -req -CA $2.pem -CAkey $2.key -set_serial $5 -days $3 -extfile uses -out $1.pem
            }
            issue middle ca 2 basicConstraints=critical,CA:TRUE 0x$(printf '7f%.0s' $(seq 24))
            issue server middle 100 subjectAltName=IP:127.0.0.1 1
            cat middle.pem >>server.pem; cp server.pem client.pem; cp server.key client.key";
        let made = Command::new("sh")
            .args(["-ec", script])
            .current_dir(directory)
            .output()
            .expect("sh runs");
        assert!(made.status.success(), "{made:?}");
    }

    // A serial number of more than 20 bytes occurs in private CAs, and a strict parser rejects it.
    let etcd = Etcd::prepared(
        1,
        "https",
        &["--cert-file={dir}/server.pem", "--key-file={dir}/server.key"],
        chain,
    );
    let bed = node("m0", &etcd, &format!("etcd_ca = {:?}\n", etcd.file("ca.pem")));
    assert_eq!(message(&bed, "the certificate chain of")["kind"], "failover_unavailable");
}

#[test]
fn a_new_ca_with_the_same_name_does_not_hide_the_expiry_of_the_old_one() {
    fn chain(directory: &Path) {
        let script = "key='-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes'
            openssl req -x509 $key -days 2 -keyout old.key -out old.pem -subj /CN=ca
            openssl req -x509 $key -days 900 -keyout new.key -out new.pem -subj /CN=ca
            echo subjectAltName=IP:127.0.0.1 >uses
            openssl req $key -keyout server.key -subj /CN=server |
                openssl x509 -req -CA old.pem -CAkey old.key -set_serial 1 -days 100 -extfile uses -out server.pem
            cat old.pem new.pem >ca.pem; cp server.pem client.pem; cp server.key client.key";
        let made = Command::new("sh")
            .args(["-ec", script])
            .current_dir(directory)
            .output()
            .expect("sh runs");
        assert!(made.status.success(), "{made:?}");
    }

    let etcd = Etcd::prepared(
        1,
        "https",
        &["--cert-file={dir}/server.pem", "--key-file={dir}/server.key"],
        chain,
    );
    let bed = node("m0", &etcd, &format!("etcd_ca = {:?}\n", etcd.file("ca.pem")));
    assert_eq!(message(&bed, "the certificate chain of")["kind"], "failover_unavailable");
}

#[test]
fn a_certificate_and_a_quota_are_reported_before_they_run_out() {
    let flags = [
        "--cert-file={dir}/server.pem",
        "--key-file={dir}/server.key",
        "--trusted-ca-file={dir}/ca.pem",
        "--client-cert-auth",
        "--quota-backend-bytes=25000000",
    ];
    let etcd = Etcd::prepared(1, "https", &flags, certificates);
    let [ca, certificate, key] = ["ca.pem", "client.pem", "client.key"].map(|name| etcd.file(name));
    let bed = node(
        "m0",
        &etcd,
        &format!("etcd_ca = {ca:?}\netcd_certificate = {certificate:?}\netcd_key = {key:?}\n"),
    );
    assert_eq!(message(&bed, "client.pem expires at")["severity"], "warning");

    std::fs::copy(etcd.file("renewed.pem"), certificate).expect("the certificate can be renewed");
    std::fs::copy(etcd.file("renewed.key"), key).expect("the key can be renewed");
    bed.wait("the renewal to be noticed", |bed| {
        let status = line(bed, &["cluster", "status"]);
        status.contains("survive") && !status.contains("expires at")
    });

    let size = || {
        let status: Value =
            serde_json::from_str(&etcd.ctl(&["endpoint", "status", "-w", "json"])).expect("JSON");
        status[0]["Status"]["dbSize"].as_u64().expect("a size")
    };
    // etcd reports its size late and grows in jumps of over a megabyte. A small quota would be
    // exceeded, and that is another problem.
    while size() < 20_000_000 {
        (0..4).for_each(|_| drop(etcd.ctl(&["put", "/filler", &"x".repeat(120_000)])));
    }
    assert_eq!(message(&bed, "etcd is nearly full")["kind"], "failover_unavailable");
}

#[test]
fn the_first_status_of_a_standby_blames_nothing_and_why_counts_down_to_its_failback() {
    let etcd = Etcd::with_members(1);
    let tree = GROUP.replace("failback = \"manual\"", "");
    let node = |name: &str| start(&format!("node = \"{name}\"\netcd = {:?}\n", etcd.urls()), &tree);
    let first = node("m0");
    super::namespace::wait_until_on(&first, "m0");
    let second = node("m1");

    let status = std::cell::OnceCell::new();
    second.wait("the first answer", |bed| {
        let text = line(bed, &["cluster", "status"]);
        !text.is_empty() && status.set(text).is_ok()
    });
    let status = status.into_inner().unwrap();
    assert!(!status.contains("absent") && !status.contains("Repair etcd"), "{status}");

    super::namespace::wait_for_heartbeats(&first, "m0");
    first.client_ok(&["cluster", "drain", "m0"]);
    first.client_ok(&["cluster", "undrain", "m0"]);
    wait_for_text(&second, &["cluster", "why", "g"], "next failback to m0 in");
}
