//! Tests that a command tells a query that has failed from one that a daemon does not support.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::net::{UnixListener, UnixStream};
use std::process::Output;

use crate::support::bed::Bed;

const TREE: &str = "id = \"site\"\n[[child]]\nid = \"web\"\ncommand = \"sleep 1000\"\n";

/// What the small build answers for a route that it lacks.
const UNSUPPORTED: &str = "HTTP/1.0 422 Unprocessable Entity\r\n\r\n\
    {\"error\":\"this is the small build of woodward\",\"hint\":null,\"code\":1,\"paths\":[]}";

/// Runs a command through a proxy, which answers the requests for `route` with `response` and
/// passes the others on to the daemon.
fn run_with(bed: &Bed, route: &'static str, response: &'static str, args: &[&str]) -> Output {
    let directory = tempfile::tempdir().expect("a directory");
    let socket = directory.path().join("proxy.sock");
    let listener = UnixListener::bind(&socket).expect("a socket");
    let daemon = bed.socket();

    std::thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let lines = BufReader::new(&client).lines().map_while(Result::ok);
            let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
            let Some(request) = head.first() else { continue };
            if request.contains(route) {
                let _ = client.write_all(response.as_bytes());
                continue;
            }

            // With HTTP/1.0, the response ends when the connection closes.
            let mut server = UnixStream::connect(&daemon).expect("the daemon listens");
            let request = request.replace("HTTP/1.1", "HTTP/1.0");
            write!(server, "{request}\r\n\r\n").expect("the daemon reads");
            let _ = std::io::copy(&mut server, &mut client);
        }
    });
    bed.client(&[args, &["--socket", socket.to_str().expect("a path in UTF-8")]].concat())
}

#[test]
fn a_dry_run_needs_its_answers_unless_the_daemon_lacks_their_routes() {
    let bed = Bed::up(TREE);
    let dry_run = ["restart", "web", "--dry-run"];

    for route in ["/v1/impact", "/v1/refusal"] {
        let lost = run_with(&bed, route, "", &dry_run);
        assert_eq!((lost.status.code(), &*lost.stdout), (Some(75), &b""[..]), "{route}: {lost:?}");

        let lacking = run_with(&bed, route, UNSUPPORTED, &dry_run);
        assert!(lacking.status.success() && lacking.stderr.is_empty(), "{route}: {lacking:?}");
        assert_eq!(String::from_utf8_lossy(&lacking.stdout), "would restart site/web\n");
    }
    bed.stop();
}

#[test]
fn status_warns_of_the_notes_that_it_could_not_get() {
    let bed = Bed::up(TREE);

    let lost = run_with(&bed, "/v1/revisions", "", &["status"]);
    let warning = String::from_utf8_lossy(&lost.stderr);
    assert!(lost.status.success(), "{lost:?}");
    assert!(warning.starts_with("warning: cannot get the revisions: lost the"), "{warning}");

    let lacking = run_with(&bed, "/v1/revisions", UNSUPPORTED, &["status"]);
    assert!(lacking.status.success() && lacking.stderr.is_empty(), "{lacking:?}");
    bed.stop();
}

#[test]
fn a_shutdown_goes_ahead_without_the_status_and_warns() {
    let bed = Bed::up(TREE);

    let lost = run_with(&bed, "/v1/status", "", &["shutdown"]);
    let warning = String::from_utf8_lossy(&lost.stderr);
    assert!(lost.status.success(), "{lost:?}");
    assert!(warning.starts_with("warning: cannot get the services that were running"), "{warning}");
}
