//! Slices give the tree and each supervisor a cgroup, so that `systemd-cgls`, limits and accounting
//! follow the tree.
//!
//! In a slice name, `-` separates levels, so ids are escaped: `acs-notify\x2dalarm.slice` is below
//! `acs.slice`, not below `acs-notify.slice`.

use super::Options;
use super::names;

/// Returns the name of a supervisor's slice.
pub(crate) fn name(path: &str, options: &Options) -> String {
    let prefix = options.prefix.trim_matches('-');
    let mut parts: Vec<String> = path.split('/').map(names::escaped).collect();
    if !prefix.is_empty() {
        parts.insert(0, prefix.to_owned());
    }
    format!("{}.slice", parts.join("-"))
}

/// Returns the name of a worker's slice, which is its supervisor's.
pub(crate) fn of_worker(path: &str, options: &Options) -> String {
    name(path.rsplit_once('/').map_or(path, |(supervisor, _)| supervisor), options)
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
