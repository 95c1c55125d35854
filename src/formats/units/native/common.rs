//! The lines that all native units have in common, and their order.

use woodward_model::util::sort::StableSort;

use crate::units::{Options, Section, Unit};

/// Adds `Description=` and `SourcePath=`.
pub(crate) fn add_description(unit: &mut Unit, text: &str, options: &Options) {
    unit.set(
        Section::Unit,
        "Description",
        crate::units::escape::text(text),
        "description",
        "shown by systemctl status and in the journal",
    );
    let source = crate::units::escape::specifiers(&options.source.to_string_lossy());
    unit.set(
        Section::Unit,
        "SourcePath",
        source,
        "",
        "the tree file that the unit was generated from",
    );
}

/// The keys that a reader looks for first. The commands are in the order in which they run.
const LEADING_KEYS: &[&str] = &[
    "Description",
    "Documentation",
    "SourcePath",
    "Type",
    "ExecCondition",
    "ExecStartPre",
    "ExecStart",
    "ExecStartPost",
    "ExecReload",
    "ExecStop",
    "ExecStopPost",
];

/// Moves the description and the commands to the top of their sections. Lines with the same key
/// keep their order.
pub(crate) fn sort_lines(unit: &mut Unit) {
    let rank =
        |key: &str| LEADING_KEYS.iter().position(|leading| *leading == key).unwrap_or(usize::MAX);

    unit.lines.stable_sort_by_key(|line| (line.section, rank(line.key)));
}
