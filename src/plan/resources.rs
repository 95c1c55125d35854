//! What a service may use of the machine, and what this host can do about it.
//!
//! Limits belong to control groups. Where a *controller* is, depends on the host: in the one hierarchy of version 2, in
//! a hierarchy of its own (version 1), or nowhere. What cannot be honoured is said by `check`, with what holds instead.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::OnceLock;

use super::{Resource, WorkerPlan};
use crate::diagnostic::quantities;

/// Limits of a control group; `None`: none.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Resources {
    /// Bytes; beyond them the kernel kills.
    pub memory_max: Option<u64>,
    /// Bytes; beyond them it is slowed down.
    pub memory_high: Option<u64>,
    /// 1 to 10000, 100 is what everybody has.
    pub cpu_weight: Option<u64>,
    /// Percent of one processor.
    pub cpu_quota: Option<u64>,
    /// Processes and threads.
    pub tasks_max: Option<u64>,
    /// 1 to 10000, 100 is what everybody has.
    pub io_weight: Option<u64>,
}

/// What limits are made of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(missing_docs, reason = "the kernel's names")]
pub enum Controller {
    Memory,
    Cpu,
    Pids,
    Io,
}

/// A limit, by its key in a tree file.
#[derive(Debug)]
pub struct Limit {
    /// The key.
    pub key: &'static str,
    /// What holds it.
    pub controller: Controller,
    /// The file of a control group it is written to, in version 2; where there are several, the first that is there.
    pub v2: &'static [&'static str],
    /// The same in version 1.
    pub v1: &'static [&'static str],
    /// What a host that lacks them would need.
    pub(crate) needs: &'static str,
}

/// All limits, in the order of [`Resources`]. A controller may be there without some of its files: weights of disks need BFQ or iocost, quotas a kernel
/// that was built with them.
pub static LIMITS: [Limit; 6] = {
    const fn limit(
        key: &'static str,
        controller: Controller,
        v2: &'static [&'static str],
        v1: &'static [&'static str],
    ) -> Limit {
        let needs = match controller {
            Controller::Io => "; the BFQ disk scheduler supports it",
            _ => "",
        };
        Limit { key, controller, v2, v1, needs }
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
    /// Its file in this directory.
    pub fn file(&self, dir: &Path) -> Option<&'static str> {
        let files = if dir.join("cgroup.controllers").exists() { self.v2 } else { self.v1 };
        files.iter().copied().find(|file| dir.join(file).exists())
    }

    /// Has this host no file for it, although its controller is there?
    pub(crate) fn is_missing(&self) -> bool {
        static MISSING: OnceLock<[bool; 6]> = OnceLock::new();
        let missing = MISSING.get_or_init(|| LIMITS.each_ref().map(Limit::look));
        LIMITS.iter().zip(missing).any(|(limit, missing)| limit.key == self.key && *missing)
    }

    fn look(&self) -> bool {
        let (home, dir) = self.controller.place();
        if *home == Home::Nowhere {
            return false;
        }
        if self.file(dir).is_some() {
            return false;
        }
        // The root of a hierarchy lacks most files, so a group below it is looked at; if there is none, one is made.
        let below = fs::read_dir(dir).into_iter().flatten().flatten().map(|entry| entry.path());
        if let Some(group) = below.filter(|path| path.is_dir()).find(|path| self.controller.is_in(path)) {
            return self.file(&group).is_none();
        }
        let probe = dir.join(format!("woodward.look-{}", std::process::id()));
        let made = fs::create_dir(&probe).is_ok();
        let missing = made && self.controller.is_in(&probe) && self.file(&probe).is_none();
        let _ = fs::remove_dir(&probe);
        missing
    }
}

/// Where a controller is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Home {
    /// In the hierarchy of version 2, in which this process may hand it down.
    V2,
    /// In a hierarchy of its own: the directory of this process there.
    V1(PathBuf),
    /// Nowhere.
    Nowhere,
}

impl Controller {
    /// All of them.
    pub const ALL: [Controller; 4] = [Controller::Memory, Controller::Cpu, Controller::Pids, Controller::Io];

