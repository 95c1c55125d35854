//! The daemon as the handlers see it.
//!
//! [`DaemonApi`] is released, and other programs may implement it, so it cannot gain the operations
//! of newer features. [`Backend`] contains it and adds them. It also defines what they mean for
//! such a program.

#[cfg(feature = "full")]
mod foreign_apply;

use std::borrow::Cow;
use std::collections::HashSet;
use std::ops::Deref;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::{Instant, sleep};
use woodward_engine::Verb;
use woodward_engine::forecast::Change;

use super::api::DaemonApi;
use super::message::ApiError;
use super::siblings;
use crate::plan::Plan;
use crate::record::Line;
use crate::record::analysis::condition::Encoding;
use crate::record::format::is_within;
use crate::record::state::Moment;
use crate::record::state::{ChildState, compat};
use crate::record::view::{Row, State, View};
use crate::runtime::probes::busy::{Deferral, Interruption};
use crate::runtime::verdict::{Judge, Proof, Uptimes, Verdict, Wake};
use crate::runtime::{Handle, Impact};
#[cfg(feature = "full")]
use crate::runtime::{
    apply::{Operation, Refused},
    changes::{Following, Terms},
};
use crate::util::report::Code;

/// The released API announces no changes, so the view of another program is read at this interval.
const FOREIGN_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A daemon with all of its operations. It dereferences to the released ones.
#[derive(Clone)]
pub(super) struct Backend<H> {
    api: H,
    /// This is `None` if another program implements the API.
    runtime: Option<Handle>,
}

impl<H> Deref for Backend<H> {
    type Target = H;

    fn deref(&self) -> &H {
        &self.api
    }
}

impl<H: DaemonApi> Backend<H> {
    pub(super) fn new(api: H) -> Backend<H> {
        Backend { runtime: api.runtime(), api }
    }

    /// Returns the runtime, for a feature that only woodward's own daemon has.
    pub(super) fn handle(&self) -> Result<Handle, ApiError> {
        let error =
            "cannot handle the request: the program that serves this socket does not support it";
        self.runtime.clone().ok_or_else(|| ApiError::with_code(Code::Failed, error))
    }

    /// Returns when the daemon started, as in [`View::started`].
    pub(super) fn started(&self) -> String {
        match &self.runtime {
            Some(runtime) => runtime.started(),
            None => self.view().started.clone(),
        }
    }

    /// Returns the notes that `status` prints.
    pub(super) fn notes(&self) -> Vec<String> {
        self.runtime.iter().filter_map(Handle::unenforced_limits_note).collect()
    }

    /// Returns what the daemon cannot read or store.
    pub(super) fn storage_warnings(&self) -> Vec<String> {
        self.runtime.as_ref().map(Handle::storage_warnings).unwrap_or_default()
    }

    /// Returns the rows at and below `top` with their conditions, as a JSON array.
    pub(super) fn encoded_status(&self, top: &str, encoding: Encoding) -> Vec<u8> {
        match (&self.runtime, encoding) {
            (Some(runtime), Encoding::Compact) => runtime.status_json(top, encoding),
            _ => self.status_json(top),
        }
    }

    /// Returns a view with at least the rows at and below `top`, and those that their conditions
    /// depend on.
    pub(super) fn view_around(&self, top: &str) -> Arc<View> {
        match &self.runtime {
            Some(runtime) => runtime.view_around(top),
            None => self.view(),
        }
    }

    /// Returns at least the children at and below `top`, and those that their conditions depend on.
    pub(super) fn states_around(&self, top: &str) -> Vec<ChildState> {
        match &self.runtime {
            Some(runtime) => runtime.states_around(top),
            None => self.view().rows().cloned().map(compat::read).collect(),
        }
    }

    /// Returns what `verb` would do now to the siblings and the children of `path`.
    pub(super) async fn impact(&self, path: &str, verb: Verb) -> Impact {
        if let Some(runtime) = &self.runtime {
            return runtime.impact(path, verb).await;
        }

        let mut impact = siblings::planned_impact(self.plan_of(path).as_deref(), path, &verb);
        if matches!(verb, Verb::Restart { .. }) {
            // Another program's engine cannot be asked, so nothing is expected of a child that is
            // down or held.
            let view = self.view();
            let is_left_alone = |row: &&Row| {
                row.held.is_some() || matches!(row.state, State::Stopped | State::Parked)
            };
            let others =
                view.rows().filter(is_left_alone).filter(|row| !is_within(path, &row.path));
            impact.stays_down = others.map(|row| row.path.clone()).collect();
            impact.starts.retain(|sibling| !impact.stays_down.contains(sibling));
        }
        impact
    }

    /// Returns the siblings that would be up again after a restart of `path`.
    pub(super) async fn returning_siblings(&self, path: &str, only: bool) -> Vec<String> {
        let verb = Verb::Restart { only };
        let Impact { mut starts, refusal, .. } = self.impact(path, verb.clone()).await;

        if let Some(runtime) = &self.runtime
            && !starts.is_empty()
            && refusal.is_none()
            && let Some(forecast) = runtime
                .forecast(path, move |engine, now, id| engine.forecast_request(now, id, &verb))
                .await
        {
            let started = forecast
                .children
                .iter()
                .filter(|it| matches!(it.change, Change::Restarts | Change::Starts));
            let started: HashSet<&String> = started.map(|it| &it.path).collect();
            starts.retain(|sibling| started.contains(sibling));
        }
        starts
    }

