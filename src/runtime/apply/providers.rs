//! Finds the services whose program or image may still appear during an apply, because a hook or an
//! earlier child runs before they start.

use std::collections::HashMap;

use woodward_engine::spec::{Child, Kind};
use woodward_host::record::view::State;
use woodward_model::plan::{WorkerPlan, outline};

use super::start_order::started_after;
use super::{Forecast, PathForecast, Proposal, What};
use crate::CompactView;

/// The children that start after one that may provide something, each with the path of that one.
pub(super) struct Providers<'a> {
    /// The children after a one-shot, a mount, a hook, or a service that is not running yet.
    after_setup: HashMap<String, &'a str>,
    /// The children that wait for a running service to become ready after its restart. Such a
    /// service may build or mount programs, whereas a registry that runs can already serve its
    /// images.
    after_restart: HashMap<String, &'a str>,
}

impl<'a> Providers<'a> {
    /// Examines the children that have yet to run. The steps in `already_run` of the proposal do
    /// not count.
    pub(super) fn find(
        proposal: &Proposal,
        forecast: &'a Forecast,
        view: &CompactView,
    ) -> Providers<'a> {
        let plan = &proposal.plan;
        let workers: HashMap<&str, &WorkerPlan> =
            plan.workers.iter().map(|it| (&*it.path, it)).collect();
        let children = outline::children_by_path(&plan.tree);
        let is_down =
            |path: &PathForecast| view.row(&path.path).is_none_or(|row| row.state != State::Up);
        let is_on_its_way = |path: &PathForecast| {
            let row = view.row(&path.path);
            row.is_some_and(|row| {
                matches!(row.state, State::Waiting | State::Starting | State::Backoff)
            })
        };

        let mut setup = Vec::new();
        let mut restarted = Vec::new();
        for path in forecast.paths.iter().filter(|it| !proposal.already_run.contains(&it.path)) {
            let Some(worker) = workers.get(&*path.path).filter(|it| it.schedule.is_none()) else {
                continue;
            };
            let has_hooks = !worker.before_start.is_empty() || !worker.after_ready.is_empty();
            let is_setup = match path.what {
                What::Start => true,
                What::Restart => {
                    worker.oneshot || worker.mount.is_some() || has_hooks || is_down(path)
                }
                What::Stay => is_on_its_way(path),
                What::Stop => false,
            };

            if is_setup {
                setup.push(&*path.path);
            } else if path.what == What::Restart
                && may_build(worker, children.get(&path.path).copied())
            {
                restarted.push(&*path.path);
            }
        }

        Providers {
            after_setup: started_after(&plan.tree, &setup),
            after_restart: started_after(&plan.tree, &restarted),
        }
    }

    /// Names what may provide the program or the image of a service before it starts.
    pub(super) fn provider_of(&self, worker: &WorkerPlan) -> Option<&'a str> {
        if !worker.before_start.is_empty() {
            Some("its `before_start` hook")
        } else if outline::has_after_stop(worker) {
            Some("its `after_stop` hook")
        } else if let Some(&setup) = self.after_setup.get(&worker.path) {
            Some(setup)
        } else if worker.container.is_none() {
            self.after_restart.get(&worker.path).copied()
        } else {
            None
        }
    }
}

/// Returns whether a service can write a program to the host before the children after it start.
fn may_build(worker: &WorkerPlan, child: Option<&Child>) -> bool {
    let settles = child
        .is_some_and(|it| matches!(&it.kind, Kind::Worker(spec) if !spec.ready.settle.is_zero()));
    let reaches_host = worker
        .container
        .as_ref()
        .is_none_or(|it| it.mounts.iter().any(|mount| mount.starts_with('/')));

    (worker.ready.is_some() || settles) && reaches_host
}
