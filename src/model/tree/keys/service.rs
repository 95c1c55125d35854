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
    "Restart type: `permanent` restarts the child after every exit, `transient` only after a \
     crash, and `temporary` never.",
)
.details(&[
    "A one-shot is repeated only if its own table has `restart`, `limit` or \
     `restart_force_exit_status`. See `kind`.",
    "A `temporary` service that fails is parked, and holds back the children that list it in \
     `after`.",
])
.guide("concepts/supervision.md")
.exported()
.proved()
.means(Apply::Now, Unit::Allowed, Container::OnHost)
.sample("'transient'");
const SIGNIFICANT: Key = key(
    "significant",
    Kind::Boolean,
    "false",
    "Whether a normal exit of this child counts for the `auto_shutdown` of its supervisor.",
)
.details(&["If the child is parked instead, the supervisor gives up."])
.plain(Plain::Ignored)
.proved()
.means(Apply::Now, Unit::Allowed, Container::OnHost)
.sample("true")
.needs("restart = 'transient'");

/// The keys of every child, whether it is a supervisor or a service.
pub(crate) const CHILD: &[Key] = &[
    RESTART_TYPE,
    SIGNIFICANT,
    key(
        "after",
        Kind::Strings,
        "",
        "Siblings that must be ready before this child starts. The supervisor needs `order = \
         \"dependencies\"`.",
    )
    .guide("reference/outages.md")
    .exported()
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("['first']")
    .was("[]"),
    key(
        "optional_after",
        Kind::Strings,
        "",
        "Siblings that this child starts after and stops before, but does not need. The \
         supervisor needs `order = \"dependencies\"`.",
    )
    .details(&[
        "The key orders only the starts and stops that happen together: at boot, in the restart \
         of a supervisor or of a restart group, and in one command. A `start`, `stop` or \
         `restart` of several paths acts on them in this order, whatever the order of its \
         arguments. An apply postpones the restart of the child instead.",
        "The child waits while the sibling, or a service below it, is on its first attempt or is \
         queued behind one. It does not wait for a retry, or for a sibling that is stopped or \
         waits for something that stays down. An attempt without a time limit, such as that of \
         an external child or of a one-shot without `runtime_max`, counts for a minute.",
        "The sibling is not a dependency, and cannot also be in `after`. It adds nothing to a \
         restart group, holds back no restart or scheduled run, and excuses no failure.",
    ])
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
    .details(&[
        "The child restarts when every sibling in the list is ready again, also after `restart \
         --only` of such a sibling. It stays stopped while one of them is parked, has exited for \
         good, or waits for a child that stays down.",
        "* The returning child does not wait for another sibling in `after` that is stopped, \
         parked, unhealthy or an unready external child, because it has been running without \
         that sibling. If the child is a supervisor, its services return with it.",
        "* A child that an operator has stopped stays down, and so does a `transient` service \
         that had exited normally. That includes the services below a supervisor with this key, \
         unless a sibling lists them in `after` and so needs them to start.",
        "* A service that exits normally while the dependency is down may have given up waiting, \
         so it comes back.",
        "* A finished one-shot is due to run again from the moment that it loses the dependency.",
        "* A held child keeps running, and restarts when it is released.",
        "* Under `one_for_one`, a dependency that crashes while the child is stopping restarts \
         without waiting for that stop, which may need it. Under `rest_for_one` and \
         `one_for_all`, a crash stops the dependents at once, as it does without the key.",
        "* An apply restarts the instances of `each` all at once if a child restarts with them, \
         because it would otherwise stop once for each. It also does so if they restart with a \
         changed child, because they cannot serve meanwhile.",
        "Scheduled jobs, external children and `temporary` children cannot have the key, and it \
         cannot name a `temporary` sibling.",
    ])
    .exported()
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("['first']")
    .was("[]")
    .needs("after = ['first']"),
    key(
        "each",
        Kind::Each,
        "",
        "Repeat this child: create one copy for each item in a list or range.",
    )
    .details(&[
        "The value of the variable is a count, a list of strings, a list of tables, or the name \
         of a TOML file.",
    ])
    .example(&[
        "[[child]]",
        r#"id      = "ioc${n}"    # ioc0 to ioc31"#,
        "each.n  = 32",
        r#"command = "ioc --port ${base + n} --name ${path}""#,
    ])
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
    key(
        "autostart",
        Kind::Boolean,
        "true",
        "If false, the child stays down until an operator starts it, and `woodward is-up` does \
         not wait for it.",
    )
    .exported()
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("false"),
];

