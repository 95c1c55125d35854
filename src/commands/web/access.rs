//! Authenticates and authorizes requests. Every request passes through here first.
//!
//! | rejected request | attack prevented |
//! |---|---|
//! | The `Host` header is not a name of this host. | DNS rebinding |
//! | The `Origin` is not this console, or another site fetches. | cross-site requests |
//! | A request has the cookie but not the page's token. | use of the cookie by another web server of the host, which receives it too |
//! | A change comes through a proxy without the page's token. | cross-site requests, if a browser sends no `Origin` |
//!
//! A user authenticates in one of four ways:
//!
//! * with the cookie and the token of a session;
//! * with a name and password in each request, as scrapers and `curl -u` do;
//! * with the key from the link that the console printed;
//! * through a proxy that names the user and proves itself with a shared secret.
//!
//! The user's role is looked up for every request, so a change to an account takes effect
//! immediately.

use std::hash::{DefaultHasher, Hash, Hasher};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64ct::{Base64, Encoding};
use serde::Deserialize;
use woodward_host::net::renewed::Reloadable;
use woodward_host::os::procfs;
use woodward_model::util::report::{Code, Failure};

use super::accounts::{Accounts, Role};
use super::attempts::LoginThrottle;
use super::sessions::{Session, Sessions, constant_time_eq, random_secret};

/// The header in which the page sends its session's token with every request.
const TOKEN_HEADER: &str = "x-woodward-token";
/// The header in which a proxy sends the shared secret.
const SECRET_HEADER: &str = "x-woodward-secret";

/// The way in which users log in.
#[derive(Debug)]
pub(crate) enum Entry {
    /// Anyone with the printed link logs in as the user who started the console.
    Link {
        /// The secret key in the link.
        key: String,
        /// The login name of the user who started the console.
        name: String,
    },
    /// Users log in with an account.
    Accounts(Arc<Accounts>),
}

/// A reverse proxy that authenticates users itself.
#[derive(Debug)]
pub(crate) struct Proxy {
    /// The header in which the proxy sends the user name.
    pub header: HeaderName,
    /// The shared secret that authenticates the proxy. It is reread when its file changes.
    pub secret: Arc<Reloadable<String>>,
}

/// The configuration and state that decide who may use the console.
#[derive(Debug)]
pub(crate) struct Access {
    login_mode: Entry,
    proxy: Option<Proxy>,
    /// The host names under which browsers may reach the console, in lowercase.
    names: Vec<String>,
    https: bool,
    /// The name of the session cookie.
    cookie: String,
    sessions: Sessions,
    attempts: LoginThrottle,
}

/// An authenticated user.
#[derive(Clone, Debug)]
pub(crate) struct Visitor {
    /// The user name.
    pub name: String,
    /// The user's role.
    pub role: Role,
    /// Whether the request carried its own credentials. Another site cannot make a browser send
    /// those, so no CSRF token is needed.
    has_credentials: bool,
    session: Option<Session>,
}

/// The credentials that the login page sends.
#[derive(Deserialize)]
#[serde(untagged)]
pub(crate) enum Login {
    /// A login with the printed link.
    Key {
        /// The key from the link.
        key: String,
    },
    /// A login with an account.
    Password {
        /// The user name.
        name: String,
        /// The password.
        password: String,
    },
}

/// An error response that rejects a request.
#[derive(Debug)]
pub(crate) struct Refusal {
    status: StatusCode,
    problem: Failure,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.status, axum::Json(self.problem)).into_response()
    }
}

/// Returns an error response with this status.
pub(crate) fn refused(status: StatusCode, problem: Failure) -> Refusal {
    Refusal { status, problem }
}

