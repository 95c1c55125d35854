//! One etcd member: its last known state, and the requests that are sent to it.

mod connections;
mod login;
mod queries;

use std::net::{IpAddr, SocketAddr};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::StatusCode;
use hyper::body::{Bytes, Incoming};
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout_at};
use woodward_host::net::http::{self, Connection, Place};
use woodward_host::net::tls::Tls;
use woodward_model::util::sync::Locked;

use self::login::RefusedLogin;
use super::Common;
use super::fault::{MemberFault, RequestError, classify_error, invalid_response};
use super::gateway::{
    self, HasHeader, Header, RANGE, RangeResponse, STATUS, Status, TXN, Unchecked, is_full,
};
use crate::cluster::store::Seat;

/// The delay before a refused login or a name lookup is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// etcd recognizes a request from its JSON gateway by this header. Without it, an etcd that asks
/// for client certificates takes the name in the gateway's own certificate for the user, and denies
/// permission instead of asking for a login.
const ACCEPT: (&str, &str) = ("accept", "application/json");
/// The timeout for a login. With default settings a login costs etcd about 0.1 s of work, and a
/// busy etcd takes seconds.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);

/// The deadlines for the two stages of a request.
#[derive(Clone, Copy, Debug)]
struct Deadlines {
    connect: Instant,
    response: Instant,
}

impl Deadlines {
    fn both(until: Instant) -> Deadlines {
        Deadlines { connect: until, response: until }
    }
}

/// The kind of a request, which selects the connection pool.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Pool {
    /// A heartbeat.
    Heartbeat,
    /// Any other request to the known etcd cluster.
    General,
    /// A request to whichever etcd is at the address. It uses a new connection, whose cluster ID is
    /// not checked and which is not reused.
    OneShot,
}

#[derive(Debug)]
pub(super) struct Member {
    /// The member's address, as given in the settings.
    pub name: String,
    place: Place,
    common: Arc<Common>,
    state: Mutex<MemberState>,
    heartbeat_pool: Mutex<Vec<Connection>>,
    general_pool: Mutex<Vec<Connection>>,
    /// Whether the host is an IP address, which needs no lookup.
    numeric: bool,
    /// Notified when a name lookup has finished.
    lookup_done: Notify,
    /// Held during a login.
    login_lock: Arc<tokio::sync::Mutex<()>>,
}

#[derive(Debug, Default)]
struct MemberState {
    addresses: Vec<SocketAddr>,
    /// Whether the last attempt to connect failed on all addresses.
    unreachable: bool,
    /// Whether the host has neither accepted nor refused the last connection.
    is_host_silent: bool,
    /// Whether a name lookup is in progress.
    resolving: bool,
    /// The earliest time for the next lookup.
    next_lookup: Option<Instant>,
    /// The error of the last lookup, if it failed.
    lookup_error: Option<String>,
    token: Option<Arc<str>>,
    refused_login: Option<RefusedLogin>,
    /// Whether the last request was answered in time.
    healthy: bool,
    fault: Option<MemberFault>,
    id: Option<u64>,
    leads: bool,
    /// Whether the member has refused to list the members.
    hides_members: bool,
    /// The quota in bytes, and when it was read.
    quota: Option<(u64, Instant)>,
}

