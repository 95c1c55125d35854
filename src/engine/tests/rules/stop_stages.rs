//! The stop order that the engine writes down for a caller that must stop a tree without it.

use std::collections::BTreeMap;

use crate::play::ScriptRunner;

/// Returns the stages after these inputs, as in `a b | c`.
fn stages(tree: &str, inputs: &[&str]) -> String {
    let mut runner = ScriptRunner::new(tree);
    for input in inputs {
        runner.input(input);
    }

    let mut by_stage: BTreeMap<u32, Vec<String>> = BTreeMap::new();
    for (id, stage) in runner.engine.stop_stages() {
        let names = by_stage.entry(stage).or_default();
        names.push(runner.engine.path(id).replacen("t/", "", 1));
        names.sort();
    }
    by_stage.values().map(|names| names.join(" ")).collect::<Vec<_>>().join(" | ")
}

#[test]
fn listed_children_stop_in_reverse_order_whenever_they_were_started() {
    let tree =
        "supervisor t\n worker t/a\n supervisor t/s\n worker t/s/b\n worker t/s/c\n worker t/d";
    assert_eq!(stages(tree, &["boot", "a exit 1"]), "d | s/c | s/b | a");
}

#[test]
fn dependents_stop_before_their_dependencies_and_others_beside_them() {
    let tree = "supervisor t order=dependencies
                worker t/a after=b
                worker t/b after=c
                worker t/c
                worker t/d
                worker t/e after=c";
    assert_eq!(stages(tree, &["boot"]), "a d e | b | c");
}

#[test]
fn a_pool_stands_for_its_instances() {
    let tree = "supervisor t
                worker t/a
                supervisor t/p strategy=simple_one_for_one
                worker t/p/x";
    assert_eq!(stages(tree, &["boot", "p: start_instance", "p: start_instance"]), "p | a");
}

#[test]
fn added_children_stop_as_in_a_stop_of_the_tree() {
    let inputs = [
        "joint stops",
        "boot",
        "add x restart=temporary",
        "add y restart=transient",
        "add z restart=temporary after=y",
        "add p",
        "remove a",
        "a exit 0",
        "add a",
    ];
    assert_eq!(stages("supervisor t\n worker t/a\n worker t/b", &inputs), "p | z | x y | b | a");
}
