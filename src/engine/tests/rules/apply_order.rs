//! An apply keeps the order of the tree across groups.

use crate::play::ScriptRunner;
use woodward_engine::Input;
use woodward_engine::trial::Trial;

/// Returns the tree with these children, in which `KEY` stands for a key that the apply changes.
fn tree(root: &str, children: &str, key: &str) -> String {
    format!(
        "supervisor t contains_failures {root}\n{}",
        children.replace("; ", "\n").replace("KEY", key)
    )
}

/// Boots a tree with these inputs, and then checks that the inputs of each step produce its output.
#[track_caller]
fn check(root: &str, children: &str, boot: &str, steps: &[(&str, &str)]) -> ScriptRunner {
    let mut stage = ScriptRunner::new(&tree(root, children, ""));
    stage.add_plan("new", &tree(root, children, "key=1"));
    output_after(&mut stage, boot);

    play(&mut stage, steps);
    stage
}

#[track_caller]
fn play(stage: &mut ScriptRunner, steps: &[(&str, &str)]) {
    for (inputs, expected) in steps {
        assert_eq!(output_after(stage, inputs), *expected, "after {inputs}");
    }
}

/// Gives the engine a comma-separated list of inputs, and returns its output.
#[track_caller]
fn output_after(stage: &mut ScriptRunner, inputs: &str) -> String {
    for input in inputs.split(", ") {
        stage.input(input);
    }
    stage.take_output()
}

const GRAPH: &str = "order=dependencies";
const GROUP: &str = "supervisor t/g contains_failures; worker t/g/a KEY";
const POOL: &str = "worker t/a KEY pool=1; worker t/b KEY pool=1";
const STEP: &str = "worker t/step KEY oneshot restart=transient";

#[test]
fn a_one_shot_runs_when_the_group_before_it_is_ready() {
    for (root, after) in [(GRAPH, "after=g"), ("", "")] {
        let mut stage = check(
            root,
            &format!("{GROUP}; {STEP} {after}"),
            "boot, step exit 0",
            &[("apply of new", "ask g/a 5000"), ("g/a exit 0", "start g/a")],
        );
        let row = stage.engine.row(stage.engine.find("t/step").expect("a path")).expect("a row");
        assert_eq!(row.waits_for, stage.engine.find("t/g/a"));

        play(&mut stage, &[("g/a started, step started", "start step, reply ok")]);
    }
}

#[test]
fn the_members_of_a_later_group_stop_first_and_start_last() {
    let children = format!("{GROUP}; supervisor t/h contains_failures after=g; worker t/h/x KEY");
    let steps = [
        ("apply of new, at 4000", "ask h/x 5000"),
        ("h/x exit 0", "ask g/a 5000"),
        ("g/a exit 0", "start g/a"),
        ("g/a started, h/x started", "start h/x, reply ok"),
    ];
    check(GRAPH, &children, "boot", &steps);
}

#[test]
fn a_service_does_not_wait_for_an_unrelated_group_that_is_listed_before_it() {
    let steps = [("apply of new", "ask web 5000"), ("web exit 0", "start web, ask g/a 5000")];
    check("", &format!("{GROUP}; worker t/web KEY"), "boot", &steps);
}

#[test]
fn a_service_keeps_running_while_its_migration_waits_for_an_unrelated_group() {
    let steps = [
        ("apply of new", "ask g/a 5000"),
        ("g/a exit 0", "start g/a"),
        ("g/a started", "ask web 5000"),
    ];
    let mut stage =
        check("", &format!("{GROUP}; {STEP}; worker t/web KEY"), "boot, step exit 0", &steps);

    for input in ["web exit 0", "step exit 0", "web started"] {
        stage.input(input);
    }
    assert_eq!(stage.take_output().replace(", reply ok", ""), "start step, start web");
    assert!(!stage.engine.is_applying());
}

#[test]
fn a_migration_waits_until_an_earlier_group_that_has_failed_is_repaired() {
    let steps = [
        ("apply of new, g/a exit 0", "ask g/a 5000, start g/a"),
        ("g/a failed", "parked g/a, ask web 5000"),
        ("web exit 0", "reply ok"),
        ("g/a: start, g/a started", "start g/a, reply ok, start step"),
    ];
    check("", &format!("{GROUP}; {STEP}; worker t/web KEY"), "boot, step exit 0", &steps);
}

