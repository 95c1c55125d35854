//! A hardware watchdog, which resets the machine unless it is fed regularly.
//!
//! The keeper feeds it while no process can be running without a lease: before the deadline, and
//! after it once all groups are empty. So the hardware resets the machine if a process cannot be
//! killed or the keeper stops running.
//!
//! When the last group is released cleanly, the keeper disables the device with a *magic close*. A
//! device configured with `nowayout` ignores that, so the keeper holds on to it and feeds it until
//! the keeper exits.

use std::fs::File;
use std::io::Write;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use crate::sys;

/// `WDIOC_SETTIMEOUT`: `_IOWR('W', 6, int)`.
const SET_TIMEOUT: u32 = 3 << 30 | 4 << 16 | (b'W' as u32) << 8 | 6;
/// How often the device is fed within one timeout.
const FEEDS_PER_TIMEOUT: u64 = 4;
/// Writing this byte before closing the device disables the watchdog.
const MAGIC_CLOSE: &[u8] = b"V";

/// The mount point of sysfs.
pub(crate) const SYSFS: &str = "/sys";
/// The device number of `/dev/watchdog`, the legacy alias of `watchdog0`.
const LEGACY_DEVICE: u64 = 10 << 8 | 130;

pub(crate) struct Watchdog {
    device: File,
    timeout: u32,
    next_feed: u64,
    /// Whether the device is configured so that it cannot be disabled.
    nowayout: bool,
}

impl Watchdog {
    /// Takes the device and sets its timeout in seconds. A device that does not support this keeps
    /// its own timeout. Returns `None` if `timeout` is zero or too large.
    pub fn new(device: OwnedFd, timeout: u32, sysfs: &Path) -> Option<Watchdog> {
        let mut seconds = i32::try_from(timeout).ok().filter(|&s| s > 0)?;
        // SAFETY: reads and writes `seconds`.
        let set = unsafe { libc::ioctl(device.as_raw_fd(), SET_TIMEOUT as _, &raw mut seconds) };
        let timeout =
            if set == 0 { u32::try_from(seconds).unwrap_or(timeout).max(1) } else { timeout };
        let device = File::from(device);
        let nowayout = device.metadata().is_ok_and(|about| read_nowayout(about.rdev(), sysfs));
        Some(Watchdog { device, timeout, next_feed: sys::now(), nowayout })
    }

    /// Returns whether the watchdog keeps running after it is closed.
    pub fn is_nowayout(&self) -> bool {
        self.nowayout
    }

    pub fn fd(&self) -> RawFd {
        self.device.as_raw_fd()
    }

    /// Returns the timeout in seconds.
    pub fn timeout(&self) -> u32 {
        self.timeout
    }

    /// Returns when the next feed is due, in nanoseconds on the keeper's clock.
    pub fn due(&self) -> u64 {
        self.next_feed
    }

    /// Feeds the watchdog if a feed is due and `safe` is set.
    pub fn feed_if_due(&mut self, safe: bool, now: u64) {
        if now < self.next_feed {
            return;
        }
        self.next_feed = now + u64::from(self.timeout) * 1_000_000_000 / FEEDS_PER_TIMEOUT;
        if safe {
            // Any byte other than the magic one feeds the watchdog.
            let _ = self.device.write(b"\0");
        }
    }

    /// Disables the watchdog with a magic close, so that it does not reset the machine.
    pub fn close(mut self) {
        let _ = self.device.write(MAGIC_CLOSE);
    }
}

/// Returns whether sysfs shows `nowayout` for the device with this number.
fn read_nowayout(device: u64, sysfs: &Path) -> bool {
    let (major, minor) = (libc::major(device), libc::minor(device));
    let device_dir = match device {
        LEGACY_DEVICE => "class/watchdog/watchdog0".to_owned(),
        _ => format!("dev/char/{major}:{minor}"),
    };
    let value = std::fs::read_to_string(sysfs.join(device_dir).join("nowayout"));
    value.is_ok_and(|value| value.trim() == "1")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nowayout_is_detected_from_sysfs() {
        let sysfs = std::env::temp_dir().join(format!("woodward-watchdog-{}", std::process::id()));
        let set_nowayout = |of: &str, value: &str| {
            let directory = sysfs.join(of);
            std::fs::create_dir_all(&directory).expect("a directory can be made");
            std::fs::write(directory.join("nowayout"), value).expect("a file can be written");
        };
        set_nowayout("class/watchdog/watchdog0", "1\n");
        set_nowayout("dev/char/248:1", "0\n");
        let device = |major, minor| libc::makedev(major, minor);
        assert!(read_nowayout(device(10, 130), &sysfs));
        assert!(!read_nowayout(device(248, 1), &sysfs));
        assert!(!read_nowayout(device(248, 2), &sysfs), "nothing is known of it");
        std::fs::remove_dir_all(&sysfs).expect("it can be taken away");
    }
}
