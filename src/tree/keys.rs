//! The definition of every key of a tree file: its name, type, default and description. The reader, the hints
//! and the JSON schema all use these tables, so they cannot disagree.

/// The definition of one key.
#[derive(Clone, Copy, Debug)]
pub struct Key {
    /// The name of the key.
    pub name: &'static str,
    /// The type of the value.
    pub kind: Kind,
    /// The default as it would be written, or an empty string if there is none.
    pub default: &'static str,
    /// The description that editors show.
    pub about: &'static str,
}

/// The type of a key's value.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// An ID that matches `[A-Za-z0-9_.:@-]+`.
    Id,
    /// Any string.
    Text,
    /// A file system path.
    Path,
    /// A TCP address, such as `"127.0.0.1:8080"`.
    TcpAddress,
    /// A URL, such as `"http://127.0.0.1:8080/health"`.
    HttpAddress,
    /// A CORBA address, such as `"corbaloc::127.0.0.1:3000/Manager"`.
    Corbaloc,
    /// A boolean.
    Boolean,
    /// An integer in this range.
    Integer(i64, i64),
    /// A number in this range.
    Number(f64, f64),
    /// A duration, such as `"10s"`.
    Duration,
    /// A duration in whole seconds, at least one.
    Seconds,
    /// A duration or `"infinity"`.
    DurationOrInfinity,
    /// A duration, `"infinity"` or `"brutal_kill"`.
    Shutdown,
    /// A size, such as `"10M"`.
    Size,
    /// A size or `"infinity"`.
    SizeOrInfinity,
    /// A positive integer or `"infinity"`.
    CountOrInfinity,
    /// A percentage that may exceed 100, such as `"150%"`.
    Percent,
    /// A percentage from 0 to 100, such as `"50%"`.
    Share,
    /// An octal mode or mask, such as `"0022"`.
    Octal,
    /// A signal, such as `"SIGTERM"`.
    Signal,
    /// A list of exit codes and signals.
    Statuses,
    /// A user or group, as a name or a numeric ID.
    Account,
    /// A resource limit: one value, or `"soft:hard"`.
    Rlimit,
    /// One of these keywords.
    Choice(&'static [&'static str]),
    /// A list of strings.
    Strings,
    /// One string or a list of strings, such as paths.
    Paths,
    /// A command: a list of arguments, or one string that is split at whitespace.
    Command,
    /// One command, or a list of commands that are each a list.
    Commands,
    /// A table of environment variables.
    Environment,
    /// A table of tree variables.
    Vars,
    /// A boolean or a list of variable names.
    BooleanOrNames,
    /// A flag that can only be `true`.
    OnlyTrue,
    /// A table with these keys, or `false` to remove an inherited table.
    Table(Keys),
    /// A list of tables with these keys.
    Tables(Keys),
    /// A table with these keys, or a list of them.
    TableOrTables(Keys),
    /// One of these keywords, or a table with these keys.
    ChoiceOrTable(&'static [&'static str], Keys),
    /// A table with these keys, or a string as the value of its first key.
    TextOrTable(Keys),
    /// The table of `each = { x = ... }`.
    Each,
    /// The table of `only = { name = ... }`.
    Only,
    /// The list of `[[child]]` tables.
    Children,
    /// The `[defaults]` table.
    Defaults,
    /// The `[child.template]` table.
    Template,
}

const fn key(name: &'static str, kind: Kind, default: &'static str, about: &'static str) -> Key {
    Key { name, kind, default, about }
}

/// The values of `restart`.
pub const RESTART: &[&str] = &["permanent", "transient", "temporary"];
/// The values of `strategy`.
pub const STRATEGY: &[&str] = &["one_for_one", "one_for_all", "rest_for_one", "simple_one_for_one"];

