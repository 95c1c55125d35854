//! Sends and receives raw messages and descriptors on the channel to the keeper.

use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut, Write};
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd, RawFd};
use std::os::unix::net::UnixDatagram;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, SealFlag, fcntl};
use nix::sys::memfd::{MFdFlags, memfd_create};
use nix::sys::socket::{ControlMessage, ControlMessageOwned, MsgFlags, recvmsg, sendmsg};
use tokio::io::unix::AsyncFd;
use woodward_keeper::wire;

pub(in crate::os) enum Descriptor {
    Own(OwnedFd),
    Shared(Arc<OwnedFd>),
}

impl Descriptor {
    fn number(&self) -> RawFd {
        match self {
            Descriptor::Own(fd) => fd.as_raw_fd(),
            Descriptor::Shared(fd) => fd.as_raw_fd(),
        }
    }
}

pub(in crate::os) fn malformed(_: wire::Malformed) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the keeper uses an incompatible protocol version")
}

/// Returns whether everything that was sent through this socket has been read.
pub(crate) fn is_send_queue_empty(socket: &UnixDatagram) -> bool {
    let mut left: libc::c_int = 0;
    // SAFETY: the call writes only to `left`, and the descriptor is open while `socket` is.
    let asked = unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &mut left) };
    asked != 0 || left == 0
}

pub(in crate::os) fn set_nonblocking(fd: &OwnedFd) -> io::Result<()> {
    use nix::fcntl::{FcntlArg, FdFlag, OFlag, fcntl};
    fcntl(fd, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
    fcntl(fd, FcntlArg::F_SETFD(FdFlag::FD_CLOEXEC))?;
    Ok(())
}

/// Receives one message, and returns its length and its descriptors.
pub(in crate::os) async fn receive(
    channel: &AsyncFd<OwnedFd>,
    buffer: &mut [u8],
) -> io::Result<(usize, Vec<OwnedFd>)> {
    loop {
        let mut ready = channel.readable().await?;
        let fd = channel.get_ref().as_raw_fd();
        let mut space = nix::cmsg_space!([RawFd; wire::DESCRIPTORS]);
        let mut pieces = [IoSliceMut::new(buffer)];
        match recvmsg::<()>(
            fd,
            &mut pieces,
            Some(&mut space),
            MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_CMSG_CLOEXEC,
        ) {
            Ok(message) if message.bytes == 0 => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(message) => {
                let mut descriptors = Vec::new();
                for control in message.cmsgs()? {
                    if let ControlMessageOwned::ScmRights(numbers) = control {
                        // SAFETY: the descriptors are new and have no other owner.
                        descriptors.extend(
                            numbers.into_iter().map(|n| unsafe { OwnedFd::from_raw_fd(n) }),
                        );
                    }
                }

                return Ok((message.bytes, descriptors));
            }
            Err(Errno::EAGAIN) => ready.clear_ready(),
            Err(Errno::EINTR) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

/// Sends a message, and returns false if the channel is full. Sending on a closed channel counts as
/// success, because the reader reports the closure.
pub(in crate::os) fn send(channel: &OwnedFd, message: &[u8], descriptors: &[Descriptor]) -> bool {
    let numbers: Vec<RawFd> = descriptors.iter().map(Descriptor::number).collect();
    let control = [ControlMessage::ScmRights(&numbers)];
    let control = if numbers.is_empty() { &[] } else { &control[..] };
    let flags = MsgFlags::MSG_DONTWAIT | MsgFlags::MSG_NOSIGNAL;
    let sent = sendmsg::<()>(channel.as_raw_fd(), &[IoSlice::new(message)], control, flags, None);
    !matches!(sent, Err(Errno::EAGAIN | Errno::ENOBUFS | Errno::EINTR | Errno::ETOOMANYREFS))
}

pub(in crate::os) fn sealed_memfd(bytes: &[u8]) -> io::Result<OwnedFd> {
    let fd = memfd_create(c"image", MFdFlags::MFD_CLOEXEC | MFdFlags::MFD_ALLOW_SEALING)?;
    let mut file = File::from(fd);
    file.write_all(bytes)?;
    // Seal the file, so that the keeper's image cannot change whatever happens to this process.
    let seals = SealFlag::F_SEAL_SHRINK
        | SealFlag::F_SEAL_GROW
        | SealFlag::F_SEAL_WRITE
        | SealFlag::F_SEAL_SEAL;
    fcntl(&file, FcntlArg::F_ADD_SEALS(seals))?;
    Ok(file.into())
}
