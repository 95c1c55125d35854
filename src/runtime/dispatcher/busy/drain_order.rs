//! Decides which services are to be drained.
//!
//! * An operation drains a service only while no work that it waits for depends on that service.
//!   Otherwise that work could never finish.
//! * After the operation, a service stays drained until the dependencies that the operation has
//!   stopped are up again. A dependency that was down before does not count, because the service
//!   was working without it. Nor does a child that stays down below a running supervisor, because
//!   the service could start in that state.

use std::collections::{BTreeSet, HashSet};

use woodward_engine::view::State;
use woodward_engine::{Gen, Time};
use woodward_host::record::waits::WaitReason;
use woodward_model::plan::ChildPath;

use super::PendingOperation;
use crate::dispatcher::Dispatcher;

/// The paths that the work of an operation's services depends on.
#[derive(Default)]
struct Needed {
    by_busy: HashSet<String>,
    /// The dependencies of services that were idle, and have yet to confirm it. They are not
    /// drained, but are not resumed either.
    by_unconfirmed: HashSet<String>,
}

impl Dispatcher {
    /// Returns the generations that the operations want drained now.
    pub(super) fn drained_by_operations(&self, now: Time) -> BTreeSet<Gen> {
        let mut wanted = BTreeSet::new();
        let mut in_use = BTreeSet::new();

        for pending in &self.busy.operations {
            let protected =
                pending.protected.iter().filter_map(|it| Some((*it, self.busy.services.get(it)?)));
            let drainable: Vec<_> =
                protected.filter(|(_, watched)| watched.busy.drain.is_some()).collect();
            let is_ordered = !drainable.is_empty() && !pending.is_hurried;
            let needed =
                if is_ordered { self.needed_by_work(pending, now) } else { Needed::default() };

            for (generation, watched) in drainable {
                let is_drained = self.busy.drains.contains_key(&generation);
                let is_needed = ChildPath::new(&watched.path).with_ancestors().any(|it| {
                    needed.by_busy.contains(it) || !is_drained && needed.by_unconfirmed.contains(it)
                });
                if is_needed {
                    in_use.insert(generation);
                } else {
                    wanted.insert(generation);
                }
            }
        }

        &wanted - &in_use
    }

    fn needed_by_work(&self, pending: &PendingOperation, now: Time) -> Needed {
        let mut needed = Needed::default();

        for &generation in &pending.protected {
            let Some(service) = self.busy_service(generation) else { continue };
            if !pending.wait.may_be_working(now, &service) {
                continue;
            }
            let dependencies = self.dependencies_of(&service.path);

            // A prober does not report an unchanged answer by itself, and a blocked wait asks for
            // none.
            let lacks_answer = !service.is_busy && self.busy.settled_at(generation).is_some();
            let prober =
                self.busy.services.get(&generation).and_then(|watched| watched.prober.as_ref());
            if let Some(prober) = prober
                && lacks_answer
                && !dependencies.is_empty()
            {
                prober.probe_now();
            }
            let paths =
                if service.is_busy { &mut needed.by_busy } else { &mut needed.by_unconfirmed };
            paths.extend(dependencies);
        }

        if pending.remote.is_empty() {
            return needed;
        }

        // Work on other hosts depends on the providers for which the operation waits.
        let is_busy_elsewhere =
            pending.remote.iter().any(|service| service.reason != WaitReason::Probing);
        let paths =
            if is_busy_elsewhere { &mut needed.by_busy } else { &mut needed.by_unconfirmed };
        for (path, provided) in &self.directory.providing.paths {
            if self.stops_provider(pending, path) && !provided.order.awaited(&pending.id).is_empty()
            {
                paths.extend(self.dependencies_of(path));
                paths.insert(path.to_string());
            }
        }
        needed
    }

    pub(super) fn dependencies_of(&self, path: &str) -> HashSet<String> {
        let relied_on = self.engine.find(path).into_iter().flat_map(|id| self.engine.relies_on(id));
        relied_on.map(|id| self.engine.path(id)).collect()
    }

    /// Returns the running dependencies of a generation that are being stopped by the operations
    /// that protect it.
    pub(super) fn stopping_dependencies(&self, generation: Gen) -> Vec<String> {
        let has_begun = |pending: &&PendingOperation| {
            pending.proceeding.is_some() || pending.proceeds_elsewhere()
        };
        let operations =
            self.busy.operations.iter().filter(|it| it.protected.contains(&generation));
        let mut stops = operations.filter(has_begun).flat_map(|pending| &pending.stops).peekable();
        if stops.peek().is_none() {
            return Vec::new();
        }
        let Some(live) = self.live.get(&generation) else { return Vec::new() };

        let dependencies = self.dependencies_of(&live.worker.child.path);
        let is_dependency = |path: &&String| {
            ChildPath::new(path).with_ancestors().any(|it| dependencies.contains(it))
                && !self.jobs.contains(path)
                && self.is_in_state(path, &[State::Starting, State::Up, State::Stopping])
        };
        stops.filter(is_dependency).cloned().collect()
    }

    /// Returns the first of the `stopped` paths that a generation still has to wait for.
    pub(super) fn first_missing(
        &self,
        generation: Gen,
        stopped: &BTreeSet<String>,
    ) -> Option<String> {
        if stopped.is_empty() {
            return None;
        }
        let live = self.live.get(&generation)?;
        // An apply may have changed the dependencies since the stop.
        let dependencies = self.dependencies_of(&live.worker.child.path);

        let is_missing = |path: &&String| {
            if !dependencies.contains(*path) {
                return ChildPath::new(path).ancestors().any(|it| dependencies.contains(it))
                    && self.is_in_state(path, &[State::Stopping, State::Backoff, State::Starting]);
            }

            let Some(id) = self.engine.find(path) else { return false };
            let is_down = self
                .engine
                .row(id)
                .is_some_and(|row| !matches!(row.state, State::Up | State::Done));
            is_down && !self.engine.is_dropped(id)
        };

        stopped.iter().find(is_missing).cloned()
    }
}
