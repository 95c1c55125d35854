//! Creates and removes the file of a service's Unix socket, which may be in a directory of another
//! account.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::FileTypeExt;
use std::path::Path;

use landlock::{AccessFs, PathBeneath, Ruleset, RulesetAttr, RulesetCreatedAttr, RulesetError};
use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, SockFlag, SockType, UnixAddr};
use nix::sys::stat::{Mode, fchmod};
use woodward_model::safe_path::{self, Directory};

use crate::os::process::program;

/// Binds a socket whose file is never more accessible than `mode`. A stale socket file is replaced,
/// but one that is in use is not.
pub(super) fn bind(file: &Path, mode: u32) -> io::Result<OwnedFd> {
    let address = UnixAddr::new(file)?;
    let (Some(parent), Some(name)) = (file.parent(), file.file_name()) else {
        return Err(Errno::EISDIR.into());
    };
    let directory = program::create_public_dirs(parent)?;
    directory.require_changeable()?;

    let entry = directory.locate(name)?;
    match entry.metadata() {
        Ok(old) if old.is_file() || old.is_dir() => {
            return Err(io::Error::other("a file with this name exists and is not a socket"));
        }
        Ok(_) if is_in_use(&entry.socket_address(file)?)? => return Err(Errno::EADDRINUSE.into()),
        Ok(_) => entry.remove()?,
        Err(_) => {}
    }

    let socket =
        socket::socket(AddressFamily::Unix, SockType::Stream, SockFlag::SOCK_CLOEXEC, None)?;
    // Linux creates the file with the socket's own mode, minus the umask.
    let _ = fchmod(&socket, Mode::from_bits_truncate(mode & 0o777));
    let bind = || Ok(socket::bind(socket.as_raw_fd(), &address)?);
    if directory.is_fixed() { bind() } else { confined_to(&directory, bind) }.map(|()| socket)
}

/// Makes a call on a thread that can create sockets only below `directory`, if the kernel has
/// Landlock.
///
/// `bind` must get the configured path, because services recognize their sockets by it. Another
/// account could redirect that path after it was checked.
fn confined_to(
    directory: &Directory,
    call: impl FnOnce() -> io::Result<()> + Send,
) -> io::Result<()> {
    let confine = || -> Result<_, RulesetError> {
        let rules = Ruleset::default().handle_access(AccessFs::MakeSock)?.create()?;
        rules.add_rule(PathBeneath::new(directory, AccessFs::MakeSock))?.restrict_self()
    };
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, || {
            // Without Landlock, the owner and the mode are still set only on a socket in a checked
            // place.
            let _ = confine();
            call()
        })?;
        thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    })
}

/// Returns whether a socket of any type is bound to this file. The check does not block, because a
/// stopped process accepts no connections and its backlog may be full.
fn is_in_use(file: &Path) -> io::Result<bool> {
    let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
    let client = socket::socket(AddressFamily::Unix, SockType::Stream, flags, None)?;
    let answer = socket::connect(client.as_raw_fd(), &UnixAddr::new(file)?);
    Ok(matches!(answer, Ok(()) | Err(Errno::EAGAIN | Errno::EPROTOTYPE)))
}

/// Removes the file if it is still a socket.
pub(super) fn remove(file: &Path) -> io::Result<()> {
    let entry = safe_path::locate(file)?;
    if entry.metadata()?.file_type().is_socket() { entry.remove() } else { Ok(()) }
}
