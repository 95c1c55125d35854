//! Tests the verdict on a new instance of a template, and what remains of an instance that has
//! finished.

use super::check;
use crate::support::bed::Bed;

/// Starts a tree with a pool whose instances run the script in their argument.
fn pool(keys: &str) -> Bed {
    Bed::up(&format!(
        r#"
id = "t"
intensity = 0
[[child]]
id = "mount"
command = "sleep 1000"
[[child]]
id = "pool"
strategy = "simple_one_for_one"
intensity = 0
[child.template]
id = "job"
command = ["sh", "-c", "${{arg.script}}"]
{keys}
"#
    ))
}

fn start(bed: &Bed, script: &str, code: i32, texts: &[&str]) {
    check(bed, &["start", "pool", "--arg", &format!("script={script}")], code, texts);
}

#[test]
fn a_finished_instance_can_be_examined_but_not_controlled() {
    let bed = pool("kind = \"oneshot\"\nrestart = \"temporary\"");
    start(
        &bed,
        "echo no flat field >&2; exit 4",
        1,
        &["cannot start t/pool/job#1", "no flat field"],
    );
    start(&bed, "echo reduced", 0, &["t/pool/job#2"]);

    check(&bed, &["why", "job#1"], 0, &["exit 4", "no flat field"]);
    check(&bed, &["logs", "job#2"], 0, &["reduced"]);
    check(&bed, &["logs", "pool"], 0, &["no flat field", "reduced"]);
    check(&bed, &["logs", "job#1", "--grep", "flat", "--since", "1h"], 0, &["no flat field"]);
    check(&bed, &["events", "job#1"], 0, &["exit 4"]);
    check(&bed, &["restart", "job#1"], 64, &["no such path"]);
    check(&bed, &["why", "job#3"], 64, &["no such path"]);
    bed.stop();
}

#[test]
fn availability_lists_ten_instances_of_a_template_and_counts_the_rest() {
    let bed = pool("kind = \"oneshot\"\nrestart = \"temporary\"");
    start(&bed, "exit 4", 1, &["job#1"]);
    (0..12).for_each(|_| start(&bed, "true", 0, &[]));

    let text = bed.client_ok(&["availability"]);
    let listed = text.lines().filter_map(|line| line.strip_prefix("    job#")?.split(' ').next());
    assert_eq!(listed.collect::<Vec<_>>().join(" "), "1 5 6 7 8 9 10 11 12 13", "{text}");
    assert!(text.contains("\n    and 3 more; --json lists all\n"), "{text}");
    assert!(bed.client_ok(&["availability", "--json"]).contains("t/pool/job#2"));
    bed.stop();
}

#[test]
fn an_instance_that_is_late_is_not_added_and_not_counted() {
    let bed = pool("ready = { notify = true, within = \"100ms\" }");
    let mount = bed.pid("t/mount");
    start(&bed, "exec sleep 1000", 1, &["cannot start t/pool/job#1", "not ready"]);

    assert_eq!((bed.status().len(), bed.pid("t/mount")), (3, mount));
    bed.stop();
}

#[test]
fn an_instance_must_stay_up_like_any_other_service() {
    let bed = pool("restart = \"temporary\"");
    start(&bed, "echo no licence; exit 3", 1, &["did not stay up", "exit 3", "no licence"]);
    start(&bed, "exit 0", 0, &[]);

    start(&bed, "exec sleep 1000", 0, &["t/pool/job#3 is up"]);
    check(&bed, &["stop", "job#3"], 0, &[]);
    check(&bed, &["start", "pool"], 0, &["t/pool is up"]);
    bed.stop();
}
