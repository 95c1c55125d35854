//! Tests which states and events of a cluster are problems.

use std::time::Duration;

use woodward_engine::Time;
use woodward_engine::cluster::group::Failback;
use woodward_engine::cluster::register::{Avoid, Member, Order};
use woodward_engine::cluster::{Fencing, Key, Register, Term, Timing, Value};

use super::*;

/// Returns the view of node `a` in a pair with `b`, in which the group `g` has this owner.
fn view(owner: Option<&str>, why: Why, other: HeartbeatStatus) -> View {
    let group = Group {
        name: "g".into(),
        nodes: vec!["a".into(), "b".into()],
        failback: Failback::Manual,
        fencing: Fencing::None,
        with: Vec::new(),
        apart: Vec::new(),
        failure_timeout: Duration::ZERO,
        start_within: None,
        prepares: false,
        priority: 0,
    };

    let view = View {
        register: Register::default(),
        me: "a".into(),
        now: Time(1),
        groups: vec![group],
        active: Vec::new(),
        term: Some((Term(1), Time(1))),
        absence: None,
        fences: Vec::new(),
        pause: None,
        seen: vec![("a".into(), ALIVE), ("b".into(), other)],
    };

    let member = Member {
        term: Term(1),
        fenced: None,
        timing: Timing::NORMAL,
        groups: vec!["g".into()],
        apart: Vec::new(),
        versions: Vec::new(),
        lost_links: None,
        since: 0,
    };

    let owner = Owner { node: owner.map(Name::from), from: None, why, by: "a".into(), since: 0 };
    with(
        with(view, Key::Epoch("a".into()), Value::Epoch(member)),
        Key::Owner("g".into()),
        Value::Owner(owner),
    )
}

const ALIVE: HeartbeatStatus = HeartbeatStatus::Fresh { at: Time(0) };

fn with(mut view: View, key: Key, value: Value) -> View {
    view.register.entries.insert(key, (1, value));
    view
}

fn without_etcd(view: View) -> View {
    View { term: None, absence: Some(Absence::NoStore), ..view }
}

/// Returns the faults of a node that has been a member, each with the seconds after which it is a
/// problem.
fn faults(view: View, failsafe: Option<Status>) -> String {
    let mut problems = ClusterProblems { has_had_lease: true, ..ClusterProblems::new("a".into()) };
    problems.set_view(
        Arc::new(view),
        Arc::new(Vec::from_iter(failsafe.map(|status| ("g".into(), status)))),
    );

    describe(&problems)
}

fn describe(problems: &ClusterProblems) -> String {
    let one = |fault: &Finding| format!("{} {}", fault.kind, fault.opens_after.unwrap_or(0) / 1000);
    problems.survey().faults.iter().map(one).collect::<Vec<_>>().join(", ")
}

#[test]
fn a_group_without_a_node_is_a_fault_unless_operators_have_decided_it() {
    let broken = |other| view(None, Why::Broken(String::new()), other);
    let drained = |view| with(view, Key::Drained("a".into()), Value::Order(Order::default()));
    let avoid = Value::Avoid(Avoid { why: String::new(), since: 0 });

    for (situation, view, expected) in [
        ("stopped", view(None, Why::stopped("stopped"), HeartbeatStatus::Fenced), ""),
        ("drained and shut down", drained(broken(HeartbeatStatus::Absent)), ""),
        ("drained and dead", drained(broken(HeartbeatStatus::Fenced)), "group_broken 3"),
        (
            "gave up",
            with(broken(HeartbeatStatus::Absent), Key::Avoid("g".into(), "a".into()), avoid),
            "group_broken 3",
        ),
        ("booting", broken(HeartbeatStatus::Fenced), "group_broken 60"),
        ("not taken over", view(Some("b"), Why::First, HeartbeatStatus::Fenced), "group_broken 60"),
        (
            "owner without etcd",
            without_etcd(view(Some("a"), Why::First, ALIVE)),
            "group_broken 10, store_away 5",
        ),
        (
            "drained, and then without etcd",
            without_etcd(drained(broken(HeartbeatStatus::Absent))),
            "store_away 5",
        ),
        (
            "hears the owner",
            without_etcd(view(Some("b"), Why::First, HeartbeatStatus::Fresh { at: Time(1) })),
            "store_away 5",
        ),
        (
            "standby without etcd",
            without_etcd(view(Some("b"), Why::First, ALIVE)),
            "group_broken 60, store_away 5",
        ),
    ] {
        assert_eq!(faults(view, None), expected, "{situation}");
    }
}

