//! The occasional queries about a member itself. Their failures do not count against the member,
//! because etcd may allow them only to administrators.

use std::sync::Arc;
use std::time::Duration;

use hyper::body::Bytes;
use hyper::{Method, StatusCode};
use serde_json::Value as Json;
use tokio::net::TcpStream;
use tokio::time::{Instant, timeout_at};
use woodward_host::net::http;
use woodward_model::util::sync::Locked;

use super::{Member, Pool};
use crate::cluster::store::etcd::fault::MemberFault;
use crate::cluster::store::etcd::gateway::{STATUS, Unchecked};

/// How long the quota is used before it is read again. Only the metrics show it, and they are
/// costly.
const QUOTA_LASTS: Duration = Duration::from_secs(300);

impl Member {
    /// Sends a request that has no parameters.
    pub(in super::super) async fn query(
        self: &Arc<Self>,
        path: &str,
        until: Instant,
    ) -> Result<Unchecked<Json>, MemberFault> {
        let pool = if self.common.cluster().is_some() { Pool::General } else { Pool::OneShot };
        self.request_with_login(pool, path, "{}".into(), until).await
    }

    /// Returns the size of the member's database and its quota. `size` is the size from the
    /// member's status.
    pub(in super::super) async fn size_and_quota(
        self: &Arc<Self>,
        size: Option<u64>,
        until: Instant,
    ) -> (Option<u64>, Option<u64>) {
        let known = self.state.locked().quota;
        // A quota that is half used is read each time, so that raising it ends the problem at once.
        let is_current = |(quota, read): &(u64, Instant)| {
            read.elapsed() < QUOTA_LASTS && size.is_some_and(|size| size < quota / 2)
        };
        if let Some((quota, _)) = known.filter(is_current) {
            return (size, Some(quota));
        }

        let metrics =
            timeout_at(until, self.metrics(until)).await.ok().flatten().unwrap_or_default();
        let metrics = String::from_utf8_lossy(&metrics);
        let gauge = |name: &str| {
            let value =
                metrics.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(' '))?;
            value.parse::<f64>().ok().map(|value| value as u64)
        };

        // A negative quota, which means that there is none, becomes 0.
        let quota =
            gauge("etcd_server_quota_backend_bytes").map(|it| if it == 0 { u64::MAX } else { it });
        let quota = quota.map(|quota| (quota, Instant::now())).or(known);
        self.state.locked().quota = quota;
        (size.or_else(|| gauge("etcd_mvcc_db_total_size_in_bytes")), quota.map(|(quota, _)| quota))
    }

    async fn metrics(self: &Arc<Self>, until: Instant) -> Option<Bytes> {
        let mut connection = self.connect_verified(Pool::OneShot, until).await.ok()?;
        let response =
            connection.request(Method::GET, &self.place, "/metrics", &[], Bytes::new()).await;
        let response = response.ok().filter(|response| response.status() == StatusCode::OK)?;

        http::whole(response.into_body()).await.ok()
    }

    /// Returns when the certificate that the member shows now expires, in milliseconds since 1970.
    pub(in super::super) async fn certificate_expiry(&self, until: Instant) -> Option<u64> {
        if !self.place.secure {
            return None;
        }

        let tls = self.common.credentials.tls()?;
        let address = *self.state.locked().addresses.first()?;
        let handshake = async {
            tls.server_expiry(&self.place.host, TcpStream::connect(address).await.ok()?).await
        };

        timeout_at(until, handshake).await.ok()?
    }

    /// Returns the host name or IP address from the settings.
    pub(in super::super) fn host(&self) -> &str {
        &self.place.host
    }

    /// Returns whether the member's host has neither accepted nor refused the last connection.
    pub(in super::super) fn is_host_silent(&self) -> bool {
        self.state.locked().is_host_silent
    }

    /// Returns whether the member has refused to list the members.
    pub(in super::super) fn hides_members(&self) -> bool {
        self.state.locked().hides_members
    }

    pub(in super::super) fn set_hides_members(&self, hides: bool) {
        self.state.locked().hides_members = hides;
    }

    /// Records a fault that only the comparison with other members has shown.
    pub(in super::super) fn note_fault(&self, fault: &MemberFault) {
        self.record_result(STATUS, Some(fault));
    }
}
