//! Tests `run TREE` as PID 1, and as an ordinary process with `--init`.

use super::*;

/// A service that exits with code 5 on SIGTERM.
const GRACEFUL_SERVICE: &str =
    "trap 'exit 5' TERM; echo service is up; while :; do sleep 0.01; done";

/// A tree with one essential service.
fn tree(script: &str) -> String {
    format!(
        "id = \"box\"\nshutdown = \"50s\"\n[[child]]\nid = \"web\"\nessential = true\nrestart = \"temporary\"\n\
         shutdown = \"20s\"\ncommand = [\"sh\", \"-c\", '''{script}''']\n"
    )
}

/// Runs a tree as an init.
fn run(how: InitMode, tree: &str) -> Init {
    let dir = directory();
    fs::write(dir.path().join("tree.toml"), tree).expect("a file can be written");
    let init: &[&str] = if how == InitMode::Process { &["--init"] } else { &[] };
    Init::run_in(
        how,
        dir,
        &[&["run", "tree.toml", "--socket", "sock", "--state", "state"], init].concat(),
    )
}

/// Runs a client command against the init's control socket.
fn client(init: &Init, args: &[&str]) -> std::process::Output {
    let mut command = Command::new(bed::program());
    command.args(args).arg("--socket").arg(init.path().join("sock"));
    command.output().expect("the program can be started")
}

#[test]
fn the_init_exits_with_the_code_of_the_essential_service() {
    for how in BOTH_MODES {
        assert_eq!(run(how, &tree("exit 7")).exit_code(), 7);
        assert_eq!(run(how, &tree("kill -9 $$")).exit_code(), 137);
    }
}

#[test]
fn a_stop_signal_stops_gracefully_with_the_essential_exit_code() {
    // Signal 37 is SIGRTMIN+3, the stop signal of images that run systemd.
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGPWR, 37] {
        for how in BOTH_MODES {
            let mut init = run(how, &tree(GRACEFUL_SERVICE));
            init.wait_for_output("service is up");
            init.signal(signal);
            assert_eq!(init.exit_code(), 5, "{how:?}: {}", init.read("errors"));
        }
    }
    let mut init = run(InitMode::Pid1, &tree("echo service is up; exec sleep 1000"));
    init.wait_for_output("service is up");
    init.signal(libc::SIGTERM);
    assert_eq!(init.exit_code(), 143);
}

#[test]
fn a_graceful_stop_without_an_essential_service_exits_0() {
    let mut init = run(
        InitMode::Pid1,
        &tree(GRACEFUL_SERVICE).replace("essential = true", "essential = false"),
    );
    init.wait_for_output("service is up");
    init.signal(libc::SIGTERM);
    assert_eq!(init.exit_code(), 0);
}

#[test]
fn other_signals_go_to_the_essential_service() {
    let script = "for s in USR1 USR2 WINCH QUIT ALRM RTMIN; do trap \"echo got $s.\" $s; done
        echo service is up; while :; do sleep 0.01; done";
    for how in BOTH_MODES {
        let init = run(how, &tree(script).replace("[\"sh\"", "[\"bash\""));
        init.wait_for_output("service is up");
        let signals =
            [("USR1", 10), ("USR2", 12), ("WINCH", 28), ("QUIT", 3), ("ALRM", 14), ("RTMIN", 34)];
        for (name, number) in signals {
            init.signal(number);
            init.wait_for_output(&format!("got {name}."));
        }
        // Job control signals have no effect here.
        init.signal(libc::SIGTSTP);
        assert!(client(&init, &["is-up", "--wait", "60s"]).status.success());
    }
}

/// Stops woodward gracefully, because the services would outlive a killed keeper.
fn stop(init: &mut Init) {
    init.signal(libc::SIGTERM);
    init.exit_code();
}

/// Returns a tree with a permanent essential service, and a second service that reports SIGTERM.
fn two_service_tree(essential: &str) -> String {
    let other = "trap 'echo other told; exit' TERM; echo other is up; while :; do sleep 0.01; done";
    let tree = tree(essential).replace("temporary", "permanent");
    format!(
        "{tree}[[child]]\nid = \"other\"\nshutdown = \"20s\"\ncommand = [\"sh\", \"-c\", '''{other}''']\n\
         ready.log = \"up\"\n"
    )
}

