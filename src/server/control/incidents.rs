//! `GET /v1/incidents`: lists the incidents of a time range. They are computed from the history, on
//! a separate thread.

use woodward_host::os::clock;
use woodward_host::record::analysis::incidents::{
    self, DEFAULT_COUNT, DEFAULT_RANGE, Incidents, Query,
};
use woodward_model::util::report::{Code, Failure};

use super::api::requests;
use super::server::{Call, resolve_recorded};

pub(super) async fn list(
    Call { server, .. }: Call,
    request: requests::Incidents,
) -> Result<Incidents, Failure> {
    let requests::Incidents { paths, since, until, n: count } = request;
    let since =
        since.unwrap_or_else(|| until.unwrap_or_else(clock::wall).saturating_sub(DEFAULT_RANGE));
    if until.is_some_and(|until| until < since) {
        return Err(Failure::usage("cannot list incidents: `since` is later than `until`"));
    }
    let paths = paths
        .iter()
        .map(|path| resolve_recorded(&server.daemon, path))
        .collect::<Result<_, _>>()?;
    let query = Query { paths, since, until, count: count.unwrap_or(DEFAULT_COUNT) };
    let cannot = |why: String| Failure::new(Code::Failed, format!("cannot list incidents: {why}"));
    let runtime = server.daemon.handle();
    let problems = super::problems::open(&server).await;
    let present = incidents::Present { children: server.daemon.states_around(""), problems };
    let found = incidents::of_daemon(runtime.record(), present, query).await;
    found.map_err(|error| cannot(format!("cannot read the history: {error}")))
}
