//! Revisions, rollbacks, and changes that overlap.

use std::os::fd::AsRawFd;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;

use serde_json::Value;

use super::deploy::apply;
use crate::support::bed::{Bed, kill};

/// The release `bad` exits at once, as does one with a file `RELEASE.broken`,
/// and `hang` never becomes ready. `web` does not stop while the file `busy` exists.
const WEB: &str = r#"
    trap 'while test -e busy; do sleep 0.05; done; exit' TERM
    echo $1$LEVEL >> served
    test -e $1.broken && exit 1
    test $1 = bad && exit 1
    test $1 = hang || echo serving
    while :; do sleep 0.05; done
"#;

/// Returns a tree whose service runs `${r}`. `more` is inserted before the service.
fn tree(id: &str, more: &str) -> String {
    format!(
        "id = \"{id}\"\nvars.r = \"v1\"\n{more}\n[[child]]\nid = \"web\"\ncommand = \"sh web.sh ${{r}}\"\n\
         shutdown = \"1h\"\nready = {{ log = \"serving\", within = \"1h\" }}\n"
    )
}

fn prepare(more: &str) -> Bed {
    let bed = Bed::new();
    bed.write("web.sh", WEB);
    bed.write("tree.toml", &tree("t", more));
    bed
}

pub(super) fn start(more: &str) -> Bed {
    let mut bed = prepare(more);
    run(&mut bed);
    bed
}

fn run(bed: &mut Bed) {
    bed.run(&["tree.toml"]);
    bed.wait_until_up();
    bed.wait("a live revision", |bed| revisions(bed)[0]["state"] == "live");
}

pub(super) fn revisions(bed: &Bed) -> Vec<Value> {
    serde_json::from_str(&bed.client_ok(&["revisions", "t", "--json"])).expect("JSON")
}

/// Returns the state and the change of each revision, oldest first.
fn history(bed: &Bed) -> Vec<String> {
    let line = |it: &Value| format!("{} {}", it["state"], it["change"]).replace('"', "");
    revisions(bed).iter().rev().map(line).collect()
}

fn served(bed: &Bed) -> String {
    bed.read("served").trim().replace('\n', " ")
}

/// Returns the output with each run of spaces and line breaks as one space.
fn words(bed: &Bed, args: &[&str]) -> String {
    bed.client_ok(args).split_whitespace().collect::<Vec<_>>().join(" ")
}

#[test]
fn a_rollback_skips_failed_revisions_and_can_be_repeated() {
    let bed = start("");
    assert_eq!(bed.client(&["rollback"]).status.code(), Some(64));
    let text = apply(&bed, &["--var", "r=v2", "-m", "new checkout"], 0);
    assert!(
        text.contains("revision 2 of t is up\n") && text.contains("/tree.toml --var r=v2 --save"),
        "{text}"
    );
    apply(&bed, &[], 0);
    apply(&bed, &["--var", "r=bad"], 1);
    assert!(
        !words(&bed, &["status"]).contains("--save"),
        "a value that has failed is not worth saving"
    );
    assert!(bed.client_ok(&["rollback", "--dry-run"]).contains("restart 1\n"));
    bed.client_ok(&["rollback"]);
    assert!(bed.client_ok(&["rollback", "t"]).contains("already runs revision 2"));
    assert_eq!(
        history(&bed),
        ["replaced tree.toml", "replaced r=v2", "failed r=bad", "live rollback to 2"]
    );
    let all = revisions(&bed);
    assert_eq!(
        (&all[0]["digest"], &all[2]["message"]),
        (&all[2]["digest"], &"new checkout".into())
    );
    for (command, expected) in [
        (&["revisions"][..], "failed: t/web failed (exit 1"),
        (&["revisions", "t", "3"], "--var r v2 -> bad t/web command"),
        (&["status"], "revision 4 of t (live"),
        (&["why", "web"], "revision 4 of t (live"),
        (&["incidents"], "rolled back to revision 2"),
        (&["metrics"], "woodward_revision{tree=\"t\"} 4"),
    ] {
        assert!(words(&bed, command).contains(expected), "{}", bed.client_ok(command));
    }
    bed.client_ok(&["rollback", "--to", "1"]);
    assert_eq!(served(&bed), "v1 v2 bad v2 v1");
    assert!(!words(&bed, &["status"]).contains("note:"), "the next start is the same again");
    bed.write("tree.toml", "id = 3");
    apply(&bed, &[], 78);
    assert_eq!(revisions(&bed)[0]["state"], "refused");
    assert_eq!(bed.client(&["rollback", "--to", "6"]).status.code(), Some(64));
    assert!(words(&bed, &["status"]).contains("such as at a boot, would fail"));
    bed.stop();
}

