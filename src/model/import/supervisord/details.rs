//! Keeps the keys of a program as the file has them, for the XML-RPC interface.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use super::Importer;
use super::values::{Names, parse_bool, parse_size, substitute};
use crate::import::Asked;
use crate::import::ini::Section;
use crate::plan::accounts;
use crate::util::values::quantities;

/// The keys that `getAllConfigInfo` reports, with their defaults. The type of a value follows from
/// its default. A key that begins with `_` exists for both streams.
const KEYS: [(&str, &str); 17] = [
    ("command", "none"),
    ("directory", "none"),
    ("serverurl", "none"),
    ("user", "none"),
    ("exitcodes", "0"),
    ("stopsignal", "TERM"),
    ("stopasgroup", "false"),
    ("killasgroup", "false"),
    ("redirect_stderr", "false"),
    ("startretries", "3"),
    ("startsecs", "1"),
    ("stopwaitsecs", "10"),
    ("_capture_maxbytes", "0"),
    ("_events_enabled", "false"),
    ("_logfile_backups", "10"),
    ("_logfile_maxbytes", "50MB"),
    ("_syslog", "false"),
];

fn keys() -> impl Iterator<Item = (String, &'static str)> {
    KEYS.into_iter().flat_map(|(key, default)| {
        let streams: &[&str] = if key.starts_with('_') { &["stdout", "stderr"] } else { &[""] };
        streams.iter().map(move |stream| (format!("{stream}{key}"), default))
    })
}

/// The keys that are set for one process. Variables of the environment are left as placeholders,
/// because the text of a tree is stored, and they may be secret.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Details(BTreeMap<String, String>);

impl Details {
    pub(super) fn set_log_file(&mut self, stream: &str, file: String) {
        self.0.insert(format!("{stream}_logfile"), file);
    }

    /// Returns the value of a key with the variables of `asked`.
    pub fn get(&self, key: &str, asked: &Asked) -> Option<String> {
        substitute(asked, self.0.get(key)?)
    }

    /// Returns the log files that were set to `AUTO`.
    pub fn automatic_logs(&self) -> impl Iterator<Item = &String> {
        let files =
            ["stdout_logfile", "stderr_logfile"].into_iter().filter_map(|key| self.0.get(key));
        files.filter(|file| file.contains("---supervisor-"))
    }

    /// Returns the fields of `getAllConfigInfo` that follow from the keys.
    pub fn to_fields(&self, asked: &Asked) -> Map<String, Value> {
        let mut fields = Map::new();
        for (key, default) in keys() {
            let mut given = self.get(&key, asked);
            if given.is_none() && key == "killasgroup" {
                given = self.get("stopasgroup", asked);
            }
            let text = given.as_deref().unwrap_or(default).trim();

            let value = match (key.as_str(), default) {
                ("stopasgroup", _) => continue,
                ("user", _) => {
                    let uid = text
                        .parse()
                        .ok()
                        .or_else(|| Some(accounts::user(given.as_ref()?).ok()??.uid));
                    fields.insert(
                        "uid".to_owned(),
                        uid.map_or(default.into(), |uid: u32| uid.into()),
                    );
                    continue;
                }
                ("exitcodes", _) => {
                    text.split(',').filter_map(|code| code.trim().parse::<u8>().ok()).collect()
                }
                ("stopsignal", _) => quantities::signal(&text.to_uppercase()).unwrap_or(0).into(),
                (_, "none") => text.into(),
                (_, "false") => parse_bool(text).unwrap_or(false).into(),
                _ => parse_size(text).unwrap_or(0).into(),
            };
            fields.insert(key, value);
        }

        for key in ["stdout_logfile", "stderr_logfile"] {
            fields.insert(
                key.to_owned(),
                self.get(key, asked).unwrap_or_else(|| "none".to_owned()).into(),
            );
        }
        fields
    }
}

impl<'a> Importer<'a> {
    pub(super) fn details_of(&mut self, section: &'a Section, names: &Names) -> Details {
        let mut details = Details::default();
        if self.direct.is_none() {
            return details;
        }

        // The conversion reports the errors of the keys that have an effect.
        let errors = self.errors.len();
        for (key, _) in keys() {
            if let Some(entry) = self.source.value(section, &key) {
                details.0.insert(key, self.expand(entry, names));
            }
        }
        self.errors.truncate(errors);
        details
    }
}
