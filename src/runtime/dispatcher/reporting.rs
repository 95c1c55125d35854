//! The dispatcher's output: it turns the engine's facts into recorded events, and its rows into the
//! published view.

use std::sync::Arc;
use std::time::Duration;

use woodward_engine::spec::Restart;
use woodward_engine::view::{Row, State};
use woodward_engine::{Blame, Exit, Fact, FailedStart, Reason, Time, What};
use woodward_host::os::clock;
use woodward_host::record::Stream;
use woodward_host::record::events::fact::{Extras, FactContext, FactLine};
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::{CauseAndIntent, Marks};
use woodward_host::record::format::{is_within, span};
use woodward_host::record::state::Cause;
use woodward_model::plan::is_guard_lock;
use woodward_model::util::secrets::hide;

use super::super::worker::StartError;
use super::workers::LiveGeneration;
use super::{Dispatcher, outdated, sockets};
use crate::plans::running_plan::RunningPlan;
use crate::plans::table::WorkerEntry;
use crate::status::annotations::Circumstances;
use crate::status::outage::{Run, Work};
use crate::status::rows::RuntimeDetails;

/// A fact from the engine that has not been formatted yet, with the time at which it happened.
pub(super) struct PendingFact {
    fact: Fact,
    /// The wall-clock time, in milliseconds since the Unix epoch.
    at: u64,
    now: Time,
}

/// Returns the event for processes that were killed after the main process exited. After a
/// successful exit that was not requested, a service most likely daemonized, so the event
/// explains that. A one-shot is meant to exit.
fn leftovers_event(fact: &Fact, line: &FactLine, who: &str, is_oneshot: bool) -> FactLine {
    let at = line.at;
    let incident = line.incident;
    let path = &line.path;
    let generation = line.generation;
    let normal = matches!(
        fact.what,
        What::Ended { exit: Exit::Code(0), asked: false, .. }
            | What::StartFailed { why: FailedStart::Ended(Exit::Code(0)) }
    );
    if normal && !is_oneshot {
        let text = format!(
            "killed its background processes: {who}; a service must stay in the foreground"
        );
        return FactLine::plain(at, incident, path, generation, EventKind::BackgroundKilled, text);
    }
    let text = format!("killed its remaining processes: {who}");
    FactLine::plain(at, incident, path, generation, EventKind::LeftoversKilled, text)
}

/// Returns the event that precedes the `exit` of a service whose `stop.wait` has run out.
fn cut_off_event(exit: &FactLine, wait: Duration) -> FactLine {
    let text = format!(
        "its stop was cut short: it had not exited when its `stop.wait` of {} ran out, so it got the stop signal",
        span(wait)
    );
    FactLine::plain(exit.at, exit.incident, &exit.path, exit.generation, EventKind::WorkCut, text)
}

/// Returns whether the event reports a failed start or an exit other than an orderly stop.
fn is_unexpected_exit(what: What) -> bool {
    matches!(
        what,
        What::StartFailed { .. }
            | What::Ended { asked: false, .. }
            | What::Ended { reason: Reason::Sick | Reason::NotReady, .. }
    )
}

/// Returns whether a fact is the exit of a generation that has failed, before its stop or during
/// it.
fn is_failed_exit(live: &LiveGeneration, what: What) -> bool {
    let What::Ended { reason, .. } = what else { return is_unexpected_exit(what) };
    // An unhealthy service is asked to stop, so its exit may look clean.
    let is_unhealthy =
        live.details.as_ref().is_some_and(|details| details.health_failure.is_some());
    // A service that gets no time to stop is meant to be killed.
    let has_time = live.worker.child.shutdown.is_none_or(|time| !time.is_zero());
    let is_overdue = reason == Reason::Killed && has_time;

    is_unexpected_exit(what) || reason == Reason::Crash || is_unhealthy || is_overdue
}

