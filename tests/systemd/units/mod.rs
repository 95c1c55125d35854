//! The differential test: runs the same trees with the same incidents under woodward and as native
//! units on a real systemd, and compares what the processes observed.
//!
//! ```text
//! tree ─┬─ woodward run ──── processes ── log ─┐
//!       └─ units ─ systemd ─ processes ── log ─┴─ equal, or a named deviation
//! ```
//!
//! The trees in `random_tree` have OTP's semantics, and the order of their events is compared.
//! Those in `ordinary` have the default semantics and the keys of real sites, and an administrator
//! works on them.

mod absent_hardware;
mod acs;
mod applies;
mod apply_order;
pub mod bed;
mod boot;
mod containers;
mod deviations;
mod environment;
mod equal;
mod escaping;
mod external;
mod failures;
mod field;
mod followers;
mod incident;
mod keys;
mod operator;
mod output;
mod parked_status;
mod plain;
mod plain_returns;
mod private_environment;
mod process;
pub mod random_tree;
mod ready;
mod releases;
mod restarts;
mod shape;
mod shutdown;
mod sides;
mod sockets;
mod stack;
mod stand_ins;
mod start_scripts;
mod surroundings;
mod trace;
mod user;
mod verbs;

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use woodward::internal::tree::{self, Plan};
use woodward::internal::units::{self, Mode, Options, Release, Rendering, Scope};

use self::bed::Bed;
use self::field::{Against, Case, Verdict};
use crate::support::bed::{program, repository};
use crate::support::random::Random;

fn wait(what: &str, condition: impl FnMut() -> bool) {
    crate::support::wait::Deadline::long().until(what, condition);
}

/// Loads a tree from text.
fn plan(id: &str, text: &str) -> Plan {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let file = dir.path().join(format!("{id}.toml"));
    std::fs::write(&file, text).expect("a tree can be written");
    load(&file)
}

fn load(file: &Path) -> Plan {
    match tree::load(file, &tree::Options::default()) {
        Ok((plan, _)) => plan,
        Err(errors) => panic!("{}: {errors:?}", file.display()),
    }
}

/// Returns the release of the systemd under test.
pub(super) fn release() -> Release {
    std::env::var("UNITS_RELEASE")
        .map_or_else(|_| Release::default(), |r| r.parse().expect("a release"))
}

fn options() -> Options {
    Options {
        mode: Mode::Native,
        release: release(),
        scope: Scope::System,
        prefix: String::new(),
        source: PathBuf::from("/proof/tree.toml"),
        program: PathBuf::from("/usr/bin/woodward"),
        vars: Vec::new(),
        environment: Vec::new(),
        accepted: Vec::new(),
    }
}

fn render(plan: &Plan) -> Rendering {
    render_with(plan, &options())
}

fn render_with(plan: &Plan, options: &Options) -> Rendering {
    units::generate(plan, options).expect("every tree can be rendered")
}

fn env_number(variable: &str, default: u64) -> u64 {
    std::env::var(variable).map_or(default, |text| text.parse().expect("a number"))
}

/// Prints how much was compared, and fails if any tree behaved differently.
fn check(verdicts: &[Verdict]) {
    let same: usize = verdicts.iter().map(|v| v.same).sum();
    let wrong: Vec<&Verdict> = verdicts.iter().filter(|v| !v.wrong.is_empty()).collect();
    println!("{} trees, {same} incidents the same, {} trees wrong", verdicts.len(), wrong.len());
    let texts: Vec<String> = wrong.iter().map(|v| format!("==== {}\n{}", v.id, v.wrong)).collect();
    assert!(wrong.is_empty(), "\n{}", texts.join("\n"));
}

/// Compares `count` random trees, beginning at `seed`, in batches of 24.
fn random_trees(
    tree: fn(&str, &mut Random) -> String,
    seed: u64,
    count: u64,
    against: Against,
) -> Vec<Verdict> {
    let mut bed = Bed::up();
    let all: Vec<u64> = (seed..seed + count).collect();
    let case = |seed: &u64| {
        let mut random = Random::new(*seed);
        let id = format!("t{seed}");
        Case { text: tree(&id, &mut random), id, incidents: 7, random }
    };
    let some = all.chunks(24).map(|some| some.iter().map(case).collect());
    some.flat_map(|cases| field::run(&mut bed, cases, against)).collect()
}

