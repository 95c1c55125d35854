//! Tests what `systemctl status` shows of a parked native unit.

use super::bed::Bed;

fn crashing(id: &str, script: &str, keys: &str) -> String {
    format!(
        "[[child]]\nid = '{id}'\ncommand = ['sh', '-c', '{script}']\nbackoff = false\nlimit.intensity = 1\n{keys}\n"
    )
}

/// Waits until a unit is parked, and returns its status without the lines of the journal.
fn parked(bed: &mut Bed, systemctl: &str, unit: &str) -> String {
    bed.wait(&format!(
        "{systemctl} show -P StatusText {unit} | grep 'stays down' \
         && {systemctl} is-active {unit} | grep -xE 'failed|inactive'"
    ));
    bed.sh_unchecked(&format!("{systemctl} status --full --lines=0 {unit}"))
}

#[test]
fn a_parked_unit_has_the_exit_status_of_its_service() {
    let tree = [
        "order = 'dependencies'\n".to_owned(),
        crashing("ioc", "exit 2", ""),
        crashing("killed", "kill -KILL $$", ""),
        crashing("clean", "exit 0", ""),
        crashing("hook", "exec sleep infinity", "before_start = ['sh', '-c', 'exit 3']"),
    ];
    let mut bed = Bed::with_tree("", &tree.concat(), "--mode native");
    bed.sh("systemctl start --no-block t");

    for (id, status, cause) in [
        ("ioc", 2, "exit 2"),
        ("killed", 137, "killed by SIGKILL"),
        ("clean", 254, "it exited normally"),
        ("hook", 254, "a command in ExecStartPre= exited with 3"),
    ] {
        let shown = parked(&mut bed, "systemctl", &format!("t-{id}"));
        assert!(shown.contains("Active: failed"), "{shown}");
        assert!(shown.contains(&format!("Status: \"last run of the service: {cause}")), "{shown}");
        assert!(shown.contains(&format!("--verify (code=exited, status={status}")), "{shown}");

        let own = bed.sh_unchecked(&format!("journalctl --sync; woodward status t/{id}"));
        assert!(own.contains(cause), "{own}");
        assert_eq!(own.contains("ExecStartPre"), id == "hook", "{own}");
    }
}

#[test]
fn a_unit_that_fails_in_its_admission_names_the_exit_in_its_status_text() {
    let tree = format!(
        "order = 'dependencies'\n{}[[child]]\nid = 'group'\nstrategy = 'one_for_all'\n{}",
        crashing("brutal", "exit 2", "shutdown = 'brutal_kill'"),
        crashing("ioc", "exit 2", "").replace("[[child]]", "[[child.child]]")
    );
    let mut bed = Bed::with_tree("", &tree, "--mode native");
    bed.sh("systemctl start --no-block t");

    for unit in ["t-brutal", "t-group-ioc"] {
        let shown = parked(&mut bed, "systemctl", unit);
        assert!(shown.contains("Status: \"last run of the service: exit 2; "), "{shown}");
    }
}

#[test]
fn a_parked_user_unit_has_the_exit_status_of_its_service() {
    let manager = "systemctl start user@0.service; export XDG_RUNTIME_DIR=/run/user/0";
    let mut bed =
        Bed::with_tree(manager, &crashing("ioc", "exit 2", ""), "--mode native --user-scope");
    bed.sh("systemctl --user start --no-block t");

    let shown = parked(&mut bed, "systemctl --user", "t-ioc");
    assert!(shown.contains("--verify (code=exited, status=2"), "{shown}");
}
