//! The response to `GET /v1/impact`.

use serde::{Deserialize, Serialize};
use woodward_host::record::work::WorkAtRisk;

/// The consequences of the manual commands for one child. All paths are full paths, in start order.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Impact {
    pub path: String,
    pub stop: StopImpact,
    pub restart: RestartImpact,
    /// It is set for a service that is up, if the engine has a forecast.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub crash: Option<CrashImpact>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct CrashImpact {
    /// The services that are started as a result, whether or not they run now.
    pub restarts: Vec<String>,
    /// The running services that stay down, which may include the one that crashes.
    pub stops: Vec<String>,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct StopImpact {
    /// The running services at or below the path and `siblings`.
    pub stops: Vec<String>,
    /// The siblings that stop first because of their `restart_with`, and return with the child.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub siblings: Vec<String>,
    /// The siblings that depend on the child and keep running.
    pub stays_up: Vec<String>,
    /// The running services at or below `stays_up` that are drained until the child is up again.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub stays_drained: Vec<String>,
    /// The work that the stop would wait for or cut short.
    #[serde(default, skip_serializing_if = "WorkAtRisk::is_empty")]
    pub work: WorkAtRisk,
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct RestartImpact {
    /// The siblings in the child's restart group, whatever their state.
    pub(crate) siblings: Vec<String>,
    /// The siblings that restart even with `only`, because of their `restart_with`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub with_only: Vec<String>,
    /// The running services that are stopped and started again.
    pub restarts: Vec<String>,
    /// The services that are down and are started.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) starts: Vec<String>,
    /// The running services that are stopped and stay down, because they are temporary or lack a
    /// dependency.
    pub stops: Vec<String>,
    /// The other running services that the same `each` has declared.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub replicas: Vec<String>,
    /// The work that the restart would wait for or cut short.
    #[serde(default, skip_serializing_if = "WorkAtRisk::is_empty")]
    pub work: WorkAtRisk,
    /// The same for a restart with `only`.
    #[serde(default, skip_serializing_if = "WorkAtRisk::is_empty")]
    pub work_with_only: WorkAtRisk,
}
