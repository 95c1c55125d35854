//! The properties that the fuzz target checks for durations, sizes, signals and other single
//! values.

use std::fmt::Debug;
use std::time::Duration;

use super::quantities::{self, Misread};
use super::{durations, moments, timestamps};

/// The time to which `10m ago` refers, in milliseconds since 1970.
const NOW: u64 = 1_800_000_000_000;

/// Reads the text as each kind of value.
pub fn value(text: &str) {
    check(text, quantities::duration, |time| durations::show(*time));
    check(text, quantities::size, |bytes| quantities::show_size(*bytes));
    check(text, quantities::signal, |number| quantities::signal_name(*number));
    check(text, quantities::cpus, |cpus| quantities::show_cpus(cpus));
    check(text, quantities::share, |share| format!("{share}%"));
    check(text, quantities::percent, |percent| format!("{percent}%"));
    check(text, quantities::octal, |mode| format!("{mode:04o}"));
    check(text, quantities::rlimit, |(soft, hard)| format!("{soft}:{hard}"));

    // An offset can move a time past the year 9999, which has no timestamp.
    let moment = moments::moment(text, NOW, |_| 3600).ok();
    for at in moment.into_iter().chain(timestamps::parse(text)).filter(|at| *at < 100 * NOW) {
        let written = timestamps::format(Duration::from_millis(at), 3);
        assert_eq!(timestamps::parse(&written), Some(at));
        assert_eq!(moments::moment(&written, NOW, |_| 3600), Ok(at));
    }
}

/// Checks that a value survives a round trip, and that the suggestion for an invalid value is
/// valid.
fn check<T: Debug + PartialEq>(
    text: &str,
    parse: fn(&str) -> Result<T, Misread>,
    format: fn(&T) -> String,
) {
    match parse(text) {
        Ok(value) => assert_eq!(parse(&format(&value)), Ok(value)),
        Err(error) => {
            assert!(error.instead.as_ref().is_none_or(|instead| parse(instead).is_ok()), "{error}")
        }
    }
}
