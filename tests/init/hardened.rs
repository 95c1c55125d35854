//! Tests an init in a hardened container: under a strict umask, and with little time to stop.

use super::*;

/// Runs `start` as PID 1 with a `/run` of its own, after the commands in `before`.
fn start_container(dir: tempfile::TempDir, before: &str, start: &str) -> Init {
    let script = format!(
        "mount -t tmpfs -o mode=755 none /run; ln -s \"$0\" supervisord
         export TMPDIR=$D WOODWARD_SOCKET=$D/sock WOODWARD_STATE_DIRECTORY=$D/state
         {before}
         exec {start}"
    );
    Init::shell(InitMode::Pid1, dir, &script, &[])
}

#[test]
fn a_service_inherits_a_strict_umask_and_can_read_its_credential() {
    let tree = r#"id = "t"
        [[child]]
        id = "api"
        user = "65534"
        working_directory = "/"
        essential = true
        restart = "temporary"
        credentials.db = "${dir}/password"
        command = ["sh", "-c", 'echo $(umask) $(stat -c %a /run/woodward) $(cat $CREDENTIALS_DIRECTORY/db)']"#;

    for (image, expected) in [("", "0077 755 example"), ("mkdir /run/woodward", "0077 700 example")]
    {
        let dir = directory();
        fs::write(dir.path().join("tree.toml"), tree).expect("a file can be written");
        let before = format!("umask 077; echo example >password; {image}");
        let mut init = start_container(dir, &before, "\"$0\" run tree.toml");

        assert_eq!(init.exit_code(), 0, "{}", init.output());
        init.wait_for_output(expected);
    }
}

#[test]
fn a_stop_signal_does_not_wait_for_an_open_shell() {
    for start in [
        "\"$0\" run site.conf",
        "\"$0\" run site.conf -- sleep 1000",
        "./supervisord -n -c site.conf",
    ] {
        // An init that waits never exits this early, so one attempt that does is proof.
        wait::until(start, || exits_before_the_wait_for_hooks_is_over(start));
    }
}

fn exits_before_the_wait_for_hooks_is_over(start: &str) -> bool {
    let dir = directory();
    let program =
        "[program:web]\ncommand=sh -c 'touch %(here)s/up; exec sleep 1000'\nstartsecs=0\n";
    fs::write(dir.path().join("site.conf"), program).expect("a file can be written");
    let mut init = start_container(dir, "", start);
    wait::until("the program", || init.path().join("up").exists());

    let script = "touch entered; exec sleep 1000";
    let mut shell = Command::new("nsenter");
    shell.args(["-t", &init.pid().to_string(), "-p", "sh", "-c", script]).current_dir(init.path());
    let mut shell = shell.spawn().expect("nsenter can be started");
    wait::until("the shell", || init.path().join("entered").exists());

    let wait_for_hooks = wait::Deadline::after(std::time::Duration::from_secs(2));
    init.signal(libc::SIGTERM);
    init.exit_code();
    shell.wait().expect("it is killed with the container");
    !wait_for_hooks.has_passed()
}