#[test]
fn the_last_known_status_lists_a_migration_once() {
    let mut bed = start(
        "[[child]]\nid = \"migrate\"\nkind = \"oneshot\"\napply_first = true\ncommand = \"true ${r}\"",
    );
    apply(&bed, &["--var", "r=v2"], 0);
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    let out = bed
        .command()
        .env_remove("WOODWARD_SOCKET")
        .args(["status", "--all", "--state", "state"])
        .output();
    let text = String::from_utf8_lossy(&out.expect("the program runs").stdout).into_owned();
    assert!(text.contains("migrate") && !text.contains("#apply"), "{text}");
}

#[test]
fn revisions_survive_a_reboot_without_their_secrets() {
    let mut bed = prepare("vars.api_token = \"\"\nenvironment_file = \"env\"");
    bed.write("env", "LEVEL=a\nPASSWORD=hunter1\n");
    run(&mut bed);
    apply(&bed, &["--var", "r=v2", "--var", "api_token=hunter2"], 0);
    let run_state = bed.find("applied.json");
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    let found = std::process::Command::new("grep")
        .arg("-rl")
        .arg("hunter")
        .arg(bed.path().join("state"))
        .output();
    assert_eq!(
        String::from_utf8_lossy(&found.expect("grep runs").stdout),
        "",
        "a shutdown erases the secrets"
    );
    std::fs::remove_dir_all(run_state.parent().expect("a directory"))
        .expect("a reboot clears the run state");
    for file in
        std::fs::read_dir(bed.path().join("state/.revisions/t")).expect("revisions").flatten()
    {
        assert_eq!(file.metadata().expect("a file").permissions().mode() & 0o777, 0o600);
        assert!(!std::fs::read_to_string(file.path()).expect("a file").contains("hunter"));
    }
    bed.write("env", "LEVEL=b\n");
    run(&mut bed);
    assert!(bed.output().contains("run woodward rollback t --to 2"), "{}", bed.output());
    let text = bed.client_ok(&["rollback"]);
    assert!(
        text.contains("have their present values") && text.contains("env, api_token"),
        "{text}"
    );
    assert_eq!(served(&bed), "v1a v2a v1b v2b");
    bed.stop();
}

#[test]
fn a_superseded_apply_exits_with_75() {
    let bed = start("");
    std::thread::scope(|scope| {
        let first = scope.spawn(|| apply(&bed, &["--var", "r=hang", "--rollback"], 75));
        bed.wait("the first release", |bed| served(bed).ends_with("hang"));
        apply(&bed, &["--var", "r=v2"], 0);
        assert!(first.join().expect("it exits with 75").contains("superseded"));
    });
    assert_eq!(history(&bed), ["replaced tree.toml", "superseded r=hang", "live r=v2"]);
    bed.stop();
}

#[test]
fn a_change_that_waits_behind_another_runs_its_own_migration_once() {
    let bed = start(
        "vars.other = 1\norder = \"dependencies\"\n[[child]]\nid = \"migrate\"\nkind = \"oneshot\"\napply_first = true\n\
         command = [\"sh\", \"-c\", \"echo ${r} >> migrated\"]",
    );
    // The engine cannot get to the one-shot of any of these revisions while `web` is stopping.
    bed.write("busy", "");
    for var in ["r=v2", "r=v2", "other=2", "r=v3", "r=v1"] {
        apply(&bed, &["--no-wait", "--var", var], 0);
    }
    std::fs::remove_file(bed.path().join("busy")).expect("the file is there");
    apply(&bed, &["--var", "r=v4"], 0);
    assert_eq!(bed.read("migrated"), "v1\nv2\nv3\nv1\nv4\n");
    assert_eq!(revisions(&bed).len(), 6, "the repeated apply has joined the first");
    bed.stop();
}

#[test]
fn a_failing_before_apply_does_not_block_the_way_back() {
    let bed = start("before_apply = [\"sh\", \"-c\", \"tail -n 1 served | grep -qv bad\"]");
    let text = apply(&bed, &["--var", "r=bad", "--rollback"], 1);
    assert!(text.contains("`before_apply` failed") && text.contains("; rolled back"), "{text}");
    assert!(
        text.split_once("rolling back").is_some_and(|(_, rest)| rest
            .lines()
            .any(|line| line.starts_with("t/web ") && line.contains("up after"))),
        "{text}"
    );
    assert_eq!(served(&bed), "v1 bad v1");
    bed.stop();
}

