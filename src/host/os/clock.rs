//! Clocks. The daemon reads the time only through this module.

use std::time::{Duration, SystemTime, UNIX_EPOCH};
use woodward_engine::Time;

use crate::os::procfs;

/// Two clock readings that are closer together than this count as simultaneous.
const MAX_READ_TIME: Duration = Duration::from_millis(20);

/// Returns the monotonic clock in milliseconds. It stops during a suspend, and its values are valid
/// only within one boot.
pub fn now() -> Time {
    let now = precise();
    Time(now.as_secs() * 1000 + u64::from(now.subsec_millis()))
}

/// Returns the same clock as [`now`] in its full resolution.
pub fn precise() -> Duration {
    let mut t = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `t` is a valid place to write to; CLOCK_MONOTONIC exists everywhere.
    unsafe { libc::clock_gettime(libc::CLOCK_MONOTONIC, &mut t) };
    Duration::new(t.tv_sec as u64, t.tv_nsec as u32)
}

/// Returns `CLOCK_BOOTTIME` in milliseconds. This clock keeps running during a suspend, so the
/// cluster uses it. Its values are valid only on this machine and within one boot.
pub fn boottime() -> Time {
    let mut t = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: `t` is a valid place to write to; CLOCK_BOOTTIME exists since Linux 2.6.39.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &mut t) };
    Time(t.tv_sec as u64 * 1000 + t.tv_nsec as u64 / 1_000_000)
}

/// Returns the wall clock in milliseconds since the Unix epoch. It can jump, so use it only for
/// display.
pub fn wall() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).map_or(0, |d| d.as_millis() as u64)
}

/// Returns the wall clock's offset from the boot clock in milliseconds. The offset changes when the
/// wall clock is set.
pub fn ahead() -> i64 {
    loop {
        let before = boottime();
        let wall = wall();
        let after = boottime();
        // Retry if this thread was paused between the readings. The pause would look like a clock
        // change.
        if after.since(before) < MAX_READ_TIME {
            return wall.cast_signed() - before.0.cast_signed();
        }
    }
}

/// Returns the local time zone's offset from UTC in seconds, at the time `wall` (milliseconds since
/// the Unix epoch). Returns 0 if it is unknown.
pub fn zone(wall: u64) -> i32 {
    let Ok(seconds) = libc::time_t::try_from(wall / 1000) else { return 0 };
    // SAFETY: a zeroed `tm` is valid.
    let mut local: libc::tm = unsafe { std::mem::zeroed() };
    // SAFETY: both pointers are valid for the call; the result is the second one, or null.
    let known = unsafe { libc::localtime_r(&seconds, &mut local) };
    if known.is_null() { 0 } else { i32::try_from(local.tm_gmtoff).unwrap_or(0) }
}

/// Returns the start time of a process in clock ticks since boot, or 0 if it does not exist.
/// Together with the PID, this identifies a process within one boot.
pub fn started(pid: i32) -> u64 {
    super::Stat::of(pid).field(22).unwrap_or(0)
}

/// Returns the host's boot ID, which changes at every boot.
pub fn boot() -> Option<String> {
    procfs::text("sys/kernel/random/boot_id")
}
