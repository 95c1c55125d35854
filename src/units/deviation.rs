//! What plain units cannot say: the named deviations. Each is listed in `docs/reference/unit-deviations.md` and has a test that shows it.

use std::fmt::{self, Display};

use super::release::Release;

/// A difference between a tree and its native units.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Deviation {
    /// A stop by hand follows `PartOf=` too.
    StopTakesAlong,
    /// systemd keeps no word of a person: what was stopped starts with its supervisor.
    StopDoesNotLast,
    /// A start follows `Wants=`, whether what is started runs or not.
    StartReachesBelow,
    /// What is parked is not remembered longer than its supervisor runs.
    ParkingDoesNotLast,
    /// systemd restarts with the group before anybody has counted.
    ParkingRestartsTheGroup,
    /// A parked child is one that was not started, which ends nothing.
    ParkingIsNoEnd,
    /// systemd stops each unit in its own time.
    NoDeadline,
    /// systemd knows one machine.
    NoFailover,
    /// A tree of units has no process that could end with a status.
    NoExitStatus,
    /// The meter's marks have no unit that waits for an instance.
    DelayIsFixed,
    /// systemd measures each command of a start and of a stop by itself, woodward all of them together.
    TimePerCommand,
    /// A service that may say `WATCHDOG=1` may say `READY=1` too.
    ReadyByItsOwnWord,
    /// `ExecStop=` is not executed for a service that hangs.
    NoStopCommandWhenSick,
    /// A unit has no woodward to inherit standard input and output from.
    Inherit,
    /// systemd appends to files and never rotates them.
    LogRotation,
    /// systemd makes a log file as root's, readable for all, and writes lines as they come.
    LogFile,
    /// journald's limit of lines grows with the room on its disk, and there is none for files.
    LogRate,
    /// What comes from an environment file can be read in the unit and over D-Bus.
    SecretInUnit,
    /// systemd does not number starts.
    NoGeneration,
    /// The manager of a user cannot change the user, raise priorities or give capabilities.
    UserManager,
    /// systemd hands over sockets of several units in any order.
    SocketOrder,
    /// A socket unit starts its service whoever has stopped it.
    SocketStarts,
    /// systemd lets files win over `Environment=`.
    FileWins,
    /// systemd gives each service variables of its own, whatever `pass_environment` says.
    OwnVariables,
    /// The name of an instance is one text, and there are no other arguments.
    OneArgument,
    /// With `KillMode=control-group` systemd asks what a dead main process has left behind, and waits for it.
    LeftoversAsked,
    /// A one-shot of systemd stays active with what its command has left behind.
    BackgroundLives,
}

/// A deviation at a place of the tree.
#[derive(Clone, Debug, PartialEq)]
pub struct Deviates {
    /// Its kind.
    pub deviation: Deviation,
    /// Path of the child.
    pub path: String,
    /// What it means there.
    pub text: String,
}

impl Deviation {
    /// All of them.
    pub const ALL: &[Deviation] = &[
        Deviation::StopTakesAlong,
        Deviation::StopDoesNotLast,
        Deviation::StartReachesBelow,
        Deviation::ParkingDoesNotLast,
        Deviation::ParkingRestartsTheGroup,
        Deviation::ParkingIsNoEnd,
        Deviation::NoDeadline,
        Deviation::NoFailover,
        Deviation::NoExitStatus,
        Deviation::DelayIsFixed,
        Deviation::TimePerCommand,
        Deviation::ReadyByItsOwnWord,
        Deviation::NoStopCommandWhenSick,
        Deviation::Inherit,
        Deviation::LogRotation,
        Deviation::LogFile,
        Deviation::LogRate,
        Deviation::SecretInUnit,
        Deviation::NoGeneration,
        Deviation::UserManager,
        Deviation::SocketOrder,
        Deviation::SocketStarts,
        Deviation::FileWins,
        Deviation::OwnVariables,
        Deviation::OneArgument,
        Deviation::LeftoversAsked,
        Deviation::BackgroundLives,
    ];

