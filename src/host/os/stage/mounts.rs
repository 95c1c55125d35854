//! Sets up a service's private mount namespace. The namespace and its mounts disappear with the
//! service's last process.

use std::ffi::CString;
use std::fs;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};

use woodward_model::util::mounts::{self, Mount};

use super::{Mounts, StageError, check};

/// The device nodes that are available with `harden = "strict"`.
const DEVICES: [&str; 6] = ["null", "zero", "full", "random", "urandom", "tty"];
/// The directories under `/dev` that are kept whole.
const DIRECTORIES: [&str; 4] = ["pts", "shm", "mqueue", "hugepages"];
const LINKS: [(&str, &str); 5] = [
    ("fd", "/proc/self/fd"),
    ("stdin", "/proc/self/fd/0"),
    ("stdout", "/proc/self/fd/1"),
    ("stderr", "/proc/self/fd/2"),
    ("ptmx", "pts/ptmx"),
];
/// The entries of `/proc` that change kernel settings.
const TUNABLES: [&str; 7] = ["sys", "sysrq-trigger", "irq", "bus", "fs", "acpi", "mtrr"];

const OPEN_TREE_CLONE: libc::c_uint = 1;
const MOVE_MOUNT_F_EMPTY_PATH: libc::c_uint = 4;
const MOUNT_ATTR_RDONLY: u64 = 1;

#[repr(C)]
#[derive(Default)]
struct Attributes {
    set: u64,
    clear: u64,
    propagation: u64,
    userns: u64,
}

pub(super) fn set_up(mounts: &Mounts) -> Result<(), StageError> {
    if mounts.user_namespace {
        enter_user_namespace().map_err(StageError::custom("user namespace"))?;
    }
    // SAFETY: the call takes no pointers, and the process has only one thread.
    check(unsafe { libc::unshare(libc::CLONE_NEWNS) })
        .map_err(StageError::custom("mount namespace"))?;
    // Keep the following mounts from propagating to the host, while unmounts on the host still
    // propagate here.
    mount(None, Path::new("/"), None, libc::MS_REC | libc::MS_SLAVE, None)
        .map_err(StageError::custom("mount namespace"))?;
    if let Some(writable) = &mounts.strict {
        apply_strict(writable)?;
    }
    if mounts.private_tmp {
        for tmp in ["/tmp", "/var/tmp"].map(Path::new).into_iter().filter(|tmp| tmp.is_dir()) {
            mount_tmpfs(tmp, "mode=1777")
                .map_err(StageError::custom(format!("private {}", tmp.display())))?;
        }
    }
    for path in &mounts.read_only {
        bind_read_only(path)
            .map_err(StageError::custom(format!("read-only path {}", path.display())))?;
    }
    Ok(())
}

/// Enters a user namespace with the same user and group, in which this process may mount.
fn enter_user_namespace() -> io::Result<()> {
    // SAFETY: the calls take no arguments.
    let (uid, gid) = unsafe { (libc::geteuid(), libc::getegid()) };
    // SAFETY: the call takes no pointers, and the process has only one thread.
    check(unsafe { libc::unshare(libc::CLONE_NEWUSER) })?;
    fs::write("/proc/self/setgroups", "deny")?;
    fs::write("/proc/self/uid_map", format!("{uid} {uid} 1"))?;
    fs::write("/proc/self/gid_map", format!("{gid} {gid} 1"))
}

/// Names a directory for an error. Nothing can be mounted on a link, and the error number does not
/// show that.
fn describe_directory(path: &Path) -> String {
    match fs::symlink_metadata(path) {
        Ok(link) if link.is_symlink() => {
            format!("directory {}, which is a symbolic link of UID {}", path.display(), link.uid())
        }
        _ => format!("directory {}", path.display()),
    }
}

/// Makes everything read-only except the service's own directories, `/proc` and a minimal `/dev`.
/// The mounts to keep are cloned first and attached again afterwards.
fn apply_strict(writable: &[PathBuf]) -> Result<(), StageError> {
    let mut kept = Vec::new();
    for path in writable.iter().map(PathBuf::as_path).chain([Path::new("/proc")]) {
        let tree =
            open_tree(path).map_err(|error| StageError::custom(describe_directory(path))(error))?;
        kept.push((path, tree));
    }

    let dev = Path::new("/dev");
    let mut devices = Vec::new();
    // The syslog(3) socket is either the socket itself or, on hosts with journald, a link to it.
    let log = dev.join("log");
    let log_link = fs::read_link(&log).ok();
    let names = DEVICES.iter().chain(&DIRECTORIES).chain(log_link.is_none().then_some(&"log"));
    for path in names.map(|name| dev.join(name)).filter(|path| path.exists()) {
        let tree =
            open_tree(&path).map_err(StageError::custom(format!("device {}", path.display())))?;
        let directory = path.is_dir();
        devices.push((path, tree, directory));
    }

    set_read_only(Path::new("/")).map_err(StageError::custom("read-only system"))?;
    for (path, tree) in kept {
        attach(&tree, path).map_err(|error| StageError::custom(describe_directory(path))(error))?;
    }

    let build_private_dev = || {
        mount_tmpfs(dev, "mode=755")?;
        for (path, tree, directory) in devices {
            if directory {
                fs::create_dir(&path)?
            } else {
                drop(fs::File::create(&path)?)
            }
            attach(&tree, &path)?;
        }
        if let Some(target) = log_link {
            symlink(target, &log)?;
        }
        LINKS.iter().try_for_each(|(name, to)| symlink(to, dev.join(name)))
    };
    build_private_dev().map_err(StageError::custom("private devices"))?;

    for tunable in
        TUNABLES.map(|name| Path::new("/proc").join(name)).iter().filter(|path| path.exists())
    {
        bind_read_only(tunable)
            .map_err(StageError::custom(format!("kernel tunables {}", tunable.display())))?;
    }
    Ok(())
}

