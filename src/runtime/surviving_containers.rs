//! Finds out which Docker containers have outlived their services.
//!
//! The exit of a container whose processes are not visible here, as with a remote engine, goes
//! unnoticed once its wrapper has gone. So the engine is queried before a stop fails for it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::{Handle, command};
use crate::os::process::started_containers::{StartedContainer, is_no_such_container};
use crate::os::{ExitStatus, Program};

/// How long the engine may take for one query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

impl Handle {
    /// Returns those of the recorded `containers` that may still be running, and deletes the
    /// records of the others.
    pub(crate) async fn surviving_containers(
        &self,
        containers: Vec<StartedContainer>,
    ) -> Vec<StartedContainer> {
        let mut survivors = Vec::new();
        let mut is_engine_available = true;
        for container in containers {
            if container.is_visible() || !is_engine_available {
                survivors.push(container);
                continue;
            }

            match self.is_container_running(&container.name).await {
                Some(true) => survivors.push(container),
                Some(false) => {
                    // A record that remains only makes the next stop repeat the query.
                    let _ = self.record().started_containers().remove(&container.name);
                }
                None => {
                    is_engine_available = false;
                    survivors.push(container);
                }
            }
        }
        survivors
    }

    /// Returns whether a container with this name runs, or `None` if the engine does not answer.
    async fn is_container_running(&self, name: &str) -> Option<bool> {
        // Several stops can query at the same time, and each query needs its own name.
        static QUERIES: AtomicU64 = AtomicU64::new(0);
        let path = format!("+container-{}", QUERIES.fetch_add(1, Ordering::Relaxed));

        let query = ["docker", "container", "inspect", "--format={{.State.Running}}", "--", name];
        let program = Program::plain(&path, query.map(str::to_owned).to_vec());
        let answer = command::run_program(&self.os, program, Vec::new(), Vec::new(), QUERY_TIMEOUT)
            .await
            .ok()?;

        if answer.status == ExitStatus::Code(0) {
            // The output also has the client's warnings.
            answer.output.lines().find_map(|line| line.parse().ok())
        } else if is_no_such_container(&answer.output) {
            Some(false)
        } else {
            None
        }
    }
}
