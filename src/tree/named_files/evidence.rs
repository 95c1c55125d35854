//! Decides whether the files on disk allow a rollback.
//!
//! A checksum cannot tell code from a cache, an upload or a build ID, so a difference alone refuses nothing.
//! What counts is the links, the commit, and what has become of the files that a later release has changed.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use super::index::ChangedFile;
use super::origin::Origin;
use super::{ChangedPath, Recorded};
use crate::util::values::encoding::{from_path, to_path};

/// A revision after the target of a rollback.
pub(crate) struct LaterRelease {
    pub recorded: Recorded,
    /// Whether it has the target's tree files and variables, so that the named files are its whole change.
    pub changes_only_files: bool,
}

impl Recorded {
    /// Returns those of the `changed` paths that plainly do not have this revision's code. It blocks on the
    /// file system.
    pub(crate) fn with_other_code(
        &self,
        changed: &[ChangedPath],
        later: &[LaterRelease],
    ) -> Vec<ChangedPath> {
        let restored: Vec<Vec<&Origin>> =
            later.iter().map(|it| self.restored(&it.recorded, changed)).collect();

        let has_other_code = |path: &&ChangedPath| {
            let Some((state, own)) = self.paths.get(&from_path(&path.root)).zip(self.files(&path.root))
            else {
                return true;
            };
            let lost: Vec<&ChangedFile> = path.files.iter().filter(|file| file.before.is_some()).collect();
            let is_all_lost = lost.len() == own.len();
            if path.files.is_empty() || is_all_lost && path.files.iter().all(|file| file.now.is_none()) {
                return true;
            }

            // `git revert` brings the code back under a new commit.
            if self.has_moved(&path.root) && !restored.iter().flatten().any(|origin| **origin == state.origin)
            {
                return true;
            }

            later.iter().zip(&restored).any(|(release, restored)| {
                let Some(theirs) = release.recorded.files(&path.root) else {
                    return restored.is_empty()
                        && !state.origin.is_known()
                        && release.recorded.overlaps(&path.root);
                };
                let in_release = |file: &ChangedFile| theirs.get(&file.name).copied();

                if is_all_lost && path.files.iter().all(|file| file.now == in_release(file)) {
                    true
                } else if !restored.is_empty() {
                    false
                } else if release.changes_only_files {
                    lost.iter().any(|file| file.before != in_release(file))
                } else {
                    let has_own_origin = state.origin.is_known() && !self.has_moved(&path.root);
                    !has_own_origin
                        && lost.iter().any(|file| file.now.is_some() && file.now == in_release(file))
                }
            })
        };
        changed.iter().filter(|path| !path.has_only_new_files()).filter(has_other_code).cloned().collect()
    }

    /// Returns the origin of each path at which a change of the `later` release has been taken back.
    fn restored(&self, later: &Recorded, changed: &[ChangedPath]) -> Vec<&Origin> {
        let data = later.left_out();
        let mut origins = Vec::new();

        for (path, state) in &self.paths {
            let root = to_path(path);
            let was_moved = later.paths.get(path).is_some_and(|theirs| theirs.origin.differs(&state.origin));

            let here = changed.iter().filter(|it| it.root == root).flat_map(|it| &it.files);
            let differing: HashSet<&PathBuf> = here.map(|file| &file.name).collect();
            // A new file that has gone again may have been an upload, and data is never compared.
            let is_put_back = |file: &ChangedFile| {
                let is_data = data.iter().any(|it| root.join(&file.name).starts_with(it));
                file.before.is_some() && !differing.contains(&file.name) && (file.now.is_some() || !is_data)
            };

            if was_moved && !self.has_moved(&root)
                || later.changed_since(self, &root).is_some_and(|it| it.files.iter().any(is_put_back))
            {
                origins.push(&state.origin);
            }
        }
        origins
    }

    fn overlaps(&self, root: &Path) -> bool {
        self.paths.keys().map(|path| to_path(path)).any(|own| own.starts_with(root) || root.starts_with(&own))
    }
}
