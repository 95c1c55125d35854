//! Accounts for the lines that relate units to each other, and for the units that do not become
//! services.

use super::super::graph::UnitGraph;
use super::ledger::{KeyLedger, no_equivalent};
use super::{Imported, Left, generated, socket, timer};

/// The dependencies that the order and the strategies of the tree express, if both units are part
/// of it.
const DEPENDENCY_KEYS: &[&str] = &[
    "Wants",
    "Requires",
    "Requisite",
    "BindsTo",
    "PartOf",
    "Upholds",
    "After",
    "Before",
    "StopPropagatedFrom",
    "Conflicts",
];

/// The targets that start all enabled sockets, timers and path units. A tree starts its own.
const TRIGGER_TARGETS: &[&str] = &["sockets.target", "timers.target", "paths.target"];

/// The targets that mark a stage of the boot. woodward's own unit is ordered against them for the
/// whole tree.
const BOOT_TARGETS: &[&str] = &[
    "basic.target",
    "default.target",
    "graphical.target",
    "local-fs.target",
    "multi-user.target",
    "network-online.target",
    "network.target",
    "nss-lookup.target",
    "nss-user-lookup.target",
    "remote-fs.target",
    "syslog.target",
    "time-sync.target",
];

/// The stages of the boot that are over when `woodward.service` starts.
const EARLY_TARGETS: &[&str] = &[
    "basic.target",
    "local-fs.target",
    "network.target",
    "remote-fs.target",
    "sysinit.target",
    "syslog.target",
];

/// Returns whether a unit is part of the tree: a member, a socket or trigger of one, or a requested
/// target.
fn is_inside(graph: &UnitGraph, at: usize, members: &[usize]) -> bool {
    match &*graph.units[at].loaded.name.kind {
        "target" => graph.units[at].asked || generated::path(graph, at).is_some(),
        "socket" => socket::service_of(graph, at).is_some_and(|service| members.contains(&service)),
        "timer" | "path" => {
            timer::started_by(graph, at).is_some_and(|service| members.contains(&service))
        }
        _ => members.contains(&at),
    }
}

