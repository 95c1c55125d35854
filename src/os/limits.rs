//! Limits of services on their control groups.
//!
//! Under version 2 the processes are in the right place from their first instruction; controllers only have to be
//! handed down from directory to directory. Under version 1 each controller has a hierarchy of its own with the same
//! paths, and a process has to be put into each: that is the stage's work.

use std::cell::LazyCell;
use std::collections::{HashMap, HashSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock, PoisonError};

use super::SpawnError;
use super::cgroup::{Cgroups, Group, escape};
use crate::plan::resources::{Controller, Home, LEAVES, LIMITS, Resources};

/// Of one woodward.
#[derive(Debug)]
pub(super) struct Limits {
    /// Name of its directories in the hierarchies of version 1.
    id: String,
    /// Of each path: keys of limits that this host has nothing for, and whether that was told.
    missing: Mutex<HashMap<String, (bool, Vec<&'static str>)>>,
    /// Hierarchies of version 1 in which this woodward has, or had, directories; filled at the first look.
    used: OnceLock<Mutex<HashSet<PathBuf>>>,
}

impl Limits {
    pub fn new(id: String) -> Limits {
        Limits { id, missing: Mutex::default(), used: OnceLock::new() }
    }

    /// Limits the PATH; its directory under version 2 must be there. The files into which each process of it has to
    /// be put.
    pub fn set(
        &self,
        group: Option<(&Cgroups, &Path)>,
        path: &str,
        resources: &Resources,
    ) -> Result<Vec<PathBuf>, SpawnError> {
        let mut enter = Vec::new();
        let mut missing = Vec::new();
        // Most groups have no controller, and then there is no limit to be taken back either.
        let is_bare = LazyCell::new(|| {
            let controllers = group.and_then(|(_, dir)| fs::read(dir.join("cgroup.controllers")).ok());
            resources.given().next().is_none()
                && controllers.is_some_and(|names| names.trim_ascii().is_empty())
        });
        for controller in Controller::ALL {
            let wanted = resources.given().any(|limit| limit.controller == controller);
            let (dir, ready) = match (controller.home(), group) {
                (Home::V1(own), _) if !wanted && !self.limits_by(own) => continue,
                (Home::V1(own), _) => {
                    let dir = self.dir(own, path);
                    if wanted {
                        self.limiting(own);
                        enter.push(dir.join("cgroup.procs"));
                        let made = fs::create_dir_all(&dir);
                        (dir, made.map_err(|e| ("cgroup".to_owned(), e)))
                    } else {
                        // One that is not there is as well. What runs in it has no limit from now on.
                        if dir.exists() && fs::remove_dir(&dir).is_err() {
                            (dir, Ok(()))
                        } else {
                            continue;
                        }
                    }
                }
                (Home::V2, Some(_)) if *is_bare => continue,
                (Home::V2, Some((cgroups, dir))) => {
                    let given = if wanted { hand_down(cgroups.root(), dir, controller) } else { Ok(()) };
                    (dir.to_owned(), given.map_err(|e| (format!("{} controller", controller.name()), e)))
                }
                (Home::V2 | Home::Nowhere, _) => {
                    missing.extend(resources.given().filter(|l| l.controller == controller).map(|l| l.key));
                    continue;
                }
            };
            let written = ready.and_then(|()| write(&dir, controller, resources, &mut missing));
            written.map_err(|(step, source)| SpawnError::Step { step, source })?;
        }
        self.note(path, missing);
        Ok(enter)
    }

    /// Whether any service was ever limited in this hierarchy: most trees never ask, and then no start looks for its directory.
    fn limits_by(&self, own: &Path) -> bool {
        self.used().lock().unwrap_or_else(PoisonError::into_inner).contains(own)
    }

    fn limiting(&self, own: &Path) {
        self.used().lock().unwrap_or_else(PoisonError::into_inner).insert(own.to_owned());
    }

    fn used(&self) -> &Mutex<HashSet<PathBuf>> {
        // An earlier daemon may have made some.
        let of_earlier = || old().filter(|own| own.join(&self.id).exists()).map(Path::to_path_buf).collect();
        self.used.get_or_init(|| Mutex::new(of_earlier()))
    }

    /// Limits of the PATH that no control group holds, as this host has none for them: their keys, once for each change.
    pub fn missing(&self, path: &str) -> Option<Vec<&'static str>> {
        let mut noted = self.missing.lock().unwrap_or_else(PoisonError::into_inner);
        let (told, keys) = noted.get_mut(path)?;
        (!std::mem::replace(told, true)).then(|| keys.clone())
    }