/// The keys of every supervisor, including the root.
pub const SUPERVISOR: &[Key] = &[
    key(
        "id",
        Kind::Id,
        "",
        "The name used in paths such as shop/backend/api. May contain letters, digits and _ . : @ -",
    ),
    key("description", Kind::Text, "", "A description in free text."),
    key("strategy", Kind::Choice(STRATEGY), "one_for_one", "Which siblings also restart when a child exits."),
    key(
        "intensity",
        Kind::Integer(0, 1_000_000),
        "5",
        "Restart limit: the supervisor gives up after more than this many restarts within period.",
    ),
    key("period", Kind::Seconds, "10m", "The time window in which restarts are counted, in whole seconds."),
    key(
        "semantics",
        Kind::Choice(&["services", "otp"]),
        "services",
        "Which set of defaults applies. With otp, the limit is 1 restart in 5s, there is no backoff, and a failed first start is not retried.",
    ),
    key(
        "order",
        Kind::Choice(&["listed", "dependencies"]),
        "listed",
        "Start the children one by one as listed, or in parallel as far as `after` allows.",
    ),
    key(
        "initial_start",
        Kind::Choice(&["retry", "fail"]),
        "retry",
        "What happens when a child's first start fails: retry restarts the child as after a crash, and fail makes the supervisor fail.",
    ),
    key(
        "auto_shutdown",
        Kind::Choice(&["never", "any_significant", "all_significant"]),
        "never",
        "Whether the supervisor shuts down when any or all of its children with significant = true have exited normally.",
    ),
    key(
        "retry_after",
        Kind::Duration,
        "",
        "How long to wait before starting this supervisor again once it is parked (down and no longer restarted).",
    ),
    key(
        "environment",
        Kind::Environment,
        "",
        "Environment variables for every service below this supervisor.",
    ),
    key(
        "environment_file",
        Kind::Paths,
        "",
        "Files of environment variables for every service below this supervisor. A leading - marks a file as optional.",
    ),
    key("defaults", Kind::Defaults, "", "Default keys for every service below this supervisor."),
    key("child", Kind::Children, "", "The children, in start order."),
    key(
        "template",
        Kind::Template,
        "",
        "The service definition from which a simple_one_for_one supervisor creates its instances.",
    ),
];

/// The keys that only the root has.
pub const ROOT: &[Key] = &[
    key(
        "exhausted",
        Kind::Choice(&["exit", "park", "failover", "reboot"]),
        "exit",
        "What happens when the tree exceeds its restart limit. With [failover], the default is failover.",
    ),
    key("shutdown", Kind::DurationOrInfinity, "infinity", "Timeout for stopping the whole tree."),
    key("vars", Kind::Vars, "", "Variables that can be used as ${name} in every string below."),
    key(
        "before_apply",
        Kind::Commands,
        "",
        "Commands to run before an apply changes the running tree. A failure cancels the apply.",
    ),
    key(
        "before_move",
        Kind::Commands,
        "",
        "Commands to run on the current node before the tree moves to another. A failure cancels the move.",
    ),
    key(
        "failover",
        Kind::Table(&[FAILOVER]),
        "",
        "Which nodes may run the tree, and the rules for failover.",
    ),
];

/// The keys that only a nested supervisor has.
pub const INNER: &[Key] = &[
    key(
        "exhausted",
        Kind::Choice(&["escalate", "park"]),
        "escalate",
        "What happens when the supervisor exceeds its restart limit.",
    ),
    key("shutdown", Kind::Shutdown, "infinity", "Timeout for stopping the whole subtree."),
    key("include", Kind::Path, "", "Another tree file that defines this supervisor."),
    key("vars", Kind::Vars, "", "With include: values for the variables of the included file."),
    key("backoff", Kind::Table(&[BACKOFF]), "", "Backoff between restarts of the whole supervisor."),
];

/// The keys of every child, whether it is a supervisor or a service.
pub const CHILD: &[Key] = &[
    key("restart", Kind::Choice(RESTART), "permanent", "Restart type: which exits cause a restart."),
    key(
        "significant",
        Kind::Boolean,
        "false",
        "Whether a normal exit of this child can shut down its supervisor; see auto_shutdown.",
    ),
    key(
        "after",
        Kind::Strings,
        "",
        "Siblings that must be ready before this child starts. Applies when the supervisor has order = \"dependencies\".",
    ),
    key("each", Kind::Each, "", "Repeat this child: create one copy for each item in a list or range."),
    key("only", Kind::Only, "", "Include this child only if these variables have these values."),
    key("enabled", Kind::Boolean, "true", "If false, the child is left out of the tree."),
    key("autostart", Kind::Boolean, "true", "If false, the child stays down until an operator starts it."),
];

