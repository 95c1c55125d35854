//! The plan: a tree file after it has been read, checked and expanded. A plan is immutable and does
//! not refer back to the file.

pub mod accounts;
pub mod background;
mod busy;
mod child_path;
pub mod command_line;
pub mod container;
pub mod credentials;
pub mod cut;
pub mod diff;
pub mod external;
pub mod failing;
pub mod failover;
pub mod files;
pub(crate) mod instance;
pub mod mounts;
pub mod outline;
pub mod patience;
pub mod probe_options;
pub mod programs;
pub mod resources;
pub mod sandbox;
pub mod schedule;
pub mod scheduling;
#[cfg(feature = "full")]
pub mod site;
pub mod sockets;
pub mod step_environment;
pub mod supervisord;
pub mod together;

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use woodward_engine::spec;

pub use busy::Busy;
pub use child_path::ChildPath;
pub use failover::Failover;
#[cfg(feature = "full")]
pub use instance::argument_names;
pub use instance::for_each_string;
pub use instance::instantiate;
pub use resources::Resources;
pub use sandbox::Sandbox;
pub use sockets::{Address, Listen};

/// A tree that is ready to be run, simulated or printed.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The specification that the engine supervises.
    pub tree: spec::Tree,
    /// The services, indexed by [`woodward_engine::Key`]. Templates are included.
    pub workers: Vec<WorkerPlan>,
    /// The supervisors, starting with the root. Each comes before its children.
    pub supervisors: Vec<SupervisorPlan>,
    /// The children that are in the file but not in the tree, each with the reason.
    pub left_out: Vec<LeftOut>,
    /// The failover settings, if the tree is a failover group that woodward's cluster places on a
    /// node. The daemon refuses to run only a subtree of such a tree.
    pub failover: Option<Failover>,
    /// The failover settings, if Pacemaker places the tree. woodward then runs it like any other
    /// tree.
    pub pacemaker: Option<Failover>,
    /// The commands that run before a new version of the tree is applied. Each must succeed.
    pub before_apply: Vec<Vec<String>>,
    /// The secret values in the environment that the plan was read with. They must never be shown.
    pub secrets: Vec<String>,
    /// The values that `${env.NAME}` has supplied, if the tree was read for units.
    pub environment_values: Vec<String>,
    /// The path of the subtree that the plan is restricted to, or `None` for the whole tree.
    pub at: Option<String>,
    /// A hash of the text of all the tree's files and of the digests in `files`, or 0 if it has no
    /// files.
    pub version: u64,
}

impl Plan {
    /// Returns the paths of the one-shots that are parked when their command fails, because their
    /// table does not ask for retries.
    #[doc(hidden)]
    pub fn oneshots_without_retries(&self) -> Vec<String> {
        let children = outline::children_by_path(&self.tree);
        let runs_once = |child: &spec::Child| matches!(&child.kind, spec::Kind::Worker(worker) if worker.runs_once());
        let paths = self.workers.iter().map(|worker| &worker.path);
        paths
            .filter(|path| children.get(*path).is_some_and(|child| runs_once(child)))
            .cloned()
            .collect()
    }

    /// Returns whether `[failover]` has `failsafe`. Programs can build a [`Plan`] and a
    /// [`Failover`] only by listing all fields, so neither can gain one for it.
    #[cfg(feature = "full")]
    pub fn is_failsafe(&self) -> bool {
        self.failover.is_some() && self.workers.iter().any(|worker| worker.failsafe)
    }

