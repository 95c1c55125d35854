//! Logs in to an etcd member and keeps its auth token. Only one login runs at a time, and a refused
//! password is not tried again at once.

use std::sync::Arc;

use tokio::time::{Instant, timeout_at};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::{Deadlines, LOGIN_TIMEOUT, Member, Pool, RETRY_DELAY};
use crate::cluster::store::etcd::credentials::Login;
use crate::cluster::store::etcd::fault::{MemberFault, RequestError};
use crate::cluster::store::etcd::gateway::{self, ErrorResponse, LoginResponse, Unchecked};

/// A login that etcd refused.
#[derive(Clone)]
pub(super) struct RefusedLogin {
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
    /// Returns whether a new login may fix the error, and a user is configured.
    pub(super) fn may_log_in(&self, problem: &ErrorResponse) -> bool {
        self.common.credentials.login.is_some() && problem.needs_login()
    }

    /// Returns the auth token, logging in if necessary, or `None` if no login is needed. A login
    /// that outlasts `until` continues in the background, so the next request can use its
    /// token.
    pub(super) async fn token(
        self: &Arc<Self>,
        until: Instant,
    ) -> Result<Option<Arc<str>>, MemberFault> {
        let Some(login) = &self.common.credentials.login else { return Ok(None) };
        let late = || MemberFault::unreachable(false, "the login timed out");
        let alone =
            timeout_at(until, self.login_lock.clone().lock_owned()).await.map_err(|_| late())?;
        let (token, refused) = {
            let state = self.state.locked();
            (state.token.clone(), state.refused_login.clone())
        };
        if let Some(token) = token {
            return Ok((!token.is_empty()).then_some(token));
        }
        if let Some(RefusedLogin { why, retry_at, password }) = refused
            && Instant::now() < retry_at
            && login.password.latest().await == password
        {
            return Err(MemberFault::refused(false, why));
        }
        let this = self.clone();
        let login = login.clone();
        let login = spawn(async move {
            let _alone = alone;
            this.log_in(&login, until).await
        });
        timeout_at(until, login).await.map_err(|_| late())?.unwrap_or_else(|_| Err(late()))
    }

    /// Logs in and records the result. The deadline `connected` keeps a dead address from delaying
    /// the next request.
    async fn log_in(
        self: &Arc<Self>,
        login: &Login,
        connected: Instant,
    ) -> Result<Option<Arc<str>>, MemberFault> {
        let (mut password, before) = login.passwords().await;
        let mut response = self.authenticate(&login.name, &password, connected).await;
        if let (Err(MemberFault { refused: true, .. }), Some(before)) = (&response, before) {
            // The member has just responded, so it gets the full login timeout.
            let other =
                self.authenticate(&login.name, &before, Instant::now() + LOGIN_TIMEOUT).await;
            if other.is_ok() {
                password = before;
                response = other;
            }
        }
        let mut state = self.state.locked();
        match &response {
            Ok(token) => {
                state.refused_login = None;
                state.token = Some(token.clone().unwrap_or_default());
                if token.is_some() {
                    login.record_accepted(password);
                }
            }
            Err(fault) if fault.refused => {
                let retry_at = Instant::now() + RETRY_DELAY;
                state.refused_login =
                    Some(RefusedLogin { why: fault.why.clone(), retry_at, password });
            }
            Err(_) => {}
        }
        response
    }

    /// Sends one login request. Returns `None` if etcd has authentication disabled.
    async fn authenticate(
        self: &Arc<Self>,
        name: &str,
        password: &str,
        connect: Instant,
    ) -> Result<Option<Arc<str>>, MemberFault> {
        let request = self.round_trip::<Unchecked<LoginResponse>>(
            Pool::OneShot,
            "/v3/auth/authenticate",
            None,
            gateway::login(name, password),
            Deadlines { connect, response: Instant::now() + LOGIN_TIMEOUT },
        );
        match request.await {
            Ok(Unchecked(LoginResponse { token, .. })) if !token.is_empty() => {
                Ok(Some(token.into()))
            }
            Ok(_) => Err(MemberFault::refused(false, "the login response contains no token")),
            Err(RequestError::Etcd(problem)) if problem.is_auth_disabled() => {
                tracing::warn!(target: "woodward::cluster::store::etcd::member::login", member = %self.name, "a login is configured, but etcd has authentication disabled");
                Ok(None)
            }
            Err(refusal) => {
                let MemberFault { refused, why, .. } = refusal.into_fault();
                // A member that cannot be reached has not judged the login.
                let why = if refused { format!("cannot log in as {name}: {why}") } else { why };
                Err(MemberFault { maybe_applied: false, refused, why })
            }
        }
    }

    /// Discards a token that etcd has rejected, unless a newer one has replaced it in the meantime.
    pub(super) fn discard_token(&self, token: Option<&Arc<str>>) {
        let mut state = self.state.locked();
        if state.token.as_ref().filter(|current| !current.is_empty()) == token {
            state.token = None;
        }
    }
}
