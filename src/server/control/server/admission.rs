//! Admits the connections of a control socket, for the servers of both builds.
//!
//! A connection reaches a server only if it is within the limits of its client, the client has
//! rights, and its request has begun. Any other connection is closed, so it cannot hold a
//! descriptor that supervision needs. A request for supervisord's XML-RPC interface goes to [`rpc`]
//! instead.

use std::io::ErrorKind;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use nix::sys::socket::{MsgFlags, recv};
use nix::unistd::geteuid;
use tokio::io::Interest;
use tokio::net::unix::UCred;
use tokio::net::{UnixListener, UnixStream};
use tokio::task::JoinSet;
use tokio::time::timeout;
use woodward_host::net::server::{one_request, serve};
use woodward_model::util::input::limits::RPC_HEADERS;
use woodward_model::util::quota::{Quota, Ticket, descriptor_limit};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::{boxed, spawn};
use woodward_runtime::Handle;

use super::{Access, Peer, ServerConfig, problem_response, run_blocking};
use crate::control::bind::Listener;
use crate::control::rpc;

/// The time that a client has for beginning its request.
pub(in crate::control) const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// The time that a refused client has for sending its request and receiving the reason.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(2);
/// The number of connections beyond the limits that can wait for that reason. Others are closed at
/// once.
const MAX_REFUSALS: u64 = 8;
/// The number of connections that root and the daemon's own user get when descriptors are scarce.
const MAX_IN_RESERVE: u64 = 4;

static CONNECTIONS: Quota<Holder> = Quota::empty();

/// What a connection is counted for.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::control) enum Holder {
    /// Root is counted by process, so that a faulty script does not lock out the administrator.
    RootProcess(Option<i32>),
    User(Option<u32>),
    /// All users except root and the daemon's own.
    OtherUsers,
    /// The connections that use the descriptors which are kept for supervision.
    Reserve,
    Refusals,
}

/// The places that a connection has in the limits.
pub(in crate::control) type Tickets = Vec<Ticket<Holder>>;

/// An admitted connection.
pub(in crate::control) struct Connection {
    pub stream: UnixStream,
    pub peer: Peer,
    pub tickets: Tickets,
}

/// The admitted connections of a socket. Dropping it removes the socket file.
pub(in crate::control) struct Connections {
    listener: Listener,
    access: Access,
    rpc: Option<Arc<rpc::Server>>,
    /// Each connection is examined in its own task, because a lookup of groups or a client may
    /// hang.
    pending: JoinSet<Option<Connection>>,
}

impl Connections {
    pub(in crate::control) fn new(
        listener: UnixListener,
        config: &ServerConfig,
        handle: Option<Handle>,
    ) -> Connections {
        Connections {
            listener: Listener::new(listener, config),
            access: Access::of(config),
            rpc: handle
                .and_then(|handle| rpc::Server::for_socket(handle, config.supervisorctl.as_ref())),
            pending: JoinSet::new(),
        }
    }

    /// Waits for the next admitted connection.
    pub(in crate::control) async fn next(&mut self) -> Connection {
        loop {
            tokio::select! {
                biased;
                Some(examined) = self.pending.join_next() => {
                    if let Ok(Some(connection)) = examined {
                        return connection;
                    }
                }
                stream = self.listener.next() => self.begin(stream),
            }
        }
    }

    fn begin(&mut self, stream: UnixStream) {
        let client = stream.peer_cred().ok();
        match take_tickets(stream.as_raw_fd(), client) {
            Some(tickets) => {
                let access = self.access.for_connection(&stream);
                let examined = examine(stream, client, tickets, access, self.rpc.clone());
                self.pending.spawn(boxed(examined));
            }
            None => refuse_excess(stream, client),
        }
    }
}

/// Counts a new connection, unless that would exceed a limit.
pub(in crate::control) fn take_tickets(
    descriptor: RawFd,
    client: Option<UCred>,
) -> Option<Tickets> {
    let limit = descriptor_limit();
    let uid = client.map(|client| client.uid());
    let (reserve, mut shares) = match uid {
        Some(0) => {
            let process = Holder::RootProcess(client.and_then(|client| client.pid()));
            ((limit / 8).min(128), vec![(process, limit / 2)])
        }
        Some(own) if own == geteuid().as_raw() => {
            ((limit / 6).min(256), vec![(Holder::User(uid), limit / 2)])
        }
        _ => {
            let shares = [
                (Holder::User(uid), (limit / 8).min(1024)),
                (Holder::OtherUsers, (limit / 4).min(4096)),
            ];
            ((limit / 4).min(512), shares.to_vec())
        }
    };

    // Linux assigns the lowest free number, so this keeps the highest descriptors from clients,
    // however many the services use.
    if u64::from(descriptor.cast_unsigned()) >= limit - reserve {
        // The administrator must still be able to find out what uses them, and to stop it.
        let is_administrator = uid.is_some_and(|uid| uid == 0 || uid == geteuid().as_raw());
        if !is_administrator {
            return None;
        }
        shares.push((Holder::Reserve, MAX_IN_RESERVE));
    }
    shares.into_iter().map(|(holder, most)| CONNECTIONS.take(holder, most)).collect()
}

