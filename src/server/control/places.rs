//! The locations of the socket, the run state and the history.
//!
//! | | root | Other users |
//! |---|---|---|
//! | Socket | `/run/woodward/ID.sock` | `$XDG_RUNTIME_DIR/woodward/ID.sock` |
//! | Run state | `/run/woodward/ID/` | `/tmp/woodward-UID/ID/` |
//! | History | `/var/lib/woodward/ID/` | `$XDG_STATE_HOME/woodward/ID/`, by default in `~/.local/state` |
//!
//! * A user's run state holds the lock that keeps a tree from starting twice, so its place must not
//!   depend on a login session. `$XDG_RUNTIME_DIR` is unset under `su` and cron, and logind removes
//!   it at the last logout. The socket then moves to `/tmp/woodward-UID/`, and a link in the run
//!   state names its current place.
//! * If the runtime directory is missing or read-only, the socket and the run state go to
//!   `/tmp/woodward-UID/`, `/dev/shm/woodward-UID/` or `/dev/woodward-UID/`, in that order. The
//!   last two are for containers with a read-only root. Other users can write next to these
//!   directories, so their mode is 0700 and their owner is checked.
//! * Containers that share such a directory may run trees with the same ID. The second one is
//!   stored as `ID~2`, and clients only see the daemons of their own container.
//! * `--state DIR` puts the run state in `DIR/ID/run` and the history in `DIR/ID/history`.
//!   `--socket` sets the socket.
//! * The settings `runtime_directory` and `state_directory` replace the defaults for all trees of a
//!   host. There is no fallback if such a directory is unusable.
//!
//! `control/bind.rs` restores a deleted socket, and `daemon/lost_state.rs` rebuilds a deleted table
//! of processes.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io;
use std::os::fd::AsFd;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};

use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::{AccessFlags, access, geteuid};
use woodward_host::settings::{self, Settings};
use woodward_model::safe_path;
use woodward_model::util::atomic_file;
use woodward_model::util::sort::{CollectMap, StableSort};
use woodward_runtime::changes::store;

use super::container;

/// Separates a tree's ID from the number that distinguishes it from the same ID in another
/// container. It cannot occur in an ID.
const DUPLICATE_SEPARATOR: char = '~';
/// The maximum number of containers that can share a directory and run trees with the same ID.
const MAX_CONTAINERS: usize = 64;

/// The world-writable directories in which each user can have a directory.
const SHARED: [&str; 3] = ["/tmp", "/dev/shm", "/dev"];
/// The symbolic link in a user's run state that points to the socket.
const SOCKET_LINK: &str = "socket";

/// The directory for the sockets and run state of root's daemons.
pub(crate) const SYSTEM: &str = "/run/woodward";

/// There is no usable directory for the socket or the run state.
#[derive(Debug, thiserror::Error)]
#[error("cannot use {}: {source}", .directory.display())]
pub struct PlacesError {
    /// The last directory that was tried.
    pub directory: PathBuf,
    /// Why it is unusable.
    pub source: io::Error,
}

/// The file locations of one daemon. The directories exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Places {
    /// The path of the socket, which need not exist yet.
    pub socket: PathBuf,
    /// The run state directory, which is valid for one boot.
    pub run: PathBuf,
    /// The history directory, or `None` if there is none and it cannot be created.
    pub history: Option<PathBuf>,
}

/// The directories in which a daemon has stored data.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Kept {
    /// The history directory.
    pub history: Option<PathBuf>,
    /// The run state directory, if it has one from this boot.
    pub run: Option<PathBuf>,
}

/// The user and the base directories from which a daemon's file locations are derived.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// The effective user ID.
    pub uid: u32,
    /// The directories for sockets and run state, most preferred first.
    pub runtime: Vec<PathBuf>,
    /// Whether the first of these comes from a setting. It is then created world-readable, and its
    /// mode is never changed.
    pub named: bool,
    /// The further directories that clients search: possibly the user's session directory, then
    /// root's directory. For root, these are the directories of the user that a container's
    /// init runs as.
    pub others: Vec<PathBuf>,
    /// The directory for histories.
    pub state: Option<PathBuf>,
}

