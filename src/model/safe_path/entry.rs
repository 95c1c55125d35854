//! A name in an open directory, and the checks before the file with that name is used.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat, fstat, makedev};
use nix::unistd::{Gid, Uid, fchownat};

use super::account::{self, Account, Right};
use super::directory::{Directory, Handle};
use super::refusal;

/// The types of file that a caller can use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Accept {
    Regular,
    /// A regular file, or a FIFO or device that no other account has chosen.
    Streams,
    Socket,
}

/// How the last component of a path has led to a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Via {
    Name,
    Link,
    /// Through a link of `/proc`, as `/dev/stdout` does. The directory of the file is not known.
    Descriptor,
}

/// The result of a walk: a name in an open directory, and the file that had this name.
#[derive(Debug)]
pub struct Entry {
    pub(super) directory: Directory,
    pub(super) name: OsString,
    pub(super) found: Option<Handle>,
    pub(super) via: Via,
}

impl Entry {
    pub fn directory(&self) -> &Directory {
        &self.directory
    }

    pub fn name(&self) -> &OsStr {
        &self.name
    }

    /// Returns the path without symbolic links, for messages.
    pub fn path(&self) -> PathBuf {
        self.directory.path().join(&self.name)
    }

    /// Returns whether the path names an open descriptor, as `/dev/stdout` does.
    pub fn is_descriptor(&self) -> bool {
        self.via == Via::Descriptor
    }

    pub(super) fn handle(&self) -> io::Result<&Handle> {
        let missing =
            || self.directory.links.require_reachable().err().unwrap_or(Errno::ENOENT.into());
        self.found.as_ref().ok_or_else(missing)
    }

    /// Returns the attributes that the file had during the walk.
    pub fn metadata(&self) -> io::Result<&Metadata> {
        self.directory.links.require_reachable()?;
        Ok(&self.handle()?.metadata)
    }

    /// Returns whether `file` is the file that the walk has found.
    pub fn is(&self, file: &Metadata) -> bool {
        self.metadata().is_ok_and(|found| (found.dev(), found.ino()) == (file.dev(), file.ino()))
    }

    pub(crate) fn check_readable(&self, accept: Accept) -> io::Result<()> {
        self.check(self.handle()?, Right::Read, accept)
    }

    pub fn exists(&self) -> bool {
        self.found.is_some()
    }

    /// Returns the attributes of the file if [`Entry::open_to_append`] would accept it, without
    /// opening it.
    pub fn check_appendable(&self) -> io::Result<&Metadata> {
        let file = self.handle()?;
        self.check(file, Right::Write, Accept::Streams).map(|()| &file.metadata)
    }

    /// Opens the file for reading, without blocking.
    pub fn open_to_read(&self, accept: Accept) -> io::Result<File> {
        self.open(OFlag::O_RDONLY, Right::Read, accept)
    }

    /// Opens the existing file for appending, without blocking. A FIFO without a reader is an
    /// error.
    pub fn open_to_append(&self, accept: Accept) -> io::Result<File> {
        self.open(OFlag::O_WRONLY | OFlag::O_APPEND, Right::Write, accept)
    }

    /// Creates the file for appending. Fails if its name exists.
    pub fn create(&self, mode: u32) -> io::Result<File> {
        self.directory.require_changeable()?;
        let flags =
            OFlag::O_WRONLY | OFlag::O_APPEND | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        Ok(openat(&self.directory, self.name(), flags, Mode::from_bits_truncate(mode))?.into())
    }

    /// Opens the file for appending, and creates it if it is missing.
    pub fn open_or_create(&self, mode: u32) -> io::Result<File> {
        if self.exists() { self.open_to_append(Accept::Streams) } else { self.create(mode) }
    }

    /// Removes the name.
    pub fn remove(&self) -> io::Result<()> {
        self.directory.remove(&self.name)
    }

    fn open(&self, mode: OFlag, right: Right, accept: Accept) -> io::Result<File> {
        // Opening a FIFO or a device has effects of its own, so the first check comes before it.
        self.check(self.handle()?, right, accept)?;

        let follow = if self.is_descriptor() { OFlag::empty() } else { OFlag::O_NOFOLLOW };
        let flags = mode | follow | OFlag::O_NONBLOCK | OFlag::O_NOCTTY | OFlag::O_CLOEXEC;
        let opened =
            Handle::new(openat(&self.directory, self.name(), flags, Mode::empty())?.into())?;

        // The name may belong to a different file by now.
        self.check(&opened, right, accept).map(|()| opened.file)
    }

    fn check(&self, file: &Handle, right: Right, accept: Accept) -> io::Result<()> {
        // Images link their logs to `/dev/stdout`, often from a directory of the service.
        if right == Right::Write && accept == Accept::Streams && is_own_output(&file.metadata) {
            return Ok(());
        }
        self.check_right(file, right)?;
        self.check_type(&file.metadata, accept)
    }

