//! Runs `examples/grid/site.toml` on three hosts with shared storage, and injects the faults of its
//! table in `examples/README.md` while jobs keep arriving.

use std::fs;

use super::example::{Example, others};
use crate::sites::disk::Disk;
use crate::sites::witness::{Witness, file_names, shared_directory};
use crate::support::bed::repository;
use crate::support::wait::{self, Deadline};

const CONTROLLER: &str = "site/grid/computing-element/controller";
const SUBMIT: &str = "/usr/local/bin/submit";

/// Waits until the newest request has its result. `submit` also works while the site is down, so an
/// acknowledgement does not show that the site has recovered.
fn wait_for_a_new_result(site: &Example, share: &Disk) {
    let newest = |directory: &str| file_names(&share.path().join(directory)).pop_last();
    let request = site.bed.wait("a request", |_| newest("requests"));
    site.bed.wait("a new job to finish", |_| newest("out").is_some_and(|job| job > request));
}

fn drain_the_node(site: &Example) {
    let host = site.active();
    let update = "SLURM_CONF=/srv/grid/slurm.conf scontrol update nodename=worker";
    site.shell(host, &format!("{update} state=drain reason=repair"));
    site.wait_for_problem(host, "repair");
    site.shell(host, &format!("{update} state=resume"));
}

fn fail_over_without_share(site: &Example) {
    let host = site.active();
    site.reboot_standbys_without_share(host, "/srv/grid");
    site.bed.run(&["kill", host]);
    site.mount_late(&others(host), "/srv/grid");
    site.wait_for_takeover(host);
    site.boot(host);
}

fn inject_faults(site: &Example, witness: &mut Witness, share: &Disk) {
    let recover = || wait_for_a_new_result(site, share);
    let mut check = |fault: &str, inject: &dyn Fn()| {
        witness.fault(fault, |_| {
            inject();
            recover();
        });
        println!("grid: recovered: {fault}");
    };

    for (fault, signal) in [("dies", "KILL"), ("dies again", "KILL"), ("hangs", "STOP")] {
        check(&format!("the controller {fault}"), &|| {
            let host = site.active();
            let pid = site.pid(host, CONTROLLER);
            site.shell(host, &format!("kill -{signal} {pid}"));
            site.wait_for_restart(host, CONTROLLER, pid);
        });
    }
    for service in ["munge", "computing-element/node", "storage-element", "feeder"] {
        check(&format!("{service} dies"), &|| {
            site.crash(site.active(), &format!("site/grid/{service}"))
        });
    }
    check("the share is full", &|| site.fill_disk(site.active(), share, "No space left"));
    check("the site is moved", &|| {
        let host = site.active();
        site.client_ok(host, &["cluster", "move", "site", others(host)[0]]);
        site.wait_for_takeover(host);
    });
    check("the active host loses power", &|| {
        let host = site.active();
        site.bed.run(&["kill", host]);
        site.wait_for_takeover(host);
        site.boot(host);
    });
    check("it loses power, and no standby has the share", &|| fail_over_without_share(site));
    check("the active host's cable is pulled", &|| site.pull_cable(recover));
    check("the active host freezes and resumes", &|| site.freeze(recover));
    check("etcd is lost", &|| site.lose_etcd());
    check("all hosts and the share lose power", &|| {
        site.cut_all_power(&[share]);
        site.shell("c1", &format!("umount -l /srv/grid; mount {} /srv/grid", share.device()));
    });
    check("the Slurm node is drained", &|| drain_the_node(site));
}

#[test]
fn every_acknowledged_job_runs_under_each_fault() {
    let share = Disk::inside(shared_directory("grid-share"));
    let site = Example::new("site", "10.0.0.70");
    site.install_with_share("grid", &share, "");
    site.add_mount("c1", &share, "/srv/grid");
    site.shell("c1", &format!("install {:?} {SUBMIT}", repository("examples/grid/submit")));
    let mut witness = Witness::new("grid", || site.bed.report());
    site.start_sender(&witness, &["JOB_SECONDS=2"], &["jobs", SUBMIT, "/srv/grid"]);

    inject_faults(&site, &mut witness, &share);

    // Slurm takes minutes to run an interrupted job again, so all faults are judged at the end.
    let (judged, began) = (witness.judged_names(), std::time::Instant::now());
    let deadline = Deadline::after(3 * wait::long_timeout());
    while !file_names(&share.path().join("requests")).is_disjoint(&judged) {
        deadline.pause(|| format!("waiting for the interrupted jobs\n{}", site.bed.report()));
    }
    println!("grid: the last interrupted job was done {} s later", began.elapsed().as_secs());
    witness.judge(|| {
        let out = share.path().join("out");
        let is_whole = |job: &String| fs::read(out.join(job)).is_ok_and(|text| text == b"done\n");
        file_names(&out).into_iter().filter(is_whole).collect()
    });
}
