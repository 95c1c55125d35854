//! Checks invariants during a chaos test, using the daemon's status and events and the list of live
//! processes.
//!
//! * Two generations of one path never run at the same time, and none starts before the exit of the
//!   previous one is recorded.
//! * A finished generation leaves no processes behind.
//! * A child that was down at the start comes up only if an operator starts it, or a forecast says
//!   so.
//!
//! The status and the process list are not read at the same instant. So a mismatch counts as a
//! violation only if it persists for [`CONFIRMATION_TIME`].

use std::collections::{BTreeMap, BTreeSet, HashMap};

use woodward_host::os::Members;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::typed::EventData;
use woodward_host::record::format::is_within;
use woodward_host::record::state::ChildState;
use woodward_host::record::view::State;

/// How long a mismatch must persist to count as a violation, in milliseconds.
const CONFIRMATION_TIME: u64 = 1500;

/// Checks the invariants across successive polls.
#[derive(Default)]
pub(crate) struct InvariantChecker {
    tree: String,
    /// The sequence number of the last event checked. Timestamps cannot be used, because the clock
    /// may be set during the run.
    last_seq: u64,
    /// The paths that were down at the start.
    down: BTreeSet<String>,
    /// The running generation of each path, according to the events.
    running: HashMap<String, u64>,
    /// The unconfirmed mismatches, each with the time it was first seen.
    suspects: BTreeMap<String, u64>,
    /// The violations, in the order they were found.
    pub(crate) violations: Vec<String>,
}

impl InvariantChecker {
    /// Creates a checker for the tree's current state. It ignores events up to sequence number
    /// `last_seq`.
    pub(crate) fn new(tree: &str, rows: &[ChildState], last_seq: u64) -> InvariantChecker {
        let down = |row: &&ChildState| {
            matches!(row.state, State::Stopped | State::Parked) || row.held.is_some()
        };
        let down = rows.iter().filter(down).filter(|row| row.state != State::Up);
        let running = rows.iter().filter(|row| row.pid.is_some());
        InvariantChecker {
            tree: tree.to_owned(),
            last_seq,
            down: down.map(|row| row.path.clone()).collect(),
            running: running.map(|row| (row.path.clone(), row.generation)).collect(),
            ..InvariantChecker::default()
        }
    }

    /// Records a violation, unless it is already recorded.
    pub(crate) fn record_violation(&mut self, what: String) {
        if !self.violations.contains(&what) {
            self.violations.push(what);
        }
    }

    /// Accepts that a service comes up, with the supervisors above it, because a restart includes
    /// it.
    pub(crate) fn allow_start(&mut self, service: &str) {
        self.down.retain(|down| !is_within(service, down));
    }

    /// Returns whether the event has not been checked yet.
    pub(crate) fn is_new(&self, fact: &FactLine) -> bool {
        fact.seq > self.last_seq
    }

    /// Checks an event. Events must be passed in order; one that was already checked is ignored.
    pub(crate) fn check_event(&mut self, fact: &FactLine) {
        if !self.is_new(fact) {
            return;
        }
        self.last_seq = fact.seq;
        if !is_within(&fact.path, &self.tree) || fact.generation == 0 || fact.starts_supervisor() {
            return;
        }

        let path = &fact.path;
        let generation = fact.generation;
        match fact.event() {
            EventData::Started { pid: Some(_), .. } => {
                if let Some(before) = self.running.insert(path.clone(), generation)
                    && before != generation
                {
                    self.record_violation(format!(
                        "{path}: generation {generation} started, but no exit of generation {before} is recorded"
                    ));
                }
            }
            EventData::Plain(EventKind::Adopted) if self.running.contains_key(path) => {
                self.running.insert(path.clone(), generation);
            }
            EventData::Ended { .. } | EventData::StartFailed { .. } => {
                self.running.retain(|other, running| other != path || *running != generation);
            }
            EventData::Plain(EventKind::StartedByHand | EventKind::Released) => {
                self.down.retain(|down| !is_within(down, path))
            }
            _ => {}
        }
    }

    /// Checks the current status against the live processes. `now` is in milliseconds.
    pub(crate) fn check_state(
        &mut self,
        rows: &[ChildState],
        processes: Option<&[Members]>,
        now: u64,
    ) {
        let up_again: Vec<String> = rows
            .iter()
            .filter(|row| row.state == State::Up && self.down.contains(&row.path))
            .map(|row| {
                format!(
                    "{}: it was down before, and is now up without having been started",
                    row.path
                )
            })
            .collect();
        for what in up_again {
            self.record_violation(what);
        }
        let wrong = self.find_mismatches(rows, processes.unwrap_or_default());
        self.suspects.retain(|what, _| wrong.contains(what));
        for what in wrong {
            let since = *self.suspects.entry(what.clone()).or_insert(now);
            if now.saturating_sub(since) >= CONFIRMATION_TIME {
                self.record_violation(what);
            }
        }
    }

