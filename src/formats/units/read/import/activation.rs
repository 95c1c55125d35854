//! Works out which services systemd starts, and how often, and adapts the tree to it.
//!
//! A tree starts every child once, and `after` waits until a sibling is ready. systemd differs in
//! three ways:
//!
//! * It starts only the units that are enabled, triggered or pulled in by another unit.
//! * A failed unit holds back only the units that require it. `Wants=` and `After=` wait for the
//!   attempt.
//! * Each activation of a unit starts all inactive units that it pulls in, so a one-shot can run
//!   many times.
//!
//! A difference that the tree cannot express is reported.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};

use woodward_model::tree::syntax::write::list;
use woodward_model::util::sort::CollectMap;

use super::super::graph::UnitGraph;
use super::group::{Group, in_order};
use super::worker::ServiceImporter;
use super::{Left, socket, timer};

type Units = BTreeSet<usize>;
type Relation = BTreeMap<usize, Units>;

/// The `[Install]` keys that make another unit start this one.
const INSTALL_KEYS: &[&str] = &["WantedBy", "RequiredBy", "UpheldBy"];

/// The tree keys that do not affect how a hook of the service runs. Only the first part of a key is
/// listed.
const NOT_FOR_HOOKS: &[&str] = &[
    "description",
    "kind",
    "command",
    "restart",
    "backoff",
    "limit",
    "schedule",
    "success_exit_status",
    "health",
    "reload",
];

/// Runs its arguments and logs a failure instead of passing it on.
const IGNORE_FAILURE: &str =
    "\"$@\" || echo \"$0 failed with status $?; no service requires it\" >&2";

/// How systemd activates the services of one import.
pub(crate) struct Activation<'g> {
    graph: &'g UnitGraph,
    members: &'g [usize],
    /// For each unit, the units that its start also starts.
    pulls: Relation,
    /// For each unit, the units whose failure prevents its start.
    needs: Relation,
    /// The services that become scheduled jobs.
    jobs: Units,
    /// The units that start at boot.
    at_boot: Units,
    /// The units that start at boot or through a trigger, except for the `untriggered` ones.
    started: Units,
    /// The services that only a trigger starts, and whose triggers a tree cannot express.
    untriggered: Units,
}

/// Returns the units that a relation leads to from `from`, in one or more steps.
fn reachable(relation: &Relation, from: impl IntoIterator<Item = usize>) -> Units {
    let mut found = Units::new();
    let mut left = Vec::from_iter(from);
    while let Some(next) = left.pop() {
        for &to in relation.get(&next).into_iter().flatten() {
            if found.insert(to) {
                left.push(to);
            }
        }
    }
    found
}

fn is_related(relation: &Relation, from: usize, to: usize) -> bool {
    relation.get(&from).is_some_and(|units| units.contains(&to))
}

fn reversed(relation: &Relation) -> Relation {
    let mut reverse = Relation::new();
    for (&from, units) in relation {
        for &to in units {
            reverse.entry(to).or_default().insert(from);
        }
    }
    reverse
}

impl<'g> Activation<'g> {
    pub fn new(graph: &'g UnitGraph, members: &'g [usize]) -> Activation<'g> {
        let mut pulls = Relation::new();
        let mut needs = Relation::new();
        let mut roots = Units::new();

        let trigger_of = |at: usize| match &*graph.units[at].loaded.name.kind {
            "socket" => socket::service_of(graph, at),
            _ => timer::started_by(graph, at),
        };
        let triggers: BTreeMap<usize, usize> = (0..graph.units.len())
            .filter_map(|at| {
                Some((at, trigger_of(at).filter(|service| members.contains(service))?))
            })
            .collect_map();
        let is_target = |at: usize| graph.units[at].loaded.name.kind == "target";
        let is_own = |at: usize| {
            members.contains(&at)
                || triggers.contains_key(&at)
                || is_target(at) && graph.units[at].asked
        };

