//! Converts units to a tree: commands, environment, service types, users, limits, readiness,
//! stopping, hooks, sockets and resources. It also reports the strategy that the units implement,
//! and every line that has no tree key ([`ledger`]).
//!
//! Units that woodward generated are converted back to their original tree ([`generated`]). Other
//! units become workers of one root with `order = "dependencies"`. Those that restart one another
//! ([`group`]) get a supervisor with the matching strategy. [`activation`] decides which of them
//! start, and how often.

mod accepted;
mod activation;
mod command;
pub(in crate::units) mod environment_file;
#[cfg(any(test, feature = "testing"))]
pub mod fuzz;
mod generated;
pub mod group;
mod ledger;
mod manager;
mod relations;
mod socket;
#[cfg(test)]
mod tests;
mod timer;
mod worker;

use std::collections::{BTreeMap, BTreeSet};

use woodward_model::tree::syntax::write::{self, Node, string};
use woodward_model::util::diagnostic::Place;
use woodward_model::util::sort::CollectMap;

use super::graph::UnitGraph;
use super::lint::{self, Finding};
use super::text::Assignment;

use activation::Activation;
use group::{Group, Strategy};
use ledger::KeyLedger;
pub use manager::Manager;
use worker::ServiceImporter;

/// The placeholder for a command that cannot be imported. The tree is rejected until the operator
/// replaces it.
pub const UNWRITTEN: &str = "[]";

/// The result of an import.
#[derive(Clone, Debug, Default)]
pub struct Imported {
    /// The text of the tree file.
    pub text: String,
    /// The lines that were not carried over.
    pub left: Vec<Left>,
    /// Small differences in behaviour, as pairs of unit name and description.
    pub remarks: Vec<(String, String)>,
    /// The restart strategies that the units implement.
    pub found: Vec<Found>,
    /// The lint findings for the units.
    pub pitfalls: Vec<Finding>,
    /// Whether the text has values from environment files, which may be secret.
    pub has_copied_values: bool,
}

/// A restart strategy that a set of units implements.
#[derive(Clone, Debug, PartialEq)]
pub struct Found {
    /// The names of the units, in start order.
    pub units: Vec<String>,
    /// The OTP name of the strategy.
    pub strategy: String,
    /// Whether every crash has exactly the effect that the strategy prescribes.
    pub exact: bool,
    /// A description for the report.
    pub text: String,
}

/// A line of a unit that was not carried over to the tree.
#[derive(Clone, Debug, PartialEq)]
pub struct Left {
    /// The name of the unit.
    pub unit: String,
    /// The line's key.
    pub key: String,
    /// The line's value, as written.
    pub value: String,
    /// The line's location.
    pub place: Option<Place>,
    /// The reason, as a short clause.
    pub why: String,
}

impl Imported {
    /// Adds what is reported about a unit.
    fn add(&mut self, unit: &str, ledger: KeyLedger<'_>) {
        self.left.extend(ledger.left);
        self.remarks.extend(ledger.notes.into_iter().map(|text| (unit.to_owned(), text)));
    }
}

impl Left {
    /// Reports something about a unit that is not written in one of its lines.
    fn of_unit(unit: &str, key: &str, why: &str) -> Left {
        Left {
            unit: unit.to_owned(),
            key: key.to_owned(),
            value: String::new(),
            place: None,
            why: why.to_owned(),
        }
    }

    fn new(unit: &str, assignment: &Assignment, why: impl Into<String>) -> Left {
        Left {
            unit: unit.to_owned(),
            key: assignment.key.clone(),
            value: assignment.value.clone(),
            place: Some(assignment.place(0)),
            why: why.into(),
        }
    }

    fn comment(&self) -> String {
        let (line, file) = match &self.place {
            Some(place) => {
                (format!(":{}", place.line), place.file.rsplit('/').next().unwrap_or_default())
            }
            None => (String::new(), &*self.unit),
        };
        format!("left: {}={} ({file}{line}): {}", self.key, abbreviate(&self.value), self.why)
    }
}

