//! Tells the daemon which files of the `trees` directory `woodward run` has left out, because their
//! trees already run. The daemon still stands for the whole directory.

use std::fs;
use std::path::{Path, PathBuf};

use woodward_model::util::atomic_file;

use super::trees::absolute;

const FILE: &str = "left-out.json";

/// Stores the files in the run state `run`.
pub fn save(run: &Path, files: &[PathBuf]) {
    let files: Vec<PathBuf> = files.iter().map(|file| absolute(file)).collect();

    // Without the file, the daemon takes its trees for a list that was given on the command line.
    let _ = match serde_json::to_vec(&files) {
        Ok(json) if !files.is_empty() => {
            atomic_file::replace_unsynced(&run.join(FILE), json, atomic_file::PRIVATE)
        }
        _ => fs::remove_file(run.join(FILE)),
    };
}

pub(super) fn load(run: &Path) -> Vec<PathBuf> {
    fs::read(run.join(FILE))
        .ok()
        .and_then(|json| serde_json::from_slice(&json).ok())
        .unwrap_or_default()
}
