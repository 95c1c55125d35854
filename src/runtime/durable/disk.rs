//! Brings one file on the disk up to date. These calls may block for ever, so only the writer's
//! thread makes them.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::PathBuf;

use serde::de::IgnoredAny;
use woodward_model::util::atomic_file::{self, Access, Staged};

use super::{Content, Data, Need};

/// One attempt at one file.
pub(super) struct Attempt {
    pub file: PathBuf,
    pub data: Data,
    pub content: Content,
    pub need: Need,
    pub version: u64,
    pub is_guarded: bool,
    /// Whether the file could not be read, so that it may contain what memory lacks.
    pub is_unread: bool,
    /// Whether this daemon has written the file, or has found it intact.
    pub was_stored: bool,
}

/// The result of an attempt that needs no retry.
pub(super) enum Outcome {
    Done,
    /// The damaged file has got this name.
    SetAside(PathBuf),
    /// The file is gone, and its contents cannot be recovered.
    Lost,
    /// The damaged file has got this name, and its contents cannot be recovered.
    Unrecoverable(PathBuf),
}

/// What is on the disk.
enum Existing {
    Missing,
    Intact(Vec<u8>),
    Damaged,
}

pub(super) fn is_missing(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

impl Attempt {
    pub(super) fn run(&self) -> io::Result<Outcome> {
        match &self.content {
            Content::Bytes(bytes) | Content::Recoverable { bytes: Some(bytes), .. } => {
                self.write(bytes)
            }
            Content::Recoverable { bytes: None, recover } => {
                if self.need == Need::Presence && self.is_present()? {
                    return Ok(Outcome::Done);
                }

                match recover() {
                    Ok(bytes) => self.write(&bytes),
                    Err(error) if !is_missing(&error) && error.kind() != ErrorKind::InvalidData => {
                        Err(error)
                    }
                    Err(_) => match self.existing()? {
                        Existing::Intact(_) => Ok(Outcome::Done),
                        Existing::Missing => Ok(Outcome::Lost),
                        Existing::Damaged => {
                            atomic_file::set_aside(&self.file).map(Outcome::Unrecoverable)
                        }
                    },
                }
            }
            Content::Absent => match self.existing()? {
                Existing::Missing => Ok(Outcome::Done),
                Existing::Intact(_) if !self.is_unread => {
                    atomic_file::remove(&self.file).map(|()| Outcome::Done)
                }
                _ => {
                    let aside = atomic_file::set_aside(&self.file)?;
                    atomic_file::sync_parent(&self.file).map(|()| Outcome::SetAside(aside))
                }
            },
            Content::NoEmptyDirectory => {
                // A directory that stays puts nothing at risk.
                let _ = fs::remove_dir(&self.file);
                Ok(Outcome::Done)
            }
        }
    }

    /// Returns whether a recoverable file is on the disk. It may be large, so each daemon reads it
    /// only once.
    fn is_present(&self) -> io::Result<bool> {
        if self.was_stored {
            return Ok(fs::metadata(&self.file).is_ok_and(|file| file.len() > 0));
        }
        Ok(matches!(self.existing()?, Existing::Intact(_)))
    }

    fn existing(&self) -> io::Result<Existing> {
        // Every stored file is a JSON object.
        let is_intact = |json: &[u8]| {
            json.trim_ascii_start().starts_with(b"{")
                && serde_json::from_slice::<IgnoredAny>(json).is_ok()
        };

        match fs::read(&self.file) {
            Ok(json) if is_intact(&json) => Ok(Existing::Intact(json)),
            Ok(_) => Ok(Existing::Damaged),
            Err(error) if is_missing(&error) => Ok(Existing::Missing),
            Err(error) if matches!(error.raw_os_error(), Some(libc::EIO | libc::EACCES)) => {
                Ok(Existing::Damaged)
            }
            Err(error) => Err(error),
        }
    }

    fn write(&self, bytes: &[u8]) -> io::Result<Outcome> {
        let must_set_aside = match self.existing()? {
            Existing::Intact(json) if json == bytes && self.need != Need::Write => {
                return Ok(Outcome::Done);
            }
            Existing::Intact(_) if self.need == Need::Presence && !self.is_unread => {
                return Ok(Outcome::Done);
            }
            Existing::Intact(_) => self.is_unread,
            Existing::Missing => false,
            Existing::Damaged => true,
        };

        let access = Access::Masked(self.data.mode());
        atomic_file::create_directory(self.file.parent().unwrap_or(&self.file), 0o700)?;
        let staged = Staged::write(&self.file.with_extension("new"), &self.file, bytes, &access)?;

        // The old file stays in place until its replacement is complete.
        let aside = if must_set_aside { Some(atomic_file::set_aside(&self.file)?) } else { None };
        staged.commit().map(|()| aside.map_or(Outcome::Done, Outcome::SetAside))
    }
}
