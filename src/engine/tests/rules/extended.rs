//! A child can ask for more time to start or stop.

use crate::play::check;

#[test]
fn a_starting_child_can_extend_its_readiness_timeout() {
    check(
        "supervisor t intensity=5 initial_start=retry
         worker t/a probe within=1000",
        "boot => open t, start a
         at 900 =>
         a extended 2000 =>
         at 2000 =>
         a extended 100 =>
         at 2899 =>
         at 2900 => ask a 5000",
    );
}

#[test]
fn a_stopping_child_can_extend_its_stop_timeout() {
    check(
        "supervisor t
         worker t/a",
        "boot => open t, start a, ready t, reply ok
         a extended 60000 =>
         t: terminate_child a => ask a 5000
         at 4000 =>
         a extended 3000 =>
         at 6999 =>
         at 7000 => kill a",
    );
}

#[test]
fn an_extension_cannot_exceed_the_deadline_of_the_supervisor() {
    check(
        "supervisor t
         supervisor t/s shutdown=2000
         worker t/s/a",
        "boot => open t, open s, start s/a, ready s, ready t, reply ok
         t: terminate_child s => ask s/a 2000
         s/a extended 60000 =>
         at 1999 =>
         at 2000 => kill s/a",
    );
}
