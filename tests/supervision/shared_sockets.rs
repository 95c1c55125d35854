//! Instances of `each` that share a `listen` socket, and the rolling restarts that keep it served.

use std::fs;
use std::io::Read;
use std::net::TcpStream;
use std::os::unix::net::UnixStream;

use crate::support::bed::{Bed, free_port, kill};
use crate::support::daemon::kill_the_daemon;
use crate::support::wait;

/// Answers each client with its release and its PID. The release `bad` exits at its start. After
/// SIGTERM it keeps running without accepting, as if for a slow request, while `slow` exists.
const SERVER: &str = r#"import os, select, signal, socket, sys, time
release = open("release").read()
if release == "bad":
    sys.exit(1)
stops = []
signal.signal(signal.SIGTERM, lambda *_: stops.append(1))
listener = socket.socket(fileno=3)
listener.setblocking(False)
print("listening", flush=True)
while not stops:
    select.select([listener], [], [], 0.05)
    try:
        client, _ = listener.accept()
    except BlockingIOError:
        continue
    client.sendall(f"{release} {os.getpid()}".encode())
    client.close()
while os.path.exists("slow"):
    time.sleep(0.05)
"#;

pub(crate) const POOL: &str = r#"
[[child]]
id = "app${n}"
each.n = 2
command = "python3 server.py"
files = ["release"]
listen = [{ unix = "app.sock", mode = "0600" }]
ready.log = "listening"
"#;

pub(crate) fn write_first_release(bed: &Bed) {
    bed.write("server.py", SERVER);
    bed.write("release", "v1");
}

fn start(pool: &str) -> Bed {
    let bed = Bed::new();
    write_first_release(&bed);
    let bed = bed.start(&format!("id = 't'\norder = 'dependencies'\nvars.count = 2\n{pool}"));
    bed.wait_until_up();
    bed
}

/// Returns the release and the PID of the instance that answers a new client.
fn query(bed: &Bed) -> (String, i32) {
    let mut stream = UnixStream::connect(bed.path().join("app.sock")).expect("the socket is open");
    stream.set_read_timeout(Some(wait::timeout())).expect("a timeout can be set");
    let mut text = String::new();
    stream.read_to_string(&mut text).expect("an instance answers");
    let (release, pid) = text.split_once(' ').expect("two words");
    (release.to_owned(), pid.parse().expect("a PID"))
}

/// Checks that both instances of `tree` have one socket, on which `release` answers.
#[track_caller]
pub(crate) fn assert_shared(bed: &Bed, tree: &str, release: &str) {
    let [first, second] = [0, 1].map(|n| {
        let pid = bed.pid(&format!("{tree}/app{n}"));
        fs::read_link(format!("/proc/{pid}/fd/3")).expect("it has a socket")
    });
    assert_eq!(first, second);
    assert_eq!(query(bed).0, release);
}

fn deploy(bed: &Bed, release: &str) {
    bed.write("release", release);
    bed.client_ok(&["apply"]);
    assert_shared(bed, "t", release);
}

/// Deploys a broken release, and returns the PID of the instance that survives it.
fn fail_deploy(bed: &Bed) -> i32 {
    let survivor = bed.pid("t/app1");
    bed.write("release", "bad");
    assert_eq!(bed.client(&["apply"]).status.code(), Some(1));
    assert_eq!(query(bed), ("v1".to_owned(), survivor));
    survivor
}

#[test]
fn one_instance_serves_while_the_other_finishes_its_requests() {
    let bed = start(POOL);
    let second = bed.pid("t/app1");

    bed.write("slow", "");
    bed.write("release", "v2");
    bed.client_ok(&["apply", "--no-wait"]);
    bed.wait("the first stop", |bed| bed.state("t/app0") == "stopping");
    bed.wait("the other instance to answer", |bed| query(bed) == ("v1".to_owned(), second));
    assert_eq!(bed.state("t/app1"), "up");

    fs::remove_file(bed.path().join("slow")).expect("the file exists");
    bed.client_ok(&["apply"]);
    assert_shared(&bed, "t", "v2");
    bed.stop();
}

