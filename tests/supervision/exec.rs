//! Tests `woodward exec`, and who may use it or type into a console. `make small-check` runs these
//! tests with the small build too.

use std::fs::{self, File, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::process::Command;

use crate::support::bed::{Bed, is_alive, program};
use crate::support::console::{self, Background, failure, wait_for};
use crate::support::daemon::kill_the_daemon;

const TREE: &str = r#"
id = "t"
[[child]]
id = "a"
command = "sleep 1000"
environment = { COLOUR = "blue" }
working_directory = "/usr"
umask = "0027"
limits = { nofile = 77 }
"#;

#[test]
fn a_command_gets_the_environment_of_the_service_and_returns_its_exit_code() {
    let bed = Bed::up(TREE);
    let script =
        "echo $COLOUR $PWD $(umask) $(ulimit -n) $WOODWARD_PATH $MAINPID; echo warning >&2; exit 7";
    let output = bed.client(&["exec", "a", "--", "sh", "-c", script]);
    assert_eq!(failure(&output), (Some(7), "warning\n".to_owned()));
    assert_eq!(
        String::from_utf8_lossy(&output.stdout),
        format!("blue /usr 0027 77 t/a {}\n", bed.pid("t/a"))
    );
    assert_eq!(
        bed.client(&["exec", "a", "--", "sh", "-c", "kill -TERM $$"]).status.code(),
        Some(143)
    );
    let (code, errors) = failure(&bed.client(&["exec", "a", "--", "no-such-program"]));
    assert!(
        code == Some(127) && errors.contains("no-such-program: not found"),
        "{code:?} {errors}"
    );
    assert_eq!(bed.client(&["exec", "a", "--", "/etc/passwd"]).status.code(), Some(126));

    bed.client_ok(&["exec", "a", "--", "true", "-v", "-phunter2"]);
    let events = bed.client_ok(&["events", "a"]);
    assert!(
        events.contains(" runs: true (2 arguments)") && events.contains("has finished: exit 7"),
        "{events}"
    );
    assert!(!events.contains("hunter2"), "{events}");
    assert_eq!(
        (
            bed.row("t/a")["restarts"].as_u64(),
            bed.client(&["exec", "t", "--", "true"]).status.code()
        ),
        (Some(0), Some(64))
    );
    bed.client_ok(&["stop", "a"]);
    let (code, errors) = failure(&bed.client(&["exec", "a", "--", "true"]));
    assert!(code == Some(1) && errors.contains("it is not running"), "{code:?} {errors}");
    bed.stop();
}

#[test]
fn binary_input_and_output_pass_unchanged() {
    let bed = Bed::up(TREE);
    let bytes: Vec<u8> = (0..3_000_000u32).map(|n| (n % 251) as u8).collect();
    let file = bed.path().join("input");
    fs::write(&file, &bytes).expect("a file can be written");
    let run = |command: &[&str]| {
        let mut client = bed.command();
        client
            .args(["exec", "a", "--"])
            .args(command)
            .stdin(File::open(&file).expect("it is there"));
        let output = client.output().expect("the program can be started");
        assert_eq!(failure(&output), (Some(0), String::new()));
        output.stdout
    };
    assert!(run(&["cat"]) == bytes);
    assert_eq!(run(&["head", "-c", "3"]), [0, 1, 2]);
    bed.stop();
}

#[test]
fn a_command_does_not_outlive_its_client_its_service_or_the_daemon() {
    let bed = Bed::up(TREE);
    let start = |name: &str| {
        let client = Background::start(
            &bed,
            &["exec", "a", "--", "sh", "-c", "echo $$; exec sleep 1000"],
            name,
        );
        bed.wait("the PID", |bed| bed.read(name).contains('\n'));
        (client, bed.read(name).trim().parse::<i32>().expect("a PID"))
    };
    let is_gone = |pid| bed.wait("the command to exit", |_| !is_alive(pid));
    let (client, pid) = start("client");
    drop(client);
    is_gone(pid);

    let (mut client, pid) = start("service");
    bed.client_ok(&["restart", "a"]);
    assert_eq!(client.exit_code(), Some(137));
    is_gone(pid);

    let ((mut client, pid), service) = (start("daemon"), bed.pid("t/a"));
    kill_the_daemon(&bed);
    assert_eq!(client.exit_code(), Some(75));
    is_gone(pid);
    bed.wait_until_up();
    assert_eq!(
        bed.client_ok(&["exec", "a", "--", "sh", "-c", "echo $MAINPID"]),
        format!("{service}\n")
    );
    assert_eq!(
        bed.client(&["exec", "a", "--timeout", "300ms", "--", "sleep", "1000"]).status.code(),
        Some(75)
    );
    bed.stop();
}

#[test]
fn the_socket_group_gains_no_privilege_and_other_users_have_no_access_as_root() {
    let mut bed = Bed::new();
    let keys = "user = \"nobody\"\nworking_directory = \"/\"\nno_new_privileges = true";
    let file = bed.write("tree.toml", &console::tree(keys));
    bed.run(&[file.as_os_str(), "--set".as_ref(), "socket_group=daemon".as_ref()]);
    bed.wait_until_up();
    let identity =
        ["exec", "ioc", "--", "sh", "-c", "id -u >/dev/stdout; grep NoNewPrivs /proc/self/status"];
    assert_eq!(bed.client_ok(&identity), "65534\nNoNewPrivs:\t1\n");
    // The service's user can open its terminal again, which `size` does through /dev/tty and
    // /dev/stdout.
    console::send(&bed, "size");
    wait_for(&bed, &["logs", "ioc"], "size 24 80");

    // Other users may not have access to the original binary. `cp` avoids ETXTBSY.
    let copy = bed.path().join("woodward");
    assert!(
        Command::new("cp").arg(program()).arg(&copy).status().is_ok_and(|status| status.success())
    );
    // The daemon must check the client itself, and not rely on the mode of its socket.
    for (path, mode) in [(bed.path().to_owned(), 0o755), (bed.socket(), 0o666)] {
        fs::set_permissions(path, Permissions::from_mode(mode)).expect("the owner may do that");
    }
    let (member, stranger) = ((4711, 1), (4712, 4712));
    let client = |(uid, gid), args: &[&str]| {
        let mut command = Command::new(&copy);
        command
            .args(args)
            .env("WOODWARD_SOCKET", bed.socket())
            .env("WOODWARD_SETTINGS", "/dev/null");
        command.uid(uid).gid(gid).current_dir("/").stdin(std::process::Stdio::null());
        command
    };
    let run = |user, args: &[&str]| client(user, args).output().expect("the copy can be executed");
    let typing = ["attach", "ioc", "--send", "from a member"];
    for args in [&identity[..], &typing, &["attach", "ioc", "--read-only"]] {
        assert_eq!(run(stranger, args).status.code(), Some(77), "{args:?}");
    }
    let mut watch = client(member, &["attach", "ioc", "--read-only"]);
    let viewer = Background(
        watch.stdout(std::process::Stdio::null()).spawn().expect("the copy can be executed"),
    );
    wait_for(&bed, &["status", "t/ioc"], "watching: uid 4711");
    let (executed, typed) = (run(member, &identity), run(member, &typing));
    let events = bed.client_ok(&["events", "ioc"]);
    if bed.client_ok(&["--version"]).contains("small build") {
        assert_eq!((executed.status.code(), typed.status.code()), (Some(77), Some(77)));
        assert!(!events.contains("uid 4711 runs") && !events.contains("from a member"), "{events}");
    } else {
        assert_eq!(
            (executed.stdout.as_slice(), typed.status.code()),
            (&b"65534\nNoNewPrivs:\t1\n"[..], Some(0))
        );
        assert!(
            events.contains("uid 4711 runs: sh")
                && events.contains("uid 4711 typed: from a member"),
            "{events}"
        );
    }
    drop(viewer);
    bed.stop();
}
