//! The listening end: one daemon per socket, mode 0600 (0660 for a group that is let in), stale ones replaced.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt, PermissionsExt};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{AccessFlags, Gid, access, chown};

use crate::diagnostic::source::directory;

/// Why there is no socket.
#[derive(Debug, thiserror::Error)]
pub enum BindError {
    /// A daemon answers there: exit 75.
    #[error("cannot listen on {}: another woodward is already listening there, pid {pid}", .socket.display())]
    Running {
        /// Path of the socket.
        socket: PathBuf,
        /// The daemon (its keeper, if that holds the socket).
        pid: i32,
    },
    /// Something else has the name.
    #[error("cannot listen on {}: it exists and is not a socket", .0.display())]
    NotASocket(PathBuf),
    /// Anything else.
    #[error("cannot listen on {}: {source}", .socket.display())]
    Io {
        /// Path of the socket.
        socket: PathBuf,
        /// What the system said.
        source: io::Error,
    },
}

/// How often a socket may come or go under our hands: a daemon that is about to end removes its own, or is just being started.
const ATTEMPTS: usize = 10;

/// Listens on `socket`, for its owner and the members of `group`. A socket nobody answers on is removed first.
pub fn bind(socket: &Path, group: Option<Gid>) -> Result<UnixListener, BindError> {
    let raced = |error: &BindError| {
        let BindError::Io { source, .. } = error else { return false };
        matches!(source.kind(), ErrorKind::NotFound | ErrorKind::AddrInUse)
    };
    let mut last = bind_once(socket, group);
    for _ in 1..ATTEMPTS {
        match last {
            Err(error) if raced(&error) => last = bind_once(socket, group),
            _ => break,
        }
    }
    last
}

/// Whether a daemon could listen on `socket`. Nothing is bound or removed: as long as it is not settled who becomes a keeper,
/// another one's daemon may just be taking that place.
pub(crate) fn look(socket: &Path) -> Result<(), BindError> {
    is_stale(socket)?;
    let io = |source| BindError::Io { socket: socket.to_owned(), source };
    SocketAddr::from_pathname(socket).map_err(io)?;
    access(&directory(socket), AccessFlags::W_OK | AccessFlags::X_OK).map_err(|error| io(error.into()))
}

/// Whether a daemon that is gone has left a socket there; that one answers is an error.
fn is_stale(socket: &Path) -> Result<bool, BindError> {
    let io = |source| BindError::Io { socket: socket.to_owned(), source };
    match fs::symlink_metadata(socket) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io(error)),
        Ok(meta) if !meta.file_type().is_socket() => Err(BindError::NotASocket(socket.to_owned())),
        Ok(_) => match UnixStream::connect(socket) {
            Ok(stream) => {
                let pid = getsockopt(&stream, PeerCredentials).map_or(0, |peer| peer.pid());
                Err(BindError::Running { socket: socket.to_owned(), pid })
            }
            Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(true),
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
            Err(error) => Err(io(error)),
        },
    }
}

fn bind_once(socket: &Path, group: Option<Gid>) -> Result<UnixListener, BindError> {
    let io = |source| BindError::Io { socket: socket.to_owned(), source };
    if is_stale(socket)? {
        fs::remove_file(socket).map_err(io)?;
    }
    let listener = UnixListener::bind(socket).map_err(io)?;
    fs::set_permissions(socket, fs::Permissions::from_mode(0o600)).map_err(io)?;
    if let Some(group) = group {
        chown(socket, None, Some(group)).map_err(|error| io(error.into()))?;
        fs::set_permissions(socket, fs::Permissions::from_mode(0o660)).map_err(io)?;
    }
    listener.set_nonblocking(true).map_err(io)?;
    Ok(listener)
}

/// Removes the socket file when dropped, unless another daemon has put its own there meanwhile.
pub(super) struct Unlink {
    socket: PathBuf,
    file: FileId,
}

/// Number and last change: the number alone may be given to the next file at once.
type FileId = (u64, i64, i64);

fn file_id(socket: &Path) -> Option<FileId> {
    let meta = fs::symlink_metadata(socket).ok()?;
    Some((meta.ino(), meta.ctime(), meta.ctime_nsec()))
}

impl Unlink {
    /// For the file `listener` is bound to.
    pub(super) fn of(listener: &tokio::net::UnixListener) -> Option<Unlink> {
        let socket = listener.local_addr().ok()?.as_pathname()?.to_owned();
        let file = file_id(&socket)?;
        Some(Unlink { socket, file })
    }
}

impl Drop for Unlink {
    fn drop(&mut self) {
        if file_id(&self.socket) == Some(self.file) {
            // Nobody is left to be told; the next daemon removes it.
            let _ = fs::remove_file(&self.socket);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_socket_is_its_owners_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        let _listener = bind(&path, None).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn a_group_that_is_let_in_owns_the_socket_with_its_user() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        let own = nix::unistd::getegid();
        let _listener = bind(&path, Some(own)).unwrap();
        let meta = fs::metadata(&path).unwrap();
        assert_eq!((meta.permissions().mode() & 0o777, meta.gid()), (0o660, own.as_raw()));
    }

    #[test]
    fn a_stale_socket_is_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        drop(bind(&path, None).unwrap());
        crate::os::tests::closed_everywhere();
        assert!(path.exists());
        let _listener = bind(&path, None).unwrap();
        UnixStream::connect(&path).unwrap();
    }

    #[test]
    fn a_second_daemon_names_the_first() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        let _listener = bind(&path, None).unwrap();
        match bind(&path, None) {
            Err(BindError::Running { pid, .. }) => assert_eq!(pid, std::process::id().cast_signed()),
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn whoever_only_looks_leaves_the_place_to_the_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        look(&path).unwrap();
        assert!(!path.exists());
        let listener = bind(&path, None).unwrap();
        assert!(matches!(look(&path), Err(BindError::Running { .. })));
        drop(listener);
        crate::os::tests::closed_everywhere();
        let stale = file_id(&path);
        look(&path).unwrap();
        assert_eq!(file_id(&path), stale);
        assert!(matches!(look(&dir.path().join("no/such.sock")), Err(BindError::Io { .. })));
    }

    #[test]
    fn a_file_of_that_name_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        fs::write(&path, "mine").unwrap();
        assert!(matches!(bind(&path, None), Err(BindError::NotASocket(_))));
        assert_eq!(fs::read_to_string(&path).unwrap(), "mine");
    }
}
