//! Sets the owner, group and mode of the log files and directories that woodward creates.
//!
//! Existing files, such as those created by logrotate, are left unchanged. The exception is a plain
//! file that woodward's own user owns: it is updated, so that a change in the tree file takes
//! effect before the next rotation. `preserve` turns that off.

use std::fs::{File, Metadata, Permissions};
use std::io;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};
use std::path::Path;

use woodward_model::plan::WorkerPlan;
use woodward_model::safe_path::{self, Entry, NewDirectories};

use crate::os::own_process::umask;
use crate::os::{group_number, user_numbers};

/// The default mode of a log file.
pub(in crate::record) const DEFAULT_MODE: u32 = 0o640;

/// The ownership and mode of a log file, as given in the tree file. Names are resolved when a file
/// is created.
#[derive(Clone, Debug, Default, PartialEq)]
pub(in crate::record) struct LogPermissions {
    /// The owner. The default is woodward's own user.
    user: Option<String>,
    /// The group. The default is the service's group.
    group: Option<String>,
    mode: Option<u32>,
    /// The user that the service runs as. That user's primary group may read the log.
    service_user: Option<String>,
    /// The group that the service runs as, if one is set.
    service_group: Option<String>,
    /// Whether an existing file keeps its owner and mode, and passes its mode on when it is
    /// rotated.
    preserve: bool,
}

/// A resolved user ID and group ID.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Owner {
    uid: Option<u32>,
    gid: Option<u32>,
}

/// Creates a service's log file and its directory, for another program to append to.
#[cfg(feature = "full")]
pub fn create_log_file(worker: &WorkerPlan, path: &Path) -> io::Result<()> {
    let access = LogPermissions::from_plan(worker);
    let entry = access.resolve(path, None)?;
    match entry.create(access.creation_mode(None)) {
        Ok(file) => access.apply_to_new(&file, None),
        Err(_) if entry.exists() => match entry.check_appendable()? {
            // Only a regular file gets an owner and a mode.
            file if file.is_file() => {
                access.apply_to_existing(&entry, &entry.open_to_append(safe_path::Accept::Regular)?)
            }
            _ => Ok(()),
        },
        // Another service that writes to this file has just created it.
        Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
            safe_path::resolve(path)?.check_appendable().map(drop)
        }
        Err(error) => Err(error),
    }
}

impl LogPermissions {
    pub(in crate::record) fn from_plan(worker: &WorkerPlan) -> LogPermissions {
        let file = &worker.log_file;
        let service = worker.supervisord.is_none().then_some(&worker.identity);
        LogPermissions {
            user: file.user.clone(),
            group: file.group.clone(),
            mode: file.mode,
            service_user: service.and_then(|service| service.user.clone()),
            service_group: service.and_then(|service| service.group.clone()),
            preserve: file.preserve,
        }
    }

    /// Returns the permissions of a log that belongs to woodward, and has this mode unless it
    /// already exists.
    pub(in crate::record) fn for_new_files(mode: u32) -> LogPermissions {
        LogPermissions { mode: Some(mode), preserve: true, ..LogPermissions::default() }
    }

    /// Returns the mode that the tree file or the rotated file `before` determines.
    fn chosen_mode(&self, before: Option<&Metadata>) -> Option<u32> {
        let inherited = before.map(|file| file.mode() & 0o777);
        if self.preserve { inherited.or(self.mode) } else { self.mode.or(inherited) }
    }

    /// Returns whether the tree file sets the owner, group or mode.
    pub(in crate::record) fn is_configured(&self) -> bool {
        self.user.is_some() || self.group.is_some() || self.mode.is_some()
    }

    fn owner(&self) -> io::Result<Owner> {
        let numbers = |name: &String| user_numbers(name).map_err(io::Error::other);
        let uid = self.user.as_ref().map(numbers).transpose()?.map(|(uid, _)| uid);
        let group = self.group.as_ref().or(self.service_group.as_ref());
        let gid = match (group, &self.service_user) {
            (Some(name), _) => Some(group_number(name).map_err(io::Error::other)?),
            (None, Some(reader)) => Some(numbers(reader)?.1),
            (None, None) => None,
        };
        Ok(Owner { uid, gid })
    }

    /// Returns the mode for creating a file: the configured mode, else that of the rotated file
    /// `before`, else the default. A rotation thus never widens access.
    pub(in crate::record) fn creation_mode(&self, before: Option<&Metadata>) -> u32 {
        self.chosen_mode(before).unwrap_or(DEFAULT_MODE)
    }

    /// Sets the owner and mode of a newly created file. Anything that the tree file does not set is
    /// copied from the rotated file `before`.
    pub(in crate::record) fn apply_to_new(
        &self,
        file: &File,
        before: Option<&Metadata>,
    ) -> io::Result<()> {
        let owner = self.owner()?;
        let uid = owner.uid.or(before.map(Metadata::uid));
        let gid = match before {
            Some(rotated) if self.group.is_none() => Some(rotated.gid()),
            _ => owner.gid,
        };
        let chowned = fchown(file, uid, gid);
        // Without root, changing the owner can fail. That is only an error if the tree file sets an
        // owner or group.
        if self.user.is_some() || self.group.is_some() {
            chowned?;
        }
        // Set a chosen mode explicitly, so that the umask does not affect it.
        match self.chosen_mode(before) {
            Some(mode) => file.set_permissions(Permissions::from_mode(mode)),
            None => umask::apply_inherited(file, DEFAULT_MODE),
        }
    }

    /// Sets the owner and mode of a file from an earlier run, but only if the file is certainly
    /// woodward's.
    pub(in crate::record) fn apply_to_existing(
        &self,
        entry: &Entry,
        file: &File,
    ) -> io::Result<()> {
        let existing = file.metadata()?;
        let own = nix::unistd::geteuid().as_raw();
        if self.preserve
            || !existing.is_file()
            || existing.uid() != own
            || !entry.may_hand_over(&existing)
        {
            return Ok(());
        }
        let owner = self.owner()?;
        let has_default_group = existing.gid() == nix::unistd::getegid().as_raw();
        let gid = if self.group.is_some() || has_default_group { owner.gid } else { None };
        if owner.uid.is_some_and(|uid| uid != existing.uid())
            || gid.is_some_and(|gid| gid != existing.gid())
        {
            fchown(file, owner.uid, gid)?;
        }
        match self.mode.filter(|mode| *mode != existing.mode() & 0o7777) {
            Some(mode) => file.set_permissions(Permissions::from_mode(mode)),
            None => Ok(()),
        }
    }

    /// Finds the place of a log file, and creates its missing directories. If `device` is given,
    /// they are created only on that file system.
    pub(in crate::record) fn resolve(&self, path: &Path, device: Option<u64>) -> io::Result<Entry> {
        let set_up = |directory: &File, _| self.apply_to_directory(directory);
        safe_path::resolve_creating(path, NewDirectories { device, set_up: &set_up })
    }

    /// Lets the users who may read the log file enter a new directory.
    fn apply_to_directory(&self, directory: &File) -> io::Result<()> {
        let owner = self.owner()?;
        let chowned = fchown(directory, owner.uid, owner.gid);
        if self.user.is_some() || self.group.is_some() {
            chowned?;
        }
        let mode = self.mode.unwrap_or(DEFAULT_MODE) & 0o666;
        directory.set_permissions(Permissions::from_mode(mode | (mode & 0o444) >> 2))
    }
}
