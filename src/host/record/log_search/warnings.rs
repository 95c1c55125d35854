//! Collects the reasons why the result of a search may be incomplete or imprecise.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use woodward_model::util::report::print_stderr;

use crate::os::clock;
use crate::record::format;

/// At most this many warnings of one kind are printed.
const MAX_SHOWN: usize = 5;

const LOG_FILE_HINT: &str = "to keep more lines, send the output to the journal or set `output = { file = ..., stamp = \"time\" }`";
const TIMESTAMP_HINT: &str = "set `stamp = \"time\"` in `output` to search the file by exact times";

/// Why older output is missing.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum GapCause {
    /// The output is stored only in the daemon's memory.
    Memory,
    /// The log file was rotated away, truncated or deleted.
    File,
    /// The journal has removed the records.
    Journal,
}

/// The warnings of one search.
#[derive(Default)]
pub struct Warnings {
    /// Services, the time before which their output is missing, and why.
    gaps: Vec<(String, u64, GapCause)>,
    /// Files without timestamps, and the times between which the lines that were shown were
    /// written.
    imprecise: Vec<(PathBuf, u64, u64)>,
    others: Vec<String>,
}

impl Warnings {
    /// Notes that output of `path` from before `until` is missing. `u64::MAX` means all of its
    /// output.
    pub(crate) fn add_gap(&mut self, path: &str, until: u64, loss: GapCause) {
        match self.gaps.last_mut() {
            Some((last, known, _)) if last == path => *known = until.max(*known),
            _ => self.gaps.push((path.to_owned(), until, loss)),
        }
    }

    /// Notes that a line was shown although it may be outside the range.
    pub(crate) fn imprecise_file(&mut self, file: &Path, earliest: u64, latest: u64) {
        match self.imprecise.iter_mut().rfind(|(known, ..)| known.as_os_str() == file.as_os_str()) {
            Some((_, from, to)) => {
                *from = earliest.min(*from);
                *to = latest.max(*to);
            }
            None => self.imprecise.push((file.to_owned(), earliest, latest)),
        }
    }

    /// Notes that a file or the journal could not be read.
    pub(crate) fn unreadable(&mut self, what: impl Display, error: &io::Error) {
        let why = if error.raw_os_error().is_some() {
            error.kind().to_string()
        } else {
            error.to_string()
        };
        self.add(format!("cannot read {what}: {why}; its lines are missing"));
    }

    /// Notes any other warning.
    pub(crate) fn add(&mut self, text: String) {
        if !self.others.contains(&text) {
            self.others.push(text);
        }
    }

    /// Prints the warnings to standard error. A gap matters only if it ends at or after `from`,
    /// where the result begins.
    pub fn print(self, from: u64) {
        for (warnings, hint) in self.groups(from) {
            print(warnings, hint);
        }
    }

    /// Returns the warnings that [`Warnings::print`] shows, with each hint appended to the last
    /// warning of its kind.
    #[cfg(feature = "web")]
    pub fn texts(self, from: u64) -> Vec<String> {
        let mut all = Vec::new();
        for (mut warnings, hint) in self.groups(from) {
            if warnings.len() > MAX_SHOWN {
                let omitted = warnings.split_off(MAX_SHOWN).len();
                warnings.push(format!("{omitted} similar warnings are not shown"));
            }
            if let Some(last) = warnings.last_mut()
                && let Some(hint) = hint
            {
                last.push_str(&format!(" ({hint})"));
            }
            all.extend(warnings);
        }
        all
    }

    /// Returns the warnings of each kind, with the hint for that kind.
    fn groups(mut self, from: u64) -> [(Vec<String>, Option<&'static str>); 3] {
        self.gaps.retain(|(_, until, _)| *until >= from);
        // The services that have the same cause share one warning, which has the latest of their
        // times.
        let mut alike = BTreeMap::new();
        for (path, until, loss) in &self.gaps {
            let (_, latest, count) =
                alike.entry((*loss, *until == u64::MAX)).or_insert((path, 0, 0));
            *latest = (*until).max(*latest);
            *count += 1;
        }
        let gaps = alike.into_iter().map(|((loss, _), (path, until, count))| {
            let services = if count == 1 { path.clone() } else { format!("{path} and {} more", count - 1) };
            let why = match loss {
                _ if until == u64::MAX => {
                    return format!(
                        "the output of {services} is not stored, except for the last lines before a crash"
                    );
                }
                GapCause::Memory => "only the most recent lines are kept, in memory",
                GapCause::File => "the log files begin at that time",
                GapCause::Journal => "the journal's oldest record was written at that time",
            };
            format!("output of {services} from before {} is no longer stored: {why}", time(until))
        });
        let in_memory = self.gaps.iter().any(|(.., loss)| matches!(loss, GapCause::Memory));

        let imprecise = self.imprecise.iter().map(|(file, earliest, latest)| {
            let between = match earliest {
                0 => format!("before {}", time(*latest)),
                _ => format!("between {} and {}", time(*earliest), time(*latest)),
            };
            format!(
                "lines of {} written {between} have no timestamps and may be outside the requested time range",
                file.display()
            )
        });

        [
            (gaps.collect(), in_memory.then_some(LOG_FILE_HINT)),
            (imprecise.collect(), Some(TIMESTAMP_HINT)),
            (self.others, None),
        ]
    }
}

fn print(warnings: Vec<String>, hint: Option<&str>) {
    for text in warnings.iter().take(MAX_SHOWN) {
        print_stderr(format_args!("warning: {text}"));
    }
    if warnings.len() > MAX_SHOWN {
        print_stderr(format_args!(
            "warning: {} similar warnings are not shown",
            warnings.len() - MAX_SHOWN
        ));
    }
    if let Some(hint) = hint
        && !warnings.is_empty()
    {
        print_stderr(format_args!("hint: {hint}"));
    }
}

fn time(at: u64) -> String {
    let zone = clock::zone(at);
    format!("{} {}", format::day(at, zone), format::clock(at, zone))
}
