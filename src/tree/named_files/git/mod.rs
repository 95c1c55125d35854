//! Reads which commit a Git checkout has, and which files it tracks.
//!
//! Git itself is not run, because it executes commands from the configuration of a repository that
//! a service may own. gitrepository-layout(5) and gitformat-index(5) describe the files. Whatever
//! cannot be read, such as the references of a reftable repository, is unknown.

#[cfg(any(test, fuzzing))]
pub(crate) mod fuzz;
#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use crate::plan::files::normalize;
use crate::safe_path;
use crate::util::input::{self, hang, limits};

/// The sizes of SHA-1 and SHA-256. An index does not say which one it uses.
const HASH_SIZES: [usize; 2] = [20, 32];
/// The size of the file attributes with which an entry of the index begins.
const ATTRIBUTES_SIZE: usize = 40;
const NAME_LENGTH_MASK: u16 = 0x0fff;
const HAS_MORE_FLAGS: u16 = 0x4000;

pub(super) struct Checkout {
    pub directory: PathBuf,
    /// The directory with its `HEAD` and its index.
    repository: PathBuf,
}

impl Checkout {
    /// Returns the innermost checkout that contains `path`. One further out says nothing about
    /// these files.
    pub(super) fn around(path: &Path) -> Option<Checkout> {
        let directory =
            path.ancestors().find(|above| above.join(".git").symlink_metadata().is_ok())?;

        // In a worktree or a submodule, `.git` is a file that points to the repository.
        let repository = match read_text(&directory.join(".git")) {
            Some(pointer) => directory.join(pointer.strip_prefix("gitdir: ")?),
            None => directory.join(".git"),
        };
        Some(Checkout { directory: directory.to_owned(), repository })
    }

    /// Returns the abbreviated commit that is checked out.
    pub(super) fn commit(&self) -> Option<String> {
        let shared =
            self.repository.join(read_text(&self.repository.join("commondir")).unwrap_or_default());
        let packed = |name: &str| {
            let all = read_text(&shared.join("packed-refs"))?;
            all.lines()
                .find_map(|line| Some(line.strip_suffix(name)?.strip_suffix(' ')?.to_owned()))
        };

        let head = read_text(&self.repository.join("HEAD"))?;
        let commit = match head.strip_prefix("ref: ") {
            Some(name) if name.starts_with("refs/") && !name.contains("..") => {
                read_text(&shared.join(name)).or_else(|| packed(name))?
            }
            _ => head,
        };
        commit
            .get(..12)
            .filter(|short| short.bytes().all(|byte| byte.is_ascii_hexdigit()))
            .map(str::to_owned)
    }
}

/// Returns whether Git tracks any file at `root`, if there is a readable repository. It blocks on
/// the file system.
pub(crate) fn is_tracked(root: &Path) -> Option<bool> {
    tracks(root, &|_| true)
}

/// Returns whether Git tracks a file at `root` that `is_wanted`, which gets names relative to
/// `root`. Returns `None` if there is no readable repository. It blocks on the file system.
pub(super) fn tracks(root: &Path, is_wanted: &dyn Fn(&Path) -> bool) -> Option<bool> {
    let read_index = |root: &Path| {
        Ok(Checkout::around(root)
            .and_then(|it| Some((read(&it.repository.join("index"))?, it.directory))))
    };
    let (index, directory) = hang::within(root, hang::CHECK_TIMEOUT, read_index).ok()??;
    let root = normalize(&input::resolved(root));
    let prefix = root.strip_prefix(input::resolved(&directory)).ok()?;

    let is_match = |name: &Path| name.strip_prefix(prefix).is_ok_and(is_wanted);
    HASH_SIZES.into_iter().find_map(|size| search_index(&index, size, &is_match))
}

/// Returns whether an index has a matching path, or `None` if it is damaged or does not list all
/// files itself.
fn search_index(index: &[u8], hash_size: usize, is_match: &dyn Fn(&Path) -> bool) -> Option<bool> {
    let mut rest = index.strip_prefix(b"DIRC")?;
    let version = take_number(&mut rest).filter(|version| (2..=4).contains(version))?;
    let mut name = Vec::new();
    let mut is_found = false;

    for _ in 0..take_number(&mut rest)? {
        let left_before = rest.len();
        let flags =
            u16::from_be_bytes(*take(&mut rest, ATTRIBUTES_SIZE + hash_size + 2)?.last_chunk()?);
        if flags & HAS_MORE_FLAGS != 0 {
            take(&mut rest, 2)?;
        }

        // Version 4 stores how much of the previous name to drop, as a number of variable length.
        // The length of the whole name implies it.
        if version == 4 {
            while take(&mut rest, 1)?[0] & 0x80 != 0 {}
        }
        let stored = rest.iter().position(|byte| *byte == 0)?;
        let shared = usize::from(flags & NAME_LENGTH_MASK).checked_sub(stored)?;
        if shared > name.len() || shared + stored == 0 {
            return None;
        }
        name.truncate(shared);
        name.extend_from_slice(take(&mut rest, stored)?);
        is_found = is_found || is_match(Path::new(OsStr::from_bytes(&name)));

        let padding = if version == 4 { 1 } else { 8 - (left_before - rest.len()) % 8 };
        take(&mut rest, padding)?;
    }

    while rest.len() > hash_size {
        // A split index has most of its entries in another file.
        if take(&mut rest, 4)? == b"link" {
            return None;
        }
        let size = take_number(&mut rest)?;
        take(&mut rest, size as usize)?;
    }
    (rest.len() == hash_size).then_some(is_found)
}

fn take<'b>(rest: &mut &'b [u8], count: usize) -> Option<&'b [u8]> {
    let (taken, after) = rest.split_at_checked(count)?;
    *rest = after;
    Some(taken)
}

fn take_number(rest: &mut &[u8]) -> Option<u32> {
    Some(u32::from_be_bytes(*take(rest, 4)?.first_chunk()?))
}

fn read(path: &Path) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    safe_path::open_regular(path)
        .ok()?
        .take(limits::FILE_SIZE.max as u64)
        .read_to_end(&mut bytes)
        .ok()?;
    Some(bytes)
}

fn read_text(path: &Path) -> Option<String> {
    Some(String::from_utf8(read(path)?).ok()?.trim_end().to_owned())
}
