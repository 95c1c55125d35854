//! Collects a tree file with its layers, its includes and the files that its services name, to be
//! sent to a host.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt;
use std::path::{Component, Path, PathBuf};
use std::sync::{Arc, Mutex};

use base64ct::{Base64, Encoding};
use serde::{Deserialize, Serialize};
use woodward_model::tree::named_files::{Digest, Hashing, LeftOut, Recorded};
use woodward_model::tree::syntax::files::Overlay;
use woodward_model::tree::{self, Files, Options, describe_io_error};
use woodward_model::util::diagnostic::source::is_toml;
use woodward_model::util::input;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::sync::Locked;
use woodward_model::util::values::encoding::to_path;

use super::copy::{Contents, Listing};

/// The tree is read as if it were below this directory. A path outside it was therefore written as
/// an absolute path, and names a file on the host.
const VIRTUAL_ROOT: &str = "/.woodward-copy";

/// The files of one tree.
#[derive(Clone, Serialize, Deserialize)]
pub struct Bundle {
    /// The name of the tree file.
    pub name: PathBuf,
    /// The tree's id, unless the file is too broken to have one.
    pub id: Option<String>,
    /// The files, by their paths relative to the directory of the tree file.
    pub files: BTreeMap<PathBuf, File>,
    /// The paths in the key `files`, relative to that directory.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub named: BTreeMap<PathBuf, Listing>,
    /// The `--var` options.
    pub vars: Vec<(String, String)>,
    /// The `--socket` option.
    pub socket: Option<PathBuf>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct File {
    pub base64: String,
    pub(crate) mode: u32,
}

impl Bundle {
    /// Collects the files that `file` refers to on a host with the short name `host`. Errors in
    /// their contents are left for the host to find, because only it knows its variables and
    /// its environment.
    pub fn collect(file: &Path, host: &str, vars: &[(String, String)]) -> Result<Bundle, Failure> {
        let cannot = |file: &Path, why: String| {
            Failure::new(
                Code::Config,
                format!("cannot read {}: {why}", tree::relative(file).display()),
            )
        };
        let real =
            normalize(&std::path::absolute(file).map_err(|error| cannot(file, error.to_string()))?);
        let root = to_virtual(&real);
        let recorder = Arc::new(Recorder::default());
        recorder.record(&real);
        let files = Files::default().overlaid(recorder.clone()).hashing(Hashing::Lenient);
        let options = Options {
            vars: vars.to_vec(),
            host: host.to_owned(),
            files,
            ..Options::of_this_process()
        };
        let id = tree::read_without_keys(&root, &options).plan.map(|plan| plan.tree.id.to_string());
        let mut files = BTreeMap::new();
        for (path, read) in std::mem::take(&mut *recorder.0.locked()) {
            let (bytes, mode) = read.map_err(|why| cannot(&path, why))?;
            let name = relative_to(&path, real.parent().unwrap_or(&real));
            if name.to_str().is_none() {
                return Err(cannot(&path, "its name is not valid UTF-8".to_owned()));
            }
            files.insert(name, File { base64: Base64::encode_string(&bytes), mode });
        }

        let named = read_named(&options.files.named(&root), real.parent().unwrap_or(&real))?;
        let name = real.file_name().unwrap_or_default().into();
        Ok(Bundle { name, id, files, named, vars: vars.to_vec(), socket: None })
    }

    /// Returns a bundle that is enough for a check.
    pub fn without_named_contents(&self) -> Bundle {
        let mut bundle = self.clone();
        for listing in bundle.named.values_mut() {
            listing.contents = Contents::default();
        }
        bundle
    }
}

/// Reads the named paths that were written relative to the tree file. One that does not exist here
/// is left to the host.
fn read_named(recorded: &Recorded, dir: &Path) -> Result<BTreeMap<PathBuf, Listing>, Failure> {
    /// The contents that have been read, by digest, so that the bundles of all hosts share them.
    static SHARED: Mutex<BTreeMap<u64, Contents>> = Mutex::new(BTreeMap::new());

    let left_out = LeftOut::new(
        recorded.left_out().into_iter().map(|it| to_real(&it).unwrap_or(it)).collect(),
    );
    let mut named = BTreeMap::new();
    let mut size = 0;

    for path in recorded.digests().into_keys().filter_map(|path| to_real(&to_path(path))) {
        let listing = Listing::read(&path, &left_out, &mut size).map_err(|error| {
            let why = describe_io_error(&error);
            Failure::new(Code::Config, format!("cannot copy {}: {why}", path.display())).hint(
                "to keep a path from being copied, install it on the hosts and name it by its absolute path",
            )
        })?;

        if let Some(mut listing) = listing {
            let digest = listing.digest();
            listing.contents = SHARED.locked().entry(digest).or_insert(listing.contents).clone();
            named.insert(relative_to(&path, dir), listing);
        }
    }
    Ok(named)
}

/// The contents and the permissions of a file, or why it cannot be read.
type RecordedFile = Result<(Vec<u8>, u32), String>;

/// Maps each path below [`VIRTUAL_ROOT`] to a real file, reads that file, and records it under its
/// real path.
#[derive(Debug, Default)]
struct Recorder(Mutex<BTreeMap<PathBuf, RecordedFile>>);

impl Recorder {
    fn record(&self, real: &Path) {
        self.0.locked().entry(real.to_owned()).or_insert_with(|| {
            let bytes = input::read(real).map_err(|error| describe_io_error(&error))?;
            Ok((bytes, real.metadata().map_or(0o600, |meta| meta.mode() & 0o777)))
        });
    }
}

impl Overlay for Recorder {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let recorded = to_real(path).and_then(|real| {
            // Environment files often hold a host's secrets, so they are never copied.
            if is_toml(&real) {
                self.record(&real);
            }
            self.0.locked().get(&real)?.clone().ok()
        });
        recorded.map(|(bytes, _)| bytes).ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let real = to_real(dir).ok_or(ErrorKind::NotFound)?;
        let entries = input::list(&real).inspect_err(|error| {
            if !matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) {
                self.0.locked().insert(real.clone(), Err(describe_io_error(error)));
            }
        })?;
        Ok(entries.iter().map(|entry| to_virtual(entry)).collect())
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        // Only includes are resolved, and they may have any name.
        if let Some(real) = to_real(path) {
            self.record(&real);
        }
        normalize(path)
    }

    fn digest(&self, _: &Path, _: &Arc<LeftOut>) -> Option<io::Result<u64>> {
        // Only the paths are needed now. Their files are read afterwards.
        Some(Ok(Digest::EMPTY.0))
    }
}

fn to_virtual(real: &Path) -> PathBuf {
    Path::new(VIRTUAL_ROOT).join(real.strip_prefix("/").unwrap_or(real))
}

fn to_real(path: &Path) -> Option<PathBuf> {
    Some(Path::new("/").join(normalize(path).strip_prefix(VIRTUAL_ROOT).ok()?))
}

/// Removes `..` from an absolute path, without looking at the disk.
pub(super) fn normalize(path: &Path) -> PathBuf {
    let mut normal = PathBuf::new();
    for part in path.components() {
        if part == Component::ParentDir {
            normal.pop();
        } else {
            normal.push(part);
        }
    }
    normal
}

fn relative_to(path: &Path, dir: &Path) -> PathBuf {
    let shared = path.components().zip(dir.components()).take_while(|(a, b)| a == b).count();
    dir.components()
        .skip(shared)
        .map(|_| Component::ParentDir)
        .chain(path.components().skip(shared))
        .collect()
}
