//! Receives one sd_notify datagram with its text, its sender and its descriptors.

use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{FromRawFd, OwnedFd, RawFd};

/// The maximum size of a message in bytes. A longer one is cut after its last complete line.
/// sd_notify(3) guarantees only 4 KiB.
const MAX_MESSAGE: usize = 64 << 10;
/// The size of the control buffer: the maximum number of descriptors (`SCM_MAX_FD`), the sender's
/// credentials, and their headers.
const CONTROL_SIZE: usize = 4 * 253 + 128;

/// A message, with its sender as the kernel reports it.
pub(super) struct Message {
    pub text: String,
    pub pid: i32,
    pub uid: u32,
    /// The attached descriptors, which are closed when the message is dropped.
    pub descriptors: Vec<OwnedFd>,
}

#[repr(C, align(8))]
struct ControlBuffer([u8; CONTROL_SIZE]);

impl Message {
    /// Receives the next message. Fails with `WouldBlock` if there is none.
    pub fn receive(socket: RawFd) -> io::Result<Message> {
        // Leave the buffer uninitialized. This runs before every exit is reported, and usually
        // finds no message.
        let mut buffer = [const { MaybeUninit::<u8>::uninit() }; MAX_MESSAGE];
        let mut control = ControlBuffer([0; CONTROL_SIZE]);
        let mut piece = libc::iovec { iov_base: buffer.as_mut_ptr().cast(), iov_len: buffer.len() };
        let mut pid = 0;
        let mut uid = 0;
        let mut descriptors = Vec::new();

        // SAFETY: a zeroed `msghdr` is valid, and its buffers outlive the call. Each received
        // descriptor is new and gets exactly one owner.
        let (length, flags) = unsafe {
            let mut head: libc::msghdr = std::mem::zeroed();
            head.msg_iov = &mut piece;
            head.msg_iovlen = 1;
            head.msg_control = control.0.as_mut_ptr().cast();
            head.msg_controllen = CONTROL_SIZE as _;

            let length =
                libc::recvmsg(socket, &mut head, libc::MSG_DONTWAIT | libc::MSG_CMSG_CLOEXEC);
            if length < 0 {
                return Err(io::Error::last_os_error());
            }

            let mut c = libc::CMSG_FIRSTHDR(&head);
            while !c.is_null() {
                let data = libc::CMSG_DATA(c);
                match ((*c).cmsg_level, (*c).cmsg_type) {
                    (libc::SOL_SOCKET, libc::SCM_RIGHTS) => {
                        let count = ((*c).cmsg_len as usize - libc::CMSG_LEN(0) as usize)
                            / size_of::<RawFd>();
                        let numbers =
                            (0..count).map(|i| data.cast::<RawFd>().add(i).read_unaligned());
                        descriptors.extend(numbers.map(|number| OwnedFd::from_raw_fd(number)));
                    }
                    (libc::SOL_SOCKET, libc::SCM_CREDENTIALS) => {
                        let sender = data.cast::<libc::ucred>().read_unaligned();
                        pid = sender.pid;
                        uid = sender.uid;
                    }
                    _ => {}
                }
                c = libc::CMSG_NXTHDR(&head, c);
            }
            (length as usize, head.msg_flags)
        };

        // SAFETY: the kernel has initialized `length` bytes.
        let mut text = unsafe { std::slice::from_raw_parts(buffer.as_ptr().cast::<u8>(), length) };
        if flags & libc::MSG_TRUNC != 0 {
            text = &text[..text.iter().rposition(|&byte| byte == b'\n').unwrap_or(0)];
        }
        let text = String::from_utf8_lossy(text).into_owned();
        Ok(Message { text, pid, uid, descriptors })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use nix::sys::socket::{ControlMessage, MsgFlags, sendmsg, setsockopt, sockopt};
    use std::io::{IoSlice, Read};
    use std::os::fd::AsRawFd;
    use std::os::unix::net::{UnixDatagram, UnixStream};

    #[test]
    fn long_messages_and_many_descriptors_are_received_and_closed() {
        let (ours, theirs) = UnixDatagram::pair().unwrap();
        setsockopt(&ours, sockopt::PassCred, &true).unwrap();
        let (mut end, given) = UnixStream::pair().unwrap();
        let numbers = [given.as_raw_fd(); 253];
        let send = |text: &[u8], numbers: &[RawFd]| {
            let control = [ControlMessage::ScmRights(numbers)];
            let control = if numbers.is_empty() { &[] } else { &control[..] };
            sendmsg::<()>(
                theirs.as_raw_fd(),
                &[IoSlice::new(text)],
                control,
                MsgFlags::empty(),
                None,
            )
            .unwrap();
        };
        send(b"FDSTORE=1\nREADY=1", &numbers);
        drop(given);
        let message = Message::receive(ours.as_raw_fd()).unwrap();
        assert_eq!(
            (message.text.as_str(), message.pid),
            ("FDSTORE=1\nREADY=1", std::process::id() as i32)
        );
        assert_eq!(message.descriptors.len(), 253);
        drop(message);
        assert_eq!(end.read(&mut [0]).unwrap(), 0, "the last one is closed");

        send(format!("STATUS={}\nREADY=1", "x".repeat(5000)).as_bytes(), &[]);
        assert!(
            Message::receive(ours.as_raw_fd()).unwrap().text.ends_with("x\nREADY=1"),
            "over 4 KiB"
        );
        send(format!("READY=1\nSTATUS={}", "x".repeat(MAX_MESSAGE)).as_bytes(), &[]);
        assert_eq!(
            Message::receive(ours.as_raw_fd()).unwrap().text,
            "READY=1",
            "no line is cut in two"
        );
    }
}
