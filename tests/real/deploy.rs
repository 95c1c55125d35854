//! Tests good and bad deploys of PostgreSQL, a migration, gunicorn on a `listen` socket and a
//! worker pool, under a request loop.

use std::fs::{self, Permissions};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::support::bed::{Bed, free_port};
use crate::support::wait;

/// Returns the body of a successful response.
fn get(port: u16) -> io::Result<String> {
    let mut stream = TcpStream::connect(("127.0.0.1", port))?;
    stream.set_read_timeout(Some(wait::long_timeout()))?;
    stream.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
    let mut response = String::new();
    stream.read_to_string(&mut response)?;
    match response.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") => Ok(body.to_owned()),
        _ => Err(io::Error::other(format!("unexpected response {response:?}"))),
    }
}

/// Applies the tree with a new value of a variable, checks the exit code, and returns the output.
#[track_caller]
fn deploy(bed: &Bed, variable: &str, flags: &[&str], code: i32) -> String {
    let out = bed.client(&[&["apply", "--var", variable], flags].concat());
    let text = String::from_utf8_lossy(&[out.stdout, out.stderr].concat()).into_owned();
    assert_eq!(out.status.code(), Some(code), "{text}");
    text
}

/// Starts an apply in the background.
fn pipeline(bed: &Bed, release: &str) -> Child {
    let mut command = bed.command();
    command.args(["apply", "--var", &format!("release={release}"), "--rollback"]);
    command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("the program starts")
}

/// Waits until a pipeline reports that it is waiting, which it does after two seconds.
fn wait_until_queued(pipeline: &mut Child) {
    let mut start = [0; 7];
    pipeline.stderr.as_mut().expect("a pipe").read_exact(&mut start).expect("a message");
    assert_eq!(&start, b"waiting");
}

#[track_caller]
fn assert_exit(pipeline: Child, allowed: &[i32]) {
    let out = pipeline.wait_with_output().expect("the pipeline exits");
    assert!(out.status.code().is_some_and(|code| allowed.contains(&code)), "{out:?}");
}

/// Two pipelines deploy at the same time. The application fails every request if its own migration
/// has not run.
fn overlap_pipelines(bed: &Bed, serves: impl Fn(&str)) {
    // The second pipeline waits for the migration of the first, and a retry of the second joins it.
    let slow = bed.write("v3.slow", "");
    let first = pipeline(bed, "v3");
    bed.wait("the migration", |bed| {
        bed.client_ok(&["logs", "shop/migrate"]).contains("a large table")
    });
    let (mut second, mut retry) = (pipeline(bed, "v4"), pipeline(bed, "v4"));
    wait_until_queued(&mut second);
    wait_until_queued(&mut retry);
    serves("v2 3");
    fs::remove_file(slow).expect("the file exists");
    assert_exit(first, &[0, 75]);
    assert_exit(second, &[0]);
    assert_exit(retry, &[0]);
    serves("v4 5");

    // A fix supersedes a release that never becomes ready, and the clients that were queued
    // meanwhile get their responses.
    let hanging = pipeline(bed, "hanging-web");
    bed.wait("the release to hang", |bed| bed.state("shop/web") == "starting");
    assert_exit(pipeline(bed, "v5"), &[0]);
    assert_exit(hanging, &[75]);
    serves("v5 7");
    bed.client_ok(&["rollback", "shop"]);
    serves("v4 7");
}

#[test]
fn no_request_is_refused_during_good_and_bad_deploys() {
    let versions = fs::read_dir("/usr/lib/postgresql").expect("PostgreSQL is installed");
    let postgres =
        versions.flatten().map(|version| version.path().join("bin")).max().expect("a version");
    let (mut bed, port) = (Bed::new(), free_port());
    fs::set_permissions(bed.path(), Permissions::from_mode(0o755))
        .expect("the user postgres may enter");
    bed.write("app.py", include_str!("deploy/app.py"));
    bed.write("site.toml", include_str!("deploy/site.toml"));
    bed.run(&[
        "site.toml",
        "--var",
        &format!("port={port}"),
        "--var",
        &format!("postgres={}", postgres.display()),
    ]);
    bed.wait_within(wait::long_timeout(), "the site", |bed| {
        bed.client(&["is-up"]).status.success()
    });
    let database = bed.pid("shop/db");
    let serves = |expected: &str| assert_eq!(get(port).expect("a response"), expected);
    serves("v1 1");

    let stop = Arc::new(AtomicBool::new(false));
    let stopped = stop.clone();
    let requests = thread::spawn(move || {
        std::iter::from_fn(|| (!stopped.load(Ordering::Relaxed)).then(|| get(port)))
            .collect::<io::Result<Vec<String>>>()
    });

    deploy(&bed, "release=v2", &[], 0);
    serves("v2 2");

    let processes = || ["shop/web", "shop/worker0", "shop/worker1"].map(|path| bed.pid(path));
    let before = processes();
    let text = deploy(&bed, "release=bad-migration", &[], 1);
    assert!(text.contains("nothing was changed") && text.contains("ALTER TABLE missing"), "{text}");
    assert_eq!(processes(), before);
    serves("v2 2");

    // The socket stays open while the web server is parked, so its clients wait for the undo.
    let text = deploy(&bed, "release=bad-web", &[], 1);
    assert!(
        text.contains("no module named payments") && text.contains("shop/web is parked"),
        "{text}"
    );
    TcpStream::connect(("127.0.0.1", port)).expect("the connection is queued");
    bed.client_ok(&["apply", "--undo"]);
    serves("v2 3");

    let second_worker = bed.pid("shop/worker1");
    let text = deploy(&bed, "worker=bad-worker", &["--rollback"], 1);
    assert!(text.contains("no such job type") && text.contains("; rolled back"), "{text}");
    assert_eq!(bed.pid("shop/worker1"), second_worker, "the rollout stopped at the first worker");
    serves("v2 3");

    overlap_pipelines(&bed, serves);

    // Use a limit in the tree file instead of `--timeout`, so that a slow machine does not make the
    // rollback time out as well.
    let site = include_str!("deploy/site.toml")
        .replace("ready.notify = true", "ready = { notify = true, within = \"2s\" }");
    bed.write("site.toml", &site);
    let text = deploy(&bed, "release=hanging-web", &["--rollback"], 1);
    assert!(text.contains("not ready in time") && text.contains("; rolled back"), "{text}");
    serves("v4 8");

    stop.store(true, Ordering::Relaxed);
    let responses =
        requests.join().expect("the request loop ends").expect("every request succeeds");
    assert!(responses.iter().any(|body| body.starts_with("v2 ")), "{responses:?}");
    assert_eq!(bed.pid("shop/db"), database);
    bed.client_ok(&["is-up"]);
    bed.stop();
}