/// Decides the client's rights, and waits for its request.
async fn examine(
    stream: UnixStream,
    client: Option<UCred>,
    tickets: Tickets,
    access: Access,
    rpc: Option<Arc<rpc::Server>>,
) -> Option<Connection> {
    let mut admitted = Peer::admit(client, access.clone()).await;
    if let Some(rpc) = rpc.filter(|rpc| rpc.is_public || admitted.is_ok()) {
        // The password is in the headers. For a client that needs none, the request line is enough.
        let (end, time) =
            if admitted.is_ok() { ("\n", REQUEST_TIMEOUT) } else { ("\r\n\r\n", REFUSAL_TIMEOUT) };
        let head = timeout(time, peek_until(&stream, end)).await.ok()?.ok()?;

        if rpc.is_meant_by(&head) {
            let peer = admitted.ok().or_else(|| Peer::with_password(client, &access))?;
            // The response to `restart` must arrive even if that call closes this socket.
            spawn(async move {
                let is_limited = peer.only_tree().is_some();
                let name = run_blocking(move || peer.name()).await;
                rpc.serve(Box::new(stream), name, is_limited).await;
                drop(tickets);
            });
            return None;
        }
        if admitted.is_err() && rpc.is_logged_in(&head) {
            admitted = Ok(Peer::with_password(client, &access)?);
        }
    }

    match admitted {
        Ok(peer) => {
            timeout(REQUEST_TIMEOUT, stream.readable()).await.ok()?.ok()?;
            Some(Connection { stream, peer, tickets })
        }
        Err(problem) => {
            refuse(stream, problem).await;
            None
        }
    }
}

/// Returns the beginning of a request once it contains `end` or cannot grow, and leaves it unread.
async fn peek_until(stream: &UnixStream, end: &str) -> std::io::Result<Vec<u8>> {
    let mut head = vec![0; RPC_HEADERS.max];
    loop {
        let is_closed = stream.ready(Interest::READABLE).await?.is_read_closed();
        let peeked = stream.try_io(Interest::READABLE, || {
            let length = recv(stream.as_raw_fd(), &mut head, MsgFlags::MSG_PEEK)?;
            let has_end = memchr::memmem::find(&head[..length], end.as_bytes()).is_some();
            // This error makes the next wait last until more has arrived.
            if has_end || is_closed || length == head.len() {
                Ok(length)
            } else {
                Err(ErrorKind::WouldBlock.into())
            }
        });

        match peeked {
            Err(error) if error.kind() == ErrorKind::WouldBlock => {}
            length => return Ok(head[..length?].to_vec()),
        }
    }
}

fn refuse_excess(stream: UnixStream, client: Option<UCred>) {
    // Only the 1st, 2nd, 4th and so on are logged, so that a flood cannot fill the log.
    static REFUSED: AtomicU64 = AtomicU64::new(0);
    let count = REFUSED.fetch_add(1, Ordering::Relaxed) + 1;
    if count.is_power_of_two() {
        let uid = client.map(|client| client.uid());
        tracing::warn!(
            target: "woodward::control::server::admission",
            uid,
            count,
            "refused a client of the control socket: too many connections are open"
        );
    }

    let Some(ticket) = CONNECTIONS.take(Holder::Refusals, MAX_REFUSALS) else { return };
    spawn(async move {
        let problem = Failure::new(
            Code::TryAgain,
            "cannot accept the request: too many connections are open",
        )
        .hint("stop the clients that keep connections to woodward open, or raise its limit on open files");
        refuse(stream, problem).await;
        drop(ticket);
    });
}

/// Answers the client's request with `problem`, and closes the connection.
async fn refuse(stream: UnixStream, problem: Failure) {
    let answer = move |_| std::future::ready(problem_response(&problem));
    let _ = timeout(REFUSAL_TIMEOUT, serve(stream, &one_request(), answer)).await;
}
