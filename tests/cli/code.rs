//! Tests what woodward reports and does when code is deployed without a change of the tree file.

use std::fs::{self, File};
use std::io::Read;
use std::os::unix::fs::symlink;
use std::process::{Child, Stdio};

use super::check;
use crate::support::bed::{Bed, kill, write_program};
use crate::support::daemon::kill_the_daemon;

const SLEEP: &str = "exec sleep 1000\n";

fn start(bed: &mut Bed, tree: &str) {
    bed.write("tree.toml", tree);
    bed.run(&["tree.toml"]);
    check(bed, &["is-up", "--wait", "1m"], 0, &[]);
}

/// Starts a client that writes all its output to the file `client`.
fn in_background(bed: &Bed, args: &[&str]) -> Child {
    let output = File::create(bed.path().join("client")).expect("the file can be created");
    let errors = output.try_clone().expect("the descriptor can be duplicated");
    bed.command().args(args).stdout(output).stderr(errors).spawn().expect("the client starts")
}

fn switch_link(bed: &Bed, target: &str) {
    let temporary = bed.path().join("next");
    symlink(target, &temporary)
        .and_then(|()| fs::rename(temporary, bed.path().join("current")))
        .expect("switched");
}

#[test]
fn woodward_says_that_it_cannot_deploy_or_restore_code_without_the_key_files() {
    let mut bed = Bed::new();
    bed.write("app.sh", SLEEP);
    start(
        &mut bed,
        "id = 't'\nvars.n = 1\n[[child]]\nid = 'a'\ncommand = 'sh app.sh ${n}'\n[[child]]\nid = 'db'\ncommand = 'sleep 1000'",
    );

    bed.write("app.sh", "exec sleep 2000");
    assert!(!check(&bed, &["status"], 0, &[]).contains("note:"));
    assert_eq!(bed.client_ok(&["apply", "--dry-run", "--json"]).lines().count(), 1);
    let generation = bed.generation("t/a");
    let text =
        check(&bed, &["apply"], 0, &["cannot tell whether services without `files` run old code"]);
    assert!(!text.contains("app.sh"), "woodward does not guess which files are code:\n{text}");
    assert_eq!(bed.generation("t/a"), generation);

    assert!(!check(&bed, &["apply", "--rollout", "one"], 0, &[]).contains("`files`"));
    assert!(!check(&bed, &["apply", "--var", "n=2"], 0, &[]).contains("`files`"));
    for command in [&["rollback", "--dry-run"][..], &["rollback"]] {
        check(&bed, command, 0, &["going back changes no files"]);
    }
}

#[test]
fn an_apply_prints_a_warning_only_when_it_is_new() {
    let mut bed = Bed::new();
    let tree = "id = 't'\nvars.n = 1\n[[child]]\nid = 'a'\ncommand = 'sleep 100${n}'\n";
    let warning = "DB_PASSWORD is visible";
    start(&mut bed, tree);

    bed.write("tree.toml", &format!("{tree}environment.DB_PASSWORD = 'hush'"));
    check(&bed, &["apply"], 0, &[warning]);
    assert!(!check(&bed, &["apply"], 0, &[]).contains(warning));
    bed.write("tree.toml", &format!("{tree}nice = 1\nenvironment.DB_PASSWORD = 'hush'"));
    assert!(!check(&bed, &["apply", "--var", "n=2"], 0, &[]).contains(warning));
}

#[test]
fn no_command_says_up_while_another_process_has_the_port_of_the_probe() {
    let other = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = other.local_addr().expect("its address");
    let mut bed = Bed::new();
    bed.write("app.sh", &format!("echo admin user exists; echo 3 connections in use; {SLEEP}"));
    start(
        &mut bed,
        &format!(
            "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sh app.sh'\nfiles = 'app.sh'\nready.tcp = '{address}'"
        ),
    );

    let text = check(
        &bed,
        &["restart", "a"],
        0,
        &["warning: the readiness probe of t/a reaches another process"],
    );
    assert!(!text.contains("is up"), "{text}");

    bed.write("app.sh", &format!("echo Address already in use; {SLEEP}"));
    for command in [&["apply"][..], &["restart", "a"]] {
        let text = check(
            &bed,
            command,
            1,
            &["reaches another process", "printed: Address already in use"],
        );
        assert!(!text.contains("is up"), "{text}");
    }
}

