//! Finds *bare* mount points: those that fstab(5) names, and on which nothing is mounted. Whatever is written
//! below one goes to the wrong disk, and is hidden by the mount later.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use super::input::hang;
use super::mounts::{self, Mount};

const FSTAB: &str = "/etc/fstab";
/// How long the search for symbolic links may block the daemon. The path is then taken as it is written.
const RESOLVE_TIMEOUT: Duration = Duration::from_millis(100);
/// The number of symbolic links that Linux follows in one path.
const MAX_LINKS: usize = 40;
/// The bit of `CAP_SYS_ADMIN`, without which nothing can be mounted.
const SYS_ADMIN: u64 = 1 << 21;

/// A line of fstab.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct MountPoint {
    pub(crate) path: PathBuf,
    /// Whether the line has the option `noauto`, so that a program or an operator is expected to mount it.
    pub(crate) is_noauto: bool,
}

/// Returns the mount points in this host's fstab.
pub(crate) fn mount_points() -> Vec<MountPoint> {
    parse(&fs::read(FSTAB).unwrap_or_default())
}

pub(crate) fn parse(table: &[u8]) -> Vec<MountPoint> {
    let parse_line = |line: &[u8]| {
        let mut fields = line.split(u8::is_ascii_whitespace).filter(|field| !field.is_empty());
        let (source, path) = (fields.next()?, mounts::unescape(fields.next()?));
        let is_unused = source.starts_with(b"#") || matches!(fields.next(), Some(b"swap" | b"ignore"));
        let has = {
            let options = fields.next().unwrap_or_default();
            move |name: &[u8]| options.split(|&byte| byte == b',').any(|option| option == name)
        };

        let is_noauto = has(b"noauto") && !has(b"x-systemd.automount");
        (!is_unused && path.is_absolute() && path.parent().is_some())
            .then_some(MountPoint { path, is_noauto })
    };

    table.split(|&byte| byte == b'\n').filter_map(parse_line).collect()
}

/// The bare mount points of this host at one moment.
#[derive(Debug, Default)]
pub(crate) struct BareMounts(Vec<MountPoint>);

impl BareMounts {
    pub(crate) fn read() -> BareMounts {
        let points = mount_points();
        if points.is_empty() {
            return BareMounts::default();
        }
        let Ok(mounts) = mounts::read() else { return BareMounts::default() };

        let bare = BareMounts::among(points, &mounts);
        if bare.0.is_empty() || is_stale_in_a_container(&mounts) { BareMounts::default() } else { bare }
    }

    fn among(points: Vec<MountPoint>, mounts: &[Mount]) -> BareMounts {
        // The first access to a path below an automount mounts it.
        let is_mounted = |point: &MountPoint| {
            let covers =
                |mount: &Mount| mount.file_system == "autofs" && point.path.starts_with(&mount.point);
            mounts.iter().any(|mount| mount.point == point.path || covers(mount))
        };
        let unmatched = points.into_iter().filter(|point| !is_mounted(point));
        let resolved = unmatched.map(|point| MountPoint { path: resolve(&point.path), ..point });

        BareMounts(resolved.filter(|point| !is_mounted(point)).collect())
    }

    /// Returns the outermost bare mount point at or above a path.
    pub(crate) fn above(&self, path: &Path) -> Option<&MountPoint> {
        if self.0.is_empty() {
            return None;
        }

        let path = resolve(path);
        let above = self.0.iter().filter(|point| path.starts_with(&point.path));
        above.min_by_key(|point| point.path.components().count())
    }
}

/// Returns whether this is a container in which nothing acts on fstab. Images often keep the fstab of the
/// machine that they were made from.
fn is_stale_in_a_container(mounts: &[Mount]) -> bool {
    let status = fs::read_to_string("/proc/1/status").unwrap_or_default();
    let bounds =
        status.lines().find_map(|line| u64::from_str_radix(line.strip_prefix("CapBnd:")?.trim(), 16).ok());
    let cannot_mount = bounds.is_some_and(|bounds| bounds & SYS_ADMIN == 0);

    let inode = |path: &str| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    let is_init = inode("/proc/1/exe").is_some_and(|init| Some(init) == inode("/proc/self/exe"));

    let exists = |path: &str| Path::new(path).exists();
    let is_from_an_image = (exists("/.dockerenv") || exists("/run/.containerenv"))
        && !exists("/run/systemd/system")
        && mounts::mount_point(mounts, Path::new(FSTAB)) == Path::new("/");

    cannot_mount || is_init || is_from_an_image
}

/// Returns a path without its symbolic links. Neither the path nor the targets of its links need to exist.
pub(crate) fn resolve(path: &Path) -> PathBuf {
    let follow = |path: &Path| Ok(follow_links(path, &mut 0));
    hang::within(path, RESOLVE_TIMEOUT, follow).unwrap_or_else(|_| path.to_owned())
}

fn follow_links(path: &Path, links: &mut usize) -> PathBuf {
    let mut resolved = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            resolved.pop();
            continue;
        }

        let next = resolved.join(part);
        resolved = match fs::read_link(&next) {
            Ok(target) if *links < MAX_LINKS => {
                *links += 1;
                follow_links(&resolved.join(target), links)
            }
            _ => next,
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
        let above = |path: &str| bare.above(Path::new(path)).map(|it| (it.path.clone(), it.is_noauto));

        assert_eq!(above("/no/my share/db"), Some(("/no/my share".into(), false)));
        assert_eq!(above("/no/mounted/../disk"), Some(("/no/disk".into(), true)));
        for path in ["/no", "/no/comment", "/no/swap", "/no/disks", "/no/mounted/db", "/no/auto/db"] {
            assert_eq!(above(path), None, "{path}");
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
