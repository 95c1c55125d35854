//! The task that feeds the monitor's state machines. It does not wake up while nothing can be
//! wrong.

use std::collections::BTreeSet;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::{broadcast, oneshot};
use tokio::time::{Instant, sleep_until, timeout_at};
use woodward_host::os::clock;
use woodward_host::record::Who;
use woodward_host::record::analysis::condition::{Condition, ProblemKind};
use woodward_host::record::analysis::problems::{ProblemList, Severity, Silence};
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::{EventData, ProblemEntry};
use woodward_host::record::format::{is_within, span};
use woodward_host::record::state::{Cause, Moment};
use woodward_model::util::task::spawn;
use woodward_runtime::Handle;

use super::courier::{Attempt, Courier};
use super::events::EventReader;
use super::finding::{Finding, Survey};
use super::full_disk::reports_full_disk;
use super::ledger::AlertLedger;
use super::state::MonitorState;
use super::store::Store;
use super::tracker::{Problem, Tracker};
use super::{Input, Options, SilenceChange, Unstarted};
use crate::alert::Alerter;

/// The interval between surveys while something is changing, and the longest delay after an event.
const TICK: Duration = Duration::from_secs(1);
/// The interval between surveys while a problem could open or change without an event.
const SLOW_TICK: Duration = Duration::from_secs(5);
/// The interval in milliseconds at which counts and times are stored. Deliveries are stored at
/// once.
const SAVE_EVERY: u64 = 60_000;
/// How long an exiting daemon waits at least for an attempt that is under way.
const LAST_ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
/// The difference in milliseconds from which the wall clock counts as changed.
const CLOCK_TOLERANCE: u64 = 1000;
/// The number of affected paths that an event names.
const MAX_RECORDED_PATHS: usize = 1000;
/// The number of faults whose output a survey searches for a full disk.
const MAX_SEARCHED_FAULTS: usize = 100;

type Events = broadcast::Receiver<Arc<FactLine>>;

struct Task {
    runtime: Option<Handle>,
    store: Option<Store>,
    state: MonitorState,
    /// When this task started: on the monotonic clock, and in the tracker's time.
    started: (Instant, u64),
    /// What the wall clock is ahead of the tracker's time. It is kept so that listed times do not
    /// jitter.
    wall_offset: i64,
    /// The subscription is dropped in a burst of events, and the next survey reads them from
    /// memory.
    subscription: Option<Events>,
    events: EventReader,
    cluster: Survey,
    /// The keys of the problems whose opening is in the history, and whose end is not.
    recorded: BTreeSet<String>,
    courier: Courier,
    next_survey: Option<Instant>,
}

/// Continues with the problems that earlier daemons have stored, until the inputs end.
pub(super) async fn run(
    alerter: Alerter,
    options: Options,
    Unstarted { mut inputs, is_empty }: Unstarted,
) {
    let deliveries = alerter.deliveries.clone();
    let mut task = Task::new(alerter, &options).await;
    let timer = sleep_until(Instant::now());
    tokio::pin!(timer);

    loop {
        is_empty.store(task.is_empty(), Ordering::Relaxed);
        if let Some(next) = task.next_survey
            && next != timer.deadline()
        {
            timer.as_mut().reset(next);
        }
        if let Some(runtime) = &task.runtime {
            runtime
                .announce_survey(task.next_survey.map(|next| next.duration_since(Instant::now())));
        }

        tokio::select! {
            input = inputs.recv() => match input {
                None | Some(Input::Finish) => break,
                Some(Input::List(reply)) => { let _ = reply.send(task.list()); }
                Some(Input::Silence { path, lasts, who, reply }) => task.silence(path, lasts, &who, reply),
                Some(Input::Cluster(survey)) => {
                    task.cluster = survey;
                    task.survey_within(Duration::ZERO);
                }
                Some(Input::Event(event)) => task.announce(*event),
            },
            () = &mut timer, if task.next_survey.is_some() => task.turn(),
            Some(Ok(attempt)) = task.courier.attempts.join_next() => {
                task.complete(attempt);
                task.survey_within(Duration::ZERO);
            }
            event = next_event(&mut task.subscription) => {
                task.read_events(event);
                task.survey_within(TICK);
            }
        }
    }

    drop(inputs);
    task.finish(options.flush_within).await;
    deliveries.wait(options.flush_within).await;
}

/// Returns the next event, or `None` if some were missed.
async fn next_event(subscription: &mut Option<Events>) -> Option<Arc<FactLine>> {
    let Some(events) = subscription else { return pending().await };
    let event = events.recv().await.ok();
    if event.is_none() {
        *subscription = None;
    }

    event
}

