//! The run state has only the variables that a tree refers to, and services get all others even so.

use std::process::Command;

use crate::support::bed::Bed;
use crate::support::daemon::kill_the_daemon;

const SERVICE: &str = "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n";

#[track_caller]
fn assert_not_stored(bed: &Bed, value: &str) {
    let found = Command::new("grep").args(["-rls", "-D", "skip", value]).arg(bed.path()).output();
    assert_eq!(String::from_utf8_lossy(&found.expect("grep runs").stdout), "");
}

/// Returns the variables that start with `X_` in a new process of the service `a`.
fn next_variables(bed: &Bed) -> String {
    bed.client_ok(&["restart", "a"]);
    bed.wait("the exec", |bed| bed.is_sleeping("t/a"));
    let all = String::from_utf8_lossy(&woodward_keeper::environment(bed.pid("t/a"))).into_owned();
    all.split('\0').filter(|variable| variable.starts_with("X_")).collect::<Vec<_>>().join(" ")
}

fn replace_keeper(bed: &mut Bed, variables: &[(&str, &str)]) {
    bed.kill_keeper();
    let file = bed.path().join("tree.toml");
    bed.run_with(&[file], |command| command.envs(variables.iter().copied()));
    bed.wait_until_up();
}

#[test]
fn an_inherited_variable_is_never_stored_and_survives_every_takeover() {
    let other = "[[child]]\nid = 'b'\ncommand = 'sleep 1000'\nenvironment.X_TOKEN = 'its own'";
    let mut bed = Bed::up_with(&format!("{SERVICE}{other}"), "X_TOKEN", "hush-build");
    assert_not_stored(&bed, "hush");

    let takeovers: [fn(&mut Bed); 6] = [
        |bed| kill_the_daemon(bed),
        |bed| drop(bed.client_ok(&["upgrade"])),
        |bed| replace_keeper(bed, &[("X_OF_ANOTHER_LOGIN", "hush-login")]),
        |bed| kill_the_daemon(bed),
        |bed| replace_keeper(bed, &[("X_TOKEN", "hush-other")]),
        |bed| kill_the_daemon(bed),
    ];
    for take_over in takeovers {
        let pid = bed.pid("t/a");
        take_over(&mut bed);
        bed.wait_until_up();
        bed.client_ok(&["apply"]);

        assert_eq!(bed.pid("t/a"), pid);
        assert_eq!(next_variables(&bed), "X_TOKEN=hush-build");
        assert_not_stored(&bed, "hush");
    }
    bed.stop();
}

#[test]
fn a_new_keeper_has_the_variables_that_an_apply_has_referred_to() {
    let mut bed = Bed::new();
    bed.write("env", "X_BARE\n");
    let file = bed.write("tree.toml", SERVICE);
    let variables = ["X_BARE", "X_PASSED", "X_USED", "WOODWARD_VAR_SITE"].map(|name| (name, "1"));
    bed.run_with(&[file], |command| command.envs(variables));
    bed.wait_until_up();

    let keys = "pass_environment = ['X_PASSED', 'WOODWARD_BED']\nenvironment_file = 'env'\n\
                environment.X_SET = '${env.X_USED}${site}${env.X_UNSET:-1}'";
    bed.write("tree.toml", &format!("vars.site = '0'\n{SERVICE}{keys}"));
    bed.client_ok(&["apply"]);
    replace_keeper(&mut bed, &[("X_USED", "2"), ("X_UNSET", "2")]);

    assert_eq!(next_variables(&bed), "X_BARE=1 X_PASSED=1 X_SET=111");
    bed.stop();
}

#[test]
fn a_variable_is_not_recovered_from_the_service_of_another_user_as_root() {
    let mut bed = Bed::up_with(
        &format!("{SERVICE}user = 'nobody'\npass_environment = true\nworking_directory = '/'"),
        "X_MODE",
        "1",
    );
    replace_keeper(&mut bed, &[("X_MODE", "2")]);
    bed.wait("the warning", |bed| {
        bed.output().lines().any(|it| it.contains("other values") && it.contains("X_MODE"))
    });
    assert_eq!(next_variables(&bed), "X_MODE=2");

    replace_keeper(&mut bed, &[]);
    bed.wait("the warning", |bed| bed.output().contains("of the previous woodward: X_MODE"));
    assert_eq!(next_variables(&bed), "");

    replace_keeper(&mut bed, &[("X_MODE", "1")]);
    assert_eq!(next_variables(&bed), "X_MODE=1");
    bed.stop();
}

#[test]
fn the_value_of_a_wrapper_does_not_replace_that_of_a_new_keeper() {
    let tree =
        SERVICE.replace("'sleep 1000'", "['sh', '-c', 'export X_LIB=$X_LIB:b; exec sleep 1000']");
    let mut bed = Bed::up_with(&tree, "X_LIB", "a");
    bed.wait("the exec", |bed| bed.is_sleeping("t/a"));
    replace_keeper(&mut bed, &[("X_LIB", "a")]);

    bed.wait("the warning", |bed| {
        bed.output().contains("than the running services have: SSH_TTY, X_LIB")
    });
    assert_eq!(next_variables(&bed), "X_LIB=a:b");
    bed.stop();
}

#[test]
fn a_detached_takeover_warns_about_lost_variables_and_another_time_zone() {
    let mut bed = Bed::up_with(&format!("{SERVICE}environment.X_MODE = 'its own'"), "X_MODE", "1");
    bed.kill_keeper();

    let mut command = bed.command();
    command
        .args(["run", "-d", "--socket"])
        .arg(bed.socket())
        .arg("--state")
        .arg(bed.path().join("state"));
    let output =
        command.arg(bed.path().join("tree.toml")).env("TZ", "XYZ-7").output().expect("it starts");
    bed.client_ok(&["shutdown"]);

    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(
        warnings.contains("of the previous woodward: X_MODE") && warnings.contains("TZ differs"),
        "{output:?}"
    );
}
