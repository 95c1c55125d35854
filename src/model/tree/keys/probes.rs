//! The keys of `ready` and `health`. A key without [`Key::means`] has the meaning of its table.

use super::{Apply, Container, Key, Kind, PathUse, Plain, Unit, key};

/// What a key of `ready` or `health` has to do with probes. A table may have at most one probe,
/// which replaces any inherited probe and its options.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// The key is not tied to one probe.
    Setting,
    /// The key selects a probe that `health` cannot take over from `ready`.
    Probe,
    /// The key selects a probe that gives the same result until something changes, so `health` can
    /// repeat it.
    Repeatable,
    /// The key selects a probe that listens to the service's own process, which an external child
    /// lacks.
    NeedsProcess,
    /// The key is an option of the probe with this key.
    OptionOf(&'static str),
}

const USE_NOTIFY: &str = "use ready = { notify = true }, or another probe";

const STATUS: Key =
    key("status", Kind::Integer(100, 599), "", "With http: the required status code.")
        .proved()
        .role(Role::OptionOf("http"))
        .sample("204")
        .beside("http = 'http://127.0.0.1:7/'");
const HEADERS: Key = key(
    "headers",
    Kind::Environment,
    "",
    "With http: request headers, as names and values. Host also sets the name that the certificate must \
     have.",
)
.proved()
.role(Role::OptionOf("http"))
.sample("{ Accept = 'x' }")
.beside("http = 'https://127.0.0.1:7/'");
const CA_FILE: Key = key(
    "ca_file",
    Kind::Path,
    "",
    "With an https URL: a PEM file with the CA certificates to trust, or with the server's \
     self-signed certificate. Default: those of the system.",
)
.path(PathUse::Guarded)
.role(Role::OptionOf("http"))
.sample("'/x'")
.beside("http = 'https://127.0.0.1:7/'");
const INSECURE_SKIP_VERIFY: Key = key(
    "insecure_skip_verify",
    Kind::Boolean,
    "",
    "With an https URL: accept any server certificate.",
)
.role(Role::OptionOf("http"))
.sample("true")
.beside("http = 'https://127.0.0.1:7/'");

const OPERATION: Key = key(
    "operation",
    Kind::Text,
    "",
    "With corbaloc: an operation without arguments that is called on the object, such as _get_state or ping. \
     An exception is a failure.",
)
.proved()
.role(Role::OptionOf("corbaloc"))
.sample("'ping'")
.beside("corbaloc = 'corbaloc::127.0.0.1:7/X'");

/// Keys of `ready`.
pub(crate) const READY: &[Key] = &[
    key("notify", Kind::OnlyTrue, "", "Ready when the service sends READY=1 to NOTIFY_SOCKET.")
        .proved()
        .role(Role::NeedsProcess)
        .sample("true"),
    key(
        "fd",
        Kind::Integer(3, 1023),
        "",
        "Ready when the service writes a newline to this file descriptor, which must be higher \
         than those of `listen`.",
    )
    .role(Role::NeedsProcess)
    .means(Apply::NextStart, Unit::NoDescriptors, Container::Refused(USE_NOTIFY))
    .sample("3"),
    key("tcp", Kind::TcpAddress, "", "Ready when host:port accepts a connection.")
        .proved()
        .role(Role::Repeatable)
        .sample("'127.0.0.1:7'"),
    key("unix", Kind::Path, "", "Ready when this Unix socket accepts a connection.")
        .proved()
        .path(PathUse::Guarded)
        .role(Role::Repeatable)
        .sample("'/x'"),
    key(
        "http",
        Kind::HttpAddress,
        "",
        "Ready when a GET request returns 2xx or 3xx, or the code given in status.",
    )
    .proved()
    .role(Role::Repeatable)
    .sample("'http://127.0.0.1:7/'"),
    STATUS,
    HEADERS,
    CA_FILE,
    INSECURE_SKIP_VERIFY,
    key("exec", Kind::Command, "", "Ready when this command exits with 0.")
        .proved()
        .role(Role::Repeatable)
        .means(Apply::NextStart, Unit::Allowed, Container::Inside)
        .sample("'true'"),
    key("log", Kind::Text, "", "Ready when a line of output contains this text.")
        .proved()
        .role(Role::NeedsProcess)
        .means(Apply::NextStart, Unit::NoDescriptors, Container::OnHost)
        .sample("'words'"),
    key("file", Kind::Path, "", "Ready when this file is written after the start.")
        .proved()
        .path(PathUse::Guarded)
        .role(Role::Probe)
        .sample("'/x'"),
    key("contains", Kind::Text, "", "With file: text that the file must contain.")
        .proved()
        .role(Role::OptionOf("file"))
        .sample("'words'")
        .beside("file = '/x'"),
    key("corbaloc", Kind::Corbaloc, "", "Ready when this CORBA object exists.")
        .proved()
        .role(Role::Repeatable)
        .sample("'corbaloc::127.0.0.1:7/X'"),
    OPERATION,
    key(
        "service",
        Kind::Text,
        "",
        "For an external child: ready when the service with this full path is ready on another \
         host, as reported through etcd.",
    )
    .guide("guides/dependencies-between-hosts.md")
    .plain(Plain::Refused)
    .role(Role::Probe)
    .means(Apply::Restart, Unit::Conflicts, Container::Conflicts)
    .sample("'other/b'")
    .was("'other/a'")
    .needs("kind = 'external'"),
    key(
        "device",
        Kind::Path,
        "",
        "For an external child: ready while this character or block device exists. The path is \
         absolute, and may be a symbolic link.",
    )
    .path(PathUse::Watched)
    .role(Role::Probe)
    .means(Apply::Restart, Unit::Conflicts, Container::Conflicts)
    .sample("'/dev/zero'")
    .was("'/dev/null'")
    .needs("kind = 'external'"),
    key(
        "within",
        Kind::DurationOrInfinity,
        "1m",
        "Start timeout: the start fails if the service is not ready within this time.",
    )
    .plain(Plain::RenderedIfSet)
    .proved()
    .sample("'7s'"),
    key(
        "settle",
        Kind::Duration,
        "0ms",
        "How long the probe must keep succeeding before the service is ready. Without a probe, \
         how long the service must run. For an external child, how long to wait after its \
         service has become ready.",
    )
    .proved()
    .sample("'7s'"),
];

