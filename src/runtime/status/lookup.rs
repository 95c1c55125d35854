//! Answers queries about one path from the parts of the view and the plans that concern it. The
//! cost depends on the size of the answer, not on the size of the tree.
//!
//! A query about one path reads only what concerns it. The first query sorts the paths of the view
//! and of the plan, and later queries search them. A rule for conditions that reads another row
//! must name it in `inputs` (`host/record/analysis/condition/rules.rs`).

use std::borrow::Cow;
use std::sync::Arc;

#[cfg(feature = "full")]
use woodward_host::record::analysis::condition::{Conditions, Report};
use woodward_host::record::analysis::condition::{Encoding, ExternalStatus, Externals, json_array};
use woodward_host::record::analysis::why::Why;
use woodward_host::record::format::{is_within, parent};
use woodward_host::record::state::ChildState;
#[cfg(feature = "full")]
use woodward_host::record::state::Moment;
use woodward_model::plan::Plan;
use woodward_model::util::values::timestamps::Timestamp;

use super::runbooks::is_pool;
use crate::plans::running_plan::{RunningPlan, WorkerRef};
use crate::{CompactView, Handle};

impl Handle {
    /// Returns when the daemon started, or `None` before its first view.
    pub fn started(&self) -> Option<Timestamp> {
        Some(self.view.load().started?.moved(self.clock_jump().unwrap_or(0)))
    }

    /// Returns the record of one child, with its times corrected as in [`Handle::view`].
    pub fn state_of(&self, path: &str) -> Option<ChildState> {
        let mut child = self.view.load().row(path)?.into_owned();
        child.set_forward(self.clock_jump().unwrap_or(0));
        Some(child)
    }

    /// Returns the typed records of all children. Their wall-clock times can lag briefly when the
    /// clock is set.
    pub fn states(&self) -> Arc<CompactView> {
        self.view.load_full()
    }

    /// Returns the records at and below `top`, and those that their conditions depend on.
    pub fn states_around(&self, top: &str) -> Vec<ChildState> {
        let view = self.view.load();
        if top.is_empty() {
            self.corrected_states(&view)
        } else {
            self.corrected_states(&view.select(view.around(top)))
        }
    }

    /// Returns the records of a view, with their times corrected as in [`Handle::view`].
    fn corrected_states(&self, view: &CompactView) -> Vec<ChildState> {
        let mut children: Vec<ChildState> = view.rows().map(Cow::into_owned).collect();

        if let Some(by) = self.clock_jump() {
            self.inbox.request_turn();
            for child in &mut children {
                child.set_forward(by);
            }
        }

        children
    }

    /// Returns whether a problem can begin or end without a new view being published.
    #[cfg(feature = "full")]
    pub fn needs_survey(&self) -> bool {
        use woodward_host::record::state::Wanted;
        use woodward_host::record::view::State;

        // No event says that a service has become busy.
        if self
            .plans
            .load()
            .iter()
            .any(|plan| plan.workers.iter().any(|worker| worker.busy.is_some()))
        {
            return true;
        }

        self.view.load().notable_rows().any(|child| {
            child.health.is_some()
                || child.wanted != Wanted::Down && !matches!(child.state, State::Up | State::Done)
        })
    }

    /// Returns the rows, and then the planned workers, whose path equals `end` or ends with these
    /// components.
    pub fn paths_matching(&self, end: &str) -> (Vec<String>, Vec<Arc<str>>) {
        let plans = self.plans.load();
        let planned = plans.iter().flat_map(|plan| plan.workers_matching(end));
        (self.view.load().paths_matching(end), planned.map(|worker| worker.path.clone()).collect())
    }

    /// Returns a plan with only the child at `path` and the supervisors above it.
    pub fn plan_excerpt(&self, path: &str) -> Option<Arc<Plan>> {
        let plans = self.plans.load();
        Some(Arc::new(plans.iter().find(|plan| is_within(path, plan.id()))?.excerpt(path)))
    }

    /// Explains the state of `path`. `zone` is the UTC offset in seconds.
    pub fn why(&self, path: &str, zone: i32) -> Why {
        let view = self.view.load();
        self.record.explain(path, &self.corrected_states(&view.select(view.around(path))), zone)
    }

    /// Returns the view that the status of `top` needs, and the additional fields of its rows.
    fn status_sources(&self, top: &str) -> (Arc<CompactView>, Externals) {
        let whole = self.view.load_full();
        let view =
            if top.is_empty() { whole.clone() } else { Arc::new(whole.select(whole.around(top))) };

        // An instance is planned by its template, which is beside it.
        let pool = parent(top).filter(|above| whole.row(above).is_some_and(|row| is_pool(&row)));
        let plans = self.plans.load_full();
        let workers: Vec<(&RunningPlan, &WorkerRef)> = plans
            .iter()
            .flat_map(|plan| {
                plan.workers_within(pool.unwrap_or(top)).map(|worker| (&**plan, worker))
            })
            .collect();

        let external = |(_, worker): &(&RunningPlan, &WorkerRef)| {
            let provider = worker.external()?.provider.clone();
            let status = ExternalStatus { external: true, provider, ..ExternalStatus::default() };
            Some((worker.path.to_string(), status))
        };
        let mut externals: Externals = workers.iter().filter_map(external).collect();
        for (path, link) in super::runbooks::find(workers, &view) {
            externals.entry(path).or_default().runbook = Some(link);
        }
        self.revisions.add_to_status(&mut externals);
        for wait in self.open_waits() {
            externals.entry(wait.path.clone()).or_default().waits.push(wait);
        }

        (view, externals)
    }

    /// Returns the rows at and below `top` with their conditions.
    #[cfg(feature = "full")]
    pub fn status_report(&self, top: &str) -> Report {
        let (view, externals) = self.status_sources(top);
        let dropped = self.record.dropped_within(top);
        let mut rows = self.corrected_states(&view);
        let conditions = Conditions::compute(rows.iter().map(Cow::Borrowed), Moment::now());

        for row in &mut rows {
            row.dropped_lines =
                row.dropped_lines.max(dropped.get(&*row.path).copied().unwrap_or(0));
        }
        Report { rows, conditions, externals }.subtree(top)
    }

    /// Returns the rows at and below `top` with their conditions, as a JSON array. Only one row at a
    /// time is in memory in its full form.
    pub fn status_json(&self, top: &str, encoding: Encoding) -> Vec<u8> {
        let (view, externals) = self.status_sources(top);
        let dropped = self.record.dropped_within(top);
        let dropped = |path: &str| dropped.get(path).copied().unwrap_or(0);
        if self.clock_jump().is_some() {
            let children = self.corrected_states(&view);
            return json_array(
                || children.iter().map(Cow::Borrowed),
                top,
                &externals,
                dropped,
                encoding,
            );
        }
        json_array(|| view.rows(), top, &externals, dropped, encoding)
    }
}
