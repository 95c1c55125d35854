//! The JSON format of the state log's records, and its conversions to and from the engine's types.
//!
//! Keys may be added but never renamed, because the next daemon may be a newer version. Default
//! values are omitted.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::adopt::{self, SavedChild, SavedState, SavedSupervisor, SavedWindow};
use woodward_engine::effect::TreeEnd;
use woodward_engine::trial::Trial;
use woodward_engine::view::Hold;
use woodward_engine::{Exit, Gen, Incident, Key, Reason, Time};
use woodward_host::record::Who;
use woodward_host::record::state::{Cause, cause_text};

use crate::probes::busy::drain::SavedDrain;
use crate::probes::busy::{SavedOperations, SavedWait};

/// One record of the state log: the changes since the previous record.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct LogRecord {
    /// The highest generation number in use.
    #[serde(rename = "g")]
    pub(crate) generation: u64,
    /// The highest incident number in use.
    #[serde(rename = "i")]
    pub(crate) incident: u64,
    /// The new state of each path that has changed.
    #[serde(rename = "p", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) paths: Vec<SavedPath>,
    /// The paths whose saved state is to be deleted.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) gone: Vec<String>,
    /// The status annotations that have changed.
    #[serde(rename = "s", default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) annotations: Vec<SavedAnnotation>,
    /// The trees that have terminated.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) ends: Vec<(String, SavedEnd)>,
    /// The sd_notify states that have changed.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) notified: Vec<NotifiedState>,
    /// What generations have been sent to make them stop. The first record of a log has this list
    /// even if it is empty, unless an older release wrote it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stops: Option<Vec<(u64, StopSent)>>,
    /// All operations that wait for busy services, if they have changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) deferred: Option<Vec<SavedWait>>,
    /// The other planned operations. Earlier releases would carry them out again if they were in
    /// `deferred`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) operations: Option<SavedOperations>,
}

/// What a service has been sent to make it stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum StopSent {
    Input,
    Signal,
}

impl LogRecord {
    /// Returns whether the record contains no changes.
    pub(crate) fn is_empty(&self) -> bool {
        self.paths.is_empty()
            && self.gone.is_empty()
            && self.annotations.is_empty()
            && self.ends.is_empty()
            && self.notified.is_empty()
            && self.stops.is_none()
            && self.deferred.is_none()
            && self.operations.is_none()
    }

    /// Moves the changes from `later` to the end of this record.
    pub(crate) fn append(&mut self, later: &mut LogRecord) {
        move_to(&mut self.paths, &mut later.paths);
        move_to(&mut self.gone, &mut later.gone);
        move_to(&mut self.annotations, &mut later.annotations);
        move_to(&mut self.ends, &mut later.ends);
        move_to(&mut self.notified, &mut later.notified);
        self.deferred = later.deferred.take().or(self.deferred.take());
        self.operations = later.operations.take().or(self.operations.take());
        if let Some(stops) = later.stops.take() {
            self.stops.get_or_insert_default().extend(stops);
        }
    }

    /// Empties the record after it has been written.
    pub(crate) fn clear(&mut self) {
        clear(&mut self.paths);
        clear(&mut self.gone);
        clear(&mut self.annotations);
        clear(&mut self.ends);
        clear(&mut self.notified);
        self.stops = None;
        self.deferred = None;
        self.operations = None;
    }
}

/// The capacity that each list keeps for the next record. Without this limit, a thousand starts
/// would leave a megabyte allocated.
const RETAINED_CAPACITY: usize = 64;

fn clear<T>(list: &mut Vec<T>) {
    list.clear();
    list.shrink_to(RETAINED_CAPACITY);
}

/// Moves all items of `later` to the end of `list`.
fn move_to<T>(list: &mut Vec<T>, later: &mut Vec<T>) {
    if list.is_empty() {
        std::mem::swap(list, later);
    } else {
        list.append(later);
        later.shrink_to(RETAINED_CAPACITY);
    }
}

