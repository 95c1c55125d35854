//! `apply -H` with the key `files`: the code travels with the tree, and goes back with it.

use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, lchown, symlink};

use super::ssh::Operator;
use crate::support::bed::{Bed, write_program};

const TREE: &str = r#"id = "t"
[[child]]
id = "migrate"
kind = "oneshot"
apply_first = true
command = ["sh", "-c", "! grep -q refused ${dir}/app/name"]
files = ["app"]
[[child]]
id = "web"
working_directory = "${dir}/app"
command = ["./serve"]
ready.log = "listening"
files = ["app"]
"#;

fn write(bed: &Bed, name: &str, text: &str) {
    fs::create_dir_all(bed.path().join(name).parent().unwrap()).expect("a directory can be made");
    bed.write(name, text);
}

/// Gives the operator a release of two files. It does not start on a host that has the file
/// `rejects-NAME`.
fn write_release(operator: &Operator, name: &str) {
    write(&operator.bed, "app/name", name);
    let script = format!(
        "#!/bin/sh\n[ -e ../rejects-{name} ] && exit 1\necho {name} >../served\necho listening\nexec sleep 1000\n"
    );
    write_program(&operator.bed.path().join("app/serve"), &script);
}

fn release_of(host: &Bed) -> (String, String) {
    assert_eq!(host.state("t/web"), "up");
    (host.read("served").trim().to_owned(), host.read("app/name"))
}

fn both(name: &str) -> (String, String) {
    (name.to_owned(), name.to_owned())
}

#[test]
fn named_files_are_copied_with_their_modes_and_leave_the_data_of_a_host_alone() {
    let operator = Operator::new("");
    let host = operator.host("a", super::TREE);
    write(&operator.bed, "t.toml", TREE);
    write_release(&operator, "one");
    for name in ["app/lib/key", "app/lib/old", "app/records.db", "app/.git/HEAD"] {
        write(&operator.bed, name, "the operator's");
    }
    write(&operator.bed, "app/test.db", "the operator's\0");
    let private = fs::Permissions::from_mode(0o640);
    fs::set_permissions(operator.bed.path().join("app/lib/key"), private)
        .expect("a mode can be set");

    operator.run(0, &["apply", "t.toml", "-H", "a", "--dry-run"]).shows("app/serve");
    assert!(!host.path().join("app").exists());
    operator.run(0, &["apply", "t.toml", "-H", "a"]);
    assert_eq!(release_of(&host), both("one"));
    assert_eq!(host.path().join("app/lib/key").metadata().expect("a file").mode() & 0o777, 0o640);
    assert!(!host.path().join("app/test.db").exists() && !host.path().join("app/.git").exists());
    assert_eq!(host.read("app/records.db"), "the operator's");

    let web = host.pid("t/web");
    operator.run(0, &["apply", "t.toml", "-H", "a"]).shows("no service has changed");
    assert_eq!(host.pid("t/web"), web);

    // A link on the host is replaced, and not written through.
    write(&host, "app/test.db", "the host's\0");
    write(&operator.bed, "app/test.db", "now text");
    write(&host, "elsewhere", "unrelated");
    fs::remove_file(host.path().join("app/name")).expect("it is there");
    symlink("../elsewhere", host.path().join("app/name")).expect("a link can be made");
    fs::remove_file(operator.bed.path().join("app/lib/old")).expect("it is there");
    write_release(&operator, "two");
    operator.run(0, &["apply", "t.toml", "-H", "a", "--dry-run"]).shows("remove");
    operator.run(0, &["apply", "t.toml", "-H", "a"]);

    assert_eq!(release_of(&host), both("two"));
    assert_eq!([host.read("app/test.db"), host.read("elsewhere")], ["the host's\0", "unrelated"]);
    assert!(!host.path().join("app/lib/old").exists());
}

#[test]
fn a_rollback_changes_no_host_until_the_operator_has_decided_about_files_and_passwords() {
    let operator = Operator::new("");
    let hosts = ["a", "b"].map(|name| operator.host(name, super::TREE));
    write(&operator.bed, "t.toml", &format!("{TREE}environment_file = '-env'"));
    for name in ["one", "two"] {
        hosts[1].write("env", &format!("PASSWORD={name}"));
        write_release(&operator, name);
        operator.run(0, &["apply", "t.toml", "-H", "a,b"]);
    }
    write(&hosts[1], "app/extra", "the host's");

    operator
        .run(1, &["rollback", "-H", "a,b"])
        .shows("app/extra is new")
        .shows("run woodward rollback -H a,b --exact=false");
    operator
        .run(1, &["rollback", "-H", "a,b", "--exact=false"])
        .shows("older values of PASSWORD")
        .shows("add --environment current or --environment stored");
    assert_eq!(hosts.each_ref().map(release_of), [both("two"), both("two")]);

    operator.run(0, &["rollback", "-H", "a,b", "--exact=false", "--environment", "current"]);
    assert_eq!(hosts.each_ref().map(release_of), [both("one"), both("one")]);
    assert_eq!(hosts[1].read("app/extra"), "the host's");
}

