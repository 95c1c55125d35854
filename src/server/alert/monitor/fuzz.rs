//! The properties that the fuzz target checks for `alerts.json`.

use super::finding::Survey;
use super::state::MonitorState;

/// Checks that the state survives a round trip, and that a daemon which continues with it lists
/// each problem once and ends each silence.
pub fn stored_alerts(data: &[u8]) {
    let Ok(mut state) = serde_json::from_slice::<MonitorState>(data) else { return };
    let json = serde_json::to_vec(&state).expect("the state has a JSON form");
    assert_eq!(serde_json::from_slice::<MonitorState>(&json).ok().as_ref(), Some(&state));

    // The monitor adds to its times without a check, which is safe for the next 30 million years.
    if json.split(|byte| !byte.is_ascii_digit()).any(|digits| digits.len() > 18) {
        return;
    }

    let faults = state.tracker.problems.values().map(|problem| problem.fault.clone()).collect();
    let unchanged = Survey { faults, ..Survey::default() };
    let recovered = Survey::default();

    let mut now = state.now;
    for survey in [&unchanged, &recovered, &recovered] {
        now += 60_000;
        state.observe(now, survey, false);
        assert!(!state.is_behind(now) || !state.ledgers.is_empty());

        let listed = state.list(now, |at| at).problems.len();
        assert!(listed <= state.tracker.problems.len() + state.tracker.unconfirmed.len());
    }

    while let Some(deadline) = state.silences.next_deadline() {
        assert!(!state.silences.expire(deadline, 0).is_empty());
    }
}
