//! An external worker stands for a service on another host. The strategies apply to it, but the
//! restart limits do not.

use crate::play::{check, check_apply};

#[test]
fn the_restarts_of_an_external_worker_are_never_counted() {
    check(
        "supervisor t strategy=rest_for_one intensity=1
         worker t/far external
         worker t/b",
        "boot => open t, start far
         far ready => start b, ready t, reply ok
         far exit 1 => restart far 0, ask b 5000
         b exit 0 => start far
         far ready => start b
         far sick => restart far 0, ask b 5000
         b exit 0 => ask far 5000
         far exit 0 => start far
         far ready => start b
         b exit 1 => restart b 1, start b",
    );
}

#[test]
fn under_one_for_one_an_external_worker_only_gives_order() {
    check(
        "supervisor t order=dependencies intensity=1
         worker t/far external
         worker t/b after=far",
        "boot => open t, start far
         at 86400000 =>
         far ready => start b, ready t, reply ok
         far exit 1 => restart far 0, start far
         b exit 1 => restart b 1
         far ready => start b",
    );
}

#[test]
fn an_external_worker_that_exits_before_it_is_ready_does_not_fail_the_initial_start() {
    check(
        "supervisor t strategy=rest_for_one intensity=0 initial_start=fail
         worker t/far external
         worker t/b",
        "boot => open t, start far
         far exit 1 => restart far 0, start far
         far ready => start b, ready t, reply ok",
    );
}

#[test]
fn an_external_worker_that_an_apply_has_added_is_not_parked() {
    check_apply(
        "supervisor t
         worker t/a",
        &[(
            "more",
            "supervisor t
             worker t/a
             worker t/far external",
        )],
        "boot => open t, start a, ready t, reply ok
         apply of more => start far, reply ok
         far ready =>
         far exit 1 => restart far 0, start far",
    );
}

#[test]
fn an_excused_exit_is_not_counted_and_the_next_one_is() {
    for keys in ["", "limit=1,600,park", "limit=1,600,park min_uptime=9000"] {
        check(
            &format!("supervisor t intensity=1\n worker t/a {keys}"),
            "boot => open t, start a, ready t, reply ok
             a excused =>
             a exit 0 => restart a 0, start a
             a excused =>
             a signal 9 => restart a 0, start a
             a exit 1 => restart a 1, start a",
        );
    }
}
