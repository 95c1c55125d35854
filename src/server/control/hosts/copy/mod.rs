//! Takes the paths in the key `files` to another host.
//!
//! 1. The operator's machine reads each path into a [`Listing`], which travels in the bundle.
//! 2. The host compares the listing with its disk (`replacement.rs`). Its own data is never
//!    touched.
//! 3. It keeps the present and the new files for a rollback (`kept.rs`).
//! 4. It writes all new files under hidden names, and only then renames them into place
//!    (`exchange.rs`).

mod exchange;
mod kept;
mod replacement;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::Metadata;
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;

use base64ct::{Base64, Encoding};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use woodward_host::os::attributes::Attributes;
use woodward_model::safe_path::Accept;
use woodward_model::tree::named_files::{Digest, Found, LeftOut, hash_contents, walk};
use woodward_model::util::input::limits::{COPY_SIZE, FILE_SIZE};

pub(super) use exchange::Exchanged;
pub(super) use kept::Kept;
pub(super) use replacement::{Replacement, Replacements};

/// The files and directories at and below a named path, which is itself the empty path.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Listing {
    /// The mode of each file, and the hash of its contents.
    files: BTreeMap<PathBuf, (u32, u64)>,
    directories: BTreeMap<PathBuf, u32>,
    /// It is empty in a check, which needs only the hashes.
    pub(crate) contents: Contents,
    /// The attributes that kept files had on this host. Another machine cannot supply them.
    #[serde(skip)]
    attributes: BTreeMap<PathBuf, Attributes>,
}

/// The contents of files in Base64. Clones share them, because many hosts get the same files.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contents(Arc<BTreeMap<PathBuf, String>>);

impl Serialize for Contents {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.0.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for Contents {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Contents, D::Error> {
        BTreeMap::deserialize(deserializer).map(|all| Contents(Arc::new(all)))
    }
}

/// What a named path has on this machine's disk.
#[derive(Debug, Default)]
struct Scan {
    listing: Listing,
    about: BTreeMap<PathBuf, Metadata>,
    /// The directories that are reached through a symbolic link.
    links: BTreeSet<PathBuf>,
    /// What is not part of a release.
    others: BTreeSet<PathBuf>,
}

impl Scan {
    /// Lists `root`, with the contents of the files that `is_loaded` accepts. `total` adds up their
    /// sizes.
    fn of(
        root: &Path,
        left_out: &LeftOut,
        is_loaded: &dyn Fn(&Path) -> bool,
        total: &mut usize,
    ) -> io::Result<Scan> {
        let mut scan = Scan::default();
        let mut contents = BTreeMap::new();

        walk(root, left_out, &mut |name, found| {
            match found {
                Found::File(entry, about) => {
                    let size = usize::try_from(about.len()).unwrap_or(usize::MAX);
                    if is_loaded(name) {
                        COPY_SIZE.add(total, size)?;
                    } else {
                        COPY_SIZE.check(size)?;
                    }

                    let mut bytes = Vec::with_capacity(size.min(FILE_SIZE.max));
                    let file = entry.open_to_read(Accept::Regular)?;
                    if is_loaded(name) {
                        scan.listing.attributes.insert(name.into(), Attributes::of(&file)?);
                    }
                    file.take(about.len()).read_to_end(&mut bytes)?;
                    scan.listing
                        .files
                        .insert(name.into(), (about.mode() & 0o777, hash_contents(&bytes)));
                    scan.about.insert(name.into(), about.clone());
                    if is_loaded(name) {
                        contents.insert(name.into(), Base64::encode_string(&bytes));
                    }
                }
                Found::Directory { about, is_link } => {
                    // Its owner must be able to replace it later.
                    scan.listing.directories.insert(name.into(), about.mode() & 0o777 | 0o700);
                    scan.about.insert(name.into(), about.clone());
                    if is_link {
                        scan.links.insert(name.into());
                    }
                }
                Found::Other => {
                    scan.others.insert(name.into());
                }
            }
            Ok(())
        })?;

        scan.listing.contents = Contents(Arc::new(contents));
        Ok(scan)
    }
}

impl Listing {
    /// Reads a named path. Returns `None` if it does not exist. `total` adds up the sizes of a
    /// tree's files.
    pub(super) fn read(
        root: &Path,
        left_out: &LeftOut,
        total: &mut usize,
    ) -> io::Result<Option<Listing>> {
        let mut listing = Scan::of(root, left_out, &|_| true, total)?.listing;
        listing.attributes.clear();
        listing.check_names()?;
        Ok(listing.has(Path::new("")).then_some(listing))
    }

    /// Returns the digest that a daemon computes for these files.
    pub fn digest(&self) -> u64 {
        let mut digest = Digest::EMPTY;
        for (name, (mode, hash)) in &self.files {
            digest.add(name, *mode, *hash);
        }
        digest.0
    }

    fn names(&self) -> impl Iterator<Item = &PathBuf> {
        self.directories.keys().chain(self.files.keys())
    }

    fn has(&self, name: &Path) -> bool {
        self.files.contains_key(name) || self.directories.contains_key(name)
    }

    fn retain(&mut self, is_kept: &dyn Fn(&Path) -> bool) {
        self.files.retain(|name, _| is_kept(name));
        self.directories.retain(|name, _| is_kept(name));
    }

    /// Fails unless every name can be sent, and is in a listed directory.
    fn check_names(&self) -> io::Result<()> {
        let is_valid = |name: &&PathBuf| {
            name.to_str().is_some()
                && name.components().all(|part| matches!(part, Component::Normal(_)))
                && name.parent().is_none_or(|above| self.directories.contains_key(above))
        };
        match self.names().find(|name| !is_valid(name)) {
            Some(name) => {
                Err(io::Error::other(format!("{} is not a plain name in UTF-8", name.display())))
            }
            None => Ok(()),
        }
    }

    /// Returns the mode and the contents of a file.
    fn file(&self, name: &Path) -> io::Result<(u32, Vec<u8>)> {
        let intact = self.files.get(name).and_then(|(mode, hash)| {
            let bytes = Base64::decode_vec(self.contents.0.get(name)?).ok()?;
            (hash_contents(&bytes) == *hash).then_some((mode & 0o777, bytes))
        });
        intact.ok_or_else(|| io::Error::other(format!("the copy of {} is damaged", name.display())))
    }
}

/// Joins two paths, without adding a trailing slash if `name` is empty.
fn below(root: &Path, name: &Path) -> PathBuf {
    root.components().chain(name.components()).collect()
}
