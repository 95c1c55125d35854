//! Removes what is left of a container, unless it is running and has another owner.

use std::fs;

use woodward_host::os::sidecar;
use woodward_model::plan::container::Engine;
use woodward_model::util::report::{Failure, print_stderr};

use super::{Container, OWNER_LABEL, bundle, is_monitor, owner_ids, with_retries};

impl Container {
    /// Returns whether the existing container with this name may be removed, because it is dead or
    /// its owner is one of `names`. Returns `None` if there is no such container. Not used with
    /// docker.
    pub(super) async fn is_removable(&self, names: &[String]) -> Result<Option<bool>, String> {
        if self.engine.is_runtime() {
            // Any error counts as an unknown container, because the message for that differs
            // between releases.
            let Ok(state) = sidecar::asked(&self.runtime_command(&["state"])).await else {
                return Ok(None);
            };
            let is_ours = names.iter().any(|name| state.contains(&format!("\"{name}\"")));
            return Ok(Some(!state.contains("\"running\"") || is_ours));
        }

        let format = format!(
            "--format={{{{.State.ConmonPid}}}} {{{{index .Config.Labels \"{OWNER_LABEL}\"}}}}"
        );
        let Some(output) =
            query_if_exists(&self.runtime_command(&["container", "inspect", &format])).await?
        else {
            return Ok(None);
        };
        let (monitor, label) = output.trim().split_once(' ').unwrap_or((output.trim(), ""));
        Ok(Some(!monitor.parse().is_ok_and(is_monitor) || names.iter().any(|name| name == label)))
    }

    /// Removes what is left of the container, including the runtime's record of it. This implements
    /// `--end`.
    pub(super) async fn clean_up(&self) -> Result<(), Failure> {
        let group = sidecar::lent();
        let names = owner_ids(group.as_deref());
        if self.engine == Engine::Docker {
            if let Some(group) = &group {
                sidecar::clear_v1(group);
            }
            if !self.is_runtime_installed() {
                return Ok(());
            }
            return self.clean_up_docker(&names).await;
        }

        let found = match self.is_removable(&names).await {
            // A runtime that is not installed cannot have started anything.
            Err(_) if !self.is_runtime_installed() => Ok(None),
            Err(_) => with_retries(|| self.is_removable(&names)).await,
            found => found,
        };
        if found == Ok(Some(true)) {
            let is_kept = self.keep.is_some()
                && self.put_away().await.map_err(|why| self.failure("keep the files of", &why))?;
            if !is_kept {
                self.remove().await?;
            }
        }
        if self.engine.is_runtime() {
            let _ = fs::remove_dir_all(bundle::directory(&self.name));
        }
        if let Some(group) = group {
            sidecar::clear_v1(&group);
        }
        found.map(drop).map_err(|why| self.failure("remove", &why))
    }

    /// Removes what a podman leaves that is killed while it creates the container: an entry in its
    /// storage that reserves the name, but that `inspect` does not find. Returns whether there
    /// was one.
    pub(super) async fn remove_half_created(&self) -> Result<bool, Failure> {
        let exists = self.runtime_command(&["container", "exists", "--external"]);
        if self.engine != Engine::Podman || sidecar::asked(&exists).await.is_err() {
            return Ok(false);
        }

        print_stderr(format_args!(
            "removing the container {}, whose creation was interrupted",
            self.name
        ));
        self.remove().await?;
        Ok(true)
    }

    /// Removes the container and keeps its volumes.
    pub(super) async fn remove(&self) -> Result<(), Failure> {
        let command = match self.engine {
            Engine::Podman => self.runtime_command(&["rm", "--force", "--ignore", "--time=0"]),
            Engine::Docker => self.runtime_command(&["rm", "--force"]),
            Engine::Crun | Engine::Runc => self.runtime_command(&["delete", "--force"]),
        };
        // podman does not delete the container from its OCI runtime if the monitor was killed.
        let delete_command = match self.engine {
            Engine::Podman => {
                let query = self.runtime_command(&[
                    "container",
                    "inspect",
                    "--format={{.OCIRuntime}} delete --force {{.Id}}",
                ]);
                sidecar::asked(&query).await.ok()
            }
            _ => None,
        };
        with_retries(|| query_if_exists(&command))
            .await
            .map_err(|why| self.failure("remove", &why))?;
        if let Some(command) = delete_command {
            let command: Vec<String> = command.split_whitespace().map(str::to_owned).collect();
            // The OCI runtime may not know the container, so errors are ignored.
            let _ = sidecar::asked(&command).await;
        }
        Ok(())
    }
}

/// Returns whether an error message of a runtime means that the container does not exist.
pub(super) fn is_unknown_container(why: &str) -> bool {
    why.to_lowercase().contains("no such container") || why.contains("does not exist")
}

/// Runs a runtime command for a container and returns its output, or `None` if the container does
/// not exist.
pub(super) async fn query_if_exists(command: &[String]) -> Result<Option<String>, String> {
    match sidecar::asked(command).await {
        Err(why) if is_unknown_container(&why) => Ok(None),
        output => output.map(Some),
    }
}
