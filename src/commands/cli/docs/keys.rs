//! `woodward help KEY`: explains a key of a tree file or a setting, from the tables that the
//! parsers use, a deviation of generated units, or a term of the glossary.

use woodward_host::settings::keys::KEYS as SETTINGS;
use woodward_model::tree::keys::{self, Apply, Help, Key, Keys, Kind};
use woodward_model::tree::{describe_foreign_key, suggest_key, why_unnecessary};
use woodward_model::util::layout::pad;
use woodward_model::util::report::Failure;
use woodward_model::util::values;
use woodward_server::control::resolve;

use super::{deviations, hints};
use crate::ui::style::{WIDTH, paragraph, wrap_indented};

/// The sections of a tree file, each with its name in the help.
const SECTIONS: [(&str, Keys); 4] = [
    ("a service", keys::AT_WORKER),
    ("[defaults]", keys::AT_DEFAULTS),
    ("the top level", keys::AT_ROOT),
    ("a nested supervisor", keys::AT_INNER),
];

/// One meaning of a key of a tree file.
pub(super) struct Entry {
    /// The key's name after those of its tables, such as `ready.within`.
    pub(super) name: String,
    pub(super) key: &'static Key,
    /// The sections in which the key has this meaning.
    pub(super) sections: Vec<&'static str>,
}

impl Entry {
    /// Returns whether the key is inside a table.
    pub(super) fn is_inner(&self) -> bool {
        self.name != self.key.name
    }

    /// Returns whether a change of the key takes effect at another time than one of its table.
    pub(super) fn applies_unlike_its_table(&self) -> bool {
        keys::column(|meaning| meaning.apply).any(|(key, _)| key.to_string() == self.name)
    }

    /// Returns the key's place, value, default and effect on an apply, each with its label. Those
    /// that the key lacks are left out.
    pub(super) fn facts(&self) -> Vec<(&'static str, String)> {
        let is_of_service = self.sections.contains(&SECTIONS[0].0);
        let apply = match keys::find_of_service(&self.name) {
            Some(found) if is_of_service => describe_apply(found.meaning.apply),
            _ => "",
        };

        let mut facts = vec![
            ("Where", self.sections.join(", ")),
            ("Value", describe_value(self.key.kind)),
            ("Default", self.key.default.to_owned()),
            ("Apply", apply.to_owned()),
        ];
        facts.retain(|(_, text)| !text.is_empty());
        facts
    }
}

/// Returns every key of a tree file. Each table is followed by the keys inside it.
pub(super) fn entries() -> Vec<Entry> {
    fn collect(keys: Keys, prefix: &str, section: &'static str, into: &mut Vec<Entry>) {
        for key in keys.iter().copied().flatten() {
            let name = format!("{prefix}{}", key.name);
            match into.iter_mut().find(|entry| entry.name == name && entry.key.about == key.about) {
                Some(entry) if entry.sections.contains(&section) => {}
                Some(entry) => entry.sections.push(section),
                None => into.push(Entry { name: name.clone(), key, sections: vec![section] }),
            }
            collect(key.kind.inner_keys(), &format!("{name}."), section, into);
        }
    }

    let mut entries = Vec::new();
    for (section, keys) in SECTIONS {
        collect(keys, "", section, &mut entries);
    }
    entries
}

/// Removes the headers that a user may write before a key. They also tell a key from a command of
/// that name.
fn without_header(name: &str) -> &str {
    let rest =
        ["child.", "defaults.", "template."].iter().find_map(|header| name.strip_prefix(header));
    rest.map_or(name, without_header)
}

/// Returns the help for the keys with this name. If no key has it as its full name, the keys inside
/// tables count too.
pub(in crate::cli) fn explain(name: &str) -> Option<String> {
    let entries = entries();
    let wanted = without_header(name);
    let suffix = format!(".{wanted}");
    let mut pages: Vec<String> =
        entries.iter().filter(|entry| entry.name == wanted).map(page).collect();
    pages.extend(setting_page(name.strip_prefix("settings.").unwrap_or(name)));
    if pages.is_empty() {
        pages.extend(entries.iter().filter(|entry| entry.name.ends_with(&suffix)).map(page));
    }

    pages.extend(deviation_page(name));

    (!pages.is_empty()).then(|| pages.join("\n"))
}

/// Returns the glossary's entry for a term, such as `parked`.
pub(in crate::cli) fn define(term: &str) -> Option<String> {
    include_str!("../../included/docs/concepts/glossary.md").lines().find_map(|line| {
        let (link, meaning) = line.strip_prefix("| [")?.strip_suffix(" |")?.split_once(" | ")?;
        let (terms, _) = link.split_once("](")?;
        terms
            .split(", ")
            .any(|known| known == term)
            .then(|| heading(term, &meaning.replace('*', "")))
    })
}

/// Returns whether `woodward help` can explain a key of this name.
pub(super) fn is_key(name: &str) -> bool {
    explain(name).is_some()
}

