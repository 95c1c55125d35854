//! The named deviations: behaviour of a tree that its units cannot reproduce. `woodward help
//! NAME` and `docs/reference/unit-deviations.md` show these rows.

use std::fmt::{self, Display};

/// How much attention a deviation gets, in the order of a report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Weight {
    /// `auto` avoids it.
    Major,
    /// Every report lists it.
    Notable,
    /// Only `--all-deviations` lists it, because it is harmless or most trees have it.
    Common,
}

/// The section of the reference that lists a deviation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topic {
    /// The units lose something that the tree file asks for.
    Major,
    /// The units do what the tree file asks for, but in another way.
    Minor,
    /// A process has other surroundings.
    Environment,
    /// The difference shows only if a program behaves in a certain way.
    Programs,
    /// `systemctl` does something else than woodward's command.
    Operations,
}

/// Each row has the cause as its comment, and then the name, the weight, the topic, the effect and
/// any further advice.
macro_rules! deviations {
    ($(
        $(#[$doc:meta])*
        $variant:ident = $name:literal, $weight:ident, $topic:ident, $effect:literal $(, $advice:literal)?;
    )*) => {
        /// A difference between a tree and its units.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum Deviation {
            $($(#[$doc])* $variant,)*
        }

        impl Deviation {
            /// All deviations.
            pub const ALL: &[Deviation] = &[$(Deviation::$variant,)*];

            /// Returns the name used on the command line, in reports and in manifests.
            pub const fn name(self) -> &'static str {
                match self {
                    $(Deviation::$variant => $name,)*
                }
            }

            /// Returns the usual weight. An occurrence may have another one.
            pub fn weight(self) -> Weight {
                match self {
                    $(Deviation::$variant => Weight::$weight,)*
                }
            }

            /// Returns the section of the reference.
            pub fn topic(self) -> Topic {
                match self {
                    $(Deviation::$variant => Topic::$topic,)*
                }
            }

            /// Returns how the units behave, as a clause that can follow the name in a report.
            pub const fn effect(self) -> &'static str {
                match self {
                    $(Deviation::$variant => $effect,)*
                }
            }

            /// Returns the sentences that the help adds to the effect. Most deviations have none.
            pub fn advice(self) -> &'static str {
                match self {
                    $(Deviation::$variant => concat!("" $(, $advice)?),)*
                }
            }
        }
    };
}

