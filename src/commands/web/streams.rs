//! Adapts streamed responses to the limits of proxies and browsers.
//!
//! A proxy closes a response that is silent for too long, so idle streams are filled with bytes
//! that clients ignore.
//!
//! A browser opens at most six connections to a host, for all its windows together. A page that
//! finds them scarce sends `X-Woodward-Poll`. The console then keeps the stream itself, answers
//! `202` with an ID, and the page collects the bytes with short requests to `/poll/ID`.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use axum::Json;
use axum::body::{Body, Bytes};
use axum::http::{Method, StatusCode, header};
use axum::response::{IntoResponse, Response};
use http_body_util::BodyExt;
use http_body_util::channel::Channel;
use serde_json::json;
use tokio::sync::mpsc::{self, error::TryRecvError};
use tokio::task::{JoinError, JoinHandle};
use tokio::time::{sleep, timeout};
use woodward_model::util::sync::Locked;
use woodward_model::util::task::spawn;

use super::sessions::random_secret;

/// The request header with which a page asks to poll a stream.
pub(super) const POLL_HEADER: &str = "x-woodward-poll";
/// The longest silence in a stream. The page gives up on a connection after three times as long.
const KEEP_ALIVE: Duration = Duration::from_secs(4);
/// A stream is dropped when it has not been polled for this long. Browsers run the timers of a
/// hidden tab once a minute.
const POLL_TIMEOUT: Duration = Duration::from_secs(90);
/// The number of chunks that wait for the next poll, before the source has to wait too.
const MAX_WAITING_CHUNKS: usize = 64;
/// The most streams that one user may poll at a time.
const MAX_STREAMS: usize = 200;

/// Returns the response with filler for its idle times, if it is an event stream or the progress of
/// a command.
pub(super) fn keep_alive(method: &Method, response: Response) -> Response {
    let kind = response.headers().get(header::CONTENT_TYPE).and_then(|kind| kind.to_str().ok());
    // A JSON value may begin with spaces, whereas an empty line would break clients that parse each
    // line.
    let filler: &'static [u8] = match kind {
        Some("text/event-stream") => b":\n\n",
        Some("application/x-ndjson") if method == Method::POST => b" ",
        _ => return response,
    };

    response.map(|mut source| {
        let (mut client, body) = Channel::<Bytes, axum::Error>::new(1);
        spawn(async move {
            let mut is_between_lines = true;
            loop {
                let data = match timeout(KEEP_ALIVE, source.frame()).await {
                    Ok(None) => return,
                    Ok(Some(Err(error))) => return client.abort(error),
                    Ok(Some(Ok(frame))) => {
                        let data = frame.into_data().unwrap_or_default();
                        if let Some(byte) = data.last() {
                            is_between_lines = *byte == b'\n';
                        }
                        data
                    }
                    Err(_) if is_between_lines => Bytes::from_static(filler),
                    Err(_) => continue,
                };
                if client.send_data(data).await.is_err() {
                    return;
                }
            }
        });
        Body::new(body)
    })
}

/// Returns the response of a command. If that takes longer than `timeout`, as with a slow
/// `before_apply`, returns a stream that the response continues. A refusal then becomes the
/// outcome.
pub(super) async fn begin_within(timeout: Duration, mut command: JoinHandle<Response>) -> Response {
    let lost = |_: JoinError| StatusCode::INTERNAL_SERVER_ERROR.into_response();
    if let Ok(response) = tokio::time::timeout(timeout, &mut command).await {
        return response.unwrap_or_else(lost);
    }
    let (mut client, body) = Channel::<Bytes, axum::Error>::new(1);
    spawn(async move {
        let response = command.await.unwrap_or_else(lost);
        let status = response.status();
        let mut source = response.into_body();
        if !status.is_success() {
            let text = axum::body::to_bytes(source, usize::MAX).await.unwrap_or_default();
            let Ok(problem) = serde_json::from_slice::<serde_json::Value>(&text) else { return };
            let step = json!({ "what": "outcome", "path": "", "row": null, "problem": problem, "lines": [] });
            source = Body::from(format!("{step}\n"));
        }
        while let Some(Ok(frame)) = source.frame().await {
            if client.send(frame).await.is_err() {
                return;
            }
        }
    });
    ([(header::CONTENT_TYPE, "application/x-ndjson")], Body::new(body)).into_response()
}

/// The streams that pages poll, by ID.
#[derive(Default)]
pub(super) struct PolledStreams(Mutex<HashMap<String, Polled>>);

struct Polled {
    user: String,
    chunks: mpsc::Receiver<Bytes>,
    was_polled: bool,
}

impl PolledStreams {
    /// Returns whether `user` may open another stream.
    pub(super) fn has_room(&self, user: &str) -> bool {
        self.0.locked().values().filter(|stream| stream.user == user).count() < MAX_STREAMS
    }

    /// Keeps the body of a response for `user`, and returns the response that names it.
    pub(super) fn open(self: &Arc<Self>, user: String, mut source: Body) -> Response {
        let id = random_secret();
        let (sender, chunks) = mpsc::channel(MAX_WAITING_CHUNKS);
        self.0.locked().insert(id.clone(), Polled { user, chunks, was_polled: false });
        spawn(async move {
            let copy = async {
                while let Some(Ok(frame)) = source.frame().await {
                    // A send error is also noticed by `closed`.
                    let _ = sender.send(frame.into_data().unwrap_or_default()).await;
                }
            };
            tokio::select! { biased; () = sender.closed() => {}, () = copy => {} }
        });
        spawn(self.clone().expire(id.clone()));
        (StatusCode::ACCEPTED, Json(json!({ "poll": id }))).into_response()
    }

    async fn expire(self: Arc<Self>, id: String) {
        loop {
            sleep(POLL_TIMEOUT).await;
            let mut all = self.0.locked();
            let Some(stream) = all.get_mut(&id) else { return };
            if !stream.was_polled {
                all.remove(&id);
                return;
            }
            stream.was_polled = false;
        }
    }

    /// Returns the bytes that have arrived since the last call, or `None` after the end of the
    /// stream.
    pub(super) fn poll(&self, user: &str, id: &str) -> Option<Vec<u8>> {
        let mut all = self.0.locked();
        let stream = all.get_mut(id).filter(|stream| stream.user == user)?;
        stream.was_polled = true;
        let mut bytes = Vec::new();
        loop {
            match stream.chunks.try_recv() {
                Ok(chunk) => bytes.extend_from_slice(&chunk),
                Err(TryRecvError::Disconnected) if bytes.is_empty() => break,
                Err(_) => return Some(bytes),
            }
        }
        all.remove(id);
        None
    }

    /// Ends a stream that the page no longer needs.
    pub(super) fn close(&self, user: &str, id: &str) {
        self.0.locked().retain(|own, stream| own != id || stream.user != user);
    }
}
