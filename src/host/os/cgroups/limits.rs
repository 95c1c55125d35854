//! Applies the resource limits of services to their cgroups.
//!
//! With cgroup v2, a process is in the right cgroup from its first instruction. The controllers
//! only have to be enabled in each directory on the way down.
//!
//! With cgroup v1, each controller has its own hierarchy with the same paths. A process has to be
//! moved into each one, which the stage does.

use std::cell::LazyCell;
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, OnceLock};

use tokio::sync::watch;
use woodward_model::plan::resources::{Controller, Home, LEAVES, LIMITS, Resources};
use woodward_model::util::atomic_file::create_public_directory;
use woodward_model::util::sync::Locked;

use super::cgroup::{Cgroups, Group, escape};
use super::oom_watch::OomWatch;
use super::own_cgroup::{self, SharedService};
use crate::os::SpawnError;

/// The resource limit state of one woodward instance.
#[derive(Debug)]
pub(in crate::os) struct Limits {
    /// The name of this instance's directory in the v1 hierarchies.
    id: String,
    /// For each service: whether its unenforceable limits have been reported, and their keys.
    missing: Mutex<HashMap<String, (bool, Vec<&'static str>)>>,
    /// The v1 hierarchies in which this instance has or had directories. Initialized on first use.
    used: OnceLock<Mutex<HashSet<PathBuf>>>,
    /// The service in whose cgroup a controller could not be enabled.
    shared_service: Mutex<Option<SharedService>>,
    oom_watch: OomWatch,
}

impl Limits {
    pub fn new(id: String) -> Limits {
        Limits {
            id,
            missing: Mutex::default(),
            used: OnceLock::new(),
            shared_service: Mutex::default(),
            oom_watch: OomWatch::default(),
        }
    }

    /// Applies the limits of the service at `path`. With cgroup v2, its directory must already
    /// exist.
    ///
    /// Returns the `cgroup.procs` files of the v1 cgroups that the service's processes must be
    /// moved into.
    pub fn set(
        &self,
        group: Option<(&Cgroups, &Path)>,
        path: &str,
        resources: &Resources,
    ) -> Result<Vec<PathBuf>, SpawnError> {
        let mut enter = Vec::new();
        let mut missing = Vec::new();
        // Most cgroups have no controllers, and then there is no old limit to remove either.
        let is_bare = LazyCell::new(|| {
            let controllers =
                group.and_then(|(_, dir)| fs::read(dir.join("cgroup.controllers")).ok());
            resources.given().next().is_none()
                && controllers.is_some_and(|names| names.trim_ascii().is_empty())
        });

        let keys_of = |controller: Controller| {
            resources
                .given()
                .filter(move |limit| limit.controller == controller)
                .map(|limit| limit.key)
        };

        for controller in Controller::ALL {
            let wanted = resources.given().any(|limit| limit.controller == controller);
            let (dir, ready) = match (controller.home(), group) {
                (Home::V1(own), _) if !wanted && !self.uses_hierarchy(own) => continue,
                (Home::V1(own), _) => {
                    let dir = self.dir(own, path);
                    if wanted {
                        self.mark_hierarchy_used(own);
                        enter.push(dir.join("cgroup.procs"));
                        let made = create_public_directory(&dir);
                        (dir, made.map_err(|e| ("cgroup".to_owned(), e)))
                    } else {
                        // Remove the unneeded cgroup. If it still has processes, reset its limits
                        // instead.
                        if dir.exists() && fs::remove_dir(&dir).is_err() {
                            (dir, Ok(()))
                        } else {
                            continue;
                        }
                    }
                }
                (Home::V2, Some(_)) if *is_bare => continue,
                (Home::V2, Some((cgroups, dir))) => {
                    let given = if wanted {
                        enable_controller(cgroups.root(), dir, controller)
                    } else {
                        Ok(Ok(()))
                    };
                    if let Ok(Err(service)) = given {
                        *self.shared_service.locked() = Some(service);
                        missing.extend(keys_of(controller));
                        continue;
                    }
                    let given = given.map(drop);
                    (
                        dir.to_owned(),
                        given.map_err(|e| (format!("{} controller", controller.name()), e)),
                    )
                }
                (Home::V2 | Home::Nowhere, _) => {
                    missing.extend(keys_of(controller));
                    continue;
                }
            };

            let written =
                ready.and_then(|()| write_limits(&dir, controller, resources, &mut missing));
            written.map_err(|(step, source)| SpawnError::Step { step, source })?;
        }

        self.set_unenforced(path, missing);
        Ok(enter)
    }

