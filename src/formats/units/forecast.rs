//! Predicts the effect of new unit files on the running units, with a small model of how systemd
//! propagates stops and restarts.
//!
//! | when a unit is | active units that name it in | are |
//! |---|---|---|
//! | restarted | `PartOf=`, `Requires=`, `Requisite=`, `BindsTo=` | restarted in the same transaction |
//! | stopped | these, or `StopPropagatedFrom=` | stopped in the same transaction |
//! | started | `After=` | delayed until it is up, if they are also starting |
//!
//! The units of `restart_with` propagate both, which a follower declares with `X-RestartWith=`.
//!
//! Nothing propagates through an inactive unit. `After=` orders the jobs of a transaction, and
//! stops run in reverse order.
//!
//! [`takes_restart`] tells which keys need a restart. A `daemon-reload` is enough for all of
//! `[Unit]`, and for the `[Service]` keys that systemd reads only when needed or applies to the
//! cgroup at once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use woodward_engine::spec::{Kind, Strategy, Tree};
use woodward_model::util::sort::CollectMap;

use super::native::followers::RESTART_WITH;
use super::read::{Entry, Loaded, SearchPath};
use super::readiness::RELIES_ON;
use super::supervised::RunCommand;

/// The `[Service]` keys that take effect without a restart. systemd reads them at the next exit,
/// stop, reload or start, or applies them to the cgroup on `daemon-reload`.
const WITHOUT_RESTART: &[&str] = &[
    "CPUQuota",
    "CPUWeight",
    "ExecCondition",
    "ExecReload",
    "ExecStartPost",
    "ExecStartPre",
    "ExecStop",
    "ExecStopPost",
    "FinalKillSignal",
    "IOWeight",
    "KillMode",
    "KillSignal",
    "MemoryHigh",
    "MemoryMax",
    "OOMPolicy",
    "Restart",
    "RestartForceExitStatus",
    "RestartKillSignal",
    "RestartMaxDelaySec",
    "RestartMode",
    "RestartPreventExitStatus",
    "RestartSec",
    "RestartSteps",
    "SendSIGHUP",
    "SendSIGKILL",
    "SuccessExitStatus",
    "TasksMax",
    "TimeoutAbortSec",
    "TimeoutStartFailureMode",
    "TimeoutStartSec",
    "TimeoutStopFailureMode",
    "TimeoutStopSec",
];

/// The dependencies that propagate a restart, and those that propagate a stop.
const PROPAGATES_RESTART: &[&str] = &["PartOf", "Requires", "Requisite", "BindsTo", RESTART_WITH];
const SYSTEMD_PROPAGATES_RESTART: &[&str] = &["PartOf", "Requires", "Requisite", "BindsTo"];

/// A set of unit files and the dependencies between them.
#[derive(Debug)]
pub struct Model {
    units: BTreeMap<String, Loaded>,
}

/// The predicted effect on one unit, and its cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnitChange {
    /// The name of the unit.
    pub unit: String,
    /// The effect on the unit.
    pub what: What,
    /// The cause of the effect.
    pub because: Because,
}

/// The effect of an apply on a unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum What {
    /// The unit is stopped and its file is removed.
    Stop,
    /// The unit is restarted.
    Restart,
    /// The unit is started.
    Start,
    /// The unit's file changes, but any running process is left alone.
    Reread,
}

/// The cause of an effect on a unit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Because {
    /// These keys changed. An empty list means that a restart from an earlier apply is still
    /// pending.
    Keys(Vec<String>),
    /// A dependency propagates the effect from another unit.
    Follows {
        /// The other unit.
        unit: String,
        /// The dependency, such as `PartOf`.
        key: &'static str,
    },
    /// The unit's file is new.
    New,
    /// The unit's file was removed.
    Gone,
    /// The unit is inactive and the operator asked to start it.
    Wanted,
}

/// The predicted effect of replacing a set of unit files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Forecast {
    /// All affected units: first the stops in stop order, then the restarts and starts in start
    /// order, then the units that are only reread.
    pub fates: Vec<UnitChange>,
}

