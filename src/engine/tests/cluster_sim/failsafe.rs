//! Failsafe mode: random worlds, a scenario for each hazard, and proof that each rule is needed.

use crate::cluster_world::{group, name};
use crate::plan::FaultKind::{self, *};
use crate::plan::{Fault, FaultMix, Plan};
use crate::random::Random;
use crate::world::World;
use crate::{after, report, simulate};
use std::time::Duration;
use woodward_engine::cluster::failsafe::{Message, Status};
use woodward_engine::cluster::register::{Order, Why};
use woodward_engine::cluster::{Event, Fencing, Name, Request, Timing};

/// How a world uses failsafe mode.
#[derive(Clone, Debug, Default)]
pub struct Setup {
    /// The indexes of the failsafe groups.
    pub groups: Vec<usize>,
    /// The node that ignores everything about failsafe mode.
    pub earlier_release: Option<usize>,
    /// The percentage of messages that arrive again, up to 20 seconds later.
    pub replays: u64,
    pub mutation: Option<Mutation>,
}

/// A rule that is deliberately broken, by altering the state machine's input or output.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Mutation {
    /// A standby answers, but claims the group as if it had not.
    PromiseNotKept,
    /// One promise counts for all standbys and all groups.
    AnyPromiseCounts,
    /// A promise counts from its arrival instead of from the question.
    FromTheAnswer,
    /// A new daemon claims groups at once.
    NoWaitAfterStart,
}

/// Generates a world with faults of all kinds, and adds outages during which those of failsafe mode
/// happen.
pub fn random_plan(seed: u64) -> Plan {
    let mut plan = Plan::new(seed, FaultMix::All);
    let r = &mut Random::new(seed ^ 0xfa11);
    let (nodes, groups) = (plan.nodes.len(), plan.groups.len());
    let is_mixed = r.chance(20);
    plan.failsafe = Setup {
        groups: (0..groups).filter(|_| !is_mixed || r.chance(70)).collect(),
        earlier_release: r.chance(20).then(|| r.below(nodes)),
        replays: r.pick(&[0, 5, 50]),
        mutation: None,
    };

    // A backup has an outdated list, which no longer keeps other nodes away.
    let lists_may_differ = plan.faults.iter().all(|fault| fault.what != Restored);
    for _ in 0..1 + r.below(3) {
        let at = 5000 + r.below(plan.heal as usize - 9000) as u64;
        let owner = r.below(nodes);
        let mut faults =
            vec![(at, r.pick(&[StoreAway, Away(owner), Away(owner), Deaf(owner), Mute(owner)]))];
        for _ in 0..r.below(5) {
            let other = (owner + 1 + r.below(nodes - 1)) % nodes;
            let g = r.below(groups);
            let is_current = |n| plan.failsafe.earlier_release != Some(n);
            let what = match r.below(9) {
                0 => Cut(owner, other),
                1 => Cut(other, owner),
                2 => Lag(r.pick(&[owner, other]), r.below(2500) as u64),
                3 => Death(r.pick(&[owner, other])),
                4 => r.pick(&[Power(other), Stall(other), Away(other), GiveUp(g)]),
                5 => FailsafeOff(r.pick(&[owner, other]), g),
                _ if lists_may_differ && is_current(other) => Unlisted(owner, g, other),
                _ => continue,
            };
            faults.push(((at + r.below(9000) as u64).saturating_sub(3000).min(plan.heal), what));
        }

        for (at, what) in faults {
            let longest = if matches!(what, Death(_)) { 400 } else { 15_000 };
            plan.faults.push(Fault {
                at,
                lasts: (r.below(longest) as u64).min(plan.heal - at),
                what,
            });
        }
    }

    plan.faults.sort_by_key(|fault| fault.at);
    plan
}

/// The time at which the faults of a scenario begin. All groups are up on `n1` by then.
const BEGIN: u64 = 10_000;
/// The number of seeds with which each scenario runs.
const SEEDS: u64 = 10;

