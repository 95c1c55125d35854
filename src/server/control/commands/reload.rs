//! Reloads a service, or every running service below a supervisor.

use woodward_host::record::format::is_within;
use woodward_host::record::view::{Kind, State};
use woodward_runtime::{CompactView, ServiceAction, ServiceActionError, Who};

use super::super::backend::Backend;

/// Reloads the services at and below `path` in start order. It stops at the first failure, so that
/// a broken configuration does not reach the remaining services.
pub(super) async fn reload(
    daemon: &Backend,
    path: &str,
    who: &Who,
) -> Result<(), ServiceActionError> {
    let view = daemon.states();
    if view.row(path).is_none_or(|row| row.kind != Kind::Supervisor) {
        return reload_when_ready(daemon, path, who).await;
    }
    let mut outcome = Err(ServiceActionError::NoReload(path.to_owned()));
    for row in view.rows().filter(|row| row.kind != Kind::Supervisor && is_within(&row.path, path))
    {
        match reload_when_ready(daemon, &row.path, who).await {
            Ok(()) => outcome = Ok(()),
            Err(ServiceActionError::NoReload(_) | ServiceActionError::NoWorker(_)) => {}
            // A service that is not running reads its configuration when it starts.
            Err(error @ ServiceActionError::NotRunning { .. }) => outcome = outcome.or(Err(error)),
            Err(error) => return Err(error),
        }
    }
    outcome
}

/// Reloads one service. The dispatcher refuses a service that is still starting, so this retries
/// until the start is over.
async fn reload_when_ready(
    daemon: &Backend,
    path: &str,
    who: &Who,
) -> Result<(), ServiceActionError> {
    let starting = |view: &CompactView| {
        view.row(path).filter(|row| row.state == State::Starting).map(|row| row.generation)
    };
    daemon.caught_up().await;
    let generation = starting(&daemon.states());
    let outcome = daemon.act(path, ServiceAction::Reload, who.clone()).await;
    if generation.is_none() || !outcome.as_ref().is_err_and(ServiceActionError::is_not_ready) {
        return outcome;
    }

    let mut view = daemon.states();
    while starting(&view) == generation {
        daemon.wait_for_new_view(view.version).await;
        view = daemon.states();
    }
    daemon.act(path, ServiceAction::Reload, who.clone()).await
}
