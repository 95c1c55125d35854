//! Runs whole sites with real sshd and etcd: the short form of `examples/site`, the failover guide,
//! and the playbook of `examples/ansible`.

use std::process::Command;

use crate::support::bed::{program, repository};

#[test]
fn a_site_starts_survives_a_crash_and_a_power_loss_and_stops_in_order() {
    let out = Command::new(repository("examples/site/run")).arg(program()).arg("--short").output();
    let out = out.expect("the script can be started");
    assert!(
        out.status.success(),
        "{}",
        String::from_utf8_lossy(&[out.stdout, out.stderr].concat())
    );
}

#[test]
fn the_failover_guide_works_as_printed() {
    let out = Command::new(repository("tests/sites/failover-guide")).arg(program()).output();
    let out = out.expect("the script can be started");
    assert!(
        out.status.success(),
        "{}",
        String::from_utf8_lossy(&[out.stdout, out.stderr].concat())
    );
}

#[test]
fn the_daily_changes_of_the_acs_guide_restart_only_what_they_say() {
    let out = Command::new(repository("tests/sites/acs-guide")).arg(program()).output();
    let out = out.expect("the script can be started");
    assert!(
        out.status.success(),
        "{}",
        String::from_utf8_lossy(&[out.stdout, out.stderr].concat())
    );
}

fn ansible(arguments: &[&str]) {
    let out =
        Command::new(repository("tests/sites/ansible")).arg(program()).args(arguments).output();
    let out = out.expect("the script can be started");
    assert!(
        out.status.success(),
        "{}",
        String::from_utf8_lossy(&[out.stdout, out.stderr].concat())
    );
}

/// The two runs share a test, because they must not install packages at the same time.
#[test]
fn the_ansible_role_covers_the_life_of_a_site_with_the_oldest_and_the_current_ansible() {
    ansible(&["oldest"]);
    ansible(&["current", "4"]);
}