    /// Sets [`WorkerPlan::bound`] for every service, according to whether the tree is a failover
    /// group.
    pub(crate) fn bind_to_keeper(&mut self) {
        let bound = match &self.failover {
            None => Bound::No,
            Some(failover) if failover.isolate => Bound::Namespace,
            Some(_) => Bound::Keeper,
        };
        let is_clustered = self.failover.is_some() || self.pacemaker.is_some();
        for worker in &mut self.workers {
            if let Some(schedule) = &mut worker.schedule
                && is_clustered
            {
                // All nodes must agree on the due times.
                Arc::make_mut(schedule).spread_by("", &worker.path);
            }
            worker.bound = match bound {
                // A container has its own PID namespace, and `contain` makes sure that it dies with
                // the keeper.
                Bound::Namespace if worker.container.is_some() => Bound::Keeper,
                // A mount in a namespace of its own would be invisible to the services.
                Bound::Namespace if worker.mount.is_some() => Bound::Keeper,
                _ => bound,
            };
        }
    }

    /// Returns the name that identifies this plan on a host: the tree's ID, or the path of the
    /// subtree.
    pub fn name(&self) -> &str {
        self.at.as_deref().unwrap_or(&self.tree.id)
    }
}

/// The properties of a supervisor that the engine does not need.
#[derive(Clone, Debug)]
pub struct SupervisorPlan {
    /// The full path.
    pub path: String,
    /// The `description` from the tree file.
    pub description: Option<String>,
}

/// A child that is in the file but not in the tree.
#[derive(Clone, Debug)]
pub struct LeftOut {
    /// The full path that the child would have had.
    pub path: String,
    /// The condition that excludes it, such as `cdb = "xml"` or `enabled = false`.
    pub reason: String,
}

