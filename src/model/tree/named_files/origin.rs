//! Notes where the files at a named path have come from, so that a refused rollback can say how to
//! get them back.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::git::Checkout;
use crate::plan::files::normalize;
use crate::util::input::hang;
use crate::util::sort::CollectMap;
use crate::util::values::encoding::{from_path, to_path};
use crate::util::values::shell_quote;

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Origin {
    /// The target of each symbolic link on the way to the path.
    links: BTreeMap<String, String>,
    /// The directory and the commit of the Git checkout that contains the path.
    checkout: Option<(String, String)>,
}

impl Origin {
    /// Returns the present origin of `path`, as far as it can be found out quickly.
    pub(super) fn of(path: &Path) -> Origin {
        let find = |path: &Path| {
            let link = |above: &Path| Some((from_path(above), from_path(&above.read_link().ok()?)));
            let checkout = Checkout::around(path)
                .and_then(|it| Some((from_path(&it.directory), it.commit()?)));
            let links = path.ancestors().filter_map(link).collect_map();
            Ok(Origin { links, checkout })
        };
        hang::within(path, hang::CHECK_TIMEOUT, find).unwrap_or_default()
    }

    pub(super) fn commit(&self) -> Option<&str> {
        self.checkout.as_ref().map(|(_, commit)| commit.as_str())
    }

    pub(super) fn is_known(&self) -> bool {
        *self != Origin::default()
    }

    /// Returns the absolute target of a link, so that its spelling does not matter.
    fn target(&self, link: &str) -> Option<PathBuf> {
        Some(normalize(&to_path(link).parent()?.join(to_path(self.links.get(link)?))))
    }

    /// Returns the targets of the links that are also on the way to `directory`.
    pub(super) fn targets_above(&self, directory: &Path) -> Vec<PathBuf> {
        let shared = self
            .links
            .keys()
            .filter(|link| normalize(directory).starts_with(normalize(&to_path(link))));
        shared.filter_map(|link| self.target(link)).collect()
    }

    pub(super) fn has_other_links(&self, other: &Origin) -> bool {
        self.links
            .keys()
            .any(|link| other.links.contains_key(link) && self.target(link) != other.target(link))
    }

    /// Returns whether a link or the commit is known to differ.
    pub(super) fn differs(&self, other: &Origin) -> bool {
        self.has_other_links(other) || self.has_same_commit(other) == Some(false)
    }

    /// Compares the commits, if both are known and belong to the same checkout.
    fn has_same_commit(&self, other: &Origin) -> Option<bool> {
        let (directory, commit) = self.checkout.as_ref()?;
        let (other_directory, other_commit) = other.checkout.as_ref()?;
        (directory == other_directory).then_some(commit == other_commit)
    }

    /// Returns the command that gives `path` this origin again, if a link or the commit has
    /// changed. `tree` is the tree file.
    pub(super) fn command_to_restore(&self, tree: &Path, path: &Path) -> Option<String> {
        let now = Origin::of(path);
        let quoted = |words: &[&str]| {
            shell_quote(&Vec::from_iter(words.iter().map(|word| (*word).to_owned())))
        };

        let is_switched = |(link, _): &(&String, &String)| {
            now.links.contains_key(*link) && now.target(link) != self.target(link)
        };
        if let Some((link, target)) = self.links.iter().find(is_switched) {
            let exists = hang::stat(&to_path(link).parent()?.join(to_path(target))).is_ok();
            return exists.then(|| quoted(&["ln", "-sfn", target, link]));
        }

        // A checkout above the whole project, such as one of a home directory, may not track these
        // files, and must not be reset.
        let (directory, commit) = self.checkout.as_ref()?;
        let is_above_project = tree.ancestors().skip(2).any(|above| above == to_path(directory));
        if self.has_same_commit(&now)? || is_above_project {
            return None;
        }
        // Unlike a checkout of the commit, this stays on the branch, so the next `git pull` works.
        let mut command = quoted(&["git", "-C", directory, "reset", "--keep", commit]);
        if hang::stat(&to_path(directory).join(".gitmodules")).is_ok() {
            command += " && ";
            command += &quoted(&["git", "-C", directory, "submodule", "update", "--recursive"]);
        }
        Some(command)
    }
}
