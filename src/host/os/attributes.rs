//! Reads and restores what a file has besides its contents.

use std::ffi::{CStr, CString};
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, PermissionsExt, fchown};

use serde::{Deserialize, Serialize};

/// Linux limits both a list of names and a value to this size.
const MAX_SIZE: usize = 64 << 10;

/// The owner, the whole mode and the extended attributes, which include capabilities, ACLs and
/// labels.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Attributes {
    uid: u32,
    gid: u32,
    mode: u32,
    extended: Vec<(CString, Vec<u8>)>,
}

/// Returns the bytes that `call` writes into a buffer, or `None` if it fails.
fn filled(call: impl FnOnce(&mut [u8]) -> isize) -> Option<Vec<u8>> {
    let mut buffer = vec![0; MAX_SIZE];
    let size = usize::try_from(call(&mut buffer)).ok()?;
    buffer.get(..size).map(<[u8]>::to_vec)
}

impl Attributes {
    pub fn of(file: &File) -> io::Result<Attributes> {
        let fd = file.as_raw_fd();
        // SAFETY: the call writes at most `into.len()` bytes to `into`.
        let names =
            filled(|into| unsafe { libc::flistxattr(fd, into.as_mut_ptr().cast(), into.len()) });

        let mut extended = Vec::new();
        for name in names.unwrap_or_default().split_inclusive(|byte| *byte == 0) {
            let Ok(name) = CStr::from_bytes_with_nul(name) else { continue };
            let value = filled(|into| {
                // SAFETY: `name` ends with a NUL, and the call writes at most `into.len()` bytes to
                // `into`.
                unsafe { libc::fgetxattr(fd, name.as_ptr(), into.as_mut_ptr().cast(), into.len()) }
            });
            if let Some(value) = value {
                extended.push((name.to_owned(), value));
            }
        }

        let about = file.metadata()?;
        Ok(Attributes { uid: about.uid(), gid: about.gid(), mode: about.mode() & 0o7777, extended })
    }

    /// Gives them to a file as far as this user may. Only a lost capability is an error, because
    /// the program would fail without it.
    pub fn restore(&self, file: &File) -> io::Result<()> {
        // A change of the owner clears the capabilities and the set-ID bits, so it comes first.
        let has_owner = fchown(file, Some(self.uid), Some(self.gid)).is_ok();
        if !has_owner {
            // A user other than root may still choose one of their own groups.
            let _ = fchown(file, None, Some(self.gid));
        }

        for (name, value) in &self.extended {
            let (fd, bytes) = (file.as_raw_fd(), value.as_ptr().cast());
            // SAFETY: `name` ends with a NUL, and `bytes` points to `value.len()` bytes.
            let result = unsafe { libc::fsetxattr(fd, name.as_ptr(), bytes, value.len(), 0) };
            if result != 0 && name.as_c_str() == c"security.capability" {
                let error = io::Error::last_os_error();
                return Err(io::Error::new(
                    error.kind(),
                    format!("cannot restore the capabilities of a file: {error}"),
                ));
            }
        }
        file.set_permissions(Permissions::from_mode(if has_owner {
            self.mode
        } else {
            self.mode & 0o777
        }))
    }
}
