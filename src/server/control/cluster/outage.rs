//! The answers that differ while this node, or the owner of a group, has lost etcd.

use std::time::Duration;

use tokio::time::{sleep, timeout};
use woodward_engine::cluster::failsafe::Status;
use woodward_engine::cluster::register::Phase;
use woodward_engine::cluster::{Name, Request, View};
use woodward_host::record::analysis::condition::Report;
use woodward_model::util::report::{Code, Failure};

use super::TIMEOUT;
use super::condition::in_failsafe_mode;
use super::status::Foretold;
use crate::cluster::Handle;
use crate::cluster::lookup::{is_in_phase, node_of};

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Returns each group that rests on promises, with its owner.
fn promised_groups(handle: &Handle) -> Vec<(Name, Name)> {
    let view = handle.view();
    let statuses = handle.failsafe();
    let active = statuses.iter().filter(|(_, status)| *status == Status::Active);

    active
        .filter_map(|(group, _)| Some((group.clone(), view.register.owner(group)?.1.node.clone()?)))
        .filter(|(_, owner)| *owner != view.me || handle.is_cut_off())
        .collect()
}

fn is_retained(view: &View, group: &Name) -> bool {
    node_of(view, group).is_some() && is_in_phase(view, group, Phase::Stopped)
}

/// Returns why a request cannot be carried out for lack of etcd, and a hint.
fn obstacle(handle: &Handle, request: &Request) -> Option<(String, String)> {
    let me = handle.node();
    let view = handle.view();

    if let Request::Start { group } = request
        && is_retained(&view, group)
        && node_of(&view, group) == Some(me)
    {
        return None;
    }

    for (group, owner) in promised_groups(handle) {
        let hint = match request {
            Request::Start { group: asked } if *asked == group => {
                format!("run woodward start {group} on {owner}")
            }
            Request::Stop { group: asked, .. } if *asked == group => {
                format!("run woodward stop {group} on {owner}")
            }
            Request::Move { group: asked, .. } if *asked == group => how_to_move(handle, &owner),
            Request::Drain { node, .. } if *node == owner => how_to_move(handle, &owner),
            _ => continue,
        };
        return Some((
            format!("{owner} cannot reach etcd, and keeps {group} in failsafe mode"),
            hint,
        ));
    }

    // Without a lease, the engine itself refuses. With one, it would judge the request by outdated
    // heartbeats.
    if handle.is_cut_off() && view.term.is_some() {
        let hint = "repair etcd, or use a node that can reach it";
        return Some((format!("etcd does not respond to {me}"), hint.to_owned()));
    }
    None
}

fn how_to_move(handle: &Handle, owner: &str) -> String {
    let condition =
        if handle.is_cut_off() { "if a standby can reach etcd, it" } else { "a standby" };
    format!(
        "repair etcd or the link to it; {condition} also takes over after woodward shutdown on {owner}"
    )
}

/// Fails if an outage keeps a request from taking effect. It waits for the end of a short one.
pub(in crate::control) async fn check(
    handle: &Handle,
    request: &Request,
    action: &str,
) -> Result<(), Failure> {
    let cleared = async {
        while obstacle(handle, request).is_some() {
            sleep(POLL_INTERVAL).await;
        }
    };

    if timeout(TIMEOUT / 2, cleared).await.is_ok() {
        return Ok(());
    }
    match obstacle(handle, request) {
        Some((why, hint)) => {
            Err(Failure::new(Code::Failed, format!("cannot {action}: {why}")).hint(hint))
        }
        None => Ok(()),
    }
}

/// Predicts what happens if the `dead` nodes fail. An owner that needs a promise of one of them
/// loses its lease.
pub(super) fn foresee(handle: &Handle, dead: &[Name]) -> Result<Vec<Foretold>, Failure> {
    let view = handle.view();
    let me = &view.me;
    let promised = promised_groups(handle);

    let needs = |group: &Name, node: &Name| {
        view.groups.iter().any(|it| it.name == *group && it.nodes.contains(node))
    };
    let missing_standby = |owner: &Name| {
        if dead.contains(owner) {
            return None;
        }
        let is_needed =
            |node: &&Name| promised.iter().any(|(group, of)| of == owner && needs(group, node));
        dead.iter().find(is_needed)
    };
    let mut failing = dead.to_vec();
    for (_, owner) in &promised {
        if missing_standby(owner).is_some() {
            failing.push(owner.clone());
        }
    }

    let mut foreseen = view.foresee(&failing);
    if handle.is_cut_off() && view.pause.is_none() && (promised.is_empty() || foreseen.is_empty()) {
        let error = format!("cannot predict the outcome: {me} cannot reach etcd");
        return Err(Failure::new(Code::TryAgain, error)
            .hint("repair etcd, or use a node that can reach it"));
    }

    for one in &mut foreseen {
        if is_retained(&view, &one.group) {
            one.to = Err("an operator has stopped it".to_owned());
        } else if handle.is_cut_off() {
            one.to = Err(format!("a takeover needs etcd, which {me} cannot reach"));
        }
        let Err(why) = &mut one.to else { continue };

        if let Some(standby) = missing_standby(&one.from) {
            *why =
                format!("in failsafe mode, {} loses its lease without {standby}; {why}", one.from);
        }
        one.order = 0;
        one.predicted = None;
    }

    Ok(foreseen.iter().map(|one| Foretold::of(&view, one)).collect())
}

/// Returns the status rows in which the groups that run here in failsafe mode are degraded, or
/// `None` if there are no such groups.
pub(in crate::control) fn degraded_rows(
    handle: &Handle,
    report: impl FnOnce() -> Report,
) -> Option<Report> {
    let mut groups = promised_groups(handle);
    groups.retain(|(_, owner)| owner == handle.node());
    if groups.is_empty() {
        return None;
    }

    let mut report = report();
    for (group, _) in &groups {
        report.overrule_healthy(group, in_failsafe_mode(handle.node()));
    }

    Some(report)
}
