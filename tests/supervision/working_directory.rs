//! Tests the default working directory. Each woodward is started in the test directory, and its
//! tree file is in `site` below it.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;

use crate::support::bed::{Bed, write_program};

const SLEEPER: &str = "id = 't'\n[[child]]\nid = 'a'\ncommand = 'sleep 1000'\n";

fn prepared(tree: &str) -> Bed {
    let bed = Bed::new();
    fs::create_dir_all(bed.path().join("site/sub")).expect("a directory");
    bed.write("site/t.toml", tree);
    bed
}

fn up(mut bed: Bed, args: &[&str]) -> Bed {
    bed.run(args);
    bed.wait_until_up();
    bed
}

fn directory_of(bed: &Bed, path: &str) -> PathBuf {
    fs::read_link(format!("/proc/{}/cwd", bed.pid(path))).expect("the service runs")
}

/// Makes the run state look like that of 0.10, which does not store the `trees` directories.
fn pretend_earlier_defaults(bed: &Bed) {
    let file = bed.find("applied.json");
    let json = fs::read(&file).expect("it can be read");
    let mut applied: serde_json::Value = serde_json::from_slice(&json).expect("it is JSON");
    applied.as_object_mut().expect("an object").remove("trees").expect("they are stored");
    fs::write(file, applied.to_string()).expect("written");
}

#[test]
fn services_and_their_relative_paths_begin_in_the_directory_of_the_root_file() {
    let bed = prepared(
        "id = 't'\n[[child]]\nid = 'a'\ncommand = './app'\ndirectories = ['data']\n\
         before_start = [['touch', 'hooked']]\nready.file = 'data/ready'\noutput.file = 'a.log'\n\
         listen = [{ unix = 'a.sock', mode = '0600' }]\n\
         [[child]]\nid = 'b'\ncommand = 'sleep 1000'\nworking_directory = 'sub'\n\
         [[child]]\nid = 'part'\ninclude = 'sub/part.toml'\n",
    );
    bed.write("site/sub/part.toml", SLEEPER);
    bed.write("pointer.toml", "include = 'site/t.toml'\n");
    let site = bed.path().join("site");
    write_program(&site.join("app"), "#!/bin/sh\necho hello\ntouch data/ready\nexec sleep 1000\n");
    let checked = bed.client_ok(&["check", "--strict", "site/t.toml"]);
    assert!(!checked.contains("warning"), "{checked}");

    let bed = up(bed, &["pointer.toml"]);
    assert_eq!(directory_of(&bed, "t/a"), site);
    assert_eq!(directory_of(&bed, "t/b"), site.join("sub"));
    assert_eq!(directory_of(&bed, "t/part/a"), site);
    assert!(site.join("hooked").exists());
    UnixStream::connect(site.join("a.sock")).expect("the socket is beside the tree file");
    bed.wait("the log", |bed| bed.read("site/a.log").contains("hello"));

    let pid = bed.pid("t/a");
    bed.client_ok(&["apply", "site/sub/../t.toml"]);
    assert_eq!(bed.pid("t/a"), pid, "another spelling of the directory is no change");
    bed.stop();
}

#[test]
fn an_argument_of_an_instance_may_be_an_absolute_or_a_relative_path() {
    let bed = prepared(
        "id = 't'\n[[child]]\nid = 'pool'\nstrategy = 'simple_one_for_one'\n\
         template = { id = 'w', command = 'sleep 1000', directories = ['${arg.path}'] }\n",
    );
    let bed = up(bed, &["site/t.toml"]);

    let absolute = bed.path().join("absolute");
    for path in [absolute.to_str().expect("UTF-8"), "relative"] {
        bed.client_ok(&["start", "t/pool", "--arg", &format!("path={path}")]);
    }
    assert!(absolute.is_dir() && bed.path().join("site/relative").is_dir());
    bed.stop();
}

#[test]
fn an_init_and_a_file_in_the_trees_directory_keep_the_directory_of_woodward() {
    let bed = up(prepared(SLEEPER), &["site/t.toml", "--init"]);
    assert_eq!(directory_of(&bed, "t/a"), bed.path());
    bed.stop();

    let mut bed = prepared(SLEEPER);
    symlink("site", bed.path().join("trees")).expect("a link");
    bed.settings(&format!("trees = '{}/trees'", bed.path().display()));
    let bed = up(bed, &["site/t.toml"]);
    assert_eq!(directory_of(&bed, "t/a"), bed.path());

    // Neither a new daemon nor a new setting moves the service.
    pretend_earlier_defaults(&bed);
    bed.client_ok(&["upgrade"]);
    bed.write("woodward.toml", "");
    bed.client_ok(&["upgrade"]);
    bed.client_ok(&["restart", "a"]);
    assert_eq!(directory_of(&bed, "t/a"), bed.path());
    bed.stop();
}

#[test]
fn the_default_directory_is_entered_before_the_user_and_the_sandbox_apply_as_root() {
    let child = |id: &str, keys: &str| {
        format!("[[child]]\nid = '{id}'\ncommand = 'sleep 1000'\nuser = 'nobody'\n{keys}\n")
    };
    let bed = prepared(
        &[
            "id = 't'\n".to_owned(),
            child("plain", ""),
            child("staged", "no_new_privileges = true"),
            child("mounted", "read_only_paths = ['/usr']"),
            child("hidden", "harden = 'strict'"),
        ]
        .concat(),
    );
    fs::set_permissions(bed.path(), fs::Permissions::from_mode(0o700)).expect("a mode");

    let bed = up(bed, &["site/t.toml"]);
    for path in ["t/plain", "t/staged", "t/mounted"] {
        assert_eq!(directory_of(&bed, path), bed.path().join("site"), "{path}");
    }
    assert_eq!(directory_of(&bed, "t/hidden"), PathBuf::from("/"), "its /tmp is private");
    bed.stop();
}

