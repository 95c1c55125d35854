//! The keys inside the tables of a service, apart from `ready` and `health`. A key without
//! [`Key::means`] has the meaning of its table.

use super::{Apply, Container, Key, Keys, Kind, PathUse, Plain, Proof, Unit, key};

/// Keys of `container`.
pub(crate) const CONTAINER: &[Key] = &[
    key(
        "image",
        Kind::Text,
        "",
        "The name of the image.",
    )
    .details(&[
        "A missing image is pulled before the start, which does not count toward `ready.within` \
         or `runtime_max`.",
        "When a pull or a build gives the name to an image with other layers or another \
         configuration, nothing restarts. An apply and `status` note that, with the command to \
         run, except for the instances of a template. `status` does not wait for the runtime, so \
         the note may appear only at its next call.",
    ])
    .sample("'absent'")
    .was("'other'")
    .beside("engine = 'podman'"),
    key(
        "rootfs",
        Kind::Path,
        "",
        "A directory with a root file system, used instead of an image. Files that the container \
         changes in it stay changed.",
    )
    .path(PathUse::ByRuntime)
    .sample("'/usr'")
    .was("'/var'")
    .beside("engine = 'podman'"),
    key(
        "engine",
        Kind::Choice(&["podman", "docker", "crun", "runc"]),
        "",
        "The container runtime. Default: the first one installed of podman, docker, crun and \
         runc.",
    )
    .details(&[
        "Set the key if you use docker, because installing podman would move the service away \
         from its volumes. podman must be 4.0 or later. docker supports only `image`. crun and \
         runc support only `rootfs`, and neither `ports` nor `options`.",
    ])
    .sample("'docker'")
    .was("'podman'")
    .beside("image = 'absent'"),
    key(
        "name",
        Kind::Text,
        "",
        "The container's name. Default: the service's path with dots instead of slashes, such as \
         site.analysis.",
    )
    .sample("'n'")
    .beside("image = 'absent', engine = 'podman'"),
    key(
        "mounts",
        Kind::Strings,
        "",
        "Mounts, such as \"/srv/data:/data\". Append :ro for a read-only mount.",
    )
    .path(PathUse::ByRuntime)
    .sample("['/usr:/x']")
    .beside("image = 'absent', engine = 'podman'"),
    key(
        "ports",
        Kind::Strings,
        "",
        "Published ports. \"8080:80\" maps port 8080 of the host to port 80 of the container.",
    )
    .sample("['7:7']")
    .beside("image = 'absent', engine = 'podman'"),
    key(
        "network",
        Kind::Text,
        "",
        "host, none, or a network of the container runtime. Required unless ports is set, which selects \
         the runtime's default.",
    )
    .details(&[
        "With `host`, other hosts can reach every port that the container opens on all \
         addresses.",
        "`--network` in `options` does not replace this key, but adds a network, which the \
         container joins before it starts. To add a host name, write \
         `--network=name=front,alias=www` for docker or `--network=front:alias=www` for podman.",
        "podman's name server (`aardvark-dns`) outlives the service that started it. With \
         netavark 1.4, a network's bridge can change its MAC address when a container leaves, \
         and the other containers then cannot resolve names until their ARP entries expire.",
    ])
    .sample("'none'")
    .beside("image = 'absent', engine = 'podman'"),
    key("read_only", Kind::Boolean, "false", "Make the container's root file system read-only.")
        .sample("true")
        .beside("image = 'absent', engine = 'podman'"),
    key(
        "keep",
        Kind::Boolean,
        "false",
        "Keep the container's files outside of volumes across crashes, restarts and reboots, \
         until its image or configuration changes.",
    )
    .details(&[
        "When the image, the command, a variable, a limit, the service's path or a key of \
         `container` changes, the next start discards the files. Pulling a newer image is such a \
         change. A rebuild is not, if the layers and the configuration of the image stay the \
         same. Docker's containerd store deletes the earlier image, so there a container that \
         release 0.10 has created is still replaced by its first rebuild.",
        "* With docker, the stopped container remains and is started again. It is replaced if \
         one of its networks, or a container whose namespaces it shares, was replaced. To \
         discard the files, stop the service and run `docker rm NAME`. `docker logs` refuses the \
         container unless `options` sets `--log-driver`, because that log would grow for as long \
         as the container exists.",
        "* With podman 4.1 or later, the files and variables are committed to a local image \
         after each run. That takes longer the more was written, so put large data in volumes. \
         To discard the files, stop the service and run `podman rmi \
         localhost/woodward-kept:TAG`.",
        "The container or image also remains when you remove the service from the tree. The key \
         cannot be combined with `rootfs`, `ready.notify` or `health.watchdog`.",
        "With `network = \"container:NAME\"`, the service fails when that container exits, so \
         that its restart joins the new network. It gets its stop signal and is killed after 10 \
         s, or with docker after `shutdown` if that is longer.",
    ])
    .sample("true")
    .beside("image = 'absent', engine = 'podman'"),
    key(
        "options",
        Kind::Strings,
        "",
        "Additional options for podman run or docker run, such as \"--device=/dev/fuse\".",
    )
    .details(&[
        "The container's first process is PID 1, so it ignores signals for which it has no \
         handler, and is killed only when `shutdown` expires. For such a program, add `--init`.",
        "With `--tty`, the container gets a terminal, and its output is logged as usual. With \
         `stdin = \"open\"`, the terminal's input stays open, and the podman client keeps \
         running beside the container.",
    ])
    .sample("['--init']")
    .beside("image = 'absent', engine = 'podman'"),
];

