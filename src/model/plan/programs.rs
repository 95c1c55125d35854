//! Searches `PATH` for a program on behalf of the user who will execute it.

use std::path::{Path, PathBuf};
use std::{fs, io};

use nix::sys::stat::FileStat;

use super::Identity;
use super::accounts;
use crate::util::input::hang;
use crate::util::values::encoding;

/// The search path that is used when the environment has no `PATH`.
pub const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// The user who will execute a program.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Executor {
    /// The user ID.
    pub uid: u32,
    /// The IDs of all the user's groups.
    pub groups: Vec<u32>,
}

/// Why a search found no program.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    /// No file has this name.
    Unknown,
    /// A file has this name, but it is not executable.
    Refused,
}

impl Executor {
    /// Looks up the user of an identity. Returns `None` if the identity has no user or the user
    /// does not exist on this host.
    pub(crate) fn of(identity: &Identity) -> Option<Executor> {
        let user = accounts::user_by_name_or_id(identity.user.as_deref()?).ok().flatten()?;
        let groups = accounts::groups_of(&user.name, user.gid).unwrap_or_else(|_| vec![user.gid]);
        Some(Executor { uid: user.uid, groups })
    }

    /// Returns whether the mode bits allow this user to create files in a directory.
    pub(crate) fn may_write(&self, directory: &FileStat) -> bool {
        self.uid == 0 || self.has_permission(directory, 0o2)
    }

    /// Returns whether the mode bits grant `permission` to this user: 1 to execute, 2 to write.
    fn has_permission(&self, file: &FileStat, permission: u32) -> bool {
        let bit = match file {
            _ if self.uid == 0 => 0o111,
            _ if file.st_uid == self.uid => 0o100,
            _ if self.groups.contains(&file.st_gid) => 0o010,
            _ => 0o001,
        };
        file.st_mode & (bit * permission) != 0
    }

    /// Returns whether this user may enter every directory above `file` and execute it. ACLs are
    /// ignored.
    fn may_execute(&self, file: &Path, stat: Stat) -> bool {
        let Ok(file) = fs::canonicalize(file) else { return false };
        file.ancestors().all(|part| stat(part).is_ok_and(|part| self.has_permission(&part, 0o1)))
    }
}

/// Returns the first file called `name` in the directories of `path` that the user `by` may
/// execute. If `by` is `None`, any executable file matches. If only other users may execute the
/// matching files, the first one is returned anyway, because the kernel has the final say.
pub fn search(
    name: &str,
    path: &str,
    base: &Path,
    by: Option<&Executor>,
) -> Result<PathBuf, Missing> {
    search_with(name, path, base, by, hang::stat).unwrap_or(Err(Missing::Unknown))
}

/// One of the `stat` functions of [`hang`], which differ in how long they wait.
pub type Stat = fn(&Path) -> io::Result<FileStat>;

/// Like [`search`]. The outer error is a path whose file system has not answered.
pub fn search_with(
    name: &str,
    path: &str,
    base: &Path,
    by: Option<&Executor>,
    stat: Stat,
) -> Result<Result<PathBuf, Missing>, PathBuf> {
    if name.is_empty() {
        return Ok(Err(Missing::Unknown));
    }
    let mut missing = Missing::Unknown;
    let mut of_others = None;
    for dir in path.split(':') {
        let file = base.join(encoding::to_path(dir)).join(encoding::to_path(name));
        match stat(&file) {
            Ok(meta)
                if meta.st_mode & libc::S_IFMT == libc::S_IFREG && meta.st_mode & 0o111 != 0 =>
            {
                if by.is_none_or(|by| by.may_execute(&file, stat)) {
                    return Ok(Ok(file));
                }
                of_others.get_or_insert(file);
            }
            Ok(_) => missing = Missing::Refused,
            Err(error) if hang::is_unanswered(&error) => return Err(file),
            Err(_) => {}
        }
    }
    Ok(of_others.ok_or(missing))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_search_finds_the_first_program_that_the_user_may_execute() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mode = |path: &Path, mode| {
            fs::set_permissions(path, fs::Permissions::from_mode(mode)).expect("a mode")
        };
        mode(dir.path(), 0o755);
        for (name, of_dir, of_file) in
            [("closed", 0o700, 0o755), ("own", 0o755, 0o700), ("open", 0o755, 0o755)]
        {
            let file = dir.path().join(name).join("app");
            fs::create_dir(dir.path().join(name)).expect("a directory");
            fs::write(&file, "").expect("a file");
            mode(&file, of_file);
            mode(&dir.path().join(name), of_dir);
        }
        let stranger = Executor { uid: 4_000_000, groups: vec![4_000_000] };
        let found = |path: &str, by| {
            search("app", path, dir.path(), by)
                .map(|file| file.strip_prefix(dir.path()).unwrap().to_owned())
        };
        assert_eq!(found("none:closed:own:open", None), Ok("closed/app".into()));
        assert_eq!(found("none:closed:own:open", Some(&stranger)), Ok("open/app".into()));
        assert_eq!(found("own", Some(&stranger)), Ok("own/app".into()));
        assert_eq!(found("none", Some(&stranger)), Err(Missing::Unknown));
    }
}
