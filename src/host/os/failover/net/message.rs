//! Builds netlink messages and exchanges them with the kernel.
//!
//! The kernel processes a request inside `sendto`, so its replies can be read as soon as that call
//! returns.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{
    AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, bind, recv, sendto,
    socket,
};

use super::{Place, Renewal, Unit};

/// Marks a message as a request. This and the next three constants are `NLM_F_*` flags from
/// `linux/netlink.h`.
pub(super) const REQUEST: u16 = 0x1;
/// Requests all entries of a table.
pub(super) const DUMP: u16 = 0x300;
/// Replaces an existing object.
pub(super) const REPLACE: u16 = 0x100;
/// Creates the object if it does not exist.
pub(super) const CREATE: u16 = 0x400;
const NESTED: u16 = 0x8000;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;
const HEADER: usize = 16;
/// The maximum size of one datagram in a dump.
const DATAGRAM: usize = 64 << 10;

/// A buffer with one or more netlink messages.
#[derive(Clone, Debug, Default)]
pub(super) struct Message {
    bytes: Vec<u8>,
    lifetimes: Vec<Place>,
    /// The offset of the last message.
    last_start: usize,
}

impl Message {
    /// Starts a message with the fixed header of its type. Attributes are added afterwards.
    pub fn new(kind: u16, flags: u16, fixed: &[u8]) -> Message {
        let mut message = Message::default();
        message.append(kind, flags, fixed);
        message
    }

    /// Starts another message after the existing ones.
    pub fn append(&mut self, kind: u16, flags: u16, fixed: &[u8]) -> &mut Message {
        self.last_start = self.bytes.len();
        self.bytes.extend([0; 4]);
        self.bytes.extend(kind.to_ne_bytes());
        self.bytes.extend((flags | REQUEST).to_ne_bytes());
        self.bytes.extend([0; 8]);
        self.bytes.extend(fixed);
        self.update_length()
    }

    /// Appends an attribute.
    pub fn add(&mut self, kind: u16, value: &[u8]) -> &mut Message {
        self.bytes.extend(((value.len() + 4) as u16).to_ne_bytes());
        self.bytes.extend(kind.to_ne_bytes());
        self.bytes.extend(value);
        self.update_length()
    }

    /// Appends a NUL-terminated string attribute.
    pub fn text(&mut self, kind: u16, value: &str) -> &mut Message {
        self.add(kind, &[value.as_bytes(), &[0]].concat())
    }

    /// Appends a `u32` attribute in network byte order, as netfilter expects.
    pub fn number(&mut self, kind: u16, value: u32) -> &mut Message {
        self.add(kind, &value.to_be_bytes())
    }

    /// Appends a nested attribute, whose contents `inside` adds.
    pub fn nest(&mut self, kind: u16, inside: impl FnOnce(&mut Message)) -> &mut Message {
        let at = self.bytes.len();
        self.add(kind | NESTED, &[]);
        inside(self);
        let length = (self.bytes.len() - at) as u16;
        self.bytes[at..at + 2].copy_from_slice(&length.to_ne_bytes());
        self
    }

    /// Marks a lifetime field that starts `from_end` bytes before the current end of the buffer.
    pub fn mark_lifetime(&mut self, from_end: usize, unit: Unit) -> &mut Message {
        let at = self.bytes.len() - from_end;
        self.lifetimes.push(Place { at: at as u32, unit });
        self
    }

    /// Converts the buffer into a renewal. `end` is the message that undoes it.
    pub fn into_renewal(self, protocol: i32, end: Message) -> Renewal {
        Renewal { protocol, renew: self.bytes, places: self.lifetimes, end: end.bytes }
    }

    /// Returns the encoded messages.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// Pads the buffer to a multiple of four bytes, and updates the length in the last message's
    /// header.
    fn update_length(&mut self) -> &mut Message {
        self.bytes.resize(self.bytes.len().next_multiple_of(4), 0);
        let length = (self.bytes.len() - self.last_start) as u32;
        self.bytes[self.last_start..self.last_start + 4].copy_from_slice(&length.to_ne_bytes());
        self
    }
}

/// A netlink socket.
#[derive(Debug)]
pub(super) struct NetlinkSocket {
    fd: OwnedFd,
}

