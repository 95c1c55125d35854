//! Runs `examples/integral/site.toml` on three hosts with shared storage, and kills the active host while
//! alerts keep arriving.

use std::collections::BTreeSet;
use std::fs;
use std::path::PathBuf;

use super::bed::{Bed, HOSTS, now, timing};
use crate::sites::examples::is_full_size;
use crate::support::bed::repository;

/// A script that sends alerts one at a time over the VOEvent protocol, retrying each until it is
/// acknowledged.
const SENDER: &str = r##"
import socket, struct, sys, time
event = open(sys.argv[1]).read()
for number in sys.argv[2:]:
    body = event.replace("#T0001", "#" + number).encode()
    while True:
        try:
            with socket.create_connection(("10.0.0.60", 18098), 1) as receiver:
                receiver.settimeout(3)
                receiver.sendall(struct.pack("!I", len(body)) + body)
                answer = receiver.recv(65536)
            if b'role="ack"' in answer or b"Previously seen" in answer:
                break
        except OSError:
            pass
        time.sleep(0.2)
    print(number, flush=True)
    time.sleep(0.1)
"##;

const LAYER: &str = r#"
[vars]
state = "STATE"

[failover]
timing = TIMING
failback = "manual"
"#;

/// A directory that all hosts share. It is removed when the test ends.
struct Storage(PathBuf);

impl Storage {
    fn new() -> Storage {
        let place = repository("target/tmp").join(format!("alerts-{}", std::process::id()));
        fs::create_dir_all(&place).expect("a directory");
        Storage(place)
    }

    fn names(&self, dir: &str) -> BTreeSet<String> {
        let entries = fs::read_dir(self.0.join(dir)).into_iter().flatten().flatten();
        let names = entries.map(|entry| entry.file_name().to_string_lossy().into_owned());
        names.filter(|name| !name.starts_with('.')).collect()
    }
}

impl Drop for Storage {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

#[test]
fn every_alert_is_analyzed_although_the_active_host_dies() {
    let (alerts, deaths) = if is_full_size() { (2000, 5) } else { (100, 1) };
    let storage = Storage::new();
    let bed = Bed::up("alerts");
    bed.etcd();
    let tree = fs::read_to_string(repository("examples/integral/site.toml")).expect("it is there");
    let included = repository("supervisors/integral.toml").display().to_string();
    let trees = [
        ("monitor", tree.replace("../../supervisors/integral.toml", &included)),
        (
            "monitor.d/site",
            LAYER.replace("STATE", &storage.0.display().to_string()).replace("TIMING", timing()),
        ),
    ];
    HOSTS.iter().for_each(|host| bed.woodward(host, &trees));
    bed.shell("c1", "ip address add 10.0.0.9/24 dev eth0");
    let sent = || bed.lines("c1", "cat /var/log/bed/alerts.log").len();
    let event = repository("examples/integral/event.xml").display().to_string();
    let all: Vec<String> = (0..alerts).map(|n| format!("{n:05}")).collect();
    let numbers: Vec<&str> = all.iter().map(String::as_str).collect();
    bed.spawn_once("c1", "alerts", &[&["python3", "-c", SENDER, &event], &numbers[..]].concat());
    for death in 1..=deaths {
        bed.wait("alerts to be taken", |_| sent() > alerts * death / (deaths + 2));
        let has = |host: &&&str| !bed.lines(host, "ip -o address show to 10.0.0.60").is_empty();
        let host = bed.wait("a machine to have the address", |_| HOSTS.iter().find(has));
        let dead = now();
        bed.run(&["kill", host]);
        let before = sent();
        bed.wait("alerts to be taken again", |_| sent() > before);
        println!("alerts: {host} died, the next one was taken after {:.1} s", now() - dead);
        bed.run(&["boot", host]);
    }
    bed.wait("all alerts to be taken", |_| sent() == alerts);
    bed.wait("every alert to be analysed", |_| {
        let done = storage.names("results");
        all.iter().all(|n| done.iter().any(|name| name.ends_with(n.as_str())))
    });
    let twice = fs::read_to_string(storage.0.join("results-twice")).unwrap_or_default();
    println!("alerts: {alerts} analysed, {} done twice and named", twice.lines().count());
    assert_eq!(storage.names("results").len(), alerts, "one result for each");
}