/// The lasting state that a generation has reported with sd_notify.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct NotifiedState {
    /// The full path of the service.
    pub(crate) path: String,
    /// The generation that sent the messages.
    pub(crate) generation: u64,
    /// The text of `STATUS=`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) status: Option<String>,
    /// `reloading` or `stopping`, if the service has reported that.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) phase: Option<String>,
    /// The value of `X_WOODWARD_BUSY=`.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) busy: bool,
    /// Whether its `busy` probe has found this generation or an earlier one busy.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) seen_busy: bool,
    /// Set from the start of `busy.drain` until `busy.resume` has succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) drained: Option<Box<SavedDrain>>,
    /// Since when the service has been busy, and drained, without an excuse, on the monotonic
    /// clock.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) spells: [Option<u64>; 2],
    /// The value of `WATCHDOG_USEC=`, or 0 if the service turned its watchdog off.
    #[serde(skip_serializing_if = "Option::is_none")]
    watchdog: Option<u64>,
    /// For an external child, the life of its provider that this generation stands for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) provider: Option<ProviderLife>,
    /// For an external child that waits, whether an operator has stopped its provider.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) provider_stopped: bool,
    /// For an external child, the appearance of its device that this generation stands for.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) device: Option<String>,
    /// For an external child, why its provider or device cannot be observed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unobserved: Option<Box<str>>,
    /// The failure of a health check that only reports, until the check succeeds again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reported_failure: Option<String>,
    /// Since when its health checks have not succeeded, on the monotonic clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) unhealthy_since: Option<u64>,
    /// The memory use that was reported as above the mark, until it is below again.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) reported_memory: Option<String>,
    /// Whether the processes that the main process left have been sent the stop signal.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) leftovers_signalled: bool,
}

/// One run of a service on another host. See [`crate::hosts::directory::Offer`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ProviderLife {
    pub(crate) node: String,
    pub(crate) life: String,
    pub(crate) epoch: u64,
}

impl ProviderLife {
    /// Returns whether an offer has named this life. Otherwise it rests on an operator's start
    /// without etcd.
    pub(crate) fn is_identified(&self) -> bool {
        !self.node.is_empty()
    }
}

impl NotifiedState {
    /// Creates the state of a generation that has reported nothing yet.
    pub(crate) fn new(path: String, generation: u64) -> NotifiedState {
        NotifiedState { path, generation, ..NotifiedState::default() }
    }

    /// Returns the watchdog interval if the service has changed it. `Some(None)` means that it
    /// turned the watchdog off.
    pub(crate) fn watchdog(&self) -> Option<Option<Duration>> {
        self.watchdog
            .map(|micros| Some(Duration::from_micros(micros)).filter(|time| !time.is_zero()))
    }

    pub(crate) fn set_watchdog(&mut self, time: Option<Duration>) {
        let micros = time.unwrap_or_default().as_micros();
        self.watchdog = Some(u64::try_from(micros).unwrap_or(u64::MAX));
    }

    /// Returns whether the service has reported anything that must be saved.
    pub(crate) fn has_content(&self) -> bool {
        let texts = [
            &self.status,
            &self.phase,
            &self.device,
            &self.reported_failure,
            &self.reported_memory,
        ];
        self.busy
            || self.seen_busy
            || self.spells.iter().any(Option::is_some)
            || self.unhealthy_since.is_some()
            || self.drained.is_some()
            || self.leftovers_signalled
            || texts.iter().any(|text| text.is_some())
            || self.watchdog.is_some()
            || self.provider.is_some()
            || self.provider_stopped
    }

    /// Returns the text for the service's status row.
    pub(crate) fn text(&self) -> Option<String> {
        match (&self.phase, &self.status) {
            (Some(phase), Some(status)) => Some(format!("{phase}: {status}")),
            (phase, status) => phase.as_ref().or(status.as_ref()).cloned(),
        }
    }
}

