//! Visits the files at and below a named path. A service may own them, so the walk goes through
//! `safe_path`.

use std::collections::BTreeSet;
use std::fs::Metadata;
use std::io::{self, ErrorKind, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use crate::plan::files::{
    archived_from, has_data_name, has_db_name, is_disposable, is_litter, rotated_from,
};
use crate::safe_path::{self, Directory, Entry};
use crate::tree::describe_io_error;
use crate::util::input::hang;
use crate::util::input::limits::{NAMED_FILES, NAMED_SIZE, NESTING};
use crate::util::sort::StableSort;

/// How much of a `*.db` file is read to tell text from a database.
const TEXT_SAMPLE: u64 = 4096;

/// Returns whether a file is a database, a log or the like. It blocks on the file system.
pub fn is_data(path: &Path) -> bool {
    has_data_name(path) || has_db_name(path) && !is_plain_text(path)
}

/// An empty file does not count, because SQLite's is empty until its first write.
fn is_plain_text(path: &Path) -> bool {
    let mut start = Vec::new();
    let read =
        safe_path::open_regular(path).and_then(|it| it.take(TEXT_SAMPLE).read_to_end(&mut start));
    read.is_ok() && !start.is_empty() && !start.contains(&0)
}

/// The paths that are not code, even if they are in a named directory.
#[derive(Debug, Default)]
pub struct LeftOut {
    /// The absolute paths, both as they are written and without symbolic links.
    pub paths: BTreeSet<PathBuf>,
    /// Whether archived logs and their manifests count as code, as they do in the digests of
    /// release 0.5.
    pub(crate) counts_archives: bool,
}

impl LeftOut {
    /// Resolves the paths. It blocks on the file system.
    pub fn new(paths: Vec<PathBuf>) -> LeftOut {
        let resolve = |path: &PathBuf| {
            hang::within(path, hang::CHECK_TIMEOUT, |path| {
                safe_path::resolve(path).map(|it| it.path())
            })
            .ok()
        };
        let resolved: Vec<PathBuf> = paths.iter().filter_map(resolve).collect();
        LeftOut { paths: paths.into_iter().chain(resolved).collect(), counts_archives: false }
    }

    /// Returns whether an entry of a named directory is left out. It blocks on the file system.
    pub(crate) fn has(&self, path: &Path) -> bool {
        let is_rotated = || rotated_from(path).is_some_and(|log| self.paths.contains(&log));
        let is_log =
            |log: PathBuf| self.paths.contains(&log) || has_data_name(&log) || has_db_name(&log);
        let is_archive = || !self.counts_archives && archived_from(path).is_some_and(is_log);
        self.paths.contains(path)
            || is_data(path)
            || is_litter(path)
            || is_rotated()
            || is_archive()
    }
}

/// What a walk has come to. Symbolic links have been followed.
#[cfg_attr(
    not(feature = "full"),
    allow(dead_code, reason = "only a copy to another host needs directories")
)]
pub enum Found<'a> {
    File(&'a Entry, &'a Metadata),
    Directory {
        about: &'a Metadata,
        is_link: bool,
    },
    /// Data, version control, a socket, a link that leads nowhere, or the like. Caches are not
    /// reported.
    Other,
}

type Visit<'v> = &'v mut dyn FnMut(&Path, Found<'_>) -> io::Result<()>;

/// Calls `visit` for `root` and everything below it, in the order of their paths relative to
/// `root`. Returns whether `root` exists. It blocks on the file system.
pub fn walk(root: &Path, left_out: &LeftOut, visit: Visit<'_>) -> io::Result<bool> {
    let entry = match safe_path::resolve(root) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        entry => entry?,
    };
    let about = match entry.metadata() {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(false),
        about => about?,
    };

    let mut walker =
        Walker { left_out, visit, above: Vec::new(), name: PathBuf::new(), entries: 0, bytes: 0 };
    let walked = if about.is_dir() {
        safe_path::directory(root, None).and_then(|directory| walker.directory(&directory, false))
    } else {
        walker.file(&entry, about)
    };

    // A failure leaves the walker at the path that has caused it.
    walked.map(|()| true).map_err(|error| {
        if walker.name.as_os_str().is_empty() || safe_path::is_refusal(&error) {
            return error;
        }
        io::Error::other(format!("{}: {}", walker.name.display(), describe_io_error(&error)))
    })
}

struct Walker<'a, 'v> {
    left_out: &'a LeftOut,
    visit: Visit<'v>,
    /// The device and inode of each directory on the way.
    above: Vec<(u64, u64)>,
    /// The current path, relative to the root.
    name: PathBuf,
    entries: usize,
    bytes: usize,
}

impl Walker<'_, '_> {
    fn file(&mut self, entry: &Entry, about: &Metadata) -> io::Result<()> {
        NAMED_SIZE.add(&mut self.bytes, usize::try_from(about.len()).unwrap_or(usize::MAX))?;
        (self.visit)(&self.name, Found::File(entry, about))
    }

    fn directory(&mut self, directory: &Directory, is_link: bool) -> io::Result<()> {
        let about = directory.metadata();
        if self.above.contains(&(about.dev(), about.ino())) {
            return (self.visit)(&self.name, Found::Other);
        }
        NESTING.check(self.above.len())?;
        (self.visit)(&self.name, Found::Directory { about, is_link })?;

        let mut names = directory.read_names()?;
        names.stable_sort();
        NAMED_FILES.add(&mut self.entries, names.len())?;

        self.above.push((about.dev(), about.ino()));
        for name in names.iter().filter(|name| !is_disposable(Path::new(name))) {
            self.name.push(name);
            self.entry(directory, name)?;
            self.name.pop();
        }
        self.above.pop();
        Ok(())
    }

    fn entry(&mut self, directory: &Directory, name: &std::ffi::OsStr) -> io::Result<()> {
        if self.left_out.has(&directory.path().join(name)) {
            return (self.visit)(&self.name, Found::Other);
        }

        let mut entry = directory.locate(name)?;
        let is_link = entry.exists() && entry.metadata()?.is_symlink();
        if is_link {
            match directory.resolve(name) {
                Ok(target) if !self.left_out.paths.contains(&target.path()) => entry = target,
                Err(error) if !leads_nowhere(&error) => return Err(error),
                _ => return (self.visit)(&self.name, Found::Other),
            }
        }

        match entry.metadata() {
            Ok(about) if about.is_file() => self.file(&entry, about),
            Ok(about) if about.is_dir() => self.directory(&directory.subdirectory(name)?, is_link),
            Err(error) if !leads_nowhere(&error) => Err(error),
            _ => (self.visit)(&self.name, Found::Other),
        }
    }
}

fn leads_nowhere(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENOTDIR | libc::ELOOP))
}
