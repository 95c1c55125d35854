//! Finds the `runbook` links of the running services.

use std::collections::HashMap;

use woodward_host::record::format::parent;
use woodward_host::record::state::ChildState;
use woodward_model::util::secrets::hide;

use super::compact_view::CompactView;
use crate::plans::running_plan::{RunningPlan, WorkerRef};

#[cfg(feature = "full")]
impl crate::Handle {
    /// Returns the links by path. An instance has the link of its template.
    pub fn runbooks(&self) -> HashMap<String, String> {
        let plans = self.plans.load();
        let workers =
            plans.iter().flat_map(|plan| plan.workers.iter().map(|worker| (&**plan, worker)));
        find(workers, &self.view.load())
    }
}

/// Returns whether a row is that of a supervisor whose children are instances of a template.
pub(crate) fn is_pool(row: &ChildState) -> bool {
    row.strategy.as_deref() == Some("simple_one_for_one")
}

/// Returns the links of these workers, and of their instances in `view`.
pub(crate) fn find<'a>(
    workers: impl IntoIterator<Item = (&'a RunningPlan, &'a WorkerRef)>,
    view: &CompactView,
) -> HashMap<String, String> {
    let link = |(plan, worker): (&RunningPlan, &WorkerRef)| {
        worker.runbook.as_ref().map(|link| (worker.path.to_string(), hide(plan.secrets(), link)))
    };
    let mut links: HashMap<String, String> = workers.into_iter().filter_map(link).collect();
    if links.is_empty() {
        return links;
    }
    let mut templates: HashMap<String, String> = HashMap::new();
    for row in view.rows() {
        if is_pool(&row) {
            let template = links.iter().find(|(path, _)| parent(path) == Some(row.path.as_str()));
            if let Some((_, link)) = template {
                templates.insert(row.path.clone(), link.clone());
            }
        } else if let Some(link) = parent(&row.path).and_then(|above| templates.get(above)) {
            links.insert(row.path.clone(), link.clone());
        }
    }
    links
}