/// Everything that is needed to run one service. Variables, inheritance and environment files are
/// already resolved.
///
/// The hidden fields have internal types, and only a tree file sets them.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct WorkerPlan {
    // The name and the kind.
    /// The full path. For a template, it is the supervisor's path followed by the template's ID.
    pub path: String,
    /// The `description` from the tree file.
    pub description: Option<String>,
    /// The URL of the instructions for operators.
    pub runbook: Option<String>,
    /// Whether the service is a one-shot.
    pub oneshot: bool,
    /// Whether an apply runs this one-shot before it changes anything else.
    pub apply_first: bool,
    /// When the one-shot runs, if it is a scheduled job.
    #[doc(hidden)]
    pub schedule: Option<Arc<crate::plan::schedule::Schedule>>,
    /// Whether this is a task inside a program that embeds woodward. A task has no process and no
    /// command, and cannot be defined in a tree file.
    pub task: bool,
    /// The settings of an external child, which has no process and no command.
    #[doc(hidden)]
    pub external: Option<Box<external::External>>,
    /// The systemd unit that this service controls. `command` is then a proxy for the unit; see
    /// `tree/service/unit.rs`.
    pub unit: Option<String>,
    /// The mount point, if the child is a file system. `command` is then a proxy for it, and the
    /// first `after_stop` hook unmounts it.
    pub mount: Option<PathBuf>,
    /// Whether any child of the tree has `mount`.
    pub tree_has_mounts: bool,
    /// The container that the service runs in. `command` is then the wrapper that runs it; see
    /// [`container`].
    #[doc(hidden)]
    pub container: Option<Arc<container::Container>>,
    /// Whether `container` has no `engine`, and both podman and docker could run it.
    pub is_engine_ambiguous: bool,

    // The process and its environment.
    /// The program and its arguments. In a template, they still contain `${arg.name}`.
    pub command: Vec<String>,
    /// The command for every start after the first one in this run of the tree.
    pub command_on_restart: Option<Vec<String>>,
    /// The files and directories that the service is made of, sorted by path.
    #[doc(hidden)]
    pub files: Vec<files::NamedPath>,
    /// The user, groups and process attributes.
    pub identity: Identity,
    /// The working directory, or `None` for that of woodward.
    pub working_directory: Option<PathBuf>,
    /// Whether `working_directory` is the default. It is then entered before the user and the
    /// sandbox apply, as if the service had inherited it.
    pub has_default_directory: bool,
    /// The directory of the root tree file, if the service's relative paths begin there.
    pub tree_directory: Option<Arc<std::path::Path>>,
    /// The directories that are created before each start, owned by the service's user.
    pub directories: Vec<PathBuf>,
    /// The source of standard input.
    #[doc(hidden)]
    pub stdin: Stdin,
    /// The console, if the service runs on a pseudo-terminal. It replaces `stdin` and
    /// `separate_errors`.
    #[doc(hidden)]
    pub console: Option<Box<Console>>,
    /// The complete environment, sorted by name, including the variables that `pass_environment`
    /// selects. Services with equal environments share one allocation.
    pub environment: Arc<Vec<(String, String)>>,

    // Hooks.
    /// The commands that run before the start. Each must succeed.
    pub before_start: Vec<Vec<String>>,
    /// The commands that run once the service is ready. Each must succeed.
    pub after_ready: Vec<Vec<String>>,
    /// The commands that run after the service has exited. Their failures are only reported.
    pub after_stop: Vec<Vec<String>>,
    /// The command that collects evidence from the service when it is hung.
    #[doc(hidden)]
    pub before_kill: Option<Box<BeforeKill>>,
    /// How the service reports that planned operations must not interrupt it.
    #[doc(hidden)]
    pub busy: Option<Box<Busy>>,

    // Output and credentials.
    /// The destination of the service's output.
    pub output: Output,
    /// Whether standard error has its own pipe, so that each line can be attributed to its stream.
    pub separate_errors: bool,
    /// The ownership and format of the log file, if `output` is a file.
    #[doc(hidden)]
    pub log_file: LogFile,
    /// Whether [`Output::Inherit`] passes lines through unchanged, without a prefix.
    pub raw_output: bool,
    /// The destination of standard error, if it differs from that of standard output.
    #[doc(hidden)]
    pub error_output: Option<Box<ErrorOutput>>,
    /// The files that the service receives in `$CREDENTIALS_DIRECTORY`, each as its name there and
    /// its source.
    pub credentials: Vec<(String, PathBuf)>,
    /// The rate limit for output. Excess lines are dropped and counted.
    #[doc(hidden)]
    pub log_rate_limit: Option<RateLimit>,
    /// Whether the service waits even for a destination that accepts nothing.
    pub log_waits: bool,
    /// Whether the service never waits for a slow destination, and loses output instead.
    pub log_drops: bool,
    /// The further properties of a program of a `supervisord.conf` that runs without an import.
    #[doc(hidden)]
    pub supervisord: Option<Arc<supervisord::Program>>,

    // Readiness, restrictions and sockets.
    /// The readiness probe. Its timeouts are in the engine's specification.
    pub ready: Option<Probe>,
    /// The cgroup resource limits.
    pub resources: Resources,
    /// The sandbox restrictions.
    pub sandbox: Sandbox,
    /// The listening sockets that the service receives, in the order of their file descriptors.
    #[doc(hidden)]
    pub listen: Vec<Listen>,
    /// Whether the process is started only when a client connects.
    pub lazy: bool,
    /// For a `lazy` service, the exit statuses other than 0 after which it waits for the next
    /// connection.
    #[doc(hidden)]
    pub calm_ends: Vec<spec::Status>,

    // Stopping, health checks and reloading.
    /// How the service is stopped.
    pub stop: Stop,
    /// How long the service may take to exit after a successful stop command, before it gets the
    /// stop signal.
    pub stop_wait: Option<Duration>,
    /// The health check.
    pub health: Option<Health>,
    /// Further settings of `ready` and `health`, if any is set.
    #[doc(hidden)]
    pub probe_options: Option<Box<probe_options::ProbeOptions>>,
    /// How `woodward reload` makes the service reread its configuration.
    #[doc(hidden)]
    pub reload: Option<Reload>,

    // The sources of `environment`.
    /// The names, never the values, of the variables that came from an `environment_file`.
    pub secret_names: Vec<String>,
    /// The environment files in the order in which they are read, including optional ones that do
    /// not exist.
    #[doc(hidden)]
    pub environment_files: Vec<EnvironmentFile>,
    /// Why an environment file was refused, such as for another account's link. Every start then
    /// fails.
    pub environment_refusal: Option<String>,
    /// How `environment` was built, if a one-shot of the tree may write one of the files. Those
    /// one-shots have it too.
    #[doc(hidden)]
    pub step_environment: Option<Arc<step_environment::StepEnvironment>>,
    /// Which of woodward's own variables are passed on. They are already included in
    /// `environment`.
    #[doc(hidden)]
    pub passes: Passes,

    // Failover.
    /// Whether the service's failover group has `failsafe`, so that it can keep running without
    /// etcd.
    pub failsafe: bool,
    /// Whether the service is killed when the keeper dies.
    #[doc(hidden)]
    pub bound: Bound,
}

