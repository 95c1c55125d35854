//! Expands and parses values. An environment variable stays a variable of the tree wherever the
//! tree can express that.

use std::collections::BTreeMap;

use super::Importer;
use crate::import::ini::{IniValue, Section};
use crate::import::{Asked, VARIABLE_CLOSE, VARIABLE_OPEN, abbreviate, expansion, variable};
use crate::plan::accounts;

/// The values of the `%(...)s` names that are specific to a program or to one of its processes.
#[derive(Clone, Debug, Default)]
pub(super) struct Names {
    pub program: Option<String>,
    pub group: Option<String>,
    pub number: Option<i64>,
    pub count: Option<i64>,
    pub environment: BTreeMap<String, String>,
}

impl<'a> Importer<'a> {
    /// Expands the `%(...)s` references of a value. Those that depend on where the tree runs become
    /// placeholders.
    pub(super) fn expand(&mut self, entry: &IniValue, names: &Names) -> String {
        let mut uses_host = false;
        let text = expansion::expand_percent(&entry.value, &mut |name| {
            if let Some(name) = name.strip_prefix("ENV_") {
                let own = names.environment.get(name).or_else(|| self.daemon.environment.get(name));
                return Some(own.cloned().unwrap_or_else(|| variable(&format!("env.{name}"))));
            }
            uses_host |= name == "host_node_name";
            Some(match name {
                "here" => self.request.path_in_tree(self.source.directory_of(entry)),
                "host_node_name" => variable("host"),
                "program_name" => names.program.clone()?,
                "group_name" => names.group.clone()?,
                "process_num" => names.number?.to_string(),
                "numprocs" => names.count?.to_string(),
                _ => return None,
            })
        });

        if uses_host {
            self.note(
                &entry.location,
                "%(host_node_name)s",
                "this became ${host}, the host name without its domain",
            );
        }
        text.unwrap_or_else(|why| {
            self.error(&entry.location, why);
            String::new()
        })
    }

    /// Expands a value whose variables are substituted when the tree runs.
    pub(super) fn expand_for_run(&mut self, entry: &IniValue, names: &Names) -> String {
        let text = self.expand(entry, names);
        self.note_unset(entry, &text);
        text
    }

    /// Reports the variables in an expanded value that are not set now.
    pub(super) fn note_unset(&mut self, entry: &IniValue, text: &str) {
        for name in environment_variables(text) {
            if !self.request.environment.contains_key(name)
                && self.ledger.unset.insert(name.to_owned())
            {
                self.out.unset.push(name.to_owned());
                let why = "this variable is not set now; like supervisord, woodward refuses to start without it";
                self.note(&entry.location, &format!("%(ENV_{name})s"), why);
            }
        }
    }

    /// Expands a value that the import itself needs. Returns `None`, after reporting it, if a
    /// variable is not set.
    pub(super) fn expand_now(
        &mut self,
        key: &str,
        entry: &IniValue,
        names: &Names,
    ) -> Option<String> {
        let text = self.expand(entry, names);
        let what = format!("{key}={}", entry.value);
        let value = self.substitute(&text);
        match (&value, environment_variables(&text).next()) {
            (None, _) => self.skip(
                &entry.location,
                &what,
                "a variable is not set, so the default was used; set it and import again",
            ),
            (Some(value), Some(name)) => {
                let why = format!(
                    "the tree has the present value, {}, and does not follow later changes of {name}",
                    abbreviate(value)
                );
                self.note(&entry.location, &what, &why);
            }
            (Some(_), None) => {}
        }
        value
    }

    /// Replaces the placeholders in a text by their present values, if all of them have one.
    pub(super) fn substitute(&self, text: &str) -> Option<String> {
        substitute(self.request, text)
    }

    /// Returns the placeholder for a key whose whole value is one environment variable.
    pub(super) fn whole_variable(
        &mut self,
        section: &'a Section,
        key: &str,
        names: &Names,
    ) -> Option<String> {
        let entry = self.take(section, key)?;
        let text = self.expand(entry, names);
        if !is_one_variable(&text) {
            return None;
        }
        self.note_unset(entry, &text);
        Some(text)
    }

    /// Parses the value of `key` with `read`. Returns `default` if the key is missing, or after
    /// reporting its value.
    pub(super) fn parse<T>(
        &mut self,
        section: &'a Section,
        key: &str,
        names: &Names,
        default: T,
        read: impl Fn(&str) -> Option<T>,
    ) -> T {
        let Some(entry) = self.take(section, key) else { return default };
        let errors = self.errors.len();
        let Some(text) = self.expand_now(key, entry, names) else { return default };
        if self.errors.len() != errors {
            return default;
        }
        read(text.trim()).unwrap_or_else(|| {
            self.error(
                &entry.location,
                format!("{key}={}: invalid value", abbreviate(&entry.value)),
            );
            default
        })
    }