#[test]
fn a_proxy_starts_although_a_member_fails_and_another_waits_for_that_one() {
    let children = "supervisor t/g contains_failures order=dependencies; worker t/g/a KEY; \
                    worker t/g/b KEY after=a; worker t/proxy KEY after=g";
    let steps = [
        ("apply of new, proxy exit 0, g/b exit 0", "ask proxy 5000, ask g/b 5000, ask g/a 5000"),
        ("g/a exit 0", "start g/a"),
        ("g/a failed", "parked g/a, start proxy, reply ok"),
    ];
    check(GRAPH, children, "boot", &steps);
}

#[test]
fn a_service_does_not_wait_for_a_rolling_restart() {
    let children = "supervisor t/g; worker t/g/a KEY pool=1; worker t/g/b KEY pool=1; worker t/proxy KEY after=g";
    check(
        GRAPH,
        children,
        "boot",
        &[("apply of new, proxy exit 0", "ask proxy 5000, start proxy, ask g/a 5000")],
    );
}

#[test]
fn a_one_shot_waits_for_a_rolling_restart_while_the_service_behind_it_keeps_running() {
    for (root, pool, step) in [(GRAPH, "after=a,b", "after=step"), ("", "", "")] {
        let steps = [
            ("apply of new, a exit 0", "ask a 5000, start a"),
            ("a started, b exit 0", "ask b 5000, start b"),
            ("b started", "ask proxy 5000"),
        ];
        let children = format!("{POOL}; {STEP} {pool}; worker t/proxy KEY {step}");
        let mut stage = check(root, &children, "boot, step exit 0", &steps);

        for input in ["proxy exit 0", "step exit 0", "proxy started"] {
            stage.input(input);
        }
        assert_eq!(stage.take_output().replace(", reply ok", ""), "start step, start proxy");
        assert!(!stage.engine.is_applying());
    }
}

#[test]
fn after_a_rolling_restart_a_one_shot_still_waits_for_a_group_that_restarts_as_a_whole() {
    let children = format!(
        "{POOL}; supervisor t/g strategy=one_for_all {GRAPH}; worker t/g/x KEY; supervisor t/g/s; \
         worker t/g/s/y probe; {STEP} after=a,b,g"
    );
    let mut stage = check(GRAPH, &children, "boot, g/s/y ready, step exit 0", &[]);

    let roll = ["apply of new", "a exit 0", "a started", "b exit 0", "b started"];
    for input in roll.into_iter().chain(["g/x exit 0", "g/s/y exit 0", "g/x started"]) {
        stage.input(input);
        assert!(!stage.take_output().contains("start step"), "after {input}");
    }
    stage.input("g/s/y ready");
    assert!(stage.take_output().contains("start step"));
}

#[test]
fn an_unrelated_change_does_not_keep_a_service_down_for_a_rolling_restart() {
    let children = format!("worker t/cache KEY; {POOL}; {STEP}; worker t/web KEY");
    let mut stage =
        check("", &children, "boot, step exit 0", &[("apply of new", "ask cache 5000")]);

    for input in ["cache exit 0", "cache started", "a exit 0", "a started", "b exit 0"] {
        stage.input(input);
        assert!(!stage.take_output().contains("web"), "after {input}");
    }
    play(&mut stage, &[("b started", "ask web 5000")]);
}

#[test]
fn a_busy_instance_that_is_only_listed_earlier_keeps_no_service_down() {
    let migration = "worker t/migrate KEY oneshot restart=transient";
    let group = "supervisor t/g; worker t/g/a KEY pool=1; worker t/g/b KEY pool=1";
    for (pool, a, b) in [(POOL, "a", "b"), (group, "g/a", "g/b")] {
        let children = format!("{migration}; {pool}; {STEP}; worker t/web KEY");
        let boot = format!("boot, migrate exit 0, step exit 0, {a} guarded, {b} guarded");
        let mut stage = check("", &children, &boot, &[("apply of new", "ask web 5000")]);

        for input in ["web exit 0", "migrate exit 0", "step exit 0"] {
            stage.input(input);
        }
        assert_eq!(stage.take_output(), "start migrate, start step, start web");
        play(&mut stage, &[(&format!("web started, {a} idle"), &format!("ask {a} 5000"))]);
    }
}

