//! Essential children: every kind of final exit ends the tree with the child's exit status.

use crate::play::check;

#[test]
fn a_failed_start_without_a_retry_ends_the_tree() {
    check(
        "supervisor t initial_start=retry\n worker t/b\n worker t/a restart=temporary essential key=1",
        "boot => open t, start b, start a
         a failed => ask b 5000
         b exit 0 => close t, reply Overtaken, ended by essential Reason(FailedStart)",
    );
}

#[test]
fn an_exit_before_readiness_ends_the_tree() {
    check(
        "supervisor t initial_start=retry\n worker t/b\n worker t/a restart=temporary essential probe",
        "boot => open t, start b, start a
         a exit 7 => ask b 5000
         b exit 0 => close t, reply Overtaken, ended by essential Code(7)",
    );
}

#[test]
fn a_readiness_timeout_fails_the_tree_despite_exit_code_0() {
    check(
        "supervisor t initial_start=retry\n worker t/b\n worker t/a restart=temporary essential probe within=1000",
        "boot => open t, start b, start a
         at 1000 => ask a 5000
         a exit 0 => ask b 5000
         b exit 0 => close t, reply Overtaken, ended by essential Reason(NotReady)",
    );
}

#[test]
fn a_failed_health_check_fails_the_tree_despite_exit_code_0() {
    check(
        "supervisor t\n worker t/b\n worker t/a restart=temporary essential",
        "boot => open t, start b, start a, ready t, reply ok
         a sick => ask a 5000
         a exit 0 => ask b 5000
         b exit 0 => close t, ended by essential Reason(Sick)",
    );
}

#[test]
fn a_restart_prevent_status_ends_the_tree() {
    check(
        "supervisor t\n worker t/b\n worker t/a essential prevent=code:78",
        "boot => open t, start b, start a, ready t, reply ok
         a exit 78 => parked a, ask b 5000
         b exit 0 => close t, ended by essential Code(78)",
    );
}

#[test]
fn parking_by_a_per_child_limit_ends_the_tree() {
    check(
        "supervisor t\n worker t/b\n worker t/a essential limit=0,10,park,60000",
        "boot => open t, start b, start a, ready t, reply ok
         a exit 3 => limit a, parked a 60000, ask b 5000
         b exit 0 => close t, ended by essential Code(3)",
    );
}

#[test]
fn an_essential_oneshot_ends_the_tree_on_success_or_failure() {
    const JOB: &str = "supervisor t initial_start=retry\n worker t/b\n worker t/a oneshot restart=temporary essential";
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
fn a_temporary_child_stopped_with_its_group_ends_the_tree() {
    check(
        "supervisor t strategy=one_for_all\n worker t/b\n worker t/a restart=temporary essential",
        "boot => open t, start b, start a, ready t, reply ok
         b exit 1 => restart b 1, ask a 5000
         a exit 0 => close t, ended by essential Reason(Killed)",
    );
}

#[test]
fn the_final_exit_of_a_supervisor_above_an_essential_child_ends_the_tree() {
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
fn the_status_of_the_child_that_caused_the_escalation_is_kept() {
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
fn a_stopped_or_held_essential_child_does_not_end_the_tree() {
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
fn removing_an_essential_child_by_apply_does_not_end_the_tree() {
    crate::play::check_apply(
        "supervisor t\n worker t/a restart=temporary essential\n worker t/b",
        &[("new", "supervisor t\n worker t/b")],
        "boot => open t, start a, start b, ready t, reply ok
         apply of new => ask a 5000
         a exit 0 => reply ok",
    );
}

#[test]
fn a_failed_oneshot_ends_the_tree_if_an_essential_child_waits_for_it() {
    for (tree, start) in [
        (
            "supervisor t order=dependencies initial_start=retry",
            "worker t/b after=m\n worker t/a essential after=b",
        ),
        ("supervisor t strategy=rest_for_one initial_start=retry", "worker t/a essential"),
    ] {
        check(
            &format!("{tree}\n worker t/m oneshot restart=temporary\n {start}"),
            "boot => open t, start m
             m exit 7 => parked m, close t, reply Overtaken, ended by essential Code(7)",
        );
    }
}

#[test]
fn a_failed_oneshot_that_no_essential_child_waits_for_is_only_parked() {
    check(
        "supervisor t order=dependencies initial_start=retry
         worker t/m oneshot restart=temporary\n worker t/b after=m\n worker t/a essential",
        "boot => open t, start m, start a
         m exit 7 => parked m, ready t, reply ok",
    );
}
