//! The encoder and the decoder between typed events and the JSON fields of a [`FactLine`]. No other
//! code knows those fields. A history mixes releases, so [`sentences`] completes each event that
//! an early release has recorded only as text.

mod sentences;

use std::borrow::Cow;

use serde::Deserialize;
use serde_json::{Map, Value, json};
use woodward_engine::spec::{Exhausted, Strategy};
use woodward_engine::{Exit, Reason, RestartReason};

use super::external::Change;
use super::fact::FactLine;
use super::kinds::EventKind;
use super::typed::{
    CauseAndIntent, End, EventData, LastLines, Marks, ProgramError, Restart, RevisionCause,
    RevisionState, StartFailure, TreeOutcome,
};
use crate::record::analysis::condition::ProblemKind;
use crate::record::analysis::problems::Severity;
use crate::record::format;
use crate::record::state::{Cause, Wanted};

pub type Fields = Map<String, Value>;

impl FactLine {
    /// Encodes an event. `text` is one clause for operators, which no code reads.
    #[doc(hidden)]
    pub fn new(
        at: u64,
        incident: u64,
        path: &str,
        generation: u64,
        event: EventData<'_>,
        text: String,
    ) -> FactLine {
        let mut fields = Map::new();
        let kind = event.encode(&mut fields).name().to_owned();

        FactLine { seq: 0, at, incident, path: path.to_owned(), generation, kind, text, fields }
    }

    /// Decodes the event, whichever release has recorded it.
    #[doc(hidden)]
    pub fn event(&self) -> EventData<'_> {
        let mut event = EventData::decode(self);
        sentences::complete(&mut event, self);
        event
    }

    /// Returns why a tree failed, given its `tree_ended` event. Returns `None` if the tree was
    /// stopped or finished its work.
    #[doc(hidden)]
    pub fn tree_failure(&self) -> Option<Cause> {
        match self.event() {
            EventData::TreeEnded { failure: Some(failure), .. } => Some(failure),
            _ => sentences::tree_failure(self),
        }
    }

    /// Adds data that does not depend on the kind of the event, such as [`Marks`].
    #[doc(hidden)]
    pub fn with_part<'a>(mut self, part: impl Part<'a>) -> FactLine {
        self.add_part(part);
        self
    }

    #[doc(hidden)]
    pub fn add_part<'a>(&mut self, part: impl Part<'a>) {
        part.write(&mut self.fields, "");
    }

    /// Decodes data that does not depend on the kind of the event.
    #[doc(hidden)]
    pub fn part<'a, P: Part<'a>>(&'a self) -> P {
        P::read(self, "")
    }

    #[doc(hidden)]
    pub fn marks(&self) -> Marks<'_> {
        self.part()
    }

    /// Moves the time of the event, and its deadline if it has one, by `by` milliseconds.
    pub(super) fn shift_times(&mut self, by: i64) {
        if by != 0 {
            self.at = self.at.saturating_add_signed(by);
            let until = self.number("until").map(|at| at.saturating_add_signed(by));
            until.write(&mut self.fields, "until");
        }
    }

    /// Returns the event without its times, which differ between copies that were corrected for a
    /// clock change.
    #[cfg(feature = "full")]
    #[doc(hidden)]
    pub fn without_times(&self) -> FactLine {
        let mut timeless = FactLine { at: 0, ..self.clone() };
        timeless.fields.remove("until");
        timeless
    }

    /// Adds to a `tree_ended` event why the tree has given up.
    #[doc(hidden)]
    pub fn add_tree_failure(&mut self, failure: &Cause) {
        let cause = failure.give_up_text();
        let failure = Some(failure.clone());

        EventData::TreeEnded {
            how: None,
            exit: None,
            cause: cause.as_deref(),
            failure,
            hint: None,
        }
        .encode(&mut self.fields);
    }

    /// Records the standing that the event gives its child, unless the event says the same already.
    #[doc(hidden)]
    pub fn add_standing(&mut self, CauseAndIntent { cause, wanted }: CauseAndIntent) {
        if cause.is_none() || wanted.is_some() || cause != stated_cause(&EventData::decode(self)) {
            OrNull(cause).write(&mut self.fields, STATE_CAUSE);
            wanted.write(&mut self.fields, WANTED);
        }
    }

    pub(super) fn has_standing(&self) -> bool {
        self.fields.contains_key(STATE_CAUSE)
    }

    /// Returns the standing that the event gives its child, or `None` if the child keeps the one
    /// that it got in the incident `previous`.
    #[doc(hidden)]
    pub fn standing(&self, previous: u64) -> Option<CauseAndIntent> {
        if self.has_standing() {
            return Some(CauseAndIntent {
                cause: Field::read(self, STATE_CAUSE),
                wanted: Field::read(self, WANTED),
            });
        }

        let event = self.event();
        let cause = stated_cause(&event).or_else(|| sentences::cause(&event, self));
        match event {
            EventData::DependencyDown { .. } if self.keeps_own_cause() => None,
            _ if cause.is_some() => Some(CauseAndIntent { cause, wanted: None }),
            // A requested exit keeps the cause of its request, and ends that of an earlier
            // incident.
            EventData::Ended { .. } if self.incident != previous => Some(CauseAndIntent::default()),
            EventData::Plain(EventKind::StoppedByHand) => {
                let cause = Cause::Stopped { operator: self.operator(), saved: false };
                Some(CauseAndIntent { cause: Some(cause), wanted: Some(Wanted::Down) })
            }
            _ => None,
        }
    }
}

