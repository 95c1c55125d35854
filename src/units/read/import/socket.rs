//! Sockets of a service: `listen`.

use super::super::graph::UnitGraph;
use super::super::values;
use super::Left;
use super::text::string;

/// A socket as keys of `listen`.
pub type Listen = Vec<(&'static str, String)>;

/// Keys of `[Socket]` with addresses, and the tree's word for a socket of the network; empty: a tree has none of these.
const ADDRESSES: &[(&str, &str)] = &[
    ("ListenStream", "stream"),
    ("ListenDatagram", "datagram"),
    ("ListenSequentialPacket", ""),
    ("ListenFIFO", ""),
    ("ListenSpecial", ""),
    ("ListenNetlink", ""),
    ("ListenMessageQueue", ""),
    ("ListenUSBFunction", ""),
];

/// Keys about the file of a socket, and the tree's.
const FILE: &[(&str, &str)] = &[("SocketMode", "mode"), ("SocketUser", "user"), ("SocketGroup", "group")];

/// What a service is given by its socket units; what of them is left; and which they are.
pub fn listen(graph: &UnitGraph, at: usize) -> (Vec<Listen>, Vec<Left>, Vec<usize>) {
    let sockets = sockets(graph, at);
    let (mut listen, mut left) = (Vec::new(), Vec::new());
    for socket in &sockets {
        one(graph, *socket, &mut listen, &mut left);
    }
    name(&mut listen);
    (listen, left, sockets)
}

/// The names that systemd gives the sockets of a service, in their order: all of one unit have one name.
pub fn names(graph: &UnitGraph, at: usize) -> Vec<String> {
    let one = |socket: &usize| {
        let (mut listen, mut left) = (Vec::new(), Vec::new());
        one(graph, *socket, &mut listen, &mut left);
        vec![descriptor_name(graph, *socket); listen.len()]
    };
    sockets(graph, at).iter().flat_map(one).collect()
}

/// The socket units of a service.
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

/// The sockets of one unit, in the order of its text.
fn one(graph: &UnitGraph, socket: usize, listen: &mut Vec<Listen>, left: &mut Vec<Left>) {
    let loaded = &graph.units[socket].loaded;
    let mut common: Listen = vec![("name", string(&descriptor_name(graph, socket)))];
    let mut file: Listen = Vec::new();
    for assignment in &loaded.assignments {
        let (section, key) = (&*assignment.section, &*assignment.key);
        let mut leave = |why: &str| left.push(Left::new(&loaded.name.full, assignment, why));
        let Ok(value) = graph.host.fill(loaded, &assignment.value) else {
            leave("a specifier's value is known only on the host");
            continue;
        };
        if let Some((_, ours)) = FILE.iter().find(|(theirs, _)| *theirs == key) {
            file.retain(|(other, _)| other != ours);
            file.extend((!value.is_empty()).then(|| (*ours, string(&value))));
            continue;
        }
        match (section, key) {
            ("Socket", "Backlog") if value.parse::<u16>().is_ok() => common.push(("backlog", value)),
            ("Socket", "FileDescriptorName" | "Service") | ("Unit", "Description" | "Documentation") => {}
            ("Socket", key) if ADDRESSES.iter().any(|(theirs, _)| *theirs == key) => {}
            ("Socket", "Accept") if values::boolean(&value) == Some(false) => {}
            (section, _) if section.starts_with("X-") => {}
            ("Unit", key) if super::TOGETHER.contains(&key) => {}
            ("Install", _) => {}
            _ if value.is_empty() => {}
            _ => leave("`listen` has no equivalent key"),
        }
    }
    // An empty address takes back all in front of it, of whatever kind.
    let addresses = loaded.assignments.iter().filter_map(|a| {
        let (_, ours) = ADDRESSES.iter().find(|(key, _)| a.section == "Socket" && a.key == *key)?;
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

/// The tree's key and spelling for an address.
fn address(value: &str, ours: &'static str) -> Option<(&'static str, String)> {
    match ours {
        "" => None,
        "stream" if value.starts_with('/') => Some(("unix", value.to_owned())),
        _ if value.parse::<u16>().is_ok() => Some((ours, format!("*:{value}"))),
        _ => crate::plan::Address::parse(value).ok().map(|_| (ours, value.to_owned())),
    }
}

/// Each gets a name of its own: a tree has no two of one name.
fn name(listen: &mut [Listen]) {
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
