//! `GET /v1/usage?path=`: the resource usage and counters of each child, for monitoring and
//! alerting.

use woodward_host::record::format::is_within;
use woodward_model::util::report::{Code, Failure};
use woodward_model::util::task::spawn_blocking;

use super::api::{ChildUsage, requests};
use super::server::{Call, resolve_one_or_all};

/// Handles the request on a separate thread, because a thousand cgroups mean reading thousands of
/// files.
pub(super) async fn usage(
    Call { server, .. }: Call,
    request: requests::Usage,
) -> Result<Vec<ChildUsage>, Failure> {
    let top = resolve_one_or_all(&server.daemon, &request.path)?;
    let read = move || {
        let view = server.daemon.states();
        let rows = view.rows().filter(|row| is_within(&row.path, &top));
        rows.map(|row| server.daemon.usage(&row)).collect::<Vec<_>>()
    };
    spawn_blocking(read)
        .await
        .map_err(|error| Failure::new(Code::Failed, format!("cannot read resource usage: {error}")))
}