#[test]
fn a_failed_rollout_and_a_rollback_bring_the_previous_files_back() {
    let operator = Operator::new("both = [\"a\", \"b\"]");
    let hosts = ["a", "b"].map(|name| operator.host(name, super::TREE));
    let apply = |code, name: &str| {
        write_release(&operator, name);
        operator.run(code, &["apply", "t.toml", "-H", "all", "--rollback", "--json"])
    };
    write(&operator.bed, "t.toml", TREE);
    apply(0, "one");

    // The service has not restarted, so it needs the very directory that it runs in.
    let directory = || hosts[0].path().join("app").metadata().expect("a directory").ino();
    let before = (hosts[0].pid("t/web"), directory());
    assert_eq!(apply(1, "refused").results(), "a failed, b skipped");
    assert_eq!(
        ((hosts[0].pid("t/web"), directory()), release_of(&hosts[0])),
        (before, both("one"))
    );

    hosts[1].write("rejects-two", "");
    assert_eq!(
        apply(1, "two").shows("rolled back to the previous files").results(),
        "a undone, b failed"
    );
    assert_eq!(hosts.each_ref().map(release_of), [both("one"), both("one")]);

    apply(0, "three");
    operator.run(0, &["rollback", "-H", "all", "--dry-run"]).shows("app/serve");
    operator.run(0, &["rollback", "-H", "all"]);
    assert_eq!(hosts.each_ref().map(release_of), [both("one"), both("one")]);

    let names = fs::read_dir(hosts[0].path())
        .expect("a directory")
        .flatten()
        .map(|entry| entry.file_name());
    assert_eq!(names.filter(|name| name.to_string_lossy().starts_with(".woodward-new")).count(), 0);
}

#[test]
fn a_copy_leaves_unchanged_files_alone_and_a_rollback_leaves_new_data() {
    let operator = Operator::new("");
    let host = operator.host("a", super::TREE);
    let apply = |name: &str| {
        write_release(&operator, name);
        operator.run(0, &["apply", "t.toml", "-H", "a"])
    };
    let set_mode = |bed: &Bed, name: &str, mode| {
        fs::set_permissions(bed.path().join(name), fs::Permissions::from_mode(mode))
            .expect("a mode can be set")
    };
    write(&operator.bed, "t.toml", TREE);
    write(&operator.bed, "app/key", "unchanged");
    apply("one");

    set_mode(&host, "app/key", 0o600);
    set_mode(&host, "app/name", 0o600);
    set_mode(&operator.bed, "app/name", 0o644);
    let key =
        || host.path().join("app/key").metadata().map(|it| (it.ino(), it.mode())).expect("a file");
    let before = key();
    write(&host, "app/name", "rewritten by the service");
    write(&operator.bed, "app/plugin", "of the second release");
    write_release(&operator, "two");
    operator.run(0, &["apply", "t.toml", "-H", "a", "--dry-run"]).shows("from 0600 to 0644");
    apply("two");
    assert_eq!(key(), before);

    write(&host, "app/media/upload", "picture");
    operator.run(0, &["rollback", "-H", "a", "--exact=false"]);
    assert_eq!((release_of(&host), key()), (both("one"), before));
    assert!(host.read("app/media/upload") == "picture" && !host.path().join("app/plugin").exists());
}

#[test]
fn files_that_were_never_copied_refuse_an_apply_before_any_host_changes() {
    let operator = Operator::new("both = [\"a\", \"b\"]");
    let hosts = ["a", "b"].map(|name| operator.host(name, super::TREE));
    let apply = |code| operator.run(code, &["apply", "t.toml", "-H", "all"]);
    write(&operator.bed, "t.toml", TREE);
    write_release(&operator, "one");
    apply(0);

    write(&hosts[1], "app/uploads/invoice.pdf", "a customer's");
    fs::create_dir(hosts[0].path().join("app/empty")).expect("a directory can be made");
    write_release(&operator, "two");
    apply(78).shows("app/uploads/invoice.pdf").shows("`directories`");
    assert_eq!(hosts.each_ref().map(release_of), [both("one"), both("one")]);

    write(&operator.bed, "t.toml", &format!("{TREE}directories = ['uploads']"));
    apply(0);
    assert_eq!(hosts.each_ref().map(release_of), [both("two"), both("two")]);
    operator.run(0, &["rollback", "-H", "all"]);
    assert_eq!(hosts.each_ref().map(release_of), [both("one"), both("one")]);
    assert_eq!(hosts[1].read("app/uploads/invoice.pdf"), "a customer's");
}

