//! Tests the store against a real etcd: transactions, watches, and the ways in which etcd can fail.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use tokio::runtime::{Builder, Runtime};
use tokio::sync::mpsc::UnboundedReceiver;
use tokio::time::{sleep, timeout};
use woodward::internal::store::etcd::{Settings, User};
use woodward::internal::store::{Snapshot, Store, StoreError, Watched, tls};
use woodward_engine::cluster::{Answer, Condition, Key, Timing, Transaction, Value, Write};

use super::store_model::Model;
use crate::support::bed::repository;
use crate::support::etcd::Etcd;
use crate::support::random::Random;
use crate::support::wait;

type Client = woodward::internal::store::etcd::Etcd;

fn runtime() -> Runtime {
    Builder::new_current_thread().enable_all().build().expect("a runtime can be made")
}

fn settings(members: Vec<String>) -> Settings {
    Settings { members, cluster: "test".into(), beat: Timing::FAST.beat, user: None, tls: None }
}

/// Returns settings with timeouts that are long enough for a busy machine.
fn long_timeouts(members: Vec<String>) -> Settings {
    Settings { beat: Duration::from_secs(10), ..settings(members) }
}

fn open(settings: Settings) -> Client {
    Client::open(settings).expect("the settings are in order")
}

fn beat_of(node: &str) -> Key {
    Key::Beat(node.into())
}

fn put(conditions: &[(&Key, u64)], key: &Key, n: u64) -> Transaction {
    let conditions =
        conditions.iter().map(|(key, revision)| Condition::At((*key).clone(), *revision)).collect();
    Transaction { conditions, writes: vec![Write::Put(key.clone(), Value::Beat(n))] }
}

/// Retries a write until it is confirmed, and returns its revision. The write may be applied more
/// than once.
async fn put_until_done(store: &dyn Store, key: &Key, n: u64, beat: bool) -> u64 {
    let tried = async {
        loop {
            match store.commit(put(&[], key, n), beat).await {
                Answer::Done(revision) => return revision,
                Answer::Refused => panic!("nothing was asked for"),
                Answer::Unknown => sleep(Duration::from_millis(20)).await,
            }
        }
    };
    timeout(wait::timeout(), tried)
        .await
        .unwrap_or_else(|_| panic!("never done: {:?}", store.members()))
}

/// Reads until it succeeds.
async fn read(store: &dyn Store) -> Snapshot {
    let tried = async {
        loop {
            match store.read().await {
                Ok(snapshot) => return snapshot,
                Err(_) => sleep(Duration::from_millis(50)).await,
            }
        }
    };
    timeout(wait::timeout(), tried)
        .await
        .unwrap_or_else(|_| panic!("never read: {:?}", store.members()))
}

async fn next(watch: &mut UnboundedReceiver<Watched>) -> Watched {
    let news = timeout(wait::timeout(), watch.recv()).await.expect("the watch says nothing");
    news.expect("the watch goes on")
}

/// Returns the notifications of a watch up to `revision`.
async fn changes_until(watch: &mut UnboundedReceiver<Watched>, revision: u64) -> Vec<Watched> {
    let mut all = Vec::new();
    loop {
        let news = next(watch).await;
        let last = matches!(news, Watched::Changed { revision: at, .. } if at >= revision);
        all.push(news);
        if last {
            return all;
        }
    }
}

fn message(error: StoreError) -> String {
    error.to_string()
}

/// Returns the fault of the first member that has one, or an empty string.
fn fault(store: &Client) -> String {
    store.members().into_iter().find_map(|seat| seat.fault).unwrap_or_default()
}

/// Returns the error of a read that must fail. Timeouts are retried, because a login alone can take
/// seconds on a busy machine.
async fn refusal(store: &dyn Store) -> String {
    let tried = async {
        loop {
            let error = message(store.read().await.expect_err("it is refused"));
            if !error.contains("timed out") {
                return error;
            }
        }
    };
    timeout(wait::timeout(), tried).await.expect("a reason")
}

