//! Corrects the timestamps of events for changes of the wall clock.
//!
//! The daemon notices when the clock jumps, and records by how much. Earlier events are shifted by
//! that amount, so that the difference between two timestamps is the time that really elapsed.

use super::fact::FactLine;
use super::kinds::EventKind;
use super::typed::EventData;

/// Returns the event that reports a clock jump of `by` milliseconds.
pub fn clock_set(at: u64, by: i64) -> FactLine {
    let time = crate::record::format::about(std::time::Duration::from_millis(by.unsigned_abs()));
    let direction = if by < 0 { "back" } else { "forward" };
    let text = format!("the clock of this host was set {direction} by {time}");
    FactLine::new(at, 0, "", 0, EventData::ClockSet { by_ms: Some(by) }, text)
}

/// Returns by how many milliseconds a `clock_set` event has moved the clock, and 0 for any other
/// event.
pub(in crate::record) fn clock_jump(fact: &FactLine) -> i64 {
    if let EventData::ClockSet { by_ms: Some(by) } = fact.event() { by } else { 0 }
}

/// Converts all timestamps to the clock as it was at the last event of the same boot. Boots are
/// handled separately, because each begins with its own, often wrong, time.
pub fn steady(mut facts: Vec<FactLine>) -> Vec<FactLine> {
    let mut boots = boot_starts(&facts);
    let mut by = 0i64;
    for (n, fact) in facts.iter_mut().enumerate().rev() {
        fact.shift_times(by);
        if fact.has_kind(EventKind::ClockSet) {
            by = by.saturating_add(clock_jump(fact));
        }
        if boots.pop_if(|begin| *begin == n).is_some() {
            by = 0;
        }
    }
    facts
}

/// Returns the index of the first event of each boot, except for the first boot.
fn boot_starts(facts: &[FactLine]) -> Vec<usize> {
    let started =
        facts.iter().enumerate().filter(|(_, fact)| fact.has_kind(EventKind::DaemonStarted));
    let known: Vec<(usize, &str)> =
        started.filter_map(|(n, fact)| Some((n, fact.boot()?))).collect();
    known.windows(2).filter(|two| two[0].1 != two[1].1).map(|two| two[1].0).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn corrected_timestamps_differ_by_the_elapsed_time() {
        let note = |at, kind: &str| FactLine::note(at, 1, "t/a", 1, kind, String::new());
        let hour = 3_600_000u64;
        let facts = vec![
            note(10 * hour, "ready"),
            clock_set(12 * hour, 3_600_000),
            note(13 * hour, "ended"),
            clock_set(10 * hour, -4 * 3_600_000),
            note(11 * hour, "ready"),
        ];
        let at: Vec<u64> = steady(facts).iter().map(|fact| fact.at / hour).collect();
        assert_eq!(at, [7, 8, 9, 10, 11]);
    }

    #[test]
    fn a_clock_change_does_not_affect_earlier_boots() {
        let note = |at, kind: &str| FactLine::note(at, 1, "t/a", 1, kind, String::new());
        let hour = 3_600_000u64;
        let started = |at, boot: &str| note(at, "daemon_started").with("boot", boot);
        let facts = vec![
            started(100 * hour, "one"),
            note(101 * hour, "ready"),
            // This host has no battery-backed clock.
            started(0, "two"),
            started(hour, "two"),
            clock_set(112 * hour, 110 * 3_600_000),
            note(113 * hour, "ready"),
        ];
        let at: Vec<u64> = steady(facts).iter().map(|fact| fact.at / hour).collect();
        assert_eq!(at, [100, 101, 110, 111, 112, 113]);
    }
}
