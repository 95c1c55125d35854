//! Checks that the cluster state which a release wrote to etcd can still be used.

use std::collections::BTreeMap;
use std::path::Path;

use serde_json::Value as Json;
use woodward::internal::store::codec::{self, Prefix};
use woodward_engine::cluster::register::{
    Avoid, Member, MoveRequest, Order, Owner, Phase, Probe, State, Why,
};
use woodward_engine::cluster::{Epoch, Key, Term, Timing, Value};

use super::{assert_none_broken, name, read, recording, releases, write};
use crate::support::bed::{Bed, kill};
use crate::support::daemon::daemon_pid;
use crate::support::etcd::Etcd;

/// Returns a value of every kind, with all optional fields set.
fn every_kind() -> Vec<(Key, Value)> {
    let order = || Order { by: "ana".into(), text: Some("memory".into()) };
    let why = [
        Why::First,
        Why::Dead { silent: 1200, fenced: Some(true) },
        Why::Rejoined,
        Why::GaveUp("too many restarts".into()),
        Why::Late,
        Why::Moved(order()),
        Why::Drained(order()),
        Why::Left,
        Why::Failback,
        Why::Rollback("it fails there".into()),
        Why::Follows("db".into()),
        Why::stopped("stopped by ana"),
        Why::Broken("no such tree".into()),
    ];
    let owner = |why| Owner {
        node: Some("n0".into()),
        from: Some("n1".into()),
        why,
        by: "n2".into(),
        since: 7,
    };
    let owners = why
        .into_iter()
        .enumerate()
        .map(|(n, why)| (Key::Owner(format!("w{n}").as_str().into()), Value::Owner(owner(why))));
    let phases =
        [Phase::Starting, Phase::Active, Phase::Stopping, Phase::Stopped].into_iter().enumerate();
    let states = phases.map(|(n, phase)| {
        let state =
            State { epoch: Epoch(5), phase, start_took: Some(10), stop_took: Some(20), since: 7 };
        (Key::State(format!("p{n}").as_str().into()), Value::State(state))
    });
    let probe = |result| Value::Probe(Probe { node: "n0".into(), epoch: Epoch(5), result });
    let member = Member {
        term: Term(3),
        fenced: Some("n1".into()),
        timing: Timing::FAST,
        groups: vec!["db".into()],
        apart: vec![("db".into(), "web".into())],
        versions: Vec::new(),
        lost_links: None,
        since: 7,
    };
    let rest = [
        (Key::Epoch("n0".into()), Value::Epoch(member)),
        (Key::Beat("n0".into()), Value::Beat(99)),
        (Key::Drained("n0".into()), Value::Order(order())),
        (Key::Maintenance, Value::Order(Order { by: "ana".into(), text: None })),
        (
            Key::Avoid("db".into(), "n0".into()),
            Value::Avoid(Avoid { why: "it gave up".into(), since: 7 }),
        ),
        (Key::Move("db".into()), Value::Move(MoveRequest::new(Some("n1".into()), order()))),
        (Key::Probe("a".into()), probe(None)),
        (Key::Probe("b".into()), probe(Some(Ok(())))),
        (Key::Probe("c".into()), probe(Some(Err("no disk".into())))),
    ];
    owners.chain(states).chain(rest).collect()
}