deviations! {
    /// A manual stop also propagates through `PartOf=`.
    StopTakesAlong = "stop-takes-along", Notable, Operations,
        "manually stopping a service also stops the services that would restart with it";
    /// systemd does not remember a manual stop, so the child starts again with its supervisor.
    StopDoesNotLast = "stop-does-not-last", Notable, Operations,
        "a manually stopped child starts again when a supervisor above it restarts or the host \
         boots, unless it is disabled in an installed tree";
    /// A start follows `Wants=` even if the started unit is already running.
    StartReachesBelow = "start-reaches-below", Common, Operations,
        "manually starting a running supervisor also starts its stopped children, but may leave \
         parked services further below it down";
    /// A child stays parked only as long as its supervisor runs.
    ParkingDoesNotLast = "parking-does-not-last", Notable, Minor,
        "a parked child starts again when a supervisor above it restarts";
    /// systemd restarts the restart group before the crash has been counted.
    ParkingRestartsTheGroup = "parking-restarts-the-group", Notable, Minor,
        "the crash that parks a child (ends its automatic restarts) still restarts the rest of \
         its restart group once, and its retries do not";
    /// Parking a child only refuses its start, which does not trigger `auto_shutdown`.
    ParkingIsNoEnd = "parking-is-no-end", Major, Major,
        "a parked child does not count as exited for auto_shutdown";
    /// systemd has a stop timeout for each unit, but none for a whole subtree.
    NoDeadline = "no-deadline", Notable, Minor,
        "a supervisor's shutdown timeout is not enforced on its children";
    /// systemd manages only one host.
    NoFailover = "no-failover", Major, Major,
        "a tree that gives up does not move to another node";
    /// A tree of units has no process that could return an exit status.
    NoExitStatus = "no-exit-status", Notable, Minor,
        "the exit status of an essential service is not passed on";
    /// Template instances restart without backoff.
    DelayIsFixed = "delay-is-fixed", Notable, Minor,
        "template instances restart without backoff";
    /// systemd times each command of a start or stop separately, whereas woodward times their
    /// total.
    TimePerCommand = "time-per-command", Common, Minor,
        "the start or stop timeout applies to each command separately, not to their total";
    /// A service that is allowed to send `WATCHDOG=1` can also send `READY=1`.
    ReadyByItsOwnWord = "ready-by-its-own-word", Notable, Minor,
        "a service with a watchdog becomes ready on READY=1, regardless of its readiness probe";
    /// `ExecStop=` is not executed for a service that hangs, and `woodward ready` cannot always
    /// take its place.
    NoStopCommandWhenSick = "no-stop-command-when-sick", Major, Major,
        "an unhealthy service with `health.watchdog` or `stop.kill = \"group\"` receives the \
         stop signal without its stop command being run";
    /// A unit has no woodward process from which to inherit standard input and output.
    Inherit = "inherit", Notable, Minor,
        "standard input and output cannot be inherited",
        "/dev/null and the journal are used instead.";
    /// systemd appends to files and never rotates them.
    LogRotation = "log-rotation", Major, Major,
        "log files are not rotated";
    /// Lines are written without a prefix, and the service itself creates a log file in its
    /// `directories`.
    LogFile = "log-file", Major, Major,
        "lines in log files have no prefix, and a log file in the service's `directories` \
         belongs to the service";
    /// journald scales its rate limit with the free disk space, and files have no rate limit.
    LogRate = "log-rate", Notable, Minor,
        "journald allows more lines than `log_rate_limit` when more disk space is free",
        "The limit does not apply to log files.";
    /// Values from an environment file, or secret headers of a probe, can be read in the unit and
    /// over D-Bus.
    SecretInUnit = "secret-in-unit", Major, Major,
        "values from an environment_file, or secret headers of a probe, are copied into the unit",
        "A secret in a command, or one that the tree file itself gives to a variable, is \
         reported in every mode. That neither changes the mode nor fails `--strict`.";
    /// systemd does not number starts.
    NoGeneration = "no-generation", Notable, Minor,
        "WOODWARD_GENERATION is not set";
    /// A user manager cannot change the user, raise priorities or grant capabilities.
    UserManager = "user-manager", Major, Major,
        "a user's systemd instance cannot change the user, raise priorities or grant \
         capabilities";
    /// systemd passes the sockets of several socket units in no particular order.
    SocketOrder = "socket-order", Notable, Minor,
        "if a service has several sockets, they are passed in no particular order";
    /// A socket unit starts its service even after a manual stop.
    SocketStarts = "socket-starts", Notable, Operations,
        "stopping a service that has no process, such as an idle `lazy` one, leaves its sockets \
         open, and a connection starts it";
    /// systemd sets some variables for each service, regardless of `pass_environment`.
    OwnVariables = "own-variables", Common, Minor,
        "systemd sets a few environment variables of its own for each service";
    /// An instance name is a single string, so an instance has only one argument.
    OneArgument = "one-argument", Major, Major,
        "a template instance can have only one argument";
    /// With `KillMode=control-group`, systemd sends the stop signal to the processes left by a dead
    /// main process, and waits for them.
    LeftoversAsked = "leftovers-asked", Common, Minor,
        "processes that remain after the main process exits receive the stop signal and get time \
         to exit, instead of being killed at once";
    /// In systemd, the background processes of a finished one-shot keep running.
    BackgroundLives = "background-lives", Major, Major,
        "processes that a one-shot leaves in the background keep running",
        "woodward judges this from the command, so choose `--mode` yourself if it is wrong.";
    /// systemd has no terminal to which an operator could attach.
    NoConsole = "no-console", Major, Major,
        "the service has no terminal, and stop.input is not typed",
        "A program that exits at the end of its input, such as the shell of an EPICS IOC, needs \
         `stdin = \"open\"` in place of `console` and `stop.input`.";
    /// systemd runs no command before it kills a hung service.
    NoBeforeKill = "no-before-kill", Major, Major,
        "no command collects evidence before a hung service is killed";
    /// Timers have their own rules for daylight saving, missed runs and overlapping runs.
    TimerRules = "timer-rules", Notable, Minor,
        "a scheduled job follows systemd's rules for daylight saving and for missed and \
         overlapping runs";
    /// A timer cannot stop the previous run.
    TimerCannotReplace = "timer-cannot-replace", Major, Major,
        "a scheduled job that is due waits for its previous run instead of replacing it";
    /// The journal's socket cannot be opened again as `/dev/stdout`, and a configuration file may
    /// ask for that.
    NoDevStdout = "no-dev-stdout", Common, Programs,
        "a program cannot open /dev/stdout or /dev/stderr, unless its command or environment \
         names that path",
        "If only a configuration file names the path, name it in any variable too.";
    /// systemd judges the exit status of a service even if it stopped the service itself.
    FailedAfterStop = "failed-after-stop", Common, Programs,
        "a service that exits with an error status when it is stopped is marked as failed",
        "That does not apply to 128 plus the stop signal, such as the 143 of a Java program. Add \
         any other status to `success_exit_status`.";
    /// systemd does not remember that a temporary one-shot has failed.
    FailedOneShotRunsAgain = "failed-oneshot-runs-again", Notable, Programs,
        "a temporary one-shot that has failed runs again when a supervisor above it restarts";
    /// woodward passes over a parked child when its restart group restarts, and the units do not.
    WaitsForParked = "waits-for-parked", Common, Programs,
        "the later siblings of a child that was parked after a failed start stay down, even when \
         their restart group restarts";
    /// `units apply` restarts all changed units in one transaction.
    NoApplyFirst = "no-apply-first", Major, Major,
        "a one-shot with `apply_first` runs after the changed services have stopped, and its \
         failure does not prevent the change";
    /// A log file in the service's `directories` is opened with the service's privileges.
    LogOpenedByService = "log-opened-by-service", Notable, Programs,
        "the service opens a log file in its `directories` itself, and cannot start if its user \
         may not write that file";
    /// systemd has no probe that delays a stop.
    NoBusy = "no-busy", Major, Major,
        "systemd stops and restarts a service without waiting while it is busy, and never runs \
         `busy.drain` or `busy.resume`";
    /// Under `one_for_all`, the units cannot blame a crash on a dependency.
    DependentsCount = "dependents-count", Notable, Major,
        "under `one_for_all`, a child that exits while a dependency is down counts toward the \
         restart limit";
    /// A `transient` anchor that fails during its start does not fail the start of its parent.
    TransientStaysDown = "transient-stays-down", Notable, Major,
        "a `transient` supervisor that gives up during its start stays down, and its parent does \
         not treat that as a failed start",
        "`auto` gives the parent a supervised unit.";
    /// systemd does not refuse a restart whose dependency is down.
    RestartStopsFirst = "restart-stops-first", Notable, Operations,
        "while a dependency is down, systemctl restart stops the service before it fails; \
         woodward would refuse",
        "The service is left waiting.";
    /// Under `one_for_all`, a start job succeeds although its service could not be set up.
    SetupFailureSucceeds = "setup-failure-succeeds", Notable, Operations,
        "under `one_for_all`, systemctl start exits with 0 if a service's user or directory is \
         missing; check with woodward is-up",
        "The same applies to a missing credential. The service is parked, and `systemctl \
         --failed` lists its retry unit.";
    /// Without a daemon, only the failure of a unit can cause an alert.
    FewerAlerts = "fewer-alerts", Common, Programs,
        "alerts report only parked services, failed jobs or mounts, and supervisors that stay \
         down after giving up",
        "A health check with `action = \"report\"` shows only in `woodward status` and the \
         metrics.";
    /// A start job ends when its own unit is ready.
    StartDoesNotWait = "start-does-not-wait", Common, Operations,
        "systemctl start returns as soon as the unit itself is ready; to wait for more, use \
         woodward is-up --wait",
        "It does not wait for the children of a supervisor, or notice a crash just after the \
         start.";
    /// With `KillMode=mixed`, only the main process gets the stop signal.
    LeftoversKilled = "leftovers-killed", Common, Programs,
        "processes that a main process leaves during a stop are killed without the stop signal; \
         behind a launcher such as npm, set `stop.kill = \"group\"`";
    /// systemd does not wait for the process group of a job or one-shot.
    RunEndsEarly = "run-ends-early", Common, Programs,
        "a job or one-shot has succeeded as soon as its main process has",
        "Nothing waits for its process group, and systemd stops the rest of a job at once. Make \
         the command wait for its processes.";
    /// systemd has its own rules for the exit statuses of hooks.
    HookRules = "hook-rules", Common, Programs,
        "hooks follow systemd's rules for exit statuses and for when `after_stop` runs",
        "`success_exit_status`, and 128 plus the stop signal, apply to hooks too. The \
         `after_stop` hooks of a successful one-shot run when its unit stops.";
    /// The units cannot tell why a one-shot has failed.
    OneShotRules = "oneshot-rules", Common, Programs,
        "a one-shot without `restart` or `limit` is parked after any failure, even if its \
         command has not run; a one-shot waits for an earlier service that has failed to start, \
         also in a manual start",
        "`restart_force_exit_status` does not repeat the one-shot, and it waits for no other \
         earlier service.";
    /// A socket unit is open or closed at other times than the sockets of the keeper.
    SocketsWhileDown = "sockets-while-down", Common, Programs,
        "while a service waits or has failed its trial, its sockets may be open where woodward \
         closes them, or the reverse",
        "Clients are queued while a service waits for its first start. They are refused while \
         its supervisor waits, and after it has failed an apply or a manual start.";
    /// The units learn of the outage of a dependency only from its restart.
    LateBlame = "late-blame", Common, Programs,
        "the first crash within 10 minutes after the restart of a dependency is not counted, \
         even if a signal has caused it; a running dependency that fails its health check holds \
         back no start";
    /// The units wait at most a minute for some dependencies.
    WeakerAfter = "weaker-after", Notable, Programs,
        "the `after` of a running supervisor, or a one-shot that is due to run again, delays a \
         restart by at most a minute; woodward would wait",
        "If that matters, use `--mode supervised`.";
    /// `After=` has no time limit, so it cannot order a service against an external child.
    OptionalUnordered = "optional-unordered", Notable, Programs,
        "`optional_after` does not order a service against an external child or the services \
         that wait for one, because systemd would wait for ever; woodward waits up to a minute",
        "The same applies to a supervised unit that waits for an external child. Two services \
         that both wait for it keep their order.";
    /// Children with `restart_with` restart in transactions of their own.
    FollowerRules = "follower-rules", Common, Programs,
        "children with `restart_with` follow their dependency in transactions of their own, so \
         systemctl does not wait for them";
    /// `units apply` restarts every running unit that has changed.
    ApplyRestartsTemporary = "apply-restarts-temporary", Common, Operations,
        "units apply restarts a running `temporary` service that has changed",
        "`woodward apply` leaves it running until its next start.";
    /// systemd starts a service in `/`, or in the home directory.
    WorkingDirectory = "working-directory", Notable, Environment,
        "a service without a `working_directory` runs in `/` if its `user` cannot enter the \
         directory of the tree file",
        "If that file is in the `trees` directory, the service always runs in `/`, or in the \
         home directory with `--user-scope`.";
    /// A unit inherits nothing from the shell that has installed it.
    NotInherited = "not-inherited", Common, Environment,
        "the umask, limits and variables that the tree does not set are systemd's, so a system \
         service without a `user` has no `HOME`";
    /// In a unit, `harden` has further restrictions.
    HardenExtras = "harden-extras", Notable, Environment,
        "in a system unit, `harden` has further restrictions",
        "They forbid sockets other than Unix, IP and netlink, new namespaces, real-time \
         scheduling, setuid files, 16-bit emulation, and changes of the hostname or personality. \
         They also hide other users' processes. To allow packet sockets, for example, add a \
         drop-in with `RestrictAddressFamilies=AF_PACKET`.";
}

/// An occurrence of a deviation at one child of the tree.
#[derive(Clone, Debug, PartialEq)]
pub struct Deviates {
    /// The kind of deviation.
    pub deviation: Deviation,
    /// The path of the affected child.
    pub path: String,
    /// The effect on this child.
    pub text: String,
}

impl Deviation {
    /// Returns the deviation with this name.
    pub fn named(name: &str) -> Option<Deviation> {
        Deviation::ALL.iter().copied().find(|deviation| deviation.name() == name)
    }

    /// Returns whether the deviation shows only if a program or an operator behaves in a way that
    /// the tree file does not reveal. It is reported, but does not fail `--strict`.
    pub(crate) fn depends_on_program(self) -> bool {
        matches!(
            self,
            Deviation::NoDevStdout
                | Deviation::FailedAfterStop
                | Deviation::FailedOneShotRunsAgain
                | Deviation::WaitsForParked
                | Deviation::LogOpenedByService
                | Deviation::SocketStarts
        )
    }
}

impl Display for Deviation {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}
