//! All deviations, including those that the released [`Deviation`] has no variant for.
//!
//! The additional deviations follow from the plan alone, and are reported for the supervisor whose children
//! have them. They depend on how the programs behave, so they do not fail `--strict`.

use std::collections::BTreeSet;

use woodward_engine::spec::{Kind, Restart, Strategy, Supervisor};

use super::{Deviation, Options, Rendering};
use crate::plan::{Plan, WorkerPlan};

/// A difference between a tree and its native units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnyDeviation {
    /// A deviation that is found while the units are rendered.
    Rendered(Deviation),
    /// The units cannot charge a failure to a dependency that the failure also stops.
    DependentsCount,
    /// systemd does not put a manual start on trial.
    ManualStartCounts,
    /// systemd does not know when a service is busy.
    NoBusy,
    /// With `KillMode=mixed`, systemd sends the stop signal to no process but the main one.
    LeftoversKilled,
    /// No daemon looks for problems.
    FewerAlerts,
    /// systemd ignores the stop of a unit that is inactive.
    StopWhileWaiting,
    /// The children of an anchor start after it, so its start cannot wait for them.
    StartDoesNotWait,
    /// An anchor is active before its children start, so giving up is never a failed start.
    TransientStaysDown,
}

use AnyDeviation::{
    DependentsCount, FewerAlerts, LeftoversKilled, ManualStartCounts, NoBusy, Rendered, StartDoesNotWait,
    StopWhileWaiting, TransientStaysDown,
};

impl AnyDeviation {
    /// Returns all deviations.
    pub(crate) fn all() -> impl Iterator<Item = AnyDeviation> {
        Deviation::ALL.iter().copied().map(Rendered).chain([
            DependentsCount,
            ManualStartCounts,
            NoBusy,
            LeftoversKilled,
            FewerAlerts,
            StopWhileWaiting,
            StartDoesNotWait,
            TransientStaysDown,
        ])
    }

    /// Returns the name used on the command line and in reports.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Rendered(deviation) => deviation.name(),
            DependentsCount => "dependents-count",
            ManualStartCounts => "manual-start-counts",
            NoBusy => "no-busy",
            FewerAlerts => "fewer-alerts",
            StopWhileWaiting => "stop-while-waiting",
            LeftoversKilled => "leftovers-killed",
            StartDoesNotWait => "start-does-not-wait",
            TransientStaysDown => "transient-stays-down",
        }
    }

    fn means(self) -> &'static str {
        match self {
            Rendered(deviation) => deviation.means(),
            DependentsCount => {
                "under `one_for_all`, a child that exits while a dependency is down counts toward the restart limit"
            }
            ManualStartCounts => {
                "a service that fails after systemctl start or restart is not parked, and its restarts count toward the restart limit"
            }
            FewerAlerts => {
                "alerts report only parked services and supervisors that stay down after giving up"
            }
            StopWhileWaiting => {
                "a child that was stopped with a dependency in its `restart_with` returns with it, even after systemctl stop"
            }
            StartDoesNotWait => {
                "systemctl start of a supervisor returns before its children are up; to wait, start the tree's target"
            }
            TransientStaysDown => {
                "a `transient` supervisor that gives up during its start stays down, and its parent does not treat that as a failed start"
            }
            NoBusy => {
                "systemd stops and restarts a service without waiting while it is busy, and never runs `busy.drain` or `busy.resume`"
            }
            LeftoversKilled => {
                "processes that a main process leaves during a stop are killed without the stop signal; behind a launcher such as npm, set `stop.kill = \"group\"`"
            }
        }
    }

    /// Returns whether the options accept this deviation.
    pub(crate) fn is_accepted(self, options: &Options) -> bool {
        matches!(self, Rendered(deviation) if options.accepted.contains(&deviation))
    }

    /// Returns whether `auto` avoids this deviation.
    pub(super) fn is_heavy(self) -> bool {
        match self {
            Rendered(deviation) => deviation.is_heavy(),
            NoBusy => true,
            DependentsCount | ManualStartCounts | LeftoversKilled | FewerAlerts | StopWhileWaiting
            | StartDoesNotWait | TransientStaysDown => false,
        }
    }
}

/// An occurrence of a deviation in a tree.
#[derive(Debug)]
pub(crate) struct Occurrence<'a> {
    pub deviation: AnyDeviation,
    pub path: String,
    /// The effect at this path.
    pub text: &'a str,
}

