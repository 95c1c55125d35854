//! Records the value and position of each key of each child, for the output of `plan FILE PATH` and
//! the preview of an apply.

use std::collections::HashMap;

use super::decoded::{DecodedTable, TypedValue};
use crate::tree::expansion::variables::quoted;
use crate::tree::keys::{self, Key, Keys, Kind};
use crate::tree::service::environment::{EnvSource, Environment};
use crate::util::diagnostic::source::{Place, Sources, Span};
use crate::util::secrets::hide_known;

/// One key of a child, with its value after inheritance and variable substitution.
#[derive(Clone, Debug, PartialEq)]
pub struct WrittenKey {
    /// The path of the service or supervisor.
    pub path: String,
    /// The name of the key. A key inside a table is written with dots.
    pub key: String,
    /// The value in TOML syntax, or `(not shown)` if it comes from an environment file.
    pub value: String,
    /// The position of the value, or `None` if it is a default.
    pub place: Option<Place>,
}

/// A key of a child that is not known to work in native units.
#[cfg(feature = "full")]
pub struct UnprovedKey {
    pub path: String,
    /// The name of the key, with its value if other values are known to work.
    pub key: String,
    /// The name of the deviation, if the key is known to work differently.
    pub deviation: Option<&'static str>,
}

/// A key that a child sets or inherits, and what becomes of it in plain units.
#[cfg(feature = "full")]
pub struct ExportedKey {
    pub name: String,
    pub plain: keys::Plain,
    /// Whether the value asks for nothing beyond the default.
    pub is_default: bool,
}

/// The tables whose defaults apply even if the table is not written.
const IMPLICIT_TABLES: &[&str] = &["backoff", "ready", "stop"];

/// The keys of all children of a tree. They are formatted on demand, because an apply shows only
/// the few that change.
#[derive(Default)]
pub struct TreeKeys {
    pub(in crate::tree) children: Vec<ChildKeys>,
    pub(in crate::tree) sources: Sources,
    /// The secrets that are masked in values.
    pub(in crate::tree) secrets: Vec<String>,
}

impl TreeKeys {
    /// Returns the paths of all services and supervisors.
    #[cfg(feature = "full")]
    pub fn paths(&self) -> impl Iterator<Item = &str> + Clone {
        self.children.iter().map(|child| child.path.as_str())
    }

    /// Returns the keys of each service and supervisor, by path.
    pub fn by_path(&self) -> HashMap<&str, &ChildKeys> {
        self.children.iter().map(|child| (child.path.as_str(), child)).collect()
    }

    /// Returns the keys that are not known to work in native units.
    #[cfg(feature = "full")]
    pub fn unproved(&self) -> Vec<UnprovedKey> {
        self.children.iter().flat_map(ChildKeys::unproved).collect()
    }

    /// Returns whether equal values look the same in both trees.
    pub fn masks_like(&self, other: &TreeKeys) -> bool {
        self.secrets == other.secrets
    }

    /// Formats the keys of one child of this tree.
    pub fn written(&self, child: &ChildKeys) -> Vec<WrittenKey> {
        let mut written = child.written(&self.sources);
        hide_secrets(&mut written, &self.secrets);
        written
    }
}

/// Masks only the known secrets: `apply` compares the values, and must notice a new password in a
/// URL.
pub(in crate::tree) fn hide_secrets(written: &mut [WrittenKey], secrets: &[String]) {
    for key in written.iter_mut() {
        key.value = hide_known(secrets, &key.value);
    }
}

/// The keys of one service or supervisor, after inheritance and variable substitution.
pub struct ChildKeys {
    path: String,
    settings: DecodedTable,
    /// The keys that the child can have, which tell a service from a template and from a
    /// supervisor.
    allowed: Keys,
    otp: bool,
    environment: Environment,
}

impl ChildKeys {
    pub(in crate::tree) fn new(
        path: &str,
        settings: DecodedTable,
        allowed: Keys,
        otp: bool,
    ) -> ChildKeys {
        ChildKeys {
            path: path.to_owned(),
            settings,
            allowed,
            otp,
            environment: Environment::default(),
        }
    }

    /// Adds the environment of a service.
    pub(in crate::tree) fn with_environment(self, environment: Environment) -> ChildKeys {
        ChildKeys { environment, ..self }
    }

