//! An open directory, and the walk from one directory to the next.

use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag, OpenHow, ResolveFlag, openat, openat2, readlinkat, renameat};
use nix::sys::stat::{Mode, mkdirat};
use nix::sys::statfs::{PROC_SUPER_MAGIC, SYSFS_MAGIC, fstatfs};
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::account::{self, Account};
use super::entry::{Entry, Via};
use super::links::ForeignLinks;
use super::refusal;

/// Linux also follows at most this many links.
pub(super) const MAX_LINKS: u32 = 40;
/// A directory that is younger than this counts as new, even if another start has already put files
/// into it.
const NEW_AGE: Duration = Duration::from_secs(1);

/// A file that is open only as a place (`O_PATH`), which has no effect on a FIFO or a device.
#[derive(Debug)]
pub(super) struct Handle {
    pub file: File,
    pub metadata: Metadata,
}

impl Handle {
    pub fn open(directory: impl AsFd, name: &OsStr, flags: OFlag) -> io::Result<Handle> {
        Handle::new(
            openat(directory, name, OFlag::O_PATH | OFlag::O_CLOEXEC | flags, Mode::empty())?
                .into(),
        )
    }

    pub fn new(file: File) -> io::Result<Handle> {
        Ok(Handle { metadata: file.metadata()?, file })
    }

    /// Returns a path that leads to this very file, for the system calls that accept no descriptor.
    pub fn proc_path(&self) -> PathBuf {
        PathBuf::from(format!("/proc/self/fd/{}", self.file.as_raw_fd()))
    }
}

/// An open directory, with what is known about the way to it.
#[derive(Clone, Debug)]
pub struct Directory {
    pub(super) handle: Arc<Handle>,
    /// The path without symbolic links.
    path: PathBuf,
    pub(super) links: ForeignLinks,
    is_fixed: bool,
}

/// How a walk creates missing directories.
#[derive(Clone, Copy)]
pub struct NewDirectories<'a> {
    /// The file system that they must be on, if it is known.
    pub device: Option<u64>,
    /// Sets the owner and mode of a new directory. The flag says whether the path ends with it.
    pub set_up: &'a dyn Fn(&File, bool) -> io::Result<()>,
}

/// What a walk does with the last component.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Last {
    Follow,
    Keep,
    Enter,
}

/// A component that remains to be walked.
struct Component {
    name: OsString,
    is_from_link: bool,
    may_be_created: bool,
}

/// Returns the components of a path, the first one last.
fn components(
    path: &Path,
    is_from_link: bool,
    may_be_created: bool,
) -> impl Iterator<Item = Component> {
    path.iter().rev().map(move |name| Component {
        name: name.to_owned(),
        is_from_link,
        may_be_created,
    })
}

impl Directory {
    /// Opens the directory at which the walk of `path` begins.
    pub(super) fn start(path: &Path) -> io::Result<Directory> {
        let name = if path.has_root() { "/" } else { "." };
        let handle = Arc::new(Handle::open(AT_FDCWD, name.as_ref(), OFlag::O_DIRECTORY)?);
        Ok(Directory { handle, path: name.into(), links: ForeignLinks::default(), is_fixed: true })
    }

    /// Opens a directory with one system call. Returns `None` if there is a link on the way, or if
    /// Linux is older than 5.6. The owners of the directories above it stay unknown, so it
    /// never counts as fixed.
    pub(super) fn without_links(path: &Path) -> io::Result<Option<Directory>> {
        let how = OpenHow::new()
            .flags(OFlag::O_PATH | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC)
            .resolve(ResolveFlag::RESOLVE_NO_SYMLINKS);
        let handle = match openat2(AT_FDCWD, path, how) {
            Ok(found) => Arc::new(Handle::new(found.into())?),
            // No link comes before the missing name, so a walk would fail in the same way.
            Err(Errno::ENOENT) if !path.as_os_str().is_empty() => return Err(Errno::ENOENT.into()),
            Err(_) => return Ok(None),
        };

        Ok(Some(Directory {
            handle,
            path: path.to_owned(),
            links: ForeignLinks::default(),
            is_fixed: false,
        }))
    }

