//! Converts the socket units of a service to its `listen` key.

use super::super::graph::UnitGraph;
use super::super::values;
use super::Left;
use crate::tree::write::string;

/// One entry of `listen`, as key-value pairs.
pub type Listen = Vec<(&'static str, String)>;

/// The address keys of `[Socket]`, each with the tree key for a network socket. An empty key means that trees
/// do not support this kind.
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

/// Returns a service's `listen` entries, the socket lines that were not carried over, and the indices of its
/// socket units.
pub fn listen(graph: &UnitGraph, at: usize) -> (Vec<Listen>, Vec<Left>, Vec<usize>) {
    let sockets = sockets(graph, at);
    let (mut listen, mut left) = (Vec::new(), Vec::new());
    for socket in &sockets {
        convert_socket_unit(graph, *socket, &mut listen, &mut left);
    }
    make_names_unique(&mut listen);
    (listen, left, sockets)
}

/// Returns the name that systemd gives each of a service's sockets, in order. All sockets of one unit share a
/// name.
pub fn descriptor_names(graph: &UnitGraph, at: usize) -> Vec<String> {
    let one = |socket: &usize| {
        let (mut listen, mut left) = (Vec::new(), Vec::new());
        convert_socket_unit(graph, *socket, &mut listen, &mut left);
        vec![descriptor_name(graph, *socket); listen.len()]
    };
    sockets(graph, at).iter().flat_map(one).collect()
}

/// Returns the socket units of a service.
fn sockets(graph: &UnitGraph, at: usize) -> Vec<usize> {
    let own = graph.name(at);
    let named: Vec<&str> =
        graph.edges_from(at, &["Wants", "Requires", "BindsTo", "After"]).map(|e| &*e.name).collect();
    let belongs = |socket: &usize| {
        let loaded = &graph.units[*socket].loaded;
        let stem = loaded.name.full.trim_end_matches("socket");
        loaded.name.kind == "socket"
            && loaded.text("Socket", "Service", &format!("{stem}service")) == own
            && !loaded.masked
            && (graph.units[*socket].asked || named.contains(&&*loaded.name.full))
    };
    (0..graph.units.len()).filter(belongs).collect()
}

fn descriptor_name(graph: &UnitGraph, socket: usize) -> String {
    let loaded = &graph.units[socket].loaded;
    loaded.text("Socket", "FileDescriptorName", &loaded.name.full)
}

/// Converts the sockets of one unit, in file order.
fn convert_socket_unit(graph: &UnitGraph, socket: usize, listen: &mut Vec<Listen>, left: &mut Vec<Left>) {
    let loaded = &graph.units[socket].loaded;
    let mut common: Listen = vec![("name", string(&descriptor_name(graph, socket)))];
    let mut file: Listen = Vec::new();
    for assignment in &loaded.assignments {
        let (section, key) = (&*assignment.section, &*assignment.key);
        let mut leave = |why: &str| left.push(Left::new(&loaded.name.full, assignment, why));
        let Ok(value) = graph.host.fill(loaded, &assignment.value) else {
            leave("a specifier's value is known only on the target host");
            continue;
        };
        if let Some((_, ours)) = FILE_KEYS.iter().find(|(theirs, _)| *theirs == key) {
            file.retain(|(other, _)| other != ours);
            file.extend((!value.is_empty()).then(|| (*ours, string(&value))));
            continue;
        }
        match (section, key) {
            ("Socket", "Backlog") if value.parse::<u16>().is_ok() => common.push(("backlog", value)),
            ("Socket", "FileDescriptorName" | "Service") | ("Unit", "Description" | "Documentation") => {}
            ("Socket", key) if ADDRESS_KEYS.iter().any(|(theirs, _)| *theirs == key) => {}
            ("Socket", "Accept") if values::boolean(&value) == Some(false) => {}
            (section, _) if section.starts_with("X-") => {}
            ("Unit", key) if super::DEPENDENCY_KEYS.contains(&key) => {}
            ("Install", _) => {}
            _ if value.is_empty() => {}
            _ => leave("a tree's `listen` table has no equivalent key"),
        }
    }
    // An empty address resets all earlier addresses, of every kind.
    let addresses = loaded.assignments.iter().filter_map(|a| {
        let (_, ours) = ADDRESS_KEYS.iter().find(|(key, _)| a.section == "Socket" && a.key == *key)?;
        Some((a, *ours))
    });
    let addresses: Vec<_> = addresses.collect();
    let from = addresses.iter().rposition(|(a, _)| a.value.is_empty()).map_or(0, |at| at + 1);
    for (assignment, ours) in &addresses[from..] {
        let Ok(value) = graph.host.fill(loaded, &assignment.value) else { continue };
        match address(&value, ours) {
            Some((key, address)) => {
                let mut pairs = common.clone();
                if key == "datagram" {
                    pairs.retain(|(key, _)| *key != "backlog");
                }
                pairs.push((key, string(&address)));
                pairs.extend(file.iter().filter(|_| key == "unix").cloned());
                listen.push(pairs);
            }
            None => left.push(Left::new(
                &loaded.name.full,
                assignment,
                "trees do not support this kind of socket, so the service receives one socket fewer",
            )),
        }
    }
}

/// Converts an address to its tree key and value, or returns `None` if trees do not support it.
fn address(value: &str, ours: &'static str) -> Option<(&'static str, String)> {
    match ours {
        "" => None,
        "stream" if value.starts_with('/') => Some(("unix", value.to_owned())),
        _ if value.parse::<u16>().is_ok() => Some((ours, format!("*:{value}"))),
        _ => crate::plan::Address::parse(value).ok().map(|_| (ours, value.to_owned())),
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
