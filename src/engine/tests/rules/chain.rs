//! A failure is charged to its cause through the whole chain of `after`.

use crate::play::{ScriptRunner, check_apply};
use woodward_engine::view::{Row, State};

const ROOT: &str = "supervisor t order=dependencies intensity=1 period=600 contains_failures";

/// A tree in which `worker` depends on `db` indirectly.
struct Shape {
    tree: String,
    db: &'static str,
    worker: &'static str,
}

fn shapes() -> Vec<Shape> {
    let shape = |db, worker, children: &str| {
        let children = children
            .replace("; ", "\n")
            .replace("RULES", "intensity=1 period=600 contains_failures");
        Shape { tree: format!("{ROOT}\n{children}"), db, worker }
    };
    let migration = |restart| {
        format!(
            "worker t/db probe; worker t/m oneshot restart={restart} after=db; worker t/w after=m"
        )
    };
    vec![
        shape("db", "w", &migration("transient")),
        shape("db", "w", &migration("temporary")),
        shape("db", "w", "worker t/db probe; worker t/api after=db; worker t/w after=api"),
        shape(
            "db",
            "s/w",
            "worker t/db probe; worker t/api after=db; supervisor t/s after=api RULES; worker t/s/w",
        ),
        shape("d/db", "w", "supervisor t/d RULES; worker t/d/db probe; worker t/w after=d"),
        shape(
            "d/db",
            "s/w",
            "supervisor t/d RULES; worker t/d/db probe; supervisor t/s after=d RULES; worker t/s/w",
        ),
    ]
}

impl Shape {
    /// Boots the tree and plays the steps, which are separated by commas.
    fn after(&self, steps: &str) -> ScriptRunner {
        let mut stage = ScriptRunner::new(&self.tree);
        self.play(&mut stage, "boot, DB ready");
        if self.tree.contains("oneshot") {
            stage.input("m exit 0");
        }
        self.play(&mut stage, steps);
        stage
    }

    /// Returns the output of the steps.
    fn play(&self, stage: &mut ScriptRunner, steps: &str) -> String {
        stage.take_output();
        self.spell(steps).split(", ").for_each(|step| stage.input(step));
        stage.take_output()
    }

    #[track_caller]
    fn check(&self, stage: &mut ScriptRunner, steps: &str, expected: &str) {
        assert_eq!(
            self.play(stage, steps),
            self.spell(expected),
            "after {steps} in\n{}",
            self.tree
        );
    }

    fn spell(&self, text: &str) -> String {
        text.replace("DB", self.db).replace("WORKER", self.worker)
    }
}

fn row(stage: &ScriptRunner, name: &str) -> Row {
    stage
        .engine
        .find(&format!("t/{name}"))
        .and_then(|id| stage.engine.row(id))
        .expect("a planned child")
}

#[test]
fn a_worker_waits_for_a_stopped_indirect_dependency_even_across_daemons() {
    for shape in all_shapes() {
        for daemon_dies in [false, true] {
            let mut stage = shape.after("DB: stop, DB exit 0");
            shape.check(&mut stage, "WORKER exit 1, at 59000", "WORKER blames DB");
            if daemon_dies {
                stage = stage.succeed(&shape.tree);
            }

            let worker = row(&stage, shape.worker);
            assert_eq!(
                (worker.state, worker.waits_for),
                (State::Waiting, Some(row(&stage, shape.db).path))
            );
            shape.check(&mut stage, "DB: start", "start DB");
            shape.check(&mut stage, "DB ready", "reply ok, start WORKER");
            shape.check(&mut stage, "WORKER exit 1", "restart WORKER 1, start WORKER");
        }
    }
}

#[test]
fn a_worker_stops_before_an_indirect_dependency_even_across_daemons() {
    for shape in shapes() {
        for daemon_dies in [false, true] {
            let mut stage = shape.after("at 1000");
            if daemon_dies {
                stage = stage.succeed(&shape.tree);
            }

            shape.check(&mut stage, "t: stop_tree", "ask WORKER 5000");
        }
    }
}

#[test]
fn the_stop_order_outlasts_several_removed_children() {
    let tree = format!(
        "{ROOT}
         worker t/db
         worker t/m oneshot restart=temporary after=db
         worker t/n oneshot restart=temporary after=m
         worker t/w after=n"
    );
    for daemon_dies in [false, true] {
        let mut stage = ScriptRunner::new(&tree);
        for step in ["boot", "m exit 0", "n exit 0"] {
            stage.input(step);
        }
        if daemon_dies {
            stage = stage.succeed(&tree);
        }
        stage.take_output();

        stage.input("t: stop_tree");
        assert_eq!(stage.take_output(), "ask w 5000");
        stage.input("w exit 0");
        assert_eq!(stage.take_output(), "ask db 5000");
    }
}