/// Returns the line that precedes the help of a command if a key has the same name.
pub(in crate::cli) fn pointer(command: &str) -> Option<String> {
    if SECTIONS.iter().any(|(_, keys)| keys::find(keys, command).is_some()) {
        return Some(format!(
            "For the key `{command}` of a tree file, see: woodward help child.{command}\n"
        ));
    }
    let setting = SETTINGS.iter().find(|setting| setting.name == command);
    setting.map(|_| format!("For the setting `{command}`, see: woodward help settings.{command}\n"))
}

/// Returns the failure for a name that is neither a key nor one of `commands`.
pub(in crate::cli) fn unknown(name: &str, commands: &[&str]) -> Failure {
    let wanted = without_header(name);
    let entries = entries();
    let of_trees = entries.iter().flat_map(|entry| [entry.name.as_str(), entry.key.name]);
    let names = of_trees.chain(SETTINGS.iter().map(|setting| setting.name));

    let foreign =
        describe_foreign_key(wanted, names.clone()).or_else(|| hints::for_foreign_command(name));
    let needless = || why_unnecessary(wanted).map(|why| format!("it is not needed: {why}"));
    let nearest = || {
        // `suggest_key` takes a single name, and would accept any key inside a known table.
        let near = if wanted.contains('.') {
            values::nearest(wanted, names)?.to_owned()
        } else {
            suggest_key(wanted, names.chain(commands.iter().copied()))?
        };
        let is_typo_of_command =
            resolve::nearest(name, commands.iter().copied()) == Some(near.as_str());
        let is_hidden_by_command =
            commands.contains(&near.as_str()) && is_key(&format!("child.{near}"));
        let header = if is_hidden_by_command && !is_typo_of_command { "child." } else { "" };
        Some(format!("woodward help {header}{near}"))
    };

    let hint = foreign.map(str::to_owned).or_else(needless).or_else(nearest);
    let lists = || {
        "woodward help lists the commands, and woodward help child lists the keys of a service"
            .into()
    };
    Failure::usage(format!("unknown command or key {name:?}")).hint(hint.unwrap_or_else(lists))
}

fn page(entry: &Entry) -> String {
    let Entry { name, key, .. } = entry;
    let mut page = heading(name, key.about);
    for (label, text) in entry.facts() {
        page += &row(label, &text);
    }
    if let Some(guide) = key.help.guide {
        page += &row("Manual", &format!("docs/{guide}"));
    }
    page += &details(key.help);

    let list = |keys: Keys| {
        let mut names: Vec<&str> = Vec::new();
        for name in keys::names(keys) {
            if !names.contains(&name) {
                names.push(name);
            }
        }
        names.join(", ")
    };
    page + &match key.kind {
        Kind::Children => row("Keys", &list(keys::AT_WORKER)),
        Kind::Defaults => row("Keys", &list(keys::AT_DEFAULTS)),
        Kind::Template => row("Keys", &list(keys::AT_TEMPLATE)),
        kind => inner_keys(name, kind.inner_keys()),
    }
}

/// Formats the paragraphs, the lists and the example of a key.
fn details(help: Help) -> String {
    let mut text = String::new();
    for paragraph in help.details {
        let indent = if paragraph.starts_with("* ") { 4 } else { 2 };
        text += &format!("\n{}", wrap_indented(&format!("  {paragraph}"), indent));
    }
    if !help.example.is_empty() {
        text.push('\n');
    }
    for line in help.example {
        text += format!("    {line}").trim_end();
        text.push('\n');
    }
    text
}

/// Describes each key inside the table `name` briefly.
fn inner_keys(name: &str, keys: Keys) -> String {
    let describe = |key: &Key| {
        let default = if key.default.is_empty() {
            String::new()
        } else {
            format!(" Default: {}.", key.default)
        };
        let more = if key.help.details.is_empty() {
            String::new()
        } else {
            format!(" See: woodward help {name}.{}", key.name)
        };
        format!(
            "\n  {name}.{}\n{}",
            key.name,
            wrap_indented(&format!("      {}{default}{more}", key.about), 6)
        )
    };
    keys.iter().copied().flatten().map(describe).collect()
}

fn setting_page(name: &str) -> Option<String> {
    let setting = SETTINGS.iter().find(|setting| setting.name == name)?;
    let rows = [
        row("Where", &woodward_host::settings::file_to_edit()),
        row("Value", &setting.takes.allowed()),
        row("Default", setting.default),
    ];
    Some(heading(name, setting.about) + &rows.concat())
}

fn deviation_page(name: &str) -> Option<String> {
    let effects = deviations::effects(name);
    if effects.is_empty() {
        return None;
    }

    let mut page = heading(name, "A deviation of generated systemd units from their tree.");
    for (units, effect) in effects {
        page += &row(units, &effect);
    }
    Some(page)
}