/// Returns a detached recursive copy of the mounts at `path`. Device nodes are copied this way too,
/// because only root could create new ones.
fn open_tree(path: &Path) -> io::Result<OwnedFd> {
    let path = c_path(path)?;
    let flags =
        OPEN_TREE_CLONE | libc::O_CLOEXEC as libc::c_uint | libc::AT_RECURSIVE as libc::c_uint;
    // SAFETY: the path is a valid C string, and the descriptor is new.
    unsafe {
        let fd = check(libc::syscall(libc::SYS_open_tree, libc::AT_FDCWD, path.as_ptr(), flags))?;
        Ok(OwnedFd::from_raw_fd(fd as i32))
    }
}

fn mount_tmpfs(at: &Path, options: &str) -> io::Result<()> {
    mount(Some("tmpfs"), at, Some("tmpfs"), libc::MS_NOSUID | libc::MS_STRICTATIME, Some(options))
}

fn attach(tree: &OwnedFd, at: &Path) -> io::Result<()> {
    let at = c_path(at)?;
    // SAFETY: the strings are valid C strings, and the descriptor is open.
    check(unsafe {
        let empty = c"".as_ptr();
        let flags = MOVE_MOUNT_F_EMPTY_PATH;
        libc::syscall(
            libc::SYS_move_mount,
            tree.as_raw_fd(),
            empty,
            libc::AT_FDCWD,
            at.as_ptr(),
            flags,
        )
    })?;
    Ok(())
}

/// Bind-mounts a path onto itself and makes that mount read-only.
fn bind_read_only(path: &Path) -> io::Result<()> {
    attach(&open_tree(path)?, path)?;
    set_read_only(path)
}

/// Makes the mount at `path` and all mounts below it read-only.
fn set_read_only(path: &Path) -> io::Result<()> {
    let at = c_path(path)?;
    let attributes = Attributes { set: MOUNT_ATTR_RDONLY, ..Attributes::default() };
    // SAFETY: the call only reads `attributes` and a valid C string.
    let set = check(unsafe {
        let at = at.as_ptr();
        let flags = libc::AT_RECURSIVE;
        let size = size_of::<Attributes>();
        libc::syscall(
            libc::SYS_mount_setattr,
            libc::AT_FDCWD,
            at,
            flags,
            &raw const attributes,
            size,
        )
    });
    match set {
        // The call is missing before Linux 5.12, and old container runtimes block it.
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSYS | libc::EPERM)) => {
            let table = mounts::read()?;
            mounted_below(&table, path).try_for_each(|(at, flags)| {
                let flags = flags | libc::MS_REMOUNT | libc::MS_BIND | libc::MS_RDONLY;
                match mount(None, &at, None, flags, None) {
                    // The mount is hidden under another one, so it is unreachable anyway.
                    Err(error) if error.raw_os_error() == Some(libc::ENOENT) => Ok(()),
                    other => other,
                }
            })
        }
        other => other.map(drop),
    }
}

/// Returns the mount points at and below `path`, each with the flags that a remount must preserve.
fn mounted_below(table: &[Mount], path: &Path) -> impl Iterator<Item = (PathBuf, libc::c_ulong)> {
    const FLAGS: [(&str, libc::c_ulong); 7] = [
        ("ro", libc::MS_RDONLY),
        ("nosuid", libc::MS_NOSUID),
        ("nodev", libc::MS_NODEV),
        ("noexec", libc::MS_NOEXEC),
        ("noatime", libc::MS_NOATIME),
        ("nodiratime", libc::MS_NODIRATIME),
        ("relatime", libc::MS_RELATIME),
    ];
    table.iter().filter(move |mount| mount.point.starts_with(path)).map(|mount| {
        let flags = mount
            .options
            .split(',')
            .filter_map(|option| FLAGS.iter().find(|(name, _)| *name == option));
        (mount.point.clone(), flags.fold(0, |all, (_, flag)| all | flag))
    })
}

fn mount(
    source: Option<&str>,
    at: &Path,
    kind: Option<&str>,
    flags: libc::c_ulong,
    options: Option<&str>,
) -> io::Result<()> {
    let or_null = |text: Option<&str>| text.map(CString::new).transpose();
    let (what, kind, options) = (or_null(source)?, or_null(kind)?, or_null(options)?);
    let pointer =
        |text: &Option<CString>| text.as_ref().map_or(std::ptr::null(), |text| text.as_ptr());
    let at = c_path(at)?;
    // SAFETY: each pointer is a valid C string or null.
    check(unsafe {
        libc::mount(pointer(&what), at.as_ptr(), pointer(&kind), flags, pointer(&options).cast())
    })?;
    Ok(())
}

fn c_path(path: &Path) -> io::Result<CString> {
    Ok(CString::new(path.as_os_str().as_bytes())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mounts_below_a_path_are_listed_with_their_flags() {
        let table = b"22 1 254:0 / / rw,relatime shared:1 - ext4 /dev/root rw\n\
            23 22 0:21 / /srv/two\\040words rw,nosuid,nodev,noexec,noatime - tmpfs tmpfs rw\n\
            24 22 0:22 / /srv2 ro - tmpfs tmpfs rw\n";
        let table = mounts::parse(table);
        let found = |path: &str| mounted_below(&table, Path::new(path)).collect::<Vec<_>>();
        let flags = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC | libc::MS_NOATIME;
        assert_eq!(found("/srv"), [(PathBuf::from("/srv/two words"), flags)]);
        assert_eq!(found("/").len(), 3);
        assert_eq!(found("/srv2"), [(PathBuf::from("/srv2"), libc::MS_RDONLY)]);
    }
}
