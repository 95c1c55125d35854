//! Reuses connections for queries, because most commands send several to the same daemon.
//!
//! Only GET requests are sent here. A request on a reused connection may have to be repeated, and
//! one that changes something must never be sent twice.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use http::Method;
use serde::de::DeserializeOwned;
use woodward_model::util::report::Failure;
use woodward_model::util::sync::Locked;

use super::request::{
    RequestError, TIMEOUT, check_length, connect, parse, read_body, send_on, within,
};
use crate::control::transport::Connection;

/// The idle connections of a client, at most one for each socket. Clones share them.
#[derive(Clone, Default)]
pub struct Connections {
    idle: Arc<Mutex<BTreeMap<PathBuf, Idle>>>,
}

struct Idle {
    connection: Connection,
    /// The device and inode of the socket file when the connection was opened.
    file: Option<(u64, u64)>,
}

impl Connections {
    /// Sends a query to the daemon at `socket` and parses the response.
    #[cfg(feature = "full")]
    pub async fn call<T: DeserializeOwned>(
        &self,
        socket: &Path,
        query: impl super::IntoRoute<Output = T>,
    ) -> Result<T, Failure> {
        self.get(socket, &query.into_route().uri).await
    }

    /// Like [`Connections::call`], for an encoded GET request.
    pub(super) async fn get<T: DeserializeOwned>(
        &self,
        socket: &Path,
        uri: &str,
    ) -> Result<T, Failure> {
        let body = self.fetch(socket, uri).await;
        body.and_then(|body| parse(&body)).map_err(|error| error.into_problem(socket))
    }

    /// Sends a GET request and returns the body of the response.
    pub(super) async fn fetch(&self, socket: &Path, uri: &str) -> Result<Vec<u8>, RequestError> {
        check_length(uri)?;
        within(TIMEOUT, socket, self.exchange(socket, uri)).await
    }

    /// Closes the idle connections, so that they do not count toward the daemon's limits.
    pub(super) fn close(&self) {
        self.idle.locked().clear();
    }

    async fn exchange(&self, socket: &Path, uri: &str) -> Result<Vec<u8>, RequestError> {
        // A daemon may keep its connections open after another one has taken over the path.
        let file = std::fs::metadata(socket).ok().map(|file| (file.dev(), file.ino()));
        let idle = self.idle.locked().remove(socket).filter(|idle| idle.file == file);

        let mut was_disconnected = false;
        if let Some(mut idle) = idle
            && idle.connection.is_open().await
        {
            match self.query_and_keep(idle, socket, uri).await {
                // The other end may have closed the connection while it was idle.
                Err(RequestError::Disconnected) => was_disconnected = true,
                result => return result,
            }
        }

        match connect(socket).await {
            Ok(connection) => self.query_and_keep(Idle { connection, file }, socket, uri).await,
            // The daemon has just died, and its keeper may be starting the next one.
            Err(_) if was_disconnected => Err(RequestError::Disconnected),
            Err(error) => Err(error),
        }
    }

    /// Sends the request, and keeps the connection if the response was read completely.
    async fn query_and_keep(
        &self,
        mut idle: Idle,
        socket: &Path,
        uri: &str,
    ) -> Result<Vec<u8>, RequestError> {
        let result = match send_on(&mut idle.connection, Method::GET, uri).await {
            Ok(response) => read_body(response).await,
            Err(error) => Err(error),
        };
        if matches!(result, Ok(_) | Err(RequestError::Refused(_))) {
            self.idle.locked().insert(socket.to_owned(), idle);
        }
        result
    }
}
