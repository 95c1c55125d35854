//! A supervisor is not ready while an apply or a restart delays a child that has never been ready.

use crate::play::{ScriptRunner, check};

const SITE: &str = "supervisor t order=dependencies intensity=5
     worker t/db probe key=1
     worker t/manager probe after=db key=1";

/// Starts `tree` until `db` is ready, and checks that the last of the `inputs` makes the root
/// ready.
#[track_caller]
fn assert_ready_after(tree: &str, new_plan: &str, inputs: &str) {
    let mut runner = ScriptRunner::new(tree);
    runner.add_plan("new", new_plan);

    let inputs: Vec<&str> = ["boot", "db ready"].into_iter().chain(inputs.split(", ")).collect();
    for (at, input) in inputs.iter().enumerate() {
        runner.input(input);
        let output = runner.take_output();
        assert_eq!(output.contains("ready t"), at + 1 == inputs.len(), "{input} => {output}");
    }
}

#[test]
fn an_apply_that_restarts_a_starting_child_does_not_make_its_supervisor_ready() {
    let one_changed = SITE.replace("after=db key=1", "after=db key=2");
    assert_ready_after(
        SITE,
        &one_changed,
        "manager started, apply of new, manager exit 0, manager ready",
    );

    let both_changed = SITE.replace("key=1", "key=2");
    let inputs =
        "manager started, apply of new, manager exit 0, db exit 0, db ready, manager ready";
    assert_ready_after(SITE, &both_changed, inputs);

    let renamed = SITE.replace("t/manager", "t/other");
    assert_ready_after(
        SITE,
        &renamed,
        "manager started, apply of new, manager exit 0, other ready",
    );
}

#[test]
fn a_restart_of_a_starting_child_does_not_make_its_supervisor_ready() {
    assert_ready_after(
        SITE,
        SITE,
        "manager started, manager: restart, manager exit 0, manager ready",
    );
}

#[test]
fn a_crash_that_restarts_a_starting_sibling_does_not_make_the_supervisor_ready() {
    for order in ["listed", "dependencies"] {
        let after = if order == "listed" { "" } else { "after=db" };
        let tree = format!(
            "supervisor t order={order} intensity=5 strategy=rest_for_one
             worker t/db probe key=1 backoff=0,1000,2,5000,0,9000
             worker t/manager probe {after} key=1"
        );
        let inputs = "manager started, db exit 1, manager exit 0, at 1000, db ready, manager ready";
        assert_ready_after(&tree, &tree, inputs);
    }
}

#[test]
fn a_supervisor_does_not_wait_for_a_child_whose_dependency_stays_down() {
    check(
        "supervisor t order=dependencies initial_start=retry
         worker t/db probe limit=0,600,park
         worker t/manager after=db",
        "boot => open t, start db
         db exit 1 => limit db, parked db, ready t, reply ok",
    );
}
