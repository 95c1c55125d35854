//! Tests that imported units behave in a tree as they do under systemd.

use std::process::Command;
use std::{env, fs};

use crate::support::bed::repository;
use crate::systemd::Systemd;

/// `UNITS_IMPORTS` sets the number of seeded sets of units.
#[test]
fn imported_trees_start_what_systemd_starts() {
    let bed = Systemd::with("", |tree, _| {
        let script = repository("tests/systemd/unit_files/compare.py");
        fs::copy(script, tree.with_file_name("compare.py")).expect("copied");
    });
    let sets = env::var("UNITS_IMPORTS").unwrap_or_else(|_| "3".to_owned());
    bed.sh(&format!("python3 /etc/woodward/trees/compare.py {sets}"));
}

#[test]
fn a_typical_service_imports_completely_and_keeps_its_protection() {
    let unit = "[Unit]\nAfter=network.target absent.service\nConditionPathExists=!/absent\n\
         [Service]\nType=exec\nRestart=on-abnormal\nProtectSystem=full\nReadWritePaths=/run\nIgnoreSIGPIPE=no\n\
         ExecStart=/bin/sh -c 'echo run >>/run/runs; touch /etc/written /usr/written; exit 3'\n\
         [Install]\nWantedBy=multi-user.target\n";
    let bed =
        Systemd::with("", |_, units| fs::write(units.join("a.service"), unit).expect("written"));
    bed.sh("woodward units import a.service -o /run/t.toml");
    bed.sh("systemd-run woodward run /run/t.toml");
    bed.wait("woodward status | grep -q parked");
    assert_eq!(bed.sh("cat /run/runs; find /etc /usr -maxdepth 1 -name written"), "run");
}

/// Runs one comparison of `implicit.py`. `files` are further files of the repository, each with its
/// new name.
fn compare_process_environments(manager: &str, files: &[(&str, &str)]) {
    let own = [
        ("tests/systemd/unit_files/implicit.py", "implicit.py"),
        ("tests/support/process-probe", "process-probe"),
    ];
    let bed = Systemd::with("", |tree, _| {
        for (file, name) in own.iter().chain(files) {
            fs::copy(repository(file), tree.with_file_name(name)).expect(file);
        }
    });
    bed.sh(&format!("python3 /etc/woodward/trees/implicit.py {manager}"));
}

#[test]
fn imported_services_get_the_process_environment_of_systemd() {
    compare_process_environments("system", &[]);
}

#[test]
fn imported_user_services_get_the_process_environment_of_their_manager() {
    compare_process_environments("user", &[]);
}

#[test]
fn imported_jobs_get_the_process_environment_of_cron() {
    let installed = Command::new(repository("tests/imports/install")).status();
    assert!(installed.expect("the script can be started").success(), "cannot unpack cron");

    let files = [
        ("target/imports/cron/usr/sbin/cron", "cron"),
        ("target/imports/cron/etc/pam.d/cron", "cron.pam"),
    ];
    compare_process_environments("cron", &files);
}