    pub(super) fn number(
        &mut self,
        section: &'a Section,
        key: &str,
        names: &Names,
        default: i64,
    ) -> i64 {
        self.parse(section, key, names, default, |text| text.parse().ok())
    }

    pub(super) fn flag(
        &mut self,
        section: &'a Section,
        key: &str,
        names: &Names,
        default: bool,
    ) -> bool {
        self.parse(section, key, names, default, parse_bool)
    }

    pub(super) fn parse_environment(
        &mut self,
        entry: &IniValue,
        text: &str,
    ) -> BTreeMap<String, String> {
        expansion::parse_assignments(text).unwrap_or_else(|why| {
            self.error(&entry.location, format!("environment: {why}"));
            BTreeMap::new()
        })
    }

    /// Resolves a relative path against the working directory of supervisord.
    pub(super) fn resolve_path(&mut self, entry: &IniValue, path: &str) -> String {
        if path.starts_with(['/', VARIABLE_OPEN]) {
            return path.to_owned();
        }
        if let Some(directory) = &self.daemon.directory {
            return format!("{}/{path}", directory.trim_end_matches('/'));
        }
        if self.direct.is_some()
            && let Ok(directory) = std::env::current_dir()
        {
            return self.request.path_in_tree(&directory.join(path));
        }
        let directory = self.request.directory();
        let why = format!(
            "this path is relative to the directory in which supervisord is started, which was taken to be {}",
            directory.display()
        );
        self.note(&entry.location, &entry.value, &why);
        self.request.path_in_tree(&directory.join(path))
    }

    /// Like [`Self::resolve_path`], for the keys in which supervisord also expands `~` and `~user`.
    pub(super) fn resolve_path_with_home(&mut self, entry: &IniValue, path: &str) -> String {
        let Some(after) = path.strip_prefix('~') else { return self.resolve_path(entry, path) };
        let (user, rest) = after.split_at(after.find('/').unwrap_or(after.len()));
        let home = match user {
            "" => variable("env.HOME"),
            user => home_of(user).unwrap_or_else(|| {
                self.error(
                    &entry.location,
                    format!("cannot expand ~{user}: this host has no such user"),
                );
                String::new()
            }),
        };
        self.note_unset(entry, &home);
        home + rest
    }
}

/// Like [`Importer::substitute`], with the values of `asked`.
pub(super) fn substitute(asked: &Asked, text: &str) -> Option<String> {
    let mut pieces = text.split(VARIABLE_OPEN);
    let mut out = pieces.next()?.to_owned();
    for piece in pieces {
        let (name, rest) = piece.split_once(VARIABLE_CLOSE)?;
        out += &match name {
            "host" => asked.host.clone(),
            "dir" => asked.tree.as_ref()?.display().to_string(),
            name => asked.environment.get(name.strip_prefix("env.")?)?.clone(),
        };
        out += rest;
    }
    Some(out)
}

pub(super) fn home_of(user: &str) -> Option<String> {
    Some(accounts::login(accounts::user(user).ok()??.uid).ok()??.home)
}

/// Returns the names of the environment variables in an expanded value.
pub(super) fn environment_variables(text: &str) -> impl Iterator<Item = &str> {
    text.split(VARIABLE_OPEN)
        .skip(1)
        .filter_map(|piece| piece.split_once(VARIABLE_CLOSE)?.0.strip_prefix("env."))
}

/// Returns whether an expanded value is one environment variable and nothing else.
pub(super) fn is_one_variable(text: &str) -> bool {
    environment_variables(text).next().is_some_and(|name| text == variable(&format!("env.{name}")))
}

pub(super) fn parse_bool(text: &str) -> Option<bool> {
    match &*text.to_lowercase() {
        "yes" | "true" | "on" | "1" => Some(true),
        "no" | "false" | "off" | "0" => Some(false),
        _ => None,
    }
}

pub(super) fn parse_umask(text: &str) -> Option<u32> {
    u32::from_str_radix(text.strip_prefix("0o").unwrap_or(text), 8).ok().map(|mask| mask & 0o777)
}

/// Parses a size such as `50MB`, `512KB`, `1GB` or a number of bytes.
pub(super) fn parse_size(text: &str) -> Option<u64> {
    let upper = text.to_uppercase();
    let (digits, shift) = [("KB", 10), ("MB", 20), ("GB", 30)]
        .into_iter()
        .find_map(|(unit, shift)| upper.strip_suffix(unit).map(|digits| (digits, shift)))
        .unwrap_or((&upper, 0));
    digits.trim().parse::<u64>().ok()?.checked_mul(1 << shift)
}
