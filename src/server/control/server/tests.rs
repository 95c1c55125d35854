//! Tests the server and the client against each other over real sockets.

use std::io::{BufRead, BufReader, Read, Write};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread::JoinHandle;

use nix::unistd::{User, geteuid};
use serde_json::Value;
use tokio::net::UnixListener;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::view::Row;
use woodward_host::record::{Line, Record};
use woodward_model::util::report::Code;
use woodward_runtime::Handle;
use woodward_runtime::testing::TestRuntime;

use super::*;
use crate::control::api::{Dropped, Step};
use crate::control::bind::bind;
use crate::control::client::Client;
use crate::control::places::Host;
use crate::wait;

const TREE: &str = r#"
id = "t"
[[child]]
id = "a"
command = ["sleep", "1000"]
autostart = false
[[child]]
id = "g"
  [[child.child]]
  id = "a"
  command = ["sleep", "1000"]
  autostart = false
  [[child.child]]
  id = "b"
  command = ["sleep", "1000"]
  autostart = false
"#;

/// A tree and its server, which run on a thread of their own until this is dropped.
struct TestServer {
    socket: PathBuf,
    handle: Handle,
    stop: Option<(oneshot::Sender<()>, JoinHandle<()>)>,
    _dir: Option<tempfile::TempDir>,
}

impl TestServer {
    fn start(tree: &str) -> TestServer {
        let dir = tempfile::tempdir().unwrap();
        let mut server = TestServer::on(&dir.path().join("t.sock"), tree);
        server._dir = Some(dir);
        server
    }

    fn on(socket: &Path, tree: &str) -> TestServer {
        let listener = bind(socket, None).unwrap();
        let tree = tree.to_owned();
        let (stop, stopped) = oneshot::channel();
        let (started, handle) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let runtime =
                tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
            runtime.block_on(async {
                let tree = TestRuntime::start(&tree).await;
                tree.wait("the root", |handle| {
                    let view = handle.view();
                    let up = woodward_host::record::view::State::Up;
                    view.rows().next().is_some_and(|root| root.state == up)
                })
                .await;
                started.send(tree.handle.clone()).unwrap();

                let listener = UnixListener::from_std(listener).unwrap();
                tokio::select! {
                    ended = serve(tree.handle.clone(), listener, ServerConfig::default()) => panic!("{ended:?}"),
                    _ = stopped => {}
                }
                tree.stop().await;
            });
        });
        let handle = handle.recv().unwrap();
        TestServer { socket: socket.to_owned(), handle, stop: Some((stop, thread)), _dir: None }
    }

    fn record(&self) -> &Record {
        self.handle.record()
    }

    /// Sends a request whose response has no end, and returns when the response has begun.
    fn follow(&self, request: &str) -> BufReader<UnixStream> {
        let mut stream = UnixStream::connect(&self.socket).unwrap();
        stream.set_read_timeout(Some(wait::timeout())).unwrap();
        write!(stream, "{request} HTTP/1.0\r\nHost: w\r\n\r\n").unwrap();
        let mut reader = BufReader::new(stream);
        reader.read_line(&mut String::new()).unwrap();
        reader
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        if let Some((stop, thread)) = self.stop.take() {
            drop(stop);
            thread.join().unwrap();
        }
    }
}

/// Returns a tree of services that are not started.
fn tree_of(id: &str, services: &[&str]) -> String {
    let service =
        |id: &&str| format!("[[child]]\nid = '{id}'\ncommand = 'true'\nautostart = false\n");
    let services: String = services.iter().map(service).collect();
    format!("id = '{id}'\n{services}")
}

/// Returns a host whose only socket directories are `dirs`.
fn host(dirs: &[&Path]) -> Host {
    let runtime = dirs.iter().map(|dir| dir.to_path_buf()).collect();
    Host { uid: geteuid().as_raw(), runtime, named: false, others: Vec::new(), state: None }
}

/// Sends one request as `curl` would, and returns the status line and the body of the response.
fn http(socket: &Path, request: &str) -> (String, String) {
    let mut stream = UnixStream::connect(socket).unwrap();
    stream.set_read_timeout(Some(crate::wait::timeout())).unwrap();
    write!(stream, "{request} HTTP/1.1\r\nHost: w\r\nConnection: close\r\n\r\n").unwrap();
    let mut text = String::new();
    stream.read_to_string(&mut text).unwrap();
    let (head, body) = text.split_once("\r\n\r\n").unwrap();
    (head.lines().next().unwrap().to_owned(), body.to_owned())
}