impl Host {
    /// Returns, for root, the other users who have a socket in one of their default directories.
    #[cfg(feature = "full")]
    pub fn other_users(&self) -> std::collections::BTreeSet<u32> {
        if self.uid != 0 || self.named {
            return std::collections::BTreeSet::new();
        }

        let entries = |dir: &Path| {
            fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path())
        };
        let searched = ["/run/user"].into_iter().chain(SHARED);
        let user_of = |path: PathBuf| {
            let uid: u32 =
                path.file_name()?.to_str()?.trim_start_matches("woodward-").parse().ok()?;
            let directory =
                if path.starts_with("/run/user") { path.join("woodward") } else { path };
            let has_socket =
                entries(&directory).any(|file| file.extension().is_some_and(|end| end == "sock"));
            (uid != 0 && has_socket && !self.others.contains(&directory)).then_some(uid)
        };
        searched.flat_map(|dir| entries(Path::new(dir))).filter_map(user_of).collect()
    }

    /// Determines the directories from this process's user, its environment and the settings.
    pub fn here(settings: &Settings) -> Host {
        let uid = geteuid().as_raw();
        let from = |name: &str| {
            std::env::var_os(name).filter(|value| !value.is_empty()).map(PathBuf::from)
        };
        let (first, state) = if uid == 0 {
            (Some(PathBuf::from(SYSTEM)), Some(PathBuf::from("/var/lib/woodward")))
        } else {
            let home = || settings::home().map(|home| home.join(".local/state"));
            (
                from("XDG_RUNTIME_DIR").map(|dir| dir.join("woodward")),
                from("XDG_STATE_HOME").or_else(home).map(|dir| dir.join("woodward")),
            )
        };
        let mut others = extra_search_dirs(uid, from("XDG_RUNTIME_DIR").as_deref());
        if uid == 0 {
            others.extend(container::init_user().into_iter().flat_map(fallback_dirs));
        }
        let set =
            |directory: &PathBuf| Some(directory.clone()).filter(|dir| !dir.as_os_str().is_empty());
        let named = set(&settings.runtime_directory);
        let state = set(&settings.state_directory).or(state);
        match named {
            Some(runtime) => Host { uid, runtime: vec![runtime], named: true, others, state },
            None => {
                let runtime = first.into_iter().chain(fallback_dirs(uid)).collect();
                Host { uid, runtime, named: false, others, state }
            }
        }
    }

    /// Returns the directories in which a client looks for sockets, its own first.
    pub fn searched(&self) -> Vec<PathBuf> {
        let mut all = self.runtime.clone();
        all.extend(self.others.iter().filter(|dir| !self.runtime.contains(dir)).cloned());
        all
    }

    /// Returns the file locations for the daemon of tree `id`, and creates the directories.
    ///
    /// Fails if no runtime directory is usable. An unusable history directory is not an error, and
    /// on a full disk it may not exist yet.
    pub fn places(
        &self,
        id: &str,
        socket: Option<&Path>,
        state: Option<&Path>,
    ) -> Result<Places, PlacesError> {
        if let Some(tree) = state.map(|dir| dir.join(id)) {
            for directory in [tree.clone(), tree.join("run"), tree.join("history")] {
                safe_path::check_own_directory(&directory)
                    .map_err(|source| PlacesError { directory, source })?;
            }
        }

        let (run, history) = match state {
            Some(dir) => {
                (self.create_private_dir(&dir.join(id).join("run"))?, dir.join(id).join("history"))
            }
            None => (self.run_state(id)?, self.state.clone().unwrap_or_default().join(id)),
        };
        let history = (state.is_some() || self.state.is_some()).then_some(history);

        Ok(Places {
            socket: match socket {
                Some(socket) => socket.to_owned(),
                None => {
                    let dir = self.runtime_dir()?;
                    dir.join(format!("{}.sock", self.free_name(&dir, id)))
                }
            },
            run,
            history: history.and_then(|dir| match self.create_private_dir(&dir) {
                Ok(dir) => Some(dir),
                // The disk may have space again later. The daemon then creates the directory and
                // reports what was lost.
                Err(error) if is_full(&error.source) => Some(dir),
                // A directory that cannot be written is still read. The daemon reports what it
                // cannot keep.
                Err(_) if dir.is_dir() || dir.parent().is_some_and(has_saved_decisions) => {
                    Some(dir)
                }
                Err(_) => None,
            }),
        })
    }

    /// Returns the default run state directory of a tree, and creates it.
    fn run_state(&self, id: &str) -> Result<PathBuf, PlacesError> {
        let mut directories = self.own_dirs();
        if self.has_sessions() {
            // Releases up to 0.2 kept the run state in the session's directory, where their
            // services must still be found.
            let is_used = |run: &PathBuf| {
                run.parent().is_some_and(|dir| self.owns(dir))
                    && !container::is_foreign_run_state(run)
                    && (woodward_keeper::served(run).is_some()
                        || !woodward_keeper::noted(run).is_empty())
            };
            if let Some(run) = directories.iter().map(|dir| dir.join(id)).find(is_used) {
                return Ok(run);
            }
            directories.stable_sort_by_key(|dir| !self.is_shared_location(dir));
        }
        let dir = self.first_usable(&directories)?;
        self.create_private_dir(&dir.join(self.free_name(&dir, id)))
    }

    /// Returns whether the default directories depend on how the user has logged in.
    pub fn has_sessions(&self) -> bool {
        self.uid != 0 && !self.named
    }

    /// Returns the directories that this user's daemons may be using, whichever session started
    /// them.
    fn own_dirs(&self) -> Vec<PathBuf> {
        if !self.has_sessions() {
            return self.runtime.clone();
        }

        let mut all = self.searched();
        all.retain(|dir| dir != Path::new(SYSTEM));
        all
    }

    fn owns(&self, dir: &Path) -> bool {
        fs::symlink_metadata(dir).is_ok_and(|meta| meta.is_dir() && meta.uid() == self.uid)
    }

    /// Returns the name for a tree's files in `dir`. This is its ID, with a number appended if
    /// another container that shares the directory uses the ID.
    fn free_name(&self, dir: &Path, id: &str) -> String {
        let taken = |name: &String| {
            container::is_foreign_run_state(&dir.join(name))
                || container::is_foreign_socket(&dir.join(format!("{name}.sock")))
        };
        let further = (2..=MAX_CONTAINERS).map(|n| format!("{id}{DUPLICATE_SEPARATOR}{n}"));
        let mut names = std::iter::once(id.to_owned()).chain(further);
        let free = if self.named { None } else { names.find(|name| !taken(name)) };
        free.unwrap_or_else(|| id.to_owned())
    }

    /// Returns the sockets that a client queries when none is given: those in its user's
    /// directories, then root's. Sockets of other containers in world-writable locations are
    /// skipped.
    pub fn sockets(&self) -> Vec<PathBuf> {
        self.sockets_in(&self.searched())
    }

    /// Returns the sockets of this user's daemons in this container.
    pub fn own_sockets(&self) -> Vec<PathBuf> {
        let mut all = self.sockets_in(&self.own_dirs());
        all.retain(|socket| !container::is_foreign_socket(socket));
        all
    }

    fn sockets_in(&self, directories: &[PathBuf]) -> Vec<PathBuf> {
        let mut found = Vec::new();
        for dir in directories {
            let is_of_init = self.uid == 0 && dir != Path::new(SYSTEM) && self.others.contains(dir);
            if !self.is_shared_location(dir) && !is_of_init {
                found.extend(sockets(dir));
            } else if is_of_init || self.owns(dir) {
                let linked = entries(dir).into_iter().filter_map(|run| {
                    let link = run.join(SOCKET_LINK);
                    // A link matters only if it leads to the directory of a session that this
                    // process knows nothing of.
                    let socket = fs::read_link(&link).ok()?;
                    let is_known = directories.iter().any(|dir| is_in(&socket, dir));
                    // Root keeps the name of the link, by which `check_listener` knows whose socket
                    // it is.
                    (!is_known).then_some(if is_of_init { link } else { socket })
                });
                let all = sockets(dir).into_iter().chain(linked);
                found.extend(all.filter(|socket| !container::is_foreign_socket(socket)));
            }
        }
        found
    }

    /// Returns a socket of another user that this user could connect to, but does not look for.
    pub(super) fn socket_of_another_user(&self) -> Option<PathBuf> {
        let sessions = entries(Path::new("/run/user")).into_iter().map(|dir| dir.join("woodward"));
        let is_fallback = |dir: &PathBuf| {
            fs::symlink_metadata(dir)
                .is_ok_and(|meta| fallback_dirs(meta.uid()).any(|own| own == *dir))
        };
        let shared = SHARED.iter().flat_map(|dir| entries(Path::new(dir))).filter(|dir| {
            dir.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"woodward-"))
                && is_fallback(dir)
        });
        sessions.chain(shared).filter(|dir| !self.owns(dir)).flat_map(|dir| sockets(&dir)).next()
    }

    /// Returns whether `dir` is in a world-writable location, which several containers may share.
    fn is_shared_location(&self, dir: &Path) -> bool {
        !self.named && fallback_dirs(self.uid).any(|shared| shared == dir)
    }

    /// Returns the stored data of current and past daemons, keyed by the ID of each daemon's first
    /// tree.
    pub fn kept(&self, state: Option<&Path>) -> BTreeMap<String, Kept> {
        self.kept_where(state, |_| true)
    }

    /// Like [`Host::kept`], for the IDs that `is_wanted` accepts. This is much faster than
    /// filtering the result, because finding the container of a live keeper takes 10 ms or more.
    pub(crate) fn kept_where(
        &self,
        state: Option<&Path>,
        is_wanted: impl Fn(&str) -> bool,
    ) -> BTreeMap<String, Kept> {
        let mut found: BTreeMap<String, Kept> = BTreeMap::new();
        let name = |dir: &Path| Some(dir.file_name()?.to_str()?.to_owned());

        let (histories, below) = match (state, &self.state) {
            (Some(dir), _) => (entries(dir), "history"),
            (None, own) => (own.as_deref().map(entries).unwrap_or_default(), ""),
        };
        for dir in histories {
            let history = if below.is_empty() { dir.clone() } else { dir.join(below) };
            if let Some(id) = name(&dir)
                && id != store::IN_STATE
                && is_wanted(&id)
                && history.is_dir()
            {
                found.entry(id).or_default().history = Some(history);
            }
        }

        let (mut runs, below) = match state {
            Some(dir) => (entries(dir), "run"),
            None => (self.own_dirs().iter().flat_map(|dir| entries(dir)).collect(), ""),
        };
        // An earlier release may have left a run state of the same tree in another directory.
        runs.stable_sort_by_key(|run| {
            Reverse(fs::metadata(run.join("facts")).and_then(|meta| meta.modified()).ok())
        });
        for dir in runs {
            let run = if below.is_empty() { dir.clone() } else { dir.join(below) };
            let Some(name) = name(&dir) else { continue };
            let id = name.split(DUPLICATE_SEPARATOR).next().unwrap_or_default().to_owned();
            if is_wanted(&id)
                && run.join("facts").exists()
                && !container::is_foreign_run_state(&run)
            {
                found.entry(id).or_default().run.get_or_insert(run);
            }
        }

        found
    }

    /// Returns this user's run states that have running services, by the name that [`Host::places`]
    /// takes.
    pub fn runs_with_services(&self, state: Option<&Path>) -> BTreeMap<String, PathBuf> {
        let mut bases = state.map_or_else(|| self.own_dirs(), |dir| vec![dir.to_owned()]);
        bases.retain(|dir| !self.is_shared_location(dir) || self.owns(dir));

        let with_name = |dir: PathBuf| {
            let name = dir.file_name()?.to_str()?.split(DUPLICATE_SEPARATOR).next()?.to_owned();
            Some((name, if state.is_some() { dir.join("run") } else { dir }))
        };
        let runs = bases.iter().flat_map(|dir| entries(dir)).filter_map(with_name);

        runs.filter(|(_, run)| self.owns(run) && !container::is_foreign_run_state(run))
            .filter(|(_, run)| !woodward_keeper::noted(run).is_empty())
            .collect_map()
    }

    /// Returns the first usable directory for sockets.
    fn runtime_dir(&self) -> Result<PathBuf, PlacesError> {
        self.first_usable(&self.runtime)
    }

    fn first_usable(&self, directories: &[PathBuf]) -> Result<PathBuf, PlacesError> {
        let mut last = None;
        for dir in directories {
            match self.prepare_runtime_dir(dir) {
                Ok(()) => return Ok(dir.clone()),
                Err(source) => last = Some(PlacesError { directory: dir.clone(), source }),
            }
        }
        Err(last.unwrap_or_else(|| PlacesError {
            directory: PathBuf::from(SYSTEM),
            source: io::ErrorKind::NotFound.into(),
        }))
    }

    /// Creates `dir` if necessary, and checks that it is usable. Root's directory is
    /// world-readable, so that other users can be told who owns a daemon.
    fn prepare_runtime_dir(&self, dir: &Path) -> io::Result<()> {
        if self.named || self.is_world_readable(dir) && dir.parent().is_some_and(Path::is_dir) {
            atomic_file::create_public_directory(dir)?;
        } else if !dir.is_dir() {
            // Create only the last component, because a missing `$XDG_RUNTIME_DIR` is not ours to
            // create.
            match DirBuilder::new().mode(0o700).create(dir) {
                // Another woodward created it at the same moment. A fallback directory would not be
                // found again later.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
                made => made?,
            }
        }
        self.secure_dir(dir)?;
        access(dir, AccessFlags::W_OK | AccessFlags::X_OK).map_err(io::Error::from)
    }

    /// Returns whether other users may list the directory.
    fn is_world_readable(&self, dir: &Path) -> bool {
        self.named || dir == Path::new(SYSTEM)
    }

    /// Creates a directory and its parents with mode 0700, and checks that it is writable.
    fn create_private_dir(&self, dir: &Path) -> Result<PathBuf, PlacesError> {
        let made = DirBuilder::new().recursive(true).mode(0o700).create(dir).and_then(|()| {
            access(dir, AccessFlags::W_OK | AccessFlags::X_OK).map_err(io::Error::from)
        });
        match made {
            Ok(()) => Ok(dir.to_owned()),
            Err(source) => Err(PlacesError { directory: dir.to_owned(), source }),
        }
    }

    /// Checks the owner and mode of `dir`, and makes it private if it should be. In a
    /// world-writable location, another user could have created it first.
    fn secure_dir(&self, dir: &Path) -> io::Result<()> {
        let meta = fs::symlink_metadata(dir)?;
        if !meta.is_dir() || meta.uid() != self.uid {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "it belongs to another user",
            ));
        }
        if self.named && meta.permissions().mode() & 0o022 != 0 {
            return Err(io::Error::new(
                io::ErrorKind::PermissionDenied,
                "it is writable by other users",
            ));
        }
        if !self.is_world_readable(dir) && meta.permissions().mode() & 0o077 != 0 {
            fs::set_permissions(dir, fs::Permissions::from_mode(0o700))?;
        }
        Ok(())
    }
}

