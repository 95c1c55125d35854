//! Posts alerts to a webhook. `formats` builds the request for each kind of receiver, and `proxy`
//! finds the way to it.

mod formats;
mod proxy;

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use base64ct::{Base64, Encoding};
use http_body_util::BodyExt;
use hyper::body::Incoming;
use hyper::header::HeaderValue;
use hyper::{Method, StatusCode};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::timeout;
use url::Position;
use woodward_host::net::http::{Connection, Place};
use woodward_host::net::tls::{Files, Tls};
use woodward_host::os::clock;
use woodward_host::settings::WebhookFormat;
use woodward_model::util::secrets::{HIDDEN, hide_webhook};
use woodward_model::util::task::spawn_blocking;

use super::Settings;
use super::address::{Address, read_secret};
use super::notification::{Notification, one_line};
use super::transport::{DeliveryError, Receipt};
use proxy::Proxy;

/// After this time the next address of the host is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);
/// The status decides about a delivery, so the body of the response is awaited only this long.
const BODY_TIMEOUT: Duration = Duration::from_secs(2);
/// The text that stands for the first line of `webhook_secret_file`.
const SECRET: &str = "{secret}";
/// The headers that describe the request's framing, which a setting must not replace.
const RESERVED_HEADERS: [&str; 4] = ["host", "content-length", "transfer-encoding", "connection"];

/// The webhook endpoint to which alerts are posted.
pub(super) struct Webhook {
    endpoint: Place,
    format: WebhookFormat,
    /// `USER:PASSWORD` from the URL.
    login: Option<String>,
    /// The configured headers, with names in lower case.
    headers: Vec<(String, String)>,
    secret_file: Option<PathBuf>,
    proxy: Option<Proxy>,
}

impl Webhook {
    /// Parses the setting `webhook`, and the settings that belong to it.
    pub(super) fn new(url: &str, settings: &Settings) -> Result<Webhook, String> {
        let address = Address::parse(url, ["http", "https"])?;
        let secure = address.url.scheme() == "https";

        let login = (address.user.is_some() || address.password.is_some()).then(|| {
            [&address.user, &address.password]
                .map(|part| part.as_deref().unwrap_or_default())
                .join(":")
        });
        let headers = parse_headers(&settings.webhook_headers)?;
        let has_password =
            login.is_some() || headers.iter().any(|(name, _)| name == "authorization");
        if has_password && !secure && !address.is_loopback() {
            return Err("its password would be sent unencrypted; use https://".to_owned());
        }

        let port = address.url.port_or_known_default().ok_or("it has no port")?;
        let path =
            address.url[Position::BeforePath..Position::AfterQuery].replace("%7Bsecret%7D", SECRET);
        let path = formats::complete_path(settings.webhook_format, path);

        let uses_secret = (headers.iter().map(|(_, value)| value).chain(&login).chain([&path]))
            .any(|text| text.contains(SECRET));
        match (&settings.webhook_secret_file, uses_secret) {
            _ if address.host.contains(SECRET) => {
                return Err(format!("{SECRET} cannot be part of the host name"));
            }
            (None, true) => {
                return Err(format!("{SECRET} is used, but webhook_secret_file is not set"));
            }
            (Some(_), false) => {
                return Err(format!(
                    "webhook_secret_file is set but not used; write {SECRET} in webhook or in webhook_headers"
                ));
            }
            _ => {}
        }

        let endpoint = Place { secure, host: address.host, port, path };
        let proxy = Proxy::choose(&settings.webhook_proxy, &endpoint)?;
        let format = settings.webhook_format;
        let secret_file = settings.webhook_secret_file.clone();
        Ok(Webhook { endpoint, format, login, headers, secret_file, proxy })
    }

    pub(super) fn needs_reminders(&self) -> bool {
        self.format == WebhookFormat::Alertmanager
    }

    pub(super) fn is_text(&self) -> bool {
        !matches!(self.format, WebhookFormat::Json | WebhookFormat::Alertmanager)
    }