#[test]
fn the_owner_alone_announces_an_outage_unless_a_host_may_have_died_with_etcd() {
    for (owner, is_down, expected, is_delegated) in [
        ("a", true, "group_broken 3, store_away 5", false),
        ("b", true, "group_broken 300, store_away 5", true),
        ("b", false, "group_broken 60, store_away 5", false),
    ] {
        let mut problems =
            ClusterProblems { has_had_lease: true, ..ClusterProblems::new("a".into()) };
        problems.backed.insert("g".into());
        problems.etcd.contact.is_down = is_down;
        problems
            .set_view(Arc::new(without_etcd(view(Some(owner), Why::First, ALIVE))), Arc::default());

        assert_eq!(describe(&problems), expected);
        assert_eq!(
            problems.survey().faults[1].cluster.as_ref().map(|it| it.is_delegated),
            Some(is_delegated)
        );
    }
}

#[test]
fn failsafe_mode_is_a_fault_only_if_it_should_work_and_does_not() {
    let blocked = || Some(Status::Unavailable(String::new()));

    assert_eq!(faults(view(Some("a"), Why::First, ALIVE), blocked()), "failsafe_unavailable 30");
    assert_eq!(faults(view(Some("a"), Why::First, HeartbeatStatus::Absent), blocked()), "");
    assert_eq!(
        faults(without_etcd(view(Some("b"), Why::First, ALIVE)), Some(Status::Active)),
        "store_away 5"
    );
}

#[test]
fn each_etcd_outage_and_each_lost_lease_is_reported_except_in_a_pause() {
    let mut problems = ClusterProblems::new("a".into());
    let lost = Fact::TermOver { term: Term(1), groups: vec!["g".into()], why: String::new() };

    for end in [Fact::Joined { term: Term(2) }, Fact::StoreBack] {
        problems.read(&Fact::StoreAway { left: 0 });
        assert_eq!(describe(&problems), "store_away 5");
        assert!(problems.read(&lost).is_some());
        problems.read(&end);
        assert_eq!(describe(&problems), "");
    }

    problems.set_view(
        Arc::new(View { pause: Some(Time(1)), ..view(Some("b"), Why::First, ALIVE) }),
        Arc::default(),
    );
    problems.read(&Fact::StoreAway { left: 0 });
    assert_eq!(describe(&problems), "");
}

#[test]
fn only_the_new_owner_announces_a_move_and_only_after_a_failure() {
    let announce = |me: &str, why| {
        let given = Fact::Given {
            group: "g".into(),
            epoch: Epoch(9),
            from: Some("b".into()),
            to: Some("a".into()),
            why,
        };
        ClusterProblems::new(me.into()).read(&given)
    };
    let dead = Why::Dead { silent: 3000, fenced: Some(false) };

    assert_eq!(announce("b", dead.clone()), None);
    let advice = announce("a", dead).and_then(|event| event.advice).expect("it is announced");
    assert!(advice.text.starts_with("Make sure that b is off"), "{advice:?}");

    for why in [
        Why::First,
        Why::Moved(Order::default()),
        Why::Drained(Order::default()),
        Why::Left,
        Why::Failback,
    ] {
        assert_eq!(announce("a", why), None);
    }
}
