//! Parses and formats durations, sizes, percentages, exit statuses and resource limits. Tree files,
//! settings and flags all use these parsers. They accept everything that woodward prints, and any
//! common spelling that is unambiguous.

use std::fmt;
use std::time::Duration;

use woodward_engine::spec::Status;

pub use super::signals::{SIGRTMIN, signal, signal_name, signal_names};

/// The error for a value that cannot be parsed, with an optional suggestion.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Misread {
    /// The description of the problem. Callers print it after `KEY: `.
    pub(crate) message: String,
    /// The value that the user probably meant.
    pub(crate) instead: Option<String>,
    /// The key that the suggestion belongs under, if it is a different key.
    pub(crate) under: Option<&'static str>,
}

impl Misread {
    /// Returns an error without a suggestion.
    pub(crate) fn new(message: String) -> Misread {
        Misread { message, instead: None, under: None }
    }

    /// Sets the suggested value.
    pub(crate) fn instead(self, instead: Option<impl Into<String>>) -> Misread {
        Misread { instead: instead.map(Into::into), ..self }
    }

    /// Records that the suggested value belongs under `key`. Does nothing if there is no
    /// suggestion.
    pub(crate) fn under(self, key: &'static str) -> Misread {
        Misread { under: self.instead.as_ref().map(|_| key), ..self }
    }

    /// Returns the suggestion as a hint for a tree file, such as `write "10s"`.
    pub(crate) fn remedy(&self) -> Option<String> {
        let instead = self.instead.as_ref()?;
        Some(match self.under {
            Some(key) => format!("write {key} = \"{instead}\""),
            None => format!("write \"{instead}\""),
        })
    }
}

impl fmt::Display for Misread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)?;
        if let Some(instead) = &self.instead {
            write!(f, "; write \"{instead}\"")?;
        }
        Ok(())
    }
}

impl std::error::Error for Misread {}

impl From<Misread> for String {
    fn from(misread: Misread) -> String {
        misread.to_string()
    }
}

/// The names of the time units, each with its length in nanoseconds. As in systemd, `M` means
/// month.
const TIME_UNITS: &[(&[&str], u128)] = &[
    (&["ns", "nsec", "nanos", "nanosecond", "nanoseconds"], 1),
    (&["us", "\u{b5}s", "\u{3bc}s", "usec", "micros", "microsecond", "microseconds"], 1_000),
    (&["ms", "msec", "millis", "millisecond", "milliseconds"], MILLISECOND),
    (&["s", "sec", "secs", "second", "seconds"], 1_000 * MILLISECOND),
    (&["m", "min", "mins", "minute", "minutes"], 60_000 * MILLISECOND),
    (&["h", "hr", "hrs", "hour", "hours"], 3_600_000 * MILLISECOND),
    (&["d", "day", "days"], DAY),
    (&["w", "wk", "wks", "week", "weeks"], 7 * DAY),
    (&["M", "month", "months"], 2_630_016_000 * MILLISECOND),
    (&["y", "yr", "yrs", "year", "years"], 31_557_600_000 * MILLISECOND),
];

const MILLISECOND: u128 = 1_000_000;
const DAY: u128 = 86_400_000 * MILLISECOND;

/// Parses a duration such as `"250ms"`, `"10s"`, `"1m30s"`, `"1m 30s"`, `"1.5h"`, `"5min"` or
/// `"2 days"`.
pub fn duration(text: &str) -> Result<Duration, Misread> {
    let wrong = || Misread::new(format!("\"{text}\" is not a duration"));
    let mut rest = text.trim();
    if rest == "0" {
        return Ok(Duration::ZERO);
    }
    if rest.is_empty() {
        return Err(wrong());
    }

    let mut total: u128 = 0;
    while !rest.is_empty() {
        let Some((number, behind)) = parse_decimal(rest) else {
            return Err(wrong().instead(suggest_decimal_point(text, duration)));
        };
        let letters = behind.find(|c: char| !c.is_alphabetic()).unwrap_or(behind.len());
        let (name, behind) = behind.split_at(letters);
        if name.is_empty() && behind.is_empty() {
            let instead =
                Some(format!("{}s", text.trim())).filter(|instead| duration(instead).is_ok());
            return Err(Misread::new(format!("\"{text}\" has no unit of time")).instead(instead));
        }

        let named = |name: &str| TIME_UNITS.iter().find(|(names, _)| names.contains(&name));
        let lower = name.to_lowercase();
        let Some((_, unit)) = named(name).or_else(|| named(&lower)) else {
            return Err(wrong().instead(suggest_decimal_point(text, duration)));
        };
        total = number
            .checked_mul(*unit)
            .and_then(|time| total.checked_add(time / DECIMAL_SCALE))
            .ok_or_else(wrong)?;
        rest = behind.trim_start();
    }

    if total > 36_525 * DAY {
        let message = format!(
            "\"{text}\" is more than a hundred years; write \"infinity\" where it is allowed"
        );
        return Err(Misread::new(message));
    }

    let seconds = total / (1_000 * MILLISECOND);
    let below = u32::try_from(total % (1_000 * MILLISECOND)).unwrap_or_default();
    Ok(Duration::new(u64::try_from(seconds).unwrap_or(u64::MAX), below))
}

