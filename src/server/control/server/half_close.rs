//! Lets a client close its sending side before the response has arrived, as `nc` and `socat` do.
//!
//! hyper takes that for a disconnect. With its option `half_close`, it would instead miss that the
//! follower of a quiet stream has left. So the end of the input is only delayed, until the response
//! or the beginning of a stream has been sent.

use std::io::{self, IoSlice};
use std::os::fd::AsFd;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, ready};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::UnixStream;

/// Whether the client has sent a whole request, and has not been sent anything since.
#[derive(Clone, Default)]
pub(super) struct Unanswered(Arc<AtomicBool>);

impl Unanswered {
    pub(super) fn set(&self, is_unanswered: bool) {
        self.0.store(is_unanswered, Ordering::Relaxed);
    }

    fn get(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }
}

/// A connection whose input does not end while a client that still reads is [`Unanswered`].
pub(super) struct HalfClosable {
    stream: UnixStream,
    unanswered: Unanswered,
    /// Whether something has been written since the last flush.
    has_written: bool,
    is_end_delayed: bool,
}

impl HalfClosable {
    pub(super) fn new(stream: UnixStream, unanswered: Unanswered) -> HalfClosable {
        HalfClosable { stream, unanswered, has_written: false, is_end_delayed: false }
    }

    /// Returns false if the client has closed both sides. `POLLHUP` is reported without a request.
    fn still_reads(&self) -> bool {
        let mut polled = [PollFd::new(self.stream.as_fd(), PollFlags::empty())];
        poll(&mut polled, PollTimeout::ZERO) == Ok(0)
    }
}

impl AsyncRead for HalfClosable {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let room = buffer.remaining();
        ready!(Pin::new(&mut self.stream).poll_read(context, buffer))?;

        if buffer.remaining() == room && self.unanswered.get() && self.still_reads() {
            // The flush of the response wakes the task again.
            self.is_end_delayed = true;
            return Poll::Pending;
        }
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for HalfClosable {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        self.has_written = true;
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        self.has_written = true;
        Pin::new(&mut self.stream).poll_write_vectored(context, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if std::mem::take(&mut self.has_written) {
            self.unanswered.set(false);
            if std::mem::take(&mut self.is_end_delayed) {
                context.waker().wake_by_ref();
            }
        }
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