impl NetlinkSocket {
    /// Opens an rtnetlink socket, for addresses and devices.
    pub fn route() -> io::Result<NetlinkSocket> {
        NetlinkSocket::open(SockProtocol::NetlinkRoute)
    }

    /// Opens a netfilter socket, for the gate.
    pub fn netfilter() -> io::Result<NetlinkSocket> {
        NetlinkSocket::open(SockProtocol::NetlinkNetFilter)
    }

    fn open(protocol: SockProtocol) -> io::Result<NetlinkSocket> {
        let fd = socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        bind(fd.as_raw_fd(), &NetlinkAddr::new(0, 0))?;
        Ok(NetlinkSocket { fd })
    }

    /// Sends a request, and returns the type and body of each reply. Fails with the first error
    /// that the kernel returns.
    pub fn request(&self, request: &[u8]) -> io::Result<Vec<(u16, Vec<u8>)>> {
        sendto(self.fd.as_raw_fd(), request, &NetlinkAddr::new(0, 0), MsgFlags::empty())?;
        let mut answers = Vec::new();
        let mut failed = None;
        let mut buffer = vec![0; DATAGRAM];
        loop {
            let n = match recv(self.fd.as_raw_fd(), &mut buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(n) => n,
                Err(Errno::EAGAIN) => break,
                Err(Errno::EINTR) => continue,
                Err(e) => return Err(e.into()),
            };
            for (kind, body) in messages(&buffer[..n]) {
                match kind {
                    NLMSG_ERROR => {
                        // A code of zero is an acknowledgement.
                        if let Some(code) = read_i32(body)
                            && code != 0
                        {
                            failed.get_or_insert(-code);
                        }
                    }
                    NLMSG_DONE => {}
                    kind => answers.push((kind, body.to_vec())),
                }
            }
        }
        failed.map_or(Ok(answers), |code| Err(io::Error::from_raw_os_error(code)))
    }
}

fn read_i32(bytes: &[u8]) -> Option<i32> {
    Some(i32::from_ne_bytes(bytes.get(..4)?.try_into().ok()?))
}

fn messages(datagram: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    let mut rest = datagram;
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(rest.get(..4)?.try_into().ok()?) as usize;
        let kind = u16::from_ne_bytes(rest.get(4..6)?.try_into().ok()?);
        let body = rest.get(HEADER..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, body))
    })
}

/// Parses the attributes that follow the fixed header of a message.
pub(super) fn attributes(bytes: &[u8]) -> impl Iterator<Item = (u16, &[u8])> {
    let mut rest = bytes;
    std::iter::from_fn(move || {
        let length = u16::from_ne_bytes(rest.get(..2)?.try_into().ok()?) as usize;
        let kind = u16::from_ne_bytes(rest.get(2..4)?.try_into().ok()?) & !NESTED;
        let value = rest.get(4..length)?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some((kind, value))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_messages_can_be_parsed_back() {
        let mut message = Message::new(20, CREATE, &[2, 24, 0, 0, 1, 0, 0, 0]);
        message
            .text(3, "eth0")
            .nest(4, |m| _ = m.number(1, 7))
            .add(6, &[0; 8])
            .mark_lifetime(8, Unit::Milliseconds);
        message.append(21, 0, &[9]);
        let all: Vec<_> = messages(message.bytes()).collect();
        assert_eq!((all.len(), all[0].0, all[1]), (2, 20, (21, [9, 0, 0, 0].as_slice())));
        let read: Vec<_> = attributes(&all[0].1[8..]).collect();
        assert_eq!(read[0], (3, b"eth0\0".as_slice()));
        assert_eq!(attributes(read[1].1).collect::<Vec<_>>(), [(1, [0, 0, 0, 7].as_slice())]);
        let place = message.lifetimes[0].at as usize;
        assert_eq!(place, 16 + 8 + 12 + 12 + 4);
    }

    #[test]
    fn malformed_replies_do_not_cause_a_panic() {
        for bytes in [&[][..], &[1], &[0; 16], &[255; 64], &[17, 0, 0, 0, 1]] {
            assert!(messages(bytes).count() < 9);
            assert!(attributes(bytes).count() < 9);
        }
    }
}