#[test]
fn random_transactions_and_their_watch_match_a_model() {
    let etcd = Etcd::with_members(1);
    runtime().block_on(async {
        let (real, mut model) = (open(long_timeouts(etcd.urls())), Model::new());
        // Both stores start empty, at revision 1.
        assert_eq!(read(&real).await, model.read());
        let mut real_news = real.watch(1);
        let nodes = ["h1", "h2", "h3"];
        let keys: Vec<Key> = nodes
            .iter()
            .flat_map(|node| [beat_of(node), Key::Avoid("db".into(), (*node).into())])
            .chain([Key::Maintenance])
            .collect();
        let mut random = Random::new(4);
        let mut last = 1;
        for round in 0..400 {
            let snapshot = model.read();
            let mut transaction = Transaction::default();
            for _ in 0..random.below(3) {
                let key = random.pick(&keys);
                let stands = snapshot
                    .entries
                    .iter()
                    .find(|(k, ..)| *k == key)
                    .map_or(0, |(_, revision, _)| *revision);
                let revision = if random.chance(25) { random.next() % (round + 2) } else { stands };
                transaction.conditions.push(Condition::At(key, revision));
            }
            let mut left = keys.clone();
            for _ in 0..random.below(4) {
                let key = left.remove(random.below(left.len()));
                let value = match &key {
                    Key::Beat(_) => Value::Beat(random.next() % 9),
                    Key::Avoid(..) => continue,
                    _ => Value::Order(Default::default()),
                };
                transaction.writes.push(match random.below(3) {
                    0 => Write::Delete(key),
                    _ => Write::Put(key, value),
                });
            }
            let beat = random.chance(50);
            let (expected, got) =
                (model.commit(transaction.clone()), real.commit(transaction.clone(), beat).await);
            assert_eq!(got, expected, "round {round}: {transaction:?}");
            if let Answer::Done(revision) = got {
                last = revision;
            }
            if round % 50 == 0 {
                assert_eq!(read(&real).await, model.read(), "round {round}");
            }
        }
        assert!(last > 100, "{last} revisions are too few to say anything");
        let sorted = |mut all: Vec<Watched>| {
            for news in &mut all {
                if let Watched::Changed { changes, .. } = news {
                    changes.sort_by(|a, b| a.0.cmp(&b.0));
                }
            }
            all
        };
        assert_eq!(sorted(changes_until(&mut real_news, last).await), sorted(model.changes));
    });
}

/// Kills or freezes a follower and then the leader, while heartbeats and a watch continue.
#[test]
fn heartbeats_and_watches_survive_a_dead_or_frozen_member() {
    let mut etcd = Etcd::with_members(3);
    let runtime = runtime();
    let store = open(settings(etcd.urls()));
    let key = beat_of("h1");
    let mut n = 0;
    let mut seen = 0;
    let first = runtime.block_on(read(&store)).revision;
    let mut watch = store_watch(&runtime, &store, first);
    for (harm, leader) in [("kill", false), ("freeze", false), ("kill", true), ("freeze", true)] {
        let leads = etcd.leader();
        let victim = if leader { leads } else { (leads + 1) % 3 };
        match harm {
            "kill" => etcd.kill(victim),
            _ => etcd.freeze(victim),
        }
        runtime.block_on(async {
            // Send heartbeats and ordinary transactions. The watch must report each of them.
            for beat in [true, true, false, true] {
                n += 1;
                let done = put_until_done(&store, &key, n, beat).await;
                for news in changes_until(&mut watch, done).await {
                    let Watched::Changed { revision, changes } = news else {
                        panic!("a gap: {news:?}")
                    };
                    assert!(revision > seen, "{revision} after {seen}");
                    seen = revision;
                    assert_eq!(changes[0].0, key);
                }
            }
            let (stands, revision, value) = read(&store).await.entries.remove(0);
            assert_eq!(stands, key, "{harm} leader: {leader}");
            // A slow member may have applied an earlier write again, late.
            let late = revision > seen && matches!(value, Value::Beat(before) if before < n);
            assert!(
                value == Value::Beat(n) || late,
                "{value:?} is not {n}: {harm} leader: {leader}"
            );
            assert!(revision >= seen, "{revision} before {seen}");
        });
        match harm {
            "kill" => etcd.start(victim),
            _ => etcd.thaw(victim),
        }
        etcd.wait_for(victim);
        // The member becomes healthy again and rejoins the rotation.
        runtime.block_on(async {
            let tried = async {
                while store.members().iter().any(|seat| seat.fault.is_some()) {
                    n += 1;
                    seen = put_until_done(&store, &key, n, true).await;
                    changes_until(&mut watch, seen).await;
                }
            };
            timeout(wait::timeout(), tried)
                .await
                .unwrap_or_else(|_| panic!("not good again: {:?}", store.members()));
        });
    }
}

