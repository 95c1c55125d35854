//! Reads fstab(5), and finds *bare* mount points: those that it names, and on which nothing is
//! mounted. Whatever is written below one goes to the wrong disk, and is hidden by the mount later.

use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::{fmt, fs};

use super::input::hang;
use super::mounts::{self, Mount};
use crate::util::process_status::ProcessStatus;

const FSTAB: &str = "/etc/fstab";
/// The number of symbolic links that Linux follows in one path.
const MAX_LINKS: usize = 40;
/// The bit of `CAP_SYS_ADMIN`, without which nothing can be mounted.
const SYS_ADMIN: u64 = 1 << 21;

/// A line of fstab.
#[derive(Clone, Debug, PartialEq)]
pub struct MountPoint {
    pub path: PathBuf,
    /// Whether the line has the option `noauto`, so that a program or an operator is expected to
    /// mount it.
    pub is_noauto: bool,
    /// The device, tag, image, directory or remote file system.
    pub source: PathBuf,
    file_system: String,
    options: String,
    line: usize,
}

impl MountPoint {
    pub fn has_option(&self, name: &str) -> bool {
        self.options.split(',').any(|option| option == name)
    }

    /// Returns the two parts of a source such as `LABEL=data`.
    pub fn tag(&self) -> Option<(&str, &str)> {
        let (tag, value) = self.source.to_str()?.split_once('=')?;
        ["LABEL", "UUID", "PARTLABEL", "PARTUUID", "ID"]
            .contains(&tag)
            .then(|| (tag, value.trim_matches('"')))
    }

    /// Returns the value of `UUID=`, if that is the source.
    #[cfg(feature = "full")]
    pub fn uuid(&self) -> Option<&str> {
        if let ("UUID", uuid) = self.tag()? { Some(uuid) } else { None }
    }

    /// Returns the device, the image, or the tag without its quotes. Other sources have no UUID.
    #[cfg(feature = "full")]
    pub fn disk(&self) -> Option<PathBuf> {
        match self.tag() {
            Some((tag, value)) => Some(format!("{tag}={value}").into()),
            None => {
                (self.source.starts_with("/dev") || self.is_image()).then(|| self.source.clone())
            }
        }
    }

    /// Returns whether the source is a file, which gets a loop device.
    pub fn is_image(&self) -> bool {
        let is_file = self.source.is_absolute() && !self.source.starts_with("/dev");
        is_file
            && !self.has_option("bind")
            && !self.has_option("rbind")
            && !mounts::is_for_several_hosts(&self.file_system)
    }

    /// Returns whether several hosts can mount the file system at once. A disk on iSCSI has
    /// `_netdev` too.
    pub(crate) fn is_shareable(&self) -> bool {
        let has_device = self.source.starts_with("/dev") || self.tag().is_some() || self.is_image();
        // The source of a ZFS dataset names its pool, which only one host may import.
        let is_disk = has_device || self.file_system == "zfs";
        let is_remote = self.has_option("_netdev") || self.source.to_string_lossy().contains(":/");

        mounts::is_for_several_hosts(&self.file_system)
            || self.has_option("ro")
            || is_remote && !is_disk
    }

    /// Returns the line with the mount point as the mount table would have it.
    pub(crate) fn resolved(self) -> MountPoint {
        MountPoint { path: resolve(&self.path), ..self }
    }

    /// Returns where the mount point is named, such as `line 3 of /etc/fstab`.
    pub fn place(&self) -> String {
        format!("line {} of {FSTAB}", self.line)
    }
}

/// Describes a bare mount point.
impl fmt::Display for MountPoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is not mounted ({})", self.path.display(), self.place())
    }
}

/// Returns the mount points in this host's fstab.
pub fn mount_points() -> Vec<MountPoint> {
    parse(&fs::read(FSTAB).unwrap_or_default())
}

/// Like [`mount_points`], but with the line of the root file system.
#[cfg(feature = "full")]
pub(super) fn lines() -> Vec<MountPoint> {
    parse_lines(&fs::read(FSTAB).unwrap_or_default())
}

/// Returns the [resolved](MountPoint::resolved) line for a mount point.
pub fn line_of(point: &Path) -> Option<MountPoint> {
    let lines = mount_points();
    // Resolving the other lines could wait for a file server.
    if let Some(line) = lines.iter().find(|line| line.path == point) {
        return Some(line.clone().resolved());
    }

    let point = resolve(point);
    lines.into_iter().map(MountPoint::resolved).find(|line| line.path == point)
}

