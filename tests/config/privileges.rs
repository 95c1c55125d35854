//! `check` names the commands that keep privileges which `defaults` takes from the services.

use crate::support::bed::Bed;

fn check(keys: &str) -> String {
    let bed = Bed::new();
    bed.write("t.toml", &format!("id = \"t\"\n{keys}\n"));
    bed.client_ok(&["check", "t.toml"])
}

#[test]
fn before_apply_does_not_run_as_the_default_user() {
    let warns = |command: &str, user: &str| {
        let service = "[[child]]\nid = \"a\"\ncommand = \"sleep 1000\"";
        check(&format!("before_apply = {command}\ndefaults.user = \"{user}\"\n{service}"))
            .contains("warning: `before_apply` runs as woodward's own user")
    };

    assert!(warns("\"true\"", "nobody"));
    assert!(!warns("\"true\"", "root"));
    assert!(!warns("\"runuser -u root -- true\"", "nobody"), "as the hint says");
}

#[test]
fn the_probe_of_an_external_child_has_no_sandbox() {
    let warns = |defaults: &str, probe: &str| {
        check(&format!("{defaults}\n[[child]]\nid = \"db\"\nkind = \"external\"\nready.{probe}"))
            .contains("t/db: `defaults.harden` does not apply to an external child")
    };

    assert!(warns("defaults.harden = \"strict\"", "exec = \"true\""));
    assert!(!warns("defaults.harden = \"strict\"", "tcp = \"127.0.0.1:1\""));
    assert!(!warns("", "exec = \"true\""));
}