    /// Reads back those limits of a service that are in `keys`. `home` is its directory in cgroup
    /// v2.
    pub fn check(
        &self,
        home: Option<&Path>,
        path: &str,
        resources: &Resources,
        keys: &[&str],
    ) -> Result<(), String> {
        for limit in resources.given().filter(|limit| keys.contains(&limit.key)) {
            let dir = match limit.controller.home() {
                Home::V1(own) => Some(self.dir(own, path)),
                Home::V2 => home.map(Path::to_owned),
                Home::Nowhere => None,
            };
            let Some((file, dir)) = dir.and_then(|dir| Some((limit.file(&dir)?, dir))) else {
                let no_file = || format!("this host has no cgroup file for {}", limit.key);
                return Err(self
                    .shared_service()
                    .map_or_else(no_file, |service| service.explanation()));
            };
            let found =
                fs::read_to_string(dir.join(file)).map_err(|error| format!("{file}: {error}"))?;
            let found = found.lines().next().unwrap_or_default();
            let written = file_value(file, resources);
            if !is_same_value(file, found, &written) {
                return Err(format!("{file} is {found} instead of {written}"));
            }
        }
        Ok(())
    }

    /// Returns whether any service has ever had a limit in this v1 hierarchy. Most trees have none,
    /// so starts can skip the lookup.
    fn uses_hierarchy(&self, own: &Path) -> bool {
        self.used().locked().contains(own)
    }

    fn mark_hierarchy_used(&self, own: &Path) {
        self.used().locked().insert(own.to_owned());
    }

    fn used(&self) -> &Mutex<HashSet<PathBuf>> {
        // An earlier daemon may have created directories.
        let of_earlier = || {
            v1_hierarchies()
                .filter(|own| own.join(&self.id).exists())
                .map(Path::to_path_buf)
                .collect()
        };
        self.used.get_or_init(|| Mutex::new(of_earlier()))
    }

    /// Returns the keys of the service's limits that this host cannot enforce. Each change is
    /// returned only once.
    pub fn take_unenforced(&self, path: &str) -> Option<Vec<&'static str>> {
        let mut noted = self.missing.locked();
        let (is_reported, keys) = noted.get_mut(path)?;
        if *is_reported {
            return None;
        }
        *is_reported = true;
        Some(keys.clone())
    }

    /// Returns the keys of the limits that are not enforced, by the path of their service.
    pub fn unenforced(&self) -> BTreeMap<String, Vec<&'static str>> {
        self.missing.locked().iter().map(|(path, (_, keys))| (path.clone(), keys.clone())).collect()
    }

    /// Returns why limits are not enforced.
    pub fn why_unenforced(&self) -> String {
        match self.shared_service() {
            Some(service) => service.explanation(),
            None => "this host has no cgroup controller for enforcement".to_owned(),
        }
    }

    /// Returns the service whose cgroup has kept a limit from being enforced.
    fn shared_service(&self) -> Option<SharedService> {
        self.shared_service.locked().clone()
    }

    fn set_unenforced(&self, path: &str, missing: Vec<&'static str>) {
        let mut noted = self.missing.locked();
        if missing.is_empty() {
            noted.remove(path);
        } else if noted.get(path).is_none_or(|(_, keys)| *keys != missing) {
            noted.insert(path.to_owned(), (false, missing));
        }
    }

    /// Returns the number of the service's processes that the OOM killer has killed.
    pub fn oom_kills(&self, (home, before): (Option<PathBuf>, u64), path: &str) -> Option<u64> {
        match Controller::Memory.home() {
            Home::V1(own) => read_oom_kills(&self.dir(own, path).join("memory.oom_control")),
            Home::V2 => Some(before + read_oom_kills(&home?.join("memory.events"))?),
            Home::Nowhere => None,
        }
    }

    /// Returns a receiver that changes shortly after the OOM killer may have killed a process of
    /// the service.
    pub fn watch_oom_kills(
        &self,
        cgroups: Option<&Cgroups>,
        path: &str,
    ) -> Option<watch::Receiver<()>> {
        match Controller::Memory.home() {
            Home::V1(own) => self.oom_watch.watch_v1(&self.dir(own, path)).ok(),
            Home::V2 => self.oom_watch.watch_v2(cgroups?.root()).ok(),
            Home::Nowhere => None,
        }
    }

    /// Returns the service's cgroup in the v1 hierarchy of a controller. It exists only if the
    /// service has such a limit.
    #[cfg(feature = "full")]
    pub fn v1_dir(&self, controller: Controller, path: &str) -> Option<PathBuf> {
        match controller.home() {
            Home::V1(own) if self.uses_hierarchy(own) => Some(self.dir(own, path)),
            _ => None,
        }
    }

    /// Removes the state and the v1 cgroups of a service that no longer exists.
    pub fn forget(&self, path: &str) {
        self.set_unenforced(path, Vec::new());
        for own in v1_hierarchies() {
            let dir = self.dir(own, path);
            let _ = fs::remove_dir(&dir);
            self.oom_watch.forget(&dir);
        }
    }

    /// Removes all v1 cgroups of this instance.
    pub fn clear(&self) {
        for own in v1_hierarchies() {
            remove_all(&own.join(&self.id));
        }
    }

    fn dir(&self, own: &Path, path: &str) -> PathBuf {
        let mut dir = own.join(&self.id);
        dir.extend(path.split('/').map(escape));
        dir
    }
}