pub fn parse(table: &[u8]) -> Vec<MountPoint> {
    let mut lines = parse_lines(table);
    lines.retain(|line| line.path.parent().is_some());
    lines
}

fn parse_lines(table: &[u8]) -> Vec<MountPoint> {
    let parse_line = |(line, number): (&[u8], usize)| {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        let source = fields.next()?;
        let path = mounts::unescape(fields.next()?);
        let mut text = || String::from_utf8_lossy(fields.next().unwrap_or_default()).into_owned();
        let file_system = text();
        let options = text();
        if source.starts_with(b"#")
            || matches!(&*file_system, "swap" | "ignore")
            || !path.is_absolute()
        {
            return None;
        }

        let source = mounts::unescape(source);
        let mut point =
            MountPoint { path, is_noauto: false, source, file_system, options, line: number };
        point.is_noauto = point.has_option("noauto") && !point.has_option("x-systemd.automount");
        Some(point)
    };

    table.split(|&byte| byte == b'\n').zip(1..).filter_map(parse_line).collect()
}

/// The bare mount points of this host at one moment.
#[derive(Debug, Default)]
pub struct BareMounts {
    points: Vec<MountPoint>,
    /// The mount points that do have a file system.
    mounted: Vec<PathBuf>,
}

impl BareMounts {
    pub fn read() -> BareMounts {
        let points = mount_points();
        if points.is_empty() {
            return BareMounts::default();
        }
        let Ok(mounts) = mounts::read() else { return BareMounts::default() };

        let bare = BareMounts::among(points, &mounts);
        if bare.points.is_empty() || is_stale_in_a_container(&mounts) {
            BareMounts::default()
        } else {
            bare
        }
    }

    fn among(points: Vec<MountPoint>, mounts: &[Mount]) -> BareMounts {
        let mounts = mounts::visible(mounts);

        // The first access to a path below an automount mounts it.
        let is_mounted = |point: &MountPoint| {
            let covers = |mount: &Mount| {
                mount.file_system == "autofs" && point.path.starts_with(&mount.point)
            };
            mounts.iter().any(|mount| mount.point == point.path || covers(mount))
        };
        let unmatched = points.into_iter().filter(|point| !is_mounted(point));
        let resolved = unmatched.map(MountPoint::resolved);

        BareMounts {
            points: resolved.filter(|point| !is_mounted(point)).collect(),
            mounted: mounts.iter().map(|mount| mount.point.clone()).collect(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.points.is_empty()
    }

    /// Returns the nearest mount point at or above a path, if that one is bare.
    pub fn above(&self, path: &Path) -> Option<&MountPoint> {
        if self.points.is_empty() {
            return None;
        }

        let path = resolve(path);
        let above = self.points.iter().filter(|point| path.starts_with(&point.path));
        let nearest = above.max_by_key(|point| point.path.components().count())?;

        let is_nearer =
            |point: &PathBuf| point.starts_with(&nearest.path) && path.starts_with(point);
        if self.mounted.iter().any(is_nearer) { None } else { Some(nearest) }
    }
}

/// Returns whether services wait for the mount points in fstab.
pub(crate) fn is_in_force() -> bool {
    mounts::read().is_ok_and(|mounts| !is_stale_in_a_container(&mounts))
}

/// Returns whether this is a container in which nothing acts on fstab. Images often keep the fstab
/// of the machine that they were made from.
fn is_stale_in_a_container(mounts: &[Mount]) -> bool {
    let bounds = ProcessStatus::read("/proc/1/status").mask("CapBnd");
    let cannot_mount = bounds.is_some_and(|bounds| bounds & SYS_ADMIN == 0);

    let inode = |path: &str| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let is_init = inode("/proc/1/exe").is_some_and(|init| Some(init) == inode("/proc/self/exe"));

    let exists = |path: &str| Path::new(path).exists();
    let is_from_an_image = (exists("/.dockerenv") || exists("/run/.containerenv"))
        && !exists("/run/systemd/system")
        && mounts::mount_point(mounts, Path::new(FSTAB)) == Path::new("/");

    cannot_mount || is_init || is_from_an_image
}

/// Returns a path without its symbolic links. Neither the path nor the targets of its links need to
/// exist. Only the part on a file system that does not respond is taken as it is written.
pub fn resolve(path: &Path) -> PathBuf {
    follow_links(path, &mut 0)
}

fn follow_links(path: &Path, links: &mut usize) -> PathBuf {
    let mut resolved = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            resolved.pop();
            continue;
        }

        let next = resolved.join(part);
        if *links >= MAX_LINKS {
            resolved = next;
            continue;
        }
        resolved = match hang::read_link(&next) {
            Ok(target) => {
                *links += 1;
                follow_links(&resolved.join(target), links)
            }
            Err(error) if hang::is_unanswered(&error) => {
                // Each further part would cost another timeout.
                *links = MAX_LINKS;
                next
            }
            Err(_) => next,
        };
    }