/// The scale of the fixed-point numbers that [`parse_decimal`] returns.
const DECIMAL_SCALE: u128 = 1_000_000_000;

/// Parses a leading number with an optional fraction. Returns it in billionths, with the rest of
/// the text.
fn parse_decimal(text: &str) -> Option<(u128, &str)> {
    let digits = |text: &str| text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len());
    let (whole, rest) = text.split_at(digits(text));
    let (fraction, rest) = match rest.strip_prefix('.') {
        Some(rest) => rest.split_at(digits(rest)),
        None => ("0", rest),
    };
    if whole.is_empty() || fraction.is_empty() {
        return None;
    }
    let billionths = format!("{:0<9}", &fraction[..fraction.len().min(9)]);
    let whole = u128::from(whole.parse::<u64>().ok()?) * DECIMAL_SCALE;
    Some((whole + billionths.parse::<u128>().ok()?, rest.trim_start()))
}

/// Returns `text` with a decimal point instead of a decimal comma, if `read` accepts the result.
fn suggest_decimal_point<T>(
    text: &str,
    read: impl Fn(&str) -> Result<T, Misread>,
) -> Option<String> {
    let instead = text.trim().replacen(',', ".", 1);
    // `read` calls this function again if a comma remains.
    (text.matches(',').count() == 1 && read(&instead).is_ok()).then_some(instead)
}

/// Parses a size such as `"512K"`, `"10M"`, `"1.5G"`, `"64MB"`, `"1 GiB"` or a number of bytes. As
/// in Docker and systemd, the units are powers of 1024.
pub fn size(text: &str) -> Result<u64, Misread> {
    let wrong = || {
        Misread::new(format!("\"{text}\" is not a size")).instead(suggest_decimal_point(text, size))
    };
    let (number, unit) = parse_decimal(text.trim()).ok_or_else(wrong)?;
    let unit = unit.to_lowercase();
    let step = match unit.as_str() {
        "" | "b" | "byte" | "bytes" => 0,
        _ => {
            let letter =
                unit.strip_suffix("ib").or_else(|| unit.strip_suffix(['b', 'i'])).unwrap_or(&unit);
            let steps = ["k", "m", "g", "t", "p", "e"];
            steps.iter().position(|step| *step == letter).map(|at| at + 1).ok_or_else(wrong)?
        }
    };
    if step == 0 && number % DECIMAL_SCALE != 0 {
        return Err(wrong());
    }
    let bytes = number.checked_mul(1 << (10 * step)).ok_or_else(wrong)? / DECIMAL_SCALE;
    u64::try_from(bytes).map_err(|_| wrong())
}

/// Formats a size in the largest unit that divides it exactly, such as `64M`.
pub fn show_size(bytes: u64) -> String {
    let unit = [("T", 40), ("G", 30), ("M", 20), ("K", 10)].into_iter();
    let mut fits = unit.filter(|(_, shift)| bytes > 0 && bytes.is_multiple_of(1 << shift));
    fits.next()
        .map_or_else(|| bytes.to_string(), |(unit, shift)| format!("{}{unit}", bytes >> shift))
}

