//! The order of starts and stops in [calm worlds](crate::calm_world).

use crate::calm_world::{CalmWorld, Step, random_tree, workers};
use crate::random::Random;
use crate::seeds;
use crate::world::optional::set_optional_after;
use std::collections::BTreeSet;
use woodward_engine::spec::{Kind, Order, Strategy, Supervisor, Tree};
use woodward_engine::view::{Row, State};
use woodward_engine::{Effect, Event, Exit, Key, Outlook, Output, Prospect, Verb, What};

/// Two workers that the tree orders.
#[derive(Debug)]
struct Pair {
    early: String,
    late: String,
    /// The later worker needs a group that contains the earlier one.
    needs_group: bool,
    /// The order is only that of a list under `one_for_one`, or of `optional_after`.
    is_optional: bool,
    is_late_oneshot: bool,
}

/// Returns all pairs of workers that are ordered by a supervisor at or below `path`.
fn ordered_pairs(path: &str, supervisor: &Supervisor) -> Vec<Pair> {
    let list = supervisor.list();
    let workers_in = |at: usize| {
        let path = format!("{path}/{}", list[at].id);
        match list[at].kind.clone() {
            Kind::Worker(worker) => vec![(path, worker.oneshot)],
            Kind::Supervisor(mut below) => workers(&path, &mut below)
                .into_iter()
                .map(|(path, worker)| (path, worker.oneshot))
                .collect(),
        }
    };
    let is_listed = supervisor.order == Order::Listed;
    let needs_oneshot = is_listed && supervisor.strategy == Strategy::OneForOne;

    let mut pairs = Vec::new();
    for (at, child) in list.iter().enumerate() {
        if let Kind::Supervisor(below) = &child.kind {
            pairs.extend(ordered_pairs(&format!("{path}/{}", child.id), below));
        }

        let is_before = |&other: &usize| {
            if is_listed {
                other < at
            } else {
                child.after.iter().chain(child.optional_after()).any(|id| *id == list[other].id)
            }
        };
        for other in (0..list.len()).filter(is_before) {
            let is_early_in_group = matches!(list[other].kind, Kind::Supervisor(_));
            let is_optional = needs_oneshot || child.optional_after().contains(&list[other].id);
            let needs_group = is_early_in_group && !is_optional;
            for (early, is_early_oneshot) in workers_in(other) {
                for (late, is_late_oneshot) in workers_in(at) {
                    if !needs_oneshot || is_early_oneshot || is_late_oneshot {
                        pairs.push(Pair {
                            early: early.clone(),
                            late,
                            needs_group,
                            is_optional,
                            is_late_oneshot,
                        });
                    }
                }
            }
        }
    }
    pairs
}

/// Starts a random tree and changes some of its workers. This percentage of those fails to start.
fn apply_in_random_tree(
    seed: u64,
    failures: u64,
    kills_daemon: bool,
) -> (Tree, CalmWorld, Vec<Prospect>) {
    let mut random = Random::new(seed);
    let mut tree = random_tree(&mut random);
    let optional = random.pick(&[0, 50]);
    set_optional_after(&mut random, optional, &mut tree.root);
    let mut world = CalmWorld::new(seed, &tree);

    let share = random.pick(&[20, 50, 100]);
    let busy_share = random.pick(&[0, 0, 40]);
    let mut changes = 0;
    for (path, worker) in workers("t", &mut tree.root) {
        if random.chance(share) {
            worker.key = Key(1);
            changes += 1;
        }
        if random.chance(busy_share) {
            world.busy.insert(path.clone());
        }
        if random.chance(failures) {
            world.broken.insert(path);
        }
    }
    if kills_daemon {
        world.kill_after = Some(random.below(4 * changes));
    }

    let prospects = world.apply(&tree);
    // A group that restarts as a whole is not ready while one of its one-shots is still being
    // retried.
    let is_retrying = failures > 0 && world.engine.next_deadline().is_some();
    assert!(
        is_retrying || !world.engine.is_applying(),
        "world {seed}: the apply does not finish:\n{}",
        world.trace
    );
    (tree, world, prospects)
}

#[test]
fn an_apply_keeps_the_order_across_groups_and_restarts_only_what_it_announces() {
    check_order_of_applies(false);
}

#[test]
fn a_new_daemon_keeps_the_order_of_an_apply() {
    check_order_of_applies(true);
}

/// In this world, a new daemon restores a one-shot whose group has `optional_after`.
const RESTORED_IN_OPTIONAL_GROUP: u64 = 3546;

fn check_order_of_applies(kills_daemon: bool) {
    for seed in seeds().chain([RESTORED_IN_OPTIONAL_GROUP]) {
        let (tree, world, prospects) = apply_in_random_tree(seed, 0, kills_daemon);
        let context = || format!("in world {seed}: {:?}\n{}", world.steps, world.trace);

        let restarted = prospects.iter().filter(|it| it.key.is_some() && it.what != Outlook::Stays);
        let mut announced: Vec<&str> = restarted.map(|it| &*it.path).collect();
        let starts = world.steps.iter().filter(|(_, step)| *step == Step::Start);
        let mut started: Vec<&str> = starts.map(|(path, _)| &**path).collect();
        announced.sort_unstable();
        started.sort_unstable();
        assert_eq!(started, announced, "{}", context());

        let rolling: BTreeSet<&str> =
            prospects.iter().filter(|it| it.in_turn).map(|it| &*it.path).collect();
        for pair in ordered_pairs("t", &tree.root) {
            let (early, late) = (&*pair.early, &*pair.late);
            // A one-shot need not wait for a pool that is only listed earlier, if an instance is
            // busy.
            let waits_for_roll =
                pair.is_late_oneshot && (!pair.is_optional || world.busy.is_empty());
            if let (Some(ready), Some(start)) =
                (world.first(early, &[Step::Succeed]), world.first(late, &[Step::Start]))
                && (waits_for_roll || !rolling.contains(early))
            {
                assert!(ready < start, "{pair:?} start in the wrong order {}", context());
            }

            let change = world.first(early, &[Step::AskToStop, Step::Start]);
            if let (Some(stop), Some(change)) = (world.first(late, &[Step::Stop]), change)
                && pair.needs_group
                && !rolling.contains(early)
                && !rolling.contains(late)
            {
                assert!(stop < change, "{pair:?} stop in the wrong order {}", context());
            }
        }
    }
}

