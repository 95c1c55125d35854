//! Auto mode: renders each subtree as native units where they are proved to preserve its behaviour,
//! and as a supervised unit otherwise.
//!
//! A supervisor is supervised if its native units would have a major deviation
//! ([`Weight::Major`]) that was not accepted, or a key without a
//! [proof](super::proof). A single unit that runs
//! `woodward run TREE --at PATH` then replaces its anchor. Its parent treats that unit like any
//! worker: start order, group restarts, restart type and restart budget all apply. A worker that
//! native units cannot express makes its supervisor supervised.
//!
//! To supervise as little as possible, the rest of the tree is rendered again with stand-in workers
//! for the supervised subtrees, until no major deviation is left. If the root has one, the whole
//! tree becomes one supervised unit.

use std::collections::BTreeMap;

use woodward_engine::spec::{Children, Kind, Ready, Restart, Worker};
use woodward_model::plan::{Plan, Probe, WorkerPlan, cut, outline};
use woodward_model::util::sort::{CollectMap, StableSort};

use super::occurrences::{self, Occurrence};
use super::{Choice, Error, Mode, Options, Rendering, Section, Weight, native, refuse, supervised};

/// The `[Service]` keys that the parent supervisor sets on a supervised subtree's unit. All others
/// are replaced.
const KEYS_SET_BY_PARENT: &[&str] = &[
    "ExecCondition",
    "ExecStartPre",
    "Restart",
    "RestartSec",
    "RestartSteps",
    "RestartMaxDelaySec",
    "RestartMode",
    "RemainAfterExit",
    "Slice",
];

/// Renders a tree in auto mode. The subtrees in `kept` are supervised in any case, if the tree
/// still has them. So are those in `unproved`.
pub(super) fn render_keeping(
    plan: &Plan,
    options: &Options,
    mut kept: Reasons,
    unproved: &Reasons,
) -> Result<Rendering, Error> {
    kept.retain(|path, _| {
        plan.supervisors.iter().any(|supervisor| supervisor.path == *path)
            && (*path == *plan.tree.id || !has_essential(plan, path))
    });
    choose_modes(plan, options, kept, unproved, &|shown, options| {
        let rendering = native::render_part(shown, plan, options)?;
        refuse(&rendering).map(|()| rendering)
    })
}

/// Renders a tree with the choices of an earlier rendering. `reasons` maps the path of each
/// supervised subtree to its reason.
pub fn as_chosen(
    plan: &Plan,
    options: &Options,
    reasons: &BTreeMap<String, String>,
) -> Result<Rendering, Error> {
    if let Some(reason) = reasons.get(&*plan.tree.id) {
        return Ok(supervised::render_whole_tree(plan, options, reason));
    }
    let shown = with_stand_ins(plan, reasons, options);
    Ok(finish(plan, &shown, reasons, native::render_part(&shown, plan, options)?, options))
}

/// Maps the path of each supervised subtree to the reason why it is supervised.
type Reasons = BTreeMap<String, String>;

fn choose_modes(
    plan: &Plan,
    options: &Options,
    mut reasons: Reasons,
    unproved: &Reasons,
    native: &dyn Fn(&Plan, &Options) -> Result<Rendering, Error>,
) -> Result<Rendering, Error> {
    loop {
        if let Some(reason) = reasons.get(&*plan.tree.id) {
            return Ok(supervised::render_whole_tree(plan, options, reason));
        }

        let shown = with_stand_ins(plan, &reasons, options);
        let more = match native(&shown, options) {
            Ok(rendering) => {
                let mut more = needing_supervision(&shown, &rendering, options);
                for path in shown.supervisors.iter().map(|supervisor| &supervisor.path) {
                    if let Some(reason) = unproved.get(path) {
                        more.entry(path.clone()).or_insert_with(|| reason.clone());
                    }
                }
                if more.is_empty() {
                    return Ok(finish(plan, &shown, &reasons, rendering, options));
                }
                more
            }
            Err(Error::Impossible { path, text }) => Reasons::from([(
                enclosing_supervisor(&shown, &path),
                format!("native units cannot express {path}: {text}"),
            )]),
        };

        for (path, reason) in more {
            let needs_whole_tree = path != *plan.tree.id && has_essential(plan, &path);
            let (path, reason) = if needs_whole_tree {
                (
                    plan.tree.id.to_string(),
                    format!(
                        "{reason}; the whole tree is supervised because {path} contains an essential service"
                    ),
                )
            } else {
                (path, reason)
            };
            if !reasons.keys().any(|above| cut::is_within(&path, above)) {
                reasons.retain(|below, _| !cut::is_within(below, &path));
                reasons.insert(path, reason);
            }
        }
    }
}

