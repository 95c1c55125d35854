//! Builds the records of the view from the engine's rows, the plan and the [`Annotations`].

use std::num::NonZero;
use std::sync::Arc;

use woodward_engine::view;
use woodward_engine::{Engine, Exit, Reason, spec};
use woodward_host::record::events::fact::{probe, strategy};
use woodward_host::record::events::typed::CauseAndIntent;
use woodward_host::record::state::{Cause, ChildState, Hold, Local, Moment, Wanted};
use woodward_host::record::view::{Exhausted, HealthRecord, Kind, Limit, State};
use woodward_model::plan::external::External;
use woodward_model::util::values::timestamps::Timestamp;

use super::annotations::{Annotation, Annotations};
use super::compact_view::{CompactRow, PlainRow, USUAL_LIMIT};
use crate::Who;
use crate::plans::table::{WorkerEntry, WorkerTable};
use crate::probes::readiness::{NotReady, with_last_result};

/// The details of a running generation that the engine does not know.
#[derive(Default)]
pub(crate) struct RuntimeDetails {
    pub(crate) pid: Option<i32>,
    pub(crate) status: Option<String>,
    pub(crate) health: Option<HealthRecord>,
    /// Whether `health` has the results of a health check, and not only of a memory mark.
    pub(crate) is_checked: bool,
    /// The number of output lines that were dropped.
    pub(crate) dropped: u64,
    /// Why the provider or device of an external child cannot be observed.
    pub(crate) unobserved: Option<Box<str>>,
    /// Whether an operator has stopped the provider of an external child.
    pub(crate) provider_stopped: bool,
    /// Why the last attempt of the readiness probe failed.
    pub(crate) probe_failure: Option<NotReady>,
    /// The bare mount point that holds its start back.
    pub(crate) awaited_mount: Option<woodward_model::util::fstab::MountPoint>,
}

impl RuntimeDetails {
    /// Returns whether there is no status text, health record or dropped output to show.
    fn fits_plain_row(&self) -> bool {
        self.status.is_none() && self.health.is_none() && self.dropped == 0
    }

    /// Returns what an external child is waiting for, or why its state is unknown while it is up.
    fn take_external_obstacle(
        &mut self,
        state: State,
        external: &External,
        hide: impl Fn(&str) -> String,
    ) -> Option<Cause> {
        match (state, &external.device) {
            (State::Starting, Some(device)) if self.probe_failure.is_some() => {
                Some(Cause::DeviceMissing { device: hide(device), is_mount: false })
            }
            (State::Starting, None) if self.provider_stopped => Some(Cause::ExternalStopped),
            (State::Starting, None) => Some(Cause::ExternalDown),
            (State::Up, _) => {
                self.unobserved.take().map(|why| Cause::ExternalUnknown { detail: why.into() })
            }
            _ => None,
        }
    }
}

impl Annotations {
    /// Returns the cause and what is wanted, as the record of a child shows them. A dynamic child
    /// has no row when its last events are recorded.
    pub(crate) fn standing(
        &self,
        path: &str,
        row: Option<&view::Row>,
        table: &WorkerTable,
    ) -> CauseAndIntent {
        let Some(row) = row else {
            return CauseAndIntent { cause: self.cause(path).cloned(), wanted: None };
        };
        let is_task =
            row.key.and_then(|key| table.worker(key)).is_some_and(|worker| worker.plan.task);

        standing(row, shown_state(row, path, is_task), self.get(path), table)
    }

