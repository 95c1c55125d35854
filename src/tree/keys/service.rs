//! The keys of a service. [`super::meaning`] explains the columns that follow each description.

use super::probes::{BUSY, HEALTH, READY};
use super::tables::{
    BACKOFF, BEFORE_KILL, CONTAINER, LIMIT, LIMITS, LISTEN, OUTPUT, RATE, RELOAD, SCHEDULE, STOP,
};
use super::{Apply, Container, Key, Kind, PathUse, Plain, Proof, Unit, key};

const RESTART: &[&str] = &["permanent", "transient", "temporary"];
const USE_CPUSET: &str =
    "use an option of the runtime in `container`: options = [\"--cpuset-cpus=2-3\"]";
const USE_CHRT: &str =
    "start the program in the container with chrt or ionice, and grant it CAP_SYS_NICE";
const USE_MOUNTS: &str =
    "use mounts = [\"/srv/data:/data:ro\"], or read_only = true in `container`";

const RESTART_TYPE: Key = key(
    "restart",
    Kind::Choice(RESTART),
    "permanent",
    "Restart type: which exits cause a restart.",
)
.exported()
.proved()
.means(Apply::Now, Unit::Allowed, Container::OnHost)
.sample("'transient'");
const SIGNIFICANT: Key = key(
    "significant",
    Kind::Boolean,
    "false",
    "Whether a normal exit of this child can shut down its supervisor; see auto_shutdown.",
)
.plain(Plain::Ignored)
.proved()
.means(Apply::Now, Unit::Allowed, Container::OnHost)
.sample("true")
.needs("restart = 'transient'");

/// The keys of every child, whether it is a supervisor or a service.
pub const CHILD: &[Key] = &[
    RESTART_TYPE,
    SIGNIFICANT,
    key(
        "after",
        Kind::Strings,
        "",
        "Siblings that must be ready before this child starts. Applies when the supervisor has order = \
         \"dependencies\".",
    )
    .exported()
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("['first']")
    .was("[]"),
    key(
        "optional_after",
        Kind::Strings,
        "",
        "Siblings that this child starts after and stops before, but does not need. It waits only for their first \
         attempts. Applies when the supervisor has order = \"dependencies\".",
    )
    .exported()
    .directive()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("['first']")
    .was("[]"),
    key(
        "restart_with",
        Kind::Strings,
        "",
        "Siblings from `after` with which this child stops and restarts. It stops before a planned stop of \
         such a sibling, and restarts when the sibling is back after a crash.",
    )
    .exported()
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("['first']")
    .was("[]")
    .needs("after = ['first']"),
    key("each", Kind::Each, "", "Repeat this child: create one copy for each item in a list or range.")
        .exported()
        .proof(Proof::Unneeded)
        .means(Apply::Children, Unit::Allowed, Container::OnHost)
        .sample("{ n = 2 }")
        .was("{ n = 1 }")
        .needs("id = 'w${n}'"),
    key("only", Kind::Only, "", "Include this child only if these variables have these values.")
        .exported()
        .proof(Proof::Unneeded)
        .means(Apply::Children, Unit::Allowed, Container::OnHost)
        .sample("{ host = 'elsewhere' }"),
    key("enabled", Kind::Boolean, "true", "If false, the child is left out of the tree.")
        .exported()
        .proof(Proof::Unneeded)
        .means(Apply::Children, Unit::Allowed, Container::OnHost)
        .sample("false"),
    key("autostart", Kind::Boolean, "true", "If false, the child stays down until an operator starts it.")
        .exported()
        .proved()
        .means(Apply::Now, Unit::Allowed, Container::OnHost)
        .sample("false"),
];

