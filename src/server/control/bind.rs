//! Binds the control socket. Only one daemon can listen on it, and a stale socket file is replaced.
//! The mode is 0600, or 0660 if a group has access. A socket file that is removed while the daemon
//! runs is created again.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::os::unix::net::{SocketAddr, UnixListener, UnixStream};
use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{AccessFlags, Gid, access};
use woodward_host::os::own_process::run_state;
use woodward_model::plan::supervisord;
use woodward_model::safe_path;
use woodward_model::util::diagnostic::source::directory;

use super::places;
use super::server::ServerConfig;

/// Why the socket cannot be bound.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum BindError {
    /// Another daemon is listening on the socket. The exit code is 75.
    #[error("cannot listen on {}: another woodward is already listening there, pid {pid}", .socket.display())]
    Running {
        /// The path of the socket.
        socket: PathBuf,
        /// The PID of that daemon, or of its keeper if the keeper holds the socket.
        pid: i32,
    },
    /// The path exists and is not a socket.
    #[error("cannot listen on {}: it exists and is not a socket", .0.display())]
    NotASocket(PathBuf),
    /// Any other I/O error.
    #[error("cannot listen on {}: {source}", .socket.display())]
    Io {
        /// The path of the socket.
        socket: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

/// How often binding is tried. It can race with a daemon that is removing its socket on exit, or
/// that is just starting.
const MAX_ATTEMPTS: usize = 10;

/// Listens on `socket`, with access for its owner and the members of `group`. A stale socket file
/// is removed first.
pub fn bind(socket: &Path, group: Option<Gid>) -> Result<UnixListener, BindError> {
    let raced = |error: &BindError| {
        let BindError::Io { source, .. } = error else { return false };
        matches!(source.kind(), ErrorKind::NotFound | ErrorKind::AddrInUse)
    };
    let mut last = bind_once(socket, group);
    for _ in 1..MAX_ATTEMPTS {
        match last {
            Err(error) if raced(&error) => last = bind_once(socket, group),
            _ => break,
        }
    }
    last
}

/// Listens on the socket of a `supervisord.conf`, with the owner and the mode that the file
/// specifies.
pub(crate) fn bind_for_supervisorctl(
    socket: &supervisord::Socket,
) -> Result<tokio::net::UnixListener, BindError> {
    let listener = bind(&socket.file, None)?;
    set_access(&socket.file, socket.uid, socket.gid, socket.mode)
        .and_then(|()| tokio::net::UnixListener::from_std(listener))
        .map_err(|source| BindError::Io { socket: socket.file.clone(), source })
}

/// Checks whether a daemon could listen on `socket`. Nothing is bound or removed, because the
/// daemon of a competing `woodward run` may be binding it at this moment.
pub fn check_available(socket: &Path) -> Result<(), BindError> {
    is_stale(socket)?;
    let io = |source| BindError::Io { socket: socket.to_owned(), source };
    SocketAddr::from_pathname(socket).map_err(io)?;
    access(&directory(socket), AccessFlags::W_OK | AccessFlags::X_OK)
        .map_err(|error| io(error.into()))
}

/// Returns whether the path is a socket left behind by a daemon that has exited or has been killed.
/// Fails if a daemon is listening on it.
fn is_stale(socket: &Path) -> Result<bool, BindError> {
    let io = |source| BindError::Io { socket: socket.to_owned(), source };
    match fs::symlink_metadata(socket) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(false),
        Err(error) => Err(io(error)),
        Ok(meta) if !meta.file_type().is_socket() => Err(BindError::NotASocket(socket.to_owned())),
        Ok(_) => match UnixStream::connect(socket) {
            Ok(stream) => {
                let pid = getsockopt(&stream, PeerCredentials).map_or(0, |peer| peer.pid());
                // A thread that hangs on a file server keeps the socket of a killed daemon open.
                if woodward_host::os::is_dying(pid) {
                    return Ok(true);
                }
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
        safe_path::locate(socket).and_then(|stale| stale.remove()).map_err(io)?;
    }
    safe_path::locate(socket)
        .and_then(|place| place.directory().require_changeable())
        .map_err(io)?;
    let listener = UnixListener::bind(socket).map_err(io)?;
    set_access(socket, None, group.map(Gid::as_raw), 0o600).map_err(io)?;
    if group.is_some() {
        set_access(socket, None, None, 0o660).map_err(io)?;
    }
    listener.set_nonblocking(true).map_err(io)?;
    Ok(listener)
}

fn set_access(socket: &Path, uid: Option<u32>, gid: Option<u32>, mode: u32) -> io::Result<()> {
    safe_path::locate(socket)?.set_socket_access(uid, gid, mode)
}

/// The pause after a failed `accept`, which usually means that there is no free descriptor.
const ACCEPT_DELAY: Duration = Duration::from_millis(100);

/// Accepts connections, and binds a new socket whenever its file is removed. Dropping it removes
/// the file.
pub(super) struct Listener {
    listener: tokio::net::UnixListener,
    file: Option<SocketFileGuard>,
    removal: Pin<Box<dyn Future<Output = ()> + Send>>,
    group: Option<Gid>,
    run: Option<PathBuf>,
    supervisorctl: Option<supervisord::Socket>,
}

impl Listener {
    pub(super) fn new(listener: tokio::net::UnixListener, config: &ServerConfig) -> Listener {
        let file = SocketFileGuard::for_listener(&listener);
        let removal = next_removal(file.as_ref());
        Listener {
            listener,
            file,
            removal,
            group: config.group,
            run: config.run.clone(),
            supervisorctl: config.supervisorctl.clone(),
        }
    }

    /// Waits for the next connection.
    pub(super) async fn next(&mut self) -> tokio::net::UnixStream {
        loop {
            tokio::select! {
                accepted = self.listener.accept() => match accepted {
                    Ok((stream, _)) => return stream,
                    Err(_) => tokio::time::sleep(ACCEPT_DELAY).await,
                },
                () = &mut self.removal => {
                    // After a failure the file is still missing, so the next attempt follows soon.
                    let _ = self.bind_again();
                    self.removal = next_removal(self.file.as_ref());
                }
            }
        }
    }

    fn bind_again(&mut self) -> Option<()> {
        let old = self.file.as_ref()?.socket.clone();
        let socket = if self.supervisorctl.is_some() {
            old.clone()
        } else {
            places::replacement_socket(&old)
        };
        self.listener = match &self.supervisorctl {
            Some(socket) => bind_for_supervisorctl(socket).ok()?,
            None => tokio::net::UnixListener::from_std(bind(&socket, self.group).ok()?).ok()?,
        };
        // The new file can have the inode and the change time of the old one, so the old guard must
        // not remove it.
        let mut previous =
            std::mem::replace(&mut self.file, SocketFileGuard::for_listener(&self.listener));
        if let Some(guard) = &mut previous {
            guard.socket.clear();
        }
        if let Some(run) = &self.run
            && socket != old
        {
            places::link_socket(run, Some(&socket));
        }
        tracing::info!(target: "woodward::control::bind", socket = %socket.display(), "the control socket was removed and has been created again");
        Some(())
    }
}

fn next_removal(file: Option<&SocketFileGuard>) -> Pin<Box<dyn Future<Output = ()> + Send>> {
    match file {
        Some(file) => Box::pin(run_state::removal_of(file.socket.clone())),
        None => Box::pin(std::future::pending()),
    }
}

/// Removes the socket file when dropped, unless another daemon has replaced it in the meantime.
struct SocketFileGuard {
    socket: PathBuf,
    file: FileId,
}

/// The inode number and change time of a file. The inode number alone may be reused immediately.
type FileId = (u64, i64, i64);

fn file_id(socket: &Path) -> Option<FileId> {
    let meta = fs::symlink_metadata(socket).ok()?;
    Some((meta.ino(), meta.ctime(), meta.ctime_nsec()))
}

impl SocketFileGuard {
    /// Creates a guard for the file that `listener` is bound to.
    fn for_listener(listener: &tokio::net::UnixListener) -> Option<SocketFileGuard> {
        let socket = listener.local_addr().ok()?.as_pathname()?.to_owned();
        let file = file_id(&socket)?;
        Some(SocketFileGuard { socket, file })
    }
}

impl Drop for SocketFileGuard {
    fn drop(&mut self) {
        if file_id(&self.socket) == Some(self.file) {
            // An error cannot be reported here, and the next daemon removes a stale socket anyway.
            let _ = fs::remove_file(&self.socket);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn the_socket_is_accessible_only_to_its_owner() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        let _listener = bind(&path, None).unwrap();
        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
    }

    #[test]
    fn the_socket_group_gets_read_and_write_access() {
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
        woodward_host::os::testing::wait_for_pending_execs();
        assert!(path.exists());
        let _listener = bind(&path, None).unwrap();
        UnixStream::connect(&path).unwrap();
    }

    #[test]
    fn a_second_bind_reports_the_pid_of_the_first_daemon() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        let _listener = bind(&path, None).unwrap();
        match bind(&path, None) {
            Err(BindError::Running { pid, .. }) => {
                assert_eq!(pid, std::process::id().cast_signed())
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn checking_availability_neither_binds_nor_removes() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        check_available(&path).unwrap();
        assert!(!path.exists());
        let listener = bind(&path, None).unwrap();
        assert!(matches!(check_available(&path), Err(BindError::Running { .. })));
        drop(listener);
        woodward_host::os::testing::wait_for_pending_execs();
        let stale = file_id(&path);
        check_available(&path).unwrap();
        assert_eq!(file_id(&path), stale);
        assert!(matches!(
            check_available(&dir.path().join("no/such.sock")),
            Err(BindError::Io { .. })
        ));
    }

    #[test]
    fn a_regular_file_at_the_socket_path_is_left_alone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("a.sock");
        fs::write(&path, "mine").unwrap();
        assert!(matches!(bind(&path, None), Err(BindError::NotASocket(_))));
        assert_eq!(fs::read_to_string(&path).unwrap(), "mine");
    }
}
