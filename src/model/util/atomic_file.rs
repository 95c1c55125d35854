//! Replaces a file by writing a temporary file and renaming it, so that a reader, a crash or a full
//! disk never meets a partial file.
//!
//! [`replace`] is the write path for everything that woodward is asked to keep: it writes, syncs,
//! renames and syncs the directory, so the change survives a power failure. It waits for the disk.
//! The `unsynced` functions are for the run state, which is valid for one boot, and for data that
//! can be rebuilt.

use std::fs::{self, DirBuilder, File, Metadata, Permissions};
use std::io::{self, ErrorKind, Write};
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::{Path, PathBuf};

/// The mode of an ordinary file, before the umask is applied.
pub const ORDINARY: u32 = 0o666;
/// The mode of a file that may contain secrets.
pub const PRIVATE: u32 = 0o600;

/// Replaces `file` durably. The temporary file has the same name with the extension `new`.
pub fn replace(file: &Path, contents: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    replace_via(&file.with_extension("new"), file, contents.as_ref(), mode).map(drop)
}

/// Replaces `file` durably through `temporary`, which is removed after a failure. Returns the file,
/// open for writing.
pub fn replace_via(temporary: &Path, file: &Path, contents: &[u8], mode: u32) -> io::Result<File> {
    let (staged, new) = Staged::create(temporary, file, contents, &Access::Masked(mode))?;
    new.sync_all()?;
    staged.commit()?;
    Ok(new)
}

/// Like [`replace`], but a power failure may lose the contents.
pub fn replace_unsynced(file: &Path, contents: impl AsRef<[u8]>, mode: u32) -> io::Result<()> {
    replace_unsynced_via(&file.with_extension("new"), file, contents.as_ref(), mode).map(drop)
}

/// Like [`replace_via`], but a power failure may lose the contents.
pub fn replace_unsynced_via(
    temporary: &Path,
    file: &Path,
    contents: &[u8],
    mode: u32,
) -> io::Result<File> {
    let (staged, new) = Staged::create(temporary, file, contents, &Access::Masked(mode))?;
    staged.rename()?;
    Ok(new)
}

/// Fails if [`replace`] could not write `contents` to `file` now. It leaves nothing behind, and
/// creates no missing directory.
pub fn probe(file: &Path, contents: &[u8]) -> io::Result<()> {
    let directory = file.ancestors().skip(1).find(|above| above.exists()).unwrap_or(Path::new("."));
    let name = format!(".{}.probe", file.file_name().unwrap_or_default().to_string_lossy());
    Staged::write(&directory.join(name), file, contents, &Access::Masked(PRIVATE)).map(drop)
}

/// Removes `file` durably. It is not an error if the file does not exist.
pub fn remove(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(file)),
    }
}

/// Like [`remove`], but a power failure may bring the file back.
pub fn remove_unsynced(file: &Path) -> io::Result<()> {
    match fs::remove_file(file) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

/// Creates a directory and its missing parents durably.
pub fn create_directory(directory: &Path, mode: u32) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.is_dir();
    let missing: Vec<&Path> = directory.ancestors().take_while(is_missing).collect();
    DirBuilder::new().recursive(true).mode(mode).create(directory)?;
    missing.into_iter().try_for_each(sync_parent)
}

/// Creates a directory and its missing parents with mode 0755, whatever the umask, and without
/// syncing. Existing directories keep their modes.
pub fn create_public_directory(directory: &Path) -> io::Result<()> {
    let is_missing = |path: &&Path| !path.as_os_str().is_empty() && !path.is_dir();
    let missing: Vec<&Path> = directory.ancestors().take_while(is_missing).collect();

    for path in missing.into_iter().rev() {
        match DirBuilder::new().mode(0o755).create(path) {
            // Another woodward has created it at the same moment.
            Err(error) if error.kind() == ErrorKind::AlreadyExists && path.is_dir() => continue,
            made => made?,
        }
        let made = open_new_directory(path)?;
        let mode = made.metadata()?.mode();
        if mode & 0o755 != 0o755 {
            made.set_permissions(Permissions::from_mode(mode | 0o755))?;
        }
    }
    Ok(())
}

/// Opens a directory that was just created, to set its mode. Fails if a link has taken its place.
pub fn open_new_directory(path: &Path) -> io::Result<File> {
    File::options().read(true).custom_flags(libc::O_DIRECTORY | libc::O_NOFOLLOW).open(path)
}

/// Returns an unused name for a damaged file: `NAME.damaged`, with a number if that is taken.
pub fn name_for_damaged(file: &Path) -> PathBuf {
    let mut names = (1..).map(|number| {
        let mut name = file.as_os_str().to_owned();
        name.push(if number == 1 { ".damaged".to_owned() } else { format!(".damaged.{number}") });
        PathBuf::from(name)
    });

    names.find(|name| !name.exists()).unwrap_or_default()
}

/// Renames a damaged file, and returns its new path.
pub fn set_aside(file: &Path) -> io::Result<PathBuf> {
    let aside = name_for_damaged(file);
    fs::rename(file, &aside).map(|()| aside)
}

