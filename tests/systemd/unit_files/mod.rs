//! Tests of reading, linting and importing unit files.

mod back;
mod behaviour;
mod consumed;
mod fates;

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::process::Command;

use woodward::internal::tree::Severity;
use woodward::internal::units::Release;
use woodward::internal::units::read::import;
use woodward::internal::units::read::lint::{self, lint};
use woodward::internal::units::read::{Entry, Loaded, SearchPath, UnitGraph, keys};

use super::units::release;

/// The directory of this machine's stock units.
const STOCK: &str = "/usr/lib/systemd/system";

/// The packages whose units are read. `tests/needs` installs them, whereas the other units in
/// `STOCK` differ from host to host.
const PACKAGES: [&str; 9] = [
    "dbus",
    "dbus-system-bus-common",
    "e2fsprogs",
    "nginx-common",
    "openssh-server",
    "postgresql-common",
    "redis-server",
    "systemd",
    "util-linux",
];

/// Loads the units of `PACKAGES`.
fn stock() -> SearchPath {
    let output = Command::new("dpkg-query").arg("--listfiles").args(PACKAGES).output();
    let listed = String::from_utf8(output.expect("dpkg is installed").stdout).expect("text");
    let names: BTreeSet<&str> = listed
        .lines()
        .filter_map(|file| Some(file.split_once("/lib/systemd/system/")?.1))
        .collect();
    assert!(names.len() > 150, "only {} files of {PACKAGES:?} are in {STOCK}", names.len());
    search_path_of(Path::new(STOCK), |name| names.contains(name))
}

/// Loads a directory of unit files, including its drop-in and link directories.
fn search_path(path: &Path) -> SearchPath {
    search_path_of(path, |_| true)
}

fn search_path_of(path: &Path, is_wanted: impl Fn(&str) -> bool) -> SearchPath {
    let mut search_path = SearchPath::default();
    let directory = search_path.directory(path.display().to_string());
    let mut left = vec![(path.to_owned(), String::new())];
    while let Some((path, below)) = left.pop() {
        for entry in fs::read_dir(path).expect("a directory").map(|entry| entry.expect("listed")) {
            let name = format!("{below}{}", entry.file_name().to_string_lossy());
            if !is_wanted(&name) {
                continue;
            }
            let kind = entry.file_type().expect("a type");
            if kind.is_dir() {
                left.push((entry.path(), format!("{name}/")));
            } else if kind.is_symlink() {
                let target = fs::read_link(entry.path()).expect("a link");
                search_path.put(directory, name, Entry::Link(target.display().to_string()));
            } else {
                search_path.put(
                    directory,
                    name,
                    Entry::Text(fs::read(entry.path()).expect("read").into()),
                );
            }
        }
    }
    search_path
}

#[test]
fn every_unit_of_some_packages_is_read_without_an_error() {
    let search_path = stock();
    let units: Vec<Loaded> =
        search_path.units(0).filter_map(|name| search_path.load(name)).collect();
    let mut output = Vec::new();
    for unit in &units {
        output.extend(unit.diagnostics.iter().chain(&unit.problems()).map(ToString::to_string));
        assert!(!unit.refused, "{output:?}");
        let unknown =
            unit.assignments.iter().filter_map(|a| keys::check(&unit.name.kind, a, release()));
        output.extend(unknown.filter(|d| d.severity != Severity::Host).map(|d| d.to_string()));
    }
    output.sort();
    output.dedup();
    assert!(output.is_empty(), "{}", output.join("\n"));
}

#[test]
fn lint_has_no_false_findings_in_the_units_of_some_packages() {
    let search_path = stock();
    let names: Vec<String> = search_path.units(0).map(str::to_owned).collect();
    let found = lint(&UnitGraph::new(&search_path, &names, release()));
    // Each of these was confirmed: the units have no stop timeout, leave processes behind, give up
    // after five quick failures, start without a network (rc-local), or stay down after the first
    // failure of a required unit (rescue-ssh).
    let true_ones = [
        "kill-mode-process",
        "limit-at-once",
        "network-not-pulled",
        "requires-first-failure",
        "stop-timeout-zero",
        "stop-timeout-infinity",
    ];
    let others: Vec<String> = found
        .iter()
        .filter(|finding| !true_ones.contains(&finding.pitfall.name))
        .map(ToString::to_string)
        .collect();
    assert!(others.is_empty(), "{}", others.join("\n"));
}

#[test]
fn every_pitfall_is_documented() {
    let text = crate::support::bed::Bed::new().client_ok(&["units", "lint", "--pitfalls"]);
    let words = |text: &str| text.split_whitespace().collect::<String>();
    let listed = words(&text);

    for pitfall in lint::all() {
        let entry = format!("{} ({}) {}", pitfall.name, pitfall.level, pitfall.means);
        assert!(listed.contains(&words(&entry)), "--pitfalls lacks {entry}");
    }
}

/// Imports the manually written units of a real deployment, and checks the tree and the strategies
/// found.
#[test]
fn a_deployment_becomes_a_tree_that_can_be_run() {
    let search_path = search_path(&crate::support::bed::repository("tests/systemd/unit_files/acs"));
    let graph = UnitGraph::new(&search_path, &["acs@2.target".to_owned()], Release(252));
    let imported = import::import(&graph, None).expect("there are services");
    assert_eq!(imported.pitfalls, []);
    let strategies: Vec<(&str, usize, bool)> =
        imported.found.iter().map(|f| (&*f.strategy, f.units.len(), f.exact)).collect();
    assert_eq!(strategies, [("one_for_one", 6, true), ("rest_for_one", 2, true)]);
    let mut left: Vec<&str> = imported.left.iter().map(|left| &*left.key).collect();
    left.sort_unstable();
    left.dedup();
    assert_eq!(left, ["OOMPolicy", "OnFailure", "Slice"]);
    let plan = back::plan_of(&imported.text);
    assert_eq!(plan.workers.len(), 8);
}