impl Model {
    /// Builds a model from `(name, text)` pairs. `instances` names the instances of any templates
    /// among them.
    pub fn of<'t>(
        files: impl IntoIterator<Item = (&'t str, &'t str)>,
        instances: &BTreeSet<String>,
    ) -> Model {
        let mut search_path = SearchPath::default();
        let directory = search_path.directory("");
        let mut names: BTreeSet<String> = instances.clone();
        for (name, text) in files {
            search_path.put(directory, name, Entry::Text(Arc::from(text.as_bytes())));
            names.insert(name.to_owned());
        }
        let units = names
            .into_iter()
            .filter_map(|name| search_path.load(&name).map(|unit| (name, unit)))
            .collect_map();
        Model { units }
    }

    /// Returns the unit with this name.
    pub fn unit(&self, name: &str) -> Option<&Loaded> {
        self.units.get(name)
    }

    /// Returns the names of all units.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.units.keys().map(String::as_str)
    }

    /// Returns the units that restart when `first` restart, including `first`. Each of the others
    /// comes with the dependency that it follows.
    pub(crate) fn restarted(
        &self,
        first: &BTreeSet<String>,
        up: &BTreeSet<String>,
    ) -> BTreeMap<String, Option<Because>> {
        self.propagate(first, up, PROPAGATES_RESTART)
    }

    fn propagate(
        &self,
        first: &BTreeSet<String>,
        up: &BTreeSet<String>,
        by: &[&'static str],
    ) -> BTreeMap<String, Option<Because>> {
        let mut followers: BTreeMap<String, Vec<(&str, &'static str)>> = BTreeMap::new();
        for (name, unit) in self.units.iter().filter(|(name, _)| up.contains(*name)) {
            for key in by {
                for (other, ..) in unit.units(key) {
                    followers.entry(other).or_default().push((name, key));
                }
            }
        }

        let mut found: BTreeMap<String, Option<Because>> =
            first.iter().map(|name| (name.clone(), None)).collect_map();
        let mut open: Vec<String> = first.iter().cloned().collect();
        while let Some(next) = open.pop() {
            for (name, key) in followers.get(&next).into_iter().flatten() {
                if !found.contains_key(*name) {
                    let because = Because::Follows { unit: next.clone(), key };
                    found.insert((*name).to_owned(), Some(because));
                    open.push((*name).to_owned());
                }
            }
        }
        found
    }

    /// Sorts units into the order in which one transaction starts them. They stop in reverse order.
    /// Ties are sorted by name.
    pub(crate) fn order(&self, names: impl IntoIterator<Item = String>) -> Vec<String> {
        let mut left: BTreeSet<String> = names.into_iter().collect();
        let mut before: BTreeMap<String, BTreeSet<String>> = BTreeMap::new();
        for name in &left {
            let Some(unit) = self.units.get(name) else { continue };
            let after = unit.units("After").into_iter().map(|(other, ..)| (name.clone(), other));
            let earlier = unit.units("Before").into_iter().map(|(other, ..)| (other, name.clone()));
            for (late, early) in
                after.chain(earlier).filter(|(a, b)| left.contains(a) && left.contains(b))
            {
                before.entry(late).or_default().insert(early);
            }
        }
        let mut order = Vec::new();
        while !left.is_empty() {
            let waits =
                |name: &&String| before.get(*name).is_some_and(|early| !early.is_disjoint(&left));
            // systemd would break a cycle at an arbitrary point. Break it by name.
            let next = left.iter().find(|name| !waits(name)).or(left.first()).cloned();
            let Some(next) = next else { break };
            left.remove(&next);
            order.push(next);
        }
        order
    }

    /// Returns the units that starting this unit pulls in.
    pub fn pulls(&self, name: &str) -> Vec<String> {
        self.pulls_by_key(name).into_iter().map(|(other, _)| other).collect()
    }

    /// Like [`Model::pulls`], but also returns the key that pulls each unit in.
    fn pulls_by_key(&self, name: &str) -> Vec<(String, &'static str)> {
        let Some(unit) = self.units.get(name) else { return Vec::new() };
        let keys = ["Wants", "Requires", "BindsTo", "Upholds"].into_iter();
        keys.flat_map(|key| unit.units(key).into_iter().map(move |(other, ..)| (other, key)))
            .collect()
    }

    fn is_service(name: &str) -> bool {
        name.ends_with(".service") || name.ends_with(".socket")
    }
}

/// Returns the children that an apply restarts one at a time, by path, each with a name for its
/// pool.
pub fn pools(tree: &Tree) -> BTreeMap<String, String> {
    let mut pools = BTreeMap::new();
    let mut open = vec![(tree.id.to_string(), &tree.root)];

    while let Some((above, supervisor)) = open.pop() {
        for child in supervisor.list() {
            let path = format!("{above}/{}", child.id);
            match &child.kind {
                Kind::Supervisor(below) => open.push((path, below)),
                Kind::Worker(worker)
                    if worker.pool != 0 && supervisor.strategy == Strategy::OneForOne =>
                {
                    pools.insert(path, format!("{above}#{}", worker.pool));
                }
                Kind::Worker(_) => {}
            }
        }
    }
    pools
}

/// Returns whether a unit runs to completion and does not remain active, as a scheduled job does.
pub fn is_job(unit: &Loaded) -> bool {
    unit.text("Service", "Type", "") == "oneshot"
        && unit.text("Service", "RemainAfterExit", "no") != "yes"
}

/// Returns the `(section, key)` pairs whose values differ between two units.
pub fn differing(old: &Loaded, new: &Loaded) -> Vec<(String, String)> {
    let values = |unit: &Loaded| -> BTreeMap<(String, String), Vec<String>> {
        let mut all: BTreeMap<(String, String), Vec<String>> = BTreeMap::new();
        for assignment in &unit.assignments {
            let key = (assignment.section.clone(), assignment.key.clone());
            all.entry(key).or_default().push(assignment.value.clone());
        }
        all
    };
    let old = values(old);
    let new = values(new);
    let keys: BTreeSet<&(String, String)> = old.keys().chain(new.keys()).collect();
    keys.into_iter().filter(|key| old.get(*key) != new.get(*key)).cloned().collect()
}

/// Returns whether a change of this key takes effect only after a restart.
pub(crate) fn takes_restart(section: &str, key: &str) -> bool {
    match section {
        "Service" => !WITHOUT_RESTART.contains(&key),
        "Socket" => key != "ExecStartPre",
        _ => false,
    }
}

/// Like [`takes_restart`], but compares only the relevant part of three keys:
///
/// * In the `ExecStart=` of a supervised unit, new variables and another tree file are applied by
///   its daemon.
/// * In `ExecStartPost=`, a change of the health check needs a restart, because the check keeps
///   running with the arguments that it was started with.
/// * In `Environment=`, the list of services relied on is ignored, because only the health check
///   reads it.
fn change_needs_restart(old: &Loaded, new: &Loaded, section: &str, key: &str) -> bool {
    let differs = |part: fn(&str) -> Option<&str>| {
        let of = |unit: &Loaded| -> Vec<String> {
            unit.all(section, key).filter_map(|line| part(&line.value)).map(str::to_owned).collect()
        };
        of(old) != of(new)
    };
    match (section, key) {
        ("Service", "ExecStart") => {
            let (Some(mut old), Some(new)) = (RunCommand::of(old), RunCommand::of(new)) else {
                return true;
            };
            // The third word of `woodward run TREE` is the tree file, which may differ.
            if let Some(old_file) = old.words.get_mut(2)
                && let Some(new_file) = new.words.get(2)
            {
                old_file.clone_from(new_file);
            }
            !old.can_become(&new)
        }
        ("Service", "Environment") => differs(|line| (!line.contains(RELIES_ON)).then_some(line)),
        ("Service", "ExecStartPost") => differs(|line| {
            let (_, words) = line.split_once(" ready ")?;
            words.find("--health-").or_else(|| words.find("--watchdog")).map(|at| &words[at..])
        }),
        // A helper reads these files for the service.
        ("X-Woodward", "EnvironmentFile") => true,
        _ => takes_restart(section, key),
    }
}

/// Predicts the effect of replacing the files `old` with `new`. `up` holds the active units, and
/// `wanted` the inactive units that should be started. The `marked` units restart too, because
/// their restart is pending from an earlier apply.
pub fn forecast_with_pending(
    old: &Model,
    new: &Model,
    up: &BTreeSet<String>,
    marked: &BTreeSet<String>,
    wanted: &BTreeSet<String>,
) -> Forecast {
    let mut changes = Vec::new();
    // A slice exists as long as it contains a unit, with or without a file.
    let gone: BTreeSet<String> = up
        .iter()
        .filter(|name| !name.ends_with(".slice"))
        .filter(|name| old.units.contains_key(*name) && !is_kept(old, new, name))
        .cloned()
        .collect();
    let stops = old.order(gone.iter().cloned());
    changes.extend(stops.into_iter().rev().map(|unit| UnitChange {
        unit,
        what: What::Stop,
        because: Because::Gone,
    }));

    // A restart would interrupt a job's run, and then run the job at a time when it is not due.
    let can_restart = |name: &String| {
        up.contains(name)
            && Model::is_service(name)
            && new.unit(name).is_some_and(|unit| !is_job(unit))
    };
    let mut changed = BTreeMap::new();
    let mut reread = Vec::new();
    for (name, unit) in &new.units {
        let Some(before) = old.units.get(name) else { continue };
        let keys = differing(before, unit);
        if keys.is_empty() || keys.iter().all(|(section, _)| section == "X-Woodward") {
            continue;
        }

        let restart =
            keys.iter().any(|(section, key)| change_needs_restart(before, unit, section, key));
        let names = keys
            .into_iter()
            .filter(|(section, key)| !restart || change_needs_restart(before, unit, section, key));
        let because = Because::Keys(names.map(|(_, key)| key).collect());
        if restart && can_restart(name) {
            changed.insert(name.clone(), because);
        } else {
            reread.push(UnitChange { unit: name.clone(), what: What::Reread, because });
        }
    }

    for name in marked.iter().filter(|name| can_restart(name)) {
        changed.entry(name.clone()).or_insert(Because::Keys(Vec::new()));
    }

    let stays: BTreeSet<String> = up.difference(&gone).cloned().collect();
    let restarted = new.restarted(&changed.keys().cloned().collect(), &stays);

    // A follower whose link is new has to be restarted directly.
    for (name, unit) in new.units.iter().filter(|(name, _)| restarted.contains_key(*name)) {
        let had_link = old.unit(name).is_some_and(|old| !old.units(RESTART_WITH).is_empty());
        if !had_link
            && unit.units(RESTART_WITH).iter().any(|(other, ..)| restarted.contains_key(other))
        {
            changed
                .entry(name.clone())
                .or_insert_with(|| Because::Keys(vec![RESTART_WITH.to_owned()]));
        }
    }
    let by_systemd =
        new.propagate(&changed.keys().cloned().collect(), &stays, SYSTEMD_PROPAGATES_RESTART);

    let mut starts: BTreeMap<String, (What, Because)> = BTreeMap::new();
    for (name, follows) in restarted {
        let because = changed.get(&name).cloned().or(follows).unwrap_or(Because::Wanted);
        starts.insert(name, (What::Restart, because));
    }

    // A restart pulls units in, as a start does. That of a follower leaves its stopped children
    // down.
    let pulled = by_systemd.keys().flat_map(|name| new.pulls(name));
    let pulled = pulled.filter(|name| new.unit(name).is_some_and(|unit| !is_job(unit)));
    let wanted = pulled.chain(wanted.iter().cloned()).collect();
    for (name, because) in units_to_start(old, new, &stays, &wanted) {
        starts.entry(name).or_insert((What::Start, because));
    }

    reread.retain(|change| !starts.contains_key(&change.unit) && !gone.contains(&change.unit));
    for unit in new.order(starts.keys().cloned()) {
        if let Some((what, because)) = starts.remove(&unit) {
            changes.push(UnitChange { unit, what, because });
        }
    }
    changes.extend(reread);
    Forecast { fates: changes }
}

/// Returns whether a unit is in both models, and has not changed between a job and a service.
fn is_kept(old: &Model, new: &Model, name: &str) -> bool {
    old.unit(name).zip(new.unit(name)).is_some_and(|(old, new)| is_job(old) == is_job(new))
}

/// Returns the units to start: new units that an active unit wants, the `wanted` units, and
/// everything that these pull in. One-shots that do not remain active are not listed unless they
/// are in `wanted`.
fn units_to_start(
    old: &Model,
    new: &Model,
    up: &BTreeSet<String>,
    wanted: &BTreeSet<String>,
) -> BTreeMap<String, Because> {
    let is_new = |name: &String| new.units.contains_key(name) && !is_kept(old, new, name);
    let by_those_up =
        up.iter().flat_map(|name| new.pulls(name)).filter(is_new).map(|name| (name, Because::New));
    let wanted = wanted
        .iter()
        .filter(|name| !up.contains(*name))
        .map(|name| (name.clone(), Because::Wanted));
    let mut open: Vec<(String, Because)> = wanted.chain(by_those_up).collect();

    let mut found = BTreeMap::new();
    while let Some((name, because)) = open.pop() {
        let Some(unit) = new.units.get(&name) else { continue };
        if up.contains(&name) || found.contains_key(&name) {
            continue;
        }

        let is_unlisted = is_job(unit) && !because.is_requested();
        for (pulled, key) in new.pulls_by_key(&name) {
            let because = if is_new(&pulled) {
                Because::New
            } else {
                Because::Follows { unit: name.clone(), key }
            };
            open.push((pulled, because));
        }
        if !is_unlisted {
            found.insert(name, because);
        }
    }
    found
}

impl Because {
    fn is_requested(&self) -> bool {
        matches!(self, Because::Wanted)
    }
}

impl Forecast {
    /// Returns the names of the units with this effect, in order.
    pub fn of(&self, what: What) -> Vec<&str> {
        self.fates
            .iter()
            .filter(|change| change.what == what)
            .map(|change| change.unit.as_str())
            .collect()
    }

    /// Returns the units that restart because of their own changes. systemd propagates their
    /// restarts to the rest.
    pub fn roots(&self) -> Vec<&str> {
        let direct = |change: &&UnitChange| {
            change.what == What::Restart && matches!(change.because, Because::Keys(_))
        };
        self.fates.iter().filter(direct).map(|change| change.unit.as_str()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unit(lines: &str) -> String {
        let (unit, service) = lines.split_once('|').unwrap_or((lines, ""));
        let body = |text: &str| {
            text.split(';').map(|line| format!("{}\n", line.trim())).collect::<String>()
        };
        format!("[Unit]\n{}[Service]\n{}", body(unit), body(service))
    }

    /// Builds a model from lines of the form `name: unit lines | service lines`.
    fn model(text: &str) -> Model {
        let files: Vec<(String, String)> = text
            .lines()
            .filter_map(|line| line.trim().split_once(':'))
            .map(|(name, lines)| (format!("{name}.service"), unit(lines)))
            .collect();
        Model::of(files.iter().map(|(name, text)| (name.as_str(), text.as_str())), &BTreeSet::new())
    }

    fn set(names: &str) -> BTreeSet<String> {
        names.split_whitespace().map(|name| format!("{name}.service")).collect()
    }

    fn short<'n>(names: impl IntoIterator<Item = &'n str>) -> String {
        let names = names.into_iter().map(|name| name.trim_end_matches(".service"));
        names.collect::<Vec<_>>().join(" ")
    }

    const REST_FOR_ONE: &str = "
        t: Wants=a.service b.service c.service|ExecStart=anchor
        a: PartOf=t.service;After=t.service|ExecStart=a;Restart=always
        b: PartOf=t.service a.service;After=t.service a.service|ExecStart=b;Restart=always
        c: PartOf=t.service a.service b.service;After=t.service a.service b.service|ExecStart=c;Restart=no";

    #[test]
    fn a_restart_propagates_to_dependents_in_start_order() {
        let model = model(REST_FOR_ONE);
        let check = |first: &str, up: &str, restarted: &str| {
            let found = model.order(model.restarted(&set(first), &set(up)).into_keys());
            assert_eq!(short(found.iter().map(String::as_str)), restarted, "{first} of {up}");
        };
        check("a", "t a b c", "a b c");
        check("b", "t a b c", "b c");
        check("c", "t a b c", "c");
        check("a", "t a c", "a c");
    }

    #[test]
    fn a_start_names_the_key_that_pulls_a_unit_in() {
        let model = model("a: Requires=b.service|ExecStart=a\n b: |ExecStart=b");
        let found = units_to_start(&model, &model, &set(""), &set("a"));
        assert_eq!(
            found["b.service"],
            Because::Follows { unit: "a.service".to_owned(), key: "Requires" }
        );
    }

    #[test]
    fn nothing_propagates_through_an_inactive_unit() {
        let model = model("a: |\n b: PartOf=a.service|\n c: PartOf=b.service|");
        let found = model.restarted(&set("a"), &set("a c"));
        assert_eq!(short(found.keys().map(String::as_str)), "a");
        let found = model.restarted(&set("a"), &set("a b c"));
        assert_eq!(short(found.keys().map(String::as_str)), "a b c");
    }

    /// Applies `change` to `REST_FOR_ONE` and checks which units stop, restart, start and are only
    /// reread.
    fn check(change: impl Fn(&str) -> String, up: &str, wanted: &str, expected: [&str; 4]) {
        let (old, new) = (model(REST_FOR_ONE), model(&change(REST_FOR_ONE)));
        let forecast = forecast_with_pending(&old, &new, &set(up), &set(""), &set(wanted));
        let of = |what| short(forecast.of(what));
        assert_eq!(
            [of(What::Stop), of(What::Restart), of(What::Start), of(What::Reread)],
            expected.map(str::to_owned)
        );
    }

    #[test]
    fn a_changed_command_also_restarts_dependents() {
        check(
            |text| text.replace("ExecStart=b", "ExecStart=b2"),
            "t a b c",
            "",
            ["", "b c", "", ""],
        );
        check(|text| text.replace("ExecStart=b", "ExecStart=b2"), "t a c", "", ["", "", "", "b"]);
    }

    #[test]
    fn changes_that_daemon_reload_applies_restart_nothing() {
        let change = |text: &str| {
            text.replace("Restart=no", "Restart=always;TimeoutStopSec=3")
                .replace("a:", "a:Description=x;")
        };
        check(change, "t a b c", "", ["", "", "", "a c"]);
    }

    #[test]
    fn a_changed_health_check_restarts_but_changed_reliance_does_not() {
        let with = |lines: &str| {
            model(&REST_FOR_ONE.replace("ExecStart=b", &format!("ExecStart=b;{lines}")))
        };
        let check = |old: &str, new: &str, restarted: &str| {
            let forecast =
                forecast_with_pending(&with(old), &with(new), &set("t a b c"), &set(""), &set(""));
            assert_eq!(short(forecast.of(What::Restart)), restarted, "{old} to {new}");
        };
        let relies = "Environment=\"WOODWARD_RELIES_ON=a.service";
        check(&format!("{relies}\""), &format!("{relies} n.service\""), "");
        check("Environment=A=1", "Environment=A=2", "b c");
        let asks = "ExecStartPost=/usr/bin/woodward ready --tcp=x:1 --within";
        check(&format!("{asks} 1m --health-tcp=x:1"), &format!("{asks} 2m --health-tcp=x:1"), "");
        check(
            &format!("{asks} 1m --health-tcp=x:1"),
            &format!("{asks} 1m --health-tcp=x:2"),
            "b c",
        );
    }

    #[test]
    fn only_new_units_start_and_only_removed_units_stop() {
        let without_b = |text: &str| {
            let lines =
                text.lines().filter(|line| !line.trim().starts_with("b:")).collect::<Vec<_>>();
            lines.join("\n").replace(" b.service", "")
        };
        check(without_b, "t a b c", "", ["b", "", "", "c t"]);
        let (old, new) = (model(&without_b(REST_FOR_ONE)), model(REST_FOR_ONE));
        let forecast = forecast_with_pending(&old, &new, &set("t a c"), &set(""), &set(""));
        assert_eq!(
            (short(forecast.of(What::Start)), short(forecast.of(What::Restart))),
            ("b".into(), String::new())
        );
    }

    #[test]
    fn a_pending_restart_happens_even_if_no_file_changed() {
        let model = model(REST_FOR_ONE);
        let check = |up: &str, marked: &str, restarts: &str, roots: &str| {
            let forecast = forecast_with_pending(&model, &model, &set(up), &set(marked), &set(""));
            assert_eq!(
                (short(forecast.of(What::Restart)), short(forecast.roots())),
                (restarts.into(), roots.into())
            );
        };
        check("t a b c", "b", "b c", "b");
        check("t a c", "b", "", "");
    }

    #[test]
    fn a_stopped_tree_stays_stopped_unless_it_is_wanted() {
        let same = |text: &str| text.to_owned();
        check(same, "", "", ["", "", "", ""]);
        check(same, "", "t", ["", "", "t a b c", ""]);
    }
}
