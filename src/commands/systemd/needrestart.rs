//! Tells needrestart to leave placeholder units alone. After an upgrade of `sleep`, it would
//! restart the anchor of each supervisor, and with it the whole tree.

use std::path::Path;

use woodward_formats::units::Scope;
use woodward_model::util::report::print_stderr;

use super::boot_unit;
use super::installed::{Installed, Role};

/// woodward's own packages install the same file.
const FILE: &str = "/etc/needrestart/conf.d/woodward.conf";

/// Installs the exemption if the host has needrestart and lacks the file.
pub(crate) fn exempt_placeholders(units: &Installed) {
    let file = Path::new(FILE);
    let has_placeholders =
        units.scope == Scope::System && units.nodes.iter().any(|node| node.role == Role::Anchor);
    if !has_placeholders
        || file.symlink_metadata().is_ok()
        || !file.parent().is_some_and(Path::is_dir)
    {
        return;
    }

    match boot_unit::write(file, include_str!("../included/units/needrestart.conf"), 0o644) {
        Ok(()) => print_stderr(format_args!(
            "wrote {FILE}, so that needrestart does not restart whole trees"
        )),
        Err(failure) => print_stderr(format_args!("warning: {}", failure.message)),
    }
}
