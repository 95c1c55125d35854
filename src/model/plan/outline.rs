//! Derives properties of a plan without running it: the start order, which children restart
//! together, and how long starting and stopping can take.

use std::collections::HashMap;
use std::time::Duration;

use woodward_engine::spec::{
    Child, Children, Kind, Order, SHORT_SHUTDOWN, Shutdown, Supervisor, Tree, predecessors,
};
#[cfg(feature = "full")]
use woodward_engine::spec::{Restart, Strategy, Worker, after};

use super::{Plan, WorkerPlan};

/// Returns the children of a supervisor. A template counts as one child.
pub fn children(supervisor: &Supervisor) -> &[Child] {
    supervisor.list()
}

/// Returns the specification of every child of a tree, by path.
pub fn children_by_path(tree: &Tree) -> HashMap<String, &Child> {
    let mut found = HashMap::new();
    let mut open = vec![(tree.id.to_string(), &tree.root)];
    while let Some((above, supervisor)) = open.pop() {
        for child in supervisor.list() {
            let path = format!("{above}/{}", child.id);
            if let Kind::Supervisor(below) = &child.kind {
                open.push((path.clone(), below));
            }
            found.insert(path, child);
        }
    }
    found
}

/// Returns all workers below a supervisor, in the order of the tree.
#[cfg(feature = "full")]
pub fn workers(supervisor: &Supervisor) -> Vec<&Worker> {
    let mut found = Vec::new();
    for child in supervisor.list() {
        match &child.kind {
            Kind::Worker(worker) => found.push(worker),
            Kind::Supervisor(inner) => found.extend(workers(inner)),
        }
    }
    found
}

/// Returns the start wave of each child, counting from 1. In listed order, it is the child's
/// position. In dependency order, it is one more than the latest wave in the child's `after` and
/// `optional_after`.
pub fn waves(supervisor: &Supervisor) -> Vec<usize> {
    let children = children(supervisor);
    if supervisor.order == Order::Listed {
        return (1..=children.len()).collect();
    }
    let before = predecessors(children);
    let mut waves = vec![0; children.len()];
    for at in in_start_order(&before) {
        waves[at] = before[at].iter().map(|from| waves[*from]).max().unwrap_or(0) + 1;
    }
    waves
}

/// The size up to which [`group_sizes`] is always exact.
#[cfg(feature = "full")]
pub const SMALL_GROUP: usize = 30;

/// Returns the size of each child's restart group without building the large ones, which would take
/// quadratic time. Above [`SMALL_GROUP`], the size of a group of dependents is a lower bound.
#[cfg(feature = "full")]
pub fn group_sizes(supervisor: &Supervisor) -> Vec<usize> {
    let children = children(supervisor);
    let all = children.len();
    match (supervisor.strategy, supervisor.order) {
        (Strategy::OneForAll, _) => return vec![all; all],
        (Strategy::RestForOne, Order::Listed) => return (1..=all).rev().collect(),
        _ => {}
    }

    // The group of a child contains the group of each child that restarts with it, so it is larger.
    let before = after(children);
    let group_of = supervisor.restart_groups();
    let mut sizes = vec![1; all];
    for at in in_start_order(&before).into_iter().rev() {
        if sizes[at] <= SMALL_GROUP {
            sizes[at] = group_of(at).len();
        }

        let followed: std::collections::HashSet<&str> =
            children[at].restart_with().iter().map(|id| &**id).collect();
        for &from in &before[at] {
            if supervisor.strategy == Strategy::RestForOne || followed.contains(&*children[from].id)
            {
                sizes[from] = sizes[from].max(sizes[at] + 1);
            }
        }
    }
    sizes
}

/// Returns whether a child stops with its restart group and is not started again. Its own crash
/// restarts nothing.
#[cfg(feature = "full")]
pub fn is_temporary(child: &Child) -> bool {
    child.restart == Restart::Temporary || child.is_job()
}

/// Returns whether the children's `after` and `optional_after` keys form a cycle.
pub fn is_cyclic(children: &[Child]) -> bool {
    in_start_order(&predecessors(children)).len() < children.len()
}

/// Returns the chain of children that takes longest to stop, including their `after_stop` hooks.
pub fn slowest_stop_with_hooks(
    supervisor: &Supervisor,
    workers: &[WorkerPlan],
) -> Vec<(usize, Option<Duration>)> {
    slowest_chain(supervisor, workers, |child| child.shutdown)
}

/// Returns how long the children of a supervisor may take to stop if each default timeout counts as
/// it does toward a deadline. Warnings use this, because few services need the long default.
pub fn counted_stop(supervisor: &Supervisor, workers: &[WorkerPlan]) -> Option<Duration> {
    total(&slowest_chain(supervisor, workers, Child::counted_shutdown))
}

fn slowest_chain(
    supervisor: &Supervisor,
    workers: &[WorkerPlan],
    shutdown_of: fn(&Child) -> Shutdown,
) -> Vec<(usize, Option<Duration>)> {
    let children = children(supervisor);
    let times: Vec<Option<Duration>> =
        children.iter().map(|child| stop_time(child, workers, shutdown_of)).collect();
    if supervisor.order == Order::Listed {
        return (0..children.len()).rev().map(|at| (at, times[at])).collect();
    }
    let before = predecessors(children);
    // For each child, the total time of the longest chain that ends in it, and its predecessor in
    // that chain.
    let mut longest: Vec<(Duration, Option<usize>)> = vec![(Duration::ZERO, None); children.len()];
    let far = |time: Option<Duration>| time.unwrap_or(Duration::from_secs(u32::MAX.into()));
    for at in in_start_order(&before) {
        let from = before[at].iter().copied().max_by_key(|from| longest[*from].0);
        let time = from.map_or(Duration::ZERO, |from| longest[from].0);
        longest[at] = (time.saturating_add(far(times[at])), from);
    }
    let last = (0..children.len()).max_by_key(|at| longest[*at].0);
    std::iter::successors(last, |at| longest[*at].1).map(|at| (at, times[at])).collect()
}