/// Returns whether `command` is `woodward guard lock`, also behind `env` or in a shell.
pub fn is_guard_lock(command: &[String]) -> bool {
    command.windows(2).any(|pair| pair == ["guard", "lock"])
        || command.iter().any(|script| script.contains(" guard lock "))
}

impl WorkerPlan {
    /// Returns whether an orderly stop also signals the processes that the main process leaves,
    /// such as the application behind `npm start`. A container or a unit is stopped by its own
    /// manager. The programs of a supervisord.conf keep the behaviour of supervisord.
    #[doc(hidden)]
    pub fn signals_leftovers(&self) -> bool {
        self.stop.kill == KillMode::Mixed
            && self.container.is_none()
            && self.unit.is_none()
            && self.supervisord.is_none()
    }

    /// Returns the working directory, unless it is the default.
    #[doc(hidden)]
    pub fn written_directory(&self) -> Option<&PathBuf> {
        self.working_directory.as_ref().filter(|_| !self.has_default_directory)
    }

    /// Returns the mode of the `directories` that are created on a disk. It is `None` for a
    /// container, whose directories belong to woodward's user and must stay open to the image's.
    /// The owner keeps all rights, because a umask such as 0117 is meant for files.
    #[doc(hidden)]
    pub fn directory_mode(&self) -> Option<u32> {
        let mode = self.identity.umask.map_or(0o750, |umask| 0o700 | (0o055 & !umask));
        self.container.is_none().then_some(mode)
    }

    /// Returns whether a run lasts until the process group of the main process has finished. The
    /// processes of a container or a unit are not in that group.
    #[doc(hidden)]
    pub fn awaits_process_group(&self) -> bool {
        self.oneshot
            && self.kill_mode() != KillMode::Process
            && self.container.is_none()
            && self.unit.is_none()
    }

    /// Returns the keys that are typed to stop the service.
    #[doc(hidden)]
    pub fn stop_input(&self) -> Option<&str> {
        self.console.as_ref()?.stop_input.as_deref()
    }

    /// Returns what happens if the destination of the output is too slow.
    #[doc(hidden)]
    pub fn log_overflow(&self) -> Overflow {
        if self.log_waits {
            Overflow::Wait
        } else if self.log_drops {
            Overflow::Drop
        } else {
            Overflow::Auto
        }
    }

    /// Returns whether both plans handle their output in the same way.
    pub fn writes_like(&self, other: &WorkerPlan) -> bool {
        self.output == other.output
            && self.log_file == other.log_file
            && self.error_output == other.error_output
            && self.separate_errors == other.separate_errors
            && self.raw_output == other.raw_output
            && self.log_rate_limit == other.log_rate_limit
            && self.log_overflow() == other.log_overflow()
            && self.supervisord == other.supervisord
    }

    /// Returns the destination of standard output and, if it has its own, that of standard error.
    #[doc(hidden)]
    pub fn outputs(&self) -> impl Iterator<Item = &Output> {
        std::iter::once(&self.output).chain(self.error_output.as_ref().map(|errors| &errors.output))
    }

