//! Pitfalls in start order: missing ordering, gaps in dependency chains, and cycles.

use std::collections::BTreeSet;

use super::super::graph::{Edge, Service};
use super::{Findings, Level, Pitfall};

const ORDER_MISSING: Pitfall = Pitfall {
    name: "order-missing",
    level: Level::Warning,
    means: "Requires=, Requisite= or BindsTo= is used without After=, so both units start at the same \
            time. The dependent unit also starts when its dependency has hit its start limit and is down.",
    remedy: "also list the required unit in After=",
};
const WANTS_UNORDERED: Pitfall = Pitfall {
    name: "wants-unordered",
    level: Level::Note,
    means: "Wants= is used without After= or Before=, so both units start at the same time.",
    remedy: "also list the wanted unit in After= if it must start first",
};
const AFTER_HOLE: Pitfall = Pitfall {
    name: "after-hole",
    level: Level::Warning,
    means: "After= does not order units through an intermediate unit that has no job. If only the two ends \
            of a chain restart, they stop and start at the same time.",
    remedy: "list every earlier unit of the group in After=, not only the nearest",
};
const PART_OF_HOLE: Pitfall = Pitfall {
    name: "part-of-hole",
    level: Level::Warning,
    means: "PartOf= does not propagate through an inactive unit. If the middle unit of a chain is down, \
            stopping the first leaves the last running.",
    remedy: "list every unit of the chain in PartOf=, not only the nearest",
};
const ORDER_CYCLE: Pitfall = Pitfall {
    name: "order-circle",
    level: Level::Error,
    means: "The units form an ordering cycle. systemd drops one of the start jobs, and which one it drops \
            can vary.",
    remedy: "remove one After= or Before=",
};

const NETWORK_NOT_PULLED: Pitfall = Pitfall {
    name: "network-not-pulled",
    level: Level::Warning,
    means: "After=network-online.target waits only if another dependency starts that target. Without one, \
            the unit starts before the network is up.",
    remedy: "add Wants=network-online.target",
};

pub(crate) const ALL: &[&Pitfall] = &[
    &ORDER_MISSING,
    &WANTS_UNORDERED,
    &AFTER_HOLE,
    &PART_OF_HOLE,
    &ORDER_CYCLE,
    &NETWORK_NOT_PULLED,
];

pub(crate) fn check_unit(findings: &mut Findings<'_>, at: usize) {
    check_missing_order(findings, at);
    check_after_gap(findings, at);
    check_part_of_gap(findings, at);
    check_network_online(findings, at);
}

/// Checks that `network-online.target` is pulled in. Unlike the other ordering targets, it is not
/// started at boot by default.
fn check_network_online(findings: &mut Findings<'_>, at: usize) {
    const ONLINE: &str = "network-online.target";
    let graph = findings.graph;
    let Some(edge) =
        graph.edges_from(at, &["After"]).find(|edge| edge.name == ONLINE && edge.at.is_some())
    else {
        return;
    };
    // Some units, such as apt's, wait for the network themselves.
    let before = graph.units[at].loaded.commands("Service", "ExecStartPre");
    if before
        .iter()
        .any(|(_, command)| command.argv.iter().any(|word| word.text.contains("wait-online")))
    {
        return;
    }
    let pulls = ["Wants", "Requires", "Requisite", "BindsTo", "Upholds"];
    let mut seen = BTreeSet::from([at]);
    let mut left = vec![at];
    while let Some(next) = left.pop() {
        for pulled in graph.edges_from(next, &pulls) {
            if pulled.name == ONLINE {
                return;
            }
            if let Some(to) = pulled.to
                && seen.insert(to)
            {
                left.push(to);
            }
        }
    }
    let message = format!(
        "neither {} nor its dependencies start {ONLINE}, so this line has no effect",
        graph.name(at)
    );
    findings.report(&NETWORK_NOT_PULLED, at, graph.at(edge, message));
}

fn check_missing_order(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    for edge in graph.edges_from(at, &["Requires", "Requisite", "BindsTo", "Wants"]) {
        let Some(to) = edge.to.filter(|to| *to != at) else { continue };
        let are_services = graph.units[at].service.is_some() && graph.units[to].service.is_some();
        // Check this last, because a target may have thousands of dependencies.
        let conflicts = || graph.edges_from(at, &["Conflicts"]).any(|other| other.to == Some(to));
        if !are_services
            || edge.at.is_none()
            || graph.is_after(at, to)
            || graph.is_after(to, at)
            || conflicts()
        {
            continue;
        }
        let own = graph.name(at);
        let other = graph.name(to);
        if edge.key == "Wants" {
            findings.report(
                &WANTS_UNORDERED,
                at,
                graph.at(edge, format!("{own} does not wait for {other}")),
            );
            continue;
        }
        let message = format!(
            "{own} does not wait for {other}, and starts even if that unit has failed permanently"
        );
        findings.report(&ORDER_MISSING, at, graph.at(edge, message));
    }
}

