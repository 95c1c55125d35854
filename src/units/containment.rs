//! The deviations of native units from a supervisor that contains failures (`semantics = "services"`).
//!
//! [`super::Deviation`] is released and cannot gain variants, so these two are known by name only. Both depend on how the
//! programs behave. They are reported, but neither fail `--strict` nor affect the choice of `auto`.
//!
//! `no-busy` has no variant for the same reason, but `auto` avoids it.

use woodward_engine::spec::{Kind, Supervisor};

use crate::plan::Plan;

/// The name of each deviation, and its effect.
pub(crate) const ALL: [(&str, &str); 3] = [DEPENDENTS_COUNT, MANUAL_START_COUNTS, NO_BUSY];

const DEPENDENTS_COUNT: (&str, &str) = (
    "dependents-count",
    "a child that exits while one of its dependencies is down counts toward the restart limit",
);
const MANUAL_START_COUNTS: (&str, &str) = (
    "manual-start-counts",
    "a service that fails after systemctl start or restart is not parked, and its restarts count toward the restart limit",
);
pub(super) const NO_BUSY: (&str, &str) =
    ("no-busy", "systemd stops and restarts a service without waiting while it is busy");

/// An occurrence of one of these deviations.
pub(crate) struct Found {
    /// The path of the supervisor whose children are affected.
    pub(crate) path: String,
    pub(crate) name: &'static str,
    pub(crate) text: &'static str,
}

/// Returns the deviations that the supervisors of a plan have as native units, in tree order.
pub(crate) fn deviations(plan: &Plan) -> Vec<Found> {
    let mut found = Vec::new();
    collect(&plan.tree.root, &plan.tree.id, false, &mut found);
    let (name, text) = NO_BUSY;
    found.extend(supervisors_with_busy(plan).into_iter().map(|path| Found {
        path: path.to_owned(),
        name,
        text,
    }));
    found
}

/// Returns the paths of the supervisors that have a child with `busy`.
pub(super) fn supervisors_with_busy(plan: &Plan) -> std::collections::BTreeSet<&str> {
    let with_busy = plan.workers.iter().filter(|worker| worker.busy.is_some());
    with_busy.filter_map(|worker| Some(worker.path.rsplit_once('/')?.0)).collect()
}

/// `is_inherited` is whether the supervisor above also contains failures.
fn collect(supervisor: &Supervisor, path: &str, is_inherited: bool, into: &mut Vec<Found>) {
    let mut add = |(name, text)| into.push(Found { path: path.to_owned(), name, text });
    if supervisor.contains_failures && !is_inherited {
        add(MANUAL_START_COUNTS);
    }
    if supervisor.contains_failures && supervisor.list().iter().any(|child| !child.after.is_empty()) {
        add(DEPENDENTS_COUNT);
    }
    for child in supervisor.list() {
        if let Kind::Supervisor(below) = &child.kind {
            collect(below, &format!("{path}/{}", child.id), supervisor.contains_failures, into);
        }
    }
}
