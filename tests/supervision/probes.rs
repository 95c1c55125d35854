//! Tests of the requests that probes send, the responses they accept, and the handling of their
//! output.

use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};

use crate::support::bed::Bed;
use crate::support::wait;

/// Starts a service whose readiness probe requests `path` from the returned listener.
fn probed(path: &str) -> (Bed, TcpListener) {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
    listener.set_nonblocking(true).expect("a listener");
    let url = format!("http://{}{path}", listener.local_addr().expect("an address"));
    let keys = format!("command = \"sleep 1000\"\nready = {{ http = \"{url}\", within = \"1h\" }}");
    (Bed::started(&format!("id = \"t\"\n[[child]]\nid = \"a\"\n{keys}\n")), listener)
}

/// Accepts one request if there is one, and returns its path.
fn request(listener: &TcpListener) -> Option<(TcpStream, String)> {
    let (stream, _) = listener.accept().ok()?;
    let head: Vec<String> = BufReader::new(&stream)
        .lines()
        .map_while(Result::ok)
        .take_while(|line| !line.is_empty())
        .collect();
    Some((stream, head.first()?.split(' ').nth(1)?.to_owned()))
}

#[test]
fn a_redirect_is_followed_and_the_last_result_is_shown() {
    let (bed, listener) = probed("?full=1");
    let serve = |status: u16| {
        while let Some((mut stream, path)) = request(&listener) {
            let status = if path == "/?full=1" { 301 } else { status };
            // The probe may have timed out on a loaded machine, and then it tries again.
            let _ = stream
                .write_all(format!("HTTP/1.1 {status} X\r\nLocation: /health/\r\n\r\n").as_bytes());
        }
    };
    bed.wait("`why` to show the status", |bed| {
        serve(503);
        let why = bed.client_ok(&["why", "a"]);
        why.split_whitespace()
            .collect::<Vec<_>>()
            .join(" ")
            .contains("(redirected to /health/: status 503)")
    });
    assert_eq!(bed.state("t/a"), "starting");
    bed.wait("`status` to show the status", |bed| {
        serve(503);
        bed.client_ok(&["status"]).contains("503)")
    });
    bed.wait("readiness", |bed| {
        serve(200);
        bed.state("t/a") == "up"
    });
    bed.stop();
}

#[test]
fn the_body_of_a_response_is_read_before_the_connection_is_closed() {
    let (bed, listener) = probed("/health");
    // The probe gives up on a slow body, so a stalled test needs another attempt.
    wait::until("a response that is read to its end", || {
        let Some((mut stream, _)) = request(&listener) else { return false };
        let mut is_written = true;
        for part in ["HTTP/1.1 503 Busy\r\n", "Content-Length: 4\r\n\r\n", "no", "pe"] {
            // A request to the daemon gives the probe time to handle the previous part.
            bed.status();
            is_written &= stream.write_all(part.as_bytes()).is_ok();
        }
        is_written && stream.read(&mut [0]).is_ok_and(|length| length == 0)
    });
    bed.stop();
}

#[test]
fn only_the_output_of_failed_checks_is_logged() {
    let bed = Bed::up(
        r#"
id = "t"
[[child]]
id      = "a"
command = ["sh", "-c", "echo own line; exec sleep 1000"]
ready   = { exec = "echo READY" }
health  = { exec = ["sh", "-c", "if [ -e ${dir}/bad ]; then echo LOADING >&2; exit 1; fi; echo PONG"], every = "100ms", misses = 100 }
"#,
    );
    bed.wait("a good check", |bed| bed.row("t/a")["health"]["good"].as_u64() > Some(0));
    bed.write("bad", "");
    bed.wait("the reason", |bed| {
        bed.row("t/a")["health"]["last_failure"]["text"]
            .as_str()
            .is_some_and(|text| text.ends_with("sh: exit 1: LOADING"))
    });
    let log = bed.client_ok(&["logs", "-n", "1000", "a"]);
    assert!(log.contains("own line") && log.contains("LOADING") && !log.contains("READY"), "{log}");
    // A check that is killed at its timeout counts as failed, even if it has printed PONG.
    let health = &bed.row("t/a")["health"];
    let missed =
        health["asked"].as_u64().zip(health["good"].as_u64()).map(|(asked, good)| asked - good);
    assert!(Some(log.matches("PONG").count() as u64) < missed, "{log}");
    bed.stop();
}