    /// Reads the system's CA certificates and the secret, so it may block. They are read for each
    /// delivery, because they can change.
    pub(super) fn read_files(&self) -> Result<(Option<Tls>, Option<String>), String> {
        let tls = self.endpoint.secure.then(|| Tls::open(&Files::default())).transpose();
        let tls = tls.map_err(|error| error.to_string())?;
        let Some(file) = &self.secret_file else { return Ok((tls, None)) };
        let secret = read_secret(file, "secret")?.trim().to_owned();
        let is_in_url = self.endpoint.path.contains(SECRET);
        let is_unfit = |c: char| {
            c.is_control() || is_in_url && (!c.is_ascii_graphic() || "#<>\"`".contains(c))
        };
        if secret.is_empty() || secret.contains(is_unfit) {
            return Err(format!(
                "the secret in {} is blank, or has a character that is not allowed in a {}",
                file.display(),
                if is_in_url { "URL" } else { "header" }
            ));
        }
        Ok((tls, Some(secret)))
    }

    pub(super) async fn post(
        self: &Arc<Self>,
        notification: &Notification,
    ) -> Result<Receipt, DeliveryError> {
        let Some(request) = formats::request(self.format, notification, clock::wall()) else {
            return Ok(Receipt::Accepted("nothing to send".to_owned()));
        };
        self.send(Method::POST, request).await
    }

    /// Calls a dead man's switch. Older versions of Uptime Kuma accept only GET.
    pub(super) async fn ping(self: &Arc<Self>) -> Result<Receipt, DeliveryError> {
        let request = formats::Request { headers: Vec::new(), body: String::new() };
        match self.send(Method::GET, request).await? {
            // Healthchecks answers 200 with `OK (not found)` or `OK (rate limited)` to a call that
            // it ignores.
            Receipt::Accepted(answer) if answer.contains(": OK (") => {
                Err(DeliveryError::Refused(format!("the server ignored the call with {answer}")))
            }
            receipt => Ok(receipt),
        }
    }

    async fn send(
        self: &Arc<Self>,
        method: Method,
        request: formats::Request,
    ) -> Result<Receipt, DeliveryError> {
        let setting = if method == Method::GET { "dead_man_url" } else { "webhook" };

        let webhook = self.clone();
        let files =
            spawn_blocking(move || webhook.read_files()).await.map_err(|error| error.to_string());
        let (tls, secret) = files.and_then(|files| files).map_err(DeliveryError::Unreachable)?;
        let reveal = |text: &str| text.replace(SECRET, secret.as_deref().unwrap_or(SECRET));

        let mut headers = vec![("user-agent", format!("woodward/{}", env!("CARGO_PKG_VERSION")))];
        headers.extend(request.headers);
        if let Some(login) = &self.login {
            headers.push(("authorization", basic(&reveal(login))));
        }

        let mut target = reveal(&self.endpoint.path);
        if let Some(proxy) = &self.proxy
            && !self.endpoint.secure
        {
            target = format!("{}{target}", self.endpoint);
            if let Some(value) = &proxy.authorization {
                headers.push(("proxy-authorization", value.clone()));
            }
        }

        headers.retain(|(name, _)| self.headers.iter().all(|(own, _)| own != name));
        headers.extend(self.headers.iter().map(|(name, value)| (name.as_str(), reveal(value))));
        let headers: Vec<(&str, &str)> =
            headers.iter().map(|(name, value)| (*name, value.as_str())).collect();

        let mut connection =
            self.connect(tls.as_ref()).await.map_err(DeliveryError::Unreachable)?;
        let response = connection
            .request(method, &self.endpoint, &target, &headers, request.body.into())
            .await;
        let (head, body) =
            response.map_err(|miss| DeliveryError::Unreachable(miss.why))?.into_parts();

        // Some servers quote the request's URL or headers.
        let mask = |text: &str| match &secret {
            Some(secret) => text.replace(secret, HIDDEN),
            None => text.to_owned(),
        };
        let path = &self.endpoint.path;
        let mut text = mask(&beginning(body).await);
        if path.len() > 1 {
            text = text.replace(path, &hide_webhook(path));
        }

        let status = head.status;
        let answer = match one_line(&text.split_whitespace().collect::<Vec<_>>().join(" ")) {
            text if text.is_empty() => status.to_string(),
            text => format!("{status}: {text}"),
        };

        let header = |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok());
        let is_busy =
            [StatusCode::TOO_MANY_REQUESTS, StatusCode::SERVICE_UNAVAILABLE].contains(&status);
        let pause = match header("retry-after") {
            Some(value) if is_busy => retry_after(value, clock::wall()),
            _ => None,
        };
        match (header("location"), pause) {
            _ if status.is_success() => Ok(Receipt::Accepted(answer)),
            // A redirect is not followed, because the settings do not name its target.
            (Some(location), _) if status.is_redirection() => Err(DeliveryError::Refused(format!(
                "the server responded with the redirect {status}; set {setting} to {:?} if you trust that URL",
                hide_webhook(&mask(location))
            ))),
            (_, Some(pause)) => Err(DeliveryError::Busy(
                format!("the server asked for a pause of {}s with {answer}", pause.as_secs()),
                pause,
            )),
            _ => Err(DeliveryError::Refused(format!("the server responded with {answer}"))),
        }
    }

    async fn connect(&self, tls: Option<&Tls>) -> Result<Connection, String> {
        let stream = match &self.proxy {
            Some(proxy) => proxy.connect(&self.endpoint).await?,
            None => connect_to(&self.endpoint.host, self.endpoint.port).await?,
        };
        Connection::over(&self.endpoint, stream, tls)
            .await
            .map_err(|error| format!("cannot connect: {error}"))
    }
}

