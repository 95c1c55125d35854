//! Checks that a new daemon has kept the lease and the groups of the daemon that it replaces.

use std::time::Duration;

use woodward_model::util::report::{Code, Failure, print_stderr};
use woodward_server::control::api::requests;
use woodward_server::control::client::{Client, Endpoint};
use woodward_server::control::cluster::condition::ClusterReport;

use super::act::POLL_INTERVAL;
use super::standby::cluster_report;
use super::survival::warn_if_worse;
use crate::operations::wait::attempts;

/// How long a node that had no etcd before is given to find it.
const RECOVERY_TIME: Duration = Duration::from_secs(5);

/// A node's place in its cluster before an upgrade.
pub(crate) struct Membership(ClusterReport);

impl Membership {
    /// Returns `None` if the daemon is not in a cluster.
    pub fn of(client: &Client, endpoint: &Endpoint) -> Option<Membership> {
        cluster_report(client, endpoint).map(Membership)
    }

    /// Waits until etcd has confirmed a heartbeat of the new daemon. That is required only of a
    /// node that had a connection before, so that an outage does not prevent upgrades.
    pub fn await_heartbeat(
        &self,
        client: &Client,
        endpoint: &Endpoint,
        within: Duration,
    ) -> Result<(), Failure> {
        let node = &self.0.status.node;
        let was_connected = self.0.has_etcd();
        let within = if was_connected { within } else { within.min(RECOVERY_TIME) };

        let mut last: Option<ClusterReport> = None;
        for () in attempts(POLL_INTERVAL, within) {
            if let Ok(report) = client.call(endpoint, requests::Cluster) {
                if was_connected {
                    self.check_groups(&report)?;
                }
                if last.as_ref().is_some_and(|last| has_renewed(last, &report)) {
                    warn_if_worse(&self.0, || cluster_report(client, endpoint));
                    return Ok(());
                }
                last = Some(report);
            }
        }

        let fault =
            last.iter().flat_map(|report| &report.status.store).find_map(|it| it.fault.as_deref());
        let why = format!(
            "etcd has confirmed no heartbeat of {node}: {}",
            fault.unwrap_or("it does not respond")
        );
        if !was_connected {
            print_stderr(format_args!("warning: as before the upgrade, {why}"));
            return Ok(());
        }
        Err(failure(&why))
    }

    fn check_groups(&self, now: &ClusterReport) -> Result<(), Failure> {
        let before = &self.0.status;
        let term = |report: &ClusterReport| report.status.term.map(|term| term.number);
        let own = before
            .groups
            .iter()
            .find(|part| part.node.as_ref() == Some(&before.node) && before.is_up(part));

        if let Some(part) = own
            && term(now) != term(&self.0)
        {
            return Err(failure(&format!(
                "{} has lost its lease, which killed {}",
                before.node, part.group
            )));
        }
        Ok(())
    }
}

/// Returns whether a heartbeat was confirmed between two reports. A lease does not grow during a
/// pause.
fn has_renewed(earlier: &ClusterReport, later: &ClusterReport) -> bool {
    let left = |report: &ClusterReport| report.status.term.map(|term| term.left);
    let is_paused = later.status.pause.is_some() && later.status.revision > earlier.status.revision;

    !later.is_cut_off && (left(later) > left(earlier) || is_paused)
}

fn failure(why: &str) -> Failure {
    Failure::new(Code::Failed, format!("cannot upgrade: the new daemon is running, but {why}"))
        .hint("find the cause with woodward cluster status, fix it, and run woodward upgrade again")
}
