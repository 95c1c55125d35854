//! One etcd member: its addresses, connections, login and last known state.
//!
//! A request takes an idle connection or opens a new one, and returns it to the pool once the whole response
//! has arrived. After anything else, the connection is discarded. Heartbeats have their own connections.
//!
//! The host name is resolved once, and again in the background when none of its addresses can be reached.

use std::net::{IpAddr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use hyper::StatusCode;
use hyper::body::{Bytes, Incoming};
use serde::de::DeserializeOwned;
use tokio::net::lookup_host;
use tokio::sync::Notify;
use tokio::task::spawn;
use tokio::time::{Instant, timeout_at};

use super::Common;
use super::credentials::Login;
use super::gateway::{
    self, ErrorResponse, HasHeader, Header, LoginResponse, RANGE, RangeResponse, STATUS, Status, TXN,
    Unchecked, is_full,
};
use crate::cluster::store::{Seat, StoreError};
use crate::net::http::{self, Connection, Place};
use crate::net::tls::Tls;
use crate::util::sync::Locked;

/// The delay before a refused login or a name lookup is repeated.
const RETRY_DELAY: Duration = Duration::from_secs(2);
/// The timeout for a login. With default settings a login costs etcd about 0.1 s of work, and a busy etcd
/// takes seconds.
pub(super) const LOGIN_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of idle connections in each pool.
const MAX_IDLE: usize = 2;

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
    /// A request to whichever etcd is at the address. It uses a new connection, whose cluster ID is not
    /// checked and which is not reused.
    OneShot,
}

/// The reason why a request to a member failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    /// Whether the member may have applied the request. If false, it certainly did not.
    pub maybe_applied: bool,
    /// Whether the member responded with a refusal, as opposed to being unreachable.
    pub refused: bool,
    /// A description of the failure.
    pub why: String,
}

impl Fault {
    pub(super) fn unreachable(maybe_applied: bool, why: impl Into<String>) -> Fault {
        Fault { maybe_applied, refused: false, why: why.into() }
    }

    pub(super) fn refused(maybe_applied: bool, why: impl Into<String>) -> Fault {
        Fault { maybe_applied, refused: true, why: why.into() }
    }

    /// Returns whether this fault is worth logging after `before`. An unreachable member alternates between
    /// several errors, which count as one.
    pub(super) fn differs_from(&self, before: Option<&Fault>) -> bool {
        before.is_none_or(|before| before.refused != self.refused || (self.refused && before.why != self.why))
    }

    /// Converts the fault into the error that the caller sees.
    pub(super) fn into_store_error(self, member: &Member) -> StoreError {
        let (member, why) = (member.name.clone(), self.why);
        if self.refused { StoreError::Refused { member, why } } else { StoreError::Away { member, why } }
    }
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
    fault: Option<Fault>,
    id: Option<u64>,
    leads: bool,
}

/// A login that etcd refused.
#[derive(Clone)]
struct RefusedLogin {
    why: String,
    /// The earliest time to retry with the same password.
    retry_at: Instant,
    password: Arc<String>,
}

impl std::fmt::Debug for RefusedLogin {
    /// Omits the password.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.why)
    }
}

