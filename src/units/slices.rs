//! Slices give the tree and each supervisor a cgroup, so that `systemd-cgls`, limits and accounting
//! follow the tree.
//!
//! In a slice name, `-` separates levels, so ids are escaped: `acs-notify\x2dalarm.slice` is below
//! `acs.slice`, not below `acs-notify.slice`.

use super::names;
use super::{Options, Section, Unit};
use crate::plan::Plan;

/// Returns the name of a supervisor's slice.
pub fn name(path: &str, options: &Options) -> String {
    let prefix = options.prefix.trim_matches('-');
    let mut parts: Vec<String> = path.split('/').map(names::escaped).collect();
    if !prefix.is_empty() {
        parts.insert(0, prefix.to_owned());
    }
    format!("{}.slice", parts.join("-"))
}

/// Returns the name of a worker's slice, which is its supervisor's.
pub fn of_worker(path: &str, options: &Options) -> String {
    name(path.rsplit_once('/').map_or(path, |(supervisor, _)| supervisor), options)
}

/// Returns a slice unit for each supervisor, including the root.
pub fn units(plan: &Plan, options: &Options) -> Vec<Unit> {
    let unit = |path: &str, description: Option<&String>| {
        let mut unit = Unit::new(name(path, options), path);
        let text = description.map_or_else(|| path.to_owned(), |text| format!("{path}: {text}"));
        unit.set(
            Section::Unit,
            "Description",
            super::escape::text(&text),
            "description",
            "Shown by systemctl and in the journal.",
        );

        let source = &options.source;
        if source.is_absolute() {
            let source = super::escape::specifiers(&source.display().to_string());
            unit.set(
                Section::Unit,
                "SourcePath",
                source,
                "",
                "Lets systemctl report that the tree file has changed.",
            );
        }
        unit
    };

    plan.supervisors
        .iter()
        .map(|supervisor| unit(&supervisor.path, supervisor.description.as_ref()))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::units::tests::options;

    #[test]
    fn a_dash_in_an_id_is_escaped_in_slice_names() {
        let options = options();
        assert_eq!(name("t", &options), "t.slice");
        assert_eq!(of_worker("t/a-b/c", &options), "t-a\\x2db.slice");
        let options = Options { prefix: "acs-".to_owned(), ..options };
        assert_eq!(name("t/a", &options), "acs-t-a.slice");
    }
}
