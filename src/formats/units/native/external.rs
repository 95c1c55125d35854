//! Renders an external child as a unit that runs no service.
//!
//! `woodward ready --external` waits for the child's probe without a time limit, and then runs its
//! health check. When the check fails, systemd's watchdog restarts the unit, and its restart group
//! with it. That restart is not counted. The unit of a device runs `woodward ready --device`, which
//! exits when the device is gone.

use std::borrow::Cow;

use woodward_model::plan::{Plan, Probe, WorkerPlan, external};

use super::supervisor::PLACEHOLDER;
use crate::units::readiness::DEVICE;
use crate::units::{Error, Options};

/// Fails if the tree follows a provider through etcd. In `auto` mode, a daemon then runs that
/// child's supervisor.
pub(crate) fn refuse_providers(plan: &Plan) -> Result<(), Error> {
    let Some(worker) = plan.workers.iter().find(|it| external::provider(it).is_some()) else {
        return Ok(());
    };
    let text = "it has `ready.service`, and only a daemon can follow a service through etcd; \
                    use a probe such as `tcp`, or the mode auto or supervised";
    Err(Error::Impossible { path: worker.path.clone(), text: text.to_owned() })
}

/// Returns the plan with the command of its unit if it is that of an external child.
pub(crate) fn with_command<'p>(plan: &'p WorkerPlan, options: &Options) -> Cow<'p, WorkerPlan> {
    let Some(external) = &plan.external else { return Cow::Borrowed(plan) };
    let (command, ready) = match &external.device {
        Some(path) => (
            vec![
                options.program.display().to_string(),
                "ready".to_owned(),
                format!("{DEVICE}{path}"),
            ],
            Some(Probe::Notify),
        ),
        None => (PLACEHOLDER.split(' ').map(str::to_owned).collect(), plan.ready.clone()),
    };
    // The journal gets the reasons why the child is down.
    Cow::Owned(WorkerPlan { command, ready, output: WorkerPlan::default().output, ..plan.clone() })
}