#[test]
fn undo_of_a_named_tree_leaves_the_other_trees_alone() {
    let bed = start("");
    bed.write("u.toml", &tree("u", ""));
    apply(&bed, &["u.toml"], 0);
    assert!(apply(&bed, &["tree.toml", "--var", "r=bad"], 1).contains("woodward rollback t,"));
    apply(&bed, &["u.toml", "--var", "r=v2"], 0);
    let other = bed.pid("u/web");
    assert_eq!(bed.client(&["rollback"]).status.code(), Some(64), "two trees run");
    apply(&bed, &["--undo", "t"], 0);
    assert_eq!((served(&bed).as_str(), bed.pid("u/web")), ("v1 v1 bad v2 v1", other));
    assert!(bed.client_ok(&["incidents"]).contains("undone: "));
    bed.stop();
}

#[test]
fn the_same_run_command_takes_over_the_live_revision() {
    let mut bed = start("");
    apply(&bed, &["--var", "r=v2"], 0);
    bed.write("u.toml", &tree("u", ""));
    apply(&bed, &["u.toml"], 0);
    let pids = |bed: &Bed| ["t/web", "u/web"].map(|path| bed.pid(path));
    let before = (pids(&bed), history(&bed));
    bed.kill_keeper();
    bed.write("tree.toml", &tree("t", "environment.LEVEL = \"unfinished\""));
    run(&mut bed);
    assert_eq!((pids(&bed), history(&bed)), before);
    bed.stop();
}

#[test]
fn closing_the_terminal_applies_nothing() {
    let mut bed = prepare("");
    let terminal = nix::pty::openpty(None, None).expect("a terminal");
    let keep_from_children = nix::fcntl::FcntlArg::F_SETFD(nix::fcntl::FdFlag::FD_CLOEXEC);
    nix::fcntl::fcntl(&terminal.master, keep_from_children).expect("the flag can be set");
    let slave = terminal.slave.as_raw_fd();
    let attach = move || {
        // SAFETY: both calls are async-signal-safe, and `slave` is open.
        let is_attached =
            unsafe { libc::setsid() >= 0 && libc::ioctl(slave, libc::TIOCSCTTY, 0) == 0 };
        if is_attached { Ok(()) } else { Err(std::io::Error::last_os_error()) }
    };
    // SAFETY: `attach` neither allocates nor takes a lock.
    bed.run_with(&["tree.toml"], |command| unsafe { command.pre_exec(attach) });
    bed.wait_until_up();
    bed.write("tree.toml", &tree("t", "environment.LEVEL = \"unfinished\""));
    drop(terminal);
    bed.wait("the hang-up", |bed| bed.client_ok(&["events"]).contains("the terminal was closed"));
    assert_eq!((served(&bed).as_str(), revisions(&bed).len()), ("v1", 1));
    bed.stop();
}

fn shut_down(bed: &mut Bed) {
    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
}

#[test]
fn a_release_that_failed_and_then_served_is_the_way_back() {
    let bed = start("");
    let broken = bed.write("v2.broken", "");
    apply(&bed, &["--var", "r=v2"], 1);
    std::fs::remove_file(broken).expect("the file is there");
    bed.client_ok(&["start", "web"]);
    apply(&bed, &["--var", "r=bad", "--rollback"], 1);
    assert_eq!(served(&bed), "v1 v2 v2 bad v2");
    assert!(revisions(&bed).iter().all(|it| it["rollback_target"] == false));

    bed.write("v1.broken", "");
    assert_eq!(bed.client(&["rollback", "--to", "1"]).status.code(), Some(1));
    let text = bed.client_ok(&["rollback"]);
    assert!(text.starts_with("note: going back to revision 4 (r=v2"), "{text}");
    assert!(served(&bed).ends_with("v1 v2"));
    bed.stop();
}

