//! `apply -H`: which files go where, and that nothing changes unless every host accepts them.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::os::unix::process::ExitStatusExt;
use std::process::{Child, Stdio};

use super::ssh::{Operator, Ran};
use crate::support::bed::{Bed, kill};
use crate::support::transcript::assert_transcript;

const OLD: &str = "id = \"t\"\n[[child]]\nid = \"web\"\ncommand = \"sleep 1000\"\nenvironment = { HOME = \"${dir}\" }\n";
const PART: &str = "id = \"part\"\n[[child]]\nid = \"db\"\ncommand = \"sleep 1001\"\nenvironment_file = \"../db.env\"\n";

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
    write(
        &operator.bed,
        "site.d/extra.toml",
        "[[child]]\nid = \"extra\"\ncommand = \"sleep 1002\"\n",
    );
    write(&operator.bed, "db.env", "SECRET=operator\n");
    write(&hosts[0], "db.env", "NAME=a\n");
    write(&hosts[0], "tree.d/own.toml", "intensity = 9\n");

    // Environment files belong to the host, and the second host has none.
    let ran = operator.run(78, &["apply", "site.toml", "-H", "all", "--json"]);
    assert_eq!(ran.shows("db.env").results(), "a skipped, b failed");
    assert!(
        hosts
            .iter()
            .all(|host| host.read("tree.toml") == OLD && !host.path().join("parts").exists())
    );

    write(&hosts[1], "db.env", "NAME=b\n");
    operator.run(0, &["apply", "site.toml", "-H", "a", "--dry-run"]).shows("a: add t/part/db");
    assert_eq!(hosts[0].read("tree.toml"), OLD);
    operator.run(0, &["apply", "site.toml", "-H", "all"]).shows("a, b done");
    for host in &hosts {
        assert_eq!([host.read("tree.toml"), host.read("parts/part.toml")], [&new, PART]);
        assert_eq!([host.state("t/part/db"), host.state("t/extra")], ["up", "up"]);
    }
    assert_eq!((hosts[0].pid("t/web"), hosts[0].read("db.env")), (web, "NAME=a\n".to_owned()));

    fs::remove_file(operator.bed.path().join("site.d/extra.toml")).expect("it is there");
    operator
        .run(0, &["apply", "site.toml", "-H", "a"])
        .shows("a: t/extra stopped")
        .shows("(removed)");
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
    assert_eq!(ran.results(), "a undone, b failed, c skipped");
    assert_eq!(hosts.each_ref().map(|host| host.read("tree.toml")), [OLD; 3]);
    assert_eq!(hosts[0].row("t")["revision"], 3);

    // Without `--rollback`, the operator decides. The third host was not reached, and must not go
    // back.
    operator
        .run(1, &["apply", "trees", "-H", "all"])
        .shows("go back with woodward rollback -H all");
    operator
        .run(0, &["status", "-H", "all"])
        .shows("the last rollout is live on a, but has failed on b");
    assert_eq!(
        operator.run(0, &["apply", "--undo", "-H", "all", "--json"]).results(),
        "a done, b done, c skipped"
    );
    assert_eq!(hosts.each_ref().map(|host| host.read("tree.toml")), [OLD; 3]);
}

#[test]
fn the_transcript_of_a_rollout_to_three_hosts() {
    let tree = |release: u32| {
        format!(
            "id = 't'\n[[child]]\nid = 'web'\ncommand = 'sleep 1000'\nfiles = ['/bin/sh']\nenvironment.RELEASE = '{release}'\n\
             shutdown = '1m'\nlimit = {{ exhausted = 'park', retry_after = '1h' }}\n"
        )
    };
    let operator = Operator::new("web = [\"a\", \"b\", \"c\"]");
    let _hosts = ["a", "b", "c"].map(|name| operator.host(name, &tree(1)));
    write(&operator.bed, "t.toml", &tree(2));

    let ran = operator.run(0, &["apply", "t.toml", "-H", "all"]);
    assert_transcript(
        // Only on a slow machine is a service down for long enough to get these words.
        &(ran.stdout + &ran.stderr).replace(" of downtime", ""),
        "a: t/web  restarted, up after N, pid N (environment.RELEASE changed)
         a: revision 2 of t is up
         b: t/web  restarted, up after N, pid N (environment.RELEASE changed)
         b: revision 2 of t is up
         c: t/web  restarted, up after N, pid N (environment.RELEASE changed)
         c: revision 2 of t is up
         a, b, c  done",
    );
}