impl Access {
    /// Creates the access control. `names` is a comma-separated list of host names to accept
    /// besides `localhost` and the host's own.
    pub fn new(
        login_mode: Entry,
        proxy: Option<Proxy>,
        names: &str,
        https: bool,
        listen: SocketAddr,
    ) -> Access {
        let own = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().to_lowercase();
        let short = own.split('.').next().unwrap_or_default().to_owned();
        let named = names.split(',').map(|name| name.trim().to_lowercase());
        let names =
            named.chain([own, short, "localhost".to_owned()]).filter(|name| !name.is_empty());
        Access {
            login_mode,
            proxy,
            names: names.collect(),
            https,
            cookie: cookie_name(listen),
            sessions: Sessions::default(),
            attempts: LoginThrottle::default(),
        }
    }

    /// Resumes the sessions in `file`, and stores all changes there.
    pub(crate) fn keep_sessions_in(&mut self, file: std::path::PathBuf) {
        self.sessions = Sessions::stored_in(file);
    }

    /// Returns whether users log in with a name and password, as opposed to the printed link.
    pub fn has_accounts(&self) -> bool {
        matches!(self.login_mode, Entry::Accounts(_))
    }

    /// Returns the `WWW-Authenticate` value for a 401 response to this request. A browser is not
    /// offered basic authentication, because it would cover the login form with its own prompt
    /// and could never log out.
    pub(super) fn challenge(&self, headers: &HeaderMap) -> &'static str {
        match &self.login_mode {
            Entry::Link { .. } => "Bearer realm=\"woodward\"",
            Entry::Accounts(_) if is_from_browser(headers) => "Cookie realm=\"woodward\"",
            Entry::Accounts(_) => "Basic realm=\"woodward\", charset=\"UTF-8\"",
        }
    }

    /// Rejects a request unless it comes from the console's own page or from a client that is not a
    /// browser.
    pub fn is_ours(&self, method: &Method, headers: &HeaderMap) -> Result<(), Refusal> {
        let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
        let host = text(header::HOST).unwrap_or_default();
        if !self.is_allowed_host(strip_port(host)) {
            let error = format!(
                "cannot serve {host:?}: this host name is not configured for the web console"
            );
            let hint = "add the name to the setting web_names, or connect by IP address";
            return Err(refused(
                StatusCode::MISDIRECTED_REQUEST,
                Failure::new(Code::NotPermitted, error).hint(hint),
            ));
        }

        let elsewhere = || {
            let error = "cannot accept a cross-origin request";
            let hint = "if you use a proxy, make it forward the Host header unchanged";
            refused(StatusCode::FORBIDDEN, Failure::new(Code::NotPermitted, error).hint(hint))
        };
        let changes = !matches!(*method, Method::GET | Method::HEAD);
        if let Some(origin) = text(header::ORIGIN)
            && changes
        {
            let authority = origin.split_once("://").map_or("", |(_, authority)| authority);
            if !authority.eq_ignore_ascii_case(host) {
                return Err(elsewhere());
            }
        }

        // Another site may link to the console, but may not read from it.
        let site = text(HeaderName::from_static("sec-fetch-site"));
        let opens = text(HeaderName::from_static("sec-fetch-mode")) == Some("navigate") && !changes;
        match site {
            Some("cross-site" | "same-site") if !opens => Err(elsewhere()),
            _ => Ok(()),
        }
    }

    /// Returns whether the console may be reached under this host name. IP addresses are always
    /// allowed, because DNS rebinding needs a name.
    fn is_allowed_host(&self, name: &str) -> bool {
        let address = name.trim_start_matches('[').trim_end_matches(']');
        address.parse::<IpAddr>().is_ok()
            || self.names.iter().any(|own| own.eq_ignore_ascii_case(name))
    }

    /// Authenticates a request. Returns `None` if the user is unknown.
    pub async fn visitor(&self, headers: &HeaderMap, from: IpAddr) -> Option<Visitor> {
        let by_proxy = self.user_from_proxy(headers).await;
        let authorization =
            headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        let session = self.session_cookie(headers).and_then(|cookie| self.sessions.find(cookie));
        let session = session.filter(|session| {
            let is_proven = has_token(headers, session) || by_proxy.as_ref() == Some(&session.name);
            is_proven && session.mark == self.password_version(&session.name)
        });
        // A proxy with its own password prompt forwards those credentials, which are not valid
        // here. Checking them would also delay every request of a logged-in page.
        let is_known = by_proxy.is_some() || session.is_some() && is_from_browser(headers);
        if let Some(credentials) = authorization
            && !is_known
            && let Some(name) = self.user_from_authorization(credentials, from).await
        {
            return Some(Visitor {
                role: self.role(&name)?,
                name,
                has_credentials: true,
                session: None,
            });
        }
        let name = match by_proxy {
            Some(name) => name,
            None => session.as_ref()?.name.clone(),
        };
        let session = session.filter(|session| session.name == name);
        Some(Visitor { role: self.role(&name)?, name, has_credentials: false, session })
    }

    /// Returns whether a user is still authenticated. The user may have logged out, or the account
    /// may have been removed or its password changed.
    pub fn is_let_in(&self, visitor: &Visitor) -> bool {
        let is_valid = |session: &Session| {
            session.mark == self.password_version(&session.name) && self.sessions.is_open(session)
        };
        self.role(&visitor.name).is_some() && visitor.session.as_ref().is_none_or(is_valid)
    }

    /// Checks that the user has at least this role and, for a change, that the request is not
    /// forged.
    pub fn may(
        &self,
        visitor: &Visitor,
        role: Role,
        changes: bool,
        headers: &HeaderMap,
    ) -> Result<(), Refusal> {
        if visitor.role < role {
            let name = &visitor.name;
            let own = visitor.role.name();
            let error =
                format!("cannot do that with the role {own}: it requires the role {}", role.name());
            let hint =
                format!("grant it with `woodward web --add-user {name} --role {}`", role.name());
            return Err(refused(
                StatusCode::FORBIDDEN,
                Failure::new(Code::NotPermitted, error).hint(hint),
            ));
        }

        let is_from_page =
            visitor.session.as_ref().is_some_and(|session| has_token(headers, session));
        if changes && !visitor.has_credentials && !is_from_page {
            let problem = Failure::new(
                Code::NotPermitted,
                "cannot do that: this page belongs to an earlier login session",
            )
            .hint("reload the page");
            return Err(refused(StatusCode::FORBIDDEN, problem));
        }
        Ok(())
    }

    /// Returns the user's session, and creates one if necessary. For a new session, also returns
    /// the `Set-Cookie` value.
    pub fn page(&self, visitor: &Visitor) -> (Session, Option<String>) {
        match &visitor.session {
            Some(session) => (session.clone(), None),
            None => {
                let (cookie, session) =
                    self.sessions.begin(&visitor.name, self.password_version(&visitor.name));
                (session, Some(self.set_cookie_header(&cookie)))
            }
        }
    }

    /// Checks the credentials and starts a session in place of the browser's earlier one. Returns
    /// the session and the `Set-Cookie` value.
    pub async fn log_in(
        &self,
        login: Login,
        headers: &HeaderMap,
        from: IpAddr,
    ) -> Result<(Session, String), Refusal> {
        let known = match (&self.login_mode, login) {
            (Entry::Link { key, name }, Login::Key { key: shown })
                if constant_time_eq(key, &shown) =>
            {
                Some(name.clone())
            }
            (Entry::Accounts(_), Login::Password { name, password }) => {
                self.verify(&name, &password, from).await.then_some(name)
            }
            _ => None,
        };

        match known {
            Some(name) => {
                // The browser is about to lose the cookie with which it could end that session.
                self.end_session(headers);
                let (cookie, session) = self.sessions.begin(&name, self.password_version(&name));
                Ok((session, self.set_cookie_header(&cookie)))
            }
            None if self.has_accounts() => Err(refused(
                StatusCode::UNAUTHORIZED,
                Failure::new(Code::NotPermitted, "cannot log in: wrong name or password"),
            )),
            None => Err(refused(
                StatusCode::UNAUTHORIZED,
                Failure::new(
                    Code::NotPermitted,
                    "cannot log in: this link is not valid for the running web console",
                )
                .hint("open the link that woodward web printed when it started"),
            )),
        }
    }

    /// Ends the session. Returns the `Set-Cookie` value that removes the cookie.
    pub fn log_out(&self, headers: &HeaderMap) -> String {
        self.end_session(headers);
        format!("{}=; Path=/; Max-Age=0", self.cookie)
    }

    fn end_session(&self, headers: &HeaderMap) {
        if let Some(cookie) = self.session_cookie(headers) {
            self.sessions.end(cookie);
        }
    }

    fn set_cookie_header(&self, value: &str) -> String {
        let secure = if self.https { "; Secure" } else { "" };
        format!("{}={value}; Path=/; HttpOnly; SameSite=Strict{secure}", self.cookie)
    }

    fn session_cookie<'h>(&self, headers: &'h HeaderMap) -> Option<&'h str> {
        let all =
            headers.get_all(header::COOKIE).into_iter().filter_map(|value| value.to_str().ok());
        let mut each =
            all.flat_map(|line| line.split(';')).filter_map(|part| part.trim().split_once('='));
        each.find(|(name, _)| *name == self.cookie).map(|(_, value)| value)
    }

    fn role(&self, name: &str) -> Option<Role> {
        match &self.login_mode {
            Entry::Link { name: own, .. } => (own == name).then_some(Role::Admin),
            Entry::Accounts(accounts) => accounts.role(name),
        }
    }

    /// Returns a value that changes with the account's password, so that a new password ends
    /// existing sessions.
    fn password_version(&self, name: &str) -> Option<String> {
        match &self.login_mode {
            Entry::Link { .. } => None,
            Entry::Accounts(accounts) => accounts.mark(name),
        }
    }

    async fn user_from_proxy(&self, headers: &HeaderMap) -> Option<String> {
        let proxy = self.proxy.as_ref()?;
        // User names may contain non-ASCII letters.
        let text = |name: &HeaderName| str::from_utf8(headers.get(name)?.as_bytes()).ok();
        let shown = text(&HeaderName::from_static(SECRET_HEADER))?;
        let name = text(&proxy.header).filter(|name| !name.is_empty())?;
        constant_time_eq(&proxy.secret.latest().await, shown).then(|| name.to_owned())
    }

    /// Verifies the password or link key in an `Authorization` header, and returns the user name.
    async fn user_from_authorization(&self, credentials: &str, from: IpAddr) -> Option<String> {
        let (scheme, rest) = credentials.split_once(' ')?;
        match &self.login_mode {
            Entry::Link { key, name } if scheme.eq_ignore_ascii_case("bearer") => {
                constant_time_eq(key, rest.trim()).then(|| name.clone())
            }
            Entry::Accounts(_) if scheme.eq_ignore_ascii_case("basic") => {
                let both = String::from_utf8(Base64::decode_vec(rest.trim()).ok()?).ok()?;
                let (name, password) = both.split_once(':')?;
                self.verify(name, password, from).await.then(|| name.to_owned())
            }
            _ => None,
        }
    }

    async fn verify(&self, name: &str, password: &str, from: IpAddr) -> bool {
        let Entry::Accounts(accounts) = &self.login_mode else { return false };
        let accounts = accounts.clone();
        let own = name.to_owned();
        let password = password.to_owned();
        self.attempts.check(name, from, move || accounts.verify(&own, &password)).await
    }
}

