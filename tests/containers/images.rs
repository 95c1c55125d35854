//! Tests what woodward reads from local images: whether a name has moved, and the image's own
//! health check.

use super::engines::wait_for_answer;
use super::host::Host;
use crate::support::bed::{program, write_program};

const TREE: &str = r#"
id = "t"
[defaults]
shutdown  = "50s"
container = { engine = "ENGINE", image = "localhost/small", network = "none" }
[[child]]
id             = "kept"
command        = ["sh", "-c", "trap exit TERM; echo started; sleep 1000 & wait"]
ready.log      = "started"
container.keep = true
[[child]]
id        = "plain"
command   = ["sh", "-c", "trap exit TERM; echo started; sleep 1000 & wait"]
ready.log = "started"
"#;

fn a_moved_tag_is_noted_and_restarts_nothing(mut host: Host) {
    host.start(TREE);
    host.bed.wait_until_up();
    // podman creates the second container from a copy of the image.
    host.bed.client_ok(&["restart", "t/kept"]);
    let report = host.bed.client_ok(&["apply"]);
    assert!(!report.contains("another local image"), "{report}");
    let pids = ["t/kept", "t/plain"].map(|path| host.bed.pid(path));

    host.sh("echo 2 >root/version; tar -C root -c . | $RUNTIME import -c 'ENV PATH=/bin' - localhost/small");
    let note = "was started before a change on disk: localhost/small now names another local image";
    for arguments in [&["status"], &["apply"]] {
        wait_for_answer(
            &host,
            arguments,
            &format!("t/plain {note}; to load it, run woodward restart t/plain"),
        );
        wait_for_answer(
            &host,
            arguments,
            &format!("t/kept {note}, and a restart discards the container's files"),
        );
    }
    assert_eq!(["t/kept", "t/plain"].map(|path| host.bed.pid(path)), pids);

    host.bed.client_ok(&["restart", "t/plain"]);
    let status = host.bed.client_ok(&["status"]);
    assert!(!status.contains("t/plain was started"), "{status}");
    host.shut_down();
}

#[test]
fn a_moved_tag_is_noted_under_docker() {
    a_moved_tag_is_noted_and_restarts_nothing(Host::docker().with_networks());
}

#[test]
fn a_moved_tag_is_noted_under_podman() {
    a_moved_tag_is_noted_and_restarts_nothing(Host::podman().with_networks());
}

/// The service counts its starts in a file of its container, and ignores its stop signal.
const COUNTER: &str = r#"
id = "t"
[[child]]
id        = "kept"
shutdown  = "1s"
command   = ["sh", "-c", "printf x >>/starts; echo starts $(cat /starts).; exec sleep 1000"]
ready.log = "starts"
container = { engine = "ENGINE", image = "localhost/small", network = "none", keep = true }
"#;

fn a_rebuild_that_changes_nothing_keeps_the_files(mut host: Host) {
    // Each import has another message in its history, and so another ID.
    let build = |host: &Host, variable: &str| {
        host.sh(&format!(
            "$RUNTIME import -m $(date +%s%N) -c 'ENV PATH=/bin' -c 'ENV {variable}' root.tar localhost/small >&2
             $RUNTIME image inspect --format '{{{{.Id}}}}' localhost/small"
        ))
    };
    host.sh("tar -C root -cf root.tar .");
    let first = build(&host, "A=1");
    host.start(COUNTER);
    host.bed.wait_until_up();

    assert_ne!(build(&host, "A=1"), first);
    host.bed.client_ok(&["restart", "t/kept"]);
    host.wait_for_output("starts xx.");

    // Docker's containerd store deletes the earlier image, so that only a label describes it.
    host.bed.client_ok(&["stop", "t/kept"]);
    if host.runtime == "docker" {
        host.sh(&format!("docker rmi --force {first}"));
    }
    host.bed.client_ok(&["start", "t/kept"]);
    host.wait_for_output("starts xxx.");
    build(&host, "A=1");
    let report = host.bed.client_ok(&["apply"]);
    assert!(!report.contains("another local image"), "{report}");

    build(&host, "A=2");
    host.bed.client_ok(&["restart", "t/kept"]);
    host.bed.wait("a new container", |bed| bed.output().matches("starts x.").count() == 2);
    host.shut_down();
}

#[test]
fn a_rebuild_that_changes_nothing_keeps_the_files_under_docker() {
    a_rebuild_that_changes_nothing_keeps_the_files(Host::docker().with_networks());
}

#[test]
fn a_rebuild_that_changes_nothing_keeps_the_files_under_podman_6() {
    let mut host = Host::podman().with_networks();
    // This gives an older podman the default of release 6, which pauses a container for a commit.
    let podman = host.sh("command -v podman");
    let script = format!(
        "#!/bin/sh\nfor word; do shift; set -- \"$@\" \"$word\"; [ \"$word\" != commit ] || set -- \"$@\" --pause=true; done\n\
         exec {} \"$@\"\n",
        podman.trim()
    );
    let path = host.sh("mkdir wrapper; printf %s \"$PWD/wrapper:$PATH\"");
    write_program(&host.bed.path().join("wrapper/podman"), &script);
    host.environment.push(("PATH", path));

    a_rebuild_that_changes_nothing_keeps_the_files(host);
}

const PROJECT: &str = "
name: shop
services:
  db: { image: localhost/checked, healthcheck: { retries: 9 }, volumes: [./data:/data] }
  web: { image: localhost/checked, depends_on: { db: { condition: service_healthy } }, secrets: [key] }
  plain: { image: localhost/small }
  absent: { image: localhost/absent }
secrets: { key: { file: ./key } }
";

#[test]
fn an_import_converts_the_health_check_of_a_local_docker_image() {
    let host = Host::docker().with_networks();
    host.sh("tar -C root -c . | docker import -c 'HEALTHCHECK --interval=7s --retries=2 CMD cat /ok' - localhost/checked");
    host.bed.write("compose.yaml", PROJECT);

    let report = host.sh(&format!(
        "{:?} import compose compose.yaml --engine docker -o tree.toml 2>&1",
        program()
    ));
    let tree = host.bed.read("tree.toml");
    let probe = r#"exec = ["/bin/sh", "-c", "cat /ok"]"#;
    for misses in [9, 2] {
        let health =
            format!(r#"health = {{ {probe}, every = "7s", timeout = "30s", misses = {misses},"#);
        assert!(tree.contains(&health), "{tree}");
    }
    assert!(
        tree.contains(&format!("ready = {{ {probe}")) && tree.matches("health =").count() == 2,
        "{tree}"
    );
    assert!(report.contains(" services.absent: the image cannot be read on this host"), "{report}");
    // docker creates the directory, but not the file.
    assert!(
        report.contains("/key does not exist") && report.contains("fix 1 problem "),
        "{report}"
    );
}
