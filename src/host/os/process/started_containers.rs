//! The Docker containers that have started and have not been seen to exit.
//!
//! Such a container is outside the service's cgroup, so it can outlive its wrapper, the daemon and
//! the keeper. Each therefore has a file in the run state. The wrapper writes it, and removes it
//! when the engine reports the exit, as does the cleanup. The file names the container's first
//! process if that is on this host, so its exit can also be seen without the engine.

use std::path::{Path, PathBuf};
use std::{fs, io};

use serde::{Deserialize, Serialize};
use woodward_model::util::atomic_file;
use woodward_model::util::sort::StableSort;
use woodward_model::util::values::encoding;

use crate::os::Stat;
use crate::os::clock;

/// The variable that gives the directory of the files to the wrapper and to the cleanup.
const VARIABLE: &str = "WOODWARD_CONTAINER_RECORDS";

/// A container that has started.
#[derive(Serialize, Deserialize)]
pub struct StartedContainer {
    /// The path of its service.
    pub path: String,
    pub name: String,
    /// The PID and the start time of its first process.
    first: Option<(i32, u64)>,
}

impl StartedContainer {
    pub fn new(path: String, name: String, first: Option<i32>) -> StartedContainer {
        StartedContainer { path, name, first: first.map(|pid| (pid, clock::started(pid))) }
    }

    /// Returns whether its first process is on this host, so that its exit needs no engine to be
    /// seen.
    pub fn is_visible(&self) -> bool {
        self.first.is_some()
    }

    fn may_be_running(&self) -> bool {
        self.first.is_none_or(|(pid, started)| {
            !Stat::of(pid).has_ended() && clock::started(pid) == started
        })
    }

    /// Returns its first process, if that is on this host and has not exited.
    #[cfg(feature = "full")]
    pub fn first_process(&self) -> Option<crate::os::sidecar::Process> {
        // The PID is checked after it was opened, because it could be reused in between.
        let process = crate::os::sidecar::Process::open(self.first?.0).ok()?;
        self.may_be_running().then_some(process)
    }

    /// Returns a command that lists this container if it runs. Unlike `docker inspect`, the command
    /// fails only if the engine does not answer, and not if the container has been removed.
    pub fn listing_command(&self) -> Vec<String> {
        // The filter is a regular expression, and some engines match it with a leading slash.
        let filter = format!("--filter=name=^/?{}$", self.listed_name().replace('.', "[.]"));
        ["docker", "ps", "--format={{.Names}}", &filter].map(str::to_owned).to_vec()
    }

    /// Returns whether the output of [`Self::listing_command`] has this container. The output may
    /// also have the client's warnings.
    pub fn is_listed_in(&self, output: &str) -> bool {
        output.lines().any(|line| line == self.listed_name())
    }

    /// Docker accepts a name with a leading slash, but lists the container without it.
    fn listed_name(&self) -> &str {
        self.name.trim_start_matches('/')
    }

    /// Returns the clause with which a stop reports this container.
    pub fn describe(&self) -> String {
        format!(
            "the container {} of {} may still be running, because the Docker Engine has not confirmed its stop",
            self.name, self.path
        )
    }
}

/// Returns what an operator can do about the containers with these names.
pub fn stop_hint<'a>(names: impl Iterator<Item = &'a str>) -> String {
    format!(
        "when the Docker Engine answers again, run docker stop {}",
        names.collect::<Vec<_>>().join(" ")
    )
}

/// The directory with a file for each started container.
pub struct StartedContainers(PathBuf);

impl StartedContainers {
    pub fn in_run_state(run: &Path) -> StartedContainers {
        let directory = run.join("docker-containers");
        StartedContainers(std::path::absolute(&directory).unwrap_or(directory))
    }

    /// Returns the directory that the daemon has named. A wrapper in a systemd unit has none.
    #[cfg(feature = "full")]
    pub fn from_daemon() -> Option<StartedContainers> {
        std::env::var_os(VARIABLE).map(|directory| StartedContainers(directory.into()))
    }

    pub fn variable(&self) -> (&'static str, String) {
        (VARIABLE, encoding::from_path(&self.0))
    }

    fn file(&self, name: &str) -> PathBuf {
        self.0.join(format!("{}.json", name.replace('/', "+")))
    }

    pub fn add(&self, container: &StartedContainer) -> io::Result<()> {
        atomic_file::create_public_directory(&self.0)?;
        atomic_file::replace_unsynced(
            &self.file(&container.name),
            serde_json::to_vec(container)?,
            0o644,
        )
    }

    pub fn remove(&self, name: &str) -> io::Result<()> {
        atomic_file::remove_unsynced(&self.file(name))
    }

    /// Returns the container with this name, if it may be running.
    pub fn find(&self, name: &str) -> Option<StartedContainer> {
        read(&self.file(name))
    }

    /// Returns the containers that may be running, in the order of their services' paths.
    pub fn all(&self) -> Vec<StartedContainer> {
        let entries = fs::read_dir(&self.0).into_iter().flatten().flatten();
        let files = entries
            .map(|entry| entry.path())
            .filter(|file| file.extension() == Some("json".as_ref()));

        let mut containers: Vec<StartedContainer> = files.filter_map(|file| read(&file)).collect();
        containers.stable_sort_by_key(|container| container.path.clone());
        containers
    }

    /// Returns the paths of the services whose container is seen to run on this host.
    pub fn paths_running_here(&self) -> Vec<String> {
        let local = self.all().into_iter().filter(StartedContainer::is_visible);
        local.map(|container| container.path).collect()
    }
}

fn read(file: &Path) -> Option<StartedContainer> {
    serde_json::from_slice(&fs::read(file).ok()?).ok().filter(StartedContainer::may_be_running)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listing_must_have_the_whole_name_without_its_leading_slash() {
        for name in ["t.db", "/t.db"] {
            let container = StartedContainer::new("t/db".to_owned(), name.to_owned(), None);

            assert!(container.listing_command().contains(&"--filter=name=^/?t[.]db$".to_owned()));
            assert!(container.is_listed_in("WARNING: cannot read config.json\nt.db\n"));
            assert!(!container.is_listed_in("t.db2\n"));
            assert!(!container.is_listed_in(""));
        }
    }
}
