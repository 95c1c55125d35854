//! Keeps the state of scheduled jobs, and tells the dispatcher when to run them.
//!
//! The due times come from [`woodward_model::plan::schedule`], and the engine decides whether a job can
//! start. This module adds the clock, the saved progress ([`saved`]), the results of runs
//! ([`result`]) and the claims of a failover group ([`claims`]).
//!
//! `engine/requests/job.rs` keeps a job idle or running, and never restarts it.
//! `cluster/job_claims.rs` claims each due time in etcd.

pub mod claims;
pub(super) mod result;
mod saved;

use std::collections::{BTreeMap, HashSet};
use std::iter::successors;
use std::path::PathBuf;
use std::sync::{Arc, Weak};
use std::time::Duration;

use woodward_engine::job::JobStatus;
use woodward_engine::{Engine, PathId};
use woodward_host::record::Record;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::typed;
use woodward_host::record::format::rfc3339;
use woodward_host::record::state::{Cause, JobState, LastRun, Wanted};
use woodward_host::record::view::State;
use woodward_model::plan::ChildPath;
use woodward_model::plan::schedule::ledger::{Availability, Decision, JobLedger};
use woodward_model::plan::schedule::{Schedule, Zone};
use woodward_model::util::values::timestamps::Timestamp;

use super::dispatcher::inbox::Inbox;
use super::durable::Durable;
use super::hosts::groups::Groups;
use super::plans::running_plan::RunningPlan;
use super::status::compact_view::CompactRow;
use claims::SharedProgress;
use result::LostRun;
use saved::{JobFiles, SavedJob};

/// The longest sleep, in milliseconds. Timers follow the monotonic clock, so this is how soon a
/// change of the wall clock or the host's time zone, or the end of a suspend, is noticed.
const MAX_SLEEP: u64 = 10_000;
/// A job is frequent if its next run is due within this many seconds.
const FREQUENT: i64 = 300;

/// The reasons why a due time can pass unnoticed.
const DAEMON_WAS_DOWN: &str = "woodward was not running";
const GROUP_WAS_DOWN: &str = "no node was running its failover group";
const TIME_JUMPED: &str = "the clock was set forward, or the host was suspended or overloaded";

/// What the dispatcher has to do for a job.
pub(super) enum JobAction {
    Run,
    Cancel,
    /// Publish its row again.
    Show,
}

/// What [`Jobs::poll`] needs from the dispatcher.
pub(super) struct JobContext<'a> {
    pub(super) engine: &'a Engine,
    pub(super) groups: &'a Groups,
    pub(super) inbox: &'a Inbox,
    pub(super) record: &'a Record,
    /// Returns whether a failover group is active on this node.
    pub(super) is_active: &'a dyn Fn(&str) -> bool,
}

/// The scheduled jobs of all trees.
pub(super) struct Jobs {
    by_path: BTreeMap<Arc<str>, Job>,
    files: JobFiles,
    /// The plans that `by_path` was built from.
    plans: Weak<Vec<Arc<RunningPlan>>>,
    /// Whether this daemon has taken over running services.
    is_successor: bool,
    /// The wall-clock times between which no job needs attention, in milliseconds.
    quiet: std::ops::Range<u64>,
    /// Whether a job waits for something other than the clock, so that every turn has to look at
    /// it.
    is_waiting: bool,
    /// The jobs whose failure a dependency may yet turn out to have caused.
    unexplained: Vec<String>,
}

struct Job {
    schedule: Arc<Schedule>,
    saved: SavedJob,
    is_unsaved: bool,
    /// The first due time that is not settled.
    next: Option<i64>,
    /// The explanation for due times that turn out to have passed unnoticed.
    absence: &'static str,
    /// Whether an operator's decision kept the job from running at its open due time.
    is_blocked_on_purpose: bool,
    /// The dependency that kept the job from running at that time.
    blocked_by: Option<String>,
    /// Whether the health check of a dependency that its failure has prompted is under way.
    awaits_check: bool,
    /// Whether the current run is being stopped for the next one.
    is_replaced: bool,
    /// Whether the stop signal of the current run is being held back, so that the run can still
    /// finish.
    is_spared: bool,
    /// The run that vanished with an earlier woodward, until it has been recorded.
    lost_run: Option<LostRun>,
    /// Whether its tree can run on other nodes, as a failover group or under Pacemaker.
    can_move: bool,
    /// The progress that the nodes share, if the job is in a failover group.
    shared: Option<SharedProgress>,
}

