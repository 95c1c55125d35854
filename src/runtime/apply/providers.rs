//! Finds the services whose program or image may still appear during an apply, because a hook or an earlier
//! child runs before they start.

use std::collections::{HashMap, HashSet};

use woodward_engine::spec::{self, Child, Kind, Order, Supervisor};

use super::{Forecast, PathForecast, Proposal, What};
use crate::plan::{ChildPath, Plan, WorkerPlan, outline};
use crate::record::view::State;
use crate::runtime::CompactView;
use crate::util::sort::StableSort;

/// The children that start after one that may provide something.
pub(super) struct Providers {
    /// The children after a one-shot, a mount, a hook, or a service that is not running yet.
    after_setup: HashSet<String>,
    /// The children that wait for a running service to become ready after its restart. Such a service
    /// may build or mount programs, whereas a registry that runs can already serve its images.
    after_restart: HashSet<String>,
}

impl Providers {
    /// Examines the children that have yet to run. The steps in `already_run` of the proposal do not count.
    pub(super) fn find(proposal: &Proposal, forecast: &Forecast, view: &CompactView) -> Providers {
        let plan = &proposal.plan;
        let workers: HashMap<&str, &WorkerPlan> = plan.workers.iter().map(|it| (&*it.path, it)).collect();
        let children = outline::children_by_path(&plan.tree);
        let is_down = |path: &PathForecast| view.row(&path.path).is_none_or(|row| row.state != State::Up);
        let is_on_its_way = |path: &PathForecast| {
            let row = view.row(&path.path);
            row.is_some_and(|row| matches!(row.state, State::Waiting | State::Starting | State::Backoff))
        };

        let mut setup = Vec::new();
        let mut restarted = Vec::new();
        for path in forecast.paths.iter().filter(|it| !proposal.already_run.contains(&it.path)) {
            let Some(worker) = workers.get(&*path.path).filter(|it| it.schedule.is_none()) else { continue };
            let has_hooks = !worker.before_start.is_empty() || !worker.after_ready.is_empty();
            let is_setup = match path.what {
                What::Start => true,
                What::Restart => worker.oneshot || worker.mount.is_some() || has_hooks || is_down(path),
                What::Stay => is_on_its_way(path),
                What::Stop => false,
            };

            if is_setup {
                setup.push(&*path.path);
            } else if path.what == What::Restart && may_build(worker, children.get(&path.path).copied()) {
                restarted.push(&*path.path);
            }
        }

        Providers { after_setup: started_after(plan, &setup), after_restart: started_after(plan, &restarted) }
    }

    /// Returns whether something may provide the program or the image of a service before it starts.
    pub(super) fn may_provide(&self, worker: &WorkerPlan) -> bool {
        !worker.before_start.is_empty()
            || outline::has_after_stop(worker)
            || self.after_setup.contains(&worker.path)
            || worker.container.is_none() && self.after_restart.contains(&worker.path)
    }
}

/// Returns whether a service can write a program to the host before the children after it start.
fn may_build(worker: &WorkerPlan, child: Option<&Child>) -> bool {
    let settles =
        child.is_some_and(|it| matches!(&it.kind, Kind::Worker(spec) if !spec.ready.settle.is_zero()));
    let reaches_host =
        worker.container.as_ref().is_none_or(|it| it.mounts.iter().any(|mount| mount.starts_with('/')));

    (worker.ready.is_some() || settles) && reaches_host
}

/// Returns the children that start after one of `earlier`, directly or through other children and supervisors.
fn started_after(plan: &Plan, earlier: &[&str]) -> HashSet<String> {
    let earlier: HashSet<&str> = earlier.iter().flat_map(|it| ChildPath::new(it).with_ancestors()).collect();
    let mut later = HashSet::new();

    let mut open: Vec<(String, &Supervisor, bool)> = vec![(plan.tree.id.to_string(), &plan.tree.root, false)];
    while let Some((above, supervisor, is_supervisor_later)) = open.pop() {
        let children = supervisor.list();
        let paths: Vec<String> = children.iter().map(|child| format!("{above}/{}", child.id)).collect();
        let predecessors = match supervisor.order {
            Order::Listed => (0..children.len()).map(|at| Vec::from_iter(at.checked_sub(1))).collect(),
            Order::Dependencies => spec::predecessors(children),
        };
        let waves = outline::waves(supervisor);
        let mut in_start_order: Vec<usize> = (0..children.len()).collect();
        in_start_order.stable_sort_by_key(|at| waves[*at]);

        for at in in_start_order {
            let counts = |other: &usize| earlier.contains(&*paths[*other]) || later.contains(&paths[*other]);
            let is_later = is_supervisor_later || predecessors[at].iter().any(counts);
            if is_later {
                later.insert(paths[at].clone());
            }
            if let Kind::Supervisor(below) = &children[at].kind {
                open.push((paths[at].clone(), below, is_later));
            }
        }
    }
    later
}