/// The fields of a [`CauseAndIntent`].
const STATE_CAUSE: &str = "state_cause";
const WANTED: &str = "wanted";

/// Returns the cause that follows from the event's own data, as it does for an ordinary crash.
pub(super) fn stated_cause(event: &EventData<'_>) -> Option<Cause> {
    match *event {
        EventData::Ended { end: End { reason: Some(Reason::NotReady), .. } } => None,
        EventData::Ended { end: End { exit, asked: false, error: None, .. } } => {
            exit.filter(|exit| matches!(exit, Exit::Code(_) | Exit::Signal(_))).map(Cause::of_exit)
        }
        EventData::Plain(EventKind::BackgroundKilled) => Some(Cause::Daemonized),
        EventData::DraggedAlong { with } => Some(Cause::RestartedWith { path: with.to_owned() }),
        EventData::DependencyDown { dependency } => {
            Some(Cause::DependencyDown { path: dependency.to_owned() })
        }
        _ => None,
    }
}

/// A value that is stored in the field `name`, or in several fields with names of their own.
pub trait Field<'a>: Sized {
    /// Takes a field that is missing or has another type for absent.
    fn read(line: &'a FactLine, name: &str) -> Self;
    fn write(self, fields: &mut Fields, name: &str);
}

/// A group of fields that events of several kinds can have.
pub trait Part<'a>: Field<'a> {}