/// Returns what the worker has reported about the failure that an event describes.
fn failure_details(live: &LiveGeneration, what: What) -> Option<StartError> {
    let details = live.details.as_ref();
    match what {
        What::StartFailed { why: FailedStart::TooLate }
        | What::Ended { reason: Reason::NotReady, .. } => {
            live.worker.readiness_failure().map(|why| StartError::from(why.to_string()))
        }
        What::StartFailed { .. } | What::Ended { .. } => {
            details.and_then(|details| details.error.clone())
        }
        What::Sick => {
            details.and_then(|details| details.health_failure.clone()).map(StartError::from)
        }
        _ => None,
    }
}

fn without_secrets(error: StartError, secrets: &[String]) -> StartError {
    StartError { text: hide(secrets, &error.text), short: hide(secrets, &error.short), ..error }
}

/// Returns the secrets to mask for the tree that contains `path`.
pub(super) fn secrets<'a>(plans: &'a [Arc<RunningPlan>], path: &str) -> &'a [String] {
    plans.iter().find(|plan| is_within(path, plan.id())).map_or(&[], |plan| plan.secrets())
}

impl Dispatcher {
    /// Queues a fact for recording. Formatting is slower than deciding, so a start that follows it
    /// is sent first.
    pub(super) fn queue_fact(&mut self, fact: Fact) {
        if fact.what == What::Starting {
            self.queues.starting = Some((fact.generation, fact.incident));
        }
        self.queues.pending_facts.push(PendingFact { fact, at: clock::wall(), now: clock::now() });
    }

    /// Records the queued facts in order.
    pub(super) fn record_pending_facts(&mut self) {
        let mut pending = std::mem::take(&mut self.queues.pending_facts);
        for fact in pending.drain(..) {
            self.record_fact(&fact);
        }
        self.queues.pending_facts = pending;
    }

    /// Records that a failure is charged to a dependency.
    pub(super) fn record_blame(&mut self, blame: &Blame) {
        self.record_pending_facts();

        let path = self.engine.path(blame.path);
        let dependency = self.engine.path(blame.dependency);
        let missing = self.engine.row(blame.dependency).filter(|row| row.state != State::Up);
        let is_unhealthy =
            missing.is_none() && self.engine.failing_since(blame.dependency).is_some();
        let marks = Marks {
            down_dependency: is_unhealthy.then_some(dependency.as_str()),
            ..self.annotations.blame(blame, &self.engine, clock::now())
        };

        let mut line =
            FactLine::of_blame(clock::wall(), blame.incident, &path, &dependency).with_part(marks);
        if line.keeps_own_cause() {
            "the failure is not counted, because a dependency is or has been down"
                .clone_into(&mut line.text);
        }
        self.record.fact(line);
    }

    /// Notes the start of a run. Nothing is known about the earlier checks of a run that was
    /// adopted.
    fn begin_run(&mut self, fact: &Fact, now: Time) {
        let Some(live) = self.live.get_mut(&fact.generation) else { return };

        live.run = if fact.what == What::Ready {
            let plan = live.worker.plan();
            let work =
                if plan.health.is_some() && !plan.lazy { Work::Unchecked } else { Work::Unknown };
            Some(Run { ready: now, work })
        } else {
            let up = self.engine.row(fact.path).filter(|row| row.state == State::Up);
            up.map(|row| Run { ready: row.since, work: Work::Unknown })
        };
    }