    fn note(&self, path: &str, missing: Vec<&'static str>) {
        let mut noted = self.missing.lock().unwrap_or_else(PoisonError::into_inner);
        if missing.is_empty() {
            noted.remove(path);
        } else if noted.get(path).is_none_or(|(_, keys)| *keys != missing) {
            noted.insert(path.to_owned(), (false, missing));
        }
    }

    /// How many processes of the PATH the kernel has killed for want of memory.
    pub fn killed(&self, (home, before): (Option<PathBuf>, u64), path: &str) -> Option<u64> {
        match Controller::Memory.home() {
            Home::V1(own) => killed(&self.dir(own, path).join("memory.oom_control")),
            Home::V2 => Some(before + killed(&home?.join("memory.events"))?),
            Home::Nowhere => None,
        }
    }

    /// The PATH is no more.
    pub fn forget(&self, path: &str) {
        self.note(path, Vec::new());
        for own in old() {
            let _ = fs::remove_dir(self.dir(own, path));
        }
    }

    /// Nothing of this woodward is left.
    pub fn clear(&self) {
        for own in old() {
            remove_all(&own.join(&self.id));
        }
    }

    fn dir(&self, own: &Path, path: &str) -> PathBuf {
        let mut dir = own.join(&self.id);
        dir.extend(path.split('/').map(escape));
        dir
    }
}

/// How many processes were killed for want of memory in a group that nobody uses any more.
pub(super) fn starved_in(home: &Path) -> Option<u64> {
    matches!(Controller::Memory.home(), Home::V2).then(|| killed(&home.join("memory.events")))?
}

fn killed(file: &Path) -> Option<u64> {
    let text = fs::read_to_string(file).ok()?;
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
}

fn old() -> impl Iterator<Item = &'static Path> {
    Controller::ALL.into_iter().filter_map(|controller| match controller.home() {
        Home::V1(own) => Some(own.as_path()),
        _ => None,
    })
}

fn remove_all(dir: &Path) {
    for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_all(&entry.path());
        }
    }
    let _ = fs::remove_dir(dir);
}

type Failed = (String, io::Error);

/// Writes all limits of a controller; those that this host has no file for go to `missing`, if they are wanted.
fn write(
    dir: &Path,
    controller: Controller,
    resources: &Resources,
    missing: &mut Vec<&'static str>,
) -> Result<(), Failed> {
    if !controller.is_in(dir) {
        return Ok(());
    }
    for limit in LIMITS.iter().filter(|limit| limit.controller == controller) {
        match limit.file(dir) {
            Some(file) => {
                let value = value(file, resources);
                fs::write(dir.join(file), &value).map_err(|e| (format!("{file} {value}"), e))?;
            }
            None if resources.given().any(|given| given.key == limit.key) => missing.push(limit.key),
            None => {}
        }
    }
    Ok(())
}

/// Gives the group `to` the limits that `from` has, as far as there are controllers for them.
pub(super) fn copy(from: &Path, to: &Path) {
    for limit in &LIMITS {
        if let Some(file) = limit.file(from)
            && let Ok(text) = fs::read_to_string(from.join(file))
        {
            // The first line is for all disks.
            let _ = fs::write(to.join(file), text.lines().next().unwrap_or_default());
        }
    }
}

/// Microseconds out of 100 000, the kernel's own period.
fn quota(percent: u64) -> u64 {
    (percent * 1000).max(1000)
}

/// What is written to a file; without a limit, what everybody has.
fn value(file: &str, resources: &Resources) -> String {
    let or = |limit: Option<u64>, none: &str| limit.map_or_else(|| none.to_owned(), |n| n.to_string());
    let io_weight = resources.io_weight.unwrap_or(100);
    match file {
        "memory.max" => or(resources.memory_max, "max"),
        "memory.high" => or(resources.memory_high, "max"),
        "memory.limit_in_bytes" => or(resources.memory_max, "-1"),
        "memory.soft_limit_in_bytes" => or(resources.memory_high, "-1"),
        "cpu.weight" => resources.cpu_weight.unwrap_or(100).to_string(),
        // systemd's conversion: 100 is 1024 shares.
        "cpu.shares" => (resources.cpu_weight.unwrap_or(100) * 1024 / 100).clamp(2, 262_144).to_string(),
        "cpu.max" => format!("{} 100000", or(resources.cpu_quota.map(quota), "max")),
        "cpu.cfs_quota_us" => or(resources.cpu_quota.map(quota), "-1"),
        "pids.max" => or(resources.tasks_max, "max"),
        // Blocks of version 1 weigh 10 to 1000, and 500 is what everybody has.
        "blkio.weight" => (io_weight * 5).clamp(10, 1000).to_string(),
        "io.bfq.weight" | "blkio.bfq.weight" => io_weight.clamp(1, 1000).to_string(),
        _ => io_weight.to_string(),
    }
}

