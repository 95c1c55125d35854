//! A child waits for its own `after` and for that of every supervisor above it.

use crate::play::ScriptRunner;
use woodward_engine::adopt::SavedState;
use woodward_engine::view::{Row, State};

const RULES: &str = "intensity=9 period=600 initial_start=retry contains_failures";
const STOP: &str = "lock: stop, lock exit 0";
const START: &str = "lock: start, lock ready";

/// Returns a group behind an interlock, once in each order.
fn trees(group_keys: &str, driver_keys: &str) -> [String; 2] {
    [("", ""), ("order=dependencies", "after=driver")].map(|(order, after)| {
        format!(
            "supervisor t order=dependencies {RULES}
             worker t/lock probe
             worker t/bus
             supervisor t/g after=lock,bus strategy=rest_for_one {order} {group_keys} {RULES}
             worker t/g/job oneshot job restart=transient
             worker t/g/driver probe {driver_keys}
             worker t/g/homing oneshot restart=transient {after}"
        )
    })
}

/// Plays the steps, and returns the workers that were started.
fn starts(stage: &mut ScriptRunner, steps: &str) -> String {
    steps.split(", ").for_each(|step| stage.input(step));
    let output = stage.take_output();
    output.split(", ").filter_map(|it| it.strip_prefix("start ")).collect::<Vec<_>>().join(" ")
}

fn booted(tree: &str) -> ScriptRunner {
    let mut stage = ScriptRunner::new(tree);
    starts(&mut stage, "boot, lock ready, g/driver ready, g/homing exit 0, at 20000");
    stage
}

fn row(stage: &ScriptRunner, name: &str) -> Row {
    stage
        .engine
        .find(&format!("t/{name}"))
        .and_then(|id| stage.engine.row(id))
        .expect("a planned child")
}

#[test]
fn no_member_starts_while_a_dependency_of_its_group_is_down() {
    let outages = [(STOP, START), ("lock exit 1", "lock ready")];
    let occasions = [
        ("at 20000", "g/driver exit 1", "g/driver"),
        ("at 20000", "at 200000, g/driver exit 1", "g/driver"),
        ("g/driver exit 1, at 25000", "g/driver ready", "g/homing"),
        ("g/driver exit 1, g/driver exit 1, at 25000", "at 90000", "g/driver"),
        ("g/driver: hold, g/driver exit 1", "g/driver: release", "g/driver"),
    ];

    for tree in trees("", "limit=1,600,park,60000") {
        for (outage, end) in outages {
            for (before, during, waiting) in occasions {
                for daemon_dies in [false, true] {
                    let case = format!("{before}, {outage}, {during} in\n{tree}");
                    let mut stage = booted(&tree);
                    starts(&mut stage, &format!("{before}, {outage}"));
                    assert_eq!(starts(&mut stage, during), "", "{case}");
                    if daemon_dies {
                        stage = stage.succeed(&tree);
                    }

                    assert_eq!(starts(&mut stage, "at 900000, g/job due"), "", "{case}");
                    assert_eq!(
                        row(&stage, waiting).waits_for,
                        stage.engine.find("t/lock"),
                        "{case}"
                    );
                    assert_eq!(starts(&mut stage, end).replace("lock ", ""), waiting, "{case}");
                    assert_eq!(starts(&mut stage, "g/job due"), "g/job", "{case}");
                }
            }
        }
    }
}

#[test]
fn with_otp_semantics_a_member_ignores_the_dependencies_of_its_group() {
    for tree in trees("", "") {
        let mut stage = booted(&tree.replace("contains_failures", ""));
        starts(&mut stage, STOP);
        assert_eq!(starts(&mut stage, "g/driver exit 1, g/job due"), "g/driver g/job");
    }
}

