//! Finds the block devices of a line of fstab, identifies what is on them, and tests whether one is
//! still in use.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use super::fstab::{self, MountPoint};
use super::mounts::{self, Mount};

/// Returns the path of a block device without symbolic links, or `None` for anything else.
pub fn resolve(source: &Path) -> Option<PathBuf> {
    if !source.starts_with("/dev") {
        return None;
    }
    let device = source.canonicalize().ok()?;
    device.metadata().ok()?.file_type().is_block_device().then_some(device)
}

fn is_bind(line: &MountPoint) -> bool {
    line.has_option("bind") || line.has_option("rbind")
}

/// Returns the device that a line names or that udev has found for its tag, or the loop devices of
/// its image. No disk is accessed.
pub(crate) fn named_by(line: &MountPoint) -> Vec<PathBuf> {
    // The device below a bind mount belongs to another mount.
    if is_bind(line) {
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
    Vec::from_iter(resolve(&named))
}

/// Returns the devices that are [named by](named_by) a line, and the one that is mounted on its
/// mount point.
pub fn of_line(line: &MountPoint, mounts: &[Mount]) -> Vec<PathBuf> {
    if is_bind(line) || line.is_image() {
        return named_by(line);
    }

    let mounted = mounts.iter().filter(|mount| mount.point == line.path);
    mounted.filter_map(|mount| resolve(&mount.source)).chain(named_by(line)).collect()
}

/// Returns the device on the mount point of a line, unless the line names it. A device can have
/// several names, so only the UUIDs show whether it has another file system.
pub fn unnamed_on(line: &MountPoint, mounts: &[Mount]) -> Option<PathBuf> {
    let device = resolve(&mounts::at(mounts, &line.path)?.source)?;
    (!is_bind(line) && !named_by(line).contains(&device)).then_some(device)
}

fn loop_devices(image: &Path) -> Vec<PathBuf> {
    let has_image = |device: &fs::DirEntry| {
        let file = fs::read_to_string(device.path().join("loop/backing_file"));
        file.is_ok_and(|file| Path::new(file.trim_end()) == image)
    };
    let devices = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    devices.filter(has_image).map(|device| Path::new("/dev").join(device.file_name())).collect()
}

/// Returns whether another line of fstab has mounted the same Btrfs file system, as with its
/// subvolumes. The device is then meant to stay in use. `devices` are those of `line`.
pub fn serves_another_line(line: &MountPoint, devices: &[PathBuf], mounts: &[Mount]) -> bool {
    let is_same = |device: &PathBuf, other: &PathBuf| {
        device == other || superblock(device).is_some_and(|id| superblock(other) == Some(id))
    };
    let has_it = |other: &MountPoint, mount: &Mount| {
        other.source == line.source
            || resolve(&mount.source)
                .is_some_and(|used| devices.iter().any(|device| is_same(device, &used)))
    };

    let mut others =
        mounts.iter().filter(|mount| mount.file_system == "btrfs" && mount.point != line.path);
    others.any(|mount| {
        fstab::lines()
            .iter()
            .any(|other| has_it(other, mount) && fstab::resolve(&other.path) == mount.point)
    })
}

fn sysfs_directory(device: &Path) -> Option<PathBuf> {
    let number = device.metadata().ok()?.rdev();
    fs::canonicalize(format!("/sys/dev/block/{}:{}", libc::major(number), libc::minor(number))).ok()
}

/// Identifies what a device stands for at present. Linux gives a name such as `/dev/dm-6` or
/// `/dev/loop0` to another volume as soon as it is free.
#[derive(Debug, PartialEq)]
pub struct Medium {
    /// The inode of the device's directory in sysfs, which is new for each new device.
    inode: u64,
    /// The sequence number that Linux 5.15 and later give to each attachment of a disk.
    sequence: Option<String>,
}

pub fn medium(device: &Path) -> Option<Medium> {
    let directory = sysfs_directory(device)?;
    // A partition has the number of its disk.
    let sequence =
        directory.ancestors().take(2).find_map(|it| fs::read_to_string(it.join("diskseq")).ok());
    Some(Medium { inode: directory.metadata().ok()?.ino(), sequence })
}

/// Identifies the cached file system of a device, which all its mounts share and which outlasts
/// `umount -l`.
///
/// ext4, XFS, Btrfs and others have a directory in `/sys/fs` for exactly that long, and sysfs does
/// not reuse its inode. The IDs in the mount table would not do, because the next mount gets the
/// same ID.
pub fn superblock(device: &Path) -> Option<u64> {
    let directory = sysfs_directory(device)?;
    let name = directory.file_name()?;
    let entries =
        |path: &str| fs::read_dir(path).into_iter().flatten().flatten().map(|entry| entry.path());

    let of_one_device = entries("/sys/fs").map(|kind| kind.join(name));
    let of_btrfs =
        entries("/sys/fs/btrfs").filter(|volume| volume.join("devices").join(name).exists());
    of_one_device.chain(of_btrfs).find_map(|it| Some(it.metadata().ok()?.ino()))
}

/// Prints the UUID of the file system on `$2`. blkid gets a copy that was read with `O_DIRECT`,
/// because the page cache misses a `mkfs` on another node. The lock keeps processes from piling up
/// on a device that hangs.
const UUID_SCRIPT: &str = r#"set -e
PATH=$1 device=$2 copy=/proc/self/fd/3
exec 2>/dev/null 4<$copy
flock -n 4
case $device in /*) ;; *) device=$(findfs "$device") ;; esac
dd if="$device" of=$copy iflag=direct bs=1M count=1
blkid -p -u filesystem -s UUID -o value $copy
: >$copy"#;

/// Returns a command that prints the UUID of a device, an image or a tag. It needs an empty file as
/// descriptor 3, which it overwrites.
pub fn uuid_command(source: &Path, search_path: &str) -> Option<Vec<String>> {
    Some(
        ["/bin/sh", "-c", UUID_SCRIPT, "sh", search_path, source.to_str()?]
            .map(str::to_owned)
            .into(),
    )
}

/// Returns the UUID in the output of a [`uuid_command`] that has succeeded.
pub fn uuid_in(output: &str) -> Option<String> {
    // A shell can print a warning, such as one about the locale, before it runs the script.
    output.lines().last().filter(|line| !line.is_empty() && !line.contains(' ')).map(str::to_owned)
}

/// Returns whether a file system, in any mount namespace or in none, has claimed a device. See
/// `O_EXCL` in open(2).
pub fn is_in_use(device: &Path) -> io::Result<bool> {
    let opened =
        File::options().read(true).custom_flags(libc::O_EXCL | libc::O_NONBLOCK).open(device);
    let Err(error) = opened else { return Ok(false) };

    match error.raw_os_error() {
        Some(libc::EBUSY) => Ok(true),
        // The device is gone, or is a secondary of DRBD, so this host cannot write to it.
        Some(libc::ENOENT | libc::ENXIO | libc::ENODEV | libc::ENOMEDIUM | libc::EMEDIUMTYPE) => {
            Ok(false)
        }
        // DRBD refuses to open a device without quorum, or during a change of state. Linux tests
        // the claim first.
        Some(libc::ENODATA | libc::EAGAIN) => Ok(false),
        _ => Err(error),
    }
}
