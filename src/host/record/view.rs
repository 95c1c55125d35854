//! The published view: a snapshot of all supervisors and services, which `status` reads without
//! waiting for the dispatcher.

use std::sync::{Arc, Mutex, MutexGuard};

use serde::{Deserialize, Serialize};
use woodward_model::util::sync::Locked;

use super::format::{clock, from_rfc3339, rfc3339};

/// One supervisor or service, as `status --json` prints it. Keys may be added, but are never
/// renamed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// The full path.
    pub path: String,
    /// The kind of child.
    pub kind: Kind,
    /// The current state.
    pub state: State,
    /// The PID of the main process, while one is running.
    pub pid: Option<i32>,
    /// The current or last generation, or 0 if the child was never started.
    pub generation: u64,
    /// The number of restarts since the tree was started.
    pub restarts: u32,
    /// When the child entered this state, as an RFC 3339 timestamp in UTC with milliseconds.
    pub since: String,
    /// The last change in one clause, such as `killed by SIGKILL` or `restarted with channel`.
    pub reason: Option<String>,
    /// The hold that an operator has put on the child, if any.
    pub held: Option<Held>,
    /// When the current backoff, parking period or readiness timeout ends, or when a job is due,
    /// in the format of `since`.
    pub next: Option<String>,
    /// The last exit status, such as `exit 1` or `SIGKILL`.
    pub exit: Option<String>,
    /// The restart strategy of a supervisor.
    pub strategy: Option<String>,
    /// `dependencies` for a supervisor that starts and restarts its children in dependency order,
    /// and otherwise `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<String>,
    /// The IDs of the siblings that this child depends on, if its supervisor uses dependency
    /// order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// The restart budget of a supervisor, or of a child that has its own restart limit.
    pub limit: Option<Limit>,
    /// What the readiness probe of a starting child waits for, such as `tcp 127.0.0.1:3205`. For a
    /// waiting child, the path of the sibling that it waits for. For a scheduled job,
    /// `schedule: ` and its schedule.
    pub waits_for: Option<String>,
    /// The number of output lines dropped since the daemon started, for example by a rate limit or
    /// a full disk.
    pub dropped_lines: u64,
    /// The last `STATUS=` text that the service sent through sd_notify.
    pub status_text: Option<String>,
    /// The health check results, while the service is being checked.
    #[serde(default)]
    pub health: Option<HealthRecord>,
    /// Whether the child has `autostart = false` and no operator has started it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub manual: bool,
}

impl Row {
    /// Moves all timestamps forward by `by` milliseconds.
    fn set_forward(&mut self, by: i64) {
        let hold_ends = self.held.as_mut().and_then(|held| held.until.as_mut());

        for text in [Some(&mut self.since), self.next.as_mut(), hold_ends].into_iter().flatten() {
            move_timestamp(text, by);
        }
    }

    /// Returns whether the child needs no attention: it is up, has completed, or waits for a manual
    /// start.
    pub fn is_as_planned(&self) -> bool {
        matches!(self.state, State::Up | State::Done) || self.manual
    }
}

fn move_timestamp(text: &mut String, by: i64) {
    if let Some(at) = from_rfc3339(text) {
        *text = rfc3339(at.saturating_add_signed(by));
    }
}

/// Returns the row of a service about which nothing is known.
#[cfg(any(test, feature = "testing"))]
pub fn blank(path: &str) -> Row {
    super::state::ChildState::blank(path).to_row()
}

/// The live health check results of a running service. Rows share them by reference, because a
/// check does not publish a new view.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Checks", into = "Checks")]
pub struct HealthRecord(Arc<Mutex<Checks>>);

/// [`Health`] is public and cannot gain fields, so newer figures are stored beside it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Checks {
    #[serde(flatten)]
    health: Health,
    /// The number of checks missed since the last successful one.
    #[serde(default)]
    failing: u32,
    /// How many of those checks a dependency excuses. They count toward no restart and no problem.
    #[serde(default, skip_serializing_if = "is_zero")]
    excused: u32,
    /// The number of checks that woodward could not run since the last one that it could.
    #[serde(default, skip_serializing_if = "is_zero")]
    not_run: u32,
    /// Why the last of those checks could not be run. Only its own daemon knows this.
    #[serde(skip)]
    why_not_run: Option<Box<str>>,
    /// The last reading of the memory mark, if it was above the mark.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    above_memory_mark: Option<String>,
    /// Since when checks have not succeeded, once they are enough for a verdict. Only its own
    /// daemon knows this.
    #[serde(skip)]
    unhealthy_since: Option<woodward_engine::Time>,
    /// The uptime at the last sign of work. Only its own daemon knows this.
    #[serde(skip)]
    worked_for: std::time::Duration,
}

fn is_zero(count: &u32) -> bool {
    *count == 0
}