/// The keys that define a worker, which is any child that is not a supervisor. They are not
/// inherited.
pub const WORKER: &[Key] = &[
    key(
        "id",
        Kind::Id,
        "",
        "The name used in paths such as shop/backend/api. May contain letters, digits and _ . : @ -",
    ).exported().proof(Proof::Unneeded)
    .means(Apply::Children, Unit::Allowed, Container::OnHost)
    .sample("'other'"),
    key("description", Kind::Text, "", "A description in free text.").exported().proof(Proof::Unneeded)
        .means(Apply::Now, Unit::Allowed, Container::OnHost)
        .sample("'words'"),
    key("runbook", Kind::Text, "", "The http or https URL of the instructions for operators. Alerts, status and the web console show it.").exported().proof(Proof::Unneeded)
        .means(Apply::Now, Unit::Allowed, Container::OnHost)
        .sample("'https://wiki.example.org/web'"),
    key(
        "kind",
        Kind::Choice(&["service", "oneshot", "init", "task", "external"]),
        "service",
        "A service keeps running, a one-shot does a job and exits, an init step is a one-shot that the later \
         siblings wait for and whose failure stops the tree, a task runs inside the program that embeds \
         the tree, and an external child runs elsewhere and is only waited for and watched.",
    ).exported().proof(Proof::EqualFor(&["service", "oneshot", "external"]))
    .means(Apply::Restart, Unit::Allowed, Container::OnHost)
    .sample("'oneshot'"),
    key(
        "lost_timeout",
        Kind::DurationOrInfinity,
        "infinity",
        "With ready.service: how long the state of the remote service may be unknown before that service \
         counts as down.",
    ).plain(Plain::Refused)
    .means(Apply::Now, Unit::Conflicts, Container::Conflicts)
    .sample("'7s'")
    .needs("kind = 'external'; ready.service = 'other/a'"),
    key(
        "command",
        Kind::Command,
        "",
        "The program and its arguments: a list, or a string that is split into words with shell quoting. No \
         shell is run. { split = \"...\" } splits the string after its variables are substituted.",
    ).exported().proved()
    .means(Apply::Restart, Unit::Conflicts, Container::Inside)
    .sample("'sleep 2000'"),
    key(
        "apply_first",
        Kind::Boolean,
        "",
        "Run this one-shot before an apply stops anything. A failure cancels the apply.",
    ).plain(Plain::Differs("no-apply-first")).proof(Proof::Differs("no-apply-first"))
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("true")
    .needs("kind = 'oneshot'"),
    key(
        "command_on_restart",
        Kind::Command,
        "",
        "The command to use for restarts. Only the first start since the tree was started uses `command`.",
    ).plain(Plain::Ignored).proved()
    .means(Apply::NextStart, Unit::InFile, Container::Inside)
    .sample("'sleep 2000'"),
    key(
        "unit",
        Kind::Text,
        "",
        "An existing systemd service to supervise instead of a command. The unit must have Restart=no.",
    ).plain(Plain::Refused)
    .means(Apply::Restart, Unit::Allowed, Container::Conflicts)
    .sample("'woodward-test-absent.service'"),
    key(
        "mount",
        Kind::Path,
        "",
        "A mount point of /etc/fstab, instead of a command. The child is up while its file system is mounted.",
    )
    .path(PathUse::ByRuntime)
    .means(Apply::Restart, Unit::Conflicts, Container::Conflicts)
    .sample("'/woodward-test-absent'"),
    key("environment", Kind::Environment, "", "Environment variables of the service.").exported().proved()
        .means(Apply::Restart, Unit::InFile, Container::Inside)
        .sample("{ A = 'b' }"),
    key("console", Kind::Boolean, "false", "Run the service on a pseudo-terminal, for woodward attach.").plain(Plain::Differs("no-console")).proof(Proof::Differs("no-console"))
        .means(Apply::Restart, Unit::Conflicts, Container::Conflicts)
        .sample("true"),
    key(
        "schedule",
        Kind::TextOrTable(&[SCHEDULE]),
        "",
        "Run this one-shot on a schedule: a cron or systemd calendar expression, or a table.",
    ).exported().proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .needs("kind = 'oneshot'"),
    key(
        "credentials",
        Kind::Environment,
        "",
        "Secrets that the service receives as files in $CREDENTIALS_DIRECTORY. Maps each name to the \
         absolute path of the file that contains the secret.",
    ).plain(Plain::Differs("follows-links")).path(PathUse::Guarded)
    .directive()
    .means(Apply::Restart, Unit::InFile, Container::Conflicts)
    .sample("{ key = '/etc/passwd' }"),
];