/// The parts of a status row that the engine does not know.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct SavedAnnotation {
    /// The full path of the child.
    pub(crate) path: String,
    /// The cause of the last change.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) cause: Option<Box<Cause>>,
    /// The start of its outage, on the monotonic clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failing_since: Option<u64>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failed_runs: Option<crate::status::outage::FailedRuns>,
    /// Whether the dependency that it waits for does not explain its exit.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_failed_by_itself: bool,
    /// The cause as releases before 0.4 stored it. [`SavedAnnotation::migrated`] converts it.
    #[serde(default, skip_serializing)]
    pub(crate) reason: Option<String>,
    /// The operator who stopped the child, or else the one who held it. Earlier releases know only
    /// this field.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hand: Option<Who>,
    /// The operator who held the child.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) holder: Option<Box<Who>>,
    /// The service for whose failure it was stopped, and when on the monotonic clock, until it is
    /// back.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) stopped_for: Option<(String, u64)>,
}

impl SavedAnnotation {
    /// Converts a cause that was stored as a sentence, and drops one that only a later release
    /// knows.
    pub(super) fn migrated(mut self) -> SavedAnnotation {
        self.cause.take_if(|cause| *cause.innermost() == Cause::Unknown);
        if let Some(text) = self.reason.take() {
            self.cause.get_or_insert_with(|| Box::new(cause_text::cause(&self.path, &text)));
        }
        self
    }
}

/// The stored form of [`adopt::SavedPath`], plus the arguments of an instance.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SavedPath {
    #[serde(rename = "p")]
    pub(crate) path: String,
    #[serde(rename = "g", skip_serializing_if = "is_default")]
    pub(crate) generation: u64,
    /// `Some` if the child is held. The inner value is the end of the hold.
    #[serde(skip_serializing_if = "is_default", with = "nested")]
    hold: Option<Option<u64>>,
    #[serde(skip_serializing_if = "is_default")]
    stopped: bool,
    #[serde(skip_serializing_if = "is_default", with = "nested")]
    parked: Option<Option<u64>>,
    #[serde(rename = "f", skip_serializing_if = "is_default")]
    never_started: bool,
    #[serde(rename = "n", skip_serializing_if = "is_default")]
    restarts: u32,
    #[serde(rename = "t")]
    since: u64,
    #[serde(rename = "x", skip_serializing_if = "is_default")]
    exit: Option<SavedExit>,
    #[serde(rename = "r", skip_serializing_if = "is_default")]
    reason: Option<SavedReason>,
    #[serde(skip_serializing_if = "is_default")]
    instances: u32,
    /// The restart window: its number of entries, and its latest entries as pairs of a second and
    /// a restart count.
    #[serde(rename = "w", skip_serializing_if = "is_default")]
    window: (usize, Vec<(u64, u32)>),
    #[serde(rename = "c", skip_serializing_if = "is_default")]
    child: Option<ChildRecord>,
    /// The names and values of an instance's arguments.
    #[serde(skip_serializing_if = "is_default")]
    pub(crate) arguments: Vec<(String, String)>,
    /// `None` unless an apply or an operator has started it recently.
    #[serde(skip_serializing_if = "is_default")]
    trial: Option<SavedTrial>,
    #[serde(skip_serializing_if = "is_default")]
    trial_by_operator: bool,
    #[serde(skip_serializing_if = "is_default")]
    is_outdated: bool,
    #[serde(skip_serializing_if = "is_default")]
    is_passed_over: bool,
    #[serde(skip_serializing_if = "is_default")]
    stays_finished: bool,
    /// Since when its health checks have failed, on the monotonic clock.
    #[serde(skip_serializing_if = "is_default")]
    failing_since: Option<u64>,
}