fn check(socket: &Path, request: &str, status: &str, body: &str) {
    let (head, found) = http(socket, request);
    assert!(head.contains(status), "{request}: {head}\n{found}");
    assert!(found.contains(body), "{request}: {found}");
}

#[test]
fn a_status_row_always_has_all_its_keys() {
    let served = TestServer::start(TREE);
    let (_, body) = http(&served.socket, "GET /v1/status");
    let rows: Vec<Value> = serde_json::from_str(&body).unwrap();
    assert_eq!(rows.len(), 5);
    let keys: Vec<&str> = rows[1].as_object().unwrap().keys().map(String::as_str).collect();
    let promised = "condition condition_reason dropped_lines exit generation health held kind limit next path pid reason restarts since state \
                    status_text strategy waits_for wanted";
    let missing: Vec<&str> = promised.split(' ').filter(|key| !keys.contains(key)).collect();
    assert!(missing.is_empty(), "{missing:?}");
    assert_eq!(rows[1]["pid"], Value::Null);
}

#[test]
fn responses_and_errors_are_json() {
    let served = TestServer::start(TREE);
    let s = &served.socket;
    check(s, "GET /v1", "200", "\"trees\":[\"t\"]");
    check(s, "GET /v1/status/t/g/b", "200", "\"path\":\"t/g/b\"");
    check(s, "GET /v1/status/b", "200", "\"path\":\"t/g/b\"");
    check(s, "GET /v1/up", "200", "{\"up\":true,\"missing\":[]}");
    check(s, "GET /v1/why?path=b", "200", "\"path\":\"t/g/b\"");
    served.record().note("t/a", 1, EventKind::Ready, "the last event".to_owned());
    check(s, "GET /v1/events?path=t/a&n=1", "200", "the last event");
    check(s, "GET /v1/logs?n=2", "200", "[]");
    check(s, "GET /v1/status/c", "400", "\"error\":\"cannot find c: no such path\"");
    check(s, "GET /v1/find?path=bb", "200", "\"nearest\":\"t/g/b\"");
    check(s, "GET /v1/status/a", "409", "\"paths\":[\"t/a\",\"t/g/a\"]");
    check(s, "GET /v1/why", "400", "`path=` is missing");
    check(s, "GET /v1/logs?n=many", "400", "expected a number");
    check(s, "GET /v1/up?pat=t", "400", "unknown `pat=`");
    check(s, "GET /v2/status", "400", "no such endpoint");
    check(s, "GET /v1/stop?path=b", "400", "method not allowed");
    check(s, "POST /v1/status", "400", "method not allowed");
    check(s, "POST /v1/explode?path=b", "400", "unknown command \\\"explode\\\"");
    check(s, "POST /v1/hold?path=b&for=long", "400", "expected a time such as 2h");
    check(s, "POST /v1/stop?path=a", "409", "\"hint\":\"use a longer path\"");
}

#[test]
fn malformed_http_does_not_break_the_server() {
    let served = TestServer::start(TREE);
    for nonsense in
        [&b"\x00\xff\xfe\r\n\r\n"[..], b"GET / HTTP/9.9\r\n\r\n", b"GET /%%% HTTP/1.1\r\n", b""]
    {
        let mut stream = UnixStream::connect(&served.socket).unwrap();
        stream.write_all(nonsense).unwrap();
        drop(stream);
    }
    check(&served.socket, "GET /v1", "200", "woodward");
}

#[test]
fn a_command_is_recorded_with_its_requester() {
    let served = TestServer::start(TREE);
    let hold = "POST /v1/hold?path=g/b&for=2h&text=being%20moved";
    check(&served.socket, hold, "200", "\"problem\":null");

    let name = Peer { uid: Some(geteuid().as_raw()), gid: None, name: None, rights: None }.name();
    let events = served.record().facts("t/g/b");
    let held = events.iter().find(|event| event.event_kind() == EventKind::Held).unwrap();
    assert!(held.text.contains(&name) && held.text.contains("being moved"), "{}", held.text);
}