/// Returns the OOM kill count of a v2 cgroup that is no longer in use.
pub(in crate::os) fn oom_kills_in(home: &Path) -> Option<u64> {
    match Controller::Memory.home() {
        Home::V2 => read_oom_kills(&home.join("memory.events")),
        Home::V1(_) | Home::Nowhere => None,
    }
}

pub(super) fn read_oom_kills(file: &Path) -> Option<u64> {
    parse_oom_kills(&fs::read_to_string(file).ok()?)
}

pub(super) fn parse_oom_kills(text: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.trim().parse().ok())
}

fn v1_hierarchies() -> impl Iterator<Item = &'static Path> {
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

type StepError = (String, io::Error);

/// Writes all limits of one controller. Configured limits for which this host has no file are added
/// to `missing`.
fn write_limits(
    dir: &Path,
    controller: Controller,
    resources: &Resources,
    missing: &mut Vec<&'static str>,
) -> Result<(), StepError> {
    if !controller.is_in(dir) {
        return Ok(());
    }
    for limit in LIMITS.iter().filter(|limit| limit.controller == controller) {
        match limit.file(dir) {
            Some(file) => {
                let value = file_value(file, resources);
                fs::write(dir.join(file), &value).map_err(|e| (format!("{file} {value}"), e))?;
            }
            None if resources.given().any(|given| given.key == limit.key) => {
                missing.push(limit.key)
            }
            None => {}
        }
    }
    Ok(())
}

impl SpawnError {
    /// Returns whether cgroup v1 has refused a memory limit because the cgroup uses more than that.
    pub fn is_below_memory_use(&self) -> bool {
        matches!(self, SpawnError::Step { step, source }
            if step.starts_with("memory.limit_in_bytes") && source.raw_os_error() == Some(libc::EBUSY))
    }
}

/// Returns whether the first line of a cgroup file has the value that was written to it.
fn is_same_value(file: &str, found: &str, written: &str) -> bool {
    /// The largest page size. Linux rounds a memory limit down to whole pages.
    const PAGE: u64 = 256 << 10;
    let found = found.strip_prefix("default ").unwrap_or(found);
    match (file.starts_with("memory."), written.parse::<u64>()) {
        // A limit beyond what Linux can count is stored as no limit.
        (true, Ok(bytes)) if bytes >= 1 << 62 => true,
        (true, Ok(bytes)) => found.parse::<u64>().is_ok_and(|found| found.abs_diff(bytes) < PAGE),
        _ => found == written,
    }
}

/// Converts a percentage to microseconds per 100 ms, the kernel's default period.
fn quota(percent: u64) -> u64 {
    (percent * 1000).max(1000)
}

