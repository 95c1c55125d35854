//! The directory of the run state, and the wait for the services of the program's previous run.
//!
//! Each directory names its [`Owner`]. A directory whose owner is gone while its keeper still runs
//! has services that are being stopped, which delays a start. If the keeper is gone too, the next
//! run kills the services.
//!
//! Trees of live programs ignore each other, so that tests can run side by side. Only an exclusive
//! owner [refuses](Directory::claim) a second copy of its program.

use std::cell::RefCell;
use std::ffi::OsString;
use std::fs::{self, DirBuilder, File};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use serde::{Deserialize, Serialize};
use tokio::sync::watch;
use woodward_host::os::channels::notify;
use woodward_host::os::keeper::last_stop;
use woodward_host::os::own_process::run_state;
use woodward_host::os::{self, clock, procfs};
use woodward_model::safe_path;
use woodward_model::util::atomic_file;
use woodward_model::util::task::spawn;

use super::RunOptions;

const TEMPORARY_PREFIX: &str = "woodward-";
const OWNER_FILE: &str = "owner.json";

/// How long a keeper may take to exit after the last timeout of its services.
const KEEPER_MARGIN: Duration = Duration::from_secs(15);
const LOCK_INTERVAL: Duration = Duration::from_millis(50);

/// How long an owner that has just been signalled may take to exit, or to begin its stop.
const OWNER_GRACE: Duration = Duration::from_secs(1);

/// How long killed services may take to exit. A process can be stuck in a device driver.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);

/// The program that runs a tree.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Owner {
    tree: String,
    /// The file name of the executable. Its directory may change with each release.
    program: Option<OsString>,
    /// The paths of the control socket and the history.
    places: Vec<OsString>,
    pid: i32,
    started: u64,
    pid_namespace: Option<u64>,
    /// Whether the program may run this tree only once. A tree that handles signals is the purpose
    /// of its process, unlike that of a test, and has no chosen directory that would protect it.
    #[serde(default)]
    pub(super) is_exclusive: bool,
}

impl Owner {
    pub(super) fn new(tree: &str, options: &RunOptions) -> Owner {
        let pid = std::process::id().cast_signed();
        let places = options.socket.iter().chain(&options.history).flat_map(std::path::absolute);
        Owner {
            tree: tree.to_owned(),
            program: std::env::current_exe()
                .ok()
                .and_then(|path| Some(path.file_name()?.to_owned())),
            places: places.map(PathBuf::into_os_string).collect(),
            pid,
            started: clock::started(pid),
            pid_namespace: procfs::OWN.inode("ns/pid").map(|(_, inode)| inode),
            is_exclusive: options.handles_signals && options.directory.is_none(),
        }
    }

    fn runs_same_tree(&self, other: &Owner) -> bool {
        self.tree == other.tree && self.program == other.program
    }

    fn succeeds(&self, earlier: &Owner) -> bool {
        self.runs_same_tree(earlier) || self.places.iter().any(|it| earlier.places.contains(it))
    }

    /// Returns the owner of a directory of this user, and whether that owner has exited or has
    /// released it.
    fn owner_of(&self, directory: &Path) -> Option<(Owner, bool)> {
        // Any user can create a directory with such a name.
        if fs::symlink_metadata(directory).ok()?.uid() != nix::unistd::geteuid().as_raw() {
            return None;
        }
        let file = File::open(directory.join(OWNER_FILE)).ok()?;
        let owner: Owner = serde_json::from_reader(io::BufReader::new(&file)).ok()?;

        // A child that the owner has forked keeps its lock, and an owner that calls exec keeps its
        // PID.
        let has_exited =
            owner.pid_namespace == self.pid_namespace && clock::started(owner.pid) != owner.started;
        Some((owner, has_exited || file.try_lock_shared().is_ok()))
    }

    fn former_owner_of(&self, directory: &Path) -> Option<Owner> {
        match self.owner_of(directory)? {
            (owner, true) => Some(owner),
            (_, false) => None,
        }
    }

