//! Replaces a file by writing a temporary file and renaming it, so that a reader, a crash or a full disk never
//! meets a partial file. Nothing is synced, so a power failure may still lose the contents.

use std::fs::{self, File};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

/// The mode of an ordinary file, before the umask is applied.
pub(crate) const ORDINARY: u32 = 0o666;
/// The mode of a file that may contain secrets.
pub(crate) const PRIVATE: u32 = 0o600;

/// Replaces `file`. The temporary file has the same name with the extension `new`.
pub(crate) fn replace(file: &Path, contents: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    replace_via(&file.with_extension("new"), file, contents.as_ref(), mode).map(drop)
}

/// Replaces `file` through `temporary`, which is removed after a failure. Returns the file, open for writing.
pub(crate) fn replace_via(temporary: &Path, file: &Path, contents: &[u8], mode: u32) -> io::Result<File> {
    let mut new = File::options().write(true).create(true).truncate(true).mode(mode).open(temporary)?;
    let replaced = new.write_all(contents).and_then(|()| fs::rename(temporary, file));
    replaced.map(|()| new).inspect_err(|_| drop(fs::remove_file(temporary)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_replacement_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let (file, directory) = (dir.path().join("file"), dir.path().join("directory"));
        replace(&file, "one", ORDINARY).and_then(|()| replace(&file, "two", PRIVATE)).expect("a file");
        assert_eq!(fs::read_to_string(&file).expect("a file"), "two");
        fs::create_dir(&directory).expect("a directory");
        assert!(replace(&directory, "three", ORDINARY).is_err());
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 2);
    }
}
