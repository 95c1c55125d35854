//! Runs `supervisors/storage.toml` on two hosts, with a data source (the "mission") that offers files, and
//! clients that read them.

use std::collections::BTreeSet;
use std::fs;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::bed::{Bed, now, timing};
use crate::support::bed::repository;

const ADDRESS: &str = "10.0.0.50";

/// A script that offers a small file ten times a second, and one file of 40 MB. It withdraws the files that
/// were acknowledged.
const MISSION: &str = r#"cd /var/mission
mkdir -p new done acknowledged
printf 'port = 8730\nuse chroot = no\nuid = 0\ngid = 0\n[new]\npath = %s/new\n[done]\npath = %s/done\nread only = no\n' \
  "$PWD" "$PWD" >rsyncd.conf
rsync --daemon --config rsyncd.conf
head -c 40000000 /dev/urandom >large; mv large new/
n=0
while :; do
  n=$((n + 1))
  head -c 5000 /dev/urandom >next; mv next "new/frame $n"
  for name in done/*; do
    [ -e "$name" ] || continue
    mv "new/${name#done/}" acknowledged/; rm "$name"
  done
  sleep 0.1
done"#;

const READER: &str = "while :; do
  curl -sfm 0.5 -o /dev/null http://ADDRESS:8080/large -r 0-100 && date +%s.%N >>/var/mission/reads; sleep 0.05
done";

const LAYER: &str = r#"
[vars]
here   = "HERE"
source = "rsync://c1:8730"
pair   = "h1 h2"

[failover]
nodes    = ["h1", "h2"]
timing   = TIMING
address  = ["10.0.0.50/24 dev eth0"]
failback = { steady = "4s", quiet = "4s", flap = "5s" }
"#;

/// Starts the storage trees on two hosts. The third host only provides etcd's quorum.
fn start_pair() -> Bed {
    let bed = Bed::up("storage");
    bed.etcd();
    let tree = |name: &str| {
        fs::read_to_string(repository(&format!("supervisors/{name}.toml"))).expect("it is there")
    };
    let layer = LAYER.replace("HERE", &repository("examples/storage").display().to_string());
    let layer = layer.replace("TIMING", timing());
    let node =
        layer.lines().take_while(|line| !line.starts_with("[failover]")).collect::<Vec<_>>().join("\n");
    for host in ["h1", "h2"] {
        let trees = [
            ("storage", tree("storage")),
            ("storage.d/site", layer.clone()),
            ("storage-node", tree("storage-node")),
            ("storage-node.d/site", node.clone()),
        ];
        bed.woodward(host, &trees);
    }
    bed
}

/// Sets the stop flag when it is dropped, so that the watcher thread exits even if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Polls until `stop` is set, and counts how often both hosts had the virtual address.
fn count_duplicate_addresses(name: &str, stop: &AtomicBool) -> usize {
    let has = |host: &str| {
        let space = format!("cb-{name}-{host}");
        let out =
            Command::new("ip").args(["-n", &space, "-o", "-4", "address", "show", "to", ADDRESS]).output();
        out.is_ok_and(|out| !out.stdout.is_empty())
    };
    let mut both = 0;
    while !stop.load(Ordering::Relaxed) {
        both += usize::from(has("h1") && has("h2") && has("h1"));
        thread::sleep(Duration::from_millis(20));
    }
    both
}

#[test]
fn a_storage_pair_loses_no_acknowledged_file_when_the_active_host_dies() {
    let bed = start_pair();
    bed.shell("c1", "ip address add 10.0.0.9/24 dev eth0; mkdir -p /var/mission");
    bed.spawn_once("c1", "mission", &["sh", "-c", MISSION]);
    let acknowledged =
        |bed: &Bed| bed.lines("c1", "ls /var/mission/acknowledged").into_iter().collect::<BTreeSet<_>>();
    bed.wait("the first files to be acknowledged", |bed| {
        acknowledged(bed).len() > 10 && acknowledged(bed).contains("large")
    });
    let stranger = bed.shell("c1", "rsync /etc/hostname rsync://h2:18731/archive/");
    assert!(!stranger.status.success(), "only the other machine may bring copies");
    bed.spawn_once("c1", "reader", &["sh", "-c", &READER.replace("ADDRESS", ADDRESS)]);
    let load = format!(
        "cd /var/mission; until curl -sS -C - --limit-rate 4M -o copy http://{ADDRESS}:8080/large; do sleep 0.1; done; mv copy whole"
    );
    bed.spawn_once("c1", "download", &["sh", "-c", &load]);
    bed.wait("the download to begin", |bed| bed.shell("c1", "test -s /var/mission/copy").status.success());
    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let looks = StopOnDrop(&stop);
        let watcher = scope.spawn(|| count_duplicate_addresses(bed.name(), &stop));
        let dead = now();
        bed.run(&["kill", "h1"]);
        let read = |bed: &Bed| bed.lines("c1", "tail -n 1 /var/mission/reads").first()?.parse::<f64>().ok();
        bed.wait("a node to serve again", |bed| read(bed).filter(|at| *at > dead + 1.0));
        bed.wait("what was acknowledged before to be withdrawn", |bed| {
            bed.shell("c1", "[ -z \"$(ls /var/mission/done)\" ]").status.success()
        });
        let before = acknowledged(&bed);
        bed.wait("new files to be served", |bed| {
            bed.lines("h2", "ls /var/lib/storage/archive").len() > before.len() + 5
        });
        assert_eq!(acknowledged(&bed), before, "nothing is acknowledged that one machine has alone");
        bed.run(&["boot", "h1"]);
        bed.wait("files to be acknowledged again", |bed| acknowledged(bed).len() > before.len());
        bed.wait("the better machine to have earned it", |bed| {
            bed.lines("h1", &format!("ip -o address show to {ADDRESS}")).len() == 1
        });
        bed.wait("the download to be whole", |bed| {
            bed.shell("c1", "cmp /var/mission/whole /var/mission/acknowledged/large").status.success()
        });
        drop(looks);
        assert_eq!(watcher.join().expect("it looks"), 0, "both machines had the address");
    });
    let all = acknowledged(&bed);
    let sums = |host: &str, dir: &str| {
        bed.lines(host, &format!("cd {dir}; sha256sum *")).into_iter().collect::<BTreeSet<_>>()
    };
    let wanted = sums("c1", "/var/mission/acknowledged");
    for host in ["h1", "h2"] {
        assert!(sums(host, "/var/lib/storage/archive").is_superset(&wanted), "{host} lacks some of {all:?}");
    }
    assert!(
        !bed.lines("h2", "ls /var/lib/storage/snapshots").is_empty(),
        "a restore point before the way home"
    );
    let reads: Vec<f64> =
        bed.lines("c1", "cat /var/mission/reads").iter().filter_map(|at| at.parse().ok()).collect();
    let mut gaps: Vec<f64> = reads.windows(2).map(|pair| pair[1] - pair[0]).collect();
    gaps.sort_by(|a, b| b.total_cmp(a));
    println!(
        "storage: {} files acknowledged, 0 lost; nothing to read for {:.1} s and {:.1} s",
        all.len(),
        gaps[0],
        gaps[1]
    );
}
