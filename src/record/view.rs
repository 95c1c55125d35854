//! The published view: what `status` shows, read without asking anybody.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use serde::{Deserialize, Serialize};

use super::format::{clock, from_rfc3339, rfc3339};

/// One supervisor or worker, as `status --json` prints it. Keys are added, never renamed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Row {
    /// Full path.
    pub path: String,
    /// What it is.
    pub kind: Kind,
    /// Its state.
    pub state: State,
    /// Main process, while one runs.
    pub pid: Option<i32>,
    /// Generation; 0 when never started.
    pub generation: u64,
    /// Restarts since the tree was started.
    pub restarts: u32,
    /// Since when it is in this state: RFC 3339, UTC, milliseconds.
    pub since: String,
    /// The last change in one clause: `killed by SIGKILL`, `restarted with channel`.
    pub reason: Option<String>,
    /// A person's hold.
    pub held: Option<Held>,
    /// When a back-off, a parking or a deadline of readiness ends, as `since`.
    pub next: Option<String>,
    /// How it ended last: `exit 1`, `SIGKILL`.
    pub exit: Option<String>,
    /// Supervisors: strategy.
    pub strategy: Option<String>,
    /// Supervisors: `dependencies`, if their children start and restart by what each is after; else not told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<String>,
    /// With that order: the ids of the siblings it is after.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub after: Vec<String>,
    /// Supervisors and children with an account of their own: restarts in the window, limit, window in seconds.
    pub limit: Option<Limit>,
    /// What readiness waits for, while starting: `log "Manager Application …"`.
    pub waits_for: Option<String>,
    /// Lines of output dropped (rate limit, full disk), since the daemon's start.
    pub dropped_lines: u64,
    /// `STATUS=` of sd_notify.
    pub status_text: Option<String>,
    /// Its health, while it is watched.
    #[serde(default)]
    pub health: Option<HealthRecord>,
    /// It is planned so that a person starts it (`autostart = false`), and nobody has.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub manual: bool,
}

impl Row {
    /// Nothing is to be said about it: it is up, done, or a person is to start it.
    pub fn is_as_planned(&self) -> bool {
        matches!(self.state, State::Up | State::Done) || self.manual
    }
}

/// Returns the row of a service about which nothing is known.
#[cfg(feature = "full")]
pub(crate) fn blank(path: &str) -> Row {
    Row {
        path: path.to_owned(),
        kind: Kind::Service,
        state: State::Stopped,
        pid: None,
        generation: 0,
        restarts: 0,
        since: String::new(),
        reason: None,
        held: None,
        next: None,
        exit: None,
        strategy: None,
        order: None,
        after: Vec::new(),
        limit: None,
        waits_for: None,
        dropped_lines: 0,
        status_text: None,
        manual: false,
        health: None,
    }
}

/// The health of what runs. It changes with each check, which publishes nothing: rows share it.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(from = "Checks", into = "Checks")]
pub struct HealthRecord(Arc<Mutex<Checks>>);

/// [`Health`] is public and cannot gain fields, so newer figures are stored beside it.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Checks {
    #[serde(flatten)]
    health: Health,
    /// The number of checks missed since the last successful one. Older daemons do not report it.
    #[serde(default)]
    failing: u32,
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
        Checks { health, failing: 0 }.into()
    }
}

impl From<HealthRecord> for Health {
    fn from(health: HealthRecord) -> Health {
        health.now()
    }
}

/// What is known of the health of one generation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Good answers; of a watchdog, signs of life.
    pub good: u32,
    /// Good answers and misses.
    pub asked: u32,
    /// The last miss.
    pub last_failure: Option<Failure>,
    /// It starves by these figures and has its grace period.
    pub starved: Option<String>,
    /// It is not asked while this path is not up.
    pub waits_for: Option<String>,
}