#[test]
fn a_failed_start_returns_its_reason_and_its_own_output() {
    let served = TestServer::start(
        "id = 't'\n[[child]]\nid = 'a'\nautostart = false\nrestart = 'temporary'\nready.log = 'never'\n\
         command = ['sh', '-c', 'echo no device; exit 42']\n",
    );
    let (_, body) = http(&served.socket, "POST /v1/start?path=t/a");
    let json = |text: &str| serde_json::from_str::<Step>(text).ok();
    let steps: Vec<Step> = body.lines().filter_map(json).collect();
    let Some(Step::Outcome { problem: Some(problem), lines, .. }) = steps.last() else {
        panic!("{body}");
    };
    assert!(
        problem.message.starts_with("cannot start t/a: ") && problem.message.contains("exit 42")
    );
    let output: Vec<&str> = lines.iter().map(|line| line.text.as_str()).collect();
    assert_eq!((problem.code, output), (Code::Failed, vec!["no device"]));
}

#[test]
fn a_no_wait_request_still_reports_a_refusal() {
    let served = TestServer::start(TREE);
    let restart = "POST /v1/restart?path=t/a&no_wait=true";
    check(&served.socket, restart, "200", "\"hint\":\"woodward start t/a\"");
    check(&served.socket, "POST /v1/start?path=t/a&no_wait=true", "200", "\"problem\":null");
}

#[test]
fn an_instance_with_missing_arguments_is_a_usage_error() {
    let served = TestServer::start(
        "id = 't'\n[[child]]\nid = 'pool'\nstrategy = 'simple_one_for_one'\n\
         [child.template]\nid = 'w'\ncommand = ['sleep', '${arg.seconds}']\n",
    );
    check(&served.socket, "POST /v1/start?path=t/pool&arg.x=1", "200", "\"code\":64");
}

#[test]
fn only_the_same_user_and_root_have_access() {
    let may = |uid: Option<u32>| {
        Peer { uid, gid: Some(7), name: None, rights: None }.is_allowed(1000, None)
    };
    assert!(may(Some(1000)) && may(Some(0)));
    assert!(!may(Some(1001)) && !may(None));
}

#[test]
fn members_of_the_socket_group_have_access() {
    let may = |uid, gid| {
        Peer { uid: Some(uid), gid: Some(gid), name: None, rights: None }
            .is_allowed(1000, Some(Gid::from_raw(50)))
    };
    assert!(may(1001, 50) && may(1000, 7));
    assert!(!may(1001, 7));
    // The user's group list counts too: the user `daemon` is in its own group, whatever the group
    // ID of the process is.
    let Ok(Some(daemon)) = User::from_name("daemon") else {
        panic!("every system has a user daemon")
    };
    let peer = Peer { uid: Some(daemon.uid.as_raw()), gid: Some(4711), name: None, rights: None };
    assert!(peer.is_allowed(1000, Some(daemon.gid)));
}

#[test]
fn a_follower_gets_stored_and_new_lines_exactly_once() {
    let served = TestServer::start(
        "id = 't'\n[[child]]\nid = 'a'\n\
         command = ['sh', '-c', 'n=0; while :; do n=$((n + 1)); echo $n; sleep 0.01; done']\n",
    );
    wait::until("three lines", || served.record().lines(&["t".to_owned()], 3).len() == 3);

    let lines = served.follow("GET /v1/logs?n=3&follow=true").lines();
    let lines = lines.filter_map(|text| serde_json::from_str::<Line>(&text.unwrap()).ok());
    let numbers: Vec<u64> = lines.take(8).map(|line| line.text.parse().unwrap()).collect();
    assert_eq!(numbers, Vec::from_iter(numbers[0]..numbers[0] + 8));
}

#[test]
fn a_slow_follower_is_told_how_many_events_it_missed() {
    let served = TestServer::start(TREE);
    let reader = served.follow("GET /v1/events?path=t/a&n=0&follow=true");

    // Record more than the socket, the batches and the broadcast can hold while the client is not
    // reading. Recording never blocks.
    const EVENTS: u64 = 3000;
    for generation in 1..=EVENTS {
        served.record().note("t/a", generation, EventKind::Ready, "x".repeat(2000));
    }
    check(&served.socket, "GET /v1", "200", "woodward");

    let (mut received, mut dropped) = (0, 0);
    for text in reader.lines().map(Result::unwrap) {
        if let Ok(event) = serde_json::from_str::<FactLine>(&text) {
            received += 1;
            if event.generation == EVENTS {
                break;
            }
        } else if let Ok(gap) = serde_json::from_str::<Dropped>(&text) {
            dropped += gap.dropped;
        }
    }
    assert!(dropped > 0);
    assert_eq!(received + dropped, EVENTS);
    check(&served.socket, "GET /v1", "200", &format!("\"dropped\":{dropped}"));
}

