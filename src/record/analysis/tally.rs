//! Counts how often each child was restarted and why, and records how long its last start took.
//!
//! Events are counted as they happen, because only the recent ones are in memory and the history is too long
//! to scan. Like all counters of a process, these start from zero in each daemon.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use woodward_engine::{ByApply, Time};

use crate::record::events::fact::FactLine;
use crate::record::events::meaning::{Command, Failure, Meaning};
use crate::util::hash::FastMap;

/// The reason why a child was restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Restarted {
    /// The process exited by itself.
    Exit,
    /// The process was killed by a signal that woodward did not send.
    Signal,
    /// The kernel's out-of-memory killer killed one of its processes.
    OutOfMemory,
    /// The health check failed.
    Unhealthy,
    /// The child was not ready in time, or could not be started.
    StartFailed,
    /// The supervisor's strategy restarted it together with a sibling.
    Sibling,
    /// An apply changed its configuration.
    Apply,
    /// An operator requested the restart.
    Manual,
}

impl Restarted {
    /// Returns the name that is used in JSON and in metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Restarted::Exit => "exit",
            Restarted::Signal => "signal",
            Restarted::OutOfMemory => "out_of_memory",
            Restarted::Unhealthy => "unhealthy",
            Restarted::StartFailed => "start_failed",
            Restarted::Sibling => "sibling",
            Restarted::Apply => "apply",
            Restarted::Manual => "manual",
        }
    }
}

/// The counters of one child.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Counts {
    /// The number of restarts for each reason.
    pub restarts: BTreeMap<Restarted, u64>,
    /// How many milliseconds the last generation that became ready took to do so.
    pub ready_ms: Option<u64>,
}

/// The counters of all children. The values are boxed, because a hash table allocates up to twice as many
/// slots as it uses.
#[derive(Debug, Default)]
pub(in crate::record) struct Tally(FastMap<Box<str>, Box<ChildTally>>);

#[derive(Debug, Default)]
struct ChildTally {
    counts: Counts,
    /// How the last generation exited, which becomes the reason for the next restart.
    last_exit: Option<Restarted>,
    /// The generation that exited last, and the last one whose restart was counted.
    exited: u64,
    restarted: u64,
    /// The generation that was started last, and its start time on the monotonic clock.
    started: Option<(u64, Time)>,
}

impl Tally {
    /// Updates the counters for an event that happens at `now`.
    pub(in crate::record) fn count(&mut self, fact: &FactLine, now: Time) {
        match fact.meaning() {
            Meaning::Starting => self.child(fact).started = Some((fact.generation, now)),
            Meaning::Ready => {
                let child = self.child(fact);
                let start = child.started.filter(|(generation, _)| *generation == fact.generation);
                child.counts.ready_ms = start.map(|(_, at)| now.since(at).as_millis() as u64);
            }
            Meaning::Failure(failure) => self.child(fact).note_exit(fact, restart_reason(failure)),
            Meaning::ChildNotStarted => self.child(fact).note_exit(fact, Restarted::StartFailed),
            Meaning::NormalExit | Meaning::Stopped => self.child(fact).note_exit(fact, Restarted::Exit),
            Meaning::Restart => {
                let child = self.child(fact);
                child.count_restart(fact, child.last_exit.unwrap_or(Restarted::Exit));
            }
            Meaning::Blame { .. } => {
                // The child may have been restarted before its dependency turned out to be the cause.
                let child = self.child(fact);
                if child.restarted != child.exited {
                    child.count_restart(fact, Restarted::Sibling);
                }
            }
            Meaning::WithSibling => self.child(fact).count_restart(fact, Restarted::Sibling),
            Meaning::Changed(ByApply::Restarted) => self.child(fact).count_restart(fact, Restarted::Apply),
            Meaning::Command(Command::Restart) => self.child(fact).count_restart(fact, Restarted::Manual),
            _ => {}
        }
    }

    fn child(&mut self, fact: &FactLine) -> &mut ChildTally {
        self.0.entry(fact.path.as_str().into()).or_default()
    }

    /// Returns the counters of `path`.
    pub(in crate::record) fn counts(&self, path: &str) -> Counts {
        self.0.get(path).map(|entry| entry.counts.clone()).unwrap_or_default()
    }

    /// Removes the counters of a child that no longer exists.
    pub(in crate::record) fn forget(&mut self, path: &str) {
        self.0.remove(path);
    }
}

impl ChildTally {
    fn note_exit(&mut self, fact: &FactLine, why: Restarted) {
        self.last_exit = Some(why);
        self.exited = fact.generation;
    }

    fn count_restart(&mut self, fact: &FactLine, why: Restarted) {
        self.restarted = fact.generation.max(self.exited);
        *self.counts.restarts.entry(why).or_default() += 1;
    }
}

fn restart_reason(failure: Failure) -> Restarted {
    match failure {
        Failure::Exit | Failure::Unobserved => Restarted::Exit,
        Failure::Signal { .. } => Restarted::Signal,
        Failure::OutOfMemory => Restarted::OutOfMemory,
        Failure::Unhealthy => Restarted::Unhealthy,
        Failure::TimedOut | Failure::Start => Restarted::StartFailed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fact(at: u64, generation: u64, kind: &str) -> FactLine {
        FactLine::note(at, 1, "t/a", generation, kind, String::new())
    }

    #[test]
    fn restarts_are_counted_by_reason() {
        let mut tally = Tally::default();
        for fact in [
            fact(0, 1, "ended").with("exit_signal", 9),
            fact(0, 1, "restart").with("count", 1),
            fact(0, 2, "ended").with("exit_code", 1),
            fact(0, 2, "restart").with("count", 2),
            fact(0, 3, "ended").with("exit_signal", 9).with("error", "killed by the kernel: out of memory"),
            fact(0, 3, "restart").with("count", 3),
            fact(0, 4, "sick"),
            fact(0, 4, "restart").with("count", 4),
            fact(0, 4, "ended").with("exit_signal", 15).with("reason", "sick"),
            fact(0, 5, "dragged_along"),
            fact(0, 6, "restart").with("count", 0),
            fact(0, 7, "restarted_by_apply"),
            fact(0, 8, "backoff"),
        ] {
            tally.count(&fact, Time(0));
        }
        use Restarted::{Apply, Exit, Manual, OutOfMemory, Sibling, Signal, Unhealthy};
        let all = [Exit, Signal, OutOfMemory, Unhealthy, Sibling, Apply, Manual];
        assert_eq!(tally.counts("t/a").restarts, all.into_iter().map(|why| (why, 1)).collect());
        tally.forget("t/a");
        assert_eq!(tally.counts("t/a"), Counts::default());
    }

    #[test]
    fn time_to_readiness_ignores_clock_changes_and_other_generations() {
        let mut tally = Tally::default();
        // The wall clock jumps, as it does when a host gets the time from the network after booting.
        tally.count(&fact(1000, 3, "starting"), Time(1000));
        tally.count(&fact(1_795_224_000_000, 3, "ready"), Time(3500));
        assert_eq!(tally.counts("t/a").ready_ms, Some(2500));
        tally.count(&fact(0, 4, "starting"), Time(4000));
        tally.count(&fact(0, 3, "ready"), Time(4100));
        assert_eq!(tally.counts("t/a").ready_ms, None);
    }
}
