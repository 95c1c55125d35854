//! Checks invariants during a chaos test, using the daemon's status and events and the list of live
//! processes.
//!
//! * Two generations of one path never run at the same time, and none starts before the exit of the previous
//!   one is recorded.
//! * A finished generation leaves no processes behind.
//! * A child that was down at the start comes up only if an operator starts it.
//!
//! The status and the process list are not read at the same instant. So a mismatch counts as a violation only
//! if it persists for [`CONFIRMATION_TIME`].

use std::collections::{BTreeMap, BTreeSet, HashMap};

use crate::os::Members;
use crate::record::fact::FactLine;
use crate::record::format::is_within;
use crate::record::kinds::FactKind;
use crate::runtime::view::{Row, State};

/// How long a mismatch must persist to count as a violation, in milliseconds.
const CONFIRMATION_TIME: u64 = 1500;

/// Checks the invariants across successive polls.
#[derive(Default)]
pub(crate) struct Watch {
    tree: String,
    /// The sequence number of the last event checked. Timestamps cannot be used, because the clock may be set
    /// during the run.
    seen: u64,
    /// The paths that were down at the start.
    down: BTreeSet<String>,
    /// The running generation of each path, according to the events.
    running: HashMap<String, u64>,
    /// The unconfirmed mismatches, each with the time it was first seen.
    suspects: BTreeMap<String, u64>,
    /// The violations, in the order they were found.
    pub(crate) broken: Vec<String>,
}

impl Watch {
    /// Creates a checker for the tree's current state. It ignores events up to sequence number `seen`.
    pub(crate) fn new(tree: &str, rows: &[Row], seen: u64) -> Watch {
        let down = |row: &&Row| matches!(row.state, State::Stopped | State::Parked) || row.held.is_some();
        let down = rows.iter().filter(down).filter(|row| row.state != State::Up);
        let running = rows.iter().filter(|row| row.pid.is_some());
        Watch {
            tree: tree.to_owned(),
            seen,
            down: down.map(|row| row.path.clone()).collect(),
            running: running.map(|row| (row.path.clone(), row.generation)).collect(),
            ..Watch::default()
        }
    }

    /// Records a violation, unless it is already recorded.
    pub(crate) fn breaks(&mut self, what: String) {
        if !self.broken.contains(&what) {
            self.broken.push(what);
        }
    }

    /// Returns whether the event has not been checked yet.
    pub(crate) fn is_new(&self, fact: &FactLine) -> bool {
        fact.seq > self.seen
    }

    /// Checks an event. Events must be passed in order; one that was already checked is ignored.
    pub(crate) fn fact(&mut self, fact: &FactLine) {
        if !self.is_new(fact) {
            return;
        }
        self.seen = fact.seq;
        if !is_within(&fact.path, &self.tree) || fact.generation == 0 || fact.flag("supervisor") {
            return;
        }
        let (path, generation) = (&fact.path, fact.generation);
        match fact.kind() {
            FactKind::Started if fact.number("pid").is_some() => {
                if let Some(before) =
                    self.running.insert(path.clone(), generation).filter(|g| *g != generation)
                {
                    self.breaks(format!(
                        "{path}: generation {generation} started, but no exit of generation {before} is recorded"
                    ));
                }
            }
            FactKind::Adopted if self.running.contains_key(path) => {
                self.running.insert(path.clone(), generation);
            }
            FactKind::Ended | FactKind::StartFailed => {
                self.running.retain(|other, running| other != path || *running != generation);
            }
            FactKind::StartedByHand | FactKind::Released => self.down.retain(|down| !is_within(down, path)),
            _ => {}
        }
    }

    /// Checks the current status against the live processes. `now` is in milliseconds.
    pub(crate) fn look(&mut self, rows: &[Row], processes: Option<&[Members]>, now: u64) {
        let up_again: Vec<String> = rows
            .iter()
            .filter(|row| row.state == State::Up && self.down.contains(&row.path))
            .map(|row| format!("{}: it was down before, and is now up without having been started", row.path))
            .collect();
        up_again.into_iter().for_each(|what| self.breaks(what));
        let wrong = self.looks_wrong(rows, processes.unwrap_or_default());
        self.suspects.retain(|what, _| wrong.contains(what));
        for what in wrong {
            let since = *self.suspects.entry(what.clone()).or_insert(now);
            if now.saturating_sub(since) >= CONFIRMATION_TIME {
                self.breaks(what);
            }
        }
    }

