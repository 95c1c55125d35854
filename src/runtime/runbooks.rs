//! Finds the `runbook` links of the running services.

use std::collections::HashMap;

use super::Handle;
use crate::record::format::parent;
use crate::util::secrets::hide;

impl Handle {
    /// Returns the links by path. An instance has the link of its template.
    pub(crate) fn runbooks(&self) -> HashMap<String, String> {
        let mut links = HashMap::new();
        for plan in self.plans.load().iter() {
            for worker in &plan.workers {
                links.extend(
                    worker.runbook.iter().map(|link| (worker.path.to_string(), hide(&plan.secrets, link))),
                );
            }
        }
        if links.is_empty() {
            return links;
        }
        let mut templates: HashMap<String, String> = HashMap::new();
        for row in self.view.load().rows() {
            if row.strategy.as_deref() == Some("simple_one_for_one") {
                let template = links.iter().find(|(path, _)| parent(path) == Some(row.path.as_str()));
                templates.extend(template.map(|(_, link)| (row.path.clone(), link.clone())));
            } else if let Some(link) = parent(&row.path).and_then(|above| templates.get(above)) {
                links.insert(row.path.clone(), link.clone());
            }
        }
        links
    }
}
