//! Tests of the supervision lines generated for small trees. `tests/systemd/units` checks their
//! behaviour on a real systemd.

use std::path::PathBuf;

use woodward_model::tree;

use super::*;
use crate::units::{Mode, Release, Scope, Section};

/// Renders a tree with OTP's defaults. `children` is the rest of the tree file.
fn units(children: &str, release: u32) -> Vec<Unit> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("t.toml");
    std::fs::write(
        &file,
        format!("id = \"t\"\nsemantics = \"otp\"\ninitial_start = \"retry\"\n{children}"),
    )
    .unwrap();
    let plan = tree::load(&file, &tree::Options::default()).unwrap().0;
    let options = Options {
        mode: Mode::Native,
        release: Release(release),
        scope: Scope::System,
        prefix: String::new(),
        source: PathBuf::from("/etc/woodward/trees/t.toml"),
        program: PathBuf::from("/usr/bin/woodward"),
        environment: Vec::new(),
        vars: Vec::new(),
        accepted: Vec::new(),
    };
    render(&plan, &options).unwrap().units
}

fn child(id: &str, keys: &str) -> String {
    format!("[[child]]\nid = \"{id}\"\ncommand = [\"sleep\", \"1000\"]\n{keys}\n")
}

fn abc(strategy: &str, keys: &str) -> Vec<Unit> {
    let children: String = ["a", "b", "c"].iter().map(|id| child(id, keys)).collect();
    units(&format!("strategy = \"{strategy}\"\n{children}"), 252)
}

/// Returns the words of all lines with this key, sorted.
fn words(units: &[Unit], name: &str, section: Section, key: &str) -> Vec<String> {
    let unit =
        units.iter().find(|unit| unit.name == name).unwrap_or_else(|| panic!("there is no {name}"));
    let mut words: Vec<String> =
        unit.values(section, key).flat_map(str::split_whitespace).map(str::to_owned).collect();
    words.sort();
    words
}

#[test]
fn the_strategy_is_expressed_with_part_of() {
    let check = |strategy: &str, of_b: &[&str]| {
        let units = abc(strategy, "");
        assert_eq!(words(&units, "t-b.service", Section::Unit, "PartOf"), of_b, "{strategy}");
    };
    check("one_for_one", &["t.service"]);
    check("rest_for_one", &["t-a.service", "t.service"]);
    check("one_for_all", &["t-a.service", "t-c.service", "t.service"]);
}

#[test]
fn each_child_starts_after_all_earlier_siblings() {
    let units = abc("one_for_one", "");
    let behind = words(&units, "t-c.service", Section::Unit, "After");
    assert_eq!(behind, ["blk-availability.service", "t-a.service", "t-b.service", "t.service"]);
}

#[test]
fn restart_types_map_to_systemd_and_clean_signals_are_forced() {
    let check = |restart: &str, line: &str, forced: bool| {
        let units = units(&child("a", &format!("restart = \"{restart}\"")), 252);
        assert_eq!(words(&units, "t-a.service", Section::Service, "Restart"), [line], "{restart}");
        let force = words(&units, "t-a.service", Section::Service, "RestartForceExitStatus");
        assert_eq!(force.iter().any(|word| word == "SIGHUP"), forced, "{restart}: {force:?}");
    };
    check("permanent", "always", false);
    check("transient", "on-failure", true);
    check("temporary", "no", false);
}

#[test]
fn a_temporary_child_does_not_restart_its_siblings() {
    let b = child("b", "restart = \"temporary\"");
    let units = units(&format!("strategy = \"one_for_all\"\n{}{b}", child("a", "")), 252);
    assert_eq!(words(&units, "t-a.service", Section::Unit, "PartOf"), ["t.service"]);
}

