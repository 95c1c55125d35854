//! Reads a tree as if the files of a bundle or of a revision were in place.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use woodward_model::tree::Options;
use woodward_model::tree::named_files::{Hashing, LeftOut};
use woodward_model::tree::syntax::files::Overlay;
use woodward_model::util::input;
use woodward_model::util::sync::Locked;

use super::bundle::normalize;
use super::copy::{Listing, Replacement, Replacements};
use super::install::{FileSet, real_path};
use crate::control::api::ApiError;

/// The files that a tree is about to get, in front of the disk.
#[derive(Debug)]
pub(super) struct Staged {
    tree_file: PathBuf,
    files: FileSet,
    /// The new files of named paths, by their absolute paths without `..`.
    named: BTreeMap<PathBuf, Listing>,
    /// The replacements for the paths that the tree has turned out to name.
    replacements: Mutex<Vec<Replacement>>,
}

impl Staged {
    pub(super) fn new(
        tree_file: &Path,
        files: FileSet,
        named: BTreeMap<PathBuf, Listing>,
    ) -> Staged {
        let tree_file = tree_file.to_owned();
        Staged { tree_file, files, named, replacements: Mutex::default() }
    }

    /// Returns `options` with these files in front of the disk.
    pub(super) fn options(self: &Arc<Staged>, options: Options, hashing: Hashing) -> Options {
        Options { files: options.files.overlaid(self.clone()).hashing(hashing), ..options }
    }

    /// Returns what must happen to the named paths, once the tree has been read.
    pub(super) fn replacements(&self) -> Result<Replacements, ApiError> {
        Replacements::plan_apply(std::mem::take(&mut *self.replacements.locked()))
    }
}

impl Overlay for Staged {
    fn read(&self, path: &Path) -> io::Result<Vec<u8>> {
        let real = real_path(path);
        // The path may lead through a directory that exists only in this set, as in
        // `new/../host.env`.
        let Some(content) = self.files.0.get(&real) else { return input::read(&real) };
        content.as_ref().map(|(bytes, _)| bytes.clone()).ok_or_else(|| ErrorKind::NotFound.into())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let real = real_path(dir);
        let mut entries = match input::list(&real) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            entries => entries?,
        };
        for (path, content) in self.files.0.iter().filter(|(path, _)| path.parent() == Some(&real))
        {
            let entry = real.join(path.file_name().unwrap_or_default());
            entries.retain(|other| other.file_name() != entry.file_name());
            if content.is_some() {
                entries.push(entry);
            }
        }
        Ok(entries)
    }

    fn resolve(&self, path: &Path) -> PathBuf {
        real_path(path)
    }

    fn digest(&self, path: &Path, left_out: &Arc<LeftOut>) -> Option<io::Result<u64>> {
        let listing = self.named.get(&normalize(path))?;
        let compared = Replacement::compare(&self.tree_file, path, listing, left_out, None);
        Some(compared.map(|replacement| {
            let digest = replacement.after;
            self.replacements.locked().push(replacement);
            digest
        }))
    }
}