        for (at, unit) in graph.units.iter().enumerate() {
            let written =
                graph.edges_from(at, &["Wants", "Requires", "BindsTo", "Upholds", "Requisite"]);
            let mut edges: Vec<_> =
                written.filter_map(|edge| Some((Some(at), edge.key, edge.to?))).collect();
            if is_own(at) {
                for key in INSTALL_KEYS {
                    let names = unit
                        .loaded
                        .many("Install", key)
                        .into_iter()
                        .flat_map(|a| a.value.split_whitespace());
                    edges.extend(
                        names.map(|name| (graph.find(&unit.loaded.name.expand(name).0), *key, at)),
                    );
                }
            }

            for (from, key, to) in edges {
                // A unit outside the import is assumed to start at boot.
                let Some(from) = from.filter(|from| is_own(*from)) else {
                    if is_own(to) && key != "Requisite" {
                        roots.insert(to);
                    }
                    continue;
                };
                if key != "Requisite" {
                    pulls.entry(from).or_default().insert(to);
                }
                if !matches!(key, "Wants" | "WantedBy" | "Upholds" | "UpheldBy")
                    && graph.is_after(from, to)
                {
                    needs.entry(from).or_default().insert(to);
                }
            }
        }

        let pulled: Units = pulls.values().flatten().copied().collect();
        roots.extend(
            (0..graph.units.len())
                .filter(|at| is_target(*at) && is_own(*at) && !pulled.contains(at)),
        );
        if roots.is_empty() {
            // Nothing is enabled, so the import stands for `systemctl start` with the outermost
            // units.
            let triggered: Units = triggers.values().copied().collect();
            let inner = reachable(&pulls, triggered.iter().copied());
            roots.extend(
                members.iter().filter(|at| !triggered.contains(*at) && !inner.contains(*at)),
            );
            roots.extend(triggers.keys());
        }

        let at_boot = &reachable(&pulls, roots.iter().copied()) | &roots;
        let mut starts = pulls.clone();
        for (trigger, service) in &triggers {
            starts.entry(*trigger).or_default().insert(*service);
        }
        let started = &reachable(&starts, roots.iter().copied()) | &roots;
        let jobs = members.iter().copied().filter(|at| timer::is_job(graph, *at)).collect();