#[test]
fn every_service_has_a_start_limit_or_a_restart_delay() {
    let units = abc("rest_for_one", "");
    let services: Vec<_> = units.iter().filter(|unit| unit.name.ends_with(".service")).collect();
    assert!(services.len() >= 3, "each of the three children has a service");
    for unit in services {
        let limit = unit.values(Section::Unit, "StartLimitIntervalSec");
        let brakes: Vec<&str> = limit.chain(unit.values(Section::Service, "RestartSec")).collect();
        assert_eq!(
            brakes,
            if unit.name == "t.service" { ["0", "1s"] } else { ["3s", "0"] },
            "{}",
            unit.name
        );
    }
}

#[test]
fn the_admission_command_carries_the_restart_settings() {
    let check = |keys: &str, words: &str| {
        let units = units(&child("a", keys), 252);
        let unit = units.iter().find(|unit| unit.name == "t-a.service").unwrap();
        let found: Vec<&str> = unit.values(Section::Service, "ExecCondition").collect();
        let asked = "-+/usr/bin/woodward units admit %t/woodward-units/t %n";
        assert_eq!(
            found,
            [format!("{asked}{words} --trial-until-ready --verified-later")],
            "{keys}"
        );
    };
    check("", " --intensity=1 --period=5s");
    check("restart = \"temporary\"", "");
    check(
        "limit = { intensity = 2, period = \"1m\", exhausted = \"park\" }",
        " --limit-intensity=2 --limit-period=1m --limit-exhausted=park",
    );
}

#[test]
fn each_service_and_supervisor_has_one_file_and_the_tree_a_target() {
    let below = format!(
        "[[child]]\nid = \"s\"\n{}",
        child("c", "").replace("[[child]]", "[[child.child]]")
    );
    let units = units(&format!("{}{below}", child("a", "")), 252);
    let names: Vec<&str> = units.iter().map(|unit| unit.name.as_str()).collect();
    assert_eq!(names, ["t.service", "t.target", "t-a.service", "t-s.service", "t-s-c.service"]);
}

/// Renders a complete tree file in auto mode.
fn render_auto(text: &str) -> Rendering {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("t.toml");
    std::fs::write(&file, text).unwrap();
    let plan = tree::load(&file, &tree::Options::default()).unwrap().0;
    crate::units::generate(&plan, &crate::units::tests::options()).unwrap()
}

#[test]
fn a_failover_group_is_supervised_regardless_of_exhausted() {
    for exhausted in ["failover", "exit", "park", "reboot"] {
        let group = "[failover]\nnodes = [\"a\", \"b\"]";
        let text = format!("id = \"t\"\nexhausted = \"{exhausted}\"\n{group}\n{}", child("a", ""));
        let rendering = render_auto(&text);
        assert_eq!(rendering.choices[0].mode, Mode::Supervised, "{exhausted}");
        assert_eq!(rendering.units.len(), 1, "{exhausted}");
    }
}

#[test]
fn colliding_socket_unit_names_make_the_tree_supervised() {
    let listen =
        |name: &str, port: u16| format!("{{ stream = \"127.0.0.1:{port}\", name = \"{name}\" }}");
    let web =
        child("web", &format!("listen = [{}, {}]", listen("http", 8001), listen("admin", 8002)));
    let check = |other: &str, mode: Mode| {
        let other = child(other, &format!("listen = [{}]", listen("x", 8003)));
        let rendering = render_auto(&format!("id = \"t\"\n{web}{other}"));
        assert_eq!(rendering.choices[0].mode, mode, "{:?}", rendering.choices);
    };
    check("web-admin", Mode::Supervised);
    check("web-other", Mode::Native);
}

#[test]
fn a_multiline_description_becomes_one_line() {
    let head = "id = \"t\"\ndescription = \"\"\"\nAll of\nthe site.\n\"\"\"";
    for group in ["", "[failover]\nnodes = [\"a\", \"b\"]"] {
        let rendering = render_auto(&format!("{head}\n{group}\n{}", child("a", "")));
        let found: Vec<&str> = rendering.units[0].values(Section::Unit, "Description").collect();
        assert_eq!(found, ["All of the site."], "{group}");
    }
}
