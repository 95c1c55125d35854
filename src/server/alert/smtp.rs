//! Sends alerts through a mail server.
//!
//! The setting `smtp` is a URL:
//! `smtp[s]://[USER[:PASSWORD]@]HOST[:PORT][/HELO-NAME][?tls=POLICY&password_file=FILE]`.

use std::path::PathBuf;

use lettre::address::Envelope;
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{AsyncSmtpConnection, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{AsyncSmtpTransport, AsyncTransport, Tokio1Executor};
use woodward_host::os::clock;
use woodward_model::util::task::spawn_blocking;

use super::Settings;
use super::address::{Address, read_secret};
use super::notification::{Notification, one_line};
use super::transport::{DeliveryError, Receipt};

/// A mail server, and how to log in to it.
#[derive(Clone)]
pub(super) struct Server {
    host: String,
    port: u16,
    /// The name that is sent with `EHLO`.
    hello: String,
    encryption: Encryption,
    login: Option<(String, Password)>,
}

#[derive(Clone)]
enum Password {
    Given(String),
    /// The first line of this file. It is read for each delivery, so the password can change while
    /// the daemon runs.
    File(PathBuf),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Encryption {
    /// Uses TLS from the first byte.
    Implicit,
    /// Uses STARTTLS, and fails if the server does not offer it.
    Required,
    /// Uses STARTTLS if the server offers it.
    Opportunistic,
    /// Uses STARTTLS if the server offers it, and accepts any certificate. Mail servers talk to
    /// each other this way, and many have a self-signed certificate. If the handshake fails, the
    /// mail is sent without TLS. It is never used with a login.
    Unverified,
    Off,
}

impl Server {
    /// Parses the setting `smtp`, and checks that the addresses in `settings` are fit for a mail
    /// server.
    pub(super) fn new(url: &str, settings: &Settings) -> Result<Server, String> {
        let address = Address::parse(url, ["smtp", "smtps"])?;

        let mut policy = None;
        let mut password = address.password.clone().map(Password::Given);
        for (name, value) in address.url.query_pairs() {
            match &*name {
                "tls" => policy = Some(value),
                "password_file" if password.is_some() => {
                    return Err("it has both a password and a password_file".to_owned());
                }
                "password_file" if value.starts_with('/') => {
                    password = Some(Password::File((&*value).into()))
                }
                "password_file" => return Err("password_file is not an absolute path".to_owned()),
                _ => {
                    return Err("it has an unknown option; the options are tls and password_file"
                        .to_owned());
                }
            }
        }

        let login = match (address.user.clone(), password) {
            (None, Some(_)) => {
                return Err(
                    "it has a password but no user; add one, as in smtp://USER:PASSWORD@HOST"
                        .to_owned(),
                );
            }
            (user, password) => user.zip(password),
        };

        let (encryption, port) = match policy.as_deref() {
            _ if address.url.scheme() == "smtps" => (Encryption::Implicit, 465),
            None if login.is_none() => (Encryption::Unverified, 25),
            None if address.is_loopback() => (Encryption::Opportunistic, 25),
            None => (Encryption::Required, 25),
            Some("required") => (Encryption::Required, 587),
            Some("opportunistic") => (Encryption::Opportunistic, 587),
            Some("off") => (Encryption::Off, 25),
            Some(_) => return Err("tls must be required, opportunistic or off".to_owned()),
        };

        for mailbox in settings.to.iter().chain(&settings.from) {
            bare_address(mailbox).map_err(|why| {
                format!("{why}: a mail server needs addresses of the form NAME@HOST")
            })?;
        }

        let hello =
            Some(address.url.path().trim_matches('/').to_owned()).filter(|name| !name.is_empty());
        let hello = hello.unwrap_or_else(|| default_hello(&settings.node));
        Ok(Server {
            port: address.url.port().unwrap_or(port),
            host: address.host,
            hello,
            encryption,
            login,
        })
    }

    /// Reads the system's CA certificates, so it may block.
    fn tls_parameters(&self) -> Result<TlsParameters, String> {
        let accepts_any = self.encryption == Encryption::Unverified;
        let builder = TlsParameters::builder(self.host.clone())
            .dangerous_accept_invalid_certs(accepts_any)
            .dangerous_accept_invalid_hostnames(accepts_any);
        builder.build().map_err(|error| error.to_string())
    }

    /// Reads the password and the system's CA certificates, so it may block.
    pub(super) fn transport(&self) -> Result<AsyncSmtpTransport<Tokio1Executor>, String> {
        let tls = match self.encryption {
            Encryption::Implicit => Tls::Wrapper(self.tls_parameters()?),
            Encryption::Required => Tls::Required(self.tls_parameters()?),
            Encryption::Opportunistic | Encryption::Unverified => {
                Tls::Opportunistic(self.tls_parameters()?)
            }
            Encryption::Off => Tls::None,
        };
        let mut builder = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&self.host)
            .port(self.port)
            .tls(tls);
        builder = builder.hello_name(ClientId::Domain(self.hello.clone()));
        if let Some((user, password)) = &self.login {
            builder = builder.credentials(Credentials::new(user.clone(), password.read()?));
        }
        Ok(builder.build())
    }

    /// Returns whether the server answers and offers STARTTLS, but no TLS session comes of it. The
    /// error of a delivery does not show at which step it has failed.
    async fn has_broken_tls(&self) -> bool {
        let copy = self.clone();
        let Ok(Ok(parameters)) = spawn_blocking(move || copy.tls_parameters()).await else {
            return false;
        };
        let hello = ClientId::Domain(self.hello.clone());
        let address = (self.host.clone(), self.port);
        let connected = AsyncSmtpConnection::connect_tokio1(address, None, &hello, None, None);
        let Ok(mut connection) = connected.await else { return false };

        let is_broken =
            connection.can_starttls() && connection.starttls(parameters, &hello).await.is_err();
        if !is_broken {
            connection.abort().await;
        }
        is_broken
    }

    /// Adds a remedy to the errors that come from mixing up `smtp://` and `smtps://`.
    pub(super) fn check_scheme(&self, error: DeliveryError) -> DeliveryError {
        let DeliveryError::Unreachable(why) = &error else { return error };
        let remedy = match self.encryption {
            Encryption::Implicit if why.contains("InvalidContentType") => {
                "the server does not start with TLS on this port, so write smtp:// and ?tls=required in the smtp URL"
            }
            Encryption::Implicit => return error,
            _ if self.port == 465 && !why.contains("refused") => {
                "port 465 expects TLS from the first byte, so write smtps:// in the smtp URL"
            }
            _ => return error,
        };
        DeliveryError::Unreachable(format!("{why}; {remedy}"))
    }

    /// Adds a remedy to the errors that the TLS policy causes.
    fn explain(&self, error: &lettre::transport::smtp::Error) -> String {
        let why = error.to_string();
        match self.encryption {
            Encryption::Required if why.contains("STARTTLS is not supported") => {
                "the server does not offer STARTTLS; to use it without encryption, set tls=off in the smtp URL, \
                 which sends the password in clear text"
                    .to_owned()
            }
            _ if why.contains("certificate") => {
                format!(
                    "{why}; use a host name that is in the certificate, and add the server's CA to the system's \
                     certificates, or name it in SSL_CERT_FILE"
                )
            }
            _ => why,
        }
    }
}

impl Password {
    fn read(&self) -> Result<String, String> {
        match self {
            Password::Given(password) => Ok(password.clone()),
            Password::File(file) => read_secret(file, "password"),
        }
    }
}

/// Parses the address in a mailbox such as `Operators <ops@site>`. The display name belongs only in
/// the header.
fn bare_address(text: &str) -> Result<lettre::Address, String> {
    let bare = text.rsplit_once('<').map_or(text, |(_, rest)| rest);
    bare.trim().trim_end_matches('>').parse().map_err(|error| format!("{text}: {error}"))
}

/// Returns the default sender, `woodward@NODE`. The node name is turned into a valid host name,
/// because servers reject mail from an invalid one.
fn default_sender(node: &str) -> String {
    let host: String =
        node.chars().map(|c| if c.is_ascii_alphanumeric() || c == '.' { c } else { '-' }).collect();
    let labels =
        host.split('.').map(|label| label.trim_matches('-')).filter(|label| !label.is_empty());
    let address = format!("woodward@{}", labels.collect::<Vec<_>>().join("."));
    if bare_address(&address).is_ok() { address } else { "woodward@localhost".to_owned() }
}

/// Returns the name for `EHLO`. Relays refuse a loopback address there, and strict ones also a name
/// without a domain.
fn default_hello(node: &str) -> String {
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let is_better = !node.contains('.') && host.contains('.') && !host.starts_with("localhost");
    default_sender(if is_better { &host } else { node }).replacen("woodward@", "", 1)
}

/// Sends the email. As mail servers do, it tries again without TLS after a failed handshake, unless
/// the URL has a login or asks for TLS.
pub(super) async fn send(
    server: &Server,
    settings: &Settings,
    notification: &Notification,
    reached: &mut Vec<String>,
) -> Result<Receipt, DeliveryError> {
    let result = send_once(server, settings, notification, reached).await;
    if result.is_ok()
        || server.encryption != Encryption::Unverified
        || !server.has_broken_tls().await
    {
        return result;
    }

    let plain = Server { encryption: Encryption::Off, ..server.clone() };
    send_once(&plain, settings, notification, reached).await
}

/// Sends the email to all recipients that are not in `reached`. If the server rejects it, each
/// recipient is tried separately, so that an unknown address or a full mailbox does not affect the
/// others.
async fn send_once(
    server: &Server,
    settings: &Settings,
    notification: &Notification,
    reached: &mut Vec<String>,
) -> Result<Receipt, DeliveryError> {
    let from = settings.from.clone().unwrap_or_else(|| default_sender(&settings.node));
    let to: Result<Vec<lettre::Address>, String> =
        settings.to.iter().map(|to| bare_address(to)).collect();
    let mut to = to.map_err(DeliveryError::Refused)?;
    to.retain(|to| !reached.iter().any(|known| **known == *to.to_string()));
    let sender = bare_address(&from).map_err(DeliveryError::Refused)?;

    // `sendmail` adds these headers, but a mail server need not, and later relays may reject mail
    // without them.
    let head = date_and_id_headers(clock::wall(), &settings.node, sender.domain());
    let text = (head + &notification.to_email(&settings.to, Some(&from))).replace('\n', "\r\n");
    let envelope = |to: Vec<lettre::Address>| {
        Envelope::new(Some(sender.clone()), to)
            .map_err(|error| DeliveryError::Refused(error.to_string()))
    };

    let copy = server.clone();
    let transport = spawn_blocking(move || copy.transport()).await;
    let transport = transport
        .map_err(|error| DeliveryError::Unreachable(error.to_string()))?
        .map_err(DeliveryError::Unreachable)?;

    let refusal = match transport.send_raw(&envelope(to.clone())?, text.as_bytes()).await {
        Ok(reply) => {
            let text = reply.message().collect::<Vec<_>>().join(" ");
            return Ok(Receipt::Accepted(one_line(&format!("{} {text}", reply.code()))));
        }
        Err(error) if error.is_permanent() || error.is_transient() => error,
        Err(error) => return Err(DeliveryError::Unreachable(server.explain(&error))),
    };

    let mut later = None;
    let mut rejected = Vec::new();
    if to.len() > 1 {
        for address in to {
            match transport.send_raw(&envelope(vec![address.clone()])?, text.as_bytes()).await {
                Ok(_) => reached.push(address.to_string()),
                Err(why) if why.is_permanent() => {
                    tracing::warn!(target: "woodward::alert::smtp", %address, %why, "cannot deliver a message");
                    rejected.push(format!("{address}: {why}"));
                }
                Err(why) => later = Some(format!("{address}: {why}")),
            }
        }
    } else if refusal.is_transient() {
        later = Some(refusal.to_string());
    }
    match later {
        None if !reached.is_empty() => {
            let accepted = format!("accepted for {}", reached.join(", "));
            Ok(if rejected.is_empty() {
                Receipt::Accepted(accepted)
            } else {
                Receipt::Partial(format!("{accepted}, but not for {}", rejected.join("; ")))
            })
        }
        later => Err(DeliveryError::Refused(later.unwrap_or_else(|| refusal.to_string()))),
    }
}

/// Returns the `Date` and `Message-ID` headers.
fn date_and_id_headers(at: u64, node: &str, domain: &str) -> String {
    let time = jiff::Timestamp::from_millisecond(at.cast_signed()).unwrap_or_default();
    let date = time.strftime("%d %b %Y %H:%M:%S +0000");
    let node: String =
        node.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
    format!("Date: {date}\nMessage-ID: <{at}.{}.{node}@{domain}>\n", std::process::id())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn server(url: &str) -> Result<Server, String> {
        Server::new(url, &Settings::default())
    }

    #[test]
    fn the_date_of_a_mail_is_in_utc() {
        let headers = date_and_id_headers(1_709_251_199_999, "n1", "mail.test");

        assert_eq!(headers.lines().next(), Some("Date: 29 Feb 2024 23:59:59 +0000"));
    }

    #[test]
    fn a_login_needs_tls_except_on_loopback_or_by_request() {
        for (url, encryption, port) in [
            ("smtp://ops:word@mail.test:587", Encryption::Required, 587),
            ("smtp://ops@mail.test?password_file=/etc/word", Encryption::Required, 25),
            ("smtp://ops:word@localhost.mail.test", Encryption::Required, 25),
            ("smtp://ops:word@localhost", Encryption::Opportunistic, 25),
            ("smtp://ops:word@[::1]:2525", Encryption::Opportunistic, 2525),
            ("smtp://ops:word@mail.test?tls=off", Encryption::Off, 25),
            ("smtp://mail.test", Encryption::Unverified, 25),
            ("smtp://mail.test?tls=required", Encryption::Required, 587),
            ("SMTPS://ops:word@mail.test", Encryption::Implicit, 465),
        ] {
            assert_eq!(
                server(url).map(|server| (server.encryption, server.port)),
                Ok((encryption, port)),
                "{url}"
            );
        }
    }

    #[test]
    fn a_timeout_on_port_465_suggests_smtps() {
        let explained = |url: &str| {
            let error = DeliveryError::Unreachable("timed out after 30s".to_owned());
            server(url).expect("a valid URL").check_scheme(error).to_string()
        };
        assert!(explained("smtp://mail.test:465").ends_with("write smtps:// in the smtp URL"));
        assert_eq!(
            [explained("smtp://mail.test"), explained("smtps://mail.test")],
            ["timed out after 30s"; 2]
        );
    }

    #[test]
    fn errors_do_not_quote_the_password() {
        for url in [
            "mail.test:25",
            "smtp://ops:hu/sh@mail.test",
            "smtp://ops:1?hush@mail.test",
            "smtp://:hush@m",
        ] {
            let why = server(url).map(drop).expect_err(url);
            assert!(!why.contains("hu"), "{why}");
        }
    }

    #[test]
    fn the_default_sender_is_a_valid_address() {
        let long = "n".repeat(300);
        for (node, host) in [
            ("gas01.site.test", "gas01.site.test"),
            ("gas_01", "gas-01"),
            ("Ofen 3 (Süd)", "Ofen-3--S-d"),
            ("-.ö", "localhost"),
            (&long, "localhost"),
        ] {
            let sender = default_sender(node);
            assert_eq!(sender, format!("woodward@{host}"));
            assert!(bare_address(&sender).is_ok(), "{sender}");
        }
    }
}
