//! Serves HTTP/1.1 on a connection. Every server goes through this function, so that hyper's server
//! is compiled once, and not for each type of listener.

use axum::Router;
use axum::extract::ConnectInfo;
use http::{Extensions, Request};
use hyper::body::Incoming;
use hyper::server::conn::http1::Builder;
use hyper::service::{Service, service_fn};
use hyper_util::rt::TokioIo;
use hyper_util::service::TowerToHyperService;

use super::http::Stream;
use crate::util::task::spawn;

/// Answers the requests on `stream` in a task of its own. Handlers can extract `client` as
/// [`ConnectInfo`].
pub(crate) fn serve_client<C>(stream: impl Stream + 'static, client: C, router: &Router)
where
    C: Clone + Send + Sync + 'static,
{
    let mut extensions = Extensions::new();
    extensions.insert(ConnectInfo(client));
    serve(Box::new(stream), extensions, router.clone());
}

fn serve(stream: Box<dyn Stream>, extensions: Extensions, router: Router) {
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().extend(extensions.clone());
        router.call(request)
    });

    spawn(async move {
        // A failed connection concerns only its client.
        let _ =
            Builder::new().serve_connection(TokioIo::new(stream), service).with_upgrades().await;
    });
}