/// Keys of `health`.
pub(crate) const HEALTH: &[Key] = &[
    key("tcp", Kind::TcpAddress, "", "Healthy if host:port accepts a connection.")
        .proved()
        .role(Role::Repeatable)
        .sample("'127.0.0.1:7'"),
    key("unix", Kind::Path, "", "Healthy if this Unix socket accepts a connection.")
        .proved()
        .path(PathUse::Guarded)
        .role(Role::Repeatable)
        .sample("'/x'"),
    key(
        "http",
        Kind::HttpAddress,
        "",
        "Healthy if a GET request returns 2xx or 3xx, or the code given in status.",
    )
    .proved()
    .role(Role::Repeatable)
    .sample("'http://127.0.0.1:7/'"),
    STATUS,
    HEADERS,
    CA_FILE,
    INSECURE_SKIP_VERIFY,
    key("exec", Kind::Command, "", "Healthy if this command exits with 0.")
        .proved()
        .role(Role::Repeatable)
        .means(Apply::Now, Unit::Allowed, Container::Inside)
        .sample("'true'"),
    key("corbaloc", Kind::Corbaloc, "", "Healthy if this CORBA object exists.")
        .proved()
        .role(Role::Repeatable)
        .sample("'corbaloc::127.0.0.1:7/X'"),
    OPERATION,
    key("file", Kind::Path, "", "Healthy if this file is no older than max_age.")
        .path(PathUse::Guarded)
        .role(Role::Probe)
        .sample("'/x'")
        .was("'/y'")
        .beside("max_age = '1h'"),
    key("max_age", Kind::Duration, "", "With file: the maximum age of the file.")
        .role(Role::OptionOf("file"))
        .sample("'7h'")
        .was("'1h'")
        .beside("file = '/x'"),
    key(
        "watchdog",
        Kind::Duration,
        "",
        "Healthy if the service sends WATCHDOG=1 to NOTIFY_SOCKET at least this often.",
    )
    .role(Role::NeedsProcess)
    .means(Apply::Restart, Unit::NoDescriptors, Container::OnHost)
    .sample("'7s'"),
    key(
        "memory",
        Kind::Size,
        "",
        "A memory mark, alone or beside a probe: a service that stays above it is restarted in \
         an orderly way.",
    )
    .plain(Plain::Refused)
    .means(Apply::Now, Unit::InFile, Container::OnHost)
    .sample("'7G'"),
    key(
        "action",
        Kind::Choice(&["restart", "report"]),
        "restart",
        "What happens to an unhealthy service. With report, it is shown as degraded and keeps running.",
    )
    .proved()
    .sample("'report'")
    .beside("exec = 'true'"),
    key(
        "class",
        Kind::Choice(&["critical", "not_so_critical", "not_critical"]),
        "",
        "A preset for the check interval (`every`): critical is 20s, not_so_critical is 40s and \
         not_critical is 60s.",
    )
    .proved()
    .sample("'critical'")
    .beside("exec = 'true'"),
    key("every", Kind::Duration, "10s", "The interval between checks.")
        .proved()
        .sample("'7s'")
        .beside("exec = 'true'"),
    key(
        "retry_every",
        Kind::Duration,
        "",
        "A shorter interval from the start of a failed check to the start of the next. Default: \
         the same as `every`.",
    )
    .proved()
    .sample("'7s'")
    .beside("exec = 'true'"),
    key("timeout", Kind::Duration, "3s", "The timeout for one check.")
        .proved()
        .sample("'7s'")
        .beside("exec = 'true'"),
    key(
        "misses",
        Kind::Integer(1, 1000),
        "3",
        "The number of consecutive failed checks that make the service unhealthy.",
    )
    .proved()
    .sample("7")
    .beside("exec = 'true'"),
    key("start_after", Kind::Duration, "0ms", "The delay before the first check.")
        .proved()
        .sample("'7s'")
        .beside("exec = 'true'"),
    key(
        "shutdown",
        Kind::Shutdown,
        "",
        "The stop timeout for an unhealthy service. Default: the service's `shutdown` if that is set, and otherwise 5s.",
    )
    .proved()
    .sample("'7s'")
    .beside("exec = 'true'"),
];