#[test]
fn an_unhandled_sigquit_stops_the_tree_gracefully() {
    for how in BOTH_MODES {
        let mut init = run(how, &two_service_tree(GRACEFUL_SERVICE));
        init.wait_for_output("box ready");
        init.wait_for_output("service is up");
        init.signal(libc::SIGQUIT);
        assert_eq!(init.exit_code(), 5, "{how:?}: {}", init.read("errors"));
        assert!(init.output().contains("other told"), "{}", init.output());
    }
}

#[test]
fn a_forwarded_signal_that_ends_the_essential_service_ends_the_container() {
    // The images of nginx, httpd and haproxy use these stop signals. The last case does not handle
    // its signal.
    let ends = |signal: &str| {
        format!(
            "trap 'echo ending; exit 0' {signal}; echo service is up; while :; do sleep 0.01; done"
        )
    };
    let cases = [
        (3, ends("QUIT"), 0),
        (28, ends("WINCH"), 0),
        (10, ends("USR1"), 0),
        (12, ends("USR1"), 140),
    ];
    for (signal, script, code) in cases {
        let mut init = run(InitMode::Pid1, &two_service_tree(&script));
        init.wait_for_output("box ready");
        init.wait_for_output("service is up");
        init.signal(signal);
        assert_eq!(init.exit_code(), code, "signal {signal}: {}", init.read("errors"));
        let output = init.output();
        assert!(
            output.contains("other told") && output.matches("service is up").count() == 1,
            "{output}"
        );
    }
}

#[test]
fn sighup_applies_the_tree_and_reaches_a_service_that_handles_it() {
    for how in BOTH_MODES {
        let mut init = run(
            how,
            &two_service_tree(
                "trap 'echo read anew' HUP; echo service is up; while :; do sleep 0.01; done",
            ),
        );
        init.wait_for_output("box ready");
        init.wait_for_output("service is up");
        init.signal(libc::SIGHUP);
        init.wait_for_output("read anew");
        init.wait_for_output("applied box");
        stop(&mut init);
        // SIGHUP is not forwarded to a service without a handler, because it would kill the
        // service.
        let mut init = run(how, &two_service_tree(GRACEFUL_SERVICE));
        init.wait_for_output("box ready");
        init.wait_for_output("service is up");
        init.signal(libc::SIGHUP);
        init.wait_for_output("applied box");
        assert!(client(&init, &["is-up", "--wait", "60s"]).status.success());
        assert_eq!(init.output().matches("service is up").count(), 1, "{}", init.output());
        stop(&mut init);
    }
}

#[test]
fn dev_stdout_and_dev_stderr_can_be_opened_by_every_user() {
    let script = "echo one > /dev/stdout; echo two > /dev/stderr; echo three >> /proc/self/fd/1; exec sleep 1000";
    for keys in ["user = \"nobody\"", "user = \"12345\"", "user = \"nobody\"\nharden = \"strict\""]
    {
        let init = run(InitMode::Process, &format!("{}{keys}\n", tree(script)));
        for line in ["web: one", "web: two", "web: three"] {
            init.wait_for_output(line);
        }
    }
}

#[test]
fn every_orphan_is_reaped_below_a_tree() {
    for how in BOTH_MODES {
        let init = run(
            how,
            &tree(
                "for n in 1 2 3 4 5 6 7 8; do (sleep 0.02 & ); done; echo service is up; exec sleep 1000",
            ),
        );
        init.wait_for_output("service is up");
        until("no zombie and no orphan", || {
            // The only children left are the daemon and the service.
            let all = children(init.pid());
            (all.len() == 2 && all.iter().all(|pid| state(*pid) != Some('Z'))).then_some(())
        });
    }
}

#[test]
fn orphans_of_services_get_sigterm_before_the_init_exits() {
    // With kill = "process", stopping the service leaves its other processes alone until the init
    // itself exits.
    let script =
        "setsid sh -c \"trap 'echo told > $D/orphan; sleep 0.2; echo done >> $D/orphan; exit' TERM
        echo orphan is up; while :; do sleep 0.01; done\" &
        echo service is up; exec sleep 1000";
    for how in BOTH_MODES {
        let mut init = run(how, &format!("{}stop = {{ kill = \"process\" }}\n", tree(script)));
        init.wait_for_output("service is up");
        init.wait_for_output("orphan is up");
        init.signal(libc::SIGTERM);
        assert_eq!(init.exit_code(), 143);
        assert_eq!(init.read("orphan"), "told\ndone\n", "{how:?}");
    }
}

