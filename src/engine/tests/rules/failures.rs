//! Retries of parked services, one-shots that run once, and the listed order around a one-shot.

use crate::play::{check, check_apply};

#[test]
fn the_retry_of_a_parked_service_restarts_its_group() {
    let tree = |keys: &str| {
        format!(
            "supervisor t {keys}
             worker t/log
             worker t/db limit=0,600,park,60000
             worker t/web{}",
            if keys.contains("dependencies") { " after=db" } else { "" }
        )
    };
    let parked = "boot => open t, start log, start db, start web, ready t, reply ok
         db exit 1 => limit db, parked db 60000";

    check(&tree(""), &format!("{parked}\n at 60000 => start db"));
    for keys in ["strategy=rest_for_one", "strategy=rest_for_one order=dependencies"] {
        check(
            &tree(keys),
            &format!(
                "{parked}
                 at 60000 => ask web 5000
                 web exit 0 => start db, start web"
            ),
        );
    }
    check(
        &tree("strategy=one_for_all"),
        &format!(
            "{parked}
             at 60000 => ask web 5000
             web exit 0 => ask log 5000
             log exit 0 => start log, start db, start web"
        ),
    );
}

#[test]
fn an_operator_restarts_a_parked_service_with_its_group_or_starts_it_alone() {
    let tree = "supervisor t strategy=rest_for_one
         worker t/db limit=0,600,park
         worker t/web";
    let parked = "boot => open t, start db, start web, ready t, reply ok
         db exit 1 => limit db, parked db";

    check(tree, &format!("{parked}\n db: start => start db, reply ok"));
    check(
        tree,
        &format!(
            "{parked}
             db: restart => ask web 5000
             web exit 0 => start db, reply ok, start web"
        ),
    );
}

#[test]
fn parking_a_significant_service_is_a_failure_of_its_supervisor() {
    check(
        "supervisor t auto_shutdown=any_significant
         worker t/main restart=transient significant limit=0,600,park",
        "boot => open t, start main, ready t, reply ok
         main exit 1 => limit main, parked main, close t, ended GaveUp",
    );
    check(
        "supervisor t auto_shutdown=all_significant
         worker t/a restart=transient significant limit=0,600,park
         worker t/b restart=transient significant",
        "boot => open t, start a, start b, ready t, reply ok
         a exit 1 => limit a, parked a
         b exit 0 => close t, ended GaveUp",
    );
}

const SITE: &str = "supervisor t initial_start=retry contains_failures
     worker t/db
     worker t/step oneshot restart=transient failure_parks limit=5,600,park,60000 runtime_max=9000 force=code:75
     worker t/web";
const BOOT: &str = "boot => open t, start db, start step";

#[test]
fn a_oneshot_whose_command_has_failed_is_parked_without_a_retry() {
    for failure in ["step exit 3", "step signal 9", "at 9000 => ask step 5000\n step signal 15"] {
        check(
            SITE,
            &format!(
                "{BOOT}
                 {failure} => parked step, ready t, reply ok
                 at 900000 =>
                 step: start => start step
                 step exit 3 => reply StartFailed, parked step
                 at 1800000 =>
                 step: start => start step
                 step exit 0 => reply ok, start web"
            ),
        );
    }
}

#[test]
fn a_oneshot_is_retried_if_it_has_not_run_or_its_status_forces_that() {
    check(
        &SITE.replace("t/step", "t/step key=1"),
        &format!(
            "{BOOT}
             step failed => restart step 1, start step
             step started =>
             step exit 75 => restart step 2, start step
             step started =>
             step exit 3 => parked step, ready t, reply ok"
        ),
    );
}

#[test]
fn a_oneshot_is_not_repeated_because_its_dependency_has_failed_too() {
    check(
        "supervisor t order=dependencies initial_start=retry contains_failures
         worker t/db
         worker t/step oneshot restart=transient failure_parks after=db",
        &format!(
            "{BOOT}
             db exit 1 => restart db 1, start db
             step exit 3 => parked step, ready t, reply ok"
        ),
    );
}

#[test]
fn the_release_of_a_hold_does_not_repeat_a_failed_oneshot() {
    check(
        SITE,
        &format!(
            "{BOOT}
             step: hold => reply ok
             step exit 3 => parked step, ready t, reply ok
             step: release => reply ok"
        ),
    );
}

#[test]
fn a_retried_start_of_its_supervisor_does_not_repeat_a_failed_oneshot() {
    check(
        "supervisor t initial_start=retry
         supervisor t/s
         worker t/s/step oneshot restart=transient failure_parks",
        "boot => open t, open s, start s/step
         s/step exit 3 => close s, restart s 1, open s, ready s, ready t, reply ok",
    );
}

