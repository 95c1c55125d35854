//! The dependency graph of a set of units, including the ordering that systemd adds implicitly.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::Range;
use std::time::Duration;

use woodward_model::util::diagnostic::{Diagnostic, Severity};

use super::super::release::Release;
use super::exclusion::Exclusion;
use super::host::Host;
use super::load::{Loaded, SearchPath};
use super::text::Assignment;
use super::values::{self, INFINITY};

/// A set of units and the dependencies between them.
#[derive(Debug)]
pub struct UnitGraph {
    /// The systemd release that reads the units.
    pub release: Release,
    /// The requested units, in the order given, followed by all others.
    pub units: Vec<Unit>,
    /// The dependencies, sorted by the unit that declares them.
    pub edges: Vec<Edge>,
    /// The host and manager that load the units.
    pub host: Host,
    files: BTreeSet<String>,
    index_by_name: HashMap<String, usize>,
    /// For each unit, the indices of the edges that lead to it.
    incoming: Vec<Vec<usize>>,
    after: Vec<BTreeMap<usize, Option<usize>>>,
}

/// A unit in a graph.
#[derive(Debug)]
pub struct Unit {
    /// The unit's file and drop-ins, as loaded.
    pub loaded: Loaded,
    /// Whether the unit was requested. The others are loaded only to resolve references.
    pub asked: bool,
    /// The restart settings, if the unit is a service.
    pub service: Option<Service>,
}

/// A dependency of one unit on another.
#[derive(Clone, Debug)]
pub struct Edge {
    /// The index of the unit that declares the dependency.
    pub from: usize,
    /// The kind of dependency, such as `PartOf`.
    pub key: &'static str,
    /// The name of the other unit.
    pub name: String,
    /// The index of the other unit, if it is in the graph.
    pub to: Option<usize>,
    /// The assignment and byte range that declare the dependency, or `None` if it comes from a
    /// link or is implicit. A value of more than 1 KiB is reduced to that range.
    pub at: Option<(Assignment, Range<usize>)>,
}

/// An assignment and a byte range in its value, or `None` for a link.
type Mention = Option<(Assignment, Range<usize>)>;

/// Each name in a value gets a copy of the assignment, so whole copies of a long list would need
/// quadratic memory.
fn mention_of(assignment: &Assignment, range: Range<usize>) -> (Assignment, Range<usize>) {
    const MAX_COPIED: usize = 1 << 10;

    if assignment.value.len() <= MAX_COPIED {
        (assignment.clone(), range)
    } else {
        (assignment.part(range.clone()), 0..range.len())
    }
}

/// Returns whether a dependency has a specifier that does more than pass the instance on.
fn builds_a_name(mention: &Mention) -> bool {
    let word = mention.as_ref().and_then(|(assignment, range)| assignment.value.get(range.clone()));
    word.is_some_and(|word| {
        let passes_instance = word.split_once('@').and_then(|(prefix, rest)| {
            let kind = rest.strip_prefix("%i.")?;
            Some(!prefix.contains('%') && super::keys::is_kind(kind))
        });
        word.contains('%') && passes_instance != Some(true)
    })
}

/// The state of a unit in the depth-first search for ordering cycles.
#[derive(Clone, Copy, PartialEq)]
enum Visit {
    Unvisited,
    OnPath,
    Done,
}

/// The type and restart settings of a service.
#[derive(Clone, Debug, PartialEq)]
pub struct Service {
    /// The effective `Type=` in this release.
    pub kind: String,
    /// The effective `Restart=` in this release.
    pub restart: String,
    /// `RestartSec=`.
    pub delay: Duration,
    /// Whether `RestartMode=direct` is in effect, so that dependents are not affected by a
    /// restart.
    pub(crate) direct: bool,
    /// `RemainAfterExit=`.
    pub(crate) remains: bool,
    /// The start limit as burst and interval, or `None` if there is no limit.
    pub limit: Option<(u32, Duration)>,
    /// Whether the unit sets a start limit explicitly.
    pub(crate) limit_said: bool,
}

