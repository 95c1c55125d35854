//! The TLS connections of `https` probes.
//!
//! All probes that trust the same CAs share one client. Its files are read again only when they
//! have changed.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use tokio::net::TcpStream;
use tokio_rustls::client::TlsStream;
use woodward_host::net::renewed::Reloadable;
use woodward_host::net::tls::real::describe_handshake_error;
use woodward_host::net::tls::{Files, Tls};
use woodward_model::plan::probe_options::HttpOptions;
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn_blocking;

/// A client, or `None` until its CAs have been read. The lock is held while they are read for the
/// first time.
type Slot = Arc<tokio::sync::Mutex<Option<Arc<Reloadable<Tls>>>>>;

/// The clients by CA file. `None` stands for the system's CAs.
static CLIENTS: Mutex<BTreeMap<Option<PathBuf>, Slot>> = Mutex::new(BTreeMap::new());
/// The clients are forgotten when there are this many, because applies and instances can name ever
/// new files.
const MAX_CLIENTS: usize = 1024;

/// Performs the handshake. The certificate must be valid for `name`, unless the options skip its
/// verification.
pub(super) async fn connect(
    name: &str,
    stream: TcpStream,
    options: &HttpOptions,
) -> io::Result<TlsStream<TcpStream>> {
    let client = if options.skip_verify {
        Arc::new(Tls::unverified().map_err(io::Error::other)?)
    } else {
        verifying_client(&options.ca_file).await?.latest().await
    };
    // The request follows the last message of the handshake, and must not wait for its
    // acknowledgement.
    stream.set_nodelay(true)?;
    client.connect(name, stream).await.map_err(|error| {
        match describe_handshake_error(&error, name) {
            Some(why) => io::Error::other(why),
            None => error,
        }
    })
}

async fn verifying_client(ca_file: &Option<PathBuf>) -> io::Result<Arc<Reloadable<Tls>>> {
    let slot = {
        let mut clients = CLIENTS.locked();
        if clients.len() >= MAX_CLIENTS && !clients.contains_key(ca_file) {
            clients.clear();
        }
        clients.entry(ca_file.clone()).or_default().clone()
    };
    let mut slot = slot.lock_owned().await;
    if let Some(client) = &*slot {
        return Ok(client.clone());
    }
    let files = Files { ca: ca_file.clone(), ..Files::default() };
    // The thread keeps the lock if the probe times out, so a hung file system blocks only one
    // thread.
    let opened = spawn_blocking(move || {
        let warn = |why: &str| tracing::warn!(target: "woodward::runtime::probes::readiness::https", "{why}");
        let client = Reloadable::open(files.all(), warn, move || {
            Tls::open(&files).map(Tls::without_resumption)
        });
        client.inspect(|client| *slot = Some(client.clone()))
    });
    opened.await.map_err(io::Error::other)?.map_err(io::Error::other)
}
