//! Tests that the preview of a node failure matches what really happens.

use crate::play::*;
use crate::random::Random;
use woodward_engine::cluster::register::Why;
use woodward_engine::cluster::{Group, Request};

/// Returns groups with random node lists, some of which have `apart` or `with` rules.
fn random_groups(random: &mut Random, nodes: &[&str]) -> Vec<Group> {
    let names = ["a", "b", "c", "d", "e"];
    let mut groups = Vec::new();
    for (n, own) in names.iter().enumerate().take(1 + random.below(names.len())) {
        let mut list = nodes.to_vec();
        for at in (1..list.len()).rev() {
            list.swap(at, random.below(at + 1));
        }
        list.truncate(1 + random.below(list.len()));
        let mut group = group(own, &list.join(" "));
        group.priority = random.below(3) as i32;
        if n > 0 {
            let other = name(names[random.below(n)]);
            match random.below(4) {
                0 => group.apart.push(other),
                1 => group.with.push(other),
                _ => {}
            }
        }
        groups.push(group);
    }
    groups
}

#[test]
fn the_preview_of_a_node_failure_matches_the_outcome() {
    let nodes = ["h1", "h2", "h3", "h4"];
    let mut moved = 0;
    for seed in 1..=600 {
        let mut random = Random::new(seed);
        let groups = random_groups(&mut random, &nodes);
        let mut world = World::new(&nodes.join(" "), &groups);
        world.run(10_000);

        let drained = random.chance(30).then(|| random.pick(&nodes));
        if let Some(node) = drained {
            world
                .request("h1", Request::Drain { node: name(node), order: by_ana() })
                .expect("a word");
            world.run(5_000);
        }

        let dead = random.pick(&nodes);
        let witness = nodes.into_iter().find(|node| *node != dead).expect("another node");
        let foreseen = world.nodes[witness].cluster.view().foresee(&[name(dead)]);
        let before: Vec<_> =
            groups.iter().map(|g| world.runs_on(&g.name).map(str::to_owned)).collect();

        world.kill(dead);
        world.run(10_000);

        for (group, before) in groups.iter().zip(before) {
            let now = world.runs_on(&group.name);
            let found = foreseen.iter().find(|found| found.group == group.name);
            match (&before, found) {
                (Some(node), Some(found)) if node == dead => {
                    moved += 1;
                    assert_eq!(
                        now,
                        found.to.as_deref().ok(),
                        "seed {seed}, {}: {foreseen:#?}",
                        group.name
                    );
                }
                // The preview does not cover two side effects. A failure can make room for a group
                // that could not leave a drained node, and a group with a `with`
                // rule may follow one that has moved.
                (Some(node), None) if drained == Some(node) => {}
                (Some(_), None) if matches!(world.owner(&group.name).1, Some(Why::Follows(_))) => {}
                (before, found) => {
                    assert!(
                        found.is_none(),
                        "seed {seed}, {} was on {before:?}: {found:?}",
                        group.name
                    );
                    assert_eq!(
                        now,
                        before.as_deref(),
                        "seed {seed}, {} had no reason to move",
                        group.name
                    );
                }
            }
        }
    }

    assert!(moved > 200, "{moved} groups were on a node that died");
}
