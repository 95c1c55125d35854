//! The response to `GET /v1/usage`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use woodward_host::os::cgroups::usage::Usage;
use woodward_host::record::analysis::tally::Restarted;
use woodward_host::record::state::ChildState;

/// The resource usage and counters of one service or supervisor.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct ChildUsage {
    /// The full path.
    pub path: String,
    /// The current generation, or 0 if it was never started.
    pub generation: u64,
    /// The current resource usage, or `None` if it has no process.
    pub used: Option<Usage>,
    /// The number of restarts since the daemon started, by reason.
    pub restarts: BTreeMap<Restarted, u64>,
    /// The time that its last start took to become ready, in milliseconds.
    pub ready_ms: Option<u64>,
}

impl ChildUsage {
    /// Returns an entry with only the path and the generation filled in.
    pub(crate) fn of(row: &ChildState) -> ChildUsage {
        ChildUsage { path: row.path.clone(), generation: row.generation, ..ChildUsage::default() }
    }
}
