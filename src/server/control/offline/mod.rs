//! Reconstructs the last known state of trees whose daemon is not running, by replaying their
//! histories.
//!
//! Without a daemon, the last run is read once, and only the latest incidents of each child are
//! kept (`server/control/offline/latest.rs`). Restarts are counted during the reading, because the
//! kept events no longer add up to them.

mod errors;
mod latest;
mod reading;
mod restarts;
mod rows;
#[cfg(test)]
mod tests;
mod trees;

use std::path::PathBuf;

use woodward_host::os::{clock, pacemaker};
#[cfg(feature = "full")]
use woodward_host::record::analysis::availability::timeline::{self, Timelines};
use woodward_host::record::analysis::condition::{self, Condition, Report};
use woodward_host::record::analysis::escalation::LATEST_EVENTS;
use woodward_host::record::analysis::problems::ProblemList;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::format;
use woodward_host::record::state::{Cause, ChildState, Wanted};
use woodward_host::record::view::Kind;
use woodward_model::util::values::timestamps::Timestamp;
#[cfg(feature = "full")]
use woodward_runtime::status::last_rows;

pub use errors::*;
pub use reading::*;
#[cfg(feature = "full")]
pub use rows::RowBuilder;

/// A tree that has not been seen for this long (in milliseconds) is no longer reported as missing
/// or failed.
pub const MAX_TREE_AGE: u64 = 7 * 86_400_000;

/// The last known state of one tree.
#[derive(Clone, Debug)]
pub struct LastKnown {
    /// The events that were read, oldest first. The function that returns the tree says which
    /// events these are.
    pub all_events: Vec<FactLine>,
    /// The index of the first event of the tree's last run.
    last_run_start: usize,
    /// The status rows after the last event.
    pub rows: Vec<ChildState>,
    /// The time of the daemon's last event, in milliseconds since the Unix epoch.
    pub last_seen: u64,
    /// Whether its keeper is alive, so that its daemon is being replaced, hangs, or has another
    /// socket.
    has_keeper: bool,
    /// Whether its run state was found. Without that, its keeper may be alive in another runtime
    /// directory.
    pub has_run_state: bool,
    /// The paths of the daemon's services whose Docker container is running on this host.
    running_containers: Vec<String>,
    /// Whether Pacemaker started its last run. Only Pacemaker knows whether it should still be on
    /// this node.
    is_placed_by_pacemaker: bool,
    /// The directory of its history.
    #[cfg_attr(not(feature = "full"), allow(dead_code, reason = "the small build has no reports"))]
    history: Option<PathBuf>,
}

/// Returns the rows of those trees that gave up, or whose woodward has died.
pub fn failed<'a>(trees: impl IntoIterator<Item = &'a LastKnown>) -> Report {
    let mut failed = Report::default();
    for tree in trees.into_iter().filter(|tree| tree.is_lost()) {
        failed.extend(tree.report());
    }
    failed
}

impl LastKnown {
    /// Returns the availability timelines of the tree up to `now`.
    #[cfg(feature = "full")]
    pub fn timelines(&self, now: u64) -> Timelines {
        let root = self.rows.first().map_or("", |root| root.path.as_str());
        let mut stored = self.history.as_deref().and_then(last_rows::read);
        if let Some(stored) = &mut stored {
            stored.children.retain(|child| format::is_within(&child.row.path, root));
        }
        timeline::build(&self.all_events, stored.as_ref(), now, false)
    }

    /// Returns the event that ended the last run of the tree, if its daemon recorded one.
    pub fn end_event(&self) -> Option<&FactLine> {
        let root = &self.rows.first()?.path;
        self.last_run_events()
            .iter()
            .rfind(|fact| fact.has_kind(EventKind::TreeEnded) && fact.path == *root)
    }

    /// Returns the last failure or exit of the service that made the tree give up.
    pub fn culprit_event(&self) -> Option<&FactLine> {
        let recorded = self.end_event().and_then(FactLine::tree_failure);
        let is_culprit = |path: &str| match recorded.as_ref().and_then(Cause::culprit) {
            Some((culprit, _)) => path == culprit,
            None => self.rows.iter().any(|row| row.path == path && row.kind != Kind::Supervisor),
        };

        self.last_run_events()
            .iter()
            .rfind(|fact| fact.is_unrequested_end() && is_culprit(&fact.path))
    }

