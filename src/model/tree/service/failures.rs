//! Decides what the failures of a service lead to: its restart limit, and whether a failed one-shot
//! runs again.
//!
//! The loader decides this from the whole file, so that a subtree that runs alone behaves as it
//! does within its tree.

use std::time::Duration;

use woodward_engine::spec::{self, Exhausted, FailedRun, Restart, Status};

use crate::plan::WorkerPlan;
use crate::plan::container::EXIT_NOT_STARTED;
use crate::tree::expansion::expand::Level;
use crate::tree::supervisor;
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::Table;
use crate::util::diagnostic::Report;

/// How long a service without `limit` stays parked.
const DEFAULT_RETRY: Duration = Duration::from_secs(60);

/// The keys with which the author of a one-shot declares that it is safe to repeat.
const RETRY_KEYS: [&str; 2] = ["restart", "limit"];

/// What a tree is run as.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Role {
    Ordinary,
    /// The tree is the reason why a container or a command runs.
    Init,
    /// The tree moves to another node when it gives up.
    FailoverGroup,
}

impl Role {
    pub fn of(root: &DecodedTable, is_init: bool) -> Role {
        if root.table("failover").is_some() {
            Role::FailoverGroup
        } else if is_init {
            Role::Init
        } else {
            Role::Ordinary
        }
    }
}

/// Returns whether a supervisor has a key that only matters if failures escalate to it.
pub(crate) fn declares_escalation(settings: &DecodedTable) -> bool {
    ["intensity", "period", "exhausted"].iter().any(|key| settings.get(key).is_some())
}

/// Completes the specification of a service. `own` is its table without inherited keys.
pub(super) fn complete(
    child: &mut spec::Child,
    own: &Table,
    settings: &DecodedTable,
    level: &Level,
    plan: &WorkerPlan,
) {
    let spec::Kind::Worker(worker) = &mut child.kind else { return };
    if worker.job {
        return;
    }
    worker.limit = settings.table("limit").map(|table| written_limit(table, level.otp));
    if level.otp || plan.supervisord.is_some() || worker.init || child.restart == Restart::Temporary
    {
        return;
    }

    let escalates = level.escalates
        || level.role == Role::FailoverGroup
        || worker.essential
        || child.significant;
    if worker.limit.is_none() && !escalates {
        worker.limit = Some(default_limit());
    }

    if worker.oneshot && !RETRY_KEYS.iter().any(|key| own.has(key)) {
        worker.failed_run = match level.role {
            // Parking an essential one-shot ends an init too, and passes on its exit status.
            Role::Init if worker.essential => FailedRun::Park,
            Role::Init | Role::FailoverGroup => FailedRun::GiveUp,
            Role::Ordinary => FailedRun::Park,
        };
        if !own.has("restart_force_exit_status") {
            worker.ends.force.clear();
        }
        // The wrapper of a container has run even if the container has not.
        if plan.container.is_some() {
            worker.ends.force.push(Status::Code(EXIT_NOT_STARTED.into()));
        }
    }
}

/// Warns about a `backoff` that suggests retries which a one-shot does not get.
pub(super) fn advise(report: &mut Report, child: &spec::Child, own: &Table, path: &str) {
    let spec::Kind::Worker(worker) = &child.kind else { return };
    if let Some(entry) = own.entry("backoff")
        && entry.value.table().is_some()
        && worker.runs_once()
        && !own.has("restart_force_exit_status")
    {
        report
            .warning(
                entry.key_span,
                format!("{path}: `backoff` does not repeat a one-shot that has failed"),
            )
            .hint("add restart = \"transient\" if it is safe to run again, or remove `backoff`");
    }
}

fn default_limit() -> spec::Limit {
    let (intensity, period) = supervisor::limit_defaults(false);
    spec::Limit {
        intensity,
        period,
        exhausted: Exhausted::Park,
        retry_after: Some(DEFAULT_RETRY),
        min_uptime: None,
    }
}

fn written_limit(table: &DecodedTable, otp: bool) -> spec::Limit {
    let (intensity, period) = supervisor::limit_defaults(otp);
    spec::Limit {
        intensity: table.integer("intensity").unwrap_or(intensity),
        period: table.duration("period").map_or(period, supervisor::seconds),
        exhausted: match table.keyword("exhausted") {
            Some("escalate") => Exhausted::Escalate,
            _ => Exhausted::Park,
        },
        retry_after: table.duration("retry_after"),
        min_uptime: table.duration("min_uptime"),
    }
}