fn store_watch(runtime: &Runtime, store: &Client, after: u64) -> UnboundedReceiver<Watched> {
    runtime.block_on(async { store.watch(after) })
}

/// The watch's member may keep its stream open while it is cut off from the others, and send
/// nothing.
#[test]
fn requests_fail_without_a_quorum_and_resume_with_one() {
    let etcd = Etcd::with_members(3);
    runtime().block_on(async {
        let store = open(settings(etcd.urls()));
        let key = beat_of("h1");
        let first = first_write(&store, &key).await;
        let mut watch = store.watch(first);
        etcd.freeze(0);
        etcd.freeze(1);
        assert_eq!(store.commit(put(&[], &key, 2), true).await, Answer::Unknown);
        assert_eq!(store.commit(put(&[], &key, 2), false).await, Answer::Unknown);
        let error = message(store.read().await.expect_err("the state cannot be read"));
        assert!(error.starts_with("cannot reach etcd at http://127.0.0.1:"), "{error}");
        etcd.thaw(0);
        etcd.thaw(1);
        let done = put_until_done(&store, &key, 3, true).await;
        let told = changes_until(&mut watch, done).await;
        assert!(!told.contains(&Watched::Lost), "{told:?}");
    });
}

async fn first_write(store: &Client, key: &Key) -> u64 {
    read(store).await;
    put_until_done(store, key, 1, false).await
}

#[test]
fn a_watch_from_a_compacted_revision_reports_a_gap() {
    let etcd = Etcd::with_members(1);
    runtime().block_on(async {
        let store = open(settings(etcd.urls()));
        let first = first_write(&store, &beat_of("h1")).await;
        for n in 0..5 {
            put_until_done(&store, &beat_of("h1"), n, false).await;
        }
        let now = read(&store).await.revision;
        etcd.ctl(&["compact", &now.to_string()]);
        assert_eq!(next(&mut store.watch(first)).await, Watched::Lost);
        let mut later = store.watch(now - 1);
        assert!(
            matches!(next(&mut later).await, Watched::Changed { revision, .. } if revision == now)
        );
    });
}

#[test]
fn wrong_logins_are_refused_and_a_lost_token_is_renewed() {
    let mut etcd = Etcd::with_members(1);
    for args in [
        &["user", "add", "root:secret"][..],
        &["user", "grant-role", "root", "root"],
        &["user", "add", "woodward:pass word"],
        &["role", "add", "register"],
        &["role", "grant-permission", "register", "readwrite", "--prefix=true", "/woodward/test/"],
        &["user", "grant-role", "woodward", "register"],
        &["user", "add", "stranger:x"],
        &["auth", "enable"],
    ] {
        etcd.ctl(args);
    }
    let with = |name: &str, password: &str, urls: Vec<String>| {
        let user = Some(User { name: name.to_owned(), password: password.to_owned() });
        Settings { user, ..long_timeouts(urls) }
    };
    let runtime = runtime();
    let key = beat_of("h1");
    let store = runtime.block_on(async {
        for (name, password, why) in [
            ("woodward", "wrong", "cannot log in as woodward: etcd reports: "),
            ("stranger", "x", "permission denied"),
        ] {
            let store = open(with(name, password, etcd.urls()));
            let error = refusal(&store).await;
            assert!(error.contains(why) && error.starts_with("cannot use etcd at "), "{error}");
            assert!(!error.contains("wrong"), "{error}");
            assert_eq!(store.commit(put(&[], &key, 1), false).await, Answer::Unknown);
        }
        let error = refusal(&open(long_timeouts(etcd.urls()))).await;
        assert!(error.starts_with("cannot use etcd at "), "{error}");
        let store = open(with("woodward", "pass word", etcd.urls()));
        first_write(&store, &key).await;
        store
    });
    let now = runtime.block_on(read(&store)).revision;
    let mut watch = store_watch(&runtime, &store, now);
    // etcd keeps its auth tokens in memory, so a restart invalidates them.
    etcd.kill(0);
    etcd.start(0);
    runtime.block_on(async {
        let done = put_until_done(&store, &key, 7, true).await;
        assert!(!changes_until(&mut watch, done).await.contains(&Watched::Lost));
        read(&store).await;
    });
}

