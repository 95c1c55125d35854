//! The decoder's fallbacks for what releases before 0.4 did not record as a field.
//!
//! The sentences here are those of the released versions, so they must not follow changes of
//! today's wording. Nothing here adds to an event of this release.

use woodward_engine::{Reason, RestartReason};

use crate::record::events::fact::FactLine;
use crate::record::events::typed::{End, EventData, ProgramError, StartFailure};
use crate::record::state::{Cause, cause_text};

/// Fills in what earlier releases recorded only as text. The releases that record a standing have
/// all the fields.
pub(super) fn complete<'a>(event: &mut EventData<'a>, line: &'a FactLine) {
    match event {
        EventData::Ended { end } if end.error.is_none() => {
            end.by_operator |= line.text.ends_with(", sent by an operator");
        }
        EventData::Ended { end } if !end.asked && !line.has_standing() => {
            end.out_of_memory |= is_out_of_memory(end.error);
        }
        EventData::StartFailed { error, out_of_memory, program, .. } if !line.has_standing() => {
            *out_of_memory |= is_out_of_memory(*error);
            *program = program.or_else(|| program_error((*error)?));
        }
        EventData::TermOver { why: why @ None, .. } if !line.path.is_empty() => {
            *why = line.text.split_once(": ").map(|(_, why)| why);
        }
        _ => {}
    }
}

/// Stands in for the field `unobserved` of an exit.
pub(super) fn was_unobserved(exit: &FactLine) -> bool {
    exit.word("exit") == Some("not known")
}

fn program_error(error: &str) -> Option<ProgramError> {
    let known = [
        (": not found", ProgramError::NotFound),
        (": not executable", ProgramError::NotExecutable),
    ];
    known.into_iter().find_map(|(text, kind)| error.contains(text).then_some(kind))
}

fn is_out_of_memory(error: Option<&str>) -> bool {
    error.is_some_and(|error| error.contains("the kernel") && error.contains("out of memory"))
}

/// Returns the cause for an event from before causes were recorded, if the event does not state it
/// itself.
pub(super) fn cause(event: &EventData<'_>, line: &FactLine) -> Option<Cause> {
    let owned = |text: Option<&str>| text.map(str::to_owned);
    let detail = || line.end().unwrap_or(&line.text).to_owned();

    Some(match *event {
        EventData::Ended { end: End { reason: Some(Reason::NotReady), .. } } => {
            Cause::NotReady { detail: None }
        }
        EventData::Ended {
            end: End { asked: false, out_of_memory: true, error: Some(error), .. },
        } => Cause::OutOfMemory { detail: error.to_owned() },
        EventData::Ended { end: End { asked: false, .. } } => Cause::Ended { detail: detail() },
        EventData::StartFailed { why: Some(StartFailure::TooLate), error, .. } => {
            Cause::NotReady { detail: owned(error) }
        }
        EventData::StartFailed { exit: Some(exit), error, .. } => Cause::of_early_exit(exit, error),
        EventData::StartFailed { .. } => Cause::StartFailed { detail: detail() },
        EventData::Sick { error } => Cause::Unhealthy { detail: owned(error) },
        EventData::Restart { restart } if restart.reason == RestartReason::Requested => {
            Cause::Restarted { operator: line.operator() }
        }
        _ => return None,
    })
}

/// Stands in for the field `failure` of a tree's end.
pub(super) fn tree_failure(end: &FactLine) -> Option<Cause> {
    Some(cause_text::gave_up(&end.path, end.tree_failure_text()?))
}

#[cfg(any(test, feature = "testing"))]
mod testing {
    use super::super::stated_cause;
    use super::*;
    use crate::record::events::meaning::Meaning;

    impl FactLine {
        /// Returns whether a fallback for earlier releases adds anything to the event.
        #[doc(hidden)]
        pub fn needs_fallback(&self) -> bool {
            let event = EventData::decode(self);
            let has_cause = self.has_standing() || stated_cause(&event).is_some();
            let lacks_failure = matches!(event, EventData::TreeEnded { failure: None, .. })
                && self.meaning() == Meaning::TreeEnd { is_failure: true };

            event != self.event() || lacks_failure || !has_cause && cause(&event, self).is_some()
        }
    }
}