/// Keys of `busy`.
pub(crate) const BUSY: &[Key] = &[
    key("file", Kind::Path, "", "Busy while this file exists.")
        .path(PathUse::Guarded)
        .role(Role::Probe)
        .sample("'/x'"),
    key("exec", Kind::Command, "", "Busy while this command exits with 0.")
        .role(Role::Repeatable)
        .means(Apply::Now, Unit::Allowed, Container::Inside)
        .sample("'true'"),
    key(
        "http",
        Kind::HttpAddress,
        "",
        "Busy while a GET request returns 2xx or 3xx, or the code given in status.",
    )
    .role(Role::Repeatable)
    .sample("'http://127.0.0.1:7/'"),
    STATUS,
    key(
        "notify",
        Kind::OnlyTrue,
        "",
        "Busy from X_WOODWARD_BUSY=1 until X_WOODWARD_BUSY=0, sent to NOTIFY_SOCKET. It is not \
         available for a container, a unit or a task.",
    )
    .role(Role::NeedsProcess)
    .means(
        Apply::Restart,
        Unit::NoDescriptors,
        Container::Refused("use file, exec or http in `busy`"),
    )
    .sample("true"),
    key("drain", Kind::Command, "", "Tells the service to finish its work and begin no more.")
        .means(Apply::Now, Unit::Allowed, Container::Inside)
        .sample("'true'")
        .beside("file = '/x'"),
    key(
        "resume",
        Kind::Command,
        "",
        "Tells a drained service that keeps running to accept work again. It needs `drain`.",
    )
    .means(Apply::Now, Unit::Allowed, Container::Inside)
    .sample("'true'")
    .beside("file = '/x', drain = 'true'"),
    key("max", Kind::Duration, "30m", "How long one operation waits for the service.")
        .sample("'7s'")
        .beside("file = '/x'"),
    key("every", Kind::Duration, "1s", "The interval between probes.")
        .sample("'7s'")
        .beside("file = '/x'"),
    key("timeout", Kind::Duration, "3s", "The timeout for one probe.")
        .sample("'7s'")
        .beside("file = '/x'"),
];

/// Returns the role of a key of `ready` or `health`.
pub(crate) fn role(name: &str) -> Role {
    READY.iter().chain(HEALTH).find(|key| key.name == name).map_or(Role::Setting, |key| key.role)
}

/// Returns whether a key of `ready` or `health` selects a probe.
pub(crate) fn is_probe(name: &str) -> bool {
    matches!(role(name), Role::Probe | Role::Repeatable | Role::NeedsProcess)
}

/// Returns the keys of the probes in `ready` that `health` can repeat.
pub(crate) fn repeatable_probes() -> impl Iterator<Item = &'static str> {
    READY.iter().filter(|key| key.role == Role::Repeatable).map(|key| key.name)
}
