//! Counts the requests to stop. The first request stops the services in order, and a later one
//! kills them.
//!
//! One request often arrives as several signals: a terminal signals a whole process group, and a
//! start script or `timeout` passes its own copy on. The keeper and the init do the counting,
//! because a daemon that has stalled reads all its signals at once.

use crate::daemon::SECOND;
use crate::sys;

/// The time after the first signal of a request in which further signals belong to that request.
const SAME_REQUEST: u64 = SECOND;

/// What a stop signal means.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Request {
    First,
    /// The signal belongs to the previous request.
    Duplicate,
    Repeated,
}

/// The stop requests that a process has received from outside woodward.
#[derive(Clone, Copy, Default)]
pub(crate) struct StopRequests {
    /// When the latest request began.
    latest: Option<u64>,
}

impl StopRequests {
    /// Counts a stop signal that arrived at the time `at`.
    pub fn count(&mut self, at: u64) -> Request {
        let request = match self.latest {
            None => Request::First,
            Some(latest) if at < latest + SAME_REQUEST => return Request::Duplicate,
            Some(_) => Request::Repeated,
        };
        self.latest = Some(at);
        request
    }
}

/// Why an init sends a stop signal to the keeper beside its command.
///
/// The reason is the value of a queued signal. An upgrade replaces the keeper but not the init,
/// and a keeper that does not know these values still stops at one signal and kills at two.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum InitRequest {
    /// The command has exited, or its grace period is over. This does not count as a request.
    Stop = 0x7764_0001,
    /// The init has counted a repeated request.
    Kill = 0x7764_0002,
}

impl InitRequest {
    pub fn send(self, keeper: i32, signal: i32) {
        let value = libc::sigval { sival_ptr: std::ptr::without_provenance_mut(self as usize) };
        // SAFETY: the value is only a number, which no process dereferences.
        if unsafe { libc::sigqueue(keeper, signal, value) } != 0 {
            sys::kill(keeper, signal, false);
        }
    }

    /// Returns the reason that a received signal carries, if any.
    pub fn of(info: &libc::signalfd_siginfo) -> Option<InitRequest> {
        let is_carried = |request: &InitRequest| {
            info.ssi_code == libc::SI_QUEUE && info.ssi_ptr == *request as u64
        };
        [InitRequest::Stop, InitRequest::Kill].into_iter().find(is_carried)
    }
}

#[cfg(test)]
mod tests {
    use super::Request::{Duplicate, First, Repeated};
    use super::*;

    #[test]
    fn a_request_lasts_for_a_second_from_its_first_signal() {
        let mut requests = StopRequests::default();
        let counted = [0, 20, 999, 1000, 1020, 5000]
            .map(|milliseconds| requests.count(milliseconds * 1_000_000));
        assert_eq!(counted, [First, Duplicate, Duplicate, Repeated, Duplicate, Repeated]);
    }
}
