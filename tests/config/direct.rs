//! Tests that a `supervisord.conf` and a Procfile run without an import, and how their programs
//! start.

use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

use nix::sys::resource::{Resource, setrlimit};
use serde_json::Value;

use crate::support::bed::{Bed, kill};
use crate::support::wait;

/// Runs a command that needs no daemon. Returns its exit code and all its output.
fn output_of(bed: &Bed, args: &[&str]) -> (i32, String) {
    let output = bed.command().args(args).output().expect("the program can be started");
    let text = [output.stdout, output.stderr].concat();
    (output.status.code().expect("it exits"), String::from_utf8_lossy(&text).into_owned())
}

fn row(bed: &Bed, name: &str) -> Value {
    let is_it =
        |row: &Value| row["path"].as_str().is_some_and(|path| path.ends_with(&format!("/{name}")));
    bed.status().into_iter().find(is_it).unwrap_or_default()
}

#[test]
fn a_supervisord_conf_is_run_and_applied_without_an_import() {
    let mut bed = Bed::new();
    bed.write(
        "site.conf",
        "[supervisord]\n[include]\nfiles=*.ini\n[program:web]\ncommand=sleep 1000\n",
    );
    assert!(output_of(&bed, &["plan", "site.conf"]).1.contains("web"));
    bed.run(&["site.conf"]);
    bed.wait_until_up();
    assert!(!bed.client_ok(&["status"]).contains("differs from what runs"));
    let web = row(&bed, "web")["pid"].clone();
    bed.write(
        "queue.ini",
        "[program:queue]\ncommand=sleep 1000\nprocess_name=q%(process_num)d\npriority=1\n",
    );
    bed.client_ok(&["apply", "site.conf"]);
    assert!(web.is_number() && row(&bed, "web")["pid"] == web, "a new priority restarts nothing");
    // A program with a single process of another name keeps its own name too.
    let queue = row(&bed, "q0")["pid"].clone();
    bed.client_ok(&["restart", "queue"]);
    assert!(queue.is_number() && row(&bed, "q0")["pid"] != queue);
    // The earlier revision does not depend on what the files contain now.
    bed.write("site.conf", "[program:broken]\n");
    bed.client_ok(&["rollback"]);
    assert!(row(&bed, "q0").is_null() && row(&bed, "web")["pid"] == web);
    bed.stop();
}

#[test]
fn supervisord_creates_a_revision_only_after_an_edit_and_suggests_no_rollback() {
    let mut bed = Bed::new();
    let logs = format!("childlogdir={}", bed.path().display());

    // The `supervisord` command passes these variables, with a new suffix at each start.
    for (start, version) in [1, 1, 2].into_iter().enumerate() {
        let suffix = format!("childlog_suffix=_{start}");
        bed.write(
            "site.conf",
            &format!("[program:web]\ncommand=sleep 100{version}\nstartsecs=0\n"),
        );
        bed.run(&["site.conf", "--var", "supervisord=site", "--var", &logs, "--var", &suffix]);
        bed.wait_until_up();
        bed.wait("a live revision", |bed| {
            let all: Vec<Value> =
                serde_json::from_str(&bed.client_ok(&["revisions", "--json"])).expect("an array");
            assert!(all.len() <= version, "{all:?}");
            all.iter().any(|revision| revision["number"] == version && revision["state"] == "live")
        });
        kill(bed.keeper_pid(), libc::SIGTERM);
        assert!(bed.wait_for_exit().success(), "{}", bed.output());
    }

    assert!(!bed.output().contains("woodward rollback"), "{}", bed.output());
}

/// Returns a command that calls the program as `supervisord` or `supervisorctl`.
fn under_name(bed: &Bed, name: &str) -> Command {
    let mut command = bed.command();
    command.arg0(name).args(["-c", "site.conf"]);
    command.env("WOODWARD_RUNTIME_DIRECTORY", bed.path().join("run"));
    command.env("WOODWARD_STATE_DIRECTORY", bed.path().join("state"));

    command
}