#[test]
fn an_operator_can_start_or_restart_a_member_by_name() {
    for tree in trees("", "") {
        let mut stage = booted(&tree);
        starts(&mut stage, STOP);
        assert_eq!(
            starts(&mut stage, "g/driver: restart, g/driver exit 0, g/driver ready"),
            "g/driver g/homing"
        );
        assert_eq!(starts(&mut stage, "g/homing exit 0, g/driver exit 1"), "");
        assert_eq!(starts(&mut stage, "g/driver: start, g/driver ready"), "g/driver");
        assert_eq!(starts(&mut stage, START), "lock g/homing");
    }
}

#[test]
fn the_start_of_a_whole_tree_keeps_the_order() {
    for tree in trees("", "") {
        let mut stage = booted(&tree);
        starts(&mut stage, &format!("g/driver: stop, g/driver exit 0, {STOP}"));
        assert_eq!(starts(&mut stage, "t: start"), "lock");
        assert_eq!(starts(&mut stage, "lock ready"), "g/driver");
    }
}

#[test]
fn a_group_that_returns_without_a_stopped_sibling_starts_its_members() {
    for tree in trees("restart_with=bus", "") {
        let mut stage = booted(&tree);
        starts(&mut stage, STOP);
        assert_eq!(
            starts(&mut stage, "bus exit 1, g/driver exit 0, g/driver ready"),
            "bus g/driver g/homing"
        );
        assert_eq!(starts(&mut stage, "g/homing exit 0, g/driver exit 1, at 900000"), "");
    }
}

#[test]
fn a_member_of_a_following_group_starts_once_when_the_dependency_is_back() {
    for tree in trees("restart_with=lock", "") {
        let mut stage = booted(&tree);
        assert_eq!(starts(&mut stage, "lock exit 1, g/driver exit 1, at 900000"), "lock");
        assert_eq!(starts(&mut stage, "lock ready"), "g/driver");
    }
}

#[test]
fn a_hung_member_that_has_worked_beside_an_unhealthy_dependency_is_restarted() {
    for tree in trees("", "") {
        let mut stage = booted(&tree);
        starts(&mut stage, "lock check fails, at 90000");
        assert_eq!(
            starts(&mut stage, "g/driver sick, g/driver exit 0, g/driver ready"),
            "g/driver g/homing"
        );
    }
}

#[test]
fn a_member_that_fails_with_an_unhealthy_dependency_waits_for_its_check() {
    for tree in trees("", "") {
        for daemon_dies in [false, true] {
            let mut stage = booted(&tree);
            assert_eq!(starts(&mut stage, "lock check fails, at 70000, g/driver exit 1"), "");
            if daemon_dies {
                stage = stage.succeed(&tree);
            }

            assert_eq!(starts(&mut stage, "at 900000, g/job due"), "");
            assert_eq!(
                starts(&mut stage, "lock check passes, g/driver ready"),
                "g/driver g/homing"
            );
        }
    }
}

#[test]
fn an_unhealthy_dependency_keeps_no_member_down_whose_failure_it_has_not_caused() {
    for tree in trees("", "limit=1,600,park,60000") {
        for (before, occasion) in [
            ("lock check fails, at 90000", "g/driver exit 1"),
            ("g/driver exit 1, g/driver exit 1, at 25000, lock check fails", "at 90000"),
        ] {
            let mut stage = booted(&tree);
            starts(&mut stage, before);
            assert_eq!(starts(&mut stage, occasion), "g/driver", "{before}");
            assert_eq!(starts(&mut stage, "g/driver exit 1, at 900000"), "", "{before}");
        }
    }
}

#[test]
fn a_restart_is_refused_if_the_service_would_wait_for_a_stopped_dependency() {
    let mut stage = ScriptRunner::new(&format!(
        "supervisor t order=dependencies {RULES}
         worker t/lock probe
         worker t/restore oneshot restart=transient after=lock restart_with=lock
         worker t/w after=restore
         supervisor t/g after=lock order=dependencies {RULES}
         worker t/g/driver
         worker t/g/gui after=driver"
    ));
    let refused = |stage: &ScriptRunner| {
        ["w", "g/gui"].map(|name| stage.engine.refuses_restart(row(stage, name).path, false))
    };

    starts(&mut stage, &format!("boot, lock ready, restore exit 0, at 20000, {STOP}"));
    assert_eq!(refused(&stage), [true, false]);
    starts(&mut stage, "g/driver exit 1");
    assert_eq!(refused(&stage), [true, true]);
    starts(&mut stage, START);
    assert_eq!(refused(&stage), [false, false]);
}