impl Health {
    /// `7 of 7`, and whatever keeps it from being asked. `zone`: seconds east of Greenwich.
    pub fn words(&self, zone: i32) -> String {
        let mut text = format!("{} of {}", self.good, self.asked);
        if let Some(other) = &self.waits_for {
            text.push_str(&format!("; not checked while {other} is not up"));
        }
        if let Some(figures) = &self.starved {
            text.push_str(&format!("; starved, one grace period: {figures}"));
        }
        if let Some(failure) = &self.last_failure {
            let at = from_rfc3339(&failure.at).map(|at| format!(" {}", clock(at, zone))).unwrap_or_default();
            text.push_str(&format!("; last failure{at}: {}", failure.text));
        }
        text
    }
}

/// A missed answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failure {
    /// When, as `since` of a row.
    pub at: String,
    /// Why, in one clause: `tcp 127.0.0.1:3201: connection refused`.
    pub text: String,
}

/// Its name in version 0.1.
#[doc(hidden)]
pub use HealthRecord as Pulse;

impl HealthRecord {
    /// What is known now.
    pub fn now(&self) -> Health {
        self.lock().health.clone()
    }

    /// Returns the number of checks missed since the last successful one.
    pub(crate) fn failing(&self) -> u32 {
        self.lock().failing
    }

    /// Counts the result of one check.
    pub(crate) fn count_check(&self, succeeded: bool) {
        let mut checks = self.lock();
        checks.health.asked = checks.health.asked.saturating_add(1);
        checks.health.good = checks.health.good.saturating_add(succeeded.into());
        checks.failing = if succeeded { 0 } else { checks.failing.saturating_add(1) };
    }

    fn lock(&self) -> MutexGuard<'_, Checks> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Why the last answer was missed.
    pub fn why(&self) -> String {
        self.now().last_failure.map(|failure| failure.text).unwrap_or_default()
    }

    /// Changes what is known.
    pub fn change(&self, change: impl FnOnce(&mut Health)) {
        change(&mut self.lock().health);
    }
}

impl PartialEq for HealthRecord {
    fn eq(&self, other: &HealthRecord) -> bool {
        Arc::ptr_eq(&self.0, &other.0) || self.now() == other.now()
    }
}

/// Kinds of rows.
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

/// States of rows.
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

/// A hold by a person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Held {
    /// Who asked for it.
    pub by: String,
    /// Why, as they wrote it.
    pub text: Option<String>,
    /// Its end, as `since` of a row.
    pub until: Option<String>,
}

/// An account of restarts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limit {
    /// Restarts in the window.
    pub used: u32,
    /// Limit.
    pub intensity: u32,
    /// Window in seconds.
    pub period: u32,
    /// What giving up means; `None`: not told.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub exhausted: Option<Exhausted>,
}

/// What giving up means, in the words of tree files.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[allow(missing_docs, reason = "see woodward_engine::spec::Exhausted")]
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
    /// Grows with every publication.
    pub version: u64,
    /// When the daemon was started, as `since` of a row.
    pub started: String,
    /// Rows in chunks, so that publishing a change copies the pointers of one chunk and not the forest.
    pub chunks: Vec<Arc<Vec<Arc<Row>>>>,
}

impl View {
    /// All rows in order.
    pub fn rows(&self) -> impl Iterator<Item = &Row> {
        self.chunks.iter().flat_map(|chunk| chunk.iter().map(|row| &**row))
    }

    /// The same by a clock that was set since then, forward by so many milliseconds.
    pub fn set_forward(&self, by: i64) -> View {
        let moved = |text: &mut String| {
            if let Some(at) = from_rfc3339(text) {
                *text = rfc3339(at.saturating_add_signed(by));
            }
        };
        let row = |row: &Arc<Row>| {
            let mut row = Row::clone(row);
            moved(&mut row.since);
            row.next.iter_mut().for_each(moved);
            row.held.iter_mut().filter_map(|held| held.until.as_mut()).for_each(moved);
            Arc::new(row)
        };
        let chunks = self.chunks.iter().map(|chunk| Arc::new(chunk.iter().map(row).collect())).collect();
        let mut started = self.started.clone();
        moved(&mut started);
        View { version: self.version, started, chunks }
    }

    /// The row of a path.
    pub fn row(&self, path: &str) -> Option<&Row> {
        self.rows().find(|row| row.path == path)
    }
}
