//! Runs `examples/integral/site.toml` on three hosts with shared storage, and injects the faults of
//! its table in `examples/README.md` while alerts keep arriving.

use std::fs;

use super::bed::HOSTS;
use super::example::{CHECKOUT, Example, others};
use crate::sites::examples::is_full_size;
use crate::sites::witness::{Witness, analysed_alerts, shared_directory};
use crate::support::bed::repository;

const ADDRESS: &str = "10.0.0.60";

/// Adds the fencing layer. Both of its agents operate the harness's power controller.
fn add_fencing(site: &Example) {
    let agent = repository("tests/beds/cluster/fence_bed");
    for host in HOSTS {
        site.shell(
            host,
            &format!(
                "install {agent:?} /usr/local/bin/fence_ipmilan; install {agent:?} /usr/local/bin/fence_apc_snmp
                 umask 077; echo socket=/run/bed/power.sock | tee /etc/woodward/ipmi.secret >/etc/woodward/apc.secret
                 cd {CHECKOUT}/examples/integral; cp fencing.toml site.d/"
            ),
        );
        site.client_ok(host, &["apply"]);
    }
}

fn poison_the_queue(site: &Example) {
    let host = site.active();
    let jobq = format!("BEANSTALK=127.0.0.1:11311 {CHECKOUT}/examples/integral/jobq.py");
    site.shell(host, &format!("{jobq} put --tube osa poison"));
    site.bed.wait("the job to be buried", |bed| {
        bed.lines(host, &format!("{jobq} bury --tube osa")) == ["poison"]
    });
}

fn fail_over_without_share(site: &Example) {
    let active = site.active();
    let standbys = others(active);
    site.reboot_standbys_without_share(active, "/srv/integral");
    site.bed.run(&["kill", active]);
    site.mount_late(&standbys, "/srv/integral");
    site.wait_for_takeover(active);
    site.boot(active);
}

fn freeze_without_fencing(site: &Example) {
    let frozen = site.active();
    site.bed.run(&["pause", frozen]);
    site.bed.wait("a standby to find the queue locked", |bed| {
        let search = "grep -q 'failed to lock' /var/log/bed/woodward.log";
        others(frozen).iter().any(|host| bed.shell(host, search).status.success())
    });
    site.bed.run(&["resume", frozen]);
}

/// Injects a host fault, and waits until the host has been fenced and has booted again.
fn fence_after(site: &Example, fault: &str) {
    let host = site.active();
    let fenced = || site.bed.events().matches("\"fenced\"").count();
    let before = fenced();
    site.bed.run(&[fault, host]);
    site.bed.wait("the host to be fenced", |_| fenced() > before);
    site.wait_for_takeover(host);
    site.bed.wait("the host to boot", |bed| bed.etcd_is_healthy());
}

#[test]
fn every_acknowledged_alert_is_analysed_under_each_fault() {
    let share = shared_directory("alerts-share");
    let site = Example::new("monitor", ADDRESS);
    site.install_with_share("integral", &share.path().display().to_string());
    let mut witness = Witness::new("alerts", || site.bed.report());
    let event = repository("examples/integral/event.xml").display().to_string();
    site.start_sender(&witness, &[], &["alerts", ADDRESS, "18098", &event]);
    let mut check = |fault: &str, inject: &dyn Fn()| {
        witness.fault(fault, |_| inject());
        witness.judge(|| analysed_alerts(share.path()));
    };

    for service in
        ["analysis/workers/worker0", "analysis/queue", "alert-receiver", "archive/mirror"]
    {
        check(&format!("{service} dies"), &|| {
            site.crash(site.active(), &format!("monitor/integral/{service}"))
        });
    }
    check("a job crashes its workers", &|| poison_the_queue(&site));
    check("the active host is drained", &|| {
        let host = site.active();
        site.client_ok(host, &["cluster", "drain", host]);
        site.wait_for_takeover(host);
        site.client_ok(host, &["cluster", "undrain", host]);
    });
    for _ in 0..if is_full_size() { 5 } else { 1 } {
        check("the active host loses power", &|| {
            let host = site.active();
            site.bed.run(&["kill", host]);
            site.wait_for_takeover(host);
            site.boot(host);
        });
    }
    check("it loses power, and no standby has the share", &|| fail_over_without_share(&site));
    check("the active host freezes and resumes", &|| freeze_without_fencing(&site));

    // A standby may have given up while the queue was locked.
    site.client(site.active(), &["cluster", "forgive", "monitor"]);
    add_fencing(&site);
    check("the active host freezes, with fencing", &|| fence_after(&site, "pause"));
    for host in HOSTS {
        site.shell(host, "echo socket=/run/no-power > /etc/woodward/ipmi.secret");
    }
    check("it loses power with its management controller, with fencing", &|| {
        fence_after(&site, "kill")
    });

    let twice = fs::read_to_string(share.path().join("results-twice")).unwrap_or_default();
    println!("alerts: {} analysed twice and named", twice.lines().count());
}