impl Task {
    async fn new(alerter: Alerter, options: &Options) -> Task {
        let opened = match &options.host {
            Some((runtime, run)) => Some(Store::open(runtime, run).await),
            None => None,
        };
        let (store, state) = opened.unzip();
        let mut state = state.unwrap_or_default();
        let now = state.now + clock::wall().saturating_sub(state.wall);
        state.tracker.resume(now);
        state.silences.resume(now);

        let open = state.tracker.problems.iter().filter(|(_, problem)| problem.is_open());
        Task {
            runtime: options.host.as_ref().map(|(runtime, _)| runtime.clone()),
            store,
            started: (Instant::now(), now),
            wall_offset: 0,
            subscription: None,
            events: EventReader::default(),
            cluster: Survey::default(),
            recorded: open.map(|(key, _)| key.clone()).collect(),
            courier: Courier::new(alerter, &mut state, options),
            state,
            next_survey: Some(Instant::now() + TICK),
        }
    }

    fn now(&self) -> u64 {
        self.started.1 + self.started.0.elapsed().as_millis() as u64
    }

    fn wall(&self, at: u64) -> u64 {
        at.saturating_add_signed(self.wall_offset)
    }

    /// Returns whether the list certainly has no problem and no silence.
    fn is_empty(&self) -> bool {
        let MonitorState { tracker, silences, .. } = &self.state;
        let has_problems = !self.recorded.is_empty()
            || !tracker.unconfirmed.is_empty()
            || tracker.events().next().is_some();

        !has_problems && silences.is_empty()
    }

    fn survey_within(&mut self, delay: Duration) {
        let at = Instant::now() + delay;
        self.next_survey = Some(self.next_survey.map_or(at, |next| next.min(at)));
    }

    /// Surveys, sends what is due, and plans the next survey.
    fn turn(&mut self) {
        // A view that is behind can hide a fault, and there may be no later event to cause another
        // survey.
        let is_complete =
            self.survey(false) && !self.runtime.as_ref().is_some_and(Handle::is_view_behind);
        self.send(false);

        let now = self.now();
        let MonitorState { tracker, ledgers, silences, .. } = &self.state;
        let delay = if !is_complete || tracker.is_changing() || self.state.is_behind(now) {
            Some(TICK)
        } else if !self.recorded.is_empty()
            || !ledgers.values().all(AlertLedger::is_idle)
            || self.runtime.as_ref().is_some_and(Handle::needs_survey)
        {
            Some(SLOW_TICK)
        } else {
            None
        };

        let deadlines = tracker.next_expiry().into_iter().chain(silences.next_deadline());
        let delays = deadlines.map(|at| Duration::from_millis(at.saturating_sub(now)).max(TICK));
        self.next_survey = delays.chain(delay).min().map(|delay| Instant::now() + delay);
    }

    fn list(&mut self) -> ProblemList {
        self.turn();
        let mut list = self.state.list(self.now(), |at| self.wall(at));

        if let Some(runtime) = &self.runtime
            && !list.problems.is_empty()
        {
            let runbooks = runtime.runbooks();
            for entry in &mut list.problems {
                entry.runbook = runbooks.get(&entry.root).cloned();
            }
        }

        list
    }

    /// Reads `first` and the events that are waiting behind it.
    fn read_events(&mut self, first: Option<Arc<FactLine>>) {
        let now = self.now();
        if let Some(event) = &first {
            self.events.read(event, now, &mut self.state.tracker);
        }

        while let Some(subscription) = &mut self.subscription {
            match subscription.try_recv() {
                Ok(event) => self.events.read(&event, now, &mut self.state.tracker),
                Err(broadcast::error::TryRecvError::Empty) => break,
                Err(_) => self.subscription = None,
            }
        }
    }

    /// Reads all events that have not been read yet.
    fn catch_up(&mut self) {
        self.read_events(None);
        let Some(runtime) = &self.runtime else { return };
        if self.subscription.is_some() {
            return;
        }
        self.subscription = Some(runtime.record().follow_facts());

        // Earlier daemons have counted their own events.
        let now = self.now();
        let events = runtime.record().notable_facts_after(self.events.last_seq);
        let own =
            events.iter().rposition(|event| event.has_kind(EventKind::DaemonStarted)).unwrap_or(0);
        let mut uncounted = Tracker::default();
        for (at, event) in events.iter().enumerate() {
            let tracker = if at < own { &mut uncounted } else { &mut self.state.tracker };
            self.events.read(event, now, tracker);
        }
    }