/// The `[Unit]` keys that name other units.
pub(crate) const DEPENDENCIES: &[&str] = &[
    "Wants",
    "Requires",
    "Requisite",
    "BindsTo",
    "PartOf",
    "Upholds",
    "Conflicts",
    "After",
    "Before",
    "OnFailure",
    "OnSuccess",
    "StopPropagatedFrom",
    "PropagatesStopTo",
    "PropagatesReloadTo",
    "ReloadPropagatedFrom",
    "JoinsNamespaceOf",
];

/// The values of `Type=`, each with the release that introduced it.
pub(crate) const TYPES: &[(&str, u32)] = &[
    ("simple", 0),
    ("exec", 240),
    ("forking", 0),
    ("oneshot", 0),
    ("dbus", 0),
    ("notify", 0),
    ("notify-reload", 253),
    ("idle", 0),
];

/// Values of `Restart=`.
pub(crate) const RESTARTS: &[&str] =
    &["no", "on-success", "on-failure", "on-abnormal", "on-watchdog", "on-abort", "always"];

impl UnitGraph {
    /// Builds the graph of the requested units, all other units on the search path, and every unit
    /// that they name.
    pub fn new(search_path: &SearchPath, asked: &[String], release: Release) -> UnitGraph {
        let mut graph = UnitGraph {
            release,
            units: Vec::new(),
            edges: Vec::new(),
            host: Host::default(),
            files: search_path.names().map(str::to_owned).collect(),
            index_by_name: HashMap::new(),
            incoming: Vec::new(),
            after: Vec::new(),
        };
        for name in asked {
            graph.add(search_path, name, true);
        }
        for name in search_path.names().filter(|name| !name.contains("@.")) {
            graph.add(search_path, name, false);
        }
        graph.add_named_units(search_path);
        graph.add_aliases();
        graph.edges = (0..graph.units.len()).flat_map(|at| graph.edges_of(at)).collect();
        graph.incoming = vec![Vec::new(); graph.units.len()];
        for (index, edge) in graph.edges.iter().enumerate() {
            if let Some(to) = edge.to {
                graph.incoming[to].push(index);
            }
        }
        graph.compute_order();
        graph
    }

    /// Returns the index of a unit, given its name or an alias.
    pub fn find(&self, name: &str) -> Option<usize> {
        self.index_by_name.get(name).copied()
    }

    /// Returns whether a unit file with this name exists, even if it is not in the graph, as is
    /// usual for templates.
    pub(crate) fn has_file(&self, name: &str) -> bool {
        self.files.contains(name)
    }

    /// Returns the name of a unit.
    pub fn name(&self, at: usize) -> &str {
        &self.units[at].loaded.name.full
    }

