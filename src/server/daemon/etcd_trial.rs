//! The part of an upgrade's trial run that tries the settings and credentials against etcd.
//!
//! A running daemon keeps its connections, so it notices neither an expired certificate nor a
//! mistyped address. Its successor would lose the lease.

use std::time::Duration;

use woodward_engine::cluster::{Answer, Condition, Key, Name, Transaction, Value, Write};
use woodward_host::settings::Settings;
use woodward_model::plan::{Plan, external};
use woodward_model::util::report::{Code, Failure};

use super::{Args, member, startup};
use crate::cluster::store::etcd::Etcd;
use crate::cluster::store::{Snapshot, Store};
use crate::control::api::requests;
use crate::control::client::{call, if_supported};
use crate::control::cluster::condition::ClusterReport;
use crate::control::places::current_socket;

/// The timeouts of the requests are derived from this, so that they fit into the time of a trial
/// run.
const BEAT: Duration = Duration::from_millis(1500);

/// Fails if the next daemon could not start with these settings, or would lose an etcd that works
/// now.
pub(super) fn check(args: &Args, plans: &[Plan], settings: &Settings) -> Result<(), Failure> {
    let group = plans.iter().find(|plan| plan.failover.is_some());
    let has_provider =
        plans.iter().flat_map(|plan| &plan.workers).any(|it| external::provider(it).is_some());
    if group.is_none() && !has_provider {
        return Ok(());
    }

    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime
        .map_err(|error| Failure::new(Code::TryAgain, format!("cannot try etcd: {error}")))?;
    let result = runtime.block_on(async {
        match group {
            Some(group) => check_member(args, plans, settings, group).await,
            None => check_dependent(args, plans, settings).await,
        }
    });

    // A thread may still be waiting for a name server.
    runtime.shutdown_background();
    result
}

async fn check_member(
    args: &Args,
    plans: &[Plan],
    settings: &Settings,
    group: &Plan,
) -> Result<(), Failure> {
    let (node, etcd, _) = member::open_cluster(plans, settings, group, BEAT)?;
    let socket = current_socket(&args.socket, &args.run);
    let running = running_cluster(call(&socket, requests::Cluster).await)?;
    if running.as_ref().is_some_and(|report| !report.has_etcd()) {
        // An outage must not prevent the upgrade that repairs it.
        return Ok(());
    }

    let snapshot = etcd.read().await.map_err(|error| refusal(error.to_string()))?;
    check_write(&etcd, &node, &snapshot).await?;

    let Some(status) = running.map(|report| report.status) else { return Ok(()) };
    let Some(own) = status.groups.iter().find(|part| part.node.as_ref() == Some(&status.node))
    else {
        return Ok(());
    };
    let key = Key::Epoch(node.clone());
    if *node == *status.node && snapshot.entries.iter().any(|(found, ..)| *found == key) {
        return Ok(());
    }

    let message = format!(
        "cannot keep {} running: these settings name another `node`, `cluster` or etcd, which does not have this node's lease",
        own.group
    );
    Err(Failure::new(Code::Config, message)
        .hint("correct the settings, or restart woodward if the change is intended"))
}

/// Returns the report of the running daemon, without which the trial cannot tell whether the next
/// daemon would keep the lease. A daemon that has lost its socket must still be replaceable.
fn running_cluster(
    answer: Result<ClusterReport, Failure>,
) -> Result<Option<ClusterReport>, Failure> {
    match if_supported(answer) {
        Ok(report) => Ok(report),
        Err(problem) if problem.code == Code::NoDaemon => Ok(None),
        Err(problem) => {
            let message = format!("cannot get the cluster status: {}", problem.message);
            Err(Failure::new(problem.code, message))
        }
    }
}

/// Sends a heartbeat whose condition fails. etcd checks the permission and the quota nevertheless.
async fn check_write(etcd: &Etcd, node: &Name, snapshot: &Snapshot) -> Result<(), Failure> {
    let transaction = Transaction {
        conditions: vec![Condition::At(
            Key::Epoch(node.clone()),
            snapshot.revision + u64::from(u32::MAX),
        )],
        writes: vec![Write::Put(Key::Beat(node.clone()), Value::Beat(0))],
    };
    if etcd.commit(transaction, false).await != Answer::Unknown {
        return Ok(());
    }

    let fault = etcd.members().into_iter().find_map(|member| member.fault);
    Err(refusal(format!(
        "cannot write to etcd: {}",
        fault.as_deref().unwrap_or("it does not respond")
    )))
}

/// A daemon without a lease does not report whether it has etcd, so its settings are tried as well.
async fn check_dependent(args: &Args, plans: &[Plan], settings: &Settings) -> Result<(), Failure> {
    let Err(failure) = read_with(plans, settings).await else { return Ok(()) };

    match startup::previous_settings(args) {
        Some(previous) if read_with(plans, &previous.settings).await.is_ok() => Err(failure),
        _ => Ok(()),
    }
}

async fn read_with(plans: &[Plan], settings: &Settings) -> Result<(), Failure> {
    let (etcd, _) = member::open_directory(settings, plans)?;
    etcd.read().await.map(drop).map_err(|error| refusal(error.to_string()))
}

fn refusal(message: String) -> Failure {
    Failure::new(Code::Config, message)
        .hint("check the `etcd` settings, and the certificates and the password that they name")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lost_query_fails_the_trial_but_a_missing_cluster_or_socket_does_not() {
        let after = |code| running_cluster(Err(Failure::new(code, "why")));
        assert!(matches!(after(Code::Failed), Ok(None)));
        assert!(matches!(after(Code::NoDaemon), Ok(None)));
        assert!(after(Code::TryAgain).is_err_and(|problem| problem.code == Code::TryAgain));
    }
}
