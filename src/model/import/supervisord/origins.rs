//! Finds the line of a `supervisord.conf` from which each line of its tree was converted, so that
//! messages can name it.

use std::collections::BTreeMap;

use super::source::Source;
use crate::import::ini::Section;
use crate::util::diagnostic::Origin;

/// The keys of a service that a program's section writes differently.
const RENAMED_KEYS: [(&str, &str); 6] = [
    ("working_directory", "directory"),
    ("output", "stdout_logfile"),
    ("stderr", "stderr_logfile"),
    ("shutdown", "stopwaitsecs"),
    ("stop", "stopsignal"),
    ("success_exit_status", "exitcodes"),
];

/// Returns the origin of each line of `text`. `sections` has the section of each service, by path.
pub(super) fn of_lines(
    text: &str,
    file: &str,
    source: &Source,
    sections: &BTreeMap<String, &Section>,
) -> Vec<Origin> {
    let mut ids: Vec<&str> = Vec::new();
    let mut origins = Vec::new();
    for line in text.lines().map(str::trim_start) {
        let (key, value) = line.split_once(" = ").unwrap_or_default();
        if line.starts_with("[[") {
            ids.truncate(line.split('.').count());
            // The header belongs to the child whose `id` follows it.
            origins.push(Origin::default());
            continue;
        }
        if key == "id" {
            ids.push(value.trim_matches('"'));
        }

        let path = ids.join("/");
        let origin = match sections.get(&path) {
            Some(section) => {
                let key = RENAMED_KEYS
                    .iter()
                    .find(|(own, _)| *own == key)
                    .map_or(key, |(_, theirs)| theirs);
                let location =
                    source.value(section, key).map_or(&section.location, |entry| &entry.location);
                Origin {
                    location: location.clone(),
                    service: Some((path.clone(), format!("[{}]", section.name))),
                }
            }
            None => Origin { location: file.to_owned(), service: None },
        };
        if let Some(header) = origins.last_mut()
            && key == "id"
            && ids.len() > 1
        {
            header.clone_from(&origin);
        }
        origins.push(origin);
    }
    origins
}