/// Generates [`EventData`], its encoder and its decoder. Each variant has the name of its kind.
macro_rules! events {
    ($($(#[$doc:meta])* $variant:ident { $($field:ident: $type:ty),* })*) => {
        /// What has happened, with its data.
        #[derive(Clone, Debug, PartialEq)]
        pub enum EventData<'a> {
            $($(#[$doc])* $variant { $($field: $type),* },)*
            /// An event of a kind that has no data of its own.
            Plain(EventKind),
        }

        impl<'a> EventData<'a> {
            pub(super) fn encode(self, fields: &mut Fields) -> EventKind {
                match self {
                    $(EventData::$variant { $($field),* } => {
                        $(Field::write($field, fields, stringify!($field));)*
                        EventKind::$variant
                    })*
                    EventData::Plain(kind) => kind,
                }
            }

            pub(super) fn decode(line: &'a FactLine) -> EventData<'a> {
                match line.event_kind() {
                    $(EventKind::$variant => EventData::$variant { $($field: Field::read(line, stringify!($field))),* },)*
                    kind => EventData::Plain(kind),
                }
            }
        }
    };
}

/// Generates structs whose fields are stored among the other fields of an event.
macro_rules! parts {
    ($($(#[$doc:meta])* struct $part:ident { $($(#[$field_doc:meta])* $field:ident: $type:ty,)* })*) => {$(
        $(#[$doc])*
        #[derive(Clone, Debug, Default, PartialEq)]
        pub struct $part<'a> {
            $($(#[$field_doc])* pub $field: $type,)*
        }

        impl<'a> Field<'a> for $part<'a> {
            fn read(line: &'a FactLine, _: &str) -> Self {
                $part { $($field: Field::read(line, stringify!($field))),* }
            }

            fn write(self, fields: &mut Fields, _: &str) {
                $(Field::write(self.$field, fields, stringify!($field));)*
            }
        }

        impl<'a> super::codec::Part<'a> for $part<'a> {}
    )*};
}

pub(super) use {events, parts};

/// A value that is one JSON value.
pub(crate) trait Json<'a>: Sized {
    fn from_json(value: &'a Value) -> Option<Self>;
    fn into_json(self) -> Value;
}

impl<'a, T: Json<'a>> Field<'a> for Option<T> {
    fn read(line: &'a FactLine, name: &str) -> Self {
        T::from_json(line.fields.get(name)?)
    }

    fn write(self, fields: &mut Fields, name: &str) {
        if let Some(value) = self {
            fields.insert(name.to_owned(), value.into_json());
        }
    }
}

/// A flag is stored only if it is set.
impl Field<'_> for bool {
    fn read(line: &FactLine, name: &str) -> bool {
        line.flag(name)
    }

    fn write(self, fields: &mut Fields, name: &str) {
        if self {
            Some(true).write(fields, name);
        }
    }
}

impl<'a> Field<'a> for &'a str {
    fn read(line: &'a FactLine, name: &str) -> &'a str {
        line.word(name).unwrap_or_default()
    }

    fn write(self, fields: &mut Fields, name: &str) {
        Some(self).write(fields, name);
    }
}

/// A value whose absence is stored as `null`.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct OrNull<T>(pub Option<T>);

impl<'a, T: Json<'a>> Field<'a> for OrNull<T> {
    fn read(line: &'a FactLine, name: &str) -> Self {
        OrNull(Field::read(line, name))
    }

    fn write(self, fields: &mut Fields, name: &str) {
        fields.insert(name.to_owned(), self.0.map_or(Value::Null, T::into_json));
    }
}

impl<'a> Json<'a> for Cow<'a, str> {
    fn from_json(value: &'a Value) -> Option<Self> {
        value.as_str().map(Cow::Borrowed)
    }

    fn into_json(self) -> Value {
        self.into()
    }
}

impl<'a, T: Json<'a>> Json<'a> for Vec<T> {
    fn from_json(value: &'a Value) -> Option<Self> {
        Some(value.as_array()?.iter().filter_map(T::from_json).collect())
    }

    fn into_json(self) -> Value {
        self.into_iter().map(T::into_json).collect()
    }
}

/// Implements [`Json`] for types that serde knows.
macro_rules! with_serde {
    ($($type:ty),*) => {$(
        impl<'a> Json<'a> for $type {
            fn from_json(value: &'a Value) -> Option<Self> {
                Self::deserialize(value).ok()
            }

            fn into_json(self) -> Value {
                json!(self)
            }
        }
    )*};
}

with_serde!(
    bool,
    u32,
    u64,
    i32,
    i64,
    &'a str,
    Cause,
    Wanted,
    ProblemKind,
    Severity,
    RevisionCause,
    RevisionState
);

/// Implements [`Json`] for enums that are stored by name.
macro_rules! with_names {
    ($($type:ident { $($variant:ident $name:literal),* })*) => {$(
        impl Json<'_> for $type {
            fn from_json(value: &Value) -> Option<Self> {
                match value.as_str()? {
                    $($name => Some($type::$variant),)*
                    _ => None,
                }
            }

            fn into_json(self) -> Value {
                match self {
                    $($type::$variant => $name.into(),)*
                }
            }
        }
    )*};
}