    /// Builds the published form of a row. `hide` takes a path and a text, and masks the secrets in
    /// the text.
    pub(crate) fn build_row(
        &self,
        engine: &Engine,
        row: &view::Row,
        table: &WorkerTable,
        mut running: RuntimeDetails,
        hide: impl Fn(&str, &str) -> String,
    ) -> CompactRow {
        let path = engine.path(row.path);
        let annotation = self.get(&path);
        let stopped_for = self.stopped_for(&path).cloned().map(Box::new);
        let worker = row.key.and_then(|key| table.worker(key));
        let budget = match worker {
            Some(worker) => worker.limit,
            None => table.supervisor_budget(&path),
        };

        let kind = kind_of(worker);
        // The proxy of a unit keeps running while the unit is stopped, and has a status text only
        // then.
        let is_unit_stopped =
            kind == Kind::Unit && row.state == view::State::Up && running.status.is_some();
        let state = if is_unit_stopped {
            State::Stopped
        } else {
            shown_state(row, &path, kind == Kind::Task)
        };

        let condition = worker.and_then(|worker| worker.plan.ready.as_ref());
        let external = worker.and_then(|worker| worker.plan.external());
        let condition = || condition.map(probe).or_else(|| external?.condition());
        if external.is_some() && running.status.is_none() {
            running.status = Some(match condition() {
                Some(what) if state != State::Starting => hide(&path, &format!("external: {what}")),
                _ => "external".to_owned(),
            });
        }
        let mount = running
            .awaited_mount
            .take()
            .map(|point| (hide(&path, &point.path.to_string_lossy()), point.place()));
        let waits_for = match row.state {
            view::State::Starting if mount.is_some() => mount
                .as_ref()
                .map(|(point, place)| format!("mount point {point} (not mounted) from {place}")),
            view::State::Starting => condition().map(|condition| {
                hide(&path, &with_last_result(condition, running.probe_failure.as_ref()))
            }),
            view::State::Waiting | view::State::Done => row.waits_for.map(|id| engine.path(id)),
            // The unmount reports what keeps its disk busy.
            view::State::Stopping if worker.is_some_and(|it| it.plan.mount.is_some()) => {
                running.status.clone()
            }
            _ => None,
        };

        let moment = Moment::now();
        let after = table.after(&path);
        let is_listening =
            state == State::Up && running.pid.is_none() && worker.is_some_and(|it| it.plan.lazy);

        let limit = budget.map(|budget| {
            Limit::new(row.used, budget.intensity, budget.period, Some(exhausted(budget.exhausted)))
        });

        if let Some(worker) = worker
            && let Ok(restarts) = u16::try_from(row.restarts)
            && row.hold.is_none()
            && row.next.is_none()
            && !row.manual
            && !is_listening
            && !row.stopped_by_hand
            && waits_for.is_none()
            && limit.is_none_or(|limit| limit == USUAL_LIMIT)
            && after.is_empty()
            && annotation.is_none_or(|annotation| annotation.cause.is_none())
            && stopped_for.is_none()
            && running.fits_plain_row()
        {
            let planned = &worker.plan.path;
            return CompactRow::Plain(PlainRow {
                path: if **planned == *path { planned.clone() } else { path.into() },
                since: Timestamp(moment.to_wall(row.since)),
                entered: row.since.into(),
                generation: row.generation.0,
                pid: running.pid.and_then(NonZero::new),
                restarts,
                has_usual_limit: limit.is_some(),
                exit: row.exit,
                kind,
                state,
            });
        }

        let held = row.hold.map(|hold| {
            held(hold, annotation.and_then(|annotation| annotation.holder.as_deref()), moment)
        });
        let CauseAndIntent { cause: change, wanted } = if is_unit_stopped {
            let detail = "its unit was stopped; use systemctl start or woodward restart".to_owned();
            CauseAndIntent { cause: Some(Cause::Ended { detail }), wanted: Some(Wanted::Down) }
        } else {
            standing(row, state, annotation, table)
        };
        let is_success = wanted == Some(Wanted::Completed);
        let wanted =
            wanted.unwrap_or(if is_listening { Wanted::Idle } else { Wanted::usual(kind, state) });

        let reason = match &change {
            // While an external child is up, where its provider runs matters more than why it last
            // went down.
            _ if external.is_some() && state == State::Up => None,
            change => change
                .as_ref()
                .map(|cause| cause.describe(is_success && row.exit != Some(Exit::Code(0)))),
        };

        let obstacle = if state == State::Waiting {
            waits_for.clone().map(|path| Cause::WaitingFor { path })
        } else if let Some(external) = external {
            running.take_external_obstacle(state, external, |text| hide(&path, text))
        } else if state == State::Starting
            && let Some((point, _)) = &mount
        {
            Some(Cause::DeviceMissing { device: point.clone(), is_mount: true })
        } else {
            None
        };
        let earlier_cause =
            if state == State::Waiting { change.clone().map(Box::new) } else { None };
        let cause = obstacle.or(change).or(row.manual.then_some(Cause::Manual));

        let failed_runs =
            annotation.and_then(|it| it.failed_runs.as_deref().copied()).unwrap_or_default();
        let proof = worker.map(|worker| failed_runs.proof(running.is_checked && !worker.plan.lazy));

        let local = Local {
            entered: row.since,
            is_temporary: worker.is_some_and(|worker| worker.restart == spec::Restart::Temporary),
            parked_pool: if state == State::Parked { engine.pool_of(row.path) } else { 0 },
            unprobed_predecessor: match state {
                State::Parked => {
                    engine.unprobed_predecessor(row.path).map(|id| engine.path(id).into())
                }
                _ => None,
            },
            is_parked_without_trial: state == State::Parked
                && worker.is_some()
                && external.is_none()
                && !engine.has_failed_trial(row.path),
            is_on_trial: engine.is_on_apply_trial(row.path),
            failing_since: annotation
                .and_then(|annotation| annotation.outage.as_ref()?.failing_since()),
            proof,
            earlier_cause,
            stopped_for,
            has_failed_by_itself: annotation
                .is_some_and(|annotation| annotation.has_failed_by_itself),
            is_repaired: annotation.is_some_and(|annotation| annotation.is_repaired),
            // The loss of a provider is what a request for an external child has to report.
            is_excused: external.is_none()
                && annotation.is_some_and(|annotation| annotation.is_excused),
            overdue_from: None,
        };

        CompactRow::Full(Arc::new(ChildState {
            after: after.to_vec(),
            pid: running.pid,
            generation: row.generation.0,
            restarts: row.restarts,
            since: Some(Timestamp(moment.to_wall(row.since))),
            reason,
            held,
            next: row
                .next
                .filter(|_| state != State::Stopped && mount.is_none())
                .map(|at| Timestamp(moment.to_wall(at))),
            exit: row.exit,
            strategy: budget.and_then(|budget| budget.strategy).map(|s| strategy(s).to_owned()),
            order: budget
                .filter(|budget| budget.by_dependencies)
                .map(|_| "dependencies".to_owned()),
            limit,
            waits_for,
            dropped_lines: running.dropped,
            status_text: running.status,
            manual: row.manual,
            health: running.health,
            wanted,
            cause: cause.map(Box::new),
            local: Some(local),
            ..ChildState::new(path, kind, state)
        }))
    }
}

