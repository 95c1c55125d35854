//! The clocks of the lease. The boot clock, which keeps running during a suspend, measures the
//! deadline. The wall clock reveals time that the boot clock has missed.
//!
//! A virtual machine that its host has paused does not notice the pause until its wall clock is
//! corrected. So whatever the wall clock gains on the boot clock between two readings is subtracted
//! from the deadline. The same correction applies to later `Arm` requests whose heartbeat was sent
//! before the jump.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};

use crate::sys;

/// The longest that reading both clocks takes without being interrupted, in nanoseconds.
const MAX_READ_TIME: u64 = 100_000;

pub(crate) struct Clocks {
    /// A timerfd that fires at the deadline.
    deadline: OwnedFd,
    /// A timerfd that fires when the wall clock is set.
    wall: OwnedFd,
    jumps: Jumps,
}

impl Clocks {
    pub fn new() -> io::Result<Clocks> {
        let flags = libc::TFD_NONBLOCK | libc::TFD_CLOEXEC;
        // SAFETY: the call takes no pointers.
        let deadline = sys::owned(unsafe { libc::timerfd_create(libc::CLOCK_BOOTTIME, flags) })?;
        // SAFETY: the call takes no pointers.
        let wall = sys::owned(unsafe { libc::timerfd_create(libc::CLOCK_REALTIME, flags) })?;
        // This time is never reached. The timer exists only to be cancelled when the clock is set.
        set_timer(&wall, libc::TFD_TIMER_ABSTIME | libc::TFD_TIMER_CANCEL_ON_SET, u64::MAX / 4)?;
        let mut jumps = Jumps::default();
        jumps.detect(read_clocks());
        Ok(Clocks { deadline, wall, jumps })
    }

    pub fn fds(&self) -> [RawFd; 2] {
        [self.deadline.as_raw_fd(), self.wall.as_raw_fd()]
    }

    /// Wakes the keeper at `deadline`, in nanoseconds on the boot clock.
    pub fn set_deadline(&self, deadline: u64) {
        let _ = set_timer(&self.deadline, libc::TFD_TIMER_ABSTIME, deadline);
    }

    /// Returns the boot clock time, and how far the wall clock has jumped forward since the last
    /// reading. Both are in nanoseconds.
    pub fn read(&mut self) -> (u64, u64) {
        let seen = read_clocks();
        (seen.boot[1], self.jumps.detect(seen))
    }

    /// Returns `deadline`, moved earlier by the recent jumps if its heartbeat was sent before the
    /// last one. The heartbeat was sent `hold` nanoseconds before the deadline.
    pub fn corrected(&self, deadline: u64, hold: u64) -> u64 {
        self.jumps.corrected(deadline, hold)
    }

    /// Sets how long after a jump an `Arm` request can still be based on a heartbeat from before
    /// it, in nanoseconds.
    pub fn set_jump_window(&mut self, hold: u64) {
        self.jumps.window = hold;
    }

    /// Reads both timerfds, so that they are no longer readable.
    pub fn clear_timers(&self) {
        for fd in self.fds() {
            let mut count = 0u64;
            // Reading also clears the cancellation of a timer.
            // SAFETY: the call writes only to `count`.
            unsafe { libc::read(fd, (&raw mut count).cast(), size_of::<u64>()) };
        }
    }
}

fn set_timer(timer: &OwnedFd, flags: i32, at: u64) -> io::Result<()> {
    let zero = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // A time of zero would disarm the timer.
    let at = at.max(1);
    let at = libc::timespec {
        tv_sec: (at / 1_000_000_000) as libc::time_t,
        tv_nsec: (at % 1_000_000_000) as libc::c_long,
    };
    let spec = libc::itimerspec { it_interval: zero, it_value: at };
    // SAFETY: reads `spec`.
    sys::check(unsafe {
        libc::timerfd_settime(timer.as_raw_fd(), flags, &spec, std::ptr::null_mut())
    })
    .map(drop)
}

/// Returns the boot clock time in nanoseconds.
pub(crate) fn boot() -> u64 {
    sys::since_boot()
}

/// A wall clock reading, with the boot clock readings from just before and after it. All are in
/// nanoseconds.
#[derive(Clone, Copy)]
struct ClockReading {
    boot: [u64; 2],
    wall: i64,
}