fn heading(name: &str, about: &str) -> String {
    format!("{name}\n{}\n", wrap_indented(&format!("  {about}"), 2))
}

/// Formats one labelled fact, or nothing if `text` is empty.
fn row(label: &str, text: &str) -> String {
    const INDENT: usize = 11;
    paragraph(&pad(&format!("  {label}:"), INDENT), INDENT, text, WIDTH - INDENT)
}

fn describe_apply(apply: Apply) -> &'static str {
    match apply {
        Apply::Restart => "a change restarts the service",
        Apply::NextStart => "a change takes effect at the next start of the service",
        Apply::Now => "a change takes effect at once",
        Apply::Limit => {
            "a change takes effect at once if a cgroup enforces the limit, and otherwise restarts the service"
        }
        Apply::Children => "a change adds or removes children",
    }
}

fn describe_value(kind: Kind) -> String {
    let one_of = |words: &[&str]| format!("one of \"{}\"", words.join("\", \""));
    let text = match kind {
        Kind::Integer(least, most) => return format!("an integer from {least} to {most}"),
        Kind::Number(least, most) => return format!("a number from {least} to {most}"),
        Kind::Choice(words) => return one_of(words),
        Kind::ChoiceOrTable(words, _) => return format!("{}, or a table", one_of(words)),
        Kind::Id => "a name of letters, digits and _ . : @ -",
        Kind::Text => "a string",
        Kind::Path => "a path",
        Kind::TcpAddress => r#"an address, such as "127.0.0.1:8080""#,
        Kind::HttpAddress => r#"a URL, such as "http://127.0.0.1:8080/health""#,
        Kind::Corbaloc => r#"an address, such as "corbaloc::127.0.0.1:3000/Manager""#,
        Kind::Boolean => "true or false",
        Kind::OnlyTrue => "true",
        Kind::Duration => r#"a duration, such as "10s""#,
        Kind::Seconds => r#"a duration such as "10m", without fractions of a second"#,
        Kind::DurationOrInfinity => r#"a duration such as "10s", or "infinity""#,
        Kind::Shutdown => r#"a duration such as "10s", "infinity" or "brutal_kill""#,
        Kind::Size => r#"a size, such as "10M""#,
        Kind::SizeOrInfinity => r#"a size such as "512M", or "infinity""#,
        Kind::CountOrInfinity => r#"a positive integer, or "infinity""#,
        Kind::Percent => r#"a percentage, such as "150%""#,
        Kind::Share => r#"a percentage from "0%" to "100%""#,
        Kind::Octal => "an octal number in quotes",
        Kind::Cpus => r#"a set of CPUs, such as "2-3,6""#,
        Kind::Signal => r#"a signal, such as "SIGTERM""#,
        Kind::Statuses => r#"a list of exit codes and signals, such as [2, "SIGHUP"]"#,
        Kind::Account => "a name or a numeric ID",
        Kind::Rlimit => r#"one limit, or "soft:hard""#,
        Kind::Strings => "a list of strings",
        Kind::Paths => "a string or a list of strings",
        Kind::PathList => "a list of paths",
        Kind::Command => "a list of arguments, or a string that is split without a shell",
        Kind::Commands => "one command, or a list of commands that are each a list of arguments",
        Kind::Environment => r#"a table of strings, such as { NAME = "value" }"#,
        Kind::Vars | Kind::VarValues => "a table of variables, such as { port = 8080 }",
        Kind::BooleanOrNames => "true, false or a list of names",
        Kind::Table(_) | Kind::Defaults | Kind::Template => "a table",
        Kind::Tables(_) => "a list of tables",
        Kind::TableOrTables(_) => "a table or a list of tables",
        Kind::TextOrTable(_) => "a table, or a string as the value of its first key",
        Kind::Each => r#"a variable with a count or a list, such as { n = 4 }, for id = "web${n}""#,
        Kind::Only => r#"a table of variables and values, such as { host = ["a", "b"] }"#,
        Kind::Children => "one [[child]] table for each service or supervisor",
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_key_and_setting_has_help_that_fits_the_terminal() {
        let of_trees = entries().into_iter().map(|entry| (entry.name, entry.key.about));
        let settings = SETTINGS.iter().map(|setting| (setting.name.to_owned(), setting.about));
        let squeezed = |text: &str| text.split_whitespace().collect::<String>();

        for (name, about) in of_trees.chain(settings) {
            let page = explain(&name).unwrap_or_default();
            assert!(squeezed(&page).contains(&squeezed(about)), "{name}: {page}");
            assert!(page.lines().all(|line| line.chars().count() <= WIDTH), "{page}");
        }
    }

    #[test]
    fn the_examples_of_keys_are_toml() {
        for Entry { name, key, .. } in entries() {
            let parsed = key.help.example.join("\n").parse::<toml::Table>();
            assert!(parsed.is_ok(), "{name}: {parsed:?}");
        }
    }
}
