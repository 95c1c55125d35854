//! Adds, renews and removes virtual addresses through rtnetlink.
//!
//! Each address has a lifetime that is no longer than the rest of the lease, so it disappears
//! whatever happens to woodward.
//!
//! woodward recognizes its own addresses by their protocol number (`IFA_PROTO`, Linux 5.18). On
//! older kernels it uses the label `DEVICE:ww` for IPv4, shortening the device name if necessary,
//! and the lifetimes and flags for IPv6.
//!
//! * A lifetime is in whole seconds, rounded down, and the kernel removes the address up to 0.4 s
//!   late. If less than a second is left, no renewal is sent and the previous lifetime continues.
//! * With a lease time (`hold`) under 2 s, one second is sent anyway. Otherwise slow heartbeats
//!   would make the address disappear. On a completely frozen host, the address can then outlive
//!   the deadline by up to 1.4 s. The gate is exact, and it also drops ARP replies.
//! * IPv6 addresses skip duplicate address detection (`IFA_F_NODAD`). It would take a second, and
//!   the previous owner's lease has expired. Their preferred lifetime is 0, so other programs do
//!   not pick them as a source address.
//! * An address gets no route of its own (`IFA_F_NOPREFIXROUTE`) if the device already has an
//!   address whose network contains it.
//! * The first IPv4 address of a subnet on a device is the *primary*. Only the primary gets a
//!   route, and deleting it deletes the others. So the host's own address must stay ahead of
//!   woodward's: see [`AddressSnapshot::state_of`] and [`remove`].

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use woodward_model::plan::failover::Address;

use super::message::{CREATE, DUMP, Message, NetlinkSocket, REPLACE, attributes};
use super::{NetError, Renewal, Unit, with_lifetime};

const RTM_GETLINK: u16 = 18;
const RTM_SETLINK: u16 = 19;
const RTM_NEWADDR: u16 = 20;
const RTM_DELADDR: u16 = 21;
const RTM_GETADDR: u16 = 22;
const IFLA_ADDRESS: u16 = 1;
const IFLA_IFNAME: u16 = 3;
const IFLA_AF_SPEC: u16 = 26;
const IFLA_INET_CONF: u16 = 1;
const IPV4_DEVCONF_PROMOTE_SECONDARIES: u16 = 20;
const IFA_ADDRESS: u16 = 1;
const IFA_LOCAL: u16 = 2;
const IFA_LABEL: u16 = 3;
const IFA_CACHEINFO: u16 = 6;
const IFA_FLAGS: u16 = 8;
const IFA_PROTO: u16 = 11;
const IFA_F_SECONDARY: u32 = 0x01;
const IFA_F_NODAD: u32 = 0x02;
const IFA_F_NOPREFIXROUTE: u32 = 0x200;
/// The `IFA_PROTO` value that marks woodward's addresses. It is above the values that the kernel
/// uses, and no other program is known to use it.
const WOODWARD_PROTO: u8 = 0x77;
const LABEL: &str = ":ww";
/// The lifetime of an address that never expires.
const INFINITE_LIFETIME: u32 = u32::MAX;
/// The maximum length of a device name or label, without the NUL byte.
const MAX_NAME: usize = 15;

/// A network interface.
#[derive(Clone, Debug)]
pub(super) struct Device {
    pub index: u32,
    /// The hardware type (`ARPHRD_*`).
    pub kind: u16,
    /// The interface flags (`IFF_*`).
    pub flags: u32,
    pub mac: Vec<u8>,
    /// The value of `net.ipv4.conf.DEVICE.promote_secondaries`.
    promotes: bool,
}

/// An address that is assigned to an interface.
#[derive(Clone, Debug)]
struct AssignedAddress {
    index: u32,
    ip: IpAddr,
    prefix: u8,
    ours: bool,
    /// The address flags (`IFA_F_*`).
    flags: u32,
}

impl AssignedAddress {
    /// Returns whether `other` is a secondary address that the kernel would delete together with
    /// this one.
    fn is_primary_of(&self, other: &AssignedAddress) -> bool {
        self.ip.is_ipv4()
            && self.flags & IFA_F_SECONDARY == 0
            && other.flags & IFA_F_SECONDARY != 0
            && (self.index, self.prefix) == (other.index, other.prefix)
            && contains(self.ip, self.prefix, other.ip)
    }
}