#[test]
fn a_pool_that_is_queued_behind_a_busy_instance_keeps_no_service_down() {
    let migration = "worker t/migrate KEY oneshot restart=transient";
    let queued = "worker t/c KEY pool=2; worker t/d KEY pool=2";
    let children = format!("{migration}; {POOL}; {queued}; {STEP}; worker t/web KEY");
    let boot = "boot, migrate exit 0, step exit 0, a guarded, b guarded";
    let mut stage = check("", &children, boot, &[("apply of new", "ask web 5000")]);

    for input in ["web exit 0", "migrate exit 0", "step exit 0"] {
        stage.input(input);
    }
    assert_eq!(stage.take_output(), "start migrate, start step, start web");
    play(&mut stage, &[("web started, a idle", "ask a 5000")]);
}

#[test]
fn a_new_or_renamed_service_does_not_wait_for_a_busy_instance_that_is_only_listed_earlier() {
    let mut stage = ScriptRunner::new(&tree("", &format!("{POOL}; {STEP}; worker t/web"), ""));
    stage.add_plan("new", &tree("", &format!("{POOL}; {STEP}; worker t/site"), "key=1"));
    for input in ["boot", "step exit 0", "a guarded", "b guarded"] {
        stage.input(input);
    }
    stage.take_output();

    play(
        &mut stage,
        &[("apply of new, web exit 0, step exit 0", "ask web 5000, start step, start site")],
    );
}

#[test]
fn a_one_shot_waits_for_a_busy_instance_if_it_declares_that_or_no_changed_service_follows() {
    let boot = "boot, step exit 0, a guarded, b guarded";
    let roll = [("apply of new", ""), ("a idle, a exit 0", "ask a 5000, start a")];
    check("", &format!("{POOL}; {STEP}; worker t/web"), boot, &roll);

    let children =
        format!("worker t/db KEY; {POOL}; {STEP} after=a,b; worker t/web KEY after=db,step");
    let steps = [
        ("apply of new, web exit 0, db exit 0", "ask web 5000, ask db 5000, start db"),
        ("db started", ""),
        ("a idle, a exit 0, a started", "ask a 5000, start a"),
        ("b idle, b exit 0, b started", "ask b 5000, start b, start step"),
    ];
    check(GRAPH, &children, boot, &steps);
}

#[test]
fn a_one_shot_waits_when_the_rolling_restart_has_failed() {
    let steps =
        [("apply of new, a exit 0", "ask a 5000, start a"), ("a failed", "parked a, reply ok")];
    check("", &format!("{POOL}; {STEP}"), "boot, step exit 0", &steps);
}

#[test]
fn a_one_shot_waits_for_the_second_try_of_a_member() {
    let children =
        format!("{GROUP}; {STEP} after=g; supervisor t/s contains_failures; worker t/s/slow KEY");
    let steps = [
        ("apply of new, g/a exit 0, g/a failed", "ask g/a 5000, ask s/slow 5000, start g/a"),
        ("s/slow exit 0, s/slow started", "start s/slow, start g/a"),
        ("g/a started", "start step, reply ok"),
    ];
    check(GRAPH, &children, "boot, step exit 0", &steps);
}

#[test]
fn an_unrelated_slow_stop_delays_neither_a_group_nor_the_service_after_it() {
    let children = format!("{GROUP}; worker t/web KEY after=g; worker t/slow KEY shutdown=60000");
    let steps = [
        ("apply of new, web exit 0", "ask slow 60000, ask web 5000"),
        ("at 1000, g/a exit 0", "ask g/a 5000, start g/a"),
        ("g/a started", "start web"),
        ("web started, slow exit 0", "start slow, reply ok"),
    ];
    check(GRAPH, &children, "boot", &steps);
}

