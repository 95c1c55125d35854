//! Recognizes the faults that a full disk has caused, and finds that disk.

use std::collections::HashSet;
use std::io;
use std::path::Path;

use nix::sys::statvfs::{FsFlags, statvfs};
use woodward_host::record::analysis::condition::RowFault;
use woodward_host::record::format::printable;
use woodward_host::record::{EXCERPT_WINDOW, excerpt};
use woodward_model::util::input::hang;
use woodward_model::util::mounts;
use woodward_runtime::Handle;

use super::courier::QUOTED_LINES;

/// The file systems that are queried besides the root. An alert must not wait for a file server.
const LOCAL: [&str; 10] =
    ["btrfs", "exfat", "ext2", "ext3", "ext4", "f2fs", "tmpfs", "vfat", "xfs", "zfs"];
/// Some file systems refuse writes while they still report up to this many free bytes.
const UNUSABLE: u128 = 1 << 20;
/// The number of mount points that fit into a subject.
const MAX_NAMED: usize = 3;

/// Returns whether the cause of a fault, or the lines that a message would quote for it, have the
/// system's text for a full disk.
pub(super) fn reports_full_disk(runtime: &Handle, fault: &RowFault) -> bool {
    let is_report = |text: &str| text.to_lowercase().contains("no space left on device");
    let lines = || runtime.record().lines(std::slice::from_ref(&fault.culprit), EXCERPT_WINDOW);

    is_report(&fault.cause)
        || !fault.culprit.is_empty()
            && excerpt(&lines(), QUOTED_LINES).iter().any(|line| is_report(&line.text))
}

/// Returns a mount point of each local file system that is full now. An error message rarely names
/// its file.
pub(super) fn full_mount_points() -> Vec<String> {
    let mut devices = HashSet::new();
    let mut points = Vec::new();

    for mount in mounts::read().unwrap_or_default() {
        let is_local = LOCAL.contains(&mount.file_system.as_str()) || mount.point == Path::new("/");
        if is_local
            && hang::within(&mount.point, hang::CHECK_TIMEOUT, is_full).unwrap_or(false)
            && hang::stat(&mount.point).is_ok_and(|stat| devices.insert(stat.st_dev))
        {
            points.push(printable(&mount.point.to_string_lossy()).into_owned());
        }
    }

    points.truncate(MAX_NAMED);
    points
}

/// Returns whether a writable file system has run out of blocks or inodes. A total of 0 means no
/// limit.
fn is_full(point: &Path) -> io::Result<bool> {
    let figures = statvfs(point)?;
    let free = u128::from(figures.blocks_available());
    let lacks_blocks = free * u128::from(figures.fragment_size()) < UNUSABLE
        && free * 100 < u128::from(figures.blocks());
    let lacks_inodes = figures.files() > 0 && figures.files_available() == 0;

    Ok((lacks_blocks || lacks_inodes) && !figures.flags().contains(FsFlags::ST_RDONLY))
}
