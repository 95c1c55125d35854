//! Waits for processes, for the tests of this and other modules.

use std::time::Duration;

use super::ends_within;

/// Waits until descriptors that this process has closed are also closed in its children.
///
/// A child that another test has cloned holds copies of all descriptors until its exec. Until then
/// a port stays bound, and a file stays open for writing.
pub fn wait_for_pending_execs() {
    let own = std::fs::read("/proc/self/cmdline").expect("our own");
    let parent = std::process::id().to_string();
    let processes = std::fs::read_dir("/proc").expect("/proc is there").flatten();
    let mut pids: Vec<i32> =
        processes.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect();
    pids.retain(|&pid| stat_field(pid, 1).as_deref() == Some(&parent));
    for pid in pids {
        let has_executed = || {
            let line = std::fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
            !line.is_empty() && line != own
        };
        while !has_executed() && !ends_within(pid, Duration::from_millis(5)) {}
    }
}

/// Returns field `n` of `/proc/PID/stat`, counted from the field after the name.
pub fn stat_field(pid: i32, n: usize) -> Option<String> {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    stat.rsplit(") ").next()?.split(' ').nth(n).map(str::to_owned)
}
