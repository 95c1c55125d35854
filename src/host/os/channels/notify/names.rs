//! The addresses of the sd_notify server. There are several, because no single one is reachable by
//! every service.
//!
//! | Address | Not reachable by |
//! |---|---|
//! | `notify` in the run state directory, which is private | Services that run as another user |
//! | A file in a public directory: next to the run state, such as `/run/woodward/ID.notify`, or else, for root without the setting `runtime_directory`, in `/run/woodward` | Services with a private `/tmp`, if the file is there |
//! | An abstract socket | Services in their own network namespace, and programs without support for abstract names |
//!
//! Services that an earlier version of woodward started use the first address.

use std::fs::{self, Permissions};
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::linux::net::SocketAddrExt;
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::os::unix::net::{SocketAddr, UnixDatagram};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use nix::sys::socket::{setsockopt, sockopt};
use nix::unistd::geteuid;
use woodward_model::plan::WorkerPlan;
use woodward_model::util::atomic_file::remove_unsynced;

use crate::os::Os;

/// The public socket directory for root.
const SYSTEM_DIR: &str = "/run/woodward";
/// The number of abstract names to try. A container that shares the network namespace may have a
/// state directory with the same ID.
const ATTEMPTS: u32 = 16;

#[derive(Debug)]
pub(super) struct NotifyAddresses {
    file: PathBuf,
    /// A hard link to the same socket, in a public directory next to the run state.
    public_link: Option<PathBuf>,
    /// A separate socket in [`SYSTEM_DIR`].
    system: Option<PathBuf>,
    abstract_name: Option<String>,
}

impl NotifyAddresses {
    /// Binds the sockets, or takes over those of a daemon that was killed, along with their queued
    /// messages.
    pub fn bind(
        os: &Os,
        file: &Path,
        is_confined: bool,
    ) -> io::Result<(NotifyAddresses, Vec<UnixDatagram>)> {
        let socket = match stored_socket(os, "notify") {
            Some(stored) if !is_removed(file) => stored,
            stale => {
                drop(stale);
                remove_unsynced(file)?;
                bind(os, "notify", file)?
            }
        };

        let public_link = link_publicly(file);
        let system = stored_socket(os, "notify system")
            .filter(|socket| path(socket).is_some_and(|path| path.exists()))
            .or_else(|| {
                let is_needed = !is_confined && public_link.as_deref().is_none_or(is_temporary);
                if is_needed { bind_system_socket(os, file) } else { None }
            });

        let hidden = stored_socket(os, "notify abstract").or_else(|| {
            abstract_socket(file)
                .and_then(|socket| configure_and_store(os, "notify abstract", socket).ok())
        });
        let name = hidden.as_ref().and_then(|socket| {
            let address = socket.local_addr().ok()?;
            Some(format!("@{}", String::from_utf8_lossy(address.as_abstract_name()?)))
        });

        let names = NotifyAddresses {
            file: file.to_owned(),
            public_link,
            system: system.as_ref().and_then(path),
            abstract_name: name,
        };
        Ok((names, [Some(socket), system, hidden].into_iter().flatten().collect()))
    }

    /// Restores deleted socket files as far as possible, because services keep using the address
    /// that they were started with. Returns the sockets that had to be bound again.
    pub fn restore(&self, os: &Os) -> Vec<UnixDatagram> {
        let mut new = Vec::new();
        let public_link = self.public_link.as_deref();
        if is_removed(&self.file) {
            let is_relinked = public_link
                .is_some_and(|public_link| fs::hard_link(public_link, &self.file).is_ok());
            if !is_relinked && let Ok(socket) = bind(os, "notify", &self.file) {
                new.push(socket);
            }
        }
        if let Some(public_link) = public_link.filter(|public_link| is_removed(public_link)) {
            let _ = fs::hard_link(&self.file, public_link);
        }
        if let Some(system) = &self.system
            && is_removed(system)
            && let Ok(socket) = bind(os, "notify system", system)
        {
            new.push(socket);
        }
        new
    }

