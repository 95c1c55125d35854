//! Credentials: their delivery, their lifetime and their failures.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::PathBuf;

use crate::support::bed::{Bed, is_alive, kill};
use crate::support::daemon::{daemon_pid, kill_the_daemon};
use crate::support::strict_umask;

/// Runs a service with the credential `key`, whose source is the file `secret`.
fn start(keys: &str) -> Bed {
    let mut bed = strict_umask::bed();
    let secret = bed.write("secret", "first-secret");
    fs::set_permissions(secret, fs::Permissions::from_mode(0o600)).expect("the mode can be set");
    let tree =
        format!("id = \"t\"\n[[child]]\nid = \"a\"\ncredentials.key = \"${{dir}}/secret\"\n{keys}");
    let file = bed.write("tree.toml", &tree);
    bed.run_with(&[file], |command| command.env("CREDENTIALS_DIRECTORY", "/inherited"));
    bed.wait_until_up();
    bed
}

/// Returns the service's `$CREDENTIALS_DIRECTORY`.
fn directory(bed: &Bed) -> PathBuf {
    let find = || {
        let environment = fs::read(format!("/proc/{}/environ", bed.pid("t/a"))).ok()?;
        let environment = String::from_utf8_lossy(&environment).into_owned();
        assert!(!environment.contains("-secret") && !environment.contains("/inherited"));
        environment
            .split('\0')
            .find_map(|pair| pair.strip_prefix("CREDENTIALS_DIRECTORY="))
            .map(PathBuf::from)
    };
    crate::support::wait::until_some("the variable", find)
}

#[test]
fn credentials_are_read_at_each_start_and_last_until_the_service_has_stopped() {
    let bed = start(
        r#"command = ["sleep", "1000"]
        before_start = ["sh", "-c", "cat $CREDENTIALS_DIRECTORY/key >before"]
        ready.exec = ["sh", "-c", "test -s $CREDENTIALS_DIRECTORY/key"]
        after_stop = ["sh", "-c", "cat $CREDENTIALS_DIRECTORY/key >after"]"#,
    );
    let (directory, pid) = (directory(&bed), bed.pid("t/a"));
    let key = directory.join("key");
    let mode = |path: &PathBuf| path.metadata().expect("it exists").mode() & 0o777;
    assert_eq!(
        (mode(&directory), mode(&key), bed.read("before").as_str()),
        (0o500, 0o400, "first-secret")
    );

    bed.write("secret", "second-secret");
    kill_the_daemon(&bed);
    bed.wait_until_up();
    bed.client_ok(&["upgrade"]);
    assert_eq!(
        (bed.pid("t/a"), fs::read_to_string(&key).expect("it survives").as_str()),
        (pid, "first-secret")
    );

    bed.client_ok(&["restart", "a"]);
    assert_eq!(
        (bed.read("after").as_str(), bed.read("before").as_str()),
        ("first-secret", "second-secret")
    );
    assert_eq!(fs::read_to_string(&key).expect("it has the same path"), "second-secret");
    let (status, plan) =
        (bed.client_ok(&["status", "a"]), bed.client_ok(&["plan", "tree.toml", "t/a"]));
    assert!(status.contains("key from") && plan.contains("credentials"), "{status}{plan}");
    let shown = [status, plan, bed.client_ok(&["events", "--json"]), bed.output()].concat();
    assert!(!shown.contains("-secret"), "{shown}");

    bed.client_ok(&["stop", "a"]);
    assert!(!directory.parent().expect("a parent").exists());
    bed.stop();
}

#[test]
fn an_apply_restarts_a_service_whose_credential_differs_from_its_source() {
    let bed = start(
        r#"command = "sleep 1000"
        [[child]]
        id = "once"
        kind = "oneshot"
        command = ["sh", "-c", "echo run >>${dir}/runs"]
        credentials.key = "${dir}/secret"
        [[child]]
        id = "other"
        command = "sleep 1000""#,
    );
    let (pid, other) = (bed.pid("t/a"), bed.pid("t/other"));
    bed.write("secret", "first-secret");
    bed.client_ok(&["apply"]);
    assert_eq!(bed.pid("t/a"), pid);

    fs::remove_file(bed.path().join("secret")).expect("removed");
    let output = bed.client(&["apply"]);
    let text = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(78) && text.contains("credential key from"), "{text}");

    bed.write("secret", "second-secret");
    kill_the_daemon(&bed);
    bed.wait_until_up();
    let preview = bed.client_ok(&["apply", "--dry-run"]);
    assert!(preview.contains("restart 1") && preview.contains("credentials"), "{preview}");
    assert_eq!(bed.pid("t/a"), pid);

    let shown = preview + &bed.client_ok(&["apply"]);
    let copy = || fs::read_to_string(directory(&bed).join("key")).expect("it is installed");
    assert_eq!(copy(), "second-secret");
    assert_eq!((bed.pid("t/other"), bed.read("runs").as_str()), (other, "run\n"));
    assert!(!shown.contains("-secret"), "{shown}");

    // A rollback compares no credentials.
    bed.write("tree.toml", &bed.read("tree.toml").replacen("\n", "\nintensity = 9\n", 1));
    bed.client_ok(&["apply"]);
    bed.write("secret", "third-secret");
    bed.client_ok(&["rollback"]);
    assert_eq!(copy(), "second-secret");
    bed.stop();
}

