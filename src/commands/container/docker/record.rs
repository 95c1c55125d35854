//! Records the start and the exit of a container in the daemon's run state, so that a stop claims
//! no more than was seen.

use woodward_host::os::process::started_containers::{StartedContainer, StartedContainers};
use woodward_host::os::sidecar::Process;
use woodward_model::util::report::print_stderr;

use crate::container::Container;

impl Container {
    /// Records that the container runs. `first` is its first process, if that is on this host.
    pub(super) fn record_start(&self, first: Option<i32>) {
        let Some(containers) = StartedContainers::from_daemon() else { return };

        let path = std::env::var("WOODWARD_PATH").unwrap_or_default();
        if let Err(error) = containers.add(&StartedContainer::new(path, self.name.clone(), first)) {
            print_stderr(format_args!(
                "cannot record the start of the container {}: {error}",
                self.name
            ));
        }
    }

    /// Records that the container was seen not to run.
    pub(super) fn record_exit(&self) {
        if let Some(containers) = StartedContainers::from_daemon()
            && let Err(error) = containers.remove(&self.name)
        {
            print_stderr(format_args!(
                "cannot record the exit of the container {}: {error}",
                self.name
            ));
        }
    }

    /// Returns the first process of the recorded container, if it is still running on this host.
    pub(super) fn recorded_process(&self) -> Option<Process> {
        StartedContainers::from_daemon()?.find(&self.name)?.first_process()
    }
}
