//! Records the value and position of each key of each child, for the output of `plan FILE PATH`.

use super::decoded::{DecodedTable, TypedValue};
use crate::tree::expansion::expand::Reader;
use crate::tree::expansion::variables::quoted;
use crate::tree::keys::{self, Key, Keys, Kind};
use crate::tree::service::environment::{EnvSource, Environment};
use crate::util::diagnostic::source::{Place, Sources};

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

/// The tables whose defaults apply even if the table is not written.
const IMPLICIT_TABLES: &[&str] = &["backoff", "ready", "stop"];

/// Records the keys that are set for a child, and the defaults of those that are not.
pub fn record_keys(reader: &mut Reader, path: &str, settings: &DecodedTable, at: Keys, otp: bool) {
    let Some(list) = &mut reader.written else { return };
    push_written(list, &reader.vars.report.sources, path, settings, "");
    let worker = keys::find(at, "command").is_some();
    let oneshot = settings.keyword("kind") == Some("oneshot");
    let has_provider = settings.table("ready").is_some_and(|ready| ready.get("service").is_some());
    let group = settings.table("failover").is_some();
    let mut unwritten = Vec::new();
    for key in at.iter().flat_map(|group| group.iter()) {
        let none = (oneshot && matches!(key.name, "ready" | "restart"))
            || (otp && key.name == "backoff")
            || (key.name == "lost_timeout" && !has_provider);
        match key.kind {
            Kind::Table(inner) => match settings.get(key.name) {
                Some(TypedValue::Table(table)) => push_defaults(&mut unwritten, table, inner, key.name),
                None if worker && IMPLICIT_TABLES.contains(&key.name) && !none => {
                    push_defaults(&mut unwritten, &DecodedTable::default(), inner, key.name);
                }
                _ => {}
            },
            _ if !none && settings.get(key.name).is_none() && !key.default.is_empty() => {
                unwritten.push((key.name.to_owned(), default_text(key, otp)));
                if let ("exhausted", true, Some(last)) = (key.name, group, unwritten.last_mut()) {
                    last.1 = "\"failover\"".to_owned();
                }
            }
            _ => {}
        }
    }
    for (key, value) in unwritten {
        if !list.iter().rev().take_while(|before| before.path == path).any(|before| before.key == key) {
            list.push(WrittenKey { path: path.to_owned(), key, value, place: None });
        }
    }
}

/// Records the source of each environment variable, except those that are inherited from woodward.
pub fn record_environment(reader: &mut Reader, path: &str, environment: &Environment) {
    let Some(list) = &mut reader.written else { return };
    for (name, (value, from)) in environment {
        let (value, span) = match from {
            EnvSource::Inherited => continue,
            EnvSource::Table(span) => (quoted(value), *span),
            EnvSource::File(span) => ("(not shown)".to_owned(), *span),
        };
        let place = Some(reader.vars.report.sources.place(span));
        list.push(WrittenKey { path: path.to_owned(), key: format!("environment.{name}"), value, place });
    }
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
            // `record_environment` lists the variables.
            TypedValue::Pairs(_) if setting.key == "environment" => {}
            // Each header is a key of its own, so that only the secret ones are masked.
            TypedValue::Pairs(headers) if setting.key == "headers" => {
                for (name, value) in headers {
                    let (key, place) = (format!("{key}.{name}"), Some(sources.place(setting.span)));
                    list.push(WrittenKey { path: path.to_owned(), key, value: quoted(value), place });
                }
            }
            TypedValue::Table(table) => push_written(list, sources, path, table, &format!("{key}.")),
            typed => {
                let (value, place) = (typed.to_string(), Some(sources.place(setting.span)));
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
    let text = match (key.name, otp) {
        ("intensity", true) => "1",
        ("period", true) => "5s",
        ("initial_start", true) => "fail",
        _ => key.default,
    };
    match key.kind {
        Kind::Boolean | Kind::Integer(..) | Kind::Number(..) | Kind::BooleanOrNames => text.to_owned(),
        _ => format!("\"{text}\""),
    }
}