#[test]
fn an_apply_renews_the_credentials_of_an_instance() {
    let mut bed = Bed::new();
    for name in ["one", "two"] {
        bed.write(name, "first-secret");
    }
    let tree = "id = 't'\n[[child]]\nid = 'pool'\nstrategy = 'simple_one_for_one'\n[child.template]\n\
        id = 'a'\ncommand = 'sleep 1000'\ncredentials.key = '${dir}/${arg.name}'";
    let file = bed.write("tree.toml", tree);
    bed.run(&[file]);
    bed.wait_until_up();
    for name in ["name=one", "name=two"] {
        bed.client_ok(&["start", "t/pool", "--arg", name]);
    }

    let pids = || ["t/pool/a#1", "t/pool/a#2"].map(|path| bed.pid(path));
    let before = pids();
    bed.write("two", "second-secret");
    bed.client_ok(&["apply"]);
    assert!(pids()[0] == before[0] && pids()[1] != before[1]);
    bed.stop();
}

#[test]
fn credentials_are_removed_when_the_service_exits_while_no_daemon_runs() {
    let bed = start(
        "command = [\"sleep\", \"1000\"]\nrestart = \"temporary\"\n[[child]]\nid = \"b\"\ncommand = \"sleep 1000\"",
    );
    let (directory, pid, daemon) =
        (directory(&bed), bed.pid("t/a"), daemon_pid(&bed).expect("a daemon"));
    kill(daemon, libc::SIGSTOP);
    kill(pid, libc::SIGKILL);
    bed.wait("the service to exit", |_| !is_alive(pid));
    kill(daemon, libc::SIGKILL);
    bed.wait("the credentials to be removed", |_| !directory.exists());
    bed.stop();
}

#[test]
fn an_unusable_source_fails_the_start_with_its_name() {
    let bed = start(
        "command = [\"sleep\", \"1000\"]\nrestart = \"transient\"\nbackoff = { first = \"1h\", max = \"1h\", immediate = 0 }",
    );
    let (directory, secret) = (directory(&bed), bed.path().join("secret"));
    let fails_with = |reason: &str| {
        bed.client_ok(&["stop", "a"]);
        let output = bed.client(&["start", "a"]);
        let text = String::from_utf8_lossy(&output.stderr).into_owned();
        assert!(
            output.status.code() == Some(1)
                && text.contains("credential key from")
                && text.contains(reason),
            "{text}"
        );
        assert!(!directory.exists());
    };
    fs::write(&secret, vec![b'x'; (1 << 20) + 1]).expect("written");
    fails_with("credentials size");
    fs::remove_file(&secret).expect("removed");
    fails_with("No such file");
    assert!(bed.client_ok(&["why", "a"]).contains("credential key"));
    nix::unistd::mkfifo(&secret, nix::sys::stat::Mode::S_IRWXU).expect("a named pipe");
    fails_with("not a regular file");
    bed.stop();
}

#[test]
fn invalid_credentials_are_refused() {
    let bed = strict_umask::bed();
    for (keys, expected) in [
        ("command = \"true\"\ncredentials.\"../x\" = \"/x\"", "cannot be the name of a credential"),
        (
            "command = \"true\"\ncredentials.key = \"relative\"",
            "is not the absolute path of a file",
        ),
        (
            "command = \"true\"\ncredentials.key = \"/x\"\nenvironment.CREDENTIALS_DIRECTORY = \"/y\"",
            "woodward sets",
        ),
        ("container.image = \"x\"\ncredentials.key = \"/x\"", "does not apply to a container"),
        (
            "unit = \"x.service\"\ncredentials.key = \"/x\"",
            "does not apply to a child that sets `unit`",
        ),
    ] {
        bed.write("tree.toml", &format!("id = \"t\"\n[[child]]\nid = \"a\"\n{keys}\n"));
        let output = bed.client(&["check", "tree.toml"]);
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert!(output.status.code() == Some(78) && text.contains(expected), "{keys}: {text}");
    }
}

#[test]
fn only_the_user_of_a_sandboxed_service_can_read_its_credentials_as_root() {
    let bed = start(
        r#"command = ["sh", "-c", "test $(cat $CREDENTIALS_DIRECTORY/key | wc -c) = 12 && echo readable; exec sleep 1000"]
        ready.log = "readable"
        user = "nobody"
        working_directory = "/"
        harden = "strict"
        private_tmp = true"#,
    );
    let directory = directory(&bed);
    let reads_as = |uid| {
        use std::os::unix::process::CommandExt;
        let mut cat = std::process::Command::new("cat");
        cat.arg(directory.join("key"))
            .uid(uid)
            .gid(65534)
            .output()
            .expect("cat runs")
            .status
            .success()
    };
    assert!(reads_as(65534) && !reads_as(4711));
    bed.stop();
    assert!(!directory.exists());
}

#[test]
fn the_modes_of_the_state_and_of_cgroups_do_not_depend_on_the_umask_as_root() {
    let modes = [0, 0o077].map(|mask| {
        let mut bed = Bed::new();
        bed.set_umask(mask);
        let bed = bed.start("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'");
        bed.wait_until_up();

        // A service with its own user reads its limits from its cgroup.
        let cgroup = bed.cgroup_dir("t/a");
        assert!(
            cgroup
                .ancestors()
                .take(3)
                .all(|it| it.metadata().is_ok_and(|it| it.mode() & 0o777 == 0o755))
        );

        let files = ["keeper.pid", "keeper.tab", "applied.json", "facts", "history.jsonl"];
        let modes = files.map(|name| bed.find(name).metadata().expect("it exists").mode());
        bed.stop();
        modes
    });
    assert_eq!(modes[0], modes[1]);
    assert_eq!(modes[0][0] & 0o777, 0o644, "a monitor can read the PID file");
}
