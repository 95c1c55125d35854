//! Keeps the named files that a copy replaces, so that `rollback -H` can bring them back.
//!
//! | File in `.woodward-kept/HASH-OF-THE-PATH`, beside the tree file | Contents |
//! |---|---|
//! | `DIGEST.json` | The files that had this digest |
//! | `copied` | The names that were ever copied, if the path contains the tree file |

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Listing;
use crate::plan::files::KEPT_DIRECTORY;
use crate::util::atomic_file::{self, PRIVATE};
use crate::util::input;
use crate::util::sort::CollectMap;
use crate::util::values::encoding::{from_path, to_path};
use crate::util::values::fnv1a;

/// How many earlier states of a path are kept.
const COUNT: usize = 5;

/// The earlier states of one named path.
#[derive(Debug)]
pub(in crate::control::hosts) struct Kept(PathBuf);

#[derive(Serialize, Deserialize)]
struct Stored {
    listing: Listing,
    left_out: Vec<String>,
}

impl Kept {
    pub(in crate::control::hosts) fn of(tree_file: &Path, named: &Path) -> Kept {
        let name = format!("{:016x}", fnv1a(from_path(named).bytes()));
        Kept(tree_file.with_file_name(KEPT_DIRECTORY).join(name))
    }

    fn file(&self, digest: u64) -> PathBuf {
        self.0.join(format!("{digest:016x}.json"))
    }

    /// Returns the files that had this digest, and the paths that were left out then.
    pub(in crate::control::hosts) fn read(&self, digest: u64) -> Option<(Listing, Vec<PathBuf>)> {
        let stored: Stored = serde_json::from_str(&input::read_recording(&self.file(digest)).ok()?).ok()?;
        Some((stored.listing, stored.left_out.iter().map(|path| to_path(path)).collect()))
    }

    /// Stores files, and drops the oldest ones.
    pub(super) fn add(&self, digest: u64, listing: Listing, left_out: &BTreeSet<PathBuf>) -> io::Result<()> {
        let stored = Stored { listing, left_out: left_out.iter().map(|path| from_path(path)).collect() };
        atomic_file::create_directory(&self.0, 0o700)?;
        atomic_file::replace(&self.file(digest), serde_json::to_vec(&stored)?, PRIVATE)?;

        let files = input::list(&self.0)?.into_iter().filter(|file| file.extension().is_some());
        let by_age: BTreeMap<_, _> =
            files.filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file))).collect_map();
        by_age.values().rev().skip(COUNT).try_for_each(fs::remove_file)
    }

    pub(super) fn copied(&self) -> BTreeSet<PathBuf> {
        let list = input::read_recording(&self.0.join("copied")).ok();
        list.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
    }

    pub(super) fn add_copied(&self, listing: &Listing) -> io::Result<()> {
        let mut names = self.copied();
        names.extend(listing.names().cloned());
        atomic_file::replace(&self.0.join("copied"), serde_json::to_vec(&names)?, PRIVATE)
    }
}