    /// Records a fact as an event, with the details that only the dispatcher knows.
    fn record_fact(&mut self, PendingFact { fact, at, now }: &PendingFact) {
        if matches!(fact.what, What::Ready | What::Adopted) {
            self.begin_run(fact, *now);
        }
        // `why` shows the last incident, which must have the failures of the stop's commands.
        if let What::Asked { .. } = fact.what
            && let Some(live) = self.live.get_mut(&fact.generation)
        {
            live.incident = fact.incident;
        }
        if is_unexpected_exit(fact.what) {
            self.monitor.suspect_dependencies_of(fact.path);
        }

        let left_behind = self.take_leftovers(fact);

        let live = self.live.get(&fact.generation);
        let details = live.and_then(|live| live.details.as_ref());
        let stream = live.and_then(|live| live.worker.child.stream.as_ref());
        let path = self.engine.path(fact.path);
        // The engine repeats this fact with each kill, and only the cluster needs to know that it
        // still applies.
        if fact.what == What::Stuck && self.annotations.cause(&path) == Some(&Cause::Unkillable) {
            return self.report_group_fact(fact, &path);
        }

        let row = self.engine.row(fact.path);
        // A dynamic child has no row when its last facts are recorded.
        let key = match &row {
            Some(row) => row.key,
            None => live.map(|live| live.key),
        };
        let entry = key.and_then(|key| self.table.worker(key));

        let plans = self.configuration.plans.load();
        let secrets = secrets(&plans, &path);
        let error = live.and_then(|live| failure_details(live, fact.what));
        let error = error.map(|error| without_secrets(error, secrets));

        let mut extras = Extras {
            pid: live.and_then(|live| live.worker.pid()),
            error: error.as_ref().map(|error| self.annotations.error_text_to_record(&path, error)),
            who: self.requests.requester.as_ref(),
            by_hand: details.and_then(|details| details.manual_signal),
            is_out_of_memory: is_unexpected_exit(fact.what)
                && details.is_some_and(|it| it.is_out_of_memory),
            program: error.as_ref().and_then(StartError::program_error),
            ..Extras::default()
        };
        if let Some(entry) = entry {
            extras.worker = Some(&entry.plan);
            extras.settle = entry.settle;
            extras.within = entry.within;
            extras.is_brutal_kill = entry.shutdown.is_some_and(|time| time.is_zero());
            extras.is_external = row.is_some() && entry.plan.external().is_some();
        }
        if fact.what == What::Started {
            extras.backoff = self.annotations.take_delay(&path);
            extras.log = stream.and_then(Stream::file).map(|(file, stamp)| (file, stamp.name()));
        }
        if let What::ByApply { .. } = fact.what {
            extras.changed =
                self.configuration.restart_reasons.get(&path).map_or(&[], Vec::as_slice);
        }

        let engine = &self.engine;
        let context = FactContext { at: *at, now: *now, path: &|id| engine.path(id) };
        let line = FactLine::of(fact, &context, &extras);
        self.context.supervisord.observe(&path, fact, &extras);
        let mut line = self.reword(line, fact, &path, &extras, entry, secrets);
        if let Some(live) = live {
            self.note_lost_work(&mut line, fact.what, live, &extras, entry, secrets);
        }
        if self.dynamic.is_followed(&path) && line.ends_run() {
            // A supervisor that is occupied with another child drops a temporary one only later.
            let is_temporary = entry.is_some_and(|entry| entry.restart == Restart::Temporary);
            if row.as_ref().is_none_or(|row| is_temporary && row.state == State::Stopping) {
                line.add_part(Marks { removed: true, ..Marks::default() });
            }
        }

        let mut budget = entry.and_then(|entry| entry.limit);
        if matches!(fact.what, What::LimitExceeded { .. })
            && budget.is_none()
            && let Some((above, _)) = line.path.rsplit_once('/')
        {
            budget = self.table.supervisor_budget(above);
        }
        let is_oneshot = entry.is_some_and(|entry| entry.plan.oneshot);
        let leftovers = left_behind.map(|who| leftovers_event(fact, &line, &who, is_oneshot));
        if leftovers.as_ref().is_some_and(|fact| fact.has_kind(EventKind::BackgroundKilled)) {
            self.annotations.mark_daemonized(&line.path);
        }

        let detail = match fact.what {
            What::ByApply { .. } => Some(&*line.text),
            _ => error.as_ref().map(|error| &*error.short),
        };
        let run = live.and_then(|live| live.run);
        let circumstances =
            Circumstances { extras: &extras, engine, now: *now, budget, detail, run };
        self.annotations.update(&line.path, fact, &circumstances);
        if line.is_planned_exit() {
            self.annotations.excuse_exit(&line.path, *now);
        }
        self.finish_event(line, fact, row.as_ref(), *now, leftovers);
    }

    /// Takes the description of the processes that a generation has left, if the fact is its exit.
    fn take_leftovers(&mut self, fact: &Fact) -> Option<String> {
        if !matches!(fact.what, What::Ended { .. } | What::StartFailed { .. }) {
            return None;
        }
        self.live.get_mut(&fact.generation)?.details.as_mut()?.leftovers.take()
    }

