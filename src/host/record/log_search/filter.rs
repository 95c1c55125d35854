//! Implements `--since`, `--until` and `--grep` for `logs` and `events`.

use std::borrow::Cow;

use woodward_model::util::report::Failure;
use woodward_model::util::terminal;
use woodward_model::util::values::moments;

use super::matcher::Matcher;
use crate::os::clock;
use crate::record::format;

/// The options that select lines or events.
#[cfg_attr(feature = "program", derive(clap::Args))]
#[cfg_attr(feature = "program", group(id = "filter"))]
pub struct Options {
    /// Show entries from this time on, such as 10m (ago), 03:12 or yesterday
    #[cfg_attr(feature = "program", arg(long, value_name = "TIME", allow_hyphen_values = true))]
    pub since: Option<String>,
    /// Show entries up to this time
    #[cfg_attr(feature = "program", arg(long, value_name = "TIME", allow_hyphen_values = true))]
    pub until: Option<String>,
    /// Show entries whose text matches; case is ignored unless REGEX contains an uppercase letter
    #[cfg_attr(feature = "program", arg(short, long, value_name = "REGEX"))]
    #[cfg_attr(all(feature = "program", not(feature = "full")), arg(hide = true))]
    pub grep: Option<String>,
}

/// A time range and a pattern.
pub struct Filter {
    /// The first millisecond of the range, or 0.
    pub since: u64,
    /// The last millisecond of the range, or `u64::MAX`.
    pub until: u64,
    /// The pattern of `--grep`.
    pub grep: Option<Matcher>,
}

/// Parses the value of a time option.
pub fn parse_time(flag: &str, text: &str, now: u64) -> Result<u64, Failure> {
    moments::moment(text, now, clock::zone)
        .map_err(|why| Failure::usage(format!("cannot read {flag}: {why}")).hint(moments::SUCH_AS))
}

/// Parses `--until`. A time of day normally means its most recent occurrence. If that is before
/// `since`, it means the next one, so that `--since 22:00 --until 07:00` also works during the
/// night.
pub fn parse_until(text: &str, since: u64, now: u64) -> Result<u64, Failure> {
    const DAY_MS: u64 = 86_400_000;
    let until = parse_time("--until", text, now)?;
    let is_time_of_day =
        text.contains(':') && text.trim().bytes().all(|byte| b"0123456789:.".contains(&byte));
    if is_time_of_day && until < since {
        parse_time("--until", text, now + DAY_MS)
    } else {
        Ok(until)
    }
}

/// Parses a regular expression. An error calls it `name`.
pub fn parse_pattern(name: &str, text: &str) -> Result<Matcher, Failure> {
    Matcher::new(text).map_err(|why| {
        Failure::usage(format!("cannot read {name} {text}: {why}"))
            .hint("put a backslash before a special character to match it literally")
    })
}

impl Filter {
    /// Parses the options.
    pub fn new(options: &Options) -> Result<Filter, Failure> {
        let now = clock::wall();
        let since =
            options.since.as_ref().map_or(Ok(0), |text| parse_time("--since", text, now))?;
        let until =
            options.until.as_ref().map_or(Ok(u64::MAX), |text| parse_until(text, since, now))?;
        if since > until {
            return Err(Failure::usage(
                "cannot use this time range: --since is later than --until",
            )
            .hint("swap the two values; note that a duration such as 10m means 10 minutes ago"));
        }
        let grep = options.grep.as_ref().map(|text| parse_pattern("--grep", text));
        // An explicit `--since` counts as a range even if it is before 1970.
        Ok(Filter {
            since: since.max(options.since.is_some().into()),
            until,
            grep: grep.transpose()?,
        })
    }

    /// Returns whether `--since` or `--until` was given.
    pub fn has_range(&self) -> bool {
        self.since > 0 || self.until < u64::MAX
    }

    /// Returns whether the range ends in the past, so that there is nothing to follow.
    pub fn has_ended(&self) -> bool {
        self.until < clock::wall()
    }

    /// Returns how long a follower keeps reading: until `--until`, and a second more for lines in
    /// transit.
    pub fn time_to_follow(&self) -> std::time::Duration {
        std::time::Duration::from_millis(
            self.until.saturating_sub(clock::wall()).saturating_add(1000),
        )
    }

    /// Returns whether any option was given.
    pub fn is_set(&self) -> bool {
        self.has_range() || self.grep.is_some()
    }

    /// Returns whether any time from `earliest` to `latest` is in the range.
    pub(crate) fn overlaps(&self, earliest: u64, latest: u64) -> bool {
        latest >= self.since && earliest <= self.until
    }

