//! Control groups: who belongs to a generation, and the proof that nothing of it is left.
//!
//! ```text
//! <own group>/woodward-<state directory's number>/acs/naming+17
//!             │                                       └ a service: all its processes, from their first instruction
//!             │ cgroup.kill of all, held by the keeper
//!             └ woodward.self: keeper and daemon, while the group hands controllers down (see [`super::limits`])
//! ```
//!
//! The number is that of the generation for which the group was made. The next one goes into the same if woodward has never used
//! its `cgroup.kill`, and nobody is left in it: making and removing groups costs more than deciding. No id has a `+` in it.
//! A service whose stop leaves others alone has `acs/naming/17`, and the limits on `acs/naming`: they are for those who were left
//! alone, too. The release of November 2026 had all services so; those that it has started stay there.
//!
//! Any writable v2 hierarchy will do, with or without controllers, so also `/sys/fs/cgroup/unified` of hybrid
//! hosts. There is none? Then [`super::process_tree`] does what can be done with sessions and the sub-reaper.

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::Duration;

use nix::sys::stat::fstat;
use tokio::io::{Interest, unix::AsyncFd};

use super::kept_open::KeptOpen;
use super::process_tree;
use super::stage::is_warden;
use crate::plan::resources::without_leaf;

/// Below a group that hands controllers down: for processes that belong to none of the groups below it.
const ASIDE: &str = "aside";
/// Below the group of a unit that may make groups itself: where systemd puts all commands but the main process.
#[cfg(feature = "full")]
const OF_COMMANDS: &str = ".control";
/// Below a group in which everything was killed: for what is started in it after that.
const AGAIN: &str = "again";
/// Below a group whose service has ended and whose other processes are to live on, whatever daemon comes (`stop.kill = "process"`).
const LEFT_ALONE: &str = "woodward.left-alone";
/// The same of a failover group: they may live on as long as the keeper holds its right to run, and under no other keeper.
const LEFT_BY_RIGHT: &str = "woodward.left-by-right";

/// Between the id of a child and the number of a generation, in the name of a group.
pub(super) const MADE_FOR: char = '+';

/// Between two looks, where the kernel does not wake us.
const LOOK_AGAIN: Duration = Duration::from_millis(100);

/// So many groups are removed after one [`Group::sum_up`].
const SUMMED_UP: u32 = 64;

/// File of the state directory that tells where the groups are.
pub(super) const NOTE: &str = "cgroup";

/// Where this woodward's groups are.
#[derive(Debug)]
pub(super) struct Cgroups {
    root: PathBuf,
    /// The same as `/proc/PID/cgroup` spells it.
    name: String,
}

/// The name of a woodward's directory.
pub(super) fn id_of(state: &Path) -> io::Result<String> {
    let state = fs::metadata(state)?;
    Ok(format!("woodward-{:x}-{:x}", state.dev(), state.ino()))
}

impl Cgroups {
    /// Finds the hierarchy and makes the directory of this state directory in it. `None`: there is none that
    /// can be used.
    pub fn find(state: &Path) -> Option<Cgroups> {
        if let Some(former) = Cgroups::former(state) {
            return Some(former);
        }
        let own = group_of("self")?;
        let own = without_leaf(&own);
        let mount = mounted(own)?;
        let id = id_of(state).ok()?;
        let root = mount.join(&id);
        match fs::create_dir(&root) {
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return None,
            _ => {}
        }
        // A process may be put somewhere else only by those who may write where it comes from, too.
        File::options().write(true).open(mount.join("cgroup.procs")).ok()?;
        File::options().write(true).open(root.join("cgroup.procs")).ok()?;
        let name = format!("{}/{id}", own.trim_end_matches('/'));
        // What cannot be noted is found again as long as woodward is run from the same place.
        let _ = fs::write(state.join(NOTE), format!("{}\n{name}\n", root.display()));
        Some(Cgroups { root, name })
    }

