//! Turns the sample in each row into trees for the tests.

use super::{Key, Kind, PathUse, ServiceKey, of_service};

/// A use of a key, as pieces of TOML. An empty piece is left out.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sample {
    value: &'static str,
    was: &'static str,
    beside: &'static str,
    needs: &'static str,
}

impl Sample {
    pub(super) const NONE: Sample = Sample { value: "", was: "", beside: "", needs: "" };
}

impl Key {
    /// Sets a valid value that differs from the default.
    pub(super) const fn sample(self, value: &'static str) -> Key {
        Key { sample: Sample { value, ..self.sample }, ..self }
    }

    /// Sets the value that the sample is compared with, for a key that cannot simply be left out.
    pub(super) const fn was(self, was: &'static str) -> Key {
        Key { sample: Sample { was, ..self.sample }, ..self }
    }

    /// Sets the other keys of the same table that the sample needs, separated by commas.
    pub(super) const fn beside(self, beside: &'static str) -> Key {
        Key { sample: Sample { beside, ..self.sample }, ..self }
    }

    /// Says that the value has a path, and how it is used.
    pub(super) const fn path(self, path: PathUse) -> Key {
        Key { path: Some(path), ..self }
    }

    /// Sets the other keys of the service that the sample needs, separated by semicolons.
    pub(super) const fn needs(self, needs: &'static str) -> Key {
        Key { sample: Sample { needs, ..self.sample }, ..self }
    }
}

/// Two versions of a service that differ in one key. Each is the lines of its table.
pub struct Change {
    /// The key that differs.
    pub key: ServiceKey,
    /// The service without the key, or with its earlier value.
    pub before: String,
    /// The service with the sample value.
    pub after: String,
}

/// Returns a change for every key of a service, apart from the tables, which are covered by the
/// keys inside them.
pub fn changes() -> Vec<Change> {
    let is_table = |kind| matches!(kind, Kind::Table(_) | Kind::Tables(_) | Kind::TextOrTable(_));
    let change = |key: ServiceKey| {
        let sample = key.key.sample;
        assert!(!sample.value.is_empty(), "the row of `{key}` needs a sample");
        Change { key, before: lines(key, sample.was), after: lines(key, value(key)) }
    };
    of_service().filter(|key| !is_table(key.key.kind)).map(change).collect()
}

/// Returns the sample value of a key.
pub(crate) fn value(key: ServiceKey) -> &'static str {
    key.key.sample.value
}

/// Returns the lines that give `key` this value, or leave it out if the value is empty.
pub(crate) fn lines(key: ServiceKey, value: &str) -> String {
    let sample = key.key.sample;
    let own = if value.is_empty() { String::new() } else { format!("{} = {value}", key.key.name) };
    let pieces: Vec<&str> =
        [sample.beside, &own].into_iter().filter(|piece| !piece.is_empty()).collect();
    let line = match (key.table, pieces.join(", ")) {
        (Some(table), inner) if !inner.is_empty() => match table.kind {
            Kind::Tables(_) => format!("{} = [{{ {inner} }}]", table.name),
            _ => format!("{} = {{ {inner} }}", table.name),
        },
        (_, line) => line,
    };
    let table_needs = key.table.map_or("", |table| table.sample.needs);
    let all = table_needs.split("; ").chain(sample.needs.split("; ")).chain([line.as_str()]);
    all.filter(|line| !line.is_empty()).map(|line| format!("{line}\n")).collect()
}

/// Adds an `id` and a `command` to the lines of a service if it needs them.
pub(crate) fn service(lines: &str) -> String {
    let has = |start: &&str| lines.lines().any(|line| line.starts_with(start));
    let id = if has(&"id =") { "" } else { "id = 'w'\n" };
    let has_program = ["command =", "unit =", "mount =", "kind = 'external'"].iter().any(has);
    let command = if has_program { "" } else { "command = 'sleep 1000'\n" };
    format!("{id}{command}{lines}")
}

/// Returns a tree whose second child has these lines. It reads a file `env` next to it for
/// `environment_file`.
pub fn tree(lines: &str) -> String {
    let names_sibling = lines.starts_with("after =") || lines.starts_with("optional_after =");
    let order = if names_sibling { "dependencies" } else { "listed" };
    format!(
        "id = 't'\norder = '{order}'\nauto_shutdown = 'any_significant'\n\
         [[child]]\nid = 'first'\ncommand = 'sleep 1000'\n[[child]]\n{}",
        service(lines)
    )
}

#[test]
fn the_files_with_secrets_are_guarded_paths() {
    for name in ["environment_file", "credentials"] {
        let found = super::find_of_service(name).expect("it is a key");
        assert_eq!(found.key.path, Some(PathUse::Guarded), "{name}");
    }
}