    pub(super) fn check_right(&self, handle: &Handle, right: Right) -> io::Result<()> {
        let (file, directory) = (&handle.metadata, &*self.directory.handle);
        let verb = if right == Right::Read { "read" } else { "write to" };
        self.directory
            .links
            .require(verb, |account| account.may(right, handle) || account.controls(directory))?;

        if file.is_dir() {
            return Err(Errno::EISDIR.into());
        }
        let is_linked = file.nlink() > 1 && !self.is_descriptor();
        if is_linked
            && !account::writers_may(right, handle, directory)
            && !is_trusted_hard_link(file)
        {
            let writer = Account::owning(&directory.metadata)
                .map_or("other users".to_owned(), |it| it.to_string());
            return Err(refusal(format!(
                "{} is a hard link to a file of {}, and {writer} can write to its directory but may not {verb} \
                 the file; if the link is intended, replace it with a copy",
                self.path().display(),
                account::user_name(file.uid()),
            )));
        }
        Ok(())
    }

    fn check_type(&self, file: &Metadata, accept: Accept) -> io::Result<()> {
        let kind = file.file_type();
        let is_accepted = match accept {
            Accept::Regular => kind.is_file(),
            Accept::Streams => {
                kind.is_file() || is_null_device(file) || self.is_trusted_stream(file)
            }
            Accept::Socket => kind.is_socket(),
        };
        if is_accepted {
            return Ok(());
        }

        let expected = if accept == Accept::Socket { "a socket" } else { "a regular file" };
        let found = match kind {
            _ if kind.is_file() => "a regular file",
            _ if kind.is_symlink() => "a symbolic link",
            _ if kind.is_fifo() => "a FIFO",
            _ if kind.is_socket() => "a socket",
            _ => "a device",
        };
        let owner = account::user_name(file.uid());
        Err(refusal(format!(
            "not {expected}: {} is {found} that belongs to {owner}",
            self.path().display()
        )))
    }

    /// Returns whether no other account can have put a FIFO or device in this place.
    fn is_trusted_stream(&self, file: &Metadata) -> bool {
        let may_be_foreign = Account::owning(file).is_some() && self.directory.is_shared();
        !file.is_symlink() && !may_be_foreign && self.directory.links.are_harmless()
    }

    /// Returns whether the owner and mode of the existing `file` may be changed. Another account
    /// must not gain access to a private file by giving it this name.
    pub fn may_hand_over(&self, file: &Metadata) -> bool {
        let is_private = file.len() > 0
            && self.directory.can_be_replaced(file)
            && !self
                .found
                .as_ref()
                .is_some_and(|it| account::writers_may(Right::Read, it, &self.directory.handle));
        let is_plain = self.via == Via::Name && self.is(file) && file.nlink() == 1;
        is_plain && !is_private && self.directory.require_changeable().is_ok()
    }

    /// Returns an address for `connect` that leads to the socket that was checked. `path` is the
    /// path that was walked.
    pub fn socket_address(&self, path: &Path) -> io::Result<PathBuf> {
        let socket = self.handle()?;
        self.check(socket, Right::Write, Accept::Socket)?;

        let is_fixed =
            self.directory.is_fixed() && !self.directory.can_be_replaced(&socket.metadata);
        Ok(if is_fixed { path.to_owned() } else { socket.proc_path() })
    }

    /// Sets the owner, group and mode of a socket.
    pub fn set_socket_access(
        &self,
        uid: Option<u32>,
        gid: Option<u32>,
        mode: u32,
    ) -> io::Result<()> {
        let socket = self.handle()?;
        self.directory.require_changeable()?;
        self.check(socket, Right::Write, Accept::Socket)?;

        let is_other_mode = socket.metadata.mode() & 0o7777 != mode;
        // Before Linux 6.6, only `/proc` can change the mode of a file that is open as a place.
        if is_other_mode && self.directory.can_be_replaced(&socket.metadata) {
            fs::set_permissions(socket.proc_path(), Permissions::from_mode(mode))?;
        } else if is_other_mode {
            let mode = Mode::from_bits_truncate(mode);
            fchmodat(&self.directory, self.name(), mode, FchmodatFlags::FollowSymlink)?;
        }

        if uid.is_some() || gid.is_some() {
            fchownat(
                &socket.file,
                "",
                uid.map(Uid::from_raw),
                gid.map(Gid::from_raw),
                AtFlags::AT_EMPTY_PATH,
            )?;
        }
        Ok(())
    }
}

/// Returns whether only a trusted user can have given a file its further names, as with `cp -al`. A
/// file that is private to its owner does not depend on this setting of the host.
fn is_trusted_hard_link(file: &Metadata) -> bool {
    let is_protected =
        || fs::read("/proc/sys/fs/protected_hardlinks").is_ok_and(|it| it.starts_with(b"1"));
    file.mode() & 0o077 != 0 && is_protected()
}

/// Returns whether a file is a pipe or terminal that is woodward's standard output or standard
/// error.
fn is_own_output(file: &Metadata) -> bool {
    let is_same = |own: libc::stat| (own.st_dev, own.st_ino) == (file.dev(), file.ino());
    !file.is_file() && [fstat(io::stdout()), fstat(io::stderr())].into_iter().flatten().any(is_same)
}

fn is_null_device(file: &Metadata) -> bool {
    file.file_type().is_char_device() && file.rdev() == makedev(1, 3)
}
