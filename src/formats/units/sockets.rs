//! Renders `listen` as socket units. systemd opens the sockets and keeps them open while the
//! service restarts, as woodward's keeper does.
//!
//! * Each socket has its own unit, because a unit has only one `FileDescriptorName=` and one file
//!   mode.
//! * A socket is `PartOf=` the root, so it stays open until the tree stops.
//! * A Unix socket opens only once the root has claimed the tree, because systemd replaces an
//!   existing file.
//! * The supervisor of a lazy service wants its sockets instead of the service, which starts on the
//!   first connection.

use std::path::Path;

use woodward_engine::spec;
use woodward_model::plan::{Address, Listen, WorkerPlan};

use super::{Deviates, Deviation, Options, Scope, Section, Unit, escape};

/// Returns the name of a socket's unit, derived from its service's name.
pub(crate) fn name(service: &str, plan: &WorkerPlan, listen: &Listen) -> String {
    let (stem, instance) = match service.strip_suffix(".service").unwrap_or(service).split_once('@')
    {
        Some((stem, instance)) => (stem, format!("@{instance}")),
        None => (service.strip_suffix(".service").unwrap_or(service), String::new()),
    };
    if plan.listen.len() == 1 {
        format!("{stem}{instance}.socket")
    } else {
        format!("{stem}-{}{instance}.socket", escape_socket_name(&listen.name))
    }
}

/// Adds the socket dependencies to a service's unit, and returns its socket units. `root` is the
/// name of the root's unit.
pub(crate) fn units(
    unit: &mut Unit,
    plan: &WorkerPlan,
    root: &str,
    options: &Options,
    deviations: &mut Vec<Deviates>,
) -> Vec<Unit> {
    let mut deviates = |deviation, text: &str| {
        deviations.push(Deviates { deviation, path: plan.path.clone(), text: text.to_owned() });
    };
    if plan.listen.len() > 1 {
        deviates(
            Deviation::SocketOrder,
            "the sockets are passed in no particular order, so the service must identify them by LISTEN_FDNAMES",
        );
    }
    if plan.lazy {
        deviates(
            Deviation::SocketStarts,
            "systemctl stop of this service while it is idle leaves its sockets open, so stop those too",
        );
    }

    let mut sockets = Vec::new();
    for listen in &plan.listen {
        let name = name(&unit.name, plan, listen);
        unit.set(
            Section::Unit,
            "Requires",
            &name,
            "listen",
            "The service does not run without its sockets.",
        );
        unit.set(
            Section::Unit,
            "After",
            &name,
            "listen",
            "The sockets are opened before the service starts.",
        );
        unit.set(
            Section::Service,
            "Sockets",
            &name,
            "listen",
            "The sockets that are passed to the service.",
        );
        sockets.push(socket_unit(name, unit, plan, listen, root, options, &mut deviates));
    }
    sockets
}

/// Makes a supervisor's anchor want the sockets of a lazy service.
pub(crate) fn want(anchor: &mut Unit, sockets: &[Unit]) {
    for socket in sockets {
        anchor.set(
            Section::Unit,
            "Wants",
            &socket.name,
            "listen.lazy",
            "A lazy service is not started; only its sockets are opened.",
        );
    }
}

/// Returns the child with its effective restart type. After a normal exit, a lazy service waits for
/// the next connection, so only a crash restarts it.
pub(crate) fn restarted(plan: &WorkerPlan, child: &spec::Child) -> spec::Child {
    let mut child = child.clone();
    if plan.lazy && child.restart == spec::Restart::Permanent {
        child.restart = spec::Restart::Transient;
    }
    child
}

fn socket_unit(
    name: String,
    service: &Unit,
    plan: &WorkerPlan,
    listen: &Listen,
    root: &str,
    options: &Options,
    deviates: &mut impl FnMut(Deviation, &str),
) -> Unit {
    let mut unit = Unit::new(name, plan.path.clone());
    let text = escape::text(&format!("{}: socket {}", plan.path, listen.name));
    unit.set(
        Section::Unit,
        "Description",
        text,
        "listen.name",
        "Shown by systemctl and in the journal.",
    );
    unit.set(
        Section::Unit,
        "PartOf",
        root,
        "listen",
        "The socket stays open across restarts and closes when the tree stops.",
    );

    let rule = "The service's restart limit applies to a socket that cannot be opened.";
    unit.set(Section::Unit, "StartLimitIntervalSec", "0", "listen", rule);

    if matches!(listen.address, Address::Unix(_)) {
        let rule =
            "The socket opens only while the tree runs, so it cannot replace that of another copy.";
        unit.set(Section::Unit, "Requisite", root, "listen.unix", rule);
        unit.set(Section::Unit, "After", root, "listen.unix", rule);

        let rule = "By default, a socket opens before all services, including the tree's own unit.";
        unit.set(Section::Unit, "DefaultDependencies", "no", "listen.unix", rule);
    }

    let mut set =
        |key, value: String, tree_key, rule| unit.set(Section::Socket, key, value, tree_key, rule);
    match &listen.address {
        Address::Stream(text) => {
            set(
                "ListenStream",
                normalize_address(text),
                "listen.stream",
                "The TCP address to listen on.",
            );
            set(
                "BindIPv6Only",
                "both".to_owned(),
                "listen.stream",
                "The address `*` accepts both IPv4 and IPv6.",
            );
        }
        Address::Datagram(text) => {
            set(
                "ListenDatagram",
                normalize_address(text),
                "listen.datagram",
                "The UDP address to listen on.",
            );
            set(
                "BindIPv6Only",
                "both".to_owned(),
                "listen.datagram",
                "The address `*` accepts both IPv4 and IPv6.",
            );
        }
        Address::Unix(file) => {
            add_unix_lines(file, plan, listen, options, &mut set, deviates);
        }
    }

    if !matches!(listen.address, Address::Datagram(_)) {
        set(
            "Backlog",
            listen.backlog.to_string(),
            "listen.backlog",
            "The maximum number of connections waiting to be accepted.",
        );
    }
    set(
        "FileDescriptorName",
        escape::specifiers(&listen.name),
        "listen.name",
        "The socket's name in LISTEN_FDNAMES.",
    );
    set("Service", service.name.clone(), "listen", "The service that receives the socket.");
    let rule = "Disables systemd's limit on socket activations; the service's restart limit applies instead.";
    set("TriggerLimitBurst", "0".to_owned(), "listen.lazy", rule);
    unit
}