impl Occurrence<'_> {
    /// Returns whether most trees have this deviation, so that it says nothing about this one.
    pub(crate) fn is_common(&self) -> bool {
        match self.deviation {
            // No crash restarts the root, so its parked children stay down.
            Rendered(Deviation::ParkingDoesNotLast) => self.path.matches('/').count() == 1,
            Rendered(deviation) => matches!(
                deviation,
                Deviation::StopDoesNotLast
                    | Deviation::StartReachesBelow
                    | Deviation::NoDevStdout
                    | Deviation::FailedAfterStop
                    | Deviation::WaitsForParked
            ),
            other => matches!(other, ManualStartCounts | LeftoversKilled | FewerAlerts | StartDoesNotWait),
        }
    }

    fn at(path: &str, deviation: AnyDeviation) -> Occurrence<'static> {
        Occurrence { deviation, path: path.to_owned(), text: deviation.means() }
    }
}

/// Returns the deviations of a rendering of `plan`. `is_native` says whether a supervisor has native units.
pub(crate) fn find<'a>(
    plan: &Plan,
    rendering: &'a Rendering,
    is_native: impl Fn(&str) -> bool,
) -> Vec<Occurrence<'a>> {
    let mut planned = vec![Occurrence::at(&plan.tree.id, ManualStartCounts)];
    find_in_supervisor(&plan.tree.root, &plan.tree.id, &mut planned);
    planned.extend(
        supervisors_of(plan, |worker| worker.busy.is_some()).map(|path| Occurrence::at(path, NoBusy)),
    );
    planned.extend(
        supervisors_of(plan, WorkerPlan::signals_leftovers).map(|path| Occurrence::at(path, LeftoversKilled)),
    );
    planned.extend(counted_dependents(plan).iter().map(|path| Occurrence::at(path, DependentsCount)));
    planned.extend(transient_supervisors(plan).iter().map(|path| Occurrence::at(path, TransientStaysDown)));
    planned.push(Occurrence::at(&plan.tree.id, FewerAlerts));
    planned.push(Occurrence::at(&plan.tree.id, StartDoesNotWait));
    planned.retain(|found| is_native(&found.path));

    let rendered = rendering.deviations.iter().map(|found| Occurrence {
        deviation: Rendered(found.deviation),
        path: found.path.clone(),
        text: &found.text,
    });
    rendered.chain(planned).collect()
}

/// Returns the supervisors whose children have a dependency that `native::waits::suspects` leaves out.
pub(super) fn counted_dependents(plan: &Plan) -> Vec<String> {
    fn find(supervisor: &Supervisor, path: &str, into: &mut Vec<String>) {
        let children = supervisor.list();
        let has_dependencies = children.iter().any(|child| !child.after.is_empty());

        if supervisor.contains_failures && supervisor.strategy == Strategy::OneForAll && has_dependencies {
            into.push(path.to_owned());
        }
        for child in children {
            if let Kind::Supervisor(below) = &child.kind {
                find(below, &format!("{path}/{}", child.id), into);
            }
        }
    }

    let mut found = Vec::new();
    find(&plan.tree.root, &plan.tree.id, &mut found);
    found
}

/// Returns the paths of the supervisors whose restart type is `transient`.
pub(super) fn transient_supervisors(plan: &Plan) -> Vec<String> {
    fn find(supervisor: &Supervisor, path: &str, into: &mut Vec<String>) {
        for child in supervisor.list() {
            let Kind::Supervisor(below) = &child.kind else { continue };
            let path = format!("{path}/{}", child.id);

            into.extend((child.restart == Restart::Transient).then(|| path.clone()));
            find(below, &path, into);
        }
    }

    let mut found = Vec::new();
    find(&plan.tree.root, &plan.tree.id, &mut found);
    found
}

/// Returns the paths of the supervisors that have a matching worker.
fn supervisors_of(plan: &Plan, matches: fn(&WorkerPlan) -> bool) -> impl Iterator<Item = &str> {
    let workers = plan.workers.iter().filter(|worker| matches(worker));
    let paths: BTreeSet<&str> = workers.filter_map(|worker| Some(worker.path.rsplit_once('/')?.0)).collect();
    paths.into_iter()
}

/// Adds the deviations that follow from the settings of supervisors.
fn find_in_supervisor(supervisor: &Supervisor, path: &str, into: &mut Vec<Occurrence<'_>>) {
    if supervisor.list().iter().any(|child| !child.restart_with().is_empty()) {
        into.push(Occurrence::at(path, StopWhileWaiting));
    }

    for child in supervisor.list() {
        if let Kind::Supervisor(below) = &child.kind {
            find_in_supervisor(below, &format!("{path}/{}", child.id), into);
        }
    }
}
