//! A rollout has one identity on all hosts, and the files on disk follow when it is undone.

use std::fs;

use super::TREE;
use super::ssh::Operator;
use crate::support::bed::Bed;

/// Starts a host from its `trees` directory, as systemd does.
fn host(operator: &Operator, name: &str) -> Bed {
    let mut host = Bed::new();
    fs::create_dir(host.path().join("trees")).expect("a directory can be made");
    host.write("trees/t.toml", TREE);
    host.settings(&format!("trees = \"{}/trees\"\n", host.path().display()));
    host.run::<&str>(&[]);
    host.wait_until_up();
    operator.add(name, &host);
    host
}

#[test]
fn a_repeated_rollout_continues_and_is_undone_as_one() {
    let operator = Operator::new("site = [\"a\", \"b\"]");
    let hosts = ["a", "b"].map(|name| host(&operator, name));
    let migration =
        "kind = \"oneshot\"\napply_first = true\ncommand = [\"test\", \"-e\", \"${dir}/allowed\"]";
    let new = format!("{TREE}[[child]]\nid = \"migrate\"\n{migration}\n");
    operator.bed.write("t.toml", &new);
    fs::create_dir(operator.bed.path().join("t.d")).expect("a directory can be made");
    operator.bed.write("t.d/extra.toml", "[[child]]\nid = \"extra\"\ncommand = \"sleep 1000\"\n");
    hosts[0].write("trees/allowed", "");
    assert_eq!(
        operator.run(1, &["apply", "t.toml", "-H", "all", "--json"]).results(),
        "a done, b failed"
    );

    hosts[1].write("trees/allowed", "");
    operator.run(0, &["apply", "t.toml", "-H", "b,a"]);
    let status = operator.run(0, &["status", "-H", "all", "--json"]).json();
    let [a, b] = [0, 1].map(|host| &status[host]["revisions"][0]);
    assert!(a["rollout"].is_string() && a["rollout"] == b["rollout"], "{status}");
    assert_eq!(hosts[0].row("t")["revision_digest"], b["digest"]);

    // An edit that was never applied is in no revision, so the rollback must keep it.
    let edited = format!("{new}# edited\n");
    hosts[1].write("trees/t.toml", &edited);
    operator
        .run(0, &["status", "-H", "all"])
        .shows("note: on b, t: the next start, such as after a reboot, will read");
    operator.run(0, &["rollback", "-H", "all"]).shows("was edited on this host").shows("a, b done");
    assert_eq!(hosts.each_ref().map(|host| host.read("trees/t.toml")), [TREE, &edited]);
    assert!(!hosts[0].path().join("trees/t.d/extra.toml").exists());
    assert!(hosts.iter().all(|host| host.status().iter().all(|row| row["path"] != "t/extra")));
    assert_eq!(
        operator.run(0, &["rollback", "-H", "all", "--json"]).results(),
        "a skipped, b skipped"
    );
}

#[test]
fn a_tree_that_is_removed_or_rolled_back_does_not_return_at_the_next_start() {
    let operator = Operator::new("");
    let host = host(&operator, "a");
    let rig = TREE.replace("\"t\"", "\"rig\"");
    operator.bed.write("rig.toml", &rig);
    for removal in [&["rollback"][..], &["apply", "--remove", "rig"]] {
        operator.run(0, &["apply", "rig.toml", "-H", "a"]);
        assert_eq!(host.read("trees/rig.toml"), rig);
        operator.run(0, &[removal, &["-H", "a"]].concat()).shows("rig.toml.removed");
        assert!(!host.path().join("trees/rig.toml").exists());
        assert_eq!(host.read("trees/rig.toml.removed"), rig);
        assert!(host.status().iter().all(|row| row["path"] != "rig"));
    }
    operator.run(0, &["rollback", "-H", "a"]).shows("a skipped the tree has been removed");
}

/// Returns a tree that differs from host to host, so that its digest does not identify the release.
fn own_tree(host: &str, release: u32) -> String {
    format!("{TREE}# Release {release} for {host}.\n")
}

#[test]
fn a_release_is_undone_as_one_however_it_has_reached_the_hosts() {
    let operator = Operator::new("site = [\"a\", \"b\", \"c\"]");
    let names = ["a", "b", "c"];
    let hosts = names.map(|name| host(&operator, name));
    let roll_back = || operator.run(0, &["rollback", "-H", "all", "--json"]).results();

    for (release, waves) in [(2, ["a", "all"]), (3, ["a,b", "c"])] {
        for name in names {
            fs::create_dir_all(operator.bed.path().join("new").join(name))
                .expect("a directory can be made");
            operator.bed.write(&format!("new/{name}/t.toml"), &own_tree(name, release));
        }
        for wave in waves {
            operator.run(0, &["apply", "new", "-H", wave]);
        }

        assert_eq!(roll_back(), "a done, b done, c done");
        assert_eq!(roll_back(), "a skipped, b skipped, c skipped");
        assert_eq!(hosts.each_ref().map(|host| host.read("trees/t.toml")), [TREE; 3]);
    }

    // The hosts reread their own files. The second has no change, and the third is late.
    hosts[0].write("trees/t.toml", &own_tree("a", 4));
    hosts[2].write("trees/t.toml", &own_tree("c", 4));
    operator.run(0, &["apply", "-H", "a,b"]);
    operator.run(0, &["apply", "-H", "all"]);
    assert_eq!(roll_back(), "a done, b skipped, c done");

    // Two changes for all hosts are two releases, even if they affect different hosts.
    for number in [0, 1] {
        hosts[number].write("trees/t.toml", &own_tree(names[number], 5));
        operator.run(0, &["apply", "-H", "all"]);
    }
    assert_eq!(roll_back(), "a skipped, b done, c skipped");
}

#[test]
fn a_rollback_fails_if_a_host_was_installed_with_the_release() {
    let operator = Operator::new("site = [\"old\", \"new\"]");
    let release = own_tree("all", 2);
    let old = host(&operator, "old");
    operator.bed.write("t.toml", &release);
    operator.run(0, &["apply", "t.toml", "-H", "old"]);
    let _new = operator.host("new", &release);

    operator.run(1, &["rollback", "-H", "all"]).shows("it has no earlier revision");
    assert_eq!(old.read("trees/t.toml"), release);
    let ran = operator.run(1, &["rollback", "-H", "all", "--keep-going", "--json"]);
    assert_eq!(ran.results(), "old done, new failed");
}
