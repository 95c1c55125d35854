//! Runs `supervisors/storage.toml` on two hosts, and injects the faults of its table in
//! `examples/README.md` while a data source (the "mission") keeps offering files. The third host
//! only provides etcd's quorum.

use std::collections::BTreeSet;
use std::fs;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use super::bed::{now, timing};
use super::example::Example;
use crate::sites::disk::Disk;
use crate::sites::witness::{Witness, file_names, shared_directory};
use crate::support::bed::repository;

const ADDRESS: &str = "10.0.0.50";
const PAIR: [&str; 2] = ["h1", "h2"];
const DISK: &str = "/var/lib/storage";

const READER: &str = "while :; do
  curl -sfm 0.5 -o /dev/null http://ADDRESS:8080/large -r 0-100 && date +%s.%N >>/var/reads; sleep 0.05
done";

const VARS: &str = r#"
[vars]
here = "/usr/local/share/woodward/storage"
pair = "h1 h2"
"#;

const FAILOVER: &str = r#"source = "rsync://c1:8730"

[failover]
nodes    = ["h1", "h2"]
timing   = TIMING
address  = ["10.0.0.50/24 dev eth0"]
failback = { steady = "4s", quiet = "4s", flap = "5s" }
"#;

/// Runs rsync with the options in `/etc/rsync-options`, so that a test can slow down its transfers.
/// It replaces the host's rsync, because a wrapper elsewhere would depend on the order of `PATH`.
const RSYNC: &str = "#!/bin/sh\nexec /usr/lib/real/rsync $(cat /etc/rsync-options) \"$@\"\n";

fn start_pair(disks: &[Disk; 2]) -> Example {
    let site = Example::new("storage", ADDRESS);
    let tree = |name: &str| {
        fs::read_to_string(repository(&format!("supervisors/{name}.toml"))).expect("a tree")
    };
    let script = repository("examples/storage/pair");
    for (host, disk) in PAIR.into_iter().zip(disks) {
        site.add_mount(host, disk, DISK);
        site.shell(host, "install -D /usr/bin/rsync /usr/lib/real/rsync; touch /etc/rsync-options");
        site.bed.write(host, "/usr/bin/rsync", RSYNC);
        site.shell(host, &format!("install -D {script:?} /usr/local/share/woodward/storage/pair"));
        let trees = [
            ("storage", tree("storage")),
            ("storage.d/site", format!("{VARS}{}", FAILOVER.replace("TIMING", timing()))),
            ("storage-node", tree("storage-node")),
            ("storage-node.d/site", VARS.to_owned()),
        ];
        site.bed.woodward(host, &trees);
    }
    site
}

/// Checks that both hosts have an intact copy of every acknowledged file.
fn judge(site: &Example, witness: &mut Witness) {
    let withdrawn = witness.directory().join("withdrawn").display().to_string();
    let sums = |host: &str, directory: &str| -> BTreeSet<String> {
        site.bed.lines(host, &format!("cd '{directory}' && cksum -- *")).into_iter().collect()
    };
    witness.judge(|| {
        let mut intact = sums("c1", &withdrawn);
        for host in PAIR {
            intact = &intact & &sums(host, &format!("{DISK}/archive"));
        }
        intact.iter().filter_map(|line| line.splitn(3, ' ').nth(2)).map(str::to_owned).collect()
    });
}

fn has_large_file(site: &Example, host: &str) -> bool {
    site.bed.shell(host, &format!("test -e {DISK}/archive/large")).status.success()
}

fn serves_large_file(site: &Example) -> bool {
    let read = format!("curl -sfm 5 -o /dev/null -r 0-100 http://{ADDRESS}:8080/large");
    site.bed.shell("c1", &read).status.success()
}

fn wait_until_fill_is(site: &Example, condition: &str) {
    site.bed.wait(&format!("fill to be {condition}"), |_| {
        site.row(site.active(), "storage/fill").is_some_and(|row| row["condition"] == condition)
    });
}

fn wait_for_failback(site: &Example) {
    site.bed.wait("the tree to return to h1", |_| site.has_address("h1"));
}

