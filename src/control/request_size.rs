//! The limits on the size of an HTTP request, for the control socket and the web console.

use axum::body::{Body, to_bytes};
use axum::extract::Request;
use axum::http::StatusCode;
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};
use http_body_util::LengthLimitError;

use super::server::json;
use crate::util::input::limits::{Exceeded, REQUEST_BODY, REQUEST_HEADERS};
use crate::util::report::Failure;

/// Middleware that refuses an oversized request before any handler sees it.
pub(crate) async fn limit(request: Request, next: Next) -> Response {
    let refuse = |status, why: &dyn std::fmt::Display| {
        json(status, &Failure::usage(format!("cannot accept the request: {why}"))).into_response()
    };
    let (head, body) = request.into_parts();
    let headers = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if let Err(exceeded) = REQUEST_HEADERS.check(headers) {
        return refuse(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, &exceeded);
    }
    let announced = hyper::body::Body::size_hint(&body).lower();
    if let Err(exceeded) = REQUEST_BODY.check(usize::try_from(announced).unwrap_or(usize::MAX)) {
        return refuse(StatusCode::PAYLOAD_TOO_LARGE, &exceeded);
    }
    match to_bytes(body, REQUEST_BODY.max).await.map_err(axum::Error::into_inner) {
        Ok(body) => next.run(Request::from_parts(head, Body::from(body))).await,
        Err(error) if error.is::<LengthLimitError>() => {
            refuse(StatusCode::PAYLOAD_TOO_LARGE, &Exceeded(REQUEST_BODY))
        }
        Err(error) => refuse(StatusCode::BAD_REQUEST, &error),
    }
}
