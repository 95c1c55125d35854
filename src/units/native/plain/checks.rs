//! Keeps a service from starting before its one-shots have succeeded, and a job from running while a dependency is down.
//!
//! An `ExecStartPre=` fails the start, so that `Restart=` tries again. `Requires=` would stop a running service when
//! the one-shot runs again, and never start it after a failure. `Requisite=` would leave a job inactive, not failed.

use woodward_engine::spec::Order;

use super::process::shell;
use super::{is_service, leaders, pull_in, set, steps};
use crate::units::native::layout::{Layout, Node, NodeIndex, NodeKind};
use crate::units::native::waits::is_step;
use crate::units::{Options, Scope, Section, Unit, escape};

/// Returns the nodes whose units must be active when this node starts.
pub(super) fn required(layout: &Layout<'_>, at: NodeIndex) -> Vec<NodeIndex> {
    let starts_with_tree =
        |other| steps(layout, other).all(|step| step == 0 || !layout.nodes[step].is_manual());
    // A temporary one-shot that its restart group has stopped never becomes active again.
    let stays_active = |other: NodeIndex| {
        let is_oneshot =
            matches!(layout.nodes[other].kind, NodeKind::Worker(worker) if worker.oneshot && !worker.job);
        is_oneshot && starts_with_tree(other) && (is_step(layout, other) || leaders(layout, other).is_empty())
    };

    let mut found = Vec::new();
    for step in steps(layout, at) {
        let (Some(child), Some((_, supervisor))) = (layout.nodes[step].child, layout.supervisor_of(step))
        else {
            continue;
        };

        for other in layout.predecessors(step) {
            let node = &layout.nodes[other];
            let is_named = node.child.is_some_and(|other| child.after.contains(&other.id));
            let is_needed_by_job = child.is_job() && is_service(layout, other) && !node.lazy;

            if is_step(layout, other) || is_named && (is_needed_by_job || stays_active(other)) {
                found.push(other);
            } else if supervisor.order == Order::Dependencies {
                found.extend(
                    node.subtree.clone().filter(|&below| is_step(layout, below) && starts_with_tree(below)),
                );
            }
        }
    }
    found
}

/// Returns a shell command for each of the `required` nodes, which succeeds if its unit is active.
pub(super) fn commands(layout: &Layout<'_>, required: &[NodeIndex], options: &Options) -> Vec<String> {
    required.iter().map(|&other| is_active(&layout.nodes[other], options)).collect()
}

fn is_active(node: &Node<'_>, options: &Options) -> String {
    format!("{} -q is-active {}", systemctl(options), escape::shell(&node.unit))
}

fn systemctl(options: &Options) -> &'static str {
    if options.scope == Scope::System { "/bin/systemctl" } else { "/bin/systemctl --user" }
}

/// Returns the [`commands`] for a service with a user, whose systemctl exits with 1 on a host without D-Bus. They
/// then read what the [`state_unit`] has recorded, which each start of the service pulls in.
pub(super) fn unprivileged_commands(
    layout: &Layout<'_>,
    required: &[NodeIndex],
    options: &Options,
    service: &mut Unit,
) -> Vec<String> {
    let tree = &layout.nodes[0].stem;
    let mut commands = Vec::new();

    for node in required.iter().map(|&other| &layout.nodes[other]) {
        pull_in(service, &format!("{tree}.state@{}", node.unit));
        let marker = escape::shell(&format!("/run/{}.active", node.unit));
        commands.push(format!("{} 2>/dev/null || [ $? = 1 -a -e {marker} ]", is_active(node, options)));
    }
    commands
}

/// Returns the template that records in `/run` whether a unit is active. Root's systemctl needs no D-Bus.
pub(super) fn state_unit(root: &Node<'_>, target: &str) -> Unit {
    let script =
        "if /bin/systemctl -q is-active $0; then touch /run/$0.active; else rm -f /run/$0.active; fi";

    let mut unit = helper(root, "state", "Records whether %i is active", script, target);
    set(&mut unit, Section::Unit, "After", format!("%i.service {}.start@%i.service", root.stem));
    unit
}

/// Makes a service pull in the [`start_unit`] for each of its `required` one-shots.
pub(super) fn start_oneshots(layout: &Layout<'_>, required: &[NodeIndex], service: &mut Unit) {
    for &other in required {
        pull_in(service, &format!("{}.start@{}", layout.nodes[0].stem, layout.nodes[other].unit));
    }
}

/// Returns the template that starts a one-shot which has not run. It stays active while a service needs it, because
/// with a direct `Wants=`, each attempt of a waiting service would run a failed or stopped one-shot again.
pub(super) fn start_unit(root: &Node<'_>, target: &str, options: &Options) -> Unit {
    let systemctl = systemctl(options);
    let script = format!("[ $({systemctl} is-active $0) = inactive ] && {systemctl} start --no-block $0");

    let mut unit = helper(root, "start", "Starts %i unless it has run", &script, target);
    set(&mut unit, Section::Unit, "After", "%i.service");
    set(&mut unit, Section::Unit, "StopWhenUnneeded", "yes");
    set(&mut unit, Section::Service, "RemainAfterExit", "yes");
    unit
}

/// Makes the start fail unless all `commands` succeed.
pub(super) fn add_lines(commands: &[String], service: &mut Unit) {
    for command in commands.iter().rev() {
        // The service's own libraries can break systemctl, whose status could also be in `SuccessExitStatus=`.
        let line = shell(&format!("LD_LIBRARY_PATH= {command} || exit 255"));
        service.set_first(Section::Service, "ExecStartPre", line, "after", "");
    }
}

/// Makes each start of a service pull in the [`wait_unit`].
pub(super) fn spare_start_limit(root: &Node<'_>, service: &mut Unit) {
    pull_in(service, &format!("{}.wait@%N.service", root.stem));
}

/// Returns the template that clears the start count of a service whose last start has failed a check. Without it,
/// the wait for a one-shot would use up the service's start limit within seconds.
pub(super) fn wait_unit(root: &Node<'_>, target: &str, options: &Options) -> Unit {
    let systemctl = systemctl(options);
    let script = format!(
        "{systemctl} show -P ExecStartPre $0 | grep -q 'is-active.*status=255' && {systemctl} reset-failed $0"
    );

    helper(root, "wait", "Resets the start limit of %i while it waits for a one-shot", &script, target)
}

/// Returns a template that runs a script, whose `$0` is the service that the instance is named after.
fn helper(root: &Node<'_>, name: &str, description: &str, script: &str, target: &str) -> Unit {
    let mut unit = Unit::new(format!("{}.{name}@.service", root.stem), root.path.clone());
    set(&mut unit, Section::Unit, "Description", description);
    set(&mut unit, Section::Unit, "PartOf", target);
    set(&mut unit, Section::Unit, "StartLimitIntervalSec", "0");
    set(&mut unit, Section::Service, "Type", "oneshot");
    set(&mut unit, Section::Service, "ExecStart", format!("-{} %i.service", shell(script)));
    set(&mut unit, Section::Service, "LogLevelMax", "notice");
    unit
}
