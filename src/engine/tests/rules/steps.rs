//! Failed prerequisites that block their dependents, manual starts of whole supervisors, and backoffs that
//! survive a supervisor restart.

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
