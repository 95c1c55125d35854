//! The key `files`: an apply deploys changed code, and a rollback does not pretend to restore it.

use std::fs;
use std::os::unix::fs::symlink;

use crate::support::bed::{Bed, kill};
use crate::support::daemon::kill_the_daemon;

const TREE: &str = r#"id = "t"
[[child]]
id = "db"
command = "sleep 1000"
[[child]]
id = "migrate"
kind = "oneshot"
apply_first = true
command = ["sh", "-c", "echo run >>${dir}/migrations"]
files = ["current/schema"]
[[child]]
id = "web"
working_directory = "${dir}/current"
command = ["sh", "app.sh"]
ready.log = "listening"
files = ["current"]
"#;

/// Writes a release whose service notes its name in the file `served`.
fn write_release(bed: &Bed, name: &str, schema: &str) {
    fs::create_dir_all(bed.path().join(name)).expect("a directory can be made");
    let start = if name == "bad" { "exit 1" } else { "echo listening; exec sleep 1000" };
    bed.write(&format!("{name}/app.sh"), &format!("echo {name} >../served; {start}"));
    bed.write(&format!("{name}/schema"), schema);
}

fn switch_to(bed: &Bed, name: &str) {
    symlink(name, bed.path().join("next")).expect("a link can be made");
    fs::rename(bed.path().join("next"), bed.path().join("current")).expect("it can be renamed");
}

fn start() -> Bed {
    let mut bed = Bed::new();
    for (name, schema) in [("one", "1"), ("two", "2"), ("bad", "2")] {
        write_release(&bed, name, schema);
    }
    switch_to(&bed, "one");
    let file = bed.write("tree.toml", TREE);
    bed.run(&[file]);
    bed.wait_until_up();
    bed
}