    /// Where an earlier woodward with this state directory had its groups, if there is still somebody in them:
    /// it may have been run from another group.
    pub fn former(state: &Path) -> Option<Cgroups> {
        let note = fs::read_to_string(state.join(NOTE)).ok()?;
        let mut lines = note.lines();
        let (root, name) = (PathBuf::from(lines.next()?), lines.next()?.to_owned());
        (!Group::new(root.clone()).is_empty()).then_some(Cgroups { root, name })
    }

    /// The keeper that these groups belong to, where `state` is only a copy of its state directory: a backup that was put beside it
    /// would have everything killed that runs.
    pub fn served_elsewhere(&self, state: &Path) -> Option<i32> {
        if self.root.file_name()?.to_str() == id_of(state).ok().as_deref() {
            return None;
        }
        let note = fs::read(state.join(NOTE)).ok()?;
        // Whoever removes the directory of a woodward that runs finds it made again, under another number and with the same note.
        let is_other = |directory: &Path| id_of(directory).ok() != id_of(state).ok();
        let serves = |keeper: &i32| {
            let directory = served_by(*keeper);
            directory.is_some_and(|at| is_other(&at) && fs::read(at.join(NOTE)).is_ok_and(|its| its == note))
        };
        let parents =
            Group::new(self.root.clone()).all_processes().into_iter().filter_map(process_tree::parent);
        parents.collect::<BTreeSet<i32>>().into_iter().find(serves)
    }

    /// Kills everything in all groups when a `1` is written to it.
    pub fn kill_file(&self) -> io::Result<OwnedFd> {
        File::options().write(true).open(self.root.join("cgroup.kill")).map(OwnedFd::from)
    }

    /// The directory of all.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// A new group for a generation and those that follow it; it does not exist yet.
    pub fn group(&self, path: &str, generation: u64) -> Group {
        Group::new(self.above(path).join(format!("{}{MADE_FOR}{generation}", escape(last(path)))))
    }

    /// The same for a service that may leave processes behind: the limits of all its generations are above them.
    pub fn group_below(&self, path: &str, generation: u64) -> Group {
        Group::made(self.as_first_release(path, generation), true)
    }

    /// The groups in which an earlier daemon has started these generations. Each directory is read once: there may be thousands.
    pub fn groups_of<'a>(&self, started: impl Iterator<Item = (&'a str, u64)>) -> Vec<Group> {
        let mut read: HashMap<PathBuf, HashMap<String, Made>> = HashMap::new();
        started
            .map(|(path, generation)| {
                let names = read.entry(self.above(path)).or_insert_with_key(|above| made_in(above));
                let Some(made) = names.get(&escape(last(path))) else { return self.group(path, generation) };
                let numbers = made.numbers.iter().copied();
                let number = numbers.filter(|number| *number <= generation).max();
                if made.as_first_release {
                    let first = self.group_below(path, generation);
                    // Both are there if everybody was moved for the first release, and that did not come.
                    if !first.is_empty() || (number.is_none() && first.directory().is_dir()) {
                        return first;
                    }
                }
                self.group(path, number.unwrap_or(generation))
            })
            .collect()
    }

    /// Where the first release has the processes of a generation.
    pub fn as_first_release(&self, path: &str, generation: u64) -> PathBuf {
        self.above(path).join(escape(last(path))).join(generation.to_string())
    }

    /// The directory of the supervisor of a child.
    fn above(&self, path: &str) -> PathBuf {
        let mut dir = self.root.clone();
        dir.extend(path.split('/').map(escape));
        dir.pop();
        dir
    }

    /// The group of a whole tree.
    pub fn tree(&self, tree: &str) -> Group {
        Group::new(self.root.join(escape(tree)))
    }

    /// Where the group of a process is, below the root: `acs/naming+17`, and what may be below it.
    pub fn owner(&self, pid: i32) -> Option<String> {
        let group = group_of(&pid.to_string())?;
        let rest = group.strip_prefix(&self.name)?.strip_prefix('/')?;
        Some(rest.split('/').map(unescape).collect::<Vec<_>>().join("/"))
    }

    /// The same, of a directory.
    pub fn place(&self, directory: &Path) -> Option<String> {
        let parts = directory.strip_prefix(&self.root).ok()?.iter().map(|part| part.to_str().map(unescape));
        Some(parts.collect::<Option<Vec<&str>>>()?.join("/"))
    }

    /// Everything that is there, each before what is below it.
    pub fn all(&self) -> Vec<Group> {
        let mut found = Vec::new();
        let mut todo = vec![self.root.clone()];
        while let Some(dir) = todo.pop() {
            let below = fs::read_dir(&dir).into_iter().flatten().flatten();
            todo.extend(below.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).map(|e| e.path()));
            found.push(Group::new(dir));
        }
        found
    }
}