#[test]
fn the_socket_stays_open_until_its_last_instance_is_stopped() {
    let bed = start(&POOL.replace("each.n = 2", "each.n = '${count}'"));
    bed.client_ok(&["apply", "--var", "count=3"]);
    bed.client_ok(&["apply", "--var", "count=2"]);
    assert_shared(&bed, "t", "v1");

    bed.client_ok(&["stop", "app0"]);
    assert_eq!(query(&bed).1, bed.pid("t/app1"));
    bed.client_ok(&["stop", "app1"]);
    bed.wait("the socket to close", |bed| !bed.path().join("app.sock").exists());

    bed.client_ok(&["start", "app0", "app1"]);
    assert_shared(&bed, "t", "v1");
    bed.stop();
}

#[test]
fn each_instance_can_be_probed_on_a_second_socket_of_its_own() {
    let port = free_port();
    let bed = Bed::up(&format!(
        "id = 't'\n[[child]]\nid = 'app${{n}}'\neach.n = 2\ncommand = 'sleep 1000'
        listen = [{{ stream = 'localhost:{port}' }}, {{ name = 'own', unix = '${{id}}.sock', mode = '0600' }}]
        ready.unix = '${{id}}.sock'\nhealth.unix = '${{id}}.sock'"
    ));
    TcpStream::connect(("127.0.0.1", port)).expect("the shared socket is open");
    bed.stop();
}

#[test]
fn sharing_survives_an_upgrade_and_the_death_of_the_daemon_or_the_keeper() {
    let mut bed = start(POOL);
    bed.client_ok(&["upgrade"]);
    deploy(&bed, "v2");
    kill_the_daemon(&bed);
    deploy(&bed, "v3");

    // The second instance then has the only copy of the socket, and the first must get it.
    let (first, second) = (bed.pid("t/app0"), bed.pid("t/app1"));
    bed.kill_keeper();
    kill(first, libc::SIGKILL);
    bed.run(&[bed.path().join("tree.toml")]);
    bed.wait_until_up();
    assert_eq!(bed.pid("t/app1"), second);
    assert_shared(&bed, "t", "v3");
    deploy(&bed, "v4");
    bed.stop();
}

#[test]
fn a_retry_from_a_release_that_was_never_applied_leaves_the_last_good_instance() {
    let bed = start(&format!("{POOL}limit.retry_after = '200ms'"));
    let survivor = fail_deploy(&bed);
    let assert_halted = |bed: &Bed| {
        // This also waits until the first instance has been ready for a while.
        bed.client_ok(&["is-up", "app0", "--wait", "1m"]);
        assert_eq!((bed.state("t/app0"), bed.state("t/app1")), ("up".into(), "up".into()));
        assert_eq!(bed.pid("t/app1"), survivor);
    };

    bed.write("release", "unapplied");
    bed.wait("the retry", |bed| bed.state("t/app0") == "up");
    assert_halted(&bed);
    let status = bed.client_ok(&["status"]);
    assert!(status.contains("release has changed since this"), "{status}");

    bed.client_ok(&["upgrade"]);
    assert_halted(&bed);
    bed.client_ok(&["restart", "app0"]);
    assert_halted(&bed);
    bed.client_ok(&["stop", "app0"]);
    bed.client_ok(&["start", "app0"]);
    assert_halted(&bed);

    bed.client_ok(&["apply"]);
    assert_ne!(bed.pid("t/app1"), survivor);
    assert_shared(&bed, "t", "unapplied");
    bed.stop();
}

#[test]
fn a_retry_from_the_files_of_the_revision_continues_the_rolling_restart() {
    let command = "['sh', '-c', 'test ! -e outage && exec python3 server.py']";
    let pool = POOL.replace("\"python3 server.py\"", command);
    let bed = start(&format!("{pool}limit.retry_after = '200ms'"));
    let survivor = bed.pid("t/app1");

    bed.write("outage", "");
    bed.write("release", "v2");
    assert_eq!(bed.client(&["apply"]).status.code(), Some(1));
    assert_eq!(bed.pid("t/app1"), survivor);

    fs::remove_file(bed.path().join("outage")).expect("the file exists");
    bed.wait("the second instance to be replaced", |bed| {
        let row = bed.row("t/app1");
        row["state"] == "up" && row["pid"] != survivor
    });
    assert_shared(&bed, "t", "v2");
    bed.stop();
}