/// Returns the value of a header for HTTP basic authentication.
fn basic(login: &str) -> String {
    format!("Basic {}", Base64::encode_string(login.as_bytes()))
}

/// Parses `webhook_headers`. An error never quotes a value, which may be a secret.
fn parse_headers(text: &str) -> Result<Vec<(String, String)>, String> {
    let mut headers: Vec<(String, String)> = Vec::new();
    for part in text.split(',').filter(|part| !part.trim().is_empty()) {
        match (woodward_host::settings::headers::split(part), headers.last_mut()) {
            (Some((name, value)), _) => headers.push((name.to_ascii_lowercase(), value.to_owned())),
            (None, Some((_, value))) => *value += &format!(",{}", part.trim_end()),
            (None, None) => {
                return Err("webhook_headers must have the form \"NAME: VALUE\"".to_owned());
            }
        }
    }
    for (name, value) in &headers {
        if RESERVED_HEADERS.contains(&name.as_str()) {
            return Err(format!("webhook_headers cannot set {name}"));
        }
        HeaderValue::from_str(value)
            .map_err(|_| format!("the value of the header {name} is not valid"))?;
    }
    Ok(headers)
}

/// Parses a `Retry-After` header, which is a number of seconds or a date. `now` is in milliseconds
/// since 1970.
fn retry_after(value: &str, now: u64) -> Option<Duration> {
    if let Ok(seconds) = value.trim().parse() {
        return Some(Duration::from_secs(seconds));
    }
    let date = jiff::fmt::rfc2822::DateTimeParser::new().parse_timestamp(value.trim()).ok()?;
    Some(Duration::from_millis(u64::try_from(date.as_millisecond()).ok()?.saturating_sub(now)))
}

/// Reads enough of a response body for one line of a log.
async fn beginning(mut body: Incoming) -> String {
    const LENGTH: usize = 4096;
    let mut bytes = Vec::new();
    let read = async {
        while bytes.len() < LENGTH
            && let Some(Ok(frame)) = body.frame().await
        {
            if let Some(data) = frame.data_ref() {
                bytes.extend_from_slice(data);
            }
        }
    };
    let _ = timeout(BODY_TIMEOUT, read).await;
    String::from_utf8_lossy(&bytes).into_owned()
}