/// The state directory of a keeper: it has the file open there that it locks.
fn served_by(keeper: i32) -> Option<PathBuf> {
    let open = fs::read_dir(format!("/proc/{keeper}/fd")).ok()?.flatten();
    let lock =
        open.filter_map(|fd| fs::read_link(fd.path()).ok()).find(|file| file.ends_with("keeper.pid"))?;
    lock.parent().map(Path::to_owned)
}

/// Those of `all` in which somebody was [left alone](Group::leave_alone) and still is. `has_right`: whether the tree of a group is
/// bound to a right to run that stands.
pub(super) fn left_alone(all: &[Group], has_right: impl Fn(&Group) -> bool) -> Vec<Group> {
    let groups = all.iter().filter_map(|mark| {
        let group = Group::new(mark.directory().parent()?.to_owned());
        let by_right = mark.directory().ends_with(LEFT_BY_RIGHT) && has_right(&group);
        (by_right || mark.directory().ends_with(LEFT_ALONE)).then_some(group)
    });
    groups.filter(|group| !group.is_empty()).collect()
}

/// What `cgroup.kill` was used for: some kernels then kill what is cloned into the group later, too.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kills {
    /// Nobody.
    Never,
    /// Everybody who was there.
    Used,
    /// The same, and [`AGAIN`] was made since.
    MadeAgain,
}

/// The directory of a generation, or of several that followed each other.
#[derive(Clone, Debug)]
pub(super) struct Group(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    dir: Box<Path>,
    /// The limits are in the directory above.
    is_below: bool,
    shared: Mutex<Shared>,
}

/// What all who have a group know of it.
#[derive(Debug)]
struct Shared {
    kills: Kills,
    /// As long as it is.
    open: Weak<KeptOpen>,
}

impl Drop for Shared {
    fn drop(&mut self) {
        KeptOpen::close(&self.open);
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
        Group::made(dir, false)
    }

    fn made(dir: PathBuf, is_below: bool) -> Group {
        let shared = Mutex::new(Shared { kills: Kills::Never, open: Weak::new() });
        // A copy: what is cut off a longer one leaves a hole that is too small for anything.
        Group(Arc::new(Inner { dir: dir.as_path().into(), is_below, shared }))
    }

    /// Where it is.
    pub fn directory(&self) -> &Path {
        &self.0.dir
    }

    /// For which generation it was made.
    pub fn number(&self) -> Option<u64> {
        let name = self.directory().file_name()?.to_str()?;
        name.rsplit_once(MADE_FOR).map_or(name, |(_, number)| number).parse().ok()
    }

    /// The directory that has the limits.
    pub fn home(&self) -> &Path {
        self.directory().parent().filter(|_| self.0.is_below).unwrap_or(self.directory())
    }

    /// Opens it for a generation after the one that was there before, of whom nobody is left. `None`: it is not as a new one, for
    /// there are groups below it, it is frozen, or the kernel may kill those who come.
    pub fn open_again(&self) -> Option<Arc<OwnedFd>> {
        let open = self.kept_open()?;
        // It cannot be read if somebody has removed the group.
        let is_frozen = says(&open.events, b"frozen 1").ok()?;
        // Two links: its own name, and its own dot.
        (!is_frozen && fstat(&open.directory).ok()?.st_nlink == 2).then(|| open.directory.clone())
    }

    /// Its service runs: it is opened for the next generation now, if that closes no other.
    pub fn open_ahead(&self) {
        if !self.0.is_below && KeptOpen::has_room() {
            self.kept_open();
        }
    }

