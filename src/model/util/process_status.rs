//! Parses `/proc/PID/status`. It is separate from `os::procfs`, because some modules that precede
//! `os` need it too.

use std::path::Path;

/// The fields of a status file. There are none if it cannot be read.
pub struct ProcessStatus(String);

impl ProcessStatus {
    pub fn read(file: impl AsRef<Path>) -> ProcessStatus {
        // The file has the process's name, which can be Latin-1 or cut off inside a character.
        let bytes = std::fs::read(file).unwrap_or_default();
        ProcessStatus(String::from_utf8_lossy(&bytes).into_owned())
    }

    /// Returns the value of a field, such as `Umask`.
    pub fn field(&self, name: &str) -> Option<&str> {
        self.0.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
    }

    /// Returns a set of signals or capabilities, such as `SigIgn` or `CapEff`.
    pub fn mask(&self, name: &str) -> Option<u64> {
        u64::from_str_radix(self.field(name)?, 16).ok()
    }

    /// Returns the real, effective, saved and file system user IDs.
    pub fn users(&self) -> Option<[u32; 4]> {
        let mut ids = self.field("Uid")?.split_ascii_whitespace().map(|id| id.parse().ok());
        Some([ids.next()??, ids.next()??, ids.next()??, ids.next()??])
    }
}