    /// Returns the dependencies that a unit declares with one of these keys.
    pub(crate) fn edges_from<'s>(
        &'s self,
        from: usize,
        keys: &'s [&str],
    ) -> impl Iterator<Item = &'s Edge> {
        let first = self.edges.partition_point(|edge| edge.from < from);
        let own = self.edges[first..].iter().take_while(move |edge| edge.from == from);
        own.filter(move |edge| keys.contains(&edge.key))
    }

    /// Returns the dependencies on this unit that are declared with one of these keys.
    pub(crate) fn naming<'s>(
        &'s self,
        to: usize,
        keys: &'s [&str],
    ) -> impl Iterator<Item = &'s Edge> {
        let all =
            self.incoming.get(to).into_iter().flatten().filter_map(|index| self.edges.get(*index));
        all.filter(move |edge| edge.to == Some(to) && keys.contains(&edge.key))
    }

    /// Returns whether `late` is ordered directly after `early`, explicitly or implicitly.
    pub(crate) fn is_after(&self, late: usize, early: usize) -> bool {
        self.after[late].contains_key(&early)
    }

    /// Returns the units that `late` is ordered after, each with its edge if the ordering is
    /// explicit.
    pub fn elders(&self, late: usize) -> impl Iterator<Item = (usize, Option<&Edge>)> {
        self.after[late].iter().map(|(early, edge)| (*early, edge.map(|edge| &self.edges[edge])))
    }

    /// Builds a warning located at an edge's declaration.
    pub fn at(&self, edge: &Edge, message: impl Into<String>) -> Diagnostic {
        match &edge.at {
            Some((assignment, range)) => {
                assignment.at_value(Severity::Warning, range.clone(), message)
            }
            None => self.about(edge.from, message),
        }
    }

    /// Builds a warning about a whole unit.
    pub fn about(&self, unit: usize, message: impl Into<String>) -> Diagnostic {
        let loaded = &self.units[unit].loaded;
        let first = loaded.assignments.first().map(|a| a.at_key(Severity::Warning, ""));
        let mut diagnostic = first.unwrap_or(Diagnostic::new(Severity::Warning, String::new()));
        diagnostic.message = message.into();
        diagnostic.excerpt = None;
        diagnostic
    }

    fn add(&mut self, search_path: &SearchPath, name: &str, asked: bool) {
        if self.index_by_name.contains_key(name) {
            return;
        }
        let Some(loaded) = search_path.load(name) else { return };
        if let Some(there) = self.index_by_name.get(&loaded.name.full) {
            let there = *there;
            self.index_by_name.insert(name.to_owned(), there);
            return;
        }
        let at = self.units.len();
        let names =
            [name.to_owned(), loaded.name.full.clone()].into_iter().chain(loaded.aliases.clone());
        for name in names {
            self.index_by_name.entry(name).or_insert(at);
        }
        let service = (loaded.name.kind == "service" && !loaded.masked)
            .then(|| Service::of(&loaded, self.release));
        self.units.push(Unit { loaded, asked, service });
    }

    /// Loads the units that the loaded ones name.
    ///
    /// A line such as `OnFailure=mail@%n.service` builds a new name, and may apply to the unit with
    /// that name too. That would never end, so a unit that was reached through such a line
    /// builds no further names.
    fn add_named_units(&mut self, search_path: &SearchPath) {
        let mut has_built_name = vec![false; self.units.len()];
        let mut next = 0;

        while next < self.units.len() {
            let is_built = has_built_name[next];
            for (_, name, mention) in self.dependencies_of(next) {
                let builds = builds_a_name(&mention);
                if !(is_built && builds) {
                    self.add(search_path, &name, false);
                    has_built_name.resize(self.units.len(), is_built || builds);
                }
            }
            next += 1;
        }
    }

    /// Registers the `Alias=` names of the requested units, unless another unit already has the
    /// name.
    fn add_aliases(&mut self) {
        for at in (0..self.units.len()).filter(|at| self.units[*at].asked) {
            let loaded = &self.units[at].loaded;
            let names = loaded.all("Install", "Alias").flat_map(|a| a.value.split_whitespace());
            let names: Vec<String> = names.map(|name| loaded.name.expand(name).0).collect();
            for name in names {
                self.index_by_name.entry(name).or_insert(at);
            }
        }
    }

    /// Returns the key, the unit name and the location of each of a unit's dependencies.
    fn dependencies_of(&self, at: usize) -> Vec<(&'static str, String, Mention)> {
        let loaded = &self.units[at].loaded;
        let written = DEPENDENCIES.iter().flat_map(|key| {
            let units = loaded.units(key).into_iter();
            units.map(|(name, assignment, word)| {
                (*key, name, Some(mention_of(assignment, word.range)))
            })
        });
        let links = loaded.links.iter().map(|(key, name)| (*key, name.clone(), None));
        written.chain(links).collect()
    }

    fn edges_of(&self, from: usize) -> Vec<Edge> {
        let named = self.dependencies_of(from).into_iter();
        named.map(|(key, name, at)| Edge { from, key, to: self.find(&name), name, at }).collect()
    }

    /// Computes the ordering from `After=`, `Before=` and systemd's implicit rules: a target starts
    /// after the units that it pulls in, and a service after its socket.
    fn compute_order(&mut self) {
        self.after = vec![BTreeMap::new(); self.units.len()];
        for (index, edge) in self.edges.iter().enumerate() {
            let Some(to) = edge.to else { continue };
            match edge.key {
                "After" => self.after[edge.from].insert(to, Some(index)),
                "Before" => self.after[to].insert(edge.from, Some(index)),
                _ => None,
            };
        }

        for edge in &self.edges {
            let Some(to) = edge.to else { continue };
            let has_defaults = |at: usize| {
                let text = self.units[at].loaded.text("Unit", "DefaultDependencies", "yes");
                values::boolean(&text) != Some(false)
            };
            let pulls =
                ["Wants", "Requires", "Requisite", "BindsTo", "Upholds"].contains(&edge.key);
            let is_target = self.units[edge.from].loaded.name.kind == "target";
            if pulls
                && is_target
                && has_defaults(edge.from)
                && has_defaults(to)
                && !self.after[to].contains_key(&edge.from)
            {
                self.after[edge.from].entry(to).or_insert(None);
            }
        }

        for at in 0..self.units.len() {
            let loaded = &self.units[at].loaded;
            if loaded.name.kind != "socket" {
                continue;
            }
            let stem = loaded.name.full.trim_end_matches("socket");
            let service = loaded.text("Socket", "Service", &format!("{stem}service"));
            if let Some(service) = self.find(&service) {
                self.after[service].entry(at).or_insert(None);
            }
        }
    }

    /// Returns the ordering cycles. Each is listed once, beginning with its smallest index.
    pub(crate) fn circles(&self) -> Vec<Vec<usize>> {
        let exclusion = Exclusion::new(self.units.len(), &self.edges);
        let mut found: BTreeSet<Vec<usize>> = BTreeSet::new();

        let mut state = vec![Visit::Unvisited; self.units.len()];
        for start in 0..self.units.len() {
            let mut path: Vec<(usize, Vec<usize>)> = Vec::new();
            // Of two mutually exclusive units, one is always being stopped, and stops run first.
            let elders = |at: usize| {
                let elders = self.after[at].keys().copied();
                elders.filter(|elder| !exclusion.are_exclusive(at, *elder)).collect::<Vec<_>>()
            };
            if state[start] == Visit::Unvisited {
                state[start] = Visit::OnPath;
                path.push((start, elders(start)));
            }

            while let Some((at, left)) = path.last_mut() {
                let at = *at;
                let Some(next) = left.pop() else {
                    state[at] = Visit::Done;
                    path.pop();
                    continue;
                };
                match state[next] {
                    Visit::Unvisited => {
                        state[next] = Visit::OnPath;
                        path.push((next, elders(next)));
                    }
                    Visit::OnPath => {
                        let from = path.iter().position(|(at, _)| *at == next).unwrap_or_default();
                        let mut cycle: Vec<usize> =
                            path[from..].iter().map(|(at, _)| *at).collect();
                        let least = cycle
                            .iter()
                            .enumerate()
                            .min_by_key(|(_, at)| **at)
                            .map_or(0, |(n, _)| n);
                        cycle.rotate_left(least);
                        let can_run_with_others = |at: &usize| {
                            !cycle.iter().any(|other| exclusion.are_exclusive(*at, *other))
                        };
                        if cycle.iter().all(can_run_with_others) {
                            found.insert(cycle);
                        }
                    }
                    Visit::Done => {}
                }
            }
        }

        found.into_iter().collect()
    }
}