    /// Returns what is wrong on this host and in its cluster, or `None` before the first view is
    /// published.
    fn gather(&mut self, is_last: bool) -> Option<Survey> {
        let Some(runtime) = &self.runtime else { return Some(self.cluster.clone()) };
        let tracker = &self.state.tracker;
        let found =
            runtime.faults_and_conditions(|path| tracker.follows(path) || self.events.knows(path));
        // A node that has only ever been a standby has no rows, and never publishes a view.
        let is_standby = !self.cluster.groups.is_empty() && self.started.0.elapsed() >= TICK;
        let (faults, conditions, planned_roots) = match found {
            Some(found) => found,
            None if is_standby => Default::default(),
            None => return None,
        };

        let faults = faults.into_iter().map(Finding::from).collect();
        let mut survey = Survey { faults, conditions, planned_roots, ..self.cluster.clone() };
        survey.is_shutting_down = runtime.is_shutting_down();
        let view = runtime.states();
        tracker.add_proofs(&mut survey, |path| view.row(path), Moment::now());

        self.events.check_rollbacks(|tree| runtime.revisions().can_roll_back(tree));
        self.events.complete(&mut survey, is_last);
        // The faults of the host are the last ones, and the likeliest to be about a disk.
        for finding in survey.faults.iter_mut().rev().take(MAX_SEARCHED_FAULTS) {
            finding.fault.lacks_space = reports_full_disk(runtime, finding);
        }
        self.events.retain(|path| survey.conditions.contains_key(path) || tracker.follows(path));

        // The cluster moves a failover group that gave up, and reports the move or that no node is
        // left.
        let has_given_up = |group: &&String| {
            survey.faults.iter().any(|it| it.path == **group && it.kind == ProblemKind::TreeEnded)
        };
        survey.given_up.extend(survey.groups.iter().filter(has_given_up).cloned());

        // The problems of a group end on a node that it has left, unless its files there are
        // invalid.
        for group in survey.given_up.iter().chain(&survey.elsewhere) {
            let is_invalid =
                |it: &Finding| matches!(it.root_cause, Some(Cause::InvalidConfiguration { .. }));
            let is_standby = !survey.given_up.contains(group);
            survey
                .faults
                .retain(|fault| !is_within(&fault.path, group) || is_standby && is_invalid(fault));

            let within = survey.conditions.iter_mut().filter(|(path, _)| is_within(path, group));
            for (_, condition) in within {
                *condition = Condition::Stopped;
            }
        }

        survey.faults.extend(super::failed_release::finding(runtime));
        survey.faults.extend(self.cluster.faults.iter().cloned());
        survey.conditions.extend(self.cluster.conditions.clone());
        Some(survey)
    }

    /// Brings the problems and the silences up to date. Returns `false` if the trees could not be
    /// surveyed.
    fn survey(&mut self, is_last: bool) -> bool {
        self.catch_up();
        let now = self.now();
        let wall = clock::wall();
        if self.wall(now).abs_diff(wall) >= CLOCK_TOLERANCE {
            self.wall_offset = wall.cast_signed() - now.cast_signed();
        }

        let expired = self.state.silences.expire(now, wall);
        for silence in &expired {
            self.record(note(
                EventData::Plain(EventKind::SilenceEnded),
                &silence.path,
                "the silence has expired".to_owned(),
            ));
        }
        for event in self.events.take_lost_runs(&self.cluster.groups) {
            self.announce(event);
        }

        let Some(mut survey) = self.gather(is_last) else { return false };
        self.events.escalate_jobs(&mut survey, now);
        let losers = self.state.observe(now, &survey, is_last);
        self.courier.count_lost(&losers);

        let settled = self.state.silences.follow(&self.state.tracker);
        for silence in &settled {
            let text = "the silence has ended with the problem that it acknowledged".to_owned();
            self.record(note(EventData::Plain(EventKind::SilenceEnded), &silence.path, text));
        }

        let is_stale = !self.recorded.is_empty() && now >= self.state.now + SAVE_EVERY;
        if self.record_changes() || is_stale || !expired.is_empty() || !settled.is_empty() {
            self.save();
        }

        true
    }

    /// Records the problems that have opened or closed in the history. Returns whether there are
    /// any.
    fn record_changes(&mut self) -> bool {
        let mut has_changed = false;

        for (key, problem) in &self.state.tracker.problems {
            if problem.is_open() == self.recorded.contains(key) {
                continue;
            }
            if !self.recorded.remove(key) {
                self.recorded.insert(key.clone());
            }
            self.record(self.describe_change(problem));
            has_changed = true;
        }

        has_changed
    }

    fn describe_change(&self, problem: &Problem) -> FactLine {
        let mut entry = problem.fault.entry(self.wall(problem.since));
        entry.affected.truncate(MAX_RECORDED_PATHS);

        let recorded = ProblemEntry {
            problem: Some(problem.label.kind.clone()),
            severity: Some(problem.label.severity),
            since: Some(entry.since),
            root: Some(&entry.root),
            cause: Some(&entry.cause),
            affected: Some(entry.affected.iter().map(String::as_str).collect()),
        };

        match problem.resolution() {
            None => {
                let text = format!("problem opened: {}", entry.summary);
                note(EventData::ProblemOpened { entry: recorded }, &entry.path, text)
            }
            Some((at, _)) => {
                let text = format!(
                    "problem closed after {}",
                    span(Duration::from_millis(at.saturating_sub(problem.since)))
                );
                note(
                    EventData::ProblemClosed { entry: recorded, until: Some(self.wall(at)) },
                    &entry.path,
                    text,
                )
            }
        }
    }