/// Returns a unit and all units that restart with it.
fn restart_group(findings: &Findings<'_>, of: usize) -> BTreeSet<usize> {
    let graph = findings.graph;
    let mut group = BTreeSet::from([of]);
    let mut left = vec![of];
    while let Some(next) = left.pop() {
        for edge in graph.naming(next, &["PartOf", "Requires", "Requisite", "BindsTo"]) {
            if group.insert(edge.from) {
                left.push(edge.from);
            }
        }
    }
    group
}

fn check_after_gap(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    for edge in graph.edges_from(at, &["PartOf", "Requires", "BindsTo"]) {
        let Some(first) = edge.to.filter(|to| *to != at && graph.units[*to].service.is_some())
        else {
            continue;
        };
        if !graph.units[first].service.as_ref().is_some_and(|s| s.restarts() && !s.direct) {
            continue;
        }
        // Most units are ordered directly. Skip them before the expensive search for the restart
        // group.
        if graph.is_after(at, first) || graph.is_after(first, at) {
            continue;
        }
        if is_ordered_through(findings, at, first, &restart_group(findings, first)) {
            continue;
        }
        let everywhere =
            (0..graph.units.len()).filter(|u| graph.units[*u].service.is_some()).collect();
        if is_ordered_through(findings, at, first, &everywhere) {
            let message = format!(
                "when {} crashes, that unit and {} stop and start at the same time, because After= links them only through units that do not restart",
                graph.name(first),
                graph.name(at)
            );
            findings.report(&AFTER_HOLE, at, graph.at(edge, message));
        }
    }
}

/// Returns whether `late` is ordered after `early` through a chain of units in `over`.
fn is_ordered_through(
    findings: &Findings<'_>,
    late: usize,
    early: usize,
    over: &BTreeSet<usize>,
) -> bool {
    let mut seen = BTreeSet::from([late]);
    let mut left = vec![late];
    while let Some(next) = left.pop() {
        for (elder, _) in findings.graph.elders(next) {
            if elder == early {
                return true;
            }
            if over.contains(&elder) && seen.insert(elder) {
                left.push(elder);
            }
        }
    }
    false
}

fn check_part_of_gap(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    let own: Vec<&Edge> =
        graph.edges_from(at, &["PartOf", "Requires", "BindsTo", "StopPropagatedFrom"]).collect();
    let covered: BTreeSet<usize> = own.iter().filter_map(|edge| edge.to).collect();

    for edge in own.iter().filter(|edge| edge.key == "PartOf") {
        let Some(middle) = edge.to else { continue };
        for above in graph.edges_from(middle, &["PartOf"]) {
            let Some(first) = above.to.filter(|to| *to != at && !covered.contains(to)) else {
                continue;
            };

            // Only a unit that can be down on its own is a gap. Units that are mutually `PartOf=`
            // cannot.
            let is_mutual =
                graph.edges_from(first, &["PartOf"]).any(|edge| edge.to == Some(middle));
            let service = graph.units[middle].service.as_ref();
            let can_stay_down =
                |service: &Service| service.restart != "always" || service.limit.is_some();
            let start = graph.units[middle].loaded.commands("Service", "ExecStart");
            let sleeps =
                start.first().is_some_and(|(_, command)| command.program.ends_with("/sleep"));
            if is_mutual || sleeps || !service.is_some_and(can_stay_down) {
                continue;
            }

            let message = format!(
                "when {} is down, stopping {} leaves {} running",
                graph.name(middle),
                graph.name(first),
                graph.name(at)
            );
            findings.report(&PART_OF_HOLE, at, graph.at(edge, message));
        }
    }
}

/// Reports each ordering cycle at its first requested unit.
pub(crate) fn check_cycles(findings: &mut Findings<'_>) {
    let graph = findings.graph;
    for mut cycle in graph.circles() {
        let Some(start) = cycle.iter().position(|at| graph.units[*at].asked) else { continue };
        cycle.rotate_left(start);
        let at = cycle[0];
        let names: Vec<&str> = cycle.iter().chain(&cycle[..1]).map(|at| graph.name(*at)).collect();
        let message = format!("ordering cycle: {}", names.join(" after "));
        let next = cycle.get(1).copied().unwrap_or(at);
        let edge = graph.elders(at).find(|(elder, _)| *elder == next).and_then(|(_, edge)| edge);
        let diagnostic = match edge.filter(|edge| edge.from == at) {
            Some(edge) => graph.at(edge, message),
            None => graph.about(at, message),
        };
        findings.report(&ORDER_CYCLE, at, diagnostic);
    }
}
