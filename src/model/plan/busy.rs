//! How a service reports that it must not be interrupted.

use std::time::Duration;

use super::Probe;

/// The `busy` table of a service.
#[derive(Clone, Debug, PartialEq)]
pub struct Busy {
    /// The service is busy while this probe succeeds. A file only has to exist.
    pub probe: Probe,
    /// How long one operation waits for the service.
    pub max: Duration,
    /// The interval between two probes.
    pub every: Duration,
    /// The timeout of one probe.
    pub timeout: Duration,
    /// The command that tells the service to finish its work and to begin no more.
    pub drain: Option<Vec<String>>,
    /// The command that undoes `drain`.
    pub resume: Option<Vec<String>>,
}

impl Busy {
    /// Returns the settings with the default interval and timeout.
    pub fn new(probe: Probe, max: Duration) -> Busy {
        Busy {
            probe,
            max,
            every: Duration::from_secs(1),
            timeout: Duration::from_secs(3),
            drain: None,
            resume: None,
        }
    }

    /// Returns the `drain` and `resume` commands.
    pub(crate) fn commands_mut(&mut self) -> impl Iterator<Item = &mut Vec<String>> {
        self.drain.iter_mut().chain(&mut self.resume)
    }

    /// Returns whether the service sends its state with sd_notify instead of being probed.
    pub fn is_notified(&self) -> bool {
        self.probe == Probe::Notify
    }
}
