//! Adds the secrets of plans to the collection that masks excerpts of output.

use std::collections::HashSet;
use std::sync::Arc;

use woodward_host::os::own_environment;
use woodward_model::plan::{Plan, WorkerPlan};
use woodward_model::tree::{named_secrets, secrets_in_variable};
use woodward_model::util::secrets::collection::remember;
use woodward_model::util::secrets::distinct_in_arguments;

/// Remembers the secrets that the services and commands of a plan can print.
pub(crate) fn remember_plan(source: &str, plan: &Plan) {
    let mut secrets = of_workers(&plan.workers);
    secrets.extend_from_slice(&plan.secrets);
    secrets.extend(own_environment().flat_map(|(name, value)| named_secrets(&name, &value)));

    remember(source, &secrets);
}

fn of_workers(workers: &[WorkerPlan]) -> Vec<String> {
    let mut secrets = Vec::new();
    // Thousands of services usually share their environment, or most of its variables.
    let mut environments = HashSet::new();
    let mut variables = HashSet::new();

    for worker in workers {
        secrets.extend(distinct_in_arguments(&worker.command));
        if environments.insert(Arc::as_ptr(&worker.environment)) {
            variables.extend(worker.environment.iter());
        }
    }
    secrets
        .extend(variables.into_iter().flat_map(|(name, value)| secrets_in_variable(name, value)));
    secrets
}

/// Remembers the secrets of a dynamic child, or of an instance with arguments. Such children come
/// and go without end, so all of one supervisor count as versions of one source, and a child that
/// fails is remembered again.
pub(crate) fn remember_dynamic(worker: &WorkerPlan) {
    let supervisor =
        woodward_model::plan::ChildPath::new(&worker.path).parent().unwrap_or_default();
    remember(&format!("children of {supervisor}"), &of_workers(std::slice::from_ref(worker)));
}
