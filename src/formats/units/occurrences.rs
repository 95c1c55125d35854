//! Finds where a tree has deviations: those of its rendering, and those that follow from its plan.
//!
//! The latter depend on how the programs or the operators behave, so they do not fail `--strict`.

use std::collections::BTreeSet;

use woodward_engine::spec::{Child, Kind, Restart, Strategy, Supervisor};
use woodward_model::plan::{Output, Plan, WorkerPlan};

use super::native::optional;
use super::native::plain::losses;
use super::{Deviation, Rendering, Weight};

/// The names of former deviations, which `--accept` still allows.
const RETIRED: [&str; 4] =
    ["external-blocks-boot", "manual-start-counts", "signals-group", "stop-while-waiting"];

/// A deviation that follows from the plan.
struct PlanDeviation {
    deviation: Deviation,
    /// The weight, if it is not the usual one.
    weight: Option<Weight>,
    means: &'static str,
    /// Returns the supervisors whose children have the deviation.
    paths: fn(&Plan) -> Vec<String>,
}

const PLAN_DEVIATIONS: &[PlanDeviation] = &[
    PlanDeviation {
        deviation: Deviation::NoBusy,
        weight: None,
        means: Deviation::NoBusy.effect(),
        paths: |plan| with_worker(plan, |worker| worker.busy.is_some()),
    },
    PlanDeviation {
        deviation: Deviation::DependentsCount,
        weight: None,
        means: Deviation::DependentsCount.effect(),
        paths: counted_dependents,
    },
    PlanDeviation {
        deviation: Deviation::TransientStaysDown,
        weight: None,
        means: Deviation::TransientStaysDown.effect(),
        paths: transient_supervisors,
    },
    PlanDeviation {
        deviation: Deviation::RestartStopsFirst,
        weight: None,
        means: Deviation::RestartStopsFirst.effect(),
        paths: |plan| with_child(plan, |child| !child.after.is_empty()),
    },
    PlanDeviation {
        deviation: Deviation::SetupFailureSucceeds,
        weight: None,
        means: Deviation::SetupFailureSucceeds.effect(),
        paths: |plan| {
            supervisors(plan, &|supervisor, _| supervisor.strategy == Strategy::OneForAll)
        },
    },
    PlanDeviation {
        deviation: Deviation::RunEndsEarly,
        weight: Some(Weight::Notable),
        means: "a job has succeeded when its main process has, and systemd then stops the rest of its process group; make the command wait for its processes",
        paths: |plan| with_worker(plan, |it| it.awaits_process_group() && it.schedule.is_some()),
    },
    PlanDeviation {
        deviation: Deviation::RunEndsEarly,
        weight: None,
        means: "a one-shot is done when its main process has succeeded, and nothing waits for the rest of its process group",
        paths: |plan| with_worker(plan, |it| it.awaits_process_group() && it.schedule.is_none()),
    },
    PlanDeviation {
        deviation: Deviation::LogRotation,
        weight: Some(Weight::Notable),
        means: "a log file that was moved is not reopened; use logrotate with copytruncate",
        paths: |plan| {
            with_worker(plan, |it| it.outputs().any(|output| matches!(output, Output::File { .. })))
        },
    },
    PlanDeviation {
        deviation: Deviation::FewerAlerts,
        weight: Some(Weight::Notable),
        means: "a health check with `action = \"report\"` shows in woodward status and the metrics, but sends no alert",
        paths: |plan| with_worker(plan, |worker| worker.probing().reports_only),
    },
    PlanDeviation {
        deviation: Deviation::FewerAlerts,
        weight: None,
        means: Deviation::FewerAlerts.effect(),
        paths: |plan| vec![plan.tree.id.to_string()],
    },
    PlanDeviation {
        deviation: Deviation::StartDoesNotWait,
        weight: None,
        means: Deviation::StartDoesNotWait.effect(),
        paths: |plan| vec![plan.tree.id.to_string()],
    },
    PlanDeviation {
        deviation: Deviation::LeftoversKilled,
        weight: None,
        means: Deviation::LeftoversKilled.effect(),
        paths: |plan| with_worker(plan, WorkerPlan::signals_leftovers),
    },
    PlanDeviation {
        deviation: Deviation::HookRules,
        weight: None,
        means: Deviation::HookRules.effect(),
        paths: |plan| {
            with_worker(plan, |it| {
                [&it.before_start, &it.after_ready, &it.after_stop].iter().any(|it| !it.is_empty())
            })
        },
    },
    PlanDeviation {
        deviation: Deviation::OneShotRules,
        weight: None,
        means: Deviation::OneShotRules.effect(),
        paths: |plan| {
            with_child(
                plan,
                |child| matches!(&child.kind, Kind::Worker(it) if it.oneshot && !it.job),
            )
        },
    },
    PlanDeviation {
        deviation: Deviation::SocketsWhileDown,
        weight: None,
        means: Deviation::SocketsWhileDown.effect(),
        paths: |plan| with_worker(plan, |worker| !worker.listen.is_empty()),
    },
    PlanDeviation {
        deviation: Deviation::LateBlame,
        weight: None,
        means: Deviation::LateBlame.effect(),
        paths: |plan| with_child(plan, |child| !child.after.is_empty()),
    },
    PlanDeviation {
        deviation: Deviation::WeakerAfter,
        weight: None,
        means: Deviation::WeakerAfter.effect(),
        paths: |plan| {
            with_child(plan, |child| match &child.kind {
                Kind::Supervisor(below) => below.contains_failures && !child.after.is_empty(),
                Kind::Worker(worker) => worker.oneshot && !child.restart_with().is_empty(),
            })
        },
    },
    PlanDeviation {
        deviation: Deviation::OptionalUnordered,
        weight: None,
        means: Deviation::OptionalUnordered.effect(),
        paths: optional::supervisors_with_deviation,
    },
    PlanDeviation {
        deviation: Deviation::FollowerRules,
        weight: None,
        means: Deviation::FollowerRules.effect(),
        paths: |plan| with_child(plan, |child| !child.restart_with().is_empty()),
    },
    PlanDeviation {
        deviation: Deviation::ApplyRestartsTemporary,
        weight: None,
        means: Deviation::ApplyRestartsTemporary.effect(),
        paths: |plan| with_child(plan, |child| child.restart == Restart::Temporary),
    },
];

