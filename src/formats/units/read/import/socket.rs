//! Converts the socket units of a service to its `listen` key.

use std::num::NonZeroU16;

use woodward_model::tree::syntax::write::{string, table};

use super::super::graph::UnitGraph;
use super::super::values;
use super::ledger::{KeyLedger, no_equivalent};
use super::relations;

/// One entry of `listen`, as key-value pairs.
pub(crate) type Listen = Vec<(&'static str, String)>;

/// The address keys of `[Socket]`, each with the tree key for a network socket. An empty key means
/// that trees do not support this kind.
const ADDRESS_KEYS: &[(&str, &str)] = &[
    ("ListenStream", "stream"),
    ("ListenDatagram", "datagram"),
    ("ListenSequentialPacket", ""),
    ("ListenFIFO", ""),
    ("ListenSpecial", ""),
    ("ListenNetlink", ""),
    ("ListenMessageQueue", ""),
    ("ListenUSBFunction", ""),
];

/// The `[Socket]` keys for a socket's file, each with its tree key.
const FILE_KEYS: &[(&str, &str)] =
    &[("SocketMode", "mode"), ("SocketUser", "user"), ("SocketGroup", "group")];

/// Returns a service's `listen` entries and the indices of its socket units. What is reported about
/// those units is added to the service's `report`.
pub(crate) fn listen(
    graph: &UnitGraph,
    at: usize,
    members: &[usize],
    report: &mut KeyLedger<'_>,
) -> (Vec<Listen>, Vec<usize>) {
    let sockets = sockets(graph, at);
    let mut listen = Vec::new();
    for socket in &sockets {
        let mut ledger = KeyLedger::new(&graph.units[*socket].loaded);
        listen.extend(convert_socket_unit(graph, *socket, &mut ledger));
        relations::account(graph, *socket, members, &mut ledger);
        ledger.close(no_equivalent);
        report.left.extend(ledger.left);
        report.notes.extend(ledger.notes);
        report.comments.extend(ledger.comments);
    }
    make_names_unique(&mut listen);
    (listen, sockets)
}

/// Returns the name that systemd gives each of a service's sockets, in order. All sockets of one
/// unit share a name.
pub(crate) fn descriptor_names(graph: &UnitGraph, at: usize) -> Vec<String> {
    let one = |socket: &usize| {
        let listen =
            convert_socket_unit(graph, *socket, &mut KeyLedger::new(&graph.units[*socket].loaded));
        vec![descriptor_name(graph, *socket); listen.len()]
    };
    sockets(graph, at).iter().flat_map(one).collect()
}

/// Returns the service of a socket unit, if the socket was requested or the service names it.
pub(crate) fn service_of(graph: &UnitGraph, socket: usize) -> Option<usize> {
    let loaded = &graph.units[socket].loaded;
    if loaded.masked {
        return None;
    }
    let stem = loaded.name.full.strip_suffix(".socket")?;
    let service = graph.find(&loaded.text("Socket", "Service", &format!("{stem}.service")))?;
    let own = &graph.units[service].loaded;
    let is_named = graph
        .edges_from(service, &["Wants", "Requires", "BindsTo", "After"])
        .any(|e| e.to == Some(socket))
        || own
            .words("Service", "Sockets")
            .iter()
            .any(|(_, word)| own.name.expand(&word.text).0 == loaded.name.full);
    (graph.units[socket].asked || is_named).then_some(service)
}

/// Returns the socket units of a service.
fn sockets(graph: &UnitGraph, at: usize) -> Vec<usize> {
    (0..graph.units.len()).filter(|socket| service_of(graph, *socket) == Some(at)).collect()
}

fn descriptor_name(graph: &UnitGraph, socket: usize) -> String {
    let loaded = &graph.units[socket].loaded;
    loaded.text("Socket", "FileDescriptorName", &loaded.name.full)
}

/// Converts the sockets of one unit, in file order.
fn convert_socket_unit(
    graph: &UnitGraph,
    socket: usize,
    ledger: &mut KeyLedger<'_>,
) -> Vec<Listen> {
    let loaded = &graph.units[socket].loaded;
    let mut listen: Vec<Listen> = Vec::new();
    match super::generated::path(graph, socket) {
        Some(_) => {
            ledger.take_derived("Unit", "Description");
            ledger.take_derived("Unit", "StartLimitIntervalSec");
            ledger.take_derived("Socket", "ExecStartPre");
            ledger.take_derived("Socket", "RemoveOnStop");
            ledger.take_derived("Socket", "TriggerLimitBurst");
        }
        None => ledger.ignore_descriptions(),
    }

    // `descriptor_name`, `service_of` and the loop below read these keys.
    for key in ["FileDescriptorName", "Service"]
        .into_iter()
        .chain(ADDRESS_KEYS.iter().map(|(key, _)| *key))
    {
        let _ = ledger.take_all("Socket", key);
    }
    let _ =
        ledger.parse("Socket", "Accept", |text| values::boolean(text).filter(|accepts| !accepts));

    let mut common: Listen = vec![("name", string(&descriptor_name(graph, socket)))];
    let backlog = ledger.parse("Socket", "Backlog", |text| text.parse::<NonZeroU16>().ok());
    if let Some(backlog) = backlog {
        common.push(("backlog", backlog.to_string()));
    }

    let mut file: Listen = Vec::new();
    for (unit_key, tree_key) in FILE_KEYS {
        let Some(line) = ledger.take("Socket", unit_key) else { continue };
        match graph.host.fill(loaded, &line.value) {
            Ok(value) => file.push((*tree_key, string(&value))),
            Err(why) => ledger.leave(line, why),
        }
    }
    // This is systemd's default, and a tree has none.
    if file.iter().all(|(key, _)| *key != "mode") {
        file.insert(0, ("mode", string("0666")));
    }

    // An empty address resets all earlier addresses, of every kind.
    let addresses = loaded.assignments.iter().filter_map(|a| {
        let (_, tree_key) =
            ADDRESS_KEYS.iter().find(|(key, _)| a.section == "Socket" && a.key == *key)?;
        Some((a, *tree_key))
    });
    let addresses: Vec<_> = addresses.collect();
    let from = addresses.iter().rposition(|(a, _)| a.value.is_empty()).map_or(0, |at| at + 1);

    for (assignment, tree_key) in &addresses[from..] {
        let Ok(value) = graph.host.fill(loaded, &assignment.value) else {
            ledger.leave(assignment, "a specifier's value is known only on the target host");
            continue;
        };
        match address(&value, tree_key) {
            Some((key, address)) => {
                let mut pairs = common.clone();
                if key == "datagram" {
                    pairs.retain(|(key, _)| *key != "backlog");
                }
                pairs.push((key, string(&address)));
                if key == "unix" {
                    pairs.extend(file.iter().cloned());
                }
                if ledger.accepts(assignment, "listen", &format!("[{}]", table(pairs.clone()))) {
                    listen.push(pairs);
                }
            }
            None => ledger.leave(
                assignment,
                "trees do not support this kind of socket, so the service receives one socket fewer",
            ),
        }
    }

    if !listen.iter().flatten().any(|(key, _)| *key == "unix") {
        for (key, _) in FILE_KEYS {
            ledger.ignore("Socket", key, "the unit has no Unix socket that the tree supports");
        }
    }
    listen
}

/// Converts an address to its tree key and value, or returns `None` if trees do not support it.
fn address(value: &str, tree_key: &'static str) -> Option<(&'static str, String)> {
    match tree_key {
        "" => None,
        "stream" if value.starts_with('/') => Some(("unix", value.to_owned())),
        _ if value.parse::<u16>().is_ok() => Some((tree_key, format!("*:{value}"))),
        _ => woodward_model::plan::Address::parse(value).ok().map(|_| (tree_key, value.to_owned())),
    }
}

/// Numbers duplicate names, because socket names must be unique in a tree.
fn make_names_unique(listen: &mut [Listen]) {
    for at in 0..listen.len() {
        let (before, rest) = listen.split_at_mut(at);
        let Some((_, name)) = rest[0].first_mut() else { continue };
        let taken = |name: &str| before.iter().any(|other| other[0].1 == name);
        let first = name.clone();
        let mut number = 1;
        while taken(name) {
            number += 1;
            *name = format!("{}-{number}\"", first.trim_end_matches('"'));
        }
    }
}