/// Consumes a unit's dependencies and its `[Install]` section, and reports those that the tree
/// cannot express.
pub(crate) fn account(graph: &UnitGraph, at: usize, members: &[usize], ledger: &mut KeyLedger<'_>) {
    let loaded = &graph.units[at].loaded;
    let is_generated = generated::path(graph, at).is_some();
    for key in DEPENDENCY_KEYS {
        // The graph has an edge for each word of these lines.
        let _ = ledger.take_all("Unit", key);
    }

    for edge in graph.edges_from(at, DEPENDENCY_KEYS) {
        let is_derived =
            |(line, _): &(super::Assignment, _)| Some(&line.file.name) == loaded.files.first();
        let why = match edge.key {
            _ if is_generated && edge.at.as_ref().is_some_and(is_derived) => continue,
            "Conflicts" => "trees have no equivalent of Conflicts=",
            "Upholds" => "set `restart = \"permanent\"` on the other service",
            _ if edge.to.is_some_and(|to| is_inside(graph, to, members)) => continue,
            "Before" if TRIGGER_TARGETS.contains(&&*edge.name) => continue,
            "After" | "Wants" | "Requires" if edge.name == "network-online.target" => {
                let text = "the tree's generated units wait for it too; for woodward.service, add the line to a drop-in";
                ledger.notes.push(format!("{}={}: {text}", edge.key, edge.name));
                continue;
            }
            "After" | "Wants" | "Requires" if EARLY_TARGETS.contains(&&*edge.name) => {
                ledger.comments.push(format!(
                    "{}={}: woodward.service starts after this stage",
                    edge.key, edge.name
                ));
                continue;
            }
            "After" | "Before" | "Wants" | "Requires" if BOOT_TARGETS.contains(&&*edge.name) => {
                let text = "this applies to the whole tree; add the line to the unit that runs woodward, or to a drop-in of the tree's generated unit";
                ledger.notes.push(format!("{}={}: {text}", edge.key, edge.name));
                continue;
            }
            "After" | "Before" if edge.to.is_none() && !is_generated => {
                let text = "that unit was not found on this host, so the line has no effect";
                ledger.comments.push(format!("{}={}: {text}", edge.key, edge.name));
                continue;
            }
            _ => "that unit is not part of this tree",
        };

        let mut left = Left::of_unit(graph.name(at), edge.key, why);
        left.value.clone_from(&edge.name);
        left.place = edge.at.as_ref().map(|(line, range)| line.place(range.start));
        ledger.left.push(left);
    }

    if is_generated && loaded.name.kind == "socket" {
        ledger.take_derived("Unit", "DefaultDependencies");
    } else {
        ledger.ignore("Unit", "DefaultDependencies", "a tree has no implicit dependencies");
    }
    ledger.ignore("Install", "Alias", "the tree uses only the unit's own name");
    for key in ["WantedBy", "RequiredBy", "UpheldBy", "Also"] {
        for line in ledger.take_all("Install", key) {
            let is_covered = |name: &str| {
                let other = graph.find(&loaded.name.expand(name).0);
                other.is_some_and(|other| is_inside(graph, other, members))
                    || is_generated && name.ends_with(".service")
                    || loaded.name.kind != "service" && TRIGGER_TARGETS.contains(&name)
            };
            let is_at_boot = line.value.split_whitespace().all(|name| BOOT_TARGETS.contains(&name));
            if loaded.name.kind == "target" && line.value.split_whitespace().all(is_covered) {
                ledger.comment_line(line, "that unit is part of this tree");
            } else if loaded.name.kind == "target" || key == "WantedBy" && is_at_boot {
                ledger.note_line(line, "enable woodward's own unit to start the tree at boot");
            } else if !line.value.split_whitespace().all(is_covered) {
                ledger.leave(line, no_equivalent(line));
            }
        }
    }
}

/// Accounts for the requested units that no converter reads: targets, the units that only support
/// generated ones, and units that a tree cannot represent at all. Returns their comments for the
/// tree file.
pub(crate) fn account_for_other_units(
    graph: &UnitGraph,
    members: &[usize],
    converted: &[usize],
    imported: &mut Imported,
) -> Vec<String> {
    let mut comments = Vec::new();
    for (at, unit) in graph.units.iter().enumerate() {
        let name = graph.name(at);
        let kind = &*unit.loaded.name.kind;
        let is_read_elsewhere = match kind {
            "service" if unit.loaded.last("X-Woodward", "Role").is_some() => false,
            "service" => converted.contains(&at) || unit.loaded.name.is_template(),
            "socket" => is_inside(graph, at, members),
            "timer" | "path" => true,
            _ => false,
        };

        // The lines of a template count in each of its instances.
        let has_instance = || {
            graph.units.iter().any(|other| other.loaded.name.template().as_deref() == Some(name))
        };
        if unit.loaded.name.is_template() && has_instance() {
            continue;
        }
        if is_read_elsewhere || !(unit.asked || members.contains(&at)) {
            continue;
        }

        let mut ledger = KeyLedger::new(&unit.loaded);
        if unit.loaded.masked {
            ledger.left.push(Left::of_unit(name, "Unit", "the unit is masked"));
        } else if generated::path(graph, at).is_some() {
            for line in &unit.loaded.assignments {
                ledger.take_derived(&line.section, &line.key);
            }
        } else if kind == "target" {
            account(graph, at, members, &mut ledger);
            ledger.ignore_descriptions();
        } else {
            let why = match kind {
                "socket" => "the service that it starts was not found; name that service too",
                _ => "a tree has no equivalent of this unit",
            };
            ledger.left.push(Left::of_unit(name, "Unit", why));
        }

        ledger.close(no_equivalent);
        comments.extend(ledger.comments.iter().map(|text| format!("note: {name}: {text}")));
        imported.add(name, ledger);
    }
    comments
}