    /// The word for it on the command line and in reports.
    pub fn name(self) -> &'static str {
        match self {
            Deviation::StopTakesAlong => "stop-takes-along",
            Deviation::StopDoesNotLast => "stop-does-not-last",
            Deviation::StartReachesBelow => "start-reaches-below",
            Deviation::ParkingDoesNotLast => "parking-does-not-last",
            Deviation::ParkingRestartsTheGroup => "parking-restarts-the-group",
            Deviation::ParkingIsNoEnd => "parking-is-no-end",
            Deviation::NoDeadline => "no-deadline",
            Deviation::NoFailover => "no-failover",
            Deviation::NoExitStatus => "no-exit-status",
            Deviation::DelayIsFixed => "delay-is-fixed",
            Deviation::TimePerCommand => "time-per-command",
            Deviation::ReadyByItsOwnWord => "ready-by-its-own-word",
            Deviation::NoStopCommandWhenSick => "no-stop-command-when-sick",
            Deviation::Inherit => "inherit",
            Deviation::LogRotation => "log-rotation",
            Deviation::LogFile => "log-file",
            Deviation::LogRate => "log-rate",
            Deviation::SecretInUnit => "secret-in-unit",
            Deviation::NoGeneration => "no-generation",
            Deviation::UserManager => "user-manager",
            Deviation::SocketOrder => "socket-order",
            Deviation::SocketStarts => "socket-starts",
            Deviation::FileWins => "file-wins",
            Deviation::OwnVariables => "own-variables",
            Deviation::OneArgument => "one-argument",
            Deviation::LeftoversAsked => "leftovers-asked",
            Deviation::BackgroundLives => "background-lives",
        }
    }

    /// The one of this name.
    pub fn named(name: &str) -> Option<Deviation> {
        Deviation::ALL.iter().copied().find(|deviation| deviation.name() == name)
    }

    /// What it is, in one sentence.
    pub fn means(self) -> &'static str {
        match self {
            Deviation::StopTakesAlong => {
                "Manually stopping a service also stops the services that would restart with it."
            }
            Deviation::StopDoesNotLast => {
                "A manually stopped child starts again when a supervisor above it restarts."
            }
            Deviation::StartReachesBelow => {
                "Manually starting a running supervisor also starts its stopped children."
            }
            Deviation::ParkingDoesNotLast => {
                "A parked child starts again when a supervisor above it restarts."
            }
            Deviation::ParkingRestartsTheGroup => {
                "The crash that parks a child still restarts the rest of its restart group once."
            }
            Deviation::ParkingIsNoEnd => "A parked child does not count as exited for auto_shutdown.",
            Deviation::NoDeadline => "A supervisor's shutdown timeout is not enforced on its children.",
            Deviation::NoFailover => "A tree that gives up does not move to another node.",
            Deviation::NoExitStatus => "The exit status of an essential service is not passed on.",
            Deviation::DelayIsFixed => "Template instances restart without backoff.",
            Deviation::TimePerCommand => {
                "The start or stop timeout applies to each command separately, not to their total."
            }
            Deviation::ReadyByItsOwnWord => {
                "A service with a watchdog becomes ready on READY=1, regardless of its readiness probe."
            }
            Deviation::NoStopCommandWhenSick => {
                "An unhealthy service receives the stop signal without its stop command being run."
            }
            Deviation::Inherit => {
                "Standard input and output cannot be inherited. /dev/null and the journal are used instead."
            }
            Deviation::LogRotation => "Log files are not rotated.",
            Deviation::LogFile => "Log files get systemd's owner and mode, and their lines have no prefix.",
            Deviation::LogRate => {
                "journald scales the rate limit with its free disk space, and does not apply it to files."
            }
            Deviation::SecretInUnit => "Values from an environment_file are copied into the unit.",
            Deviation::NoGeneration => "WOODWARD_GENERATION is not set.",
            Deviation::UserManager => {
                "A user's systemd instance cannot change the user, raise priorities or grant capabilities."
            }
            Deviation::SocketOrder => "Several sockets are passed in no particular order.",
            Deviation::SocketStarts => {
                "The sockets of a manually stopped service stay open, and a connection starts the service."
            }
            Deviation::FileWins => {
                "An environment file that was missing at generation time overrides `environment`."
            }
            Deviation::OwnVariables => {
                "systemd sets a few environment variables of its own for each service."
            }
            Deviation::OneArgument => "A template instance can have only one argument.",
            Deviation::LeftoversAsked => {
                "Processes left by a dead main process are signaled and waited for, not killed at once."
            }
            Deviation::BackgroundLives => "Processes that a one-shot leaves in the background keep running.",
        }
    }

    /// Whether it changes only what a person does by hand: what the tree does by itself is as it is written.
    pub fn by_hand(self) -> bool {
        matches!(
            self,
            Deviation::StopTakesAlong
                | Deviation::StopDoesNotLast
                | Deviation::StartReachesBelow
                | Deviation::SocketStarts
        )
    }

    /// Whether `auto` minds it: the tree would lose something that its file asks for. What is left, by hand or not, is a
    /// detail that hurts nobody.
    pub fn is_heavy(self) -> bool {
        matches!(
            self,
            Deviation::ParkingIsNoEnd
                | Deviation::NoFailover
                | Deviation::NoStopCommandWhenSick
                | Deviation::LogRotation
                | Deviation::LogFile
                | Deviation::SecretInUnit
                | Deviation::UserManager
                | Deviation::FileWins
                | Deviation::OneArgument
                | Deviation::BackgroundLives
        )
    }

    /// The first release without it, if there is one.
    pub fn until(self) -> Option<Release> {
        None
    }
}

impl Display for Deviation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
