//! All deviations, including those that the released [`Deviation`] has no variant for.
//!
//! The additional deviations follow from the plan alone, and are reported for the supervisor whose children
//! have them. They depend on how the programs behave, so they do not fail `--strict`.

use std::collections::BTreeSet;

use woodward_engine::spec::{Kind, Supervisor};

use super::{Deviation, Options, Rendering};
use crate::plan::{Plan, WorkerPlan};

/// A difference between a tree and its native units.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum AnyDeviation {
    /// A deviation that is found while the units are rendered.
    Rendered(Deviation),
    /// systemd does not charge a failure to a dependency.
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
}

use AnyDeviation::{
    DependentsCount, FewerAlerts, LeftoversKilled, ManualStartCounts, NoBusy, Rendered, StopWhileWaiting,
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
        }
    }

    fn means(self) -> &'static str {
        match self {
            Rendered(deviation) => deviation.means(),
            DependentsCount => {
                "a child that exits while one of its dependencies is down counts toward the restart limit"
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
            DependentsCount | ManualStartCounts | LeftoversKilled | FewerAlerts | StopWhileWaiting => false,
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
            other => matches!(other, ManualStartCounts | LeftoversKilled | FewerAlerts),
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
    let mut planned = Vec::new();
    find_in_supervisor(&plan.tree.root, &plan.tree.id, false, &mut planned);
    planned.extend(
        supervisors_of(plan, |worker| worker.busy.is_some()).map(|path| Occurrence::at(path, NoBusy)),
    );
    planned.extend(
        supervisors_of(plan, WorkerPlan::signals_leftovers).map(|path| Occurrence::at(path, LeftoversKilled)),
    );
    planned.push(Occurrence::at(&plan.tree.id, FewerAlerts));
    planned.retain(|found| is_native(&found.path));

    let rendered = rendering.deviations.iter().map(|found| Occurrence {
        deviation: Rendered(found.deviation),
        path: found.path.clone(),
        text: &found.text,
    });
    rendered.chain(planned).collect()
}

/// Returns the paths of the supervisors that have a matching worker.
fn supervisors_of(plan: &Plan, matches: fn(&WorkerPlan) -> bool) -> impl Iterator<Item = &str> {
    let workers = plan.workers.iter().filter(|worker| matches(worker));
    let paths: BTreeSet<&str> = workers.filter_map(|worker| Some(worker.path.rsplit_once('/')?.0)).collect();
    paths.into_iter()
}

/// Adds the deviations that follow from the settings of supervisors. `is_inherited` is whether the supervisor
/// above contains failures.
fn find_in_supervisor(
    supervisor: &Supervisor,
    path: &str,
    is_inherited: bool,
    into: &mut Vec<Occurrence<'_>>,
) {
    if supervisor.contains_failures && !is_inherited {
        into.push(Occurrence::at(path, ManualStartCounts));
    }
    if supervisor.contains_failures && supervisor.list().iter().any(|child| !child.after.is_empty()) {
        into.push(Occurrence::at(path, DependentsCount));
    }

    if supervisor.list().iter().any(|child| !child.restart_with().is_empty()) {
        into.push(Occurrence::at(path, StopWhileWaiting));
    }

    for child in supervisor.list() {
        if let Kind::Supervisor(below) = &child.kind {
            find_in_supervisor(below, &format!("{path}/{}", child.id), supervisor.contains_failures, into);
        }
    }
}
