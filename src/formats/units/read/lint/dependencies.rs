//! Pitfalls in dependencies: what happens to one unit when another exits or restarts.

use std::collections::BTreeMap;
use std::time::Duration;

use woodward_model::util::sort::StableSort;

use super::super::graph::{DEPENDENCIES, Edge, Service, UnitGraph};
use super::super::text::Assignment;
use super::super::values::{self, INFINITY};
use super::{Findings, Level, Pitfall};

const BINDS_TO_LOSES: Pitfall = Pitfall {
    name: "binds-to-loses",
    level: Level::Warning,
    means: "BindsTo= names a unit that systemd restarts after a delay (100ms by default). When that unit \
            crashes, the dependent unit is stopped and stays down, regardless of its own Restart=.",
    remedy: "use PartOf=, After= and Wants= instead, which propagate the restart",
};
const STOP_PROPAGATED_LOSES: Pitfall = Pitfall {
    name: "stop-propagated-loses",
    level: Level::Warning,
    means: "StopPropagatedFrom= names a unit that systemd restarts. When that unit crashes, the dependent \
            unit is stopped and stays down.",
    remedy: "use PartOf=, unless this unit should stay stopped",
};
const REQUIRES_FIRST_FAILURE: Pitfall = Pitfall {
    name: "requires-first-failure",
    level: Level::Warning,
    means: "Requires= and After= name a unit that may fail its first start and recover through Restart=. \
            The dependent unit then fails with \"dependency\" and is never started.",
    remedy: "use Wants= and After=; or, since systemd 254, set RestartMode=direct in the other unit",
};
const LIMIT_USED_BY_DEPENDENCY: Pitfall = Pitfall {
    name: "limit-eaten",
    level: Level::Warning,
    means: "Restarts propagated by PartOf=, Requires= or BindsTo= count toward the dependent unit's start \
            limit. It can fail with start-limit-hit without ever crashing.",
    remedy: "set StartLimitIntervalSec=0 in the dependent unit",
};
const LIMIT_RESET_BY_UNLOAD: Pitfall = Pitfall {
    name: "limit-unpinned",
    level: Level::Warning,
    means: "The start limit has no effect, because no other unit refers to this one and systemd does not \
            restart it. The unit is unloaded when it exits, which resets the count.",
    remedy: "name this unit in Wants= or After= of a unit that stays loaded",
};
const DIRECT_KEEPS: Pitfall = Pitfall {
    name: "direct-keeps-dependents",
    level: Level::Warning,
    means: "RestartMode=direct does not propagate restarts. Units linked by PartOf=, Requires= or BindsTo= \
            keep running while their dependency is replaced.",
    remedy: "use RestartMode=normal if dependent units must also restart",
};
const UPHOLDS_UNDOES_STOP: Pitfall = Pitfall {
    name: "upholds-undoes-stop",
    level: Level::Note,
    means: "Upholds= starts the other unit whenever it is down, so systemctl stop is undone at once.",
    remedy: "also stop the unit that has Upholds=, or use Wants= and Restart= instead",
};
const STOPS_UNNEEDED: Pitfall = Pitfall {
    name: "stops-unneeded",
    level: Level::Warning,
    means: "StopWhenUnneeded= is set, but no other unit wants or requires this one. It is stopped as soon \
            as it starts.",
    remedy: "add Wants= to the unit that needs this one; WantedBy= in [Install] works only while this unit is enabled",
};

const BINDS_TO_ENDED: Pitfall = Pitfall {
    name: "binds-to-ended",
    level: Level::Warning,
    means: "BindsTo= or Requisite= names a one-shot without RemainAfterExit=. The one-shot is inactive \
            again by the time the dependent unit would start, so that unit never starts.",
    remedy: "set RemainAfterExit=yes in the one-shot, or use Requires= and After=",
};
const DIRECTORY_SHARED: Pitfall = Pitfall {
    name: "runtime-directory-shared",
    level: Level::Warning,
    means: "Two services have the same RuntimeDirectory=. When one stops or restarts, systemd deletes the \
            directory, including the other service's files.",
    remedy: "give each service its own directory, or set RuntimeDirectoryPreserve=yes in both",
};
const RESTARTS_ALL: Pitfall = Pitfall {
    name: "target-restarts-all",
    level: Level::Warning,
    means: "A target Requires= a service, so it restarts when that service crashes. All units that are \
            PartOf= the target then restart too.",
    remedy: "use Wants= in the target",
};

pub(crate) const ALL: &[&Pitfall] = &[
    &BINDS_TO_ENDED,
    &DIRECTORY_SHARED,
    &RESTARTS_ALL,
    &BINDS_TO_LOSES,
    &STOP_PROPAGATED_LOSES,
    &REQUIRES_FIRST_FAILURE,
    &LIMIT_USED_BY_DEPENDENCY,
    &LIMIT_RESET_BY_UNLOAD,
    &DIRECT_KEEPS,
    &UPHOLDS_UNDOES_STOP,
    &STOPS_UNNEEDED,
];

