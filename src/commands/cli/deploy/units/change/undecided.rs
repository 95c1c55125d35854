//! Waits until the admission command has decided about the units that have just exited.
//!
//! A unit that is about to be parked looks like one that restarts or stops. A change that took it
//! for that would not start it, or would lose its restart to the stop that parks the unit.

use std::time::Duration;

use woodward_host::os::clock;
use woodward_model::util::report::Failure;
use woodward_runtime::systemd::properties::{ActiveState, UnitProperties};
use woodward_server::control::client::Client;

use super::Names;
use crate::systemd::installed::{Installed, Role};
use crate::systemd::systemctl::Manager;

const PROPERTIES: &str = "ActiveState,SubState,MainPID,NRestarts,StatusText,InvocationID,Markers";
/// The longest wait. A decision normally takes a fraction of a second.
const TIMEOUT: Duration = Duration::from_secs(30);
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// Returns the properties of the units in `names`, once each native unit of the tree has been seen
/// in a lasting state.
pub(super) fn properties_when_decided(
    manager: &Manager,
    tree: &Installed,
    names: &[&str],
) -> Result<Vec<UnitProperties>, Failure> {
    let native = tree.nodes.iter().filter(|node| node.role != Role::Supervised);
    let mut awaited: Names = native.map(|node| node.unit.clone()).collect();
    let end = clock::now() + TIMEOUT;

    loop {
        let units = manager.properties(PROPERTIES, names.iter().copied())?;
        let undecided = units.iter().filter(|unit| is_undecided(unit)).map(|unit| unit.get("Id"));
        awaited = undecided.filter(|name| awaited.contains(*name)).map(str::to_owned).collect();

        if awaited.is_empty() || clock::now() >= end {
            return Ok(units);
        }
        Client::pause(QUERY_INTERVAL);
    }
}

fn is_undecided(unit: &UnitProperties) -> bool {
    match (unit.active_state(), unit.get("SubState")) {
        (ActiveState::Deactivating, _) => unit.number("MainPID") == 0,
        // An admission that waits for a backoff or a sibling reports that in the status text.
        (_, "condition") => unit.number("NRestarts") > 0 && unit.get("StatusText").is_empty(),
        (_, phase) => phase == "auto-restart",
    }
}
