//! Plain units: the units that an administrator would write by hand, for a host without woodward.
//!
//! They are an export, so they have no markers and no other command knows them. The tree is one
//! target, and supervisors have no units. The column [`Plain`] in the table of keys says what
//! becomes of each key.
//!
//! ```text
//! mod          the relations and the restarts
//! process      what a service runs
//! checks       the units that must be active before a start
//! returns      the start of a service that has stopped with another
//! directories  `directories`
//! losses       what systemd cannot express
//! text         the layout of a file
//! ```
//!
//! No command has the prefix `+`, which would run it as root with the service's environment. Work
//! that needs root has a unit of its own.

mod checks;
mod directories;
pub mod losses;
mod process;
mod returns;
pub(crate) mod text;

use std::collections::HashSet;
use std::time::Duration;

use woodward_engine::spec::{Child, Order, Restart, Worker};
use woodward_model::plan::{Plan, WorkerPlan};
use woodward_model::tree::keys::Plain;
use woodward_model::tree::{ExportedKey, TreeKeys};

use super::layout::{Layout, Node, NodeIndex, NodeKind};
use super::{external, followers, gate, optional, timer, waits, worker};
use crate::units::service::{BLOCK_DEVICES, keeps_daemon};
use crate::units::{
    Deviates, Error, Options, Release, Rendering, Scope, Section, Unit, boot_order, escape,
    readiness, refuse, sockets, template,
};

/// The most earlier siblings that a unit names in a long list. Each of them is ordered after the
/// others.
const MAX_PREDECESSORS: usize = 16;
/// The shortest delay before the restart of a unit that can be restarted without a limit.
const UNLIMITED_DELAY: Duration = Duration::from_secs(1);

/// Renders a tree as plain units, and returns what they lose beyond the deviations of the
/// rendering.
pub fn render(
    plan: &Plan,
    keys: &TreeKeys,
    options: &Options,
) -> Result<(Rendering, Vec<losses::Loss>), Error> {
    let layout = Layout::new(plan, options);
    let by_path = keys.by_path();
    let keys_of =
        |node: &Node<'_>| by_path.get(&*node.path).map(|keys| keys.exported()).unwrap_or_default();
    let keys: Vec<Vec<ExportedKey>> = layout.nodes.iter().map(keys_of).collect();
    check_exportable(plan, &layout, &keys, options)?;

    let root = &layout.nodes[0];
    let mut target = Unit::new(format!("{}.target", root.stem), root.path.clone());
    let mut wanted = Vec::new();
    let mut rendering = Rendering::default();
    let mut needed = NeededHelpers::default();
    let mut creators = directories::Creators::default();
    let required: Vec<_> =
        (0..layout.nodes.len()).map(|at| checks::required(&layout, at)).collect();
    let checked: HashSet<NodeIndex> = required.iter().flatten().copied().collect();

    for (at, node) in layout.nodes.iter().enumerate() {
        let (NodeKind::Worker(spec) | NodeKind::Template(spec), Some(child)) =
            (node.kind, node.child)
        else {
            continue;
        };
        let Some(described) = plan.workers.get(spec.key.0 as usize) else { continue };

        let mut service = Unit::new(node.unit.clone(), node.path.clone());
        let described = process::adapted(node, described, options, &mut rendering.deviations);
        process::add_lines(
            &described,
            child,
            &keys[at],
            options,
            &mut service,
            &mut rendering.deviations,
        );
        let earlier = add_relations(&layout, at, &target.name, options, &mut service);
        add_restarts(
            &layout,
            at,
            (&sockets::restarted(&described, child), spec),
            &keys[at],
            options,
            &mut service,
        );
        if spec.oneshot && !node.is_job() {
            add_final_state(&layout, at, &described, checked.contains(&at), &mut service);
        }

        let required = &required[at];
        if !node.is_job() && !required.is_empty() {
            checks::start_oneshots(&layout, required, &mut service);
            needed.start = true;
        }

        let conditions: Vec<_> = required
            .iter()
            .map(|&other| checks::is_active(&layout.nodes[other], options))
            .collect();
        let creator =
            directories::unit(&mut service, &described, &conditions, &target.name, options)
                .and_then(|own| {
                    creators.attach(&layout, at, (&earlier, required), own, &mut service)
                });

        checks::add_lines(&layout, required, &described, options, &mut service);
        needed.state |= !required.is_empty() && checks::needs_bus(&described, options);
        template::fill(&mut service);
        let sockets = process::sockets(
            &mut service,
            &described,
            &target.name,
            options,
            &mut rendering.deviations,
        );

        let is_manual = is_manual(&layout, at);
        if !is_manual && node.lazy {
            wanted.extend(sockets.iter().map(|socket| socket.name.clone()));
        } else if !is_manual && !layout.is_template(at) {
            wanted.push(node.wanted_unit());
        }

        rendering.units.push(service);
        rendering.units.extend(sockets.into_iter().chain(creator));
        let timer = job_timer(node, &described, &target.name, options, &mut rendering.deviations);
        rendering.units.extend(timer);
    }
    returns::add_units(&layout, &target.name, options, &mut rendering.units);
    rendering.units.extend(helper_units(&needed, root, &target.name, options));

    add_target_lines(&mut target, root, &wanted, options);

    rendering.units.insert(0, target);
    refuse(&rendering)?;

    let losses = losses::find(plan, &layout, &keys, &rendering, options);
    Ok((rendering, losses))
}

