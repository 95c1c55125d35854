//! Detects that the kernel has killed a process of the container for exceeding its memory limit.
//! The service's own cgroup does not show this if the container runtime has set the limit.

use std::time::{SystemTime, UNIX_EPOCH};

use woodward_host::os::process::container::ContainerProcess;
use woodward_host::os::sidecar::{self, Manager, Process};
use woodward_model::plan::container::OUT_OF_MEMORY;
use woodward_model::util::values::timestamps;

use super::{Container, RUNTIME_TIMEOUT};

/// Tells the service manager about the kill.
pub(super) fn report() {
    if let Some(manager) = Manager::find() {
        // The exit is reported in any case, and only its cause would be missing.
        let _ = manager.tell(&format!("BUSERROR={OUT_OF_MEMORY}"));
    }
}

/// Returns a future that resolves when the first process has exited, to whether there was a kill.
/// The cgroup has to be read at that moment, because the runtime then removes it.
pub(super) fn watch(first: i32, process: Option<ContainerProcess>) -> impl Future<Output = bool> {
    let watched =
        process.and_then(|process| process.cgroup("memory")).zip(Process::open(first).ok());
    async move {
        let Some((cgroup, first)) = watched else { return false };
        first.ended().await;
        cgroup.has_oom_kills()
    }
}

impl Container {
    /// Returns whether docker has recorded a kill in the container. Its events outlast the
    /// container.
    pub(super) async fn has_oom_event(&self, since: SystemTime) -> bool {
        let [since, until] = [since, SystemTime::now()]
            .map(|time| timestamps::format(time.duration_since(UNIX_EPOCH).unwrap_or_default(), 9));
        let command = [
            "docker".to_owned(),
            "events".to_owned(),
            format!("--since={since}"),
            format!("--until={until}"),
            "--filter=event=oom".to_owned(),
            "--format={{.Actor.Attributes.name}}".to_owned(),
        ];
        let names = tokio::time::timeout(RUNTIME_TIMEOUT, sidecar::asked(&command)).await;
        names
            .is_ok_and(|names| names.is_ok_and(|names| names.lines().any(|name| name == self.name)))
    }
}
