//! Reads the kernel's mount table, which proc_pid_mountinfo(5) describes. The file systems
//! themselves are not accessed, because one of them may hang.

use std::collections::{HashMap, HashSet};
use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;
use std::path::{Path, PathBuf};
use std::{fs, io};

/// One line of the mount table.
#[derive(Debug, PartialEq)]
pub struct Mount {
    id: u64,
    /// The ID of the mount that contains the mount point.
    parent: u64,
    /// The device or the remote file system.
    pub source: PathBuf,
    /// The directory of the file system that appears at the mount point.
    pub root: PathBuf,
    /// The mount point.
    pub point: PathBuf,
    /// The options of this mount, such as `rw,nosuid`.
    pub options: String,
    /// The type of the file system, such as `cgroup2`.
    pub file_system: String,
    /// The options of the file system. For cgroup v1, they name the controllers.
    pub super_options: String,
}

impl Mount {
    #[cfg(feature = "full")]
    pub fn is_writable(&self) -> bool {
        self.options.split(',').chain(self.super_options.split(',')).all(|option| option != "ro")
    }

    /// Returns whether this host may write to the file system, through this mount or through
    /// another one.
    #[cfg(feature = "full")]
    pub fn has_writable_superblock(&self) -> bool {
        self.super_options.split(',').all(|option| option != "ro")
    }

    /// Returns where `path`, a path inside the file system, appears. Returns `None` if it is not
    /// below the mount's root.
    pub fn locate(&self, path: &str) -> Option<PathBuf> {
        Some(self.point.join(Path::new(path).strip_prefix(&self.root).ok()?))
    }
}

/// Returns the mounts of this process's mount namespace, in the kernel's order.
pub fn read() -> io::Result<Vec<Mount>> {
    Ok(parse(&fs::read("/proc/self/mountinfo")?))
}

/// Parses a mount table. It is read as bytes, because paths need not be UTF-8.
pub fn parse(table: &[u8]) -> Vec<Mount> {
    table.split(|&byte| byte == b'\n').filter_map(parse_line).collect()
}

fn parse_line(line: &[u8]) -> Option<Mount> {
    let text = |field: &[u8]| String::from_utf8_lossy(field).into_owned();
    let mut fields = line.split(|&byte| byte == b' ');
    let id = text(fields.next()?).parse().ok()?;
    let parent = text(fields.next()?).parse().ok()?;
    let _device_number = fields.next()?;
    let root = fields.next()?;
    let point = fields.next()?;
    let options = fields.next()?;
    // A hyphen ends the optional fields, whose number varies.
    fields.find(|field| *field == b"-")?;
    Some(Mount {
        id,
        parent,
        root: unescape(root),
        point: unescape(point),
        options: text(options),
        file_system: text(fields.next()?),
        source: unescape(fields.next().unwrap_or_default()),
        super_options: text(fields.next_back().unwrap_or_default()),
    })
}

/// Decodes a path, in which spaces, tabs, newlines and backslashes are octal escapes such as
/// `\040`.
pub(super) fn unescape(mut field: &[u8]) -> PathBuf {
    let mut bytes = Vec::with_capacity(field.len());
    while let Some((&first, rest)) = field.split_first() {
        if first == b'\\'
            && let Some(digits) = rest.get(..3)
            && let Ok(digits) = std::str::from_utf8(digits)
            && let Ok(byte) = u8::from_str_radix(digits, 8)
        {
            bytes.push(byte);
            field = &rest[3..];
        } else {
            bytes.push(first);
            field = rest;
        }
    }
    PathBuf::from(OsString::from_vec(bytes))
}

/// Returns the mounts that no later mount on a directory above them hides. The order of the table
/// does not show that, because mounts can be moved.
pub(super) fn visible(mounts: &[Mount]) -> Vec<&Mount> {
    let by_id: HashMap<u64, &Mount> = mounts.iter().map(|mount| (mount.id, mount)).collect();
    let places: HashSet<(u64, &Path)> =
        mounts.iter().map(|mount| (mount.parent, &*mount.point)).collect();

    // A process keeps its root directory when something is mounted on it.
    let is_covered = |mount: &Mount| {
        let mut above = mount.point.ancestors().skip(1);
        above.any(|directory| {
            directory.parent().is_some() && places.contains(&(mount.parent, directory))
        })
    };
    let is_hidden = |mount: &Mount| {
        // The first mount of a namespace can be its own parent.
        let chain = std::iter::successors(Some(mount), |below| by_id.get(&below.parent).copied());
        chain.take_while(|it| it.id != it.parent).take(mounts.len()).any(is_covered)
    };

    mounts.iter().filter(|mount| !is_hidden(mount)).collect()
}

/// Returns the topmost file system on a mount point. The placeholder of an automount is not one.
pub fn at<'a>(mounts: &'a [Mount], point: &Path) -> Option<&'a Mount> {
    mounts.iter().rfind(|mount| mount.point == point && mount.file_system != "autofs")
}

/// Returns whether a type is that of a network or cluster file system. FUSE on a disk has the type
/// `fuseblk`.
pub fn is_for_several_hosts(file_system: &str) -> bool {
    const TYPES: &str = "nfs nfs4 cifs smb3 smbfs ceph glusterfs lustre beegfs gpfs afs 9p virtiofs vboxsf davfs sshfs \
                         fuse gfs2 ocfs2";
    TYPES.split(' ').any(|known| file_system.split('.').next() == Some(known))
}

/// Returns the innermost mount point that contains an absolute path, or `/` if there is none.
pub fn mount_point<'a>(mounts: &'a [Mount], path: &Path) -> &'a Path {
    let above =
        mounts.iter().map(|mount| mount.point.as_path()).filter(|point| path.starts_with(point));
    above.max_by_key(|point| point.components().count()).unwrap_or(Path::new("/"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escapes_optional_fields_and_other_encodings_are_read() {
        let mounts = parse(
            b"23 22 0:21 / /media/f\xfcr ro - vfat  ro\n\
              24 22 0:22 /a\\134b /c\\040d rw,nosuid shared:1 master:2 - cgroup cgroup rw,memory\n",
        );
        assert_eq!(mounts[0].point.as_os_str().as_encoded_bytes(), b"/media/f\xfcr");
        assert_eq!((&*mounts[0].file_system, &*mounts[0].super_options), ("vfat", "ro"));
        let expected = Mount {
            id: 24,
            parent: 22,
            source: "cgroup".into(),
            root: "/a\\b".into(),
            point: "/c d".into(),
            options: "rw,nosuid".into(),
            file_system: "cgroup".into(),
            super_options: "rw,memory".into(),
        };
        assert_eq!(mounts[1..], [expected]);
        assert_eq!(mounts[1].locate("/a\\b/web"), Some("/c d/web".into()));
        assert_eq!(mounts[1].locate("/other"), None);
    }

    #[test]
    fn the_innermost_mount_point_is_chosen() {
        let mounts = parse(
            b"22 1 8:1 / / rw - ext4 /dev/a rw\n30 22 0:5 / /log rw - nfs a:/x rw\n\
              31 30 0:6 / /log/a\\040b rw - nfs a:/y rw\n",
        );
        let of = |path: &str| mount_point(&mounts, Path::new(path));
        assert_eq!(of("/var/x.log"), Path::new("/"));
        assert_eq!(of("/logs/x.log"), Path::new("/"));
        assert_eq!(of("/log/x.log"), Path::new("/log"));
        assert_eq!(of("/log/a b/x.log"), Path::new("/log/a b"));
        assert_eq!(mount_point(&[], Path::new("/x")), Path::new("/"));
    }
}