/// Returns the names that `--accept` allows.
pub fn names() -> impl Iterator<Item = &'static str> {
    let current = Deviation::ALL.iter().map(|deviation| deviation.name());
    let all = current.chain(losses::names()).chain(RETIRED);

    let mut seen = BTreeSet::new();
    all.filter(move |name| seen.insert(*name))
}

/// The deviations that can keep a service down, or expose or damage data, the most serious first.
const URGENT: &[&str] = &[
    "no-failover",
    "working-directory",
    "secret-in-unit",
    "start-limit",
    "stop-takes-along",
    "no-waiting",
    "not-retried",
    "no-limit",
    "harden-extras",
    "no-dev-stdout",
    "log-file",
    "log-opened-by-service",
    "file-wins",
    "user-manager",
    "no-apply-first",
    "no-busy",
    "ignored-key",
    "dependents-count",
    "transient-stays-down",
    "restart-stops-first",
    "setup-failure-succeeds",
];

/// Returns the position of a deviation among those of its weight.
pub fn rank(name: &str) -> usize {
    URGENT.iter().position(|urgent| *urgent == name).unwrap_or(URGENT.len())
}

/// An occurrence of a deviation in a tree.
#[derive(Debug)]
pub struct Occurrence<'a> {
    pub deviation: Deviation,
    pub weight: Weight,
    pub path: String,
    /// The effect at this path.
    pub text: &'a str,
}

/// Returns the deviations of a rendering of `plan`. `is_native` says whether a supervisor has
/// native units.
pub fn find<'a>(
    plan: &Plan,
    rendering: &'a Rendering,
    is_native: impl Fn(&str) -> bool,
) -> Vec<Occurrence<'a>> {
    let mut all = Vec::new();
    for found in &rendering.deviations {
        let weight = weight_of(found.deviation, &found.path);
        all.push(Occurrence {
            deviation: found.deviation,
            weight,
            path: found.path.clone(),
            text: &found.text,
        });
    }

    for &PlanDeviation { deviation, weight, means, paths } in PLAN_DEVIATIONS {
        let weight = weight.unwrap_or(deviation.weight());
        let paths = paths(plan).into_iter().filter(|path| is_native(path));
        all.extend(paths.map(|path| Occurrence { deviation, weight, path, text: means }));
    }
    all
}

fn weight_of(deviation: Deviation, path: &str) -> Weight {
    match deviation {
        // No crash restarts the root, so its parked children stay down.
        Deviation::ParkingDoesNotLast if path.matches('/').count() == 1 => Weight::Common,
        _ => deviation.weight(),
    }
}

/// Returns the supervisors whose children have a dependency that `native::waits::suspects` leaves
/// out.
pub(super) fn counted_dependents(plan: &Plan) -> Vec<String> {
    supervisors(plan, &|supervisor, _| {
        let has_dependencies = supervisor.list().iter().any(|child| !child.after.is_empty());

        supervisor.contains_failures
            && supervisor.strategy == Strategy::OneForAll
            && has_dependencies
    })
}

/// Returns the paths of the supervisors whose restart type is `transient`.
pub(super) fn transient_supervisors(plan: &Plan) -> Vec<String> {
    supervisors(plan, &|_, restart| restart == Restart::Transient)
}

/// Returns the paths of the supervisors that have a matching child.
fn with_child(plan: &Plan, matches: fn(&Child) -> bool) -> Vec<String> {
    supervisors(plan, &|supervisor, _| supervisor.list().iter().any(matches))
}

/// Returns the paths of the supervisors that have a matching worker.
fn with_worker(plan: &Plan, matches: fn(&WorkerPlan) -> bool) -> Vec<String> {
    let workers = plan.workers.iter().filter(|worker| matches(worker));
    let paths: BTreeSet<&str> =
        workers.filter_map(|worker| Some(worker.path.rsplit_once('/')?.0)).collect();

    paths.into_iter().map(str::to_owned).collect()
}

/// Returns the paths of the supervisors that match with their restart type, in tree order.
fn supervisors(plan: &Plan, matches: &dyn Fn(&Supervisor, Restart) -> bool) -> Vec<String> {
    let mut found = Vec::new();
    let mut open = vec![(&plan.tree.root, Restart::Permanent, plan.tree.id.to_string())];

    while let Some((supervisor, restart, path)) = open.pop() {
        for child in supervisor.list().iter().rev() {
            if let Kind::Supervisor(below) = &child.kind {
                open.push((below, child.restart, format!("{path}/{}", child.id)));
            }
        }
        if matches(supervisor, restart) {
            found.push(path);
        }
    }
    found
}
