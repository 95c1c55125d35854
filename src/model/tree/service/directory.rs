//! Decides the working directory of a service, and what its relative paths refer to.

use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use crate::plan::instance::begins_with_argument;
use crate::tree::Options;
use crate::tree::expansion::variables::Variables;
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::Table;
use crate::util::input;
use crate::util::values::encoding;

/// Returns the default working directory of a tree, which is the directory of its `root` file.
/// Returns `None` if the services keep the directory that a unit, an image or a program has given
/// to woodward.
pub(in crate::tree) fn of_tree(
    vars: &Variables,
    root: &Table,
    options: &Options,
) -> Option<Arc<Path>> {
    if options.init || vars.is_embedded {
        return None;
    }

    let here = &vars.report.sources.file(root.span.file).dir;
    let mut directory =
        vars.relocation.as_ref().map_or_else(|| here.clone(), |moved| moved.destination(here));
    // An apply must not see a change because `../site.toml` was named from somewhere else.
    if directory.components().any(|part| part == Component::ParentDir) {
        directory = input::resolved(&directory);
    }

    let is_it = |trees: &PathBuf| input::resolved(trees) == input::resolved(&directory);
    if options.trees.iter().any(is_it) {
        return None;
    }
    Some(directory.components().as_path().into())
}

/// The working directory of one service.
pub(super) struct ServiceDirectory {
    /// The working directory. For a container, it is a path in the image.
    pub path: Option<PathBuf>,
    /// The tree's default, if it applies to this kind of child.
    pub of_tree: Option<Arc<Path>>,
    pub is_default: bool,
    is_in_container: bool,
}

impl ServiceDirectory {
    pub(super) fn read(settings: &DecodedTable, of_tree: Option<Arc<Path>>) -> ServiceDirectory {
        let is_proxy = ["container", "unit", "mount"].iter().any(|key| settings.get(key).is_some());
        let of_tree = of_tree.filter(|_| !is_proxy);
        let written = settings.text("working_directory").map(|text| encoding::to_path(&text));
        let is_default = written.is_none() && of_tree.is_some();

        let path = match (written, &of_tree) {
            (Some(written), Some(base)) if !begins_with_argument(&written) => {
                Some(base.join(written))
            }
            (Some(written), _) => Some(written),
            (None, base) => base.as_deref().map(Path::to_owned),
        };
        let is_in_container = settings.table("container").is_some();
        ServiceDirectory { path, of_tree, is_default, is_in_container }
    }

    /// Returns the file on the host that a path in one of the service's keys names.
    pub(super) fn resolve(&self, path: &str) -> PathBuf {
        let path = encoding::to_path(path);
        // An argument may be an absolute path, so only the instance can complete this one.
        let is_open = self.is_default && begins_with_argument(&path);

        // An empty path takes the place of a missing value, which has an error of its own.
        let is_missing = path.as_os_str().is_empty();

        match &self.path {
            Some(base) if !self.is_in_container && !is_open && !is_missing => base.join(path),
            _ => path,
        }
    }
}