#[test]
fn a_process_that_entered_the_container_also_gets_sigterm() {
    let mut init = run(InitMode::Pid1, &tree(GRACEFUL_SERVICE));
    init.wait_for_output("service is up");
    let script = "trap 'echo told > $D/entered; exit' TERM; echo in > $D/entered; while :; do sleep 0.01; done";
    let mut entered = Command::new("nsenter")
        .args(["--target", &init.pid().to_string(), "--pid", "--mount", "sh", "-c", script])
        .env("D", init.path())
        .spawn()
        .expect("util-linux is there");
    until("it to be in", || init.read("entered").contains("in").then_some(()));
    init.signal(libc::SIGTERM);
    assert_eq!(init.exit_code(), 5);
    entered.wait().ok();
    assert_eq!(init.read("entered"), "told\n");
}

#[test]
fn a_hook_that_requests_the_shutdown_gets_its_answer() {
    for start in [
        "\"$0\" run site.conf",
        "\"$0\" run site.conf -- sleep 1000",
        "./supervisord -n -c site.conf",
    ] {
        wait::until(start, || is_hook_answered(start));
    }
}

/// Shuts an init down from inside its container. The hook may fail only if it was slower than PID 1
/// allows.
fn is_hook_answered(start: &str) -> bool {
    let before = format!(
        "printf '[program:web]\\ncommand=sleep 1000\\n' > site.conf; ln -s \"$0\" supervisord; ln -s \"$0\" supervisorctl
         export TMPDIR=$D WOODWARD_SOCKET=$D/sock WOODWARD_RUNTIME_DIRECTORY=$D/run WOODWARD_STATE_DIRECTORY=$D/state
         exec {start}"
    );
    let mut init = Init::shell(InitMode::Pid1, directory(), &before, &[]);
    assert!(client(&init, &["is-up", "--wait", "60s"]).status.success(), "{}", init.output());

    // The small build has only the command of supervisorctl.
    let script = "if \"$0\" --version | grep -q small; then $D/supervisorctl -c $D/site.conf shutdown; else \"$0\" shutdown; fi && echo answered";
    let mut hook = Command::new("nsenter");
    hook.args(["-t", &init.pid().to_string(), "-m", "-p", "sh", "-c", script]).arg(bed::program());
    hook.env("D", init.path()).env("WOODWARD_SOCKET", init.path().join("sock"));

    let allowed = wait::Deadline::after(std::time::Duration::from_secs(2));
    let out = hook.output().expect("nsenter can be started");
    let is_answered = out.status.success() && out.stdout.ends_with(b"answered\n");
    assert!(is_answered || allowed.has_passed(), "{start}: {out:?}");
    init.exit_code();
    is_answered
}

#[test]
fn with_the_json_format_warnings_and_results_are_json_too() {
    let dir = directory();
    let endless = tree("echo service is up; exec sleep 1000").replace("shutdown = \"50s\"\n", "");
    fs::write(dir.path().join("tree.toml"), endless).expect("a file can be written");
    let args = ["run", "tree.toml", "--socket", "sock", "--state", "state", "--set", "format=json"];
    let mut init = Init::run_in(InitMode::Pid1, dir, &args);
    init.wait_for_output("box has no `shutdown`");
    init.wait_for_output("\"service is up\"");

    init.signal(libc::SIGHUP);
    init.wait_for_output("applied box");
    init.signal(libc::SIGTERM);
    init.exit_code();
    for line in init.output().lines() {
        assert!(
            serde_json::from_str::<serde_json::Value>(line).is_ok_and(|it| it["text"].is_string()),
            "{line}"
        );
    }
}

#[test]
fn an_entry_point_without_a_command_names_the_option_that_needs_one() {
    let mut init =
        Init::run(InitMode::Process, &["run", "tree.toml", "--signals", "process", "--"]);
    assert_eq!(init.exit_code(), 64);
    assert!(init.output().contains("remove --signals"), "{}", init.output());
}