/// Cuts the power of the active host during a client's download, and lets the tree return to that
/// host.
fn cut_power_during_download(site: &Example, witness: &Witness, disk: &Disk) {
    let bed = &site.bed;
    bed.spawn_once(
        "c1",
        "reader",
        &["sh", "-c", &format!("echo $$ >/run/reader; {READER}").replace("ADDRESS", ADDRESS)],
    );
    let load = format!(
        "cd /var; until curl -sS -C - --limit-rate 4M -o copy http://{ADDRESS}:8080/large; do sleep 0.1; done; mv copy whole"
    );
    bed.spawn_once("c1", "download", &["sh", "-c", &load]);
    bed.wait("the download to begin", |bed| bed.shell("c1", "test -s /var/copy").status.success());

    site.cut_power(&["h1"], &[disk]);
    let dead = now();
    let reads = || -> Vec<f64> {
        bed.lines("c1", "cat /var/reads").iter().filter_map(|at| at.parse().ok()).collect()
    };
    bed.wait("a node to serve again", |_| reads().last().is_some_and(|at| *at > dead + 1.0));
    bed.wait("the earlier acknowledgements to be recorded", |_| {
        file_names(&witness.directory().join("done")).is_empty()
    });
    let before = witness.count();
    bed.wait("new files to be served", |bed| {
        bed.lines("h2", &format!("ls {DISK}/archive")).len() > before + 5
    });
    assert_eq!(witness.count(), before, "a file with only one copy was acknowledged");

    site.boot("h1");
    wait_for_failback(site);
    let compare = format!("cmp /var/whole {:?}", witness.directory().join("withdrawn/large"));
    bed.wait("the download to be whole", |bed| bed.shell("c1", &compare).status.success());
    assert!(
        !bed.lines("h2", &format!("ls {DISK}/snapshots")).is_empty(),
        "no restore point before the failback"
    );

    site.shell("c1", "kill $(cat /run/reader)");
    let mut gaps: Vec<f64> = reads().windows(2).map(|pair| pair[1] - pair[0]).collect();
    gaps.sort_by(|a, b| b.total_cmp(a));
    println!("storage: nothing to read for {:.1} s and {:.1} s", gaps[0], gaps[1]);
}

/// Empties the standby's disk, and keeps the fill from finishing until a problem is open.
fn empty_the_standby(site: &Example, witness: &Witness) {
    wait_until_fill_is(site, "healthy");
    site.shell("h1", "echo --bwlimit=50 >/etc/rsync-options");
    empty_disk(site, "h2");
    site.wait_for_problem("h1", "h2 lacks");
    witness.wait_for_work();
    assert!(!has_large_file(site, "h2"), "new files were acknowledged only after the fill");
    wait_until_fill_is(site, "degraded");

    // The restart ends the slow transfer.
    site.shell("h1", ": >/etc/rsync-options");
    site.crash("h1", "storage/fill");
    wait_until_fill_is(site, "healthy");
    assert!(has_large_file(site, "h2"), "the problem ended before the fill");
}

/// Empties the disk of a host that has not mounted it.
fn replace_disk(site: &Example, host: &str, disk: &Disk) {
    site.shell(host, &format!("rm -r {:?}/*", disk.path()));
    site.mount_late(&[host], DISK);
}

fn empty_disk(site: &Example, host: &str) {
    // `rm` fails if a new file arrives meanwhile.
    site.shell(host, &format!("cd {DISK}; until rm -rf ./*; do :; done"));
}

/// Deletes an acknowledged file as the example's page describes.
fn delete_on_purpose(site: &Example) {
    let file = format!("{DISK}/archive/obsolete");
    site.shell("h1", &format!("echo old >{file}"));
    site.bed.wait("the file to be copied", |bed| {
        bed.shell("h2", &format!("test -e {file}")).status.success()
    });
    site.client_ok("h1", &["stop", "storage/fill"]);
    for host in PAIR {
        site.shell(host, &format!("rm {file}"));
    }
    site.client_ok("h1", &["start", "storage/fill"]);
    wait_until_fill_is(site, "healthy");
    for host in PAIR {
        site.shell(host, &format!("test ! -e {file}"));
    }
}

/// Gives the active host a small disk, and starts `fill` while that disk is full.
fn use_up_the_disk(site: &Example) {
    site.shell("h1", &format!("mount -t tmpfs -o size=100m tmpfs {DISK}"));
    site.bed.wait("the new disk to serve old files", |_| {
        has_large_file(site, "h1") && serves_large_file(site)
    });
    wait_until_fill_is(site, "healthy");
    site.client_ok("h1", &["stop", "storage/fill"]);
    site.shell("h1", &format!("cd {DISK}; rm fill.*; ! cat /dev/zero >ballast"));
    site.client_ok("h1", &["start", "storage/fill"]);
    let pid = site.pid("h1", "storage/fill");
    wait_until_fill_is(site, "degraded");
    site.bed.wait("the full disk to serve old files", |_| serves_large_file(site));

    site.shell("h1", &format!("rm {DISK}/ballast"));
    wait_until_fill_is(site, "healthy");
    assert_eq!(site.pid("h1", "storage/fill"), pid, "the full disk made fill exit");
}

/// Injects the faults that all sites share.
fn inject_outages(site: &Example, witness: &mut Witness, disks: &[Disk; 2]) {
    let mut check = |fault: &str, inject: &dyn Fn()| {
        witness.fault(fault, |_| {
            inject();
            wait_for_failback(site);
        });
        judge(site, witness);
    };
    let wait_for_service = || {
        site.bed.wait("the other host to serve", |_| serves_large_file(site));
    };

    check("the active host's cable is pulled", &|| site.pull_cable(wait_for_service));
    check("the standby freezes and resumes", &|| {
        wait_until_fill_is(site, "healthy");
        site.bed.run(&["pause", "h2"]);
        let frozen = now();
        wait_until_fill_is(site, "degraded");
        println!("storage: fill was degraded {:.1} s after the standby froze", now() - frozen);
        site.bed.run(&["resume", "h2"]);
    });
    check("etcd is lost", &|| site.lose_etcd());
    check("the standby's disk is full", &|| site.fill_disk("h2", &disks[1], "check-space"));
    check("the active host's disk is full", &|| site.fill_disk("h1", &disks[0], "check-space"));
    check("all hosts lose power", &|| site.cut_all_power(&[&disks[0], &disks[1]]));
}