#[test]
fn a_failed_job_and_a_reload_show_the_output_of_the_service() {
    let mut bed = Bed::new();
    start(
        &mut bed,
        "id = 't'\n[[child]]\nid = 'job'\nkind = 'oneshot'\nschedule.at = '2199-01-01 UTC'\n\
         command = ['sh', '-c', 'echo disk full; exit 3']\n\
         [[child]]\nid = 'a'\ncommand = 'sleep 1000'\nreload.command = ['sh', '-c', 'echo bad directive; exit 1']",
    );
    check(
        &bed,
        &["start", "job"],
        1,
        &["| disk full", "t/job was started, but its last run failed: exit 3"],
    );
    check(&bed, &["reload", "a"], 1, &["bad directive"]);
}

#[test]
fn check_refuses_a_path_or_an_argument_that_is_too_long_for_linux() {
    let bed = Bed::new();
    for line in [
        format!("command = ['echo', '{}']", "x".repeat(128 << 10)),
        format!("command = '/{}'", "x".repeat(256)),
    ] {
        bed.write("tree.toml", &format!("id = 't'\n[[child]]\nid = 'a'\n{line}"));
        check(&bed, &["check", "tree.toml"], 78, &["in `command`: it is too long"]);
    }
}

#[test]
fn a_service_that_inherits_the_directory_of_an_earlier_release_is_reported() {
    // A shell sets `PWD` to the link, and systemd does not.
    for is_from_shell in [true, false] {
        let mut bed = Bed::new();
        let tree = "id = 't'\n[[child]]\nid = 'web'\ncommand = 'sh app.sh'\nfiles = ['app.sh']\n\
                    [[child]]\nid = 'db'\ncommand = 'sleep 1000'\n";
        for release in ["1", "2"] {
            fs::create_dir(bed.path().join(release)).expect("the directory can be created");
            bed.write(&format!("{release}/app.sh"), &format!("echo {release} >../served; {SLEEP}"));
            bed.write(&format!("{release}/t.toml"), tree);
        }
        switch_link(&bed, "1");
        let current = bed.path().join("current");
        // Only the services of an init or of an installed file inherit their directory.
        bed.run_with(&[current.join("t.toml"), "--init".into()], |command| match is_from_shell {
            true => command.current_dir(&current).env("PWD", &current),
            false => command.current_dir(&current).env_remove("PWD"),
        });
        bed.wait_until_up();
        assert!(!check(&bed, &["status"], 0, &[]).contains("earlier release"));

        switch_link(&bed, "2");
        let commands: [&[&str]; 3] = [&["apply", "--dry-run"], &["apply"], &["status"]];
        for command in commands {
            check(
                &bed,
                command,
                0,
                &["t/web, t/db were started in an earlier release", "set working_directory"],
            );
        }

        bed.write("2/t.toml", &format!("defaults.working_directory = '${{dir}}'\n{tree}"));
        assert!(!check(&bed, &["apply"], 0, &[]).contains("earlier release"));
        assert_eq!(bed.read("served"), "2\n");
    }
}

#[test]
fn restarting_a_tree_retries_its_parked_service_and_leaves_a_stopped_one_down() {
    let mut bed = Bed::new();
    bed.write("app.sh", SLEEP);
    start(
        &mut bed,
        "id = 't'\norder = 'dependencies'\n[[child]]\nid = 'web'\ncommand = 'sh app.sh'\n\
         [[child]]\nid = 'proxy'\nafter = ['web']\ncommand = 'sleep 1000'\n\
         [[child]]\nid = 'off'\ncommand = 'sleep 1000'",
    );
    check(&bed, &["stop", "off"], 0, &["a reboot ends this stop", "woodward stop --save t/off"]);

    bed.write("app.sh", "exit 1");
    check(&bed, &["restart", "t"], 1, &["t/web"]);
    bed.wait("web to be parked", |bed| bed.state("t/web") == "parked");

    bed.write("app.sh", SLEEP);
    check(&bed, &["restart", "t"], 0, &[]);
    assert_eq!(["t/web", "t/proxy", "t/off"].map(|path| bed.state(path)), ["up", "up", "stopped"]);
}