impl From<Checks> for HealthRecord {
    fn from(mut checks: Checks) -> HealthRecord {
        if checks.health.good == 0 {
            checks.failing = checks.health.asked;
        }
        HealthRecord(Arc::new(Mutex::new(checks)))
    }
}

impl From<HealthRecord> for Checks {
    fn from(record: HealthRecord) -> Checks {
        record.lock().clone()
    }
}

impl From<Health> for HealthRecord {
    fn from(health: Health) -> HealthRecord {
        Checks { health, ..Checks::default() }.into()
    }
}

impl From<HealthRecord> for Health {
    fn from(health: HealthRecord) -> Health {
        health.now()
    }
}

/// The health check results of one generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Health {
    /// The number of successful checks, or of keep-alive messages for a watchdog.
    pub good: u32,
    /// The total number of checks, successful or not.
    pub asked: u32,
    /// The last failed check.
    pub last_failure: Option<Failure>,
    /// The pressure figures, if the service is starved and in its grace period.
    pub starved: Option<String>,
    /// The path of a dependency that is down. Failed checks cause no restart until it is up.
    pub waits_for: Option<String>,
}

impl Health {
    /// Returns a summary such as `7 of 7`, followed by any suspension, starvation or last failure.
    /// `zone` is the UTC offset in seconds.
    pub fn words(&self, zone: i32) -> String {
        let mut text = format!("{} of {}", self.good, self.asked);
        if let Some(other) = &self.waits_for {
            text.push_str(&format!("; a restart for failed checks waits for {other}"));
        }
        if let Some(figures) = &self.starved {
            text.push_str(&format!("; starved, one grace period: {figures}"));
        }
        if let Some(failure) = &self.last_failure {
            let at = from_rfc3339(&failure.at)
                .map(|at| format!(" {}", clock(at, zone)))
                .unwrap_or_default();
            text.push_str(&format!("; last failure{at}: {}", failure.text));
        }
        text
    }
}

/// A failed health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Failure {
    /// When the check failed, as an RFC 3339 timestamp.
    pub at: String,
    /// The reason in one clause, such as `tcp 127.0.0.1:3201: connection refused`.
    pub text: String,
}

impl Failure {
    #[doc(hidden)]
    pub fn new(at: String, text: String) -> Failure {
        Failure { at, text }
    }
}

impl HealthRecord {
    /// Returns a copy of the current results.
    pub fn now(&self) -> Health {
        self.lock().health.clone()
    }

    /// Returns the number of checks missed since the last successful one, without those that are
    /// excused.
    #[doc(hidden)]
    pub fn failing(&self) -> u32 {
        let checks = self.lock();
        checks.failing.saturating_sub(checks.excused)
    }

    /// Returns the number of checks missed since the last successful one that a dependency excuses.
    pub(crate) fn excused(&self) -> u32 {
        self.lock().excused
    }

    /// Returns the number of checks that woodward could not run since the last one that it could.
    pub(crate) fn not_run(&self) -> u32 {
        self.lock().not_run
    }

    /// Returns why the last check could not be run.
    pub(crate) fn why_not_run(&self) -> String {
        let known = self.lock().why_not_run.clone();
        known.map_or_else(|| self.why(), String::from)
    }

    /// Describes the last reading of the memory mark, if it was above the mark.
    #[doc(hidden)]
    pub fn above_memory_mark(&self) -> Option<String> {
        self.lock().above_memory_mark.clone()
    }

    #[doc(hidden)]
    pub fn set_above_memory_mark(&self, reading: Option<String>) {
        self.lock().above_memory_mark = reading;
    }

    pub(crate) fn unhealthy_since(&self) -> Option<woodward_engine::Time> {
        self.lock().unhealthy_since
    }

    #[doc(hidden)]
    pub fn set_unhealthy_since(&self, since: Option<woodward_engine::Time>) {
        self.lock().unhealthy_since = since;
    }

    pub(crate) fn worked_for(&self) -> std::time::Duration {
        self.lock().worked_for
    }

    #[doc(hidden)]
    pub fn set_worked_for(&self, uptime: std::time::Duration) {
        self.lock().worked_for = uptime;
    }

    /// Forgets the latest checks that have not succeeded, because the service is not expected to
    /// work.
    #[doc(hidden)]
    pub fn forget_misses(&self) {
        let mut checks = self.lock();
        checks.failing = 0;
        checks.excused = 0;
        checks.not_run = 0;
    }

    /// Like [`HealthRecord::forget_misses`], for the excused checks alone.
    #[doc(hidden)]
    pub fn forget_excused(&self) {
        let mut checks = self.lock();
        checks.failing = checks.failing.saturating_sub(checks.excused);
        checks.excused = 0;
    }

