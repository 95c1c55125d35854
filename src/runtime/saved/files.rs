//! The files `TREE.saved.json` in the state directory.
//!
//! They are not in the history directory, because that is named after the daemon's first tree,
//! which changes when a tree is added. They are not beside the tree file, because a deployment
//! replaces that directory.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::statfs::{TMPFS_MAGIC, statfs};
use woodward_model::util::atomic_file;
use woodward_model::util::fstab::BareMounts;
use woodward_model::util::input::{self, READ_TIMEOUT, hang};
use woodward_model::util::report::{Code, Failure};

use super::{Decisions, SUFFIX};

pub(super) const HINT: &str =
    "set state_directory to a writable directory on a disk, and restart woodward";

/// Returns the state directory. The history is in `STATE/ID`, or with `--state` in
/// `STATE/ID/history`.
pub(super) fn directory(history: &Path, run: &Path) -> Option<PathBuf> {
    let parent = history.parent()?;
    let is_beside_run = history.ends_with("history") && run.parent() == Some(parent);
    Some(if is_beside_run { parent.parent()? } else { parent }.to_owned())
}

/// Returns the file with the decisions of a tree.
pub(super) fn file(directory: &Path, tree: &str) -> PathBuf {
    directory.join(format!("{tree}{SUFFIX}"))
}

/// Returns the decisions of a tree. There are none if its file does not exist.
pub(super) fn read(directory: &Path, tree: &str) -> io::Result<Decisions> {
    match input::read(&file(directory, tree)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Decisions::new()),
        json => Ok(serde_json::from_slice(&json?)?),
    }
}

/// Returns the trees that have a file.
pub(super) fn trees(directory: &Path) -> io::Result<Vec<String>> {
    let tree = |file: PathBuf| Some(file.file_name()?.to_str()?.strip_suffix(SUFFIX)?.to_owned());
    match input::list(directory) {
        Err(error)
            if matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory) =>
        {
            Ok(Vec::new())
        }
        files => Ok(files?.into_iter().filter_map(tree).collect()),
    }
}

/// Returns what the file of a tree contains, or `None` if the tree needs no file.
pub(super) fn encode(decisions: &Decisions) -> Option<Arc<[u8]>> {
    (!decisions.is_empty())
        .then(|| format!("{:#}\n", serde_json::json!(decisions)).into_bytes().into())
}

/// Fails if the directory would not keep a file over a reboot.
pub(super) async fn check(directory: &Path) -> Result<(), Failure> {
    let owned = directory.to_owned();
    let paths = [directory];
    let work = hang::in_background("save", &paths, move || require_disk(&owned));
    let result =
        tokio::time::timeout(READ_TIMEOUT, work).await.unwrap_or_else(|_| Err(hang::timed_out()));

    result.map_err(|error| {
        Failure::new(Code::Failed, format!("{} cannot be used: {error}", directory.display()))
            .hint(HINT)
    })
}

/// Fails if the disk would refuse these decisions of a tree now.
pub(super) async fn probe(
    directory: &Path,
    tree: &str,
    decisions: &Decisions,
) -> Result<(), Failure> {
    let file = file(directory, tree);
    let (owned, json) = (file.clone(), encode(decisions).unwrap_or_default());
    let paths = [directory];
    let work = hang::in_background("save", &paths, move || atomic_file::probe(&owned, &json));
    let result =
        tokio::time::timeout(READ_TIMEOUT, work).await.unwrap_or_else(|_| Err(hang::timed_out()));

    result.map_err(|error| {
        Failure::new(Code::Failed, format!("{} cannot be written: {error}", file.display()))
            .hint("fix that error, and repeat the command")
    })
}

/// Returns the mount point above the directory that `/etc/fstab` lists and that has nothing mounted.
pub(super) fn bare_mount(directory: &Path) -> Option<PathBuf> {
    BareMounts::read().above(directory).map(|point| point.path.clone())
}

pub(super) fn describe_unmounted(point: &Path) -> String {
    format!("the file system of the state directory is not mounted at {}", point.display())
}

pub(super) fn require_disk(directory: &Path) -> io::Result<()> {
    if let Some(point) = bare_mount(directory) {
        return Err(io::Error::other(describe_unmounted(&point)));
    }

    // The disk may have been full when woodward started.
    atomic_file::create_directory(directory, 0o700)?;
    if statfs(directory)?.filesystem_type() == TMPFS_MAGIC {
        Err(io::Error::other("it is on tmpfs, which does not survive a reboot"))
    } else {
        Ok(())
    }
}
