//! Measures the pressure on a generation, which is the time that its processes were stalled, and
//! its memory use.
//!
//! The pressure comes from the first available source: the pressure stall information (PSI) of its
//! cgroup (Linux 4.20, any v2 hierarchy), the PSI of the machine, or the load average.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::os::keeper::client::Client;
use crate::os::process::container::{Wrapped, wrapped_by};
use crate::os::{Os, clock, procfs};

/// The window of the kernel's `avg10` averages.
const AVERAGE_WINDOW: Duration = Duration::from_secs(10);

/// The source of a PSI reading.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The cgroup's `cpu.pressure`, `io.pressure` and `memory.pressure`.
    Group,
    /// The whole machine's `/proc/pressure/*`.
    Machine,
}

/// A pressure reading. Stall times are percentages of the last ten seconds (`avg10`).
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Pressure {
    /// Pressure stall information.
    Stall {
        /// Whether the values describe the cgroup or the machine.
        source: Source,
        /// The share of time in which some task waited for a CPU.
        cpu: f64,
        /// The share of time in which tasks waited for I/O: some task for a cgroup, or all tasks
        /// for the machine.
        io: f64,
        /// The share of time in which tasks waited for memory, counted like `io`.
        memory: f64,
    },
    /// The one-minute load average per CPU.
    Load(f64),
    /// No reading is available.
    Unknown,
}

/// The memory use of a generation, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Memory {
    /// The value of its cgroup's `memory.current`.
    Group(u64),
    /// The sum of the proportional set sizes of its processes.
    Main(u64),
}

impl Os {
    /// Returns the current pressure on a generation.
    pub fn pressure(&self, path: &str, generation: u64) -> Pressure {
        let group = self.client.group_with_averages(path, generation);
        group.and_then(|dir| cgroup_pressure(&dir)).or_else(machine_pressure).unwrap_or_else(load)
    }

    /// Returns the current memory use of a generation, if it can be determined. `pid` is its main
    /// process.
    pub fn memory(&self, path: &str, generation: u64, pid: i32) -> Option<Memory> {
        match wrapped_by(pid) {
            Wrapped::Starting => return None,
            Wrapped::Running(container) => {
                if let Some(bytes) = container.memory() {
                    return Some(Memory::Group(bytes));
                }
            }
            Wrapped::Nothing => {}
        }
        let current = self.client.group(path, generation).and_then(|group| {
            fs::read_to_string(group.limits_dir().join("memory.current")).ok()?.trim().parse().ok()
        });
        current
            .map(Memory::Group)
            .or_else(|| self.memory_of_processes(path, generation, pid).map(Memory::Main))
    }

    /// Like [`Os::memory`], but without the page cache, which Linux reclaims before it kills a
    /// process.
    pub fn memory_without_cache(&self, path: &str, generation: u64, pid: i32) -> Option<u64> {
        let of_container = match wrapped_by(pid) {
            Wrapped::Starting => return None,
            Wrapped::Running(container) => container.cgroup("memory"),
            Wrapped::Nothing => None,
        };
        match of_container.and_then(|cgroup| cgroup.read("memory.stat", "memory.stat")) {
            Some(stat) => {
                let field = |name: &str| {
                    stat.lines().find_map(|line| line.strip_prefix(name)?.parse::<u64>().ok())
                };
                let shared = field("total_shmem ").or(field("shmem ")).unwrap_or(0);
                Some(field("total_rss ").or(field("anon "))? + shared)
            }
            None => self.memory_of_processes(path, generation, pid),
        }
    }

    /// Returns the memory of a generation whose cgroup has no memory controller. Proportional set
    /// sizes are added up, so that pages which forked workers share are counted once.
    pub(in crate::os) fn memory_of_processes(
        &self,
        path: &str,
        generation: u64,
        pid: i32,
    ) -> Option<u64> {
        let processes = match self.client.group(path, generation) {
            Some(group) => group.all_processes(),
            None => {
                let mut found = vec![pid];
                let mut next = 0;
                while let Some(&parent) = found.get(next) {
                    found.extend(procfs::of(parent).children());
                    next += 1;
                }
                found
            }
        };
        let others =
            processes.into_iter().filter(|&other| other != pid).filter_map(proportional_set_size);
        Some(proportional_set_size(pid)? + others.sum::<u64>())
    }
}

