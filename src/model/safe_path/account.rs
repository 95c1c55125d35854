//! Decides what another account may do with a file, from the file's owner, group, mode and access
//! control list.

use std::ffi::CString;
use std::fmt;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;

use nix::unistd::{getegid, geteuid};

use super::directory::Handle;
use crate::plan::accounts;

/// The tags of the entries of an access control list. See acl(5).
const ACL_USER: u16 = 0x02;
const ACL_GROUP_OBJ: u16 = 0x04;
const ACL_GROUP: u16 = 0x08;

/// Returns the tag, the rights and the ID of each entry in the access control list of a file.
fn access_control_list(file: &Handle) -> Option<Vec<(u16, u16, u32)>> {
    let path = CString::new(file.proc_path().into_os_string().into_encoded_bytes()).ok()?;
    let bytes = woodward_keeper::access_control_list(&path)?;

    // The entries follow the version of the format.
    let (entries, _) = bytes.get(4..)?.as_chunks::<8>();
    let decode = |&[t0, t1, r0, r1, id @ ..]: &[u8; 8]| {
        (u16::from_le_bytes([t0, t1]), u16::from_le_bytes([r0, r1]), u32::from_le_bytes(id))
    };
    Some(entries.iter().map(decode).collect())
}

/// A use of a file. The values are its bits in a mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Right {
    Read = 0o4,
    Write = 0o2,
    Search = 0o1,
}

/// A user other than root and woodward's own.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Account(pub(super) u32);

impl Account {
    /// Returns the owner of a file, unless that is a trusted user.
    pub fn owning(file: &Metadata) -> Option<Account> {
        (file.uid() != 0 && file.uid() != geteuid().as_raw()).then(|| Account(file.uid()))
    }

    pub fn may(self, right: Right, handle: &Handle) -> bool {
        self.may_with_groups(right, handle, &[])
    }

    /// Like [`Account::may`], for a process that also has these `groups`.
    pub fn may_with_groups(self, right: Right, handle: &Handle, groups: &[u32]) -> bool {
        let is_in_group = |gid: u32| groups.contains(&gid) || self.is_in_group(gid);
        let file = &handle.metadata;
        // With an access control list, the bits of the group are the most that any entry grants.
        let by_group = (file.mode() >> 3) & right as u32 != 0;
        let by_others = file.mode() & right as u32 != 0;

        // An owner can change the mode. Groups are looked up only if they matter, because NSS may
        // be slow.
        if file.uid() == self.0 {
            return true;
        }
        if !by_group && !by_others {
            return false;
        }

        // An entry can also deny a right that all others have.
        let Some(list) = access_control_list(handle) else {
            if by_group != by_others && is_in_group(file.gid()) {
                return by_group;
            }
            return by_others;
        };
        let own = list.iter().find(|(tag, _, id)| *tag == ACL_USER && *id == self.0);
        let of_group = |(tag, _, id): &&(u16, u16, u32)| match *tag {
            ACL_GROUP_OBJ => is_in_group(file.gid()),
            ACL_GROUP => is_in_group(*id),
            _ => false,
        };
        let entries: Vec<_> = match own {
            Some(own) => vec![own],
            None => list.iter().filter(of_group).collect(),
        };

        if entries.is_empty() {
            return by_others;
        }
        by_group && entries.iter().any(|(_, rights, _)| rights & right as u16 != 0)
    }

    /// Returns whether the account can rename and replace everything in a directory.
    pub fn controls(self, directory: &Handle) -> bool {
        if directory.metadata.uid() == self.0 {
            return true;
        }
        !is_sticky(&directory.metadata)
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
    accounts::user_numbered(uid)
        .ok()
        .flatten()
        .map_or_else(|| format!("user {uid}"), |user| user.name)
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
    Account::owning(directory).is_some()
        || is_world_writable(directory)
        || is_group_writable(directory)
}

/// Returns whether the accounts that can create files in `directory` have a right to `file`. If the
/// directory or the file belongs to an account, that account stands for the group of the directory.
pub(super) fn writers_may(right: Right, handle: &Handle, above: &Handle) -> bool {
    let (file, directory) = (&handle.metadata, &above.metadata);
    let by_others = file.mode() & right as u32 != 0;
    let by_group = file.gid() == directory.gid() && (file.mode() >> 3) & right as u32 != 0;

    match Account::owning(directory) {
        _ if is_world_writable(directory) => by_others,
        Some(owner) => owner.may(right, handle),
        None if is_group_writable(directory) => {
            by_others
                || by_group
                || Account::owning(file).is_some_and(|owner| owner.controls(above))
        }
        None => true,
    }
}