/// The keys that define a worker, which is any child that is not a supervisor. They are not
/// inherited.
pub(crate) const WORKER: &[Key] = &[
    key(
        "id",
        Kind::Id,
        "",
        "The name in paths such as `shop/backend/api`. It is required.",
    )
    .exported()
    .proof(Proof::Unneeded)
    .means(Apply::Children, Unit::Allowed, Container::OnHost)
    .sample("'other'"),
    key("description", Kind::Text, "", "A description in free text.").exported().proof(Proof::Unneeded)
        .means(Apply::Now, Unit::Allowed, Container::OnHost)
        .sample("'words'"),
    key(
        "runbook",
        Kind::Text,
        "",
        "The http or https URL of the instructions for operators. Alerts, `status` and the web \
         console show it.",
    )
    .exported()
    .proof(Proof::Unneeded)
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("'https://wiki.example.org/web'"),
    key(
        "kind",
        Kind::Choice(&["service", "oneshot", "init", "task", "external"]),
        "service",
        "A `service` keeps running, a `oneshot` does a job and exits, and `init` is a one-shot \
         that the tree cannot start without. A `task` runs inside the program that embeds the \
         tree. An `external` child runs elsewhere, and is only waited for and watched.",
    )
    .details(&[
        "A one-shot whose command exits with an error, is killed or exceeds `runtime_max` is \
         parked without a retry, even if `[defaults]` has a `limit`. It runs again when you \
         start it, when an apply changes it, and when its tree starts afresh. If it has failed \
         in an apply, the next apply also runs it. These rules do not apply to scheduled jobs, \
         or with `semantics = \"otp\"`. A one-shot is retried like a crashed service in these \
         cases:",
        "* Its own table has `restart` or `limit`, or lists the status in \
         `restart_force_exit_status`.",
        "* The command has not run, because it cannot be executed, a `before_start` hook has \
         failed, or its container has exited with 125.",
        "A shell does not wait for `tee >(gzip >backup.gz)`, or for a command that ends in `&`. \
         So when the main process of a one-shot has succeeded, woodward waits for its other \
         processes:",
        "* The rest of the process group gets the `shutdown` time, which counts toward \
         `runtime_max`. The run fails if they are killed.",
        "* Processes that have left the group, such as `gpg-agent` or a mail delivery, then get \
         5 s. The run succeeds even if they are killed.",
        "A stop ends that wait with the stop signal, and a new daemon begins it again. Nothing \
         waits with `stop.kill = \"process\"`, in a container or under `failover.isolate`.",
        "The siblings listed after an init step wait for it, also with `order = \
         \"dependencies\"`. If it fails, the tree stops and woodward exits with its status. If \
         an apply or an operator has started it, it is only parked. It cannot have `restart`, \
         `limit`, `backoff`, `essential`, `autostart` or `schedule`.",
        "An external child has no process. Its `ready` table needs `service`, `device`, `tcp`, \
         `unix`, `http`, `exec`, `corbaloc` or `file`, and the file only has to exist. Its \
         `health` defaults to that probe, unless the probe is `file`, and cannot be combined \
         with `service` or `device`. Neither table is inherited from `[defaults]`, and a \
         template cannot be external.",
        "The only other keys of an external child are `id`, `description`, `runbook`, `after`, \
         `each`, `only`, `enabled`, `autostart` and `lost_timeout`. An `exec` probe also uses \
         `user`, `group`, `supplementary_groups`, `working_directory`, `environment`, \
         `environment_file` and `pass_environment`.",
    ])
    .exported()
    .proof(Proof::EqualFor(&["service", "oneshot", "external"]))
    .means(Apply::Restart, Unit::Allowed, Container::OnHost)
    .sample("'oneshot'"),
    key(
        "lost_timeout",
        Kind::DurationOrInfinity,
        "infinity",
        "With `ready.service`: how long the state of the remote service may be unknown before \
         that service counts as down.",
    )
    .plain(Plain::Refused)
    .means(Apply::Now, Unit::Conflicts, Container::Conflicts)
    .sample("'7s'")
    .needs("kind = 'external'; ready.service = 'other/a'"),
    key(
        "command",
        Kind::Command,
        "",
        "The program and its arguments: a list, or a string that is split into words with shell \
         quoting. No shell is run.",
    )
    .details(&[
        "A command is split before its variables are substituted. To split it afterwards, so \
         that a variable can supply several arguments or none, use `split`. Only whitespace, \
         quotes and backslashes are special in that text.",
    ])
    .example(&[
        r#"command = { split = "server ${env.OPTIONS}" }"#,
    ])
    .exported()
    .proved()
    .means(Apply::Restart, Unit::Conflicts, Container::Inside)
    .sample("'sleep 2000'"),
    key(
        "apply_first",
        Kind::Boolean,
        "",
        "Run this one-shot before an apply stops anything. A failure cancels the apply.",
    )
    .guide("guides/deploying.md")
    .plain(Plain::Differs("no-apply-first"))
    .proof(Proof::Differs("no-apply-first"))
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
        "An existing systemd service to supervise instead of a command, such as \
         \"nginx.service\".",
    )
    .details(&[
        "The unit must have `Restart=no`, so that only woodward restarts it. It is ready when \
         systemd has started it, and has exited when its main process has. After `systemctl \
         stop`, the child is stopped until `systemctl start` or `woodward restart`.",
    ])
    .plain(Plain::Refused)
    .means(Apply::Restart, Unit::Allowed, Container::Conflicts)
    .sample("'woodward-test-absent.service'"),
    key(
        "mount",
        Kind::Path,
        "",
        "A mount point of /etc/fstab, instead of a command. The child is up while its file system is mounted.",
    )
    .details(&[
        "The mount point is created if it is missing. woodward needs root, or the option `user` \
         in the line of /etc/fstab. The child's PID is that of a process that watches the mount \
         table. Naming the child in `after` implies `restart_with`, wherever that key is \
         allowed.",
        "The child accepts only these keys, and a template cannot have `mount`:",
        "* `ready.within` is the timeout of the start, and `shutdown` that of the unmount and \
         the `after_stop` hooks. Both are \"2m\" by default.",
        "* `before_start` and `after_ready` run before and after the mount, in `/` and as \
         woodward's user. `after_stop` runs after a successful unmount.",
        "* `environment`, `environment_file`, `pass_environment`, `credentials`, `output` and \
         `stderr` apply to the hooks and to mount(8).",
        "* `restart`, `backoff`, `limit`, `essential`, `health`, `description`, `runbook` and \
         the keys that a nested supervisor also has, such as `after`, have their usual meaning.",
        "It inherits only `restart`, `backoff`, `limit` and `runbook` from `[defaults]`, and no \
         environment from its supervisors.",
        "If the start finds the disk mounted read-only although its line lacks `ro`, it unmounts \
         the disk and mounts it again. Processes that mount(8) or a hook has left, such as the \
         daemon of a FUSE file system, get SIGTERM if they are still there five seconds after \
         the unmount.",
    ])
    .guide("guides/disks.md")
    .path(PathUse::ByRuntime)
    .means(Apply::Restart, Unit::Conflicts, Container::Conflicts)
    .sample("'/woodward-test-absent'"),
    key(
        "environment",
        Kind::Environment,
        "",
        "Environment variables of the service.",
    )
    .details(&[
        "A service also gets the variables of every supervisor above it, and the nearest \
         definition wins. woodward sets `WOODWARD_PATH` to the service's path in the tree, and \
         `WOODWARD_GENERATION` to a number that identifies this run of the service.",
    ])
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("{ A = 'b' }"),
    key(
        "console",
        Kind::Boolean,
        "false",
        "Run the service on a pseudo-terminal, for `woodward attach`.",
    )
    .guide("guides/consoles.md")
    .plain(Plain::Differs("no-console"))
    .proof(Proof::Differs("no-console"))
    .means(Apply::Restart, Unit::Conflicts, Container::Conflicts)
    .sample("true"),
    key(
        "schedule",
        Kind::TextOrTable(&[SCHEDULE]),
        "",
        "Run this one-shot on a schedule: a cron or systemd calendar expression, or a table.",
    )
    .details(&[
        "Adding or removing the key counts as a restart in an apply.",
    ])
    .guide("guides/scheduled-jobs.md")
    .exported()
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .needs("kind = 'oneshot'"),
    key(
        "credentials",
        Kind::Environment,
        "",
        "Secrets that the service receives as files in $CREDENTIALS_DIRECTORY. Maps each name to the \
         absolute path of the file that contains the secret.",
    )
    .guide("guides/credentials.md")
    .plain(Plain::Differs("follows-links"))
    .path(PathUse::Guarded)
    .directive()
    .means(Apply::Restart, Unit::InFile, Container::Conflicts)
    .sample("{ key = '/etc/passwd' }"),
];