/// The state of one virtual address on this host.
pub struct AddressState {
    /// The message with which the keeper renews the address, or `None` if the address is not on
    /// its device.
    pub renewal: Option<Renewal>,
    /// The device has an address of the host's own whose network contains the virtual address.
    pub has_host_address: bool,
    /// The virtual address is the primary one, and an address of the host's own depends on it.
    pub displaces_host_address: bool,
}

/// A snapshot of the host's addresses, so that checking many virtual addresses costs one dump.
pub struct AddressSnapshot {
    kernel: NetlinkSocket,
    assigned: Vec<AssignedAddress>,
    devices: HashMap<String, Option<u32>>,
}

impl AddressSnapshot {
    pub fn take() -> Result<AddressSnapshot, NetError> {
        let kernel = NetlinkSocket::route().map_err(NetError::Unknown)?;
        let assigned = list(&kernel).map_err(NetError::Unknown)?;
        Ok(AddressSnapshot { kernel, assigned, devices: HashMap::new() })
    }

    pub fn state_of(&mut self, address: &Address) -> Result<AddressState, NetError> {
        if !self.devices.contains_key(&address.device) {
            let found = device_by_name(&self.kernel, &address.device).map_err(NetError::Unknown)?;
            self.devices.insert(address.device.clone(), found.map(|device| device.index));
        }
        let index = self.devices[&address.device];
        let on_device = || self.assigned.iter().filter(|held| Some(held.index) == index);
        let own = on_device()
            .find(|held| held.ours && (held.ip, held.prefix) == (address.ip, address.prefix));
        let of_host = || on_device().filter(|held| !held.ours);
        let has_host_address = of_host().any(|held| contains(held.ip, held.prefix, address.ip));
        Ok(AddressState {
            renewal: own
                .map(|own| build_renewal(address, own.index, flags(address, has_host_address))),
            has_host_address,
            displaces_host_address: own
                .is_some_and(|own| of_host().any(|held| own.is_primary_of(held))),
        })
    }
}

/// Checks that an address can be added.
pub fn check(address: &Address) -> Result<(), NetError> {
    let kernel = NetlinkSocket::route().map_err(NetError::Unknown)?;
    resolve(&kernel, address).map(|_| ())
}

/// Returns whether a device exists, is up and has a carrier.
pub fn has_link(device: &str) -> io::Result<bool> {
    const USABLE: u32 = (libc::IFF_UP | libc::IFF_RUNNING) as u32;
    let device = device_by_name(&NetlinkSocket::route()?, device)?;
    Ok(device.is_some_and(|device| device.flags & USABLE == USABLE))
}

/// Adds an address with the lifetime `left`, or sets that lifetime if the address is already there.
pub fn add(address: &Address, left: Duration) -> Result<(), NetError> {
    let kernel = NetlinkSocket::route().map_err(NetError::Unknown)?;
    let (device, flags) = resolve(&kernel, address)?;
    let message = with_lifetime(&build_renewal(address, device.index, flags), left);
    let put = kernel.request(&message);
    put.map(|_| ()).map_err(|why| NetError::Address { what: "add", address: address.clone(), why })
}

/// Returns the messages that renew and remove an address.
pub fn renewal(address: &Address) -> Result<Renewal, NetError> {
    let kernel = NetlinkSocket::route().map_err(NetError::Unknown)?;
    let (device, flags) = resolve(&kernel, address)?;
    Ok(build_renewal(address, device.index, flags))
}

/// Removes the address if it is ours. All other addresses stay.
pub fn remove(address: &Address) -> Result<(), NetError> {
    let kernel = NetlinkSocket::route().map_err(NetError::Unknown)?;
    let held = list(&kernel).map_err(NetError::Unknown)?;
    for assigned in held.iter().filter(|assigned| assigned.ip == address.ip && assigned.ours) {
        let has_secondaries = held.iter().any(|other| assigned.is_primary_of(other));
        match delete(&kernel, address, assigned, has_secondaries) {
            // The address has expired in the meantime.
            Err(e) if e.raw_os_error() == Some(libc::EADDRNOTAVAIL) => {}
            Err(why) => {
                return Err(NetError::Address { what: "remove", address: address.clone(), why });
            }
            Ok(()) => {}
        }
    }
    Ok(())
}