/// Which of the helper templates in [`checks`] the services refer to.
#[derive(Default)]
struct NeededHelpers {
    start: bool,
    state: bool,
}

fn helper_units(
    needed: &NeededHelpers,
    root: &Node<'_>,
    target: &str,
    options: &Options,
) -> Vec<Unit> {
    let mut units = Vec::new();
    if needed.start {
        units.push(checks::start_unit(root, target, options));
    }
    if needed.state {
        units.push(checks::state_unit(root, target));
    }
    units
}

/// Returns the timer of a service that is a scheduled job.
fn job_timer(
    node: &Node<'_>,
    plan: &WorkerPlan,
    target: &str,
    options: &Options,
    deviations: &mut Vec<Deviates>,
) -> Option<Unit> {
    let schedule = plan.schedule.as_ref()?;
    let mut timer = timer::unit(node, schedule, target.to_owned(), options, deviations);
    let has_calendar = timer.values(Section::Timer, "OnCalendar").next().is_some();
    timer
        .lines
        .retain(|line| line.key != "SourcePath" && (has_calendar || line.key != "Persistent"));
    Some(timer)
}

/// Adds the lines of the target that stands for the whole tree and starts the `wanted` units.
fn add_target_lines(target: &mut Unit, root: &Node<'_>, wanted: &[String], options: &Options) {
    let is_system = options.scope == Scope::System;
    set(target, Section::Unit, "Description", escape::text(root.description.unwrap_or(&root.path)));
    set(target, Section::Unit, "Wants", wanted.join(" "));
    if is_system {
        boot_order::add_to_target(target, wanted);
    }
    set(
        target,
        Section::Install,
        "WantedBy",
        if is_system { "multi-user.target" } else { "default.target" },
    );
}

/// Fails if the units would be unsafe, or could not run a service at all.
fn check_exportable(
    plan: &Plan,
    layout: &Layout<'_>,
    keys: &[Vec<ExportedKey>],
    options: &Options,
) -> Result<(), Error> {
    let impossible = |path: &str, text: &str| {
        Err(Error::Impossible { path: path.to_owned(), text: text.to_owned() })
    };

    if layout.is_clustered {
        return impossible(
            &plan.tree.id,
            "it is a failover group, which plain units would run on every node at once",
        );
    }
    if options.release < Release::OLDEST {
        return impossible(
            &plan.tree.id,
            &format!("plain units need systemd {} or later", Release::OLDEST),
        );
    }
    if let Some((path, text)) = plan
        .workers
        .iter()
        .find_map(|worker| Some((&worker.path, readiness::needs_daemon(worker)?)))
    {
        return impossible(path, text);
    }
    external::refuse_providers(plan)?;
    super::shared_sockets::refuse(plan, layout)?;

    for (node, keys) in layout.nodes.iter().zip(keys) {
        if let Some(key) = keys.iter().find(|key| key.plain == Plain::Refused && !key.is_default) {
            return impossible(
                &node.path,
                &format!("it has `{}`, which only woodward can carry out", key.name),
            );
        }
    }
    Ok(())
}

