//! Formats times, signals and exit statuses for all messages, and splits paths.

use std::borrow::Cow;
use std::collections::{BTreeMap, HashMap, HashSet, btree_map};
use std::ops::Bound;
use std::time::Duration;

use woodward_engine::Exit;
use woodward_model::plan::ChildPath;
use woodward_model::util::terminal;
pub use woodward_model::util::values::durations::{about, span};
use woodward_model::util::values::timestamps;

/// Returns the time of day, such as `03:12:40`. `at` is in milliseconds since 1970 (UTC), and
/// `zone` is the UTC offset in seconds.
pub fn clock(at: u64, zone: i32) -> String {
    let seconds = (i64::try_from(at / 1000).unwrap_or(0) + i64::from(zone)).rem_euclid(86_400);
    format!("{:02}:{:02}:{:02}", seconds / 3600, seconds / 60 % 60, seconds % 60)
}

/// Returns the time of day of a line of output, or `--:--:--` if its time is unknown.
pub fn line_clock(at: u64, zone: i32) -> String {
    if at == 0 { "--:--:--".to_owned() } else { clock(at, zone) }
}

/// Like [`clock`], but with milliseconds: `03:12:40.118`.
pub fn clock_ms(at: u64, zone: i32) -> String {
    format!("{}.{:03}", clock(at, zone), at % 1000)
}

/// Returns the date, such as `2026-11-21`.
pub fn day(at: u64, zone: i32) -> String {
    let local = i64::try_from(at / 1000).unwrap_or(0) + i64::from(zone);
    timestamps::utc(Duration::from_secs(u64::try_from(local).unwrap_or(0))).date().to_string()
}

/// Returns an RFC 3339 timestamp with a UTC offset, such as `2026-11-21T03:12:40.118+01:00`.
pub fn stamp(at: u64, zone: i32) -> String {
    let sign = if zone < 0 { '-' } else { '+' };
    let minutes = zone.unsigned_abs() / 60;
    format!("{}T{}{sign}{:02}:{:02}", day(at, zone), clock_ms(at, zone), minutes / 60, minutes % 60)
}

/// Returns an RFC 3339 timestamp in UTC, with milliseconds.
pub fn rfc3339(at: u64) -> String {
    timestamps::format(Duration::from_millis(at), 3)
}

/// Parses an RFC 3339 timestamp in UTC into milliseconds since 1970. Returns `None` if it is
/// invalid.
pub fn from_rfc3339(text: &str) -> Option<u64> {
    timestamps::parse(text)
}

/// Returns the name of a signal, such as `SIGTERM`, or `signal 64` if it has none.
pub fn signal(number: i32) -> String {
    match nix::sys::signal::Signal::try_from(number) {
        Ok(signal) => signal.as_str().to_owned(),
        Err(_) => format!("signal {number}"),
    }
}

/// Describes an exit status: `exit 1`, `SIGKILL`, an OTP exit reason, or `not known`.
pub fn exit(exit: Exit) -> String {
    match exit {
        Exit::Code(code) => format!("exit {code}"),
        Exit::Signal(number) => signal(number),
        Exit::Reason(reason) => reason.to_string(),
        Exit::Unknown => "not known".to_owned(),
    }
}

/// Makes a service's output safe for a terminal. Escape sequences are removed, and other control
/// characters except tabs are replaced.
pub fn printable(text: &str) -> Cow<'_, str> {
    // Remove the carriage return of a CRLF line ending.
    let text = text.trim_end_matches('\r');
    if text.contains('\n') {
        return Cow::Owned(terminal::inert(&text.replace('\n', "?")).into_owned());
    }
    terminal::inert(text)
}

/// Returns the last component of a path.
pub fn leaf(path: &str) -> &str {
    ChildPath::new(path).id()
}

/// Returns the path of the supervisor, or `None` for a root.
pub fn parent(path: &str) -> Option<&str> {
    ChildPath::new(path).parent()
}

/// Returns whether `path` equals `above` or is below it. Every path is below the empty path.
pub fn is_within(path: &str, above: &str) -> bool {
    above.is_empty() || ChildPath::new(path).is_within(above)
}

/// Sorts distinct paths so that each supervisor precedes its children. Siblings keep their order.
pub fn in_tree_order<'p>(paths: impl Iterator<Item = &'p str> + Clone) -> Vec<&'p str> {
    let known: HashSet<&str> = paths.clone().collect();
    let mut children: HashMap<&str, Vec<&str>> = HashMap::new();
    let mut tops = Vec::new();
    for path in paths {
        match parent(path).filter(|above| known.contains(above)) {
            Some(above) => children.entry(above).or_default().push(path),
            None => tops.push(path),
        }
    }

    let mut sorted = Vec::with_capacity(known.len());
    let mut stack: Vec<&str> = tops.into_iter().rev().collect();
    while let Some(path) = stack.pop() {
        sorted.push(path);
        stack.extend(children.remove(path).into_iter().flatten().rev());
    }
    sorted
}

/// Returns a range of sorted keys that includes `path`, everything below it, and few others.
/// Callers filter the keys with [`is_within`], because `a/b#1` sorts between `a/b` and `a/b/c`.
pub fn range_within<'m, K: std::borrow::Borrow<str> + Ord, V>(
    map: &'m BTreeMap<K, V>,
    path: &str,
) -> btree_map::Range<'m, K, V> {
    // `0` is the character that follows `/`.
    let after = format!("{path}0");
    let end = if path.is_empty() { Bound::Unbounded } else { Bound::Excluded(after.as_str()) };
    map.range::<str, _>((Bound::Included(path), end))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_printed_timestamp_can_be_parsed() {
        use woodward_model::util::values::moments::moment;
        let at = 1_795_224_000_123;
        let now = 1_795_230_800_000;
        let zone = -3600 * 4;
        let whole = format!("{} {}", day(at, zone), clock_ms(at, zone));
        for text in [rfc3339(at), clock_ms(at, zone), whole] {
            assert_eq!(moment(&text, now, |_| zone), Ok(at), "{text}");
        }
    }

    #[test]
    fn the_time_of_day_uses_the_utc_offset() {
        assert_eq!(clock(11_560_118, 0), "03:12:40");
        assert_eq!(clock_ms(11_560_118, -3600 * 4), "23:12:40.118");
        assert_eq!(from_rfc3339(&rfc3339(1_795_224_000_123)), Some(1_795_224_000_123));
    }

    #[test]
    fn printable_keeps_letters_and_removes_control_characters() {
        let check = |text: &str, shown: &str| assert_eq!(printable(text), shown);
        check("Größe:\t5 € …", "Größe:\t5 € …");
        check("\x1b[1;32mINFO\x1b[0m up", "INFO up");
        check("INFO up\r", "INFO up");
        check("\x1b[2J\x07\u{9b}31m\r\x1b[", "??31m??[");
    }

    #[test]
    fn a_path_is_within_itself_and_its_ancestors() {
        assert!(is_within("acs/a", "acs/a") && is_within("acs/a", "acs") && is_within("acs/a", ""));
        assert!(!is_within("acs/ab", "acs/a") && !is_within("acs", "acs/a"));
    }

    #[test]
    fn a_time_after_the_year_9999_is_shown_as_its_last_day() {
        assert_eq!(day(u64::MAX, 3600), "9999-12-31");
        assert_eq!(day(253_402_300_799_999, 3600), "9999-12-31");
        assert_eq!(rfc3339(u64::MAX), "9999-12-31T23:59:59.999Z");
    }
}
