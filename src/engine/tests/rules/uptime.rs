//! Restart limits with a minimum uptime count only the runs that are shorter.

use crate::play::check;

fn tree(keys: &str) -> String {
    format!("supervisor t initial_start=retry\n worker t/a limit=2,1000,park {keys}")
}

#[test]
fn long_runs_are_never_counted_and_restart_without_a_delay() {
    check(
        &tree("min_uptime=1000 backoff=0,500,2,9000,0,60000"),
        "boot => open t, start a, ready t, reply ok
         at 1000 =>
         a exit 0 => restart a 0, start a
         at 2000 =>
         a exit 1 => restart a 0, start a
         at 3000 =>
         a signal 9 => restart a 0, start a",
    );
}

#[test]
fn only_consecutive_short_runs_park_a_worker() {
    check(
        &tree("min_uptime=1000"),
        "boot => open t, start a, ready t, reply ok
         a exit 1 => restart a 1, start a
         a exit 1 => restart a 2, start a
         at 1000 =>
         a exit 1 => restart a 0, start a
         at 1999 =>
         a exit 1 => restart a 1, start a
         a exit 1 => restart a 2, start a
         a exit 1 => limit a, parked a",
    );
}

#[test]
fn a_short_run_is_retried_whatever_the_restart_type() {
    for restart in ["transient", "temporary"] {
        check(
            &tree(&format!("min_uptime=1000 restart={restart} backoff=0,500,1,500,0,60000")),
            "boot => open t, start a, ready t, reply ok
             a exit 0 => restart a 1, backoff a 500
             at 500 => start a
             at 1500 =>
             a exit 0 =>",
        );
    }
}

#[test]
fn a_temporary_worker_that_cannot_be_executed_is_retried() {
    check(
        &tree("min_uptime=0 restart=temporary key=1"),
        "boot => open t, start a
         a failed => restart a 1, start a
         a started => ready t, reply ok
         a exit 1 =>",
    );
}

#[test]
fn a_minimum_of_zero_keeps_the_backoff() {
    check(
        &tree("min_uptime=0 backoff=1,500,1,500,0,60000"),
        "boot => open t, start a, ready t, reply ok
         a exit 1 => restart a 0, start a
         a exit 1 => restart a 0, backoff a 500",
    );
}

#[test]
fn a_long_run_that_fails_its_health_check_clears_the_count() {
    check(
        &tree("min_uptime=1000"),
        "boot => open t, start a, ready t, reply ok
         a exit 1 => restart a 1, start a
         at 1000 =>
         a sick => restart a 0, ask a 5000
         a exit 0 => start a
         a exit 1 => restart a 1, start a",
    );
}

#[test]
fn a_status_that_prevents_restarts_also_applies_to_a_short_run() {
    check(
        &tree("min_uptime=1000 prevent=code:78"),
        "boot => open t, start a, ready t, reply ok
         a exit 78 => parked a",
    );
}