/// Deletes one address. The kernel keeps its secondaries only with `promote_secondaries`, so that
/// is enabled meanwhile.
fn delete(
    kernel: &NetlinkSocket,
    address: &Address,
    assigned: &AssignedAddress,
    has_secondaries: bool,
) -> io::Result<()> {
    let must_enable = has_secondaries
        && !by_index(kernel, assigned.index).is_some_and(|(device, _)| device.promotes);
    if must_enable {
        set_promotes(kernel, assigned.index, true)?;
    }
    let deleted =
        kernel.request(removal(address, assigned.index, assigned.prefix).bytes()).map(drop);
    if must_enable {
        set_promotes(kernel, assigned.index, false)?;
    }
    deleted
}

/// Returns the device of an address, if woodward has added the address there and it is still
/// assigned.
pub(super) fn device_if_assigned(address: &Address) -> Option<Device> {
    let kernel = NetlinkSocket::route().ok()?;
    let device = device_by_name(&kernel, &address.device).ok()??;
    let held = list(&kernel).ok()?;
    held.iter().any(|h| h.ip == address.ip && h.ours && h.index == device.index).then_some(device)
}

/// Checks that an address can be added, and returns its device and the flags to use.
fn resolve(kernel: &NetlinkSocket, address: &Address) -> Result<(Device, u32), NetError> {
    let device = device_by_name(kernel, &address.device).map_err(NetError::Unknown)?;
    let device = device.ok_or_else(|| NetError::NoDevice(address.clone()))?;
    if device.flags & libc::IFF_UP as u32 == 0 {
        return Err(NetError::DeviceDown(address.clone()));
    }
    let held = list(kernel).map_err(NetError::Unknown)?;
    let other = |h: &&AssignedAddress| h.ip == address.ip && (!h.ours || h.index != device.index);
    if let Some(other) = held.iter().find(other) {
        let on = by_index(kernel, other.index)
            .map_or_else(|| format!("interface {}", other.index), |(_, name)| name);
        return Err(NetError::Taken { address: address.clone(), on });
    }
    let is_host_network = |h: &AssignedAddress| {
        h.index == device.index && !h.ours && contains(h.ip, h.prefix, address.ip)
    };
    let flags = flags(address, held.iter().any(is_host_network));
    Ok((device, flags))
}

fn flags(address: &Address, has_host_address: bool) -> u32 {
    let route = if has_host_address { IFA_F_NOPREFIXROUTE } else { 0 };
    let detection = if address.ip.is_ipv6() { IFA_F_NODAD } else { 0 };
    route | detection
}

fn build_renewal(address: &Address, index: u32, flags: u32) -> Renewal {
    let mut message =
        Message::new(RTM_NEWADDR, CREATE | REPLACE, &ifaddrmsg(address.ip, address.prefix, index));
    add_address_attributes(&mut message, address);
    message.add(IFA_FLAGS, &flags.to_ne_bytes()).add(IFA_PROTO, &[WOODWARD_PROTO]);
    // The fields are the preferred lifetime, the valid lifetime, and two timestamps that the kernel
    // fills in.
    message.add(IFA_CACHEINFO, &[0; 16]);
    if address.ip.is_ipv4() {
        message.mark_lifetime(16, Unit::Seconds);
    }
    message.mark_lifetime(12, Unit::Seconds);
    message.into_renewal(libc::NETLINK_ROUTE, removal(address, index, address.prefix))
}

fn removal(address: &Address, index: u32, prefix: u8) -> Message {
    let mut message = Message::new(RTM_DELADDR, 0, &ifaddrmsg(address.ip, prefix, index));
    let ip = octets(address.ip);
    message.add(IFA_LOCAL, &ip).add(IFA_ADDRESS, &ip);
    message
}

fn add_address_attributes(message: &mut Message, address: &Address) {
    let ip = octets(address.ip);
    message.add(IFA_LOCAL, &ip).add(IFA_ADDRESS, &ip);
    if address.ip.is_ipv4() {
        message.text(IFA_LABEL, &label(&address.device));
    }
}