    /// Returns the name, value and position of each variable that the tree sets. A value from a
    /// file is left out.
    fn variables(&self) -> impl Iterator<Item = (&str, Option<&str>, Span)> {
        self.environment.added().filter_map(|(name, (value, from))| match from {
            EnvSource::Inherited => None,
            EnvSource::Table(span) => Some((name, Some(value), span)),
            EnvSource::File(span) => Some((name, None, span)),
        })
    }

    /// Returns the keys that are set and are not known to work in native units.
    #[cfg(feature = "full")]
    fn unproved(&self) -> Vec<UnprovedKey> {
        let mut found = Vec::new();
        self.push_unproved(&mut found, &self.settings, self.allowed, "");
        found
    }

    #[cfg(feature = "full")]
    fn push_unproved(
        &self,
        into: &mut Vec<UnprovedKey>,
        table: &DecodedTable,
        at: Keys,
        prefix: &str,
    ) {
        use keys::Proof;

        for entry in &table.entries {
            let Some(key) = keys::find(at, entry.key) else { continue };
            let name = format!("{prefix}{}", key.name);
            let tables = match &entry.typed {
                TypedValue::Table(table) => Some(std::slice::from_ref(table)),
                TypedValue::Tables(tables) => Some(tables.as_slice()),
                _ => None,
            };
            let is_default = entry.typed.to_string() == default_text(key, self.otp);

            let (name, deviation) = match (key.proof, &entry.typed, tables) {
                (_, TypedValue::Off, _) | (Proof::Unneeded | Proof::Directive, ..) => continue,
                _ if is_default => continue,
                (Proof::Differs(deviation), ..) => (name, Some(deviation)),
                (Proof::None, ..) if !matches!(key.kind, Kind::Table(_) | Kind::Tables(_)) => {
                    (name, None)
                }
                (_, _, Some(tables)) => {
                    for table in tables {
                        self.push_unproved(into, table, key.kind.inner_keys(), &format!("{name}."));
                    }
                    continue;
                }
                (Proof::Equal, ..) => continue,
                (Proof::EqualFor(words), TypedValue::Word(word), _) if words.contains(word) => {
                    continue;
                }
                (Proof::EqualFor(_), value, _) => (format!("{name} = {value}"), None),
                (Proof::None, ..) => (name, None),
            };
            into.push(UnprovedKey { path: self.path.clone(), key: name, deviation });
        }
    }

    /// Returns the keys that are set. Those inside a table are listed if they have an entry of
    /// their own.
    #[cfg(feature = "full")]
    pub fn exported(&self) -> Vec<ExportedKey> {
        let is_default = |key: &Key, value: &TypedValue| {
            let text = value.to_string();
            text == default_text(key, false)
                || (key.default.is_empty() && ["false", "[]"].contains(&&*text))
        };

        let mut found = Vec::new();
        for entry in &self.settings.entries {
            let Some(key) = keys::find(self.allowed, entry.key) else { continue };
            let tables = match &entry.typed {
                TypedValue::Off => continue,
                TypedValue::Table(table) => std::slice::from_ref(table),
                TypedValue::Tables(tables) => tables.as_slice(),
                _ => &[],
            };
            let plain = key.plain.unwrap_or(keys::Plain::Refused);
            found.push(ExportedKey {
                name: key.name.to_owned(),
                plain,
                is_default: is_default(key, &entry.typed),
            });

            for entry in tables.iter().flat_map(|table| &table.entries) {
                if let Some(inner) = keys::find(key.kind.inner_keys(), entry.key)
                    && let Some(plain) = inner.plain
                {
                    let name = format!("{}.{}", key.name, inner.name);
                    found.push(ExportedKey {
                        name,
                        plain,
                        is_default: is_default(inner, &entry.typed),
                    });
                }
            }
        }
        found
    }

    /// Returns whether both have the same keys and values, wherever those are written.
    pub fn has_same_values(&self, other: &ChildKeys) -> bool {
        let has_same_variables = || {
            let [own, others] =
                [self, other].map(|keys| keys.variables().map(|(name, value, _)| (name, value)));
            own.eq(others)
        };

        self.otp == other.otp
            && (std::ptr::eq(self.allowed, other.allowed)
                || keys::names(self.allowed).eq(keys::names(other.allowed)))
            && (self.environment.has_layers_like(&other.environment) || has_same_variables())
            && self.settings.has_same_values(&other.settings)
    }

