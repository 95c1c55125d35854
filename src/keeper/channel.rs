//! The keeper's end of the channel: receives messages with their descriptors, and composes reports.
//!
//! Reports are built from the table when the socket can take them, and count as delivered once they
//! are sent. A new daemon first receives a snapshot: a hello, the held descriptors, the lease, all
//! entries with their names, and an end marker.

use std::collections::VecDeque;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

use crate::held_descriptors::HeldDescriptors;
use crate::lease::Lease;
use crate::table::Table;
use crate::wire::{DESCRIPTORS, Message, Report};

/// The keeper's connection to the current daemon.
pub(crate) struct Channel {
    pub fd: OwnedFd,
    pub phase: Phase,
    /// The socket buffer is full, or the peer is gone, so nothing is sent for now.
    pub blocked: bool,
    /// The slot and generation of each refused request that has not been reported yet.
    pub refused: VecDeque<(u32, u64)>,
    /// A ping is waiting to be sent.
    pub ping_due: bool,
    /// The number of pings that the daemon has not answered yet.
    pub unanswered: u32,
    /// The daemon must be notified that the reader of the log pipes has changed.
    pub log_reader_changed: bool,
    /// The number of reaped orphans that was last reported.
    pub orphans: u64,
}

/// The part of the snapshot to send next. `Live` means that the snapshot is complete.
#[derive(Clone, Copy)]
pub(crate) enum Phase {
    Hello,
    HeldDescriptors(usize),
    Lease(usize),
    Entries(u32),
    Live,
}

/// The contents of a composed message, so that they can be marked as delivered once it is sent.
#[derive(Clone, Copy)]
pub(crate) struct MessageContents {
    pub phase: Phase,
    pub held: usize,
    pub refused: usize,
    pub pending: usize,
    pub signals: u64,
    pub orphans: u64,
    pub lease: bool,
    pub ping: bool,
}

/// The keeper state from which reports are built.
pub(crate) struct PendingReports<'a> {
    pub table: &'a Table,
    pub held: &'a HeldDescriptors,
    pub lease: &'a Lease,
    pub signals: u64,
    pub orphans: u64,
}

impl Channel {
    /// Fills `message` with as many pending reports as fit, and returns what it contains.
    pub fn compose(&self, message: &mut Message, state: &PendingReports) -> MessageContents {
        let &PendingReports { table, held, lease, .. } = state;
        let mut composed = MessageContents {
            phase: self.phase,
            held: 0,
            refused: 0,
            pending: 0,
            signals: 0,
            orphans: self.orphans,
            lease: false,
            ping: false,
        };

        // Skip a phase that has nothing to report. Its message would be empty and never sent, so
        // the phase would never end.
        let after_descriptors =
            if lease.status().is_some() { Phase::Lease(0) } else { Phase::Entries(0) };
        match self.phase {
            Phase::Hello => {
                message.report(&Report::Hello { pid: std::process::id() });
                composed.phase = if held.get(0).is_some() {
                    Phase::HeldDescriptors(0)
                } else {
                    after_descriptors
                };
            }
            Phase::HeldDescriptors(from) => {
                while let Some((name, _)) = held.get(from + composed.held)
                    && composed.held < DESCRIPTORS
                    && message.has_room()
                {
                    message.report(&Report::HeldDescriptors { name });
                    composed.held += 1;
                }
                let next = from + composed.held;
                composed.phase = if held.get(next).is_some() {
                    Phase::HeldDescriptors(next)
                } else {
                    after_descriptors
                };
            }
            Phase::Lease(from) => {
                if from == 0
                    && let Some(status) = lease.status()
                {
                    message.report(&Report::Lease(status));
                }
                let mut next = from;
                while let Some((group, term)) = lease.bound_group(next)
                    && message.has_room()
                {
                    message.report(&Report::Bound { group, term });
                    next += 1;
                }
                composed.phase = if lease.bound_group(next).is_some() {
                    Phase::Lease(next)
                } else {
                    Phase::Entries(0)
                };
            }
            Phase::Entries(from) => {
                let mut next = from;
                while (next as usize) < table.len() && message.has_room() {
                    if let Some(entry) = table.get(next) {
                        message.report(&entry.report(next, true));
                    }
                    next += 1;
                }
                composed.phase = Phase::Entries(next);
                if next as usize == table.len() && message.has_room() {
                    message.report(&Report::End);
                    composed.phase = Phase::Live;
                }
            }
            Phase::Live => self.compose_changes(message, state, &mut composed),
        }

        composed
    }

