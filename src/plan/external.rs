//! External children (`kind = "external"`): services that run elsewhere, and are only waited for and watched here.

use std::time::Duration;

use super::WorkerPlan;
use super::container::OWN;

/// The argument that marks the command of an external child.
const MARKER: &str = "external";

/// The settings of an external child, apart from its `ready` probe and its health check.
///
/// [`WorkerPlan`] is public and cannot gain fields, so they are stored in place of its command, which is never run.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct External {
    /// The path of the service on its own host (`ready.service`), or `None` if a probe is used instead of etcd.
    pub provider: Option<String>,
    /// How long the provider's state may be unknown before it counts as down. `None` means for ever.
    pub lost_timeout: Option<Duration>,
}

impl External {
    /// Returns the settings of `plan` if it is an external child.
    pub(crate) fn of(plan: &WorkerPlan) -> Option<External> {
        let [program, marker, provider, lost_timeout] = plan.command.as_slice() else { return None };
        (program == OWN && marker == MARKER).then(|| External {
            provider: Some(provider.clone()).filter(|path| !path.is_empty()),
            lost_timeout: lost_timeout.parse().ok().map(Duration::from_millis),
        })
    }

    /// Returns the form that is stored in [`WorkerPlan::command`].
    pub(crate) fn to_command(&self) -> Vec<String> {
        let lost_timeout = self.lost_timeout.map(|time| time.as_millis().to_string()).unwrap_or_default();
        vec![OWN.to_owned(), MARKER.to_owned(), self.provider.clone().unwrap_or_default(), lost_timeout]
    }
}

/// Returns the path of the provider if `plan` is an external child that is followed through etcd.
#[cfg(feature = "full")]
pub(crate) fn provider(plan: &WorkerPlan) -> Option<String> {
    External::of(plan)?.provider
}