/// The keys that define a worker, which is any child that is not a supervisor. They are not inherited.
pub const WORKER: &[Key] = &[
    key(
        "id",
        Kind::Id,
        "",
        "The name used in paths such as shop/backend/api. May contain letters, digits and _ . : @ -",
    ),
    key("description", Kind::Text, "", "A description in free text."),
    key(
        "kind",
        Kind::Choice(&["service", "oneshot", "task", "external"]),
        "service",
        "A service keeps running, a one-shot does a job and exits, a task runs inside the program that embeds the tree, and an external child runs elsewhere and is only waited for and watched.",
    ),
    key(
        "lost_timeout",
        Kind::DurationOrInfinity,
        "infinity",
        "With ready.service: how long the state of the remote service may be unknown before that service counts as down.",
    ),
    key(
        "command",
        Kind::Command,
        "",
        "The program and its arguments: a list, or a string that is split into words with shell quoting. No shell is run. { split = \"...\" } splits the string after its variables are substituted.",
    ),
    key(
        "apply_first",
        Kind::Boolean,
        "",
        "Run this one-shot before an apply stops anything. A failure cancels the apply.",
    ),
    key(
        "command_on_restart",
        Kind::Command,
        "",
        "The command to use for restarts. Only the first start since the tree was started uses `command`.",
    ),
    key(
        "unit",
        Kind::Text,
        "",
        "An existing systemd service to supervise instead of a command. The unit must have Restart=no.",
    ),
    key("environment", Kind::Environment, "", "Environment variables of the service."),
    key(
        "environment_file",
        Kind::Paths,
        "",
        "Files of environment variables. A leading - marks a file as optional.",
    ),
    key("console", Kind::Boolean, "false", "Run the service on a pseudo-terminal, for woodward attach."),
    key(
        "schedule",
        Kind::TextOrTable(&[SCHEDULE]),
        "",
        "Run this one-shot on a schedule: a cron or systemd calendar expression, or a table.",
    ),
    key(
        "credentials",
        Kind::Environment,
        "",
        "Secrets that the service receives as files in $CREDENTIALS_DIRECTORY. Maps each name to the absolute path of the file that contains the secret.",
    ),
];

