//! The properties that the fuzz target checks for calendars.

use std::time::Duration;

use super::expression::Expression;
use super::{Calendar, Overlap, Schedule, Times, Zone};

/// The clocks of these zones change by an hour, at midnight, by half an hour, and once by a whole
/// day.
const ZONES: [&str; 5] =
    ["UTC", "Europe/Berlin", "America/Santiago", "Australia/Lord_Howe", "Pacific/Apia"];

/// Returns whether parsing this calendar would load a time zone that it names.
pub fn names_a_zone(text: &str) -> bool {
    matches!(Expression::parse(text), Ok((_, Some(zone))) if zone != "UTC")
}

/// Checks the due times of an expression after an instant. Returns the expression in systemd's
/// syntax.
pub fn calendar(text: &str, after: i64) -> Vec<String> {
    let Ok((expression, _)) = Expression::parse(text) else { return Vec::new() };
    let rendered = expression.to_systemd();
    let again = rendered
        .iter()
        .map(|text| Expression::parse(text).expect("a rendered calendar is valid").0);
    assert_eq!(again.filter_map(|one| one.first_match(after)).min(), expression.first_match(after));

    let zone = Zone::named(ZONES[after.rem_euclid(ZONES.len() as i64) as usize])
        .expect("tzdata is installed");
    let times = Times::At(vec![Calendar { expression, zone, text: String::new() }]);
    let schedule =
        Schedule { times, late: None, overlap: Overlap::Skip, spread: Duration::ZERO, offset: 0 };
    let due: Vec<i64> = schedule.upcoming(after).take(3).collect();
    for (previous, next) in
        std::iter::once(after).chain(due.iter().copied()).zip(due.iter().copied())
    {
        assert!(next > previous, "{next} is not after {previous}");
        // The result must not depend on when the daemon computes it.
        for now in [previous.midpoint(next - 1), next - 1] {
            assert_eq!(
                schedule.next(now),
                Some(next),
                "after {now} and {previous}: {}",
                schedule.show(next)
            );
        }
    }
    if let [first, second, third] = due[..] {
        assert_eq!(schedule.latest(first, third - 1), second);
    }
    rendered
}
