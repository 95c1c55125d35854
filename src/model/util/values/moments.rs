//! Parses timestamps for `--since`, `--until` and similar options. It accepts common spellings and
//! every form that woodward prints.

use super::quantities::{self, Misread};
use super::timestamps;

/// Examples of the accepted forms, for use in hints.
pub const SUCH_AS: &str =
    "10m (ago), 03:12, 03:12:40, yesterday, 2026-11-21, \"2026-11-21 03:12:40\"";

const DAY_MS: i64 = 86_400_000;

/// Parses a timestamp and returns it in milliseconds since the Unix epoch. `zone` returns the local
/// offset from UTC in seconds at a given time, which changes with daylight saving time.
///
/// * A duration means that long before `now`.
/// * A time of day means its most recent occurrence.
/// * A date means the start of that day.
pub fn moment(text: &str, now: u64, zone: impl Fn(u64) -> i32) -> Result<u64, Misread> {
    let wrong = || Misread::new(format!("\"{text}\" is not a time"));
    let here = zone(now);
    let now_local = i64::try_from(now).map_err(|_| wrong())? + i64::from(here) * 1000;
    let plain = text.trim().to_lowercase();

    if plain == "now" {
        return Ok(now);
    }
    if let Some(seconds) = plain.strip_prefix('@') {
        let since_1970 = quantities::duration(&format!("{seconds}s")).map_err(|_| wrong())?;
        return u64::try_from(since_1970.as_millis()).map_err(|_| wrong());
    }
    let span = plain.strip_suffix("ago").or_else(|| plain.strip_prefix('-')).unwrap_or(&plain);
    if let Ok(ago) = quantities::duration(span) {
        return Ok(now.saturating_sub(u64::try_from(ago.as_millis()).map_err(|_| wrong())?));
    }

    let (date, clock) = match plain.split_once([' ', 't']).filter(|(date, _)| date.contains('-')) {
        Some((date, clock)) => (Some(date), clock.trim()),
        None => {
            match plain.split_once(' ').filter(|(day, _)| named_day(day, now_local).is_some()) {
                Some((day, clock)) => (Some(day), clock.trim()),
                None if plain.contains(':') => (None, plain.as_str()),
                None => (Some(plain.as_str()), ""),
            }
        }
    };
    let (clock, offset) = split_utc_offset(clock).ok_or_else(wrong)?;
    let time = if clock.is_empty() { 0 } else { time_of_day(clock).ok_or_else(wrong)? };
    let local = match date {
        Some(date) => {
            named_day(date, now_local).or_else(|| parse_date(date)).ok_or_else(wrong)? + time
        }
        None => now_local - (now_local - time).rem_euclid(DAY_MS),
    };

    let at = |zone: i32| u64::try_from(local - i64::from(zone) * 1000).map_err(|_| wrong());
    match offset {
        Some(zone) => at(zone),
        None => at(zone(at(here)?)),
    }
}

/// Returns the start of `today` or `yesterday`, in milliseconds of local time.
fn named_day(name: &str, now: i64) -> Option<i64> {
    let today = now - now.rem_euclid(DAY_MS);
    match name {
        "today" => Some(today),
        "yesterday" => Some(today - DAY_MS),
        _ => None,
    }
}

/// Parses a date such as `2026-11-21` into milliseconds since the Unix epoch.
fn parse_date(text: &str) -> Option<i64> {
    i64::try_from(timestamps::parse(&format!("{text}T00:00:00Z"))?).ok()
}

