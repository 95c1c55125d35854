//! Serves HTTP/1 on a connection. Every server goes through [`serve`], so that hyper's server is
//! compiled once, and not for each type of stream, handler and body.

use std::convert::Infallible;
use std::error::Error;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use http::{Request, Response};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::{Frame, Incoming, SizeHint};
use hyper::server::conn::http1::Builder;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use tokio::sync::mpsc;
use woodward_model::util::task::{Boxed, boxed};

use super::Stream;

/// The body of a response.
pub enum Body {
    Complete(Full<Bytes>),
    /// Everything that the channel delivers. It is closed when the client disconnects.
    Stream(mpsc::Receiver<Bytes>),
}

impl From<Vec<u8>> for Body {
    fn from(bytes: Vec<u8>) -> Body {
        Body::Complete(bytes.into())
    }
}

impl hyper::body::Body for Body {
    type Data = Bytes;
    type Error = Infallible;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Infallible>>> {
        match self.get_mut() {
            Body::Complete(bytes) => Pin::new(bytes).poll_frame(context),
            Body::Stream(receiver) => {
                let received = ready!(receiver.poll_recv(context));
                Poll::Ready(received.map(|bytes| Ok(Frame::data(bytes))))
            }
        }
    }

    fn is_end_stream(&self) -> bool {
        matches!(self, Body::Complete(bytes) if bytes.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        match self {
            Body::Complete(bytes) => bytes.size_hint(),
            Body::Stream(_) => SizeHint::default(),
        }
    }
}

/// Returns the options of a connection that carries one request. Its client may close the sending
/// side before the response arrives.
pub fn one_request() -> Builder {
    let mut options = Builder::new();
    options.keep_alive(false).half_close(true).auto_date_header(false);
    options
}

/// Returns a future that answers the requests on `stream` until the connection is closed or
/// upgraded.
pub fn serve<F, B>(
    stream: impl Stream + 'static,
    options: &Builder,
    answer: impl Fn(Request<Incoming>) -> F + Send + 'static,
) -> Boxed<()>
where
    F: Future<Output = Response<B>> + Send + 'static,
    B: hyper::body::Body<Data = Bytes, Error: Error + Send + Sync> + Send + 'static,
{
    let handler = move |request| {
        let response = answer(request);
        boxed(async move {
            Ok(response.await.map(|body| body.map_err(io::Error::other).boxed_unsync()))
        })
    };
    serve_boxed(Box::new(stream), options, Box::new(handler))
}

type BoxedResponse = Boxed<Result<Response<UnsyncBoxBody<Bytes, io::Error>>, Infallible>>;

fn serve_boxed(
    stream: Box<dyn Stream>,
    options: &Builder,
    handler: Box<dyn Fn(Request<Incoming>) -> BoxedResponse + Send>,
) -> Boxed<()> {
    let connection = options.serve_connection(TokioIo::new(stream), service_fn(handler));
    let connection = boxed(connection.with_upgrades());
    boxed(async move {
        // A failed connection concerns only its client.
        let _ = connection.await;
    })
}
