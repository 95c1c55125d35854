//! Finds the block devices of a line of fstab, and tests whether a file system still uses one.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::fstab::{self, MountPoint};
use super::mounts::Mount;

/// Returns the path of a block device without symbolic links, or `None` for anything else.
pub(crate) fn resolve(source: &Path) -> Option<PathBuf> {
    if !source.starts_with("/dev") {
        return None;
    }
    let device = source.canonicalize().ok()?;
    device.metadata().ok()?.file_type().is_block_device().then_some(device)
}

/// Returns the devices of a line: the one that it names or that udev has found for its tag, the loop devices of
/// its image, and the one that is mounted on its mount point. No disk is accessed.
pub(crate) fn of_line(line: &MountPoint, mounts: &[Mount]) -> Vec<PathBuf> {
    // The device below a bind mount belongs to another mount.
    if line.has_option("bind") || line.has_option("rbind") {
        return Vec::new();
    }
    if line.is_image() {
        return loop_devices(&fstab::resolve(&line.source));
    }

    let named = match line.tag() {
        Some((tag, value)) => {
            format!("/dev/disk/by-{}/{}", tag.to_lowercase(), value.replace(' ', "\\x20")).into()
        }
        None => line.source.clone(),
    };
    let mounted = mounts.iter().filter(|mount| mount.point == line.path).map(|mount| &mount.source);
    mounted.chain([&named]).filter_map(|source| resolve(source)).collect()
}

fn loop_devices(image: &Path) -> Vec<PathBuf> {
    let has_image = |device: &fs::DirEntry| {
        let file = fs::read_to_string(device.path().join("loop/backing_file"));
        file.is_ok_and(|file| Path::new(file.trim_end()) == image)
    };
    let devices = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    devices.filter(has_image).map(|device| Path::new("/dev").join(device.file_name())).collect()
}

/// Returns whether another line of fstab has the same source and is mounted, as with the subvolumes of Btrfs.
/// The device is then meant to stay in use.
pub(crate) fn serves_another_line(line: &MountPoint, mounts: &[Mount]) -> bool {
    let is_mounted = |other: &MountPoint| {
        let point = fstab::resolve(&other.path);
        point != line.path && mounts.iter().any(|mount| mount.point == point && mount.file_system == "btrfs")
    };
    fstab::lines().iter().any(|other| other.source == line.source && is_mounted(other))
}

/// Returns whether a file system, in any mount namespace or in none, has claimed a device. See `O_EXCL` in open(2).
pub(crate) fn is_in_use(device: &Path) -> io::Result<bool> {
    let opened = File::options().read(true).custom_flags(libc::O_EXCL | libc::O_NONBLOCK).open(device);
    let Err(error) = opened else { return Ok(false) };

    match error.raw_os_error() {
        Some(libc::EBUSY) => Ok(true),
        // The device is gone, or is a secondary of DRBD, so this host cannot write to it.
        Some(libc::ENOENT | libc::ENXIO | libc::ENODEV | libc::ENOMEDIUM | libc::EMEDIUMTYPE) => Ok(false),
        _ => Err(error),
    }
}