/// Returns whether a state directory has stops or variables that were saved with `--save`.
fn has_saved_decisions(state: &Path) -> bool {
    entries(state)
        .iter()
        .any(|file| file.to_string_lossy().ends_with(woodward_runtime::saved::SUFFIX))
}

/// Returns whether the error means that the disk is out of space or inodes, or that a quota is
/// exceeded.
fn is_full(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded)
}

/// Returns the directories that a client searches in addition to its own.
///
/// `session` is `$XDG_RUNTIME_DIR`. It is unset under `sudo` and cron, and belongs to another user
/// after `su`. In those cases the user's own session directory is searched too.
fn extra_search_dirs(uid: u32, session: Option<&Path>) -> Vec<PathBuf> {
    let is_own = |dir: &Path| fs::metadata(dir).is_ok_and(|meta| meta.uid() == uid);
    let mut directories = Vec::new();
    if uid != 0 && !session.is_some_and(is_own) {
        directories.push(PathBuf::from(format!("/run/user/{uid}/woodward")));
    }
    directories.push(PathBuf::from(SYSTEM));
    directories
}

/// Returns the fallback directories in world-writable locations, for a user without a usable
/// runtime directory.
fn fallback_dirs(uid: u32) -> impl Iterator<Item = PathBuf> {
    SHARED.into_iter().map(move |dir| PathBuf::from(format!("{dir}/woodward-{uid}")))
}

