//! Finds the problems that belong to one incident, which gets one alert and one recovery.
//!
//! The rules for rows already make one problem of a root cause and what it keeps down. These are
//! the problems that stay separate in the list, because programs look for their kinds:
//!
//! * everything that cannot be written, and the services whose last lines report a full disk;
//! * a service, and the supervisor or failover group that it brings down;
//! * an outage of etcd, and its consequences;
//! * a lost run, and its job.

use std::ops::Bound;

use woodward_host::record::analysis::condition::ProblemKind::{
    BusyExpired, BusyOverdue, GroupBroken, JobFailed, StoreAway, TermOver, TreeEnded,
};
use woodward_host::record::format::{is_within, range_within};
use woodward_model::plan::ChildPath;

use super::tracker::{FLAP_WINDOW, Problem, Tracker};

/// The keys of events, of the host and of the cluster sort before this, and paths after it.
const FIRST_PATH: &str = ",";

/// Returns whether a full disk can have caused a problem.
fn is_about_space(problem: &Problem) -> bool {
    problem.fault.kind.is_about_storage() || problem.fault.lacks_space
}

/// Returns whether `later` can be a consequence of `earlier`, or of its cause.
fn follows(earlier: &Problem, later: &Problem) -> bool {
    match (&earlier.fault.kind, &later.fault.kind) {
        (TreeEnded, _) | (_, TreeEnded) => false,
        _ if is_about_space(earlier) && is_about_space(later) => true,
        (StoreAway | TermOver, other) => matches!(other, StoreAway | TermOver | GroupBroken),
        (_, GroupBroken) => {
            earlier.has_group_given_up && is_within(&earlier.fault.path, &later.fault.path)
        }
        // A run that was announced as lost is the job's last run when its supervisor is back.
        (JobFailed, JobFailed) if earlier.is_event => {
            !later.is_event && earlier.fault.path == later.fault.path
        }
        (JobFailed | BusyOverdue, BusyExpired) => {
            !earlier.is_event && earlier.fault.path == later.fault.path
        }
        // Lost work is news whatever else is wrong with a service.
        (BusyExpired, _) | (_, BusyExpired) => false,
        _ => {
            let is_of_row = |it: &Problem| {
                it.fault.cluster.is_none() && !it.fault.path.is_empty() && !it.is_event
            };
            is_of_row(earlier) && is_of_row(later) && earlier.fault.culprit == later.fault.culprit
        }
    }
}

impl Tracker {
    /// Yields the other problems and events of the incident of `problem`, with their keys.
    pub(super) fn related<'a>(
        &'a self,
        problem: &'a Problem,
    ) -> impl Iterator<Item = (&'a String, &'a Problem)> {
        let pathless =
            self.problems.range::<str, _>((Bound::Unbounded, Bound::Excluded(FIRST_PATH)));
        let above = ChildPath::new(&problem.fault.culprit).with_ancestors();
        let below = match problem.fault.kind {
            GroupBroken => Some(range_within(&self.problems, &problem.fault.path)),
            _ if is_about_space(problem) => Some(range_within(&self.problems, "")),
            _ => None,
        };

        let candidates = pathless
            .chain(above.filter_map(|path| self.problems.get_key_value(path)))
            .chain(below.into_iter().flatten());
        candidates.filter(move |(_, other)| {
            !std::ptr::eq(*other, problem)
                && other.opened.abs_diff(problem.opened) < FLAP_WINDOW
                && (follows(other, problem) || follows(problem, other))
        })
    }
}