    /// Adds the changes since the snapshot to `message`, and records them in `composed`.
    fn compose_changes(
        &self,
        message: &mut Message,
        state: &PendingReports,
        composed: &mut MessageContents,
    ) {
        let &PendingReports { table, lease, signals, orphans, .. } = state;
        // Report an expired lease before the exits of the processes that were killed because of it.
        if lease.changed
            && let Some(status) = lease.status()
        {
            message.report(&Report::Lease(status));
            composed.lease = true;
        }

        while let Some(&(slot, generation)) = self.refused.get(composed.refused)
            && message.has_room()
        {
            message.report(&Report::Refused { slot, generation });
            if let Some(entry) = table.get(slot) {
                message.report(&entry.report(slot, false));
            }
            composed.refused += 1;
        }

        while let Some(slot) = table.pending(composed.pending)
            && message.has_room()
        {
            if let Some(entry) = table.get(slot) {
                message.report(&entry.report(slot, false));
            }
            composed.pending += 1;
        }

        if message.has_room() {
            // systemd stops a login session with SIGTERM and then SIGHUP. The mask has lost that
            // order, and a SIGHUP that came first would apply the tree files.
            for signal in
                (2..=64).chain([libc::SIGHUP as u8]).filter(|s| signals >> (s - 1) & 1 == 1)
            {
                message.report(&Report::Signalled { signal });
                composed.signals |= 1 << (signal - 1);
            }
            if self.log_reader_changed {
                message.report(&Report::Logs);
            }
            if self.orphans != orphans {
                message.report(&Report::Orphans { count: orphans });
                composed.orphans = orphans;
            }
            // The answer to this ping confirms that the daemon has read the signal reports.
            if self.ping_due || composed.signals != 0 {
                message.report(&Report::Ping);
                composed.ping = true;
            }
        }
    }

    pub fn mark_sent(&mut self, composed: MessageContents) {
        let was_live = matches!(self.phase, Phase::Live);
        self.phase = composed.phase;
        self.refused.drain(..composed.refused);
        self.orphans = composed.orphans;
        self.unanswered += u32::from(composed.ping);
        if was_live {
            self.ping_due = false;
            self.log_reader_changed = false;
        }
    }
}

// ---- sending and receiving messages with descriptors ----

/// The peer has closed the channel, or its message did not fit into the buffer.
pub(crate) struct Closed;

#[repr(C, align(8))]
struct ControlBuffer([u8; 64 + 4 * DESCRIPTORS]);

pub(crate) struct Received {
    pub length: usize,
    pub descriptors: Vec<OwnedFd>,
    /// Some of the message's descriptors could not be received (`MSG_CTRUNC`).
    pub descriptors_lost: bool,
}