pub(crate) fn check_unit(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    let own = graph.name(at);
    let edges: Vec<(&Edge, usize)> =
        graph.edges_from(at, DEPENDENCIES).filter_map(|e| Some((e, e.to?))).collect();
    for (edge, to) in edges {
        let other = graph.name(to);
        let Some(service) = graph.units[to].service.as_ref() else { continue };
        let delayed = service.restarts() && !service.direct;
        match edge.key {
            "BindsTo" | "Requisite"
                if service.kind == "oneshot" && !service.remains && graph.is_after(at, to) =>
            {
                let message = format!(
                    "{other} is a one-shot that is inactive once it has finished, so {own} never starts"
                );
                findings.report(&BINDS_TO_ENDED, at, graph.at(edge, message));
            }
            "BindsTo" if delayed && !service.delay.is_zero() && !is_upheld(findings, at, to) => {
                let message = format!(
                    "when {other} crashes and is restarted, {own} is stopped and stays down"
                );
                findings.report(&BINDS_TO_LOSES, at, graph.at(edge, message));
            }
            "StopPropagatedFrom" if delayed && !findings.never_restarted(at) => {
                let message = format!(
                    "when {other} crashes and is restarted, {own} is stopped and stays down"
                );
                findings.report(&STOP_PROPAGATED_LOSES, at, graph.at(edge, message));
            }
            "Requires" | "Requisite"
                if delayed && graph.is_after(at, to) && start_can_fail(findings, to, service) =>
            {
                let message = format!(
                    "if the first start of {other} fails and its restart succeeds, {own} is not started"
                );
                findings.report(&REQUIRES_FIRST_FAILURE, at, graph.at(edge, message));
            }
            _ => {}
        }

        if matches!(edge.key, "BindsTo" | "PartOf" | "Requires")
            && service.restarts()
            && service.direct
        {
            let message = format!("{other} has RestartMode=direct: {own} is not restarted with it");
            findings.report(&DIRECT_KEEPS, at, graph.at(edge, message));
        }
        if edge.key == "Upholds" {
            let message =
                format!("systemctl stop {other} is undone at once as long as {own} is active");
            findings.report(&UPHOLDS_UNDOES_STOP, at, graph.at(edge, message));
        }
    }

    check_start_limit(findings, at);
    check_stop_when_unneeded(findings, at);
    check_shared_directory(findings, at);
    check_target(findings, at);
}

/// Returns the runtime directories that systemd removes when the service stops.
fn runtime_directories(graph: &UnitGraph, at: usize) -> Vec<(Assignment, String)> {
    let loaded = &graph.units[at].loaded;
    let keeps = loaded.text("Service", "RuntimeDirectoryPreserve", "no") == "yes";
    if graph.units[at].service.is_none() || keeps {
        return Vec::new();
    }
    let words = loaded.words("Service", "RuntimeDirectory").into_iter();
    words
        .map(|(a, word)| {
            (a.clone(), loaded.name.expand(&word.text).0.trim_end_matches('/').to_owned())
        })
        .collect()
}

/// Maps each runtime directory to the units that use it, in graph order.
pub(crate) fn units_by_runtime_directory(graph: &UnitGraph) -> BTreeMap<String, Vec<usize>> {
    let mut found: BTreeMap<String, Vec<usize>> = BTreeMap::new();
    for at in 0..graph.units.len() {
        for (_, name) in runtime_directories(graph, at) {
            found.entry(name).or_default().push(at);
        }
    }
    found
}

fn check_shared_directory(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    let template = |at: usize| graph.units[at].loaded.name.template();
    let own = runtime_directories(graph, at);
    for (assignment, name) in own {
        let shares = |other: &usize| {
            *other != at && (template(*other).is_none() || template(*other) != template(at))
        };
        if let Some(other) = findings.directories[&name].iter().copied().find(shares) {
            let message =
                format!("/run/{name} is removed when {} stops or restarts", graph.name(other));
            findings.report_at_value(&DIRECTORY_SHARED, at, &assignment, message);
        }
    }
}

/// Checks whether one service's crash restarts a whole target. The finding is reported at the
/// target.
fn check_target(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    if graph.units[at].loaded.name.kind != "target" {
        return;
    }
    for edge in graph.edges_from(at, &["Requires", "BindsTo"]) {
        let Some(to) = edge.to else { continue };
        if !graph.units[to]
            .service
            .as_ref()
            .is_some_and(|service| service.restarts() && !service.direct)
        {
            continue;
        }
        let parts = graph.naming(at, &["PartOf"]).filter(|part| part.from != to);
        let names: Vec<&str> = parts
            .filter(|part| graph.units[part.from].service.is_some())
            .map(|part| graph.name(part.from))
            .collect();
        if !names.is_empty() {
            let message = format!("a crash of {} restarts {}", graph.name(to), names.join(", "));
            findings.report(&RESTARTS_ALL, at, graph.at(edge, message));
        }
    }
}