    fn record(&self, event: FactLine) {
        if let Some(runtime) = &self.runtime {
            runtime.record().fact(event);
            runtime.record().flush_events();
        }
    }

    fn announce(&mut self, event: Finding) {
        let losers = self.state.add_event(self.now(), event);
        self.courier.count_lost(&losers);

        self.save();
        self.survey_within(Duration::ZERO);
    }

    fn silence(
        &mut self,
        path: String,
        lasts: Option<Duration>,
        who: &Who,
        reply: oneshot::Sender<SilenceChange>,
    ) {
        let now = self.now();
        let silences = if let Some(lasts) = lasts {
            let since = clock::wall();
            let until = since + lasts.as_millis() as u64;
            let text = format!("alerts silenced for {} by {who}", span(lasts));
            self.record(
                note(EventData::Silenced { until: Some(until) }, &path, text).wanted_by(who),
            );

            let silence = Silence {
                path,
                by: who.by.clone(),
                text: who.text.clone(),
                since,
                until,
                acknowledgement: false,
            };
            vec![self.state.silences.add(now, silence, &self.state.tracker)]
        } else {
            let ended = self.state.silences.end(&path);
            for silence in &ended {
                let text = format!("the silence was ended by {who}");
                self.record(
                    note(EventData::Plain(EventKind::SilenceEnded), &silence.path, text)
                        .wanted_by(who),
                );
            }
            ended
        };

        for ledger in self.state.ledgers.values_mut() {
            ledger.review(now, &self.state.tracker, &self.state.silences);
        }
        self.save();
        self.survey_within(Duration::ZERO);

        let synced = self.store.as_ref().map(Store::synced);
        spawn(async move {
            let stored = if let Some(synced) = synced { synced.await } else { Ok(()) };
            // The client may have gone away.
            let _ = reply.send(SilenceChange { silences, stored });
        });
    }

    fn save(&mut self) {
        self.state.now = self.now();
        self.state.wall = clock::wall();
        if let Some(store) = &self.store {
            store.save(&self.state);
        }
    }

    fn send(&mut self, is_last: bool) {
        if self.courier.send(self.now(), &mut self.state, self.runtime.as_ref(), is_last) {
            self.save();
        }
    }

    fn complete(&mut self, attempt: Attempt) -> bool {
        let has_succeeded = self.courier.complete(self.now(), &mut self.state, attempt);
        if has_succeeded {
            self.save();
        }

        has_succeeded
    }

    async fn finish(mut self, flush_within: Duration) {
        // Without a channel, a last survey would only delay the exit.
        if !self.state.ledgers.is_empty() {
            if let Some(runtime) = &self.runtime {
                runtime.wait_until_view_is_current().await;
            }
            self.survey(true);
            self.flush(flush_within).await;
            if self.state.tracker.next_expiry().is_some() {
                self.save();
            }
        }
    }

    /// Sends what the channels still lack.
    async fn flush(&mut self, flush_within: Duration) {
        // A tree that gives up again and again is restarted without waiting for a channel that is
        // down.
        let is_new = |problem: &Problem| {
            problem.is_open()
                && problem.label.severity == Severity::Critical
                && problem.opened >= self.started.1
        };
        let retry_for = if self.state.tracker.problems.values().any(is_new) {
            flush_within
        } else {
            Duration::ZERO
        };
        let retry_until = Instant::now() + retry_for;
        let deadline = Instant::now() + retry_for.max(LAST_ATTEMPT_TIMEOUT);

        if let Some(runtime) = &self.runtime
            && self.state.is_behind(self.now())
        {
            runtime.record().settled().await;
        }
        self.send(true);

        while Instant::now() < deadline {
            let next = deadline.min(Instant::now() + TICK);
            let has_succeeded = match timeout_at(next, self.courier.attempts.join_next()).await {
                Ok(Some(Ok(attempt))) => self.complete(attempt),
                Ok(None) if !self.state.is_behind(self.now()) || next >= retry_until => break,
                Ok(None) => {
                    sleep_until(next).await;
                    false
                }
                _ => false,
            };
            if has_succeeded || Instant::now() < retry_until {
                self.send(true);
            }
        }
    }
}

fn note(event: EventData<'_>, path: &str, text: String) -> FactLine {
    FactLine::new(clock::wall(), 0, path, 0, event, text)
}
