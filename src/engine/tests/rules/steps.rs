//! Failed prerequisites that block their dependents, manual starts of whole supervisors, and
//! backoffs that survive a supervisor restart.

use crate::play::{check, check_apply};

#[test]
fn a_failed_oneshot_blocks_its_dependents_until_started_manually() {
    check(
        "supervisor t order=dependencies initial_start=retry
         worker t/step oneshot restart=temporary
         worker t/web after=step
         worker t/other",
        "boot => open t, start step, start other
         step exit 3 => parked step, ready t, reply ok
         step: start => start step
         step exit 0 => reply ok, start web",
    );
}

#[test]
fn a_failed_oneshot_blocks_the_rest_of_its_group() {
    check(
        "supervisor t strategy=rest_for_one initial_start=retry
         worker t/step oneshot restart=temporary
         worker t/web
         worker t/top",
        "boot => open t, start step
         step exit 3 => parked step, ready t, reply ok
         step: start => start step
         step exit 3 => reply StartFailed, parked step
         step: start => start step
         step exit 0 => reply ok, start web, start top",
    );
}

#[test]
fn a_failed_oneshot_runs_again_when_an_apply_changes_it() {
    const OLD: &str = "supervisor t order=dependencies initial_start=retry
         worker t/step oneshot restart=temporary
         worker t/web after=step";
    check_apply(
        OLD,
        &[("same", OLD), ("new", &OLD.replace("t/step", "t/step key=1"))],
        "boot => open t, start step
         step exit 3 => parked step, ready t, reply ok
         apply of same => reply ok
         apply of new => start step, reply ok
         step started =>
         step exit 0 => start web",
    );
}

#[test]
fn a_temporary_service_that_cannot_start_blocks_its_dependents() {
    check(
        "supervisor t order=dependencies initial_start=retry
         worker t/db restart=temporary key=1
         worker t/web after=db
         worker t/alone restart=temporary key=1",
        "boot => open t, start db, start alone
         db failed => parked db
         alone failed => ready t, reply ok
         db: start => start db
         db started => reply ok, start web",
    );
}

#[test]
fn starting_a_supervisor_starts_its_stopped_and_parked_descendants() {
    check(
        "supervisor t
         supervisor t/s
         worker t/s/a
         supervisor t/s/u
         worker t/s/u/b
         worker t/s/c limit=0,9,park",
        "boot => open t, open s, start s/a, open s/u, start s/u/b, ready s/u, start s/c, ready s, ready t, reply ok
         s/a: stop => ask s/a 5000
         s/a exit 0 => reply ok
         s/u/b: stop => ask s/u/b 5000
         s/u/b exit 0 => reply ok
         s/c exit 1 => limit s/c, parked s/c
         s: start => start s/a, start s/u/b, start s/c, reply ok",
    );
}

#[test]
fn starting_a_stopped_supervisor_starts_all_its_children() {
    check(
        "supervisor t
         supervisor t/s
         worker t/s/a
         worker t/s/b",
        "boot => open t, open s, start s/a, start s/b, ready s, ready t, reply ok
         s/a: stop => ask s/a 5000
         s/a exit 0 => reply ok
         s: stop => ask s/b 5000
         s/b exit 0 => close s, reply ok
         s: start => open s, start s/a, start s/b, ready s, reply ok",
    );
}

#[test]
fn a_backoff_continues_when_its_supervisor_restarts() {
    check(
        "supervisor t intensity=9 period=99
         supervisor t/s intensity=1 period=99
         worker t/s/a backoff=1,1000,2,60000,0,90000",
        "boot => open t, open s, start s/a, ready s, ready t, reply ok
         s/a exit 1 => restart s/a 1, start s/a
         s/a exit 1 => limit s/a, close s, restart s 1, open s, start s/a, ready s
         s/a exit 1 => restart s/a 1, backoff s/a 1000
         at 1000 => start s/a
         s/a exit 1 => limit s/a, close s, restart s 2, open s, start s/a, ready s
         s/a exit 1 => restart s/a 1, backoff s/a 3000
         s: restart => restart s 0, close s, open s, start s/a, ready s, reply ok
         s/a exit 1 => restart s/a 1, start s/a",
    );
}