#[test]
fn children_that_stop_in_turn_still_stop_before_their_dependencies() {
    for (keys, order) in [("", ["c", "b", "a"]), ("after=c", ["b", "a", "c"])] {
        let tree = format!("{ROOT} stops_in_turn\nworker t/a {keys}\nworker t/b\nworker t/c");
        let mut stage = ScriptRunner::new(&tree);
        stage.input("boot");
        stage.take_output();

        stage.input("t: stop_tree");
        for child in order {
            assert_eq!(stage.take_output(), format!("ask {child} 5000"));
            stage.input(&format!("{child} exit 0"));
        }
    }
}

/// Returns the shapes in which the worker or its supervisor names the dependency.
fn declared_shapes() -> [Shape; 2] {
    let group = "supervisor t/s after=db intensity=1 period=600 contains_failures\nworker t/s/w";
    [("w", "worker t/w after=db"), ("s/w", group)].map(|(worker, rest)| Shape {
        tree: format!("{ROOT}\nworker t/db probe\n{rest}"),
        db: "db",
        worker,
    })
}

fn all_shapes() -> Vec<Shape> {
    shapes().into_iter().chain(declared_shapes()).collect()
}

#[test]
fn a_worker_waits_until_a_dependency_passes_its_check_again() {
    for shape in all_shapes() {
        for restart in ["at 59001", "DB: restart, DB exit 0, DB ready"] {
            let mut stage = shape.after("DB check fails");
            shape.check(&mut stage, "WORKER exit 1, at 59000", "WORKER blames DB");
            assert!(!shape.play(&mut stage, restart).contains(&shape.spell("start WORKER")));

            shape.check(&mut stage, "DB check passes", "start WORKER");
            shape.check(&mut stage, "WORKER exit 1", "restart WORKER 1, start WORKER");
        }
    }
}

#[test]
fn a_new_daemon_keeps_a_worker_waiting_for_a_dependency_that_fails_its_check() {
    for shape in all_shapes() {
        let mut stage = shape.after("DB check fails, WORKER exit 1, at 59000").succeed(&shape.tree);

        let worker = row(&stage, shape.worker);
        assert_eq!(
            (worker.state, worker.waits_for),
            (State::Waiting, Some(row(&stage, shape.db).path))
        );
        shape.check(&mut stage, "DB check passes", "start WORKER");
    }
}

#[test]
fn a_worker_exceeds_its_limit_only_after_its_dependency_has_been_checked() {
    for shape in all_shapes() {
        for (result, expected) in [("fails", "WORKER blames DB"), ("passes", "limit ")] {
            let mut stage = shape.after("WORKER exit 1, WORKER exit 1, DB checking");
            shape.check(&mut stage, "at 5500", "");

            let output = shape.play(&mut stage, &format!("DB check {result}, at 7000"));
            assert!(output.starts_with(&shape.spell(expected)), "{output} in\n{}", shape.tree);
        }
    }
}

#[test]
fn a_sigkill_soon_after_the_restart_of_a_dependency_is_counted() {
    for shape in all_shapes() {
        let mut stage = shape.after("DB: restart, DB exit 0, DB ready, at 2000");
        shape.check(&mut stage, "WORKER signal 9", "restart WORKER 1, start WORKER");
    }
}

#[test]
fn an_unhealthy_worker_is_stopped_and_waits() {
    for shape in all_shapes() {
        let mut stage = shape.after("DB: stop, DB exit 0");
        shape.check(&mut stage, "WORKER sick, WORKER exit 0", "WORKER blames DB, ask WORKER 5000");
        shape.check(&mut stage, "DB: start, DB ready", "start DB, reply ok, start WORKER");
    }
}

#[test]
fn failures_just_before_the_crash_of_an_indirect_dependency_are_taken_back() {
    for shape in all_shapes() {
        let mut stage = shape.after("WORKER exit 1, WORKER exit 1, at 500");
        shape.check(&mut stage, "DB exit 1, at 5000", "WORKER blames DB, restart DB 1, start DB");
        shape.check(&mut stage, "DB ready", "start WORKER");
    }
}

#[test]
fn a_late_failure_is_excused_once_and_a_crash_loop_is_counted() {
    for shape in shapes() {
        let mut stage = shape.after("DB: restart, DB exit 0, DB ready, at 300000");
        shape.check(&mut stage, "WORKER exit 1", "WORKER blames DB, start WORKER");
        shape.check(&mut stage, "WORKER exit 1", "restart WORKER 1, start WORKER");
        assert!(shape.play(&mut stage, "WORKER exit 1, at 301000").starts_with("limit "));
    }
}

#[test]
fn workers_that_notice_a_restart_after_hours_do_not_stop_the_tree() {
    check_apply(
        &format!("{ROOT}\nworker t/db\nworker t/a after=db\nworker t/b after=db"),
        &[],
        "boot => open t, start db, start a, start b, ready t, reply ok
         db: restart => restart db 0, ask db 5000
         db exit 0 => start db, reply ok
         at 36000000 =>
         a exit 1 => restart a 1, start a
         b exit 1 => b blames db, start b",
    );
}

