//! The typed list of the operations that wait for busy services.

use std::hash::{BuildHasher, RandomState};

use serde::{Deserialize, Serialize};
use woodward_model::util::values::timestamps::Timestamp;

/// Returns a random ID for a wait, which is short enough to type.
pub fn new_id() -> String {
    format!("{:08x}", RandomState::new().hash_one(0_u8) >> 32)
}

/// A planned operation that busy services delay, or have delayed.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct OpenWait {
    /// It stays the same when the daemon is replaced.
    pub id: String,
    pub kind: WaitKind,
    /// The path that the operation was requested for.
    pub path: String,
    /// Whether a restart leaves the siblings alone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub only: bool,
    pub by: String,
    /// A description such as `the restart of site/camera by ana`.
    pub operation: String,
    pub state: WaitState,
    /// When the operation was requested.
    pub since: Timestamp,
    /// When the last of its services stops delaying it.
    pub until: Option<Timestamp>,
    pub services: Vec<AwaitedService>,
    pub can_cancel: bool,
    /// Why a cancelled operation did not take place.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<String>,
}

impl OpenWait {
    /// Returns whether the operation is being delayed now.
    pub fn is_delayed(&self) -> bool {
        !self.services.is_empty()
    }

    pub fn is_over(&self) -> bool {
        matches!(self.state, WaitState::Done | WaitState::Cancelled)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitKind {
    Restart,
    Stop,
    Removal,
    Apply,
    RollingRestart,
    Handover,
    Shutdown,
    #[default]
    #[serde(other)]
    Other,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitState {
    /// The operation has begun. Each stop signal still waits until its service is idle.
    Proceeding,
    /// The operation is over. This does not say that its services have come up.
    Done,
    Cancelled,
    /// The operation has not stopped anything yet.
    #[default]
    #[serde(other)]
    Waiting,
}

/// A service that delays an operation.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct AwaitedService {
    pub path: String,
    /// The host of the service, unless it runs on this one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    pub reason: WaitReason,
    /// When its `max` expires.
    pub until: Timestamp,
}

impl AwaitedService {
    /// Returns the path, followed by the host of a remote service.
    pub fn name(&self) -> String {
        self.host
            .as_ref()
            .map_or_else(|| self.path.clone(), |host| format!("{} on {host}", self.path))
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum WaitReason {
    /// Its `drain` command has not finished.
    Draining,
    /// Its probe gives no answer, and the last answer was not "idle".
    NoAnswer,
    /// It was idle, and a fresh answer is awaited.
    Probing,
    #[default]
    #[serde(other)]
    Busy,
}

impl WaitReason {
    /// Returns the words that complete "the service is …".
    pub fn text(self) -> &'static str {
        match self {
            WaitReason::Busy => "busy",
            WaitReason::Draining => "being drained",
            WaitReason::NoAnswer => "assumed busy because its probe gives no answer",
            WaitReason::Probing => "being probed",
        }
    }
}

/// The state of a service's `busy` probe and of its `drain` and `resume` commands.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Protection {
    /// Whether `drain` has been run, and `resume` has not succeeded since.
    pub drained: bool,
    /// The dependency that an operation has stopped, and that must be up before the service is
    /// resumed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drained_for: Option<String>,
    /// Whether the probe has never found the service busy, which may mean that the probe is wrong.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub never_busy: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub probe_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain_error: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub resume_error: Option<String>,
}

impl Protection {
    pub(crate) fn has_error(&self) -> bool {
        self.probe_error.is_some() || self.drain_error.is_some() || self.resume_error.is_some()
    }

    /// Returns the clauses that it adds to the reason of a row.
    pub(crate) fn clauses(&self) -> Vec<String> {
        let mut clauses = Vec::new();
        if self.drained {
            clauses.push(match &self.drained_for {
                Some(dependency) => format!("drained until {dependency} is up"),
                None => "drained".to_owned(),
            });
        }
        if self.never_busy {
            clauses.push("not seen busy yet".to_owned());
        }
        clauses
    }
}