/// The keys that control how a service runs. `[defaults]` allows exactly these.
pub const INHERITED: &[Key] = &[
    key(
        "container",
        Kind::Table(&[CONTAINER]),
        "",
        "Run the service in a container. The command, if given, runs inside it.",
    )
    .plain(Plain::Refused)
    .means(Apply::Restart, Unit::Conflicts, Container::Configures),
    key(
        "files",
        Kind::Paths,
        "",
        "The files and directories that the service is made of, relative to the tree file. An apply restarts \
         the service if they have changed. A leading - marks a path as optional.",
    )
    .plain(Plain::Differs("no-apply"))
    .proved()
    .path(PathUse::Guarded)
    .means(Apply::Restart, Unit::Allowed, Container::OnHost)
    .sample("['env']"),
    RESTART_TYPE,
    key(
        "shutdown",
        Kind::Shutdown,
        "90s",
        "Stop timeout: how long to wait after the stop signal before killing the service.",
    )
    .plain(Plain::RenderedIfSet)
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("'7s'"),
    SIGNIFICANT,
    key("runtime_max", Kind::Duration, "", "The longest time a one-shot may run.")
        .plain(Plain::RenderedIfSet)
        .proved()
        .means(Apply::NextStart, Unit::Allowed, Container::OnHost)
        .sample("'7h'")
        .needs("kind = 'oneshot'"),
    key("backoff", Kind::Table(&[BACKOFF]), "", "Delays between restarts. false disables backoff.")
        .exported()
        .means(Apply::Now, Unit::Allowed, Container::OnHost),
    key(
        "limit",
        Kind::Table(&[LIMIT]),
        "",
        "A restart limit for this service alone. Default: it is parked after more than 5 restarts in 10m and retried \
         each minute, unless it is essential or significant, the tree has [failover], or a supervisor above it sets \
         intensity, period or exhausted.",
    )
    .exported()
    .means(Apply::Now, Unit::Allowed, Container::OnHost),
    key(
        "success_exit_status",
        Kind::Statuses,
        "",
        "Exit codes and signals that count as a normal exit, in addition to 0.",
    )
    .exported()
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("[7]"),
    key(
        "restart_prevent_exit_status",
        Kind::Statuses,
        "",
        "Exit codes and signals that park the service immediately: it stays down and is not restarted.",
    )
    .exported()
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("[7]"),
    key(
        "restart_force_exit_status",
        Kind::Statuses,
        "",
        "Exit codes and signals that cause a restart regardless of the restart type.",
    )
    .exported()
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("[7]"),
    key(
        "essential",
        Kind::Boolean,
        "false",
        "When this service exits and will not be restarted, the tree stops and woodward exits with the \
         service's exit status.",
    )
    .plain(Plain::Ignored)
    .proof(Proof::Differs("no-exit-status"))
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("true"),
    key("user", Kind::Account, "", "The user to run as.")
        .exported()
        .proved()
        .means(Apply::Restart, Unit::InFile, Container::Inside)
        .sample("'nobody'"),
    key("group", Kind::Account, "", "The group to run as. Default: the user's primary group.")
        .exported()
        .proved()
        .means(Apply::Restart, Unit::InFile, Container::Inside)
        .sample("'daemon'"),
    key("supplementary_groups", Kind::Strings, "", "Additional groups.")
        .exported()
        .proved()
        .means(Apply::Restart, Unit::InFile, Container::Inside)
        .sample("['adm']"),
    key("umask", Kind::Octal, "", "File mode creation mask.")
        .exported()
        .proved()
        .means(Apply::Restart, Unit::InFile, Container::NotDocker)
        .sample("'0027'"),
    key("nice", Kind::Integer(-20, 19), "", "Scheduling priority.")
        .exported()
        .proved()
        .means(Apply::Restart, Unit::InFile, Container::NotDocker)
        .sample("7"),
    key("cpu_affinity", Kind::Cpus, "", "The CPUs on which the service may run, such as \"2-3,6\".")
        .exported()
        .directive()
        .means(Apply::Restart, Unit::InFile, Container::Refused(USE_CPUSET))
        .sample("'0'"),
    key(
        "cpu_scheduling_policy",
        Kind::Choice(&["other", "batch", "idle", "fifo", "rr"]),
        "",
        "The CPU scheduling policy. fifo and rr are real-time policies.",
    )
    .exported()
    .directive()
    .means(Apply::Restart, Unit::InFile, Container::Refused(USE_CHRT))
    .sample("'batch'"),
    key(
        "cpu_scheduling_priority",
        Kind::Integer(1, 99),
        "",
        "The priority under a real-time policy, from 1 (lowest, and the default) to 99.",
    )
    .exported()
    .directive()
    .means(Apply::Restart, Unit::InFile, Container::Refused(USE_CHRT))
    .sample("7")
    .needs("cpu_scheduling_policy = 'fifo'"),
    key(
        "cpu_scheduling_reset_on_fork",
        Kind::Boolean,
        "",
        "Whether new processes and threads of the service lose its real-time policy and negative nice value.",
    )
    .exported()
    .directive()
    .means(Apply::Restart, Unit::InFile, Container::Refused(USE_CHRT))
    .sample("true"),
    key(
        "io_scheduling_class",
        Kind::Choice(&["realtime", "best-effort", "idle"]),
        "",
        "The I/O scheduling class.",
    )
    .exported()
    .directive()
    .means(Apply::Restart, Unit::InFile, Container::Refused(USE_CHRT))
    .sample("'idle'"),
    key(
        "io_scheduling_priority",
        Kind::Integer(0, 7),
        "",
        "The I/O priority within the class, from 0 (highest) to 7. Default: 4.",
    )
    .exported()
    .directive()
    .means(Apply::Restart, Unit::InFile, Container::Refused(USE_CHRT))
    .sample("7"),
    key(
        "oom_score_adjust",
        Kind::Integer(-1000, 1000),
        "",
        "OOM score adjustment: a higher value makes the kernel more likely to kill the service when memory \
         runs out.",
    )
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("7"),
    key("limits", Kind::Table(&[LIMITS]), "", "Per-process resource limits, as in setrlimit(2).")
        .exported()
        .means(Apply::Restart, Unit::InFile, Container::OnHost),
    key(
        "working_directory",
        Kind::Path,
        "",
        "The working directory of the service. Default: the directory of the root tree file.",
    )
    .exported()
    .proved()
    .path(PathUse::AsService)
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("'/usr'"),
    key(
        "directories",
        Kind::PathList,
        "",
        "Directories to create before each start, owned by the service's user. On a disk, their mode is 0750, \
         or 0755 less umask.",
    )
    .exported()
    .proved()
    .path(PathUse::Guarded)
    .means(Apply::NextStart, Unit::InFile, Container::OnHost)
    .sample("['${dir}/made']"),
    key(
        "stdin",
        Kind::Choice(&["null", "open", "inherit"]),
        "null",
        "Standard input: null is /dev/null, open is an input that never reaches end of file, and inherit is \
         woodward's own standard input.",
    )
    .exported()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("'open'"),
    key(
        "environment_file",
        Kind::Paths,
        "",
        "Files of environment variables. A leading - marks a file as optional.",
    )
    .plain(Plain::Differs("follows-links"))
    .proved()
    .path(PathUse::Guarded)
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("'${dir}/env'"),
    key(
        "pass_environment",
        Kind::BooleanOrNames,
        "",
        "Whether to pass woodward's own environment to the service, or a list of the variables to pass. \
         Default: true, but a service with another user gets only PATH, the locale and TZ, except in an init.",
    )
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("['PATH']"),
    key("before_start", Kind::Commands, "", "Commands to run before the service starts. Each must succeed.")
        .exported()
        .proved()
        .means(Apply::NextStart, Unit::Allowed, Container::OnHost)
        .sample("'true'"),
    key("after_ready", Kind::Commands, "", "Commands to run after the service is ready. Each must succeed.")
        .exported()
        .proved()
        .means(Apply::NextStart, Unit::Allowed, Container::OnHost)
        .sample("'true'"),
    key(
        "before_kill",
        Kind::Table(&[BEFORE_KILL]),
        "",
        "A command that collects evidence from a hung service before it is stopped or killed.",
    )
    .plain(Plain::Differs("no-before-kill"))
    .proof(Proof::Differs("no-before-kill"))
    .means(Apply::Now, Unit::InFile, Container::Inside),
    key(
        "after_stop",
        Kind::Commands,
        "",
        "Commands to run after the service has stopped. Failures are reported.",
    )
    .exported()
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("'true'"),
    key(
        "output",
        Kind::ChoiceOrTable(&["auto", "journal", "inherit", "raw", "null"], &[OUTPUT]),
        "auto",
        "Where the service's output goes.",
    )
    .exported()
    .proof(Proof::EqualFor(&["auto", "journal", "null"]))
    .means(Apply::Restart, Unit::InFile, Container::OnHost)
    .sample("'null'"),
    key(
        "stderr",
        Kind::ChoiceOrTable(&["joined", "separate", "auto", "journal", "inherit", "raw", "null"], &[OUTPUT]),
        "joined",
        "Merge standard error with standard output in the order written, keep it as a separate stream, or \
         give it its own destination.",
    )
    .exported()
    .means(Apply::Restart, Unit::InFile, Container::OnHost)
    .sample("'separate'"),
    key(
        "log_overflow",
        Kind::Choice(&["auto", "drop", "wait"]),
        "auto",
        "If the destination of the output is too slow, make the service wait, or drop and count lines. With \
         `auto`, the service waits unless the destination has accepted nothing for `flush_within`.",
    )
    .plain(Plain::Differs("log-blocks"))
    .means(Apply::Restart, Unit::InFile, Container::OnHost)
    .sample("'wait'"),
    key("log_rate_limit", Kind::Table(&[RATE]), "", "Output lines beyond this rate are dropped and counted.")
        .plain(Plain::RenderedIfSet)
        .proof(Proof::Differs("log-rate"))
        .means(Apply::Restart, Unit::InFile, Container::OnHost),
    key(
        "ready",
        Kind::Table(&[READY]),
        "",
        "Readiness probe. Without a probe, the service is ready once its program has been executed.",
    )
    .exported()
    .means(Apply::NextStart, Unit::Allowed, Container::OnHost),
    key(
        "health",
        Kind::Table(&[HEALTH]),
        "",
        "Health check (liveness probe). If it specifies no probe, the probe in `ready` is repeated.",
    )
    .exported()
    .means(Apply::Now, Unit::Allowed, Container::OnHost),
    key(
        "busy",
        Kind::Table(&[BUSY]),
        "",
        "A probe that makes planned restarts, stops, applies and moves wait while it succeeds.",
    )
    .plain(Plain::Ignored)
    .proof(Proof::Differs("no-busy"))
    .means(Apply::Now, Unit::Allowed, Container::OnHost),
    key("stop", Kind::Table(&[STOP]), "", "How to stop the service.").exported().means(
        Apply::Now,
        Unit::InFile,
        Container::Inside,
    ),
    key(
        "reload",
        Kind::Table(&[RELOAD]),
        "",
        "How to make the service reload its configuration: a signal or a command.",
    )
    .exported()
    .means(Apply::Now, Unit::Allowed, Container::OnHost),
    key(
        "listen",
        Kind::Tables(LISTEN),
        "",
        "Socket activation: listening sockets that stay open across restarts.",
    )
    .exported()
    .means(Apply::Restart, Unit::InFile, Container::NotDocker),
    key(
        "memory_max",
        Kind::SizeOrInfinity,
        "",
        "Memory limit for all processes of the service. Above it, the kernel kills processes.",
    )
    .exported()
    .directive()
    .means(Apply::Limit, Unit::InFile, Container::OnHost)
    .sample("'7G'"),
    key("memory_high", Kind::SizeOrInfinity, "", "Memory use above which the service is throttled.")
        .exported()
        .directive()
        .means(Apply::Limit, Unit::InFile, Container::OnHost)
        .sample("'7G'"),
    key(
        "cpu_weight",
        Kind::Integer(1, 10_000),
        "",
        "Relative share of CPU time under load. Other services have 100 by default.",
    )
    .exported()
    .directive()
    .means(Apply::Limit, Unit::InFile, Container::OnHost)
    .sample("7"),
    key("cpu_quota", Kind::Percent, "", "CPU limit, in percent of one CPU: \"150%\".")
        .exported()
        .directive()
        .means(Apply::Limit, Unit::InFile, Container::OnHost)
        .sample("'70%'"),
    key("tasks_max", Kind::CountOrInfinity, "", "The maximum number of processes and threads.")
        .plain(Plain::RenderedIfSet)
        .directive()
        .means(Apply::Limit, Unit::InFile, Container::OnHost)
        .sample("700"),
    key(
        "io_weight",
        Kind::Integer(1, 10_000),
        "",
        "Relative share of disk I/O under load. Other services have 100 by default.",
    )
    .exported()
    .directive()
    .means(Apply::Limit, Unit::InFile, Container::OnHost)
    .sample("7"),
    key(
        "no_new_privileges",
        Kind::Boolean,
        "",
        "Prevent the service from gaining privileges by executing a program.",
    )
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("true"),
    key(
        "capabilities",
        Kind::Strings,
        "",
        "The only capabilities the service has, such as \"CAP_NET_BIND_SERVICE\". [] means none.",
    )
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("['CAP_CHOWN']"),
    key("private_tmp", Kind::Boolean, "", "Give the service its own /tmp and /var/tmp, empty at each start.")
        .exported()
        .proved()
        .means(Apply::Restart, Unit::InFile, Container::Inside)
        .sample("true"),
    key("read_only_paths", Kind::Strings, "", "Paths below which the service cannot write.")
        .exported()
        .path(PathUse::AsService)
        .directive()
        .means(Apply::Restart, Unit::InFile, Container::Refused(USE_MOUNTS))
        .sample("['/usr']"),
    key(
        "harden",
        Kind::Choice(&["strict"]),
        "",
        "A sandbox preset that includes a read-only system and few devices. See \
         docs/reference/tree-files.md.",
    )
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("'strict'"),
];
