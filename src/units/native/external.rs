//! Renders an external child as a unit whose process only sleeps.
//!
//! `woodward ready --external` waits for the child's probe without a time limit, and then runs its health check. When the check
//! fails, systemd's watchdog restarts the unit, and its restart group with it. That restart is not counted.

use std::borrow::Cow;

use super::supervisor::PLACEHOLDER;
use crate::plan::external::External;
use crate::plan::{Plan, WorkerPlan};
use crate::units::Error;

/// Fails if the tree follows a provider through etcd. In `auto` mode, a daemon then runs that child's supervisor.
pub fn refuse_providers(plan: &Plan) -> Result<(), Error> {
    let has_provider = |worker: &&WorkerPlan| External::of(worker).is_some_and(|it| it.provider.is_some());
    plan.workers.iter().find(has_provider).map_or(Ok(()), |worker| {
        let text = "it has `ready.service`, and only a daemon can follow a service through etcd; \
                    use a probe such as `tcp`, or the mode auto or supervised";
        Err(Error::Impossible { path: worker.path.clone(), text: text.to_owned() })
    })
}

/// Returns the plan with the placeholder as its command if it is that of an external child.
pub fn with_placeholder(plan: &WorkerPlan) -> Cow<'_, WorkerPlan> {
    if External::of(plan).is_none() {
        return Cow::Borrowed(plan);
    }
    let command = PLACEHOLDER.split(' ').map(str::to_owned).collect();
    // The journal gets the reasons why the child is down.
    Cow::Owned(WorkerPlan { command, output: WorkerPlan::default().output, ..plan.clone() })
}
