//! The properties that the fuzz targets check for the parsers of the importers.

use std::collections::BTreeMap;

use super::{Asked, dotenv, ini, supervisord, text};
use crate::tree::environment_file::values_of;
use crate::tree::fuzz::assert_is_toml;

/// Checks that woodward reads the same values from a file whenever an importer relies on that.
pub(crate) fn environment_file(data: &[u8]) {
    let Ok(text) = text::decode(data) else { return };
    let own = values_of(data);
    let for_foreman = dotenv::read_for_foreman(&text);
    if dotenv::is_same_for_foreman(&text, data) {
        assert_eq!(own, Some(for_foreman.into_iter().collect()));
    }
    let for_compose = dotenv::read_after(&text, &BTreeMap::new(), &BTreeMap::new()).unwrap_or_default();
    let Some(own) = own else { return };
    for variables in [for_compose, dotenv::read_raw(&text)] {
        let variables = dotenv::mark_differences(variables, data);
        let last: BTreeMap<_, _> = variables.iter().map(|one| (&one.name, one)).collect();
        for one in last.into_values().filter(|one| one.same_in_woodward) {
            assert_eq!(own.get(&one.name), Some(&one.value), "{}", one.name);
        }
    }
}

/// Checks that a `supervisord.conf` yields either errors or valid TOML.
pub(crate) fn ini(data: &[u8]) {
    let Ok(text) = text::decode(data) else { return };
    let mut sections = Vec::new();
    let mut errors = Vec::new();
    ini::read("s.conf", 0, &text, &mut sections, &mut errors);
    for (key, entry) in sections.iter().flat_map(|section| &section.keys) {
        assert_eq!((key.trim(), entry.value.trim_end()), (&**key, &*entry.value));
    }

    // The import would look up the user in `~name`.
    if !errors.is_empty() || text.contains('~') {
        return;
    }
    // Thousands of processes are allowed, but would use up the time of the fuzzer.
    let counts = sections.iter().filter_map(|section| section.keys.get("numprocs"));
    if counts.filter_map(|count| count.value.parse().ok()).any(|count: u32| (100..=100_000).contains(&count))
    {
        return;
    }

    let request = Asked {
        file: "/etc/s.conf".into(),
        id: None,
        tree: Some("/etc".into()),
        environment: [("SET".to_owned(), "7".to_owned())].into(),
        host: "h".to_owned(),
    };
    match supervisord::import_sections(&request, sections) {
        Ok(imported) => assert_is_toml(&imported.text),
        Err(errors) => assert!(!errors.is_empty()),
    }
}