    /// Returns the other copies of this program that run the same tree exclusively, or are about to.
    fn rivals(&self) -> Vec<Owner> {
        let mut rivals = Vec::new();
        for (other, is_former) in temporary_directories().filter_map(|path| self.owner_of(&path)) {
            let is_own = (other.pid, other.pid_namespace) == (self.pid, self.pid_namespace);
            if !is_former && !is_own && other.is_exclusive && self.runs_same_tree(&other) {
                rivals.push(other);
            }
        }
        rivals
    }
}

/// Returns the entries of the temporary directory that are named like a run state.
fn temporary_directories() -> impl Iterator<Item = PathBuf> {
    let entries = fs::read_dir(std::env::temp_dir()).into_iter().flatten().flatten();
    entries
        .filter(|entry| {
            entry.file_name().as_encoded_bytes().starts_with(TEMPORARY_PREFIX.as_bytes())
        })
        .map(|entry| entry.path())
}

/// The directory of the run state.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) path: PathBuf,
    /// Whether the directory is a temporary one, which is removed on drop.
    pub(super) is_temporary: bool,
    owner_lock: Option<File>,
    _ageing_lock: Option<File>,
}

impl Directory {
    fn new(path: PathBuf, is_temporary: bool) -> Directory {
        Directory {
            _ageing_lock: run_state::keep_from_ageing(&path),
            path,
            is_temporary,
            owner_lock: None,
        }
    }

    pub(super) fn open(wanted: Option<&Path>) -> io::Result<Directory> {
        static COUNT: AtomicU32 = AtomicU32::new(0);

        if let Some(path) = wanted {
            create_private_directory(path, true)?;
            safe_path::check_own_directory(path)?;
            // The path must be absolute, because the keeper may have a different working directory.
            return Ok(Directory::new(fs::canonicalize(path)?, false));
        }

        loop {
            let count = COUNT.fetch_add(1, Ordering::Relaxed);
            let path = std::env::temp_dir()
                .join(format!("{TEMPORARY_PREFIX}{}-{count}", std::process::id()));
            match create_private_directory(&path, false) {
                Ok(()) => return Ok(Directory::new(path, true)),
                // An earlier process with the same PID left this directory behind.
                Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {}
                Err(error) => return Err(error),
            }
        }
    }

    /// Records the owner. Services that outlive their program have none, because they are taken
    /// over.
    pub(super) fn set_owner(&mut self, owner: Option<&Owner>) -> io::Result<()> {
        let path = self.path.join(OWNER_FILE);
        let Some(owner) = owner else {
            return if path.exists() { fs::remove_file(path) } else { Ok(()) };
        };

        // The file is locked before it appears, or another program would take its owner for dead.
        let draft = path.with_extension("draft");
        atomic_file::replace_unsynced(&draft, serde_json::to_vec(owner)?, atomic_file::PRIVATE)?;
        let file = File::options().write(true).open(&draft)?;
        self.owner_lock.insert(file).lock()?;
        fs::rename(draft, path)
    }

    /// Writes the owner again whenever a cleaner that ignores locks has deleted it, and then calls
    /// `restore` for the other files. Never returns.
    pub(super) async fn restore_deleted_files(&mut self, owner: &Owner, restore: impl Fn()) {
        let path = self.path.clone();
        let directory = RefCell::new(self);

        run_state::watch(path, || {
            let mut directory = directory.borrow_mut();
            let is_deleted =
                directory.owner_lock.is_some() && !directory.path.join(OWNER_FILE).exists();
            if is_deleted && let Err(error) = directory.set_owner(Some(owner)) {
                tracing::warn!(
                    "cannot restore the run state in {}: {error}",
                    directory.path.display()
                );
            }
            restore();
        })
        .await;
        std::future::pending().await
    }

