//! Keeps a service from starting before its one-shots have succeeded, and a job from running while
//! a dependency is down.
//!
//! An `ExecStartPre=` fails the start, so that `Restart=` tries again. `Requires=` would stop a
//! running service when the one-shot runs again, and never start it after a failure. `Requisite=`
//! would leave a job inactive, not failed.

use woodward_engine::spec::Order;
use woodward_model::plan::WorkerPlan;

use super::process::shell;
use super::{is_manual, is_service, leaders, pull_in, set, steps};
use crate::units::native::layout::{Layout, Node, NodeIndex, NodeKind};
use crate::units::native::waits::is_step;
use crate::units::{Options, Scope, Section, Unit, escape};

/// Returns the nodes whose units must be active when this node starts.
pub(super) fn required(layout: &Layout<'_>, at: NodeIndex) -> Vec<NodeIndex> {
    let starts_with_tree = |other| !is_manual(layout, other);
    // A temporary one-shot that its restart group has stopped never becomes active again.
    let stays_active = |other: NodeIndex| {
        let is_oneshot = matches!(layout.nodes[other].kind, NodeKind::Worker(worker) if worker.oneshot && !worker.job);
        is_oneshot
            && starts_with_tree(other)
            && (is_step(layout, other) || leaders(layout, other).is_empty())
    };

    let mut found = Vec::new();
    for step in steps(layout, at) {
        let (Some(child), Some((_, supervisor))) =
            (layout.nodes[step].child, layout.supervisor_of(step))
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
                    node.subtree
                        .clone()
                        .filter(|&below| is_step(layout, below) && starts_with_tree(below)),
                );
            }
        }
    }
    found
}

/// Returns the command that succeeds if a node's unit is active.
pub(super) fn is_active(node: &Node<'_>, options: &Options) -> Vec<String> {
    systemctl(options)
        .split(' ')
        .chain(["-q", "is-active", &*node.unit])
        .map(str::to_owned)
        .collect()
}

/// Returns the beginning of a `systemctl` command for the units' manager.
pub(super) fn systemctl(options: &Options) -> &'static str {
    if options.scope == Scope::System { "/bin/systemctl" } else { "/bin/systemctl --user" }
}

/// Returns whether a service's own systemctl exits with 1 on a host without D-Bus.
pub(super) fn needs_bus(plan: &WorkerPlan, options: &Options) -> bool {
    let user = plan.identity.user.as_deref();

    options.scope == Scope::System && !matches!(user, None | Some("root" | "0"))
}

/// Makes the start fail unless the units of all `required` nodes are active. A service that
/// [`needs_bus`] falls back on what the [`state_unit`] has recorded, which each of its starts pulls
/// in.
pub(super) fn add_lines(
    layout: &Layout<'_>,
    required: &[NodeIndex],
    plan: &WorkerPlan,
    options: &Options,
    service: &mut Unit,
) {
    // systemd applies `SuccessExitStatus=` to these commands too, so a shell must then replace
    // their status.
    let has_code = |statuses: &str| statuses.split(' ').any(|status| status.parse::<u8>().is_ok());
    let allows_failure = service.values(Section::Service, "SuccessExitStatus").any(has_code);

    // The service's own libraries can break systemctl.
    let mut lines = Vec::new();
    for node in required.iter().map(|&other| &layout.nodes[other]) {
        let command = is_active(node, options);
        let script = format!("LD_LIBRARY_PATH= {}", escape::shell_words(&command));

        if needs_bus(plan, options) {
            pull_in(service, &format!("{}.state@{}", layout.nodes[0].stem, node.unit));
            let marker = escape::shell(&format!("/run/{}.active", node.unit));
            lines.push(shell(&format!(
                "{script} 2>/dev/null || [ $? = 1 -a -e {marker} ] || exit 255"
            )));
        } else if allows_failure {
            lines.push(shell(&format!("{script} || exit 255")));
        } else {
            lines.push(format!(
                "/usr/bin/env -u LD_LIBRARY_PATH {}",
                escape::words(command.iter().map(String::as_str))
            ));
        }
    }

    for line in lines.into_iter().rev() {
        service.set_first(Section::Service, "ExecStartPre", line, "after", "");
    }
}

/// Returns the template that records in `/run` whether a unit is active. Root's systemctl needs no
/// D-Bus.
pub(super) fn state_unit(root: &Node<'_>, target: &str) -> Unit {
    let script = "if /bin/systemctl -q is-active $0; then touch /run/$0.active; else rm -f /run/$0.active; fi";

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

/// Returns the template that starts a one-shot which has not run. It stays active while a service
/// needs it, because with a direct `Wants=`, each attempt of a waiting service would run a failed
/// or stopped one-shot again.
pub(super) fn start_unit(root: &Node<'_>, target: &str, options: &Options) -> Unit {
    let systemctl = systemctl(options);
    let script =
        format!("[ $({systemctl} is-active $0) = inactive ] && {systemctl} start --no-block $0");

    let mut unit = helper(root, "start", "Starts %i unless it has run", &script, target);
    set(&mut unit, Section::Unit, "After", "%i.service");
    set(&mut unit, Section::Unit, "StopWhenUnneeded", "yes");
    set(&mut unit, Section::Service, "RemainAfterExit", "yes");
    unit
}

/// Returns a template that runs a script, whose `$0` is the service that the instance is named
/// after.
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