/// Returns a tree whose migration waits for the file `RELEASE.go`, and whose service waits for
/// `RELEASE.ready` or `RELEASE.crash`.
fn release(name: &str) -> String {
    let wait =
        |files: &str| format!("until ls {files} 2>/dev/null | grep -q .; do sleep 0.05; done");
    let migrate = format!("touch {name}.began; {}", wait(&format!("{name}.go")));
    let start = wait(&format!("{name}.ready {name}.crash"));
    let web = format!(
        "echo {name} >>served; {start}; rm {name}.crash || {{ echo listening; exec sleep 1000; }}"
    );
    format!(
        "id = \"t\"\n[[child]]\nid = \"migrate\"\nkind = \"oneshot\"\napply_first = true\ncommand = [\"sh\", \"-c\", {migrate:?}]\n\
         [[child]]\nid = \"web\"\nready = {{ log = \"listening\", within = \"1h\" }}\ncommand = [\"sh\", \"-c\", {web:?}]\n"
    )
}

fn touch(host: &Bed, files: &[&str]) {
    for file in files {
        host.write(file, "");
    }
}

/// Starts to deploy a release, and waits until its files are on the first host.
fn begin(operator: &Operator, host: &Bed, name: &str, options: &[&str]) -> Child {
    let file = format!("{name}.toml");
    write(&operator.bed, &file, &release(name));
    let mut command = operator.command(&[&["apply", &file], options].concat());
    let apply = command.stdout(Stdio::piped()).spawn().expect("it starts");
    host.wait("the files", |host| host.read("tree.toml") == release(name));
    apply
}

fn finish(apply: Child) -> Ran {
    let out = apply.wait_with_output().expect("it exits");
    let code = out.status.code().or(out.status.signal().map(|signal| -signal)).expect("a status");
    Ran { code, stdout: String::from_utf8_lossy(&out.stdout).into_owned(), stderr: String::new() }
}

fn wait_for_start(host: &Bed, name: &str) {
    host.wait("the service to start", |host| host.read("served").lines().last() == Some(name));
}

#[test]
fn a_host_restores_its_files_after_ctrl_c_or_a_timeout() {
    let operator = Operator::new("both = [\"a\", \"b\"]");
    let [a, b] = ["a", "b"].map(|name| operator.host(name, OLD));
    touch(&a, &["bad.go"]);
    let apply = begin(&operator, &a, "bad", &["-H", "all", "--rollback"]);
    wait_for_start(&a, "bad");
    kill(i32::try_from(apply.id()).expect("a pid"), libc::SIGINT);
    let ran = finish(apply);
    assert_eq!(ran.code, -libc::SIGINT);
    ran.shows("a unknown the command was interrupted")
        .shows("b skipped")
        .shows("woodward revisions -H a");
    touch(&a, &["bad.crash"]);
    a.wait("the previous file", |a| a.read("tree.toml") == OLD);

    // The migration fails only after the command has given up.
    let failing = release("late").replace("touch late.began;", "trap 'exit 1' EXIT;");
    write(&operator.bed, "late.toml", &failing);
    operator
        .run(75, &["apply", "late.toml", "-H", "b", "--timeout", "100ms"])
        .shows("timed out after 100ms");
    b.wait("the files", |b| b.read("tree.toml") == failing);
    touch(&b, &["late.go"]);
    b.wait("the previous file", |b| b.read("tree.toml") == OLD);
}

