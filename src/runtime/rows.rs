//! Builds the rows of the view from the engine's rows, the plan and the [`Annotations`].

use std::num::NonZero;
use std::sync::Arc;

use woodward_engine::view::{self, Hold};
use woodward_engine::{Engine, Exit, Reason, Time, spec};

use super::Who;
use super::annotations::{Annotation, Annotations};
use super::compact_view::{CompactRow, PlainRow};
use super::readiness::with_last_result;
use super::table::WorkerTable;
use super::view::{Exhausted, HealthRecord, Held, Kind, Limit, Row, State};
use crate::os::clock;
use crate::record::condition::{NORMAL_EXIT, STOPPED_BY};
use crate::record::fact::{probe, strategy};
use crate::record::format::{exit, rfc3339};

/// The details of a running generation that the engine does not know.
#[derive(Default)]
pub(super) struct RuntimeDetails {
    pub(super) pid: Option<i32>,
    pub(super) status: Option<String>,
    pub(super) health: Option<HealthRecord>,
    /// The number of output lines that were dropped.
    pub(super) dropped: u64,
    /// Why the last attempt of the readiness probe failed.
    pub(super) probe_failure: Option<String>,
}

impl RuntimeDetails {
    /// Returns whether there is no status text, health record or dropped output to show.
    fn fits_plain_row(&self) -> bool {
        self.status.is_none() && self.health.is_none() && self.dropped == 0
    }
}

impl Annotations {
    /// Builds the published form of a row. `hide` takes a path and a text, and masks the secrets in the text.
    pub(super) fn build_row(
        &self,
        engine: &Engine,
        row: &view::Row,
        table: &WorkerTable,
        mut running: RuntimeDetails,
        hide: impl Fn(&str, &str) -> String,
    ) -> CompactRow {
        let path = engine.path(row.path);
        let annotation = self.get(&path);
        let worker = row.key.and_then(|key| table.worker(key));
        let budget = match worker {
            Some(worker) => worker.limit,
            None => table.supervisor_budget(&path),
        };
        let kind = match worker {
            None => Kind::Supervisor,
            Some(worker) if worker.plan.task => Kind::Task,
            Some(worker) if worker.plan.unit.is_some() => Kind::Unit,
            Some(worker) if worker.plan.oneshot => Kind::Oneshot,
            Some(_) => Kind::Service,
        };
        let state = match state(row.state) {
            State::Stopped if kind == Kind::Task && has_completed(row) => State::Done,
            state => state,
        };
        let condition = worker.and_then(|worker| worker.plan.ready.as_ref());
        let external = worker.and_then(|worker| worker.plan.external());
        let condition = || condition.map(probe).or_else(|| external?.condition());
        if external.is_some() && running.status.is_none() {
            let watched = condition().filter(|_| state != State::Starting);
            running.status =
                Some(watched.map_or("external".to_owned(), |what| hide(&path, &format!("external: {what}"))));
        }
        let waits_for = match row.state {
            view::State::Starting => condition()
                .map(|condition| hide(&path, &with_last_result(condition, running.probe_failure.as_deref()))),
            view::State::Waiting => row.waits_for.map(|id| engine.path(id)),
            _ => None,
        };
        let (moment, after) = (ClockPair::now(), table.after(&path));
        if let Some(worker) = worker
            && row.hold.is_none()
            && row.next.is_none()
            && !row.manual
            && !row.stopped_by_hand
            && waits_for.is_none()
            && budget.is_none()
            && after.is_empty()
            && annotation.is_none_or(|annotation| annotation.reason.is_none())
            && running.fits_plain_row()
        {
            let planned = &worker.plan.path;
            return CompactRow::Plain(PlainRow {
                path: if **planned == *path { planned.clone() } else { path.into() },
                since: moment.wall(row.since),
                generation: row.generation.0,
                pid: running.pid.and_then(NonZero::new),
                restarts: row.restarts,
                exit: row.exit,
                kind,
                state,
            });
        }
        let held = row
            .hold
            .map(|hold| held(hold, annotation.and_then(|annotation| annotation.operator.as_ref()), &moment));
        // While an external child is up, where its provider runs matters more than why it last went down.
        let reason =
            shown_reason(row, state, annotation).filter(|_| external.is_none() || state != State::Up);
        let whole = Row {
            after: after.to_vec(),
            path,
            kind,
            state,
            pid: running.pid,
            generation: row.generation.0,
            restarts: row.restarts,
            since: moment.to_rfc3339(row.since),
            reason,
            held,
            next: row.next.map(|at| moment.to_rfc3339(at)),
            exit: row.exit.map(exit),
            strategy: budget.and_then(|budget| budget.strategy).map(|s| strategy(s).to_owned()),
            order: budget.filter(|budget| budget.by_dependencies).map(|_| "dependencies".to_owned()),
            limit: budget.map(|a| Limit {
                used: row.used,
                intensity: a.intensity,
                period: a.period,
                exhausted: Some(exhausted(a.exhausted)),
            }),
            waits_for,
            dropped_lines: running.dropped,
            status_text: running.status,
            manual: row.manual,
            health: running.health,
        };
        CompactRow::Full(Arc::new(whole))
    }
}

