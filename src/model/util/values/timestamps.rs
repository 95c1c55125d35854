//! Formats and parses RFC 3339 timestamps in UTC, as they appear in JSON and in stored files.

use std::cell::RefCell;
use std::fmt;
use std::time::Duration;

use jiff::civil::DateTime;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

/// The Unix epoch. It is not a `jiff::Timestamp`, because that type cannot hold the last day of the
/// year 9999.
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);
/// The last instant of the year 9999.
const LATEST: Duration = Duration::new(253_402_300_799, 999_999_999);

/// A time on the wall clock, in milliseconds since the Unix epoch. As text and in JSON, it is an RFC
/// 3339 timestamp in UTC with milliseconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Timestamp(pub u64);

impl Timestamp {
    /// Returns `None` if the text is not a timestamp in UTC.
    pub fn parse(text: &str) -> Option<Timestamp> {
        parse(text).map(Timestamp)
    }

    /// Returns the time that is `by` milliseconds later.
    pub fn moved(self, by: i64) -> Timestamp {
        Timestamp(self.0.saturating_add_signed(by))
    }
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&format(Duration::from_millis(self.0), 3))
    }
}

impl Serialize for Timestamp {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> Deserialize<'de> for Timestamp {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Timestamp, D::Error> {
        let text = String::deserialize(deserializer)?;
        Timestamp::parse(&text)
            .ok_or_else(|| serde::de::Error::custom(format!("invalid timestamp {text:?}")))
    }
}

/// Returns the date and time in UTC. A time after the year 9999 becomes the last instant of that
/// year, because RFC 3339 cannot express it.
pub fn utc(since_epoch: Duration) -> DateTime {
    EPOCH.saturating_add(since_epoch)
}

/// Formats a time with this many decimals, such as `2026-11-21T03:12:40.118Z`.
pub fn format(since_epoch: Duration, decimals: usize) -> String {
    thread_local! {
        /// The last two whole seconds that were formatted. The rows of a status mostly share the
        /// second of their last change, and that of their deadline.
        static RECENT: RefCell<[Option<(u64, String)>; 2]> = const { RefCell::new([None, None]) };
    }

    let since_epoch = since_epoch.min(LATEST);
    let seconds = since_epoch.as_secs();
    let mut text = String::with_capacity(21 + decimals);
    RECENT.with_borrow_mut(|[last, earlier]| {
        if last.as_ref().is_some_and(|(formatted, _)| *formatted != seconds) {
            std::mem::swap(last, earlier);
        }
        last.take_if(|(formatted, _)| *formatted != seconds);
        text.push_str(&last.get_or_insert_with(|| (seconds, format_seconds(utc(since_epoch)))).1);
    });

    if decimals > 0 {
        text.push('.');
        let decimals = decimals.min(9) as u32;
        push_digits(
            &mut text,
            since_epoch.subsec_nanos().cast_signed() / 10i32.pow(9 - decimals),
            decimals,
        );
    }
    text.push('Z');
    text
}

/// Formats a time without decimals and zone. jiff's general formatter is several times slower.
fn format_seconds(time: DateTime) -> String {
    let mut text = String::with_capacity(19);
    push_digits(&mut text, time.year().into(), 4);
    let fields = [
        ('-', time.month()),
        ('-', time.day()),
        ('T', time.hour()),
        (':', time.minute()),
        (':', time.second()),
    ];
    for (separator, value) in fields {
        text.push(separator);
        push_digits(&mut text, value.into(), 2);
    }
    text
}

/// Appends the last `count` digits of a number that is not negative.
fn push_digits(text: &mut String, number: i32, count: u32) {
    if count > 1 {
        push_digits(text, number / 10, count - 1);
    }
    text.push(char::from(b'0' + (number % 10) as u8));
}

/// Parses a timestamp in UTC into milliseconds since the Unix epoch. Returns `None` if it is
/// invalid or earlier.
pub fn parse(text: &str) -> Option<u64> {
    const SHAPE: &[u8] = b"0000-00-00T00:00:00";
    let text = text.strip_suffix('Z').or_else(|| text.strip_suffix("+00:00"))?;
    let (whole, decimals) = text.split_once('.').unwrap_or((text, ""));
    // Other forms of ISO 8601 must not be mistaken for a timestamp in a line of output.
    let shape = whole.bytes().map(|byte| if byte.is_ascii_digit() { b'0' } else { byte });
    if !shape.eq(SHAPE.iter().copied()) || !decimals.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let two = |at: usize| {
        (whole.as_bytes()[at] - b'0') as i8 * 10 + (whole.as_bytes()[at + 1] - b'0') as i8
    };
    let year = i16::from(two(0)) * 100 + i16::from(two(2));
    // A leap second counts as the second before it.
    let second = if two(17) == 60 { 59 } else { two(17) };
    let time = DateTime::new(year, two(5), two(8), two(11), two(14), second, 0).ok()?;
    let seconds = u64::try_from(time.duration_since(EPOCH).as_secs()).ok()?;
    let millis = decimals
        .bytes()
        .chain(*b"000")
        .take(3)
        .fold(0, |sum, digit| sum * 10 + u64::from(digit - b'0'));
    Some(seconds * 1000 + millis)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_truncated_to_their_decimals() {
        let time = Duration::new(1_795_230_800, 999_999_999);
        assert_eq!(format(time, 0), "2026-11-21T03:13:20Z");
        assert_eq!(format(time, 3), "2026-11-21T03:13:20.999Z");
        assert_eq!(format(Duration::ZERO, 9), "1970-01-01T00:00:00.000000000Z");
        assert_eq!(format(Duration::MAX, 3), "9999-12-31T23:59:59.999Z");
    }

    #[test]
    fn a_timestamp_does_not_depend_on_those_before_it() {
        for second in [1, 2, 1, 1, 3, 2, 3, 1] {
            assert_eq!(
                format(Duration::from_secs(second), 0),
                format!("1970-01-01T00:00:0{second}Z")
            );
        }
    }

    #[test]
    fn only_complete_timestamps_in_utc_are_parsed() {
        for (text, expected) in [
            ("1970-01-01T00:00:00Z", 0),
            ("1970-01-01T00:00:01.5+00:00", 1500),
            ("1970-01-01T00:00:00.1239999999Z", 123),
            ("1970-01-01T00:00:60Z", 59_000),
            ("9999-12-31T23:59:59.999Z", 253_402_300_799_999),
        ] {
            assert_eq!(parse(text), Some(expected), "{text}");
        }
        for text in [
            "",
            "2026-11-21Z",
            "2026-11-21T03:13Z",
            "20261121T031320Z",
            "2026-11-21 03:13:20Z",
            "2026-11-21T03:13:20",
            "2026-11-21T03:13:20+01:00",
            "2026-11-21T03:13:20.xZ",
            "2026-02-29T00:00:00Z",
            "2026-11-21T24:00:00Z",
            "1969-12-31T23:59:59.999Z",
        ] {
            assert_eq!(parse(text), None, "{text}");
        }
    }
}
