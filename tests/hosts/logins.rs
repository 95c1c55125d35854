//! Jump hosts, the user's ssh configuration, logins without access, and hosts with another clock.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use super::TREE;
use super::ssh::Operator;
use crate::support::bed::{Bed, free_port, program, write_program};
use crate::support::wait;

#[test]
fn hosts_are_reached_through_a_jump_host_with_default_limits() {
    let names: Vec<String> = (1..=16).map(|number| format!("dv{number}")).collect();
    let operator = Operator::new(&format!("antennas = {names:?}"));
    let (dir, port) = (operator.bed.path().display().to_string(), operator.port);
    let jump = format!(
        "HostName 127.0.0.1\nPort {port}\nIdentityFile {dir}/user_key\nIdentitiesOnly yes\nKexAlgorithms curve25519-sha256"
    );
    operator.configure(
        "jump",
        &format!("{jump}\nHostKeyAlias site\nUserKnownHostsFile {dir}/known_hosts"),
    );
    operator.configure("stranger", &format!("{jump}\nUserKnownHostsFile {dir}/none"));
    // These options are meant for interactive logins. The forward's port is taken.
    let interactive = format!(
        "RemoteCommand tmux\nExitOnForwardFailure yes\nLocalForward 127.0.0.1:{port} 127.0.0.1:{port}"
    );
    operator.configure("dv*", &format!("ProxyJump jump\n{interactive}"));
    let host = Bed::up(TREE);
    operator.add("dv*", &host);
    operator.run(0, &["status", "-H", "all"]).shows("16 hosts: 16 healthy");

    operator.configure("down", &format!("ProxyJump jump\nPort {}", free_port()));
    operator.run(69, &["status", "-H", "down"]).shows("Connection refused");

    operator.configure("behind", &format!("ProxyJump stranger\nPort {port}"));
    let prompt = operator.bed.path().join("prompt");
    write_program(&prompt, &format!("#!/bin/sh\ntouch {dir}/prompted\n"));
    let mut command = operator.command(&["status", "-H", "behind"]);
    let out = command
        .env("SSH_ASKPASS", prompt)
        .env("SSH_ASKPASS_REQUIRE", "force")
        .output()
        .expect("it starts");
    assert!(
        String::from_utf8_lossy(&out.stderr).contains("Host key verification failed"),
        "{out:?}"
    );
    assert!(!operator.bed.path().join("prompted").exists());

    let silent = std::net::TcpListener::bind("127.0.0.1:0").expect("a port is free");
    let silent_port = silent.local_addr().expect("it is bound").port();
    operator.configure("silent", &format!("HostName 127.0.0.1\nPort {silent_port}"));
    operator.configure("far", &format!("ProxyJump silent\nPort {port}"));
    operator.run(75, &["status", "-H", "far", "--host-timeout", "1s"]);
    wait::until("both ssh processes to exit", || operator.bed.leftovers().is_empty());
}

#[test]
fn a_change_connects_to_no_more_hosts_at_a_time_than_it_may() {
    let (mut operator, host) = (Bed::new(), Bed::up(TREE));
    let login = operator.path().join("login");
    let socket = host.socket().display().to_string();
    write_program(
        &login,
        &format!(
            "#!/bin/sh\nmkdir busy || exit 255\nsleep 0.2\nrmdir busy\nshift\nWOODWARD_SOCKET={socket} exec \"$@\"\n"
        ),
    );
    let settings = format!(
        "ssh_command = {login:?}\nremote_program = {:?}\nhost_timeout = \"1h\"\n",
        program()
    );
    operator.settings(&settings);
    operator.client_ok(&["apply", "--dry-run", "-H", "a,b,c", "--parallel", "1"]);
}

