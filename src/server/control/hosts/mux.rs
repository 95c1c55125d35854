//! Carries many byte streams over one connection.
//!
//! A frame is a kind (1 byte), a channel (4 bytes), a length (4 bytes) and that many bytes. Only
//! the client opens channels. A sender has at most [`WINDOW`] unacknowledged frames per channel, so
//! a slow reader holds up only its own channel.

use std::collections::HashMap;
use std::io::{self, ErrorKind};
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt, DuplexStream};
use tokio::sync::{Semaphore, mpsc};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

const OPEN: u8 = 1;
const DATA: u8 = 2;
/// The sender has no more data for the channel.
const END: u8 = 3;
/// One data frame has been consumed.
const ACKNOWLEDGE: u8 = 4;
const HEARTBEAT: u8 = 5;

const MAX_FRAME: usize = 32 << 10;
const WINDOW: usize = 32;

/// One end of a connection.
pub struct Mux {
    frames: mpsc::UnboundedSender<Vec<u8>>,
    channels: Mutex<HashMap<u32, Channel>>,
    next: AtomicU32,
    closed: AtomicBool,
}

struct Channel {
    /// It is `None` after the peer's `END`.
    incoming: Option<mpsc::Sender<Vec<u8>>>,
    window: Arc<Semaphore>,
}

impl Mux {
    /// Starts the task that writes frames. The caller must also run [`Mux::receive`].
    pub fn new(mut writer: impl AsyncWrite + Send + Unpin + 'static) -> Arc<Mux> {
        let (frames, mut queue) = mpsc::unbounded_channel::<Vec<u8>>();
        spawn(async move {
            while let Some(mut batch) = queue.recv().await {
                while batch.len() < MAX_FRAME
                    && let Ok(more) = queue.try_recv()
                {
                    batch.extend(more);
                }
                if writer.write_all(&batch).await.is_err() {
                    return;
                }
            }
        });
        Arc::new(Mux {
            frames,
            channels: Mutex::default(),
            next: AtomicU32::new(0),
            closed: AtomicBool::new(false),
        })
    }

    /// Opens a channel. If the connection is closed, the channel is at its end at once.
    pub(crate) fn open(self: &Arc<Mux>) -> DuplexStream {
        if self.closed.load(Ordering::Relaxed) {
            return tokio::io::duplex(1).0;
        }
        let id = self.next.fetch_add(1, Ordering::Relaxed);
        self.send(OPEN, id, &[]);
        self.attach(id)
    }

    /// Shows the peer that this end is alive.
    pub fn heartbeat(&self) {
        self.send(HEARTBEAT, 0, &[]);
    }

    /// Reads frames until the connection fails or is silent for `silence`. `accept` gets the
    /// channels that the peer opens.
    pub async fn receive(
        self: &Arc<Mux>,
        mut reader: impl AsyncRead + Unpin,
        silence: Duration,
        mut accept: impl FnMut(DuplexStream),
    ) -> io::Error {
        loop {
            let (kind, id, data) =
                match tokio::time::timeout(silence, read_frame(&mut reader)).await {
                    Ok(Ok(frame)) => frame,
                    Ok(Err(error)) => return error,
                    Err(_) => return ErrorKind::TimedOut.into(),
                };
            if kind == OPEN {
                accept(self.attach(id));
                continue;
            }
            match (kind, self.channels.locked().get_mut(&id)) {
                (DATA, Some(Channel { incoming: Some(incoming), .. })) => {
                    let Ok(()) = incoming.try_send(data) else {
                        return ErrorKind::InvalidData.into();
                    };
                }
                (END, Some(channel)) => channel.incoming = None,
                (ACKNOWLEDGE, Some(channel)) => channel.window.add_permits(1),
                _ => {}
            }
        }
    }

    /// Ends all channels.
    pub fn close(&self) {
        self.closed.store(true, Ordering::Relaxed);
        for (_, channel) in self.channels.locked().drain() {
            channel.window.close();
        }
    }

    fn send(&self, kind: u8, id: u32, data: &[u8]) {
        let length = u32::try_from(data.len()).unwrap_or(u32::MAX);
        // If the writer has failed, `receive` fails too and reports it.
        let _ = self
            .frames
            .send([&[kind][..], &id.to_be_bytes(), &length.to_be_bytes(), data].concat());
    }

    fn attach(self: &Arc<Mux>, id: u32) -> DuplexStream {
        let (theirs, ours) = tokio::io::duplex(MAX_FRAME);
        let (incoming, mut received) = mpsc::channel::<Vec<u8>>(WINDOW);
        let window = Arc::new(Semaphore::new(WINDOW));
        self.channels
            .locked()
            .insert(id, Channel { incoming: Some(incoming), window: window.clone() });

        let mux = self.clone();
        spawn(async move {
            let (mut reader, mut writer) = tokio::io::split(ours);
            let outbound = async {
                let mut buffer = vec![0; MAX_FRAME];
                while let Ok(length @ 1..) = reader.read(&mut buffer).await
                    && let Ok(permit) = window.acquire().await
                {
                    permit.forget();
                    mux.send(DATA, id, &buffer[..length]);
                }
                mux.send(END, id, &[]);
            };

            let inbound = async {
                while let Some(data) = received.recv().await {
                    // Data for a reader that has gone is discarded until the peer has seen our
                    // `END`.
                    let _ = writer.write_all(&data).await;
                    mux.send(ACKNOWLEDGE, id, &[]);
                }
                let _ = writer.shutdown().await;
            };

            tokio::join!(outbound, inbound);
            mux.channels.locked().remove(&id);
        });
        theirs
    }
}

async fn read_frame(reader: &mut (impl AsyncRead + Unpin)) -> io::Result<(u8, u32, Vec<u8>)> {
    let kind = reader.read_u8().await?;
    let id = reader.read_u32().await?;
    let length = reader.read_u32().await?;
    let length = usize::try_from(length).ok().filter(|length| *length <= MAX_FRAME);
    let mut data = vec![0; length.ok_or(ErrorKind::InvalidData)?];
    reader.read_exact(&mut data).await?;
    Ok((kind, id, data))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_channel_that_is_not_read_does_not_hold_up_the_others() {
        let (near, far) = tokio::io::duplex(4096);
        let (near_reader, near_writer) = tokio::io::split(near);
        let (far_reader, far_writer) = tokio::io::split(far);
        let (client, server) = (Mux::new(near_writer), Mux::new(far_writer));
        let size = 3 * WINDOW * MAX_FRAME;
        let flood = move |mut channel: DuplexStream| {
            tokio::spawn(async move { channel.write_all(&vec![7; size]).await });
        };
        tokio::spawn(async move { server.receive(far_reader, Duration::MAX, flood).await });
        let (unread, read) = (client.open(), client.open());
        tokio::spawn(async move { client.receive(near_reader, Duration::MAX, drop).await });
        for mut channel in [read, unread] {
            let mut all = Vec::new();
            channel.read_to_end(&mut all).await.unwrap();
            assert!(all == vec![7; size], "{} bytes", all.len());
        }
    }
}
