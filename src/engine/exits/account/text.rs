//! The text forms of [`Terms`] and of an [`Account`], in which they are stored between calls.

use std::collections::BTreeMap;
use std::fmt::{self, Display};
use std::str::FromStr;
use std::time::Duration;

use super::{Account, ChildRecord, RestartCounts, Terms};
use crate::interface::spec::{Backoff, Exhausted, Limit};
use crate::interface::time::Time;

/// Formats as
/// `intensity=3/10s backoff=1,100ms,2,30000ms,10,60000ms limit=3/60s,park,300000ms retries`.
impl Display for Terms {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut words = Vec::new();
        if let Some((most, period)) = self.intensity {
            words.push(format!("intensity={most}/{period}s"));
        }
        if let Some(b) = &self.backoff {
            let [first, max, reset] = [b.first, b.max, b.reset_after].map(|time| time.as_millis());
            let immediate = b.immediate;
            let factor = b.factor;
            let jitter = b.jitter_percent;
            words
                .push(format!("backoff={immediate},{first}ms,{factor},{max}ms,{jitter},{reset}ms"));
        }
        if let Some(limit) = &self.limit {
            let parks = if limit.exhausted == Exhausted::Park { ",park" } else { "" };
            let retry = limit.retry_after.map(|time| format!(",{}ms", time.as_millis()));
            words.push(format!(
                "limit={}/{}s{parks}{}",
                limit.intensity,
                limit.period,
                retry.unwrap_or_default()
            ));
        }
        if self.retries {
            words.push("retries".to_owned());
        }
        f.write_str(&words.join(" "))
    }
}

impl FromStr for Terms {
    type Err = String;

    fn from_str(text: &str) -> Result<Terms, String> {
        let mut terms = Terms::default();
        for word in text.split_whitespace() {
            let known = match word.split_once('=') {
                Some(("intensity", value)) => {
                    parse_intensity(value).map(|most| terms.intensity = Some(most))
                }
                Some(("backoff", value)) => {
                    parse_backoff(value).map(|backoff| terms.backoff = Some(backoff))
                }
                Some(("limit", value)) => parse_limit(value).map(|limit| terms.limit = Some(limit)),
                None if word == "retries" => {
                    terms.retries = true;
                    Some(())
                }
                _ => None,
            };
            known.ok_or_else(|| {
                format!("\"{word}\" is not one of intensity=, backoff=, limit=, retries")
            })?;
        }
        Ok(terms)
    }
}

fn parse_intensity(text: &str) -> Option<(u32, u32)> {
    let (most, period) = text.split_once('/')?;
    Some((most.parse().ok()?, period.strip_suffix('s')?.parse().ok()?))
}

fn parse_millis(text: &str) -> Option<Duration> {
    text.strip_suffix("ms")?.parse().ok().map(Duration::from_millis)
}

fn parse_backoff(text: &str) -> Option<Backoff> {
    let words: Vec<&str> = text.split(',').collect();
    let [immediate, first, factor, max, jitter, reset] = words[..] else { return None };
    Some(Backoff {
        immediate: immediate.parse().ok()?,
        first: parse_millis(first)?,
        factor: factor.parse().ok()?,
        max: parse_millis(max)?,
        jitter_percent: jitter.parse().ok()?,
        reset_after: parse_millis(reset)?,
    })
}

fn parse_limit(text: &str) -> Option<Limit> {
    let mut words = text.split(',');
    let (intensity, period) = parse_intensity(words.next()?)?;
    let mut limit = Limit {
        intensity,
        period,
        exhausted: Exhausted::Escalate,
        retry_after: None,
        min_uptime: None,
    };
    for word in words {
        match word {
            "park" => limit.exhausted = Exhausted::Park,
            other => limit.retry_after = Some(parse_millis(other)?),
        }
    }
    Some(limit)
}

/// Writes one line for the supervisor and one for each child, with tab-separated fields.
impl Display for Account {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let over = u8::from(self.over);
        let closing = u8::from(self.closing);
        writeln!(f, "{over}\t{closing}\t{}\t{}", self.crashes, format_counts(&self.restarts))?;
        for (name, m) in &self.members {
            let up = u8::from(m.was_ready);
            let parked = u8::from(m.parked);
            write!(f, "{name}\t{}\t{}\t{}\t{}\t", m.terms, m.counted, m.started_at.0, m.tries)?;
            write!(
                f,
                "{}\t{}\t{}\t{}\t{up}\t{parked}\t",
                m.last_crash, m.crashed_at.0, m.backoff_until.0, m.crashes_seen
            )?;
            writeln!(f, "{}", format_counts(&m.restarts))?;
        }
        Ok(())
    }
}

fn format_counts(runs: &RestartCounts) -> String {
    runs.iter().map(|(second, n)| format!("{second}:{n}")).collect::<Vec<_>>().join(" ")
}

impl FromStr for Account {
    type Err = String;

    fn from_str(text: &str) -> Result<Account, String> {
        let wrong = |line: &str| format!("\"{line}\" is not a valid line of a restart record");
        let mut lines = text.lines();
        let head = lines.next().unwrap_or_default();
        let mut account = parse_supervisor_line(head).ok_or_else(|| wrong(head))?;
        for line in lines {
            let (name, member) = parse_child_line(line).ok_or_else(|| wrong(line))?;
            account.members.insert(name, member);
        }
        Ok(account)
    }
}

fn parse_supervisor_line(line: &str) -> Option<Account> {
    let words: Vec<&str> = line.split('\t').collect();
    let [over, closing, crashes, restarts] = words[..] else { return None };
    Some(Account {
        over: over == "1",
        closing: closing == "1",
        restarts: parse_counts(restarts)?,
        crashes: crashes.parse().ok()?,
        members: BTreeMap::new(),
    })
}

fn parse_child_line(line: &str) -> Option<(String, ChildRecord)> {
    let words: Vec<&str> = line.split('\t').collect();
    let [name, terms, counted, begun, tries, crash, at, until, answered, up, parked, restarts] =
        words[..]
    else {
        return None;
    };
    let number = |word: &str| word.parse::<u64>().ok();
    let member = ChildRecord {
        terms: terms.parse().ok()?,
        counted: counted.parse().ok()?,
        started_at: Time(number(begun)?),
        tries: tries.parse().ok()?,
        restarts: parse_counts(restarts)?,
        last_crash: number(crash)?,
        crashed_at: Time(number(at)?),
        backoff_until: Time(number(until)?),
        crashes_seen: number(answered)?,
        was_ready: up == "1",
        parked: parked == "1",
        shares_limit: false,
    };
    Some((name.to_owned(), member))
}

fn parse_counts(text: &str) -> Option<RestartCounts> {
    let one = |word: &str| {
        let (second, n) = word.split_once(':')?;
        Some((second.parse().ok()?, n.parse().ok()?))
    };
    text.split_whitespace().map(one).collect()
}