    /// Returns a plan that has at least the child at `path` and the supervisors above it.
    pub(super) fn plan_excerpt(&self, path: &str) -> Option<Arc<Plan>> {
        match &self.runtime {
            Some(runtime) => runtime.plan_excerpt(path),
            None => self.plan_of(path),
        }
    }

    /// Returns paths of rows and of planned services, including all that end with `end`. If there
    /// is no such path, it returns all paths, so that a similar one can be suggested.
    pub(super) fn candidate_paths(&self, end: &str) -> (Vec<String>, Vec<Arc<str>>) {
        if let Some(runtime) = &self.runtime {
            let (rows, planned) = runtime.paths_matching(end);
            if !rows.is_empty() || !planned.is_empty() {
                return (rows, planned);
            }
        }
        (self.view().rows().map(|row| row.path.clone()).collect(), self.planned_paths())
    }

    /// Returns the last `count` lines of one generation only, because the next one may already be
    /// writing.
    pub(super) async fn last_lines(&self, path: &str, generation: u64, count: usize) -> Vec<Line> {
        let path = [path.to_owned()];
        self.read_out(&path).await;

        let mut lines = self.lines(&path, usize::MAX);
        lines.retain(|line| line.generation == generation);
        crate::record::masked_excerpt(&lines, count, self.plan_excerpt(&path[0]).as_deref())
    }

    /// Returns the first `count` lines that were printed at and below `path` since the wall clock
    /// showed `since`.
    pub(super) async fn lines_since(&self, path: &str, since: u64, count: usize) -> Vec<Line> {
        let path = [path.to_owned()];
        self.read_out(&path).await;

        let mut lines = self.lines(&path, usize::MAX);
        lines.retain(|line| line.at >= since);
        lines.truncate(count);
        crate::record::masked_excerpt(&lines, count, self.plan_of(&path[0]).as_deref())
    }

    /// Returns the uptimes in the tree that contains `path`, or in all trees if `path` is empty.
    pub(super) fn uptimes(&self, proof: Proof, path: &str) -> Uptimes {
        if let Some(runtime) = &self.runtime {
            return runtime.uptimes(proof, path);
        }

        let concerned = self
            .heads()
            .into_iter()
            .filter(|head| path.is_empty() || is_within(path, &head.tree.id));
        let plans: Vec<_> = concerned.filter_map(|head| self.plan_of(&head.tree.id)).collect();
        Uptimes::new(proof, plans.iter().map(|plan| &plan.tree))
    }

    /// Shows a judge the current records at and below `top`, and those that they depend on.
    pub(super) async fn assess(&self, judge: &mut Judge, top: &str) -> (Verdict, Wake) {
        if let Some(runtime) = &self.runtime {
            return runtime.assess(judge, top).await;
        }

        let now = Moment::now();
        self.caught_up().await;
        let verdict = judge.assess(self.states_around(top).into_iter().map(Cow::Owned), now);
        let wake = Wake::after(&verdict, self.view().version, Instant::now());
        (verdict, wake)
    }

    /// Waits until a pending verdict may have changed.
    pub(super) async fn sleep(&self, wake: Wake) {
        match &self.runtime {
            Some(runtime) => runtime.sleep(wake).await,
            None => sleep(FOREIGN_POLL_INTERVAL).await,
        }
    }

    /// Waits until the view may have a version other than `version`.
    pub(super) async fn wait_for_new_view(&self, version: u64) {
        match &self.runtime {
            Some(runtime) => runtime.wait_for_new_view(version).await,
            None => sleep(FOREIGN_POLL_INTERVAL).await,
        }
    }

    pub(super) fn has_saved_stop(&self, path: &str) -> bool {
        self.runtime.as_ref().is_some_and(|runtime| runtime.has_saved_stop(path))
    }

    /// Asks for permission to interrupt services. Returns `None` if no service of this daemon can
    /// be busy.
    pub(super) fn defer(
        &self,
        interruption: Interruption,
        now: bool,
        id: Option<String>,
    ) -> Option<Deferral> {
        Some(self.runtime.as_ref()?.defer_with_id(interruption, now, id))
    }

    #[cfg(feature = "full")]
    pub(super) fn has_revisions(&self, tree: &str) -> bool {
        self.runtime.as_ref().is_some_and(|runtime| runtime.revisions().has_tree(tree))
    }

    /// Submits a change of the configuration.
    #[cfg(feature = "full")]
    pub(super) async fn submit(
        &self,
        operation: Operation,
        terms: Terms,
    ) -> Result<Following, Refused> {
        match &self.runtime {
            Some(runtime) => Ok(runtime.changes().submit(operation, terms)),
            None => foreign_apply::submit(&self.api, operation, terms).await,
        }
    }
}