    pub(super) fn walk(
        mut self,
        path: &Path,
        last: Last,
        new: Option<NewDirectories>,
    ) -> io::Result<Entry> {
        match self.advance(path.strip_prefix("/").unwrap_or(path), last, new) {
            Ok((name, found, via)) => Ok(Entry { directory: self, name, found, via }),
            // The error must not reveal what is in a directory that the account of a link cannot
            // enter.
            Err(error) => self.links.require_reachable().and(Err(error)),
        }
    }

    /// Moves to the directory that contains the last component, and returns that component.
    fn advance(
        &mut self,
        path: &Path,
        last: Last,
        new: Option<NewDirectories>,
    ) -> io::Result<(OsString, Option<Handle>, Via)> {
        let mut rest: Vec<Component> = components(path, false, true).collect();
        let mut via = Via::Name;
        let mut links_followed = 0;

        while let Some(Component { name, is_from_link, may_be_created }) = rest.pop() {
            let is_file = rest.is_empty() && last != Last::Enter;
            if name == ".." && !is_from_link {
                self.links.ascend();
            }
            if name != "/" {
                self.links.search(&self.handle);
            }

            let mut found = match (self.look_up(&name, is_file)?, new) {
                (Some(found), _) => found,
                (None, _) if is_file => return Ok((name, None, via)),
                (None, Some(new)) if may_be_created => {
                    self.create_directory(&name, new, rest.is_empty())?
                }
                (None, _) => return Err(Errno::ENOENT.into()),
            };

            let is_followed = found.metadata.is_symlink() && !(is_file && last == Last::Keep);
            if is_followed && fstatfs(&found.file)?.filesystem_type() == PROC_SUPER_MAGIC {
                // Only the kernel can follow a link such as `/proc/self/fd/1`, whose target may
                // have no name.
                self.links.jump();
                found = Handle::open(&*self, &name, OFlag::empty())?;
                if is_file {
                    via = Via::Descriptor;
                }
            } else if is_followed {
                links_followed += 1;
                if links_followed > MAX_LINKS {
                    return Err(Errno::ELOOP.into());
                }
                self.links.follow(
                    &self.path.join(&name),
                    &found.metadata,
                    &self.handle.metadata,
                    rest.len(),
                )?;
                self.is_fixed &= !self.can_be_replaced(&found.metadata);

                // The missing target of a link to a directory may be on a disk that is not mounted.
                let may_be_created = may_be_created && is_file && self.links.are_harmless();
                rest.extend(components(
                    Path::new(&readlinkat(&found.file, "")?),
                    true,
                    may_be_created,
                ));
                if is_file {
                    via = Via::Link;
                }
                continue;
            }

            if is_file {
                return Ok((name, Some(found), via));
            }
            self.enter(&name, found, rest.len())?;
        }
        Ok((".".into(), self.look_up(".".as_ref(), true)?, via))
    }