/// Keys of `schedule`.
pub(crate) const SCHEDULE: &[Key] = &[
    key("at", Kind::Paths, "", "A cron or systemd calendar expression, or a list of them.")
        .proved()
        .sample("'2191-01-01'")
        .was("'2190-01-01'"),
    key("every", Kind::Duration, "", "A fixed interval between runs, used instead of `at`.")
        .proof(Proof::Differs("timer-rules"))
        .sample("'901d'")
        .was("'900d'"),
    key(
        "zone",
        Kind::Text,
        "",
        "The time zone for `at`, such as \"America/Santiago\". Default: the host's time zone.",
    )
    .proof(Proof::Differs("timer-rules"))
    .sample("'UTC'")
    .beside("at = '2190-01-01'"),
    key("late", Kind::DurationOrInfinity, "1m", "How late a run may still start after its scheduled time.")
        .plain(Plain::Differs("timer-rules"))
        .proof(Proof::Differs("timer-rules"))
        .sample("'7h'")
        .beside("at = '2190-01-01'"),
    key(
        "overlap",
        Kind::Choice(&["skip", "wait", "replace"]),
        "skip",
        "What happens when the job is due while its previous run is still going.",
    )
    .proof(Proof::Differs("timer-cannot-replace"))
    .sample("'replace'")
    .beside("at = '2190-01-01'"),
    key(
        "spread",
        Kind::Duration,
        "",
        "Spread runs across hosts: each host delays every run by its own fixed offset, which is less than \
         this duration.",
    )
    .proof(Proof::Differs("timer-rules"))
    .sample("'7m'")
    .beside("at = '2190-01-01'"),
];

/// Keys of `backoff`.
pub(crate) const BACKOFF: &[Key] = &[
    key(
        "immediate",
        Kind::Integer(0, 1_000_000),
        "1",
        "The number of immediate restarts before the backoff delay applies.",
    )
    .plain(Plain::Differs("backoff-rules"))
    .proved()
    .sample("7"),
    key("first", Kind::Duration, "2s", "The first delay.").proved().sample("'7s'"),
    key(
        "factor",
        Kind::Number(1.0, 1000.0),
        "2",
        "The factor by which each delay is longer than the previous one.",
    )
    .plain(Plain::Differs("backoff-rules"))
    .proved()
    .sample("7"),
    key("max", Kind::Duration, "30s", "The longest delay.")
        .plain(Plain::Differs("backoff-rules"))
        .proved()
        .sample("'7s'"),
    key(
        "jitter",
        Kind::Share,
        "10%",
        "The random variation of each delay, in either direction but not above `max`.",
    )
    .plain(Plain::Differs("backoff-rules"))
    .proved()
    .sample("'7%'"),
    key(
        "reset_after",
        Kind::Duration,
        "",
        "Reset the backoff once the service has been ready for this long. Default: max.",
    )
    .plain(Plain::Differs("backoff-rules"))
    .proved()
    .sample("'7s'"),
];