/// Receives one message with its descriptors, or returns `None` if no message is waiting.
pub(crate) fn receive(fd: RawFd, buffer: &mut [u8]) -> Result<Option<Received>, Closed> {
    let mut control = ControlBuffer([0; 64 + 4 * DESCRIPTORS]);
    let mut piece = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };

    // SAFETY: a zeroed `msghdr` is valid, and its buffers outlive the call. Each received
    // descriptor is new and gets exactly one owner.
    unsafe {
        let mut head: libc::msghdr = std::mem::zeroed();
        head.msg_iov = &mut piece;
        head.msg_iovlen = 1;
        head.msg_control = control.0.as_mut_ptr().cast();
        head.msg_controllen = control.0.len() as _;

        let n = libc::recvmsg(fd, &mut head, libc::MSG_DONTWAIT | libc::MSG_CMSG_CLOEXEC);
        if n < 0 {
            let error = std::io::Error::last_os_error();
            return match error.kind() {
                std::io::ErrorKind::WouldBlock | std::io::ErrorKind::Interrupted => Ok(None),
                // The peer exited with messages unread. Linux reports this once, ahead of the
                // messages that the peer had sent, so try again.
                std::io::ErrorKind::ConnectionReset => receive(fd, buffer),
                _ => Err(Closed),
            };
        }

        let mut descriptors = Vec::new();
        let mut c = libc::CMSG_FIRSTHDR(&head);
        while !c.is_null() {
            if (*c).cmsg_level == libc::SOL_SOCKET && (*c).cmsg_type == libc::SCM_RIGHTS {
                let count =
                    ((*c).cmsg_len as usize - libc::CMSG_LEN(0) as usize) / size_of::<RawFd>();
                let data = libc::CMSG_DATA(c).cast::<RawFd>();
                descriptors
                    .extend((0..count).map(|i| OwnedFd::from_raw_fd(data.add(i).read_unaligned())));
            }
            c = libc::CMSG_NXTHDR(&head, c);
        }

        match n {
            0 => Err(Closed),
            _ if head.msg_flags & libc::MSG_TRUNC != 0 => Err(Closed),
            n => {
                let descriptors_lost = head.msg_flags & libc::MSG_CTRUNC != 0;
                Ok(Some(Received { length: n as usize, descriptors, descriptors_lost }))
            }
        }
    }
}

/// Sends a message with at most [`DESCRIPTORS`] descriptors. The error is an errno.
pub(crate) fn send(fd: RawFd, message: &[u8], descriptors: &[RawFd]) -> Result<(), i32> {
    send_to(fd, None, message, descriptors)
}

/// Like [`send`], but with an optional destination address.
pub(crate) fn send_to(
    fd: RawFd,
    to: Option<(*const libc::sockaddr_un, libc::socklen_t)>,
    message: &[u8],
    descriptors: &[RawFd],
) -> Result<(), i32> {
    let mut control = ControlBuffer([0; 64 + 4 * DESCRIPTORS]);
    let mut piece =
        libc::iovec { iov_base: message.as_ptr().cast_mut().cast(), iov_len: message.len() };

    // SAFETY: a zeroed `msghdr` is valid. Its buffers outlive the call and are only read.
    let n = unsafe {
        let mut head: libc::msghdr = std::mem::zeroed();
        head.msg_iov = &mut piece;
        head.msg_iovlen = 1;
        if let Some((address, length)) = to {
            head.msg_name = address.cast_mut().cast();
            head.msg_namelen = length;
        }

        if !descriptors.is_empty() {
            let length = size_of_val(descriptors) as u32;
            head.msg_control = control.0.as_mut_ptr().cast();
            head.msg_controllen = libc::CMSG_SPACE(length) as _;
            let c = libc::CMSG_FIRSTHDR(&head);
            (*c).cmsg_level = libc::SOL_SOCKET;
            (*c).cmsg_type = libc::SCM_RIGHTS;
            (*c).cmsg_len = libc::CMSG_LEN(length) as _;
            let data = libc::CMSG_DATA(c).cast::<RawFd>();
            for (i, &descriptor) in descriptors.iter().enumerate() {
                data.add(i).write_unaligned(descriptor);
            }
        }

        libc::sendmsg(fd, &head, libc::MSG_DONTWAIT | libc::MSG_NOSIGNAL)
    };

    if n >= 0 {
        Ok(())
    } else {
        Err(std::io::Error::last_os_error().raw_os_error().unwrap_or(libc::EIO))
    }
}
