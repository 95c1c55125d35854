//! Finds the siblings that a child must wait for, beyond what `After=` expresses.
//!
//! `After=` waits only until a start has finished, whether or not it has succeeded. `Requires=`
//! would also propagate stops and restarts. So the admission command gets the siblings as
//! arguments, and waits for them itself (`systemd::waiting`).

use std::fmt::{self, Display};

use woodward_engine::spec::{Order, Restart, Strategy};

use super::deviations::can_be_parked;
use super::layout::{Layout, NodeIndex, NodeKind};

/// The condition that a sibling must meet before a child starts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rule {
    /// The sibling is in the child's `after` list, and must be up.
    After,
    /// The sibling is earlier in the child's restart group, or is an earlier one-shot that must
    /// succeed, or is a service before a one-shot. Its last start must not have failed.
    Behind,
    /// The sibling is an earlier supervisor, which must finish starting before the child's first
    /// start.
    First,
    /// Like `After`, but the sibling is passed over if it stays down. This applies while the child
    /// returns with a dependency in its `restart_with`.
    UnlessDown,
    /// The unit is a direct or indirect dependency to which the child's failures are charged. After
    /// such a failure, the child waits for up to a minute while the unit is down and expected
    /// back.
    Blame,
}

/// A sibling's unit and the condition that it must meet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    pub rule: Rule,
    /// With [`Rule::Blame`], this can be several units, separated by commas. One of them is
    /// enough.
    pub unit: String,
}

impl Rule {
    fn name(self) -> &'static str {
        match self {
            Rule::After | Rule::UnlessDown => "after",
            Rule::Behind => "behind",
            Rule::First => "first",
            Rule::Blame => "blame",
        }
    }
}

impl Wait {
    pub fn units(&self) -> std::str::Split<'_, char> {
        self.unit.split(',')
    }

    /// Parses an argument of the admission command. Returns `None` for any other kind of argument.
    pub fn parse(word: &str) -> Option<Wait> {
        let (name, unit) = word.trim_start_matches('-').split_once('=')?;
        let rule = [Rule::After, Rule::Behind, Rule::First, Rule::Blame]
            .into_iter()
            .find(|rule| rule.name() == name)?;
        Some(Wait { rule, unit: unit.to_owned() })
    }
}

impl Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "--{}={}", self.rule.name(), self.unit)
    }
}

/// Returns the siblings that a node waits for. Each of those waits for its own predecessors, so the
/// list is short.
pub(crate) fn of_child(layout: &Layout<'_>, at: NodeIndex) -> Vec<Wait> {
    let node = &layout.nodes[at];
    let (Some(child), Some((parent, supervisor))) = (node.child, layout.supervisor_of(at)) else {
        return Vec::new();
    };

    let wait = |rule, at: NodeIndex| Wait { rule, unit: layout.nodes[at].unit.clone() };
    // A lazy service counts as ready once its sockets are open, and a job never holds up a sibling.
    let can_hold_up = |at: &NodeIndex| !layout.nodes[*at].lazy && !layout.nodes[*at].is_job();
    if supervisor.order == Order::Dependencies {
        let is_named =
            |at: &NodeIndex| layout.nodes[*at].child.is_some_and(|it| child.after.contains(&it.id));
        let named = layout.predecessors(at).into_iter().filter(can_hold_up).filter(is_named);
        return named.map(|at| wait(Rule::After, at)).collect();
    }

    let is_group = matches!(supervisor.strategy, Strategy::RestForOne | Strategy::OneForAll);
    let mut waits = Vec::new();
    for earlier in
        layout.nodes[parent].children[..node.position].iter().rev().copied().filter(can_hold_up)
    {
        let sibling = &layout.nodes[earlier];
        if is_group {
            waits.push(wait(Rule::Behind, earlier));
        } else if matches!(sibling.kind, NodeKind::Supervisor(_)) {
            waits.push(wait(Rule::First, earlier));
        }

        // This sibling takes part in every start, so it has already waited for the ones before it.
        let always_starts = !is_group || sibling.has_restart_type(Restart::Permanent);
        if always_starts && !sibling.is_manual() && !can_be_parked(layout, earlier) {
            break;
        }
    }

    // The services in between pass nothing on, because a child does not wait for their failures.
    let earlier = layout.nodes[parent].children[..node.position].iter().rev().copied();
    waits.extend(
        earlier.filter(|at| !is_group && is_step(layout, *at)).map(|at| wait(Rule::Behind, at)),
    );

    // A one-shot waits for all of them, and a supervisor is active while its services are down.
    let is_oneshot = matches!(node.kind, NodeKind::Worker(worker) if worker.oneshot && !worker.job);
    if is_oneshot && !is_group && supervisor.contains_failures {
        let mut services = Vec::new();
        for &earlier in &layout.nodes[parent].children[..node.position] {
            if !is_step(layout, earlier) {
                add_expected(layout, earlier, &mut services);
            }
        }
        waits.extend(services.into_iter().rev().map(|at| wait(Rule::Behind, at)));
    }

    waits.reverse();
    waits
}

