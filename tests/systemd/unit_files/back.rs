//! Round-trip tests: importing a tree's generated units gives back an equivalent tree.

use std::fmt::Write as _;
use std::fs;
use std::path::{Path, PathBuf};

use woodward::internal::tree::outline::{children, waves};
use woodward::internal::tree::{self, Plan};
use woodward::internal::units::native::spelled;
use woodward::internal::units::read::Entry;
use woodward::internal::units::read::import;
use woodward::internal::units::read::lint::lint;
use woodward::internal::units::read::{SearchPath, UnitGraph};
use woodward::internal::units::{self, Mode, Options, Release, Scope, manifest};
use woodward_engine::spec::{Child, Kind, Restart, Shutdown, Supervisor};

use crate::support::bed::repository;
use crate::support::random::Random;
use crate::systemd::units::random_tree;

pub fn options() -> Options {
    Options {
        mode: Mode::Native,
        release: Release::default(),
        scope: Scope::System,
        prefix: String::new(),
        source: PathBuf::from("/etc/woodward/trees/tree.toml"),
        program: PathBuf::from("/usr/bin/woodward"),
        vars: Vec::new(),
        environment: Vec::new(),
        accepted: Vec::new(),
    }
}

fn plan(file: &Path) -> Plan {
    match tree::load(file, &tree::Options::default()) {
        Ok((plan, _)) => plan,
        Err(errors) => {
            let errors: Vec<String> = errors.iter().map(ToString::to_string).collect();
            let text = fs::read_to_string(file).unwrap_or_default();
            panic!("{}\n{text}", errors.join("\n"))
        }
    }
}

/// Loads a tree from text.
pub fn plan_of(text: &str) -> Plan {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let file = dir.path().join("tree.toml");
    fs::write(&file, text).expect("written");
    plan(&file)
}

/// Renders a plan as native units and reads them back.
fn graph(plan: &Plan) -> UnitGraph {
    graph_requesting(plan, None)
}

/// Like [`graph`], but requests only `unit` if it is given.
fn graph_requesting(plan: &Plan, unit: Option<&str>) -> UnitGraph {
    let rendering = units::generate(plan, &options()).expect("every tree can be rendered");
    let mut search_path = SearchPath::default();
    let (directory, beside) = (search_path.directory("units"), search_path.directory(""));
    let files = manifest::files(plan, &options(), &rendering);
    for (n, (name, text)) in
        files.iter().flat_map(|file| spelled::out(&file.name, &file.text).into_iter().enumerate())
    {
        search_path.put(
            if n == 0 { directory } else { beside },
            name,
            Entry::Text(text.into_bytes().into()),
        );
    }
    let names = files.into_iter().map(|file| file.name);
    let names: Vec<String> = names.filter(|name| unit.is_none_or(|unit| unit == name)).collect();
    UnitGraph::new(&search_path, &names, Release::default())
}

/// Describes the parts of a plan that units can express, as text for comparison.
fn describe_plan(plan: &Plan) -> String {
    let mut out = String::new();
    describe_supervisor(plan, &plan.tree.id, &plan.tree.root, &mut out);
    // Ignore `/usr/bin/env`, which either the tree or the generated unit may add to look up a
    // program in `PATH`.
    out.replace("[\"/usr/bin/env\", ", "[")
}

fn describe_supervisor(plan: &Plan, path: &str, spec: &Supervisor, out: &mut String) {
    let list = children(spec);
    let names: Vec<&str> = list.iter().map(|child| &*child.id).collect();
    // A child that is never restarted, or has its own restart limit, does not count toward the
    // supervisor's.
    let own = |child: &Child| matches!(&child.kind, Kind::Worker(worker) if worker.limit.is_some() || worker.runs_once());
    let counts = list.iter().any(|child| child.restart != Restart::Temporary && !own(child));
    let limits =
        if counts { format!("{} in {}s", spec.intensity, spec.period) } else { "none".into() };
    writeln!(out, "{path}: {names:?}, waves {:?}, {limits}, {:?}", waves(spec), spec.retry_after)
        .expect("text");
    // A temporary child's exit restarts no sibling, so it cannot reveal the strategy.
    for (at, group) in (0..spec.list().len()).map(spec.restart_groups()).enumerate() {
        let lasting: Vec<&str> = group
            .iter()
            .filter(|other| **other == at || list[**other].restart != Restart::Temporary)
            .map(|other| names[*other])
            .collect();
        if list[at].restart != Restart::Temporary {
            writeln!(out, "  a crash of {} restarts {lasting:?}", names[at]).expect("text");
        }
    }
    let significant = list.iter().filter(|child| child.significant).count();
    writeln!(
        out,
        "  {significant} significant, {:?}",
        (significant > 1).then_some(spec.auto_shutdown)
    )
    .expect("text");
    // Only a worker can fail its first start.
    let fails = list.iter().any(|child| matches!(child.kind, Kind::Worker(_)));
    writeln!(out, "  {:?}", fails.then_some(spec.initial_start)).expect("text");
    for below in list.iter() {
        describe_child(plan, &format!("{path}/{}", below.id), below, out);
    }
}

