//! Writes new files under hidden names, and exchanges them with the present ones.
//!
//! A service may own the directories, so everything is done through descriptors.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::fs::{self, File, Metadata, Permissions};
use std::io::{self, Write};
use std::ops::Bound;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};

use nix::errno::Errno;
use nix::fcntl::{OFlag, RenameFlags, openat, renameat, renameat2};
use nix::sys::signal::kill;
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::{Pid, UnlinkatFlags, geteuid, syncfs, unlinkat};
use woodward_model::plan::files::STAGING_PREFIX;
use woodward_model::safe_path::{self, Directory, NewDirectories};

use super::{Replacement, below};
use crate::control::api::ApiError;
use crate::control::hosts::install::cannot_write;

/// More files than this are synced by syncing their whole file system, which is then faster.
const MAX_SYNCED_SINGLY: usize = 200;

/// It makes the hidden names of this process unique.
static NEXT_NUMBER: AtomicUsize = AtomicUsize::new(0);

/// The files that have been put in place. The replaced ones stay under hidden names until this is
/// dropped, so that they can be brought back.
#[derive(Default)]
pub(in crate::control::hosts) struct Exchanged {
    /// They are opened for each use, because there may be more of them than descriptors.
    directories: BTreeSet<PathBuf>,
    pairs: Vec<Pair>,
}

/// A name and its hidden counterpart. Either may not exist.
struct Pair {
    directory: PathBuf,
    name: OsString,
    hidden: OsString,
}

impl Exchanged {
    /// Writes what `replacement` wants at each of the `steps`, under a hidden name beside it.
    pub(super) fn stage(&mut self, replacement: &Replacement, steps: &[PathBuf]) -> io::Result<()> {
        let syncs_singly = steps.len() <= MAX_SYNCED_SINGLY;
        let mut file_systems = Vec::new();

        for name in steps {
            let path = below(&replacement.root, name);
            let (above, own_name) = path.parent().zip(path.file_name()).ok_or(Errno::EBUSY)?;
            let directory = self.prepare(above)?;

            let number = NEXT_NUMBER.fetch_add(1, Ordering::Relaxed);
            let hidden = OsString::from(format!("{STAGING_PREFIX}{}-{number}", std::process::id()));
            self.pairs.push(Pair {
                directory: above.into(),
                name: own_name.into(),
                hidden: hidden.clone(),
            });

            let writer = Writer { replacement, above: directory.metadata() };
            if replacement.wanted.directories.contains_key(name) {
                writer.directory(&directory, &hidden, name)?;
            } else if replacement.wanted.has(name) {
                let file = writer.file(directory.as_fd(), Path::new(&hidden), name)?;
                let device = directory.metadata().dev();
                if syncs_singly {
                    file.sync_all()?;
                } else if file_systems.iter().all(|(known, _)| *known != device) {
                    file_systems.push((device, file));
                }
            }
        }
        for (_, file) in &file_systems {
            syncfs(file)?;
        }
        Ok(())
    }

    /// Opens or creates a directory, and removes what killed copies have left in it.
    fn prepare(&mut self, path: &Path) -> io::Result<Directory> {
        let new = NewDirectories { device: None, set_up: &|_, _| Ok(()) };
        let directory = safe_path::directory(path, Some(new))?;
        directory.require_changeable()?;

        let is_abandoned = |name: &&OsString| {
            let pid = name
                .to_str()
                .and_then(|it| it.strip_prefix(STAGING_PREFIX)?.split_once('-')?.0.parse().ok());
            pid.is_some_and(|pid| kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH))
        };
        if self.directories.insert(path.to_owned()) {
            for name in directory.names().iter().filter(is_abandoned) {
                remove(&directory, name);
            }
        }
        Ok(directory)
    }

    /// Exchanges every pair, or none.
    pub(super) fn commit(&self) -> Result<(), ApiError> {
        for (done, pair) in self.pairs.iter().enumerate() {
            if let Err(error) = pair.exchange() {
                for pair in &self.pairs[..done] {
                    let _ = pair.exchange();
                }
                return Err(cannot_write(&pair.directory.join(&pair.name), &error));
            }
        }

        // Some network file systems cannot sync a directory, because their server makes each change
        // itself.
        for directory in self.directories.iter().filter_map(|path| open_changeable(path).ok()) {
            let _ =
                open_directory(directory.as_fd(), Path::new(".")).and_then(|file| file.sync_all());
        }
        Ok(())
    }

    /// Brings the replaced files back.
    pub(in crate::control::hosts) fn undo(self) -> Result<(), ApiError> {
        self.commit()
    }
}

