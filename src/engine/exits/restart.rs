//! The restart policy: restart types and exit reasons, the restart window, and the backoff.

use crate::interface::event::{Exit, Reason};
use crate::interface::spec::{Backoff, Ends, Restart, Status};
use crate::interface::time::Time;
use std::collections::VecDeque;
use std::time::Duration;

/// What to do after a child has exited unrequested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ExitDecision {
    /// Restart the child and count the restart.
    Restart,
    /// Leave the child down.
    LeaveDown,
    /// Park the child without counting a restart, because a retry cannot help
    /// (`restart_prevent_exit_status`).
    Park,
}

/// Decides whether a child is restarted. As in OTP, a permanent child always is, a transient child
/// is after an abnormal exit, and a temporary child never is. Beyond OTP, listed exit statuses can
/// prevent or force a restart.
pub(crate) fn verdict(
    restart: Restart,
    reason: Reason,
    exit: Exit,
    ends: Option<&Ends>,
) -> ExitDecision {
    if let Some(ends) = ends {
        if ends.prevent.iter().any(|s| s.matches(exit)) {
            return ExitDecision::Park;
        }
        if ends.force.iter().any(|s| s.matches(exit)) {
            return ExitDecision::Restart;
        }
    }
    match restart {
        Restart::Permanent => ExitDecision::Restart,
        Restart::Transient if reason.is_normal() => ExitDecision::LeaveDown,
        Restart::Transient => ExitDecision::Restart,
        Restart::Temporary => ExitDecision::LeaveDown,
    }
}

/// Maps the exit status of a process to an OTP exit reason.
pub(crate) fn exit_reason(exit: Exit, ends: &Ends, asked: bool, killed: bool) -> Reason {
    let normal = if asked { Reason::Shutdown } else { Reason::Normal };
    match exit {
        Exit::Reason(reason) => reason,
        Exit::Code(0) => normal,
        _ if ends.success.iter().any(|s| s.matches(exit)) => normal,
        Exit::Signal(9) if killed => Reason::Killed,
        Exit::Signal(n) if asked && n == ends.stop_signal => Reason::Shutdown,
        Exit::Code(_) | Exit::Signal(_) | Exit::Unknown => Reason::Crash,
    }
}

impl Status {
    pub(super) fn matches(self, exit: Exit) -> bool {
        match (self, exit) {
            (Status::Code(a), Exit::Code(b)) | (Status::Signal(a), Exit::Signal(b)) => a == b,
            _ => false,
        }
    }
}

/// The restarts of the last `period` seconds, as a count per second. Like OTP, it truncates the
/// clock to whole seconds and keeps restarts that are exactly `period` old.
#[derive(Clone, Debug, Default)]
pub(crate) struct RestartWindow {
    runs: VecDeque<(u64, u32)>,
    total: u32,
}

impl RestartWindow {
    /// Records a restart at `now`. Returns the number of restarts in the window, including this
    /// one.
    pub fn add(&mut self, now: Time, period: u32) -> u32 {
        let second = now.seconds();
        while let Some(&(at, n)) = self.runs.front() {
            if at + u64::from(period) >= second {
                break;
            }
            self.runs.pop_front();
            self.total -= n;
        }
        match self.runs.back_mut() {
            Some((at, n)) if *at == second => *n = n.saturating_add(1),
            _ => self.runs.push_back((second, 1)),
        }
        self.total = self.total.saturating_add(1);
        self.total
    }

    /// Takes back a restart that was recorded at `at`. Its entry stays, because a saved window only
    /// loses its oldest entries.
    pub fn remove(&mut self, at: Time) {
        if let Some((_, n)) =
            self.runs.iter_mut().rfind(|(second, n)| *second == at.seconds() && *n > 0)
        {
            *n -= 1;
            self.total -= 1;
        }
    }

    /// Returns the number of restarts in the window at `now`.
    pub fn count(&self, now: Time, period: u32) -> u32 {
        let second = now.seconds();
        self.runs.iter().filter(|(at, _)| at + u64::from(period) >= second).map(|(_, n)| n).sum()
    }

    pub fn clear(&mut self) {
        *self = RestartWindow::default();
    }

    /// Returns pairs of a second and its number of restarts, oldest first.
    pub fn runs(&self) -> impl DoubleEndedIterator<Item = (u64, u32)> + '_ {
        self.runs.iter().copied()
    }

    pub fn from_runs(runs: impl IntoIterator<Item = (u64, u32)>) -> RestartWindow {
        let runs: VecDeque<(u64, u32)> = runs.into_iter().collect();
        let total = runs.iter().map(|(_, n)| n).sum();
        RestartWindow { runs, total }
    }
}

/// Returns the delay of restart number `n`, counted from 0 since the backoff was last reset.
///
/// The jitter is derived from `n` and `salt`, a hash of the tree's seed and the child's path. It
/// does not come from a random generator, so that replays are reproducible and children do not
/// affect each other.
pub(crate) fn backoff_delay(backoff: &Backoff, n: u32, salt: u64) -> Duration {
    if n < backoff.immediate {
        return Duration::ZERO;
    }
    let exponent = i32::try_from(n - backoff.immediate).unwrap_or(i32::MAX);
    let max = backoff.max.as_secs_f64();
    let grown = backoff.first.as_secs_f64() * backoff.factor.max(0.0).powi(exponent);
    let plain = if grown.is_finite() { grown.min(max) } else { max };
    let spread = f64::from(backoff.jitter_percent.min(100)) / 100.0;
    let jitter = mix(salt ^ u64::from(n)) as f64 / u64::MAX as f64 * 2.0 - 1.0;

    // Cutting the delay off at `max` would give half of the children the same one.
    let varied = plain * (1.0 + spread * jitter);
    let delay = if varied > max { plain * (1.0 - spread * jitter) } else { varied };
    Duration::from_millis((delay * 1000.0).round().max(0.0) as u64)
}

/// Hashes a name together with a seed, using FNV-1a followed by [`mix`].
pub(crate) fn jitter_salt(seed: u64, name: &str) -> u64 {
    let hash = name.bytes().fold(seed ^ 0xcbf2_9ce4_8422_2325, |h, b| {
        (h ^ u64::from(b)).wrapping_mul(0x100_0000_01b3)
    });
    mix(hash)
}

/// The finalizer of splitmix64.
pub(crate) fn mix(x: u64) -> u64 {
    let x = x.wrapping_add(0x9e37_79b9_7f4a_7c15);
    let x = (x ^ (x >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    let x = (x ^ (x >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    x ^ (x >> 31)
}