    fn find_mismatches(&self, rows: &[ChildState], processes: &[Members]) -> Vec<String> {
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

            let who = pids.iter().map(i32::to_string).collect::<Vec<_>>().join(", ");
            match rows.iter().find(|row| row.path == *path) {
                None => wrong.push(format!("{path}: orphaned processes: {who}")),
                Some(row) if row.generation != *generation => {
                    wrong.push(format!(
                        "{path}: processes remain from generation {generation}: {who}"
                    ));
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
                let there =
                    mine().any(|members| members.path == row.path && members.pids.contains(&pid));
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
    use woodward_host::record::view::Kind;

    use super::*;

    fn row(path: &str, state: State, generation: u64, pid: Option<i32>) -> ChildState {
        ChildState { state, generation, pid, ..ChildState::blank(path) }
    }

    fn members(path: &str, generation: u64, pids: &[i32]) -> Members {
        Members { path: path.to_owned(), generation, pids: pids.to_vec() }
    }

    /// Returns the violations after `looks` polls, half a second apart.
    fn violations_after(rows: &[ChildState], processes: &[Members], looks: u64) -> Vec<String> {
        let mut watch = InvariantChecker::new("t", rows, 0);
        (0..looks).for_each(|n| watch.check_state(rows, Some(processes), n * 500));
        watch.violations
    }

    #[test]
    fn a_consistent_tree_has_no_violations() {
        let rows = [row("t/a", State::Up, 2, Some(7)), row("t/b", State::Stopped, 3, None)];
        assert_eq!(rows[0].kind, Kind::Service);
        assert_eq!(
            violations_after(&rows, &[members("t/a", 2, &[7, 8]), members("u/x", 1, &[9])], 9),
            [""; 0]
        );
    }

    #[test]
    fn overlapping_generations_are_a_violation_if_they_persist() {
        let rows = [row("t/a", State::Up, 3, Some(8))];
        let processes = [members("t/a", 2, &[7]), members("t/a", 3, &[8])];
        assert_eq!(violations_after(&rows, &processes, 3), [""; 0]);
        assert_eq!(
            violations_after(&rows, &processes, 4),
            ["t/a: generations 2 and 3 are running at the same time"]
        );
    }

    #[test]
    fn leftover_processes_are_a_violation() {
        let left = [members("t/a", 2, &[7])];
        let check = |row: ChildState, expected: &str| {
            assert_eq!(violations_after(&[row], &left, 9), [expected])
        };
        check(
            row("t/a", State::Backoff, 2, None),
            "t/a: processes remain from finished generation 2: 7",
        );
        check(row("t/a", State::Starting, 3, None), "t/a: processes remain from generation 2: 7");
        check(row("t/b", State::Stopped, 3, None), "t/a: orphaned processes: 7");
        check(
            row("t/a", State::Up, 2, Some(8)),
            "t/a: reported as up with pid 8, which is not one of its processes",
        );
    }

    #[test]
    fn a_stopped_service_may_only_be_started_by_an_operator() {
        let fact =
            |kind: &str| FactLine { seq: 1, ..FactLine::note(1, 1, "t/a", 2, kind, String::new()) };
        let up = [row("t/a", State::Up, 3, None)];
        let mut watch = InvariantChecker::new("t", &[row("t/a", State::Stopped, 2, None)], 0);
        watch.check_state(&up, None, 0);
        assert_eq!(
            watch.violations,
            ["t/a: it was down before, and is now up without having been started"]
        );
        let mut watch = InvariantChecker::new("t", &[row("t/a", State::Stopped, 2, None)], 0);
        watch.check_event(&fact("started_by_hand"));
        watch.check_state(&up, None, 0);
        assert_eq!(watch.violations, [""; 0]);
    }

    #[test]
    fn a_start_before_the_previous_exit_is_a_violation() {
        // The clock is set back during the test, and each poll repeats the events of the previous
        // one.
        let fact = |seq: u64, kind: &str, generation| {
            let fact =
                FactLine::note(100 - seq, 1, "t/a", generation, kind, String::new()).with("pid", 1);
            FactLine { seq, ..fact }
        };
        let mut watch = InvariantChecker::new("t", &[row("t/a", State::Up, 2, Some(7))], 4);
        let facts = [
            fact(4, "started", 1),
            fact(5, "ended", 2),
            fact(6, "started", 3),
            fact(7, "adopted", 3),
        ];
        facts.iter().chain(&facts).for_each(|fact| watch.check_event(fact));
        assert_eq!(watch.violations, [""; 0]);
        watch.check_event(&fact(8, "started", 4));
        assert_eq!(
            watch.violations,
            ["t/a: generation 4 started, but no exit of generation 3 is recorded"]
        );
    }
}