        let mut untriggered: Units = triggers
            .values()
            .copied()
            .filter(|at| timer::has_only_lost_triggers(graph, *at))
            .collect();
        let wanted = &reachable(&pulls, &started - &untriggered) | &at_boot;
        untriggered.retain(|at| !wanted.contains(at));
        let started = &started - &untriggered;
        Activation { graph, members, pulls, needs, jobs, at_boot, started, untriggered }
    }

    /// Removes the ordering after services that nothing starts. systemd ignores it, but a tree
    /// would wait forever.
    pub fn drop_idle_waits(&self, after: &mut Relation) {
        for (late, elders) in after.iter_mut() {
            let is_needed = self.needs_of(*late);
            elders.retain(|early| self.started.contains(early) || is_needed(early));
        }
    }

    /// Returns a test for the units that `late` needs, directly or not. It follows the indirect
    /// needs only on demand, because in a chain each unit has as many as there are units.
    fn needs_of(&self, late: usize) -> impl Fn(&usize) -> bool {
        let all = LazyCell::new(move || reachable(&self.needs, [late]));
        move |early| is_related(&self.needs, late, *early) || all.contains(early)
    }

    /// Returns the waits that become `after`. The rest of the order becomes `optional_after`.
    ///
    /// Besides the requirements, that is the order within a group, on which its strategy relies,
    /// and the order after a one-shot or a service in `untimed`, which has no start timeout.
    /// `optional_after` would wait only a minute for these, also through another service.
    pub fn binding_waits(
        &self,
        after: &Relation,
        groups: &[Group],
        untimed: &Units,
        hooks: &Units,
    ) -> Relation {
        // A hook counts toward the start timeout of its service.
        let can_be_slow =
            |at: &usize| !hooks.contains(at) && (self.is_oneshot(*at) || untimed.contains(at));

        let mut binding = after.clone();
        for group in groups {
            for late in &group.members {
                let is_needed = self.needs_of(*late);
                binding.entry(*late).or_default().retain(|early| {
                    is_needed(early)
                        || can_be_slow(early)
                        || self.jobs.contains(early)
                        || group.members.contains(early)
                });
            }
        }

        // A job does not run when the tree starts, so it passes no wait on.
        let mut order = after.clone();
        order.retain(|at, _| !self.jobs.contains(at));
        let slow: Units = (&self.started - &self.jobs).into_iter().filter(can_be_slow).collect();

        // An indirect wait stays indirect. With the slow unit in its own `after`, a service could
        // not restart while that unit is stopped or has failed.
        let after_slow = reachable(&reversed(&order), slow.iter().copied());
        for late in in_order(self.members, after) {
            if order.get(&late).is_none_or(|elders| elders.is_disjoint(&after_slow)) {
                continue;
            }
            let unawaited = &slow - &reachable(&binding, [late]);
            for &between in order.get(&late).into_iter().flatten() {
                if !reachable(&order, [between]).is_disjoint(&unawaited) {
                    binding.entry(late).or_default().insert(between);
                }
            }
        }
        binding
    }

    /// Adapts the converted services and reports the remaining differences.
    pub fn apply(
        &self,
        services: &mut BTreeMap<usize, ServiceImporter<'_>>,
        binding: &Relation,
        groups: &[Group],
        hooks: &Units,
    ) {
        let mut waits = waits_in_tree(binding, groups);
        for elders in waits.values_mut() {
            elders.retain(|early| !hooks.contains(early) && !self.jobs.contains(early));
        }
        let optional = self.tolerate_failures(services, &waits);

        let repeating: Units = services
            .iter()
            .filter(|(at, service)| self.started.contains(*at) && self.repeats(service))
            .map(|(at, _)| *at)
            .collect();
        let pulled_by = reversed(&self.pulls);

        // Only these services can wait for a unit that they do not need.
        let has_extra_wait =
            |late: &usize| waits[late].iter().any(|early| !is_related(&self.needs, *late, *early));
        let direct: Units = waits.keys().copied().filter(has_extra_wait).collect();
        let with_extra_waits = &reachable(&reversed(&waits), direct.iter().copied()) | &direct;

        for (at, service) in services.iter_mut().filter(|(at, _)| !hooks.contains(*at)) {
            if self.started.contains(at) {
                let mut starters = Units::new();
                // A service that restarts by itself needs no other unit to start it again.
                if self.is_step(*at) || !self.repeats(service) {
                    starters = &reachable(&pulled_by, [*at]) & &repeating;
                    starters.remove(at);
                }
                self.report_activations(service, &starters);
                if with_extra_waits.contains(at) {
                    self.report_waits(service, &(&reachable(&waits, [*at]) - &optional));
                }
            } else if !has_key(service, "autostart") {
                service.lines.push(("autostart".to_owned(), "false".to_owned()));
                let text = if self.untriggered.contains(at) {
                    timer::STARTS_MANUALLY
                } else {
                    "no unit starts this service, so it has `autostart = false`; `woodward start` starts \
                            it, but not the services that it wants or requires"
                };
                service.ledger.notes.push(text.to_owned());
            }
        }
    }

    /// Returns whether systemd can activate the service more than once without an operator.
    fn repeats(&self, service: &ServiceImporter<'_>) -> bool {
        self.jobs.contains(&service.at)
            || !service.lines.iter().any(|(k, v)| k == "restart" && v == "\"temporary\"")
    }

    fn is_oneshot(&self, at: usize) -> bool {
        self.graph.units[at].service.as_ref().is_some_and(|service| service.kind == "oneshot")
    }

    /// Returns whether the service is a one-shot that is inactive again after each run.
    fn is_step(&self, at: usize) -> bool {
        self.is_oneshot(at)
            && self.graph.units[at].service.as_ref().is_some_and(|service| !service.remains)
    }

    /// Returns whether the service is a one-shot whose result depends only on its command.
    fn is_plain_oneshot(&self, service: &ServiceImporter<'_>) -> bool {
        let others = [
            "before_start",
            "after_ready",
            "runtime_max",
            "autostart",
            "listen",
            "success_exit_status",
        ];
        self.is_oneshot(service.at)
            && !self.untriggered.contains(&service.at)
            && !self.repeats(service)
            && !service.command.is_empty()
            && !others.iter().any(|key| has_key(service, key))
    }

    fn names(&self, units: impl IntoIterator<Item = usize>) -> String {
        units.into_iter().map(|at| self.graph.name(at)).collect::<Vec<_>>().join(", ")
    }

    /// Turns each one-shot that only prepares one repeating service into a `before_start` hook of
    /// that service. A hook has the user, environment and limits of its service, so these must
    /// be equal. Returns these one-shots.
    pub fn convert_steps(
        &self,
        services: &mut BTreeMap<usize, ServiceImporter<'_>>,
        after: &Relation,
        groups: &[Group],
    ) -> Units {
        let mut hooks = Units::new();
        for step in self.members.iter().copied().filter(|at| self.is_step(*at)) {
            let naming = |relation: &Relation| -> Vec<usize> {
                relation
                    .iter()
                    .filter(|(_, to)| to.contains(&step))
                    .map(|(from, _)| *from)
                    .collect()
            };
            let [user] = naming(&self.pulls)[..] else { continue };
            let (Some(own), Some(other)) = (services.get(&step), services.get(&user)) else {
                continue;
            };

            let is_enabled = INSTALL_KEYS
                .iter()
                .any(|key| self.graph.units[step].loaded.last("Install", key).is_some());
            let is_alone = groups.iter().any(|group| group.members == [step])
                && after[&step].is_empty()
                && naming(after) == [user]
                && reachable(&self.pulls, [step]).iter().all(|at| !self.members.contains(at))
                && self.graph.naming(step, &["Wants", "Requires"]).all(|edge| edge.from == user);

            // The start of a unit that pulls in a running service also runs that service's
            // one-shots.
            let is_only_starter = services.values().all(|third| {
                third.at == user
                    || !self.repeats(third)
                    || !reachable(&self.pulls, [third.at]).contains(&step)
            });
            let is_required = self.needs.get(&user).is_some_and(|needed| needed.contains(&step));
            let fits = self.is_plain_oneshot(own)
                && self.repeats(other)
                && hook_context(own) == hook_context(other);
            if is_enabled || !is_alone || !is_only_starter || !fits {
                continue;
            }

            let command =
                list(&if is_required { own.command.clone() } else { self.ignoring_failure(own) });
            let Some(other) = services.get_mut(&user) else { continue };
            other.lines.push(("before_start".to_owned(), command));

            // systemd gives up when a required one-shot fails, but a tree retries a failed hook.
            let difference = match (self.jobs.contains(&user), is_required) {
                (true, _) => "",
                (false, false) => "; the start timeout includes it",
                (false, true) => "; the start timeout includes it, and a failed hook is retried",
            };
            other.ledger.notes.push(format!(
                "{} runs before each start, so it became the `before_start` hook{}",
                self.graph.name(step),
                difference
            ));
            hooks.insert(step);
        }
        hooks
    }

    fn ignoring_failure(&self, service: &ServiceImporter<'_>) -> Vec<String> {
        let shell = ["/bin/sh", "-c", IGNORE_FAILURE, self.graph.name(service.at)];
        shell.into_iter().map(str::to_owned).chain(service.command.iter().cloned()).collect()
    }

    /// Lets the one-shots that services wait for, but that none requires, finish even if their
    /// command fails. Returns these one-shots.
    fn tolerate_failures(
        &self,
        services: &mut BTreeMap<usize, ServiceImporter<'_>>,
        waits: &Relation,
    ) -> Units {
        let required = reachable(
            &self.needs,
            self.members.iter().copied().filter(|at| self.started.contains(at)),
        );
        let awaited = reachable(waits, self.started.iter().copied());
        let mut optional = Units::new();
        for (at, service) in services.iter_mut() {
            if !awaited.contains(at) || required.contains(at) || !self.is_plain_oneshot(service) {
                continue;
            }
            let command = list(self.ignoring_failure(service));
            for (key, value) in &mut service.lines {
                if key == "command" {
                    value.clone_from(&command);
                }
            }
            let text = "no service requires this one-shot, so its failure is only logged, and the services after it start";
            service.ledger.notes.push(text.to_owned());
            optional.insert(*at);
        }
        optional
    }

    /// Reports the starts that systemd makes and the tree does not. `starters` are the services
    /// that pull this one in at each of their activations.
    fn report_activations(&self, service: &mut ServiceImporter<'_>, starters: &Units) {
        let at = service.at;
        let names = self.names(starters.iter().copied());
        let mut leave = |why: String| {
            service.ledger.left.push(Left::of_unit(self.graph.name(at), "Unit", &why))
        };
        if self.jobs.contains(&at) {
            if self.at_boot.contains(&at) || self.pulls.values().any(|pulled| pulled.contains(&at))
            {
                leave("the tree runs this job only on its schedule; systemd also runs it for the units that want or require it".to_owned());
            }
        } else if self.is_step(at) && !starters.is_empty() {
            leave(format!(
                "the tree runs this one-shot once; systemd runs it again at each start of {names}; move its command to `before_start` there"
            ));
        } else if !self.at_boot.contains(&at)
            && !has_key(service, "listen")
            && !has_key(service, "autostart")
        {
            let text = "the tree starts this service at once; systemd starts it when a unit that wants or requires it is triggered";
            service.ledger.notes.push(text.to_owned());
        } else if !starters.is_empty() && !self.repeats(service) {
            service.ledger.notes.push(format!(
                "the tree leaves this service down after a failure; systemd starts it again at each start of {names}"
            ));
        }
    }

    /// Reports the services that hold this one back in the tree, but not under systemd.
    fn report_waits(&self, service: &mut ServiceImporter<'_>, awaited: &Units) {
        let needed = reachable(&self.needs, [service.at]);
        let extra = awaited.difference(&needed).copied().filter(|at| *at != service.at);
        // A one-shot is not retried, so its failure holds the service back until an operator acts.
        let (oneshots, others): (Vec<usize>, Vec<usize>) =
            extra.partition(|at| self.is_oneshot(*at));
        for at in oneshots {
            let why = "the tree starts this service only if that one-shot succeeds; systemd starts it in any case";
            let mut left = Left::of_unit(self.graph.name(service.at), "After", why);
            self.graph.name(at).clone_into(&mut left.value);
            service.ledger.left.push(left);
        }
        if !others.is_empty() {
            service.ledger.notes.push(format!(
                "the tree starts this service only after a successful start of {}; systemd starts it in any case",
                self.names(others)
            ));
        }
    }
}

fn has_key(service: &ServiceImporter<'_>, key: &str) -> bool {
    service.lines.iter().any(|(other, _)| other == key)
}

/// Returns the keys of a service that can affect its hooks.
fn hook_context<'s>(service: &'s ServiceImporter<'_>) -> BTreeSet<&'s (String, String)> {
    let matters = |key: &str| {
        !matches!(key, "ready.notify" | "stop.kill" | "stop.command")
            && !NOT_FOR_HOOKS.contains(&key.split('.').next().unwrap_or(key))
    };
    service.lines.iter().filter(|(key, _)| matters(key)).collect()
}

/// Returns the services that each service waits for in the tree, where a group starts and is
/// awaited as a whole.
fn waits_in_tree(after: &Relation, groups: &[Group]) -> Relation {
    let mut waits = after.clone();
    for group in groups {
        let elders: Units = group.members.iter().flat_map(|at| &after[at]).copied().collect();
        let is_awaited =
            |other: &&Group| *other != group && other.members.iter().any(|at| elders.contains(at));
        let outside: Units =
            groups.iter().filter(is_awaited).flat_map(|other| &other.members).copied().collect();
        for at in &group.members {
            waits.entry(*at).or_default().extend(&outside);
        }
    }
    waits
}
