//! Reads the resource usage and the limits of a generation: CPU, memory, tasks and stall time.
//!
//! Values come from the generation's cgroup, or else from its processes. A value is `None` if
//! neither has it, for example because the controller is missing or the process has just exited.

use std::ffi::{CStr, CString};
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use serde::{Deserialize, Serialize};
use woodward_model::plan::container::MAX_PIDS;
use woodward_model::plan::resources::Controller;

use super::cgroup::Group;
use crate::os::keeper::client::Client;
use crate::os::keeper::slots::GenerationState;
use crate::os::process::container::{ContainerProcess, Wrapped, wrapped_by};
use crate::os::{Os, Stat};

/// The resource usage of one generation. The limits are those of its own cgroup.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Usage {
    /// The CPU time used so far, in microseconds.
    pub cpu_us: Option<u64>,
    /// The CPU quota, as a number of CPUs.
    pub cpu_max: Option<f64>,
    /// The memory in use, in bytes. This includes page cache from earlier generations in the same
    /// cgroup.
    pub memory: Option<u64>,
    /// The memory limit, in bytes.
    pub memory_max: Option<u64>,
    /// The number of processes and threads.
    pub tasks: Option<u64>,
    /// The limit on processes and threads.
    pub tasks_max: Option<u64>,
    /// The stall times, including those of earlier generations in the same cgroup.
    pub pressure: Option<Waited>,
}

/// The total time for which some task was stalled, in microseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Waited {
    /// The time spent waiting for a CPU.
    pub cpu_us: u64,
    /// The time spent waiting for I/O.
    pub io_us: u64,
    /// The time spent waiting for memory.
    pub memory_us: u64,
}

impl Os {
    /// Returns the current resource usage of a generation. `pid` is its main process.
    pub fn usage(&self, path: &str, generation: u64, pid: i32) -> Usage {
        match wrapped_by(pid) {
            Wrapped::Nothing => self.usage_of_service(path, generation, pid),
            // The runtime's own work would make the CPU time go back once the container runs.
            Wrapped::Starting => Usage::default(),
            Wrapped::Running(container) => {
                container_usage(&container, self.usage_of_service(path, generation, pid))
            }
        }
    }

    fn usage_of_service(&self, path: &str, generation: u64, pid: i32) -> Usage {
        let group = self.client.group(path, generation);
        let group = group
            .map(|group| read_cgroup_usage(group.directory(), group.limits_dir()))
            .unwrap_or_default();

        let v1 = |controller, name: &str| {
            let text =
                fs::read_to_string(self.client.limits.v1_dir(controller, path)?.join(name)).ok()?;
            // Without a limit, a v1 file has -1, `max` or a number just below 2^63.
            text.trim().parse::<u64>().ok().filter(|number| *number < 1 << 62)
        };
        let v1_cpus = || {
            Some(
                v1(Controller::Cpu, "cpu.cfs_quota_us")? as f64
                    / v1(Controller::Cpu, "cpu.cfs_period_us")? as f64,
            )
        };

        // The memory counter of cgroup v1 is not used, because it omits what a process had before
        // it was given a limit.
        let group = Usage {
            cpu_max: group.cpu_max.or_else(v1_cpus),
            memory_max: group
                .memory_max
                .or_else(|| v1(Controller::Memory, "memory.limit_in_bytes")),
            tasks: group.tasks.or_else(|| v1(Controller::Pids, "pids.current")),
            tasks_max: group.tasks_max.or_else(|| v1(Controller::Pids, "pids.max")),
            ..group
        };

        let time_of = |group: &Group| {
            group.all_processes().into_iter().filter_map(cpu_time_with_children).sum()
        };
        let own = |all: u64| self.client.generation_cpu_time(path, generation, all, time_of);
        Usage {
            cpu_us: group.cpu_us.map(own).or_else(|| cpu_time(pid)),
            memory: group.memory.or_else(|| self.memory_of_processes(path, generation, pid)),
            tasks: group.tasks.or_else(|| Stat::of(pid).threads()),
            ..group
        }
    }
}

