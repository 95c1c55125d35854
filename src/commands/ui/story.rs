//! Steps through the history of a real run for `woodward replay`, and shows which state each event
//! changed.
//!
//! It replays the recorded events, not the engine's input events. The history is complete as far
//! back as it goes, across restarts of the daemon and the machine. The engine could only be rerun
//! from the start of its tree, and a daemon that takes over begins in the middle. Engine traces
//! come from `simulate` and from tests, and `replay` reads them too.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use woodward_host::record::events::fact::FactLine;
use woodward_host::record::format;
use woodward_host::record::view::State;
use woodward_model::util::report::{Code, Failure};
use woodward_server::control::offline::{self, RowBuilder};
use woodward_server::control::places::Kept;
use woodward_server::control::target;

/// Reads the events of a history directory, or of the tree with that name. Returns `None` if `what`
/// is neither.
pub(crate) fn read_history(
    what: &Path,
    state: Option<&Path>,
) -> Result<Option<Vec<FactLine>>, Failure> {
    let kept = if what.is_dir() {
        Some(Kept { history: Some(what.to_owned()), run: None })
    } else if what.exists() {
        None
    } else {
        what.to_str().and_then(|id| target::host().kept(state).remove(id))
    };
    let Some(kept) = kept else { return Ok(None) };
    match offline::read_events(&kept) {
        Some(facts) if !facts.is_empty() => Ok(Some(facts)),
        _ => {
            let message = format!("cannot replay {}: it contains no history", what.display());
            Err(Failure::new(Code::Config, message))
        }
    }
}

/// Replays a history, and keeps the status rows as of the latest event.
pub(crate) struct HistoryReplay {
    zone: fn(u64) -> i32,
    day: String,
    steps: usize,
    rows: BTreeMap<String, RowBuilder>,
}

impl HistoryReplay {
    /// Creates an empty replay. `zone` returns the UTC offset in seconds at a given time.
    pub fn new(zone: fn(u64) -> i32) -> HistoryReplay {
        HistoryReplay { zone, day: String::new(), steps: 0, rows: BTreeMap::new() }
    }

    /// Applies one event, and returns it as text with the state change that it causes. `all` is the
    /// total number of events.
    pub fn step(&mut self, fact: &FactLine, all: usize) -> String {
        self.steps += 1;
        let mut text = String::new();
        let zone = (self.zone)(fact.at);
        let day = format::day(fact.at, zone);
        if day != self.day {
            let _ = writeln!(text, "{day}");
            self.day = day;
        }

        let clock = format::clock_ms(fact.at, zone);
        let incident = match fact.incident {
            0 => String::new(),
            number => format!("  (incident {number})"),
        };
        let path = if fact.path.is_empty() { "woodward" } else { &fact.path };
        let _ = writeln!(text, "{}/{all}  {clock}  {path}  {}{incident}", self.steps, fact.text);
        if fact.path.is_empty() {
            return text;
        }

        let row = self.rows.entry(fact.path.clone()).or_insert_with(|| RowBuilder::new(&fact.path));
        let now = |folded: &RowBuilder| (folded.row.state, folded.row.generation);
        let before = Some(now(row)).filter(|(_, generation)| *generation > 0);
        row.apply_event(fact);
        let after = now(row);
        if before != Some(after) && after.1 > 0 {
            let _ = writeln!(
                text,
                "    {}: {} -> {}",
                fact.path,
                state_text(before),
                state_text(Some(after))
            );
        }
        text
    }

    /// Returns the final state of every child.
    pub fn summary(&self) -> String {
        let mut text = format!("end after {} events\n", self.steps);
        for RowBuilder { row, .. } in self.rows.values() {
            let _ = writeln!(
                text,
                "    {}: {}",
                row.path,
                state_text(Some((row.state, row.generation)))
            );
        }
        text
    }
}

fn state_text(found: Option<(State, u64)>) -> String {
    match found {
        None => "absent".to_owned(),
        Some((state, 0)) => format!("{state:?}").to_lowercase(),
        Some((state, generation)) => {
            format!("{} as {generation}", format!("{state:?}").to_lowercase())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_history_is_replayed_event_by_event() {
        let mut at = 1_795_230_800_000;
        let mut fact = |path: &str, generation, kind: &str, text: &str| {
            at += 1000;
            FactLine::note(at, u64::from(!path.is_empty()), path, generation, kind, text.to_owned())
        };
        let facts = [
            fact("", 0, "daemon_started", "daemon started"),
            fact("t/a", 2, "starting", "starting"),
            fact("t/a", 2, "ready", "ready"),
            fact("t/a", 2, "ended", "ended: exit 1"),
        ];

        let mut story = HistoryReplay::new(|_| 0);
        let mut text: String = facts.iter().map(|fact| story.step(fact, facts.len())).collect();
        text.push_str(&story.summary());

        insta::assert_snapshot!(text, @r"
        2026-11-21
        1/4  03:13:21.000  woodward  daemon started
        2/4  03:13:22.000  t/a  starting  (incident 1)
            t/a: absent -> starting as 2
        3/4  03:13:23.000  t/a  ready  (incident 1)
            t/a: starting as 2 -> up as 2
        4/4  03:13:24.000  t/a  ended: exit 1  (incident 1)
            t/a: up as 2 -> stopped as 2
        end after 4 events
            t/a: stopped as 2
        ");
    }
}
