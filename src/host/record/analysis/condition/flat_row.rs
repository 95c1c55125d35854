//! The fields of a status row in one structure, from which default values can be left out.
//!
//! `#[serde(flatten)]` would avoid repeating the fields, but it buffers every row, which makes
//! reading several times slower.

use serde::{Deserialize, Serialize};
use woodward_model::util::values::timestamps::Timestamp;

use super::{Condition, Count, ExternalStatus, RowCondition, plain_verdict};
use crate::record::format;
use crate::record::state::row::{read_exit, write_since};
use crate::record::state::{Cause, ChildState, Delayed, Hold, JobState, RootCause, Wanted};
use crate::record::view::{HealthRecord, Kind, Limit, State};
use crate::record::waits::{OpenWait, Protection};

/// A row as a daemon sends it, and as it is written for `GET /v1/status?compact`.
#[derive(Serialize, Deserialize)]
pub(super) struct FlatRow {
    path: String,
    kind: Kind,
    state: State,
    since: String,
    condition: Condition,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    condition_reason: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    services: Option<Count>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pid: Option<i32>,
    #[serde(default, skip_serializing_if = "is_default")]
    generation: u64,
    #[serde(default, skip_serializing_if = "is_default")]
    restarts: u32,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    reason: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    held: Option<Hold>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<Timestamp>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    exit: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    strategy: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    order: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    after: Vec<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    limit: Option<Limit>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    waits_for: Option<String>,
    #[serde(default, skip_serializing_if = "is_default")]
    dropped_lines: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    status_text: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    health: Option<HealthRecord>,
    #[serde(default, skip_serializing_if = "is_default")]
    manual: bool,
    #[serde(default, skip_serializing_if = "is_default")]
    external: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    runbook: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    provider: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    revision_digest: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    tree_file: Option<String>,
    /// It is left out if the row has no text, no cause and the usual value.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    wanted: Option<Wanted>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cause: Option<Box<Cause>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    root_cause: Option<Box<RootCause>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    job: Option<Box<JobState>>,
    #[serde(default, skip_serializing_if = "is_default")]
    busy: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    delayed: Option<Box<Delayed>>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    protection: Option<Box<Protection>>,
    #[serde(default, skip_serializing_if = "is_default")]
    waits: Vec<OpenWait>,
    #[serde(default, skip_serializing_if = "is_default")]
    restart_pending: bool,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl FlatRow {
    pub(super) fn new(child: ChildState, verdict: &RowCondition, extra: ExternalStatus) -> FlatRow {
        let has_text =
            child.reason.is_some() || child.waits_for.is_some() || child.status_text.is_some();
        let is_plain = !has_text
            && child.protection.is_none()
            && child.cause.is_none()
            && child.wanted == Wanted::usual(child.kind, child.state);

        let condition_reason =
            (verdict != plain_verdict(child.state)).then(|| verdict.reason.to_string());
        FlatRow {
            condition: verdict.condition,
            condition_reason,
            wanted: (!is_plain).then_some(child.wanted),
            cause: child.cause,
            root_cause: verdict.root.clone(),
            job: child.job,
            busy: child.is_busy,
            delayed: child.delayed,
            protection: child.protection,
            waits: extra.waits,
            restart_pending: child.is_outdated,
            services: verdict.services,
            path: child.path,
            kind: child.kind,
            state: child.state,
            since: write_since(child.since),
            pid: child.pid,
            generation: child.generation,
            restarts: child.restarts,
            reason: child.reason,
            held: child.held,
            next: child.next,
            exit: child.exit.map(format::exit),
            strategy: child.strategy,
            order: child.order,
            after: child.after,
            limit: child.limit,
            waits_for: child.waits_for,
            dropped_lines: child.dropped_lines,
            status_text: child.status_text,
            health: child.health,
            manual: child.manual,
            external: extra.external,
            runbook: extra.runbook,
            provider: extra.provider,
            revision: extra.revision,
            revision_digest: extra.revision_digest,
            tree_file: extra.tree_file,
        }
    }

    /// Returns the row, its verdict, and the fields that come from its plan.
    pub(super) fn into_parts(self) -> (ChildState, RowCondition, ExternalStatus) {
        let condition = self.condition;
        let verdict = match self.condition_reason {
            None if condition == Condition::Healthy => plain_verdict(self.state).clone(),
            reason => RowCondition {
                condition,
                reason: reason.unwrap_or_default().into(),
                services: self.services,
                root: self.root_cause,
            },
        };

        let child = ChildState {
            path: self.path,
            kind: self.kind,
            state: self.state,
            since: Timestamp::parse(&self.since),
            pid: self.pid,
            generation: self.generation,
            restarts: self.restarts,
            reason: self.reason,
            held: self.held,
            next: self.next,
            exit: self.exit.as_deref().map(read_exit),
            strategy: self.strategy,
            order: self.order,
            after: self.after,
            limit: self.limit,
            waits_for: self.waits_for,
            dropped_lines: self.dropped_lines,
            status_text: self.status_text,
            health: self.health,
            manual: self.manual,
            wanted: self.wanted.unwrap_or(Wanted::without_cause(
                self.kind,
                self.state,
                self.manual,
            )),
            cause: self.cause,
            job: self.job,
            is_busy: self.busy,
            delayed: self.delayed,
            protection: self.protection,
            is_outdated: self.restart_pending,
            local: None,
        };
        let extra = ExternalStatus {
            external: self.external,
            runbook: self.runbook,
            provider: self.provider,
            revision: self.revision,
            revision_digest: self.revision_digest,
            tree_file: self.tree_file,
            waits: self.waits,
            problems: Vec::new(),
        };

        (child, verdict, extra)
    }
}
