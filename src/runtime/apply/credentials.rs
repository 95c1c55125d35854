//! Finds the running services whose credentials differ from their sources, so that an apply
//! restarts them.
//!
//! The source is compared with the service's own copy. A stored hash would allow guessing the
//! secret, and would make nodes with their own keys differ.

use std::path::PathBuf;

use tokio::sync::oneshot;
use tokio::time::timeout;
use woodward_engine::Gen;
use woodward_host::os::process::credentials::{self, Secrets};
use woodward_model::util::input::READ_TIMEOUT;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::secrets::hide;

use super::{Applier, Batch, Refused};
use crate::dispatcher::inbox::{ApplyStep, Input};

/// The credentials of a running service.
pub(crate) struct InstalledCredentials {
    pub path: String,
    pub generation: Gen,
    /// The name and the source of each credential.
    pub sources: Vec<(String, PathBuf)>,
    /// The directory of the copies.
    pub directory: PathBuf,
}

impl InstalledCredentials {
    /// Returns whether a source differs from its copy. Fails if a source cannot be read, because
    /// the service could then not start again.
    async fn are_outdated(&self) -> Result<bool, String> {
        let sources = read(self.sources.clone()).await?;
        let copies = self.sources.iter().map(|(name, _)| (name.clone(), self.directory.join(name)));
        // A service owns its copies, and may have deleted them or closed them to woodward.
        Ok(read(copies.collect()).await.is_ok_and(|copies| copies != sources))
    }
}

async fn read(files: Vec<(String, PathBuf)>) -> Result<Secrets, String> {
    match timeout(READ_TIMEOUT, credentials::read(files)).await {
        Ok(read) => read.map_err(|error| error.to_string()),
        Err(_) => Err("the file system of its credentials does not respond".to_owned()),
    }
}

impl Applier<'_> {
    /// Notes the services with outdated credentials in each proposal that was read from disk.
    pub(super) async fn compare_credentials(&self, batch: &mut Batch) -> Result<(), Refused> {
        for proposal in batch.proposals.iter_mut().filter(|proposal| proposal.is_from_disk) {
            let plan = proposal.plan.clone();
            if plan.workers.iter().all(|worker| worker.credentials.is_empty()) {
                continue;
            }

            let (answer, answered) = oneshot::channel();
            let step = ApplyStep::InstalledCredentials { plan: plan.clone(), answer };
            self.runtime.inbox.post(Input::ApplyStep(Box::new(step)));

            for installed in answered.await.map_err(|_| Refused::Closed)? {
                let refuse = |why: String| {
                    let why = hide(&plan.secrets, &why);
                    let message =
                        format!("cannot apply {}: {why}; nothing was changed", installed.path);
                    let failure = Failure::new(Code::Config, message)
                        .hint("restore that file, or remove it from `credentials`");
                    Refused::OfTree { tree: plan.tree.id.to_string(), failure }
                };
                if installed.are_outdated().await.map_err(refuse)? {
                    proposal.outdated_credentials.push((installed.path, installed.generation));
                }
            }
        }
        Ok(())
    }
}
