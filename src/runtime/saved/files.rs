//! The files `TREE.saved.json` in the state directory.
//!
//! They are not in the history directory, because that is named after the daemon's first tree, which changes
//! when a tree is added. They are not beside the tree file, because a deployment replaces that directory.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use nix::sys::statfs::{TMPFS_MAGIC, statfs};

use super::Decisions;
use crate::util::atomic_file;
use crate::util::input::{self, READ_TIMEOUT, hang};
use crate::util::report::{Code, Failure};

const SUFFIX: &str = ".saved.json";
pub(super) const HINT: &str = "set state_directory to a writable directory on a disk, and restart woodward";

/// Returns the state directory. The history is in `STATE/ID`, or with `--state` in `STATE/ID/history`.
pub(super) fn directory(history: &Path, run: &Path) -> Option<PathBuf> {
    let parent = history.parent()?;
    let is_beside_run = history.ends_with("history") && run.parent() == Some(parent);
    Some(if is_beside_run { parent.parent()? } else { parent }.to_owned())
}

/// Returns the decisions of each tree, and the reason for each tree whose file cannot be read.
pub(super) fn read_all(directory: &Path) -> (BTreeMap<String, Decisions>, BTreeMap<String, String>) {
    let (mut read, mut unreadable) = (BTreeMap::new(), BTreeMap::new());
    for file in input::list(directory).unwrap_or_default() {
        let name = file.file_name().and_then(|name| name.to_str());
        let Some(tree) = name.and_then(|name| name.strip_suffix(SUFFIX)) else { continue };
        match input::read(&file).and_then(|json| Ok(serde_json::from_slice::<Decisions>(&json)?)) {
            Ok(decisions) => drop(read.insert(tree.to_owned(), decisions)),
            Err(error) => drop(unreadable.insert(tree.to_owned(), format!("{}: {error}", file.display()))),
        }
    }
    (read, unreadable)
}

/// Replaces the decisions of a tree. When this returns, they survive a power failure.
pub(super) async fn write(directory: &Path, tree: &str, decisions: &Decisions) -> Result<(), Failure> {
    let json = (!decisions.is_empty()).then(|| format!("{:#}\n", serde_json::json!(decisions)));
    let file = directory.join(format!("{tree}{SUFFIX}"));
    in_directory(directory, move |directory| {
        match &json {
            Some(json) => {
                require_disk(directory)?;
                replace(&file, json)?;
            }
            None => match fs::remove_file(&file) {
                Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
                _ => {}
            },
        }
        File::open(directory)?.sync_all()
    })
    .await
}

/// Fails if the directory would not keep a file over a reboot.
#[cfg(feature = "full")]
pub(super) async fn check(directory: &Path) -> Result<(), Failure> {
    in_directory(directory, require_disk).await
}

fn require_disk(directory: &Path) -> io::Result<()> {
    match statfs(directory)?.filesystem_type() == TMPFS_MAGIC {
        true => Err(io::Error::other("it is on tmpfs, which does not survive a reboot")),
        false => Ok(()),
    }
}

fn replace(file: &Path, text: &str) -> io::Result<()> {
    let temporary = file.with_extension("new");
    let mut new = File::options()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(atomic_file::PRIVATE)
        .open(&temporary)?;
    let replaced = new
        .write_all(text.as_bytes())
        .and_then(|()| new.sync_all())
        .and_then(|()| fs::rename(&temporary, file));
    replaced.inspect_err(|_| drop(fs::remove_file(&temporary)))
}

async fn in_directory(
    directory: &Path,
    call: impl Fn(&Path) -> io::Result<()> + Clone + Send + 'static,
) -> Result<(), Failure> {
    let (owned, paths) = (directory.to_owned(), [directory]);
    let work = hang::in_background("save", &paths, move || call(&owned));
    let result = tokio::time::timeout(READ_TIMEOUT, work).await.unwrap_or_else(|_| Err(hang::timed_out()));
    result.map_err(|error| {
        Failure::new(Code::Failed, format!("{} cannot be used: {error}", directory.display())).hint(HINT)
    })
}