/// Adds a line, unless its value is an empty list. It needs no rule, because `units explain` does
/// not read it.
fn set(unit: &mut Unit, section: Section, key: &'static str, value: impl AsRef<str>) {
    if !value.as_ref().is_empty() {
        unit.set(section, key, value.as_ref(), "", "");
    }
}

/// Makes each start of `unit` start a helper unit, and wait for it.
fn pull_in(unit: &mut Unit, helper: &str) {
    set(unit, Section::Unit, "Wants", helper);
    set(unit, Section::Unit, "After", helper);
}

/// Returns a node's supervisors and the node itself. Their relations all apply to its unit.
fn steps<'l>(layout: &'l Layout<'_>, at: NodeIndex) -> impl Iterator<Item = NodeIndex> + 'l {
    layout.nodes[at].ancestors.iter().copied().chain([at])
}

/// Returns whether a node starts only on request, and not with the tree.
fn is_manual(layout: &Layout<'_>, at: NodeIndex) -> bool {
    steps(layout, at).any(|step| step != 0 && layout.nodes[step].is_manual())
}

/// Returns whether other units can depend on a node's unit.
fn is_service(layout: &Layout<'_>, at: NodeIndex) -> bool {
    matches!(layout.nodes[at].kind, NodeKind::Worker(_)) && !layout.nodes[at].is_job()
}

/// Returns the services whose restart also restarts this node.
fn leaders(layout: &Layout<'_>, at: NodeIndex) -> Vec<NodeIndex> {
    if layout.nodes[at].is_job() {
        return Vec::new();
    }
    let mut found = Vec::new();
    for step in steps(layout, at) {
        let group = layout.restarted_by(step);
        found.extend(
            followers::followed(layout, step).into_iter().filter(|other| !group.contains(other)),
        );
        found.extend(group);
    }

    found.retain(|&other| is_service(layout, other));
    found
}

/// Adds the order and the restart group. A service does not want or require another service,
/// because its restart would then start a dependency that an operator has stopped, or its start
/// would never be tried again.
///
/// Returns the nodes that the unit is ordered after.
fn add_relations(
    layout: &Layout<'_>,
    at: NodeIndex,
    target: &str,
    options: &Options,
    unit: &mut Unit,
) -> Vec<NodeIndex> {
    let node = &layout.nodes[at];
    let mut earlier = Vec::new();

    for step in steps(layout, at) {
        let is_listed =
            layout.supervisor_of(step).is_some_and(|(_, above)| above.order == Order::Listed);
        let predecessors = layout.predecessors(step);
        let distant =
            if is_listed { predecessors.len().saturating_sub(MAX_PREDECESSORS) } else { 0 };

        for (position, other) in predecessors.into_iter().enumerate() {
            let services =
                layout.nodes[other].subtree.clone().filter(|&below| is_service(layout, below));
            if waits::is_step(layout, other) || position >= distant {
                earlier.extend(services);
            }
        }
        for other in layout.optional_predecessors(step) {
            let services =
                layout.nodes[other].subtree.clone().filter(|&below| is_service(layout, below));
            earlier.extend(services.filter(|&below| !optional::can_block(layout, below, at)));
        }
    }

    let mut after = layout.unit_names(earlier.iter().copied());
    if options.scope == Scope::System {
        set(unit, Section::Unit, "Wants", "network-online.target");
        after = format!("network-online.target {BLOCK_DEVICES} {after}");
    }
    set(unit, Section::Unit, "After", after.trim());

    let group = layout.unit_names(leaders(layout, at));
    if node.is_job() {
        set(unit, Section::Unit, "StopPropagatedFrom", target);
    } else if node.has_restart_type(Restart::Temporary) {
        set(unit, Section::Unit, "PartOf", target);
        set(unit, Section::Unit, "StopPropagatedFrom", group);
    } else {
        set(unit, Section::Unit, "PartOf", format!("{target} {group}").trim());
    }
    earlier
}