impl Member {
    pub(super) fn new(name: String, place: Place, common: Arc<Common>) -> Member {
        let fixed = place.host.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, place.port));
        let state =
            MemberState { addresses: fixed.into_iter().collect(), ..MemberState::default() };
        Member {
            name,
            place,
            common,
            state: Mutex::new(state),
            heartbeat_pool: Mutex::default(),
            general_pool: Mutex::default(),
            numeric: fixed.is_some(),
            lookup_done: Notify::new(),
            login_lock: Arc::default(),
        }
    }

    /// Returns whether the last request was answered in time.
    pub(super) fn is_healthy(&self) -> bool {
        self.state.locked().healthy
    }

    /// Marks the member as unhealthy because a request is taking too long.
    pub(super) fn mark_slow(&self) {
        self.state.locked().healthy = false;
    }

    pub(super) fn seat(&self) -> Seat {
        let state = self.state.locked();
        Seat {
            member: self.name.clone(),
            fault: state.fault.as_ref().map(|fault| fault.why.clone()),
            leads: state.leads,
        }
    }

    /// Returns the member's ID, if it has ever responded.
    pub(super) fn id(&self) -> Option<u64> {
        self.state.locked().id
    }

    pub(super) fn note_leader(&self, leader: u64) {
        let mut state = self.state.locked();
        state.leads = leader != 0 && state.id == Some(leader);
    }

    /// Returns whether the member is contacted over https.
    pub(super) fn is_secure(&self) -> bool {
        self.place.secure
    }

    /// Records the result of a request, and logs a change of the member's health.
    ///
    /// Some successes do not clear a fault: a full etcd answers everything except writes, and one
    /// that refuses the login still answers status queries.
    fn record_result(&self, path: &str, fault: Option<&MemberFault>) {
        if fault.is_some() {
            self.common.credentials.check_soon();
        }

        let mut state = self.state.locked();
        state.healthy = fault.is_none();
        if state.healthy {
            state.is_host_silent = false;
        }
        let outlasts = |fault: &MemberFault| match path {
            TXN => false,
            STATUS => fault.refused,
            _ => is_full(&fault.why),
        };
        if state.healthy && state.fault.as_ref().is_some_and(outlasts) {
            return;
        }

        let before = std::mem::replace(&mut state.fault, fault.cloned());
        // Once the revision offset has been read, such a client asks only for plain keys.
        let is_for_keys = self.common.key_root.get().is_some() && self.common.base().is_some();
        match fault {
            // The member works, and the caller knows whether the keys are needed.
            Some(fault) if is_for_keys && fault.why.ends_with(gateway::ACCESS_ADVICE) => {}
            Some(fault) if fault.differs_from(before.as_ref()) => {
                tracing::warn!(target: "woodward::cluster::store::etcd::member", member = %self.name, why = %fault.why, "an etcd member cannot be used");
            }
            None if before.is_some() => {
                tracing::info!(target: "woodward::cluster::store::etcd::member", member = %self.name, "an etcd member can be used again");
            }
            _ => {}
        }
    }

    /// Returns a header with the member's cluster ID and member ID. Some releases show their status
    /// only to administrators, so a refusal falls back to a range request.
    pub(super) async fn identify(self: &Arc<Self>, until: Instant) -> Result<Header, MemberFault> {
        let status = self
            .request_with_login::<Unchecked<Status>>(Pool::OneShot, STATUS, "{}".into(), until)
            .await;
        let header = match status {
            Err(fault) if fault.refused => {
                let body = self.common.identify_request.clone();
                self.request_with_login::<Unchecked<RangeResponse>>(
                    Pool::OneShot,
                    RANGE,
                    body,
                    until,
                )
                .await
                .map(|response| response.0.header)
            }
            response => response.map(|response| response.0.header),
        };
        let header = header.and_then(|header| match header.cluster_id {
            0 => Err(MemberFault::refused(false, "invalid response: no cluster ID")),
            _ => Ok(header),
        });
        self.record_result(STATUS, header.as_ref().err());
        if let Ok(header) = &header {
            self.state.locked().id = Some(header.member_id);
        }
        header
    }

    /// Checks whether the member accepts a client with these certificates.
    pub(super) async fn accepts_certificates(
        self: &Arc<Self>,
        tls: &Tls,
        timeout: Duration,
    ) -> Result<(), String> {
        let until = Instant::now() + timeout;
        let request = async {
            let mut connection = self.connect_with(Some(tls), until).await?;
            let response = connection.post(&self.place, STATUS, &[], "{}".into()).await;
            let (head, incoming) = response.map_err(|error| error.why)?.into_parts();
            let body = http::whole(incoming).await?;
            match classify_error(head.status, &body) {
                // An error from etcd itself, such as a demand to log in, shows that the
                // certificates were accepted.
                RequestError::Fault(fault) if head.status != StatusCode::OK => Err(fault.why),
                _ => Ok(()),
            }
        };
        timeout_at(until, request).await.unwrap_or_else(|_| Err("the request timed out".to_owned()))
    }

    /// Queries the member's status, which includes the leader.
    pub(super) async fn status(self: &Arc<Self>, until: Instant) -> Result<Status, MemberFault> {
        self.request_with_login(Pool::General, STATUS, "{}".into(), until).await
    }

    /// Returns once the member fails to answer even a status query, so that waiting for its
    /// response is pointless.
    pub(super) async fn wait_until_unresponsive(self: &Arc<Self>, timeout: Duration) {
        loop {
            tokio::time::sleep(timeout).await;
            let status = self.request_with_login::<Unchecked<Status>>(
                Pool::OneShot,
                STATUS,
                "{}".into(),
                Instant::now() + timeout,
            );
            if status.await.is_err_and(|fault| !fault.refused) {
                return self.mark_slow();
            }
        }
    }

    /// Sends one request and records the result. Returns no later than `until`.
    pub(super) async fn request<T: DeserializeOwned + HasHeader>(
        self: &Arc<Self>,
        pool: Pool,
        path: &str,
        body: Bytes,
        until: Instant,
    ) -> Result<T, MemberFault> {
        let response = self.request_with_login(pool, path, body, until).await;
        self.record_result(path, response.as_ref().err());
        response
    }

    /// Sends one request with the auth token, and logs in again once if the token is stale.
    async fn request_with_login<T: DeserializeOwned + HasHeader>(
        self: &Arc<Self>,
        pool: Pool,
        path: &str,
        body: Bytes,
        until: Instant,
    ) -> Result<T, MemberFault> {
        for again in [true, false] {
            let token = self.token(until).await?;
            match self
                .round_trip(pool, path, token.as_deref(), body.clone(), Deadlines::both(until))
                .await
            {
                Err(RequestError::Etcd(problem)) if again && self.may_log_in(&problem) => {
                    self.discard_token(token.as_ref());
                }
                response => return response.map_err(RequestError::into_fault),
            }
        }
        Err(MemberFault::refused(false, "it rejects the login token that it issued"))
    }

    /// Sends one request and reads the whole response.
    async fn round_trip<T: DeserializeOwned + HasHeader>(
        self: &Arc<Self>,
        pool: Pool,
        path: &str,
        token: Option<&str>,
        body: Bytes,
        times: Deadlines,
    ) -> Result<T, RequestError> {
        let until = times.response;
        let (mut connection, status, incoming) = self.send(pool, path, token, body, times).await?;
        let body = match timeout_at(until, http::whole(incoming)).await {
            Ok(Ok(body)) => body,
            Ok(Err(why)) => return Err(RequestError::Fault(MemberFault::unreachable(true, why))),
            Err(_) => {
                return Err(RequestError::Fault(MemberFault::unreachable(
                    true,
                    "the response is incomplete",
                )));
            }
        };

        // The last bytes may arrive before the connection is ready for reuse.
        let free = timeout_at(until, connection.ready()).await.is_ok_and(|ready| ready);
        let response = if status == StatusCode::OK {
            let response: T = serde_json::from_slice(&body)
                .map_err(|error| RequestError::Fault(invalid_response(true, &error)))?;
            if let Some(header) = response.header() {
                self.common
                    .check_header(header)
                    .map_err(|why| RequestError::Fault(MemberFault::refused(true, why)))?;
                self.state.locked().id = Some(header.member_id);
            }
            Ok(response)
        } else {
            Err(classify_error(status, &body))
        };

        // A connection to a member of another cluster has been dropped by the early return above.
        if free {
            self.return_to_pool(pool, connection);
        }
        response
    }

    /// Sends one request on an idle or new connection, and returns when the response head has
    /// arrived.
    async fn send(
        self: &Arc<Self>,
        pool: Pool,
        path: &str,
        token: Option<&str>,
        body: Bytes,
        times: Deadlines,
    ) -> Result<(Connection, StatusCode, Incoming), RequestError> {
        let until = times.response;
        // Without this header, a watch on a member that is cut off from the others would stay
        // silent forever.
        let mut headers = vec![ACCEPT, ("grpc-metadata-hasleader", "true")];
        headers.extend(token.map(|token| ("authorization", token)));

        loop {
            let idle = self.take_idle(pool);
            let fresh = idle.is_none();
            let mut connection = match idle {
                Some(connection) => connection,
                None => {
                    self.connect_verified(pool, times.connect).await.map_err(RequestError::Fault)?
                }
            };

            match timeout_at(until, connection.post(&self.place, path, &headers, body.clone()))
                .await
            {
                Ok(Ok(response)) => {
                    let (head, incoming) = response.into_parts();
                    return Ok((connection, head.status, incoming));
                }
                // The connection was closed while it was idle, so try the next one.
                Ok(Err(error)) if !error.sent && !fresh => {}
                Ok(Err(error)) => {
                    return Err(RequestError::Fault(MemberFault::unreachable(
                        error.sent, error.why,
                    )));
                }
                Err(_) => {
                    return Err(RequestError::Fault(MemberFault::unreachable(
                        true,
                        "the request timed out",
                    )));
                }
            }
        }
    }

    /// Opens a response stream on a connection of its own. `within` is the timeout for the response
    /// head.
    pub(super) async fn stream(
        self: &Arc<Self>,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> Result<(Connection, Incoming), MemberFault> {
        let until = Instant::now() + within;
        for again in [true, false] {
            let token = self.token(until).await?;
            let mut connection = self.connect_verified(Pool::General, until).await?;

            let mut headers = vec![ACCEPT, ("grpc-metadata-hasleader", "true")];
            headers.extend(token.as_deref().map(|token| ("authorization", token)));
            let response =
                match timeout_at(until, connection.post(&self.place, path, &headers, body.clone()))
                    .await
                {
                    Ok(Ok(response)) => response,
                    Ok(Err(error)) => return Err(MemberFault::unreachable(error.sent, error.why)),
                    Err(_) => return Err(MemberFault::unreachable(true, "the request timed out")),
                };

            let (head, incoming) = response.into_parts();
            if head.status == StatusCode::OK {
                return Ok((connection, incoming));
            }

            let body = timeout_at(until, http::whole(incoming)).await.ok().and_then(Result::ok);
            match classify_error(head.status, &body.unwrap_or_default()) {
                RequestError::Etcd(problem) if again && self.may_log_in(&problem) => {
                    self.discard_token(token.as_ref());
                }
                refusal => return Err(refusal.into_fault()),
            }
        }

        Err(MemberFault::refused(false, "it rejects the login token that it issued"))
    }

    /// Forces a new login before the next request.
    pub(super) fn forget_login(&self) {
        self.state.locked().token = None;
    }

    /// Forces a new login if the auth token is a JWT, which expires even while it is in use.
    pub(super) fn forget_expiring_login(&self) {
        self.state.locked().token.take_if(|token| token.split('.').count() == 3);
    }

    /// Closes the idle connections, because the member now belongs to a new, confirmed etcd
    /// cluster.
    pub(super) fn close_idle_connections(&self) {
        self.heartbeat_pool.locked().clear();
        self.general_pool.locked().clear();
    }
}