fn inject_faults(site: &Example, witness: &mut Witness, disks: &[Disk; 2]) {
    let mut check = |fault: &str, inject: &dyn Fn(&Witness)| {
        witness.fault(fault, inject);
        judge(site, witness);
    };

    check("the active host loses power, and returns", &|witness| {
        cut_power_during_download(site, witness, &disks[0])
    });
    for (host, service) in [
        ("h1", "storage/download"),
        ("h1", "storage/copy"),
        ("h1", "storage/serve"),
        ("h2", "storage-node/store"),
    ] {
        check(&format!("{service} dies"), &|_| site.crash(host, service));
    }
    check("the data source is unreachable", &|_| {
        site.bed.run(&["partition", "c1|h1,h2"]);
        site.bed.wait("a download to fail", |_| {
            site.row("h1", "storage/download").is_some_and(|row| row["condition"] == "degraded")
        });
        site.bed.run(&["heal"]);
    });
    check("the standby's disk is emptied, and fill dies", &|witness| {
        empty_the_standby(site, witness)
    });
    check("the active host's disk is emptied", &|_| {
        empty_disk(site, "h1");
        site.bed.wait("old files to be served", |_| serves_large_file(site));
    });
    check("the standby boots without its disk, and gets a new one", &|_| {
        wait_for_failback(site);
        site.reboot_without_mount("h2");
        wait_until_fill_is(site, "degraded");
        replace_disk(site, "h2", &disks[1]);
        wait_until_fill_is(site, "healthy");
    });
    check("the other host then loses power, and returns with a new disk", &|_| {
        site.shell("h1", "touch /etc/mount-fails");
        site.bed.run(&["kill", "h1"]);
        site.wait_for_takeover("h1");
        site.boot("h1");
        replace_disk(site, "h1", &disks[0]);
        wait_for_failback(site);
    });
    check("the active host's disk is unmounted", &|_| {
        site.shell("h1", &format!("touch /etc/mount-fails; umount -l {DISK}"));
        site.wait_for_takeover("h1");
        site.mount_late(&["h1"], DISK);
        wait_for_failback(site);
    });
    check("an operator deletes a file", &|_| delete_on_purpose(site));
    check("the active host's disk is replaced, and runs full", &|_| use_up_the_disk(site));
    check("the tree is moved", &|_| {
        site.client_ok("h1", &["cluster", "move", "storage", "h2"]);
        site.wait_for_takeover("h1");
    });
}

/// Sets the stop flag when it is dropped, so that the watcher thread exits even if the test fails.
struct StopOnDrop<'a>(&'a AtomicBool);

impl Drop for StopOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// Polls until `stop` is set, and counts how often both hosts had the virtual address.
fn count_duplicate_addresses(site: &Example, stop: &AtomicBool) -> usize {
    let mut both = 0;
    while !stop.load(Ordering::Relaxed) {
        both +=
            usize::from(site.has_address("h1") && site.has_address("h2") && site.has_address("h1"));
        thread::sleep(Duration::from_millis(50));
    }
    both
}

#[test]
fn both_hosts_keep_every_acknowledged_file_under_each_fault() {
    let disks = PAIR.map(|host| Disk::inside(shared_directory(host)));
    let site = start_pair(&disks);
    let mut witness = Witness::new("storage", || site.bed.report());
    let mission = witness.directory().to_owned();
    site.shell(
        "c1",
        &format!("cd {mission:?}; mkdir new; head -c 40000000 /dev/urandom >new/large"),
    );
    site.start_sender(&witness, &[], &["files", "0.0.0.0", "8730"]);
    site.bed
        .wait("the large file to be acknowledged", |_| mission.join("withdrawn/large").exists());
    wait_for_failback(&site);
    let stranger = site.bed.shell("c1", "rsync /etc/hostname rsync://h2:18731/archive/");
    assert!(!stranger.status.success(), "only the other machine may bring copies");

    // A frozen host cannot give up its address, so this fault comes before the watcher starts.
    witness.fault("the active host freezes and resumes", |_| {
        site.freeze(|| site.bed.wait("the other host to serve", |_| serves_large_file(&site)));
        wait_for_failback(&site);
    });
    judge(&site, &mut witness);

    let stop = AtomicBool::new(false);
    thread::scope(|scope| {
        let watching = StopOnDrop(&stop);
        let watcher = scope.spawn(|| count_duplicate_addresses(&site, &stop));
        inject_outages(&site, &mut witness, &disks);
        inject_faults(&site, &mut witness, &disks);
        drop(watching);
        assert_eq!(watcher.join().expect("the watcher exits"), 0, "both machines had the address");
    });
}