#[test]
fn a_group_is_not_ready_while_its_first_start_is_held_back() {
    for tree in trees("", "") {
        let mut stage = ScriptRunner::new(&tree);
        starts(&mut stage, &format!("boot, lock ready, {STOP}, g/driver ready"));
        assert_eq!(row(&stage, "g").state, State::Starting);

        starts(&mut stage, &format!("{START}, g/homing exit 0"));
        assert_eq!(row(&stage, "g").state, State::Up);
    }
}

#[test]
fn a_try_that_release_0_7_has_planned_becomes_a_wait() {
    for tree in trees("", "") {
        let mut old = booted(&tree);
        starts(&mut old, &format!("{STOP}, g/driver exit 1"));

        let mut stage = ScriptRunner::new(&tree);
        (stage.now, stage.saved) = (old.now, old.engine.save());
        for saved in &mut stage.saved.paths {
            let Some(child) = &mut saved.child else { continue };
            child.starts = false;
            if saved.path == "t/g/driver" {
                child.state = SavedState::Pending { until: None };
            }
        }

        assert_eq!(starts(&mut stage, "found bus=ready, at 900000"), "");
        assert_eq!(
            starts(&mut stage, &format!("{START}, g/driver ready")),
            "lock g/driver g/homing"
        );
    }
}

#[test]
fn a_one_shot_that_is_due_again_has_not_finished() {
    let group = format!("supervisor t/g after=tune {RULES}\nworker t/g/w");
    for (client, name) in [("worker t/w after=tune", "w"), (&group, "g/w")] {
        let mut stage = ScriptRunner::new(&format!(
            "supervisor t order=dependencies {RULES}
             worker t/ioc probe
             worker t/restore oneshot restart=transient after=ioc restart_with=ioc
             worker t/tune oneshot restart=transient after=restore restart_with=restore
             worker t/job oneshot job restart=transient after=tune
             {client}"
        ));
        starts(&mut stage, "boot, ioc ready, restore exit 0, tune exit 0, at 20000");

        assert_eq!(
            starts(&mut stage, &format!("ioc exit 1, {name} exit 1, at 900000, job due")),
            "ioc"
        );
        assert_eq!(row(&stage, name).waits_for, stage.engine.find("t/ioc"));
        assert_eq!(
            starts(&mut stage, "ioc ready, restore exit 0, tune exit 1, at 990000"),
            "restore tune tune"
        );
        assert_eq!(starts(&mut stage, "tune exit 0"), name);
    }
}

#[test]
fn a_group_does_not_wait_for_a_setup_script_that_has_exited() {
    for tree in trees("", "limit=1,600,park,60000") {
        let mut stage = ScriptRunner::new(&tree.replace("t/bus", "t/bus restart=transient"));
        starts(&mut stage, "boot, lock ready, bus exit 0");
        assert_eq!(starts(&mut stage, "g/driver ready, g/homing exit 0, at 20000"), "g/homing");
        assert_eq!(starts(&mut stage, "g/job due, g/driver exit 1"), "g/job g/driver");

        starts(&mut stage, "g/driver exit 1, at 25000");
        assert_eq!(row(&stage, "g/driver").state, State::Parked);
    }
}

#[test]
fn a_group_waits_for_a_transient_dependency_that_has_a_probe_or_was_stopped() {
    for tree in trees("", "") {
        let tree = tree
            .replace("t/bus", "t/bus restart=transient")
            .replace("t/lock", "t/lock restart=transient");
        for outage in ["lock exit 0", "bus: stop, bus exit 0"] {
            let mut stage = booted(&tree);
            assert_eq!(
                starts(&mut stage, &format!("{outage}, g/driver exit 1, at 900000")),
                "",
                "{outage}"
            );
        }
    }
}

