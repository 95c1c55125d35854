//! Parses calendar expressions, and matches them against local dates and times.

use jiff::civil::Date;

use crate::util::sort::StableSort;

/// The years that an expression can name. They are the same as in systemd.
const FIRST_YEAR: u32 = 1970;
const LAST_YEAR: u32 = 2199;
const DAY: i64 = 86_400;

const WEEKDAYS: [&str; 7] =
    ["Sunday", "Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday"];
const MONTHS: [&str; 12] =
    ["jan", "feb", "mar", "apr", "may", "jun", "jul", "aug", "sep", "oct", "nov", "dec"];

/// The name of a field and the range of its values.
#[derive(Clone, Copy)]
struct Field(&'static str, u32, u32);

const SECOND: Field = Field("second", 0, 59);
const MINUTE: Field = Field("minute", 0, 59);
const HOUR: Field = Field("hour", 0, 23);
const DAY_OF_MONTH: Field = Field("day of the month", 1, 31);
const MONTH: Field = Field("month", 1, 12);
const YEAR: Field = Field("year", FIRST_YEAR, LAST_YEAR);
/// Both 0 and 7 are Sunday.
const WEEKDAY: Field = Field("day of the week", 0, 7);

/// The allowed values of one field, in ascending order.
type Values = Vec<u32>;

/// A set of local dates and times.
#[derive(Clone, Debug, PartialEq)]
pub struct Expression {
    seconds: Values,
    minutes: Values,
    hours: Values,
    days: Values,
    months: Values,
    /// `None` means every year.
    years: Option<Values>,
    /// Monday is 1 and Sunday is 7.
    weekdays: Values,
    /// The days are counted from the end of the month, where 1 is the last day.
    from_end: bool,
    /// A date needs to match only one of `days` and `weekdays`, as in cron when both are
    /// restricted.
    either_day: bool,
    /// The minutes were written as an interval, such as `*/20`.
    has_minute_step: bool,
}

impl Expression {
    /// Parses an expression. Also returns the name of the time zone at its end, if it has one.
    pub fn parse(text: &str) -> Result<(Expression, Option<&str>), String> {
        let mut words: Vec<&str> = text.split_whitespace().collect();
        if let [minute, hour, day, month, weekday] = words[..] {
            return Ok((Expression::cron([minute, hour, day, month, weekday])?, None));
        }
        let is_numeric = |word: &&str| word.starts_with(|c: char| c == '*' || c.is_ascii_digit());
        if words.len() > 5 || words.iter().filter(|word| is_numeric(word)).count() > 2 {
            return Err(format!("a cron expression has five fields, not {}", words.len()));
        }
        let has_zone = words.len() > 1 && words.last().is_some_and(|word| !is_numeric(word));
        let zone = if has_zone { words.pop() } else { None };
        if let [word] = words[..]
            && let Some(long) = expand_shorthand(word)?
        {
            words = long.split(' ').collect();
        }
        Ok((Expression::systemd(&words)?, zone))
    }

    fn midnight() -> Expression {
        Expression {
            seconds: vec![0],
            minutes: vec![0],
            hours: vec![0],
            days: (1..=31).collect(),
            months: (1..=12).collect(),
            years: None,
            weekdays: (1..=7).collect(),
            from_end: false,
            either_day: false,
            has_minute_step: false,
        }
    }

    fn cron([minute, hour, day, month, weekday]: [&str; 5]) -> Result<Expression, String> {
        let list = |text, field| parse_list(text, field, "-", false);
        Ok(Expression {
            minutes: list(minute, MINUTE)?,
            hours: list(hour, HOUR)?,
            days: list(day, DAY_OF_MONTH)?,
            months: list(month, MONTH)?,
            weekdays: sunday_last(list(weekday, WEEKDAY)?),
            either_day: !day.starts_with('*') && !weekday.starts_with('*'),
            has_minute_step: minute.contains('/'),
            ..Expression::midnight()
        })
    }

    /// Parses the seven fields of supercronic, which begin with the second and end with the year.
    #[cfg(feature = "full")]
    pub fn with_seconds(fields: [&str; 7]) -> Result<Expression, String> {
        let [second, minute, hour, day, month, weekday, year] =
            fields.map(|field| if field == "?" { "*" } else { field });
        Ok(Expression {
            seconds: parse_list(second, SECOND, "-", false)?,
            years: if year == "*" { None } else { Some(parse_list(year, YEAR, "-", false)?) },
            either_day: day != "*" && weekday != "*",
            ..Expression::cron([minute, hour, day, month, weekday])?
        })
    }

    fn systemd(mut words: &[&str]) -> Result<Expression, String> {
        if words.is_empty() {
            return Err("it is empty".to_owned());
        }

        let list = |text, field| parse_list(text, field, "..", false);
        let mut parsed = Expression::midnight();
        if let [first, rest @ ..] = words
            && first.starts_with(char::is_alphabetic)
        {
            let names = first.trim_end_matches(',').replace('-', "..");
            parsed.weekdays = sunday_last(parse_list(&names, WEEKDAY, "..", false)?);
            words = rest;
        }

        if let [date, rest @ ..] = words
            && let Some((before, day)) = date.rsplit_once(['-', '~'])
        {
            parsed.from_end = date[before.len()..].starts_with('~');
            parsed.days = parse_list(day, DAY_OF_MONTH, "..", parsed.from_end)?;
            let (year, month) = before.split_once('-').unwrap_or(("*", before));
            parsed.months = list(month, MONTH)?;
            parsed.years = if year == "*" { None } else { Some(list(year, YEAR)?) };
            words = rest;
        }

        if let [time, rest @ ..] = words
            && let Some((hour, after)) = time.split_once(':')
        {
            let (minute, second) = after.split_once(':').unwrap_or((after, "0"));
            parsed.hours = list(hour, HOUR)?;
            parsed.minutes = list(minute, MINUTE)?;
            parsed.has_minute_step = minute.contains('/');
            parsed.seconds = list(second, SECOND)?;
            words = rest;
        }

        match words.first() {
            Some(word) => {
                Err(format!("\"{word}\" is not a date such as *-*-01 or a time such as 03:00"))
            }
            None => Ok(parsed),
        }
    }

    /// Returns whether the expression matches in every hour of the day.
    pub(super) fn is_hourly(&self) -> bool {
        self.hours.len() == 24
    }

    /// Returns whether the expression describes a rate instead of fixed times of the day.
    pub(super) fn is_frequent(&self) -> bool {
        self.is_hourly() || self.has_minute_step || self.minutes.len() * self.seconds.len() >= 4
    }

    /// Returns the first matching local time from `from` on. Local times count seconds from
    /// 1970-01-01 00:00.
    pub(super) fn first_match(&self, from: i64) -> Option<i64> {
        let mut day = from.div_euclid(DAY);
        let mut earliest = u32::try_from(from.rem_euclid(DAY)).ok()?;
        let mut date =
            jiff::tz::TimeZone::UTC.to_datetime(jiff::Timestamp::from_second(from).ok()?).date();
        while i64::from(date.year()) <= i64::from(LAST_YEAR) {
            if !self.matches_month(date) {
                day += i64::from(date.days_in_month() - date.day());
                date = date.last_of_month();
            } else if self.matches_day(date)
                && let Some(time) = self.first_time(earliest)
            {
                return Some(day * DAY + i64::from(time));
            }
            day += 1;
            date = date.tomorrow().ok()?;
            earliest = 0;
        }
        None
    }

    fn matches_month(&self, date: Date) -> bool {
        has(&self.months, date.month().into())
            && self.years.as_ref().is_none_or(|years| has(years, date.year()))
    }

    fn matches_day(&self, date: Date) -> bool {
        let day = if self.from_end { date.days_in_month() + 1 - date.day() } else { date.day() };
        let by_date = has(&self.days, day.into());
        let by_weekday = has(&self.weekdays, date.weekday().to_monday_one_offset().into());
        if self.either_day { by_date || by_weekday } else { by_date && by_weekday }
    }

    /// Returns the first matching second of a day from `earliest` on.
    fn first_time(&self, earliest: u32) -> Option<u32> {
        let hours = self.hours.iter().map(|hour| hour * 3600).filter(|hour| hour + 3600 > earliest);
        let minutes =
            hours.flat_map(|hour| self.minutes.iter().map(move |minute| hour + minute * 60));
        let minutes = minutes.filter(|minute| minute + 60 > earliest);
        minutes
            .flat_map(|minute| self.seconds.iter().map(move |second| minute + second))
            .find(|time| *time >= earliest)
    }

    /// Returns the values for `OnCalendar=`. cron's choice between two kinds of days needs two of
    /// them.
    #[cfg(feature = "full")]
    pub fn to_systemd(&self) -> Vec<String> {
        if self.either_day {
            let Expression { days, weekdays, .. } = Expression::midnight();
            let by_date = Expression { weekdays, either_day: false, ..self.clone() };
            let by_weekday = Expression { days, either_day: false, ..self.clone() };
            return [by_date.to_systemd(), by_weekday.to_systemd()].concat();
        }
        let list = |values: &Values, Field(_, least, most): Field| {
            if values.len() as u32 == most + 1 - least {
                "*".to_owned()
            } else {
                values.iter().map(|value| format!("{value:02}")).collect::<Vec<_>>().join(",")
            }
        };
        let names: Vec<&str> =
            self.weekdays.iter().map(|day| &WEEKDAYS[*day as usize % 7][..3]).collect();
        vec![format!(
            "{}{}-{}{}{} {}:{}:{}",
            if names.len() == 7 { String::new() } else { names.join(",") + " " },
            self.years.as_ref().map_or("*".to_owned(), |years| list(years, YEAR)),
            list(&self.months, MONTH),
            if self.from_end { '~' } else { '-' },
            list(&self.days, DAY_OF_MONTH),
            list(&self.hours, HOUR),
            list(&self.minutes, MINUTE),
            list(&self.seconds, SECOND),
        )]
    }
}

fn has(values: &Values, value: i16) -> bool {
    u32::try_from(value).is_ok_and(|value| values.binary_search(&value).is_ok())
}

/// Expands names such as `daily`. Note that cron's week begins on Sunday and systemd's on Monday.
fn expand_shorthand(word: &str) -> Result<Option<&'static str>, String> {
    Ok(Some(match &*word.to_ascii_lowercase() {
        "minutely" => "*:*",
        "hourly" | "@hourly" => "*:00",
        "daily" | "@daily" | "@midnight" => "00:00",
        "weekly" => "Mon",
        "@weekly" => "Sun",
        "monthly" | "@monthly" => "*-01",
        "quarterly" => "01,04,07,10-01",
        "semiannually" => "01,07-01",
        "yearly" | "annually" | "@yearly" | "@annually" => "01-01",
        "@reboot" => {
            return Err(
                "@reboot is not supported; remove `schedule`, and the one-shot runs when the tree starts"
                    .to_owned(),
            );
        }
        other if other.starts_with('@') => {
            return Err(
                "the supported shortcuts are @hourly, @daily, @weekly, @monthly and @yearly"
                    .to_owned(),
            );
        }
        _ => return Ok(None),
    }))
}

