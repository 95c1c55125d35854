//! Recovers from the text of an event what releases up to 0.3 did not record as a field.
//!
//! The sentences here are those of the released versions, so they must not follow changes of today's wording.

use super::fact::FactLine;

/// Stands in for the field `by_operator` of an exit.
pub(super) fn was_sent_by_operator(exit: &FactLine) -> bool {
    exit.text.ends_with(", sent by an operator")
}

/// Stands in for the field `unobserved` of an exit.
pub(super) fn was_unobserved(exit: &FactLine) -> bool {
    exit.word("exit") == Some("not known")
}

/// Stands in for the field `out_of_memory` of an exit or a failed start.
pub(super) fn was_out_of_memory(exit: &FactLine) -> bool {
    exit.word("error").is_some_and(|error| error.contains("the kernel") && error.contains("out of memory"))
}

/// Stands in for the field `why` of the end of a lease.
pub(super) fn end_of_lease(end: &FactLine) -> Option<&str> {
    end.text.split_once(": ").map(|(_, why)| why)
}