/// Creates the user with `examples/failover/etcd-access`, which may access only the cluster state,
/// and enables authentication.
fn enable_auth(etcd: &Etcd) {
    etcd.ctl(&["user", "add", "root:secret"]);
    etcd.ctl(&["user", "grant-role", "root", "root"]);
    let password = etcd.file("password");
    std::fs::write(&password, "pass-word\n").expect("a file can be written");
    let mut access = Command::new(repository("examples/failover/etcd-access"));
    access.args(["role", "test"]).arg(password).env("ETCDCTL_ENDPOINTS", etcd.url(0));
    access.env("ETCDCTL_DIAL_TIMEOUT", "60s");
    for (name, file) in [("CACERT", "ca.pem"), ("CERT", "client.pem"), ("KEY", "client.key")] {
        if etcd.file(file).exists() {
            access.env(format!("ETCDCTL_{name}"), etcd.file(file));
        }
    }
    let output = access.output().expect("it can be started");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    etcd.ctl(&["auth", "enable"]);
}

fn with_login(urls: Vec<String>) -> Settings {
    let user = Some(User { name: "woodward".to_owned(), password: "pass-word".to_owned() });
    Settings { user, ..long_timeouts(urls) }
}

/// A change of roles makes etcd reject all earlier tokens, with a different message in each
/// release.
#[test]
fn an_unrelated_role_change_in_etcd_does_not_lock_the_client_out() {
    let tokens =
        "--auth-token=jwt,pub-key={dir}/jwt.pub,priv-key={dir}/jwt.key,sign-method=RS256,ttl=10m";
    let keys = |dir: &Path| {
        openssl(dir, &["genrsa", "-out", "jwt.key", "2048"]);
        openssl(dir, &["rsa", "-in", "jwt.key", "-pubout", "-out", "jwt.pub"]);
    };
    for etcd in [Etcd::prepared(1, "http", &[tokens], keys), Etcd::with_members(1)] {
        let runtime = runtime();
        let store = runtime.block_on(async {
            let store = open(with_login(etcd.urls()));
            // Authentication is enabled while the client is in use.
            first_write(&store, &beat_of("h1")).await;
            store
        });
        enable_auth(&etcd);
        let mut last = runtime.block_on(put_until_done(&store, &beat_of("h1"), 2, true));
        let mut watch = store_watch(&runtime, &store, last);
        for n in 3..6 {
            etcd.ctl(&["--user", "root:secret", "role", "add", &format!("backup{n}")]);
            last = runtime.block_on(put_until_done(&store, &beat_of("h1"), n, true));
        }
        assert!(!runtime.block_on(changes_until(&mut watch, last)).contains(&Watched::Lost));
        assert_eq!(fault(&store), "");
    }
}

#[test]
fn a_restored_or_replaced_etcd_continues_after_one_confirmation() {
    for token in [None, Some("moved")] {
        let mut etcd = Etcd::with_members(1);
        let runtime = runtime();
        let key = beat_of("h1");
        let (one, other) = (open(long_timeouts(etcd.urls())), open(long_timeouts(etcd.urls())));
        let before = runtime.block_on(async {
            first_write(&other, &key).await;
            first_write(&one, &key).await
        });
        let backup = etcd.file("backup");
        etcd.ctl(&["snapshot", "save", &backup.display().to_string()]);
        let seen = runtime.block_on(async {
            for n in 2..20 {
                put_until_done(&one, &key, n, false).await;
            }
            read(&other).await.revision
        });
        etcd.restore(0, &backup, token);
        runtime.block_on(async {
            let old = read(&one).await.revision;
            assert!(old < seen && (old == 0) == token.is_some(), "{old} after {seen}");
            let raised = other.raise(seen).await;
            assert!(matches!(raised, Answer::Done(revision) if revision > seen), "{raised:?}");
            // A client that has not reread the state is refused until it does.
            assert!(!matches!(
                one.commit(put(&[(&key, before)], &key, 1), true).await,
                Answer::Done(_)
            ));
            let now = read(&one).await;
            assert!(now.revision > seen, "{now:?} after {seen}");
            let (_, at, value) = now.entries[0].clone();
            assert_eq!(value, Value::Beat(1), "as it was when it was saved");
            let mut watch = one.watch(now.revision);
            let done = one.commit(put(&[(&key, at)], &key, 7), false).await;
            let Answer::Done(done) = done else { panic!("{done:?}") };
            assert_eq!(changes_until(&mut watch, done).await.len(), 1);
            // A new client sees the same revisions.
            assert_eq!(read(&open(settings(etcd.urls()))).await.revision, done);
        });
    }
}