/// Returns the label for woodward's addresses on a device. The kernel accepts any label that is no
/// longer than a device name may be.
fn label(device: &str) -> String {
    let room =
        (0..=MAX_NAME - LABEL.len()).rev().find(|room| device.is_char_boundary(*room)).unwrap_or(0);
    format!("{}{LABEL}", &device[..room.min(device.len())])
}

fn ifaddrmsg(ip: IpAddr, prefix: u8, index: u32) -> [u8; 8] {
    let family = if ip.is_ipv4() { libc::AF_INET } else { libc::AF_INET6 };
    let i = index.to_ne_bytes();
    [family as u8, prefix, 0, 0, i[0], i[1], i[2], i[3]]
}

/// Looks up a device by name.
fn device_by_name(kernel: &NetlinkSocket, name: &str) -> io::Result<Option<Device>> {
    if name.is_empty() || name.len() > MAX_NAME {
        return Ok(None);
    }
    let mut request = Message::new(RTM_GETLINK, 0, &[0; 16]);
    request.text(IFLA_IFNAME, name);
    match kernel.request(request.bytes()) {
        Ok(answers) => {
            Ok(answers.iter().find_map(|(_, body)| parse_link(body)).map(|(device, _)| device))
        }
        Err(e) if e.raw_os_error() == Some(libc::ENODEV) => Ok(None),
        Err(e) => Err(e),
    }
}

/// Returns a device and its name.
fn by_index(kernel: &NetlinkSocket, index: u32) -> Option<(Device, String)> {
    let mut fixed = [0; 16];
    fixed[4..8].copy_from_slice(&index.to_ne_bytes());
    let answers = kernel.request(Message::new(RTM_GETLINK, 0, &fixed).bytes()).ok()?;
    answers.iter().find_map(|(_, body)| parse_link(body))
}

fn parse_link(body: &[u8]) -> Option<(Device, String)> {
    let word = |at: usize| Some(u32::from_ne_bytes(body.get(at..at + 4)?.try_into().ok()?));
    let kind = u16::from_ne_bytes(body.get(2..4)?.try_into().ok()?);
    let mut device =
        Device { index: word(4)?, kind, flags: word(8)?, mac: Vec::new(), promotes: false };
    let mut name = String::new();
    for (kind, value) in attributes(body.get(16..)?) {
        match kind {
            IFLA_ADDRESS => device.mac = value.to_vec(),
            IFLA_IFNAME => name = parse_string(value),
            IFLA_AF_SPEC => device.promotes = promotes(value).unwrap_or(false),
            _ => {}
        }
    }
    Some((device, name))
}

/// Reads `promote_secondaries` from a device's `IFLA_AF_SPEC`, where the IPv4 settings are an array
/// of 32-bit values.
fn promotes(families: &[u8]) -> Option<bool> {
    let (_, inet) = attributes(families).find(|(family, _)| i32::from(*family) == libc::AF_INET)?;
    let (_, settings) = attributes(inet).find(|(kind, _)| *kind == IFLA_INET_CONF)?;
    let value = settings.chunks_exact(4).nth(usize::from(IPV4_DEVCONF_PROMOTE_SECONDARIES) - 1)?;
    Some(value != [0; 4])
}

fn set_promotes(kernel: &NetlinkSocket, index: u32, on: bool) -> io::Result<()> {
    let mut fixed = [0; 16];
    fixed[4..8].copy_from_slice(&index.to_ne_bytes());
    let mut message = Message::new(RTM_SETLINK, 0, &fixed);
    message.nest(IFLA_AF_SPEC, |families| {
        families.nest(libc::AF_INET as u16, |inet| {
            inet.nest(IFLA_INET_CONF, |settings| {
                settings.add(IPV4_DEVCONF_PROMOTE_SECONDARIES, &u32::from(on).to_ne_bytes());
            });
        });
    });
    kernel.request(message.bytes()).map(drop)
}

/// Lists all addresses in this network namespace.
fn list(kernel: &NetlinkSocket) -> io::Result<Vec<AssignedAddress>> {
    let answers = kernel.request(Message::new(RTM_GETADDR, DUMP, &[0; 8]).bytes())?;
    Ok(answers
        .iter()
        .filter(|(kind, _)| *kind == RTM_NEWADDR)
        .filter_map(|(_, body)| parse_address(body))
        .collect())
}

