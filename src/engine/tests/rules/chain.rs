//! A failure is charged to its cause through the whole chain of `after`.

use crate::play::{ScriptRunner, check_apply};
use woodward_engine::view::{Row, State};
use woodward_engine::{Effect, Event, Exit};

const ROOT: &str = "supervisor t order=dependencies intensity=1 period=600 contains_failures";

/// A tree in which `worker` depends on `db` indirectly.
struct Shape {
    tree: String,
    db: &'static str,
    worker: &'static str,
}

fn shapes() -> Vec<Shape> {
    let shape = |db, worker, children: &str| {
        let children =
            children.replace("; ", "\n").replace("RULES", "intensity=1 period=600 contains_failures");
        Shape { tree: format!("{ROOT}\n{children}"), db, worker }
    };
    let migration = |restart| {
        format!("worker t/db probe; worker t/m oneshot restart={restart} after=db; worker t/w after=m")
    };
    vec![
        shape("db", "w", &migration("transient")),
        shape("db", "w", &migration("temporary")),
        shape("db", "w", "worker t/db probe; worker t/api after=db; worker t/w after=api"),
        shape("db", "s/w", "worker t/db probe; supervisor t/s after=db RULES; worker t/s/w"),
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
        assert_eq!(self.play(stage, steps), self.spell(expected), "after {steps} in\n{}", self.tree);
    }

    fn spell(&self, text: &str) -> String {
        text.replace("DB", self.db).replace("WORKER", self.worker)
    }
}

fn row(stage: &ScriptRunner, name: &str) -> Row {
    stage.engine.find(&format!("t/{name}")).and_then(|id| stage.engine.row(id)).expect("a planned child")
}

#[test]
fn a_worker_waits_for_a_stopped_indirect_dependency_even_across_daemons() {
    for shape in shapes() {
        for daemon_dies in [false, true] {
            let mut stage = shape.after("DB: stop, DB exit 0");
            shape.check(&mut stage, "WORKER exit 1, at 900000", "WORKER blames DB");
            if daemon_dies {
                stage = stage.succeed(&shape.tree);
            }

            let worker = row(&stage, shape.worker);
            assert_eq!((worker.state, worker.waits_for), (State::Waiting, Some(row(&stage, shape.db).path)));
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
        ["boot", "m exit 0", "n exit 0"].iter().for_each(|step| stage.input(step));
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

/// Returns the shapes, and one with a direct dependency.
fn all_shapes() -> Vec<Shape> {
    let direct =
        Shape { tree: format!("{ROOT}\nworker t/db probe\nworker t/w after=db"), db: "db", worker: "w" };
    shapes().into_iter().chain([direct]).collect()
}

#[test]
fn a_worker_waits_until_a_dependency_passes_its_check_again() {
    for shape in all_shapes() {
        for restart in ["at 900001", "DB: restart, DB exit 0, DB ready"] {
            let mut stage = shape.after("DB check fails");
            shape.check(&mut stage, "WORKER exit 1, at 900000", "WORKER blames DB");
            assert!(!shape.play(&mut stage, restart).contains(&shape.spell("start WORKER")));

            shape.check(&mut stage, "DB check passes", "start WORKER");
            shape.check(&mut stage, "WORKER exit 1", "restart WORKER 1, start WORKER");
        }
    }
}

#[test]
fn a_new_daemon_keeps_a_worker_waiting_for_a_dependency_that_fails_its_check() {
    for shape in all_shapes() {
        let mut stage = shape.after("DB check fails, WORKER exit 1, at 900000").succeed(&shape.tree);

        let worker = row(&stage, shape.worker);
        assert_eq!((worker.state, worker.waits_for), (State::Waiting, Some(row(&stage, shape.db).path)));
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
    for shape in shapes() {
        let mut stage = shape.after("DB: stop, DB exit 0");
        shape.check(&mut stage, "WORKER sick, WORKER exit 0", "WORKER blames DB, ask WORKER 5000");
        shape.check(&mut stage, "DB: start, DB ready", "start DB, reply ok, start WORKER");
    }
}

#[test]
fn failures_just_before_the_crash_of_an_indirect_dependency_are_taken_back() {
    for shape in shapes() {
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
fn an_apply_that_removes_the_dependency_ends_the_wait() {
    for shape in shapes() {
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

#[test]
fn the_released_function_reports_blame_as_a_fact() {
    let mut stage = shapes()[0].after("DB: stop");
    let exit = Event::Ended { generation: row(&stage, "w").generation, exit: Exit::Code(1) };
    let mut effects = Vec::new();
    stage.engine.handle(stage.now, exit, &mut effects);

    let Some(Effect::Fact(fact)) = effects.last() else { panic!("{effects:?}") };
    assert_eq!(fact.blamed_dependency(), stage.engine.find("t/db"));
}
