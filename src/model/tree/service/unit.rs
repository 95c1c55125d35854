//! The `unit` key: a service that is an existing systemd unit instead of a command.
//!
//! The unit's process is not a child of woodward. A proxy process, `attend`, represents it. The
//! proxy has systemd start and stop the unit, becomes ready once the unit has started, and exits as
//! the unit's main process does. The engine and the keeper therefore see an ordinary service. The
//! unit's user, environment and directory are set in its unit file.

use crate::tree::expansion::variables::Variables;
use crate::tree::keys::{self, Unit};
use crate::tree::syntax::decoded::DecodedTable;
use crate::tree::syntax::value::Table;

pub(crate) use crate::plan::container::OWN;

/// The subcommand of the proxy process.
pub const VERB: &str = "attend";

/// Returns the command of the proxy process for a unit.
pub(crate) fn command(unit: &str) -> Vec<String> {
    [OWN, VERB, unit].map(str::to_owned).to_vec()
}

/// Returns the cleanup command, which makes sure that the unit is stopped however its proxy process
/// exited.
pub(crate) fn end(unit: &str) -> Vec<String> {
    [OWN, VERB, "--end", unit].map(str::to_owned).to_vec()
}

/// Checks the keys of a service that is a unit. `own` is the service's table without inherited
/// keys.
pub(crate) fn check(vars: &mut Variables, own: &Table, settings: &DecodedTable, path: &str) {
    let Some(entry) = own.entry("unit") else { return };
    if let Some(command) = own.entry("command") {
        let message = format!("{path} has both `command` and `unit`");
        vars.report
            .error(command.key_span, message)
            .hint("remove `command`: the unit file defines it");
    }
    if let Some(why) = settings.text("unit").and_then(|unit| unit_name_error(&unit)) {
        let hint =
            "use the full name of a service, such as \"nginx.service\" or \"getty@tty1.service\"";
        vars.report.error(entry.value.span, format!("{path}: {why}")).hint(hint);
    }
    for (key, meaning) in keys::column(|meaning| meaning.unit) {
        let hint = match meaning {
            Unit::InFile => "set it in the unit file instead",
            Unit::NoDescriptors => {
                "remove it: systemd owns the file descriptors of the unit's process"
            }
            Unit::Allowed | Unit::Conflicts => continue,
        };
        if let Some(entry) = own.entry_of(key) {
            let message = format!("{path}: `{key}` does not apply to a child that sets `unit`");
            vars.report.error(entry.key_span, message).hint(hint);
        }
    }
}

/// Returns why `unit` is not the name of a service that can run, if it is not. See systemd.unit(5).
fn unit_name_error(unit: &str) -> Option<String> {
    let allowed = |c: char| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c);
    let Some(stem) = unit.strip_suffix(".service").filter(|stem| !stem.is_empty()) else {
        return Some(format!("{unit:?} is not a service unit"));
    };
    match stem {
        _ if !stem.chars().all(allowed) || unit.len() > 255 => {
            Some(format!("{unit:?} is not a valid unit name"))
        }
        _ if stem.ends_with('@') => {
            Some(format!("{unit:?} is a template, which runs only as an instance"))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_service_unit_names_are_accepted() {
        for good in ["nginx.service", "getty@tty1.service", "a\\x2db.service"] {
            assert_eq!(unit_name_error(good), None, "{good}");
        }
        for bad in ["nginx", ".service", "a b.service", "x.target", "getty@.service", "a/b.service"]
        {
            assert!(unit_name_error(bad).is_some(), "{bad}");
        }
    }
}