fn with_stand_ins(plan: &Plan, reasons: &Reasons, options: &Options) -> Plan {
    cut::stand_in(plan, &mut |path| {
        reasons.contains_key(path).then(|| stand_in(plan, path, options))
    })
}

/// Returns the supervisors whose native units have a major deviation that was not accepted, each
/// with the reason.
fn needing_supervision(shown: &Plan, rendering: &Rendering, options: &Options) -> Reasons {
    let mut all: BTreeMap<String, Vec<Occurrence<'_>>> = BTreeMap::new();
    for found in occurrences::find(shown, rendering, |_| true) {
        if found.weight == Weight::Major && !options.accepted.contains(&found.deviation) {
            all.entry(enclosing_supervisor(shown, &found.path)).or_default().push(found);
        }
    }

    all.into_iter().map(|(host, all)| (host, format_reason(&all))).collect_map()
}

/// Formats a reason: the first deviation in full, and the others by name.
fn format_reason(all: &[Occurrence<'_>]) -> String {
    let Some(first) = all.first() else { return String::new() };
    let mut others: Vec<&str> = all.iter().map(|found| found.deviation.name()).collect();
    others.retain(|name| *name != first.deviation.name());
    others.stable_sort();
    others.dedup();
    let also = if others.is_empty() {
        String::new()
    } else {
        format!("; further deviations: {}", others.join(", "))
    };
    format!(
        "with native units, {} would have the deviation {} ({}){also}",
        first.path, first.deviation, first.text
    )
}

/// Returns the supervisor to supervise on behalf of `path`: the path itself, or a worker's parent.
pub(super) fn enclosing_supervisor(shown: &Plan, path: &str) -> String {
    let is_supervisor = shown.supervisors.iter().any(|supervisor| supervisor.path == path);
    match path.rsplit_once('/') {
        Some((above, _)) if !is_supervisor => above.to_owned(),
        _ => path.to_owned(),
    }
}

/// Returns whether the subtree contains an essential worker. Its exit stops the whole tree, which a
/// supervised subtree cannot do.
fn has_essential(plan: &Plan, path: &str) -> bool {
    cut::at(plan, path)
        .is_ok_and(|cut| outline::workers(&cut.tree.root).iter().any(|it| it.essential))
}

/// Builds the worker that represents a supervised subtree to its parent.
fn stand_in(plan: &Plan, path: &str, options: &Options) -> (Worker, WorkerPlan) {
    let description =
        plan.supervisors.iter().find(|s| s.path == path).and_then(|s| s.description.clone());
    let text = |path: &std::path::Path| path.display().to_string();
    let command = [
        text(&options.program),
        "run".to_owned(),
        text(&options.source),
        "--at".to_owned(),
        path.to_owned(),
    ];
    let worker = Worker { ready: Ready { probe: true, ..Ready::default() }, ..Worker::default() };
    let plan = WorkerPlan {
        path: path.to_owned(),
        description,
        command: command.into(),
        ready: Some(Probe::Notify),
        ..WorkerPlan::default()
    };
    (worker, plan)
}

/// Turns the stand-in units into `woodward run` units, and records the mode chosen for each
/// subtree.
fn finish(
    plan: &Plan,
    shown: &Plan,
    reasons: &Reasons,
    mut rendering: Rendering,
    options: &Options,
) -> Rendering {
    for (path, reason) in reasons {
        let unit = rendering
            .units
            .iter_mut()
            .find(|unit| unit.path == *path && unit.name.ends_with(".service"));
        let (Some(unit), Ok(cut)) = (unit, cut::at(plan, path)) else { continue };
        let restart = restart_of(plan, path);
        unit.lines.retain(|line| {
            line.section != Section::Service || KEYS_SET_BY_PARENT.contains(&line.key)
        });
        supervised::add_exit_statuses(unit, restart);
        supervised::add_process_lines(
            unit,
            &cut,
            Some(path),
            restart != Restart::Temporary,
            options,
        );
        supervised::mark(unit, reason, "the mode that `--mode auto` chose for this subtree");
    }

    let deviations = occurrences::find(shown, &rendering, |_| true);
    let native = |path: &str| Choice {
        path: path.to_owned(),
        mode: Mode::Native,
        reason: match deviation_names(path, &rendering, &deviations) {
            names if names.is_empty() => "native units behave like the tree".to_owned(),
            names => {
                format!("native units behave like the tree, apart from these deviations: {names}")
            }
        },
    };

    let mut choices: Vec<Choice> =
        shown.supervisors.iter().map(|supervisor| native(&supervisor.path)).collect();
    choices.extend(reasons.iter().map(|(path, reason)| Choice {
        path: path.clone(),
        mode: Mode::Supervised,
        reason: reason.clone(),
    }));
    let place = |path: &str| plan.supervisors.iter().position(|supervisor| supervisor.path == path);
    choices.stable_sort_by_key(|choice| place(&choice.path));
    Rendering { choices, ..rendering }
}

/// Lists the names of the deviations of a supervisor and its direct children.
fn deviation_names(path: &str, rendering: &Rendering, all: &[Occurrence<'_>]) -> String {
    let own = all.iter().filter(|found| found.path == path).map(|found| found.deviation);
    let of_children = rendering
        .deviations
        .iter()
        .filter(|found| found.path.rsplit_once('/').is_some_and(|(above, _)| above == path))
        .map(|found| found.deviation);

    let mut names: Vec<&str> = own.chain(of_children).map(|deviation| deviation.name()).collect();
    names.stable_sort();
    names.dedup();
    names.join(", ")
}

/// Returns the restart type of the supervisor at `path`, which is below the root.
fn restart_of(plan: &Plan, path: &str) -> Restart {
    let mut at = &plan.tree.root;
    let mut restart = Restart::Permanent;
    for id in path.split('/').skip(1) {
        let Children::List(children) = &at.children else { return restart };
        let Some(child) = children.iter().find(|child| *child.id == *id) else { return restart };
        restart = child.restart;
        let Kind::Supervisor(inner) = &child.kind else { return restart };
        at = inner;
    }
    restart
}

#[cfg(test)]
mod tests {
    use woodward_model::tree;

    use super::*;
    use crate::units::{Deviates, Deviation, Unit, names};

    const TREE: &str = r#"
        id = "t"
        [[child]]
        id = "a"
        command = "true"
        [[child]]
        id = "s"
        restart = "transient"
        [[child.child]]
        id = "b"
        command = "true"
        [[child.child]]
        id = "u"
        [[child.child.child]]
        id = "c"
        command = "true"
        [[child]]
        id = "v"
        [[child.child]]
        id = "d"
        command = "true"
        ESSENTIAL
    "#;

    fn plan(essential: bool) -> Plan {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("t.toml");
        let line = if essential { "essential = true" } else { "" };
        std::fs::write(&file, TREE.replace("ESSENTIAL", line)).unwrap();
        tree::load(&file, &tree::Options::default())
            .map_err(|errors| format!("{errors:?}"))
            .unwrap()
            .0
    }

    fn options() -> Options {
        Options { accepted: Vec::new(), ..crate::units::tests::options() }
    }

    /// Returns a fake renderer that makes one unit per worker and supervisor, and reports a
    /// deviation at each of these paths.
    ///
    /// A path that ends in `!` cannot be rendered at all. A path that ends in `*` deviates even as
    /// a stand-in.
    fn deviating<'a>(
        at: &'a [&'a str],
    ) -> impl Fn(&Plan, &Options) -> Result<Rendering, Error> + 'a {
        move |plan, options| {
            let supervisors: Vec<&str> = plan.supervisors.iter().map(|s| s.path.as_str()).collect();
            let workers = plan.workers.iter().map(|worker| worker.path.as_str());
            let all: Vec<&str> = supervisors.iter().copied().chain(workers).collect();

            let mut rendering = Rendering::default();
            for path in &all {
                let mut unit =
                    Unit::new(format!("{}.service", names::stem(&options.prefix, path)), *path);
                unit.set(Section::Unit, "PartOf", "t.service", "", "of the test");
                unit.set(Section::Service, "Restart", "always", "", "of the test");
                unit.set(Section::Service, "KillMode", "mixed", "", "of the test");
                rendering.units.push(unit);
            }

            for place in at {
                let path = place.trim_end_matches(['!', '*']);
                let there =
                    all.contains(&path) && (!supervisors.contains(&path) || !place.ends_with('!'));
                let stands_in = plan.workers.iter().any(|w| w.path == path && w.ready.is_some());
                if !there || stands_in && !place.ends_with('*') {
                    continue;
                }
                if place.ends_with('!') {
                    return Err(Error::Impossible {
                        path: path.to_owned(),
                        text: "no way".to_owned(),
                    });
                }
                let deviation = Deviation::LogRotation;
                let text = "of the test".to_owned();
                rendering.deviations.push(Deviates { deviation, path: path.to_owned(), text });
            }
            Ok(rendering)
        }
    }

    /// Checks which paths are supervised and which have a unit, given deviations at `at`.
    fn check(at: &[&str], supervised: &[&str], units: &[&str]) {
        let rendering =
            choose_modes(&plan(false), &options(), Reasons::new(), &Reasons::new(), &deviating(at))
                .unwrap();
        let chosen: Vec<&str> = rendering
            .choices
            .iter()
            .filter(|choice| choice.mode == Mode::Supervised)
            .map(|choice| choice.path.as_str())
            .collect();
        assert_eq!(chosen, supervised, "{at:?}");
        let mut paths: Vec<&str> = rendering.units.iter().map(|unit| unit.path.as_str()).collect();
        paths.sort_unstable();
        assert_eq!(paths, units, "{at:?}");
        for path in supervised {
            let unit = rendering.units.iter().find(|unit| unit.path == *path).unwrap();
            let start = unit.values(Section::Service, "ExecStart").next().unwrap();
            let at = if *path == "t" { "/t.toml".to_owned() } else { format!("--at {path}") };
            assert!(start.ends_with(&at), "{start}");
            assert_eq!(unit.values(Section::Woodward, "Reason").count(), 1);
        }
    }

    #[test]
    fn as_little_as_possible_is_supervised() {
        let all = ["t", "t/a", "t/s", "t/s/b", "t/s/u", "t/s/u/c", "t/v", "t/v/d"];
        check(&[], &[], &all);
        check(&["t/s/u"], &["t/s/u"], &["t", "t/a", "t/s", "t/s/b", "t/s/u", "t/v", "t/v/d"]);
        check(&["t/s/u/c"], &["t/s/u"], &["t", "t/a", "t/s", "t/s/b", "t/s/u", "t/v", "t/v/d"]);
        check(&["t/s/b"], &["t/s"], &["t", "t/a", "t/s", "t/v", "t/v/d"]);
        check(
            &["t/s/u/c", "t/v/d"],
            &["t/s/u", "t/v"],
            &["t", "t/a", "t/s", "t/s/b", "t/s/u", "t/v"],
        );
    }

    #[test]
    fn a_supervised_subtree_absorbs_supervised_subtrees_below_it() {
        check(&["t/s/u/c", "t/s/b"], &["t/s"], &["t", "t/a", "t/s", "t/v", "t/v/d"]);
    }

    #[test]
    fn a_worker_that_cannot_be_rendered_makes_its_parent_supervised() {
        check(&["t/v/d!"], &["t/v"], &["t", "t/a", "t/s", "t/s/b", "t/s/u", "t/s/u/c", "t/v"]);
    }

    #[test]
    fn a_stand_in_that_deviates_makes_its_parent_supervised() {
        check(&["t/s/u*"], &["t/s"], &["t", "t/a", "t/s", "t/v", "t/v/d"]);
    }

    #[test]
    fn a_deviation_at_the_root_makes_the_tree_one_unit() {
        check(&["t"], &["t"], &["t"]);
        check(&["t/a"], &["t"], &["t"]);
    }

    #[test]
    fn an_essential_worker_makes_the_whole_tree_supervised() {
        let rendering = choose_modes(
            &plan(true),
            &options(),
            Reasons::new(),
            &Reasons::new(),
            &deviating(&["t/v"]),
        )
        .unwrap();
        assert_eq!(rendering.units.len(), 1);
        assert!(rendering.choices[0].reason.contains("essential"), "{:?}", rendering.choices);
    }

    #[test]
    fn an_accepted_deviation_stays_native_and_is_reported() {
        let options = Options { accepted: vec![Deviation::LogRotation], ..options() };
        let rendering = choose_modes(
            &plan(false),
            &options,
            Reasons::new(),
            &Reasons::new(),
            &deviating(&["t/v/d"]),
        )
        .unwrap();
        assert!(rendering.choices.iter().all(|choice| choice.mode == Mode::Native));
        let v = rendering.choices.iter().find(|choice| choice.path == "t/v").unwrap();
        assert!(v.reason.contains("log-rotation"), "{}", v.reason);
    }

    #[test]
    fn a_supervised_subtree_keeps_its_dependencies_and_supervisor_exit_statuses() {
        let rendering = choose_modes(
            &plan(false),
            &options(),
            Reasons::new(),
            &Reasons::new(),
            &deviating(&["t/s/b"]),
        )
        .unwrap();
        let unit = rendering.units.iter().find(|unit| unit.path == "t/s").unwrap();
        let value = |section, key| unit.values(section, key).collect::<Vec<_>>().join("|");
        assert_eq!(value(Section::Unit, "PartOf"), "t.service");
        assert_eq!(value(Section::Service, "Restart"), "always");
        assert_eq!(value(Section::Service, "KillMode"), "process");
        assert_eq!(value(Section::Service, "RestartPreventExitStatus"), "1 64 77 78");
        assert_eq!(value(Section::Service, "Type"), "notify");
    }
}