/// Returns the reason of a row. For a child that is down, the reason must distinguish a requested stop or a
/// success from a failure, because the condition is computed from it.
fn shown_reason(row: &view::Row, state: State, annotation: Option<&Annotation>) -> Option<String> {
    let reason = annotation.and_then(|annotation| annotation.reason.clone());
    let is_down = matches!(state, State::Stopping | State::Stopped) && !row.manual;
    if is_down && row.stopped_by_hand && !reason.as_ref().is_some_and(|text| text.starts_with(STOPPED_BY)) {
        let who = annotation.and_then(|annotation| annotation.operator.as_ref());
        return Some(format!("{STOPPED_BY}{}", who.map_or("an operator".to_owned(), Who::to_string)));
    }
    // A temporary service goes down with its restart group, but does not come back with it.
    if let (State::Parked, Some(sibling)) =
        (state, reason.as_ref().and_then(|text| text.strip_prefix("restarted with ")))
    {
        return Some(format!("stopped with its sibling {sibling} and not restarted"));
    }
    let is_declared_success = state == State::Stopped
        && row.key.is_some()
        && !row.stopped_by_hand
        && row.reason == Some(Reason::Normal)
        && row.exit != Some(Exit::Code(0));
    reason.map(|reason| if is_declared_success { reason + NORMAL_EXIT } else { reason })
}

/// Returns whether a task has returned successfully without being stopped or held.
fn has_completed(row: &view::Row) -> bool {
    row.reason == Some(Reason::Normal) && row.hold.is_none() && !row.stopped_by_hand
}

fn held(hold: Hold, hand: Option<&Who>, moment: &ClockPair) -> Held {
    let who = hand.cloned().unwrap_or_default();
    Held { by: who.by, text: who.text, until: hold.until.map(|at| moment.to_rfc3339(at)) }
}

/// One instant on both the monotonic clock and the wall clock, for converting between them.
struct ClockPair {
    now: Time,
    wall: u64,
}

impl ClockPair {
    fn now() -> ClockPair {
        ClockPair { now: clock::now(), wall: clock::wall() }
    }

    /// Converts a monotonic time to milliseconds since the Unix epoch.
    fn wall(&self, at: Time) -> u64 {
        (self.wall + at.0).saturating_sub(self.now.0)
    }

    fn to_rfc3339(&self, at: Time) -> String {
        rfc3339(self.wall(at))
    }
}

fn exhausted(then: spec::Exhausted) -> Exhausted {
    match then {
        spec::Exhausted::Escalate => Exhausted::Escalate,
        spec::Exhausted::Park => Exhausted::Park,
        spec::Exhausted::Exit => Exhausted::Exit,
        spec::Exhausted::Failover => Exhausted::Failover,
        spec::Exhausted::Reboot => Exhausted::Reboot,
    }
}

fn state(state: view::State) -> State {
    match state {
        view::State::Waiting => State::Waiting,
        view::State::Starting => State::Starting,
        view::State::Up => State::Up,
        view::State::Backoff => State::Backoff,
        view::State::Stopping => State::Stopping,
        view::State::Stopped => State::Stopped,
        view::State::Done => State::Done,
        view::State::Parked => State::Parked,
    }
}