#[test]
fn supervisorctl_removes_and_updates_a_program_that_a_layer_names() {
    let mut bed = Bed::new();
    let write_conf = |bed: &Bed, version: u32| {
        let web = format!("[program:web]\ncommand=sleep 100{version}\nstartsecs=0\n");
        bed.write(
            "site.conf",
            &format!("[supervisord]\n{web}[program:db]\ncommand=sleep 1000\nstartsecs=0\n"),
        );
    };
    write_conf(&bed, 1);
    std::fs::create_dir(bed.path().join("site.d")).expect("a directory can be made");
    let layer =
        "[[child]]\nid = 'priority-999'\n[[child.child]]\nid = 'web'\nhealth = { exec = 'true' }\n";
    bed.write("site.d/health.toml", layer);
    bed.run(&["site.conf"]);
    bed.wait_until_up();

    let supervisorctl = |args: &[&str]| {
        let output = under_name(&bed, "supervisorctl").args(args).output().expect("it starts");
        assert!(output.status.success(), "{args:?}: {output:?}");
    };
    let replaces_web = |args: &[&str]| {
        let before = row(&bed, "web")["pid"].clone();
        supervisorctl(args);
        bed.wait("a new process with the health check", |bed| {
            let web = row(bed, "web");
            web["pid"].is_number() && web["pid"] != before && web["health"].is_object()
        });
    };

    write_conf(&bed, 2);
    replaces_web(&["update"]);
    replaces_web(&["reload"]);

    supervisorctl(&["stop", "web"]);
    supervisorctl(&["remove", "web"]);
    assert!(row(&bed, "web").is_null());
    replaces_web(&["add", "web"]);
    bed.stop();
}

#[test]
fn groups_of_one_priority_stop_in_turn_and_before_their_dependencies() {
    let mut bed = Bed::new();
    bed.write(
        "program",
        "trap 'echo $1 >> stops; until [ -e go ]; do sleep 0.05; done; echo $1 >> stops; exit' TERM
         echo >> started; while :; do sleep 0.05; done",
    );
    let sections = ["d", "b", "a", "c"]
        .map(|name| format!("[program:{name}]\ncommand=sh program {name}\nstopwaitsecs=600\n"));
    bed.write("site.conf", &sections.concat());
    std::fs::create_dir(bed.path().join("site.d")).expect("a directory can be made");
    bed.write(
        "site.d/after.toml",
        "[[child]]\nid = 'priority-999'\n[[child.child]]\nid = 'a'\nafter = ['b']\n",
    );
    bed.run(&["site.conf"]);
    bed.wait("the handlers", |bed| bed.read("started").len() == 4);

    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait("the first stop", |bed| {
        !bed.read("stops").is_empty() && row(bed, "d")["state"] == "stopping"
    });
    bed.write("go", "");
    assert!(bed.wait_for_exit().success(), "{}", bed.output());
    assert_eq!(bed.read("stops").replace('\n', ""), "ddccaabb");
}

#[test]
fn supervisorctl_tail_reads_the_log_file_and_otherwise_the_memory() {
    let mut bed = Bed::new();
    let earlier = "\x1b[1mearlier\x1b[0m\n";
    bed.write("web.log", earlier);
    bed.write(
        "site.conf",
        "[program:web]\ncommand=sh -c 'echo out; echo error >&2; exec sleep 1000'\n\
         stdout_logfile=%(here)s/web.log\nstderr_logfile=/dev/stdout\n",
    );
    bed.run(&["site.conf"]);
    bed.wait_until_up();

    let tail = |stream: &str| {
        let output = under_name(&bed, "supervisorctl").args(["tail", "web", stream]).output();
        String::from_utf8_lossy(&output.expect("it starts").stdout).into_owned()
    };
    wait::until("the file", || tail("stdout") == format!("{earlier}out\n\n"));
    wait::until("the memory", || tail("stderr") == "error\n\n");

    let followed = std::fs::File::create(bed.path().join("followed")).expect("a file can be made");
    let mut follower = under_name(&bed, "supervisorctl")
        .args(["tail", "-f", "web"])
        .stdout(followed)
        .spawn()
        .expect("it starts");
    bed.wait("the end of the file", |bed| bed.read("followed").ends_with("out\n"));
    bed.write("web.log", "new\n");
    bed.wait("the new contents", |bed| bed.read("followed").ends_with("out\nnew\n"));

    // The follower notices the exit only at its next poll, so `Bed::stop` could find it left over.
    bed.client_ok(&["shutdown"]);
    assert_eq!(bed.wait_for_exit().code(), Some(0));
    follower.wait().expect("it exits with the daemon");
    assert_eq!(bed.leftovers(), [] as [String; 0]);
}

