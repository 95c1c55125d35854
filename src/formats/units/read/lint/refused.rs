//! Finds units that systemd loads but refuses to start.

use woodward_model::util::diagnostic::Severity;

use super::super::Loaded;
use super::super::specifiers::unescape;
use super::super::text::Assignment;
use super::super::values;
use super::{Findings, Level, Pitfall};

const REFUSED: Pitfall = Pitfall {
    name: "refused",
    level: Level::Error,
    means: "systemd rejects the unit, so it cannot be started.",
    remedy: "",
};

pub(crate) const ALL: &[&Pitfall] = &[&REFUSED];

pub(crate) fn check_unit(findings: &mut Findings<'_>, at: usize) {
    let unit = findings.unit(at);
    if unit.loaded.files.is_empty() || unit.loaded.refused {
        return;
    }
    match &*unit.loaded.name.kind {
        "service" => {
            check_commands(findings, at);
            check_forced_restart(findings, at);
        }
        "mount" | "automount" | "swap" => check_mount_name(findings, at),
        "timer" => check_triggers(findings, at, "Timer", "On", is_timer_trigger),
        "path" => check_triggers(findings, at, "Path", "", |_, a| {
            (a.key.starts_with("Path") || a.key == "DirectoryNotEmpty")
                && a.value.starts_with(['/', '%'])
        }),
        "socket" => check_socket_service(findings, at),
        _ => {}
    }
    check_names(findings, at);
}

/// Checks the number of `ExecStart=` commands, and `Restart=` on a one-shot.
fn check_commands(findings: &mut Findings<'_>, at: usize) {
    let unit = findings.unit(at);
    let Some(service) = &unit.service else { return };
    let starts = unit.loaded.commands("Service", "ExecStart");
    if service.kind != "oneshot" && starts.len() > 1 {
        let diagnostic = starts[1].0.at_value(
            Severity::Error,
            starts[1].1.range.clone(),
            format!(
                "only Type=oneshot allows a second ExecStart= (this unit has Type={})",
                service.kind
            ),
        );
        findings.report(&REFUSED, at, diagnostic);
    }

    let name = &unit.loaded.name.full;
    let acts = unit.loaded.last("Unit", "SuccessAction").is_some();
    let ends = unit.loaded.last("Service", "ExecStop").is_some();
    if starts.is_empty() && !acts && !(ends && service.remains) {
        let mut diagnostic = findings.graph.about(at, format!("{name} has no ExecStart="));
        if ends {
            diagnostic.message =
                format!("{name} has ExecStop= but no ExecStart=, so it does not stay active");
            diagnostic.hint = Some("add RemainAfterExit=yes".to_owned());
        }
        findings.report(&REFUSED, at, diagnostic);
    }

    if service.kind == "oneshot" && matches!(&*service.restart, "always" | "on-success") {
        let message = format!("Type=oneshot does not allow Restart={}", service.restart);
        findings.report_at_key(&REFUSED, at, ("Service", "Restart"), message);
    }
}

/// Checks that a one-shot does not have `RestartForceExitStatus=`.
fn check_forced_restart(findings: &mut Findings<'_>, at: usize) {
    let unit = findings.unit(at);
    let oneshot = unit.service.as_ref().is_some_and(|service| service.kind == "oneshot");
    if oneshot && unit.loaded.last("Service", "RestartForceExitStatus").is_some() {
        let message = "Type=oneshot does not allow RestartForceExitStatus=";
        findings.report_at_key(&REFUSED, at, ("Service", "RestartForceExitStatus"), message);
    }
}

/// Checks that a mount, automount or swap unit is named after its path.
fn check_mount_name(findings: &mut Findings<'_>, at: usize) {
    let loaded = &findings.unit(at).loaded;
    let (section, key) = match &*loaded.name.kind {
        "mount" => ("Mount", "Where"),
        "automount" => ("Automount", "Where"),
        _ => ("Swap", "What"),
    };
    let Some(assignment) = loaded.last(section, key).filter(|a| !a.value.contains('%')) else {
        return;
    };
    let written =
        assignment.value.split('/').filter(|part| !part.is_empty()).collect::<Vec<_>>().join("/");
    let stem = loaded.name.full.rsplit_once('.').map_or("", |(stem, _)| stem);
    let named = if stem == "-" { String::new() } else { unescape(stem) };
    if assignment.value.starts_with('/') && written != named {
        let mut diagnostic = assignment.whole(
            Severity::Error,
            format!("this path does not match the unit's name, which implies /{named}"),
        );
        diagnostic.hint = Some(format!(
            "rename the unit to the output of systemd-escape --path --suffix={} /{written}",
            loaded.name.kind
        ));
        findings.report(&REFUSED, at, diagnostic);
    }
}

