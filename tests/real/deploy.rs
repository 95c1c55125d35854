//! Tests good and bad deploys of PostgreSQL, a migration, gunicorn on a `listen` socket and a worker pool,
//! under a request loop.

use std::fs::{self, Permissions};
use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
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

#[test]
fn no_request_is_refused_during_good_and_bad_deploys() {
    let versions = fs::read_dir("/usr/lib/postgresql").expect("PostgreSQL is installed");
    let postgres = versions.flatten().map(|version| version.path().join("bin")).max().expect("a version");
    let (mut bed, port) = (Bed::new(), free_port());
    fs::set_permissions(bed.path(), Permissions::from_mode(0o755)).expect("the user postgres may enter");
    bed.write("app.py", include_str!("deploy/app.py"));
    bed.write("site.toml", include_str!("deploy/site.toml"));
    bed.run(&[
        "site.toml",
        "--var",
        &format!("port={port}"),
        "--var",
        &format!("postgres={}", postgres.display()),
    ]);
    bed.wait_within(wait::long_timeout(), "the site", |bed| bed.client(&["is-up"]).status.success());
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
    assert!(text.contains("no module named payments") && text.contains("shop/web is parked"), "{text}");
    TcpStream::connect(("127.0.0.1", port)).expect("the connection is queued");
    bed.client_ok(&["apply", "--undo"]);
    serves("v2 3");

    let second_worker = bed.pid("shop/worker1");
    let text = deploy(&bed, "worker=bad-worker", &["--rollback"], 1);
    assert!(text.contains("no such job type") && text.contains("; rolled back"), "{text}");
    assert_eq!(bed.pid("shop/worker1"), second_worker, "the rollout stopped at the first worker");
    serves("v2 3");

    // Use a limit in the tree file instead of `--timeout`, so that a slow machine does not make the rollback
    // time out as well.
    let site = include_str!("deploy/site.toml")
        .replace("ready.notify = true", "ready = { notify = true, within = \"2s\" }");
    bed.write("site.toml", &site);
    let text = deploy(&bed, "release=hanging-web", &["--rollback"], 1);
    assert!(text.contains("not ready in time") && text.contains("; rolled back"), "{text}");
    serves("v2 4");

    stop.store(true, Ordering::Relaxed);
    let responses = requests.join().expect("the request loop ends").expect("every request succeeds");
    assert!(responses.iter().any(|body| body.starts_with("v2 ")), "{responses:?}");
    assert_eq!(bed.pid("shop/db"), database);
    bed.client_ok(&["is-up"]);
    bed.stop();
}
