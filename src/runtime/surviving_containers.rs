//! Finds out which Docker containers have outlived their services.
//!
//! The exit of a container whose processes are not visible here, as with a remote engine, goes
//! unnoticed once its wrapper has gone. So the engine is queried before a stop fails for it.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use woodward_host::os::process::started_containers::StartedContainer;
use woodward_host::os::{ExitStatus, Program};

use super::{Handle, command};

/// How long the engine may take for one query.
const QUERY_TIMEOUT: Duration = Duration::from_secs(5);

impl Handle {
    /// Returns those of the recorded `containers` that may still be running, and deletes the
    /// records of the others.
    pub async fn surviving_containers(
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

            match self.is_container_running(&container).await {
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

    /// Returns whether the container runs, or `None` if the engine does not answer.
    async fn is_container_running(&self, container: &StartedContainer) -> Option<bool> {
        // Several stops can query at the same time, and each query needs its own name.
        static QUERIES: AtomicU64 = AtomicU64::new(0);
        let path = format!("+container-{}", QUERIES.fetch_add(1, Ordering::Relaxed));

        let program = Program::plain(&path, container.listing_command());
        let answer = command::run_program(&self.os, program, Vec::new(), Vec::new(), QUERY_TIMEOUT)
            .await
            .ok()?;

        if answer.status == ExitStatus::Code(0) {
            Some(container.is_listed_in(&answer.output))
        } else {
            None
        }
    }
}