#[test]
fn no_heartbeat_hides_a_restore_that_has_raised_the_revision() {
    let mut etcd = Etcd::with_members(1);
    let runtime = runtime();
    let key = beat_of("h1");
    let store = open(long_timeouts(etcd.urls()));
    runtime.block_on(first_write(&store, &key));
    let backup = etcd.file("backup");
    etcd.ctl(&["snapshot", "save", &backup.display().to_string()]);
    let seen = runtime.block_on(put_until_done(&store, &key, 2, true));

    etcd.restore_as_documented(0, &backup);
    (0..seen).for_each(|_| drop(etcd.ctl(&["put", "/other", "x"])));
    runtime.block_on(async {
        for is_beat in [true, false, true, false] {
            assert_eq!(store.commit(put(&[], &key, 3), is_beat).await, Answer::Unknown);
        }
        let restored = read(&store).await;
        assert!(
            restored.revision > seen && restored.entries[0].2 == Value::Beat(1),
            "{restored:?}"
        );
    });
}

fn openssl(dir: &Path, args: &[&str]) {
    let made =
        Command::new("openssl").current_dir(dir).args(args).output().expect("openssl is installed");
    assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
}

/// Creates test certificates with openssl:
///
/// * two CAs, and a server certificate for 127.0.0.1;
/// * a client certificate with a common name, as most tools create it, one without, and one of
///   X.509 version 1;
/// * a self-signed server certificate.
fn certificates(dir: &Path) {
    let openssl = |args: &[&str]| openssl(dir, args);
    let key =
        ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "30"];
    for authority in ["ca", "other"] {
        let (out, secret) = (format!("{authority}.pem"), format!("{authority}.key"));
        let subject = format!("/CN={authority}");
        openssl(
            &[&["req", "-x509"], &key[..], &["-subj", &subject, "-out", &out, "-keyout", &secret]]
                .concat(),
        );
    }
    for (name, extension) in [
        ("server", "subjectAltName=IP:127.0.0.1\nextendedKeyUsage=serverAuth,clientAuth"),
        ("client", "extendedKeyUsage=clientAuth"),
        ("nameless", "extendedKeyUsage=clientAuth"),
    ] {
        let extensions = format!("{name}.ext");
        std::fs::write(dir.join(&extensions), format!("basicConstraints=CA:FALSE\n{extension}\n"))
            .expect("a file can be written");
        let (asked, secret, out) =
            (format!("{name}.csr"), format!("{name}.key"), format!("{name}.pem"));
        let subject =
            if name == "nameless" { "/O=woodward".to_owned() } else { format!("/CN={name}") };
        openssl(
            &[&["req"], &key[..5], &["-subj", &subject, "-out", &asked, "-keyout", &secret]]
                .concat(),
        );
        openssl(&[
            "x509",
            "-req",
            "-in",
            &asked,
            "-CA",
            "ca.pem",
            "-CAkey",
            "ca.key",
            "-CAcreateserial",
            "-days",
            "30",
            "-extfile",
            &extensions,
            "-out",
            &out,
        ]);
    }
    openssl(&[
        "x509",
        "-req",
        "-in",
        "client.csr",
        "-CA",
        "ca.pem",
        "-CAkey",
        "ca.key",
        "-days",
        "30",
        "-out",
        "old.pem",
    ]);
    let alone = [
        "-subj",
        "/CN=etcd",
        "-addext",
        "subjectAltName=IP:127.0.0.1",
        "-out",
        "self.pem",
        "-keyout",
        "self.key",
    ];
    openssl(&[&["req", "-x509"], &key[..], &alone].concat());
}

/// Opens a store that connects with these certificates.
fn open_with_tls(etcd: &Etcd, [ca, certificate, key]: [&str; 3], settings: Settings) -> Client {
    let [ca, certificate, key] = [ca, certificate, key].map(|name| Some(etcd.file(name)));
    open(Settings { tls: Some(tls::Files { ca, certificate, key }), ..settings })
}