impl Service {
    /// Reads a service's type and restart settings.
    pub fn of(loaded: &Loaded, release: Release) -> Service {
        let text = |key: &str, default: &str| loaded.text("Service", key, default);
        let known =
            |kind: &String| TYPES.iter().any(|(name, since)| name == kind && *since <= release.0);
        let declared = Some(text("Type", "")).filter(known);
        let kind = declared.unwrap_or_else(|| {
            let commands = loaded.commands("Service", "ExecStart");
            match (loaded.last("Service", "BusName"), commands.is_empty()) {
                (Some(_), _) => "dbus",
                (None, true) => "oneshot",
                (None, false) => "simple",
            }
            .to_owned()
        });

        let restart = text("Restart", "no");
        let span = |section, key| {
            loaded.last(section, key).and_then(|a| values::span(&loaded.name.expand(&a.value).0))
        };

        let last_of = |keys: &[&str]| {
            let is_effective = |a: &&Assignment| {
                keys.contains(&&*a.key)
                    && (a.section == "Unit"
                        || (a.section == "Service" && a.key != "StartLimitIntervalSec"))
            };
            loaded.assignments.iter().rfind(is_effective)
        };
        let interval = last_of(&["StartLimitIntervalSec", "StartLimitInterval"]);
        let burst = last_of(&["StartLimitBurst"]);
        let seconds =
            interval.and_then(|a| values::span(&a.value)).unwrap_or(Duration::from_secs(10));
        let starts = burst.and_then(|a| a.value.parse().ok()).unwrap_or(5);
        // The admission command of a generated unit keeps resetting the count.
        let is_reset = loaded.last("X-Woodward", "Path").is_some();

        Service {
            kind,
            restart: if RESTARTS.contains(&&*restart) { restart } else { "no".to_owned() },
            delay: span("Service", "RestartSec").unwrap_or(Duration::from_millis(100)),
            direct: release.0 >= 254 && text("RestartMode", "normal") != "normal",
            remains: values::boolean(&text("RemainAfterExit", "no")) == Some(true),
            limit: (starts > 0 && !seconds.is_zero() && !is_reset).then_some((starts, seconds)),
            limit_said: interval.is_some() || burst.is_some(),
        }
    }