async fn connect_to(host: &str, port: u16) -> Result<TcpStream, String> {
    let addresses = lookup_host((host, port))
        .await
        .map_err(|error| format!("cannot resolve {host}: {error}"))?;
    connect(addresses).await
}

/// Connects to the first address that accepts. For example, `localhost` resolves to `::1` first
/// even if the server listens only on IPv4.
async fn connect(addresses: impl Iterator<Item = SocketAddr>) -> Result<TcpStream, String> {
    let mut why = "the host name resolves to no IP address".to_owned();
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => why = format!("cannot connect: {error}"),
            Err(_) => why = format!("cannot connect: {address} does not respond"),
        }
    }
    Err(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn error(url: &str, headers: &str, secret_file: Option<&str>) -> String {
        let settings = Settings {
            webhook_headers: headers.to_owned(),
            webhook_secret_file: secret_file.map(PathBuf::from),
            webhook_proxy: "off".to_owned(),
            ..Settings::default()
        };
        Webhook::new(url, &settings).err().unwrap_or_default()
    }

    #[test]
    fn a_password_is_not_sent_to_another_host_without_tls() {
        assert!(error("http://ops:word@chat.test/hook", "", None).contains("https://"));
        assert!(
            error("http://chat.test/hook", "Authorization: Bearer x", None).contains("https://")
        );
        assert_eq!(error("https://ops:word@chat.test/hook", "", None), "");
    }

    #[test]
    fn a_secret_needs_both_its_file_and_its_place() {
        assert!(error("https://chat.test/{secret}", "", None).contains("is not set"));
        assert!(error("https://chat.test/hook", "", Some("/key")).contains("not used"));
        for url in [
            "https://chat.test/{secret}",
            "https://chat.test/?k={secret}",
            "https://a:{secret}@chat.test",
        ] {
            assert_eq!(error(url, "", Some("/key")), "", "{url}");
        }
        assert_eq!(error("https://chat.test", "X-Key: {secret}", Some("/key")), "");
    }

    #[test]
    fn a_header_value_may_contain_commas() {
        let headers =
            parse_headers("Tags: a,b, c, X-Open: view, https://h/x, Priority:5").expect("headers");
        let headers: Vec<String> =
            headers.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(headers, ["tags=a,b, c", "x-open=view, https://h/x", "priority=5"]);
        for wrong in ["Bearer hush", "Content-Length: 1", "a b: hush"] {
            assert!(parse_headers(wrong).is_err_and(|why| !why.contains("hush")), "{wrong}");
        }
    }

    #[test]
    fn retry_after_is_a_number_of_seconds_or_a_date() {
        assert_eq!(retry_after("120", 0), Some(Duration::from_secs(120)));
        assert_eq!(
            retry_after("Thu, 01 Jan 1970 00:01:00 GMT", 15_000),
            Some(Duration::from_secs(45))
        );
        assert_eq!(retry_after("Thu, 01 Jan 1970 00:01:00 GMT", 90_000), Some(Duration::ZERO));
        assert_eq!(retry_after("soon", 0), None);
    }

    #[tokio::test]
    async fn the_next_address_is_tried_if_the_first_refuses_connections() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        // This socket is bound so that no other test gets the port, but it does not listen.
        let silent = tokio::net::TcpSocket::new_v4().expect("a socket");
        silent.bind("127.0.0.1:0".parse().expect("an address")).expect("a port");
        let addresses =
            [silent.local_addr(), listener.local_addr()].map(|address| address.expect("its own"));
        assert!(connect(addresses.into_iter()).await.is_ok());
        let why =
            connect(addresses[..1].iter().copied()).await.expect_err("nothing is listening there");
        assert!(why.starts_with("cannot connect: "), "{why}");
    }
}