#[test]
fn a_daemon_that_the_login_cannot_access_is_not_taken_for_stopped() {
    let (operator, mut host) = (Operator::new(""), Bed::new());
    let dir = host.path().display().to_string();
    fs::set_permissions(&dir, fs::Permissions::from_mode(0o755)).expect("it is ours");
    host.settings(&format!("runtime_directory = \"{dir}/run\"\nstate_directory = \"{dir}/lib\"\n"));
    host.write("t.toml", &TREE.replace("\"t\"", "\"hosts-access\""));
    let local = |args: &[&str]| {
        let out =
            host.command().env_remove("WOODWARD_SOCKET").args(args).output().expect("it starts");
        assert!(out.status.success(), "{out:?}");
    };
    local(&["run", "-d", "t.toml"]);
    fs::create_dir(host.path().join("bin")).expect("a directory can be made");
    // The user may have no access to the directory of the program, but can execute an open file.
    let script = format!(
        "#!/bin/sh\nexec /usr/bin/setpriv --reuid 65534 --regid 65534 --clear-groups /proc/self/fd/9 \"$@\" 9<{}\n",
        program().display()
    );
    write_program(&host.path().join("bin/woodward"), &script);
    operator.add_with(
        "h",
        &host.path().join("bin"),
        &format!("WOODWARD_SETTINGS={dir}/woodward.toml"),
    );
    let outputs = [&["stop", "-H", "h"][..], &["status", "-H", "h", "--json"]]
        .map(|args| operator.command(args).output().expect("it starts"));
    local(&["shutdown", "hosts-access"]);
    wait::until("the daemon to exit", || host.leftovers().is_empty());
    assert!(outputs.iter().all(|out| out.status.code() == Some(77)), "{outputs:?}");
    assert!(String::from_utf8_lossy(&outputs[1].stdout).contains("\"condition\": \"unknown\""));
}

#[test]
fn times_mean_the_same_on_a_host_with_another_zone_or_clock() {
    let operator = Operator::new("");
    let host = operator.host("a", TREE);
    host.wait("its output", |host| host.client_ok(&["logs"]).contains("started"));
    // On the host, this time of day is still to come.
    let zone = "EAST-20";
    let date = Command::new("date")
        .env("TZ", zone)
        .args(["-d", "1 hour ago", "+%F %T"])
        .output()
        .expect("it starts");
    let since = String::from_utf8_lossy(&date.stdout).trim().to_owned();
    let out = operator
        .command(&["logs", "--since", &since, "-H", "a"])
        .env("TZ", zone)
        .output()
        .expect("it starts");
    assert!(String::from_utf8_lossy(&out.stdout).contains("started"), "{out:?}");

    let bin = host.path().join("bin");
    fs::create_dir(&bin).expect("a directory can be made");
    let script = format!(
        "#!/bin/sh\nPATH=/usr/bin exec /usr/bin/faketime -m --exclude-monotonic -f +1h {} \"$@\"\n",
        program().display()
    );
    write_program(&bin.join("woodward"), &script);
    operator.add_with(
        "fast",
        &bin,
        &format!("WOODWARD_SOCKET={} WOODWARD_SETTINGS=/dev/null", host.socket().display()),
    );
    let ran = operator.run(0, &["logs", "-n", "1", "-H", "a,fast"]);
    assert!(ran.shows("ahead of this machine's").stdout.contains("a:t/web"), "{ran:?}");
}

#[test]
fn a_warning_of_ssh_is_not_reported_as_the_cause_of_a_failure() {
    let mut bed = crate::support::bed::Bed::new();
    let ssh = bed.path().join("ssh");
    crate::support::bed::write_program(
        &ssh,
        "#!/bin/sh\necho '** WARNING: connection is not using a post-quantum key exchange algorithm.' >&2\n\
         echo 'Connection closed by 127.0.0.1 port 22' >&2\nexit 255\n",
    );
    bed.settings(&format!("ssh_command = {ssh:?}\n"));

    let output = bed.command().args(["status", "-H", "a"]).output().expect("the client runs");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains("Connection closed") && !text.contains("quantum"), "{text}");
}