    /// Returns a value of `NOTIFY_SOCKET` that the service can reach, even if it changes its user.
    pub fn address_for(&self, plan: &WorkerPlan) -> String {
        // The run state directory is private to woodward's own user.
        let own = plan.identity.user.is_none().then_some(&self.file);
        let is_visible = |file: &&PathBuf| !plan.sandbox.private_tmp || !is_temporary(file);
        match (self.public_files().chain(own).find(is_visible), &self.abstract_name) {
            (Some(file), _) => file.display().to_string(),
            (None, Some(name)) => name.clone(),
            (None, None) => self.file.display().to_string(),
        }
    }

    /// Returns the socket files in public directories, the preferred one first.
    fn public_files(&self) -> impl Iterator<Item = &PathBuf> {
        self.public_link.iter().chain(&self.system)
    }

    pub fn remove(&self) {
        for file in self.public_files().chain([&self.file]) {
            // The file may already have been deleted.
            let _ = fs::remove_file(file);
        }
    }
}

/// Returns whether the file is in a directory that a private `/tmp` hides.
fn is_temporary(file: &Path) -> bool {
    ["/tmp", "/var/tmp"].iter().any(|tmp| file.starts_with(tmp))
}

/// Returns a socket that an earlier daemon stored in the keeper.
fn stored_socket(os: &Os, name: &str) -> Option<UnixDatagram> {
    Some(OwnedFd::try_clone(&*os.kept(name)?).ok()?.into())
}

fn path(socket: &UnixDatagram) -> Option<PathBuf> {
    Some(socket.local_addr().ok()?.as_pathname()?.to_owned())
}

fn is_removed(file: &Path) -> bool {
    fs::symlink_metadata(file).is_err()
}

/// Binds a socket that every user may write to.
fn bind(os: &Os, name: &str, file: &Path) -> io::Result<UnixDatagram> {
    let socket = UnixDatagram::bind(file)?;
    fs::set_permissions(file, Permissions::from_mode(0o666))?;
    configure_and_store(os, name, socket)
}

/// Enables sender credentials on a socket, and stores it in the keeper for the next daemon.
fn configure_and_store(os: &Os, name: &str, socket: UnixDatagram) -> io::Result<UnixDatagram> {
    setsockopt(&socket, sockopt::PassCred, &true)?;
    os.keep(name, Arc::new(socket.as_fd().try_clone_to_owned()?));
    Ok(socket)
}

/// Returns an ID for the run state directory, for use in shared namespaces. It is stable, so the
/// next run can reuse the name after woodward was killed.
fn run_state_id(file: &Path) -> Option<String> {
    let run = fs::metadata(file.parent()?).ok()?;
    Some(format!("{:x}-{:x}", run.dev(), run.ino()))
}

fn abstract_socket(file: &Path) -> Option<UnixDatagram> {
    let id = run_state_id(file)?;
    let bind = |n: u32| {
        let name = format!("woodward/{id}/notify{n}");
        UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(name).ok()?).ok()
    };
    (0..ATTEMPTS).find_map(bind)
}

/// Binds a socket in [`SYSTEM_DIR`] if running as root. Also removes the stale sockets of instances
/// that were killed.
fn bind_system_socket(os: &Os, file: &Path) -> Option<UnixDatagram> {
    let dir = Path::new(SYSTEM_DIR);
    if !geteuid().is_root() {
        return None;
    }
    // Errors are ignored. If the directory is missing, the next check fails.
    let _ = woodward_model::util::atomic_file::create_public_directory(dir);
    if !is_owned_and_public(dir) {
        return None;
    }
    for entry in fs::read_dir(dir).ok()?.flatten().map(|entry| entry.path()) {
        let is_dead = || UnixDatagram::unbound().and_then(|socket| socket.connect(&entry)).is_err();
        if entry.extension().is_some_and(|end| end == "notify") && is_dead() {
            let _ = fs::remove_file(&entry);
        }
    }
    let name = dir.join(format!("{}.notify", run_state_id(file)?));
    remove_unsynced(&name).ok()?;
    bind(os, "notify system", &name).ok()
}

