//! The daemon as the handlers see it.

use std::collections::HashSet;
use std::ops::Deref;
use std::sync::Arc;

use tokio::sync::broadcast::Receiver;
use woodward_engine::Verb;
use woodward_engine::forecast::Change;
use woodward_host::os::Members;
use woodward_host::os::cgroups::pressure;
use woodward_host::record::Line;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::output::stores::Store;
use woodward_host::record::state::ChildState;
use woodward_model::plan::Plan;
use woodward_runtime::faults::{Done, Fault, FaultError};
use woodward_runtime::{Handle, Impact};

#[cfg(feature = "full")]
use super::api::ChildUsage;
use super::api::Memory;

/// A daemon with all of its operations.
#[derive(Clone)]
pub(super) struct Backend {
    runtime: Handle,
}

impl Deref for Backend {
    type Target = Handle;

    fn deref(&self) -> &Handle {
        &self.runtime
    }
}

impl Backend {
    pub(super) fn new(runtime: Handle) -> Backend {
        Backend { runtime }
    }

    pub(super) fn handle(&self) -> Handle {
        self.runtime.clone()
    }

    /// Returns the notes that `status` prints.
    pub(super) fn notes(&self) -> Vec<String> {
        self.unenforced_limits_note().into_iter().collect()
    }

    pub(super) async fn caught_up(&self) {
        self.wait_until_view_is_current().await;
    }

    pub(super) fn heads(&self) -> Vec<Arc<Plan>> {
        self.plan_headers()
    }

    pub(super) async fn history(&self) -> Vec<FactLine> {
        self.record().history().await
    }

    pub(super) fn follow_facts(&self) -> Receiver<Arc<FactLine>> {
        self.record().follow_facts()
    }

    pub(super) async fn read_out(&self, paths: &[String]) {
        self.record().read_out(paths).await;
    }

    pub(super) fn lines(&self, paths: &[String], n: usize) -> Vec<Arc<Line>> {
        self.record().lines(paths, n)
    }

    pub(super) async fn log_stores(&self, paths: &[String]) -> Vec<Store> {
        let plans: Vec<_> =
            self.plan_headers().iter().filter_map(|head| self.plan_of(&head.tree.id)).collect();
        let view = self.states();
        // A template has no row, and its output file is not known before an instance starts.
        let planned = plans.iter().flat_map(|plan| &plan.workers);
        let planned = planned.filter(|worker| view.row(&worker.path).is_some()).collect();
        self.record().stores(paths, planned).await
    }

    pub(super) fn follow_lines(&self) -> Receiver<Arc<Line>> {
        self.record().follow_lines()
    }

    pub(super) fn memory(&self, path: &str, generation: u64, pid: i32) -> Option<Memory> {
        Some(match self.runtime.memory(path, generation, pid)? {
            pressure::Memory::Group(bytes) => Memory { bytes, group: true },
            pressure::Memory::Main(bytes) => Memory { bytes, group: false },
        })
    }

    #[cfg(feature = "full")]
    pub(super) fn usage(&self, row: &ChildState) -> ChildUsage {
        let used = row.pid.map(|pid| self.runtime.usage(&row.path, row.generation, pid));
        let counts = self.record().counts(&row.path);
        ChildUsage {
            used,
            restarts: counts.restarts,
            ready_ms: counts.ready_ms,
            ..ChildUsage::of(row)
        }
    }

    pub(super) fn inject(&self, fault: &Fault) -> Result<Done, FaultError> {
        self.faults().inject(fault, self.state_of(&fault.path).as_ref())
    }

    pub(super) fn processes(&self) -> Result<Option<Vec<Members>>, FaultError> {
        self.faults().processes()
    }

    pub(super) fn facts(&self, path: &str) -> Vec<Arc<FactLine>> {
        self.record().facts(path)
    }

    pub(super) fn steady_facts(&self, path: &str) -> Vec<Arc<FactLine>> {
        self.record().steady_facts(path)
    }

    /// Returns the siblings that would be up again after a restart of `path`.
    pub(super) async fn returning_siblings(&self, path: &str, only: bool) -> Vec<String> {
        let verb = Verb::Restart { only };
        let Impact { mut starts, refusal, .. } = self.impact(path, verb.clone()).await;

        if !starts.is_empty()
            && refusal.is_none()
            && let Some(forecast) = self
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

    /// Returns paths of rows and of planned services, including all that end with `end`. If there
    /// is no such path, it returns all paths, so that a similar one can be suggested.
    pub(super) fn candidate_paths(&self, end: &str) -> (Vec<String>, Vec<Arc<str>>) {
        let (rows, planned) = self.paths_matching(end);
        if !rows.is_empty() || !planned.is_empty() {
            return (rows, planned);
        }
        (self.states().rows().map(|row| row.path.clone()).collect(), self.planned_paths())
    }

    /// Returns the last `count` lines of one generation only, because the next one may already be
    /// writing.
    pub(super) async fn last_lines(&self, path: &str, generation: u64, count: usize) -> Vec<Line> {
        let path = [path.to_owned()];
        self.read_out(&path).await;

        let mut lines = self.lines(&path, usize::MAX);
        lines.retain(|line| line.generation == generation);
        woodward_host::record::masked_excerpt(&lines, count, self.plan_excerpt(&path[0]).as_deref())
    }

    /// Returns the first `count` lines that were printed at and below `path` since the wall clock
    /// showed `since`.
    pub(super) async fn lines_since(&self, path: &str, since: u64, count: usize) -> Vec<Line> {
        let path = [path.to_owned()];
        self.read_out(&path).await;

        let mut lines = self.lines(&path, usize::MAX);
        lines.retain(|line| line.at >= since);
        lines.truncate(count);
        woodward_host::record::masked_excerpt(&lines, count, self.plan_of(&path[0]).as_deref())
    }

    #[cfg(feature = "full")]
    pub(super) fn has_revisions(&self, tree: &str) -> bool {
        self.revisions().has_tree(tree)
    }
}