#[test]
fn a_parked_sibling_is_not_an_unapplied_change() {
    let mut bed = Bed::new();
    bed.write("app.sh", SLEEP);
    let tree = "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n[[child]]\nid = 'b'\ncommand = 'sh app.sh 1'";
    start(&mut bed, tree);
    bed.write("app.sh", "exit 1");
    bed.write("tree.toml", &tree.replace("app.sh 1", "app.sh 2"));
    check(&bed, &["apply"], 1, &[]);

    let hint = "unapplied changes";
    assert!(!check(&bed, &["restart", "a"], 0, &[]).contains(hint));
    bed.write("tree.toml", &tree.replace("sleep 1000", "sleep 2000"));
    check(&bed, &["restart", "a"], 0, &[hint]);
}

#[test]
fn run_names_the_services_that_came_up_only_after_a_crash() {
    let bed = Bed::new();
    bed.write("app.sh", "[ -e ran ] && exec sleep 1000; touch ran; exit 3");
    bed.write("tree.toml", "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sh app.sh'");

    let output = check(
        &bed,
        &["run", "-d", "tree.toml", "--state", "state"],
        0,
        &["t/a has already been restarted"],
    );
    assert!(!output.contains("everything is up"), "{output}");
    check(&bed, &["shutdown"], 0, &[]);
}

#[test]
fn a_rollback_passes_over_a_release_that_never_ran_steadily() {
    let mut bed = Bed::new();
    bed.write("v1.sh", SLEEP);
    bed.write("v2.sh", "until [ -e loaded ]; do sleep 0.05; done; exit 1");
    bed.write("v3.sh", "exit 1");
    start(
        &mut bed,
        "id = 't'\nvars.release = 'v1'\n[[child]]\nid = 'a'\ncommand = 'sh ${release}.sh'\n\
         backoff = false\nlimit = { intensity = 2, period = '10m' }",
    );
    check(&bed, &["apply", "--var", "release=v2", "--rollback"], 0, &[]);
    bed.write("loaded", "");
    bed.wait("the crash loop", |bed| {
        bed.client_ok(&["revisions"]).contains("live, in a crash loop")
    });

    kill_the_daemon(&bed);
    check(&bed, &["apply", "--var", "release=v3", "--rollback"], 1, &["going back to revision 1"]);
    assert!(bed.is_sleeping("t/a"));
    check(&bed, &["revisions"], 0, &["replaced after a crash loop"]);
}

#[test]
fn status_does_not_claim_a_crash_loop_while_the_service_is_up_again() {
    let mut bed = Bed::new();
    bed.write("v1.sh", SLEEP);
    bed.write("v2.sh", "until [ -e loaded ]; do sleep 0.05; done; exit 1");
    start(
        &mut bed,
        "id = 't'\nvars.release = 'v1'\n[[child]]\nid = 'a'\ncommand = 'sh ${release}.sh'\n\
         backoff = false\nlimit = { intensity = 2, period = '10m' }",
    );
    check(&bed, &["apply", "--var", "release=v2"], 0, &[]);
    bed.write("loaded", "");
    bed.wait("the service to be parked", |bed| bed.state("t/a") == "parked");
    bed.wait("the crash loop", |bed| {
        bed.client_ok(&["revisions"]).contains("live, in a crash loop")
    });
    let status = |bed: &Bed| String::from_utf8_lossy(&bed.client(&["status"]).stdout).into_owned();
    assert!(status(&bed).contains("not yet steady after repeated crashes"), "{}", status(&bed));

    bed.write("v2.sh", SLEEP);
    check(&bed, &["start", "t/a"], 0, &[]);
    let text = status(&bed);
    assert!(text.contains("revision 2 of t (live") && !text.contains("in a crash loop"), "{text}");
}

