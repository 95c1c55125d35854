//! Replays to today's daemon the bytes that a release's `attach` and `exec` sent.

use std::fs;
use std::io::{self, Read, Write};
use std::net::Shutdown;
use std::os::unix::net::{UnixListener, UnixStream};
use std::sync::mpsc;
use std::thread;

use super::{recording, releases_with};
use crate::support::bed::Bed;
use crate::support::{console, wait};

/// Runs a client through a relay, and returns what it sent on the connection that it upgraded.
fn capture(bed: &Bed, args: &[&str]) -> Vec<u8> {
    let directory = tempfile::tempdir().expect("a temporary directory can be made");
    let relay = directory.path().join("relay");
    let listener = UnixListener::bind(&relay).expect("the relay can listen");
    let (socket, (sender, connections)) = (bed.socket(), mpsc::channel());
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let mut daemon = UnixStream::connect(&socket).expect("woodward listens");
            let [mut from, mut to] =
                [&daemon, &client].map(|end| end.try_clone().expect("a descriptor"));
            thread::spawn(move || {
                io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Write))
            });
            let sender = sender.clone();
            thread::spawn(move || {
                let (mut sent, mut piece) = (Vec::new(), [0; 4096]);
                while let Ok(length @ 1..) = client.read(&mut piece) {
                    sent.extend(&piece[..length]);
                    daemon.write_all(&piece[..length]).ok();
                }
                daemon.shutdown(Shutdown::Write).ok();
                sender.send(sent).ok();
            });
        }
    });
    bed.command()
        .env("WOODWARD_SOCKET", relay)
        .args(args)
        .output()
        .expect("the program can be started");
    let request = format!("POST /v1/{}", args[0]);
    wait::until_some("the upgraded connection", || {
        connections.try_iter().find(|sent| sent.starts_with(request.as_bytes()))
    })
}

/// Sends a recorded request and then its frames. Returns the connection, from which the daemon's
/// frames can be read.
fn replay(bed: &Bed, sent: &[u8]) -> UnixStream {
    let end =
        sent.windows(4).position(|bytes| bytes == b"\r\n\r\n").expect("a request has a head") + 4;
    let mut stream = UnixStream::connect(bed.socket()).expect("woodward listens");
    stream.set_read_timeout(Some(wait::timeout())).expect("a timeout can be set");
    stream.write_all(&sent[..end]).expect("it reads");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("it responds");
        head.extend(byte);
    }
    assert!(head.starts_with(b"HTTP/1.1 101"), "{}", String::from_utf8_lossy(&head));
    stream.write_all(&sent[end..]).expect("it reads");
    stream
}

/// Returns the payloads of the frames of one kind, up to and including the first frame of kind
/// `last`.
fn payloads(stream: &mut UnixStream, kind: u8, last: u8) -> String {
    let mut text = String::new();
    loop {
        let mut header = [0; 5];
        stream.read_exact(&mut header).expect("the daemon sends another frame");
        let [found, length @ ..] = header;
        let mut payload = vec![0; u32::from_be_bytes(length) as usize];
        stream.read_exact(&mut payload).expect("the frame is complete");
        assert_ne!(found, b'P', "{}", String::from_utf8_lossy(&payload));
        if found == kind {
            text += &String::from_utf8_lossy(&payload);
        }
        if found == last {
            return text;
        }
    }
}

#[test]
fn a_released_client_can_type_into_a_console_and_execute_a_command() {
    let bed = Bed::up(&console::tree(""));
    if let Some(release) = recording() {
        let exec = ["exec", "plain", "--", "sh", "-c", "echo $WOODWARD_PATH; exit 7"];
        for args in [&["attach", "ioc", "--send", "hello"][..], &exec] {
            let file = release.join(args[0]).with_extension("stream");
            fs::write(file, capture(&bed, args)).expect("the file is writable");
        }
        return;
    }
    for release in releases_with("attach.stream") {
        let sent = |file| fs::read(release.join(file)).expect("the recording can be read");
        let answers = |bed: &Bed| bed.client_ok(&["logs", "ioc"]).matches("got [hello]").count();
        let before = answers(&bed);
        let mut attached = replay(&bed, &sent("attach.stream"));
        payloads(&mut attached, b'Y', b'A');
        bed.wait("the service to answer", |bed| answers(bed) > before);
        assert_eq!(payloads(&mut replay(&bed, &sent("exec.stream")), b'O', b'X'), "t/plain\n");
        assert_eq!(payloads(&mut replay(&bed, &sent("exec.stream")), b'X', b'X'), "7");
    }
    bed.stop();
}
