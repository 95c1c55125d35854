//! Checks the `listen` sockets of a tree against each other.
//!
//! Only the instances of one service's `each` may have the same address. They then accept from one
//! socket, so a rolling restart leaves no gap. It relies on each instance to prove its own
//! readiness, or a broken release would replace all of them.

use std::collections::HashMap;
use std::net::{Ipv6Addr, SocketAddr};

use super::addresses;
use crate::plan::files::normalize;
use crate::plan::{Address, Check, Listen, Probe, WorkerPlan};
use crate::tree::expansion::expand::Reader;
use crate::tree::syntax::decoded::DecodedTable;
use crate::util::diagnostic::Report;
use crate::util::diagnostic::source::Span;

/// A socket that a service listens on.
pub(crate) struct Taken {
    /// The number of the `each` that has produced the service, or 0 if there is none.
    pub pool: u32,
    path: String,
    span: Span,
    key: String,
    /// The address of a TCP or UDP socket, and whether it is TCP.
    address: Option<(bool, SocketAddr)>,
    options: Options,
    is_oneshot: bool,
    is_lazy: bool,
    has_readiness: bool,
    /// The keys whose probe connects to this socket, with their positions.
    probed_by: Vec<(&'static str, Span)>,
}

/// The keys of a `listen` entry besides its address.
struct Options {
    /// The default name is the service's `id`, which differs between instances.
    written_name: Option<String>,
    mode: u32,
    user: Option<String>,
    group: Option<String>,
    backlog: i32,
}

impl Options {
    /// Returns the first key whose value differs.
    fn difference(&self, other: &Options) -> Option<&'static str> {
        if self.written_name != other.written_name {
            Some("name")
        } else if self.mode != other.mode {
            Some("mode")
        } else if self.user != other.user {
            Some("user")
        } else if self.group != other.group {
            Some("group")
        } else if self.backlog != other.backlog {
            Some("backlog")
        } else {
            None
        }
    }
}

impl Taken {
    /// Describes the socket `listen`, which `entry` declares at `span`, of the service with these
    /// `settings` and this `plan`.
    pub(super) fn new(
        listen: &Listen,
        entry: &DecodedTable,
        span: Span,
        settings: &DecodedTable,
        plan: &WorkerPlan,
    ) -> Taken {
        let address = match &listen.address {
            Address::Stream(text) => Address::parse(text).ok().map(|it| (true, it)),
            Address::Datagram(text) => Address::parse(text).ok().map(|it| (false, it)),
            Address::Unix(_) => None,
        };

        let health = match plan.health.as_ref().map(|health| &health.check) {
            Some(Check::Probe(probe)) => Some(probe),
            _ => None,
        };
        let mut probed_by = Vec::new();
        for (key, probe) in [("ready", plan.ready.as_ref()), ("health", health)] {
            if probe.is_some_and(|probe| reaches(probe, &listen.address)) {
                probed_by.push((key, settings.span(key).unwrap_or(span)));
            }
        }

        Taken {
            pool: 0,
            path: plan.path.clone(),
            span,
            key: listen.key(),
            address,
            options: Options {
                written_name: entry.text("name"),
                mode: listen.mode,
                user: listen.user.clone(),
                group: listen.group.clone(),
                backlog: listen.backlog,
            },
            is_oneshot: plan.oneshot,
            is_lazy: plan.lazy,
            has_readiness: super::worker::declares_readiness(settings),
            probed_by,
        }
    }

    fn conflicts_with(&self, other: &Taken) -> bool {
        match (self.address, other.address) {
            (Some((a_stream, a)), Some((b_stream, b))) => a_stream == b_stream && overlap(a, b),
            (None, None) => self.key == other.key,
            _ => false,
        }
    }

    /// Returns whether both belong to different instances of one service that keeps running.
    fn is_of_same_pool(&self, other: &Taken) -> bool {
        self.pool != 0
            && self.pool == other.pool
            && self.path != other.path
            && !self.is_oneshot
            && !other.is_oneshot
    }
}

fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    a.port() == b.port() && (a.ip().is_unspecified() || b.ip().is_unspecified() || a.ip() == b.ip())
}

