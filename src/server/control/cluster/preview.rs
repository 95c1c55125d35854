//! Corrects the preview of a failure, which only places groups, by what would keep a takeover from
//! working.

use woodward_engine::cluster::failsafe::Status;
use woodward_engine::cluster::{Fencing, Group, Name};

use super::status::Foretold;
use crate::cluster::Handle;
use crate::cluster::lookup::node_of;
use crate::cluster::survival::Evidence;
use crate::cluster::survival::obstacle::Obstacle;

/// Adds the obstacles to the takeovers from the `dead` nodes, and the groups that would stop with
/// etcd.
pub(super) fn with_obstacles(
    handle: &Handle,
    dead: &[Name],
    mut forecasts: Vec<Foretold>,
) -> Vec<Foretold> {
    if handle.is_cut_off() {
        return forecasts;
    }
    let view = handle.view();
    let etcd = handle.etcd_state();
    let evidence = Evidence { view: &view, etcd: &etcd };

    for forecast in &mut forecasts {
        let Some(standby) = forecast.to.as_deref().map(Name::from) else { continue };
        let obstacles =
            evidence.takeover_obstacles(&forecast.group.as_str().into(), &standby, dead);

        let is_empty_start = |obstacle: &&Obstacle| matches!(obstacle, Obstacle::NoData { .. });
        if let Some(obstacle) = obstacles.iter().find(|it| !it.is_doubt() && !is_empty_start(it)) {
            *forecast = Foretold {
                to: None,
                why: Some(obstacle.clause()),
                order: 0,
                predicted: None,
                ..forecast.clone()
            };
        } else if let Some(obstacle) = obstacles.iter().find(is_empty_start) {
            forecast.why = Some(obstacle.clause());
        } else if forecast.why.is_none() {
            let mut risks = obstacles.into_iter().chain(evidence.risks(&standby));
            let risk = risks.find(|risk| !matches!(risk, Obstacle::Unchecked(_)));
            forecast.why = risk.map(|risk| format!("this may fail, because {}", risk.clause()));
        }
    }

    for forecast in forecasts.iter_mut().filter(|forecast| forecast.to.is_some()) {
        let is_manual =
            |group: &Group| *group.name == *forecast.group && group.fencing == Fencing::Manual;
        if view.groups.iter().any(is_manual) {
            let wait = Obstacle::NeedsOperator.clause();
            forecast.why = Some(match forecast.why.take() {
                Some(why) => format!("{wait}; {why}"),
                None => wait,
            });
        }
    }

    let Some(loss) = evidence.quorum_loss(dead) else { return forecasts };
    // During a pause, services keep running without etcd.
    if view.pause.is_some() {
        return forecasts;
    }
    let failsafe = handle.failsafe();
    let has_promises = |group: &Name| {
        let loses_a_node = view
            .groups
            .iter()
            .any(|it| it.name == *group && it.nodes.iter().any(|it| dead.contains(it)));
        !loses_a_node && failsafe.iter().any(|(of, status)| of == group && *status == Status::Ready)
    };

    for (node, _) in view.seen.iter().filter(|(node, _)| !dead.contains(node)) {
        let is_here = |group: &&Name| node_of(&view, group) == Some(node);
        let groups = || {
            view.register.member(node).into_iter().flat_map(|member| &member.groups).filter(is_here)
        };
        // All groups of a node share one lease.
        if groups().all(has_promises) {
            continue;
        }

        forecasts.extend(groups().map(|group| Foretold {
            group: group.to_string(),
            from: node.to_string(),
            to: None,
            why: Some(format!("{}, and {node} would lose its lease", loss.clause())),
            order: 0,
            predicted: None,
            start_took: None,
        }));
    }

    forecasts
}