fn abbreviate(text: &str) -> String {
    let clean: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    if clean.chars().count() <= 60 {
        return clean;
    }
    format!("{}...", clean.chars().take(57).collect::<String>())
}

/// Converts the requested units, and everything that requested targets want, to a tree. Returns
/// `None` if they include no service.
pub fn import(graph: &UnitGraph, id: Option<&str>) -> Option<Imported> {
    let imported = import_from(graph, &Manager::default(), id)?;
    Some(Imported { pitfalls: lint::lint(graph), ..imported })
}

/// Like [`import`], but with the settings and files of a particular manager, and without lint
/// findings.
pub fn import_from(graph: &UnitGraph, manager: &Manager, id: Option<&str>) -> Option<Imported> {
    let (templates, members): (Vec<usize>, Vec<usize>) = services_to_import(graph)
        .into_iter()
        .partition(|at| graph.units[*at].loaded.name.is_template());
    if members.is_empty() {
        return None;
    }
    let left = templates.iter().map(|at| without_instance(graph, *at)).collect();
    let mut imported = Imported { left, ..Imported::default() };
    imported.left.extend(timer::without_service(graph, &members));
    let mut comments: Vec<String> = imported.left.iter().map(Left::comment).collect();
    let are_generated = members.iter().all(|at| generated::path(graph, *at).is_some());
    let (mut root, converted) = if are_generated
        && let Some(tree) = generated::import(graph, manager, &members, &mut imported)
    {
        tree
    } else {
        (import_foreign_units(graph, manager, &members, &mut imported), members.clone())
    };
    let of_services = imported.left.len();
    comments.extend(relations::account_for_other_units(graph, &members, &converted, &mut imported));
    comments.extend(imported.left[of_services..].iter().map(Left::comment));
    if let Some(id) = id {
        root.id = write::id(id);
    }
    root.comments.extend(comments);
    imported.text = root.to_toml();
    Some(imported)
}

/// Reports a template without a known instance, which cannot be imported.
fn without_instance(graph: &UnitGraph, at: usize) -> Left {
    let unit = graph.name(at);
    let why =
        format!("this is a template; name an instance, such as {}", unit.replacen('@', "@NAME", 1));
    Left::of_unit(unit, "DefaultInstance", &why)
}

/// Returns the requested templates that have no known instance.
pub fn templates(graph: &UnitGraph) -> Vec<&str> {
    let members = services_to_import(graph).into_iter();
    members.map(|at| graph.name(at)).filter(|name| name.contains("@.")).collect()
}

/// Returns the services to import: those requested, and those that requested targets and anchors
/// pull in. A template is replaced by its instances, if it has any.
fn services_to_import(graph: &UnitGraph) -> Vec<usize> {
    let mut found: Vec<usize> = Vec::new();
    let mut seen: BTreeSet<usize> = BTreeSet::new();
    let mut left: Vec<usize> =
        (0..graph.units.len()).rev().filter(|at| graph.units[*at].asked).collect();
    let leads = |at: usize| match &*graph.units[at].loaded.name.kind {
        "target" => graph.units[at].asked,
        _ => generated::is_anchor(graph, at),
    };

    while let Some(at) = left.pop() {
        let unit = &graph.units[at];
        let is_auxiliary = unit.loaded.last("X-Woodward", "Role").is_some();
        if !seen.insert(at) || unit.loaded.masked || is_auxiliary {
            continue;
        }
        left.extend(timer::started_by(graph, at));

        // A template that has instances is not imported itself.
        let is_instance = |other: &usize| {
            graph.units[*other].loaded.name.template().as_deref() == Some(&*unit.loaded.name.full)
        };
        let mut instances = (0..graph.units.len()).filter(is_instance).peekable();
        if unit.service.is_some() && unit.loaded.name.is_template() && instances.peek().is_some() {
            left.extend(instances);
        } else if unit.service.is_some() {
            found.push(at);
        }

        if leads(at) && !unit.loaded.name.is_template() {
            let pulled =
                graph.edges_from(at, &["Wants", "Requires", "Requisite", "BindsTo", "Upholds"]);
            let mut pulled: Vec<usize> = pulled.filter_map(|edge| edge.to).collect();
            let names_this_unit = |a: &Assignment| {
                a.section == "Install"
                    && a.value.split_whitespace().any(|word| word == graph.name(at))
            };
            for (other, unit) in graph.units.iter().enumerate() {
                if unit.asked && unit.loaded.assignments.iter().any(names_this_unit) {
                    pulled.push(other);
                }
            }
            pulled.reverse();
            left.extend(pulled);
        }
    }
    found
}