    resolved
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_mount_point_without_a_mount_or_an_automount_is_bare() {
        let fstab = parse(
            b"# /dev/a /no/comment ext4\nLABEL=root / ext4 defaults 0 1\n/swapfile /no/swap swap sw\n\
              /dev/b none swap sw\n\n  a:/x\t/no/my\\040share/ nfs _netdev 0 0\n/dev/c /no/disk ext4 ro,noauto\n\
              /dev/d /no/mounted ext4\na:/y /no/auto nfs noauto,x-systemd.automount\n",
        );
        let mounts = mounts::parse(
            b"22 1 8:1 / /no/mounted rw - ext4 /dev/d rw\n23 1 0:5 / /no/auto rw - autofs systemd-1 rw\n",
        );
        let bare = BareMounts::among(fstab, &mounts);
        let above =
            |path: &str| bare.above(Path::new(path)).map(|it| (it.path.clone(), it.is_noauto));

        assert_eq!(above("/no/my share/db"), Some(("/no/my share".into(), false)));
        assert_eq!(above("/no/mounted/../disk"), Some(("/no/disk".into(), true)));
        for path in ["/no", "/no/comment", "/no/swap", "/no/disks", "/no/mounted/db", "/no/auto/db"]
        {
            assert_eq!(above(path), None, "{path}");
        }
    }

    #[test]
    fn only_the_nearest_mount_point_counts_and_a_hidden_mount_does_not() {
        let fstab = parse(b"# disks\na /no/a ext4\nb /no/a/data/b ext4\nc /no/c/old ext4\nd /no/c/old/d ext4\ne /no/c/new ext4\n");
        let mounts = mounts::parse(
            b"2 1 8:1 / /no/a/data rw - ext4 x rw\n1 1 8:1 / / rw - ext4 x rw\n3 1 8:1 / /no/c/old rw - ext4 x rw\n\
              4 3 8:1 / /no/c/old/d rw - ext4 x rw\n5 6 8:1 / /no/c/new rw - ext4 x rw\n6 1 8:1 / /no/c rw - ext4 x rw\n",
        );
        let bare = BareMounts::among(fstab, &mounts);

        let paths =
            ["/no/a/x", "/no/a/data/x", "/no/a/data/b/x", "/no/c/old", "/no/c/old/d", "/no/c/new"];
        let lines = paths.map(|path| bare.above(Path::new(path)).map(|point| point.line));
        assert_eq!(lines, [Some(2), None, Some(3), Some(4), Some(5), None]);
    }

    #[test]
    fn a_network_share_can_be_mounted_twice_but_a_disk_on_the_network_cannot() {
        let is_shareable = |line: &str| parse(line.as_bytes())[0].is_shareable();
        for line in [
            "a:/x /m nfs4 noauto",
            "//a/x /m cifs noauto",
            "a: /m fuse.sshfs",
            "/dev/a /m gfs2",
            "/dev/a /m xfs ro",
        ] {
            assert!(is_shareable(line), "{line}");
        }
        for line in [
            "LABEL=a /m ext4 _netdev,errors=remount-ro",
            "/dev/rbd0 /m xfs _netdev",
            "/a.img /m ext4 _netdev",
            "tank/data /m zfs noauto,_netdev",
        ] {
            assert!(!is_shareable(line), "{line}");
        }
    }

    #[test]
    fn a_link_is_followed_although_its_target_is_missing() {
        let dir = tempfile::tempdir().unwrap();
        let root = dir.path().canonicalize().unwrap();
        std::os::unix::fs::symlink("share/db", root.join("data")).unwrap();
        std::os::unix::fs::symlink("loop", root.join("loop")).unwrap();

        assert_eq!(follow_links(&root.join("data/log"), &mut 0), root.join("share/db/log"));
        assert_eq!(follow_links(&root.join("loop"), &mut 0), root.join("loop"));
    }
}
