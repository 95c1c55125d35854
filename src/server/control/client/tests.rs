//! Tests of the client against sockets that respond, hang or disconnect.

use tokio::net::UnixStream;

use super::request::{RequestError, TIMEOUT};
use super::*;
use crate::control::api::Daemon;

#[test]
fn an_unknown_path_reports_the_unresponsive_daemon() {
    let runtime = Builder::new_current_thread().build().unwrap();
    let silent =
        RequestError::TimedOut(TIMEOUT, None).into_problem(Path::new("/run/woodward/acs.sock"));
    let client = Client {
        runtime,
        endpoints: Vec::new(),
        silent: Some(silent.clone()),
        connections: Connections::default(),
    };
    assert_eq!(client.locate("acs").unwrap_err(), silent);
}

#[test]
fn changes_need_a_full_path_while_a_daemon_is_unresponsive() {
    use std::io::{Read, Write};

    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("w.sock");
    let listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let _ = stream.read(&mut [0; 4096]);
            let found = r#"{"paths":["shop/web"],"nearest":null}"#;
            let _ =
                write!(stream, "HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n{found}", found.len());
        }
    });

    let daemon =
        r#"{"woodward":"0.1.0","pid":1,"host":"h","started":"","trees":["shop"],"dropped":0}"#;
    let daemon: Daemon = serde_json::from_str(daemon).unwrap();
    let silent = Some(
        RequestError::TimedOut(TIMEOUT, None).into_problem(Path::new("/run/woodward/site.sock")),
    );
    let runtime = Builder::new_current_thread().enable_all().build().unwrap();
    let mut client = Client {
        runtime,
        endpoints: vec![Endpoint { socket, daemon }],
        silent,
        connections: Connections::default(),
    };

    let path = |found: Result<(&Endpoint, String), Failure>| found.map(|(_, path)| path);
    assert_eq!(path(client.locate("web")).unwrap(), "shop/web");
    assert_eq!(path(client.locate_to_change("shop/web")).unwrap(), "shop/web");
    let problem = path(client.locate_to_change("web")).unwrap_err();
    assert!(problem.hint.is_some_and(|hint| hint.contains("shop/web")), "{}", problem.message);

    client.silent = None;
    assert_eq!(path(client.locate_to_change("web")).unwrap(), "shop/web");
}

#[tokio::test]
async fn discovery_finds_responsive_daemons_and_names_hung_ones() {
    use nix::sys::socket::{
        AddressFamily, Backlog, SockFlag, SockType, UnixAddr, bind, listen, socket,
    };
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    let dir = tempfile::tempdir().unwrap();
    let listener = tokio::net::UnixListener::bind(dir.path().join("b.sock")).unwrap();
    tokio::spawn(async move {
        let daemon = r#"{"woodward":"","pid":1,"host":"","started":"","trees":["b"],"dropped":0}"#;
        while let Ok((mut stream, _)) = listener.accept().await {
            let _ = stream.read_buf(&mut Vec::with_capacity(4096)).await;
            let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", daemon.len());
            let _ = stream.write_all((head + daemon).as_bytes()).await;
        }
    });

    let _hangs = std::os::unix::net::UnixListener::bind(dir.path().join("a.sock")).unwrap();
    // This daemon has hung for so long that its listen backlog is full.
    let full = dir.path().join("c.sock");
    let listener =
        socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None).unwrap();
    bind(std::os::fd::AsRawFd::as_raw_fd(&listener), &UnixAddr::new(&full).unwrap()).unwrap();
    listen(&listener, Backlog::new(0).unwrap()).unwrap();
    let mut waiting = Vec::new();
    while let Ok(stream) = UnixStream::connect(&full).await {
        waiting.push(stream);
    }

    let runtime = vec![dir.path().to_owned()];
    let host = Host { uid: 0, runtime, named: true, others: Vec::new(), state: None };
    let Answers { endpoints, silent } = look(None, &host).await.unwrap();
    assert_eq!(endpoints.iter().map(|one| &one.daemon.trees[0]).collect::<Vec<_>>(), ["b"]);
    let silent = silent.unwrap();
    let named: Vec<bool> =
        silent.message.lines().map(|line| line.ends_with(".sock: silent for 2s")).collect();
    assert_eq!((named, silent.code), (vec![true, true], Code::TryAgain), "{}", silent.message);
}

#[tokio::test]
async fn a_daemon_exit_during_streaming_is_a_lost_connection() {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("w.sock");
    let listener = tokio::net::UnixListener::bind(&socket).unwrap();
    for answer in ["", "HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n3\r\n{}\n\r\n"] {
        let (lines, _kept) = mpsc::channel(8);
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_buf(&mut Vec::with_capacity(4096)).await.unwrap();
            stream.write_all(answer.as_bytes()).await.unwrap();
        };
        let (followed, ()) =
            tokio::join!(forward(&socket, requests::Logs::default().following(), &lines), serve);
        let problem = followed.unwrap_err();
        assert!(
            problem.message.starts_with("lost the connection to the daemon")
                && problem.hint.is_some(),
            "{problem:?}"
        );
        assert_eq!(problem.code, Code::TryAgain);
    }
}

#[test]
fn special_characters_are_percent_encoded() {
    assert_eq!(encode("acs/bl:MOUNT"), "acs/bl:MOUNT");
    assert_eq!(encode("pool/w#1"), "pool/w%231");
    assert_eq!(encode("a b&c=ä"), "a%20b%26c%3D%C3%A4");
}