#[test]
fn a_disconnected_follower_is_unsubscribed() {
    let served = TestServer::start(TREE);
    let before = served.record().event_followers();
    let reader = served.follow("GET /v1/events?follow=true");
    assert_eq!(served.record().event_followers(), before + 1);

    drop(reader);
    wait::until("the follower to be gone", || served.record().event_followers() == before);
}

#[test]
fn ten_thousand_rows_fit_in_one_response() {
    let served = TestServer::start(
        "id = 't'\n[[child]]\nid = 'w${n}'\neach.n = 10000\ncommand = 'true'\nautostart = false\n",
    );
    let client = Client::find(Some(&served.socket), &host(&[])).unwrap();
    let rows: Vec<Row> = client.get(&client.endpoints()[0], "/v1/status").unwrap();
    assert_eq!(rows.len(), 10_001);
}

#[test]
fn the_path_selects_the_daemon() {
    let dir = tempfile::tempdir().unwrap();
    let _one = TestServer::on(&dir.path().join("one.sock"), &tree_of("one", &["a", "x"]));
    let _two = TestServer::on(&dir.path().join("two.sock"), &tree_of("two", &["a"]));
    drop(bind(&dir.path().join("stale.sock"), None).unwrap());
    woodward_host::os::testing::wait_for_pending_execs();
    let client = Client::find(None, &host(&[dir.path()])).unwrap();
    assert_eq!(client.endpoints().len(), 2);
    let located = |asked: &str| {
        client.locate(asked).map(|(endpoint, path)| (endpoint.daemon.trees[0].clone(), path))
    };
    assert_eq!(located("x").unwrap(), ("one".to_owned(), "one/x".to_owned()));
    assert_eq!(located("two/a").unwrap(), ("two".to_owned(), "two/a".to_owned()));
    let several = located("a").unwrap_err();
    assert_eq!(
        (several.code, several.paths),
        (Code::Usage, vec!["one/a".to_owned(), "two/a".to_owned()])
    );
    assert_eq!(located("twoo").unwrap_err().hint.as_deref(), Some("did you mean two?"));
}

#[test]
fn the_same_tree_id_in_two_daemons_requires_a_socket() {
    let dir = tempfile::tempdir().unwrap();
    let _one = TestServer::on(&dir.path().join("one.sock"), &tree_of("t", &["a"]));
    let _two = TestServer::on(&dir.path().join("two.sock"), &tree_of("t", &["a"]));
    let problem = Client::find(None, &host(&[dir.path()])).err().unwrap();
    assert_eq!(problem.code, Code::Usage);
    assert!(
        problem.message.contains("one.sock") && problem.message.contains("two.sock"),
        "{}",
        problem.message
    );
    assert!(Client::find(Some(&dir.path().join("two.sock")), &host(&[])).is_ok());
}

#[test]
fn without_a_daemon_the_error_lists_the_searched_directories() {
    let dir = tempfile::tempdir().unwrap();
    drop(bind(&dir.path().join("stale.sock"), None).unwrap());
    woodward_host::os::testing::wait_for_pending_execs();
    let problem = Client::find(None, &host(&[dir.path()])).err().unwrap();
    assert_eq!(problem.code, Code::NoDaemon);
    assert!(problem.message.contains(dir.path().to_str().unwrap()), "{}", problem.message);
    let missing = dir.path().join("missing.sock");
    let problem = Client::find(Some(&missing), &host(&[])).err().unwrap();
    assert_eq!(
        (problem.code, problem.message.contains("no such socket")),
        (Code::NoDaemon, true),
        "{}",
        problem.message
    );
}

#[test]
fn the_socket_file_is_removed_when_the_server_stops() {
    let dir = tempfile::tempdir().unwrap();
    let socket = dir.path().join("t.sock");
    let served = TestServer::on(&socket, TREE);
    check(&socket, "GET /v1", "200", "woodward");

    drop(served);
    assert!(!socket.exists());
}
