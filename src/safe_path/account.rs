//! Decides what another account may do with a file, from the file's owner, group and mode. Access control
//! lists are not read.

use std::fmt;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use nix::unistd::{getegid, geteuid};

use crate::plan::accounts;

/// A use of a file. The values are its bits in a mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Right {
    Read = 0o4,
    Write = 0o2,
    Search = 0o1,
}

/// A user other than root and woodward's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Account(u32);

impl Account {
    /// Returns the owner of a file, unless that is a trusted user.
    pub fn owning(file: &Metadata) -> Option<Account> {
        (file.uid() != 0 && file.uid() != geteuid().as_raw()).then(|| Account(file.uid()))
    }

    pub fn may(self, right: Right, file: &Metadata) -> bool {
        let by_group = (file.mode() >> 3) & right as u32 != 0;
        let by_others = file.mode() & right as u32 != 0;

        // An owner can change the mode. Groups are looked up only if they matter, because NSS may be slow.
        file.uid() == self.0
            || if by_group != by_others && self.is_in_group(file.gid()) { by_group } else { by_others }
    }

    /// Returns whether the account can rename and replace everything in a directory.
    pub fn controls(self, directory: &Metadata) -> bool {
        directory.uid() == self.0
            || !is_sticky(directory)
                && self.may(Right::Write, directory)
                && self.may(Right::Search, directory)
    }

    fn is_in_group(self, gid: u32) -> bool {
        match accounts::user_numbered(self.0) {
            Ok(Some(user)) => {
                user.gid == gid
                    || accounts::groups_of(&user.name, user.gid).is_ok_and(|all| all.contains(&gid))
            }
            // A service whose user has no name runs with the group of the same number.
            Ok(None) => self.0 == gid,
            Err(_) => false,
        }
    }
}

impl fmt::Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&user_name(self.0))
    }
}

pub(super) fn user_name(uid: u32) -> String {
    accounts::user_numbered(uid).ok().flatten().map_or_else(|| format!("user {uid}"), |user| user.name)
}

pub(super) fn is_sticky(directory: &Metadata) -> bool {
    directory.mode() & libc::S_ISVTX != 0
}

pub(super) fn is_world_writable(directory: &Metadata) -> bool {
    directory.mode() & libc::S_IWOTH != 0
}

/// Returns whether a group other than woodward's own may write to a directory.
fn is_group_writable(directory: &Metadata) -> bool {
    directory.mode() & libc::S_IWGRP != 0 && directory.gid() != getegid().as_raw()
}

/// Returns whether another account can create files in a directory.
pub(super) fn is_shared(directory: &Metadata) -> bool {
    Account::owning(directory).is_some() || is_world_writable(directory) || is_group_writable(directory)
}

/// Returns whether the accounts that can create files in `directory` have a right to `file`. If the directory
/// or the file belongs to an account, that account stands for the group of the directory.
pub(super) fn writers_may(right: Right, file: &Metadata, directory: &Metadata) -> bool {
    let by_others = file.mode() & right as u32 != 0;
    let by_group = file.gid() == directory.gid() && (file.mode() >> 3) & right as u32 != 0;

    match Account::owning(directory) {
        _ if is_world_writable(directory) => by_others,
        Some(owner) => owner.may(right, file),
        None if is_group_writable(directory) => {
            by_others || by_group || Account::owning(file).is_some_and(|owner| owner.controls(directory))
        }
        None => true,
    }
}
