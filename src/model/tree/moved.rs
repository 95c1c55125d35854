//! Refuses a tree file from another directory if the move itself would change a service.
//!
//! A second checkout has the code of a site but not its data. The new file is therefore read twice:
//! where it is, and below [`VIRTUAL_ROOT`]. Every path that follows from the file's location then
//! begins with that prefix, whichever key or default it comes from, and an absolute path does not.

use std::collections::HashMap;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use super::syntax::files::Overlay;
use super::syntax::head::follow_pointer;
use super::{Files, Options, read_without_keys};
use crate::plan::files::{SEPARATORS, normalize};
use crate::plan::{WorkerPlan, diff, for_each_string};
use crate::safe_path;
use crate::util::diagnostic::source::directory;
use crate::util::input::{self, hang};
use crate::util::report::{Code, Failure};
use crate::util::values::encoding::{from_path, to_path};
use crate::util::values::list_first;

const VIRTUAL_ROOT: &str = "/.woodward-moved";
/// A refusal names at most this many services.
const MAX_NAMED: usize = 5;

/// Fails if a service of the valid tree file `new` would be different if that file were in the
/// directory of the file `old`. `remedy` says how to move the tree on purpose. It blocks on the
/// file system.
pub fn check(old: &Path, new: &Path, options: &Options, remedy: &str) -> Result<(), Failure> {
    let [old, new] = [old, new].map(follow_pointer);
    let places = Move { from: directory(&old), to: input::resolved(&directory(&new)) };
    if is_same_file(&places.from, &places.to) {
        return Ok(());
    }

    let file = places.to.join(new.file_name().unwrap_or_default());
    let read = |file: &Path, files| {
        read_without_keys(file, &Options { files, ..options.clone() }).plan.map(|it| it.workers)
    };
    let real = read(&file, Files::default());
    let marked = read(&to_virtual(&file), Files::default().overlaid(Arc::new(VirtualRoot)));

    let changed = match real.zip(marked) {
        Some((real, marked)) => places.changed_services(real, marked),
        // The file of another tool, such as a Procfile, can only be converted where it is.
        None => vec!["its services".to_owned()],
    };
    if changed.is_empty() {
        return Ok(());
    }

    let message = format!(
        "cannot apply {}: the tree runs from {}, and another directory would change {}; nothing was changed",
        new.display(),
        places.from.display(),
        list_first(&changed, MAX_NAMED)
    );
    Err(Failure::new(Code::Config, message)
        .hint(format!("update {} and apply that file; to move the tree, {remedy}", old.display())))
}

/// The directories of a tree file. `to` has no symbolic links.
struct Move {
    from: PathBuf,
    to: PathBuf,
}

impl Move {
    /// Describes each service that depends on the directory, with the keys through which it does.
    fn changed_services(&self, real: Vec<WorkerPlan>, marked: Vec<WorkerPlan>) -> Vec<String> {
        let mut marked: HashMap<String, WorkerPlan> =
            marked.into_iter().map(|worker| (worker.path.clone(), worker)).collect();

        let mut changed = Vec::new();
        for real in real {
            let Some(mut marked) = marked.remove(&real.path) else {
                changed.push(real.path);
                continue;
            };
            self.unmark_worker(&mut marked);

            let mut keys: Vec<String> =
                diff::worker(&real, &marked).into_iter().map(|change| change.key).collect();
            // Both readings have the values of the new file, so only its path shows the move.
            if marked.environment_files.iter().any(|file| file.path.starts_with(VIRTUAL_ROOT)) {
                keys.push("environment_file".to_owned());
            }
            if !keys.is_empty() {
                changed.push(format!("{} ({})", real.path, keys.join(", ")));
            }
        }
        changed
    }

    fn unmark_worker(&self, worker: &mut WorkerPlan) {
        for_each_string(worker, &mut |text| *text = self.unmark(text));
        for (_, value) in Arc::make_mut(&mut worker.environment) {
            *value = self.unmark(value);
        }

        let named = worker.files.iter_mut().map(|file| &mut file.path);
        for path in named.chain(worker.environment_files.iter_mut().map(|file| &mut file.path)) {
            *path = to_path(&self.unmark(&from_path(path)));
        }
    }

    /// Removes the prefix from each path in `text` that leads to the same file from both
    /// directories.
    fn unmark(&self, text: &str) -> String {
        let to = from_path(&self.to);
        let mut pieces = text.split(VIRTUAL_ROOT);
        let mut unmarked = pieces.next().unwrap_or_default().to_owned();

        for piece in pieces {
            // The name of the directory itself may contain a separator.
            let known = if piece.starts_with(&to) { to.len() } else { 0 };
            let end = piece[known..].find(SEPARATORS).map_or(piece.len(), |at| known + at);
            let path = to_path(&piece[..end]);
            if !is_same_file(&self.counterpart(&path), &path) {
                unmarked.push_str(VIRTUAL_ROOT);
            }
            unmarked.push_str(piece);
        }
        unmarked
    }

    /// Returns the path that is to the old directory what `path` is to the new one.
    fn counterpart(&self, path: &Path) -> PathBuf {
        let mut base = self.from.clone();
        for above in self.to.ancestors() {
            if let Ok(rest) = path.strip_prefix(above) {
                return base.join(rest);
            }
            base.push(Component::ParentDir);
        }
        base
    }
}

/// Returns whether two paths lead to the same file, or will when it is created.
fn is_same_file(one: &Path, other: &Path) -> bool {
    let identity = |path: &Path| {
        path.ancestors().find_map(|above| {
            let about = hang::within(above, hang::CHECK_TIMEOUT, safe_path::metadata).ok()?;
            Some((about.dev(), about.ino(), normalize(path.strip_prefix(above).ok()?)))
        })
    };
    one == other || identity(one).is_some_and(|own| identity(other) == Some(own))
}

/// Shows the whole file system below [`VIRTUAL_ROOT`] too.
#[derive(Debug)]
struct VirtualRoot;

impl Overlay for VirtualRoot {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        safe_path::read(&to_real(path))
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let entries = input::list(&to_real(dir))?;
        Ok(entries.iter().filter_map(|entry| Some(dir.join(entry.file_name()?))).collect())
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        let resolved = input::resolved(&to_real(path));
        if path.starts_with(VIRTUAL_ROOT) { to_virtual(&resolved) } else { resolved }
    }
}

fn to_virtual(real: &Path) -> PathBuf {
    Path::new(VIRTUAL_ROOT).join(real.strip_prefix("/").unwrap_or(real))
}

fn to_real(path: &Path) -> PathBuf {
    Path::new("/").join(path.strip_prefix(VIRTUAL_ROOT).unwrap_or(path))
}