#[test]
fn a_client_with_a_certificate_logs_in_when_logins_are_turned_on() {
    let flags = [
        "--cert-file={dir}/server.pem",
        "--key-file={dir}/server.key",
        "--trusted-ca-file={dir}/ca.pem",
        "--client-cert-auth",
    ];
    let etcd = Etcd::prepared(1, "https", &flags, certificates);
    runtime().block_on(async {
        let files = ["ca.pem", "nameless.pem", "nameless.key"];
        let store = open_with_tls(&etcd, files, with_login(etcd.urls()));
        first_write(&store, &beat_of("h1")).await;

        enable_auth(&etcd);
        put_until_done(&store, &beat_of("h1"), 2, true).await;
        assert_eq!(read(&store).await.entries.len(), 1);
    });
}

#[test]
fn a_common_name_in_a_certificate_used_with_a_login_is_explained() {
    let flags = [
        "--cert-file={dir}/server.pem",
        "--key-file={dir}/server.key",
        "--trusted-ca-file={dir}/ca.pem",
        "--client-cert-auth",
    ];
    let etcd = Etcd::prepared(1, "https", &flags, certificates);
    enable_auth(&etcd);
    runtime().block_on(async {
        let named =
            open_with_tls(&etcd, ["ca.pem", "client.pem", "client.key"], with_login(etcd.urls()));
        let error = refusal(&named).await;
        assert!(
            error.contains("CommonName") && error.contains("must have no common name"),
            "{error}"
        );
        let nameless = open_with_tls(
            &etcd,
            ["ca.pem", "nameless.pem", "nameless.key"],
            with_login(etcd.urls()),
        );
        first_write(&nameless, &beat_of("h1")).await;
        put_until_done(&nameless, &beat_of("h1"), 2, true).await;
    });
}

#[test]
fn certificates_and_passwords_are_rotated_at_run_time() {
    let flags = [
        "--cert-file={dir}/server.pem",
        "--key-file={dir}/server.key",
        "--trusted-ca-file={dir}/clients.pem",
        "--client-cert-auth",
    ];
    let sign = ["-CAcreateserial", "-days", "30", "-extfile"];
    let mut etcd = Etcd::prepared(1, "https", &flags, |dir| {
        certificates(dir);
        std::fs::copy(dir.join("ca.pem"), dir.join("clients.pem")).expect("a file can be copied");
        for name in ["client", "nameless"] {
            let [asked, extensions, out] =
                [".csr", ".ext", ".moved"].map(|end| format!("{name}{end}"));
            let by = ["x509", "-req", "-in", &asked, "-CA", "other.pem", "-CAkey", "other.key"];
            openssl(dir, &[&by[..], &sign, &[&extensions, "-out", &out]].concat());
        }
    });
    enable_auth(&etcd);
    let copy = |etcd: &Etcd, from: &str, to: &str| {
        std::fs::copy(etcd.file(from), etcd.file(to)).expect("a file can be copied");
    };
    let renew = |etcd: &Etcd, certificate: &str, key: &str| {
        copy(etcd, certificate, "shown.pem");
        copy(etcd, key, "shown.key");
    };
    renew(&etcd, "nameless.pem", "nameless.key");
    let files = ["ca.pem", "shown.pem", "shown.key"].map(|name| Some(etcd.file(name)));
    let [ca, certificate, key] = files;
    let settings =
        Settings { tls: Some(tls::Files { ca, certificate, key }), ..with_login(etcd.urls()) };
    let store = Client::open_with_password_file(settings, Some(etcd.file("password")));
    let (store, runtime) = (store.expect("the settings are in order"), runtime());
    let node = beat_of("h1");
    runtime.block_on(first_write(&store, &node));

    // etcd rejects a certificate with a common name when a login is used.
    renew(&etcd, "client.pem", "client.key");
    etcd.kill(0);
    runtime.block_on(async { while store.read().await.is_ok() {} });
    etcd.start(0);
    runtime.block_on(put_until_done(&store, &node, 2, true));

    // Switch to another CA, which etcd trusts after its next start. etcd is also its own client, so
    // its certificate is trusted too.
    renew(&etcd, "nameless.moved", "nameless.key");
    let trusted = ["other.pem", "server.pem"]
        .map(|name| std::fs::read(etcd.file(name)).expect("a certificate"));
    std::fs::write(etcd.file("clients.pem"), trusted.concat()).expect("a file can be written");
    copy(&etcd, "client.moved", "client.pem");
    etcd.kill(0);
    etcd.start(0);
    runtime.block_on(put_until_done(&store, &node, 3, true));

    std::fs::write(etcd.file("password"), "next-word\n").expect("a file can be written");
    for args in [
        &["user", "delete", "woodward"][..],
        &["user", "add", "woodward:next-word"],
        &["user", "grant-role", "woodward", "woodward-test"],
    ] {
        etcd.ctl(&[&["--user", "root:secret"], args].concat());
    }
    runtime.block_on(put_until_done(&store, &node, 4, true));
    assert_eq!(fault(&store), "");
}

