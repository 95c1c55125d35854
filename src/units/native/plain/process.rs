//! Writes what a plain service runs. These are the lines of a native unit, with standard tools in place of
//! woodward's helpers, and without the settings that only imitate woodward's defaults.

use std::path::PathBuf;

use super::set;
use crate::plan::{Probe, WorkerPlan};
use crate::tree::WrittenKey;
use crate::units::native::external;
use crate::units::native::layout::{Node, NodeKind};
use crate::units::native::worker::STOP_STATUS;
use crate::units::{Options, Rendering, Scope, Section, Unit, escape, readiness, service, sockets, template};

/// Adds the lines about a service's process, and returns its socket units.
pub(super) fn add_lines(
    node: &Node<'_>,
    described: &WorkerPlan,
    target: &str,
    options: &Options,
    unit: &mut Unit,
    rendering: &mut Rendering,
) -> Vec<Unit> {
    let Some(child) = node.child else { return Vec::new() };
    let deviations = &mut rendering.deviations;

    let mut plan =
        service::with_variables_in_probes(&external::with_command(described, options)).into_owned();
    if matches!(node.kind, NodeKind::Template(_)) {
        plan = template::argument(&plan, deviations);
    }
    plan.command_on_restart = None;
    let files = std::mem::take(&mut plan.environment_files);
    let probe = plan.ready.take_if(|probe| matches!(probe, Probe::Exec(_)) && described.external.is_none());

    service::lines(unit, &plan, child, options, deviations);
    readiness::lines(unit, &plan, child, options, deviations);
    if let Some(Probe::Exec(command)) = probe {
        let script = format!(
            "until {}; do kill -0 $MAINPID && /bin/sleep 0.2 || exit 1; done",
            escape::shell_words(&command)
        );
        unit.set_first(Section::Service, "ExecStartPost", shell("", &script), "ready.exec", "");
    }
    for file in files {
        let path = escape::specifiers(&file.path.to_string_lossy());
        set(unit, Section::Service, "EnvironmentFile", if file.may_miss { format!("-{path}") } else { path });
    }
    replace_directories(unit, &plan, options);
    template::fill(unit);

    let mut sockets = sockets::units(unit, &plan, target, options, deviations);
    for socket in &mut sockets {
        replace_directories(socket, &plan, options);
        socket.lines.retain(|line| match line.section {
            Section::Unit => ["Description", "PartOf"].contains(&line.key),
            _ => line.key != "TriggerLimitBurst",
        });
    }
    sockets
}

fn shell(prefix: &str, script: &str) -> String {
    escape::command(prefix, &["/bin/sh", "-c", script])
}

/// Creates `directories` with `mkdir`. `StateDirectory=` would change the owner and the mode of existing data.
fn replace_directories(unit: &mut Unit, plan: &WorkerPlan, options: &Options) {
    let helper =
        unit.lines.iter().position(|line| (line.key, line.why.key) == ("ExecStartPre", "directories"));
    let Some(section) = helper.map(|at| unit.lines.remove(at).section) else { return };

    let is_system = options.scope == Scope::System;
    let owner = match (&plan.identity.user, &plan.identity.group) {
        (user, Some(group)) => format!("{}:{group}", user.as_deref().unwrap_or_default()),
        (Some(user), None) if user.parse::<u32>().is_err() => format!("{user}:"),
        (user, None) => user.clone().unwrap_or_default(),
    };

    // Root must not follow a link that the service has put into one of its own directories.
    let is_inner =
        |path: &&PathBuf| plan.directories.iter().any(|outer| outer != *path && path.starts_with(outer));
    let (inner, outer): (Vec<&PathBuf>, Vec<&PathBuf>) = plan.directories.iter().partition(is_inner);
    let mkdir =
        |prefix, path: &PathBuf| escape::command(prefix, &["/bin/mkdir", "-p", &*path.to_string_lossy()]);

    for path in inner.into_iter().filter(|_| section == Section::Service) {
        unit.set_first(section, "ExecStartPre", mkdir("", path), "directories", "");
    }
    for path in outer {
        let line = if is_system && !owner.is_empty() {
            let (path, owner) = (escape::shell(&path.to_string_lossy()), escape::shell(&owner));
            shell(
                "+",
                &format!("[ -e {path} ] || {{ /bin/mkdir -p {path} && /bin/chown -h {owner} {path}; }}"),
            )
        } else {
            mkdir(if is_system { "+" } else { "" }, path)
        };
        unit.set_first(section, "ExecStartPre", line, "directories", "");
    }
}

/// Removes the lines that the tree has not asked for, so that systemd's defaults apply.
pub(super) fn drop_defaults(unit: &mut Unit, plan: &WorkerPlan, written: &[WrittenKey]) {
    let is_written = |name: &str| written.iter().any(|key| key.key == name && key.place.is_some());
    let stop_status = unit.values(Section::Woodward, STOP_STATUS).next().map(str::to_owned);
    let uses_path =
        unit.lines.iter().any(|line| line.key.starts_with("Exec") && line.value.contains("WOODWARD_PATH"));
    // The helper of a probe must outlive the stop signal.
    let has_helper = plan.health.is_some() || matches!(plan.ready, Some(Probe::Log(_)));

    unit.lines.retain(|line| match (line.key, &*line.value) {
        _ if line.section == Section::Woodward => false,
        ("Documentation" | "SourcePath" | "Slice" | "SyslogIdentifier" | "LogExtraFields", _) => false,
        ("OOMPolicy" | "IgnoreSIGPIPE", _) | ("TasksMax", "infinity") | ("Restart", "no") => false,
        ("StandardInput", "null") | ("StandardOutput", "journal") | ("StandardError", "inherit") => false,
        ("LogRateLimitIntervalSec", _) => plan.log_rate_limit.is_some(),
        ("Environment", _) if line.why.key.is_empty() => uses_path,
        ("SuccessExitStatus" | "RestartForceExitStatus", status) => Some(status) != stop_status.as_deref(),
        ("KillMode", _) => is_written("stop.kill") || is_written("stop.signal") || has_helper,
        ("TimeoutStopSec", _) => is_written("shutdown"),
        ("TimeoutStartSec", _) => {
            is_written("ready.within") || is_written("runtime_max") || plan.external.is_some()
        }
        _ => true,
    });
}
