//! Tells the stop of a unit that is being admitted from other signals.
//!
//! `systemctl kill` also reaches the admission, for example when logrotate sends SIGHUP. The number
//! of the signal proves nothing, because `KillSignal=` can be any signal.

use std::cell::Cell;
use std::os::fd::AsFd;
use std::process::ExitCode;
use std::time::Duration;

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::signal::{SigSet, Signal};
use nix::sys::signalfd::{SfdFlags, SignalFd};
use woodward_host::os::clock;
use woodward_runtime::systemd::properties::ActiveState;

use super::{FAILED, STOP_WAIT_TIMEOUT, Supervisor, TIMEOUT_MARGIN, notify_systemd};

/// Blocks all signals, so that this process chooses its exit status. Returns a descriptor that
/// reports them.
pub(super) fn block_signals() -> Option<SignalFd> {
    let mut signals = SigSet::all();
    // SIGCHLD arrives whenever a systemctl call exits.
    signals.remove(Signal::SIGCHLD);
    signals.thread_block().ok()?;
    SignalFd::with_flags(&signals, SfdFlags::SFD_CLOEXEC).ok()
}

/// The signal with which systemd stops a starting unit.
pub(super) struct StopSignal<'a> {
    supervisor: &'a Supervisor,
    unit: &'a str,
    signals: Option<SignalFd>,
    has_arrived: Cell<bool>,
}

impl<'a> StopSignal<'a> {
    pub(super) fn watch(supervisor: &'a Supervisor, unit: &'a str) -> StopSignal<'a> {
        StopSignal { supervisor, unit, signals: block_signals(), has_arrived: Cell::new(false) }
    }

    /// Sleeps until the time has passed or the unit is stopped. Returns whether it has been
    /// stopped.
    pub(super) fn arrives_within(&self, time: Duration) -> bool {
        let end = clock::now() + time;
        while !self.has_arrived.get() && clock::now() < end {
            if self.take_signal(end.since(clock::now())) {
                // On a busy host, the query can take longer than the service's `TimeoutStopSec=`.
                notify_systemd(&format!("EXTEND_TIMEOUT_USEC={}", TIMEOUT_MARGIN.as_micros()));
                // If systemd does not respond, a stop is by far the likeliest cause.
                self.has_arrived
                    .set(self.supervisor.active_state(self.unit) != ActiveState::Activating);
            }
        }
        self.has_arrived.get()
    }

    /// Waits until the unit is stopped, then returns the status that marks it as failed.
    /// The unit's status text stays as it is.
    pub(super) fn fail_when_stopped(&self) -> ExitCode {
        let timeout = STOP_WAIT_TIMEOUT + TIMEOUT_MARGIN;
        notify_systemd(&format!("EXTEND_TIMEOUT_USEC={}", timeout.as_micros()));
        self.arrives_within(STOP_WAIT_TIMEOUT);
        ExitCode::from(FAILED)
    }

    fn take_signal(&self, timeout: Duration) -> bool {
        let timeout = PollTimeout::try_from(timeout).unwrap_or(PollTimeout::MAX);
        let mut polled = self.signals.as_ref().map(|it| PollFd::new(it.as_fd(), PollFlags::POLLIN));

        poll(polled.as_mut_slice(), timeout).is_ok_and(|ready| ready > 0)
            && self.signals.as_ref().is_some_and(|signals| signals.read_signal().is_ok())
    }
}
