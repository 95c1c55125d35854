//! Writes what a plain service runs. The writers of native units get a plan without the keys for
//! which they would call woodward, and standard tools take their place.

use std::fmt::Write as _;

use woodward_engine::spec::Child;
use woodward_model::plan::{Probe, Reload, WorkerPlan};
use woodward_model::tree::ExportedKey;
use woodward_model::tree::keys::{Plain, find_of_service};

use super::{directories, set};
use crate::units::native::external;
use crate::units::native::layout::{Node, NodeKind};
use crate::units::{
    self, Deviates, Line, Options, Section, Unit, escape, readiness, service, template,
};

/// Stops the main process and waits for its exit. `MAINPID` is unset after a crash. The script
/// looks up no program, because the service may have a `PATH` of its own.
const STOP_MAIN: &str = "[ -z $MAINPID ] || { kill -TERM $MAINPID; kill -CONT $MAINPID; \
                         while kill -0 $MAINPID; do /bin/sleep 0.1; done; } 2>&-";
/// The comment above that line.
pub(super) const STOP_MAIN_COMMENT: &str = "\
# The first signal comes from this line, not from KillSignal=, and goes only to the main process.
# When that has exited or the timeout has passed, systemd stops the remaining processes.
";
/// The lines that only repeat systemd's defaults.
const REDUNDANT: [(&str, &str); 3] =
    [("StandardInput", "null"), ("StandardOutput", "journal"), ("StandardError", "inherit")];

/// Returns the plan of a node's unit.
pub(super) fn adapted(
    node: &Node<'_>,
    described: &WorkerPlan,
    options: &Options,
    deviations: &mut Vec<Deviates>,
) -> WorkerPlan {
    let mut plan =
        service::with_variables_in_probes(&external::with_command(described, options)).into_owned();
    if matches!(node.kind, NodeKind::Template(_)) {
        plan = template::argument(&plan, deviations);
    } else {
        make_programs_absolute(&mut plan);
    }
    plan.command_on_restart = None;
    plan
}

/// Joins each program such as `venv/bin/gunicorn` to the working directory, so that it needs no
/// shell.
fn make_programs_absolute(plan: &mut WorkerPlan) {
    let Some(directory) = plan.working_directory.as_ref().filter(|path| path.is_absolute()) else {
        return;
    };

    let mut commands = vec![&mut plan.command];
    commands.extend(
        plan.before_start.iter_mut().chain(&mut plan.after_ready).chain(&mut plan.after_stop),
    );
    commands.extend(&mut plan.stop.command);
    if let Some(Reload::Command(command)) = &mut plan.reload {
        commands.push(command);
    }

    for program in commands.into_iter().filter_map(|command| command.first_mut()) {
        let joined = directory.join(program.strip_prefix("./").unwrap_or(program));
        if program.contains('/')
            && let Some(path) = joined.to_str().filter(|path| escape::is_program(path))
        {
            path.clone_into(program);
        }
    }
}