    fn cause_of_failure(&self) -> Option<Cause> {
        let end = self.end_event()?;
        let recorded = end.tree_failure()?;
        // Earlier releases did not record the cause, so the last failure of a service stands in for
        // it.
        if end.give_up_text().is_none()
            && let Some(fact) = self.culprit_event()
        {
            return Some(Cause::GaveUp {
                path: Some(fact.path.clone()),
                essential: false,
                last: Box::new(Cause::Ended { detail: fact.outcome().to_owned() }),
            });
        }
        Some(recorded)
    }

    /// Returns whether the tree was invalid at the start of a woodward that is still running. That
    /// woodward reports the tree itself, until the file is fixed or removed.
    fn is_invalid_in_running_daemon(&self) -> bool {
        self.has_keeper
            && matches!(self.cause_of_failure(), Some(Cause::InvalidConfiguration { .. }))
    }

    /// Returns whether the tree should be running: it gave up, or its woodward has died.
    pub fn is_lost(&self) -> bool {
        match self.end_event() {
            Some(_) => self.report().condition() == Condition::Failed,
            None if self.is_placed_by_pacemaker => false,
            // A failover group has events on a node that has never run it.
            None => {
                // The history may have no event of a quiet tree left.
                let is_wanted =
                    |root: &ChildState| root.generation != 0 && root.wanted == Wanted::Running;
                let has_run = self.last_run_events().iter().any(|fact| fact.generation != 0);
                !self.has_keeper && (has_run || self.rows.first().is_some_and(is_wanted))
            }
        }
    }

    /// Returns the rows with their conditions. These are unknown if the daemon disappeared while
    /// the tree ran.
    pub fn report(&self) -> Report {
        let mut report = Report::of(self.rows.clone(), self.last_seen);
        if self.end_event().is_some() {
            return report;
        }

        // The tree has been unsupervised since some time after its last event.
        if let Some(root) = report.rows.first_mut() {
            root.since = Some(Timestamp(self.last_seen));
        }
        report.into_unknown()
    }

    /// Returns the problem of a tree that gave up, or whose woodward has died.
    pub fn problems(&self) -> ProblemList {
        self.problems_in_boot(clock::boot().as_deref(), clock::boottime().0)
    }

    /// Like [`LastKnown::problems`], on a host that has been up for `uptime` milliseconds.
    fn problems_in_boot(&self, boot: Option<&str>, uptime: u64) -> ProblemList {
        if !self.is_lost() {
            return ProblemList::default();
        }

        // The usual next step is `status`, which would only show this problem again.
        let mut list = ProblemList::derive(&self.report(), self.last_seen);
        let has_rebooted = self.is_of_earlier_boot(boot);
        let is_booting = has_rebooted && u128::from(uptime) < condition::PROBLEM_AFTER.as_millis();

        let is_unsupervised =
            |kind: &condition::ProblemKind| *kind == condition::ProblemKind::Unsupervised;
        list.problems.retain(|problem| !is_booting || !is_unsupervised(&problem.kind));
        for problem in list.problems.iter_mut().filter(|problem| is_unsupervised(&problem.kind)) {
            let next_step = if pacemaker::is_running() {
                "woodward cluster status"
            } else {
                "woodward run FILE"
            };
            next_step.clone_into(&mut problem.next_step);
            if has_rebooted {
                "It has not been started since the host went down.".clone_into(&mut problem.cause);
            }
        }

        list.add_details(&|_| self.rows.clone(), &|path| {
            let own: Vec<&FactLine> = self.all_events.iter().filter(|it| it.path == path).collect();
            own[own.len().saturating_sub(LATEST_EVENTS)..].iter().copied().cloned().collect()
        });
        list
    }

    /// Returns whether its last daemon is known to have run in another boot than `boot`.
    fn is_of_earlier_boot(&self, boot: Option<&str>) -> bool {
        let last_boot = self.all_events.iter().rev().find_map(FactLine::boot);
        last_boot.zip(boot).is_some_and(|(last, now)| last != now)
    }

    /// Returns the number of rows whose process is still alive.
    pub fn count_live_processes(rows: &[ChildState]) -> usize {
        rows.iter().filter(|row| row.pid.is_some()).count()
    }

    /// Returns how many of `rows` have no process except for a Docker container that outlived its
    /// stop.
    pub fn count_surviving_containers(&self, rows: &[ChildState]) -> usize {
        rows.iter()
            .filter(|row| row.pid.is_none() && self.running_containers.contains(&row.path))
            .count()
    }

    /// Returns the events of the last run, oldest first.
    pub fn last_run_events(&self) -> &[FactLine] {
        &self.all_events[self.last_run_start..]
    }
}
