//! The resource limits of a service, and this host's support for them.
//!
//! The limits are enforced by cgroup controllers. Depending on the host, a controller is in the
//! unified cgroup v2 hierarchy, in its own cgroup v1 hierarchy, or unavailable. `check` reports
//! each limit that cannot be enforced, and what applies instead.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::{Resource, WorkerPlan};
use crate::util::mounts::{self, Mount};
use crate::util::values::quantities;

/// The cgroup limits of a service. `None` means no limit.
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Resources {
    /// The memory limit in bytes, above which the kernel kills processes.
    pub memory_max: Option<u64>,
    /// The memory limit in bytes, above which the service is throttled.
    pub memory_high: Option<u64>,
    /// The relative CPU weight, from 1 to 10000. The default is 100.
    pub cpu_weight: Option<u64>,
    /// The CPU time limit, in percent of one CPU.
    pub cpu_quota: Option<u64>,
    /// The maximum number of processes and threads.
    pub tasks_max: Option<u64>,
    /// The relative I/O weight, from 1 to 10000. The default is 100.
    pub io_weight: Option<u64>,
}

/// A cgroup controller.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the kernel's names")]
pub enum Controller {
    Memory,
    Cpu,
    Pids,
    Io,
}

/// One kind of resource limit, and how it maps to cgroup files.
#[derive(Debug)]
pub struct Limit {
    /// The key in a tree file.
    pub key: &'static str,
    /// The controller that enforces the limit.
    pub controller: Controller,
    /// The cgroup v2 files that can set the limit. The first one that exists is used.
    pub v2: &'static [&'static str],
    /// The cgroup v1 files that can set the limit. The first one that exists is used.
    pub(crate) v1: &'static [&'static str],
    /// Advice that is appended to the warning on a host that lacks these files.
    pub(crate) missing_file_advice: &'static str,
}

/// All limits, in the order of the fields of [`Resources`]. A controller may lack some of its
/// files: I/O weights need BFQ or iocost, and CPU quotas need a kernel that was built with them.
pub static LIMITS: [Limit; 6] = {
    const fn limit(
        key: &'static str,
        controller: Controller,
        v2: &'static [&'static str],
        v1: &'static [&'static str],
    ) -> Limit {
        let missing_file_advice = match controller {
            Controller::Io => "; the BFQ disk scheduler supports it",
            _ => "",
        };
        Limit { key, controller, v2, v1, missing_file_advice }
    }
    [
        limit("memory_max", Controller::Memory, &["memory.max"], &["memory.limit_in_bytes"]),
        limit("memory_high", Controller::Memory, &["memory.high"], &["memory.soft_limit_in_bytes"]),
        limit("cpu_weight", Controller::Cpu, &["cpu.weight"], &["cpu.shares"]),
        limit("cpu_quota", Controller::Cpu, &["cpu.max"], &["cpu.cfs_quota_us"]),
        limit("tasks_max", Controller::Pids, &["pids.max"], &["pids.max"]),
        limit(
            "io_weight",
            Controller::Io,
            &["io.weight", "io.bfq.weight"],
            &["blkio.weight", "blkio.bfq.weight"],
        ),
    ]
};

impl Limit {
    /// Returns the name of the file that sets this limit in the cgroup `dir`, if there is one.
    pub fn file(&self, dir: &Path) -> Option<&'static str> {
        let files = if dir.join("cgroup.controllers").exists() { self.v2 } else { self.v1 };
        files.iter().copied().find(|file| dir.join(file).exists())
    }

    /// Returns whether this host has the limit's controller but no file for the limit.
    pub(crate) fn is_missing(&self) -> bool {
        static MISSING: OnceLock<[bool; 6]> = OnceLock::new();
        let missing = MISSING.get_or_init(|| LIMITS.each_ref().map(Limit::detect_missing_file));
        LIMITS.iter().zip(missing).any(|(limit, missing)| limit.key == self.key && *missing)
    }

    fn detect_missing_file(&self) -> bool {
        let (home, dir) = self.controller.location();
        if *home == Home::Nowhere {
            return false;
        }
        if self.file(dir).is_some() {
            return false;
        }
        // The root of a hierarchy lacks most files, so inspect a child cgroup, and create one if
        // there is none.
        let below = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        if let Some(group) =
            below.filter(|path| path.is_dir()).find(|path| self.controller.is_in(path))
        {
            return self.file(&group).is_none();
        }
        let probe = dir.join(format!("woodward.look-{}", std::process::id()));
        let made = fs::create_dir(&probe).is_ok();
        let missing = made && self.controller.is_in(&probe) && self.file(&probe).is_none();
        let _ = fs::remove_dir(&probe);
        missing
    }
}

/// Where a cgroup controller is available on this host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Home {
    /// In the cgroup v2 hierarchy, where this process may enable it for child cgroups.
    V2,
    /// In its own cgroup v1 hierarchy. The path is the cgroup of this process in that hierarchy.
    V1(PathBuf),
    /// The controller is not available to this process.
    Nowhere,
}

impl Controller {
    /// All controllers.
    pub const ALL: [Controller; 4] =
        [Controller::Memory, Controller::Cpu, Controller::Pids, Controller::Io];