#[test]
fn self_signed_and_version_1_certificates_are_accepted() {
    let flags = [
        "--cert-file={dir}/self.pem",
        "--key-file={dir}/self.key",
        "--trusted-ca-file={dir}/ca.pem",
        "--client-cert-auth",
    ];
    let etcd = Etcd::prepared(1, "https", &flags, |dir| {
        certificates(dir);
        // `ca.pem` is what etcdctl trusts.
        std::fs::rename(dir.join("ca.pem"), dir.join("authority.pem"))
            .expect("a file can be renamed");
        let both =
            ["self.pem", "authority.pem"].map(|name| std::fs::read_to_string(dir.join(name)));
        let both: String = both.into_iter().map(|text| text.expect("a certificate")).collect();
        std::fs::write(dir.join("ca.pem"), both).expect("a file can be written");
    });
    runtime().block_on(async {
        // Use a self-signed server certificate, and a client certificate without extensions.
        let store =
            open_with_tls(&etcd, ["self.pem", "old.pem", "client.key"], long_timeouts(etcd.urls()));
        first_write(&store, &beat_of("h1")).await;
        let other = open_with_tls(
            &etcd,
            ["other.pem", "old.pem", "client.key"],
            long_timeouts(etcd.urls()),
        );
        assert!(refusal(&other).await.contains("certificate"));
    });
    let files = tls::Files {
        ca: None,
        certificate: Some(etcd.file("client.pem")),
        key: Some(etcd.file("server.key")),
    };
    let error = tls::Tls::open(&files).expect_err("another's key").to_string();
    assert!(error.contains("the key does not match the certificate "), "{error}");
}

#[test]
fn tls_authenticates_both_sides() {
    let flags = [
        "--cert-file={dir}/server.pem",
        "--key-file={dir}/server.key",
        "--trusted-ca-file={dir}/ca.pem",
        "--client-cert-auth",
    ];
    let etcd = Etcd::prepared(1, "https", &flags, certificates);
    let files = |ca: &str, client: bool| tls::Files {
        ca: Some(etcd.file(ca)),
        certificate: client.then(|| etcd.file("client.pem")),
        key: client.then(|| etcd.file("client.key")),
    };
    runtime().block_on(async {
        let with = |files| open(Settings { tls: Some(files), ..long_timeouts(etcd.urls()) });
        let store = with(files("ca.pem", true));
        let first = first_write(&store, &beat_of("h1")).await;
        let mut watch = store.watch(first);
        let done = put_until_done(&store, &beat_of("h1"), 2, true).await;
        changes_until(&mut watch, done).await;
        for (wrong, why) in
            [(files("other.pem", true), "certificate"), (files("ca.pem", false), "")]
        {
            let error = refusal(&with(wrong)).await;
            assert!(
                error.starts_with("cannot reach etcd at https://") && error.contains(why),
                "{error}"
            );
        }
    });
}

#[test]
fn a_full_etcd_refuses_writes_and_the_error_names_the_remedy() {
    let etcd = Etcd::with_flags(1, "http", &["--quota-backend-bytes=1000000"]);
    runtime().block_on(async {
        let store = open(long_timeouts(etcd.urls()));
        first_write(&store, &beat_of("h1")).await;
        etcd.fill();
        for beat in [true, false] {
            assert_eq!(store.commit(put(&[], &beat_of("h1"), 2), beat).await, Answer::Unknown);
            assert!(fault(&store).contains("etcdctl alarm disarm"), "{}", fault(&store));
        }
        // A full etcd can still be read.
        let now = read(&store).await.revision;
        etcd.ctl(&["compact", &now.to_string()]);
        etcd.ctl(&["defrag"]);
        etcd.ctl(&["alarm", "disarm"]);
        put_until_done(&store, &beat_of("h1"), 3, true).await;
        assert_eq!(fault(&store), "");
    });
}