#[test]
fn random_trees_behave_the_same_as_units() {
    let (seed, count) = (env_number("UNITS_SEED", 1), env_number("UNITS_TREES", 24));
    check(&random_trees(random_tree::tree, seed, count, Against::Units(|_, text| text)));
}

#[test]
fn realistic_random_trees_behave_the_same_as_units() {
    let (seed, count) = (env_number("UNITS_SEED", 1), env_number("UNITS_TREES", 24));
    let verdicts =
        random_trees(random_tree::realistic_tree, seed, count, Against::Units(|_, text| text));
    check(&verdicts);
    let total = |count: fn(&Verdict) -> usize| verdicts.iter().map(count).sum::<usize>();
    let (failures, log_files) =
        (total(|verdict| verdict.failed_starts), total(|verdict| verdict.log_files));
    println!("{failures} incidents had a failed start, and {log_files} log files were compared");
    assert!(failures > 0 && log_files > 0);
}

#[test]
fn random_trees_with_followers_behave_the_same_as_units() {
    let (seed, count) = (env_number("UNITS_SEED", 1), env_number("UNITS_TREES", 24));
    check(&random_trees(
        random_tree::tree_with_followers,
        seed,
        count,
        Against::Units(|_, text| text),
    ));
}

#[test]
fn ordinary_random_trees_behave_the_same_as_units() {
    let (seed, count) = (env_number("UNITS_SEED", 1), env_number("UNITS_TREES", 24));
    let scripts = format!("{}:/opt/compare", repository("tests/systemd/units/ordinary").display());
    let scale = format!(
        "WOODWARD_TEST_SCALE={}",
        crate::support::wait::scaled(Duration::from_secs(1)).as_secs_f64()
    );

    for first in (seed..seed + count).step_by(12) {
        let mut bed = Command::new(repository("tests/beds/systemd/systemd-bed"));
        bed.args([
            "run",
            "-n",
            &format!("ordinary-{}-{first}", std::process::id()),
            "--bind-ro",
            &scripts,
        ]);
        bed.args(["-b", &format!("{}:/usr/bin/woodward", program().display())]);
        bed.args(["--", "env", &scale, "python3", "-B", "/opt/compare/compare.py"]);
        bed.args([first, (seed + count - first).min(12)].map(|number| number.to_string()));

        let output = bed.output().expect("the bed can be started");
        let text =
            String::from_utf8_lossy(&output.stdout) + String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{text}");
        println!("{text}");
    }
}

/// Runs each tree in `supervisors/` several times, with different incidents each time.
#[test]
fn the_example_trees_behave_the_same_as_units() {
    let mut bed = Bed::up();
    let files = std::fs::read_dir(repository("supervisors")).expect("supervisors can be listed");
    let mut trees: Vec<PathBuf> = files.map(|entry| entry.expect("an entry").path()).collect();
    trees.retain(|path| path.extension().is_some_and(|ending| ending == "toml"));
    trees.sort();
    assert!(trees.len() > 1, "{trees:?}");
    let mut cases = Vec::new();
    for file in trees {
        let tree = load(&file).tree;
        let name = file.file_stem().expect("a name").to_string_lossy().replace('-', "_");
        for seed in 0..4 {
            let id = format!("{name}{seed}");
            cases.push(Case {
                text: stand_ins::text(&tree, &id),
                id,
                incidents: 14,
                random: Random::new(seed),
            });
        }
    }
    check(&field::run(&mut bed, cases, Against::Units(|_, text| text)));
}

#[test]
fn two_runs_under_woodward_show_no_difference() {
    check(&random_trees(random_tree::tree, 1000, env_number("UNITS_TREES", 8), Against::Itself));
}
