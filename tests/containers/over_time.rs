//! Puts a Compose project through a slow start, a crash, a reboot and a change.
//! `compose-live` installs Docker Compose, and runs the test in which it has to pass the same
//! steps.

use super::host::Host;
use crate::support::bed::{program, write_program};

/// Each service counts its starts in a file of its container, and copies the count to the host.
const PROJECT: &str = r#"
name: shop
x-common: &common
  image: localhost/small
  restart: always
  stop_grace_period: 2m # This also limits the cleanup after a crash, which is slow on a loaded machine.
  network_mode: none
  volumes: ["./out:/out"]
  command:
    - sh
    - -c
    - |
      trap exit TERM
      busybox readlink /proc/self/ns/net >/out/$$NAME.net
      echo >>/starts; busybox wc -l </starts >/out/$$NAME
      until busybox rm /out/$$NAME.crash 2>/dev/null; do sleep 0.2; done; exit 1
services:
  app:
    <<: *common
    environment: {NAME: app, RELEASE: one}
    healthcheck: {test: "echo >>/out/checks; test -e /out/migrated", interval: 1s, retries: 1}
  client:
    <<: *common
    environment: {NAME: client}
    network_mode: service:app
"#;

/// Runs podman, but fails the first query for the PID of `app`, and answers the second only when
/// that process is gone.
const LATE_PODMAN: &str = r#"#!/bin/sh
case $* in *'{{.State.Pid}} shop-app-1')
  mkdir "$0.failed" 2>/dev/null && { echo 'Error: database is locked' >&2; exit 125; }
  pid=$(/usr/bin/podman "$@") || exit
  mkdir "$0.asked" 2>/dev/null && while [ -e "/proc/$pid" ]; do sleep 0.05; done
  exec echo "$pid"
esac
exec /usr/bin/podman "$@"
"#;

fn expect_starts(host: &Host, service: &str, count: u32) {
    let file = format!("out/{service}");
    host.bed.wait(&format!("start {count} of {service}"), |bed| {
        bed.read(&file).trim() == count.to_string()
    });
}

/// Runs the steps under `compose`, or under woodward if it is `None`.
fn live_through(mut host: Host, compose: Option<&str>) {
    let up = |host: &mut Host, project: &str| {
        host.bed.write("compose.yaml", project);
        match compose {
            Some(compose) => drop(host.sh(&format!("{compose:?} up --detach --pull=never"))),
            None => {
                let import = "import compose compose.yaml --engine $RUNTIME -o tree.toml";
                host.sh(&format!("rm -f tree.toml; {:?} {import}", program()));
                host.run();
            }
        }
    };
    host.sh("mkdir out; tar -C root -c . | $RUNTIME import -c 'ENV PATH=/bin' - localhost/small");
    up(&mut host, PROJECT);
    host.bed.wait("three failed checks", |bed| bed.read("out/checks").len() >= 3);
    expect_starts(&host, "app", 1);
    expect_starts(&host, "client", 1);
    host.bed.write("out/migrated", "");

    host.bed.write("out/app.crash", "");
    expect_starts(&host, "app", 2);
    if compose.is_none() {
        // Compose leaves the client without a network.
        expect_starts(&host, "client", 2);
        assert_eq!(host.bed.read("out/client.net"), host.bed.read("out/app.net"));
        host.shut_down();
    }

    host.restart_engine();
    if compose.is_none() {
        host.run();
    }
    expect_starts(&host, "app", 3);

    if compose.is_none() {
        host.shut_down();
    }
    up(&mut host, &PROJECT.replace("RELEASE: one", "RELEASE: two"));
    expect_starts(&host, "app", 1);
    if compose.is_none() {
        host.shut_down();
        assert_eq!(host.sh("$RUNTIME ps --quiet"), "");
    }
}

#[test]
fn the_real_compose_passes_the_same_steps() {
    let compose =
        std::env::var("REAL_COMPOSE").expect("tests/containers/compose-live sets REAL_COMPOSE");
    live_through(Host::docker(), Some(&compose));
}

#[test]
fn a_project_behaves_as_under_compose_with_docker() {
    live_through(Host::docker(), None);
}

#[test]
fn a_project_behaves_as_under_compose_with_podman() {
    live_through(Host::podman(), None);
}

#[test]
fn a_client_notices_that_the_owner_of_its_network_exited_during_a_query() {
    let mut host = Host::podman();
    host.bed.write("compose.yaml", PROJECT);
    host.sh(
        "mkdir out late; tar -C root -c . | podman import -c 'ENV PATH=/bin' - localhost/small",
    );
    host.sh(&format!("{:?} import compose compose.yaml --engine podman -o tree.toml", program()));
    let late = host.bed.path().join("late");
    write_program(&late.join("podman"), LATE_PODMAN);
    host.environment.push((
        "PATH",
        format!("{}:{}", late.display(), std::env::var("PATH").unwrap_or_default()),
    ));
    host.run();
    expect_starts(&host, "client", 1);
    host.bed.wait("the second query", |_| late.join("podman.asked").exists());
    host.bed.write("out/app.crash", "");
    expect_starts(&host, "app", 2);
    expect_starts(&host, "client", 2);
    host.shut_down();
}
