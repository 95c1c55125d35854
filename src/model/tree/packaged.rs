//! The file that `units package` installs beside a tree file.
//!
//! It has a digest of the packaged files that each service uses. The digest becomes a variable of
//! the service, so a changed file is deployed like any other change, by a daemon as well as by
//! native units.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Files;
use crate::plan::WorkerPlan;

pub const FILE: &str = "woodward-package.json";
/// Each package has a directory of its own in this one.
pub const PACKAGES: &str = "/usr/share";
pub const DIGEST_VARIABLE: &str = "WOODWARD_PACKAGED_FILES";

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Packaged {
    /// The digest of each service that uses packaged files, by path.
    pub digests: BTreeMap<String, String>,
    /// The pool of each child that restarts in turn, by path.
    pub pools: BTreeMap<String, String>,
}

impl Packaged {
    /// Reads the file that belongs to `tree`, if a package has installed that.
    pub fn read(tree: &Path, files: &Files) -> Option<Packaged> {
        let tree = std::path::absolute(tree).ok()?;
        let directory =
            tree.parent().filter(|directory| directory.parent() == Some(Path::new(PACKAGES)))?;
        serde_json::from_slice(&files.read(&directory.join(FILE)).ok()?).ok()
    }

    /// Adds the digests to the environments of the services.
    pub fn mark(&self, workers: &mut [WorkerPlan]) {
        for worker in workers {
            if let Some(digest) = self.digests.get(&worker.path) {
                Arc::make_mut(&mut worker.environment)
                    .push((DIGEST_VARIABLE.to_owned(), digest.clone()));
            }
        }
    }
}
