//! The checks that run after all faults have been healed.

use crate::cluster_world::keeper::Phase;
use crate::world::World;
use woodward_engine::cluster::group::Failback;
use woodward_engine::cluster::register::{Order, Why};
use woodward_engine::cluster::{Fencing, Foreseen, Group, Key, Name, Request, Value};

/// Heals everything and checks that the cluster settles. Then it kills one node and drains one,
/// checking the result each time.
pub fn check_recovery(world: &mut World) {
    let order = Order { by: "mender".into(), text: None };
    for n in 0..world.hosts.len() {
        world.boot(n);
        world.restart_after_leave(n);
    }

    let mut at = world.plan.heal + 15_000;
    world.run(at);
    for n in 0..world.hosts.len() {
        world.send_request(n, Request::Restored);
    }

    // Other requests are refused until the restored store has been confirmed.
    at += 1000;
    world.run(at);
    for n in 0..world.hosts.len() {
        let node = world.plan.nodes[n].clone();
        world.send_request(n, Request::Undrain { node });
    }
    world.send_request(0, Request::Maintain { on: false, order: order.clone() });

    at += 3000;
    world.run(at);
    request_for_stopped_groups(world, |group| Request::Start { group });
    if world.plan.has_disks {
        // A start is refused if the node of a failed cleanup cannot run the group, and then advises
        // this.
        world.run(at + 1000);
        request_for_stopped_groups(world, |group| Request::Forgive { group, node: None });
        world.run(at + 2000);
        request_for_stopped_groups(world, |group| Request::Start { group });
    }

    at = world.plan.end;
    world.run(at - 20_000);
    let before = world.checker.moves.len();
    world.run(at);
    if world.checker.violation.is_some() {
        return;
    }

    world.checker.check_all_answered();
    if world.checker.moves.len() > before {
        let last = world.checker.moves.last().cloned();
        world.checker.report_violation(|| format!("I8: groups still move in the end: {last:?}"));
    }
    check_placement(world, None, true);
    let faults = world.plan.faults.len();
    let seconds = world.plan.end / 1000;
    world.checker.check_moves_are_bounded(faults, seconds);
    if world.checker.violation.is_some() {
        return;
    }

    check_node_failure(world, &mut at);
    if world.checker.violation.is_none() {
        check_drain(world, at, order);
    }
}

fn request_for_stopped_groups(world: &mut World, request: fn(Name) -> Request) {
    for group in world.plan.groups.clone() {
        let owner = world.store.register.owner(&group.name);
        if owner.is_some_and(|(_, owner)| matches!(owner.why, Why::Stopped(_))) {
            let n =
                world.plan.nodes.iter().position(|node| *node == group.nodes[0]).expect("known");
            world.send_request(n, request(group.name));
        }
    }
}

/// Returns the nodes on which a group is up.
pub fn up_at(world: &World, group: &Name) -> Vec<usize> {
    let up = |n: &usize| {
        world.hosts[*n].keeper.runs.get(group).is_some_and(|run| run.phase == Phase::Up)
    };
    (0..world.hosts.len()).filter(up).collect()
}

/// Returns whether either group has an `apart` rule for the other.
fn apart(one: &Group, other: &Group) -> bool {
    one.apart.contains(&other.name) || other.apart.contains(&one.name)
}

/// Returns whether a group is involved in any `with` or `apart` rule.
fn has_placement_rules(world: &World, group: &Group) -> bool {
    let of = |g: &Group| !g.with.is_empty() || !g.apart.is_empty();
    of(group)
        || world
            .plan
            .groups
            .iter()
            .any(|g| g.with.contains(&group.name) || g.apart.contains(&group.name))
}

/// Returns whether a group could run on `node` now. The node with the index `without` is
/// unavailable.
fn can_run_on(world: &World, group: &Group, node: &Name, without: Option<usize>) -> bool {
    let n = world.plan.nodes.iter().position(|name| name == node).expect("known");
    let free = |other: &Group| {
        !apart(group, other) || !world.hosts[n].keeper.runs.contains_key(&other.name)
    };
    Some(n) != without && world.plan.groups.iter().all(free)
}

/// Checks that each group that can run is up. If `best`, a group with automatic failback must also
/// be on its preferred node.
fn check_placement(world: &mut World, without: Option<usize>, best: bool) {
    let mut wrong = None;
    for group in &world.plan.groups {
        let at = up_at(world, &group.name);
        let able = |node: &&Name| can_run_on(world, group, node, without);
        if let Some(node) = group.nodes.iter().find(able).filter(|_| at.is_empty()) {
            wrong = Some(format!("I6: {} is nowhere, and {node} is able", group.name));
        }

        if let (Failback::Earned(_), false, true) =
            (&group.failback, has_placement_rules(world, group), best)
        {
            let home =
                world.plan.nodes.iter().position(|name| *name == group.nodes[0]).expect("known");
            // A group stays where an operator has moved it.
            let owner = world.store.register.owner(&group.name);
            let moved = owner.is_some_and(|(_, owner)| matches!(owner.why, Why::Moved(_)));
            let is_clean = world.store.register.failed_cleanups(&group.name).is_empty();
            if !moved && is_clean && !at.is_empty() && !at.contains(&home) {
                wrong = Some(format!(
                    "I6: {} stays on n{}, and {} is better",
                    group.name,
                    at[0] + 1,
                    group.nodes[0]
                ));
            }
        }
    }

    if let Some(wrong) = wrong {
        world.checker.report_violation(|| wrong);
    }
}

