//! Keeps a service's environment away from the commands that its unit runs as root.
//!
//! systemd gives all commands of a unit the same environment, including those with the prefix `+`.
//! These commands are woodward's helpers, and their first step is to discard it. That is too late
//! for the *reserved* variables, which the dynamic loader reads before `main`, or which a helper
//! expects from systemd. The unit therefore has those under other names, and each of the service's
//! own commands runs through `woodward units service-environment`, which restores the names.

use woodward_model::plan::files;
use woodward_model::plan::{Sandbox, WorkerPlan};
use woodward_model::tree::packaged::DIGEST_VARIABLE;

use crate::units::{Options, Scope, Unit, escape};

/// The prefix of a reserved variable's name in a unit.
pub const PREFIX: &str = "WOODWARD_SERVICE_";
/// The flag with which `woodward units environment` renames the reserved variables.
pub const RENAME_FLAG: &str = "--rename-reserved";
/// The command that restores the names.
pub const WRAPPER: &str = "service-environment";
/// The variables of systemd that root's helpers keep.
pub const FROM_SYSTEMD: [&str; 6] =
    ["EXIT_CODE", "EXIT_STATUS", "JOURNAL_STREAM", "MANAGERPID", "NOTIFY_SOCKET", "SERVICE_RESULT"];

/// The characters that can precede the program in a generated command line.
const COMMAND_PREFIXES: [char; 3] = ['-', ':', '+'];

/// Returns whether a variable has an effect on a helper that discards its environment.
pub fn is_reserved(name: &str) -> bool {
    let is_read_early =
        ["LD_", "GLIBC_", "MALLOC_", "WOODWARD_"].iter().any(|start| name.starts_with(start));

    is_read_early && ![DIGEST_VARIABLE, files::DIGEST_VARIABLE].contains(&name)
        || FROM_SYSTEMD.contains(&name)
}

/// Renames the reserved variables of a service's unit, and wraps the service's commands.
pub(super) fn rename(unit: &mut Unit, plan: &WorkerPlan, options: &Options) {
    if options.scope == Scope::User || !may_have_reserved(plan) {
        return;
    }

    let wrapper =
        format!("{} units {WRAPPER} --", escape::word(&options.program.to_string_lossy()));
    for line in &mut unit.lines {
        match (line.key, line.why.key) {
            ("Environment", "environment") => {
                let assignment = line.value.trim_start_matches('"');
                if assignment.split_once('=').is_some_and(|(name, _)| is_reserved(name)) {
                    line.value.insert_str(line.value.len() - assignment.len(), PREFIX);
                    line.why.rule =
                        "Sets this variable for the service, but not for root's commands.";
                }
            }
            ("ExecStartPre", "environment_file") => line.value += &format!(" {RENAME_FLAG}"),
            (key, _) if key.starts_with("Exec") && key != "ExecSearchPath" => {
                let (prefix, command) = split_prefix(&line.value);
                if !prefix.contains('+') {
                    line.value = format!("{prefix}{wrapper} {command}");
                }
            }
            _ => {}
        }
    }
}

/// An environment file can gain a variable at any time. That only matters if the service has fewer
/// privileges than the helpers.
fn may_have_reserved(plan: &WorkerPlan) -> bool {
    let is_confined = plan.identity.user.is_some() || plan.sandbox != Sandbox::default();

    plan.environment.iter().any(|(name, _)| is_reserved(name))
        || is_confined && !plan.environment_files.is_empty()
}

pub(super) fn split_prefix(value: &str) -> (&str, &str) {
    value.split_at(value.len() - value.trim_start_matches(COMMAND_PREFIXES).len())
}

/// Reverses [`rename`] for one line of a unit file.
pub(super) fn restore_line(line: &str) -> String {
    let Some((key, value)) = line.split_once('=') else { return line.to_owned() };
    if key == "Environment" && value.trim_start_matches('"').starts_with(PREFIX) {
        return line.replacen(PREFIX, "", 1);
    }

    if key.starts_with("Exec")
        && let Some((program, command)) = value.split_once(&format!(" units {WRAPPER} -- "))
    {
        return format!("{key}={}{command}", split_prefix(program).0);
    }
    line.to_owned()
}
