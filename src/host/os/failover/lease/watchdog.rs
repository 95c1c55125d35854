//! Opens the watchdog device and passes it to the keeper. The device resets the machine if the
//! keeper stops feeding it.

use std::fs::File;
use std::os::fd::AsRawFd;
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_keeper::wire::Order;
use woodward_keeper::wire::lease as renewals;

use super::{Lease, LeaseError, LeaseEvent};
use crate::os::keeper::socket::Descriptor;

/// A watchdog device that the keeper should feed while any group is bound.
pub(super) struct Watchdog {
    path: PathBuf,
    timeout: Duration,
    /// The device has been passed to the keeper, or the failure to open it has been reported.
    pub(super) attempted: bool,
}

impl Lease {
    /// Makes the keeper feed this watchdog device while any group is bound. The device resets the
    /// machine `timeout` after the last feed.
    ///
    /// Opening the device starts its countdown, so it is opened only when it is needed. Fails if
    /// the file does not exist.
    pub fn use_watchdog(&self, path: &Path, timeout: Duration) -> Result<(), LeaseError> {
        path.metadata()
            .map_err(|why| LeaseError::Watchdog { path: path.display().to_string(), why })?;
        self.tracker().lock().watchdog =
            Some(Watchdog { path: path.to_owned(), timeout, attempted: false });
        Ok(())
    }

    /// Sets the watchdog's timeout for the next time the device is opened.
    #[cfg(feature = "full")]
    pub fn set_watchdog_timeout(&self, timeout: Duration) {
        if let Some(watchdog) = &mut self.tracker().lock().watchdog {
            watchdog.timeout = timeout;
        }
    }

    /// Returns whether the keeper has the watchdog device open. Its timeout cannot be changed then.
    #[cfg(feature = "full")]
    pub fn feeds_watchdog(&self) -> bool {
        self.tracker().lock().status.means & renewals::WATCHDOG != 0
    }

    /// Passes the watchdog device to the keeper, if one is configured, a group is bound, and the
    /// keeper does not have it yet.
    pub(super) fn pass_watchdog(&self) {
        let mut state = self.tracker().lock();
        let is_needed = !state.groups.is_empty() && state.status.means & renewals::WATCHDOG == 0;
        let Some(watchdog) = &mut state.watchdog else { return };
        if !is_needed || watchdog.attempted {
            return;
        }

        watchdog.attempted = true;
        let timeout =
            u32::try_from(watchdog.timeout.as_millis().div_ceil(1000)).unwrap_or(u32::MAX).max(1);
        match File::options().write(true).open(&watchdog.path) {
            Ok(device) => {
                let path = watchdog.path.display().to_string();
                let wanted = watchdog.timeout;
                if let Some(actual) = set_device_timeout(&device, timeout)
                    && actual > wanted
                {
                    let text = format!(
                        "the watchdog {path} resets this host {} s after the lease expires, but other nodes take over after {} ms: `wait` must exceed `hold` by at least the watchdog's timeout",
                        actual.as_secs(),
                        wanted.as_millis()
                    );
                    let _ = state.events.send(LeaseEvent::NoWatchdog(text));
                }
                drop(state);
                self.send_request(
                    &Order::Watchdog { timeout },
                    vec![Descriptor::Own(device.into())],
                );
            }
            Err(why) => {
                let error = LeaseError::Watchdog { path: watchdog.path.display().to_string(), why };
                let _ = state.events.send(LeaseEvent::NoWatchdog(error.to_string()));
            }
        }
    }
}

/// Sets a watchdog's timeout in seconds, and returns the timeout that the device actually uses.
/// Returns `None` if the file is not a watchdog or does not support this.
fn set_device_timeout(device: &File, timeout: u32) -> Option<Duration> {
    /// `WDIOC_SETTIMEOUT`: `_IOWR('W', 6, int)`.
    const SET_TIMEOUT: u32 = 3 << 30 | 4 << 16 | (b'W' as u32) << 8 | 6;
    let mut seconds = i32::try_from(timeout).ok()?;
    // SAFETY: reads and writes `seconds`.
    let set = unsafe { libc::ioctl(device.as_raw_fd(), SET_TIMEOUT as _, &raw mut seconds) };
    (set == 0).then(|| Duration::from_secs(u64::try_from(seconds).unwrap_or(0)))
}