/// Adds the `[Socket]` lines of a Unix socket through `set`.
fn add_unix_lines(
    file: &Path,
    plan: &WorkerPlan,
    listen: &Listen,
    options: &Options,
    set: &mut impl FnMut(&'static str, String, &'static str, &'static str),
    deviates: &mut impl FnMut(Deviation, &str),
) {
    if super::service::overlaps_directories(&plan.directories, file.parent().unwrap_or(file)) {
        let rule =
            "Creates the service's directories first, because systemd would give them to root.";
        set(
            "ExecStartPre",
            super::service::directories_command(plan, options),
            "directories",
            rule,
        );
    }

    let file = escape::specifiers(&file.display().to_string());
    set(
        "ListenStream",
        file,
        "listen.unix",
        "A socket in the file system. Its directory is created if needed.",
    );
    set(
        "SocketMode",
        format!("{:04o}", listen.mode),
        "listen.mode",
        "The permissions of the socket file.",
    );
    set(
        "RemoveOnStop",
        "yes".to_owned(),
        "listen.unix",
        "The file is removed when the socket closes.",
    );

    let owners = [
        ("SocketUser", "listen.user", &listen.user),
        ("SocketGroup", "listen.group", &listen.group),
    ];
    for (key, tree_key, owner) in owners {
        match owner {
            Some(_) if options.scope == Scope::User => {
                deviates(Deviation::UserManager, &format!("`{tree_key}` is omitted"));
            }
            Some(owner) => {
                set(key, escape::specifiers(owner), tree_key, "The owner of the socket file.")
            }
            None => {}
        }
    }
}

/// Normalizes an address. `*` becomes `[::]`.
fn normalize_address(text: &str) -> String {
    Address::parse(text).map_or_else(|_| text.to_owned(), |address| address.to_string())
}

/// Escapes a socket's name for use in a unit name.
fn escape_socket_name(name: &str) -> String {
    let mut out = String::new();
    for byte in name.bytes() {
        match byte {
            b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | b'.' | b'-' => {
                out.push(char::from(byte))
            }
            _ => out.push_str(&format!("\\x{byte:02x}")),
        }
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    fn listen(name: &str, address: Address) -> Listen {
        Listen { name: name.to_owned(), address, mode: 0o660, user: None, group: None, backlog: 5 }
    }

    #[test]
    fn each_socket_has_a_unit_and_the_service_names_them_all() {
        let mut unit = Unit::new("t-a.service", "t/a");
        let web = listen("web", Address::Stream("*:80".to_owned()));
        let plan = WorkerPlan {
            path: "t/a".to_owned(),
            listen: vec![web.clone(), listen("c t", Address::Unix("/run/c".into()))],
            ..WorkerPlan::default()
        };
        let mut deviations = Vec::new();
        let options = crate::units::tests::options();
        let sockets = units(&mut unit, &plan, "t.service", &options, &mut deviations);
        let names: Vec<&str> = sockets.iter().map(|socket| socket.name.as_str()).collect();
        assert_eq!(names, ["t-a-web.socket", "t-a-c\\x20t.socket"]);
        assert_eq!(unit.values(Section::Service, "Sockets").collect::<Vec<_>>(), names);
        assert_eq!(
            sockets[0].values(Section::Socket, "ListenStream").collect::<Vec<_>>(),
            ["[::]:80"]
        );
        let named: Vec<Deviation> = deviations.iter().map(|deviates| deviates.deviation).collect();
        assert_eq!(named, [Deviation::SocketOrder]);
        let alone = WorkerPlan { listen: vec![web.clone()], ..plan };
        assert_eq!(name("t-a@.service", &alone, &web), "t-a@.socket");
    }
}
