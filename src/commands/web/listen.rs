//! Accepts connections from browsers, with TLS if a certificate is configured.
//!
//! Each TLS handshake runs in its own task, so that a silent client does not delay others. Each
//! handshake uses the current certificate file, because certificates are renewed every few weeks.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use axum::extract::connect_info::Connected;
use axum::serve::{IncomingStream, Listener};
use nix::sys::socket::{setsockopt, sockopt};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::mpsc;
use woodward_host::net::counted::Counted;
use woodward_model::util::quota::{Quota, descriptor_limit};
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn;

/// The time limit for a TLS handshake, or without TLS for the beginning of the first request.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
/// The delay after a failed `accept`, which usually means that no file descriptors are left.
const ACCEPT_RETRY_DELAY: Duration = Duration::from_millis(100);

/// The most connections of one address. All users behind a reverse proxy share them.
const MAX_PER_ADDRESS: u64 = 4096;

/// The open connections of each address, and under `None` those of all addresses.
static CONNECTIONS: Quota<Option<IpAddr>> = Quota::empty();

/// A connection, with or without TLS.
pub(crate) trait Stream: AsyncRead + AsyncWrite + Unpin + Send {}
impl<T: AsyncRead + AsyncWrite + Unpin + Send> Stream for T {}

/// The address of a client.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Peer(pub SocketAddr);

impl Connected<IncomingStream<'_, Connections>> for Peer {
    fn connect_info(stream: IncomingStream<'_, Connections>) -> Peer {
        Peer(*stream.remote_addr())
    }
}

/// A listener that yields connections once their TLS handshake, if any, is complete.
pub(crate) struct Connections {
    local_address: SocketAddr,
    ready: mpsc::Receiver<(Box<dyn Stream>, SocketAddr)>,
}

/// The paths of a TLS certificate and its private key.
#[derive(Clone, Debug)]
pub(crate) struct Certificate {
    /// The PEM file with the certificate, followed by its chain.
    pub certificate: PathBuf,
    /// The PEM file with the private key.
    pub key: PathBuf,
}

impl Connections {
    /// Starts listening on this address.
    pub async fn open(
        listen: SocketAddr,
        certificate: Option<&Certificate>,
    ) -> Result<Connections, Failure> {
        let tls = certificate.map(tls::Tls::open).transpose().map_err(|error| {
            Failure::new(Code::Failed, error)
                .hint("set web_certificate and web_key to PEM files with a certificate and its private key")
        })?;
        let cannot = |error: io::Error| {
            Failure::new(Code::Failed, format!("cannot listen on {listen}: {error}")).hint(
                "choose another address; `woodward web --listen 127.0.0.1:0` picks a free port",
            )
        };
        let listener = TcpListener::bind(listen).await.map_err(cannot)?;
        let local_address = listener.local_addr().map_err(cannot)?;
        let (sender, ready) = mpsc::channel(16);
        spawn(accept(listener, tls, sender));
        Ok(Connections { local_address, ready })
    }

    /// Returns the address that the listener is bound to.
    pub fn address(&self) -> SocketAddr {
        self.local_address
    }
}

async fn accept(
    listener: TcpListener,
    tls: Option<tls::Tls>,
    ready: mpsc::Sender<(Box<dyn Stream>, SocketAddr)>,
) {
    loop {
        let Ok((stream, from)) = listener.accept().await else {
            tokio::time::sleep(ACCEPT_RETRY_DELAY).await;
            continue;
        };

        // Each connection may need another descriptor, for its request to a daemon.
        let limit = descriptor_limit();
        let own = CONNECTIONS.take(Some(from.ip()), (limit / 4).min(MAX_PER_ADDRESS));
        let Some(tickets) = own.zip(CONNECTIONS.take(None, limit * 3 / 8)) else { continue };

        let _ = stream.set_nodelay(true);
        // Without keepalive, the connection of a suspended laptop would hold its descriptor
        // forever.
        let _ = setsockopt(&stream, sockopt::KeepAlive, &true);

        let tls = tls.clone();
        let ready = ready.clone();
        spawn(async move {
            let stream: Box<dyn Stream> = match tls {
                None => {
                    if tokio::time::timeout(HANDSHAKE_TIMEOUT, stream.readable()).await.is_err() {
                        return;
                    }
                    Box::new(Counted::new(stream, tickets))
                }
                Some(tls) => {
                    match tokio::time::timeout(HANDSHAKE_TIMEOUT, tls.accept(stream)).await {
                        Ok(Ok(stream)) => Box::new(Counted::new(stream, tickets)),
                        // A client whose handshake fails or times out gets no response.
                        Ok(Err(_)) | Err(_) => return,
                    }
                }
            };
            let _ = ready.send((stream, from)).await;
        });
    }
}

