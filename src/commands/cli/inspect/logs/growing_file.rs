//! Reads what is appended to a log file, through rotations. The service may own the file's
//! directory, so a program such as `tail`, which follows every link, must not read it for root.
#![allow(
    clippy::disallowed_methods,
    reason = "a foreground command polls a file that may not exist yet"
)]

use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use woodward_model::safe_path;
use woodward_model::util::report;

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A reader that waits for more data instead of ending.
pub(super) struct GrowingFile {
    path: PathBuf,
    file: Option<File>,
    /// Whether the user has been told why the path cannot be opened.
    has_warned: bool,
}

impl GrowingFile {
    /// Begins at the present end of the file, which need not exist.
    pub(super) fn from_end(path: &Path) -> io::Result<GrowingFile> {
        let mut growing = GrowingFile { path: path.to_owned(), file: None, has_warned: false };

        growing.file = growing.open();
        if let Some(file) = &mut growing.file {
            file.seek(SeekFrom::End(0))?;
        }
        Ok(growing)
    }

    /// Opens the file that has the name now. A refused file is reported once, and other logs go on.
    fn open(&mut self) -> Option<File> {
        match safe_path::open_regular(&self.path) {
            Ok(file) => {
                self.has_warned = false;
                Some(file)
            }
            Err(error) => {
                if error.kind() != io::ErrorKind::NotFound
                    && !std::mem::replace(&mut self.has_warned, true)
                {
                    report::print_stderr(format!("cannot follow {}: {error}", self.path.display()));
                }
                None
            }
        }
    }

    /// Reads the data that is there, and returns 0 if there is none.
    fn read_available(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        // The name is looked up first, so that a rotated file is read to its end before it is left.
        let named = self.open();

        if let Some(file) = &mut self.file {
            let was_truncated = file.metadata()?.len() < file.stream_position()?;
            if was_truncated {
                file.rewind()?;
            }

            let count = file.read(buffer)?;
            if count > 0 {
                return Ok(count);
            }
        }

        let identity =
            |file: &File| file.metadata().ok().map(|metadata| (metadata.dev(), metadata.ino()));
        match named.filter(|named| identity(named) != self.file.as_ref().and_then(identity)) {
            Some(successor) => self.file.insert(successor).read(buffer),
            None => Ok(0),
        }
    }
}

impl Read for GrowingFile {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let count = self.read_available(buffer)?;
            if count > 0 || buffer.is_empty() {
                return Ok(count);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::os::unix::fs::{PermissionsExt, lchown, symlink};

    use super::*;

    fn available(growing: &mut GrowingFile) -> String {
        let mut buffer = [0; 64];
        let count = growing.read_available(&mut buffer).unwrap();
        String::from_utf8_lossy(&buffer[..count]).into_owned()
    }

    #[test]
    fn new_data_is_read_through_a_rotation_and_a_truncation() {
        let directory = tempfile::tempdir().unwrap();
        let log = directory.path().join("log");
        fs::write(&log, "old\n").unwrap();
        let mut growing = GrowingFile::from_end(&log).unwrap();
        assert_eq!(available(&mut growing), "");

        fs::write(&log, "old\nlast\n").unwrap();
        fs::rename(&log, directory.path().join("log.1")).unwrap();
        fs::write(&log, "rotated\n").unwrap();
        assert_eq!([(); 3].map(|()| available(&mut growing)), ["last\n", "rotated\n", ""]);

        fs::write(&log, "cut\n").unwrap();
        assert_eq!(available(&mut growing), "cut\n");
    }

    #[test]
    fn a_link_to_a_private_file_is_followed_only_if_it_is_our_own() {
        let directory = tempfile::tempdir().unwrap();
        let [log, private] = ["log", "private"].map(|name| directory.path().join(name));
        fs::write(&private, "secret\n").unwrap();
        fs::set_permissions(&private, fs::Permissions::from_mode(0o600)).unwrap();
        let mut growing = GrowingFile::from_end(&log).unwrap();

        // Only root can give the link to another account.
        symlink(&private, &log).unwrap();
        let is_foreign =
            lchown(&log, Some(65534), None).is_ok() && nix::unistd::geteuid().is_root();

        assert_eq!(available(&mut growing), if is_foreign { "" } else { "secret\n" });
    }
}