#[test]
fn overlapping_deploys_apply_their_own_files_and_leave_those_of_the_live_revision() {
    let operator = Operator::new("both = [\"a\", \"b\"]");
    let [a, b] = ["a", "b"].map(|name| operator.host(name, OLD));
    // The second release supersedes the first and then fails, so the files of neither may stay.
    touch(&a, &["hangs.go", "crashes.go", "crashes.crash"]);
    let first = begin(&operator, &a, "hangs", &["-H", "all", "--rollback"]);
    wait_for_start(&a, "hangs");
    write(&operator.bed, "crashes.toml", &release("crashes"));
    operator.run(1, &["apply", "crashes.toml", "-H", "a", "--rollback"]);
    assert_eq!(finish(first).shows("superseded").shows("b skipped").code, 75);
    assert_eq!([a.read("tree.toml"), b.read("tree.toml")], [OLD, OLD]);

    // Two releases queue behind a migration. Each must run its own migration, although they share
    // the file's place.
    touch(&b, &["v1.ready", "v2.go", "v2.ready", "v3.go", "v3.ready"]);
    let [v1, v2] = ["v1", "v2"].map(|name| begin(&operator, &b, name, &["-H", "b"]));
    write(&operator.bed, "v3.toml", &release("v3"));
    let mut command = operator.command(&["apply", "v3.toml", "-H", "b"]);
    let v3 = command.stdout(Stdio::piped()).spawn().expect("it starts");
    b.wait("the last deploy to store its files, or to wait for its turn", |b| {
        let lock = format!(":{} ", b.find("copying.lock").metadata().expect("a file").ino());
        let locks = fs::read_to_string("/proc/locks").expect("Linux lists its locks");
        b.read("tree.toml") == release("v3")
            || locks.lines().any(|line| line.contains("->") && line.contains(&lock))
    });
    touch(&b, &["v1.go"]);
    let codes = [v1, v2, v3].map(|apply| finish(apply).code);
    for (name, code) in ["v1", "v2", "v3"].into_iter().zip(codes) {
        assert!(b.path().join(format!("{name}.began")).exists(), "{name}");
        assert!(
            code == 75 && name != "v3" || code == 0 && b.read("served").contains(name),
            "{codes:?}"
        );
    }
    assert_eq!(b.read("tree.toml"), release("v3"));
}

#[test]
fn a_rollback_compares_hosts_by_digest() {
    let operator = Operator::new("both = [\"a\", \"b\"]");
    // A digest covers the file's path, which is the same on the hosts of a real site.
    let tree = "id = \"t\"\n[vars]\nrelease = \"v1\"\n[[child]]\nid = \"web\"\n\
                command = \"sleep 1000\"\nenvironment.SERVED = \"${release}\"\n";
    let file = operator.bed.write("t.toml", tree);
    let hosts = ["a", "b"].map(|name| {
        let mut host = Bed::new();
        host.run(&[&file]);
        host.wait_until_up();
        operator.add(name, &host);
        host
    });
    let release_of = |host: &Bed| {
        let variables = std::fs::read(format!("/proc/{}/environ", host.pid("t/web")));
        let variables = String::from_utf8_lossy(&variables.expect("it runs")).into_owned();
        variables.split('\0').find_map(|it| it.strip_prefix("SERVED=")).expect("set").to_owned()
    };
    let served = || hosts.each_ref().map(release_of);
    let deploy = |release: &str, hosts: &str| {
        operator.run(
            0,
            &["apply", "--var", &format!("release={release}"), "-H", hosts, "--parallel=2"],
        );
    };
    deploy("v2", "all");
    let listed = operator.run(0, &["revisions", "t", "-H", "all", "--json"]).json();
    let digest = listed[1]["revisions"][0]["digest"].as_str().expect("a digest");
    operator
        .run(0, &["revisions", "-H", "all"])
        .shows(&format!("t: digest {digest} is in effect on a, b"));

    // The rollout of v3 has reached only the first host, so the second must not go back to v1.
    deploy("v3", "a");
    operator
        .run(0, &["status", "-H", "all"])
        .shows("t differs between hosts that had the same revision");
    let plan = operator.run(0, &["rollback", "-H", "all", "--dry-run"]);
    plan.shows("a skipped the check passed")
        .shows("b skipped the last rollout did not change this host");
    operator.run(64, &["rollback", "-H", "all", "--to", "2"]).shows("--digest");
    operator
        .run(64, &["rollback", "-H", "all", "--digest", "0123456789abcdef"])
        .shows("no revision");
    operator.run(64, &["rollback", "other", "-H", "all"]).shows("none of the hosts runs this tree");
    assert_eq!(served(), ["v3", "v2"]);
    let web = hosts[1].pid("t/web");
    operator.run(0, &["rollback", "t", "-H", "all", "--digest", digest]).shows("a, b done");
    assert_eq!((served(), hosts[1].pid("t/web")), (["v2"; 2].map(str::to_owned), web));

    deploy("v4", "all");
    operator.run(0, &["rollback", "-H", "a"]);
    operator.run(0, &["rollback", "-H", "all"]);
    assert_eq!(served(), ["v2"; 2]);
    operator.run(0, &["apply", "--undo", "t", "-H", "b"]);
    assert_eq!(served(), ["v2", "v4"]);
}