impl Drop for Exchanged {
    fn drop(&mut self) {
        for pair in &self.pairs {
            if let Ok(directory) = open_changeable(&pair.directory) {
                remove(&directory, &pair.hidden);
            }
        }
    }
}

impl Pair {
    fn exchange(&self) -> io::Result<()> {
        let Pair { name, hidden, .. } = self;
        let directory = &open_changeable(&self.directory)?;
        let rename = |from: &OsStr, to: &OsStr| move_entry(directory, from, directory, to);
        if !directory.locate(name)?.exists() {
            return rename(hidden, name);
        }
        if !directory.locate(hidden)?.exists() {
            return rename(name, hidden);
        }

        match renameat2(directory, &**name, directory, &**hidden, RenameFlags::RENAME_EXCHANGE) {
            // On a file system such as NFS, the name is missing for a moment.
            Err(Errno::EINVAL | Errno::ENOSYS | Errno::EXDEV) => {
                let aside = OsString::from(format!("{}-old", hidden.display()));
                rename(name, &aside)?;
                if let Err(error) = rename(hidden, name) {
                    let _ = rename(&aside, name);
                    return Err(error);
                }
                rename(&aside, hidden)
            }
            result => Ok(result?),
        }
    }
}

fn open_changeable(path: &Path) -> io::Result<Directory> {
    let directory = safe_path::directory(path, None)?;
    directory.require_changeable().map(|()| directory)
}

/// Renames a file or a directory. overlayfs cannot rename a directory of a lower layer, so such a
/// directory is created again and its entries are moved. After a failure, they are moved back.
fn move_entry(from: &impl AsFd, name: &OsStr, to: &impl AsFd, new_name: &OsStr) -> io::Result<()> {
    let (from, to) = (from.as_fd(), to.as_fd());
    match renameat(from, name, to, new_name) {
        Err(Errno::EXDEV) => {}
        result => return Ok(result?),
    }

    let old = open_directory(from, name.as_ref())?;
    mkdirat(to, new_name, Mode::S_IRWXU)?;
    let new = open_directory(to, new_name.as_ref())?;
    require_private(&new)?;

    let move_all = || -> io::Result<()> {
        for entry in entry_names(&old)? {
            move_entry(&old, &entry, &new, &entry)?;
        }

        let about = old.metadata()?;
        // Only root may change the owner.
        let _ = fchown(&new, Some(about.uid()), Some(about.gid()));
        new.set_permissions(about.permissions())?;
        Ok(unlinkat(from, name, UnlinkatFlags::RemoveDir)?)
    };
    move_all().inspect_err(|_| {
        for entry in entry_names(&new).unwrap_or_default() {
            let _ = move_entry(&new, &entry, &old, &entry);
        }
        let _ = unlinkat(to, new_name, UnlinkatFlags::RemoveDir);
    })
}

fn entry_names(directory: &File) -> io::Result<Vec<OsString>> {
    let entries = fs::read_dir(format!("/proc/self/fd/{}", directory.as_raw_fd()))?;
    entries.map(|entry| entry.map(|it| it.file_name())).collect()
}

/// Fails if another account has put a directory in the place of one that was just created.
fn require_private(directory: &File) -> io::Result<()> {
    let about = directory.metadata()?;
    if about.uid() != geteuid().as_raw() || about.mode() & 0o077 != 0 {
        return Err(io::Error::other("the directory for the new files is not private"));
    }
    Ok(())
}

