//! Essential children: every kind of final exit ends the tree with the child's exit status.

use crate::play::check;

#[test]
fn one_that_cannot_be_started_and_is_not_tried_again() {
    check(
        "supervisor t initial_start=retry\n worker t/b\n worker t/a restart=temporary essential key=1",
        "boot => open t, start b, start a
         a failed => ask b 5000
         b exit 0 => close t, reply Overtaken, ended by essential Reason(FailedStart)",
    );
}

#[test]
fn one_that_ends_before_it_is_ready() {
    check(
        "supervisor t initial_start=retry\n worker t/b\n worker t/a restart=temporary essential probe",
        "boot => open t, start b, start a
         a exit 7 => ask b 5000
         b exit 0 => close t, reply Overtaken, ended by essential Code(7)",
    );
}

#[test]
fn one_that_is_not_ready_in_time_has_failed_whatever_it_answers() {
    check(
        "supervisor t initial_start=retry\n worker t/b\n worker t/a restart=temporary essential probe within=1000",
        "boot => open t, start b, start a
         at 1000 => ask a 5000
         a exit 0 => ask b 5000
         b exit 0 => close t, reply Overtaken, ended by essential Reason(NotReady)",
    );
}

#[test]
fn one_that_hangs_has_failed_whatever_it_answers() {
    check(
        "supervisor t\n worker t/b\n worker t/a restart=temporary essential",
        "boot => open t, start b, start a, ready t, reply ok
         a sick => ask a 5000
         a exit 0 => ask b 5000
         b exit 0 => close t, ended by essential Reason(Sick)",
    );
}

#[test]
fn one_that_no_retry_can_help() {
    check(
        "supervisor t\n worker t/b\n worker t/a essential prevent=code:78",
        "boot => open t, start b, start a, ready t, reply ok
         a exit 78 => parked a, ask b 5000
         b exit 0 => close t, ended by essential Code(78)",
    );
}

#[test]
fn one_that_its_own_limit_would_park() {
    check(
        "supervisor t\n worker t/b\n worker t/a essential limit=0,10,park,60000",
        "boot => open t, start b, start a, ready t, reply ok
         a exit 3 => limit a, parked a 60000, ask b 5000
         b exit 0 => close t, ended by essential Code(3)",
    );
}

#[test]
fn a_one_shot_of_either_end() {
    const JOB: &str =
        "supervisor t initial_start=retry\n worker t/b\n worker t/a oneshot restart=temporary essential";
    check(
        JOB,
        "boot => open t, start b, start a
         a exit 0 => ask b 5000
         b exit 0 => close t, reply Overtaken, ended by essential Code(0)",
    );
    check(
        JOB,
        "boot => open t, start b, start a
         a exit 7 => parked a, ask b 5000
         b exit 0 => close t, reply Overtaken, ended by essential Code(7)",
    );
}

#[test]
fn a_temporary_one_that_is_stopped_with_its_group() {
    check(
        "supervisor t strategy=one_for_all\n worker t/b\n worker t/a restart=temporary essential",
        "boot => open t, start b, start a, ready t, reply ok
         b exit 1 => restart b 1, ask a 5000
         a exit 0 => close t, ended by essential Reason(Killed)",
    );
}

#[test]
fn one_below_a_supervisor_that_is_over() {
    check(
        "supervisor t
         worker t/b
         supervisor t/s restart=transient intensity=0
         worker t/s/a essential
         worker t/s/c",
        "boot => open t, start b, open s, start s/a, start s/c, ready s, ready t, reply ok
         s/c exit 1 => limit s/c, ask s/a 5000
         s/a exit 0 => close s, ask b 5000
         b exit 0 => close t, ended by essential Reason(Crash)",
    );
    check(
        "supervisor t
         worker t/b
         supervisor t/s intensity=0 exhausted=park
         worker t/s/a essential",
        "boot => open t, start b, open s, start s/a, ready s, ready t, reply ok
         s/a exit 4 => limit s/a, close s, parked s, ask b 5000
         b exit 0 => close t, ended by essential Code(4)",
    );
}

#[test]
fn the_one_because_of_which_the_tree_gives_up_is_known() {
    let stage = crate::play::check_apply(
        "supervisor t intensity=0\n worker t/b\n supervisor t/s intensity=0\n worker t/s/a essential\n worker t/s/c essential",
        &[],
        "boot => open t, start b, open s, start s/a, start s/c, ready s, ready t, reply ok
         s/c exit 3 => limit s/c, ask s/a 5000
         s/a exit 9 => close s, limit s, ask b 5000
         b exit 0 => close t, ended GaveUp",
    );
    let root = stage.engine.find("t").expect("a tree");
    assert_eq!(stage.engine.blamed_exit(root), Some(woodward_engine::Exit::Code(3)));
}

#[test]
fn one_that_a_person_stops_or_holds_is_not_over() {
    check(
        "supervisor t\n worker t/a restart=temporary essential\n worker t/b restart=transient essential probe",
        "boot => open t, start a, start b
         b: stop => ask b 5000
         b exit 0 => reply ok, ready t, reply ok
         a: hold => reply ok
         a exit 1 =>
         b: start => start b",
    );
}

#[test]
fn another_plan_that_removes_it_ends_nothing() {
    crate::play::check_apply(
        "supervisor t\n worker t/a restart=temporary essential\n worker t/b",
        &[("new", "supervisor t\n worker t/b")],
        "boot => open t, start a, start b, ready t, reply ok
         apply of new => ask a 5000
         a exit 0 => reply ok",
    );
}