#[test]
fn a_member_of_another_etcd_cluster_is_rejected() {
    let (etcd, other) = (Etcd::with_members(1), Etcd::with_members(1));
    runtime().block_on(async {
        // Neither cluster has a majority of the members.
        let error = refusal(&open(long_timeouts(vec![etcd.url(0), other.url(0)]))).await;
        assert!(error.contains("to different etcd clusters"), "{error}");
        // Configure the same member under two names, and a member of the other cluster.
        let twice = etcd.url(0).replace("127.0.0.1", "localhost");
        let store = open(long_timeouts(vec![other.url(0), etcd.url(0), twice]));
        first_write(&store, &beat_of("h1")).await;
        for n in 2..20 {
            put_until_done(&store, &beat_of("h1"), n, true).await;
        }
        // The foreign member may be slow to report its cluster ID.
        let known = async {
            while !fault(&store).contains("to another etcd cluster") {
                put_until_done(&store, &beat_of("h1"), 20, true).await;
            }
        };
        timeout(wait::timeout(), known).await.unwrap_or_else(|_| panic!("{:?}", store.members()));
        assert_eq!(read(&open(long_timeouts(other.urls()))).await.entries.len(), 0);
    });
}

#[test]
fn the_leader_is_tracked() {
    // Long timeouts keep a busy machine from causing an election.
    let etcd =
        Etcd::with_flags(3, "http", &["--heartbeat-interval=500", "--election-timeout=5000"]);
    runtime().block_on(async {
        let store = open(long_timeouts(etcd.urls()));
        first_write(&store, &beat_of("h1")).await;
        let leads = |store: &Client| -> Vec<String> {
            store.members().into_iter().filter(|seat| seat.leads).map(|seat| seat.member).collect()
        };
        // Responses to earlier requests may still arrive. Later responses show the new Raft term.
        let becomes_known = async |leader: &str| {
            let tried = async {
                while leads(&store) != [leader] {
                    put_until_done(&store, &beat_of("h1"), 3, true).await;
                    sleep(Duration::from_millis(20)).await;
                }
            };
            timeout(wait::timeout(), tried).await.expect("the new leader becomes known");
        };
        for _ in 0..2 {
            let next = (etcd.leader() + 1) % 3;
            let status = etcd.ctl(&["endpoint", "status", "-w", "json"]);
            let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
            let members = status.as_array().expect("a list of members");
            let member = members.iter().find(|member| member["Endpoint"] == etcd.url(next));
            let id = member.expect("the member responds")["Status"]["header"]["member_id"]
                .as_u64()
                .expect("an ID");
            etcd.ctl(&["move-leader", &format!("{id:x}")]);
            becomes_known(&etcd.url(next)).await;
        }
    });
}

/// With three nodes, each heartbeat is a single write as long as it is answered within a quarter of
/// the interval.
#[test]
fn a_heartbeat_is_one_write_when_etcd_is_healthy() {
    let etcd = Etcd::with_members(3);
    runtime().block_on(async {
        let stores: Vec<Client> = (0..3).map(|_| open(long_timeouts(etcd.urls()))).collect();
        for (node, store) in stores.iter().enumerate() {
            first_write(store, &beat_of(&format!("h{node}"))).await;
        }
        // Send heartbeats until all members are known to be healthy.
        for n in 0..9 {
            for (node, store) in stores.iter().enumerate() {
                put_until_done(store, &beat_of(&format!("h{node}")), n, true).await;
            }
        }
        // Each write that a member receives is a proposal, even if its conditions fail.
        let asked = || {
            let status = etcd.ctl(&["endpoint", "status", "-w", "json"]);
            let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
            let members = status.as_array().expect("a list of members").iter();
            members.filter_map(|it| it["Status"]["raftIndex"].as_u64()).max().expect("an index")
        };
        const BEATS: u64 = 25;
        let one_each = async {
            loop {
                let before = asked();
                for n in 0..BEATS {
                    for (node, store) in stores.iter().enumerate() {
                        put_until_done(store, &beat_of(&format!("h{node}")), n, true).await;
                    }
                }
                // A busy machine delays some heartbeats, which are then hedged. Sending every
                // heartbeat to all members would triple the count.
                if asked() - before < BEATS * 3 * 2 {
                    return;
                }
            }
        };
        timeout(wait::timeout(), one_each)
            .await
            .expect("a calm time in which a beat is one request");
    });
}
