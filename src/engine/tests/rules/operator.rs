//! Operator commands on temporary, stopped and held children, and the rows that result.

use woodward_engine::view::State;

use crate::play::{ScriptRunner, check, check_apply};

/// Plays a script and returns the rows below the root as `name state`, followed by `manual` where
/// that is set.
#[track_caller]
fn rows_after(tree: &str, script: &str) -> String {
    let engine = check_apply(tree, &[], script).engine;
    let rows = engine.rows();
    for row in &rows {
        assert_eq!(engine.row(row.path).as_ref(), Some(row));
    }
    let rows = rows.iter().skip(1).map(|row| {
        format!(
            "{} {:?}{}",
            &engine.path(row.path)[2..],
            row.state,
            if row.manual { " manual" } else { "" }
        )
    });
    rows.collect::<Vec<_>>().join(", ")
}

#[test]
fn a_temporary_child_keeps_its_row_unless_it_exits_successfully() {
    let tree = "supervisor t\n worker t/a\n worker t/b restart=temporary\n worker t/c";
    let after = |script: &str| {
        rows_after(
            tree,
            &format!("boot => open t, start a, start b, start c, ready t, reply ok\n{script}"),
        )
    };
    assert_eq!(after("b exit 0 =>"), "a Up, c Up");
    assert_eq!(
        after("b exit 3 =>\nt: count_children => reply Counts([2, 2, 0, 2])"),
        "a Up, b Parked, c Up"
    );
    assert_eq!(after("b sick => ask b 5000\nb exit 0 =>"), "a Up, b Parked, c Up");
    assert_eq!(after("b: stop => ask b 5000\nb exit 1 => reply ok"), "a Up, b Stopped, c Up");
    assert_eq!(after("t: terminate_child b => ask b 5000\nb exit 1 => reply ok"), "a Up, c Up");
    assert_eq!(after("b exit 3 =>\nb: stop => reply ok"), "a Up, b Stopped manual, c Up");
    for command in ["b: start", "b: restart", "t: start"] {
        assert_eq!(
            after(&format!("b exit 3 =>\n{command} => start b, reply ok")),
            "a Up, b Up, c Up"
        );
    }
}

#[test]
fn a_temporary_child_that_cannot_start_or_is_stopped_with_its_group_has_failed() {
    let rows = rows_after(
        "supervisor t initial_start=retry\n worker t/a restart=temporary key=1",
        "boot => open t, start a\na failed => ready t, reply ok",
    );
    assert_eq!(rows, "a Parked");
    let rows = rows_after(
        "supervisor t strategy=one_for_all\n worker t/a\n worker t/b restart=temporary",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => restart a 1, ask b 5000
         b exit 0 => start a",
    );
    assert_eq!(rows, "a Up, b Parked");
}

#[test]
fn a_temporary_supervisor_that_gave_up_keeps_its_rows() {
    let rows = rows_after(
        "supervisor t\n supervisor t/s restart=temporary intensity=0\n worker t/s/a",
        "boot => open t, open s, start s/a, ready s, ready t, reply ok
         s/a exit 1 => limit s/a, close s",
    );
    assert_eq!(rows, "s Parked, s/a Stopped");
}

#[test]
fn a_child_that_is_stopped_before_it_is_ready_is_not_done() {
    let rows = rows_after(
        "supervisor t\n worker t/a probe\n worker t/b",
        "boot => open t, start a
         a: stop => ask a 5000
         a exit 0 => reply ok, start b, ready t, reply ok",
    );
    assert_eq!(rows, "a Stopped, b Up");
}

#[test]
fn restart_works_on_a_held_service_but_not_on_a_stopped_one() {
    let rows = rows_after(
        "supervisor t\n worker t/a",
        "boot => open t, start a, ready t, reply ok
         a: stop => ask a 5000
         a exit 0 => reply ok
         a: restart => reply Held
         a: start => start a, reply ok
         t: hold => reply ok
         a: restart => restart a 0, ask a 5000
         a exit 0 => start a, reply ok
         t: restart => reply Held",
    );
    assert_eq!(rows, "a Up");
}

#[test]
fn restart_does_not_stop_a_service_that_could_not_start_again() {
    let stage = check_apply(
        "supervisor t order=dependencies\n worker t/db\n worker t/web after=db",
        &[],
        "boot => open t, start db, start web, ready t, reply ok
         db: stop => ask db 5000
         db exit 0 => reply ok
         web: restart => reply Held",
    );
    assert_eq!(stage.engine.rows()[2].state, State::Up);
}

#[test]
fn a_hold_protects_a_service_from_the_restart_of_a_supervisor_above_it() {
    let rows = rows_after(
        "supervisor t strategy=rest_for_one\n worker t/names\n supervisor t/s\n worker t/s/camera",
        "boot => open t, start names, open s, start s/camera, ready s, ready t, reply ok
         s/camera: hold => reply ok
         s: restart => reply Held
         t: restart => reply Held
         names: restart => restart names 0, ask names 5000
         names exit 0 => start names, reply ok
         s/camera: release => reply ok, ask s/camera 5000",
    );
    assert!(rows.contains("camera Stopping"), "{rows}");
}

#[test]
fn a_start_that_fails_while_it_is_being_stopped_is_over() {
    for outcome in ["failed", "declined"] {
        let script = format!(
            "boot => open t, start a
             at 100 => ask a 5000
             a {outcome} => restart a 1, start a
             a: stop => ask a 5000
             a {outcome} => reply ok, ready t, reply ok"
        );
        check("supervisor t initial_start=retry\nworker t/a key=1 within=100", &script);
    }
}

#[test]
fn an_unhealthy_job_fails_its_run_and_restarts_nothing() {
    check(
        "supervisor t intensity=0
         worker t/job oneshot job restart=transient",
        "boot => open t, ready t, reply ok
         job: start => start job
         job sick => ask job 5000
         job exit 0 => reply StartFailed
         job due => start job",
    );
}

#[test]
fn the_stop_or_restart_of_a_whole_tree_survives_the_daemon() {
    let tree = "supervisor t\nworker t/a";
    for (command, expected) in
        [("t: stop", "close t, ended Stopped"), ("t: restart", "close t, open t, start a, ready t")]
    {
        let mut stage = ScriptRunner::new(tree);
        stage.input("boot");
        stage.input(command);

        let mut stage = stage.succeed(tree);
        stage.take_output();
        stage.input("a exit 0");
        assert_eq!(stage.take_output(), expected);
    }
}
