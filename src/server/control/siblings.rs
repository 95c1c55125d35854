//! Reads the siblings of a child from its plan. What a request does to them now is known only to
//! the engine.

use woodward_engine::Verb;
use woodward_engine::spec::{Child, Children, Kind, Restart, Supervisor, after, dependents};
use woodward_model::plan::Plan;
use woodward_runtime::Impact;

/// Returns the impact of a request as far as the plan shows it. That is all that is known about a
/// daemon of another program. It is empty for a root, an instance, or a path that is not in the
/// plan.
pub(super) fn planned_impact(plan: Option<&Plan>, path: &str, verb: &Verb) -> Impact {
    let Some((supervisor, above, at)) = plan.and_then(|plan| locate(plan, path)) else {
        return Impact::default();
    };
    let children = supervisor.list();
    let paths = |members: &[usize], temporary: bool| {
        let others = members.iter().filter(|&&other| other != at).map(|&other| &children[other]);
        let others = others.filter(|child| (child.restart == Restart::Temporary) == temporary);
        others.map(|child| format!("{above}/{}", child.id)).collect()
    };

    match verb {
        Verb::Restart { only: false } => {
            let group = supervisor.restart_group(at);
            Impact { starts: paths(&group, false), stops: paths(&group, true), ..Impact::default() }
        }
        Verb::Stop { .. } => Impact {
            stays_up: paths(&dependents(at, &after(children)), false),
            ..Impact::default()
        },
        _ => Impact::default(),
    }
}

/// Returns the other services that the same `each` has declared.
pub(super) fn replicas(plan: Option<&Plan>, path: &str) -> Vec<String> {
    let Some((supervisor, above, at)) = plan.and_then(|plan| locate(plan, path)) else {
        return Vec::new();
    };
    let pool = |child: &Child| match &child.kind {
        Kind::Worker(worker) => worker.pool,
        Kind::Supervisor(_) => 0,
    };

    let children = supervisor.list();
    let own = &children[at];
    let others = children
        .iter()
        .filter(|child| pool(own) != 0 && pool(child) == pool(own) && child.id != own.id);
    others.map(|child| format!("{above}/{}", child.id)).collect()
}

/// Returns the supervisor of a listed child, its path, and the position of the child.
fn locate<'a>(plan: &'a Plan, path: &'a str) -> Option<(&'a Supervisor, &'a str, usize)> {
    let (above, id) = path.rsplit_once('/')?;
    let mut supervisor = &plan.tree.root;
    for id in above.split('/').skip(1) {
        let child = supervisor.list().iter().find(|child| *child.id == *id)?;
        let Kind::Supervisor(below) = &child.kind else { return None };
        supervisor = below;
    }

    let Children::List(children) = &supervisor.children else { return None };
    Some((supervisor, above, children.iter().position(|child| *child.id == *id)?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use woodward_engine::spec::{Order, Shutdown, Strategy, Tree, Worker};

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
        let children =
            vec![child("a", &[]), child("b", &["a"]), child("c", &[]), child("d", &["b"])];
        let inner = Supervisor {
            strategy,
            order,
            children: Children::List(children),
            ..Supervisor::default()
        };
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
            environment_values: Vec::new(),
            at: None,
            version: 0,
        }
    }

    #[test]
    fn a_restart_affects_the_same_siblings_as_a_crash() {
        let check = |strategy, order, expected: &[&str]| {
            let plan = plan(strategy, order);
            let impact = planned_impact(Some(&plan), "t/in/a", &Verb::Restart { only: false });
            assert_eq!(impact.starts, expected, "{strategy:?} {order:?}");
        };
        check(Strategy::OneForOne, Order::Listed, &[]);
        check(Strategy::OneForAll, Order::Listed, &["t/in/b", "t/in/c", "t/in/d"]);
        check(Strategy::RestForOne, Order::Listed, &["t/in/b", "t/in/c", "t/in/d"]);
        check(Strategy::RestForOne, Order::Dependencies, &["t/in/b", "t/in/d"]);
    }

    #[test]
    fn dependents_of_a_stopped_child_keep_running() {
        let plan = plan(Strategy::OneForOne, Order::Dependencies);
        let stays_up = |path| {
            planned_impact(Some(&plan), path, &Verb::Stop { with_dependents: false }).stays_up
        };
        assert_eq!(stays_up("t/in/a"), ["t/in/b", "t/in/d"]);
        assert_eq!(stays_up("t/in/d"), [""; 0]);
        assert_eq!(stays_up("t"), [""; 0]);
        assert_eq!(stays_up("t/no/such"), [""; 0]);
    }
}
