//! Decides which listening sockets stay open: those of services that are running or will run again.
//!
//! Connections are queued while a service restarts or backs off, and while a supervisor above it
//! restarts. The sockets are closed, so that connections are refused, when the service is parked,
//! done, removed from the plan, or manually stopped along with or without its supervisor. The
//! exception is a service that was parked by a failed apply: its clients wait for the rollback.

use std::collections::HashSet;
use std::sync::Arc;

use woodward_engine::view::State;
use woodward_engine::{Engine, PathId};
use woodward_host::os::Os;
use woodward_model::plan::Listen;

use crate::plans::table::WorkerTable;
use crate::worker::Child;

/// Closes the sockets on which no service will accept connections.
pub(crate) fn close_unused<'k>(
    os: &Os,
    engine: &Engine,
    table: &'k WorkerTable,
    children: impl Iterator<Item = &'k Arc<Child>>,
) {
    let open = os.open_sockets();
    if open.is_empty() {
        return;
    }
    let mut wanted = HashSet::new();
    let planned = table.plans().map(|plan| (&*plan.path, plan));
    // Instances of a template have paths of their own, and may share a socket.
    for (path, plan) in planned.chain(children.map(|child| (&*child.path, &child.plan))) {
        if !plan.listen.is_empty()
            && engine.find(path).is_some_and(|id| will_run(engine, table, id))
        {
            wanted.extend(plan.listen.iter().map(Listen::key));
        }
    }
    for name in open.iter().filter(|name| !wanted.contains(&***name)) {
        os.close_socket(name);
    }
}

/// Returns whether a child and all its ancestors are running or will run again.
fn will_run(engine: &Engine, table: &WorkerTable, id: PathId) -> bool {
    let Some(row) = engine.row(id) else { return false };
    let is_parked = row.state == State::Parked && !engine.has_failed_trial(id);
    let down =
        is_parked || row.state == State::Done || row.stopped_by_hand || table.has_completed(&row);
    if down {
        return false;
    }
    match row.parent {
        Some(parent) => will_run(engine, table, parent),
        None => row.state != State::Stopped,
    }
}