with_names! {
    Reason {
        Normal "normal", Shutdown "shutdown", ShutdownTerm "shutdown_term", Crash "crash", Killed "killed",
        FailedStart "failed_start", BadSpec "bad_spec", NotReady "not_ready", Sick "sick"
    }
    Exhausted { Escalate "escalate", Park "park", Exit "exit", Failover "failover", Reboot "reboot" }
    ProgramError { NotFound "not_found", NotExecutable "not_executable" }
    StartFailure { Error "error", Ended "ended", TooLate "too_late", Child "child" }
    TreeOutcome {
        Stopped "stopped", Essential "essential", GaveUp "gave_up", Shutdown "shutdown", Failover "failover",
        Reboot "reboot"
    }
    Change { Stopped "stopped", Down "down", Restarted "restarted", Moved "moved", Lost "lost" }
}

/// An exit status is stored in words, and also as a number if it has one.
impl Field<'_> for Option<Exit> {
    fn read(line: &FactLine, name: &str) -> Self {
        let number = |name| Option::<i32>::read(line, name);
        if let Some(code) = number("exit_code") {
            Some(Exit::Code(code))
        } else if let Some(signal) = number("exit_signal") {
            Some(Exit::Signal(signal))
        } else if let Some(reason) = Option::<Reason>::read(line, name) {
            Some(Exit::Reason(reason))
        } else if line.flag("unobserved") || sentences::was_unobserved(line) {
            Some(Exit::Unknown)
        } else {
            None
        }
    }

    fn write(self, fields: &mut Fields, name: &str) {
        let Some(exit) = self else { return };

        fields.insert(name.to_owned(), format::exit(exit).into());
        match exit {
            Exit::Code(code) => Some(code).write(fields, "exit_code"),
            Exit::Signal(number) => Some(number).write(fields, "exit_signal"),
            Exit::Unknown => true.write(fields, "unobserved"),
            Exit::Reason(_) => {}
        }
    }
}

impl<'a> Field<'a> for End<'a> {
    fn read(line: &'a FactLine, _: &str) -> Self {
        End {
            exit: Field::read(line, "exit"),
            reason: Field::read(line, "reason"),
            asked: Field::read(line, "asked"),
            error: Field::read(line, "error"),
            by_operator: Field::read(line, "by_operator"),
            out_of_memory: Field::read(line, "out_of_memory"),
        }
    }

    fn write(self, fields: &mut Fields, _: &str) {
        self.exit.write(fields, "exit");
        self.reason.write(fields, "reason");
        Some(self.asked).write(fields, "asked");
        self.error.write(fields, "error");
        self.by_operator.write(fields, "by_operator");
        self.out_of_memory.write(fields, "out_of_memory");
    }
}

/// The reason has no field of its own. A `count` of 0 marks a restart that does not count, and
/// `own_limit` and `period` tell its kinds apart.
impl Field<'_> for Restart {
    fn read(line: &FactLine, _: &str) -> Self {
        let number = |name| Option::<u32>::read(line, name);
        // Only an event that says so is a restart that does not count.
        let count = number("count").unwrap_or(1);
        let period = number("period").unwrap_or(0);

        Restart {
            reason: match (count, period, line.flag("own_limit")) {
                (0, _, false) => RestartReason::Requested,
                (0, 0, true) => RestartReason::AfterLongRun,
                (0, _, true) => RestartReason::External,
                (count, _, own_limit) => RestartReason::Counted { count, own_limit },
            },
            strategy: line.word("strategy").and_then(Strategy::named),
            others: number("others").unwrap_or(0),
            intensity: number("intensity").unwrap_or(0),
            period,
        }
    }

    fn write(self, fields: &mut Fields, _: &str) {
        let (count, period, own_limit) = match self.reason {
            RestartReason::Requested => (0, self.period, false),
            RestartReason::AfterLongRun => (0, 0, true),
            RestartReason::External => (0, self.period, true),
            RestartReason::Counted { count, own_limit } => (count, self.period, own_limit),
        };

        self.strategy.map(|strategy| strategy.name()).write(fields, "strategy");
        Some(self.others).write(fields, "others");
        Some(count).write(fields, "count");
        Some(self.intensity).write(fields, "intensity");
        Some(period).write(fields, "period");
        Some(own_limit).write(fields, "own_limit");
    }
}