impl Jobs {
    pub(super) fn new(
        durable: Durable,
        run: Option<PathBuf>,
        history: Option<PathBuf>,
        is_successor: bool,
    ) -> Jobs {
        let by_path = BTreeMap::new();
        let files = JobFiles::new(durable, run, history);
        Jobs {
            by_path,
            files,
            plans: Weak::new(),
            is_successor,
            quiet: 0..0,
            is_waiting: false,
            unexplained: Vec::new(),
        }
    }

    pub(super) fn contains(&self, path: &str) -> bool {
        self.by_path.contains_key(path)
    }

    pub(super) fn paths(&self) -> impl Iterator<Item = &Arc<str>> {
        self.by_path.keys()
    }

    /// Returns the dependencies that keep due jobs from running.
    pub(super) fn awaited_dependencies(&self) -> impl Iterator<Item = &str> {
        let jobs = self.is_waiting.then(|| self.by_path.values()).into_iter().flatten();
        jobs.filter_map(|job| job.blocked_by.as_deref())
    }

    pub(super) fn is_empty(&self) -> bool {
        self.by_path.is_empty()
    }

    /// Adds, changes and removes jobs if the plans have been replaced. `now` is in milliseconds.
    pub(super) fn follow(&mut self, plans: &Arc<Vec<Arc<RunningPlan>>>, now: impl FnOnce() -> u64) {
        if self.plans.as_ptr() == Arc::as_ptr(plans) {
            return;
        }

        self.plans = Arc::downgrade(plans);
        self.quiet = 0..0;
        let now = seconds(now());
        let mut planned = HashSet::new();
        let trees: Vec<String> = plans.iter().map(|plan| plan.name().to_owned()).collect();
        let others = std::cell::OnceCell::new();
        let others =
            |files: &JobFiles| others.get_or_init(|| files.other_directories(&trees)).clone();

        for plan in plans.iter() {
            let can_move = plan.failover().is_some() || plan.is_placed_by_pacemaker();
            for worker in &plan.workers {
                let Some(schedule) = &worker.schedule else { continue };
                planned.insert(worker.path.clone());
                let job = self.by_path.entry(worker.path.clone()).or_insert_with(|| {
                    let is_current =
                        |job: &SavedJob| job.ledger.next(schedule).is_none_or(|next| next > now);
                    let saved =
                        self.files.read(&worker.path, self.is_successor, is_current, others);
                    let mut job = Job::new(schedule, saved, now);
                    if plan.is_placed_by_pacemaker() && !self.is_successor {
                        // Another node may have run the earlier due times, and there is no store to
                        // ask.
                        job.skip_to(now);
                    }
                    // A successor learns the end of a run from the keeper.
                    if job.saved.is_running && !self.is_successor {
                        job.lose_run(can_move);
                    }
                    job
                });

                job.set_schedule(schedule, now);
                job.can_move = can_move;
                match plan.failover() {
                    Some(_) => {
                        job.shared.get_or_insert_default();
                    }
                    None => job.shared = None,
                }
            }
        }

        for path in self.by_path.keys().filter(|path| !planned.contains(*path)) {
            self.files.remove(path);
        }
        self.by_path.retain(|path, _| planned.contains(path));
    }