/// Parses `3:12`, `03:12:40` or `03:12:40.118` into milliseconds since midnight.
fn time_of_day(text: &str) -> Option<i64> {
    let (text, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let digits = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let parts: Vec<&str> = text.split(':').collect();
    if !(2..=3).contains(&parts.len()) || !parts.iter().all(|part| digits(part) && part.len() <= 2)
    {
        return None;
    }
    let number = |at: usize| parts.get(at).map_or(Some(0), |part| part.parse::<i64>().ok());
    let hours = number(0)?;
    let minutes = number(1)?;
    let seconds = number(2)?;
    if hours > 23 || minutes > 59 || seconds > 59 || !digits(fraction) {
        return None;
    }
    let thousandths: i64 = format!("{fraction:0<3}").get(..3)?.parse().ok()?;
    Some(((hours * 60 + minutes) * 60 + seconds) * 1000 + thousandths)
}

/// Splits `Z`, `UTC` or an offset such as `+01:00` off the end of a time of day. The offset is in
/// seconds, or `None` for local time.
fn split_utc_offset(clock: &str) -> Option<(&str, Option<i32>)> {
    if let Some(clock) = clock.strip_suffix("utc").or_else(|| clock.strip_suffix('z')) {
        return Some((clock.trim_end(), Some(0)));
    }
    let Some(at) = clock.rfind(['+', '-']) else { return Some((clock, None)) };
    let digits: String = clock[at + 1..].chars().filter(|c| *c != ':').collect();
    if digits.len() != 4 || !digits.bytes().all(|b| b.is_ascii_digit()) {
        return None;
    }
    let seconds = digits[..2].parse::<i32>().ok()? * 3600 + digits[2..].parse::<i32>().ok()? * 60;
    Some((
        clock[..at].trim_end(),
        Some(if clock[at..].starts_with('-') { -seconds } else { seconds }),
    ))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// 2026-11-21T03:13:20Z.
    const NOW: u64 = 1_795_230_800_000;

    #[test]
    fn common_and_printed_timestamp_formats_are_parsed() {
        let at = |text: &str| {
            Some(timestamps::format(Duration::from_millis(moment(text, NOW, |_| 3600).ok()?), 3))
        };

        for (text, expected) in [
            ("now", "2026-11-21T03:13:20.000Z"),
            ("10m", "2026-11-21T03:03:20.000Z"),
            ("1h 10m ago", "2026-11-21T02:03:20.000Z"),
            ("-10min", "2026-11-21T03:03:20.000Z"),
            ("04:00", "2026-11-21T03:00:00.000Z"),
            ("4:00:01", "2026-11-21T03:00:01.000Z"),
            ("04:13:21", "2026-11-20T03:13:21.000Z"),
            ("03:23:52.026", "2026-11-21T02:23:52.026Z"),
            ("2026-11-20T00:00:00Z", "2026-11-20T00:00:00.000Z"),
            ("2026-11-20T00:00:00.5+02:00", "2026-11-19T22:00:00.500Z"),
            ("2026-11-20 16:17:37", "2026-11-20T15:17:37.000Z"),
            ("2026-11-20", "2026-11-19T23:00:00.000Z"),
            ("today", "2026-11-20T23:00:00.000Z"),
            ("yesterday 14:00", "2026-11-20T13:00:00.000Z"),
            ("@1795230800", "2026-11-21T03:13:20.000Z"),
        ] {
            assert_eq!(at(text).as_deref(), Some(expected), "{text}");
        }

        for text in [
            "",
            "25:00",
            "1:2:3:4",
            "10",
            "2026-13-01",
            "2026-11-20 x",
            "last week",
            "3:",
            "@",
            "1960-01-01",
        ] {
            assert_eq!(at(text), None, "{text}");
        }
    }

    #[test]
    fn a_timestamp_uses_the_utc_offset_in_effect_at_that_time() {
        /// 2026-10-25T01:00:00Z.
        const CHANGE: u64 = 1_792_890_000_000;
        let zone = |at| if at < CHANGE { 7200 } else { 3600 };
        for (text, now, expected) in [
            ("2026-10-20 12:00", NOW, "2026-10-20T10:00:00Z"),
            ("2026-10-26 12:00", NOW, "2026-10-26T11:00:00Z"),
            ("2026-10-25 01:30", NOW, "2026-10-24T23:30:00Z"),
            ("today", CHANGE + 7_200_000, "2026-10-24T22:00:00Z"),
            ("01:30", CHANGE + 7_200_000, "2026-10-24T23:30:00Z"),
            ("2026-10-25 04:00", CHANGE - 7_200_000, "2026-10-25T03:00:00Z"),
        ] {
            assert_eq!(moment(text, now, zone).ok(), timestamps::parse(expected), "{text}");
        }
    }
}