/// Returns how long a child may take to stop, or `None` if there is no limit.
fn stop_time(
    child: &Child,
    workers: &[WorkerPlan],
    shutdown_of: fn(&Child) -> Shutdown,
) -> Option<Duration> {
    let own = shutdown_of(child).limit();
    match &child.kind {
        Kind::Worker(worker) if workers.get(worker.key.0 as usize).is_some_and(has_after_stop) => {
            own.map(|time| time.saturating_add(after_stop_timeout(time)))
        }
        Kind::Worker(_) => own,
        Kind::Supervisor(supervisor) => {
            match (own, total(&slowest_chain(supervisor, workers, shutdown_of))) {
                (Some(own), Some(below)) => Some(own.min(below)),
                (own, below) => own.or(below),
            }
        }
    }
}

/// Returns whether a service has `after_stop` hooks other than woodward's own.
pub fn has_after_stop(plan: &WorkerPlan) -> bool {
    plan.after_stop.iter().any(|command| !super::container::is_internal_hook(command))
}

/// Returns the timeout of the `after_stop` hooks of a service with this `shutdown`. Those of a
/// service that is killed at once get a short time.
pub fn after_stop_timeout(shutdown: Duration) -> Duration {
    if shutdown.is_zero() { SHORT_SHUTDOWN } else { shutdown }
}

/// Returns the total time of a chain from [`slowest_stop_with_hooks`], or `None` without a limit.
pub fn total(chain: &[(usize, Option<Duration>)]) -> Option<Duration> {
    chain
        .iter()
        .try_fold(Duration::ZERO, |sum, (_, time)| time.map(|time| sum.saturating_add(time)))
}

/// Returns the longest time that the tree may take to stop, rounded up to seconds, or `None` if
/// there is no limit.
pub fn longest_stop(plan: &Plan) -> Option<Duration> {
    let below = total(&slowest_stop_with_hooks(&plan.tree.root, &plan.workers));
    let time = match (plan.tree.shutdown, below) {
        (Some(own), Some(below)) => own.min(below),
        (own, below) => own.or(below)?,
    };
    Some(Duration::from_secs(time.as_secs() + u64::from(time.subsec_nanos() > 0)))
}

/// Returns the longest time that the tree may take to become ready if every start succeeds, or
/// `None` if there is no limit.
pub fn longest_start(plan: &Plan) -> Option<Duration> {
    start_time(&plan.tree.root)
}

fn start_time(supervisor: &Supervisor) -> Option<Duration> {
    let children = supervisor.list();
    let time = |child: &Child| match &child.kind {
        _ if matches!(supervisor.children, Children::Template(_)) => Some(Duration::ZERO),
        Kind::Supervisor(below) => start_time(below),
        Kind::Worker(worker) if worker.manual => Some(Duration::ZERO),
        Kind::Worker(worker) if worker.oneshot || worker.ready.probe => worker.ready.within,
        Kind::Worker(worker) => Some(worker.ready.settle),
    };
    let times = children.iter().map(time).collect::<Option<Vec<Duration>>>()?;
    if supervisor.order == Order::Listed {
        return Some(times.iter().sum());
    }
    let before = predecessors(children);
    let mut done = vec![Duration::ZERO; children.len()];
    for at in in_start_order(&before) {
        let begun = before[at].iter().map(|from| done[*from]).max().unwrap_or_default();
        done[at] = begun.saturating_add(times[at]);
    }
    Some(done.into_iter().max().unwrap_or_default())
}

/// Sorts the children topologically, so that each comes after its dependencies. Children in or
/// after a cycle are omitted, but a valid plan has no cycles.
fn in_start_order(before: &[Vec<usize>]) -> Vec<usize> {
    let mut left: Vec<usize> = before.iter().map(Vec::len).collect();
    let mut behind = vec![Vec::new(); before.len()];
    for (at, from) in before.iter().enumerate() {
        for from in from {
            behind[*from].push(at);
        }
    }
    let mut order: Vec<usize> = (0..before.len()).filter(|at| left[*at] == 0).collect();
    let mut next = 0;
    while let Some(at) = order.get(next).copied() {
        next += 1;
        for other in &behind[at] {
            left[*other] -= 1;
            if left[*other] == 0 {
                order.push(*other);
            }
        }
    }
    order
}

#[cfg(test)]
mod tests {
    use woodward_engine::spec::{Restart, Worker};

    use super::*;

    #[test]
    fn a_long_dependency_chain_is_analyzed_without_quadratic_memory() {
        const MANY: usize = 50_000;
        let child = |at: usize| Child {
            id: at.to_string().into(),
            restart: Restart::Permanent,
            significant: false,
            shutdown: Shutdown::Time(Duration::from_secs(1)),
            after: at.checked_sub(1).map(|before| before.to_string().into()).into_iter().collect(),
            backoff: None,
            kind: Kind::Worker(Worker::default()),
        };
        let children = Children::List((0..MANY).map(child).collect());
        let chain = Supervisor { order: Order::Dependencies, children, ..Supervisor::default() };
        let stop = slowest_stop_with_hooks(&chain, &[]);
        assert!(stop.iter().map(|(at, _)| *at).eq((0..MANY).rev()));
        assert_eq!(total(&stop), Some(Duration::from_secs(MANY as u64)));
        assert!((0..MANY).map(chain.restart_groups()).eq((0..MANY).map(|at| vec![at])));
    }
}
