//! Runs `systemd-analyze verify` on the requested units, because systemd is the authority on what
//! it accepts.
#![allow(
    clippy::disallowed_methods,
    reason = "a foreground command runs this tool and waits for it"
)]

use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use woodward_formats::units::Scope;
use woodward_formats::units::read::UnitGraph;
use woodward_formats::units::read::lint::{Finding, verifier};

/// The directories of the units that are installed on this host.
const INSTALLED_DIRS: &[&str] =
    &["/etc/systemd", "/run/systemd", "/usr/lib/systemd", "/lib/systemd", "/usr/local/lib/systemd"];

/// Returns the findings of `systemd-analyze verify` that are not already in `found`. Returns none
/// if the tool is missing or this host's release is not the target release.
pub(crate) fn verify(graph: &UnitGraph, scope: Scope, found: &[Finding]) -> Vec<Finding> {
    if crate::systemd::systemctl::host_release() != graph.release {
        return Vec::new();
    }
    let mut names: BTreeMap<PathBuf, String> = BTreeMap::new();
    let mut files: Vec<PathBuf> = Vec::new();
    for unit in graph.units.iter().filter(|unit| unit.asked && !unit.loaded.masked) {
        let whole = |file: &String| Some((fs::canonicalize(file).ok()?, file.clone()));
        names.extend(unit.loaded.files.iter().filter_map(whole));
        // An instance has no file of its own, so pass its name in the template's directory.
        let first = unit
            .loaded
            .files
            .first()
            .and_then(|file| fs::canonicalize(Path::new(file).parent()?).ok());
        files.extend(first.map(|directory| directory.join(&unit.loaded.name.full)));
    }
    let mut command = Command::new("systemd-analyze");
    command.args(["verify", "--man=no", "--generators=no", "--recursive-errors=no"]);
    command.args((scope == Scope::User).then_some("--user")).arg("--").args(&files);
    command.env("SYSTEMD_LOG_TARGET", "console-prefixed").env("SYSTEMD_LOG_LEVEL", "notice");
    command.env("SYSTEMD_LOG_COLOR", "0").env("SYSTEMD_LOG_LOCATION", "0").stdin(Stdio::null());
    let Ok(out) = command.output() else { return Vec::new() };
    let place = |file: &str| {
        let whole = fs::canonicalize(file).ok()?;
        let installed = INSTALLED_DIRS.iter().any(|directory| whole.starts_with(directory));
        Some((names.get(&whole)?.clone(), installed))
    };
    verifier::heard(graph, found, &String::from_utf8_lossy(&out.stderr), place)
}
