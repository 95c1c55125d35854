//! `after` across groups in an apply, and `optional_after`, judged by the order in which real
//! processes start and stop.

use crate::support::bed::{Bed, kill};

const TREE: &str = r#"
id          = "t"
order       = "dependencies"
environment = { RELEASE = "1" }

[vars]
service = ["sh", "-c", "trap 'echo -$0 >> ${dir}/trail; exit 0' TERM; sleep $1; echo +$0 >> ${dir}/trail; echo ready; while :; do sleep 0.05; done"]

[[child]]
id = "iocs"

  [[child.child]]
  id        = "ioc"
  command   = ["${service}", "ioc", "0.3"]
  ready.log = "ready"

[[child]]
id    = "clients"
after = ["iocs"]

  [[child.child]]
  id        = "archiver"
  command   = ["${service}", "archiver", "0"]
  ready.log = "ready"
"#;

/// Returns what the services have done since the last call: `+NAME` for a start and `-NAME` for a
/// cleanup.
fn take_trail(bed: &Bed) -> String {
    let trail = bed.read("trail");
    bed.write("trail", "");
    trail.split_whitespace().collect::<Vec<_>>().join(" ")
}

fn optional_tree() -> String {
    TREE.replace("after =", "optional_after =")
}

#[test]
fn an_apply_stops_a_later_group_first_and_starts_it_last() {
    let bed = Bed::up(TREE);
    assert_eq!(take_trail(&bed), "+ioc +archiver");

    bed.write("tree.toml", &TREE.replace("\"1\"", "\"2\""));
    let preview = bed.client_ok(&["apply", "--dry-run"]);
    assert!(preview.contains("    is down while it waits for t/iocs/ioc\n"), "{preview}");
    bed.client_ok(&["apply"]);
    assert_eq!(take_trail(&bed), "-archiver -ioc +ioc +archiver");
    bed.stop();
}

#[test]
fn an_apply_keeps_a_service_up_until_its_optional_group_is_ready() {
    let bed = Bed::up(&optional_tree());
    take_trail(&bed);
    let details = bed.client_ok(&["status", "clients"]);
    assert!(details.contains("  optional_after iocs\n"), "{details}");

    bed.write("tree.toml", &optional_tree().replace("\"1\"", "\"2\""));
    let preview = bed.client_ok(&["apply", "--dry-run"]);
    assert!(preview.contains("    keeps running while it waits for t/iocs/ioc\n"), "{preview}");
    let forecast: serde_json::Value =
        serde_json::from_str(&bed.client_ok(&["apply", "--dry-run", "--json"]))
            .expect("one line of JSON");
    assert_eq!(forecast["waits"][0]["while_running"]["paths"][0], "t/iocs/ioc");

    bed.client_ok(&["apply", "--expect", forecast["digest"].as_str().expect("a digest")]);
    assert_eq!(take_trail(&bed), "-ioc +ioc -archiver +archiver");
    bed.stop();
}

#[test]
fn the_dry_run_knows_that_a_step_with_apply_first_keeps_no_service_down() {
    let tree = "id = 't'\nvars.release = '1'\nenvironment.RELEASE = '${release}'
        [[child]]\nid = 'migrate'\nkind = 'oneshot'\ncommand = 'true'\napply_first = FIRST
        [[child]]\nid = 'web'\ncommand = 'sleep 1000'\n";
    for is_first in [false, true] {
        let bed = Bed::up(&tree.replace("FIRST", &is_first.to_string()));
        let preview = bed.client_ok(&["apply", "--dry-run", "--var", "release=2"]);
        assert_eq!(
            preview.contains("is down while it waits for t/migrate"),
            !is_first,
            "{preview}"
        );
        bed.stop();
    }
}

#[test]
fn one_command_follows_optional_after_whatever_the_order_of_its_paths() {
    let bed = Bed::up(&optional_tree());
    take_trail(&bed);

    bed.client_ok(&["stop", "ioc", "archiver"]);
    bed.client_ok(&["start", "archiver", "ioc"]);
    assert_eq!(take_trail(&bed), "-archiver -ioc +ioc +archiver");

    bed.client_ok(&["stop", "iocs", "clients"]);
    bed.client_ok(&["start", "t"]);
    assert_eq!(take_trail(&bed), "-archiver -ioc +ioc +archiver");
    bed.stop();
}

#[test]
fn a_stopped_sibling_in_optional_after_neither_delays_nor_excuses_a_restart() {
    let bed = Bed::up(TREE);
    let archiver = bed.pid("t/clients/archiver");
    bed.write("tree.toml", &optional_tree());
    bed.client_ok(&["apply"]);
    bed.client_ok(&["stop", "iocs"]);
    assert_eq!(bed.pid("t/clients/archiver"), archiver);

    take_trail(&bed);
    kill(archiver, libc::SIGKILL);
    bed.wait("the restart", |bed| bed.read("trail").contains("+archiver"));
    assert_eq!(bed.row("t/clients/archiver")["limit"]["used"], 1);
    bed.stop();
}

#[test]
fn why_names_optional_after_when_an_inferred_dependency_delays_a_restart() {
    let bed = Bed::up(TREE);
    bed.client_ok(&["stop", "ioc"]);
    kill(bed.pid("t/clients/archiver"), libc::SIGKILL);
    bed.wait("the wait", |bed| bed.state("t/clients/archiver") == "waiting");
    assert!(bed.client_ok(&["why", "archiver"]).contains("`optional_after`"));
    bed.stop();
}

#[test]
fn the_plan_and_its_picture_show_optional_after() {
    let bed = Bed::new();
    bed.write("t.toml", &optional_tree());

    let plan = bed.client_ok(&["plan", "t.toml"]);
    assert!(
        plan.contains("   2  clients")
            && plan.contains("ordered without a dependency: clients after iocs"),
        "{plan}"
    );
    assert!(!plan.contains("not counted"), "{plan}");
    assert!(bed.client_ok(&["plan", "t.toml", "--svg"]).contains("without needing it"));
}

#[test]
fn optional_after_is_checked_like_after() {
    let bed = Bed::new();
    let check = |tree: String, expected: &str| {
        bed.write("t.toml", &tree);
        let output = bed.client(&["check", "t.toml"]);
        let errors = String::from_utf8_lossy(&output.stdout);
        assert!(!output.status.success() && errors.contains(expected), "{errors}");
    };

    check(
        TREE.replace("after =", "optional_after = [\"iocs\"]\nafter ="),
        "in both `after` and `optional_after`",
    );
    check(
        TREE.replace("id = \"iocs\"", "id = \"iocs\"\noptional_after = [\"clients\"]"),
        "dependency cycle",
    );
    check(
        optional_tree().replace("\"dependencies\"", "\"listed\""),
        "`optional_after` has no effect",
    );
    check(optional_tree().replace("[\"iocs\"]", "[\"ioc\"]"), "set optional_after = [\"iocs\"]");
    check(
        optional_tree().replace("[\"iocs\"]", "[\"clients\"]"),
        "lists itself in `optional_after`",
    );
}