#[test]
fn an_operator_can_start_a_child_that_waits_for_a_group() {
    let steps = [
        ("apply of new, web exit 0, g/a exit 0", "ask web 5000, ask g/a 5000, start g/a"),
        ("web: start, web started", "start web, reply ok"),
    ];
    check(GRAPH, &format!("{GROUP}; worker t/web KEY after=g"), "boot", &steps);
}

#[test]
fn a_new_daemon_keeps_the_order() {
    let children = format!("{GROUP} probe; {STEP} after=g");
    let steps = [("apply of new, g/a exit 0, g/a started", "ask g/a 5000, start g/a")];
    let stage = check(GRAPH, &children, "boot, g/a ready, step exit 0", &steps);

    let mut stage = stage.succeed(&tree(GRAPH, &children, "key=1"));
    assert_eq!(stage.take_output(), "open t, open g, adopted g/a");
    play(&mut stage, &[("g/a ready", "start step")]);
}

const MIGRATION: &str = "KEY oneshot restart=transient";

#[test]
fn a_service_keeps_running_until_its_optional_group_is_ready_or_has_failed() {
    for (outcome, output) in
        [("g/a started", "ask web 5000"), ("g/a failed", "parked g/a, ask web 5000")]
    {
        let steps = [("apply of new, g/a exit 0", "ask g/a 5000, start g/a"), (outcome, output)];
        check(GRAPH, &format!("{GROUP}; worker t/web KEY optional_after=g"), "boot", &steps);
    }
}

#[test]
fn a_service_stops_before_what_it_needs_although_it_is_also_optionally_after_a_sibling() {
    let children =
        "worker t/db KEY; worker t/cache KEY; worker t/web KEY after=db optional_after=cache";
    check(GRAPH, children, "boot", &[("apply of new", "ask web 5000")]);
}

#[test]
fn a_one_shot_stops_a_sibling_that_is_optionally_after_it() {
    let steps = [("apply of new", "ask web 5000"), ("web exit 0", "start step, reply ok")];
    check(
        GRAPH,
        &format!("{STEP}; worker t/web KEY optional_after=step"),
        "boot, step exit 0",
        &steps,
    );
}

#[test]
fn a_listed_application_keeps_running_during_the_migration_of_an_earlier_one() {
    let children = format!(
        "supervisor t/g; worker t/g/m {MIGRATION}; worker t/g/a KEY; \
         supervisor t/h; worker t/h/m {MIGRATION}; worker t/h/a KEY"
    );
    let steps = [
        ("apply of new, g/a exit 0, g/m exit 0", "ask g/a 5000, start g/m, start g/a"),
        ("g/a started, h/a exit 0, h/m exit 0", "ask h/a 5000, start h/m, start h/a"),
    ];
    check("", &children, "boot, g/m exit 0, h/m exit 0", &steps);
}

#[test]
fn a_service_keeps_running_while_its_new_migration_waits_for_an_unrelated_group() {
    let mut stage = ScriptRunner::new(&tree("", &format!("{GROUP}; worker t/web"), ""));
    stage.add_plan("new", &tree("", &format!("{GROUP}; {STEP}; worker t/web KEY"), "key=1"));
    stage.input("boot");
    stage.take_output();

    let steps = [
        ("apply of new, g/a exit 0", "ask g/a 5000, start g/a"),
        ("g/a started, web exit 0", "ask web 5000, start step"),
    ];
    play(&mut stage, &steps);
}

#[test]
fn a_postponed_service_does_not_wait_for_the_busy_pool_of_a_restore_step() {
    let children = format!(
        "{POOL}; {STEP} after=a,b; worker t/cache KEY; worker t/web KEY optional_after=cache"
    );
    let steps = [
        ("apply of new, cache exit 0", "ask cache 5000, start cache"),
        ("cache started, web exit 0, web started", "ask web 5000, start web"),
        ("a idle, a exit 0, a started", "ask a 5000, start a"),
        ("b idle, b exit 0, b started", "ask b 5000, start b, start step, reply ok"),
    ];
    check(GRAPH, &children, "boot, step exit 0, a guarded, b guarded", &steps);
}

