//! Chooses the HTTP proxy for a webhook, and connects through it.

use hyper::Uri;
use hyper_util::client::proxy::matcher::Matcher;
use tokio::net::TcpStream;
use woodward_host::net::http::{Place, is_loopback, tunnel};

use super::super::address::Address;
use super::super::notification::one_line;
use super::{basic, connect_to};

/// An HTTP proxy.
pub(super) struct Proxy {
    host: String,
    port: u16,
    /// The value of the `Proxy-Authorization` header.
    pub(super) authorization: Option<String>,
}

impl Proxy {
    /// Returns the proxy that the setting `webhook_proxy` names, or else the one that the
    /// environment names.
    pub(super) fn choose(setting: &str, endpoint: &Place) -> Result<Option<Proxy>, String> {
        match setting {
            "off" => Ok(None),
            "" => Proxy::by_rules(&Matcher::from_env(), endpoint),
            url => {
                let address = Address::parse(url, ["http", "https"])
                    .ok()
                    .filter(|it| it.url.scheme() == "http");
                let address = address.ok_or("webhook_proxy must be http://HOST:PORT or off")?;
                let login = address
                    .user
                    .map(|user| format!("{user}:{}", address.password.unwrap_or_default()));
                let port = address.url.port().unwrap_or(80);
                let authorization = login.as_deref().map(basic);
                Ok(Some(Proxy { host: address.host, port, authorization }))
            }
        }
    }

    fn by_rules(rules: &Matcher, endpoint: &Place) -> Result<Option<Proxy>, String> {
        // A site's proxy cannot reach this host's loopback addresses.
        if is_loopback(&endpoint.host) {
            return Ok(None);
        }
        let Ok(target) = endpoint.to_string().parse::<Uri>() else { return Ok(None) };
        let Some(proxy) = rules.intercept(&target) else { return Ok(None) };
        let uri = proxy.uri();
        let (Some("http"), Some(host)) = (uri.scheme_str(), uri.host()) else {
            return Err(format!(
                "the proxy {uri} from the environment is not an http:// proxy; set webhook_proxy to one, or to off"
            ));
        };
        let authorization =
            proxy.basic_auth().and_then(|value| value.to_str().ok()).map(str::to_owned);
        let host = host.trim_matches(['[', ']']).to_owned();
        Ok(Some(Proxy { host, port: uri.port_u16().unwrap_or(80), authorization }))
    }

    /// Connects to the proxy. For an https endpoint, it also opens a tunnel, so that the proxy sees
    /// only TLS.
    pub(super) async fn connect(&self, endpoint: &Place) -> Result<TcpStream, String> {
        let failed =
            |why: String| format!("cannot use the proxy {}:{}: {why}", self.host, self.port);
        let stream = connect_to(&self.host, self.port).await.map_err(failed)?;
        if !endpoint.secure {
            return Ok(stream);
        }
        tunnel(stream, endpoint, self.authorization.as_deref())
            .await
            .map_err(|why| failed(one_line(&why)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_names_a_proxy_except_for_loopback_and_exempt_hosts() {
        let rules =
            Matcher::builder().https("http://ana:word@proxy.test:3128").no(".site.test").build();
        let proxy = |url: &str| Proxy::by_rules(&rules, &Place::read(url, None).unwrap()).unwrap();
        let found = proxy("https://chat.test/hook").expect("a proxy");
        assert_eq!((found.host.as_str(), found.port), ("proxy.test", 3128));
        assert_eq!(found.authorization, Some(basic("ana:word")));
        for direct in
            ["http://chat.test", "https://chat.site.test", "https://localhost", "https://[::1]"]
        {
            assert!(proxy(direct).is_none(), "{direct}");
        }
        let socks = Matcher::builder().all("socks5://proxy.test").build();
        assert!(Proxy::by_rules(&socks, &Place::read("https://chat.test", None).unwrap()).is_err());
    }
}