    fn looks_wrong(&self, rows: &[Row], processes: &[Members]) -> Vec<String> {
        let mut wrong = Vec::new();
        let mine = || processes.iter().filter(|members| is_within(&members.path, &self.tree));
        for members in mine() {
            let Members { path, generation, pids } = members;
            let newer = |other: &&Members| other.path == *path && other.generation > *generation;
            if let Some(other) = mine().rfind(newer) {
                wrong.push(format!(
                    "{path}: generations {generation} and {} are running at the same time",
                    other.generation
                ));
                continue;
            }
            let who: Vec<String> = pids.iter().map(i32::to_string).collect();
            let who = who.join(", ");
            match rows.iter().find(|row| row.path == *path) {
                None => wrong.push(format!("{path}: orphaned processes: {who}")),
                Some(row) if row.generation != *generation => {
                    wrong.push(format!("{path}: processes remain from generation {generation}: {who}"));
                }
                Some(row) if !may_have_processes(row.state) => {
                    wrong.push(format!(
                        "{path}: processes remain from finished generation {generation}: {who}"
                    ));
                }
                Some(_) => {}
            }
        }
        if !processes.is_empty() {
            for row in rows.iter().filter(|row| row.state == State::Up) {
                let Some(pid) = row.pid else { continue };
                let there = mine().any(|members| members.path == row.path && members.pids.contains(&pid));
                if !there {
                    wrong.push(format!(
                        "{}: reported as up with pid {pid}, which is not one of its processes",
                        row.path
                    ));
                }
            }
        }
        wrong
    }
}

fn may_have_processes(state: State) -> bool {
    matches!(state, State::Starting | State::Up | State::Stopping)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::runtime::view::Kind;

    fn row(path: &str, state: State, generation: u64, pid: Option<i32>) -> Row {
        Row { state, generation, pid, ..crate::control::offline::blank(path) }
    }

    fn members(path: &str, generation: u64, pids: &[i32]) -> Members {
        Members { path: path.to_owned(), generation, pids: pids.to_vec() }
    }

    /// Returns the violations after `looks` polls, half a second apart.
    fn broken(rows: &[Row], processes: &[Members], looks: u64) -> Vec<String> {
        let mut watch = Watch::new("t", rows, 0);
        (0..looks).for_each(|n| watch.look(rows, Some(processes), n * 500));
        watch.broken
    }

    #[test]
    fn what_is_as_it_should_be_is_not_broken() {
        let rows = [row("t/a", State::Up, 2, Some(7)), row("t/b", State::Stopped, 3, None)];
        assert_eq!(rows[0].kind, Kind::Service);
        assert_eq!(broken(&rows, &[members("t/a", 2, &[7, 8]), members("u/x", 1, &[9])], 9), [""; 0]);
    }

    #[test]
    fn two_generations_at_once_are_broken_when_they_stay() {
        let rows = [row("t/a", State::Up, 3, Some(8))];
        let processes = [members("t/a", 2, &[7]), members("t/a", 3, &[8])];
        assert_eq!(broken(&rows, &processes, 3), [""; 0]);
        assert_eq!(broken(&rows, &processes, 4), ["t/a: generations 2 and 3 are running at the same time"]);
    }

    #[test]
    fn what_is_left_behind_is_broken() {
        let left = [members("t/a", 2, &[7])];
        let check = |row: Row, expected: &str| assert_eq!(broken(&[row], &left, 9), [expected]);
        check(row("t/a", State::Backoff, 2, None), "t/a: processes remain from finished generation 2: 7");
        check(row("t/a", State::Starting, 3, None), "t/a: processes remain from generation 2: 7");
        check(row("t/b", State::Stopped, 3, None), "t/a: orphaned processes: 7");
        check(
            row("t/a", State::Up, 2, Some(8)),
            "t/a: reported as up with pid 8, which is not one of its processes",
        );
    }

    #[test]
    fn what_was_down_comes_up_by_a_person_only() {
        let fact = |kind: &str| FactLine { seq: 1, ..FactLine::note(1, 1, "t/a", 2, kind, String::new()) };
        let up = [row("t/a", State::Up, 3, None)];
        let mut watch = Watch::new("t", &[row("t/a", State::Stopped, 2, None)], 0);
        watch.look(&up, None, 0);
        assert_eq!(watch.broken, ["t/a: it was down before, and is now up without having been started"]);
        let mut watch = Watch::new("t", &[row("t/a", State::Stopped, 2, None)], 0);
        watch.fact(&fact("started_by_hand"));
        watch.look(&up, None, 0);
        assert_eq!(watch.broken, [""; 0]);
    }

    #[test]
    fn a_start_before_the_last_end_is_broken() {
        // The clock is set back during the test, and each poll repeats the events of the previous one.
        let fact = |seq: u64, kind: &str, generation| {
            let fact = FactLine::note(100 - seq, 1, "t/a", generation, kind, String::new()).with("pid", 1);
            FactLine { seq, ..fact }
        };
        let mut watch = Watch::new("t", &[row("t/a", State::Up, 2, Some(7))], 4);
        let facts =
            [fact(4, "started", 1), fact(5, "ended", 2), fact(6, "started", 3), fact(7, "adopted", 3)];
        facts.iter().chain(&facts).for_each(|fact| watch.fact(fact));
        assert_eq!(watch.broken, [""; 0]);
        watch.fact(&fact(8, "started", 4));
        assert_eq!(watch.broken, ["t/a: generation 4 started, but no exit of generation 3 is recorded"]);
    }
}