fn describe_child(plan: &Plan, path: &str, spec: &Child, out: &mut String) {
    // Units never retry such a one-shot, so they have neither its backoff nor its limit.
    let runs_once = matches!(&spec.kind, Kind::Worker(worker) if worker.runs_once());
    let backoff =
        spec.backoff.as_ref().filter(|_| spec.restart != Restart::Temporary && !runs_once);
    writeln!(out, "{path}: {:?}, {:?} significant, {backoff:?}", spec.restart, spec.significant)
        .expect("text");
    let worker = match &spec.kind {
        Kind::Supervisor(below) => return describe_supervisor(plan, path, below, out),
        Kind::Worker(worker) => worker,
    };
    let mut made = plan.workers[worker.key.0 as usize].clone();
    let mut ends = worker.ends.clone();

    // The stop signal SIGKILL gives the same unit as `brutal_kill`.
    let is_killed = made.stop.signal == libc::SIGKILL;
    if is_killed {
        made.stop.signal = libc::SIGTERM;
        ends.stop_signal = 15;
    }
    let shutdown = match if is_killed { Shutdown::BrutalKill } else { spec.shutdown } {
        Shutdown::Time(time) => format!("{time:?}"),
        other => format!("{other:?}"),
    };

    ends.success.sort_by_key(|status| format!("{status:?}"));
    if spec.restart == Restart::Temporary {
        ends.force.clear();
    }
    writeln!(
        out,
        "  {:?} {shutdown} {ends:?} {:?} {:?}",
        (worker.oneshot, runs_once),
        worker.limit.as_ref().filter(|_| !runs_once),
        worker.essential
    )
    .expect("text");
    writeln!(
        out,
        "  {:?} {:?} {:?}",
        worker.ready.within.filter(|_| !worker.oneshot),
        worker.runtime_max,
        made.ready
    )
    .expect("text");
    writeln!(out, "  {:?} {:?} {:?}", made.command, made.command_on_restart, made.environment)
        .expect("text");
    writeln!(
        out,
        "  {:?} {:?} {:?} {:?}",
        made.before_start, made.after_ready, made.after_stop, made.directories
    )
    .expect("text");
    writeln!(
        out,
        "  {:?} {:?} {:?} {:?}",
        made.identity, made.working_directory, made.stop, made.reload
    )
    .expect("text");
    writeln!(out, "  {:?}", made.stop_wait).expect("text");
    writeln!(out, "  {:?} {:?} {:?} {:?}", made.health, made.resources, made.listen, made.lazy)
        .expect("text");
}

/// Returns the lint findings, skipped lines and differences from a plan's round trip, or `None` if
/// there are none.
fn differences(name: &str, plan: &Plan) -> Option<String> {
    let graph = graph(plan);
    // A tree may deliberately ask for these pitfalls.
    let asked = ["stop-timeout-infinity", "kill-mode-process"];
    let found = lint(&graph).into_iter().filter(|finding| !asked.contains(&finding.pitfall.name));
    let found: Vec<String> = found.map(|finding| finding.to_string()).collect();
    let imported = import::import(&graph, None).expect("there are services");
    let left = imported
        .left
        .iter()
        .map(|left| format!("left: {}: {}={}", left.unit, left.key, left.value));
    let (before, after) = (describe_plan(plan), describe_plan(&plan_of(&imported.text)));
    let pairs = before.lines().zip(after.lines()).filter(|(a, b)| a != b);
    let lines = pairs.take(3).map(|(a, b)| format!("- {a}\n+ {b}"));
    let all: Vec<String> = found.into_iter().chain(left).chain(lines).collect();
    (!all.is_empty() || before != after).then(|| format!("{name}:\n{}", all.join("\n")))
}