    /// Opens a name in this directory without following a link. Returns `None` if it does not
    /// exist.
    fn look_up(&self, name: &OsStr, is_file: bool) -> io::Result<Option<Handle>> {
        // Only `O_DIRECTORY` triggers an automount.
        let flags =
            if is_file { OFlag::O_NOFOLLOW } else { OFlag::O_NOFOLLOW | OFlag::O_DIRECTORY };
        match Handle::open(self, name, flags) {
            Ok(found) => Ok(Some(found)),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) if error.kind() == io::ErrorKind::NotADirectory && !is_file => {
                self.look_up(name, true)
            }
            Err(error) => Err(error),
        }
    }

    fn enter(&mut self, name: &OsStr, found: Handle, components_left: usize) -> io::Result<()> {
        if !found.metadata.is_dir() {
            return Err(Errno::ENOTDIR.into());
        }

        // The modes in these file systems mislead: Linux shows root more of a file such as
        // `/proc/1/maps`.
        if !self.links.are_harmless()
            && [PROC_SUPER_MAGIC, SYSFS_MAGIC].contains(&fstatfs(&found.file)?.filesystem_type())
        {
            self.links.jump();
        }

        let is_child = Path::new(name).file_name().is_some();
        self.links.enter(&found, is_child.then_some(&*self.handle), components_left);
        self.is_fixed &= !self.can_be_replaced(&found.metadata);

        if name == ".." && self.path.file_name().is_some() {
            self.path.pop();
        } else {
            self.path.push(name);
        }
        self.handle = Arc::new(found);
        Ok(())
    }

    fn create_directory(
        &self,
        name: &OsStr,
        new: NewDirectories,
        is_last: bool,
    ) -> io::Result<Handle> {
        self.require_changeable()?;
        if new.device.is_some_and(|device| device != self.handle.metadata.dev()) {
            // The new directory would be underneath the mount point.
            return Err(io::Error::new(io::ErrorKind::NotFound, "its file system is not mounted"));
        }
        match mkdirat(self, name, Mode::from_bits_truncate(0o755)) {
            Err(Errno::EEXIST) => {
                return self.look_up(name, false)?.ok_or_else(|| Errno::ENOENT.into());
            }
            made => made?,
        }

        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
        let made = Handle::new(openat(self, name, flags, Mode::empty())?.into())?;
        // Another account may have renamed an older directory to this name, to become its owner.
        let is_older =
            || !made.metadata.created().is_ok_and(|at| at.elapsed().is_ok_and(|age| age < NEW_AGE));
        let has_files =
            || fs::read_dir(made.proc_path()).is_ok_and(|mut files| files.next().is_some());
        if self.is_shared() && is_older() && has_files() {
            return Err(refusal(format!(
                "{} was replaced while it was created",
                self.path.join(name).display()
            )));
        }

        (new.set_up)(&made.file, is_last)?;
        Handle::new(made.file)
    }

    /// Returns whether another account can put something else in the place of a file in this
    /// directory.
    pub(super) fn can_be_replaced(&self, file: &Metadata) -> bool {
        let directory = &self.handle.metadata;
        let is_protected = account::is_sticky(directory) && Account::owning(directory).is_none();
        self.is_shared() && (!is_protected || Account::owning(file).is_some())
    }

    pub(super) fn is_shared(&self) -> bool {
        account::is_shared(&self.handle.metadata)
    }

    /// Fails unless the links on the way allow files to be created, renamed and removed here.
    pub fn require_changeable(&self) -> io::Result<()> {
        self.links.require("write to", |account| account.controls(&self.handle))
    }

    /// Returns whether no other account can make the path lead to a different directory.
    pub fn is_fixed(&self) -> bool {
        self.is_fixed
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn metadata(&self) -> &Metadata {
        &self.handle.metadata
    }

    /// Returns the names in this directory. They are read by path, which is safe because every use
    /// of a name goes through the descriptor.
    pub fn names(&self) -> Vec<OsString> {
        let entries =
            self.links.require_reachable().and_then(|()| fs::read_dir(self.path.join(".")));
        entries.into_iter().flatten().flatten().map(|entry| entry.file_name()).collect()
    }

    /// Like [`Directory::names`], but fails unless the list is complete.
    pub(crate) fn read_names(&self) -> io::Result<Vec<OsString>> {
        self.links.require_reachable()?;
        fs::read_dir(self.path.join("."))?.map(|entry| Ok(entry?.file_name())).collect()
    }

    /// Opens the directory that a name in this directory leads to.
    pub(crate) fn subdirectory(&self, name: &OsStr) -> io::Result<Directory> {
        self.clone().walk(name.as_ref(), Last::Enter, None).map(|entry| entry.directory)
    }

    /// Finds the file that a name in this directory leads to.
    pub fn resolve(&self, name: &OsStr) -> io::Result<Entry> {
        self.clone().walk(name.as_ref(), Last::Follow, None)
    }

    /// Like [`Directory::resolve`], but a link is not followed.
    pub fn locate(&self, name: &OsStr) -> io::Result<Entry> {
        self.clone().walk(name.as_ref(), Last::Keep, None)
    }

    /// Removes a file, or a link and not its target.
    pub fn remove(&self, name: &OsStr) -> io::Result<()> {
        self.require_changeable()?;
        Ok(unlinkat(self, name, UnlinkatFlags::NoRemoveDir)?)
    }

    pub fn rename(&self, from: &OsStr, to: &OsStr) -> io::Result<()> {
        self.require_changeable()?;
        Ok(renameat(self, from, self, to)?)
    }
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.handle.file.as_fd()
    }
}
