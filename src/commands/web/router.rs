//! Connects a router of axum to the HTTP server.

use axum::Router;
use axum::extract::ConnectInfo;
use hyper::server::conn::http1::Builder;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use woodward_host::net::Stream;
use woodward_host::net::server::serve;
use woodward_model::util::task::spawn;

/// Answers the requests on `stream` in a task of its own. Handlers can extract `client` as
/// [`ConnectInfo`].
pub(crate) fn serve_client<C>(stream: impl Stream + 'static, client: C, router: &Router)
where
    C: Clone + Send + Sync + 'static,
{
    let router = TowerToHyperService::new(router.clone());
    spawn(serve(stream, &Builder::new(), move |mut request| {
        request.extensions_mut().insert(ConnectInfo(client.clone()));
        let response = router.call(request);
        async move {
            let Ok(response) = response.await;
            response
        }
    }));
}