/// Returns a world of three nodes with one failsafe group for each list. A fault has a delay and a
/// duration.
fn scenario(seed: u64, lists: &[&str], faults: &[(u64, u64, FaultKind)]) -> Plan {
    let r = &mut Random::new(seed);
    let group = |(g, list): (usize, &&str)| {
        group(&name(&format!("g{g}")), &list.split(' ').map(name).collect::<Vec<_>>())
    };
    let faults: Vec<Fault> = faults
        .iter()
        .cloned()
        .map(|(delay, lasts, what)| Fault { at: BEGIN + delay, lasts, what })
        .collect();
    let heal = faults.iter().map(|fault| fault.at + fault.lasts).max().unwrap_or(BEGIN);
    Plan {
        seed,
        nodes: ["n1", "n2", "n3"].map(name).into(),
        rates: (0..3).map(|_| r.pick(&[-20_000, 0, 20_000])).collect(),
        timing: Timing::NORMAL,
        groups: lists.iter().enumerate().map(group).collect(),
        durations: vec![(100, 100); lists.len()],
        faults,
        heal,
        end: heal + 70_000,
        failsafe: Setup { groups: (0..lists.len()).collect(), replays: 10, ..Setup::default() },
        stop_time: None,
        has_disks: false,
        reports_disks: false,
    }
}

/// Runs a world until `delay` after the beginning of the faults.
fn run(plan: &Plan, delay: u64) -> World {
    let mut world = World::new(plan.clone());
    world.run(BEGIN + delay);
    assert!(world.checker.violation.is_none(), "{}", report("a scenario", plan.seed, plan));
    world
}

fn up_at(world: &World) -> Vec<usize> {
    after::up_at(world, &world.plan.groups[0].name)
}

fn status(world: &World, n: usize) -> Status {
    let all: Vec<(Name, Status)> =
        world.hosts[n].daemon.as_ref().expect("it runs").failsafe_status();
    all[0].1.clone()
}

fn assert_no_restart(lists: &[&str], faults: &[(u64, u64, FaultKind)]) {
    for seed in 0..SEEDS {
        let mut plan = scenario(seed, lists, faults);
        plan.groups[0].fencing = [Fencing::None, Fencing::Required][seed as usize % 2];
        let world = run(&plan, plan.heal);
        assert_eq!(
            (world.checker.starts, up_at(&world)),
            (lists.len(), vec![0]),
            "{}",
            report("a scenario", seed, &plan)
        );
        assert_eq!([status(&world, 0), status(&world, 1)], [Status::Ready, Status::Ready]);
    }
}

#[test]
fn nothing_restarts_while_the_store_is_away_for_ten_minutes() {
    assert_no_restart(&["n1 n2", "n2 n1 n3", "n3"], &[(0, 600_000, StoreAway)]);
}

#[test]
fn nothing_restarts_if_only_the_owner_loses_the_store() {
    for fault in [Away(0), Deaf(0), Mute(0)] {
        assert_no_restart(&["n1 n2"], &[(0, 30_000, fault)]);
    }
    let world = run(&scenario(1, &["n1 n2"], &[(0, 30_000, Away(0))]), 20_000);
    assert_eq!([status(&world, 0), status(&world, 1)], [Status::Active, Status::Active]);
}

#[test]
fn nothing_restarts_if_daemons_restart_or_lists_change_during_the_outage() {
    let faults = [(0, 30_000, StoreAway), (5000, 100, Death(0)), (10_000, 100, Death(1))];
    assert_no_restart(&["n1 n2"], &faults);
    assert_no_restart(&["n1 n2 n3"], &[(0, 30_000, StoreAway), (5000, 10_000, Unlisted(0, 0, 2))]);
}

#[test]
fn nothing_restarts_if_a_pause_ends_during_the_outage() {
    let pause = Request::Pause { lasts: Duration::from_secs(10), order: Order::default() };
    assert_no_restart(&["n1 n2"], &[(0, 0, Ask(0, pause)), (3000, 30_000, StoreAway)]);
}