/// Returns the services whose start has no timeout.
fn untimed(services: &BTreeMap<usize, ServiceImporter<'_>>, root: &Node) -> BTreeSet<usize> {
    let is_infinite = |lines: &[(String, String)], key: &str| {
        let (_, value) = lines.iter().find(|(other, _)| other == key)?;
        Some(*value == string("infinity"))
    };
    let by_default = is_infinite(&root.lines, "defaults.ready.within") == Some(true);

    let mut found = BTreeSet::new();
    for (at, service) in services {
        if is_infinite(&service.lines, "ready.within").unwrap_or(by_default) {
            found.insert(*at);
        }
    }
    found
}

/// Imports units that woodward did not generate: one root ordered by dependencies, with a
/// supervisor for each restart group.
fn import_foreign_units(
    graph: &UnitGraph,
    manager: &Manager,
    members: &[usize],
    imported: &mut Imported,
) -> Node {
    let activation = Activation::new(graph, members);
    let mut after = group::after(graph, members);
    activation.drop_idle_waits(&mut after);
    let groups = group::groups(graph, members);
    let names: BTreeMap<usize, String> =
        members.iter().map(|at| (*at, stem(graph, *at))).collect_map();

    let mut root = Node { id: root_id(graph, members), ..Node::default() };
    root.comments = vec![
        "Converted from systemd units by `woodward units import`. Lines that begin with \"left:\" were not carried over.".into(),
    ];
    root.set("order", "\"dependencies\"");
    let notes = manager.set_defaults(graph, &mut root);
    imported.remarks.extend(notes.into_iter().map(|text| ("systemd".to_owned(), text)));

    report_ungrouped(graph, &groups, imported);

    // Units outside a group depend on the group's supervisor instead of its members.
    let outside = ids_below_root(&names, &groups);

    let follows: BTreeSet<usize> = members
        .iter()
        .flat_map(|at| {
            group::crash(graph, *at).restarted.into_iter().filter(move |other| other != at)
        })
        .collect();
    let convert = |at: &usize| {
        (*at, ServiceImporter::new(graph, manager, *at, members, false, follows.contains(at)))
    };
    let mut services: BTreeMap<usize, ServiceImporter<'_>> =
        members.iter().map(convert).collect_map();
    let hooks = activation.convert_steps(&mut services, &after, &groups);
    let binding = activation.binding_waits(&after, &groups, &untimed(&services, &root), &hooks);
    activation.apply(&mut services, &binding, &groups, &hooks);
    if services.values().any(|service| service.ignores_sigpipe) {
        let text = "systemd ignores SIGPIPE, and a tree does not; if a program dies when its peer disconnects, \
                    put `env --ignore-signal=PIPE` before its command";
        root.comments.push(format!("note: {text}"));
        imported.remarks.push(("systemd".to_owned(), text.to_owned()));
    }

    for group in &groups {
        let mut node = |at: usize, imported: &mut Imported| {
            let Some(reader) = services.remove(&at) else { return Node::default() };
            let mut node = Node { id: names[&at].clone(), lines: reader.lines, ..Node::default() };
            node.comments = vec![graph.name(at).to_owned()];
            node.comments.extend(reader.ledger.left.iter().map(Left::comment));
            let notes = reader.ledger.notes.iter().chain(&reader.ledger.comments);
            node.comments.extend(notes.map(|text| format!("note: {text}")));
            imported.has_copied_values |= reader.has_copied_values;
            imported.add(graph.name(at), reader.ledger);
            node
        };
        let foreign = |waits: &BTreeMap<usize, BTreeSet<usize>>| -> BTreeSet<String> {
            let elders = group.members.iter().flat_map(|at| &waits[at]);
            let elders = elders.filter(|e| !group.members.contains(e) && !hooks.contains(*e));
            elders.map(|e| outside[e].clone()).collect()
        };
        let needed = foreign(&binding);
        let optional = &foreign(&after) - &needed;

        if let [at] = group.members[..] {
            let mut child = node(at, imported);
            child.after = needed.into_iter().collect();
            child.optional_after = optional.into_iter().collect();
            if hooks.contains(&at) {
                root.comments.push(child.comments.join("\n"));
            } else {
                root.children.push(child);
            }
            continue;
        }

        let mut child = Node { id: outside[&group.members[0]].clone(), ..Node::default() };
        child.comments = vec![describe_group(graph, group, imported)];
        child.set("strategy", string(group.strategy.name()));
        child.set("order", "\"dependencies\"");
        child.after = needed.into_iter().collect();
        child.optional_after = optional.into_iter().collect();

        for at in &group.members {
            let mut below = node(*at, imported);
            below.after = after[at]
                .iter()
                .filter(|e| group.members.contains(e))
                .map(|e| names[e].clone())
                .collect();
            child.children.push(below);
        }
        root.children.push(child);
    }

    drop_waits_for_jobs(&mut root, imported);
    break_cycles(&mut root, imported);
    root
}

