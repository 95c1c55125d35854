//! Sends the netlink messages that the daemon has prepared, after writing the remaining lease time
//! into them.
//!
//! The kernel processes a netlink message within the call that sends it. Any reply is therefore
//! available as soon as that call returns.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};

use crate::sys;
use crate::wire::lease::{Patch, Ready, Unit, When};

/// The size of `nlmsghdr` in bytes.
const HEADER_SIZE: usize = 16;
const NLMSG_NOOP: u16 = 1;
const NLMSG_ERROR: u16 = 2;

/// The netlink sockets, one for each protocol.
#[derive(Default)]
pub(crate) struct Sockets(Vec<(u8, io::Result<OwnedFd>)>);

/// A netlink message that is ready to send.
pub(crate) struct Message {
    pub when: When,
    protocol: u8,
    bytes: Vec<u8>,
    patches: Vec<Patch>,
}

impl Sockets {
    /// Copies a message and opens the socket for its protocol. An error in opening the socket is
    /// reported when the message is sent.
    pub fn prepare(&mut self, ready: &Ready) -> Message {
        if !self.0.iter().any(|(protocol, socket)| *protocol == ready.protocol && socket.is_ok()) {
            self.0.retain(|(protocol, _)| *protocol != ready.protocol);
            self.0.push((ready.protocol, open(ready.protocol)));
        }
        let bytes = ready.bytes.to_vec();
        let patches = ready.patches.iter().collect();
        Message { when: ready.when, protocol: ready.protocol, bytes, patches }
    }

    /// Writes the remaining time into the message and sends it. The error is an errno.
    ///
    /// `left` is in nanoseconds and is rounded down. Lifetimes in seconds are at least
    /// `min_seconds`. The message is not sent if a lifetime would be zero.
    pub fn send(&self, message: &mut Message, left: u64, min_seconds: u64) -> Result<(), i32> {
        for patch in &message.patches {
            let number = match patch.unit {
                Unit::Seconds => (left / 1_000_000_000).max(min_seconds),
                Unit::Milliseconds => left / 1_000_000,
            };
            if number == 0 {
                return Ok(());
            }
            let at = usize::from(patch.offset);
            if let Some(place) = message.bytes.get_mut(at..at + patch.form.width()) {
                patch.form.put(number, place);
            }
        }
        let socket = self.0.iter().find(|(protocol, _)| *protocol == message.protocol);
        match socket {
            Some((_, Ok(socket))) => exchange(socket, &message.bytes),
            Some((_, Err(error))) => Err(error.raw_os_error().unwrap_or(libc::EIO)),
            None => Err(libc::EBADF),
        }
    }
}

fn open(protocol: u8) -> io::Result<OwnedFd> {
    let kind = libc::SOCK_RAW | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK;
    // SAFETY: the call takes no pointers.
    let socket = sys::owned(unsafe { libc::socket(libc::AF_NETLINK, kind, i32::from(protocol)) })?;
    // Send a no-op, so that the code and buffers are in memory when a message is urgent.
    let mut noop = [0u8; HEADER_SIZE];
    noop[..4].copy_from_slice(&(HEADER_SIZE as u32).to_ne_bytes());
    noop[4..6].copy_from_slice(&NLMSG_NOOP.to_ne_bytes());
    let _ = exchange(&socket, &noop);
    Ok(socket)
}

/// Sends a datagram to the kernel and reads the replies. Returns the errno of the first error.
fn exchange(socket: &OwnedFd, bytes: &[u8]) -> Result<(), i32> {
    let fd = socket.as_raw_fd();
    let mut answer = [0u8; 8 << 10];
    let mut refused = Ok(());
    // SAFETY: the call only reads `bytes` and the address. A zeroed address means the kernel.
    let sent = unsafe {
        let mut kernel: libc::sockaddr_nl = std::mem::zeroed();
        kernel.nl_family = libc::AF_NETLINK as libc::sa_family_t;
        let length = size_of::<libc::sockaddr_nl>() as libc::socklen_t;
        let flags = libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL;
        libc::sendto(
            fd,
            bytes.as_ptr().cast(),
            bytes.len(),
            flags,
            (&raw const kernel).cast(),
            length,
        )
    };
    if sent < 0 {
        refused = Err(io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO));
    }
    loop {
        // SAFETY: writes into `answer`.
        let n =
            unsafe { libc::recv(fd, answer.as_mut_ptr().cast(), answer.len(), libc::MSG_DONTWAIT) };
        match usize::try_from(n) {
            Ok(n) if n > 0 => refused = refused.and(check_reply(&answer[..n])),
            Ok(_) => return refused,
            // The socket buffer overflowed. Continue with the replies that are left.
            Err(_) if io::Error::last_os_error().raw_os_error() == Some(libc::ENOBUFS) => {}
            Err(_) => return refused,
        }
    }
}

