//! Predicts what a crash or a command leads to, by playing it to its end on a copy of the engine.
//!
//! Every service is assumed to start and stop at once, unless the question is about its failure. A
//! forecast that would take too many steps is abandoned, and the caller then says less.
//! [`crash_effects`] answers for all rows of a plan, where a copy for each row would cost too much.

mod planned;
mod rehearsal;
mod stranding;

use crate::effect::TreeEnd;
use crate::records::child::ChildStatus;
use crate::records::dropped::is_failure;
use crate::records::paths::FOREST;
use crate::view::State;
use crate::{Engine, PathId, Time, Verb, spec};
pub use planned::{CrashEffect, crash_effects};
use rehearsal::Rehearsal;
use std::cmp::Reverse;
use std::collections::HashSet;
use std::time::Duration;
pub use stranding::Stranding;

/// A restart limit that tolerates more crashes than this is not played to its end.
const MAX_CRASHES: u32 = 200;

/// The state of a tree when it has settled.
#[derive(Clone, Debug, Default, PartialEq)]
#[non_exhaustive]
pub struct Forecast {
    /// The children that run before or afterwards, in start order.
    pub children: Vec<ChildForecast>,
    /// The supervisors that give up, in that order, each with the time from now.
    pub gave_up: Vec<(String, Duration)>,
    /// The children that are parked.
    pub parked: Vec<String>,
    /// How the tree ends, and after what time.
    pub tree_end: Option<(TreeEnd, Duration)>,
}

/// What becomes of one child.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct ChildForecast {
    /// Its full path.
    pub path: String,
    /// Whether it is a supervisor.
    pub is_supervisor: bool,
    /// The difference to its present state.
    pub change: Change,
}

/// The difference between the present state of a child and its state when the tree has settled.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Change {
    /// It runs, and is not interrupted.
    StaysUp,
    /// It runs, goes down and comes back.
    Restarts,
    /// It runs, goes down and stays down.
    Stops,
    /// It does not run, and is started.
    Starts,
}

impl Forecast {
    /// Returns the paths of the workers with this change.
    pub fn services(&self, change: Change) -> impl Iterator<Item = &str> {
        self.children
            .iter()
            .filter(move |it| !it.is_supervisor && it.change == change)
            .map(|it| &*it.path)
    }
}

/// The first crash of a service that a simple restart does not follow.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub struct Escalation {
    /// The service that crashes.
    pub service: String,
    /// The number of crashes from now, including that one.
    pub crashes: u32,
    /// The time within which they must happen, if only the periods of restart limits determine it.
    pub within: Option<Duration>,
    /// The service is on [trial](crate::trial), so later crashes can have wider consequences.
    pub is_on_trial: bool,
    /// The result of all these crashes.
    pub forecast: Forecast,
}

/// Predicts the first hour of a tree in which the services at the `failing` paths exit whenever
/// they start.
pub fn of_failing_services(tree: &spec::Tree, failing: &[String]) -> Option<Forecast> {
    let mut rehearsal = Rehearsal::of_first_start(tree, failing)?;
    rehearsal.play_until(|_| false)?;
    Some(rehearsal.finish())
}

impl Engine {
    /// Predicts the result of an operator's command at `now`.
    pub fn forecast_request(&self, now: Time, id: PathId, verb: &Verb) -> Option<Forecast> {
        let mut rehearsal = Rehearsal::new(self, now, id);
        let was_at_rest = rehearsal.is_at_rest();
        rehearsal.request(id, verb.clone());
        rehearsal.play_until(Rehearsal::is_at_rest)?;

        Some(self.own_part(rehearsal.finish(), was_at_rest, id, verb))
    }

    /// Predicts the result of one crash at `now`. Returns `None` unless the path is a running
    /// service.
    pub fn forecast_crash(&self, now: Time, id: PathId) -> Option<Forecast> {
        let mut rehearsal = Rehearsal::new(self, now, id);
        let was_at_rest = rehearsal.is_at_rest();
        rehearsal.crash(id)?;
        rehearsal.play_until(Rehearsal::is_at_rest)?;

        Some(self.own_part(rehearsal.finish(), was_at_rest, id, &Verb::Restart { only: false }))
    }