/// Returns whether a request has the token of this session.
fn has_token(headers: &HeaderMap, session: &Session) -> bool {
    let token = headers.get(TOKEN_HEADER).and_then(|value| value.to_str().ok());
    token.is_some_and(|token| constant_time_eq(&session.token, token))
}

/// Generates the key for the login link. It is valid for one run of the console.
pub(crate) fn new_key() -> String {
    random_secret()
}

/// Returns a cookie name that no other console uses. Browsers share cookies between all ports of a
/// host, so consoles behind SSH tunnels or one proxy would otherwise overwrite each other's. The
/// name survives a restart of the console, so that old cookies do not pile up.
fn cookie_name(listen: SocketAddr) -> String {
    let mut hasher = DefaultHasher::new();
    let boot = procfs::read("sys/kernel/random/boot_id").unwrap_or_default();
    (nix::unistd::gethostname().unwrap_or_default(), boot, listen).hash(&mut hasher);
    format!("woodward_{}_{:08x}", listen.port(), hasher.finish() >> 32)
}

/// Returns whether a browser sent the request. Browsers omit `Sec-Fetch-Mode` without HTTPS, so the
/// page also marks its own requests, and its event streams are recognized by their type.
pub(super) fn is_from_browser(headers: &HeaderMap) -> bool {
    headers.contains_key("sec-fetch-mode")
        || headers.contains_key("x-requested-with")
        || headers.get(header::ACCEPT).is_some_and(|accept| accept == "text/event-stream")
}