fn kind_of(worker: Option<&WorkerEntry>) -> Kind {
    match worker {
        None => Kind::Supervisor,
        Some(worker) if worker.plan.task => Kind::Task,
        Some(worker) if worker.plan.unit.is_some() => Kind::Unit,
        Some(worker) if worker.plan.oneshot => Kind::Oneshot,
        Some(_) => Kind::Service,
    }
}

fn shown_state(row: &view::Row, path: &str, is_task: bool) -> State {
    match state(row.state) {
        State::Stopped if is_task && has_completed(row) => State::Done,
        // The engine keeps the child parked, but an operator has decided that it is no longer
        // wanted.
        State::Parked if row.stopped_by_hand && path.contains('/') => State::Stopped,
        state => state,
    }
}

fn standing(
    row: &view::Row,
    state: State,
    annotation: Option<&Annotation>,
    table: &WorkerTable,
) -> CauseAndIntent {
    let cause = last_change(row, state, annotation);

    let is_down =
        row.manual || is_stopped_by_operator(row, state) || matches!(cause, Some(Cause::Removed));
    let is_success = state == State::Stopped
        && table.has_completed(row)
        && matches!(cause, Some(Cause::Exited { .. } | Cause::Killed { .. } | Cause::Ended { .. }));

    let wanted = if is_down {
        Some(Wanted::Down)
    } else if is_success {
        Some(Wanted::Completed)
    } else {
        None
    };
    CauseAndIntent { cause, wanted }
}

fn is_stopped_by_operator(row: &view::Row, state: State) -> bool {
    matches!(state, State::Stopping | State::Stopped) && row.stopped_by_hand && !row.manual
}

/// Returns the cause of a child's last change. A requested stop takes precedence over a failure.
fn last_change(row: &view::Row, state: State, annotation: Option<&Annotation>) -> Option<Cause> {
    match annotation.and_then(|annotation| annotation.cause.as_deref()) {
        Some(stop @ Cause::Stopped { .. }) => Some(stop.clone()),
        _ if is_stopped_by_operator(row, state) => {
            let operator = annotation.and_then(|annotation| annotation.operator.clone());
            Some(Cause::Stopped { operator, saved: false })
        }
        Some(Cause::RestartedWith { path }) if state == State::Parked => {
            Some(Cause::DroppedWith { path: path.clone() })
        }
        cause => cause.cloned(),
    }
}

/// Returns whether a task has returned successfully without being stopped or held.
fn has_completed(row: &view::Row) -> bool {
    row.reason == Some(Reason::Normal) && row.hold.is_none() && !row.stopped_by_hand
}

fn held(hold: view::Hold, hand: Option<&Who>, moment: Moment) -> Hold {
    let who = hand.cloned().unwrap_or_default();
    Hold { by: who.by, text: who.text, until: hold.until.map(|at| Timestamp(moment.to_wall(at))) }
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