/// Returns the user who has `dir` among their [`fallback_dirs`].
fn user_of_fallback_dir(dir: &Path) -> Option<u32> {
    let uid = dir.file_name()?.to_str()?.strip_prefix("woodward-")?.parse().ok()?;
    fallback_dirs(uid).any(|fallback| fallback == dir).then_some(uid)
}

/// Returns whether `file` is in `dir`, under whichever name.
fn is_in(file: &Path, dir: &Path) -> bool {
    let id = |dir: &Path| fs::metadata(dir).ok().map(|meta| (meta.dev(), meta.ino()));
    file.parent().and_then(id).is_some_and(|parent| Some(parent) == id(dir))
}

/// Returns where a daemon can listen after `socket` was removed, and creates a default directory if
/// it is missing. The socket moves only if it was in a default directory that cannot be created
/// again.
pub(super) fn replacement_socket(socket: &Path) -> PathBuf {
    let host = Host::here(&Settings::default());
    let own = host.runtime.iter().find(|dir| socket.parent() == Some(dir.as_path()));
    if let Some(own) = own
        && host.prepare_runtime_dir(own).is_err()
        && let Ok(other) = host.runtime_dir()
        && let Some(name) = socket.file_name()
    {
        return other.join(name);
    }
    socket.to_owned()
}

