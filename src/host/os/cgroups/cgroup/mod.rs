//! Tracks the processes of each generation in a cgroup, which also proves when none is left.
//!
//! ```text
//! <own cgroup>/woodward-<state directory's device and inode>/acs/naming+17
//!  │           │                                             └ a service: all its processes,
//!  │           │                                               from their first instruction
//!  │           └ the keeper holds this cgroup.kill, which kills all services
//!  └ woodward.self: the keeper and the daemon, while controllers are enabled for children
//!    (see [`super::limits`])
//! ```
//!
//! The number after the `+` is the generation for which the cgroup was created. No service ID
//! contains a `+`. Creating and removing cgroups is expensive, so the next generation reuses the
//! cgroup if it is empty and woodward has never written to its `cgroup.kill`.
//!
//! A service whose stop spares other processes uses the *nested layout* `acs/naming/17`. Its limits
//! are on `acs/naming`, so that they also cover the spared processes. The first release (November
//! 2026) used this layout for all services, and services that it started stay there.
//!
//! Any writable v2 hierarchy works, with or without controllers, including `/sys/fs/cgroup/unified`
//! on hybrid hosts. Without one, [`crate::os::process::process_tree`] falls back to sessions and
//! the subreaper.
//!
//! `cpu.stat` is read while many cgroups are removed. For each removal, Linux otherwise walks all
//! cgroups whose CPU time has not been read, which more than doubles the time to stop 10 000
//! services.

#[cfg(feature = "full")]
pub(in crate::os) mod delegation;

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use nix::sys::stat::fstat;
use tokio::io::{Interest, unix::AsyncFd};
use woodward_model::plan::resources::without_leaf;
use woodward_model::util::atomic_file::create_public_directory;
use woodward_model::util::mounts;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::cgroup_cache::CachedCgroup;
use crate::os::procfs;
use crate::os::stage::is_warden;

/// The leaf cgroup for a cgroup's own processes once it has enabled controllers for its children.
const LEAF: &str = "aside";
/// The child cgroup for processes that are started in a cgroup after it was killed.
const AFTER_KILL: &str = "again";
/// A child cgroup that marks the remaining processes of a stopped service as spared, for all later
/// daemons (`stop.kill = "process"`).
const SPARED: &str = "woodward.left-alone";
/// The same marker for a failover group. Its processes are spared only while the current keeper
/// holds a valid lease.
const SPARED_UNDER_LEASE: &str = "woodward.left-by-right";

/// Separates the service ID from the generation number in a cgroup's name.
pub(in crate::os) const GENERATION_MARK: char = '+';

/// The polling interval for changes that the kernel does not signal.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The number of cgroups that are removed between calls to [`Group::flush_cpu_stats`].
const REMOVALS_PER_FLUSH: u32 = 64;

/// The file in the state directory that records where the cgroups are.
pub(in crate::os) const LOCATION_FILE: &str = "cgroup";

/// The root of this woodward instance's cgroups.
#[derive(Debug)]
pub(in crate::os) struct Cgroups {
    root: PathBuf,
    /// The root's path as it appears in `/proc/PID/cgroup`.
    name: String,
}

/// Returns the name of the root cgroup for a state directory, which is built from the directory's
/// device and inode.
pub(in crate::os) fn instance_id(state: &Path) -> io::Result<String> {
    let state = fs::metadata(state)?;
    Ok(format!("woodward-{:x}-{:x}", state.dev(), state.ino()))
}

