//! Posts alerts to a webhook as JSON.

use std::net::SocketAddr;
use std::time::Duration;

use base64ct::{Base64, Encoding};
use tokio::net::lookup_host;
use tokio::task::spawn_blocking;
use tokio::time::timeout;
use url::Position;

use super::DeliveryError;
use super::address::Address;
use super::notification::Notification;
use crate::net::http::{self, Connection, Place};
use crate::net::tls::{Files, Tls};
use crate::secrets::hide_webhook;

/// After this time the next address of the host is tried.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(8);

/// The webhook endpoint to which alerts are posted.
#[derive(Clone)]
pub(super) struct Webhook {
    endpoint: Place,
    /// The `Authorization` header, made of the user and password in the URL.
    authorization: Option<String>,
}

impl Webhook {
    /// Parses the setting `webhook`.
    pub(super) fn new(url: &str) -> Result<Webhook, String> {
        let address = Address::parse(url, ["http", "https"])?;
        let secure = address.url.scheme() == "https";
        let authorization = (address.user.is_some() || address.password.is_some()).then(|| {
            let [user, password] =
                [&address.user, &address.password].map(|part| part.as_deref().unwrap_or_default());
            format!("Basic {}", Base64::encode_string(format!("{user}:{password}").as_bytes()))
        });
        if authorization.is_some() && !secure && !address.is_loopback() {
            return Err("its password would be sent unencrypted; use https://".to_owned());
        }
        let port = address.url.port_or_known_default().ok_or("it has no port")?;
        let path = address.url[Position::BeforePath..Position::AfterQuery].to_owned();
        Ok(Webhook { endpoint: Place { secure, host: address.host, port, path }, authorization })
    }

    /// Reads the system's CA certificates, so it may block. They are read for each delivery, because they can change.
    pub(super) fn tls(&self) -> Result<Option<Tls>, String> {
        self.endpoint
            .secure
            .then(|| Tls::open(&Files::default()))
            .transpose()
            .map_err(|error| error.to_string())
    }

    pub(super) async fn post(&self, notification: &Notification) -> Result<(), DeliveryError> {
        let place = &self.endpoint;
        let addresses = lookup_host((place.host.as_str(), place.port))
            .await
            .map_err(|error| DeliveryError::Unreachable(format!("cannot resolve {}: {error}", place.host)))?;
        let webhook = self.clone();
        let tls = spawn_blocking(move || webhook.tls()).await;
        let tls = tls
            .map_err(|error| DeliveryError::Unreachable(error.to_string()))?
            .map_err(DeliveryError::Unreachable)?;
        let mut connection =
            connect(place, addresses, tls.as_ref()).await.map_err(DeliveryError::Unreachable)?;
        let headers = Vec::from_iter(self.authorization.as_deref().map(|value| ("authorization", value)));
        let response =
            connection.post(place, &place.path, &headers, notification.to_json().to_string().into());
        let (head, body) = response.await.map_err(|miss| DeliveryError::Unreachable(miss.why))?.into_parts();
        // Only the status matters.
        let _ = http::whole(body).await;
        let status = head.status;
        match head.headers.get("location").and_then(|location| location.to_str().ok()) {
            _ if status.is_success() => Ok(()),
            // A redirect is not followed, because the settings do not name its target.
            Some(location) if status.is_redirection() => Err(DeliveryError::Refused(format!(
                "the server responded with the redirect {status}; set webhook to {:?} if you trust that URL",
                hide_webhook(location)
            ))),
            _ => Err(DeliveryError::Refused(format!("the server responded with {status}"))),
        }
    }
}

/// Connects to the first address that accepts. For example, `localhost` resolves to `::1` first even if the
/// server listens only on IPv4.
async fn connect(
    place: &Place,
    addresses: impl Iterator<Item = SocketAddr>,
    tls: Option<&Tls>,
) -> Result<Connection, String> {
    let mut why = "the host name resolves to no IP address".to_owned();
    for address in addresses {
        match timeout(CONNECT_TIMEOUT, Connection::to(place, address, tls)).await {
            Ok(Ok(connection)) => return Ok(connection),
            Ok(Err(error)) => why = format!("cannot connect: {error}"),
            Err(_) => why = format!("cannot connect: {address} does not respond"),
        }
    }
    Err(why)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_not_sent_to_another_host_without_tls() {
        assert!(Webhook::new("http://ops:word@chat.test/hook").is_err_and(|why| why.contains("https://")));
        assert!(Webhook::new("https://ops:word@chat.test/hook").is_ok());
    }

    #[tokio::test]
    async fn the_next_address_is_tried_if_the_first_refuses_connections() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a port");
        // This socket is bound so that no other test gets the port, but it does not listen.
        let silent = tokio::net::TcpSocket::new_v4().expect("a socket");
        silent.bind("127.0.0.1:0".parse().expect("an address")).expect("a port");
        let addresses = [silent.local_addr(), listener.local_addr()].map(|address| address.expect("its own"));
        let place = Place::read("http://localhost/hook", None).expect("a place");
        assert!(connect(&place, addresses.into_iter(), None).await.is_ok());
        let why = connect(&place, addresses[..1].iter().copied(), None).await.expect_err("nobody is there");
        assert!(why.starts_with("cannot connect: "), "{why}");
    }
}
