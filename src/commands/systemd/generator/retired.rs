//! Keeps the units that a running tree still has, although its file no longer does.
//!
//! A reload starts and stops nothing. Without its file, the unit of a renamed or removed service
//! would keep its process and lose its dependencies, so it would outlast the tree and run beside
//! its successor. It is therefore *retired*: it works as before until the tree stops or restarts,
//! or until a new child starts.

use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};
use woodward_formats::units::{Mode, escape};
use woodward_runtime::systemd::claim::is_unit_running;

use super::GeneratedUnit;
use crate::systemd::systemctl::unit_patterns;

/// The file that lets retired units start. It is in the root's state directory, so it goes when the
/// tree stops.
const MARKER: &str = "has-retired-units";

/// The part that a unit has in a change which the running tree has not made yet.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Transition {
    Retired,
    /// The unit belongs to a new child, and stops the retired units before it starts.
    Successor,
}

impl GeneratedUnit {
    pub(super) fn value(&self, key: &str) -> Option<&str> {
        self.text.lines().rev().find_map(|line| line.strip_prefix(key)?.strip_prefix('='))
    }

    pub(super) fn is_supervised(&self) -> bool {
        self.value("Mode") == Some(Mode::Supervised.name())
    }
}

/// Returns whether the tree that has these units runs. Its root comes first.
pub(super) fn is_running(units: &[GeneratedUnit]) -> bool {
    units.first().is_some_and(|root| is_unit_running(Path::new("/run"), &root.name))
}

/// Returns the units of a running tree that is no longer generated. No target starts them again.
pub(super) fn until_stopped(units: &[GeneratedUnit]) -> Vec<GeneratedUnit> {
    units.iter().map(|unit| GeneratedUnit { wanted_by: Vec::new(), ..unit.clone() }).collect()
}

/// Adds the `last` units that the running tree still needs to its new `units`. Fails if the running
/// units could not be stopped with the new files.
pub(super) fn carry_over(
    last: &[GeneratedUnit],
    mut units: Vec<GeneratedUnit>,
) -> Result<Vec<GeneratedUnit>, String> {
    let Some(root) = last.first() else { return Ok(units) };
    if !is_running(last) {
        return Ok(units);
    }

    let changes_mode = |old: &GeneratedUnit| {
        units.iter().any(|new| new.name == old.name && new.is_supervised() != old.is_supervised())
    };
    if units.first().is_none_or(|new| new.name != root.name) || last.iter().any(changes_mode) {
        let root = &root.name;
        return Err(format!(
            "a running tree cannot change its id or its mode; stop {root}, and then reload"
        ));
    }

    let Some(directory) = root.value("RuntimeDirectory") else { return Ok(units) };
    let marker = PathBuf::from(format!("/run/{directory}/{MARKER}"));
    // A restart of the tree has completed the earlier changes.
    let is_unfinished = marker.exists();
    let last: Vec<&GeneratedUnit> = last
        .iter()
        .filter(|old| is_unfinished || old.transition != Some(Transition::Retired))
        .collect();

    let is_gone = |old: &&&GeneratedUnit| units.iter().all(|new| new.name != old.name);
    let retired: Vec<GeneratedUnit> =
        last.iter().filter(is_gone).map(|old| retire(old, &marker)).collect();
    if retired.is_empty() {
        return Ok(units);
    }
    fs::write(&marker, "")
        .map_err(|error| format!("cannot write {}: {error}", marker.display()))?;

    let names: Vec<&str> = retired.iter().map(|unit| unit.name.as_str()).collect();
    let is_established =
        |old: &GeneratedUnit| !is_unfinished || old.transition != Some(Transition::Successor);
    for new in &mut units {
        if !last.iter().any(|old| old.value("Path") == new.value("Path") && is_established(old)) {
            make_successor(new, &names);
        }
    }

    units.extend(retired);
    Ok(units)
}

fn retire(old: &GeneratedUnit, marker: &Path) -> GeneratedUnit {
    let marker = escape::specifiers(&marker.to_string_lossy());
    let drop_in = format!(
        "# This unit is no longer in the tree file. It does not start again after the tree has stopped or restarted.\n\
         [Unit]\nConditionPathExists={marker}\nCollectMode=inactive-or-failed\n"
    );

    GeneratedUnit { drop_in: Some(drop_in), transition: Some(Transition::Retired), ..old.clone() }
}

fn make_successor(new: &mut GeneratedUnit, retired: &[&str]) {
    let section = match new.name.rsplit_once('.') {
        Some((_, "service")) => "Service",
        Some((_, "socket")) => "Socket",
        _ => "",
    };
    new.transition = Some(Transition::Successor);
    if section.is_empty() {
        return;
    }

    let stop =
        ["/usr/bin/systemctl", "stop", "--job-mode=ignore-requirements", "--"].map(str::to_owned);
    let command = escape::command("-+", &[&stop[..], &unit_patterns(retired)].concat());
    new.drop_in = Some(format!(
        "# This unit may replace one that is no longer in the tree file.\n[{section}]\nExecStartPre={command}\n"
    ));
}