/// Returns the value to write to a cgroup file. Without a limit, that is the kernel's default.
fn file_value(file: &str, resources: &Resources) -> String {
    let or =
        |limit: Option<u64>, none: &str| limit.map_or_else(|| none.to_owned(), |n| n.to_string());
    let io_weight = resources.io_weight.unwrap_or(100);
    match file {
        "memory.max" => or(resources.memory_max, "max"),
        "memory.high" => or(resources.memory_high, "max"),
        "memory.limit_in_bytes" => or(resources.memory_max, "-1"),
        "memory.soft_limit_in_bytes" => or(resources.memory_high, "-1"),
        "cpu.weight" => resources.cpu_weight.unwrap_or(100).to_string(),
        // This is systemd's conversion: a weight of 100 is 1024 shares.
        "cpu.shares" => {
            (resources.cpu_weight.unwrap_or(100) * 1024 / 100).clamp(2, 262_144).to_string()
        }
        "cpu.max" => format!("{} 100000", or(resources.cpu_quota.map(quota), "max")),
        "cpu.cfs_quota_us" => or(resources.cpu_quota.map(quota), "-1"),
        "pids.max" => or(resources.tasks_max, "max"),
        // In cgroup v1, block I/O weights range from 10 to 1000, with a default of 500.
        "blkio.weight" => (io_weight * 5).clamp(10, 1000).to_string(),
        "io.bfq.weight" | "blkio.bfq.weight" => io_weight.clamp(1, 1000).to_string(),
        _ => io_weight.to_string(),
    }
}

/// Makes a controller available in `dir`, by enabling it in each ancestor from the nearest one that
/// already has it.
///
/// A unit with `Delegate=` has all controllers in its own cgroup. A login session may lack them.
/// Root can then enable them further up, so that a tree behaves the same wherever it runs.
///
/// The inner error is the service whose cgroup is in the way.
fn enable_controller(
    root: &Path,
    dir: &Path,
    controller: Controller,
) -> io::Result<Result<(), SharedService>> {
    let own = root.parent().unwrap_or(root);
    let lacking = dir.ancestors().take_while(|dir| !controller.is_in(dir)).count();
    let above: Vec<&Path> = dir.ancestors().skip(1).take(lacking).collect();

    // Linux would accept `cpu` and `pids` beside processes, but then allow only threads in the
    // cgroups below.
    if above.contains(&own)
        && let Err(service) = own_cgroup::vacate(own)?
    {
        return Ok(Err(service));
    }
    for above in above.into_iter().rev() {
        fs::write(above.join("cgroup.subtree_control"), format!("+{}", controller.name()))?;
    }
    Ok(Ok(()))
}

/// Lets woodward's own cgroup accept processes again, after a keeper has died while its services
/// keep running.
///
/// systemd starts the next main process in the unit's own cgroup. The kernel refuses that while the
/// cgroup has controllers enabled for its children. Only systemd 254 and later can use a subgroup
/// instead (`DelegateSubgroup=`). Moving the services out of the unit is not an option, because
/// they would be neither limited nor killed with it.
///
/// So this disables the controllers in all cgroups. The next daemon enables them again and
/// reapplies the limits of the services that it adopts.
pub(in crate::os) fn disable_controllers(cgroups: &Cgroups) {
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
    fn an_unsupported_limit_is_reported_and_the_others_are_applied() {
        let dir = tempfile::tempdir().expect("a directory can be made");
        let dir = dir.path();
        // These are the files of a v1 cgroup on a kernel with BFQ and without CPU quotas.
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
            write_limits(dir, controller, &resources, &mut missing)
                .expect("what is there can be written");
        }
        assert_eq!(missing, ["cpu_quota"]);
        let read = |file: &str| fs::read_to_string(dir.join(file)).expect("read");
        assert_eq!(
            (read("cpu.shares").as_str(), read("blkio.bfq.weight").as_str()),
            ("2048", "50")
        );
        assert!(!dir.join("cpu.cfs_quota_us").exists());

        let limits = Limits::new("t".to_owned());
        limits.set_unenforced("t/s", missing.clone());
        assert_eq!(limits.take_unenforced("t/s"), Some(missing.clone()));
        limits.set_unenforced("t/s", missing);
        assert_eq!(limits.take_unenforced("t/s"), None, "once is enough");
    }
}
