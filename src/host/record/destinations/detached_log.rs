//! The log files of a detached woodward. No other program rotates them.
//!
//! `woodward.log` is its standard output and error, and is kept in place and small here. Without
//! the journal, each service has a file of its own beside it, so that a noisy service cannot rotate
//! away the errors of another.

use std::fs::{self, File, Permissions};
use std::io::{self, stderr};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::sys::stat::fstat;
use nix::unistd::{dup2_stderr, dup2_stdout, ftruncate};
use woodward_model::plan::ChildPath;

use super::console::{LOG, is_one_stream};
use crate::os::procfs;
use crate::record::Places;

/// The size above which a log is rotated. One rotated file is kept.
pub(in crate::record) const MAX_SIZE: u64 = 4 << 20;
const MODE: u32 = 0o640;
/// The longest name of a service's file that leaves room for the number of its rotated file.
const MAX_NAME: usize = 253;

/// Returns the file of the service `path` beside `log`, such as `shop+web.log`. No ID contains a
/// `+`, so different paths have different files. The instances of a template share one. Returns
/// `None` if the name would be too long.
pub fn service_log(log: &Path, path: &str) -> Option<PathBuf> {
    let name = format!("{}.log", ChildPath::new(path).planned().replace('/', "+"));

    (name.contains('+') && name.len() <= MAX_NAME).then(|| log.with_file_name(name))
}

/// Returns the log of `run -d`, beside which the services have their files. An operator may have
/// redirected standard error to a file of the same name elsewhere, which keeps getting all output.
pub(super) fn log_in_own_directory(places: &Places) -> Option<PathBuf> {
    let log = detached_log()?;
    let directory = log.parent()?;
    let is_it =
        |own: &PathBuf| own == directory || own.canonicalize().is_ok_and(|it| it == directory);

    if places.history.iter().chain([&places.run]).any(is_it) { Some(log) } else { None }
}

/// Returns the log file of a detached woodward, if standard error points to it. The file may have
/// been deleted, because a new daemon inherits it from the keeper.
pub(in crate::record) fn detached_log() -> Option<PathBuf> {
    let target = procfs::OWN.link("fd/2")?;
    let path = procfs::without_deleted_suffix(&target);

    path.ends_with(LOG).then(|| path.to_owned())
}

/// Opens the log again if it has been deleted or moved, and rotates it if it is too large.
pub(super) fn prepare_write(log: &Path) {
    let Ok(open) = fstat(stderr()) else { return };
    let is_in_place =
        fs::metadata(log).is_ok_and(|it| (it.dev(), it.ino()) == (open.st_dev, open.st_ino));

    if !is_in_place {
        // The keeper still has a deleted file open, so its space is not freed otherwise.
        if open.st_nlink == 0 {
            let _ = ftruncate(stderr(), 0);
        }
        // The next write tries again.
        let _ = reopen(log);
    } else if open.st_size.unsigned_abs() > MAX_SIZE {
        rotate(log);
    }
}

fn reopen(log: &Path) -> io::Result<()> {
    let is_new = !log.exists();
    // Whatever has taken the place of the log must neither redirect nor block the output.
    let flags = libc::O_NOFOLLOW | libc::O_NONBLOCK;
    let file =
        File::options().create(true).append(true).mode(MODE).custom_flags(flags).open(log)?;
    if is_new {
        // The mode must not depend on the umask, but a file system without modes will do.
        let _ = file.set_permissions(Permissions::from_mode(MODE));
    }

    if is_one_stream() {
        dup2_stdout(&file)?;
    }
    Ok(dup2_stderr(&file)?)
}

/// Copies and truncates the log, because both the keeper and the daemon have it open. If the copy
/// fails, the log keeps growing.
fn rotate(log: &Path) {
    if fs::copy(log, log.with_extension("log.old")).is_ok() {
        let _ = ftruncate(stderr(), 0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_instances_of_a_template_share_a_file() {
        let name = |path: &str| service_log(Path::new("/s/woodward.log"), path);
        let files = ["t/a.b", "t/a/b", "t/a.log", "t/a#3"].map(|path| name(path).expect("a name"));

        let expected = ["/s/t+a.b.log", "/s/t+a+b.log", "/s/t+a.log.log", "/s/t+a.log"];
        assert_eq!(files, expected.map(PathBuf::from));
        assert_eq!(name(&format!("t/{}", "a".repeat(250))), None);
    }
}
