//! Plain units: the units that an administrator would write by hand, for a host without woodward.
//!
//! They are an export, so they have no markers and no other command knows them. The tree is one target, and
//! supervisors have no units. This file writes the relations and the restarts, `process` writes what a service
//! runs, and `losses` lists what systemd cannot express.

pub(crate) mod losses;
mod process;

use std::time::Duration;

use woodward_engine::spec::{Order, Restart};

use super::layout::{Layout, NodeIndex, NodeKind};
use super::{common, external, followers, gate, timer, waits, worker};
use crate::plan::{Plan, WorkerPlan};
use crate::tree::TreeKeys;
use crate::units::{
    Error, Options, Release, Rendering, Scope, Section, Unit, escape, readiness, refuse, sockets,
};

/// The most earlier siblings that a unit names in a long list. Each of them is ordered after the others.
const MAX_PREDECESSORS: usize = 16;
/// The shortest delay before the restart of a unit that has no start limit.
const UNLIMITED_DELAY: Duration = Duration::from_secs(1);

/// Renders a tree as plain units. `keys` shows which settings the tree leaves to the defaults.
pub(crate) fn render(plan: &Plan, keys: &TreeKeys, options: &Options) -> Result<Rendering, Error> {
    let layout = Layout::new(plan, options);
    check_exportable(plan, &layout, options)?;

    let root = &layout.nodes[0];
    let mut target = Unit::new(format!("{}.target", root.stem), root.path.clone());
    let mut wanted = Vec::new();
    let mut rendering = Rendering::default();
    let keys_by_path = keys.by_path();

    for (at, node) in layout.nodes.iter().enumerate() {
        let (NodeKind::Worker(spec) | NodeKind::Template(spec), Some(child)) = (node.kind, node.child) else {
            continue;
        };
        let Some(described) = plan.workers.get(spec.key.0 as usize) else { continue };
        let written = keys_by_path.get(&*node.path).map(|child| keys.written(child)).unwrap_or_default();

        let mut service = Unit::new(node.unit.clone(), node.path.clone());
        add_relations(&layout, at, &target.name, options, &mut service);
        let sockets =
            process::add_lines(node, described, &target.name, options, &mut service, &mut rendering);
        worker::add_lines(&sockets::restarted(described, child), spec, &mut service);
        add_restarts(&layout, at, options, &mut service);
        process::drop_defaults(&mut service, described, &written);

        let is_manual = steps(&layout, at).any(|step| step != 0 && layout.nodes[step].is_manual());
        if !is_manual && node.lazy {
            wanted.extend(sockets.iter().map(|socket| socket.name.clone()));
        } else if !is_manual && !layout.is_template(at) {
            wanted.push(node.wanted_unit());
        }

        rendering.units.push(service);
        rendering.units.extend(sockets);
        if let Some(schedule) = &described.schedule {
            let mut timer =
                timer::unit(node, schedule, target.name.clone(), options, &mut rendering.deviations);
            timer.lines.retain(|line| line.key != "SourcePath");
            rendering.units.push(timer);
        }
    }

    let is_system = options.scope == Scope::System;
    wanted.extend(is_system.then(|| "network-online.target".to_owned()));
    set(&mut target, Section::Unit, "Description", escape::text(root.description.unwrap_or(&root.path)));
    set(&mut target, Section::Unit, "Wants", wanted.join(" "));
    set(
        &mut target,
        Section::Install,
        "WantedBy",
        if is_system { "multi-user.target" } else { "default.target" },
    );

    rendering.units.insert(0, target);
    rendering.units.iter_mut().for_each(common::sort_lines);
    refuse(&rendering)?;
    Ok(rendering)
}

/// Fails if the units would be unsafe, or could not run a service at all.
fn check_exportable(plan: &Plan, layout: &Layout<'_>, options: &Options) -> Result<(), Error> {
    let impossible =
        |path: &str, text: &str| Err(Error::Impossible { path: path.to_owned(), text: text.to_owned() });
    let obstacle = |worker: &WorkerPlan| {
        let has_proxy = worker.container.is_some() || worker.unit.is_some();
        if has_proxy {
            Some("only woodward can run a `container` or a `unit`")
        } else {
            readiness::needs_daemon(worker)
        }
    };

    if layout.is_clustered {
        return impossible(
            &plan.tree.id,
            "it is a failover group, which plain units would run on every node at once",
        );
    }
    if options.release < Release::OLDEST {
        return impossible(&plan.tree.id, &format!("plain units need systemd {} or later", Release::OLDEST));
    }
    if let Some((path, text)) = plan.workers.iter().find_map(|worker| Some((&worker.path, obstacle(worker)?)))
    {
        return impossible(path, text);
    }
    external::refuse_providers(plan)
}

/// Adds a line, unless its value is an empty list. It needs no rule, because `units explain` does not read it.
fn set(unit: &mut Unit, section: Section, key: &'static str, value: impl AsRef<str>) {
    if !value.as_ref().is_empty() {
        unit.set(section, key, value.as_ref(), "", "");
    }
}

/// Returns a node's supervisors and the node itself. Their relations all apply to its unit.
fn steps<'l>(layout: &'l Layout<'_>, at: NodeIndex) -> impl Iterator<Item = NodeIndex> + 'l {
    layout.nodes[at].ancestors.iter().copied().chain([at])
}

/// Returns whether other units can depend on a node's unit.
fn is_service(layout: &Layout<'_>, at: NodeIndex) -> bool {
    matches!(layout.nodes[at].kind, NodeKind::Worker(_)) && !layout.nodes[at].is_job()
}