impl Cgroups {
    /// Finds the v2 hierarchy and creates the root cgroup for this state directory. Returns `None`
    /// if there is no usable hierarchy.
    pub fn find(state: &Path) -> Option<Cgroups> {
        if let Some(former) = Cgroups::previous(state) {
            return Some(former);
        }
        let own = procfs::OWN.cgroups().unified()?;
        let own = without_leaf(&own);
        let mount = directory_of(own)?;
        let id = instance_id(state).ok()?;
        let root = mount.join(&id);
        match create_cgroup(&root) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return None,
            _ => {}
        }
        // Moving a process also requires write access to the cgroup that it comes from.
        File::options().write(true).open(mount.join("cgroup.procs")).ok()?;
        File::options().write(true).open(root.join("cgroup.procs")).ok()?;
        let name = format!("{}/{id}", own.trim_end_matches('/'));
        // If this cannot be written, the cgroups are still found as long as woodward is started
        // from the same cgroup.
        let _ = fs::write(state.join(LOCATION_FILE), format!("{}\n{name}\n", root.display()));
        Some(Cgroups { root, name })
    }

    /// Returns the cgroups of an earlier run with this state directory, if they still contain
    /// processes. That run may have been started from a different cgroup.
    pub fn previous(state: &Path) -> Option<Cgroups> {
        let note = fs::read_to_string(state.join(LOCATION_FILE)).ok()?;
        let mut lines = note.lines();
        let root = PathBuf::from(lines.next()?);
        let name = lines.next()?.to_owned();
        (!Group::new(root.clone()).is_empty()).then_some(Cgroups { root, name })
    }

    /// Writes the location file again, from the cgroup of a process of the service `path`. Returns
    /// the generation for which that cgroup was created, or `None` if the process is not in a
    /// cgroup of this service.
    pub fn restore_location(state: &Path, path: &str, pid: i32) -> Option<u64> {
        let group = procfs::of(pid).cgroups().unified()?;
        group.rmatch_indices("/woodward-").find_map(|(at, _)| {
            let name = group[..at + 1 + group[at + 1..].find('/')?].to_owned();
            let cgroups = Cgroups { root: directory_of(&name)?, name };
            let below = cgroups.path_of_process(pid)?;
            let number = below.strip_prefix(path)?.strip_prefix([GENERATION_MARK, '/'])?;
            let generation = number.split('/').next()?.parse().ok()?;
            let location = format!("{}\n{}\n", cgroups.root.display(), cgroups.name);
            fs::write(state.join(LOCATION_FILE), location).ok().map(|()| generation)
        })
    }

    /// Returns the PID of the keeper that owns these cgroups, if `state` is only a copy of that
    /// keeper's state directory. Running from such a copy, for example a backup, would kill all
    /// of that keeper's services.
    pub fn owning_keeper(&self, state: &Path) -> Option<i32> {
        if self.root.file_name()?.to_str() == instance_id(state).ok().as_deref() {
            return None;
        }
        let note = fs::read(state.join(LOCATION_FILE)).ok()?;
        // A state directory that is deleted during a run is recreated with a new inode and the same
        // location file. That is not a copy.
        let is_other = |directory: &Path| instance_id(directory).ok() != instance_id(state).ok();
        let serves = |keeper: &i32| {
            let directory = state_dir_of(*keeper);
            directory.is_some_and(|at| {
                is_other(&at) && fs::read(at.join(LOCATION_FILE)).is_ok_and(|its| its == note)
            })
        };
        let parents = Group::new(self.root.clone())
            .all_processes()
            .into_iter()
            .filter_map(|pid| procfs::Stat::of(pid).parent());
        parents.collect::<BTreeSet<i32>>().into_iter().find(serves)
    }

    /// Opens the root's `cgroup.kill`. Writing `1` to it kills all services.
    pub fn kill_file(&self) -> io::Result<OwnedFd> {
        File::options().write(true).open(self.root.join("cgroup.kill")).map(OwnedFd::from)
    }

    /// Returns the directory of the root cgroup.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Returns a new cgroup for a generation and its successors. The directory is not created yet.
    pub fn group(&self, path: &str, generation: u64) -> Group {
        Group::new(
            self.parent_dir(path)
                .join(format!("{}{GENERATION_MARK}{generation}", escape(last_component(path)))),
        )
    }

    /// Like [`Cgroups::group`], but in the nested layout, for a service that may leave spared
    /// processes. The parent cgroup holds the limits of all generations.
    pub fn nested_group(&self, path: &str, generation: u64) -> Group {
        Group::with_layout(self.nested_path(path, generation), true)
    }

    /// Returns the cgroups in which an earlier daemon started these generations. Each directory is
    /// read only once, because there may be thousands of services.
    pub fn existing_groups<'a>(&self, started: impl Iterator<Item = (&'a str, u64)>) -> Vec<Group> {
        let mut read: HashMap<PathBuf, HashMap<String, ServiceCgroups>> = HashMap::new();
        started
            .map(|(path, generation)| {
                let names = read
                    .entry(self.parent_dir(path))
                    .or_insert_with_key(|above| scan_directory(above));
                let Some(made) = names.get(&escape(last_component(path))) else {
                    return self.group(path, generation);
                };
                let numbers = made.generations.iter().copied();
                let number = numbers.filter(|number| *number <= generation).max();
                if made.has_nested {
                    let first = self.nested_group(path, generation);
                    // Both layouts exist if the processes were moved for a downgrade that did not
                    // happen.
                    if !first.is_empty() || (number.is_none() && first.directory().is_dir()) {
                        return first;
                    }
                }
                self.group(path, number.unwrap_or(generation))
            })
            .collect()
    }

    /// Returns the directory of a generation in the nested layout.
    pub fn nested_path(&self, path: &str, generation: u64) -> PathBuf {
        self.parent_dir(path).join(escape(last_component(path))).join(generation.to_string())
    }

    /// Returns the cgroup directory of a service's supervisor.
    fn parent_dir(&self, path: &str) -> PathBuf {
        let mut dir = self.root.clone();
        dir.extend(path.split('/').map(escape));
        dir.pop();
        dir
    }

    /// Returns the cgroup of a supervisor, or of all generations of a service in the nested layout.
    pub fn subtree(&self, path: &str) -> Group {
        Group::new(self.parent_dir(path).join(escape(last_component(path))))
    }

    /// Returns the cgroup of a whole tree.
    pub fn tree(&self, tree: &str) -> Group {
        Group::new(self.root.join(escape(tree)))
    }

    /// Returns the path of a process's cgroup relative to the root, such as `acs/naming+17` or a
    /// path below that.
    pub fn path_of_process(&self, pid: i32) -> Option<String> {
        let group = procfs::of(pid).cgroups().unified()?;
        let rest = group.strip_prefix(&self.name)?.strip_prefix('/')?;
        Some(rest.split('/').map(unescape).collect::<Vec<_>>().join("/"))
    }

    /// Returns the path of a cgroup directory relative to the root.
    pub fn relative_path(&self, directory: &Path) -> Option<String> {
        let parts =
            directory.strip_prefix(&self.root).ok()?.iter().map(|part| part.to_str().map(unescape));
        Some(parts.collect::<Option<Vec<&str>>>()?.join("/"))
    }

    /// Returns all existing cgroups, parents before their children.
    pub fn all(&self) -> Vec<Group> {
        let mut found = Vec::new();
        let mut todo = vec![self.root.clone()];
        while let Some(dir) = todo.pop() {
            // A directory with two links has no subdirectory, and listing its many files would be
            // slow.
            if !fs::metadata(&dir).is_ok_and(|it| it.nlink() == 2) {
                let below = fs::read_dir(&dir).into_iter().flatten().flatten();
                todo.extend(
                    below.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).map(|e| e.path()),
                );
            }
            found.push(Group::new(dir));
        }
        found
    }
}

