//! The properties that the fuzz target checks for the rows of earlier releases.

use super::{Cause, compat};
use crate::record::view::{Row, State, blank};

/// Reads three lines as `reason`, `waits_for` and `status_text`. The row must stay as it is, and
/// its cause must survive a round trip.
pub(crate) fn older_row(text: &str) {
    let field = |index| text.lines().nth(index).filter(|line| !line.is_empty()).map(str::to_owned);

    for state in [State::Up, State::Starting, State::Waiting, State::Stopped, State::Done] {
        let row = Row {
            state,
            reason: field(0),
            waits_for: field(1),
            status_text: field(2),
            ..blank("t/g")
        };
        let child = compat::read(row.clone());
        assert_eq!(child.row, row);

        if let Some(cause) = child.cause() {
            let json = serde_json::to_vec(cause).expect("a cause has a JSON form");
            assert_eq!(serde_json::from_slice::<Cause>(&json).ok().as_ref(), Some(cause));
        }
    }
}

/// Checks that an operator's comment is never mistaken for a part of the reason.
pub(crate) fn comment(text: &str) {
    let reason = format!("stopped by root: \"{text}\"");
    let child = compat::read(Row { reason: Some(reason.clone()), ..blank("t/g") });

    assert!(child.is_stopped_by_operator());
    assert_eq!(child.cause().map(Cause::to_string), Some(reason));
}
