//! Large trees give complete results, with output and memory in proportion to the input.

use serde_json::{Value, json};

use super::limits::{lines, shell};
use crate::support::bed::Bed;

/// Runs a command on a tree with the ID `t`, and returns its output. `FILE` stands for the tree
/// file.
#[track_caller]
fn run(command: &str, tree: &str, code: i32) -> String {
    let bed = Bed::new();
    bed.write("t.toml", &format!("id = \"t\"\n{tree}"));

    let (found, text) = shell(&bed, &format!("$W {}", command.replace("FILE", "t.toml")));
    assert_eq!(found, Some(code), "{text:.2000}");
    text
}

fn pool(size: usize) -> String {
    format!("[[child]]\nid = \"w${{n}}\"\neach.n = {size}\ncommand = \"true\"\n")
}

/// Returns services that each name the previous one in all of `keys`.
fn chain(length: usize, keys: &[&str]) -> String {
    let links = lines(length - 1, |n| {
        let named: Vec<String> =
            keys.iter().map(|key| format!("{key} = [\"w{}\"]", n - 1)).collect();
        format!("[[child]]\nid = \"w{n}\"\ncommand = \"true\"\n{}", named.join("\n"))
    });
    format!("order = \"dependencies\"\n[[child]]\nid = \"w0\"\ncommand = \"true\"\n{links}")
}

/// Returns the words of a text with single spaces between them, so that its line breaks do not
/// matter.
fn unwrapped(text: &str) -> String {
    text.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn plan_describes_a_large_restart_group_instead_of_listing_it() {
    const SIZE: usize = 400;
    let rest_for_one = "strategy = \"rest_for_one\"\n";

    for (tree, description) in [
        (format!("{rest_for_one}{}", pool(SIZE)), "itself and all later siblings"),
        (format!("{rest_for_one}{}", chain(SIZE, &["after"])), "itself and all its dependents"),
        (chain(SIZE, &["after", "restart_with"]), "itself and its dependents by restart_with"),
    ] {
        let text = unwrapped(&run("plan FILE", &tree, 0));
        assert_eq!(text.matches(description).count(), SIZE - 30, "{text:.2000}");
        assert!(text.contains("w397 executed w397, w398, w399; then parks"), "{text:.2000}");
    }

    let unlinked = unwrapped(&run("plan FILE", &chain(SIZE, &["after"]), 0));
    assert_eq!(unlinked.matches("executed itself; ").count(), SIZE);
    assert!(!unlinked.contains("itself and"));
}

#[test]
fn plan_mentions_the_temporary_members_and_supervisors_of_a_large_group() {
    let others = "[[child]]\nid = \"once\"\ncommand = \"true\"\nrestart = \"temporary\"\n\
                  [[child]]\nid = \"s\"\n[[child.child]]\nid = \"a\"\ncommand = \"true\"\n";
    let text = unwrapped(&run(
        "plan FILE",
        &format!("strategy = \"one_for_all\"\n{}{others}", pool(40)),
        0,
    ));

    assert_eq!(
        text.matches("itself and all siblings; only stops the temporary ones").count(),
        40,
        "{text}"
    );
    assert!(
        text.contains("once executed nothing")
            && text.contains("then t restarts it and all siblings"),
        "{text}"
    );
}

#[test]
fn plan_as_json_lists_whole_groups_up_to_its_limit() {
    let tree = |size: usize| format!("strategy = \"one_for_all\"\n{}", pool(size));

    let plan: Value = serde_json::from_str(&run("plan --json FILE", &tree(100), 0)).unwrap();
    let all: Vec<String> = (0..100).map(|n| format!("t/w{n}")).collect();
    assert_eq!((&plan["tree"], &plan["children"][99]["path"]), (&json!("t"), &json!("t/w99")));
    assert_eq!(plan["children"][99]["crash_restarts"], json!(all));
    assert_eq!(plan["children"][99]["crash_stops"], json!([]));

    let start = run("plan --json FILE | head -c 100", &tree(10_000), 0);
    assert!(start.contains("\"crash_restarts\":[\"t/w0\",\"t/w1\","), "{start}");

    let refusal = run("plan --json FILE", &tree(10_001), 78);
    assert!(
        refusal.contains("the limit on restart list entries (")
            && refusal.contains("leave out --json")
    );
    assert_eq!(
        unwrapped(&run("plan FILE", &tree(10_001), 0)).matches("executed all; ").count(),
        10_001
    );
}

#[test]
fn services_share_a_large_environment() {
    let tree = format!("[environment]\n{}{}", lines(4000, |n| format!("V{n} = \"x\"")), pool(4000));

    assert!(run("check FILE", &tree, 0).contains("4000 services, no errors"));
    assert_eq!(run("plan FILE w3999", &tree, 0).matches("environment.V").count(), 4000);
}

#[test]
fn a_supervisors_environment_is_expanded_for_each_service_that_it_refers_to() {
    for (reference, value) in [("id", "w1"), ("path", "t/w1"), ("env.UNSET:-${id}", "w1")] {
        let tree = format!("environment.OWN = \"${{{reference}}}\"\n{}", pool(2));
        let text = unwrapped(&run("plan FILE w1", &tree, 0));
        assert!(text.contains(&format!("environment.OWN \"{value}\"")), "{text}");
    }
}

#[test]
fn unknown_keys_are_reported_up_to_the_limit_on_errors() {
    let keys = lines(20_000, |n| format!("k{n} = 1"));

    for tree in [format!("{}{keys}", pool(1000)), format!("[defaults]\n{keys}{}", pool(1000))] {
        let text = run("check FILE", &tree, 78);
        assert_eq!(text.matches("error: unknown key").count(), 1000);
        assert!(text.contains("the limit on errors ("));
    }
}

#[test]
fn an_error_in_a_very_long_line_has_its_column_and_no_excerpt() {
    let before = format!("vars.v = [{}", "\"é\",".repeat(20_000));
    let text = run("check FILE", &format!("{before}1]\n{}", pool(1)), 78);

    assert!(
        text.starts_with(&format!("t.toml:2:{}: error: ", before.chars().count() + 1)),
        "{text}"
    );
    assert!(!text.contains('é'), "{text}");
}

#[test]
fn a_long_dependency_cycle_is_abbreviated() {
    let tree = chain(100, &["after"]).replacen("\"true\"\n", "\"true\"\nafter = [\"w99\"]\n", 1);
    let text = run("check FILE", &tree, 78);

    assert!(text.contains("dependency cycle: w0 is after w99 is after w98 "), "{text}");
    assert!(text.contains(" is after w83 is after ... is after w1 is after w0\n"), "{text}");
}
