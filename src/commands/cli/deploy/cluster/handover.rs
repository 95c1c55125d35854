//! Follows a move, drain or stop of failover groups, which may wait a long time for busy services.

use std::time::Duration;

use woodward_host::os::clock;
use woodward_host::record::format::printable;
use woodward_host::record::waits::{OpenWait, WaitKind, WaitReason};
use woodward_model::util::report::{Failure, print_stderr};
use woodward_server::control::api::requests;
use woodward_server::control::cluster::status::{ClusterStatus, MoveRequest};

use super::act::POLL_INTERVAL;
use super::{Backend, Connection};
use crate::operations::own_wait::{self, Cancellable};
use crate::operations::wait::attempts;
use crate::ui::waits;

/// How long the command waits for the next daemon. The request is in etcd, so that daemon continues
/// it.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(30);
/// A group that another node has not begun to stop after this time is probably delayed there.
const REMOTE_HINT_DELAY: Duration = Duration::from_secs(5);

/// What a command has stored. A request for a group replaces an earlier one, and takes precedence
/// over a drain.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Requested {
    ForGroup,
    ForNode,
}

/// Returns the `groups` for which no other request than `own` is stored.
fn own_groups(status: &ClusterStatus, groups: &[String], own: Option<&MoveRequest>) -> Vec<String> {
    let is_own =
        |group: &&String| status.group(group).is_some_and(|part| part.wish.as_ref() == own);
    groups.iter().filter(is_own).cloned().collect()
}

/// Makes Ctrl-C cancel a handover of `groups` from the moment that it waits. Call this before the
/// request.
pub(super) fn expect_handover(connection: &Connection, groups: &[String]) {
    cancel_on_interrupt(connection, &own_groups(&connection.status, groups, None));
}

fn cancel_on_interrupt(connection: &Connection, groups: &[String]) {
    if let Backend::Woodward { endpoint, .. } = &connection.backend {
        own_wait::cancel_on_interrupt(&endpoint.socket, Cancellable::Expected(groups.to_vec()));
    }
}

/// Polls the cluster status until `done` returns a value, and lets Ctrl-C cancel a waiting handover
/// of `groups` unless another operator has requested it. Returns `None` if `within` passes first.
pub(super) fn follow_handover<T>(
    connection: &mut Connection,
    groups: &[String],
    requested: Requested,
    within: Duration,
    mut done: impl FnMut(&ClusterStatus) -> Option<T>,
) -> Result<Option<T>, Failure> {
    let began = clock::now();
    let is_woodward = matches!(connection.backend, Backend::Woodward { .. });
    let mut answered_at = began;
    let mut known = None;
    let mut own_request = None;
    let mut cancellable = own_groups(&connection.status, groups, None);
    let mut hint_at = is_woodward.then(|| began + REMOTE_HINT_DELAY);

    for () in attempts(POLL_INTERVAL, within) {
        match connection.refresh() {
            Ok(status) if is_woodward && status.is_unread() => {}
            Ok(status) => {
                answered_at = clock::now();
                if let Some(result) = done(status) {
                    own_wait::forget();
                    report_expired(known.as_ref(), None);
                    return Ok(Some(result));
                }
                if hint_at.take_if(|at| *at <= answered_at).is_some() {
                    point_to_owner(status, groups);
                }

                if requested == Requested::ForGroup && own_request.is_none() {
                    own_request = groups.iter().find_map(|group| status.group(group)?.wish.clone());
                }
                let own = own_groups(status, groups, own_request.as_ref());
                if own != cancellable {
                    cancel_on_interrupt(connection, &own);
                    cancellable = own;
                }
                follow_wait(connection, &cancellable, &mut known);
            }
            Err(_) if is_woodward && clock::now() < answered_at + RECONNECT_TIMEOUT => {}
            Err(failure) => return Err(failure),
        }
    }
    Ok(None)
}

/// Reports how the wait of a handover differs from the `known` one.
fn follow_wait(connection: &Connection, groups: &[String], known: &mut Option<OpenWait>) {
    let Backend::Woodward { client, endpoint } = &connection.backend else { return };
    let Ok(waits) = client.call(endpoint, requests::Waits::default()) else { return };
    let own = waits
        .into_iter()
        .find(|wait| wait.kind == WaitKind::Handover && groups.contains(&wait.path));

    if let Some(wait) = &own
        && known.as_ref().is_none_or(|known| known.id != wait.id)
    {
        own_wait::cancel_on_interrupt(&endpoint.socket, Cancellable::Reported(wait.id.clone()));
        print_stderr(waits::describe(wait, "").trim_end());
    }
    report_expired(known.as_ref(), own.as_ref());
    *known = own;
}

/// Warns of the services that have left a wait because their time was up.
fn report_expired(before: Option<&OpenWait>, now: Option<&OpenWait>) {
    for service in before.iter().flat_map(|wait| &wait.services) {
        let is_due = service.until.0 <= clock::wall();
        let is_awaited = now.is_some_and(|wait| wait.services.contains(service));

        if is_due && !is_awaited && service.reason != WaitReason::Probing {
            print_stderr(format_args!(
                "warning: {} is still busy after its `busy.max`, and its work is interrupted",
                printable(&service.name())
            ));
        }
    }
}

/// Names the other node on which a group is still active, because only that node knows of its wait.
fn point_to_owner(status: &ClusterStatus, groups: &[String]) {
    let parts = groups.iter().filter_map(|group| status.group(group));
    let mut owners =
        parts.filter(|part| part.phase.as_deref() == Some("active")).flat_map(|part| &part.node);

    if let Some(owner) = owners.find(|owner| **owner != status.node) {
        print_stderr(format_args!(
            "note: {owner} may be waiting for a busy service, which Ctrl-C on this node does not cancel; \
             see woodward waits -H {owner}"
        ));
    }
}