/// Returns the services whose restart also restarts this node.
fn leaders(layout: &Layout<'_>, at: NodeIndex) -> Vec<NodeIndex> {
    let mut found = Vec::new();
    for step in steps(layout, at).filter(|_| !layout.nodes[at].is_job()) {
        let group = layout.restarted_by(step);
        found.extend(followers::followed(layout, step).into_iter().filter(|other| !group.contains(other)));
        found.extend(group);
    }

    found.retain(|&other| is_service(layout, other));
    found
}

/// Adds the order and the restart group. A service does not want or require another service, because its restart
/// would then start a dependency that an operator has stopped, or its start would never be tried again.
fn add_relations(layout: &Layout<'_>, at: NodeIndex, target: &str, options: &Options, unit: &mut Unit) {
    let node = &layout.nodes[at];
    let mut earlier = Vec::new();
    let mut required = Vec::new();

    for step in steps(layout, at) {
        let is_listed = layout.supervisor_of(step).is_some_and(|(_, above)| above.order == Order::Listed);
        let predecessors = layout.predecessors(step);
        let distant = if is_listed { predecessors.len().saturating_sub(MAX_PREDECESSORS) } else { 0 };

        for (position, other) in predecessors.into_iter().enumerate() {
            let services = layout.nodes[other].subtree.clone().filter(|&below| is_service(layout, below));
            let is_step = waits::is_step(layout, other);
            if is_step || position >= distant {
                earlier.extend(services);
            }

            let is_named = node
                .child
                .zip(layout.nodes[other].child)
                .is_some_and(|(it, other)| it.after.contains(&other.id));
            let is_needed_by_job =
                step == at && is_named && is_service(layout, other) && !layout.nodes[other].lazy;
            if is_step || node.is_job() && is_needed_by_job {
                required.push(other);
            }
        }
    }

    let network = if options.scope == Scope::System { "network-online.target" } else { "" };
    set(unit, Section::Unit, "After", format!("{network} {}", layout.unit_names(earlier)).trim());
    if node.is_job() {
        required.into_iter().for_each(|other| add_check(&layout.nodes[other].unit, options, unit));
    } else {
        set(unit, Section::Unit, "Requires", layout.unit_names(required));
    }

    let group = layout.unit_names(leaders(layout, at));
    if node.is_job() {
        set(unit, Section::Unit, "StopPropagatedFrom", target);
    } else if node.has_restart_type(Restart::Temporary) {
        set(unit, Section::Unit, "PartOf", target);
        set(unit, Section::Unit, "StopPropagatedFrom", group);
    } else {
        set(unit, Section::Unit, "PartOf", format!("{target} {group}").trim());
    }
}

/// Makes the run of a job fail while `other` is down. `Requisite=` would leave the job inactive.
fn add_check(other: &str, options: &Options, job: &mut Unit) {
    let (prefix, scope) = if options.scope == Scope::System { ("+", "") } else { ("", " --user") };
    // The status of systemctl itself could be in the job's `SuccessExitStatus=`.
    let script = format!("/bin/systemctl{scope} is-active {} || exit 255", escape::shell(other));

    set(job, Section::Service, "ExecStartPre", escape::command(prefix, &["/bin/sh", "-c", script.as_str()]));
}

/// Returns the restarts that a unit's start limit allows, and their period in seconds.
///
/// systemd also counts the starts that another unit's crash or a client has caused, so such a unit has no limit.
/// Neither has a unit that the tree would try again later.
fn start_limit(layout: &Layout<'_>, at: NodeIndex) -> Option<(u32, u32)> {
    let node = &layout.nodes[at];
    let (_, supervisor) = layout.supervisor_of(at)?;
    let (intensity, period, retry_after) = match node.limit() {
        Some(own) => (own.intensity, own.period, own.retry_after),
        None => (supervisor.intensity, supervisor.period, supervisor.retry_after),
    };

    let is_limited = period > 0 && retry_after.is_none() && !node.lazy && leaders(layout, at).is_empty();
    is_limited.then_some((intensity, period))
}

/// Replaces the restart settings that rely on the admission command.
fn add_restarts(layout: &Layout<'_>, at: NodeIndex, options: &Options, unit: &mut Unit) {
    let node = &layout.nodes[at];
    unit.lines.retain(|line| line.key != "RestartSec" && !line.key.starts_with("StartLimit"));
    if node.is_job() {
        unit.lines.retain(|line| !line.key.starts_with("Restart") && line.key != "RemainAfterExit");
        set(unit, Section::Unit, "StartLimitIntervalSec", "0");
    }
    if node.has_restart_type(Restart::Temporary) {
        return;
    }

    let backoff = gate::backoff(node);
    let mut delay = backoff.map(|backoff| backoff.first.min(backoff.max));
    if let Some((intensity, period)) = start_limit(layout, at) {
        set(unit, Section::Unit, "StartLimitIntervalSec", escape::time(Duration::from_secs(period.into())));
        set(unit, Section::Unit, "StartLimitBurst", intensity.saturating_add(1).to_string());
    } else {
        set(unit, Section::Unit, "StartLimitIntervalSec", "0");
        delay = delay.max(Some(UNLIMITED_DELAY));
    }

    let Some(delay) = delay else { return };
    set(unit, Section::Service, "RestartSec", escape::time(delay));
    if let Some(backoff) = backoff.filter(|backoff| backoff.factor > 1.0 && backoff.max > delay)
        && options.release.knows("RestartSteps")
    {
        let steps = backoff.max.div_duration_f64(delay).log(backoff.factor).ceil();
        set(unit, Section::Service, "RestartSteps", steps.min(f64::from(u16::MAX)).to_string());
        set(unit, Section::Service, "RestartMaxDelaySec", escape::time(backoff.max));
    }
}