/// Returns whether the client uses HTTPS to reach a proxy in front of the console. A client that
/// lies about this only restricts its own cookie.
pub(super) fn is_behind_tls(headers: &HeaderMap) -> bool {
    let text = |name: &str| {
        headers
            .get(name)
            .and_then(|value| value.to_str().ok())
            .unwrap_or_default()
            .to_ascii_lowercase()
    };
    text("origin").starts_with("https://")
        || text("x-forwarded-proto").starts_with("https")
        || text("forwarded").replace('"', "").contains("proto=https")
}

/// Returns the host of a `Host` header, without the port.
fn strip_port(host: &str) -> &str {
    match host.rfind(':') {
        Some(at) if !host[at..].contains(']') => &host[..at],
        _ => host,
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use axum::http::HeaderValue;

    use super::super::accounts;
    use super::*;

    const HERE: IpAddr = IpAddr::V4(Ipv4Addr::LOCALHOST);

    fn access(file: &std::path::Path, proxy: Option<Proxy>) -> Access {
        let entry = Entry::Accounts(Arc::new(Accounts::open(file).unwrap()));
        Access::new(entry, proxy, "", false, SocketAddr::new(HERE, 8470))
    }

    #[tokio::test]
    async fn changing_the_password_ends_existing_sessions() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web-accounts");
        accounts::add(&file, "ana", Role::Operator, Some("one")).unwrap();
        let access = access(&file, None);
        let login = Login::Password { name: "ana".to_owned(), password: "one".to_owned() };
        let (session, cookie) = access.log_in(login, &HeaderMap::new(), HERE).await.unwrap();
        let cookie = cookie.split(';').next().unwrap();
        let headers = HeaderMap::from_iter([
            (header::COOKIE, HeaderValue::from_str(cookie).unwrap()),
            (HeaderName::from_static(TOKEN_HEADER), HeaderValue::from_str(&session.token).unwrap()),
        ]);
        let ana = access.visitor(&headers, HERE).await.expect("she has logged in");
        assert!(access.is_let_in(&ana));
        accounts::add(&file, "ana", Role::Operator, Some("two")).unwrap();
        assert!(!access.is_let_in(&ana), "her live updates must end");
        assert!(access.visitor(&headers, HERE).await.is_none());
    }

    #[tokio::test]
    async fn an_authenticated_proxy_may_name_any_user_with_an_account() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web-accounts");
        accounts::add(&file, "jörg", Role::Viewer, None).unwrap();
        let header = HeaderName::from_static("x-remote-user");
        let secret = Reloadable::with_initial(
            "s".repeat(16),
            Vec::new(),
            |_| (),
            || Err::<String, _>("no file"),
        );
        let access = access(&file, Some(Proxy { header: header.clone(), secret }));
        let mut headers = HeaderMap::new();
        headers.insert(header, HeaderValue::from_bytes("jörg".as_bytes()).unwrap());
        assert!(access.visitor(&headers, HERE).await.is_none(), "the proxy has not proved itself");
        headers.insert(SECRET_HEADER, HeaderValue::from_str(&"s".repeat(16)).unwrap());
        assert_eq!(
            access.visitor(&headers, HERE).await.map(|visitor| visitor.name).as_deref(),
            Some("jörg")
        );
    }
}
