//! `restart_with`, judged by the order in which real processes start and clean up.

use serde_json::{Value, json};

use crate::support::bed::{Bed, kill};

const TREE: &str = r#"
id        = "t"
order     = "dependencies"
intensity = 3

[vars]
service = ["sh", "-c", "trap 'echo -$0 >> ${dir}/trail; exit 0' TERM; echo +$0 >> ${dir}/trail; echo ready; while :; do sleep 0.05; done"]

[defaults]
ready.log = "ready"

[[child]]
each.name = ["manager", "alarm"]
id        = "${name}"
command   = ["${service}", "${name}"]
limit     = { intensity = 1, period = "1h", exhausted = "park" }

[[child]]
id           = "containers"
after        = ["manager", "alarm"]
restart_with = ["manager"]

[[child.child]]
id      = "c"
restart = "transient"
command = ["${service}", "c"]
"#;

/// Returns what the services have done since the last call: `+NAME` for a start and `-NAME` for a
/// cleanup.
fn take_trail(bed: &Bed) -> String {
    let trail = bed.read("trail");
    bed.write("trail", "");
    trail.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn start() -> Bed {
    let bed = Bed::up(TREE);
    take_trail(&bed);
    bed
}

fn preview(bed: &Bed, command: &[&str]) -> Value {
    let line = bed.client_ok(&[command, &["--dry-run", "--json"]].concat());
    serde_json::from_str::<Value>(&line).expect("one line of JSON")["goes_along"].clone()
}

#[test]
fn a_command_stops_the_child_first_and_returns_when_it_is_back() {
    let bed = start();
    for command in [&["restart", "manager"][..], &["restart", "--only", "manager"]] {
        assert_eq!(preview(&bed, command), json!(["t/containers"]));
        assert!(bed.client_ok(command).contains("containers/c  restarted"));
        assert_eq!(take_trail(&bed), "-c -manager +manager +c");
    }

    assert_eq!(preview(&bed, &["stop", "manager"]), json!(["t/containers"]));
    bed.client_ok(&["stop", "manager"]);
    assert_eq!(take_trail(&bed), "-c -manager");
    bed.client_ok(&["start", "manager"]);
    assert_eq!(take_trail(&bed), "+manager +c");

    assert_eq!(preview(&bed, &["restart", "alarm"]), json!([]));
    bed.client_ok(&["restart", "alarm"]);
    assert_eq!(take_trail(&bed), "-alarm +alarm");
}

#[test]
fn after_a_crash_the_dependency_returns_first_even_if_another_one_is_stopped() {
    let bed = start();
    bed.client_ok(&["stop", "alarm"]);
    kill(bed.pid("t/manager"), libc::SIGKILL);
    bed.wait("the container to return", |bed| {
        bed.read("trail").contains("+c") && bed.state("t/containers") == "up"
    });
    assert_eq!(take_trail(&bed), "-alarm +manager -c +c");
    let why = bed.client_ok(&["why", "t/containers/c"]);
    assert!(why.lines().next().is_some_and(|answer| answer.contains("manager")), "{why}");

    bed.client_ok(&["restart", "manager"]);
    assert_eq!(take_trail(&bed), "-c -manager +manager +c");
}

#[test]
fn the_child_is_stopped_while_its_dependency_is_parked() {
    let bed = start();
    kill(bed.pid("t/manager"), libc::SIGKILL);
    bed.wait("the container to return", |bed| {
        bed.read("trail").contains("+c") && bed.state("t/containers") == "up"
    });
    take_trail(&bed);

    kill(bed.pid("t/manager"), libc::SIGKILL);
    bed.wait("the container to stop", |bed| bed.state("t/containers") == "waiting");
    bed.client_ok(&["start", "manager"]);
    assert_eq!(take_trail(&bed), "-c +manager +c");
}

#[test]
fn a_service_that_was_stopped_or_had_exited_normally_stays_down() {
    let bed = start();
    kill(bed.pid("t/containers/c"), libc::SIGTERM);
    bed.wait("the container to exit", |bed| bed.state("t/containers/c") == "stopped");
    bed.client_ok(&["restart", "manager"]);
    assert_eq!(take_trail(&bed), "-c -manager +manager");

    bed.client_ok(&["start", "c"]);
    bed.client_ok(&["stop", "c"]);
    bed.client_ok(&["restart", "manager"]);
    assert_eq!(take_trail(&bed), "+c -c -manager +manager");
}

#[test]
fn why_does_not_promise_that_a_child_survives_the_supervisor_that_it_restarts_with() {
    let bed = Bed::up(
        "id = 't'\nintensity = 5\norder = 'dependencies'\nchild = [
           { id = 'logging', child = [{ id = 'channel', command = 'sleep 1000' }] },
           { id = 'bystander', command = 'sleep 1000' },
           { id = 'client', command = 'sleep 1000', after = ['logging'], restart_with = ['logging'] }]",
    );
    let old = bed.pid("t/logging/channel");
    kill(old, libc::SIGKILL);
    bed.wait("a new channel", |bed| {
        bed.row("t/logging/channel")["pid"].as_i64().is_some_and(|pid| pid != i64::from(old))
    });

    let why = bed.client_ok(&["why", "channel", "--json"]);
    assert!(why.contains("; bystander stays up"), "{why}");
}

#[test]
fn a_restart_does_not_announce_a_parked_sibling() {
    let bed = Bed::up(
        &TREE
            .replace("intensity = 3", "strategy = \"one_for_all\"")
            .replace("intensity = 1", "intensity = 0"),
    );
    kill(bed.pid("t/alarm"), libc::SIGKILL);
    bed.wait("the alarm to be parked", |bed| bed.state("t/alarm") == "parked");
    assert_eq!(preview(&bed, &["restart", "manager"]), json!(["t/containers"]));
}

#[test]
fn the_plan_shows_the_key_and_mistakes_are_refused() {
    let bed = Bed::new();
    let run = |command: &[&str], tree: &str| {
        let output = bed
            .command()
            .args(command)
            .arg(bed.write("tree.toml", tree))
            .output()
            .expect("woodward runs");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    assert!(run(&["plan"], TREE).contains("manager, containers"));

    let cases = [
        (
            "after        = [\"manager\", \"alarm\"]",
            "after = [\"alarm\"]",
            "which is not in its `after`",
        ),
        (
            "restart_with =",
            "restart = \"temporary\"\nrestart_with =",
            "does not apply to a temporary child",
        ),
        ("limit     =", "restart = \"temporary\"\n#", "which is temporary"),
    ];
    for (old, new, expected) in cases {
        let errors = run(&["check"], &TREE.replace(old, new));
        assert!(errors.contains(expected), "{errors}");
    }
}
