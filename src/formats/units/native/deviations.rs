//! Finds the deviations of native units that arise from supervision, as opposed to a single
//! service's settings.

use woodward_engine::spec::{Exhausted, Order, Restart, Shutdown, Strategy, Supervisor};

use super::layout::{Layout, NodeIndex, NodeKind};
use crate::units::{Deviates, Deviation, Options, Scope, escape};

/// Returns the deviations of one node.
pub(crate) fn of_node(layout: &Layout<'_>, at: NodeIndex, options: &Options) -> Vec<Deviates> {
    let mut found = Vec::new();
    let mut report = |deviation, text: String| {
        found.push(Deviates { deviation, path: layout.nodes[at].path.clone(), text });
    };

    if let NodeKind::Supervisor(supervisor) = layout.nodes[at].kind {
        of_supervisor(layout, at, supervisor, &mut report);
        if supervisor.exhausted == Exhausted::Reboot && options.scope == Scope::User {
            report(
                Deviation::UserManager,
                "a user's systemd instance cannot reboot the host, so `exhausted = \"reboot\"` only stops the tree".to_owned(),
            );
        }
    }

    if let NodeKind::Worker(worker) = layout.nodes[at].kind
        && worker.essential
    {
        report(
            Deviation::NoExitStatus,
            "this essential service stops the tree when it exits, but its exit status is not passed on"
                .to_owned(),
        );
    }
    if layout.is_template(at) && super::gate::backoff(&layout.nodes[at]).is_some() {
        report(
            Deviation::DelayIsFixed,
            "the instances of this template restart without backoff".to_owned(),
        );
    }

    match layout.supervisor_of(at) {
        // These apply to the whole tree, so report them once, at the root.
        None => {
            let text = "a child that was stopped with systemctl starts again with its supervisor, unless it is disabled in an installed tree";
            report(Deviation::StopDoesNotLast, text.to_owned());
            let text = "systemctl start of a supervisor starts its stopped children, even if it is already running";
            report(Deviation::StartReachesBelow, text.to_owned());
            let text = "a program can open /dev/stdout or /dev/stderr only if its `command` or `environment` names that path";
            report(Deviation::NoDevStdout, text.to_owned());
            let text = "a service that exits with an error when it is stopped is marked as failed, unless that status is in `success_exit_status`";
            report(Deviation::FailedAfterStop, text.to_owned());
        }
        // `PartOf=` propagates stops as well as restarts.
        Some((parent, supervisor)) => {
            let siblings = layout.unit_names(layout.also_restarts(at));
            if !siblings.is_empty() && parks_at_own_limit(layout, at) {
                let text = format!(
                    "the crash that parks this service also restarts {siblings} one last time, and its retries do not"
                );
                report(Deviation::ParkingRestartsTheGroup, text);
            }
            if !siblings.is_empty() {
                report(
                    Deviation::StopTakesAlong,
                    format!("stopping this child with systemctl also stops {siblings}"),
                );
            }

            if can_be_parked(layout, at) && layout.nodes[at].is_significant(supervisor) {
                let text = "parking this child does not trigger its supervisor's `auto_shutdown`";
                report(Deviation::ParkingIsNoEnd, text.to_owned());
            }
            if can_be_parked(layout, at) {
                let text = "a parked child starts again when a supervisor above it restarts";
                report(Deviation::ParkingDoesNotLast, text.to_owned());
            }

            // A temporary one-shot that fails is parked too.
            let is_parked_at_once = layout.nodes[at].has_restart_type(Restart::Temporary)
                && matches!(layout.nodes[at].kind, NodeKind::Worker(worker) if worker.oneshot);
            if is_parked_at_once && !can_be_parked(layout, at) {
                let text = "this temporary one-shot runs again after a failure when a supervisor above it restarts";
                report(Deviation::FailedOneShotRunsAgain, text.to_owned());
            }

            let is_group =
                supervisor.order == Order::Listed && supervisor.strategy != Strategy::OneForOne;
            let is_last = layout.nodes[parent].children.last() == Some(&at);
            let is_step = supervisor.order == Order::Listed && super::waits::is_step(layout, at);
            if (is_group || is_step) && !is_last && (is_parked_at_once || can_be_parked(layout, at))
            {
                let text = "if this child is parked after a failed start, its later siblings stay down until it is up";
                report(Deviation::WaitsForParked, text.to_owned());
            }
        }
    }

    found
}

fn of_supervisor(
    layout: &Layout<'_>,
    at: NodeIndex,
    supervisor: &Supervisor,
    report: &mut impl FnMut(Deviation, String),
) {
    let node = &layout.nodes[at];
    let shutdown = match node.child {
        Some(child) => child.shutdown,
        None => layout.shutdown_timeout.map_or(Shutdown::Infinity, Shutdown::Time),
    };
    match shutdown {
        Shutdown::Infinity => {}
        Shutdown::BrutalKill => report(
            Deviation::NoDeadline,
            "this supervisor's children are stopped gracefully, although it has shutdown = brutal_kill"
                .to_owned(),
        ),
        Shutdown::Time(time) => {
            let text = format!(
                "this supervisor's shutdown timeout of {} is not enforced, so its children may take longer to stop",
                escape::time(time)
            );
            report(Deviation::NoDeadline, text);
        }
    }

    if supervisor.exhausted == Exhausted::Failover {
        report(
            Deviation::NoFailover,
            "when the supervisor gives up, its services stop and are not moved to another node"
                .to_owned(),
        );
    } else if node.parent.is_none() && layout.is_clustered {
        let text = "systemd ignores `[failover]`, so the tree can run on several nodes at once if they have its units";
        report(Deviation::NoFailover, text.to_owned());
    }
}

/// Returns whether a node below the root can be parked.
pub(super) fn can_be_parked(layout: &Layout<'_>, at: NodeIndex) -> bool {
    match layout.nodes[at].kind {
        NodeKind::Supervisor(supervisor) => supervisor.exhausted == Exhausted::Park,
        NodeKind::Worker(worker) | NodeKind::Template(worker) => {
            parks_at_own_limit(layout, at) || !worker.ends.prevent.is_empty()
        }
    }
}

/// Returns whether a node is parked when it exceeds its own restart limit.
fn parks_at_own_limit(layout: &Layout<'_>, at: NodeIndex) -> bool {
    layout.nodes[at].limit().is_some_and(|limit| limit.exhausted == Exhausted::Park)
}