/// Keys of `limit`.
pub(crate) const LIMIT: &[Key] = &[
    key("intensity", Kind::Integer(0, 1_000_000), "5", "The most restarts allowed within period.")
        .proved()
        .sample("7")
        .was("5"),
    key("period", Kind::Seconds, "10m", "The time window in which restarts are counted.")
        .proved()
        .sample("'7s'")
        .beside("intensity = 5"),
    key(
        "exhausted",
        Kind::Choice(&["park", "escalate"]),
        "park",
        "When the service exceeds this limit, `park` leaves it down, and `escalate` makes its \
         supervisor give up.",
    )
    .proved()
    .sample("'escalate'")
    .beside("intensity = 5"),
    key(
        "retry_after",
        Kind::Duration,
        "",
        "How long to wait before retrying the parked service, together with its restart group. \
         Default: never.",
    )
    .plain(Plain::Differs("no-parking"))
    .proved()
    .sample("'7s'")
    .beside("intensity = 5"),
    key(
        "min_uptime",
        Kind::Duration,
        "",
        "Count only failed starts, and treat a run that was ready for less than this time as \
         one.",
    )
    .details(&[
        "Use the key for a service that exits regularly, such as a queue worker with a job \
         limit.",
        "* A failed start is counted and retried, whatever the exit status and the restart type. \
         Messages describe it as an exit before the service was ready.",
        "* Commands wait for this time. After a failed start, a plain `is-up` fails until it has \
         passed.",
        "* A longer run clears the count and the backoff. If the restart type restarts the \
         service, it restarts at once.",
        "* With \"0s\", only a service that never became ready has failed to start, and the \
         backoff applies to every restart.",
    ])
    .plain(Plain::Ignored)
    .sample("'7s'")
    .beside("intensity = 5"),
];

/// The keys of one element of `listen`.
pub(crate) const LISTEN: Keys = &[&[
    key(
        "name",
        Kind::Text,
        "",
        "The socket's name in LISTEN_FDNAMES, without a colon. Default: the service's id.",
    )
    .proved()
    .sample("'words'")
    .beside("unix = '${dir}/socket'"),
    key(
        "stream",
        Kind::Text,
        "",
        "A TCP socket, as \"host:port\". The host is an address, localhost or *.",
    )
    .proved()
    .sample("'127.0.0.1:7'"),
    key("datagram", Kind::Text, "", "A UDP socket, as \"host:port\".").sample("'127.0.0.1:7'"),
    key(
        "unix",
        Kind::Path,
        "",
        "The path of a Unix stream socket. woodward creates the directory, replaces a stale \
         socket file and removes the file afterwards.",
    )
    .proved()
    .path(PathUse::Guarded)
    .sample("'${dir}/socket'"),
    key(
        "mode",
        Kind::Octal,
        "",
        "Required with `unix`: the mode of the socket file, such as \"0660\" for its user and \
         group, or \"0666\" for every user.",
    )
    .proved()
    .sample("'0600'")
    .beside("unix = '${dir}/socket'"),
    key(
        "user",
        Kind::Account,
        "",
        "With unix: the owner of the socket file. Default: woodward's user.",
    )
    .proved()
    .sample("'nobody'")
    .beside("unix = '${dir}/socket'"),
    key("group", Kind::Account, "", "With unix: the group of the socket file.")
        .proved()
        .sample("'adm'")
        .beside("unix = '${dir}/socket'"),
    key(
        "backlog",
        Kind::Integer(1, 65_535),
        "4096",
        "The maximum number of connections waiting to be accepted.",
    )
    .proved()
    .sample("7")
    .beside("unix = '${dir}/socket'"),
    key("lazy", Kind::Boolean, "false", "Start the process on the first connection or datagram.")
        .details(&[
            "The service counts as ready while woodward is listening for it, so `ready` does not \
         apply. After a normal exit, woodward waits for the next client, and no restart is \
         counted. If the service exits within one second of its start and leaves a client \
         waiting, the exit counts as a crash.",
        ])
        .proved()
        .sample("true")
        .beside("unix = '${dir}/socket'"),
]];