/// Reports the services whose crash restarts no other service.
fn report_ungrouped(graph: &UnitGraph, groups: &[Group], imported: &mut Imported) {
    let alone: Vec<String> = groups
        .iter()
        .filter(|g| g.members.len() == 1)
        .map(|g| graph.name(g.members[0]).to_owned())
        .collect();
    if !alone.is_empty() {
        let text = "a crash of one service restarts no other service".to_owned();
        imported.found.push(Found {
            units: alone,
            strategy: "one_for_one".to_owned(),
            exact: true,
            text,
        });
    }
}

/// Maps each service to the child of the root that contains it: its group's supervisor, or the
/// service itself.
fn ids_below_root(names: &BTreeMap<usize, String>, groups: &[Group]) -> BTreeMap<usize, String> {
    let mut outside = names.clone();
    let mut used: BTreeSet<String> = names.values().cloned().collect();
    for group in groups.iter().filter(|group| group.members.len() > 1) {
        let mut name = format!("{}-group", names[&group.members[0]]);
        while !used.insert(name.clone()) {
            name.push('_');
        }
        for at in &group.members {
            outside.insert(*at, name.clone());
        }
    }
    outside
}

/// Describes how a group restarts, and also adds the description to the report.
fn describe_group(graph: &UnitGraph, group: &Group, imported: &mut Imported) -> String {
    let name = |at: &usize| graph.name(*at).to_owned();
    let after = group::after(graph, &group.members);

    let mut crashes = Vec::new();
    for at in &group.members {
        let effects = group::crash(graph, *at);
        let here = |set: &BTreeSet<usize>| {
            let names: Vec<String> =
                group.members.iter().filter(|m| set.contains(m)).map(name).collect();
            names.join(", ")
        };

        let wanted = group::dragged(group.strategy, *at, &group.members, &after);
        let agrees = effects.restarted == wanted && effects.lost.is_empty();
        if effects.restarted.contains(at) && !agrees {
            let lost = if effects.lost.is_empty() {
                String::new()
            } else {
                format!(", permanently stops {}", here(&effects.lost))
            };
            crashes.push(format!(
                "under systemd a crash of {} restarts {}{lost}; in the tree it restarts {}",
                name(at),
                here(&effects.restarted),
                here(&wanted)
            ));
        }
    }

    let strategy = group.strategy.name();
    let text = if group.exact {
        format!("under systemd, these units restart as with {strategy}")
    } else {
        let what = if group.strategy == Strategy::OneForOne {
            "matches no OTP strategy"
        } else {
            "matches no OTP strategy exactly"
        };
        format!(
            "the way systemd restarts these units {what}; {strategy} is the closest\n{}",
            crashes.join("\n")
        )
    };

    let found = Found {
        units: group.members.iter().map(name).collect(),
        strategy: strategy.to_owned(),
        exact: group.exact,
        text: text.clone(),
    };
    imported.found.push(found);
    text
}