/// Runs a command that must fail with `code`, and returns what it has printed.
#[track_caller]
fn fail(bed: &Bed, code: i32, args: &[&str]) -> String {
    let output = bed.client(args);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

#[test]
fn an_apply_restarts_the_services_whose_files_have_changed() {
    let bed = start();
    let (db, web) = (bed.pid("t/db"), bed.pid("t/web"));

    write_release(&bed, "one", "1");
    bed.write("one/orders.db", "SQLite format 3\0");
    bed.client_ok(&["apply"]);
    assert_eq!((bed.pid("t/web"), &bed.row("t")["revision"]), (web, &1.into()));

    switch_to(&bed, "two");
    let status = bed.client_ok(&["status"]);
    assert!(
        status.contains("current has changed since this") && !status.contains("woodward restart"),
        "{status}"
    );
    bed.client_ok(&["apply"]);
    assert_eq!((bed.read("served"), bed.read("migrations")), ("two\n".into(), "run\nrun\n".into()));
    assert_eq!(bed.pid("t/db"), db);
    assert!(!bed.client_ok(&["status"]).contains("has changed"));
    assert!(bed.client_ok(&["revisions", "t", "2"]).contains("current/schema"));

    switch_to(&bed, "gone");
    assert!(fail(&bed, 78, &["apply"]).contains("current in `files`: no such file"));
    bed.stop();
}

#[test]
fn a_rollback_changes_nothing_until_the_files_of_its_target_are_back() {
    let bed = start();
    let restore = format!("ln -sfn one {}/current", bed.path().display());

    switch_to(&bed, "bad");
    let text = fail(&bed, 1, &["apply", "--rollback"]);
    assert!(text.contains("changed only files") && text.contains(&restore), "{text}");
    for args in [&["rollback"][..], &["rollback", "--dry-run"], &["apply", "--undo"]] {
        let text = fail(&bed, 1, args);
        assert!(text.contains(&restore) && text.contains(" --exact=false"), "{text}");
    }
    assert_eq!(bed.row("t")["revision"], 2);

    switch_to(&bed, "one");
    bed.client_ok(&["rollback", "t"]);
    assert_eq!((bed.read("served"), bed.state("t/web")), ("one\n".into(), "up".into()));
    bed.stop();
}

#[test]
fn an_apply_restarts_a_service_that_was_started_from_withdrawn_files() {
    let bed = start();
    switch_to(&bed, "two");
    bed.client_ok(&["restart", "t/web"]);
    // A dry run waits for the comparison that the restart has begun.
    bed.client_ok(&["apply", "--dry-run"]);
    switch_to(&bed, "one");
    kill_the_daemon(&bed);
    assert_eq!(bed.read("served"), "two\n");

    let status = bed.client_ok(&["status"]);
    assert!(
        status.contains("have been restored") && status.contains("woodward restart t/web"),
        "{status}"
    );
    let db = bed.pid("t/db");
    bed.client_ok(&["apply"]);
    assert_eq!((bed.read("served"), bed.read("migrations")), ("one\n".into(), "run\n".into()));

    let web = bed.pid("t/web");
    write_release(&bed, "one", "1");
    bed.client_ok(&["apply"]);
    assert_eq!((bed.pid("t/web"), bed.pid("t/db")), (web, db));
    bed.stop();
}

#[test]
fn a_failed_revision_has_not_served_if_its_services_come_up_with_other_files() {
    let bed = start();
    switch_to(&bed, "bad");
    fail(&bed, 1, &["apply"]);
    switch_to(&bed, "one");
    bed.client_ok(&["restart", "t/web"]);

    write_release(&bed, "bad", "3");
    switch_to(&bed, "bad");
    let text = fail(&bed, 1, &["apply", "--rollback"]);
    assert!(text.contains("ln -sfn one"), "{text}");
    assert!(!bed.client_ok(&["revisions"]).contains("then served"));
    bed.stop();
}

#[test]
fn a_new_daemon_deploys_nothing_and_a_cold_start_records_what_it_finds() {
    let mut bed = start();
    let web = bed.pid("t/web");
    switch_to(&bed, "two");

    bed.client_ok(&["upgrade"]);
    bed.kill_keeper();
    bed.run(&[bed.path().join("tree.toml")]);
    bed.wait_until_up();
    assert_eq!((bed.pid("t/web"), &bed.row("t")["revision"]), (web, &1.into()));
    assert!(bed.client_ok(&["apply", "--dry-run"]).contains("files"));

    kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    bed.run(&[bed.path().join("tree.toml")]);
    bed.wait_until_up();
    let web = bed.pid("t/web");
    bed.client_ok(&["apply"]);
    assert_eq!((bed.pid("t/web"), &bed.row("t")["revision"]), (web, &2.into()));
    assert!(fail(&bed, 1, &["rollback", "--to", "1"]).contains("ln -sfn one"));
    bed.stop();
}

#[test]
fn two_trees_that_name_the_same_file_are_deployed_separately() {
    let mut bed = Bed::new();
    bed.write("code", "1");
    let tree = |id: &str| {
        format!("id = '{id}'\n[[child]]\nid = 'w'\ncommand = 'sleep 1000'\nfiles = 'code'\n")
    };
    let files = ["a", "b"].map(|id| bed.write(&format!("{id}.toml"), &tree(id)));
    bed.run(&files);
    bed.wait_until_up();
    let before = bed.pid("b/w");

    bed.write("code", "2");
    bed.client_ok(&["apply", "a.toml"]);
    bed.client_ok(&["upgrade"]);
    assert_eq!(bed.pid("b/w"), before);
    bed.client_ok(&["apply", "b.toml"]);
    assert_ne!(bed.pid("b/w"), before);
    bed.stop();
}

#[test]
fn a_rollback_passes_an_upload_only_if_the_operator_or_the_tree_says_that_it_is_data() {
    let bed = start();
    fs::create_dir(bed.path().join("one/media")).expect("a directory");
    bed.write("one/media/upload.jpg", "picture");
    assert!(bed.client_ok(&["status"]).contains("upload.jpg"));

    let good = bed.read("one/app.sh");
    bed.write("one/app.sh", "exit 1");
    fail(&bed, 1, &["apply"]);
    assert!(fail(&bed, 1, &["rollback"]).contains("app.sh differs"));

    bed.write("one/app.sh", &good);
    let text = fail(&bed, 1, &["rollback", "--dry-run"]);
    assert!(
        text.contains("upload.jpg is new") && text.contains("--dry-run --exact=false"),
        "{text}"
    );
    bed.client_ok(&["rollback", "--exact=false"]);
    assert_eq!([bed.state("t/web"), bed.read("one/media/upload.jpg")], ["up", "picture"]);
    assert!(!bed.client_ok(&["revisions"]).contains("boot"));

    // The directory is data for the earlier revisions too.
    bed.write("tree.toml", &format!("{TREE}directories = ['${{dir}}/current/media']"));
    bed.client_ok(&["apply"]);
    bed.client_ok(&["rollback", "--to", "1"]);
    bed.stop();
}

#[test]
fn a_refused_release_is_a_problem_while_it_is_on_disk() {
    let mut bed = Bed::new();
    write_release(&bed, "one", "1");
    write_release(&bed, "two", "2");
    switch_to(&bed, "one");
    let tree = TREE.replace("echo run >>${dir}/migrations", "grep -q 1 ${dir}/current/schema");
    let head = "order = 'dependencies'\ndefaults.limit = { exhausted = 'park' }\n";
    let file = bed.write("tree.toml", &format!("{head}{tree}"));
    bed.run(&[file]);
    bed.wait_until_up();
    let has_problem = |bed: &Bed| bed.client_ok(&["status", "--json"]).contains("failed_release");

    switch_to(&bed, "two");
    let text = fail(&bed, 1, &["apply"]);
    assert!(text.contains("is still on disk") && text.contains("ln -sfn one"), "{text}");
    kill_the_daemon(&bed);
    bed.wait("the problem", has_problem);

    switch_to(&bed, "one");
    bed.wait("the end of the problem", |bed| !has_problem(bed));

    // A boot starts what is on disk, and the way back is still named.
    switch_to(&bed, "two");
    fail(&bed, 1, &["apply"]);
    crate::support::bed::kill(bed.keeper_pid(), libc::SIGTERM);
    bed.wait_for_exit();
    bed.run(&["tree.toml"]);
    bed.wait("the way back", |bed| {
        String::from_utf8_lossy(&bed.client(&["revisions", "--json"]).stdout)
            .contains("&& woodward rollback t --to 1")
    });
    bed.stop();
}

#[test]
fn check_warns_of_a_log_that_is_a_directory() {
    let bed = Bed::new();
    bed.write(
        "tree.toml",
        "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\noutput.file = '${dir}/a.log'\n",
    );
    fs::create_dir(bed.path().join("a.log")).expect("a directory");
    let output = bed.client(&["check", "tree.toml"]);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains("it is a directory"), "{text}");
}

