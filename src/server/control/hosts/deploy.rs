//! Keeps a host's files in step with its revisions while several `apply -H` commands overlap.
//!
//! A lock covers the time from storing the files until the daemon has read them, so no deploy
//! submits another's files. The deploys then go on side by side, because a fix must be able to
//! supersede a release that hangs. The files on disk belong to the newest deploy. It inherits the
//! files to go back to from the deploy that it overtook, whose own files may be bad too.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use woodward_host::os::clock;
use woodward_model::util::atomic_file;
use woodward_runtime::changes::store::last_rollback;

use super::bundle::Bundle;
use super::copy::Replacements;
use super::install::{Destination, FileSet, Installation, Stored, cannot_write};
use super::protocol::Revert;
use super::revert;
use crate::control::api::ApiError;

/// Files that are stored, and whose apply has no outcome yet.
pub struct Deploy {
    pub installation: Installation,
    stored: Option<Stored>,
    /// The tree's last rollback before this deploy.
    earlier_rollback: Option<u64>,
}

/// How the apply of a [`Deploy`] has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Outcome {
    Live,
    /// The revision was refused, has failed or was superseded. Its files stay only if the daemon
    /// runs them.
    NotLive,
    /// Like `NotLive`, but `--rollback` was given, so the files must not stay.
    Abandoned,
}

/// What has become of the files of a [`Deploy`].
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Finished {
    Kept,
    /// The previous files are back.
    Restored,
    /// The previous files are back, but the daemon could not roll back without them.
    RestoredForRollback,
}

/// The record of a tree's newest unfinished deploy, in the run state.
#[derive(Serialize, Deserialize)]
struct Newest {
    /// The PID and the start time of its bridge.
    bridge: (i32, u64),
    /// The files to go back to.
    previous: FileSet,
    /// The digests to go back to, by named path.
    #[serde(default)]
    previous_named: BTreeMap<PathBuf, u64>,
}

impl Deploy {
    /// Checks and stores the files. Other deploys wait until the returned lock is dropped.
    pub fn begin(bundle: &Bundle) -> Result<(Deploy, File), ApiError> {
        let lock = lock(&Destination::find(bundle)?.run)?;
        Deploy::store(Installation::prepare(bundle)?, lock)
    }

    /// Like [`Deploy::begin`], with the files of a stored revision. Returns `None` if this user
    /// cannot read them.
    pub fn begin_rollback(revert: &Revert) -> Result<Option<(Deploy, File)>, ApiError> {
        let Some(destination) =
            Destination::of_running(revert.socket.clone())?.remove(&revert.tree)
        else {
            return Ok(None);
        };
        let lock = lock(&destination.run)?;
        let restored = revert::restore(destination, revert)?;
        restored.map(|(installation, _)| Deploy::store(installation, lock)).transpose()
    }

    fn store(installation: Installation, lock: File) -> Result<(Deploy, File), ApiError> {
        let earlier_rollback = last_rollback(&installation.run, &installation.tree);
        let mut deploy = Deploy { installation, stored: None, earlier_rollback };
        let mut previous = deploy.installation.old.clone();
        let mut previous_named = deploy.installation.named.digests_before();
        if let Some(overtaken) = deploy.newest() {
            previous.0.extend(overtaken.previous.0);
            previous_named.extend(overtaken.previous_named);
        }

        let stored = deploy.installation.store()?;
        if let Err(problem) =
            deploy.record(&Newest { bridge: this_process(), previous, previous_named })
        {
            drop(stored.undo());
            return Err(problem);
        }
        deploy.stored = Some(stored);
        Ok((deploy, lock))
    }

    /// Leaves the files that the next boot should start.
    pub fn finish(mut self, outcome: Outcome) -> Result<Finished, ApiError> {
        let stored = self.stored.take();
        let Installation { run, file, staged, named, .. } = &self.installation;
        let _lock = lock(run)?;
        let is_in_effect = || outcome != Outcome::Abandoned && self.installation.is_in_effect();

        match self.newest() {
            Some(Newest { bridge, previous, previous_named }) if bridge == this_process() => {
                let _ = fs::remove_file(self.record_path());
                let has_previous = !previous.0.is_empty() || !previous_named.is_empty();
                if outcome == Outcome::Live || !has_previous || is_in_effect() {
                    return Ok(Finished::Kept);
                }

                // A service that has not restarted may be in a directory that was replaced, so that
                // very directory must come back.
                let restored = match stored.filter(|_| previous_named == named.digests_before()) {
                    Some(stored) => stored.named.undo(),
                    None => Replacements::restore(file, &previous_named),
                };
                previous.write().and(restored)?;

                // If the release has only added files, the daemon has gone back while they were
                // still there.
                let has_gone_back =
                    last_rollback(run, &self.installation.tree) > self.earlier_rollback;
                let needs_rollback = !previous_named.is_empty()
                    && (has_gone_back || self.installation.is_in_effect());
                Ok(if needs_rollback { Finished::RestoredForRollback } else { Finished::Restored })
            }
            // If the later deploy fails, it goes back to this revision.
            Some(mut later) if outcome == Outcome::Live => {
                later.previous.0.extend(staged.0.clone());
                later.previous_named.extend(named.digests_after());
                self.record(&later).map(|()| Finished::Kept)
            }
            // A later deploy has failed, and has restored the files from before both.
            None if is_in_effect() => {
                Replacements::restore(file, &named.digests_after())?;
                staged.write().map(|()| Finished::Kept)
            }
            _ => Ok(Finished::Kept),
        }
    }

    /// Returns the tree's newest unfinished deploy, unless its bridge was killed.
    fn newest(&self) -> Option<Newest> {
        let newest: Newest = serde_json::from_slice(&fs::read(self.record_path()).ok()?).ok()?;
        (clock::started(newest.bridge.0) == newest.bridge.1).then_some(newest)
    }

    fn record(&self, newest: &Newest) -> Result<(), ApiError> {
        let path = self.record_path();
        let json = serde_json::to_vec(newest).map_err(io::Error::from);
        json.and_then(|json| atomic_file::replace_unsynced(&path, json, atomic_file::PRIVATE))
            .map_err(|error| cannot_write(&path, &error))
    }

    fn record_path(&self) -> PathBuf {
        self.installation.run.join(format!("copying-{}.json", self.installation.tree))
    }
}

fn this_process() -> (i32, u64) {
    let pid = nix::unistd::getpid().as_raw();
    (pid, clock::started(pid))
}

/// Waits for the lock on the tree files of the daemon whose run state is in `run`.
fn lock(run: &Path) -> Result<File, ApiError> {
    let path = run.join("copying.lock");
    // The file is opened only for reading, because root may have created it for a daemon of another
    // user.
    let file = File::options()
        .read(true)
        .custom_flags(nix::libc::O_CREAT | nix::libc::O_NOFOLLOW)
        .mode(0o644)
        .open(&path);
    if let Ok(file) = &file
        && file.metadata().is_ok_and(|it| it.is_file() && it.len() == 0)
    {
        // Root's umask must not lock that user out. Only the owner can change the mode.
        let _ = file.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o644));
    }
    file.and_then(|file| file.lock().map(|()| file)).map_err(|error| cannot_write(&path, &error))
}