#[test]
fn after_an_apply_with_failures_only_a_dependency_a_oneshot_or_a_restart_group_keeps_a_child_down()
{
    for seed in seeds() {
        let (_, world, _) = apply_in_random_tree(seed, 20, false);
        let engine = &world.engine;
        let is_down = |path| {
            engine.row(path).is_some_and(|row| !matches!(row.state, State::Up | State::Done))
        };

        let rows = engine.rows();
        let has_failed = |row: &Row| row.state == State::Parked || row.next.is_some();
        for row in rows.iter().filter(|row| row.state == State::Waiting) {
            let has_failed_sibling =
                rows.iter().any(|it| it.parent == row.parent && has_failed(it));
            let mut awaited =
                std::iter::successors(Some(row.clone()), |it| engine.row(it.waits_for?));
            let is_explained = has_failed_sibling
                || awaited.any(|it| has_failed(&it))
                || engine.relies_on(row.path).into_iter().any(is_down);
            assert!(
                is_explained,
                "world {seed}: {} stays down:\n{}",
                engine.path(row.path),
                world.trace
            );
        }
    }
}

#[test]
fn optional_after_orders_the_start_and_the_stop_of_a_tree() {
    for seed in seeds() {
        let mut random = Random::new(seed);
        let mut tree = random_tree(&mut random);
        set_optional_after(&mut random, 70, &mut tree.root);
        let pairs = ordered_pairs("t", &tree.root);

        let mut world = CalmWorld::new(seed, &tree);
        for pair in &pairs {
            let ready = world.first(&pair.early, &[Step::Succeed]).expect("everything starts");
            let start = world.first(&pair.late, &[Step::Start]).expect("everything starts");
            assert!(
                ready < start,
                "{pair:?} start in the wrong order in world {seed}:\n{}",
                world.trace
            );
        }

        world.request("t", Verb::StopTree);
        for pair in &pairs {
            let steps = world
                .first(&pair.late, &[Step::Stop])
                .zip(world.first(&pair.early, &[Step::AskToStop]));
            let is_ordered = steps.is_none_or(|(stop, ask)| stop < ask);
            assert!(
                is_ordered,
                "{pair:?} stop in the wrong order in world {seed}:\n{}",
                world.trace
            );
        }
    }
}

/// Returns the decisions since the last event, without their order, and the state that they have
/// led to.
fn outcome(world: &CalmWorld) -> Vec<String> {
    let path = |id| world.engine.path(id);
    let decision = |output: &Output| match output {
        Output::Blame(blame) => {
            Some(format!("{} blames {}", path(blame.path), path(blame.dependency)))
        }
        Output::Effect(Effect::Fact(fact)) => match fact.what {
            What::DraggedAlong { with } => {
                Some(format!("{} restarts with {}", path(fact.path), path(with)))
            }
            What::Restart { .. } | What::Starting => {
                Some(format!("{}: {:?}", path(fact.path), fact.what))
            }
            _ => None,
        },
        _ => None,
    };

    let mut lines: Vec<String> = world.outputs.iter().filter_map(decision).collect();
    let rows = world.engine.rows().into_iter();
    lines.extend(rows.map(|row| {
        format!(
            "{} is {:?}, {} restarts, {} counted",
            path(row.path),
            row.state,
            row.restarts,
            row.used
        )
    }));
    lines.sort();
    lines
}

#[test]
fn optional_after_changes_no_restart_group_count_or_excuse() {
    for seed in seeds().take(500) {
        let mut random = Random::new(seed);
        let plain = random_tree(&mut random);
        let mut ordered = plain.clone();
        set_optional_after(&mut random, 70, &mut ordered.root);
        let paths: Vec<String> =
            workers("t", &mut ordered.root).into_iter().map(|(path, _)| path).collect();
        let mut worlds = [CalmWorld::new(seed, &plain), CalmWorld::new(seed, &ordered)];

        for _ in 0..8 {
            let (path, choice) = (random.pick(&paths), random.below(6));
            for world in &mut worlds {
                let row =
                    world.engine.find(&path).and_then(|id| world.engine.row(id)).expect("a row");
                match choice {
                    0 => world.request(&path, Verb::Stop { with_dependents: false }),
                    1 => world.request(&path, Verb::Start),
                    2 => world.begin(Event::Sick { generation: row.generation }),
                    _ => world
                        .begin(Event::Ended { generation: row.generation, exit: Exit::Signal(9) }),
                }
            }
            assert_eq!(
                outcome(&worlds[1]),
                outcome(&worlds[0]),
                "world {seed}:\n{}",
                worlds[1].trace
            );
        }
    }
}
