//! Options that several commands share: `-m`, `--dry-run` and `--json`.

use serde_json::{Value, json};

use super::{TREE, check};
use crate::support::bed::{Bed, repository};

/// Runs a command and parses every line of its standard output as JSON.
fn json_lines(bed: &Bed, args: &[&str], code: i32) -> Vec<Value> {
    let output = bed.client(args);
    assert_eq!(output.status.code(), Some(code), "{args:?}: {output:?}");
    let text = String::from_utf8_lossy(&output.stdout);
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap_or_else(|e| panic!("{e}: {line}")))
        .collect()
}

#[test]
fn a_dry_run_of_restart_or_stop_changes_nothing() {
    let tree = TREE.replace("strategy =", "order = \"dependencies\"\nstrategy =");
    let bed =
        Bed::up(&tree.replace("id      = \"second\"", "id = \"second\"\nafter = [\"first\"]"));
    let pids = || [bed.pid("t/pair/first"), bed.pid("t/pair/second")];
    let before = pids();
    let text = bed.client_ok(&["restart", "--dry-run", "first", "second"]);
    assert_eq!(text, "would restart t/pair/first\n  would also restart: t/pair/second\n");
    assert_eq!(
        bed.client_ok(&["restart", "--dry-run", "--only", "first"]),
        "would restart t/pair/first\n"
    );
    check(&bed, &["stop", "--dry-run", "pair"], 0, &["would stop t/pair\n", "t/pair/second is up"]);
    let plan = json!({"what": "plan", "path": "t/pair/first", "goes_along": [], "stays_up": ["t/pair/second"]});
    assert_eq!(json_lines(&bed, &["stop", "--dry-run", "--json", "first"], 0), [plan]);
    check(&bed, &["stop", "--dry-run", "nothing"], 64, &["cannot find nothing"]);
    assert_eq!(pids(), before);
    bed.stop();
}

#[test]
fn apply_and_shutdown_record_their_reason() {
    let mut bed = Bed::up(TREE);
    let file = bed.write("next.toml", &TREE.replace("port 80", "port 81"));
    bed.client_ok(&["apply", &file.to_string_lossy(), "-m", "ticket 7 & 8"]);
    check(&bed, &["events"], 0, &["ticket 7 & 8"]);
    let lines = json_lines(&bed, &["shutdown", "--json", "-m", "new disk"], 0);
    assert!(lines.iter().any(|line| line.to_string().contains("new disk")), "{lines:?}");
    let last = lines.last().expect("an outcome");
    assert_eq!(
        (&last["what"], &last["path"], &last["problem"]),
        (&json!("outcome"), &json!("t"), &Value::Null)
    );
    assert_eq!(bed.wait_for_exit().code(), Some(0));
}

#[test]
fn signal_explains_the_order_of_its_arguments() {
    let bed = Bed::new();
    check(
        &bed,
        &["signal", "HUP", "ccd"],
        64,
        &["hint: put the service first: woodward signal ccd HUP"],
    );
    let text = check(&bed, &["signal", "ccd", "nonsense"], 64, &["cannot signal ccd: "]);
    assert!(!text.contains("service first"), "{text}");
}

#[test]
fn check_without_a_file_checks_the_default_trees() {
    let mut bed = Bed::new();
    let trees = bed.path().join("trees");
    std::fs::create_dir(&trees).expect("a directory");
    bed.settings(&format!("trees = \"{}\"\n", trees.display()));
    check(&bed, &["check"], 64, &["cannot check: no tree file given", "woodward check FILE"]);
    bed.write("trees/t.toml", TREE);
    check(&bed, &["check"], 0, &["t.toml: 3 services, no errors"]);
    bed.write("trees/copy.toml", TREE);
    check(&bed, &["check"], 78, &["error: two trees are called t"]);
}