    /// Returns the places where the service keeps data: its `directories`, its working directory,
    /// and the directories of its log files.
    #[cfg(feature = "full")]
    #[doc(hidden)]
    pub fn data_directories(&self) -> impl Iterator<Item = &std::path::Path> {
        let logs = self.outputs().filter_map(|output| match output {
            Output::File { file, .. }
                if !file.starts_with("/dev") && !file.starts_with("/proc") =>
            {
                file.parent()
            }
            _ => None,
        });

        self.directories.iter().chain(&self.working_directory).map(PathBuf::as_path).chain(logs)
    }

    /// If standard error has its own destination, returns a copy of the plan whose output keys
    /// describe that destination.
    #[doc(hidden)]
    pub fn with_error_output(&self) -> Option<WorkerPlan> {
        let ErrorOutput { output, log_file, raw } = self.error_output.as_deref()?.clone();
        Some(WorkerPlan { output, log_file, raw_output: raw, ..self.clone() })
    }
}

/// Whether a service's processes are killed when the keeper dies.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Bound {
    /// The service outlives the keeper and needs no lease.
    #[default]
    No,
    /// The service belongs to a failover group. It starts only while the group's lease is valid,
    /// and the kernel kills it when the keeper dies.
    Keeper,
    /// Like `Keeper`, and all of its descendants are killed too, even detached ones
    /// (`isolate = "pid"`).
    Namespace,
}

/// An environment file of a service.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EnvironmentFile {
    /// The path of the file, which need not exist yet.
    pub path: PathBuf,
    /// Whether the file is optional.
    pub may_miss: bool,
    /// Whether the file existed when the tree was read.
    pub there: bool,
    /// Whether the file has no escapes or expansions, so that every parser of such files reads the
    /// same values.
    pub plain: bool,
    /// The variables in the file that an `environment` table overrides with a different value.
    pub overridden: Vec<String>,
}

/// Which of woodward's own environment variables a service receives.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Passes {
    /// All variables.
    #[default]
    All,
    /// Only `PATH`, the locale and `TZ`. This is the default for a service with another user.
    Basic,
    /// No variables.
    None,
    /// Only the named variables.
    Names(Vec<String>),
}

/// The credentials and attributes that are set on a process before it executes. The cgroup limits
/// are in [`Resources`].
#[derive(Clone, Debug, Default, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Identity {
    /// The user, as a name or UID.
    pub user: Option<String>,
    /// The group, as a name or GID. The default is the user's primary group.
    pub group: Option<String>,
    /// The supplementary groups, as names or GIDs.
    pub supplementary_groups: Vec<String>,
    /// The file mode creation mask.
    pub umask: Option<u32>,
    /// The nice value, from -20 to 19.
    pub nice: Option<i32>,
    /// The OOM score adjustment, from -1000 to 1000.
    pub oom_score_adjust: Option<i32>,
    /// The `setrlimit(2)` limits as (resource, soft, hard). `u64::MAX` means no limit.
    pub limits: Vec<(Resource, u64, u64)>,
    /// The CPUs on which the process may run, in ascending order. If it is empty, they are those
    /// of woodward.
    pub cpu_affinity: Vec<usize>,
    /// The CPU scheduling policy and the I/O priority.
    #[doc(hidden)]
    pub scheduling: scheduling::Scheduling,
    /// Whether `user` sets no login variables, and has no effect at all if it names woodward's own
    /// user.
    #[doc(hidden)]
    pub skips_login: bool,
    /// The signals that the process starts with ignored, with bit n-1 for signal n. No key sets
    /// them.
    #[serde(skip)]
    #[doc(hidden)]
    pub ignored_signals: u64,
}

/// A resource that `setrlimit(2)` can limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, serde::Serialize, serde::Deserialize)]
#[allow(missing_docs, reason = "the names are those of the manual page")]
pub enum Resource {
    As,
    Core,
    Cpu,
    Data,
    Fsize,
    Locks,
    Memlock,
    Msgqueue,
    Nice,
    Nofile,
    Nproc,
    Rss,
    Rtprio,
    Rttime,
    Sigpending,
    Stack,
}

