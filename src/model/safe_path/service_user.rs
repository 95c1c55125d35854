//! Finds out whether the user of a service can change what a path leads to.

use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::{Path, PathBuf};

use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, OFlag};

use super::account::{Account, Right, is_sticky};
use super::directory::{Handle, MAX_LINKS};
use crate::plan::{Identity, accounts};
use crate::util::input::{READ_TIMEOUT, hang};

/// The unprivileged user of a service.
#[derive(Clone)]
pub(crate) struct ServiceUser {
    account: Account,
    /// The groups that the tree adds to those of the account.
    groups: Vec<u32>,
}

/// How a user can change what a path leads to.
pub(crate) enum Opening {
    /// The user can write to this file, or replace the next part of the path in this directory.
    Change(PathBuf),
    /// This part of the path is missing, and the user can create it.
    Create(PathBuf),
}

impl ServiceUser {
    /// Returns `None` if the service runs as root, or if this host does not know its user.
    pub(crate) fn of(identity: &Identity) -> Option<ServiceUser> {
        let name = identity.user.as_deref()?;
        let uid = name.parse().ok().or_else(|| Some(accounts::user(name).ok()??.uid))?;
        let gid = |name: &String| name.parse().ok().or_else(|| accounts::group(name).ok()?);
        let groups = identity.group.iter().chain(&identity.supplementary_groups);

        (uid != 0).then(|| ServiceUser {
            account: Account(uid),
            groups: groups.filter_map(gid).collect(),
        })
    }

    /// Returns the first opening on the way to `path`, which need not exist.
    ///
    /// A closed directory further up is no protection, because a service can have its working
    /// directory below it.
    pub(crate) fn opening(&self, path: &Path) -> io::Result<Option<Opening>> {
        let user = self.clone();
        hang::within(&std::path::absolute(path)?, READ_TIMEOUT, move |path| user.walk(path))
    }

    fn walk(&self, path: &Path) -> io::Result<Option<Opening>> {
        let open = |path: &Path| Handle::open(AT_FDCWD, path.as_os_str(), OFlag::O_NOFOLLOW);
        let mut rest: Vec<OsString> = path.iter().rev().map(OsString::from).collect();
        let mut reached = PathBuf::from("/");
        let mut links_followed = 0;

        while let Some(name) = rest.pop() {
            if name == ".." {
                reached.pop();
                continue;
            }
            if name == "/" || name == "." {
                reached.push(name);
                continue;
            }

            let directory = open(&reached)?;
            let next = reached.join(name);
            let can_create = self.can_write(&directory);
            // In a directory such as `/tmp`, only the two owners can replace a file.
            let owns = |file: &Handle| file.metadata.uid() == self.account.0;
            if can_create && (!is_sticky(&directory.metadata) || owns(&directory)) {
                return Ok(Some(Opening::Change(reached)));
            }

            let found = match open(&next) {
                Ok(found) => found,
                Err(error) if error.kind() == ErrorKind::NotFound => {
                    return Ok(can_create.then_some(Opening::Create(next)));
                }
                Err(error) => return Err(error),
            };

            if can_create && owns(&found) {
                return Ok(Some(Opening::Change(next)));
            }

            if found.metadata.is_symlink() {
                links_followed += 1;
                if links_followed > MAX_LINKS {
                    return Err(Errno::ELOOP.into());
                }
                rest.extend(next.read_link()?.iter().rev().map(OsString::from));
            } else {
                reached = next;
            }
        }

        // A link to `/dev/null` switches a layer off, and writing to that device changes nothing.
        let last = open(&reached)?;
        let is_open = self.can_write(&last) && !last.metadata.file_type().is_char_device();
        Ok(is_open.then_some(Opening::Change(reached)))
    }

    fn can_write(&self, file: &Handle) -> bool {
        let may = |right| self.account.may_with_groups(right, file, &self.groups);
        may(Right::Write) && (!file.metadata.is_dir() || may(Right::Search))
    }
}