/// The stored form of [`SavedChild`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct ChildRecord {
    #[serde(rename = "s")]
    state: StateRecord,
    #[serde(rename = "d", skip_serializing_if = "is_default")]
    unwanted: bool,
    #[serde(rename = "i", skip_serializing_if = "is_default")]
    incident: u64,
    #[serde(rename = "a")]
    at: u64,
    #[serde(rename = "r", skip_serializing_if = "is_default")]
    was_ready: bool,
    #[serde(rename = "u", skip_serializing_if = "is_default")]
    until: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    n: u32,
    /// The restart delay, in milliseconds.
    #[serde(skip_serializing_if = "is_default")]
    delay: u64,
    /// Set for an instance with its own key. The value is meaningful only to the daemon that
    /// assigned it.
    #[serde(skip_serializing_if = "is_default")]
    key: Option<u32>,
    #[serde(rename = "down", skip_serializing_if = "is_default")]
    stops: bool,
    #[serde(rename = "up", skip_serializing_if = "is_default")]
    starts: bool,
    #[serde(skip_serializing_if = "is_default")]
    supervisor: Option<SupervisorRecord>,
    #[serde(skip_serializing_if = "is_default")]
    end: Option<SavedEnd>,
    #[serde(skip_serializing_if = "is_default")]
    sick: bool,
}

/// The stored form of [`SavedSupervisor`].
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
struct SupervisorRecord {
    #[serde(skip_serializing_if = "is_default")]
    boots: bool,
    #[serde(skip_serializing_if = "is_default")]
    ready: bool,
    #[serde(skip_serializing_if = "is_default")]
    ending: Option<SavedReason>,
    #[serde(skip_serializing_if = "is_default")]
    gave_up: bool,
}

/// The stored form of [`SavedState`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum StateRecord {
    #[default]
    Down,
    Waiting,
    Starting,
    Started,
    Up,
    Ended {
        reason: SavedReason,
        early: bool,
    },
    Stopping {
        why: Stop,
        killed: bool,
    },
    Pending(Option<u64>),
    Done,
    Parked,
}

