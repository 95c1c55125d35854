//! Who asks, and whether they may: every request passes here first.
//!
//! | refused | why |
//! |---|---|
//! | a `Host` that is no name of this host | a page from elsewhere has pointed its own name here |
//! | an `Origin` that is not this console, another site's fetch | a page from elsewhere wants to steer it |
//! | a change with a cookie and without the page's token | the same, should a browser send no `Origin` |
//!
//! A person shows who they are in one of four ways: the cookie of a session; name and password with each request, as
//! scrapers and `curl -u` do; the key of the printed link; or a proxy that says it, and proves itself with its secret.
//! What they may do is looked up each time, so that a changed account holds at once.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::http::{HeaderMap, HeaderName, Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use base64ct::{Base64, Encoding};
use serde::Deserialize;

use super::accounts::{Accounts, Role};
use super::attempts::Attempts;
use super::sessions::{Session, Sessions, same, secret};
use crate::control::message::Problem;
use crate::store::renewed::Renewed;

/// What the page sends with a change: the token of its session.
const TOKEN: &str = "x-woodward-token";
/// What a proxy proves itself with.
const SECRET: &str = "x-woodward-secret";

/// Who may come in.
#[derive(Debug)]
pub enum Entry {
    /// Whoever has the link that was printed: the person who started the console.
    Link {
        /// Part of the link.
        key: String,
        /// Login name of that person.
        name: String,
    },
    /// Those who have an account.
    Accounts(Arc<Accounts>),
}

/// A proxy in front that knows who asks.
#[derive(Debug)]
pub struct Proxy {
    /// In which header it says so.
    pub header: HeaderName,
    /// What it proves itself with, as it stands in its file now.
    pub secret: Arc<Renewed<String>>,
}

/// Everything that decides who is let in.
#[derive(Debug)]
pub struct Access {
    entry: Entry,
    proxy: Option<Proxy>,
    /// What browsers may call this host, in small letters.
    names: Vec<String>,
    https: bool,
    /// Name of the cookie: browsers send those of all ports of a host to each.
    cookie: String,
    sessions: Sessions,
    attempts: Attempts,
}

/// A person who is let in.
#[derive(Clone, Debug)]
pub struct Visitor {
    /// Name of the user.
    pub name: String,
    /// What they may do.
    pub role: Role,
    /// They came with each request's own proof: no other page can have made the browser send it.
    proved: bool,
    session: Option<Session>,
}

/// What the login page sends.
#[derive(Deserialize)]
#[serde(untagged)]
pub enum Login {
    /// From the printed link.
    Key {
        /// Its key.
        key: String,
    },
    /// Of an account.
    Password {
        /// Its name.
        name: String,
        /// Its password.
        password: String,
    },
}

/// An answer that refuses.
#[derive(Debug)]
pub struct Refusal {
    status: StatusCode,
    problem: Problem,
}

impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        (self.status, axum::Json(self.problem)).into_response()
    }
}

/// Refuses with this status.
pub fn refused(status: StatusCode, problem: Problem) -> Refusal {
    Refusal { status, problem }
}

impl Access {
    /// `names`: what the settings say besides those that are known.
    pub fn new(entry: Entry, proxy: Option<Proxy>, names: &str, https: bool, listen: SocketAddr) -> Access {
        let own = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().to_lowercase();
        let short = own.split('.').next().unwrap_or_default().to_owned();
        let named = names.split(',').map(|name| name.trim().to_lowercase());
        let names = named.chain([own, short, "localhost".to_owned()]).filter(|name| !name.is_empty());
        Access {
            entry,
            proxy,
            names: names.collect(),
            https,
            cookie: format!("woodward_{}", listen.port()),
            sessions: Sessions::default(),
            attempts: Attempts::default(),
        }
    }

    /// Whether people log in by name and password; else the link is the only way.
    pub fn has_accounts(&self) -> bool {
        matches!(self.entry, Entry::Accounts(_))
    }

    /// Whether a request can come from this console's own page, or from no page at all.
    pub fn is_ours(&self, method: &Method, headers: &HeaderMap) -> Result<(), Refusal> {
        let text = |name: HeaderName| headers.get(name).and_then(|value| value.to_str().ok());
        let host = text(header::HOST).unwrap_or_default();
        if !self.is_named(name_of(host)) {
            let error = format!("cannot serve {host:?}: it is not a host name of this console");
            let hint = "add the name to the setting web_names, or connect by IP address";
            return Err(refused(StatusCode::MISDIRECTED_REQUEST, Problem::new(77, error).hint(hint)));
        }
        let elsewhere = || {
            let error = "cannot accept a cross-origin request";
            let hint = "if you use a proxy, make it forward the Host header unchanged";
            refused(StatusCode::FORBIDDEN, Problem::new(77, error).hint(hint))
        };
        let changes = !matches!(*method, Method::GET | Method::HEAD);
        if let Some(origin) = text(header::ORIGIN).filter(|_| changes) {
            let authority = origin.split_once("://").map_or("", |(_, authority)| authority);
            if !authority.eq_ignore_ascii_case(host) {
                return Err(elsewhere());
            }
        }
        // A link from another page may open this one; another page may not read it.
        let site = text(HeaderName::from_static("sec-fetch-site"));
        let opens = text(HeaderName::from_static("sec-fetch-mode")) == Some("navigate") && !changes;
        match site {
            Some("cross-site" | "same-site") if !opens => Err(elsewhere()),
            _ => Ok(()),
        }
    }

