//! Counts that only grow: how often each child was restarted, and why; and how long its last start took.
//!
//! Facts in memory are bounded and a history is long, so what is to be counted is counted as it happens. It begins anew
//! with each daemon, as every counter of a process does.

use std::collections::{BTreeMap, HashMap};

use serde::{Deserialize, Serialize};
use woodward_engine::Time;

use super::fact::FactLine;
use super::kinds::FactKind;

/// Why a child was restarted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Restarted {
    /// It exited.
    Exit,
    /// A signal that woodward did not send.
    Signal,
    /// The kernel killed it, or a process of it, for its memory.
    OutOfMemory,
    /// Its health check failed.
    Unhealthy,
    /// It was not ready in time, or could not be started.
    StartFailed,
    /// The strategy of its supervisor restarts it with a sibling.
    Sibling,
    /// A changed tree file.
    Apply,
    /// A person.
    Manual,
}

impl Restarted {
    /// As it is written in JSON and in labels.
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

/// The counts of one child.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Counts {
    /// Restarts by reason.
    pub restarts: BTreeMap<Restarted, u64>,
    /// From the start of its last generation that became ready until it was, milliseconds.
    pub ready_ms: Option<u64>,
}

/// The counts of all children, boxed: a table has room for twice as many.
#[derive(Debug, Default)]
pub(super) struct Tally(HashMap<Box<str>, Box<Entry>>);

#[derive(Debug, Default)]
struct Entry {
    counts: Counts,
    /// How its last generation ended.
    end: Option<Restarted>,
    /// Which generation was started last, and when by the clock that nobody sets.
    started: Option<(u64, Time)>,
}

impl Tally {
    /// Counts a fact that happens now, if it is to be counted.
    pub(super) fn count(&mut self, fact: &FactLine, now: Time) {
        let kind = fact.kind();
        if !matches!(
            kind,
            FactKind::Starting
                | FactKind::Ready
                | FactKind::Ended
                | FactKind::Sick
                | FactKind::StartFailed
                | FactKind::Restart
                | FactKind::DraggedAlong
                | FactKind::RestartedByApply
        ) {
            return;
        }
        let entry = self.0.entry(fact.path.as_str().into()).or_default();
        let why = match kind {
            FactKind::Starting => {
                entry.started = Some((fact.generation, now));
                return;
            }
            FactKind::Ready => {
                let start = entry.started.filter(|(generation, _)| *generation == fact.generation);
                entry.counts.ready_ms = start.map(|(_, at)| now.since(at).as_millis() as u64);
                return;
            }
            FactKind::Ended | FactKind::StartFailed => {
                entry.end = Some(end(fact));
                return;
            }
            // The restart is decided before the process has exited.
            FactKind::Sick => {
                entry.end = Some(Restarted::Unhealthy);
                return;
            }
            FactKind::DraggedAlong => Restarted::Sibling,
            FactKind::RestartedByApply => Restarted::Apply,
            _ if fact.number("count") == Some(0) => Restarted::Manual,
            _ => entry.end.unwrap_or(Restarted::Exit),
        };
        *entry.counts.restarts.entry(why).or_default() += 1;
    }

    /// The counts of `path`.
    pub(super) fn of(&self, path: &str) -> Counts {
        self.0.get(path).map(|entry| entry.counts.clone()).unwrap_or_default()
    }

    /// The child is no more.
    pub(super) fn forget(&mut self, path: &str) {
        self.0.remove(path);
    }
}

fn end(fact: &FactLine) -> Restarted {
    let out_of_memory = fact.word("error").is_some_and(|error| error.contains("out of memory"));
    match fact.word("reason") {
        _ if out_of_memory => Restarted::OutOfMemory,
        _ if fact.is(FactKind::StartFailed) => Restarted::StartFailed,
        Some("sick") => Restarted::Unhealthy,
        Some("not_ready") => Restarted::StartFailed,
        _ if fact.number("exit_signal").is_some() => Restarted::Signal,
        _ => Restarted::Exit,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fact(at: u64, generation: u64, kind: &str) -> FactLine {
        FactLine::note(at, 1, "t/a", generation, kind, String::new())
    }

    #[test]
    fn restarts_are_counted_by_what_led_to_them() {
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
        assert_eq!(tally.of("t/a").restarts, all.into_iter().map(|why| (why, 1)).collect());
        tally.forget("t/a");
        assert_eq!(tally.of("t/a"), Counts::default());
    }

    #[test]
    fn the_time_to_readiness_is_that_of_the_same_generation_whatever_the_clock_is_set_to() {
        let mut tally = Tally::default();
        // The first moments of a host whose clock comes from the network.
        tally.count(&fact(1000, 3, "starting"), Time(1000));
        tally.count(&fact(1_795_224_000_000, 3, "ready"), Time(3500));
        assert_eq!(tally.of("t/a").ready_ms, Some(2500));
        tally.count(&fact(0, 4, "starting"), Time(4000));
        tally.count(&fact(0, 3, "ready"), Time(4100));
        assert_eq!(tally.of("t/a").ready_ms, None);
    }
}
