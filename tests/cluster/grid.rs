//! Runs `examples/grid/site.toml` on three hosts with shared storage, and injects the faults of its
//! table in `examples/README.md` while jobs keep arriving.

use std::fs;
use std::path::Path;

use super::example::{Example, others};
use crate::sites::witness::{Witness, file_names, shared_directory};
use crate::support::wait::{self, Deadline};

const CONTROLLER: &str = "site/grid/computing-element/controller";

/// Makes the client a submit host, as the example's page describes.
fn prepare_client(site: &Example, share: &str) {
    site.add_mount("c1", share, "/srv/grid");
    let config = "ClusterName=mini\nSlurmctldHost=site(10.0.0.70)\nSlurmctldPort=16817\n";
    site.bed.write("c1", "/etc/slurm/slurm.conf", config);
    site.shell(
        "c1",
        "install -m 400 /srv/grid/munge/munge.key /etc/munge/munge.key; mkdir -p /run/munge",
    );
    site.bed.spawn_once("c1", "munge", &["/usr/sbin/munged", "--foreground", "--force"]);
}

/// Waits until Slurm has run the interrupted jobs again, and then judges the results.
fn judge(site: &Example, witness: &mut Witness, share: &Path) {
    let judged = witness.judged_names();
    let deadline = Deadline::after(3 * wait::long_timeout());
    let began = std::time::Instant::now();
    loop {
        let queue = site.bed.exec("c1", &["squeue", "-h", "-o", "%j %T %r"]);
        let jobs = String::from_utf8_lossy(&queue.stdout);
        if queue.status.success() && !jobs.split_whitespace().any(|name| judged.contains(name)) {
            break;
        }
        deadline
            .pause(|| format!("waiting for the interrupted jobs\n{jobs}\n{}", site.bed.report()));
    }
    witness.judge(|| file_names(&share.join("out")));
    println!("grid: the last interrupted job was done {} s later", began.elapsed().as_secs());
}

#[test]
fn every_saved_job_runs_under_each_fault() {
    let directory = shared_directory("grid-share");
    let share = directory.path();
    let site = Example::new("site", "10.0.0.70");
    site.install_with_share("grid", &share.display().to_string());
    site.active();
    prepare_client(&site, &share.display().to_string());
    let mut witness = Witness::new("grid", || site.bed.report());
    site.start_sender(&witness, &["JOB_SECONDS=2"], &["jobs", "/srv/grid/job.sh"]);

    for (fault, signal) in [("dies", "KILL"), ("dies again", "KILL"), ("hangs", "STOP")] {
        let host = site.active();
        let pid = site.pid(host, CONTROLLER);
        witness.slurm_fault(
            &format!("the controller {fault}"),
            share,
            || site.shell(host, &format!("kill -{signal} {pid}")),
            || site.wait_for_restart(host, CONTROLLER, pid),
        );
    }
    for service in ["munge", "computing-element/node", "storage-element"] {
        witness.fault(&format!("{service} dies"), |_| {
            site.crash(site.active(), &format!("site/grid/{service}"))
        });
    }
    witness.fault("the site is moved", |_| {
        let host = site.active();
        site.client_ok(host, &["cluster", "move", "site", others(host)[0]]);
        site.wait_for_takeover(host);
    });
    judge(&site, &mut witness, share);

    let host = site.active();
    let standbys = others(host);
    site.reboot_standbys_without_share(host, "/srv/grid");
    let cut_power = |host: &str| {
        site.bed.run(&["kill", host]);
    };
    let mount_late = || {
        site.mount_late(&standbys, "/srv/grid");
        site.wait_for_takeover(host);
        site.boot(host);
    };
    witness.slurm_fault(
        "the active host loses power, and no standby has the share",
        share,
        || cut_power(host),
        mount_late,
    );
    let host = site.active();
    witness.slurm_fault(
        "the active host loses power",
        share,
        || cut_power(host),
        || site.wait_for_takeover(host),
    );
    judge(&site, &mut witness, share);

    let twice = fs::read_to_string(share.join("twice")).unwrap_or_default();
    println!("grid: {} jobs ran twice and were named", twice.lines().count());
}