/// Returns whether a probe connects to the socket at `address`.
fn reaches(probe: &Probe, address: &Address) -> bool {
    match (probe, address) {
        (Probe::Unix(probed), Address::Unix(file)) => normalize(probed) == normalize(file),
        (Probe::Tcp(probed), Address::Stream(text)) => reaches_port(probed, text),
        (Probe::Http { url, .. }, Address::Stream(text)) => {
            addresses::of_url(url).is_some_and(|probed| reaches_port(&probed, text))
        }
        _ => false,
    }
}

fn reaches_port(probed: &str, listening: &str) -> bool {
    let (Some((host, port)), Ok(listening)) = (probed.rsplit_once(':'), Address::parse(listening))
    else {
        return false;
    };
    if port.parse::<u16>() != Ok(listening.port()) {
        return false;
    }

    // A wildcard answers under every name of this host, and a probe of `localhost` tries both
    // loopback addresses.
    listening.ip().is_unspecified()
        || host == "localhost" && listening.ip() == Ipv6Addr::LOCALHOST
        || Address::parse(probed).is_ok_and(|probed| overlap(probed, listening))
}

/// Reports sockets that use the same port or file without being shared, and instances that cannot
/// share theirs.
pub(crate) fn check(reader: &mut Reader) {
    let taken = std::mem::take(&mut reader.sockets);
    let report = reader.report();

    // Only sockets with the same port or file can conflict.
    let mut alike: HashMap<(Option<u16>, &str), Vec<&Taken>> = HashMap::new();
    // The instances of a pool have one table, so its mistakes are reported only once.
    let mut has_failed: HashMap<u32, bool> = HashMap::new();
    for second in &taken {
        let port = second.address.map(|(_, address)| address.port());
        let file = if port.is_none() { second.key.as_str() } else { "" };
        let before = alike.entry((port, file)).or_default();
        // A service that lists an address twice must not pass as a sharing instance.
        let own = before.last().filter(|it| it.path == second.path && it.conflicts_with(second));
        let first = own.or_else(|| before.iter().find(|it| it.conflicts_with(second))).copied();
        before.push(second);

        let Some(first) = first else { continue };
        if !first.is_of_same_pool(second) || first.key != second.key {
            report_conflict(report, first, second);
            continue;
        }

        let has_failed = has_failed.entry(second.pool).or_default();
        if !*has_failed {
            *has_failed = report_instance(report, first)
                || report_instance(report, second)
                || report_difference(report, first, second);
        }
    }
}

fn report_conflict(report: &mut Report, first: &Taken, second: &Taken) {
    let line = report.sources.place(first.span).line;
    let Taken { path, key, .. } = second;
    let message = format!("{path} listens on {key}, and so does {} on line {line}", first.path);
    report.error(second.span, message);
}

/// Reports a key in which the entries of a shared socket differ. Returns whether there is one.
fn report_difference(report: &mut Report, first: &Taken, second: &Taken) -> bool {
    let Some(differing) = first.options.difference(&second.options) else { return false };
    let Taken { path, key, .. } = second;
    let message =
        format!("{path} cannot share {key} with {}: their `{differing}` differs", first.path);
    report.error(second.span, message).hint("give every instance the same `listen` entry");
    true
}

/// Reports why an instance cannot share its socket. Returns whether it cannot.
fn report_instance(report: &mut Report, instance: &Taken) -> bool {
    const OWN_READINESS: &str = "use `ready.notify`, `ready.log` or `ready.settle`, or give each instance a second `listen` address of its own and probe that";
    const OWN_HEALTH: &str = "give each instance a second `listen` address of its own and probe that, or use `health.watchdog`";
    let Taken { path, key, .. } = instance;

    if instance.is_lazy {
        let message = format!(
            "{path} cannot share {key}: it is lazy, so one client would start every instance"
        );
        report.error(instance.span, message).hint("remove `lazy`");
        return true;
    }
    if !instance.has_readiness {
        let message = format!(
            "{path} cannot share {key} without `ready`: a broken release would replace every instance"
        );
        report.error(instance.span, message).hint(OWN_READINESS);
        return true;
    }

    for &(probe, span) in &instance.probed_by {
        let message = format!(
            "{path}: `{probe}` cannot probe the shared socket {key}: another instance would answer"
        );
        report.error(span, message).hint(if probe == "ready" { OWN_READINESS } else { OWN_HEALTH });
    }
    !instance.probed_by.is_empty()
}