/// Removes a file or a directory without following a link. After a failure, a later copy tries
/// again.
fn remove(directory: &Directory, name: &OsStr) {
    let path = PathBuf::from(format!("/proc/self/fd/{}", directory.as_fd().as_raw_fd())).join(name);
    let _ = directory.remove(name).or_else(|_| fs::remove_dir_all(path));
}

pub(super) fn open_directory(above: BorrowedFd<'_>, path: &Path) -> io::Result<File> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    Ok(openat(above, path, flags, Mode::empty())?.into())
}

/// Writes the files of one step.
struct Writer<'a> {
    replacement: &'a Replacement,
    /// The directory in which the step takes place.
    above: &'a Metadata,
}

impl Writer<'_> {
    /// Writes the directory `name` of the listing as `hidden`. No other account can enter it until
    /// it is complete, so the paths inside it are safe.
    fn directory(&self, above: &Directory, hidden: &OsStr, name: &Path) -> io::Result<()> {
        mkdirat(above, hidden, Mode::S_IRWXU)?;
        let top = open_directory(above.as_fd(), hidden.as_ref())?;
        require_private(&top)?;

        let wanted = &self.replacement.wanted;
        let from_here = (Bound::Included(name), Bound::Unbounded);
        let inside =
            |full: &Path| full.strip_prefix(name).ok().map(|rest| Path::new(".").join(rest));
        let directories = wanted.directories.range::<Path, _>(from_here);
        let directories: Vec<_> =
            directories.map_while(|(it, mode)| Some((inside(it)?, it, *mode))).collect();
        let files = wanted.files.range::<Path, _>(from_here);
        let files: Vec<_> = files.map_while(|(it, _)| Some((inside(it)?, it))).collect();
        let syncs_singly = files.len() + directories.len() <= MAX_SYNCED_SINGLY;
        let sync = |file: File| if syncs_singly { file.sync_all() } else { Ok(()) };

        for (path, ..) in directories.iter().skip(1) {
            mkdirat(&top, path, Mode::S_IRWXU)?;
        }
        for (path, name) in &files {
            sync(self.file(top.as_fd(), path, name)?)?;
        }
        for (path, name, mode) in directories.iter().rev() {
            let directory = open_directory(top.as_fd(), path)?;
            self.hand_over(&directory, name, mode & 0o777 | self.above.mode() & libc::S_ISGID)?;
            sync(directory)?;
        }

        if syncs_singly { Ok(()) } else { Ok(syncfs(&top)?) }
    }

    /// Writes the file `name` of the listing at `path`.
    fn file(&self, above: BorrowedFd<'_>, path: &Path, name: &Path) -> io::Result<File> {
        let (mode, bytes) = self.replacement.wanted.file(name)?;
        let flags = OFlag::O_WRONLY | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_CLOEXEC;
        let mut file = File::from(openat(above, path, flags, Mode::S_IRUSR | Mode::S_IWUSR)?);

        file.write_all(&bytes)?;
        self.hand_over(&file, name, mode).map(|()| file)
    }

    /// Sets the mode, and the owner of what is replaced or else of the nearest directory. A kept
    /// file gets its own attributes back.
    fn hand_over(&self, file: &File, name: &Path, mode: u32) -> io::Result<()> {
        if let Some(attributes) = self.replacement.wanted.attributes.get(name) {
            return attributes.restore(file);
        }

        let present = &self.replacement.present.about;
        let like = name.ancestors().find_map(|name| present.get(name)).unwrap_or(self.above);

        // Only root may change the owner, and other users may choose only one of their own groups.
        let _ = fchown(file, Some(like.uid()), Some(like.gid()))
            .or_else(|_| fchown(file, None, Some(like.gid())));
        file.set_permissions(Permissions::from_mode(mode))
    }
}