/// Makes a controller available in `dir`: each directory above hands it down to those in it, from the first that has it on.
///
/// A unit with `Delegate=` has all controllers in its own group. In a login session they may be missing there; root takes
/// them from further above, so a tree finds the same wherever it is run.
fn hand_down(root: &Path, dir: &Path, controller: Controller) -> io::Result<()> {
    let own = root.parent().unwrap_or(root);
    let lacking = dir.ancestors().take_while(|dir| !controller.is_in(dir)).count();
    let above: Vec<&Path> = dir.ancestors().skip(1).take(lacking).collect();
    for above in above.into_iter().rev() {
        let give = || fs::write(above.join("cgroup.subtree_control"), format!("+{}", controller.name()));
        match give() {
            Err(e) if e.raw_os_error() == Some(libc::EBUSY) && above == own => {
                step_aside(own)?;
                give()?;
            }
            other => other?,
        }
    }
    Ok(())
}

/// A group that hands controllers down has no processes of its own (cgroup-v2.rst, "No Internal Process Constraint"): all
/// that are in woodward's go into a leaf of it. Beside keeper and daemon that is whoever started them: a login shell, or
/// the first process of a container.
fn step_aside(own: &Path) -> io::Result<()> {
    let leaf = own.join(LEAVES[0]);
    match fs::create_dir(&leaf) {
        Err(e) if e.kind() != io::ErrorKind::AlreadyExists => return Err(e),
        _ => {}
    }
    // Once more for those that were forked meanwhile. A 0 is a process that is not seen from this namespace.
    for _ in 0..100 {
        let text = fs::read_to_string(own.join("cgroup.procs"))?;
        let processes: Vec<&str> = text.lines().filter(|pid| *pid != "0").collect();
        if processes.is_empty() {
            break;
        }
        for process in processes {
            match fs::write(leaf.join("cgroup.procs"), process) {
                Err(e) if e.raw_os_error() != Some(libc::ESRCH) => return Err(e),
                _ => {}
            }
        }
    }
    Ok(())
}

/// Makes woodward's own group able to have processes, after the death of a keeper whose services live on.
///
/// systemd puts the next main process into the unit's own group, which the kernel refuses as long as that hands
/// controllers down. Only from 254 on it can be told another one (`DelegateSubgroup=`), and services in a group outside the
/// unit would be neither limited nor killed with it. So, before the next start, all groups below let go of their
/// controllers; the next daemon hands them down again and limits what it takes over.
pub(super) fn make_room(cgroups: &Cgroups) {
    let Some(own) = cgroups.root().parent() else { return };
    if own.join(LEAVES[1]).exists() {
        return;
    }
    let all = cgroups.all();
    for dir in all.iter().rev().map(Group::directory).chain([own]) {
        let file = dir.join("cgroup.subtree_control");
        let given = fs::read_to_string(&file).unwrap_or_default();
        for controller in given.split_whitespace() {
            let _ = fs::write(&file, format!("-{controller}"));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_without_a_file_is_missing_and_the_others_hold() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let dir = dir.path();
        // What a group of version 1 has, on a kernel without quotas and with BFQ.
        for file in ["cgroup.procs", "cpu.shares", "blkio.bfq.weight"] {
            fs::write(dir.join(file), "").expect("written");
        }
        let resources = Resources {
            cpu_weight: Some(200),
            cpu_quota: Some(50),
            io_weight: Some(50),
            ..Resources::default()
        };
        let mut missing = Vec::new();
        for controller in [Controller::Cpu, Controller::Io] {
            write(dir, controller, &resources, &mut missing).expect("what is there can be written");
        }
        assert_eq!(missing, ["cpu_quota"]);
        let read = |file: &str| fs::read_to_string(dir.join(file)).expect("read");
        assert_eq!((read("cpu.shares").as_str(), read("blkio.bfq.weight").as_str()), ("2048", "50"));
        assert!(!dir.join("cpu.cfs_quota_us").exists());

        let other = tempfile::tempdir().expect("a directory can be made");
        fs::write(dir.join("blkio.bfq.weight"), "50\n8:0 70\n").expect("written");
        copy(dir, other.path());
        let read = |file: &str| fs::read_to_string(other.path().join(file)).expect("copied");
        assert_eq!((read("cpu.shares").as_str(), read("blkio.bfq.weight").as_str()), ("2048", "50"));

        let limits = Limits::new("t".to_owned());
        limits.note("t/s", missing.clone());
        assert_eq!(limits.missing("t/s"), Some(missing.clone()));
        limits.note("t/s", missing);
        assert_eq!(limits.missing("t/s"), None, "once is enough");
    }
}