fn parse_address(body: &[u8]) -> Option<AssignedAddress> {
    let prefix = *body.get(1)?;
    let index = u32::from_ne_bytes(body.get(4..8)?.try_into().ok()?);

    let mut local = None;
    let mut peer = None;
    let mut ours = false;
    let mut flags = 0;
    let mut times = [INFINITE_LIFETIME; 2];
    let number = |value: &[u8], at: usize| {
        value.get(at..at + 4).and_then(|four| four.try_into().ok()).map_or(0, u32::from_ne_bytes)
    };

    for (kind, value) in attributes(&body[8..]) {
        match kind {
            IFA_LOCAL => local = parse_ip(value),
            IFA_ADDRESS => peer = parse_ip(value),
            IFA_LABEL => ours |= parse_string(value).ends_with(LABEL),
            IFA_PROTO => ours |= value == [WOODWARD_PROTO],
            IFA_FLAGS => flags = number(value, 0),
            IFA_CACHEINFO => times = [number(value, 0), number(value, 4)],
            _ => {}
        }
    }

    let [preferred, valid] = times;
    let is_ipv6 = i32::from(*body.first()?) == libc::AF_INET6;
    // IPv6 addresses have no label. Only woodward combines a finite lifetime, a preferred lifetime
    // of zero and no duplicate address detection.
    ours |= is_ipv6 && flags & IFA_F_NODAD != 0 && preferred == 0 && valid != INFINITE_LIFETIME;
    // An IPv6 address has `IFA_LOCAL` only if it has a peer.
    Some(AssignedAddress { index, ip: local.or(peer)?, prefix, ours, flags })
}

fn parse_string(value: &[u8]) -> String {
    String::from_utf8_lossy(value).trim_end_matches('\0').to_owned()
}

fn parse_ip(value: &[u8]) -> Option<IpAddr> {
    let four = <[u8; 4]>::try_from(value).map(|v| IpAddr::V4(Ipv4Addr::from(v)));
    four.ok().or_else(|| Some(IpAddr::V6(Ipv6Addr::from(<[u8; 16]>::try_from(value).ok()?))))
}

/// Returns the bytes of an address in network byte order.
pub(super) fn octets(ip: IpAddr) -> Vec<u8> {
    match ip {
        IpAddr::V4(ip) => ip.octets().to_vec(),
        IpAddr::V6(ip) => ip.octets().to_vec(),
    }
}

/// Returns whether `ip` is in the network `address/prefix`.
fn contains(address: IpAddr, prefix: u8, ip: IpAddr) -> bool {
    let (network, ip) = (octets(address), octets(ip));
    let bit = |bytes: &[u8], n: usize| bytes[n / 8] >> (7 - n % 8) & 1;
    network.len() == ip.len()
        && usize::from(prefix) <= network.len() * 8
        && (0..usize::from(prefix)).all(|n| bit(&network, n) == bit(&ip, n))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn labels_fit_even_with_long_device_names() {
        assert_eq!(label("eth0"), "eth0:ww");
        for device in ["enp0s31f6-lan", "fifteen-letters", "zwölf-ä-und-ä"] {
            let label = label(device);
            assert!(
                label.len() <= MAX_NAME && label.ends_with(LABEL) && label.len() > 10,
                "{label}"
            );
        }
    }

    #[test]
    fn a_network_contains_the_addresses_with_its_prefix() {
        for (network, prefix, ip, within) in [
            ("10.1.2.3", 24, "10.1.2.200", true),
            ("10.1.2.3", 24, "10.1.3.200", false),
            ("10.1.2.3", 32, "10.1.2.4", false),
            ("10.1.2.3", 0, "1.1.1.1", true),
            ("fd00::1", 64, "fd00::ffff:1", true),
            ("fd00::1", 64, "10.1.2.3", false),
        ] {
            let [network, ip] = [network, ip].map(|t| t.parse().expect("an address"));
            assert_eq!(contains(network, prefix, ip), within, "{network}/{prefix} {ip}");
        }
    }
}
