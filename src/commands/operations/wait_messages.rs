//! Decides when a command mentions what it is waiting for.
//!
//! A terminal shows the current wait in a line that replaces itself. Elsewhere every line stays, so
//! a wait is mentioned once, and only when it has lasted.

use std::collections::HashMap;
use std::io::IsTerminal;

use woodward_model::util::report;

/// The number of queries that must find a wait before it is mentioned. The first one comes after
/// two seconds.
const FIRST_WAIT: u32 = 1;
/// The same for a wait without a known cause, because the daemon may yet name one.
const UNEXPLAINED_WAIT: u32 = 4;
/// The same after an earlier message, which has shown that the command is at work.
const LATER_WAIT: u32 = 10;

#[derive(Default)]
pub(super) struct WaitMessages {
    /// How many queries have found each wait, or `None` once it has been mentioned.
    found: HashMap<String, Option<u32>>,
    has_mentioned_any: bool,
}

impl WaitMessages {
    /// Takes note of the result of one query. `awaited` completes the words "waiting for".
    pub(super) fn report(&mut self, awaited: &str, is_explained: bool) {
        let text = format!("waiting for {awaited}");
        if std::io::stderr().is_terminal()
            && std::env::var_os("TERM").is_some_and(|term| term != "dumb")
        {
            report::show_progress(&text);
        } else if self.is_due(awaited, is_explained) {
            report::print_stderr(text);
        }
    }

    fn is_due(&mut self, awaited: &str, is_explained: bool) -> bool {
        let needed = if self.has_mentioned_any {
            LATER_WAIT
        } else if is_explained {
            FIRST_WAIT
        } else {
            UNEXPLAINED_WAIT
        };

        let found = self.found.entry(awaited.to_owned()).or_insert(Some(0));
        *found = found.map(|count| count + 1);
        let is_due = found.take_if(|count| *count >= needed).is_some();

        self.has_mentioned_any |= is_due;
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the waits that are mentioned, if each letter is the result of one query. `?` has no
    /// known cause.
    fn mentioned(queries: &str) -> String {
        let mut messages = WaitMessages::default();
        queries.chars().filter(|wait| messages.is_due(&wait.to_string(), *wait != '?')).collect()
    }

    #[test]
    fn a_wait_is_mentioned_once_when_it_has_lasted() {
        assert_eq!(mentioned(&"a".repeat(30)), "a");
        assert_eq!(mentioned("???"), "");
        assert_eq!(mentioned("???aa"), "a");
        assert_eq!(mentioned("????"), "?");
    }

    #[test]
    fn a_later_wait_must_last_longer() {
        assert_eq!(mentioned("aaabbbbbcc"), "a");
        assert_eq!(mentioned(&format!("aa{}", "b".repeat(10))), "ab");
    }
}
