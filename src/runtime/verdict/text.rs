//! Puts verdicts into words.

use std::fmt::{self, Display, Formatter};

use woodward_host::record::format::span;
use woodward_host::record::view::State;

use super::{Awaited, Shortfall, Unmet};
use crate::verdict::waiting::{describe, in_parentheses, next_change};

impl Display for Awaited {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        match self {
            Awaited::Change(child) => f.write_str(&next_change(child)),
            Awaited::Idle(child) => {
                write!(f, "{}, which is {}", child.path, child.delay().unwrap_or_default())
            }
            Awaited::Uptime { path, required } => {
                write!(f, "{path} to stay up for {}", span(*required))
            }
            Awaited::Request => f.write_str("the operation to finish"),
        }
    }
}

impl Unmet {
    /// Returns the generation of `cause` whose output explains the failure.
    pub fn generation(&self) -> u64 {
        match self.shortfall {
            Shortfall::ShortRun { generation, .. } | Shortfall::Crashed { generation } => {
                generation
            }
            Shortfall::Down | Shortfall::NotReplaced => self.cause.generation,
        }
    }

    /// Describes the present state, in a message that is about the path `subject`.
    pub fn describe(&self, subject: &str) -> String {
        let Unmet { child, cause, .. } = self;
        let path = &child.path;

        match self.shortfall {
            Shortfall::NotReplaced => format!("{path} still runs the previous configuration"),
            Shortfall::ShortRun { required, .. } => {
                format!(
                    "{path} did not stay up for {}{}",
                    span(required),
                    in_parentheses(child.reason.as_deref())
                )
            }
            Shortfall::Crashed { .. } => {
                format!("{path} crashed after its start{}", in_parentheses(child.reason.as_deref()))
            }
            Shortfall::Down if *path == cause.path => describe(cause),
            Shortfall::Down if path == subject && child.state == State::Waiting => {
                format!("its dependency {}", describe(cause))
            }
            Shortfall::Down => format!("{path} cannot start because {}", describe(cause)),
        }
    }

    /// Describes the failure in words that are still true after a rollback.
    pub fn history(&self) -> String {
        let Unmet { child, cause, .. } = self;
        match (self.shortfall, cause.state, &cause.reason) {
            (Shortfall::NotReplaced, ..) => format!("{} was not restarted", child.path),
            (Shortfall::ShortRun { .. } | Shortfall::Crashed { .. }, ..) => self.describe(""),
            (_, State::Parked | State::Backoff, Some(reason)) => {
                format!("{} failed ({reason})", cause.path)
            }
            _ => format!("{} did not start because {}", child.path, describe(cause)),
        }
    }

    /// Returns the command that helps.
    pub fn hint(&self) -> String {
        let path = &self.cause.path;
        match (self.cause.state, &self.held) {
            (State::Parked, _) => {
                format!("find the cause with woodward why {path}, then run woodward start {path}")
            }
            (State::Stopped, Some(held)) if self.child.state == State::Stopped => {
                format!("woodward release {held}")
            }
            (State::Stopped, _) => format!("woodward start {path}"),
            _ => format!("woodward why {path}"),
        }
    }
}
