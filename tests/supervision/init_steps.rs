//! Tests one-shots that prepare a tree: what waits for them, and the environment files that they
//! write.

use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

const WEB: &str = "[[child]]\nid = 'web'\ncommand = ['sh', '-c', 'echo $KEY/$GONE/$FIXED >> seen; exec sleep 1000']\n";

fn step(keys: &str, script: &str) -> String {
    format!("[[child]]\nid = 'step'\n{keys}\ncommand = ['sh', '-c', '{script}']\n")
}

#[test]
fn a_failed_migration_holds_back_the_application_even_across_a_daemon_crash() {
    let mut bed = Bed::new();
    let step = step("kind = 'oneshot'\nlimit.intensity = 1", "test -e fixed");
    bed.write("tree.toml", &format!("id = 't'\n{step}{WEB}"));
    bed.run(&["tree.toml"]);
    bed.wait("the daemon", |bed| bed.client(&["status"]).status.success());

    let is_held_back = |bed: &Bed| {
        let rows = bed.status();
        rows.iter().any(|row| row["state"] == "parked")
            && rows.iter().any(|row| row["waits_for"] == "t/step")
    };
    bed.wait("the application to wait", is_held_back);
    kill_the_daemon(&bed);
    bed.wait("the application to wait", is_held_back);
    assert_eq!(bed.generation("t/web"), 0);

    bed.write("fixed", "");
    bed.client_ok(&["start", "step"]);
    bed.wait("the application", |bed| !bed.read("seen").is_empty());
    bed.stop();
}

#[test]
fn a_failed_init_step_stops_the_tree_with_its_status_in_either_order() {
    for order in ["listed", "dependencies"] {
        let mut bed = Bed::new();
        let step = step("kind = 'init'", "echo >> runs; exit 7");
        bed.write("tree.toml", &format!("id = 't'\norder = '{order}'\n{step}{WEB}"));
        bed.run(&["tree.toml"]);

        assert_eq!(bed.wait_for_exit().code(), Some(7), "{}", bed.output());
        assert_eq!((bed.read("runs").as_str(), bed.read("seen").as_str()), ("\n", ""));
    }
}

#[test]
fn a_service_gets_the_file_that_a_step_has_written() {
    for (kind, file, old) in [
        ("init", "env", None),
        ("oneshot", "-env", None),
        ("oneshot", "env", Some("KEY=old\nGONE=old\n")),
    ] {
        let mut bed = Bed::new();
        old.inspect(|old| drop(bed.write("env", old)));
        let step = step(&format!("kind = '{kind}'"), "(echo KEY=new; echo FIXED=file) > env");
        let keys = format!("environment_file = '{file}'\nenvironment.FIXED = 'table'\n");
        bed.write("tree.toml", &format!("id = 't'\n{step}{WEB}{keys}"));
        bed.run(&["tree.toml"]);
        bed.wait("the first run", |bed| !bed.read("seen").is_empty());
        bed.wait_until_up();

        kill_the_daemon(&bed);
        kill(bed.pid("t/web"), libc::SIGKILL);
        bed.wait("the second run", |bed| bed.read("seen").lines().count() == 2);
        assert_eq!(bed.read("seen"), "new//table\n".repeat(2), "{kind} {file}");
        bed.stop();
    }
}

#[test]
fn a_file_that_a_step_writes_or_links_is_no_change_of_the_tree() {
    for script in [
        "echo >> runs; echo KEY=$(wc -l < runs) > env",
        "echo >> runs; ln -sfn env$(wc -l < runs) env",
    ] {
        let mut bed = Bed::new();
        bed.write("env1", "KEY=1\n");
        bed.write("env2", "KEY=2\n");
        bed.write(
            "tree.toml",
            &format!("id = 't'\n{}{WEB}environment_file = 'env'\n", step("kind = 'init'", script)),
        );

        for run in 1..=2 {
            bed.run(&["tree.toml"]);
            bed.client_ok(&["is-up", "--wait", "10m"]);
            bed.wait("the values of this run", |bed| {
                bed.read("seen").ends_with(&format!("{run}//\n"))
            });
            let pid = bed.pid("t/web");

            bed.client_ok(&["apply", "tree.toml"]);
            assert_eq!(bed.pid("t/web"), pid, "{script}");
            if run == 2 {
                bed.write("env", "KEY=edited\n");
                bed.client_ok(&["apply", "tree.toml"]);
                bed.wait("the edited values", |bed| bed.read("seen") == "1//\n2//\nedited//\n");
            }
            kill(bed.keeper_pid(), libc::SIGTERM);
            assert!(bed.wait_for_exit().success(), "{}", bed.output());
            assert!(!bed.output().contains("rollback"), "{}", bed.output());
        }
    }
}

#[test]
fn an_edit_after_the_step_still_needs_an_apply() {
    let mut bed = Bed::new();
    bed.write("env", "KEY=planned\n");
    bed.write(
        "tree.toml",
        &format!("id = 't'\n{}{WEB}environment_file = 'env'\n", step("kind = 'init'", "true")),
    );
    bed.run(&["tree.toml"]);
    // This takes a second, so the edit has a later time than the step even on a coarse clock.
    bed.client_ok(&["is-up", "--wait", "10m"]);
    bed.wait("the first run", |bed| !bed.read("seen").is_empty());

    bed.write("env", "KEY=edited\n");
    bed.client_ok(&["restart", "web"]);
    bed.wait("the second run", |bed| bed.read("seen").lines().count() == 2);
    assert_eq!(bed.read("seen"), "planned//\n".repeat(2));
    bed.stop();
}

#[test]
fn a_service_does_not_start_without_the_file_that_an_init_step_should_have_written() {
    let mut bed = Bed::new();
    let keys = "environment_file = 'env'\nessential = true\nlimit.intensity = 0\n";
    bed.write("tree.toml", &format!("id = 't'\n{}{WEB}{keys}", step("kind = 'init'", "true")));
    bed.run(&["tree.toml"]);

    assert!(!bed.wait_for_exit().success());
    assert!(bed.output().contains("/env: ") && bed.read("seen").is_empty(), "{}", bed.output());
}
