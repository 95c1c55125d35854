//! Children that are added and removed at run time.

use crate::play::check;

const JOBS: &str = "boot => open t, start a, ready t, reply ok
    add x restart=temporary => start x, reply ok
    add y restart=transient => start y, reply ok";

#[test]
fn added_children_that_are_not_permanent_stop_together_before_the_others() {
    let script = format!(
        "joint stops =>
         {JOBS}
         t: stop_tree => ask y 5000, ask x 5000
         y exit 0 =>
         x exit 0 => ask a 5000"
    );
    check("supervisor t\n worker t/a restart=transient", &script);
}

#[test]
fn added_children_stop_one_at_a_time_in_otp_and_in_a_restart_group() {
    let stop = "t: stop_tree => ask y 5000\ny exit 0 => ask x 5000";
    check("supervisor t\n worker t/a", &format!("{JOBS}\n{stop}"));
    check(
        "supervisor t strategy=rest_for_one\n worker t/a",
        &format!("joint stops =>\n{JOBS}\n{stop}"),
    );
}

#[test]
fn a_joint_stop_keeps_the_order_of_permanent_children_and_dependencies() {
    let script = format!(
        "joint stops =>
         {JOBS}
         add z restart=temporary after=y => start z, reply ok
         add p => start p, reply ok
         t: stop_tree => ask p 5000
         p exit 0 => ask z 5000
         z exit 0 => ask y 5000, ask x 5000"
    );
    check("supervisor t\n worker t/a", &script);
}

#[test]
fn children_that_stop_together_share_one_part_of_the_deadline() {
    let script = format!("joint stops =>\n{JOBS}\nt: stop_tree => ask y 4000, ask x 4000");
    check("supervisor t\n worker t/a\n tree shutdown=8000", &script);
}

#[test]
fn no_request_comes_between_the_stop_and_the_deletion_of_a_removed_child() {
    for restart in ["permanent", "temporary"] {
        let script = format!(
            "boot => open t, start a, ready t, reply ok
             add x restart={restart} => start x, reply ok
             remove x => ask x 5000
             add x =>
             x exit 0 => reply ok, start x, reply ok
             remove y => reply NotFound"
        );
        check("supervisor t\n worker t/a", &script);
    }
}

#[test]
fn a_removal_works_in_dependency_order_and_for_a_child_that_is_down() {
    check(
        "supervisor t order=dependencies\n worker t/a\n worker t/b",
        "boot => open t, start a, start b, ready t, reply ok
         remove a => ask a 5000
         a exit 0 => reply ok
         b: stop => ask b 5000
         b exit 0 => reply ok
         remove b => reply ok
         t: count_children => reply Counts([0, 0, 0, 0])",
    );
}
