//! Runs `examples/integral/site.toml` on three hosts with shared storage, and injects the faults of
//! its table in `examples/README.md` while alerts keep arriving.

use std::fs;

use super::example::{Example, others};
use crate::sites::disk::Disk;
use crate::sites::examples::is_full_size;
use crate::sites::witness::{Witness, analysed_alerts, file_names, shared_directory};
use crate::support::bed::repository;

const ADDRESS: &str = "10.0.0.60";

/// An analysis that is slow enough to leave alerts waiting at each fault.
const ANALYSIS: &str = r#"[[child]]
id           = "integral"
vars.analyse = "sleep 0.25; grep -v poison || kill -KILL $PPID"
"#;

/// Queues an alert that kills each worker that takes it.
fn set_an_alert_aside(site: &Example, share: &Disk) {
    let [new, alert] = ["tmp/poison", "pending/poison"].map(|name| share.path().join(name));
    fs::write(&new, "poison").expect("a file");
    fs::rename(new, alert).expect("it can be moved");
    site.wait_for_problem(site.active(), "alerts set aside");
    fs::remove_file(share.path().join("failed/poison")).expect("it was kept");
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

#[test]
fn every_acknowledged_alert_is_analysed_under_each_fault() {
    let share = Disk::inside(shared_directory("alerts-share"));
    let site = Example::new("monitor", ADDRESS);
    site.install_with_share("integral", &share, ANALYSIS);
    let mut witness = Witness::new("alerts", || site.bed.report());
    let event = repository("examples/integral/event.xml").display().to_string();
    site.start_sender(&witness, &[], &["alerts", ADDRESS, "18098", &event]);
    let mut check = |fault: &str, inject: &dyn Fn()| {
        witness.fault(fault, |_| inject());
        witness.judge(|| analysed_alerts(&share.path()));
    };
    let wait_for_results = || {
        let count = || file_names(&share.path().join("results")).len();
        let before = count();
        site.bed.wait("alerts to be analysed", |_| count() > before + 20);
    };

    for service in ["analysis/workers/worker0", "alert-receiver", "archive/mirror"] {
        check(&format!("{service} dies"), &|| {
            site.crash(site.active(), &format!("monitor/integral/{service}"))
        });
    }
    check("an alert crashes its workers", &|| set_an_alert_aside(&site, &share));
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
    check("the active host's cable is pulled", &|| site.pull_cable(wait_for_results));
    check("the active host freezes and resumes", &|| site.freeze(wait_for_results));
    check("etcd is lost", &|| site.lose_etcd());
    check("the share is full", &|| site.fill_disk(site.active(), &share, "No space left"));
    check("all hosts and the share lose power", &|| site.cut_all_power(&[&share]));
}