#[test]
fn one_silent_standby_lets_the_lease_expire() {
    for lists in [&["n1 n2 n3"][..], &["n1 n2", "n1 n3"]] {
        let plan = scenario(1, lists, &[(0, 30_000, StoreAway), (10_000, 20_000, Power(2))]);
        assert_eq!((up_at(&run(&plan, 10_000)), up_at(&run(&plan, 12_700))), (vec![0], vec![]));
    }
}

#[test]
fn the_takeover_from_an_isolated_owner_is_as_fast_as_without_failsafe_mode() {
    for seed in 0..SEEDS {
        let mut plan = scenario(
            seed,
            &["n1 n2"],
            &[Away(0), Cut(0, 1), Cut(1, 0)].map(|what| (0, 30_000, what)),
        );
        for _with_and_without in 0..2 {
            let world = run(&plan, 10_000);
            let took = world.checker.moves.last().expect("it has moved").at / 1000 - BEGIN;
            // The latest time is `wait` on a slow clock, plus two delays of the network.
            assert!(up_at(&world) == [1] && took < 3500, "{took} ms\n{plan}");
            plan.failsafe.groups.clear();
        }
    }
}

#[test]
fn replayed_questions_do_not_delay_the_takeover_from_a_dead_owner() {
    let mut plan = scenario(1, &["n1 n2"], &[(0, 30_000, Away(0)), (15_000, 15_000, Power(0))]);
    plan.failsafe.replays = 100;
    assert_eq!(up_at(&run(&plan, 19_000)), [1]);
}

/// An owner whose clock has stopped may still ask after its lease has expired.
#[test]
fn a_node_does_not_promise_once_it_may_have_claimed_the_group() {
    let is_answered = |faults: &[(u64, u64, FaultKind)], delay, n: usize| {
        let plan = scenario(1, &["n1 n2 n3"], faults);
        let before = run(&plan, 0).store.register;
        let mut question = Message::default();
        (question.owner, question.standby, question.group) =
            (name("n1"), plan.nodes[n].clone(), name("g0"));
        question.epoch = before.owner(&question.group).expect("it has an owner").0;
        question.term = before.member(&question.owner).expect("it has joined").term;
        (question.hold, question.wait) = (plan.timing.hold, plan.timing.wait);
        let mut world = run(&plan, delay);
        let now = world.clock(n);
        let cluster = world.hosts[n].daemon.as_mut().expect("it runs");
        cluster.receive_failsafe(question);
        cluster.handle(now, 0, Event::Tick, &mut Vec::new());
        cluster.take_failsafe_messages().iter().any(|(_, message)| message.is_promise)
    };
    // The takeover of n2 is sent after about three seconds, and its outcome stays unknown.
    let unknown = [(0, 20_000, Power(0)), (2000, 18_000, StoreAway)];
    assert_eq!([2200, 5000].map(|delay| is_answered(&unknown, delay, 1)), [true, false]);
    // n2 runs the group, and n3 knows the newer token.
    assert_eq!([1, 2].map(|n| is_answered(&[(0, 20_000, Power(0))], 5000, n)), [false, false]);
}

#[test]
fn an_owner_without_the_store_gives_a_group_up_by_stopping_it() {
    for what in [GiveUp(0), Ask(0, Request::Leave)] {
        let plan =
            scenario(1, &["n1 n2"], &[(0, 30_000, Away(0)), (1000, 0, Tear(0)), (10_000, 0, what)]);
        assert_eq!((up_at(&run(&plan, 10_000)), up_at(&run(&plan, 15_000))), (vec![0], vec![1]));
    }
}

#[test]
fn the_status_names_what_makes_the_mode_unavailable() {
    let reason = |plan: &Plan| match status(&run(plan, 10_000), 0) {
        Status::Unavailable(why) => why,
        other => panic!("{other:?}"),
    };
    let mut plan = scenario(1, &["n1 n2", "n1 n3"], &[(0, 30_000, Cut(1, 0))]);
    plan.failsafe.replays = 0;
    assert_eq!(reason(&plan), "no failsafe messages arrive from n2");
    plan.failsafe.groups = vec![0];
    assert_eq!(reason(&plan), "n1 also runs g1, and `failsafe` is off for g1 on n1");
    plan.failsafe.earlier_release = Some(1);
    assert_eq!(reason(&plan), "n2 has no `failsafe_address` or runs an earlier release");
}