    /// `None`: nobody is to be started in it again.
    fn kept_open(&self) -> Option<Arc<KeptOpen>> {
        let mut shared = self.shared();
        if shared.kills != Kills::Never {
            return None;
        }
        let open =
            shared.open.upgrade().or_else(|| KeptOpen::keep(open_directory(self.directory()).ok()?))?;
        shared.open = Arc::downgrade(&open);
        Some(open)
    }

    /// Somebody else may have written to its `cgroup.kill`.
    pub fn may_have_been_killed(&self) {
        self.shared().kills = Kills::Used;
    }

    /// Whether that is known, or woodward has done so.
    pub fn was_killed(&self) -> bool {
        self.shared().kills != Kills::Never
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.0.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Makes it, if need be, and opens it for a start.
    pub fn open(&self) -> io::Result<OwnedFd> {
        let mut dir = self.directory();
        let below = self.directory().join(AGAIN);
        let mut shared = self.shared();
        if shared.kills != Kills::Never {
            // A new one below it, where the limits hold too.
            if std::mem::replace(&mut shared.kills, Kills::MadeAgain) == Kills::Used {
                let _ = fs::remove_dir(&below);
            }
            dir = &below;
        }
        drop(shared);
        let aside = dir.join(ASIDE);
        match fs::create_dir(dir) {
            Err(e) if e.kind() == io::ErrorKind::NotFound => fs::create_dir_all(dir)?,
            // The service has groups of its own below it that it limits: no process may be beside them.
            Err(e) if e.kind() == io::ErrorKind::AlreadyExists && hands_down(dir) => {
                fs::create_dir_all(&aside)?;
                dir = &aside;
            }
            Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
            _ => {}
        }
        open_directory(dir)
    }

    /// Takes in a main process and whom it has started, if nobody was ever here: the woodward that has started them had no groups,
    /// or where they are is no longer known.
    pub fn take_in(&self, main: i32) {
        if self.directory().is_dir() || fs::create_dir_all(self.directory()).is_err() {
            return;
        }
        // Each before those below it: whom it starts from then on is here, too.
        let mut processes = vec![main];
        while let Some(pid) = processes.pop() {
            if fs::write(self.directory().join("cgroup.procs"), pid.to_string()).is_ok() {
                processes.extend(process_tree::children(pid));
            }
        }
    }

    /// Nothing but zombies in it. False too if that cannot be found out, as without a free descriptor.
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

    /// Its service has ended, and who is in it lives on: says so to later daemons. `by_right`: as long as the right to run stands
    /// that it is bound to.
    pub fn leave_alone(&self, by_right: bool) {
        // Without it the next daemon kills them.
        let _ = fs::create_dir(self.directory().join(if by_right { LEFT_BY_RIGHT } else { LEFT_ALONE }));
    }

    /// Whether some daemon has said so.
    pub fn is_left_alone(&self) -> bool {
        [LEFT_ALONE, LEFT_BY_RIGHT].iter().any(|mark| self.directory().join(mark).is_dir())
    }

    /// SIGKILL to everything in it. Kernels before 5.14 have no `cgroup.kill`.
    pub fn kill(&self) {
        self.may_have_been_killed();
        match fs::write(self.directory().join("cgroup.kill"), "1") {
            Err(e) if e.kind() == io::ErrorKind::NotFound => self.signal(libc::SIGKILL),
            _ => {}
        }
    }

    /// The processes in it.
    pub fn processes(&self) -> Vec<i32> {
        let text = fs::read_to_string(self.directory().join("cgroup.procs")).unwrap_or_default();
        text.lines().filter_map(|pid| pid.parse().ok()).collect()
    }

    /// The processes in it and below it.
    pub fn all_processes(&self) -> Vec<i32> {
        let below = fs::read_dir(self.directory()).into_iter().flatten().flatten();
        let below = below.filter(|e| e.file_type().is_ok_and(|t| t.is_dir())).map(|e| Group::new(e.path()));
        self.processes().into_iter().chain(below.flat_map(|group| group.all_processes())).collect()
    }

    /// A signal to each process in it and below it, but not to those that would pass it on to others of it.
    pub fn signal(&self, signal: i32) {
        for pid in self.all_processes().into_iter().filter(|&pid| signal == libc::SIGKILL || !is_warden(pid))
        {
            // SAFETY: plain call.
            unsafe { libc::kill(pid, signal) };
        }
    }

    /// Returns when nothing is left; with `kill` it kills, again and again.
    pub async fn emptied(&self, kill: bool) {
        // Without a free descriptor nobody can say that nothing is left.
        while self.watch(kill).await.is_err_and(|e| !is_removed(&e)) {
            tokio::time::sleep(LOOK_AGAIN).await;
        }
    }

    async fn watch(&self, kill: bool) -> io::Result<()> {
        let events = File::open(self.directory().join("cgroup.events"))?;
        // SAFETY: a file's descriptor stays the same and open as long as the file.
        let events = unsafe { AsyncFd::register_with_interest(events, Interest::PRIORITY) }?;
        while !is_empty(events.get_ref()) {
            if kill {
                self.kill();
            }
            if is_empty(events.get_ref()) {
                break;
            }
            // The kernel wakes us when it becomes empty; a process that was just being forked may need one
            // more kill.
            let pause = if kill { LOOK_AGAIN } else { Duration::MAX };
            let _ = tokio::time::timeout(pause, async {
                if let Ok(mut ready) = events.ready(Interest::PRIORITY).await {
                    ready.clear_ready();
                }
            })
            .await;
        }
        Ok(())
    }

    /// Removes an empty one, and what was made below it. False: somebody is in it.
    pub fn remove(&self) -> bool {
        static REMOVED: AtomicU32 = AtomicU32::new(1);
        if REMOVED.fetch_add(1, Ordering::Relaxed).is_multiple_of(SUMMED_UP) {
            self.sum_up();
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

    /// Has the kernel add up the processor time of this group and its siblings. Until somebody asks for that, all that have used some
    /// are in one list, which it walks along for each that is removed: ten thousand took thirty times as long as a thousand.
    fn sum_up(&self) {
        // Nothing but time depends on it.
        let _ = fs::read(self.home().with_file_name("cpu.stat"));
    }

    /// With the directory of the limits.
    pub fn remove_all(&self) -> bool {
        let is_gone = self.remove();
        if self.0.is_below {
            let _ = fs::remove_dir(self.home());
        }
        is_gone
    }

    /// Nobody comes into it any more: removes it, if need be when the last one has ended who was left alone in it.
    pub fn retire(self) {
        if !self.remove_all() {
            tokio::spawn(async move {
                self.emptied(false).await;
                self.remove_all();
            });
        }
    }
}

fn open_directory(dir: &Path) -> io::Result<OwnedFd> {
    let flags = libc::O_DIRECTORY | libc::O_PATH;
    File::options().read(true).custom_flags(flags).open(dir).map(OwnedFd::from)
}

fn is_empty(events: &File) -> bool {
    says(events, b"populated 1").map_or_else(|e| is_removed(&e), |populated| !populated)
}

/// Whether a `cgroup.events` has this line.
fn says(events: &File, line: &[u8]) -> io::Result<bool> {
    let mut text = [0; 128];
    let length = events.read_at(&mut text, 0)?;
    Ok(text[..length].split(|&byte| byte == b'\n').any(|has| has == line))
}

/// Whether a file of a group could not be read because the group is no more.
fn is_removed(error: &io::Error) -> bool {
    matches!(error.raw_os_error(), Some(libc::ENOENT | libc::ENODEV))
}

fn hands_down(dir: &Path) -> bool {
    fs::read_to_string(dir.join("cgroup.subtree_control")).is_ok_and(|given| !given.trim().is_empty())
}

/// Lets others make groups with controllers below that of this process, as a container engine does: goes into one beside them.
/// The name of the group above both, as `/proc/PID/cgroup` has it. `None`: there is none that may be written.
#[cfg(feature = "full")]
pub fn lend() -> Option<String> {
    let name = lent()?;
    let aside = mounted(&name)?.join(ASIDE);
    match fs::create_dir(&aside) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return None,
        _ => {}
    }
    fs::write(aside.join("cgroup.procs"), "0").ok()?;
    Some(name)
}

/// What [`lend`] gives, or has given, in this group.
#[cfg(feature = "full")]
pub fn lent() -> Option<String> {
    let own = group_of("self")?;
    let ours = |(_, last): &(&str, &str)| [ASIDE, AGAIN, OF_COMMANDS].contains(last);
    let above = own.rsplit_once('/').filter(ours).map(|(above, _)| above);
    Some(above.map_or(own.clone(), str::to_owned))
}

/// What the groups of all generations of a child have in common, of one that [`lent`] has given.
#[cfg(feature = "full")]
pub fn child_of(name: &str) -> &str {
    let own = format!("/{}", std::env::var("WOODWARD_GENERATION").unwrap_or_default());
    match name.rsplit_once(MADE_FOR) {
        Some((child, number)) if !number.contains('/') => child,
        // The first release's.
        _ => name.strip_suffix(&own).unwrap_or(name),
    }
}

/// Whether somebody is in a group that was made below what [`lend`] gave. `None`: nothing was lent.
#[cfg(feature = "full")]
pub fn has_guests() -> Option<bool> {
    let dir = mounted(&lent()?)?;
    let below = fs::read_dir(&dir).ok()?.flatten().filter(|e| e.file_type().is_ok_and(|t| t.is_dir()));
    let below = below.filter(|entry| entry.file_name() != AGAIN && entry.file_name() != OF_COMMANDS);
    let (aside, guests): (Vec<_>, Vec<_>) = below.partition(|entry| entry.file_name() == ASIDE);
    (!aside.is_empty()).then(|| guests.iter().any(|entry| !Group::new(entry.path()).is_empty()))
}

/// Waits for the end of a process, and kills everything in the group of this one, itself too.
#[cfg(feature = "full")]
pub fn kill_with(pid: i32) {
    // With those beside it: a container is not in the group of who stands for it.
    let group = lent().and_then(|name| Some(mounted(&name)?.join("cgroup.kill")));
    while !super::process_tree::ends_within(pid, Duration::from_secs(3600)) {}
    let _ = group.map(|kill| fs::write(kill, "1"));
}

/// Removes what an engine has left in the hierarchies of version 1 below and at this name.
#[cfg(feature = "full")]
pub fn clear_v1(name: &str) {
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let old =
        mounts.lines().filter(|line| line.contains(" - cgroup ")).filter_map(|line| line.split(' ').nth(4));
    for dir in old.map(|mount| Path::new(mount).join(name.trim_start_matches('/'))) {
        for below in fs::read_dir(&dir).into_iter().flatten().flatten() {
            let _ = fs::remove_dir(below.path());
        }
        // And those of woodward above it that nobody is in.
        let ours = |dir: &&Path| dir.to_string_lossy().contains("/woodward-");
        let _ = dir.ancestors().take_while(ours).try_for_each(fs::remove_dir);
    }
}

/// The directory of the group that this process itself is in.
pub(super) fn own_directory() -> Option<PathBuf> {
    mounted(&group_of("self")?)
}

/// The directory of a group of the v2 hierarchy.
fn mounted(group: &str) -> Option<PathBuf> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    mounts.lines().find_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        let mut fields = before.split(' ').skip(3);
        let (root, at) = (fields.next()?, fields.next()?);
        // Mounted is the part of the hierarchy below `root`.
        let below = Path::new(group).strip_prefix(root).ok()?;
        after.starts_with("cgroup2 ").then(|| Path::new(at).join(below))
    })
}