/// A command that collects evidence from a hung service before it is stopped or killed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BeforeKill {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// How long the command may run.
    pub within: std::time::Duration,
}

/// The console of a service.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Console {
    /// The keys that are typed to stop the service, which are `stop.input` in a tree file.
    pub(crate) stop_input: Option<String>,
}

/// Standard input of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stdin {
    /// `/dev/null`.
    #[default]
    Null,
    /// A pipe that stays open, so that the service never reads end-of-file.
    Open,
    /// The standard input of woodward.
    Inherit,
}

/// The destination of a service's output.
#[derive(Clone, Debug, Default, PartialEq)]
pub enum Output {
    /// The systemd journal if it is available, and otherwise woodward's standard error.
    #[default]
    Auto,
    /// The systemd journal.
    Journal,
    /// The standard output of woodward, with the service's path before each line.
    Inherit,
    /// The output is discarded without being captured.
    Null,
    /// A log file, optionally rotated.
    File {
        /// The path of the file.
        file: PathBuf,
        /// The size in bytes at which the file is rotated, or `None` to never rotate it.
        max_size: Option<u64>,
        /// The number of rotated files to keep.
        keep: u32,
    },
}

/// The destination of a service's standard error. [`Output::Inherit`] means the standard error of
/// woodward here.
#[derive(Clone, Debug, PartialEq)]
pub struct ErrorOutput {
    /// Where the lines go.
    pub output: Output,
    /// The ownership and format of the log file, if `output` is a file.
    pub log_file: LogFile,
    /// Whether [`Output::Inherit`] passes lines through unchanged.
    pub raw: bool,
}

/// The ownership, permissions and line prefix of a service's log file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LogFile {
    /// The owner of the file. The default is the user that woodward runs as.
    pub user: Option<String>,
    /// The group of the file. The default is the service's group.
    pub group: Option<String>,
    /// The mode of the file. The default is 0640.
    pub mode: Option<u32>,
    /// The prefix of each line.
    pub stamp: Stamp,
    /// Whether a file that already exists keeps its owner, group and mode.
    pub preserve: bool,
}

/// The key `log_overflow`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Overflow {
    /// The service waits, unless the destination has accepted nothing for `flush_within`.
    Auto,
    /// The service never waits.
    Drop,
    /// The service waits without a limit.
    Wait,
}

/// The prefix of each line in a log file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Stamp {
    /// No prefix.
    #[default]
    None,
    /// The time at which the line was written, in RFC 3339 with milliseconds and UTC offset.
    Time,
    /// The name of the stream: `stdout` or `stderr`.
    Stream,
    /// The time, followed by the stream.
    Both,
}

impl Stamp {
    /// Returns the value of the `stamp` key in a tree file.
    pub fn name(self) -> &'static str {
        match self {
            Stamp::None => "none",
            Stamp::Time => "time",
            Stamp::Stream => "stream",
            Stamp::Both => "both",
        }
    }

    /// Returns whether the prefix includes the name of the stream.
    pub fn has_stream(self) -> bool {
        matches!(self, Stamp::Stream | Stamp::Both)
    }
}

/// A limit on the rate of output lines.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct RateLimit {
    /// The number of lines allowed per interval.
    pub lines: u32,
    /// The length of the interval.
    pub per: Duration,
}