#[test]
fn supervisord_continues_the_rotation_of_its_predecessor_without_further_files() {
    let mut bed = Bed::new();
    std::fs::create_dir(bed.path().join("logs")).expect("a directory can be made");
    for name in ["web.log.1", "web.log.2", "web.log.2025"] {
        bed.write(&format!("logs/{name}"), name);
    }
    let log =
        "stdout_logfile=%(here)s/logs/web.log\nstdout_logfile_maxbytes=8\nstdout_logfile_backups=2";
    let command = "command=sh -c 'echo first; echo second; exec sleep 1000'";
    bed.write("site.conf", &format!("[supervisord]\n[program:web]\n{command}\n{log}\n"));
    bed.run(&["site.conf"]);

    bed.wait("the rotation", |bed| bed.read("logs/web.log") == "second\n");
    let rotated = ["1", "2", "2025"].map(|number| bed.read(&format!("logs/web.log.{number}")));
    assert_eq!(rotated, ["first\n", "web.log.1", "web.log.2025"]);
    assert_eq!(std::fs::read_dir(bed.path().join("logs")).expect("it is there").count(), 4);
    bed.stop();
}

#[test]
fn a_new_supervisord_takes_over_programs_with_their_automatic_logs() {
    let bed = Bed::new();
    let program = "[program:web]\ncommand=sh -c 'echo hello; exec sleep 1000'\nstartsecs=0\n";
    bed.write(
        "site.conf",
        &format!("[supervisord]\nnodaemon=true\nchildlogdir=%(here)s\n{program}"),
    );

    let start = |earlier_daemons: usize| -> Child {
        let mut command = under_name(&bed, "supervisord");
        let supervisord =
            command.stdout(Stdio::null()).stderr(Stdio::null()).spawn().expect("it starts");
        bed.wait("the new daemon", |bed| {
            let events =
                String::from_utf8_lossy(&bed.client(&["events", "--json"]).stdout).into_owned();
            events.matches("\"daemon_started\"").count() > earlier_daemons
        });
        bed.client_ok(&["is-up", "--wait", "10m"]);
        supervisord
    };
    let log = || {
        let mut files = std::fs::read_dir(bed.path()).expect("the directory exists").flatten();
        let log =
            files.find(|file| file.file_name().to_string_lossy().starts_with("web-stdout"))?;
        Some((
            log.path(),
            std::fs::read_to_string(log.path()).ok().filter(|text| !text.is_empty())?,
        ))
    };

    let mut first = start(0);
    let before = (row(&bed, "web")["pid"].clone(), wait::until_some("the program's line", log));
    first.kill().expect("it is running");
    first.wait().expect("it exits");
    bed.wait("its daemon to exit", |bed| !bed.client(&["status"]).status.success());

    let mut second = start(1);
    assert_eq!((row(&bed, "web")["pid"].clone(), log().unwrap_or_default()), before);

    bed.client_ok(&["shutdown"]);
    assert!(second.wait().expect("it exits").success());
}

#[test]
fn a_priority_waits_for_nothing_and_messages_name_the_programs_and_their_lines() {
    let mut bed = Bed::new();
    bed.settings("journal = 'off'\n");
    bed.write(
        "site.conf",
        "[supervisord]\nnodaemon=true\nchildlogdir=%(here)s\n\
         [program:agent]\npriority=1\ncommand=/no/such/agent\nstartretries=999\n\
         [program:forks]\ncommand=sh -c '(until [ -e go ]; do sleep 0.05; done; echo alive > child) &'\n\
         stopasgroup=true\nstartsecs=0\nenvironment=PASSWORD=example\n\
         [rpcinterface:supervisor]\nsupervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface\n",
    );
    let errors = std::fs::File::create(bed.path().join("errors")).expect("a file can be made");
    let mut supervisord = under_name(&bed, "supervisord")
        .stdout(Stdio::null())
        .stderr(errors)
        .spawn()
        .expect("it starts");

    bed.wait("the later program", |bed| bed.read("supervisord.log").contains("exited: forks"));
    bed.write("go", "");
    bed.wait("its background process", |bed| bed.read("child") == "alive\n");
    kill(supervisord.id().cast_signed(), libc::SIGTERM);
    assert!(supervisord.wait().expect("it exits").success());

    let errors = bed.read("errors");
    assert_eq!(errors.matches("warning").count(), 1, "{errors}");
    assert!(errors.contains("site.conf:6: [program:agent]: program /no/such/agent"), "{errors}");
    assert!(!errors.contains("priority-") && !errors.contains("converted"), "{errors}");
}