/// Returns the socket of a new daemon whose command line names `socket`. A socket that has moved
/// stays in its new place, because clients wait there for the next daemon.
pub(crate) fn current_socket(socket: &Path, run: &Path) -> PathBuf {
    let host = Host::here(&Settings::default());
    let is_default =
        |socket: &Path| host.runtime.iter().any(|dir| socket.parent() == Some(dir.as_path()));
    let linked = fs::read_link(run.join(SOCKET_LINK)).ok();
    let moved = linked
        .filter(|to| is_default(socket) && is_default(to) && to.file_name() == socket.file_name());
    replacement_socket(moved.as_deref().unwrap_or(socket))
}

/// Makes the link in a run state point to `socket`, or removes it.
pub fn link_socket(run: &Path, socket: Option<&Path>) {
    let link = run.join(SOCKET_LINK);
    // Errors are ignored, because clients do not need the link to find a socket in the usual
    // directories.
    let _ = fs::remove_file(&link);
    if let Some(socket) = socket {
        let _ = std::os::unix::fs::symlink(socket, &link);
    }
}

/// Returns the sockets in `dir`, sorted by name.
pub(crate) fn sockets(dir: &Path) -> Vec<PathBuf> {
    let mut found: Vec<PathBuf> = entries(dir)
        .into_iter()
        .filter(|path| path.extension().is_some_and(|end| end == "sock"))
        .collect();
    found.stable_sort();
    found
}