/// The keys that control how a service runs. `[defaults]` allows exactly these.
pub(crate) const INHERITED: &[Key] = &[
    key(
        "container",
        Kind::Table(&[CONTAINER]),
        "",
        "Run the service in a container. The command, if given, replaces that of the image.",
    )
    .details(&[
        "In `[defaults]`, a table with `image` or `rootfs` applies to every service below that \
         has a command, unless it sets `container = false`. Without either key, as in `{ engine \
         = \"docker\" }`, it only completes the tables that services have.",
        "The other keys of the service behave as follows:",
        "* `command`, `working_directory`, `user` and `group` refer to files and accounts in the \
         image.",
        "* `ready.exec`, `health.exec`, `busy.exec`, `busy.drain`, `busy.resume`, \
         `reload.command`, `stop.command` and `before_kill.command` run inside the container.",
        "* `before_start`, `after_ready`, `after_stop` and `directories` take effect on the \
         host, as woodward's own user.",
        "* `environment` and `environment_file` apply inside the container. woodward's own \
         variables are passed only if `pass_environment` lists them.",
        "* Without `ready`, the container is ready once it has started. A `tcp` probe of a \
         published port succeeds only when a program in the container listens, and not just \
         docker's proxy.",
        "* `tasks_max` counts only the container's processes and threads, and a change restarts \
         the service. runc needs about five while it starts the container.",
        "* With docker, `memory_max` and the other limits cover only the container. Otherwise \
         they also cover the runtime's processes, and podman needs about 40 MB while it starts a \
         container.",
        "* The runtime enforces `capabilities`, `private_tmp`, `no_new_privileges` and `harden`, \
         which keeps the runtime's own system call filter.",
        "* `stop.signal` defaults to the image's `STOPSIGNAL`, or else to SIGTERM.",
        "* `console`, `cpu_affinity`, the `cpu_scheduling_` and `io_scheduling_` keys, \
         `read_only_paths`, `ready.fd`, `stop.kill`, `credentials` and `busy.notify` are \
         refused.",
    ])
    .example(&[
        r#"container = { image = "analysis", network = "host" }"#,
    ])
    .guide("reference/containers.md")
    .plain(Plain::Refused)
    .means(Apply::Restart, Unit::Conflicts, Container::Configures),
    key(
        "files",
        Kind::Paths,
        "",
        "The files and directories that the service is made of, relative to the tree file. An apply restarts \
         the service if they have changed. A leading - marks a path as optional.",
    )
    .details(&[
        "The digest of these paths is part of the revision. It covers the name and the contents \
         of each file, and whether its owner may execute it. Timestamps do not count. Symbolic \
         links are followed, so switching a link to identical files restarts only the services \
         whose `working_directory` is below the link.",
        "These are left out of a named directory. To include one of them, such as a read-only \
         `cities.sqlite`, name it itself.",
        "* Data that the tree shows: the `directories`, log files, credentials and writable \
         paths of `harden` of all services, files that probes watch, and the targets of `>` in a \
         command.",
        "* `*.aof`, `*.log`, `*.pid`, `*.rdb`, `*.sqlite`, `*.sqlite3` and `*.state`, also \
         followed by `-journal`, `-shm`, `-wal`, `.lock`, `.manifest` or `.wal`.",
        "* A `*.db` file that is empty or has a NUL byte in its first 4 KiB, and `*.db` followed \
         by one of those suffixes. Plain text, such as EPICS records or a DNS zone, is code.",
        "* Rotated copies of that data, such as `web.log.1`, `web.log.2.gz` and \
         `web.log-20260101`.",
        "* woodward's run state and state directory, its lists of rotated logs, and \
         `.woodward-kept`.",
        "* `.git`, `.hg`, `.svn`, `__pycache__`, `*.deb` and `*.rpm`.",
        "* The tree file, its layers, includes and environment files, which are compared by \
         their values.",
        "* Sockets, pipes, devices, and links that lead nowhere or in a circle.",
        "List any other directory that a service writes to, such as one for uploads, in \
         `directories`. Otherwise each write makes the next apply restart the service, and \
         `apply -H` is refused.",
        "An apply is refused if a path is missing, cannot be read, exceeds a limit, or has a \
         link that another account may not use. `woodward run` only warns, and starts the tree.",
        "A cold start reads the files before it starts any service, so name a lock file instead \
         of a directory such as `node_modules`. Later, a file is read again only if its \
         attributes have changed. `status` and the metrics wait at most a second to compare the \
         attributes, and reuse a slow result for 20 times as long as it took.",
        "In a template, a path cannot contain `${arg.NAME}`. A program that embeds a tree \
         ignores the key.",
    ])
    .example(&[
        r#"files = ["app", "templates", "-local.conf"]"#,
    ])
    .guide("guides/deploying.md")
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
        "Stop timeout: how long a graceful stop may take before the service gets SIGKILL. \
         `brutal_kill` kills it at once.",
    )
    .details(&[
        "The default lets a store save its data. If a program ignores SIGTERM, every stop takes \
         that long, so give it another `stop.signal` or a short timeout. A command that had to \
         kill a service reports the kill, and still succeeds unless it also had to kill a stop \
         command.",
        "The default is shorter where a long wait would do harm. A value in the service or in \
         `[defaults]` has none of these exceptions.",
        "* An unhealthy service, a task and a service with `semantics = \"otp\"` get 5 s.",
        "* In the shutdown of an init, a service gets 5 s while another one waits for it to \
         stop, and 5 s more for its `after_stop` hooks.",
        "* When a supervisor with its own `shutdown` stops, the service counts as 5 s. It also \
         gets the time that later stops and their hooks do not need, up to 90 s.",
    ])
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
        "A restart limit for this service alone.",
    )
    .details(&[
        "Without the key, a service has `{ retry_after = \"1m\" }`, so it is parked after a \
         crash loop and retried each minute. It counts toward its supervisor's limit instead in \
         these cases:",
        "* It is `essential` or `significant`.",
        "* A supervisor above it sets `intensity`, `period` or `exhausted`.",
        "* The tree has `[failover]` or `semantics = \"otp\"`.",
    ])
    .guide("concepts/supervision.md")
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
        "When this service is down for good, the tree stops and woodward exits with the \
         service's exit status.",
    )
    .details(&[
        "The service is down for good if it exits and is not restarted, if it is a one-shot and \
         finishes, if it fails in a way that would otherwise park it, or if its crashes make the \
         tree give up. A manual stop or a failed apply does not stop the tree. As a container's \
         init, woodward also forwards signals to essential services.",
        "If the service can never have its first start because a sibling is parked without a \
         retry, woodward exits with that sibling's status. A failed one-shot ends only an init \
         or a failover group in this way, because any other tree would be started again and \
         repeat it.",
    ])
    .plain(Plain::Ignored)
    .proof(Proof::Differs("no-exit-status"))
    .means(Apply::Now, Unit::Allowed, Container::OnHost)
    .sample("true"),
    key(
        "user",
        Kind::Account,
        "",
        "The user to run as. Default: woodward's own.",
    )
    .details(&[
        "The service, its hooks and its probes get that user's Unix groups, `HOME`, `USER`, \
         `LOGNAME` and, if the user can log in, `SHELL`. Values from `environment`, \
         `environment_file` or a list in `pass_environment` override these variables. The \
         program is the first match in `PATH` that the user may execute.",
        "A numeric ID that is not in the user database gets `HOME=/`. Its default group has the \
         same number, because group 0 has access to some of root's files. If the key names \
         woodward's own user and woodward may not set groups, the service keeps woodward's \
         groups.",
    ])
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
    key(
        "umask",
        Kind::Octal,
        "",
        "File mode creation mask. Default: woodward's own.",
    )
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::NotDocker)
    .sample("'0027'"),
    key(
        "nice",
        Kind::Integer(-20, 19),
        "",
        "Scheduling priority. Default: woodward's own.",
    )
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::NotDocker)
    .sample("7"),
    key(
        "cpu_affinity",
        Kind::Cpus,
        "",
        "The CPUs on which the service and its hooks may run, like systemd's `CPUAffinity=`.",
    )
    .details(&[
        "The start fails if any of them is offline, missing or outside woodward's cpuset. A \
         native unit fails only if all of them are.",
    ])
    .exported()
    .directive()
    .means(Apply::Restart, Unit::InFile, Container::Refused(USE_CPUSET))
    .sample("'0'"),
    key(
        "cpu_scheduling_policy",
        Kind::Choice(&["other", "batch", "idle", "fifo", "rr"]),
        "",
        "The CPU scheduling policy. `fifo` and `rr` are real-time policies.",
    )
    .details(&[
        "Like the other `cpu_scheduling_` and `io_scheduling_` keys, it also applies to hooks \
         and probe commands, and the start fails if Linux refuses it.",
    ])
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
    .details(&[
        "It needs CAP_SYS_NICE in woodward, or `limits.rtprio`. With cgroup v1 and real-time \
         group scheduling, `cpu_weight` and `cpu_quota` put the service into a cgroup without a \
         real-time budget.",
    ])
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
        "The I/O scheduling class, as in ionice(1). Not every disk scheduler uses it.",
    )
    .exported()
    .directive()
    .means(Apply::Restart, Unit::InFile, Container::Refused(USE_CHRT))
    .sample("'idle'"),
    key(
        "io_scheduling_priority",
        Kind::Integer(0, 7),
        "",
        "The I/O priority within the class, from 0 (highest) to 7. Without a class, it selects \
         `best-effort`. Default: 4.",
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
    key(
        "limits",
        Kind::Table(&[LIMITS]),
        "",
        "Per-process resource limits, as in setrlimit(2). Default: woodward's own.",
    )
    .example(&[
        r#"limits = { nofile = "1024:4096", core = 0 }"#,
    ])
    .exported()
    .means(Apply::Restart, Unit::InFile, Container::OnHost),
    key(
        "working_directory",
        Kind::Path,
        "",
        "The working directory of the service. Default: the directory of the root tree file.",
    )
    .details(&[
        "A relative path begins in that directory too, wherever you start woodward. That also \
         applies to the services of an included file, although its `${dir}` differs. A pointer \
         file stands for the file that it names.",
        "woodward enters the default directory before `user` and the sandbox apply, so the \
         service needs no access to the directories above it. If the sandbox hides the \
         directory, as `private_tmp` does below /tmp, the service runs in `/`. A directory that \
         you write is entered as the service's user, and the start fails if that is impossible.",
        "These services have another default:",
        "* woodward's own directory applies to a file that is itself in the `trees` directory, \
         under an init, in a tree inside a program, and in a `supervisord.conf`. The packaged \
         units run woodward in `/`, or in the home directory of a user.",
        "* A `container` runs in the image's directory. Relative paths on the host, such as \
         `output.file`, then begin in woodward's own directory.",
        "* A `unit` has its own directory, and a `mount` child runs in `/`.",
    ])
    .exported()
    .proved()
    .path(PathUse::AsService)
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("'/usr'"),
    key(
        "directories",
        Kind::PathList,
        "",
        "Directories to create before each start, owned by the service's user. The start waits \
         for their mounts.",
    )
    .details(&[
        "A new directory gets mode 0750. If the service has a `umask`, it gets 0755 less that \
         mask instead, so write `umask = \"022\"` to let other users read it or reach a socket \
         in it. The owner always has all rights. Existing directories are never changed, and \
         missing parents do not get this mode.",
        "Two kinds of directory get 0755 less woodward's own umask:",
        "* A directory on a tmpfs, such as /run/shop. It is new at every boot, and usually has a \
         socket that other users must reach.",
        "* A directory of a container. It belongs to woodward's user, and the user of the image \
         must be able to enter it.",
    ])
    .guide("guides/disks.md")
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
    .details(&[
        "In `[defaults]`, the key applies to the services that have none of their own, and an \
         empty list opts out.",
        "The files are read with the tree, so an edit takes effect with an apply and not with a \
         restart. In a tree with one-shots, init steps or an unmounted file, each start does \
         reread a file in two cases:",
        "* The file was missing when the tree was read.",
        "* The file, or a link on the way to it, last changed while a one-shot was running. \
         Scheduled jobs and the early run of `apply_first` do not count. An apply restarts no \
         service for such a change, so use `woodward restart` if it was your own edit.",
        "A missing file needs the `-`, unless it is unmounted or the service follows an init \
         step. Without the `-`, that service does not start while the file is missing. The new \
         values do not reach `${env.NAME}` or a `container`, and are masked in messages only \
         after the next apply.",
    ])
    .guide("reference/tree-files.md")
    .plain(Plain::Differs("follows-links"))
    .proved()
    .path(PathUse::Guarded)
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("'${dir}/env'"),
    key(
        "pass_environment",
        Kind::BooleanOrNames,
        "",
        "Whether the service inherits woodward's own environment, or a list of the variables \
         that it inherits. Default: true, but not with another `user`.",
    )
    .details(&[
        "A service with another `user` inherits only `PATH`, `TZ` and the locale (`LANG`, \
         `LANGUAGE` and `LC_*`), so that the keys in root's shell do not reach it. To pass one \
         more variable, write `environment.NAME = \"${env.NAME}\"`. A list passes only the \
         listed variables, without `PATH` or the locale.",
        "The rule also applies to the variables of a supervised unit, including those of \
         `--env`. A native unit gets those of `--env` whatever its user. Under a container's \
         init and in a `supervisord.conf`, every service inherits the whole environment by \
         default.",
        "A process that release 0.10 has started keeps the whole environment until it exits, and \
         so do its probes, hooks and commands.",
        "No service inherits the variables that systemd addresses to woodward itself, such as \
         `NOTIFY_SOCKET`, `LISTEN_FDS` and `WATCHDOG_USEC`.",
    ])
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("['PATH']"),
    key(
        "before_start",
        Kind::Commands,
        "",
        "Commands to run before the service starts. If one fails, the start fails.",
    )
    .exported()
    .proved()
    .means(Apply::NextStart, Unit::Allowed, Container::OnHost)
    .sample("'true'"),
    key(
        "after_ready",
        Kind::Commands,
        "",
        "Commands to run after the service is ready. If one fails, the start fails. For a \
         one-shot, they run only in a native unit.",
    )
    .exported()
    .proved()
    .means(Apply::NextStart, Unit::Allowed, Container::OnHost)
    .sample("'true'"),
    key(
        "before_kill",
        Kind::Table(&[BEFORE_KILL]),
        "",
        "A command that collects evidence from a hung service before it is stopped or killed. It \
         does not apply to a `unit`.",
    )
    .guide("guides/health-checks.md")
    .plain(Plain::Differs("no-before-kill"))
    .proof(Proof::Differs("no-before-kill"))
    .means(Apply::Now, Unit::InFile, Container::Inside),
    key(
        "after_stop",
        Kind::Commands,
        "",
        "Commands to run after the service has exited. A failure is reported, and can keep a \
         failover group on its node.",
    )
    .details(&[
        "The commands together get another `shutdown` timeout, or 5 s with `brutal_kill`, even \
         if the service had to be killed. The `shutdown` of a stopping supervisor can shorten \
         that time. They get the same variables as under systemd:",
        "* `SERVICE_RESULT` is `success`, `exit-code`, `signal`, `timeout`, or `resources` if \
         the service could not be started.",
        "* `EXIT_CODE` is `exited` or `killed`.",
        "* `EXIT_STATUS` is the exit code, or the signal's name without `SIG`.",
        "When a node loses its lease, its services get SIGKILL without their `stop.command`, so \
         only these hooks can undo local state. They then run in reverse order when all \
         processes of the group are gone, with `WOODWARD_LEASE=expired` and the old \
         `FENCING_TOKEN`.",
        "* The node waits for the hooks before it starts the group again. Other nodes do not, so \
         a hook must not write to shared storage. If they must wait, use `failover.fencing`.",
        "* Behind `failover.gate`, a hook can reach only loopback and Unix sockets.",
        "* The next daemon repeats missed or interrupted hooks unless the host has rebooted, so \
         make them idempotent.",
    ])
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
    .details(&[
        "A prompt or a progress indicator reaches its destination after about a second, without \
         waiting for its newline:",
        "* A log file and raw output continue the line later. If another service writes there \
         first, its line stays whole, and the rest of the unfinished line follows on a new line.",
        "* The journal and the console get each piece as a line that ends in `[woodward: line \
         continues]`. `logs --follow` prints the line when it is complete.",
        "* A line that is still unfinished when its service exits gets a newline, so that the \
         next run begins on a line of its own.",
        "* A line of JSON waits for its end, because a parser cannot use a piece. So do raw \
         output of more than 64 KiB and a line that a full output buffer of 4 KiB has cut off, \
         because they are not prompts.",
    ])
    .guide("guides/logs.md")
    .exported()
    .proof(Proof::EqualFor(&["auto", "journal", "null"]))
    .means(Apply::Restart, Unit::InFile, Container::OnHost)
    .sample("'null'"),
    key(
        "stderr",
        Kind::ChoiceOrTable(&["joined", "separate", "auto", "journal", "inherit", "raw", "null"], &[OUTPUT]),
        "joined",
        "`joined` merges standard error with standard output in the order written. `separate` \
         labels each line with its stream, but the order between the streams is then \
         approximate. Any value of `output` gives standard error its own destination.",
    )
    .details(&[
        "Here `inherit` and `raw` mean woodward's standard error.",
    ])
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
    .details(&[
        "The table takes one probe. An `exec` probe, here and in `health`, gets the service's \
         PID in `MAINPID` unless it runs in a container.",
        "An `http` probe follows up to ten redirects on the same host, and judges the final \
         status. A redirect to another host or another scheme is not followed and counts as \
         success. If `status` is itself a redirect code, redirects are not followed. The URL \
         cannot contain credentials.",
        "In `headers`, `Host` and `User-Agent` replace the defaults. A value cannot contain a \
         line break, and `Connection`, `Content-Length` and `Transfer-Encoding` cannot be set.",
        "An apply that changes the table starts a service again if that service is still waiting \
         to become ready.",
    ])
    .guide("guides/health-checks.md")
    .exported()
    .means(Apply::NextStart, Unit::Allowed, Container::OnHost),
    key(
        "health",
        Kind::Table(&[HEALTH]),
        "",
        "Health check (liveness probe). It takes one probe, as `ready` does.",
    )
    .details(&[
        "A table without a probe repeats the probe in `ready` with its options, if that is \
         `tcp`, `unix`, `http`, `exec` or `corbaloc`.",
    ])
    .guide("guides/health-checks.md")
    .exported()
    .means(Apply::Now, Unit::Allowed, Container::OnHost),
    key(
        "busy",
        Kind::Table(&[BUSY]),
        "",
        "A probe that makes planned restarts, stops, applies and moves wait while it succeeds.",
    )
    .guide("guides/busy-services.md")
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
        "Socket activation: listening sockets that stay open across restarts, backoff delays and \
         crashes of the daemon. Clients that connect meanwhile are queued instead of refused.",
    )
    .details(&[
        "The service receives the sockets as it would from systemd: as file descriptors 3 and \
         up, in the order listed, described by `LISTEN_FDS`, `LISTEN_FDNAMES` and `LISTEN_PID`. \
         The sockets are closed while the service is stopped by an operator, done or parked. \
         After a failed apply they stay open, so that clients wait for the rollback.",
        "The instances of one `each` or template may have the same entry. They all accept from \
         one socket, which stays open while any of them needs it. Under `one_for_one`, an apply \
         restarts them one at a time, so the others keep serving. Any other two services with \
         overlapping addresses are an error. These rules apply to `each`:",
        "* The entries must be identical, and the service cannot be `lazy` or a one-shot.",
        "* Each instance needs `ready`, with a probe or with `settle`. Otherwise a broken \
         release would replace all instances.",
        "* A `tcp`, `unix` or `http` probe cannot use the shared address, because another \
         instance would answer it. Use `ready.notify`, `ready.log` or `ready.settle`. Or add an \
         entry such as `{ name = \"probe\", stream = \"127.0.0.1:900${n}\" }`, and probe that \
         address.",
        "* woodward cannot tell when an `exec` probe, or a probe through a proxy, reaches the \
         shared socket. Such a probe passes for a broken instance.",
        "The program must accept from the descriptor that it is given, as Node.js does with \
         `listen({fd: 3})`, and finish its requests at the stop signal. It must neither call \
         `shutdown()` on a shared socket nor delete the socket's file, because the other \
         instances still use them.",
    ])
    .example(&[
        r#"listen = [{ stream = "*:80" }, { unix = "/run/web.sock", mode = "0660" }]"#,
    ])
    .exported()
    .means(Apply::Restart, Unit::InFile, Container::NotDocker),
    key(
        "memory_max",
        Kind::SizeOrInfinity,
        "",
        "Memory limit. Above it, the kernel kills processes of the service.",
    )
    .details(&[
        "Like the other cgroup limits, it covers everything that the service starts, including \
         its hooks. \"infinity\" removes an inherited limit. If the host cannot enforce a limit, \
         woodward warns, records a `limits_missing` event, and runs the service with its other \
         limits.",
        "It sets `memory.max`, or `memory.limit_in_bytes` with cgroup v1. Without the memory \
         controller, it sets `RLIMIT_DATA` for each process.",
    ])
    .exported()
    .directive()
    .means(Apply::Limit, Unit::InFile, Container::OnHost)
    .sample("'7G'"),
    key(
        "memory_high",
        Kind::SizeOrInfinity,
        "",
        "Memory use above which the service is throttled.",
    )
    .details(&[
        "It sets `memory.high`. With cgroup v1 it sets `memory.soft_limit_in_bytes`, which \
         applies only while the host is short of memory, and which recent kernels ignore. \
         Without the memory controller, it is not enforced.",
    ])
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
    .details(&[
        "It sets `cpu.weight`, or `cpu.shares` with cgroup v1. Without the CPU controller, it is \
         not enforced.",
    ])
    .exported()
    .directive()
    .means(Apply::Limit, Unit::InFile, Container::OnHost)
    .sample("7"),
    key(
        "cpu_quota",
        Kind::Percent,
        "",
        "CPU limit, in percent of one CPU.",
    )
    .details(&[
        "It sets `cpu.max`, or `cpu.cfs_quota_us` with cgroup v1. Without the CPU controller, it \
         is not enforced.",
    ])
    .exported()
    .directive()
    .means(Apply::Limit, Unit::InFile, Container::OnHost)
    .sample("'70%'"),
    key(
        "tasks_max",
        Kind::CountOrInfinity,
        "",
        "The maximum number of processes and threads.",
    )
    .details(&[
        "It sets `pids.max`. Without that controller, it sets `RLIMIT_NPROC`, but only for a \
         `user` other than root.",
    ])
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
    .details(&[
        "It sets `io.weight` and `io.bfq.weight`, or `blkio.weight` and `blkio.bfq.weight` with \
         cgroup v1. It needs the BFQ I/O scheduler or the iocost controller.",
    ])
    .exported()
    .directive()
    .means(Apply::Limit, Unit::InFile, Container::OnHost)
    .sample("7"),
    key(
        "no_new_privileges",
        Kind::Boolean,
        "",
        "Prevent the service from gaining privileges by executing a program, like systemd's \
         `NoNewPrivileges=`.",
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
    .details(&[
        "With `user`, they are also ambient, so the key stands for systemd's \
         `CapabilityBoundingSet=` and `AmbientCapabilities=`. Without root, only `[]` is \
         possible, and it sets `no_new_privileges`.",
    ])
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("['CAP_CHOWN']"),
    key(
        "private_tmp",
        Kind::Boolean,
        "",
        "Give the service its own /tmp and /var/tmp, which are in memory and empty at each \
         start.",
    )
    .details(&[
        "The key is like systemd's `PrivateTmp=`. Without root, it uses a user namespace.",
    ])
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("true"),
    key(
        "read_only_paths",
        Kind::Strings,
        "",
        "Paths below which the service cannot write, like systemd's `ReadOnlyPaths=`. They must \
         exist.",
    )
    .details(&[
        "Without root, the key uses Landlock, or a user namespace before Linux 6.2. Landlock \
         turns on `no_new_privileges`, and files that are created next to a listed path after \
         the start are read-only too.",
    ])
    .exported()
    .path(PathUse::AsService)
    .directive()
    .means(Apply::Restart, Unit::InFile, Container::Refused(USE_MOUNTS))
    .sample("['/usr']"),
    key(
        "harden",
        Kind::Choice(&["strict"]),
        "",
        "A sandbox preset that includes a read-only system and few devices.",
    )
    .details(&[
        "It sets these restrictions, each named with its equivalent in systemd:",
        "* No new privileges (`NoNewPrivileges=yes`).",
        "* No capabilities, even for root (`CapabilityBoundingSet=`). `capabilities` overrides \
         that.",
        "* A private /tmp and /var/tmp (`PrivateTmp=yes`). `private_tmp = false` shows the \
         host's directories, read-only.",
        "* A read-only file system, including /etc, /home, /var, /run and /sys \
         (`ProtectSystem=strict`, `ProtectHome=read-only`, `ProtectControlGroups=yes`). The \
         paths in `directories` are writable.",
        "* A /dev with only `null`, `zero`, `full`, `random`, `urandom`, `tty`, `pts`, `shm`, \
         `mqueue`, `hugepages` and `log` (`PrivateDevices=yes`).",
        "* Read-only `sys`, `sysrq-trigger`, `irq`, `bus`, `fs`, `acpi` and `mtrr` in /proc \
         (`ProtectKernelTunables=yes`).",
        "* `EPERM` for system calls that set clocks, load modules, mount, reboot, swap, trace, \
         or use I/O ports, keyrings, BPF or userfaultfd (`SystemCallFilter=~@clock @module \
         @mount @reboot @swap @debug @raw-io @keyring @obsolete`, `ProtectKernelModules=yes`, \
         `ProtectClock=yes`, `ProtectKernelLogs=yes`).",
        "* Termination on a system call of another architecture \
         (`SystemCallArchitectures=native`).",
        "It does not isolate the network, users or PIDs, and has no equivalent of \
         `MemoryDenyWriteExecute=`, `RestrictAddressFamilies=` or `LockPersonality=`. Its system \
         call filter is a deny list, which does not protect against every kernel bug. Generated \
         units have the deviation `harden-extras`.",
        "Hooks, probes and the stop command have the same restrictions as their service, also \
         those of the other sandbox keys, and each has its own empty /tmp. If a restriction \
         cannot be applied, the start fails, which `woodward check` predicts.",
        "Without root, the key uses a user namespace. So does root in a container that lacks \
         `CAP_SYS_ADMIN`, if the runtime allows that. A sandboxed service then cannot have a \
         different `user` than woodward.",
    ])
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Inside)
    .sample("'strict'"),
];