/// The keys that control how a service runs. `[defaults]` allows exactly these.
pub const INHERITED: &[Key] = &[
    key(
        "container",
        Kind::Table(&[CONTAINER]),
        "",
        "Run the service in a container. The command, if given, runs inside it.",
    ),
    key("restart", Kind::Choice(RESTART), "permanent", "Restart type: which exits cause a restart."),
    key(
        "shutdown",
        Kind::Shutdown,
        "5s",
        "Stop timeout: how long to wait after the stop signal before killing the service.",
    ),
    key(
        "significant",
        Kind::Boolean,
        "false",
        "Whether a normal exit of this child can shut down its supervisor; see auto_shutdown.",
    ),
    key("runtime_max", Kind::Duration, "", "The longest time a one-shot may run."),
    key("backoff", Kind::Table(&[BACKOFF]), "", "Delays between restarts. false disables backoff."),
    key(
        "limit",
        Kind::Table(&[LIMIT]),
        "",
        "A restart limit for this service alone, used instead of the supervisor's.",
    ),
    key(
        "success_exit_status",
        Kind::Statuses,
        "",
        "Exit codes and signals that count as a normal exit, in addition to 0.",
    ),
    key(
        "restart_prevent_exit_status",
        Kind::Statuses,
        "",
        "Exit codes and signals that park the service immediately: it stays down and is not restarted.",
    ),
    key(
        "restart_force_exit_status",
        Kind::Statuses,
        "",
        "Exit codes and signals that cause a restart regardless of the restart type.",
    ),
    key(
        "essential",
        Kind::Boolean,
        "false",
        "When this service exits and will not be restarted, the tree stops and woodward exits with the service's exit status.",
    ),
    key("user", Kind::Account, "", "The user to run as."),
    key("group", Kind::Account, "", "The group to run as. Default: the user's primary group."),
    key("supplementary_groups", Kind::Strings, "", "Additional groups."),
    key("umask", Kind::Octal, "", "File mode creation mask."),
    key("nice", Kind::Integer(-20, 19), "", "Scheduling priority."),
    key(
        "oom_score_adjust",
        Kind::Integer(-1000, 1000),
        "",
        "OOM score adjustment: a higher value makes the kernel more likely to kill the service when memory runs out.",
    ),
    key("limits", Kind::Table(&[LIMITS]), "", "Per-process resource limits, as in setrlimit(2)."),
    key(
        "working_directory",
        Kind::Path,
        "",
        "The working directory of the service. Default: woodward's working directory.",
    ),
    key(
        "directories",
        Kind::Strings,
        "",
        "Directories to create before each start, owned by the service's user.",
    ),
    key(
        "stdin",
        Kind::Choice(&["null", "open", "inherit"]),
        "null",
        "Standard input: null is /dev/null, open is an input that never reaches end of file, and inherit is woodward's own standard input.",
    ),
    key(
        "pass_environment",
        Kind::BooleanOrNames,
        "true",
        "Whether to pass woodward's own environment to the service, or a list of the variables to pass.",
    ),
    key("before_start", Kind::Commands, "", "Commands to run before the service starts. Each must succeed."),
    key("after_ready", Kind::Commands, "", "Commands to run after the service is ready. Each must succeed."),
    key(
        "before_kill",
        Kind::Table(&[BEFORE_KILL]),
        "",
        "A command that collects evidence from a hung service before it is stopped or killed.",
    ),
    key(
        "after_stop",
        Kind::Commands,
        "",
        "Commands to run after the service has stopped. Failures are reported.",
    ),
    key(
        "output",
        Kind::ChoiceOrTable(&["auto", "journal", "inherit", "raw", "null"], &[OUTPUT]),
        "auto",
        "Where the service's output goes.",
    ),
    key(
        "stderr",
        Kind::ChoiceOrTable(&["joined", "separate", "auto", "journal", "inherit", "raw", "null"], &[OUTPUT]),
        "joined",
        "Merge standard error with standard output in the order written, keep it as a separate stream, or give it its own destination.",
    ),
    key("log_rate_limit", Kind::Table(&[RATE]), "", "Output lines beyond this rate are dropped and counted."),
    key(
        "ready",
        Kind::Table(&[READY]),
        "",
        "Readiness probe. Without a probe, the service is ready once its program has been executed.",
    ),
    key(
        "health",
        Kind::Table(&[HEALTH]),
        "",
        "Health check (liveness probe). If it specifies no probe, the probe in `ready` is repeated.",
    ),
    key("stop", Kind::Table(&[STOP]), "", "How to stop the service."),
    key(
        "reload",
        Kind::Table(&[RELOAD]),
        "",
        "How to make the service reload its configuration: a signal or a command.",
    ),
    key(
        "listen",
        Kind::Tables(LISTEN),
        "",
        "Socket activation: listening sockets that stay open across restarts.",
    ),
    key(
        "memory_max",
        Kind::SizeOrInfinity,
        "",
        "Memory limit for all processes of the service. Above it, the kernel kills processes.",
    ),
    key("memory_high", Kind::SizeOrInfinity, "", "Memory use above which the service is throttled."),
    key(
        "cpu_weight",
        Kind::Integer(1, 10_000),
        "",
        "Relative share of CPU time under load. Other services have 100 by default.",
    ),
    key("cpu_quota", Kind::Percent, "", "CPU limit, in percent of one CPU: \"150%\"."),
    key("tasks_max", Kind::CountOrInfinity, "", "The maximum number of processes and threads."),
    key(
        "io_weight",
        Kind::Integer(1, 10_000),
        "",
        "Relative share of disk I/O under load. Other services have 100 by default.",
    ),
    key(
        "no_new_privileges",
        Kind::Boolean,
        "",
        "Prevent the service from gaining privileges by executing a program.",
    ),
    key(
        "capabilities",
        Kind::Strings,
        "",
        "The only capabilities the service has, such as \"CAP_NET_BIND_SERVICE\". [] means none.",
    ),
    key("private_tmp", Kind::Boolean, "", "Give the service its own /tmp and /var/tmp, empty at each start."),
    key("read_only_paths", Kind::Strings, "", "Paths below which the service cannot write."),
    key(
        "harden",
        Kind::Choice(&["strict"]),
        "",
        "A sandbox preset that includes a read-only system and few devices. See docs/reference/tree-files.md.",
    ),
];

/// Keys of `container`.
pub const CONTAINER: &[Key] = &[
    key("image", Kind::Text, "", "The name of the image."),
    key("rootfs", Kind::Path, "", "A directory with a root file system, used instead of an image."),
    key(
        "engine",
        Kind::Choice(&["podman", "docker", "crun", "runc"]),
        "",
        "The container runtime. Default: the first one installed of podman, docker, crun and runc. crun and runc support only rootfs.",
    ),
    key(
        "name",
        Kind::Text,
        "",
        "The container's name. Default: the service's path with dots instead of slashes, such as site.analysis.",
    ),
    key(
        "mounts",
        Kind::Strings,
        "",
        "Mounts, such as \"/srv/data:/data\". Append :ro for a read-only mount.",
    ),
    key(
        "ports",
        Kind::Strings,
        "",
        "Published ports. \"8080:80\" maps port 8080 of the host to port 80 of the container.",
    ),
    key(
        "network",
        Kind::Text,
        "",
        "host, none, or a network of the container runtime. Default: host, or the runtime's default if ports is set.",
    ),
    key("read_only", Kind::Boolean, "false", "Make the container's root file system read-only."),
    key(
        "options",
        Kind::Strings,
        "",
        "Additional options for podman run or docker run, such as \"--device=/dev/fuse\".",
    ),
];

