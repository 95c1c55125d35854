//! Computes the digest of a named path. A file is read again only if its attributes have changed.

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::hash::{DefaultHasher, Hash, Hasher as _};
use std::io::{self, Read};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use super::index::{Checksum, Checksums, Index, IndexWriter};
use super::walk::{Found, LeftOut, walk};
use crate::safe_path::{self, Accept, Entry};
use crate::util::hash::FastMap;
use crate::util::input::hang;
use crate::util::sort::CollectMap;
use crate::util::sync::Locked;
use crate::util::values::{FNV_START, fnv1a_continued};

/// A file that is younger than this may change again without getting another timestamp, so it is
/// not cached.
const TIMESTAMP_RESOLUTION: Duration = Duration::from_secs(2);
const CHUNK: usize = 64 << 10;

/// The hashes of contents, by the fingerprint of their file's attributes.
type Hashes = FastMap<u64, u64>;

/// The files that were last seen for each tree file.
static CACHE: Mutex<BTreeMap<PathBuf, Arc<Hashes>>> = Mutex::new(BTreeMap::new());

/// The digest of the files below one path. It covers their names, their contents and whether they
/// are executable. Digests are stored and compared between hosts, so the computation must never
/// change.
#[derive(Clone, Copy)]
pub struct Digest(pub u64);

impl Digest {
    /// The digest of a path that has no files.
    pub const EMPTY: Digest = Digest(FNV_START);

    /// Adds a file. The files must be added in the order of their paths.
    pub fn add(&mut self, name: &Path, mode: u32, contents: u64) {
        let named = fnv1a_continued(self.0, name.as_os_str().as_encoded_bytes());
        let marked = fnv1a_continued(named, &[0, u8::from(mode & 0o100 != 0)]);
        self.0 = fnv1a_continued(marked, &contents.to_le_bytes());
    }
}

/// Returns the hash of a file's contents, as [`Digest::add`] needs it.
#[cfg(feature = "full")]
pub fn hash_contents(bytes: &[u8]) -> u64 {
    fnv1a_continued(FNV_START, bytes)
}

/// One pass over the named paths of a tree.
pub(super) struct Hasher {
    tree: PathBuf,
    earlier: Arc<Hashes>,
    seen: Hashes,
}

impl Hasher {
    pub(super) fn new(tree: &Path) -> Hasher {
        let tree = std::path::absolute(tree).unwrap_or_else(|_| tree.to_owned());
        let earlier = CACHE.locked().get(&tree).cloned().unwrap_or_default();
        Hasher { tree, earlier, seen: Hashes::default() }
    }

    /// Returns the digest and the index of `root`, or `None` if it does not exist.
    pub(super) fn digest(
        &mut self,
        root: &Path,
        left_out: &Arc<LeftOut>,
    ) -> io::Result<Option<(u64, Index)>> {
        let (earlier, left_out) = (self.earlier.clone(), left_out.clone());
        let (digest, seen) = hang::while_advancing(root, move |root, steps| {
            let mut digest = Digest::EMPTY;
            let mut index = IndexWriter::default();
            let mut seen = Vec::new();
            let mut buffer = vec![0; CHUNK];

            let exists = walk(root, &left_out, &mut |name, found| {
                steps.fetch_add(1, Ordering::Relaxed);
                let Found::File(entry, about) = found else { return Ok(()) };

                let key = fingerprint(about);
                let contents = match earlier.get(&key) {
                    Some(contents) => entry.check_readable(Accept::Regular).map(|()| *contents)?,
                    None => read(entry, &mut buffer, steps)?,
                };
                digest.add(name, about.mode(), contents);
                index.add(name, Checksum::new(about.mode(), contents));
                if is_settled(about) {
                    seen.push((key, contents));
                }
                Ok(())
            })?;
            Ok((exists.then(|| (digest.0, index.finish())), seen))
        })?;

        self.seen.extend(seen);
        Ok(digest)
    }

    /// Replaces the tree's cache with the files of this pass, so that it does not grow with each
    /// release.
    pub(super) fn finish(self) {
        let mut cache = CACHE.locked();
        if self.seen.is_empty() {
            cache.remove(&self.tree);
        } else {
            cache.insert(self.tree, Arc::new(self.seen));
        }
    }
}

/// Returns the checksums of only the files in `names`. A file that cannot be read has none.
pub(super) fn checksums_of(root: &Path, names: Vec<PathBuf>) -> io::Result<Checksums> {
    hang::while_advancing(root, move |root, steps| {
        let mut buffer = vec![0; CHUNK];
        let mut checksum = |name: &Path| {
            steps.fetch_add(1, Ordering::Relaxed);
            let entry = safe_path::resolve(&root.join(name).components().collect::<PathBuf>())?;
            io::Result::Ok(Checksum::new(
                entry.metadata()?.mode(),
                read(&entry, &mut buffer, steps)?,
            ))
        };
        Ok(names
            .into_iter()
            .filter_map(|name| checksum(&name).ok().map(|sum| (name, sum)))
            .collect_map())
    })
}

fn read(entry: &Entry, buffer: &mut [u8], steps: &AtomicUsize) -> io::Result<u64> {
    // A file that grows must not keep the reader busy for ever.
    let mut file = entry.open_to_read(Accept::Regular)?.take(entry.metadata()?.len());
    let mut hash = FNV_START;
    loop {
        match file.read(buffer)? {
            0 => return Ok(hash),
            count => hash = fnv1a_continued(hash, &buffer[..count]),
        }
        steps.fetch_add(1, Ordering::Relaxed);
    }
}

/// No program can set the time of the last status change, so an edit always changes the
/// fingerprint.
fn fingerprint(file: &Metadata) -> u64 {
    let mut hasher = DefaultHasher::new();
    [file.dev(), file.ino(), file.len()].hash(&mut hasher);
    [file.mtime(), file.mtime_nsec(), file.ctime(), file.ctime_nsec()].hash(&mut hasher);
    hasher.finish()
}

fn is_settled(file: &Metadata) -> bool {
    let changed = UNIX_EPOCH + Duration::from_secs(u64::try_from(file.ctime() + 1).unwrap_or(0));
    changed.elapsed().is_ok_and(|age| age > TIMESTAMP_RESOLUTION)
}