/// Parses a percentage from 0 to 100, such as `"50%"`.
pub(crate) fn share(text: &str) -> Result<u8, Misread> {
    let read = |text: &str| text.trim_end().parse::<u8>().ok().filter(|n| *n <= 100);
    let written = text.trim();
    written.strip_suffix('%').and_then(read).ok_or_else(|| {
        let part = written.parse::<f64>().ok().filter(|part| *part > 0.0 && *part < 1.0);
        let percent = read(written).or(part.map(|part| (part * 100.0).round() as u8));
        Misread::new(format!("\"{text}\" is not a percentage"))
            .instead(percent.map(|n| format!("{n}%")))
    })
}

/// Parses a percentage of one CPU, such as `"150%"`.
pub(crate) fn percent(text: &str) -> Result<u64, Misread> {
    let fits = |n: &u64| (1..=100_000).contains(n);
    let written = text.trim();
    let number = written.strip_suffix('%').and_then(|digits| digits.trim_end().parse::<u64>().ok());
    number.filter(fits).ok_or_else(|| {
        // A small number without `%` probably means a number of CPUs, as it does in Docker.
        let bare = written.parse::<f64>().ok().filter(|n| *n > 0.0 && *n < 100_000.0);
        let meant =
            bare.map(|n| if n < 10.0 { (n * 100.0).round() as u64 } else { n.round() as u64 });
        let instead = meant.filter(fits).map(|n| format!("{n}%"));
        Misread::new(format!("\"{text}\" is not a valid CPU percentage")).instead(instead)
    })
}

/// Parses an octal file mode or mask, such as `"0022"`.
pub(crate) fn octal(text: &str) -> Result<u32, Misread> {
    let written = text.trim();
    let digits =
        written.strip_prefix("0o").or_else(|| written.strip_prefix("0O")).unwrap_or(written);
    let number =
        u32::from_str_radix(digits, 8).ok().filter(|n| *n <= 0o777 && !digits.starts_with('+'));
    number.ok_or_else(|| Misread::new(format!("\"{text}\" is not a valid umask")))
}

/// Parses CPU numbers and ranges that are separated by commas or spaces, as in systemd's
/// `CPUAffinity=`. Returns the CPUs in ascending order.
pub fn cpus(text: &str) -> Result<Vec<usize>, Misread> {
    /// The size of a `cpu_set_t`.
    const LIMIT: usize = 1024;
    let mut is_chosen = [false; LIMIT];
    for word in text.split([',', ' ', '\t']).filter(|word| !word.is_empty()) {
        let (first, last) = word.split_once('-').unwrap_or((word, word));
        match (first.parse::<usize>(), last.parse::<usize>()) {
            (Ok(first), Ok(last)) if first <= last && last < LIMIT => {
                is_chosen[first..=last].fill(true)
            }
            _ => {
                return Err(Misread::new(format!(
                    "\"{word}\" is not a CPU or a range of CPUs from 0 to {}",
                    LIMIT - 1
                )));
            }
        }
    }
    let cpus: Vec<usize> = (0..LIMIT).filter(|cpu| is_chosen[*cpu]).collect();
    if cpus.is_empty() { Err(Misread::new("no CPU is given".to_owned())) } else { Ok(cpus) }
}

/// Formats CPUs in ascending order as Linux does, such as `2-3,6`.
pub fn show_cpus(cpus: &[usize]) -> String {
    let show = |run: &[usize]| match run {
        [first, .., last] => format!("{first}-{last}"),
        _ => run.iter().map(usize::to_string).collect(),
    };
    cpus.chunk_by(|one, next| one + 1 == *next).map(show).collect::<Vec<_>>().join(",")
}

/// Converts a number from 0 to 255 into an exit status.
pub(crate) fn exit_code(number: i64) -> Result<Status, String> {
    i32::try_from(number)
        .ok()
        .filter(|n| (0..=255).contains(n))
        .map(Status::Code)
        .ok_or_else(|| format!("{number} is not an exit code"))
}

