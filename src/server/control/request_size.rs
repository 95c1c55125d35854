//! The limits on the size of an HTTP request, for the control socket and the web console.

use std::error::Error;
use std::fmt::Display;

use bytes::Bytes;
use http::{Request, StatusCode};
use http_body_util::{BodyExt, LengthLimitError, Limited};
use hyper::body::Body;
use woodward_model::util::input::limits::{Exceeded, REQUEST_BODY, REQUEST_HEADERS};
use woodward_model::util::report::Failure;

use super::server::{Response, json};

/// Reads a request with its whole body. The error is the response that refuses it.
pub async fn read_within_limits<B>(request: Request<B>) -> Result<Request<Bytes>, Response>
where
    B: Body<Error: Error + Send + Sync + 'static>,
{
    let (head, body) = request.into_parts();
    let headers = head.headers.iter().map(|(name, value)| name.as_str().len() + value.len()).sum();
    if let Err(exceeded) = REQUEST_HEADERS.check(headers) {
        return Err(refusal(StatusCode::REQUEST_HEADER_FIELDS_TOO_LARGE, &exceeded));
    }
    let announced = usize::try_from(body.size_hint().lower()).unwrap_or(usize::MAX);
    if let Err(exceeded) = REQUEST_BODY.check(announced) {
        return Err(refusal(StatusCode::PAYLOAD_TOO_LARGE, &exceeded));
    }

    match Limited::new(body, REQUEST_BODY.max).collect().await {
        Ok(body) => Ok(Request::from_parts(head, body.to_bytes())),
        Err(error) if error.is::<LengthLimitError>() => {
            Err(refusal(StatusCode::PAYLOAD_TOO_LARGE, &Exceeded(REQUEST_BODY)))
        }
        Err(error) => Err(refusal(StatusCode::BAD_REQUEST, &error)),
    }
}

fn refusal(status: StatusCode, why: &dyn Display) -> Response {
    json(status, &Failure::usage(format!("cannot accept the request: {why}")))
}