#[test]
fn an_automatic_rollback_does_not_wait_for_the_work_of_the_failed_release() {
    let mut bed = Bed::new();
    bed.write("camera.sh", "[ $1 = 2 ] && touch exposing || rm -f exposing; exec sleep 1000");
    bed.write(
        "web.sh",
        "[ $1 = 1 ] && exec sleep 1000; until [ -e exposing ]; do sleep 0.05; done; exit 1",
    );
    start(
        &mut bed,
        "id = 't'\nvars.release = '1'\n\
         [[child]]\nid = 'camera'\ncommand = 'sh camera.sh ${release}'\nbusy = { file = '${dir}/exposing', max = '1h' }\n\
         [[child]]\nid = 'web'\ncommand = 'sh web.sh ${release}'",
    );

    check(
        &bed,
        &["apply", "--var", "release=2", "--rollback", "--timeout", "30s"],
        1,
        &["rolled back"],
    );
    check(&bed, &["is-up"], 0, &[]);
}

#[test]
fn an_interrupted_apply_says_that_it_goes_on() {
    let mut bed = Bed::new();
    bed.write("ready1", "");
    start(
        &mut bed,
        "id = 't'\nvars.n = 1\n[[child]]\nid = 'a'\ncommand = 'sleep 100${n}'\nready.exec = 'test -e ready${n}'",
    );

    let mut client = in_background(&bed, &["apply", "--var", "n=2"]);
    bed.wait("the new process", |bed| bed.state("t/a") == "starting");
    kill(client.id().cast_signed(), libc::SIGINT);
    client.wait().expect("the client exits");
    assert!(bed.read("client").contains("the change is not cancelled"), "{}", bed.read("client"));
}

#[test]
fn a_series_of_restarts_outlasts_its_terminal_and_names_what_an_interrupt_leaves_out() {
    let mut bed = Bed::new();
    let ready = bed.write("ready", "");
    start(
        &mut bed,
        "id = 't'\n[[child]]\nid = 'w${n}'\neach.n = 2\ncommand = 'sleep 1000'\nready.exec = 'test -e ready'",
    );

    for signal in [libc::SIGHUP, libc::SIGINT] {
        let last = bed.generation("t/w1");
        fs::remove_file(&ready).expect("the file exists");
        let mut client = in_background(&bed, &["restart", "t/w*"]);
        bed.wait("the first restart", |bed| bed.state("t/w0") == "starting");

        kill(client.id().cast_signed(), signal);
        if signal == libc::SIGHUP {
            bed.write("ready", "");
        }
        client.wait().expect("the client exits");
        assert_eq!(bed.generation("t/w1") > last, signal == libc::SIGHUP);
    }
    assert!(bed.read("client").contains("none was requested for t/w1"), "{}", bed.read("client"));
}

#[test]
fn an_edit_that_an_override_hides_is_reported() {
    let mut bed = Bed::new();
    let tree = "id = 't'\nvars.n = 1\n[[child]]\nid = 'a'\ncommand = 'sleep 100${n}'";
    start(&mut bed, tree);
    check(&bed, &["apply", "--var", "n=2"], 0, &[]);

    bed.write("tree.toml", &tree.replace("n = 1", "n = 3"));
    check(&bed, &["apply"], 0, &["the edit of the variable n has no effect", "--unset n"]);
    assert!(!check(&bed, &["apply"], 0, &[]).contains("no effect"));
}

#[test]
fn a_service_can_do_without_the_environment_file_of_the_defaults() {
    let mut bed = Bed::new();
    bed.write("secrets", "KEY=first");
    start(
        &mut bed,
        "id = 't'\ndefaults.environment_file = 'secrets'\n\
         [[child]]\nid = 'web'\ncommand = ['sh', '-c', 'echo $KEY >key; exec sleep 1000']\n\
         [[child]]\nid = 'redis'\ncommand = 'sleep 1000'\nenvironment_file = []",
    );
    let redis = bed.generation("t/redis");

    bed.write("secrets", "KEY=second");
    check(&bed, &["apply"], 0, &[]);
    assert_eq!((bed.read("key").trim(), bed.generation("t/redis")), ("second", redis));
}