/// Returns whether `by` starts `at` again through `Upholds=`.
fn is_upheld(findings: &Findings<'_>, at: usize, by: usize) -> bool {
    findings.graph.edges_from(by, &["Upholds"]).any(|edge| edge.to == Some(at))
}

impl Findings<'_> {
    /// Returns whether the service has `Restart=no`, so that staying down is intended.
    fn never_restarted(&self, at: usize) -> bool {
        self.unit(at).service.as_ref().is_some_and(|service| service.restart == "no")
    }
}

/// Returns whether the start can fail, because it involves more than a fork.
fn start_can_fail(findings: &Findings<'_>, at: usize, service: &Service) -> bool {
    let loaded = &findings.unit(at).loaded;
    let forks = matches!(&*service.kind, "simple" | "idle")
        || service.kind == "exec" && loaded.only_sleeps();
    !forks
        || ["ExecStartPre", "ExecCondition", "ExecStartPost"]
            .iter()
            .any(|key| !loaded.commands("Service", key).is_empty())
}

/// Checks whether propagated restarts can exhaust the unit's start limit, and whether unloading
/// resets that limit.
fn check_start_limit(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    let Some((starts, interval)) =
        graph.units[at].service.as_ref().and_then(|service| service.limit)
    else {
        return;
    };

    let mut providers: Vec<(usize, &Edge)> = graph
        .edges_from(at, &["PartOf", "Requires", "BindsTo", "Requisite"])
        .filter_map(|edge| Some((edge.to?, edge)))
        .collect();
    providers.stable_sort_by_key(|(to, _)| *to);
    providers.dedup_by_key(|(to, _)| *to);

    let restarts = |to: usize| {
        let service = graph.units[to].service.as_ref().filter(|s| s.restarts() && !s.direct)?;
        let by_delay = times(interval, service.delay.max(Duration::from_millis(1)));
        let by_limit = match service.limit {
            Some((starts, every)) if every >= interval => u64::from(starts),
            Some((starts, every)) => {
                u64::from(starts).saturating_mul(times(interval, every).max(1))
            }
            None => u64::MAX,
        };
        Some(by_delay.min(by_limit))
    };

    let counted: Vec<(usize, &Edge, u64)> =
        providers.into_iter().filter_map(|(to, edge)| Some((to, edge, restarts(to)?))).collect();
    let sum = counted.iter().fold(0_u64, |sum, (.., n)| sum.saturating_add(*n));
    if let [(to, edge, _), rest @ ..] = &counted[..]
        && sum > u64::from(starts)
    {
        let many =
            if rest.is_empty() { String::new() } else { format!(" and {} more", rest.len()) };
        let message = format!(
            "after {starts} crashes of {}{many} within {}, the dependent unit {} reaches its own start limit and stays down",
            graph.name(*to),
            woodward_model::util::values::durations::show(interval),
            graph.name(at)
        );
        findings.report(&LIMIT_USED_BY_DEPENDENCY, at, graph.at(edge, message));
    }

    let unit = &graph.units[at];
    let service = unit.service.as_ref().filter(|s| s.limit_said && s.restart == "no");
    let wanted =
        unit.loaded.assignments.iter().any(|a| a.section == "Install" && a.key.ends_with("By"));
    let pinned = graph.naming(at, DEPENDENCIES).any(|edge| edge.from != at);
    if service.is_some() && !wanted && !pinned && !unit.loaded.name.is_template() {
        let key = if unit.loaded.last("Unit", "StartLimitBurst").is_some() {
            "StartLimitBurst"
        } else {
            "StartLimitIntervalSec"
        };
        let message =
            format!("{} is unloaded when it exits, which resets its start count", graph.name(at));
        findings.report_at_key(&LIMIT_RESET_BY_UNLOAD, at, ("Unit", key), message);
    }
}

/// Returns how often `part` fits into `whole`.
fn times(whole: Duration, part: Duration) -> u64 {
    if whole == INFINITY {
        return u64::MAX;
    }
    u64::try_from(whole.as_micros() / part.as_micros().max(1)).unwrap_or(u64::MAX)
}

fn check_stop_when_unneeded(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    let loaded = &graph.units[at].loaded;
    let stops = loaded.last("Unit", "StopWhenUnneeded");
    // Other unit types may be pulled in by devices, suspend and similar events.
    let service = graph.units[at].service.is_some() && !loaded.name.is_template();
    if stops.and_then(|a| values::boolean(&a.value)) != Some(true) || !service {
        return;
    }
    if graph.naming(at, &["Wants", "Requires", "Requisite", "BindsTo", "Upholds"]).next().is_none()
    {
        let message = format!(
            "no known unit wants or requires {}, so it is stopped as soon as it starts",
            graph.name(at)
        );
        findings.report_at_key(&STOPS_UNNEEDED, at, ("Unit", "StopWhenUnneeded"), message);
    }
}