#[test]
fn a_postponed_service_restarts_between_two_instances_of_its_pool() {
    let children =
        format!("{POOL}; worker t/cache KEY; worker t/proxy KEY after=a,b optional_after=cache");
    let steps = [
        ("apply of new, cache exit 0", "ask cache 5000, start cache, ask a 5000"),
        ("cache started, a exit 0", "start a"),
        ("a started", "ask proxy 5000"),
        ("proxy exit 0", "start proxy, ask b 5000"),
    ];
    check(GRAPH, &children, "boot", &steps);
}

#[test]
fn a_service_is_not_postponed_if_a_stopped_service_would_wait_for_it() {
    let children = "supervisor t/app contains_failures order=dependencies; worker t/app/cache KEY; \
         worker t/app/web KEY optional_after=cache; worker t/proxy KEY after=app; \
         supervisor t/jobs; worker t/jobs/slow KEY shutdown=60000";
    let mut stage = check(GRAPH, children, "boot", &[]);
    let inputs = "apply of new, proxy exit 0, app/web exit 0, app/cache exit 0";
    assert!(output_after(&mut stage, inputs).contains("ask jobs/slow"));

    play(&mut stage, &[("app/cache started", "start app/web"), ("app/web started", "start proxy")]);
}

#[test]
fn a_one_shot_is_not_postponed_if_only_a_stopped_service_follows_it() {
    let children = format!(
        "supervisor t/app contains_failures order=dependencies; worker t/app/db KEY; \
         worker t/app/step {MIGRATION} optional_after=db; worker t/proxy KEY after=app; \
         supervisor t/jobs; worker t/jobs/slow KEY shutdown=60000"
    );
    let mut stage = check(GRAPH, &children, "boot, app/step exit 0", &[]);
    let inputs = "apply of new, proxy exit 0, app/db exit 0";
    assert!(output_after(&mut stage, inputs).contains("ask jobs/slow"));

    let steps = [("app/db started", "start app/step"), ("app/step exit 0", "start proxy")];
    play(&mut stage, &steps);
}

/// An application whose migration is postponed until the cache is ready.
fn application_behind_cache(rest: &str) -> String {
    format!(
        "worker t/cache KEY; supervisor t/app contains_failures optional_after=cache; \
         worker t/app/step {MIGRATION}; worker t/app/web KEY; {rest}"
    )
}

#[test]
fn a_stopped_service_does_not_wait_for_the_stops_of_an_unrelated_group() {
    let children = application_behind_cache(
        "worker t/app/queue KEY; supervisor t/jobs; \
         worker t/jobs/a KEY shutdown=60000; worker t/jobs/b KEY shutdown=60000",
    );
    let steps = [
        (
            "apply of new, cache exit 0",
            "ask cache 5000, start cache, ask app/queue 5000, ask jobs/b 60000",
        ),
        ("app/queue exit 0, cache started", "ask app/web 5000"),
        ("app/web exit 0", "start app/step"),
        ("app/step exit 0, app/web started", "start app/web, start app/queue"),
        ("app/queue started, jobs/b exit 0", "ask jobs/a 60000"),
        ("jobs/a exit 0, jobs/a started", "start jobs/a, start jobs/b"),
        ("jobs/b started", "reply ok"),
    ];
    check(GRAPH, &children, "boot, app/step exit 0, app/queue guarded", &steps);
}

#[test]
fn a_postponed_service_keeps_running_during_a_stop_that_would_delay_its_start() {
    let children = application_behind_cache("worker t/app/queue KEY shutdown=60000");
    let steps = [
        ("apply of new, cache exit 0", "ask cache 5000, start cache, ask app/queue 60000"),
        ("cache started", ""),
        ("app/queue exit 0", "ask app/web 5000"),
    ];
    check(GRAPH, &children, "boot, app/step exit 0, app/queue guarded", &steps);
}

#[test]
fn a_stopped_service_starts_before_a_postponed_sibling_stops() {
    let children = "worker t/cache KEY; supervisor t/app contains_failures optional_after=cache; \
         worker t/app/queue KEY; worker t/app/slow KEY shutdown=60000";
    let steps = [
        ("apply of new, cache exit 0", "ask cache 5000, start cache, ask app/queue 5000"),
        ("app/queue exit 0, cache started", "start app/queue"),
        ("app/queue started", "ask app/slow 60000"),
    ];
    check(GRAPH, children, "boot, app/queue guarded", &steps);
}

