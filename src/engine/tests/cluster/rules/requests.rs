//! Tests of the responses to operators' requests.

use crate::play::*;
use woodward_engine::cluster::register::{MoveRequest, Why};
use woodward_engine::cluster::{Down, Event, Fact, Foreseen, Group, Key, Request, Value};

#[test]
fn impossible_requests_are_refused_with_a_reason() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2"), group("only", "h1")]);
    world.run(5000);
    let asks = [
        ("db", Some("h1"), "db is on h1 already"),
        ("db", Some("h7"), "h7 cannot run db: is not listed in `nodes`"),
        ("only", None, "no other node can run only"),
        ("nix", None, "this node does not have the tree of nix"),
    ];
    for (group, to, why) in asks {
        let request = Request::Move { group: name(group), to: to.map(name), order: by_ana() };
        assert_eq!(world.request("h2", request), Err(why.into()), "{group} {to:?}");
    }
    assert_eq!(
        world.request("h2", Request::Start { group: name("db") }),
        Err("h1 has db already".into())
    );
    let drain = Request::Drain { node: name("h9"), order: by_ana() };
    assert_eq!(world.request("h2", drain), Err("there is no node named h9".into()));
}

#[test]
fn requests_are_refused_while_the_cluster_state_is_unknown() {
    let mut world = World::empty();
    world.boot("h1", &[group("db", "h1")]);
    world.node("h1").partitioned = true;
    let answer = world.request("h1", Request::Maintain { on: true, order: by_ana() });
    assert_eq!(answer, Err("the cluster state is unknown: etcd does not respond".into()));
}

#[test]
fn the_view_reflects_a_request_once_it_is_answered() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    // The watch of the node that receives the request is lagging.
    world.node("h2").watching = false;
    world
        .request("h2", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it can");
    let known = world.view("h2").register;
    let (_, owner) = known.owner(&name("db")).expect("it has an owner");
    assert!(known.wish(&name("db")).is_some() || owner.node == Some(name("h2")), "{owner:?}");
}

#[test]
fn the_preview_matches_the_real_failover() {
    let b = Group { apart: vec![name("a")], priority: 7, ..group("b", "h1 h3 h2") };
    let c = Group { with: vec![name("a")], ..group("c", "h1 h3 h2") };
    let groups = [group("a", "h1 h2 h3"), b, c, group("only", "h1")];
    let mut world = World::new("h1 h2 h3", &groups);
    world.trees.insert((name("h1"), name("c")), Tree::Up(700));
    world.run(10_000);
    let foreseen = world.view("h3").foresee(&[name("h1")]);
    let on_h1 = groups.iter().filter(|g| world.runs_on(&g.name) == Some("h1")).count();
    assert_eq!(foreseen.len(), on_h1);
    for Foreseen { group, to, predicted, .. } in &foreseen {
        if &**group == "c" {
            assert_eq!(*predicted, Some(3700), "wait and its start");
        }
        if &**group == "only" {
            let why = "h1: sends no heartbeats".to_string();
            assert_eq!(*to, Err(why));
        }
    }
    world.kill("h1");
    world.run(5000);
    for Foreseen { group, to, .. } in foreseen {
        assert_eq!(world.runs_on(&group), to.ok().as_deref(), "{group}");
    }
}

#[test]
fn an_impossible_move_request_is_dropped_and_reported() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    let move_request = MoveRequest::new(Some(name("h2")), by_ana());
    world.kill("h2");
    world.run(4000);
    world.put(Key::Move(name("db")), Value::Move(move_request));
    world.run(1000);
    assert_eq!(
        world.count_facts(
            |fact| matches!(fact, Fact::NotMoved { why, .. } if why == "h2: sends no heartbeats")
        ),
        1
    );
    assert!(world.register.wish(&name("db")).is_none());
    world.boot("h2", &[group("db", "h1 h2")]);
    world.run(20_000);
    assert_eq!(world.runs_on("db"), Some("h1"));
}

#[test]
fn a_move_waits_for_the_first_heartbeat_of_its_destination() {
    let groups = [group("db", "h1 h2")];
    let mut world = World::new("h1 h2", &groups);
    world.run(5000);
    world.node("h2").partitioned = true;
    world.resume("h1");
    world.run(1);
    let request = Request::Move { group: name("db"), to: Some(name("h2")), order: by_ana() };
    world.request("h1", request).expect("h2 may be alive");
    world.run(100);
    assert_eq!(world.runs_on("db"), Some("h1"));
    world.node("h2").partitioned = false;
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_retired_node_can_be_removed_from_the_cluster_state() {
    let mut world = World::new("h1 h2 h3", &[group("db", "h1 h2")]);
    world.run(5000);
    let remove = |node: &str| Request::Remove { node: name(node) };
    assert_eq!(
        world.request("h2", remove("h1")),
        Err("h1 is alive: stop woodward there first".into())
    );
    assert_eq!(world.request("h2", remove("h9")), Err("there is no node named h9".into()));
    world.kill("h1");
    world.run(5000);
    world.request("h3", Request::Drain { node: name("h1"), order: by_ana() }).expect("a word");
    world.request("h2", remove("h1")).expect("it is dead");
    world.run(1000);
    assert_eq!(
        world.count_facts(|fact| matches!(fact, Fact::NodeBack { .. })),
        0,
        "a deleted key is not a heartbeat"
    );
    let left = world.register.entries.keys().filter(|key| format!("{key:?}").contains("(\"h1\")"));
    assert_eq!(left.count(), 0);
    world.run(10_000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    world.boot("h1", &[group("db", "h1 h2")]);
    world.run(5000);
    assert!(world.view("h1").term.is_some(), "it may come again");
}

#[test]
fn removing_a_node_removes_the_groups_that_only_it_had() {
    let mut world = World::empty();
    // These groups have more keys than one transaction can delete.
    let old: Vec<String> = (0..290).map(|n| format!("old{n}")).collect();
    world.boot("h1", &old.iter().map(|name| group(name, "h1")).collect::<Vec<_>>());
    world.boot("h2", &[group("db", "h2")]);
    world.run(10_000);
    assert_eq!(world.runs_on("old289"), Some("h1"));
    world.kill("h1");
    world.run(5000);
    world.request("h2", Request::Remove { node: name("h1") }).expect("it is dead");
    world.run(1000);
    let left = world.register.entries.keys().filter(|key| format!("{key:?}").contains("old"));
    assert_eq!(left.collect::<Vec<_>>(), Vec::<&Key>::new());
    assert_eq!(world.runs_on("db"), Some("h2"));
}

#[test]
fn a_stopped_group_is_removed_with_the_last_node_that_has_it() {
    let mut world = World::empty();
    world.boot("h1", &[group("db", "h1 h2"), group("own", "h1")]);
    world.boot("h2", &[group("db", "h1 h2")]);
    world.run(5000);
    for stopped in ["db", "own"] {
        let epoch = world.nodes["h1"].running[&name(stopped)];
        world.send_event("h1", Event::Down { group: name(stopped), epoch, how: Down::Stopped });
    }
    world.run(1000);
    world.kill("h1");
    world.run(5000);
    world.request("h2", Request::Remove { node: name("h1") }).expect("it is dead");
    world.run(5000);
    let known =
        |group: &str| world.register.entries.keys().any(|key| format!("{key:?}").contains(group));
    assert_eq!((known("own"), world.runs_on("db")), (false, None), "what h2 has too stays stopped");
    assert!(matches!(world.owner("db"), (None, Some(Why::Stopped(_)))));
}