const fn rlimit(name: &'static str, about: &'static str) -> Key {
    key(name, Kind::Rlimit, "", about).sample("7")
}

/// Keys of `limits`.
pub(crate) const LIMITS: &[Key] = &[
    rlimit("as", "Address space, bytes.").directive(),
    rlimit("core", "Core files, bytes.").proved(),
    rlimit("cpu", "CPU time, seconds.").directive(),
    rlimit("data", "Data segment, bytes.").directive(),
    rlimit("fsize", "Files written, bytes.").directive(),
    rlimit("locks", "File locks.").directive(),
    rlimit("memlock", "Locked memory, bytes.").proved(),
    rlimit("msgqueue", "Message queues, bytes.").directive(),
    rlimit("nice", "The lowest nice value allowed, written as 20 minus that value.").directive(),
    rlimit("nofile", "Open files.").proved(),
    rlimit("nproc", "Processes of the user.").proved(),
    rlimit("rss", "Resident memory, bytes.").directive(),
    rlimit("rtprio", "Real-time priority.").directive(),
    rlimit("rttime", "Real-time CPU time, microseconds.").directive(),
    rlimit("sigpending", "Queued signals.").directive(),
    rlimit("stack", "Stack, bytes.").proved(),
];

/// Keys of `output` as a table.
pub(crate) const OUTPUT: &[Key] = &[
    key(
        "file",
        Kind::Path,
        "",
        "The path of the log file. Missing directories are created, and services that name the \
         same file share it.",
    )
    .proved()
    .path(PathUse::Guarded)
    .sample("'${dir}/log'"),
    key(
        "max_size",
        Kind::Size,
        "",
        "Rotate the file when it exceeds this size. Default: no rotation.",
    )
    .plain(Plain::Differs("log-rotation"))
    .proof(Proof::Differs("log-rotation"))
    .sample("'7M'")
    .beside("file = '${dir}/log'"),
    key("keep", Kind::Integer(0, 1000), "5", "The number of rotated files to keep.")
        .plain(Plain::Differs("log-rotation"))
        .proof(Proof::Differs("log-rotation"))
        .sample("7")
        .beside("file = '${dir}/log', max_size = '7M'"),
    key("user", Kind::Account, "", "The owner of the file. Default: woodward's user.")
        .plain(Plain::Differs("log-file"))
        .sample("'nobody'")
        .beside("file = '${dir}/log'"),
    key("group", Kind::Account, "", "The group of the file. Default: the service's group.")
        .plain(Plain::Differs("log-file"))
        .sample("'adm'")
        .beside("file = '${dir}/log'"),
    key("mode", Kind::Octal, "0640", "The mode of the file. woodward's umask narrows the default.")
        .plain(Plain::Differs("log-file"))
        .sample("'0644'")
        .beside("file = '${dir}/log'"),
    key(
        "preserve",
        Kind::Boolean,
        "false",
        "Leave the owner, group and mode of an existing file unchanged. Its mode carries over at \
         a rotation.",
    )
    .plain(Plain::Differs("log-file"))
    .sample("true")
    .beside("file = '${dir}/log'"),
    key(
        "stamp",
        Kind::Choice(&["none", "time", "stream", "both"]),
        "none",
        "Prefix each line with the time, the name of the stream, both or nothing.",
    )
    .plain(Plain::Differs("log-file"))
    .proof(Proof::Differs("log-file"))
    .sample("'time'")
    .beside("file = '${dir}/log'"),
];

/// Keys of `log_rate_limit`.
pub(crate) const RATE: &[Key] = &[
    key(
        "lines",
        Kind::Integer(1, 1_000_000_000),
        "",
        "The number of lines allowed in each interval.",
    )
    .sample("7"),
    key("per", Kind::Duration, "1s", "The length of the interval.")
        .sample("'7s'")
        .beside("lines = 7"),
];

