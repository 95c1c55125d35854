//! Decides whether the files on disk allow a rollback.
//!
//! A checksum cannot tell code from a cache, an upload or a build ID, so a difference alone refuses
//! nothing. What counts is the links, the commit, and what has become of the files that a later
//! release has changed. Output that was not rebuilt can look exactly like a cache, so the rollback
//! names the files that still differ.
//!
//! Every function here blocks on the file system.

use std::collections::HashSet;
use std::path::{Path, PathBuf};

use super::index::ChangedFile;
use super::origin::Origin;
use super::{ChangedPath, Recorded, git};
use crate::util::values::encoding::{from_path, to_path};

/// A revision after the target of a rollback.
pub(crate) struct LaterRelease {
    pub recorded: Recorded,
    /// Whether it has the target's tree files and variables, so that the named files are its whole
    /// change.
    pub changes_only_files: bool,
}

impl ChangedPath {
    fn has_tracked_difference(&self) -> bool {
        let names: HashSet<&Path> = self.files.iter().map(|file| file.name.as_path()).collect();
        git::tracks(&self.root, &|name| names.contains(name)) == Some(true)
    }
}

impl Recorded {
    /// Returns those of the `changed` paths that plainly do not have this revision's code.
    pub(crate) fn with_other_code(
        &self,
        changed: &[ChangedPath],
        later: &[LaterRelease],
    ) -> Vec<ChangedPath> {
        let restored: Vec<Vec<&Origin>> =
            later.iter().map(|it| self.restored(&it.recorded, changed)).collect();

        let has_other_code = |path: &&ChangedPath| {
            let Some((state, own)) =
                self.paths.get(&from_path(&path.root)).zip(self.files(&path.root))
            else {
                return true;
            };
            // `git revert` brings the code back under a new commit.
            let is_elsewhere = self.is_other_checkout(path)
                && !restored.iter().flatten().any(|origin| **origin == state.origin);
            if path.has_only_new_files() {
                let is_whole_change = later.iter().all(|it| it.changes_only_files);
                return is_elsewhere && is_whole_change && path.has_tracked_difference();
            }

            let is_all_lost = path.lost().count() == own.len();
            let is_gone = is_all_lost && path.files.iter().all(|file| file.now.is_none());
            if path.files.is_empty() || is_gone || is_elsewhere {
                return true;
            }

            let mut releases = later.iter().zip(&restored);
            releases.any(|(it, restored)| {
                self.still_has(it, path, &state.origin, is_all_lost, restored)
            })
        };
        changed.iter().filter(has_other_code).cloned().collect()
    }

    /// Returns whether `path`, which this revision had from `origin`, still has the code of a later
    /// release.
    fn still_has(
        &self,
        release: &LaterRelease,
        path: &ChangedPath,
        origin: &Origin,
        is_all_lost: bool,
        restored: &[&Origin],
    ) -> bool {
        let Some(theirs) = release.recorded.files(&path.root) else {
            return restored.is_empty()
                && !origin.is_known()
                && release.recorded.overlaps(&path.root);
        };
        let is_as_left = |file: &ChangedFile| file.now == theirs.get(&file.name).copied();

        if is_all_lost && path.files.iter().all(is_as_left) {
            true
        } else if !restored.is_empty() {
            false
        } else if release.changes_only_files {
            path.lost().any(|file| file.before != theirs.get(&file.name).copied())
        } else {
            let is_overwritten = path.lost().any(|file| file.now.is_some() && is_as_left(file));
            is_overwritten && (!origin.is_known() || self.has_moved(&path.root))
        }
    }

    /// Returns whether a link or Git shows that a changed path has another release, which data
    /// cannot cause.
    pub(crate) fn is_other_checkout(&self, path: &ChangedPath) -> bool {
        let Some(state) = self.paths.get(&from_path(&path.root)) else { return false };
        let now = Origin::of(&path.root);
        if state.origin.differs(&now) {
            return true;
        }
        let is_commit_unknown = state.origin.has_same_commit(&now).is_none();
        is_commit_unknown && path.has_tracked_difference()
    }

    /// Returns whether this release of the tree file `tree` has been put back in place of each
    /// `later` one.
    pub(crate) fn is_back_in_place_of(&self, later: &[&Recorded], tree: &Path) -> bool {
        // Releases in directories of their own never replace each other, and need not be read.
        let is_replaced_by = |other: &&Recorded| {
            self.paths.iter().any(|(path, own)| other.paths.get(path).is_some_and(|it| it != own))
        };
        if !later.iter().all(is_replaced_by) {
            return false;
        }

        let changed = self.changed(tree, &[]);
        let is_back = |other: &Recorded, root: PathBuf| {
            let was_overwritten =
                other.changed_since(self, &root).is_some_and(|it| it.lost().count() > 0);
            if self.has_moved_back(other, &root) {
                return true;
            }
            was_overwritten && changed.iter().all(|it| it.root != root || it.has_only_new_files())
        };
        !changed.iter().any(|path| self.is_other_checkout(path))
            && later.iter().all(|other| self.paths.keys().any(|path| is_back(other, to_path(path))))
    }

    /// Returns whether this is the `earlier` release once more. It is if it has the same files, or
    /// if it has the links and commits that the `running` release had left. A build rarely
    /// gives the same output twice.
    pub(crate) fn returns_to(&self, earlier: &Recorded, running: &Recorded) -> bool {
        let has_same_origin = self.has_origin() && !self.has_other_origin(earlier);
        self.digests() == earlier.digests()
            || (has_same_origin && running.has_other_origin(earlier))
    }

    /// Returns whether a link or the commit, which the `later` release had changed, is this
    /// revision's again.
    fn has_moved_back(&self, later: &Recorded, root: &Path) -> bool {
        let [Some(own), Some(theirs)] = [self, later].map(|it| it.paths.get(&from_path(root)))
        else {
            return false;
        };
        let now = Origin::of(root);
        theirs.origin.differs(&own.origin)
            && theirs.origin.differs(&now)
            && !own.origin.differs(&now)
    }

    /// Returns the origin of each path at which a change of the `later` release has been taken
    /// back.
    fn restored(&self, later: &Recorded, changed: &[ChangedPath]) -> Vec<&Origin> {
        let data = later.left_out();
        let mut restored = Vec::new();

        for (path, state) in &self.paths {
            let root = to_path(path);

            let here = changed.iter().filter(|it| it.root == root).flat_map(|it| &it.files);
            let differing: HashSet<&PathBuf> = here.map(|file| &file.name).collect();
            // A new file that has gone again may have been an upload, and data is never compared.
            let is_put_back = |file: &ChangedFile| {
                let is_data = data.iter().any(|it| root.join(&file.name).starts_with(it));
                file.before.is_some()
                    && !differing.contains(&file.name)
                    && (file.now.is_some() || !is_data)
            };

            if later.changed_since(self, &root).is_some_and(|it| it.files.iter().any(is_put_back))
                || self.has_moved_back(later, &root)
            {
                restored.push(&state.origin);
            }
        }
        restored
    }

    fn overlaps(&self, root: &Path) -> bool {
        self.paths
            .keys()
            .map(|path| to_path(path))
            .any(|own| own.starts_with(root) || root.starts_with(&own))
    }
}