/// How deep a directory is in the v2 hierarchy; its root, as this process sees it, is 0.
#[cfg(feature = "full")]
pub(super) fn level(directory: &Path) -> Option<u32> {
    let mounts = fs::read_to_string("/proc/self/mountinfo").ok()?;
    let depth = |path: &Path| path.iter().filter(|part| *part != "/").count();
    let levels = mounts.lines().filter_map(|line| {
        let (before, after) = line.split_once(" - ")?;
        let mut fields = before.split(' ').skip(3);
        let (root, at) = (Path::new(fields.next()?), Path::new(fields.next()?));
        let below = directory.strip_prefix(at).ok()?;
        let inside = after.starts_with("cgroup2 ") && !root.starts_with("/..");
        inside.then(|| (depth(at), depth(root) + depth(below)))
    });
    // The innermost mount is the one that is seen.
    levels.max().map(|(_, level)| level as u32)
}

/// What `/proc/PID/cgroup` says of the v2 hierarchy.
pub(super) fn group_of(pid: &str) -> Option<String> {
    let groups = fs::read_to_string(format!("/proc/{pid}/cgroup")).ok()?;
    groups
        .lines()
        .find_map(|line| line.strip_prefix("0::"))
        .map(|group| group.trim_end_matches(" (deleted)").to_owned())
}

