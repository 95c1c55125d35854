//! Tests against fake etcd servers that send garbage, hang, disconnect and lie, which a real etcd
//! does too rarely.

mod renewal;

use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::{Instant, sleep, timeout};
use woodward_engine::cluster::{Answer, Key, Timing, Transaction, Value, Write};
use woodward_model::util::sync::Locked;

use super::fault::MemberFault;
use super::gateway::{RANGE, base64};
use super::member::LOGIN_TIMEOUT;
use super::{Etcd, Settings, User};
use crate::cluster::store::{Store, StoreError, Watched};

/// How a fake server responds to a request.
enum Reply {
    /// Responds with this JSON.
    Json(String),
    /// Writes these raw bytes and closes the connection.
    Raw(Vec<u8>),
    /// Streams these chunks, then stays silent.
    Stream(Vec<String>),
    /// Responds with this JSON after a delay.
    DelayedJson(Duration, String),
    /// Never responds.
    Hang,
}

type Script = Arc<dyn Fn(&str, &str, usize) -> Reply + Send + Sync>;

/// A fake etcd member. Its script chooses the reply from the path, the body, and the number of
/// earlier requests to that path.
#[derive(Clone)]
struct Fake {
    url: String,
    requests: Arc<Mutex<Vec<(String, String)>>>,
}

impl Fake {
    async fn new(script: impl Fn(&str, &str, usize) -> Reply + Send + Sync + 'static) -> Fake {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let url = format!("http://{}", listener.local_addr().expect("an address"));
        let fake = Fake { url, requests: Arc::default() };
        let script: Script = Arc::new(script);
        let this = fake.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(this.clone().serve(stream, script.clone()));
            }
        });
        fake
    }

    async fn serve(self, mut stream: TcpStream, script: Script) {
        while let Some((path, body)) = read_request(&mut stream).await {
            let before = self.count(&path);
            self.requests.locked().push((path.clone(), body.clone()));
            match script(&path, &body, before) {
                Reply::Json(text) => write_json(&mut stream, &text).await,
                Reply::DelayedJson(time, text) => {
                    sleep(time).await;
                    write_json(&mut stream, &text).await;
                }
                Reply::Raw(bytes) => {
                    let _ = stream.write_all(&bytes).await;
                    return;
                }
                Reply::Stream(pieces) => {
                    let _ = stream
                        .write_all(b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\n")
                        .await;
                    for piece in pieces {
                        let chunk = format!("{:x}\r\n{piece}\r\n", piece.len());
                        let _ = stream.write_all(chunk.as_bytes()).await;
                        sleep(Duration::from_millis(5)).await;
                    }
                    std::future::pending::<()>().await;
                }
                Reply::Hang => std::future::pending().await,
            }
        }
    }

    fn count(&self, path: &str) -> usize {
        let asked = self.requests.locked();
        asked.iter().filter(|(of, _)| of == path).count()
    }

    fn bodies(&self, path: &str) -> Vec<String> {
        let asked = self.requests.locked();
        asked.iter().filter(|(of, _)| of == path).map(|(_, body)| body.clone()).collect()
    }
}

async fn write_json(stream: &mut TcpStream, text: &str) {
    let head = format!("HTTP/1.1 200 OK\r\ncontent-length: {}\r\n\r\n", text.len());
    let _ = stream.write_all((head + text).as_bytes()).await;
}

/// Reads the next request and returns its path and body.
async fn read_request(stream: &mut TcpStream) -> Option<(String, String)> {
    let mut read = Vec::new();
    loop {
        let text = String::from_utf8_lossy(&read).into_owned();
        if let Some((head, body)) = text.split_once("\r\n\r\n") {
            let length = head.lines().find_map(|line| line.strip_prefix("content-length: "));
            let length: usize = length?.parse().ok()?;
            if body.len() >= length {
                return Some((head.split(' ').nth(1)?.to_owned(), body.to_owned()));
            }
        }
        let mut piece = [0; 4096];
        match stream.read(&mut piece).await {
            Ok(0) | Err(_) => return None,
            Ok(n) => read.extend_from_slice(&piece[..n]),
        }
    }
}

const TXN: &str = "/v3/kv/txn";
const WATCH: &str = "/v3/watch";
const STATUS: &str = "/v3/maintenance/status";

/// Replies like a healthy member of cluster 7 at revision 5.
fn healthy_reply(path: &str) -> Reply {
    let header = r#""header":{"cluster_id":"7","member_id":"1","revision":"5","raft_term":"2"}"#;
    Reply::Json(match path {
        TXN => format!("{{{header},\"succeeded\":true}}"),
        _ => format!("{{{header},\"leader\":\"1\"}}"),
    })
}

