//! Formats durations. [`super::quantities::duration`] can parse every result. The last three
//! formats are for command-line output.
//!
//! | function | use | 750 ms | 8.25 s | 90 s | 3 d 4 h 5 min |
//! |---|---|---|---|---|---|
//! | [`show`] | a configured value, as written in files | `750ms` | `8s250ms` | `1m30s` | `3d4h5m` |
//! | [`span`] | a configured value in a sentence | `750ms` | `8.25s` | `1m 30s` | `3d 4h` |
//! | [`about`] | a measured value | `750ms` | `8.2s` | `1m 30s` | `3d 4h` |
//! | [`tenths`] | a value whose tenths matter while it is short | `0.7s` | `8.2s` | `1m` | `3d 4h` |
//! | [`compact`] | an uptime or age in a narrow column | `0s` | `8s` | `1m` | `3d 4h` |
//! | [`remaining`] | a countdown, with minutes rounded up | `750ms` | `8.2s` | `2m` | `3d 4h` |

use std::time::Duration;

/// The units from days to seconds, each with its length in seconds.
const UNITS: [(u64, &str); 4] = [(86_400, "d"), (3600, "h"), (60, "m"), (1, "s")];
/// The units below a second, each with its length in nanoseconds.
const FRACTIONS: [(u32, &str); 3] = [(1_000_000, "ms"), (1000, "us"), (1, "ns")];

/// Formats a duration exactly, down to nanoseconds: `1m30s`.
pub fn show(time: Duration) -> String {
    let mut text = String::new();
    let mut seconds = time.as_secs();
    let mut nanos = time.subsec_nanos();
    for (unit, name) in UNITS {
        if seconds >= unit {
            text += &format!("{}{name}", seconds / unit);
            seconds %= unit;
        }
    }
    for (unit, name) in FRACTIONS {
        if nanos >= unit {
            text += &format!("{}{name}", nanos / unit);
            nanos %= unit;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

/// Formats a duration in its two largest units: `100ms`, `1.5s`, `41s`, `1m`, `3d 4h`.
pub fn span(time: Duration) -> String {
    match time.as_millis() {
        0 => "0s".to_owned(),
        ms @ 1..1000 => format!("{ms}ms"),
        ms @ 1000..10_000 if ms % 1000 != 0 => {
            let seconds = format!("{}.{:03}", ms / 1000, ms % 1000);
            format!("{}s", seconds.trim_end_matches('0'))
        }
        _ => two_largest(time.as_secs(), 1),
    }
}

/// Like [`span`], but a duration of a second or more has at most one decimal.
pub fn about(time: Duration) -> String {
    match time.as_millis() {
        0..1000 => span(time),
        ms @ 1000..10_000 => {
            span(Duration::from_millis(u64::try_from(ms / 100 * 100).unwrap_or(0)))
        }
        _ => span(Duration::from_secs(time.as_secs())),
    }
}

/// Formats milliseconds with one decimal below ten seconds, and like [`compact`] from there on.
#[cfg(feature = "full")]
pub fn tenths(ms: u64) -> String {
    if ms < 10_000 { format!("{}.{}s", ms / 1000, ms % 1000 / 100) } else { compact(ms) }
}

/// Formats milliseconds compactly, rounding down: `41s`, `12m`, `5h 12m`, `3d 4h`, `120d`.
pub fn compact(ms: u64) -> String {
    match ms / 1000 {
        seconds @ 0..60 => format!("{seconds}s"),
        seconds if seconds >= 100 * 86_400 => format!("{}d", seconds / 86_400),
        seconds => two_largest(seconds, 60),
    }
}

/// Formats the milliseconds left until a deadline. From one minute on, it rounds up to whole
/// minutes.
pub fn remaining(ms: u64) -> String {
    match ms {
        0..10_000 => about(Duration::from_millis(ms)),
        10_000..60_000 => compact(ms),
        _ => compact(ms.div_ceil(60_000) * 60_000),
    }
}

/// Formats `seconds` in its two largest units. The second unit is omitted if it is shorter than
/// `smallest` seconds.
fn two_largest(seconds: u64, smallest: u64) -> String {
    let first = UNITS.iter().position(|(unit, _)| seconds >= *unit).unwrap_or(UNITS.len() - 1);
    let (unit, name) = UNITS[first];
    let text = format!("{}{name}", seconds / unit);
    match UNITS.get(first + 1) {
        Some((next, name)) if *next >= smallest && seconds % unit >= *next => {
            format!("{text} {}{name}", seconds % unit / next)
        }
        _ => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::values::quantities::duration;

    #[test]
    fn each_format_has_its_own_precision() {
        let check = |ms: u64, texts: [&str; 6]| {
            let time = Duration::from_millis(ms);
            let formatted =
                [show(time), span(time), about(time), tenths(ms), compact(ms), remaining(ms)];
            assert_eq!(formatted, texts, "{ms}");
        };
        check(0, ["0s", "0s", "0s", "0.0s", "0s", "0s"]);
        check(100, ["100ms", "100ms", "100ms", "0.1s", "0s", "100ms"]);
        check(750, ["750ms", "750ms", "750ms", "0.7s", "0s", "750ms"]);
        check(1000, ["1s", "1s", "1s", "1.0s", "1s", "1s"]);
        check(1234, ["1s234ms", "1.234s", "1.2s", "1.2s", "1s", "1.2s"]);
        check(8250, ["8s250ms", "8.25s", "8.2s", "8.2s", "8s", "8.2s"]);
        check(12_999, ["12s999ms", "12s", "12s", "12s", "12s", "12s"]);
        check(60_000, ["1m", "1m", "1m", "1m", "1m", "1m"]);
        check(90_000, ["1m30s", "1m 30s", "1m 30s", "1m", "1m", "2m"]);
        check(3_605_000, ["1h5s", "1h", "1h", "1h", "1h", "1h 1m"]);
        check(18_720_000, ["5h12m", "5h 12m", "5h 12m", "5h 12m", "5h 12m", "5h 12m"]);
        check(273_900_000, ["3d4h5m", "3d 4h", "3d 4h", "3d 4h", "3d 4h", "3d 4h"]);
        check(10_440_000_000, ["120d20h", "120d 20h", "120d 20h", "120d", "120d", "120d"]);
    }

    #[test]
    fn formatted_durations_can_be_parsed_again() {
        for ms in
            [0, 1, 250, 999, 1_000, 1_500, 1_234, 41_300, 60_000, 90_000, 3_605_000, 277_199_000]
        {
            let time = Duration::from_millis(ms);
            assert_eq!(duration(&show(time)), Ok(time));
            for text in [span(time), about(time)] {
                let read = duration(&text);
                let near =
                    |read: Duration| read.abs_diff(time) < time / 4 + Duration::from_millis(1);
                assert!(read.is_ok_and(near), "{text}");
            }
        }
        let fine = Duration::new(1, 1_002_003);
        assert_eq!((show(fine).as_str(), duration(&show(fine))), ("1s1ms2us3ns", Ok(fine)));
    }
}