/// Keys of `schedule`.
pub const SCHEDULE: &[Key] = &[
    key("at", Kind::Paths, "", "A cron or systemd calendar expression, or a list of them."),
    key("every", Kind::Duration, "", "A fixed interval between runs, used instead of `at`."),
    key(
        "zone",
        Kind::Text,
        "",
        "The time zone for `at`, such as \"America/Santiago\". Default: the host's time zone.",
    ),
    key("late", Kind::DurationOrInfinity, "1m", "How late a run may still start after its scheduled time."),
    key(
        "overlap",
        Kind::Choice(&["skip", "wait", "replace"]),
        "skip",
        "What happens when the job is due while its previous run is still going.",
    ),
    key(
        "spread",
        Kind::Duration,
        "",
        "Spread runs across hosts: each host delays every run by its own fixed offset, which is less than this duration.",
    ),
];

/// Keys of `backoff`.
pub const BACKOFF: &[Key] = &[
    key(
        "immediate",
        Kind::Integer(0, 1_000_000),
        "1",
        "The number of immediate restarts before the backoff delay applies.",
    ),
    key("first", Kind::Duration, "2s", "The first delay."),
    key(
        "factor",
        Kind::Number(1.0, 1000.0),
        "2",
        "The factor by which each delay is longer than the previous one.",
    ),
    key("max", Kind::Duration, "30s", "The longest delay."),
    key("jitter", Kind::Share, "10%", "The random variation of each delay, in either direction."),
    key(
        "reset_after",
        Kind::Duration,
        "",
        "Reset the backoff once the service has been ready for this long. Default: max.",
    ),
];

/// Keys of `limit`.
pub const LIMIT: &[Key] = &[
    key("intensity", Kind::Integer(0, 1_000_000), "5", "The most restarts allowed within period."),
    key("period", Kind::Seconds, "10m", "The time window in which restarts are counted, in whole seconds."),
    key(
        "exhausted",
        Kind::Choice(&["park", "escalate"]),
        "park",
        "What happens when the service exceeds this limit.",
    ),
    key("retry_after", Kind::Duration, "", "How long to wait before retrying the parked service."),
    key(
        "min_uptime",
        Kind::Duration,
        "",
        "Count only failed starts, and treat a run shorter than this as one. Failed starts are retried whatever the restart type. A longer run clears the count.",
    ),
];

/// The keys of one element of `listen`.
pub const LISTEN: Keys = &[&[
    key("name", Kind::Text, "", "The socket's name in LISTEN_FDNAMES. Default: the service's id."),
    key("stream", Kind::Text, "", "A TCP socket, as \"host:port\". The host is an address, localhost or *."),
    key("datagram", Kind::Text, "", "A UDP socket, as \"host:port\"."),
    key("unix", Kind::Path, "", "The path of a Unix stream socket."),
    key("mode", Kind::Octal, "0666", "With unix: the mode of the socket file."),
    key("user", Kind::Account, "", "With unix: the owner of the socket file. Default: woodward's user."),
    key("group", Kind::Account, "", "With unix: the group of the socket file."),
    key(
        "backlog",
        Kind::Integer(1, 65_535),
        "4096",
        "The maximum number of connections waiting to be accepted.",
    ),
    key("lazy", Kind::Boolean, "false", "Start the process on the first connection."),
]];

/// Keys of `limits`.
pub const LIMITS: &[Key] = &[
    key("as", Kind::Rlimit, "", "Address space, bytes."),
    key("core", Kind::Rlimit, "", "Core files, bytes."),
    key("cpu", Kind::Rlimit, "", "CPU time, seconds."),
    key("data", Kind::Rlimit, "", "Data segment, bytes."),
    key("fsize", Kind::Rlimit, "", "Files written, bytes."),
    key("locks", Kind::Rlimit, "", "File locks."),
    key("memlock", Kind::Rlimit, "", "Locked memory, bytes."),
    key("msgqueue", Kind::Rlimit, "", "Message queues, bytes."),
    key("nice", Kind::Rlimit, "", "The lowest nice value allowed, written as 20 minus that value."),
    key("nofile", Kind::Rlimit, "", "Open files."),
    key("nproc", Kind::Rlimit, "", "Processes of the user."),
    key("rss", Kind::Rlimit, "", "Resident memory, bytes."),
    key("rtprio", Kind::Rlimit, "", "Real-time priority."),
    key("rttime", Kind::Rlimit, "", "Real-time CPU time, microseconds."),
    key("sigpending", Kind::Rlimit, "", "Queued signals."),
    key("stack", Kind::Rlimit, "", "Stack, bytes."),
];