#[test]
fn released_cluster_state_values_are_still_decoded() {
    let prefix = Prefix::of("test");
    if let Some(release) = recording() {
        let entries: BTreeMap<String, Json> = every_kind()
            .into_iter()
            .map(|(key, value)| {
                (prefix.key(&key), serde_json::from_str(&codec::value(&value)).expect("JSON"))
            })
            .collect();
        return write(
            &release.join("values.json"),
            &(serde_json::to_string_pretty(&entries).expect("texts") + "\n"),
        );
    }
    let mut broken = Vec::new();
    for release in releases() {
        let kept: BTreeMap<String, Json> =
            serde_json::from_str(&read(&release.join("values.json"))).expect("values are JSON");
        for (key, mut value) in kept {
            let decoded = prefix.read(key.as_bytes(), value.to_string().as_bytes());
            // The decoder completes the reason of a stop to a whole clause.
            if value["why"]["words"] == "shut itself down" {
                value["why"]["words"] = "stopped: shut itself down".into();
            }
            match decoded {
                // Encoding the value again must keep all its fields, and may add more.
                Ok((_, read)) => {
                    let again = serde_json::from_str(&codec::value(&read)).expect("JSON");
                    if !is_subset(&value, &again) {
                        broken.push(format!("{}: {key}: {value} became {again}", name(&release)));
                    }
                }
                Err(nonsense) => broken.push(format!("{}: {nonsense}", name(&release))),
            }
        }
    }
    assert_none_broken(&broken);
}

fn is_subset(kept: &Json, today: &Json) -> bool {
    match (kept, today) {
        (Json::Object(kept), Json::Object(today)) => kept
            .iter()
            .all(|(key, value)| today.get(key).is_some_and(|today| is_subset(value, today))),
        _ => kept == today,
    }
}

/// A group with two nodes, one of which the test drains. Its lease outlasts the pauses of a busy
/// machine.
const GROUP: &str = r#"
id = "g"
[failover]
nodes  = ["n0", "n1"]
timing = { beat = "2s", hold = "10s", wait = "12s" }
gate   = false
[[child]]
id      = "a"
command = "sleep 1000"
"#;

#[test]
fn a_cluster_resumes_from_the_state_of_a_release() {
    for release in recording().map_or_else(releases, |release| vec![release]) {
        let etcd = Etcd::with_members(1);
        let mut bed = Bed::new();
        bed.settings(&format!("node = \"n0\"\netcd = [\"{}\"]\n", etcd.url(0)));
        bed.write("g.toml", GROUP);
        let file = release.join("register.json");
        if recording().is_none() {
            restore(&etcd, &file);
        }
        bed.run(&["g.toml"]);
        bed.wait("the group to be up here", |bed| {
            let status = bed.client(&["cluster", "status", "--json"]);
            let status = String::from_utf8_lossy(&status.stdout).into_owned();
            bed.client(&["is-up", "g"]).status.success() && status.contains("\"active\"")
        });
        if recording().is_some() {
            bed.client_ok(&["cluster", "drain", "n1", "-m", "memory"]);
            kill(daemon_pid(&bed).expect("a daemon runs"), libc::SIGKILL);
            bed.kill_keeper();
            dump(&etcd, &file);
        } else {
            let status = bed.client_ok(&["cluster", "status"]);
            assert!(
                status.contains("memory"),
                "{}: what a person ordered is lost\n{status}",
                name(&release)
            );
            bed.stop();
        }
    }
}

/// Writes all of woodward's keys to a file.
pub(super) fn dump(etcd: &Etcd, file: &Path) {
    let all = etcd.ctl(&["get", "--prefix", "/woodward/"]);
    let lines: Vec<&str> = all.lines().collect();
    let entries: BTreeMap<&str, Json> = lines
        .chunks(2)
        .map(|pair| (pair[0], serde_json::from_str(pair[1]).expect("values are JSON")))
        .collect();
    write(file, &(serde_json::to_string_pretty(&entries).expect("texts") + "\n"));
}

/// Replaces all of woodward's keys by those in a file, and returns them.
pub(super) fn restore(etcd: &Etcd, file: &Path) -> BTreeMap<String, Json> {
    let kept: BTreeMap<String, Json> = serde_json::from_str(&read(file)).expect("a dump is JSON");
    etcd.ctl(&["del", "--prefix", "/woodward/"]);
    for (key, value) in kept.iter() {
        etcd.ctl(&["put", key, &value.to_string()]);
    }
    kept
}
