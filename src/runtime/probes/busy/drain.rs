//! The pure state machine that decides when one process is drained and resumed. It reads no clock.
//!
//! * One command runs at a time, so a slow `drain` cannot undo the `resume` after it.
//! * A command that failed or was cut off may have had its effect, so it is followed like one that
//!   succeeded.
//! * A failed command is repeated for as long as its effect is wanted.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use woodward_engine::Time;

/// The delay before a failed command is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Command {
    Drain,
    Resume,
}

#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Drain {
    /// The process accepts work.
    #[default]
    Working,
    Running {
        command: Command,
        is_retry: bool,
    },
    Failed {
        command: Command,
        retry_at: Time,
    },
    Drained {
        since: Time,
    },
    /// The previous daemon exited without knowing whether the process accepts work.
    Unknown,
}

/// What the next daemon needs to resume a process.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SavedDrain {
    /// Whether the latest command was a `drain` that succeeded.
    pub is_complete: bool,
    /// The `resume` command, which an apply may remove from the plan while it is still needed.
    pub resume: Option<Vec<String>>,
    pub resume_error: Option<String>,
    /// Its dependencies that an operation has stopped. It is resumed only when they are up again.
    pub dependencies: BTreeSet<String>,
}

impl Drain {
    pub fn restored(is_complete: bool) -> Drain {
        if is_complete { Drain::Drained { since: Time(0) } } else { Drain::Unknown }
    }

    /// Returns the command to start now. `is_wanted` is whether any operation wants the process
    /// drained.
    pub fn step(&mut self, now: Time, is_wanted: bool) -> Option<Command> {
        let needed = if is_wanted { Command::Drain } else { Command::Resume };
        let is_retry = match *self {
            Drain::Running { .. } => return None,
            Drain::Working if !is_wanted => return None,
            Drain::Drained { .. } if is_wanted => return None,
            Drain::Failed { command, retry_at } if command == needed && now < retry_at => {
                return None;
            }
            Drain::Failed { command, .. } => command == needed,
            _ => false,
        };

        *self = Drain::Running { command: needed, is_retry };
        Some(needed)
    }

    /// Takes the result of the running command, and returns that command.
    pub fn finish(&mut self, now: Time, has_succeeded: bool) -> Option<Command> {
        let Drain::Running { command, .. } = *self else { return None };

        *self = match command {
            _ if !has_succeeded => Drain::Failed { command, retry_at: now + RETRY_DELAY },
            Command::Drain => Drain::Drained { since: now },
            Command::Resume => Drain::Working,
        };
        Some(command)
    }

    /// Returns the time from which an idle answer counts, or `None` while the drain is still to
    /// come. After a failed drain, the service is watched like a service without `drain`.
    pub fn settled_at(self) -> Option<Time> {
        match self {
            Drain::Drained { since } => Some(since),
            Drain::Failed { command: Command::Drain, .. }
            | Drain::Running { command: Command::Drain, is_retry: true } => Some(Time(0)),
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_ends_up_as_wanted_after_any_order_of_events() {
        const KINDS: u32 = 7;
        const LENGTH: u32 = 6;

        for events in 0..KINDS.pow(LENGTH) {
            let mut drain = Drain::default();
            let mut now = Time(0);
            let mut running = None;
            let mut is_wanted = false;
            let mut is_drained = false;

            // In the end, time passes and commands succeed.
            for event in (0..LENGTH).map(|n| events / KINDS.pow(n) % KINDS).chain([1, 2, 2]) {
                // A command succeeds, fails or is cut off by a crash, with or without having had
                // its effect.
                if let Some(command) = running.take_if(|_| event >= 2).filter(|_| event % 2 == 0) {
                    is_drained = command == Command::Drain;
                }
                match event {
                    0 => is_wanted = !is_wanted,
                    1 => now = now + RETRY_DELAY,
                    2..=4 => _ = drain.finish(now, event == 2),
                    _ if drain == Drain::Working => {}
                    _ => drain = Drain::restored(matches!(drain, Drain::Drained { .. })),
                }

                if let Some(command) = drain.step(now, is_wanted) {
                    assert_eq!(
                        running.replace(command),
                        None,
                        "two commands run at once in {events}"
                    );
                }
            }
            assert_eq!((is_drained, running), (is_wanted, None), "{events}");
        }
    }
}
