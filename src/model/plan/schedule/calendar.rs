//! Finds the instants at which an expression matches in a time zone, across changes of the zone's
//! offset.

use jiff::Timestamp;
use jiff::tz::{AmbiguousOffset, TimeZone};

use super::expression::Expression;

/// The places where systems keep their time zone database.
const DATABASES: [&str; 3] = ["/usr/share/zoneinfo", "/usr/share/lib/zoneinfo", "/etc/zoneinfo"];

/// Returns whether a name is one of those that the time zone database has for UTC.
fn is_utc(name: &str) -> bool {
    let name = name.trim_start_matches(':').to_ascii_uppercase();
    let names = ["UTC", "UCT", "UNIVERSAL", "ZULU", "GMT", "GMT0", "GMT+0", "GMT-0", "GREENWICH"];
    names.contains(&name.strip_prefix("ETC/").unwrap_or(&name))
}

/// A time zone from the system's database.
#[derive(Clone, Debug, PartialEq)]
pub struct Zone {
    rules: TimeZone,
    /// The name as it was written, or `None` for the zone of the host.
    pub name: Option<String>,
}

impl Zone {
    pub(super) fn utc() -> Zone {
        Zone { rules: TimeZone::UTC, name: Some("UTC".to_owned()) }
    }

    /// Loads a zone such as `America/Santiago`. UTC needs no database, under any of its names.
    pub fn named(name: &str) -> Result<Zone, String> {
        if name.eq_ignore_ascii_case("UTC") {
            return Ok(Zone::utc());
        }
        match TimeZone::get(name) {
            Ok(rules) if !rules.is_unknown() => Ok(Zone { rules, name: Some(name.to_owned()) }),
            _ if is_utc(name) => Ok(Zone { rules: TimeZone::UTC, name: Some(name.to_owned()) }),
            _ => Err(format!("cannot load the time zone \"{name}\": {}", why_missing())),
        }
    }

    /// Loads the zone that `TZ` or `/etc/localtime` names. A host that has neither uses UTC.
    pub fn of_host() -> Result<Zone, String> {
        // jiff would return the previous zone for up to five minutes after a change.
        jiff::tz::reset_system_time_zone_cache();
        let named = std::env::var("TZ").ok().filter(|name| !name.is_empty() && !is_utc(name));
        match (TimeZone::try_system(), named) {
            (Ok(rules), _) => Ok(Zone { rules, name: None }),
            (Err(_), None) => Ok(Zone { rules: TimeZone::UTC, name: None }),
            (Err(_), Some(name)) => Err(format!(
                "cannot load the time zone \"{name}\" set in the TZ variable: {}",
                why_missing()
            )),
        }
    }

    /// Formats an instant, such as `Sun 2026-09-06 01:00:00 -03`.
    pub(super) fn show(&self, instant: i64) -> String {
        let Ok(instant) = Timestamp::from_second(instant) else { return instant.to_string() };
        let local = self.rules.to_datetime(instant);
        let info = self.rules.to_offset_info(instant);
        let weekday = ["Mon", "Tue", "Wed", "Thu", "Fri", "Sat", "Sun"]
            [usize::from(local.weekday().to_monday_zero_offset().unsigned_abs())];
        let date = format!("{}-{:02}-{:02}", local.year(), local.month(), local.day());
        let time = format!("{:02}:{:02}:{:02}", local.hour(), local.minute(), local.second());
        format!("{weekday} {date} {time} {}", info.abbreviation())
    }

    /// Returns whether the clocks show the local time of `instant` for the second time.
    fn is_repetition(&self, instant: Timestamp) -> bool {
        match self.rules.to_ambiguous_timestamp(self.rules.to_datetime(instant)).offset() {
            AmbiguousOffset::Fold { after, .. } => after == self.rules.to_offset(instant),
            _ => false,
        }
    }
}

fn why_missing() -> &'static str {
    let has_database = std::env::var_os("TZDIR").is_some()
        || DATABASES.iter().any(|directory| std::path::Path::new(directory).is_dir());
    if has_database {
        "it is not in the time zone database"
    } else {
        "there is no time zone database in /usr/share/zoneinfo"
    }
}

/// An expression in a time zone.
#[derive(Clone, Debug, PartialEq)]
pub struct Calendar {
    pub expression: Expression,
    pub zone: Zone,
    /// The expression as it was written, followed by the zone if one was given separately.
    pub(super) text: String,
}

/// The part of a calendar that cannot be used, with the message.
#[derive(Debug, thiserror::Error)]
pub enum CalendarError {
    #[error("{0}")]
    Expression(String),
    #[error("{0}")]
    Zone(String),
}

impl Calendar {
    /// Parses an expression. A zone at its end takes precedence over `zone`, and the default is the
    /// host's.
    pub fn parse(text: &str, zone: Option<&Zone>) -> Result<Calendar, CalendarError> {
        let (expression, own_zone) = Expression::parse(text).map_err(|why| {
            CalendarError::Expression(format!("cannot read the schedule \"{text}\": {why}"))
        })?;
        let mut text = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let zone = match (own_zone, zone) {
            (Some(name), _) => Zone::named(name).map_err(CalendarError::Zone)?,
            (None, Some(zone)) => {
                if let Some(name) = &zone.name {
                    text.push(' ');
                    text.push_str(name);
                }
                zone.clone()
            }
            (None, None) => Zone::of_host().map_err(CalendarError::Zone)?,
        };
        Ok(Calendar { expression, zone, text })
    }

    /// Returns the first matching instant after `after`.
    ///
    /// It searches one period of constant offset at a time. A fixed time that a jump skips matches
    /// at the jump, and one that occurs twice matches the first time.
    pub fn next(&self, after: i64) -> Option<i64> {
        let rules = &self.zone.rules;
        let mut within = Timestamp::from_second(after).ok()?;
        let mut from = after + 1;

        loop {
            let offset = i64::from(rules.to_offset(within).seconds());
            let local = self.expression.first_match(from + offset);
            let change = rules.following(within).next();

            match (local, change) {
                (_, Some(change))
                    if local
                        .is_none_or(|local| local - offset >= change.timestamp().as_second()) =>
                {
                    let at = change.timestamp().as_second();
                    let new_offset = i64::from(change.offset().seconds());
                    match local {
                        Some(local) if local < at + new_offset && !self.expression.is_hourly() => {
                            return Some(at);
                        }
                        // Only a repeated hour could still match, and there is none within a day.
                        None if at - from > 86_400 => return None,
                        _ => {
                            within = change.timestamp();
                            from = at;
                        }
                    }
                }
                (Some(local), _) => {
                    let instant = local - offset;
                    within = Timestamp::from_second(instant).ok()?;
                    if self.expression.is_frequent() || !self.zone.is_repetition(within) {
                        return Some(instant);
                    }
                    from = instant + 1;
                }
                (None, _) => return None,
            }
        }
    }
}