#[test]
fn supervisord_refuses_an_unknown_user_and_an_unset_variable_at_their_lines() {
    let bed = Bed::new();
    for key in ["user=no-such-user", "directory=%(ENV_NOT_SET)s"] {
        bed.write(
            "site.conf",
            &format!("[supervisord]\nnodaemon=true\n[program:web]\ncommand=sleep 1000\n{key}\n"),
        );
        let output = under_name(&bed, "supervisord").output().expect("it starts");

        let errors = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.code() == Some(2) && errors.contains("site.conf:5: [program:web]: "),
            "{output:?}"
        );
    }
}

#[test]
fn a_program_that_cannot_be_converted_gets_no_errors_for_its_other_keys() {
    let bed = Bed::new();
    bed.write("site.conf", "[supervisord]\n[program:bad]\nautostart=true\n");

    let (_, text) = output_of(&bed, &["check", "site.conf"]);
    assert!(text.contains("has no command") && !text.contains("no equivalent"), "{text}");
}

#[test]
fn a_procfile_is_run_without_an_import() {
    let mut bed = Bed::new();
    bed.write("Procfile", "web: echo $PORT $MODE > seen; exec sleep 1000\n");
    bed.write(".env", "MODE=live\nPORT=7000\nEMPTY=\n");
    bed.run(&["Procfile"]);
    bed.wait("the variables", |bed| bed.read("seen") == "7000 live\n");
    let (code, output) = output_of(&bed, &["import", "procfile"]);
    assert!(
        code == 0 && output.contains(".env:3: EMPTY=: ") && output.contains("honcho"),
        "{output}"
    );
    bed.stop();
}

#[test]
fn what_cannot_be_converted_is_an_error_and_a_remote_interface_is_one_warning() {
    let bed = Bed::new();
    let program = "[program:web]\ncommand=sleep 1000\n";
    for (file, text, named) in [
        (
            "s.conf",
            format!("{program}[eventlistener:mail]\ncommand=crashmail\n"),
            "s.conf:3: [eventlistener:mail]",
        ),
        (
            "s.conf",
            format!("{program}[eventlistener:l]\ncommand=cat\nevents=TICK_7\n"),
            "TICK_7 is not a type",
        ),
        (
            "s.conf",
            format!(
                "{program}[eventlistener:l]\ncommand=cat\nevents=TICK\nresult_handler=own:handler\n"
            ),
            "s.conf:6: result_handler=",
        ),
        ("s.conf", format!("{program}numprocs=%(ENV_NOT_SET)s\n"), "s.conf:3: numprocs="),
        (
            "s.conf",
            format!("{program}[program:a+]\ncommand=true\n[program:a_]\ncommand=true\n"),
            "the same name",
        ),
        ("Procfile", "web: sleep 1000\nno such line\n".to_owned(), "Procfile:2: no such line"),
    ] {
        bed.write(file, &text);
        for command in ["check", "run"] {
            let (code, output) = output_of(&bed, &[command, file]);
            assert!(code == 78 && output.contains(named), "{command} {text}: {output}");
        }
    }
    bed.write(
        "s.conf",
        &format!("{program}[inet_http_server]\nport=:9001\n[rpcinterface:supervisor]\nfactory=x\n"),
    );
    let (code, output) = output_of(&bed, &["check", "s.conf"]);
    assert!(
        code == 0 && output.contains("1 warning") && output.contains("[inet_http_server]"),
        "{output}"
    );
}