/// Parses a resource limit into its soft and hard values. Accepts `"infinity"`, a number, a size,
/// or `"soft:hard"`.
pub(crate) fn rlimit(text: &str) -> Result<(u64, u64), Misread> {
    let one = |text: &str| match text.trim() {
        "infinity" | "unlimited" => Ok(u64::MAX),
        text => size(text),
    };
    let (soft, hard) = text.split_once(':').unwrap_or((text, text));
    match (one(soft), one(hard)) {
        (Ok(soft), Ok(hard)) if soft <= hard => Ok((soft, hard)),
        (Ok(_), Ok(_)) => {
            let instead =
                text.split_once(':').map(|(soft, hard)| format!("{}:{}", hard.trim(), soft.trim()));
            Err(Misread::new(format!("\"{text}\": the soft limit is above the hard one"))
                .instead(instead))
        }
        _ => Err(Misread::new(format!("\"{text}\" is not a resource limit"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::util::values::durations::show;

    #[test]
    fn durations_round_trip_through_parsing_and_formatting() {
        for text in ["250ms", "10s", "1m30s", "2h", "1d", "1h250ms", "500us"] {
            assert_eq!(show(duration(text).unwrap()), text);
        }
    }

    #[test]
    fn common_duration_spellings_are_parsed() {
        let ms = |text: &str| duration(text).map(|time| time.as_millis());
        for (text, expected) in [
            ("0", 0),
            ("0ms", 0),
            ("5min", 300_000),
            ("1m 30s", 90_000),
            ("1 minute 30 seconds", 90_000),
            ("0.7s", 700),
            ("1.5h", 5_400_000),
            ("10 S", 10_000),
            ("2 weeks", 14 * 86_400_000),
            ("100y", 3_155_760_000_000),
        ] {
            assert_eq!(ms(text), Ok(expected), "{text}");
        }
        for text in
            ["", "s", "-1s", "1x", "1.s", ".5s", "99999999999999999999s", "101y", "1m30", "1:30"]
        {
            assert!(duration(text).is_err(), "{text}");
        }
        let instead = |text: &str| duration(text).unwrap_err().instead;
        assert_eq!(instead("10").as_deref(), Some("10s"));
        assert_eq!(instead("1m30").as_deref(), Some("1m30s"));
        assert_eq!(instead("1,5s").as_deref(), Some("1.5s"));
        assert_eq!(instead("soon"), None);
    }

    #[test]
    fn common_size_spellings_are_parsed() {
        for text in [
            "64M",
            "64MB",
            "64MiB",
            "64m",
            "64 mb",
            "64Mi",
            "65536K",
            "0.0625G",
            "67108864",
            "67108864B",
        ] {
            assert_eq!(size(text), Ok(64 << 20), "{text}");
        }
        assert_eq!((size("1g"), size("1.5G")), (Ok(1 << 30), Ok(3 << 29)));
        for text in ["", "M", "-1", "1.5", "5X", "5bb", "99999999999T"] {
            assert!(size(text).is_err(), "{text}");
        }
        assert_eq!(size("1,5G").unwrap_err().instead.as_deref(), Some("1.5G"));
        assert_eq!((show_size(64 << 20), show_size(1025)), ("64M".to_owned(), "1025".to_owned()));
    }

    #[test]
    fn percentages_masks_and_resource_limits_are_parsed() {
        assert_eq!((percent("150%"), percent("50 %")), (Ok(150), Ok(50)));
        let cpus = |text: &str| percent(text).unwrap_err().instead.unwrap_or_default();
        assert_eq!([cpus("0%"), cpus("150"), cpus("1.5")], ["", "150%", "150%"]);
        assert_eq!(share("50%"), Ok(50));
        let part = |text: &str| share(text).unwrap_err().instead.unwrap_or_default();
        assert_eq!([part("101%"), part("5"), part("0.1")], ["", "5%", "10%"]);
        assert_eq!((octal("0022"), octal("0o22")), (Ok(0o22), Ok(0o22)));
        assert!(octal("9").is_err() && octal("7777").is_err());
        assert_eq!(
            (rlimit("1024:infinity"), rlimit("unlimited")),
            (Ok((1024, u64::MAX)), Ok((u64::MAX, u64::MAX)))
        );
        assert_eq!(rlimit("2:1").unwrap_err().instead.as_deref(), Some("1:2"));
    }

    #[test]
    fn a_value_that_one_correction_cannot_fix_gets_no_suggestion() {
        let commas = ",".repeat(20_000);

        assert_eq!(size(&commas).unwrap_err().instead, None);
        assert_eq!(duration(&commas).unwrap_err().instead, None);
        assert_eq!(duration("9999999999").unwrap_err().instead, None);
        assert_eq!(duration("1,5s").unwrap_err().instead.as_deref(), Some("1.5s"));
    }
}
