//! Counts how often each child was restarted and why, and records how long its last start took.
//!
//! Events are counted as they happen, because only the recent ones are in memory and the history is
//! too long to scan. Like all counters of a process, these start from zero in each daemon.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use woodward_engine::{ByApply, Time};
use woodward_model::util::hash::FastMap;

use crate::record::events::fact::FactLine;
use crate::record::events::meaning::{Command, Failure, Meaning};
use crate::record::format::parent;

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
    /// The supervisor's strategy restarted it together with a sibling, or its supervisor was
    /// restarted.
    Sibling,
    /// An apply changed its configuration.
    Apply,
    /// An operator requested the restart.
    Manual,
}

impl Restarted {
    /// Returns the name that is used in JSON and in metric labels.
    #[cfg(feature = "full")]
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

/// The counters of all children. The values are boxed, because a hash table allocates up to twice
/// as many slots as it uses.
#[derive(Debug, Default)]
pub struct Tally(FastMap<Box<str>, Box<ChildTally>>);

#[derive(Debug, Default)]
struct ChildTally {
    counts: Counts,
    /// How the latest generation has failed, if it has. That becomes the reason for the next
    /// restart.
    last_exit: Option<Restarted>,
    /// The generation that exited last, and the last one whose restart was counted.
    exited: u64,
    restarted: u64,
    /// The generation that was started last, and its start time on the monotonic clock.
    started: Option<(u64, Time)>,
    /// The reason under which the next start has been counted, and the same for the latest start.
    due: Option<Restarted>,
    latest: Option<Restarted>,
    /// Whether the child has finished its work or an operator has stopped it, so that it is not
    /// restarted when its supervisor is.
    is_at_rest: bool,
}

impl Tally {
    /// Updates the counters for an event that happens at `now`.
    pub(in crate::record) fn count(&mut self, fact: &FactLine, now: Time) {
        match fact.meaning() {
            Meaning::Starting => self.count_start(fact, now),
            Meaning::Completed | Meaning::Command(Command::Stop) => {
                self.child(fact).is_at_rest = true
            }
            Meaning::Ready => {
                let child = self.child(fact);
                let start = child.started.filter(|(generation, _)| *generation == fact.generation);
                child.counts.ready_ms = start.map(|(_, at)| now.since(at).as_millis() as u64);
            }
            Meaning::Failure(failure) => self.child(fact).note_exit(fact, restart_reason(failure)),
            Meaning::ChildNotStarted => self.child(fact).note_exit(fact, Restarted::StartFailed),
            Meaning::NormalExit => self.child(fact).note_exit(fact, Restarted::Exit),
            Meaning::Stopped => self.child(fact).exited = fact.generation,
            Meaning::Restart => {
                let child = self.child(fact);
                child.count_restart(fact.generation, child.last_exit.unwrap_or(Restarted::Exit));
            }
            Meaning::Blame { .. } => {
                // The child may have been restarted before its dependency turned out to be the
                // cause.
                let child = self.child(fact);
                if child.restarted != child.exited {
                    child.count_restart(fact.generation, Restarted::Sibling);
                }
            }
            Meaning::WithSibling => {
                self.child(fact).count_restart(fact.generation, Restarted::Sibling)
            }
            Meaning::Changed(ByApply::Restarted) => {
                self.child(fact).count_restart(fact.generation, Restarted::Apply)
            }
            Meaning::Command(Command::Restart) => {
                self.child(fact).count_restart(fact.generation, Restarted::Manual)
            }
            _ => {}
        }
    }

    /// Updates the counters for an event of the history, and returns how many restarts it adds.
    pub fn count_restarts(&mut self, fact: &FactLine) -> u32 {
        let total = |tally: &Tally| tally.counts(&fact.path).restarts.values().sum::<u64>();
        let before = total(self);

        self.count(fact, Time(0));
        u32::from(total(self) > before)
    }

    /// Counts a start that follows the restart of the supervisor, for which the child has no event
    /// of its own.
    fn count_start(&mut self, fact: &FactLine, now: Time) {
        let above = parent(&fact.path).and_then(|path| self.0.get(path));
        let restart_above = above.and_then(|above| above.latest.zip(above.started));

        let child = self.child(fact);
        if let Some((why, (generation, _))) = restart_above
            && (1..generation).contains(&child.exited)
            && !child.is_at_rest
            && !fact.is_of_job()
        {
            let is_planned = matches!(why, Restarted::Manual | Restarted::Apply);
            child.count_restart(
                child.exited,
                if is_planned { why } else { child.last_exit.unwrap_or(Restarted::Sibling) },
            );
        }

        child.latest = child.due.take();
        child.started = Some((fact.generation, now));
        child.last_exit = None;
        child.is_at_rest = false;
    }

    fn child(&mut self, fact: &FactLine) -> &mut ChildTally {
        self.0.entry(fact.path.as_str().into()).or_default()
    }

    /// Returns the counters of `path`.
    pub(in crate::record) fn counts(&self, path: &str) -> Counts {
        self.0.get(path).map(|entry| entry.counts.clone()).unwrap_or_default()
    }

    /// Removes the counters of a child that no longer exists.
    #[cfg(any(test, feature = "full"))]
    pub(in crate::record) fn forget(&mut self, path: &str) {
        self.0.remove(path);
    }
}

impl ChildTally {
    fn note_exit(&mut self, fact: &FactLine, why: Restarted) {
        self.last_exit = Some(why);
        self.exited = fact.generation;
    }

    /// Counts the restart that follows `generation`. It counts once, however many decisions lead to
    /// it.
    fn count_restart(&mut self, generation: u64, why: Restarted) {
        let generation = generation.max(self.exited);
        if self.due.is_none() || generation > self.restarted {
            *self.counts.restarts.entry(why).or_default() += 1;
        }
        self.restarted = generation;
        self.due = Some(why);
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
            fact(0, 3, "ended")
                .with("exit_signal", 9)
                .with("error", "killed by the kernel: out of memory"),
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
        // The wall clock jumps, as it does when a host gets the time from the network after
        // booting.
        tally.count(&fact(1000, 3, "starting"), Time(1000));
        tally.count(&fact(1_795_224_000_000, 3, "ready"), Time(3500));
        assert_eq!(tally.counts("t/a").ready_ms, Some(2500));
        tally.count(&fact(0, 4, "starting"), Time(4000));
        tally.count(&fact(0, 3, "ready"), Time(4100));
        assert_eq!(tally.counts("t/a").ready_ms, None);
    }
}