    /// Settles the due times up to `now` (in milliseconds), records what is missed, and returns
    /// what to do. The progress is saved first, so that the next daemon does not repeat a run.
    pub(super) fn poll(&mut self, now: u64, context: &JobContext<'_>) -> Vec<(PathId, JobAction)> {
        let mut actions = Vec::new();
        let checks_all = !self.quiet.contains(&now);
        if !checks_all && !self.is_waiting {
            return actions;
        }

        let mut wake_at = if checks_all { now + MAX_SLEEP } else { self.quiet.end };
        self.is_waiting = false;
        let host_zone = std::cell::LazyCell::new(Zone::of_host);
        for (path, job) in &mut self.by_path {
            if !checks_all && !job.is_waiting(seconds(now)) {
                continue;
            }

            // A due time that is open belongs to the previous zone, so the change waits for it.
            if let Some(zone) = job.schedule.host_zone()
                && !job.is_waiting(seconds(now))
                && let Ok(current) = &*host_zone
                && zone != current
            {
                Arc::make_mut(&mut job.schedule).set_host_zone(current);
                // The earlier due times in the new zone were never promised.
                job.skip_to(seconds(now));
            }

            let id = context.engine.find(path);
            let before = job.saved.ledger.clone();
            let was_loading = job.is_loading();
            let decisions = job.advance(path, id, seconds(now), context);
            job.is_unsaved |= job.saved.ledger != before;

            let is_running = decisions.iter().any(|decision| matches!(decision, Decision::Run(_)))
                || id.is_some_and(|id| has_run_under_way(context.engine, id));
            let was_running = std::mem::replace(&mut job.saved.is_running, is_running);
            job.is_unsaved |= was_running != is_running;
            if let Some(lost) = job.lost_run.take() {
                context.record.fact(lost.describe(path, now));
            }

            for decision in &decisions {
                job.note_decision(path, decision, now);
            }

            let next = job.saved.ledger.next(&job.schedule);
            let has_changed = job.next != next || job.is_unsaved || job.is_loading() != was_loading;
            job.next = next;
            if has_changed && let Some(id) = id {
                actions.push((id, JobAction::Show));
            }
            // The end of a run is also saved if its failover group has just left this node.
            let has_own_progress = was_running && !job.saved.is_new;
            if job.is_unsaved
                && (has_own_progress || job.shared.as_ref().is_none_or(SharedProgress::is_loaded))
            {
                job.is_unsaved = false;
                self.files.write(path, &job.saved);
            }

            for decision in decisions {
                context.record.fact(job.describe(path, &decision, now));
                let Some(id) = id else { continue };
                match decision {
                    Decision::Run(_) => actions.push((id, JobAction::Run)),
                    Decision::Replace(_) => actions.push((id, JobAction::Cancel)),
                    Decision::Skipped { .. } | Decision::Missed { .. } => {}
                }
            }

            if job.is_waiting(seconds(now)) {
                // `late` and the next due time both run out on a whole second.
                wake_at = wake_at.min(now - now % 1000 + 1000);
                self.is_waiting = true;
            } else if let Some(next) = job.next.filter(|next| *next > seconds(now)) {
                wake_at = wake_at.min(next.unsigned_abs().saturating_mul(1000));
            }
        }

        self.quiet = now..wake_at;
        actions
    }

    /// Returns how long after `now` the next call of [`Jobs::poll`] is needed.
    pub(super) fn sleep(&self, now: u64) -> Duration {
        Duration::from_millis(self.quiet.end.saturating_sub(now).min(MAX_SLEEP))
    }

    /// Returns the standing of a job after a run, which is that of the run's result.
    pub(super) fn standing(&self, path: &str) -> Option<typed::CauseAndIntent> {
        let cause = match self.by_path.get(path)?.saved.last_run.as_ref()? {
            LastRun::Failed { cause } => Some(cause.clone()),
            LastRun::Succeeded => None,
            LastRun::Stopped => return None,
        };

        Some(typed::CauseAndIntent { cause, wanted: Some(Wanted::Idle) })
    }

    /// Adds the schedule, the last result or miss, and the next due time to the row of a job that
    /// is idle or running.
    pub(super) fn annotate(&self, row: &mut CompactRow) {
        let Some(job) = self.by_path.get(row.path()) else { return };
        let saved = &job.saved;

        row.change(|child| {
            if !matches!(child.state, State::Done | State::Up) {
                // The result of a run stays what it was when the job goes down with its supervisor.
                let is_end_of_run = matches!(
                    child.cause(),
                    Some(
                        Cause::Exited { .. }
                            | Cause::Killed { .. }
                            | Cause::Ended { .. }
                            | Cause::NotReady { .. }
                    )
                );
                if is_end_of_run && let Some(standing) = self.standing(&child.path) {
                    child.set_cause(standing.cause);
                }
                return;
            }

            // A job that keeps failing stays failed until a run has succeeded.
            let has_failed = matches!(saved.last_run, Some(LastRun::Failed { .. }));
            let shows_miss = !has_failed && child.state == State::Done;
            let missed = if shows_miss { saved.miss.clone() } else { None };
            child.set_job(JobState {
                schedule: job.schedule.to_string(),
                last_run: saved.last_run.clone(),
                last_success: saved.last_success.map(Timestamp),
                skipped: saved.skip.clone().filter(|_| !has_failed && missed.is_none()),
                miss_planned: saved.is_miss_planned && missed.is_some(),
                blamed_dependency: saved
                    .failed_for
                    .clone()
                    .or(missed.as_ref().and(saved.missed_for.clone())),
                awaits_check: job.awaits_check || has_failed && job.is_loading(),
                may_have_run_elsewhere: job.can_move
                    && (saved.last_run.is_none() || saved.is_superseded),
                missed,
            });

            child.next = job.next.map(|next| Timestamp(next.unsigned_abs().saturating_mul(1000)));
            // An idle job is not restarted with its restart group, although the engine counts it.
            child.restarts = 0;
        });
    }
}

fn has_run_under_way(engine: &Engine, id: PathId) -> bool {
    use woodward_engine::view::State::{Starting, Stopping, Up};

    engine.row(id).is_some_and(|row| matches!(row.state, Starting | Up | Stopping))
}

