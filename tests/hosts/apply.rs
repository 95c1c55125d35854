//! `apply -H`: which files go where, and that nothing changes unless every host accepts them.

use std::fs;
use std::os::unix::process::ExitStatusExt;
use std::process::Stdio;

use super::ssh::{Operator, Ran};
use crate::support::bed::{Bed, kill};

const OLD: &str =
    "id = \"t\"\n[[child]]\nid = \"web\"\ncommand = \"sleep 1000\"\nenvironment = { HOME = \"${dir}\" }\n";
const PART: &str =
    "id = \"part\"\n[[child]]\nid = \"db\"\ncommand = \"sleep 1001\"\nenvironment_file = \"../db.env\"\n";

fn write(bed: &Bed, name: &str, text: &str) {
    fs::create_dir_all(bed.path().join(name).parent().unwrap()).expect("a directory can be made");
    bed.write(name, text);
}

#[test]
fn a_file_is_copied_with_its_includes_and_layers_after_every_host_has_checked_it() {
    let operator = Operator::new("both = [\"a\", \"b\"]");
    let hosts = ["a", "b"].map(|name| operator.host(name, OLD));
    let web = hosts[0].pid("t/web");
    let new = format!("{OLD}[[child]]\nid = \"part\"\ninclude = \"parts/part.toml\"\n");
    write(&operator.bed, "site.toml", &new);
    write(&operator.bed, "parts/part.toml", PART);
    write(&operator.bed, "site.d/extra.toml", "[[child]]\nid = \"extra\"\ncommand = \"sleep 1002\"\n");
    write(&operator.bed, "db.env", "SECRET=operator\n");
    write(&hosts[0], "db.env", "NAME=a\n");
    write(&hosts[0], "tree.d/own.toml", "intensity = 9\n");

    // Environment files belong to the host, and the second host has none.
    let ran = operator.run(78, &["apply", "site.toml", "-H", "all", "--json"]);
    assert_eq!(ran.shows("db.env").results(), "a skipped, b failed");
    assert!(hosts.iter().all(|host| host.read("tree.toml") == OLD && !host.path().join("parts").exists()));

    write(&hosts[1], "db.env", "NAME=b\n");
    operator.run(0, &["apply", "site.toml", "-H", "a", "--dry-run"]).shows("a: add t/part/db");
    assert_eq!(hosts[0].read("tree.toml"), OLD);
    operator.run(0, &["apply", "site.toml", "-H", "all"]).shows("a done b done");
    for host in &hosts {
        assert_eq!([host.read("tree.toml"), host.read("parts/part.toml")], [&new, PART]);
        assert_eq!([host.state("t/part/db"), host.state("t/extra")], ["up", "up"]);
    }
    assert_eq!((hosts[0].pid("t/web"), hosts[0].read("db.env")), (web, "NAME=a\n".to_owned()));

    fs::remove_file(operator.bed.path().join("site.d/extra.toml")).expect("it is there");
    operator.run(0, &["apply", "site.toml", "-H", "a"]).shows("a: remove t/extra");
    assert!(
        !hosts[0].path().join("tree.d/extra.toml").exists()
            && hosts[0].path().join("tree.d/own.toml").exists()
    );
    assert!(hosts[0].status().iter().all(|row| row["path"] != "t/extra"));
}

#[test]
fn a_directory_has_a_file_for_each_host_and_a_rollback_restores_the_old_file() {
    let operator = Operator::new("site = [\"a\", \"b\", \"c\"]");
    let hosts = ["a", "b", "c"].map(|name| operator.host(name, OLD));
    let good = OLD.replace("1000", "1001");
    write(&operator.bed, "trees/a/t.toml", &good);
    write(
        &operator.bed,
        "trees/b/t.toml",
        &format!("{OLD}[[child]]\nid = \"bad\"\nkind = \"oneshot\"\ncommand = \"false\"\n"),
    );
    write(&operator.bed, "trees/c/t.toml", "id = \"t\"\n[[child]\n");
    let ran = operator.run(78, &["apply", "trees", "-H", "all"]);
    ran.shows("a skipped nothing was changed").shows("c failed cannot apply t.toml");

    write(&operator.bed, "trees/c/t.toml", &good);
    let ran = operator.run(1, &["apply", "trees", "-H", "all", "--rollback", "--json"]);
    assert_eq!(ran.results(), "a done, b failed, c skipped");
    assert_eq!(hosts.each_ref().map(|host| host.read("tree.toml")), [&good, OLD, OLD]);

    let ran = operator.run(1, &["apply", "trees/b/t.toml", "-H", "b"]);
    ran.shows("apply --undo would leave the new files installed on b").shows("apply PREVIOUS_FILE -H b");

    let slow = format!("{OLD}[[child]]\nid = \"slow\"\nkind = \"oneshot\"\ncommand = \"sleep 1003\"\n");
    write(&operator.bed, "slow.toml", &slow);
    let mut command = operator.command(&["apply", "slow.toml", "-H", "a,c", "--rollback"]);
    let apply = command.stdout(Stdio::piped()).spawn().expect("it starts");
    hosts[0].wait("the apply to begin", |host| host.status().iter().any(|row| row["path"] == "t/slow"));
    kill(i32::try_from(apply.id()).expect("a pid"), libc::SIGINT);
    let out = apply.wait_with_output().expect("it exits");
    assert_eq!(out.status.signal(), Some(libc::SIGINT));
    let ran =
        Ran { code: -1, stdout: String::from_utf8_lossy(&out.stdout).into_owned(), stderr: String::new() };
    ran.shows("a unknown the command was interrupted").shows("c skipped").shows("apply PREVIOUS_FILE -H a");
}