impl Client {
    /// Returns a generation's share of its cgroup's total CPU time `all`, in microseconds.
    ///
    /// On the first call, `now` sums the time of the generation's processes to establish the
    /// baseline. That is done here so that a restart does not have to wait for it.
    fn generation_cpu_time(
        &self,
        path: &str,
        generation: u64,
        all: u64,
        now: impl FnOnce(&Group) -> u64,
    ) -> u64 {
        let mut table = self.lock();
        let child = table.children.get_mut(path).filter(|child| child.generation == generation);
        let Some(GenerationState { group: Some(group), cpu_before, .. }) =
            child.map(|child| &mut **child)
        else {
            return all;
        };
        let before = cpu_before.get_or_insert_with(|| {
            load_baseline(group, generation).unwrap_or_else(|| {
                let before = all.saturating_sub(now(group));
                save_baseline(group, generation, before);
                before
            })
        });
        all.saturating_sub(*before)
    }
}

/// The extended attribute of a cgroup that stores a generation and the CPU time that was used
/// before it.
const BASELINE_XATTR: &CStr = c"user.woodward.used-before";

/// Stores a generation's CPU baseline for later daemons, so that its reported time never decreases.
fn save_baseline(group: &Group, generation: u64, used: u64) {
    let text = format!("{generation} {used}");
    if let Ok(dir) = CString::new(group.directory().as_os_str().as_bytes()) {
        // Before Linux 5.7, cgroups have no user attributes, and the next daemon recomputes the
        // baseline.
        // SAFETY: the call reads two valid C strings and the bytes of `text`.
        unsafe {
            libc::setxattr(
                dir.as_ptr(),
                BASELINE_XATTR.as_ptr(),
                text.as_ptr().cast(),
                text.len(),
                0,
            )
        };
    }
}

/// Returns the CPU baseline that an earlier daemon stored for this generation.
fn load_baseline(group: &Group, generation: u64) -> Option<u64> {
    let dir = CString::new(group.directory().as_os_str().as_bytes()).ok()?;
    let mut text = [0u8; 64];
    // SAFETY: the call reads two valid C strings, and writes no more than the size of `text`.
    let length = unsafe {
        libc::getxattr(dir.as_ptr(), BASELINE_XATTR.as_ptr(), text.as_mut_ptr().cast(), text.len())
    };
    let text = std::str::from_utf8(text.get(..usize::try_from(length).ok()?)?).ok()?;
    let (stored_generation, used) = text.split_once(' ')?;
    if stored_generation.parse() != Ok(generation) {
        return None;
    }
    used.parse().ok()
}

/// Reads the usage of the cgroup `dir`. `limits_dir` is the cgroup that holds its limits and their
/// counters.
fn read_cgroup_usage(dir: &Path, limits_dir: &Path) -> Usage {
    let read = |name: &str| fs::read_to_string(dir.join(name)).ok();
    let limit = |name: &str| fs::read_to_string(limits_dir.join(name)).ok();
    let number = |name: &str| limit(name)?.trim().parse::<u64>().ok();
    let waited = |name: &str| stall_total(&read(name)?);
    let pressure = waited("cpu.pressure").map(|cpu_us| Waited {
        cpu_us,
        io_us: waited("io.pressure").unwrap_or(0),
        memory_us: waited("memory.pressure").unwrap_or(0),
    });
    Usage {
        cpu_us: read("cpu.stat").and_then(|text| field(&text, "usage_usec")?.parse().ok()),
        cpu_max: limit("cpu.max").and_then(|text| quota(&text)),
        memory: number("memory.current"),
        memory_max: number("memory.max"),
        tasks: number("pids.current"),
        tasks_max: number("pids.max"),
        pressure,
    }
}