/// A probe that tests whether a service is ready or healthy.
#[derive(Clone, Debug, PartialEq)]
pub enum Probe {
    /// The service sends `READY=1` to `NOTIFY_SOCKET`.
    Notify,
    /// The service writes a newline to this file descriptor.
    Fd(i32),
    /// A TCP connection to this `host:port` is accepted.
    Tcp(String),
    /// A connection to this unix socket is accepted.
    Unix(PathBuf),
    /// An HTTP GET returns `status`, or any 2xx or 3xx status if none is given.
    Http {
        /// The URL, of the form `http://host:port/path`. With the features `full` and `tls`, it can
        /// begin with `https://`.
        url: String,
        /// The required status code.
        status: Option<u16>,
    },
    /// This command exits with status 0.
    Exec(Vec<String>),
    /// A line of output contains this text.
    Log(String),
    /// A file has been written since the service started.
    File {
        /// The path of the file.
        path: PathBuf,
        /// Text that the file must also contain.
        contains: Option<String>,
    },
    /// The CORBA object at this `corbaloc::host:port/key` exists.
    Corbaloc(String),
}

/// The prefix that marks a probe command as a check closure of the embedding program, as in
/// `@ping`.
pub const CHECK_PREFIX: char = '@';

impl Probe {
    /// Returns the name of the check closure that the probe calls, without its prefix.
    #[doc(hidden)]
    pub fn closure(&self) -> Option<&str> {
        let Probe::Exec(command) = self else { return None };
        command.first()?.strip_prefix(CHECK_PREFIX)
    }

    /// Returns whether the probe can be repeated, giving the same result as long as nothing
    /// changes.
    pub fn repeats(&self) -> bool {
        match self {
            Probe::Tcp(_)
            | Probe::Unix(_)
            | Probe::Http { .. }
            | Probe::Exec(_)
            | Probe::Corbaloc(_) => true,
            Probe::Notify | Probe::Fd(_) | Probe::Log(_) | Probe::File { .. } => false,
        }
    }
}

/// The health check of a service, which runs once the service is ready.
#[derive(Clone, Debug, PartialEq)]
pub struct Health {
    /// The test to perform.
    pub check: Check,
    /// The interval from the start of one check to the start of the next. A watchdog does not use
    /// it.
    pub every: Duration,
    /// The timeout of one check.
    pub timeout: Duration,
    /// The number of consecutive failures after which the service is unhealthy.
    pub misses: u32,
    /// The delay between readiness and the first check.
    pub start_after: Duration,
}

#[cfg(feature = "full")]
impl Health {
    /// Returns the probe, if the check is one.
    #[doc(hidden)]
    pub fn probe(&self) -> Option<&Probe> {
        match &self.check {
            Check::Probe(probe) => Some(probe),
            Check::Fresh { .. } | Check::Watchdog(_) => None,
        }
    }
}

/// The test that a health check performs.
#[derive(Clone, Debug, PartialEq)]
pub enum Check {
    /// A repeatable probe succeeds.
    Probe(Probe),
    /// A file has been written recently.
    Fresh {
        /// The path of the file.
        path: PathBuf,
        /// The maximum time since the last write.
        max_age: Duration,
    },
    /// The service sends `WATCHDOG=1` at least this often. woodward does not probe it.
    Watchdog(Duration),
}

/// How to make a service reread its configuration.
#[derive(Clone, Debug, PartialEq)]
pub enum Reload {
    /// Send this signal to the main process.
    Signal(i32),
    /// Run this command.
    Command(Vec<String>),
}

/// How a service is stopped.
#[derive(Clone, Debug, PartialEq)]
pub struct Stop {
    /// A command to run first. The signal is sent if processes remain when it exits.
    pub command: Option<Vec<String>>,
    /// The number of the stop signal.
    pub signal: i32,
    /// Which processes receive the signal.
    pub kill: KillMode,
}

impl Default for Stop {
    fn default() -> Self {
        Stop { command: None, signal: 15, kill: KillMode::Mixed }
    }
}

/// Which processes receive the stop signal and SIGKILL, and which ones are waited for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub enum KillMode {
    /// The stop signal goes to the main process, and SIGKILL later goes to all processes.
    #[default]
    Mixed,
    /// Both signals go to all processes.
    Group,
    /// Both signals go only to the main process. Other processes are never waited for.
    Process,
}