impl Client {
    /// Returns the cgroup of a generation, unless its averages still include the previous
    /// generation.
    fn group_with_averages(&self, path: &str, generation: u64) -> Option<PathBuf> {
        let table = self.lock();
        let child = table.children.get(path).filter(|child| child.generation == generation)?;
        let is_own =
            child.reused_since.is_none_or(|since| clock::now().since(since) >= AVERAGE_WINDOW);
        if !is_own {
            return None;
        }
        Some(child.group.as_ref()?.directory().to_path_buf())
    }
}

/// Returns the pressure on this process's own cgroup.
pub fn around() -> Pressure {
    super::cgroup::own_directory()
        .and_then(|dir| cgroup_pressure(&dir))
        .or_else(machine_pressure)
        .unwrap_or_else(load)
}

fn cgroup_pressure(dir: &Path) -> Option<Pressure> {
    let read = |name: &str| parse_avg10(&fs::read_to_string(dir.join(name)).ok()?, "some");
    let cpu = read("cpu.pressure")?;
    let (io, memory) = (read("io.pressure").unwrap_or(0.0), read("memory.pressure").unwrap_or(0.0));
    Some(Pressure::Stall { source: Source::Group, cpu, io, memory })
}

fn machine_pressure() -> Option<Pressure> {
    let read =
        |name: &str, scope: &str| parse_avg10(&procfs::text(format!("pressure/{name}"))?, scope);
    let cpu = read("cpu", "some")?;
    let (io, memory) = (read("io", "full").unwrap_or(0.0), read("memory", "full").unwrap_or(0.0));
    Some(Pressure::Stall { source: Source::Machine, cpu, io, memory })
}

fn load() -> Pressure {
    let text = procfs::text("loadavg").unwrap_or_default();
    let cpus = std::thread::available_parallelism().map_or(1, |n| n.get());
    match text.split(' ').next().and_then(|minute| minute.parse::<f64>().ok()) {
        Some(minute) => Pressure::Load(minute / cpus as f64),
        None => Pressure::Unknown,
    }
}

/// Returns the `avg10` percentage from the line `some` or `full`.
fn parse_avg10(text: &str, scope: &str) -> Option<f64> {
    let line = text.lines().find(|line| line.split(' ').next() == Some(scope))?;
    line.split(' ').find_map(|word| word.strip_prefix("avg10="))?.parse().ok()
}

/// Returns a process's proportional set size in bytes, or its resident set size as a fallback.
fn proportional_set_size(pid: i32) -> Option<u64> {
    let process = procfs::of(pid);
    let kilobytes = |value: &str| value.trim().trim_end_matches(" kB").parse::<u64>().ok();
    let rollup = procfs::text(process.path("smaps_rollup")).unwrap_or_default();
    let rollup = rollup.lines().find_map(|line| kilobytes(line.strip_prefix("Pss:")?));
    let rss = || kilobytes(process.status().field("VmRSS")?);
    rollup.or_else(rss).map(|kilobytes| kilobytes * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn avg10_is_read_from_the_requested_line() {
        let text = "some avg10=98.11 avg60=79.06 avg300=55.51 total=348513026\nfull avg10=0.50 avg60=0.00\n";
        assert_eq!(parse_avg10(text, "some"), Some(98.11));
        assert_eq!(parse_avg10(text, "full"), Some(0.5));
        assert_eq!(parse_avg10("", "some"), None);
    }

    #[test]
    fn the_memory_of_a_running_process_can_be_read() {
        let own = i32::try_from(std::process::id()).unwrap_or(0);
        assert!(proportional_set_size(own).is_some_and(|bytes| bytes > 100_000));
        assert_eq!(proportional_set_size(0), None);
    }
}