impl Field<'_> for LastLines {
    fn read(line: &FactLine, _: &str) -> Self {
        LastLines(
            line.fields
                .get("last_lines")
                .and_then(|it| Vec::deserialize(it).ok())
                .unwrap_or_default(),
        )
    }

    fn write(self, fields: &mut Fields, _: &str) {
        if !self.0.is_empty() {
            fields.insert("last_lines".to_owned(), json!(self.0));
        }
    }
}

impl Part<'_> for LastLines {}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(event: EventData<'_>) -> FactLine {
        FactLine::new(0, 1, "t/a", 1, event, String::new())
    }

    fn ended(exit: Exit, reason: Reason) -> EventData<'static> {
        EventData::Ended { end: End { exit: Some(exit), reason: Some(reason), ..End::default() } }
    }

    #[test]
    fn an_event_has_its_released_fields_and_is_decoded_as_it_was() {
        let restart = |reason, period| EventData::Restart {
            restart: Restart {
                reason,
                strategy: Some(Strategy::OneForOne),
                others: 0,
                intensity: 5,
                period,
            },
        };
        let restart_fields = |count: u32, period: u32, own_limit: bool| {
            json!({
                "strategy": "one_for_one", "others": 0, "intensity": 5,
                "count": count, "period": period, "own_limit": own_limit,
            })
        };

        for (event, kind, fields) in [
            (EventData::Plain(EventKind::Ready), "ready", json!({})),
            (EventData::Starting { supervisor: false }, "starting", json!({})),
            (
                ended(Exit::Signal(9), Reason::Crash),
                "ended",
                json!({ "exit": "SIGKILL", "exit_signal": 9, "reason": "crash", "asked": false }),
            ),
            (
                ended(Exit::Reason(Reason::ShutdownTerm), Reason::ShutdownTerm),
                "ended",
                json!({ "exit": "shutdown_term", "reason": "shutdown_term", "asked": false }),
            ),
            (
                ended(Exit::Unknown, Reason::Crash),
                "ended",
                json!({ "exit": "not known", "unobserved": true, "reason": "crash", "asked": false }),
            ),
            (
                restart(RestartReason::Counted { count: 2, own_limit: false }, 60),
                "restart",
                restart_fields(2, 60, false),
            ),
            (restart(RestartReason::Requested, 60), "restart", restart_fields(0, 60, false)),
            (restart(RestartReason::External, 60), "restart", restart_fields(0, 60, true)),
            (restart(RestartReason::AfterLongRun, 0), "restart", restart_fields(0, 0, true)),
            (
                EventData::Applied {
                    revision: Some(2),
                    cause: Some(RevisionCause::Undo),
                    pending: false,
                },
                "applied",
                json!({ "revision": 2, "cause": "undo" }),
            ),
            (
                EventData::GroupGiven {
                    epoch: Some(3),
                    from: OrNull(None),
                    to: OrNull(Some("b")),
                    why: Some("first"),
                },
                "group_given",
                json!({ "epoch": 3, "from": null, "to": "b", "why": "first" }),
            ),
        ] {
            let line = line(event.clone());

            assert_eq!((line.kind.as_str(), Value::from(line.fields.clone())), (kind, fields));
            assert_eq!(line.event(), event);
        }
    }

    #[test]
    fn a_field_of_another_type_counts_as_absent() {
        let line = line(EventData::Plain(EventKind::Stopping)).with("reason", 7);
        assert_eq!(line.event(), EventData::Stopping { reason: None });
    }

    #[test]
    fn a_standing_is_read_back_and_an_ordinary_crash_needs_no_field_for_it() {
        let limit = Cause::LimitExceeded {
            intensity: 1,
            period: 5,
            last: Box::new(Cause::Exited { code: 3 }),
        };

        for (cause, wanted, needs_field) in [
            (Some(Cause::Exited { code: 3 }), None, false),
            (Some(Cause::Exited { code: 3 }), Some(Wanted::Completed), true),
            (Some(limit), None, true),
            (None, None, true),
        ] {
            let standing = CauseAndIntent { cause, wanted };
            let mut line = line(ended(Exit::Code(3), Reason::Crash));
            line.add_standing(standing.clone());

            assert_eq!(line.fields.contains_key(STATE_CAUSE), needs_field, "{standing:?}");
            assert_eq!(line.standing(0), Some(standing));
        }
    }
}
