//! Keeps the named files that a copy replaces, so that `rollback -H` can bring them back.
//!
//! | File in `.woodward-kept/HASH-OF-THE-PATH`, beside the tree file | Contents |
//! |---|---|
//! | `DIGEST.json` | The files that had this digest, with the attributes that they had on this host |
//! | `copied` | The names that were ever copied |
//! | `modes` | The mode with which each file was last sent |

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{self, BufReader, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use woodward_host::os::attributes::Attributes;
use woodward_model::plan::files::KEPT_DIRECTORY;
use woodward_model::safe_path;
use woodward_model::tree::named_files::{Checksum, Checksums};
use woodward_model::util::atomic_file::{self, PRIVATE};
use woodward_model::util::input;
use woodward_model::util::sort::CollectMap;
use woodward_model::util::values::encoding::{from_path, to_path};
use woodward_model::util::values::fnv1a;

use super::Listing;

/// How many states of a path are kept. A copy adds one, or two if the files have changed on this
/// host.
const COUNT: usize = 10;

/// The earlier states of one named path.
#[derive(Debug)]
pub(in crate::control::hosts) struct Kept(PathBuf);

#[derive(Serialize, Deserialize)]
struct Stored {
    listing: Listing,
    left_out: Vec<String>,
    #[serde(default)]
    attributes: BTreeMap<PathBuf, Attributes>,
}

impl Stored {
    fn read(path: &Path) -> Option<Stored> {
        let file = safe_path::open_regular(path).ok()?;
        let owner = file.metadata().ok()?.uid();
        let reader = BufReader::new(file.take(input::limits::RECORDING_SIZE.max as u64));
        let mut stored: Stored = serde_json::from_reader(reader).ok()?;

        // Another account must not choose the owner and the capabilities of a program.
        if owner == nix::unistd::geteuid().as_raw() {
            stored.listing.attributes = std::mem::take(&mut stored.attributes);
        }
        Some(stored)
    }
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
        let stored = Stored::read(&self.file(digest))?;
        Some((stored.listing, stored.left_out.iter().map(|path| to_path(path)).collect()))
    }

    /// Returns those of a revision's `files` that a kept state has, if they include all `needed`
    /// ones. The state with the revision's `digest` is tried first.
    pub(in crate::control::hosts) fn find(
        &self,
        digest: u64,
        files: &Checksums,
        needed: &[&PathBuf],
    ) -> Option<Listing> {
        let mut states = [self.file(digest)].into_iter().chain(self.states().ok()?);
        let mut found = states.find_map(|state| {
            let mut listing = Stored::read(&state)?.listing;
            listing
                .files
                .retain(|name, (mode, hash)| files.get(name) == Some(&Checksum::new(*mode, *hash)));
            needed.iter().all(|name| listing.files.contains_key(*name)).then_some(listing)
        })?;

        // A state as it was sent has no attributes. They are in the state that the next copy has
        // replaced.
        for state in self.states().ok()? {
            if needed.iter().all(|name| found.attributes.contains_key(*name)) {
                break;
            }
            let Some(Stored { listing, .. }) = Stored::read(&state) else { continue };
            for (name, attributes) in listing.attributes {
                let checksum =
                    listing.files.get(&name).map(|(mode, hash)| Checksum::new(*mode, *hash));
                if checksum.as_ref() == files.get(&name) {
                    found.attributes.entry(name).or_insert(attributes);
                }
            }
        }
        Some(found)
    }

    /// Returns the files of the states, newest first.
    fn states(&self) -> io::Result<Vec<PathBuf>> {
        let files = input::list(&self.0)?.into_iter().filter(|file| file.extension().is_some());
        let by_age: BTreeSet<_> =
            files.filter_map(|file| Some((file.metadata().ok()?.modified().ok()?, file))).collect();
        Ok(by_age.into_iter().rev().map(|(_, file)| file).collect())
    }

    /// Stores files, and drops the oldest ones.
    pub(super) fn add(
        &self,
        digest: u64,
        mut listing: Listing,
        left_out: &BTreeSet<PathBuf>,
    ) -> io::Result<()> {
        let attributes = std::mem::take(&mut listing.attributes);
        let stored = Stored {
            listing,
            attributes,
            left_out: left_out.iter().map(|path| from_path(path)).collect(),
        };
        atomic_file::create_directory(&self.0, 0o700)?;
        atomic_file::replace(&self.file(digest), serde_json::to_vec(&stored)?, PRIVATE)?;

        self.states()?.iter().skip(COUNT).try_for_each(fs::remove_file)
    }

    fn copied(&self) -> BTreeSet<PathBuf> {
        read_json(&self.0.join("copied")).unwrap_or_default()
    }

    pub(super) fn sent_modes(&self) -> BTreeMap<PathBuf, u32> {
        read_json(&self.0.join("modes")).unwrap_or_default()
    }

    /// Records the names of the files that are being copied, or that the host has already.
    pub(super) fn note_names(&self, listing: &Listing) -> io::Result<()> {
        let mut names = self.copied();
        if listing.names().all(|name| names.contains(name)) {
            return Ok(());
        }

        names.extend(listing.names().cloned());
        atomic_file::create_directory(&self.0, 0o700)?;
        atomic_file::replace(&self.0.join("copied"), serde_json::to_vec(&names)?, PRIVATE)
    }

    /// Records the names and the modes of the files that are being copied.
    pub(super) fn note_copy(&self, listing: &Listing) -> io::Result<()> {
        self.note_names(listing)?;

        let modes: BTreeMap<_, _> =
            listing.files.iter().map(|(name, (mode, _))| (name, mode)).collect_map();
        atomic_file::replace(&self.0.join("modes"), serde_json::to_vec(&modes)?, PRIVATE)
    }
}

/// The paths that were ever copied for one tree. A file counts whichever named path it came with,
/// because named paths may be nested, and may change from one release to the next.
pub(super) struct Copied<'t> {
    tree_file: &'t Path,
    /// The records that have been read, by named path.
    names: BTreeMap<PathBuf, BTreeSet<PathBuf>>,
}

impl Copied<'_> {
    pub(super) fn of(tree_file: &Path) -> Copied<'_> {
        Copied { tree_file, names: BTreeMap::new() }
    }

    pub(super) fn has(&mut self, path: &Path) -> bool {
        path.ancestors().any(|named| {
            let read = || Kept::of(self.tree_file, named).copied();
            let names = self.names.entry(named.to_owned()).or_insert_with(read);
            path.strip_prefix(named).is_ok_and(|name| names.contains(name))
        })
    }
}

fn read_json<T: serde::de::DeserializeOwned>(file: &Path) -> Option<T> {
    serde_json::from_str(&input::read_recording(file).ok()?).ok()
}