#[test]
fn tokens_do_not_go_backwards_if_the_store_returns_from_an_older_backup() {
    let to = Request::Move { group: name("g0"), to: Some(name("n2")), order: Order::default() };
    // The backup is from before the move, and only the promises tell the new daemon of n1 about the
    // later token.
    let faults = [
        (0, 0, Ask(0, to)),
        (3000, 10_000, Restored),
        (3001, 25_000, Away(1)),
        (6000, 100, Power(0)),
    ];
    let mut world = run(&scenario(1, &["n1 n2"], &faults), 12_000);
    let token = |world: &World| {
        world.hosts.iter().flat_map(|host| host.keeper.runs.values()).map(|run| run.epoch).max()
    };
    let before = token(&world);
    assert_eq!(up_at(&world), [1]);
    world.run(BEGIN + 22_000);
    assert_eq!(token(&world), None);
    world.send_request(0, Request::Restored);
    world.run(BEGIN + 40_000);
    assert!(
        world.checker.violation.is_none() && token(&world) > before,
        "{:?}",
        world.checker.violation
    );
}

#[test]
fn a_restore_that_raises_the_revision_needs_a_confirmation_too() {
    for seed in 0..SEEDS {
        // The first fault only makes the backup.
        let mut plan = scenario(seed, &["n1 n2"], &[(0, 0, Tear(2)), (3000, 10_000, Bumped)]);
        plan.failsafe.groups.truncate(seed as usize % 2);
        let mut world = run(&plan, 30_000);
        assert_eq!(up_at(&world), [], "{}", report("a scenario", seed, &plan));

        world.send_request(1, Request::Restored);
        world.run(BEGIN + 45_000);
        assert_eq!((up_at(&world).len(), &world.checker.violation), (1, &None));
    }
}

#[test]
fn a_stop_during_an_outage_stays_in_effect() {
    let later =
        [(100, Tear(2)), (100, Death(0)), (100, Death(1)), (5000, Power(1)), (30_000, Power(0))];
    for (lasts, what) in later {
        for (outage, delay) in [(StoreAway, 100), (StoreAway, 5000), (Away(0), 5000)] {
            // A standby that has rebooted cannot learn of the stop from an owner without a lease or
            // the store.
            if what == Power(1) && outage == Away(0) {
                continue;
            }

            let faults = [(0, 20_000, outage), (delay, 0, Stopped(0)), (8000, lasts, what.clone())];
            let plan = scenario(1, &["n1 n2"], &faults);
            let world = run(&plan, 50_000);

            let (_, owner) = world.store.register.owner(&name("g0")).expect("it was placed");
            assert!(
                matches!(owner.why, Why::Stopped(_)) && world.checker.starts == 1,
                "{owner:?}\n{plan}"
            );
        }
    }
}

#[test]
fn a_group_that_was_stopped_during_an_outage_starts_again_without_the_store() {
    let start = Ask(0, Request::Start { group: name("g0") });
    for outage in [StoreAway, Away(0)] {
        let faults = [
            (0, 30_000, outage),
            (100, 0, Stopped(0)),
            (8000, 100, Death(0)),
            (15_000, 0, start.clone()),
        ];
        let plan = scenario(1, &["n1 n2"], &faults);

        assert_eq!(
            [14_000, 16_000, 50_000].map(|at| up_at(&run(&plan, at))),
            [vec![], vec![0], vec![0]]
        );
        assert_eq!(run(&plan, 50_000).checker.starts, 2);
    }
}