/// Decides whether a finished one-shot stays active. `systemctl start` does nothing to an active
/// unit, so a one-shot that only an operator starts stays active only for its daemon, its
/// `restart_with`, or a unit that checks it.
fn add_final_state(
    layout: &Layout<'_>,
    at: NodeIndex,
    plan: &WorkerPlan,
    is_checked: bool,
    unit: &mut Unit,
) {
    let starts_with_tree = !is_manual(layout, at) && !layout.is_template(at);
    let follows = steps(layout, at).any(|step| !followers::followed(layout, step).is_empty());

    if starts_with_tree || is_checked || follows || keeps_daemon(plan) {
        set(unit, Section::Service, "RemainAfterExit", "yes");
    } else {
        // systemd would run the stop command after each successful run, and never during one.
        unit.lines.retain(|line| line.key != "ExecStop");
    }
}

/// Returns whether systemd restarts the unit of a node with these `keys` after a failure.
fn is_restarted(node: &Node<'_>, keys: &[ExportedKey]) -> bool {
    let (NodeKind::Worker(worker) | NodeKind::Template(worker)) = node.kind else { return false };
    // With OTP's semantics, only a supervisor ends the retries of a one-shot, and it has no unit.
    let asks_for_retries = keys.iter().any(|key| ["restart", "limit"].contains(&&*key.name));

    !node.has_restart_type(Restart::Temporary)
        && !node.runs_once()
        && !worker.init
        && (!worker.oneshot || asks_for_retries)
}

/// Returns the restarts that a unit's start limit allows, and their period in seconds. A unit has
/// one only if the tree gives up on that service for good.
///
/// systemd also counts the starts that another unit's crash or a client has caused, and those that
/// fail while a one-shot has not succeeded. Such a unit has no limit either.
fn start_limit(layout: &Layout<'_>, at: NodeIndex, keys: &[ExportedKey]) -> Option<(u32, u32)> {
    let node = &layout.nodes[at];
    let limit = node.limit()?;

    let is_final = is_restarted(node, keys) && limit.period > 0 && limit.retry_after.is_none();
    let has_other_starts =
        node.lazy || !leaders(layout, at).is_empty() || !checks::required(layout, at).is_empty();
    if is_final && !has_other_starts { Some((limit.intensity, limit.period)) } else { None }
}

/// Adds the restart type, the exit statuses, the start limit and the delay.
fn add_restarts(
    layout: &Layout<'_>,
    at: NodeIndex,
    (child, spec): (&Child, &Worker),
    keys: &[ExportedKey],
    options: &Options,
    unit: &mut Unit,
) {
    let node = &layout.nodes[at];
    worker::add_exit_statuses(child, spec, unit);
    if !is_restarted(node, keys) {
        unit.lines.retain(|line| !line.key.starts_with("Restart"));
        set(unit, Section::Unit, "StartLimitIntervalSec", "0");
        return;
    }
    set(
        unit,
        Section::Service,
        "Restart",
        if child.restart == Restart::Permanent { "always" } else { "on-failure" },
    );

    let backoff = gate::backoff(node);
    let mut delay = backoff.map(|backoff| backoff.first.min(backoff.max));
    if let Some((intensity, period)) = start_limit(layout, at, keys) {
        set(
            unit,
            Section::Unit,
            "StartLimitIntervalSec",
            escape::time(Duration::from_secs(period.into())),
        );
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