#[test]
fn check_and_plan_print_json() {
    let bed = Bed::new();
    bed.write("good.toml", TREE);
    bed.write("bad.toml", &TREE.replace("rest_for_one", "rest"));
    let result = &json_lines(&bed, &["check", "--json", "good.toml", "bad.toml"], 78)[0];
    assert_eq!((&result["ok"], &result["files"][0]["services"]), (&json!(false), &json!(3)));
    let error = &result["files"][1]["diagnostics"][0];
    assert_eq!((&error["severity"], &error["line"]), (&json!("error"), &json!(11)));

    let plan = &json_lines(&bed, &["plan", "--json", "good.toml"], 0)[0];
    assert_eq!(plan["children"][1]["supervisor"]["strategy"], "rest_for_one");
    assert_eq!(plan["children"][2]["crash_restarts"], json!(["t/pair/first", "t/pair/second"]));
    let child = &json_lines(&bed, &["plan", "--json", "good.toml", "web"], 0)[0];
    assert_eq!((&child["path"], &child["keys"][0]["line"]), (&json!("t/web"), &json!(5)));
    assert!(
        json_lines(&bed, &["plan", "--json", "--vars", "good.toml"], 0)[0]["variables"].is_array()
    );
    assert!(json_lines(&bed, &["plan", "--json", "bad.toml"], 78).is_empty());
}

#[test]
fn simulate_and_replay_print_json() {
    let bed = Bed::new();
    bed.write("tree.toml", &format!("exhausted = \"reboot\"\n{TREE}"));
    let lines = json_lines(&bed, &["simulate", "--json", "tree.toml", "--fault", "web*always"], 0);
    assert!(
        lines.iter().any(|line| line["what"] == "fact" && line["path"] == "t/web"),
        "{lines:?}"
    );
    assert_eq!(lines.last().expect("an outcome")["ended"], "reboot");
    check(
        &bed,
        &["simulate", "tree.toml", "--fault", "web*always"],
        0,
        &["woodward run would exit with 1"],
    );

    let steps = json_lines(
        &bed,
        &["replay", "--json", &repository("tests/cli/trace.txt").to_string_lossy()],
        0,
    );
    assert_eq!((steps.len(), &steps[4]["at"]), (8, &json!(500)));
    assert_eq!(steps[4]["changes"][1]["to"], json!({"state": "stopping", "generation": 3}));
}

#[test]
fn a_dry_run_reports_the_refusal_of_its_command() {
    let bed = Bed::up(
        r#"id = "t"
        order = "dependencies"
        child = [
            { id = "db", command = "sleep 1000" },
            { id = "app", command = "sleep 1000", after = ["db"] },
            { id = "follower", command = "sleep 1000", after = ["db"], restart_with = ["db"] },
            { id = "job", kind = "oneshot", command = "true", after = ["db"], schedule = { at = "0 0 29 2 *" } },
            { id = "off", child = [{ id = "inner", command = "sleep 1000" }] },
            { id = "pool", strategy = "one_for_all", child = [{ id = "w${n}", each.n = 3, command = "sleep 1000" }] },
        ]"#,
    );
    bed.client_ok(&["stop", "db", "off", "w0"]);
    bed.client_ok(&["hold", "w2"]);

    let restarts = ["db", "app", "follower", "job", "inner", "t", "w0", "pool/w*"]
        .map(|path| vec!["restart", path]);
    for command in restarts.into_iter().chain([vec!["stop", "--save", "job"]]) {
        let preview = bed.client(&[&command[..], &["--dry-run"]].concat());
        let real = bed.client(&command);

        assert!(!real.status.success(), "{command:?}");
        assert_eq!(preview.status, real.status, "{command:?}: {preview:?}");
        assert_eq!(String::from_utf8_lossy(&preview.stderr), String::from_utf8_lossy(&real.stderr));
    }

    assert!(!check(&bed, &["restart", "w0"], 1, &["it is stopped"]).contains("also affects"));
    let lines = json_lines(&bed, &["restart", "db", "--dry-run", "--json"], 1);
    assert_eq!(lines[0]["problem"]["error"], "cannot restart t/db: it is stopped");
    bed.stop();
}