/// Keys of `stop`.
pub(crate) const STOP: &[Key] = &[
    key(
        "command",
        Kind::Command,
        "",
        "A command that stops the service, with MAINPID set. If the service is still running \
         afterwards, it gets the stop signal.",
    )
    .details(&[
        "The command has failed if it cannot be started, exits with another status than 0, or is \
         still running when the stop timeout expires. The service is stopped all the same. \
         woodward records a `hook_failed` event with the last output, and `woodward why` shows \
         both.",
        "`stop` and `shutdown` then exit with 1 when the services are down, and the event has \
         the field `fails_stop`. Every other operation goes on and can succeed: a restart, an \
         apply, a failover, `cluster stop`, a stop signal to woodward, and a stop by Pacemaker.",
        "The failure does not count if the service was not ready yet or was unhealthy, because \
         such a service may be unable to respond. In a container, the status 137 is a success, \
         because the command is killed together with the container that it has stopped. To \
         ignore the status, as the `-` prefix of `ExecStop=` does, write `[\"sh\", \"-c\", \
         \"COMMAND || true\"]`.",
    ])
    .proved()
    .sample("'true'"),
    key(
        "wait",
        Kind::Duration,
        "0ms",
        "For an asynchronous stop command: how long to wait for the service's exit after the \
         command has succeeded, before the signal is sent. The wait counts toward `shutdown`.",
    )
    .proved()
    .means(Apply::Now, Unit::InFile, Container::OnHost)
    .sample("'2s'")
    .beside("command = 'true'"),
    key(
        "input",
        Kind::Text,
        "",
        "Up to 1024 bytes to type into the console instead of running a stop command, such as \
         \"exit\\n\". The stop signal is sent after half of the `shutdown` timeout.",
    )
    .plain(Plain::Differs("no-console"))
    .proof(Proof::Differs("no-console"))
    .means(Apply::Now, Unit::InFile, Container::Conflicts)
    .sample("'exit'")
    .needs("console = true"),
    key(
        "signal",
        Kind::Signal,
        "SIGTERM",
        "The stop signal. SIGCONT follows, to wake a suspended process.",
    )
    .proved()
    .sample("'SIGUSR1'"),
    key(
        "kill",
        Kind::Choice(&["mixed", "group", "process"]),
        "mixed",
        "Which processes receive the signal, and which are waited for.",
    )
    .details(&[
        "* `mixed` signals the main process, and after its exit the processes that it leaves. A \
         stop therefore reaches an application behind a launcher such as `npm start`, and the \
         application gets the rest of the timeout.",
        "* `group` signals all processes of the service at once.",
        "* `process` signals and kills only the main process.",
        "`mixed` and `group` kill all remaining processes when the timeout expires. If the main \
         process exits without being stopped, they do so at once, unless a one-shot has \
         succeeded.",
        "With `process`, the other processes survive restarts of the service and of the daemon, \
         and share the service's resource limits. They are killed when woodward stops, and \
         before their failover group starts on another node. A survivor shares a `listen` socket \
         with the restarted service, but blocks the port of any other socket that it inherited. \
         Open such sockets with `SOCK_CLOEXEC`.",
    ])
    .exported()
    .proved()
    .means(Apply::Restart, Unit::InFile, Container::Conflicts)
    .sample("'group'"),
];

/// Keys of `before_kill`.
pub(crate) const BEFORE_KILL: &[Key] = &[
    key(
        "command",
        Kind::Command,
        "",
        "The command to run, with MAINPID set. Its output is kept as an event.",
    )
    .sample("'true'"),
    key("within", Kind::Duration, "30s", "How long the command may run.")
        .means(Apply::Now, Unit::InFile, Container::OnHost)
        .sample("'7s'")
        .beside("command = 'true'"),
];

/// Keys of `reload`.
pub(crate) const RELOAD: &[Key] = &[
    key("signal", Kind::Signal, "", "A signal to send to the main process.")
        .proved()
        .sample("'SIGHUP'"),
    key(
        "command",
        Kind::Command,
        "",
        "A command to run, with MAINPID set. It must exit with 0 within ten minutes. A second \
         reload waits until the first has finished.",
    )
    .proved()
    .means(Apply::Now, Unit::Allowed, Container::Inside)
    .sample("'true'"),
];