impl Listener for Connections {
    type Io = Box<dyn Stream>;
    type Addr = SocketAddr;

    async fn accept(&mut self) -> (Self::Io, Self::Addr) {
        match self.ready.recv().await {
            Some(next) => next,
            // The accept task never exits by itself.
            None => std::future::pending().await,
        }
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        Ok(self.local_address)
    }
}

#[cfg(feature = "tls")]
mod tls {
    use std::sync::Arc;

    use tokio_rustls::TlsAcceptor;
    use tokio_rustls::rustls::ServerConfig;
    use tokio_rustls::rustls::crypto::ring;
    use woodward_host::net::renewed::Reloadable;
    use woodward_host::net::tls::real::{certificates, private_key};
    use woodward_model::util::report::print_stderr;

    use super::{Certificate, Stream, TcpStream, io};

    /// Accepts TLS 1.2 and 1.3 connections with the configured certificate.
    #[derive(Clone)]
    pub(super) struct Tls(Arc<Reloadable<TlsAcceptor>>);

    impl Tls {
        pub(super) fn open(files: &Certificate) -> Result<Tls, String> {
            let all = vec![files.certificate.clone(), files.key.clone()];
            let files = files.clone();
            Reloadable::open(
                all,
                |why| print_stderr(format_args!("warning: {why}")),
                move || Tls::read(&files),
            )
            .map(Tls)
        }

        fn read(files: &Certificate) -> Result<TlsAcceptor, String> {
            let chain = certificates(&files.certificate).map_err(|error| error.to_string())?;
            let key = private_key(&files.key).map_err(|error| error.to_string())?;
            let config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
                .with_safe_default_protocol_versions()
                .and_then(|builder| builder.with_no_client_auth().with_single_cert(chain, key))
                .map_err(|error| format!("cannot use {}: {error}", files.certificate.display()))?;
            Ok(TlsAcceptor::from(Arc::new(config)))
        }

        pub(super) async fn accept(&self, stream: TcpStream) -> io::Result<Box<dyn Stream>> {
            Ok(Box::new(self.0.latest().await.accept(stream).await?))
        }
    }
}

#[cfg(not(feature = "tls"))]
mod tls {
    use super::{Certificate, Stream, TcpStream, io};

    /// A placeholder for builds without TLS support.
    #[derive(Clone)]
    pub(super) enum Tls {}

    impl Tls {
        pub(super) fn open(_: &Certificate) -> Result<Tls, String> {
            Err("cannot use HTTPS: this woodward binary was built without the `tls` feature"
                .to_owned())
        }

        pub(super) async fn accept(&self, _: TcpStream) -> io::Result<Box<dyn Stream>> {
            match *self {}
        }
    }
}

#[cfg(all(test, feature = "tls"))]
mod tests {
    use super::*;

    #[tokio::test]
    async fn the_hint_matches_the_cause_of_the_error() {
        let own = "127.0.0.1:0".parse().expect("an address");
        let missing =
            Certificate { certificate: "/nonexistent/cert".into(), key: "/nonexistent/key".into() };
        let hint =
            |opened: Result<Connections, Failure>| opened.err().and_then(|failure| failure.hint);
        let hint_of_files = hint(Connections::open(own, Some(&missing)).await).unwrap_or_default();
        assert!(hint_of_files.starts_with("set web_certificate "), "{hint_of_files}");
        let taken = Connections::open(own, None).await.expect("a port is free");
        let hint_of_port = hint(Connections::open(taken.address(), None).await).unwrap_or_default();
        assert!(hint_of_port.contains("--listen"), "{hint_of_port}");
    }
}
