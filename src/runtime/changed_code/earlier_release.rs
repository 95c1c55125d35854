//! Finds the services that inherit woodward's working directory after a deploy has left that directory behind.
//!
//! A process keeps its directory when a link to it is switched. A restart of such a service therefore starts
//! the earlier release again.

use std::path::{Path, PathBuf};

use super::{ChangedCode, scripts};
use crate::runtime::running_plan::WorkerRef;
use crate::safe_path;
use crate::tree::head::literal_tree_id;
use crate::util::input;

const REMEDY: &str = "to load the new code, set working_directory = \"${dir}\" and run woodward apply";

/// Returns whether a service may load its code through the directory that it inherits.
fn depends_on_directory(worker: &WorkerRef, beside_tree: &str) -> bool {
    let command = worker.command.to_argv();
    let mut paths = scripts(&command);
    paths.extend(command.first().filter(|program| program.contains('/')).cloned());

    let is_here = |path: &String| !path.starts_with('/') && safe_path::metadata(Path::new(path)).is_ok();
    let is_anchored = command.iter().any(|word| word.contains(beside_tree));
    paths.iter().any(is_here) || !worker.files.is_empty() && !is_anchored
}

/// Returns the directory that has taken the place of `here`, if `here` is in another release of the tree.
fn successor(here: &Path, file: &Path) -> Option<PathBuf> {
    // The shell has entered the directory through a link, which leads to a sibling of it now.
    let entered =
        std::env::var_os("PWD").map(PathBuf::from).filter(|it| it.ancestors().any(Path::is_symlink));
    let entered = entered.map(|it| input::resolved(&it));
    if let Some(sibling) = entered.filter(|it| it != here && it.parent() == here.parent()) {
        return Some(sibling);
    }

    // systemd sets no `PWD`, but an earlier release also shows by its own copy of the tree file.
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

/// Returns those of the services of the tree file `file` that run in an earlier release. It blocks on the file
/// system.
pub(super) fn find(file: &Path, services: &[WorkerRef]) -> Option<ChangedCode> {
    let change = match std::env::current_dir() {
        Ok(here) => format!("{}, which {} has replaced", here.display(), successor(&here, file)?.display()),
        Err(_) => "a directory that has been deleted".to_owned(),
    };

    let beside_tree = file.parent()?.to_string_lossy();
    let affected = services.iter().filter(|worker| depends_on_directory(worker, &beside_tree));
    let paths: Vec<String> = affected.map(|worker| worker.path.to_string()).collect();

    let change = format!("woodward's own working directory is {change}");
    (!paths.is_empty()).then(|| ChangedCode { paths, change, remedy: Some(REMEDY.to_owned()) })
}