#[test]
fn a_root_without_shutdown_causes_a_warning_as_pid_1() {
    let endless = tree("exit 0").replace("shutdown = \"50s\"\n", "");
    let mut init = run(InitMode::Pid1, &endless);
    assert_eq!(init.exit_code(), 0);
    assert!(init.read("errors").contains("box has no `shutdown`"), "{}", init.read("errors"));
    let file = init.write("endless.toml", &endless);
    let file = file.to_str().expect("a path");
    let says = |args: &[&str]| {
        let out =
            Command::new(bed::program()).args(args).output().expect("the program can be started");
        String::from_utf8_lossy(&out.stdout).contains("box has no `shutdown`")
    };
    assert!(says(&["check", "--init", file]));
    assert!(!says(&["check", file]));
    let bounded = init.write("bounded.toml", &tree("exit 0"));
    assert!(!says(&["check", "--init", bounded.to_str().expect("a path")]));
    let quick = init.write("quick.toml", &endless.replace("20s", "5s"));
    assert!(!says(&["check", "--init", quick.to_str().expect("a path")]));
}

#[test]
fn on_a_read_only_root_the_socket_is_in_dev_shm() {
    let dir = directory();
    fs::write(dir.path().join("tree.toml"), tree(GRACEFUL_SERVICE)).expect("a file can be written");
    // The test has its own mount namespace, so only its view of the file system becomes read-only.
    let before = "mount --make-rprivate /; mount -o remount,bind,ro / || exit 99
        for d in /run /tmp /var/lib; do mount --bind $d $d; mount -o remount,bind,ro $d; done
        mount -t tmpfs shm /dev/shm";
    let mut init = Init::shell(InitMode::Pid1, dir, before, &["run", "tree.toml"]);
    init.wait_for_output("service is up");
    let root = format!("/proc/{}/root", init.pid());
    let socket = format!("{root}/dev/shm/woodward-0/box.sock");
    let out =
        Command::new(bed::program()).args(["is-up", "--wait", "60s", "--socket", &socket]).output();
    assert!(out.expect("the program can be started").status.success());
    let output = "woodward: the socket is /dev/shm/woodward-0/box.sock\n";
    assert_eq!(init.read("errors").matches(output).count(), 1, "{}", init.read("errors"));
    init.signal(libc::SIGTERM);
    assert_eq!(init.exit_code(), 5);
}

#[test]
fn root_finds_an_init_that_runs_as_another_user() {
    for (session, socket) in [("", "woodward-4711/box.sock"), ("/tmp", "woodward/box.sock")] {
        let out = as_root_beside(&init_of_another_user(session, socket), &["status"]);
        assert!(
            out.status.success() && String::from_utf8_lossy(&out.stdout).contains("box on "),
            "{out:?}"
        );
    }
}

#[test]
fn root_sends_no_request_through_a_link_of_the_inits_user() {
    let init = init_of_another_user("", "woodward-4711/box.sock");
    let of_root = std::os::unix::net::UnixListener::bind(init.path().join("root.sock")).unwrap();
    of_root.set_nonblocking(true).unwrap();
    // The owner of the file does not show who listens on it.
    std::os::unix::fs::chown(init.path().join("root.sock"), Some(4711), None).unwrap();
    std::os::unix::fs::symlink("/tmp/root.sock", init.path().join("woodward-4711/other.sock"))
        .unwrap();

    let out = as_root_beside(&init, &["status", "--socket", "/tmp/woodward-4711/other.sock"]);
    assert_eq!(out.status.code(), Some(69), "{out:?}");
    assert!(String::from_utf8_lossy(&out.stderr).contains("but user 0 listens on it"), "{out:?}");
    let (connection, _) = of_root.accept().expect("the client has connected");
    assert_eq!(std::io::read_to_string(connection).unwrap(), "");
}

#[test]
fn root_finds_no_other_daemon_through_a_link_of_the_inits_user() {
    let init = init_of_another_user("", "woodward-4711/box.sock");
    let run_as_root = |args: &[&str]| {
        let out = as_root_beside(&init, args);
        assert!(out.status.success(), "{out:?}");
        String::from_utf8(out.stdout).unwrap()
    };
    fs::write(
        init.path().join("other.toml"),
        "id = 'other'\n[[child]]\nid = 'b'\ncommand = '/bin/sleep 1000'\n",
    )
    .unwrap();
    // The small build has neither `run --detach` nor `shutdown`, so this daemon exits with the
    // init's namespace.
    let run = ["run", "/tmp/other.toml", "--socket", "/run/other.sock", "--state", "/run/state"];
    let mut other =
        command_beside(&init, &run).stderr(std::process::Stdio::null()).spawn().unwrap();
    let is_up =
        || as_root_beside(&init, &["status", "--socket", "/run/other.sock"]).status.success();
    until("the other daemon", || is_up().then_some(()));
    fs::create_dir(init.path().join("woodward-4711/other")).unwrap();
    for link in ["woodward-4711/other/socket", "woodward-4711/other.sock"] {
        std::os::unix::fs::symlink("/run/other.sock", init.path().join(link)).unwrap();
    }

    let found = run_as_root(&["status"]);
    assert!(found.contains("box on ") && !found.contains("other on "), "{found}");
    assert!(run_as_root(&["status", "--socket", "/run/other.sock"]).contains("other on "));
    drop(init);
    other.wait().unwrap();
}