/// Returns the state directory of a keeper, which is where its open lock file is.
fn state_dir_of(keeper: i32) -> Option<PathBuf> {
    let (_, lock) =
        procfs::of(keeper).open_files()?.find(|(_, file)| file.ends_with("keeper.pid"))?;
    lock.parent().map(Path::to_owned)
}

/// Returns the cgroups in `all` that are [marked as spared](Group::mark_spared) and still contain
/// processes. `has_lease` returns whether a cgroup's tree is bound to a valid lease.
pub(in crate::os) fn spared_groups(
    all: &[Group],
    has_lease: impl Fn(&Group) -> bool,
) -> Vec<Group> {
    let groups = all.iter().filter_map(|mark| {
        let group = Group::new(mark.directory().parent()?.to_owned());
        let is_spared_under_lease =
            mark.directory().ends_with(SPARED_UNDER_LEASE) && has_lease(&group);
        (is_spared_under_lease || mark.directory().ends_with(SPARED)).then_some(group)
    });
    groups.filter(|group| !group.is_empty()).collect()
}

/// Whether a cgroup's `cgroup.kill` has been used. Some kernels then also kill processes that are
/// cloned into the cgroup later.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum KillState {
    /// The cgroup has never been killed.
    Never,
    /// The cgroup has been killed.
    Used,
    /// The cgroup has been killed, and [`AFTER_KILL`] has been created since.
    MadeAgain,
}

