//! Finds and kills the daemon process of a test fixture.

use std::fs;

use super::bed::{Bed, kill};

/// Returns the process id of the daemon, which is a child of the keeper.
pub fn daemon_pid(bed: &Bed) -> Option<i32> {
    let keeper = bed.keeper_pid();
    let look = || {
        let children = fs::read_to_string(format!("/proc/{keeper}/task/{keeper}/children"))
            .unwrap_or_default();
        children.split_ascii_whitespace().filter_map(|pid| pid.parse().ok()).find(|pid| {
            let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            line.split(|b| *b == 0).nth(1) == Some(b"daemon")
        })
    };
    // Try twice, because the kernel can skip children if others exit while it lists them.
    look().or_else(look)
}

/// Sends SIGKILL to the daemon and returns when its successor answers.
pub fn kill_the_daemon(bed: &Bed) {
    let old = daemon_pid(bed).expect("a daemon runs");
    kill(old, libc::SIGKILL);
    bed.wait("another daemon", |bed| {
        daemon_pid(bed).is_some_and(|new| new != old)
            && bed.client(&["status", "--json"]).status.success()
    });
}
