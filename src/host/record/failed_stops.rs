//! Collects the stop commands that fail a `stop` or a `shutdown`, from the events of that command.

use super::Line;
use super::events::fact::FactLine;
use super::format::printable;

/// The most services that one error names.
const MAX_NAMED: usize = 5;

/// The failed stop commands among the events that a command has seen.
#[derive(Default)]
pub struct FailedStops {
    named: Vec<FactLine>,
    unnamed: usize,
}

impl FailedStops {
    pub fn note(&mut self, event: &FactLine) {
        if !event.marks().fails_stop {
            return;
        }
        if self.named.len() < MAX_NAMED {
            self.named.push(event.clone());
        } else {
            self.unnamed += 1;
        }
    }

    /// Returns the text and the hint of the error, or `None` if no stop command has failed.
    pub fn describe(&self) -> Option<(String, String)> {
        let first = self.named.first()?;
        let describe = |event: &FactLine| {
            format!("{} is down, but did not stop cleanly: {}", event.path, printable(&event.text))
        };

        let mut clauses: Vec<String> = self.named.iter().map(describe).collect();
        if self.unnamed > 0 {
            clauses.push(format!("the stop commands of {} more failed too", self.unnamed));
        }
        Some((clauses.join("; "), format!("woodward why {}", first.path)))
    }

    /// Returns the last output before the first failure.
    pub fn last_lines(&self) -> Vec<Line> {
        self.named.first().map(FactLine::last_lines).unwrap_or_default()
    }
}