    /// Addresses are always right: a page from elsewhere has a name.
    fn is_named(&self, name: &str) -> bool {
        let address = name.trim_start_matches('[').trim_end_matches(']');
        address.parse::<IpAddr>().is_ok() || self.names.iter().any(|own| own.eq_ignore_ascii_case(name))
    }

    /// Who asks; `None`: nobody who is known.
    pub async fn visitor(&self, headers: &HeaderMap, from: IpAddr) -> Option<Visitor> {
        let by_proxy = self.named_by_proxy(headers).await;
        let authorization = headers.get(header::AUTHORIZATION).and_then(|value| value.to_str().ok());
        // A proxy that asks for passwords itself passes them on: they are its own, and wrong here.
        if let Some(credentials) = authorization.filter(|_| by_proxy.is_none()) {
            let name = self.proven(credentials, from).await?;
            return Some(Visitor { role: self.role(&name)?, name, proved: true, session: None });
        }
        let session = self.cookie_of(headers).and_then(|cookie| self.sessions.find(cookie));
        let session = session.filter(|session| session.mark == self.mark(&session.name));
        let name = match by_proxy {
            Some(name) => name,
            None => session.as_ref()?.name.clone(),
        };
        let session = session.filter(|session| session.name == name);
        Some(Visitor { role: self.role(&name)?, name, proved: false, session })
    }

    /// Whether somebody who was let in still would be: an account may have gone since, or have another password.
    pub fn is_let_in(&self, visitor: &Visitor) -> bool {
        let same = |session: &Session| session.mark == self.mark(&session.name);
        self.role(&visitor.name).is_some() && visitor.session.as_ref().is_none_or(same)
    }

    /// Whether a visitor may do what takes this role, and it is really them who want it.
    pub fn may(
        &self,
        visitor: &Visitor,
        role: Role,
        changes: bool,
        headers: &HeaderMap,
    ) -> Result<(), Refusal> {
        if visitor.role < role {
            let (name, own) = (&visitor.name, visitor.role.name());
            let error = format!("cannot do that as {own}: it requires the role {}", role.name());
            let hint = format!("grant it with `woodward web --add-user {name} --role {}`", role.name());
            return Err(refused(StatusCode::FORBIDDEN, Problem::new(77, error).hint(hint)));
        }
        let token = headers.get(TOKEN).and_then(|value| value.to_str().ok()).unwrap_or_default();
        let shown = visitor.session.as_ref().is_some_and(|session| same(&session.token, token));
        if changes && !visitor.proved && !shown {
            let problem = Problem::new(77, "cannot do that: the page does not belong to this session")
                .hint("reload the page");
            return Err(refused(StatusCode::FORBIDDEN, problem));
        }
        Ok(())
    }

    /// The session of the page, begun if need be; with it the header that sets its cookie, if it is new.
    pub fn page(&self, visitor: &Visitor) -> (Session, Option<String>) {
        match &visitor.session {
            Some(session) => (session.clone(), None),
            None => {
                let (cookie, session) = self.sessions.begin(&visitor.name, self.mark(&visitor.name));
                (session, Some(self.set(&cookie)))
            }
        }
    }

    /// Logs in; gives the header that sets the cookie.
    pub async fn log_in(&self, login: Login, from: IpAddr) -> Result<String, Refusal> {
        let known = match (&self.entry, login) {
            (Entry::Link { key, name }, Login::Key { key: shown }) if same(key, &shown) => Some(name.clone()),
            (Entry::Accounts(_), Login::Password { name, password }) => {
                self.verify(&name, &password, from).await.then_some(name)
            }
            _ => None,
        };
        match known {
            Some(name) => Ok(self.set(&self.sessions.begin(&name, self.mark(&name)).0)),
            None if self.has_accounts() => Err(refused(
                StatusCode::UNAUTHORIZED,
                Problem::new(77, "cannot log in: wrong name or password"),
            )),
            None => Err(refused(
                StatusCode::UNAUTHORIZED,
                Problem::new(77, "cannot log in: this link is not valid for the running console")
                    .hint("open the link that woodward web printed when it started"),
            )),
        }
    }