fn init_of_another_user(session: &str, socket: &str) -> Init {
    let dir = directory();
    fs::write(
        dir.path().join("tree.toml"),
        "id = 'box'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n",
    )
    .expect("a file can be written");
    let before = "chmod 1777 . && touch w && mount --bind \"$0\" w && mount --rbind \"$D\" /tmp && mount -t tmpfs run /run && cd /tmp || exit 99
        exec setpriv --reuid 4711 --regid 4711 --clear-groups env -i PATH=/usr/bin:/bin ${1:+XDG_RUNTIME_DIR=$1} /tmp/w run tree.toml";
    let init = Init::shell(InitMode::Pid1, dir, before, &[session]);
    until("the socket", || init.path().join(socket).exists().then_some(()));
    init
}

fn as_root_beside(init: &Init, args: &[&str]) -> std::process::Output {
    command_beside(init, args).output().expect("nsenter can be started")
}

fn command_beside(init: &Init, args: &[&str]) -> Command {
    let mut inside = Command::new("nsenter");
    inside.args(["-t", &init.pid().to_string(), "-m", "-p", "env", "-i", "/tmp/w"]).args(args);
    inside
}

#[test]
fn no_events_are_lost_when_the_disk_is_full_at_startup() {
    let dir = directory();
    // Each exit and restart of the service produces new events.
    let again = dir.path().join("again");
    let script = format!("until rm {} 2>/dev/null; do sleep 0.01; done", again.display());
    let tree =
        format!("id = \"box\"\n[[child]]\nid = \"web\"\ncommand = [\"sh\", \"-c\", '{script}']\n");
    fs::write(dir.path().join("tree.toml"), tree).expect("a file can be written");
    // The file system has an inode only for its own root directory.
    let before = "mkdir small; mount -t tmpfs -o nr_inodes=1 none small || exit 99
        export WOODWARD_RUNTIME_DIRECTORY=$D/run WOODWARD_STATE_DIRECTORY=$D/small/state";
    let init = Init::shell(InitMode::Pid1, dir, before, &["run", "tree.toml", "--socket", "sock"]);
    init.wait_for_output("No space left on device; events are kept");
    let (pid, small) = (init.pid().to_string(), init.path().join("small"));
    let mut room = Command::new("nsenter");
    room.args(["--target", &pid, "--mount", "mount", "-o", "remount,nr_inodes=100"]).arg(&small);
    assert!(room.status().expect("nsenter is there").success());
    fs::write(again, "").expect("a file can be written");
    init.wait_for_output("again; no events are missing");
    let history = format!("/proc/{pid}/root{}/state/box/history.jsonl", small.display());
    let facts = fs::read_to_string(history).expect("it is there");
    assert!(facts.lines().next().is_some_and(|first| first.contains("daemon_started")), "{facts}");
}

#[test]
fn sigterm_in_the_first_milliseconds_ends_a_tree_too() {
    for delay in 0..12 {
        let mut init = run(InitMode::Process, &tree(GRACEFUL_SERVICE));
        let program = bed::program();
        let link = format!("/proc/{}/exe", init.pid());
        until("the program to be executed", || {
            (fs::read_link(&link).ok()? == program).then_some(())
        });
        std::thread::sleep(std::time::Duration::from_micros(400 * delay));
        init.signal(libc::SIGTERM);
        // Until its first instructions have blocked signals, woodward dies of SIGTERM like any
        // process. After that, the exit code depends on whether the service has installed
        // its handler.
        let code = init.exit_code();
        assert!([0, 5, 143].contains(&code), "{code}: {}", init.read("errors"));
    }
}