/// Creates a hard link to the socket file in a public directory. Returns `None` if there is no such
/// directory that this user owns.
fn link_publicly(file: &Path) -> Option<PathBuf> {
    let link = public_link_of(file)?;
    remove_unsynced(&link).ok()?;
    fs::hard_link(file, &link).ok()?;
    Some(link)
}

fn public_link_of(file: &Path) -> Option<PathBuf> {
    let run = fs::canonicalize(file.parent()?).ok()?;
    // With `--state DIR`, the run state is in DIR/ID/run, and DIR/ID is private too.
    let private = if run.ends_with("run") { run.parent()? } else { &run };
    let dir = private.parent()?;
    let name = private.file_name()?;
    is_owned_and_public(dir).then(|| dir.join(format!("{}.notify", name.to_string_lossy())))
}

/// Removes the public names of the socket `file`, whose server has been killed.
pub fn remove_public_files(file: &Path) {
    let inode =
        |path: &Path| fs::symlink_metadata(path).ok().map(|found| (found.dev(), found.ino()));
    let link = public_link_of(file).filter(|link| inode(link) == inode(file));
    let system = run_state_id(file).map(|id| Path::new(SYSTEM_DIR).join(format!("{id}.notify")));

    for path in link.into_iter().chain(system.filter(|_| geteuid().is_root())) {
        // Most servers have only one of these files.
        let _ = fs::remove_file(path);
    }
}

/// Returns whether every user can enter the directory, and only this user can write to it.
fn is_owned_and_public(dir: &Path) -> bool {
    fs::metadata(dir).is_ok_and(|dir| dir.uid() == geteuid().as_raw() && dir.mode() & 0o022 == 0)
        && dir.ancestors().all(is_public)
}

/// Returns whether every user has search permission on the directory.
fn is_public(dir: &Path) -> bool {
    fs::metadata(dir).is_ok_and(|dir| dir.mode() & 0o001 != 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_service_gets_an_address_that_it_can_reach() {
        let names = |open: [Option<&str>; 2]| NotifyAddresses {
            file: "/tmp/state/t/run/notify".into(),
            public_link: open[0].map(PathBuf::from),
            system: open[1].map(PathBuf::from),
            abstract_name: Some("@hidden".to_owned()),
        };
        let plan = |user: Option<&str>, private_tmp| {
            let mut plan = WorkerPlan::default();
            (plan.identity.user, plan.sandbox.private_tmp) = (user.map(str::to_owned), private_tmp);
            plan
        };

        let system = "/run/woodward/1-2.notify";
        let beside = "/tmp/state/t.notify";
        for (open, user, private_tmp, expected) in [
            ([Some(beside), Some(system)], Some("nobody"), false, beside),
            ([Some(beside), Some(system)], None, true, system),
            ([Some(beside), None], None, true, "@hidden"),
            ([None, None], None, false, "/tmp/state/t/run/notify"),
            ([None, None], Some("nobody"), false, "@hidden"),
            ([None, None], None, true, "@hidden"),
        ] {
            assert_eq!(
                names(open).address_for(&plan(user, private_tmp)),
                expected,
                "{open:?}, {user:?}, {private_tmp}"
            );
        }
    }

    #[test]
    fn the_socket_is_linked_next_to_the_run_state_if_that_is_public() {
        let mode =
            |dir: &Path, mode| fs::set_permissions(dir, Permissions::from_mode(mode)).unwrap();
        let bed = tempfile::tempdir().unwrap();
        let run = bed.path().join("t/run");
        fs::create_dir_all(&run).unwrap();
        let file = run.join("notify");
        let _socket = UnixDatagram::bind(&file).unwrap();
        mode(&run, 0o700);
        mode(&bed.path().join("t"), 0o700);
        mode(bed.path(), 0o755);
        let expected = fs::canonicalize(bed.path()).unwrap().join("t.notify");
        assert_eq!(link_publicly(&file), Some(expected.clone()));
        assert!(UnixDatagram::unbound().unwrap().send_to(b"READY=1", &expected).is_ok());
        for closed in [0o700, 0o777] {
            mode(bed.path(), closed);
            assert_eq!(link_publicly(&file), None, "{closed:o}");
        }
    }
}