/// Keys of `output` as a table.
pub const OUTPUT: &[Key] = &[
    key("file", Kind::Path, "", "The path of the log file."),
    key("max_size", Kind::Size, "", "Rotate the file when it exceeds this size. Default: no rotation."),
    key("keep", Kind::Integer(0, 1000), "5", "The number of rotated files to keep."),
    key("user", Kind::Account, "", "The owner of the file. Default: woodward's user."),
    key("group", Kind::Account, "", "The group of the file. Default: the service's group."),
    key("mode", Kind::Octal, "0640", "The mode of the file."),
    key(
        "stamp",
        Kind::Choice(&["none", "time", "stream", "both"]),
        "none",
        "Prefix each line with the time, the name of the stream, both or nothing.",
    ),
];

/// Keys of `log_rate_limit`.
pub const RATE: &[Key] = &[
    key("lines", Kind::Integer(1, 1_000_000_000), "", "The number of lines allowed in each interval."),
    key("per", Kind::Duration, "1s", "The length of the interval."),
];

const HEADERS: Key = key(
    "headers",
    Kind::Environment,
    "",
    "With http: request headers, as names and values. Host also sets the name that the certificate must have.",
);
const CA_FILE: Key = key(
    "ca_file",
    Kind::Path,
    "",
    "With an https URL: a PEM file with the CA certificates to trust. Default: those of the system.",
);
const INSECURE_SKIP_VERIFY: Key =
    key("insecure_skip_verify", Kind::Boolean, "", "With an https URL: accept any server certificate.");

/// Keys of `ready`.
pub const READY: &[Key] = &[
    key("notify", Kind::OnlyTrue, "", "Ready when the service sends READY=1 to NOTIFY_SOCKET."),
    key("fd", Kind::Integer(3, 1023), "", "Ready when the service writes a newline to this file descriptor."),
    key("tcp", Kind::TcpAddress, "", "Ready when host:port accepts a connection."),
    key("unix", Kind::Path, "", "Ready when this Unix socket accepts a connection."),
    key(
        "http",
        Kind::HttpAddress,
        "",
        "Ready when a GET request returns 2xx or 3xx, or the code given in status.",
    ),
    key("status", Kind::Integer(100, 599), "", "With http: the required status code."),
    HEADERS,
    CA_FILE,
    INSECURE_SKIP_VERIFY,
    key("exec", Kind::Command, "", "Ready when this command exits with 0."),
    key("log", Kind::Text, "", "Ready when a line of output contains this text."),
    key("file", Kind::Path, "", "Ready when this file is written after the start."),
    key("contains", Kind::Text, "", "With file: text that the file must contain."),
    key("corbaloc", Kind::Corbaloc, "", "Ready when this CORBA object exists."),
    key(
        "service",
        Kind::Text,
        "",
        "For an external child: ready when the service with this path is ready on another host, as reported through etcd.",
    ),
    key(
        "within",
        Kind::DurationOrInfinity,
        "1m",
        "Start timeout: the start fails if the service is not ready within this time.",
    ),
    key(
        "settle",
        Kind::Duration,
        "0ms",
        "How long the probe must keep succeeding before the service is ready. Without a probe, how long the service must run.",
    ),
];

/// The keys of `ready` and `health` that select a probe. A table may have at most one, and it replaces any
/// inherited one. Every probe must be listed here. Otherwise an inherited probe would stay in the table and
/// could take precedence.
pub const PROBES: &[&str] =
    &["notify", "fd", "tcp", "unix", "http", "exec", "log", "file", "corbaloc", "service", "watchdog"];

/// The probes of `ready` that `health` can repeat. See [`Probe::repeats`](crate::plan::Probe::repeats).
pub const REPEATABLE_PROBES: &[&str] = &["tcp", "unix", "http", "exec", "corbaloc"];

/// The keys that apply only to one probe, each with that probe's key.
pub const PROBE_DETAILS: &[(&str, &str)] = &[
    ("status", "http"),
    ("headers", "http"),
    ("ca_file", "http"),
    ("insecure_skip_verify", "http"),
    ("contains", "file"),
    ("max_age", "file"),
];