#[test]
fn a_pool_keeps_all_its_instances_until_its_optional_sibling_is_ready() {
    let children = "worker t/cache KEY; worker t/a KEY pool=1 optional_after=cache; \
         worker t/b KEY pool=1 optional_after=cache";
    let steps = [
        ("apply of new, cache exit 0", "ask cache 5000, start cache"),
        ("cache started", "ask a 5000"),
    ];
    check(GRAPH, children, "boot", &steps);
}

#[test]
fn a_step_that_has_run_holds_nothing_back() {
    let in_group = format!("supervisor t/step; worker t/step/m {MIGRATION}");
    for (step, path) in [(STEP, "step"), (&*in_group, "step/m")] {
        for (root, after) in [(GRAPH, "after=step"), ("", "")] {
            let children = format!(
                "{step}; worker t/slow KEY shutdown=60000 {after}; worker t/web KEY {after}"
            );
            let mut stage = check(root, &children, &format!("boot, {path} exit 0"), &[]);
            stage.engine.step(
                stage.now,
                Input::ExpectTrials(vec![(format!("t/{path}"), Trial::AlreadyRun)]),
                &mut Vec::new(),
            );

            for input in ["apply of new", "web exit 0"] {
                stage.input(input);
            }
            stage.take_output();
            play(&mut stage, &[("at 1000", "start web")]);
        }
    }
}

#[test]
fn a_step_that_has_run_does_not_run_again_with_a_postponed_sibling() {
    let children = format!(
        "supervisor t/g; worker t/g/m {MIGRATION}; supervisor t/app strategy=rest_for_one; \
         worker t/app/db KEY; worker t/app/step {MIGRATION}"
    );
    let mut stage = check("", &children, "boot, g/m exit 0, app/step exit 0", &[]);
    stage.engine.step(
        stage.now,
        Input::ExpectTrials(vec![("t/app/step".to_owned(), Trial::AlreadyRun)]),
        &mut Vec::new(),
    );

    let steps = [
        ("apply of new", "start g/m"),
        ("g/m exit 0", "ask app/db 5000"),
        ("app/db exit 0, app/db started", "start app/db, reply ok"),
    ];
    play(&mut stage, &steps);
}

#[test]
fn a_step_that_has_run_does_not_run_again_in_an_apply_that_takes_over() {
    let children = format!(
        "worker t/cache KEY; supervisor t/app strategy=rest_for_one optional_after=cache; \
         worker t/app/db KEY; worker t/app/step {MIGRATION}; \
         worker t/search KEY; worker t/front KEY optional_after=search"
    );
    let mut stage = check(GRAPH, &children, "boot, app/step exit 0", &[]);
    stage.engine.step(
        stage.now,
        Input::ExpectTrials(vec![("t/app/step".to_owned(), Trial::AlreadyRun)]),
        &mut Vec::new(),
    );

    let inputs = "apply of new, search exit 0, cache exit 0, cache started, apply of new, \
         search started, front exit 0, front started, app/db exit 0, app/db started";
    let output = output_after(&mut stage, inputs);
    assert!(!output.contains("start app/step") && output.ends_with("reply ok"), "{output}");
}

/// Plays an apply that adds a step behind a postponed database, until the database is stopping. The
/// step has run before the apply.
fn apply_with_new_early_step() -> ScriptRunner {
    let before = "worker t/cache KEY; supervisor t/app strategy=rest_for_one optional_after=cache; \
         worker t/app/db KEY";
    let mut stage = check(GRAPH, before, "boot", &[]);
    let after = format!("{before}; worker t/app/step {MIGRATION}");
    stage.add_plan("new", &tree(GRAPH, &after, "key=1"));
    stage.add_plan("newer", &tree(GRAPH, &after, "key=2"));
    stage.engine.step(
        stage.now,
        Input::ExpectTrials(vec![("t/app/step".to_owned(), Trial::AlreadyRun)]),
        &mut Vec::new(),
    );

    let steps = [
        ("apply of new, cache exit 0", "ask cache 5000, start cache"),
        ("cache started", "ask app/db 5000"),
    ];
    play(&mut stage, &steps);
    stage
}