fn store(fakes: &[&Fake]) -> Etcd {
    let members = fakes.iter().map(|fake| fake.url.clone()).collect();
    open(members)
}

/// Opens a store with long timeouts. Tests that depend on the timeouts use [`open_with`].
fn open(members: Vec<String>) -> Etcd {
    open_with(members, Timing::CALM.beat)
}

fn open_with(members: Vec<String>, beat: Duration) -> Etcd {
    Etcd::open(Settings { members, cluster: "c".into(), beat, user: None, tls: None })
        .expect("it can be opened")
}

fn beat() -> Transaction {
    let write = Write::Put(Key::Beat("h1".into()), Value::Beat(1));
    Transaction { conditions: Vec::new(), writes: vec![write] }
}

/// Asserts that a heartbeat succeeds. A timeout is tolerated only if the machine stalled, which
/// shows as late wake-ups of this thread, on which the fake members run too.
async fn assert_heartbeat_succeeds(store: &Etcd) {
    const TICK: Duration = Duration::from_millis(50);
    let mut beating = std::pin::pin!(store.commit(beat(), true));
    let mut late = Duration::ZERO;
    let answer = loop {
        let begun = Instant::now();
        let answer = timeout(TICK, &mut beating).await;
        late += begun.elapsed().saturating_sub(TICK);
        if let Ok(answer) = answer {
            break answer;
        }
    };
    assert!(
        answer == Answer::Done(5) || late >= Timing::CALM.beat / 2,
        "{answer:?}, {late:?} late"
    );
}

#[test]
fn alternating_connection_errors_are_logged_once() {
    let [route, silent] =
        ["no route", "no response"].map(|why| MemberFault::unreachable(false, why));
    let [login, full] = ["login failed", "it is full"].map(|why| MemberFault::refused(false, why));
    assert!(route.differs_from(None) && !silent.differs_from(Some(&route)));
    assert!(login.differs_from(Some(&route)) && full.differs_from(Some(&login)));
    assert!(!full.differs_from(Some(&full)) && route.differs_from(Some(&full)));
}

/// etcd answers status queries even for a client whose login it refuses.
#[tokio::test]
async fn a_status_response_does_not_clear_a_refused_login() {
    let says = r#"{"error":"etcdserver: user name is empty","code":3}"#;
    let refusal =
        format!("HTTP/1.1 400 Bad Request\r\ncontent-length: {}\r\n\r\n{says}", says.len())
            .into_bytes();
    let locked = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let is_locked = locked.clone();
    let member = Fake::new(move |path, _, _| {
        let refuses = path != STATUS && is_locked.load(std::sync::atomic::Ordering::Relaxed);
        if refuses { Reply::Raw(refusal.clone()) } else { healthy_reply(path) }
    });
    let store = store(&[&member.await]);
    let fault = || store.members().remove(0).fault;
    store.read().await.expect("it can be read");
    locked.store(true, std::sync::atomic::Ordering::Relaxed);
    assert!(matches!(store.read().await, Err(StoreError::Refused { .. })));
    assert!(fault().is_some_and(|why| why.contains("etcd_password_file")), "{:?}", fault());
    locked.store(false, std::sync::atomic::Ordering::Relaxed);
    assert_heartbeat_succeeds(&store).await;
    assert_eq!(fault(), None);
}

#[tokio::test]
async fn a_transaction_that_may_have_been_applied_is_never_resent() {
    let cuts = |path: &str, _: &str, _| {
        if path == TXN { Reply::Raw(Vec::new()) } else { healthy_reply(path) }
    };
    let (one, other) = (Fake::new(cuts).await, Fake::new(cuts).await);
    let store = store(&[&one, &other]);
    store.read().await.expect("it can be read");
    assert_eq!(store.commit(beat(), false).await, Answer::Unknown);
    assert_eq!(one.count(TXN) + other.count(TXN), 1);
}

#[tokio::test]
async fn a_transaction_does_not_wait_for_a_dead_member() {
    let silent = Arc::new(std::sync::atomic::AtomicBool::new(false));
    let dies = silent.clone();
    let one = Fake::new(move |path, _, _| {
        dies.fetch_or(path == TXN, std::sync::atomic::Ordering::Relaxed);
        if dies.load(std::sync::atomic::Ordering::Relaxed) {
            Reply::Hang
        } else {
            healthy_reply(path)
        }
    });
    let one = one.await;
    let other = Fake::new(|path, _, _| healthy_reply(path)).await;
    let store = store(&[&one, &other]);
    store.read().await.expect("it can be read");
    let before = one.count(STATUS);
    assert_eq!(store.commit(beat(), false).await, Answer::Unknown);
    assert!(one.count(STATUS) > before, "it was asked whether it is there");
    assert_eq!(store.commit(beat(), false).await, Answer::Done(5), "by the other one");
}