    /// Corrects the text of an event where the dispatcher knows more than the engine.
    fn reword(
        &self,
        mut line: FactLine,
        fact: &Fact,
        path: &str,
        extras: &Extras<'_>,
        entry: Option<&WorkerEntry>,
        secrets: &[String],
    ) -> FactLine {
        let engine = &self.engine;
        // A shutdown has no event of its own, so its reason goes on the request to stop each tree.
        if let Some(who) = extras.who
            && who.text.is_some()
            && line.has_kind(EventKind::Asked)
            && !line.path.contains('/')
        {
            line.text = format!("{} by {who}", line.text);
            line = line.wanted_by(who);
        }
        // No operator can start a child whose failure stops its tree, such as an init step.
        if matches!(fact.what, What::Parked { until: None })
            && let Some((tree, _)) = path.split_once('/')
            && engine
                .find(tree)
                .and_then(|root| engine.row(root))
                .is_none_or(|root| matches!(root.state, State::Stopping | State::Stopped))
        {
            "is not retried; the tree stops".clone_into(&mut line.text);
        }
        if extras.is_external {
            self.describe_external(fact, &mut line);
        }
        if line.is_unexplained_kill()
            && extras.by_hand != Some(libc::SIGKILL)
            && entry.is_some_and(|entry| is_guard_lock(&entry.plan.command.to_argv()))
        {
            line.suspect_fuse();
        }
        if fact.what == What::Ready {
            // The text names the probe, which may contain a secret.
            line.text = hide(secrets, &line.text);
        }
        line
    }

    /// Marks the event of a generation whose work was cut short, and adds the last output of a
    /// generation that has failed.
    fn note_lost_work(
        &self,
        line: &mut FactLine,
        what: What,
        live: &LiveGeneration,
        extras: &Extras<'_>,
        entry: Option<&WorkerEntry>,
        secrets: &[String],
    ) {
        // A start that has timed out is killed too, but has no work to lose.
        let had_work = live.run.is_some() || live.worker.is_asked_to_stop();
        if what == What::Killed && had_work && !extras.is_brutal_kill {
            line.add_part(Marks { cut_off: true, ..Marks::default() });
        }
        if let Some(wait) = live.details.as_ref().and_then(|details| details.expired_stop_wait)
            && line.ends_run()
        {
            self.record.fact(cut_off_event(line, wait));
        }
        if is_failed_exit(live, what)
            && let Some(stream) = &live.worker.child.stream
        {
            if let Some(entry) = entry
                && (entry.plan.path.is_empty() || !entry.arguments.is_empty())
            {
                crate::plans::secrets::remember_dynamic(&entry.plan.to_plan());
            }
            line.keep_last_lines(stream, |text| hide(secrets, text));
        }
    }

    /// Shows an event to the dynamic children, trees, groups and jobs, and records it with the
    /// events that follow from it. The annotations must already reflect the fact.
    fn finish_event(
        &mut self,
        mut line: FactLine,
        fact: &Fact,
        row: Option<&Row>,
        now: Time,
        leftovers: Option<FactLine>,
    ) {
        self.dynamic.observe(&line, fact, &self.annotations, now);
        if let What::TreeEnded { .. } = fact.what
            && let Some(cause) = self.annotations.gave_up(&line.path)
        {
            line.add_tree_failure(cause);
        }

        if fact.what == What::Ready && self.trees.not_ready.contains(&fact.path) {
            self.trees.not_ready.retain(|tree| *tree != fact.path);
        }
        self.report_group_fact(fact, &line.path);
        let job_event = self.observe_job(fact.what, &line, row);

        if let Some(time) = self.annotations.time_without_work(&line.path, fact.what, now) {
            line.add_part(Marks { down_ms: Some(time.as_millis() as u64), ..Marks::default() });
        }
        if let Some(standing) = self.new_standing(fact.what, &line.path, row) {
            line.add_standing(standing);
        }

        self.record.fact(line);
        if let Some(event) = leftovers {
            self.record.fact(event);
        }
        if let Some(event) = job_event {
            self.record.fact(event);
        }
        self.note_for_evidence(fact);
    }

