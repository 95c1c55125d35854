//! Backward compatibility tests: everything that a release stored or offered must keep working.
//!
//! Each directory in `tests/released` holds one release and is named after its commit. The README there
//! explains how to add one, and what to do when a stored format changes. Additions never fail these tests.
//! Anything that is removed or changed does, and is named in the failure.

/// A program that uses all of `woodward::embed`. The test is that it compiles.
#[rustfmt::skip]
#[path = "2723e97/embed.rs"]
mod embed_of_2723e97;
#[rustfmt::skip]
#[path = "d996489/embed.rs"]
mod embed_of_d996489;
mod offered;
mod python;
mod register;
mod stored;
mod web;

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use crate::support::bed::repository;

/// Returns the directory that `tests/released/make` is recording, or `None` in a normal test run.
fn recording() -> Option<PathBuf> {
    std::env::var_os("WOODWARD_RELEASE").map(|name| repository("tests/released").join(name))
}

/// Returns the directories of all releases.
fn releases() -> Vec<PathBuf> {
    let entries = fs::read_dir(repository("tests/released")).expect("the releases can be listed");
    let mut folders: Vec<PathBuf> = entries.flatten().map(|entry| entry.path()).collect();
    folders.retain(|path| path.is_dir());
    folders.sort();
    assert!(!folders.is_empty(), "no release in tests/released");
    folders
}

/// Returns the directories of the releases that have `file`. Releases older than a feature have no file for
/// it.
fn releases_with(file: &str) -> Vec<PathBuf> {
    let folders: Vec<PathBuf> =
        releases().into_iter().filter(|release| release.join(file).exists()).collect();
    assert!(!folders.is_empty(), "no release has {file}");
    folders
}

/// Returns the name of a release.
fn name(release: &Path) -> String {
    release.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

fn read(file: &Path) -> String {
    fs::read_to_string(file).unwrap_or_else(|error| panic!("cannot read {}: {error}", file.display()))
}

fn write(file: &Path, text: &str) {
    fs::create_dir_all(file.parent().expect("a file is in a folder")).expect("a folder can be made");
    fs::write(file, text).expect("a file of a release can be written");
}

/// Fails with a list of all incompatibilities, if there are any.
fn assert_none_broken(broken: &[String]) {
    assert!(broken.is_empty(), "broken, {} in all:\n{}", broken.len(), broken.join("\n"));
}

/// Returns the regular files and symlinks below `folder`, keyed by relative path.
fn files(folder: &Path) -> BTreeMap<PathBuf, PathBuf> {
    let (mut found, mut open) = (BTreeMap::new(), vec![folder.to_owned()]);
    while let Some(at) = open.pop() {
        for entry in fs::read_dir(&at).expect("a folder can be listed").flatten() {
            let path = entry.path();
            match entry.file_type() {
                Ok(kind) if kind.is_dir() => open.push(path),
                Ok(kind) if kind.is_file() || kind.is_symlink() => {
                    found.insert(path.strip_prefix(folder).expect("below it").to_owned(), path);
                }
                _ => {}
            }
        }
    }
    found
}
