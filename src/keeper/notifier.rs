//! Sends sd_notify messages to the service manager without ever blocking the keeper.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd, RawFd};
use std::os::unix::ffi::OsStrExt;

use crate::{channel, sys};

/// Sends sd_notify messages to the service manager that started woodward.
pub(crate) struct Notifier {
    socket: OwnedFd,
    address: libc::sockaddr_un,
    length: libc::socklen_t,
    /// Messages that could not be sent yet, in order. Only the newest message for each variable is
    /// kept.
    queue: Vec<Box<[u8]>>,
}

impl Notifier {
    /// Creates a notifier for `address`, which is a path or `@` followed by an abstract name.
    pub fn new(address: &str) -> io::Result<Notifier> {
        // SAFETY: the call takes no pointers.
        let socket = sys::owned(unsafe {
            libc::socket(libc::AF_UNIX, libc::SOCK_DGRAM | libc::SOCK_CLOEXEC, 0)
        })?;
        // SAFETY: a zeroed `sockaddr_un` is valid.
        let mut to: libc::sockaddr_un = unsafe { std::mem::zeroed() };
        to.sun_family = libc::AF_UNIX as libc::sa_family_t;
        let bytes = OsStr::new(address).as_bytes();
        if bytes.len() >= to.sun_path.len() {
            return Err(io::Error::from_raw_os_error(libc::ENAMETOOLONG));
        }
        for (place, &byte) in to.sun_path.iter_mut().zip(bytes) {
            *place = byte as libc::c_char;
        }
        if bytes.first() == Some(&b'@') {
            to.sun_path[0] = 0;
        }
        let length = size_of::<libc::sa_family_t>() + bytes.len();
        Ok(Notifier { socket, address: to, length: length as libc::socklen_t, queue: Vec::new() })
    }

    /// Sends a state message. If the socket is full, the message is queued for [`Notifier::flush`],
    /// replacing any queued message that starts with the same variable.
    pub fn notify(&mut self, text: &[u8]) {
        let name = |text: &[u8]| text.split(|&byte| byte == b'=').next().map(<[u8]>::to_vec);
        self.queue.retain(|waiting| name(waiting) != name(text));
        self.queue.push(text.into());
        self.flush();
    }

    /// Sends the queued messages. Returns false if some still do not fit.
    pub fn flush(&mut self) -> bool {
        let waiting = std::mem::take(&mut self.queue);
        let sent = waiting.iter().take_while(|text| self.try_send(text, None)).count();
        self.queue = waiting.into_iter().skip(sent).collect();
        self.queue.is_empty()
    }

    /// Returns whether any message is waiting to be sent.
    pub fn has_queued(&self) -> bool {
        !self.queue.is_empty()
    }

    /// Sends a message, optionally with a descriptor. Returns false if the socket is full. Other
    /// errors, such as a missing receiver, are ignored.
    pub fn try_send(&self, text: &[u8], descriptor: Option<RawFd>) -> bool {
        let to = Some((&raw const self.address, self.length));
        let descriptors = descriptor.as_slice();
        !matches!(
            channel::send_to(self.socket.as_raw_fd(), to, text, descriptors),
            Err(libc::EAGAIN | libc::ENOBUFS | libc::ETOOMANYREFS)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::os::linux::net::SocketAddrExt;
    use std::os::unix::net::{SocketAddr, UnixDatagram};

    #[test]
    fn notifications_are_queued_until_a_busy_manager_can_take_them() {
        let name = format!("woodward-test-{}", std::process::id());
        let address = SocketAddr::from_abstract_name(&name).expect("a name");
        let manager = UnixDatagram::bind_addr(&address).expect("a socket");
        manager.set_nonblocking(true).expect("does not wait");
        let receive = || {
            let mut buffer = [0; 64];
            manager
                .recv(&mut buffer)
                .ok()
                .map(|n| String::from_utf8_lossy(&buffer[..n]).into_owned())
        };
        let mut listener = Notifier::new(&format!("@{name}")).expect("a listener");
        while listener.try_send(b"X=1", None) {}
        for text in ["STATUS=a", "RELOADING=1", "STATUS=b", "READY=1"] {
            listener.notify(text.as_bytes());
        }
        assert!(listener.has_queued() && !listener.flush(), "there is no room");
        let mut all = Vec::new();
        while let Some(text) = receive() {
            all.push(text);
            listener.flush();
        }
        all.retain(|text| text != "X=1");
        assert_eq!(
            all,
            ["RELOADING=1", "STATUS=b", "READY=1"],
            "of each kind the newest, in order"
        );
        assert!(!listener.has_queued());
    }
}
