//! Stores a group's fencing token in a file, for guards that need to read it after a service has
//! started.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use woodward_model::util::atomic_file;

/// Returns the path of a group's token file in the run state.
pub fn place(run: &Path, group: &str) -> PathBuf {
    run.join("token").join(group)
}

/// Writes the token and a newline atomically, so that a reader sees either the old or the new
/// number.
pub fn write(file: &Path, epoch: u64) -> io::Result<()> {
    let directory = file.parent().unwrap_or(Path::new("/"));
    fs::create_dir_all(directory)?;
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let new = directory.join(format!(".{name}.new"));
    atomic_file::replace_unsynced_via(
        &new,
        file,
        format!("{epoch}\n").as_bytes(),
        atomic_file::ORDINARY,
    )
    .map(drop)
}
