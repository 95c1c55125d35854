//! The commands that act on a child.

use std::fmt;

use serde::{Deserialize, Serialize};

/// A command that acts on a child. Its name is the same on the command line, in the API and in
/// messages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Command {
    #[default]
    Start,
    Stop,
    Restart,
    Hold,
    Release,
    Signal,
    Reload,
}

impl Command {
    pub(crate) const ALL: [Command; 7] = [
        Command::Start,
        Command::Stop,
        Command::Restart,
        Command::Hold,
        Command::Release,
        Command::Signal,
        Command::Reload,
    ];

    pub fn named(name: &str) -> Option<Command> {
        Command::ALL.into_iter().find(|command| command.name() == name)
    }

    pub fn name(self) -> &'static str {
        match self {
            Command::Start => "start",
            Command::Stop => "stop",
            Command::Restart => "restart",
            Command::Hold => "hold",
            Command::Release => "release",
            Command::Signal => "signal",
            Command::Reload => "reload",
        }
    }

    /// Returns whether the command stops processes, and therefore waits for busy services.
    pub(crate) fn interrupts(self) -> bool {
        matches!(self, Command::Stop | Command::Restart)
    }

    /// Returns whether the command starts processes.
    pub fn starts(self) -> bool {
        matches!(self, Command::Start | Command::Restart)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
