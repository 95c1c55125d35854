//! Finds the services that inherit woodward's working directory after a deploy has left that
//! directory behind.
//!
//! A process keeps its directory when a link to it is switched. A restart of such a service
//! therefore starts the earlier release again. A service with the default directory has the opposite
//! surprise: its next start follows the link, and leaves its data behind.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Formatter};
use std::path::{Path, PathBuf};

use woodward_host::os::procfs;
use woodward_model::safe_path;
use woodward_model::tree::syntax::head::literal_tree_id;
use woodward_model::util::input;

use crate::plans::running_plan::WorkerRef;

pub(super) const REMEDY: &str =
    "to load the new code, set working_directory = \"${dir}\" and run woodward apply";

pub(super) const WARNING_OF_MOVE: &str = "the next start runs in the new directory, without the files that were written to the old one; \
     move those out of the release, or set working_directory to the directory that has them";

/// What has become of woodward's working directory.
pub(super) enum LeftBehind {
    Replaced { here: PathBuf, by: PathBuf },
    Deleted,
}

impl LeftBehind {
    /// Returns whether a service of the tree file `file` inherits the directory, and may load code
    /// through it.
    pub(super) fn affects(&self, worker: &WorkerRef, file: &Path) -> bool {
        let inherits = worker.working_directory.is_none()
            && worker.container.is_none()
            && worker.unit.is_none();
        let beside_tree = file.parent().unwrap_or(file).to_string_lossy();
        let is_anchored =
            || worker.command.to_argv().iter().any(|word| word.contains(&*beside_tree));
        // A directory that has been deleted need not have been a release.
        let is_release = matches!(self, LeftBehind::Replaced { .. }) || !worker.files.is_empty();

        inherits && !worker.oneshot && is_release && !is_anchored()
    }
}

impl Display for LeftBehind {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str("woodward's own working directory is ")?;
        match self {
            LeftBehind::Replaced { here, by } => {
                write!(f, "{}, which {} has replaced", here.display(), by.display())
            }
            LeftBehind::Deleted => f.write_str("a directory that has been deleted"),
        }
    }
}

/// Returns the directory that has taken the place of `here`, if `here` is in another release of the
/// tree.
fn successor(here: &Path, file: &Path) -> Option<PathBuf> {
    // The shell has entered the directory through a link, which leads to a sibling of it now.
    let entered = std::env::var_os("PWD")
        .map(PathBuf::from)
        .filter(|it| it.ancestors().any(Path::is_symlink));
    let entered = entered.map(|it| input::resolved(&it));
    if let Some(sibling) = entered.filter(|it| it != here && it.parent() == here.parent()) {
        return Some(sibling);
    }

    // systemd sets no `PWD`.
    successor_by_copy(here, file)
}

/// Like [`successor`], but recognizes an earlier release by its own copy of the tree file.
fn successor_by_copy(here: &Path, file: &Path) -> Option<PathBuf> {
    let file = input::resolved(file.parent()?).join(file.file_name()?);
    let shared = here.ancestors().find(|above| file.starts_with(above))?;
    let mut own = here.strip_prefix(shared).ok()?.components();
    let release = shared.join(own.next()?);

    let mut to_file = file.strip_prefix(shared).ok()?.components();
    let current = shared.join(to_file.next()?);
    let copy = release.join(to_file.as_path());
    let has_copy = safe_path::metadata(&copy).is_ok_and(|it| it.is_file())
        && input::resolved(&copy) != input::resolved(&file)
        && literal_tree_id(&copy) == literal_tree_id(&file);

    has_copy.then(|| current.join(own.as_path()).components().collect())
}

/// Returns whether a deploy of the tree file `file` has left woodward's working directory behind.
/// It blocks on the file system.
pub(super) fn find(file: &Path) -> Option<LeftBehind> {
    let Ok(here) = std::env::current_dir() else { return Some(LeftBehind::Deleted) };
    successor(&here, file).map(|by| LeftBehind::Replaced { here, by })
}

/// Returns the `services` whose process is still in an earlier release of the tree file `file`,
/// grouped by a clause that names both directories. It blocks on the file system.
pub(super) fn find_services(
    file: &Path,
    services: &[(String, i32)],
) -> BTreeMap<String, Vec<String>> {
    let mut found: BTreeMap<String, Vec<String>> = BTreeMap::new();
    if !file.ancestors().skip(1).any(Path::is_symlink) {
        return found;
    }

    let mut successors: BTreeMap<PathBuf, Option<PathBuf>> = BTreeMap::new();
    for (path, pid) in services {
        let Some(here) = procfs::of(*pid).link("cwd") else { continue };
        let by = successors.entry(here.clone()).or_insert_with(|| successor_by_copy(&here, file));
        if let Some(by) = by {
            let (here, by) = (here.display(), by.display());
            let change = format!("the working directory is {here}, which {by} has replaced");
            found.entry(change).or_default().push(path.clone());
        }
    }
    found
}
