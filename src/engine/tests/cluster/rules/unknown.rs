//! Tests of responses that are lost, duplicated or late. Each action must still happen exactly
//! once.

use crate::play::*;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Answer, Down, Effect, Epoch, Event, Request, Term};
use woodward_engine::{ReqId, Time};

#[test]
fn a_handover_whose_response_is_lost_happens_once() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);
    world
        .request("h1", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it can");
    world.forced_answer = Some(Answer::Unknown);
    world.run(1500);
    world.forced_answer = None;
    world.run(2000);
    assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h2"), 2));
}

#[test]
fn a_released_epoch_is_not_run_again_by_the_next_daemon() {
    let mut world = World::new("h1", &[group("db", "h1")]);
    world.run(5000);
    let epoch = world.nodes["h1"].running[&name("db")];
    world.node("h1").partitioned = true;
    world.send_event("h1", Event::Down { group: name("db"), epoch, how: Down::GaveUp("x".into()) });
    world.resume("h1");
    world.node("h1").partitioned = false;
    world.run(1000);
    assert!(world.nodes["h1"].running[&name("db")] > epoch);
    assert_eq!(world.owner("db").1, Some(Why::Rejoined));
}

#[test]
fn late_duplicate_or_unrelated_events_change_nothing() {
    let mut world = World::new("h1 h2", &[group("db", "h1 h2")]);
    world.run(5000);

    let epoch = world.nodes["h1"].running[&name("db")];
    let db = name("db");
    let none = name("none");
    let events = [
        Event::Answered { id: 1, answer: Answer::Refused },
        Event::Answered { id: 999_999, answer: Answer::Refused },
        Event::Armed { number: 0 },
        Event::Armed { number: 999_999 },
        Event::Fired { term: Term(77) },
        Event::Up { group: db.clone(), epoch },
        Event::Up { group: none.clone(), epoch },
        Event::Down { group: db.clone(), epoch: Epoch(1), how: Down::Done },
        Event::Down { group: none.clone(), epoch, how: Down::Done },
        Event::Stuck { group: db.clone(), epoch: Epoch(1) },
        Event::Probed { group: db.clone(), result: Ok(()) },
        Event::Prepared { group: db.clone(), epoch, result: Ok(()) },
        Event::Fenced { node: name("h2"), result: Ok(()) },
        Event::Read { revision: 1, entries: Vec::new() },
        Event::Changed { revision: 1, changes: Vec::new() },
        Event::Tick,
    ];

    for event in events {
        world.send_event("h1", event.clone());
        world.run(700);
        assert_eq!((world.runs_on("db"), world.assignments("db")), (Some("h1"), 1), "{event:?}");
    }
}

#[test]
fn deleting_the_owner_of_a_running_group_ends_the_lease() {
    let mut world = World::new("h1", &[group("db", "h1")]);
    world.run(5000);
    let at = Time(world.now.0);
    world.register.entries.remove(&woodward_engine::cluster::Key::Owner(name("db")));
    world.register.revision += 1;
    world.send_event("h1", Event::Lost);
    world.run(3000);
    assert!(
        world.effects.iter().any(|(then, _, e)| *then >= at && matches!(e, Effect::End { .. }))
    );
    assert_eq!(world.runs_on("db"), Some("h1"), "and then it is assigned again");
}

#[test]
fn every_request_is_answered_once() {
    let mut world = World::new("h1", &[group("db", "h1")]);
    world.forced_answer = Some(Answer::Unknown);
    for id in 0..20 {
        world.send_event(
            "h1",
            Event::Request {
                id: ReqId(id),
                request: Request::Maintain { on: id % 2 == 0, order: by_ana() },
            },
        );
        world.run(200);
    }
    let replies =
        world.effects.iter().filter(|(_, _, e)| matches!(e, Effect::Reply { .. })).count();
    assert_eq!(replies, 20);
}