fn read_clocks() -> ClockReading {
    let read_once = || {
        let before = boot();
        let wall = sys::wall() + test_wall_offset();
        ClockReading { boot: [before, boot()], wall }
    };
    let mut seen = read_once();
    for _ in 0..3 {
        if seen.boot[1] - seen.boot[0] < MAX_READ_TIME {
            break;
        }
        seen = read_once();
    }
    seen
}

/// Returns the simulated wall clock offset in nanoseconds. In a debug build, tests set it in
/// milliseconds through a file.
fn test_wall_offset() -> i64 {
    #[cfg(debug_assertions)]
    if let Some(file) = std::env::var_os("WOODWARD_TEST_WALL_CLOCK") {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        return text.trim().parse::<i64>().unwrap_or(0) * 1_000_000;
    }
    0
}

/// Detects and remembers forward jumps of the wall clock.
#[derive(Default)]
struct Jumps {
    /// An upper bound on the wall clock's offset from the boot clock at the last reading.
    offset: Option<i64>,
    /// The boot clock time of the last jump, and the total size of that jump and those shortly
    /// before it.
    last: Option<(u64, u64)>,
    /// Jumps that are at most this far apart are added up.
    window: u64,
}

impl Jumps {
    /// Returns the size of the forward jump since the last reading, in nanoseconds.
    fn detect(&mut self, reading: ClockReading) -> u64 {
        let least = reading.wall - reading.boot[1] as i64;
        let most = reading.wall - reading.boot[0] as i64;
        let jump = self.offset.replace(most).map_or(0, |before| (least - before).max(0) as u64);
        if jump > 0 {
            let recent =
                self.last.filter(|(at, _)| reading.boot[1].saturating_sub(*at) <= self.window);
            self.last = Some((reading.boot[1], jump + recent.map_or(0, |(_, by)| by)));
        }
        jump
    }

    fn corrected(&self, deadline: u64, hold: u64) -> u64 {
        let sent_at = deadline.saturating_sub(hold);
        match self.last {
            Some((jumped_at, size)) if sent_at <= jumped_at => deadline.saturating_sub(size),
            _ => deadline,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const S: u64 = 1_000_000_000;

    fn reading(boot: u64, wall: i64) -> ClockReading {
        ClockReading { boot: [boot, boot], wall }
    }

    #[test]
    fn forward_jumps_are_detected_and_backward_jumps_are_ignored() {
        let mut jumps = Jumps { window: 10 * S, ..Jumps::default() };
        let ns = S as i64;
        let looks = [
            (100, 1000, 0),
            (101, 1001, 0),
            (102, 1005, 3),
            (103, 1006, 0),
            (104, 900, 0),
            (105, 902, 1),
        ];
        for (boot, wall, jump) in looks {
            assert_eq!(jumps.detect(reading(boot * S, wall * ns)), jump * S, "at {boot}");
        }
    }

    #[test]
    fn a_delay_between_clock_reads_is_not_a_jump() {
        let mut jumps = Jumps::default();
        jumps.detect(reading(100 * S, 1000 * S as i64));
        // Delay by half a second, first before the wall clock is read and then after it.
        let late =
            ClockReading { boot: [101 * S, 101 * S + S / 2], wall: 1001 * S as i64 + S as i64 / 2 };
        assert_eq!(jumps.detect(late), 0);
        let early = ClockReading { boot: [102 * S, 102 * S + S / 2], wall: 1002 * S as i64 };
        assert_eq!(jumps.detect(early), 0);
        assert_eq!(jumps.detect(reading(103 * S, 1003 * S as i64)), 0);
    }

    #[test]
    fn a_jump_shortens_the_lease_of_heartbeats_sent_before_it() {
        let mut jumps = Jumps { window: 2 * S, ..Jumps::default() };
        jumps.detect(reading(100 * S, 1000 * S as i64));
        jumps.detect(reading(101 * S, 1004 * S as i64));
        assert_eq!(jumps.corrected(103 * S, 2 * S), 100 * S, "sent at 101, with the jump");
        assert_eq!(jumps.corrected(104 * S, 2 * S), 104 * S, "sent at 102");
        jumps.detect(reading(102 * S, 1006 * S as i64));
        assert_eq!(jumps.corrected(103 * S, 2 * S), 99 * S, "two jumps");
    }
}
