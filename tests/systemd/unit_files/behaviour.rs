//! Tests that imported units behave in a tree as they do under systemd.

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
    let bed = Systemd::with("", |_, units| fs::write(units.join("a.service"), unit).expect("written"));
    bed.sh("woodward units import a.service -o /run/t.toml");
    bed.sh("systemd-run woodward run /run/t.toml");
    bed.wait("woodward status | grep -q parked");
    assert_eq!(bed.sh("cat /run/runs; find /etc /usr -maxdepth 1 -name written"), "run");
}