#[test]
fn a_program_has_started_only_after_its_startsecs() {
    let mut bed = Bed::new();
    // Each run lasts until the test ends it, which is always before `startsecs` have passed.
    bed.write(
        "s.conf",
        "[program:web]\ncommand=sh -c 'until rm %(here)s/crash; do sleep 0.1; done 2>/dev/null; exit 1'\nstartsecs=1000\n",
    );
    bed.client_ok(&["import", "supervisord", "s.conf", "-o", "tree.toml"]);
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    let runs_after = |bed: &Bed, pid: &Value| {
        let now = row(bed, "web");
        now["state"] == "up" && now["pid"].is_number() && now["pid"] != *pid
    };
    let first = row(&bed, "web")["pid"].clone();
    bed.write("crash", "");
    bed.wait("the second run", |bed| runs_after(bed, &first));
    assert_eq!(
        bed.client(&["is-up"]).status.code(),
        Some(1),
        "a program in a crash loop is not up"
    );

    let second = row(&bed, "web")["pid"].clone();
    let restart = std::thread::scope(|scope| {
        let mut command = bed.command();
        command.args(["restart", "web", "--socket"]).arg(bed.socket());
        let restart = scope.spawn(move || command.output().expect("the program can be started"));
        bed.wait("the third run", |bed| runs_after(bed, &second));
        // The run outlasts the second after which a restart of any other service has succeeded.
        bed.wait("two seconds of uptime", |bed| {
            let since = row(bed, "web")["since"]
                .as_str()
                .and_then(woodward::internal::record::format::from_rfc3339);
            since.is_some_and(|since| woodward::internal::os::clock::wall() > since + 2000)
        });
        bed.write("crash", "");
        restart.join().expect("the thread does not panic")
    });
    assert_eq!(restart.status.code(), Some(1), "{restart:?}");
    bed.stop();
}

#[test]
fn minfds_raises_the_limit_that_programs_inherit_and_never_lowers_it() {
    for (least, expected) in [(1100, "1500 2000\n"), (1800, "1800 2000\n")] {
        let mut bed = Bed::new();
        let command = "sh -c 'echo $(ulimit -Sn) $(ulimit -Hn) >%(here)s/limits; exec sleep 1000'";
        bed.write(
            "site.conf",
            &format!("[supervisord]\nminfds={least}\n[program:a]\ncommand={command}\n"),
        );
        // SAFETY: setrlimit(2) is safe between fork and exec.
        bed.run_with(&["site.conf"], |command| unsafe {
            command.pre_exec(|| Ok(setrlimit(Resource::RLIMIT_NOFILE, 1500, 2000)?))
        });

        bed.wait("the limits", |bed| !bed.read("limits").is_empty());
        assert_eq!(bed.read("limits"), expected);
        bed.stop();
    }
}

#[test]
fn the_processes_that_an_update_stops_can_be_seen_and_signalled() {
    let mut bed = Bed::new();
    let conf = |command: &str| {
        format!(
            "[program:w]\ncommand={command}\nnumprocs=2\nprocess_name=w%(process_num)d\nstartsecs=0\n"
        )
    };
    bed.write("site.conf", &(conf("sleep 1000") + "stopsignal=WINCH\nstopwaitsecs=900\n"));
    bed.run(&["site.conf"]);
    bed.wait_until_up();
    let supervisorctl = |args: &[&str]| {
        let output = under_name(&bed, "supervisorctl").args(args).output().expect("it starts");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };

    bed.write("site.conf", &conf("sleep 1001"));
    let update = under_name(&bed, "supervisorctl").arg("update").stdout(Stdio::piped()).spawn();
    bed.wait("both to be stopping", |_| {
        supervisorctl(&["status"]).matches("STOPPING").count() == 2
    });
    assert_eq!(supervisorctl(&["signal", "TERM", "w:*"]), "w:w0: signalled\nw:w1: signalled\n");

    let output = update.and_then(Child::wait_with_output).expect("it runs");
    assert_eq!(String::from_utf8_lossy(&output.stdout), "w: stopped\nw: updated process group\n");
    bed.wait("the new processes", |_| supervisorctl(&["status"]).matches("RUNNING").count() == 2);
    bed.stop();
}
