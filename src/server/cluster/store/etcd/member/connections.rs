//! Resolves the name of an etcd member, connects to it, and keeps idle connections.
//!
//! A request takes an idle connection or opens a new one, and returns it to the pool once the whole
//! response has arrived. After anything else, the connection is discarded. Heartbeats have their
//! own connections.
//!
//! The host name is resolved once, and again in the background when none of its addresses can be
//! reached.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::{Arc, Mutex};

use hyper::StatusCode;
use hyper::body::Bytes;
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, timeout_at};
use woodward_host::net::http::{self, Connection};
use woodward_host::net::tls::Tls;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::{ACCEPT, Member, Pool, RETRY_DELAY};
use crate::cluster::store::etcd::fault::{MemberFault, invalid_response};
use crate::cluster::store::etcd::gateway::{RANGE, RangeResponse, STATUS};

/// The maximum number of idle connections in each pool.
const MAX_IDLE: usize = 2;

impl Member {
    fn pool(&self, kind: Pool) -> Option<&Mutex<Vec<Connection>>> {
        match kind {
            Pool::Heartbeat => Some(&self.heartbeat_pool),
            Pool::General => Some(&self.general_pool),
            Pool::OneShot => None,
        }
    }

    pub(super) fn take_idle(&self, pool: Pool) -> Option<Connection> {
        let mut idle = self.pool(pool)?.locked();
        idle.retain(Connection::is_ready);
        idle.pop()
    }

    pub(super) fn return_to_pool(&self, pool: Pool, connection: Connection) {
        let Some(idle) = self.pool(pool) else { return };
        let mut idle = idle.locked();
        if idle.len() < MAX_IDLE {
            idle.push(connection);
        }
    }

    /// Opens a new connection, and checks that the member belongs to the expected etcd cluster.
    pub(super) async fn connect_verified(
        self: &Arc<Self>,
        pool: Pool,
        until: Instant,
    ) -> Result<Connection, MemberFault> {
        let mut connection =
            self.connect(until).await.map_err(|why| MemberFault::unreachable(false, why))?;
        if pool == Pool::OneShot || self.common.cluster().is_none() {
            return Ok(connection);
        }

        // The cluster ID is checked before anything is written, because another etcd may now be at
        // this address.
        let token = self.state.locked().token.clone().filter(|token| !token.is_empty());
        let mut headers = vec![ACCEPT];
        headers.extend(token.as_deref().map(|token| ("authorization", token)));
        let request = async {
            for (path, body) in
                [(STATUS, Bytes::from("{}")), (RANGE, self.common.identify_request.clone())]
            {
                let mut response = connection.post(&self.place, path, &headers, body.clone()).await;
                // Some releases close the connection when they refuse the status query, which may
                // become apparent only now.
                if response.is_err() && path == RANGE {
                    connection = self
                        .connect(until)
                        .await
                        .map_err(|why| MemberFault::unreachable(false, why))?;
                    response = connection.post(&self.place, path, &headers, body).await;
                }

                let (head, incoming) = response
                    .map_err(|error| MemberFault::unreachable(false, error.why))?
                    .into_parts();
                let body = http::whole(incoming)
                    .await
                    .map_err(|why| MemberFault::unreachable(false, why))?;
                if head.status == StatusCode::OK {
                    // Both responses have a header.
                    let response: RangeResponse = serde_json::from_slice(&body)
                        .map_err(|error| invalid_response(false, &error))?;
                    return self
                        .common
                        .check_header(&response.header)
                        .map_err(|why| MemberFault::refused(false, why));
                }
            }
            // This member answers nothing without a login. The response to the actual request will
            // show its cluster ID.
            Ok(())
        };

        timeout_at(until, request)
            .await
            .unwrap_or_else(|_| Err(MemberFault::unreachable(false, "the request timed out")))?;
        Ok(connection)
    }

    async fn connect(self: &Arc<Self>, until: Instant) -> Result<Connection, String> {
        let tls = self.common.credentials.tls();
        self.connect_with(tls.as_deref(), until).await
    }

    pub(super) async fn connect_with(
        self: &Arc<Self>,
        tls: Option<&Tls>,
        until: Instant,
    ) -> Result<Connection, String> {
        let addresses = self.addresses(until).await?;
        let mut why = String::new();
        let mut has_host_answered = false;
        for (at, address) in addresses.iter().enumerate() {
            let left = until.saturating_duration_since(Instant::now());
            let share = Instant::now() + left / u32::try_from(addresses.len() - at).unwrap_or(1);
            let connect = async {
                let stream = TcpStream::connect(*address).await;
                has_host_answered |= match &stream {
                    Ok(_) => true,
                    Err(error) => error.kind() == ErrorKind::ConnectionRefused,
                };
                Connection::over(&self.place, stream?, tls).await
            };
            let connected = timeout_at(share, connect).await;
            self.state.locked().is_host_silent = !has_host_answered;

            match connected {
                Ok(Ok(connection)) => {
                    let mut state = self.state.locked();
                    state.unreachable = false;
                    if state.addresses == addresses {
                        state.addresses.rotate_left(at);
                    }
                    return Ok(connection);
                }
                Ok(Err(error)) => why = format!("cannot connect: {error}"),
                Err(_) => why = "cannot connect: timed out".to_owned(),
            }
        }
        self.state.locked().unreachable = true;
        self.resolve_if_needed();
        Err(why)
    }

    /// Returns the member's known addresses. It waits for the name server only if no address is
    /// known.
    async fn addresses(self: &Arc<Self>, until: Instant) -> Result<Vec<SocketAddr>, String> {
        loop {
            let mut lookup = pin!(self.lookup_done.notified());
            lookup.as_mut().enable();
            self.resolve_if_needed();
            {
                let state = self.state.locked();
                if !state.addresses.is_empty() {
                    return Ok(state.addresses.clone());
                }
                if let Some(why) = &state.lookup_error
                    && !state.resolving
                {
                    return Err(why.clone());
                }
            }
            if timeout_at(until, lookup).await.is_err() {
                return Err(format!(
                    "cannot resolve {}: the name server does not respond",
                    self.place.host
                ));
            }
        }
    }

    /// Resolves the host name in the background if no address is known or reachable. Lookups are
    /// rate-limited.
    fn resolve_if_needed(self: &Arc<Self>) {
        {
            let mut state = self.state.locked();
            let early = state.next_lookup.is_some_and(|again| Instant::now() < again);
            let useless = state.addresses.is_empty() || state.unreachable;
            if self.numeric || state.resolving || early || !useless {
                return;
            }
            state.resolving = true;
        }

        let this = self.clone();
        spawn(async move {
            let found = lookup_host((this.place.host.as_str(), this.place.port)).await;
            let mut state = this.state.locked();
            match found.map(Iterator::collect::<Vec<_>>) {
                Ok(found) if !found.is_empty() => {
                    state.addresses = found;
                    state.lookup_error = None;
                }
                Ok(_) => {
                    state.lookup_error =
                        Some(format!("cannot resolve {}: it has no address", this.place.host))
                }
                Err(error) => {
                    state.lookup_error =
                        Some(format!("cannot resolve {}: {error}", this.place.host))
                }
            }

            state.resolving = false;
            state.next_lookup = Some(Instant::now() + RETRY_DELAY);
            drop(state);
            this.lookup_done.notify_waiters();
        });
    }
}