    /// Counts a failed check that a dependency excuses.
    #[doc(hidden)]
    pub fn count_excused(&self) {
        let mut checks = self.lock();
        checks.not_run = 0;
        checks.health.asked = checks.health.asked.saturating_add(1);
        checks.failing = checks.failing.saturating_add(1);
        checks.excused = checks.excused.saturating_add(1);
    }

    /// Excuses all checks that have failed since the last successful one.
    #[doc(hidden)]
    pub fn excuse_misses(&self) {
        let mut checks = self.lock();
        checks.excused = checks.failing;
    }

    /// Counts a check that woodward could not run.
    #[doc(hidden)]
    pub fn count_not_run(&self, why: &str) {
        let mut checks = self.lock();
        checks.why_not_run = Some(why.into());
        checks.not_run = checks.not_run.saturating_add(1);
    }

    /// Counts the result of one check.
    #[doc(hidden)]
    pub fn count_check(&self, succeeded: bool) {
        let mut checks = self.lock();
        checks.not_run = 0;
        checks.health.asked = checks.health.asked.saturating_add(1);
        checks.health.good = checks.health.good.saturating_add(succeeded.into());
        checks.failing = if succeeded { 0 } else { checks.failing.saturating_add(1) };
        checks.excused = checks.excused.min(checks.failing);
    }

    fn lock(&self) -> MutexGuard<'_, Checks> {
        self.0.locked()
    }

    /// Returns the reason for the last failed check, or an empty string.
    pub fn why(&self) -> String {
        self.now().last_failure.map(|failure| failure.text).unwrap_or_default()
    }

    /// Updates the results.
    #[doc(hidden)]
    pub fn change(&self, change: impl FnOnce(&mut Health)) {
        change(&mut self.lock().health);
    }
}

impl PartialEq for HealthRecord {
    fn eq(&self, other: &HealthRecord) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.now() == other.now()
    }
}

/// The kind of child that a row describes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the names are the documentation")]
pub enum Kind {
    Supervisor,
    Service,
    Oneshot,
    Unit,
    Task,
}

/// The lifecycle state of a row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "the engine's states, see woodward_engine::view::State")]
pub enum State {
    Waiting,
    Starting,
    Up,
    Backoff,
    Stopping,
    Stopped,
    Done,
    Parked,
}

/// A hold that an operator set with `woodward hold`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Held {
    /// The operator who requested the hold.
    pub by: String,
    /// The operator's comment.
    pub text: Option<String>,
    /// When the hold expires, as an RFC 3339 timestamp.
    pub until: Option<String>,
}

#[cfg(any(test, feature = "testing"))]
impl Held {
    #[doc(hidden)]
    pub fn new(by: &str, text: Option<String>, until: Option<String>) -> Held {
        Held { by: by.to_owned(), text, until }
    }
}

/// A restart limit, and how much of it is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Limit {
    /// The number of restarts in the current window.
    pub used: u32,
    /// The number of restarts allowed within the window.
    pub intensity: u32,
    /// The length of the window in seconds.
    pub period: u32,
    /// What happens when the limit is exceeded, if that is reported.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exhausted: Option<Exhausted>,
}

impl Limit {
    #[doc(hidden)]
    pub const fn new(
        used: u32,
        intensity: u32,
        period: u32,
        exhausted: Option<Exhausted>,
    ) -> Limit {
        Limit { used, intensity, period, exhausted }
    }
}

/// What happens when a restart limit is exceeded: the values of the `exhausted` key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "see woodward_engine::spec::Exhausted")]
#[non_exhaustive]
pub enum Exhausted {
    Escalate,
    Park,
    Exit,
    Failover,
    Reboot,
}

/// Everything `status` shows. Rows are in start order, each supervisor before its children.
#[derive(Clone, Debug, Default)]
pub struct View {
    /// A counter that increases each time a view is published.
    pub version: u64,
    /// When the daemon started, as an RFC 3339 timestamp.
    pub started: String,
    /// The rows in chunks, so that publishing a change copies the pointers of one chunk instead of
    /// all rows.
    pub chunks: Vec<Arc<Vec<Arc<Row>>>>,
}

impl View {
    /// Returns all rows in order.
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.chunks.iter().flat_map(|chunk| chunk.iter().map(|row| &**row))
    }

    /// Returns a copy with all timestamps moved forward by `by` milliseconds, for use after the
    /// wall clock was set.
    pub fn set_forward(&self, by: i64) -> View {
        let row = |row: &Arc<Row>| {
            let mut row = Row::clone(row);
            row.set_forward(by);
            Arc::new(row)
        };
        let chunks =
            self.chunks.iter().map(|chunk| Arc::new(chunk.iter().map(row).collect())).collect();
        let mut started = self.started.clone();
        move_timestamp(&mut started, by);
        View { version: self.version, started, chunks }
    }

    /// Returns the row with this path.
    pub fn row(&self, path: &str) -> Option<&Row> {
        self.rows().find(|row| row.path == path)
    }
}
