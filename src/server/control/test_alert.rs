//! `POST /v1/test-alert`: sends a test alert through every channel of this daemon.
//! `GET /v1/alerts`: the state of those channels.

use woodward_model::util::report::Failure;

use super::api::requests;
use super::server::Call;
use crate::alert::{ChannelStatus, TestResult};

pub(super) async fn send(
    Call { server, peer, .. }: Call,
    _: requests::TestAlert,
) -> Result<Vec<TestResult>, Failure> {
    Ok(server.alert_tester.run(&peer.name()).await)
}

pub(super) async fn channels(
    Call { server, .. }: Call,
    _: requests::Alerts,
) -> Result<Vec<ChannelStatus>, Failure> {
    Ok(server.alert_tester.channels())
}
