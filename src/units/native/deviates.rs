//! Finds the deviations of native units that arise from supervision, as opposed to a single service's
//! settings.

use woodward_engine::spec::{Exhausted, Shutdown, Supervisor};

use super::layout::{At, Layout, What};
use crate::units::{Deviates, Deviation, Options, Scope, escape};

/// Returns the deviations of one node.
pub fn of(layout: &Layout<'_>, at: At, options: &Options) -> Vec<Deviates> {
    let mut found = Vec::new();
    let mut says = |deviation, text: String| {
        found.push(Deviates { deviation, path: layout.places[at].path.clone(), text });
    };
    if let What::Supervisor(supervisor) = layout.places[at].what {
        of_supervisor(layout, at, supervisor, &mut says);
        if supervisor.exhausted == Exhausted::Reboot && options.scope == Scope::User {
            says(
                Deviation::UserManager,
                "`exhausted`: the tree stops, and the host keeps running".to_owned(),
            );
        }
    }
    if let What::Worker(worker) = layout.places[at].what
        && worker.essential
    {
        says(
            Deviation::NoExitStatus,
            "this essential service stops the tree when it exits, but its exit status is not passed on".to_owned(),
        );
    }
    if layout.is_template(at) && super::gate::backoff(&layout.places[at]).is_some() {
        says(Deviation::DelayIsFixed, "the instances of this template restart without backoff".to_owned());
    }
    match layout.above(at) {
        // These apply to the whole tree, so report them once, at the root.
        None => {
            let text = "a child stopped with systemctl starts again when a supervisor above it restarts";
            says(Deviation::StopDoesNotLast, text.to_owned());
            let text =
                "systemctl start of a supervisor starts its stopped children, even if it is already running";
            says(Deviation::StartReachesBelow, text.to_owned());
        }
        // `PartOf=` propagates stops as well as restarts.
        Some(_) => {
            let along = layout.units(layout.dragged(at));
            if !along.is_empty() && has_account(layout, at) {
                let text = format!("the crash that parks this service also restarts {along} one last time");
                says(Deviation::ParkingRestartsTheGroup, text);
            }
            if !along.is_empty() {
                says(Deviation::StopTakesAlong, format!("stopping this child with systemctl also stops {along}"));
            }
            if parks(layout, at)
                && layout.above(at).is_some_and(|(_, above)| layout.places[at].is_significant(above))
            {
                let text = "once parked, it still counts as running for auto_shutdown";
                says(Deviation::ParkingIsNoEnd, text.to_owned());
            }
            if parks(layout, at) {
                let text = "a parked child starts again when a supervisor above it restarts";
                says(Deviation::ParkingDoesNotLast, text.to_owned());
            }
        }
    }
    found
}

fn of_supervisor(
    layout: &Layout<'_>,
    at: At,
    supervisor: &Supervisor,
    says: &mut impl FnMut(Deviation, String),
) {
    let place = &layout.places[at];
    let shutdown = match place.child {
        Some(child) => child.shutdown,
        None => layout.deadline.map_or(Shutdown::Infinity, Shutdown::Time),
    };
    match shutdown {
        Shutdown::Infinity => {}
        Shutdown::BrutalKill => {
            says(Deviation::NoDeadline, "this supervisor's children are stopped gracefully, although it has shutdown = brutal_kill".to_owned())
        }
        Shutdown::Time(time) => {
            let text = format!("this supervisor's shutdown timeout of {} is not enforced, so its children may take longer to stop", escape::time(time));
            says(Deviation::NoDeadline, text);
        }
    }
    if supervisor.exhausted == Exhausted::Failover {
        says(Deviation::NoFailover, "it stops on this node and does not move to another".to_owned());
    } else if place.parent.is_none() && layout.is_group {
        let text = "it starts on every node that has its units, possibly on several at once, regardless of the cluster";
        says(Deviation::NoFailover, text.to_owned());
    }
}

/// Returns whether a node below the root can be parked.
fn parks(layout: &Layout<'_>, at: At) -> bool {
    match layout.places[at].what {
        What::Supervisor(supervisor) => supervisor.exhausted == Exhausted::Park,
        What::Worker(worker) | What::Template(worker) => {
            has_account(layout, at) || !worker.ends.prevent.is_empty()
        }
    }
}

/// Returns whether a node is parked when it exceeds its own restart limit.
fn has_account(layout: &Layout<'_>, at: At) -> bool {
    match layout.places[at].what {
        What::Supervisor(_) => false,
        What::Worker(worker) | What::Template(worker) => {
            worker.limit.as_ref().is_some_and(|limit| limit.exhausted == Exhausted::Park)
        }
    }
}