#[test]
fn stopping_the_failed_instance_leaves_the_last_good_instance() {
    let bed = start(POOL);
    let survivor = fail_deploy(&bed);

    bed.client_ok(&["stop", "app0"]);
    assert_eq!(query(&bed), ("v1".to_owned(), survivor));
    bed.client_ok(&["upgrade"]);
    assert_eq!(query(&bed), ("v1".to_owned(), survivor));
    kill_the_daemon(&bed);
    assert_eq!(bed.client(&["start", "app0"]).status.code(), Some(1));
    assert_eq!(query(&bed), ("v1".to_owned(), survivor));

    bed.write("release", "v1");
    bed.client_ok(&["rollback"]);
    bed.client_ok(&["start", "app0"]);
    assert_shared(&bed, "t", "v1");
    bed.stop();
}

#[test]
fn a_rollback_leaves_the_surviving_instance_alone() {
    let bed = start(POOL);
    let survivor = fail_deploy(&bed);

    bed.write("release", "v1");
    bed.client_ok(&["rollback"]);
    assert_eq!(bed.pid("t/app1"), survivor);
    assert_shared(&bed, "t", "v1");
    bed.stop();
}

#[test]
fn a_probe_of_the_shared_address_is_refused_however_it_is_spelled() {
    let bed = Bed::new();
    for (listen, probe, is_refused) in [
        ("stream = '127.0.0.1:80'", "ready.tcp = 'localhost:80'", true),
        ("stream = 'localhost:80'", "ready.http = 'http://127.0.0.1/x:81'", true),
        ("stream = '[::1]:80'", "ready.http = 'http://localhost/'", true),
        ("stream = '*:8080'", "ready.http = 'http://web.example.org:8080/'", true),
        ("stream = '0.0.0.0:80'", "ready.notify = true\nhealth.tcp = '80'", true),
        ("unix = 'a.sock', mode = '0600'", "ready.unix = '${dir}/./a.sock'", true),
        ("stream = '127.0.0.1:80'", "ready.tcp = '127.0.0.2:80'", false),
        ("stream = '*:80'", "ready.http = 'http://localhost:808${n}/'", false),
        ("datagram = '*:53'", "ready.tcp = '53'", false),
        ("stream = '*:80'", "ready.settle = '2s'", false),
    ] {
        let child = "[[child]]\nid = 'app${n}'\neach.n = 2\ncommand = 'true'";
        bed.write("t.toml", &format!("id = 't'\n{child}\nlisten = [{{ {listen} }}]\n{probe}"));
        let output = bed.command().args(["check", "t.toml"]).current_dir(bed.path()).output();
        let output = output.expect("woodward starts");

        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        assert_eq!(output.status.success(), !is_refused, "{probe}: {text}");
        assert_eq!(text.contains("another instance would answer"), is_refused, "{probe}: {text}");
    }
}

#[test]
fn only_a_supervised_unit_can_share_a_socket() {
    let bed = Bed::new();
    write_first_release(&bed);
    bed.write("t.toml", &format!("id = 't'\n{POOL}"));
    let generate = |option: &str| {
        let mut command = bed.command();
        command.args(["units", "generate", "t.toml", "--output", "units", option]);
        command.current_dir(bed.path()).output().expect("woodward starts")
    };

    for option in ["--mode=native", "--plain"] {
        let output = generate(option);
        let error = String::from_utf8_lossy(&output.stderr);
        assert!(!output.status.success() && error.contains("it shares the socket"), "{output:?}");
    }

    let output = generate("--mode=auto");
    assert!(output.status.success(), "{output:?}");
    assert!(bed.read("units/t.service").contains(" run "), "{}", bed.read("units/t.service"));
    assert!(!bed.path().join("units/t-app0.service").exists());
}