    /// Returns the controller's name in cgroup v2.
    pub fn name(self) -> &'static str {
        match self {
            Controller::Memory => "memory",
            Controller::Cpu => "cpu",
            Controller::Pids => "pids",
            Controller::Io => "io",
        }
    }

    /// Returns the controller's name in cgroup v1.
    fn v1_name(self) -> &'static str {
        if self == Controller::Io { "blkio" } else { self.name() }
    }

    /// Returns whether the controller is available in the cgroup `group`. In cgroup v1, it is
    /// available in every cgroup of its hierarchy.
    pub fn is_in(self, group: &Path) -> bool {
        match fs::read_to_string(group.join("cgroup.controllers")) {
            Ok(has) => has.split_whitespace().any(|name| name == self.name()),
            Err(_) => group.join("cgroup.procs").exists(),
        }
    }

    /// Returns where the controller is available on this host.
    pub fn home(self) -> &'static Home {
        &self.location().0
    }

    /// Like [`Controller::home`], but also returns the directory of this process's cgroup in that
    /// hierarchy.
    fn location(self) -> &'static (Home, PathBuf) {
        static HOMES: OnceLock<[(Home, PathBuf); 4]> = OnceLock::new();
        let locate_all = || {
            let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
            let mounts = mounts::read().unwrap_or_default();
            Controller::ALL.map(|controller| locate_controller(controller, &groups, &mounts))
        };
        &HOMES.get_or_init(locate_all)[self as usize]
    }
}

/// The names of the child cgroups that hold woodward's own processes. The kernel does not allow
/// processes in a cgroup that enables controllers for its children. woodward creates the first one,
/// and systemd creates the second (`DelegateSubgroup=`).
pub const LEAVES: [&str; 2] = ["woodward.self", "woodward.main"];

/// Returns the cgroup that woodward manages, given the cgroup that it runs in, by removing a final
/// component from [`LEAVES`].
pub fn without_leaf(group: &str) -> &str {
    let above = LEAVES.iter().find_map(|leaf| group.strip_suffix(leaf)?.strip_suffix('/'));
    above.map_or(group, |above| if above.is_empty() { "/" } else { above })
}

fn locate_controller(controller: Controller, groups: &str, mounts: &[Mount]) -> (Home, PathBuf) {
    let writable = |file: &Path| nix::unistd::access(file, nix::unistd::AccessFlags::W_OK).is_ok();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':');
        let (Some(_), Some(names), Some(own)) = (fields.next(), fields.next(), fields.next())
        else {
            continue;
        };

        let own = without_leaf(own);
        let place = |is: &dyn Fn(&Mount) -> bool| {
            mounts.iter().filter(|mount| is(mount)).find_map(|mount| mount.locate(own))
        };

        if names.is_empty() {
            let Some(dir) = place(&|mount| mount.file_system == "cgroup2") else { continue };
            // The cgroup of a login shell lacks most controllers, but root can enable them in its
            // ancestors.
            let mut above =
                dir.ancestors().take_while(|dir| writable(&dir.join("cgroup.subtree_control")));
            if above.any(|dir| controller.is_in(dir)) {
                return (Home::V2, dir);
            }
        } else if names.split(',').any(|name| name == controller.v1_name()) {
            let is = |mount: &Mount| {
                mount.file_system == "cgroup"
                    && mount.super_options.split(',').any(|option| option == controller.v1_name())
            };
            if let Some(dir) = place(&is).filter(|dir| writable(dir)) {
                return (Home::V1(dir.clone()), dir);
            }
        }
    }

    (Home::Nowhere, PathBuf::new())
}

impl Resources {
    /// Returns the limit for `key` as it is written in a tree file, or `None` if it is not set.
    pub fn text(&self, key: &str) -> Option<String> {
        let number = |number: Option<u64>| number.map(|number| number.to_string());
        match key {
            "memory_max" => self.memory_max.map(quantities::show_size),
            "memory_high" => self.memory_high.map(quantities::show_size),
            "cpu_weight" => number(self.cpu_weight),
            "cpu_quota" => self.cpu_quota.map(|percent| format!("{percent}%")),
            "tasks_max" => number(self.tasks_max),
            "io_weight" => number(self.io_weight),
            _ => None,
        }
    }

    /// Returns whether no limit is set.
    pub fn is_none(&self) -> bool {
        *self == Resources::default()
    }

    /// Returns the limits that are set.
    #[doc(hidden)]
    pub fn given(&self) -> impl Iterator<Item = &'static Limit> {
        let values = [
            self.memory_max,
            self.memory_high,
            self.cpu_weight,
            self.cpu_quota,
            self.tasks_max,
            self.io_weight,
        ];
        LIMITS.iter().zip(values).filter(|(_, value)| value.is_some()).map(|(limit, _)| limit)
    }
}

/// Returns the `setrlimit(2)` limits, as (resource, soft, hard), that replace the cgroup limits
/// which this host cannot enforce.
pub(crate) fn substitutes(plan: &WorkerPlan) -> Vec<(Resource, u64, u64)> {
    let resources = &plan.resources;
    let free = |resource| !plan.identity.limits.iter().any(|(given, ..)| *given == resource);
    let mut limits = Vec::new();
    if let Some(max) = resources.memory_max
        && *Controller::Memory.home() == Home::Nowhere
        && free(Resource::Data)
    {
        limits.push((Resource::Data, max, max));
    }
    if let Some(max) = resources.tasks_max
        && *Controller::Pids.home() == Home::Nowhere
        && free(Resource::Nproc)
        && has_non_root_user(plan)
    {
        limits.push((Resource::Nproc, max, max));
    }
    limits
}

/// Returns whether the service has a `user` other than root. Per-user limits do not apply to root.
pub(crate) fn has_non_root_user(plan: &WorkerPlan) -> bool {
    plan.identity.user.as_deref().is_some_and(|user| user != "root" && user != "0")
}