/// Defines a serializable copy of a fieldless enum of the engine, with conversions in both
/// directions.
macro_rules! same {
    ($(#[$doc:meta])* $name:ident = $engine:path { $($variant:ident),* $(,)? }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
        #[serde(rename_all = "snake_case")]
        pub(crate) enum $name { $($variant),* }

        impl From<$engine> for $name {
            fn from(value: $engine) -> $name {
                match value { $(<$engine>::$variant => $name::$variant),* }
            }
        }

        impl From<$name> for $engine {
            fn from(value: $name) -> $engine {
                match value { $($name::$variant => <$engine>::$variant),* }
            }
        }
    };
}

same!(Stop = adopt::Stop { Asked, TooLate, Declined });
same!(
    /// The stored form of [`Reason`].
    SavedReason = Reason { Normal, Shutdown, ShutdownTerm, Crash, Killed, FailedStart, BadSpec, NotReady, Sick }
);

/// The stored form of [`Exit`].
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SavedExit {
    Code(i32),
    Signal(i32),
    Reason(SavedReason),
    Unknown,
}

/// The stored form of [`TreeEnd`].
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SavedEnd {
    Stopped,
    Essential(SavedExit),
    GaveUp,
    Shutdown,
    Failover,
    Reboot,
}

fn is_default<T: Default + PartialEq>(value: &T) -> bool {
    *value == T::default()
}

/// Serializes `Some(None)` as `null` and reads it back. By default, serde would read `null` as
/// `None`.
mod nested {
    use serde::{Deserialize, Deserializer, Serialize, Serializer};

    pub(crate) fn serialize<S: Serializer>(
        value: &Option<Option<u64>>,
        to: S,
    ) -> Result<S::Ok, S::Error> {
        value.flatten().serialize(to)
    }

    pub(crate) fn deserialize<'de, D: Deserializer<'de>>(
        from: D,
    ) -> Result<Option<Option<u64>>, D::Error> {
        Option::deserialize(from).map(Some)
    }
}

same! {
    /// The stored form of [`Trial`].
    SavedTrial = Trial { None, Next, Starting, Probation, AlreadyRun }
}

impl SavedPath {
    /// Converts the engine's saved state of a path.
    pub(crate) fn from_engine(
        saved: adopt::SavedPath,
        arguments: Vec<(String, String)>,
    ) -> SavedPath {
        SavedPath {
            path: saved.path,
            generation: saved.generation.0,
            hold: saved.hold.map(|hold| hold.until.map(|at| at.0)),
            stopped: saved.stopped,
            parked: saved.parked.map(|until| until.map(|at| at.0)),
            never_started: !saved.started,
            restarts: saved.restarts,
            since: saved.since.0,
            exit: saved.exit.map(Into::into),
            reason: saved.reason.map(Into::into),
            instances: saved.instances,
            window: (saved.window.len, saved.window.runs),
            child: saved.child.map(Into::into),
            arguments,
            trial: None,
            trial_by_operator: saved.trial_by_operator,
            is_outdated: saved.is_outdated,
            is_passed_over: saved.is_passed_over,
            stays_finished: saved.stays_finished,
            failing_since: saved.failing_since.map(|since| since.0),
        }
    }

    /// Adds its trial, which the engine reports separately.
    pub(crate) fn with_trial(self, trial: Trial) -> SavedPath {
        SavedPath { trial: (trial != Trial::None).then(|| trial.into()), ..self }
    }

    pub(crate) fn trial(&self) -> Option<Trial> {
        self.trial.map(Into::into)
    }

    /// Merges in the earlier part of the restart window, since a record holds only its latest
    /// entries.
    pub(super) fn merge_window(&mut self, old: Option<SavedPath>) {
        let (len, runs) = std::mem::take(&mut self.window);
        let mut window = old.map_or_else(SavedWindow::default, |old| window(old.window));
        window.go_on(SavedWindow { len, runs });
        self.window = (window.len, window.runs);
    }

    /// Converts back to the engine's type. `key` is an instance's key in this daemon's table.
    pub(crate) fn restore(self, key: Option<Key>) -> adopt::SavedPath {
        adopt::SavedPath {
            path: self.path,
            hold: self.hold.map(|until| Hold { until: until.map(Time) }),
            stopped: self.stopped,
            parked: self.parked.map(|until| until.map(Time)),
            started: !self.never_started,
            restarts: self.restarts,
            generation: Gen(self.generation),
            since: Time(self.since),
            exit: self.exit.map(Into::into),
            reason: self.reason.map(Into::into),
            instances: self.instances,
            trial_by_operator: self.trial_by_operator,
            is_outdated: self.is_outdated,
            is_passed_over: self.is_passed_over,
            stays_finished: self.stays_finished,
            failing_since: self.failing_since.map(Time),
            window: window(self.window),
            child: self.child.map(|child| SavedChild { key, ..child.into() }),
        }
    }

    /// Returns whether this is an instance with its own arguments.
    pub(crate) fn is_instance(&self) -> bool {
        self.child.as_ref().is_some_and(|child| child.key.is_some())
    }
}

fn window((len, runs): (usize, Vec<(u64, u32)>)) -> SavedWindow {
    SavedWindow { len, runs }
}

impl From<SavedChild> for ChildRecord {
    fn from(child: SavedChild) -> ChildRecord {
        let supervisor = |of: SavedSupervisor| SupervisorRecord {
            boots: of.boots,
            ready: of.ready,
            ending: of.ending.map(Into::into),
            gave_up: of.gave_up,
        };
        ChildRecord {
            state: child.state.into(),
            unwanted: !child.wanted,
            incident: child.incident.0,
            at: child.at.0,
            was_ready: child.was_ready,
            until: child.until.map(|at| at.0),
            n: child.n,
            delay: u64::try_from(child.delay.as_millis()).unwrap_or(u64::MAX),
            key: child.key.map(|key| key.0),
            stops: child.stops,
            starts: child.starts,
            supervisor: child.supervisor.map(supervisor),
            end: child.end.map(Into::into),
            sick: child.sick,
        }
    }
}

impl From<ChildRecord> for SavedChild {
    fn from(child: ChildRecord) -> SavedChild {
        let supervisor = |of: SupervisorRecord| SavedSupervisor {
            boots: of.boots,
            ready: of.ready,
            ending: of.ending.map(Into::into),
            gave_up: of.gave_up,
        };
        SavedChild {
            state: child.state.into(),
            wanted: !child.unwanted,
            incident: Incident(child.incident),
            at: Time(child.at),
            was_ready: child.was_ready,
            until: child.until.map(Time),
            n: child.n,
            delay: Duration::from_millis(child.delay),
            key: child.key.map(Key),
            stops: child.stops,
            starts: child.starts,
            supervisor: child.supervisor.map(supervisor),
            end: child.end.map(Into::into),
            sick: child.sick,
        }
    }
}

impl From<SavedState> for StateRecord {
    fn from(state: SavedState) -> StateRecord {
        match state {
            SavedState::Down => StateRecord::Down,
            SavedState::Waiting => StateRecord::Waiting,
            SavedState::Starting => StateRecord::Starting,
            SavedState::Up { ready: false } => StateRecord::Started,
            SavedState::Up { ready: true } => StateRecord::Up,
            SavedState::Ended { reason, early } => {
                StateRecord::Ended { reason: reason.into(), early }
            }
            SavedState::Stopping { why, killed } => {
                StateRecord::Stopping { why: why.into(), killed }
            }
            SavedState::Pending { until } => StateRecord::Pending(until.map(|at| at.0)),
            SavedState::Done => StateRecord::Done,
            SavedState::Parked => StateRecord::Parked,
        }
    }
}

impl From<StateRecord> for SavedState {
    fn from(state: StateRecord) -> SavedState {
        match state {
            StateRecord::Down => SavedState::Down,
            StateRecord::Waiting => SavedState::Waiting,
            StateRecord::Starting => SavedState::Starting,
            StateRecord::Started => SavedState::Up { ready: false },
            StateRecord::Up => SavedState::Up { ready: true },
            StateRecord::Ended { reason, early } => {
                SavedState::Ended { reason: reason.into(), early }
            }
            StateRecord::Stopping { why, killed } => {
                SavedState::Stopping { why: why.into(), killed }
            }
            StateRecord::Pending(until) => SavedState::Pending { until: until.map(Time) },
            StateRecord::Done => SavedState::Done,
            StateRecord::Parked => SavedState::Parked,
        }
    }
}

impl From<Exit> for SavedExit {
    fn from(exit: Exit) -> SavedExit {
        match exit {
            Exit::Code(code) => SavedExit::Code(code),
            Exit::Signal(number) => SavedExit::Signal(number),
            Exit::Reason(reason) => SavedExit::Reason(reason.into()),
            Exit::Unknown => SavedExit::Unknown,
        }
    }
}

impl From<SavedExit> for Exit {
    fn from(exit: SavedExit) -> Exit {
        match exit {
            SavedExit::Code(code) => Exit::Code(code),
            SavedExit::Signal(number) => Exit::Signal(number),
            SavedExit::Reason(reason) => Exit::Reason(reason.into()),
            SavedExit::Unknown => Exit::Unknown,
        }
    }
}

impl From<TreeEnd> for SavedEnd {
    fn from(end: TreeEnd) -> SavedEnd {
        match end {
            TreeEnd::Stopped => SavedEnd::Stopped,
            TreeEnd::Essential(exit) => SavedEnd::Essential(exit.into()),
            TreeEnd::GaveUp => SavedEnd::GaveUp,
            TreeEnd::Shutdown => SavedEnd::Shutdown,
            TreeEnd::Failover => SavedEnd::Failover,
            TreeEnd::Reboot => SavedEnd::Reboot,
        }
    }
}

impl From<SavedEnd> for TreeEnd {
    fn from(end: SavedEnd) -> TreeEnd {
        match end {
            SavedEnd::Stopped => TreeEnd::Stopped,
            SavedEnd::Essential(exit) => TreeEnd::Essential(exit.into()),
            SavedEnd::GaveUp => TreeEnd::GaveUp,
            SavedEnd::Shutdown => TreeEnd::Shutdown,
            SavedEnd::Failover => TreeEnd::Failover,
            SavedEnd::Reboot => TreeEnd::Reboot,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_record_releases_its_memory_when_cleared() {
        let many = || LogRecord { gone: vec![String::new(); 1000], ..LogRecord::default() };
        let (mut first, mut later) = (many(), many());
        first.append(&mut later);
        assert_eq!((first.gone.len(), later.gone.len()), (2000, 0));
        first.clear();
        assert!(
            first.gone.capacity() <= 2 * RETAINED_CAPACITY
                && later.gone.capacity() <= 2 * RETAINED_CAPACITY
        );
    }

    fn check(state: SavedState, end: Option<TreeEnd>, hold: Option<Hold>, exit: Option<Exit>) {
        let child = SavedChild {
            state,
            wanted: state == SavedState::Waiting,
            incident: Incident(3),
            at: Time(17),
            was_ready: true,
            until: Some(Time(99)),
            n: 4,
            delay: Duration::from_millis(250),
            key: Some(Key(5)),
            stops: true,
            starts: false,
            supervisor: Some(SavedSupervisor {
                boots: true,
                ready: false,
                ending: Some(Reason::Shutdown),
                gave_up: true,
            }),
            end,
            sick: true,
        };
        let saved = adopt::SavedPath {
            path: "t/a".to_owned(),
            hold,
            stopped: true,
            parked: hold.map(|hold| hold.until),
            started: true,
            restarts: 7,
            generation: Gen(12),
            since: Time(16),
            exit,
            reason: Some(Reason::NotReady),
            instances: 2,
            trial_by_operator: true,
            is_outdated: true,
            is_passed_over: true,
            stays_finished: true,
            failing_since: Some(Time(9)),
            window: SavedWindow { len: 1, runs: vec![(1, 2)] },
            child: Some(child),
        };

        let json =
            serde_json::to_string(&SavedPath::from_engine(saved.clone(), Vec::new())).unwrap();
        let read: SavedPath = serde_json::from_str(&json).unwrap();
        assert_eq!(read.restore(Some(Key(5))), saved, "{json}");
    }

    #[test]
    fn every_state_survives_a_round_trip() {
        let reason = Reason::Sick;
        for state in [
            SavedState::Down,
            SavedState::Waiting,
            SavedState::Starting,
            SavedState::Up { ready: false },
            SavedState::Up { ready: true },
            SavedState::Ended { reason, early: true },
            SavedState::Stopping { why: adopt::Stop::Declined, killed: true },
            SavedState::Pending { until: None },
            SavedState::Pending { until: Some(Time(8)) },
            SavedState::Done,
            SavedState::Parked,
        ] {
            check(state, None, None, None);
        }
        let exits = [Exit::Code(1), Exit::Signal(9), Exit::Reason(Reason::Crash), Exit::Unknown];
        for exit in exits {
            check(
                SavedState::Down,
                Some(TreeEnd::Essential(exit)),
                Some(Hold { until: None }),
                Some(exit),
            );
        }
        let ends = [
            TreeEnd::Stopped,
            TreeEnd::GaveUp,
            TreeEnd::Shutdown,
            TreeEnd::Failover,
            TreeEnd::Reboot,
        ];
        for end in ends {
            check(SavedState::Down, Some(end), Some(Hold { until: Some(Time(5)) }), None);
        }
    }
}