    /// Its name in version 2.
    pub fn name(self) -> &'static str {
        match self {
            Controller::Memory => "memory",
            Controller::Cpu => "cpu",
            Controller::Pids => "pids",
            Controller::Io => "io",
        }
    }

    /// Its name in version 1.
    fn old_name(self) -> &'static str {
        if self == Controller::Io { "blkio" } else { self.name() }
    }

    /// Has this group it? Under version 1 all groups of its hierarchy do.
    pub fn is_in(self, group: &Path) -> bool {
        match fs::read_to_string(group.join("cgroup.controllers")) {
            Ok(has) => has.split_whitespace().any(|name| name == self.name()),
            Err(_) => group.join("cgroup.procs").exists(),
        }
    }

    /// Where it is on this host.
    pub fn home(self) -> &'static Home {
        &self.place().0
    }

    /// The same, with the directory of this process there.
    fn place(self) -> &'static (Home, PathBuf) {
        static HOMES: OnceLock<[(Home, PathBuf); 4]> = OnceLock::new();
        &HOMES.get_or_init(|| Controller::ALL.map(look))[self as usize]
    }
}

/// Groups below the one that is woodward's, in which its own processes are while that hands controllers down: the kernel
/// wants such a group to have none. The first is made by woodward, the second by systemd (`DelegateSubgroup=`).
pub const LEAVES: [&str; 2] = ["woodward.self", "woodward.main"];

/// The group that is woodward's, of the one it is in.
pub fn without_leaf(group: &str) -> &str {
    let above = LEAVES.iter().find_map(|leaf| group.strip_suffix(leaf)?.strip_suffix('/'));
    above.map_or(group, |above| if above.is_empty() { "/" } else { above })
}

fn look(controller: Controller) -> (Home, PathBuf) {
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let mounts = fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    let writable = |file: &Path| nix::unistd::access(file, nix::unistd::AccessFlags::W_OK).is_ok();
    for line in groups.lines() {
        let mut fields = line.splitn(3, ':');
        let (Some(_), Some(names), Some(own)) = (fields.next(), fields.next(), fields.next()) else {
            continue;
        };
        let own = without_leaf(own);
        let place = |is: &dyn Fn(&str) -> bool| {
            mounts.lines().find_map(|mount| {
                let (before, after) = mount.split_once(" - ")?;
                let mut fields = before.split(' ').skip(3);
                let (root, at) = (fields.next()?, fields.next()?);
                let below = Path::new(own).strip_prefix(root).ok()?;
                is(after).then(|| Path::new(at).join(below))
            })
        };
        if names.is_empty() {
            let Some(dir) = place(&|after| after.starts_with("cgroup2 ")) else { continue };
            // A login shell's group lacks most controllers, but root may hand them down from further above.
            let mut above = dir.ancestors().take_while(|dir| writable(&dir.join("cgroup.subtree_control")));
            if above.any(|dir| controller.is_in(dir)) {
                return (Home::V2, dir);
            }
        } else if names.split(',').any(|name| name == controller.old_name()) {
            let is = |after: &str| {
                let options = after.rsplit(' ').next().unwrap_or_default();
                after.starts_with("cgroup ") && options.split(',').any(|o| o == controller.old_name())
            };
            if let Some(dir) = place(&is).filter(|dir| writable(dir)) {
                return (Home::V1(dir.clone()), dir);
            }
        }
    }
    (Home::Nowhere, PathBuf::new())
}

impl Resources {
    /// A limit as a tree file has it; `None`: it is not given.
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

    /// Nothing is limited.
    pub fn is_none(&self) -> bool {
        *self == Resources::default()
    }

    /// Those that are given.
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

/// What of the limits of a process stands in for a limit that this host does not have: `setrlimit(2)`, soft and hard.
pub fn substitutes(plan: &WorkerPlan) -> Vec<(Resource, u64, u64)> {
    let resources = &plan.resources;
    let free = |resource| !plan.identity.limits.iter().any(|(given, ..)| *given == resource);
    let mut limits = Vec::new();
    if let Some(max) = resources.memory_max.filter(|_| *Controller::Memory.home() == Home::Nowhere)
        && free(Resource::Data)
    {
        limits.push((Resource::Data, max, max));
    }
    if let Some(max) = resources.tasks_max.filter(|_| *Controller::Pids.home() == Home::Nowhere)
        && free(Resource::Nproc)
        && has_a_user(plan)
    {
        limits.push((Resource::Nproc, max, max));
    }
    limits
}

/// Limits by user do not hold for root.
pub(crate) fn has_a_user(plan: &WorkerPlan) -> bool {
    plan.identity.user.as_deref().is_some_and(|user| user != "root" && user != "0")
}
