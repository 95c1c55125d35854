//! Tests what the cookie and the token of a login open, and what a logout ends.

use std::io::{Read, Write};
use std::net::TcpStream;

use super::{Console, TREE, create_accounts};
use crate::support::bed::{Bed, free_port};
use crate::support::wait;

const LOGIN: &str = r#"{"name":"ana","password":"ana"}"#;

#[test]
fn the_cookie_alone_opens_nothing() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &["--set", &create_accounts(&bed)]);
    let [cookie, token] = console.log_in(LOGIN);
    let [_, other_token] = console.log_in(r#"{"name":"vic","password":"vic"}"#);
    let generation = bed.generation("t/b");

    for request in [
        "GET /session",
        "GET /live",
        "GET /logs",
        "GET /metrics",
        "GET /changes",
        "GET /poll/0",
        "GET /v1/status",
        "POST /v1/restart?path=t/b",
    ] {
        let incomplete: [&[&str]; 3] = [&[&cookie], &[&token], &[&cookie, &other_token]];
        for headers in incomplete {
            assert_eq!(console.status(request, headers), 401, "{request} {headers:?}");
        }
    }
    assert_eq!(bed.generation("t/b"), generation);
    assert_eq!(console.request("GET /session", &[&cookie, &token], "").json()["name"], "ana");
    drop(console);
    bed.stop();
}

#[test]
fn a_logout_ends_the_open_streams_of_that_login_only() {
    let bed = Bed::up(TREE);
    let console = Console::start(&bed, &["--set", &create_accounts(&bed)]);
    let open = |path: &str, [cookie, token]: &[String; 2]| {
        let address = console.address();
        let mut stream = TcpStream::connect(address).expect("the console listens");
        let headers = format!("Host: {address}\r\nConnection: close\r\n{cookie}\r\n{token}");
        write!(stream, "GET {path} HTTP/1.1\r\n{headers}\r\n\r\n").expect("the request is sent");
        let mut status = [0; 12];
        stream.read_exact(&mut status).expect("the console answers");
        assert_eq!(&status, b"HTTP/1.1 200", "{path}");
        stream.set_nonblocking(true).expect("the socket is open");
        stream
    };
    // Reading a stream that is still open fails with `WouldBlock`.
    let has_ended = |mut stream: &TcpStream| stream.read_to_end(&mut Vec::new()).is_ok();

    let (ended, kept) = (console.log_in(LOGIN), console.log_in(LOGIN));
    let paths = ["/live", "/logs?follow=true", "/v1/logs?follow=true", "/v1/events?follow=true"];
    let streams = paths.map(|path| (path, open(path, &ended), open(path, &kept)));
    assert_eq!(console.status("POST /logout", &[&ended[0], &ended[1]]), 200);

    for (path, ended, _) in &streams {
        wait::until(&format!("{path} to end"), || has_ended(ended));
    }
    for (path, _, kept) in &streams {
        assert!(!has_ended(kept), "{path} of the other login has ended");
    }
    drop(console);
    bed.stop();
}

#[test]
fn a_stored_login_whose_cookie_could_fetch_its_token_is_not_resumed() {
    let bed = Bed::new();
    let accounts = create_accounts(&bed);
    let port = free_port();
    let start = || {
        let address = format!("127.0.0.1:{port}");
        Console::listening_on(&bed, &address, &["--set", &accounts], |command| {
            command.env_remove("STATE_DIRECTORY")
        })
    };
    let [cookie, token] = start().log_in(LOGIN);
    assert_eq!(start().status("GET /session", &[&cookie, &token]), 200);

    // Release 0.10 stored each session under the hash of its cookie.
    let file = format!("web-sessions-{port}");
    let stored: serde_json::Value = serde_json::from_str(&bed.read(&file)).expect("it is JSON");
    let session = &stored["sessions"][0];
    bed.write(&file, &format!("{{{}:{session}}}", session["id"]));
    assert_eq!(start().status("GET /session", &[&cookie, &token]), 401);
}
