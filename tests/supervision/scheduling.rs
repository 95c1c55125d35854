//! Tests of the keys for CPU and I/O scheduling. They need no privileges.

use std::process::Command;

use crate::support::bed::Bed;

fn tree(keys: &str) -> String {
    format!("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n{keys}\n")
}

/// Returns what `chrt` or `ionice` prints about the service.
fn shown_by(program: &str, bed: &Bed) -> String {
    let output = Command::new(program)
        .args(["-p", &bed.pid("t/a").to_string()])
        .output()
        .expect("it is installed");
    String::from_utf8_lossy(&output.stdout).into_owned()
}

fn all_output(bed: &Bed, args: &[&str]) -> String {
    let output = bed.client(args);
    String::from_utf8_lossy(&[output.stdout, output.stderr].concat())
        .split_whitespace()
        .collect::<Vec<_>>()
        .join(" ")
}

#[test]
fn a_service_gets_its_scheduling_or_does_not_start() {
    let bed = Bed::up(&tree(
        "cpu_scheduling_policy = 'batch'\ncpu_scheduling_reset_on_fork = true\nio_scheduling_priority = 6",
    ));
    assert!(shown_by("chrt", &bed).contains("SCHED_BATCH|SCHED_RESET_ON_FORK"));
    assert_eq!(shown_by("ionice", &bed).trim(), "best-effort: prio 6");
    assert!(
        all_output(&bed, &["status", "t/a"])
            .contains("policy batch, reset on fork, I/O best-effort priority 6")
    );

    // Whether Linux grants this depends on the user, and with `cpu_weight` on the version of
    // cgroups. The priority changes too, because a new limit alone would not restart the
    // service.
    for (priority, limit) in [(7, ""), (8, "cpu_weight = 1000")] {
        bed.write(
            "tree.toml",
            &tree(&format!(
                "cpu_scheduling_policy = 'rr'\ncpu_scheduling_priority = {priority}\n{limit}"
            )),
        );
        let is_announced =
            all_output(&bed, &["check", "tree.toml"]).contains("no real-time budget");
        if bed.client(&["apply"]).status.success() {
            let shown = shown_by("chrt", &bed);
            assert!(
                shown.contains("SCHED_RR")
                    && shown.contains(&format!("priority: {priority}"))
                    && !is_announced,
                "{shown}"
            );
        } else {
            let why = all_output(&bed, &["why", "t/a"]);
            assert!(why.contains("cpu_scheduling_policy rr"), "{why}");
            assert_eq!(why.contains("no real-time budget"), is_announced, "{why}");
        }
    }
    bed.stop();
}

#[test]
fn a_priority_without_effect_is_refused() {
    let bed = Bed::new();
    for keys in
        ["cpu_scheduling_priority = 7", "io_scheduling_class = 'idle'\nio_scheduling_priority = 1"]
    {
        bed.write("tree.toml", &tree(keys));
        assert!(
            all_output(&bed, &["check", "tree.toml"]).contains("_priority` has no effect"),
            "{keys}"
        );
    }
}

#[test]
fn scheduling_and_health_options_survive_the_way_through_units() {
    let keys = [
        "cpu_scheduling_policy = \"fifo\"",
        "cpu_scheduling_priority = 50",
        "cpu_scheduling_reset_on_fork = true",
        "io_scheduling_class = \"realtime\"",
        "io_scheduling_priority = 2",
        "health.corbaloc = \"corbaloc::127.0.0.1:7/X\"",
        "health.operation = \"ping\"",
        "health.action = \"report\"",
    ];
    let bed = Bed::new();
    bed.write("tree.toml", &tree(&keys.join("\n")));
    bed.client_ok(&["units", "generate", "--mode", "native", "-o", "units", "tree.toml"]);
    let imported = all_output(&bed, &["units", "import", "units"]);
    for key in keys {
        assert!(imported.contains(key.trim_start_matches("health.")), "no {key} in {imported}");
    }
}
