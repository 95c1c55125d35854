//! Tests of power fencing before a takeover.

use crate::play::*;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Effect, Event, Fact, Fenced, Fencing, Group, Request};

fn world(fencing: Fencing) -> World {
    let db = Group { fencing, ..group("db", "h1 h2 h3") };
    let mut world = World::new("h1 h2 h3", &[db, group("web", "h1 h2 h3")]);
    world.run(5000);
    world.node("h1").frozen = true;
    world
}

fn fence_attempts(world: &World) -> usize {
    world.effects.iter().filter(|(_, _, effect)| matches!(effect, Effect::Fence { .. })).count()
}

#[test]
fn only_groups_with_required_fencing_wait_for_it() {
    let mut world = world(Fencing::Required);
    world.fence = Err("no answer".into());
    world.run(4000);
    assert_eq!((world.owner("web").0, world.owner("db").0), (Some("h2"), Some("h1")));
    assert_eq!(fence_attempts(&world), 1, "by one node alone");
    world.run(25_000);
    assert_eq!(fence_attempts(&world), 3, "again and again");
    world.fence = Ok(());
    world.run(11_000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    assert!(matches!(world.owner("db").1, Some(Why::Dead { fenced: Some(true), .. })));
}

#[test]
fn a_repeated_fencing_failure_is_logged_once_and_stays_visible() {
    let mut world = world(Fencing::Required);
    world.fence = Err("no answer".into());
    while fence_attempts(&world) < 3 {
        world.run(10);
    }
    let failures = |world: &World| {
        world.count_facts(|fact| matches!(fact, Fact::Fenced { result: Err(_), .. }))
    };
    assert_eq!(failures(&world), 1);
    let known = world.view("h2").fences.first().map(|(_, fenced)| fenced.clone());
    assert_eq!(known, Some(Fenced::Failed("no answer".into())));
    world.fence = Err("no route".into());
    world.run(11_000);
    assert_eq!(failures(&world), 2, "another reason is news");
}

#[test]
fn best_effort_fencing_does_not_block_the_takeover() {
    let mut world = world(Fencing::BestEffort);
    world.fence = Err("no answer".into());
    world.run(4000);
    assert_eq!(world.owner("db").0, Some("h2"));
    assert!(matches!(world.owner("db").1, Some(Why::Dead { fenced: Some(false), .. })));
}

#[test]
fn an_operator_can_confirm_that_a_node_is_off() {
    let mut world = world(Fencing::Required);
    world.fence = Err("no answer".into());
    world.run(4000);
    world.kill("h1");
    world
        .request("h3", Request::Confirm { node: name("h1"), order: by_ana() })
        .expect("it is dead");
    world.run(1000);
    assert_eq!(world.owner("db").0, Some("h2"));
    let alive = world.request("h3", Request::Confirm { node: name("h2"), order: by_ana() });
    assert_eq!(alive, Err("h2 is alive".into()));
}

#[test]
fn a_node_that_rejoins_no_longer_needs_fencing() {
    let mut world = world(Fencing::Required);
    world.fence = Err("no answer".into());
    world.run(4000);
    world.node("h1").frozen = false;
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h1"));
    assert_eq!(world.owner("db").1, Some(Why::Rejoined));
}

#[test]
fn a_node_fenced_just_after_rejoining_gets_time_to_boot() {
    let mut world = world(Fencing::Required);
    while fence_attempts(&world) == 0 {
        world.run(10);
    }
    world.node("h1").frozen = false;
    while world.runs_on("db").is_none() {
        world.run(10);
    }
    world.node("h1").frozen = true;
    world.run(4000);
    assert_eq!(
        (fence_attempts(&world), world.owner("db").0),
        (1, Some("h1")),
        "back before the agent was done, it boots now"
    );
    world.node("h1").frozen = false;
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h1"));
    world.node("h1").frozen = true;
    world.run(4000);
    assert_eq!((fence_attempts(&world), world.runs_on("db")), (2, Some("h2")), "another death");
}

#[test]
fn a_node_fenced_twice_after_rejoining_gets_longer_to_boot() {
    // The node rejoins while the fence agent is running, and then loses power.
    let back_too_late = |world: &mut World, fenced: usize| {
        while fence_attempts(world) < fenced {
            world.run(10);
        }
        world.node("h1").frozen = false;
        while world.runs_on("db").is_none() {
            world.run(10);
        }
        world.kill("h1");
        world.now
    };
    for (comes_back, fenced, node) in [(true, 2, "h1"), (false, 3, "h2")] {
        let mut world = world(Fencing::Required);
        let first = back_too_late(&mut world, 1);
        let took = back_too_late(&mut world, 2).since(first).as_millis() as u64;
        // The node takes as long to boot as before.
        world.run(took + 1000);
        assert_eq!(
            (fence_attempts(&world), world.owner("db").0),
            (2, Some("h1")),
            "it still boots"
        );
        world.node("h1").frozen = !comes_back;
        world.run(10_000);
        assert_eq!((fence_attempts(&world), world.runs_on("db")), (fenced, Some(node)));
    }
}

#[test]
fn another_node_fences_if_the_fencing_node_dies() {
    let mut world = world(Fencing::Required);
    world.fence = Err("no answer".into());
    world.run(3500);
    assert_eq!(fence_attempts(&world), 1);
    world.kill("h2");
    world.fence = Ok(());
    world.run(75_000);
    assert_eq!(world.runs_on("db"), Some("h3"));
}

#[test]
fn a_node_with_the_tree_fences_if_the_challenger_lacks_it() {
    let db = Group { fencing: Fencing::Required, ..group("db", "h1 h3") };
    let web = group("web", "h2 h1");
    let mut world = World::empty();
    world.boot("h1", &[db.clone(), web.clone()]);
    world.boot("h2", &[web]);
    world.boot("h3", &[db]);
    world.run(5000);
    world.kill("h1");
    world.run(4000);
    assert_eq!(world.runs_on("db"), Some("h3"));
}

#[test]
fn a_stuck_group_moves_only_if_its_node_can_be_fenced() {
    for (fencing, node) in [(Fencing::None, "h1"), (Fencing::Required, "h2")] {
        let db = Group { fencing, ..group("db", "h1 h2") };
        let mut world = World::new("h1 h2", &[db]);
        world.run(5000);
        let epoch = world.nodes["h1"].running[&name("db")];
        world.send_event("h1", Event::Stuck { group: name("db"), epoch });
        world.run(5000);
        assert_eq!(world.owner("db").0, Some(node), "{fencing:?}");
    }
}

#[test]
fn a_confirmation_on_any_node_reaches_the_node_that_waits() {
    let db = Group { fencing: Fencing::Required, ..group("db", "h1 h2") };
    let mut world = World::empty();
    world.boot("h1", std::slice::from_ref(&db));
    world.boot("h2", &[db]);
    world.boot("h3", &[group("grid", "h3")]);
    world.run(5000);
    world.fence = Err("no answer".into());
    world.kill("h1");
    world.run(5000);
    let fence = |world: &World| world.view("h2").fences.first().map(|(_, fenced)| fenced.clone());
    assert_eq!(fence(&world), Some(Fenced::Failed("no answer".into())));
    assert_eq!(world.runs_on("db"), None);
    world
        .request("h3", Request::Confirm { node: name("h1"), order: by_ana() })
        .expect("it is dead");
    world.run(500);
    assert_eq!(world.runs_on("db"), Some("h2"));
    // The confirmation applies only to that failure, not to a later one.
    world.boot("h1", &[Group { fencing: Fencing::Required, ..group("db", "h2 h1") }]);
    world.run(10_000);
    world.kill("h2");
    world.run(10_000);
    assert_eq!(world.runs_on("db"), None);
}

#[test]
fn a_group_stuck_during_a_move_continues_elsewhere_after_fencing() {
    let db = Group { fencing: Fencing::Required, ..group("db", "h1 h2 h3") };
    let mut world = World::new("h1 h2 h3", &[db]);
    world.run(5000);
    world.kill("h1");
    world.run(6000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    world.node("h1").frozen = false;
    world.run(6000);
    world
        .request("h1", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it can");
    let epoch = world.nodes["h2"].running[&name("db")];
    world.run(10);
    world.send_event("h2", Event::Stuck { group: name("db"), epoch });
    world.run(4000);
    println!("{:?}", world.facts);
    assert_ne!(world.runs_on("db"), Some("h2"));
    assert!(world.runs_on("db").is_some());
}

#[test]
fn a_disk_without_agents_is_taken_over_only_after_a_confirmation() {
    let db = Group { fencing: Fencing::Manual, ..group("db", "h1 h2") };
    let mut world = World::new("h1 h2", &[db.clone(), group("web", "h1 h2")]);
    world.run(5000);
    world.kill("h1");
    world.run(120_000);
    assert_eq!((world.runs_on("db"), world.runs_on("web")), (None, Some("h2")));
    assert_eq!(world.view("h2").unconfirmed_owner(&db), Some(&name("h1")));
    assert!(world.view("h2").fences.is_empty());

    // A stop and a start are no way around the confirmation.
    for request in
        [Request::Stop { group: name("db"), order: by_ana() }, Request::Start { group: name("db") }]
    {
        world.request("h2", request).expect("it is stored");
        world.run(10_000);
        assert_eq!(world.owner("db").0, Some("h1"));
    }

    world
        .request("h2", Request::Confirm { node: name("h1"), order: by_ana() })
        .expect("it is stored");
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));
    assert_eq!(world.view("h2").unconfirmed_owner(&db), None);
}

#[test]
fn a_return_a_move_and_a_clean_shutdown_need_no_confirmation() {
    let groups = [Group { fencing: Fencing::Manual, ..group("db", "h1 h2") }];
    let mut world = World::new("h1 h2", &groups);
    world.run(5000);
    world.kill("h1");
    world.run(20_000);
    world.boot("h1", &groups);
    world.run(10_000);
    assert_eq!(world.runs_on("db"), Some("h1"));

    world
        .request("h1", Request::Move { group: name("db"), to: None, order: by_ana() })
        .expect("it is stored");
    world.run(1000);
    assert_eq!(world.runs_on("db"), Some("h2"));

    world.send_event(
        "h2",
        Event::Request { id: woodward_engine::ReqId(99), request: Request::Leave },
    );
    world.run(2000);
    assert_eq!(world.runs_on("db"), Some("h1"));
}