    /// Returns whether systemd restarts the service after a crash.
    pub fn restarts(&self) -> bool {
        !matches!(&*self.restart, "no" | "on-success") && self.delay != INFINITY
    }

    /// Returns whether a crash loop is fast enough to reach the start limit.
    pub(crate) fn limit_is_reached(&self) -> bool {
        let fast = |(starts, interval): (u32, Duration)| {
            interval == INFINITY || self.delay.saturating_mul(starts) < interval
        };
        self.limit.is_some_and(fast)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::read::Entry;

    #[test]
    fn a_failure_handler_for_all_services_gets_no_handler_of_its_own() {
        let mut search_path = SearchPath::default();
        let directory = search_path.directory("/etc/systemd/system");
        for (name, text) in [
            ("a.service", "[Service]\nExecStart=/bin/true\n"),
            ("mail@.service", "[Unit]\nWants=log@%i.service\n"),
            ("log@.service", "[Service]\nExecStart=/bin/true\n"),
            ("service.d/all.conf", "[Unit]\nOnFailure=mail@%N.service\n"),
        ] {
            search_path.put(directory, name, Entry::Text(text.as_bytes().into()));
        }

        let graph = UnitGraph::new(&search_path, &["a.service".to_owned()], Release(252));

        let names: Vec<&str> = (0..graph.units.len()).map(|at| graph.name(at)).collect();
        assert_eq!(names, ["a.service", "mail@a.service", "log@a.service"]);
    }

    #[test]
    fn the_edges_of_a_long_list_keep_their_positions_without_copies_of_the_list() {
        let text =
            format!("[Unit]\nWants={}  b.service c.service\n", "b.service \\\n".repeat(2000));
        let mut search_path = SearchPath::default();
        let directory = search_path.directory("/etc/systemd/system");
        search_path.put(directory, "a.target", Entry::Text(text.as_bytes().into()));

        let graph = UnitGraph::new(&search_path, &["a.target".to_owned()], Release(252));

        let last = graph.edges.last().unwrap();
        let place = graph.at(last, "").place.unwrap();
        assert_eq!((graph.edges.len(), place.line, place.column), (2002, 2002, 13));
        assert_eq!(last.at.as_ref().unwrap().0.value, "c.service");
    }
}