#[test]
fn the_state_directory_is_never_code() {
    let bed = Bed::up("id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\nfiles = '.'\n");
    bed.client_ok(&["restart", "a"]);
    let notes = bed.client_ok(&["revisions", "--json"]);
    assert!(!notes.contains("state/"), "{notes}");
    bed.stop();
}

#[test]
fn an_apply_deploys_a_db_file_that_is_plain_text() {
    let bed = start();
    for address in ["192.0.2.1", "192.0.2.2"] {
        let web = bed.pid("t/web");
        bed.write("one/example.org.db", &format!("www IN A {address}"));
        assert!(bed.client_ok(&["apply", "--dry-run"]).contains("example.org.db"));
        bed.client_ok(&["apply"]);
        assert_ne!(bed.pid("t/web"), web);
    }

    let web = bed.pid("t/web");
    bed.write("one/orders.db", "SQLite format 3\0");
    bed.write("one/new.db", "");
    let text = bed.client_ok(&["apply"]);
    assert!(bed.pid("t/web") == web && !text.contains(".db"), "{text}");
    bed.stop();
}

#[test]
fn a_rollback_does_not_run_the_step_of_a_group_that_it_adds() {
    let group = "[[child]]\nid = 'g'\n[[child.child]]\nid = 'migrate'\nkind = 'oneshot'\napply_first = true
        command = ['sh', '-c', 'echo run >>${dir}/migrations']\n[[child.child]]\nid = 'web'\ncommand = 'sleep 1000'";
    let rest = "id = 't'\n[[child]]\nid = 'db'\ncommand = 'sleep 1000'\n";
    let bed = Bed::up(&format!("{rest}{group}"));
    bed.write("tree.toml", rest);
    bed.client_ok(&["apply"]);

    assert!(bed.client_ok(&["rollback"]).contains("skips t/g/migrate"));
    assert_eq!([bed.state("t/g/web"), bed.read("migrations")], ["up", "run\n"]);
    bed.stop();
}
