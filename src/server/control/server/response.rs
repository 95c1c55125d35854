//! Builds the responses of the control API.

use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use serde::Serialize;
use tokio::sync::mpsc;
use tokio::task::JoinError;
use woodward_host::net::server::Body;
use woodward_model::util::report::{Code, Failure};

pub type Response = http::Response<Body>;

/// The number of batches that a follower may fall behind before its task waits.
const MAX_PENDING_BATCHES: usize = 4;

fn response(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response.headers_mut().insert(header::CONTENT_TYPE, HeaderValue::from_static(content_type));
    response
}

/// Returns a JSON response. It ends with a newline, so that the output of `curl` looks right in a
/// terminal.
pub(in crate::control) fn json<T: Serialize + ?Sized>(status: StatusCode, body: &T) -> Response {
    match serde_json::to_vec(body) {
        Ok(text) => raw_json(status, text),
        Err(error) => {
            let text = error.to_string().into_bytes();
            response(
                StatusCode::INTERNAL_SERVER_ERROR,
                "text/plain; charset=utf-8",
                Body::from(text),
            )
        }
    }
}

/// Like [`json`], for a body that is already serialized.
pub(in crate::control) fn raw_json(status: StatusCode, mut text: Vec<u8>) -> Response {
    text.push(b'\n');
    response(status, "application/json", Body::from(text))
}

/// Returns a streaming response of JSON lines, and the channel that feeds its body.
pub fn json_lines_response() -> (mpsc::Sender<Bytes>, Response) {
    let (sender, receiver) = mpsc::channel(MAX_PENDING_BATCHES);
    (sender, response(StatusCode::OK, "application/x-ndjson", Body::Stream(receiver)))
}

/// Returns the response for a request that has failed.
pub fn problem_response(problem: &Failure) -> Response {
    let status = match problem.code {
        Code::Usage if problem.paths.is_empty() => StatusCode::BAD_REQUEST,
        Code::Usage => StatusCode::CONFLICT,
        Code::TryAgain => StatusCode::SERVICE_UNAVAILABLE,
        Code::NotPermitted => StatusCode::FORBIDDEN,
        _ => StatusCode::UNPROCESSABLE_ENTITY,
    };
    json(status, problem)
}

/// Logs that a handler has panicked, and returns the response for its request.
pub(in crate::control) fn internal_error(error: &JoinError) -> Response {
    tracing::error!(target: "woodward::control::server::response", %error, "internal error while handling a request");
    let problem =
        Failure::new(Code::Failed, "cannot handle the request: internal error in woodward")
            .hint("please report this bug, with the daemon's standard error");
    json(StatusCode::INTERNAL_SERVER_ERROR, &problem)
}
