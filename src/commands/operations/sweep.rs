//! Kills the processes that a killed woodward left behind.

use std::path::Path;
use std::time::Duration;

use woodward_host::os;
use woodward_model::util::report::{Code, Failure};
use woodward_server::daemon::existing::reject_copied_state;

/// Terminates the processes that a killed woodward left in this run state directory, and returns
/// their number.
pub(crate) fn terminate_leftovers(state: &Path, within: Duration) -> Result<usize, Failure> {
    let cannot = |why: String| {
        Failure::new(Code::Failed, format!("cannot sweep {}: {why}", state.display()))
    };
    reject_copied_state(state, "sweep")?;
    let swept = woodward_keeper::sweep(state, within, || os::sweep(state));
    let count = swept.map_err(|e| cannot(e.to_string()))?.map_err(|pid| {
        Failure::new(
            Code::TryAgain,
            cannot(format!("woodward is still running, pid {pid}")).message,
        )
        .hint("run woodward shutdown, or send SIGTERM to that process")
    })?;

    woodward_runtime::recovery::applied::erase_secrets(state);
    Ok(count)
}