/// The cgroup of one generation, or of several consecutive ones.
#[derive(Clone, Debug)]
pub(in crate::os) struct Group(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dir: Box<Path>,
    /// Whether the cgroup uses the nested layout, where its parent holds the limits.
    is_nested: bool,
    shared: Mutex<Shared>,
}

/// The mutable state that all clones of a [`Group`] share.
#[derive(Debug)]
struct Shared {
    kill_state: KillState,
    /// The cgroup's open descriptors, while they are in the cache.
    open: Weak<CachedCgroup>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        CachedCgroup::evict(&self.open);
    }
}

impl PartialEq for Group {
    fn eq(&self, other: &Group) -> bool {
        self.0.dir == other.0.dir
    }
}

impl Group {
    #[cfg(test)]
    pub fn at(dir: &Path) -> Group {
        Group::new(dir.to_owned())
    }

    fn new(dir: PathBuf) -> Group {
        Group::with_layout(dir, false)
    }

    fn with_layout(dir: PathBuf, is_nested: bool) -> Group {
        let shared = Mutex::new(Shared { kill_state: KillState::Never, open: Weak::new() });
        // Copy the path instead of shrinking it. Shrinking would leave a hole in the heap that is
        // too small to reuse.
        Group(Arc::new(Inner { dir: dir.as_path().into(), is_nested, shared }))
    }

    /// Returns the cgroup's directory.
    pub fn directory(&self) -> &Path {
        &self.0.dir
    }

    /// Returns the generation for which the cgroup was created.
    pub fn created_for(&self) -> Option<u64> {
        let name = self.directory().file_name()?.to_str()?;
        name.rsplit_once(GENERATION_MARK).map_or(name, |(_, number)| number).parse().ok()
    }

    /// Returns the cgroup directory that holds the limits.
    pub fn limits_dir(&self) -> &Path {
        match self.directory().parent() {
            Some(parent) if self.0.is_nested => parent,
            _ => self.directory(),
        }
    }

    /// Opens this empty cgroup for the next generation. Returns `None` if it cannot be reused: it
    /// has child cgroups, it is frozen, or the kernel may kill new processes in it.
    pub fn open_for_reuse(&self) -> Option<Arc<OwnedFd>> {
        let open = self.cached_descriptors()?;
        // The read fails if the cgroup has been removed.
        let is_frozen = has_line(&open.events, b"frozen 1").ok()?;
        // A directory without subdirectories has exactly two links.
        (!is_frozen && fstat(&open.directory).ok()?.st_nlink == 2).then(|| open.directory.clone())
    }

    /// Opens the cgroup of a running service ahead of its next restart, unless that would evict
    /// another one from the cache.
    pub fn open_ahead(&self) {
        let is_open = self.shared().open.strong_count() > 0;
        if !is_open && !self.0.is_nested && CachedCgroup::has_room() {
            self.cached_descriptors();
        }
    }

    /// Returns the cgroup's descriptors from the cache, opening them if needed. Returns `None` if
    /// the cgroup must not be reused.
    fn cached_descriptors(&self) -> Option<Arc<CachedCgroup>> {
        let mut shared = self.shared();
        if shared.kill_state != KillState::Never {
            return None;
        }
        let open = shared
            .open
            .upgrade()
            .or_else(|| CachedCgroup::insert(open_directory(self.directory()).ok()?))?;
        shared.open = Arc::downgrade(&open);
        Some(open)
    }

    /// Records that the cgroup's `cgroup.kill` has been used, or may have been used by another
    /// process.
    pub fn mark_killed(&self) {
        self.shared().kill_state = KillState::Used;
    }

    /// Returns whether the cgroup has been marked as killed.
    pub fn was_killed(&self) -> bool {
        self.shared().kill_state != KillState::Never
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.0.shared.locked()
    }

