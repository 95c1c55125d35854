//! Renders the template that retries a service whose processes systemd cannot set up, for example
//! because its user or working directory is missing, its mount has failed, or the address of its
//! socket is in use. `commands/systemd/admission/launch.rs` explains how it works.

use super::layout::Layout;
use super::{common, gate};
use crate::units::{Line, Options, Scope, Section, Unit};

/// The end of the template's name.
pub(crate) const SUFFIX: &str = ".retry@.service";

/// The beginnings of the keys that can fail before any command is executed.
const FALLIBLE_KEYS: &[&str] = &[
    "CPUAffinity",
    "CPUScheduling",
    "Group",
    "IOScheduling",
    "Limit",
    "LoadCredential",
    "Nice",
    "PrivateTmp",
    "ProtectSystem",
    "ReadOnlyPaths",
    "RequiresMountsFor",
    "SupplementaryGroups",
    "User",
    "WorkingDirectory",
];

/// Makes the units that need it trigger the template, and adds the template if any does.
pub(super) fn add(layout: &Layout<'_>, options: &Options, units: &mut Vec<Unit>) {
    let root = &layout.nodes[0];
    let name = format!("{}{SUFFIX}", root.stem);
    let rule = "systemd calls a start skipped if it cannot set up the process, so this unit retries that failure";

    let mut is_needed = false;
    for unit in units.iter_mut() {
        for &key in trigger_keys(unit) {
            let rule = if key == "OnSuccess" {
                rule
            } else {
                "systemd would not retry the service after this failure"
            };
            unit.set(Section::Unit, key, name.replace("@.", "@%N."), "", rule);
            is_needed = true;
        }
    }
    if !is_needed {
        return;
    }

    let mut unit = Unit::new(name, root.path.clone());
    common::add_description(&mut unit, "Retries a service whose process cannot be set up", options);

    let command = gate::verb("retry", root, "%i.service", options);
    let lines = [
        (Section::Unit, "PartOf", "%i.service", "stopping the service cancels the retries"),
        (
            Section::Unit,
            "DefaultDependencies",
            "no",
            "the unit is also triggered during a shutdown",
        ),
        (Section::Unit, "StartLimitIntervalSec", "0", "the unit runs whenever its service fails"),
        (
            Section::Service,
            "ExecStart",
            &*command,
            "counts the failure, waits for the backoff and starts the service",
        ),
        (
            Section::Service,
            "Slice",
            manager_slice(options),
            "a slice of its own could not start during a shutdown",
        ),
        (Section::Service, "LogLevelMax", "notice", "a run that finds nothing to do is not logged"),
        (Section::Service, "SyslogLevel", "err", "the command reports only failures"),
        (Section::Woodward, "Role", "retry", "the unit represents no child of the tree"),
    ];

    for (section, key, value, rule) in lines {
        unit.set(section, key, value, "", rule);
    }
    units.push(unit);
}

/// Returns a slice that is always active.
fn manager_slice(options: &Options) -> &'static str {
    if options.scope == Scope::User { "-.slice" } else { "system.slice" }
}

/// Returns the dependencies that notice such a failure of a unit, if it can have one.
fn trigger_keys(unit: &Unit) -> &'static [&'static str] {
    let can_fail = |line: &Line| {
        let may_be_missing = line.key == "WorkingDirectory" && line.value.starts_with('-');
        line.value.starts_with("append:")
            || line.key == "ExecStart" && line.why.key == "output.file"
            || !may_be_missing && FALLIBLE_KEYS.iter().any(|key| line.key.starts_with(key))
    };
    if !unit.name.ends_with(".socket") && !unit.lines.iter().any(can_fail) {
        return &[];
    }

    let can_be_skipped =
        unit.values(Section::Service, "ExecCondition").any(|line| !line.starts_with('-'));
    if can_be_skipped { &["OnSuccess", "OnFailure"] } else { &["OnFailure"] }
}
