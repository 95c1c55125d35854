//! The properties that the fuzz target checks for causes that are stored as sentences.

use super::{Cause, cause_text};

/// Checks that the cause survives a round trip.
pub fn cause(text: &str) {
    let cause = cause_text::cause("t/g", text);
    let json = serde_json::to_vec(&cause).expect("a cause has a JSON form");
    assert_eq!(serde_json::from_slice::<Cause>(&json).ok(), Some(cause));

    drop(cause_text::last_run(text));
}

/// Checks that an operator's comment is never mistaken for a part of the reason.
pub fn comment(text: &str) {
    let reason = format!("stopped by root: \"{text}\"");
    let cause = cause_text::cause("t/g", &reason);

    assert!(matches!(cause, Cause::Stopped { .. }));
    assert_eq!(cause.to_string(), reason);
}
