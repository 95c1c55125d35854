//! `/v1/cluster`: the cluster status as this node sees it, and operator commands that are written
//! to the cluster state.
//!
//! A command is answered once it is stored in the cluster state and this node has seen it there.
//! The affected nodes act when their watches report it, and the result appears in later status
//! responses.

pub mod condition;
pub(super) mod outage;
mod preview;
pub mod status;

use std::time::Duration;

use woodward_engine::cluster::register::Order;
use woodward_engine::cluster::{Name, Request};
use woodward_host::os::clock;
use woodward_host::record::Who;
use woodward_host::record::events::fact::FactLine;
use woodward_host::record::events::kinds::EventKind;
use woodward_host::record::events::steady::steady;
use woodward_model::util::report::{Code, Failure};

use super::api::requests;
use super::api::requests::ClusterVerb;
use super::server::{Call, ServerState};
use crate::cluster::Handle;
use crate::cluster::fence_checks::FenceCheck;
use crate::cluster::survival::Evidence;
use condition::ClusterReport;
use status::{ClusterStatus, Foretold};

/// How long to wait for a command to be stored. It may still take effect after the timeout.
pub(super) const TIMEOUT: Duration = Duration::from_secs(4);

pub(super) async fn show(
    Call { server, .. }: Call,
    _: requests::Cluster,
) -> Result<ClusterReport, Failure> {
    let handle = cluster_handle(&server)?;
    handle.await_first_join().await;
    handle.refresh().await;
    let cluster_status = ClusterStatus::of(
        &handle.view(),
        &server.cluster_name(),
        handle.members(),
        clock::boottime(),
        clock::wall(),
    );
    let cluster_status = ClusterStatus { agents: handle.looks(), ..cluster_status };
    let report = ClusterReport::assess(cluster_status, |group| {
        handle
            .link_trouble(group)
            .or_else(|| handle.trouble(group))
            .or_else(|| condition::failed_cleanup(&handle.view().register, group))
    });
    let assessments = Evidence { view: &handle.view(), etcd: &handle.etcd_state() }.assess();
    let report = report.with_failsafe(&handle.failsafe()).with_survival(&assessments);
    let report = report.with_starts(|group| handle.start(group));
    Ok(if handle.is_cut_off() { report.without_etcd() } else { report })
}

pub(super) async fn test_fence_agents(
    Call { server, .. }: Call,
    request: requests::TestFenceAgents,
) -> Result<Vec<FenceCheck>, Failure> {
    Ok(cluster_handle(&server)?.look(&request.node).await)
}

pub(super) async fn record(
    Call { server, .. }: Call,
    _: requests::ClusterRecord,
) -> Result<Vec<FactLine>, Failure> {
    let mut facts = steady(server.daemon.history().await);
    facts.retain(|fact| {
        fact.is_of_group()
            || matches!(
                fact.event_kind(),
                EventKind::ClusterJoined
                    | EventKind::TermOver
                    | EventKind::NodeDead
                    | EventKind::DaemonStarted
                    | EventKind::Started
            )
    });
    Ok(facts)
}

pub(super) async fn preview(
    Call { server, .. }: Call,
    request: requests::Foresee,
) -> Result<Vec<Foretold>, Failure> {
    let handle = cluster_handle(&server)?;
    handle.refresh().await;
    let view = handle.view();
    let dead: Vec<Name> = request.dead.iter().map(|node| Name::from(node.as_str())).collect();
    let known = |node: &Name| {
        view.register.member(node).is_some()
            || view.groups.iter().any(|group| group.nodes.contains(node))
    };
    if let Some(stranger) = dead.iter().find(|node| !known(node)) {
        let error =
            format!("cannot predict the failure of {stranger}: there is no node with that name");
        return Err(Failure::usage(error).hint("woodward cluster status"));
    }
    let placed = outage::foresee(&handle, &dead)?;
    Ok(preview::with_obstacles(&handle, &dead, placed))
}

pub(super) async fn handle_command(
    Call { server, peer, .. }: Call,
    command: requests::ClusterCommand,
) -> Result<(), Failure> {
    let handle = cluster_handle(&server)?;
    let requests::ClusterCommand { verb, group, node, on, lasts, now, requester } = command;
    let group = group.as_deref().map(Name::from);
    let node = node.as_deref().map(Name::from);
    let Who { by, text } = peer.requester(requester);
    let order = Order { by, text };
    let order = if now { crate::cluster::deferral::hurried(order) } else { order };

    let missing =
        |what: &str| Failure::usage(format!("cannot {verb}: `{what}=` is missing in the query"));
    let group = || group.clone().ok_or_else(|| missing("group"));
    let named = || node.clone().ok_or_else(|| missing("node"));
    let (request, what) = match verb {
        ClusterVerb::Move => (Request::Move { group: group()?, to: node.clone(), order }, group()?),
        ClusterVerb::Drain => (Request::Drain { node: named()?, order }, named()?),
        ClusterVerb::Undrain => (Request::Undrain { node: named()? }, named()?),
        ClusterVerb::Maintenance => {
            (Request::Maintain { on, order }, Name::from(if on { "on" } else { "off" }))
        }
        ClusterVerb::Forgive => {
            (Request::Forgive { group: group()?, node: node.clone() }, group()?)
        }
        ClusterVerb::Stop => (Request::Stop { group: group()?, order }, group()?),
        ClusterVerb::Start => (Request::Start { group: group()? }, group()?),
        ClusterVerb::Confirm => (Request::Confirm { node: named()?, order }, named()?),
        ClusterVerb::Remove => (Request::Remove { node: named()? }, named()?),
        ClusterVerb::Restored => (Request::Restored, Name::from("etcd")),
        ClusterVerb::Pause => match lasts {
            Some(lasts) => (Request::Pause { lasts, order }, Name::from("the cluster")),
            None => {
                return Err(Failure::usage(
                    "cannot pause: `lasts=` must be a number of milliseconds",
                ));
            }
        },
    };

    let verb = if verb == ClusterVerb::Restored { ClusterVerb::Confirm } else { verb };
    outage::check(&handle, &request, &format!("{verb} {what}")).await?;

    let submit = async {
        // The request is checked against the view, which may concern nodes that this node does not
        // watch.
        handle.refresh().await;
        handle.request(request).await
    };
    match tokio::time::timeout(TIMEOUT, submit).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(why)) => {
            let problem = Failure::new(Code::Failed, format!("cannot {verb} {what}: {why}"));
            Err(problem.hint("woodward cluster status"))
        }
        Err(_) => {
            let error = format!(
                "cannot {verb} {what} yet: etcd does not respond; the request may still take effect"
            );
            Err(Failure::new(Code::TryAgain, error).hint("woodward cluster status"))
        }
    }
}

fn cluster_handle(server: &ServerState) -> Result<Handle, Failure> {
    server.cluster.clone().ok_or_else(|| {
        Failure::usage("cannot run cluster commands: this node is not part of a cluster").hint(
            format!(
                "add a [failover] table to a tree and set `etcd` in {}",
                woodward_host::settings::file_to_edit()
            ),
        )
    })
}