/// Keys of `health`.
pub const HEALTH: &[Key] = &[
    key("tcp", Kind::TcpAddress, "", "Healthy if host:port accepts a connection."),
    key("unix", Kind::Path, "", "Healthy if this Unix socket accepts a connection."),
    key(
        "http",
        Kind::HttpAddress,
        "",
        "Healthy if a GET request returns 2xx or 3xx, or the code given in status.",
    ),
    key("status", Kind::Integer(100, 599), "", "With http: the required status code."),
    HEADERS,
    CA_FILE,
    INSECURE_SKIP_VERIFY,
    key("exec", Kind::Command, "", "Healthy if this command exits with 0."),
    key("corbaloc", Kind::Corbaloc, "", "Healthy if this CORBA object exists."),
    key("file", Kind::Path, "", "Healthy if this file is no older than max_age."),
    key("max_age", Kind::Duration, "", "With file: the maximum age of the file."),
    key(
        "watchdog",
        Kind::Duration,
        "",
        "Healthy if the service sends WATCHDOG=1 to NOTIFY_SOCKET at least this often.",
    ),
    key(
        "class",
        Kind::Choice(&["critical", "not_so_critical", "not_critical"]),
        "",
        "A preset for the check interval (`every`): critical is 20s, not_so_critical is 40s and not_critical is 60s.",
    ),
    key("every", Kind::Duration, "10s", "The interval between checks."),
    key(
        "retry_every",
        Kind::Duration,
        "",
        "A shorter interval between checks that applies after a failed check. Default: the same as every.",
    ),
    key("timeout", Kind::Duration, "3s", "The timeout for one check."),
    key(
        "misses",
        Kind::Integer(1, 1000),
        "3",
        "The number of consecutive failed checks that make the service unhealthy.",
    ),
    key("start_after", Kind::Duration, "0ms", "The delay before the first check."),
    key(
        "shutdown",
        Kind::Shutdown,
        "",
        "The stop timeout for an unhealthy service. Default: the service's `shutdown` timeout.",
    ),
];

/// Keys of `stop`.
pub const STOP: &[Key] = &[
    key(
        "command",
        Kind::Command,
        "",
        "A command that stops the service. Processes that remain when it returns receive the signal.",
    ),
    key(
        "input",
        Kind::Text,
        "",
        "Text to type into the console to stop the service. The stop signal is sent after half of the `shutdown` timeout.",
    ),
    key("signal", Kind::Signal, "SIGTERM", "The stop signal."),
    key(
        "kill",
        Kind::Choice(&["mixed", "group", "process"]),
        "mixed",
        "Which processes receive the signal, and which are waited for.",
    ),
];

/// Keys of `before_kill`.
pub(crate) const BEFORE_KILL: &[Key] = &[
    key(
        "command",
        Kind::Command,
        "",
        "The command to run, with MAINPID set. Its output is kept as an event.",
    ),
    key("within", Kind::Duration, "30s", "How long the command may run."),
];

/// Keys of `reload`.
pub const RELOAD: &[Key] = &[
    key("signal", Kind::Signal, "", "A signal to send to the main process."),
    key("command", Kind::Command, "", "A command to run, with MAINPID set. It must exit with 0."),
];

/// Keys of `[failover]`.
pub const FAILOVER: &[Key] = &[
    key(
        "engine",
        Kind::Choice(&["etcd", "pacemaker"]),
        "etcd",
        "The cluster backend. Its address is configured in the daemon's settings.",
    ),
    key("nodes", Kind::Strings, "", "The nodes that may run the tree, in order of preference."),
    key(
        "timing",
        Kind::ChoiceOrTable(&["fast", "normal", "calm"], &[TIMING]),
        "normal",
        "The timing profile: how soon a node without heartbeats counts as dead.",
    ),
    key(
        "address",
        Kind::Strings,
        "",
        "Virtual IP addresses that move with the tree, such as \"10.0.0.50/24 dev eth0\".",
    ),
    key(
        "failback",
        Kind::ChoiceOrTable(FAILBACK_MODES, &[FAILBACK]),
        "earned",
        "When the tree moves back to a preferred node.",
    ),
    key(
        "fencing",
        Kind::TableOrTables(&[FENCING]),
        "",
        "Fence agents that power off a dead node before another takes over.",
    ),
    key("with", Kind::Strings, "", "Failover groups that must run on the same node as this tree."),
    key("apart", Kind::Strings, "", "Failover groups that must not run on the same node as this tree."),
    key(
        "failure_timeout",
        Kind::Duration,
        "10m",
        "How long to wait before retrying a node on which the tree gave up.",
    ),
    key(
        "start_within",
        Kind::Duration,
        "",
        "If the tree is not ready this long after it was assigned to a node, it counts as failed on that node, as if it had exceeded its restart limit.",
    ),
    key(
        "priority",
        Kind::Integer(-1000, 1000),
        "0",
        "When a node starts several groups, those with a higher priority start first.",
    ),
    key(
        "isolate",
        Kind::Choice(&["pid"]),
        "",
        "Run the services in PID namespaces, so that no process can escape by forking.",
    ),
    key("gate", Kind::Boolean, "true", "Drop the tree's outgoing packets when the node's lease expires."),
    key(
        "policy",
        Kind::Choice(&["best_effort", "strict"]),
        "best_effort",
        "With strict, the tree is refused unless it has full split-brain protection, so that no single failure can make it run on two nodes.",
    ),
];