impl Member {
    pub(super) fn new(name: String, place: Place, common: Arc<Common>) -> Member {
        let fixed = place.host.parse::<IpAddr>().ok().map(|ip| SocketAddr::new(ip, place.port));
        let known = MemberState { addresses: fixed.into_iter().collect(), ..MemberState::default() };
        Member {
            name,
            place,
            common,
            state: Mutex::new(known),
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
        let known = self.state.locked();
        Seat {
            member: self.name.clone(),
            fault: known.fault.as_ref().map(|fault| fault.why.clone()),
            leads: known.leads,
        }
    }

    /// Returns the member's ID, if it has ever responded.
    pub(super) fn id(&self) -> Option<u64> {
        self.state.locked().id
    }

    pub(super) fn note_leader(&self, leader: u64) {
        let mut known = self.state.locked();
        known.leads = leader != 0 && known.id == Some(leader);
    }

    /// Returns whether the member is contacted over https.
    pub(super) fn is_secure(&self) -> bool {
        self.place.secure
    }

    /// Records the result of a request, and logs a change of the member's health.
    ///
    /// Some successes do not clear a fault: a full etcd answers everything except writes, and one that
    /// refuses the login still answers status queries.
    fn record_result(&self, path: &str, fault: Option<&Fault>) {
        if fault.is_some() {
            self.common.credentials.check_soon();
        }
        let mut known = self.state.locked();
        known.healthy = fault.is_none();
        let outlasts = |fault: &Fault| match path {
            TXN => false,
            STATUS => fault.refused,
            _ => is_full(&fault.why),
        };
        if known.healthy && known.fault.as_ref().is_some_and(outlasts) {
            return;
        }
        let before = std::mem::replace(&mut known.fault, fault.cloned());
        // Once the revision offset has been read, such a client asks only for plain keys.
        let is_for_keys = self.common.key_root.get().is_some() && self.common.base().is_some();
        match fault {
            // The member works, and the caller knows whether the keys are needed.
            Some(fault) if is_for_keys && fault.why.ends_with(gateway::ACCESS_ADVICE) => {}
            Some(fault) if fault.differs_from(before.as_ref()) => {
                tracing::warn!(member = %self.name, why = %fault.why, "an etcd member cannot be used");
            }
            None if before.is_some() => {
                tracing::info!(member = %self.name, "an etcd member can be used again");
            }
            _ => {}
        }
    }

    /// Returns a header with the member's cluster ID and member ID. Some releases show their status only to
    /// administrators, so a refusal falls back to a range request.
    pub(super) async fn identify(self: &Arc<Self>, until: Instant) -> Result<Header, Fault> {
        let state =
            self.request_with_login::<Unchecked<Status>>(Pool::OneShot, STATUS, "{}".into(), until).await;
        let header = match state {
            Err(fault) if fault.refused => {
                let who = self.common.identify_request.clone();
                self.request_with_login::<Unchecked<RangeResponse>>(Pool::OneShot, RANGE, who, until)
                    .await
                    .map(|answer| answer.0.header)
            }
            answer => answer.map(|answer| answer.0.header),
        };
        let header = header.and_then(|header| match header.cluster_id {
            0 => Err(Fault::refused(false, "invalid response: no cluster ID")),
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
        patience: Duration,
    ) -> Result<(), String> {
        let until = Instant::now() + patience;
        let asked = async {
            let mut connection = self.connect_with(Some(tls), until).await?;
            self.common.count_request(Pool::OneShot, STATUS);
            let response = connection.post(&self.place, STATUS, &[], "{}".into()).await;
            let (head, incoming) = response.map_err(|miss| miss.why)?.into_parts();
            let body = http::whole(incoming).await?;
            match classify_error(head.status, &body) {
                // An error from etcd itself, such as a demand to log in, shows that the certificates were
                // accepted.
                RequestError::Fault(fault) if head.status != StatusCode::OK => Err(fault.why),
                _ => Ok(()),
            }
        };
        timeout_at(until, asked).await.unwrap_or_else(|_| Err("the request timed out".to_owned()))
    }

    /// Queries the member's status, which includes the leader.
    pub(super) async fn status(self: &Arc<Self>, until: Instant) -> Result<Status, Fault> {
        self.request_with_login(Pool::General, STATUS, "{}".into(), until).await
    }

    /// Returns once the member fails to answer even a status query, so that waiting for its response is
    /// pointless.
    pub(super) async fn wait_until_unresponsive(self: &Arc<Self>, patience: Duration) {
        loop {
            tokio::time::sleep(patience).await;
            let state = self.request_with_login::<Unchecked<Status>>(
                Pool::OneShot,
                STATUS,
                "{}".into(),
                Instant::now() + patience,
            );
            if state.await.is_err_and(|fault| !fault.refused) {
                return self.mark_slow();
            }
        }
    }

    /// Sends one request and records the result. Returns no later than `until`.
    pub(super) async fn request<T: DeserializeOwned + HasHeader>(
        self: &Arc<Self>,
        lane: Pool,
        path: &str,
        body: Bytes,
        until: Instant,
    ) -> Result<T, Fault> {
        let answer = self.request_with_login(lane, path, body, until).await;
        self.record_result(path, answer.as_ref().err());
        answer
    }

    /// Sends one request with the auth token, and logs in again once if the token is stale.
    async fn request_with_login<T: DeserializeOwned + HasHeader>(
        self: &Arc<Self>,
        lane: Pool,
        path: &str,
        body: Bytes,
        until: Instant,
    ) -> Result<T, Fault> {
        for again in [true, false] {
            let token = self.token(until).await?;
            match self.round_trip(lane, path, token.as_deref(), body.clone(), Deadlines::both(until)).await {
                Err(RequestError::Etcd(problem)) if again && self.may_log_in(&problem) => {
                    self.discard_token(token.as_ref());
                }
                answer => return answer.map_err(RequestError::into_fault),
            }
        }
        Err(Fault::refused(false, "it rejects the login token that it issued"))
    }

    /// Sends one request and reads the whole response.
    async fn round_trip<T: DeserializeOwned + HasHeader>(
        self: &Arc<Self>,
        lane: Pool,
        path: &str,
        token: Option<&str>,
        body: Bytes,
        times: Deadlines,
    ) -> Result<T, RequestError> {
        let until = times.response;
        let (mut connection, status, incoming) = self.send(lane, path, token, body, times).await?;
        let body = match timeout_at(until, http::whole(incoming)).await {
            Ok(Ok(body)) => body,
            Ok(Err(why)) => return Err(RequestError::Fault(Fault::unreachable(true, why))),
            Err(_) => {
                return Err(RequestError::Fault(Fault::unreachable(true, "the response is incomplete")));
            }
        };
        // The last bytes may arrive before the connection is ready for reuse.
        let free = timeout_at(until, connection.ready()).await.is_ok_and(|ready| ready);
        let answer = if status == StatusCode::OK {
            let answer: T = serde_json::from_slice(&body)
                .map_err(|error| RequestError::Fault(invalid_response(true, &error)))?;
            if let Some(header) = answer.header() {
                self.common
                    .check_header(header)
                    .map_err(|why| RequestError::Fault(Fault::refused(true, why)))?;
                self.state.locked().id = Some(header.member_id);
            }
            Ok(answer)
        } else {
            Err(classify_error(status, &body))
        };
        // A connection to a member of another cluster has been dropped by the early return above.
        if free {
            self.return_to_pool(lane, connection);
        }
        answer
    }

    /// Returns whether a new login may fix the error, and a user is configured.
    fn may_log_in(&self, problem: &ErrorResponse) -> bool {
        self.common.credentials.login.is_some() && problem.needs_login()
    }

    /// Sends one request on an idle or new connection, and returns when the response head has arrived.
    async fn send(
        self: &Arc<Self>,
        lane: Pool,
        path: &str,
        token: Option<&str>,
        body: Bytes,
        times: Deadlines,
    ) -> Result<(Connection, StatusCode, Incoming), RequestError> {
        let until = times.response;
        self.common.count_request(lane, path);
        // Without this header, a watch on a member that is cut off from the others would stay silent forever.
        let mut headers = vec![("grpc-metadata-hasleader", "true")];
        headers.extend(token.map(|token| ("authorization", token)));
        loop {
            let idle = self.take_idle(lane);
            let fresh = idle.is_none();
            let mut connection = match idle {
                Some(connection) => connection,
                None => self.connect_verified(lane, times.connect).await.map_err(RequestError::Fault)?,
            };
            match timeout_at(until, connection.post(&self.place, path, &headers, body.clone())).await {
                Ok(Ok(response)) => {
                    let (head, incoming) = response.into_parts();
                    return Ok((connection, head.status, incoming));
                }
                // The connection was closed while it was idle, so try the next one.
                Ok(Err(miss)) if !miss.sent && !fresh => {}
                Ok(Err(miss)) => return Err(RequestError::Fault(Fault::unreachable(miss.sent, miss.why))),
                Err(_) => return Err(RequestError::Fault(Fault::unreachable(true, "the request timed out"))),
            }
        }
    }

    /// Opens a response stream on a connection of its own. `within` is the timeout for the response head.
    pub(super) async fn stream(
        self: &Arc<Self>,
        path: &str,
        body: Bytes,
        within: Duration,
    ) -> Result<(Connection, Incoming), Fault> {
        let until = Instant::now() + within;
        for again in [true, false] {
            let token = self.token(until).await?;
            let mut connection = self.connect_verified(Pool::General, until).await?;
            self.common.count_request(Pool::General, path);
            let mut headers = vec![("grpc-metadata-hasleader", "true")];
            headers.extend(token.as_deref().map(|token| ("authorization", token)));
            let response =
                match timeout_at(until, connection.post(&self.place, path, &headers, body.clone())).await {
                    Ok(Ok(response)) => response,
                    Ok(Err(miss)) => return Err(Fault::unreachable(miss.sent, miss.why)),
                    Err(_) => return Err(Fault::unreachable(true, "the request timed out")),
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
        Err(Fault::refused(false, "it rejects the login token that it issued"))
    }

    /// Returns the auth token, logging in if necessary, or `None` if no login is needed. A login that
    /// outlasts `until` continues in the background, so the next request can use its token.
    async fn token(self: &Arc<Self>, until: Instant) -> Result<Option<Arc<str>>, Fault> {
        let Some(login) = &self.common.credentials.login else { return Ok(None) };
        let late = || Fault::unreachable(false, "the login timed out");
        let alone = timeout_at(until, self.login_lock.clone().lock_owned()).await.map_err(|_| late())?;
        let (token, refused) = {
            let known = self.state.locked();
            (known.token.clone(), known.refused_login.clone())
        };
        if let Some(token) = token {
            return Ok((!token.is_empty()).then_some(token));
        }
        if let Some(RefusedLogin { why, retry_at, password }) = refused
            && Instant::now() < retry_at
            && login.password.latest().await == password
        {
            return Err(Fault::refused(false, why));
        }
        let (this, login) = (self.clone(), login.clone());
        let login = spawn(async move {
            let _alone = alone;
            this.log_in(&login, until).await
        });
        timeout_at(until, login).await.map_err(|_| late())?.unwrap_or_else(|_| Err(late()))
    }

    /// Logs in and records the result. The deadline `connected` keeps a dead address from delaying the next
    /// request.
    async fn log_in(self: &Arc<Self>, login: &Login, connected: Instant) -> Result<Option<Arc<str>>, Fault> {
        let (mut password, before) = login.passwords().await;
        let mut answer = self.authenticate(&login.name, &password, connected).await;
        if let (Err(Fault { refused: true, .. }), Some(before)) = (&answer, before) {
            // The member has just responded, so it gets the full login timeout.
            let other = self.authenticate(&login.name, &before, Instant::now() + LOGIN_TIMEOUT).await;
            if other.is_ok() {
                (password, answer) = (before, other);
            }
        }
        let mut known = self.state.locked();
        match &answer {
            Ok(token) => {
                known.refused_login = None;
                known.token = Some(token.clone().unwrap_or_default());
                if token.is_some() {
                    login.record_accepted(password);
                }
            }
            Err(fault) if fault.refused => {
                let retry_at = Instant::now() + RETRY_DELAY;
                known.refused_login = Some(RefusedLogin { why: fault.why.clone(), retry_at, password });
            }
            Err(_) => {}
        }
        answer
    }

    /// Sends one login request. Returns `None` if etcd has authentication disabled.
    async fn authenticate(
        self: &Arc<Self>,
        name: &str,
        password: &str,
        connect: Instant,
    ) -> Result<Option<Arc<str>>, Fault> {
        let asked = self.round_trip::<Unchecked<LoginResponse>>(
            Pool::OneShot,
            "/v3/auth/authenticate",
            None,
            gateway::login(name, password),
            Deadlines { connect, response: Instant::now() + LOGIN_TIMEOUT },
        );
        match asked.await {
            Ok(Unchecked(LoginResponse { token, .. })) if !token.is_empty() => Ok(Some(token.into())),
            Ok(_) => Err(Fault::refused(false, "the login response contains no token")),
            Err(RequestError::Etcd(problem)) if problem.is_auth_disabled() => {
                tracing::warn!(member = %self.name, "a login is configured, but etcd has authentication disabled");
                Ok(None)
            }
            Err(refusal) => {
                let Fault { refused, why, .. } = refusal.into_fault();
                Err(Fault { maybe_applied: false, refused, why: format!("cannot log in as {name}: {why}") })
            }
        }
    }

    /// Discards a token that etcd has rejected, unless a newer one has replaced it in the meantime.
    fn discard_token(&self, token: Option<&Arc<str>>) {
        let mut known = self.state.locked();
        if known.token.as_ref().filter(|known| !known.is_empty()) == token {
            known.token = None;
        }
    }

    /// Forces a new login before the next request.
    pub(super) fn forget_login(&self) {
        self.state.locked().token = None;
    }

    /// Closes the idle connections, because the member now belongs to a new, confirmed etcd cluster.
    pub(super) fn close_idle_connections(&self) {
        self.heartbeat_pool.locked().clear();
        self.general_pool.locked().clear();
    }

    fn pool(&self, lane: Pool) -> Option<&Mutex<Vec<Connection>>> {
        match lane {
            Pool::Heartbeat => Some(&self.heartbeat_pool),
            Pool::General => Some(&self.general_pool),
            Pool::OneShot => None,
        }
    }

    fn take_idle(&self, lane: Pool) -> Option<Connection> {
        let mut idle = self.pool(lane)?.locked();
        idle.retain(Connection::is_ready);
        idle.pop()
    }

    fn return_to_pool(&self, lane: Pool, connection: Connection) {
        let Some(idle) = self.pool(lane) else { return };
        let mut idle = idle.locked();
        if idle.len() < MAX_IDLE {
            idle.push(connection);
        }
    }

    /// Opens a new connection, and checks that the member belongs to the expected etcd cluster.
    async fn connect_verified(self: &Arc<Self>, lane: Pool, until: Instant) -> Result<Connection, Fault> {
        let mut connection = self.connect(until).await.map_err(|why| Fault::unreachable(false, why))?;
        if lane == Pool::OneShot || self.common.cluster().is_none() {
            return Ok(connection);
        }
        // The cluster ID is checked before anything is written, because another etcd may now be at this
        // address.
        self.common.count_request(Pool::General, STATUS);
        let token = self.state.locked().token.clone().filter(|token| !token.is_empty());
        let headers: Vec<_> = token.as_deref().map(|token| ("authorization", token)).into_iter().collect();
        let asked = async {
            for (path, body) in [(STATUS, Bytes::from("{}")), (RANGE, self.common.identify_request.clone())] {
                let mut response = connection.post(&self.place, path, &headers, body.clone()).await;
                // Some releases close the connection when they refuse the status query, which may become
                // apparent only now.
                if response.is_err() && path == RANGE {
                    connection = self.connect(until).await.map_err(|why| Fault::unreachable(false, why))?;
                    response = connection.post(&self.place, path, &headers, body).await;
                }
                let (head, incoming) =
                    response.map_err(|miss| Fault::unreachable(false, miss.why))?.into_parts();
                let body = http::whole(incoming).await.map_err(|why| Fault::unreachable(false, why))?;
                if head.status == StatusCode::OK {
                    // Both responses have a header.
                    let answer: RangeResponse =
                        serde_json::from_slice(&body).map_err(|error| invalid_response(false, &error))?;
                    return self
                        .common
                        .check_header(&answer.header)
                        .map_err(|why| Fault::refused(false, why));
                }
            }
            // This member answers nothing without a login. The response to the actual request will show its
            // cluster ID.
            Ok(())
        };
        timeout_at(until, asked)
            .await
            .unwrap_or_else(|_| Err(Fault::unreachable(false, "the request timed out")))?;
        Ok(connection)
    }

    async fn connect(self: &Arc<Self>, until: Instant) -> Result<Connection, String> {
        let tls = self.common.credentials.tls();
        self.connect_with(tls.as_deref(), until).await
    }

    async fn connect_with(self: &Arc<Self>, tls: Option<&Tls>, until: Instant) -> Result<Connection, String> {
        let addresses = self.addresses(until).await?;
        let mut why = String::new();
        for (at, address) in addresses.iter().enumerate() {
            let left = until.saturating_duration_since(Instant::now());
            let share = Instant::now() + left / u32::try_from(addresses.len() - at).unwrap_or(1);
            match timeout_at(share, Connection::to(&self.place, *address, tls)).await {
                Ok(Ok(connection)) => {
                    let mut known = self.state.locked();
                    known.unreachable = false;
                    if known.addresses == addresses {
                        known.addresses.rotate_left(at);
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

    /// Returns the member's known addresses. It waits for the name server only if no address is known.
    async fn addresses(self: &Arc<Self>, until: Instant) -> Result<Vec<SocketAddr>, String> {
        loop {
            let mut looked = pin!(self.lookup_done.notified());
            looked.as_mut().enable();
            self.resolve_if_needed();
            {
                let known = self.state.locked();
                if !known.addresses.is_empty() {
                    return Ok(known.addresses.clone());
                }
                if let Some(why) = &known.lookup_error
                    && !known.resolving
                {
                    return Err(why.clone());
                }
            }
            if timeout_at(until, looked).await.is_err() {
                return Err(format!("cannot resolve {}: the name server does not respond", self.place.host));
            }
        }
    }

    /// Resolves the host name in the background if no address is known or reachable. Lookups are
    /// rate-limited.
    fn resolve_if_needed(self: &Arc<Self>) {
        {
            let mut known = self.state.locked();
            let early = known.next_lookup.is_some_and(|again| Instant::now() < again);
            let useless = known.addresses.is_empty() || known.unreachable;
            if self.numeric || known.resolving || early || !useless {
                return;
            }
            known.resolving = true;
        }
        let this = self.clone();
        spawn(async move {
            let found = lookup_host((this.place.host.as_str(), this.place.port)).await;
            let mut known = this.state.locked();
            match found.map(Iterator::collect::<Vec<_>>) {
                Ok(found) if !found.is_empty() => {
                    known.addresses = found;
                    known.lookup_error = None;
                }
                Ok(_) => {
                    known.lookup_error =
                        Some(format!("cannot resolve {}: it has no address", this.place.host))
                }
                Err(error) => {
                    known.lookup_error = Some(format!("cannot resolve {}: {error}", this.place.host))
                }
            }
            known.resolving = false;
            known.next_lookup = Some(Instant::now() + RETRY_DELAY);
            drop(known);
            this.lookup_done.notify_waiters();
        });
    }
}

/// A failed request: either an error response from etcd, or any other fault.
enum RequestError {
    Etcd(ErrorResponse),
    Fault(Fault),
}

impl RequestError {
    fn into_fault(self) -> Fault {
        match self {
            RequestError::Etcd(problem) => Fault {
                maybe_applied: !problem.is_definite(),
                refused: !problem.is_transient(),
                why: problem.describe(),
            },
            RequestError::Fault(fault) => fault,
        }
    }
}

fn invalid_response(perhaps: bool, error: &serde_json::Error) -> Fault {
    Fault::refused(perhaps, format!("invalid response: {error}"))
}

fn classify_error(status: StatusCode, body: &[u8]) -> RequestError {
    match ErrorResponse::parse(body) {
        Some(problem) if !problem.message.is_empty() => RequestError::Etcd(problem),
        _ if status == StatusCode::NOT_FOUND => RequestError::Fault(Fault::refused(
            false,
            "it has no /v3 gateway: etcd 3.4 or newer is needed, with --enable-grpc-gateway",
        )),
        _ => RequestError::Fault(Fault::refused(
            true,
            format!("it responds with {status}{}", describe_plain_body(body)),
        )),
    }
}

/// Formats the first line of a response that is not JSON, with advice if a remedy is known. Such responses
/// come from etcd's HTTP server or from a proxy in front of it.
fn describe_plain_body(body: &[u8]) -> String {
    let text = String::from_utf8_lossy(body);
    let Some(line) = text.lines().map(str::trim).find(|line| !line.is_empty() && !line.starts_with('<'))
    else {
        return String::new();
    };
    let line: String = line.chars().take(200).flat_map(char::escape_debug).collect();
    let help = if line.contains("CommonName") {
        " (when etcd_user is set, the client certificate must have no common name; create one with openssl req -subj /O=woodward)"
    } else {
        ""
    };
    format!(": {line}{help}")
}
