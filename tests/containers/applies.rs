//! An apply gets the new image before it stops the running container.

use std::io::{BufRead, BufReader};
use std::process::{Child, Command, Stdio};

use super::engines::wait_for_answer;
use super::host::Host;
use crate::support::bed::{free_port, repository};

#[track_caller]
fn apply(host: &Host, args: &[&str], code: i32) -> String {
    let output = host.bed.client(&[&["apply"], args].concat());
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert_eq!(output.status.code(), Some(code), "{text}");
    text
}

/// Serves `layer.tar` as an image, which takes `seconds`. Returns the process and the lines that it
/// prints.
fn start_registry(
    host: &Host,
    port: u16,
    seconds: u32,
) -> (Child, impl Iterator<Item = String> + use<>) {
    let mut registry = Command::new("python3")
        .arg(repository("tests/containers/registry.py"))
        .args([&port.to_string(), "layer.tar", &seconds.to_string()])
        .current_dir(host.bed.path())
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::null())
        .spawn()
        .expect("Python runs");
    let mut lines =
        BufReader::new(registry.stdout.take().expect("it is piped")).lines().map_while(Result::ok);
    assert_eq!(lines.next().as_deref(), Some("listening"));
    (registry, lines)
}

fn a_container_is_replaced_only_when_its_image_is_there(mut host: Host) {
    let insecure = if host.runtime == "podman" { ", '--tls-verify=false'" } else { "" };
    host.sh("$RUNTIME tag localhost/small localhost/other; tar -C root -cf layer.tar ./bin/sh ./bin/busybox");
    host.start(&format!(
        r#"
id   = "t"
vars = {{ image = "localhost/small", pull = "missing" }}
[[child]]
id        = "s"
command   = ["/bin/sh", "-c", "trap exit TERM; /bin/busybox sleep 1000 & wait"]
container = {{ engine = "ENGINE", image = "${{image}}", network = "host", options = ['--pull=${{pull}}'{insecure}] }}
"#
    ));
    host.bed.wait_until_up();
    let pid = host.bed.pid("t/s");

    // No registry listens yet.
    let port = free_port();
    let remote = format!("image=127.0.0.1:{port}/new");
    assert!(apply(&host, &["--var", &remote, "--dry-run"], 0).contains("needs a pull"));
    assert!(apply(&host, &["--var", &remote], 1).contains("of t/s is not available"));
    assert!(!apply(&host, &["--var", &remote, "--var", "pull=never"], 1).contains("pulling"));
    assert_eq!(host.bed.pid("t/s"), pid);
    assert!(!apply(&host, &["--var", "image=localhost/other"], 0).contains("pulling"));

    let (mut registry, _lines) = start_registry(&host, port, 0);
    apply(&host, &["--var", &remote, "--dry-run"], 0);
    assert!(!host.sh("$RUNTIME images").contains("/new"));
    assert!(apply(&host, &["--var", &remote], 0).contains("note: pulling the image"));
    registry.wait().expect("it exits when its input is closed");

    // The image is on the host now, but this start would not accept it.
    let pid = host.bed.pid("t/s");
    apply(&host, &["--var", "pull=always"], 1);
    assert_eq!(host.bed.pid("t/s"), pid);
    host.shut_down();
}

#[test]
fn a_podman_container_is_replaced_only_when_its_image_is_there() {
    a_container_is_replaced_only_when_its_image_is_there(Host::podman().with_networks());
}

#[test]
fn a_docker_container_is_replaced_only_when_its_image_is_there() {
    a_container_is_replaced_only_when_its_image_is_there(Host::docker().with_networks());
}

#[test]
fn a_migration_gets_its_image_before_the_service_stops_and_is_named_for_a_moved_tag() {
    let mut host = Host::docker().with_networks();
    host.start(
        r#"
id         = "t"
order      = "dependencies"
vars.image = "localhost/small"
defaults.container = { engine = "ENGINE", image = "${image}", network = "none", options = ['--pull=never'] }
[[child]]
id      = "migrate"
kind    = "oneshot"
command = ["sh", "-c", "exit 0"]
[[child]]
id      = "web"
command = ["sh", "-c", "trap exit TERM; sleep 1000 & wait"]
after   = ["migrate"]
[[child]]
id      = "warm"
kind    = "oneshot"
command = ["sh", "-c", "exit 0"]
after   = ["web"]
"#,
    );
    host.bed.wait_until_up();
    let pid = host.bed.pid("t/web");

    for args in
        [&["--var", "image=localhost/typo", "--dry-run"][..], &["--var", "image=localhost/typo"]]
    {
        assert!(apply(&host, args, 1).contains("of t/migrate is not available"));
    }

    host.sh("echo 2 >root/version; tar -C root -c . | $RUNTIME import -c 'ENV PATH=/bin' - localhost/small");
    wait_for_answer(&host, &["apply"], "run woodward restart t/migrate t/web");
    assert_eq!(host.bed.pid("t/web"), pid);
    host.shut_down();
}

#[test]
fn a_slow_pull_does_not_hold_up_a_later_apply() {
    let mut host = Host::podman().with_networks();
    host.sh("tar -C root -cf layer.tar ./bin/sh ./bin/busybox");
    host.start(
        r#"
id         = "t"
vars.image = "localhost/small"
[[child]]
id        = "s"
command   = ["/bin/sh", "-c", "trap exit TERM; /bin/busybox sleep 1000 & wait"]
container = { engine = "ENGINE", image = "${image}", network = "host", options = ['--tls-verify=false'] }
"#,
    );
    host.bed.wait_until_up();
    let pid = host.bed.pid("t/s");
    let port = free_port();
    let (mut registry, mut lines) = start_registry(&host, port, 36_000);

    let mut slow = host.bed.command();
    slow.args(["apply", "--var", &format!("image=127.0.0.1:{port}/new")]);
    let slow =
        slow.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().expect("the program starts");
    assert_eq!(lines.next().as_deref(), Some("transfer"));
    assert_eq!(host.bed.pid("t/s"), pid);

    apply(&host, &["--var", "image=localhost/small", "--timeout", "2m"], 0);
    assert_eq!(host.bed.state("t/s"), "up");
    let output = slow.wait_with_output().expect("the first apply exits");
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
    assert!(!output.status.success() && text.contains("another change is waiting"), "{text}");
    registry.wait().expect("it exits when its input is closed");
    host.shut_down();
}

#[test]
fn a_container_may_provide_the_program_of_a_later_service() {
    let mut host = Host::podman().with_networks();
    host.bed.write("source", "#!/bin/sh\nexec sleep 1000\n");
    host.start(
        r#"
id           = "t"
vars.program = "one"
[[child]]
id        = "builder"
command   = ["sh", "-c", "trap exit TERM; busybox cp /test/source /test/${program}; busybox chmod +x /test/${program}; echo built; sleep 1000 & wait"]
ready.log = "built"
container = { engine = "ENGINE", image = "localhost/small", network = "none", mounts = ["${dir}:/test"] }
[[child]]
id      = "web"
command = "./${program}"
"#,
    );
    host.bed.wait_until_up();
    let pid = host.bed.pid("t/web");

    apply(&host, &["--var", "program=two"], 0);
    assert_ne!(host.bed.pid("t/web"), pid);
    host.shut_down();
}
