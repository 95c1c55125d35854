//! Backward compatibility tests: everything that a release stored or offered must keep working.
//!
//! Each directory in `tests/released` holds one release and is named after its commit. The README
//! there explains how to add one, and what to do when a stored format changes. Additions never fail
//! these tests. Anything that is removed or changed does, and is named in the failure.

mod changes;
mod failsafe;
mod fingerprints;
pub mod live;
mod offered;
mod plans;
mod python;
mod register;
mod saved;
mod site;
mod stored;
mod streams;
mod web;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::support::bed::repository;

/// `tests/api/check` applies these rules to the real crates. It is not a test, because it runs
/// Cargo.
#[test]
fn the_api_check_rejects_each_kind_of_breaking_change() {
    let mut command = Command::new("python3");
    let output =
        command.arg("-B").arg(repository("tests/api/test_rules.py")).output().expect("Python runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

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

/// Returns the directories of the releases that have `file`. Releases older than a feature have no
/// file for it.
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
    fs::read_to_string(file)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", file.display()))
}

fn write(file: &Path, text: &str) {
    fs::create_dir_all(file.parent().expect("a file is in a folder"))
        .expect("a folder can be made");
    fs::write(file, text).expect("a file of a release can be written");
}

/// Fails with a list of all incompatibilities, if there are any.
fn assert_none_broken(broken: &[String]) {
    assert!(broken.is_empty(), "broken, {} in all:\n{}", broken.len(), broken.join("\n"));
}

/// Records `today` as the lines of `file`, or fails if it lacks a line that a release has in that
/// file.
fn assert_lines_kept(file: &str, today: &BTreeSet<String>) {
    if let Some(release) = recording() {
        assert!(!today.is_empty(), "there is nothing to record in {file}");
        return write(
            &release.join(file),
            &today.iter().map(|line| format!("{line}\n")).collect::<String>(),
        );
    }
    let mut broken = Vec::new();
    for release in releases_with(file) {
        let released = read(&release.join(file));
        let lost = released.lines().filter(|line| !today.contains(*line));
        broken.extend(lost.map(|line| format!("{}: {file}: {line}", name(&release))));
    }
    assert_none_broken(&broken);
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