const MIGRATION: &str = "supervisor t initial_start=retry
     worker t/db
     worker t/step oneshot restart=transient limit=1,600,park
     worker t/web
     worker t/top";
const PARKED: &str = "boot => open t, start db, start step
     step exit 3 => restart step 1, start step
     step exit 3 => limit step, parked step, ready t, reply ok";

#[test]
fn a_failed_oneshot_holds_back_the_children_listed_after_it() {
    check(
        MIGRATION,
        &format!(
            "{PARKED}
             db exit 1 => restart db 1, start db
             step: start => start step
             step exit 0 => reply ok, start web, start top"
        ),
    );
}

#[test]
fn an_operator_can_start_a_child_that_a_oneshot_holds_back() {
    check(
        MIGRATION,
        &format!(
            "{PARKED}
             web: start => start web, reply ok
             web exit 1 => restart web 1, start web"
        ),
    );
}

#[test]
fn stopping_a_failing_oneshot_releases_nothing() {
    check(
        &MIGRATION.replace("limit=1,600,park", "backoff=0,1000,2,60000,0,90000"),
        "boot => open t, start db, start step
         step exit 3 => restart step 1, backoff step 1000
         step: stop => reply ok, ready t, reply ok
         step: start => start step
         step exit 0 => reply ok, start web, start top",
    );
}

#[test]
fn a_parked_oneshot_still_holds_back_after_its_supervisor_has_restarted() {
    for strategy in ["one_for_one", "rest_for_one"] {
        check(
            &format!(
                "supervisor t
                 supervisor t/s initial_start=retry strategy={strategy}
                 worker t/s/step oneshot restart=transient limit=0,600,park
                 worker t/s/web"
            ),
            "boot => open t, open s, start s/step
             s/step exit 3 => limit s/step, parked s/step, ready s, ready t, reply ok
             s: stop_self normal => reply ok, close s, restart s 1, open s, ready s
             s/step: start => start s/step
             s/step exit 0 => reply ok, start s/web",
        );
    }
}

#[test]
fn an_apply_that_removes_a_failed_oneshot_starts_the_children_after_it() {
    check_apply(
        MIGRATION,
        &[
            ("same", MIGRATION),
            ("new", "supervisor t initial_start=retry\n worker t/db\n worker t/web\n worker t/top"),
        ],
        &format!(
            "{PARKED}
             apply of same => reply ok
             apply of new => start web, start top, reply ok"
        ),
    );
}

#[test]
fn an_optional_or_manual_oneshot_holds_back_nothing() {
    check(
        "supervisor t initial_start=retry
         worker t/tool oneshot restart=transient manual
         worker t/step oneshot restart=temporary
         worker t/web",
        "boot => open t, start step
         step exit 3 => parked step, start web, ready t, reply ok",
    );
}

#[test]
fn a_failed_init_step_ends_the_tree_with_its_status() {
    let tree = "supervisor t initial_start=retry
         worker t/step oneshot init restart=transient
         worker t/web";
    check(
        tree,
        "boot => open t, start step
         step exit 7 => parked step, close t, reply Overtaken, ended by essential Code(7)",
    );
    check(
        tree,
        "boot => open t, start step
         step exit 0 => start web, ready t, reply ok",
    );
}

#[test]
fn a_supervisor_is_ready_while_a_child_is_retried_aside() {
    check(
        "supervisor t
         supervisor t/s order=dependencies initial_start=retry
         worker t/s/agent retries_aside key=1 backoff=0,1000,2,60000,0,90000
         worker t/web",
        "boot => open t, open s, start s/agent
         s/agent failed => ready s, restart s/agent 1, backoff s/agent 1000, start web, ready t, reply ok",
    );
}
