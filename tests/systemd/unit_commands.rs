//! woodward's own commands on a tree that is installed as units.

use serde_json::Value;

use super::Systemd;

const FILE: &str = "/etc/woodward/trees/t.toml";

const TREE: &str = r#"
id = "t"

[[child]]
id = "web"
command = ["sh", "-c", "echo first; echo web is $$; exec sleep 1000"]

[[child]]
id = "filed"
command = ["sh", "-c", "echo in a file; exec sleep 1000"]
output.file = "/run/filed.log"

[[child]]
id = "own"
command = ["sh", "-c", "echo in its directory; exec sleep 1000"]
directories = ["/run/own"]
output.file = "/run/own/log"
"#;

fn installed(mode: &str) -> Systemd {
    let bed = Systemd::with(TREE, |_, _| ());
    bed.sh(&format!(
        "woodward units install {FILE} --mode {mode} --now && woodward is-up --wait 5m"
    ));
    bed
}

/// Runs a command that must exit with `code`, and returns all its output.
fn refused(bed: &Systemd, command: &str, code: u8) -> String {
    bed.sh(&format!("timeout 300 woodward {command} 2>&1; [ $? = {code} ]"))
}

/// Runs the command that the hint of a failure names.
fn follow_hint(bed: &Systemd, command: &str, code: u8) -> String {
    let output = refused(bed, command, code);
    bed.sh(output.split_once("hint: run ").unwrap_or_else(|| panic!("{output}")).1)
}

fn paths(bed: &Systemd, arguments: &str) -> Vec<Value> {
    let rows = bed.sh(&format!("woodward status --json {arguments}"));
    let rows: Vec<Value> = serde_json::from_str(&rows).expect("an array");
    rows.iter().map(|row| row["path"].clone()).collect()
}

#[test]
fn native_units_answer_status_and_is_up_and_the_hints_work() {
    let bed = installed("native");
    let first = bed.pid("t/web");
    assert_eq!(first.to_string(), bed.sh("systemctl show -P MainPID t-web"));
    assert_eq!(paths(&bed, ""), ["t", "t/web", "t/filed", "t/own"]);
    assert_eq!(paths(&bed, "web 'f*'"), ["t/web", "t/filed"]);
    assert!(
        refused(&bed, &format!("run {FILE}"), 75).contains("systemd already runs it as t.service")
    );
    assert!(refused(&bed, &format!("apply {FILE}"), 69).contains("woodward units apply"));
    assert!(refused(&bed, "status filled", 69).ends_with("did you mean t/filed?"));

    follow_hint(&bed, "restart web", 69);
    let second = bed.pid("t/web");
    assert_ne!(second, first);
    // A failure in the first second after a manual start would park the service.
    bed.wait(&format!("[ $(ps -o etimes= -p {second}) -ge 3 ]"));
    follow_hint(&bed, "signal web KILL", 69);
    bed.wait_for_successor("t/web", second);
    assert!(follow_hint(&bed, "why web", 69).contains("t-web.service"));

    follow_hint(&bed, "stop web", 69);
    bed.sh("woodward is-up filed");
    assert_eq!(refused(&bed, "is-up --json --wait 1h", 1), r#"{"up":false,"missing":["t/web"]}"#);
    follow_hint(&bed, "is-up", 1);
    bed.sh("woodward is-up --wait 5m");

    follow_hint(&bed, "shutdown", 69);
    refused(&bed, "is-up", 1);
    follow_hint(&bed, "status", 69);
    bed.sh("woodward is-up --wait 5m");

    // A daemon may run the tree while its units are stopped.
    bed.sh(&format!(
        "systemctl stop t && systemd-run woodward run {FILE} && woodward is-up --wait 5m"
    ));
    bed.sh("woodward restart web");
}

#[test]
fn logs_merges_the_journal_log_files_and_daemons() {
    let bed = installed("native");
    bed.wait("woodward logs -n 1 web | grep -q '[0-9] web is'");
    assert!(bed.sh("woodward logs web --since 1h --grep fir").ends_with(" first"));
    bed.wait("woodward logs t | grep -q 't/filed: in a file'");
    bed.wait("woodward logs own | grep -q 'in its directory'");

    let other =
        r#"id = "u"\n[[child]]\nid = "a"\ncommand = ["sh", "-c", "echo other; exec sleep 1000"]\n"#;
    bed.sh(&format!("printf '{other}' >/run/u.toml; systemd-run woodward run /run/u.toml"));
    bed.sh("woodward is-up u t --wait 5m");
    assert_eq!(paths(&bed, ""), ["t", "t/web", "t/filed", "t/own", "u", "u/a"]);
    assert!(refused(&bed, "stop a web", 64).contains("systemctl stop t-web.service"));

    bed.sh("systemd-run -p StandardOutput=file:/run/followed woodward logs -f");
    bed.wait("grep -q 'u/a: other' /run/followed");
    bed.sh("systemctl restart t-web t-filed");
    bed.wait("[ $(grep -c 't/web: first\\|t/filed: in a file' /run/followed) = 4 ]");
}

#[test]
fn a_stopped_supervised_unit_is_started_through_systemd() {
    let bed = installed("supervised");
    bed.sh("woodward restart web");
    refused(&bed, &format!("run {FILE}"), 75);

    bed.sh("systemctl stop t");
    assert!(refused(&bed, "status", 69).ends_with("systemctl start t.service"));
    follow_hint(&bed, "start t", 69);
    bed.sh("woodward is-up --wait 5m");
}

#[test]
fn a_tree_that_never_started_is_not_attributed_to_an_operator() {
    let bed = Systemd::with(TREE, |_, _| ());
    bed.sh(&format!("woodward units install {FILE} --mode native"));

    for command in ["status", "status --json"] {
        let output = refused(&bed, command, 69);
        assert!(output.contains("is inactive") && !output.contains("operator"), "{output}");
    }
}
