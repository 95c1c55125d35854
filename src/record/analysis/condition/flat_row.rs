//! The fields of a status row in one structure, from which default values can be left out.
//!
//! `#[serde(flatten)]` would avoid repeating the fields, but it buffers every row, which makes reading several times slower.

use serde::{Deserialize, Serialize};

use super::{Condition, Count, ExternalStatus, Verdict, plain_verdict};
use crate::record::view::{HealthRecord, Held, Kind, Limit, Row, State};

/// A row as a daemon of any release sends it, and as it is written for `GET /v1/status?compact`.
#[derive(Serialize, Deserialize)]
pub(super) struct FlatRow {
    path: String,
    kind: Kind,
    state: State,
    since: String,
    /// The first releases report no conditions.
    condition: Option<Condition>,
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
    held: Option<Held>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<String>,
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
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

impl FlatRow {
    pub(super) fn new(row: Row, verdict: &Verdict, extra: ExternalStatus) -> FlatRow {
        let condition_reason = (verdict != plain_verdict(row.state)).then(|| verdict.reason.to_string());
        FlatRow {
            condition: Some(verdict.condition),
            condition_reason,
            services: verdict.services,
            path: row.path,
            kind: row.kind,
            state: row.state,
            since: row.since,
            pid: row.pid,
            generation: row.generation,
            restarts: row.restarts,
            reason: row.reason,
            held: row.held,
            next: row.next,
            exit: row.exit,
            strategy: row.strategy,
            order: row.order,
            after: row.after,
            limit: row.limit,
            waits_for: row.waits_for,
            dropped_lines: row.dropped_lines,
            status_text: row.status_text,
            health: row.health,
            manual: row.manual,
            external: extra.external,
            runbook: extra.runbook,
            provider: extra.provider,
            revision: extra.revision,
            revision_digest: extra.revision_digest,
        }
    }

    /// Returns the row, its verdict if the daemon has reported one, and the fields that come from its plan.
    pub(super) fn into_parts(self) -> (Row, Option<Verdict>, ExternalStatus) {
        let verdict = self.condition.map(|condition| match self.condition_reason {
            None if condition == Condition::Healthy => plain_verdict(self.state).clone(),
            reason => {
                Verdict { condition, reason: reason.unwrap_or_default().into(), services: self.services }
            }
        });
        let row = Row {
            path: self.path,
            kind: self.kind,
            state: self.state,
            since: self.since,
            pid: self.pid,
            generation: self.generation,
            restarts: self.restarts,
            reason: self.reason,
            held: self.held,
            next: self.next,
            exit: self.exit,
            strategy: self.strategy,
            order: self.order,
            after: self.after,
            limit: self.limit,
            waits_for: self.waits_for,
            dropped_lines: self.dropped_lines,
            status_text: self.status_text,
            health: self.health,
            manual: self.manual,
        };
        let extra = ExternalStatus {
            external: self.external,
            runbook: self.runbook,
            provider: self.provider,
            revision: self.revision,
            revision_digest: self.revision_digest,
        };
        (row, verdict, extra)
    }
}