/// Fails if root has reached another user's process through a directory of a container's init. The
/// init's user can replace a socket there with a link at any time, so only the connection shows
/// where it has led.
pub fn check_listener<S: AsFd>(socket: &Path, stream: S) -> io::Result<S> {
    let is_init = |uid: &u32| geteuid().is_root() && container::init_user() == Some(*uid);
    let Some(init) = socket.ancestors().find_map(user_of_fallback_dir).filter(is_init) else {
        return Ok(stream);
    };
    match getsockopt(&stream, PeerCredentials)?.uid() {
        uid if uid == init => Ok(stream),
        uid => Err(io::Error::other(format!(
            "it is in a directory of user {init}, but user {uid} listens on it"
        ))),
    }
}

fn entries(dir: &Path) -> Vec<PathBuf> {
    fs::read_dir(dir)
        .map(|all| all.flatten().map(|entry| entry.path()).collect())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn host(runtime: &[&Path], state: Option<&Path>) -> Host {
        Host {
            uid: geteuid().as_raw(),
            runtime: runtime.iter().map(|dir| dir.to_path_buf()).collect(),
            named: false,
            others: Vec::new(),
            state: state.map(Path::to_path_buf),
        }
    }

    #[test]
    fn the_first_usable_directory_wins() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("no/such");
        let good = dir.path().join("good");
        let places = host(&[&missing, &good], None).places("acs", None, None).unwrap();
        assert_eq!(places.socket, good.join("acs.sock"));
        assert_eq!(places.run, good.join("acs"));
        assert_eq!(places.history, None);
    }

    #[test]
    fn trees_that_are_started_at_once_share_the_first_directory() {
        let dir = tempfile::tempdir().unwrap();
        let together = std::sync::Barrier::new(8);
        for n in 0..100 {
            let first = dir.path().join(n.to_string());
            let host = host(&[&first, &dir.path().join("other")], None);
            let start = |id: usize| {
                together.wait();
                host.places(&id.to_string(), None, None).unwrap().run
            };
            let runs: Vec<PathBuf> = std::thread::scope(|scope| {
                let started: Vec<_> = (0..8).map(|id| scope.spawn(move || start(id))).collect();
                started.into_iter().map(|run| run.join().unwrap()).collect()
            });
            assert!(runs.iter().all(|run| run.starts_with(&first)), "{runs:?}");
        }
    }

    #[test]
    fn a_shared_directory_is_made_private() {
        let dir = tempfile::tempdir().unwrap();
        let open = dir.path().join("open");
        fs::create_dir(&open).unwrap();
        fs::set_permissions(&open, fs::Permissions::from_mode(0o777)).unwrap();
        host(&[&open], None).places("acs", None, None).unwrap();
        assert_eq!(fs::metadata(&open).unwrap().permissions().mode() & 0o777, 0o700);
    }

    #[test]
    fn a_symlink_as_runtime_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let link = dir.path().join("link");
        std::os::unix::fs::symlink(dir.path(), &link).unwrap();
        let error = host(&[&link], None).places("acs", None, None).unwrap_err();
        assert!(error.to_string().contains("belongs to another user"), "{error}");
    }

    #[test]
    fn the_state_option_relocates_run_state_and_history() {
        let dir = tempfile::tempdir().unwrap();
        let host = host(&[&dir.path().join("run")], None);
        let state = dir.path().join("state");
        let places = host.places("acs", None, Some(&state)).unwrap();
        assert_eq!(places.socket, dir.path().join("run/acs.sock"));
        assert_eq!(places.run, state.join("acs/run"));
        assert_eq!(places.history, Some(state.join("acs/history")));
        let kept = Kept { history: Some(state.join("acs/history")), run: None };
        assert_eq!(host.kept(Some(&state)), [("acs".to_owned(), kept.clone())].into());
        fs::write(state.join("acs/run/facts"), "").unwrap();
        let kept = Kept { run: Some(state.join("acs/run")), ..kept };
        assert_eq!(host.kept(Some(&state)), [("acs".to_owned(), kept)].into());
    }

    #[test]
    fn the_users_runtime_directory_is_searched_without_a_session() {
        let dir = tempfile::tempdir().unwrap();
        let own = geteuid().as_raw();
        let stranger = 4711;
        let both = [PathBuf::from("/run/user/4711/woodward"), PathBuf::from(SYSTEM)];
        assert_eq!(extra_search_dirs(stranger, None), both);
        assert_eq!(extra_search_dirs(stranger, Some(dir.path())), both);
        assert_eq!(extra_search_dirs(own, Some(dir.path())), [PathBuf::from(SYSTEM)]);
        assert_eq!(extra_search_dirs(0, None), [PathBuf::from(SYSTEM)]);
    }

    #[test]
    fn a_configured_directory_has_no_fallback() {
        let dir = tempfile::tempdir().unwrap();
        let mut settings =
            Settings { runtime_directory: dir.path().join("a/b"), ..Settings::default() };
        settings.state_directory = dir.path().join("state");
        let places = Host::here(&settings).places("acs", None, None).unwrap();
        assert_eq!(places.socket, dir.path().join("a/b/acs.sock"));
        assert_eq!(places.history, Some(dir.path().join("state/acs")));
        let mode = |dir: &Path| fs::metadata(dir).unwrap().permissions().mode() & 0o777;
        assert_eq!((mode(&settings.runtime_directory), mode(&places.run)), (0o755, 0o700));
        fs::set_permissions(&settings.runtime_directory, fs::Permissions::from_mode(0o777))
            .unwrap();
        let error = Host::here(&settings).places("acs", None, None).unwrap_err();
        assert!(error.to_string().contains("it is writable by other users"), "{error}");
    }

    #[test]
    fn an_unwritable_history_directory_is_not_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("file");
        fs::write(&file, "").unwrap();
        let places =
            host(&[&dir.path().join("run")], Some(&file)).places("acs", None, None).unwrap();
        assert_eq!(places.history, None);
    }
}