    /// Records an exclusive owner, and returns the PID of another copy of the program that has the
    /// same tree and is not stopping.
    ///
    /// The owner is recorded first, so of two copies that start together at least one sees the
    /// other. If both do, the younger one gives up while the older one still waits.
    pub(super) async fn claim(&mut self, owner: &Owner) -> io::Result<Option<i32>> {
        if !owner.is_exclusive {
            return Ok(None);
        }
        self.set_owner(Some(owner))?;

        let began = clock::now();
        loop {
            let age = |it: &Owner| (it.started, it.pid);
            let Some(oldest) = owner.rivals().into_iter().min_by_key(age) else { return Ok(None) };
            let timeout = if age(&oldest) < age(owner) { OWNER_GRACE } else { 3 * OWNER_GRACE };
            if clock::now().since(began) >= timeout {
                return Ok(Some(oldest.pid));
            }
            tokio::time::sleep(LOCK_INTERVAL).await;
        }
    }

    /// Releases a directory that keeps other programs out once its tree is stopping. The next run
    /// then waits for that stop instead of being refused.
    pub(super) fn release_when(&self, owner: &Owner, mut is_ending: watch::Receiver<bool>) {
        let Some(Ok(lock)) = self.owner_lock.as_ref().map(File::try_clone) else { return };
        if !self.is_temporary || owner.is_exclusive {
            spawn(async move {
                if is_ending.wait_for(|is_ending| *is_ending).await.is_ok() {
                    // If this fails, the next run is only refused until this one has exited.
                    let _ = lock.unlock();
                }
            });
        }
    }

    /// Returns whether another tree runs in this directory, and is not stopping.
    pub(super) async fn is_taken(&self, owner: &Owner) -> bool {
        let has_owner =
            || self.path.join(OWNER_FILE).exists() && owner.former_owner_of(&self.path).is_none();
        let released = async {
            while has_owner() && woodward_keeper::served(&self.path).is_some() {
                tokio::time::sleep(LOCK_INTERVAL).await;
            }
        };
        tokio::time::timeout(OWNER_GRACE, released).await.is_err()
    }

    /// Waits until the services that earlier runs of this program left behind have stopped.
    pub(super) async fn wait_for_previous_runs(&self, owner: &Owner) -> io::Result<()> {
        let mut previous: Vec<PathBuf> = temporary_directories()
            .filter(|path| {
                owner.former_owner_of(path).is_some_and(|former| owner.succeeds(&former))
            })
            .collect();
        if owner.former_owner_of(&self.path).is_some() {
            previous.push(self.path.clone());
        }

        for directory in previous {
            wait_for_keeper(&directory, &owner.tree).await?;

            // The start of the tree cleans up its own directory, under the keeper's lock.
            if directory != self.path {
                kill_orphans(&directory).await?;
                notify::remove_public_files(&directory.join(notify::FILE));
            }
        }
        Ok(())
    }
}

async fn wait_for_keeper(directory: &Path, tree: &str) -> io::Result<()> {
    let Some(keeper) = woodward_keeper::served(directory) else { return Ok(()) };
    tracing::warn!(keeper, "{tree}: waiting for the services of the previous run to stop");

    let exit = async {
        while woodward_keeper::served(directory) == Some(keeper) {
            tokio::time::sleep(LOCK_INTERVAL).await;
        }
    };
    let limit = last_stop::longest_stop(directory).saturating_add(KEEPER_MARGIN);
    tokio::time::timeout(limit, exit).await.map_err(|_| {
        let why = format!(
            "services of the previous run have not exited; they are children of pid {keeper}"
        );
        io::Error::new(io::ErrorKind::TimedOut, why)
    })
}

async fn kill_orphans(directory: &Path) -> io::Result<()> {
    tokio::time::timeout(KILL_TIMEOUT, os::kill_orphans(directory)).await.map_err(|_| {
        io::Error::new(
            io::ErrorKind::TimedOut,
            "services of the previous run have not exited after SIGKILL",
        )
    })
}

/// Creates a directory that only its owner can access. Anyone with write access could impersonate a
/// service.
fn create_private_directory(path: &Path, recursive: bool) -> io::Result<()> {
    DirBuilder::new().mode(0o700).recursive(recursive).create(path)
}

impl Drop for Directory {
    fn drop(&mut self) {
        if self.is_temporary {
            // A failure only leaves files in the system's temporary directory.
            let _ = fs::remove_dir_all(&self.path);
        }
    }
}