#[test]
fn a_new_step_that_has_run_does_not_run_again_with_a_postponed_sibling() {
    let steps = [("app/db exit 0, app/db started", "start app/db, reply ok")];
    play(&mut apply_with_new_early_step(), &steps);
}

#[test]
fn a_skipped_step_still_runs_for_an_operator_and_for_a_later_apply() {
    let restart = "app/db exit 0, app/step: restart, app/db started";
    let later_apply = "app/db exit 0, apply of newer, app/db started, app/db exit 0, \
         cache exit 0, cache started, app/db started";
    for inputs in [restart, later_apply] {
        let output = output_after(&mut apply_with_new_early_step(), inputs);
        assert!(output.contains("start app/step"), "after {inputs}: {output}");
    }
}

#[test]
fn a_service_that_restarts_with_a_step_that_has_run_does_not_wait_for_an_unrelated_start() {
    let groups =
        [("strategy=rest_for_one", ""), ("order=dependencies", "after=step restart_with=step")];
    for (group, web) in groups {
        let children = format!(
            "worker t/cache KEY; supervisor t/app {group} optional_after=cache; \
             worker t/app/step {MIGRATION}; worker t/app/web KEY {web}; \
             worker t/search KEY; worker t/front KEY optional_after=search"
        );
        let mut stage = check(GRAPH, &children, "boot, app/step exit 0", &[]);
        stage.engine.step(
            stage.now,
            Input::ExpectTrials(vec![("t/app/step".to_owned(), Trial::AlreadyRun)]),
            &mut Vec::new(),
        );

        output_after(&mut stage, "apply of new, search exit 0, cache exit 0, app/web exit 0");
        play(&mut stage, &[("cache started", "start app/web")]);
    }
}

#[test]
fn a_service_waits_for_the_dependency_of_a_step_that_has_run() {
    let children = format!("worker t/db KEY; {STEP} after=db; worker t/web KEY after=step");
    let mut stage = check(GRAPH, &children, "boot, step exit 0", &[]);
    stage.engine.step(
        stage.now,
        Input::ExpectTrials(vec![("t/step".to_owned(), Trial::AlreadyRun)]),
        &mut Vec::new(),
    );

    let steps = [
        ("apply of new, web exit 0, at 2000", "ask web 5000, ask db 5000"),
        ("db exit 0, at 4000", "start db, reply ok"),
        ("db started", "start web"),
    ];
    play(&mut stage, &steps);
}

#[test]
fn the_preview_names_what_each_service_waits_for() {
    let waits = |root: &str, children: &str, boot: &str, already_run: &[String]| {
        check(root, children, boot, &[]).preview_waits("new", already_run)
    };
    let migrated = "boot, step exit 0";

    assert_eq!(
        waits(GRAPH, &format!("{GROUP}; worker t/web KEY after=g"), "boot", &[]),
        ["web: |g/a|"]
    );
    assert_eq!(
        waits(GRAPH, &format!("{GROUP}; worker t/web KEY optional_after=g"), "boot", &[]),
        ["web: g/a||"]
    );
    assert_eq!(
        waits("", &format!("{GROUP}; {STEP}; worker t/web KEY"), migrated, &[]),
        ["web: g/a|step|"]
    );
    assert!(waits("", &format!("{GROUP}; worker t/web KEY"), "boot", &[]).is_empty());

    let site = format!("{STEP}; worker t/web KEY after=step; worker t/slow KEY");
    assert_eq!(waits(GRAPH, &site, migrated, &[]), ["web: |step|slow"]);
    assert!(waits(GRAPH, &site, migrated, &["t/step".to_owned()]).is_empty());

    let with_db = format!("worker t/db KEY; {STEP} after=db; worker t/web KEY after=step");
    assert_eq!(waits(GRAPH, &with_db, migrated, &["t/step".to_owned()]), ["web: |db|"]);

    let around_pool = format!("worker t/m {MIGRATION}; {POOL}; {STEP}; worker t/web KEY");
    let expected = ["a: m||", "b: m||", "web: |m a b step|"];
    assert_eq!(waits("", &around_pool, "boot, m exit 0, step exit 0", &[]), expected);
}
