//! Text from a service or an operator reaches terminals and mail without its control sequences.

use std::process::Command;

use crate::supervision::notify::child;
use crate::support::bed::{Bed, program, write_program};

#[track_caller]
fn assert_inert(what: &str, text: &str) {
    assert!(!text.contains(|c: char| c.is_control() && !"\n\t".contains(c)), "{what}: {text:?}");
}

#[test]
fn the_reason_of_a_failure_and_of_a_command_cannot_control_a_terminal() {
    let mut bed = Bed::new();
    let sendmail = bed.path().join("sendmail");
    write_program(&sendmail, &format!("#!/bin/sh\ncat >>{}/mail\n", bed.path().display()));
    bed.write("mail", "");
    bed.settings(&format!("mail_to = [\"ops@example.org\"]\nsendmail = {sendmail:?}\n"));

    let script = "say('READY=1')\nsay('BUSERROR=marker' + chr(27) + ']0;title' + chr(7) + chr(155) + '2J')\ntime.sleep(0.2)\nsys.exit(1)";
    let keys = "ready = { notify = true }\nlimit = { intensity = 0, period = \"1h\", exhausted = \"park\" }";
    let tree = format!(
        "id = \"t\"\n[[child]]\nid = \"b\"\ncommand = \"sleep 1000\"\n{}",
        child("a", script, keys)
    );
    bed.write("tree.toml", &tree);
    bed.run(&["tree.toml"]);
    bed.wait("the alert", |bed| bed.read("mail").contains("marker"));
    bed.client_ok(&["hold", "b", "-m", "marker\x1b[2J"]);

    let history = bed.find("history.jsonl").parent().expect("a directory").display().to_string();
    for args in [
        &["is-up"][..],
        &["restart", "a"],
        &["status"],
        &["events"],
        &["events", "--json"],
        &["replay", &history],
    ] {
        let output = bed.client(args);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(text.contains("marker"), "{args:?}: {text}");
        assert_inert(args[0], &text);
    }
    assert_inert("the mail", &bed.read("mail"));
    assert!(bed.output().contains("marker"));
    assert_inert("run", &bed.output());
    bed.stop();
}

#[test]
fn run_filters_the_output_of_a_service_only_on_a_terminal() {
    let mut bed = Bed::new();
    let service = "id = \"a\"\nrestart = \"temporary\"\nessential = true\ncommand = [\"printf\", 'marker\\033[2J\\n']";
    bed.write("tree.toml", &format!("id = \"t\"\n[[child]]\n{service}\n"));
    bed.run(&["tree.toml"]);
    bed.wait_for_exit();
    assert!(bed.output().contains("marker\x1b[2J"), "{:?}", bed.output());

    let on_terminal = "import pty, sys; pty.spawn(sys.argv[1:])";
    let mut command = Command::new("python3");
    command.args(["-c", on_terminal]).arg(program()).args([
        "run",
        "tree.toml",
        "--socket",
        "s",
        "--state",
        "state",
    ]);
    let output = command
        .env("WOODWARD_SETTINGS", "/dev/null")
        .current_dir(bed.path())
        .output()
        .expect("it runs");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.contains("marker") && !text.contains("[2J"), "{text:?}");
}