    /// Creates the cgroup if necessary, and opens its directory for a start.
    pub fn open(&self) -> io::Result<OwnedFd> {
        let mut dir = self.directory();
        let below = self.directory().join(AFTER_KILL);
        let mut shared = self.shared();
        if shared.kill_state != KillState::Never {
            // Use a new child cgroup, where the same limits apply.
            if std::mem::replace(&mut shared.kill_state, KillState::MadeAgain) == KillState::Used {
                let _ = fs::remove_dir(&below);
            }
            dir = &below;
        }
        drop(shared);
        let aside = dir.join(LEAF);
        match create_cgroup(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => create_public_directory(dir)?,
            // The service has enabled controllers for its own child cgroups, so processes must go
            // into a leaf.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && has_subtree_control(dir) => {
                create_public_directory(&aside)?;
                dir = &aside;
            }
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
        open_directory(dir)
    }

    /// Moves a main process and its descendants into this cgroup, if the cgroup does not exist yet.
    /// This happens if they were started without cgroups, or if the location of their cgroups
    /// has been lost.
    pub fn adopt_processes(&self, main: i32) {
        if self.directory().is_dir() || create_public_directory(self.directory()).is_err() {
            return;
        }
        // Move each parent before its children, so that any child that it forks afterwards is
        // already in the cgroup.
        let mut processes = vec![main];
        while let Some(pid) = processes.pop() {
            if fs::write(self.directory().join("cgroup.procs"), pid.to_string()).is_ok() {
                processes.extend(procfs::of(pid).children());
            }
        }
    }

    /// Returns whether the cgroup has no live processes. Returns false if that cannot be
    /// determined, for example without a free descriptor.
    pub fn is_empty(&self) -> bool {
        let open = self.shared().open.upgrade();
        if let Some(open) = open {
            return is_empty(&open.events);
        }
        match File::open(self.directory().join("cgroup.events")) {
            Ok(events) => is_empty(&events),
            Err(e) => is_removed(&e),
        }
    }

    /// Marks the remaining processes of a stopped service as spared, for later daemons. With
    /// `under_lease`, they are spared only while the lease is valid.
    pub fn mark_spared(&self, under_lease: bool) {
        // If this fails, the next daemon kills the processes.
        let _ = fs::create_dir(self.directory().join(if under_lease {
            SPARED_UNDER_LEASE
        } else {
            SPARED
        }));
    }

    /// Returns whether any daemon has marked the cgroup as spared.
    pub fn is_spared(&self) -> bool {
        [SPARED, SPARED_UNDER_LEASE].iter().any(|mark| self.directory().join(mark).is_dir())
    }

    /// Kills all processes in the cgroup. Before Linux 5.14 there is no `cgroup.kill`, so each one
    /// is signalled.
    pub fn kill(&self) {
        self.mark_killed();
        match fs::write(self.directory().join("cgroup.kill"), "1") {
            Err(e) if e.kind() == io::ErrorKind::NotFound => self.signal(libc::SIGKILL),
            _ => {}
        }
    }

    /// Returns the PIDs that are directly in the cgroup.
    pub fn processes(&self) -> Vec<i32> {
        let text = fs::read_to_string(self.directory().join("cgroup.procs")).unwrap_or_default();
        text.lines().filter_map(|pid| pid.parse().ok()).collect()
    }