/// Adds the lines about a service's process to its empty unit.
pub(super) fn add_lines(
    plan: &WorkerPlan,
    child: &Child,
    keys: &[ExportedKey],
    options: &Options,
    unit: &mut Unit,
    deviations: &mut Vec<Deviates>,
) {
    let mut plan = plan.clone();
    let is_external = plan.external.is_some();
    let files = std::mem::take(&mut plan.environment_files);
    let probe = plan.ready.take_if(|probe| matches!(probe, Probe::Exec(_)) && !is_external);

    service::lines(unit, &plan, child, options, deviations);
    readiness::lines(unit, &plan, child, options, deviations);
    // An external child waits without a limit, and `ready.within` also limits a one-shot.
    let has_timeout = is_external || keys.iter().any(|key| key.name == "ready.within");
    unit.lines
        .retain(|line| is_exported(line, keys) || has_timeout && line.key == "TimeoutStartSec");
    if !keys.iter().any(|key| key.name == "stop.kill") {
        signal_leftovers(&plan, unit);
    }

    if let Some(Probe::Exec(command)) = probe {
        // The first attempt has as long as under `woodward run`. The limit doubles in case the
        // probe is only slow.
        let script = format!(
            "limit=10; until /usr/bin/timeout -k 1 $limit {}; do [ $? = 124 ] && limit=$((limit * 2)); \
             kill -0 $MAINPID && /bin/sleep 0.2 || exit 255; done",
            escape::shell_words(&command)
        );
        unit.set_first(Section::Service, "ExecStartPost", shell(&script), "ready.exec", "");
    }
    for file in files {
        let path = escape::specifiers(&file.path.to_string_lossy());
        set(
            unit,
            Section::Service,
            "EnvironmentFile",
            if file.may_miss { format!("-{path}") } else { path },
        );
    }
    if let Some(link) = &plan.runbook {
        set(unit, Section::Unit, "Documentation", escape_url(link));
    }
}

/// Lets a stop reach an application behind a launcher, to which `KillMode=mixed` alone would give
/// SIGKILL.
fn signal_leftovers(plan: &WorkerPlan, unit: &mut Unit) {
    // The helper of a probe must outlive the stop signal, and only SIGTERM means the same to every
    // process.
    let has_helper = plan.health.is_some() || matches!(plan.ready, Some(Probe::Log(_)));
    if has_helper || unit.values(Section::Service, "KillSignal").next().is_some() {
        return;
    }

    if plan.oneshot {
        // systemd runs no `ExecStop=` for a one-shot that is still running.
        unit.lines.retain(|line| line.key != "KillMode");
    } else if plan.external.is_none() {
        unit.lines.retain(|line| !["KillMode", "TimeoutStopFailureMode"].contains(&line.key));
        set(unit, Section::Service, "ExecStop", format!("-{}", shell(STOP_MAIN)));
    }
}

/// Returns whether a line stops the main process before systemd signals the others.
pub(super) fn stops_main_process(line: &Line) -> bool {
    line.key == "ExecStop" && line.value.contains(STOP_MAIN)
}

/// Returns whether a line of the native writers belongs in a plain unit.
fn is_exported(line: &Line, keys: &[ExportedKey]) -> bool {
    if line.section == Section::Woodward || REDUNDANT.contains(&(line.key, &*line.value)) {
        return false;
    }
    // No key asks for such a line. `systemd-defaults` reports those that a service could notice.
    if line.why.key.is_empty() {
        return line.key == "Environment";
    }

    let plain = find_of_service(line.why.key).and_then(|found| found.key.plain);
    plain != Some(Plain::RenderedIfSet) || keys.iter().any(|key| key.name == line.why.key)
}

/// Returns the socket units of a service, and makes the service require them.
pub(super) fn sockets(
    service: &mut Unit,
    plan: &WorkerPlan,
    target: &str,
    options: &Options,
    deviations: &mut Vec<Deviates>,
) -> Vec<Unit> {
    let mut sockets = units::sockets::units(service, plan, target, options, deviations);
    for socket in &mut sockets {
        directories::add_to_socket(socket, plan, options);
        socket.lines.retain(|line| match line.section {
            Section::Unit => ["Description", "PartOf"].contains(&line.key),
            _ => line.key != "TriggerLimitBurst",
        });
    }
    sockets
}

pub(super) fn shell(script: &str) -> String {
    escape::command("", &["/bin/sh", "-c", script])
}

/// Escapes a URL for `Documentation=`, which allows only ASCII.
fn escape_url(url: &str) -> String {
    let mut text = String::new();
    for byte in url.bytes() {
        if byte.is_ascii_graphic() && !b"\"'\\".contains(&byte) {
            text.push(char::from(byte));
        } else {
            write!(text, "%{byte:02X}").expect("a string takes everything");
        }
    }
    escape::specifiers(&text)
}
