//! The decoder's fallbacks for what earlier releases did not record as a field.
//!
//! The sentences here are those of the released versions, so they must not follow changes of today's wording.

use woodward_engine::{Exit, Reason};

use super::fact::FactLine;
use super::kinds::EventKind;
use super::typed::{End, Event, ProgramError, RestartReason, Standing, StartFailure};
use crate::record::state::{Cause, Wanted};

/// Fills in what earlier releases recorded only as text.
pub(super) fn complete<'a>(event: &mut Event<'a>, line: &'a FactLine) {
    match event {
        Event::Ended { end } => {
            end.by_operator |= line.text.ends_with(", sent by an operator");
            end.out_of_memory |= is_out_of_memory(end.error);
        }
        Event::StartFailed { error, out_of_memory, program, .. } => {
            *out_of_memory |= is_out_of_memory(*error);
            *program = program.or_else(|| program_error((*error)?));
        }
        Event::TermOver { why: why @ None, .. } => *why = line.text.split_once(": ").map(|(_, why)| why),
        _ => {}
    }
}

/// Stands in for the field `unobserved` of an exit.
pub(super) fn was_unobserved(exit: &FactLine) -> bool {
    exit.word("exit") == Some("not known")
}

fn program_error(error: &str) -> Option<ProgramError> {
    let known = [(": not found", ProgramError::NotFound), (": not executable", ProgramError::NotExecutable)];
    known.into_iter().find_map(|(text, kind)| error.contains(text).then_some(kind))
}

fn is_out_of_memory(error: Option<&str>) -> bool {
    error.is_some_and(|error| error.contains("the kernel") && error.contains("out of memory"))
}

/// Returns the standing that follows from an event that has none recorded. The encoder relies on this for
/// ordinary crashes and for the siblings that restart with them. `previous` is the incident of the child's
/// last standing.
pub(super) fn standing(line: &FactLine, previous: u64) -> Option<Standing> {
    let owned = |text: Option<&str>| text.map(str::to_owned);
    let detail = || line.end().unwrap_or(&line.text).to_owned();

    let cause = match line.event() {
        Event::Ended { end: End { reason: Some(Reason::NotReady), .. } } => Cause::NotReady { detail: None },
        // A requested exit keeps the cause of its request, and ends that of an earlier incident.
        Event::Ended { end: End { asked: true, .. } } => {
            return (line.incident != previous).then(Standing::default);
        }
        Event::Ended { end: End { out_of_memory: true, error: Some(error), .. } } => {
            Cause::OutOfMemory { detail: error.to_owned() }
        }
        Event::Ended {
            end: End { exit: Some(exit @ (Exit::Code(_) | Exit::Signal(_))), error: None, .. },
        } => Cause::of_exit(exit),
        Event::Ended { .. } => Cause::Ended { detail: detail() },
        Event::StartFailed { why: Some(StartFailure::TooLate), error, .. } => {
            Cause::NotReady { detail: owned(error) }
        }
        Event::StartFailed { exit: Some(exit), error, .. } => Cause::of_early_exit(exit, error),
        Event::StartFailed { .. } => Cause::StartFailed { detail: detail() },
        Event::Sick { error } => Cause::Unhealthy { detail: owned(error) },
        Event::Plain(EventKind::BackgroundKilled) => Cause::Daemonized,

        Event::DraggedAlong { with } => Cause::RestartedWith { path: with.to_owned() },
        Event::DependencyDown { dependency } => Cause::DependencyDown { path: dependency.to_owned() },
        Event::Restart { restart } if restart.reason == RestartReason::Requested => {
            Cause::Restarted { operator: line.operator() }
        }
        Event::Plain(EventKind::StoppedByHand) => {
            let cause = Cause::Stopped { operator: line.operator(), saved: false };
            return Some(Standing { cause: Some(cause), wanted: Some(Wanted::Down) });
        }
        _ => return None,
    };

    Some(Standing { cause: Some(cause), wanted: None })
}