    /// Predicts where it ends if a service crashes whenever it is up. For a supervisor, it chooses
    /// a service below it.
    pub fn forecast_escalation(&self, now: Time, id: PathId) -> Option<Escalation> {
        let service = self.likeliest_to_crash(id)?;
        let mut rehearsal = Rehearsal::new(self, now, service);
        let is_decided = |it: &Rehearsal| it.is_up(service) || it.is_at_rest();
        rehearsal.play_until(is_decided)?;
        let is_on_trial = rehearsal.engine.is_on_trial(rehearsal.engine.paths[service].child?);

        for crashes in 1..=MAX_CRASHES {
            let elapsed = rehearsal.engine.now.since(now);
            rehearsal.crash(service)?;
            rehearsal.play_until(is_decided)?;
            if rehearsal.exceeded.is_empty() && rehearsal.is_up(service) {
                continue;
            }

            rehearsal.play_until(Rehearsal::is_at_rest)?;
            // `None` sorts first, so one limit without such a time leaves the whole forecast
            // without one.
            let times = rehearsal.exceeded.iter().map(|&owner| self.time_until_relief(now, owner));
            let within = times.min().flatten().filter(|within| *within > elapsed);
            let service = self.path(service);
            return Some(Escalation {
                service,
                crashes,
                within,
                is_on_trial,
                forecast: rehearsal.finish(),
            });
        }
        None
    }

    /// Leaves out what other operations, which were under way already, do to unrelated children.
    fn own_part(
        &self,
        mut forecast: Forecast,
        was_at_rest: bool,
        id: PathId,
        verb: &Verb,
    ) -> Forecast {
        if was_at_rest || forecast.tree_end.is_some() || !forecast.gave_up.is_empty() {
            return forecast;
        }

        let impact = self.impact(id, verb);
        let tops: HashSet<PathId> =
            [id].into_iter().chain(impact.starts).chain(impact.stops).collect();
        forecast.children.retain(|child| {
            self.find(&child.path)
                .is_some_and(|id| self.path_and_ancestors(id).any(|at| tops.contains(&at)))
        });
        forecast
    }

    pub(crate) fn path_and_ancestors(&self, id: PathId) -> impl Iterator<Item = PathId> + '_ {
        std::iter::successors(Some(id), |&at| Some(self.paths[at].parent))
            .take_while(|&at| at != FOREST)
    }

    /// Returns the service at or below `id` that has failed last, or else one that uses the limit
    /// of `id`.
    fn likeliest_to_crash(&self, id: PathId) -> Option<PathId> {
        let is_supervisor = self.child[self.paths[id].child?].is_supervisor();
        let mut rows = if is_supervisor { self.rows() } else { vec![self.row(id)?] };
        rows.retain(|row| self.paths.is_below(row.path, id) && row.state != State::Waiting);

        let candidates = rows.iter().filter_map(|row| {
            let child = &self.child[self.paths[row.path].child?];
            let worker =
                child.worker().filter(|worker| !worker.oneshot && !worker.is_external())?;
            if matches!(child.state, ChildStatus::Down | ChildStatus::Parked | ChildStatus::Done) {
                return None;
            }

            let failed = is_failure(row.reason).then_some(row.since);
            let is_contained = child.is_temporary() || worker.limit.is_some();
            Some((Reverse(failed), is_contained, row.parent != Some(id), row.path))
        });
        candidates.min().map(|(.., path)| path)
    }

    /// Returns the time until the limit of `owner` forgets a restart. A limit with a minimum uptime
    /// has no such time, because it forgets all of them after one long run.
    fn time_until_relief(&self, now: Time, owner: PathId) -> Option<Duration> {
        let child = &self.child[self.paths[owner].child?];
        let (window, period) = match child.sub {
            Some(node_index) => {
                (Some(&self.nodes[node_index].window), self.nodes[node_index].sup.period)
            }
            None => {
                let limit =
                    child.worker()?.limit.as_ref().filter(|limit| limit.min_uptime.is_none())?;
                (child.extensions.as_ref().map(|it| &it.window), limit.period)
            }
        };

        let counted =
            window.into_iter().flat_map(|window| window.runs()).filter(|&(_, count)| count > 0);
        let left = counted
            .filter_map(|(second, _)| (second + u64::from(period)).checked_sub(now.seconds()));
        Some(Duration::from_secs(left.min().unwrap_or(period.into())))
    }
}