#[test]
fn logs_and_events_follow_across_daemons_and_a_search_finds_a_renamed_service() {
    let mut bed = Bed::new();
    bed.write("input", "one\n");
    let tree = "id = 't'\n[[child]]\nid = 'old'\ncommand = 'tail -f input'\noutput.file = '${dir}/old.log'";
    start(&mut bed, tree);
    let mut logs = in_background(&bed, &["logs", "-f"]);
    let events = File::create(bed.path().join("events")).expect("the file can be created");
    let mut events =
        bed.command().args(["events", "-f"]).stdout(events).spawn().expect("the client starts");

    let mut input = "one\n".to_owned();
    bed.wait("the first lines", |bed| {
        bed.read("client").contains("one") && bed.read("events").contains("t/old")
    });
    for word in ["two", "three"] {
        if word == "two" {
            check(&bed, &["upgrade"], 0, &[]);
        } else {
            kill_the_daemon(&bed);
        }
        input += &format!("{word}\n");
        let append = File::options().append(true).open(bed.path().join("input"));
        std::io::Write::write_all(&mut append.expect("it exists"), format!("{word}\n").as_bytes())
            .expect("written");
        bed.wait("the next line", |bed| bed.read("client").contains(word));
    }
    let printed = bed.read("client");
    assert!(
        printed.lines().map(|line| line.rsplit(' ').next()).eq(input.lines().map(Some)),
        "{printed}"
    );

    bed.write("tree.toml", &tree.replace("old", "new").replace("tail -f input", "sleep 1000"));
    check(&bed, &["apply"], 0, &[]);
    bed.wait("the event", |bed| bed.read("events").contains("t/new"));
    kill_the_daemon(&bed);
    check(&bed, &["logs", "t", "--grep", "two"], 0, &["t/old", "two"]);

    check(&bed, &["shutdown"], 0, &[]);
    for follower in [&mut logs, &mut events] {
        assert_eq!(follower.wait().expect("the client exits").code(), Some(75));
    }
    let printed = bed.read("events");
    assert_eq!(
        printed.lines().filter(|line| line.contains("t/old") && line.contains("started")).count(),
        1,
        "{printed}"
    );
}

#[test]
fn a_follower_exits_with_75_if_woodward_exits_between_its_requests() {
    let mut bed = Bed::new();
    bed.write("input", &format!("{}\n", "x".repeat(3000)).repeat(20));
    bed.write("last", "the end\n");
    let child =
        |id: u8| format!("[[child]]\nid = 'c{id}'\ncommand = 'tail -q -n 20 -f input last'\n");
    start(&mut bed, &format!("id = 't'\n{}", (0..4).map(child).collect::<String>()));
    bed.wait("all lines", |bed| {
        String::from_utf8_lossy(&bed.client(&["logs", "-n", "84"]).stdout)
            .matches("the end")
            .count()
            == 4
    });

    // The old lines do not fit into the pipe, so the client cannot request the new ones yet.
    let mut logs = bed
        .command()
        .args(["logs", "-f", "-n", "84"])
        .stdout(Stdio::piped())
        .spawn()
        .expect("it starts");
    let mut printed = logs.stdout.take().expect("the output is a pipe");
    printed.read_exact(&mut [0]).expect("the client prints");
    check(&bed, &["shutdown"], 0, &[]);

    let size = std::io::copy(&mut printed, &mut std::io::sink()).expect("the pipe can be read");
    assert!(size > 1 << 17, "{size} bytes do not fill the pipe");
    assert_eq!(logs.wait().expect("the client exits").code(), Some(75));
}

