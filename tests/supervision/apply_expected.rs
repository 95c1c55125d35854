//! Tests that `apply --expect` does exactly what a dry run showed, or nothing.

use serde_json::Value;

use crate::support::bed::Bed;

/// Returns a tree whose `before_apply` command runs the script `hook`.
fn tree(bed: &Bed, report: u32, database: u32) -> String {
    let dir = bed.path().display();
    format!(
        r#"
id           = "t"
before_apply = [["sh", "{dir}/hook"]]

[[child]]
id               = "report"
command          = ["sleep", "{report}"]
environment_file = "{dir}/report.env"

[[child]]
id      = "database"
command = ["sleep", "{database}"]
"#
    )
}

fn start() -> Bed {
    let mut bed = Bed::new();
    bed.write("hook", &format!("echo ran >> {}/hooks\n", bed.path().display()));
    bed.write("hooks", "");
    bed.write("report.env", "LEVEL=1\n");
    let file = bed.write("t.toml", &tree(&bed, 1000, 1000));
    bed.run(&[file]);
    bed.wait_until_up();
    bed
}

fn digest(bed: &Bed, args: &[&str]) -> String {
    let text = bed.client_ok(&[&["apply", "--dry-run", "--json"][..], args].concat());
    let forecast: Value =
        serde_json::from_str(text.lines().next().expect("a forecast")).expect("JSON");
    forecast["digest"].as_str().expect("a digest").to_owned()
}

fn assert_refused(bed: &Bed, digest: &str) {
    let out = bed.client(&["apply", "--expect", digest]);
    let error = String::from_utf8_lossy(&out.stderr);
    assert_eq!(out.status.code(), Some(1), "{error}");
    assert!(
        error.contains("cannot apply: the preview is out of date")
            && error.contains("nothing was changed"),
        "{error}"
    );
}

#[test]
fn an_apply_is_refused_before_its_hooks_if_any_input_changed_after_the_preview() {
    let bed = start();
    let generations = |bed: &Bed| [bed.generation("t/report"), bed.generation("t/database")];
    let before = generations(&bed);
    bed.write("t.toml", &tree(&bed, 1001, 1000));
    let previewed = digest(&bed, &[]);
    assert!(bed.client_ok(&["apply", "--dry-run"]).ends_with(&format!("--expect {previewed}\n")));

    // Another service would restart, and then the same service would restart with another command.
    for (report, database) in [(1001, 1001), (1002, 1000)] {
        bed.write("t.toml", &tree(&bed, report, database));
        assert_refused(&bed, &previewed);
    }
    bed.write("t.toml", &tree(&bed, 1001, 1000));
    bed.write("report.env", "LEVEL=2\n");
    let previewed = digest(&bed, &[]);
    bed.write("report.env", "LEVEL=3\n");
    assert_refused(&bed, &previewed);
    assert_eq!(bed.client(&["apply", "--expect", ""]).status.code(), Some(64));
    assert_eq!((generations(&bed), bed.read("hooks")), (before, String::new()));

    // A restart in between changes nothing about what the apply does.
    bed.write("report.env", "LEVEL=2\n");
    bed.client_ok(&["restart", "report"]);
    let before = generations(&bed);
    bed.client_ok(&["apply", "--expect", &previewed]);
    let after = generations(&bed);
    assert!(after[0] > before[0] && after[1] == before[1], "{before:?} {after:?}");
    assert_eq!(bed.read("hooks"), "ran\n");
    assert_refused(&bed, &previewed);

    assert_eq!(bed.client(&["apply", "--undo", "--expect", &previewed]).status.code(), Some(1));
    bed.client_ok(&["apply", "--undo", "--expect", &digest(&bed, &["--undo"])]);
    bed.stop();
}

#[test]
fn an_apply_is_refused_if_the_running_tree_changes_while_its_hooks_run() {
    let bed = start();
    bed.write("t.toml", &tree(&bed, 1001, 1001));
    // The preview promises not to restart the held database.
    bed.client_ok(&["hold", "database"]);
    let (previewed, generation) = (digest(&bed, &[]), bed.generation("t/database"));
    let (program, socket) = (crate::support::bed::program(), bed.socket());
    bed.write(
        "hook",
        &format!("exec {} release database --socket {}\n", program.display(), socket.display()),
    );
    assert_refused(&bed, &previewed);
    assert_eq!(
        (&bed.row("t/database")["held"], bed.generation("t/database")),
        (&Value::Null, generation)
    );
    bed.stop();
}