    /// Returns the standing that the view gives a child after a fact, if the fact may have changed
    /// it.
    fn new_standing(
        &mut self,
        what: What,
        path: &str,
        row: Option<&Row>,
    ) -> Option<CauseAndIntent> {
        let has_new_cause = self.annotations.take_unrecorded(path);

        let is_end_of_run =
            matches!(what, What::Done | What::Ended { .. } | What::StartFailed { .. })
                && row.is_some_and(|row| row.state == State::Done);
        if is_end_of_run && let Some(standing) = self.jobs.standing(path) {
            return Some(standing);
        }
        // Readers without a daemon begin at the last start of the root, after the events that asked
        // for it.
        let is_planned_start = what == What::Starting
            && self.annotations.cause(path).is_some_and(|cause| !cause.is_failure());
        // Being parked changes the cause of a temporary service.
        if !has_new_cause && !is_planned_start && !matches!(what, What::Parked { .. }) {
            return None;
        }

        Some(self.current_standing(path, row))
    }

    /// Records that a stop was saved or is no longer saved, with the new cause if the child is
    /// stopped.
    pub(super) fn record_saved_stop(&mut self, mut line: FactLine) {
        self.record_pending_facts();

        let row = self.engine.find(&line.path).and_then(|id| self.engine.row(id));
        let standing = self.current_standing(&line.path, row.as_ref());
        if let Some(Cause::Stopped { .. }) = standing.cause {
            line.add_standing(standing);
        }
        self.record.fact(line);
    }

    fn current_standing(&self, path: &str, row: Option<&Row>) -> CauseAndIntent {
        let mut standing = self.annotations.standing(path, row, &self.table);
        if let Some(Cause::Stopped { .. }) = standing.cause {
            standing.cause = self.saved.stop_cause(path).or(standing.cause);
        }
        standing
    }

    pub(super) fn publish(&mut self) {
        self.context.supervisord.follow_plans();
        let applied = self.follow_applied();
        for path in self.annotations.take_stale(&self.engine) {
            self.publisher.touch(self.engine.find(&path));
        }

        let Dispatcher {
            engine,
            publisher,
            annotations,
            table,
            live,
            children,
            configuration,
            jobs,
            saved,
            busy,
            context,
            ..
        } = self;
        let plans = configuration.plans.load();
        let mut vanished = Vec::new();
        publisher.publish(
            engine,
            &applied.invalid,
            |engine, row| {
                let live = live.get(&row.generation);
                let running = RuntimeDetails {
                    pid: live.and_then(|live| live.worker.pid()),
                    status: live.and_then(|live| live.notified()?.text()),
                    unobserved: live.and_then(|live| live.notified()?.unobserved.clone()),
                    provider_stopped: live
                        .and_then(LiveGeneration::notified)
                        .is_some_and(|it| it.provider_stopped),
                    awaited_mount: live.and_then(|live| live.worker.awaited_mount()),
                    probe_failure: live.and_then(|live| live.worker.readiness_failure()),
                    health: live.and_then(LiveGeneration::health_record).cloned(),
                    is_checked: live.is_some_and(|live| live.watched.is_some()),
                    dropped: children
                        .get(&*engine.path(row.path))
                        .and_then(|c| c.stream.as_ref())
                        .map_or(0, |s| s.dropped()),
                };
                let hide = |path: &str, text: &str| hide(secrets(&plans, path), text);
                let mut built = annotations.build_row(engine, row, table, running, hide);

                jobs.annotate(&mut built);
                context.disks.annotate(&mut built);
                busy.annotate(&mut built, row.generation);
                saved.annotate(&mut built, applied.sources(), hide);
                outdated::annotate(&mut built, row.generation, &applied);

                built.complete_text();
                built
            },
            |path| vanished.push(path.to_owned()),
        );

        for path in &vanished {
            self.forget(path);
            self.busy.forget(path);
        }
        sockets::close_unused(&self.context.os, &self.engine, &self.table, self.children.values());
    }
}