#[test]
fn a_worker_that_has_long_run_without_the_dependency_gets_another_try() {
    for shape in shapes() {
        let mut stage = shape.after("DB: stop, DB exit 0, at 60000");
        shape.check(&mut stage, "WORKER exit 1", "WORKER blames DB, start WORKER");
        shape.check(&mut stage, "WORKER exit 1", "WORKER blames DB");
    }
}

#[test]
fn a_worker_is_tried_each_minute_without_an_inferred_dependency_even_across_daemons() {
    for shape in shapes() {
        for outage in ["DB: stop, DB exit 0", "DB check fails"] {
            let mut stage = shape.after(outage);
            for minute in 1..6 {
                shape.check(
                    &mut stage,
                    &format!("WORKER exit 1, at {}", minute * 60_000 - 1),
                    "WORKER blames DB",
                );
                if minute == 3 {
                    stage = stage.succeed(&shape.tree);
                }
                shape.check(&mut stage, &format!("at {}", minute * 60_000), "start WORKER");
            }
        }
    }
}

#[test]
fn a_named_dependency_holds_a_worker_back_without_a_limit() {
    for shape in declared_shapes() {
        for (outage, checks) in [("DB: stop, DB exit 0", 0), ("DB check fails", 1)] {
            let mut stage = shape.after(outage);
            shape.check(&mut stage, "WORKER exit 1, at 900000", "WORKER blames DB");
            assert_eq!(stage.engine.awaited_checks().len(), checks);
        }
    }
}

#[test]
fn an_attempt_is_not_counted_if_the_dependency_returns_too_late_for_it() {
    for shape in shapes() {
        for (outage, end) in
            [("DB: restart, DB exit 0", "DB ready"), ("DB check fails", "DB check passes")]
        {
            let mut stage = shape.after(&format!("{outage}, WORKER exit 1, at 65000, {end}"));
            shape.check(&mut stage, "WORKER exit 1", "WORKER blames DB, start WORKER");
            shape.check(&mut stage, "WORKER exit 1", "restart WORKER 1, start WORKER");
        }
    }
}

/// Returns a shape whose worker comes after a supervisor with the services `db` and `other`.
fn group(db_keys: &str) -> Shape {
    let tree = format!(
        "{ROOT}\nsupervisor t/d\nworker t/d/other\nworker t/d/db {db_keys}\nworker t/w after=d"
    );
    Shape { tree, db: "d/db", worker: "w" }
}

#[test]
fn the_retries_of_a_dependency_do_not_reset_the_time_for_which_a_worker_has_done_without_it() {
    let shape = group("limit=0,600,park,50000");
    let mut stage = shape.after("at 20000, DB exit 1, at 71000, DB exit 1, at 80000");
    shape.check(&mut stage, "WORKER exit 1", "WORKER blames DB, start WORKER");
}

#[test]
fn a_worker_returns_with_its_dependency_although_an_unused_one_stays_down() {
    let shape = group("probe");
    let mut stage = shape.after("d/other: stop, d/other exit 0, at 90000, DB: restart, DB exit 0");
    shape.check(&mut stage, "WORKER exit 1", "WORKER blames DB");
    shape.check(&mut stage, "DB ready", "reply ok, start WORKER");
}

#[test]
fn a_service_that_waits_for_an_inferred_dependency_delays_its_supervisor_only_for_a_minute() {
    for (keys, expected) in [("probe", State::Up), ("oneshot restart=transient", State::Waiting)] {
        let mut stage = ScriptRunner::new(&format!(
            "{ROOT}
             worker t/db
             worker t/api after=db
             supervisor t/s after=api order=dependencies initial_start=retry contains_failures
             worker t/s/w {keys}
             worker t/s/next after=w
             worker t/gui after=s"
        ));
        for step in ["boot", "db: stop", "db exit 0", "s/w exit 1", "at 60000", "s/w exit 1"] {
            stage.input(step);
        }
        assert_eq!(row(&stage, "gui").state, expected, "{keys}");
    }
}

#[test]
fn an_apply_that_removes_the_dependency_ends_the_wait() {
    for shape in all_shapes() {
        let mut stage = shape.after("DB: stop, DB exit 0, WORKER exit 1");
        stage.add_plan("new", &shape.tree.replace("after=db", "").replace("after=d", ""));
        shape.check(&mut stage, "apply of new", "start WORKER, reply ok");
    }
}

#[test]
fn services_that_a_supervisor_can_do_without_are_not_blamed() {
    check_apply(
        &format!(
            "{ROOT}
             supervisor t/d
             worker t/d/tool manual
             worker t/d/setup restart=transient
             worker t/d/a pool=1
             worker t/d/b pool=1
             worker t/w after=d"
        ),
        &[],
        "boot => open t, open d, start d/setup, start d/a, start d/b, ready d, start w, ready t, reply ok
         d/setup exit 0 =>
         d/a: stop => ask d/a 5000
         w exit 1 => restart w 1, start w",
    );
}
