//! Native mode: renders a service for each worker and an anchor for each supervisor, so that no
//! woodward daemon is needed.
//!
//! ```text
//! layout      the flattened tree
//! order       After=, ….target   start and stop order
//! optional    After=             optional_after
//! waits       ExecCondition=     siblings that have failed to start
//! strategy    PartOf=            which units restart together
//! followers   ….link.service     restart_with
//! gate        ExecCondition=     intensity, period, exhausted, backoff, limit, retry_after
//! exits       ExecStopPost=      auto_shutdown, essential
//! first_start ExecStopPost=      initial_start
//! supervisor  the anchor         one run of a supervisor
//! worker      Restart=           restart types and exit statuses
//! guards      ExecStop=          stop commands and hooks without a process
//! external    ready --external   a child that runs elsewhere
//! log_files   ….log.service      output.file, credentials
//! retry       ….retry@.service   failures before any command is executed
//! timer       ….timer            schedule
//! plain                          an export of the same layout, without the helpers
//! ```
//!
//! Each worker and each supervisor has one file, and the tree has a target. systemd cannot count
//! the restarts of a whole group or compute their backoff, so the units call `woodward units` for
//! that.
//!
//! The `service` and `readiness` modules write what a service runs and when it is ready.

mod common;
mod deviations;
mod exits;
mod external;
mod first_start;
pub mod followers;
pub mod gate;
pub mod guards;
mod layout;
mod log_files;
pub(crate) mod optional;
mod order;
pub mod plain;
pub mod reserved_variables;
pub(super) mod restart_options;
pub(crate) mod retry;
mod shared_sockets;
pub mod spelled;
mod strategy;
mod supervisor;
#[cfg(test)]
mod tests;
mod timer;
pub mod waits;
mod worker;

pub use exits::ESSENTIAL;
pub(crate) use first_start::UP;
pub(super) use supervisor::PLACEHOLDER;
pub use worker::{START_BURST, START_INTERVAL};

use woodward_model::plan::Plan;

use super::{Error, Options, Rendering, Unit, sockets, template};
use layout::{Layout, NodeIndex, NodeKind};

/// Renders a tree as native units.
pub(crate) fn render(plan: &Plan, options: &Options) -> Result<Rendering, Error> {
    render_part(plan, plan, options)
}

/// Like [`render`], for a `plan` in which workers stand in for some subtrees of `whole`.
pub(super) fn render_part(
    plan: &Plan,
    whole: &Plan,
    options: &Options,
) -> Result<Rendering, Error> {
    let mut layout = Layout::new(plan, options);
    layout.find_externals(whole);
    external::refuse_providers(plan)?;
    followers::refuse_lazy(&layout)?;
    refuse_daemon_features(plan, &layout)?;
    shared_sockets::refuse(plan, &layout)?;
    let mut rendering = Rendering::default();
    for at in 0..layout.nodes.len() {
        let first = rendering.units.len();
        render_node(plan, options, &layout, at, &mut rendering);
        for unit in &mut rendering.units[first..] {
            guards::add(&layout, at, unit);
        }
        supervisor::add_install_sections(&layout, at, &mut rendering.units[first..]);
    }
    retry::add(&layout, options, &mut rendering.units);
    for unit in &mut rendering.units {
        common::sort_lines(unit);
    }

    Ok(rendering)
}