/// Drops the `after` entries that name a scheduled job, at and below a supervisor.
fn drop_waits_for_jobs(supervisor: &mut Node, imported: &mut Imported) {
    let is_job = |child: &&Node| child.lines.iter().any(|(key, _)| key == "schedule");
    let jobs: BTreeSet<String> =
        supervisor.children.iter().filter(is_job).map(|job| job.id.clone()).collect();
    for child in &mut supervisor.children {
        let dropped = child.after.extract_if(.., |id| jobs.contains(id)).collect();
        report_dropped_waits(child, dropped, "a service cannot wait for a scheduled job", imported);
        drop_waits_for_jobs(child, imported);
    }
}

/// Drops waits to break cycles between groups, which can arise even if their members have none.
fn break_cycles(root: &mut Node, imported: &mut Imported) {
    let mut started: BTreeSet<String> = BTreeSet::new();
    loop {
        // A child that waits for nothing is next, or else one that loses only `optional_after`.
        let waits = |ids: &[String]| ids.iter().any(|id| !started.contains(id));
        let unstarted = root.children.iter_mut().filter(|child| !started.contains(&child.id));
        let next =
            unstarted.min_by_key(|child| (waits(&child.after), waits(&child.optional_after)));
        let Some(child) = next else { return };

        let mut dropped: Vec<String> =
            child.after.extract_if(.., |id| !started.contains(id)).collect();
        dropped.extend(child.optional_after.extract_if(.., |id| !started.contains(id)));
        let why = "this ordering would make two groups of services wait for each other";
        report_dropped_waits(child, dropped, why, imported);
        started.insert(child.id.clone());
    }
}

/// Reports the `after` entries that a child has lost, in its comments and in the summary.
fn report_dropped_waits(
    child: &mut Node,
    dropped: Vec<String>,
    why: &str,
    imported: &mut Imported,
) {
    for id in dropped {
        child.comments.push(format!("left: after {id}: {why}"));
        imported.left.push(Left {
            unit: child.id.clone(),
            key: "After".into(),
            value: id,
            place: None,
            why: why.to_owned(),
        });
    }
}

fn stem(graph: &UnitGraph, at: usize) -> String {
    let name = graph.name(at);
    write::id(name.strip_suffix(".service").unwrap_or(name))
}

/// Returns the id for the root: the requested target's name, the common prefix of the unit names,
/// or a name made from the first unit.
fn root_id(graph: &UnitGraph, members: &[usize]) -> String {
    let target = graph.units.iter().find(|unit| unit.asked && unit.loaded.name.kind == "target");
    if let Some(target) = target {
        return write::id(target.loaded.name.full.trim_end_matches(".target"));
    }
    let names: Vec<String> = members.iter().map(|at| stem(graph, *at)).collect();
    let Some(first) = names.first() else { return "units".to_owned() };
    let common = first.char_indices().map(|(at, c)| &first[..at + c.len_utf8()]);
    let common = common
        .take_while(|start| names.iter().all(|name| name.starts_with(start)))
        .last()
        .unwrap_or_default();
    let common = common.trim_end_matches(|c: char| !c.is_ascii_alphanumeric());
    if !common.is_empty() && names.len() > 1 {
        return common.to_owned();
    }

    // The id names the history, so it must differ between imports. A bare name would clash with the
    // unit.
    let asked =
        members.iter().zip(&names).filter(|(at, _)| graph.units[**at].asked).map(|(_, name)| name);
    format!("{}-units", asked.min().unwrap_or(first))
}
