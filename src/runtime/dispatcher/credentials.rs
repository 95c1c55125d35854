//! Tells an apply where the credentials of the running services are.

use std::collections::HashMap;

use woodward_model::plan::{ChildPath, Plan, WorkerPlan, instantiate};

use super::Dispatcher;
use crate::apply::InstalledCredentials;

impl Dispatcher {
    /// Returns the credentials of the running services that have the same sources in `plan`. The
    /// other services restart anyway, and a one-shot is left to finish.
    pub(super) fn installed_credentials(&self, plan: &Plan) -> Vec<InstalledCredentials> {
        let with_credentials =
            plan.workers.iter().filter(|worker| !worker.credentials.is_empty() && !worker.oneshot);
        let planned: HashMap<&str, &WorkerPlan> =
            with_credentials.map(|worker| (&*worker.path, worker)).collect();

        let mut all = Vec::new();
        for (generation, live) in self.live.iter() {
            let child = &live.worker.child;
            let Some(new) = planned.get(ChildPath::new(&child.path).planned()) else { continue };
            let sources = match self.table.worker(live.key) {
                Some(entry) if !entry.arguments.is_empty() => {
                    instantiate(new, &entry.arguments).map(|it| it.credentials).unwrap_or_default()
                }
                _ => new.credentials.clone(),
            };

            if sources[..] == child.plan.credentials[..]
                && let Some(directory) = self.context.credentials.directory(&child.path)
            {
                let path = child.path.to_string();
                all.push(InstalledCredentials {
                    path,
                    generation: *generation,
                    sources,
                    directory,
                });
            }
        }
        all
    }
}