/// Makes the creation, renaming or removal of `path` durable.
pub fn sync_parent(path: &Path) -> io::Result<()> {
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    match File::open(parent.unwrap_or(Path::new(".")))?.sync_all() {
        // Some network file systems cannot sync a directory, because their server makes each change
        // itself.
        Err(error) if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Unsupported) => {
            Ok(())
        }
        synced => synced,
    }
}

/// Returns the temporary name `.NAME.new`, which programs that read a whole directory skip.
#[cfg(feature = "full")]
pub fn hidden_temporary(file: &Path) -> PathBuf {
    file.with_file_name(format!(".{}.new", file.file_name().unwrap_or_default().to_string_lossy()))
}

/// The owner and permissions of a new file.
#[cfg_attr(
    not(feature = "full"),
    allow(dead_code, reason = "the small build writes only its own files")
)]
pub enum Access {
    /// This mode, reduced by the umask.
    Masked(u32),
    /// This mode, whatever the umask.
    Exact(u32),
    /// The permissions of another file and, as far as possible, its owner.
    Like(Metadata),
}

impl Access {
    /// Returns the access of `file`, or `self` if the file does not exist.
    #[cfg(feature = "full")]
    pub fn unless_existing(self, file: &Path) -> Access {
        fs::metadata(file).map_or(self, Access::Like)
    }

    fn grant(&self, new: &File) -> io::Result<()> {
        let mode = match self {
            Access::Masked(_) => return Ok(()),
            Access::Exact(mode) => *mode,
            Access::Like(old) => {
                // Only root may change the owner, and other users may choose only one of their own
                // groups.
                let _ = fchown(new, Some(old.uid()), Some(old.gid()))
                    .or_else(|_| fchown(new, None, Some(old.gid())));
                // A different group gets no more permissions than all other users have.
                let is_same_group = new.metadata()?.gid() == old.gid();
                let allowed =
                    if is_same_group { 0o777 } else { 0o707 | ((old.mode() & 0o007) << 3) };
                old.mode() & allowed
            }
        };
        new.set_permissions(Permissions::from_mode(mode))
    }
}

/// A complete temporary file that is not in place yet. Dropping it removes the temporary file.
pub struct Staged {
    temporary: PathBuf,
    file: PathBuf,
    is_renamed: bool,
}

impl Staged {
    /// Writes and syncs `temporary`, which is to replace `file`.
    pub fn write(
        temporary: &Path,
        file: &Path,
        contents: &[u8],
        access: &Access,
    ) -> io::Result<Staged> {
        let (staged, new) = Staged::create(temporary, file, contents, access)?;
        new.sync_all()?;
        Ok(staged)
    }

    /// Writes `temporary` without syncing it, and also returns it open for writing.
    pub fn create(
        temporary: &Path,
        file: &Path,
        contents: &[u8],
        access: &Access,
    ) -> io::Result<(Staged, File)> {
        let mode = if let Access::Masked(mode) = access { *mode } else { PRIVATE };
        let open = || File::options().write(true).create_new(true).mode(mode).open(temporary);
        let mut new = match open() {
            // A file that an interrupted attempt has left may have another owner or mode.
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {
                fs::remove_file(temporary).and_then(|()| open())?
            }
            opened => opened?,
        };
        let staged =
            Staged { temporary: temporary.to_owned(), file: file.to_owned(), is_renamed: false };
        access.grant(&new)?;
        new.write_all(contents)?;
        Ok((staged, new))
    }

    /// Puts the file in place and syncs its directory.
    pub fn commit(self) -> io::Result<()> {
        let file = self.file.clone();
        self.rename()?;
        sync_parent(&file)
    }

    /// Puts the file in place without syncing its directory.
    pub fn rename(mut self) -> io::Result<()> {
        fs::rename(&self.temporary, &self.file)?;
        self.is_renamed = true;
        Ok(())
    }
}

impl Drop for Staged {
    fn drop(&mut self) {
        if !self.is_renamed {
            // A partial file would only waste space on a full disk.
            let _ = fs::remove_file(&self.temporary);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_replacement_leaves_no_temporary_file() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("file");
        let directory = dir.path().join("directory");
        replace(&file, "one", ORDINARY)
            .and_then(|()| replace(&file, "two", PRIVATE))
            .expect("a file");
        assert_eq!(fs::read_to_string(&file).expect("a file"), "two");
        fs::create_dir(&directory).expect("a directory");
        assert!(replace(&directory, "three", ORDINARY).is_err());
        assert_eq!(fs::read_dir(dir.path()).expect("a directory").count(), 2);
    }

    #[test]
    fn a_leftover_temporary_file_does_not_pass_on_its_mode() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let file = dir.path().join("file");
        fs::write(file.with_extension("new"), "partial").expect("a file");
        replace(&file, "secret", PRIVATE).expect("a file");
        assert_eq!(fs::metadata(&file).expect("a file").mode() & 0o777, PRIVATE);
    }
}
