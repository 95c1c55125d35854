//! Chooses the place of the log files that are set to `AUTO`, and removes those of earlier starts.

use std::hash::{BuildHasher, RandomState};
use std::path::PathBuf;

use nix::unistd::{AccessFlags, access};
use woodward_model::import::supervisord::direct::{LOG_SUFFIX_VARIABLE, LOGS_VARIABLE};
use woodward_model::safe_path;
use woodward_model::util::values::fnv1a;
use woodward_server::daemon::trees::absolute;

pub(super) struct AutoLogs {
    directory: PathBuf,
    /// The part of the names that distinguishes this configuration's files from others in the
    /// directory.
    mark: String,
}

impl AutoLogs {
    /// Returns `None` if there is neither a `childlogdir` nor a writable directory for temporary
    /// files.
    pub fn new(childlogdir: Option<PathBuf>, tree: &str) -> Option<AutoLogs> {
        let named =
            ["TMPDIR", "TEMP", "TMP"].into_iter().filter_map(std::env::var_os).map(PathBuf::from);
        let mut candidates = named.chain(["/tmp", "/var/tmp"].map(PathBuf::from));
        let is_usable = |directory: &PathBuf| {
            directory.is_dir() && access(directory, AccessFlags::W_OK).is_ok()
        };

        let directory = absolute(&childlogdir.or_else(|| candidates.find(is_usable))?);
        Some(AutoLogs { directory, mark: format!("_{:08x}_", fnv1a(tree.bytes()) >> 32) })
    }

    /// Returns the variables for the conversion. The names are random, because other users may
    /// share the directory.
    pub fn variables(&self) -> [(String, String); 2] {
        let suffix = format!("{}{:08x}", self.mark, RandomState::new().hash_one(0) >> 32);
        [
            (LOGS_VARIABLE.to_owned(), self.directory.display().to_string()),
            (LOG_SUFFIX_VARIABLE.to_owned(), suffix),
        ]
    }

    pub fn remove_old(&self) {
        let Ok(directory) = safe_path::directory(&self.directory, None) else { return };
        for name in directory.names() {
            if name
                .to_string_lossy()
                .split_once("---supervisor-")
                .is_some_and(|(_, end)| end.contains(&self.mark))
            {
                // A file that cannot be removed is not in the way.
                let _ = directory.remove(&name);
            }
        }
    }
}