    /// Returns the PIDs in the cgroup and its descendants.
    pub fn all_processes(&self) -> Vec<i32> {
        let below = fs::read_dir(self.directory()).into_iter().flatten().flatten();
        let below =
            below.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).map(|e| Group::new(e.path()));
        self.processes().into_iter().chain(below.flat_map(|group| group.all_processes())).collect()
    }

    /// Sends a signal to every process in the cgroup and its descendants. The wrapper processes of
    /// an isolated service get only SIGKILL, because they would forward any other signal a
    /// second time.
    pub fn signal(&self, signal: i32) {
        for pid in self.all_processes() {
            if signal == libc::SIGKILL || !is_warden(pid) {
                woodward_keeper::kill(pid, signal, false);
            }
        }
    }

    /// Waits until the cgroup is empty. With `kill`, it keeps killing the processes meanwhile.
    pub async fn wait_until_empty(&self, kill: bool) {
        // Retry on errors. Without a free descriptor, there is no proof that the cgroup is empty.
        while self.try_wait_until_empty(kill).await.is_err_and(|e| !is_removed(&e)) {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn try_wait_until_empty(&self, kill: bool) -> io::Result<()> {
        let events = File::open(self.directory().join("cgroup.events"))?;
        // SAFETY: the file owns its descriptor and keeps it open.
        let events = unsafe { AsyncFd::register_with_interest(events, Interest::PRIORITY) }?;
        while !is_empty(events.get_ref()) {
            if kill {
                self.kill();
            }
            if is_empty(events.get_ref()) {
                break;
            }
            // The kernel signals when the cgroup becomes empty. Also poll while killing, because a
            // process that was being forked may need another kill.
            let pause = if kill { POLL_INTERVAL } else { Duration::MAX };
            let _ = tokio::time::timeout(pause, async {
                if let Ok(mut ready) = events.ready(Interest::PRIORITY).await {
                    ready.clear_ready();
                }
            })
            .await;
        }
        Ok(())
    }

    /// Removes an empty cgroup and its child cgroups. Returns false if it still contains processes.
    pub fn remove(&self) -> bool {
        static REMOVED: AtomicU32 = AtomicU32::new(1);
        if REMOVED.fetch_add(1, Ordering::Relaxed).is_multiple_of(REMOVALS_PER_FLUSH) {
            self.flush_cpu_stats();
        }
        if fs::remove_dir(self.directory()).is_err_and(|e| e.raw_os_error() == Some(libc::EBUSY)) {
            if !self.is_empty() {
                return false;
            }
            for entry in fs::read_dir(self.directory()).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|t| t.is_dir()) {
                    Group::new(entry.path()).remove();
                }
            }
            let _ = fs::remove_dir(self.directory());
        }
        true
    }

    /// Makes the kernel flush the CPU statistics of this cgroup and its siblings.
    ///
    /// Until they are read, all cgroups that have used CPU time are on one list, which the kernel
    /// walks for each removal. Removing ten thousand cgroups took thirty times as long as
    /// removing a thousand.
    fn flush_cpu_stats(&self) {
        // This is only an optimization, so errors are ignored.
        let _ = fs::read(self.limits_dir().with_file_name("cpu.stat"));
    }

    /// Like [`Group::remove`], but also tries to remove the parent that holds the limits in the
    /// nested layout.
    pub fn remove_with_limits(&self) -> bool {
        let is_gone = self.remove();
        if self.0.is_nested {
            let _ = fs::remove_dir(self.limits_dir());
        }
        is_gone
    }

    /// Removes a cgroup that will not be used again. If it contains spared processes, it is removed
    /// when the last one exits.
    pub fn retire(self) {
        if !self.remove_with_limits() {
            spawn(async move {
                self.wait_until_empty(false).await;
                self.remove_with_limits();
            });
        }
    }
}

fn open_directory(dir: &Path) -> io::Result<OwnedFd> {
    let flags = libc::O_DIRECTORY | libc::O_PATH;
    File::options().read(true).custom_flags(flags).open(dir).map(OwnedFd::from)
}

fn is_empty(events: &File) -> bool {
    has_line(events, b"populated 1").map_or_else(|e| is_removed(&e), |populated| !populated)
}

/// Returns whether a `cgroup.events` file contains this line.
fn has_line(events: &File, line: &[u8]) -> io::Result<bool> {
    let mut text = [0; 128];
    let length = events.read_at(&mut text, 0)?;
    Ok(text[..length].split(|&byte| byte == b'\n').any(|has| has == line))
}

/// Returns whether an error means that the cgroup has been removed.
fn is_removed(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV))
}

/// Creates a cgroup whose limits a service of any user can read. A program that embeds woodward may
/// have a strict umask.
fn create_cgroup(directory: &Path) -> io::Result<()> {
    fs::create_dir(directory)?;
    // The cgroup works for woodward even if this fails.
    let _ = fs::set_permissions(directory, std::os::unix::fs::PermissionsExt::from_mode(0o755));
    Ok(())
}

fn has_subtree_control(dir: &Path) -> bool {
    fs::read_to_string(dir.join("cgroup.subtree_control"))
        .is_ok_and(|given| !given.trim().is_empty())
}

/// Returns the directory of this process's own cgroup.
pub(in crate::os) fn own_directory() -> Option<PathBuf> {
    directory_of(&procfs::OWN.cgroups().unified()?)
}

/// Returns the directory of a cgroup in the v2 hierarchy.
pub(in crate::os) fn directory_of(group: &str) -> Option<PathBuf> {
    let mounts = mounts::read().ok()?;
    mounts
        .iter()
        .filter(|mount| mount.file_system == "cgroup2")
        .find_map(|mount| mount.locate(group))
}