/// Returns whether a child is down because an operator has stopped or held it, a supervisor above
/// it, or a sibling that it waits for.
fn is_down_on_purpose(engine: &Engine, id: PathId) -> bool {
    let mut chain = successors(engine.row(id), |row| engine.row(row.waits_for.or(row.parent)?));

    chain.any(|row| row.stopped_by_hand || row.hold.is_some())
}

/// Returns whether a child is down because of a start in which nothing has failed, and which is
/// still within its time limit. A start that takes too long is a problem of its own.
fn is_coming_up(engine: &Engine, id: PathId) -> bool {
    use woodward_engine::view::State::{Starting, Waiting};

    let mut chain = successors(engine.row(id), |row| engine.row(row.waits_for.or(row.parent)?));
    chain.find(|row| row.state != Waiting).is_some_and(|row| {
        let has_failed = row.reason.is_some_and(|reason| !reason.is_normal());
        row.state == Starting && !has_failed && (row.key.is_none() || row.next.is_some())
    })
}

impl Job {
    fn new(schedule: &Arc<Schedule>, saved: Option<SavedJob>, now: i64) -> Job {
        let saved = saved.unwrap_or_else(|| SavedJob {
            schedule: schedule.to_string(),
            ledger: JobLedger::starting_at(now),
            is_new: true,
            ..SavedJob::default()
        });
        Job {
            schedule: schedule.clone(),
            saved,
            // The previous daemon may not have reached the disk. A file that is up to date is only
            // read.
            is_unsaved: true,
            next: None,
            absence: DAEMON_WAS_DOWN,
            is_blocked_on_purpose: false,
            blocked_by: None,
            awaits_check: false,
            is_replaced: false,
            is_spared: false,
            lost_run: None,
            can_move: false,
            shared: None,
        }
    }

    /// Makes a changed schedule count from `now`, because its earlier due times were never
    /// promised. An offset that has changed with the host's name leaves the due times the same,
    /// so their progress moves with it.
    fn set_schedule(&mut self, schedule: &Arc<Schedule>, now: i64) {
        let previous = std::mem::replace(&mut self.schedule, schedule.clone());
        let is_applied = previous.offset != schedule.offset;
        let text = schedule.to_string();
        if self.saved.schedule == text {
            // Only `poll` changes the host's zone of a job, because it also moves the progress.
            if let Some(zone) = previous.host_zone()
                && schedule.host_zone() != Some(zone)
            {
                Arc::make_mut(&mut self.schedule).set_host_zone(zone);
            }
            return;
        }
        let shift = schedule.shift_from(&self.saved.schedule);
        self.saved.ledger.shift(shift.unwrap_or(0));
        self.saved.schedule = text;
        self.saved.is_new = false;
        self.is_unsaved = true;
        if is_applied || shift.is_none() {
            self.skip_to(now);
        }
    }

    fn skip_to(&mut self, now: i64) {
        self.saved.ledger.settle(self.saved.ledger.settled.max(now));
        self.is_unsaved = true;
    }

    /// Remembers a miss, a skip or a replacement, which the job's status and result report later.
    fn note_decision(&mut self, path: &str, decision: &Decision, now: u64) {
        match decision {
            Decision::Missed { .. } => {
                let was_planned = self.saved.miss.is_none() || self.saved.is_miss_planned;
                self.saved.is_miss_planned = was_planned && self.is_blocked_on_purpose;
                self.saved.missed_for.clone_from(&self.blocked_by);
                self.saved.miss = Some(self.describe(path, decision, now).text);
            }
            Decision::Run(_) => {
                self.saved.miss = None;
                self.is_replaced = false;
            }
            Decision::Skipped { .. } => {
                self.saved.skip = Some(self.describe(path, decision, now).text);
                self.saved.is_overrunning = true;
            }
            Decision::Replace(_) => self.is_replaced = true,
        }
    }

    fn is_loading(&self) -> bool {
        self.shared.as_ref().is_some_and(SharedProgress::is_loading)
    }

    /// Returns whether the job waits for the engine or for the cluster's store.
    fn is_waiting(&self, now: i64) -> bool {
        let is_overdue = self.next.is_some_and(|next| next <= now);
        match &self.shared {
            Some(shared) => shared.is_active() && (is_overdue || !shared.is_loaded()),
            None => is_overdue,
        }
    }

