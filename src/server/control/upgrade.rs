//! `POST /v1/upgrade`: switches the daemon and the keeper to another binary.

use std::path::PathBuf;

use tokio::sync::{mpsc::UnboundedSender, oneshot};
#[cfg(feature = "full")]
use woodward_model::util::report::Code;
use woodward_model::util::report::Failure;

#[cfg(feature = "full")]
use super::{api::requests, server::Call};

/// A request to upgrade, with the channel for its reply.
#[derive(Debug)]
pub(crate) struct Upgrade {
    /// The new binary.
    pub file: PathBuf,
    /// Receives `Ok` if the trial run succeeded and the daemon is about to exit, and otherwise the
    /// reason for refusing.
    pub answer: oneshot::Sender<Result<(), Failure>>,
}

/// The channel that delivers upgrade requests to the daemon.
pub(crate) type Upgrades = UnboundedSender<Upgrade>;

#[cfg(feature = "full")]
pub(super) async fn upgrade(
    Call { server, .. }: Call,
    request: requests::Upgrade,
) -> Result<bool, Failure> {
    let file = PathBuf::from(request.file);
    let gone = || Failure::new(Code::TryAgain, "cannot upgrade: the daemon is shutting down");
    let upgrades = server.upgrades.as_ref().ok_or_else(|| {
        Failure::usage("cannot upgrade: woodward is embedded in another program")
            .hint("restart that program with the new library")
    })?;
    let (answer, answered) = oneshot::channel();
    upgrades.send(Upgrade { file, answer }).map_err(|_| gone())?;
    answered.await.map_err(|_| gone())??;
    Ok(true)
}