/// The kernel's own files all have a dot in their names.
pub(super) fn escape(id: &str) -> String {
    if id.contains('.') || id.starts_with('_') { format!("_{id}") } else { id.to_owned() }
}

fn last(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// The groups of a child.
#[derive(Default)]
struct Made {
    /// For which generations.
    numbers: Vec<u64>,
    /// There is a directory for all of them, as the first release has it.
    as_first_release: bool,
}

/// The groups of all children in a directory.
fn made_in(dir: &Path) -> HashMap<String, Made> {
    let mut found: HashMap<String, Made> = HashMap::new();
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        let name = entry.file_name();
        let Some(name) = name.to_str() else { continue };
        match name.rsplit_once(MADE_FOR).map(|(id, number)| (id, number.parse())) {
            Some((id, Ok(number))) => found.entry(id.to_owned()).or_default().numbers.push(number),
            // The kernel's own files have a dot in their names.
            _ if !name.contains('.') || name.starts_with('_') => {
                found.entry(name.to_owned()).or_default().as_first_release = true;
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
    fn no_child_can_be_taken_for_a_file_of_the_kernel() {
        for id in ["naming", "cgroup.procs", "_x", "..", "memory.max", "a.b"] {
            assert_eq!(unescape(&escape(id)), id);
        }
        assert_eq!(escape("cgroup.procs"), "_cgroup.procs");
        assert_eq!(escape(".."), "_..");
    }

    #[test]
    fn who_was_left_alone_by_right_is_so_only_as_long_as_the_right_stands() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let mut marks = Vec::new();
        for (name, by_right) in [("alone", false), ("bound", true)] {
            let group = Group::new(dir.path().join(name));
            fs::create_dir(group.directory()).expect("made");
            assert!(!group.is_left_alone());
            group.leave_alone(by_right);
            assert!(group.is_left_alone());
            let below = fs::read_dir(group.directory()).expect("made").flatten();
            marks.extend(below.map(|entry| Group::new(entry.path())));
            fs::write(group.directory().join("cgroup.events"), "populated 1\n").expect("written");
        }
        let found = |stands: bool| {
            let groups = left_alone(&marks, |group| stands && group.directory().ends_with("bound"));
            groups.iter().map(|group| group.directory().ends_with("bound")).collect::<Vec<_>>()
        };
        assert_eq!((found(true), found(false)), (vec![false, true], vec![false]));
    }

    #[tokio::test]
    async fn a_group_that_cannot_be_looked_at_counts_as_empty_only_when_it_is_gone() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let group = Group::new(dir.path().to_owned());
        let events = dir.path().join("cgroup.events");
        // Cannot be opened by anybody, as any file without a free descriptor.
        std::os::unix::fs::symlink("cgroup.events", &events).expect("a link can be made");
        assert!(!group.is_empty());
        let emptied = group.emptied(false);
        tokio::pin!(emptied);
        assert!(
            tokio::time::timeout(LOOK_AGAIN * 2, &mut emptied).await.is_err(),
            "nobody knows who is left"
        );
        fs::remove_file(&events).expect("the link can be removed");
        assert!(group.is_empty());
        emptied.await;
    }
}