fn sunday_last(weekdays: Values) -> Values {
    sorted(weekdays.into_iter().map(|day| if day == 0 { 7 } else { day }).collect())
}

fn sorted(mut values: Values) -> Values {
    values.stable_sort();
    values.dedup();
    values
}

/// Parses a list of values and ranges, each with an optional step. With `downwards`, a step that
/// follows a single value counts towards the lowest value, which is the end of the month.
fn parse_list(
    text: &str,
    field: Field,
    range_mark: &str,
    downwards: bool,
) -> Result<Values, String> {
    let Field(name, least, most) = field;
    let mut values = Vec::new();
    for item in text.split(',') {
        let (range, step) = match item.split_once('/') {
            Some((range, step)) => match step.parse::<usize>() {
                Ok(step) if step > 0 => (range, Some(step)),
                _ => {
                    return Err(format!(
                        "the step \"{step}\" in the {name} field is not a positive whole number"
                    ));
                }
            },
            None => (item, None),
        };

        let (first, last) = match range.split_once(range_mark) {
            _ if range == "*" => (least, most),
            Some((first, last)) => match (parse_value(first, field)?, parse_value(last, field)?) {
                (first @ 1.., 0) if name == WEEKDAY.0 => (first, 7),
                ends => ends,
            },
            None => match (parse_value(range, field)?, step) {
                (value, None) => (value, value),
                (value, Some(step)) if downwards => {
                    values.extend((least..=value).rev().step_by(step));
                    continue;
                }
                (value, Some(_)) => (value, most),
            },
        };

        if first > last {
            return Err(format!("the range {range} in the {name} field runs backwards"));
        }
        values.extend((first..=last).step_by(step.unwrap_or(1)));
        values = sorted(values);
    }

    Ok(sorted(values))
}

fn parse_value(text: &str, Field(name, least, most): Field) -> Result<u32, String> {
    let is_named =
        |full: &&str| full.eq_ignore_ascii_case(text) || full[..3].eq_ignore_ascii_case(text);
    let value = match text.parse::<u32>() {
        Ok(year @ 0..70) if name == YEAR.0 => Some(year + 2000),
        Ok(year @ 70..100) if name == YEAR.0 => Some(year + 1900),
        Ok(value) => Some(value),
        Err(_) if name == WEEKDAY.0 => WEEKDAYS.iter().position(is_named).map(|at| at as u32),
        Err(_) if name == MONTH.0 => MONTHS.iter().position(is_named).map(|at| at as u32 + 1),
        Err(_) => None,
    };
    let allowed =
        if name == WEEKDAY.0 { "Mon to Sun".to_owned() } else { format!("{least} to {most}") };
    value
        .filter(|value| (least..=most).contains(value))
        .ok_or_else(|| format!("\"{text}\" is not a valid {name} ({allowed})"))
}
