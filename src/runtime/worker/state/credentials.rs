//! Installs the credentials of a generation before its first process starts, and removes them after
//! its last one has exited.

use std::sync::Arc;

use woodward_host::os::SpawnError;
use woodward_host::os::process::credentials::{self, Secrets};
use woodward_model::plan::ChildPath;
use woodward_model::plan::credentials::VARIABLE;
use woodward_model::util::input::hang::{self, Task};
use woodward_model::util::task::spawn;
use woodward_model::util::values::encoding;

use super::WorkerState;

/// How far the credentials of a start have come.
#[derive(Default)]
pub(super) enum Credentials {
    #[default]
    Unread,
    /// A file system did not respond at once.
    Reading {
        _task: Task,
    },
    Read(Result<Secrets, SpawnError>),
    Installed,
}

impl WorkerState {
    /// Reads and installs the credentials, unless that has been done for this start. Returns `None`
    /// if a file system has not responded yet; the step is then repeated when it has.
    pub(super) fn install_credentials(self: &Arc<WorkerState>) -> Option<Result<(), SpawnError>> {
        let plan = &self.child.plan;
        if plan.credentials.is_empty() {
            return Some(Ok(()));
        }

        let before = std::mem::replace(&mut self.lock().rare().credentials, Credentials::Installed);
        let secrets = match before {
            Credentials::Installed => return Some(Ok(())),
            Credentials::Read(secrets) => secrets,
            Credentials::Reading { .. } => {
                self.lock().rare().credentials = before;
                return None;
            }
            Credentials::Unread => match hang::try_now(credentials::read(plan.credentials.clone()))
            {
                Ok(secrets) => secrets,
                Err(unfinished) => {
                    let worker = Arc::downgrade(self);
                    let task = spawn(async move {
                        let read = Credentials::Read(unfinished.await);
                        if let Some(worker) = worker.upgrade() {
                            worker.update(|progress| progress.rare().credentials = read);
                        }
                    });
                    self.lock().rare().credentials =
                        Credentials::Reading { _task: Task(task.abort_handle()) };
                    return None;
                }
            },
        };

        Some(secrets.and_then(|secrets| {
            secrets.remember(ChildPath::new(&self.child.path).planned(), &plan.credentials);
            self.context.credentials.install(&self.child.path, &plan.identity, &secrets)
        }))
    }

    /// Removes the credentials, so that the next process reads them again.
    pub(super) fn remove_credentials(&self) {
        if !self.child.plan.credentials.is_empty() {
            self.lock().rare().credentials = Credentials::Unread;
            self.context.credentials.remove(&self.child.path);
        }
    }

    /// Returns the variable that names the directory of the credentials, if they are installed.
    pub(super) fn credentials_variable(&self) -> Option<(&'static str, String)> {
        if self.child.plan.credentials.is_empty() {
            return None;
        }
        Some((
            VARIABLE,
            encoding::from_path(&self.context.credentials.directory(&self.child.path)?),
        ))
    }
}