#[test]
fn a_rollback_takes_the_saved_variables_back() {
    let mut bed = start("");
    let saved = |bed: &Bed| {
        serde_json::from_str::<Value>(&bed.read("state/t.saved.json")).unwrap_or_default()["var/r"]
            ["value"]
            .clone()
    };
    apply(&bed, &["--var", "r=v2", "--save"], 0);
    for change in [&["--var", "r=bad", "--save", "--no-wait"][..], &["--unset", "r"]] {
        apply(&bed, change, 0);
        assert_ne!(saved(&bed), "v2");
        bed.client_ok(&["rollback"]);
        assert_eq!(saved(&bed), "v2");
    }

    shut_down(&mut bed);
    run(&mut bed);
    assert!(served(&bed).ends_with("v2 v2"));
    bed.client_ok(&["rollback", "--to", "1"]);
    assert_eq!(saved(&bed), Value::Null);
    bed.stop();
}

#[test]
fn a_rollback_brings_back_older_passwords_only_on_request() {
    let mut bed = prepare("environment_file = \"env\"");
    bed.write("env", "LEVEL=-hunter1\nSAME=1\n");
    run(&mut bed);
    bed.write("env", "LEVEL=-hunter2\nSAME=1\n");
    apply(&bed, &["--var", "r=v2"], 0);

    for args in [&["rollback", "t"][..], &["rollback", "t", "--dry-run"]] {
        let output = bed.client(args);
        let text = String::from_utf8_lossy(&output.stderr);
        assert_eq!(output.status.code(), Some(1), "{text}");
        assert!(text.contains("older values of LEVEL;") && !text.contains("hunter"), "{text}");
        for choice in ["current", "stored"] {
            assert!(text.contains(&format!("{} --environment {choice}", args.join(" "))), "{text}");
        }
    }
    bed.client_ok(&["rollback", "--environment", "current"]);
    assert!(bed.client_ok(&["rollback"]).contains("already runs"));
    bed.client_ok(&["rollback", "--to", "1", "--environment", "stored"]);
    assert_eq!(served(&bed), "v1-hunter1 v2-hunter2 v1-hunter2 v1-hunter1");

    shut_down(&mut bed);
    let text = words(&bed, &["revisions", "t", "2", "--state", "state"]);
    assert!(
        text.contains("environment variable LEVEL differs") && !text.contains("SAME"),
        "{text}"
    );
}

#[test]
fn taking_back_only_a_failed_apply_restores_its_passwords_unasked() {
    let mut bed = prepare("environment_file = \"env\"");
    bed.write("env", "LEVEL=a");
    run(&mut bed);
    bed.write("env", "LEVEL=b");
    apply(&bed, &[], 0);

    bed.write("env", "LEVEL=c");
    apply(&bed, &["--var", "r=bad"], 1);
    assert_eq!(bed.client(&["rollback", "--to", "1"]).status.code(), Some(1));
    bed.client_ok(&["rollback"]);
    bed.client_ok(&["rollback"]);

    apply(&bed, &["--var", "r=bad", "--rollback"], 1);
    apply(&bed, &["--var", "no_such=1"], 78);
    bed.client_ok(&["rollback"]);
    apply(&bed, &[], 0);
    apply(&bed, &["--undo"], 0);
    assert_eq!(served(&bed), "v1a v1b badc v1b badc v1b v1c v1b");
    bed.stop();
}

#[test]
fn a_failed_attempt_at_the_live_revision_does_not_go_further_back() {
    let mut bed = prepare(
        "order = 'dependencies'\n[[child]]\nid = 'tls'\ncredentials.key = '${dir}/key'\nready.log = 'good'\n\
         command = ['sh', '-c', 'grep good $CREDENTIALS_DIRECTORY/key && exec sleep 1000']",
    );
    bed.write("key", "good\n");
    run(&mut bed);
    apply(&bed, &["--var", "r=v2"], 0);

    bed.write("key", "bad\n");
    let text = apply(&bed, &["--rollback"], 1);
    assert!(text.contains("no rollback was done"), "{text}");

    bed.write("key", "good\n");
    assert!(bed.client_ok(&["rollback"]).contains("going back to revision 2"));
    assert_eq!([served(&bed), bed.state("t/tls")], ["v1 v2", "up"]);
    bed.stop();
}

#[test]
fn an_apply_does_not_advise_restarting_a_running_job() {
    let bed = start(
        "[[child]]\nid = 'job'\nkind = 'oneshot'\ncommand = 'env R=${r} sleep 1000'\nschedule.at = '2199-01-01'",
    );
    bed.client_ok(&["start", "--no-wait", "job"]);
    bed.wait("the job", |bed| bed.row("t/job")["pid"].is_number());
    let text = apply(&bed, &["--var", "r=v2"], 0);
    assert!(
        text.contains("t/job  command changed") && !text.contains("woodward restart"),
        "{text}"
    );
    bed.stop();
}
