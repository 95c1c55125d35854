//! The properties that the fuzz targets check for the parsers of the importers.

use std::collections::BTreeMap;

use super::expansion::{expand_percent, parse_assignments};
use super::interpolation::interpolate;
use super::{Asked, dotenv, ini, supervisord, text};
use crate::tree::service::environment_file::values_of;
use crate::util::input::limits::VALUE_SIZE;

/// Checks that woodward reads the same values from a file whenever an importer relies on that.
pub fn environment_file(data: &[u8]) {
    let Ok(text) = text::decode(data) else { return };
    let own = values_of(data);
    let for_foreman = dotenv::read_for_foreman(&text);
    if dotenv::is_same_for_foreman(&text, data) {
        assert_eq!(own, Some(for_foreman.into_iter().collect()));
    }
    let for_compose =
        dotenv::read_after(&text, &BTreeMap::new(), &BTreeMap::new()).unwrap_or_default();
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
pub fn ini(data: &[u8]) {
    let Ok(text) = text::decode(data) else { return };
    let mut sections = Vec::new();
    let mut errors = Vec::new();
    if ini::read("s.conf", 0, &text, &mut sections, &mut errors).is_err() {
        return;
    }
    for (key, entry) in sections.iter().flat_map(|section| &section.keys) {
        assert_eq!((key.trim(), entry.value.trim_end()), (&**key, &*entry.value));
    }

    // The import would look up the user in `~name`.
    if !errors.is_empty() || text.contains('~') {
        return;
    }
    // Thousands of processes are allowed, but would use up the time of the fuzzer.
    let counts = sections.iter().filter_map(|section| section.keys.get("numprocs"));
    if counts
        .filter_map(|count| count.value.parse().ok())
        .any(|count: u32| (100..=100_000).contains(&count))
    {
        return;
    }
    // A width such as `%(program_name)600000s` is allowed too, and takes as long.
    let expanded_size = |value: &str| {
        expand_percent(value, &mut |_| Some("0".to_owned())).map_or(0, |text| text.len())
    };
    let mut entries = sections.iter().flat_map(|section| section.keys.values());
    if entries.any(|entry| expanded_size(&entry.value) > 4096) {
        return;
    }

    let request = Asked {
        file: "/etc/s.conf".into(),
        id: None,
        tree: Some("/etc".into()),
        environment: [("SET".to_owned(), "7".to_owned())].into(),
        host: "h".to_owned(),
    };
    supervisord::fuzz::convert(request, sections);
}

/// Checks that supervisord's `%(name)s` stays within its limit, and expands neither escaped text
/// nor a value.
pub fn percent_expansion(text: &str) {
    let expand = |template: &str| {
        expand_percent(template, &mut |name| {
            Some(if name == "text" { text } else { name }.to_owned())
        })
    };

    assert!(expand(text).unwrap_or_default().len() <= VALUE_SIZE.max);
    assert_eq!(expand(&text.replace('%', "%%")).as_deref(), Ok(text));
    assert_eq!(expand("%(text)s").as_deref(), Ok(text));
}

/// Checks the properties of [`percent_expansion`] for Compose's `${NAME}`.
pub fn dollar_expansion(text: &str) {
    let known =
        BTreeMap::from([("TEXT".to_owned(), text.to_owned()), ("EMPTY".to_owned(), String::new())]);
    let expand = |template: &str| interpolate(template, &known, &mut Vec::new());

    assert!(expand(text).unwrap_or_default().len() <= VALUE_SIZE.max);
    assert_eq!(expand(&text.replace('$', "$$")).as_deref(), Ok(text));
    assert_eq!(expand("${EMPTY:-$TEXT}").as_deref(), Ok(text));
}

/// Checks that supervisord's lists of `KEY=value` survive a round trip.
pub fn assignments(text: &str) {
    let mut pairs = parse_assignments(text).unwrap_or_default();
    // The syntax has no way to escape a quote.
    pairs.retain(|_, value| !value.contains('"'));

    let written: Vec<String> =
        pairs.iter().map(|(name, value)| format!("{name}=\"{value}\"")).collect();
    assert_eq!(parse_assignments(&written.join(",")), Ok(pairs));
}