#[test]
fn an_apply_during_an_outage_replaces_only_the_members_that_were_running() {
    for tree in trees("", "") {
        for (before, steps, expected) in [
            (
                STOP,
                "apply of new, g/driver exit 0, g/driver started, g/driver ready, g/driver exit 1",
                "g/driver",
            ),
            (STOP, "apply of new, apply of old, g/driver exit 0", "g/driver"),
            (
                STOP,
                "apply of new, g/driver exit 0, g/driver started, g/driver exit 1, apply of old",
                "g/driver g/driver",
            ),
            (STOP, "g/driver exit 1, apply of new", ""),
            ("lock exit 1", "apply of new, g/driver exit 0", ""),
        ] {
            let mut stage = booted(&tree);
            stage.add_plan("old", &tree);
            stage.add_plan("new", &tree.replace("driver probe", "driver probe key=1"));
            starts(&mut stage, before);
            assert_eq!(
                starts(&mut stage, &format!("{steps}, at 900000")),
                expected,
                "{steps} in\n{tree}"
            );
        }
    }
}

#[test]
fn an_apply_during_an_outage_runs_the_migration_that_running_members_need() {
    for (order, after) in [("", ""), ("order=dependencies", "after=migrate")] {
        for (pool, steps) in [
            ("", "g/b exit 0, g/a exit 0, g/migrate started, g/migrate exit 0, g/a started"),
            (
                "pool=1",
                "g/migrate started, g/migrate exit 0, g/a exit 0, g/a started, at 40000, g/b exit 0",
            ),
        ] {
            let tree = |key: &str| {
                format!(
                    "supervisor t order=dependencies {RULES}
                     worker t/lock
                     supervisor t/g after=lock {order} {RULES}
                     worker t/g/migrate oneshot restart=transient {key}
                     worker t/g/a {after} {pool} {key}
                     worker t/g/b {after} {pool} {key}"
                )
            };
            let mut stage = ScriptRunner::new(&tree(""));
            stage.add_plan("new", &tree("key=1"));
            starts(&mut stage, &format!("boot, g/migrate exit 0, at 20000, {STOP}"));

            let started = starts(&mut stage, &format!("apply of new, {steps}"));
            assert_eq!(started, "g/migrate g/a g/b", "{order} {pool}");
        }
    }
}

#[test]
fn an_apply_during_an_outage_repeats_no_unchanged_one_shot() {
    for (order, after) in [("", ["", ""]), ("order=dependencies", ["after=driver", "after=homing"])]
    {
        for (homing, path) in [
            (format!("worker t/g/homing {}", after[0]), "g/homing"),
            (
                format!("supervisor t/g/homing {} {RULES}\nworker t/g/homing/x", after[0]),
                "g/homing/x",
            ),
        ] {
            let tree = format!(
                "supervisor t order=dependencies {RULES}
                 worker t/lock probe
                 supervisor t/g after=lock strategy=rest_for_one {order} {RULES}
                 worker t/g/driver
                 {homing} oneshot restart=transient
                 worker t/g/scan {}",
                after[1]
            );
            let mut stage = ScriptRunner::new(&tree);
            stage.add_plan("new", &tree.replace("t/g/driver", "t/g/driver key=1"));
            starts(&mut stage, &format!("boot, lock ready, {path} exit 0, at 20000, {STOP}"));

            let during = starts(
                &mut stage,
                "apply of new, g/scan exit 0, g/driver exit 0, g/driver started, at 900000",
            );
            assert_eq!(during, "g/driver", "{tree}");
            assert_eq!(starts(&mut stage, START), format!("lock {path}"), "{tree}");
            starts(&mut stage, &format!("{path} exit 0"));
            assert_eq!(row(&stage, "g/scan").state, State::Up, "{tree}");
        }
    }
}
