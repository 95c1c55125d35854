//! What the restart of a child does to its siblings in a tree that has just started.

use crate::spec::{self, Child, Kind, Restart, Supervisor};
use std::collections::HashSet;

/// The members of a restart group, as indices in list order.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct CrashEffect {
    /// The children that start again, including the one that has failed. It is empty if that one
    /// stays down.
    pub restarts: Vec<usize>,
    /// The temporary siblings and the runs of jobs, which stop and stay down.
    pub stops: Vec<usize>,
    /// The siblings that take part only after an operator has started them or their dependency.
    pub manual: Vec<usize>,
}

/// Returns a function that gives the effect of a failure within the restart limit, for the child at
/// any index. A worker fails by crashing, and a supervisor by giving up.
pub fn crash_effects(supervisor: &Supervisor) -> impl Fn(usize) -> CrashEffect + '_ {
    let children = supervisor.list();
    let after = spec::after(children);
    let manual = (0..children.len()).filter(|&at| is_manual(&children[at]));
    let unstarted = reachable(manual.collect(), &spec::direct_dependents(&after));

    // A child that its supervisor has dropped no longer links its dependents to its dependencies.
    let without_dropped = |mut edges: Vec<Vec<usize>>| {
        for named in &mut edges {
            named.retain(|&at| !is_dropped_when_done(&children[at]));
        }
        edges
    };
    let followed = || without_dropped(spec::positions(children, Child::restart_with));
    let linked = without_dropped(after);
    let group_of =
        spec::groups_with_followers(supervisor.strategy, supervisor.order, &linked, followed);

    move |at| {
        let mut effect = CrashEffect::default();
        if !is_restarted(&children[at]) {
            return effect;
        }

        for other in group_of(at) {
            let sibling = &children[other];
            if other != at && unstarted.contains(&other) {
                effect.manual.push(other);
            } else if sibling.restart != Restart::Temporary && !sibling.is_job() {
                effect.restarts.push(other);
            } else if !is_dropped_when_done(sibling) {
                effect.stops.push(other);
            }
        }
        effect
    }
}

fn is_restarted(child: &Child) -> bool {
    match &child.kind {
        Kind::Worker(worker) => {
            child.restart != Restart::Temporary && !worker.job && !worker.runs_once()
        }
        // A supervisor that gives up exits with `shutdown`, which is a normal reason.
        Kind::Supervisor(_) => child.restart == Restart::Permanent,
    }
}

fn is_manual(child: &Child) -> bool {
    match &child.kind {
        Kind::Worker(worker) => worker.manual,
        Kind::Supervisor(supervisor) => supervisor.manual,
    }
}

fn is_dropped_when_done(child: &Child) -> bool {
    child.restart == Restart::Temporary
        && matches!(&child.kind, Kind::Worker(worker) if worker.oneshot && !worker.job)
}

fn reachable(mut open: Vec<usize>, edges: &[Vec<usize>]) -> HashSet<usize> {
    let mut found = HashSet::new();
    while let Some(at) = open.pop() {
        if found.insert(at) {
            open.extend(&edges[at]);
        }
    }
    found
}