/// The values of `failback`.
pub const FAILBACK_MODES: &[&str] = &["earned", "manual", "never"];

/// Keys of `timing` as a table.
pub const TIMING: &[Key] = &[
    key("beat", Kind::Duration, "500ms", "The interval between a node's heartbeats."),
    key(
        "hold",
        Kind::Duration,
        "2500ms",
        "Lease time: how long a node may run its groups after a confirmed heartbeat.",
    ),
    key("wait", Kind::Duration, "3s", "A node counts as dead after this long without a heartbeat."),
];

/// Keys of `failback` as a table.
pub const FAILBACK: &[Key] = &[
    key(
        "mode",
        Kind::Choice(FAILBACK_MODES),
        "earned",
        "When to fail back: automatically once the other failback conditions are met (earned), on an operator's command (manual), or never.",
    ),
    key(
        "steady",
        Kind::Duration,
        "5m",
        "How long the preferred node must have sent heartbeats without a gap before a failback.",
    ),
    key(
        "quiet",
        Kind::Duration,
        "10m",
        "How long the tree must have run without any restart before a failback.",
    ),
    key("flap", Kind::Duration, "1h", "The minimum time since the previous failback."),
    key("probe", Kind::Command, "", "A command that must succeed on the preferred node before a failback."),
];

/// Keys of `fencing`.
pub const FENCING: &[Key] = &[
    key("command", Kind::Command, "", "A fence agent, which reads name=value lines from standard input."),
    key(
        "options_file",
        Kind::Path,
        "",
        "A file with the agent's name=value lines. {node} stands for the node to fence.",
    ),
    key("nodes", Kind::Strings, "", "The nodes that this agent can fence. Default: all."),
    key(
        "policy",
        Kind::Choice(&["required", "best_effort"]),
        "required",
        "Whether another node takes over if fencing fails (best_effort) or not (required).",
    ),
    key("within", Kind::Duration, "30s", "The timeout for the agent."),
    key(
        "level",
        Kind::Integer(1, 9),
        "",
        "The fencing level of this agent. If any agent of a level fails, the next level is tried.",
    ),
    key(
        "action",
        Kind::Choice(&["off", "reboot"]),
        "off",
        "With reboot, the fenced node is powered on again after it has been powered off.",
    ),
];

/// The groups of keys that one section of a file allows.
pub type Keys = &'static [&'static [Key]];

/// The keys at the top level of a tree file.
pub const AT_ROOT: Keys = &[SUPERVISOR, ROOT];
/// The keys of a nested supervisor.
pub const AT_INNER: Keys = &[SUPERVISOR, INNER, CHILD];
/// The keys of a service. `restart` and `significant` are in two groups, and [`find`] returns the one in
/// [`CHILD`].
pub const AT_WORKER: Keys = &[WORKER, CHILD, INHERITED];
/// The keys of `[defaults]`.
pub const AT_DEFAULTS: Keys = &[INHERITED];
/// The keys of `[child.template]`.
pub const AT_TEMPLATE: Keys = &[WORKER, INHERITED];

/// Returns the first key with this name.
pub fn find(keys: Keys, name: &str) -> Option<&'static Key> {
    keys.iter().flat_map(|group| group.iter()).find(|key| key.name == name)
}

/// Returns the names of all keys in `keys`.
pub fn names(keys: Keys) -> impl Iterator<Item = &'static str> + Clone {
    keys.iter().flat_map(|group| group.iter()).map(|key| key.name)
}