#[test]
fn a_vital_oneshot_makes_only_a_starting_tree_give_up() {
    let tree = "supervisor t initial_start=retry exhausted=failover
         supervisor t/s initial_start=retry strategy=rest_for_one
         worker t/s/db
         worker t/s/step oneshot restart=transient failure_gives_up";
    let boot = "boot => open t, open s, start s/db, start s/step";

    check(
        tree,
        &format!(
            "{boot}
             s/step exit 3 => ready s, ask s/db 5000
             s/db exit 0 => close s, close t, reply StartFailed, ended Failover"
        ),
    );
    check(
        tree,
        &format!(
            "{boot}
             s/step exit 0 => ready s, ready t, reply ok
             s/db exit 1 => restart s/db 1, start s/db, start s/step
             s/step exit 3 => parked s/step"
        ),
    );
}

const LATE_DATABASE: &str = "supervisor t initial_start=retry contains_failures
     worker t/db probe limit=1,600,park,60000 backoff=0,1000,2,60000,0,90000
     worker t/step oneshot restart=transient failure_parks
     worker t/web";
const DATABASE_PARKED: &str = "boot => open t, start db
     db exit 1 => restart db 1, backoff db 1000
     at 1000 => start db
     db exit 1 => limit db, parked db 61000, ready t, reply ok";

#[test]
fn a_oneshot_waits_for_a_service_that_is_in_backoff_starting_or_parked() {
    check(
        LATE_DATABASE,
        &format!(
            "{DATABASE_PARKED}
             at 61000 => start db
             db ready => start step
             step exit 0 => start web"
        ),
    );
    check(
        LATE_DATABASE,
        "boot => open t, start db
         db exit 1 => restart db 1, backoff db 1000
         at 1000 => start db
         db ready => start step
         step exit 0 => start web, ready t, reply ok",
    );
}

#[test]
fn an_operator_can_end_the_wait_of_a_oneshot() {
    for (command, effects) in [("step: start", "start step"), ("db: stop", "start step, reply ok")]
    {
        check(LATE_DATABASE, &format!("{DATABASE_PARKED}\n {command} => {effects}"));
    }
}

#[test]
fn a_oneshot_waits_for_a_service_below_an_earlier_supervisor() {
    check(
        "supervisor t initial_start=retry contains_failures
         supervisor t/s initial_start=retry contains_failures
         worker t/s/db probe limit=0,600,park,60000
         worker t/step oneshot restart=transient",
        "boot => open t, open s, start s/db
         s/db exit 1 => limit s/db, parked s/db 60000, ready s, ready t, reply ok
         at 60000 => start s/db
         s/db ready => start step",
    );
}

#[test]
fn a_oneshot_does_not_wait_for_optional_children() {
    check(
        "supervisor t initial_start=retry contains_failures
         worker t/tool manual
         worker t/job oneshot job restart=transient
         worker t/extra oneshot restart=temporary
         worker t/step oneshot restart=transient",
        "boot => open t, start extra
         extra exit 3 => parked extra, start step",
    );
}

/// Returns a tree with a step in the given version, followed by `rest`.
fn release(version: u32, rest: &str) -> String {
    format!(
        "supervisor t initial_start=retry contains_failures
         worker t/step oneshot restart=transient failure_parks key={version}
         {}",
        rest.replace("KEY", &format!("key={version}"))
    )
}

#[test]
fn a_oneshot_that_fails_in_an_apply_holds_back_the_later_services() {
    let rest = "worker t/web KEY\n worker t/other";
    check_apply(
        &release(0, rest),
        &[("bad", &release(1, rest)), ("good", &release(2, rest))],
        "boot => open t, start step
         step exit 0 => start web, start other, ready t, reply ok
         apply of bad => ask web 5000
         web exit 0 => start step
         step started =>
         step exit 3 => parked step, reply ok
         other exit 1 => restart other 1, start other
         apply of good => start step
         step started =>
         step exit 0 => start web
         web started => reply ok",
    );
}

#[test]
fn a_oneshot_that_fails_in_an_apply_holds_back_the_services_of_a_later_supervisor() {
    for order in ["listed", "dependencies"] {
        let rest = format!("supervisor t/s contains_failures order={order}\n worker t/s/web KEY");
        check_apply(
            &release(0, &rest),
            &[("bad", &release(1, &rest))],
            "boot => open t, start step
             step exit 0 => open s, start s/web, ready s, ready t, reply ok
             apply of bad => start step, ask s/web 5000
             s/web exit 0 =>
             step started =>
             step exit 3 => parked step, reply ok
             step: start => start step
             step started =>
             step exit 0 => reply ok, start s/web",
        );
    }
}

#[test]
fn a_pool_in_a_later_supervisor_keeps_its_processes_after_a_failed_oneshot() {
    let rest = "supervisor t/s contains_failures
         worker t/s/a pool=1 KEY
         worker t/s/b pool=1 KEY";
    check_apply(
        &release(0, rest),
        &[("bad", &release(1, rest))],
        "boot => open t, start step
         step exit 0 => open s, start s/a, start s/b, ready s, ready t, reply ok
         apply of bad => start step
         step started =>
         step exit 3 => parked step, reply ok
         step: start => start step
         step started =>
         step exit 0 => reply ok, ask s/a 5000",
    );
}