#[test]
fn stops_and_starts_during_random_faults_are_safe() {
    for seed in 0..200 {
        let mut plan = random_plan(seed);
        let r = &mut Random::new(seed ^ 0x5709);
        let outages =
            plan.faults.iter().filter(|fault| matches!(fault.what, StoreAway | Away(_) | Mute(_)));

        for begin in outages.map(|fault| fault.at).collect::<Vec<_>>() {
            let g = r.below(plan.groups.len());
            let stop = (begin + r.below(4000) as u64).min(plan.heal);
            plan.faults.push(Fault { at: stop, lasts: 0, what: Stopped(g) });

            for n in 0..plan.nodes.len() {
                let what = Ask(n, Request::Start { group: plan.groups[g].name.clone() });
                plan.faults.push(Fault {
                    at: (stop + r.below(6000) as u64).min(plan.heal),
                    lasts: 0,
                    what,
                });
            }
        }

        plan.faults.sort_by_key(|fault| fault.at);
        run(&plan, plan.heal);
    }
}

/// Checks that the worlds are safe, and that one of them has an overlap once `break_rule` has
/// changed it.
fn assert_rule_is_needed(plan: impl Fn(u64) -> Plan, break_rule: impl Fn(&mut Plan)) {
    let mut overlaps = 0;
    for mut plan in (0..SEEDS).map(plan) {
        assert!(simulate(&plan, false).0.is_none(), "{}", report("a scenario", plan.seed, &plan));
        break_rule(&mut plan);
        overlaps +=
            usize::from(simulate(&plan, false).0.is_some_and(|wrong| wrong.starts_with("I1")));
    }
    assert!(overlaps > 0, "the simulation does not notice that the rule is missing");
}

fn mutate(mutation: Mutation) -> impl Fn(&mut Plan) {
    move |plan| plan.failsafe.mutation = Some(mutation)
}

#[test]
fn a_standby_must_keep_its_promise() {
    assert_rule_is_needed(
        |seed| scenario(seed, &["n1 n2"], &[(0, 20_000, Away(0))]),
        mutate(Mutation::PromiseNotKept),
    );
}

#[test]
fn every_standby_of_every_group_must_promise() {
    for lists in [&["n1 n2 n3"][..], &["n1 n2", "n1 n3"]] {
        let faults = [(0, 20_000, Away(0)), (5000, 15_000, Cut(0, 2))];
        assert_rule_is_needed(
            |seed| scenario(seed, lists, &faults),
            mutate(Mutation::AnyPromiseCounts),
        );
    }
}

#[test]
fn a_promise_must_count_from_the_question() {
    let faults = [(0, 20_000, Away(0)), (5000, 15_000, Lag(0, 1500)), (10_000, 10_000, Cut(0, 1))];
    assert_rule_is_needed(
        |seed| scenario(seed, &["n1 n2"], &faults),
        mutate(Mutation::FromTheAnswer),
    );
}

#[test]
fn a_new_daemon_must_wait_for_the_promises_that_it_has_forgotten() {
    // n3 ends the owner's term, so the new daemon of n2 does not have to wait for a silence.
    let plan = |seed| {
        let mut plan = scenario(seed, &["n1 n2"], &[(0, 20_000, Away(0)), (3200, 10, Death(1))]);
        plan.failsafe.earlier_release = Some(2);
        plan
    };
    assert_rule_is_needed(plan, mutate(Mutation::NoWaitAfterStart));
}

#[test]
fn a_node_that_the_owner_does_not_list_must_not_claim_the_group() {
    // The owner does not know n3, which joins during the outage. An earlier release lacks exactly
    // this rule.
    let plan = |seed| {
        let mut plan = scenario(seed, &["n1 n3 n2"], &[(0, 20_000, Away(0))]);
        let from_the_start = [(BEGIN + 20_000, Unlisted(0, 0, 2)), (BEGIN + 5000, Power(2))];
        plan.faults.extend(from_the_start.map(|(lasts, what)| Fault { at: 0, lasts, what }));
        plan
    };
    assert_eq!(up_at(&run(&plan(1), 19_000)), [0]);
    assert_rule_is_needed(plan, |plan| plan.failsafe.earlier_release = Some(2));
}
