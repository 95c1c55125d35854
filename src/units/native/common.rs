//! The lines that all native anchors and targets have in common.

use crate::units::{Options, Section, Unit};

/// Adds `Description=` and `SourcePath=`.
pub fn add_description(unit: &mut Unit, text: &str, options: &Options) {
    unit.set(
        Section::Unit,
        "Description",
        crate::units::escape::text(text),
        "description",
        "shown by systemctl status and in the journal",
    );
    let source = crate::units::escape::specifiers(&options.source.to_string_lossy());
    unit.set(Section::Unit, "SourcePath", source, "", "the tree file that the unit was generated from");
}