#[test]
fn enable_keeps_the_search_path_and_a_removal_names_the_file_that_undoes_it() {
    let mut bed = Bed::new();
    let top = bed.path().display().to_string();
    bed.settings(&format!(
        "trees = '{top}/trees'\nstate_directory = '{top}/kept'\nruntime_directory = '{top}/run'"
    ));
    fs::create_dir(bed.path().join("bin")).expect("the directory can be created");
    write_program(&bed.path().join("bin/serve"), &format!("#!/bin/sh\necho $1 >$2\n{SLEEP}"));

    for id in ["shop", "wiki"] {
        let command = format!("serve ${{env.GREETING}} {top}/{id}.ran");
        bed.write(
            &format!("{id}.toml"),
            &format!("id = '{id}'\n[[child]]\nid = 'web'\ncommand = '{command}'"),
        );
        check(&bed, &["enable", &format!("{id}.toml")], 78, &["GREETING"]);

        let mut enable = bed.command();
        enable.env("PATH", format!("{top}/bin:/usr/bin:/bin")).env("GREETING", "hello");
        let output =
            enable.args(["enable", &format!("{id}.toml")]).output().expect("the client starts");
        assert!(
            output.status.success()
                && String::from_utf8_lossy(&output.stderr).contains("no unit was enabled"),
            "{output:?}"
        );
    }

    bed.run::<&str>(&[]);
    check(&bed, &["is-up", "--wait", "1m"], 0, &[]);
    assert_eq!(bed.read("wiki.ran"), "hello\n");

    check(
        &bed,
        &["apply", "--remove", "wiki"],
        0,
        &["the next boot will start wiki again", "woodward disable wiki"],
    );
    check(&bed, &["disable", "wiki"], 0, &["wiki will not start at boot"]);
    check(&bed, &["disable", "wiki"], 64, &["has no such tree"]);
    assert_eq!(fs::read_dir(bed.path().join("trees")).expect("the directory exists").count(), 2);
}

#[test]
fn enable_says_that_a_reboot_would_undo_a_rollback() {
    let mut bed = Bed::new();
    let top = bed.path().display().to_string();
    bed.settings(&format!(
        "trees = '{top}/trees'\nstate_directory = '{top}/kept'\nruntime_directory = '{top}/run'"
    ));
    let tree = "id = 'shop'\n[[child]]\nid = 'web'\ncommand = 'sleep 1000'";
    bed.write("shop.toml", tree);
    bed.run(&["shop.toml"]);
    check(&bed, &["is-up", "--wait", "1m"], 0, &[]);
    bed.wait("a live revision", |bed| bed.client_ok(&["revisions"]).contains("live"));
    assert!(!check(&bed, &["enable", "shop.toml"], 0, &[]).contains("note:"));

    bed.write("shop.toml", &tree.replace("sleep 1000", "false"));
    check(&bed, &["apply"], 1, &[]);
    check(&bed, &["rollback"], 0, &["at a boot"]);
    check(&bed, &["enable", "shop.toml"], 0, &["is still on disk at", "at a boot, would run it"]);
    bed.stop();
}

#[test]
fn a_removed_tree_was_last_seen_at_its_removal() {
    let mut bed = Bed::new();
    for id in ["shop", "wiki"] {
        bed.write(
            &format!("{id}.toml"),
            &format!("id = '{id}'\n[[child]]\nid = 'web'\ncommand = 'sleep 1000'"),
        );
    }
    bed.run(&["wiki.toml"]);
    bed.wait_until_up();
    check(&bed, &["shutdown"], 0, &[]);
    bed.wait_for_exit();

    // Its own history now ends ten minutes ago.
    let earlier = |line: &str| {
        let record: serde_json::Value = serde_json::from_str(line).expect("a line is JSON");
        let at = record["fact"]["at"].as_u64().expect("an event has a time");
        let (_, event) =
            line[..line.len() - 1].split_once("\"fact\":").expect("a line has an event");

        let event = event.replacen(&at.to_string(), &(at - 600_000).to_string(), 1);
        format!("{{\"crc\":\"{:08x}\",\"fact\":{event}}}\n", crc32fast::hash(event.as_bytes()))
    };
    let history = "state/wiki/history/history.jsonl";
    bed.write(history, &bed.read(history).lines().map(earlier).collect::<String>());
    fs::remove_dir_all(bed.path().join("state/wiki/run")).expect("the run state exists");

    bed.run(&["shop.toml"]);
    bed.wait_until_up();
    assert!(!check(&bed, &["status", "--state", "state"], 0, &[]).contains("wiki"));
    check(&bed, &["status", "--all", "--state", "state"], 0, &["wiki: not running, last seen 10m"]);
    check(&bed, &["apply", "wiki.toml"], 0, &[]);
    check(&bed, &["apply", "--remove", "wiki"], 0, &[]);
    let status = check(&bed, &["status", "--all", "--state", "state"], 0, &["wiki: not running"]);
    assert!(!status.contains("last seen 10m"), "{status}");
}