#[test]
fn a_file_that_an_apply_has_sent_is_removed_whichever_path_names_it() {
    let operator = Operator::new("");
    let host = operator.host("a", super::TREE);
    let apply = |files: &str| {
        write(&operator.bed, "t.toml", &format!("{}files = {files}\n", super::TREE));
        operator.run(0, &["apply", "t.toml", "-H", "a"]);
    };
    let remove = |name: &str| fs::remove_file(operator.bed.path().join(name)).expect("it is there");

    // Another tool has installed the same files, so this apply has nothing to write.
    for name in ["app/main", "app/schema/1", "app/schema/2", "app/schema/3"] {
        write(&operator.bed, name, "code");
        write(&host, name, "code");
    }
    apply("['app', 'app/schema']");

    remove("app/schema/3");
    apply("['app', 'app/schema']");
    remove("app/schema/2");
    apply("['app/schema']");
    let exists = ["1", "2", "3"].map(|name| host.path().join("app/schema").join(name).exists());
    assert_eq!(exists, [true, false, false]);
}

#[test]
fn a_rollback_leaves_the_db_files_that_its_revision_may_not_have_listed() {
    let operator = Operator::new("");
    let host = operator.host("a", super::TREE);
    write(&operator.bed, "t.toml", TREE);
    for name in ["one", "two"] {
        write_release(&operator, name);
        operator.run(0, &["apply", "t.toml", "-H", "a"]);
        write(&operator.bed, "app/camera.db", "records");
    }

    operator.run(0, &["rollback", "-H", "a", "--exact=false"]);
    assert_eq!((release_of(&host), host.read("app/camera.db")), (both("one"), "records".into()));
}

#[test]
fn a_copy_into_the_directory_of_the_tree_file_removes_only_what_was_copied() {
    let operator = Operator::new("");
    let mut host = Bed::new();
    write(&host, "site/t.toml", super::TREE);
    write(&host, "site/notes", "the host's");
    host.run(&["site/t.toml"]);
    host.wait_until_up();
    operator.add("a", &host);

    write(
        &operator.bed,
        "site/t.toml",
        &format!("{}files = ['.']\nenvironment_file = '-env'\n", super::TREE),
    );
    for name in ["site/first", "site/second", "site/env"] {
        write(&operator.bed, name, "A=1");
    }
    operator.run(0, &["apply", "site/t.toml", "-H", "a"]);
    fs::remove_file(operator.bed.path().join("site/second")).expect("it is there");
    operator.run(0, &["apply", "site/t.toml", "-H", "a"]);

    let exists = ["notes", "first", "second", "env"]
        .map(|name| host.path().join("site").join(name).exists());
    assert_eq!(exists, [true, true, false, false]);
    operator.run(0, &["apply", "site/t.toml", "-H", "a", "--dry-run"]).shows("is up to date");
}

#[test]
fn a_copy_does_not_follow_another_accounts_link_to_a_directory_of_root() {
    let operator = Operator::new("");
    let host = operator.host("a", super::TREE);
    write(&host, "system/lib/file", "root's");
    fs::set_permissions(host.path(), fs::Permissions::from_mode(0o755)).expect("a mode can be set");
    symlink("system/lib", host.path().join("app")).expect("a link can be made");
    lchown(host.path().join("app"), Some(65534), None).expect("root can give a link away");

    write(&operator.bed, "t.toml", TREE);
    write_release(&operator, "one");
    operator.run(78, &["apply", "t.toml", "-H", "a"]).shows("who may not write to its target");
    assert_eq!(fs::read_dir(host.path().join("system/lib")).expect("a directory").count(), 1);
}

#[test]
fn a_rollback_restores_the_owner_the_mode_and_the_capabilities_of_a_file() {
    let operator = Operator::new("");
    let host = operator.host("a", super::TREE);
    let on_host = |script: &str| {
        let output = std::process::Command::new("sh")
            .args(["-ec", script])
            .current_dir(host.path())
            .output()
            .expect("sh starts");
        assert!(output.status.success(), "{output:?}");
        String::from_utf8_lossy(&output.stdout).into_owned()
    };
    write(&operator.bed, "t.toml", TREE);
    write_release(&operator, "one");
    operator.run(0, &["apply", "t.toml", "-H", "a"]);

    // With the edit, the replaced state has another digest than the revision.
    on_host(
        "cd app; chown 7:8 serve; chmod 2750 serve; setcap cap_net_bind_service=ep serve; echo x >name",
    );
    write_release(&operator, "two");
    operator.run(0, &["apply", "t.toml", "-H", "a"]);
    operator.run(0, &["rollback", "-H", "a"]);

    assert_eq!(release_of(&host), both("one"));
    let attributes = on_host("stat -c '%u:%g %a' app/serve; getcap app/serve");
    assert!(
        attributes.starts_with("7:8 2750") && attributes.contains("cap_net_bind_service"),
        "{attributes}"
    );
}