    /// Logs out; gives the header that removes the cookie.
    pub fn log_out(&self, headers: &HeaderMap) -> String {
        if let Some(cookie) = self.cookie_of(headers) {
            self.sessions.end(cookie);
        }
        format!("{}=; Path=/; Max-Age=0", self.cookie)
    }

    fn set(&self, value: &str) -> String {
        let secure = if self.https { "; Secure" } else { "" };
        format!("{}={value}; Path=/; HttpOnly; SameSite=Strict{secure}", self.cookie)
    }

    fn cookie_of<'h>(&self, headers: &'h HeaderMap) -> Option<&'h str> {
        let all = headers.get_all(header::COOKIE).into_iter().filter_map(|value| value.to_str().ok());
        let mut each = all.flat_map(|line| line.split(';')).filter_map(|part| part.trim().split_once('='));
        each.find(|(name, _)| *name == self.cookie).map(|(_, value)| value)
    }

    fn role(&self, name: &str) -> Option<Role> {
        match &self.entry {
            Entry::Link { name: own, .. } => (own == name).then_some(Role::Admin),
            Entry::Accounts(accounts) => accounts.role(name),
        }
    }

    /// Ends the sessions of an account when its password is another one.
    fn mark(&self, name: &str) -> Option<String> {
        match &self.entry {
            Entry::Link { .. } => None,
            Entry::Accounts(accounts) => accounts.mark(name),
        }
    }

    async fn named_by_proxy(&self, headers: &HeaderMap) -> Option<String> {
        let proxy = self.proxy.as_ref()?;
        // A name may have other letters than those of ASCII.
        let text = |name: &HeaderName| str::from_utf8(headers.get(name)?.as_bytes()).ok();
        let shown = text(&HeaderName::from_static(SECRET))?;
        let name = text(&proxy.header).filter(|name| !name.is_empty())?;
        same(&proxy.secret.fresh().await, shown).then(|| name.to_owned())
    }

    /// Whose name and password, or key, an `Authorization` header has.
    async fn proven(&self, credentials: &str, from: IpAddr) -> Option<String> {
        let (scheme, rest) = credentials.split_once(' ')?;
        match &self.entry {
            Entry::Link { key, name } if scheme.eq_ignore_ascii_case("bearer") => {
                same(key, rest.trim()).then(|| name.clone())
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
        let Entry::Accounts(accounts) = &self.entry else { return false };
        let (accounts, own, password) = (accounts.clone(), name.to_owned(), password.to_owned());
        self.attempts.check(name, from, move || accounts.verify(&own, &password)).await
    }
}

/// The key of a link, for one run of the console.
pub fn new_key() -> String {
    secret()
}

/// The host of a `Host` header, without its port.
fn name_of(host: &str) -> &str {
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
    async fn another_password_ends_the_sessions_of_the_one_before() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web-accounts");
        accounts::add(&file, "ana", Role::Operator, Some("one")).unwrap();
        let access = access(&file, None);
        let login = Login::Password { name: "ana".to_owned(), password: "one".to_owned() };
        let cookie = access.log_in(login, HERE).await.unwrap();
        let cookie = cookie.split(';').next().unwrap();
        let headers = HeaderMap::from_iter([(header::COOKIE, HeaderValue::from_str(cookie).unwrap())]);
        let ana = access.visitor(&headers, HERE).await.expect("she has logged in");
        assert!(access.is_let_in(&ana));
        accounts::add(&file, "ana", Role::Operator, Some("two")).unwrap();
        assert!(!access.is_let_in(&ana), "what she follows ends");
        assert!(access.visitor(&headers, HERE).await.is_none());
    }

    #[tokio::test]
    async fn a_proxy_may_name_whoever_has_an_account() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("web-accounts");
        accounts::add(&file, "jörg", Role::Viewer, None).unwrap();
        let header = HeaderName::from_static("x-remote-user");
        let secret = Renewed::after("s".repeat(16), Vec::new(), |_| (), || Err::<String, _>("no file"));
        let access = access(&file, Some(Proxy { header: header.clone(), secret }));
        let mut headers = HeaderMap::new();
        headers.insert(header, HeaderValue::from_bytes("jörg".as_bytes()).unwrap());
        assert!(access.visitor(&headers, HERE).await.is_none(), "the proxy has not proved itself");
        headers.insert(SECRET, HeaderValue::from_str(&"s".repeat(16)).unwrap());
        assert_eq!(access.visitor(&headers, HERE).await.map(|visitor| visitor.name).as_deref(), Some("jörg"));
    }
}
