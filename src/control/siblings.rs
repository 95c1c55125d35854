//! Determines from the plan which siblings a manual restart or stop affects, so that this can be reported in
//! advance.

use std::collections::HashSet;

use woodward_engine::spec::{Children, Kind, Restart, Supervisor, after, dependents};

use super::api::DaemonApi;
use super::backend::Backend;
use crate::plan::Plan;
use crate::record::format::{parent, with_ancestors};
use crate::runtime::view::State;

/// Returns the full paths of the siblings that a crash of `path` also restarts, in start order. Temporary
/// siblings are omitted, because they are only stopped.
pub(super) fn restarted_together(plan: Option<&Plan>, path: &str) -> Vec<String> {
    siblings(plan, path, false, Supervisor::restart_group)
}

/// Returns the full paths of the temporary siblings that a restart of `path` stops for good.
#[cfg(feature = "full")]
pub(super) fn stopped_by_restart(plan: Option<&Plan>, path: &str) -> Vec<String> {
    siblings(plan, path, true, Supervisor::restart_group)
}

/// Removes the siblings that a restart leaves alone, because they, a supervisor above them, or a running child
/// below them is held.
pub(super) fn without_held<H: DaemonApi>(daemon: &Backend<H>, mut siblings: Vec<String>) -> Vec<String> {
    let Some(supervisor) = siblings.first().and_then(|path| parent(path)) else { return siblings };
    let children = daemon.states_around(supervisor);
    let held = || children.iter().filter(|row| row.held.is_some());
    let held_paths: HashSet<&str> = held().map(|row| &*row.path).collect();
    let running = held().filter(|row| matches!(row.state, State::Starting | State::Up));
    let sheltering: HashSet<&str> = running.flat_map(|row| with_ancestors(&row.path)).collect();

    siblings.retain(|path| {
        !sheltering.contains(path.as_str()) && !with_ancestors(path).any(|path| held_paths.contains(path))
    });
    siblings
}

/// Returns the full paths of the siblings that depend on `path` through `after`, directly or not. They keep
/// running when it is stopped manually.
pub(super) fn unaffected_dependents(plan: Option<&Plan>, path: &str) -> Vec<String> {
    siblings(plan, path, false, |supervisor, at| dependents(at, &after(supervisor.list())))
}

/// Returns the paths of the siblings of `path` at the indexes that `which` returns, either the `temporary`
/// ones or the others. The result is empty for a root, an instance, or a path that is not in the plan.
fn siblings(
    plan: Option<&Plan>,
    path: &str,
    temporary: bool,
    which: impl Fn(&Supervisor, usize) -> Vec<usize>,
) -> Vec<String> {
    let found = || {
        let (parent, id) = path.rsplit_once('/')?;
        let supervisor = find_supervisor(plan?, parent)?;
        let Children::List(children) = &supervisor.children else { return None };
        let at = children.iter().position(|child| *child.id == *id)?;
        let others = which(supervisor, at).into_iter().filter(|&other| other != at);
        let others = others
            .map(|other| &children[other])
            .filter(|child| (child.restart == Restart::Temporary) == temporary);
        Some(others.map(|child| format!("{parent}/{}", child.id)).collect())
    };
    found().unwrap_or_default()
}

fn find_supervisor<'a>(plan: &'a Plan, path: &str) -> Option<&'a Supervisor> {
    let mut supervisor = &plan.tree.root;
    for id in path.split('/').skip(1) {
        let child = supervisor.list().iter().find(|child| *child.id == *id)?;
        let Kind::Supervisor(below) = &child.kind else { return None };
        supervisor = below;
    }
    Some(supervisor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use woodward_engine::spec::{Child, Order, Shutdown, Strategy, Tree, Worker};

    fn child(id: &str, after: &[&str]) -> Child {
        Child {
            id: id.into(),
            restart: Restart::Permanent,
            significant: false,
            shutdown: Shutdown::BrutalKill,
            after: after.iter().map(|id| (*id).into()).collect(),
            backoff: None,
            kind: Kind::Worker(Worker::default()),
        }
    }

    fn plan(strategy: Strategy, order: Order) -> Plan {
        let children = vec![child("a", &[]), child("b", &["a"]), child("c", &[]), child("d", &["b"])];
        let inner =
            Supervisor { strategy, order, children: Children::List(children), ..Supervisor::default() };
        let inner = Child { kind: Kind::Supervisor(inner), ..child("in", &[]) };
        let root = Supervisor { children: Children::List(vec![inner]), ..Supervisor::default() };
        let tree = Tree { id: "t".into(), root, shutdown: None, seed: 0 };
        Plan {
            tree,
            workers: Vec::new(),
            supervisors: Vec::new(),
            left_out: Vec::new(),
            failover: None,
            pacemaker: None,
            before_apply: Vec::new(),
            secrets: Vec::new(),
            at: None,
            version: 0,
        }
    }

    #[test]
    fn a_restart_affects_the_same_siblings_as_a_crash() {
        let check = |strategy, order, expected: &[&str]| {
            let plan = plan(strategy, order);
            assert_eq!(restarted_together(Some(&plan), "t/in/a"), expected, "{strategy:?} {order:?}");
        };
        check(Strategy::OneForOne, Order::Listed, &[]);
        check(Strategy::OneForAll, Order::Listed, &["t/in/b", "t/in/c", "t/in/d"]);
        check(Strategy::RestForOne, Order::Listed, &["t/in/b", "t/in/c", "t/in/d"]);
        check(Strategy::RestForOne, Order::Dependencies, &["t/in/b", "t/in/d"]);
    }

    #[test]
    fn dependents_of_a_stopped_child_keep_running() {
        let plan = plan(Strategy::OneForOne, Order::Dependencies);
        assert_eq!(unaffected_dependents(Some(&plan), "t/in/a"), ["t/in/b", "t/in/d"]);
        assert_eq!(unaffected_dependents(Some(&plan), "t/in/d"), [""; 0]);
        assert_eq!(unaffected_dependents(Some(&plan), "t"), [""; 0]);
        assert_eq!(unaffected_dependents(Some(&plan), "t/no/such"), [""; 0]);
    }
}