#[tokio::test]
async fn an_unsent_transaction_goes_to_another_member() {
    let sound = Fake::new(|path, _, _| healthy_reply(path)).await;
    // This socket reserves the port but does not listen.
    let closed = TcpSocket::new_v4().expect("a socket");
    closed.bind("127.0.0.1:0".parse().expect("an address")).expect("a port is free");
    let nobody = format!("http://{}", closed.local_addr().expect("an address"));
    let other = Fake::new(|path, _, _| healthy_reply(path)).await;
    let store = open(vec![nobody, sound.url.clone(), other.url.clone()]);
    assert_eq!(store.commit(beat(), false).await, Answer::Done(5));
    // The first member is not tried first again until it is healthy.
    assert_eq!(store.commit(beat(), false).await, Answer::Done(5));
    // A majority was enough to start, so the first member's fault may be recorded later.
    let fault = async {
        loop {
            match store.members().remove(0).fault {
                Some(fault) => return fault,
                None => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    let fault = timeout(crate::wait::timeout(), fault).await.expect("it is known in time");
    assert!(fault.starts_with("cannot connect: "), "{fault}");
}

#[tokio::test]
async fn garbage_responses_give_a_readable_error_and_never_a_panic() {
    let answers: [&[u8]; 12] = [
        b"",
        b"\r\n\r\n\0\0\0",
        b"220 mail.example ESMTP\r\n",
        b"HTTP/1.1 200 OK\r\ncontent-length: 6\r\n\r\n<html>",
        b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n[]",
        b"HTTP/1.1 200 OK\r\ncontent-length: 2\r\n\r\n{}",
        b"HTTP/1.1 200 OK\r\ncontent-length: 900\r\n\r\n{",
        b"HTTP/1.1 200 OK\r\ncontent-length: 40\r\n\r\n{\"header\":{\"cluster_id\":\"-1\"}}          ",
        b"HTTP/1.1 404 Not Found\r\ncontent-length: 9\r\n\r\nNot Found",
        b"HTTP/1.1 301 Moved\r\nlocation: http://x/\r\ncontent-length: 0\r\n\r\n",
        b"HTTP/1.1 500 No\r\ncontent-length: 19\r\n\r\n{\"error\":\"\\u0007\xff\"} ",
        b"HTTP/1.1 200 OK\r\ntransfer-encoding: chunked\r\n\r\nzzz\r\n",
    ];

    for answer in answers {
        let shown = String::from_utf8_lossy(answer);
        let fake = Fake::new(move |_, _, _| Reply::Raw(answer.to_vec())).await;
        let away = store(&[&fake]);
        let error = away.read().await.expect_err(&shown).to_string();
        assert!(error.starts_with("cannot ") && !error.contains(char::is_control), "{error:?}");
        assert_eq!(away.commit(beat(), false).await, Answer::Unknown, "{shown}");

        // Repeat this with a server whose status response is valid.
        let fake = Fake::new(move |path, _, _| match path {
            "/v3/maintenance/status" => healthy_reply(path),
            _ => Reply::Raw(answer.to_vec()),
        })
        .await;
        let odd = store(&[&fake]);
        assert!(odd.read().await.is_err(), "{shown}");
        for is_beat in [true, false] {
            assert_eq!(odd.commit(beat(), is_beat).await, Answer::Unknown, "{shown}");
        }
        let mut watch = odd.watch(5);
        assert!(timeout(Duration::from_millis(50), watch.recv()).await.is_err(), "{shown}");
    }
}

#[tokio::test]
async fn a_hung_member_does_not_make_heartbeats_fail() {
    let hangs =
        Fake::new(|path, _, _| if path == TXN { Reply::Hang } else { healthy_reply(path) }).await;
    let one = Fake::new(|path, _, _| healthy_reply(path)).await;
    let other = Fake::new(|path, _, _| healthy_reply(path)).await;
    let store = store(&[&hangs, &one, &other]);
    store.read().await.expect("it can be read");
    for _ in 0..12 {
        assert_heartbeat_succeeds(&store).await;
    }
    // The hung member still gets heartbeats, in case it has recovered.
    let asked = async {
        while hangs.count(TXN) <= 3 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(crate::wait::timeout(), asked).await.expect("it is asked again");
    let all =
        Fake::new(|path, _, _| if path == TXN { Reply::Hang } else { healthy_reply(path) }).await;
    let store = open(vec![all.url.clone()]);
    store.read().await.expect("it can be read");
    let begun = Instant::now();
    assert_eq!(
        timeout(crate::wait::timeout(), store.commit(beat(), true)).await,
        Ok(Answer::Unknown)
    );
    assert!(begun.elapsed() >= Timing::CALM.beat * 2);
}

#[tokio::test]
async fn an_unresolvable_name_is_reported_as_an_outage() {
    let store = open(vec!["http://nowhere.invalid".to_owned()]);
    match timeout(crate::wait::timeout(), store.read()).await.expect("it is known in time") {
        Err(StoreError::Away { member, why }) => {
            assert_eq!(member, "http://nowhere.invalid");
            assert!(why.starts_with("cannot resolve nowhere.invalid: "), "{why}");
        }
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_login_that_outlasts_its_request_serves_the_next_one() {
    const LOGIN: &str = "/v3/auth/authenticate";
    let token = || r#"{"token":"t"}"#.to_owned();
    let busy = Fake::new(move |path, _, _| match path {
        LOGIN => Reply::DelayedJson(Duration::from_millis(1500), token()),
        _ => healthy_reply(path),
    });
    let busy = busy.await;
    let user = Some(User { name: "woodward".to_owned(), password: "secret".to_owned() });
    let members = vec![busy.url.clone()];
    let beat = Timing::FAST.beat;
    let store = Etcd::open(Settings { members, cluster: "c".into(), beat, user, tls: None });
    let store = store.expect("it can be opened");
    let begun = Instant::now();
    let read = async { while store.read().await.is_err() {} };
    timeout(crate::wait::timeout(), read).await.expect("it logs in");
    // A second login is legitimate only if the first one timed out.
    assert!(
        busy.count(LOGIN) == 1 || begun.elapsed() >= LOGIN_TIMEOUT,
        "{} logins",
        busy.count(LOGIN)
    );
}

#[tokio::test]
async fn an_idle_client_uses_a_simple_token_and_replaces_a_jwt() {
    const LOGIN: &str = "/v3/auth/authenticate";
    for (token, new_logins) in [("simple.7", 0), ("head.claims.signature", 1)] {
        let member = Fake::new(move |path, _, _| match path {
            LOGIN => Reply::Json(format!(r#"{{"token":"{token}"}}"#)),
            _ => healthy_reply(path),
        });
        let member = member.await;
        let user = Some(User { name: "woodward".to_owned(), password: "secret".to_owned() });
        let members = vec![member.url.clone()];
        let beat = Timing::CALM.beat;
        let store = Etcd::open(Settings { members, cluster: "c".into(), beat, user, tls: None });
        let store = store.expect("it can be opened");
        store.use_for_keys_below("/services/");
        store.read().await.expect("it can be read");

        let (logins, reads) = (member.count(LOGIN), member.count(RANGE));
        store.keep_logged_in().await;
        assert_eq!(
            (member.count(LOGIN), member.count(RANGE)),
            (logins + new_logins, reads + 1),
            "{token}"
        );
    }
}

/// Returns a watch event in etcd's format.
fn change(key: &str, value: &str, revision: u64) -> String {
    let (key, value) = (base64(key.as_bytes()), base64(value.as_bytes()));
    format!(r#"{{"kv":{{"key":"{key}","value":"{value}","mod_revision":"{revision}"}}}}"#)
}

fn batch(events: &[String], more: &str) -> String {
    let header = r#""header":{"cluster_id":"7","member_id":"1","revision":"9"}"#;
    format!("{{\"result\":{{{header},\"events\":[{}]{more}}}}}\n", events.join(","))
}

#[tokio::test]
async fn a_watch_delivers_whole_revisions_and_resumes_after_an_error() {
    let (first, second) = ("/woodward/c/node/h1/beat", "/woodward/c/node/h2/beat");
    let events = [
        change(first, "1", 6),
        change(second, "x", 6),
        change("/woodward/c/odd", "1", 6),
        change(first, "2", 7),
    ];
    let whole = batch(&events, "");
    let (head, tail) = whole.split_at(100);
    let pieces = vec![
        batch(&[], ",\"created\":true"),
        head.to_owned(),
        tail.to_owned(),
        batch(&[change(first, "3", 8)], ",\"fragment\":true"),
        batch(&[change(second, "4", 8)], ""),
        "{\"error\":{\"grpc_code\":14,\"message\":\"etcdserver: no leader\"}}\n".to_owned(),
    ];

    let again = [batch(&[change(first, "3", 8), change(first, "5", 9)], "")];
    let lost = batch(&[], ",\"canceled\":true,\"compact_revision\":\"12\"");
    let from =
        |body: &str| [6, 9, 10].map(|n| body.contains(&format!("\"start_revision\":\"{n}\"")));
    let fake = Fake::new(move |path, body, _| match (path, from(body)) {
        // A watch that times out is reopened from the same revision, so the reply depends on the
        // revision.
        (WATCH, [true, ..]) => Reply::Stream(pieces.clone()),
        (WATCH, [_, true, _]) => {
            Reply::Stream(again.iter().cloned().chain(["nonsense\n".to_owned()]).collect())
        }
        (WATCH, _) => Reply::Stream(vec![lost.clone()]),
        // The client asks for the current revision only if the machine stalled.
        (RANGE, _) if body.contains("count_only") => Reply::Raw(Vec::new()),
        _ => healthy_reply(path),
    })
    .await;

    let store = store(&[&fake]);
    let mut watch = store.watch(5);
    let (h1, h2) = (Key::Beat("h1".into()), Key::Beat("h2".into()));
    let beat = |key: &Key, n: u64| (key.clone(), Some(Value::Beat(n)));
    let updates = [
        Watched::Changed { revision: 6, changes: vec![beat(&h1, 1), (h2.clone(), None)] },
        Watched::Changed { revision: 7, changes: vec![beat(&h1, 2)] },
        Watched::Changed { revision: 8, changes: vec![beat(&h1, 3), beat(&h2, 4)] },
        Watched::Changed { revision: 9, changes: vec![beat(&h1, 5)] },
        Watched::Lost,
    ];
    for expected in updates {
        let news = timeout(crate::wait::timeout(), watch.recv()).await.expect("it goes on");
        assert_eq!(news, Some(expected));
    }

    let mut asked: Vec<[bool; 3]> = fake.bodies(WATCH).iter().map(|body| from(body)).collect();
    asked.dedup();
    assert_eq!(asked, [[true, false, false], [false, true, false], [false, false, true]]);
}

#[tokio::test]
async fn a_stalled_watch_is_reopened_on_another_member() {
    let silent = |path: &str, _: &str, _: usize| match path {
        WATCH => Reply::Stream(vec![batch(&[], ",\"created\":true")]),
        _ => healthy_reply(path),
    };
    let (one, other) = (Fake::new(silent).await, Fake::new(silent).await);
    let store = open_with(vec![one.url.clone(), other.url.clone()], Timing::FAST.beat);
    // The store is at revision 5, and the watch has delivered nothing since 3.
    let _watch = store.watch(3);
    let tried = async {
        while one.count(WATCH) == 0 || other.count(WATCH) == 0 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(crate::wait::timeout(), tried).await.expect("both are asked in turn");
    // A store whose revision is lower than that of the watch counts as a gap.
    assert_eq!(
        timeout(crate::wait::timeout(), store.watch(8).recv()).await,
        Ok(Some(Watched::Lost))
    );
}

#[tokio::test]
async fn a_failing_watch_is_retried_with_backoff() {
    let cuts = Fake::new(
        |path, _, _| if path == WATCH { Reply::Raw(Vec::new()) } else { healthy_reply(path) },
    )
    .await;
    let store = store(&[&cuts]);
    let _watch = store.watch(5);
    sleep(Duration::from_secs(2)).await;
    // The delays are 40 ms, 80 ms and so on, up to one second.
    assert!(cuts.count(WATCH) < 12, "{} times", cuts.count(WATCH));
    let again = async {
        while cuts.count(WATCH) < 2 {
            sleep(Duration::from_millis(20)).await;
        }
    };
    timeout(crate::wait::timeout(), again).await.expect("it is tried again");
}

#[tokio::test]
async fn a_member_with_an_admin_only_status_endpoint_is_usable() {
    let refused = r#"{"code":7,"message":"etcdserver: permission denied"}"#;
    let answer =
        format!("HTTP/1.1 403 Forbidden\r\ncontent-length: {}\r\n\r\n{refused}", refused.len())
            .into_bytes();
    let secretive = Fake::new(move |path, _, _| match path {
        STATUS => Reply::Raw(answer.clone()),
        _ => healthy_reply(path),
    })
    .await;
    let store = store(&[&secretive]);
    store.read().await.expect("it can be read");
    for _ in 0..20 {
        assert_heartbeat_succeeds(&store).await;
    }
    assert_eq!(store.members().remove(0).fault, None, "it is in order");
    let asked = secretive.count(STATUS);
    assert!(asked < 8, "{asked} questions that it does not answer");
}