/// Returns the depth of a directory in the v2 hierarchy. The root, as this process sees it, has
/// depth 0.
#[cfg(feature = "full")]
pub(in crate::os) fn level(directory: &Path) -> Option<u32> {
    let depth = |path: &Path| path.iter().filter(|part| *part != "/").count();
    let levels = mounts::read().ok()?.into_iter().filter_map(|mount| {
        let below = directory.strip_prefix(&mount.point).ok()?;
        let inside = mount.file_system == "cgroup2" && !mount.root.starts_with("/..");
        inside.then(|| (depth(&mount.point), depth(&mount.root) + depth(below)))
    });
    // The innermost mount is the visible one.
    levels.max().map(|(_, level)| level as u32)
}

/// Escapes an ID so that it cannot collide with the kernel's cgroup files, whose names all contain
/// a dot.
pub(in crate::os) fn escape(id: &str) -> String {
    if id.contains('.') || id.starts_with('_') { format!("_{id}") } else { id.to_owned() }
}

fn last_component(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The existing cgroups of one service.
#[derive(Default)]
struct ServiceCgroups {
    /// The generations for which a cgroup was created.
    generations: Vec<u64>,
    /// Whether the service has a directory in the nested layout.
    has_nested: bool,
}

/// Lists the cgroups in a directory, by service.
fn scan_directory(dir: &Path) -> HashMap<String, ServiceCgroups> {
    let mut found: HashMap<String, ServiceCgroups> = HashMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        match name.rsplit_once(GENERATION_MARK).map(|(id, number)| (id, number.parse())) {
            Some((id, Ok(number))) => {
                found.entry(id.to_owned()).or_default().generations.push(number)
            }
            // Skip the kernel's own files, whose names contain a dot.
            _ if !name.contains('.') || name.starts_with('_') => {
                found.entry(name.to_owned()).or_default().has_nested = true;
            }
            _ => {}
        }
    }
    found
}

fn unescape(name: &str) -> &str {
    name.strip_prefix('_').unwrap_or(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn escaped_ids_do_not_collide_with_kernel_files() {
        for id in ["naming", "cgroup.procs", "_x", "..", "memory.max", "a.b"] {
            assert_eq!(unescape(&escape(id)), id);
        }
        assert_eq!(escape("cgroup.procs"), "_cgroup.procs");
        assert_eq!(escape(".."), "_..");
    }

    #[test]
    fn processes_spared_under_a_lease_are_spared_only_while_it_is_valid() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let mut marks = Vec::new();
        for (name, by_right) in [("alone", false), ("bound", true)] {
            let group = Group::new(dir.path().join(name));
            fs::create_dir(group.directory()).expect("made");
            assert!(!group.is_spared());
            group.mark_spared(by_right);
            assert!(group.is_spared());
            let below = fs::read_dir(group.directory()).expect("made").flatten();
            marks.extend(below.map(|entry| Group::new(entry.path())));
            fs::write(group.directory().join("cgroup.events"), "populated 1\n").expect("written");
        }
        let found = |stands: bool| {
            let groups =
                spared_groups(&marks, |group| stands && group.directory().ends_with("bound"));
            groups.iter().map(|group| group.directory().ends_with("bound")).collect::<Vec<_>>()
        };
        assert_eq!((found(true), found(false)), (vec![false, true], vec![false]));
    }

    #[tokio::test]
    async fn an_unreadable_cgroup_counts_as_empty_only_once_it_is_removed() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let group = Group::new(dir.path().to_owned());
        let events = dir.path().join("cgroup.events");
        // A symlink loop cannot be opened, which simulates running out of descriptors.
        std::os::unix::fs::symlink("cgroup.events", &events).expect("a link can be made");
        assert!(!group.is_empty());
        let emptied = group.wait_until_empty(false);
        tokio::pin!(emptied);
        assert!(
            tokio::time::timeout(POLL_INTERVAL * 2, &mut emptied).await.is_err(),
            "the remaining processes are unknown"
        );
        fs::remove_file(&events).expect("the link can be removed");
        assert!(group.is_empty());
        emptied.await;
    }
}
