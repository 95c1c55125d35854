//! Tests of reading, linting and importing unit files.

mod back;
mod behaviour;
mod consumed;
mod fates;

use std::fs;
use std::path::Path;

use woodward::internal::tree::Severity;
use woodward::internal::units::Release;
use woodward::internal::units::read::import;
use woodward::internal::units::read::lint::{self, lint};
use woodward::internal::units::read::{Loaded, SearchPath, UnitGraph, keys, Entry};

use super::units::release;

/// The directory of this machine's stock units.
const STOCK: &str = "/usr/lib/systemd/system";

/// Loads a directory of unit files, including its drop-in and link directories.
fn search_path(path: &Path) -> SearchPath {
    let mut search_path = SearchPath::default();
    let directory = search_path.directory(path.display().to_string());
    let mut left = vec![(path.to_owned(), String::new())];
    while let Some((path, below)) = left.pop() {
        for entry in fs::read_dir(path).expect("a directory").map(|entry| entry.expect("listed")) {
            let name = format!("{below}{}", entry.file_name().to_string_lossy());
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

fn stock() -> Vec<Loaded> {
    let search_path = search_path(Path::new(STOCK));
    let names: Vec<String> = search_path.units(0).map(str::to_owned).collect();
    names.iter().filter_map(|name| search_path.load(name)).collect()
}

#[test]
fn every_unit_of_this_machine_is_read_without_an_error() {
    let units = stock();
    assert!(units.len() > 150, "only {} units are in {STOCK}", units.len());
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
fn lint_has_no_false_findings_in_the_units_of_this_machine() {
    let search_path = search_path(Path::new(STOCK));
    let names: Vec<String> = search_path.units(0).map(str::to_owned).collect();
    let found = lint(&UnitGraph::new(&search_path, &names, release()));
    // Each of these was confirmed: the units have no stop timeout, leave processes behind, give up
    // after five quick failures, start without a network (rc-local), have their start limit
    // where systemd before 229 read it (docker), stay down after the first failure of a
    // required unit (rescue-ssh), or do not wait for one (cockpit).
    let true_ones = [
        "kill-mode-process",
        "limit-at-once",
        "limit-in-service",
        "network-not-pulled",
        "order-missing",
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
