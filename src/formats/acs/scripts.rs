//! The scripts that ACS trees call. An import writes them next to each tree.

/// The name of their directory, as the tree's variable `scripts` has it.
pub const DIRECTORY: &str = "acs-scripts";

macro_rules! scripts {
    ($($name:literal),* $(,)?) => {
        &[$(($name, include_str!(concat!("../included/supervisors/acs-scripts/", $name)))),*]
    };
}

/// The name and text of each file.
pub const FILES: &[(&str, &str)] = scripts![
    "acs-acceptance",
    "acs-components",
    "acs-container",
    "acs-instance",
    "acs-launch",
    "acs-notify",
    "acs-on-demand",
    "acs-repository",
    "acs_calls.py",
    "acs_changes.py",
    "acs_cleanups.py",
    "acs_clients.py",
    "acs_components.py",
    "acs_containers.py",
    "acs_overdue.py",
    "acs_retries.py",
    "common.sh",
];