    /// Returns whether `text`, as it is displayed, matches the pattern.
    pub(crate) fn matches(&self, text: &str) -> bool {
        self.grep.as_ref().is_none_or(|grep| grep.is_match(&displayed(text)))
    }

    /// Returns whether an entry with this time and text is selected.
    pub fn accepts(&self, at: u64, text: &str) -> bool {
        self.overlaps(at, at) && self.matches(text)
    }
}

/// Returns [`format::printable`] of `text`. Plain ASCII is recognized eight bytes at a time,
/// because a search may print millions of lines.
pub fn displayed(text: &str) -> Cow<'_, str> {
    const ONES: u64 = u64::from_ne_bytes([1; 8]);
    let (words, rest) = text.as_bytes().as_chunks::<8>();
    // The high bit of a byte is set in one of the terms if the byte is below 0x20 or above 0x7e.
    let special = |word: u64| word | word.wrapping_sub(0x20 * ONES) | word.wrapping_add(ONES);
    let bits = words.iter().fold(0, |bits, word| bits | special(u64::from_ne_bytes(*word)));
    let is_plain = bits & (0x80 * ONES) == 0 && rest.iter().all(|byte| (0x20..0x7f).contains(byte));
    if is_plain { Cow::Borrowed(text) } else { format::printable(text) }
}

/// Removes the colour codes and other escape sequences that [`format::printable`] does not display,
/// and returns the new length of `block`.
pub(crate) fn strip_colours(block: &mut [u8]) -> usize {
    let mut kept = 0;
    let mut from = 0;
    let mut search = 0;
    while let Some(escape) = memchr::memchr(0x1b, &block[search..]).map(|at| search + at) {
        search = escape + 1;
        if let Some(length) = terminal::sequence_length(&block[escape..]) {
            block.copy_within(from..escape, kept);
            kept += escape - from;
            from = escape + length;
            search = from;
        }
    }
    if from > 0 {
        block.copy_within(from.., kept);
    }
    kept + block.len() - from
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn filter(pattern: &str) -> Filter {
        Filter { since: 10, until: 20, grep: Some(Matcher::new(pattern).unwrap()) }
    }

    #[test]
    fn entries_are_selected_by_time_and_displayed_text() {
        let errors = filter("err(or)?\\b");
        assert!(errors.accepts(10, "an Error!") && errors.accepts(20, "err"));
        assert!(
            !errors.accepts(9, "err")
                && !errors.accepts(21, "err")
                && !errors.accepts(15, "errors")
        );
        assert!(filter("^ERROR disk$").matches("\x1b[31mERROR\x1b[0m disk\r"));
        assert!(!filter("31m").matches("\x1b[31mERROR") && !filter("Error").matches("error"));
    }

    #[test]
    fn a_block_loses_exactly_the_sequences_that_are_not_displayed() {
        // GCC and grep follow each colour code with `ESC [ K`, and `tput sgr0` has `ESC ( B`.
        let mut block =
            *b"\x1b[01;31m\x1b[Kerror:\x1b[m\x1b[K disk\x1b(B\x1b[m full\x1b[\nnext\x1b7\x1b";
        let length = strip_colours(&mut block);

        assert_eq!(&block[..length], b"error: disk full\x1b[\nnext\x1b");
        assert!(filter("error: disk full").grep.unwrap().candidate(&block[..length]).is_some());
    }

    proptest! {
        #![proptest_config(woodward_model::util::property_tests::seeded())]

        #[test]
        fn the_block_search_misses_no_line_that_matches(
            pieces in prop::collection::vec(prop::sample::select(vec![
                &b"a"[..], b"B", b" ", b"?", b"\t", b"\r", b"\x07", b"\x7f", b"\x1b[1;31m", b"\x1b[2J", b"\xff",
                b"\x1b(B", b"\x1b7", b"\x1b", b"\xe2\x82", "\u{9b}".as_bytes(), "ä".as_bytes(), b"12345678",
            ]), 0..6),
            pattern in prop::sample::select(vec![
                "^a", "b$", "a.b", "a\\?b", "^$", "\\bab\\b", "a[^x]{2}b", "ä+", "a\u{fffd}", "a\\s*b", "^.{3}$",
            ]),
        ) {
            let (filter, line) = (filter(pattern), pieces.concat());
            let text = String::from_utf8_lossy(&line);
            prop_assert_eq!(displayed(&text), format::printable(&text));
            let mut block = [b"stdout ", &line[..], b"\n"].concat();
            let length = strip_colours(&mut block);
            let found = filter.grep.as_ref().unwrap().candidate(&block[..length]).is_some();
            prop_assert!(found || !filter.matches(&text));
        }
    }
}
