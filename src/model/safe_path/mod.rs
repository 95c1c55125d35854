//! The one way to reach a path that another account can influence, such as a log file in a
//! service's directory.
//!
//! A path is walked one component at a time, by descriptor, and the result is used through the
//! descriptor of its directory. Renaming something between the check and the use therefore
//! redirects nothing. The walk needs no system call that is newer than Linux 3.12.
//!
//! root and woodward's own user are trusted. For every other account:
//!
//! * It *controls* a symbolic link if it owns the link or the directory that contains it. Such a
//!   link leads only to files that the account could use in the same way itself (`links.rs`).
//! * A file with several names may be the account's hard link, so the same applies to it, unless
//!   Linux forbids such links (`entry.rs`).
//! * A FIFO or device that it may have put in place is refused (`entry.rs`).

mod account;
pub mod directory;
mod entry;
mod links;
mod service_user;
#[cfg(test)]
mod tests;

use std::fs::{File, Metadata};
use std::io;
use std::path::Path;

pub use directory::{Directory, NewDirectories};
pub use entry::{Accept, Entry};
pub(crate) use service_user::{Opening, ServiceUser};

use crate::util::input::{self, Silence, limits};
use account::Account;
use directory::Last;

/// The reason why a path is not used.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct Refusal(String);

fn refusal(reason: String) -> io::Error {
    io::Error::other(Refusal(reason))
}

/// Returns whether an error means that this module has refused a path.
pub fn is_refusal(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<Refusal>())
}

/// Finds the file that `path` leads to. The file need not exist, but its directory must.
pub fn resolve(path: &Path) -> io::Result<Entry> {
    Directory::start(path)?.walk(path, Last::Follow, None)
}

/// Like [`resolve`], but creates the missing directories on the way.
pub fn resolve_creating(path: &Path, new: NewDirectories) -> io::Result<Entry> {
    Directory::start(path)?.walk(path, Last::Follow, Some(new))
}

/// Like [`resolve`], but a link as the last component is not followed.
pub fn locate(path: &Path) -> io::Result<Entry> {
    Directory::start(path)?.walk(path, Last::Keep, None)
}

/// Opens a directory. With `new`, it is created with its parents if it is missing.
pub fn directory(path: &Path, new: Option<NewDirectories>) -> io::Result<Directory> {
    Directory::start(path)?.walk(path, Last::Enter, new).map(|entry| entry.directory)
}

/// Returns the attributes of a file of any type.
pub fn metadata(path: &Path) -> io::Result<Metadata> {
    resolve_to_read(path)?.metadata().cloned()
}

/// Like [`resolve`], with fewer system calls. The right to read depends only on the links on the
/// way and on the last directory, so directories without links need not be examined one by one.
fn resolve_to_read(path: &Path) -> io::Result<Entry> {
    if let Some(parent) = path.parent()
        && let Some(directory) = Directory::without_links(parent)?
        && let Some(name) = path.file_name()
    {
        return directory.walk(name.as_ref(), Last::Follow, None);
    }
    resolve(path)
}

/// Opens a regular file for reading.
pub fn open_regular(path: &Path) -> io::Result<File> {
    resolve_to_read(path)?.open_to_read(Accept::Regular)
}

/// Opens a file for reading, without blocking. It may be a pipe that the administrator has set up.
pub fn open_input(path: &Path) -> io::Result<File> {
    resolve_to_read(path)?.open_to_read(Accept::Streams)
}

/// Reads a file like [`input::read`], with its size limit and its timeout.
pub fn read(path: &Path) -> io::Result<Vec<u8>> {
    input::read_through(open_input, path, limits::FILE_SIZE, input::READ_TIMEOUT, Silence::Wait)
}

/// Fails if [`read`] would refuse the path. The file is not opened, and need not exist.
pub fn check_input(path: &Path) -> io::Result<()> {
    let check = |path: &Path| resolve(path)?.check_readable(Accept::Streams);
    input::hang::within(path, input::READ_TIMEOUT, check).or_else(only_refusal)
}

/// Fails if a path must not be given to a program that follows all links as root, such as a
/// container runtime. That program may use everything below a directory, and may create a missing
/// path. Errors other than a refusal are left for it to report.
#[cfg(feature = "full")]
pub fn check_for_other_program(path: &Path, is_read_only: bool) -> io::Result<()> {
    let check = |path: &Path| {
        let entry = resolve(path)?;
        match entry.metadata() {
            Ok(file) if file.is_dir() => directory(path, None)?.require_changeable(),
            // A read-only mount does not restrict a socket or a device.
            Ok(file) if is_read_only && file.is_file() => {
                entry.check_right(entry.handle()?, account::Right::Read)
            }
            Ok(_) => entry.check_right(entry.handle()?, account::Right::Write),
            Err(error) if is_refusal(&error) => Err(error),
            Err(_) => entry.directory().require_changeable(),
        }
    };

    let is_missing = |error: &io::Error| error.kind() == io::ErrorKind::NotFound;
    let nearest =
        path.ancestors().map(check).find(|result| !result.as_ref().is_err_and(is_missing));
    nearest.unwrap_or(Ok(())).or_else(only_refusal)
}

/// Fails if woodward runs as root and another account has chosen a directory for the run state,
/// whose files name commands to run and processes to kill. The directory need not exist.
pub fn check_own_directory(path: &Path) -> io::Result<()> {
    if !nix::unistd::geteuid().is_root() {
        return Ok(());
    }

    let check = |found: Directory| match Account::owning(found.metadata()) {
        Some(owner) => {
            Err(refusal(format!("{} belongs to {owner}, and not to root", found.path().display())))
        }
        None => found.require_changeable(),
    };
    directory(path, None).and_then(check).or_else(only_refusal)
}

/// Returns whether another account can change what `path` contains, or create it if it is missing.
#[cfg(feature = "full")]
pub fn is_open_to_others(path: &Path) -> bool {
    let is_open = |path: &Path| match resolve(path) {
        Ok(entry) => {
            let is_writable = |file: &Metadata| {
                account::is_shared(file) || entry.directory().can_be_replaced(file)
            };
            Some(
                !entry.directory().is_fixed()
                    || entry.metadata().map_or(entry.directory().is_shared(), is_writable),
            )
        }
        Err(error) => is_refusal(&error).then_some(true),
    };
    path.ancestors().find_map(is_open).unwrap_or(false)
}

fn only_refusal(error: io::Error) -> io::Result<()> {
    if is_refusal(&error) { Err(error) } else { Ok(()) }
}