/// Fails if a worker has a setting that only a daemon can carry out.
fn refuse_daemon_features(plan: &Plan, layout: &Layout<'_>) -> Result<(), Error> {
    let has_min_uptime = |kind: &NodeKind<'_>| match kind {
        NodeKind::Worker(worker) | NodeKind::Template(worker) => {
            worker.limit.as_ref().is_some_and(|limit| limit.min_uptime.is_some())
        }
        _ => false,
    };
    if let Some(node) = layout.nodes.iter().find(|node| has_min_uptime(&node.kind)) {
        let text = "it has `limit.min_uptime`, and systemd cannot treat a short run as a failed start; the modes auto and supervised can".to_owned();
        return Err(Error::Impossible { path: node.path.clone(), text });
    }
    for node in &layout.nodes {
        let (NodeKind::Worker(worker) | NodeKind::Template(worker)) = &node.kind else { continue };
        if worker.init {
            let text = "it is an init step, and native units cannot exit with its status; the modes auto and supervised can";
            return Err(Error::Impossible { path: node.path.clone(), text: text.to_owned() });
        }
        if let Some(why) =
            plan.workers.get(worker.key.0 as usize).and_then(super::readiness::needs_daemon)
        {
            let text = format!("{why}; the modes auto and supervised can");
            return Err(Error::Impossible { path: node.path.clone(), text });
        }
    }
    Ok(())
}

/// Renders the unit of one node, followed by its targets or sockets.
fn render_node(
    plan: &Plan,
    options: &Options,
    layout: &Layout<'_>,
    at: NodeIndex,
    rendering: &mut Rendering,
) {
    let node = &layout.nodes[at];
    let (mut unit, auxiliary) = match node.kind {
        NodeKind::Supervisor(supervisor) => {
            let anchor = supervisor::anchor(layout, at, supervisor, options);
            (anchor, order::targets(layout, at, options))
        }
        NodeKind::Worker(worker) | NodeKind::Template(worker) => {
            let mut unit = Unit::new(node.unit.clone(), node.path.clone());
            let (Some(child), Some(described)) =
                (node.child, plan.workers.get(worker.key.0 as usize))
            else {
                return;
            };

            let described = &*external::with_command(described, options);
            let described = &*super::service::with_pipes(described, options);
            let described = &*super::service::with_variables_in_probes(described);
            if let Some(schedule) = &described.schedule {
                return timer::render(
                    layout,
                    at,
                    (worker, described, schedule),
                    options,
                    rendering,
                );
            }

            let is_template = matches!(node.kind, NodeKind::Template(_));
            let template =
                is_template.then(|| template::argument(described, &mut rendering.deviations));
            let described = template.as_ref().unwrap_or(described);

            let effective_child = sockets::restarted(described, child);
            worker::add_lines(&effective_child, worker, &mut unit);
            super::service::lines(&mut unit, described, child, options, &mut rendering.deviations);
            super::readiness::lines(
                &mut unit,
                described,
                child,
                options,
                &mut rendering.deviations,
            );
            super::readiness::relies(
                &mut unit,
                described,
                &layout.unit_names(order::relied_on(layout, at)),
            );
            template::fill(&mut unit);
            reserved_variables::rename(&mut unit, described, options);

            let root = &layout.nodes[0].unit;
            let mut auxiliary =
                sockets::units(&mut unit, described, root, options, &mut rendering.deviations);
            if described.lazy
                && let Some(parent) = node.parent
            {
                let parent = &layout.nodes[parent].unit;
                for anchor in rendering.units.iter_mut().filter(|unit| unit.name == *parent) {
                    sockets::want(anchor, &auxiliary);
                }
            }
            auxiliary.extend(log_files::unit(&mut unit, described, options));
            (unit, auxiliary)
        }
    };

    rendering.deviations.extend(deviations::of_node(layout, at, options));
    order::add_lines(layout, at, &mut unit);
    gate::of_child(layout, at, options, &mut unit);
    strategy::add_lines(layout, at, &mut unit);
    let for_following = followers::units(layout, at, options, &mut unit);
    first_start::add_lines(layout, at, options, &mut unit);
    exits::add_socket_closing(layout, at, options, &mut unit);
    exits::add_alert(layout, at, options, &mut unit);
    // These come last, because the commands above would take the stop of the tree for an
    // operator's.
    exits::add_lines(layout, at, options, &mut unit);

    rendering.units.push(unit);
    rendering.units.extend(auxiliary);
    rendering.units.extend(for_following);
}