/// Checks that the preview named every group that was `running` on the dead node, and where it
/// went.
///
/// Groups with `with` or `apart` rules are left out: fencing delays some takeovers, which changes
/// the order in which those groups are placed.
fn check_preview(world: &mut World, running: &[Name], foreseen: &[Foreseen], after: u64) {
    let first_owner = |group: &Name| {
        let later = world.store.past.iter().filter(|(revision, _)| *revision > after);
        later.flat_map(|(_, changes)| changes).find_map(|change| match change {
            (Key::Owner(of), Some(Value::Owner(owner))) if of == group => Some(owner.node.clone()),
            _ => None,
        })
    };
    let groups = world.plan.groups.iter().filter(|group| running.contains(&group.name));
    let wrong = groups.filter(|group| !has_placement_rules(world, group)).find_map(|group| {
        let predicted =
            foreseen.iter().find(|one| one.group == group.name).map(|one| one.to.clone().ok());
        let real = first_owner(&group.name);
        (predicted != real).then(|| {
            format!("preview: {} was to go to {predicted:?}, but went to {real:?}", group.name)
        })
    });
    if let Some(wrong) = wrong {
        world.checker.report_violation(|| wrong);
    }
}

/// Kills a node and checks that its groups are taken over as previewed, then boots it and checks
/// the failback.
fn check_node_failure(world: &mut World, at: &mut u64) {
    let n = (world.plan.seed % world.hosts.len() as u64) as usize;
    let mut foreseen = Vec::new();
    for view in world.hosts.iter().filter_map(|host| Some(host.daemon.as_ref()?.view())) {
        // A node without a group's tree gives only an estimate.
        let is_exact = |one: &Foreseen| view.groups.iter().any(|group| group.name == one.group);
        if view.me != world.plan.nodes[n] {
            foreseen
                .extend(view.foresee(&[world.plan.nodes[n].clone()]).into_iter().filter(is_exact));
        }
    }
    let running: Vec<Name> = world.hosts[n].keeper.runs.keys().cloned().collect();
    let revision = world.store.register.revision;
    world.power_off(n);
    let longest = world.plan.durations.iter().map(|(start, _)| start * 2).max().unwrap_or(0);
    *at += world.plan.timing.wait.as_millis() as u64 + longest + 12_000;
    world.run(*at);
    if world.plan.groups.iter().any(|group| group.fencing == Fencing::Manual) {
        check_wait_for_operator(world, n, &running);
        *at += longest + 12_000;
        world.run(*at);
    }
    if world.checker.violation.is_none() {
        check_placement(world, Some(n), false);
        check_preview(world, &running, &foreseen, revision);
    }
    world.boot(n);
    *at += 45_000;
    world.run(*at);
    if world.checker.violation.is_none() {
        check_placement(world, None, true);
    }
}

/// Checks that no group that was `running` on the dead node `n` was taken over without an operator,
/// and then confirms that the node is off.
fn check_wait_for_operator(world: &mut World, n: usize, running: &[Name]) {
    let is_taken = |group: &&Group| {
        group.fencing == Fencing::Manual
            && running.contains(&group.name)
            && !up_at(world, &group.name).is_empty()
    };
    let taken = world.plan.groups.iter().find(is_taken).map(|group| group.name.clone());
    if let Some(group) = taken {
        world.checker.report_violation(|| format!("I9: {group} was taken over unconfirmed"));
    }

    let confirm = Request::Confirm { node: world.plan.nodes[n].clone(), order: Order::default() };
    world.send_request((n + 1) % world.hosts.len(), confirm);
}

/// Drains a node and checks that every group that can run elsewhere has left it.
fn check_drain(world: &mut World, at: u64, order: Order) {
    let n = (world.plan.seed / 7 % world.hosts.len() as u64) as usize;
    let node = world.plan.nodes[n].clone();
    world.send_request((n + 1) % world.hosts.len(), Request::Drain { node, order });
    world.run(at + 20_000);
    let mut stays: Vec<Name> = world.hosts[n].keeper.runs.keys().cloned().collect();
    // A group that has nowhere else to go is not stopped.
    stays.retain(|name| {
        let group = world.plan.groups.iter().find(|g| g.name == *name).expect("known");
        group.nodes.iter().any(|node| can_run_on(world, group, node, Some(n)))
    });
    if !stays.is_empty() {
        world.checker.report_violation(|| format!("drained: n{} still has {stays:?}", n + 1));
    }
    check_placement(world, Some(n), false);
    world.checker.check_all_answered();
}