/// Reads the usage of a container from its own cgroups. The values that they lack are those of the
/// `service`.
fn container_usage(container: &ContainerProcess, service: Usage) -> Usage {
    /// cgroup v1 shows a number close to this one if there is no memory limit.
    const UNLIMITED: u64 = 1 << 62;
    let cpu_us = container.cgroup("cpuacct").and_then(|cgroup| {
        let text = cgroup.read("cpuacct.usage", "cpu.stat")?;
        let nanoseconds = || text.trim().parse::<u64>().ok();
        field(&text, "usage_usec")
            .map_or_else(|| Some(nanoseconds()? / 1000), |time| time.parse().ok())
    });
    let cpu_max = container.cgroup("cpu").and_then(|cgroup| {
        let text = cgroup.read("cpu.cfs_quota_us", "cpu.max")?;
        quota(&text).or_else(|| {
            quota(&format!("{} {}", text.trim(), cgroup.number("cpu.cfs_period_us", "")?))
        })
    });
    let memory_max = container
        .cgroup("memory")
        .and_then(|cgroup| cgroup.number("memory.limit_in_bytes", "memory.max"));
    let pids = container.cgroup("pids");
    let tasks = |file: &str| pids.as_ref()?.number(file, file);
    Usage {
        cpu_us: cpu_us.or(service.cpu_us),
        cpu_max: cpu_max.filter(|cpus| *cpus > 0.0).or(service.cpu_max),
        memory: container.memory().or(service.memory),
        memory_max: memory_max.filter(|max| *max < UNLIMITED).or(service.memory_max),
        tasks: tasks("pids.current").or(service.tasks),
        tasks_max: tasks("pids.max").filter(|max| *max < u64::from(MAX_PIDS)),
        pressure: service.pressure,
    }
}

/// Returns the rest of the line that starts with `name` and a space.
fn field<'t>(text: &'t str, name: &str) -> Option<&'t str> {
    text.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))
}

/// Returns the `total=` value from the `some` line of a pressure file.
fn stall_total(text: &str) -> Option<u64> {
    field(text, "some")?.split(' ').find_map(|word| word.strip_prefix("total="))?.parse().ok()
}

/// Converts `cpu.max` to a number of CPUs: `50000 100000` is half a CPU, and `max 100000` is no
/// limit.
fn quota(text: &str) -> Option<f64> {
    let (quota, period) = text.trim().split_once(' ')?;
    Some(quota.parse::<f64>().ok()? / period.parse::<f64>().ok()?)
}

fn cpu_time(pid: i32) -> Option<u64> {
    sum_cpu_fields(pid, 2)
}

/// Returns the CPU time of a process and of its reaped children.
fn cpu_time_with_children(pid: i32) -> Option<u64> {
    sum_cpu_fields(pid, 4)
}

/// Sums the first `fields` of the user time, the system time, and the children's user and system
/// times. Returns microseconds.
fn sum_cpu_fields(pid: i32, fields: usize) -> Option<u64> {
    let stat = Stat::of(pid);
    let ticks = (14..14 + fields).map(|number| stat.field::<u64>(number)).sum::<Option<u64>>()?;
    let second = nix::unistd::sysconf(nix::unistd::SysconfVar::CLK_TCK).ok()??;
    Some(ticks * 1_000_000 / u64::try_from(second).ok()?.max(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn usage_and_limits_are_read_from_cgroup_files() {
        let dir = tempfile::tempdir().unwrap();
        for (name, text) in [
            ("cpu.stat", "usage_usec 1234567\nuser_usec 1\n"),
            ("cpu.max", "50000 100000\n"),
            ("memory.current", "4096\n"),
            ("memory.max", "max\n"),
            (
                "cpu.pressure",
                "some avg10=0.00 avg60=0.00 avg300=0.00 total=77\nfull avg10=0.00 total=1\n",
            ),
        ] {
            fs::write(dir.path().join(name), text).unwrap();
        }
        let usage = read_cgroup_usage(dir.path(), dir.path());
        assert_eq!((usage.cpu_us, usage.cpu_max), (Some(1_234_567), Some(0.5)));
        assert_eq!((usage.memory, usage.memory_max, usage.tasks), (Some(4096), None, None));
        assert_eq!(usage.pressure, Some(Waited { cpu_us: 77, io_us: 0, memory_us: 0 }));
    }

    #[test]
    fn a_cpu_baseline_applies_only_to_its_generation() {
        let dir = tempfile::tempdir().unwrap();
        let group = Group::at(dir.path());
        assert_eq!(load_baseline(&group, 18), None);
        save_baseline(&group, 18, 1_234_567);
        assert_eq!((load_baseline(&group, 18), load_baseline(&group, 19)), (Some(1_234_567), None));
    }

    #[test]
    fn without_a_cgroup_usage_is_read_from_the_main_process() {
        let own = i32::try_from(std::process::id()).unwrap_or(0);
        assert!(cpu_time(own).is_some());
        assert!(Stat::of(own).threads().is_some_and(|threads| (1..100_000).contains(&threads)));
        assert_eq!(Stat::of(0).threads(), None);
    }
}
