//! Makes paths read-only without root, using Landlock.
//!
//! Landlock only has allow rules. So this module allows writing to every sibling of the read-only
//! paths and of their ancestors, as they exist at the start. Siblings that are created later are
//! not writable.
//!
//! Before Linux 6.2, Landlock cannot prevent truncating a file. Before 5.19, it forbids moving any
//! file between directories. On those kernels, read-only mounts in a user namespace are used
//! instead, if the host allows them.

use std::error::Error;
use std::fs;
use std::io;
use std::path::PathBuf;

use landlock::{
    ABI, AccessFs, CompatLevel, Compatible, PathBeneath, PathFd, Ruleset, RulesetAttr,
    RulesetCreated, RulesetCreatedAttr, RulesetError, RulesetStatus,
};

use super::{Mounts, StageError, mounts};

/// The first Landlock ABI version that covers truncation.
const FULL_ABI: ABI = ABI::V3;

/// Makes these paths read-only for this process and its descendants. `no_new_privileges` must
/// already be set.
pub(super) fn protect(read_only: &[PathBuf]) -> Result<(), StageError> {
    let rules = match deny_all_writes(CompatLevel::HardRequirement) {
        Ok(rules) => rules,
        Err(_) if protect_with_mounts(read_only) => return Ok(()),
        Err(_) => deny_all_writes(CompatLevel::BestEffort).map_err(ruleset_error)?,
    };
    let real = |path: &PathBuf| {
        fs::canonicalize(path)
            .map_err(StageError::custom(format!("read-only path {}", path.display())))
    };
    let read_only = read_only.iter().map(real).collect::<Result<Vec<_>, _>>()?;
    match restrict(rules, &writable_paths(&read_only)).map_err(ruleset_error)? {
        RulesetStatus::NotEnforced => {
            Err(landlock_error(io::Error::from_raw_os_error(libc::ENOSYS)))
        }
        RulesetStatus::FullyEnforced | RulesetStatus::PartiallyEnforced => Ok(()),
    }
}

fn ruleset_error(error: RulesetError) -> StageError {
    let mut cause: &dyn Error = &error;
    while let Some(next) = cause.source() {
        cause = next;
    }
    let errno =
        cause.downcast_ref::<io::Error>().and_then(io::Error::raw_os_error).unwrap_or(libc::ENOSYS);
    landlock_error(io::Error::from_raw_os_error(errno))
}

fn landlock_error(error: io::Error) -> StageError {
    StageError::custom("read-only paths by Landlock")(error)
}

/// Creates a ruleset that denies all writes until rules are added.
fn deny_all_writes(level: CompatLevel) -> Result<RulesetCreated, RulesetError> {
    Ruleset::default()
        .set_compatibility(level)
        .handle_access(AccessFs::from_write(FULL_ABI))?
        .create()
}

/// Tries to protect the paths with read-only mounts, and returns whether that worked. Not used for
/// root, who could undo the mounts in a user namespace.
fn protect_with_mounts(read_only: &[PathBuf]) -> bool {
    if nix::unistd::Uid::effective().is_root() {
        return false;
    }
    let here = std::env::current_dir();
    let wanted =
        Mounts { user_namespace: true, read_only: read_only.to_vec(), ..Mounts::default() };
    // Enter the working directory again. The current one refers to the old mounts, through which
    // everything would be writable.
    mounts::set_up(&wanted).is_ok() && here.and_then(std::env::set_current_dir).is_ok()
}

/// Returns the paths that stay writable when `read_only` is excluded.
fn writable_paths(read_only: &[PathBuf]) -> Vec<PathBuf> {
    let mut writable = Vec::new();
    let mut todo = vec![PathBuf::from("/")];
    while let Some(dir) = todo.pop() {
        if read_only.iter().any(|path| dir.starts_with(path)) {
            continue;
        }
        if !read_only.iter().any(|path| path.starts_with(&dir)) {
            writable.push(dir);
            continue;
        }
        let below = fs::read_dir(&dir).into_iter().flatten().flatten();
        // Skip symlinks, because their targets are listed separately.
        todo.extend(
            below.filter(|e| e.file_type().is_ok_and(|t| !t.is_symlink())).map(|e| e.path()),
        );
    }
    writable
}

/// Enforces the ruleset, allowing writes only below `writable`. A path that cannot be opened is
/// left out.
fn restrict(rules: RulesetCreated, writable: &[PathBuf]) -> Result<RulesetStatus, RulesetError> {
    let below = writable.iter().filter_map(|path| PathFd::new(path).ok());
    // With `BestEffort`, the rights that apply only to directories are dropped for files.
    let below = below.map(|place| {
        Ok::<_, RulesetError>(PathBeneath::new(place, AccessFs::from_write(FULL_ABI)))
    });
    let rules = rules.set_compatibility(CompatLevel::BestEffort).add_rules(below)?;
    Ok(rules.restrict_self()?.ruleset)
}