    /// Formats the keys that are set, the defaults of those that are not, and the environment
    /// variables.
    pub(in crate::tree) fn written(&self, sources: &Sources) -> Vec<WrittenKey> {
        let path = &self.path;
        let mut list = Vec::new();
        push_written(&mut list, sources, path, &self.settings, "");
        for (key, value) in defaults(&self.settings, self.allowed, self.otp) {
            if !list.iter().any(|before| before.key == key) {
                list.push(WrittenKey { path: path.clone(), key, value, place: None });
            }
        }
        list.extend(self.variables().map(|(name, value, span)| WrittenKey {
            path: path.clone(),
            key: format!("environment.{name}"),
            value: value.map_or_else(|| "(not shown)".to_owned(), quoted),
            place: Some(sources.place(span)),
        }));
        list
    }
}

/// Returns the name and default of each key that is not set.
fn defaults(settings: &DecodedTable, at: Keys, otp: bool) -> Vec<(String, String)> {
    let worker = keys::find(at, "command").is_some();
    let oneshot = matches!(settings.keyword("kind"), Some("oneshot" | "init"));
    let has_provider = settings.table("ready").is_some_and(|ready| ready.get("service").is_some());
    let group = settings.table("failover").is_some();

    let mut unwritten = Vec::new();
    for key in at.iter().flat_map(|group| group.iter()) {
        let none = (oneshot && matches!(key.name, "ready" | "restart"))
            || (otp && key.name == "backoff")
            || (key.name == "lost_timeout" && !has_provider);
        match key.kind {
            Kind::Table(inner) => match settings.get(key.name) {
                Some(TypedValue::Table(table)) => {
                    push_defaults(&mut unwritten, table, inner, key.name)
                }
                None if worker && IMPLICIT_TABLES.contains(&key.name) && !none => {
                    push_defaults(&mut unwritten, &DecodedTable::default(), inner, key.name);
                }
                _ => {}
            },
            _ if !none && settings.get(key.name).is_none() && !key.default.is_empty() => {
                let default = if key.name == "exhausted" && group {
                    "\"failover\"".to_owned()
                } else if key.name == "shutdown" && settings.keyword("kind") == Some("task") {
                    default_text(key, true)
                } else {
                    default_text(key, otp)
                };
                unwritten.push((key.name.to_owned(), default));
            }
            _ => {}
        }
    }

    unwritten
}

fn push_written(
    list: &mut Vec<WrittenKey>,
    sources: &Sources,
    path: &str,
    settings: &DecodedTable,
    prefix: &str,
) {
    for setting in &settings.entries {
        let key = format!("{prefix}{}", setting.key);
        match &setting.typed {
            // [`ChildKeys::environment`] has the variables.
            TypedValue::Pairs(_) if setting.key == "environment" => {}
            // Each header is a key of its own, so that only the secret ones are masked.
            TypedValue::Pairs(headers) if setting.key == "headers" => {
                for (name, value) in headers {
                    let key = format!("{key}.{name}");
                    let place = Some(sources.place(setting.span));
                    list.push(WrittenKey {
                        path: path.to_owned(),
                        key,
                        value: quoted(value),
                        place,
                    });
                }
            }
            TypedValue::Table(table) => {
                push_written(list, sources, path, table, &format!("{key}."))
            }
            typed => {
                let value = typed.to_string();
                let place = Some(sources.place(setting.span));
                list.push(WrittenKey { path: path.to_owned(), key, value, place });
            }
        }
    }
}

fn push_defaults(into: &mut Vec<(String, String)>, table: &DecodedTable, inner: Keys, name: &str) {
    let keys = inner.iter().flat_map(|group| group.iter());
    let left = keys.filter(|key| table.get(key.name).is_none() && !key.default.is_empty());
    into.extend(left.map(|key| (format!("{name}.{}", key.name), default_text(key, false))));
}

/// Returns the default of a key in TOML syntax.
fn default_text(key: &Key, otp: bool) -> String {
    let text = match key.name {
        "intensity" if otp => "1",
        "period" if otp => "5s",
        "initial_start" if otp => "fail",
        "shutdown" if otp && key.default != "infinity" => "5s",
        _ => key.default,
    };
    match key.kind {
        Kind::Boolean | Kind::Integer(..) | Kind::Number(..) | Kind::BooleanOrNames => {
            text.to_owned()
        }
        _ => format!("\"{text}\""),
    }
}