#[test]
fn the_example_trees_survive_a_round_trip_through_units() {
    for name in ["minimal.toml", "acs.toml", "acs-real.toml", "grid.toml", "integral.toml"] {
        let plan = plan(&repository("supervisors").join(name));
        if let Some(differences) = differences(name, &plan) {
            panic!("{differences}");
        }
    }
}

#[test]
fn an_external_child_survives_a_round_trip_through_units() {
    let plan = plan(&repository("tests/config/acs-cdb/sample/expected/dome01/acs.toml"));
    assert_eq!(differences("dome01", &plan), None);
}

#[test]
fn acs_trees_become_one_unit_for_each_service_by_default() {
    let imported = ["gas01", "dome01"]
        .map(|host| format!("tests/config/acs-cdb/sample/expected/{host}/acs.toml"));
    for file in imported.iter().map(String::as_str).chain(["supervisors/acs-real.toml"]) {
        let options = Options { mode: Mode::Auto, ..options() };
        let choices = units::generate(&plan(&repository(file)), &options).expect("units").choices;
        assert!(choices.iter().all(|choice| choice.mode == Mode::Native), "{file}: {choices:?}");
    }
}

#[test]
fn importing_only_the_root_unit_gives_the_whole_tree() {
    let worker = |id: &str| format!("[[child.child]]\nid = {id:?}\ncommand = \"/bin/sleep 1\"\n");
    let plan =
        plan_of(&format!("id = \"t\"\n[[child]]\nid = \"s\"\n{}{}", worker("a"), worker("b")));
    let tree = |unit| import::import(&graph_requesting(&plan, unit), None).expect("a tree").text;
    for unit in ["t.service", "t.target"] {
        assert_eq!(tree(Some(unit)), tree(None), "{unit}");
    }
}

#[test]
fn the_owner_and_mode_of_log_files_survive_a_round_trip_through_units() {
    let plan = plan_of(
        r#"id = "t"
[[child]]
id = "a"
command = "/bin/sleep 1"
user = "nobody"
output = { file = "/var/log/out.log", group = "adm" }
stderr = { file = "/var/log/errors.log", user = "games", mode = "0600" }
"#,
    );
    for unit in [None, Some("t.target")] {
        let text = import::import(&graph_requesting(&plan, unit), None).expect("a tree").text;
        assert!(
            text.contains(r#"output = { file = "/var/log/out.log", group = "adm" }"#),
            "{text}"
        );
        let errors = r#"stderr = { file = "/var/log/errors.log", user = "games", mode = "0600" }"#;
        assert!(text.contains(errors), "{text}");
    }
}

#[test]
fn random_trees_survive_a_round_trip_through_units() {
    let mut wrong = Vec::new();
    for seed in 1..=200 {
        let id = format!("t{seed}");
        let plan = plan_of(&random_tree::tree(&id, &mut Random::new(seed)));
        wrong.extend(differences(&id, &plan));
    }
    assert!(wrong.is_empty(), "{} of 200\n{}", wrong.len(), wrong.join("\n"));
}

#[test]
fn optional_after_survives_a_round_trip_through_units() {
    let child = |id: &str, keys: &str| format!("[[child]]\nid = '{id}'\n{keys}\n");
    let service = |id: &str, keys: &str| child(id, &format!("command = '/bin/sleep 1'\n{keys}"));
    let waits = |plan: &Plan| -> Vec<String> {
        let all = children(&plan.tree.root).iter();
        all.map(|it| format!("{} {:?} {:?}", it.id, it.after, it.optional_after())).collect()
    };

    for earlier in [
        service("a", ""),
        service("a", "kind = 'oneshot'"),
        child("a", "kind = 'external'\nready.file = '/run/a'"),
        child("a", "[[child.child]]\nid = 'w${n}'\neach.n = 9\ncommand = '/bin/sleep 1'"),
    ] {
        for more in [String::new(), service("c", "after = ['a']\noptional_after = ['b']")] {
            let later = service("b", "optional_after = ['a']");
            let plan =
                plan_of(&format!("id = 't'\norder = 'dependencies'\n{earlier}{later}{more}"));

            let imported = import::import(&graph(&plan), None).expect("a tree");
            assert_eq!(imported.left, []);
            assert_eq!(waits(&plan_of(&imported.text)), waits(&plan), "{}", imported.text);
        }
    }
}