/// Returns the errno of the first error in a reply.
fn check_reply(mut answer: &[u8]) -> Result<(), i32> {
    while let (Some(head), Some(error)) = (answer.first_chunk::<6>(), answer.get(HEADER_SIZE..)) {
        let length = u32::from_ne_bytes([head[0], head[1], head[2], head[3]]) as usize;
        let kind = u16::from_ne_bytes([head[4], head[5]]);
        if kind == NLMSG_ERROR
            && let Some(code) = error.first_chunk::<4>()
            && i32::from_ne_bytes(*code) != 0
        {
            return Err(-i32::from_ne_bytes(*code));
        }
        answer = answer.get(length.max(HEADER_SIZE).next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::lease::{self, Form};

    #[test]
    fn remaining_time_is_rounded_down_and_zero_is_not_sent() {
        let mut list = Vec::new();
        let patch = |offset, form, unit| Patch { offset, form, unit };
        let patches =
            [patch(0, Form::Native32, Unit::Seconds), patch(4, Form::Big64, Unit::Milliseconds)];
        lease::write(&mut list, When::Arm, 255, &[0xee; 12], &patches);
        let mut sockets = Sockets::default();
        let ready = lease::read(&list).next().unwrap().unwrap();
        let mut message = sockets.prepare(&ready);
        // The protocol does not exist, which is reported only when the message is sent.
        assert_eq!(sockets.send(&mut message, 2_999_999_999, 0), Err(libc::EPROTONOSUPPORT));
        assert_eq!(message.bytes[..4], 2u32.to_ne_bytes());
        assert_eq!(message.bytes[4..], 2999u64.to_be_bytes());
        assert_eq!(
            sockets.send(&mut message, 999_999_999, 0),
            Ok(()),
            "less than a second: not sent"
        );
        assert_eq!(sockets.send(&mut message, 999_999_999, 1), Err(libc::EPROTONOSUPPORT));
        assert_eq!(message.bytes[..4], 1u32.to_ne_bytes());
        assert_eq!(message.bytes[4..], 999u64.to_be_bytes(), "milliseconds are exact all the same");
    }

    #[test]
    fn the_first_error_in_a_reply_is_returned() {
        let mut answer = Vec::new();
        for (kind, code) in
            [(NLMSG_ERROR, 0i32), (3, 0), (NLMSG_ERROR, -libc::EPERM), (NLMSG_ERROR, -libc::ENOENT)]
        {
            answer.extend_from_slice(&20u32.to_ne_bytes());
            answer.extend_from_slice(&kind.to_ne_bytes());
            answer.extend_from_slice(&[0; 10]);
            answer.extend_from_slice(&code.to_ne_bytes());
        }
        assert_eq!(check_reply(&answer), Err(libc::EPERM));
        assert_eq!(check_reply(&answer[..30]), Ok(()));
        assert_eq!(check_reply(&[]), Ok(()));
    }

    #[test]
    fn the_kernel_replies_before_the_send_call_returns() {
        let socket = open(libc::NETLINK_ROUTE as u8).unwrap();
        // Request RTM_DELLINK (17), with an acknowledgement, for a link that does not exist.
        let mut bytes = [0u8; 32];
        bytes[..4].copy_from_slice(&32u32.to_ne_bytes());
        bytes[4..6].copy_from_slice(&17u16.to_ne_bytes());
        bytes[6..8].copy_from_slice(&5u16.to_ne_bytes());
        bytes[20..24].copy_from_slice(&i32::MAX.to_ne_bytes());
        assert!(exchange(&socket, &bytes).is_err());
        // A no-op message does not produce an error.
        bytes[4..6].copy_from_slice(&NLMSG_NOOP.to_ne_bytes());
        assert_eq!(exchange(&socket, &bytes), Ok(()));
    }
}
