//! External children (`kind = "external"`): services that run elsewhere, or devices. They are only waited for
//! and watched here.

use std::time::Duration;

use super::WorkerPlan;
use super::container::OWN;

/// The argument that marks the command of an external child.
const MARKER: &str = "external";

/// The settings of an external child, apart from its `ready` probe and its health check.
///
/// [`WorkerPlan`] is public and cannot gain fields, so they are stored in place of its command, which is
/// never run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct External {
    /// The path of the service on its own host (`ready.service`), or `None` if a probe is used instead of
    /// etcd.
    pub provider: Option<String>,
    /// How long the provider's state may be unknown before it counts as down. `None` means for ever.
    pub lost_timeout: Option<Duration>,
    /// The device node that the child stands for (`ready.device`).
    pub device: Option<String>,
}

impl External {
    /// Returns the settings of `plan` if it is an external child.
    pub(crate) fn of(plan: &WorkerPlan) -> Option<External> {
        let [program, marker, provider, lost_timeout, device @ ..] = plan.command.as_slice() else {
            return None;
        };
        (program == OWN && marker == MARKER).then(|| External {
            provider: Some(provider.clone()).filter(|path| !path.is_empty()),
            lost_timeout: lost_timeout.parse().ok().map(Duration::from_millis),
            device: device.first().cloned(),
        })
    }

    /// Returns the form that is stored in [`WorkerPlan::command`].
    pub(crate) fn to_command(&self) -> Vec<String> {
        let lost_timeout = self.lost_timeout.map(|time| time.as_millis().to_string()).unwrap_or_default();
        let fixed =
            [OWN.to_owned(), MARKER.to_owned(), self.provider.clone().unwrap_or_default(), lost_timeout];
        fixed.into_iter().chain(self.device.clone()).collect()
    }

    /// Describes what the child waits for if it has no probe, such as `service acs/manager` or
    /// `device /dev/ttyS0`.
    pub(crate) fn condition(&self) -> Option<String> {
        let service = self.provider.as_ref().map(|path| format!("service {path}"));
        service.or_else(|| self.device.as_ref().map(|path| format!("device {path}")))
    }
}

/// Returns the path of the provider if `plan` is an external child that is followed through etcd.
pub(crate) fn provider(plan: &WorkerPlan) -> Option<String> {
    External::of(plan)?.provider
}
