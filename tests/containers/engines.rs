//! Tests what must be the same under podman and docker: readiness, pulls, limits, usage, terminals
//! and networks.

use std::io::{BufRead, BufReader};
use std::net::TcpStream;
use std::process::{Command, Stdio};

use serde_json::Value;

use super::host::Host;
use crate::support::bed::{free_port, kill, program, repository};
use crate::support::wait;

macro_rules! under_both {
    ($($test:ident),*) => {
        mod podman {
            $(#[test] fn $test() { super::$test(super::Host::podman().with_networks()) })*
        }
        mod docker {
            $(#[test] fn $test() { super::$test(super::Host::docker().with_networks()) })*
        }
    };
}

under_both!(
    limits_and_usage_are_those_of_the_container,
    a_pull_does_not_count_as_start_time,
    a_compose_project_has_its_networks_terminals_and_ports
);

/// Waits until a command prints `text`, wherever it wraps its lines.
pub(super) fn wait_for_answer(host: &Host, arguments: &[&str], text: &str) {
    host.bed.wait(text, |bed| {
        let output = bed.client(arguments).stdout;
        String::from_utf8_lossy(&output)
            .split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .contains(text)
    });
}

fn limits_and_usage_are_those_of_the_container(mut host: Host) {
    host.start(
        r#"
id    = "t"
order = "dependencies"
[defaults]
restart   = "temporary"
shutdown  = "50s"
container = { engine = "ENGINE", image = "localhost/small", network = "none", mounts = ["${dir}:/test"] }

# runc starts threads inside the container before it runs the command, and sometimes fails under a limit of a few tasks.
[[child]]
id        = "busy"
tasks_max = 40
command   = ["sh", "-c", """
trap exit TERM
busybox head -c 60000000 /dev/zero >/dev/shm/held
until [ $(busybox cut -d' ' -f14 /proc/1/stat) -ge 50 ]; do i=0; while [ $i -lt 20000 ]; do i=$((i + 1)); done; done
echo it has worked; sleep 1000 & wait"""]

[[child]]
id         = "hog"
memory_max = "80M"
command    = ["sh", "-c", "until [ -e /test/grow ]; do sleep 0.1; done; exec tail /dev/zero"]
container.options = ["--memory-swap=80m"]

[[child]]
id      = "option"
command = ["sh", "-c", "until [ -e /test/grow ]; do sleep 0.1; done; exec tail /dev/zero"]
container.options = ["--memory=30m", "--memory-swap=30m"]

[[child]]
id        = "outside"
command   = ["sh", "-c", "test -e tree.toml && echo on the host; exec sleep 1000"]
container = false
"#,
    );
    host.bed.wait_until_up();
    host.wait_for_output("on the host");
    host.wait_for_output("it has worked");
    let get = |route: &str| {
        let text = host.sh(&format!(
            "curl -sf --unix-socket {:?} http://localhost/v1/{route}",
            host.bed.socket()
        ));
        serde_json::from_str::<Value>(&text).expect("it is JSON")
    };
    let usage = |path: &str| get(&format!("usage?path={path}"))[0]["used"].clone();
    wait::until("the container's usage", || usage("t/busy")["tasks"] == 2);
    let used = usage("t/busy");
    let is_held = |bytes: &Value| {
        bytes.as_u64().is_some_and(|bytes| (60_000_000..72_000_000).contains(&bytes))
    };
    assert!(is_held(&used["memory"]), "{used}");
    assert!(used["cpu_us"].as_u64() >= Some(450_000) && used["tasks_max"] == 40, "{used}");
    let shown = get("show/t/busy")["memory"].clone();
    assert!(is_held(&shown["bytes"]), "{shown}");
    wait::until("the container's limit", || usage("t/option")["memory_max"] == 30 << 20);

    host.bed.write("grow", "");
    for (path, cause) in [
        ("t/hog", "out of memory, memory_max 80M"),
        ("t/option", "out of memory, in its container"),
    ] {
        wait_for_answer(&host, &["why", path], cause);
    }
    host.shut_down();
}

#[test]
fn another_docker_container_with_the_same_name_does_not_make_a_service_ready() {
    let mut host = Host::docker().with_networks();
    host.sh(
        "docker run --detach --name=taken --label=woodward=other --network=none localhost/small sleep 1000",
    );
    host.start(
        r#"
id = "t"
[[child]]
id        = "s"
command   = ["sleep", "1000"]
shutdown  = "5s"
ready     = { exec = ["sh", "-c", ":"] }
container = { engine = "ENGINE", image = "localhost/small", name = "taken", network = "none" }
"#,
    );

    host.wait_for_output("t/s ended");
    kill(host.bed.keeper_pid(), libc::SIGTERM);
    host.bed.wait_for_exit();

    let output = host.bed.output();
    assert!(output.contains("has another owner") && !output.contains("t/s ready"), "{output}");
}

fn a_pull_does_not_count_as_start_time(mut host: Host) {
    let port = free_port();
    host.sh("tar -C root -cf layer.tar ./bin/sh ./bin/busybox");
    let mut registry = Command::new("python3")
        .arg(repository("tests/containers/registry.py"))
        .args([&port.to_string(), "layer.tar", "7"])
        .current_dir(host.bed.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("Python runs");
    let mut lines =
        BufReader::new(registry.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    assert_eq!(lines.next().as_deref(), Some("listening"));
    let options = if host.runtime == "podman" { "'--tls-verify=false'" } else { "" };
    host.start(&format!(
        r#"
id = "t"
[[child]]
id        = "s"
shutdown  = "50s"
command   = ["/bin/sh", "-c", "trap exit TERM; echo it runs; /bin/busybox sleep 1000 & wait"]
ready     = {{ log = "it runs", within = "5s" }}
container = {{ engine = "ENGINE", image = "127.0.0.1:{port}/slow", network = "host", options = [{options}] }}
"#
    ));
    wait_for_answer(&host, &["status", "t/s"], "pulling the image");
    host.wait_for_output("it runs");
    host.shut_down();
    registry.wait().expect("it exits when its input is closed");
    assert_eq!(lines.collect::<Vec<_>>(), ["transfer"], "{}", host.bed.output());
}

#[test]
fn a_foreign_container_with_the_same_name_does_not_make_a_service_ready() {
    let mut host = Host::docker().with_networks();
    let names = ["t.plain", "t.probed"];
    for name in names {
        host.sh(&format!(
            "docker run --detach --network none --name {name} localhost/small sleep 1000"
        ));
    }
    host.start(
        r#"
id    = "t"
order = "dependencies"
[defaults]
restart   = "temporary"
shutdown  = "5s"
container = { engine = "ENGINE", image = "localhost/small", network = "none" }
[[child]]
id      = "plain"
command = ["sleep", "1000"]
[[child]]
id      = "probed"
command = ["sleep", "1000"]
ready   = { exec = ["sh", "-c", ":"], within = "2m" }
[[child]]
id        = "outside"
command   = ["sleep", "1000"]
container = false
"#,
    );
    for name in names {
        host.wait_for_output(&format!(
            "the container {name}: docker: a running container with that name"
        ));
    }
    for path in ["t/plain", "t/probed"] {
        wait_for_answer(&host, &["events", path], "exit 1");
        let events = host.bed.client_ok(&["events", path]);
        assert!(!events.contains("ready:"), "{events}");
    }
    host.shut_down();
    assert_eq!(host.sh("docker ps --quiet").lines().count(), 2);
}

const PROJECT: &str = r#"
name: shop
x-common: &common
  image: localhost/small
  command: [sh, -c, "trap exit TERM; echo it waits; sleep 1000 & wait"]
  stop_grace_period: 50s
services:
  first:
    <<: *common
    networks: [front]
    tty: true
    stdin_open: true
    command: [sh, -c, "trap 'echo it was asked; exit' TERM; echo on $$(tty); sleep 1000 & wait"]
  api:
    <<: *common
    depends_on: [first]
    networks: { back: {}, front: { aliases: [www] } }
    volumes: ["./new/data:/data"]
    ports: ["127.0.0.1:PORT:80"]
    command: [sh, -c, "trap exit TERM; (until [ -e /data/go ]; do sleep 0.1; done; httpd -f) & wait"]
  proxy:
    <<: *common
    depends_on: [first]
    networks: [front]
networks: { back: {}, front: {} }
"#;

fn a_compose_project_has_its_networks_terminals_and_ports(mut host: Host) {
    let port = free_port();
    host.bed.write("compose.yaml", &PROJECT.replace("PORT", &port.to_string()));
    host.sh(&format!("{:?} import compose compose.yaml --engine $RUNTIME -o tree.toml", program()));
    let probe = format!("id = \"api\"\nready.tcp = \"127.0.0.1:{port}\"\n");
    host.start(&host.bed.read("tree.toml").replace("id = \"api\"\n", &probe));
    host.wait_for_output("shop/first: on /dev/");
    host.wait_for_output("shop/proxy: it waits");

    // docker's proxy accepts connections at once, whereas podman forwards them to a port that
    // refuses.
    let refusal =
        if host.runtime == "docker" { "nothing listens on port 80" } else { "connection refused" };
    host.bed.wait("the container to start", |bed| bed.path().join("new/data").is_dir());
    wait_for_answer(&host, &["status", "shop/api"], refusal);
    assert_eq!(host.bed.state("shop/api"), "starting");
    host.bed.write("new/data/go", "");
    host.bed.wait_until_up();
    TcpStream::connect(("127.0.0.1", port)).expect("it is ready");

    // The first container has started podman's name server.
    host.bed.client_ok(&["signal", "shop/first", "TERM"]);
    host.wait_for_output("it was asked");
    host.bed.wait("the first container to be gone", |bed| {
        !["up", "stopping"].contains(&bed.state("shop/first").as_str())
    });
    for name in ["api", "www"] {
        let lookup = format!("$RUNTIME exec shop-proxy-1 nslookup -type=a {name}. || :");
        wait::until(&format!("the name {name} to be found"), || host.sh(&lookup).contains("Name:"));
    }
    let networks = host.sh(
        "$RUNTIME inspect -f '{{range $name, $_ := .NetworkSettings.Networks}}{{$name}} {{end}}' shop-api-1",
    );
    assert_eq!(networks.trim(), "shop_back shop_front");
    host.shut_down();
    assert_eq!(host.sh("$RUNTIME ps --quiet"), "");
}

#[test]
fn a_container_whose_creation_was_interrupted_does_not_block_its_name() {
    let mut host = Host::podman().with_networks();
    // podman adds a container to its storage first, and to its own database afterwards.
    host.sh("podman create --name half --network none localhost/small sleep 1
        rm -f images/libpod/bolt_state.db images/db.sql
        podman container exists --external half; if podman container exists half; then exit 1; fi");

    host.start(
        r#"
id = "t"
[[child]]
id        = "a"
command   = ["sh", "-c", "echo running; exec sleep 1000"]
shutdown  = "brutal_kill"
container = { engine = "ENGINE", image = "localhost/small", network = "none", name = "half" }
"#,
    );
    host.wait_for_output("t/a: running");
    host.shut_down();
}