/// Adds a node and those below it, as far as they are expected to come up with their supervisor.
fn add_expected(layout: &Layout<'_>, at: NodeIndex, into: &mut Vec<NodeIndex>) {
    let node = &layout.nodes[at];
    let is_optional = node.has_restart_type(Restart::Temporary) || node.is_manual();
    if is_optional || node.lazy || layout.is_template(at) {
        return;
    }

    into.push(at);
    for &below in &node.children {
        add_expected(layout, below, into);
    }
}

/// Returns whether a node is a one-shot that holds back its later siblings until it has succeeded.
pub(super) fn is_step(layout: &Layout<'_>, at: NodeIndex) -> bool {
    let node = &layout.nodes[at];
    matches!(node.kind, NodeKind::Worker(worker) if worker.oneshot && !worker.job && !worker.manual)
        && !node.has_restart_type(Restart::Temporary)
}

/// Returns the dependencies to which a node's failures are charged, by the rule of the engine's
/// `suspects`.
///
/// The units cannot tell cause from effect under `one_for_all`, where the failure also stops the
/// dependencies. Those are left out. The instances of `each` form one dependency, unless the node
/// names them itself.
pub(crate) fn suspects(layout: &Layout<'_>, at: NodeIndex) -> Vec<Wait> {
    let node = &layout.nodes[at];
    // A failure that is charged to a dependency would be restarted despite any limit.
    if node.runs_once() || matches!(node.kind, NodeKind::Worker(worker) if worker.is_external()) {
        return Vec::new();
    }

    let mut found = Vec::new();
    for &step in std::iter::once(&at).chain(node.ancestors.iter().rev()) {
        let Some((_, above)) = layout.supervisor_of(step) else { break };
        if !above.contains_failures {
            break;
        }
        if above.order == Order::Dependencies
            && (step != at || above.strategy != Strategy::OneForAll)
        {
            for other in layout.predecessors(step) {
                add_suspect(layout, other, &mut found);
            }
        }
    }

    let named = node.child.map_or(&[][..], |child| &child.after);
    let pool_of = |other: NodeIndex| {
        let other = &layout.nodes[other];
        let is_named =
            other.parent == node.parent && other.child.is_some_and(|it| named.contains(&it.id));
        match other.kind {
            NodeKind::Worker(worker) if worker.pool != 0 && !is_named => {
                Some((other.parent, worker.pool))
            }
            _ => None,
        }
    };

    let units =
        |instances: &[NodeIndex]| layout.unit_names(instances.iter().copied()).replace(' ', ",");
    let dependencies = found.chunk_by(|a, b| pool_of(*a).is_some() && pool_of(*a) == pool_of(*b));
    dependencies.map(|instances| Wait { rule: Rule::Blame, unit: units(instances) }).collect()
}

/// Adds a dependency, and the services in it that are meant to run for as long as it does.
fn add_suspect(layout: &Layout<'_>, at: NodeIndex, into: &mut Vec<NodeIndex>) {
    let node = &layout.nodes[at];
    if node.lazy || node.is_job() || layout.is_template(at) {
        return;
    }
    into.push(at);

    for &below in &node.children {
        let is_oneshot =
            matches!(layout.nodes[below].kind, NodeKind::Worker(worker) if worker.oneshot);
        if !is_oneshot && !layout.nodes[below].is_manual() {
            add_suspect(layout, below, into);
        }
    }
}