/// Checks that a timer or path unit has a valid trigger.
fn check_triggers(
    findings: &mut Findings<'_>,
    at: usize,
    section: &str,
    begin: &str,
    valid: impl Fn(&Loaded, &Assignment) -> bool,
) {
    let loaded = &findings.unit(at).loaded;
    let mut lines =
        loaded.assignments.iter().filter(|a| a.section == section && a.key.starts_with(begin));
    if !lines.any(|a| valid(loaded, a)) {
        let message = format!("{} has no valid trigger", loaded.name.full);
        findings.report(&REFUSED, at, findings.graph.about(at, message));
    }
}

fn is_timer_trigger(loaded: &Loaded, a: &Assignment) -> bool {
    let value = loaded.name.expand(&a.value).0;
    match &*a.key {
        "OnCalendar" => values::is_calendar(&value),
        "OnClockChange" | "OnTimezoneChange" => values::boolean(&value) == Some(true),
        _ => values::span(&value).is_some(),
    }
}

/// Checks that a socket unit's service exists.
fn check_socket_service(findings: &mut Findings<'_>, at: usize) {
    let graph = findings.graph;
    let loaded = &graph.units[at].loaded;
    let stem = loaded.name.full.trim_end_matches(".socket");
    let accepts = values::boolean(&loaded.text("Socket", "Accept", "no")) == Some(true);
    let service = if accepts { format!("{stem}@.service") } else { format!("{stem}.service") };
    let service = loaded.text("Socket", "Service", &service);
    let there = |name: &str| graph.find(name).is_some() || (accepts && graph.has_file(name));
    // systemd ships this socket, and expects a syslog package to provide its service.
    let awaits_a_package = loaded.name.full == "syslog.socket";
    if !there(&service) && !loaded.name.is_template() && !awaits_a_package {
        let message =
            format!("{service} does not exist, so {} cannot be started", loaded.name.full);
        findings.report(&REFUSED, at, findings.graph.about(at, message));
    }
}

/// Checks for invalid user names, group names and working directories.
fn check_names(findings: &mut Findings<'_>, at: usize) {
    let loaded = &findings.unit(at).loaded;
    for a in &loaded.assignments {
        let value = loaded.name.expand(&a.value).0;
        if value.is_empty() || value.contains('%') {
            continue;
        }
        let message = match &*a.key {
            "User" | "Group" if !is_valid_user_name(&value) => {
                format!("\"{value}\" is not a valid user or group name")
            }
            "SupplementaryGroups" => {
                match value.split_whitespace().find(|name| !is_valid_user_name(name)) {
                    Some(name) => format!("\"{name}\" is not a valid group name"),
                    None => continue,
                }
            }
            "WorkingDirectory" if !is_directory(&value) => {
                format!("{value} is not an absolute path")
            }
            _ => continue,
        };
        let mut diagnostic = a.whole(Severity::Error, message);
        let unquoted = value.trim_matches(['"', '\'']);
        if a.key == "WorkingDirectory" && is_directory(unquoted) {
            diagnostic.hint = Some(format!("the quotes become part of the path; write {unquoted}"));
        }
        findings.report(&REFUSED, at, diagnostic);
    }
}

fn is_directory(value: &str) -> bool {
    let path = value.strip_prefix('-').unwrap_or(value);
    path == "~" || path.starts_with('/')
}

/// Returns whether `name` is a valid user or group name: no colon, slash, whitespace or control
/// character, no leading `-`, and not too long.
fn is_valid_user_name(name: &str) -> bool {
    let wrong = |c: char| c.is_control() || c.is_whitespace() || ":/".contains(c);
    !name.contains(wrong)
        && !name.starts_with('-')
        && !matches!(name, "." | "..")
        && name.len() <= 256
}
