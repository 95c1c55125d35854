//! Puts a Compose project through a slow start, a crash, a reboot and a change. With `REAL_COMPOSE`, which `compose-live` sets,
//! Docker Compose has to pass the same steps.

use super::host::Host;
use crate::support::bed::program;

/// Each service counts its starts in a file of its container, and copies the count to the host.
const PROJECT: &str = r#"
name: shop
x-common: &common
  image: localhost/small
  restart: always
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

fn expect_starts(host: &Host, service: &str, count: u32) {
    let file = format!("out/{service}");
    host.bed.wait(&format!("start {count} of {service}"), |bed| bed.read(&file).trim() == count.to_string());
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
fn a_project_behaves_as_under_compose_with_docker() {
    if let Ok(compose) = std::env::var("REAL_COMPOSE") {
        live_through(Host::docker(), Some(&compose));
    }
    live_through(Host::docker(), None);
}

#[test]
fn a_project_behaves_as_under_compose_with_podman() {
    live_through(Host::podman(), None);
}