    fn advance(
        &mut self,
        path: &Arc<str>,
        id: Option<PathId>,
        now: i64,
        context: &JobContext<'_>,
    ) -> Vec<Decision> {
        let is_due = self.saved.ledger.next(&self.schedule).is_some_and(|next| next <= now);
        // Asking the engine can take as long as the list of siblings, so it is done only when it
        // matters.
        let ask = |id| context.engine.job_status(id);
        let status =
            if is_due || self.shared.is_some() { id.map(ask) } else { Some(JobStatus::Idle) };
        // A start excuses a miss only if another run follows soon.
        let is_excused = |id| {
            let is_frequent = || self.schedule.next(now).is_some_and(|next| next <= now + FREQUENT);
            is_down_on_purpose(context.engine, id)
                || is_coming_up(context.engine, id) && is_frequent()
        };
        self.is_blocked_on_purpose = match &status {
            _ if !is_due => false,
            Some(JobStatus::Held) => true,
            Some(JobStatus::WaitsFor(other)) => is_excused(*other),
            Some(JobStatus::Unsupervised) => id.is_some_and(is_excused),
            _ => self.is_blocked_on_purpose,
        };
        match &status {
            Some(JobStatus::WaitsFor(other)) => self.blocked_by = Some(context.engine.path(*other)),
            Some(JobStatus::Idle) if is_due => {}
            _ => self.blocked_by = None,
        }

        let mut availability = match status.unwrap_or(JobStatus::Unsupervised) {
            JobStatus::Idle => Availability::Ready,
            JobStatus::Running => Availability::Running,
            JobStatus::Stopped => Availability::Suspended,
            JobStatus::Held => Availability::Blocked("it was held".to_owned()),
            JobStatus::Unsupervised => {
                Availability::Blocked("its supervisor was not ready".to_owned())
            }
            JobStatus::WaitsFor(other) => {
                Availability::Blocked(format!("{} was not ready", context.engine.path(other)))
            }
        };

        if let Availability::Blocked(why) = &availability {
            self.saved.ledger.unqueue(why);
        }

        if let Some(shared) = &mut self.shared {
            if !(context.is_active)(ChildPath::new(path).tree()) {
                *shared = SharedProgress::default();
                self.absence = GROUP_WAS_DOWN;
                return Vec::new();
            }
            let claims = context.groups.claims();
            let link = claims::Link { claims: claims.as_ref(), path, inbox: context.inbox };
            match shared.admit(&link, &self.schedule, &mut self.saved, now, availability) {
                Some(admitted) => availability = admitted,
                None => return Vec::new(),
            }
        }

        let absence = std::mem::replace(&mut self.absence, TIME_JUMPED);
        let ledger = &mut self.saved.ledger;
        let decisions = ledger.advance(&self.schedule, now, &availability, absence);
        if let Some((shared, claims)) = self.shared.as_mut().zip(context.groups.claims()) {
            shared.publish(&claims, path, ledger.settled);
        }
        decisions
    }

    fn describe(&self, path: &str, decision: &Decision, now: u64) -> FactLine {
        let show = |due: i64| self.schedule.show(due);
        let runs = |first: i64, last: i64| {
            if first == last {
                format!("the run due {}", show(last))
            } else {
                format!("the runs due from {} to {}", show(first), show(last))
            }
        };
        let (Decision::Run(last)
        | Decision::Replace(last)
        | Decision::Skipped { last, .. }
        | Decision::Missed { last, .. }) = decision;
        let time = rfc3339(last.unsigned_abs().saturating_mul(1000));
        let at = Some(time.as_str());

        let (event, text) = match decision {
            Decision::Run(due) if seconds(now) > due + 1 => {
                let late = woodward_model::util::values::durations::show(Duration::from_secs(
                    seconds(now).abs_diff(*due),
                ));
                (
                    typed::EventData::JobDue { due: at },
                    format!("starting {}, {late} late", runs(*due, *due)),
                )
            }
            Decision::Run(due) => {
                (typed::EventData::JobDue { due: at }, format!("starting {}", runs(*due, *due)))
            }
            Decision::Replace(due) => (
                typed::EventData::JobReplaced { due: at },
                format!("stopping the previous run for {}", runs(*due, *due)),
            ),
            Decision::Skipped { first, last } => (
                typed::EventData::JobSkipped { due: at },
                format!("skipped {}: the previous run was still going", runs(*first, *last)),
            ),
            Decision::Missed { first, last, why } => (
                typed::EventData::JobMissed {
                    due: at,
                    planned: self.is_blocked_on_purpose,
                    dependency: self.blocked_by.as_deref(),
                },
                format!("missed {}: {why}", runs(*first, *last)),
            ),
        };

        FactLine::new(now, 0, path, 0, event, text)
    }
}

fn seconds(milliseconds: u64) -> i64 {
    (milliseconds / 1000).cast_signed()
}
