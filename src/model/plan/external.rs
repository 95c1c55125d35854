//! External children (`kind = "external"`): services that run elsewhere, or devices. They are only
//! waited for and watched here.

use std::time::Duration;

use super::WorkerPlan;

/// The settings of an external child, apart from its `ready` probe and its health check.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct External {
    /// The path of the service on its own host (`ready.service`), or `None` if a probe is used
    /// instead of etcd.
    pub provider: Option<String>,
    /// How long the provider's state may be unknown before it counts as down. `None` means for
    /// ever.
    pub lost_timeout: Option<Duration>,
    /// The device node that the child stands for (`ready.device`).
    pub device: Option<String>,
}

impl External {
    /// Describes what the child waits for if it has no probe, such as `service acs/manager` or
    /// `device /dev/ttyS0`.
    pub fn condition(&self) -> Option<String> {
        let service = self.provider.as_ref().map(|path| format!("service {path}"));
        service.or_else(|| self.device.as_ref().map(|path| format!("device {path}")))
    }
}

/// Returns the path of the provider if `plan` is an external child that is followed through etcd.
pub fn provider(plan: &WorkerPlan) -> Option<String> {
    plan.external.as_ref()?.provider.clone()
}