#[test]
fn a_relative_read_only_path_needs_a_known_working_directory() {
    let bed = prepared(&format!("{SLEEPER}read_only_paths = ['sub']\n"));
    bed.client_ok(&["check", "site/t.toml"]);

    let output = bed.client(&["check", "--init", "site/t.toml"]);
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(text.contains("sub is relative, and there is no working_directory"), "{text}");
}

#[test]
fn an_upgrade_that_would_move_a_service_fails_until_its_directory_is_written() {
    let bed = up(prepared(SLEEPER), &["site/t.toml"]);
    pretend_earlier_defaults(&bed);

    let refused = bed.client(&["upgrade"]);
    let text = String::from_utf8_lossy(&refused.stderr);
    let line = format!("working_directory = \"{}\"", bed.path().display());
    assert!(!refused.status.success() && text.contains(&line) && text.contains("t/a"), "{text}");
    assert!(
        text.contains("grant access, or write \"/\" if the service uses no relative path"),
        "{text}"
    );
    let file = format!("{}/site/t.toml", bed.path().display());
    assert!(text.contains(&format!("woodward apply {file}, ")), "{text}");

    bed.write("site/t.toml", &format!("{SLEEPER}{line}\n"));
    bed.client_ok(&["apply", &file]);
    let pid = bed.pid("t/a");
    pretend_earlier_defaults(&bed);
    bed.client_ok(&["upgrade"]);
    bed.wait_until_up();
    assert_eq!(bed.pid("t/a"), pid);

    let back = bed.client(&["rollback"]);
    let text = String::from_utf8_lossy(&[back.stdout, back.stderr].concat()).into_owned();
    assert!(text.contains(&format!("t/a moves from {} to ", bed.path().display())), "{text}");
    bed.stop();
}

#[test]
fn an_upgrade_names_a_move_beside_a_refused_file() {
    let bed = up(prepared(SLEEPER), &["site/t.toml"]);
    pretend_earlier_defaults(&bed);
    bed.write("site/t.toml", &format!("{SLEEPER}listen = [{{ unix = 'a.sock' }}]\n"));

    let refused = bed.client(&["upgrade"]);
    let text = String::from_utf8_lossy(&refused.stderr);
    assert!(text.contains("needs `mode`") && text.contains("t/a, from "), "{text}");
    bed.stop();
}

#[test]
fn an_upgrade_names_the_oneshots_that_are_no_longer_retried_once() {
    let oneshot =
        |id: &str| format!("[[child]]\nid = '{id}'\nkind = 'oneshot'\ncommand = 'true'\n");
    let bed = Bed::up(&format!(
        "{SLEEPER}{}{}restart = 'transient'\n",
        oneshot("once"),
        oneshot("again")
    ));
    let upgrade = || {
        let output = bed.client(&["upgrade"]);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stderr).into_owned()
    };

    pretend_earlier_defaults(&bed);
    let text = upgrade();
    assert!(text.contains("no longer retried after a failure: t/once; "), "{text}");
    assert!(!upgrade().contains("no longer retried"));
    bed.stop();
}

/// Runs a tree from inside the link `current`, which points to the first of two releases.
fn up_through_link() -> Bed {
    let mut bed = Bed::new();
    for release in ["r1", "r2"] {
        fs::create_dir(bed.path().join(release)).expect("a directory");
        bed.write(&format!("{release}/t.toml"), SLEEPER);
    }
    let current = bed.path().join("current");
    symlink("r1", &current).expect("a link");

    bed.run_with(&[current.join("t.toml")], |command| command.current_dir(&current));
    bed.wait_until_up();
    bed
}

#[test]
fn an_upgrade_fails_if_a_switch_of_a_link_would_move_a_service() {
    let bed = up_through_link();
    pretend_earlier_defaults(&bed);

    let refused = bed.client(&["upgrade"]);
    let text = String::from_utf8_lossy(&refused.stderr);
    let line = |name: &str| format!("working_directory = \"{}/{name}\"", bed.path().display());
    assert!(!refused.status.success(), "{text}");
    assert!(text.contains(&format!("{} to stay, or {}", line("r1"), line("current"))), "{text}");

    bed.write("r1/t.toml", &format!("{SLEEPER}{}\n", line("current")));
    bed.client_ok(&["apply"]);
    pretend_earlier_defaults(&bed);
    bed.client_ok(&["upgrade"]);
    bed.stop();
}

#[test]
fn an_apply_notes_that_the_default_directory_of_a_running_service_was_replaced() {
    let bed = up_through_link();
    let apply = || {
        let output = bed.client(&["apply"]);
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned()
    };
    assert!(!apply().contains("earlier release"));

    let current = bed.path().join("current");
    fs::remove_file(&current).and_then(|()| symlink("r2", &current)).expect("a link");
    let text = apply();
    assert!(text.contains("t/a was started in an earlier release"), "{text}");

    bed.client_ok(&["restart", "a"]);
    assert_eq!(directory_of(&bed, "t/a"), bed.path().join("r2"));
    assert!(!apply().contains("earlier release"));
    bed.stop();
}
